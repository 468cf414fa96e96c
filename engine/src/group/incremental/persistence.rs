//! Stores a consumer or share group as one record, and withholds responses until it is committed.
//!
//! Changes apply in memory at once, and each one advances the group's revision. One record is in flight
//! at a time, so concurrent changes share the next one. After a failed append the state stays in memory
//! and is written again, which to a client is the same as a lost response.
//!
//! Invariants:
//! 1. A response is withheld only until its revision is committed.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;

use bytes::Bytes;

use super::{IncrementalGroup, check_partition_count};
use crate::encoding;
use crate::group::ReplayError;
use crate::group::pending::{Change, Context};
use crate::group::rebalance::Phase;
use crate::group::record::{CBOR_HEADER, RecordedGroup};
use crate::group::request::{GroupResponse, GroupState, Synced};
use crate::group::settings::RETRY_MS;
use crate::group::state::Group;
use crate::ids::RequestId;
use crate::invariants::{Checker, invariant};
use crate::metadata::GroupType;
use crate::rejection::Rejection;

/// Maximum estimated memory of a group's withheld responses, in bytes. One response may exceed it.
const WITHHELD_BYTES_MAX: usize = 4 << 20;

#[derive(Debug)]
struct WithheldResponse {
    /// The revision that must be committed first.
    revision: u64,
    response: GroupResponse,
}

/// Tracks which revisions of a group are in the log.
#[derive(Debug, Default)]
pub(super) struct WriteState {
    revision: u64,
    /// The latest revision that [`Group::settle`] has processed.
    settled: u64,
    committed: u64,
    in_flight: Option<u64>,
    withheld: BTreeMap<RequestId, WithheldResponse>,
    withheld_bytes: usize,
}

impl WriteState {
    /// Records a change and returns its revision.
    pub(super) fn modify(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    /// Whether all changes are committed.
    pub(super) fn is_clean(&self) -> bool {
        self.committed == self.revision
    }

    /// Whether there are changes to write, and no record is in flight.
    pub(super) fn needs_write(&self) -> bool {
        !self.is_clean() && self.in_flight.is_none()
    }

    /// Responds once `revision` is committed.
    pub(super) fn respond(
        &mut self,
        revision: u64,
        id: RequestId,
        response: GroupResponse,
        ctx: &mut Context<'_>,
    ) {
        if revision <= self.committed {
            ctx.reply(id, Ok(response));
        } else if self.withheld_bytes > WITHHELD_BYTES_MAX {
            ctx.reject(id, Rejection::CoordinatorLoading);
        } else {
            self.withheld_bytes += response_bytes(&response);
            self.withheld
                .insert(id, WithheldResponse { revision, response });
        }
    }

    /// Responds once all changes so far are committed.
    pub(super) fn respond_when_clean(
        &mut self,
        id: RequestId,
        response: GroupResponse,
        ctx: &mut Context<'_>,
    ) {
        self.respond(self.revision, id, response, ctx);
    }

    pub(super) fn cancel(&mut self, id: RequestId) {
        if let Some(WithheldResponse { response, .. }) = self.withheld.remove(&id) {
            self.withheld_bytes -= response_bytes(&response);
        }
    }

    fn complete(&mut self, result: Result<(), Rejection>, ctx: &mut Context<'_>) {
        let revision = self.in_flight.take().expect("no group record is in flight");
        if result.is_ok() {
            self.committed = revision;
        }
        self.withheld_bytes = 0;
        for (id, WithheldResponse { revision, response }) in core::mem::take(&mut self.withheld) {
            match result {
                Ok(()) => self.respond(revision, id, response, ctx),
                Err(rejection) => ctx.reject(id, rejection),
            }
        }
    }

    pub(super) fn check_invariants(&self, checker: &mut Checker) {
        let revisions = [
            self.committed,
            self.in_flight.unwrap_or(self.committed),
            self.revision,
        ];
        invariant!(
            1,
            revisions.is_sorted(),
            "the committed, written and latest revisions are {revisions:?}"
        );
        for withheld in checker.walk(self.withheld.values()) {
            invariant!(
                1,
                withheld.revision > self.committed,
                "a response waits for revision {}, but {} is committed",
                withheld.revision,
                self.committed
            );
        }
    }
}

fn response_bytes(response: &GroupResponse) -> usize {
    let variable = match response {
        GroupResponse::MemberHeartbeat(status) => {
            let topics = status.assignment.iter().flatten();
            topics
                .map(|topic| {
                    size_of_val(topic) + topic.name.len() + size_of_val(&topic.partitions[..])
                })
                .sum()
        }
        GroupResponse::Sync(Synced { assignment, .. }) => assignment.len(),
        GroupResponse::Leave(results) => size_of_val(&results[..]),
        _ => 0,
    };
    size_of_val(response) + variable
}

impl IncrementalGroup {
    fn to_record(&self) -> Bytes {
        let mut value = encoding::encode(self, CBOR_HEADER.len());
        value[..CBOR_HEADER.len()].copy_from_slice(&CBOR_HEADER);
        value.into()
    }

