//! The record of published messages, and its comparison with the log, the group and the results.
//! It performs no I/O and reads no clock.
//!
//! Invariants:
//! 1. A partition has at most [`ENTRIES_PER_PARTITION_MAX`] entries.
//! 2. The caller publishes one message per partition at a time, so acknowledged messages must be in
//!    the log in the order of their sequences.
//! 3. A stale broker serves a prefix of the log and an older committed offset. Neither produces a
//!    violation, and no violation depends on a timeout.
//! 4. A violation is reported once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::finding::Finding;

pub const ENTRIES_PER_PARTITION_MAX: usize = 10_000;

/// Identifies a message of one canary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub partition: i32,
    pub sequence: u64,
}

/// A message that is about to be published.
pub struct Allocation {
    pub key: Key,
    /// Whether another entry was evicted for it.
    pub has_evicted: bool,
}

/// The messages that must exist and are not verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    pub count: u64,
    /// The Unix time at which the oldest was created.
    pub oldest_ms: Option<i64>,
}

/// The outcome of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    InFlight,
    Acknowledged,
    Failed,
    Unknown,
}

/// What the canary knows about one message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    created_ms: i64,
    outcome: Outcome,
    /// The offset, once it was acknowledged or read.
    offset: Option<i64>,
    /// The message cannot be stored below this offset.
    offset_min: i64,
    /// The most copies that one scan has found.
    copies: u32,
    is_processed: bool,
    /// Whether a reconciliation has ever found the message stored, processed and committed.
    was_verified: bool,
    /// Whether the last reconciliation did.
    is_verified: bool,
    is_reordered: bool,
}

impl Entry {
    fn must_exist(&self) -> bool {
        self.outcome == Outcome::Acknowledged || self.offset.is_some()
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Positions {
    next_sequence: u64,
    /// A lower bound of the log end offset.
    next_offset: i64,
    /// The last acknowledged commit.
    committed: i64,
}

/// The durable state other than the entries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Header {
    /// The random prefix of all message ids.
    pub canary_id: u64,
    pub topic: String,
    /// Unix milliseconds by [`Finding::violation`].
    pub last_violation_ms: BTreeMap<String, i64>,
    partitions: BTreeMap<i32, Positions>,
}

impl Header {
    pub fn new(canary_id: u64, topic: &str) -> Self {
        Self {
            canary_id,
            topic: topic.to_owned(),
            last_violation_ms: BTreeMap::new(),
            partitions: BTreeMap::new(),
        }
    }
}

/// The changes since the last save.
#[derive(Debug)]
pub struct Changes {
    pub header: Header,
    /// `None` removes the entry.
    pub entries: BTreeMap<Key, Option<Entry>>,
    /// The lowest sequence of each partition whose result is needed once these changes are durable.
    pub floors: Vec<Key>,
}

/// The three states of one partition. To judge a message, they must be read after
/// [`Ledger::start_scan`] and in this order: the committed offset, the results, the log.
#[derive(Debug)]
pub struct Scan {
    pub partition: i32,
    /// The offset from which the log must be read, up to the high watermark.
    pub start_offset: i64,
    /// `None` if the group has no offset, or its coordinator did not respond.
    pub committed: Option<i64>,
    /// The offset in each result, by sequence.
    pub results: BTreeMap<u64, i64>,
    pub log_start_offset: i64,
    pub high_watermark: i64,
    /// The offsets that could not be read because their batches are corrupt.
    pub corrupt: Vec<Range<i64>>,
    /// The copies of each message to judge, if it was found.
    copies: BTreeMap<u64, Option<Copies>>,
}

/// The records of one message in the log.
#[derive(Clone, Copy, Debug)]
struct Copies {
    first_offset: i64,
    count: u32,
}

impl Scan {
    /// Adds a record of the log, in offset order.
    pub fn observe(
        &mut self,
        Key {
            partition,
            sequence,
        }: Key,
        offset: i64,
    ) {
        if partition == self.partition
            && let Some(found) = self.copies.get_mut(&sequence)
        {
            let copies = found.get_or_insert(Copies {
                first_offset: offset,
                count: 0,
            });
            copies.count = copies.count.saturating_add(1);
        }
    }
}

/// The times that a reconciliation depends on, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// The Unix time after the log was read.
    pub now_ms: i64,
    pub window_ms: i64,
    /// The topic's `retention.ms`, which is negative if records do not expire.
    pub retention_ms: i64,
}

