//! The record format of dead letters: the failed message, followed by the headers in
//! [`corelog_batch::headers::dead_letter`]. The record's timestamp is the time of the failure.
//!
//! Invariants:
//! 1. A record is read as a dead letter only if an outbox wrote its batch and its MAC matches the
//!    subscription's secret. This excludes forgeries, copies and the dead letters of other groups.
//! 2. Reading removes only the last set of dead-letter headers, so a message that was itself a dead
//!    letter keeps its own. Writing drops the earlier sets only if the record would otherwise exceed
//!    [`headers::DEAD_LETTER_HEADERS_MAX`].

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::hash::Hasher;

use bytes::Bytes;
use corelog_batch::headers::{self, dead_letter as names};
use corelog_batch::{BatchBuilder, BatchHeader, HeaderRef};
use siphasher::sip::SipHasher24;

use crate::ids::{Offset, PartitionId};
use crate::producer::batch_producer;
use crate::share::message::{DEAD_LETTER_SET_MAX, messages};
use crate::share::{
    DeadLetterFilter, DeadLetterRef, ErrorClass, FailedAttempt, History, Message, RedriveCandidate,
    Subscription,
};

/// Longest message id that is kept when the content is omitted, in bytes.
const MESSAGE_ID_BYTES_MAX: usize = 256;

/// An authenticated record of a dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The offset in the dead-letter topic.
    pub position: Offset,
    /// The source partition.
    pub partition: u32,
    /// Identifies the failure among those of the subscription's source partition.
    pub sequence: u64,
    /// Whether the message was too large to be copied. It then cannot be redriven.
    pub is_content_omitted: bool,
    /// The failed message.
    pub message: Message,
}

/// The dead letters in the batches of a fetch.
#[derive(Debug)]
pub struct FetchedDeadLetters {
    /// The dead letters, in offset order.
    pub found: Vec<DeadLetter>,
    /// The offset after the last batch that was read, if any was.
    pub end: Option<Offset>,
    /// The memory that they keep allocated, in bytes.
    pub retained_bytes: usize,
}

impl DeadLetter {
    /// The dead letters in `batch` that belong to the subscription with this secret.
    pub fn read_batch(batch: &Bytes, secret: (u64, u64)) -> Vec<Self> {
        // All records of a batch belong to one subscription.
        outbox_records(batch)
            .map_while(|record| Self::parse(record, secret))
            .collect()
    }

    /// The group and the source topic that a batch of an outbox names. Only [`Self::read_batch`] authenticates them.
    pub fn origin_of(batch: &Bytes) -> Option<(String, String)> {
        let first = outbox_records(batch).next()?;
        let text = |name| {
            Some(
                str::from_utf8(headers::last(first.headers.refs(), name)?)
                    .ok()?
                    .into(),
            )
        };
        Some((text(names::GROUP)?, text(names::TOPIC)?))
    }

    /// Identifies the dead letter to its retry log.
    pub fn to_ref(&self) -> DeadLetterRef {
        DeadLetterRef {
            sequence: self.sequence,
            message: RedriveCandidate {
                offset: self.message.offset,
                key: self.message.key.clone(),
            },
        }
    }

    /// Like [`Self::read_batch`], for the batches of a fetch. Stops after about `bytes_max` bytes of
    /// messages.
    pub fn read_fetched(
        fetched: &[Bytes],
        secret: (u64, u64),
        bytes_max: usize,
    ) -> FetchedDeadLetters {
        let mut found = Vec::new();
        let mut end = None;
        let mut bytes = 0;
        for (header, batch) in fetched
            .iter()
            .cloned()
            .flat_map(corelog_batch::batches)
            .map_while(Result::ok)
        {
            let dead_letters = Self::read_batch(&batch, secret);
            bytes += dead_letters
                .iter()
                .map(|dead_letter| dead_letter.message.bytes())
                .sum::<usize>();
            found.extend(dead_letters);
            end = Offset::from_wire(header.next_offset());
            if bytes > bytes_max {
                break;
            }
        }
        FetchedDeadLetters {
            found,
            end,
            retained_bytes: bytes.max(fetched.iter().map(Bytes::len).sum()),
        }
    }

    fn parse(record: Message, secret: (u64, u64)) -> Option<Self> {
        let all = record.headers.refs();
        let expected = mac(secret, &record, all.clone().take(all.len().checked_sub(1)?));
        if headers::number(all.clone().last()?.value?) != Some(expected) {
            return None;
        }
        let starts = all
            .clone()
            .enumerate()
            .filter(|(_, header)| header.key == names::GROUP.as_bytes());
        let (own_count, _) = starts.last()?;
        let added: Vec<_> = all.skip(own_count).collect();
        let value = |name| headers::last(added.iter().copied(), name);
        let failures = added
            .iter()
            .filter(|header| header.key == names::FAILURE.as_bytes());
        let history = History {
            is_content_omitted: false,
            attempts: headers::number(value(names::ATTEMPTS)?)?,
            first_seen_ms: headers::number(value(names::FIRST_SEEN_MS)?)?,
            redrives: headers::number(value(names::REDRIVES)?)?,
            failures: failures
                .map(|header| parse_failure(header.value?))
                .collect::<Option<_>>()?,
            ..History::default()
        };
        Some(Self {
            position: record.offset,
            partition: headers::number(value(names::PARTITION)?)?,
            sequence: headers::number(value(names::SEQUENCE)?)?,
            is_content_omitted: value(names::CONTENT_OMITTED).is_some(),
            message: Message {
                offset: Offset::from_wire(headers::number(value(names::OFFSET)?)?)?,
                timestamp_ms: headers::number(value(names::TIMESTAMP_MS)?)?,
                headers: record.headers.prefix(own_count),
                key: record.key,
                value: record.value,
                history,
            },
        })
    }

