//! Loads a segment's index from its files, or rebuilds it by scanning the segment.
//!
//! Indexes are loaded one at a time, when a read, lookup, segment close or checkpoint needs one.
//! Only a few indexes of closed segments are cached.

use alloc::boxed::Box;

use bytes::Bytes;
use corelog_base::disk::LogFile;
use corelog_base::ids::Offset;
use corelog_base::limits::SCAN_READ_BYTES;

use crate::batch_check::{BatchCheck, add_batch_crc, check_header};
use crate::cursor::{Chunk, Cursor};
use crate::index::SparseIndex;
use crate::progress::LogResult;
use crate::segment_set::SegmentSet;
use crate::store::Store;
use crate::task::Task;
use crate::{DiskQueue, LogError};

#[derive(Debug, Default)]
pub(super) struct IndexLoader {
    job: Option<Job>,
}

/// The load of one index.
#[derive(Debug)]
struct Job {
    /// The base offset of the segment.
    base: Offset,
    step: Step,
}

#[derive(Debug)]
enum Step {
    Offsets,
    Times { offsets: Bytes },
    Scan(Box<IndexScan>),
}

#[derive(Debug)]
struct IndexScan {
    cursor: Cursor,
    /// The position at which the scan ends.
    limit: u64,
    index: SparseIndex,
    /// CRC-32C of the scanned bytes, or `None` once a batch has failed its own CRC check.
    crc: Option<u32>,
    /// Size of the next read.
    length: usize,
}

impl IndexLoader {
    pub fn pins(&self, base: Offset) -> bool {
        self.segment() == Some(base)
    }

    pub fn segment(&self) -> Option<Offset> {
        self.job.as_ref().map(|job| job.base)
    }

    /// Cancels the load of the segment at `base` or of a later one.
    pub fn cancel_from(&mut self, base: Offset) {
        self.job.take_if(|job| job.base >= base);
    }

    /// Continues the current load, or starts loading the first `awaited` index that is missing. The
    /// segment `closing` also needs its checksum, which only a scan provides.
    pub fn advance(
        &mut self,
        mut awaited: impl Iterator<Item = Offset>,
        closing: Option<Offset>,
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) {
        let interval_bytes = store.settings.index_interval_bytes;
        let io = &mut store.io;
        let segments = &store.segments;
        if io.is_running(Task::LoadIndex) {
            return;
        }
        let needs_crc = |base| closing == Some(base) && segments[base].crc().is_none();
        let is_missing = |base: &Offset| segments[*base].index().is_none() || needs_crc(*base);
        if self.job.is_none()
            && let Some(base) = awaited.find(is_missing)
        {
            let step = if segments[base].needs_index_rebuild() || needs_crc(base) {
                start_scan(base, segments)
            } else {
                Step::Offsets
            };
            self.job = Some(Job { base, step });
        }
        if let Some(Job { base, step }) = &self.job {
            let task = Task::LoadIndex;
            let length = SparseIndex::file_bytes_max(segments[*base].bytes(), interval_bytes);
            match step {
                Step::Offsets => io.read(queue, task, LogFile::OffsetIndex(*base), 0, length),
                Step::Times { .. } => io.read(queue, task, LogFile::TimeIndex(*base), 0, length),
                Step::Scan(scan) => {
                    let length = scan.cursor.clamp_length(scan.length, scan.limit);
                    io.read_at(queue, task, scan.cursor, length);
                }
            }
        }
    }

    /// Handles a completed read. Returns the segment and the error if the load has failed.
    pub fn on_read(
        &mut self,
        chunk: LogResult<Chunk>,
        store: &mut Store,
    ) -> Option<(Offset, LogError)> {
        // There is no job if a truncation or reset canceled it.
        let Job { base, step } = self.job.take()?;
        let segments = &mut store.segments;
        let next = match (step, chunk) {
            (Step::Offsets, Ok(Chunk { bytes, .. })) => Ok(Some(Step::Times { offsets: bytes })),
            (Step::Times { offsets }, Ok(times)) => {
                let covered = unindexed_bytes(base, segments);
                match SparseIndex::decode(base, covered, &offsets, &times.bytes) {
                    Some(index) => {
                        segments.install_index(
                            base,
                            index,
                            true,
                            store.settings.cached_indexes_max,
                        );
                        Ok(None)
                    }
                    None => Ok(Some(start_scan(base, segments))),
                }
            }
            (Step::Offsets | Step::Times { .. }, Err(_)) => Ok(Some(start_scan(base, segments))),
            (Step::Scan(scan), Ok(chunk)) => scan.on_chunk(&chunk, store),
            (Step::Scan(_), Err(error)) => Err(store.io.segment_error(base, error)),
        };
        match next {
            Ok(step) => {
                self.job = step.map(|step| Job { base, step });
                None
            }
            Err(error) => {
                if let LogError::Corruption(_) = error {
                    store.status.report_corruption(base);
                    store.segments[base].abort_closing();
                    store.segments[base].trust_index_file();
                } else {
                    store.segments[base].skip_seal();
                }
                Some((base, error))
            }
        }
    }
}

/// The length of the prefix of a segment that has no index entries in memory.
fn unindexed_bytes(base: Offset, segments: &SegmentSet) -> u64 {
    let start = segments[base].partial_index_start();
    start.unwrap_or(segments.durable_end_of(base).position)
}

fn start_scan(base: Offset, segments: &SegmentSet) -> Step {
    Step::Scan(Box::new(IndexScan {
        cursor: Cursor::start_of(base),
        limit: if segments.is_open(base) {
            unindexed_bytes(base, segments)
        } else {
            segments[base].bytes()
        },
        index: SparseIndex::new(base),
        crc: Some(0),
        length: SCAN_READ_BYTES,
    }))
}

impl IndexScan {
    /// Indexes one chunk of the segment and returns the next step, if any.
    fn on_chunk(mut self: Box<Self>, chunk: &Chunk, store: &mut Store) -> LogResult<Option<Step>> {
        let base = self.cursor.base;
        let is_open = store.segments.is_open(base);
        let end = store.segments.durable_end_of(base);
        while self.cursor.position < self.limit && (is_open || self.cursor.offset < end.offset) {
            let at = self.cursor;
            let rest = chunk.at(self.cursor);
            let header = match chunk.check(at, None, self.limit) {
                BatchCheck::Valid(header, bytes) => {
                    let batch = &rest[..bytes];
                    self.crc = self.crc.map(|crc| add_batch_crc(crc, batch, header.crc));
                    header
                }
                BatchCheck::Incomplete(bytes) => {
                    self.length = bytes.max(SCAN_READ_BYTES);
                    return Ok(Some(Step::Scan(self)));
                }
                BatchCheck::Invalid(reason) => match check_header(rest, at.offset) {
                    // Only the body is corrupt, so the following batches can still be located.
                    BatchCheck::Valid(header, bytes) if bytes <= rest.len() => {
                        self.crc = None;
                        header
                    }
                    _ => return Err(store.io.corrupt_batch(at, reason)),
                },
            };
            let interval_bytes = store.settings.index_interval_bytes;
            self.index.add_batch(
                at.offset,
                at.position,
                header.max_timestamp_ms,
                interval_bytes,
            );
            self.cursor.skip(&header);
        }
        if self.crc.is_none() {
            store.status.report_corruption(base);
            store.segments[base].abort_closing();
        } else if !is_open && self.limit == end.position {
            store.segments[base].trim(self.cursor.position, self.crc);
        }
        store
            .segments
            .install_index(base, self.index, false, store.settings.cached_indexes_max);
        Ok(None)
    }
}
