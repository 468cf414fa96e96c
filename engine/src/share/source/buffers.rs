//! Decides which message content to read and to keep in memory.
//!
//! Invariant 1: content that the next step needs is evicted only by the core's limit on all content, so a
//! small memory limit reduces throughput but does not stop delivery.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::cache::SourceCache;
use super::copies::{Copies, copy_memory_bytes, within};
use super::loader::SourceLoader;
use super::reads::Reader;
use crate::metadata::Isolation;
use crate::share::state::State;
use crate::share::tables::entry::{Chunk, CopyRef, Reason};
use crate::share::{CallResult, CallToken, ShareContext, SubscriptionKind};
use crate::time::Monotonic;

const READ_BYTES_MIN: usize = 4 << 10;

/// The delay before content that exceeded its limit is read again, in milliseconds.
const RELEASED_BACKOFF_MS: u64 = 1_000;

/// The interval between checks for obsolete copies while lanes wait for room, in milliseconds.
const TRIM_INTERVAL_MS: u64 = 200;

/// The copies behind a retry stay in the buffers if it is due within this many milliseconds.
const RETRY_SOON_MS: u64 = 2_000;

/// A waiting message is read again together with this many of its successors.
const SUCCESSORS_MAX: usize = 64;

/// Copies are loaded when one of the next `COPIES_LOW` of a queue is uncached, up to `COPIES_HIGH`.
const COPIES_LOW: usize = 16;
const COPIES_HIGH: usize = 1_024;

/// The content that is needed in addition to that of failed messages.
pub struct Needs {
    /// Whether workers are fetching.
    pub has_demand: bool,
    /// Whether they soon will, because they fetch from other partitions.
    pub expects_demand: bool,
    /// The frontier, if it is to advance.
    pub frontier: Option<u64>,
    /// Whether there is room for the next read from the frontier.
    pub has_room: bool,
    /// A message that is about to be moved to its lane, or to be rekeyed.
    pub spilled: Option<u64>,
    /// A leased message that is about to be copied.
    pub leased: Option<u64>,
    pub copies: Vec<CopyRef>,
    pub chunks: Vec<Chunk>,
}

#[derive(Debug)]
pub struct Buffers {
    pub source: SourceCache,
    pub copies: Copies,
    /// For failed or leased messages, ready messages, the sweep and the frontier.
    loaders: [SourceLoader; 4],
    /// The level with which `source` was read.
    isolation: Isolation,
    /// When the content last exceeded its limit, until it is read again.
    released_at: Option<Monotonic>,
    /// When obsolete copies were last dropped.
    trimmed_at: Monotonic,
    /// Whether a read waits for [`ShareContext::may_read`].
    pub awaits_turn: bool,
    /// The source offset that must be read to tell whether a copy is that of an aborted record.
    pub doubted: Option<u64>,
}

/// The memory that is available for content, in bytes.
pub fn capacity_bytes(state: &State, cx: &ShareContext) -> usize {
    // A large state must not leave the messages that would shrink it without buffers.
    let free_bytes = cx.memory_bytes_max.saturating_sub(state.memory_bytes());
    free_bytes
        .max(cx.memory_bytes_max / 8)
        .min(cx.settings.buffer_bytes)
}

fn read_bytes(capacity_bytes: usize, cx: &ShareContext) -> usize {
    (capacity_bytes / 8)
        .max(READ_BYTES_MIN)
        .min(cx.settings.read_bytes)
}

impl Buffers {
    pub fn new() -> Self {
        Self {
            source: SourceCache::default(),
            copies: Copies::default(),
            loaders: [1, 2, 3, 4].map(SourceLoader::new),
            released_at: None,
            trimmed_at: Monotonic(0),
            awaits_turn: false,
            doubted: None,
            isolation: Isolation::default(),
        }
    }

    pub fn memory_bytes(&self) -> usize {
        let loading: usize = self.loaders.iter().map(SourceLoader::memory_bytes).sum();
        loading + self.source.memory_bytes() + self.copies.memory_bytes()
    }

    /// Like [`Self::memory_bytes`], without the estimates for reads in progress.
    pub fn content_bytes(&self) -> usize {
        self.memory_bytes() - self.readers().map(Reader::memory_bytes).sum::<usize>()
    }

    pub fn is_loading(&self) -> bool {
        self.copies.is_reading() || self.loaders.iter().any(SourceLoader::is_busy)
    }

    /// Whether source content at these offsets is buffered or may be arriving.
    pub fn may_contain(&self, offsets: &core::ops::Range<u64>) -> bool {
        let mut loading = self.loaders.iter().filter_map(SourceLoader::offset);
        self.source.overlaps(offsets) || loading.any(|offset| offset < offsets.end)
    }

    pub fn awaits_memory(&self) -> bool {
        self.released_at.is_some()
    }

