//! The follower role: applies the leader's appends to the local log and acknowledges them.
//!
//! Invariants:
//! 1. At most [`APPENDS_WAITING_MAX`] messages are queued.

use alloc::collections::VecDeque;

use super::protocol::follower::{Step, next_step};
use super::protocol::link::{LinkContacts, LinkPeer};
use super::protocol::validation::LeaderMessage;
use super::protocol::{Acknowledge, Diverge, PeerBody, Quiesce};
use super::reports::Reporter;
use super::store::{Store, TruncationDecision};
use crate::context::Context;
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::invariants::invariant;
use crate::limits::{APPENDS_WAITING_BYTES_MAX, APPENDS_WAITING_MAX, HISTORY_ENTRIES_MAX};
use crate::log::LogPhase;
use crate::mutations::{Rule, holds};
use crate::time::Monotonic;

/// Maximum number of steps before an append adds a batch. Each epoch entry is added or removed once,
/// after at most one truncation. An append that needs more steps is looping and must not block the core.
const STEPS_MAX: usize = 4 * HISTORY_ENTRIES_MAX;

/// A message that the follower has applied.
#[derive(Clone, Copy, Debug)]
struct AppliedMessage {
    leader: LogId,
    /// The timestamp of the message, on the leader's clock.
    sent_at: Monotonic,
}

/// The progress that an acknowledgment reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AckedPosition {
    history_epoch: Option<LeaderEpoch>,
    end: Offset,
}

/// The volatile state of a follower in one epoch.
#[derive(Debug, Default)]
pub struct FollowerState {
    /// The promised epoch.
    epoch: LeaderEpoch,
    /// The offset below which the log is known to match the leader's.
    match_offset: Offset,
    /// The highest high watermark received from the leader.
    leader_high_watermark: Offset,
    /// The highest log start offset received from the leader. The log follows it once it is committed up to there.
    leader_log_start: Offset,
    /// Unfinished appends. The first may be partially applied.
    queue: VecDeque<LeaderMessage>,
    /// The newest applied message.
    last_message: Option<AppliedMessage>,
    /// When a message was last applied, on the local clock.
    last_message_at: Monotonic,
    /// The leader's core while the follower is quiesced, which lasts until a message after `last_message`.
    quiesced_peer: Option<LinkPeer>,
    /// Whether an acknowledgment is required even without progress.
    is_ack_due: bool,
    /// The last acknowledgment.
    last_ack: Option<AckedPosition>,
    /// The log starts above the leader's log end and must be reset.
    must_reset: bool,
}

impl FollowerState {
    /// Creates the state for a new epoch or after a restart, with a match offset of zero.
    pub fn new(epoch: LeaderEpoch) -> Self {
        Self {
            epoch,
            ..Self::default()
        }
    }

    /// The size of the queued appends, in bytes.
    pub fn queued_bytes(&self) -> usize {
        self.queue.iter().map(|message| message.bytes).sum()
    }

    /// Queues a message and returns whether it was accepted in full. Above the byte limit its
    /// batches are dropped and it acts as a probe. Above the message limit it is dropped entirely,
    /// as if lost in transit.
    pub fn receive(&mut self, mut message: LeaderMessage, links: &LinkContacts) -> bool {
        if !holds(Rule::MatchedHighWatermark) {
            self.leader_high_watermark = self.leader_high_watermark.max(message.high_watermark);
        }
        // A delayed message from before the request to quiesce does not mean that the leader has resumed sending.
        if self
            .last_message
            .is_none_or(|last| last.sent_at < message.sent_at)
        {
            self.wake(links);
        }
        self.leader_log_start = self.leader_log_start.max(message.log_start_offset.offset);
        if self.queue.len() >= APPENDS_WAITING_MAX {
            return false;
        }
        let has_capacity =
            self.queued_bytes().saturating_add(message.bytes) <= APPENDS_WAITING_BYTES_MAX;
        if !has_capacity {
            message.drop_batches();
        }
        self.queue.push_back(message);
        has_capacity
    }

    pub(super) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The leader, once it has made contact, and the offset below which the log matches the leader's.
    pub(super) fn leader_match(&self) -> Option<(LogId, Offset)> {
        self.last_message
            .map(|message| (message.leader, self.match_offset))
    }

    pub(super) fn leader_log_start(&self) -> Offset {
        self.leader_log_start
    }

    pub(super) fn has_leader_contact_since(
        &self,
        earliest: Monotonic,
        links: &LinkContacts,
    ) -> bool {
        let heard_at = self.quiesced_peer.and_then(|peer| links.heard_at(peer));
        self.last_message.is_some()
            && (self.last_message_at >= earliest || heard_at.is_some_and(|at| at >= earliest))
    }

    pub(super) fn is_quiesced(&self) -> bool {
        self.quiesced_peer.is_some()
    }

