//! Rebuilds the producer table after its snapshot is lost, by reading from the oldest retained
//! segment to the checkpoint. The normal recovery scan continues from there.
//!
//! The result differs from the lost table in two ways: producers whose batches were all deleted by
//! retention are unknown, and append times are overestimated. The rebuild does not modify the log;
//! the next checkpoint writes a new snapshot. It reads one chunk at a time and takes time
//! proportional to the log size. If a segment is also corrupt, the table cannot be recovered and
//! the log fails.

use alloc::format;
use alloc::string::String;
use core::fmt;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::Log;
use super::batch_check::{BatchCheck, check_batch, next_offset};
use super::operations::DiskQueue;
use super::progress::LogError;
use super::seal::decode_producers;
use super::task::{PlannedRequest, Task};
use crate::corruption::Corruption;
use crate::disk::{DiskError, DiskRequest, LogFile};
use crate::ids::{Offset, Position};
use crate::limits::SCAN_READ_BYTES;

/// The progress of a producer table rebuild.
#[derive(Debug)]
pub(super) struct ProducerRebuild {
    /// The reason why the snapshot is unusable.
    pub error: Corruption,
    /// The offset at which the rebuild started.
    pub from: Offset,
    segment: Offset,
    position: u64,
    expected: Offset,
}

impl Log {
    /// Fails the log because the owner cannot decode the snapshot at `offset` despite a valid
    /// checksum. A newer or faulty build wrote it. No data is lost.
    pub fn reject_snapshot(&mut self, offset: Offset, reason: &impl fmt::Display) {
        self.fail_unsupported(LogFile::Producers(offset), format!("{reason}"));
    }

    /// Fails the log as corrupt. Used when a request would truncate committed records.
    pub fn mark_corrupt(&mut self, offset: Offset, reason: &str) {
        let segment = self.segment_containing(offset).unwrap_or(Offset::ZERO);
        self.fail_corrupt(LogFile::Segment(segment), 0, reason);
    }

    /// Handles the contents of the producer snapshot file.
    pub(super) fn on_snapshot_read(&mut self, bytes: &Bytes, queue: &mut DiskQueue<'_>) {
        use super::frame::FrameError;
        let offset = self.state_writer.state().checkpoint.offset;
        match decode_producers(offset, bytes) {
            Ok(snapshot) => self.start_scan(Some(snapshot), queue),
            // The file is intact, so this build must not overwrite it.
            Err(FrameError::UnsupportedVersion(reason)) => {
                self.fail_unsupported(LogFile::Producers(offset), reason);
            }
            Err(error) => self.rebuild_producers(error.into_reason(), queue),
        }
    }

    /// Handles a failed read of the producer snapshot file.
    pub(super) fn on_snapshot_read_error(&mut self, error: DiskError, queue: &mut DiskQueue<'_>) {
        self.rebuild_producers(format!("{}", LogError::Disk(error)), queue);
    }

    /// Starts the rebuild. `reason` describes how the snapshot was lost.
    pub(super) fn rebuild_producers(&mut self, reason: String, queue: &mut DiskQueue<'_>) {
        let checkpoint = self.state_writer.state().checkpoint;
        // Recovery has already verified that the checkpoint's segment exists.
        let from = self
            .segments
            .front()
            .map_or(checkpoint.segment, |segment| segment.base);
        let error = Corruption {
            file: self.file(LogFile::Producers(checkpoint.offset)),
            position: Position::ZERO,
            reason,
        };
        if let Some(recovery) = &mut self.recovery {
            recovery.rebuild = Some(ProducerRebuild {
                error,
                from,
                segment: from,
                position: 0,
                expected: from,
            });
        }
        self.read_rebuild(SCAN_READ_BYTES, queue);
    }

    /// Reads the next chunk, or starts the recovery scan once the checkpoint is reached.
    fn read_rebuild(&mut self, length: usize, queue: &mut DiskQueue<'_>) {
        let checkpoint = self.state_writer.state().checkpoint;
        let Some(rebuild) = self.rebuild_mut() else {
            return;
        };
        if rebuild.expected == checkpoint.offset {
            return self.start_scan(None, queue);
        }
        let (segment, position) = (rebuild.segment, rebuild.position);
        let request = DiskRequest::Read {
            file: self.file(LogFile::Segment(segment)),
            position: Position(position),
            length_bytes: length,
        };
        self.submit(
            queue,
            PlannedRequest::background(Task::Rebuild { length }, request),
        );
    }

    fn rebuild_mut(&mut self) -> Option<&mut ProducerRebuild> {
        self.recovery.as_mut()?.rebuild.as_mut()
    }

    /// Processes one chunk of the log below the checkpoint.
    pub(super) fn on_rebuild(
        &mut self,
        bytes: &Bytes,
        length: usize,
        on_scanned: &mut dyn FnMut(&BatchHeader),
        queue: &mut DiskQueue<'_>,
    ) {
        let until = self.state_writer.state().checkpoint.offset;
        let next_segment = self.rebuild_mut().map(|rebuild| rebuild.segment);
        let next_segment = next_segment.and_then(|base| self.next_segment_base(base));
        let Some(rebuild) = self.rebuild_mut() else {
            return;
        };
        let is_end_of_file = bytes.len() < length;
        let mut consumed = 0;
        let mut read_bytes = SCAN_READ_BYTES;
        let mut error = None;
        while rebuild.expected < until && next_segment != Some(rebuild.expected) {
            let rest = bytes.get(consumed..).unwrap_or_default();
            match check_batch(rest, rebuild.expected) {
                BatchCheck::Valid(header, batch_bytes) => {
                    on_scanned(&header);
                    rebuild.expected = next_offset(&header);
                    rebuild.position += batch_bytes as u64;
                    consumed += batch_bytes;
                }
                BatchCheck::Incomplete(needed_bytes) if !is_end_of_file => {
                    read_bytes = needed_bytes.max(SCAN_READ_BYTES);
                    break;
                }
                BatchCheck::Incomplete(_) => {
                    error = Some(String::from("segment ends in the middle of a batch"));
                    break;
                }
                BatchCheck::Invalid(reason) => {
                    error = Some(reason);
                    break;
                }
            }
        }
        let crosses_boundary =
            rebuild.expected > until || next_segment.is_some_and(|next| rebuild.expected > next);
        if crosses_boundary {
            error = Some(format!(
                "batch ending at offset {} crosses the checkpoint or a segment boundary",
                rebuild.expected
            ));
        }
        if let Some(reason) = error {
            let (segment, position) = (rebuild.segment, rebuild.position);
            let reason = format!(
                "{reason}; producer snapshot {} is also unusable",
                rebuild.error.file
            );
            return self.fail_corrupt(LogFile::Segment(segment), position, reason);
        }
        if let Some(next) = next_segment.filter(|next| *next == rebuild.expected) {
            rebuild.segment = next;
            rebuild.position = 0;
        }
        self.read_rebuild(read_bytes, queue);
    }

    fn next_segment_base(&self, base: Offset) -> Option<Offset> {
        let index = self.segment_index(base)?;
        Some(self.segments.get(index + 1)?.base)
    }
}
