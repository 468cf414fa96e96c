//! The append path: assigns offsets, rolls segments and drives their appenders.
//!
//! Invariants:
//! 1. A batch starts at the log end, and its epoch matches the epoch history.
//! 2. Only the first open segment has append requests in flight. It stays first until they
//!    complete, because closing, truncation and reset all wait for them.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use corelog_base::ids::{LeaderEpoch, Offset};
use corelog_base::limits::BLOCK_BYTES;
use corelog_base::time::{Monotonic, Now, Wall};
use corelog_batch::BatchHeader;

use super::append_buffer::{AppendBuffer, IN_PLACE_BYTES_MIN};
use super::appender::SegmentAppender;
use super::batch_check::record_count;
use super::io::Reply;
use super::preallocation::Usage;
use super::progress::{LogResult, VerifiedBatch};
use super::store::Store;
use super::task::AppendTask;
use super::{Appended, DiskQueue, LogError, LogProgress, LogSettings, PreallocationBudget};

/// Complete batches to append, with valid lengths and checksums.
#[derive(Debug)]
pub struct BatchBuffer {
    /// The concatenated batches.
    pub bytes: Bytes,
    /// The batches in order. Their ranges cover `bytes` without gaps.
    pub batches: Vec<VerifiedBatch>,
}

/// Caps the configured segment size so that positions fit in an index entry.
const SEGMENT_BYTES_CEILING: u64 = u32::MAX as u64 / 2;
/// Caps the offsets per segment so that offset deltas fit in an index entry.
const SEGMENT_OFFSETS_CEILING: u64 = u32::MAX as u64 / 2;

/// A new durable end is recorded in the state file after one to two times this many milliseconds.
const RECORD_DELAY_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(super) struct Writer {
    /// When to record the durable end, if the state file has an older one.
    record_at: Option<Monotonic>,
    /// Whether a batch was appended since the last tick.
    was_active: bool,
    /// When this replica last staged the first batch of a segment. For a copy, that can be long after its append time.
    segment_started_at: Option<Wall>,
    /// Bytes that the budget lets this log preallocate. `None` means unlimited.
    preallocation_grant: Option<u64>,
    /// Bytes appended since the last budget update.
    unmetered_bytes: u64,
    /// `None` while the log is idle.
    buffer: Option<Box<AppendBuffer>>,
}

impl Writer {
    /// Assigns offsets and `epoch` to a leader's batches and stages them.
    pub fn append(
        &mut self,
        buffer: BatchBuffer,
        epoch: LeaderEpoch,
        now: Now,
        store: &mut Store,
    ) -> Appended {
        assert!(
            store.state.latest().epoch() == Some(epoch),
            "append in epoch {epoch}, which is not the log's current epoch"
        );
        store.segments.advance_append_time(now.wall.0);
        let first_offset = store.segments.end();
        let is_in_place = buffer.bytes.len() >= IN_PLACE_BYTES_MIN;
        let mut bytes = if is_in_place {
            BytesMut::from(buffer.bytes)
        } else {
            self.copy(&buffer.bytes, store)
        };
        stamp_all(&mut bytes, &buffer.batches, first_offset, epoch);
        let bytes = bytes.freeze();
        for batch in &buffer.batches {
            let mut staged = bytes.slice(batch.start..batch.end);
            // The appender keeps the small batches of the last block, which must not keep a mirror's whole append in memory.
            let is_last_block = batch.end + BLOCK_BYTES > bytes.len();
            if is_in_place && is_last_block && staged.len() < IN_PLACE_BYTES_MIN {
                staged = Bytes::copy_from_slice(&staged);
            }
            self.stage(&batch.header, staged, now, store);
        }
        Appended {
            first_offset,
            end_offset: store.segments.end(),
            append_time_ms: store.segments.last_append_ms(),
            bytes,
            batches: buffer.batches,
        }
    }

    /// Stages a follower's copy of a batch, unchanged, and returns the staged bytes.
    pub fn replicate(
        &mut self,
        header: &BatchHeader,
        bytes: Bytes,
        now: Now,
        store: &mut Store,
    ) -> Bytes {
        let end = store.segments.end();
        assert_eq!(
            header.base_offset,
            end.to_wire(),
            "replicated batch does not start at the log end"
        );
        assert_eq!(
            Some(header.leader_epoch),
            store.state.latest().epoch_at(end).map(LeaderEpoch::to_wire),
            "replicated batch does not match the epoch history"
        );
        assert_eq!(
            header.batch_bytes(),
            bytes.len(),
            "replicated batch has the wrong length"
        );
        let bytes = if bytes.len() >= IN_PLACE_BYTES_MIN {
            bytes
        } else {
            self.copy(&bytes, store).freeze()
        };
        self.stage(header, bytes.clone(), now, store);
        bytes
    }

