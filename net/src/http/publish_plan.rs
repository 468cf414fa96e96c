//! Conversion of a publish request to record batches.
//!
//! Invariants:
//!
//! 1. Every message is either rejected or included in exactly one batch.
//! 2. Messages for the same partition keep their order, within and across batches.
//! 3. With a producer id, the records of a batch have consecutive sequence numbers, and no message
//!    is included after a rejected message for the same partition.
//! 4. No batch exceeds the topic's limit, measured as in the engine.
//!    The engine therefore never rejects a batch because of one oversized message.
//! 5. In an ordered topic, no message is included after a rejected message that it must follow.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use bytes::Bytes;
use corelog_api::Field;
use corelog_api::publish::PublishMessage;
use corelog_batch::headers::{
    DELIVER_AT, OBJECT, UPLOAD_ID, dead_letter_matcher, generated_message_id, is_reserved, number,
};
use corelog_batch::payload::PayloadRef;
use corelog_batch::{
    BatchBuilder, BatchOptions, BuildError, HeaderRef, RecordError, partition_for_key,
};
use corelog_engine::ids::{PartitionIndex, Producer, Sequence};
use corelog_engine::metadata::slots::KeyRouting;
use corelog_engine::producer::BatchStart;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::Contract;
use corelog_engine::time::Wall;

use super::body::{BytesFieldError, DecodedField, decode_bytes_field};
use super::limits::MESSAGE_ID_BYTES_MAX;
use super::problem::Problem;
use super::publish::{PublishBody, message_too_large};
use super::{MESSAGE_ID_HEADER, RESERVED_HEADER_PREFIX};

/// The size up to which a batch is filled, even if the topic allows larger ones. A larger message gets a batch of its own.
const FILLED_BYTES_MAX: usize = 8 << 20;

/// The topic configuration and broker state needed to build batches.
#[derive(Clone, Debug)]
pub struct PublishContext {
    /// The topic's partition count.
    pub partitions: NonZeroU32,
    /// How the topic places and checks keys, unless it only places them with murmur2.
    pub routing: Option<KeyRouting>,
    /// The topic's `corelog.order`.
    pub order: Contract,
    /// The topic's maximum batch size, in bytes.
    pub batch_bytes_max: usize,
    /// Whether every message must have a key, because the topic is compacted or has a deduplication window.
    pub requires_keys: bool,
    /// The current time, used for messages without a timestamp.
    pub now: Wall,
    /// Earliest and latest valid `created_at_ms`, inclusive.
    pub timestamp_range_ms: (i64, i64),
    /// The longest delay of a message, in milliseconds.
    pub delay_ms_max: u64,
    /// Selects the partition, modulo the partition count, for all messages with neither a key nor a
    /// partition. Incrementing it per request spreads the load.
    pub unkeyed_partition_seed: u32,
    /// A random value, from which the generated ids count.
    pub message_id_seed: u128,
}

/// The batches to append and the validation result of each message.
#[derive(Debug)]
pub struct PublishPlan {
    /// The batches to publish. Batches for the same partition must be published in this order.
    pub batches: Vec<PlannedBatch>,
    /// One entry per message, in request order.
    pub messages: Vec<PlannedMessage>,
}

/// One batch of one partition.
#[derive(Debug)]
pub struct PlannedBatch {
    /// The position of the destination topic among those of the request.
    pub topic: usize,
    /// The destination partition.
    pub partition: PartitionIndex,
    /// The uncompressed record batch, with no base offset assigned.
    pub bytes: Bytes,
    /// For each record, the index of its message in the request.
    pub messages: Vec<u32>,
}

/// One message of the request.
#[derive(Debug)]
pub struct PlannedMessage {
    /// The destination partition.
    pub partition: PartitionIndex,
    /// The supplied or generated message id.
    pub message_id: String,
    /// Whether the request supplied the id.
    pub has_explicit_id: bool,
    /// Its producer and sequence, if the request has a producer id.
    pub start: Option<BatchStart>,
    /// The error, if the message was rejected.
    pub rejection: Option<DetailedRejection>,
}

/// Builds the record batches for a publish request.
///
/// # Errors
///
/// 400 for a malformed request; see [`super::publish`].
pub fn plan_publish(
    body: &PublishBody<'_>,
    context: &PublishContext,
) -> Result<PublishPlan, Problem> {
    if body.request.messages.is_empty() {
        return Err(Problem::invalid("messages must not be empty"));
    }
    if body
        .request
        .messages
        .iter()
        .any(|message| message.topic.is_some())
    {
        return Err(Problem::invalid(
            "a message has a topic only in a transaction; here the path names the topic",
        ));
    }
    let messages = entries(body, context);
    plan_messages(messages, body.producer()?)
}

