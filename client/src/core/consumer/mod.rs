//! The consumer: positions to fetches, answers to records.
//!
//! Invariants:
//! 1. A partition's records are handed out in the order of their offsets, each at most once for each
//!    assignment, and none below the position it started from.
//! 2. A partition is in at most one request at a time.
//! 3. No fetch goes out while [`ConsumerSettings::buffered_bytes_max`] bytes wait to be handed out.
//! 4. A position is never applied to a recreated topic of the same name: fetches identify topics by id (KIP-516). With
//!    brokers that lack Fetch 13, this holds only if the consumer refreshes its metadata between the two topics.
//!
//! Batches that hold no records for the reader (control batches, batches emptied by compaction) move the
//! position on all the same.

mod partitions;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use corelog_batch::{BatchError, Record, batches, open, records, verify_stored_batch};
use corelog_wire::{
    ErrorCode, FetchPartition, FetchPartitionData, FetchRequest, FetchResponse, FetchTopic,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic, Uuid,
    WireString,
};

use self::partitions::Position;
pub use self::settings::{
    ConsumedBatch, ConsumedRecords, ConsumerSettings, FetchError, FetchId, FetchToSend, StartAt,
};
use super::metadata::Metadata;
use super::{Chance, rest_ms};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// Reads partitions.
///
/// ```no_run
/// use corelog_client::core::{ConsumerCore, ConsumerSettings, Metadata, StartAt};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let metadata = Metadata::default();
/// # let random = 0;
/// let mut consumer = ConsumerCore::new(ConsumerSettings::default(), random);
/// consumer.assign("orders", 0, StartAt::Offset(42));
/// while let Some(fetch) = consumer.next_fetch(&metadata, 0, |_| true) {
///     // Give `fetch.request` to the connection of `fetch.broker`, and its answer to `on_fetch`.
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
    positions: BTreeMap<(WireString, i32), Position>,
    requests: BTreeMap<FetchId, (i32, Vec<(WireString, i32)>)>,
    /// Partitions with fetched batches, in the order of their arrival.
    arrived: VecDeque<(WireString, i32)>,
    buffered_bytes: usize,
    next_request: u64,
    metadata_wanted: bool,
    /// How often leaders were asked for in a row, and before when they are not again.
    metadata_asks: u32,
    metadata_rests_until_ms: u64,
    /// When leaders were asked for last, and topics looked at with them.
    looked_at_ms: u64,
    errors: VecDeque<FetchError>,
    chance: Chance,
}

impl ConsumerCore {
    /// A consumer that reads nothing yet. `random`: a number that others do not have, so that consumers which lost
    /// the same broker do not come back together.
    pub fn new(settings: ConsumerSettings, random: u64) -> Self {
        // With none of these nothing would ever come, and nobody would say why.
        let settings = ConsumerSettings {
            fetch_bytes_max: settings.fetch_bytes_max.max(1),
            partition_bytes_max: settings.partition_bytes_max.max(1),
            buffered_bytes_max: settings.buffered_bytes_max.max(1),
            ..settings
        };
        Self {
            settings,
            positions: BTreeMap::new(),
            requests: BTreeMap::new(),
            arrived: VecDeque::new(),
            buffered_bytes: 0,
            next_request: 0,
            metadata_wanted: false,
            metadata_asks: 0,
            metadata_rests_until_ms: 0,
            looked_at_ms: 0,
            errors: VecDeque::new(),
            chance: Chance::new(random),
        }
    }

    /// Whether leaders must be asked for now. Says so once for each reason, and ever more rarely while reasons go on.
    pub fn take_metadata_wanted(&mut self, now_ms: u64) -> bool {
        if !self.metadata_wanted || now_ms < self.metadata_rests_until_ms {
            return false;
        }
        self.metadata_wanted = false;
        let calm_ms = now_ms - self.metadata_rests_until_ms;
        if calm_ms > self.settings.retry_backoff_ms_max {
            self.metadata_asks = 0;
        }
        self.metadata_asks = self.metadata_asks.saturating_add(1);
        self.metadata_rests_until_ms = now_ms.saturating_add(self.rest_ms(self.metadata_asks));
        self.looked_at_ms = now_ms;
        true
    }

    /// Asks for leaders: those that are known cannot be reached.
    pub fn want_metadata(&mut self) {
        self.metadata_wanted = true;
    }

