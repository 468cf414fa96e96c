//! Moves replicas to other drives of their broker: on request, away from drives that are draining or full, and to even them out.
//!
//! The closed segments are copied while the replica works, and a large active one is closed for that. A leader then hands over.
//! Finally the replica is closed, the rest is copied, and it reopens with the same log id. To the other replicas this is a restart,
//! so the move needs no metadata, and works without other replicas.
//!
//! Invariants:
//! 1. A commit starts only when the log has no I/O in flight, and no record in the journal of its old drive.
//! 2. No log of the partition is opened or removed until the commit has ended.
//! 3. A replica that has led an epoch does not lead it again after the move.

use alloc::collections::BTreeMap;

use super::{Partitions, assigned_log, drive_balance};
use crate::context::{Context, Environment, PartitionEffect};
use crate::disk::{DiskLevel, DiskRequest, OperationId};
use crate::drive::{
    DriveIndex, DriveSettings, DriveState, DriveStatus, Transfer, TransferOutcome, TransferStep,
};
use crate::ids::{LeaderEpoch, LogId, PartitionId};
use crate::log::{DiskQueue, LogPhase};
use crate::partition::Replica;
use crate::partition::protocol::ReplicaReport;
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// The pause after a failed move, in milliseconds.
const RETRY_MS: u64 = 5_000;

/// How long a move waits for a seal or a handover before it continues without, in milliseconds.
const WAIT_MS: u64 = 2_000;

/// How often a move rolls the active segment. A log may grow as fast as it is copied.
const ROLLS_MAX: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Copying,
    Sealing {
        until: Monotonic,
    },
    HandingOver {
        epoch: LeaderEpoch,
        until: Monotonic,
    },
    Stopping,
    Releasing(OperationId),
    Committing,
    Aborting,
}

#[derive(Clone, Copy, Debug)]
struct DriveMove {
    id: PartitionId,
    log_id: LogId,
    from: DriveIndex,
    to: DriveIndex,
    phase: Phase,
    rolls: u8,
    is_balancing: bool,
}

impl DriveMove {
    fn new(replica: &Replica, to: DriveIndex) -> Self {
        Self {
            id: replica.partition(),
            log_id: replica.log().log_id(),
            from: replica.store.drive,
            to,
            phase: Phase::Copying,
            rolls: 0,
            is_balancing: false,
        }
    }
}

/// The moves of one core, which performs one at a time.
#[derive(Debug, Default)]
pub(super) struct DriveMoves {
    /// The targets that an operator has chosen, at most one for each replica.
    requested: BTreeMap<PartitionId, DriveIndex>,
    current: Option<DriveMove>,
    /// The last replica that was chosen. The search continues after it, so that one that cannot move blocks no other.
    cursor: Option<PartitionId>,
    paused_until: Monotonic,
    tail_bytes_max: u64,
    balance_bytes_min: u64,
}

impl DriveMoves {
    pub fn new(settings: &DriveSettings) -> Self {
        Self {
            tail_bytes_max: settings.tail_bytes_max,
            balance_bytes_min: settings.balance_bytes_min,
            ..Self::default()
        }
    }

    pub fn concerns(&self, id: PartitionId) -> bool {
        self.requested.contains_key(&id) || self.current.is_some_and(|current| current.id == id)
    }

    /// The replica that is closed for its move.
    pub fn closed(&self) -> Option<PartitionId> {
        let current = self.current?;
        matches!(
            current.phase,
            Phase::Stopping | Phase::Releasing(_) | Phase::Committing
        )
        .then_some(current.id)
    }

    fn perform(&mut self, current: DriveMove, step: TransferStep, cx: &mut Context) {
        let phase = match step {
            TransferStep::Copy => Phase::Copying,
            TransferStep::Commit => Phase::Committing,
            TransferStep::Abort => Phase::Aborting,
        };
        self.current = Some(DriveMove { phase, ..current });
        cx.emit(PartitionEffect::Transfer(Transfer {
            partition: current.id,
            from: current.from,
            to: current.to,
            step,
        }));
    }
}

/// A learner already leaves a drive that is low on space, where it would not catch up.
fn must_leave(replica: &Replica, env: &Environment) -> bool {
    let status = env.drive(replica.store.drive);
    status.state == DriveState::Online && (status.is_draining || replica.store.lacks_space(env))
}

