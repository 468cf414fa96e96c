//! The recovery scan, which finds the log end by validating the batches above the checkpoint.
//!
//! The log ends at the first invalid batch even if valid ones follow, because a power loss during
//! concurrent writes leaves such holes. It counts as data loss only if a later write proves that
//! the batch was durable: either the next segment, which is created once its predecessor is
//! durable, or the durable end in the state file.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::Log;
use super::appender::add_batch_crc;
use super::batch_check::{BatchCheck, check_batch, next_offset};
use super::index::SparseIndex;
use super::operations::DiskQueue;
use super::segment::{Index, Segment};
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskRequest, LogFile};
use crate::ids::{Offset, Position};
use crate::limits::SCAN_READ_BYTES;
use crate::time::Now;

impl Log {
    /// Starts the scan at the checkpoint. `snapshot` is the producer table at that offset.
    pub(super) fn start_scan(&mut self, snapshot: Option<Bytes>, queue: &mut DiskQueue<'_>) {
        let state = self.state_writer.state();
        let (checkpoint, start, is_clean) = (state.checkpoint, state.start, state.clean);
        let Some(recovery) = &mut self.recovery else {
            return;
        };
        recovery.snapshot = snapshot;
        recovery.segment = checkpoint.segment;
        recovery.position = checkpoint.position;
        recovery.expected = checkpoint.offset;
        recovery.crc = if checkpoint.position == 0 {
            Some(0)
        } else {
            checkpoint.crc
        };
        let file_bytes = recovery.file_size(LogFile::Segment(checkpoint.segment));
        recovery.file_bytes = file_bytes.unwrap_or(0);
        self.open_index(checkpoint.segment, checkpoint.position);
        if is_clean || file_bytes.is_none() {
            if checkpoint.offset < start {
                return self.fail_end_below_start(checkpoint.offset);
            }
            return match is_clean {
                true => self.finish_recovery(false),
                false => self.sync_recovered_files(queue),
            };
        }
        self.read_scan(SCAN_READ_BYTES, queue);
    }

    /// Creates the in-memory index for the batches scanned from `position`.
    fn open_index(&mut self, base: Offset, position: u64) {
        if let Some(segment) = self.segment_mut(base) {
            let index = SparseIndex::new(base);
            segment.index = if position == 0 {
                Index::Complete {
                    index,
                    from_file: false,
                }
            } else {
                Index::Partial { position, index }
            };
        }
    }

    fn read_scan(&mut self, length: usize, queue: &mut DiskQueue<'_>) {
        let Some(recovery) = &self.recovery else {
            return;
        };
        let request = DiskRequest::Read {
            file: self.file(LogFile::Segment(recovery.segment)),
            position: Position(recovery.position),
            length_bytes: length,
        };
        self.submit(
            queue,
            PlannedRequest::foreground(Task::Scan { length }, request),
        );
    }

    /// Processes one chunk of a segment above the checkpoint.
    pub(super) fn on_scan(
        &mut self,
        bytes: &Bytes,
        length: usize,
        now: Now,
        on_scanned: &mut dyn FnMut(&BatchHeader),
        queue: &mut DiskQueue<'_>,
    ) {
        let Some(mut recovery) = self.recovery.take() else {
            return;
        };
        let is_end_of_file = bytes.len() < length;
        let mut consumed = 0;
        let end = loop {
            let rest = bytes.get(consumed..).unwrap_or_default();
            match self.check_scanned(rest, recovery.expected) {
                BatchCheck::Valid(header, batch_bytes) => {
                    on_scanned(&header);
                    self.last_append_ms = self.last_append_ms.max(now.wall.0);
                    recovery.crc = recovery
                        .crc
                        .map(|crc| add_batch_crc(crc, &rest[..batch_bytes], header.crc));
                    if let Some(segment) = self.segment_mut(recovery.segment)
                        && let Some(index) = segment.index.entries_mut()
                    {
                        index.add_batch(
                            recovery.expected,
                            recovery.position,
                            header.max_timestamp_ms,
                        );
                    }
                    recovery.expected = next_offset(&header);
                    recovery.position += batch_bytes as u64;
                    recovery.scanned_bytes += batch_bytes as u64;
                    consumed += batch_bytes;
                }
                BatchCheck::Incomplete(needed_bytes) if !is_end_of_file => {
                    break Err(needed_bytes.max(SCAN_READ_BYTES));
                }
                BatchCheck::Incomplete(_) | BatchCheck::Invalid(_) => break Ok(rest),
            }
        };
        match end {
            Err(needed_bytes) => {
                self.recovery = Some(recovery);
                self.read_scan(needed_bytes, queue);
            }
            Ok(rest) => {
                let stale_bytes = rest
                    .iter()
                    .rposition(|byte| *byte != 0)
                    .map_or(0, |last| last as u64 + 1);
                // The unread rest of the file may contain stale data.
                let is_stale = stale_bytes > 0 || !is_end_of_file;
                self.recovery = Some(recovery);
                self.on_segment_end(stale_bytes, is_stale, queue);
            }
        }
    }

