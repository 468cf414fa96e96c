//! Compares the committed records of a partition with their copy, in which they have other offsets.
//!
//! Invariants:
//! 1. A comparison succeeds only after it has read both partitions to their ends.
//! 2. A record that only the target has counts as expired only if it precedes every record that the source still has.
//! 3. Where a record has several copies, a group's offset is judged by the one that makes a skip most likely.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use corelog_client::batch::payload::PayloadRef;
use corelog_client::core::{ConsumerSettings, Isolation, StartAt};
use corelog_client::tokio::{Client, Consumer};
use corelog_client::transport::PartitionOffsets;

use crate::failure::Failure;
use crate::units::counted;

/// A duplicate is recognized within at least this many records of its original.
const DUPLICATE_DISTANCE: usize = 1 << 20;
/// The most keys of one compacted partition. Those of both clusters then take about 2 GiB.
const KEYS_MAX: usize = 25_000_000;
/// How long a read may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a poll and a fetch wait, in milliseconds. The fetch at the end of a partition delays the next partition.
const WAIT_MS: u16 = 20;

/// A record, reduced to keyed 64-bit hashes.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    offset: i64,
    /// The hash of the key, or `contents` without a key.
    key: u64,
    /// The hash of the key, the value, the headers and the timestamp.
    contents: u64,
    is_tombstone: bool,
    /// Whether the payload is in the object store of the record's cluster.
    is_reference: bool,
}

/// The records of a partition, in order.
pub trait Entries {
    /// Returns `None` at the end.
    async fn next(&mut self) -> Result<Option<Entry>, Failure>;
}

/// Reads the partitions of a topic, one at a time.
pub struct Reader {
    consumer: Consumer,
    topic: String,
    hasher: RandomState,
    compares_timestamps: bool,
    /// The current partition, unless it is empty.
    range: Option<PartitionOffsets>,
    buffered: VecDeque<Entry>,
}

impl Reader {
    /// The readers of both clusters need the same `hasher`.
    pub fn new(
        client: Client,
        topic: &str,
        hasher: RandomState,
        compares_timestamps: bool,
    ) -> Self {
        let settings = ConsumerSettings {
            isolation: Isolation::ReadCommitted,
            max_wait_ms: WAIT_MS.into(),
            ..ConsumerSettings::default()
        };
        Self {
            consumer: Consumer::new(client, settings),
            topic: topic.to_owned(),
            hasher,
            compares_timestamps,
            range: None,
            buffered: VecDeque::new(),
        }
    }

    /// Continues with the records of a partition that are below `range.latest`.
    pub async fn open(&mut self, range: PartitionOffsets) -> Result<(), Failure> {
        self.buffered.clear();
        if let Some(previous) = self.range.take() {
            let paused = self.consumer.pause(&self.topic, previous.partition);
            paused.map_err(|error| Failure::new(error.to_string()))?;
        }
        if range.earliest < range.latest {
            let start = StartAt::Earliest;
            (self.consumer.assign(&self.topic, range.partition, start)).await?;
            self.range = Some(range);
        }
        Ok(())
    }

    fn position(&self, partition: i32) -> Option<i64> {
        let mut positions = self.consumer.positions();
        positions.find_map(|(_, index, offset)| (index == partition).then_some(offset))
    }

    /// Buffers the next records, if there are any below the end of `range`.
    async fn fill(&mut self, range: PartitionOffsets) -> Result<(), Failure> {
        let mut position = self.position(range.partition);
        let mut advanced_at = Instant::now();
        while self.buffered.is_empty() && position.is_none_or(|offset| offset < range.latest) {
            if let Some(batch) = self.consumer.next(WAIT_MS.into()).await? {
                let entries = batch.records.iter().map(|record| {
                    let timestamp = record.timestamp_ms(&batch.header);
                    let timestamp = self.compares_timestamps.then_some(timestamp);
                    let headers = record.headers.encoded();
                    let fields = (&record.key, &record.value, headers, timestamp);
                    let contents = self.hasher.hash_one(fields);
                    let key = record.key.as_ref();
                    Entry {
                        offset: record.offset(&batch.header),
                        key: key.map_or(contents, |key| self.hasher.hash_one(key)),
                        contents,
                        is_tombstone: record.value.is_none(),
                        is_reference: PayloadRef::from_headers(record.headers.refs()).is_some(),
                    }
                });
                self.buffered
                    .extend(entries.filter(|entry| entry.offset < range.latest));
            }
            let current = self.position(range.partition);
            if current != position {
                position = current;
                advanced_at = Instant::now();
            } else if advanced_at.elapsed() > STALL_TIMEOUT {
                return Err(Failure::new(format!(
                    "failed to read up to offset {}: {}",
                    range.latest,
                    self.consumer.stall_reason().unwrap_or("no records arrive")
                )));
            }
        }
        Ok(())
    }
}