    /// Stops relying on the heartbeats of the link. Those that have arrived still count.
    pub(super) fn wake(&mut self, links: &LinkContacts) {
        let heard_at = self
            .quiesced_peer
            .take()
            .and_then(|peer| links.heard_at(peer));
        self.last_message_at = self.last_message_at.max(heard_at.unwrap_or_default());
    }

    /// Quiesces if the request is the leader's newest message, and the log is in the state that it names.
    pub(super) fn quiesce(
        &mut self,
        store: &Store,
        from: LogId,
        peer: LinkPeer,
        request: &Quiesce,
        now: Monotonic,
    ) -> bool {
        let is_newest = self
            .last_message
            .is_some_and(|last| last.leader == from && last.sent_at <= request.sent_at);
        let ends = [
            self.match_offset,
            store.log.end(),
            store.log.durable_end(),
            store.committed(),
        ];
        let has_log = ends == [request.end; 4]
            && store.log.durable_epoch() == Some(request.epoch)
            && store.log.start() >= request.start
            && self.queue.is_empty();
        let agrees = is_newest && (has_log || !holds(Rule::AcknowledgedBeforeQuiesced));
        if agrees {
            self.last_message = Some(AppliedMessage {
                leader: from,
                sent_at: request.sent_at,
            });
            self.last_message_at = now;
            self.quiesced_peer = Some(peer);
        }
        agrees
    }

    pub(super) fn clear_queue(&mut self) {
        self.queue.clear();
    }

    pub(super) fn drop_queued_batches(&mut self) {
        self.queue.iter_mut().for_each(LeaderMessage::drop_batches);
    }

    pub(super) fn on_truncated(&mut self, end: Offset) {
        self.match_offset = self.match_offset.min(end);
    }

    pub(super) fn on_reset(&mut self, start: Offset) {
        self.must_reset = false;
        self.match_offset = start;
    }

    /// Processes queued appends until the queue is empty or one has to wait.
    pub(super) fn apply(&mut self, store: &mut Store, reporter: &mut Reporter, cx: &mut Context) {
        let id = store.partition;

        let metadata = store.metadata(cx.env);
        let epoch = self.epoch;
        let lacks_space = store.lacks_space(cx.env);
        while let Some(mut message) = self.queue.pop_front() {
            let matched = &mut self.match_offset;
            let step = next_step(&mut message, matched, self.must_reset, &store.log);
            message.steps += usize::from(step != Step::Wait);
            if message.steps > STEPS_MAX {
                reporter.reject(store, message.from, "the append exceeds the step limit", cx);
                continue;
            }
            let (to, needs_check) = match step {
                Step::Truncate(to) => (to, true),
                // The leader has deleted the records below its log start, so a reset can only lose
                // later ones. With `must_reset`, that loss was already accepted in this epoch.
                Step::Reset => (message.log_start_offset.offset, !self.must_reset),
                _ => (Offset::ZERO, false),
            };
            let check = needs_check.then(|| store.check_truncation(to, *matched, epoch, metadata));
            let from = message.from;
            let rejected_offset = message.preceding.offset;
            let diverge = |last_epoch, end| {
                PeerBody::Diverge(Diverge {
                    epoch: message.epoch,
                    last_epoch,
                    end,
                    rejected_offset,
                    sent_at: message.sent_at,
                    lacks_space,
                })
            };
            match (step, check) {
                // The leader has evicted the epoch before its log start, so it cannot tell that
                // the logs match there. They do, because those records are committed.
                (Step::Reset, Some(TruncationDecision::Forbidden))
                    if message.preceding.epoch.is_none() =>
                {
                    self.match_offset = self.match_offset.max(to);
                    self.queue.push_front(message);
                }
                // Every elected leader has all committed records, so some replica has lost durable state. Truncating
                // could destroy the last copy.
                (_, Some(TruncationDecision::Forbidden)) => {
                    store.reject_truncation(to, message.epoch);
                    break;
                }
                // The leader's message can arrive before the metadata of its epoch. Only that metadata tells whether an
                // unsafe recovery permits the truncation.
                (Step::Wait, _) | (_, Some(TruncationDecision::Defer)) => {
                    self.queue.push_front(message);
                    break;
                }
                (Step::Diverge, _) => {
                    let preceding = message.preceding.epoch;
                    let local = preceding.and_then(|epoch| store.log.end_of_epoch(epoch));
                    let end = local.map_or(store.log.start(), |local| local.end);
                    store.send(from, diverge(local.map(|local| local.epoch), end), cx);
                }
                (Step::Reject, _) => {
                    reporter.reject(store, from, "the append contradicts an earlier one", cx)
                }
                (Step::Reset, _) => {
                    store.clear_tail(cx.memory);
                    store.reset_log(&message, cx.disk(id));
                    self.queue.push_front(message);
                }
                (Step::Truncate(_), Some(TruncationDecision::Reset)) => {
                    // The logs diverge below the local log start offset.
                    self.must_reset = true;
                    store.send(from, diverge(None, Offset::ZERO), cx);
                }
                (Step::Truncate(_), _) => {
                    store.truncate(to, cx);
                    self.on_truncated(to);
                    self.queue.push_front(message);
                }
                (Step::RemoveEpochs(epochs), _) => {
                    store.log.remove_epochs(&epochs, cx.disk(id));
                    // The log retains the entry for the record before the log start.
                    let mut history = store.log.history();
                    message.stale_epochs_removed =
                        history.any(|entry| epochs.contains(&entry.epoch));
                    self.queue.push_front(message);
                }
                (Step::AddEpoch(entry), _) => {
                    store.log.append_epoch_entry(entry, cx.disk(id));
                    self.queue.push_front(message);
                }
                (Step::Append(count), _) => {
                    let (time_ms, window_start) = (message.append_time_ms, message.window_start);
                    let batches = message.take_batches(count);
                    store.append_as_follower(batches, time_ms, window_start, cx);
                    message.steps = 0;
                    self.match_offset = message.preceding.offset;
                    self.queue.push_front(message);
                }
                (Step::Done, _) => self.finish_append(store, &message, cx),
            }
        }
        self.queue.iter_mut().for_each(LeaderMessage::detach);
        store.commit_matched(self.leader_high_watermark, self.match_offset, self.epoch);
        // The records may have become durable only after the message that deleted them.
        let deletable = store.committed().min(self.match_offset);
        store.advance_log_start(self.leader_log_start.min(deletable), cx);
    }

