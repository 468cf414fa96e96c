//! Idempotent producer state (KIP-98). Each partition tracks the latest batches of its producers to
//! detect duplicates and fence stale producer epochs.
//!
//! Invariants:
//! 1. The table follows the log: [`ProducerTable::record`] is called in order for batches that have
//!    been assigned offsets, and [`ProducerTable::truncate`] is called when the log is truncated.
//! 2. The tracked batches of a producer belong to one producer epoch and are ordered by sequence
//!    and by offset.
//! 3. A producer that appended within the horizon is never evicted, on any replica
//!    ([`ProducerBudget`]).
//! 4. After a truncation, no retained batch is reported as a gap and no removed batch as a
//!    duplicate. If the next sequence of a producer is unknown, the table rejects that producer
//!    epoch.
//! 5. A batch in the log is always accepted during replay. If it conflicts with earlier batches,
//!    the leader that appended it had already evicted their state.
//! 6. A sequence that this partition has never seen is a gap, not a duplicate.
//! 7. A dead-letter outbox may resend its last batch after any delay, so its state is kept at least
//!    as long as that batch.
//! 8. The numbers of producers and of their tracked batches are within the limits of a snapshot.

mod budget;
mod eviction;
mod markers;
mod order;
mod recent;
mod rejections;
mod snapshot;
mod transactions;
mod voids;

use alloc::collections::{BTreeMap, VecDeque};
use core::cmp::Ordering;

use corelog_batch::BatchHeader;

use crate::ids::{LeaderEpoch, Offset, Producer, ProducerEpoch, ProducerId, Sequence};
use crate::invariants::{Checker, invariant};
use crate::limits::{PRODUCER_BATCHES, PRODUCERS_PER_PARTITION_MAX};
use crate::rejection::{Rejection, StaleEpoch};

/// Maximum length of the tracked contiguous sequence range: a quarter of the sequence space, which
/// wraps.
const CONTIGUOUS_SEQUENCES_MAX: u32 = 0x2000_0000;

pub use budget::{ENTRY_BYTES, ProducerBudget, ProducerMemory};
pub use markers::{
    ABORTED_MAX, AbortedTransaction, Marker, OpenTransaction, Outcome, Protocol, TransactionRef,
    aborted_in,
};
pub(crate) use recent::has_dead_letters;
pub use recent::{RecentMessage, RecentMessages, RepeatedRecord};
pub use rejections::{BatchStart, ConnectionOrder, REJECTION_TTL_MS, RejectedBatches, Submission};
pub use snapshot::{SNAPSHOT_BYTES_MAX, SnapshotError};
pub use transactions::TransactionTable;
pub use voids::Voids;

/// The metadata of an appended batch, used to detect duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchMetadata {
    /// The sequence of the first record.
    pub first_sequence: Sequence,
    /// The sequence of the last record.
    pub last_sequence: Sequence,
    /// The leader epoch in which the batch was appended.
    pub leader_epoch: LeaderEpoch,
    /// The offset of the first record.
    pub first_offset: Offset,
}

impl BatchMetadata {
    /// The offset after the last record.
    pub fn end_offset(&self) -> Offset {
        let span = self.first_sequence.distance_to(self.last_sequence);
        self.first_offset.plus(u64::from(span) + 1)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ProducerState {
    epoch: ProducerEpoch,
    appended_ms: u64,
    /// Every sequence from this one through the latest batch is in the log. Earlier sequences were
    /// never seen and must not be reported as duplicates.
    contiguous_from: Sequence,
    batches: VecDeque<BatchMetadata>,
    /// A summary of the producer's batches that precede `batches`, if known.
    older: Option<OlderBatches>,
}

/// A summary of batches that are no longer tracked individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OlderBatches {
    /// The sequence that follows these batches.
    next_sequence: Sequence,
    /// All of these batches are below this offset.
    end_offset: Offset,
}

/// The state of a producer in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
pub struct ActiveProducer {
    /// The producer id and its latest epoch.
    #[n(0)]
    pub producer: Producer,
    /// The sequence of the last record, if known.
    #[n(1)]
    pub last_sequence: Option<Sequence>,
    /// The time of the last append, in milliseconds since the Unix epoch.
    #[n(2)]
    pub appended_ms: u64,
}

/// The result of checking a batch's producer id, epoch and sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SequenceCheck {
    /// The batch has no producer id, so there is nothing to check.
    NoProducerId,
    /// The batch has the expected sequence.
    Next,
    /// The partition has no state for the producer, which may start at any sequence. Such batches
    /// are counted.
    UnknownProducer,
    /// A truncation removed more batches of the producer than the table tracks, so this one may be a duplicate.
    SequenceLost,
    /// A duplicate of this batch.
    Duplicate(BatchMetadata),
    /// A duplicate of a batch whose offset is no longer tracked.
    OldDuplicate {
        /// The original batch is below this offset.
        below: Offset,
    },
    /// The sequence is out of order, or a new epoch does not start at sequence zero.
    Gap,
    /// A newer epoch of the producer exists.
    Fenced,
}

