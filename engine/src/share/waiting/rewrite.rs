//! Writes old copies to the end of the retry log again, so that a snapshot can truncate it. It also merges the small chunks
//! of a lane, which a slow stream of messages leaves behind a paused key.
//!
//! A *copy* is a log entry with the content of a message. It is live while a row refers to it. A pass reads only live
//! copies, and starts once most of the log is obsolete, so its cost is a fraction of that of writing the log.
//!
//! Invariant 1: a rewritten copy replaces its row only if that is unchanged since the read was planned. A copy that a
//! pass leaves out merely keeps more of the log.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::limits::COPY_BYTES_MAX;
use crate::share::ShareContext;
use crate::share::source::buffers::capacity_bytes;
use crate::share::source::copies::Copies;
use crate::share::state::State;
use crate::share::tables::entry::{Chunk, CopyRef, Entry, KeyHash, Reason};

/// A pass starts when the log has this many times the size of its live copies.
const SIZE_FACTOR: u64 = 3;

/// The same while lanes are being delivered, which soon makes their oldest copies obsolete.
const DRAINING_SIZE_FACTOR: u64 = 16;

/// Small chunks are merged once there are this many for each lane.
const SMALL_CHUNKS_PER_LANE: usize = 16;

/// Small chunks that fill a batch each are merged once the index of the lanes takes this much memory.
const ROW_BYTES_MAX: usize = 4 << 20;

/// The most items that are read together.
const PLANNED_MAX: usize = 256;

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
    /// The next row to plan. An opened chunk becomes parked messages, so the lanes come first.
    cursor: Option<Cursor>,
    planned: VecDeque<Item>,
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
    /// A parked message, by offset.
    Parked(u64, CopyRef),
    /// A dead letter, by sequence number.
    DeadLetter(u64, CopyRef),
}

impl Rewrite {
    /// Adds the content that the pass needs next.
    pub fn add_needs(&self, copies: &mut Vec<CopyRef>, chunks: &mut Vec<Chunk>, state: &State) {
        let planned = self.pass.iter().flat_map(|pass| &pass.planned);
        // A snapshot may have truncated the copy of a row that has changed since it was planned. Its read would fail
        // forever, and take the place of other reads.
        for item in planned.filter(|item| item.is_current(state)) {
            match item {
                Item::Chunks(_, parts) => chunks.extend(parts.iter().map(|(_, chunk)| chunk)),
                Item::Parked(_, copy) | Item::DeadLetter(_, copy) => copies.push(*copy),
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
            match pass.planned.front() {
                Some(item) if !item.is_current(state) => {}
                Some(item) if item.is_loaded(copies) => item.write(state, copies, cx),
                Some(_) => return,
                None if pass.cursor.is_some() => {
                    pass.plan(state, cx);
                    continue;
                }
                None => {
                    self.needs_snapshot |= pass.below > 0;
                    self.small_chunks = state.lanes.small_chunks();
                    self.pass = None;
                    return;
                }
            }
            pass.planned.pop_front();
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
        let small_chunks = state.lanes.small_chunks();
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
            cursor: Some(Cursor::Lanes(KeyHash::default(), 0)),
            planned: VecDeque::new(),
        })
    }
}

impl Pass {
    /// Plans the items of one round of reads.
    fn plan(&mut self, state: &mut State, cx: &ShareContext) {
        let bytes_max = capacity_bytes(state, cx) / 32;
        let mut bytes = 0;
        while let Some(cursor) = self.cursor
            && state.has_budget()
            && bytes <= bytes_max
            && self.planned.len() < PLANNED_MAX
        {
            state.spend_row(0);
            if let Some(item) = self.visit(cursor, state, cx) {
                bytes += item.bytes();
                self.planned.push_back(item);
            }
        }
    }

