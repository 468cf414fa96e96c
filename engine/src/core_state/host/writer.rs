//! Appends to a retry log or to a state log, and withholds outputs until the transitions before them are committed.
//!
//! Invariants:
//! 1. Batches are appended in order, at the offsets that their state machine expects.
//! 2. An output is released only after all batches up to the following [`Writer::flush`] are committed.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::batch_validation::VerifiedBatches;
use crate::context::Context;
use crate::ids::Offset;
use crate::partition::{Replica, Waiter};
use crate::time::Monotonic;

/// Pending requests fail if no append is committed for this long, in milliseconds.
pub(in crate::core_state) const COMMIT_TIMEOUT_MS: u64 = 30_000;
/// The size of uncommitted batches above which optional writes wait, in bytes.
const CONGESTION_BYTES: usize = 8 << 20;

/// Maximum number of uncommitted batches, and of withheld outputs, at which requests are accepted.
const PENDING_MAX: usize = 4_096;

/// The uncommitted part of a log, with the outputs of type `T` that depend on it.
#[derive(Debug)]
pub(in crate::core_state) struct Writer<T> {
    end: Offset,
    committed: Offset,
    queued: VecDeque<Queued>,
    uncommitted: VecDeque<Uncommitted>,
    uncommitted_bytes: usize,
    /// When the oldest uncommitted batch became the oldest.
    waiting_since: Option<Monotonic>,
    unflushed: Vec<T>,
    withheld: VecDeque<Withheld<T>>,
}

/// A batch that the replica has not accepted yet.
#[derive(Debug)]
struct Queued {
    first: Offset,
    batches: VerifiedBatches,
}

/// A batch that is queued or appended, but not committed.
#[derive(Debug)]
struct Uncommitted {
    end: Offset,
    bytes: usize,
}

/// An output that waits until the log is committed up to `end`.
#[derive(Debug)]
struct Withheld<T> {
    end: Offset,
    output: T,
}

impl<T> Writer<T> {
    /// Creates the writer of a log that is committed up to its `end`.
    pub fn new(end: Offset) -> Self {
        Self {
            end,
            committed: end,
            queued: VecDeque::new(),
            uncommitted: VecDeque::new(),
            uncommitted_bytes: 0,
            waiting_since: None,
            unflushed: Vec::new(),
            withheld: VecDeque::new(),
        }
    }

    pub fn append(&mut self, batch: Bytes, now: Monotonic) {
        let first = self.end;
        let bytes = batch.len();
        let batches = VerifiedBatches::from_internal(batch);
        self.end = first.plus(batches.record_count());
        self.uncommitted.push_back(Uncommitted {
            end: self.end,
            bytes,
        });
        self.uncommitted_bytes += bytes;
        self.waiting_since.get_or_insert(now);
        self.queued.push_back(Queued { first, batches });
    }

    pub fn withhold(&mut self, output: T) {
        self.unflushed.push(output);
    }

    /// Passes the batches to the replica. A rejection leaves the log unchanged, so the next flush retries.
    pub fn flush(&mut self, replica: &mut Replica, cx: &mut Context) {
        self.withheld
            .extend(self.unflushed.drain(..).map(|output| Withheld {
                end: self.end,
                output,
            }));
        while let Some(Queued { first, batches }) = self.queued.front() {
            let end = replica.log().end();
            if replica
                .append_as_leader(batches.clone(), Waiter::StateLog, Monotonic(u64::MAX), cx)
                .is_err()
            {
                return;
            }
            assert_eq!(*first, end, "the log has another writer");
            self.queued.pop_front();
        }
    }

    pub fn on_committed(&mut self, end: Offset, now: Monotonic) {
        self.committed = self.committed.max(end);
        while let Some(batch) = self.uncommitted.pop_front_if(|batch| batch.end <= end) {
            self.uncommitted_bytes -= batch.bytes;
        }
        self.waiting_since = self.uncommitted.front().map(|_| now);
    }

    /// The next output whose transitions are committed.
    pub fn release(&mut self) -> Option<T> {
        let released = self
            .withheld
            .pop_front_if(|withheld| withheld.end <= self.committed);
        released.map(|withheld| withheld.output)
    }

    pub fn into_withheld(self) -> impl Iterator<Item = T> {
        self.withheld
            .into_iter()
            .map(|withheld| withheld.output)
            .chain(self.unflushed)
    }

    /// How long batches have waited without any commit, in milliseconds.
    pub fn stalled_ms(&self, now: Monotonic) -> u64 {
        self.waiting_since.map_or(0, |since| now.ms_since(since))
    }

    pub fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    pub fn is_congested(&self) -> bool {
        self.uncommitted_bytes > CONGESTION_BYTES || self.uncommitted.len() > PENDING_MAX / 2
    }

    pub fn is_full(&self) -> bool {
        self.uncommitted.len().max(self.withheld.len()) >= PENDING_MAX
            || self.uncommitted_bytes > 8 * CONGESTION_BYTES
    }
}
