//! Runs a [`StateMachine`] for each partition of the object catalog and of the transaction topic that this core leads.
//!
//! Invariants:
//! 1. A machine serves requests only after its entire log is committed and replayed. An unreadable log is unavailable.
//! 2. No response, call or store request leaves before the transitions that precede it are committed.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::calls::{Calls, fetched_batches, replay_read};
use super::writer::{COMMIT_TIMEOUT_MS, Writer};
use crate::context::{Context, Environment};
use crate::effect::{CallId, Report};
use crate::ids::{Offset, PartitionId, TenantId};
use crate::invariants::Checker;
use crate::objects::{Catalog, ObjectAction};
use crate::partition::{Partitions, Replica};
use crate::rejection::Rejection;
use crate::request::{Request, RequestId, RequestResult};
use crate::share::CallToken;
use crate::state_log::{StateContext, StateEffect, StateMachine};
use crate::store::{StoreId, StoreResult};
use crate::time::{Monotonic, Now};
use crate::transaction::{Coordinator, TransactionAction};

/// The state logs of one core.
#[derive(Debug, Default)]
pub(super) struct StateLogs {
    logs: BTreeMap<PartitionId, StateLog>,
    calls: Calls,
    requests: BTreeMap<StoreId, (PartitionId, u64)>,
    /// Tokens are never reused, so a reloaded machine ignores the results for its predecessor.
    last_token: u64,
}

#[derive(Debug)]
struct StateLog {
    phase: Phase,
    machine: Box<dyn StateMachine>,
    writer: Writer<StateEffect>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The read from this offset is due.
    Replaying(Offset),
    Reading(Offset),
    Active,
    /// The log has intact batches that this build cannot apply.
    Invalid,
}

impl StateLogs {
    /// Starts the replay if `id` is a state log that this core leads.
    pub fn load(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut Context) {
        let is_catalog = cx.env.image.objects_topic().map(|topic| topic.id) == Some(id.topic);
        let is_usable =
            |replica: &&Replica| replica.is_ready_leader() && !replica.store.has_failed();
        let is_coordinator =
            cx.env.image.transactions_topic().map(|topic| topic.id) == Some(id.topic);
        if (is_catalog || is_coordinator)
            && !cx.env.is_stopping
            && let Some(replica) = partitions.get(id).filter(is_usable)
        {
            self.logs.entry(id).or_insert_with(|| StateLog {
                phase: Phase::Replaying(replica.log().start()),
                machine: if is_catalog {
                    Box::new(Catalog::new(&cx.env.settings.store))
                } else {
                    Box::new(Coordinator::new())
                },
                writer: Writer::new(replica.log().end()),
            });
            self.replay_next(id, partitions, cx);
        }
    }

    /// Drops a machine. Its uncommitted transitions may still be committed later.
    pub fn unload(&mut self, id: PartitionId, rejection: Rejection, cx: &mut Context) {
        let Some(mut log) = self.logs.remove(&id) else {
            return;
        };
        self.calls.cancel_all_of(id);
        let replies = log
            .writer
            .into_withheld()
            .filter_map(|effect| match effect {
                StateEffect::Reply(request, _) => Some(request),
                _ => None,
            });
        for request in replies.chain(log.machine.close()) {
            cx.reply(request, Err(rejection));
        }
    }

    pub fn stop(&mut self, cx: &mut Context) {
        while let Some((&id, _)) = self.logs.first_key_value() {
            self.unload(id, Rejection::NotLeader, cx);
        }
    }

    fn replay_next(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut Context) {
        if let Some((log, replica)) = self.logs.get_mut(&id).zip(partitions.get(id))
            && let Phase::Replaying(next) = log.phase
        {
            log.phase = Phase::Active;
            if next < replica.log().end() {
                log.phase = Phase::Reading(next);
                let read = replay_read(replica, next, cx.now);
                self.calls.send(id, CallToken(0), id, read, cx);
            }
            self.run(id, partitions, cx, |machine, cx| machine.start(cx));
        }
    }

    pub fn handle(
        &mut self,
        request_id: RequestId,
        (id, request): (PartitionId, Request),
        partitions: &mut Partitions,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        // Consumers must be able to read payloads while the catalog lacks replicas for a write.
        let writes = match &request {
            Request::Object(_, action) => !matches!(**action, ObjectAction::Find(_)),
            Request::Transaction(_, transaction) => !matches!(
                transaction.action,
                TransactionAction::Describe | TransactionAction::List(_)
            ),
            _ => true,
        };
        self.check_active(id, writes, partitions, cx.env)?;
        self.run(id, partitions, cx, |machine, cx| {
            machine.handle(request_id, request, cx)
        });
        Ok(())
    }

    fn check_active(
        &self,
        id: PartitionId,
        writes: bool,
        partitions: &mut Partitions,
        env: &Environment,
    ) -> Result<(), Rejection> {
        let leader = partitions.readable_leader(id, None, env)?;
        if writes {
            leader.check_writable(env)?;
        }
        let log = self.logs.get(&id).ok_or(Rejection::NotLeader)?;
        match log.phase {
            Phase::Active if log.writer.is_full() => Err(Rejection::Overloaded),
            Phase::Active => Ok(()),
            Phase::Invalid => Err(Rejection::StorageError),
            _ => Err(Rejection::CoordinatorLoading),
        }
    }

