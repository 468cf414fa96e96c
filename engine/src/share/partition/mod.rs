//! The state machine of one retry log, which drives the other directories.

mod gate;
mod snapshot;
mod leasing;
mod requests;
mod inspect;
#[cfg(test)]
mod tests;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use self::snapshot::Snapshot;
use super::changes::draining::Draining;
use super::changes::purge::Purge;
use super::changes::revision::{self, Revision};
use super::changes::{admin, oversized, retention};
use super::delivery::settlement;
use super::failures::isolation::Isolation;
use super::failures::{RESERVATION_SENDER, retries};
use super::source::{Buffers, Lookup, SourceWatch, within};
use super::state::State;
use super::state::outage::Outage;
use super::state::shortage::Shortage;
use super::tables::entry::{CopyRef, Entry, Reason};
use super::tables::journal::read_records;
use super::waiting::delays;
use super::waiting::opening::Opening;
use super::waiting::rewrite::Rewrite;
use super::waiting::spill::Spill;
use super::{
    CallResult, CallToken, Content, Contract, OUTBOX_BATCH_BYTES, Outbox, Redrives, ShareContext,
    ShareSettings, ShareStatus, Stall, Subscription,
};
use crate::disk::DiskLevel;
use crate::ids::{Offset, PartitionId};
use crate::invariants::Checker;
use crate::mutations::{Rule, holds};
use crate::state_log::{Part, Progress, Replayed, StateSize};
use crate::time::Monotonic;

/// Lanes count as being delivered for this long after a chunk was opened, in milliseconds.
const DRAINING_MS: u64 = 10_000;

/// A new leader continues an outage with at most this many failures.
const INHERITED_FAILURES_MAX: usize = 256;

/// The state machine of one retry log.
///
/// A transition takes effect in memory immediately. The caller then calls [`Self::poll`], and withholds
/// each response until all appends up to that point are committed.
pub struct SharePartition {
    state: State,
    buffers: Buffers,
    spill: Spill,
    opening: Opening,
    rewrite: Rewrite,
    revision: Revision,
    purge: Purge,
    watch: SourceWatch,
    /// Whether the last poll could copy failed messages into the retry log.
    may_copy: bool,
    /// The snapshot in progress.
    snapshot: Option<Snapshot>,
    outbox: Outbox,
    redrives: Redrives,
    draining: Draining,
    isolation: Isolation,
    /// The dead letters that the outbox is waiting for.
    outbox_batch: Vec<CopyRef>,
    /// Messages are read ahead until this time.
    demand_until: Monotonic,
    /// When a worker that is no member of the group last fetched or waited for messages.
    memberless_at: Option<Monotonic>,
    /// The message limit of the latest lease request.
    lease_messages: u32,
    /// The longest run that it allowed.
    run_max: u32,
    /// Whether the latest fetch found much less than it asked for.
    is_starved: bool,
    /// Before this time, only a fetch makes the partition read the source.
    looks_ahead_from: Monotonic,
    stall: Option<Stall>,
    next_wake: Option<Monotonic>,
}

/// Omits the buffers, which contain the data of a tenant.
impl core::fmt::Debug for SharePartition {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("SharePartition")
            .field(&self.status())
            .finish()
    }
}

impl SharePartition {
    /// Creates the state of an empty retry log, whose source has `contract`.
    pub fn new(
        log: PartitionId,
        subscription: &Subscription,
        contract: Contract,
        settings: &ShareSettings,
        now: Monotonic,
    ) -> Self {
        let start = subscription.start_offsets.get(log.partition.0 as usize);
        Self {
            state: State::new(start.map_or(0, |start| start.0), contract.into(), settings),
            buffers: Buffers::new(),
            spill: Spill::default(),
            opening: Opening::default(),
            rewrite: Rewrite::default(),
            revision: Revision::default(),
            purge: Purge::START,
            watch: SourceWatch::default(),
            may_copy: true,
            snapshot: None,
            outbox: Outbox::default(),
            redrives: Redrives::default(),
            draining: Draining::default(),
            isolation: Isolation::default(),
            outbox_batch: Vec::new(),
            demand_until: Monotonic(0),
            memberless_at: None,
            lease_messages: 0,
            run_max: 1,
            is_starved: false,
            looks_ahead_from: now,
            stall: None,
            next_wake: None,
        }
    }

