//! The retained segments of a log. This module changes only memory, and its callers issue the I/O.
//!
//! Invariants:
//! 1. Segments are ordered by base offset, and each ends where the next one starts.
//! 2. The last segments are *open*: each has an appender. Appends go to the last of them, the
//!    *active* segment. Disk writes go to the first, so a segment file is created only after its
//!    predecessor is durable.
//! 3. After recovery, a log that has any segment has an active one.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::disk::LogFile;
use corelog_base::ids::Offset;
use corelog_base::invariants::{Checker, invariant, invariant_eq};
use corelog_base::limits::INDEX_INTERVAL_BYTES;
use corelog_batch::BatchHeader;

use super::appender::{SegmentAppender, StagedBatch};
use super::cursor::Cursor;
use super::index::{IndexRange, SparseIndex};
use super::progress::LogPhase;
use super::segment::Segment;
use super::state::Checkpoint;

/// The progress of a rewrite from its commit point. Truncations and resets wait until it ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Swap {
    #[default]
    None,
    Pending,
    /// Reads of the segments from the first offset to the second must not start.
    Blocking(Offset, Offset),
}

impl Swap {
    pub fn blocks(self, base: Offset) -> bool {
        matches!(self, Self::Blocking(first, end) if (first..end).contains(&base))
    }
}

#[derive(Debug, Default)]
pub(super) struct SegmentSet {
    pub swap: Swap,
    segments: VecDeque<Segment>,
    appenders: VecDeque<SegmentAppender>,
    /// The number of segments that were filled since recovery. It saturates.
    filled: u8,
    /// The log end while no segment is open.
    initial_end: Offset,
    last_append_ms: u64,
    /// Logical time for the LRU eviction of indexes.
    index_clock: u64,
}

/// Access by base offset, for segments that cannot have been removed.
impl core::ops::Index<Offset> for SegmentSet {
    type Output = Segment;

    fn index(&self, base: Offset) -> &Segment {
        self.get(base).expect("segment was removed while in use")
    }
}

impl core::ops::IndexMut<Offset> for SegmentSet {
    fn index_mut(&mut self, base: Offset) -> &mut Segment {
        self.get_mut(base)
            .expect("segment was removed while in use")
    }
}

