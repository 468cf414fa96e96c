//! Publishes the dead letters of one retry log exactly once.
//!
//! The share partition keeps a durable queue of dead letters. For each batch from its head, the outbox
//! logs an intent, publishes as an idempotent producer (KIP-98), and logs the completion. After a
//! failover, the new leader publishes the same intent again and the dead-letter partition deduplicates it.
//!
//! Invariants:
//! 1. An intent fixes the partition, the producer id, the sequence and the number of records. It is
//!    committed before it is published, so a stale leader can send only duplicates.
//! 2. An intent is replaced only if its batch is not stored: the topic was deleted, or the partition
//!    rejected the sequence or the keys. Any other error is retried indefinitely.
//! 3. If the topic checks keys, a dead letter with a key goes to the partition of that key. Otherwise source
//!    partition `p` writes to partition `p` if it exists, and else to partition 0, so that a redrive reads
//!    at most two partitions, even after partitions were added.

use core::ops::RangeInclusive;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use minicbor::{Decode, Encode};
use siphasher::sip::SipHasher24;

use super::record::Encoder;
use crate::batch_validation::VerifiedBatches;
use crate::encoding::encode;
use crate::ids::{PartitionId, PartitionIndex, ProducerId, Sequence};
use crate::limits::BATCH_BYTES_MAX;
use crate::metadata::Topic;
use crate::metadata::placement::KeyRule;
use crate::metadata::slots::{KeyCheck, KeyRouting};
use crate::mutations::{Rule, holds};
use crate::partition::operation::Publish;
use crate::rejection::Rejection;
use crate::share::{
    CallResponse, CallResult, CallToken, Message, ShareCall, ShareContext, ShareEffect,
};
use crate::time::Monotonic;

/// Maximum size of a batch with several dead letters, in bytes.
pub const OUTBOX_BATCH_BYTES: usize = 512 << 10;

const BATCH_MESSAGES_MAX: usize = 512;
/// The limit if the keys choose among partitions. A batch ends at the first key of another one, and the rest is loaded again.
const KEYED_BATCH_MESSAGES_MAX: usize = 16;
const PUBLISH_TIMEOUT_MS: u64 = 5_000;

/// The backoff after the first failure. It doubles up to `BACKOFF_DOUBLINGS` times.
const BACKOFF_MS: u64 = 25;
const BACKOFF_DOUBLINGS: u32 = 6;

/// The durable state of an outbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct OutboxState {
    /// The failure sequence of the dead letter at the head of the queue.
    #[n(0)]
    next_failure: u64,
    /// The partition to which the current producer writes, if there is such a producer.
    #[n(1)]
    target: Option<PartitionId>,
    /// Numbers the producers of this outbox, and determines the producer id.
    #[n(2)]
    generation: u64,
    /// The producer sequence of the dead letter at the head of the queue.
    #[n(3)]
    sequence: Sequence,
    /// The number of dead letters in the open intent, or zero.
    #[n(4)]
    intended: u32,
    /// The producer's epoch, unless it is zero. It rises with each change of the partition within a topic, which restarts the
    /// sequence. A new producer id would do that too, but would leave its state in the partition.
    #[n(5)]
    epoch: Option<i16>,
}

/// A logged transition of an outbox: an intent or its end.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OutboxEntry {
    /// The state afterward.
    #[n(0)]
    pub state: OutboxState,
    /// The number of dead letters that leave the head of the queue.
    #[n(1)]
    pub completed: u32,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// The batch waits for its intent to be appended.
    Encoded(PartitionId, Bytes, Option<KeyCheck>),
    /// A batch of this size is in flight.
    Publishing(usize),
    Backoff(Monotonic),
}

/// The dead-letter producer of one retry log. The caller logs the returned entries, which are already
/// applied.
#[derive(Debug, Default)]
pub struct Outbox {
    /// A replay or a snapshot sets it.
    pub state: OutboxState,
    phase: Phase,
    consecutive_failures: u32,
}

impl Outbox {
    /// The token of the outbox's calls.
    pub const TOKEN: CallToken = CallToken(u64::MAX);

    /// Whether the dead-letter topic may still have a dead letter that was published at this time.
    pub fn may_retain(published_at_ms: u64, cx: &ShareContext) -> bool {
        let age_ms = cx.now.wall.0.saturating_sub(published_at_ms);
        configured_topic(cx).is_some_and(|topic| {
            // Retention deletes whole segments.
            let age_ms = age_ms.saturating_sub(topic.settings.segment_ms);
            let limit = topic.settings.retention().ms;
            limit.is_none_or(|limit_ms| age_ms <= limit_ms)
        })
    }

