//! Finds out how many other retry logs have completed a redrive, so that the remaining ones can share its whole rate.
//!
//! A log asks the others in turn, and counts the completed ones in each pass. The state is volatile.
//!
//! Invariant: the count never exceeds the number of other logs that have completed the redrive, because a completion is
//! committed and final, and a pass asks each log once. The rates of all logs therefore add up to at most the redrive's.

use crate::ids::PartitionIndex;
use crate::time::Monotonic;

/// The pause after a log has reported its completion, in milliseconds.
const COMPLETED_PAUSE_MS: u64 = 10;

/// The pause after any other result, in milliseconds. It limits the requests while many logs are running.
const RUNNING_PAUSE_MS: u64 = 250;

/// What one retry log knows about the other logs of a redrive.
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// The log that was asked last.
    last: Option<PartitionIndex>,
    is_asking: bool,
    next_query: Monotonic,
    completed_in_pass: u32,
    completed: u32,
}

impl Peers {
    /// An upper bound for the logs that still deliver messages, including this one.
    pub fn running(&self, partitions: u32) -> u32 {
        partitions.saturating_sub(self.completed).max(1)
    }

    /// When the next log may be asked.
    pub fn next_query(&self) -> Monotonic {
        self.next_query
    }

    /// Chooses the next log to ask. There must be one other than `own`.
    pub fn start_query(&mut self, own: PartitionIndex, partitions: u32) -> PartitionIndex {
        let after = |index: PartitionIndex| PartitionIndex((index.get() + 1) % partitions);
        let mut next = after(self.last.unwrap_or(own));
        if next == own {
            self.completed_in_pass = 0;
            next = after(own);
        }
        self.last = Some(next);
        self.is_asking = true;
        next
    }

    /// Records the result of the query, if one is in flight.
    pub fn finish_query(&mut self, is_complete: bool, now: Monotonic) {
        if !core::mem::take(&mut self.is_asking) {
            return;
        }
        if is_complete {
            self.completed_in_pass += 1;
            self.completed = self.completed.max(self.completed_in_pass);
            self.next_query = now.plus_ms(COMPLETED_PAUSE_MS);
        } else {
            self.next_query = now.plus_ms(RUNNING_PAUSE_MS);
        }
    }
}
