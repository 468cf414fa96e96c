//! What a leader sent, checked: nothing of it is believed before.
//!
//! Invariants of an [`Incoming`]:
//! 1. Its history rises, is bounded, and ends with the entry of its own epoch.
//! 2. Its batches are whole, match their checksums, continue from the preceding offset without a gap, and
//!    are of the epochs that the history gives for their offsets.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::message::{Append, EpochStart, LogStart, Preceding, Restart};
use crate::identity::{LeaderEpoch, LogId, Offset};
use crate::limits::{BATCH_BYTES_MAX, HISTORY_ENTRIES_MAX};
use crate::producer::ProducerTable;
use crate::time::Monotonic;

/// An append or a new beginning, as a follower keeps it until it is done.
#[derive(Debug)]
pub struct Incoming {
    /// The leader's log.
    pub from: LogId,
    /// Its epoch.
    pub epoch: LeaderEpoch,
    /// The leader's history, as far as it was told.
    pub history: Vec<EpochStart>,
    /// What precedes the first batch that is still to be taken.
    pub preceding: Preceding,
    /// Batches still to be taken.
    pub batches: VecDeque<StoredBatch>,
    /// What they take.
    pub bytes: usize,
    /// Of the last of them, in milliseconds.
    pub append_time_ms: u64,
    /// Where the leader's log begins.
    pub log_start: LogStart,
    /// The leader's watermark.
    pub watermark: Offset,
    /// When it was sent, by the leader's clock.
    pub sent_at: Monotonic,
    /// What its leader lacks has gone from the history, as far as the log lets it go.
    pub has_left: bool,
    /// Steps taken for it so far.
    pub steps: usize,
    /// It came without batches: its sender waits for an answer now.
    pub is_question: bool,
    /// For a log that begins anew: the producers at that point.
    pub restart: Option<ProducerTable>,
}

/// A batch that carries its offset and epoch.
#[derive(Clone, Debug)]
pub struct StoredBatch {
    /// Its header.
    pub header: BatchHeader,
    /// All of it.
    pub bytes: Bytes,
    /// The offset of its first record.
    pub first: Offset,
    /// One past its last record.
    pub end: Offset,
    /// Its epoch.
    pub epoch: LeaderEpoch,
}

/// What was wrong with a message. It is dropped: its sender says again what matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed(pub &'static str);

impl StoredBatch {
    /// The batch at the start of `bytes`, checked as one of a log; the offset and the epoch are as it says.
    ///
    /// # Errors
    /// If it is none.
    pub fn check(header: &BatchHeader, bytes: Bytes) -> Result<Self, Malformed> {
        if header.batch_bytes() > BATCH_BYTES_MAX {
            return Err(Malformed("a batch above its limit"));
        }
        let header = corelog_batch::verify_stored_batch(&bytes)
            .map_err(|_| Malformed("a batch that is damaged"))?;
        let offsets = (
            Offset::from_wire(header.base_offset),
            Offset::from_wire(header.next_offset()),
            LeaderEpoch::from_wire(header.leader_epoch),
        );
        let (Some(first), Some(end), Some(epoch)) = offsets else {
            return Err(Malformed("a batch without offset or epoch"));
        };
        Ok(Self {
            header,
            bytes,
            first,
            end,
            epoch,
        })
    }
}

impl Incoming {
    /// Checks an append.
    ///
    /// # Errors
    /// The first thing that is wrong with it.
    pub fn append(from: LogId, append: Append) -> Result<Self, Malformed> {
        check_history(&append.history, append.epoch)?;
        check_offsets(&[
            append.preceding.offset,
            append.log_start.offset,
            append.watermark,
        ])?;
        let mut batches = VecDeque::new();
        let mut expected = append.preceding.offset;
        let mut bytes = 0;
        for piece in append.batches {
            for batch in corelog_batch::batches(piece) {
                let (header, whole) = batch.map_err(|_| Malformed("a batch that is cut short"))?;
                let batch = StoredBatch::check(&header, whole)?;
                if batch.first != expected {
                    return Err(Malformed("batches that leave a gap"));
                }
                if epoch_at(&append.history, batch.first) != Some(batch.epoch) {
                    return Err(Malformed("a batch of another epoch than its history says"));
                }
                expected = batch.end;
                bytes += batch.bytes.len();
                batches.push_back(batch);
            }
        }
        Ok(Self {
            from,
            has_left: false,
            steps: 0,
            is_question: batches.is_empty(),
            epoch: append.epoch,
            history: append.history,
            preceding: append.preceding,
            batches,
            bytes,
            append_time_ms: append.append_time_ms,
            log_start: append.log_start,
            watermark: append.watermark,
            sent_at: append.sent_at,
            restart: None,
        })
    }

