//! Record lookup by timestamp.
//!
//! The index selects the ranges that may contain the record, and `time_scan` scans each range
//! incrementally. A batch is decompressed only if its maximum timestamp can match. The result
//! equals that of a linear scan from the log start.

use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::disk::DiskRequest;
use corelog_base::ids::Offset;

use super::time_scan::{ScanAction, TimeScan};
use crate::cursor::Chunk;
use crate::index::{IndexRange, SparseIndex};
use crate::progress::LogResult;
use crate::status::Status;
use crate::store::Store;
use crate::task::Task;
use crate::{DiskQueue, FoundRecord, LogError, LogProgress, ReadId, TimeQuery};

/// The lookups in progress.
#[derive(Debug, Default)]
pub(super) struct TimeLookups {
    pending: Vec<TimeLookup>,
}

#[derive(Debug)]
struct TimeLookup {
    id: ReadId,
    search: Search,
    /// Base offset of the segment being searched.
    base: Offset,
    /// Its remaining candidate ranges in reverse scan order, or `None` until its index is loaded.
    ranges: Option<Vec<IndexRange>>,
    /// The ranges come from an index file, which may be wrong.
    is_hint: bool,
    scan: Option<TimeScan>,
    /// The scan is waiting for a read or has yielded.
    is_suspended: bool,
}

/// The query and its best match so far.
#[derive(Debug)]
pub(super) struct Search {
    query: TimeQuery,
    start: Offset,
    up_to: Offset,
    best: Option<FoundRecord>,
}

impl Search {
    /// A search of the records from `start`.
    pub fn starting_at(start: Offset, query: TimeQuery) -> Self {
        Self {
            query,
            start,
            up_to: Offset(u64::MAX),
            best: None,
        }
    }

    /// The best match so far.
    pub fn best(&self) -> Option<FoundRecord> {
        self.best
    }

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

