//! The recovery scan, which finds the log end by validating the batches above the checkpoint.
//!
//! The log ends at the first invalid batch even if valid ones follow, because a power loss during
//! concurrent writes leaves such holes. It counts as data loss only if a later write proves that
//! the batch was durable: either the next segment, which is created once its predecessor is
//! durable, or the durable end in the state file. An intact batch of an epoch that was never promised
//! proves that the state file is older than the segment.

use alloc::format;

use corelog_base::ids::{LeaderEpoch, Offset};
use corelog_base::limits::SCAN_READ_BYTES;
use corelog_base::time::Now;
use corelog_batch::BatchHeader;

use super::RecoveryTask;
use super::listing::Listing;
use crate::DiskQueue;
use crate::appender::SegmentAppender;
use crate::batch_check::{BatchCheck, add_batch_crc, next_offset};
use crate::cursor::{Chunk, Cursor};
use crate::io::LogIo;
use crate::progress::LogResult;
use crate::store::Store;
use crate::task::Task;

#[derive(Debug, Default)]
pub(super) struct TailScan {
    /// The end of the batches validated so far.
    cursor: Cursor,
    /// CRC-32C of the segment up to the cursor, if known.
    crc: Option<u32>,
    scanned_bytes: u64,
}

impl TailScan {
    /// Positions a scan at the checkpoint.
    pub fn new(store: &mut Store) -> Self {
        let checkpoint = store.state.latest().checkpoint;
        // An uninitialized log has no segment.
        if let Some(segment) = store.segments.get_mut(checkpoint.segment) {
            segment.start_index(checkpoint.position);
        }
        Self {
            cursor: checkpoint.cursor(),
            crc: (checkpoint.position == 0).then_some(0).or(checkpoint.crc),
            scanned_bytes: 0,
        }
    }

    pub fn scanned_bytes(&self) -> u64 {
        self.scanned_bytes
    }

    /// Reads the next `length` bytes.
    pub fn read(&self, length: usize, io: &mut LogIo, queue: &mut dyn DiskQueue) {
        let task = Task::Recovery(RecoveryTask::Scan);
        io.read_at(queue, task, self.cursor, length);
    }

    /// Validates and indexes one chunk. Returns the log end, or else reads the next chunk.
    pub fn on_chunk(
        &mut self,
        chunk: &Chunk,
        now: Now,
        on_scanned: &mut dyn FnMut(&BatchHeader, &[u8]),
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) -> LogResult<Option<Cursor>> {
        let state = store.state.latest();
        let interval_bytes = store.settings.index_interval_bytes;
        let segments = &mut store.segments;
        // The batches past the target of an interrupted truncation are stale.
        let limit = state.truncate_to.unwrap_or(Offset(u64::MAX));
        loop {
            match chunk.check(self.cursor, state.epoch_at(self.cursor.offset), u64::MAX) {
                BatchCheck::Valid(header, bytes) if next_offset(&header) <= limit => {
                    on_scanned(&header, &chunk.at(self.cursor)[..bytes]);
                    // The append time of a scanned batch is unknown. An upper bound keeps retention from deleting it
                    // early.
                    segments.advance_append_time(now.wall.0);
                    segments[self.cursor.base].index_batch(self.cursor, &header, interval_bytes);
                    let batch = &chunk.at(self.cursor)[..bytes];
                    self.crc = self.crc.map(|crc| add_batch_crc(crc, batch, header.crc));
                    self.scanned_bytes += bytes as u64;
                    self.cursor.skip(&header);
                }
                BatchCheck::Incomplete(bytes) => {
                    self.read(bytes.max(SCAN_READ_BYTES), &mut store.io, queue);
                    return Ok(None);
                }
                BatchCheck::Valid(..) | BatchCheck::Invalid(_) => break,
            }
        }
        let end = self.cursor;
        let durable_end = state.durable_end;
        // Segments past the target of an interrupted truncation await removal, and are no evidence of lost data.
        let next_segment = if end.offset < limit {
            segments.after(end.base)
        } else {
            None
        };
        let evidence = match next_segment {
            // The log rolled after the checkpoint, and the crash may have come before this segment was sealed.
            Some(next) if next == end.offset => {
                let last_append_ms = segments.last_append_ms();
                segments[end.base].set_end(end.position, last_append_ms);
                segments[end.base].start_closing(self.crc.replace(0));
                segments[next].start_index(0);
                self.cursor = Cursor::start_of(next);
                self.read(SCAN_READ_BYTES, &mut store.io, queue);
                return Ok(None);
            }
            Some(next) => format!("the next segment starts at {next}"),
            None if end.offset < durable_end => format!("the log was durable up to {durable_end}"),
            None if has_epoch_above(state.promised, chunk, end) => {
                format!("the next batch has an epoch above {}", state.promised)
            }
            None => return Ok(Some(end)),
        };
        let reason = format!("valid batches end at offset {}, but {evidence}", end.offset);
        Err(store.io.corrupt_batch(end, reason))
    }

    /// The appender that continues after the last valid batch, if the log has a segment.
    pub fn appender(&self, listing: &Listing, store: &Store) -> Option<SegmentAppender> {
        let end = self.cursor;
        let checkpoint = store.state.latest().checkpoint;
        let file_bytes = listing.size(end.file())?;
        let first_ms = match checkpoint.first_append_ms {
            _ if end.position == 0 => None,
            time_ms @ 1.. if checkpoint.segment == end.base => Some(time_ms),
            // The actual time is unknown, so use an upper bound.
            _ => Some(store.segments.last_append_ms()),
        };
        Some(SegmentAppender::new(end, file_bytes, self.crc, first_ms))
    }
}

fn has_epoch_above(promised: LeaderEpoch, chunk: &Chunk, at: Cursor) -> bool {
    let checked = chunk.check(at, None, u64::MAX);
    matches!(checked, BatchCheck::Valid(header, _) if header.leader_epoch > promised.to_wire())
}
