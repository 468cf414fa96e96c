//! A message with its attempt history, and its encoding for delivery.
//!
//! Invariants:
//! 1. A history is never read from the headers of a source record, and an encoded message contains
//!    no delivery header of its producer.
//! 2. A history has at most [`FAILURES_MAX`] failures.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::num::{NonZeroU8, NonZeroU16, NonZeroU32};

use bytes::Bytes;
use corelog_batch::headers::{self, dead_letter};
use corelog_batch::{
    BatchBuilder, BatchHeader, BatchOptions, HeaderRef, HeaderRefs, NO_LEADER_EPOCH, NO_TIMESTAMP,
    Record, RecordHeaders,
};
use minicbor::{Decode, Encode};

use super::{Contract, ERROR_BYTES_MAX, ErrorClass};
use crate::encoding::{bounded, byte_strings};
use crate::ids::{Offset, PartitionId};
use crate::limits::BATCH_DECOMPRESSED_BYTES_MAX;
use crate::mutations::{Rule, holds};

/// Maximum number of failures in a history: the first one and the most recent ones.
pub const FAILURES_MAX: usize = 8;

/// The most headers that one dead letter adds: one per failure, and the others in [`dead_letter`].
pub(super) const DEAD_LETTER_SET_MAX: usize = FAILURES_MAX + 18;

/// Longest error text of a failure other than the last, in bytes.
const EARLIER_ERROR_BYTES_MAX: usize = 256;

/// The size at which a batch of deliveries is closed, in bytes.
const DELIVERY_BATCH_BYTES: usize = 1 << 20;

/// One failed delivery.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FailedAttempt {
    /// The attempt, from 1.
    #[n(0)]
    pub attempt: u32,
    /// The time of the failure, in milliseconds since the Unix epoch.
    #[n(1)]
    pub at_ms: u64,
    /// The error class.
    #[n(2)]
    pub class: ErrorClass,
    /// The error text.
    #[cbor(n(3), decode_with = "bounded::<ERROR_BYTES_MAX, _, _>")]
    pub error: String,
}

/// The failed deliveries of a message. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct History {
    /// The number of failed attempts, including those before a redrive.
    #[n(0)]
    pub attempts: u32,
    /// The time of the first delivery, or zero before the first failure.
    #[n(1)]
    pub first_seen_ms: u64,
    /// The number of redrives.
    #[n(2)]
    pub redrives: u32,
    /// The value of `attempts` at the last redrive.
    #[n(3)]
    pub attempts_before_redrive: u32,
    /// The time of the last redrive, or zero.
    #[n(4)]
    pub budget_start_ms: u64,
    /// The first failure and the most recent ones, oldest first.
    #[cbor(n(5), decode_with = "bounded::<FAILURES_MAX, _, _>")]
    pub failures: Vec<FailedAttempt>,
    /// Whether the content was too large to be copied into the retry log.
    #[n(6)]
    pub is_content_omitted: bool,
    /// The attempts since the last redrive that expired while the worker may have held other messages.
    #[n(7)]
    pub shared_expiries: Option<NonZeroU8>,
    /// After an expired lease, the most messages that the next response may have. `None` isolates the message.
    #[n(8)]
    pub response_limit: Option<NonZeroU16>,
    /// The attempts since the last redrive that failed as probes during an outage.
    #[n(9)]
    pub excused_attempts: Option<NonZeroU32>,
    /// The random number that has shortened the latest backoff, unless a worker has chosen the delay.
    #[n(10)]
    pub jitter: Option<NonZeroU32>,
}

impl History {
    /// Records a failed attempt. `first_seen_ms` applies only if the history has no such time yet.
    pub fn record_failure(
        &mut self,
        attempt: u32,
        first_seen_ms: u64,
        at_ms: u64,
        class: ErrorClass,
        error: &str,
    ) {
        self.attempts = attempt;
        if self.first_seen_ms == 0 {
            self.first_seen_ms = first_seen_ms;
        }
        if let Some(previous) = self.failures.last_mut() {
            previous.error = truncated(&previous.error, EARLIER_ERROR_BYTES_MAX);
        }
        if self.failures.len() >= FAILURES_MAX {
            self.failures.remove(1);
        }
        let error = truncated(error, ERROR_BYTES_MAX);
        self.failures.push(FailedAttempt {
            attempt,
            at_ms,
            class,
            error,
        });
    }

