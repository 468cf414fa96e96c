//! What the control plane has to hear of a replica, and when something is to be said again.

use alloc::vec::Vec;

use super::{Replica, Role};
use crate::health::DegradedPartition;
use crate::identity::Offset;
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::log::LogPhase;
use crate::metadata::{Office, Partition};
use crate::replication::follower::LeaderLog;
use crate::replication::{ReplicaReport, ReplicationSettings};
use crate::time::Monotonic;

/// Others are asked so often for a batch that has rotted. Then the next one may have its turn.
const ASKED_MAX: u32 = 20;

impl Replica {
    /// What a leader has to tell the control plane as things stand.
    pub fn standing_reports(
        &self,
        partition: &Partition,
        now: Monotonic,
        settings: &ReplicationSettings,
    ) -> Vec<ReplicaReport> {
        let mut reports = Vec::new();
        let Role::Leading(leading) = &self.role else {
            let is_over = matches!(self.log.phase(), LogPhase::Failed | LogPhase::Corrupt);
            let is_its_office = matches!(partition.office, Office::Held { log_id, .. } if log_id == self.log.log_id());
            let epoch = partition.leader_epoch;
            if is_over && is_its_office {
                reports.push(ReplicaReport::Stuck { epoch });
            } else if is_its_office && self.led >= Some(epoch) {
                reports.push(ReplicaReport::LeftOffice { epoch });
            }
            return reports;
        };
        let epoch = leading.epoch;
        let log = self.leader_log();
        let to_hold = self.log_to_hold(leading.is_entry_committed);
        if leading.is_entry_committed && !leading.is_established {
            reports.push(ReplicaReport::Established { epoch });
        }
        if self.waits_for_commit()
            && now >= leading.committed_at.plus_ms(settings.commit_timeout_ms)
        {
            reports.push(ReplicaReport::Stuck { epoch });
        }
        for follower in &leading.followers {
            let learner = follower.log_id;
            let votes = partition.replica_of(learner).map(|known| known.votes);
            if follower.has_forgotten() {
                reports.push(ReplicaReport::Forgot { log_id: learner });
            } else if votes.is_some_and(|votes| !votes.any()) && follower.is_live(&to_hold) {
                reports.push(ReplicaReport::CaughtUp { epoch, learner });
            }
        }
        if let Some(plan) = leading.hand_over.filter(|plan| now < plan.until) {
            let mut followers = leading.followers.iter();
            let next = followers.find(|follower| follower.log_id == plan.to);
            if next.is_some_and(|next| next.acknowledged() == Some(log.end)) {
                reports.push(ReplicaReport::HandoverReady { epoch, to: plan.to });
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
        if !matches!(partition.office, Office::Held { log_id, .. } if log_id == self.log.log_id()) {
            return None;
        }
        let mut is_available = !matches!(self.log.phase(), LogPhase::Failed | LogPhase::Corrupt);
        let mut lagging = Vec::new();
        if let Some(leading) = self.leading() {
            // The followers of a new partition are still creating their logs, and there is nothing to replicate.
            let is_new = self.log.end() == Offset::ZERO
                && now.ms_since(leading.elected_at) <= REPLICA_LAG_MS_MAX;
            if !is_new {
                is_available &= has_leases;
                let behind = leading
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

    /// What a learner has to hold before it votes: all that is committed. Before its epoch's entry is committed
    /// the leader does not know how much that is, but it lies below the entry. Without this a partition of two
    /// that lost one log could never go on: its leader commits nothing before the learner votes.
    fn log_to_hold(&self, is_entry_committed: bool) -> LeaderLog {
        let log = self.leader_log();
        let entry = self.log.history().last().filter(|_| !is_entry_committed);
        let below_entry = entry.map_or(log.watermark, |entry| entry.first_offset);
        LeaderLog {
            watermark: log.watermark.max(below_entry),
            ..log
        }
    }

    fn waits_for_commit(&self) -> bool {
        let leading = self.leading();
        leading.is_some_and(|own| !own.is_entry_committed || self.committed < self.log.end())
    }

    /// The batch that has rotted here and is known to be committed, if somebody is to be asked for it now, and how
    /// often that was done.
    pub fn batch_to_ask_for(&mut self, now: Monotonic, again_ms: u64) -> Option<(Offset, u32)> {
        let wanted = self.log.wanted_batch();
        let wanted = wanted.filter(|offset| *offset < self.watermark());
        let asked = self.asked_batch.take();
        let (offset, tries) = match (wanted?, asked) {
            (wanted, Some((offset, at, tries))) if offset == wanted => {
                if now < at.plus_ms(again_ms) {
                    self.asked_batch = asked;
                    return None;
                }
                (offset, tries.wrapping_add(1))
            }
            (wanted, _) => (wanted, 0),
        };
        let is_gone = offset < self.log.start();
        if is_gone || tries > ASKED_MAX {
            self.log.give_up_mending();
            return None;
        }
        self.asked_batch = Some((offset, now, tries));
        Some((offset, tries))
    }

    /// Of what holds now, what is to be said: what is new, and what was said long enough ago. The rest is
    /// forgotten.
    pub fn take_due(
        &mut self,
        standing: Vec<ReplicaReport>,
        now: Monotonic,
        again_ms: u64,
    ) -> Vec<ReplicaReport> {
        self.said.retain(|(said, _)| standing.contains(said));
        let mut due = Vec::new();
        for report in standing {
            match self.said.iter_mut().find(|(said, _)| *said == report) {
                Some((_, at)) if now < at.plus_ms(again_ms) => continue,
                Some((_, at)) => *at = now,
                None => self.said.push((report.clone(), now)),
            }
            due.push(report);
        }
        due
    }

    /// When it has to be looked after, if nothing happens before. Never where it has nothing to say.
    pub fn due_at(&self, settings: &ReplicationSettings) -> Option<Monotonic> {
        let again_ms = settings.report_again_ms;
        let said = self.said.iter().map(|(_, at)| at.plus_ms(again_ms));
        let begun = self
            .begun_said_at
            .filter(|_| !self.begun)
            .map(|at| at.plus_ms(again_ms));
        let asked = self.asked_batch.map(|(_, at, _)| at.plus_ms(again_ms));
        let own = said.chain(begun).chain(asked).min();
        let Role::Leading(leading) = &self.role else {
            return own;
        };
        let log = self.leader_log();
        let followers = leading.followers.iter();
        let stuck = leading.committed_at.plus_ms(settings.commit_timeout_ms);
        let is_said = |report: &ReplicaReport| matches!(report, ReplicaReport::Stuck { .. });
        let waits = self.waits_for_commit() && !self.said.iter().any(|(said, _)| is_said(said));
        followers
            .filter_map(|follower| follower.due_at(&log, settings))
            .chain(waits.then_some(stuck))
            .chain(leading.hand_over.map(|plan| plan.until))
            .chain(own)
            .min()
    }
}
