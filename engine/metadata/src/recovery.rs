//! Rewrites a survivor's metadata after the control plane has permanently lost its majority.
//!
//! The survivor may have missed the last decisions of that majority, so counters that clients and logs may have seen
//! are advanced by a wide margin. The result becomes the first snapshot of a cluster with a new id.
//!
//! Invariants:
//! 1. Every leader epoch grows by [`LEADER_EPOCH_GAP`], the next producer id by [`PRODUCER_ID_GAP`], and the revision of
//!    every topic by [`REVISION_GAP`].
//! 2. A partition whose quorums survive keeps its voters, and with them every committed record.
//! 3. A partition that loses its quorum keeps its replication factor: each lost voter becomes an empty learner.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::ids::{CoreIndex, LogId, PartitionId, RandomId};
use corelog_base::limits::{PRODUCER_ID_BLOCK, PRODUCER_ID_SPREAD};
use corelog_base::rejection::{DetailedRejection, Rejection};

use super::{
    Image, Leadership, Partition, Replica, ReplicaAssignment, STRING_BYTES_MAX, VoterSet, Votes,
    commit_quorum,
};
use crate::tenant::DEFAULT_TENANT;

pub use crate::image::recoveries::{Recovery, RecoveryRequest};

/// Upper bound on the elections of one partition that the survivor missed.
pub const LEADER_EPOCH_GAP: u32 = 1_000_000;

/// Upper bound on the producer ids that the survivor missed. Ids stay exact as JSON numbers for over 100 recoveries.
pub const PRODUCER_ID_GAP: u64 = (1 << 16) * PRODUCER_ID_BLOCK * PRODUCER_ID_SPREAD;

/// Upper bound on the changes of one topic that the survivor missed.
pub const REVISION_GAP: u64 = 1 << 32;

impl Image {
    /// The audit records of all recoveries, oldest first.
    pub fn recoveries(&self) -> &[Recovery] {
        &self.recoveries
    }

