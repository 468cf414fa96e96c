//! Decides when a state machine writes its state to its log again, paces that work, and decides when the log is truncated.
//!
//! A *snapshot* is written in parts, between ordinary transitions. Each machine chooses the records of a part, and
//! guarantees that a replay which begins at or before the first part yields its whole state.
//!
//! Invariants:
//! 1. The log is truncated only to the start of a snapshot whose last part is committed.
//! 2. A part is written only after the previous one is committed, which bounds the memory and the delay of other appends.
//! 3. A snapshot that fails, or that an earlier leader has not finished, truncates nothing.

use core::ops::Range;

use crate::ids::Offset;
use crate::time::Monotonic;

/// The delay before another snapshot begins after a failed one, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// The sizes that determine whether a snapshot is due, in uncompressed bytes.
#[derive(Clone, Copy, Debug)]
pub struct StateSize {
    /// The estimated size of a snapshot.
    pub live_bytes: u64,
    /// The minimum growth of the log between two snapshots.
    pub growth_bytes_min: u64,
}

/// The part of a snapshot that a machine is asked to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Begins a snapshot, and abandons any other.
    First,
    /// Continues after the previous part.
    Next,
}

/// The result of writing a [`Part`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More parts follow.
    Written,
    /// Nothing was written, because the machine waits for a read or for space. It is asked again after its next call.
    Blocked,
    /// The snapshot is complete once the batches so far are committed.
    Finished,
    /// The snapshot is abandoned.
    Failed,
}

/// What a machine has found in a batch of its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// The uncompressed size in bytes.
    pub bytes: usize,
    /// Whether a snapshot begins with this batch. A log need not mark its snapshots.
    pub begins_snapshot: bool,
    /// Whether the snapshot that began last ends with this batch.
    pub ends_snapshot: bool,
}

/// A log offset, and the size of all batches before it.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    offset: Offset,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Idle,
    Failed {
        retry_at: Monotonic,
    },
    /// The first part has yet to be written.
    Due,
    /// The last part ends at this offset.
    Committing(Offset),
    /// The last part has appended nothing, so no commit will prompt the next one.
    Yielded,
    Blocked,
    /// The log can be truncated once it is committed up to this offset.
    Finished(Offset),
}

/// The snapshots of one log.
#[derive(Debug, Default)]
pub struct Snapshots {
    phase: Phase,
    /// The size of all batches that were replayed or appended.
    total_bytes: u64,
    /// The start of the latest snapshot, which may be incomplete.
    begun: Option<Mark>,
    complete: Option<Complete>,
}

/// The latest complete snapshot.
#[derive(Clone, Copy, Debug)]
struct Complete {
    start: Mark,
    /// The size of all batches up to its end.
    end_bytes: u64,
}

impl Snapshots {
    /// Accounts for the replayed batch that starts at `offset`.
    pub fn on_replayed(&mut self, offset: Offset, batch: Replayed) {
        if batch.begins_snapshot {
            self.mark_start(offset);
        }
        self.on_appended(batch.bytes);
        // The previous leader may have stopped before it truncated the log. Replayed batches are committed.
        if batch.ends_snapshot {
            self.finish(offset);
        }
    }

    /// Accounts for a new batch of this uncompressed size.
    pub fn on_appended(&mut self, bytes: usize) {
        self.total_bytes += bytes as u64;
    }

    /// Whether a complete snapshot has been replayed or written.
    pub fn has_complete(&self) -> bool {
        self.complete.is_some()
    }

    /// The growth of the log since the end of the latest complete snapshot, in bytes.
    pub fn bytes_since(&self) -> u64 {
        self.total_bytes - self.complete.map_or(0, |complete| complete.end_bytes)
    }

    /// Begins a snapshot if the log has grown enough and at least half of it is obsolete.
    pub fn begin_if_due(&mut self, size: StateSize, now: Monotonic) {
        let is_backing_off = matches!(self.phase, Phase::Failed { retry_at } if now < retry_at);
        let has_grown = self.bytes_since() >= size.growth_bytes_min.max(1);
        let truncated_bytes = self.complete.map_or(0, |complete| complete.start.bytes);
        let is_half_obsolete = (self.total_bytes - truncated_bytes) / 2 >= size.live_bytes;
        if has_grown && is_half_obsolete && !is_backing_off {
            self.begin();
        }
    }

    /// Begins a snapshot, unless one is in progress.
    pub fn begin(&mut self) {
        if matches!(self.phase, Phase::Idle | Phase::Failed { .. }) {
            self.phase = Phase::Due;
        }
    }

    /// The part to write now, if any. `uncommitted` ends at the offset of the next batch. The caller passes the batches of
    /// the part to [`Self::on_appended`], and then calls [`Self::on_written`].
    pub fn next_part(&mut self, uncommitted: Range<Offset>) -> Option<Part> {
        match self.phase {
            Phase::Due => {
                self.mark_start(uncommitted.end);
                Some(Part::First)
            }
            Phase::Committing(end) if end <= uncommitted.start => Some(Part::Next),
            Phase::Yielded | Phase::Blocked => Some(Part::Next),
            Phase::Committing(_) | Phase::Idle | Phase::Failed { .. } | Phase::Finished(_) => None,
        }
    }