    /// The offset at which the search ends.
    pub fn up_to(&self) -> Offset {
        self.up_to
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

impl TimeLookups {
    pub fn start(&mut self, query: TimeQuery, up_to: Offset, store: &mut Store) -> Option<ReadId> {
        assert!(
            up_to <= store.segments.durable_end(),
            "timestamp lookup up to offset {up_to} is past the durable end"
        );
        let start = store.state.log_start().offset;
        if start >= up_to {
            return None;
        }
        let base = store.segments.containing(start)?;
        let id = store.status.next_read_id();
        self.pending.push(TimeLookup {
            id,
            search: Search {
                query,
                start,
                up_to,
                best: None,
            },
            base,
            ranges: None,
            is_hint: false,
            scan: None,
            is_suspended: false,
        });
        Some(id)
    }

    pub fn pins(&self, base: Offset) -> bool {
        // A lookup moves only forward, so it pins its current segment and all later ones.
        self.pending.iter().any(|lookup| lookup.base <= base)
    }

    pub fn awaited_indexes(&self) -> impl Iterator<Item = Offset> {
        self.pending.iter().filter_map(TimeLookup::awaited_index)
    }

    pub fn planned_segments(&self) -> impl Iterator<Item = Offset> {
        let planned = self.pending.iter().filter(|lookup| lookup.ranges.is_some());
        planned.map(|lookup| lookup.base)
    }

    pub fn on_replaced(&mut self, bases: &Range<Offset>) {
        for lookup in self
            .pending
            .iter_mut()
            .filter(|lookup| bases.contains(&lookup.base))
        {
            lookup.base = bases.start;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Advances each lookup until it completes, needs I/O or exhausts its time slice.
    pub fn advance(&mut self, store: &mut Store, queue: &mut dyn DiskQueue) {
        let mut index = 0;
        while let Some(lookup) = self.pending.get_mut(index) {
            match lookup.advance(store, queue) {
                Some(result) => self.finish(index, result, &mut store.status),
                None => index += 1,
            }
        }
    }

    /// Resumes a lookup after a yield, or with the result of its read.
    pub fn resume(&mut self, id: ReadId, read: Option<LogResult<Chunk>>, store: &mut Store) {
        let Some(index) = self.pending.iter().position(|lookup| lookup.id == id) else {
            return; // A truncation or reset canceled the lookup.
        };
        let lookup = &mut self.pending[index];
        assert!(lookup.is_suspended, "lookup has no request in flight");
        let scan = lookup.scan.as_mut().expect("a suspended lookup has a scan");
        lookup.is_suspended = false;
        match read {
            None => {}
            Some(Ok(chunk)) => scan.on_read(chunk),
            Some(Err(error)) => {
                let error = store.io.segment_error(lookup.base, error);
                self.finish(index, Err(error), &mut store.status);
            }
        }
    }

    pub fn cancel_from(&mut self, offset: Offset, status: &mut Status) {
        let is_truncated = |lookup: &mut TimeLookup| lookup.search.up_to > offset;
        for lookup in self.pending.extract_if(.., is_truncated) {
            let error = LogError::Truncated { offset };
            status.report(LogProgress::Found(lookup.id, Err(error)));
        }
    }

    /// Fails the lookups that wait for the index of `base`.
    pub fn fail_waiting(&mut self, base: Offset, error: &LogError, status: &mut Status) {
        let is_waiting = |lookup: &TimeLookup| lookup.awaited_index() == Some(base);
        while let Some(index) = self.pending.iter().position(is_waiting) {
            self.finish(index, Err(error.clone()), status);
        }
    }

    fn finish(&mut self, index: usize, result: LogResult, status: &mut Status) {
        let lookup = self.pending.swap_remove(index);
        let found = result.map(|()| lookup.search.result());
        status.report(LogProgress::Found(lookup.id, found));
    }
}

impl TimeLookup {
    fn awaited_index(&self) -> Option<Offset> {
        self.ranges.is_none().then_some(self.base)
    }

    /// Returns `None` while the lookup waits for an index, a read or its next time slice.
    fn advance(&mut self, store: &mut Store, queue: &mut dyn DiskQueue) -> Option<LogResult> {
        while !self.is_suspended {
            let id = self.id;
            let base = self.base;
            let search = &mut self.search;
            if let Some(scan) = &mut self.scan {
                match scan.step(search) {
                    ScanAction::Done => self.scan = None,
                    ScanAction::Read { from, length } => {
                        store.io.read_at(queue, Task::Lookup(id), from, length);
                        self.is_suspended = true;
                    }
                    ScanAction::Yield => {
                        let partition = store.io.partition();
                        let request = DiskRequest::Yield { partition };
                        store.io.submit(queue, Task::LookupYield(id), request);
                        self.is_suspended = true;
                    }
                    ScanAction::Corrupt { is_misplaced, .. } if is_misplaced && self.is_hint => {
                        store.segments.reject_index(base);
                        self.scan = None;
                        self.ranges = None;
                    }
                    ScanAction::Corrupt { at, reason, .. } => {
                        store.status.report_corruption(base);
                        return Some(Err(store.io.corrupt_batch(at, reason)));
                    }
                }
            } else if search.is_complete() {
                return Some(Ok(()));
            } else if let Some(ranges) = &mut self.ranges {
                match ranges.pop() {
                    Some(range) if search.may_match(range.offset, range.max_timestamp_ms) => {
                        self.scan = Some(TimeScan::new(range, store.segments.durable_end_of(base)));
                    }
                    Some(_) => {}
                    None => match store.segments.after(base) {
                        Some(next) if next < search.up_to => {
                            (self.base, self.ranges) = (next, None)
                        }
                        _ => return Some(Ok(())),
                    },
                }
            } else if store.segments.swap.blocks(base) {
                break;
            } else {
                let segment = &store.segments[base];
                self.is_hint = segment.is_index_hint();
                self.ranges = Some(match segment.max_timestamp_ms() {
                    Some(timestamp) if !search.may_match(base, timestamp) => Vec::new(),
                    _ => search.candidates(segment.index()?),
                });
            }
        }
        None
    }
}