    /// The partitions whose replicas are all marked lost, as `[TENANT/]TOPIC-PARTITION`.
    pub fn lost_partition_names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for topic in self.topics() {
            let lost = topic.iter().filter(|(_, partition)| {
                partition.replicas.iter().all(|replica| replica.marked_lost)
            });
            names.extend(lost.map(|(id, _)| match topic.tenant.as_str() {
                DEFAULT_TENANT => format!("{}-{}", topic.name, id.partition),
                tenant => format!("{tenant}/{}-{}", topic.name, id.partition),
            }));
        }
        names
    }

    /// Returns the image with which the survivors continue. `metadata_index` is the last log entry applied to `self`.
    ///
    /// # Errors
    /// [`Rejection::InvalidRequest`] for an unknown survivor, an overlong text or an exhausted counter.
    pub fn recover(
        mut self,
        request: RecoveryRequest,
        metadata_index: u64,
        random_id: RandomId<'_>,
    ) -> Result<Self, DetailedRejection> {
        self.check_recovery(&request)
            .map_err(|detail| DetailedRejection::new(Rejection::InvalidRequest, detail))?;
        self.next_producer_id.0 += PRODUCER_ID_GAP;
        self.producer_epochs.clear();
        self.registry.skip_lost_ids();
        let survivors = &request.survivors;
        let lost = self
            .brokers()
            .filter(|(id, broker)| !survivors.contains(id) && !broker.is_decommissioned());
        let lost_brokers = lost.map(|(id, _)| id).collect();
        // A broker is unfenced when it starts.
        self.brokers
            .values_mut()
            .for_each(|broker| broker.fenced = true);

        let survives =
            |replica: &Replica| !replica.marked_lost && survivors.contains(&replica.broker);
        let mut unclean_partitions = 0;
        let mut offline_partitions = 0;
        let mut topics = core::mem::take(&mut self.topics);
        for topic in topics.values_mut() {
            topic.revise(REVISION_GAP);
            let is_tiered = topic.settings.is_tiered();
            for partition in topic
                .partitions
                .iter_mut()
                .filter(|partition| is_tiered || partition.remote.is_some())
            {
                partition.remote.get_or_insert_default().is_stale = true;
            }
        }
        for partition in topics.values_mut().flat_map(|topic| &mut topic.partitions) {
            partition.leader_epoch.0 += LEADER_EPOCH_GAP;
            partition.leadership = Leadership::Vacant;
            if !partition.replicas.iter().any(survives) {
                offline_partitions += 1;
                // Keeps the partition leaderless until the operator restarts it empty with `unsafe-recover`.
                self.adjust_replica_counts(&partition.replicas, -1);
                partition
                    .replicas
                    .iter_mut()
                    .for_each(|replica| replica.marked_lost = true);
            } else if !has_quorums(partition, survives) {
                unclean_partitions += 1;
                let replicas = self.recovered_replicas(partition, survives, random_id);
                self.adjust_replica_counts(&partition.replicas, -1);
                self.adjust_replica_counts(&replicas, 1);
                partition.replicas = replicas.into_boxed_slice();
                partition.loss_epoch = Some(partition.leader_epoch);
            }
        }
        self.topics = topics;
        self.recoveries.push(Recovery {
            request,
            lost_brokers,
            metadata_index,
            first_producer_id: self.next_producer_id,
            unclean_partitions,
            offline_partitions,
        });
        Ok(self)
    }

    fn check_recovery(&self, request: &RecoveryRequest) -> Result<(), String> {
        let is_exhausted = |(_, partition): &(PartitionId, &Partition)| {
            partition.leader_epoch.0 >= i32::MAX as u32 - LEADER_EPOCH_GAP
        };
        if let Some(id) = request
            .survivors
            .iter()
            .find(|id| self.broker(**id).is_none())
        {
            Err(format!("broker {id} is not registered in this cluster"))
        } else if request.reason.len().max(request.operator.len()) > STRING_BYTES_MAX {
            Err(format!(
                "the reason and the operator's name are limited to {STRING_BYTES_MAX} bytes"
            ))
        } else if let Some((id, _)) = self.partitions().find(is_exhausted) {
            Err(format!("the leader epochs of partition {id} are exhausted"))
        } else if self.next_producer_id.0 >= i64::MAX as u64 - PRODUCER_ID_GAP {
            Err("producer ids are exhausted".into())
        } else {
            Ok(())
        }
    }

    /// One replica per zone, unless the voters share zones: the survivors as voters, then learners. Reassignments in
    /// progress are canceled.
    fn recovered_replicas(
        &self,
        partition: &Partition,
        survives: impl Fn(&Replica) -> bool,
        random_id: RandomId<'_>,
    ) -> Vec<Replica> {
        let mut candidates = partition.replicas.to_vec();
        candidates.sort_by_key(|replica| {
            (
                !survives(replica),
                !replica.votes.elected,
                !replica.votes.any(),
            )
        });
        // A learner's partial log is used only if no voter survives.
        let has_voter = candidates
            .iter()
            .any(|replica| survives(replica) && replica.votes.any());
        self.retain_distinct(partition, &mut candidates, |replica| replica.broker);
        candidates.truncate(partition.replication_factor().max(1));
        for replica in &mut candidates {
            let is_voter = survives(replica) && (replica.votes.any() || !has_voter);
            if !survives(replica) {
                // The core of a log marked lost is not updated when its broker's core count changes.
                let cores = self
                    .broker(replica.broker)
                    .map_or(1, |broker| broker.cores().max(1));
                *replica = Replica::voter(&ReplicaAssignment {
                    broker: replica.broker,
                    log_id: LogId(random_id()),
                    core: CoreIndex(replica.core.0 % cores),
                });
            }
            replica.votes = if is_voter {
                Votes::ALL
            } else {
                Votes::default()
            };
            replica.replaces = None;
            replica.retiring = false;
        }
        // Restores the order of the assignment.
        candidates.sort_by_key(|replica| {
            partition
                .replicas
                .iter()
                .position(|old| old.broker == replica.broker)
        });
        candidates
    }

    fn adjust_replica_counts(&mut self, replicas: &[Replica], delta: i32) {
        for replica in replicas.iter().filter(|replica| !replica.marked_lost) {
            if let Some(count) = self.core_count_mut(replica.broker, replica.core) {
                *count = count.saturating_add_signed(delta);
            }
        }
    }
}

/// Whether the survivors can elect a leader and commit in every voter set.
fn has_quorums(partition: &Partition, survives: impl Fn(&Replica) -> bool + Copy) -> bool {
    let can_commit = |set| {
        let voters = partition.voters(set);
        voters.clone().filter(|voter| survives(voter)).count() >= commit_quorum(voters.count())
    };
    let sets = [VoterSet::Established, VoterSet::Assigned, VoterSet::Elected];
    partition.has_fence_quorum(survives) && sets.into_iter().all(can_commit)
}
