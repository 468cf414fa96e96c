//! Loads a segment's index from its files, or rebuilds it by scanning the segment.
//!
//! Indexes are loaded one at a time, when a read, lookup, segment close or checkpoint needs one.
//! Only a few indexes of closed segments are cached.

use alloc::string::String;

use bytes::Bytes;

use super::Log;
use super::batch_check::{BatchCheck, check_batch, check_header, next_offset};
use super::index::SparseIndex;
use super::operations::DiskQueue;
use super::progress::LogError;
use super::segment::Index;
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskError, DiskRequest, LogFile};
use crate::ids::{Offset, Position};
use crate::limits::SCAN_READ_BYTES;

/// Maximum number of cached indexes of closed segments, per log.
const CLOSED_INDEXES_MAX: usize = 2;

/// An index load in progress.
#[derive(Debug)]
pub(super) struct IndexJob {
    pub base: Offset,
    step: Step,
}

#[derive(Debug)]
enum Step {
    Offsets,
    Times { offsets: Bytes },
    Scan(Scan),
}

#[derive(Debug)]
struct Scan {
    /// The position at which the scan ends.
    limit: u64,
    position: u64,
    offset: Offset,
    index: SparseIndex,
    crc: u32,
    length: usize,
    /// A batch failed its CRC check.
    is_corrupt: bool,
}

impl Scan {
    fn new(base: Offset, limit: u64) -> Self {
        Self {
            limit,
            position: 0,
            offset: base,
            index: SparseIndex::new(base),
            crc: 0,
            length: SCAN_READ_BYTES,
            is_corrupt: false,
        }
    }
}

impl Log {
    /// Continues the current index load, or starts the next one that is needed.
    pub(super) fn load_index(&mut self, queue: &mut DiskQueue<'_>) {
        if self.has_task(|task| matches!(task, Task::LoadIndex { .. })) {
            return;
        }
        if self.index_job.is_none() {
            self.index_job = self.next_index_job();
        }
        let Some(job) = &self.index_job else {
            return;
        };
        let base = job.base;
        let segment_bytes = self.segment(base).map_or(0, |segment| segment.bytes);
        let (file, position, length) = match &job.step {
            Step::Offsets => (
                LogFile::OffsetIndex(base),
                0,
                SparseIndex::file_bytes_max(segment_bytes),
            ),
            Step::Times { .. } => (
                LogFile::TimeIndex(base),
                0,
                SparseIndex::file_bytes_max(segment_bytes),
            ),
            Step::Scan(scan) => {
                let remaining = usize::try_from(scan.limit - scan.position).unwrap_or(usize::MAX);
                (
                    LogFile::Segment(base),
                    scan.position,
                    scan.length.min(remaining),
                )
            }
        };
        let request = DiskRequest::Read {
            file: self.file(file),
            position: Position(position),
            length_bytes: length,
        };
        self.submit(
            queue,
            PlannedRequest::background(Task::LoadIndex { length }, request),
        );
    }

    fn next_index_job(&self) -> Option<IndexJob> {
        let reads = self.reads.iter().filter_map(|read| read.waits_for_index());
        let lookups = self
            .lookups
            .iter()
            .filter_map(|lookup| lookup.waits_for_index());
        let closing = self.close_awaiting_index().filter(|_| !self.is_terminal());
        let checkpoint = self.checkpoint_awaiting_index();
        let base = reads
            .chain(lookups)
            .chain(closing)
            .chain(checkpoint)
            .find(|base| {
                let is_closing = closing == Some(*base);
                self.segment(*base)
                    .is_some_and(|segment| segment.index.complete().is_none() || is_closing)
            })?;
        let segment = self.segment(base)?;
        let must_scan =
            segment.needs_index_rebuild || (closing == Some(base) && segment.crc.is_none());
        let step = if must_scan {
            Step::Scan(Scan::new(base, self.scan_limit(base)))
        } else {
            Step::Offsets
        };
        Some(IndexJob { base, step })
    }

    /// The end position of a scan. For an active segment, this is where the in-memory index starts.
    fn scan_limit(&self, base: Offset) -> u64 {
        match self.segment(base) {
            Some(segment) if self.appender(base).is_none() => segment.bytes,
            Some(segment) => match &segment.index {
                Index::Partial { position, .. } => *position,
                _ => self.durable_end_of(base).0,
            },
            None => 0,
        }
    }

    /// The number of segment bytes that an index file must cover to be usable.
    fn required_coverage(&self, base: Offset) -> u64 {
        match self.segment(base).map(|segment| &segment.index) {
            Some(Index::Partial { position, .. }) => *position,
            _ => self.scan_limit(base),
        }
    }

    /// Handles a completed read of an index file or of the scanned segment.
    pub(super) fn on_index_bytes(&mut self, bytes: Result<Bytes, DiskError>, length: usize) {
        let Some(IndexJob { base, step }) = self.index_job.take() else {
            return;
        };
        let next = match (step, bytes) {
            (Step::Offsets, Ok(offsets)) => Some(Step::Times { offsets }),
            (Step::Times { offsets }, Ok(times)) => {
                let covered = self.required_coverage(base);
                match SparseIndex::decode(base, covered, &offsets, &times) {
                    Some(index) => {
                        self.install_index(base, index, true);
                        None
                    }
                    None => Some(Step::Scan(Scan::new(base, self.scan_limit(base)))),
                }
            }
            (Step::Offsets | Step::Times { .. }, Err(_)) => {
                Some(Step::Scan(Scan::new(base, self.scan_limit(base))))
            }
            (Step::Scan(scan), Ok(bytes)) => self.index_chunk(base, scan, &bytes, length),
            (Step::Scan(scan), Err(DiskError::Missing)) => {
                let reason = "segment file is missing";
                self.fail_index_load(base, self.segment_corruption(base, scan.position, reason));
                None
            }
            (Step::Scan(_), Err(error)) => {
                self.fail_index_load(base, LogError::Disk(error));
                None
            }
        };
        self.index_job = next.map(|step| IndexJob { base, step });
    }

