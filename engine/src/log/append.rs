//! Appends, data writes and segment rolling.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use corelog_batch::BatchHeader;

use super::Log;
use super::appender::{SegmentAppender, add_batch_crc};
use super::operations::DiskQueue;
use super::progress::{Appended, LogPhase};
use super::segment::Segment;
use super::task::{PlannedRequest, Task};
use crate::batch_validation::{VerifiedBatch, VerifiedBatches};
use crate::disk::{DiskRequest, LogFile};
use crate::ids::{LeaderEpoch, Offset, Position};
use crate::limits::EXTEND_BYTES_MIN;
use crate::time::Now;

/// Caps the configured segment size so that positions fit in an index entry.
const SEGMENT_BYTES_CEILING: u64 = u32::MAX as u64 / 2;
/// Caps the offsets per segment so that offset deltas fit in an index entry.
const SEGMENT_OFFSETS_CEILING: u64 = u32::MAX as u64 / 2;

impl Log {
    /// Assigns offsets to `batches` and stages them for a durable write. Reports `DurableEnd` on
    /// completion.
    ///
    /// The headers are updated in place if the buffer is uniquely owned. Otherwise the buffer is
    /// copied once.
    ///
    /// # Panics
    /// If the phase is not `Ready` (the caller must wait for `Truncating` to end), or `epoch` is
    /// not [`Log::epoch`].
    pub fn append(
        &mut self,
        batches: VerifiedBatches,
        epoch: LeaderEpoch,
        now: Now,
        queue: &mut DiskQueue<'_>,
    ) -> Appended {
        assert!(
            self.phase == LogPhase::Ready,
            "append to a log that is not ready"
        );
        assert!(
            self.epoch() == Some(epoch),
            "append in epoch {epoch}, which is not the log's current epoch"
        );
        self.state_writer.mark_dirty();
        self.last_append_ms = self.last_append_ms.max(now.wall.0);
        self.was_active = true;
        let first_offset = self.end();
        let (bytes, verified) = batches.into_parts();
        let batches = stamp_all(bytes, &verified, first_offset, epoch);
        for (batch, bytes) in verified.iter().zip(&batches) {
            self.stage(&batch.header, bytes.clone(), now);
        }
        self.advance(queue);
        Appended {
            first_offset,
            end_offset: self.end(),
            append_time_ms: self.last_append_ms,
            batches,
        }
    }

    /// Stages a batch at the log end. Its offset and epoch must already be set.
    pub(super) fn stage(&mut self, header: &BatchHeader, bytes: Bytes, now: Now) {
        let batch_bytes = bytes.len() as u64;
        if self.must_roll_before(batch_bytes, now) {
            self.roll();
        }
        let append_ms = self.last_append_ms;
        let Some(appender) = self.appenders.back_mut() else {
            return;
        };
        let (base, position, offset) = (appender.base, appender.end(), appender.end_offset());
        appender.crc = appender
            .crc
            .map(|crc| add_batch_crc(crc, &bytes, header.crc));
        appender.first_append_ms.get_or_insert(append_ms);
        appender.stage(bytes, offset.plus(record_count(header)));
        self.bytes_since_checkpoint += batch_bytes;
        self.unmetered_bytes += batch_bytes;
        if let Some(segment) = self.segment_mut(base) {
            segment.bytes = position + batch_bytes;
            segment.last_append_ms = Some(append_ms);
            if let Some(index) = segment.index.entries_mut() {
                index.add_batch(offset, position, header.max_timestamp_ms);
            }
        }
    }

    fn must_roll_before(&self, batch_bytes: u64, now: Now) -> bool {
        let Some(appender) = self.appenders.back() else {
            return true;
        };
        let bytes_max = self.settings.segment_bytes_max.min(SEGMENT_BYTES_CEILING);
        let offsets = appender.end_offset().get() - appender.base.get();
        appender.end() > 0
            && (appender.end() + batch_bytes > bytes_max
                || offsets > SEGMENT_OFFSETS_CEILING
                || self.exceeds_segment_age(appender, now))
    }

    fn exceeds_segment_age(&self, appender: &SegmentAppender, now: Now) -> bool {
        let age_ms = self.settings.segment_ms - self.jitter_ms(appender.base);
        appender
            .first_append_ms
            .is_some_and(|first| first.saturating_add(age_ms) <= now.wall.0)
    }

    /// Derived from the random log id, because the engine has no source of randomness.
    fn jitter_ms(&self, base: Offset) -> u64 {
        let range_ms = self
            .settings
            .segment_jitter_ms
            .min(self.settings.segment_ms);
        if range_ms == 0 {
            return 0;
        }
        let seed = crc32c::crc32c(&self.log_id().0);
        u64::from(crc32c::crc32c_append(seed, &base.get().to_le_bytes())) % range_ms
    }

    /// Rolls the last segment if its first batch is older than the settings allow.
    pub(super) fn roll_by_age(&mut self, now: Now) {
        let is_due = self
            .appenders
            .back()
            .is_some_and(|appender| appender.end() > 0 && self.exceeds_segment_age(appender, now));
        if is_due {
            self.state_writer.mark_dirty();
            self.roll();
        }
    }

