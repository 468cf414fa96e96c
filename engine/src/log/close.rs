//! Closes full segments in the background: trims the file, then writes the indexes and the seal.
//!
//! A closed segment is a plain Kafka log segment. The checkpoint does not pass a segment until its
//! seal is durable, so after a crash recovery rescans the segment and closes it again.

use alloc::vec::Vec;

use bytes::Bytes;

use super::Log;
use super::operations::DiskQueue;
use super::seal::Seal;
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskRequest, LogFile};
use crate::ids::Offset;

/// A close in progress, with its remaining requests in reverse order.
#[derive(Debug)]
pub(super) struct PendingClose {
    base: Offset,
    remaining: Vec<DiskRequest>,
}

impl Log {
    /// Continues the current close, or starts closing the oldest unsealed segment.
    pub(super) fn close_segments(&mut self, queue: &mut DiskQueue<'_>) {
        if !self.state_writer.allows_changes() {
            return;
        }
        if self.closing.is_none() && !self.waits_for_space && !self.is_rewriting() {
            self.closing = self.plan_close();
        }
        if self.has_task(|task| *task == Task::Close) {
            return;
        }
        if let Some(request) = self
            .closing
            .as_mut()
            .and_then(|closing| closing.remaining.pop())
        {
            self.submit(queue, PlannedRequest::background(Task::Close, request));
        }
    }

    /// Plans the close of the oldest unsealed segment, if its index and checksum are known.
    fn plan_close(&self) -> Option<PendingClose> {
        let at = self
            .segments
            .iter()
            .position(|segment| segment.is_closing)?;
        let segment = self.segments.get(at)?;
        let end = self.segments.get(at + 1)?.base;
        let index = segment.index.complete()?;
        let base = segment.base;
        let (offsets, times) = index.encode(segment.bytes);
        let seal = Seal {
            base,
            end,
            length_bytes: segment.bytes,
            crc: segment.crc?,
            last_append_ms: segment.last_append_ms.unwrap_or(self.last_append_ms),
            max_timestamp_ms: index.max_timestamp_ms(),
        };
        let replace = |file: LogFile, content: Bytes| DiskRequest::Replace {
            file: self.file(file),
            content,
        };
        let remaining = alloc::vec![
            replace(LogFile::Seal(base), seal.encode()),
            replace(LogFile::TimeIndex(base), times),
            replace(LogFile::OffsetIndex(base), offsets),
            DiskRequest::Truncate {
                file: self.file(LogFile::Segment(base)),
                length_bytes: segment.bytes,
            },
        ];
        Some(PendingClose { base, remaining })
    }

    /// Handles the completion of one close request.
    pub(super) fn on_close_step(&mut self) {
        let Some(closing) = self.closing.take_if(|closing| closing.remaining.is_empty()) else {
            return;
        };
        self.has_closed_since_checkpoint = true;
        if let Some(segment) = self.segment_mut(closing.base) {
            segment.is_closing = false;
            segment.max_timestamp_ms = segment
                .index
                .complete()
                .map(|index| index.max_timestamp_ms());
        }
        self.evict_indexes();
    }

    /// The segment that cannot be closed until its index or checksum is known.
    pub(super) fn close_awaiting_index(&self) -> Option<Offset> {
        let segment = self.segments.iter().find(|segment| segment.is_closing)?;
        let waits = segment.index.complete().is_none() || segment.crc.is_none();
        waits.then_some(segment.base)
    }
}
