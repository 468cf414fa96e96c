//! Moves a follower to another core of its broker (`docs/load.md`). No data is copied, because paths do not include the core.
//!
//! The old core stops the log, *releases* it and proposes [`CoreMoved`]. The new core opens the log when it applies that record.
//! The leader resends what the follower has missed, as after a restart.
//!
//! Invariants:
//! 1. Only a follower of a held epoch starts to move, and a stopping log promises nothing. The new core therefore cannot lead an
//!    epoch that the old one has led.
//! 2. The record is proposed only when the log has no I/O in flight, and no record in the old core's journal. A replay of that
//!    journal would otherwise overwrite what the new core writes.
//! 3. A released log is never opened again by the old core in this incarnation, unless a later record moves it back.

use super::Replica;
use crate::context::{Context, PartitionEffect};
use crate::disk::{DiskRequest, OperationId};
use crate::ids::{CoreIndex, PartitionId};
use crate::log::{DiskQueue, LogPhase};
use crate::metadata::record::CoreMoved;
use crate::metadata::{Leadership, MetadataRecord};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Stopping,
    Releasing(OperationId),
    Released,
}

/// A move in progress. A core has at most one.
#[derive(Debug)]
pub(super) struct CoreMove {
    pub partition: PartitionId,
    to: CoreIndex,
    phase: Phase,
}

impl CoreMove {
    /// Starts to stop the replica, if it may move to the core `to`.
    pub fn start(replica: &mut Replica, to: CoreIndex, cx: &mut Context) -> Option<Self> {
        let env = cx.env;
        let store = &mut replica.store;
        let log_id = store.log.log_id();
        let is_follower = matches!(store.metadata(env).leadership, Leadership::Held { log_id: leader, .. } if leader != log_id);
        let may_move = is_follower
            && replica.role.follower().is_some()
            && store.log.promised() == store.metadata(env).leader_epoch
            && store.is_initialized()
            && store.log.phase() == LogPhase::Ready
            && to != env.settings.core
            && to.0 < env.image.broker(env.settings.broker)?.cores();
        may_move.then(|| {
            store.stop(cx);
            Self {
                partition: store.partition,
                to,
                phase: Phase::Stopping,
            }
        })
    }

    /// Performs the next step, or repeats one that has failed.
    pub fn advance(&mut self, replica: &Replica, cx: &mut Context) {
        let partition = self.partition;
        let settings = &cx.env.settings;
        match self.phase {
            Phase::Stopping if replica.store.log.phase() == LogPhase::Stopped => {
                let request = DiskRequest::Release { partition };
                let queue: &mut dyn DiskQueue = cx.disk_without_poll();
                self.phase = Phase::Releasing(queue.push(partition, request, false));
            }
            Phase::Released => cx.emit(PartitionEffect::Propose(MetadataRecord::CoreMoved(
                CoreMoved {
                    partition,
                    log_id: replica.store.log.log_id(),
                    to: self.to,
                    drive: (cx.env.drives.len() > 1).then_some(replica.store.drive),
                    incarnation: settings.incarnation,
                    sequence: cx
                        .env
                        .image
                        .broker(settings.broker)
                        .and_then(|broker| broker.last_core_move),
                },
            ))),
            Phase::Stopping | Phase::Releasing(_) => {}
        }
    }

    /// Handles a disk completion of the partition.
    pub fn on_disk(
        &mut self,
        operation: OperationId,
        is_ok: bool,
        replica: &Replica,
        cx: &mut Context,
    ) {
        if self.phase == Phase::Releasing(operation) {
            self.phase = if is_ok {
                Phase::Released
            } else {
                Phase::Stopping
            };
            if is_ok {
                self.advance(replica, cx);
            }
        }
    }

    /// Whether the metadata has assigned the released replica to another core.
    pub fn is_complete(&self, cx: &Context) -> bool {
        let settings = &cx.env.settings;
        let assigned = cx.env.image.replica(self.partition, settings.broker);
        self.phase == Phase::Released
            && assigned.is_some_and(|replica| replica.core != settings.core)
    }
}