    /// Advances the cursor past the next row, and returns its item if it must be rewritten.
    fn visit(&mut self, cursor: Cursor, state: &State, cx: &ShareContext) -> Option<Item> {
        match cursor {
            Cursor::Lanes(key, offset) => {
                self.cursor = Some(Cursor::Parked(0));
                let ((key, first), _) = state.lanes.chunks_from((key, offset)).next()?;
                let parts = self.mergeable(key, first, state, cx);
                let last = parts.last().map_or(first, |(last, _)| *last);
                self.cursor = Some(Cursor::Lanes(key, last + 1));
                let is_old = parts.iter().any(|(_, chunk)| chunk.log_offset < self.below);
                (is_old || parts.len() > 1).then_some(Item::Chunks(key, parts))
            }
            _ if self.below == 0 => {
                self.cursor = None;
                None
            }
            Cursor::Parked(offset) => {
                self.cursor = Some(Cursor::DeadLetters(0));
                let (offset, parked) = state.parked.rows_from(offset).next()?;
                self.cursor = Some(Cursor::Parked(offset + 1));
                let is_old = parked.reason.has_copy() && parked.copy.log_offset < self.below;
                // The messages of an opened chunk are about to be delivered from the buffers.
                let is_next = self.is_draining
                    && parked.reason == Reason::Waiting
                    && !state.is_stopped(parked.key, offset);
                (is_old && !is_next).then_some(Item::Parked(offset, parked.copy))
            }
            Cursor::DeadLetters(sequence) => {
                self.cursor = None;
                let (&sequence, &(_, copy)) =
                    state.dead_letters.pending.range(sequence..).next()?;
                self.cursor = Some(Cursor::DeadLetters(sequence + 1));
                (copy.log_offset < self.below).then_some(Item::DeadLetter(sequence, copy))
            }
        }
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
    fn bytes(&self) -> usize {
        match self {
            Self::Chunks(_, parts) => parts.iter().map(|(_, chunk)| chunk.bytes as usize).sum(),
            Self::Parked(_, copy) | Self::DeadLetter(_, copy) => copy.bytes,
        }
    }

    fn is_current(&self, state: &State) -> bool {
        match self {
            Self::Chunks(key, parts) => parts
                .iter()
                .all(|(first, chunk)| state.lanes.chunk(*key, *first) == Some(*chunk)),
            Self::Parked(offset, copy) => {
                state.parked.get(*offset).map(|parked| parked.copy) == Some(*copy)
            }
            Self::DeadLetter(sequence, copy) => state.dead_letters.get(*sequence) == Some(*copy),
        }
    }

    fn is_loaded(&self, copies: &Copies) -> bool {
        match self {
            Self::Chunks(_, parts) => parts.iter().all(|(_, chunk)| copies.has_chunk(chunk)),
            Self::Parked(_, copy) | Self::DeadLetter(_, copy) => copies.get(*copy).is_some(),
        }
    }

    fn write(&self, state: &mut State, copies: &mut Copies, cx: &mut ShareContext) {
        state.spend_row(self.bytes());
        match self {
            Self::Chunks(key, parts) => {
                let old = parts.iter().flat_map(|(_, chunk)| chunk.copies());
                let mut messages = Vec::from_iter(old.filter_map(|copy| copies.take(copy)));
                messages.sort_unstable_by_key(|message| message.offset);
                state.begin_chunk(self.bytes(), cx);
                let replaced = messages.first().map(|message| message.offset.0);
                state.write_chunk(*key, messages);
                for (first, _) in parts.iter().filter(|(first, _)| Some(*first) != replaced) {
                    state.write(Entry::Chunk(*key, *first, None));
                }
            }
            Self::Parked(offset, copy) => {
                // The buffers can have the content of an oversized message in place of its copy.
                let is_copy = copies
                    .get(*copy)
                    .is_some_and(|message| message.bytes() <= COPY_BYTES_MAX);
                if let Some(row) = state.parked.get(*offset)
                    && is_copy
                    && let Some(message) = copies.take(*copy)
                {
                    state.write(Entry::Parked(row.key, row.reason, row.due_ms, message));
                }
            }
            Self::DeadLetter(sequence, copy) => {
                if let Some(message) = copies.take(*copy) {
                    state.write(Entry::DeadLetter(*sequence, message));
                }
            }
        }
        state.end_transition(cx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Offset;
    use crate::share::Message;

    #[test]
    fn copy_of_a_finished_message_is_not_read() {
        let mut state = State::default();
        let mut planned = VecDeque::new();
        for offset in 0..3 {
            let message = Message {
                offset: Offset(offset),
                ..Message::default()
            };
            let log_offset = 100 + offset;
            planned.push_back(Item::Parked(offset, CopyRef::new(log_offset, &message)));
            let entry = Entry::Parked(KeyHash(7 + offset), Reason::Waiting, 0, message);
            state.replay(log_offset, entry);
        }
        let rewrite = Rewrite {
            pass: Some(Pass {
                below: 103,
                is_draining: false,
                cursor: None,
                planned,
            }),
            ..Rewrite::default()
        };
        state.replay(103, Entry::Unparked(1));
        let mut copies = Vec::new();
        rewrite.add_needs(&mut copies, &mut Vec::new(), &state);
        let log_offsets = Vec::from_iter(copies.iter().map(|copy| copy.log_offset));
        assert_eq!(log_offsets, [100, 102]);
    }
}
