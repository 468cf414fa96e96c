//! Advances the frontier: each new source message enters the window, is parked until its delivery time,
//! or is added to the backlog of its key.
//!
//! Invariants:
//! 1. Under `corelog.order=key`, no message in the window waits behind a parked message or for a key that was held before
//!    the message was read.
//! 2. A message that must wait for its key enters only while the window is less than half full, so hot
//!    keys cannot fill it. It is parked only while three quarters of the state are free.

use alloc::collections::BTreeMap;

use corelog_batch::RecordRef;

use super::Budget;
use super::delays::{self, Delayed};
use super::draining::Draining;
use super::entry::{Backlog, Entry, KeyHash, Phase, Reason, Run};
use super::parked::TOMBSTONE_DUE_MS;
use super::source_batch::SourceBatch;
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use crate::limits::COPY_BYTES_MAX;
use crate::mutations::{Rule, holds};
use crate::share::{Contract, ShareContext, secret_hash};

pub(super) fn key_hash(key: Option<&[u8]>, cx: &ShareContext) -> KeyHash {
    order_of(|| key.map(|key| keyed_hash(key, cx)), cx)
}

/// Like [`key_hash`], given the [`keyed_hash`] of the key.
pub(super) fn order_of(hash: impl FnOnce() -> Option<u64>, cx: &ShareContext) -> KeyHash {
    match cx.policy.contract {
        Contract::PausePartition => KeyHash::PARTITION,
        Contract::PauseKey => hash().map_or(KeyHash::UNORDERED, |hash| KeyHash(hash.max(2))),
        _ => KeyHash::UNORDERED,
    }
}

pub(super) fn keyed_hash(bytes: &[u8], cx: &ShareContext) -> u64 {
    secret_hash(bytes, cx.subscription.secret)
}

pub(super) fn pending_run(key: KeyHash, record: &RecordRef, batch: &SourceBatch) -> Run {
    Run {
        count: 1,
        key,
        message_bytes: record.content_bytes() as u32,
        timestamp_ms: record.timestamp_ms(&batch.header).max(0) as u64,
        is_parked: false,
        phase: Phase::Pending,
    }
}

/// The number of messages that the window can still take.
pub(super) fn window_capacity(state: &State, cx: &ShareContext) -> u64 {
    let messages = state.window.counts().messages;
    if messages > 0 && state.message_memory_bytes() > cx.memory_bytes_max {
        return 0;
    }
    (cx.settings.window_messages_max as u64).saturating_sub(messages)
}

/// Whether the next message of an ordered key may enter the window (invariants 1 and 2).
pub(super) fn key_has_capacity(
    state: &State,
    key: KeyHash,
    offset: u64,
    cx: &ShareContext,
) -> bool {
    let window = &state.window;
    let queued = window.queue(key).count();
    let is_head = queued == 0 && window.outstanding(key).is_none();
    let can_wait = queued < cx.settings.key_queue_max
        && window.counts().messages < cx.settings.window_messages_max as u64 / 2
        && window.memory_bytes() < cx.memory_bytes_max / 2;
    (is_head || can_wait) && !state.is_blocked(key, offset)
}