    /// Applies the next batch of the retry log.
    ///
    /// # Errors
    /// The reason, if the batch is invalid.
    pub fn replay(&mut self, batch: &Bytes) -> Result<Replayed, String> {
        let mut replayed = Replayed::default();
        let bytes = read_entries(batch, |offset, entry| {
            match &entry {
                Entry::Outbox(entry) => self.outbox.state = entry.state.clone(),
                Entry::Redrive(entry) => self.redrives.apply(entry),
                Entry::SnapshotStart(outbox, redrives) => {
                    self.outbox.state = outbox.clone();
                    self.redrives.state = redrives.clone();
                    replayed.begins_snapshot = true;
                }
                Entry::SnapshotEnd => replayed.ends_snapshot = true,
                _ => {}
            }
            self.state.replay(offset, entry);
        })?;
        Ok(Replayed { bytes, ..replayed })
    }

    /// The offset from which a retry log that ends with `batch` must be replayed.
    ///
    /// # Errors
    /// The reason, if the batch is invalid.
    pub fn replay_start(batch: &Bytes) -> Result<Offset, String> {
        let mut start = Offset::ZERO;
        read_entries(batch, |offset, entry| {
            if let Entry::Progress(progress) = entry {
                start = Offset(progress.snapshot_start.min(offset));
            }
        })?;
        Ok(start)
    }

    /// The lowest offset of the retry log that the latest complete snapshot needs.
    pub fn retained_from(&self) -> Offset {
        Offset(self.state.retained_from)
    }

    /// Decodes one entry of a retry log.
    #[doc(hidden)]
    pub fn decode_for_tests(bytes: &[u8]) -> Result<(), String> {
        Entry::parse(bytes).map(drop)
    }

    /// Ends the replay. `log` is the range of offsets that were replayed, and `has_snapshot` tells whether they
    /// contain a complete snapshot.
    ///
    /// # Errors
    /// The reason, if the replayed state is incomplete.
    pub fn activate(
        &mut self,
        log: Range<Offset>,
        has_snapshot: bool,
        now: Monotonic,
    ) -> Result<(), String> {
        if log.start > Offset::ZERO && !has_snapshot {
            return Err(format!(
                "the retry log starts at offset {} but has no complete snapshot",
                log.start
            ));
        }
        self.state.journal.next_offset = log.end.0;
        if holds(Rule::LeaseSurvivesFailover) {
            // Workers still hold the leases of the previous leader, whose deadlines were on its own clock.
            self.state.restart_leases(now);
        }
        if let Some(since_ms) = self.state.progress.outage_since_ms {
            let retries = self.state.parked.due(Reason::Retry, u64::MAX);
            let failed = Vec::from_iter(
                retries
                    .take(INHERITED_FAILURES_MAX)
                    .map(|(offset, _)| offset),
            );
            self.state.outage.resume(since_ms, failed, now);
        }
        self.watch.inherit(&self.state, now);
        self.next_wake = Some(now);
        Ok(())
    }

    /// Processes the response to a call.
    pub fn on_response(&mut self, token: CallToken, result: CallResult, cx: &mut ShareContext) {
        let state = &mut self.state;
        if token == Outbox::TOKEN {
            if let Some(entry) = self.outbox.on_response(result, cx) {
                let mut published = state
                    .dead_letters
                    .pending
                    .keys()
                    .take(entry.completed as usize);
                if let Some(&sequence) = published.next_back() {
                    state.write(Entry::Published(sequence));
                    state.progress.dead_letter_at_ms = Some(cx.now.wall.0);
                }
                state.write(Entry::Outbox(entry));
                state.end_transition(cx);
            }
        } else if token == Redrives::TOKEN {
            self.redrives.on_response(result, cx);
        } else if token == Redrives::PEER_TOKEN {
            self.redrives.on_peer_response(result, cx);
        } else if token == Draining::TOKEN {
            self.draining.on_response(result, state, cx);
        } else if token == Outage::TOKEN {
            state.outage.on_response(result, cx);
        } else if token == Shortage::TOKEN {
            state.shortage.on_response();
        } else if token.0 as u8 == RESERVATION_SENDER {
            self.isolation.on_response(token, result, cx);
        } else if token == SourceWatch::TOKEN {
            self.watch
                .on_response(result, state, &mut self.buffers.source, cx);
        } else {
            self.buffers.on_response(token, result, state, cx);
        }
    }

