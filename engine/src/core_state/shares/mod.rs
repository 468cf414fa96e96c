//! Runs a [`SharePartition`](crate::share::SharePartition) for each retry log that this core leads.
//!
//! Invariants:
//! 1. A retry log is loaded only on a leader whose high watermark is current, and is unloaded in the
//!    step in which that leadership ends or an append fails.
//! 2. A retry log that changed is polled and flushed before the step ends.
//! 3. At most one log of a retry topic on this core claims a given worker. Only one claim can prevail, and each sends
//!    requests to the other logs.
//! 4. `timers` and `armed` have the same deadlines, and `memory` has the charges of the loaded logs.

mod content;
mod fetches;
mod nacks;
mod retry_log;
mod storage;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;

use self::content::ContentLimit;
use self::fetches::ShareFetches;
use self::retry_log::RetryLog;
use self::storage::StorageAllowance;
use super::CoreSettings;
use super::calls::Purpose;
use super::context::CoreContext;
use crate::context::Environment;
use crate::fairness::SharedLimit;
use crate::ids::{Offset, PartitionId, TenantId, TopicId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::limits::LEASE_MS;
use crate::partition::Partitions;
use crate::rejection::Rejection;
use crate::request::{RequestId, RequestResult};
use crate::share::{
    Availability, Content, Leased, Recipient, ShareAction, ShareFetch, ShareFetched, ShareSettings,
    ShareStatus, WorkerId,
};
use crate::time::Monotonic;

/// The delay before more fetches are woken for messages that are still available, in milliseconds.
const SERVE_AGAIN_MS: u64 = 2;

/// The retry logs of one core, and the requests that wait for them.
#[derive(Debug)]
pub(super) struct Shares {
    settings: ShareSettings,
    logs: Logs,
    fetches: ShareFetches,
    timers: BTreeSet<(Monotonic, PartitionId)>,
    armed: BTreeMap<PartitionId, Monotonic>,
    memory: SharedLimit,
    content: ContentLimit,
    storage: StorageAllowance,
}

#[derive(Debug, Default)]
struct Logs {
    loaded: BTreeMap<PartitionId, RetryLog>,
    /// The logs that must be polled in this step.
    changed: BTreeSet<PartitionId>,
    /// The log of a retry topic that last claimed a worker. Claims that have ended are removed once a second.
    claimants: BTreeMap<(TopicId, WorkerId), PartitionId>,
}

/// The result of one pass of a fetch over its logs.
#[derive(Default)]
struct Pass {
    logs: Vec<ShareFetched>,
    leases: usize,
    messages: u32,
    /// The number of logs that were examined before the limits were reached.
    reached: usize,
    /// Whether there are messages, or an error after which the caller must route the fetch again.
    is_final: bool,
    /// The last log that is reading.
    reading: Option<PartitionId>,
}

impl Logs {
    /// Returns a log whose leader can commit.
    fn writable(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        env: &Environment,
    ) -> Result<&mut RetryLog, Rejection> {
        partitions
            .readable_leader(id, None, env)?
            .check_writable(env)?;
        self.readable(id, partitions, env)
    }

    fn readable(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        env: &Environment,
    ) -> Result<&mut RetryLog, Rejection> {
        if partitions
            .readable_leader(id, None, env)?
            .store
            .has_failed()
        {
            return Err(Rejection::StorageError);
        }
        self.loaded.get_mut(&id).ok_or(Rejection::NotLeader)
    }

    fn availability(
        &mut self,
        id: PartitionId,
        worker: Option<WorkerId>,
        partitions: &mut Partitions,
        env: &Environment,
    ) -> Result<Availability, Rejection> {
        self.writable(id, partitions, env)?;
        self.loaded_availability(id, worker, env)
    }

    /// Lets the log claim the worker, unless another log already does.
    fn loaded_availability(
        &mut self,
        id: PartitionId,
        worker: Option<WorkerId>,
        env: &Environment,
    ) -> Result<Availability, Rejection> {
        let unclaimed = worker.filter(|worker| !self.is_claimed(id.topic, *worker));
        let log = self.loaded.get_mut(&id).ok_or(Rejection::NotLeader)?;
        let availability = log.availability(worker, unclaimed.is_some(), env);
        if let Some(worker) = unclaimed
            && log.claims(worker)
        {
            self.claimants.insert((id.topic, worker), id);
            // The poll sends the reservations.
            self.changed.insert(id);
        }
        availability
    }

    fn is_claimed(&self, topic: TopicId, worker: WorkerId) -> bool {
        self.claimants
            .get(&(topic, worker))
            .and_then(|id| self.loaded.get(id))
            .is_some_and(|log| log.claims(worker))
    }

    fn remove_ended_claims(&mut self) {
        let loaded = &self.loaded;
        self.claimants
            .retain(|(_, worker), id| loaded.get(&*id).is_some_and(|log| log.claims(*worker)));
    }

    fn any_is_ready(
        &mut self,
        logs: &[PartitionId],
        worker: Option<WorkerId>,
        partitions: &mut Partitions,
        env: &Environment,
    ) -> bool {
        logs.iter().any(|&log| {
            matches!(
                self.availability(log, worker, partitions, env),
                Ok(Availability::Ready(_) | Availability::Suspects(_))
            )
        })
    }

    /// Leases or counts the available messages of a fetch.
    fn collect(
        &mut self,
        id: RequestId,
        fetch: &ShareFetch,
        partitions: &mut Partitions,
        env: &Environment,
    ) -> Pass {
        let mut pass = Pass::default();
        let mut remaining = fetch.lease;
        let worker = fetch.worker;
        let recipient = Recipient {
            worker,
            other_logs: fetch.logs.len().saturating_sub(1) as u32,
            messages_max: fetch.lease.map_or(0, |lease| lease.messages_max),
            spans_cores: fetch.lease.is_some_and(|lease| lease.is_combined),
        };
        for &log in &fetch.logs {
            pass.reached += 1;
            let state = self.availability(log, worker, partitions, env);
            let result = match (state, &mut remaining) {
                (Err(rejection), _) => Err(rejection),
                (Ok(Availability::Reading), _) => {
                    pass.reading = Some(log);
                    continue;
                }
                (Ok(Availability::Empty), _) => continue,
                (Ok(Availability::Isolated), _) if pass.leases > 0 => continue,
                (Ok(Availability::Suspects(limit)), _) if pass.messages >= limit => continue,
                (Ok(Availability::Isolated), None) => Ok(Leased {
                    available: 1,
                    is_isolated: true,
                    ..Leased::default()
                }),
                (Ok(Availability::Ready(available) | Availability::Suspects(available)), None) => {
                    Ok(Leased {
                        available,
                        ..Leased::default()
                    })
                }
                (Ok(availability), Some(limits)) => {
                    if let Availability::Suspects(limit) = availability {
                        limits.messages_max = limits.messages_max.min(limit - pass.messages);
                        limits.messages_extra = 0;
                    }
                    let later = &fetch.logs[pass.reached..];
                    let may_be_alone = limits.messages_max > 1
                        && matches!(
                            availability,
                            Availability::Ready(1) | Availability::Suspects(_)
                        );
                    limits.is_combined |= pass.leases > 0
                        || (may_be_alone && self.any_is_ready(later, worker, partitions, env));
                    let Some(state) = self.loaded.get_mut(&log) else {
                        continue;
                    };
                    let Some(leased) = state.lease(id, limits, recipient, env) else {
                        if self.loaded_availability(log, worker, env) == Ok(Availability::Reading) {
                            pass.reading = Some(log);
                        }
                        continue;
                    };
                    self.changed.insert(log);
                    pass.leases += 1;
                    limits.bytes_max = limits
                        .bytes_max
                        .saturating_sub(leased.batches.iter().map(Bytes::len).sum());
                    let count: u32 = leased.ranges.iter().map(|range| range.count).sum();
                    pass.messages = pass.messages.saturating_add(count);
                    limits.messages_max = if leased.is_isolated || limits.bytes_max == 0 {
                        0
                    } else {
                        limits.messages_max.saturating_sub(count)
                    };
                    Ok(leased)
                }
            };
            match result {
                Err(Rejection::CoordinatorLoading) => pass.reading = Some(log),
                _ => pass.is_final = true,
            }
            pass.logs.push(ShareFetched { log, result });
            if remaining.is_some_and(|remaining| remaining.messages_max == 0) {
                break;
            }
        }
        pass
    }
}

impl Shares {
    pub fn new(settings: &CoreSettings) -> Self {
        Self {
            settings: settings.share.clone(),
            logs: Logs::default(),
            fetches: ShareFetches::new(settings.fetches_waiting_max),
            timers: BTreeSet::new(),
            armed: BTreeMap::new(),
            memory: SharedLimit::new(settings.share.memory_bytes),
            content: ContentLimit::new(settings.share.memory_bytes),
            storage: StorageAllowance::default(),
        }
    }

    /// Takes effect when a log is next polled.
    pub fn set_storage_headroom(&mut self, headroom: BTreeMap<TenantId, u64>, env: &Environment) {
        self.storage = StorageAllowance::new(headroom, &env.image);
    }

    pub fn handle(
        &mut self,
        id: RequestId,
        log: PartitionId,
        action: ShareAction,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) -> Result<(), Rejection> {
        let state = match action {
            ShareAction::Describe
            | ShareAction::ListPaused(..)
            | ShareAction::Inspect(_)
            | ShareAction::FindCopies(_)
            | ShareAction::Reserve(..)
            | ShareAction::IsDrained(_)
            | ShareAction::FindUnfinished(_) => self.logs.readable(log, partitions, cx.env)?,
            _ => self.logs.writable(log, partitions, cx.env)?,
        };
        state.handle(id, action, cx);
        self.logs.changed.insert(log);
        Ok(())
    }

    pub fn fetch(
        &mut self,
        id: RequestId,
        fetch: ShareFetch,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) -> Result<(), Rejection> {
        match fetch.lease {
            Some(lease) if !LEASE_MS.contains(&lease.lease_ms) => {
                return Err(Rejection::InvalidLease);
            }
            Some(lease) if lease.messages_max == 0 => return Err(Rejection::InvalidRequest),
            _ => {}
        }
        let mut pass = self.logs.collect(id, &fetch, partitions, cx.env);
        pass.is_final |= fetch.is_watch && !self.fetches.has_room_for_watch(&fetch, cx);
        // The logs that the pass reached have seen demand, and may start reads.
        self.logs.changed.extend(&fetch.logs[..pass.reached]);
        if !pass.is_final {
            self.fetches.park(id, fetch, cx)?;
        }
        self.finish_pass(id, pass, cx);
        Ok(())
    }

    /// Repeats a waiting fetch. Returns whether it has stopped waiting.
    fn retry_fetch(
        &mut self,
        id: RequestId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) -> bool {
        let pass = self
            .fetches
            .request(id)
            .map(|request| self.logs.collect(id, request, partitions, cx.env));
        pass.is_none_or(|pass| self.finish_pass(id, pass, cx))
    }

    fn finish_pass(&mut self, id: RequestId, pass: Pass, cx: &mut CoreContext) -> bool {
        let is_complete = pass.is_final || !self.fetches.keeps_waiting(id, pass.reading, cx.now);
        if is_complete {
            self.fetches.complete(id, pass.logs, pass.leases, cx);
        }
        is_complete
    }

    /// Completes a waiting fetch without messages.
    pub fn complete_early(&mut self, id: RequestId, cx: &mut CoreContext) {
        if self.fetches.request(id).is_some() {
            self.fetches.complete(id, Vec::new(), 0, cx);
        }
    }

    /// Handles the response to a call of the retry log `id`.
    pub fn on_response(
        &mut self,
        id: PartitionId,
        purpose: Purpose,
        result: RequestResult,
        cx: &mut CoreContext,
    ) {
        if let Some(log) = self.logs.loaded.get_mut(&id) {
            log.on_response(purpose, result, cx);
            self.logs.changed.insert(id);
        }
    }

    /// Completes an append with its committed end offset or an error.
    pub fn on_appended(
        &mut self,
        id: PartitionId,
        outcome: Result<Offset, Rejection>,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        match (self.logs.loaded.get_mut(&id), outcome) {
            (None, _) => {}
            (Some(log), Ok(end)) => {
                log.on_committed(end, cx.now);
                self.logs.changed.insert(id);
            }
            (Some(_), Err(rejection)) => {
                self.unload(id, rejection, cx);
                self.load(id, partitions, cx.env);
            }
        }
    }

    /// Polls and flushes one changed log. Returns false if there is none.
    pub fn advance_next(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) -> bool {
        let Some(id) = self.logs.changed.pop_first() else {
            return false;
        };
        self.poll(id, partitions, cx);
        // Serving first lets an acknowledgment and the lease of the key's next message commit together.
        if self.fetches.waiting_for(id).next().is_some() {
            self.serve_waiting(id, partitions, cx);
            self.logs.changed.remove(&id);
            self.poll(id, partitions, cx);
        }
        if let Some((log, replica)) = self.logs.loaded.get_mut(&id).zip(partitions.get_mut(id)) {
            for fetch in log.flush(replica, &mut self.storage, cx) {
                self.fetches.on_lease(fetch, id, Ok(()), cx);
            }
            log.charge(&mut self.memory, &mut self.content);
            // The second poll may have made more messages available.
            let examined = if log.distinguishes_workers() {
                usize::MAX
            } else {
                1
            };
            let has_more = self.fetches.waiting_for(id).take(examined).any(|fetch| {
                let worker = self.fetches.request(fetch).and_then(|fetch| fetch.worker);
                matches!(
                    self.logs.loaded_availability(id, worker, cx.env),
                    Ok(Availability::Ready(_) | Availability::Suspects(_) | Availability::Isolated)
                )
            });
            let log = self.logs.loaded.get(&id);
            let wake = log
                .and_then(RetryLog::next_wake)
                .into_iter()
                .chain(has_more.then(|| cx.now.plus_ms(SERVE_AGAIN_MS)))
                .min();
            self.arm(id, wake);
        }
        true
    }

    fn poll(&mut self, id: PartitionId, partitions: &Partitions, cx: &mut CoreContext) {
        if let Some((log, replica)) = self.logs.loaded.get_mut(&id).zip(partitions.get(id)) {
            log.charge(&mut self.memory, &mut self.content);
            log.poll(replica, &self.storage, cx);
        }
    }

    /// Wakes at most one fetch per available message, since the others would find nothing to lease. Watches do not count.
    fn serve_waiting(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        let log = self.logs.loaded.get(&id);
        if log.is_some_and(RetryLog::distinguishes_workers) {
            return self.serve_each_worker(id, partitions, cx);
        }
        let mut fetches_left = match self.logs.availability(id, None, partitions, cx.env) {
            Ok(Availability::Ready(messages)) => messages,
            Ok(Availability::Suspects(_)) => 1,
            Ok(Availability::Isolated) => return self.serve_each_worker(id, partitions, cx),
            Ok(Availability::Reading) | Err(Rejection::CoordinatorLoading) => return,
            Ok(Availability::Empty) => 0,
            Err(_) => u32::MAX,
        };
        while fetches_left > 0 {
            let Some(oldest) = self.fetches.waiting_for(id).next() else {
                break;
            };
            if !self
                .fetches
                .request(oldest)
                .is_some_and(|fetch| fetch.is_watch)
            {
                fetches_left -= 1;
            }
            if !self.retry_fetch(oldest, partitions, cx) {
                break;
            }
        }
        for fetch in self.fetches.overdue_for(id) {
            self.retry_fetch(fetch, partitions, cx);
        }
    }

    /// Asks the log about each fetch, since the oldest may be that of a reserved worker, which must not delay the others.
    fn serve_each_worker(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        let overdue = self.fetches.overdue_for(id);
        for fetch in Vec::from_iter(self.fetches.waiting_for(id)) {
            let worker = self.fetches.request(fetch).and_then(|fetch| fetch.worker);
            // A retry examines all logs of the fetch, and every log of the group has the reservation.
            match self.logs.availability(id, worker, partitions, cx.env) {
                Ok(Availability::Reading) => {}
                Ok(Availability::Empty) if overdue.binary_search(&fetch).is_err() => {}
                _ => _ = self.retry_fetch(fetch, partitions, cx),
            }
        }
    }

    fn arm(&mut self, id: PartitionId, due: Option<Monotonic>) {
        if let Some(previous) = self.armed.remove(&id) {
            self.timers.remove(&(previous, id));
        }
        if let Some(due) = due {
            self.armed.insert(id, due);
            self.timers.insert((due, id));
        }
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        let fetch = self.fetches.next_deadline().map(|(due, _)| due);
        self.timers
            .first()
            .map(|(due, _)| *due)
            .into_iter()
            .chain(fetch)
            .min()
    }

    pub fn tick(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        let due = self.timers.iter().take_while(|(due, _)| *due <= cx.now);
        self.logs.changed.extend(due.map(|(_, id)| *id));
        while let Some((_, fetch)) = self
            .fetches
            .next_deadline()
            .filter(|(due, _)| *due <= cx.now)
        {
            self.retry_fetch(fetch, partitions, cx);
        }
    }

    /// Times out requests, and polls every log. Called once a second.
    pub fn maintain(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        self.logs.remove_ended_claims();
        let logs = self.logs.loaded.iter_mut();
        let failed: Vec<_> = logs
            .filter_map(|(id, log)| Some((*id, log.maintain(cx).err()?)))
            .collect();
        for (id, rejection) in failed {
            self.on_appended(id, Err(rejection), partitions, cx);
        }
        let logs = &self.logs.loaded;
        let waiting = logs
            .iter()
            .filter(|(_, log)| log.content() == Content::AwaitingMemory);
        self.content
            .rotate(logs.len(), waiting.map(|(id, _)| *id), |id| {
                logs.get(&id)
                    .is_some_and(|log| log.content() == Content::Loading)
            });
        self.logs.changed.extend(logs.keys());
    }

    pub fn on_metadata(&mut self, cx: &mut CoreContext) {
        self.logs
            .loaded
            .values_mut()
            .for_each(RetryLog::on_metadata);
        let ids = self.logs.loaded.keys().copied();
        let deleted: Vec<_> = ids
            .filter(|id| cx.env.image.subscription(id.topic).is_none())
            .collect();
        for id in deleted {
            self.unload(id, Rejection::UnknownTopicOrPartition, cx);
        }
    }

    /// Starts the replay if `id` is a retry log that this core leads.
    pub fn load(&mut self, id: PartitionId, partitions: &Partitions, env: &Environment) {
        if env.image.subscription(id.topic).is_some()
            && !env.is_stopping
            && let Some(replica) = partitions
                .get(id)
                .filter(|replica| replica.is_ready_leader() && !replica.store.has_failed())
        {
            let tenant = env.image.share_of_topic(id.topic).tenant;
            self.logs
                .loaded
                .entry(id)
                .or_insert_with(|| RetryLog::new(replica, tenant, self.settings.clone()));
            self.logs.changed.insert(id);
        }
    }

    /// Drops the state of a retry log. Its uncommitted transitions may still be committed later.
    pub fn unload(&mut self, id: PartitionId, rejection: Rejection, cx: &mut CoreContext) {
        if let Some(log) = self.logs.loaded.remove(&id) {
            cx.calls.cancel_all_of(id);
            self.arm(id, None);
            for fetch in log.close(rejection, &mut self.memory, &mut self.content, cx) {
                self.fetches.on_lease(fetch, id, Err(rejection), cx);
            }
            self.logs.changed.insert(id);
        }
    }

    pub fn stop(&mut self, cx: &mut CoreContext) {
        while let Some((&id, _)) = self.logs.loaded.first_key_value() {
            self.unload(id, Rejection::NotLeader, cx);
        }
    }

    pub fn statuses(&self) -> impl Iterator<Item = (PartitionId, ShareStatus)> {
        self.logs
            .loaded
            .iter()
            .filter_map(|(id, log)| Some((*id, log.status()?)))
    }

    pub fn memory_bytes(&self) -> usize {
        self.logs.loaded.values().map(RetryLog::charged_bytes).sum()
    }

    pub fn check_invariants(&self, partitions: &Partitions, checker: &mut Checker) {
        for (id, log) in checker.walk(&self.logs.loaded) {
            let is_led = partitions
                .get(*id)
                .is_some_and(|replica| replica.check_leader().is_ok());
            invariant!(1, is_led, "retry log {id} is loaded without its leader");
            log.check_invariants(checker);
        }
        invariant!(
            2,
            self.logs.changed.is_empty(),
            "{:?} are not polled",
            self.logs.changed
        );
        invariant_eq!(4, self.timers.len(), self.armed.len());
        self.memory.check_invariants(checker);
        invariant_eq!(4, self.memory.total(), self.memory_bytes());
    }
}
