//! Advances the frontier: each new source message enters the window, or is stored until its delivery time.

use corelog_batch::RecordRef;

use super::Budget;
use super::delays::{self, Delayed};
use super::draining::Draining;
use super::entry::{Entry, KeyHash, Order, Phase, Run};
use super::source_batch::SourceBatch;
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use crate::share::{ShareContext, secret_hash};

pub(super) fn key_hash(key: Option<&[u8]>, state: &State, cx: &ShareContext) -> KeyHash {
    order_of(|| key.map(|key| keyed_hash(key, cx)), state)
}

/// Like [`key_hash`], given the [`keyed_hash`] of the key.
pub(super) fn order_of(hash: impl FnOnce() -> Option<u64>, state: &State) -> KeyHash {
    match state.progress.order {
        Order::Partition => KeyHash::PARTITION,
        Order::Key => hash().map_or(KeyHash::UNORDERED, |hash| KeyHash(hash.max(2))),
        Order::Unordered => KeyHash::UNORDERED,
    }
}

pub(super) fn keyed_hash(bytes: &[u8], cx: &ShareContext) -> u64 {
    secret_hash(bytes, cx.subscription.secret)
}

fn pending_run(key: KeyHash, record: &RecordRef, batch: &SourceBatch) -> Run {
    Run {
        count: 1,
        key,
        message_bytes: record.content_bytes() as u32,
        timestamp_ms: record.timestamp_ms(&batch.header).max(0) as u64,
        is_parked: false,
        is_delayed: false,
        phase: Phase::Pending,
    }
}

/// The number of messages that the window can still take.
pub(super) fn window_capacity(state: &State, cx: &ShareContext) -> u64 {
    let window = &state.window;
    let counts = window.counts();
    // Messages that only wait for their key must leave memory for the copies of failed ones.
    let has_queues = window.pending_count() as u64 > counts.ready;
    let is_short_of_memory = state.message_memory_bytes() > cx.memory_bytes_max
        || (has_queues && window.memory_bytes() > cx.memory_bytes_max / 2);
    if counts.messages > 0 && is_short_of_memory {
        return 0;
    }
    (cx.settings.window_messages_max as u64).saturating_sub(counts.messages)
}

/// Performs one transition, and returns whether the frontier moved.
pub(super) fn advance(
    state: &mut State,
    source: &SourceCache,
    draining: &mut Draining,
    budget: &mut Budget,
    cx: &mut ShareContext,
) -> bool {
    let start = state.progress.frontier;
    let mut step = Step {
        state,
        draining,
        budget,
        records_left: cx.settings.scan_records,
        run: None,
    };
    while step.capacity(cx) > 0 {
        let frontier = step.state.progress.frontier;
        step.state.progress.frontier = match source.lookup(frontier) {
            Lookup::Batch(batch) => step.admit_batch(batch, frontier, cx),
            Lookup::Gap(end) => end,
            // `retention::expire` passes deleted offsets.
            Lookup::Deleted(_) | Lookup::Uncached => break,
        };
        if step.state.progress.frontier == frontier {
            break;
        }
    }
    step.write_run();
    state.end_transition(cx);
    state.progress.frontier > start
}

/// Accumulates changes, so that a run is logged once per transition.
struct Step<'a> {
    state: &'a mut State,
    draining: &'a mut Draining,
    budget: &'a mut Budget,
    records_left: usize,
    run: Option<(u64, Run)>,
}

impl Step<'_> {
    fn capacity(&self, cx: &ShareContext) -> u64 {
        if self.records_left == 0 || self.state.is_full(cx) || self.state.is_batch_full(cx) {
            return 0;
        }
        let unwritten = self.run.as_ref().map_or(0, |(_, run)| run.count);
        window_capacity(self.state, cx).saturating_sub(unwritten.into())
    }

    /// Returns the new frontier.
    fn admit_batch(&mut self, batch: &SourceBatch, first: u64, cx: &ShareContext) -> u64 {
        let is_unordered = self.state.progress.order == Order::Unordered;
        let is_uniform = is_unordered && !batch.has_delays && !batch.has_gaps();
        for (offset, record) in batch.records(first) {
            let capacity = self.capacity(cx);
            if capacity == 0 {
                return offset;
            }
            if batch.has_delays && self.state.take_canceled(offset) {
                continue;
            }
            let mut run = pending_run(key_hash(record.key, self.state, cx), &record, batch);
            if is_uniform {
                run.count = capacity.min(batch.end() - offset) as u32;
                run.message_bytes = batch.record_bytes() as u32;
            }
            let count = run.count;
            let end = run.end(offset);
            delays::list_blocker(offset, run.key, record.key, self.state, cx);
            if !self
                .draining
                .admit(offset, run.key, record.key, self.state, cx)
                || !self.admit(batch, offset, run, cx)
            {
                return offset;
            }
            self.records_left = self.records_left.saturating_sub(count as usize);
            self.budget.spend_row(record.key.map_or(0, <[u8]>::len));
            if is_uniform {
                return end;
            }
        }
        batch.end()
    }

    /// Returns `false` if the frontier must stop before the message.
    fn admit(&mut self, batch: &SourceBatch, offset: u64, run: Run, cx: &ShareContext) -> bool {
        let key = run.key;
        if key.is_ordered() && self.state.parked.is_tombstone(offset) {
            // A reset has kept its copy.
            return true;
        }
        if let Some(delayed) = Delayed::find(batch, offset, cx) {
            let bytes = delayed.bytes();
            let is_stored = delayed.store(key, self.state, cx);
            if is_stored {
                self.budget.spend(bytes);
            }
            return is_stored;
        }
        if key.is_ordered() {
            self.write_run();
            self.state.write(Entry::Run(offset, run));
        } else {
            self.extend_run(offset, run);
        }
        true
    }

    fn extend_run(&mut self, offset: u64, next: Run) {
        if let Some((first, run)) = &mut self.run
            && run.end(*first) == offset
            // A run has one timestamp, from which the age of the lag is computed.
            && run.timestamp_ms.abs_diff(next.timestamp_ms) < 1_000
        {
            let bytes = run.bytes() + next.bytes();
            run.count += next.count;
            run.message_bytes = (bytes / u64::from(run.count)) as u32;
        } else {
            self.write_run();
            self.run = Some((offset, next));
        }
    }

    fn write_run(&mut self) {
        if let Some((first, run)) = self.run.take() {
            self.state.write(Entry::Run(first, run));
        }
    }
}
