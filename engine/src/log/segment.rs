//! In-memory state of a segment.

use alloc::vec::Vec;

use super::index::SparseIndex;
use crate::disk::LogFile;
use crate::ids::Offset;

/// How much of a segment's index is in memory.
#[derive(Debug)]
pub(super) enum Index {
    /// No entries are loaded.
    OnDisk,
    /// The entries from `position` are in memory, and the rest are on disk.
    Partial { position: u64, index: SparseIndex },
    /// All entries are in memory. If `from_file` is set, a mismatch with the segment is first
    /// attributed to the index file.
    Complete { index: SparseIndex, from_file: bool },
}

impl Index {
    /// The entries in memory.
    pub fn entries(&self) -> Option<&SparseIndex> {
        match self {
            Self::OnDisk => None,
            Self::Partial { index, .. } | Self::Complete { index, .. } => Some(index),
        }
    }

    /// Mutable access to the entries in memory.
    pub fn entries_mut(&mut self) -> Option<&mut SparseIndex> {
        match self {
            Self::OnDisk => None,
            Self::Partial { index, .. } | Self::Complete { index, .. } => Some(index),
        }
    }

    /// All entries, if they are in memory.
    pub fn complete(&self) -> Option<&SparseIndex> {
        match self {
            Self::Complete { index, .. } => Some(index),
            _ => None,
        }
    }
}

/// One segment.
#[derive(Debug)]
pub(super) struct Segment {
    /// The base offset.
    pub base: Offset,
    /// Bytes of its batches, durable or not.
    pub bytes: u64,
    pub index: Index,
    /// Logical time of the last index use, for LRU eviction.
    pub index_last_used: u64,
    /// The index file is wrong or missing, so the segment must be scanned.
    pub needs_index_rebuild: bool,
    /// A corrupt batch prevents scanning the segment, so its index file is trusted.
    pub is_index_trusted: bool,
    /// The segment accepts no more batches but is not yet sealed.
    pub is_closing: bool,
    /// CRC-32C of the whole segment, if known. The appender tracks it for an active segment.
    pub crc: Option<u32>,
    /// Append time of the last batch in milliseconds, or `None` if it must be read from the seal.
    pub last_append_ms: Option<u64>,
    /// Upper bound of the record timestamps, or `None` if it must be read from the index.
    pub max_timestamp_ms: Option<i64>,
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
            crc: None,
            last_append_ms: None,
            max_timestamp_ms: None,
        }
    }

    /// A segment without batches.
    pub fn empty(base: Offset) -> Self {
        Self {
            index: Index::Complete {
                index: SparseIndex::new(base),
                from_file: false,
            },
            crc: Some(0),
            ..Self::on_disk(base, 0)
        }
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
}