impl SegmentSet {
    /// Creates the set from the base offsets and sizes of segment files. None of them is open.
    pub fn new(checkpoint: &Checkpoint, files: &[(Offset, u64)]) -> Self {
        assert!(files.is_sorted(), "invariant 1: segments are out of order");
        let on_disk = |&(base, bytes)| Segment::on_disk(base, bytes);
        Self {
            segments: files.iter().map(on_disk).collect(),
            initial_end: checkpoint.offset,
            last_append_ms: checkpoint.last_append_ms,
            ..Self::default()
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Segment> {
        self.segments.iter()
    }

    pub fn first_base(&self) -> Option<Offset> {
        self.segments.front().map(Segment::base)
    }

    pub fn get(&self, base: Offset) -> Option<&Segment> {
        let index = self.segments.binary_search_by_key(&base, Segment::base);
        self.segments.get(index.ok()?)
    }

    pub fn get_mut(&mut self, base: Offset) -> Option<&mut Segment> {
        let index = self.segments.binary_search_by_key(&base, Segment::base);
        self.segments.get_mut(index.ok()?)
    }

    /// Base offset of the segment that contains, or would contain, `offset`.
    pub fn containing(&self, offset: Offset) -> Option<Offset> {
        Some(self.segments[self.count_up_to(offset).checked_sub(1)?].base())
    }

    /// Base offset of the segment that follows the one at `base`.
    pub fn after(&self, base: Offset) -> Option<Offset> {
        self.segments.get(self.count_up_to(base)).map(Segment::base)
    }

    fn count_up_to(&self, offset: Offset) -> usize {
        self.segments
            .partition_point(|segment| segment.base() <= offset)
    }

    /// The oldest segment that is full but not sealed.
    pub fn first_closing(&self) -> Option<&Segment> {
        self.iter().find(|segment| segment.is_closing())
    }

    /// The appenders of the open segments, oldest first.
    #[inline]
    pub fn appenders(&self) -> impl ExactSizeIterator<Item = &SegmentAppender> {
        self.appenders.iter()
    }

    /// Whether the last `count` segments that were filled all wait for their seals. Recovery may close any number of earlier
    /// segments again, and those do not count.
    pub fn has_closing(&self, count: u8) -> bool {
        let full = self.segments.iter().rev().skip(self.appenders.len());
        self.filled >= count
            && full.len() >= count.into()
            && full.take(count.into()).all(Segment::is_closing)
    }

    pub fn appender(&self, base: Offset) -> Option<&SegmentAppender> {
        self.appenders().find(|appender| appender.base() == base)
    }

    pub fn is_open(&self, base: Offset) -> bool {
        self.appender(base).is_some()
    }

    /// Whether the segment is neither open nor waiting for its seal.
    pub fn is_closed(&self, base: Offset) -> bool {
        !self.is_open(base) && !self[base].is_closing()
    }

    /// The appender that receives appends.
    #[inline]
    pub fn active(&self) -> Option<&SegmentAppender> {
        self.appenders.back()
    }

    /// The appender that writes to disk.
    pub fn flushing(&mut self) -> Option<&mut SegmentAppender> {
        self.appenders.front_mut()
    }

    /// The batches that are not durable yet, in order.
    pub fn staged(&self) -> impl Iterator<Item = &StagedBatch> {
        self.appenders().flat_map(SegmentAppender::staged)
    }

    pub fn bytes(&self) -> u64 {
        self.iter().map(Segment::bytes).sum()
    }

    #[inline]
    pub fn end(&self) -> Offset {
        let active = self.active();
        active.map_or(self.initial_end, |appender| appender.end().offset)
    }

    #[inline]
    pub fn durable_end(&self) -> Offset {
        let first = self.appenders.front();
        first.map_or(self.initial_end, |appender| appender.durable_end().offset)
    }

    /// The end of the durable batches of the segment at `base`.
    pub fn durable_end_of(&self, base: Offset) -> Cursor {
        if let Some(appender) = self.appender(base) {
            return appender.durable_end();
        }
        let offset = self.after(base).unwrap_or(self.durable_end());
        Cursor::new(base, offset, self[base].bytes())
    }

    pub fn last_append_ms(&self) -> u64 {
        self.last_append_ms
    }

    /// Advances the append time, which never decreases.
    pub fn advance_append_time(&mut self, time_ms: u64) {
        self.last_append_ms = self.last_append_ms.max(time_ms);
    }

    /// Lowers the assumed append times of the segments just before `base` to its time, because append times never decrease.
    pub fn limit_append_times_before(&mut self, base: Offset) {
        let Some(limit_ms) = self[base].last_append_ms() else {
            return;
        };
        let index = self.count_up_to(base) - 1;
        for segment in self.segments.range_mut(..index).rev() {
            // An intact seal keeps its time, even if the next one is older.
            let has_seal = segment.crc().is_some();
            if has_seal || segment.last_append_ms().is_none_or(|ms| ms <= limit_ms) {
                break;
            }
            segment.set_end(segment.bytes(), limit_ms);
        }
    }

    /// Stages a batch in the active segment. Its offset and epoch must already be set in `bytes`.
    #[inline]
    pub fn append(
        &mut self,
        header: &BatchHeader,
        bytes: Bytes,
        head: Bytes,
        index_interval_bytes: u32,
    ) {
        let active = self.appenders.back_mut().zip(self.segments.back_mut());
        let (appender, segment) = active.expect("append without an active segment");
        segment.index_batch(appender.end(), header, index_interval_bytes);
        appender.append(header, bytes, head, self.last_append_ms);
        segment.set_end(appender.end().position, self.last_append_ms);
    }

    /// Starts a new active segment at the log end.
    pub fn roll(&mut self) {
        let is_empty = self.active().is_some_and(SegmentAppender::is_empty);
        assert!(!is_empty, "invariant 1: roll of an empty segment");
        let base = self.end();
        self.segments.push_back(Segment::empty(base));
        self.appenders
            .push_back(SegmentAppender::without_file(base));
    }

    /// Makes the last segment active, when no segment is open.
    pub fn activate(&mut self, appender: SegmentAppender) {
        let last = self.segments.back_mut().expect("log has no segment");
        assert!(
            self.appenders.is_empty() && last.base() == appender.base(),
            "invariant 2: only the last segment can become active"
        );
        last.set_end(appender.end().position, self.last_append_ms);
        self.appenders.push_back(appender);
    }

    /// Drops the appenders of full segments that are durable, and marks those segments for sealing.
    pub fn retire_appenders(&mut self) {
        while self.appenders.len() > 1 && self.appenders[0].is_flushed() {
            let base = self.appenders[0].base();
            let crc = self.appenders[0].crc();
            self.appenders.pop_front();
            self[base].start_closing(crc);
            self.filled = self.filled.saturating_add(1);
        }
    }

    /// Removes the oldest segment and returns its files.
    pub fn remove_first(&mut self) -> Vec<LogFile> {
        let base = self.segments[0].base();
        assert!(self.is_closed(base), "segment {base} is still written");
        self.segments.pop_front();
        Segment::files(base)
    }

    /// Replaces the closed segments from the base offset of `segment` to `end`.
    pub fn replace(&mut self, segment: Segment, end: Offset) {
        let base = segment.base();
        self.segments
            .retain(|other| other.base() <= base || other.base() >= end);
        assert!(self.is_closed(base), "segment {base} is still written");
        assert_eq!(
            self.after(base),
            Some(end),
            "invariant 1: gap after a rewritten segment"
        );
        self[base] = segment;
    }

    /// Removes the segments after `base`. Returns the obsolete files, newest first, so that an
    /// interrupted removal leaves a prefix of the log.
    pub fn remove_after(&mut self, base: Offset) -> Vec<LogFile> {
        self.appenders.retain(|appender| appender.base() <= base);
        let removed = self.segments.drain(self.count_up_to(base)..).rev();
        removed
            .flat_map(|segment| Segment::files(segment.base()))
            // The segment at `base` becomes active again, so its indexes and seal are obsolete.
            .chain(Segment::files(base).into_iter().skip(1))
            .collect()
    }

    /// Discards the batches from `end`, and returns the files that become obsolete.
    pub fn truncate(&mut self, end: Cursor) -> Vec<LogFile> {
        let obsolete = self.remove_after(end.base);
        let time_ms = self.last_append_ms;
        match self.appenders.back_mut() {
            Some(appender) => appender.truncate(end),
            None => self.activate(SegmentAppender::new(end, end.position, None, Some(time_ms))),
        }
        self[end.base].truncate(end.position, time_ms);
        assert_eq!(self.end(), end.offset, "wrong log end after truncation");
        obsolete
    }

    /// The index range of the segment at `base` that contains `offset`, if it is in memory.
    pub fn find_range(&mut self, base: Offset, offset: Offset) -> Option<IndexRange> {
        self.index_clock += 1;
        let clock = self.index_clock;
        self[base].find_range(offset, clock)
    }

    /// Caches the index of the segment at `base`, and evicts others beyond `count_max`.
    pub fn install_index(
        &mut self,
        base: Offset,
        index: SparseIndex,
        from_file: bool,
        count_max: u16,
    ) {
        self.index_clock += 1;
        let clock = self.index_clock;
        self[base].install_index(index, from_file, clock);
        self.evict_indexes(count_max);
    }

    /// Discards the index of the segment at `base`, whose file is wrong. A rebuild scans only the
    /// durable batches, so an open segment continues to index the later ones in memory.
    pub fn reject_index(&mut self, base: Offset) {
        let slot = self.count_up_to(base) - 1;
        let segment = &mut self.segments[slot];
        // Another reader has rejected the index, and the rebuild depends on the partial one.
        if segment.partial_index_start().is_some() {
            return;
        }
        segment.reject_index();
        if let Some(appender) = self
            .appenders
            .iter()
            .find(|appender| appender.base() == base)
        {
            segment.start_index(appender.durable_end().position);
            for batch in appender.staged() {
                let header = BatchHeader::parse(&batch.bytes).expect("staged batch is invalid");
                segment.index_batch(batch.start, &header, INDEX_INTERVAL_BYTES);
            }
        }
    }

    /// Evicts the least recently used indexes of closed segments, until `count_max` remain.
    pub fn evict_indexes(&mut self, count_max: u16) {
        let first_open = self.segments.len() - self.appenders.len();
        let segments = self.segments.range_mut(..first_open);
        let mut cached: Vec<_> = segments
            .filter(|segment| segment.index().is_some() && !segment.is_closing())
            .collect();
        cached.sort_by_key(|segment| segment.index_last_used());
        for segment in cached.into_iter().rev().skip(count_max.into()) {
            segment.evict_index();
        }
    }

    pub fn check_invariants(&self, phase: LogPhase, checker: &mut Checker) {
        let bases = checker.walk(&self.segments).map(Segment::base);
        invariant!(
            1,
            bases.clone().is_sorted(),
            "the base offsets are {:?}",
            Vec::from_iter(bases)
        );
        let mut segments = self.segments.iter().rev();
        let mut successor: Option<&SegmentAppender> = None;
        for appender in checker.walk(&self.appenders).rev() {
            invariant_eq!(2, Some(appender.base()), segments.next().map(Segment::base));
            if let Some(successor) = successor {
                invariant_eq!(1, appender.end().offset, successor.base());
                invariant!(
                    2,
                    !successor.is_created(),
                    "segment {} exists before its predecessor is closed",
                    successor.base()
                );
            }
            appender.check_invariants(checker);
            successor = Some(appender);
        }
        let has_active = self.segments.is_empty() || self.active().is_some();
        invariant!(
            3,
            has_active || phase != LogPhase::Ready,
            "none of {} segments is open",
            self.segments.len()
        );
    }
}