impl Entries for Reader {
    async fn next(&mut self) -> Result<Option<Entry>, Failure> {
        if self.buffered.is_empty()
            && let Some(range) = self.range
        {
            self.fill(range).await?;
        }
        Ok(self.buffered.pop_front())
    }
}

/// The offsets of a group in both clusters, and the effect of a switch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub source: i64,
    pub target: i64,
    /// The records that the group has not processed in the source, and may not receive in the target.
    pub skipped: u64,
    /// The records that it would receive although it is done with them.
    pub repeated: u64,
    /// The offset in the target of the first record that it has not processed, if there is one.
    pub first_needed: Option<i64>,
}

/// The result of comparing one partition.
#[derive(Debug, Default)]
pub struct Comparison {
    pub positions: Vec<Position>,
    /// The records, or the keys of a compacted topic, that are equal in both clusters.
    pub equal: u64,
    /// The further copies of such records.
    pub duplicates: u64,
    /// The records of the target that the source may have deleted since their copy.
    pub expired: u64,
    /// The equal records whose payloads are in the object store, which is neither copied nor compared.
    pub references: u64,
}

impl Comparison {
    fn count_equal(&mut self, original: Entry) {
        self.equal += 1;
        self.references += u64::from(original.is_reference);
    }

    /// Accounts for a record with these offsets in the source and in the target.
    fn count(&mut self, source: Option<i64>, target: Option<i64>) {
        for position in &mut self.positions {
            let is_needed = source.is_some_and(|offset| offset >= position.source);
            let is_received = target.is_some_and(|offset| offset >= position.target);
            position.skipped += u64::from(is_needed && !is_received);
            position.repeated += u64::from(is_received && !is_needed);
            if is_needed {
                position.first_needed = position.first_needed.into_iter().chain(target).min();
            }
        }
    }

    /// Requires every record of the source in the target, in order. The target may also have duplicates, and may start with
    /// as many records as the source has `deleted`.
    ///
    /// # Errors
    /// The first difference, or a failed read.
    pub async fn compare_sequences(
        &mut self,
        source: &mut impl Entries,
        target: &mut impl Entries,
        deleted: u64,
    ) -> Result<(), Failure> {
        let mut recent = HashSet::new();
        let mut earlier = HashSet::new();
        let mut last_matched = None;
        let mut last_copy = None;
        let mut wanted = source.next().await?;
        while let Some(copy) = target.next().await? {
            if let Some(original) = wanted.filter(|entry| entry.contents == copy.contents) {
                self.count_equal(original);
                self.count(Some(original.offset), Some(copy.offset));
                last_matched = Some(copy.contents);
                wanted = source.next().await?;
            } else if recent.contains(&copy.contents) || earlier.contains(&copy.contents) {
                // MirrorMaker has restarted from an earlier position.
                self.duplicates += 1;
                self.count(None, Some(copy.offset));
            } else if self.equal == 0 && self.expired < deleted {
                self.expired += 1;
                self.count(None, Some(copy.offset));
            } else {
                let expected = match wanted {
                    Some(original) => format!("the one at offset {} of", original.offset),
                    None => "in".to_owned(),
                };
                return Err(Failure::new(format!(
                    "the record at offset {} of the target is not {expected} the source; delete the topic in the target and copy it again",
                    copy.offset
                )));
            }
            if recent.len() >= DUPLICATE_DISTANCE {
                earlier = std::mem::take(&mut recent);
            }
            recent.insert(copy.contents);
            last_copy = Some(copy.contents);
        }
        if let Some(original) = wanted {
            return Err(Failure::new(format!(
                "the target lacks the record at offset {} of the source; wait for MirrorMaker, or see its log",
                original.offset
            )));
        }
        if last_matched.is_some() && last_matched != last_copy {
            return Err(Failure::new(
                "the target ends with a duplicate of an older record; wait for MirrorMaker",
            ));
        }
        Ok(())
    }

