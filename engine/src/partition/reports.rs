//! A replica's reports to the controller, and its retry deadlines.

use alloc::vec::Vec;

use super::protocol::progress::LeaderOffsets;
use super::protocol::{ReplicaReport, ReplicationSettings};
use super::{Replica, Role};
use crate::context::{Context, Environment};
use crate::disk::DiskLevel;
use crate::effect::Effect;
use crate::health::DegradedPartition;
use crate::ids::Offset;
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::metadata::{Leadership, MetadataRecord, Partition};
use crate::time::Monotonic;

impl Replica {
    /// The reports that the leader's current state calls for.
    fn current_reports(&self, partition: &Partition, env: &Environment) -> Vec<ReplicaReport> {
        let (now, settings) = (env.now.monotonic, &env.settings.replication);
        let mut reports = Vec::new();
        let Role::Leader(leader) = &self.role else {
            let is_assigned_leader = matches!(partition.leadership, Leadership::Held { log_id, .. } if log_id == self.log.log_id());
            let epoch = partition.leader_epoch;
            if self.has_failed() && is_assigned_leader {
                reports.push(ReplicaReport::Stuck { epoch });
            } else if is_assigned_leader && self.leadership_epochs.last_led >= Some(epoch) {
                reports.push(ReplicaReport::Resigned { epoch });
            }
            return reports;
        };
        let epoch = leader.epoch;
        let log = self.leader_offsets();
        let target = self.promotion_target(leader.is_entry_committed);
        if leader.is_entry_committed && !leader.is_established {
            reports.push(ReplicaReport::Established { epoch });
        }
        let is_overdue = now >= leader.committed_at.plus_ms(settings.commit_timeout_ms);
        // A full disk blocks publishes, so leadership should move to another replica.
        let is_full = env.disk_level == DiskLevel::Full && leader.has_other_voters();
        if is_full || (self.waits_for_commit() && is_overdue) {
            reports.push(ReplicaReport::Stuck { epoch });
        }
        for follower in &leader.followers {
            let learner = follower.log_id;
            let votes = partition.replica_of(learner).map(|replica| replica.votes);
            if follower.is_lost() {
                reports.push(ReplicaReport::LogLost { log_id: learner });
            } else if votes.is_some_and(|votes| !votes.any()) && follower.is_caught_up(&target) {
                reports.push(ReplicaReport::CaughtUp { epoch, learner });
            }
        }
        if let Some(handover) = leader.handover.filter(|handover| now < handover.deadline) {
            let mut followers = leader.followers.iter();
            let successor = followers.find(|follower| follower.log_id == handover.to);
            if successor.is_some_and(|successor| successor.match_offset() == Some(log.end)) {
                reports.push(ReplicaReport::HandoverReady {
                    epoch,
                    to: handover.to,
                });
            }
        }
        reports
    }

    /// The health report of a partition's leader. `None` on other replicas and for a healthy partition.
    pub(crate) fn degradation(&self, env: &Environment) -> Option<DegradedPartition> {
        let (partition, now) = (self.metadata(env), env.now.monotonic);
        if !matches!(partition.leadership, Leadership::Held { log_id, .. } if log_id == self.log.log_id())
        {
            return None;
        }
        let mut is_available = !self.has_failed();
        let mut lagging = Vec::new();
        if let Some(leader) = self.leader_state() {
            // The followers of a new partition are still creating their logs, and there is nothing to replicate.
            let is_new = self.log.end() == Offset::ZERO
                && now.ms_since(leader.elected_at) <= REPLICA_LAG_MS_MAX;
            if !is_new {
                is_available &= self.check_control_lease(env).is_ok();
                let behind = leader
                    .followers
                    .iter()
                    .filter(|follower| !follower.is_in_sync(now));
                lagging.extend(behind.map(|follower| follower.log_id));
            }
        }
        (!is_available || !lagging.is_empty()).then(|| DegradedPartition {
            partition: self.partition(),
            epoch: partition.leader_epoch,
            is_available,
            lagging,
        })
    }

