//! Takes the replicas of a failed drive offline.
//!
//! To its replicas, the failure is a crash: nothing more is written, and they may return when the broker restarts. They are
//! therefore reported as missing, not as lost. The controller replaces each one that its partition can do without.
//!
//! Invariant: an offline log is not opened or created again in this incarnation.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::{Partitions, assigned_log};
use crate::context::{Context, Environment};
use crate::drive::DriveIndex;
use crate::health::DegradedPartition;
use crate::ids::{LogId, PartitionId};
use crate::rejection::Rejection;

impl Partitions {
    /// Drops the drive's replicas without waiting for their I/O.
    pub fn on_drive_failed(&mut self, drive: DriveIndex, cx: &mut Context) {
        let operations = &mut cx.disk_without_poll().operations;
        operations.abandon(|id| self.locations.get(id) == Some(drive));
        let mut affected = BTreeSet::from_iter(self.locations.on(drive));
        // A commit may still create the directory on the other drive, so no successor may open before it ends.
        affected.retain(|id| self.drive_moves.closed() != Some(*id));
        self.to_open.retain(|id| !affected.contains(id));
        for id in affected {
            let replica = if self.replicas.contains_key(&id) {
                Some(self.close(id, Rejection::NotLeader, cx))
            } else {
                self.removing.remove(&id)
            };
            self.retained.remove(&id);
            self.lost_logs.remove(&id);
            let log_id = replica.map(|replica| replica.log().log_id());
            match log_id.or_else(|| assigned_log(id, cx.env)) {
                Some(log_id) => self.set_offline(id, log_id, cx),
                None => self.locations.remove(id),
            }
        }
        self.advance_drive_move(cx);
        self.report_missing_logs(cx);
    }

    /// Reports the offline replicas that the metadata still names as leaders, as it does on a standalone broker.
    pub fn offline_leaders(&self, env: &Environment) -> Vec<DegradedPartition> {
        let report = |(id, log_id): (&PartitionId, &LogId)| {
            let partition = env.image.partition(*id)?;
            let is_leader = env.image.active_leader(partition)?.log_id == *log_id;
            is_leader.then(|| DegradedPartition {
                partition: *id,
                epoch: partition.leader_epoch,
                is_available: false,
                lagging: Vec::new(),
            })
        };
        self.offline.iter().filter_map(report).collect()
    }

    /// Keeps a closed log offline while the metadata assigns it to this core. After that, its successor gets a new location.
    pub(super) fn set_offline(&mut self, id: PartitionId, log_id: LogId, cx: &mut Context) {
        self.failed_logs.remove(id);
        if assigned_log(id, cx.env) == Some(log_id) {
            self.offline.insert(id, log_id);
        } else {
            self.locations.remove(id);
            self.queue_replacement(id, cx.env);
        }
    }
}
