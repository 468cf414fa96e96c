//! The record headers that corelog defines. Numbers are decimal text, and times are milliseconds
//! since the Unix epoch.
//!
//! A share group sets the *delivery headers* when it re-encodes a record. A broker removes them from a
//! publish ([`without_forwarded`]).
//!
//! Invariants:
//!
//! 1. A record is stored only if it passes [`check`], so each name in this module, other than those
//!    of [`dead_letter`], occurs at most once.
//! 2. Readers do not rely on that. Every value is therefore read with [`last`], and
//!    every record is re-encoded with [`without_repeats`], which keeps the same value.
//! 3. The headers of this module do not count toward [`APPLICATION_HEADERS_MAX`], so a broker or a
//!    mirror can add them to any accepted record.

use std::borrow::Cow;
use std::str::FromStr;

use crate::error::RecordError;
use crate::header_ref::HeaderRef;

pub use crate::limits::{APPLICATION_HEADERS_MAX, DEAD_LETTER_HEADERS_MAX};

/// The most headers of a record that passes [`check`].
pub const HEADERS_MAX: usize = APPLICATION_HEADERS_MAX + DEAD_LETTER_HEADERS_MAX + UNIQUE_COUNT;

/// The headers that describe a message.
const MESSAGE_HEADERS: [&str; 4] = [MESSAGE_ID, DELIVER_AT, UPLOAD_ID, OBJECT];
/// The headers that describe one delivery of a message.
const DELIVERY_HEADERS: [&str; 6] = [
    ATTEMPT,
    FIRST_SEEN_MS,
    LAST_ERROR,
    LAST_ERROR_CLASS,
    REDRIVES,
    VERSION,
];
const UNIQUE_COUNT: usize = MESSAGE_HEADERS.len() + DELIVERY_HEADERS.len();

/// The id of a message, which retries, dead letters and redrives keep.
pub const MESSAGE_ID: &str = "corelog.message-id";
/// The first digits of a [`generated_message_id`].
const GENERATED_ID_PREFIX: &str = "c0e1061d";
/// The time before which share groups do not deliver the message.
pub const DELIVER_AT: &str = "corelog.deliver-at";
/// Set by a producer: the milliseconds for which share groups do not deliver the message. The broker stores [`DELIVER_AT`]
/// instead, so the producer's clock does not matter.
pub const DELAY_MS: &str = "corelog.delay-ms";

/// Set by a producer on a record without a value, to publish an uploaded payload ([`crate::payload`]).
pub const UPLOAD_ID: &str = "corelog.upload-id";
/// Set by the broker on a record whose payload is in object storage ([`crate::payload`]).
pub const OBJECT: &str = "corelog.object";

/// Delivery header: the attempt, from 1. The count continues after a redrive.
pub const ATTEMPT: &str = "corelog.attempt";
/// Delivery header: the time of the first delivery.
pub const FIRST_SEEN_MS: &str = "corelog.first-seen-ms";
/// Delivery header: the error text of the previous attempt.
pub const LAST_ERROR: &str = "corelog.last-error";
/// Delivery header: `transient`, `permanent` or `lease_expired`.
pub const LAST_ERROR_CLASS: &str = "corelog.last-error-class";
/// Delivery header: the number of redrives, if there were any.
pub const REDRIVES: &str = "corelog.redrives";
/// Delivery header under `corelog.order=version`: `{slot epoch}:{source offset}`.
pub const VERSION: &str = "corelog.version";

