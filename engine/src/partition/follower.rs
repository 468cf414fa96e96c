//! The follower role: applies the leader's appends to the local log and acknowledges them.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use super::{Replica, Role, encode_producers};
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::limits::HISTORY_ENTRIES_MAX;
use crate::log::{DiskQueue, LogPhase};
use crate::partition::protocol::follower::{FollowerState, Step, next_step};
use crate::partition::protocol::mutations::{Rule, holds};
use crate::partition::protocol::validation::{LeaderMessage, StoredBatch};
use crate::partition::protocol::{Acknowledge, Diverge, PeerBody};
use crate::producer::SnapshotFormat;
use crate::time::Now;

/// Maximum number of steps for one append. Each epoch entry is added or removed once, after at most
/// one truncation. An append that needs more steps is looping and must not block the core.
const STEPS_MAX: usize = 4 * HISTORY_ENTRIES_MAX;

/// A partition's epochs according to the metadata.
#[derive(Clone, Copy, Debug)]
pub struct MetadataEpochs {
    /// The current leader epoch.
    pub epoch: LeaderEpoch,
    /// The newest epoch started by an unsafe recovery, which may lose records.
    pub loss_epoch: Option<LeaderEpoch>,
}

/// The result of processing queued appends.
#[derive(Debug, Default)]
pub struct FollowerOutcome {
    /// Divergence responses to send to the leader.
    pub responses: Vec<(LogId, PeerBody)>,
    /// Bytes added to the tail cache.
    pub tail_bytes: usize,
    /// Bytes removed from the tail cache by truncation.
    pub truncated_bytes: usize,
    /// Number of messages that contradicted earlier ones from the same leader.
    pub rejected: u64,
}

/// The highest offset below which this log was known to be committed, and the epoch in which that
/// was learned.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TruncationFloor {
    end: Offset,
    epoch: LeaderEpoch,
}

impl TruncationFloor {
    /// Records that all offsets below `end` are committed as of `epoch`.
    pub fn advance(&mut self, end: Offset, epoch: LeaderEpoch) {
        if end > self.end {
            *self = Self { end, epoch };
        }
    }
}

/// Whether the log may be truncated at an offset.
enum TruncationDecision {
    /// Truncation is allowed.
    Truncate,
    /// The offset is below the log start, so the whole log must be reset.
    Reset,
    /// The decision depends on a metadata record that has not arrived yet.
    Defer,
    /// Truncation would remove committed records.
    Forbidden,
}

