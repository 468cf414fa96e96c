//! The consumer state machine: builds fetch requests from positions and decodes the responses.
//!
//! Invariants:
//! 1. A partition's records are delivered in offset order, at most once per assignment, and never
//!    from below the start position.
//! 2. A partition is in at most one request at a time.
//! 3. No fetch is sent while [`ConsumerSettings::buffered_bytes_max`] bytes are buffered.
//! 4. A position is never applied to a recreated topic of the same name: fetches identify topics by
//!    id (KIP-516). With brokers that lack Fetch 13, this holds only if the consumer refreshes its
//!    metadata between the two topics.
//! 5. Only the leader can stop a partition with an error code or reset its position. A follower may be behind.
//!
//! Control batches, aborted batches and batches emptied by compaction are not buffered. The position
//! passes them together with the preceding batch, so a commit after the last record leaves no lag.

mod partitions;
mod read_replica;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use corelog_batch::transaction::Visibility;
use corelog_batch::{BatchError, Record, batches, decompress, records, verify_stored_batch};
use corelog_wire::{
    ErrorCode, FetchPartition, FetchPartitionData, FetchRequest, FetchResponse, FetchTopic,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic, Uuid,
    WireString,
};

pub(crate) use self::partitions::PartitionKey;
use self::partitions::PartitionState;
pub use self::settings::{
    ConsumedBatch, ConsumedRecords, ConsumerSettings, FetchError, FetchId, Isolation,
    OutgoingFetch, StartAt,
};
use super::metadata::Metadata;
use super::{Rng, backoff_ms};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// The broker and the partitions of a Fetch or ListOffsets request.
#[derive(Debug)]
struct PendingRequest {
    broker: i32,
    partitions: Vec<PartitionKey>,
}

/// A sans-I/O consumer for a set of assigned partitions.
///
/// ```no_run
/// use corelog_client::core::{ConsumerCore, ConsumerSettings, Metadata, StartAt};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let metadata = Metadata::default();
/// # let seed = 0;
/// let mut consumer = ConsumerCore::new(ConsumerSettings::default(), seed);
/// consumer.assign("orders", 0, StartAt::Offset(42));
/// while let Some(fetch) = consumer.next_fetch(&metadata, 0, |_| true) {
///     // Send `fetch.request` to `fetch.broker` and pass the response to `on_fetch`.
///     # let _ = fetch;
/// }
/// while let Some(batch) = consumer.next_records()? {
///     println!("{} records up to {}", batch.records.len(), batch.next_offset);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct ConsumerCore {
    settings: ConsumerSettings,
    /// Empty if the consumer reads only from leaders.
    rack: WireString,
    positions: BTreeMap<PartitionKey, PartitionState>,
    requests: BTreeMap<FetchId, PendingRequest>,
    /// Partitions with buffered batches, in arrival order.
    ready_partitions: VecDeque<PartitionKey>,
    buffered_bytes: usize,
    next_request_id: u64,
    needs_metadata: bool,
    /// The number of consecutive metadata refreshes, which determines their backoff.
    metadata_attempts: u32,
    metadata_retry_at_ms: u64,
    /// When the last metadata refresh started. A refresh also validates topic ids.
    metadata_refreshed_at_ms: u64,
    errors: VecDeque<FetchError>,
    rng: Rng,
}

impl ConsumerCore {
    /// Creates a consumer with no assigned partitions. `seed` drives the backoff jitter and should
    /// differ between consumers, so that they do not retry in lockstep.
    pub fn new(settings: ConsumerSettings, seed: u64) -> Self {
        // A limit of zero would stall the consumer without an error.
        let settings = ConsumerSettings {
            fetch_bytes_max: settings.fetch_bytes_max.max(1),
            partition_bytes_max: settings.partition_bytes_max.max(1),
            buffered_bytes_max: settings.buffered_bytes_max.max(1),
            ..settings
        };
        Self {
            settings,
            rack: WireString::default(),
            positions: BTreeMap::new(),
            requests: BTreeMap::new(),
            ready_partitions: VecDeque::new(),
            buffered_bytes: 0,
            next_request_id: 0,
            needs_metadata: false,
            metadata_attempts: 0,
            metadata_retry_at_ms: 0,
            metadata_refreshed_at_ms: 0,
            errors: VecDeque::new(),
            rng: Rng::new(seed),
        }
    }

