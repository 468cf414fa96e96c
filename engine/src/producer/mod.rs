//! The producer table of one partition: who published what last, so that a doubled publish is
//! recognized and a stale producer is fenced.
//!
//! Invariants:
//! 1. The table moves with the log only: [`ProducerTable::record`] is called for batches that have
//!    been given their offsets, in order, and [`ProducerTable::cut`] when the log is cut.
//! 2. Remembered batches of one producer are in one producer epoch, in order of sequence and of
//!    offset.
//! 3. A producer that appended within the horizon is never evicted, on any replica ([`ProducerBudget`]).
//! 4. A cut makes no batch that is left a gap, and none that went a repeat. Where the table cannot tell where
//!    a producer goes on, it rejects that producer epoch.
//! 5. A batch found in the log was rightly appended: whoever appended it had forgotten whatever a table
//!    made from the log alone would hold against it.
//! 6. A sequence that was never seen here is a gap, not a repeat.

mod budget;
mod describe;
mod eviction;
mod refused;
mod snapshot;

use alloc::collections::{BTreeMap, VecDeque};

use corelog_batch::BatchHeader;

use crate::identity::{LeaderEpoch, Offset, Producer, ProducerEpoch, ProducerId, Sequence};
use crate::limits::PRODUCER_BATCHES;

/// Unbroken sequences are followed back so far: to a quarter of their range, which wraps.
const UNBROKEN_MAX: u32 = 0x2000_0000;

pub use budget::{ENTRY_BYTES, ProducerBudget, ProducerLimits};
pub use refused::{BatchStart, REMEMBERED_MS, RefusedBatches};
pub use snapshot::{SnapshotError, SnapshotForm};

/// A batch that a repeat of it is recognized by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RememberedBatch {
    /// Sequence of its first record.
    pub first_sequence: Sequence,
    /// Sequence of its last record.
    pub last_sequence: Sequence,
    /// The leader epoch that it was appended in.
    pub leader_epoch: LeaderEpoch,
    /// The offset of its first record.
    pub first_offset: Offset,
}

impl RememberedBatch {
    /// One past the offset of its last record.
    pub fn end_offset(&self) -> Offset {
        let span = self.first_sequence.distance_to(self.last_sequence);
        self.first_offset.plus(u64::from(span) + 1)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ProducerState {
    epoch: ProducerEpoch,
    appended_ms: u64,
    /// From here to the newest batch every sequence is in the log. What lies before was never seen here: it
    /// may not be called a repeat.
    unbroken_from: Sequence,
    batches: VecDeque<RememberedBatch>,
    /// What the log holds of the producer before the remembered batches, as far as that is known.
    older: Option<Older>,
}

/// Batches that are no longer remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Older {
    /// The sequence that follows on them.
    next: Sequence,
    /// They lie below this.
    end: Offset,
}

/// What a batch is, by its producer fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No producer id: nothing to check.
    Anonymous,
    /// The next of its producer.
    Next,
    /// Of a producer without state here: may start at any sequence, and is counted.
    Unknown,
    /// A truncation removed more batches of the producer than the table tracks, so this one may be a duplicate.
    SequenceLost,
    /// Stored before, as this.
    Repeat(RememberedBatch),
    /// Stored before, at an offset no longer remembered.
    OldRepeat {
        /// It lies below this.
        below: Offset,
    },
    /// It leaves a gap, or a new epoch does not start at zero.
    Gap,
    /// A newer epoch of the producer exists.
    Fenced,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerTable {
    producers: BTreeMap<ProducerId, ProducerState>,
    recency: eviction::Recency,
    /// Producers added since the last checkpoint.
    added: usize,
}

/// The producer named by a batch, or `None` for an ordinary at-least-once publish.
///
/// A negative epoch or one above [`ProducerEpoch::MAX`] beside an id is refused before this by the
/// batch's verification.
pub fn producer_of(header: &BatchHeader) -> Option<Producer> {
    let id = u64::try_from(header.producer_id).ok()?;
    let epoch = u16::try_from(header.producer_epoch).ok()?;
    Some(Producer {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
    })
}

fn sequences_of(header: &BatchHeader) -> (Sequence, Sequence) {
    let first = Sequence(u32::try_from(header.base_sequence).unwrap_or(0));
    let span = u32::try_from(header.last_offset_delta).unwrap_or(0);
    (first, first.plus(span))
}

impl ProducerTable {
    /// Judges a batch before it is appended. Changes nothing (invariant 1).
    pub fn check(&self, header: &BatchHeader) -> Verdict {
        let Some(producer) = producer_of(header) else {
            return Verdict::Anonymous;
        };
        let Some(state) = self.producers.get(&producer.id) else {
            return Verdict::Unknown;
        };
        let (first, last) = sequences_of(header);
        if producer.epoch < state.epoch {
            return Verdict::Fenced;
        }
        if producer.epoch > state.epoch {
            return if first == Sequence::ZERO {
                Verdict::Next
            } else {
                Verdict::Gap
            };
        }
        if let Some(found) = state
            .batches
            .iter()
            .find(|batch| batch.first_sequence == first && batch.last_sequence == last)
        {
            return Verdict::Repeat(*found);
        }
        let Some(expected) = state.expected() else {
            return Verdict::SequenceLost;
        };
        let below = match (state.batches.front(), state.older) {
            (Some(oldest), _) => oldest.first_offset,
            (None, Some(older)) => older.end,
            (None, None) => return Verdict::SequenceLost,
        };
        let ahead = (first.get().wrapping_sub(expected.get())) & 0x7fff_ffff;
        match ahead {
            0 => Verdict::Next,
            // Half the ring lies ahead of what is expected, half behind it.
            1..0x4000_0000 => Verdict::Gap,
            _ if is_behind(last, expected) && state.has_had(first, expected) => {
                Verdict::OldRepeat { below }
            }
            _ => Verdict::Gap,
        }
    }

