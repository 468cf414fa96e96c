//! Share fetches that wait for messages, or for the commit of their leases.
//!
//! Invariants:
//! 1. A waiting fetch holds no lease, and is served before later fetches of the same retry log.
//! 2. A response contains only committed leases.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::context::Context;
use crate::core_state::context::CoreContext;
use crate::fairness::SharedLimit;
use crate::ids::{PartitionId, TenantId};
use crate::limits::FETCH_WAIT_MS_MAX;
use crate::rejection::Rejection;
use crate::request::{RequestId, Response};
use crate::share::{ShareFetch, ShareFetched};
use crate::time::Monotonic;

/// How long a fetch waits for a read or a replay, even with a shorter timeout, in milliseconds. An
/// empty response would wrongly suggest that the group has caught up.
const READ_WAIT_MS: u64 = 2_000;

/// A fetch without messages.
#[derive(Debug)]
struct Waiting {
    request: ShareFetch,
    tenant: TenantId,
    arrival: u64,
    read_deadline: Monotonic,
    deadline: Monotonic,
    /// The log of its entry in [`ShareFetches::overdue`].
    awaited: Option<PartitionId>,
}

/// A response that waits for the commit of its leases.
#[derive(Debug)]
struct Committing {
    logs: Vec<ShareFetched>,
    /// The number of uncommitted leases.
    leases: usize,
}

/// The pending share fetches of one core.
#[derive(Debug)]
pub(super) struct ShareFetches {
    waiting: BTreeMap<RequestId, Waiting>,
    by_log: BTreeMap<(PartitionId, u64), RequestId>,
    /// The fetches of `by_log` whose timeout has passed, and that only wait for a read. Each is listed under one
    /// log that is reading, because it cannot time out before that log has finished.
    overdue: BTreeSet<(PartitionId, RequestId)>,
    deadlines: BTreeSet<(Monotonic, RequestId)>,
    arrivals: u64,
    /// Counts the entries of `by_log`.
    limit: SharedLimit,
    committing: BTreeMap<RequestId, Committing>,
}

impl ShareFetches {
    pub fn new(waiting_max: usize) -> Self {
        Self {
            waiting: BTreeMap::new(),
            by_log: BTreeMap::new(),
            overdue: BTreeSet::new(),
            deadlines: BTreeSet::new(),
            arrivals: 0,
            limit: SharedLimit::new(waiting_max),
            committing: BTreeMap::new(),
        }
    }

    pub fn park(
        &mut self,
        id: RequestId,
        mut request: ShareFetch,
        cx: &Context,
    ) -> Result<(), Rejection> {
        let first = request.logs.first().ok_or(Rejection::InvalidRequest)?;
        let tenant = cx.env.image.share_of_topic(first.topic).tenant;
        if !self.limit.fits(tenant, request.logs.len()) {
            return Err(Rejection::Overloaded);
        }
        self.limit.add(tenant, request.logs.len());
        self.arrivals += 1;
        request.wait_until = request
            .wait_until
            .clamp(cx.now, cx.now.plus_ms(FETCH_WAIT_MS_MAX));
        let arrival = self.arrivals;
        let deadline = request.wait_until;
        self.by_log
            .extend(request.logs.iter().map(|log| ((*log, arrival), id)));
        self.deadlines.insert((deadline, id));
        let read_deadline = cx.now.plus_ms(READ_WAIT_MS);
        self.waiting.insert(
            id,
            Waiting {
                request,
                tenant,
                arrival,
                read_deadline,
                deadline,
                awaited: None,
            },
        );
        Ok(())
    }

    /// Whether the watch would leave at least half of its tenant's limit to other fetches.
    pub fn has_room_for_watch(&self, watch: &ShareFetch, cx: &Context) -> bool {
        watch.logs.first().is_some_and(|first| {
            let tenant = cx.env.image.share_of_topic(first.topic).tenant;
            self.limit
                .fits(tenant, self.limit.used(tenant) + 2 * watch.logs.len())
        })
    }

    pub fn request(&self, id: RequestId) -> Option<&ShareFetch> {
        self.waiting.get(&id).map(|waiting| &waiting.request)
    }

    /// The fetches that wait for `log`, oldest first.
    pub fn waiting_for(&self, log: PartitionId) -> impl Iterator<Item = RequestId> {
        self.by_log
            .range((log, 0)..=(log, u64::MAX))
            .map(|(_, id)| *id)
    }

    pub fn overdue_for(&self, log: PartitionId) -> Vec<RequestId> {
        self.overdue
            .range((log, RequestId(0))..=(log, RequestId(u64::MAX)))
            .map(|(_, id)| *id)
            .collect()
    }

    /// Decides whether a fetch that found no messages continues to wait. `reading` is one of its logs that is reading.
    pub fn keeps_waiting(
        &mut self,
        id: RequestId,
        reading: Option<PartitionId>,
        now: Monotonic,
    ) -> bool {
        let Some(fetch) = self.waiting.get_mut(&id) else {
            return false;
        };
        if now < fetch.request.wait_until {
            return true;
        }
        let waits_for_read = reading.is_some() && now < fetch.read_deadline;
        if waits_for_read && fetch.deadline != fetch.read_deadline {
            self.deadlines.remove(&(fetch.deadline, id));
            fetch.deadline = fetch.read_deadline;
            self.deadlines.insert((fetch.deadline, id));
        }
        if let Some(log) = fetch.awaited {
            self.overdue.remove(&(log, id));
        }
        fetch.awaited = reading;
        self.overdue.extend(reading.map(|log| (log, id)));
        waits_for_read
    }

    pub fn next_deadline(&self) -> Option<(Monotonic, RequestId)> {
        self.deadlines.first().copied()
    }

    /// Responds to a fetch as soon as its `leases` are committed.
    pub fn complete(
        &mut self,
        id: RequestId,
        logs: Vec<ShareFetched>,
        leases: usize,
        cx: &mut CoreContext,
    ) {
        if let Some(fetch) = self.waiting.remove(&id) {
            self.deadlines.remove(&(fetch.deadline, id));
            self.limit.release(fetch.tenant, fetch.request.logs.len());
            for log in fetch.request.logs {
                self.by_log.remove(&(log, fetch.arrival));
                self.overdue.remove(&(log, id));
            }
        }
        if leases > 0 {
            self.committing.insert(id, Committing { logs, leases });
            return;
        }
        for rejection in logs
            .iter()
            .filter_map(|fetched| fetched.result.as_ref().err())
        {
            cx.counters.record_rejection(*rejection);
        }
        cx.reply(id, Ok(Response::ShareFetched(logs)));
    }

    /// Records that a fetch's lease in `log` was committed, or failed.
    pub fn on_lease(
        &mut self,
        id: RequestId,
        log: PartitionId,
        outcome: Result<(), Rejection>,
        cx: &mut CoreContext,
    ) {
        let Committing { mut logs, leases } =
            self.committing.remove(&id).expect("a lease has no fetch");
        if let Err(rejection) = outcome {
            logs.iter_mut()
                .filter(|fetched| fetched.log == log)
                .for_each(|fetched| fetched.result = Err(rejection));
        }
        self.complete(id, logs, leases - 1, cx);
    }
}
