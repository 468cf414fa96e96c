//! Incremental scan of one index range for a timestamp lookup. It reads chunks, validates their
//! batches, and decompresses those that may contain the record.
//!
//! Invariants:
//! 1. A read covers at most [`SCAN_READ_BYTES`], or one batch if that is larger.
//! 2. A step processes about [`LOOKUP_STEP_BYTES`], plus at most one codec step or record. Every
//!    step makes progress, so the scan terminates.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use corelog_base::ids::{LeaderEpoch, Offset};
use corelog_base::limits::{BATCH_DECOMPRESSED_BYTES_MAX, LOOKUP_STEP_BYTES, SCAN_READ_BYTES};
use corelog_batch::{BatchHeader, Batches, Codec, DecompressStatus, Decompressor, Records};

use super::time_lookup::Search;
use crate::batch_check::{BatchCheck, is_misplaced};
use crate::cursor::{Chunk, Cursor};
use crate::index::IndexRange;
use crate::{FoundRecord, TimeQuery};

/// The cost of examining one record, expressed in decompressed bytes.
const RECORD_COST_BYTES: usize = 32;

/// The action that the caller of a scan must take next.
#[derive(Debug)]
pub(super) enum ScanAction {
    /// Read `length` bytes of the segment.
    Read { from: Cursor, length: usize },
    /// Yield, then continue the scan.
    Yield,
    /// The range is finished.
    Done,
    /// The batch is invalid. `is_misplaced` means that the index entry does not point
    /// to the expected batch.
    Corrupt {
        at: Cursor,
        reason: String,
        is_misplaced: bool,
    },
}

/// The scan of one range.
#[derive(Debug)]
pub(super) struct TimeScan {
    /// The file positions of the range.
    positions: core::ops::Range<u64>,
    /// The current batch.
    cursor: Cursor,
    chunk: Chunk,
    batch: Option<Box<BatchScan>>,
}

#[derive(Debug)]
struct BatchScan {
    header: BatchHeader,
    body: Body,
}

#[derive(Debug)]
enum Body {
    Decompressing(Decompressor),
    Decompressed(Records),
}

impl TimeScan {
    pub fn new(range: IndexRange, segment_end: Cursor) -> Self {
        let end = range.end_position.unwrap_or(u64::MAX);
        Self {
            positions: range.position..end.min(segment_end.position),
            cursor: Cursor::new(segment_end.base, range.offset, range.position),
            chunk: Chunk::default(),
            batch: None,
        }
    }

    /// Supplies the result of [`ScanAction::Read`].
    pub fn on_read(&mut self, chunk: Chunk) {
        self.chunk = chunk;
    }

    /// Runs the scan for one time slice.
    pub fn step(&mut self, search: &mut Search) -> ScanAction {
        self.try_step(search)
            .unwrap_or_else(|reason| ScanAction::Corrupt {
                at: self.cursor,
                reason,
                is_misplaced: self.cursor.position == self.positions.start
                    && is_misplaced(self.chunk.at(self.cursor), self.cursor.offset),
            })
    }

    fn try_step(&mut self, search: &mut Search) -> Result<ScanAction, String> {
        let mut budget = LOOKUP_STEP_BYTES;
        while budget > 0 {
            if let Some(batch) = &mut self.batch {
                if !batch.step(search, &mut budget)? {
                    break;
                }
                self.cursor.skip(&batch.header);
                self.batch = None;
            }
            let from = self.cursor;
            let end = self.positions.end;
            if from.position >= end || from.offset >= search.up_to() || search.is_complete() {
                return Ok(ScanAction::Done);
            }
            let (header, bytes) = match self.chunk.check(from, None, end) {
                BatchCheck::Valid(header, bytes) => (header, bytes),
                BatchCheck::Incomplete(bytes) => {
                    let length = from.clamp_length(bytes.max(SCAN_READ_BYTES), end);
                    return Ok(ScanAction::Read { from, length });
                }
                BatchCheck::Invalid(reason) => return Err(reason),
            };
            budget = budget.saturating_sub(bytes);
            let has_records = header.record_count > 0 && !header.attributes.is_control();
            if has_records && search.may_match(from.offset, header.max_timestamp_ms) {
                let batch = self.chunk.bytes.slice_ref(&self.chunk.at(from)[..bytes]);
                self.batch = Some(Box::new(BatchScan::new(header, &batch)?));
            } else {
                self.cursor.skip(&header);
            }
        }
        Ok(ScanAction::Yield)
    }
}