    /// Restarts the attempt limit and the retry deadline.
    pub fn record_redrive(&mut self, at_ms: u64) {
        self.redrives = self.redrives.saturating_add(1);
        self.attempts_before_redrive = self.attempts;
        self.budget_start_ms = at_ms;
        self.shared_expiries = None;
        self.excused_attempts = None;
        if !holds(Rule::RedriveKeepsHistory) {
            self.first_seen_ms = at_ms;
        }
    }

    /// The number of failed attempts that count toward the attempt limit.
    pub fn attempts_used(&self) -> u32 {
        let excused = self.excused_attempts.map_or(0, NonZeroU32::get);
        let since_redrive = self.attempts.saturating_sub(self.attempts_before_redrive);
        since_redrive.saturating_sub(excused)
    }

    /// Like [`Self::attempts_used`], without the attempts that another message may have spoiled.
    pub fn own_failures(&self) -> u32 {
        let shared = self.shared_expiries.map_or(0, NonZeroU8::get);
        self.attempts_used().saturating_sub(shared.into())
    }

    /// The time from which the retry deadline is measured.
    pub fn deadline_start_ms(&self) -> u64 {
        self.first_seen_ms.max(self.budget_start_ms)
    }

    /// The most recent failure.
    pub fn last_failure(&self) -> Option<&FailedAttempt> {
        self.failures.last()
    }
}

pub(super) fn truncated(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].into()
}

/// A source record with its history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Message {
    /// The source offset.
    #[n(0)]
    pub offset: Offset,
    /// The record's timestamp, in milliseconds since the Unix epoch.
    #[n(1)]
    pub timestamp_ms: i64,
    /// The key.
    #[cbor(n(2), with = "byte_strings")]
    pub key: Option<Bytes>,
    /// The value.
    #[cbor(n(3), with = "byte_strings")]
    pub value: Option<Bytes>,
    /// The producer's headers.
    #[cbor(n(4), with = "byte_strings")]
    pub headers: RecordHeaders,
    /// The failed deliveries.
    #[n(5)]
    pub history: History,
}

// Validation accepts a delayed message only if a retry log can park it.
const _: () = assert!(size_of::<Message>() <= crate::batch_validation::PARKED_MESSAGE_BYTES);
const _: () = assert!(
    size_of::<Message>() + FAILURES_MAX * (size_of::<FailedAttempt>() + ERROR_BYTES_MAX)
        <= crate::limits::COPY_BYTES_MAX - crate::batch_validation::ORDERED_RECORD_BYTES_MAX
);

impl Message {
    /// A message without history, which shares the memory of the record's batch.
    pub fn from_record(header: &BatchHeader, record: Record) -> Self {
        Self {
            offset: Offset::from_wire(record.offset(header)).unwrap_or_default(),
            timestamp_ms: record.timestamp_ms(header),
            key: record.key,
            value: record.value,
            headers: record.headers,
            history: History::default(),
        }
    }

    /// The message at `offset`, if `batch` is a valid data batch that contains it.
    pub fn find(batch: &Bytes, offset: Offset) -> Option<Self> {
        messages(batch)?.find(|message| message.offset == offset)
    }

    /// The approximate size in memory, in bytes.
    pub fn bytes(&self) -> usize {
        let content = self.key.iter().chain(&self.value).map(Bytes::len);
        let failures = self.history.failures.iter();
        let failures = failures.map(|failure| size_of::<FailedAttempt>() + failure.error.len());
        size_of::<Self>() + self.headers.encoded().len() + content.chain(failures).sum::<usize>()
    }

