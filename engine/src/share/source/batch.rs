//! A decompressed source batch with an index of its records.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::{
    BatchError, BatchHeader, Codec, DecompressStatus, Decompressor, RECORD_BYTES_MIN, RecordRef,
    assemble, headers, record_refs, records,
};

use crate::limits::BATCH_DECOMPRESSED_BYTES_MAX;
use crate::share::message::{Message, has_delivery_headers};
use crate::share::state::State;

/// The cost of indexing a record, in bytes of the work budget.
const RECORD_COST: usize = 32;

#[derive(Clone, Copy, Debug)]
struct IndexEntry {
    offset_delta: u32,
    /// The position of the record in the body.
    position: u32,
}

#[derive(Debug)]
pub struct SourceBatch {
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
        record_refs(
            &self.header,
            &self.body[self.position(self.index_of(offset))..],
        )
        .map_while(Result::ok)
        .map(|record| (record.offset(&self.header) as u64, record))
    }

    /// The messages at or after `offset`.
    pub fn messages(&self, offset: u64) -> impl Iterator<Item = Message> {
        records(
            &self.header,
            self.body.slice(self.position(self.index_of(offset))..),
        )
        .map_while(Result::ok)
        .map(|record| Message::from_record(&self.header, record))
    }

    /// The encoded record at `offset`, unless compaction has removed it.
    pub fn record(&self, offset: u64) -> Option<&[u8]> {
        let index = self.index_of(offset);
        let entry = self
            .index
            .get(index)
            .filter(|entry| self.start() + u64::from(entry.offset_delta) == offset)?;
        self.body
            .get(entry.position as usize..self.position(index + 1))
    }

    /// A batch of only the records at these ascending offsets. Like a compacted batch, it keeps the base offset, so the records are
    /// copied unchanged.
    pub fn subset(&self, offsets: impl ExactSizeIterator<Item = u64> + Clone) -> Bytes {
        let last = offsets.clone().last().unwrap_or(self.start());
        let header = BatchHeader {
            record_count: offsets.len() as i32,
            last_offset_delta: (last - self.start()) as i32,
            ..self.header
        };
        assemble(header, offsets.filter_map(|offset| self.record(offset)))
    }

    /// The index of the first record at or after `offset`.
    fn index_of(&self, offset: u64) -> usize {
        let delta = offset.saturating_sub(self.start());
        match self.index.get(delta as usize) {
            Some(entry) if u64::from(entry.offset_delta) == delta => delta as usize,
            // Compaction has left gaps.
            _ => self
                .index
                .partition_point(|entry| u64::from(entry.offset_delta) < delta),
        }
    }

    fn position(&self, index: usize) -> usize {
        self.index
            .get(index)
            .map_or(self.body.len(), |entry| entry.position as usize)
    }
}

/// Decompresses and indexes a batch in bounded steps.
#[derive(Debug)]
pub struct BatchDecoder {
    batch: SourceBatch,
    decompressor: Option<Decompressor>,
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
    pub fn advance(&mut self, state: &mut State) -> Result<bool, BatchError> {
        let batch = &mut self.batch;
        if let Some(decompressor) = &mut self.decompressor {
            let DecompressStatus::Done(body) = decompressor.advance(state.budget)? else {
                state.spend(usize::MAX);
                return Ok(false);
            };
            batch.index.reserve_exact(
                (batch.header.record_count as usize).min(body.len() / RECORD_BYTES_MIN),
            );
            batch.body = body;
            state.spend(batch.decoded_bytes());
            self.decompressor = None;
        }
        let mut records = record_refs(&batch.header, &batch.body[self.position..]);
        while batch.index.len() < batch.header.record_count as usize {
            if !state.has_budget() {
                return Ok(false);
            }
            let Some(record) = records.next().transpose()? else {
                break;
            };
            batch.index.push(IndexEntry {
                offset_delta: record.offset_delta as u32,
                position: self.position as u32,
            });
            state.spend(RECORD_COST * (1 + record.headers.len()));
            if record.headers.len() > 0 {
                batch.has_delays |=
                    headers::last(record.headers.clone(), headers::DELIVER_AT).is_some();
                batch.has_reserved_headers |= has_delivery_headers(record.headers);
            }

            self.position = batch.body.len() - records.remaining_bytes();
        }
        Ok(true)
    }

    pub fn finish(self) -> SourceBatch {
        self.batch
    }
}
