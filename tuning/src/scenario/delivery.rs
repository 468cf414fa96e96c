//! Whether readers got what was published: each acknowledged record in each group, in order, and as it was written.
//!
//! Records of one producer are in order within a partition, and so are those of each key, which has one partition. What
//! was read again is no fault: after the loss of a reader or of a coordinator a group goes on from its last commit, and
//! meets the same offsets once more. One record at two offsets is a fault: it was stored twice.

use std::collections::VecDeque;

const BITS: u64 = u64::BITS as u64;

/// Sequences that were met, of one producer. It takes a bit for each one from the first that is missing on.
#[derive(Clone, Debug, Default)]
pub struct SequenceSet {
    /// Words before those that are kept; all sequences in them were met.
    full_words: u64,
    words: VecDeque<u64>,
}

impl SequenceSet {
    /// Takes note of one; `false` if it was met before.
    pub fn insert(&mut self, sequence: u64) -> bool {
        let Some(index) = (sequence / BITS).checked_sub(self.full_words) else {
            return false;
        };
        let (index, bit) = (index as usize, 1 << (sequence % BITS));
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

    /// How many of these are not among `others`.
    pub fn not_in(&self, others: &Self) -> u64 {
        let end = self.full_words + self.words.len() as u64;
        let words = others.full_words..end;
        let missing = words.map(|at| (self.word(at) & !others.word(at)).count_ones());
        missing.map(u64::from).sum()
    }

    fn word(&self, at: u64) -> u64 {
        match at.checked_sub(self.full_words) {
            Some(index) => self.words.get(index as usize).copied().unwrap_or(0),
            None => u64::MAX,
        }
    }
}

/// What a record that was read turned out to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The group had not read it yet.
    New,
    /// The group had read it before, and meets its offset once more.
    Again,
    /// The group had read it at another offset.
    StoredTwice,
    /// It is new, and came behind a later one of its producer and partition.
    OutOfOrder,
    /// It is none that was published.
    Changed,
}

/// One producer's records.
#[derive(Clone, Debug, Default)]
struct Published {
    taken: u64,
    acknowledged: SequenceSet,
}

/// What one group has read.
#[derive(Clone, Debug)]
struct Reading {
    met: Vec<SequenceSet>,
    /// For each producer and partition the sequence that must come next, or a later one.
    next: Vec<u64>,
    /// For each partition the offset behind the last one that was met.
    reached: Vec<i64>,
    new: u64,
    again: u64,
    stored_twice: u64,
    out_of_order: u64,
    changed: u64,
}

/// The records of all producers, and what every group has of them.
#[derive(Clone, Debug)]
pub struct Delivery {
    partitions: usize,
    producers: Vec<Published>,
    acknowledged: u64,
    groups: Vec<Reading>,
}

impl Delivery {
    /// Nothing is published yet.
    pub fn new(producers: usize, partitions: usize, groups: usize) -> Self {
        let reading = Reading {
            met: vec![SequenceSet::default(); producers],
            next: vec![0; producers * partitions],
            reached: vec![0; partitions],
            new: 0,
            again: 0,
            stored_twice: 0,
            out_of_order: 0,
            changed: 0,
        };
        Self {
            partitions,
            producers: vec![Published::default(); producers],
            acknowledged: 0,
            groups: vec![reading; groups],
        }
    }

    /// A producer is about to send its next record. The answer is its sequence.
    pub fn take(&mut self, producer: usize) -> u64 {
        let Some(published) = self.producers.get_mut(producer) else {
            return 0;
        };
        published.taken += 1;
        published.taken - 1
    }

    /// How many records a producer has sent.
    pub fn taken(&self, producer: usize) -> u64 {
        self.producers.get(producer).map_or(0, |one| one.taken)
    }

    /// A record was acknowledged.
    pub fn acknowledge(&mut self, producer: usize, sequence: u64) {
        let published = self.producers.get_mut(producer);
        if published.is_some_and(|one| one.acknowledged.insert(sequence)) {
            self.acknowledged += 1;
        }
    }

    /// A group has read what stands at this offset: producer and sequence as its value tells them, `None` if it tells none.
    pub fn read(
        &mut self,
        group: usize,
        (partition, offset): (usize, i64),
        record: Option<(u32, u64)>,
    ) -> Seen {
        let Some(reading) = self.groups.get_mut(group) else {
            return Seen::Changed;
        };
        let record = record.map(|(producer, sequence)| (producer as usize, sequence));
        // Nothing is reserved for a sequence that nobody gave.
        let known = record.filter(|(producer, sequence)| {
            let published = self.producers.get(*producer);
            published.is_some_and(|one| *sequence < one.taken) && partition < self.partitions
        });
        let Some((producer, sequence)) = known else {
            reading.changed += 1;
            return Seen::Changed;
        };
        let mut is_known_offset = false;
        if let Some(reached) = reading.reached.get_mut(partition) {
            is_known_offset = offset < *reached;
            *reached = (*reached).max(offset.saturating_add(1));
        }
        let met = reading.met.get_mut(producer);
        match met.is_some_and(|met| met.insert(sequence)) {
            true => {}
            false if is_known_offset => {
                reading.again += 1;
                return Seen::Again;
            }
            false => {
                reading.stored_twice += 1;
                return Seen::StoredTwice;
            }
        }
        reading.new += 1;
        let next = reading.next.get_mut(producer * self.partitions + partition);
        match next {
            Some(next) if sequence >= *next => {
                *next = sequence + 1;
                Seen::New
            }
            _ => {
                reading.out_of_order += 1;
                Seen::OutOfOrder
            }
        }
    }

    /// Records that were acknowledged, of all producers.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// The offset after the last record that a group has read from a partition.
    pub fn position(&self, group: usize, partition: usize) -> Option<i64> {
        self.groups.get(group)?.reached.get(partition).copied()
    }

    /// How many records a group has read, each counted once.
    pub fn records_read(&self, group: usize) -> u64 {
        self.groups.get(group).map_or(0, |one| one.new)
    }

    /// How many acknowledged records a group has not read yet, about: some may have been read before their
    /// acknowledgement.
    pub fn backlog(&self, group: usize) -> u64 {
        self.acknowledged.saturating_sub(self.records_read(group))
    }

    /// What a group has of all that was acknowledged.
    pub fn judge(&self, group: usize) -> super::ReadingResult {
        let Some(reading) = self.groups.get(group) else {
            return super::ReadingResult::default();
        };
        let unread = self.producers.iter().zip(&reading.met);
        let unread = unread.map(|(published, met)| published.acknowledged.not_in(met));
        super::ReadingResult {
            records: reading.new,
            read_again: reading.again,
            unread: unread.sum(),
            expired: 0,
            stored_twice: reading.stored_twice,
            out_of_order: reading.out_of_order,
            changed: reading.changed,
        }
    }
}
