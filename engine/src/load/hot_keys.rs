//! Finds the hot keys of a partition from a sample of its batches.
//!
//! A batch is selected with a probability proportional to its load, and each examined record is
//! weighted by the traffic that it represents. The keys are counted with the Space-Saving algorithm
//! (Metwally, Agrawal and El Abbadi, 2005). The leader samples, because only it receives every batch.
//!
//! Invariant: a sketch has at most [`COUNTERS_MAX`] counters, each with at most
//! [`KEY_PREFIX_BYTES_MAX`] bytes of its key.

use alloc::borrow::ToOwned;
use alloc::vec::Vec;
use core::cmp::Reverse;

use bytes::Bytes;
use corelog_batch::{
    BatchHeader, Codec, DecompressStatus, Decompressor, HEADER_BYTES, record_refs,
};
use minicbor::{Decode, Encode};

use super::{Traffic, scale};
use crate::log::VerifiedBatch;

/// The sampling budget of a core, in bytes decompressed or equivalent work: 1 to 2% of its time with gzip.
pub(super) const WORK_BYTES_PER_S: u64 = 4_000_000;

/// The work of creating a decoder, of counting the keys of a batch, and of parsing one record.
const DECODER_WORK_BYTES: usize = 8_192;
const BATCH_WORK_BYTES: usize = 1_024;
const RECORD_WORK_BYTES: usize = 16;

/// One batch is selected per this much load, which gives the coolest hot key 30 samples in a window.
const SAMPLE_INTERVAL: u64 = 32 << 10;

/// Decompression stops after about this many bytes, so that a sample does not delay other requests.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 10;

/// Snappy and LZ4 decompress whole blocks. A batch with a larger block is not sampled.
const BLOCK_BYTES_MAX: usize = 4 << 20;

/// The records of a batch that are parsed, and how many of those are examined.
const PARSED_RECORDS_MAX: usize = 1_024;
const EXAMINED_RECORDS_MAX: usize = 32;

/// A key with more than `1 / COUNTERS_MAX` of the sampled load always has a counter.
const COUNTERS_MAX: usize = 16;
const KEY_PREFIX_BYTES_MAX: usize = 128;

/// The share of its partition's load, the load per second and the sampled records that make a key hot.
const HOT_PERCENT_MIN: u64 = 10;
const HOT_LOAD_MIN: u64 = 100_000;
const HOT_SAMPLES_MIN: u32 = 4;

/// The fixed-point unit of sampled traffic.
const UNIT: u64 = 256;

/// A key that caused at least 10% of its partition's load, and at least 100,000 per second ([`Traffic::load`]).
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HotKey {
    /// The first 128 bytes of the key.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub prefix: Vec<u8>,
    /// The length of the whole key.
    #[n(1)]
    pub key_bytes: u64,
    /// The estimated traffic per second.
    #[n(2)]
    pub rate: Traffic,
    /// The estimated share of the partition's load, from 10 to 100.
    #[n(3)]
    pub percent: u8,
}

#[derive(Debug, Default)]
struct Counter {
    /// The checksum and length of the key, which distinguish long keys with the same prefix.
    fingerprint: (u32, usize),
    prefix: Vec<u8>,
    /// The load of the key and of the keys that held this counter before.
    rank: u64,
    /// The traffic and the samples since the key took this counter.
    traffic: Traffic,
    samples: u32,
}

/// The sampled keys of one window.
#[derive(Debug, Default)]
pub(super) struct KeySketch {
    counters: Vec<Counter>,
    /// All sampled traffic, including records without a key.
    total: Traffic,
    /// A golden-ratio sequence. Unlike a fixed interval, it does not synchronize with producers that take turns.
    phase: u32,
}

fn traffic_of(batch: &VerifiedBatch) -> Traffic {
    Traffic {
        records: u64::from(batch.header.record_count.unsigned_abs()),
        bytes: (batch.end - batch.start) as u64,
    }
}

impl KeySketch {
    /// Decides whether to sample the next batch.
    pub fn selects(&mut self, batch: &VerifiedBatch) -> bool {
        self.phase = self.phase.wrapping_add(0x9e37_79b9);
        (u64::from(self.phase) * SAMPLE_INTERVAL) >> 32 < traffic_of(batch).load()
            && !batch.header.attributes.is_control()
    }

