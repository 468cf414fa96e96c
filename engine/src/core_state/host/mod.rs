//! Runs a [`StateMachine`] for each internal log that this core leads: offsets partitions, retry logs, and the partitions of
//! the transaction topic and of the object catalog.
//!
//! A [`Host`] has the logs of one kind of machine, their timers and their requests in flight. Each [`HostedLog`] combines its
//! machine with a [`loader`], a [`writer`] and the [`Snapshots`](crate::state_log::Snapshots).
//!
//! Invariants:
//! 1. A machine exists only on a leader whose epoch entry is committed. It is dropped in the step in which that leadership
//!    ends, the log fails or an accepted append fails, because its state may have transitions that are never committed.
//! 2. A machine serves requests only after its log is committed and replayed to the end. An unreadable or invalid log is
//!    unavailable, and never counts as empty.
//! 3. The host is the only writer of the log, and appends the batches in order. If the replica refuses one, a machine that
//!    has applied it waits for a later attempt, and a machine that [applies at the commit](StateMachine::APPLIES_AT_COMMIT)
//!    gets the error.
//! 4. An effect that a machine has withheld is performed only after all batches that it has emitted by the end of that
//!    call are committed.
//! 5. Every request of a dropped machine gets an error, and the results of its calls never reach its successor.
//! 6. The log is truncated only to what a complete and committed snapshot needs.
//! 7. Uncommitted batches and withheld effects are bounded: by [`Host::admit`] and the commit timeout, or by the machine
//!    itself if it applies at the commit. [`Host::run`] writes at most one part of a snapshot. A full disk stops no append,
//!    but the machine is told, so that it can postpone the optional ones.
//! 8. `timers` has exactly the deadlines of the logs.

mod loader;
mod log;
mod machines;
mod writer;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt::Debug;