    /// Like [`Log::check_stored`], but also rejects batches past the target of an interrupted
    /// truncation.
    fn check_scanned(&self, rest: &[u8], expected: Offset) -> BatchCheck {
        let checked = self.check_stored(rest, expected);
        let truncate_to = self.state_writer.state().truncate_to;
        match &checked {
            BatchCheck::Valid(header, _)
                if truncate_to.is_some_and(|to| next_offset(header) > to) =>
            {
                BatchCheck::Invalid(String::from("batch is past the truncation offset"))
            }
            _ => checked,
        }
    }

    /// Like [`check_batch`], but also checks the leader epoch against the history, because the CRC
    /// does not cover it.
    pub(super) fn check_stored(&self, rest: &[u8], expected: Offset) -> BatchCheck {
        let checked = check_batch(rest, expected);
        let epoch = self.state_writer.state().epoch_at(expected);
        match (&checked, epoch) {
            (BatchCheck::Valid(header, _), Some(epoch))
                if header.leader_epoch != epoch.to_wire() =>
            {
                BatchCheck::Invalid(format!(
                    "batch has leader epoch {}, expected {epoch}",
                    header.leader_epoch
                ))
            }
            _ => checked,
        }
    }

    /// Handles the end of a segment's valid batches.
    fn on_segment_end(&mut self, stale_bytes: u64, is_stale: bool, queue: &mut DiskQueue<'_>) {
        let truncate_to = self.state_writer.state().truncate_to;
        let durable_end = self.state_writer.state().durable_end;
        let Some(recovery) = &mut self.recovery else {
            return;
        };
        let (base, position, end) = (recovery.segment, recovery.position, recovery.expected);
        recovery.scanned.push(base);
        let next = self
            .segments
            .iter()
            .map(|segment| segment.base)
            .find(|other| *other > base);
        let is_truncation_point = truncate_to.is_some_and(|to| end >= to);
        match next {
            Some(_) if is_truncation_point => {}
            Some(next) if next == end => {
                recovery.segment = next;
                recovery.position = 0;
                let crc = recovery.crc.replace(0);
                let last_append_ms = self.last_append_ms;
                if let Some(segment) = self.segment_mut(base) {
                    segment.bytes = position;
                    segment.crc = crc;
                    segment.is_closing = true;
                    segment.last_append_ms = Some(last_append_ms);
                }
                self.open_index(next, 0);
                return self.read_scan(SCAN_READ_BYTES, queue);
            }
            Some(next) => {
                let reason = format!(
                    "valid batches end at offset {end}, but the next segment starts at {next}"
                );
                return self.fail_corrupt(LogFile::Segment(base), position, reason);
            }
            None => {}
        }
        if end < durable_end {
            let reason = format!(
                "valid batches end at offset {end}, but the log was durable up to {durable_end}"
            );
            return self.fail_corrupt(LogFile::Segment(base), position, reason);
        }
        if end < self.state_writer.state().start {
            return self.fail_end_below_start(end);
        }
        // Complete an interrupted truncation by removing the later segments.
        while let Some(last) = self.segments.back()
            && last.base > base
        {
            if let Some(recovery) = &mut self.recovery {
                recovery.obsolete.extend(Segment::files(last.base));
            }
            self.segments.pop_back();
        }
        let file_bytes = self.recovery.as_ref().map(|recovery| {
            recovery
                .file_size(LogFile::Segment(base))
                .unwrap_or(position)
        });
        let Some(recovery) = &mut self.recovery else {
            return;
        };
        recovery.truncated_bytes = stale_bytes;
        if is_stale {
            recovery.file_bytes = position;
            let request = DiskRequest::Truncate {
                file: self.file(LogFile::Segment(base)),
                length_bytes: position,
            };
            self.submit(
                queue,
                PlannedRequest::foreground(Task::TruncateTail, request),
            );
        } else {
            recovery.file_bytes = file_bytes.unwrap_or(position);
            self.sync_recovered_files(queue);
        }
    }

    /// Fails the log because its batches end below the log start in the state file.
    fn fail_end_below_start(&mut self, end: Offset) {
        let start = self.state_writer.state().start;
        let reason = format!("log starts at offset {start}, but valid batches end at {end}");
        self.fail_corrupt(LogFile::State, 0, reason);
    }
}
