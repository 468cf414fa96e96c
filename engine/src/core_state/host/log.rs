//! One internal log that this core leads, with its state machine. The invariants are those of [`super`].

use super::Hosted;
use super::loader::{LoadState, Loader, ReadError};
use super::writer::Writer;
use crate::context::{Context, Environment};
use crate::ids::Offset;
use crate::log::BatchChunks;
use crate::partition::Replica;
use crate::rejection::Rejection;
use crate::state_log::{Outputs, Snapshots, StateContext, StateEffect};
use crate::time::Monotonic;

/// A machine is reloaded if none of the transitions that it has applied is committed for this long, in milliseconds.
const COMMIT_TIMEOUT_MS: u64 = 30_000;

#[derive(Debug)]
pub(in crate::core_state) struct HostedLog<M: Hosted> {
    pub machine: M,
    pub(super) loader: Loader,
    pub(super) writer: Writer<StateEffect<M>>,
    snapshots: Snapshots,
    /// The time of its entry in the host's timers.
    pub(super) deadline: Option<Monotonic>,
}

impl<M: Hosted> HostedLog<M> {
    pub(super) fn new(machine: M, replica: &Replica) -> Self {
        Self {
            machine,
            loader: Loader::new(replica.partition(), replica.log().start(), M::REPLAY_START),
            writer: Writer::new(replica.log().end()),
            snapshots: Snapshots::default(),
            deadline: None,
        }
    }

    pub fn load_state(&self) -> LoadState {
        self.loader.state()
    }

    pub fn is_loaded(&self) -> bool {
        self.load_state() == LoadState::Loaded
    }

    /// The error for a request, unless the log is loaded and has room for more transitions.
    pub fn check_ready(&self) -> Result<(), Rejection> {
        match self.load_state() {
            LoadState::Loaded if self.writer.is_full() => Err(Rejection::Overloaded),
            LoadState::Loaded => Ok(()),
            LoadState::Loading => Err(Rejection::CoordinatorLoading),
            LoadState::Unreadable | LoadState::Corrupt | LoadState::Invalid => {
                Err(Rejection::StorageError)
            }
        }
    }

    pub fn uncommitted_bytes(&self) -> usize {
        self.writer.uncommitted_bytes()
    }

    /// Whether so many appends are uncommitted that optional ones should wait.
    pub fn has_backlog(&self) -> bool {
        self.writer.has_backlog()
    }

    pub(super) fn has_stalled(&self, now: Monotonic) -> bool {
        !M::APPLIES_AT_COMMIT && self.writer.stalled_ms(now) > COMMIT_TIMEOUT_MS
    }

    pub(super) fn next_deadline(&self, now: Monotonic) -> Option<Monotonic> {
        if self.snapshots.has_yielded() {
            Some(now)
        } else {
            self.machine.next_deadline()
        }
    }

    /// Applies the result of a read of the log.
    pub(super) fn replay(&mut self, batches: Result<BatchChunks, ReadError>, cx: &mut Context) {
        self.loader.on_read(batches, cx, |header, batch| {
            let offset = Offset::from_wire(header.base_offset)
                .ok_or("a batch of an internal log has a negative offset")?;
            let replayed = self.machine.replay(header, &batch)?;
            self.snapshots.on_replayed(offset, replayed);
            Ok(replayed.bytes)
        });
    }

    /// Discards what has been replayed.
    pub(super) fn discard_state(
        &mut self,
        replica: &Replica,
        settings: &M::Settings,
        env: &Environment,
    ) {
        let empty = M::create(replica, settings, env).expect("the log has changed its kind");
        self.machine.discard_state(empty);
        self.snapshots = Snapshots::default();
    }

    /// Starts the machine after the replay.
    pub(super) fn start(
        &mut self,
        replica: &mut Replica,
        outputs: &mut Outputs<M>,
        cx: &mut Context,
    ) {
        let replayed = self.loader.replayed();
        self.writer = Writer::new(replayed.end);
        let started = self.apply(replica, outputs, cx, |machine, cx| {
            machine.start(replayed, cx)
        });
        if let Err(reason) = started {
            outputs.immediate.clear();
            self.loader.invalidate(reason, cx);
        }
    }

    /// Calls the machine, and passes its batches to the replica. Leaves the immediate effects in `outputs`.
    pub(super) fn apply<T>(
        &mut self,
        replica: &mut Replica,
        outputs: &mut Outputs<M>,
        cx: &mut Context,
        operation: impl FnOnce(&mut M, &mut StateContext<M>) -> T,
    ) -> T {
        let result = self.call(replica, outputs, cx, operation);
        // The replica refuses appends during a handover, or while it lacks the voters for a durable write.
        while let Err(rejection) = self.writer.flush(replica, cx) {
            if !M::APPLIES_AT_COMMIT {
                break;
            }
            let refused = self.writer.take_back();
            self.call(replica, outputs, cx, |machine, cx| {
                for token in refused {
                    machine.on_appended(token, Err(rejection), cx);
                }
            });
        }
        result
    }

    fn call<T>(
        &mut self,
        replica: &Replica,
        outputs: &mut Outputs<M>,
        cx: &mut Context,
        operation: impl FnOnce(&mut M, &mut StateContext<M>) -> T,
    ) -> T {
        let env = cx.env;
        let context = &mut StateContext {
            log: replica.partition(),
            epoch: replica.epoch(),
            now: env.now,
            image: &env.image,
            settings: &env.settings.store,
            config: &env.settings.config,
            has_backlog: self.writer.has_backlog(),
            counters: cx.counters,
            snapshots: &mut self.snapshots,
            outputs,
        };
        let result = operation(&mut self.machine, context);
        self.machine.flush(context);
        for batch in outputs.batches.drain(..) {
            self.snapshots.on_appended(batch.uncompressed_bytes);
            self.writer.append(batch, cx.now);
        }
        for effect in outputs.withheld.drain(..) {
            self.writer.withhold(effect);
        }
        result
    }

    /// Writes the next part of a snapshot if one is due, and truncates the log once the last part is committed.
    pub(super) fn advance_snapshot(
        &mut self,
        replica: &mut Replica,
        outputs: &mut Outputs<M>,
        cx: &mut Context,
    ) {
        let uncommitted = self.writer.uncommitted();
        if let Some(part) = self.snapshots.next_part(uncommitted.clone()) {
            let progress = self.apply(replica, outputs, cx, |machine, cx| {
                machine.write_snapshot(part, cx)
            });
            let written = uncommitted.end..self.writer.uncommitted().end;
            self.snapshots.on_written(progress, written, cx.now);
        }
        if let Some(snapshot) = self.snapshots.take_truncation(uncommitted.start)
            && let start = snapshot.min(self.machine.retained_from().unwrap_or(snapshot))
            && start > replica.log().start()
        {
            let start = start.min(replica.high_watermark());
            replica.store.delete_before(start, cx);
        }
    }
}
