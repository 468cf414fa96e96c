//! A replica's reports to the controller, and its retry deadlines.

use alloc::vec::Vec;

use super::{Replica, Role};
use crate::health::DegradedPartition;
use crate::ids::Offset;
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::log::LogPhase;
use crate::metadata::{Leadership, Partition};
use crate::partition::protocol::progress::LeaderOffsets;
use crate::partition::protocol::{ReplicaReport, ReplicationSettings};
use crate::time::Monotonic;

/// Maximum number of retries for one corrupt batch, so that it does not block other repairs.
const REPAIR_RETRIES_MAX: u32 = 20;

impl Replica {
    /// The reports that the leader's current state calls for.
    pub fn current_reports(
        &self,
        partition: &Partition,
        now: Monotonic,
        settings: &ReplicationSettings,
    ) -> Vec<ReplicaReport> {
        let mut reports = Vec::new();
        let Role::Leader(leader) = &self.role else {
            let has_failed = matches!(self.log.phase(), LogPhase::Failed | LogPhase::Corrupt);
            let is_assigned_leader = matches!(partition.leadership, Leadership::Held { log_id, .. } if log_id == self.log.log_id());
            let epoch = partition.leader_epoch;
            if has_failed && is_assigned_leader {
                reports.push(ReplicaReport::Stuck { epoch });
            } else if is_assigned_leader && self.last_led_epoch >= Some(epoch) {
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
        if self.waits_for_commit() && now >= leader.committed_at.plus_ms(settings.commit_timeout_ms)
        {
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
    pub fn degradation(
        &self,
        partition: &Partition,
        has_leases: bool,
        now: Monotonic,
    ) -> Option<DegradedPartition> {
        if !matches!(partition.leadership, Leadership::Held { log_id, .. } if log_id == self.log.log_id())
        {
            return None;
        }
        let mut is_available = !matches!(self.log.phase(), LogPhase::Failed | LogPhase::Corrupt);
        let mut lagging = Vec::new();
        if let Some(leader) = self.leader_state() {
            // The followers of a new partition are still creating their logs, and there is nothing to replicate.
            let is_new = self.log.end() == Offset::ZERO
                && now.ms_since(leader.elected_at) <= REPLICA_LAG_MS_MAX;
            if !is_new {
                is_available &= has_leases;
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

    /// Returns the offset and retry count of a corrupt, committed batch if a repair request is due.
    pub fn next_repair_request(
        &mut self,
        now: Monotonic,
        retry_interval_ms: u64,
    ) -> Option<(Offset, u32)> {
        let corrupt = self.log.batch_to_repair();
        let corrupt = corrupt.filter(|offset| *offset < self.high_watermark());
        let repair = self.repair_request.take();
        let (offset, retries) = match (corrupt?, repair) {
            (corrupt, Some((offset, sent_at, retries))) if offset == corrupt => {
                if now < sent_at.plus_ms(retry_interval_ms) {
                    self.repair_request = repair;
                    return None;
                }
                (offset, retries.wrapping_add(1))
            }
            (corrupt, _) => (corrupt, 0),
        };
        let is_deleted = offset < self.log.start();
        if is_deleted || retries > REPAIR_RETRIES_MAX {
            self.log.abort_repair();
            return None;
        }
        self.repair_request = Some((offset, now, retries));
        Some((offset, retries))
    }

    /// Returns the reports in `current` that are new or due for a retry. Stops tracking reports
    /// that no longer apply.
    pub fn take_due_reports(
        &mut self,
        current: Vec<ReplicaReport>,
        now: Monotonic,
        retry_interval_ms: u64,
    ) -> Vec<ReplicaReport> {
        self.sent_reports.retain(|(sent, _)| current.contains(sent));
        let mut due = Vec::new();
        for report in current {
            match self
                .sent_reports
                .iter_mut()
                .find(|(sent, _)| *sent == report)
            {
                Some((_, sent_at)) if now < sent_at.plus_ms(retry_interval_ms) => continue,
                Some((_, sent_at)) => *sent_at = now,
                None => self.sent_reports.push((report.clone(), now)),
            }
            due.push(report);
        }
        due
    }

    /// The time of the replica's next heartbeat, retry or timeout, if any.
    pub fn next_deadline(&self, settings: &ReplicationSettings) -> Option<Monotonic> {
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
