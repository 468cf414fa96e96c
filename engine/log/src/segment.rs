//! In-memory state of a segment and of its index.

use alloc::vec::Vec;

use corelog_base::disk::LogFile;
use corelog_base::ids::Offset;
use corelog_batch::BatchHeader;

use super::cursor::Cursor;
use super::index::{IndexRange, SparseIndex};
use super::seal::Seal;

/// How much of a segment's index is in memory.
#[derive(Debug)]
enum Index {
    /// No entries are loaded.
    OnDisk,
    /// The entries from `position` are in memory, and the rest are on disk.
    Partial { position: u64, index: SparseIndex },
    /// All entries are in memory. If `from_file` is set, a mismatch with the segment is first
    /// attributed to the index file.
    Complete { index: SparseIndex, from_file: bool },
}

/// One segment.
#[derive(Debug)]
pub(super) struct Segment {
    /// The base offset.
    base: Offset,
    /// Bytes of its batches, durable or not.
    bytes: u64,
    index: Index,
    /// Logical time of the last index use, for LRU eviction.
    index_last_used: u64,
    /// The index file is wrong or missing, so the segment must be scanned.
    needs_index_rebuild: bool,
    /// A corrupt batch prevents scanning the segment, so its index file is trusted.
    is_index_trusted: bool,
    /// The segment accepts no more batches but is not yet sealed.
    is_closing: bool,
    /// A read failed while the segment was closing, so it is trimmed but gets no seal.
    skips_seal: bool,
    /// CRC-32C of the whole segment, if known. The appender tracks it for an active segment.
    crc: Option<u32>,
    /// Append time of the last batch in milliseconds, or `None` if it must be read from the seal.
    last_append_ms: Option<u64>,
    /// Upper bound of the record timestamps, or `None` if it must be read from the index.
    max_timestamp_ms: Option<i64>,
}

impl Segment {
    /// A segment for which only the base offset and file size are known.
    pub fn on_disk(base: Offset, bytes: u64) -> Self {
        Self {
            base,
            bytes,
            index: Index::OnDisk,
            index_last_used: 0,
            needs_index_rebuild: false,
            is_index_trusted: false,
            is_closing: false,
            skips_seal: false,
            crc: None,
            last_append_ms: None,
            max_timestamp_ms: None,
        }
    }

    /// A segment without batches.
    pub fn empty(base: Offset) -> Self {
        let mut segment = Self::on_disk(base, 0);
        segment.crc = Some(0);
        segment.start_index(0);
        segment
    }

    /// A closed segment with this seal.
    pub fn sealed(seal: Seal) -> Self {
        let mut segment = Self::on_disk(seal.base, seal.length_bytes);
        segment.on_seal_read(Some(seal), seal.last_append_ms);
        segment
    }

    /// All files of the segment at `base`, in removal order. The data file is first, so an
    /// interrupted removal leaves only orphaned auxiliary files.
    pub fn files(base: Offset) -> Vec<LogFile> {
        alloc::vec![
            LogFile::Segment(base),
            LogFile::OffsetIndex(base),
            LogFile::TimeIndex(base),
            LogFile::Seal(base),
        ]
    }

