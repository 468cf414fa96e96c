//! Generates unique record batches for simulated producers.

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec};
use corelog_engine::batch_validation::{BatchValidator, Progress, PublishRules, VerifiedBatches};

use super::rng::Rng;

/// Largest record that clients send, in bytes.
const VALUE_BYTES_MAX: u64 = 200 << 10;

/// The idempotence fields of a batch header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSequence {
    /// Producer ID.
    pub id: i64,
    /// Producer epoch.
    pub epoch: i16,
    /// Sequence of the first record.
    pub sequence: i32,
}

/// Advances a sequence number by `records`, wrapping at 2^31.
pub fn sequence_after(sequence: i32, records: usize) -> i32 {
    ((i64::from(sequence) + records as i64) % (1 << 31)) as i32
}

/// A batch as its producer built it.
#[derive(Clone, Debug)]
pub struct GeneratedBatch {
    /// The encoded batch.
    pub bytes: Bytes,
    /// The timestamp of each record, in milliseconds.
    pub timestamps: Vec<i64>,
    /// The idempotence fields, or `None` for a non-idempotent producer.
    pub producer_sequence: Option<ProducerSequence>,
}

/// The batch size distribution of a run.
#[derive(Clone, Copy, Debug)]
pub struct BatchSizes {
    /// One in N single-record batches is large (8 to 200 KiB).
    pub large_one_in: u64,
    /// One in N single-record batches is within a few bytes of a multiple of the block size.
    pub block_one_in: u64,
    /// Whether some batches are compressed.
    pub is_compressed: bool,
}

/// Starts a batch with these idempotence fields.
pub fn builder(codec: Codec, producer_sequence: Option<ProducerSequence>) -> BatchBuilder {
    BatchBuilder::new(options(codec, producer_sequence))
}

/// The options of a batch with these idempotence fields.
pub fn options(codec: Codec, producer_sequence: Option<ProducerSequence>) -> BatchOptions {
    BatchOptions {
        codec,
        batch_bytes_max: 4 << 20,
        producer_id: producer_sequence.map_or(-1, |producer_sequence| producer_sequence.id),
        producer_epoch: producer_sequence.map_or(-1, |producer_sequence| producer_sequence.epoch),
        base_sequence: producer_sequence.map_or(-1, |producer_sequence| producer_sequence.sequence),
        ..BatchOptions::default()
    }
}

/// Builds a batch whose keys and values are derived from the unique `tag`.
pub fn build(
    tag: u64,
    producer_sequence: Option<ProducerSequence>,
    wall_ms: u64,
    sizes: BatchSizes,
    rng: &mut Rng,
) -> GeneratedBatch {
    let codec = match rng.below(12) {
        0 if sizes.is_compressed => Codec::Lz4,
        1 if sizes.is_compressed => Codec::Zstd,
        _ => Codec::None,
    };
    let mut builder = builder(codec, producer_sequence);
    let count = if rng.one_in(3) { rng.between(2, 9) } else { 1 };
    let mut timestamps = Vec::new();
    for index in 0..count {
        let timestamp = wall_ms as i64 + rng.below(4_000) as i64 - 3_000;
        let value = value(tag, index, count, sizes, rng);
        let key = tag.to_be_bytes();
        let added = builder.append(timestamp, Some(&key), Some(&value), &[]);
        if added.is_err() {
            break;
        }
        timestamps.push(timestamp);
    }
    let bytes = match builder.build() {
        Ok(bytes) => bytes.freeze(),
        Err(error) => unreachable!("failed to build batch: {error}"),
    };
    GeneratedBatch {
        bytes,
        timestamps,
        producer_sequence,
    }
}

fn value(tag: u64, index: u64, count: u64, sizes: BatchSizes, rng: &mut Rng) -> Vec<u8> {
    // Approximate size of the batch header, key and record framing.
    const OVERHEAD_BYTES: u64 = 61 + 8 + 12;
    let length = if count == 1 && rng.one_in(sizes.large_one_in) {
        rng.between(8 << 10, VALUE_BYTES_MAX)
    } else if count == 1 && rng.one_in(sizes.block_one_in) {
        // Make the batch size close to a multiple of the block size.
        4096 * rng.between(1, 3) - OVERHEAD_BYTES + rng.below(5) - 2
    } else {
        rng.between(8, 900)
    };
    let mut value = vec![0; length as usize];
    let mut word = tag.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (index << 56);
    for chunk in value.chunks_mut(8) {
        word = word.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        chunk.copy_from_slice(&word.to_be_bytes()[..chunk.len()]);
    }
    value
}

/// Runs the engine's batch validation.
///
/// # Panics
/// If validation fails. Simulated clients send only valid batches.
pub fn validate(bytes: Bytes) -> VerifiedBatches {
    let rules = PublishRules::PERMISSIVE;
    let mut validation = BatchValidator::new(bytes, rules);
    loop {
        match validation.step(1 << 20) {
            Ok(Progress::More) => {}
            Ok(Progress::Done(verified)) => return verified,
            Err(rejection) => unreachable!("valid batch failed validation: {rejection:?}"),
        }
    }
}