    /// How many dead letters [`Self::submit`] accepts now. Call it only if the queue is not empty,
    /// because it requests the creation of a missing topic.
    pub fn wanted(&mut self, cx: &mut ShareContext) -> Option<RangeInclusive<usize>> {
        self.end_backoff(cx);
        if !matches!(self.phase, Phase::Idle) {
            return None;
        }
        if self.has_intent(cx) {
            return Some(self.state.intended as usize..=self.state.intended as usize);
        }
        if let Some(topic) = configured_topic(cx) {
            if topic.partition_count() > 1 && checked_routing(topic, cx).is_some() {
                return Some(1..=KEYED_BATCH_MESSAGES_MAX);
            }
            return Some(1..=BATCH_MESSAGES_MAX);
        }
        if cx.policy.creates_dead_letter_topic {
            cx.effects.push(ShareEffect::CreateDeadLetterTopic);
        }
        self.back_off(cx);
        None
    }

    /// Encodes a prefix of `messages`, the head of the queue. Returns the intent, unless it is already
    /// logged or the outbox cannot publish now.
    pub fn submit(&mut self, messages: &[Message], cx: &mut ShareContext) -> Option<OutboxEntry> {
        let wanted = self
            .wanted(cx)
            .filter(|wanted| messages.len() >= *wanted.start())?;
        let mut messages = &messages[..messages.len().min(*wanted.end())];
        let is_logged = self.has_intent(cx);
        let (mut state, bytes_max) = if is_logged {
            (self.state.clone(), BATCH_BYTES_MAX)
        } else {
            let topic = configured_topic(cx)?;
            let bytes_max = OUTBOX_BATCH_BYTES.min(topic.settings.max_message_bytes as usize);
            let routing = checked_routing(topic, cx);
            // Invariant 3.
            let place = |message: &Message| match routing.as_ref().zip(message.key.as_deref()) {
                Some((routing, key)) => PartitionIndex(routing.table.partition_of(key)),
                None if topic.partition(cx.log.partition).is_some() => cx.log.partition,
                None => PartitionIndex::ZERO,
            };
            messages = messages
                .chunk_by(|first, second| place(first) == place(second))
                .next()?;
            let target = PartitionId {
                topic: topic.id,
                partition: place(messages.first()?),
            };
            (self.state_for(target, cx), bytes_max)
        };
        let (batch, count) = self.encode(&state, messages, bytes_max, cx)?;
        state.intended = count;
        let target = state.target?;
        let sent = messages.iter().take(count as usize);
        let keys = sent.filter_map(|message| message.key.as_deref());
        let routing = cx.image.dead_letter_routing(target.topic);
        let key_check = routing.map(|routing| routing.check_placed(target.partition.get(), keys));
        self.phase = Phase::Encoded(target, batch, key_check);
        self.state = state;
        (!is_logged).then(|| self.entry(0))
    }

    /// Publishes the submitted batch. The append with its intent must already be among the effects.
    pub fn poll(&mut self, cx: &mut ShareContext) {
        self.end_backoff(cx);
        if let Phase::Encoded(partition, batch, key_check) = &self.phase {
            let publish = ShareCall::Publish(Publish {
                partition: *partition,
                batches: VerifiedBatches::from_internal(batch.clone()).with_references(),
                leader_epoch: None,
                deadline: cx.now.monotonic.plus_ms(PUBLISH_TIMEOUT_MS),
                follows_rejected: false,
                ignores_min_insync: false,
                transaction: None,
                serial: None,
                key_check: *key_check,
            });
            cx.call(Self::TOKEN, *partition, publish);
            self.phase = Phase::Publishing(batch.len());
        }
    }

    /// Processes the result of the publish. Returns an entry if the intent has ended.
    pub fn on_response(
        &mut self,
        result: CallResult,
        cx: &mut ShareContext,
    ) -> Option<OutboxEntry> {
        match result {
            Ok(CallResponse::Published) | Err(Rejection::DuplicateSequence) => {
                let count = core::mem::take(&mut self.state.intended);
                self.state.sequence = self.state.sequence.plus(count);
                self.state.next_failure = self.state.next_failure.saturating_add(count.into());
                self.phase = Phase::Idle;
                self.consecutive_failures = 0;
                Some(self.entry(count))
            }
            // The partition has lost earlier batches of this producer, or a key has moved. Either way, it does not have this one.
            Err(
                Rejection::OutOfOrderSequence(_)
                | Rejection::UnknownProducer
                | Rejection::WrongPartition,
            ) => {
                self.state.target = None;
                self.state.intended = 0;
                self.back_off(cx);
                Some(self.entry(0))
            }
            _ => {
                self.back_off(cx);
                if !holds(Rule::IntentKept) {
                    self.state.target = None;
                }
                None
            }
        }
    }

    /// When a failed publish is retried.
    pub fn next_wake(&self) -> Option<Monotonic> {
        match self.phase {
            Phase::Backoff(until) => Some(until),
            _ => None,
        }
    }

