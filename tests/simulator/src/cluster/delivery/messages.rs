//! Generates source messages, and decodes them from source batches, deliveries and dead letters.

use std::collections::BTreeMap;
use std::str::FromStr;

use bytes::Bytes;
use corelog_batch::headers::{self, dead_letter};
use corelog_batch::{BatchBuilder, BatchOptions, Codec, HeaderRef};
use corelog_delivery_checker::{Cause, Content, FORWARDING, Message, Received};
use corelog_engine::batch_validation::{BatchValidator, Progress, PublishRules};
use corelog_engine::ids::PartitionId;
use corelog_engine::share::LeasedRange;

use crate::batches::{self, GeneratedBatch, ProducerSequence};
use crate::cluster::broker::WALL_BASE_MS;
use crate::cluster::combined::SOURCE_TOPIC;
use crate::cluster::world::World;
use crate::violation::{CheckResult, Violation, ensure};

/// The number of further keys that a producer tries if none of those in use belongs to its partition.
const SPARE_KEYS: u64 = 64;

impl World {
    /// Builds a batch whose keys belong to `target`. A value starts with the way in which the message fails, and
    /// is unique. A tombstone has a unique header instead.
    pub(in crate::cluster) fn build_messages(
        &mut self,
        target: PartitionId,
        producer_sequence: Option<ProducerSequence>,
        transactional: bool,
    ) -> GeneratedBatch {
        let tag = self.ledger.next_tag();
        let is_owned = self.key_filter(target);
        let wall_ms = self.true_time().0;
        // Records of the liveness phase must not supersede a value that a replica wrongly has.
        let is_probe = self.in_liveness_phase && self.ledger.is_compacted(target);
        let prefix = if is_probe { "probe" } else { "key" };
        let plan = &self.plan.messages;
        let rng = &mut self.rng;
        let oldest = if is_probe {
            0
        } else {
            tag.checked_div(plan.batches_per_key).unwrap_or(0)
        };
        let codec = rng.pick(&[Codec::None, Codec::None, Codec::None, Codec::Lz4]);
        // The receiving core decompresses the batches of a topic with a deduplication window.
        let codec = if plan.repeated_one_in > 0 {
            Codec::None
        } else {
            codec
        };
        let mut builder = BatchBuilder::new(BatchOptions {
            transactional,
            ..batches::options(codec, producer_sequence)
        });
        let mut timestamps = Vec::new();
        for index in 0..rng.pick(&[1, 1, 2, 3, 8]) {
            let is_hot = rng.below(100) < plan.hot_key_percent || is_probe;
            let first = if is_hot { 0 } else { rng.below(plan.keys) };
            let numbers = (first..plan.keys)
                .chain(0..first)
                .chain(plan.keys..plan.keys + SPARE_KEYS);
            let mut keys = numbers.map(|number| format!("{prefix}-{}", oldest + number));
            let is_keyless = rng.one_in(plan.keyless_one_in);
            let key = if is_keyless {
                None
            } else {
                keys.find(|key| is_owned(key))
            };
            let failure = if rng.one_in(plan.poison_one_in) {
                rng.pick(&["transient", "permanent", "permanent", "lease_expired"])
            } else {
                "none"
            };
            let id = format!("{tag}-{index}");
            let value = format!("{failure} {id} {}", ".".repeat(rng.skewed(1_000) as usize));
            let is_tombstone = key.is_some() && rng.one_in(plan.tombstone_one_in);
            let due_ms = (wall_ms + rng.skewed(4_000)).to_string();
            // A batch of the liveness phase must show that its partition can append.
            let may_repeat = !self.in_liveness_phase || index > 0;
            let repeated_id = (key.as_ref())
                .filter(|_| may_repeat && rng.one_in(plan.repeated_one_in))
                .map(|key| format!("{key}/{}", rng.below(2 + tag / 16)));
            let mut headers = vec![
                (if is_tombstone { 1 } else { 2 }, "trace", &id),
                match &repeated_id {
                    Some(id) => (1, headers::MESSAGE_ID, id),
                    None => (2, headers::MESSAGE_ID, &id),
                },
                (plan.delayed_one_in, headers::DELIVER_AT, &due_ms),
            ];
            headers.retain(|(one_in, ..)| rng.one_in(*one_in));
            let headers = headers.iter().map(|(_, name, value)| HeaderRef {
                key: name.as_bytes(),
                value: Some(value.as_bytes()),
            });
            let timestamp = (wall_ms - rng.below(100)) as i64;
            let key = key.as_deref().map(str::as_bytes);
            let value = (!is_tombstone).then_some(value.as_bytes());
            let added = builder.append_with(timestamp, key, value, headers);
            assert!(added.is_ok(), "{added:?}");
            timestamps.push(timestamp);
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
        .find(|header| header.0 == super::SUMMARY_HEADER);
    Cause::parse(
        summary
            .map_or(&content.value, |header| &header.1)
            .split(' ')
            .next()?,
    )
}

/// A decoded record.
#[derive(Debug)]
pub(super) struct Record {
    pub offset: u64,
    pub is_tombstone: bool,
    timestamp_ms: u64,
    content: Content,
    headers: BTreeMap<String, String>,
}

/// Decodes all batches in `bytes`, except for markers.
pub(super) fn decode(bytes: &Bytes) -> Result<Vec<Record>, Violation> {
    let invalid = |error| Violation::new("fetched batches are valid", format!("{error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut records = Vec::new();
    for batch in corelog_batch::batches(bytes.clone()) {
        let (header, batch) = batch.map_err(invalid)?;
        corelog_batch::verify_stored_batch(&batch).map_err(invalid)?;
        if header.attributes.is_control() {
            continue;
        }
        let body = corelog_batch::decompress(&batch, 1 << 20).map_err(invalid)?;
        for record in corelog_batch::record_refs(&header, &body) {
            let record = record.map_err(invalid)?;
            let all = record.headers.clone();
            let all = all.map(|header| (text(header.key), text(header.value.unwrap_or_default())));
            let own = all
                .clone()
                .filter(|(name, _)| !name.starts_with("corelog.") && !name.starts_with("__dlq."));
            records.push(Record {
                offset: record.offset(&header) as u64,
                is_tombstone: record.value.is_none(),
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

    /// Whether its producer delayed it by more than a second.
    pub fn is_delayed(&self) -> bool {
        self.header::<u64>(headers::DELIVER_AT) > Some(self.timestamp_ms + 1_000)
    }

    /// Checks that a worker can publish the record with all its headers, and that the copy has no history.
    pub fn check_forwarding(&self) -> CheckResult {
        let mut builder = batches::builder(Codec::None, None);
        let own = self
            .content
            .headers
            .iter()
            .map(|(name, value)| (name, value));
        let added = self
            .headers
            .iter()
            .filter(|(name, _)| name.starts_with("corelog."));
        let all = own.chain(added).map(|(name, value)| HeaderRef {
            key: name.as_bytes(),
            value: Some(value.as_bytes()),
        });
        let key = self.content.key.as_deref().map(str::as_bytes);
        let added = builder.append_with(0, key, Some(self.content.value.as_bytes()), all);
        assert!(added.is_ok(), "{added:?}");
        let bytes = builder
            .build()
            .unwrap_or_else(|error| unreachable!("{error}"));
        let mut validator = BatchValidator::new(bytes.freeze(), PublishRules::PERMISSIVE);
        let stored = loop {
            match validator.step(1 << 20) {
                Ok(Progress::More) => {}
                Ok(Progress::Done(verified)) => break decode(verified.bytes())?,
                Err(error) => {
                    return ensure(false, FORWARDING, || format!("{error:?} for {self:?}"));
                }
            }
        };
        let is_plain = stored.iter().all(|copy| {
            copy.content == self.content
                && !copy.headers.contains_key(headers::ATTEMPT)
                && copy.version().is_none()
        });
        ensure(is_plain, FORWARDING, || {
            format!("{self:?} is stored as {stored:?}")
        })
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
                .and_then(|class| Cause::parse(class)),
        })
    }

    /// Returns the group, the source partition and the message, unless a header is invalid.
    pub fn to_dead_letter(&self) -> Option<(String, usize, Received)> {
        self.headers
            .get(dead_letter::TOPIC)
            .filter(|topic| *topic == SOURCE_TOPIC)?;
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
