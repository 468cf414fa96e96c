//! Limits destructive faults so that every committed batch survives on a replica that elections
//! will consult.
//!
//! A corrupted replica counts as lost, and toward no quorum, until its log is replaced.
//!
//! A standalone broker has no second copy. Its corrupted partitions may lose data, reject requests
//! or stop, but must never serve data that was not published to them.

use std::collections::BTreeSet;

use corelog_engine::broker::is_reassigned;
use corelog_engine::disk::{FileId, LogFile};
use corelog_engine::ids::{BrokerId, LogId, Offset, PartitionId};
use corelog_engine::log::{LogFloor, LogFloors};
use corelog_engine::metadata::{
    Broker, Partition, Replica, VoterSet, Votes, commit_quorum, fence_quorum,
};

use super::world::World;
use crate::volume::Volume;

/// Tracks the logs that injected faults have corrupted or destroyed.
#[derive(Debug, Default)]
pub struct FaultBudget {
    lost_logs: BTreeSet<LogId>,
    /// The lost logs that random faults have corrupted while they kept acknowledging batches.
    corrupted_logs: BTreeSet<LogId>,
}

impl FaultBudget {
    fn is_intact(&self, replica: &Replica) -> bool {
        !replica.marked_lost && !self.lost_logs.contains(&replica.log_id)
    }

    /// Whether the partition can still elect a leader and commit after losing its replicas on
    /// `lost`.
    ///
    /// Every voter set needs a fence quorum of intact voters. A lost voter cannot be replaced while
    /// another change is pending, so one of that change's two sets also needs a commit quorum. A
    /// learner may be promoted before its loss is detected, so its future set needs a fence quorum
    /// too, as does the target set of a running election.
    fn preserves_quorums(&self, partition: &Partition, lost: &[BrokerId]) -> bool {
        let sets = [VoterSet::Established, VoterSet::Assigned];
        let learners = partition.replicas.iter();
        let mut learners =
            learners.filter(|replica| replica.votes == Votes::default() && !replica.marked_lost);
        let can_elect_with = |learner: &Replica| {
            let voters = partition.voters(VoterSet::Assigned);
            let remaining = voters.filter(|voter| learner.replaces != Some(voter.log_id));
            let next: Vec<&Replica> = remaining.chain([learner]).collect();
            let survives =
                |voter: &&&Replica| self.is_intact(voter) && !lost.contains(&voter.broker);
            next.iter().filter(survives).count() >= fence_quorum(next.len())
        };
        let has_quorum = |set, quorum: fn(usize) -> usize| {
            let voters = partition.voters(set);
            let survives =
                |voter: &&Replica| self.is_intact(voter) && !lost.contains(&voter.broker);
            voters.clone().filter(survives).count() >= quorum(voters.count())
        };
        let is_changing = partition
            .replicas
            .iter()
            .any(|replica| replica.votes != Votes::ALL);
        learners.all(can_elect_with)
            && has_quorum(VoterSet::Elected, fence_quorum)
            && sets.into_iter().all(|set| has_quorum(set, fence_quorum))
            && (!is_changing || sets.into_iter().any(|set| has_quorum(set, commit_quorum)))
    }
}

impl World {
    /// Permits data loss in the corrupted partitions of a standalone broker.
    pub(super) fn track_unrecoverable_corruption(&mut self) {
        if let [broker] = &self.brokers[..] {
            for partition in broker.disks.iter().flat_map(|disk| &disk.corrupted) {
                self.ledger.mark_corrupted(*partition);
            }
        }
    }

    /// Whether the cluster tolerates the permanent loss of all data on these brokers.
    pub fn may_lose(&self, lost: &[BrokerId]) -> bool {
        let mut partitions = self.consensus.image.partitions();
        partitions.all(|(_, partition)| self.fault_budget.preserves_quorums(partition, lost))
    }

    /// Whether every partition can still elect and commit without this broker.
    pub fn is_available_without(&self, id: BrokerId) -> bool {
        let mut partitions = self.consensus.image.partitions();
        let sets = [VoterSet::Established, VoterSet::Assigned, VoterSet::Elected];
        let can_commit = |partition: &Partition, set| {
            let voters = partition.voters(set);
            let survives =
                |voter: &&Replica| self.fault_budget.is_intact(voter) && voter.broker != id;
            voters.clone().filter(survives).count() >= commit_quorum(voters.count())
        };
        self.may_lose(&[id])
            && partitions.all(|(_, partition)| sets.iter().all(|set| can_commit(partition, *set)))
    }

