//! Per-topic producer state: partition queues, partitioning and durability.

use std::num::NonZeroU32;

use corelog_batch::{SlotTable, partition_for_key};
use corelog_wire::WireString;

use super::outcome::Durability;
use super::partition_queue::PartitionQueue;
use super::record::{EnqueueError, ProducerRecord};
use super::settings::ProducerSettings;
use crate::core::Rng;

/// The topic setting that selects the partitioner. Without a slot table, this client supports only
/// murmur2, Kafka's default. It may start with that under `auto` and `client`.
const PARTITIONER_SETTING: &str = "corelog.partitioner";
const SUPPORTED_PARTITIONERS: [&str; 3] = ["murmur2", "auto", "client"];

/// The topic setting that defines the guarantee of an acknowledgment.
const DURABILITY_SETTING: &str = "corelog.durability";

/// The topic setting that limits inline values. Without it, or with -1, every value is inline.
pub(crate) const INLINE_SETTING: &str = "corelog.inline.max.bytes";

#[derive(Debug)]
pub(super) struct TopicQueues {
    pub name: WireString,
    pub queues: Vec<PartitionQueue>,
    pub durability: Durability,
    pub inline_bytes_max: usize,
    /// Maximum preallocation for a new batch, so that all partitions together stay within the
    /// producer's buffer limit.
    pub reserve_bytes_max: usize,
    partition_count: NonZeroU32,
    /// The name of the topic's partitioner, if this client does not implement it.
    unsupported_partitioner: Option<WireString>,
    /// The current partition for keyless records, chosen on first use.
    sticky: Option<u32>,
    /// The table with which the pending records were partitioned.
    table: Option<SlotTable>,
    /// A newer table, which applies once the sent batches are resolved.
    next_table: Option<SlotTable>,
}

impl TopicQueues {
    pub fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            queues: Vec::new(),
            durability: Durability::Unspecified,
            inline_bytes_max: usize::MAX,
            reserve_bytes_max: 0,
            partition_count: NonZeroU32::MIN,
            unsupported_partitioner: None,
            sticky: None,
            table: None,
            next_table: None,
        }
    }

    /// Raises the partition count, unless a slot table determines it.
    pub fn set_partition_count(&mut self, count: NonZeroU32, settings: &ProducerSettings) {
        if self.table.is_none() && self.next_table.is_none() {
            self.grow(count, settings);
        }
    }

    /// Schedules the switch to `table`, if it is newer. Every cutover raises the partition count. Another hash counts as
    /// newer, because the broker rejects the keys that an older one misplaces.
    pub fn offer_table(&mut self, table: &SlotTable) {
        let newest = self.next_table.as_ref().or(self.table.as_ref());
        let is_newer = match newest {
            Some(newest) if table.partitions() == newest.partitions() => {
                table.hash() != newest.hash()
            }
            Some(newest) => table.partitions() > newest.partitions(),
            None => table.partitions() >= self.partition_count,
        };
        if is_newer {
            self.next_table = Some(table.clone());
            self.queues
                .iter_mut()
                .for_each(|queue| queue.is_held = true);
        }
    }

    pub fn has_next_table(&self) -> bool {
        self.next_table.is_some()
    }

    /// Switches to the next table. The queues must be empty.
    pub fn apply_next_table(&mut self, settings: &ProducerSettings) {
        if let Some(table) = self.next_table.take() {
            self.queues
                .iter_mut()
                .for_each(|queue| queue.is_held = false);
            self.grow(table.partitions(), settings);
            self.table = Some(table);
        }
    }

    pub fn partition_of_key(&self, key: &[u8]) -> u32 {
        match &self.table {
            Some(table) => table.partition_of(key),
            None => partition_for_key(key, self.partition_count),
        }
    }

    /// Raises the partition count. A lower count is ignored, because topics do not shrink.
    fn grow(&mut self, partition_count: NonZeroU32, settings: &ProducerSettings) {
        self.partition_count = self.partition_count.max(partition_count);
        let existing = self.queues.len() as i32;
        let count = i32::try_from(self.partition_count.get()).unwrap_or(i32::MAX);
        self.queues
            .extend((existing..count).map(PartitionQueue::new));
        self.reserve_bytes_max = settings.buffered_bytes_max / self.queues.len().max(1);
    }

    /// Resets the partition count after the topic was recreated.
    pub fn on_recreated(&mut self, partition_count: NonZeroU32) {
        self.partition_count = partition_count;
        self.sticky = None;
        self.table = None;
        self.next_table = None;
        self.queues
            .iter_mut()
            .for_each(|queue| queue.is_held = false);
    }

    /// Applies the settings that concern producers. Other Kafka-compatible brokers have none of them
    /// and leave partitioning to clients, so murmur2 is the correct default.
    pub fn apply_settings<'s>(&mut self, settings: impl Iterator<Item = (&'s str, &'s str)>) {
        self.durability = Durability::Unspecified;
        self.unsupported_partitioner = None;
        self.inline_bytes_max = usize::MAX;
        for (name, value) in settings {
            match name {
                DURABILITY_SETTING => self.durability = Durability::from_name(value),
                INLINE_SETTING => self.inline_bytes_max = value.parse().unwrap_or(usize::MAX),
                PARTITIONER_SETTING if !SUPPORTED_PARTITIONERS.contains(&value) => {
                    self.unsupported_partitioner = Some(value.into());
                }
                _ => {}
            }
        }
    }

    /// Returns the record's explicit partition, or the partition for its key.
    pub fn partition_of(&self, record: &ProducerRecord<'_>) -> Result<u32, EnqueueError> {
        let partitions = self.partition_count;
        if let Some(partition) = record.partition {
            let index = u32::try_from(partition).ok();
            return index.filter(|index| *index < partitions.get()).ok_or(
                EnqueueError::UnknownPartition {
                    partition,
                    partitions: partitions.get(),
                },
            );
        }
        match &self.unsupported_partitioner {
            Some(partitioner) if self.table.is_none() && self.next_table.is_none() => {
                Err(EnqueueError::UnsupportedPartitioner {
                    partitioner: partitioner.clone(),
                })
            }
            _ => Ok(self.partition_of_key(record.key.unwrap_or_default())),
        }
    }

    /// Selects the partition for a keyless record. Stays on one partition until its batch is full
    /// or sent, then moves to the next (KIP-480).
    pub fn sticky_partition(
        &mut self,
        record_bytes: usize,
        settings: &ProducerSettings,
        rng: &mut Rng,
    ) -> u32 {
        let partitions = self.partition_count.get();
        let Some(last) = self.sticky else {
            // A random start spreads short-lived producers over all partitions.
            let first = rng.next_u64() % u64::from(partitions);
            return *self.sticky.insert(u32::try_from(first).unwrap_or(0));
        };
        let queue = self.queues.get_mut(last as usize);
        if queue.is_some_and(|queue| queue.fits_or_close(record_bytes, settings)) {
            return last;
        }
        *self.sticky.insert((last + 1) % partitions)
    }
}