    /// Sets the consumer's zone, so that leaders can direct it to a follower in that zone (KIP-392).
    pub fn set_rack(&mut self, rack: Option<&str>) {
        self.rack = rack.unwrap_or_default().into();
    }

    /// Handles a failure to connect to a broker. The partitions that it serves as a follower return to their leaders.
    pub fn on_unreachable(&mut self, broker: i32, now_ms: u64) {
        self.needs_metadata = true;
        for position in self.positions.values_mut() {
            if !position.in_flight && position.replica.follower() == Some(broker) {
                position.replica.fall_back(now_ms);
            }
        }
    }

    /// Returns whether the caller must refresh the metadata now, and clears the flag if so.
    /// Consecutive refreshes back off exponentially.
    pub fn take_metadata_refresh(&mut self, now_ms: u64) -> bool {
        if !self.needs_metadata || now_ms < self.metadata_retry_at_ms {
            return false;
        }
        self.needs_metadata = false;
        let idle_ms = now_ms - self.metadata_retry_at_ms;
        if idle_ms > self.settings.retry_backoff_ms_max {
            self.metadata_attempts = 0;
        }
        self.metadata_attempts = self.metadata_attempts.saturating_add(1);
        self.metadata_retry_at_ms = now_ms.saturating_add(self.backoff_ms(self.metadata_attempts));
        self.metadata_refreshed_at_ms = now_ms;
        true
    }

    /// Requests a metadata refresh, for example because a leader is unreachable.
    pub fn request_metadata_refresh(&mut self) {
        self.needs_metadata = true;
    }

    /// Returns the next ListOffsets request for unresolved start positions. Call until it returns
    /// `None`. `is_ready` reports whether a broker can accept a request; partitions led by other
    /// brokers are skipped.
    pub fn next_offset_query(
        &mut self,
        metadata: &Metadata,
        now_ms: u64,
        is_ready: impl FnMut(i32) -> bool,
    ) -> Option<OutgoingFetch<ListOffsetsRequest>> {
        self.reset_recreated_topics(metadata);
        let due = self.due_partitions(
            metadata,
            now_ms,
            is_ready,
            PartitionState::needs_offset_lookup,
        )?;
        let mut topics: Vec<ListOffsetsTopic> = Vec::new();
        for key @ PartitionKey { topic, partition } in &due.partitions {
            let start = self.positions.get(key).and_then(|position| position.start);
            let requested = ListOffsetsPartition {
                partition_index: *partition,
                current_leader_epoch: metadata.leader_epoch(topic.as_str(), *partition),
                timestamp: match start {
                    Some(StartAt::Latest) | None => LATEST,
                    Some(StartAt::Time(time_ms)) => time_ms.max(0),
                    Some(StartAt::Earliest | StartAt::Offset(_)) => EARLIEST,
                },
                ..ListOffsetsPartition::default()
            };
            match topics.last_mut() {
                Some(last) if last.name == *topic => last.partitions.push(requested),
                _ => topics.push(ListOffsetsTopic {
                    name: topic.clone(),
                    partitions: vec![requested],
                }),
            }
        }
        let request = ListOffsetsRequest {
            topics,
            isolation_level: self.settings.isolation as i8,
            timeout_ms: 30_000,
            ..ListOffsetsRequest::default()
        };
        Some(self.register_request(due, request, metadata, now_ms))
    }

    /// Handles a ListOffsets response.
    pub fn on_offsets(&mut self, id: FetchId, response: &ListOffsetsResponse, now_ms: u64) {
        for key in self.complete_request(id, now_ms) {
            let result = response
                .topics
                .iter()
                .filter(|topic| topic.name == key.topic)
                .flat_map(|topic| &topic.partitions)
                .find(|partition| partition.partition_index == key.partition);
            let (Some(result), Some(position)) = (result, self.positions.get_mut(&key)) else {
                continue;
            };
            match (result.error_code, position.start) {
                (ErrorCode::NONE, Some(start)) => position.on_offset(start, result.offset),
                (ErrorCode::NONE, None) => {}
                (code, _) => self.on_error(&key, code, now_ms),
            }
        }
    }