#[derive(Debug)]
pub struct Ledger {
    header: Header,
    entries: BTreeMap<i32, BTreeMap<u64, Entry>>,
    changed: BTreeSet<Key>,
}

impl Ledger {
    /// Restores a ledger. Publishes that were in flight have an unknown outcome.
    pub fn new(header: Header, saved: impl IntoIterator<Item = (Key, Entry)>) -> Self {
        let mut entries: BTreeMap<i32, BTreeMap<u64, Entry>> = BTreeMap::new();
        for (
            Key {
                partition,
                sequence,
            },
            mut entry,
        ) in saved
        {
            if entry.outcome == Outcome::InFlight {
                entry.outcome = Outcome::Unknown;
            }
            let of_partition = entries.entry(partition).or_default();
            of_partition.insert(sequence, entry);
        }
        Self {
            header,
            entries,
            changed: BTreeSet::new(),
        }
    }

    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The partition count that the topic needs for every entry to be judged.
    pub fn partition_count(&self) -> i32 {
        self.entries.keys().last().map_or(0, |last| last + 1)
    }

    /// Allocates the next message of a partition, which must be saved before it is published.
    pub fn begin(&mut self, partition: i32, now_ms: i64) -> Allocation {
        let positions = self.header.partitions.entry(partition).or_default();
        let sequence = positions.next_sequence;
        positions.next_sequence += 1;
        let entries = self.entries.entry(partition).or_default();
        let is_full = entries.len() >= ENTRIES_PER_PARTITION_MAX;
        if is_full {
            // The failures of a long outage must not displace the messages that it may have lost.
            let optional = entries.iter().find(|(_, entry)| !entry.must_exist());
            if let Some((&evicted, _)) = optional.or(entries.first_key_value()) {
                entries.remove(&evicted);
                self.changed.insert(Key {
                    partition,
                    sequence: evicted,
                });
            }
        }
        let entry = Entry {
            created_ms: now_ms,
            outcome: Outcome::InFlight,
            offset: None,
            offset_min: positions.next_offset,
            copies: 0,
            is_processed: false,
            was_verified: false,
            is_verified: false,
            is_reordered: false,
        };
        entries.insert(sequence, entry);
        debug_assert!(
            entries.len() <= ENTRIES_PER_PARTITION_MAX,
            "invariant 1: partition {partition} has {} entries",
            entries.len()
        );
        let key = Key {
            partition,
            sequence,
        };
        self.changed.insert(key);
        Allocation {
            key,
            has_evicted: is_full,
        }
    }

    fn change(&mut self, key: Key) -> Option<&mut Entry> {
        let entry = self
            .entries
            .get_mut(&key.partition)?
            .get_mut(&key.sequence)?;
        self.changed.insert(key);
        Some(entry)
    }

    pub fn on_outcome(&mut self, key: Key, outcome: Outcome, offset: Option<i64>) {
        if let Some(entry) = self.change(key) {
            entry.outcome = outcome;
            entry.offset = offset;
        }
        if let Some(offset) = offset {
            self.positions(key.partition).next_offset = offset.saturating_add(1);
        }
    }

    /// Records that the result of a message is durable. Returns whether the message is tracked.
    pub fn on_processed(&mut self, key: Key) -> bool {
        let entry = self.change(key);
        entry.map(|entry| entry.is_processed = true).is_some()
    }

    fn positions(&mut self, partition: i32) -> &mut Positions {
        self.header.partitions.entry(partition).or_default()
    }