fn has_room(status: &DriveStatus, replica: &Replica) -> bool {
    status.accepts_replicas() && status.spare_bytes >= replica.log().bytes()
}

/// Whether the metadata shows no reason for which the partition could depend on this replica more than usual.
fn is_healthy(replica: &Replica, env: &Environment) -> bool {
    replica.store.metadata(env).replicas.iter().all(|other| {
        let broker = env.image.broker(other.broker);
        other.votes.established
            && !other.marked_lost
            && broker.is_some_and(|broker| !broker.fenced && broker.leader_exclusion().is_none())
    })
}

impl Partitions {
    /// Queues a move, which starts in a later maintenance pass.
    pub fn request_drive_move(
        &mut self,
        id: PartitionId,
        to: DriveIndex,
        env: &Environment,
    ) -> Result<(), Rejection> {
        let target = env.drives.get(to.get()).ok_or(Rejection::InvalidRequest)?;
        if self.offline.contains_key(&id) {
            return Err(Rejection::StorageError);
        }
        let replica = self.resolve(id, env)?;
        if replica.store.drive == to {
            self.drive_moves.requested.remove(&id);
            return Ok(());
        }
        let states = [env.drive(replica.store.drive).state, target.state];
        if states != [DriveState::Online; 2] || target.is_draining {
            return Err(Rejection::StorageError);
        }
        if !has_room(target, replica) {
            return Err(Rejection::StorageFull);
        }
        self.drive_moves.requested.insert(id, to);
        Ok(())
    }

    /// The target of each move that is requested or in progress.
    pub fn drive_moves(&self) -> impl Iterator<Item = (PartitionId, DriveIndex)> {
        let DriveMoves {
            requested, current, ..
        } = &self.drive_moves;
        let automatic = current.filter(|current| !requested.contains_key(&current.id));
        let requested = requested.iter().map(|(id, to)| (*id, *to));
        requested.chain(automatic.map(|current| (current.id, current.to)))
    }

    /// Starts a move, or continues one whose log is stopping.
    pub(super) fn advance_drive_move(&mut self, cx: &mut Context) {
        let Some(current) = self.drive_moves.current else {
            return self.start_drive_move(cx);
        };
        if !matches!(current.phase, Phase::Stopping | Phase::Releasing(_)) {
            return;
        }
        let partition = current.id;
        let store = &self.removing[&current.id].store;
        if cx.env.drive(current.from).state == DriveState::Failed
            || (store.has_failed() && !store.log.is_writing())
        {
            self.abort_closed(current, cx);
        } else if current.phase == Phase::Stopping && store.log.phase() == LogPhase::Stopped {
            let queue: &mut dyn DiskQueue = cx.disk_without_poll();
            let phase =
                Phase::Releasing(queue.push(partition, DiskRequest::Release { partition }, false));
            self.drive_moves.current = Some(DriveMove { phase, ..current });
        }
    }

    fn start_drive_move(&mut self, cx: &mut Context) {
        let env = cx.env;
        if env.drives.len() == 1 || env.is_stopping || cx.now < self.drive_moves.paused_until {
            return;
        }
        self.drive_moves.requested.retain(|id, to| {
            let replica = self.replicas.get(id);
            replica.is_some_and(|replica| replica.store.drive != *to)
                && env.drive(*to).state != DriveState::Failed
        });
        if let Some(next) = self
            .next_required_move(env)
            .or_else(|| self.next_balancing_move(env))
        {
            self.drive_moves.cursor = Some(next.id);
            self.drive_moves.perform(next, TransferStep::Copy, cx);
        }
    }

    fn next_required_move(&self, env: &Environment) -> Option<DriveMove> {
        if self.drive_moves.requested.is_empty()
            && env.drives.iter().all(DriveStatus::accepts_replicas)
        {
            return None;
        }
        let cursor = self.drive_moves.cursor;
        let later = self
            .iter()
            .filter(|replica| cursor.is_none_or(|cursor| replica.partition() > cursor));
        later
            .chain(self.iter())
            .find_map(|replica| self.plan_move(replica, env))
    }