    /// Returns the next Fetch request. Call until it returns `None`. See
    /// [`ConsumerCore::next_offset_query`] for `is_ready`.
    pub fn next_fetch(
        &mut self,
        metadata: &Metadata,
        now_ms: u64,
        is_ready: impl FnMut(i32) -> bool,
    ) -> Option<OutgoingFetch<FetchRequest>> {
        self.reset_recreated_topics(metadata);
        if !self.reclaim_buffer_space() {
            return None;
        }
        let due = self.due_partitions(metadata, now_ms, is_ready, PartitionState::is_fetchable)?;
        let mut topics: Vec<FetchTopic> = Vec::new();
        for key @ PartitionKey { topic, partition } in &due.partitions {
            let position = self.positions.get(key);
            let requested = FetchPartition {
                partition: *partition,
                current_leader_epoch: metadata.leader_epoch(topic.as_str(), *partition),
                fetch_offset: position.map_or(0, |position| position.fetch_offset),
                partition_max_bytes: self.settings.partition_bytes_max,
                ..FetchPartition::default()
            };
            match topics.last_mut() {
                Some(last) if last.topic == *topic => last.partitions.push(requested),
                _ => topics.push(FetchTopic {
                    topic: topic.clone(),
                    topic_id: metadata
                        .topic(topic.as_str())
                        .map_or(Uuid::ZERO, |cached| cached.id),
                    partitions: vec![requested],
                }),
            }
        }
        let request = FetchRequest {
            max_wait_ms: self.settings.max_wait_ms,
            min_bytes: self.settings.min_bytes,
            max_bytes: self.settings.fetch_bytes_max,
            rack_id: self.rack_for(&due),
            isolation_level: self.settings.isolation as i8,
            topics,
            ..FetchRequest::default()
        };
        Some(self.register_request(due, request, metadata, now_ms))
    }

    /// The rack is omitted after a follower has failed, unless this broker needs it to serve as a follower.
    fn rack_for(&self, request: &PendingRequest) -> WireString {
        let positions = || {
            request
                .partitions
                .iter()
                .filter_map(|key| self.positions.get(key))
        };
        let is_omitted = self.rack.is_empty()
            || (positions().any(|position| position.replica.is_fallback())
                && positions().all(|position| position.replica.follower().is_none()));
        if is_omitted {
            WireString::default()
        } else {
            self.rack.clone()
        }
    }

    /// Handles a Fetch response.
    pub fn on_fetch(&mut self, id: FetchId, response: FetchResponse, now_ms: u64) {
        if !response.error_code.is_none() {
            return self.on_failed(id, now_ms);
        }
        let requested = self.complete_request(id, now_ms);
        for topic in response.responses {
            let is_topic = |key: &&PartitionKey| match topic.topic_id {
                Uuid::ZERO => key.topic == topic.topic,
                id => self
                    .positions
                    .get(key)
                    .is_some_and(|position| position.topic_id == id),
            };
            let Some(PartitionKey { topic: name, .. }) = requested.iter().find(is_topic) else {
                continue;
            };
            for data in topic.partitions {
                let key = PartitionKey {
                    topic: name.clone(),
                    partition: data.partition_index,
                };
                if requested.contains(&key) {
                    self.on_partition_data(key, data, now_ms);
                }
            }
        }
    }

    /// Handles a request whose connection closed before the response arrived.
    pub fn on_failed(&mut self, id: FetchId, now_ms: u64) {
        self.needs_metadata = true;
        for key in self.complete_request(id, now_ms) {
            if let Some(position) = self.positions.get_mut(&key) {
                position.replica.fall_back(now_ms);
            }
        }
    }

    /// Returns the records of the next non-empty batch, or `None` if no records are buffered.
    /// The value of a record with a [`StoredPayload`](super::StoredPayload) is its reference.
    ///
    /// # Errors
    /// The [`FetchError`] that stopped a partition. Other partitions are unaffected.
    pub fn next_records(&mut self) -> Result<Option<ConsumedRecords>, FetchError> {
        self.next_records_with(|_, _| None)
    }