    /// The last acknowledged commit of each partition.
    pub fn commits(&self) -> BTreeMap<i32, i64> {
        let partitions = self.header.partitions.iter();
        partitions
            .map(|(index, positions)| (*index, positions.committed))
            .collect()
    }

    /// Records an acknowledged commit, or 0 if the consumer moves back on its own.
    pub fn set_committed(&mut self, partition: i32, offset: i64) {
        self.positions(partition).committed = offset;
    }

    /// Checks a position of the consumer. Returns the acknowledged commit if the group has lost it.
    pub fn check_position(&mut self, partition: i32, offset: i64) -> Option<i64> {
        let committed = &mut self.positions(partition).committed;
        (offset < *committed).then(|| std::mem::replace(committed, offset))
    }

    pub fn on_violation(&mut self, kind: &str, now_ms: i64) {
        (self.header.last_violation_ms).insert(kind.to_owned(), now_ms);
    }

    pub fn pending(&self) -> Pending {
        let entries = self.entries.values().flat_map(BTreeMap::values);
        let pending = entries.filter(|entry| entry.must_exist() && !entry.is_verified);
        let created_ms = pending.map(|entry| entry.created_ms);
        Pending {
            count: created_ms.clone().count() as u64,
            oldest_ms: created_ms.min(),
        }
    }

    pub fn take_changes(&mut self) -> Changes {
        let changed = std::mem::take(&mut self.changed).into_iter();
        let entry = |key: Key| {
            self.entries
                .get(&key.partition)?
                .get(&key.sequence)
                .cloned()
        };
        let floors = self.header.partitions.iter().map(|(partition, positions)| {
            let first = self
                .entries
                .get(partition)
                .and_then(|entries| entries.keys().next());
            Key {
                partition: *partition,
                sequence: *first.unwrap_or(&positions.next_sequence),
            }
        });
        Changes {
            header: self.header.clone(),
            entries: changed.map(|key| (key, entry(key))).collect(),
            floors: floors.collect(),
        }
    }

    /// Selects the messages of a partition whose publish has ended.
    pub fn start_scan(&self, partition: i32) -> Scan {
        let entries = self.entries.get(&partition).into_iter().flatten();
        let entries = entries.filter(|(_, entry)| entry.outcome != Outcome::InFlight);
        let offsets = (entries.clone()).map(|(_, entry)| entry.offset.unwrap_or(entry.offset_min));
        Scan {
            partition,
            start_offset: offsets.min().unwrap_or(i64::MAX),
            committed: None,
            results: BTreeMap::new(),
            log_start_offset: 0,
            high_watermark: 0,
            corrupt: Vec::new(),
            copies: entries.map(|(sequence, _)| (*sequence, None)).collect(),
        }
    }

    /// Judges the messages of a completed scan, and drops those that need no further checks.
    pub fn reconcile(&mut self, scan: &Scan, times: Times) -> Vec<(Finding, Key)> {
        self.positions(scan.partition).next_offset = scan.high_watermark;
        let mut findings = Vec::new();
        let Some(entries) = self.entries.get_mut(&scan.partition) else {
            return findings;
        };
        let last_found = scan.copies.iter().rev().find(|(_, found)| found.is_some());
        let last_found = last_found.map(|(sequence, _)| *sequence);
        let mut previous_offset = None;
        for (&sequence, &found) in &scan.copies {
            let Some(entry) = entries.get_mut(&sequence) else {
                continue;
            };
            let key = Key {
                partition: scan.partition,
                sequence,
            };
            let before = entry.clone();
            let mut check = MessageCheck {
                entry,
                scan,
                times,
                result: scan.results.get(&sequence).copied(),
                report: |finding: Finding| findings.push((finding, key)),
            };
            let is_finished = match found {
                Some(Copies {
                    first_offset,
                    count,
                }) => {
                    check.copies(first_offset, count, &mut previous_offset);
                    check.processing(first_offset)
                }
                None => check.absence(last_found > Some(sequence)),
            };
            if is_finished || *entry != before {
                self.changed.insert(key);
            }
            if is_finished {
                entries.remove(&sequence);
            }
        }
        findings
    }
}