    /// Calls an active machine, appends its transitions and releases the effects that are committed.
    fn run(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut Context,
        operation: impl FnOnce(&mut dyn StateMachine, &mut StateContext),
    ) {
        let log = self
            .logs
            .get_mut(&id)
            .filter(|log| log.phase == Phase::Active);
        let Some((log, replica)) = log.zip(partitions.get_mut(id)) else {
            return;
        };
        let mut effects = Vec::new();
        let context = &mut StateContext {
            log: id,
            epoch: replica.epoch(),
            log_start: replica.log().start(),
            log_end: replica.log().end(),
            now: cx.env.now,
            expiry_time: replica.retention_time(cx.env).wall,
            image: &cx.env.image,
            settings: &cx.env.settings.store,
            counters: cx.counters,
            effects: &mut effects,
            last_token: &mut self.last_token,
        };
        operation(log.machine.as_mut(), context);
        while let Some(batch) = log.machine.next_batch(cx.env.now) {
            log.writer.append(batch, cx.now);
        }
        let mut immediate = Vec::new();
        for effect in effects {
            match effect {
                StateEffect::Immediate(effect) => immediate.push(*effect),
                effect => log.writer.withhold(effect),
            }
        }
        log.writer.flush(replica, cx);
        for effect in immediate
            .into_iter()
            .chain(core::iter::from_fn(|| log.writer.release()))
        {
            match effect {
                StateEffect::Reply(request, result) => cx.reply(request, result),
                StateEffect::Immediate(_) => unreachable!("an immediate effect is nested"),
                StateEffect::Call(token, target, request) => {
                    self.calls.send(id, CallToken(token), target, request, cx)
                }
                StateEffect::Store(token, request) => {
                    self.requests.insert(cx.store(request), (id, token));
                }
                StateEffect::AdvanceLogStart(offset) => {
                    let offset = offset.min(replica.high_watermark());
                    replica.store.delete_before(offset, cx)
                }
            }
        }
    }

    /// Completes an append with its committed end offset or an error.
    pub fn on_appended(
        &mut self,
        id: PartitionId,
        outcome: Result<Offset, Rejection>,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        match (self.logs.get_mut(&id), outcome) {
            (None, _) => {}
            (Some(log), Ok(end)) => {
                log.writer.on_committed(end, cx.now);
                self.run(id, partitions, cx, |_, _| {});
            }
            (Some(_), Err(rejection)) => {
                self.unload(id, rejection, cx);
                self.load(id, partitions, cx);
            }
        }
    }

    pub fn owns_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub fn on_response(
        &mut self,
        call: CallId,
        result: RequestResult,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        let Some((id, CallToken(token))) = self.calls.finish(call) else {
            return;
        };
        let Some((log, Phase::Reading(from))) = self.logs.get_mut(&id).map(|log| {
            let phase = log.phase;
            (log, phase)
        }) else {
            return self.run(id, partitions, cx, |machine, cx| {
                machine.on_response(token, result, cx)
            });
        };
        log.phase = Phase::Replaying(from);
        let chunks = match fetched_batches(result) {
            Ok(chunks) if !chunks.is_empty() => chunks,
            // A truncation that an earlier leader requested has overtaken the replay.
            Err(error @ Rejection::OffsetOutOfRange(_)) => {
                return self.on_appended(id, Err(error), partitions, cx);
            }
            // The next maintenance pass repeats the read.
            _ => return,
        };
        for batch in chunks.into_iter().flat_map(corelog_batch::batches) {
            let replayed = batch
                .map_err(|error| error.to_string())
                .and_then(|(header, bytes)| {
                    log.machine.replay(&header, &bytes)?;
                    Ok(Offset::from_wire(header.next_offset()).unwrap_or_default())
                });
            match replayed {
                Ok(next) => log.phase = Phase::Replaying(next),
                Err(reason) => {
                    log.phase = Phase::Invalid;
                    cx.counters.log_failures += 1;
                    return cx.report(Report::LogStopped(id, reason));
                }
            }
        }
        self.replay_next(id, partitions, cx);
    }

    pub fn owns_store(&self, id: StoreId) -> bool {
        self.requests.contains_key(&id)
    }

    pub fn on_store(
        &mut self,
        request: StoreId,
        result: StoreResult,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        if let Some((id, token)) = self.requests.remove(&request) {
            self.run(id, partitions, cx, |machine, cx| {
                machine.on_store(token, result, cx)
            });
        }
    }

    /// Times out calls and appends, and maintains the machines. Called once a second.
    pub fn maintain(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        for call in self.calls.overdue(cx) {
            self.on_response(call, Err(Rejection::RequestTimedOut), partitions, cx);
        }
        for id in Vec::from_iter(self.logs.keys().copied()) {
            if self.logs[&id].writer.stalled_ms(cx.now) > COMMIT_TIMEOUT_MS {
                self.on_appended(id, Err(Rejection::RequestTimedOut), partitions, cx);
            }
            self.replay_next(id, partitions, cx);
            let is_active = self.check_active(id, true, partitions, cx.env).is_ok();
            self.run(id, partitions, cx, |machine, cx| {
                if is_active {
                    machine.maintain(cx);
                }
            });
        }
    }

    /// The size of sessions and payloads in bytes, once for each catalog and tenant.
    pub fn usage(&self) -> impl Iterator<Item = (TenantId, u64)> {
        self.logs
            .values()
            .flat_map(|log| log.machine.object_usage())
    }

    /// See [`StateMachine::open_transactions`].
    pub fn open_transactions(&self, now: Now) -> impl Iterator<Item = (TenantId, u64)> {
        self.logs
            .values()
            .flat_map(move |log| log.machine.open_transactions(now))
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.logs
            .values()
            .filter_map(|log| log.machine.next_deadline())
            .min()
    }

    pub fn tick(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        let due = self
            .logs
            .iter()
            .filter(|log| log.1.machine.next_deadline().is_some_and(|at| at <= cx.now));
        for id in Vec::from_iter(due.map(|log| *log.0)) {
            self.run(id, partitions, cx, |machine, cx| machine.tick(cx));
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        for log in checker.walk(self.logs.values()) {
            log.machine.check_invariants(checker);
        }
    }
}
