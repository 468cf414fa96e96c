//! Follows a cutover, in which the broker moves keys to new partitions and keeps their order.
//!
//! When a topic has a new slot table, the producer sends no new batch and resolves those that it has sent. Each is either
//! stored, or rejected with a guarantee that no attempt was. The remaining records are then partitioned again.
//!
//! Invariant: all pending records of a topic were partitioned with one table, so those of a key are in one queue.

use corelog_batch::{BatchHeader, Record, SlotTable, decompress, records};
use corelog_wire::ErrorCode;

use super::outcome::{BatchOutcome, Outcome, PublishFailure};
use super::partition_queue::{AppendContext, ClosedBatch, PartitionQueue};
use super::record::{BATCH_BYTES_MAX, ProducerRecord};
use super::{PartitionKey, ProducerCore};

/// The error of a batch that has a key of another partition.
pub(super) const WRONG_PARTITION: ErrorCode = ErrorCode::INVALID_PARTITIONS;

impl ProducerCore {
    /// Applies the slot table of a topic ([`crate::core::TopicMetadata::slot_table`]), and registers the topic if necessary.
    /// Call it before [`ProducerCore::set_topic`]. An older table than the current one is ignored.
    pub fn set_slot_table(&mut self, name: &str, table: &SlotTable) {
        if !self.has_topic(name) {
            self.set_topic(name, table.partitions());
        }
        let index = self.topics_by_name.get(name).copied();
        if let Some((index, topic)) =
            index.and_then(|index| Some((index, self.topics.get_mut(index)?)))
        {
            topic.offer_table(table);
            self.reroute_if_resolved(index, self.last_request_ms);
        }
    }

    /// Whether the batch was rejected because the topic's table is outdated, and not because a record names a partition
    /// that does not own its key.
    pub(super) fn is_moved(&self, key: PartitionKey, index: usize) -> bool {
        let topic = &self.topics[key.topic];
        let Some(batch) = topic.queues[key.partition].in_flight.get(index) else {
            return false;
        };
        let is_own = |(record, _): (Record, i64)| {
            (record.key).is_none_or(|record_key| {
                topic.partition_of_key(&record_key) as usize == key.partition
            })
        };
        decode(batch).into_iter().all(is_own)
    }

    /// Switches a topic to its next table, unless a sent batch has no final response yet.
    pub(super) fn reroute_if_resolved(&mut self, index: usize, now_ms: u64) {
        let topic = &mut self.topics[index];
        if !topic.has_next_table() || !topic.queues.iter().all(PartitionQueue::is_resolved) {
            return;
        }
        let mut pending = Vec::new();
        for (partition, queue) in (0_u32..).zip(&mut topic.queues) {
            for batch in queue.take_all() {
                self.buffered_bytes -= batch.buffered_bytes;
                let deadline_ms = batch.deadline_ms;
                let records = batch.entries.iter().copied().zip(decode(&batch));
                pending
                    .extend(records.map(|(entry, record)| (entry, record, partition, deadline_ms)));
            }
        }
        topic.apply_next_table(&self.settings);
        pending.sort_unstable_by_key(|(entry, ..)| entry.id);
        for (entry, (record, timestamp_ms), partition, deadline_ms) in pending {
            let partition = match &record.key {
                Some(key) if !entry.has_explicit_partition => topic.partition_of_key(key),
                _ => partition,
            };
            let headers = Vec::from_iter(record.headers.refs());
            let record = ProducerRecord {
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                headers: &headers,
                timestamp_ms,
                timeout_ms: Some(deadline_ms.saturating_sub(now_ms)),
                ..ProducerRecord::to("")
            };
            let context = AppendContext {
                settings: &self.settings,
                reserve_bytes_max: topic.reserve_bytes_max,
                id_header: None,
                is_transactional: self.transactional_id.is_some(),
                now_ms,
            };
            match topic.queues[partition as usize].append(&record, entry, &context) {
                Ok(appended) => self.buffered_bytes += appended.bytes,
                Err(error) => {
                    let failure = PublishFailure::Rejected {
                        code: WRONG_PARTITION,
                        message: Some(error.to_string().into()),
                    };
                    if self.transactional_id.is_some() {
                        self.transaction_failure.get_or_insert(failure.clone());
                    }
                    self.outcomes.push_back(BatchOutcome {
                        topic: topic.name.clone(),
                        partition: partition.cast_signed(),
                        outcome: Outcome::Failed(failure),
                        entries: vec![entry],
                        first_message_id: self.first_message_id,
                        repeated: Vec::new(),
                    });
                }
            }
        }
    }
}

/// The records of a batch, with their timestamps.
fn decode(batch: &ClosedBatch) -> Vec<(Record, i64)> {
    let bytes = batch.to_bytes();
    let decoded = || {
        let header = BatchHeader::parse(&bytes).ok()?;
        let body = decompress(&bytes, BATCH_BYTES_MAX).ok()?;
        let with_timestamp = |record: Record| {
            let timestamp_ms = record.timestamp_ms(&header);
            (record, timestamp_ms)
        };
        let records = records(&header, body).map(|record| record.ok().map(with_timestamp));
        records.collect::<Option<Vec<_>>>()
    };
    decoded().unwrap_or_else(|| unreachable!("a locally built batch is valid"))
}