    pub fn readers(&self) -> impl Iterator<Item = &Reader> {
        self.loaders
            .iter()
            .map(|loader| &loader.reader)
            .chain(&self.copies.readers)
    }

    /// Drops the source content if the group's isolation level has changed.
    pub fn follow_isolation(&mut self, cx: &ShareContext) {
        if self.isolation != cx.policy.isolation {
            self.isolation = cx.policy.isolation;
            self.source.release_below(u64::MAX);
            for loader in &mut self.loaders {
                loader.discard();
                loader.reader.set_isolation(self.isolation);
            }
        }
    }

    pub fn on_response(
        &mut self,
        token: CallToken,
        result: CallResult,
        state: &State,
        cx: &ShareContext,
    ) {
        match self
            .loaders
            .iter_mut()
            .find(|loader| loader.reader.owns(token))
        {
            Some(loader) => loader.on_response(result, &mut self.source, cx),
            None => self.copies.on_response(token, result, &state.parked, cx),
        }
    }

    pub fn decode(&mut self, state: &mut State, cx: &ShareContext) {
        state.begin_work(cx);

        let bytes_max = (capacity_bytes(state, cx) / 8).max(2 * READ_BYTES_MIN);
        for loader in &mut self.loaders {
            loader.decode(&mut self.source, bytes_max, state, cx);
        }
    }

    /// Releases content that is not needed, and starts reads.
    pub fn update(&mut self, needs: &Needs, state: &State, cx: &mut ShareContext) {
        let now = cx.now.monotonic;
        self.awaits_turn = false;
        if self.content_bytes() > cx.content_bytes_max {
            self.loaders.iter_mut().for_each(SourceLoader::discard);
            self.source.release_below(u64::MAX);
            self.copies.retain(|_, _| false);
            self.released_at = Some(now);
        }
        let is_limited = cx.content_bytes_max < usize::MAX;
        let may_fit = |at| now.ms_since(at) >= RELEASED_BACKOFF_MS;
        self.released_at.take_if(|at| !is_limited || may_fit(*at));
        if self.awaits_memory() {
            return;
        }
        // A leased message can still fail after the last fetch, and the source may have removed it by then.
        let is_idle = !needs.has_demand
            && !needs.expects_demand
            && state.window.counts.leased == 0
            && needs.frontier.or(needs.spilled).is_none()
            && !(state.has_stopped_messages() && state.admits_chunks(cx));
        let capacity = capacity_bytes(state, cx);
        let kept_bytes = if is_idle { 0 } else { capacity };
        let has_lanes = state.lane_bytes() > 0;
        let copy_bytes = kept_bytes / if has_lanes { 2 } else { 4 };
        // The source also keeps its leased messages while there is room, because a failure returns them.
        let used_bytes = self.copies.memory_bytes().max(kept_bytes / 4);
        let source_bytes = kept_bytes - copy_bytes.min(used_bytes);
        self.update_source(needs, capacity, source_bytes, state, cx);
        self.update_copies(needs, capacity, copy_bytes, state, cx);
    }

    fn update_source(
        &mut self,
        needs: &Needs,
        capacity: usize,
        kept_bytes: usize,
        state: &State,
        cx: &mut ShareContext,
    ) {
        let window = &state.window;
        let source = &mut self.source;
        let read_bytes = read_bytes(capacity, cx);
        let failed = window.failed(false).keys().next().copied().or(needs.leased);
        let omitted = self
            .copies
            .next_omitted(&state.parked, cx.now.wall.0)
            .map(|(offset, _)| offset);
        let ready = if needs.has_demand {
            (self.doubted.or(omitted)).or_else(|| window.ready().next().map(|(first, _)| first))
        } else {
            None
        };
        let ahead = match needs.frontier {
            Some(frontier) if capacity >= 8 * read_bytes => source.extent_end(frontier),
            _ => None,
        };

        // Other kinds never advance the frontier. What they kept above it would hold its payloads forever.
        let unread = match cx.subscription.kind {
            SubscriptionKind::Share => state.progress.frontier,
            SubscriptionKind::Shadow | SubscriptionKind::Consumer => u64::MAX,
        };
        let first_run = window.unparked().next().map_or(unread, |(first, _)| first);
        source.release_below(
            [needs.spilled, ready]
                .into_iter()
                .flatten()
                .fold(first_run, u64::min),
        );
        source.trim(
            kept_bytes,
            &[failed, ready, needs.spilled, needs.frontier, ahead],
            window,
        );

        // Only a large batch fills the cache this far. The next one waits until its messages are leased.
        let is_overfull = source.memory_bytes() > cx.settings.buffer_bytes;
        let next = if !needs.has_room {
            None
        } else if !is_overfull {
            ahead.or(needs.frontier)
        } else if ready.is_none() {
            needs.frontier
        } else {
            None
        };

        // Messages that are read again may be far apart.
        let reread_bytes = read_bytes.div_ceil(4);
        // The others release memory or must meet a deadline, so they do not wait for a turn.
        let reads = [
            (failed, reread_bytes, false),
            (ready, reread_bytes, true),
            (needs.spilled, read_bytes, false),
            (next, read_bytes, true),
        ];
        for (loader, (offset, bytes_max, needs_turn)) in self.loaders.iter_mut().zip(reads) {
            let offset = offset.filter(|offset| source.needs_read(*offset));
            if needs_turn
                && !cx.may_read
                && offset.is_some_and(|offset| loader.would_fill(offset, cx))
            {
                self.awaits_turn = true;
            } else {
                loader.load(offset, source.stored_bytes(bytes_max), cx);
            }
        }
    }