impl Replica {
    /// The follower state, if the replica is a follower.
    pub fn follower_state(&self) -> Option<&FollowerState> {
        match &self.role {
            Role::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    fn follower_state_mut(&mut self) -> Option<&mut FollowerState> {
        match &mut self.role {
            Role::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    /// Promises and follows `epoch`. The match offset is zero in a new epoch.
    pub fn follow_epoch(&mut self, epoch: LeaderEpoch, queue: &mut DiskQueue<'_>) {
        if self
            .election_epoch
            .is_some_and(|election_epoch| election_epoch <= epoch)
        {
            self.election_epoch = None;
        }
        if self
            .follower_state()
            .is_none_or(|state| state.epoch < epoch)
        {
            self.role = Role::Follower(Box::new(FollowerState::new(epoch)));
        }
        self.epoch = self.epoch.max(epoch);
        self.make_promise(epoch, queue);
        self.log.initialize(queue);
    }

    /// Promises `epoch`. A log without files keeps the promise in memory, which is safe because it
    /// reports nothing until it is initialized.
    pub(super) fn make_promise(&mut self, epoch: LeaderEpoch, queue: &mut DiskQueue<'_>) {
        self.log.adopt_promise(epoch);
        if self.log.promised() < epoch {
            self.log.promise(epoch, queue);
        }
    }

    /// Queues a message from the current leader. Returns `false` if the message or its batches were
    /// dropped.
    pub fn receive(&mut self, message: LeaderMessage) -> bool {
        self.follower_state_mut()
            .is_none_or(|follower| follower.receive(message))
    }

    /// The size of the queued appends, in bytes.
    pub fn queued_bytes(&self) -> usize {
        self.follower_state().map_or(0, FollowerState::queued_bytes)
    }

    /// Drops the batches of all queued appends. The leader resends them.
    pub fn drop_queued_batches(&mut self) {
        if let Some(follower) = self.follower_state_mut() {
            follower
                .queue
                .iter_mut()
                .for_each(LeaderMessage::drop_batches);
        }
    }

    /// Processes queued appends until the queue is empty or one has to wait.
    pub fn process_appends(
        &mut self,
        metadata: &MetadataEpochs,
        now: Now,
        queue: &mut DiskQueue<'_>,
    ) -> FollowerOutcome {
        let mut outcome = FollowerOutcome::default();
        while let Some((mut message, step)) = self.next_step() {
            message.steps += usize::from(step != Step::Wait);
            if message.steps > STEPS_MAX {
                outcome.rejected += 1;
                continue;
            }
            match step {
                Step::Wait => {
                    self.requeue(message);
                    break;
                }
                Step::Diverge => outcome.responses.push(self.divergence_response(&message)),
                Step::Reject => outcome.rejected += 1,
                Step::Reset => {
                    self.reset_log(&message, queue);
                    self.requeue(message);
                }
                Step::Truncate(to) => match self.check_truncation(to, metadata) {
                    TruncationDecision::Truncate => {
                        outcome.truncated_bytes += self.truncate(to, queue);
                        self.requeue(message);
                    }
                    TruncationDecision::Reset => {
                        if let Some(follower) = self.follower_state_mut() {
                            follower.must_reset = true;
                        }
                        outcome
                            .responses
                            .push(self.full_divergence_response(&message));
                    }
                    TruncationDecision::Defer => {
                        self.requeue(message);
                        break;
                    }
                    TruncationDecision::Forbidden => {
                        let (epoch, floor) = (message.epoch, self.truncation_floor.end);
                        let reason = format!(
                            "epoch {epoch} requires truncation at offset {to}, but offsets below {floor} are committed"
                        );
                        self.log.mark_corrupt(to, &reason);
                        self.is_marked_corrupt = true;
                        break;
                    }
                },
                Step::RemoveEpochs(epochs) => {
                    self.log.remove_epochs(&epochs, queue);
                    // The log retains the entry for the record before the log start.
                    message.stale_epochs_removed = self
                        .log
                        .history()
                        .any(|entry| epochs.contains(&entry.epoch));
                    self.requeue(message);
                }
                Step::AddEpoch(entry) => {
                    self.log.append_epoch_entry(entry, queue);
                    self.requeue(message);
                }
                Step::Append(count) => {
                    let batches = message.take_batches(count);
                    outcome.tail_bytes +=
                        self.append_as_follower(batches, message.append_time_ms, now, queue);
                    self.requeue(message);
                }
                Step::Done => self.finish_append(&message, now, queue),
            }
        }
        self.update_follower_high_watermark();
        outcome
    }

    fn next_step(&mut self) -> Option<(LeaderMessage, Step)> {
        let Role::Follower(follower) = &mut self.role else {
            return None;
        };
        let mut message = follower.queue.pop_front()?;
        let must_restart = follower.must_reset;
        let step = next_step(
            &mut message,
            &mut follower.match_offset,
            must_restart,
            &self.log,
        );
        Some((message, step))
    }

    fn requeue(&mut self, message: LeaderMessage) {
        if let Some(follower) = self.follower_state_mut() {
            follower.queue.push_front(message);
        }
    }

    fn divergence_response(&self, message: &LeaderMessage) -> (LogId, PeerBody) {
        let newest = message
            .preceding
            .epoch
            .and_then(|preceding| self.log.end_of_epoch(preceding));
        let response = Diverge {
            epoch: message.epoch,
            last_epoch: newest.map(|(epoch, _)| epoch),
            end: newest.map_or(self.log.start(), |(_, end)| end),
            rejected_offset: message.preceding.offset,
            sent_at: message.sent_at,
        };
        (message.from, PeerBody::Diverge(response))
    }

    /// The response for logs that diverge below the local log start offset.
    fn full_divergence_response(&self, message: &LeaderMessage) -> (LogId, PeerBody) {
        let response = Diverge {
            epoch: message.epoch,
            last_epoch: None,
            end: Offset::ZERO,
            rejected_offset: message.preceding.offset,
            sent_at: message.sent_at,
        };
        (message.from, PeerBody::Diverge(response))
    }

    fn append_as_follower(
        &mut self,
        batches: Vec<StoredBatch>,
        append_time_ms: u64,
        now: Now,
        queue: &mut DiskQueue<'_>,
    ) -> usize {
        let mut tail_bytes = 0;
        let mut replicated = Vec::with_capacity(batches.len());
        for batch in batches {
            self.producers
                .replay(&batch.header, batch.first, batch.epoch, append_time_ms);
            tail_bytes += batch.bytes.len();
            if let Some(follower) = self.follower_state_mut() {
                follower.match_offset = batch.end;
            }
            self.tail.push(batch.first, batch.end, batch.bytes.clone());
            replicated.push((batch.header, batch.bytes));
        }
        self.log
            .append_replicated(replicated, append_time_ms, now, queue);
        tail_bytes
    }

    /// Decides whether the records at and above `to` may be removed.
    fn check_truncation(&self, to: Offset, metadata: &MetadataEpochs) -> TruncationDecision {
        let Some(follower) = self.follower_state() else {
            return TruncationDecision::Defer;
        };
        let is_above_start = to >= self.log.start().max(self.requested_start);
        if is_above_start && !holds(Rule::LateAppendNeverTruncates) {
            return TruncationDecision::Truncate;
        }
        let is_durable = to < self.log.durable_end();
        let is_matched = is_durable && to < follower.match_offset;
        if is_above_start
            && (!is_durable || to >= self.truncation_floor.end.max(follower.match_offset))
        {
            return TruncationDecision::Truncate;
        }
        if metadata.epoch < follower.epoch {
            return TruncationDecision::Defer;
        }
        let is_loss_accepted = metadata.loss_epoch > Some(self.truncation_floor.epoch);
        match is_loss_accepted && !is_matched {
            true if is_above_start => TruncationDecision::Truncate,
            true => TruncationDecision::Reset,
            false => TruncationDecision::Forbidden,
        }
    }

    /// Truncates the log and its derived state. Returns the bytes removed from the tail cache.
    fn truncate(&mut self, to: Offset, queue: &mut DiskQueue<'_>) -> usize {
        self.log.truncate(to, queue);
        self.truncate_memory_state(to)
    }

    /// Truncates in-memory state to the new log `end`, which may be rounded down to a batch
    /// boundary. Returns the bytes removed from the tail cache.
    pub fn truncate_memory_state(&mut self, end: Offset) -> usize {
        if holds(Rule::ProducersTruncated) {
            self.producers.truncate(end);
        }
        if let Some(follower) = self.follower_state_mut() {
            follower.match_offset = follower.match_offset.min(end);
        }
        self.committed = self.committed.min(end);
        self.truncation_floor.end = self.truncation_floor.end.min(end);
        self.tail.truncate(end)
    }

    fn reset_log(&mut self, message: &LeaderMessage, queue: &mut DiskQueue<'_>) {
        let producers = message.reset.clone().unwrap_or_default();
        let snapshot = encode_producers(&producers, SnapshotFormat::Replicated);
        self.reset_producers = Some(producers);
        self.log.reset(
            message.log_start_offset,
            &message.history,
            snapshot,
            message.append_time_ms,
            queue,
        );
    }

    /// Handles a completed reset to an empty log at `start`. Returns the bytes removed from the
    /// tail cache.
    pub fn on_reset(&mut self, start: Offset) -> usize {
        self.producers = self.reset_producers.take().unwrap_or_default();
        self.committed = start;
        self.requested_start = start;
        self.truncation_floor = TruncationFloor {
            end: start,
            epoch: self.log.promised(),
        };
        if let Some(follower) = self.follower_state_mut() {
            follower.must_reset = false;
            follower.match_offset = start;
        }
        self.tail.truncate(Offset::ZERO)
    }

    /// Abandons a reset that ran out of disk space. The old log remains, and the leader retries.
    pub fn on_disk_full(&mut self) {
        // A different operation ran out of space, and the reset is still in progress.
        if self.log.phase() != LogPhase::Ready {
            return;
        }
        if self.reset_producers.take().is_some()
            && let Some(follower) = self.follower_state_mut()
        {
            follower.queue.clear();
        }
    }

    /// Finishes a message that is fully applied to the log.
    fn finish_append(&mut self, message: &LeaderMessage, now: Now, queue: &mut DiskQueue<'_>) {
        if let Some(follower) = self.follower_state_mut() {
            follower.leader_high_watermark =
                follower.leader_high_watermark.max(message.high_watermark);
            let newest = follower
                .last_message
                .map_or(message.sent_at, |(_, sent_at)| sent_at);
            follower.last_message = Some((message.from, message.sent_at.max(newest)));
            follower.last_message_at = now.monotonic;
            // Appends with batches are acknowledged once they are durable.
            follower.is_ack_due |= message.is_probe;
        }
        self.update_follower_high_watermark();
        self.advance_log_start(message.log_start_offset.offset.min(self.committed), queue);
    }

    /// Advances the log start offset to `start`, unless that was already requested. Does nothing if
    /// `start` is above the durable end offset, so the caller must retry.
    pub fn advance_log_start(&mut self, start: Offset, queue: &mut DiskQueue<'_>) {
        let current = self.log.start().max(self.requested_start);
        let may_move = self.log.phase() == LogPhase::Ready && start <= self.log.durable_end();
        if start > current && may_move {
            self.requested_start = start;
            self.log.delete_before(start, queue);
        }
    }

    /// Advances the high watermark to the minimum of the leader's high watermark, the durable end
    /// offset and the match offset.
    pub fn update_follower_high_watermark(&mut self) {
        let durable_end = self.log.durable_end();
        let Some(follower) = self.follower_state() else {
            return;
        };
        let matched = follower.leader_high_watermark.min(follower.match_offset);
        let epoch = follower.epoch;
        let limit = match holds(Rule::MatchedHighWatermark) {
            true => matched,
            false => follower.leader_high_watermark,
        };
        self.committed = self.committed.max(limit.min(durable_end));
        self.truncation_floor.advance(matched, epoch);
    }

    /// Returns the acknowledgment that is due, if any, and its recipient.
    pub fn next_acknowledgment(
        &mut self,
        metadata: &MetadataEpochs,
    ) -> Option<(LogId, Acknowledge)> {
        let is_fenced = self.election_epoch.is_some() || !self.is_initialized;
        let (promised, durable_end) = self.durable_state();
        let history_epoch = self.log.durable_epoch();
        if is_fenced || self.log.phase() != LogPhase::Ready {
            return None;
        }
        // Acknowledging a message implies that its log start offset is durable locally.
        if self.log.start() < self.requested_start {
            return None;
        }
        let follower = self.follower_state_mut()?;
        let (leader, sent_at) = follower.last_message?;
        let is_stale = metadata.epoch > follower.epoch && holds(Rule::RecordedPromise);
        if promised != follower.epoch || is_stale {
            return None;
        }
        let end = match holds(Rule::MatchedAcknowledgement) {
            true => durable_end.min(follower.match_offset),
            false => durable_end,
        };
        let position = Some((history_epoch, end));
        let is_due = core::mem::take(&mut follower.is_ack_due);
        if position == follower.last_ack && !is_due {
            return None;
        }
        follower.last_ack = position;
        let response = Acknowledge {
            epoch: follower.epoch,
            history_epoch,
            end,
            sent_at,
        };
        Some((leader, response))
    }

    /// The durable promised epoch and the durable end offset.
    fn durable_state(&self) -> (LeaderEpoch, Offset) {
        let promised = match holds(Rule::DurablePromise) {
            true => self.log.durable_promise(),
            false => self.log.promised(),
        };
        let end = match holds(Rule::DurableAcknowledgement) {
            true => self.log.durable_end(),
            false => self.log.end(),
        };
        (promised, end)
    }
}