/// Returns the backlog with one more message.
pub(super) fn extend_backlog(backlog: Option<Backlog>, offset: u64, run: &Run) -> Backlog {
    let timestamp_ms = run.timestamp_ms;
    let old = backlog.unwrap_or(Backlog {
        cursor: offset,
        last: offset,
        count: 0,
        bytes: 0,
        timestamp_ms,
        is_truncated: false,
        first: None,
    });
    Backlog {
        cursor: old.cursor.min(offset),
        last: old.last.max(offset),
        count: old.count + 1,
        bytes: old.bytes + run.bytes(),
        timestamp_ms: if offset < old.cursor {
            timestamp_ms
        } else {
            old.timestamp_ms
        },
        is_truncated: old.is_truncated,
        first: if offset <= old.cursor {
            Some(offset)
        } else {
            old.first
        },
    }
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
        backlogs: BTreeMap::new(),
    };
    while step.capacity(cx) > 0 {
        let frontier = step.state.progress.frontier;
        step.state.progress.frontier = match source.lookup(frontier) {
            Lookup::Batch(batch) => step.admit_batch(batch, frontier, cx),
            Lookup::Gap(end) => end,
            Lookup::Deleted(end) => {
                step.state.expire(frontier..end);
                end
            }
            Lookup::Uncached => break,
        };
        if step.state.progress.frontier == frontier {
            break;
        }
    }
    step.write_run();
    for (key, backlog) in step.backlogs {
        state.write(Entry::Backlog(key, Some(backlog)));
    }
    state.end_transition(cx);
    state.progress.frontier > start
}

/// Accumulates changes, so that a run or a backlog is logged once per transition.
struct Step<'a> {
    state: &'a mut State,
    draining: &'a mut Draining,
    budget: &'a mut Budget,
    records_left: usize,
    run: Option<(u64, Run)>,
    backlogs: BTreeMap<KeyHash, Backlog>,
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
        let is_uniform = !cx.policy.contract.is_ordered() && !batch.has_delays && !batch.has_gaps();
        for (offset, record) in batch.records(first) {
            let capacity = self.capacity(cx);
            if capacity == 0 {
                return offset;
            }
            let mut run = pending_run(key_hash(record.key, cx), &record, batch);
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
            if delayed.bytes() > COPY_BYTES_MAX {
                return false;
            }
            if !self.must_stay_in_source(key, offset, cx) {
                if cx.is_congested || !self.state.admits_copy(delayed.bytes(), cx) {
                    return false;
                }
                self.budget.spend(delayed.bytes());
                delayed.park(key, self.state);
                return true;
            }
        }
        if !key.is_ordered() {
            self.extend_run(offset, run);
            return true;
        }
        self.write_run();
        let backlog = self
            .backlogs
            .get(&key)
            .copied()
            .or_else(|| self.state.backlogs.get(key));
        if backlog.is_none() && key_has_capacity(self.state, key, offset, cx) {
            self.state.write(Entry::Run(offset, run));
        } else if key == KeyHash::PARTITION || !holds(Rule::BacklogBypassed) {
            return false;
        } else if backlog.is_some() || !self.park_tombstone(batch, offset, key, cx) {
            self.backlogs
                .insert(key, extend_backlog(backlog, offset, &run));
        }
        true
    }

    /// Whether a message must join the backlog of its key instead of being parked (invariant 2).
    fn must_stay_in_source(&self, key: KeyHash, offset: u64, cx: &ShareContext) -> bool {
        key != KeyHash::PARTITION
            && self.state.is_blocked(key, offset)
            && delays::is_short_of_room(self.state, cx)
    }

    /// Copies a tombstone that directly follows a parked message, and returns whether it did. In a backlog, it would
    /// keep all later tombstones in the source for as long as its key is paused.
    fn park_tombstone(
        &mut self,
        batch: &SourceBatch,
        offset: u64,
        key: KeyHash,
        cx: &ShareContext,
    ) -> bool {
        if self.state.parked.blocks(key, offset)
            && !cx.is_congested
            && !cx.is_over_quota
            && cx.is_source_compacted()
            && !self.must_stay_in_source(key, offset, cx)
            && holds(Rule::TombstoneDelivered)
            && let Some(message) = batch.messages(offset).next()
            && message.value.is_none()
            && message.bytes() <= COPY_BYTES_MAX
        {
            self.budget.spend(message.bytes());
            let is_marked = holds(Rule::CopiedTombstoneKept);
            let due_ms = if is_marked { TOMBSTONE_DUE_MS } else { 0 };
            self.state
                .write(Entry::Parked(key, Reason::Delayed, due_ms, message));
            return true;
        }
        false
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