    /// The next look-up of where to begin. Call until `None`. `is_ready`: whether this broker takes a request now;
    /// partitions of others wait.
    pub fn next_offset_query(
        &mut self,
        metadata: &Metadata,
        now_ms: u64,
        is_ready: impl FnMut(i32) -> bool,
    ) -> Option<FetchToSend<ListOffsetsRequest>> {
        self.begin_renewed(metadata);
        let (broker, due) = self.due(metadata, now_ms, is_ready, Position::is_to_be_found)?;
        let mut topics: Vec<ListOffsetsTopic> = Vec::new();
        for (topic, partition) in &due {
            let start = self
                .positions
                .get(&(topic.clone(), *partition))
                .and_then(|position| position.start);
            let asked = ListOffsetsPartition {
                partition_index: *partition,
                current_leader_epoch: metadata.leader_epoch(topic.as_str(), *partition),
                timestamp: match start {
                    Some(StartAt::Latest) | None => LATEST,
                    Some(StartAt::Time(time_ms)) => time_ms.max(0),
                    Some(StartAt::Earliest | StartAt::Offset(_)) => EARLIEST,
                },
            };
            match topics.last_mut() {
                Some(last) if last.name == *topic => last.partitions.push(asked),
                _ => topics.push(ListOffsetsTopic {
                    name: topic.clone(),
                    partitions: vec![asked],
                }),
            }
        }
        let request = ListOffsetsRequest {
            topics,
            timeout_ms: 30_000,
            ..ListOffsetsRequest::default()
        };
        Some(self.send(broker, due, request, metadata, now_ms))
    }

    /// A look-up was answered.
    pub fn on_offsets(&mut self, id: FetchId, response: &ListOffsetsResponse, now_ms: u64) {
        for key in self.answered(id, now_ms) {
            let found = response
                .topics
                .iter()
                .filter(|topic| topic.name == key.0)
                .flat_map(|topic| &topic.partitions)
                .find(|partition| partition.partition_index == key.1);
            let (Some(found), Some(position)) = (found, self.positions.get_mut(&key)) else {
                continue;
            };
            match (found.error_code, position.start) {
                // No record is that young: the end.
                (ErrorCode::NONE, Some(StartAt::Time(_))) if found.offset < 0 => {
                    position.start = Some(StartAt::Latest);
                    position.goes_on();
                }
                (ErrorCode::NONE, Some(_)) => {
                    position.start = None;
                    position.next_offset = found.offset;
                    position.fetch_offset = found.offset;
                    position.goes_on();
                }
                (ErrorCode::NONE, None) => {}
                (code, _) => self.on_refusal(&key, code, now_ms),
            }
        }
    }

    /// The next fetch. Call until `None`. `is_ready`: as for [`ConsumerCore::next_offset_query`].
    pub fn next_fetch(
        &mut self,
        metadata: &Metadata,
        now_ms: u64,
        is_ready: impl FnMut(i32) -> bool,
    ) -> Option<FetchToSend<FetchRequest>> {
        self.begin_renewed(metadata);
        if !self.has_room() {
            return None;
        }
        let (broker, due) = self.due(metadata, now_ms, is_ready, Position::is_to_be_fetched)?;
        let mut topics: Vec<FetchTopic> = Vec::new();
        for (topic, partition) in &due {
            let position = self.positions.get(&(topic.clone(), *partition));
            let asked = FetchPartition {
                partition: *partition,
                current_leader_epoch: metadata.leader_epoch(topic.as_str(), *partition),
                fetch_offset: position.map_or(0, |position| position.fetch_offset),
                partition_max_bytes: self.settings.partition_bytes_max,
                ..FetchPartition::default()
            };
            match topics.last_mut() {
                Some(last) if last.topic == *topic => last.partitions.push(asked),
                _ => topics.push(FetchTopic {
                    topic: topic.clone(),
                    topic_id: metadata
                        .topic(topic.as_str())
                        .map_or(Uuid::ZERO, |known| known.id),
                    partitions: vec![asked],
                }),
            }
        }
        let request = FetchRequest {
            max_wait_ms: self.settings.max_wait_ms,
            min_bytes: self.settings.min_bytes,
            max_bytes: self.settings.fetch_bytes_max,
            topics,
            ..FetchRequest::default()
        };
        Some(self.send(broker, due, request, metadata, now_ms))
    }

    /// A fetch was answered.
    pub fn on_fetch(&mut self, id: FetchId, response: FetchResponse, now_ms: u64) {
        let asked = self.answered(id, now_ms);
        self.metadata_wanted |= !response.error_code.is_none();
        for topic in response.responses {
            let is_topic = |key: &&(WireString, i32)| match topic.topic_id {
                Uuid::ZERO => key.0 == topic.topic,
                id => self
                    .positions
                    .get(key)
                    .is_some_and(|position| position.topic_id == id),
            };
            let Some((name, _)) = asked.iter().find(is_topic) else {
                continue;
            };
            for data in topic.partitions {
                let key = (name.clone(), data.partition_index);
                if asked.contains(&key) {
                    self.on_fetched(key, data, now_ms);
                }
            }
        }
    }