pub(super) use self::loader::{LoadState, ReplayStart, fetched_batches};
use self::loader::{ReadError, Step};
pub(super) use self::log::HostedLog;
use super::calls::{Caller, LogKind, Purpose};
use super::context::CoreContext;
use super::envelope::Call;
use crate::context::Environment;
use crate::ids::{Offset, PartitionId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::limits::SCAN_READ_BYTES;
use crate::log::{BatchChunks, LogError, LogPhase, ReadId, ReadStatus};
use crate::partition::{PartitionEvent, Partitions, Replica};
use crate::rejection::Rejection;
use crate::request::{RequestResult, Response};
use crate::state_log::{Outputs, StateContext, StateEffect, StateMachine};
use crate::store::{StoreId, StoreResult};
use crate::time::Monotonic;

/// What the core must know to run a [`StateMachine`].
pub(super) trait Hosted: StateMachine<Call: Call<Response = Self::CallResponse>> {
    const KIND: LogKind;

    /// Whether the log is read from its replica instead of with a fetch. See [`loader`].
    const READS_REPLICA: bool = false;

    /// For a log that keeps old batches only for their content: finds the start of the replay in its last batch.
    const REPLAY_START: Option<ReplayStart> = None;

    type Settings: Debug;

    /// A machine with empty state, or `None` if the replica is not a log of this kind.
    fn create(replica: &Replica, settings: &Self::Settings, env: &Environment) -> Option<Self>;

    /// Replaces the state of an unusable replay with that of a new machine.
    fn discard_state(&mut self, empty: Self) {
        *self = empty;
    }

    /// The lowest offset that the latest complete snapshot refers to, if that may precede the snapshot.
    fn retained_from(&self) -> Option<Offset> {
        None
    }

    fn envelope(response: Self::Response) -> Response;

    /// The error for the pending requests of a machine that is dropped because of `cause`.
    fn unload_error(cause: Rejection) -> Rejection {
        cause
    }

    fn perform(&mut self, effect: Self::Effect, cx: &mut CoreContext);
}

/// A change in a replica that concerns its host.
#[derive(Clone, Copy, Debug)]
pub(super) enum LogEvent {
    LeaderReady,
    /// The log is committed up to this offset, or an append has failed with an unknown outcome.
    Appended(Result<Offset, Rejection>),
    Repaired,
    /// The replica can no longer append.
    Lost(Rejection),
}

impl LogEvent {
    pub fn of(event: &PartitionEvent) -> Option<Self> {
        Some(match event {
            PartitionEvent::LeaderReady => Self::LeaderReady,
            PartitionEvent::StateLogAppend(outcome) => Self::Appended(*outcome),
            PartitionEvent::Repaired => Self::Repaired,
            PartitionEvent::SteppedDown | PartitionEvent::Closed => {
                Self::Lost(Rejection::NotLeader)
            }
            PartitionEvent::LogFailed => Self::Lost(Rejection::StorageError),
            _ => return None,
        })
    }
}

/// A machine that the host has dropped, for an owner that must release its resources.
pub(super) struct Unloaded<M> {
    pub machine: M,
    /// The error that its requests have received.
    pub rejection: Rejection,
}

/// The logs of one kind of machine on one core.
#[derive(Debug)]
pub(super) struct Host<M: Hosted> {
    settings: M::Settings,
    logs: BTreeMap<PartitionId, HostedLog<M>>,
    timers: BTreeSet<(Monotonic, PartitionId)>,
    /// The reads of replicas that are in flight.
    reads: BTreeMap<PartitionId, ReadId>,
    store_requests: BTreeMap<StoreId, StoreSender>,
    /// Empty between calls.
    outputs: Outputs<M>,
}

/// The machine that has sent a request to the object store.
#[derive(Debug)]
struct StoreSender {
    log: PartitionId,
    token: u64,
}

impl<M: Hosted> Host<M> {
    pub fn new(settings: M::Settings) -> Self {
        Self {
            settings,
            logs: BTreeMap::new(),
            timers: BTreeSet::new(),
            reads: BTreeMap::new(),
            store_requests: BTreeMap::new(),
            outputs: Outputs::new(),
        }
    }

    pub fn get(&self, id: PartitionId) -> Option<&HostedLog<M>> {
        self.logs.get(&id)
    }

    /// A log whose machine the caller changes directly. [`Self::run`] or [`Self::reschedule`] must follow if that affects
    /// its batches, effects or deadline.
    pub fn get_mut(&mut self, id: PartitionId) -> Option<&mut HostedLog<M>> {
        self.logs.get_mut(&id)
    }

    /// The logs, including those that are loading.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (PartitionId, &HostedLog<M>)> {
        self.logs.iter().map(|(id, log)| (*id, log))
    }

    pub fn ids(&self) -> Vec<PartitionId> {
        self.logs.keys().copied().collect()
    }

    pub fn machines(&self) -> impl Iterator<Item = &M> {
        self.logs.values().map(|log| &log.machine)
    }

    /// Like [`Self::get_mut`], for all machines.
    pub fn machines_mut(&mut self) -> impl Iterator<Item = (PartitionId, &mut M)> {
        self.logs
            .iter_mut()
            .map(|(id, log)| (*id, &mut log.machine))
    }

    /// Checks that the machine may serve a request. One that `writes` also needs enough replicas for a commit.
    pub fn admit(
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
        if leader.store.has_failed() {
            return Err(Rejection::StorageError);
        }
        self.get(id).ok_or(Rejection::NotLeader)?.check_ready()
    }

    /// Calls a loaded machine, appends its batches, advances its snapshot and performs the effects that are due.
    pub fn run(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
        operation: impl FnOnce(&mut M, &mut StateContext<M>),
    ) {
        let log = self.logs.get_mut(&id).filter(|log| log.is_loaded());
        // The replica can be closed before the event that reports this is delivered.
        let Some((log, replica)) = log.zip(partitions.get_mut(id)) else {
            return;
        };
        log.apply(replica, &mut self.outputs, cx, operation);
        log.advance_snapshot(replica, &mut self.outputs, cx);
        let released = core::iter::from_fn(|| log.writer.release());
        for effect in self.outputs.immediate.drain(..).chain(released) {
            match effect {
                StateEffect::Reply(request, result) => cx.reply(request, result.map(M::envelope)),
                StateEffect::Call(token, target, call) => {
                    let caller = Caller::Log(M::KIND, id, Purpose::Machine(token));
                    cx.call(caller, target, call.into_request(target))
                }
                StateEffect::Store(token, request) => {
                    let sender = StoreSender { log: id, token };
                    self.store_requests.insert(cx.store(request), sender);
                }
                StateEffect::Other(effect) => log.machine.perform(effect, cx),
            }
        }
        self.reschedule(id, cx.now);
    }

    /// Loads, completes an append or unloads. Does nothing if `id` is not a log of this kind.
    pub fn on_event(
        &mut self,
        id: PartitionId,
        event: LogEvent,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) -> Option<Unloaded<M>> {
        match event {
            LogEvent::LeaderReady => self.load(id, partitions, cx),
            LogEvent::Appended(Ok(end)) => {
                let committed = self.logs.get_mut(&id)?.writer.on_committed(end, cx.now);
                self.run(id, partitions, cx, |machine, cx| {
                    for token in committed {
                        machine.on_appended(token, Ok(()), cx);
                    }
                });
            }
            LogEvent::Appended(Err(cause)) => return self.reload(id, cause, partitions, cx),
            LogEvent::Repaired => {
                let loader = &mut self.logs.get_mut(&id)?.loader;
                // The repair may have replaced the batches that could not be applied.
                if loader.state() == LoadState::Invalid {
                    return self.reload(id, Rejection::CoordinatorLoading, partitions, cx);
                }
                loader.on_repaired();
                self.continue_load(id, partitions, cx);
            }
            LogEvent::Lost(cause) => return self.unload(id, cause, cx),
        }
        None
    }

    fn load(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut CoreContext) {
        let Some(replica) = partitions.get(id) else {
            return;
        };
        if cx.env.is_stopping || !replica.is_ready_leader() || replica.store.has_failed() {
            return;
        }
        if let Some(machine) = M::create(replica, &self.settings, cx.env) {
            let log = HostedLog::new(machine, replica);
            self.logs.entry(id).or_insert(log);
            self.continue_load(id, partitions, cx);
        }
    }

    fn continue_load(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        let Some((log, replica)) = self.logs.get_mut(&id).zip(partitions.get_mut(id)) else {
            return;
        };
        if M::READS_REPLICA && !is_committed_and_readable(replica) {
            return;
        }
        let offsets = replica.log().start()..replica.log().end();
        while let Some(step) = log.loader.next_step(offsets.clone()) {
            match step {
                Step::Read(from) if M::READS_REPLICA => {
                    match replica.store.read(from..offsets.end, SCAN_READ_BYTES, cx) {
                        ReadStatus::Pending(read) => _ = self.reads.insert(id, read),
                        ReadStatus::Ready(chunks) => {
                            log.replay(loader::read_batches(Ok(chunks)), cx)
                        }
                    }
                }
                Step::Read(from) => loader::fetch(M::KIND, replica, from, cx),
                Step::Restart => log.discard_state(replica, &self.settings, cx.env),
                Step::Activate => {
                    log.start(replica, &mut self.outputs, cx);
                    break;
                }
            }
        }
        if log.load_state() == LoadState::Invalid {
            log.discard_state(replica, &self.settings, cx.env);
        }
        // Performs the effects of the start.
        self.run(id, partitions, cx, |_, _| {});
    }

    /// Drops a machine. Its uncommitted transitions may still be committed later.
    pub fn unload(
        &mut self,
        id: PartitionId,
        cause: Rejection,
        cx: &mut CoreContext,
    ) -> Option<Unloaded<M>> {
        self.reads.remove(&id);
        let log = self.logs.remove(&id)?;
        if let Some(deadline) = log.deadline {
            self.timers.remove(&(deadline, id));
        }
        cx.calls.cancel_all_of(id);
        let mut machine = log.machine;
        let rejection = M::unload_error(cause);
        let withheld = log
            .writer
            .into_withheld()
            .filter_map(StateEffect::into_request);
        for request in withheld.chain(machine.close()) {
            cx.reply(request, Err(rejection));
        }
        Some(Unloaded { machine, rejection })
    }

    fn reload(
        &mut self,
        id: PartitionId,
        cause: Rejection,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) -> Option<Unloaded<M>> {
        let unloaded = self.unload(id, cause, cx)?;
        self.load(id, partitions, cx);
        Some(unloaded)
    }

    pub fn stop(&mut self, cx: &mut CoreContext) -> Vec<Unloaded<M>> {
        // The shutdown still waits for these.
        let reads = core::mem::take(&mut self.reads);
        let ids = self.ids().into_iter();
        let unloaded =
            Vec::from_iter(ids.filter_map(|id| self.unload(id, Rejection::NotLeader, cx)));
        self.reads = reads;
        unloaded
    }

    /// Handles the response to a call of the log `id`.
    pub fn on_response(
        &mut self,
        id: PartitionId,
        purpose: Purpose,
        result: RequestResult,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        match purpose {
            Purpose::Load => {
                let batches = fetched_batches(result).map_err(ReadError::from);
                self.replay(id, batches, partitions, cx);
            }
            Purpose::Machine(token) => self.run(id, partitions, cx, |machine, cx| {
                machine.on_response(token, M::Call::result(result), cx)
            }),
        }
    }

    pub fn owns_read(&self, id: PartitionId, read: ReadId) -> bool {
        self.reads.get(&id) == Some(&read)
    }

    pub fn is_reading(&self) -> bool {
        !self.reads.is_empty()
    }

    pub fn on_read(
        &mut self,
        id: PartitionId,
        result: Result<BatchChunks, LogError>,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        self.reads.remove(&id);
        self.replay(id, loader::read_batches(result), partitions, cx);
    }

    fn replay(
        &mut self,
        id: PartitionId,
        batches: Result<BatchChunks, ReadError>,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        if let Some(log) = self.logs.get_mut(&id) {
            log.replay(batches, cx);
            self.continue_load(id, partitions, cx);
        }
    }

    pub fn owns_store(&self, id: StoreId) -> bool {
        self.store_requests.contains_key(&id)
    }

    pub fn on_store(
        &mut self,
        request: StoreId,
        result: StoreResult,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        if let Some(StoreSender { log, token }) = self.store_requests.remove(&request) {
            self.run(log, partitions, cx, |machine, cx| {
                machine.on_store(token, result, cx)
            });
        }
    }

    /// Reloads the logs whose appends have timed out, and continues the loads that wait. Called once a second.
    pub fn supervise(
        &mut self,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) -> Vec<Unloaded<M>> {
        let mut stalled = Vec::new();
        let mut loading = Vec::new();
        for (id, log) in &mut self.logs {
            if log.has_stalled(cx.now) {
                stalled.push(*id);
            } else if !log.is_loaded() {
                log.loader.resume();
                loading.push(*id);
            }
        }
        for id in loading {
            self.continue_load(id, partitions, cx);
        }
        let reload = |id| self.reload(id, Rejection::RequestTimedOut, partitions, cx);
        stalled.into_iter().filter_map(reload).collect()
    }

    /// Supervises the logs, and maintains the machines that can commit. Called once a second.
    pub fn maintain(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        self.supervise(partitions, cx);
        for id in self.ids() {
            let is_writable = self.admit(id, true, partitions, cx.env).is_ok();
            // The call also retries the appends that the replica has refused.
            self.run(id, partitions, cx, |machine, cx| {
                if is_writable {
                    machine.maintain(cx);
                }
            });
        }
    }

    /// Updates the timer of a log.
    pub fn reschedule(&mut self, id: PartitionId, now: Monotonic) {
        let Some(log) = self.logs.get_mut(&id) else {
            return;
        };
        let deadline = log.next_deadline(now);
        if deadline == log.deadline {
            return;
        }
        if let Some(previous) = core::mem::replace(&mut log.deadline, deadline) {
            self.timers.remove(&(previous, id));
        }
        if let Some(deadline) = deadline {
            self.timers.insert((deadline, id));
        }
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.timers.first().map(|(deadline, _)| *deadline)
    }

    /// The logs whose deadline has passed.
    pub fn due(&self, now: Monotonic) -> Vec<PartitionId> {
        let due = self
            .timers
            .iter()
            .take_while(|(deadline, _)| *deadline <= now);
        due.map(|(_, id)| *id).collect()
    }

    pub fn tick(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        for id in self.due(cx.now) {
            self.run(id, partitions, cx, M::tick);
        }
    }

    pub fn check_invariants(&self, partitions: &Partitions, checker: &mut Checker) {
        let mut deadlines = 0;
        for (id, log) in checker.walk(&self.logs) {
            let is_led = partitions
                .get(*id)
                .is_some_and(|replica| replica.check_leader().is_ok());
            invariant!(1, is_led, "log {id} is loaded without its leader");
            if let Some(deadline) = log.deadline {
                let has_timer = self.timers.contains(&(deadline, *id));
                invariant!(8, has_timer, "log {id} has no timer for {deadline:?}");
                deadlines += 1;
            }
            log.machine.check_invariants(checker);
        }
        invariant_eq!(8, self.timers.len(), deadlines);
    }
}

/// Whether the whole log can be read from the replica. A fetch waits for this by itself.
fn is_committed_and_readable(replica: &Replica) -> bool {
    let log = replica.log();
    // An unreplicated log commits nothing until the metadata marks it as initialized, because its loss would go undetected
    // and take back state that was served. If a replica is added meanwhile, the leader's epoch entry commits the records.
    replica.is_ready_leader()
        && log.phase() == LogPhase::Ready
        && replica.high_watermark() == log.end()
}
