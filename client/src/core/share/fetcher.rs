//! Schedules ShareFetch requests and decodes their messages.
//!
//! A leader without messages receives a probe, which is a long poll that leases nothing. A fetch
//! leases messages and does not wait. A consumer with capacity for one message can therefore wait on
//! all leaders.
//!
//! Invariants:
//! 1. A fetch requests only the capacity that buffered messages and other fetches leave, plus the prefetch.
//! 2. A response yields no more messages than requested, and only records that it leased.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use corelog_batch::{
    BatchError, BatchHeader, Record, batches, decompress, records, verify_stored_batch,
};
use corelog_wire::{
    ErrorCode, START_TIMESTAMP_UNSET, ShareFetchPartitionData, ShareFetchRequest,
    ShareFetchResponse, ShareRequestPartition, ShareRequestTopic, Uuid, WireString,
};

use super::leases::Lease;
use super::{Leases, Message, Nack, ShareSettings, push_partition};
use crate::core::{Metadata, StartAt};

/// How long a broker holds a probe.
pub(crate) const PROBE_WAIT_MS: u64 = 500;
/// Limits the request rate if a broker completes probes early.
const EMPTY_PROBE_INTERVAL_MS: u64 = 50;
/// Maximum number of messages in one fetch.
const MESSAGES_MAX: usize = 10_000;
/// A message that is not delivered within this time after its arrival, or within a third of its lease, is returned.
const UNDELIVERED_MS_MAX: u64 = 1_000;

/// A fetch or probe in flight.
#[derive(Debug)]
pub(crate) struct PendingFetch {
    pub broker: i32,
    /// Zero for a probe.
    messages_max: usize,
    sent_at_ms: u64,
}

/// An error in a ShareFetch response.
#[derive(Debug)]
pub(crate) struct FetchFailure {
    pub operation: String,
    pub code: ErrorCode,
    pub message: Option<WireString>,
}

#[derive(Debug, Default)]
struct Leader {
    topics: Vec<ShareRequestTopic>,
    has_messages: bool,
    requests_in_flight: usize,
    retry_at_ms: u64,
    /// When the last probe that found no messages was sent.
    empty_at_ms: Option<u64>,
}

/// The fetch state of one consumer.
#[derive(Debug)]
pub(crate) struct Fetcher {
    settings: ShareSettings,
    leaders: BTreeMap<i32, Leader>,
    topic_names: BTreeMap<Uuid, WireString>,
    /// The broker to try first. It rotates so that a backlog on one broker cannot starve the others.
    next_broker: i32,
    /// The number of messages that the fetches in flight may return.
    requested: usize,
    /// Whether the latest messages came from an ordered topic.
    is_ordered: bool,
    /// The number of messages that may be leased beyond the caller's capacity.
    pub prefetch: usize,
    /// Whether unordered messages are also worth leasing in advance.
    pub prefetches_unordered: bool,
}

impl Fetcher {
    pub fn new(mut settings: ShareSettings) -> Self {
        settings.topics.sort();
        settings.topics.dedup();
        Self {
            settings,
            leaders: BTreeMap::new(),
            topic_names: BTreeMap::new(),
            next_broker: 0,
            requested: 0,
            is_ordered: false,
            prefetch: 0,
            prefetches_unordered: false,
        }
    }

    pub fn settings(&self) -> &ShareSettings {
        &self.settings
    }

    /// Groups the partitions by their current leader.
    pub fn on_metadata(&mut self, metadata: &Metadata) {
        self.leaders
            .values_mut()
            .for_each(|leader| leader.topics.clear());
        for name in &self.settings.topics {
            let Some(topic) = metadata
                .topic(name.as_str())
                .filter(|topic| topic.error.is_none())
            else {
                continue;
            };
            self.topic_names.retain(|_, other| other != name);
            self.topic_names.insert(topic.id, name.clone());
            for &partition_index in topic.partitions.keys() {
                if let Some(broker) = metadata.leader(name.as_str(), partition_index) {
                    let partition = ShareRequestPartition {
                        partition_index,
                        acknowledgement_batches: Vec::new(),
                    };
                    push_partition(
                        &mut self.leaders.entry(broker).or_default().topics,
                        topic.id,
                        partition,
                    );
                }
            }
        }
        self.leaders
            .retain(|_, leader| !leader.topics.is_empty() || leader.requests_in_flight > 0);
    }

    /// Whether the broker leads one of the partitions.
    pub fn is_leader(&self, broker: i32) -> bool {
        self.leaders
            .get(&broker)
            .is_some_and(|leader| !leader.topics.is_empty())
    }

    /// Whether a request that may lease messages is in flight.
    pub fn is_fetching(&self) -> bool {
        self.requested > 0
    }

    /// Whether every leader has responded without messages to a probe sent at or after `at_ms`.
    pub fn is_empty_since(&self, at_ms: u64) -> bool {
        let mut current = self
            .leaders
            .values()
            .filter(|leader| !leader.topics.is_empty())
            .peekable();
        current.peek().is_some()
            && current.all(|leader| leader.empty_at_ms.is_some_and(|sent_ms| sent_ms >= at_ms))
    }