impl PublishPlan {
    /// Plans the messages of the `rejected` batches again, with a `context` that may have a newer slot table. Appends the
    /// new batches. The caller removes the old ones.
    ///
    /// # Errors
    /// As for [`plan_publish`], whose `body` this must be.
    pub fn replan(
        &mut self,
        rejected: &[PlannedBatch],
        body: &PublishBody<'_>,
        context: &PublishContext,
    ) -> Result<(), Problem> {
        let indexes =
            BTreeSet::from_iter(rejected.iter().flat_map(|batch| &batch.messages).copied());
        let messages = (0..)
            .zip(entries(body, context))
            .filter(|(index, _)| indexes.contains(index));
        let plan = plan_indexed(messages, body.producer()?)?;
        self.batches.extend(plan.batches);
        for (index, message) in indexes.iter().zip(plan.messages) {
            self.messages[*index as usize] = message;
        }
        Ok(())
    }
}

/// A message of a request, with its destination.
pub(super) struct Entry<'m> {
    pub message: &'m PublishMessage<'m>,
    /// Replaces the payload fields of the message.
    pub raw_payload: Option<&'m [u8]>,
    /// The position of the topic in the request.
    pub topic: usize,
    pub context: &'m PublishContext,
}

fn entries<'m>(
    body: &'m PublishBody<'m>,
    context: &'m PublishContext,
) -> impl ExactSizeIterator<Item = Entry<'m>> {
    body.request.messages.iter().map(move |message| Entry {
        message,
        raw_payload: body.raw_payload,
        topic: 0,
        context,
    })
}

/// Builds the batches for the messages of a request.
pub(super) fn plan_messages<'m>(
    messages: impl ExactSizeIterator<Item = Entry<'m>>,
    producer: Option<Producer>,
) -> Result<PublishPlan, Problem> {
    plan_indexed((0..).zip(messages), producer)
}

fn plan_indexed<'m>(
    messages: impl Iterator<Item = (u32, Entry<'m>)>,
    producer: Option<Producer>,
) -> Result<PublishPlan, Problem> {
    let mut partitions = BTreeMap::new();
    let mut gaps = Gaps::default();
    let mut plan = PublishPlan {
        batches: Vec::new(),
        messages: Vec::with_capacity(messages.size_hint().0),
    };
    for (index, entry) in messages {
        let Entry { topic, context, .. } = entry;
        let record = decode_message(&entry, producer.is_some(), index)
            .map_err(|error| Problem::invalid(format!("message {index}: {error}")))?;
        let writer: &mut PartitionWriter = partitions.entry((topic, record.partition)).or_default();
        writer.topic = topic;
        // With a producer id, the gap in the sequence rejects the rest of the partition.
        let earlier = || gaps.check(topic, &record).filter(|_| !writer.has_gap);
        let rejection = match check_record(&record, context).or_else(earlier) {
            Some(rejection) => {
                writer.has_gap |= producer.is_some();
                Some(rejection)
            }
            None => writer.append(&record, index, producer, context, &mut plan.batches),
        };
        if rejection.is_some() {
            gaps.insert(topic, &record, context.order, index);
        }
        plan.messages.push(PlannedMessage {
            partition: PartitionIndex(record.partition),
            message_id: record.message_id.into_owned(),
            has_explicit_id: record.has_explicit_id,
            start: (producer.zip(record.sequence))
                .map(|(producer, sequence)| BatchStart { producer, sequence }),
            rejection,
        });
    }
    for ((_, partition), writer) in partitions {
        writer.finish(partition, &mut plan.batches);
    }
    Ok(plan)
}

/// The first rejected message of each key and partition whose order matters (invariant 5), by the position of its topic.
#[derive(Default)]
struct Gaps {
    keys: BTreeMap<usize, BTreeMap<Vec<u8>, u32>>,
    partitions: BTreeMap<(usize, u32), u32>,
}

impl Gaps {
    fn insert(&mut self, topic: usize, record: &Record<'_>, order: Contract, index: u32) {
        if order == Contract::PausePartition {
            let partition = (topic, record.partition);
            self.partitions.entry(partition).or_insert(index);
        }
        // Under `version`, a message that is published again would count as newer than its successors.
        if order != Contract::DeadLetter
            && let Some(key) = record.key.as_deref()
        {
            let keys = self.keys.entry(topic).or_default();
            keys.entry(key.to_vec()).or_insert(index);
        }
    }