    #[inline(always)]
    fn copy(&mut self, batches: &[u8], store: &Store) -> BytesMut {
        let position = end_position(store);
        self.buffer.get_or_insert_default().copy(batches, position)
    }

    pub fn limit_buffer(&mut self, bytes: usize) {
        if let Some(buffer) = &mut self.buffer {
            buffer.set_limit(bytes);
        }
    }

    fn stage(&mut self, header: &BatchHeader, bytes: Bytes, now: Now, store: &mut Store) {
        if header.record_count <= header.last_offset_delta {
            store.state.mark_compacted();
        }
        store.state.mark_dirty();
        let position = match store.segments.active() {
            Some(active) if !must_roll_before(active, bytes.len() as u64, store) => {
                active.end().position
            }
            _ => {
                store.roll();
                0
            }
        };
        if position == 0 {
            self.segment_started_at = Some(now.wall);
        }
        self.was_active = true;
        self.unmetered_bytes += bytes.len() as u64;
        let interval_bytes = store.settings.index_interval_bytes;
        let buffer = self.buffer.as_mut();
        let head = buffer.and_then(|buffer| buffer.complete_block(&bytes, position));
        store
            .segments
            .append(header, bytes, head.unwrap_or_default(), interval_bytes);
    }

    /// Rolls the active segment by age, and frees the buffers of an idle log.
    pub fn tick(&mut self, now: Now, store: &mut Store) {
        if self.is_roll_due(now.wall, store) {
            store.roll();
        }
        self.record_durable_end_if_due(now.monotonic, store);
        if !core::mem::take(&mut self.was_active)
            && let Some(appender) = store.segments.flushing()
        {
            appender.release_buffers();
            self.buffer = None;
        }
    }

    /// Lets a copied segment roll by its append times, because compaction and uploads wait for the leader's roll.
    pub fn on_leading(&mut self) {
        self.segment_started_at = None;
    }

    /// Whether the active segment has reached its age on this replica.
    fn is_roll_due(&self, now: Wall, store: &Store) -> bool {
        let Some(active) = store.segments.active().filter(|active| !active.is_empty()) else {
            return false;
        };
        let open_ms = self
            .segment_started_at
            .and_then(|at| now.0.checked_sub(at.0));
        is_too_old(active, now.0, store)
            && open_ms.is_none_or(|ms| ms >= roll_age_ms(active, store))
    }

    /// Bounds the records whose loss recovery would take for a torn write.
    fn record_durable_end_if_due(&mut self, now: Monotonic, store: &mut Store) {
        let state = store.state.latest();
        if state.durable_end >= store.segments.durable_end() {
            self.record_at = None;
            return;
        }
        // The logs of a core must not all write at once.
        let jitter_ms = u64::from(crc32c::crc32c(&state.log_id.0)) % RECORD_DELAY_MS;
        let due = now.plus_ms(RECORD_DELAY_MS + jitter_ms);
        if *self.record_at.get_or_insert(due) <= now {
            self.record_at = None;
            store.state.record_durable_end();
        }
    }

    /// Issues the pending requests of the first open segment, once the state allows changes.
    pub fn flush(&self, store: &mut Store, queue: &mut dyn DiskQueue) {
        if !store.state.allows_changes() {
            return;
        }
        store.segments.retire_appenders();
        if let Some(appender) = store.segments.flushing() {
            let limit_bytes = self.preallocation_limit(&store.settings);
            appender.flush(&store.settings, limit_bytes, &mut store.io, queue);
        }
    }

    /// Handles the completion of an appender's request. A returned error is fatal.
    pub fn on_disk(
        &self,
        task: AppendTask,
        result: LogResult<Reply>,
        store: &mut Store,
    ) -> LogResult {
        let appender = store.segments.flushing();
        let appender = appender.expect("invariant 2: completion without an open segment");
        if task == AppendTask::Extend && result.as_ref().is_err_and(LogError::is_disk_full) {
            appender.on_extended(false);
            store.io.back_off();
            store.status.report(LogProgress::NoSpace);
            return Ok(());
        }
        let reply = result?;
        match task {
            AppendTask::Create => {
                appender.on_created();
                if store.status.mark_initialized() {
                    store.status.report(LogProgress::Initialized);
                }
            }
            AppendTask::ReadPartialBlock => {
                if !appender.on_partial_block_read(&reply.into_chunk().bytes) {
                    let reason = "segment file ends before the log end";
                    return Err(store.io.corrupt_batch(appender.durable_end(), reason));
                }
            }
            AppendTask::Write(position) => {
                if let Some(end) = appender.on_written(position, reply.is_journaled()) {
                    store.status.report(LogProgress::DurableEnd(end));
                    // Otherwise no other file would show that this segment has records.
                    if store.state.latest().durable_end <= appender.base() {
                        store.state.record_durable_end();
                    }
                }
            }
            AppendTask::Extend => appender.on_extended(true),
            AppendTask::Release(length_bytes) => appender.on_released(length_bytes),
        }
        Ok(())
    }

