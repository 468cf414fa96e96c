//! Checks that no segment below the checkpoint is missing or was replaced, without reading it all.
//!
//! A closed segment must match its seal, start with its first batch and not end in zeros. The checkpoint's segment must have
//! data up to the checkpoint. If a probe fails, the batches of that segment decide, because a seal
//! may be lost too.
//!
//! A read error, or a corrupt batch among intact ones, proves no loss. It is left to reads and to
//! the repair.

use alloc::format;
use alloc::string::String;

use corelog_base::disk::LogFile;
use corelog_base::ids::Offset;
use corelog_base::limits::{BLOCK_BYTES, SCAN_READ_BYTES};
use corelog_batch::HEADER_BYTES;

use super::RecoveryTask;
use super::listing::Listing;
use crate::DiskQueue;
use crate::batch_check::{BatchCheck, check_header};
use crate::cursor::{Chunk, Cursor};
use crate::placeholder::find_intact;
use crate::progress::LogResult;
use crate::seal::{SEAL_FILE_BYTES, Seal};
use crate::store::Store;
use crate::task::Task;

/// The check of one segment.
#[derive(Debug)]
pub(super) struct SegmentCheck {
    base: Offset,
    /// The offset that the batches must reach.
    end: Offset,
    /// The position of `end`, according to the seal or the checkpoint.
    end_position: Option<u64>,
    step: Step,
}

/// The next read.
#[derive(Clone, Copy, Debug)]
enum Step {
    Seal,
    /// The bytes on both sides of the checkpoint.
    Checkpoint,
    FirstHeader,
    /// The last block before this end of the batches.
    LastBlock(Cursor),
    /// A whole chunk before this end, because the last block is blank.
    LastChunk(Cursor),
    Batches(Cursor),
}

impl SegmentCheck {
    /// Returns `None` if the segment at `base` is left to the recovery scan.
    pub fn new(base: Offset, listing: &Listing, store: &Store) -> Option<Self> {
        let state = store.state.latest();
        let checkpoint = state.checkpoint;
        if base >= checkpoint.segment {
            let is_unscanned =
                base == checkpoint.segment && (state.clean || checkpoint.position > 0);
            return is_unscanned.then_some(Self {
                base,
                end: checkpoint.offset,
                end_position: Some(checkpoint.position),
                step: Step::Checkpoint,
            });
        }
        let step = match listing.size(LogFile::Seal(base)) {
            Some(_) => Step::Seal,
            None => Step::Batches(Cursor::start_of(base)),
        };
        Some(Self {
            base,
            end: store.segments.after(base)?,
            end_position: None,
            step,
        })
    }

    pub fn read(&self, store: &mut Store, queue: &mut dyn DiskQueue) {
        let segment = LogFile::Segment(self.base);
        let (file, position, length) = match self.step {
            Step::Seal => (LogFile::Seal(self.base), 0, SEAL_FILE_BYTES),
            Step::Checkpoint => {
                let checkpoint = store.state.latest().checkpoint.position;
                let position = checkpoint.saturating_sub(HEADER_BYTES as u64);
                (segment, position, 2 * HEADER_BYTES)
            }
            Step::FirstHeader => (segment, 0, HEADER_BYTES),
            Step::LastBlock(end) => {
                let length = end.position.min(BLOCK_BYTES as u64);
                (segment, end.position - length, length as usize)
            }
            Step::LastChunk(end) => (
                segment,
                end.position - SCAN_READ_BYTES as u64,
                SCAN_READ_BYTES,
            ),
            Step::Batches(cursor) => (segment, cursor.position, SCAN_READ_BYTES),
        };
        let task = Task::Recovery(RecoveryTask::Verify(self.base));
        store.io.read(queue, task, file, position, length);
    }

    /// Handles the result of [`SegmentCheck::read`]. Returns whether another read is needed.
    pub fn on_chunk(&mut self, chunk: &Chunk, store: &Store) -> LogResult<bool> {
        let next = match self.step {
            Step::Seal => Some(self.on_seal(&chunk.bytes, store)?),
            Step::Checkpoint => self.on_checkpoint(chunk, store)?,
            Step::FirstHeader => self.on_first_header(chunk),
            Step::LastBlock(end) => self.on_last_block(end, chunk),
            Step::LastChunk(end) => self.on_last_chunk(end, chunk),
            Step::Batches(cursor) => self.on_batches(cursor, chunk, store)?,
        };
        self.step = next.unwrap_or(self.step);
        Ok(next.is_some())
    }

    fn first_batch(&self) -> Step {
        Step::Batches(Cursor::start_of(self.base))
    }