    /// Requires the same latest record for each key, because the clusters compact at different times. The target may
    /// start with as many further keys as the source has `deleted` records by retention.
    ///
    /// # Errors
    /// The number of keys that differ, or a failed read.
    pub async fn compare_keys(
        &mut self,
        source: &mut impl Entries,
        target: &mut impl Entries,
        deleted: u64,
    ) -> Result<(), Failure> {
        let mut originals = HashMap::new();
        let mut oldest = HashSet::new();
        while let Some(original) = source.next().await? {
            keep_latest(&mut originals, original)?;
            if oldest.len() < DUPLICATE_DISTANCE {
                oldest.insert(original.contents);
            }
        }
        let mut copies = HashMap::new();
        // The records before the first one that the source still has. A restart of MirrorMaker may repeat them later.
        let mut leading = HashSet::new();
        let mut is_leading = deleted > 0;
        while let Some(copy) = target.next().await? {
            keep_latest(&mut copies, copy)?;
            let latest = originals.get(&copy.key);
            is_leading &= !oldest.contains(&copy.contents)
                && latest.is_none_or(|latest| latest.contents != copy.contents);
            if is_leading && latest.is_none() && leading.len() < KEYS_MAX {
                leading.insert(copy.contents);
            }
        }
        let mut stale = Vec::new();
        for (key, original) in originals {
            let copy = copies.remove(&key);
            match copy {
                Some(copy) if copy.contents == original.contents => self.count_equal(original),
                // The target has removed the tombstone first.
                None if original.is_tombstone => {}
                _ => stale.push(original.offset),
            }
            self.count(Some(original.offset), copy.map(|copy| copy.offset));
        }
        if let Some(first) = stale.iter().min() {
            return Err(Failure::new(format!(
                "the target lacks the latest record of {}, such as offset {first} of the source; wait for MirrorMaker, or see its log",
                counted(stale.len(), "key")
            )));
        }
        for copy in copies.into_values() {
            let has_expired = leading.contains(&copy.contents) && self.expired < deleted;
            if !copy.is_tombstone && !has_expired {
                return Err(Failure::new(format!(
                    "the key at offset {} of the target is not in the source; delete the topic in the target and copy it again",
                    copy.offset
                )));
            }
            self.expired += u64::from(!copy.is_tombstone);
            self.count(None, Some(copy.offset));
        }
        Ok(())
    }
}