    /// Like [`ConsumerCore::next_records`]. If `prepare` returns a count, only that many records are
    /// delivered. The rest of the batch stays buffered, and the other partitions are served first.
    pub(crate) fn next_records_with(
        &mut self,
        mut prepare: impl FnMut(&ConsumedBatch, &mut [Record]) -> Option<usize>,
    ) -> Result<Option<ConsumedRecords>, FetchError> {
        let mut withheld_partitions = 0;
        while let Some(batch) = self.next_batch()? {
            let mut records = match read_batch(&batch, &self.settings) {
                Ok(records) if records.is_empty() => continue,
                Ok(records) => records,
                Err(error) => return Err(self.on_invalid_batch(batch, error)),
            };
            let mut next_offset = batch.header.next_offset().max(batch.start_offset);
            if let Some(count) = prepare(&batch, &mut records) {
                if let Some(withheld) = records.get(count) {
                    next_offset = withheld.offset(&batch.header);
                    self.put_back(&batch, next_offset);
                }
                records.truncate(count);
                self.ready_partitions.rotate_left(1);
            }
            if !records.is_empty() {
                return Ok(Some(ConsumedRecords {
                    next_offset,
                    topic: batch.topic,
                    topic_id: batch.topic_id,
                    partition: batch.partition,
                    header: batch.header,
                    records,
                }));
            }
            withheld_partitions += 1;
            if withheld_partitions >= self.ready_partitions.len() {
                break;
            }
        }
        Ok(None)
    }

    /// Buffers the batch that was just taken again, to be delivered from `next_offset`.
    fn put_back(&mut self, batch: &ConsumedBatch, next_offset: i64) {
        let key = PartitionKey {
            topic: batch.topic.clone(),
            partition: batch.partition,
        };
        if let Some(position) = self.positions.get_mut(&key) {
            let end_offset = std::mem::replace(&mut position.next_offset, next_offset);
            (position.fetched).push_front((batch.header, batch.batch.clone(), end_offset));
            self.buffered_bytes += batch.batch.len();
        }
    }

    /// Returns the next visible batch without verifying or decompressing it, or `None` if no batch is
    /// buffered.
    ///
    /// # Errors
    /// See [`ConsumerCore::next_records`].
    pub fn next_batch(&mut self) -> Result<Option<ConsumedBatch>, FetchError> {
        if let Some(error) = self.errors.pop_front() {
            return Err(error);
        }
        while let Some(key) = self.ready_partitions.front() {
            let position = self.positions.get_mut(key);
            let next = position.and_then(|position| {
                let (header, batch, end_offset) = position.fetched.pop_front()?;
                let start_offset = position.next_offset;
                position.next_offset = end_offset.max(start_offset);
                Some((header, batch, start_offset, position.topic_id))
            });
            let Some((header, batch, start_offset, topic_id)) = next else {
                self.ready_partitions.pop_front();
                continue;
            };
            self.buffered_bytes -= batch.len();
            return Ok(Some(ConsumedBatch {
                topic: key.topic.clone(),
                topic_id,
                partition: key.partition,
                header,
                batch,
                start_offset,
            }));
        }
        Ok(None)
    }

    /// The time at which the next request becomes due, or `None` if no timer is needed.
    pub fn wake_at_ms(&self) -> Option<u64> {
        self.positions
            .values()
            .filter(|position| !position.in_flight)
            .filter(|position| position.needs_offset_lookup() || position.is_fetchable())
            .map(|position| position.retry_at_ms)
            .min()
    }

    /// Selects a ready broker with no request in flight, and returns it with its due partitions.
    fn due_partitions(
        &mut self,
        metadata: &Metadata,
        now_ms: u64,
        mut is_ready: impl FnMut(i32) -> bool,
        is_due: impl Fn(&PartitionState) -> bool,
    ) -> Option<PendingRequest> {
        let mut chosen: Option<PendingRequest> = None;
        for (key, position) in &mut self.positions {
            let is_waiting = position.in_flight || position.retry_at_ms > now_ms;
            if is_waiting || !is_due(position) {
                continue;
            }
            if !position.is_topic_id_fresh(
                self.metadata_refreshed_at_ms,
                now_ms,
                self.settings.max_wait_ms,
            ) {
                self.needs_metadata = true;
                continue;
            }
            let Some(leader) = metadata.leader(key.topic.as_str(), key.partition) else {
                self.needs_metadata = true;
                continue;
            };
            position.replica.expire(now_ms);
            if let Some(follower) = position.replica.follower()
                && metadata.broker(follower).is_none()
            {
                self.needs_metadata = true;
                position.replica.fall_back(now_ms);
            }
            let broker = position.replica.follower().unwrap_or(leader);
            match &mut chosen {
                Some(due) if due.broker == broker => due.partitions.push(key.clone()),
                Some(_) => {}
                None if self
                    .requests
                    .values()
                    .any(|request| request.broker == broker) => {}
                None if !is_ready(broker) => {}
                None => {
                    chosen = Some(PendingRequest {
                        broker,
                        partitions: vec![key.clone()],
                    })
                }
            }
        }
        chosen
    }

