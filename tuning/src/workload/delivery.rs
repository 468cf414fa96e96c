//! Verifies that every group receives every acknowledged record, in order and unmodified.
//!
//! A producer's records must be ordered within each partition, which also orders them per key.
//! Redelivery at the same offset is allowed, because a group resumes from its last commit after a
//! consumer or coordinator failure. The same record at two offsets is an error, because it was
//! stored twice.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::record::RecordId;

const BITS: u64 = u64::BITS as u64;

/// A comparison of the consumed records with the published records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryResult {
    /// Distinct records consumed.
    pub records: u64,
    /// Records redelivered at the same offset, which happens when a group resumes from its last
    /// commit.
    pub redelivered: u64,
    /// Acknowledged records that the group did not read and that had not expired.
    pub unread: u64,
    /// Acknowledged records that retention deleted before the group read them.
    #[serde(default)]
    pub expired: u64,
    /// Records that appeared again at a different offset.
    pub duplicates: u64,
    /// Records that arrived after a later record from the same producer and partition.
    pub out_of_order: u64,
    /// Records that do not match any published record.
    pub corrupt: u64,
}

/// A set of one producer's sequence numbers. It stores one bit per sequence, starting at the first
/// gap.
#[derive(Clone, Debug, Default)]
struct SequenceSet {
    /// Number of leading words that were dropped because all their bits were set.
    full_words: u64,
    words: VecDeque<u64>,
}

impl SequenceSet {
    /// Inserts a sequence. Returns `false` if it was already present.
    fn insert(&mut self, sequence: u64) -> bool {
        let Some(index) = (sequence / BITS).checked_sub(self.full_words) else {
            return false;
        };
        let index = index as usize;
        let bit = 1 << (sequence % BITS);
        if index >= self.words.len() {
            self.words.resize(index + 1, 0);
        }
        let Some(word) = self.words.get_mut(index) else {
            return false;
        };
        let is_new = *word & bit == 0;
        *word |= bit;
        while self.words.front() == Some(&u64::MAX) {
            self.words.pop_front();
            self.full_words += 1;
        }
        is_new
    }

    /// Counts the sequences in this set that are not in `others`.
    fn count_missing_from(&self, others: &Self) -> u64 {
        let end = self.full_words + self.words.len() as u64;
        let words = others.full_words..end;
        let missing =
            words.map(|word_index| (self.word(word_index) & !others.word(word_index)).count_ones());
        missing.map(u64::from).sum()
    }

    fn word(&self, word_index: u64) -> u64 {
        match word_index.checked_sub(self.full_words) {
            Some(index) => self.words.get(index as usize).copied().unwrap_or(0),
            None => u64::MAX,
        }
    }
}

/// Where a record is stored.
#[derive(Clone, Copy, Debug)]
pub struct RecordPosition {
    /// The index of the partition.
    pub partition: usize,
    /// The offset in the partition.
    pub offset: i64,
}

/// The classification of a consumed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The group read the record for the first time.
    New,
    /// The group read the record again at the same offset.
    Redelivered,
    /// The group already read the record at a different offset.
    Duplicate,
    /// The record is new, but arrived after a later record from the same producer and partition.
    OutOfOrder,
    /// The record does not match any published record.
    Corrupt,
}

/// One producer's records.
#[derive(Clone, Debug, Default)]
struct ProducerState {
    sent: u64,
    acknowledged: SequenceSet,
}

/// The records that one group has consumed.
#[derive(Clone, Debug)]
struct GroupState {
    seen: Vec<SequenceSet>,
    /// The lowest sequence that may come next, per producer and partition.
    next_sequences: Vec<u64>,
    /// The offset after the highest consumed offset, per partition.
    positions: Vec<i64>,
    new: u64,
    redelivered: u64,
    duplicates: u64,
    out_of_order: u64,
    corrupt: u64,
}

/// Tracks the records that each producer published and each group consumed.
#[derive(Clone, Debug)]
pub struct DeliveryTracker {
    partitions: usize,
    producers: Vec<ProducerState>,
    acknowledged: u64,
    groups: Vec<GroupState>,
}

