//! Validates messages from the leader before a follower uses them.
//!
//! Invariants of a [`LeaderMessage`]:
//! 1. Its epoch history is ascending and bounded. In an append, it ends with the message's own
//!    epoch.
//! 2. Its batches are complete, have valid checksums, continue from the preceding offset without
//!    gaps, and have the epochs that the history assigns to their offsets.
//! 3. Batches below the first entry of its history have older epochs, which never decrease.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_batch::compaction::{empty_batch, is_placeholder, placeholder};

use super::message::{Append, Reset};
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::limits::{BATCH_BYTES_MAX, HISTORY_ENTRIES_MAX, SHARED_FRAME_BYTES_MAX};
use crate::log::{EpochStart, LogStart, Preceding};
use crate::producer::ProducerTable;
use crate::time::Monotonic;

/// An append reserves space for one batch per KiB, but at most this many.
const BATCHES_RESERVED_MAX: usize = 32;

/// A validated append or reset, which a follower queues until it is applied.
#[derive(Debug)]
pub struct LeaderMessage {
    /// The leader's log ID.
    pub from: LogId,
    /// The leader's epoch.
    pub epoch: LeaderEpoch,
    /// The part of the leader's epoch history that was sent.
    pub history: Vec<EpochStart>,
    /// The record preceding the first unapplied batch.
    pub preceding: Preceding,
    /// The batches that are not applied yet.
    pub batches: VecDeque<StoredBatch>,
    /// The payload size, in bytes.
    pub bytes: usize,
    /// The append time of the last batch, in milliseconds.
    pub append_time_ms: u64,
    /// The offset at which the leader's deduplication window starts.
    pub window_start: Offset,
    /// The start of the leader's log.
    pub log_start_offset: LogStart,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The send time, on the leader's clock.
    pub sent_at: Monotonic,
    /// Epoch entries that the leader lacks were removed, except those that the log must retain.
    pub stale_epochs_removed: bool,
    /// The number of steps executed for this message since it last appended a batch.
    pub steps: usize,
    /// The message has no batches, so the leader expects an immediate response.
    pub is_probe: bool,
    is_detached: bool,
    /// For a reset, the producer table at the new log start.
    pub reset: Option<ProducerTable>,
}

/// A batch with its offset and leader epoch assigned.
#[derive(Clone, Debug)]
pub struct StoredBatch {
    /// The parsed header.
    pub header: BatchHeader,
    /// The encoded batch, including the header.
    pub bytes: Bytes,
    /// The offset of its first record.
    pub first: Offset,
    /// The offset after its last record.
    pub end: Offset,
    /// The leader epoch.
    pub epoch: LeaderEpoch,
}

/// The reason that a message is invalid. The message is dropped, and the sender retries if
/// necessary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedMessage(pub &'static str);

impl StoredBatch {
    /// Validates the stored batch at the start of `bytes`. Its offset and epoch are taken from the
    /// header.
    ///
    /// # Errors
    /// If the batch is too large or corrupt, or has a negative offset or epoch.
    pub fn validate(header: &BatchHeader, bytes: Bytes) -> Result<Self, MalformedMessage> {
        if header.batch_bytes() > BATCH_BYTES_MAX {
            return Err(MalformedMessage("batch exceeds the size limit"));
        }
        let header = corelog_batch::verify_stored_batch(&bytes)
            .map_err(|_| MalformedMessage("corrupt batch"))?;
        let offsets = (
            Offset::from_wire(header.base_offset),
            Offset::from_wire(header.next_offset()),
            LeaderEpoch::from_wire(header.leader_epoch),
        );
        let (Some(first), Some(end), Some(epoch)) = offsets else {
            return Err(MalformedMessage("batch has a negative offset or epoch"));
        };
        Ok(Self {
            header,
            bytes,
            first,
            end,
            epoch,
        })
    }

    fn as_preceding(&self) -> Preceding {
        Preceding {
            offset: self.end,
            epoch: Some(self.epoch),
        }
    }
}

impl LeaderMessage {
    /// Validates an append.
    ///
    /// # Errors
    /// If its epoch history, offsets or batches are invalid.
    pub fn append(from: LogId, append: Append) -> Result<Self, MalformedMessage> {
        check_history(&append.history, append.epoch)?;
        check_offsets(&[
            append.preceding.offset,
            append.log_start_offset.offset,
            append.high_watermark,
        ])?;
        let payload_bytes: usize = append.batches.iter().map(Bytes::len).sum();
        let mut batches =
            VecDeque::with_capacity(payload_bytes.div_ceil(1 << 10).min(BATCHES_RESERVED_MAX));
        let mut expected = append.preceding;
        let mut bytes = 0;
        for chunk in append.batches {
            for batch in corelog_batch::batches(chunk) {
                let (header, encoded) = batch.map_err(|_| MalformedMessage("truncated batch"))?;
                let batch = StoredBatch::validate(&header, encoded)?;
                if batch.first != expected.offset {
                    return Err(MalformedMessage("batch offsets are not contiguous"));
                }
                let has_valid_epoch = match epoch_at(&append.history, batch.first) {
                    Some(epoch) => batch.epoch == epoch,
                    None => append.history.first().is_some_and(|oldest| {
                        expected.epoch.is_none_or(|epoch| epoch <= batch.epoch)
                            && batch.epoch < oldest.epoch
                            && batch.end <= oldest.first_offset
                    }),
                };
                if !has_valid_epoch {
                    return Err(MalformedMessage(
                        "batch epoch does not match the epoch history",
                    ));
                }
                expected = batch.as_preceding();
                bytes += batch.bytes.len();
                batches.push_back(batch);
            }
        }
        Ok(Self {
            from,
            stale_epochs_removed: false,
            steps: 0,
            is_probe: batches.is_empty(),
            is_detached: false,
            epoch: append.epoch,
            history: append.history,
            preceding: append.preceding,
            batches,
            bytes,
            append_time_ms: append.append_time_ms,
            window_start: append.window_start,
            log_start_offset: append.log_start_offset,
            high_watermark: append.high_watermark,
            sent_at: append.sent_at,
            reset: None,
        })
    }