    fn register_request<R>(
        &mut self,
        pending: PendingRequest,
        request: R,
        metadata: &Metadata,
        now_ms: u64,
    ) -> OutgoingFetch<R> {
        let id = FetchId(self.next_request_id);
        self.next_request_id += 1;
        for key in &pending.partitions {
            if let Some(position) = self.positions.get_mut(key) {
                let topic = metadata.topic(key.topic.as_str());
                position.on_request_sent(topic.map_or(Uuid::ZERO, |topic| topic.id), now_ms);
            }
        }
        let broker = pending.broker;
        self.requests.insert(id, pending);
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        OutgoingFetch {
            id,
            broker,
            request,
        }
    }

    fn check_invariants(&self) {
        let requested: usize = self
            .requests
            .values()
            .map(|request| request.partitions.len())
            .sum();
        let in_flight = self
            .positions
            .values()
            .filter(|position| position.in_flight);
        assert_eq!(
            requested,
            in_flight.count(),
            "invariant 2: a partition is in at most one request"
        );
        let batches = self
            .positions
            .values()
            .flat_map(|position| &position.fetched);
        let batch_bytes: usize = batches.map(|(_, batch, _)| batch.len()).sum();
        assert_eq!(
            self.buffered_bytes, batch_bytes,
            "invariant 3: the buffered bytes are those of the partitions"
        );
    }

    /// Completes a request and returns its partitions. They share one backoff deadline, which a
    /// successful response clears.
    fn complete_request(&mut self, id: FetchId, now_ms: u64) -> Vec<PartitionKey> {
        let partitions = self
            .requests
            .remove(&id)
            .map_or(Vec::new(), |request| request.partitions);
        let mut attempts = 1;
        for key in &partitions {
            if let Some(position) = self.positions.get_mut(key) {
                position.attempts = position.attempts.saturating_add(1);
                attempts = attempts.max(position.attempts);
            }
        }
        let retry_at_ms = now_ms.saturating_add(self.backoff_ms(attempts));
        for key in &partitions {
            if let Some(position) = self.positions.get_mut(key) {
                position.in_flight = false;
                position.retry_at_ms = retry_at_ms;
            }
        }
        partitions
    }

    fn backoff_ms(&mut self, attempts: u32) -> u64 {
        let initial_ms = self.settings.retry_backoff_ms;
        let max_ms = self.settings.retry_backoff_ms_max;
        backoff_ms(initial_ms, max_ms, attempts, &mut self.rng)
    }