impl DeliveryTracker {
    /// Creates an empty tracker.
    pub fn new(producers: usize, partitions: usize, groups: usize) -> Self {
        let state = GroupState {
            seen: vec![SequenceSet::default(); producers],
            next_sequences: vec![0; producers * partitions],
            positions: vec![0; partitions],
            new: 0,
            redelivered: 0,
            duplicates: 0,
            out_of_order: 0,
            corrupt: 0,
        };
        Self {
            partitions,
            producers: vec![ProducerState::default(); producers],
            acknowledged: 0,
            groups: vec![state; groups],
        }
    }

    /// Allocates the sequence number of a producer's next record.
    pub fn next_sequence(&mut self, producer: usize) -> u64 {
        let Some(published) = self.producers.get_mut(producer) else {
            return 0;
        };
        published.sent += 1;
        published.sent - 1
    }

    /// The number of records that a producer has sent.
    pub fn sent(&self, producer: usize) -> u64 {
        self.producers.get(producer).map_or(0, |entry| entry.sent)
    }

    /// Marks a record as acknowledged.
    pub fn acknowledge(&mut self, producer: usize, sequence: u64) {
        let published = self.producers.get_mut(producer);
        if published.is_some_and(|entry| entry.acknowledged.insert(sequence)) {
            self.acknowledged += 1;
        }
    }

    /// Tracks and classifies a record that a group consumed. `record` holds the producer and
    /// sequence decoded from the value, or `None` if the value is invalid.
    pub fn record_read(
        &mut self,
        group: usize,
        RecordPosition { partition, offset }: RecordPosition,
        record: Option<RecordId>,
    ) -> ReadOutcome {
        let Some(state) = self.groups.get_mut(group) else {
            return ReadOutcome::Corrupt;
        };
        // Reject sequences that were never issued before the set allocates memory for them.
        let known = record.filter(|id| {
            let published = self.producers.get(id.producer as usize);
            published.is_some_and(|entry| id.sequence < entry.sent) && partition < self.partitions
        });
        let Some(RecordId { producer, sequence }) = known else {
            state.corrupt += 1;
            return ReadOutcome::Corrupt;
        };
        let producer = producer as usize;
        let mut is_known_offset = false;
        if let Some(position) = state.positions.get_mut(partition) {
            is_known_offset = offset < *position;
            *position = (*position).max(offset.saturating_add(1));
        }
        let seen = state.seen.get_mut(producer);
        if !seen.is_some_and(|seen| seen.insert(sequence)) {
            if is_known_offset {
                state.redelivered += 1;
                return ReadOutcome::Redelivered;
            }
            state.duplicates += 1;
            return ReadOutcome::Duplicate;
        }
        state.new += 1;
        let next_sequence = state
            .next_sequences
            .get_mut(producer * self.partitions + partition);
        match next_sequence {
            Some(next_sequence) if sequence >= *next_sequence => {
                *next_sequence = sequence + 1;
                ReadOutcome::New
            }
            _ => {
                state.out_of_order += 1;
                ReadOutcome::OutOfOrder
            }
        }
    }

    /// The total number of acknowledged records.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// The offset after the last record that a group has read from a partition.
    pub fn position(&self, group: usize, partition: usize) -> Option<i64> {
        self.groups.get(group)?.positions.get(partition).copied()
    }

    /// The number of distinct records that a group has read.
    pub fn records_read(&self, group: usize) -> u64 {
        self.groups.get(group).map_or(0, |entry| entry.new)
    }

    /// The number of acknowledged records that a group has not read. This is approximate, because a
    /// record can be read before its acknowledgment arrives.
    pub fn backlog(&self, group: usize) -> u64 {
        self.acknowledged.saturating_sub(self.records_read(group))
    }

    /// Compares the records that a group consumed with the acknowledged records.
    pub fn summarize(&self, group: usize) -> DeliveryResult {
        let Some(state) = self.groups.get(group) else {
            return DeliveryResult::default();
        };
        let unread = self.producers.iter().zip(&state.seen);
        let unread =
            unread.map(|(published, seen)| published.acknowledged.count_missing_from(seen));
        DeliveryResult {
            records: state.new,
            redelivered: state.redelivered,
            unread: unread.sum(),
            expired: 0,
            duplicates: state.duplicates,
            out_of_order: state.out_of_order,
            corrupt: state.corrupt,
        }
    }
}