    /// Checks a new beginning.
    ///
    /// # Errors
    /// The first thing that is wrong with it.
    pub fn restart(from: LogId, restart: Restart) -> Result<Self, Malformed> {
        let start = restart.log_start;
        check_offsets(&[start.offset])?;
        let in_order = restart.history.len() <= HISTORY_ENTRIES_MAX && is_rising(&restart.history);
        let is_below = restart
            .history
            .last()
            .is_none_or(|last| last.first_offset <= start.offset && last.epoch <= restart.epoch);
        let has_valid_epochs =
            restart.epoch.0 <= i32::MAX as u32 && start.epoch <= Some(restart.epoch);
        if !in_order || !is_below || !has_valid_epochs {
            return Err(Malformed("a history that cannot be"));
        }
        let mut producers = match restart.producers.is_empty() {
            true => ProducerTable::default(),
            false => ProducerTable::restore(&restart.producers)
                .map_err(|_| Malformed("no producer table"))?,
        };
        // Batches beyond the new log end would be out of order with the next append.
        producers.cut(start.offset);
        Ok(Self {
            from,
            has_left: false,
            steps: 0,
            is_question: true,
            epoch: restart.epoch,
            history: restart.history,
            preceding: start,
            batches: VecDeque::new(),
            bytes: restart.producers.len(),
            append_time_ms: restart.append_time_ms,
            log_start: start,
            // A leader's log starts below its watermark.
            watermark: start.offset,
            sent_at: restart.sent_at,
            restart: Some(producers),
        })
    }

    /// Takes out the first `count` batches, which the log holds now.
    pub fn take(&mut self, count: usize) -> Vec<StoredBatch> {
        let taken: Vec<StoredBatch> = self.batches.drain(..count).collect();
        if let Some(last) = taken.last() {
            self.preceding = Preceding {
                offset: last.end,
                epoch: Some(last.epoch),
            };
        }
        taken
    }

    /// Lets go of the batches: what is left asks where the log stands, and the leader sends them again.
    pub fn drop_batches(&mut self) {
        self.is_question = true;
        self.batches = VecDeque::new();
        self.bytes = 0;
    }
}

fn is_rising(history: &[EpochStart]) -> bool {
    history
        .is_sorted_by(|one, next| one.epoch < next.epoch && one.first_offset <= next.first_offset)
}

fn check_history(history: &[EpochStart], epoch: LeaderEpoch) -> Result<(), Malformed> {
    let offsets = history.iter().map(|entry| entry.first_offset);
    let is_own = history.last().is_some_and(|last| last.epoch == epoch);
    let is_bounded = history.len() <= HISTORY_ENTRIES_MAX
        && epoch.0 <= i32::MAX as u32
        && offsets
            .max()
            .is_none_or(|offset| offset.0 <= i64::MAX as u64);
    if is_own && is_bounded && is_rising(history) {
        Ok(())
    } else {
        Err(Malformed("a history that cannot be"))
    }
}

fn check_offsets(offsets: &[Offset]) -> Result<(), Malformed> {
    // Half of the range, so that a log that starts at such an offset can still grow.
    match offsets.iter().all(|offset| offset.0 <= i64::MAX as u64 / 2) {
        true => Ok(()),
        false => Err(Malformed("an offset out of range")),
    }
}

/// The epoch of the record at `offset`, as far as this history tells.
fn epoch_at(history: &[EpochStart], offset: Offset) -> Option<LeaderEpoch> {
    let after = history.partition_point(|entry| entry.first_offset <= offset);
    Some(history.get(after.checked_sub(1)?)?.epoch)
}