    /// Creates the state file and the first segment, which must exist before the replica promises
    /// or acknowledges anything. Reports `Initialized` on completion. Does nothing if the log is
    /// already initialized.
    ///
    /// # Panics
    /// If the log is recovering.
    pub fn initialize(&mut self, queue: &mut DiskQueue<'_>) {
        assert!(
            self.phase != LogPhase::Recovering,
            "cannot initialize a log during recovery"
        );
        if self.phase == LogPhase::Ready && self.appenders.is_empty() {
            self.state_writer.mark_dirty();
            self.roll();
            self.advance(queue);
        }
    }

    /// Starts a new segment in memory. Its file is created once the previous segment is durable.
    pub(super) fn roll(&mut self) {
        let base = self.end();
        self.segments.push_back(Segment::empty(base));
        self.appenders
            .push_back(SegmentAppender::without_file(base));
    }

    /// Issues the pending writes of the first appender, moving to the next once it is full and
    /// durable.
    pub(super) fn write_batches(&mut self, queue: &mut DiskQueue<'_>) {
        if !self.state_writer.allows_changes() || self.is_rewriting() {
            return;
        }
        while self.retire_appender() {}
        let Some(appender) = self.appenders.front_mut() else {
            return;
        };
        let base = appender.base;
        if !appender.created {
            return self.create_segment(base, queue);
        }
        if let Some((position, length_bytes)) = appender.start_partial_block_read() {
            let request = DiskRequest::Read {
                file: self.file(LogFile::Segment(base)),
                position: Position(position),
                length_bytes,
            };
            self.submit(
                queue,
                PlannedRequest::foreground(Task::ReadPartialBlock { base }, request),
            );
        }
        self.issue_writes(base, queue);
    }

    pub(super) fn create_segment(&mut self, base: Offset, queue: &mut DiskQueue<'_>) {
        let task = Task::CreateSegment { base };
        if !self.has_task(|other| *other == task) {
            let request = DiskRequest::Create {
                file: self.file(LogFile::Segment(base)),
                zeroed_bytes: EXTEND_BYTES_MIN,
            };
            self.submit(queue, PlannedRequest::foreground(task, request));
        }
    }

    /// Removes the first appender if it is idle and has a successor, and marks its segment for
    /// closing.
    fn retire_appender(&mut self) -> bool {
        let is_full = self.appenders.len() > 1
            && self
                .appenders
                .front()
                .is_some_and(|appender| appender.created && appender.is_idle());
        if !is_full {
            return false;
        }
        let Some(appender) = self.appenders.pop_front() else {
            return false;
        };
        if let Some(segment) = self.segment_mut(appender.base) {
            segment.is_closing = true;
            segment.crc = appender.crc;
        }
        true
    }

    fn issue_writes(&mut self, base: Offset, queue: &mut DiskQueue<'_>) {
        let settings = self.settings;
        let file = self.file(LogFile::Segment(base));
        loop {
            let Some(appender) = self.appender_mut(base) else {
                return;
            };
            let Some(mut write) = appender.plan_write(&settings) else {
                break;
            };
            let request = DiskRequest::Write {
                file,
                position: Position(write.position),
                parts: core::mem::take(&mut write.parts),
            };
            let operation = self.submit(
                queue,
                PlannedRequest::foreground(Task::WriteData { base }, request),
            );
            if let Some(appender) = self.appender_mut(base) {
                appender.on_write_issued(operation, write);
            }
        }
        let limit_bytes = self.preallocation_limit();
        let Some((range, mode)) = self
            .appender_mut(base)
            .and_then(|appender| appender.plan_extension(&settings, limit_bytes))
        else {
            return;
        };
        let request = DiskRequest::Extend {
            file,
            from: Position(range.start),
            to: Position(range.end),
            mode,
        };
        let operation = self.submit(
            queue,
            PlannedRequest::background(Task::Extend { base }, request),
        );
        if let Some(appender) = self.appender_mut(base) {
            appender.on_extension_issued(operation, range);
        }
    }
}

fn record_count(header: &BatchHeader) -> u64 {
    u64::from(header.last_offset_delta.unsigned_abs()) + 1
}

fn stamp_all(
    bytes: Bytes,
    verified: &[VerifiedBatch],
    first_offset: Offset,
    epoch: LeaderEpoch,
) -> Vec<Bytes> {
    let mut buffer = match bytes.try_into_mut() {
        Ok(buffer) => buffer,
        Err(shared) => BytesMut::from(shared.as_ref()),
    };
    let mut offset = first_offset;
    for batch in verified {
        corelog_batch::stamp(
            &mut buffer[batch.start..batch.end],
            offset.to_wire(),
            epoch.to_wire(),
        );
        offset = offset.plus(record_count(&batch.header));
    }
    let stamped = buffer.freeze();
    verified
        .iter()
        .map(|batch| stamped.slice(batch.start..batch.end))
        .collect()
}