/// The headers that follow the message's own headers in a dead letter, in this order.
pub mod dead_letter {
    /// The group in which the message failed.
    pub const GROUP: &str = "corelog.dlq.group";
    /// The source topic.
    pub const TOPIC: &str = "corelog.dlq.topic";
    /// The source partition.
    pub const PARTITION: &str = "corelog.dlq.partition";
    /// The source offset.
    pub const OFFSET: &str = "corelog.dlq.offset";
    /// The timestamp of the source record.
    pub const TIMESTAMP_MS: &str = "corelog.dlq.timestamp-ms";
    /// The time of the first delivery.
    pub const FIRST_SEEN_MS: &str = "corelog.dlq.first-seen-ms";
    /// The number of failed attempts.
    pub const ATTEMPTS: &str = "corelog.dlq.attempts";
    /// The number of earlier redrives.
    pub const REDRIVES: &str = "corelog.dlq.redrives";
    /// Numbers the dead letters of one group and source partition.
    pub const SEQUENCE: &str = "corelog.dlq.sequence";
    /// The class of the last error.
    pub const ERROR_CLASS: &str = "corelog.dlq.error-class";
    /// One header per recorded failure, oldest first: `{attempt} {time} {class} {error text}`.
    pub const FAILURE: &str = "corelog.dlq.failure";
    /// Present if the key, value and headers were omitted because no batch can hold them.
    pub const CONTENT_OMITTED: &str = "corelog.dlq.content-omitted";
    /// KIP-1191: the same as [`TOPIC`].
    pub const KAFKA_TOPIC: &str = "__dlq.errors.topic";
    /// KIP-1191: the same as [`PARTITION`].
    pub const KAFKA_PARTITION: &str = "__dlq.errors.partition";
    /// KIP-1191: the same as [`OFFSET`].
    pub const KAFKA_OFFSET: &str = "__dlq.errors.offset";
    /// KIP-1191: the same as [`GROUP`].
    pub const KAFKA_GROUP: &str = "__dlq.errors.group";
    /// KIP-1191: the same as [`ATTEMPTS`].
    pub const KAFKA_DELIVERY_COUNT: &str = "__dlq.errors.delivery.count";
    /// KIP-1191: whether the message was rejected or has used up its deliveries.
    pub const KAFKA_MESSAGE: &str = "__dlq.errors.message";
    /// Authenticates the key, the value and all preceding headers.
    pub const MAC: &str = "corelog.dlq.mac";
}

/// Whether `name` is a delivery header.
pub fn is_delivery_header(name: &[u8]) -> bool {
    DELIVERY_HEADERS
        .iter()
        .any(|known| known.as_bytes() == name)
}

/// Returns a function that tells whether a name is that of a [`dead_letter`] header. Call it with the names of
/// one record, in order.
///
/// A name of KIP-1191 is one only between [`dead_letter::GROUP`] and [`dead_letter::MAC`]. Elsewhere it belongs
/// to the application, as in a dead letter that was copied from Kafka.
pub fn dead_letter_matcher() -> impl FnMut(&[u8]) -> bool + Clone {
    let mut is_in_set = false;
    move |name: &[u8]| {
        if name == dead_letter::GROUP.as_bytes() {
            is_in_set = true;
        } else if name == dead_letter::MAC.as_bytes() {
            is_in_set = false;
        }
        has_dead_letter_prefix(name) || (is_in_set && name.starts_with(b"__dlq.errors."))
    }
}

fn has_dead_letter_prefix(name: &[u8]) -> bool {
    name.starts_with(b"corelog.dlq.")
}

/// Whether only a broker may set `name`: [`OBJECT`], a delivery header or a `corelog.dlq.` header.
pub fn is_reserved(name: &[u8]) -> bool {
    name.starts_with(b"corelog.")
        && (name == OBJECT.as_bytes() || has_dead_letter_prefix(name) || is_delivery_header(name))
}

/// The headers without the history that a share group or a dead letter added to a record that is now published again.
///
/// [`OBJECT`] is kept, because its removal depends on the value of the record.
pub fn without_forwarded<'a>(
    headers: impl Iterator<Item = HeaderRef<'a>> + Clone,
) -> impl Iterator<Item = HeaderRef<'a>> + Clone {
    let mut is_dead_letter_header = dead_letter_matcher();
    headers
        .filter(move |header| !is_delivery_header(header.key) && !is_dead_letter_header(header.key))
}

/// Whether this is a [`MESSAGE_ID`] that no application has chosen: a [`generated_message_id`] or a [`derived_message_id`].
///
/// Such an id names one record. Stream processors copy the headers of an input to all its outputs, which would then count as
/// duplicates of each other, so it is removed from the headers that an application publishes.
#[inline]
pub fn is_generated_id(header: HeaderRef<'_>) -> bool {
    header.key == MESSAGE_ID.as_bytes()
        && header.value.is_some_and(|id| match id.get(32) {
            None => id.len() == 32 && id.starts_with(GENERATED_ID_PREFIX.as_bytes()),
            Some(separator) => *separator == b'-' && is_derived_message_id(id),
        })
}

/// The id that a publisher gives to its message `number`, counted from a random `seed`. It is written as 32 hex digits, of
/// which the first 8 are fixed.
#[inline]
pub const fn generated_message_id(seed: u128, number: u64) -> u128 {
    const PREFIX: u128 = match u128::from_str_radix(GENERATED_ID_PREFIX, 16) {
        Ok(prefix) => prefix << 96,
        Err(_) => unreachable!(),
    };
    PREFIX | (seed.wrapping_add(number as u128) & (u128::MAX >> 32))
}