    /// Indexes one chunk of the segment and returns the next step, if any.
    fn index_chunk(
        &mut self,
        base: Offset,
        mut scan: Scan,
        bytes: &Bytes,
        length: usize,
    ) -> Option<Step> {
        let mut consumed = 0;
        let is_closed = self.appender(base).is_none();
        let (_, end) = self.durable_end_of(base);
        while scan.position < scan.limit && !(is_closed && scan.offset >= end) {
            let rest = bytes.get(consumed..).unwrap_or_default();
            let (header, batch_bytes) = match check_batch(rest, scan.offset) {
                BatchCheck::Valid(header, batch_bytes) => {
                    scan.crc = crc32c::crc32c_append(scan.crc, &rest[..batch_bytes]);
                    (header, batch_bytes)
                }
                BatchCheck::Incomplete(needed_bytes) => {
                    let is_truncated =
                        bytes.len() < length || scan.position + needed_bytes as u64 > scan.limit;
                    if is_truncated {
                        let reason = "segment ends in the middle of a batch";
                        self.fail_index_load(
                            base,
                            self.segment_corruption(base, scan.position, reason),
                        );
                        return None;
                    }
                    scan.length = needed_bytes.max(SCAN_READ_BYTES);
                    return Some(Step::Scan(scan));
                }
                BatchCheck::Invalid(reason) => match check_header(rest, scan.offset) {
                    // Only the body is corrupt, so the following batches can still be located.
                    BatchCheck::Valid(header, batch_bytes) => {
                        scan.is_corrupt = true;
                        (header, batch_bytes)
                    }
                    _ => {
                        self.fail_index_load(
                            base,
                            self.segment_corruption(base, scan.position, reason),
                        );
                        return None;
                    }
                },
            };
            scan.index
                .add_batch(scan.offset, scan.position, header.max_timestamp_ms);
            scan.offset = next_offset(&header);
            scan.position += batch_bytes as u64;
            consumed += batch_bytes;
        }
        if scan.is_corrupt {
            self.report_corruption(base);
            // Leave the segment unsealed.
            self.segment_mut(base)?.is_closing = false;
            self.install_index(base, scan.index, false);
            return None;
        }
        if is_closed && scan.limit == self.segment(base)?.bytes {
            // A crash may have left zero padding after the last batch, up to the block boundary.
            let (bytes, crc) = (scan.position, scan.crc);
            let segment = self.segment_mut(base)?;
            segment.bytes = bytes;
            segment.crc = Some(crc);
        }
        self.install_index(base, scan.index, false);
        None
    }

    fn segment_corruption(
        &self,
        base: Offset,
        position: u64,
        reason: impl Into<String>,
    ) -> LogError {
        self.corruption(LogFile::Segment(base), position, reason)
    }

    /// Caches `index`, merged with any later entries that are already in memory.
    fn install_index(&mut self, base: Offset, mut index: SparseIndex, from_file: bool) {
        self.index_clock += 1;
        let last_used = self.index_clock;
        if let Some(segment) = self.segment_mut(base) {
            if let Index::Partial {
                position,
                index: later,
            } = &segment.index
            {
                index.merge(later, *position);
            }
            segment.needs_index_rebuild = false;
            segment.index_last_used = last_used;
            let from_file = from_file && !segment.is_index_trusted;
            segment.index = Index::Complete { index, from_file };
        }
        self.evict_indexes();
    }

    /// Fails all operations that are waiting for the index of a segment that cannot be scanned.
    fn fail_index_load(&mut self, base: Offset, error: LogError) {
        let is_corrupt = matches!(error, LogError::Corruption(_));
        if is_corrupt {
            self.report_corruption(base);
        }
        self.fail_segment_reads(base, &error);
        self.fail_segment_lookups(base, &error);
        if self.checkpoint_awaiting_index() == Some(base) {
            self.on_checkpoint_failed();
        }
        if let Some(segment) = self.segment_mut(base) {
            // Leave the segment unsealed. Reads of it report the error.
            segment.is_closing = false;
            if is_corrupt {
                segment.needs_index_rebuild = false;
                segment.is_index_trusted = true;
            }
        }
    }

    /// Evicts the least recently used indexes of closed segments.
    pub(super) fn evict_indexes(&mut self) {
        let active_segments: alloc::vec::Vec<Offset> = self
            .appenders
            .iter()
            .map(|appender| appender.base)
            .collect();
        let evictable = |segment: &&mut super::segment::Segment| {
            segment.index.complete().is_some()
                && !segment.is_closing
                && !active_segments.contains(&segment.base)
        };
        loop {
            let cached = self.segments.iter_mut().filter(evictable).count();
            if cached <= CLOSED_INDEXES_MAX {
                return;
            }
            let oldest = self
                .segments
                .iter_mut()
                .filter(evictable)
                .min_by_key(|segment| segment.index_last_used);
            if let Some(segment) = oldest {
                segment.index = Index::OnDisk;
            }
        }
    }
}