    /// Reports the log's usage to `budget` and adopts the new grant. Returns whether the log holds
    /// more than twice that grant.
    pub fn renew_grant(&mut self, budget: &mut PreallocationBudget, store: &Store) -> bool {
        let mut usage = Usage {
            appended: core::mem::take(&mut self.unmetered_bytes),
            ..Usage::default()
        };
        if let Some(appender) = store.segments.appenders().next() {
            usage.useful = appender.useful_preallocation(&store.settings);
            if appender.preallocated_bytes() > store.settings.extend_bytes.min {
                usage.held = appender.preallocated_bytes();
            }
        }
        let grant = budget.grant(store.io.partition(), &usage);
        self.preallocation_grant = Some(grant);
        usage.held / 2 > grant
    }

    /// Truncates the preallocated space to the grant. Returns false if the log is busy.
    pub fn release_preallocation(&self, store: &mut Store, queue: &mut dyn DiskQueue) -> bool {
        let appender = store.segments.flushing();
        let Some(appender) = appender.filter(|first| store.status.is_ready() && first.is_idle())
        else {
            return false;
        };
        if store.state.allows_changes() {
            let keep_bytes = self.preallocation_limit(&store.settings);
            appender.release(keep_bytes, &mut store.io, queue);
        } else {
            // The clean-shutdown mark must be cleared durably first. The next round truncates.
            store.state.mark_dirty();
            store.flush_state(queue);
        }
        true
    }

    /// How far past its data a segment may be allocated, in bytes.
    fn preallocation_limit(&self, settings: &LogSettings) -> u64 {
        let grant = self.preallocation_grant.unwrap_or(u64::MAX);
        grant.max(settings.extend_bytes.min)
    }
}

fn end_position(store: &Store) -> u64 {
    let active = store.segments.active();
    active.map_or(0, |active| active.end().position)
}

/// Uses the batch's append time. By the local clock, each old batch that a follower copies would start a segment.
fn must_roll_before(active: &SegmentAppender, batch_bytes: u64, store: &Store) -> bool {
    let bytes_max = store.settings.segment_bytes_max.min(SEGMENT_BYTES_CEILING);
    let end = active.end();
    !active.is_empty()
        && (end.position + batch_bytes > bytes_max
            || end.offset.get() - end.base.get() > SEGMENT_OFFSETS_CEILING
            || is_too_old(active, store.segments.last_append_ms(), store))
}

fn is_too_old(active: &SegmentAppender, time_ms: u64, store: &Store) -> bool {
    let age_ms = active
        .first_append_ms()
        .and_then(|first_ms| time_ms.checked_sub(first_ms));
    // Every append gets here, so the jitter is computed only if it can matter.
    let youngest_ms = store
        .settings
        .segment_ms
        .saturating_sub(store.settings.segment_jitter_ms);
    age_ms.is_some_and(|age_ms| age_ms >= youngest_ms && age_ms >= roll_age_ms(active, store))
}

fn roll_age_ms(active: &SegmentAppender, store: &Store) -> u64 {
    let mut age_ms = store.settings.segment_ms;
    let jitter_ms = store.settings.segment_jitter_ms.min(age_ms);
    if jitter_ms > 0 {
        // Derived from the random log id, because the engine has no source of randomness.
        let seed = crc32c::crc32c(&store.state.latest().log_id.0);
        let hash = crc32c::crc32c_append(seed, &active.base().get().to_le_bytes());
        age_ms -= u64::from(hash) % jitter_ms;
    }
    age_ms
}

fn stamp_all(
    buffer: &mut [u8],
    verified: &[VerifiedBatch],
    first_offset: Offset,
    epoch: LeaderEpoch,
) {
    let mut offset = first_offset;
    for batch in verified {
        corelog_batch::stamp(
            &mut buffer[batch.start..batch.end],
            offset.to_wire(),
            epoch.to_wire(),
        );
        offset = offset.plus(record_count(&batch.header));
    }
}
