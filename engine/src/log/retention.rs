//! Retention and the log start offset. Whole segments are deleted, oldest first.
//!
//! Retention uses the broker's append time, which never decreases, and ignores producer timestamps.
//! The new log start is durable before files are removed. A segment is kept while a read, lookup or
//! scan uses it, and until the checkpoint has passed it.

use super::Log;
use super::operations::DiskQueue;
use super::progress::LogPhase;
use super::seal::{SEAL_FILE_BYTES, Seal};
use super::segment::Segment;
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskError, DiskRequest, LogFile};
use crate::ids::{Offset, Position};
use crate::time::Now;

impl Log {
    /// Advances the log start to `offset`, capped at the durable end, and reports `LogStart`.
    /// Segments entirely below it are deleted. The log start never decreases.
    pub fn delete_before(&mut self, offset: Offset, queue: &mut DiskQueue<'_>) {
        let to = offset.min(self.durable_end());
        if self.phase == LogPhase::Ready && self.state_writer.exists {
            if to > self.state_writer.state().start {
                self.state_writer.update(|state| state.advance_start(to));
            } else {
                self.reported_start = Offset::ZERO;
                self.report_durable_state();
            }
            self.advance(queue);
        }
    }

    /// Deletes segments whose last append is older than the retention time, and segments without
    /// which the log still reaches the retention size. An expired active segment is rolled, so that
    /// a later call can delete it.
    ///
    /// If a segment's seal must be read first, a later call continues the work.
    pub fn apply_retention(&mut self, now: Now, queue: &mut DiskQueue<'_>) {
        self.apply_retention_below(self.end(), now, queue);
    }

    /// Like [`Log::apply_retention`], but keeps the log start at or below `high_watermark`. A
    /// replicated partition may delete only committed records.
    pub fn apply_retention_below(
        &mut self,
        high_watermark: Offset,
        now: Now,
        queue: &mut DiskQueue<'_>,
    ) {
        if self.phase != LogPhase::Ready {
            return;
        }
        let mut excess = self
            .settings
            .retention_bytes
            .map_or(0, |bytes_max| self.bytes().saturating_sub(bytes_max));
        let mut start = None;
        for index in 0..self.segments.len().saturating_sub(1) {
            let (Some(segment), Some(next)) =
                (self.segments.get(index), self.segments.get(index + 1))
            else {
                break;
            };
            let base = segment.base;
            if next.base > high_watermark
                || segment.is_closing
                || self.appender(base).is_some()
                || self.is_pinned(base)
            {
                break;
            }
            let bytes = segment.bytes;
            let is_excess = bytes <= excess;
            if !is_excess {
                if self.settings.retention_ms.is_none() {
                    break;
                }
                let Some(last_append_ms) = segment.last_append_ms else {
                    self.read_seal(base, queue);
                    break;
                };
                if !self.is_expired(last_append_ms, now) {
                    break;
                }
            }
            excess = excess.saturating_sub(bytes);
            start = Some(next.base);
        }
        if let Some(start) = start
            && start > self.state_writer.state().start
        {
            self.state_writer.update(|state| state.advance_start(start));
        }
        let is_last_expired = self.appenders.len() == 1
            && self.appenders.iter().all(|appender| appender.end() > 0)
            && self.is_expired(self.last_append_ms, now);
        if is_last_expired {
            self.state_writer.mark_dirty();
            self.roll();
        }
        self.advance(queue);
    }

    fn is_expired(&self, last_append_ms: u64, now: Now) -> bool {
        self.settings
            .retention_ms
            .is_some_and(|ms| last_append_ms.saturating_add(ms) < now.wall.0)
    }

    fn read_seal(&mut self, base: Offset, queue: &mut DiskQueue<'_>) {
        if self.has_task(|task| *task == Task::ReadSeal { base }) {
            return;
        }
        let request = DiskRequest::Read {
            file: self.file(LogFile::Seal(base)),
            position: Position::ZERO,
            length_bytes: SEAL_FILE_BYTES,
        };
        self.submit(
            queue,
            PlannedRequest::background(Task::ReadSeal { base }, request),
        );
    }

    /// Handles the read of a seal. If the seal is lost, the latest possible append time is assumed.
    pub(super) fn on_seal_read(&mut self, base: Offset, file: Result<&[u8], DiskError>, now: Now) {
        let seal = file
            .ok()
            .and_then(Seal::decode)
            .filter(|seal| seal.base == base);
        let latest = self.last_append_ms.max(now.wall.0);
        if let Some(segment) = self.segment_mut(base) {
            segment.last_append_ms = Some(seal.map_or(latest, |seal| seal.last_append_ms));
            segment.crc = seal.map(|seal| seal.crc);
            segment.max_timestamp_ms = seal.map(|seal| seal.max_timestamp_ms);
        }
    }

    /// Whether a read, lookup, index load or repair is using the segment.
    fn is_pinned(&self, base: Offset) -> bool {
        self.reads.iter().any(|read| read.pins(base))
            || self.lookups.iter().any(|lookup| lookup.pins(base))
            || self.index_job.as_ref().is_some_and(|job| job.base == base)
            || self
                .repair
                .as_ref()
                .is_some_and(|repair| repair.base == base && !repair.is_waiting())
    }

    /// Removes the segments entirely below the durable log start, and other obsolete files.
    pub(super) fn remove_segments(&mut self, queue: &mut DiskQueue<'_>) {
        if self.is_removing_files || self.waits_for_space || self.is_rewriting() {
            return;
        }
        let summary = *self.state_writer.durable();
        while let (Some(first), Some(next)) = (self.segments.front(), self.segments.get(1)) {
            let base = first.base;
            let is_obsolete = next.base <= summary.start.offset
                && base < summary.checkpoint_segment
                && !first.is_closing
                && !self.is_pinned(base)
                && self.appender(base).is_none()
                && self.state_writer.allows_changes();
            if !is_obsolete {
                break;
            }
            self.segments.pop_front();
            self.cursors.retain(|cursor| cursor.base != base);
            self.obsolete_files.extend(Segment::files(base));
        }
        if self.obsolete_files.is_empty() {
            return;
        }
        let files = core::mem::take(&mut self.obsolete_files);
        self.is_removing_files = true;
        let request = DiskRequest::Remove {
            partition: self.partition,
            files: files.clone(),
        };
        self.submit(
            queue,
            PlannedRequest::background(Task::Remove { files }, request),
        );
    }
}