    /// Validates a reset.
    ///
    /// # Errors
    /// If its offset, epoch history or producer snapshot is invalid.
    pub fn reset(from: LogId, reset: Reset) -> Result<Self, MalformedMessage> {
        let start = reset.log_start_offset;
        check_offsets(&[start.offset])?;
        let in_order = reset.history.len() <= HISTORY_ENTRIES_MAX && is_ascending(&reset.history);
        let is_below = reset
            .history
            .last()
            .is_none_or(|last| last.first_offset <= start.offset && last.epoch <= reset.epoch);
        let has_valid_epochs = reset.epoch.0 <= i32::MAX as u32
            && start.epoch.is_none_or(|epoch| epoch <= reset.epoch);
        if !in_order || !is_below || !has_valid_epochs {
            return Err(MalformedMessage("invalid epoch history"));
        }
        let mut producers = if reset.producers.is_empty() {
            ProducerTable::default()
        } else {
            ProducerTable::restore(&reset.producers)
                .map_err(|_| MalformedMessage("invalid producer snapshot"))?
        };
        // Batches beyond the new log end would be out of order with the next append.
        producers.truncate(start.offset);
        Ok(Self {
            from,
            stale_epochs_removed: false,
            steps: 0,
            is_probe: true,
            is_detached: false,
            epoch: reset.epoch,
            history: reset.history,
            preceding: start,
            batches: VecDeque::new(),
            bytes: reset.producers.len(),
            append_time_ms: reset.append_time_ms,
            window_start: Offset::ZERO,
            log_start_offset: start,
            // A leader's log start offset never exceeds its high watermark.
            high_watermark: start.offset,
            sent_at: reset.sent_at,
            reset: Some(producers),
        })
    }

    /// Removes the first `count` batches and advances `preceding` past them.
    pub fn take_batches(&mut self, count: usize) -> impl Iterator<Item = StoredBatch> {
        if let Some(last) = count.checked_sub(1) {
            self.preceding = self.batches[last].as_preceding();
        }
        self.batches.drain(..count)
    }

    /// Removes the offsets below `at` from the first batch, if it is a placeholder that contains `at`.
    pub fn cut_placeholder(&mut self, at: Offset) {
        if let Some(batch) = self.batches.front_mut()
            && is_placeholder(&batch.header)
            && (batch.first.plus(1)..batch.end).contains(&at)
        {
            let last_offset_delta = (batch.end.get() - at.get() - 1) as i32;
            batch.bytes = empty_batch(&placeholder(
                at.to_wire(),
                last_offset_delta,
                batch.epoch.to_wire(),
            ));
            batch.header = BatchHeader::parse(&batch.bytes).expect("a new placeholder is invalid");
            batch.first = at;
            self.preceding = Preceding {
                offset: at,
                epoch: Some(batch.epoch),
            };
        }
    }

    /// Copies the batches of a message that has to wait, once. They would keep the link's whole receive buffer in memory.
    pub fn detach(&mut self) {
        if !core::mem::replace(&mut self.is_detached, true) && self.bytes < SHARED_FRAME_BYTES_MAX {
            for batch in &mut self.batches {
                batch.bytes = Bytes::copy_from_slice(&batch.bytes);
            }
        }
    }

    /// Drops the batches, turning the message into a probe. The leader resends them.
    pub fn drop_batches(&mut self) {
        self.is_probe = true;
        self.batches = VecDeque::new();
        self.bytes = 0;
    }
}

fn is_ascending(history: &[EpochStart]) -> bool {
    history.is_sorted_by(|previous, next| {
        previous.epoch < next.epoch && previous.first_offset <= next.first_offset
    })
}

fn check_history(history: &[EpochStart], epoch: LeaderEpoch) -> Result<(), MalformedMessage> {
    let offsets = history.iter().map(|entry| entry.first_offset);
    let ends_with_epoch = history.last().is_some_and(|last| last.epoch == epoch);
    let is_bounded = history.len() <= HISTORY_ENTRIES_MAX
        && epoch.0 <= i32::MAX as u32
        && offsets
            .max()
            .is_none_or(|offset| offset.0 <= i64::MAX as u64);
    if ends_with_epoch && is_bounded && is_ascending(history) {
        Ok(())
    } else {
        Err(MalformedMessage("invalid epoch history"))
    }
}

fn check_offsets(offsets: &[Offset]) -> Result<(), MalformedMessage> {
    // Half of the range, so that a log that starts at such an offset can still grow.
    if offsets.iter().all(|offset| offset.0 <= i64::MAX as u64 / 2) {
        Ok(())
    } else {
        Err(MalformedMessage("offset out of range"))
    }
}

/// The epoch of the record at `offset`, if `history` covers it.
fn epoch_at(history: &[EpochStart], offset: Offset) -> Option<LeaderEpoch> {
    let after = history.partition_point(|entry| entry.first_offset <= offset);
    Some(history.get(after.checked_sub(1)?)?.epoch)
}
