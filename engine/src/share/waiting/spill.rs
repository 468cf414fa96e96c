//! Moves messages that wait for their key from the window into lanes.
//!
//! A *sweep* visits the pending messages in offset order, so it reads the source at most once. It runs for three reasons:
//!
//! - A key is *stopped* by a failed or delayed message, or held for another partition. Its messages must outlive the retention.
//! - The source has deleted a pending message, which now exists only in the buffers.
//! - The pending messages fill the buffers or the window, and there is a [`Demand`] for other keys. The sweep then moves the
//!   long queues, so that the frontier advances. Short queues usually drain by themselves, and their chunks would be
//!   expensive to read, so they are moved only if they keep workers idle.
//!
//! Only one sweep in each interval moves all messages of stopped keys. The others leave recent short queues, which become larger
//! chunks if they wait.
//!
//! A group that keeps up has none of these reasons, and copies nothing.
//!
//! Invariant 1: a message leaves the window in the same append that stores its copy.

use alloc::vec::Vec;

use corelog_batch::headers;

use crate::limits::COPY_BYTES_MAX;
use crate::mutations::{Rule, holds};
use crate::share::source::{Lookup, SourceCache, capacity_bytes};
use crate::share::state::State;
use crate::share::tables::entry::{Entry, KeyHash, Reason};
use crate::share::tables::parked::TOMBSTONE_DUE_MS;
use crate::share::{Message, ShareContext};
use crate::time::Monotonic;

/// The interval between sweeps, unless workers are waiting and another sweep may help, in milliseconds.
const INTERVAL_MS: u64 = 1_000;

/// How long the oldest pending message may hold up the frontier before short queues are moved, in milliseconds.
const PATIENCE_MS: u64 = 10_000;

/// Short queues are moved after [`INTERVAL_MS`] if at most this many messages are pending, or at most one in this many.
const FEW_MESSAGES: u64 = 256;
const SPARSE_RATIO: u64 = 16;

/// A queue is old if it begins in the first of this many parts of the pending offsets.
const OLD_PART: u64 = 8;

/// The most messages of a key that are examined for one chunk.
const EXAMINED_MAX: usize = 1_024;

/// The chunks of a compressed source are at most this many times as large as others.
const CHUNK_FACTOR_MAX: usize = 4;

/// Why the frontier should pass the keys that fill the buffers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Demand {
    #[default]
    None,
    /// A few keys keep the workers busy, and quiet ones may wait behind them. One sweep in each interval suffices.
    Fairness,
    IdleWorkers,
}

#[derive(Debug, Default)]
pub struct Spill {
    pub demand: Demand,
    sweep: Option<Sweep>,
    /// The frontier at which the latest sweep began, if it has moved nothing.
    futile_at: Option<u64>,
    /// From this time, the next sweep moves all messages of stopped keys.
    next_complete: Monotonic,
    obstacle: Option<Obstacle>,
}

/// The state of a frontier that has lacked room within the last [`INTERVAL_MS`].
#[derive(Clone, Copy, Debug)]
struct Obstacle {
    /// When it first and last lacked room. Each settlement of a slow key makes a little.
    since: Monotonic,
    until: Monotonic,
    /// The oldest pending message, and since when it has been that.
    oldest: u64,
    oldest_since: Monotonic,
}

#[derive(Debug)]
struct Sweep {
    /// The next offset to visit.
    cursor: u64,
    end: u64,
    /// Whether the frontier waits for room.
    makes_room: bool,
    /// Below this offset, short queues are moved too.
    all_below: u64,
    /// The same for the keys that are stopped, and for those that have a lane.
    stopped_below: u64,
    laned_below: u64,
}

impl Spill {
    /// The source offset whose content the sweep needs next.
    pub fn position(&self, state: &State, cx: &ShareContext) -> Option<u64> {
        let sweep = self.sweep.as_ref().filter(|_| state.admits_chunks(cx))?;
        state.window.next_queued(sweep.cursor)
    }

    /// Whether the source may be read at `offset`. Otherwise the content of pending messages would be evicted, and read again.
    pub fn allows_read(
        &self,
        offset: u64,
        state: &State,
        source: &SourceCache,
        cx: &ShareContext,
    ) -> bool {
        // No sweep can make room if the disk or the quota is full, or if a message is too large to be copied.
        let is_stuck = !state.admits_chunks(cx) || self.obstructed_ms(cx) >= 2 * PATIENCE_MS;
        !fills_buffers(offset, state, source, cx)
            || (is_stuck && self.demand == Demand::IdleWorkers)
    }

