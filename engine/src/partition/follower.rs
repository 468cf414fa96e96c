//! The follower role: applies the leader's appends to the local log and acknowledges them.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use super::protocol::follower::{FollowerState, Step, next_step};
use super::protocol::mutations::{Rule, holds};
use super::protocol::validation::{LeaderMessage, MalformedMessage, StoredBatch};
use super::protocol::{Acknowledge, Diverge, PeerBody};
use super::{PartitionEvent, Replica, Role, encode_producers};
use crate::context::{Context, Memory};
use crate::effect::Report;
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::limits::HISTORY_ENTRIES_MAX;
use crate::log::{DiskQueue, LogPhase};
use crate::metadata::{Leadership, Partition};
use crate::producer::SnapshotFormat;
use crate::time::Monotonic;

/// Maximum number of steps for one append. Each epoch entry is added or removed once, after at most
/// one truncation. An append that needs more steps is looping and must not block the core.
const STEPS_MAX: usize = 4 * HISTORY_ENTRIES_MAX;

/// The highest offset below which this log was known to be committed, and the epoch in which that
/// was learned.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TruncationFloor {
    end: Offset,
    epoch: LeaderEpoch,
}

impl TruncationFloor {
    /// Records that all offsets below `end` are committed as of `epoch`.
    pub(super) fn advance(&mut self, end: Offset, epoch: LeaderEpoch) {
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

    fn expect_follower(&mut self) -> &mut FollowerState {
        self.follower_state_mut().expect("not a follower")
    }

    /// Validates and queues an append or a reset from the leader of `epoch`.
    pub(super) fn on_leader_message(
        &mut self,
        from: LogId,
        epoch: LeaderEpoch,
        validate: impl FnOnce() -> Result<LeaderMessage, MalformedMessage>,
        cx: &mut Context,
    ) {
        if !matches!(self.log.phase(), LogPhase::Ready | LogPhase::Truncating) {
            return;
        }
        let partition = self.metadata(cx.env);
        let promised = match holds(Rule::RecordedPromise) {
            true => self.log.promised().max(partition.leader_epoch),
            false => self.log.promised(),
        };
        if epoch < promised && holds(Rule::KeptPromise) {
            return self.send(from, PeerBody::StaleEpoch { promised }, cx);
        }
        let is_wrong_leader = matches!(partition.leadership, Leadership::Held { log_id, .. }
            if partition.leader_epoch == epoch && log_id != from);
        if is_wrong_leader || self.leader_of(epoch).is_some() {
            return self.reject_message(from, "the sender does not lead the epoch", cx);
        }
        let message = match validate() {
            Ok(message) => message,
            Err(MalformedMessage(reason)) => return self.reject_message(from, reason, cx),
        };
        let is_new = self.follower_state().is_none_or(|it| it.epoch < epoch);
        if is_new || self.election_epoch.is_some() || !self.log.is_initialized() {
            self.step_down(cx);
            self.follow_epoch(epoch, cx.disk(self.partition));
        }
        if !self.expect_follower().receive(message) {
            cx.counters.appends_dropped += 1;
        }
    }

    fn reject_message(&mut self, from: LogId, reason: &'static str, cx: &mut Context) {
        cx.counters.peer_messages_rejected += 1;
        // The sender retries, and a report for each retry would flood the broker's log.
        if self.last_rejection.replace(reason) != Some(reason) {
            cx.report(Report::PeerMessageRejected(self.partition, from, reason));
        }
    }

    /// Promises and follows `epoch`. The match offset is zero in a new epoch.
    fn follow_epoch(&mut self, epoch: LeaderEpoch, queue: &mut DiskQueue<'_>) {
        self.end_election(epoch);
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

    /// Applies the queued appends and acknowledges the durable ones.
    pub(super) fn advance_follower(&mut self, cx: &mut Context) {
        let metadata = self.metadata(cx.env);
        let high_watermark = self.high_watermark();
        self.process_appends(metadata, cx);
        if let Some((to, ack)) = self.next_acknowledgment(metadata) {
            self.send(to, PeerBody::Acknowledge(ack), cx);
        }
        if !holds(Rule::OwnBatch) {
            self.on_high_watermark(cx);
        } else if self.high_watermark() > high_watermark {
            // Consumers in this zone may have fetches parked on this follower.
            self.notify(PartitionEvent::HighWatermark, cx);
        }
        let unreserved_bytes = self.queued_bytes().saturating_sub(self.reserved_bytes);
        if unreserved_bytes > 0 {
            self.notify(PartitionEvent::MemoryNeeded(unreserved_bytes), cx);
        }
    }

    /// The size of the queued appends, in bytes.
    fn queued_bytes(&self) -> usize {
        self.follower_state().map_or(0, FollowerState::queued_bytes)
    }

    /// Adjusts the memory reservation to the queued appends. If it cannot grow, their batches are
    /// dropped and the leader resends them.
    pub(super) fn reserve_queued_appends(&mut self, cx: &mut Context) {
        let (needed, budget) = (self.queued_bytes(), &mut cx.memory.budget);
        let reserved = core::mem::replace(&mut self.reserved_bytes, needed);
        if needed <= reserved {
            budget.release(reserved - needed);
        } else if budget.reserve(needed - reserved).is_err() {
            budget.release(reserved);
            self.reserved_bytes = 0;
            let queue = &mut self.expect_follower().queue;
            queue.iter_mut().for_each(LeaderMessage::drop_batches);
            cx.counters.appends_dropped += 1;
        }
    }

    /// Processes queued appends until the queue is empty or one has to wait.
    fn process_appends(&mut self, metadata: &Partition, cx: &mut Context) {
        let (id, mut cached_bytes) = (self.partition, 0);
        while let Some((mut message, step)) = self.next_step() {
            message.steps += usize::from(step != Step::Wait);
            if message.steps > STEPS_MAX {
                self.reject_message(message.from, "the append exceeds the step limit", cx);
                continue;
            }
            match step {
                Step::Wait => {
                    self.requeue(message);
                    break;
                }
                Step::Diverge => {
                    let preceding = message.preceding.epoch;
                    let (epoch, end) = preceding.and_then(|it| self.log.end_of_epoch(it)).unzip();
                    self.send_divergence(&message, epoch, end.unwrap_or(self.log.start()), cx);
                }
                Step::Reject => {
                    self.reject_message(message.from, "the append contradicts an earlier one", cx)
                }
                Step::Reset => match self.check_reset(message.log_start_offset.offset, metadata) {
                    TruncationDecision::Truncate | TruncationDecision::Reset => {
                        self.tail.truncate(Offset::ZERO, cx.memory);
                        self.reset_log(&message, cx.disk(id));
                        self.requeue(message);
                    }
                    TruncationDecision::Defer => {
                        self.requeue(message);
                        break;
                    }
                    TruncationDecision::Forbidden => {
                        self.refuse_truncation(message.log_start_offset.offset, message.epoch);
                        break;
                    }
                },
                Step::Truncate(to) => match self.check_truncation(to, metadata) {
                    TruncationDecision::Truncate => {
                        self.log.truncate(to, cx.disk(id));
                        self.truncate_memory_state(to, cx.memory);
                        self.requeue(message);
                    }
                    TruncationDecision::Reset => {
                        // The logs diverge below the local log start offset.
                        self.expect_follower().must_reset = true;
                        self.send_divergence(&message, None, Offset::ZERO, cx);
                    }
                    TruncationDecision::Defer => {
                        self.requeue(message);
                        break;
                    }
                    TruncationDecision::Forbidden => {
                        self.refuse_truncation(to, message.epoch);
                        break;
                    }
                },
                Step::RemoveEpochs(epochs) => {
                    self.log.remove_epochs(&epochs, cx.disk(id));
                    // The log retains the entry for the record before the log start.
                    message.stale_epochs_removed = self
                        .log
                        .history()
                        .any(|entry| epochs.contains(&entry.epoch));
                    self.requeue(message);
                }
                Step::AddEpoch(entry) => {
                    self.log.append_epoch_entry(entry, cx.disk(id));
                    self.requeue(message);
                }
                Step::Append(count) => {
                    let batches = message.take_batches(count);
                    cached_bytes += self.append_as_follower(batches, message.append_time_ms, cx);
                    self.requeue(message);
                }
                Step::Done => self.finish_append(&message, cx.now, cx.disk(id)),
            }
        }
        self.update_follower_high_watermark();
        self.notify_cached(cached_bytes, cx);
    }

    fn next_step(&mut self) -> Option<(LeaderMessage, Step)> {
        let Role::Follower(follower) = &mut self.role else {
            unreachable!("not a follower");
        };
        let mut message = follower.queue.pop_front()?;
        let must_reset = follower.must_reset;
        let step = next_step(
            &mut message,
            &mut follower.match_offset,
            must_reset,
            &self.log,
        );
        Some((message, step))
    }

    fn requeue(&mut self, message: LeaderMessage) {
        self.expect_follower().queue.push_front(message);
    }

    fn send_divergence(
        &self,
        message: &LeaderMessage,
        last_epoch: Option<LeaderEpoch>,
        end: Offset,
        cx: &mut Context,
    ) {
        let response = Diverge {
            epoch: message.epoch,
            last_epoch,
            end,
            rejected_offset: message.preceding.offset,
            sent_at: message.sent_at,
        };
        self.send(message.from, PeerBody::Diverge(response), cx);
    }

    fn append_as_follower(
        &mut self,
        batches: Vec<StoredBatch>,
        append_time_ms: u64,
        cx: &mut Context,
    ) -> usize {
        let mut tail_bytes = 0;
        let mut replicated = Vec::with_capacity(batches.len());
        for batch in batches {
            self.producers
                .replay(&batch.header, batch.first, batch.epoch, append_time_ms);
            tail_bytes += batch.bytes.len();
            self.expect_follower().match_offset = batch.end;
            self.tail
                .push(batch.first, batch.end, batch.bytes.clone(), cx.memory);
            replicated.push((batch.header, batch.bytes));
        }
        self.log.append_replicated(
            replicated,
            append_time_ms,
            cx.env.now,
            cx.disk(self.partition),
        );
        tail_bytes
    }

    /// Decides whether the records at and above `to` may be removed.
    fn check_truncation(&self, to: Offset, metadata: &Partition) -> TruncationDecision {
        let follower = self.follower_state().expect("not a follower");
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
        if metadata.leader_epoch < follower.epoch {
            return TruncationDecision::Defer;
        }
        let is_loss_accepted = metadata.loss_epoch > Some(self.truncation_floor.epoch);
        match is_loss_accepted && !is_matched {
            true if is_above_start => TruncationDecision::Truncate,
            true => TruncationDecision::Reset,
            false => TruncationDecision::Forbidden,
        }
    }

    /// Decides whether the log may be reset to `start`. The leader has deleted the records below
    /// `start`, so only those at and above it can be lost.
    fn check_reset(&self, start: Offset, metadata: &Partition) -> TruncationDecision {
        match self.follower_state().expect("not a follower").must_reset {
            // `check_truncation` has already accepted the loss in this epoch.
            true => TruncationDecision::Reset,
            false => self.check_truncation(start, metadata),
        }
    }

    /// Stops the replica, because the leader of `epoch` requires the removal of committed records.
    fn refuse_truncation(&mut self, to: Offset, epoch: LeaderEpoch) {
        let floor = self.truncation_floor.end;
        let reason = format!(
            "epoch {epoch} requires truncation at offset {to}, but offsets below {floor} are committed"
        );
        self.log.mark_corrupt(to, &reason);
        self.is_marked_corrupt = true;
    }

    /// Truncates in-memory state to the new log `end`, which may be rounded down to a batch
    /// boundary.
    pub(super) fn truncate_memory_state(&mut self, end: Offset, memory: &mut Memory) {
        if holds(Rule::ProducersTruncated) {
            self.producers.truncate(end);
        }
        if let Some(follower) = self.follower_state_mut() {
            follower.match_offset = follower.match_offset.min(end);
        }
        self.committed = self.committed.min(end);
        self.truncation_floor.end = self.truncation_floor.end.min(end);
        self.tail.truncate(end, memory);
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

    /// Handles a completed reset to an empty log at `start`.
    pub(super) fn on_reset(&mut self, start: Offset) {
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
    }

    /// Abandons a reset that ran out of disk space. The old log remains, and the leader retries.
    pub(super) fn on_disk_full(&mut self) {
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
    fn finish_append(
        &mut self,
        message: &LeaderMessage,
        now: Monotonic,
        queue: &mut DiskQueue<'_>,
    ) {
        let follower = self.expect_follower();
        follower.leader_high_watermark = follower.leader_high_watermark.max(message.high_watermark);
        let newest = follower
            .last_message
            .map_or(message.sent_at, |(_, sent_at)| sent_at);
        follower.last_message = Some((message.from, message.sent_at.max(newest)));
        follower.last_message_at = now;
        // Appends with batches are acknowledged once they are durable.
        follower.is_ack_due |= message.is_probe;
        self.update_follower_high_watermark();
        self.advance_log_start(message.log_start_offset.offset.min(self.committed), queue);
    }

    /// Advances the log start offset to `start`, unless that was already requested. Does nothing if
    /// `start` is above the durable end offset, so the caller must retry.
    pub(super) fn advance_log_start(&mut self, start: Offset, queue: &mut DiskQueue<'_>) {
        let current = self.log.start().max(self.requested_start);
        let may_move = self.log.phase() == LogPhase::Ready && start <= self.log.durable_end();
        if start > current && may_move {
            self.requested_start = start;
            self.log.delete_before(start, queue);
        }
    }

    /// Advances the high watermark to the minimum of the leader's high watermark, the durable end
    /// offset and the match offset.
    fn update_follower_high_watermark(&mut self) {
        let durable_end = self.log.durable_end();
        let follower = self.expect_follower();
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
    fn next_acknowledgment(&mut self, metadata: &Partition) -> Option<(LogId, Acknowledge)> {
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
        let follower = self.expect_follower();
        let (leader, sent_at) = follower.last_message?;
        let is_stale = metadata.leader_epoch > follower.epoch && holds(Rule::RecordedPromise);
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
