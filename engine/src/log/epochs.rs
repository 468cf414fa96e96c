//! The epoch history and the promised epoch, on which leader election depends.
//!
//! Invariants:
//! 1. An entry returned by [`Log::durable_epoch`] survives every crash until it is explicitly
//!    removed or truncated.
//! 2. A promise is reported only once it is durable, and never decreases.

use super::Log;
use super::appender::SegmentAppender;
use super::operations::DiskQueue;
use super::progress::LogPhase;
use crate::ids::{LeaderEpoch, Offset};
use crate::partition::protocol::EpochStart;
use crate::partition::protocol::mutations::{Rule, holds};

impl Log {
    /// The in-memory epoch history, oldest first.
    pub fn history(&self) -> impl Iterator<Item = EpochStart> + '_ {
        self.state_writer.state().history.iter().copied()
    }

    /// The epoch of the newest history entry.
    pub fn epoch(&self) -> Option<LeaderEpoch> {
        self.state_writer
            .state()
            .history
            .last()
            .map(|entry| entry.epoch)
    }

    /// The epoch of the newest durable history entry, provided that all records before it are
    /// durable too. Returns `None` while that entry is being removed.
    pub fn durable_epoch(&self) -> Option<LeaderEpoch> {
        // If a crash loses records before an epoch entry, recovery drops the entry too.
        let is_reached = |newest: &EpochStart| {
            newest.first_offset <= self.durable_end() || !holds(Rule::EntryOnceDurable)
        };
        let newest = self.state_writer.durable_epoch().filter(is_reached);
        newest.map(|newest| newest.epoch)
    }

    /// The epoch of the last record, or of the record before log start; `None` if there never was
    /// one.
    pub fn last_record_epoch(&self) -> Option<LeaderEpoch> {
        self.epoch_of(Offset(self.end().get().checked_sub(1)?))
    }

    /// The epoch of the record at `offset`, if the history covers it.
    pub fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        let state = self.state_writer.state();
        let next = offset.plus(1);
        for start in [self.log_start_offset(), state.log_start_offset()] {
            if next == start.offset {
                return start.epoch;
            }
        }
        state.epoch_at(offset)
    }

    /// The newest epoch at or below `epoch` and its end offset, as in Kafka's OffsetForLeaderEpoch.
    /// Returns `None` if the history has no such epoch.
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let history = &self.state_writer.state().history;
        let after = history.partition_point(|entry| entry.epoch <= epoch);
        let found = history.get(after.checked_sub(1)?)?;
        let end = history
            .get(after)
            .map_or(self.end(), |next| next.first_offset);
        Some((found.epoch, end))
    }

    /// The highest epoch promised, durably or not.
    pub fn promised(&self) -> LeaderEpoch {
        self.state_writer.state().promised
    }

    /// The highest promised epoch in the state file, or zero if there is none.
    pub fn durable_promise(&self) -> LeaderEpoch {
        self.state_writer.durable().promised
    }

    /// Whether all accepted batches, epoch entries, promises and truncations are durable. A replica
    /// responds to an election only in this state. False until the state file exists.
    ///
    /// The value becomes true only together with a [`LogProgress`](super::LogProgress) event that
    /// reports durability.
    pub fn is_settled(&self) -> bool {
        self.phase == LogPhase::Ready
            && self.state_writer.is_settled()
            && self.appenders.iter().all(SegmentAppender::is_settled)
    }

    /// Durably promises `epoch` and reports `Promised`. If a higher epoch is already promised, that
    /// epoch is reported and nothing changes.
    ///
    /// # Panics
    /// If the log is recovering, because the previous promise is not known yet.
    pub fn promise(&mut self, epoch: LeaderEpoch, queue: &mut DiskQueue<'_>) {
        assert!(
            self.phase != LogPhase::Recovering,
            "cannot promise an epoch during recovery"
        );
        self.needs_state_file = true;
        if epoch > self.promised() {
            let version = self.state_writer.update(|state| state.promised = epoch);
            self.state_writer.barrier(version);
        } else {
            self.reported_promise = LeaderEpoch::ZERO;
            self.report_durable_state();
        }
        self.advance(queue);
    }

    /// Adopts the promise from the metadata record that assigns this log. It stays in memory until
    /// the log is initialized. Does nothing if a state file exists, because the file is
    /// authoritative.
    pub fn adopt_promise(&mut self, epoch: LeaderEpoch) {
        let is_new = self.phase == LogPhase::Ready && !self.state_writer.exists;
        if is_new && epoch > self.promised() {
            self.state_writer.update(|state| state.promised = epoch);
        }
    }

    /// Promises `epoch` and adds an epoch entry at the log end. The entry is durable before any
    /// batch of the epoch is written. In an uninitialized log it stays in memory until the first
    /// append.
    ///
    /// The leader of a replicated partition must wait for [`Log::is_settled`] first. Otherwise a
    /// crash can lose earlier records, and the entry with them.
    ///
    /// # Panics
    /// If `epoch` is below the promised epoch or the newest entry, or if the log is recovering.
    pub fn begin_epoch(&mut self, epoch: LeaderEpoch, queue: &mut DiskQueue<'_>) {
        assert!(
            self.phase != LogPhase::Recovering,
            "cannot begin an epoch during recovery"
        );
        assert!(
            epoch >= self.promised(),
            "epoch {epoch} is below the promised epoch"
        );
        if self.epoch() == Some(epoch) && self.promised() == epoch {
            return;
        }
        let end = self.end();
        let version = self.state_writer.update(|state| {
            state.promised = epoch;
            state.begin_epoch(epoch, end);
        });
        self.state_writer.barrier(version);
        self.advance(queue);
    }
}