/// The names that occur at most once in a record.
fn unique_names() -> impl Iterator<Item = &'static str> + Clone {
    MESSAGE_HEADERS.into_iter().chain(DELIVERY_HEADERS)
}

fn find_unique(name: &[u8]) -> Option<(usize, &'static str)> {
    if !name.starts_with(b"corelog.") {
        return None;
    }
    let mut names = unique_names().enumerate();
    names.find(|(_, unique)| unique.as_bytes() == name)
}

fn unique_index(name: &[u8]) -> Option<usize> {
    find_unique(name).map(|(index, _)| index)
}

/// Checks the headers of a record that is about to be stored. Stops at the first violation.
///
/// # Errors
///
/// [`RecordError::RepeatedHeader`] or [`RecordError::TooManyHeaders`].
pub fn check<'a>(headers: impl IntoIterator<Item = HeaderRef<'a>>) -> Result<(), RecordError> {
    let mut is_present = [false; UNIQUE_COUNT];
    let mut application_headers = 0;
    let mut dead_letter_headers = 0;
    let mut is_dead_letter_header = dead_letter_matcher();
    for header in headers {
        if let Some((index, name)) = find_unique(header.key) {
            if std::mem::replace(&mut is_present[index], true) {
                return Err(RecordError::RepeatedHeader(name));
            }
        } else if is_dead_letter_header(header.key) {
            dead_letter_headers += 1;
        } else {
            application_headers += 1;
        }
        if application_headers > APPLICATION_HEADERS_MAX
            || dead_letter_headers > DEAD_LETTER_HEADERS_MAX
        {
            return Err(RecordError::TooManyHeaders);
        }
    }
    Ok(())
}

/// The headers without the earlier occurrences of each name that must be unique (invariant 2).
pub fn without_repeats<'a>(
    headers: impl Iterator<Item = HeaderRef<'a>> + Clone,
) -> impl Iterator<Item = HeaderRef<'a>> + Clone {
    let mut remaining = [0_usize; UNIQUE_COUNT];
    for index in headers
        .clone()
        .filter_map(|header| unique_index(header.key))
    {
        remaining[index] += 1;
    }
    headers.filter(move |header| {
        unique_index(header.key).is_none_or(|index| {
            remaining[index] -= 1;
            remaining[index] == 0
        })
    })
}

/// The end of the [`DELAY_MS`] of a record that arrives at `received_ms`. `u64::MAX` if the header is malformed.
pub fn delay_end_ms<'a>(
    headers: impl Iterator<Item = HeaderRef<'a>>,
    received_ms: u64,
) -> Option<u64> {
    let delay = headers.filter(|header| header.key == DELAY_MS.as_bytes());
    let delay_ms = delay.last()?.value.and_then(number).unwrap_or(u64::MAX);
    Some(received_ms.saturating_add(delay_ms))
}

/// The delivery time of a record that arrives at `received_ms`: 0 without a delay, and `u64::MAX` if a header is malformed.
pub fn delivery_time_ms<'a>(
    headers: impl Iterator<Item = HeaderRef<'a>> + Clone,
    received_ms: u64,
) -> u64 {
    let absolute = (headers.clone())
        .filter(|header| header.key == DELIVER_AT.as_bytes())
        .map(|header| header.value.and_then(number).unwrap_or(u64::MAX));
    (delay_end_ms(headers, received_ms).or_else(|| absolute.max())).unwrap_or(0)
}

/// The id in the [`MESSAGE_ID`] header. A value that is null or not UTF-8 is not an id.
pub fn message_id<'a>(headers: impl IntoIterator<Item = HeaderRef<'a>>) -> Option<&'a str> {
    str::from_utf8(last(headers, MESSAGE_ID)?).ok()
}

/// The id of a message without a [`MESSAGE_ID`] header: `{topic id in hex}-{partition}-{offset}`.
pub fn derived_message_id(topic_id: &[u8; 16], partition: u32, offset: u64) -> String {
    format!(
        "{:032x}-{partition}-{offset}",
        u128::from_be_bytes(*topic_id)
    )
}

/// The inverse of [`derived_message_id`].
pub fn parse_derived_message_id(id: &str) -> Option<([u8; 16], u32, u64)> {
    let mut fields = id.splitn(3, '-');
    let topic_id = u128::from_str_radix(fields.next()?, 16).ok()?.to_be_bytes();
    let partition = fields.next()?.parse().ok()?;
    let offset = fields.next()?.parse().ok()?;
    (derived_message_id(&topic_id, partition, offset) == id)
        .then_some((topic_id, partition, offset))
}