    /// The number of messages that are worth leasing in advance for one handler.
    pub fn lookahead(&self, leases: &Leases) -> usize {
        if self.is_ordered || self.prefetches_unordered {
            leases.lookahead.messages
        } else {
            0
        }
    }

    pub fn stall_reason(&self, leases: &Leases) -> Option<&'static str> {
        leases
            .late_at_ms
            .is_some_and(|at_ms| !self.is_empty_since(at_ms))
            .then_some("leases expired before their messages were delivered; raise lease_ms")
    }

    /// Returns a request for a caller that can start `capacity` messages. Call until it returns `None`.
    pub fn next_request(
        &mut self,
        leases: &Leases,
        capacity: usize,
        now_ms: u64,
        mut is_ready: impl FnMut(i32) -> bool,
    ) -> Option<(PendingFetch, ShareFetchRequest)> {
        let free = capacity
            .min(MESSAGES_MAX)
            .saturating_sub(self.requested + leases.buffered());
        let mut leaders = self
            .leaders
            .range(self.next_broker..)
            .chain(self.leaders.range(..self.next_broker));
        let (&broker, _) = leaders.find(|(broker, leader)| {
            let is_useful = if leader.has_messages {
                free > 0
            } else {
                capacity > 0 && leader.requests_in_flight == 0
            };
            is_useful
                && !leader.topics.is_empty()
                && leader.retry_at_ms <= now_ms
                && is_ready(**broker)
        })?;
        let leader = self.leaders.get_mut(&broker)?;
        let probe = !leader.has_messages;
        let prefetch = self.prefetch.saturating_sub(leases.waiting);
        let messages_max = if probe {
            0
        } else {
            (free + prefetch).min(MESSAGES_MAX)
        };
        leader.requests_in_flight += 1;
        self.requested += messages_max;
        debug_assert!(
            probe || self.requested + leases.buffered() <= capacity.saturating_add(prefetch),
            "invariant 1: {} messages are requested and {} buffered, for a capacity of {capacity}",
            self.requested,
            leases.buffered()
        );
        if !probe {
            self.next_broker = broker.wrapping_add(1);
        }
        let settings = &self.settings;
        let request = ShareFetchRequest {
            group_id: settings.group.clone(),
            // A broker that ignores the tagged fields must reject the request and not open a session.
            share_session_epoch: 1,
            max_wait_ms: if probe { PROBE_WAIT_MS as i32 } else { 0 },
            max_bytes: settings.fetch_bytes_max.max(1),
            max_records: messages_max.max(1) as i32,
            topics: leader.topics.clone(),
            lease_ms: settings
                .lease_ms
                .map_or(0, |lease_ms| lease_ms.try_into().unwrap_or(i32::MAX)),
            max_run_length: self.lookahead(leases) as i32 + 1,
            use_receipts: !probe,
            probe,
            start_timestamp: match settings.start {
                Some(StartAt::Earliest) => -2,
                Some(StartAt::Latest) => -1,
                Some(StartAt::Time(time_ms)) => time_ms.max(0),
                Some(StartAt::Offset(_)) | None => START_TIMESTAMP_UNSET,
            },
            ..ShareFetchRequest::default()
        };
        let pending = PendingFetch {
            broker,
            messages_max,
            sent_at_ms: now_ms,
        };
        Some((pending, request))
    }

    /// Applies a response, or `None` after a disconnect, and returns its most severe error. A broker
    /// that returned only errors receives no request before `retry_at_ms`.
    pub fn on_response(
        &mut self,
        pending: PendingFetch,
        response: Option<ShareFetchResponse>,
        leases: &mut Leases,
        now_ms: u64,
        retry_at_ms: u64,
    ) -> Option<FetchFailure> {
        self.requested -= pending.messages_max;
        let buffered_before = leases.buffered();
        let response = response.unwrap_or_else(|| ShareFetchResponse {
            error_code: ErrorCode::NETWORK_EXCEPTION,
            ..ShareFetchResponse::default()
        });
        let group = self.settings.group.clone();
        let mut failure = (!response.error_code.is_none()).then(|| FetchFailure {
            operation: format!("fetching for share group {group}"),
            code: response.error_code,
            message: response.error_message,
        });
        let is_probe = pending.messages_max == 0;
        let mut has_messages = false;
        let mut remaining = pending.messages_max;
        let lease_ms: u32 = response.acquisition_lock_timeout_ms.try_into().unwrap_or(0);
        let return_at_ms = (now_ms + UNDELIVERED_MS_MAX.min((lease_ms / 3).into()))
            .min(pending.sent_at_ms + u64::from(lease_ms));
        for topic in response.responses {
            let Some(name) = self.topic_names.get(&topic.topic_id).cloned() else {
                continue;
            };
            for data in topic.partitions {
                if data.error_code.is_none() {
                    // A probe lists only the partitions that have messages.
                    has_messages |= is_probe || !data.acquired_records.is_empty();
                    let lease = Lease {
                        topic: name.clone(),
                        topic_id: topic.topic_id,
                        partition: data.partition_index,
                        // A slice would keep the whole response in memory.
                        receipt: Bytes::copy_from_slice(&data.receipt),
                        lease_ms,
                        since_ms: pending.sent_at_ms,
                        return_at_ms,
                    };
                    remaining -= self.accept(lease, &data, remaining, leases);
                } else if failure
                    .as_ref()
                    .is_none_or(|failure| failure.code.is_retriable())
                {
                    failure = Some(FetchFailure {
                        operation: format!(
                            "fetching {name}/{} for share group {group}",
                            data.partition_index
                        ),
                        code: data.error_code,
                        message: data.error_message,
                    });
                }
            }
        }
        debug_assert!(
            leases.buffered() <= buffered_before + pending.messages_max,
            "invariant 2: a response yielded more than {} messages",
            pending.messages_max
        );
        if let Some(leader) = self.leaders.get_mut(&pending.broker) {
            leader.requests_in_flight -= 1;
            leader.has_messages = has_messages;
            leader.empty_at_ms = None;
            if !has_messages && failure.is_some() {
                leader.retry_at_ms = retry_at_ms;
            } else if !has_messages && is_probe && response.throttle_time_ms <= 0 {
                leader.empty_at_ms = Some(pending.sent_at_ms);
                leader.retry_at_ms = pending.sent_at_ms + EMPTY_PROBE_INTERVAL_MS;
            }
        }
        failure
    }

    /// Takes up to `limit` leased offsets of a partition and returns their number. An unreadable record counts
    /// as a failed attempt, so that it is eventually dead-lettered with the cause.
    fn accept(
        &mut self,
        lease: Lease,
        data: &ShareFetchPartitionData,
        limit: usize,
        leases: &mut Leases,
    ) -> usize {
        let offsets = data.acquired_records.iter().flat_map(|range| {
            (range.first_offset..=range.last_offset).map(move |offset| (offset, range))
        });
        let mut offsets = Vec::from_iter(offsets.take(limit));
        offsets.sort_by_key(|(offset, _)| *offset);
        offsets.dedup_by_key(|(offset, _)| *offset);
        let count @ 1.. = offsets.len() else {
            return 0;
        };
        self.is_ordered = data.order != ShareFetchPartitionData::UNORDERED;
        let lease = Arc::new(lease);
        let ids = leases.open(&lease, &offsets);
        let mut unread = offsets.into_iter().zip(ids).peekable();
        let mut has_gap = false;
        // The last delivery of each run.
        let mut lasts = HashMap::with_capacity(if self.is_ordered { count } else { 0 });
        let result = self.read_records(data, |header, record| {
            let offset = record.offset(header);
            while let Some((_, id)) = unread.next_if(|((next, _), _)| *next < offset) {
                leases.settle(id, Err(Nack::gap()), 0);
                has_gap = self.is_ordered;
            }
            match unread.next_if(|((next, _), _)| *next == offset) {
                None => {}
                // The missing record may be the predecessor of any later one.
                Some((_, id)) if has_gap => leases.settle(id, Err(Nack::unprocessed()), 0),
                Some(((_, range), delivery)) => {
                    let key = match data.order {
                        ShareFetchPartitionData::UNORDERED => None,
                        ShareFetchPartitionData::KEY_ORDER => record.key.clone(),
                        _ => Some(Bytes::new()),
                    };
                    let message = Message {
                        topic: lease.topic.clone(),
                        partition: lease.partition,
                        offset,
                        timestamp_ms: record.timestamp_ms(header),
                        key: record.key,
                        value: record.value,
                        headers: record.headers,
                        attempt: range.delivery_count.max(1).unsigned_abs().into(),
                        first_seen_ms: range.first_seen_ms,
                        is_isolated: data.is_isolated,
                        topic_id: lease.topic_id,
                        delivery,
                    };
                    leases.offer(message, key.and_then(|key| lasts.insert(key, delivery)));
                }
            }
            unread.peek().is_some()
        });
        for ((offset, _), id) in unread {
            let nack = match &result {
                Ok(end_offset) if offset < *end_offset => Nack::gap(),
                Ok(_) => Nack::transient("the fetch response did not contain the leased record"),
                Err(error) => {
                    Nack::transient(format!("the client failed to decode the batch: {error}"))
                }
            };
            leases.settle(id, Err(nack), 0);
        }
        count
    }

    /// Visits records until `visit` returns `false`. Returns the offset after the last batch that was read.
    fn read_records(
        &self,
        data: &ShareFetchPartitionData,
        mut visit: impl FnMut(&BatchHeader, Record) -> bool,
    ) -> Result<i64, BatchError> {
        let mut end_offset = 0;
        for batch in batches(data.records.to_bytes()) {
            let (header, batch) = batch?;
            verify_stored_batch(&batch)?;
            end_offset = header.next_offset();
            if header.attributes.is_control() {
                continue;
            }
            let body = decompress(&batch, self.settings.decompressed_bytes_max)?;
            for record in records(&header, body) {
                if !visit(&header, record?) {
                    return Ok(end_offset);
                }
            }
        }
        Ok(end_offset)
    }
}