    /// Whether `filter` selects the dead letter.
    pub fn matches(&self, filter: &DeadLetterFilter) -> bool {
        let message = &self.message;
        let failure = message.history.last_failure();
        let failed_ms = failure.map_or(0, |failure| failure.at_ms);
        filter.from_ms.is_none_or(|from| from <= failed_ms)
            && filter.to_ms.is_none_or(|to| failed_ms < to)
            && filter
                .error_class
                .is_none_or(|class| failure.is_some_and(|failure| failure.class == class))
            && filter
                .key
                .as_ref()
                .is_none_or(|key| message.key.as_deref() == Some(key.as_slice()))
            && filter
                .partition
                .is_none_or(|partition| partition == self.partition)
            && filter.from_offset.is_none_or(|from| from <= message.offset)
            && filter.to_offset.is_none_or(|to| message.offset < to)
    }
}

/// The records of a batch, if an outbox has written it.
fn outbox_records(batch: &Bytes) -> impl Iterator<Item = Message> {
    let header = BatchHeader::parse(batch).ok();
    let producer = header.and_then(|header| batch_producer(&header));
    let outbox = producer.filter(|producer| producer.id.is_outbox());
    outbox.and_then(|_| messages(batch)).into_iter().flatten()
}

fn parse_failure(value: &[u8]) -> Option<FailedAttempt> {
    let mut fields = str::from_utf8(value).ok()?.splitn(4, ' ');
    Some(FailedAttempt {
        attempt: fields.next()?.parse().ok()?,
        at_ms: fields.next()?.parse().ok()?,
        class: ErrorClass::from_name(fields.next()?)?,
        error: fields.next()?.into(),
    })
}

fn mac<'a>(
    secret: (u64, u64),
    message: &'a Message,
    headers: impl Iterator<Item = HeaderRef<'a>>,
) -> u64 {
    let mut hasher = SipHasher24::new_with_keys(secret.0, secret.1);
    hasher.write(b"dead letter");
    let content = [message.key.as_deref(), message.value.as_deref()];
    for field in content
        .into_iter()
        .chain(headers.flat_map(|header| [Some(header.key), header.value]))
    {
        hasher.write(
            &field
                .map_or(u64::MAX, |field| field.len() as u64)
                .to_le_bytes(),
        );
        hasher.write(field.unwrap_or_default());
    }
    hasher.finish()
}

/// Encodes the dead letters of one source partition.
#[derive(Clone, Copy)]
pub(super) struct Encoder<'a> {
    pub subscription: &'a Subscription,
    pub source: PartitionId,
    pub source_name: &'a str,
    /// Whether to write only the id, the source position and the history of each message.
    pub omits_content: bool,
}

impl Encoder<'_> {
    /// Appends a dead letter. Returns whether it fit.
    pub fn append(&self, builder: &mut BatchBuilder, message: &Message, sequence: u64) -> bool {
        let history = &message.history;
        let empty = Message::default();
        let mut added = Vec::from_iter(message.derived_id_header(self.source));
        let omits_content = self.omits_content || history.is_content_omitted;
        if omits_content {
            let id = message.id().filter(|id| id.len() <= MESSAGE_ID_BYTES_MAX);
            added.extend(id.map(|id| (headers::MESSAGE_ID, id.into())));
        }
        added.extend([
            (names::GROUP, self.subscription.group.clone()),
            (names::TOPIC, self.source_name.into()),
            (names::PARTITION, self.source.partition.to_string()),
            (names::OFFSET, message.offset.to_string()),
            (names::TIMESTAMP_MS, message.timestamp_ms.to_string()),
            (names::FIRST_SEEN_MS, history.first_seen_ms.to_string()),
            (names::ATTEMPTS, history.attempts.to_string()),
            (names::REDRIVES, history.redrives.to_string()),
            (names::SEQUENCE, sequence.to_string()),
        ]);
        let last = history.last_failure();
        added.extend(last.map(|failure| (names::ERROR_CLASS, failure.class.name().into())));
        for FailedAttempt {
            attempt,
            at_ms,
            class,
            error,
        } in &history.failures
        {
            added.push((
                names::FAILURE,
                format!("{attempt} {at_ms} {} {error}", class.name()),
            ));
        }
        added.extend(omits_content.then(|| (names::CONTENT_OMITTED, String::new())));
        // Consumers may compare these texts, so they are exactly Kafka's.
        let cause = match last.map(|failure| failure.class) {
            Some(ErrorClass::Permanent) => "Offset rejected by client.",
            _ => "Offset delivery count exceeded the threshold.",
        };
        added.extend([
            (names::KAFKA_TOPIC, self.source_name.into()),
            (names::KAFKA_PARTITION, self.source.partition.to_string()),
            (names::KAFKA_OFFSET, message.offset.to_string()),
            (names::KAFKA_GROUP, self.subscription.group.clone()),
            (names::KAFKA_DELIVERY_COUNT, history.attempts.to_string()),
            (names::KAFKA_MESSAGE, cause.into()),
        ]);
        let content = if omits_content { &empty } else { message };
        let mac = mac(
            self.subscription.secret,
            content,
            content.headers_with(&added),
        );
        added.push((names::MAC, mac.to_string()));
        let set = added
            .iter()
            .filter(|(name, _)| *name != headers::MESSAGE_ID);
        assert!(
            set.count() <= DEAD_LETTER_SET_MAX,
            "too many dead-letter headers"
        );
        let failed_ms = last
            .and_then(|failure| i64::try_from(failure.at_ms).ok())
            .unwrap_or(0);
        let key = content.key.as_deref();
        let value = content.value.as_deref();
        builder
            .append_with(failed_ms, key, value, content.headers_with(&added))
            .is_ok()
    }
}