    /// How long the same message has held up the frontier, in milliseconds.
    fn obstructed_ms(&self, cx: &ShareContext) -> u64 {
        let since = self.obstacle.map(|obstacle| obstacle.oldest_since);
        since.map_or(0, |since| cx.now.monotonic.ms_since(since))
    }

    /// Starts or continues a sweep.
    pub fn advance(&mut self, state: &mut State, source: &SourceCache, cx: &mut ShareContext) {
        let Some(oldest) = state.window.next_queued(0) else {
            self.sweep = None;
            self.obstacle = None;
            state.swept_stops = state.stops;
            return;
        };
        let is_full = state.window_capacity(cx) == 0
            || fills_buffers(state.progress.frontier, state, source, cx);
        let now = cx.now.monotonic;
        if is_full {
            let obstacle = self.obstacle.get_or_insert(Obstacle {
                since: now,
                until: now,
                oldest,
                oldest_since: now,
            });
            obstacle.until = now;
            if obstacle.oldest != oldest {
                obstacle.oldest = oldest;
                obstacle.oldest_since = now;
            }
        } else {
            self.obstacle
                .take_if(|obstacle| now.ms_since(obstacle.until) >= INTERVAL_MS);
        }
        if cx.is_congested() || !state.admits_chunks(cx) || state.progress.is_purging {
            return;
        }
        if self.sweep.is_none() {
            self.start_if_due(oldest, is_full, state, source, cx);
        }
        let pending = state.window.counts.queued;
        state.begin_work(cx);

        while let Some(sweep) = &mut self.sweep
            && state.has_budget()
            && state.admits_chunks(cx)
        {
            let next = state.window.next_queued(sweep.cursor);
            match next.filter(|offset| *offset < sweep.end) {
                Some(offset) if sweep.visit(offset, state, source, cx) => {}
                Some(_) => break,
                None => self.sweep = None,
            }
            state.has_more_work = true;
        }
        if state.window.counts.queued < pending {
            self.futile_at = None;
        }
    }

    fn start_if_due(
        &mut self,
        oldest: u64,
        is_full: bool,
        state: &mut State,
        source: &SourceCache,
        cx: &ShareContext,
    ) {
        let now = cx.now.monotonic;
        let frontier = state.progress.frontier;
        let is_lasting = self
            .obstacle
            .is_some_and(|obstacle| now.ms_since(obstacle.since) >= INTERVAL_MS);
        let has_idle_workers = is_full && self.demand == Demand::IdleWorkers;
        let makes_room =
            has_idle_workers || (is_full && is_lasting && self.demand == Demand::Fairness);
        // Nothing but a sweep makes room behind a dead letter, however fast its key is written.
        let blocker = state
            .parked
            .first_of(state.window.get(oldest).unwrap_or_default().key);
        let is_paused = blocker
            .and_then(|first| state.parked.get(first))
            .is_some_and(|row| !row.reason.has_copy());
        let is_urgent = has_idle_workers || (is_full && is_paused);
        let is_complete = now >= self.next_complete;
        let is_due = is_complete || (is_urgent && self.futile_at != Some(frontier));
        if !is_due || !(makes_room || state.has_stopped_messages() || oldest < source.log_start) {
            return;
        }
        let pending = state.window.counts.queued;
        let are_few = pending <= FEW_MESSAGES.max(frontier.saturating_sub(oldest) / SPARSE_RATIO);
        let is_overdue =
            has_idle_workers && ((are_few && is_lasting) || self.obstructed_ms(cx) >= PATIENCE_MS);
        if is_complete {
            state.swept_stops = state.stops;
            self.next_complete = now.plus_ms(INTERVAL_MS);
        }
        self.futile_at = Some(frontier);
        let old_end = oldest + frontier.saturating_sub(oldest) / OLD_PART + 1;
        self.sweep = Some(Sweep {
            cursor: oldest,
            end: frontier,
            makes_room,
            stopped_below: if is_complete { frontier } else { old_end },
            laned_below: old_end,
            all_below: if is_overdue {
                oldest.midpoint(frontier) + 1
            } else {
                0
            },
        });
    }
}

impl Sweep {
    /// Passes the pending message at `offset`, or moves it and its successors. Returns `false` if it must be read first.
    fn visit(
        &mut self,
        offset: u64,
        state: &mut State,
        source: &SourceCache,
        cx: &mut ShareContext,
    ) -> bool {
        self.cursor = offset;
        let key = state.window.get(offset).unwrap_or_default().key;
        if self.must_move(offset, key, state, source, cx) && holds(Rule::WaitingMessagesCopied) {
            if matches!(source.lookup(offset), Lookup::Uncached) {
                return false;
            }
            // A message that the source has removed is left to `retention`.
            if let Some(message) = source.message(offset) {
                move_queue(message, key, state, source, cx);
            }
        }
        state.spend_row(0);
        self.cursor = offset + 1;
        true
    }

