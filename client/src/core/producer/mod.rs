//! The producer state machine: batching, sequencing, retries and delivery outcomes.
//!
//! [`ProducerCore::publish`] appends a record to its partition's open batch.
//! [`ProducerCore::next_request`] closes batches that are full or past their linger time, assigns
//! sequences, and builds a request for one broker. [`ProducerCore::on_response`] and
//! [`ProducerCore::on_send_failed`] complete the batches or schedule retries.
//! [`ProducerCore::next_outcome`] returns the results.
//!
//! Invariants:
//! 1. Every accepted record gets exactly one outcome, at the latest shortly after its deadline.
//! 2. The outcome is `Failed` only if no attempt can have been stored: the batch was never sent, or
//!    every attempt was definitely rejected. Otherwise it is `Stored` or `Unknown`.
//! 3. Pending bytes never exceed [`ProducerSettings::buffered_bytes_max`], except for a single
//!    oversized record.
//! 4. A batch that may have been stored is never resent with a different producer id or epoch.
//! 5. A message keeps its id across retries.
//! 6. A transactional producer never changes its epoch itself. Once a record of a transaction has failed,
//!    no further batch of that transaction is sent.
//!
//! Sources: KIP-98 (idempotent producer), KIP-360 (epoch bump after lost state), KIP-480 (sticky
//! partitioning).

mod responses;
mod message_id;
mod outcome;
mod partition_queue;
mod record;
mod reroute;
mod settings;
#[cfg(test)]
mod tests;
mod topic;
#[cfg(any(feature = "monoio", feature = "tokio"))]
mod transaction;

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU32;

use corelog_batch::{HEADER_BYTES, HeaderRef};
use corelog_wire::{
    ErrorCode, InitProducerIdRequest, PartitionProduceData, ProduceRequest, Records,
    TopicProduceData, WireString,
};

use self::message_id::{MESSAGE_ID_BYTES_MAX, own_headers};
pub use self::message_id::{MESSAGE_ID_HEADER, MessageId};
use self::outcome::PendingRecord;
pub use self::outcome::{
    BatchOutcome, Durability, Outcome, PublishError, PublishFailure, PublishId, Receipt,
    RecordOutcome,
};
use self::partition_queue::{AppendContext, PartitionQueue, ProducerIdentity};
#[cfg(any(feature = "monoio", feature = "tokio"))]
pub(crate) use self::record::BATCH_BYTES_MAX;
pub use self::record::{EnqueueError, ProducerRecord};
use self::settings::DEDUPLICATION_WINDOW_BATCHES;
pub use self::settings::ProducerSettings;
#[cfg(any(feature = "monoio", feature = "tokio"))]
pub(crate) use self::topic::INLINE_SETTING;
use self::topic::TopicQueues;
use super::{Metadata, Rng, backoff_ms};

/// The broker acknowledges once the topic's durability requirement is met.
const ACKS_ALL: i16 = -1;

/// Maximum overhead of adding a record: a batch header, plus the key and length fields of the
/// message id header.
const BATCH_OVERHEAD_BYTES_MAX: usize = HEADER_BYTES + MESSAGE_ID_HEADER.len() + 10;

/// Identifies a Produce request within one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SendId(pub u64);

/// A Produce request that is ready to send.
#[derive(Debug)]
pub struct OutgoingProduce {
    /// The id to pass back with the response.
    pub id: SendId,
    /// The id of the destination broker.
    pub broker: i32,
    /// The request.
    pub request: ProduceRequest,
}

#[derive(Debug)]
struct InFlightRequest {
    broker: i32,
    batches: Vec<PartitionKey>,
}

/// Indexes of a topic and one of its partition queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PartitionKey {
    topic: usize,
    partition: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProducerIdState {
    /// InitProducerId must be sent.
    Needed,
    /// InitProducerId is in flight.
    Requested,
    Assigned(ProducerIdentity),
    /// The producer was fenced or closed.
    Closed,
}