/// The state of the idempotent producers of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerTable {
    producers: BTreeMap<ProducerId, ProducerState>,
    recency: eviction::Recency,
    /// Producers added since the last checkpoint.
    added: usize,
    /// Recent messages added since the last checkpoint.
    added_messages: usize,
    transactions: TransactionTable,
    recent: RecentMessages,
}

/// The producer id and epoch of a batch, or `None` if it has no sequence: its producer is not
/// idempotent, or it is a transaction marker.
///
/// Batch validation has already rejected a producer id with a negative epoch or one above
/// [`ProducerEpoch::MAX`].
#[inline]
pub fn batch_producer(header: &BatchHeader) -> Option<Producer> {
    if header.attributes.is_control() {
        return None;
    }
    let id = u64::try_from(header.producer_id).ok()?;
    let epoch = u16::try_from(header.producer_epoch).ok()?;
    Some(Producer {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
    })
}

#[inline]
fn sequence_range(header: &BatchHeader) -> (Sequence, Sequence) {
    let first = Sequence(u32::try_from(header.base_sequence).unwrap_or(0));
    let span = u32::try_from(header.last_offset_delta).unwrap_or(0);
    (first, first.plus(span))
}

impl ProducerTable {
    /// Checks a batch before it is appended, without modifying the table (invariant 1).
    pub fn check(&self, header: &BatchHeader) -> SequenceCheck {
        let Some(producer) = batch_producer(header) else {
            return SequenceCheck::NoProducerId;
        };
        let Some(state) = self.producers.get(&producer.id) else {
            return SequenceCheck::UnknownProducer;
        };
        let (first, last) = sequence_range(header);
        if producer.epoch < state.epoch {
            return SequenceCheck::Fenced;
        }
        if producer.epoch > state.epoch {
            return if first == Sequence::ZERO {
                SequenceCheck::Next
            } else {
                SequenceCheck::Gap
            };
        }
        if let Some(found) = state
            .batches
            .iter()
            .find(|batch| batch.first_sequence == first && batch.last_sequence == last)
        {
            return SequenceCheck::Duplicate(*found);
        }
        let Some(expected) = state.next_sequence() else {
            return SequenceCheck::SequenceLost;
        };
        let below = match (state.batches.front(), state.older) {
            (Some(oldest), _) => oldest.first_offset,
            (None, Some(older)) => older.end_offset,
            (None, None) => return SequenceCheck::SequenceLost,
        };
        let ahead = (first.get().wrapping_sub(expected.get())) & 0x7fff_ffff;
        match ahead {
            0 => SequenceCheck::Next,
            // Sequences wrap, so half of the sequence space counts as ahead of the expected value
            // and half as behind it.
            1..0x4000_0000 => SequenceCheck::Gap,
            _ if is_behind(last, expected) && state.contains_range(first, expected) => {
                SequenceCheck::OldDuplicate { below }
            }
            _ => SequenceCheck::Gap,
        }
    }