fn keep_latest(latest: &mut HashMap<u64, Entry>, entry: Entry) -> Result<(), Failure> {
    latest.insert(entry.key, entry);
    if latest.len() > KEYS_MAX {
        return Err(Failure::new(format!(
            "cannot compare more than {KEYS_MAX} keys; compare the topic by other means, and pass --exclude"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    impl Entries for VecDeque<Entry> {
        async fn next(&mut self) -> Result<Option<Entry>, Failure> {
            Ok(self.pop_front())
        }
    }

    /// Each word is a record with a key of one letter. `a-` is a tombstone, and `a@` refers to a large payload.
    fn log(words: &str) -> VecDeque<Entry> {
        let entries = (0..).zip(words.split_whitespace());
        let entries = entries.map(|(offset, word)| Entry {
            offset,
            key: word.as_bytes()[0].into(),
            contents: word.bytes().fold(0, |all, byte| all << 8 | u64::from(byte)),
            is_tombstone: word.ends_with('-'),
            is_reference: word.ends_with('@'),
        });
        entries.collect()
    }

    #[derive(Clone, Copy)]
    enum Policy {
        Delete { deleted: u64 },
        Compact { deleted: u64 },
    }

    const DELETE: Policy = Policy::Delete { deleted: 0 };
    const TRIMMED: Policy = Policy::Compact { deleted: 2 };
    const COMPACT: Policy = Policy::Compact { deleted: 0 };

    /// Returns the records that a group with these offsets skips and repeats, or the error.
    fn compare(
        policy: Policy,
        source: &str,
        target: &str,
        offsets: (i64, i64),
    ) -> Result<(u64, u64), String> {
        let mut comparison = Comparison::default();
        comparison.positions.push(Position {
            source: offsets.0,
            target: offsets.1,
            ..Position::default()
        });
        let source = &mut log(source);
        let target = &mut log(target);
        let compared = crate::signals::runtime().unwrap().block_on(async {
            match policy {
                Policy::Delete { deleted } => {
                    comparison.compare_sequences(source, target, deleted).await
                }
                Policy::Compact { deleted } => {
                    comparison.compare_keys(source, target, deleted).await
                }
            }
        });
        compared.map_err(|failure| failure.message)?;
        let position = comparison.positions[0];
        Ok((position.skipped, position.repeated))
    }

    #[test]
    fn copy_may_have_duplicates_and_expired_records() {
        for (policy, source, target) in [
            (DELETE, "", ""),
            (DELETE, "a b c", "a b a b c"),
            (DELETE, "a b c", "a b c b c"),
            (Policy::Delete { deleted: 2 }, "c d", "a b c b c d"),
            (COMPACT, "a1 b1 a2", "b1 a2"),
            (COMPACT, "b1", "a1 b1 a-"),
            (COMPACT, "a1 b1 a-", "b1"),
            (Policy::Compact { deleted: 1 }, "b1", "a1 b1"),
            (
                Policy::Compact { deleted: 2 },
                "b2 c1",
                "a1 b1 b2 a1 b1 b2 c1",
            ),
        ] {
            let compared = compare(policy, source, target, (0, 0));
            assert!(compared.is_ok(), "{source} / {target}: {compared:?}");
        }
    }

    #[test]
    fn lost_changed_reordered_and_foreign_records_are_found() {
        for (policy, source, target, error) in [
            (DELETE, "a b c", "a b", "lacks the record at offset 2"),
            (DELETE, "a a", "a", "lacks the record at offset 1"),
            (DELETE, "a b c", "a c", "not the one at offset 1"),
            (DELETE, "a b c", "b c", "not the one at offset 0"),
            (DELETE, "a b c", "a c b c", "not the one at offset 1"),
            (DELETE, "a b", "a b x", "not in the source"),
            (DELETE, "", "x", "not in the source"),
            (DELETE, "a b c", "a b c b", "ends with a duplicate"),
            (Policy::Delete { deleted: 9 }, "a b", "b", "lacks"),
            (Policy::Delete { deleted: 1 }, "c", "a b c", "not the one"),
            (COMPACT, "a1 a2", "a1 a2 a1", "latest record of 1 key"),
            (COMPACT, "a1 b1", "", "latest record of 2 keys"),
            (COMPACT, "a1 a-", "a1", "latest record of 1 key"),
            (COMPACT, "b1", "a1 b1", "not in the source"),
            (TRIMMED, "c1 d1", "a1 c1 x1 d1", "offset 2 of the target"),
            (TRIMMED, "c1 d1", "c1 d1 x1", "offset 2 of the target"),
            (TRIMMED, "c1 c2", "c1 x1 c2", "offset 1 of the target"),
            (TRIMMED, "c1", "a1 c1 a2", "offset 2 of the target"),
            (TRIMMED, "d1", "a1 b1 c1 d1", "not in the source"),
        ] {
            let found = compare(policy, source, target, (0, 0)).unwrap_err();
            assert!(found.contains(error), "{source} / {target}: {found}");
        }
    }

    #[test]
    fn references_to_large_payloads_are_counted() {
        let mut comparison = Comparison::default();
        let [source, target] = &mut [log("a b@"), log("a b@")];
        let compared = comparison.compare_sequences(source, target, 0);
        crate::signals::runtime()
            .unwrap()
            .block_on(compared)
            .unwrap();
        assert_eq!((comparison.equal, comparison.references), (2, 1));
    }

    #[test]
    fn group_offsets_are_compared_by_their_records() {
        for (policy, source, target, offsets, expected) in [
            (DELETE, "a b c", "a a b c", (1, 2), (0, 0)),
            (DELETE, "a b c", "a a b c", (3, 4), (0, 0)),
            (DELETE, "a b c", "a a b c", (1, 3), (1, 0)),
            (DELETE, "a b c", "a a b c", (2, 0), (0, 3)),
            (DELETE, "a a a", "a a a", (1, 2), (1, 0)),
            (COMPACT, "a1 b1 a2", "a1 b1 a2", (1, 2), (1, 0)),
            (COMPACT, "a1 b1 a-", "b1", (2, 1), (1, 0)),
            (COMPACT, "a1 b1", "a1 b1", (2, 1), (0, 1)),
        ] {
            let compared = compare(policy, source, target, offsets);
            assert_eq!(compared, Ok(expected), "{source} / {target} at {offsets:?}");
        }
    }
}
