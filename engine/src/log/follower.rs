//! Follower operations, which copy the leader's batches and epoch history unchanged.
//!
//! Invariants:
//! 1. A replicated batch starts at the log end, and its epoch matches the epoch history.
//! 2. An epoch entry is added only once all earlier records are durable, and is durable before any
//!    later record is written.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::Log;
use super::operations::DiskQueue;
use super::progress::LogPhase;
use crate::ids::LeaderEpoch;
use crate::partition::protocol::EpochStart;
use crate::partition::protocol::mutations::{Rule, holds};
use crate::time::Now;

impl Log {
    /// Stages batches whose offsets and epochs were assigned by the leader. Reports `DurableEnd`
    /// once they are written.
    ///
    /// The caller must have validated each batch's magic, length, CRC and place in the log.
    /// `append_time_ms` is the leader's append time, and is ignored if it is earlier than the last
    /// one.
    ///
    /// # Panics
    /// If the phase is not `Ready`, the offsets do not continue from [`Log::end`], or a batch's
    /// epoch does not match the history.
    pub fn append_replicated(
        &mut self,
        batches: Vec<(BatchHeader, Bytes)>,
        append_time_ms: u64,
        now: Now,
        queue: &mut DiskQueue<'_>,
    ) {
        assert!(
            self.phase == LogPhase::Ready,
            "append to a log that is not ready"
        );
        self.last_append_ms = self.last_append_ms.max(append_time_ms);
        if batches.is_empty() {
            return;
        }
        self.state_writer.mark_dirty();
        self.was_active = true;
        for (header, bytes) in batches {
            let end = self.end();
            assert_eq!(
                header.base_offset,
                end.to_wire(),
                "replicated batch does not start at the log end"
            );
            assert_eq!(
                Some(header.leader_epoch),
                self.state_writer
                    .state()
                    .epoch_at(end)
                    .map(LeaderEpoch::to_wire),
                "replicated batch does not match the epoch history"
            );
            assert_eq!(
                header.batch_bytes(),
                bytes.len(),
                "replicated batch has the wrong length"
            );
            self.stage(&header, bytes, now);
        }
        self.advance(queue);
    }

    /// Adds the leader's `entry` to the epoch history. No batch is written until the entry is
    /// durable and `StateDurable` is reported. Does nothing if it is already the newest entry.
    ///
    /// # Panics
    /// Unless the phase is `Ready`, the entry starts at the log end, all earlier records are
    /// durable, and its epoch is above all other entries and at most the promised epoch.
    pub fn append_epoch_entry(&mut self, entry: EpochStart, queue: &mut DiskQueue<'_>) {
        assert!(
            self.phase == LogPhase::Ready,
            "epoch entry added to a log that is not ready"
        );
        let newest = self.state_writer.state().history.last().copied();
        if newest == Some(entry) {
            return;
        }
        assert!(
            newest.is_none_or(|newest| newest.epoch < entry.epoch),
            "epoch entry is not newer than the last entry"
        );
        assert!(
            entry.epoch <= self.promised(),
            "epoch entry is above the promised epoch"
        );
        assert_eq!(
            entry.first_offset,
            self.end(),
            "epoch entry does not start at the log end"
        );
        assert!(
            entry.first_offset == self.durable_end() || !holds(Rule::EntryOnceDurable),
            "epoch entry added before the preceding records are durable"
        );
        self.needs_state_file = true;
        let version = self
            .state_writer
            .update(|state| state.begin_epoch(entry.epoch, entry.first_offset));
        self.state_writer.barrier(version);
        self.advance(queue);
    }

    /// Removes `epochs` from the history. Other writes wait until the change is durable and
    /// `StateDurable` is reported. Does nothing if none of them is present. The epoch of the record
    /// before the log start is kept unless another entry covers the log start.
    ///
    /// # Panics
    /// If the phase is not `Ready`, or the log still has records of one of the epochs. Call
    /// [`Log::truncate`] with the entry's first offset beforehand.
    pub fn remove_epochs(&mut self, epochs: &[LeaderEpoch], queue: &mut DiskQueue<'_>) {
        assert!(
            self.phase == LogPhase::Ready,
            "epoch removed from a log that is not ready"
        );
        let state = self.state_writer.state();
        for (index, entry) in state.history.iter().enumerate() {
            let next = state.history.get(index + 1);
            let end = next.map_or(self.end(), |next| next.first_offset);
            let is_empty = end <= entry.first_offset.max(state.start);
            assert!(
                is_empty || !epochs.contains(&entry.epoch),
                "cannot remove an epoch that still has records"
            );
        }
        let mut updated = state.clone();
        updated.remove_epochs(epochs);
        if updated.history == state.history {
            return;
        }
        let version = self
            .state_writer
            .update(|state| state.history = updated.history);
        self.state_writer.barrier(version);
        self.advance(queue);
    }
}