    /// A request has no answer: its connection ended.
    pub fn on_failed(&mut self, id: FetchId, now_ms: u64) {
        self.metadata_wanted = true;
        self.answered(id, now_ms);
    }

    /// The records of the next batch that has any for this reader, or `None` until more is fetched.
    ///
    /// # Errors
    /// What stops a partition; the others go on.
    pub fn next_records(&mut self) -> Result<Option<ConsumedRecords>, FetchError> {
        while let Some(batch) = self.next_batch()? {
            let records = match read_batch(&batch, &self.settings) {
                Ok(records) if records.is_empty() => continue,
                Ok(records) => records,
                Err(error) => return Err(self.on_unreadable(batch, error)),
            };
            return Ok(Some(ConsumedRecords {
                next_offset: batch.header.next_offset().max(batch.from),
                topic: batch.topic,
                partition: batch.partition,
                header: batch.header,
                records,
            }));
        }
        Ok(None)
    }

    /// The next batch as it came, neither verified nor opened, or `None` until more is fetched.
    ///
    /// # Errors
    /// As [`ConsumerCore::next_records`].
    pub fn next_batch(&mut self) -> Result<Option<ConsumedBatch>, FetchError> {
        if let Some(error) = self.errors.pop_front() {
            return Err(error);
        }
        while let Some(key) = self.arrived.front() {
            let position = self.positions.get_mut(key);
            let next = position.and_then(|position| {
                let (header, batch) = position.fetched.pop_front()?;
                let from = position.next_offset;
                position.next_offset = header.next_offset().max(from);
                Some((header, batch, from))
            });
            let Some((header, batch, from)) = next else {
                self.arrived.pop_front();
                continue;
            };
            self.buffered_bytes -= batch.len();
            return Ok(Some(ConsumedBatch {
                topic: key.0.clone(),
                partition: key.1,
                header,
                batch,
                from,
            }));
        }
        Ok(None)
    }

    /// When to ask for fetches again if nothing else happens; `None`: not by time.
    pub fn wake_at_ms(&self) -> Option<u64> {
        self.positions
            .values()
            .filter(|position| !position.in_request)
            .filter(|position| position.is_to_be_found() || position.is_to_be_fetched())
            .map(|position| position.rests_until_ms)
            .min()
    }

    /// A broker that is ready, without a request in flight, and its partitions that are due.
    fn due(
        &mut self,
        metadata: &Metadata,
        now_ms: u64,
        mut is_ready: impl FnMut(i32) -> bool,
        is_due: impl Fn(&Position) -> bool,
    ) -> Option<(i32, Vec<(WireString, i32)>)> {
        let mut chosen: Option<(i32, Vec<(WireString, i32)>)> = None;
        for (key, position) in &self.positions {
            let rests = position.in_request || position.rests_until_ms > now_ms;
            if rests || !is_due(position) {
                continue;
            }
            if !position.is_sure(self.looked_at_ms, now_ms, self.settings.max_wait_ms) {
                self.metadata_wanted = true;
                continue;
            }
            let Some(leader) = metadata.leader(key.0.as_str(), key.1) else {
                self.metadata_wanted = true;
                continue;
            };
            match &mut chosen {
                Some((broker, due)) if *broker == leader => due.push(key.clone()),
                Some(_) => {}
                None if self.requests.values().any(|(broker, _)| *broker == leader) => {}
                None if !is_ready(leader) => {}
                None => chosen = Some((leader, vec![key.clone()])),
            }
        }
        chosen
    }

    fn send<R>(
        &mut self,
        broker: i32,
        partitions: Vec<(WireString, i32)>,
        request: R,
        metadata: &Metadata,
        now_ms: u64,
    ) -> FetchToSend<R> {
        let id = FetchId(self.next_request);
        self.next_request += 1;
        for key in &partitions {
            if let Some(position) = self.positions.get_mut(key) {
                let topic = metadata.topic(key.0.as_str());
                position.asked(topic.map_or(Uuid::ZERO, |topic| topic.id), now_ms);
            }
        }
        self.requests.insert(id, (broker, partitions));
        FetchToSend {
            id,
            broker,
            request,
        }
    }

