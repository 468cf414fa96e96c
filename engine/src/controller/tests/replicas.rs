//! Simulated replicas, which implement the part of the protocol that the controller observes.

use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;

use super::world::{Message, World};
use crate::ids::{BrokerId, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId};
use crate::metadata::{Leadership, MetadataRecord, VoterSet, commit_quorum};
use crate::partition::protocol::{ControlRequest, Promised, ReplicaReport};

/// A leader reports that it is stuck after this long without a commit.
const COMMIT_TIMEOUT_MS: u64 = 2_000;
/// Maximum time for which a leader pauses appends during a handover.
const HANDOVER_MS: u64 = 1_000;

/// The log state that is relevant to elections.
#[derive(Clone, Debug)]
pub(super) struct Log {
    pub(super) partition: PartitionId,
    pub(super) broker: BrokerId,
    pub(super) promised: LeaderEpoch,
    pub(super) history_epoch: Option<LeaderEpoch>,
    pub(super) batches: Rc<Vec<u64>>,
    pub(super) is_wiped: bool,
    pub(super) leadership: Option<LeaderState>,
}

/// A leader's volatile state.
#[derive(Clone, Debug)]
pub(super) struct LeaderState {
    pub(super) epoch: LeaderEpoch,
    pub(super) voters: Vec<LogId>,
    pub(super) committed_at: u64,
    pub(super) has_committed: bool,
    pub(super) handover: Option<(LogId, u64)>,
}

impl World {
    /// Creates the logs that the metadata assigns to running brokers.
    pub(super) fn open_logs(&mut self, ids: &[PartitionId]) {
        let mut records = Vec::new();
        for &id in ids {
            let partition = self.image.partition(id).unwrap();
            for replica in &partition.replicas {
                if !replica.marked_lost
                    && !replica.initialized
                    && self.running.contains_key(&replica.broker)
                    && !self.logs.contains_key(&replica.log_id)
                {
                    let log = Log {
                        partition: id,
                        broker: replica.broker,
                        promised: partition.leader_epoch,
                        history_epoch: None,
                        batches: Rc::default(),
                        is_wiped: false,
                        leadership: None,
                    };
                    self.logs.insert(replica.log_id, log);
                    records.push(MetadataRecord::LogInitialized {
                        partition: id,
                        log_id: replica.log_id,
                        creator: IncarnationId::ZERO,
                        proposer: self
                            .image
                            .broker(replica.broker)
                            .unwrap()
                            .incarnation
                            .unwrap(),
                    });
                }
            }
        }
        if !records.is_empty() {
            self.append(records);
        }
    }

    /// Lets a replica react to the current metadata.
    pub(super) fn follow_metadata(&mut self, log_id: LogId) {
        let Some(log) = self.logs.get_mut(&log_id) else {
            return;
        };
        if self.without_metadata.contains(&log.broker) {
            return;
        }
        let id = log.partition;
        let partition = self.image.partition(id);
        let found = partition.and_then(|found| Some((found, found.replica_of(log_id)?)));
        let (Some(&incarnation), Some((partition, replica))) =
            (self.running.get(&log.broker), found)
        else {
            log.leadership = None;
            return;
        };
        if log.is_wiped {
            if !replica.marked_lost {
                self.send(Message::Report(
                    id,
                    log_id,
                    ReplicaReport::LogLost { log_id },
                ));
            }
            return;
        }
        let epoch = partition.leader_epoch;
        let elected = partition.voters(VoterSet::Elected);
        let elected = elected.map(|voter| voter.log_id).collect();
        match partition.leadership {
            Leadership::Vacant if replica.votes.any() && replica.initialized => {
                log.promised = log.promised.max(epoch);
                log.leadership = None;
                let promised = Promised {
                    epoch: log.promised,
                    incarnation,
                    history_epoch: log.history_epoch,
                    durable_end: Offset(log.batches.len() as u64),
                    log_start: Offset::ZERO,
                };
                self.send(Message::Report(
                    id,
                    log_id,
                    ReplicaReport::Promised(promised),
                ));
            }
            Leadership::Held {
                log_id: leader,
                incarnation: assigned,
            } if leader == log_id && assigned == incarnation && log.leadership.is_none() => {
                if partition.has_sole_voter_on(log.broker) {
                    log.promised = log.promised.max(epoch);
                }
                if log.promised == epoch && log.history_epoch < Some(epoch) {
                    log.history_epoch = Some(epoch);
                    log.leadership = Some(LeaderState {
                        epoch,
                        voters: elected,
                        committed_at: self.now_ms,
                        has_committed: false,
                        handover: None,
                    });
                }
            }
            _ => {}
        }
    }