    /// Returns `None` if the record is malformed or violates an invariant.
    fn from_record(value: &[u8]) -> Option<Self> {
        let mut group: Self = encoding::decode(value.strip_prefix(&CBOR_HEADER)?).ok()?;
        check_partition_count(&group.topics).ok()?;
        let mut held = group
            .members
            .values()
            .flat_map(|member| member.assigned.iter().chain(&member.revoking));
        let is_valid = held.all(|partition| group.held.insert(*partition))
            && group.group_type != GroupType::Classic
            && group.epoch.get() <= i32::MAX as u32
            && (group.has_current_target() || !group.members.is_empty());
        is_valid.then_some(group)
    }

    pub(in crate::group) fn decode_record(value: &[u8]) -> Result<Self, ReplayError> {
        Self::from_record(value).ok_or(ReplayError::Malformed {
            kind: "consumer or share group record",
            position: CBOR_HEADER.len(),
            bytes: value.len(),
        })
    }
}

impl Group {
    /// Restores the group from a replayed record.
    pub(in crate::group) fn restore_incremental(
        &mut self,
        value: Bytes,
    ) -> Result<(), ReplayError> {
        let mut group = IncrementalGroup::decode_record(&value)?;
        self.restore(value, RecordedGroup::default());
        self.update_derived_state(&mut group);
        self.incremental = Some(Box::new(group));
        Ok(())
    }

    /// Makes this a classic group.
    pub(in crate::group) fn clear_incremental(&mut self) {
        if let Some(group) = self.incremental.take() {
            self.bytes -= group.accounted_bytes;
        }
    }

    /// Updates the cached values, and the fields on which offsets, expiry and deletion depend.
    fn update_derived_state(&mut self, group: &mut IncrementalGroup) {
        group.downgrade_protocol = group.common_classic_protocol();
        self.bytes -= group.accounted_bytes;
        group.accounted_bytes = group.bytes();
        self.bytes += group.accounted_bytes;
        self.phase = if group.members.is_empty() {
            Phase::Empty
        } else {
            Phase::Stable
        };
        self.generation = group.epoch;
        self.max_used_generation = group.epoch;
        self.protocol_type = group.group_type.name().into();
        self.empty_since_ms = group.empty_since_ms;
    }

    /// Performs the work that results from a request or a timer of a consumer or share group.
    pub(in crate::group) fn settle(&mut self, ctx: &mut Context<'_>) {
        let Some(mut group) = self.incremental.take() else {
            return;
        };
        if group.writes.settled != group.writes.revision {
            group.update_target(ctx.now.monotonic);
            group.complete_joins(ctx);
            group.writes.settled = group.writes.revision;
            group.empty_since_ms = group
                .members
                .is_empty()
                .then(|| ctx.clock.timestamp_ms(ctx.now));
            self.report_progress(&mut group, ctx);
        }
        if group.writes.needs_write() && self.rewrite_after <= ctx.now.monotonic {
            self.write(&mut group, ctx);
        }
        if group.writes.needs_write() {
            self.wake_by(self.rewrite_after);
        }
        if let Some(deadline) = group.new_deadline.take() {
            self.wake_by(deadline);
        }
        self.incremental = Some(group);
    }

    /// Publishes the group's new state, and reports the start and the end of a rebalance.
    fn report_progress(&mut self, group: &mut IncrementalGroup, ctx: &mut Context<'_>) {
        if let Some(reason) = group.rebalance_reason.take()
            && !group.is_rebalancing
        {
            group.is_rebalancing = true;
            self.report_rebalance(Some(reason), group.members.len(), ctx);
        }
        self.update_derived_state(group);
        if group.is_rebalancing && matches!(group.state(), GroupState::Stable | GroupState::Empty) {
            group.is_rebalancing = false;
            self.report_rebalance(None, group.members.len(), ctx);
        }
    }

    fn write(&mut self, group: &mut IncrementalGroup, ctx: &mut Context<'_>) {
        let value = group
            .to_classic()
            .map_or_else(|| group.to_record(), |classic| classic.encode());
        group.writes.in_flight = Some(group.writes.revision);
        let records = vec![self.record(value.clone())];
        if let Err(rejection) = self.append(records, Some(value), Change::Incremental, ctx) {
            self.rewrite_after = ctx.now.monotonic.plus_ms(RETRY_MS);
            group.writes.complete(Err(rejection), ctx);
        }
    }

    /// Handles the result of appending the group's record.
    pub(in crate::group) fn complete_incremental_write(
        &mut self,
        result: Result<(), Rejection>,
        ctx: &mut Context<'_>,
    ) {
        let group = self
            .incremental
            .as_mut()
            .expect("the group changed its type during a write");
        if result.is_err() {
            self.rewrite_after = ctx.now.monotonic.plus_ms(RETRY_MS);
        }
        group.writes.complete(result, ctx);
        if group.writes.is_clean()
            && let Some(classic) = group.to_classic()
            && let Some(value) = self
                .recorded
                .clone()
                .filter(|recorded| !recorded.starts_with(&CBOR_HEADER))
        {
            self.restore(value, classic);
            self.finish_loading(ctx);
        }
        self.settle(ctx);
    }
}