    fn check(&self, topic: usize, record: &Record<'_>) -> Option<DetailedRejection> {
        let of_key = || self.keys.get(&topic)?.get(record.key.as_deref()?);
        let (shared, index) = match self.partitions.get(&(topic, record.partition)) {
            Some(index) => ("partition", index),
            None => ("key", of_key()?),
        };
        let detail = format!(
            "the topic is ordered, and message {index} of this {shared} was rejected; publish this one again after that one"
        );
        Some(DetailedRejection::new(
            Rejection::EarlierMessageFailed,
            detail,
        ))
    }
}

/// A decoded message.
struct Record<'m> {
    partition: u32,
    sequence: Option<Sequence>,
    created_at_ms: u64,
    delay_ms: u64,
    key: DecodedField<'m>,
    payload: DecodedField<'m>,
    headers: Vec<(&'m str, DecodedField<'m>)>,
    message_id: Cow<'m, str>,
    has_explicit_id: bool,
}

impl Record<'_> {
    /// Returns the size as measured by the engine: key, value, header names and header values.
    fn content_bytes(&self) -> usize {
        let length = |field: &DecodedField<'_>| field.as_deref().map_or(0, <[u8]>::len);
        let headers: usize = self
            .headers
            .iter()
            .map(|(name, value)| name.len() + length(value))
            .sum();
        let id = MESSAGE_ID_HEADER.len() + self.message_id.len();
        length(&self.key) + length(&self.payload) + headers + id
    }
}

fn decode_message<'m>(
    entry: &Entry<'m>,
    is_idempotent: bool,
    index: u32,
) -> Result<Record<'m>, String> {
    let Entry {
        message, context, ..
    } = *entry;
    let key = decode_field(
        &message.message_key,
        &message.message_key_base64,
        "message_key",
    )?;
    let payload = match entry.raw_payload {
        Some(payload) => DecodedField::Bytes(Cow::Borrowed(payload)),
        None => decode_field(&message.payload, &message.payload_base64, "payload")?,
    };
    let mut headers = Vec::with_capacity(message.headers.0.len());
    match (&message.upload_id, payload == DecodedField::Absent) {
        (Field::Absent, false) => {}
        (Field::Absent, true) => {
            return Err("payload, payload_base64 or upload_id is required; use a null payload for a tombstone".into());
        }
        (Field::Text(id), true) if PayloadRef::from_upload_id(id.0.as_bytes()).is_some() => {
            headers.push((UPLOAD_ID, DecodedField::Bytes(id.0.as_bytes().into())));
        }
        (_, true) => {
            return Err(
                "upload_id must be a value that POST /v1/topics/{topic}/uploads returned".into(),
            );
        }
        (_, false) => return Err("upload_id and a payload are mutually exclusive".into()),
    }
    let mut forwarded_deliver_at_ms = None;
    let mut is_dead_letter_header = dead_letter_matcher();
    for header in &message.headers.0 {
        let name = header.name.0.as_ref();
        let value = decode_field(&header.value, &header.value_base64, "value")?;
        if is_dead_letter_header(name.as_bytes()) {
            continue;
        }
        if name == DELIVER_AT {
            let time_ms = value.as_deref().and_then(number::<u64>);
            forwarded_deliver_at_ms =
                Some(time_ms.ok_or("corelog.deliver-at must be a Unix time in milliseconds")?);
        } else if name == OBJECT {
            let reference = value.as_deref().and_then(PayloadRef::from_upload_id);
            if payload != DecodedField::Absent
                && reference.is_some_and(|reference| reference.is_only_content(payload.as_deref()))
            {
                return Err(RecordError::ForwardedReference.to_string());
            }
        } else if !name.starts_with(RESERVED_HEADER_PREFIX) {
            headers.push((name, value));
        } else if !is_reserved(name.as_bytes()) {
            return Err(format!(
                "header names that start with `{RESERVED_HEADER_PREFIX}` are reserved for the broker"
            ));
        }
    }
    let deliver_at_ms = match (message.delay_ms, message.deliver_at_ms) {
        (Some(_), Some(_)) => {
            return Err("delay_ms and deliver_at_ms are mutually exclusive".into());
        }
        (Some(delay_ms), None) => Some(context.now.0.saturating_add(delay_ms)),
        (None, time_ms) => time_ms.or(forwarded_deliver_at_ms),
    };
    if let Some(time_ms) = deliver_at_ms {
        headers.push((
            DELIVER_AT,
            DecodedField::Bytes(time_ms.to_string().into_bytes().into()),
        ));
    }
    let sequence = match (is_idempotent, message.sequence) {
        (true, Some(sequence)) if sequence <= i32::MAX as u32 => Some(Sequence(sequence)),
        (true, Some(_)) => return Err("sequence must be between 0 and 2^31 - 1".into()),
        (true, None) => return Err("sequence is required when producer_id is set".into()),
        (false, Some(_)) => return Err("sequence requires a producer_id".into()),
        (false, None) => None,
    };
    let partition = match (message.partition, key.as_deref()) {
        (Some(partition), _) => partition,
        (None, _) if is_idempotent => {
            return Err("partition is required when producer_id is set".into());
        }
        (None, Some(key)) => match &context.routing {
            Some(routing) => routing.table.partition_of(key),
            None => partition_for_key(key, context.partitions),
        },
        (None, None) => context.unkeyed_partition_seed % context.partitions,
    };
    let (message_id, has_explicit_id) = match &message.message_id {
        Field::Text(id) if id.0.is_empty() || id.0.len() > MESSAGE_ID_BYTES_MAX => {
            return Err(format!(
                "message_id must be 1 to {MESSAGE_ID_BYTES_MAX} bytes long"
            ));
        }
        Field::Text(id) => (Cow::Borrowed(id.0.as_ref()), true),
        Field::Absent | Field::Null => {
            let id = generated_message_id(context.message_id_seed, index.into());
            (Cow::Owned(format!("{id:032x}")), false)
        }
    };
    Ok(Record {
        partition,
        sequence,
        created_at_ms: message.created_at_ms.unwrap_or(context.now.0),
        delay_ms: deliver_at_ms.unwrap_or(0).saturating_sub(context.now.0),
        key,
        payload,
        headers,
        message_id,
        has_explicit_id,
    })
}

