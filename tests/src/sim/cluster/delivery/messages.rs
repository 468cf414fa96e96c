//! Generates source messages, and decodes them from source batches, deliveries and dead letters.

use std::collections::BTreeMap;
use std::str::FromStr;

use bytes::Bytes;
use corelog_batch::headers::{self, dead_letter};
use corelog_batch::{Codec, HeaderRef};
use corelog_engine::share::LeasedRange;

use super::DeliveryPlan;
use crate::delivery::{Cause, Content, Message, Received};
use crate::sim::batches::{self, GeneratedBatch, ProducerSequence};
use crate::sim::cluster::broker::WALL_BASE_MS;
use crate::sim::rng::Rng;
use crate::sim::violation::Violation;

impl DeliveryPlan {
    /// Builds a batch whose values contain the unique `tag`. A value starts with the way in which the
    /// message fails. All keys satisfy `is_owned`.
    pub fn build_batch(
        &self,
        tag: u64,
        producer_sequence: Option<ProducerSequence>,
        wall_ms: u64,
        is_owned: impl Fn(&str) -> bool,
        rng: &mut Rng,
    ) -> GeneratedBatch {
        let codec = if rng.one_in(8) {
            Codec::Lz4
        } else {
            Codec::None
        };
        let mut builder = batches::builder(codec, producer_sequence);
        let timestamps = vec![wall_ms as i64; rng.pick(&[1, 1, 2, 3, 8])];
        for (index, timestamp) in timestamps.iter().enumerate() {
            let is_hot = rng.below(100) < self.hot_key_percent;
            let first = if is_hot { 0 } else { rng.below(self.keys) };
            let mut keys = (0..self.keys).map(|it| format!("key-{}", (first + it) % self.keys));
            let is_keyless = rng.one_in(self.keyless_one_in);
            let key = keys.find(|it| !is_keyless && is_owned(it));
            let key = key.as_deref().map(str::as_bytes);
            let failure = match rng.one_in(self.poison_one_in) {
                true => rng.pick(&["transient", "permanent", "permanent", "lease_expired"]),
                false => "none",
            };
            let id = format!("{tag}-{index}");
            let value = format!("{failure} {id} {}", ".".repeat(rng.skewed(1_000) as usize));
            let due_ms = (wall_ms + rng.skewed(4_000)).to_string();
            let mut headers = vec![
                (2, "trace", &id),
                (2, headers::MESSAGE_ID, &id),
                (self.delayed_one_in, headers::DELIVER_AT, &due_ms),
            ];
            headers.retain(|(one_in, ..)| rng.one_in(*one_in));
            let headers = headers.iter().map(|(_, name, value)| HeaderRef {
                key: name.as_bytes(),
                value: Some(value.as_bytes()),
            });
            let added = builder.append_with(*timestamp, key, Some(value.as_bytes()), headers);
            assert!(added.is_ok(), "{added:?}");
        }
        let bytes = builder
            .build()
            .unwrap_or_else(|error| unreachable!("{error}"))
            .freeze();
        GeneratedBatch {
            bytes,
            timestamps,
            producer_sequence,
        }
    }
}

/// The way in which a poison message fails.
pub(super) fn failure(content: &Content) -> Option<Cause> {
    let summary = content
        .headers
        .iter()
        .find(|it| it.0 == super::SUMMARY_HEADER);
    Cause::parse(
        summary
            .map_or(&content.value, |it| &it.1)
            .split(' ')
            .next()?,
    )
}

/// A decoded record.
#[derive(Debug)]
pub(super) struct Record {
    pub offset: u64,
    timestamp_ms: u64,
    content: Content,
    headers: BTreeMap<String, String>,
}

/// Decodes all batches in `bytes`.
pub(super) fn decode(bytes: &Bytes) -> Result<Vec<Record>, Violation> {
    let invalid = |error| Violation::new("fetched batches are valid", format!("{error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut records = Vec::new();
    for batch in corelog_batch::batches(bytes.clone()) {
        let (header, batch) = batch.map_err(invalid)?;
        corelog_batch::verify_stored_batch(&batch).map_err(invalid)?;
        let body = corelog_batch::decompress(&batch, 1 << 20).map_err(invalid)?;
        for record in corelog_batch::record_refs(&header, &body) {
            let record = record.map_err(invalid)?;
            let all = record.headers.clone();
            let all = all.map(|it| (text(it.key), text(it.value.unwrap_or_default())));
            let own = all
                .clone()
                .filter(|(name, _)| !name.starts_with("corelog."));
            records.push(Record {
                offset: record.offset(&header) as u64,
                timestamp_ms: record.timestamp_ms(&header) as u64,
                content: Content {
                    key: record.key.map(text),
                    value: text(record.value.unwrap_or_default()),
                    headers: own.collect(),
                },
                headers: all.collect(),
            });
        }
    }
    Ok(records)
}

impl Record {
    pub fn header<T: FromStr>(&self, name: &str) -> Option<T> {
        self.headers.get(name)?.parse().ok()
    }

    pub fn version(&self) -> Option<(u64, u64)> {
        let (epoch, offset) = self.headers.get(headers::VERSION)?.split_once(':')?;
        epoch.parse().ok().zip(offset.parse().ok())
    }

    pub fn to_message(&self) -> Message {
        let due_ms: u64 = self.header(headers::DELIVER_AT).unwrap_or(0);
        Message {
            id: self.header(headers::MESSAGE_ID),
            content: self.content.clone(),
            timestamp_ms: self.timestamp_ms,
            due_us: due_ms.saturating_sub(WALL_BASE_MS as u64) * 1_000,
        }
    }

    /// Returns `None` if the headers contradict the range.
    pub fn to_delivered(&self, range: &LeasedRange) -> Option<Received> {
        let first_seen_ms = self.header(headers::FIRST_SEEN_MS);
        let is_consistent = self.header(headers::ATTEMPT).unwrap_or(1) == range.attempt
            && (range.attempt == 1 || first_seen_ms == Some(range.first_seen_ms));
        is_consistent.then(|| Received {
            offset: self.offset,
            id: self.header(headers::MESSAGE_ID),
            content: self.content.clone(),
            attempt: range.attempt,
            redrives: self.header(headers::REDRIVES).unwrap_or(0),
            first_seen_ms: range.first_seen_ms,
            last_error: self
                .headers
                .get(headers::LAST_ERROR_CLASS)
                .and_then(|it| Cause::parse(it)),
        })
    }

    /// Returns the group, the source partition and the message, unless a header is invalid.
    pub fn to_dead_letter(&self) -> Option<(String, usize, Received)> {
        self.headers
            .get(dead_letter::TOPIC)
            .filter(|it| *it == super::SOURCE_TOPIC)?;
        let message = Received {
            offset: self.header(dead_letter::OFFSET)?,
            id: self.header(headers::MESSAGE_ID),
            content: self.content.clone(),
            attempt: self.header(dead_letter::ATTEMPTS)?,
            redrives: self.header(dead_letter::REDRIVES)?,
            first_seen_ms: self.header(dead_letter::FIRST_SEEN_MS)?,
            last_error: Some(Cause::parse(self.headers.get(dead_letter::ERROR_CLASS)?)?),
        };
        Some((
            self.header(dead_letter::GROUP)?,
            self.header(dead_letter::PARTITION)?,
            message,
        ))
    }
}
