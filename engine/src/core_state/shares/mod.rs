//! Hosts the retry logs that this core leads, and serves the fetches that span them.
//!
//! Invariants:
//! 1. A retry log that changed is polled and flushed before the step ends.
//! 2. At most one log of a retry topic on this core claims a given worker. Only one claim can prevail, and each sends
//!    requests to the other logs.
//! 3. `memory` has the charges of the hosted logs.

mod content;
mod fetches;
mod nacks;
mod read_turns;
mod retry_log;
mod storage;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;

use self::content::ContentLimit;
use self::fetches::ShareFetches;
use self::read_turns::ReadTurns;
use self::retry_log::RetryLog;
use self::storage::StorageAllowance;
use super::CoreSettings;
use super::calls::Purpose;
use super::context::CoreContext;
use super::host::{Host, LogEvent, Unloaded};
use crate::context::Environment;
use crate::fairness::SharedLimit;
use crate::ids::{PartitionId, TenantId, TopicId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::limits::LEASE_MS;
use crate::partition::Partitions;
use crate::rejection::Rejection;
use crate::request::{RequestId, RequestResult};
use crate::share::{
    Availability, Content, Leased, Recipient, ShareAction, ShareFetch, ShareFetched, ShareStatus,
    Stall, WorkerId,
};
use crate::time::Monotonic;

/// The delay before more fetches are woken for messages that are still available, in milliseconds.
const SERVE_AGAIN_MS: u64 = 2;

/// The retry logs of one core, and the requests that wait for them.
#[derive(Debug)]
pub(super) struct Shares {
    logs: Logs,
    fetches: ShareFetches,
    memory: SharedLimit,
    content: ContentLimit,
    turns: ReadTurns,
    /// See [`crate::share::ShareSettings::idle_ms`].
    idle_ms: u64,
    storage: StorageAllowance,
}

#[derive(Debug)]
struct Logs {
    host: Host<RetryLog>,
    /// The logs that must be polled in this step.
    changed: BTreeSet<PartitionId>,
    /// The log of a retry topic that last claimed a worker. Claims that have ended are removed once a second.
    claimants: BTreeMap<(TopicId, WorkerId), PartitionId>,
    /// The time of the latest lease by [`worker_slot`], in milliseconds since the Unix epoch.
    leased_at_ms: BTreeMap<u32, u64>,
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

/// Workers share a bounded number of slots, so that nothing has to be removed when one leaves.
const fn worker_slot(worker: WorkerId) -> u32 {
    worker.0 % 4_096
}

impl Logs {
    fn get(&self, id: PartitionId) -> Option<&RetryLog> {
        self.host.get(id).map(|log| &log.machine)
    }

    fn get_mut(&mut self, id: PartitionId) -> Option<&mut RetryLog> {
        self.host.get_mut(id).map(|log| &mut log.machine)
    }

    fn availability(
        &mut self,
        id: PartitionId,
        worker: Option<WorkerId>,
        partitions: &mut Partitions,
        env: &Environment,
    ) -> Result<Availability, Rejection> {
        self.host.admit(id, true, partitions, env)?;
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
        let hosted = self.host.get_mut(id).ok_or(Rejection::NotLeader)?;
        hosted.check_ready()?;
        let log = &mut hosted.machine;
        let was_waiting = log.awaits_turn();
        let availability = log.availability(worker, unclaimed.is_some(), env);
        // Only a poll can take a turn to read.
        if log.awaits_turn() && !was_waiting {
            self.changed.insert(id);
        }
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
            .and_then(|id| self.get(*id))
            .is_some_and(|log| log.claims(worker))
    }

    fn remove_ended_claims(&mut self) {
        self.claimants.retain(|(_, worker), id| {
            let log = self.host.get(*id);
            log.is_some_and(|log| log.machine.claims(*worker))
        });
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
        let worker_leased_at_ms = worker
            .and_then(|worker| self.leased_at_ms.get(&worker_slot(worker)).copied())
            .unwrap_or(0);
        for &log in &fetch.logs {
            pass.reached += 1;
            let state = self.availability(log, worker, partitions, env);
            if fetch.is_memberless
                && let Some(state) = self.get_mut(log)
            {
                state.on_memberless_fetch(env.now.monotonic);
            }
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
                    worker_leased_at_ms,
                    ..Leased::default()
                }),
                (Ok(Availability::Ready(available) | Availability::Suspects(available)), None) => {
                    Ok(Leased {
                        available,
                        worker_leased_at_ms,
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
                    let Some(state) = self.get_mut(log) else {
                        continue;
                    };
                    let Some(leased) = state.lease(id, limits, recipient, env) else {
                        if self.loaded_availability(log, worker, env) == Ok(Availability::Reading) {
                            pass.reading = Some(log);
                        }
                        continue;
                    };
                    self.changed.insert(log);
                    if let Some(worker) = worker {
                        self.leased_at_ms
                            .insert(worker_slot(worker), env.now.wall.0);
                    }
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
            logs: Logs {
                host: Host::new(settings.share.clone()),
                changed: BTreeSet::new(),
                claimants: BTreeMap::new(),
                leased_at_ms: BTreeMap::new(),
            },
            fetches: ShareFetches::new(settings.fetches_waiting_max),
            memory: SharedLimit::new(settings.share.memory_bytes),
            content: ContentLimit::new(settings.share.memory_bytes),
            // The rest is for the tables, and for the reads that take no turn.
            turns: ReadTurns::new(settings.share.memory_bytes / 2),
            idle_ms: settings.share.idle_ms,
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
        let writes = action.rules().needs_writable_log;
        let admitted = self.logs.host.admit(log, writes, partitions, cx.env);
        match (admitted, self.logs.get_mut(log)) {
            (Ok(()), Some(state)) => state.handle(id, action, cx),
            (Err(Rejection::CoordinatorLoading), Some(state)) => state.defer(id, action, cx.now)?,
            (admitted, _) => return admitted.and(Err(Rejection::NotLeader)),
        }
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
        for logs in fetch.logs.chunk_by(|a, b| a.topic == b.topic) {
            self.turns
                .on_fetch(logs[0].topic, cx.now.plus_ms(self.idle_ms));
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
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        self.logs
            .host
            .on_response(id, purpose, result, partitions, cx);
        self.logs.changed.insert(id);
    }

    pub fn on_event(
        &mut self,
        id: PartitionId,
        event: LogEvent,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        if let Some(unloaded) = self.logs.host.on_event(id, event, partitions, cx) {
            self.release(unloaded, cx);
        } else if self.logs.get(id).is_some() {
            self.logs.changed.insert(id);
        }
    }

    /// Releases the memory of a log that the host has dropped, and fails its part of the fetches.
    fn release(&mut self, unloaded: Unloaded<RetryLog>, cx: &mut CoreContext) {
        let id = unloaded.machine.id();
        for fetch in unloaded
            .machine
            .release(&mut self.memory, &mut self.content, &mut self.turns)
        {
            self.fetches
                .on_lease(fetch, id, Err(unloaded.rejection), cx);
        }
        self.logs.changed.insert(id);
    }

    /// Polls and flushes one changed log. Returns false if there is none.
    pub fn advance_next(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) -> bool {
        let Some(id) = self.logs.changed.pop_first() else {
            return false;
        };
        self.poll(id, cx);
        // Serving first lets an acknowledgment and the lease of the key's next message commit together.
        if self.fetches.waiting_for(id).next().is_some() {
            self.serve_waiting(id, partitions, cx);
            self.logs.changed.remove(&id);
            self.poll(id, cx);
        }
        self.logs
            .host
            .run(id, partitions, cx, RetryLog::snapshot_if_due);
        let Some(hosted) = self.logs.host.get_mut(id) else {
            return true;
        };
        for fetch in hosted.machine.take_committed_leases() {
            self.fetches.on_lease(fetch, id, Ok(()), cx);
        }
        RetryLog::charge(
            hosted,
            &mut self.memory,
            &mut self.content,
            &mut self.turns,
            &mut self.storage,
        );
        self.logs.changed.extend(self.turns.next(id.topic));
        // The second poll may have made more messages available.
        let examined = if hosted.machine.distinguishes_workers() {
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
        if let Some(log) = self.logs.get_mut(id) {
            log.serve_again_at = has_more.then(|| cx.now.plus_ms(SERVE_AGAIN_MS));
        }
        self.logs.host.reschedule(id, cx.now);
        true
    }

    fn poll(&mut self, id: PartitionId, cx: &mut CoreContext) {
        if let Some(hosted) = self.logs.host.get_mut(id)
            && hosted.is_loaded()
        {
            RetryLog::charge(
                hosted,
                &mut self.memory,
                &mut self.content,
                &mut self.turns,
                &mut self.storage,
            );
            hosted.machine.poll(&self.storage, &mut self.turns, cx);
        }
    }

    /// Wakes at most one fetch per available message, since the others would find nothing to lease. Watches do not count.
    fn serve_waiting(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        let log = self.logs.get(id);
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

    pub fn next_deadline(&self) -> Option<Monotonic> {
        let fetch = self.fetches.next_deadline().map(|(due, _)| due);
        self.logs
            .host
            .next_deadline()
            .into_iter()
            .chain(fetch)
            .min()
    }

    pub fn tick(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        self.logs.changed.extend(self.logs.host.due(cx.now));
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
        self.turns.maintain(cx.now);
        for (id, log) in self.logs.host.machines_mut() {
            log.expire_deferred(cx);
            let waiting = self.fetches.waiting_for(id);
            let mut requests = waiting.filter_map(|fetch| self.fetches.request(fetch));
            if requests.any(|fetch| fetch.is_memberless) {
                log.on_memberless_fetch(cx.now);
            }
        }
        for unloaded in self.logs.host.supervise(partitions, cx) {
            self.release(unloaded, cx);
        }
        let logs = &self.logs;
        let ids = logs.host.ids();
        let has_content = |id, content| logs.get(id).is_some_and(|log| log.content() == content);
        let waiting = ids
            .iter()
            .copied()
            .filter(|id| has_content(*id, Content::AwaitingMemory));
        self.content
            .rotate(ids.len(), waiting, |id| has_content(id, Content::Loading));
        self.logs.changed.extend(ids);
    }

    pub fn on_metadata(&mut self, cx: &mut CoreContext) {
        let mut deleted = Vec::new();
        for (id, log) in self.logs.host.machines_mut() {
            log.on_metadata();
            if cx.env.image.subscription(id.topic).is_none() {
                deleted.push(id);
            }
        }
        for id in deleted {
            if let Some(unloaded) =
                self.logs
                    .host
                    .unload(id, Rejection::UnknownTopicOrPartition, cx)
            {
                self.release(unloaded, cx);
            }
        }
    }

    pub fn stop(&mut self, cx: &mut CoreContext) {
        for unloaded in self.logs.host.stop(cx) {
            self.release(unloaded, cx);
        }
    }

    /// The status of each log that is not being replayed.
    pub fn statuses(&self) -> impl Iterator<Item = (PartitionId, ShareStatus)> {
        self.logs.host.iter().filter_map(|(id, log)| {
            let status = match log.check_ready() {
                Err(Rejection::CoordinatorLoading) => return None,
                Err(Rejection::StorageError) => ShareStatus {
                    stall: Some(Stall::Unreadable),
                    ..ShareStatus::default()
                },
                _ => log.machine.status(),
            };
            Some((id, status))
        })
    }

    pub fn memory_bytes(&self) -> usize {
        self.logs.host.machines().map(RetryLog::charged_bytes).sum()
    }

    pub fn check_invariants(&self, partitions: &Partitions, checker: &mut Checker) {
        self.logs.host.check_invariants(partitions, checker);
        invariant!(
            1,
            self.logs.changed.is_empty(),
            "{:?} are not polled",
            self.logs.changed
        );
        self.memory.check_invariants(checker);
        invariant_eq!(3, self.memory.total(), self.memory_bytes());
    }
}
