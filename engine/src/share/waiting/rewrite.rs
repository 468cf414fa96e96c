//! Writes old copies to the end of the retry log again, so that a snapshot can truncate it. It also merges the small chunks
//! of a lane, which a slow stream of messages leaves behind a paused key.
//!
//! A *copy* is a log entry with the content of a message. It is live while a row refers to it. A pass reads only live
//! copies, and starts once most of the log is obsolete, so its cost is a fraction of that of writing the log.
//!
//! A pass keeps only a cursor, so it never writes a row that has changed. A copy that it leaves out merely keeps more of the log.

use alloc::vec::Vec;
use core::iter::successors;

use crate::limits::COPY_BYTES_MAX;
use crate::share::ShareContext;
use crate::share::source::{Copies, Needs, capacity_bytes};
use crate::share::state::State;
use crate::share::tables::entry::{Chunk, CopyRef, Entry, KeyHash, ParkedMessage, Reason};

/// A pass starts when the log has this many times the size of its live copies.
const SIZE_FACTOR: u64 = 3;

/// The same while lanes are being delivered, which soon makes their oldest copies obsolete.
const DRAINING_SIZE_FACTOR: u64 = 16;

/// Small chunks are merged once there are this many for each lane.
const SMALL_CHUNKS_PER_LANE: usize = 16;

/// Small chunks that fill a batch each are merged once the index of the lanes takes this much memory.
const ROW_BYTES_MAX: usize = 4 << 20;

/// The most rows whose copies are read together.
const READ_ROWS_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct Rewrite {
    pass: Option<Pass>,
    /// The number of small chunks that the latest pass has left.
    small_chunks: usize,
    /// Whether a pass has ended, and no later snapshot has.
    pub needs_snapshot: bool,
}

#[derive(Debug)]
struct Pass {
    /// The copies below this log offset are rewritten. It is zero if the pass only merges chunks.
    below: u64,
    /// Whether lanes were being delivered when it began.
    is_draining: bool,
    /// The next row. An opened chunk becomes parked messages, so the lanes come first.
    cursor: Cursor,
}

#[derive(Clone, Copy, Debug)]
enum Cursor {
    Lanes(KeyHash, u64),
    Parked(u64),
    DeadLetters(u64),
}

/// What one transition rewrites.
#[derive(Debug)]
enum Item {
    /// Consecutive chunks of a key, with their first offsets, which become one.
    Chunks(KeyHash, Vec<(u64, Chunk)>),
    Parked(ParkedMessage),
    /// A dead letter, by sequence number.
    DeadLetter(u64, CopyRef),
    /// The row needs no new copy.
    Nothing,
}

impl Rewrite {
    /// Adds the content that the pass needs next.
    pub fn add_needs(&self, needs: &mut Needs, state: &State, cx: &ShareContext) {
        let Some(pass) = &self.pass else {
            return;
        };
        let visit = |cursor| pass.visit(cursor, state, cx);
        let mut bytes = 0;
        for (item, _) in
            successors(visit(pass.cursor), |(_, next)| visit(*next)).take(READ_ROWS_MAX)
        {
            match item {
                Item::Chunks(_, parts) => {
                    needs.chunks.extend(parts.iter().map(|(_, chunk)| chunk));
                    bytes += parts
                        .iter()
                        .map(|(_, chunk)| chunk.bytes as usize)
                        .sum::<usize>();
                }
                Item::Parked(ParkedMessage { copy, .. }) | Item::DeadLetter(_, copy) => {
                    needs.copies.push(copy);
                    bytes += copy.bytes;
                }
                Item::Nothing => {}
            }
            if bytes > capacity_bytes(state, cx) / 32 {
                return;
            }
        }
    }

    /// Starts or continues a pass.
    pub fn advance(
        &mut self,
        is_draining: bool,
        state: &mut State,
        copies: &mut Copies,
        cx: &mut ShareContext,
    ) {
        if self.pass.is_none() {
            self.pass = self.due_pass(is_draining, state, cx);
        }
        let Some(pass) = &mut self.pass else {
            return;
        };
        state.begin_work(cx);
        while state.has_budget() {
            let Some((item, next)) = pass.visit(pass.cursor, state, cx) else {
                self.needs_snapshot |= pass.below > 0;
                self.small_chunks = state.lanes.small_chunks;
                self.pass = None;
                return;
            };
            if item.write(state, copies, cx).is_none() {
                return;
            }
            pass.cursor = next;
            state.end_transition(cx);
        }
    }