    fn must_move(
        &self,
        offset: u64,
        key: KeyHash,
        state: &State,
        source: &SourceCache,
        cx: &ShareContext,
    ) -> bool {
        let is_stopped = state.is_stopped(key, offset);
        if offset < source.log_start || (is_stopped && offset < self.stopped_below) {
            return true;
        }
        if !(self.makes_room || is_stopped) || state.window.is_ready(offset) {
            return false;
        }
        // The queue is measured once: at its first message, or at the second if the first is ready.
        let mut front = state.window.queue(key, 0).take(2);
        offset < self.all_below
            || (offset < self.laned_below && state.lanes.get(key).is_some())
            || (front.any(|first| first == offset) && is_long(key, state, cx))
    }
}

/// Whether the source from the oldest pending message up to `end` takes the part of the buffers that it may have.
fn fills_buffers(end: u64, state: &State, source: &SourceCache, cx: &ShareContext) -> bool {
    state.window.next_queued(0).is_some_and(|oldest| {
        source.estimate_bytes(end.saturating_sub(oldest)) > capacity_bytes(state, cx) / 8 * 3
    })
}

/// Whether the pending messages of `key` would make a chunk that is not small.
fn is_long(key: KeyHash, state: &State, cx: &ShareContext) -> bool {
    let mut bytes = 0;
    let mut rows = state
        .window
        .queue(key, 0)
        .filter_map(|offset| state.window.get(offset));
    rows.any(|row| {
        bytes += row.bytes as usize + size_of::<Message>();
        bytes >= cx.settings.small_chunk_bytes()
    })
}

/// Moves `first` out of the window, together with as many of its buffered successors as fit into a chunk.
fn move_queue(
    first: Message,
    key: KeyHash,
    state: &mut State,
    source: &SourceCache,
    cx: &mut ShareContext,
) {
    let offset = first.offset.0;
    let mut bytes = first.bytes();
    if bytes > COPY_BYTES_MAX {
        return;
    }
    if let Some((reason, due_ms)) = own_row(&first, cx) {
        state.write(Entry::Parked(key, reason, due_ms, first));
        state.write_removal(offset);
        state.spend(bytes);
    } else {
        let bytes_max = chunk_bytes_max(offset, state, source, cx);
        let mut messages = Vec::from([first]);
        let successors = state.window.queue(key, offset + 1).take(EXAMINED_MAX);
        for message in successors.map_while(|later| source.message(later)) {
            if bytes + message.bytes() > bytes_max {
                break;
            }
            if own_row(&message, cx).is_none() {
                bytes += message.bytes();
                messages.push(message);
            }
        }
        let offsets = messages.iter().map(|message| message.offset.0).collect();
        state.begin_chunk(&messages, cx);
        state.write_chunk(key, messages);
        state.write(Entry::Removed(offsets));
    }

    state.end_transition(cx);
}

/// The size limit of a chunk that starts at `offset`. Each read has a fixed cost, so messages that compress well get larger chunks.
fn chunk_bytes_max(offset: u64, state: &State, source: &SourceCache, cx: &ShareContext) -> usize {
    let ratio = match source.lookup(offset) {
        Lookup::Batch(batch) => batch.compression_ratio().min(CHUNK_FACTOR_MAX),
        _ => 1,
    };
    let bytes = cx.settings.chunk_bytes;
    (bytes * ratio)
        .min(capacity_bytes(state, cx) / 16)
        .max(bytes)
}

/// The reason and the due time with which a message is parked, if the index of the lanes is too coarse for it.
fn own_row(message: &Message, cx: &ShareContext) -> Option<(Reason, u64)> {
    if message.value.is_none() && cx.is_source_compacted() && holds(Rule::CopiedTombstoneKept) {
        // Compaction may now remove the tombstone, so a reset must be able to find and keep its copy.
        return Some((Reason::Delayed, TOMBSTONE_DUE_MS));
    }
    has_large_payload(message).then_some((Reason::Waiting, 0))
}

/// Whether a message must be parked instead of stored in a chunk, because a payload is pinned by the offset of its message.
pub fn has_large_payload(message: &Message) -> bool {
    headers::last(message.headers.refs(), headers::OBJECT).is_some() && holds(Rule::LanePinsPayload)
}
