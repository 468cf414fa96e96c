//! Record lookup by timestamp.
//!
//! The index selects the ranges that may contain the record, and `time_scan` scans each range
//! incrementally. A batch is decompressed only if its maximum timestamp can match. The result
//! equals that of a linear scan from the log start.

use alloc::vec::Vec;

use bytes::Bytes;

use super::Log;
use super::index::{IndexRange, SparseIndex};
use super::operations::DiskQueue;
use super::progress::{FoundRecord, LogError, LogProgress, ReadId, ReadStatus, TimeQuery};
use super::segment::Index;
use super::task::{PlannedRequest, Task};
use super::time_scan::{ScanAction, TimeScan};
use crate::disk::{DiskError, DiskRequest, LogFile};
use crate::ids::{Offset, Position};

/// A lookup in progress.
#[derive(Debug)]
pub(super) struct TimeLookup {
    id: ReadId,
    search: Search,
    base: Offset,
    step: Step,
}

/// The query and its best match so far.
#[derive(Debug)]
pub(super) struct Search {
    query: TimeQuery,
    start: Offset,
    pub up_to: Offset,
    best: Option<FoundRecord>,
}

#[derive(Debug)]
enum Step {
    /// Waits for the index of `base`.
    AwaitingIndex,
    /// Candidate ranges, in reverse scan order. `from_file` is set if the index was loaded from
    /// disk.
    SelectingRange {
        remaining: Vec<IndexRange>,
        from_file: bool,
    },
    /// A range is being scanned.
    Scanning(TimeScan),
    /// The scan is waiting for a read or has yielded.
    Waiting(TimeScan),
}

impl TimeLookup {
    pub(super) fn pins(&self, base: Offset) -> bool {
        // A lookup moves only forward, so it pins its current segment and all later ones.
        self.base <= base
    }

    /// Applies `update` to a waiting scan and resumes it.
    fn resume(&mut self, update: impl FnOnce(&mut TimeScan)) {
        match core::mem::replace(&mut self.step, Step::AwaitingIndex) {
            Step::Waiting(mut scan) => {
                update(&mut scan);
                self.step = Step::Scanning(scan);
            }
            other => self.step = other,
        }
    }

    pub(super) fn waits_for_index(&self) -> Option<Offset> {
        matches!(self.step, Step::AwaitingIndex).then_some(self.base)
    }
}

impl Search {
    /// Whether a range that starts at `offset` and has this maximum timestamp can contain the
    /// result.
    pub fn may_match(&self, offset: Offset, max_timestamp_ms: i64) -> bool {
        match (self.query, &self.best) {
            (TimeQuery::AtOrAfterMs(timestamp), _) => max_timestamp_ms >= timestamp,
            (TimeQuery::Largest, None) => true,
            (TimeQuery::Largest, Some(best)) if offset < best.offset => {
                max_timestamp_ms >= best.timestamp_ms
            }
            (TimeQuery::Largest, Some(best)) => max_timestamp_ms > best.timestamp_ms,
        }
    }

    fn is_better(&self, record: &FoundRecord) -> bool {
        match (self.query, &self.best) {
            (TimeQuery::AtOrAfterMs(timestamp), None) => record.timestamp_ms >= timestamp,
            (TimeQuery::AtOrAfterMs(_), Some(_)) => false,
            (TimeQuery::Largest, None) => true,
            (TimeQuery::Largest, Some(best)) => {
                record.timestamp_ms > best.timestamp_ms
                    || (record.timestamp_ms == best.timestamp_ms && record.offset < best.offset)
            }
        }
    }

    /// Keeps `record` if it is in the offset range and better than the current match.
    pub fn offer(&mut self, record: FoundRecord) {
        let is_in_range = record.offset >= self.start && record.offset < self.up_to;
        if is_in_range && self.is_better(&record) {
            self.best = Some(record);
        }
    }

    /// Whether no later record can be a better match.
    pub fn is_complete(&self) -> bool {
        self.best.is_some() && self.query != TimeQuery::Largest
    }

    /// The result, once all candidates have been scanned.
    fn result(&self) -> Option<FoundRecord> {
        self.best
            .filter(|best| self.query != TimeQuery::Largest || best.timestamp_ms >= 0)
    }