    /// The error for a batch whose check returned [`SequenceCheck::Gap`] or [`SequenceCheck::Fenced`].
    pub fn sequence_error(&self, header: &BatchHeader) -> Rejection {
        let Some(start @ BatchStart { producer, .. }) = BatchStart::from_header(header) else {
            unreachable!("a batch without a producer id has no sequence")
        };
        let state = &self.producers[&producer.id];
        let current = state.epoch;
        match producer.epoch.cmp(&current) {
            Ordering::Less => {
                Rejection::InvalidProducerEpoch(Some(StaleEpoch { producer, current }))
            }
            Ordering::Equal => start.out_of_order(state.next_sequence()),
            Ordering::Greater => start.out_of_order(Some(Sequence::ZERO)),
        }
    }

    /// Records a batch that was appended at `first_offset` in `leader_epoch`, at the time
    /// `appended_ms`.
    pub fn record(
        &mut self,
        header: &BatchHeader,
        first_offset: Offset,
        leader_epoch: LeaderEpoch,
        appended_ms: u64,
    ) {
        let Some(producer) = batch_producer(header) else {
            return;
        };
        let (first_sequence, last_sequence) = sequence_range(header);
        let count = self.producers.len();
        let state = self
            .producers
            .entry(producer.id)
            .and_modify(|state| self.recency.remove(producer.id, state))
            .or_insert_with(|| ProducerState {
                epoch: producer.epoch,
                appended_ms,
                contiguous_from: first_sequence,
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
        state.update_contiguous_range(first_sequence, last_sequence);
        if state.batches.is_empty() && state.older.is_none() {
            state.older = Some(OlderBatches {
                next_sequence: first_sequence,
                end_offset: Offset::ZERO,
            });
        }
        if let Some(newest) = state.batches.back() {
            assert!(
                newest.first_offset < first_offset,
                "producer batches are not in offset order"
            );
        }
        if state.batches.len() == PRODUCER_BATCHES {
            state.drop_oldest_batch();
        }
        state.batches.push_back(BatchMetadata {
            first_sequence,
            last_sequence,
            leader_epoch,
            first_offset,
        });
        state.appended_ms = appended_ms;
        self.recency.insert(producer.id, state);
        if self.producers.len() > count {
            self.added += 1;
            self.trim();
        }
    }

    /// Like [`ProducerTable::record`], for a batch that is already in the log (invariant 5).
    pub fn replay(
        &mut self,
        header: &BatchHeader,
        first_offset: Offset,
        leader_epoch: LeaderEpoch,
        appended_ms: u64,
    ) {
        if let Some(producer) = batch_producer(header)
            && let Some(state) = self.producers.get(&producer.id)
            && state.epoch > producer.epoch
        {
            self.recency.remove(producer.id, state);
            self.producers.remove(&producer.id);
        }
        self.cap_append_times(appended_ms);
        self.record(header, first_offset, leader_epoch, appended_ms);
    }

    /// Removes all batches at or above `end` after a log truncation. A producer with no remaining
    /// tracked batch continues after its older batches. If some of those were truncated too, its
    /// next sequence is unknown and further batches yield [`SequenceCheck::SequenceLost`].
    pub fn truncate(&mut self, end: Offset) {
        for state in self.producers.values_mut() {
            state.truncate(end);
            state.older = state.older.filter(|older| older.end_offset <= end);
        }
        self.transactions.truncate(end);
        self.recent.truncate(end);
        self.reindex();
    }

    /// Returns the table as of `offset`, for a log that starts at that offset and rebuilds later
    /// state from its batches.
    #[must_use]
    pub fn as_of(&self, offset: Offset) -> Self {
        let mut table = Self {
            producers: self.producers.clone(),
            transactions: self.transactions.as_of(offset),
            recent: self.recent.clone(),
            ..Self::default()
        };
        table.recent.truncate(offset);
        table.producers.retain(|_, state| {
            state.truncate(offset);
            // All tracked batches may be uncommitted, and the producer then continues after the older ones.
            let ends_earlier =
                |older: OlderBatches| (Offset(1)..=offset).contains(&older.end_offset);
            !state.batches.is_empty() || state.older.is_some_and(ends_earlier)
        });
        table.reindex();
        table
    }

    /// Merges a table built from later batches into this one. Recovery needs this because it scans
    /// the log above a snapshot before it loads the snapshot.
    pub fn merge(&mut self, later: Self) {
        self.added += later.added;
        self.added_messages += later.added_messages;
        self.recent.merge(later.recent);
        for (id, mut newer) in later.producers {
            match self.producers.get_mut(&id) {
                Some(existing) if existing.epoch == newer.epoch => {
                    let newest = existing.batches.back().map(|batch| batch.first_offset);
                    let is_new = |offset| newest.is_none_or(|newest| offset > newest);
                    let is_later = newer
                        .batches
                        .back()
                        .is_some_and(|batch| is_new(batch.first_offset));
                    if is_later && !newer.continues_from(existing) {
                        existing.contiguous_from = newer.contiguous_from;
                    }
                    newer.batches.retain(|batch| is_new(batch.first_offset));
                    // The later table has already dropped batches that are newer than all batches
                    // in this one.
                    if newer.older.is_some_and(|older| is_new(older.end_offset)) {
                        existing.batches.clear();
                        existing.older = newer.older;
                    }
                    existing.batches.append(&mut newer.batches);
                    while existing.batches.len() > PRODUCER_BATCHES {
                        existing.drop_oldest_batch();
                    }
                    existing.appended_ms = existing.appended_ms.max(newer.appended_ms);
                }
                // The later state wins even if its epoch is older (invariant 5).
                _ => {
                    self.producers.insert(id, newer);
                }
            }
        }
        self.reindex();
        self.trim();
    }

    /// All tracked producers, ordered by id.
    pub fn active(&self) -> impl Iterator<Item = ActiveProducer> {
        self.producers.iter().map(|(&id, state)| ActiveProducer {
            producer: Producer {
                id,
                epoch: state.epoch,
            },
            last_sequence: state.batches.back().map(|batch| batch.last_sequence),
            appended_ms: state.appended_ms,
        })
    }

    /// Whether a replica that rebuilds the table from the log needs this batch: it is one of those
    /// that are tracked, or no later batch of its producer is known to be below `committed`.
    pub(crate) fn needs_batch(&self, header: &BatchHeader, committed: Offset) -> bool {
        let Some(state) =
            batch_producer(header).and_then(|producer| self.producers.get(&producer.id))
        else {
            return false;
        };
        let offset = Offset(header.base_offset.unsigned_abs());
        let end = Offset(header.next_offset().unsigned_abs());
        let tracked = || state.batches.iter().map(|batch| batch.first_offset);
        let has_successor = tracked().any(|first| (end..committed).contains(&first))
            || state
                .older
                .is_some_and(|older| end < older.end_offset && older.end_offset <= committed);
        !has_successor || tracked().any(|first| first == offset)
    }

    /// Whether the table contains `producer`.
    #[inline]
    pub fn contains(&self, producer: ProducerId) -> bool {
        self.producers.contains_key(&producer)
    }

    /// The number of tracked producers.
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    /// Whether the table has no producers, transactions or recent messages.
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty() && self.transactions.is_empty() && self.recent.is_empty()
    }

    /// The size of the table with its transactions and recent messages, in entries of [`ENTRY_BYTES`].
    pub(crate) fn entries(&self) -> usize {
        self.len() + self.transactions.entries() + self.recent.entries()
    }

    /// The messages in the deduplication window. [`Self::record`] does not change them.
    pub fn recent(&self) -> &RecentMessages {
        &self.recent
    }

    /// Adds the messages of a batch that was appended at `first` to the deduplication window.
    pub(crate) fn record_messages(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        first: Offset,
        appended_ms: u64,
        table: Option<&corelog_batch::SlotTable>,
    ) {
        self.added_messages += self.recent.record(header, batch, first, appended_ms, table);
    }

    /// See [`Self::recent`].
    pub(crate) fn recent_mut(&mut self) -> &mut RecentMessages {
        &mut self.recent
    }

    /// The transactions. They share the table's snapshot and truncation, but [`Self::record`] and [`Self::merge`] do not
    /// change them.
    pub fn transactions(&self) -> &TransactionTable {
        &self.transactions
    }

    /// See [`Self::transactions`].
    pub fn transactions_mut(&mut self) -> &mut TransactionTable {
        &mut self.transactions
    }

    pub(crate) fn check_invariants(&self, checker: &mut Checker) {
        invariant!(
            8,
            self.len() <= PRODUCERS_PER_PARTITION_MAX,
            "the table has {} producers",
            self.len()
        );
        for (id, state) in checker.walk(&self.producers) {
            invariant!(
                8,
                state.batches.len() <= PRODUCER_BATCHES,
                "producer {id} has {state:?}"
            );
        }
        self.recency.check_invariants(&self.producers, checker);
        self.transactions.check_invariants(checker);
        self.recent.check_invariants(checker);
    }
}

impl ProducerState {
    /// The next expected sequence, if known.
    fn next_sequence(&self) -> Option<Sequence> {
        let newest = self.batches.back();
        newest
            .map(|batch| batch.last_sequence.plus(1))
            .or(self.older.map(|older| older.next_sequence))
    }

