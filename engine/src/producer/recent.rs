//! The messages in the deduplication window of a partition (`corelog.deduplication.window.ms`).
//!
//! Every replica derives them from the batches of its log. They are part of the producer table, and share its snapshots,
//! its truncation and its memory budget. A message is identified by a 128-bit digest of its key and its message id.
//!
//! Invariants:
//! 1. The messages of other partitions come first, and those of this one follow in offset order.
//! 2. The index has the position of the last message with each digest.
//! 3. There are at most [`RECENT_MESSAGES_PER_PARTITION_MAX`] messages. A leader admits no more, so a replica that exceeds
//!    the limit forgets only messages whose window has ended.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::hash::Hasher;

use corelog_batch::{BatchHeader, Codec, HEADER_BYTES, KeyHash, SlotTable, headers, record_refs};
use minicbor::{Decode, Encode};
use siphasher::sip128::{Hasher128, SipHasher13};

use super::batch_producer;
use crate::encoding::bounded;
use crate::ids::{Offset, PartitionIndex};
use crate::invariants::{Checker, invariant};
use crate::limits::RECENT_MESSAGES_PER_PARTITION_MAX;
use crate::metadata::placement::KeyRule;
use crate::metadata::slots::KeyRouting;

/// The messages that take the memory of one entry of the budget ([`super::ENTRY_BYTES`]).
pub(super) const MESSAGES_PER_ENTRY: usize = 3;

type Digest = [u64; 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Position {
    /// The partition that had the key before a cutover, or `None` for the replica's own.
    #[n(0)]
    source: Option<PartitionIndex>,
    #[n(1)]
    offset: Offset,
}

/// What decides the partition of a key at any partition count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
enum KeyPlace {
    /// The results of [`KeyHash::ALL`]. The topic may not have chosen one yet.
    #[n(0)]
    Hashes(#[n(0)] [u32; 3]),
    /// The slot in a `routed` table with this seed.
    #[n(1)]
    Slot {
        #[n(0)]
        seed: u32,
        #[n(1)]
        slot: u32,
    },
    /// A client sends the key to a random partition.
    #[n(2)]
    Scattered,
}

impl KeyPlace {
    fn of(key: &[u8], table: Option<&SlotTable>) -> Self {
        if let Some(table) = table
            && let Some(slot) = table.slot_of(key)
        {
            let seed = table.seed();
            Self::Slot { seed, slot }
        } else if KeyHash::ALL.iter().any(|hash| hash.scatters(key)) {
            Self::Scattered
        } else {
            Self::Hashes(KeyHash::ALL.map(|hash| hash.of(key)))
        }
    }
}

/// A message in a deduplication window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RecentMessage {
    #[n(0)]
    digest: Digest,
    #[n(1)]
    position: Position,
    /// No earlier than the append, in milliseconds since the Unix epoch.
    #[n(2)]
    appended_ms: u64,
    #[n(3)]
    key: KeyPlace,
}

impl RecentMessage {
    /// Whether the message's key may have moved to the added `partition`.
    pub(crate) fn may_belong_to(&self, partition: u32, routing: &KeyRouting) -> bool {
        let table = &routing.table;
        match (self.key, &routing.rule) {
            (
                KeyPlace::Hashes(values),
                KeyRule::Hashes {
                    candidates,
                    earlier_counts,
                },
            ) => {
                // The count with which the partition was added. It accepts these keys in the grace period of the next cutover too.
                let count = earlier_counts.iter().find(|count| **count > partition);
                let count = count.map_or(table.partitions().get(), |count| *count);
                (candidates.iter()).any(|hash| values[hash as usize] % count == partition)
            }
            // A mirror can adopt a table with another seed.
            (KeyPlace::Slot { seed, slot }, KeyRule::Table) if seed == table.seed() => {
                let after = table
                    .ranges()
                    .partition_point(|range| range.first_slot <= slot);
                let range = table.ranges()[..after].last();
                range.is_none_or(|range| range.partition == partition)
            }
            _ => true,
        }
    }
}

/// A record of a publish that repeats a stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RepeatedRecord {
    /// The index of the record in its batch.
    #[n(0)]
    pub index: u32,
    /// The partition of the stored message. It differs from that of the publish if a cutover has moved the key since.
    #[n(1)]
    pub partition: PartitionIndex,
    /// The offset of the stored message.
    #[n(2)]
    pub offset: Offset,
}

/// The messages that a partition remembers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecentMessages {
    #[cbor(
        n(0),
        decode_with = "bounded::<RECENT_MESSAGES_PER_PARTITION_MAX, _, _>"
    )]
    messages: VecDeque<RecentMessage>,
    /// Whether the messages of the partition's sources were added, or have all expired.
    #[n(1)]
    has_inherited: bool,
    #[cbor(skip)]
    index: BTreeMap<Digest, Position>,
}