    pub(super) fn hand_over(
        &mut self,
        broker: BrokerId,
        partition: PartitionId,
        request: ControlRequest,
    ) {
        let ControlRequest::Handover { epoch, to } = request else {
            return;
        };
        let deadline = self.now_ms + HANDOVER_MS;
        self.mark_changed(partition);
        for replica in self
            .image
            .partition(partition)
            .iter()
            .flat_map(|partition| &partition.replicas)
        {
            if let Some(log) = self.logs.get_mut(&replica.log_id)
                && log.broker == broker
                && let Some(leader_state) = log
                    .leadership
                    .as_mut()
                    .filter(|leadership| leadership.epoch == epoch)
            {
                leader_state.handover = Some((to, deadline));
            }
        }
    }

    /// Lets a leader append, replicate to the reachable followers and report to the controller.
    pub(super) fn run_leader(&mut self, log_id: LogId) {
        let Some(mut log) = self.logs.get(&log_id).cloned() else {
            return;
        };
        let id = log.partition;
        let now_ms = self.now_ms;
        let Some(leader_state) = log.leadership.as_mut() else {
            return;
        };
        let epoch = leader_state.epoch;
        if log.promised != epoch {
            self.logs.get_mut(&log_id).unwrap().leadership = None;
            return;
        }
        leader_state.handover = leader_state
            .handover
            .filter(|(_, deadline)| now_ms < *deadline);
        // Append less often to long logs, because each append clones the log.
        let append_interval_ms = if log.batches.len() < 1_000 {
            100
        } else {
            5_000
        };
        if leader_state.handover.is_none() && now_ms.is_multiple_of(append_interval_ms) {
            self.counter += 1;
            Rc::make_mut(&mut log.batches).push(self.counter);
        }
        let is_isolated = self.isolated.contains(&log.broker);
        let partition = self.image.partition(id).cloned();
        let Some(partition) = partition else { return };
        let mut in_sync = BTreeSet::from([log_id]);
        for replica in &partition.replicas {
            let is_stalled =
                self.random(100) < self.faults.stall_percent + self.faults.loss_percent;
            let is_running = self.running.contains_key(&replica.broker);
            let link = (
                log.broker.min(replica.broker),
                log.broker.max(replica.broker),
            );
            let is_isolated = is_isolated || self.blocked_links.contains(&link);
            let is_reachable =
                is_running && !is_isolated && !self.isolated.contains(&replica.broker);
            let follower = self.logs.get_mut(&replica.log_id);
            if let Some(follower) = follower.filter(|follower| !follower.is_wiped)
                && replica.log_id != log_id
                && is_reachable
                && !is_stalled
                && follower.promised <= epoch
                && replica.initialized
            {
                follower.promised = epoch;
                follower.history_epoch = Some(epoch);
                follower.batches.clone_from(&log.batches);
                in_sync.insert(replica.log_id);
            }
        }
        let voters = &leader_state.voters;
        let acks = voters
            .iter()
            .filter(|voter| in_sync.contains(voter))
            .count();
        if acks >= commit_quorum(voters.len()) {
            leader_state.committed_at = now_ms;
            leader_state.has_committed = true;
            let committed = self.committed.entry(id).or_default();
            if !Rc::ptr_eq(committed, &log.batches) {
                let has_committed_prefix = log.batches.starts_with(committed);
                assert!(
                    partition.loss_epoch.is_some() || has_committed_prefix,
                    "committed batches are lost"
                );
                committed.clone_from(&log.batches);
            }
        }
        let mut reports = Vec::new();
        if leader_state.has_committed && partition.established_epoch < epoch {
            reports.push(ReplicaReport::Established { epoch });
        }
        if now_ms >= leader_state.committed_at + COMMIT_TIMEOUT_MS && now_ms.is_multiple_of(500) {
            reports.push(ReplicaReport::Stuck { epoch });
        }
        for learner in partition
            .replicas
            .iter()
            .filter(|replica| !replica.votes.any() || partition.stays_after_shrinking(replica))
        {
            // Reported even if the partition cannot commit until the learner is promoted.
            if in_sync.contains(&learner.log_id) {
                reports.push(ReplicaReport::CaughtUp {
                    epoch,
                    learner: learner.log_id,
                });
            }
        }
        if let Some((to, _)) = leader_state.handover.filter(|(to, _)| in_sync.contains(to)) {
            reports.push(ReplicaReport::HandoverReady { epoch, to });
        }
        self.logs.insert(log_id, log);
        for report in reports {
            self.send(Message::Report(id, log_id, report));
        }
    }
}