    pub fn base(&self) -> Offset {
        self.base
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn is_closing(&self) -> bool {
        self.is_closing
    }

    pub fn crc(&self) -> Option<u32> {
        self.crc
    }

    pub fn last_append_ms(&self) -> Option<u64> {
        self.last_append_ms
    }

    pub fn max_timestamp_ms(&self) -> Option<i64> {
        self.max_timestamp_ms
    }

    /// Records the end position and append time of the last batch.
    pub fn set_end(&mut self, bytes: u64, last_append_ms: u64) {
        self.bytes = bytes;
        self.last_append_ms = Some(last_append_ms);
    }

    /// Excludes the zero padding that a crash can leave after the last batch, and records the
    /// checksum of the batches if the caller computed it.
    pub fn trim(&mut self, bytes: u64, crc: Option<u32>) {
        self.bytes = bytes;
        self.crc = crc.or(self.crc);
    }

    /// Discards the batches from `end` and makes the segment active again.
    pub fn truncate(&mut self, end: u64, last_append_ms: u64) {
        self.set_end(end, last_append_ms);
        self.is_closing = false;
        self.max_timestamp_ms = None;
        self.needs_index_rebuild = true;
        match &mut self.index {
            Index::Partial { position, index } if end > *position => index.truncate(end),
            Index::Complete { index, .. } if end > 0 => index.truncate(end),
            _ => self.start_index(end),
        }
    }

    /// Marks a full, durable segment for sealing.
    pub fn start_closing(&mut self, crc: Option<u32>) {
        self.is_closing = true;
        self.skips_seal = false;
        self.crc = crc;
    }

    pub fn on_sealed(&mut self) {
        self.is_closing = false;
        self.max_timestamp_ms = self.index().map(SparseIndex::max_timestamp_ms);
    }

    /// Lets the close of an unreadable segment end without indexes and a seal.
    pub fn skip_seal(&mut self) {
        self.skips_seal = true;
    }

    pub fn skips_seal(&self) -> bool {
        self.skips_seal
    }

    /// Leaves a corrupt segment unsealed. Reads of it report the error.
    pub fn abort_closing(&mut self) {
        self.is_closing = false;
    }

    /// Adopts the values of the seal. If it is lost, the last append is assumed at `latest_ms`.
    pub fn on_seal_read(&mut self, seal: Option<Seal>, latest_ms: u64) {
        let seal = seal.filter(|seal| seal.base == self.base);
        self.last_append_ms = Some(seal.map_or(latest_ms, |seal| seal.last_append_ms));
        self.crc = seal.map(|seal| seal.crc);
        self.max_timestamp_ms = seal.map(|seal| seal.max_timestamp_ms);
    }

    /// The index, if all of it is in memory.
    pub fn index(&self) -> Option<&SparseIndex> {
        match &self.index {
            Index::Complete { index, .. } => Some(index),
            _ => None,
        }
    }

    /// The position of the first entry in memory, if the earlier ones are only on disk.
    pub fn partial_index_start(&self) -> Option<u64> {
        match self.index {
            Index::Partial { position, .. } => Some(position),
            _ => None,
        }
    }

    /// Whether a mismatch between the index and the segment calls for [`Segment::reject_index`].
    pub fn is_index_hint(&self) -> bool {
        matches!(self.index, Index::Complete { from_file, .. } if from_file)
    }

    pub fn needs_index_rebuild(&self) -> bool {
        self.needs_index_rebuild
    }

    pub fn index_last_used(&self) -> u64 {
        self.index_last_used
    }

    /// Creates an empty in-memory index for the batches from `position`.
    pub fn start_index(&mut self, position: u64) {
        let index = SparseIndex::new(self.base);
        let from_file = false;
        self.index = match position {
            0 => Index::Complete { index, from_file },
            _ => Index::Partial { position, index },
        };
    }

    pub fn index_batch(&mut self, at: Cursor, header: &BatchHeader, interval_bytes: u32) {
        if let Some(index) = self.entries() {
            index.add_batch(
                at.offset,
                at.position,
                header.max_timestamp_ms,
                interval_bytes,
            );
        }
    }

    /// The index range that contains `offset`, if it is in memory. Counts as a use at `clock`.
    pub fn find_range(&mut self, offset: Offset, clock: u64) -> Option<IndexRange> {
        let range = self.entries()?.floor(offset)?;
        self.index_last_used = clock;
        Some(range)
    }

    /// Caches `loaded`, merged with any later entries that are already in memory.
    pub fn install_index(&mut self, mut loaded: SparseIndex, from_file: bool, clock: u64) {
        if let Index::Partial { position, index } = &self.index {
            loaded.merge(index, *position);
        }
        self.needs_index_rebuild = false;
        self.index_last_used = clock;
        self.index = Index::Complete {
            index: loaded,
            from_file: from_file && !self.is_index_trusted,
        };
    }

    pub fn evict_index(&mut self) {
        self.index = Index::OnDisk;
    }

    /// Discards an index whose file is wrong. The next load rebuilds it from the segment.
    pub fn reject_index(&mut self) {
        self.evict_index();
        self.needs_index_rebuild = true;
    }

    /// Falls back to the index file, because a corrupt batch prevents a rebuild.
    pub fn trust_index_file(&mut self) {
        self.needs_index_rebuild = false;
        self.is_index_trusted = true;
    }

    /// Reverts [`Segment::trust_index_file`] after a repair.
    pub fn distrust_index_file(&mut self) {
        self.is_index_trusted = false;
    }

    fn entries(&mut self) -> Option<&mut SparseIndex> {
        match &mut self.index {
            Index::OnDisk => None,
            Index::Partial { index, .. } | Index::Complete { index, .. } => Some(index),
        }
    }
}
