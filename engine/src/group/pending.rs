//! Tracks a coordinator's pending requests and in-flight appends. Both are bounded.
//!
//! Invariants:
//! 1. Only a registered request receives a response, and responding unregisters it. A request
//!    therefore never receives two responses, or a response after it was canceled.
//! 2. The state change of an append is stored with it and applied when the append is committed.
//!    Successes are reported in token order, which is log order.
//! 3. The limits are charged for exactly the pending requests and appends.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::expiry::ExpiryClock;
use super::id::GroupId;
use super::transactions::OffsetChanges;
use super::{AppendToken, GroupEffect, GroupEffects, GroupRecord, Settings};
use crate::fairness::{Share, SharedLimit};
use crate::group::request::{GroupResponse, Join};
use crate::ids::{Generation, PartitionId, RequestId, TenantId, TopicId};
use crate::invariants::{Checker, invariant_eq};
use crate::metadata::Config;
use crate::rejection::Rejection;
use crate::time::Now;

/// The state change to apply when an append is committed.
#[derive(Debug)]
pub(super) enum Change {
    /// Stores offsets. The per-partition results were determined during validation.
    Offsets {
        id: RequestId,
        changes: OffsetChanges,
        results: Vec<(PartitionId, Result<(), Rejection>)>,
        /// Set if the append also records that the group became empty in this generation.
        emptied: Option<Generation>,
    },
    /// Stores the pending offsets of a transaction, or ends it.
    Transaction {
        id: RequestId,
        changes: OffsetChanges,
        response: GroupResponse,
    },
    /// Acknowledges a marker that changes nothing.
    Barrier(RequestId),
    /// Installs the leader's assignment for a generation.
    Assignment {
        generation: Generation,
        assignments: BTreeMap<String, Bytes>,
    },
    /// Records that the group became empty in this generation.
    Emptied(Generation),
    /// Stores a consumer or share group.
    Incremental,
    /// Transfers instance ids to restarted static members.
    StaticReplacements(Vec<(RequestId, Join)>),
    /// Reserves the generations up to and including this one.
    GenerationsReserved(Generation),
    /// Stores the value of the record of starts, or deletes it.
    Starts(Option<Bytes>),
    /// Stores or deletes the subscriptions to these topics, which have already changed in memory.
    Subscriptions(Vec<TopicId>),
    /// Deletes the group and its offsets.
    Deletion(Option<RequestId>),
    /// Removes offsets.
    OffsetsRemoved {
        id: Option<RequestId>,
        partitions: Vec<PartitionId>,
        changes: OffsetChanges,
        results: Vec<(PartitionId, Result<(), Rejection>)>,
    },
    /// Removes the topic's offsets from every group.
    TopicPurged(TopicId),
    /// Changes nothing: a marker or a part of a snapshot.
    Snapshot,
}

/// An in-flight append.
#[derive(Debug)]
pub(super) struct PendingAppend {
    pub group: Option<GroupId>,
    pub change: Change,
    /// The value of the group record in the append, if any.
    pub recorded: Option<Bytes>,
    pub bytes: usize,
}

#[derive(Debug)]
struct PendingRequest {
    tenant: TenantId,
    /// The group in which a join or sync is parked.
    parked_in: Option<GroupId>,
}

/// Pending requests and in-flight appends.
#[derive(Debug)]
pub(super) struct PendingOperations {
    requests: BTreeMap<RequestId, PendingRequest>,
    request_usage: SharedLimit,
    appends: BTreeMap<AppendToken, PendingAppend>,
    append_limit: SharedLimit,
    append_bytes_limit: SharedLimit,
    append_bytes: usize,
    next_token: u64,
    last_committed: Option<AppendToken>,
}

