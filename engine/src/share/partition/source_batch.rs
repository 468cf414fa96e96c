//! A decompressed source batch with a sparse index of its records.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_batch::{
    BatchError, BatchHeader, Codec, Compression, DecompressStatus, Decompressor, RecordRef,
    headers, recompress, record_refs, records,
};

use super::Budget;
use crate::limits::BATCH_DECOMPRESSED_BYTES_MAX;
use crate::share::message::{Message, has_delivery_headers};

const INDEX_INTERVAL_RECORDS: i32 = 8;

/// The cost of indexing a record, in bytes of the work budget.
const RECORD_COST: usize = 32;

#[derive(Clone, Copy, Debug)]
struct IndexEntry {
    offset_delta: u32,
    /// The position of the record in the body.
    position: u32,
}

#[derive(Debug)]
pub(super) struct SourceBatch {
    pub header: BatchHeader,
    /// The batch as it is stored.
    pub stored: Bytes,
    pub has_delays: bool,
    /// Whether a producer has set headers that are reserved for the broker.
    pub has_reserved_headers: bool,
    body: Bytes,
    index: Vec<IndexEntry>,
}

impl SourceBatch {
    pub fn start(&self) -> u64 {
        self.header.base_offset as u64
    }

    pub fn end(&self) -> u64 {
        self.header.next_offset() as u64
    }

    pub fn has_gaps(&self) -> bool {
        self.header.record_count as u64 != self.end() - self.start()
    }

    /// The average size of a record.
    pub fn record_bytes(&self) -> usize {
        self.body.len() / self.header.record_count.max(1) as usize
    }

    /// How many times larger the records are than the stored batch, rounded down.
    pub fn compression_ratio(&self) -> usize {
        self.body.len() / self.stored.len()
    }

    /// The memory in addition to `stored`.
    pub fn decoded_bytes(&self) -> usize {
        let is_compressed = !matches!(self.header.codec(), Ok(Codec::None));
        size_of::<Self>()
            + self.index.capacity() * size_of::<IndexEntry>()
            + usize::from(is_compressed) * self.body.len()
    }

    /// The records at or after `offset`, with their offsets.
    pub fn records(&self, offset: u64) -> impl Iterator<Item = (u64, RecordRef<'_>)> {
        record_refs(&self.header, &self.body[self.position(offset)..])
            .map_while(Result::ok)
            .map(|record| (record.offset(&self.header) as u64, record))
    }

    /// The messages at or after `offset`.
    pub fn messages(&self, offset: u64) -> impl Iterator<Item = Message> {
        records(&self.header, self.body.slice(self.position(offset)..))
            .map_while(Result::ok)
            .map(|record| Message::from_record(&self.header, record))
    }

    /// The number of consecutive records from `offset`, up to `count_max`.
    pub fn consecutive(&self, offset: u64, count_max: u32) -> u32 {
        let offsets = offset..self.end().min(offset + u64::from(count_max));
        if !self.has_gaps() {
            return offsets.count() as u32;
        }
        let pairs = offsets.zip(self.records(offset));
        pairs
            .take_while(|(expected, (found, _))| expected == found)
            .count() as u32
    }

    /// The encoded records at these offsets.
    pub fn slice(&self, offsets: Range<u64>) -> &[u8] {
        let positions = self.position(offsets.start)..self.position(offsets.end);
        self.body.get(positions).unwrap_or_default()
    }

    /// A batch of only these ascending ranges of records. Like a compacted batch, it keeps the base
    /// offset, so the records are copied unchanged.
    pub fn subset(&self, ranges: impl Iterator<Item = Range<u64>>) -> Option<Bytes> {
        let mut header = self.header;
        let mut body = Vec::new();
        header.record_count = 0;
        for range in ranges {
            header.record_count += (range.end - range.start) as i32;
            header.last_offset_delta = (range.end - 1 - self.start()) as i32;
            body.extend_from_slice(self.slice(range));
        }
        let uncompressed = Compression {
            codec: Codec::None,
            level: None,
        };
        recompress(header, &body, uncompressed)
            .ok()
            .map(Bytes::from)
    }

    /// The position in `body` of the first record at or after `offset`.
    fn position(&self, offset: u64) -> usize {
        if offset >= self.end() {
            return self.body.len();
        }
        let delta = offset.saturating_sub(self.start()) as u32;
        let earlier = &self.index[..self
            .index
            .partition_point(|entry| entry.offset_delta <= delta)];
        let mut position = earlier.last().map_or(0, |entry| entry.position as usize);
        let mut records = record_refs(&self.header, &self.body[position..]);
        while let Some(Ok(record)) = records.next()
            && (record.offset_delta as u32) < delta
        {
            position = self.body.len() - records.remaining_bytes();
        }
        position
    }
}

/// Decompresses and indexes a batch in bounded steps.
#[derive(Debug)]
pub(super) struct BatchDecoder {
    batch: SourceBatch,
    decompressor: Option<Decompressor>,
    indexed_records: i32,
    position: usize,
}

impl BatchDecoder {
    pub fn new(header: BatchHeader, stored: Bytes) -> Result<Self, BatchError> {
        Ok(Self {
            decompressor: Some(Decompressor::new(&stored, BATCH_DECOMPRESSED_BYTES_MAX)?),
            batch: SourceBatch {
                header,
                stored,
                has_delays: false,
                has_reserved_headers: false,
                body: Bytes::new(),
                index: Vec::new(),
            },
            indexed_records: 0,
            position: 0,
        })
    }

    pub fn memory_bytes(&self) -> usize {
        let output = self
            .decompressor
            .as_ref()
            .map_or(0, Decompressor::output_memory_bytes);
        output + self.batch.decoded_bytes()
    }

    /// Returns whether the batch is complete.
    pub fn advance(&mut self, budget: &mut Budget) -> Result<bool, BatchError> {
        let batch = &mut self.batch;
        if let Some(decompressor) = &mut self.decompressor {
            let DecompressStatus::Done(body) = decompressor.advance(budget.0)? else {
                budget.spend(usize::MAX);
                return Ok(false);
            };
            batch.body = body;
            budget.spend(batch.decoded_bytes());
            self.decompressor = None;
        }
        let mut records = record_refs(&batch.header, &batch.body[self.position..]);
        while self.indexed_records < batch.header.record_count {
            if budget.is_spent() {
                return Ok(false);
            }
            let Some(record) = records.next().transpose()? else {
                break;
            };
            if self.indexed_records > 0 && self.indexed_records % INDEX_INTERVAL_RECORDS == 0 {
                batch.index.push(IndexEntry {
                    offset_delta: record.offset_delta as u32,
                    position: self.position as u32,
                });
            }
            budget.spend(RECORD_COST * (1 + record.headers.len()));
            if record.headers.len() > 0 {
                batch.has_delays |=
                    headers::last(record.headers.clone(), headers::DELIVER_AT).is_some();
                batch.has_reserved_headers |= has_delivery_headers(record.headers);
            }
            self.indexed_records += 1;
            self.position = batch.body.len() - records.remaining_bytes();
        }
        Ok(true)
    }

    pub fn finish(self) -> SourceBatch {
        self.batch
    }
}
