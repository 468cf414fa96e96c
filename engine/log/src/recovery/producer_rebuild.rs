//! Rebuilds the producer table after its snapshot is lost, by reading from the oldest retained
//! segment to the checkpoint. The normal recovery scan continues from there.
//!
//! The result differs from the lost table in two ways: the producers and message ids that only
//! deleted batches had are unknown, and append times are overestimated. The rebuild does not modify the log;
//! the next checkpoint writes a new snapshot. It reads one chunk at a time and takes time
//! proportional to the log size. If a segment is also corrupt, the table cannot be recovered and
//! the log fails.

use alloc::format;
use alloc::string::String;

use corelog_base::ids::Offset;
use corelog_base::limits::SCAN_READ_BYTES;
use corelog_batch::BatchHeader;

use super::RecoveryTask;
use crate::DiskQueue;
use crate::batch_check::BatchCheck;
use crate::cursor::{Chunk, Cursor};
use crate::progress::{LogError, LogResult};
use crate::store::Store;
use crate::task::Task;

/// The progress of a producer table rebuild.
#[derive(Debug)]
pub(super) struct ProducerRebuild {
    /// The reason why the snapshot is unusable.
    cause: LogError,
    /// The offset at which the rebuild started.
    from: Offset,
    cursor: Cursor,
    /// Size of the next read.
    length: usize,
}

impl ProducerRebuild {
    /// `cause` describes how the snapshot was lost.
    pub fn new(cause: LogError, store: &Store) -> Self {
        let checkpoint = store.state.latest().checkpoint;
        let from = store.segments.first_base().unwrap_or(checkpoint.segment);
        Self {
            cause,
            from,
            cursor: Cursor::start_of(from),
            length: SCAN_READ_BYTES,
        }
    }

    /// Reads the next chunk. Returns false once the checkpoint is reached.
    pub fn read_next(&self, store: &mut Store, queue: &mut dyn DiskQueue) -> bool {
        let has_more = self.cursor.offset != store.state.latest().checkpoint.offset;
        if has_more {
            let task = Task::Recovery(RecoveryTask::Rebuild);
            store.io.read_at(queue, task, self.cursor, self.length);
        }
        has_more
    }

    /// Passes the batch headers of one chunk to `on_scanned`.
    pub fn on_chunk(
        &mut self,
        chunk: &Chunk,
        on_scanned: &mut dyn FnMut(&BatchHeader, &[u8]),
        store: &Store,
    ) -> LogResult {
        let checkpoint = store.state.latest().checkpoint.offset;
        let next_segment = store.segments.after(self.cursor.base);
        let end = next_segment.map_or(checkpoint, |next| next.min(checkpoint));
        let corrupt = |at, reason: String| {
            let cause = &self.cause;
            let reason = format!("{reason}; the producer snapshot is also unusable: {cause}");
            Err(store.io.corrupt_batch(at, reason))
        };
        self.length = SCAN_READ_BYTES;
        while self.cursor.offset < end {
            match chunk.check(self.cursor, None, u64::MAX) {
                BatchCheck::Valid(header, bytes) => {
                    on_scanned(&header, &chunk.at(self.cursor)[..bytes]);
                    self.cursor.skip(&header);
                }
                BatchCheck::Incomplete(bytes) => {
                    self.length = bytes.max(SCAN_READ_BYTES);
                    return Ok(());
                }
                BatchCheck::Invalid(reason) => return corrupt(self.cursor, reason),
            }
        }
        if self.cursor.offset > end {
            let reason = format!("batch crosses the checkpoint or segment end at offset {end}");
            return corrupt(self.cursor, reason);
        }
        if next_segment == Some(end) {
            self.cursor = Cursor::start_of(end);
        }
        Ok(())
    }

    /// Returns the offset at which the rebuild started, and its cause.
    pub fn finish(self) -> (Offset, LogError) {
        (self.from, self.cause)
    }
}