    /// The size of the current batch.
    pub fn memory_bytes(&self) -> usize {
        match &self.phase {
            Phase::Encoded(_, batch, _) => batch.len(),
            Phase::Publishing(bytes) => *bytes,
            Phase::Idle | Phase::Backoff(_) => 0,
        }
    }

    /// Whether publishes have failed for longer than a topic creation or an election usually takes.
    pub fn is_failing(&self) -> bool {
        self.consecutive_failures > BACKOFF_DOUBLINGS
    }

    /// A topic that is missing from the image was deleted, because a leader's image is at least as
    /// recent as those of earlier leaders.
    fn has_intent(&self, cx: &ShareContext) -> bool {
        self.state.intended > 0
            && self
                .state
                .target
                .is_some_and(|target| cx.image.partition(target).is_some())
    }

    /// The state for a new intent to `target`.
    fn state_for(&self, target: PartitionId, cx: &ShareContext) -> OutboxState {
        let floor = cx.sequence_floor();
        let previous = self.state.target.filter(|_| self.state.generation >= floor);
        if previous == Some(target) {
            return self.state.clone();
        }
        if previous.is_some_and(|previous| previous.topic == target.topic)
            && holds(Rule::DeadLetterPlaced)
            && let Some(epoch) = self.state.epoch.unwrap_or(0).checked_add(1)
        {
            return OutboxState {
                target: Some(target),
                sequence: Sequence::ZERO,
                epoch: Some(epoch),
                ..self.state.clone()
            };
        }
        OutboxState {
            next_failure: self.state.next_failure.max(floor),
            target: Some(target),
            generation: self.state.generation.saturating_add(1).max(floor),
            ..OutboxState::default()
        }
    }

    /// Encodes the messages that fit in `bytes_max`, and at least one. Returns the batch and their number.
    fn encode(
        &self,
        state: &OutboxState,
        messages: &[Message],
        bytes_max: usize,
        cx: &ShareContext,
    ) -> Option<(Bytes, u32)> {
        let subscription = cx.subscription;
        let source = cx.source_topic()?;
        let hasher = SipHasher24::new_with_keys(subscription.secret.0, subscription.secret.1);
        let hash = hasher.hash(&encode(&("outbox", cx.log, state.generation), 0));
        let build = |messages: &[Message], batch_bytes_max, omits_content| {
            let encoder = Encoder {
                subscription,
                source: cx.source(),
                source_name: &source.name,
                omits_content,
            };
            let mut builder = BatchBuilder::new(BatchOptions {
                batch_bytes_max,
                producer_id: ProducerId::of_outbox(hash).get() as i64,
                producer_epoch: state.epoch.unwrap_or(0),
                base_sequence: state.sequence.get() as i32,
                ..BatchOptions::default()
            });
            for (message, index) in messages.iter().zip(0..) {
                if !encoder.append(
                    &mut builder,
                    message,
                    state.next_failure.saturating_add(index),
                ) {
                    break;
                }
            }
            let count = builder.record_count().unsigned_abs();
            Some((builder.build().ok()?.freeze(), count))
        };
        // Rejecting one large message would block all later dead letters.
        let first = messages.get(..1)?;
        build(messages, bytes_max, false)
            .or_else(|| build(first, BATCH_BYTES_MAX, false))
            .or_else(|| build(first, BATCH_BYTES_MAX, true))
    }

    fn entry(&self, completed: u32) -> OutboxEntry {
        OutboxEntry {
            state: self.state.clone(),
            completed,
        }
    }

    fn back_off(&mut self, cx: &ShareContext) {
        let backoff_ms = BACKOFF_MS << self.consecutive_failures.min(BACKOFF_DOUBLINGS);
        self.phase = Phase::Backoff(cx.now.monotonic.plus_ms(backoff_ms));
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
    }

    fn end_backoff(&mut self, cx: &ShareContext) {
        if self
            .next_wake()
            .is_some_and(|until| until <= cx.now.monotonic)
        {
            self.phase = Phase::Idle;
        }
    }
}

/// The routing of a dead-letter topic, if the topic checks keys.
fn checked_routing(topic: &Topic, cx: &ShareContext) -> Option<KeyRouting> {
    let routing = cx.image.dead_letter_routing(topic.id);
    routing.filter(|routing| !matches!(routing.rule, KeyRule::Unchecked))
}

/// The dead-letter topic, if it exists. Dead letters in the source topic would fail again without end, and
/// compaction would remove all but one per key.
fn configured_topic<'a>(cx: &ShareContext<'a>) -> Option<&'a Topic> {
    let source = cx.source_topic()?;
    let topic = cx
        .image
        .topic_named(&source.tenant, &cx.policy.dead_letter_topic)?;
    (!topic.internal && topic.id != source.id && !topic.settings.is_compacted()).then_some(topic)
}