    /// Takes note of a batch that has its offset now, appended in `leader_epoch` at `appended_ms`.
    pub fn record(
        &mut self,
        header: &BatchHeader,
        first_offset: Offset,
        leader_epoch: LeaderEpoch,
        appended_ms: u64,
    ) {
        let Some(producer) = producer_of(header) else {
            return;
        };
        let (first_sequence, last_sequence) = sequences_of(header);
        match self.producers.get(&producer.id) {
            Some(state) => self.recency.remove(producer.id, state),
            None => self.added += 1,
        }
        let state = self
            .producers
            .entry(producer.id)
            .or_insert_with(|| ProducerState {
                epoch: producer.epoch,
                appended_ms,
                unbroken_from: first_sequence,
                batches: VecDeque::with_capacity(PRODUCER_BATCHES),
                older: None,
            });
        assert!(
            producer.epoch >= state.epoch,
            "a fenced batch reached the log"
        );
        if producer.epoch > state.epoch {
            state.epoch = producer.epoch;
            state.batches.clear();
            state.older = None;
        }
        state.follow(first_sequence, last_sequence);
        if state.batches.is_empty() && state.older.is_none() {
            state.older = Some(Older {
                next: first_sequence,
                end: Offset::ZERO,
            });
        }
        if let Some(newest) = state.batches.back() {
            assert!(
                newest.first_offset < first_offset,
                "producer batches out of order of offset"
            );
        }
        if state.batches.len() == PRODUCER_BATCHES {
            state.forget_oldest();
        }
        state.batches.push_back(RememberedBatch {
            first_sequence,
            last_sequence,
            leader_epoch,
            first_offset,
        });
        state.appended_ms = appended_ms;
        self.recency.insert(producer.id, state);
        self.trim();
    }

    /// As [`ProducerTable::record`], for a batch that recovery found in the log (invariant 4).
    pub fn replay(
        &mut self,
        header: &BatchHeader,
        first_offset: Offset,
        leader_epoch: LeaderEpoch,
        appended_ms: u64,
    ) {
        if let Some(producer) = producer_of(header)
            && let Some(state) = self.producers.get(&producer.id)
            && state.epoch > producer.epoch
        {
            self.recency.remove(producer.id, state);
            self.producers.remove(&producer.id);
        }
        self.cap_append_times(appended_ms);
        self.record(header, first_offset, leader_epoch, appended_ms);
    }