/// The checks of one message. Those that return a flag report whether the entry can be dropped.
struct MessageCheck<'a, F> {
    entry: &'a mut Entry,
    scan: &'a Scan,
    times: Times,
    /// The offset in the message's result.
    result: Option<i64>,
    report: F,
}

impl<F: FnMut(Finding)> MessageCheck<'_, F> {
    fn age_ms(&self) -> i64 {
        self.times.now_ms.saturating_sub(self.entry.created_ms)
    }

    /// `previous_offset` is that of the preceding acknowledged message.
    fn copies(&mut self, offset: i64, copies: u32, previous_offset: &mut Option<i64>) {
        let entry = &mut *self.entry;
        match (entry.copies, entry.outcome) {
            (0, Outcome::Unknown) => (self.report)(Finding::UnknownStored),
            (0, Outcome::Failed) => (self.report)(Finding::StoredAfterFailure),
            _ => {}
        }
        for _ in entry.copies.max(1)..copies {
            (self.report)(Finding::StoredTwice);
        }
        entry.copies = entry.copies.max(copies);
        // The acknowledgment may refer to any of several copies.
        let has_moved = *entry.offset.get_or_insert(offset) != offset && copies == 1;
        let is_early = entry.outcome == Outcome::Acknowledged
            && previous_offset.replace(offset) > Some(offset);
        if (has_moved || is_early) && !std::mem::replace(&mut entry.is_reordered, true) {
            (self.report)(Finding::Reordered);
        }
    }

    fn processing(&mut self, offset: i64) -> bool {
        if self.scan.committed <= Some(offset) {
            return false;
        }
        // A result is durable before its commit, and the results were read after the offset.
        if self.result.is_none() {
            (self.report)(if self.entry.is_processed {
                Finding::ResultLost
            } else {
                Finding::Skipped
            });
            return true;
        }
        self.entry.is_verified = true;
        if !std::mem::replace(&mut self.entry.was_verified, true) {
            (self.report)(Finding::Verified);
        }
        self.age_ms() >= self.times.window_ms
    }

    fn absence(&mut self, is_followed: bool) -> bool {
        let is_acknowledged = self.entry.outcome == Outcome::Acknowledged;
        // A result proves that the message was readable, even if its acknowledgment was lost.
        let consumed_at = self
            .result
            .filter(|offset| *offset >= self.scan.start_offset);
        let offset = self.entry.offset.or(consumed_at);
        let is_removed = offset.unwrap_or(self.entry.offset_min) < self.scan.log_start_offset;
        // The margin covers the clocks of the brokers that have led the partition.
        let retention_ms = self.times.retention_ms;
        let is_expired = retention_ms >= 0 && self.age_ms() >= retention_ms - retention_ms / 10;
        let finding = if !is_acknowledged && offset.is_none() {
            if !is_followed || self.age_ms() < self.times.window_ms {
                return false;
            }
            let is_unknown = self.entry.outcome == Outcome::Unknown;
            is_unknown.then_some(if is_removed {
                Finding::Expired
            } else {
                Finding::UnknownNotStored
            })
        } else if is_removed && is_expired {
            (!self.entry.was_verified).then_some(Finding::Expired)
        } else if is_removed {
            Some(Finding::Deleted)
        } else if offset.is_some_and(|offset| {
            self.scan
                .corrupt
                .iter()
                .any(|range| range.contains(&offset))
        }) {
            Some(Finding::Corrupt)
        } else if (is_acknowledged && is_followed)
            || offset.is_some_and(|offset| offset < self.scan.high_watermark)
        {
            Some(Finding::Missing)
        } else {
            // The broker is stale, or the log was truncated. The next stored message decides.
            self.entry.offset = offset;
            self.entry.is_verified = false;
            return false;
        };
        finding.into_iter().for_each(&mut self.report);
        true
    }
}
