//! The content of a snapshot of a retry log, which writes every row again. [`crate::state_log::Snapshots`] decides when each part
//! is written.
//!
//! A row only refers to the copy of its message, so neither a snapshot nor a replay grows with the size of the messages. The log
//! is truncated to the oldest live copy, and `rewrite` moves that forward.
//!
//! Invariant 1: each row that exists at `SnapshotEnd` was written after `SnapshotStart`, either by the snapshot or by a
//! transition. A replay can therefore begin at or anywhere before `SnapshotStart`.

use crate::share::ShareContext;
use crate::share::state::State;
use crate::share::tables::entry::{Admitted, Entry, KeyHash};
use crate::state_log::Progress;

/// The most pending rows that share an entry.
const SHARED_ROWS_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Snapshot {
    /// The log offset of its `SnapshotStart`.
    start: u64,
    /// Whether the old copies were rewritten before it started.
    pub follows_rewrite: bool,
    /// The remaining tables, and the next row of the first one.
    tables: &'static [Table],
    cursor: u64,
    /// The key of that row, in the lanes.
    lane: KeyHash,
    /// Rows beyond these were added after the start.
    window_end: u64,
    last_parked: Option<u64>,
    last_settlement: u64,
}

#[derive(Clone, Copy, Debug)]
enum Table {
    Window,
    Parked,
    Lanes,
    HeldKeys,
    Settlements,
    DeadLetters,
    Finished,
}

impl Snapshot {
    /// Starts a snapshot with its `SnapshotStart` entry.
    pub fn start(
        entry: Entry,
        follows_rewrite: bool,
        state: &mut State,
        cx: &mut ShareContext,
    ) -> Self {
        // Earlier transitions are flushed first, so that `SnapshotStart` begins a batch.
        state.flush(cx);
        let start = state.journal.next_offset;
        state.write(entry);
        for (second, count) in state.dead_letters.per_second.clone() {
            state.write(Entry::DeadLetterRate(second, count));
        }
        Self {
            start,
            follows_rewrite,
            tables: &[
                Table::Window,
                Table::Parked,
                Table::Lanes,
                Table::HeldKeys,
                Table::Settlements,
                Table::DeadLetters,
                Table::Finished,
            ],
            cursor: 0,
            lane: KeyHash::default(),
            window_end: state.window.end(),
            last_parked: state.parked.last_offset(),
            last_settlement: state.progress.last_settlement,
        }
    }

    /// Writes the next rows, or ends the snapshot.
    pub fn advance(&mut self, state: &mut State, cx: &mut ShareContext) -> Progress {
        state.begin_work(cx);
        while let Some((&table, later)) = self.tables.split_first() {
            if !state.has_budget() {
                return Progress::Written;
            }
            match self
                .write_row(table, state)
                .and_then(|row| row.checked_add(1))
            {
                Some(next) => self.cursor = next,
                None => (self.tables, self.cursor) = (later, 0),
            }
            state.spend_row(0);
            state.end_transition(cx);
        }
        state.write(Entry::SnapshotEnd);
        state.progress.snapshot_start = self.start;
        if self.follows_rewrite || state.retained_from >= self.start {
            let batch_bytes = state.journal.batch_bytes() as u64;
            let log_bytes = state.progress.log_bytes.saturating_add(batch_bytes);
            state.progress.freed_bytes = log_bytes.saturating_sub(state.live_bytes());
        }
        Progress::Finished
    }

    /// Writes the first row at or after the cursor, and returns its key.
    fn write_row(&mut self, table: Table, state: &mut State) -> Option<u64> {
        match table {
            Table::Window => {
                let window = &state.window;
                let (first, row) = window.rows_from(self.cursor).next()?;
                let mut admitted = Admitted::default();
                (admitted.bytes, admitted.timestamp_ms) = (row.bytes, row.timestamp_ms);
                for (offset, other) in window.rows_from(first).take(SHARED_ROWS_MAX) {
                    if other != admitted.row(other.key) || !window.is_pending(offset) {
                        break;
                    }
                    admitted.push(offset, other.key);
                }
                let last = admitted.offsets.end().checked_sub(1);
                state.write(match last {
                    Some(_) => admitted.into_entry(),
                    None => Entry::Row(first, row, window.phase(first)),
                });
                last.or(Some(first)).filter(|last| *last < self.window_end)
            }
            Table::Parked => {
                let (offset, parked) = state.parked.rows_from(self.cursor).next()?;
                if let Some(failure) = state.parked.failure(offset) {
                    state.write(Entry::LastFailure(failure));
                }
                state.write(Entry::ParkedRow(offset, parked));
                if let Some(history) = state.parked.history(offset) {
                    state.write(Entry::History(offset, history));
                }
                Some(offset).filter(|offset| Some(*offset) < self.last_parked)
            }
            Table::Lanes => {
                let next = state.lanes.chunks_from((self.lane, self.cursor)).next();
                let ((key, first), chunk) = next?;
                state.write(Entry::Chunk(key, first, Some(chunk)));
                self.lane = key;
                Some(first)
            }
            Table::HeldKeys => {
                let (key, held) = state.held_keys.iter_from(KeyHash(self.cursor)).next()?;
                state.write(Entry::Held(key, Some(held.clone())));
                Some(key.0)
            }
            Table::Settlements => {
                let next = state.recent.by_sequence.range(self.cursor..).next();
                let (&sequence, settled) =
                    next.filter(|(sequence, _)| **sequence <= self.last_settlement)?;
                state.write(Entry::Settled(sequence, settled.clone()));
                Some(sequence)
            }
            Table::DeadLetters => {
                let (&sequence, &(offset, copy)) =
                    state.dead_letters.pending.range(self.cursor..).next()?;
                state.write(Entry::DeadLetterRow(sequence, offset, copy));
                Some(sequence)
            }
            Table::Finished => {
                let offset = *state.finished.range(self.cursor..).next()?;
                state.write(Entry::Finished(offset, true));
                Some(offset)
            }
        }
    }
}
