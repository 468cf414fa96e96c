//! The leader role: advances the high watermark and sends messages to followers.
//!
//! Leases bound how long an isolated leader serves stale reads. Safety does not depend on them,
//! because a record is only reported as committed once a quorum stores it.

use alloc::vec::Vec;

use super::protocol::leader::{Handover, LeaderState};
use super::protocol::mutations::{Rule, holds};
use super::protocol::progress::{FollowerProgress, LeaderOffsets, NextMessage};
use super::protocol::{
    Acknowledge, Append, Diverge, EpochStart, PeerBody, ReplicationSettings, Reset,
};
use super::{PartitionEvent, Replica, Role};
use crate::context::{Context, Environment};
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::log::{BatchChunks, DiskQueue};
use crate::producer::SnapshotFormat;
use crate::rejection::Rejection;
use crate::time::{Monotonic, Now, Wall};

impl Replica {
    /// The leader state, if the replica leads a replicated partition.
    pub fn leader_state(&self) -> Option<&LeaderState> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// The number of committed records that the slowest follower has not acknowledged, or 0 if this
    /// replica is not the leader.
    pub fn follower_lag(&self) -> u64 {
        let (start, end) = (self.log.start(), self.high_watermark());
        let followers = self.followers().iter();
        let matched = followers.map(|it| it.match_offset().unwrap_or(start).max(start));
        matched
            .min()
            .map_or(0, |matched| end.get().saturating_sub(matched.get()))
    }