    /// The delivery time that the producer requested, in milliseconds since the Unix epoch.
    pub fn deliver_at_ms(&self) -> Option<u64> {
        headers::number(headers::last(self.headers.refs(), headers::DELIVER_AT)?)
    }

    /// The id that the producer has set.
    pub fn id(&self) -> Option<&str> {
        headers::message_id(self.headers.refs())
    }

    /// The header with the derived id, if the message has no id of its own.
    pub(super) fn derived_id_header(&self, source: PartitionId) -> Option<AddedHeader> {
        let topic = source.topic.bytes();
        let partition = source.partition.get();
        self.id().is_none().then(|| {
            (
                headers::MESSAGE_ID,
                headers::derived_message_id(topic, partition, self.offset.get()),
            )
        })
    }

    /// The producer's headers without delivery headers (invariant 1), followed by `added`. No reserved
    /// header is repeated, and no limit on headers is exceeded that the message itself meets.
    pub(super) fn headers_with<'a>(
        &'a self,
        added: &'a [AddedHeader],
    ) -> impl Iterator<Item = HeaderRef<'a>> + Clone {
        let adds_id = added.iter().any(|(name, _)| *name == headers::MESSAGE_ID);
        let keeps_failures = !added.iter().any(|(name, _)| *name == dead_letter::GROUP)
            || self.has_room_for_failure();
        let mut is_dead_letter_header = headers::dead_letter_matcher();
        let mut is_replaced = move |name: &[u8]| {
            headers::is_delivery_header(name)
                || (adds_id && name == headers::MESSAGE_ID.as_bytes())
                || (!keeps_failures && is_dead_letter_header(name))
        };
        let own = headers::without_repeats(self.headers.refs())
            .filter(move |header| !is_replaced(header.key));
        own.chain(added.iter().map(|(name, value)| HeaderRef {
            key: name.as_bytes(),
            value: Some(value.as_bytes()),
        }))
    }

    /// Whether another set of dead-letter headers fits after those of earlier groups.
    fn has_room_for_failure(&self) -> bool {
        let names = self.headers.refs().map(|header| header.key);
        let mut is_dead_letter_header = headers::dead_letter_matcher();
        let earlier = names.filter(|name| is_dead_letter_header(name));
        earlier.count() + DEAD_LETTER_SET_MAX <= headers::DEAD_LETTER_HEADERS_MAX
    }
}