    /// Whether all sequences in `first..expected` are in the log.
    fn contains_range(&self, first: Sequence, expected: Sequence) -> bool {
        first.distance_to(expected) <= self.contiguous_from.distance_to(expected)
    }

    /// Whether the contiguous sequence range extends back to the end of `earlier`.
    fn continues_from(&self, earlier: &Self) -> bool {
        match (earlier.next_sequence(), self.next_sequence()) {
            (Some(end), Some(expected)) => self.contains_range(end, expected),
            _ => false,
        }
    }

    /// Updates `contiguous_from` for a new batch with the sequences `first..=last`.
    fn update_contiguous_range(&mut self, first: Sequence, last: Sequence) {
        if self.next_sequence() != Some(first) {
            self.contiguous_from = first;
        } else if self.contiguous_from.distance_to(last) > CONTIGUOUS_SEQUENCES_MAX {
            self.contiguous_from = last.minus(CONTIGUOUS_SEQUENCES_MAX);
        }
    }

    /// Removes the batches at or above `end`. If the contiguous range started among them, it is
    /// recomputed from the remaining batches, and earlier sequences are treated as unseen.
    fn truncate(&mut self, end: Offset) {
        let kept = self
            .batches
            .partition_point(|batch| batch.first_offset < end);
        let is_contiguous = |index: &usize| match index.checked_sub(1) {
            Some(before) => {
                self.batches[before].last_sequence.plus(1) == self.batches[*index].first_sequence
            }
            None => (self.older)
                .is_none_or(|older| older.next_sequence == self.batches[0].first_sequence),
        };
        let removes_gap = !(kept..self.batches.len()).all(|index| is_contiguous(&index));
        if removes_gap {
            let begin = (0..kept)
                .rev()
                .find(|index| *index == 0 || !is_contiguous(index));
            let retained_start = begin.map(|index| self.batches[index].first_sequence);
            let start = retained_start.or(self.older.map(|older| older.next_sequence));
            self.contiguous_from = start.unwrap_or(self.contiguous_from);
        }
        self.batches.truncate(kept);
    }

