//! Decides which message content to read and to keep in memory.
//!
//! Invariant 1: content that the next step needs is evicted only by the core's limit on all content, so a
//! small memory limit reduces throughput but does not stop delivery.

use alloc::vec::Vec;

use super::Budget;
use super::copies::{Copies, within};
use super::oversized::next_omitted;
use super::parked::CopyRef;
use super::reads::Reader;
use super::source_cache::SourceCache;
use super::source_loader::SourceLoader;
use super::state::State;
use super::window::Origin;
use crate::ids::PartitionId;
use crate::metadata::Isolation;
use crate::share::{CallResult, CallToken, ShareContext};
use crate::time::Monotonic;

const READ_BYTES_MIN: usize = 4 << 10;

/// The delay before content that exceeded its limit is read again, in milliseconds.
const RELEASED_BACKOFF_MS: u64 = 1_000;

/// Copies are loaded when one of the next `COPIES_LOW` of a queue is uncached, up to `COPIES_HIGH`.
const COPIES_LOW: usize = 16;
const COPIES_HIGH: usize = 1_024;

/// The content that is needed in addition to that of failed messages.
pub(super) struct Needs<'a> {
    /// Whether workers are fetching.
    pub has_demand: bool,
    pub frontier: Option<u64>,
    pub rescan: Option<u64>,
    /// A leased message that is about to be copied.
    pub leased: Option<u64>,
    pub dead_letters: &'a [CopyRef],
}

#[derive(Debug)]
pub(super) struct Buffers {
    pub source: SourceCache,
    pub copies: Copies,
    /// For failed or leased messages, ready messages, the rescan and the frontier.
    loaders: [SourceLoader; 4],
    /// The level with which `source` was read.
    isolation: Isolation,
    /// When the content last exceeded its limit, until it is read again.
    released_at: Option<Monotonic>,
}

/// The memory that is available for content, in bytes.
pub(super) fn capacity_bytes(state: &State, cx: &ShareContext) -> usize {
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
    pub fn new(source: PartitionId, log: PartitionId) -> Self {
        Self {
            source: SourceCache::default(),
            copies: Copies::new(log),
            loaders: [1, 2, 3, 4].map(|id| SourceLoader::new(Reader::new(source, id))),
            released_at: None,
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
            .chain(self.copies.readers())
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

    pub fn on_response(&mut self, token: CallToken, result: CallResult, cx: &ShareContext) {
        match self
            .loaders
            .iter_mut()
            .find(|loader| loader.reader.owns(token))
        {
            Some(loader) => loader.on_response(result, &mut self.source, cx),
            None => self.copies.on_response(token, result, cx),
        }
    }

    pub fn decode(&mut self, state: &State, budget: &mut Budget, cx: &ShareContext) {
        let bytes_max = (capacity_bytes(state, cx) / 4).max(2 * READ_BYTES_MIN);
        for loader in &mut self.loaders {
            loader.decode(&mut self.source, bytes_max, budget, cx);
        }
    }

    /// Releases content that is not needed, and starts reads.
    pub fn update(&mut self, needs: &Needs, state: &State, cx: &mut ShareContext) {
        let now = cx.now.monotonic;
        if self.content_bytes() > cx.content_bytes_max {
            self.loaders.iter_mut().for_each(SourceLoader::discard);
            self.source.release_below(u64::MAX);
            self.copies.retain(&[]);
            self.released_at = Some(now);
        }
        let is_limited = cx.content_bytes_max < usize::MAX;
        let may_fit = |at| now.ms_since(at) >= RELEASED_BACKOFF_MS;
        self.released_at.take_if(|at| !is_limited || may_fit(*at));
        if self.awaits_memory() {
            return;
        }
        // A leased message can still fail after the last fetch, and the source may have removed it by then.
        let is_idle = !needs.has_demand && state.window.counts().leased == 0;
        let capacity = capacity_bytes(state, cx);
        let kept_bytes = if is_idle { 0 } else { capacity };
        self.update_source(needs, capacity, kept_bytes / 4 * 3, state, cx);
        self.update_copies(needs, capacity, kept_bytes / 4, state, cx);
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
        let failed = window
            .failed(Origin::Source)
            .next()
            .map(|failed| failed.first)
            .or(needs.leased);
        let omitted = next_omitted(state, &self.copies, cx).map(|omitted| omitted.offset);
        let ready = if needs.has_demand {
            omitted.or_else(|| window.ready().next().map(|(first, _)| first))
        } else {
            None
        };
        let ahead = match needs.frontier {
            Some(frontier) if capacity >= 8 * read_bytes => source.extent_end(frontier),
            _ => None,
        };

        let first_run = window
            .first_unparked()
            .map_or(state.progress.frontier, |(first, _)| first);
        source.release_below(
            [needs.rescan, ready]
                .into_iter()
                .flatten()
                .fold(first_run, u64::min),
        );
        source.trim(
            kept_bytes,
            &[failed, ready, needs.rescan, needs.frontier, ahead],
            window,
        );

        // Only a large batch fills the cache this far. The next one waits until its messages are leased.
        let is_overfull = source.memory_bytes() > 2 * cx.settings.buffer_bytes;
        let next = if !is_overfull {
            ahead.or(needs.frontier)
        } else if ready.is_none() {
            needs.frontier
        } else {
            None
        };

        // Messages that are read again may be far apart.
        let reread_bytes = read_bytes.div_ceil(4);
        let reads = [
            (failed, reread_bytes),
            (ready, reread_bytes),
            (needs.rescan, read_bytes),
            (next, read_bytes),
        ];
        for (loader, (offset, bytes_max)) in self.loaders.iter_mut().zip(reads) {
            loader.load(
                offset.filter(|offset| source.needs_read(*offset)),
                bytes_max,
                cx,
            );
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
        let needed = |count: usize| {
            let bytes_max = capacity / 16;
            let failed = state
                .window
                .failed(Origin::RetryLog)
                .take(count)
                .filter_map(|failed| parked.get(failed.first));
            let mut needed = Vec::from(needs.dead_letters);
            needed.extend(within(failed.map(|message| message.copy), bytes_max));
            if needs.has_demand {
                needed.extend(within(
                    parked.redriven().take(count).map(|message| message.copy),
                    bytes_max,
                ));
                needed.extend(within(
                    parked.due(now_ms).take(count).map(|message| message.copy),
                    bytes_max,
                ));
            }
            needed
        };
        if copies.is_reading() {
            return;
        }
        if copies.cached_bytes() > kept_bytes {
            copies.retain(&needed(COPIES_HIGH));
        }
        let is_low = needed(COPIES_LOW)
            .iter()
            .any(|copy| copies.get(*copy).is_none());
        let missing = if is_low {
            needed(COPIES_HIGH)
        } else {
            Vec::new()
        };
        copies.load(&missing, read_bytes(capacity, cx), cx);
    }
}