    /// Forgets every batch at or above `end`, where the log was cut. A producer none of whose remembered
    /// batches is left goes on behind the older ones. If some of those went too nobody knows where that is:
    /// its further batches are [`Verdict::SequenceLost`].
    pub fn cut(&mut self, end: Offset) {
        for state in self.producers.values_mut() {
            state.cut(end);
            state.older = state.older.filter(|older| older.end <= end);
        }
        self.reindex();
    }

    /// The table as it stood when the log reached `offset`, for a log that begins there: what was published
    /// since comes with the batches.
    #[must_use]
    pub fn at(&self, offset: Offset) -> Self {
        let mut table = self.clone();
        table.producers.retain(|_, state| {
            state.cut(offset);
            !state.batches.is_empty()
        });
        table.reindex();
        table
    }

    /// Puts what came later into this table: recovery reads the log above a snapshot before it has
    /// the snapshot.
    pub fn absorb(&mut self, later: Self) {
        self.added += later.added;
        for (id, mut newer) in later.producers {
            match self.producers.get_mut(&id) {
                Some(known) if known.epoch == newer.epoch => {
                    let newest = known.batches.back().map(|batch| batch.first_offset);
                    let is_later = newer.batches.back().map(|batch| batch.first_offset) > newest;
                    if is_later && !newer.goes_on_from(known) {
                        known.unbroken_from = newer.unbroken_from;
                    }
                    newer
                        .batches
                        .retain(|batch| Some(batch.first_offset) > newest);
                    // It has forgotten some itself, which are newer than all that is known here.
                    if newer.older.is_some_and(|older| Some(older.end) > newest) {
                        known.batches.clear();
                        known.older = newer.older;
                    }
                    known.batches.append(&mut newer.batches);
                    while known.batches.len() > PRODUCER_BATCHES {
                        known.forget_oldest();
                    }
                    known.appended_ms = known.appended_ms.max(newer.appended_ms);
                }
                // Also of an older epoch (invariant 4).
                _ => {
                    self.producers.insert(id, newer);
                }
            }
        }
        self.reindex();
        self.trim();
    }
}

impl ProducerState {
    /// The sequence that comes next, if that is known.
    fn expected(&self) -> Option<Sequence> {
        let newest = self.batches.back();
        newest
            .map(|batch| batch.last_sequence.plus(1))
            .or(self.older.map(|older| older.next))
    }

    /// Whether all from `first` to `expected` is in the log.
    fn has_had(&self, first: Sequence, expected: Sequence) -> bool {
        first.distance_to(expected) <= self.unbroken_from.distance_to(expected)
    }

    /// Whether the unbroken sequences here reach back to where an earlier state ends.
    fn goes_on_from(&self, earlier: &Self) -> bool {
        match (earlier.expected(), self.expected()) {
            (Some(end), Some(expected)) => self.has_had(end, expected),
            _ => false,
        }
    }

    /// A batch with these sequences goes into the log.
    fn follow(&mut self, first: Sequence, last: Sequence) {
        if self.expected() != Some(first) {
            self.unbroken_from = first;
        } else if self.unbroken_from.distance_to(last) > UNBROKEN_MAX {
            self.unbroken_from = last.back(UNBROKEN_MAX);
        }
    }

    /// Forgets the batches at or above `end`. If the unbroken sequences began among them nothing is known of those
    /// before, but for the batches that are left.
    fn cut(&mut self, end: Offset) {
        let kept = self
            .batches
            .partition_point(|batch| batch.first_offset < end);
        let goes_on = |index: &usize| match index.checked_sub(1) {
            Some(before) => {
                self.batches[before].last_sequence.plus(1) == self.batches[*index].first_sequence
            }
            None => (self.older).is_none_or(|it| it.next == self.batches[0].first_sequence),
        };
        let was_broken = !(kept..self.batches.len()).all(|index| goes_on(&index));
        if was_broken {
            let begin = (0..kept).rev().find(|index| *index == 0 || !goes_on(index));
            let left = begin.map(|index| self.batches[index].first_sequence);
            let known = left.or(self.older.map(|older| older.next));
            self.unbroken_from = known.unwrap_or(self.unbroken_from);
        }
        self.batches.truncate(kept);
    }

