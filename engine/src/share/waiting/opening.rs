//! *Opens* the next chunks of the lanes: it reads them, and gives each of their messages a parked row.
//!
//! Keys take turns. A chunk is read only if it fits into the buffers until its last message is settled, so that it is
//! read once however many lanes there are.
//!
//! Invariant 1: a message leaves its chunk in the same append that parks it.

use alloc::collections::BTreeMap;

use super::delays;
use crate::share::ShareContext;
use crate::share::source::{Copies, capacity_bytes, chunk_memory_bytes};
use crate::share::state::State;
use crate::share::tables::entry::{Chunk, CopyRef, Entry, KeyHash, ParkedMessage, Reason};
use crate::time::Monotonic;

/// The most chunks that are being read.
const LOADING_MAX: usize = 32;

#[derive(Debug, Default)]
pub struct Opening {
    /// The chunks that are being read, by key and first offset.
    loading: BTreeMap<(KeyHash, u64), Chunk>,
    /// When a chunk was last opened.
    pub opened_at: Option<Monotonic>,
}

impl Opening {
    /// The chunks to read.
    pub fn loading(&self) -> impl Iterator<Item = Chunk> {
        self.loading.values().copied()
    }

    /// Gives up the reads, because no worker is fetching.
    pub fn cancel(&mut self, state: &mut State) {
        while let Some(((key, _), _)) = self.loading.pop_first() {
            state.request_chunk(key);
        }
    }

    /// Opens the chunks that have been read, and chooses the next ones. Each key is to have `depth` parked messages.
    pub fn advance(
        &mut self,
        depth: usize,
        state: &mut State,
        copies: &Copies,
        cx: &mut ShareContext,
    ) {
        state.begin_work(cx);
        self.loading.retain(|&(key, first), chunk| {
            // The chunk was rewritten or removed during the read, or an earlier message has failed or is delayed.
            if state.lanes.chunk(key, first) != Some(*chunk) || state.is_stopped(key, first) {
                state.request_chunk(key);
                return false;
            }
            if !state.has_budget() || !copies.has_chunk(chunk) {
                return true;
            }
            open(key, first, *chunk, state, copies, cx);
            self.opened_at = Some(cx.now.monotonic);
            false
        });
        let bytes_max = capacity_bytes(state, cx) / 8 * 3;
        let mut bytes = copies.bytes + self.loading().map(chunk_memory_bytes).sum::<usize>();
        while state.has_budget()
            && self.has_room(bytes, bytes_max, state)
            && let Some(key) = state.next_chunk_request()
        {
            state.spend_row(0);
            let end = state.lanes.get(key).map_or(0, |lane| lane.first);
            let mut ahead = state
                .parked
                .queue(key, 0)
                .take_while(|offset| *offset < end)
                .take(depth)
                .count();
            for (first, chunk) in state.lanes.chunks_of(key) {
                // The next settlement of the key, or the opening of its first chunk, requests the rest again.
                if ahead >= depth || !self.has_room(bytes, bytes_max, state) {
                    break;
                }
                ahead += chunk.count as usize;
                if self.loading.insert((key, first), chunk).is_none() {
                    bytes += chunk_memory_bytes(chunk);
                }
            }
        }
    }

    /// Whether another chunk may be read while the copies take `bytes`.
    fn has_room(&self, bytes: usize, bytes_max: usize, state: &State) -> bool {
        // Without a message that a worker holds or can lease, nothing would ever make room.
        let is_only_work = self.loading.is_empty()
            && state.parked.waiting_ready() == 0
            && state.window.counts.parked == 0;
        is_only_work || (bytes < bytes_max && self.loading.len() < LOADING_MAX)
    }
}

/// Parks the messages of a buffered chunk. Those that remain form a smaller chunk.
fn open(
    key: KeyHash,
    first: u64,
    chunk: Chunk,
    state: &mut State,
    copies: &Copies,
    cx: &mut ShareContext,
) {
    // A parked message takes more memory than its part of a chunk.
    let is_short_of_memory = state.message_memory_bytes() > cx.memory_bytes_max;
    let mut messages = chunk
        .copies()
        .filter_map(|copy| Some((copy.log_offset, copies.get(copy)?)));
    let mut rest = chunk;
    let mut delayed = None;
    for (log_offset, message) in messages.by_ref() {
        let copy = CopyRef::new(log_offset, message);
        state.spend_row(0);
        rest.count -= 1;
        rest.bytes = rest.bytes.saturating_sub(copy.bytes as u32);
        if state.take_canceled(message.offset.0) {
            continue;
        }
        // A purge removes only the chunks that it covers entirely.
        if message.offset.0 < state.progress.purged_below {
            state.count_expired(1);
            continue;
        }
        let due_ms = delays::due_ms(message, cx);
        let reason = due_ms.map_or(Reason::Waiting, |_| Reason::Delayed);
        let row = ParkedMessage::new(key, reason, due_ms.unwrap_or(0), log_offset, message);
        state.write(Entry::ParkedRow(message.offset.0, row));
        delayed = due_ms.map(|_| message);
        if delayed.is_some() || is_short_of_memory {
            break;
        }
    }
    state.write(Entry::Chunk(key, first, None));
    if let Some((log_offset, next)) = messages.next() {
        rest.log_offset = log_offset;
        rest.timestamp_ms = next.timestamp_ms.max(0) as u64;
        // Only a corrupt log has a message beyond the end of its chunk.
        rest.last = rest.last.max(next.offset.0);
        state.write(Entry::Chunk(key, next.offset.0, Some(rest)));
    }
    if let Some(message) = delayed
        && state.waiting(key, message.offset.0 + 1) > 0
    {
        delays::list(message.offset.0, key, message.key.as_deref(), state, cx);
    }
    state.end_transition(cx);
}