    /// Finishes a message that is fully applied to the log.
    fn finish_append(&mut self, store: &mut Store, message: &LeaderMessage, cx: &mut Context) {
        self.leader_high_watermark = self.leader_high_watermark.max(message.high_watermark);
        // Messages can be reordered, and a late one must not move the acknowledged timestamp backward.
        let newest = self
            .last_message
            .map_or(message.sent_at, |last| last.sent_at);
        self.last_message = Some(AppliedMessage {
            leader: message.from,
            sent_at: message.sent_at.max(newest),
        });
        self.last_message_at = cx.now;
        // Appends with batches are acknowledged once they are durable.
        self.is_ack_due |= message.is_probe;
        store.commit_matched(self.leader_high_watermark, self.match_offset, self.epoch);
        // A follower that catches up overestimates the append times, and would fill its window with expired messages.
        let recent = store.producers_mut().recent_mut();
        recent.expire_below(message.window_start.min(self.match_offset));
        let start = message.log_start_offset.offset.min(store.committed());
        store.advance_log_start(start, cx);
    }

    /// Makes an acknowledgment due.
    pub(super) fn schedule_ack(&mut self) {
        self.is_ack_due = true;
    }

    /// Sends the leader an acknowledgment, if one is due.
    pub(super) fn acknowledge(&mut self, store: &Store, has_consumers: bool, cx: &mut Context) {
        let metadata = store.metadata(cx.env);
        let (promised, durable_end) = store.durable_state();
        let history_epoch = store.log.durable_epoch();
        let is_ready = store.is_initialized() && store.log.phase() == LogPhase::Ready;
        // Acknowledging a message implies that its log start offset is durable locally.
        if !is_ready || store.has_pending_start() {
            return;
        }
        let Some(AppliedMessage { leader, sent_at }) = self.last_message else {
            return;
        };
        // The promise may not be durable yet. It may also be outdated, if a disk has lost a newer one across a restart,
        // and the acknowledgment would then let a deposed leader commit.
        let is_stale = metadata.leader_epoch > self.epoch && holds(Rule::RecordedPromise);
        if promised != self.epoch || is_stale {
            return;
        }
        // Above the match offset, the log may still hold records of a deposed leader.
        let end = if holds(Rule::MatchedAcknowledgement) {
            durable_end.min(self.match_offset)
        } else {
            durable_end
        };
        let position = Some(AckedPosition { history_epoch, end });
        let is_due = core::mem::take(&mut self.is_ack_due);
        if position == self.last_ack && !is_due {
            return;
        }
        self.last_ack = position;
        let response = Acknowledge {
            epoch: self.epoch,
            history_epoch,
            end,
            sent_at,
            has_consumers,
            lacks_space: store.lacks_space(cx.env),
        };
        store.send(leader, PeerBody::Acknowledge(response), cx);
    }

    pub(super) fn check_invariants(&self) {
        invariant!(
            1,
            self.queue.len() <= APPENDS_WAITING_MAX,
            "{} messages are queued",
            self.queue.len()
        );
    }
}