/// The name and value of a header that the broker adds.
pub(super) type AddedHeader = (&'static str, String);

/// The messages of a batch, or `None` if it is invalid or a control batch.
pub(super) fn messages(batch: &Bytes) -> Option<impl Iterator<Item = Message> + use<>> {
    let header = BatchHeader::parse(batch)
        .ok()
        .filter(|header| !header.attributes.is_control())?;
    let body = corelog_batch::decompress(batch, BATCH_DECOMPRESSED_BYTES_MAX).ok()?;
    let records = corelog_batch::records(&header, body).map_while(Result::ok);
    Some(records.map(move |record| Message::from_record(&header, record)))
}

/// Whether a source record has delivery headers, which re-encoding removes.
pub fn has_delivery_headers(mut record_headers: HeaderRefs<'_>) -> bool {
    record_headers.any(|header| headers::is_delivery_header(header.key))
}

/// Encodes messages as records at their source offsets, with their history as headers.
#[derive(Debug)]
pub struct DeliveryEncoder {
    source: PartitionId,
    contract: Contract,
    slot_epoch: u32,
    closed: Vec<Bytes>,
    /// The current batch and its base offset.
    open: Option<(BatchBuilder, Offset)>,
}

impl DeliveryEncoder {
    /// Creates an encoder for messages of the partition `source`.
    pub fn new(source: PartitionId, contract: Contract) -> Self {
        Self {
            source,
            contract,
            slot_epoch: 0,
            closed: Vec::new(),
            open: None,
        }
    }

    /// Sets the slot epoch in which `source` was added, for the version header.
    #[must_use]
    pub fn with_slot_epoch(self, slot_epoch: u32) -> Self {
        Self { slot_epoch, ..self }
    }

    /// Adds a message. Offsets must ascend, and may have gaps.
    pub fn push(&mut self, message: &Message) {
        let added = self.delivery_headers(message);
        let append = |builder: &mut BatchBuilder| {
            let key = message.key.as_deref();
            let value = message.value.as_deref();
            let timestamp_ms = message.timestamp_ms.max(NO_TIMESTAMP);
            builder.append_with(timestamp_ms, key, value, message.headers_with(&added))
        };
        if let Some((builder, base)) = &mut self.open
            && builder.bytes() + message.bytes() <= DELIVERY_BATCH_BYTES
            && builder.skip_to(message.offset.get().wrapping_sub(base.get()))
            && append(builder).is_ok()
        {
            return;
        }
        self.close();
        let mut builder = BatchBuilder::new(BatchOptions {
            batch_bytes_max: usize::MAX,
            ..BatchOptions::default()
        });
        assert_eq!(
            append(&mut builder),
            Ok(0),
            "an empty batch rejected a message"
        );
        self.open = Some((builder, message.offset));
    }

    /// The size of the batches so far.
    pub fn bytes(&self) -> usize {
        let open = self.open.iter().map(|(builder, _)| builder.bytes());
        self.closed.iter().map(Bytes::len).chain(open).sum()
    }

    /// The uncompressed batches, in offset order.
    pub fn finish(mut self) -> Vec<Bytes> {
        self.close();
        self.closed
    }

    fn close(&mut self) {
        if let Some((builder, base)) = self.open.take()
            && let Ok(mut batch) = builder.build()
        {
            corelog_batch::stamp(&mut batch, base.to_wire(), NO_LEADER_EPOCH);
            self.closed.push(batch.freeze());
        }
    }

    fn delivery_headers(&self, message: &Message) -> Vec<AddedHeader> {
        let history = &message.history;
        let mut added = Vec::from_iter(message.derived_id_header(self.source));
        if let Some(failure) = history.last_failure() {
            added.extend([
                (
                    headers::ATTEMPT,
                    history.attempts.saturating_add(1).to_string(),
                ),
                (headers::FIRST_SEEN_MS, history.first_seen_ms.to_string()),
                (headers::LAST_ERROR_CLASS, failure.class.name().into()),
                (headers::LAST_ERROR, failure.error.clone()),
            ]);
        }
        if history.redrives > 0 {
            added.push((headers::REDRIVES, history.redrives.to_string()));
        }
        if self.contract == Contract::ConvergeByVersion {
            let version = format!("{}:{}", self.slot_epoch, message.offset);
            added.push((headers::VERSION, version));
        }
        added
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn message_can_be_dead_lettered_any_number_of_times() {
        let header = |name: &'static str| HeaderRef {
            key: name.as_bytes(),
            value: None,
        };
        let mut own = alloc::vec![header("trace"); headers::APPLICATION_HEADERS_MAX];
        // A null id is replaced with the derived one.
        own.push(header(headers::MESSAGE_ID));
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(1, None, None, &own).unwrap();
        let mut added = alloc::vec![(dead_letter::GROUP, String::new()); DEAD_LETTER_SET_MAX];
        added[1..].fill((dead_letter::KAFKA_TOPIC, String::new()));
        added.push((headers::MESSAGE_ID, "id".into()));
        for _ in 0..60 {
            let message = Message::find(&builder.build().unwrap().freeze(), Offset::ZERO).unwrap();
            let copied = message.headers_with(&added);
            assert_eq!(headers::check(copied.clone()), Ok(()));
            assert!(
                copied.clone().count() > headers::APPLICATION_HEADERS_MAX + DEAD_LETTER_SET_MAX
            );
            builder = BatchBuilder::new(BatchOptions::default());
            builder.append_with(1, None, None, copied).unwrap();
        }
    }
}
