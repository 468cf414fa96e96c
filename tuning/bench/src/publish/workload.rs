//! The benchmark workload: batches that are built once per partition and get a new header for each
//! use.

use std::cell::RefCell;
use std::num::NonZeroU32;
use std::rc::Rc;

use corelog_client::batch::{BatchBuilder, BatchOptions, BuildError, partition_for_key};
use corelog_client::core::{BatchStamp, PreparedBatch};
use corelog_client::wire::Records;
use corelog_tools::Error;
use corelog_tuning::workload::RecordGenerator;

/// Batches shared by producers on the same thread.
pub type SharedBatches = Rc<RefCell<PartitionBatches>>;

/// A partition and the batches to publish to it.
#[derive(Clone, Debug)]
pub struct PartitionWorkload {
    pub partition: i32,
    pub batches: SharedBatches,
}

/// Builds the batches for each partition, omitting partitions that no key maps to.
pub fn build_partition_batches(
    partitions: NonZeroU32,
    keys: u64,
    record_bytes: usize,
    batch_bytes_max: usize,
) -> Result<Vec<PartitionWorkload>, Error> {
    let count = i32::try_from(partitions.get()).unwrap_or(i32::MAX);
    let mut all = Vec::new();
    let mut shared: Option<SharedBatches> = None;
    for partition in 0..count {
        if let Some(shared) = &shared {
            all.push(PartitionWorkload {
                partition,
                batches: Rc::clone(shared),
            });
            continue;
        }
        let batches =
            PartitionBatches::new(partition, partitions, keys, record_bytes, batch_bytes_max)?;
        let Some(batches) = batches else { continue };
        let batches = Rc::new(RefCell::new(batches));
        if keys == 0 {
            shared = Some(Rc::clone(&batches));
        }
        all.push(PartitionWorkload { partition, batches });
    }
    Ok(all)
}

/// Cached batches of one partition. Entry `k` holds `k + 1` records.
#[derive(Debug)]
pub struct PartitionBatches {
    keys: Vec<Vec<u8>>,
    record_bytes: usize,
    batch_bytes_max: usize,
    by_record_count: Vec<Option<Rc<PreparedBatch>>>,
}

impl PartitionBatches {
    /// Prepares batches whose record values have `record_bytes`. `keys` is the number
    /// of distinct keys in the topic, or 0 for no keys. Returns `None` if no key maps to this
    /// partition.
    pub fn new(
        partition: i32,
        partitions: NonZeroU32,
        keys: u64,
        record_bytes: usize,
        batch_bytes_max: usize,
    ) -> Result<Option<Self>, Error> {
        let partition_index = u32::try_from(partition).unwrap_or(0);
        let partition_keys: Vec<Vec<u8>> = (0..keys)
            .map(|key| format!("key-{key:012}").into_bytes())
            .filter(|key| partition_for_key(key, partitions) == partition_index)
            .collect();
        if keys > 0 && partition_keys.is_empty() {
            return Ok(None);
        }
        let mut batches = Self {
            keys: partition_keys,
            record_bytes,
            batch_bytes_max,
            by_record_count: Vec::new(),
        };
        let records_max = batches.build(u32::MAX)?.record_count();
        batches
            .by_record_count
            .resize(usize::try_from(records_max).unwrap_or(1), None);
        Ok(Some(batches))
    }

    /// Records in a full batch.
    pub fn records_max(&self) -> u32 {
        u32::try_from(self.by_record_count.len()).unwrap_or(u32::MAX)
    }

    /// Returns a batch of `records` records, capped at a full batch, with the header fields in
    /// `stamp`. Each size is built once.
    pub fn batch(&mut self, records: u32, stamp: BatchStamp) -> Result<Records, Error> {
        let records = records.clamp(1, self.records_max());
        let index = records as usize - 1;
        if let Some(Some(prepared)) = self.by_record_count.get(index) {
            return Ok(prepared.stamped(stamp));
        }
        let prepared = Rc::new(self.build(records)?);
        let stamped = prepared.stamped(stamp);
        if let Some(slot) = self.by_record_count.get_mut(index) {
            *slot = Some(prepared);
        }
        Ok(stamped)
    }

    fn build(&self, records: u32) -> Result<PreparedBatch, Error> {
        let generator = RecordGenerator::new(self.record_bytes, 0, 0.0);
        let mut value = Vec::new();
        let mut builder = BatchBuilder::new(BatchOptions {
            batch_bytes_max: self.batch_bytes_max,
            ..BatchOptions::default()
        });
        for index in 0..records {
            let key = match self.keys.len() {
                0 => None,
                count => self.keys.get(index as usize % count).map(Vec::as_slice),
            };
            generator.write(0, index.into(), &mut value);
            value.truncate(self.record_bytes);
            match builder.append(0, key, Some(&value), &[]) {
                Ok(_) => {}
                Err(BuildError::Full { .. }) if index > 0 => break,
                Err(error) => {
                    return Err(Error::Usage(format!(
                        "{error}; raise --batch-bytes or lower --record-bytes"
                    )));
                }
            }
        }
        let to_error = |message: String| Error::new(format!("failed to build a batch: {message}"));
        let batch = builder
            .build()
            .map_err(|error| to_error(error.to_string()))?;
        PreparedBatch::new(batch.freeze()).map_err(|error| to_error(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use corelog_client::batch::{BatchLimits, decompress, record_refs, verify_producer_batch};

    use super::*;

    const STAMP: BatchStamp = BatchStamp {
        producer_id: 7,
        producer_epoch: 0,
        base_sequence: 5,
        base_timestamp_ms: 1_000,
    };

    fn four() -> NonZeroU32 {
        NonZeroU32::new(4).unwrap()
    }

    #[test]
    fn keys_follow_the_default_partitioner() {
        for partition in 0..4 {
            let mut batches = PartitionBatches::new(partition, four(), 100, 50, 10_000)
                .unwrap()
                .unwrap();
            let records = batches.records_max();
            let batch = batches.batch(records, STAMP).unwrap().to_bytes();
            let header = verify_producer_batch(&batch, &BatchLimits::default()).unwrap();
            let body = decompress(&batch, 1 << 20).unwrap();
            for record in record_refs(&header, &body) {
                let key = record.unwrap().key.unwrap();
                assert_eq!(partition_for_key(key, four()), partition as u32);
            }
        }
    }

    #[test]
    fn partition_without_keys_is_skipped() {
        let with_batches = (0..4)
            .filter(|partition| {
                let batches = PartitionBatches::new(*partition, four(), 1, 50, 10_000);
                batches.unwrap().is_some()
            })
            .count();
        assert_eq!(with_batches, 1);
    }

    #[test]
    fn batches_respect_the_size_limit_and_requested_record_count() {
        let mut batches = PartitionBatches::new(0, four(), 0, 1_000, 16_000)
            .unwrap()
            .unwrap();
        assert_eq!(batches.records_max(), 15);
        let full = batches.batch(u32::MAX, STAMP).unwrap().to_bytes();
        assert!(full.len() <= 16_000);
        let batch = batches.batch(3, STAMP).unwrap().to_bytes();
        let header = verify_producer_batch(&batch, &BatchLimits::default()).unwrap();
        assert_eq!(header.record_count, 3);
    }

    #[test]
    fn oversized_record_is_a_usage_error() {
        let error = PartitionBatches::new(0, four(), 0, 1_000, 500).unwrap_err();
        assert!(matches!(error, Error::Usage(_)), "{error:?}");
    }
}