    /// Erases a broker's disks. The process must be stopped.
    pub fn wipe_disks(&mut self, id: BrokerId) {
        self.record_trace(&[17, id.0.into()], || format!("broker {id}: disks wiped"));
        for disk in &mut self.broker_mut(id).disks {
            *disk = Volume::default();
        }
        self.mark_lost(id);
    }

    /// Replaces a broker's disks with empty ones and keeps the originals for [`World::mount`].
    pub fn unmount(&mut self, id: BrokerId) {
        self.record_trace(&[18, id.0.into()], || {
            format!("broker {id}: disks unmounted")
        });
        let broker = self.broker_mut(id);
        let empty = broker.disks.iter().map(|_| Volume::default()).collect();
        broker.unmounted_disks = Some(std::mem::replace(&mut broker.disks, empty));
        self.mark_lost(id);
    }

    /// Restores unmounted disks with their old contents. The process must be stopped.
    pub fn mount(&mut self, id: BrokerId) {
        let broker = self.broker_mut(id);
        if let Some(disks) = broker.unmounted_disks.take() {
            broker.disks = disks;
            self.reassign_directories(id);
            let broker = self.broker_mut(id);
            // The disks may contain logs that have since been replaced.
            for disk in &mut broker.disks {
                disk.corrupted.extend(disk.directories.keys());
            }
            self.mark_lost(id);
            self.record_trace(&[19, id.0.into()], || {
                format!("broker {id}: disks remounted")
            });
        }
    }

    /// Assigns partition directories to cores according to the metadata. Directories that are not
    /// in the metadata are dropped, because a broker moves them aside at startup.
    pub(super) fn reassign_directories(&mut self, id: BrokerId) {
        let image = &self.consensus.image;
        let cores = image.broker(id).map_or(1, Broker::cores);
        let core_of = |partition| {
            let core = image
                .partition(partition)
                .and_then(|metadata| metadata.core_on(id));
            let core = core.map_or(0, |core| usize::from(core.0 % cores));
            (!is_reassigned(image, partition, id)).then_some(core)
        };
        let broker = &mut self.brokers[id.0 as usize - 1];
        broker.assign_directories(usize::from(cores), core_of);
    }

    /// Silently rolls a broker's disks back to a snapshot. The process must be stopped.
    pub fn roll_back_disks(&mut self, id: BrokerId, disks: Vec<Volume>) {
        self.record_trace(&[25, id.0.into()], || {
            format!("broker {id}: disks rolled back")
        });
        self.broker_mut(id).disks = disks;
        self.mark_lost(id);
    }

    /// Whether the broker's replica is missing from the metadata, or was corrupted and not yet
    /// replaced.
    pub(super) fn is_corrupted(&self, id: BrokerId, partition: PartitionId) -> bool {
        let replica = self.consensus.image.replica(partition, id);
        replica.is_none_or(|replica| !self.fault_budget.is_intact(replica))
    }

    pub(super) fn mark_lost(&mut self, id: BrokerId) {
        let broker = &mut self.brokers[id.0 as usize - 1];
        for hosted in self.consensus.image.replicas_on(id) {
            self.fault_budget.lost_logs.insert(hosted.replica.log_id);
            let disk = &mut broker.disks[usize::from(hosted.replica.core.0)];
            disk.corrupted.insert(hosted.id);
        }
    }

    /// Corrupts a random replica at rest, provided that all other voters have every committed
    /// batch. Returns whether it injected corruption.
    pub fn corrupt_random_replica(&mut self) -> bool {
        let partitions: Vec<PartitionId> = self
            .consensus
            .image
            .partitions()
            .map(|(id, _)| id)
            .collect();
        if partitions.is_empty() {
            return false;
        }
        let partition = self.rng.pick(&partitions);
        let brokers = self.broker_ids();
        let id = self.rng.pick(&brokers);
        let is_corrupted = self.corrupt_replica(id, partition, |_| true);
        let replica = self.consensus.image.replica(partition, id);
        let log_id = replica.map(|replica| replica.log_id);
        if is_corrupted {
            self.fault_budget.corrupted_logs.extend(log_id);
        }
        is_corrupted
    }