    fn update_copies(
        &mut self,
        needs: &Needs,
        capacity: usize,
        kept_bytes: usize,
        state: &State,
        cx: &mut ShareContext,
    ) {
        let parked = &state.parked;
        let now_ms = cx.now.wall.0;
        let copies = &mut self.copies;
        if copies.is_reading() {
            return;
        }
        let needed = |count: usize| {
            let bytes_max = capacity / 16;
            let failed = state
                .window
                .failed(true)
                .keys()
                .take(count)
                .filter_map(|offset| parked.get(*offset));
            let mut needed = needs.copies.clone();
            needed.extend(within(failed.map(|row| row.copy), bytes_max));
            if needs.has_demand {
                let exempt = state.exempt_retries(now_ms).take(count);
                needed.extend(within(exempt.map(|(_, row)| row.copy), bytes_max));
                for reason in [Reason::Redriven, Reason::Retry, Reason::Delayed] {
                    needed.extend(within(
                        parked
                            .due(reason, now_ms)
                            .take(count)
                            .map(|(_, row)| row.copy),
                        bytes_max,
                    ));
                }
                needed.extend(within(
                    parked.waiting().take(count).map(|(_, row)| row.copy),
                    bytes_max,
                ));
            }
            needed
        };
        let now = cx.now.monotonic;
        // A key that fails leaves the rest of its chunk behind, which takes the room of other lanes.
        let may_block_lanes = !state.lanes.requests.is_empty()
            && copies.bytes >= capacity / 8 * 3
            && now.ms_since(self.trimmed_at) >= TRIM_INTERVAL_MS;
        if copies.bytes > kept_bytes || may_block_lanes {
            self.trimmed_at = now;
            let in_chunks = needs.chunks.iter().flat_map(|chunk| chunk.copies());
            let all = needed(COPIES_HIGH).into_iter().chain(in_chunks);
            let log_offsets = BTreeSet::from_iter(all.map(|copy| copy.log_offset));
            copies.retain(|log_offset, message| {
                log_offsets.contains(&log_offset)
                    || is_open(message.offset.0, log_offset, state, now_ms)
            });
            if copies.bytes > kept_bytes {
                copies.retain(|log_offset, _| log_offsets.contains(&log_offset));
            }
        }
        let is_low = needed(COPIES_LOW)
            .iter()
            .any(|copy| copies.get(*copy).is_none());
        let mut missing = Vec::new();
        if is_low {
            missing = needed(COPIES_HIGH);
            // The successors are in the same batch, which would otherwise be read for each of them.
            let heads = parked.waiting().take(COPIES_HIGH);
            let uncached =
                heads.filter(|(_, head)| needs.has_demand && copies.get(head.copy).is_none());
            let successors = uncached
                .flat_map(|(offset, head)| parked.queue(head.key, offset + 1).take(SUCCESSORS_MAX))
                .filter_map(|offset| parked.get(offset))
                .filter(|row| row.reason == Reason::Waiting);
            let room = kept_bytes.saturating_sub(copies.bytes);
            // A copy that does not fit would be dropped and read again without end.
            let fitting = within(successors.map(|row| row.copy), room / 2);
            missing.extend(fitting.take_while(|copy| copy_memory_bytes(*copy) <= room / 2));
        }
        copies.load(&missing, &needs.chunks, read_bytes(capacity, cx), cx);
    }
}

/// Whether the copy at `log_offset` is that of the message at `offset`, whose key is being delivered, or soon will be.
fn is_open(offset: u64, log_offset: u64, state: &State, now_ms: u64) -> bool {
    let parked = &state.parked;
    let is_retried_soon = |key| {
        let first = parked.first_of(key).and_then(|first| parked.get(first));
        first.is_some_and(|row| row.reason == Reason::Retry && row.due_ms <= now_ms + RETRY_SOON_MS)
    };
    parked.get(offset).is_some_and(|row| {
        let is_flowing = row.reason == Reason::Waiting && !state.is_stopped(row.key, offset);
        row.copy.log_offset == log_offset && (is_flowing || is_retried_soon(row.key))
    })
}
