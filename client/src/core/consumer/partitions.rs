//! Per-partition consumer state: assignment, position and pausing.

use std::collections::VecDeque;

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_wire::{Uuid, WireString};

use super::read_replica::ReadReplica;
use super::settings::{FetchError, StartAt};
use super::{ConsumerCore, PendingRequest};
use crate::core::Metadata;

/// Identifies an assigned partition. Keys are ordered by topic first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionKey {
    pub topic: WireString,
    pub partition: i32,
}

impl PartitionKey {
    pub fn new(topic: &str, partition: i32) -> Self {
        Self {
            topic: topic.into(),
            partition,
        }
    }
}

/// Allowance for response latency. If a partition has not been requested for longer than this plus
/// the maximum fetch wait, its topic may have been recreated.
const RESPONSE_LATENCY_MS: u64 = 300;

/// The lookups that follow one for a timestamp which has found no record.
#[derive(Clone, Copy, Debug)]
enum Fallback {
    /// Looks up the end of the log.
    End { time_ms: i64 },
    /// Looks up the timestamp again, because records may have arrived below `end` since the first time.
    Recheck { end: i64 },
}

/// The fetch state of an assigned partition.
#[derive(Debug, Default)]
pub(super) struct PartitionState {
    /// The start position, until it is resolved to an offset.
    pub start: Option<StartAt>,
    fallback: Option<Fallback>,
    /// The next offset to deliver.
    pub next_offset: i64,
    /// The next offset to fetch.
    pub fetch_offset: i64,
    /// The offset to which `start` was first resolved.
    pub initial_offset: Option<i64>,
    /// The high watermark, or the last stable offset for `ReadCommitted`.
    pub end_offset: Option<i64>,
    /// The visible batches, each with the position after it and the invisible batches that follow it.
    pub fetched: VecDeque<(BatchHeader, Bytes, i64)>,
    pub in_flight: bool,
    pub replica: ReadReplica,
    pub retry_at_ms: u64,
    /// The number of consecutive failed requests.
    pub attempts: u32,
    /// Whether the leader has failed to read its storage since the last successful request.
    pub is_unreadable: bool,
    pub stopped: bool,
    pub paused: bool,
    /// The topic id as of the last request. Zero before that, or if the broker does not support
    /// topic ids.
    pub topic_id: Uuid,
    /// When the last request for this partition was sent.
    requested_at_ms: Option<u64>,
    /// When the broker last reported the partition as unknown. Earlier metadata is stale.
    invalidated_at_ms: u64,
}

impl PartitionState {
    fn new(start: StartAt) -> Self {
        match start {
            StartAt::Offset(offset) => Self {
                next_offset: offset,
                fetch_offset: offset,
                ..Self::default()
            },
            StartAt::Earliest | StartAt::Latest | StartAt::Time(_) => Self {
                start: Some(start),
                ..Self::default()
            },
        }
    }

    /// Applies the result of a lookup for `start`, which is negative if no record is at or after a timestamp.
    pub fn on_offset(&mut self, start: StartAt, offset: i64) {
        self.reset_backoff();
        match (start, self.fallback.take()) {
            (StartAt::Time(time_ms), None) if offset < 0 => {
                self.start = Some(StartAt::Latest);
                self.fallback = Some(Fallback::End { time_ms });
            }
            (StartAt::Latest, Some(Fallback::End { time_ms })) => {
                self.start = Some(StartAt::Time(time_ms));
                self.fallback = Some(Fallback::Recheck { end: offset });
            }
            (_, Some(Fallback::Recheck { end })) if offset < 0 => self.resolve_start(end),
            _ => self.resolve_start(offset),
        }
    }

    fn resolve_start(&mut self, offset: i64) {
        self.start = None;
        self.initial_offset.get_or_insert(offset);
        self.next_offset = offset;
        self.fetch_offset = offset;
    }

    /// Whether the start offset must be resolved. This also applies to paused partitions.
    pub fn needs_offset_lookup(&self) -> bool {
        !self.stopped && self.start.is_some()
    }

    /// Whether the partition should be included in fetches.
    pub fn is_fetchable(&self) -> bool {
        !self.stopped && self.start.is_none() && !self.paused
    }

    /// Whether the topic id can still be trusted, given a metadata refresh at `refreshed_at_ms`.
    /// Offsets of a deleted topic are invalid in a recreated topic of the same name.
    pub fn is_topic_id_fresh(&self, refreshed_at_ms: u64, now_ms: u64, max_wait_ms: i32) -> bool {
        if self.topic_id == Uuid::ZERO {
            // The broker has no topic ids, or no request has named the topic yet.
            return true;
        }
        let Some(requested_at_ms) = self.requested_at_ms else {
            return true;
        };
        let idle_ms = now_ms.saturating_sub(requested_at_ms.max(refreshed_at_ms));
        let idle_ms_max = u64::try_from(max_wait_ms).unwrap_or(0) + RESPONSE_LATENCY_MS;
        refreshed_at_ms >= self.invalidated_at_ms && idle_ms <= idle_ms_max
    }

