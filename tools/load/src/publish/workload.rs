//! The benchmark workload: batches that are built once per partition and get a new header for each
//! use.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::rc::Rc;

use corelog_client::batch::{BatchBuilder, BatchOptions, BuildError, partition_for_key};
use corelog_client::core::{BatchStamp, PreparedBatch};
use corelog_client::wire::Records;
use corelog_tools::Error;
use corelog_tuning::workload::RecordGenerator;

/// Memory of one thread for prebuilt batches. Beyond it, a batch is built for each use.
const CACHE_BYTES_MAX: usize = 512 << 20;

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
    let mut keys_by_partition = vec![Vec::new(); partitions.get() as usize];
    for key in (0..keys).map(|key| format!("key-{key:012}").into_bytes()) {
        let partition_keys = &mut keys_by_partition[partition_for_key(&key, partitions) as usize];
        // Only the keys that fit in one batch are used.
        if partition_keys.len() * (key.len() + record_bytes) <= batch_bytes_max {
            partition_keys.push(key);
        }
    }
    let source = Rc::new(BatchSource {
        generator: RecordGenerator::new(record_bytes, 0, 0.0),
        record_bytes,
        batch_bytes_max,
        cached_bytes: Cell::new(0),
    });
    let mut all: Vec<PartitionWorkload> = Vec::new();
    let mut full_batch_records = None;
    for (partition, partition_keys) in (0..).zip(keys_by_partition) {
        if keys > 0 && partition_keys.is_empty() {
            continue;
        }
        // All keys have the same length, so all full batches have the same number of records.
        let records_max = match full_batch_records {
            Some(records) => records,
            None => {
                u32::try_from(source.build(&partition_keys, u32::MAX)?.record_count()).unwrap_or(1)
            }
        };
        full_batch_records = Some(records_max);
        let batches = match all.first() {
            Some(first) if keys == 0 => Rc::clone(&first.batches),
            _ => Rc::new(RefCell::new(PartitionBatches {
                source: Rc::clone(&source),
                keys: partition_keys,
                records_max,
                by_record_count: BTreeMap::new(),
            })),
        };
        all.push(PartitionWorkload { partition, batches });
    }
    Ok(all)
}

/// Cached batches of one partition.
#[derive(Debug)]
pub struct PartitionBatches {
    source: Rc<BatchSource>,
    keys: Vec<Vec<u8>>,
    records_max: u32,
    by_record_count: BTreeMap<u32, PreparedBatch>,
}

impl PartitionBatches {
    /// Records in a full batch.
    pub fn records_max(&self) -> u32 {
        self.records_max
    }

    /// Returns a batch of `records` records, capped at a full batch, with the header fields in
    /// `stamp`. Each size is built once, while the cache has room.
    pub fn batch(&mut self, records: u32, stamp: BatchStamp) -> Result<Records, Error> {
        let records = records.clamp(1, self.records_max);
        if let Some(prepared) = self.by_record_count.get(&records) {
            return Ok(prepared.stamped(stamp));
        }
        let prepared = self.source.build(&self.keys, records)?;
        let stamped = prepared.stamped(stamp);
        let cached_bytes = self.source.cached_bytes.get() + stamped.bytes_len();
        if cached_bytes <= CACHE_BYTES_MAX {
            self.source.cached_bytes.set(cached_bytes);
            self.by_record_count.insert(records, prepared);
        }
        Ok(stamped)
    }
}

/// Builds the batches of all partitions of one thread.
#[derive(Debug)]
struct BatchSource {
    generator: RecordGenerator,
    record_bytes: usize,
    batch_bytes_max: usize,
    cached_bytes: Cell<usize>,
}

impl BatchSource {
    fn build(&self, keys: &[Vec<u8>], records: u32) -> Result<PreparedBatch, Error> {
        let mut value = Vec::new();
        let mut builder = BatchBuilder::new(BatchOptions {
            batch_bytes_max: self.batch_bytes_max,
            ..BatchOptions::default()
        });
        for index in 0..records {
            let key = match keys.len() {
                0 => None,
                count => keys.get(index as usize % count).map(Vec::as_slice),
            };
            self.generator.write(0, index.into(), &mut value);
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
        let all = build_partition_batches(four(), 100, 50, 10_000).unwrap();
        assert_eq!(all.len(), 4);
        for PartitionWorkload { partition, batches } in all {
            let mut batches = batches.borrow_mut();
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
        let with_batches = build_partition_batches(four(), 1, 50, 10_000)
            .unwrap()
            .len();
        assert_eq!(with_batches, 1);
    }

    #[test]
    fn batches_respect_the_size_limit_and_requested_record_count() {
        let all = build_partition_batches(four(), 0, 1_000, 16_000).unwrap();
        let mut batches = all[0].batches.borrow_mut();
        assert_eq!(batches.records_max(), 15);
        let full = batches.batch(u32::MAX, STAMP).unwrap().to_bytes();
        assert!(full.len() <= 16_000);
        let batch = batches.batch(3, STAMP).unwrap().to_bytes();
        let header = verify_producer_batch(&batch, &BatchLimits::default()).unwrap();
        assert_eq!(header.record_count, 3);
    }

    #[test]
    fn oversized_record_is_a_usage_error() {
        let error = build_partition_batches(four(), 0, 1_000, 500).unwrap_err();
        assert!(matches!(error, Error::Usage(_)), "{error:?}");
    }
}