/// The scan of verified batches that are already in memory, such as a block of the remote tier.
#[derive(Debug)]
pub struct BlockScan {
    search: Search,
    start: Offset,
    batches: Batches,
    batch: Option<BatchScan>,
}

impl BlockScan {
    /// Searches the records of `block` from `start`.
    pub fn new(block: Bytes, start: Offset, query: TimeQuery) -> Self {
        Self {
            search: Search::starting_at(start, query),
            start,
            batches: corelog_batch::batches(block),
            batch: None,
        }
    }

    /// Runs the scan for one time slice. Returns whether it is finished.
    ///
    /// # Errors
    /// If a batch cannot be decoded.
    pub fn step(&mut self) -> Result<bool, String> {
        let mut budget = LOOKUP_STEP_BYTES;
        while budget > 0 {
            if let Some(batch) = &mut self.batch
                && !batch.step(&mut self.search, &mut budget)?
            {
                return Ok(false);
            }
            self.batch = None;
            if self.search.is_complete() {
                return Ok(true);
            }
            let Some(Ok((header, batch))) = self.batches.next() else {
                return Ok(true);
            };
            let offset = Offset::from_wire(header.base_offset).unwrap_or_default();
            if header.next_offset() > self.start.to_wire()
                && !header.attributes.is_control()
                && self.search.may_match(offset, header.max_timestamp_ms)
            {
                self.batch = Some(BatchScan::new(header, &batch)?);
            }
        }
        Ok(false)
    }

    /// The result of a finished scan.
    pub fn found(&self) -> Option<FoundRecord> {
        self.search.best()
    }
}

impl BatchScan {
    fn new(header: BatchHeader, batch: &Bytes) -> Result<Self, String> {
        let decompressor = Decompressor::new(batch, BATCH_DECOMPRESSED_BYTES_MAX)
            .map_err(|error| format!("failed to decompress batch: {error}"))?;
        let body = Body::Decompressing(decompressor);
        Ok(Self { header, body })
    }

    /// Decompresses and scans until the budget is exhausted. Returns true once the batch is
    /// finished.
    fn step(&mut self, search: &mut Search, budget: &mut usize) -> Result<bool, String> {
        loop {
            match &mut self.body {
                Body::Decompressing(decompressor) => {
                    let progress = decompressor.advance(*budget);
                    match progress
                        .map_err(|error| format!("failed to decompress batch: {error}"))?
                    {
                        DecompressStatus::Pending => return Ok(false),
                        DecompressStatus::Done(body) => {
                            if self.header.codec() != Ok(Codec::None) {
                                *budget = budget.saturating_sub(body.len());
                            }
                            self.body =
                                Body::Decompressed(corelog_batch::records(&self.header, body));
                        }
                    }
                }
                Body::Decompressed(records) => {
                    return scan_records(records, &self.header, search, budget);
                }
            }
        }
    }
}

/// Scans the records of one batch. Returns true once the batch or the search is finished.
fn scan_records(
    records: &mut Records,
    header: &BatchHeader,
    search: &mut Search,
    budget: &mut usize,
) -> Result<bool, String> {
    for record in records {
        let record = record.map_err(|error| format!("failed to decode record: {error}"))?;
        search.offer(FoundRecord {
            offset: Offset::from_wire(record.offset(header)).unwrap_or_default(),
            timestamp_ms: record.timestamp_ms(header),
            leader_epoch: LeaderEpoch::from_wire(header.leader_epoch).unwrap_or_default(),
        });
        if search.is_complete() {
            return Ok(true);
        }
        *budget = budget.saturating_sub(RECORD_COST_BYTES + record.headers.encoded().len());
        if *budget == 0 {
            return Ok(false);
        }
    }
    Ok(true)
}