    /// Marks the partition as in flight.
    pub fn on_request_sent(&mut self, topic_id: Uuid, now_ms: u64) {
        self.in_flight = true;
        self.topic_id = topic_id;
        self.requested_at_ms = Some(now_ms);
    }

    /// Records that the broker reported the partition as unknown.
    pub fn invalidate_topic_id(&mut self, now_ms: u64) {
        self.invalidated_at_ms = now_ms;
    }

    /// Clears the backoff after a successful response.
    pub fn reset_backoff(&mut self) {
        self.attempts = 0;
        self.retry_at_ms = 0;
        self.is_unreadable = false;
    }

    /// Discards the buffered batches and rewinds the fetch offset. Returns the number of bytes
    /// freed.
    pub fn drop_fetched(&mut self) -> usize {
        self.fetch_offset = self.next_offset;
        self.fetched
            .drain(..)
            .map(|(_, batch, _)| batch.len())
            .sum()
    }
}

impl ConsumerCore {
    /// Assigns a partition at `start`, replacing any previous assignment of it.
    pub fn assign(&mut self, topic: &str, partition: i32, start: StartAt) {
        self.unassign(topic, partition);
        let key = PartitionKey::new(topic, partition);
        self.positions.insert(key, PartitionState::new(start));
    }

    /// Changes the position of an assigned partition. A paused partition stays paused.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn seek(&mut self, topic: &str, partition: i32, start: StartAt) -> Result<(), FetchError> {
        let paused = self.state_mut(topic, partition)?.paused;
        self.assign(topic, partition, start);
        self.state_mut(topic, partition)?.paused = paused;
        Ok(())
    }

    /// Suspends delivery from a partition until [`ConsumerCore::resume`]. Its buffered batches are
    /// kept unless other partitions need the space.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn pause(&mut self, topic: &str, partition: i32) -> Result<(), FetchError> {
        self.state_mut(topic, partition)?.paused = true;
        let is_target = |key: &PartitionKey| key.topic == *topic && key.partition == partition;
        self.ready_partitions.retain(|key| !is_target(key));
        Ok(())
    }

    /// Resumes a paused partition at its current position.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn resume(&mut self, topic: &str, partition: i32) -> Result<(), FetchError> {
        let position = self.state_mut(topic, partition)?;
        if std::mem::take(&mut position.paused) && !position.fetched.is_empty() {
            self.ready_partitions
                .push_back(PartitionKey::new(topic, partition));
        }
        Ok(())
    }

    /// Stops a partition at its position until the next seek or assignment.
    #[cfg(any(feature = "monoio", feature = "tokio"))]
    pub(crate) fn stop(&mut self, topic: &str, partition: i32) {
        if let Ok(position) = self.state_mut(topic, partition) {
            position.stopped = true;
            self.buffered_bytes -= position.drop_fetched();
        }
    }

    /// Unassigns a partition. Its buffered batches are discarded and in-flight responses for it are
    /// ignored.
    pub fn unassign(&mut self, topic: &str, partition: i32) {
        let key = PartitionKey::new(topic, partition);
        if let Some(mut position) = self.positions.remove(&key) {
            self.buffered_bytes -= position.drop_fetched();
        }
        self.ready_partitions.retain(|ready| *ready != key);
        for PendingRequest { partitions, .. } in self.requests.values_mut() {
            partitions.retain(|requested| *requested != key);
        }
    }

    /// Resets the partitions of recreated topics to the earliest offset, because all their records
    /// are unread.
    pub(super) fn reset_recreated_topics(&mut self, metadata: &Metadata) {
        for (PartitionKey { topic, partition }, position) in &mut self.positions {
            if position.in_flight || position.topic_id == Uuid::ZERO {
                continue;
            }
            let id = metadata.topic(topic.as_str()).map(|topic| topic.id);
            if id.is_none_or(|id| id == Uuid::ZERO || id == position.topic_id) {
                continue;
            }
            self.buffered_bytes -= position.drop_fetched();
            self.ready_partitions
                .retain(|key| key.topic != *topic || key.partition != *partition);
            let paused = position.paused;
            *position = PartitionState::new(StartAt::Earliest);
            position.paused = paused;
        }
    }

    /// Unassigns all partitions.
    pub fn unassign_all(&mut self) {
        self.positions.clear();
        self.ready_partitions.clear();
        self.buffered_bytes = 0;
        for PendingRequest { partitions, .. } in self.requests.values_mut() {
            partitions.clear();
        }
    }

    /// The topic, partition and next offset to deliver, for each partition whose start offset is
    /// resolved.
    pub fn positions(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        self.positions
            .iter()
            .filter(|(_, position)| position.start.is_none())
            .map(|(PartitionKey { topic, partition }, position)| {
                (topic.as_str(), *partition, position.next_offset)
            })
    }

    /// The topic, partition and number of offsets from the position to the end of the log, for each
    /// partition that has been fetched. The end depends on the isolation level. Transaction markers,
    /// aborted records and compacted records count as offsets.
    pub fn lags(&self) -> impl Iterator<Item = (&str, i32, u64)> {
        self.positions
            .iter()
            .filter_map(|(PartitionKey { topic, partition }, position)| {
                let lag = position.end_offset?.saturating_sub(position.next_offset);
                Some((topic.as_str(), *partition, lag.try_into().unwrap_or(0)))
            })
    }

    /// The id of the topic in which a partition's position is valid, once a request has named it.
    #[cfg(any(feature = "monoio", feature = "tokio"))]
    pub(crate) fn topic_id(&self, topic: &str, partition: i32) -> Option<Uuid> {
        let position = self.positions.get(&PartitionKey::new(topic, partition))?;
        Some(position.topic_id).filter(|id| *id != Uuid::ZERO)
    }

    /// The offsets to which start positions such as [`StartAt::Latest`] were resolved.
    #[cfg(any(feature = "monoio", feature = "tokio"))]
    pub(crate) fn initial_offsets(&self) -> impl Iterator<Item = (PartitionKey, i64)> {
        (self.positions.iter())
            .filter_map(|(key, position)| Some((key.clone(), position.initial_offset?)))
    }

    /// All assigned partitions, including those with an unresolved start offset.
    pub(crate) fn assignment(&self) -> impl Iterator<Item = (&str, i32)> {
        let assigned = self.positions.keys();
        assigned.map(|PartitionKey { topic, partition }| (topic.as_str(), *partition))
    }

    /// The partitions that are paused.
    pub fn paused(&self) -> impl Iterator<Item = (&str, i32)> {
        self.positions
            .iter()
            .filter(|(_, position)| position.paused)
            .map(|(PartitionKey { topic, partition }, _)| (topic.as_str(), *partition))
    }

    /// The topics that have assigned partitions.
    pub fn topics(&self) -> Vec<String> {
        let mut topics: Vec<String> = self
            .positions
            .keys()
            .map(|key| key.topic.to_string())
            .collect();
        topics.dedup();
        topics
    }

    /// Whether every partition has been consumed up to its last reported high watermark, or its last
    /// stable offset for [`Isolation::ReadCommitted`](super::Isolation). Returns `false`
    /// if an error has stopped a partition.
    pub fn is_at_end(&self) -> bool {
        self.positions.values().all(|position| {
            let end = position.end_offset;
            let is_consumed = end.is_some_and(|end| position.next_offset >= end);
            !position.stopped && position.start.is_none() && is_consumed
        })
    }

    /// Whether an error has stopped any partition. Seeking or assigning the partition restarts it.
    pub fn has_stopped_partition(&self) -> bool {
        self.positions.values().any(|position| position.stopped)
    }

    /// Whether the leader of any partition reports a storage error.
    pub(crate) fn has_unreadable_partition(&self) -> bool {
        self.positions
            .values()
            .any(|position| position.is_unreadable)
    }

    /// Evicts batches of paused partitions until the buffer is below its limit, and returns whether
    /// it is. Partitions with a fetch in flight are skipped, because the response continues after
    /// their buffered batches.
    pub(super) fn reclaim_buffer_space(&mut self) -> bool {
        let buffered_bytes_max = self.settings.buffered_bytes_max;
        let is_evictable = |position: &&mut PartitionState| position.paused && !position.in_flight;
        let mut paused = self.positions.values_mut().filter(is_evictable);
        while self.buffered_bytes >= buffered_bytes_max {
            match paused.next() {
                Some(position) => self.buffered_bytes -= position.drop_fetched(),
                None => return false,
            }
        }
        true
    }

    fn state_mut(
        &mut self,
        topic: &str,
        partition: i32,
    ) -> Result<&mut PartitionState, FetchError> {
        let key = PartitionKey::new(topic, partition);
        match self.positions.get_mut(&key) {
            Some(position) => Ok(position),
            None => Err(FetchError::NotAssigned {
                topic: key.topic,
                partition,
            }),
        }
    }
}