/// A sans-I/O idempotent producer.
///
/// ```no_run
/// use corelog_client::core::{Metadata, ProducerCore, ProducerSettings, ProducerRecord};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let metadata = Metadata::default();
/// # let seed = 0;
/// let mut producer = ProducerCore::new(ProducerSettings::default(), seed);
/// producer.set_topic("orders", 4.try_into()?);
/// let record = ProducerRecord {
///     key: Some(b"customer-7"),
///     value: Some(b"one tea"),
///     ..ProducerRecord::to("orders")
/// };
/// let tag = 17;
/// producer.publish(&record, tag, 0)?;
/// while let Some(send) = producer.next_request(&metadata, 5) {
///     // Send `send.request` to `send.broker` and pass the response to `on_response`.
///     # let _ = send;
/// }
/// while let Some(batch) = producer.next_outcome() {
///     for record in batch.records() {
///         println!("{}: {:?}", record.tag, record.result);
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct ProducerCore {
    settings: ProducerSettings,
    in_flight_max: usize,
    topics: Vec<TopicQueues>,
    topics_by_name: BTreeMap<String, usize>,
    /// The topic index of the last record. Avoids a lookup, since most producers use one topic.
    last_topic: usize,
    in_flight_requests: BTreeMap<SendId, InFlightRequest>,
    outcomes: VecDeque<BatchOutcome>,
    identity: ProducerIdState,
    transactional_id: Option<WireString>,
    /// The first failure of a record in the current transaction.
    transaction_failure: Option<PublishFailure>,
    buffered_bytes: usize,
    next_publish_id: u64,
    next_send_id: u64,
    /// Records with a lower id are sent without lingering.
    flushed: PublishId,
    /// Whether a batch was opened since the last `take_new_batch_flag`.
    has_new_batch: bool,
    metadata_refresh: MetadataRefresh,
    rng: Rng,
    /// Generated message ids are this value plus the publish id.
    first_message_id: u128,
    /// Advances after each request, so that no partition starves.
    first_queue: usize,
    /// The time of the latest call to `next_request`.
    last_request_ms: u64,
    error_counts: BTreeMap<ErrorCode, u64>,
    lost_responses: u64,
}

/// Backoff state for metadata refreshes.
#[derive(Debug, Default)]
struct MetadataRefresh {
    needed: bool,
    /// Refreshes since the last acknowledged batch.
    attempts: u32,
    retry_at_ms: u64,
}

impl ProducerCore {
    /// Creates a producer with no topics. `seed` must be 128 random bits unique to this producer.
    /// It is the first generated message id and also drives the backoff jitter.
    pub fn new(settings: ProducerSettings, seed: u128) -> Self {
        Self {
            in_flight_max: settings
                .batches_in_flight_per_partition_max
                .clamp(1, DEDUPLICATION_WINDOW_BATCHES),
            settings,
            topics: Vec::new(),
            topics_by_name: BTreeMap::new(),
            last_topic: 0,
            in_flight_requests: BTreeMap::new(),
            outcomes: VecDeque::new(),
            identity: ProducerIdState::Needed,
            transactional_id: None,
            transaction_failure: None,
            buffered_bytes: 0,
            next_publish_id: 0,
            next_send_id: 0,
            flushed: PublishId(0),
            has_new_batch: false,
            metadata_refresh: MetadataRefresh::default(),
            rng: Rng::new((seed >> 64) as u64 ^ seed as u64),
            first_message_id: seed,
            first_queue: 0,
            last_request_ms: 0,
            error_counts: BTreeMap::new(),
            lost_responses: 0,
        }
    }

    /// Registers a topic or raises its partition count. A lower count is ignored, because topics do
    /// not shrink. A higher count remaps keys, but each partition keeps the order of its queued
    /// records. The count of a topic with a slot table changes only with [`ProducerCore::set_slot_table`].
    pub fn set_topic(&mut self, name: &str, partition_count: NonZeroU32) {
        let index = match self.topics_by_name.get(name) {
            Some(index) => *index,
            None => {
                self.topics.push(TopicQueues::new(name));
                let index = self.topics.len() - 1;
                self.topics_by_name.insert(name.to_owned(), index);
                index
            }
        };
        if let Some(topic) = self.topics.get_mut(index) {
            topic.set_partition_count(partition_count, &self.settings);
        }
    }