    fn due_pass(&mut self, is_draining: bool, state: &State, cx: &ShareContext) -> Option<Pass> {
        let progress = &state.progress;
        let factor = if is_draining {
            DRAINING_SIZE_FACTOR
        } else {
            SIZE_FACTOR
        };
        let log_bytes = progress.log_bytes.saturating_sub(progress.freed_bytes);
        let frees_log = !self.needs_snapshot
            && state.retained_from < progress.snapshot_start
            && log_bytes >= factor * state.live_bytes() + cx.settings.snapshot_bytes;
        let small_chunks = state.lanes.small_chunks;
        self.small_chunks = self.small_chunks.min(small_chunks);
        // A merge reads the chunks once more, which is worth it only if their rows are numerous for what they hold.
        let has_many_rows = state.lanes.chunk_bytes() < cx.settings.append_bytes as u64
            || state.lanes.memory_bytes() > ROW_BYTES_MAX.min(cx.memory_bytes_max / 8);
        let merges = has_many_rows
            && small_chunks > SMALL_CHUNKS_PER_LANE * state.lanes.len()
            && small_chunks > 2 * self.small_chunks;
        (frees_log || merges).then(|| Pass {
            below: if frees_log {
                state.journal.next_offset
            } else {
                0
            },
            is_draining,
            cursor: Cursor::Lanes(KeyHash::default(), 0),
        })
    }
}

impl Pass {
    /// What the next row from `cursor` needs, and the cursor after it.
    fn visit(&self, cursor: Cursor, state: &State, cx: &ShareContext) -> Option<(Item, Cursor)> {
        let (is_needed, item, next) = match cursor {
            Cursor::Lanes(key, offset) => {
                let Some(((key, first), _)) = state.lanes.chunks_from((key, offset)).next() else {
                    return Some((Item::Nothing, Cursor::Parked(0)));
                };
                let parts = self.mergeable(key, first, state, cx);
                let last = parts.last().map_or(first, |(last, _)| *last);
                let is_old = parts.iter().any(|(_, chunk)| chunk.log_offset < self.below);
                (
                    is_old || parts.len() > 1,
                    Item::Chunks(key, parts),
                    Cursor::Lanes(key, last + 1),
                )
            }
            _ if self.below == 0 => return None,
            Cursor::Parked(offset) => {
                let Some((offset, row)) = state.parked.rows_from(offset).next() else {
                    return Some((Item::Nothing, Cursor::DeadLetters(0)));
                };
                let is_old = row.reason.has_copy() && row.copy.log_offset < self.below;
                // The messages of an opened chunk are about to be delivered from the buffers.
                let is_next = self.is_draining
                    && row.reason == Reason::Waiting
                    && !state.is_stopped(row.key, offset);
                (
                    is_old && !is_next,
                    Item::Parked(row),
                    Cursor::Parked(offset + 1),
                )
            }
            Cursor::DeadLetters(sequence) => {
                let (&sequence, &(_, copy)) =
                    state.dead_letters.pending.range(sequence..).next()?;
                let item = Item::DeadLetter(sequence, copy);
                (
                    copy.log_offset < self.below,
                    item,
                    Cursor::DeadLetters(sequence + 1),
                )
            }
        };
        Some((if is_needed { item } else { Item::Nothing }, next))
    }

    /// The old or small chunks of `key` from the offset `first` that fit into one.
    fn mergeable(
        &self,
        key: KeyHash,
        first: u64,
        state: &State,
        cx: &ShareContext,
    ) -> Vec<(u64, Chunk)> {
        let mut parts = Vec::new();
        let mut bytes = 0;
        for ((found, offset), chunk) in state.lanes.chunks_from((key, first)) {
            bytes += chunk.bytes as usize;
            let is_wanted = chunk.log_offset < self.below || state.lanes.is_small(&chunk);
            let fits = parts.is_empty() || bytes <= cx.settings.chunk_bytes;
            if found != key || !is_wanted || !fits {
                break;
            }
            parts.push((offset, chunk));
        }
        parts
    }
}

impl Item {
    /// Returns `None` if the copies must be read first.
    fn write(self, state: &mut State, copies: &mut Copies, cx: &mut ShareContext) -> Option<()> {
        match self {
            Self::Chunks(key, parts) => {
                parts
                    .iter()
                    .all(|(_, chunk)| copies.has_chunk(chunk))
                    .then_some(())?;
                let old = parts.iter().flat_map(|(_, chunk)| chunk.copies());
                let mut messages = Vec::from_iter(old.filter_map(|copy| copies.take(copy)));
                messages.sort_unstable_by_key(|message| message.offset);
                let replaced = messages.first().map(|message| message.offset.0);
                state.begin_chunk(&messages, cx);
                state.write_chunk(key, messages);
                for (first, _) in parts.iter().filter(|(first, _)| Some(*first) != replaced) {
                    state.write(Entry::Chunk(key, *first, None));
                }
            }
            // The buffers can have the content of an oversized message in place of its copy.
            Self::Parked(row) if copies.get(row.copy)?.bytes() <= COPY_BYTES_MAX => {
                let message = copies.take(row.copy)?;
                state.spend(row.copy.bytes);
                state.write(Entry::Parked(row.key, row.reason, row.due_ms, message));
            }
            Self::DeadLetter(sequence, copy) => {
                state.write(Entry::DeadLetter(sequence, copies.take(copy)?));
                state.spend(copy.bytes);
            }
            Self::Parked(_) | Self::Nothing => {}
        }
        state.spend_row(0);
        Some(())
    }
}