    /// Mutable version of [`Replica::leader_state`].
    fn leader_state_mut(&mut self) -> Option<&mut LeaderState> {
        match &mut self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// The leader state, if the replica leads `epoch`.
    pub(super) fn leader_of(&mut self, epoch: LeaderEpoch) -> Option<&mut LeaderState> {
        self.leader_state_mut().filter(|it| it.epoch == epoch)
    }

    /// The progress of the other replicas. Empty unless this replica is the leader.
    pub(super) fn followers(&self) -> &[FollowerProgress] {
        self.leader_state().map_or(&[], |leader| &leader.followers)
    }

    /// Checks that a quorum has responded to the leader within the lease. A sole voter always
    /// passes.
    pub(crate) fn check_lease(&self, env: &Environment) -> Result<(), Rejection> {
        let earliest = env.lease_window_start();
        match self.leader_state() {
            Some(leader) if !leader.has_quorum_contact_since(earliest) => Err(Rejection::NotLeader),
            _ => Ok(()),
        }
    }

    /// Like [`Replica::check_lease`], but also requires a recent controller response. Used for
    /// publishes.
    pub(super) fn check_control_lease(&self, env: &Environment) -> Result<(), Rejection> {
        self.check_lease(env)?;
        let elapsed_ms = env.now.monotonic.ms_since(env.controller_responded_at);
        match self.leads_other_voters() && elapsed_ms > env.settings.replication.control_lease_ms {
            true => Err(Rejection::NotLeader),
            false => Ok(()),
        }
    }

    pub(super) fn leads_other_voters(&self) -> bool {
        self.leader_state().is_some_and(|it| it.has_other_voters())
    }

    /// Commits the records that a quorum has acknowledged, and completes their publishes.
    pub(super) fn advance_leader(&mut self, cx: &mut Context) {
        let leader = self.leader_state_mut().expect("not the leader");
        leader.handover.take_if(|it| it.deadline <= cx.now);
        let was_current = leader.is_entry_committed;
        let awaits_min_insync = self.has_committed_waiting();
        if self.advance_high_watermark(cx.now) {
            self.on_high_watermark(cx);
            if !was_current {
                self.notify(PartitionEvent::LeaderReady, cx);
            }
        }
        if awaits_min_insync {
            self.resolve_min_insync_waiters(cx);
        }
    }

    /// Handles an acknowledgment from the follower with log ID `from`.
    pub(super) fn on_acknowledge(&mut self, from: LogId, ack: &Acknowledge, now: Monotonic) {
        let end = self.log.end();
        let high_watermark = self.high_watermark();
        let Some(leader) = self.leader_state_mut() else {
            return;
        };
        let epoch = leader.epoch;
        let is_current_epoch = ack.epoch == epoch || !holds(Rule::AcknowledgementOfEpoch);
        // A follower cannot match beyond the leader's log end.
        if !is_current_epoch || ack.end > end {
            return;
        }
        if let Some(follower) = leader.follower_mut(from) {
            follower.on_acknowledge(ack, epoch, now);
            follower.track_lag(high_watermark, now);
        }
    }

    /// Schedules an immediate message to every follower. A follower that responds to a message sent
    /// at or after the returned time has seen the current state of the log.
    pub(super) fn heartbeat_followers(&mut self, now: Monotonic) -> Monotonic {
        self.leader_state_mut()
            .map_or(now, |state| state.heartbeat_all(now))
    }

    /// Handles a follower's report that it lacks the record preceding an append.
    pub(super) fn on_diverge(&mut self, from: LogId, divergence: &Diverge, now: Monotonic) {
        let local_epoch_end = divergence
            .last_epoch
            .and_then(|last| self.log.end_of_epoch(last));
        let start = self.log.start();
        if let Some(leader) = self.leader_of(divergence.epoch)
            && let Some(follower) = leader.follower_mut(from)
        {
            follower.on_diverge(divergence, local_epoch_end, start, now);
        }
    }

    /// Advances the high watermark to the offset that is durable on a quorum. Returns whether it
    /// advanced or the epoch entry became committed.
    fn advance_high_watermark(&mut self, now: Monotonic) -> bool {
        let local_end = self.local_match_offset();
        let is_fenced = self.log.promised() > self.epoch && holds(Rule::FencedLeader);
        let (committed, end) = (self.committed, self.log.end());
        let Some(leader) = self.leader_state_mut().filter(|_| !is_fenced) else {
            return false;
        };
        let Some(quorum_end) = leader.committed_end(local_end) else {
            return false;
        };
        let has_advanced = quorum_end > committed || !leader.is_entry_committed;
        if has_advanced || committed == end {
            leader.committed_at = now;
        }
        leader.is_entry_committed = true;
        self.committed = committed.max(quorum_end);
        self.truncation_floor.advance(self.committed, self.epoch);
        has_advanced
    }

    /// Starts a leadership handover to `to`, rejecting publishes for at most `handover_ms`. Does
    /// nothing unless that replica is within one append of the log end.
    pub(super) fn start_handover(
        &mut self,
        epoch: LeaderEpoch,
        to: LogId,
        now: Monotonic,
        settings: &ReplicationSettings,
    ) {
        let log = self.leader_offsets();
        let Some(leader) = self.leader_of(epoch) else {
            return;
        };
        let is_nearly_caught_up = leader
            .follower_mut(to)
            .is_some_and(|next| next.is_nearly_caught_up(&log, settings));
        if is_nearly_caught_up && leader.handover.is_none() {
            let deadline = now.plus_ms(settings.handover_ms);
            leader.handover = Some(Handover { to, deadline });
        }
    }

    /// Applies retention on the leader, never past the high watermark. Time-based retention uses
    /// the earlier of the local clock and the controller's.
    pub(super) fn apply_retention(
        &mut self,
        now: Now,
        controller_time: Option<Wall>,
        queue: &mut DiskQueue<'_>,
    ) {
        let high_watermark = self.high_watermark();
        let wall = match (&self.role, controller_time) {
            (Role::Follower(_), _) => return,
            (_, Some(controller_time)) => now.wall.min(controller_time),
            (Role::Unreplicated, None) => now.wall,
            // Size-based retention still applies.
            (Role::Leader(_), None) => Wall::default(),
        };
        let now = Now { wall, ..now };
        match self.role {
            Role::Unreplicated => self.log.apply_retention(now, queue),
            _ => self.log.apply_retention_below(high_watermark, now, queue),
        }
    }

    /// The leader's own contribution to the quorum. `None` until the epoch entry is durable and the
    /// metadata marks the log as initialized, because losing the log before that would go
    /// undetected.
    pub(super) fn local_match_offset(&self) -> Option<Offset> {
        let has_entry =
            self.log.durable_epoch() == Some(self.epoch) || !holds(Rule::EntryBeforeCommit);
        (self.is_initialized && has_entry).then(|| self.log.durable_end())
    }

    /// Sends each follower the messages that are due and fit in its window.
    pub(super) fn send_to_followers(&mut self, cx: &mut Context) {
        for index in 0..self.followers().len() {
            let to = self.followers()[index].log_id;
            while self.send_next(to, cx) {}
        }
    }

    /// Sends the next message to a follower. Returns whether there may be more to send.
    fn send_next(&mut self, to: LogId, cx: &mut Context) -> bool {
        let (now, settings) = (cx.now, &cx.env.settings.replication);
        let log = self.leader_offsets();
        let follower = self.expect_progress(to);
        follower.reset_if_below(log.start);
        if follower.needs_reset_base(log.start) && log.start == log.end {
            follower.set_reset_base(log.start, log.start);
        }
        let next = follower.next_offset();
        // The log start is about to pass this offset. The follower is reset once that is durable.
        if next > log.start && self.preceding(next).epoch.is_none() {
            return false;
        }
        let window_bytes = match self.tail.covers(next) {
            true => settings.window_bytes,
            false => cx.peer_reads.catch_up_window_bytes(now, settings),
        };
        let follower = self.expect_progress(to);
        let body = match follower.next_message(&log, now, window_bytes, settings) {
            NextMessage::Nothing => return false,
            NextMessage::Heartbeat => {
                PeerBody::Append(self.build_append(to, next, BatchChunks::new(), now))
            }
            NextMessage::Reset => self.build_reset(to, next, now),
            NextMessage::Batches => {
                let from = next.max(log.start);
                return match self.tail.read(from, settings.append_bytes, log.end) {
                    Some(chunks) => self.send_batches(to, chunks, cx),
                    None => self.read_for_follower(to, from, cx),
                };
            }
        };
        self.send(to, body, cx);
        true
    }

    /// Sends batches that were read for a follower. Returns `false` if it no longer needs them.
    pub(super) fn send_batches(
        &mut self,
        to: LogId,
        chunks: BatchChunks,
        cx: &mut Context,
    ) -> bool {
        let start = self.log.start();
        let Some((first, end, bytes)) = span_of(&chunks) else {
            return false;
        };
        let follower = self.expect_progress(to);
        if follower.needs_reset_base(start) {
            // The log start may have advanced past these batches.
            if !first_batch_contains(&chunks, start) {
                return false;
            }
            follower.set_reset_base(start, first);
            let next = follower.next_offset();
            let reset = self.build_reset(to, next, cx.now);
            self.send(to, reset, cx);
            return true;
        }
        let is_needed = first <= follower.next_offset() && follower.next_offset() < end;
        if !is_needed {
            return false;
        }
        follower.record_sent(end, bytes);
        let mut append = self.build_append(to, first, chunks, cx.now);
        // With the time of the log's last append, a follower that catches up would treat all past producers as active.
        if let Some(bound_ms) = self.producers.append_time_bound_ms(end) {
            append.append_time_ms = append.append_time_ms.min(bound_ms);
        }
        self.send(to, PeerBody::Append(append), cx);
        true
    }

    pub(super) fn progress_mut(&mut self, log_id: LogId) -> Option<&mut FollowerProgress> {
        self.leader_state_mut()?.follower_mut(log_id)
    }

    pub(super) fn expect_progress(&mut self, log_id: LogId) -> &mut FollowerProgress {
        self.progress_mut(log_id).expect("unknown follower")
    }

    /// The offsets that follower progress is compared against.
    pub(super) fn leader_offsets(&self) -> LeaderOffsets {
        LeaderOffsets {
            start: self.log.start(),
            end: self.log.end(),
            high_watermark: self.high_watermark(),
        }
    }

    fn build_append(
        &mut self,
        to: LogId,
        from: Offset,
        batches: BatchChunks,
        now: Monotonic,
    ) -> Append {
        let preceding = self.preceding(from);
        let high_watermark = self.high_watermark();
        let epoch = self.epoch;
        let follower = self.expect_progress(to);
        let sent_at = follower.next_timestamp(high_watermark, now);
        // A follower that has the current epoch entry also has all earlier entries.
        let history_start = follower.match_offset().and(preceding.epoch);
        Append {
            epoch,
            preceding,
            history: self.history_from(history_start),
            append_time_ms: self.log.last_append_ms(),
            log_start_offset: self.log.log_start_offset(),
            high_watermark,
            sent_at,
            batches,
        }
    }

    fn history_from(&self, epoch: Option<LeaderEpoch>) -> Vec<EpochStart> {
        let entries = self.log.history();
        entries.filter(|entry| Some(entry.epoch) >= epoch).collect()
    }

    fn build_reset(&mut self, to: LogId, offset: Offset, now: Monotonic) -> PeerBody {
        let high_watermark = self.high_watermark();
        let sent_at = self.expect_progress(to).next_timestamp(high_watermark, now);
        let below = self
            .log
            .history()
            .filter(|entry| entry.first_offset <= offset);
        PeerBody::Reset(Reset {
            epoch: self.epoch,
            log_start_offset: self.preceding(offset),
            history: below.last().into_iter().collect(),
            producers: super::encode_producers(
                &self.producers.as_of(offset),
                SnapshotFormat::Replicated,
            ),
            append_time_ms: self.log.last_append_ms(),
            sent_at,
        })
    }
}

/// Whether the first batch is the one that contains `offset`.
fn first_batch_contains(chunks: &BatchChunks, offset: Offset) -> bool {
    let first = chunks.first().and_then(|chunk| {
        let mut batches = corelog_batch::batches(chunk.clone());
        batches.next()?.ok()
    });
    first.is_some_and(|(header, _)| {
        (header.base_offset..header.next_offset()).contains(&offset.to_wire())
    })
}

/// The first offset, end offset and byte size of consecutive batches, or `None` if there are none.
fn span_of(chunks: &BatchChunks) -> Option<(Offset, Offset, usize)> {
    let mut first = None;
    let mut end = None;
    let mut bytes = 0;
    for chunk in chunks {
        for batch in corelog_batch::batches(chunk.clone()) {
            let (header, encoded) = batch.ok()?;
            first = first.or(Offset::from_wire(header.base_offset));
            end = Offset::from_wire(header.next_offset());
            bytes += encoded.len();
        }
    }
    Some((first?, end?, bytes))
}