    /// The floors with which a broker starts.
    ///
    /// Recovery takes corruption above the checkpoint for a torn write. That is silent loss (`docs/limits.md`) if the log has
    /// since helped to commit a batch that another voter lacks, so such a log gets a floor that reveals the corruption.
    pub(super) fn floors(&self, id: BrokerId) -> LogFloors {
        let image = &self.consensus.image;
        let floors = image.replicas_on(id).filter_map(|hosted| {
            let log_id = hosted.replica.log_id;
            let is_at_risk = self.fault_budget.corrupted_logs.contains(&log_id)
                && !self.are_other_voters_complete(id, hosted.id);
            let floor = LogFloor {
                log_id,
                epoch: image.partition(hosted.id)?.leader_epoch,
                end: Offset(self.invariants.committed_end(hosted.id)),
            };
            is_at_risk.then_some((hosted.id, floor))
        });
        floors.collect()
    }

    /// Whether all voters on other brokers than `id` run and have every committed batch.
    fn are_other_voters_complete(&self, id: BrokerId, partition: PartitionId) -> bool {
        let metadata = self.consensus.image.partition(partition);
        let mut others = metadata
            .iter()
            .flat_map(|metadata| &metadata.replicas)
            .filter(|other| other.broker != id && other.votes.any());
        others.all(|other| {
            self.broker(other.broker).replica(partition).is_some()
                && self
                    .check_completeness(other.broker, partition, |_| true)
                    .is_ok()
        })
    }

    /// Like [`World::corrupt_random_replica`], for the given replica and a file that matches
    /// `predicate`.
    pub fn corrupt_replica(
        &mut self,
        id: BrokerId,
        partition: PartitionId,
        predicate: impl Fn(&LogFile) -> bool,
    ) -> bool {
        let Some(core) = self.corruptible_core(id, partition) else {
            return false;
        };
        let disk = &mut self.brokers[id.0 as usize - 1].disks[core];
        let corrupted = disk.corrupt_matching(&mut self.rng, |file: &FileId| {
            file.partition == partition && predicate(&file.file)
        });
        if corrupted {
            self.record_trace(&[20, id.0.into()], || {
                format!("broker {id}: stored data of {partition} corrupted")
            });
            let metadata = self.consensus.image.replica(partition, id);
            let log_id = metadata.map(|replica| replica.log_id);
            self.fault_budget.lost_logs.extend(log_id);
        }
        corrupted
    }

    /// Corrupts the last committed batch of a stopped replica. The caller must ensure that other
    /// replicas have it. Returns `false` if the batch is not on this disk.
    pub fn corrupt_last_batch(&mut self, id: BrokerId, partition: PartitionId) -> bool {
        let Some(replica) = self.consensus.image.replica(partition, id).copied() else {
            return false;
        };
        let last = self.invariants.committed_from(partition, 0).last();
        let Some(last) = last.map(|committed| committed.batch.bytes.clone()) else {
            return false;
        };
        let disk = &mut self.brokers[id.0 as usize - 1].disks[usize::from(replica.core.0)];
        let corrupted = disk.corrupt_content(partition, &last);
        if corrupted {
            self.fault_budget.lost_logs.insert(replica.log_id);
            self.record_trace(&[20, id.0.into()], || {
                format!("broker {id}: last batch of {partition} corrupted")
            });
        }
        corrupted
    }

    fn corruptible_core(&self, id: BrokerId, partition: PartitionId) -> Option<usize> {
        let metadata = self.consensus.image.partition(partition)?;
        let replica = metadata.replica_on(id)?;
        let core = usize::from(replica.core.0);
        let is_idle = self.broker(id).disks[core].in_flight() == 0;
        // With two voters, one is a fence quorum. Recovery treats corruption after the checkpoint
        // as a torn tail, so those records are lost if the other voter is down (`docs/limits.md`).
        let has_third_voter = metadata.voters(VoterSet::Established).count() > 2;
        (has_third_voter
            && self.are_other_voters_complete(id, partition)
            && is_idle
            && self.fault_budget.preserves_quorums(metadata, &[id]))
        .then_some(core)
    }
}
