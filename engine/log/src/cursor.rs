//! Iteration over the batches of a segment file, one chunk at a time.

use alloc::string::String;

use bytes::Bytes;
use corelog_base::disk::LogFile;
use corelog_base::ids::{LeaderEpoch, Offset};
use corelog_batch::BatchHeader;

use super::batch_check::{BatchCheck, check_batch, next_offset};

/// The location of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    /// Base offset of the segment.
    pub base: Offset,
    pub offset: Offset,
    pub position: u64,
}

impl Cursor {
    pub fn new(base: Offset, offset: Offset, position: u64) -> Self {
        Self {
            base,
            offset,
            position,
        }
    }

    /// The first batch of the segment at `base`.
    pub fn start_of(base: Offset) -> Self {
        Self::new(base, base, 0)
    }

    pub fn file(self) -> LogFile {
        LogFile::Segment(self.base)
    }

    /// Moves past the batch with this validated header.
    pub fn skip(&mut self, header: &BatchHeader) {
        self.offset = next_offset(header);
        self.position += header.batch_bytes() as u64;
    }

    /// Shortens a read of `length` bytes from here, so that it does not pass the position `limit`.
    pub fn clamp_length(self, length: usize, limit: u64) -> usize {
        limit.saturating_sub(self.position).min(length as u64) as usize
    }
}

/// The bytes returned by one read.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    /// File position of the first byte.
    pub position: u64,
    pub bytes: Bytes,
    /// The read returned fewer bytes than requested.
    pub is_end_of_file: bool,
}

impl Chunk {
    /// The bytes from `cursor`, which are empty if it is past the chunk.
    pub fn at(&self, cursor: Cursor) -> &[u8] {
        let start = (cursor.position - self.position) as usize;
        self.bytes.get(start..).unwrap_or_default()
    }

    /// Applies [`check_batch`] at `cursor`, and then [`Chunk::within`].
    pub fn check(&self, cursor: Cursor, epoch: Option<LeaderEpoch>, limit: u64) -> BatchCheck {
        let checked = check_batch(self.at(cursor), cursor.offset, epoch);
        self.within(checked, cursor, limit)
    }

    /// Rejects an incomplete batch at `cursor` if it extends past the file or the position `limit`.
    /// Another read can therefore complete any batch that remains `Incomplete`.
    pub fn within(&self, checked: BatchCheck, cursor: Cursor, limit: u64) -> BatchCheck {
        match checked {
            BatchCheck::Incomplete(bytes)
                if self.is_end_of_file || cursor.position + bytes as u64 > limit =>
            {
                BatchCheck::Invalid(String::from("segment ends in the middle of a batch"))
            }
            other => other,
        }
    }
}