    fn on_seal(&mut self, file: &[u8], store: &Store) -> LogResult<Step> {
        let seal = Seal::decode(file).filter(|seal| (seal.base, seal.end) == (self.base, self.end));
        self.end_position = seal.map(|seal| seal.length_bytes);
        let bytes = store.segments[self.base].bytes();
        match self.end_position {
            Some(sealed) if bytes < sealed => {
                let reason = format!("segment has {bytes} bytes, but was sealed with {sealed}");
                let end_of_file = Cursor::new(self.base, self.base, bytes);
                Err(store.io.corrupt_batch(end_of_file, reason))
            }
            Some(sealed) if bytes == sealed => Ok(Step::FirstHeader),
            _ => Ok(self.first_batch()),
        }
    }

    fn on_first_header(&self, chunk: &Chunk) -> Option<Step> {
        if !starts_with(chunk, self.base) {
            return Some(self.first_batch());
        }
        let end = Cursor::new(self.base, self.end, self.end_position?);
        Some(Step::LastBlock(end))
    }

    fn on_last_block(&self, end: Cursor, chunk: &Chunk) -> Option<Step> {
        if !is_blank(&chunk.bytes) {
            None
        } else if end.position > SCAN_READ_BYTES as u64 {
            Some(Step::LastChunk(end))
        } else {
            Some(self.first_batch())
        }
    }

    /// The zeros belong to a record if the header of the last batch precedes them.
    fn on_last_chunk(&self, end: Cursor, chunk: &Chunk) -> Option<Step> {
        let start = Cursor::new(self.base, self.base, chunk.position);
        let has_last_batch = find_intact(chunk, start, end).is_some_and(|intact| intact != end);
        (!has_last_batch).then(|| self.first_batch())
    }

    fn on_checkpoint(&self, chunk: &Chunk, store: &Store) -> LogResult<Option<Step>> {
        let state = store.state.latest();
        let checkpoint = state.checkpoint.cursor();
        let after = chunk.at(checkpoint);
        let before = &chunk.bytes[..chunk.bytes.len() - after.len()];
        let continues = matches!(check_header(after, self.end), BatchCheck::Valid(..));
        if continues && state.clean {
            let reason = "batch after the clean-shutdown checkpoint: the state file is older than the segment";
            return Err(store.io.corrupt_batch(checkpoint, reason));
        }
        if continues || checkpoint.position == 0 || (is_blank(after) && !is_blank(before)) {
            return Ok(None);
        }
        // A record may end with zeros, which must not make every start read a whole segment.
        if checkpoint.position > store.settings.checkpoint_bytes {
            return Ok(Some(Step::FirstHeader));
        }
        Ok(Some(self.first_batch()))
    }

    fn on_batches(&self, start: Cursor, chunk: &Chunk, store: &Store) -> LogResult<Option<Step>> {
        let mut cursor = start;
        let file_bytes = store.segments[self.base].bytes();
        while cursor.offset < self.end && cursor.position < file_bytes {
            match check_header(chunk.at(cursor), cursor.offset) {
                BatchCheck::Valid(header, _) => cursor.skip(&header),
                _ if cursor != start => return Ok(Some(Step::Batches(cursor))),
                BatchCheck::Invalid(_) if self.is_repairable(cursor, chunk, file_bytes) => {
                    return Ok(None);
                }
                _ => break,
            }
        }
        self.compare(cursor, store).map_or(Ok(None), |reason| {
            Err(store.io.corrupt_batch(cursor, reason))
        })
    }

    /// Whether `chunk`, which starts with an invalid header at `cursor`, still belongs to this segment.
    fn is_repairable(&self, cursor: Cursor, chunk: &Chunk, file_bytes: u64) -> bool {
        let end = Cursor::new(self.base, self.end, self.end_position.unwrap_or(file_bytes));
        !is_blank(&chunk.bytes)
            && (starts_with(chunk, cursor.offset)
                || find_intact(chunk, cursor, end).is_some_and(|intact| intact != end))
    }

    /// Describes the loss, if there is one, in a segment whose batches end at `found`.
    fn compare(&self, found: Cursor, store: &Store) -> Option<String> {
        let file_bytes = store.segments[self.base].bytes();
        let offset = found.offset;
        let end = self.end;
        if offset < end {
            return Some(format!(
                "offsets {offset} up to {end} are missing: this file is incomplete, or {} is missing",
                store.io.file(LogFile::Segment(offset))
            ));
        }
        let is_misplaced = self.end_position.is_some_and(|end| end != found.position);
        if offset > end || is_misplaced || found.position > file_bytes {
            return Some(format!(
                "segment was truncated or replaced: its batches do not end as recorded for offset {end}"
            ));
        }
        None
    }
}

fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Whether the chunk starts with the header of a batch at `offset`, which may be corrupt otherwise.
fn starts_with(chunk: &Chunk, offset: Offset) -> bool {
    let header = &chunk.bytes[..chunk.bytes.len().min(HEADER_BYTES)];
    header.starts_with(&offset.get().to_be_bytes()) && !is_blank(header)
}