    /// The partitions of a request that is over. They rest, together, unless the answer says otherwise.
    fn answered(&mut self, id: FetchId, now_ms: u64) -> Vec<(WireString, i32)> {
        let partitions = self
            .requests
            .remove(&id)
            .map_or(Vec::new(), |(_, keys)| keys);
        let mut attempts = 1;
        for key in &partitions {
            if let Some(position) = self.positions.get_mut(key) {
                position.attempts = position.attempts.saturating_add(1);
                attempts = attempts.max(position.attempts);
            }
        }
        let rests_until_ms = now_ms.saturating_add(self.rest_ms(attempts));
        for key in &partitions {
            if let Some(position) = self.positions.get_mut(key) {
                position.in_request = false;
                position.rests_until_ms = rests_until_ms;
            }
        }
        partitions
    }

    fn rest_ms(&mut self, attempts: u32) -> u64 {
        let (first_ms, longest_ms) = (
            self.settings.retry_backoff_ms,
            self.settings.retry_backoff_ms_max,
        );
        rest_ms(first_ms, longest_ms, attempts, &mut self.chance)
    }

    fn on_fetched(&mut self, key: (WireString, i32), data: FetchPartitionData, now_ms: u64) {
        let position = self.positions.get_mut(&key);
        // What was asked for before the partition stopped lies behind the place where it did.
        let Some(position) = position.filter(|position| !position.stopped) else {
            return;
        };
        if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
            return self.on_out_of_range(&key, &data);
        }
        if !data.error_code.is_none() {
            return self.on_refusal(&key, data.error_code, now_ms);
        }
        position.goes_on();
        position.high_watermark = Some(data.high_watermark);
        let was_empty = position.fetched.is_empty();
        for batch in batches(data.records.to_bytes()) {
            match batch {
                // Batches below the position come when it lies inside a batch; whole ones below it are old.
                Ok((header, batch)) if header.next_offset() > position.fetch_offset => {
                    position.fetch_offset = header.next_offset();
                    self.buffered_bytes += batch.len();
                    position.fetched.push_back((header, batch));
                }
                Ok(_) => {}
                // The broker cuts the last batch where the answer is full.
                Err(error) if error.is_incomplete() => break,
                Err(error) => {
                    position.stopped = true;
                    self.errors.push_back(FetchError::Batch {
                        topic: key.0.clone(),
                        partition: key.1,
                        offset: position.fetch_offset,
                        error,
                    });
                    break;
                }
            }
        }
        if was_empty && !position.fetched.is_empty() && !position.paused {
            self.arrived.push_back(key);
        }
    }

    fn on_out_of_range(&mut self, key: &(WireString, i32), data: &FetchPartitionData) {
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
                position.goes_on();
                return;
            }
            None => position.stopped = true,
        }
        let told = |offset: i64| Some(offset).filter(|offset| *offset >= 0);
        self.errors.push_back(FetchError::OutOfRange {
            topic: key.0.clone(),
            partition: key.1,
            offset: position.fetch_offset,
            log_start: told(data.log_start_offset),
            end: told(data.high_watermark),
        });
    }

    /// A batch that cannot be read stops its partition where the batch begins.
    fn on_unreadable(&mut self, batch: ConsumedBatch, error: BatchError) -> FetchError {
        let key = (batch.topic, batch.partition);
        if let Some(position) = self.positions.get_mut(&key) {
            position.stopped = true;
            position.next_offset = batch.from;
            for (_, later) in position.fetched.drain(..) {
                self.buffered_bytes -= later.len();
            }
        }
        FetchError::Batch {
            topic: key.0,
            partition: key.1,
            offset: batch.from,
            error,
        }
    }

    /// A refusal that passes makes the partition rest; another one stops it.
    fn on_refusal(&mut self, key: &(WireString, i32), code: ErrorCode, now_ms: u64) {
        let position = self.positions.get_mut(key);
        if code.is_retriable() {
            self.metadata_wanted = true;
            if code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                && let Some(position) = position
            {
                position.doubt(now_ms);
            }
            return;
        }
        if let Some(position) = position {
            position.stopped = true;
        }
        self.errors.push_back(FetchError::Refused {
            topic: key.0.clone(),
            partition: key.1,
            code,
        });
    }
}

/// The records of a batch for a reader that stands at `batch.from`.
fn read_batch(
    batch: &ConsumedBatch,
    settings: &ConsumerSettings,
) -> Result<Vec<Record>, BatchError> {
    if settings.verify_checksums {
        verify_stored_batch(&batch.batch)?;
    }
    if batch.header.attributes.is_control() {
        return Ok(Vec::new());
    }
    let is_old = |record: &Record| record.offset(&batch.header) < batch.from;
    let body = open(&batch.batch, settings.opened_bytes_max)?;
    records(&batch.header, body)
        .filter(|record| !record.as_ref().is_ok_and(is_old))
        .collect()
}