    fn drop_oldest_batch(&mut self) {
        if let Some(oldest) = self.batches.pop_front() {
            self.older = Some(OlderBatches {
                next_sequence: oldest.last_sequence.plus(1),
                end_offset: oldest.end_offset(),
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
    use corelog_batch::BatchHeader;

    fn batch(id: i64, epoch: i16, first: i32, count: i32) -> BatchHeader {
        BatchHeader::parse(&encoded_header(id, epoch, first, count)).unwrap()
    }

    pub(super) fn encoded_header(
        id: i64,
        epoch: i16,
        first: i32,
        count: i32,
    ) -> [u8; corelog_batch::HEADER_BYTES] {
        let mut bytes = [0_u8; corelog_batch::HEADER_BYTES];
        bytes[8..12].copy_from_slice(&49_i32.to_be_bytes());
        bytes[16] = 2;
        bytes[23..27].copy_from_slice(&(count - 1).to_be_bytes());
        bytes[43..51].copy_from_slice(&id.to_be_bytes());
        bytes[51..53].copy_from_slice(&epoch.to_be_bytes());
        bytes[53..57].copy_from_slice(&first.to_be_bytes());
        bytes[57..61].copy_from_slice(&count.to_be_bytes());
        bytes
    }

    fn append(table: &mut ProducerTable, header: &BatchHeader, offset: u64) {
        table.record(header, Offset(offset), LeaderEpoch(1), offset);
    }

    #[test]
    fn duplicate_of_last_five_batches_returns_original_offset() {
        let mut table = ProducerTable::default();
        for index in 0..5 {
            append(&mut table, &batch(7, 0, index * 10, 10), index as u64 * 10);
        }
        match table.check(&batch(7, 0, 0, 10)) {
            SequenceCheck::Duplicate(found) => {
                assert_eq!(found.first_offset, Offset(0));
                assert_eq!(found.end_offset(), Offset(10));
            }
            other => panic!("{other:?}"),
        }
        append(&mut table, &batch(7, 0, 50, 10), 50);
        let below = Offset(10);
        assert_eq!(
            table.check(&batch(7, 0, 0, 10)),
            SequenceCheck::OldDuplicate { below }
        );
        assert_eq!(table.check(&batch(7, 0, 60, 1)), SequenceCheck::Next);
        assert_eq!(table.check(&batch(7, 0, 61, 1)), SequenceCheck::Gap);
    }

    #[test]
    fn unseen_sequence_is_not_a_duplicate() {
        let mut table = ProducerTable::default();
        append(&mut table, &batch(7, 0, 5, 1), 5);
        assert_eq!(table.check(&batch(7, 0, 4, 1)), SequenceCheck::Gap);
        for sequence in 6..20 {
            append(&mut table, &batch(7, 0, sequence, 1), sequence as u64);
        }
        let restored = ProducerTable::restore(&table.snapshot()).unwrap();
        let below = Offset(15);
        let old = SequenceCheck::OldDuplicate { below };
        assert_eq!(restored.check(&batch(7, 0, 5, 1)), old);
        assert_eq!(restored.check(&batch(7, 0, 4, 1)), SequenceCheck::Gap);
    }

    #[test]
    fn truncation_below_sequence_jump_creates_no_false_duplicates() {
        let mut table = ProducerTable::default();
        for (offset, sequence) in [10, 11, 12, 500, 501].into_iter().enumerate() {
            append(&mut table, &batch(7, 0, sequence, 1), offset as u64);
        }
        assert_eq!(table.check(&batch(7, 0, 499, 1)), SequenceCheck::Gap);
        table.truncate(Offset(3));
        assert_eq!(table.check(&batch(7, 0, 13, 1)), SequenceCheck::Next);
        assert_eq!(table.check(&batch(7, 0, 9, 1)), SequenceCheck::Gap);
        assert!(matches!(
            table.check(&batch(7, 0, 11, 1)),
            SequenceCheck::Duplicate(_)
        ));
    }

    #[test]
    fn merge_keeps_contiguous_range_only_without_gap() {
        let build_table = |sequences: core::ops::Range<i32>, from: u64| {
            let mut table = ProducerTable::default();
            for (offset, sequence) in sequences.enumerate() {
                append(&mut table, &batch(7, 0, sequence, 1), from + offset as u64);
            }
            table
        };
        let is_duplicate = |later: ProducerTable| {
            let mut table = build_table(3..6, 0);
            table.merge(later);
            matches!(
                table.check(&batch(7, 0, 3, 1)),
                SequenceCheck::OldDuplicate { .. }
            )
        };
        assert!(is_duplicate(build_table(6..12, 3)));
        // The later table overlaps the snapshot.
        assert!(is_duplicate(build_table(4..12, 1)));
        assert!(!is_duplicate(build_table(7..12, 3)));
    }

    #[test]
    fn older_epochs_are_fenced_and_new_ones_start_at_zero() {
        let mut table = ProducerTable::default();
        append(&mut table, &batch(7, 3, 5, 1), 0);
        assert_eq!(table.check(&batch(7, 2, 6, 1)), SequenceCheck::Fenced);
        assert_eq!(table.check(&batch(7, 4, 6, 1)), SequenceCheck::Gap);
        assert_eq!(table.check(&batch(7, 4, 0, 1)), SequenceCheck::Next);
        assert_eq!(
            table.check(&batch(8, 0, 99, 1)),
            SequenceCheck::UnknownProducer
        );
    }

    #[test]
    fn sequences_wrap_at_the_end_of_their_range() {
        let mut table = ProducerTable::default();
        append(&mut table, &batch(7, 0, i32::MAX - 5, 4), 0);
        append(&mut table, &batch(7, 0, i32::MAX - 1, 4), 4);
        match table.check(&batch(7, 0, i32::MAX - 1, 4)) {
            SequenceCheck::Duplicate(found) => assert_eq!(found.end_offset(), Offset(8)),
            other => panic!("{other:?}"),
        }
        assert_eq!(table.check(&batch(7, 0, 2, 1)), SequenceCheck::Next);
        assert_eq!(table.check(&batch(7, 0, 3, 1)), SequenceCheck::Gap);
        assert_eq!(
            table.check(&batch(7, 0, i32::MAX - 5, 2)),
            SequenceCheck::OldDuplicate { below: Offset(0) }
        );
    }

    #[test]
    fn truncation_rewinds_producer_sequences() {
        let mut table = ProducerTable::default();
        append(&mut table, &batch(7, 0, 0, 10), 0);
        append(&mut table, &batch(7, 0, 10, 10), 10);
        append(&mut table, &batch(8, 0, 0, 10), 20);
        table.truncate(Offset(10));
        assert_eq!(table.check(&batch(7, 0, 10, 10)), SequenceCheck::Next);
        assert_eq!(table.check(&batch(8, 0, 10, 10)), SequenceCheck::Gap);
        assert_eq!(table.check(&batch(8, 0, 0, 10)), SequenceCheck::Next);
    }

    #[test]
    fn truncating_all_tracked_batches_creates_no_false_gap_or_duplicate() {
        let filled = |count: i32| {
            let mut table = ProducerTable::default();
            for index in 0..count {
                append(&mut table, &batch(7, 0, index, 1), index as u64);
            }
            table
        };
        // Batches 4 to 8 are tracked and all of them are truncated, so the next sequence is 4.
        let mut table = filled(9);
        table.truncate(Offset(4));
        for _ in 0..2 {
            assert_eq!(table.check(&batch(7, 0, 4, 1)), SequenceCheck::Next);
            assert_eq!(table.check(&batch(7, 0, 5, 1)), SequenceCheck::Gap);
            let below = Offset(4);
            assert_eq!(
                table.check(&batch(7, 0, 3, 1)),
                SequenceCheck::OldDuplicate { below }
            );
            let bytes = table.snapshot();
            table = ProducerTable::restore(&bytes).unwrap();
        }
        append(&mut table, &batch(7, 0, 4, 1), 4);
        assert_eq!(table.check(&batch(7, 0, 5, 1)), SequenceCheck::Next);
        // Batch 3, which is no longer tracked, is truncated as well.
        let mut table = filled(9);
        table.truncate(Offset(3));
        let table = ProducerTable::restore(&table.snapshot()).unwrap();
        // Batch 2 is still in the log, and must not be stored again.
        assert_eq!(table.check(&batch(7, 0, 2, 1)), SequenceCheck::SequenceLost);
        assert_eq!(table.check(&batch(7, 1, 0, 1)), SequenceCheck::Next);
    }

    #[test]
    fn as_of_returns_state_at_earlier_offset() {
        let mut table = ProducerTable::default();
        append(&mut table, &batch(7, 0, 0, 10), 0);
        append(&mut table, &batch(7, 0, 10, 10), 10);
        append(&mut table, &batch(8, 0, 0, 10), 20);
        let earlier = table.as_of(Offset(10));
        assert_eq!(earlier.check(&batch(7, 0, 10, 10)), SequenceCheck::Next);
        assert_eq!(
            earlier.check(&batch(8, 0, 0, 10)),
            SequenceCheck::UnknownProducer
        );
        assert!(table.as_of(Offset(0)).is_empty());
    }

    #[test]
    fn as_of_keeps_a_producer_whose_tracked_batches_are_all_later() {
        let mut table = ProducerTable::default();
        for sequence in 0..6 {
            append(&mut table, &batch(7, 0, sequence, 1), sequence as u64);
        }
        let earlier = table.as_of(Offset(1));
        assert_eq!(earlier.check(&batch(7, 0, 1, 1)), SequenceCheck::Next);
        assert_eq!(earlier.check(&batch(7, 0, 2, 1)), SequenceCheck::Gap);
    }

    #[test]
    fn snapshot_round_trips_and_truncated_snapshot_is_rejected() {
        let mut table = ProducerTable::default();
        for id in 0..20 {
            append(&mut table, &batch(id, 1, 0, 3), id as u64 * 3);
        }
        let bytes = table.snapshot();
        let restored = ProducerTable::restore(&bytes).unwrap();
        assert_eq!(restored.snapshot(), bytes);
        assert_eq!(restored.check(&batch(3, 1, 3, 1)), SequenceCheck::Next);
        for end in 0..bytes.len() {
            assert!(ProducerTable::restore(&bytes[..end]).is_err());
        }
    }

    #[test]
    fn replay_and_merge_accept_older_producer_epoch() {
        // The producer was evicted at epoch 3 and returned with epoch 1, so the log contains both.
        let mut table = ProducerTable::default();
        append(&mut table, &batch(7, 3, 0, 1), 0);
        table.replay(&batch(7, 1, 5, 1), Offset(1), LeaderEpoch(1), 1);
        assert_eq!(table.check(&batch(7, 1, 6, 1)), SequenceCheck::Next);
        let mut snapshot = ProducerTable::default();
        append(&mut snapshot, &batch(7, 3, 0, 1), 0);
        let mut later = ProducerTable::default();
        append(&mut later, &batch(7, 1, 5, 1), 1);
        snapshot.merge(later);
        assert_eq!(snapshot.check(&batch(7, 1, 6, 1)), SequenceCheck::Next);
    }

    #[test]
    fn replay_into_full_table_evicts_producer_with_oldest_batch() {
        let mut table = ProducerTable::default();
        for id in 0..PRODUCERS_PER_PARTITION_MAX as i64 {
            let offset = Offset((id as u64 + 10) % PRODUCERS_PER_PARTITION_MAX as u64);
            table.replay(&batch(id, 0, 0, 1), offset, LeaderEpoch(1), 5);
        }
        let oldest = PRODUCERS_PER_PARTITION_MAX as i64 - 10;
        table.replay(
            &batch(-2 + 1_000_000, 0, 0, 1),
            Offset(1 << 30),
            LeaderEpoch(1),
            5,
        );
        assert_eq!(
            table.check(&batch(oldest, 0, 1, 1)),
            SequenceCheck::UnknownProducer
        );
        assert_eq!(table.check(&batch(0, 0, 1, 1)), SequenceCheck::Next);
    }

    #[test]
    fn replicated_producers_are_newer_than_recovered_ones() {
        let mut table = ProducerTable::default();
        let recovered_ms = 900;
        let appended_ms = 500;
        table.replay(&batch(2, 0, 0, 1), Offset(0), LeaderEpoch(1), recovered_ms);
        table.replay(&batch(1, 0, 0, 1), Offset(1), LeaderEpoch(1), appended_ms);
        assert!(table.evict_idle(501));
        assert!(table.contains(ProducerId(1)));
    }

    #[test]
    fn producers_with_append_times_in_the_future_become_idle() {
        let mut table = ProducerTable::default();
        let offset = |ms| crate::time::Monotonic(0).plus_ms(ms);
        table.record(&batch(1, 0, 0, 1), Offset(0), LeaderEpoch(1), u64::MAX);
        table.tick(Offset(1), offset(0), 100);
        table.record(&batch(2, 0, 0, 1), Offset(1), LeaderEpoch(1), u64::MAX);
        table.tick(Offset(2), offset(99), 100);
        assert!(!table.evict_idle(5));
        table.tick(Offset(2), offset(100), 100);
        assert!(table.evict_idle(5));
        assert!(!table.evict_idle(5));
        assert!(table.contains(ProducerId(2)));
    }
}