pub(super) fn decode_field<'f>(
    plain: &'f Field<'_>,
    base64: &'f Field<'_>,
    name: &str,
) -> Result<DecodedField<'f>, String> {
    decode_bytes_field(plain, base64).map_err(|error| match error {
        BytesFieldError::BothPresent => format!("{name} and {name}_base64 are mutually exclusive"),
        BytesFieldError::InvalidBase64 => {
            format!("{name}_base64 is not valid base64 (RFC 4648, section 4)")
        }
    })
}

/// Returns a rejection if the record's partition, key, delay or timestamp is invalid.
fn check_record(record: &Record<'_>, context: &PublishContext) -> Option<DetailedRejection> {
    let rejection = |rejection, detail| Some(DetailedRejection { rejection, detail });
    if record.partition >= context.partitions.get() {
        return rejection(
            Rejection::UnknownTopicOrPartition,
            format!(
                "partition must be between 0 and {}",
                context.partitions.get() - 1
            ),
        );
    }
    // With a sequence, the message may be the retry of one that was stored before its key moved.
    if let (Some(routing), Some(key), None) =
        (&context.routing, record.key.as_deref(), record.sequence)
        && !routing.permits(key, record.partition)
    {
        let owner = routing.table.partition_of(key);
        let detail = format!("the key belongs to partition {owner}; omit partition");
        return rejection(Rejection::WrongPartition, detail);
    }
    if context.requires_keys && record.key.as_deref().is_none() {
        let detail =
            "message_key is required, because the topic is compacted or has a deduplication window";
        return rejection(Rejection::InvalidRecord, detail.to_owned());
    }
    if record.delay_ms > context.delay_ms_max {
        return rejection(
            Rejection::InvalidDelay,
            format!(
                "the delay of {} ms exceeds the limit of {} ms, which is the lower of 30 days and \
                 90% of the topic's retention.ms; shorten the delay, or raise retention.ms",
                record.delay_ms, context.delay_ms_max
            ),
        );
    }
    let (earliest_ms, latest_ms) = context.timestamp_range_ms;
    if !i64::try_from(record.created_at_ms).is_ok_and(|ms| (earliest_ms..=latest_ms).contains(&ms))
    {
        return rejection(
            Rejection::InvalidTimestamp,
            format!(
                "created_at_ms {} is outside the currently accepted range of {} to {latest_ms}",
                record.created_at_ms,
                earliest_ms.max(0)
            ),
        );
    }
    None
}

