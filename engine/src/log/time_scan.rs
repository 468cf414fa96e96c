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
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::{BatchHeader, Codec, DecompressStatus, Decompressor, Records};

use super::batch_check::{BatchCheck, check_batch, is_misplaced, next_offset};
use super::index::IndexRange;
use super::progress::FoundRecord;
use super::time_lookup::Search;
use crate::ids::{LeaderEpoch, Offset};
use crate::limits::{BATCH_DECOMPRESSED_BYTES_MAX, LOOKUP_STEP_BYTES, SCAN_READ_BYTES};

/// The cost of examining one record, expressed in decompressed bytes.
const RECORD_COST_BYTES: usize = 32;

/// The action that the caller of a scan must take next.
#[derive(Debug)]
pub(super) enum ScanAction {
    /// Read `length` bytes at `position`.
    Read { position: u64, length: usize },
    /// Yield, then continue the scan.
    Yield,
    /// The range is finished.
    Done,
    /// The data at `position` is invalid. `is_misplaced` means that the index entry does not point
    /// to the expected batch.
    Corrupt {
        position: u64,
        reason: String,
        is_misplaced: bool,
    },
}

/// The scan of one range.
#[derive(Debug)]
pub(super) struct TimeScan {
    /// The other candidate ranges, in reverse scan order.
    pub remaining: Vec<IndexRange>,
    /// The index came from a file.
    pub from_file: bool,
    pub range: IndexRange,
    /// End position of the range.
    end: u64,
    /// Position of the next batch, at which `bytes` starts.
    position: u64,
    expected: Offset,
    bytes: Bytes,
    is_end_of_file: bool,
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
    pub fn new(
        remaining: Vec<IndexRange>,
        from_file: bool,
        range: IndexRange,
        segment_end: u64,
    ) -> Self {
        Self {
            remaining,
            from_file,
            end: range.end_position.unwrap_or(segment_end).min(segment_end),
            position: range.position,
            expected: range.offset,
            range,
            bytes: Bytes::new(),
            is_end_of_file: false,
            batch: None,
        }
    }

    /// Supplies the result of a read of `length` bytes.
    pub fn on_read(&mut self, bytes: Bytes, length: usize) {
        self.is_end_of_file = bytes.len() < length;
        self.bytes = bytes;
    }

    /// Runs the scan for one time slice.
    pub fn step(&mut self, search: &mut Search) -> ScanAction {
        let mut budget = LOOKUP_STEP_BYTES;
        loop {
            if let Some(batch) = &mut self.batch {
                match batch.step(search, &mut budget) {
                    Ok(true) => {
                        let header = batch.header;
                        self.batch = None;
                        self.skip_batch(&header);
                    }
                    Ok(false) => return ScanAction::Yield,
                    Err(reason) => return self.corruption(reason),
                }
            }
            let is_done = self.position >= self.end || self.expected >= search.up_to;
            if is_done || search.is_complete() {
                return ScanAction::Done;
            }
            match check_batch(&self.bytes, self.expected) {
                BatchCheck::Valid(header, batch_bytes) => {
                    budget = budget.saturating_sub(batch_bytes);
                    if let Err(reason) = self.start_batch(header, batch_bytes, search) {
                        return self.corruption(reason);
                    }
                }
                BatchCheck::Incomplete(needed_bytes) => {
                    let remaining_bytes = self.end - self.position;
                    if self.is_end_of_file || needed_bytes as u64 > remaining_bytes {
                        return self
                            .corruption(String::from("segment ends in the middle of a batch"));
                    }
                    let chunk_bytes = needed_bytes.max(SCAN_READ_BYTES);
                    return ScanAction::Read {
                        position: self.position,
                        length: usize::try_from(remaining_bytes)
                            .map_or(chunk_bytes, |remaining_bytes| {
                                remaining_bytes.min(chunk_bytes)
                            }),
                    };
                }
                BatchCheck::Invalid(reason) => return self.corruption(reason),
            }
            if budget == 0 {
                return ScanAction::Yield;
            }
        }
    }

    /// Starts decompressing the current batch if it may match, and skips it otherwise.
    fn start_batch(
        &mut self,
        header: BatchHeader,
        batch_bytes: usize,
        search: &Search,
    ) -> Result<(), String> {
        if !search.may_match(self.expected, header.max_timestamp_ms) {
            self.skip_batch(&header);
            return Ok(());
        }
        let batch = self.bytes.slice(..batch_bytes);
        let decompressor = Decompressor::new(&batch, BATCH_DECOMPRESSED_BYTES_MAX)
            .map_err(|error| format!("failed to decompress batch: {error}"))?;
        let body = Body::Decompressing(decompressor);
        self.batch = Some(Box::new(BatchScan { header, body }));
        Ok(())
    }

    /// Moves past the current batch.
    fn skip_batch(&mut self, header: &BatchHeader) {
        self.bytes = self.bytes.slice(header.batch_bytes()..);
        self.position += header.batch_bytes() as u64;
        self.expected = next_offset(header);
    }

    fn corruption(&self, reason: String) -> ScanAction {
        ScanAction::Corrupt {
            position: self.position,
            reason,
            is_misplaced: self.position == self.range.position
                && is_misplaced(&self.bytes, self.expected),
        }
    }
}

impl BatchScan {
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
        *budget = budget.saturating_sub(RECORD_COST_BYTES);
        if *budget == 0 {
            return Ok(false);
        }
    }
    Ok(true)
}