    /// Completes a part whose batches have these offsets.
    pub fn on_written(&mut self, progress: Progress, offsets: Range<Offset>, now: Monotonic) {
        match progress {
            Progress::Written if offsets.is_empty() => self.phase = Phase::Yielded,
            Progress::Written => self.phase = Phase::Committing(offsets.end),
            Progress::Blocked if matches!(self.phase, Phase::Due) => {}
            Progress::Blocked => self.phase = Phase::Blocked,
            Progress::Finished => self.finish(offsets.end),
            Progress::Failed => {
                let retry_at = now.plus_ms(RETRY_MS);
                self.phase = Phase::Failed { retry_at };
            }
        }
    }

    /// Whether [`Self::next_part`] is due without any further event.
    pub fn has_yielded(&self) -> bool {
        matches!(self.phase, Phase::Yielded)
    }

    /// The offset below which the log is obsolete, once for each snapshot. It may be below the log start.
    pub fn take_truncation(&mut self, committed: Offset) -> Option<Offset> {
        match self.phase {
            Phase::Finished(end) if end <= committed => {
                self.phase = Phase::Idle;
                self.complete.map(|complete| complete.start.offset)
            }
            _ => None,
        }
    }

    fn mark_start(&mut self, offset: Offset) {
        self.begun = Some(Mark {
            offset,
            bytes: self.total_bytes,
        });
    }

    fn finish(&mut self, end: Offset) {
        // A replay can begin in the middle of a snapshot.
        let Some(start) = self.begun.take() else {
            return;
        };
        self.complete = Some(Complete {
            start,
            end_bytes: self.total_bytes,
        });
        self.phase = Phase::Finished(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Monotonic = Monotonic(0);
    const SIZE: StateSize = StateSize {
        live_bytes: 100,
        growth_bytes_min: 150,
    };

    fn offsets(range: Range<u64>) -> Range<Offset> {
        Offset(range.start)..Offset(range.end)
    }

    /// A snapshot whose first part has the offsets 10 and 11.
    fn begun() -> Snapshots {
        let mut snapshots = Snapshots::default();
        snapshots.on_appended(199);
        snapshots.begin_if_due(SIZE, NOW);
        assert_eq!(snapshots.next_part(offsets(8..10)), None);
        snapshots.on_appended(1);
        snapshots.begin_if_due(SIZE, NOW);
        assert_eq!(snapshots.next_part(offsets(8..10)), Some(Part::First));
        snapshots.on_written(Progress::Written, offsets(10..12), NOW);
        snapshots
    }

    #[test]
    fn parts_and_the_truncation_wait_for_the_commit() {
        let mut snapshots = begun();
        assert_eq!(snapshots.next_part(offsets(11..15)), None);
        assert_eq!(snapshots.next_part(offsets(12..15)), Some(Part::Next));
        // A last part without batches still depends on the transitions before it.
        snapshots.on_written(Progress::Finished, offsets(15..15), NOW);
        assert_eq!(snapshots.take_truncation(Offset(14)), None);
        assert_eq!(snapshots.take_truncation(Offset(15)), Some(Offset(10)));
        assert_eq!(snapshots.take_truncation(Offset(15)), None);
    }

    #[test]
    fn failed_snapshot_truncates_nothing_and_begins_again() {
        let mut snapshots = begun();
        snapshots.on_written(Progress::Failed, offsets(12..12), NOW);
        assert_eq!(snapshots.take_truncation(Offset(20)), None);
        snapshots.begin_if_due(SIZE, NOW);
        assert_eq!(snapshots.next_part(offsets(20..20)), None);
        snapshots.begin_if_due(SIZE, NOW.plus_ms(RETRY_MS));
        assert_eq!(snapshots.next_part(offsets(20..20)), Some(Part::First));
    }

    #[test]
    fn replay_truncates_only_to_a_snapshot_with_both_markers() {
        let begin = Replayed {
            begins_snapshot: true,
            ..Replayed::default()
        };
        let end = Replayed {
            ends_snapshot: true,
            ..Replayed::default()
        };
        for (batches, expected) in [
            ([end, begin, begin], None),
            ([begin, begin, end], Some(Offset(1))),
            ([begin, end, begin], Some(Offset(0))),
        ] {
            let mut snapshots = Snapshots::default();
            for (offset, batch) in (0..).zip(batches) {
                snapshots.on_replayed(Offset(offset), batch);
            }
            assert_eq!(snapshots.take_truncation(Offset(3)), expected);
            assert_eq!(snapshots.next_part(offsets(3..3)), None);
        }
    }
}
