//! Keeps the retry log short. A snapshot writes every row again, in bounded steps between other
//! transitions, and then reads the old part of the log to carry its live copies forward.
//!
//! Invariants:
//! 1. Each row that exists at `SnapshotEnd` was written after `SnapshotStart`, either by the snapshot or
//!    by a transition. A replay can therefore begin at or anywhere before `SnapshotStart`.
//! 2. The log is truncated only up to the start of a complete snapshot.

use alloc::format;
use alloc::string::String;
use core::ops::Range;

use super::Budget;
use super::entry::{Entry, KeyHash, Reason};
use super::journal::read_entries;
use super::parked::CopyRef;
use super::reads::Reader;
use super::state::State;
use crate::ids::Offset;
use crate::share::{CallResult, ShareContext, ShareEffect};

#[derive(Debug)]
pub(super) struct Snapshots {
    pub reader: Reader,
    running: Option<Snapshot>,
    /// The start of the latest complete snapshot.
    complete: Option<Mark>,
    /// The journal's total size at the end of that snapshot.
    end_bytes: u64,
}

/// A log offset, and the journal's total size at that offset.
#[derive(Clone, Copy, Debug)]
struct Mark {
    offset: u64,
    bytes: u64,
}

#[derive(Debug)]
struct Snapshot {
    start: Mark,
    /// The remaining tables, and the next row of the first one.
    tables: &'static [Table],
    cursor: u64,
    /// Rows beyond these were added after the start.
    window_end: u64,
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

impl Snapshots {
    pub fn new(reader: Reader) -> Self {
        Self {
            reader,
            running: None,
            complete: None,
            end_bytes: 0,
        }
    }

    /// Whether at least half of the log is obsolete.
    pub fn is_due(&self, state: &State, cx: &ShareContext) -> bool {
        let total_bytes = state.journal.total_bytes;
        let live_bytes = state.memory_bytes() as u64 + state.copy_bytes();
        self.running.is_none()
            && total_bytes - self.end_bytes >= cx.settings.snapshot_bytes.max(1)
            && total_bytes - self.complete.map_or(0, |mark| mark.bytes) >= 2 * live_bytes
    }

    /// Starts a snapshot with its `SnapshotStart` entry.
    pub fn start(&mut self, entry: Entry, state: &mut State, cx: &mut ShareContext) {
        state.flush(cx);
        self.on_start(state.journal.next_offset, state);
        state.write(entry);
        for (second, count) in state.dead_letters.rates().clone() {
            state.write(Entry::DeadLetterRate(second, count));
        }
    }

    pub fn on_start(&mut self, offset: u64, state: &State) {
        self.running = Some(Snapshot {
            start: Mark {
                offset,
                bytes: state.journal.total_bytes,
            },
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
            last_settlement: state.progress.last_settlement,
            copies: Range {
                start: offset,
                end: 0,
            },
        });
    }

    pub fn on_end(&mut self, state: &State) {
        if let Some(snapshot) = self.running.take() {
            self.complete = Some(snapshot.start);
            self.end_bytes = state.journal.total_bytes;
        }
    }

    /// Ends the replay, and abandons an incomplete snapshot.
    pub fn activate(&mut self, log_start: Offset, cx: &mut ShareContext) -> Result<(), String> {
        self.running = None;
        match self.complete {
            None if log_start > Offset::ZERO => {
                return Err(format!(
                    "the retry log starts at offset {log_start} but has no complete snapshot"
                ));
            }
            Some(start) if start.offset > log_start.0 => {
                cx.effects
                    .push(ShareEffect::AdvanceLogStart(Offset(start.offset)));
            }
            _ => {}
        }
        Ok(())
    }

    pub fn advance(&mut self, state: &mut State, budget: &mut Budget, cx: &mut ShareContext) {
        let Some(snapshot) = &mut self.running else {
            return;
        };
        while let Some((&table, later)) = snapshot.tables.split_first() {
            if budget.is_spent() {
                return;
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
        if !snapshot.copies.is_empty() {
            let bytes_max = cx.settings.read_bytes.min(cx.settings.work_bytes);
            return self.reader.read(snapshot.copies.start, bytes_max, cx);
        }
        state.write(Entry::SnapshotEnd);
        state.flush(cx);
        cx.effects
            .push(ShareEffect::AdvanceLogStart(Offset(snapshot.start.offset)));
        self.on_end(state);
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
        if result.is_err() || copies.start == read.offset {
            self.reader.fail(cx);
        }
    }
}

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
                let (offset, parked) = state.parked.next(self.cursor)?;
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

    fn include(&mut self, CopyRef { log_offset, .. }: CopyRef) {
        if log_offset < self.start.offset {
            self.copies = self.copies.start.min(log_offset)..self.copies.end.max(log_offset + 1);
        }
    }
}