    /// Performs a bounded amount of due work, and emits appends for all earlier transitions. Called after
    /// the other methods, at [`Self::next_wake`], when congestion ends, and once a second.
    pub fn poll(&mut self, cx: &mut ShareContext) {
        let state = &mut self.state;
        state.begin_poll(cx);
        self.buffers.decode(state, cx);
        settlement::expire_leases(state, cx);
        self.isolation.poll(state, cx);
        self.revision.advance(state, &mut self.buffers, cx);
        // Invariant 2 of `revision`.
        let has_final_keys = !state.progress.is_rekeying;
        if !cx.is_congested() && has_final_keys {
            let undecided = self.isolation.undecided();
            retries::park_failed(state, &mut self.buffers, undecided, cx);
        }
        if cx.may_reclaim(state.live_bytes()) && has_final_keys {
            let opened_at = self.opening.opened_at;
            let is_draining =
                opened_at.is_some_and(|at| cx.now.monotonic.ms_since(at) < DRAINING_MS);
            self.rewrite
                .advance(is_draining, state, &mut self.buffers.copies, cx);
        }
        let Buffers { source, copies, .. } = &mut self.buffers;
        self.purge.advance(state, cx);
        // The topic's setting has changed.
        if !cx.policy.waits_at_gap || !cx.policy.contract.is_ordered() {
            state.progress.gap = None;
        }
        let has_failures = state.has_failures();
        let stored = state.parked.len() as u64 + state.lanes.messages;
        state.outage.poll(has_failures, stored, cx);
        state.progress.outage_since_ms = state.outage.since_ms();
        if has_final_keys {
            oversized::restore_next(state, source, copies, cx);
            delays::join_keys(state, copies, cx);
        }
        self.may_copy = !cx.is_congested()
            && !state.shortage.stops_copies(cx)
            && !state.exceeds_quota(cx)
            && !state.awaits_quota;
        self.watch.poll(state, source, cx);
        if has_final_keys && !self.watch.needs_voids(state, source) {
            retention::expire(state, source, cx);
        }
        admin::redrive(&mut self.redrives, state, cx);
        self.fill_window(cx);
        self.sweep(cx);
        if self.reads_source(cx) {
            self.draining
                .poll(&mut self.state, &self.buffers.source, cx);
        }
        self.submit_dead_letters(cx);
        // Publishes and reads of the retry log must follow the appends that they depend on.
        self.state.flush(cx);
        self.outbox.poll(cx);
        if self.gate(cx).is_shut() {
            // A claimed worker would get nothing from the other logs for as long as this one is paused.
            self.isolation.cancel();
        }
        self.update_buffers(cx);
        self.stall = self.stall(cx);
        // The opening of the last chunk ends the deferral of a new order.
        self.next_wake = if self.state.has_more_work || revision::is_due(&self.state, cx) {
            Some(cx.now.monotonic)
        } else {
            self.next_timer(cx)
        };
    }

    /// The sizes that determine whether a snapshot is due.
    pub fn size(&self, settings: &ShareSettings, level: DiskLevel) -> StateSize {
        if self.rewrite.needs_snapshot {
            return StateSize {
                live_bytes: 0,
                growth_bytes_min: 0,
            };
        }
        StateSize {
            // A settlement is much smaller in the log than in memory.
            live_bytes: (self.state.memory_bytes() - self.state.recent.memory_bytes / 8 * 7) as u64,
            growth_bytes_min: match level {
                DiskLevel::Normal => settings.snapshot_bytes,
                // The copies that a redrive leaves behind must not use up the reserve.
                DiskLevel::Low | DiskLevel::Full => {
                    settings.snapshot_bytes.min(settings.set_aside_bytes_min)
                }
            },
        }
    }

    /// Emits the appends of one part of a snapshot.
    pub fn write_snapshot(&mut self, part: Part, cx: &mut ShareContext) -> Progress {
        if !cx.may_reclaim(self.state.memory_bytes() as u64) {
            return Progress::Blocked;
        }
        if part == Part::First {
            let entry =
                Entry::SnapshotStart(self.outbox.state.clone(), self.redrives.state.clone());
            let follows_rewrite = self.rewrite.needs_snapshot;
            self.snapshot = Some(Snapshot::start(entry, follows_rewrite, &mut self.state, cx));
        }
        let Some(snapshot) = &mut self.snapshot else {
            return Progress::Failed;
        };
        let progress = snapshot.advance(&mut self.state, cx);
        if progress == Progress::Finished {
            self.rewrite.needs_snapshot &= !snapshot.follows_rewrite;
            self.snapshot = None;
        }
        self.state.flush(cx);
        progress
    }

    /// When [`Self::poll`] is next due.
    pub fn next_wake(&self) -> Option<Monotonic> {
        self.next_wake
    }