impl PendingOperations {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            requests: BTreeMap::new(),
            request_usage: SharedLimit::new(settings.requests_waiting_max),
            appends: BTreeMap::new(),
            append_limit: SharedLimit::new(settings.appends_waiting_max),
            append_bytes_limit: SharedLimit::new(settings.append_bytes_waiting_max),
            append_bytes: 0,
            next_token: 0,
            last_committed: None,
        }
    }

    /// Registers a request that needs a response.
    pub(super) fn register(&mut self, id: RequestId, tenant: TenantId) {
        self.request_usage.add(tenant, 1);
        let previous = self.requests.insert(
            id,
            PendingRequest {
                tenant,
                parked_in: None,
            },
        );
        assert!(previous.is_none(), "request id is already in use");
    }

    /// The number of pending requests.
    pub(super) fn requests_waiting(&self) -> usize {
        self.requests.len()
    }

    /// The number of pending requests of all tenants except `tenant`.
    pub(super) fn foreign_requests(&self, tenant: TenantId) -> usize {
        self.requests.len() - self.request_usage.used(tenant)
    }

    /// The size of the in-flight appends, in bytes.
    pub(super) fn append_bytes(&self) -> usize {
        self.append_bytes
    }

    /// Records the group in which a request is waiting.
    pub(super) fn park(&mut self, id: RequestId, group: &GroupId) {
        if let Some(request) = self.requests.get_mut(&id) {
            request.parked_in = Some(group.clone());
        }
    }

    /// Whether the request is still pending.
    pub(super) fn is_waiting(&self, id: RequestId) -> bool {
        self.requests.contains_key(&id)
    }

    /// Unregisters a request without responding. Returns `None` if it was not pending, and
    /// otherwise the group in which it was parked, if any.
    pub(super) fn cancel(&mut self, id: RequestId) -> Option<Option<GroupId>> {
        let PendingRequest { tenant, parked_in } = self.requests.remove(&id)?;
        self.request_usage.release(tenant, 1);
        Some(parked_in)
    }

    /// Fails all pending requests with `rejection` and discards all in-flight appends.
    pub(super) fn reject_all(&mut self, rejection: Rejection, out: &mut GroupEffects) {
        for (id, PendingRequest { tenant, .. }) in core::mem::take(&mut self.requests) {
            self.request_usage.release(tenant, 1);
            out.push(GroupEffect::Reply {
                id,
                response: Err(rejection),
            });
        }
        while let Some(&token) = self.appends.keys().next() {
            self.take_append(token, false);
        }
    }

    /// Removes and returns a completed append.
    pub(super) fn take_append(&mut self, token: AppendToken, committed: bool) -> PendingAppend {
        if committed {
            assert!(
                self.last_committed.is_none_or(|previous| previous < token),
                "appends were committed out of token order"
            );
            self.last_committed = Some(token);
        }
        let Some(append) = self.appends.remove(&token) else {
            panic_unknown_append(token)
        };
        self.append_bytes -= append.bytes;
        let tenant = tenant_of(append.group.as_ref());
        self.append_limit.release(tenant, 1);
        self.append_bytes_limit.release(tenant, append.bytes);
        append
    }

    /// The in-flight appends, in log order.
    pub(super) fn appends(&self) -> impl Iterator<Item = &PendingAppend> {
        self.appends.values()
    }

    /// Whether an offset commit is in flight.
    pub(super) fn has_commits(&self) -> bool {
        let mut changes = self.appends.values().map(|append| &append.change);
        changes.any(|change| matches!(change, Change::Offsets { .. } | Change::Transaction { .. }))
    }

    /// The changes of an in-flight append to offsets.
    pub(super) fn offset_changes(&self, token: AppendToken) -> Option<&OffsetChanges> {
        match &self.appends.get(&token)?.change {
            Change::Offsets { changes, .. }
            | Change::OffsetsRemoved { changes, .. }
            | Change::Transaction { changes, .. } => Some(changes),
            _ => None,
        }
    }

    pub(super) fn check_invariants(&self, checker: &mut Checker) {
        for limit in [
            &self.request_usage,
            &self.append_limit,
            &self.append_bytes_limit,
        ] {
            limit.check_invariants(checker);
        }
        let bytes: usize = checker
            .walk(self.appends.values())
            .map(|append| append.bytes)
            .sum();
        invariant_eq!(3, self.request_usage.total(), self.requests.len());
        invariant_eq!(3, self.append_limit.total(), self.appends.len());
        invariant_eq!(3, self.append_bytes_limit.total(), bytes);
        invariant_eq!(3, self.append_bytes, bytes);
    }
}

/// The tenant that an append is charged to.
fn tenant_of(group: Option<&GroupId>) -> TenantId {
    group.map_or(Share::SYSTEM.tenant, |group| group.tenant)
}

#[allow(clippy::panic)]
fn panic_unknown_append(token: AppendToken) -> ! {
    panic!("{token:?} was reported twice or never requested")
}

/// The coordinator state that a group can access during one call.
pub(super) struct Context<'a> {
    pub settings: &'a Settings,
    pub config: &'a Config,
    pub outstanding: &'a mut PendingOperations,
    pub clock: &'a ExpiryClock,
    pub purging_topics: &'a BTreeSet<TopicId>,
    /// Estimated memory of all other groups on the core, in bytes.
    pub other_bytes: usize,
    pub now: Now,
    pub out: &'a mut GroupEffects,
}

impl Context<'_> {
    /// Responds to a request, unless it was canceled.
    pub(super) fn reply(&mut self, id: RequestId, response: Result<GroupResponse, Rejection>) {
        if self.outstanding.cancel(id).is_some() {
            self.out.push(GroupEffect::Reply { id, response });
        }
    }

    /// Rejects a request, unless it was canceled.
    pub(super) fn reject(&mut self, id: RequestId, rejection: Rejection) {
        self.reply(id, Err(rejection));
    }

    /// Requests an append.
    ///
    /// # Errors
    /// [`Rejection::CoordinatorUnavailable`] if too many appends are in flight; clients retry this
    /// error in every group API. [`Rejection::RecordListTooLarge`] if the records do not fit in one
    /// batch.
    pub(super) fn append(
        &mut self,
        group: Option<&GroupId>,
        records: Vec<GroupRecord>,
        recorded: Option<Bytes>,
        change: Change,
    ) -> Result<AppendToken, Rejection> {
        let bytes: usize = records.iter().map(GroupRecord::bytes_len).sum();
        let is_snapshot_part = matches!(change, Change::Snapshot);
        let extra_bytes = if is_snapshot_part {
            self.settings.snapshot_part_bytes
        } else {
            0
        };
        if bytes > self.settings.append_bytes_max.saturating_add(extra_bytes) {
            return Err(Rejection::RecordListTooLarge);
        }
        let pending = &mut *self.outstanding;
        let tenant = tenant_of(group);
        if !pending.append_limit.fits(tenant, 1) || !pending.append_bytes_limit.fits(tenant, bytes)
        {
            return Err(Rejection::CoordinatorUnavailable);
        }
        let token = AppendToken(pending.next_token);
        pending.next_token += 1;
        pending.append_bytes += bytes;
        pending.append_limit.add(tenant, 1);
        pending.append_bytes_limit.add(tenant, bytes);
        let append = PendingAppend {
            group: group.cloned(),
            change,
            recorded,
            bytes,
        };
        pending.appends.insert(token, append);
        self.out.push(GroupEffect::Append { token, records });
        Ok(token)
    }
}