    /// Chooses the largest suitable log of the fullest drive, which takes the fewest moves.
    fn next_balancing_move(&self, env: &Environment) -> Option<DriveMove> {
        if self.moving.is_some() {
            return None;
        }
        let to = drive_balance::target(&env.drives)?;
        let candidates = self.iter().filter_map(|replica| {
            let source = env.drive(replica.store.drive);
            let target = env.drive(to);
            let sizes =
                self.drive_moves.balance_bytes_min..=drive_balance::movable_bytes(source, target);
            let bytes = replica.log().bytes();
            let planned = DriveMove {
                is_balancing: true,
                ..DriveMove::new(replica, to)
            };
            let is_suitable =
                sizes.contains(&bytes) && has_room(target, replica) && self.may_close(planned, env);
            // The previous choice is still here only if its move has failed.
            let is_new = self.drive_moves.cursor != Some(planned.id);
            is_suitable.then_some(((is_new, source.used_percent, bytes), planned))
        });
        candidates
            .max_by_key(|(rank, _)| *rank)
            .map(|(_, planned)| planned)
    }

    fn plan_move(&self, replica: &Replica, env: &Environment) -> Option<DriveMove> {
        let requested = self.drive_moves.requested.get(&replica.partition());
        let to = match requested.filter(|to| has_room(env.drive(**to), replica)) {
            Some(to) => *to,
            None if must_leave(replica, env) => self
                .locations
                .choose(&env.drives, |status| has_room(status, replica))?,
            None => return None,
        };
        let planned = DriveMove::new(replica, to);
        self.may_close(planned, env).then_some(planned)
    }

    /// Whether a copy is in flight whose move is neither cancelled nor obsolete.
    pub fn wants_drive_copy(&self, env: &Environment) -> bool {
        self.drive_moves.current.is_some_and(|current| {
            current.phase == Phase::Copying && self.is_move_wanted(current, env)
        })
    }

    fn is_move_wanted(&self, planned: DriveMove, env: &Environment) -> bool {
        let is_requested = self.drive_moves.requested.get(&planned.id) == Some(&planned.to);
        self.get(planned.id).is_some_and(|replica| {
            let evens_out = planned.is_balancing
                && env.settings.config.balance_replicas
                && drive_balance::is_useful(env.drive(planned.from), env.drive(planned.to))
                && is_healthy(replica, env);
            replica.log().log_id() == planned.log_id
                && (is_requested || evens_out || must_leave(replica, env))
        })
    }

    /// Whether the move is still wanted, and its replica and drives are fit for it.
    fn may_close(&self, planned: DriveMove, env: &Environment) -> bool {
        let source = env.drive(planned.from);
        let target = env.drive(planned.to);
        let is_ready = self.get(planned.id).is_some_and(|replica| {
            let log = replica.log();
            (log.log_id(), log.phase(), replica.store.drive)
                == (planned.log_id, LogPhase::Ready, planned.from)
        });
        self.is_move_wanted(planned, env)
            && is_ready
            && !env.is_stopping
            && [source.state, target.state] == [DriveState::Online; 2]
    }

    /// Handles the result of the step in flight.
    pub fn on_transferred(&mut self, outcome: TransferOutcome, cx: &mut Context) {
        let current = self
            .drive_moves
            .current
            .take()
            .expect("no transfer is in flight");
        let id = current.id;
        match (current.phase, outcome) {
            (Phase::Copying, TransferOutcome::Done) if self.may_close(current, cx.env) => {
                self.on_copied(current, cx)
            }
            (Phase::Copying, TransferOutcome::Done) => {
                self.drive_moves.perform(current, TransferStep::Abort, cx)
            }
            (Phase::Copying | Phase::Aborting, _) => {}
            (Phase::Committing, TransferOutcome::Done) => {
                cx.counters.drive_moves += 1;
                self.locations.set(id, current.to);
                self.reopen_moved(current, cx);
            }
            (Phase::Committing, TransferOutcome::Failed) => self.reopen_moved(current, cx),
            (Phase::Committing, TransferOutcome::Unknown) => {
                self.removing.remove(&id);
                self.set_offline(id, current.log_id, cx);
            }
            _ => unreachable!("no transfer is in flight"),
        }
        if outcome != TransferOutcome::Done {
            self.drive_moves.paused_until = cx.now.plus_ms(RETRY_MS);
        }
        self.advance_drive_move(cx);
    }