    /// The memory in use, including reads in progress, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.state.memory_bytes()
            + self.buffers.memory_bytes()
            + self.outbox.memory_bytes()
            + self.redrives.memory_bytes()
            + self.isolation.memory_bytes()
            + self.draining.memory_bytes()
    }

    /// The part of [`Self::memory_bytes`] that can be released and read again.
    pub fn content_bytes(&self) -> usize {
        self.buffers.content_bytes()
    }

    /// The state of the buffers.
    pub fn content(&self) -> Content {
        let next = self.state.window.ready().next();
        let is_buffered = next.is_some_and(|(offset, _)| {
            matches!(self.buffers.source.lookup(offset), Lookup::Batch(_))
        });
        if self.buffers.awaits_memory() {
            Content::AwaitingMemory
        } else if is_buffered && self.stall.is_none() {
            Content::Ready
        } else if self.buffers.is_loading() {
            Content::Loading
        } else {
            Content::Idle
        }
    }

    /// The memory of the buffers and of the reads in progress, in bytes.
    pub fn buffer_bytes(&self) -> usize {
        self.buffers.memory_bytes()
    }

    /// Whether a read waits for [`ShareContext::may_read`].
    pub fn awaits_turn(&self) -> bool {
        self.buffers.awaits_turn
    }

    /// The position, the lag and the totals.
    pub fn status(&self) -> ShareStatus {
        ShareStatus {
            stall: self.stall,
            waits_for: self
                .draining
                .stalled_by(&self.state)
                .filter(|_| self.stall == Some(Stall::Draining)),
            redrives: self.redrives.progress(),
            not_redriven: self.redrives.not_redriven(),
            ..admin::status(&self.state)
        }
    }

    /// Whether the retry log had room for the copies of failed messages at the last poll.
    pub fn may_copy(&self) -> bool {
        self.may_copy
    }

    /// Whether a failed message at these offsets exists only in the source, which may have removed it.
    pub fn lacks_copy(&self, offsets: &Range<u64>) -> bool {
        let mut failed = self.state.window.failed(false).range(offsets.clone());
        failed.next().is_some()
    }

    /// Whether a message at these offsets has recently failed after the source had removed it.
    pub fn has_lost(&self, offsets: &Range<u64>) -> bool {
        self.state.lost_failures.overlaps(offsets)
    }

    /// Passes the oldest dead letters to the outbox once their copies are loaded.
    fn submit_dead_letters(&mut self, cx: &mut ShareContext) {
        let pending = &self.state.dead_letters.pending;
        let copies = &mut self.buffers.copies;
        let batch = &mut self.outbox_batch;
        let wanted = (!pending.is_empty()).then(|| self.outbox.wanted(cx));
        let Some(counts) = wanted.flatten() else {
            return batch.clear();
        };
        let queue = pending.values().map(|(_, copy)| *copy).take(*counts.end());
        // A batch that grew while it was loading might never be complete.
        let count = match batch.len() {
            0 => within(queue.clone(), OUTBOX_BATCH_BYTES).count(),
            count => count,
        };
        *batch = queue.take(count.max(*counts.start())).collect();
        if batch.iter().all(|copy| copies.get(*copy).is_some()) {
            let messages = Vec::from_iter(batch.drain(..).filter_map(|copy| copies.take(copy)));
            if let Some(entry) = self.outbox.submit(&messages, cx) {
                self.state.write(Entry::Outbox(entry));
            }
        }
    }

    fn next_timer(&self, cx: &ShareContext) -> Option<Monotonic> {
        let state = &self.state;
        let (now, now_ms) = (cx.now.monotonic, cx.now.wall.0);
        let due = state
            .parked
            .next_due_after(now_ms)
            .map(|due_ms| now.plus_ms(due_ms - now_ms));
        let probe = state
            .outage
            .next_probe_at()
            .filter(|probe_at| now < *probe_at);
        let timers = [
            state.window.leases().next().map(|lease| lease.deadline),
            due.into_iter()
                .chain(probe)
                .min()
                .filter(|_| self.has_demand(cx)),
            self.draining
                .next_wake(state)
                .filter(|_| self.reads_source(cx)),
            self.watch.next_wake(state),
            self.outbox.next_wake(),
            self.redrives.next_wake(),
            self.isolation.next_wake(now),
        ];
        let reads = self.buffers.readers().map(|reader| reader.next_wake(now));
        reads.chain(timers).flatten().min()
    }

    /// Panics if an invariant is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        self.state.check_invariants(checker);
    }
}

/// Passes each entry of `batch` to `visit`, and returns the size of the batch without its compression.
fn read_entries(batch: &Bytes, mut visit: impl FnMut(u64, Entry)) -> Result<usize, String> {
    let mut total = 0;
    read_records(
        batch,
        |_| true,
        |offset, bytes| {
            total += bytes.len();
            let entries = Entry::parse(bytes)
                .map_err(|error| format!("invalid entry at offset {offset}: {error}"))?;
            entries.into_iter().for_each(|entry| visit(offset, entry));
            Ok(())
        },
    )?;
    Ok(total.max(batch.len()))
}