/// The offset delta, the key and the digest of each record that has a key and a message id that is not empty.
fn digests<'a>(
    header: &BatchHeader,
    batch: &'a [u8],
) -> impl Iterator<Item = (u32, &'a [u8], Digest)> + use<'a> {
    let records = record_refs(header, &batch[HEADER_BYTES..]).map_while(Result::ok);
    records.filter_map(|record| {
        let key = record.key?;
        let id = headers::last(record.headers, headers::MESSAGE_ID).filter(|id| !id.is_empty())?;
        let mut hasher = SipHasher13::new();
        hasher.write(&(key.len() as u64).to_le_bytes());
        hasher.write(key);
        hasher.write(id);
        let hash = hasher.finish128();
        Some((record.offset_delta.unsigned_abs(), key, [hash.h1, hash.h2]))
    })
}

/// Whether a dead-letter outbox has written the batch. A message that fails twice has two dead letters with the same id.
pub(crate) fn has_dead_letters(header: &BatchHeader) -> bool {
    batch_producer(header).is_some_and(|producer| producer.id.is_outbox())
}

impl RecentMessages {
    /// Upper bound of the size of the encoding, in bytes.
    pub(super) const ENCODED_BYTES_MAX: usize = 16 + 64 * RECENT_MESSAGES_PER_PARTITION_MAX;

    /// The number of messages.
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Whether there are no messages.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The size in entries of the budget.
    pub(super) fn entries(&self) -> usize {
        self.len().div_ceil(MESSAGES_PER_ENTRY)
    }

    /// Whether an added partition no longer needs the messages of its sources.
    pub(crate) fn has_inherited(&self) -> bool {
        self.has_inherited
    }

    /// Remembers the messages of a batch that was appended at `first`. Returns their number. `table` is the topic's, if it has one.
    pub(super) fn record(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        first: Offset,
        appended_ms: u64,
        table: Option<&SlotTable>,
    ) -> usize {
        // Compressed and transactional batches precede the window.
        if header.codec() != Ok(Codec::None)
            || header.attributes.is_transactional()
            || has_dead_letters(header)
        {
            return 0;
        }
        let mut count = 0;
        for (delta, key, digest) in digests(header, batch) {
            let position = Position {
                source: None,
                offset: first.plus(delta.into()),
            };
            self.push(RecentMessage {
                digest,
                position,
                appended_ms,
                key: KeyPlace::of(key, table),
            });
            count += 1;
        }
        count
    }

    fn push(&mut self, message: RecentMessage) {
        if self.len() == RECENT_MESSAGES_PER_PARTITION_MAX {
            self.remove_oldest();
        }
        self.index.insert(message.digest, message.position);
        self.messages.push_back(message);
    }

    fn remove_oldest(&mut self) {
        if let Some(oldest) = self.messages.pop_front()
            && self.index.get(&oldest.digest) == Some(&oldest.position)
        {
            self.index.remove(&oldest.digest);
        }
    }

    /// Finds the records of an uncompressed batch that repeat a stored message or an earlier record of the batch. The batch
    /// starts at `first` in `partition`, whether or not it is appended yet. Also returns the number of its other messages.
    pub(crate) fn find_repeated(
        &self,
        header: &BatchHeader,
        batch: &[u8],
        partition: PartitionIndex,
        first: Offset,
    ) -> (Vec<RepeatedRecord>, usize) {
        let mut repeated = Vec::new();
        let mut new = BTreeMap::new();
        for (index, _, digest) in digests(header, batch) {
            let own = Position {
                source: None,
                offset: first.plus(index.into()),
            };
            let stored = match self.index.get(&digest) {
                Some(stored) => *stored,
                None => *new.entry(digest).or_insert(own),
            };
            if stored != own {
                repeated.push(RepeatedRecord {
                    index,
                    partition: stored.source.unwrap_or(partition),
                    offset: stored.offset,
                });
            }
        }
        (repeated, new.len())
    }

    /// Forgets the messages that were appended before `before_ms`. `now_ms` replaces the times of a clock that was ahead.
    pub(crate) fn expire(&mut self, before_ms: u64, now_ms: u64) {
        let newest_first = self.messages.iter_mut().rev();
        for message in newest_first.take_while(|message| message.appended_ms > now_ms) {
            message.appended_ms = now_ms;
        }
        while let Some(oldest) = self
            .messages
            .front()
            .filter(|oldest| oldest.appended_ms < before_ms)
        {
            // The messages of the sources are older than any of this partition.
            self.has_inherited |= oldest.position.source.is_none();
            self.remove_oldest();
        }
        if self.messages.capacity() > 2 * self.len() {
            self.messages.shrink_to_fit();
        }
    }

    /// The offset of the oldest message of this partition.
    pub(crate) fn first_offset(&self) -> Option<Offset> {
        let inherited = self
            .messages
            .partition_point(|message| message.position.source.is_some());
        self.messages
            .get(inherited)
            .map(|message| message.position.offset)
    }

    /// Forgets this partition's messages below `start`, whose window has ended, and with them the older ones of its sources.
    pub(crate) fn expire_below(&mut self, start: Offset) {
        while self.first_offset().is_some_and(|first| first < start) {
            self.has_inherited = true;
            self.remove_oldest();
        }
    }

    /// Forgets this partition's messages at and above `end`.
    pub(super) fn truncate(&mut self, end: Offset) {
        let kept = self.messages.partition_point(|message| {
            message.position.source.is_some() || message.position.offset < end
        });
        if kept < self.len() {
            self.messages.truncate(kept);
            self.reindex();
        }
    }

    /// Adds the messages that recovery has found above a snapshot. They can overlap it.
    pub(super) fn merge(&mut self, later: Self) {
        if let Some(first) = later.messages.front() {
            self.truncate(first.position.offset);
        }
        later
            .messages
            .into_iter()
            .for_each(|message| self.push(message));
    }

    /// The messages of this partition below `end`, for a partition that has taken over some of its keys.
    pub(crate) fn below(&self, own: PartitionIndex, end: Offset) -> Vec<RecentMessage> {
        let messages = self.messages.iter().copied();
        let is_listed = |message: &RecentMessage| {
            message.position.source.is_none() && message.position.offset < end
        };
        let with_source = |mut message: RecentMessage| {
            message.position.source = Some(own);
            message
        };
        messages.filter(is_listed).map(with_source).collect()
    }

    /// Adds the results of [`Self::below`] for all sources. The caller has checked that they fit (invariant 3).
    pub(crate) fn inherit(&mut self, mut earlier: Vec<RecentMessage>) {
        earlier.retain(|message| message.position.source.is_some());
        earlier.sort_by_key(|message| message.appended_ms);
        earlier.extend(core::mem::take(&mut self.messages));
        self.messages = earlier.into();
        self.has_inherited = true;
        self.reindex();
    }

    /// Builds the index, which is not encoded.
    pub(super) fn reindex(&mut self) {
        let messages = self.messages.iter();
        self.index = messages
            .map(|message| (message.digest, message.position))
            .collect();
    }

    /// Whether invariant 1 holds.
    pub(super) fn is_ordered(&self) -> bool {
        let own_offset = |message: &RecentMessage| {
            let Position { source, offset } = message.position;
            source.is_none().then_some(offset)
        };
        self.messages.iter().map(own_offset).is_sorted()
    }

    pub(super) fn check_invariants(&self, checker: &mut Checker) {
        let count = self.len();
        invariant!(
            1,
            self.is_ordered(),
            "the {count} recent messages are out of order"
        );
        invariant!(
            3,
            count <= RECENT_MESSAGES_PER_PARTITION_MAX,
            "there are {count} recent messages"
        );
        let messages = checker.walk(&self.messages);
        let expected =
            BTreeMap::from_iter(messages.map(|message| (message.digest, message.position)));
        invariant!(
            2,
            self.index == expected,
            "the index of {count} recent messages differs from them"
        );
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use corelog_batch::{BatchBuilder, BatchOptions, HeaderRef};

    use super::*;
    use crate::ids::{PartitionId, TopicId};
    use crate::producer::{ENTRY_BYTES, ProducerBudget, ProducerTable};

    const OWN: PartitionIndex = PartitionIndex(1);

    /// Each name is a key of one letter, and then a message id.
    fn batch(names: &[&str]) -> (BatchHeader, bytes::BytesMut) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for name in names {
            let (key, id) = name.as_bytes().split_at(1);
            let header = HeaderRef {
                key: headers::MESSAGE_ID.as_bytes(),
                value: Some(id),
            };
            builder.append(0, Some(key), None, &[header]).unwrap();
        }
        let bytes = builder.build().unwrap();
        (BatchHeader::parse(&bytes).unwrap(), bytes)
    }

    fn record(recent: &mut RecentMessages, names: &[&str], first: u64, appended_ms: u64) {
        let (header, bytes) = batch(names);
        recent.record(&header, &bytes, Offset(first), appended_ms, None);
    }

    /// The index, partition and offset of the repeated records, for a batch at offset 50.
    fn repeated(recent: &RecentMessages, names: &[&str]) -> Vec<(u32, u32, u64)> {
        let (header, bytes) = batch(names);
        let (found, _) = recent.find_repeated(&header, &bytes, OWN, Offset(50));
        let fields = |found: RepeatedRecord| (found.index, found.partition.0, found.offset.0);
        found.into_iter().map(fields).collect()
    }

    #[test]
    fn message_repeats_one_with_its_key_and_id_until_that_expires() {
        let mut recent = RecentMessages::default();
        record(&mut recent, &["a1"], 0, 100);
        record(&mut recent, &["a2"], 1, u64::MAX);
        let names = ["b1", "a2", "a1", "b1"];
        assert_eq!(
            repeated(&recent, &names),
            [(1, 1, 1), (2, 1, 0), (3, 1, 50)]
        );
        recent.expire(100, 200);
        assert_eq!((recent.len(), recent.has_inherited()), (2, false));
        recent.expire(101, 200);
        assert_eq!(repeated(&recent, &["a1", "a2"]), [(1, 1, 1)]);
        recent.expire(201, 300);
        assert!(recent.is_empty() && recent.has_inherited());
    }

    #[test]
    fn largest_message_fits_its_share_of_a_snapshot() {
        let mut recent = RecentMessages::default();
        recent.push(RecentMessage {
            digest: [u64::MAX; 2],
            position: Position {
                source: Some(PartitionIndex(u32::MAX)),
                offset: Offset(u64::MAX),
            },
            appended_ms: u64::MAX,
            key: KeyPlace::Hashes([u32::MAX; 3]),
        });
        let bytes = crate::encoding::encode(&recent.messages[0], 0).len();
        assert!(bytes * RECENT_MESSAGES_PER_PARTITION_MAX < RecentMessages::ENCODED_BYTES_MAX);
    }

    #[test]
    fn empty_id_is_no_id() {
        let mut recent = RecentMessages::default();
        record(&mut recent, &["a"], 0, 100);
        assert!(recent.is_empty() && repeated(&recent, &["a", "a"]).is_empty());
    }

    #[test]
    fn tenant_leaves_memory_for_the_windows_of_others() {
        let mut budget = ProducerBudget::new(80 * ENTRY_BYTES, 1_000);
        let mut table = ProducerTable::default();
        record(table.recent_mut(), &["a1"; 81], 0, 100);
        let topic = TopicId([2; 16]);
        budget.track(
            PartitionId {
                topic,
                partition: OWN,
            },
            &table,
        );
        assert!(!budget.admits_tenant_messages([topic].into_iter()));
        assert!(budget.admits_tenant_messages([TopicId([1; 16])].into_iter()));
    }

    #[test]
    fn added_messages_make_a_snapshot_due() {
        let mut table = ProducerTable::default();
        let (header, bytes) = batch(&["a1"]);
        for first in 0..1_024 {
            assert!(!table.is_snapshot_due());
            table.record_messages(&header, &bytes, Offset(first), 100, None);
        }
        assert!(table.is_snapshot_due());
        table.mark_checkpointed();
        assert!(!table.is_snapshot_due());
    }

    #[test]
    fn snapshot_of_an_empty_window_records_the_inheritance() {
        let mut table = ProducerTable::default();
        table.recent_mut().inherit(Vec::new());
        let restored = ProducerTable::restore(&table.snapshot()).unwrap();
        assert!(restored.recent().has_inherited());
    }

    #[test]
    fn follower_forgets_only_what_its_leader_has_forgotten() {
        let mut source = RecentMessages::default();
        record(&mut source, &["a1"], 7, 100);
        let mut recent = RecentMessages::default();
        record(&mut recent, &["a2", "a3"], 3, 200);
        recent.inherit(source.below(PartitionIndex(0), Offset(9)));
        recent.expire_below(Offset(3));
        assert_eq!((recent.len(), recent.first_offset()), (3, Some(Offset(3))));
        recent.expire_below(Offset(4));
        assert_eq!(repeated(&recent, &["a1", "a2", "a3"]), [(2, 1, 4)]);
    }

    #[test]
    fn snapshot_and_truncation_keep_inherited_messages() {
        let mut source = RecentMessages::default();
        record(&mut source, &["a1", "a2", "b1"], 7, 100);
        let mut table = ProducerTable::default();
        record(table.recent_mut(), &["a3", "a4"], 0, 200);
        table
            .recent_mut()
            .inherit(source.below(PartitionIndex(0), Offset(9)));
        let mut restored = ProducerTable::restore(&table.as_of(Offset(1)).snapshot()).unwrap();
        let names = ["a1", "b1", "a3", "a4"];
        assert_eq!(repeated(restored.recent(), &names), [(0, 0, 7), (2, 1, 0)]);

        let mut scanned = ProducerTable::default();
        record(scanned.recent_mut(), &["a3", "a4"], 0, 200);
        restored.merge(scanned);
        assert_eq!(restored.recent(), table.recent());
    }
}
