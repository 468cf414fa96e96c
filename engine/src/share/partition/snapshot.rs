//! The content of a snapshot of a retry log. It writes every row again, and then reads the old part of the log to carry its
//! live copies forward. [`crate::state_log::Snapshots`] decides when each part is written.
//!
//! A copy is a log entry with the content of a parked or dead-lettered message. It is live while a row refers to it.
//!
//! Invariant 1: each row that exists at `SnapshotEnd` was written after `SnapshotStart`, either by the snapshot or by a
//! transition. A replay can therefore begin at or anywhere before `SnapshotStart`.

use core::ops::Range;

use super::Budget;
use super::entry::{Entry, KeyHash, Reason};
use super::journal::read_entries;
use super::parked::CopyRef;
use super::reads::Reader;
use super::state::State;
use crate::share::{CallResult, ShareContext};
use crate::state_log::Progress;

#[derive(Debug)]
pub(super) struct SnapshotWriter {
    pub reader: Reader,
    running: Option<Snapshot>,
}

#[derive(Debug)]
struct Snapshot {
    /// The log offset of its `SnapshotStart`.
    start: u64,
    /// The remaining tables, and the next row of the first one.
    tables: &'static [Table],
    cursor: u64,
    /// Rows beyond these were added after the start.
    window_end: u64,
    last_parked: Option<u64>,
    last_settlement: u64,
    /// The log offsets that may contain live copies.
    copies: Range<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Table {
    Window,
    Parked,
    Backlogs,
    HeldKeys,
    Settlements,
    DeadLetters,
    Reported,
}

impl SnapshotWriter {
    pub fn new(reader: Reader) -> Self {
        Self {
            reader,
            running: None,
        }
    }

    /// Starts a snapshot with its `SnapshotStart` entry.
    pub fn start(&mut self, entry: Entry, state: &mut State, cx: &mut ShareContext) {
        // Earlier transitions are flushed first, so that `SnapshotStart` begins a batch.
        state.flush(cx);
        let start = state.journal.next_offset;
        state.write(entry);
        for (second, count) in state.dead_letters.rates().clone() {
            state.write(Entry::DeadLetterRate(second, count));
        }
        self.running = Some(Snapshot {
            start,
            tables: &[
                Table::Window,
                Table::Parked,
                Table::Backlogs,
                Table::HeldKeys,
                Table::Settlements,
                Table::DeadLetters,
                Table::Reported,
            ],
            cursor: 0,
            window_end: state.window.end(),
            last_parked: state.parked.last_offset(),
            last_settlement: state.progress.last_settlement,
            // An empty range, whose bounds the first call of `include` replaces.
            copies: Range { start, end: 0 },
        });
    }

    /// Writes the next rows, reads the next copies, or ends the snapshot.
    pub fn advance(&mut self, state: &mut State, cx: &mut ShareContext) -> Progress {
        let Some(snapshot) = &mut self.running else {
            return Progress::Failed;
        };
        let had_rows = !snapshot.tables.is_empty();
        let mut budget = Budget::new(cx);
        while let Some((&table, later)) = snapshot.tables.split_first() {
            if budget.is_spent() {
                return Progress::Written;
            }
            match snapshot
                .write_row(table, state)
                .and_then(|row| row.checked_add(1))
            {
                Some(next) => snapshot.cursor = next,
                None => (snapshot.tables, snapshot.cursor) = (later, 0),
            }
            budget.spend_row(0);
            state.end_transition(cx);
        }
        if snapshot.copies.is_empty() {
            state.write(Entry::SnapshotEnd);
            self.running = None;
            return Progress::Finished;
        }
        // The read waits for the commit of all earlier appends, which paces the copies that its response writes.
        let bytes_max = cx.settings.read_bytes.min(cx.settings.work_bytes);
        self.reader.read(snapshot.copies.start, bytes_max, cx);
        // Without rows, this call has written nothing and only waits for the read.
        if had_rows {
            Progress::Written
        } else {
            Progress::Blocked
        }
    }

    /// Carries the live copies in a part of the log forward.
    pub fn on_response(&mut self, result: CallResult, state: &mut State, cx: &mut ShareContext) {
        let read = self.reader.on_response(result, cx);
        let Some(Snapshot { copies, .. }) = &mut self.running else {
            return;
        };
        let result = read.batches.iter().try_for_each(|batches| {
            read_entries(batches, |offset, bytes| {
                if copies.contains(&offset) {
                    carry_forward(offset, Entry::parse(bytes)?, state);
                    state.end_transition(cx);
                    copies.start = offset + 1;
                }
                Ok(())
            })
        });
        // A response that is corrupt or makes no progress is read again after a backoff.
        if result.is_err() || copies.start == read.offset {
            self.reader.fail(cx);
        }
    }
}

/// Writes the entry at `log_offset` again if it is a live copy. A paused message has no copy.
fn carry_forward(log_offset: u64, entry: Entry, state: &mut State) {
    let live = match &entry {
        Entry::Parked(.., message) => {
            let parked = state.parked.get(message.offset.0);
            parked
                .filter(|parked| parked.reason != Reason::Paused)
                .map(|parked| parked.copy)
        }
        Entry::DeadLetter(sequence, _) => state.dead_letters.get(*sequence),
        _ => None,
    };
    if live.is_some_and(|copy| copy.log_offset == log_offset) {
        state.write(entry);
    }
}

impl Snapshot {
    /// Writes the first row at or after the cursor, and returns its key.
    fn write_row(&mut self, table: Table, state: &mut State) -> Option<u64> {
        match table {
            Table::Window => {
                let (first, run) = state
                    .window
                    .next(self.cursor)
                    .filter(|run| run.0 < self.window_end)?;
                state.write(Entry::Run(first, run.clone()));
                Some(first)
            }
            Table::Parked => {
                let (offset, parked) = state
                    .parked
                    .next(self.cursor)
                    .filter(|(offset, _)| Some(*offset) <= self.last_parked)?;
                if let Some(failure) = state.parked.failure(offset) {
                    state.write(Entry::LastFailure(failure));
                }
                match parked.reason {
                    Reason::Paused => {
                        state.write(Entry::Paused(parked.key, offset, parked.timestamp_ms))
                    }
                    _ => self.include(parked.copy),
                }
                Some(offset)
            }
            Table::Backlogs => {
                let (key, backlog) = state.backlogs.next(KeyHash(self.cursor))?;
                state.write(Entry::Backlog(key, Some(backlog)));
                Some(key.0)
            }
            Table::HeldKeys => {
                let (key, held) = state.held_keys.iter_from(KeyHash(self.cursor)).next()?;
                state.write(Entry::Held(key, Some(held.clone())));
                Some(key.0)
            }
            Table::Settlements => {
                let (sequence, range) = state
                    .recent
                    .next(self.cursor)
                    .filter(|settlement| settlement.0 <= self.last_settlement)?;
                state.write(Entry::Settled(sequence, range));
                Some(sequence)
            }
            Table::DeadLetters => {
                let (sequence, copy) = state.dead_letters.iter_from(self.cursor).next()?;
                self.include(copy);
                Some(sequence)
            }
            Table::Reported => {
                let offset = *state.reported.range(self.cursor..).next()?;
                state.write(Entry::Reported(offset, true));
                Some(offset)
            }
        }
    }

    /// Extends `copies` to a live copy, unless it was written after the snapshot started.
    fn include(&mut self, CopyRef { log_offset, .. }: CopyRef) {
        if log_offset < self.start {
            self.copies = self.copies.start.min(log_offset)..self.copies.end.max(log_offset + 1);
        }
    }
}