    fn on_partition_data(&mut self, key: PartitionKey, data: FetchPartitionData, now_ms: u64) {
        let position = self.positions.get_mut(&key);
        // A response that was in flight when the partition stopped contains only data after the
        // failure.
        let Some(position) = position.filter(|position| !position.stopped) else {
            return;
        };
        let is_follower = position.replica.follower().is_some();
        let is_redirect = data.preferred_read_replica >= 0 && !self.rack.is_empty();
        if is_follower && (is_redirect || !data.error_code.is_none()) {
            self.needs_metadata = true;
            return position.replica.fall_back(now_ms);
        }
        if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
            return self.on_out_of_range(&key, &data);
        }
        if !data.error_code.is_none() {
            return self.on_error(&key, data.error_code, now_ms);
        }
        position.reset_backoff();
        if is_redirect {
            position
                .replica
                .redirect(data.preferred_read_replica, now_ms);
        }
        let end_offset = Some(match self.settings.isolation {
            Isolation::ReadCommitted if data.last_stable_offset >= 0 => data.last_stable_offset,
            _ => data.high_watermark,
        });
        // A follower learns the end of the log after the leader.
        position.end_offset = if is_follower {
            position.end_offset.max(end_offset)
        } else {
            end_offset
        };
        let aborted = data.aborted_transactions.iter().flatten();
        let mut visibility = Visibility::new(
            aborted.map(|transaction| (transaction.producer_id, transaction.first_offset)),
        );
        let was_empty = position.fetched.is_empty();
        for batch in batches(data.records.to_bytes()) {
            let batch = batch.and_then(|(header, batch)| {
                let is_visible = visibility.is_visible(&header, &batch) && header.record_count != 0;
                // A damaged header must not hide records. Visible batches are verified on delivery.
                if !is_visible && self.settings.verify_checksums {
                    verify_stored_batch(&batch)?;
                }
                Ok((header, is_visible.then_some(batch)))
            });
            match batch {
                // Keep a batch that contains the fetch offset. Skip batches that are entirely below
                // it.
                Ok((header, batch)) if header.next_offset() > position.fetch_offset => {
                    let end_offset = header.next_offset();
                    position.fetch_offset = end_offset;
                    match (batch, position.fetched.back_mut()) {
                        (Some(batch), _) => {
                            self.buffered_bytes += batch.len();
                            position.fetched.push_back((header, batch, end_offset));
                        }
                        (None, Some((_, _, previous_end))) => *previous_end = end_offset,
                        (None, None) => position.next_offset = end_offset,
                    }
                }
                Ok(_) => {}
                // The broker may truncate the last batch at the response size limit.
                Err(error) if error.is_incomplete() => break,
                Err(error) => {
                    position.stopped = true;
                    self.errors.push_back(FetchError::Batch {
                        topic: key.topic.clone(),
                        partition: key.partition,
                        offset: position.fetch_offset,
                        error,
                    });
                    break;
                }
            }
        }
        if was_empty && !position.fetched.is_empty() && !position.paused {
            self.ready_partitions.push_back(key);
        }
    }

    fn on_out_of_range(&mut self, key: &PartitionKey, data: &FetchPartitionData) {
        let reset_to = self.settings.reset_to;
        let Some(position) = self.positions.get_mut(key) else {
            return;
        };
        match reset_to {
            Some(StartAt::Offset(offset)) if offset == position.fetch_offset => {
                position.stopped = true;
            }
            Some(start) => {
                position.start = Some(start);
                position.reset_backoff();
                return;
            }
            None => position.stopped = true,
        }
        let non_negative = |offset: i64| Some(offset).filter(|offset| *offset >= 0);
        self.errors.push_back(FetchError::OutOfRange {
            topic: key.topic.clone(),
            partition: key.partition,
            offset: position.fetch_offset,
            log_start_offset: non_negative(data.log_start_offset),
            high_watermark: non_negative(data.high_watermark),
        });
    }

    /// Stops the partition and rewinds its position to the invalid batch.
    fn on_invalid_batch(&mut self, batch: ConsumedBatch, error: BatchError) -> FetchError {
        let key = PartitionKey {
            topic: batch.topic,
            partition: batch.partition,
        };
        if let Some(position) = self.positions.get_mut(&key) {
            position.stopped = true;
            position.next_offset = batch.start_offset;
            for (_, later, _) in position.fetched.drain(..) {
                self.buffered_bytes -= later.len();
            }
        }
        FetchError::Batch {
            topic: key.topic,
            partition: key.partition,
            offset: batch.start_offset,
            error,
        }
    }

    /// A retriable error leaves the partition in backoff. Any other error stops it.
    fn on_error(&mut self, key: &PartitionKey, code: ErrorCode, now_ms: u64) {
        let position = self.positions.get_mut(key);
        if code.is_retriable() {
            self.needs_metadata = true;
            if let Some(position) = position {
                position.is_unreadable = code == ErrorCode::KAFKA_STORAGE_ERROR;
                if code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
                    position.invalidate_topic_id(now_ms);
                }
            }
            return;
        }
        if let Some(position) = position {
            position.stopped = true;
        }
        self.errors.push_back(FetchError::Rejected {
            topic: key.topic.clone(),
            partition: key.partition,
            code,
        });
    }
}

/// Decodes the records at or after `batch.start_offset`.
fn read_batch(
    batch: &ConsumedBatch,
    settings: &ConsumerSettings,
) -> Result<Vec<Record>, BatchError> {
    if settings.verify_checksums {
        verify_stored_batch(&batch.batch)?;
    }
    let is_before_start = |record: &Record| record.offset(&batch.header) < batch.start_offset;
    let body = decompress(&batch.batch, settings.decompressed_bytes_max)?;
    records(&batch.header, body)
        .filter(|record| !record.as_ref().is_ok_and(is_before_start))
        .collect()
}