    /// Handles a topic that was deleted and recreated, possibly with fewer partitions. New records
    /// use the new count. Records queued for removed partitions time out.
    pub fn on_topic_recreated(&mut self, name: &str, partition_count: NonZeroU32) {
        let index = self.topics_by_name.get(name);
        if let Some(topic) = index.and_then(|index| self.topics.get_mut(*index)) {
            topic.on_recreated(partition_count);
        }
        self.set_topic(name, partition_count);
    }

    /// Applies the durability, partitioner and inline limit of a registered topic, given as name-value
    /// pairs from DescribeConfigs. Until then, the durability is unspecified and keys use Kafka's
    /// default partitioner.
    pub fn set_topic_settings<'s>(
        &mut self,
        name: &str,
        settings: impl Iterator<Item = (&'s str, &'s str)>,
    ) {
        let index = self.topics_by_name.get(name);
        if let Some(topic) = index.and_then(|index| self.topics.get_mut(*index)) {
            topic.apply_settings(settings);
        }
    }

    /// Whether the topic has been registered with [`ProducerCore::set_topic`].
    pub fn has_topic(&self, name: &str) -> bool {
        self.topics_by_name.contains_key(name)
    }

    /// The size in bytes above which a value belongs in the object store, or `usize::MAX`. The caller performs the
    /// upload; [`ProducerCore::publish`] writes every value inline.
    ///
    /// # Errors
    /// [`EnqueueError::UnknownTopic`] or [`EnqueueError::InvalidTopicName`].
    pub fn inline_bytes_max(&self, name: &str) -> Result<usize, EnqueueError> {
        let index = self.topics_by_name.get(name);
        let topic = index.and_then(|index| self.topics.get(*index));
        let topic = topic.ok_or_else(|| EnqueueError::for_unknown_topic(name))?;
        let limit = self.settings.inline_bytes_max;
        Ok(limit.unwrap_or(topic.inline_bytes_max))
    }

    /// The names of the registered topics.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.topics_by_name.keys().map(String::as_str)
    }

    /// Enqueues a record. [`ProducerCore::next_outcome`] later reports its outcome with the
    /// returned id and the caller-defined `tag`.
    ///
    /// # Errors
    /// See [`EnqueueError`]. The record is not buffered.
    pub fn publish(
        &mut self,
        record: &ProducerRecord<'_>,
        tag: u64,
        now_ms: u64,
    ) -> Result<PublishId, EnqueueError> {
        if self.identity == ProducerIdState::Closed {
            return Err(EnqueueError::Closed);
        }
        let last = self.topics.get(self.last_topic);
        if last.is_none_or(|topic| topic.name != record.topic) {
            let index = self.topics_by_name.get(record.topic);
            self.last_topic =
                *index.ok_or_else(|| EnqueueError::for_unknown_topic(record.topic))?;
        }
        let topic = self
            .topics
            .get_mut(self.last_topic)
            .ok_or(EnqueueError::UnknownTopic)?;
        let id = PublishId(self.next_publish_id);
        let (id_text, has_generated_id);
        let id_value = match record.message_id {
            Some(supplied) if (1..=MESSAGE_ID_BYTES_MAX).contains(&supplied.len()) => {
                has_generated_id = false;
                Some(supplied.as_bytes())
            }
            Some(supplied) => {
                return Err(EnqueueError::InvalidMessageId {
                    message_id_bytes: supplied.len(),
                });
            }
            None => {
                // A forwarded record keeps an id that its application has chosen.
                let has_id = |header: HeaderRef<'_>| header.key == MESSAGE_ID_HEADER.as_bytes();
                has_generated_id =
                    self.settings.message_ids && !own_headers(record.headers).any(has_id);
                id_text = MessageId::generate(self.first_message_id, id.0).to_hex();
                has_generated_id.then_some(id_text.as_slice())
            }
        };
        let id_header = id_value.map(|value| HeaderRef {
            key: MESSAGE_ID_HEADER.as_bytes(),
            value: Some(value),
        });
        let bytes_max =
            BATCH_OVERHEAD_BYTES_MAX + id_value.map_or(0, <[u8]>::len) + record.bytes_max();
        if self.buffered_bytes + bytes_max > self.settings.buffered_bytes_max
            && self.buffered_bytes > 0
        {
            return Err(EnqueueError::BufferFull {
                buffered_bytes_max: self.settings.buffered_bytes_max,
            });
        }
        let partition = match (record.partition, record.key) {
            (None, None) => topic.sticky_partition(bytes_max, &self.settings, &mut self.rng),
            _ => topic.partition_of(record)?,
        };
        let queue = topic
            .queues
            .get_mut(partition as usize)
            .ok_or(EnqueueError::UnknownTopic)?;
        let pending = PendingRecord {
            id,
            tag,
            has_generated_id,
            has_explicit_partition: record.partition.is_some(),
        };
        let context = AppendContext {
            settings: &self.settings,
            reserve_bytes_max: topic.reserve_bytes_max,
            id_header,
            is_transactional: self.transactional_id.is_some(),
            now_ms,
        };
        let appended = queue.append(record, pending, &context)?;
        self.next_publish_id += 1;
        self.buffered_bytes += appended.bytes;
        self.has_new_batch |= appended.is_new_batch;
        Ok(id)
    }

    /// The number of records accepted so far.
    pub fn published_count(&self) -> u64 {
        self.next_publish_id
    }

    /// The size of all pending records, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// How often brokers have answered a batch with each error code, including attempts that were
    /// retried.
    pub fn error_counts(&self) -> &BTreeMap<ErrorCode, u64> {
        &self.error_counts
    }

    /// How often a batch may have reached a broker without a response arriving.
    pub fn lost_responses(&self) -> u64 {
        self.lost_responses
    }

    /// Returns whether a batch was opened since the last call. If so,
    /// [`ProducerCore::wake_after_ms`] may return an earlier time.
    pub fn take_new_batch_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_new_batch)
    }

    /// Ends the linger time of all accepted records and returns the next publish id. The flush is
    /// complete when [`ProducerCore::oldest_pending`] is `None` or at least that id.
    pub fn flush(&mut self) -> PublishId {
        self.flushed = PublishId(self.next_publish_id);
        self.flushed
    }

    /// The id of the oldest record that has no outcome yet.
    pub fn oldest_pending(&self) -> Option<PublishId> {
        let queues = self.topics.iter().flat_map(|topic| &topic.queues);
        queues.filter_map(PartitionQueue::oldest_pending).min()
    }

    /// Whether every accepted record has an outcome.
    pub fn is_drained(&self) -> bool {
        self.buffered_bytes == 0
    }

    /// Returns whether the caller must refresh the metadata now, and clears the flag if so. The
    /// first refresh is immediate; later ones back off until a batch is acknowledged.
    pub fn take_metadata_refresh(&mut self, now_ms: u64) -> bool {
        if !self.metadata_refresh.needed || now_ms < self.metadata_refresh.retry_at_ms {
            return false;
        }
        self.metadata_refresh.needed = false;
        self.metadata_refresh.attempts = self.metadata_refresh.attempts.saturating_add(1);
        let backoff_ms = self.backoff_ms(self.metadata_refresh.attempts);
        self.metadata_refresh.retry_at_ms = now_ms.saturating_add(backoff_ms);
        true
    }

    /// Returns an InitProducerId request if one is needed. It can be sent to any broker.
    pub fn producer_id_request(&mut self) -> Option<InitProducerIdRequest> {
        if self.identity != ProducerIdState::Needed {
            return None;
        }
        self.identity = ProducerIdState::Requested;
        Some(InitProducerIdRequest {
            transaction_timeout_ms: i32::MAX,
            ..InitProducerIdRequest::default()
        })
    }

    /// Handles the result of InitProducerId: a producer id and epoch, or an error code. Pending
    /// records stay queued after a retriable error and fail after any other.
    pub fn on_producer_id(&mut self, result: Result<(i64, i16), ErrorCode>) {
        if self.identity == ProducerIdState::Closed {
            return;
        }
        self.identity = match result {
            Ok((id, epoch)) => ProducerIdState::Assigned(ProducerIdentity { id, epoch }),
            Err(_) => ProducerIdState::Needed,
        };
        if let Err(code) = result
            && !code.is_retriable()
        {
            let message = None;
            self.fail_all(&PublishFailure::Rejected { code, message });
        }
    }

    /// Handles an InitProducerId request that failed with a protocol error.
    /// Pending records fail with `reason`.
    pub fn on_producer_id_failed(&mut self, reason: &str) {
        if self.identity != ProducerIdState::Closed {
            self.identity = ProducerIdState::Needed;
            self.fail_all(&PublishFailure::NoProducerId(reason.into()));
        }
    }

    /// Requests a metadata refresh, for example because a leader is unresponsive.
    pub fn request_metadata_refresh(&mut self) {
        self.metadata_refresh.needed = true;
    }

    /// Whether the leader of any partition in the request has changed.
    pub fn has_leader_changed(&self, id: SendId, metadata: &Metadata) -> bool {
        let Some(send) = self.in_flight_requests.get(&id) else {
            return false;
        };
        send.batches.iter().any(|key| {
            let topic = self.topics.get(key.topic);
            let partition = i32::try_from(key.partition).unwrap_or(i32::MAX);
            let leader = topic.and_then(|topic| metadata.leader(&topic.name, partition));
            leader.is_some_and(|leader| leader != send.broker)
        })
    }

    /// Returns the next request for a broker that is below its in-flight limit. Call until it
    /// returns `None`.
    pub fn next_request(&mut self, metadata: &Metadata, now_ms: u64) -> Option<OutgoingProduce> {
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        self.expire(now_ms);
        self.last_request_ms = now_ms;
        if self.transaction_failure.is_some() {
            self.fail_all(&PublishFailure::TransactionAborted);
            return None;
        }
        let ProducerIdState::Assigned(identity) = self.identity else {
            return None;
        };
        self.bump_epochs(identity);
        for topic in 0..self.topics.len() {
            if self.topics[topic].has_next_table() {
                self.reroute_if_resolved(topic, now_ms);
                self.bump_epochs(identity);
            }
        }
        // The epochs of this producer id are exhausted.
        if self.identity != ProducerIdState::Assigned(identity) {
            return None;
        }
        for topic in &mut self.topics {
            for queue in &mut topic.queues {
                queue.flush(self.flushed);
                queue.confirm_hint(|partition| metadata.leader(&topic.name, partition));
            }
        }
        let (broker, due) = self.due_partitions(metadata, now_ms)?;
        let id = SendId(self.next_send_id);
        let mut batches = Vec::with_capacity(due.len());
        let mut topic_data: Vec<TopicProduceData> = Vec::new();
        let mut request_bytes = 0;
        for key in due {
            let Some(topic) = self.topics.get_mut(key.topic) else {
                continue;
            };
            let Some(queue) = topic.queues.get_mut(key.partition) else {
                continue;
            };
            let index = queue.partition;
            let Some(batch) = queue.next_batch(id, identity) else {
                continue;
            };
            request_bytes += batch.bytes();
            let data = PartitionProduceData {
                index,
                records: Records::from(batch.to_bytes()),
            };
            match topic_data.last_mut() {
                Some(last) if last.name == topic.name => last.partition_data.push(data),
                _ => topic_data.push(TopicProduceData {
                    name: topic.name.clone(),
                    partition_data: vec![data],
                    ..TopicProduceData::default()
                }),
            }
            batches.push(key);
            if request_bytes >= self.settings.request_bytes_max {
                break;
            }
        }
        if batches.is_empty() {
            return None;
        }
        self.next_send_id += 1;
        self.first_queue = self.first_queue.wrapping_add(batches.len());
        self.in_flight_requests
            .insert(id, InFlightRequest { broker, batches });
        Some(OutgoingProduce {
            id,
            broker,
            request: ProduceRequest {
                transactional_id: self.transactional_id.clone(),
                acks: ACKS_ALL,
                timeout_ms: self.settings.request_timeout_ms,
                topic_data,
            },
        })
    }

    fn check_invariants(&self) {
        let queues = self.topics.iter().flat_map(|topic| &topic.queues);
        let queued_bytes: usize = queues.map(PartitionQueue::buffered_bytes).sum();
        assert_eq!(
            self.buffered_bytes, queued_bytes,
            "invariant 3: the pending bytes are those of the queues"
        );
    }

    /// Returns the outcome of the next completed batch.
    pub fn next_outcome(&mut self) -> Option<BatchOutcome> {
        self.outcomes.pop_front()
    }

    /// The time at which to call [`ProducerCore::next_request`] again after it returned `None` at
    /// `now_ms`, or `None` if no timer is needed. Batches that are already due need no timer: they
    /// are waiting for a response, a leader or a producer id.
    pub fn wake_after_ms(&self, now_ms: u64) -> Option<u64> {
        let can_send = matches!(self.identity, ProducerIdState::Assigned(_));
        let due = |queue: &PartitionQueue| {
            can_send.then(|| queue.due_ms(&self.settings, self.in_flight_max))?
        };
        let refresh_at_ms = self
            .metadata_refresh
            .needed
            .then_some(self.metadata_refresh.retry_at_ms);
        self.topics
            .iter()
            .flat_map(|topic| &topic.queues)
            .filter(|queue| !queue.is_empty())
            .flat_map(|queue| [due(queue), Some(queue.earliest_deadline_ms())])
            .flatten()
            .chain(refresh_at_ms)
            .filter(|wake_ms| *wake_ms > now_ms)
            .min()
    }

    /// Closes the producer. Pending records complete as `Failed` or `Unknown`.
    pub fn close(&mut self) {
        self.identity = ProducerIdState::Closed;
        self.in_flight_requests.clear();
        self.fail_all(&PublishFailure::Closed);
    }

    /// Completes the pending records of a topic as `Failed` or `Unknown`. The producer remains usable.
    pub fn fail_topic(&mut self, name: &str, failure: &PublishFailure) {
        if let Some(topic) = self.topics_by_name.get(name) {
            self.fail_batches(*topic, failure, PartitionQueue::take_all);
        }
    }

    /// Like [`ProducerCore::fail_topic`], for all topics.
    pub fn fail_all(&mut self, failure: &PublishFailure) {
        for topic in 0..self.topics.len() {
            self.fail_batches(topic, failure, PartitionQueue::take_all);
        }
    }

    fn backoff_ms(&mut self, attempts: u32) -> u64 {
        let settings = &self.settings;
        backoff_ms(
            settings.retry_backoff_ms,
            settings.retry_backoff_ms_max,
            attempts,
            &mut self.rng,
        )
    }

    /// Selects a broker below its in-flight limit and returns it with its due partitions. The first
    /// partition rotates between requests.
    fn due_partitions(
        &mut self,
        metadata: &Metadata,
        now_ms: u64,
    ) -> Option<(i32, Vec<PartitionKey>)> {
        let mut due: Vec<(i32, PartitionKey)> = Vec::new();
        let mut leaderless = false;
        for (topic_index, topic) in self.topics.iter().enumerate() {
            for (index, queue) in topic.queues.iter().enumerate() {
                if queue.is_empty() {
                    continue;
                }
                self.metadata_refresh.needed |= queue.is_moved() && !queue.is_held;
                let due_ms = queue.due_ms(&self.settings, self.in_flight_max);
                if due_ms.is_none_or(|due_ms| due_ms > now_ms) {
                    continue;
                }
                let key = PartitionKey {
                    topic: topic_index,
                    partition: index,
                };
                match metadata.leader(&topic.name, queue.partition) {
                    Some(leader) => due.push((leader, key)),
                    None => leaderless = true,
                }
            }
        }
        self.metadata_refresh.needed |= leaderless;
        let mut saturated: BTreeMap<i32, usize> = BTreeMap::new();
        for send in self.in_flight_requests.values() {
            *saturated.entry(send.broker).or_default() += 1;
        }
        let limit = self.settings.requests_in_flight_per_broker_max.max(1);
        saturated.retain(|_, in_flight| *in_flight >= limit);
        due.retain(|(broker, _)| !saturated.contains_key(broker));
        if due.is_empty() {
            return None;
        }
        let first = self.first_queue % due.len();
        due.rotate_left(first);
        let broker = due.first()?.0;
        let mut keys: Vec<PartitionKey> = due
            .into_iter()
            .filter(|(leader, _)| *leader == broker)
            .map(|(_, key)| key)
            .collect();
        // Group by topic for the request. The stable sort keeps the rotation within each topic.
        keys.sort_by_key(|key| key.topic);
        Some((broker, keys))
    }
}