    fn forget_oldest(&mut self) {
        if let Some(oldest) = self.batches.pop_front() {
            self.older = Some(Older {
                next: oldest.last_sequence.plus(1),
                end: oldest.end_offset(),
            });
        }
    }
}

fn is_behind(last: Sequence, expected: Sequence) -> bool {
    let distance = expected.get().wrapping_sub(last.get()) & 0x7fff_ffff;
    (1..0x4000_0000).contains(&distance)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;
    use crate::limits::PRODUCERS_PER_PARTITION_MAX;
    use corelog_batch::BatchHeader;

    fn batch(id: i64, epoch: i16, first: i32, count: i32) -> BatchHeader {
        let mut bytes = [0_u8; corelog_batch::HEADER_BYTES];
        bytes[8..12].copy_from_slice(&49_i32.to_be_bytes());
        bytes[16] = 2;
        bytes[23..27].copy_from_slice(&(count - 1).to_be_bytes());
        bytes[43..51].copy_from_slice(&id.to_be_bytes());
        bytes[51..53].copy_from_slice(&epoch.to_be_bytes());
        bytes[53..57].copy_from_slice(&first.to_be_bytes());
        bytes[57..61].copy_from_slice(&count.to_be_bytes());
        BatchHeader::parse(&bytes).unwrap()
    }

    fn put(table: &mut ProducerTable, header: &BatchHeader, at: u64) {
        table.record(header, Offset(at), LeaderEpoch(1), at);
    }

    #[test]
    fn five_in_flight_and_the_first_sent_again_gets_its_first_offset() {
        let mut table = ProducerTable::default();
        for index in 0..5 {
            put(&mut table, &batch(7, 0, index * 10, 10), index as u64 * 10);
        }
        match table.check(&batch(7, 0, 0, 10)) {
            Verdict::Repeat(found) => {
                assert_eq!(found.first_offset, Offset(0));
                assert_eq!(found.end_offset(), Offset(10));
            }
            other => panic!("{other:?}"),
        }
        put(&mut table, &batch(7, 0, 50, 10), 50);
        let below = Offset(10);
        assert_eq!(
            table.check(&batch(7, 0, 0, 10)),
            Verdict::OldRepeat { below }
        );
        assert_eq!(table.check(&batch(7, 0, 60, 1)), Verdict::Next);
        assert_eq!(table.check(&batch(7, 0, 61, 1)), Verdict::Gap);
    }

    #[test]
    fn what_was_never_seen_is_no_repeat() {
        let mut table = ProducerTable::default();
        put(&mut table, &batch(7, 0, 5, 1), 5);
        assert_eq!(table.check(&batch(7, 0, 4, 1)), Verdict::Gap);
        for sequence in 6..20 {
            put(&mut table, &batch(7, 0, sequence, 1), sequence as u64);
        }
        for form in [SnapshotForm::Alone, SnapshotForm::Replicated] {
            let restored = ProducerTable::restore(&table.snapshot(form)).unwrap();
            let below = Offset(15);
            let old = Verdict::OldRepeat { below };
            assert_eq!(restored.check(&batch(7, 0, 5, 1)), old);
            assert_eq!(restored.check(&batch(7, 0, 4, 1)), Verdict::Gap);
        }
    }

    #[test]
    fn a_cut_below_a_jump_of_sequences_makes_no_repeats_of_what_was_never_seen() {
        let mut table = ProducerTable::default();
        for (at, sequence) in [10, 11, 12, 500, 501].into_iter().enumerate() {
            put(&mut table, &batch(7, 0, sequence, 1), at as u64);
        }
        assert_eq!(table.check(&batch(7, 0, 499, 1)), Verdict::Gap);
        table.cut(Offset(3));
        assert_eq!(table.check(&batch(7, 0, 13, 1)), Verdict::Next);
        assert_eq!(table.check(&batch(7, 0, 9, 1)), Verdict::Gap);
        assert!(matches!(
            table.check(&batch(7, 0, 11, 1)),
            Verdict::Repeat(_)
        ));
    }

    #[test]
    fn what_comes_later_says_where_unbroken_sequences_begin() {
        let table_of = |sequences: core::ops::Range<i32>, from: u64| {
            let mut table = ProducerTable::default();
            for (at, sequence) in sequences.enumerate() {
                put(&mut table, &batch(7, 0, sequence, 1), from + at as u64);
            }
            table
        };
        let is_known = |later: ProducerTable| {
            let mut table = table_of(3..6, 0);
            table.absorb(later);
            matches!(table.check(&batch(7, 0, 3, 1)), Verdict::OldRepeat { .. })
        };
        assert!(is_known(table_of(6..12, 3)));
        // Read from a point that the snapshot covers, too.
        assert!(is_known(table_of(4..12, 1)));
        assert!(!is_known(table_of(7..12, 3)));
    }

    #[test]
    fn older_epochs_are_fenced_and_new_ones_start_at_zero() {
        let mut table = ProducerTable::default();
        put(&mut table, &batch(7, 3, 5, 1), 0);
        assert_eq!(table.check(&batch(7, 2, 6, 1)), Verdict::Fenced);
        assert_eq!(table.check(&batch(7, 4, 6, 1)), Verdict::Gap);
        assert_eq!(table.check(&batch(7, 4, 0, 1)), Verdict::Next);
        assert_eq!(table.check(&batch(8, 0, 99, 1)), Verdict::Unknown);
    }

    #[test]
    fn sequences_wrap_at_the_end_of_their_range() {
        let mut table = ProducerTable::default();
        put(&mut table, &batch(7, 0, i32::MAX - 5, 4), 0);
        put(&mut table, &batch(7, 0, i32::MAX - 1, 4), 4);
        match table.check(&batch(7, 0, i32::MAX - 1, 4)) {
            Verdict::Repeat(found) => assert_eq!(found.end_offset(), Offset(8)),
            other => panic!("{other:?}"),
        }
        assert_eq!(table.check(&batch(7, 0, 2, 1)), Verdict::Next);
        assert_eq!(table.check(&batch(7, 0, 3, 1)), Verdict::Gap);
        assert_eq!(
            table.check(&batch(7, 0, i32::MAX - 5, 2)),
            Verdict::OldRepeat { below: Offset(0) }
        );
    }

    #[test]
    fn a_cut_of_the_log_cuts_the_table() {
        let mut table = ProducerTable::default();
        put(&mut table, &batch(7, 0, 0, 10), 0);
        put(&mut table, &batch(7, 0, 10, 10), 10);
        put(&mut table, &batch(8, 0, 0, 10), 20);
        table.cut(Offset(10));
        assert_eq!(table.check(&batch(7, 0, 10, 10)), Verdict::Next);
        assert_eq!(table.check(&batch(8, 0, 10, 10)), Verdict::Gap);
        assert_eq!(table.check(&batch(8, 0, 0, 10)), Verdict::Next);
    }

    #[test]
    fn a_cut_of_all_that_is_remembered_makes_neither_a_gap_nor_a_repeat() {
        let filled = |count: i32| {
            let mut table = ProducerTable::default();
            for index in 0..count {
                put(&mut table, &batch(7, 0, index, 1), index as u64);
            }
            table
        };
        // Batches 4 to 8 are remembered, and all of them go: the log goes on with 4.
        let mut table = filled(9);
        table.cut(Offset(4));
        for _ in 0..2 {
            assert_eq!(table.check(&batch(7, 0, 4, 1)), Verdict::Next);
            assert_eq!(table.check(&batch(7, 0, 5, 1)), Verdict::Gap);
            let below = Offset(4);
            assert_eq!(
                table.check(&batch(7, 0, 3, 1)),
                Verdict::OldRepeat { below }
            );
            let bytes = table.snapshot(SnapshotForm::Replicated);
            table = ProducerTable::restore(&bytes).unwrap();
        }
        put(&mut table, &batch(7, 0, 4, 1), 4);
        assert_eq!(table.check(&batch(7, 0, 5, 1)), Verdict::Next);
        // Batch 3 goes, too, and nobody knows any more that it was there.
        let mut table = filled(9);
        table.cut(Offset(3));
        let table = ProducerTable::restore(&table.snapshot(SnapshotForm::Alone)).unwrap();
        // Batch 2 is still in the log, and must not be stored again.
        assert_eq!(table.check(&batch(7, 0, 2, 1)), Verdict::SequenceLost);
        assert_eq!(table.check(&batch(7, 1, 0, 1)), Verdict::Next);
    }

    #[test]
    fn a_log_that_begins_later_gets_the_table_of_that_point() {
        let mut table = ProducerTable::default();
        put(&mut table, &batch(7, 0, 0, 10), 0);
        put(&mut table, &batch(7, 0, 10, 10), 10);
        put(&mut table, &batch(8, 0, 0, 10), 20);
        let then = table.at(Offset(10));
        assert_eq!(then.check(&batch(7, 0, 10, 10)), Verdict::Next);
        assert_eq!(then.check(&batch(8, 0, 0, 10)), Verdict::Unknown);
        assert!(table.at(Offset(0)).is_empty());
    }

    #[test]
    fn a_snapshot_restores_the_table_and_no_truncation_of_it_does() {
        let mut table = ProducerTable::default();
        for id in 0..20 {
            put(&mut table, &batch(id, 1, 0, 3), id as u64 * 3);
        }
        for form in [SnapshotForm::Alone, SnapshotForm::Replicated] {
            let bytes = table.snapshot(form);
            let restored = ProducerTable::restore(&bytes).unwrap();
            assert_eq!(restored.snapshot(form), bytes);
            assert_eq!(restored.check(&batch(3, 1, 3, 1)), Verdict::Next);
            for end in 0..bytes.len() {
                assert!(ProducerTable::restore(&bytes[..end]).is_err());
            }
        }
    }

    #[test]
    fn what_the_log_holds_is_never_held_against_it() {
        // Forgotten at epoch 3, then back with epoch 1: the log has both.
        let mut table = ProducerTable::default();
        put(&mut table, &batch(7, 3, 0, 1), 0);
        table.replay(&batch(7, 1, 5, 1), Offset(1), LeaderEpoch(1), 1);
        assert_eq!(table.check(&batch(7, 1, 6, 1)), Verdict::Next);
        let mut snapshot = ProducerTable::default();
        put(&mut snapshot, &batch(7, 3, 0, 1), 0);
        let mut later = ProducerTable::default();
        put(&mut later, &batch(7, 1, 5, 1), 1);
        snapshot.absorb(later);
        assert_eq!(snapshot.check(&batch(7, 1, 6, 1)), Verdict::Next);
    }

    #[test]
    fn of_producers_read_from_the_log_the_one_with_the_oldest_batch_makes_room() {
        let mut table = ProducerTable::default();
        for id in 0..PRODUCERS_PER_PARTITION_MAX as i64 {
            let at = Offset((id as u64 + 10) % PRODUCERS_PER_PARTITION_MAX as u64);
            table.replay(&batch(id, 0, 0, 1), at, LeaderEpoch(1), 5);
        }
        let oldest = PRODUCERS_PER_PARTITION_MAX as i64 - 10;
        table.replay(
            &batch(-2 + 1_000_000, 0, 0, 1),
            Offset(1 << 30),
            LeaderEpoch(1),
            5,
        );
        assert_eq!(table.check(&batch(oldest, 0, 1, 1)), Verdict::Unknown);
        assert_eq!(table.check(&batch(0, 0, 1, 1)), Verdict::Next);
    }

    #[test]
    fn replicated_producers_are_newer_than_recovered_ones() {
        let mut table = ProducerTable::default();
        let (recovered_ms, appended_ms) = (900, 500);
        table.replay(&batch(2, 0, 0, 1), Offset(0), LeaderEpoch(1), recovered_ms);
        table.replay(&batch(1, 0, 0, 1), Offset(1), LeaderEpoch(1), appended_ms);
        assert!(table.evict_idle(501));
        assert!(table.knows(ProducerId(1)));
    }

    #[test]
    fn producers_with_append_times_in_the_future_become_idle() {
        let mut table = ProducerTable::default();
        let at = |ms| crate::time::Monotonic(0).plus_ms(ms);
        table.record(&batch(1, 0, 0, 1), Offset(0), LeaderEpoch(1), u64::MAX);
        table.tick(Offset(1), at(0), 100);
        table.record(&batch(2, 0, 0, 1), Offset(1), LeaderEpoch(1), u64::MAX);
        table.tick(Offset(2), at(99), 100);
        assert!(!table.evict_idle(5));
        table.tick(Offset(2), at(100), 100);
        assert!(table.evict_idle(5));
        assert!(!table.evict_idle(5));
        assert!(table.knows(ProducerId(2)));
    }
}