    /// Shortens the time for which clients notice the move, or else closes the replica.
    fn on_copied(&mut self, mut current: DriveMove, cx: &mut Context) {
        let id = current.id;
        let until = cx.now.plus_ms(WAIT_MS);
        let env = cx.env;
        let tail_bytes_max = self.drive_moves.tail_bytes_max;
        let replica = self.expect_open(id);
        // A full drive may lack the space for a seal, and accepts no records anyway.
        let may_roll =
            current.rolls < ROLLS_MAX && env.drive(current.from).level != DiskLevel::Full;
        let log = &mut replica.store.log;
        if may_roll && (log.roll_above(tail_bytes_max, cx.disk(id)) || log.awaits_seal()) {
            current.rolls += 1;
            current.phase = Phase::Sealing { until };
        } else if let Some(leader) = replica.role.leader()
            && leader.has_other_voters()
        {
            let epoch = replica.epoch();
            let report = ReplicaReport::HandoverWanted { epoch };
            cx.emit(PartitionEffect::ReportToController(
                id,
                current.log_id,
                report,
            ));
            current.phase = Phase::HandingOver { epoch, until };
        } else {
            return self.close_for_move(current, cx);
        }
        self.drive_moves.current = Some(current);
    }

    /// Continues a move whose wait for a seal or a handover has ended. Returns whether there was one.
    #[inline]
    pub fn resume_drive_move(&mut self, cx: &mut Context) -> bool {
        self.drive_moves
            .current
            .is_some_and(|current| self.end_wait(current, cx))
    }

    fn end_wait(&mut self, current: DriveMove, cx: &mut Context) -> bool {
        let (Phase::Sealing { until } | Phase::HandingOver { until, .. }) = current.phase else {
            return false;
        };
        let is_pending = self
            .get(current.id)
            .is_some_and(|replica| match current.phase {
                // The election would wait for the promise of a closed replica.
                Phase::HandingOver { epoch, .. } => {
                    replica.store.metadata(cx.env).established_epoch <= epoch
                        || replica.log().phase() == LogPhase::Truncating
                }
                _ => replica.log().awaits_seal(),
            });
        if is_pending && cx.now < until {
            return false;
        }
        match current.phase {
            _ if !self.may_close(current, cx.env) => {
                self.drive_moves.perform(current, TransferStep::Abort, cx)
            }
            Phase::Sealing { .. } => self.drive_moves.perform(current, TransferStep::Copy, cx),
            _ => {
                self.close_for_move(current, cx);
                self.advance_drive_move(cx);
            }
        }
        true
    }

    fn close_for_move(&mut self, current: DriveMove, cx: &mut Context) {
        let mut replica = self.close(current.id, Rejection::NotLeader, cx);
        if replica.role.leader().is_some() {
            // The next maintenance repeats this report.
            let report = ReplicaReport::Resigned {
                epoch: replica.epoch(),
            };
            cx.emit(PartitionEffect::ReportToController(
                current.id,
                current.log_id,
                report,
            ));
        }
        replica.store.stop(cx);
        self.removing.insert(current.id, replica);
        self.drive_moves.current = Some(DriveMove {
            phase: Phase::Stopping,
            ..current
        });
    }

    /// Handles a disk completion of the replica that is closed for its move.
    pub(super) fn on_moving_disk(&mut self, operation: OperationId, is_ok: bool, cx: &mut Context) {
        let released = self
            .drive_moves
            .current
            .filter(|current| current.phase == Phase::Releasing(operation));
        match released {
            Some(current) if is_ok => self.drive_moves.perform(current, TransferStep::Commit, cx),
            Some(current) => self.abort_closed(current, cx),
            None => self.advance_drive_move(cx),
        }
    }

    fn abort_closed(&mut self, current: DriveMove, cx: &mut Context) {
        self.drive_moves.paused_until = cx.now.plus_ms(RETRY_MS);
        self.drive_moves.perform(current, TransferStep::Abort, cx);
        self.reopen_moved(current, cx);
    }

    /// Reopens the closed replica at its location, unless the metadata has dropped it in the meantime.
    fn reopen_moved(&mut self, DriveMove { id, log_id, .. }: DriveMove, cx: &mut Context) {
        let mut replica = self
            .removing
            .remove(&id)
            .expect("invariant 2: the moving replica is gone");
        if cx.env.drive(self.drive_of(id)).state == DriveState::Failed {
            self.set_offline(id, log_id, cx);
        } else if assigned_log(id, cx.env) == Some(log_id) {
            self.failed_logs.save(&replica);
            self.queue_replacement(id, cx.env);
        } else {
            super::discard_log(&mut replica, cx);
            self.removing.insert(id, replica);
        }
    }
}