    /// The offsets that a learner must reach to become a voter: all committed records.
    ///
    /// Until its epoch entry is committed, the leader only knows that those records precede the
    /// entry, so it uses the entry's offset. Otherwise a two-replica partition that lost one log
    /// would deadlock, because its leader cannot commit until the learner votes.
    fn promotion_target(&self, is_entry_committed: bool) -> LeaderOffsets {
        let log = self.leader_offsets();
        let entry = self.log.history().last().filter(|_| !is_entry_committed);
        let below_entry = entry.map_or(log.high_watermark, |entry| entry.first_offset);
        LeaderOffsets {
            high_watermark: log.high_watermark.max(below_entry),
            ..log
        }
    }

    fn waits_for_commit(&self) -> bool {
        let leader = self.leader_state();
        leader.is_some_and(|state| !state.is_entry_committed || self.committed < self.log.end())
    }

    /// Sends the controller the reports that are new or due for a retry. Stops tracking reports
    /// that no longer apply.
    pub(super) fn report_to_controller(&mut self, cx: &mut Context) {
        let (id, partition, settings) = (self.partition, self.metadata(cx.env), &cx.env.settings);
        let mut reports = self.current_reports(partition, cx.env);
        let any_initialized = partition.replicas.iter().any(|other| other.initialized);
        let promised = self.poll_promise(settings.incarnation, any_initialized, cx.disk(id));
        reports.extend(promised.map(ReplicaReport::Promised));
        self.sent_reports.retain(|(sent, _)| reports.contains(sent));
        let retry_ms = settings.replication.report_retry_ms;
        for report in reports {
            let mut sent = self.sent_reports.iter_mut();
            match sent.find(|(sent, _)| *sent == report) {
                Some((_, sent_at)) if cx.now < sent_at.plus_ms(retry_ms) => continue,
                Some((_, sent_at)) => *sent_at = cx.now,
                None => self.sent_reports.push((report.clone(), cx.now)),
            }
            cx.emit(Effect::ReportToController(id, self.log.log_id(), report));
        }
    }

    /// Proposes marking the log as initialized, repeatedly until the metadata does so.
    pub(super) fn propose_log_initialized(&mut self, cx: &mut Context) {
        let retry_ms = cx.env.settings.replication.report_retry_ms;
        let retry_at = self.init_proposed_at.map(|at| at.plus_ms(retry_ms));
        if self.is_initialized || !self.log.is_initialized() || Some(cx.now) < retry_at {
            return;
        }
        self.init_proposed_at = Some(cx.now);
        cx.emit(Effect::Propose(MetadataRecord::LogInitialized {
            partition: self.partition,
            log_id: self.log.log_id(),
            creator: self.log.creator(),
        }));
    }

    /// The time of the replica's next heartbeat, retry or timeout, if any.
    pub(super) fn next_deadline(&self, settings: &ReplicationSettings) -> Option<Monotonic> {
        let retry_interval_ms = settings.report_retry_ms;
        let sent = self
            .sent_reports
            .iter()
            .map(|(_, sent_at)| sent_at.plus_ms(retry_interval_ms));
        let initialization = self
            .init_proposed_at
            .filter(|_| !self.is_initialized)
            .map(|sent_at| sent_at.plus_ms(retry_interval_ms));
        let repair = self
            .repair_request
            .map(|(_, sent_at, _)| sent_at.plus_ms(retry_interval_ms));
        let retry_at = sent.chain(initialization).chain(repair).min();
        let Role::Leader(leader) = &self.role else {
            return retry_at;
        };
        let log = self.leader_offsets();
        let followers = leader.followers.iter();
        let stuck = leader.committed_at.plus_ms(settings.commit_timeout_ms);
        let is_stuck_report =
            |report: &ReplicaReport| matches!(report, ReplicaReport::Stuck { .. });
        let waits = self.waits_for_commit()
            && !self
                .sent_reports
                .iter()
                .any(|(sent, _)| is_stuck_report(sent));
        followers
            .filter_map(|follower| follower.next_deadline(&log, settings))
            .chain(waits.then_some(stuck))
            .chain(leader.handover.map(|handover| handover.deadline))
            .chain(retry_at)
            .min()
    }
}