/// The id under which every kind of read shows a record: its [`message_id`], or else the [`derived_message_id`].
pub fn stable_message_id<'a>(
    headers: impl IntoIterator<Item = HeaderRef<'a>>,
    topic_id: &[u8; 16],
    partition: u32,
    offset: u64,
) -> Cow<'a, str> {
    match message_id(headers) {
        Some(id) => id.into(),
        None => derived_message_id(topic_id, partition, offset).into(),
    }
}

fn is_derived_message_id(id: &[u8]) -> bool {
    let mut fields = id.splitn(3, |byte| *byte == b'-');
    let is_topic_id = |field: &[u8]| field.len() == 32 && field.iter().all(u8::is_ascii_hexdigit);
    fields.next().is_some_and(is_topic_id)
        && fields.next().and_then(number::<u32>).is_some()
        && fields.next().and_then(number::<u64>).is_some()
}

/// The value of the last header with this name.
pub fn last<'a>(headers: impl IntoIterator<Item = HeaderRef<'a>>, name: &str) -> Option<&'a [u8]> {
    let matching = headers
        .into_iter()
        .filter(|header| header.key == name.as_bytes());
    matching.last()?.value
}

/// Parses a decimal header value.
pub fn number<T: FromStr>(value: &[u8]) -> Option<T> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// Parses a [`VERSION`] into the slot epoch and the source offset.
pub fn parse_version(value: &[u8]) -> Option<(u32, u64)> {
    let (epoch, offset) = str::from_utf8(value).ok()?.split_once(':')?;
    Some((epoch.parse().ok()?, offset.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    fn header<'a>(name: &'a str, value: &'a str) -> HeaderRef<'a> {
        HeaderRef {
            key: name.as_bytes(),
            value: Some(value.as_bytes()),
        }
    }

    #[test]
    fn limit_leaves_room_for_every_header_of_the_broker() {
        let own = repeat_n(header("trace", ""), APPLICATION_HEADERS_MAX);
        let failures = repeat_n(header(dead_letter::FAILURE, ""), DEAD_LETTER_HEADERS_MAX);
        let full = own
            .chain(failures)
            .chain(unique_names().map(|name| header(name, "")));
        assert_eq!(full.clone().count(), HEADERS_MAX);
        assert_eq!(check(full.clone()), Ok(()));
        for name in ["", "corelog.unknown", dead_letter::MAC] {
            let headers = full.clone().chain([header(name, "")]);
            assert_eq!(check(headers), Err(RecordError::TooManyHeaders));
        }
    }

    #[test]
    fn kafka_names_belong_to_the_broker_only_within_its_set() {
        let own = header(dead_letter::KAFKA_TOPIC, "own");
        let set = [
            header(dead_letter::GROUP, ""),
            header(dead_letter::KAFKA_TOPIC, "added"),
            header(dead_letter::MAC, ""),
        ];
        let forwarded = [own].into_iter().chain(set).chain([own]);
        assert!(without_forwarded(forwarded).eq([own, own]));

        let full = repeat_n(own, APPLICATION_HEADERS_MAX).chain(set);
        assert_eq!(check(full.clone()), Ok(()));
        assert_eq!(check(full.chain([own])), Err(RecordError::TooManyHeaders));
    }

    #[test]
    fn only_ids_of_corelog_count_as_generated() {
        let is_generated = |id: &str| is_generated_id(header(MESSAGE_ID, id));
        let derived = derived_message_id(&[7; 16], 0, 9);
        assert!(is_generated(&derived));
        assert!(!is_generated(&format!("{derived}-hat")));
        for seed in [0, u128::MAX] {
            let id = format!("{:032x}", generated_message_id(seed, 1));
            assert!(is_generated(&id));
            assert!(!is_generated_id(header("parent", &id)));
            for chosen in [format!("{id}-1"), format!("1-{id}"), format!("{seed:032x}")] {
                assert!(!is_generated(&chosen), "{chosen}");
            }
        }
    }

    #[test]
    fn repeated_name_is_rejected_and_its_last_value_is_read() {
        for name in unique_names() {
            let other = header("a", "");
            let headers = [
                header(name, "forged"),
                other,
                header(name, "checked"),
                other,
            ];
            assert_eq!(check(headers), Err(RecordError::RepeatedHeader(name)));
            assert_eq!(last(headers, name), Some(&b"checked"[..]));
            assert!(without_repeats(headers.into_iter()).eq(headers[1..].iter().copied()));
        }
    }
}