    /// The ranges of a segment that may contain the result, in reverse scan order.
    fn candidates(&self, index: &SparseIndex) -> Vec<IndexRange> {
        let first = index.floor(self.start).map_or(0, |first| first.position);
        let mut found: Vec<IndexRange> = index
            .ranges()
            .filter(|range| {
                range.position >= first
                    && range.offset < self.up_to
                    && self.may_match(range.offset, range.max_timestamp_ms)
            })
            .collect();
        if self.query == TimeQuery::Largest {
            // The sort is stable, so the lower offset comes first among equal timestamps.
            found.sort_by_key(|range| core::cmp::Reverse(range.max_timestamp_ms));
        }
        found.reverse();
        found
    }
}

impl Log {
    /// Finds a record by timestamp in [start, `up_to`), with the same result as a linear scan. A
    /// timestamp of -1 means that the record has none, and never matches [`TimeQuery::Largest`].
    ///
    /// # Panics
    /// If `up_to` is above [`Log::durable_end`].
    pub fn find_by_timestamp(
        &mut self,
        query: TimeQuery,
        up_to: Offset,
        queue: &mut DiskQueue<'_>,
    ) -> ReadStatus<Option<FoundRecord>> {
        assert!(
            up_to <= self.durable_end(),
            "timestamp lookup up to offset {up_to} is past the durable end"
        );
        let start = self.start();
        let Some(base) = self.segment_containing(start).filter(|_| start < up_to) else {
            return ReadStatus::Ready(None);
        };
        self.last_read_id += 1;
        let id = ReadId(self.last_read_id);
        self.lookups.push(TimeLookup {
            id,
            search: Search {
                query,
                start,
                up_to,
                best: None,
            },
            base,
            step: Step::AwaitingIndex,
        });
        self.advance(queue);
        ReadStatus::Pending(id)
    }

    /// Advances each lookup until it completes, needs I/O or exhausts its time slice.
    pub(super) fn advance_lookups(&mut self, queue: &mut DiskQueue<'_>) {
        let mut index = 0;
        while index < self.lookups.len() {
            let mut lookup = self.lookups.swap_remove(index);
            if let Some(result) = self.advance_lookup(&mut lookup, queue) {
                self.outbox.push(LogProgress::Found(lookup.id, result));
            } else {
                self.lookups.push(lookup);
                let last = self.lookups.len() - 1;
                self.lookups.swap(index, last);
                index += 1;
            }
        }
        // A lookup may have reached a segment whose index is not loaded.
        self.load_index(queue);
    }

