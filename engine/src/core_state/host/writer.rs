//! Appends to an internal log, and withholds outputs until the transitions before them are committed.
//!
//! Invariants:
//! 1. Batches are appended in order, at the offsets that their state machine expects.
//! 2. An output is released only after all batches that were appended before it are committed.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use crate::batch_validation::VerifiedBatches;
use crate::context::Context;
use crate::ids::Offset;
use crate::partition::{Replica, Waiter};
use crate::rejection::Rejection;
use crate::state_log::{AppendToken, Batch};
use crate::time::Monotonic;

/// The size of uncommitted batches above which optional writes wait, in bytes.
const BACKLOG_BYTES: usize = 8 << 20;

/// Maximum number of uncommitted batches, and of withheld outputs, at which requests are accepted.
const PENDING_MAX: usize = 4_096;

/// The uncommitted part of a log, with the outputs of type `T` that depend on it.
#[derive(Debug)]
pub(super) struct Writer<T> {
    end: Offset,
    committed: Offset,
    queued: VecDeque<Queued>,
    uncommitted: VecDeque<Uncommitted>,
    uncommitted_bytes: usize,
    /// When the oldest uncommitted batch became the oldest.
    waiting_since: Option<Monotonic>,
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
    token: Option<AppendToken>,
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
            withheld: VecDeque::new(),
        }
    }

    pub fn append(&mut self, batch: Batch, now: Monotonic) {
        let first = self.end;
        let bytes = batch.encoded.len();
        let batches = VerifiedBatches::from_internal(batch.encoded);
        self.end = first.plus(batches.record_count());
        self.uncommitted.push_back(Uncommitted {
            end: self.end,
            bytes,
            token: batch.token,
        });
        self.uncommitted_bytes += bytes;
        self.waiting_since.get_or_insert(now);
        self.queued.push_back(Queued { first, batches });
    }

    pub fn withhold(&mut self, output: T) {
        self.withheld.push_back(Withheld {
            end: self.end,
            output,
        });
    }

    /// Passes the queued batches to the replica.
    ///
    /// # Errors
    /// If the replica refuses a batch. That and all later ones stay queued for the next flush.
    pub fn flush(&mut self, replica: &mut Replica, cx: &mut Context) -> Result<(), Rejection> {
        while let Some(Queued { first, batches }) = self.queued.front() {
            let end = replica.log().end();
            replica.append_as_leader(
                batches.clone(),
                Vec::new(),
                Waiter::StateLog,
                Monotonic(u64::MAX),
                cx,
            )?;
            assert_eq!(*first, end, "the log has another writer");
            self.queued.pop_front();
        }
        Ok(())
    }

    /// Discards the queued batches, and returns their tokens in order.
    pub fn take_back(&mut self) -> Vec<AppendToken> {
        assert!(
            self.withheld.is_empty(),
            "an output depends on a discarded batch"
        );
        let accepted = self.uncommitted.len() - self.queued.len();
        if let Some(oldest) = self.queued.drain(..).next() {
            self.end = oldest.first;
        }
        if accepted == 0 {
            self.waiting_since = None;
        }
        let mut tokens = Vec::new();
        for batch in self.uncommitted.drain(accepted..) {
            self.uncommitted_bytes -= batch.bytes;
            tokens.extend(batch.token);
        }
        tokens
    }

    /// Returns the tokens of the batches that this commit completes, in order.
    pub fn on_committed(&mut self, end: Offset, now: Monotonic) -> Vec<AppendToken> {
        self.committed = self.committed.max(end);
        let mut tokens = Vec::new();
        while let Some(batch) = self.uncommitted.pop_front_if(|batch| batch.end <= end) {
            self.uncommitted_bytes -= batch.bytes;
            tokens.extend(batch.token);
        }
        self.waiting_since = self.uncommitted.front().map(|_| now);
        tokens
    }

    /// The next output whose transitions are committed.
    pub fn release(&mut self) -> Option<T> {
        let released = self
            .withheld
            .pop_front_if(|withheld| withheld.end <= self.committed);
        released.map(|withheld| withheld.output)
    }

    pub fn into_withheld(self) -> impl Iterator<Item = T> {
        self.withheld.into_iter().map(|withheld| withheld.output)
    }

    /// How long batches have waited without any commit, in milliseconds.
    pub fn stalled_ms(&self, now: Monotonic) -> u64 {
        self.waiting_since.map_or(0, |since| now.ms_since(since))
    }

    /// The offsets of the batches that are queued or not committed.
    pub fn uncommitted(&self) -> Range<Offset> {
        self.committed..self.end
    }

    pub fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    pub fn has_backlog(&self) -> bool {
        self.uncommitted_bytes > BACKLOG_BYTES || self.uncommitted.len() > PENDING_MAX / 2
    }

    pub fn is_full(&self) -> bool {
        self.uncommitted.len().max(self.withheld.len()) >= PENDING_MAX
            || self.uncommitted_bytes > 8 * BACKLOG_BYTES
    }
}
