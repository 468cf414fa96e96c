//! The sparse offset and time index of a segment. It can be rebuilt and is only a hint.
//!
//! Invariants:
//! 1. Offsets and positions strictly increase, and the first entry is at the segment start.
//! 2. An entry's maximum timestamp is an upper bound for all batches up to the next entry.
//! 3. An entry is trusted only after the batch header at its position confirms it.

use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};
use corelog_base::ids::Offset;

use super::frame::{self, FRAME_HEADER_BYTES, Format};

const OFFSETS: Format = Format {
    magic: *b"corelogO",
    version: 1,
    name: "offset index",
};
const TIMES: Format = Format {
    magic: *b"corelogT",
    version: 1,
    name: "time index",
};
const BODY_HEADER_BYTES: usize = 8 + 8 + 4;
const ENTRY_BYTES: usize = 8;

/// Describes the batches from one position up to the next entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexEntry {
    offset_delta: u32,
    position: u32,
    max_timestamp_ms: i64,
}

/// The part of a segment that one index entry covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexRange {
    /// Offset of its first batch.
    pub offset: Offset,
    /// Position of its first batch.
    pub position: u64,
    /// Position of the next range, or `None` for the last range.
    pub end_position: Option<u64>,
    /// Upper bound of the record timestamps in the range.
    pub max_timestamp_ms: i64,
}

/// The index entries of a segment, or of a suffix of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SparseIndex {
    base: Offset,
    entries: Vec<IndexEntry>,
}

impl SparseIndex {
    /// Creates an empty index for the segment at `base`.
    pub fn new(base: Offset) -> Self {
        Self {
            base,
            entries: Vec::new(),
        }
    }

    /// Indexes a batch, with a new entry if the last one is `interval_bytes` away. Batches must be added in order.
    ///
    /// # Panics
    /// If the position or offset delta exceeds 32 bits. Segments roll before that.
    #[inline(always)]
    pub fn add_batch(
        &mut self,
        offset: Offset,
        position: u64,
        max_timestamp_ms: i64,
        interval_bytes: u32,
    ) {
        if let Some(last) = self.entries.last_mut()
            && position - u64::from(last.position) < u64::from(interval_bytes)
        {
            last.max_timestamp_ms = last.max_timestamp_ms.max(max_timestamp_ms);
            return;
        }
        let narrow = |wide: u64| u32::try_from(wide).expect("segment exceeds its 32-bit index");
        self.entries.push(IndexEntry {
            offset_delta: narrow(offset.get() - self.base.get()),
            position: narrow(position),
            max_timestamp_ms,
        });
    }

    /// The range that contains `offset`.
    pub fn floor(&self, offset: Offset) -> Option<IndexRange> {
        let delta = offset.get().checked_sub(self.base.get())?;
        let after = self
            .entries
            .partition_point(|entry| u64::from(entry.offset_delta) <= delta);
        self.range(after.checked_sub(1)?)
    }

    /// All ranges, in order.
    pub fn ranges(&self) -> impl Iterator<Item = IndexRange> + '_ {
        (0..self.entries.len()).filter_map(|index| self.range(index))
    }

    fn range(&self, index: usize) -> Option<IndexRange> {
        let entry = self.entries.get(index)?;
        Some(IndexRange {
            offset: self.base.plus(u64::from(entry.offset_delta)),
            position: u64::from(entry.position),
            end_position: self
                .entries
                .get(index + 1)
                .map(|next| u64::from(next.position)),
            max_timestamp_ms: entry.max_timestamp_ms,
        })
    }

    /// The largest timestamp, or `i64::MIN` if the index is empty.
    pub fn max_timestamp_ms(&self) -> i64 {
        self.entries
            .iter()
            .map(|entry| entry.max_timestamp_ms)
            .max()
            .unwrap_or(i64::MIN)
    }

    /// Removes the entries at or after `position`.
    pub fn truncate(&mut self, position: u64) {
        let keep = self
            .entries
            .partition_point(|entry| u64::from(entry.position) < position);
        self.entries.truncate(keep);
    }

    /// Replaces the entries at or after `position` with `later`, which indexes that part of the
    /// segment.
    pub fn merge(&mut self, later: &Self, position: u64) {
        self.truncate(position);
        self.entries.extend_from_slice(&later.entries);
    }

    /// Encodes the offset and time index files, which cover the first `covered_bytes` of the
    /// segment.
    pub fn encode(&self, covered_bytes: u64) -> (Bytes, Bytes) {
        let header = || {
            let mut body = Vec::with_capacity(BODY_HEADER_BYTES + self.entries.len() * ENTRY_BYTES);
            body.put_u64(self.base.get());
            body.put_u64(covered_bytes);
            body.put_u32(self.entries.len() as u32);
            body
        };
        let mut offsets = header();
        let mut times = header();
        for entry in &self.entries {
            offsets.put_u32(entry.offset_delta);
            offsets.put_u32(entry.position);
            times.put_i64(entry.max_timestamp_ms);
        }
        (
            Bytes::from(frame::encode(&OFFSETS, &offsets)),
            Bytes::from(frame::encode(&TIMES, &times)),
        )
    }

    /// Maximum size of either index file for a segment of `segment_bytes`.
    pub fn file_bytes_max(segment_bytes: u64, interval_bytes: u32) -> usize {
        let entries = segment_bytes / u64::from(interval_bytes) + 1;
        FRAME_HEADER_BYTES + BODY_HEADER_BYTES + entries as usize * ENTRY_BYTES
    }

    /// Decodes both files. Returns `None` if they are corrupt, belong to another segment, or cover
    /// less than `covered_bytes_min`.
    pub fn decode(
        base: Offset,
        covered_bytes_min: u64,
        offsets: &[u8],
        times: &[u8],
    ) -> Option<Self> {
        let (count, mut offsets) = Self::decode_header(&OFFSETS, base, covered_bytes_min, offsets)?;
        let (times_count, mut times) = Self::decode_header(&TIMES, base, covered_bytes_min, times)?;
        if count != times_count {
            return None;
        }
        let mut entries: Vec<IndexEntry> = Vec::with_capacity(count);
        for _ in 0..count {
            let entry = IndexEntry {
                offset_delta: offsets.try_get_u32().ok()?,
                position: offsets.try_get_u32().ok()?,
                max_timestamp_ms: times.try_get_i64().ok()?,
            };
            let in_order = match entries.last() {
                None => entry.offset_delta == 0 && entry.position == 0,
                Some(last) => {
                    last.offset_delta < entry.offset_delta && last.position < entry.position
                }
            };
            if !in_order {
                return None;
            }
            entries.push(entry);
        }
        Some(Self { base, entries })
    }

    fn decode_header<'a>(
        format: &Format,
        base: Offset,
        covered_bytes_min: u64,
        file: &'a [u8],
    ) -> Option<(usize, &'a [u8])> {
        let mut body = frame::decode(format, file).ok()?;
        let stored_base = body.try_get_u64().ok()?;
        let covered_bytes = body.try_get_u64().ok()?;
        let count = body.try_get_u32().ok()? as usize;
        let is_complete = body.remaining() == count.checked_mul(ENTRY_BYTES)?;
        (stored_base == base.get() && covered_bytes >= covered_bytes_min && is_complete)
            .then_some((count, body))
    }
}