    /// Advances one lookup and returns its result if it has completed.
    fn advance_lookup(
        &mut self,
        lookup: &mut TimeLookup,
        queue: &mut DiskQueue<'_>,
    ) -> Option<Result<Option<FoundRecord>, LogError>> {
        loop {
            let TimeLookup {
                id,
                search,
                base,
                step,
            } = lookup;
            match core::mem::replace(step, Step::AwaitingIndex) {
                Step::Waiting(scan) => {
                    *step = Step::Waiting(scan);
                    return None;
                }
                Step::AwaitingIndex => {
                    let Some(segment) = self.segment(*base) else {
                        return Some(Ok(search.result()));
                    };
                    let can_skip = segment
                        .max_timestamp_ms
                        .is_some_and(|timestamp| !search.may_match(*base, timestamp));
                    let (remaining, from_file) = match &segment.index {
                        _ if can_skip => (Vec::new(), false),
                        Index::Complete { index, from_file } => {
                            (search.candidates(index), *from_file)
                        }
                        _ => return None,
                    };
                    *step = Step::SelectingRange {
                        remaining,
                        from_file,
                    };
                }
                Step::SelectingRange {
                    mut remaining,
                    from_file,
                } => {
                    while remaining
                        .last()
                        .is_some_and(|next| !search.may_match(next.offset, next.max_timestamp_ms))
                    {
                        remaining.pop();
                    }
                    match remaining.pop().filter(|_| !search.is_complete()) {
                        Some(range) => {
                            let end = self.durable_end_of(*base).0;
                            *step = Step::Scanning(TimeScan::new(remaining, from_file, range, end));
                        }
                        None => match self.segment_after(*base, search.up_to) {
                            Some(next) if !search.is_complete() => *base = next,
                            _ => return Some(Ok(search.result())),
                        },
                    }
                }
                Step::Scanning(mut scan) => {
                    let (task, request) = match scan.step(search) {
                        ScanAction::Done => {
                            *step = Step::SelectingRange {
                                remaining: scan.remaining,
                                from_file: scan.from_file,
                            };
                            continue;
                        }
                        ScanAction::Corrupt {
                            is_misplaced: true, ..
                        } if scan.from_file => {
                            // The index file is wrong. Rebuild the index from the segment.
                            if let Some(segment) = self.segment_mut(*base) {
                                segment.index = Index::OnDisk;
                                segment.needs_index_rebuild = true;
                            }
                            continue;
                        }
                        ScanAction::Corrupt {
                            position, reason, ..
                        } => {
                            let base = *base;
                            self.report_corruption(base);
                            let file = LogFile::Segment(base);
                            return Some(Err(self.corruption(file, position, reason)));
                        }
                        ScanAction::Read { position, length } => {
                            let request = DiskRequest::Read {
                                file: self.file(LogFile::Segment(*base)),
                                position: Position(position),
                                length_bytes: length,
                            };
                            (Task::Lookup { id: *id, length }, request)
                        }
                        ScanAction::Yield => {
                            let partition = self.partition;
                            (
                                Task::LookupYield { id: *id },
                                DiskRequest::Yield { partition },
                            )
                        }
                    };
                    let background = matches!(task, Task::LookupYield { .. });
                    self.submit(
                        queue,
                        PlannedRequest {
                            request,
                            task,
                            background,
                        },
                    );
                    *step = Step::Waiting(scan);
                    return None;
                }
            }
        }
    }

    fn segment_after(&self, base: Offset, up_to: Offset) -> Option<Offset> {
        let index = self.segment_index(base)?;
        let next = self.segments.get(index + 1)?.base;
        (next < up_to).then_some(next)
    }

    /// Handles a completed read for a lookup.
    pub(super) fn on_lookup_read(
        &mut self,
        id: ReadId,
        bytes: Result<Bytes, DiskError>,
        length: usize,
    ) {
        let Some(index) = self.lookups.iter().position(|lookup| lookup.id == id) else {
            return;
        };
        let base = self.lookups[index].base;
        let error = match bytes {
            Ok(bytes) => return self.lookups[index].resume(|scan| scan.on_read(bytes, length)),
            Err(DiskError::Missing) => {
                self.corruption(LogFile::Segment(base), 0, "segment file is missing")
            }
            Err(error) => LogError::Disk(error),
        };
        self.lookups.swap_remove(index);
        self.outbox.push(LogProgress::Found(id, Err(error)));
    }

    /// Resumes a lookup that yielded.
    pub(super) fn on_lookup_resumed(&mut self, id: ReadId) {
        if let Some(lookup) = self.lookups.iter_mut().find(|pending| pending.id == id) {
            lookup.resume(|_| {});
        }
    }

    /// Fails all lookups whose range extends past `end`, to which the log was truncated.
    pub(super) fn cancel_lookups_past(&mut self, end: Offset) {
        let outbox = &mut self.outbox;
        self.lookups.retain(|lookup| {
            let is_kept = lookup.search.up_to <= end;
            if !is_kept {
                outbox.push(LogProgress::Found(lookup.id, Err(LogError::Truncated)));
            }
            is_kept
        });
    }

    /// Fails all lookups that are waiting for the segment's index.
    pub(super) fn fail_segment_lookups(&mut self, base: Offset, error: &LogError) {
        let mut index = 0;
        while let Some(lookup) = self.lookups.get(index) {
            if lookup.waits_for_index() == Some(base) {
                let lookup = self.lookups.swap_remove(index);
                self.outbox
                    .push(LogProgress::Found(lookup.id, Err(error.clone())));
            } else {
                index += 1;
            }
        }
    }
}