/// Builds the batches for one partition.
#[derive(Default)]
struct PartitionWriter {
    topic: usize,
    open: Option<OpenBatch>,
    /// Whether a rejected message has left a gap in the producer's sequence numbers.
    has_gap: bool,
}

struct OpenBatch {
    builder: BatchBuilder,
    messages: Vec<u32>,
    next_sequence: Option<Sequence>,
}

impl PartitionWriter {
    fn append(
        &mut self,
        record: &Record<'_>,
        index: u32,
        producer: Option<Producer>,
        context: &PublishContext,
        batches: &mut Vec<PlannedBatch>,
    ) -> Option<DetailedRejection> {
        if self.has_gap {
            return Some(DetailedRejection {
                rejection: Rejection::OutOfOrderSequence(None),
                detail: "an earlier message for this partition was rejected".into(),
            });
        }
        let mut headers = Vec::with_capacity(record.headers.len() + 1);
        headers.extend(record.headers.iter().map(|(name, value)| HeaderRef {
            key: name.as_bytes(),
            value: value.as_deref(),
        }));
        headers.push(HeaderRef {
            key: MESSAGE_ID_HEADER.as_bytes(),
            value: Some(record.message_id.as_bytes()),
        });
        let timestamp_ms = i64::try_from(record.created_at_ms).unwrap_or(i64::MAX);
        let append_to = |builder: &mut BatchBuilder| {
            let key = record.key.as_deref();
            let payload = record.payload.as_deref();
            builder.append(timestamp_ms, key, payload, &headers)
        };
        if let Some(open) = &mut self.open
            && open.next_sequence == record.sequence
            && open.builder.bytes() + record.content_bytes() <= FILLED_BYTES_MAX
            && append_to(&mut open.builder).is_ok()
        {
            open.add(index);
            return None;
        }
        // Start a new batch: none is open, the open one is full, or the sequence is not
        // consecutive.
        let mut builder = BatchBuilder::new(batch_options(record, producer, context));
        if let Err(error) = append_to(&mut builder) {
            self.has_gap |= producer.is_some();
            return Some(build_error_to_rejection(error));
        }
        self.finish_open(record.partition, batches);
        let open = self.open.insert(OpenBatch {
            builder,
            messages: Vec::new(),
            next_sequence: record.sequence,
        });
        open.add(index);
        None
    }

    fn finish(mut self, partition: u32, batches: &mut Vec<PlannedBatch>) {
        self.finish_open(partition, batches);
    }

    fn finish_open(&mut self, partition: u32, batches: &mut Vec<PlannedBatch>) {
        let Some(open) = self.open.take() else {
            return;
        };
        let built = open.builder.build();
        // Building fails only for an empty batch or during compression.
        let Ok(bytes) = built else {
            unreachable!("failed to build a non-empty, uncompressed batch")
        };
        batches.push(PlannedBatch {
            topic: self.topic,
            partition: PartitionIndex(partition),
            bytes: bytes.freeze(),
            messages: open.messages,
        });
    }
}

impl OpenBatch {
    fn add(&mut self, index: u32) {
        self.messages.push(index);
        self.next_sequence = self.next_sequence.map(|sequence| sequence.plus(1));
    }
}

fn batch_options(
    record: &Record<'_>,
    producer: Option<Producer>,
    context: &PublishContext,
) -> BatchOptions {
    let options = BatchOptions {
        batch_bytes_max: context.batch_bytes_max,
        ..BatchOptions::default()
    };
    match (producer, record.sequence) {
        // All three values were range-checked during parsing.
        (Some(producer), Some(sequence)) => BatchOptions {
            producer_id: producer.id.get() as i64,
            producer_epoch: producer.epoch.get() as i16,
            base_sequence: sequence.get() as i32,
            ..options
        },
        _ => options,
    }
}

/// Converts the error from appending a record to an empty batch.
fn build_error_to_rejection(error: BuildError) -> DetailedRejection {
    let rejection = match error {
        BuildError::Timestamp { .. } => Rejection::InvalidTimestamp,
        BuildError::Full {
            bytes_with,
            batch_bytes_max,
        } => return message_too_large(bytes_with as u64, batch_bytes_max),
        BuildError::Empty | BuildError::Compress { .. } => Rejection::MessageTooLarge,
    };
    DetailedRejection {
        rejection,
        detail: error.to_string(),
    }
}