    /// Counts the keys of a selected batch in `batches`. Returns the work, in the unit of [`WORK_BYTES_PER_S`].
    pub fn sample(&mut self, batch: &VerifiedBatch, batches: &Bytes) -> usize {
        let header = &batch.header;
        let traffic = traffic_of(batch);
        if header.codec() == Ok(Codec::None) {
            let body = &batches[batch.start + HEADER_BYTES..batch.end];
            return self.count_records(header, body, traffic);
        }
        let bytes = batches.slice(batch.start..batch.end);
        let Ok(mut decompressor) = Decompressor::new(&bytes, BLOCK_BYTES_MAX) else {
            return DECODER_WORK_BYTES;
        };
        let status = decompressor.advance(DECOMPRESSED_BYTES_MAX);
        let body = match &status {
            Ok(DecompressStatus::Done(body)) => body,
            Ok(DecompressStatus::Pending) => decompressor.partial_output(),
            Err(_) => return DECOMPRESSED_BYTES_MAX,
        };
        DECODER_WORK_BYTES + body.len() + self.count_records(header, body, traffic)
    }

    /// `body` may end within a record.
    fn count_records(&mut self, header: &BatchHeader, body: &[u8], batch: Traffic) -> usize {
        let records = record_refs(header, body).map_while(Result::ok);
        let records = records.map(|record| (record.key, 1 + record.content_bytes() as u64));
        let parsed = Vec::from_iter(records.take(PARSED_RECORDS_MAX));
        let step = parsed.len().div_ceil(EXAMINED_RECORDS_MAX).max(1);
        let first = (self.phase >> 16) as usize % step;
        let examined = parsed.iter().skip(first).step_by(step);
        let count = examined.len() as u64;
        let content_bytes: u64 = examined.clone().map(|(_, bytes)| bytes).sum();
        // The inverse of the probability that the batch was selected.
        let weight = scale(UNIT, SAMPLE_INTERVAL, batch.load()).max(UNIT);
        let mut work_bytes = BATCH_WORK_BYTES + parsed.len() * RECORD_WORK_BYTES;
        for &(key, bytes) in examined {
            let traffic = Traffic {
                records: scale(batch.records, weight, count),
                bytes: scale(batch.bytes * weight, bytes, content_bytes),
            };
            self.total.add(traffic);
            if let Some(key) = key {
                self.count_key(key, traffic);
                work_bytes += key.len() / 8;
            }
        }
        work_bytes
    }

    fn count_key(&mut self, key: &[u8], traffic: Traffic) {
        let fingerprint = (crc32c::crc32c(key), key.len());
        let prefix = &key[..key.len().min(KEY_PREFIX_BYTES_MAX)];
        let is_same =
            |counter: &Counter| counter.fingerprint == fingerprint && counter.prefix == prefix;
        let index = self.counters.iter().position(is_same).unwrap_or_else(|| {
            if self.counters.len() < COUNTERS_MAX {
                self.counters.push(Counter::default());
            }
            let counters = self.counters.iter_mut().enumerate();
            let lowest = counters.min_by_key(|(_, counter)| counter.rank);
            let (index, counter) = lowest.expect("a sketch has no counter");
            counter.fingerprint = fingerprint;
            counter.traffic = Traffic::default();
            counter.samples = 0;
            prefix.clone_into(&mut counter.prefix);
            index
        });
        let counter = &mut self.counters[index];
        counter.rank = counter.rank.saturating_add(traffic.load());
        counter.traffic.add(traffic);
        counter.samples = counter.samples.saturating_add(1);
    }

    /// Returns the hot keys, the hottest first, and empties the sketch. `rate` is the partition's traffic per second.
    pub fn take_hot_keys(&mut self, rate: Traffic) -> Vec<HotKey> {
        assert!(self.counters.len() <= COUNTERS_MAX, "too many key counters");
        let total = core::mem::take(&mut self.total);
        let counters = core::mem::take(&mut self.counters).into_iter();
        let hot = counters.filter_map(|counter| {
            let rate = Traffic {
                records: scale(rate.records, counter.traffic.records, total.records),
                bytes: scale(rate.bytes, counter.traffic.bytes, total.bytes),
            };
            let percent = scale(100, counter.traffic.load(), total.load());
            let is_hot = percent >= HOT_PERCENT_MIN
                && rate.load() >= HOT_LOAD_MIN
                && counter.samples >= HOT_SAMPLES_MIN;
            is_hot.then_some(HotKey {
                prefix: counter.prefix,
                key_bytes: counter.fingerprint.1 as u64,
                rate,
                percent: percent as u8,
            })
        });
        let mut hot = Vec::from_iter(hot);
        hot.sort_by_key(|hot_key| Reverse(hot_key.rate.load()));
        hot
    }
}
