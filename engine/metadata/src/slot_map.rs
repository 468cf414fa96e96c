//! The slot table of a topic and the history of its cutovers ([`crate::slots`]).
//!
//! Invariants:
//! 1. Slots move only to the partitions that their cutover adds. A new partition therefore has no message that precedes
//!    the cutover, and its sources have lower indexes, so draining cannot deadlock.
//! 2. Every partition has at least one slot.
//! 3. A cutover starts only after the previous one has all its offsets.
//! 4. A recorded offset changes only to zero, once the source has deleted the records below it.

use alloc::collections::{BTreeMap, BTreeSet, BinaryHeap};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::encoding::{bounded, check_limit};
use corelog_base::ids::Offset;
use corelog_base::partitioner::KeyHashes;
use corelog_base::rejection::{DetailedRejection, Rejection};
use corelog_batch::{ROUTED_SLOTS, SlotRange, SlotTable};
use minicbor::{Decode, Decoder, Encode, decode};

use super::{PARTITIONS_MAX, Partitioner, RemoteLog};

/// Maximum number of pairs of a new partition and one of its sources, over all cutovers of a topic.
pub const SOURCES_PER_TOPIC_MAX: usize = 65_536;

/// The slot table of a topic and its cutovers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SlotMap {
    #[cbor(n(0), with = "table")]
    table: Arc<SlotTable>,
    /// The cutover at index `n` started slot epoch `n + 1`.
    #[cbor(n(1), decode_with = "decode_cutovers")]
    cutovers: Vec<Cutover>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct Cutover {
    /// The first new partition.
    #[n(0)]
    first: u32,
    /// The sources of each new partition.
    #[cbor(n(1), decode_with = "bounded::<PARTITIONS_MAX, _, _>")]
    sources: Vec<BTreeSet<u32>>,
    /// The cutover offset of each source, once its leader has recorded it.
    #[n(2)]
    offsets: BTreeMap<u32, Option<Offset>>,
    /// The earlier values of the offsets that have changed to zero.
    #[n(3)]
    deleted: Option<BTreeMap<u32, Offset>>,
}

/// Limits the size of all cutovers together. A client of GrowMirror chooses the input, of which two bytes can allocate 80.
fn decode_cutovers<C>(decoder: &mut Decoder<'_>, _: &mut C) -> Result<Vec<Cutover>, decode::Error> {
    // A source has up to three entries. This only bounds the memory; `SlotMap::is_bounded` has the exact limit.
    const ENTRIES_MAX: usize = 4 * SOURCES_PER_TOPIC_MAX;
    let mut cutovers = Vec::new();
    let mut partitions = 0;
    let mut entries = 0;
    for cutover in decoder.array_iter::<Cutover>()? {
        let cutover = cutover?;
        partitions += cutover.sources.len().max(1);
        entries += cutover.sources.iter().map(BTreeSet::len).sum::<usize>();
        entries += cutover.offsets.len() + cutover.deleted.as_ref().map_or(0, BTreeMap::len);
        check_limit("added partitions", partitions as u64, PARTITIONS_MAX as u64)?;
        check_limit("cutover entries", entries as u64, ENTRIES_MAX as u64)?;
        cutovers.push(cutover);
    }
    Ok(cutovers)
}

/// One source of a cutover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainedCutover {
    /// The slot epoch that the cutover started.
    pub epoch: u32,
    /// The partition that lost slots.
    pub source: u32,
    /// The cutover offset, once the leader of the source has recorded it.
    pub offset: Option<Offset>,
}

/// The slot table of one slot epoch.
#[derive(Clone, Debug)]
pub struct KeyRouting {
    /// The slot epoch.
    pub epoch: u32,
    /// The table with which the broker places keys.
    pub table: Arc<SlotTable>,
    /// Where producers may place them.
    pub rule: KeyRule,
}

/// The partitions in which a [`KeyRouting`] accepts a key.
#[derive(Clone, Debug)]
pub enum KeyRule {
    /// The one that its table chooses.
    Table,
    /// One that a candidate chooses.
    Hashes {
        /// The topic's candidates.
        candidates: KeyHashes,
        /// The partition count before each cutover, in ascending order.
        earlier_counts: Vec<u32>,
    },
    /// All.
    Unchecked,
}

impl SlotMap {
    pub(crate) fn new(table: SlotTable) -> Self {
        Self {
            table: Arc::new(table),
            cutovers: Vec::new(),
        }
    }

    /// The current slot epoch.
    pub fn epoch(&self) -> u32 {
        self.cutovers.len() as u32
    }

    /// The current table. Unless it is `routed`, its hash may not be the topic's, so place keys with [`Topic::key_routing`](crate::Topic::key_routing).
    pub fn table(&self) -> &SlotTable {
        &self.table
    }

    /// The current table and its epoch.
    pub fn routing(&self) -> KeyRouting {
        KeyRouting {
            epoch: self.epoch(),
            table: self.table.clone(),
            rule: KeyRule::Table,
        }
    }

    /// The partition count before each cutover.
    pub(super) fn earlier_counts(&self) -> impl Iterator<Item = u32> {
        self.cutovers.iter().map(|cutover| cutover.first)
    }

    /// The slot epoch in which `partition` was added. It increases whenever a key moves.
    pub fn epoch_of(&self, partition: u32) -> u32 {
        self.cutovers
            .partition_point(|cutover| cutover.first <= partition) as u32
    }

    /// The partitions from which `partition` took its slots, with their cutover offsets.
    pub fn sources(&self, partition: u32) -> impl Iterator<Item = (u32, Option<Offset>)> {
        let cutover = self.cutovers[..self.epoch_of(partition) as usize].last();
        cutover.into_iter().flat_map(move |cutover| {
            let sources = cutover.sources.get((partition - cutover.first) as usize);
            let with_offset =
                |source: &u32| (*source, *cutover.offsets.get(source).unwrap_or(&None));
            sources.into_iter().flatten().map(with_offset)
        })
    }

    /// Like [`Self::sources`], with the offsets as they were first recorded. A retry log keeps messages that its source has deleted.
    pub fn original_sources(&self, partition: u32) -> impl Iterator<Item = (u32, Option<Offset>)> {
        let cutover = self.cutovers[..self.epoch_of(partition) as usize].last();
        let deleted = cutover.and_then(|cutover| cutover.deleted.as_ref());
        self.sources(partition).map(move |(source, offset)| {
            (
                source,
                deleted
                    .and_then(|deleted| deleted.get(&source).copied())
                    .or(offset),
            )
        })
    }

    /// The partitions that may have messages of a key that now belongs to `owner`, newest first.
    pub fn lineage(&self, owner: u32) -> Vec<u32> {
        let mut remaining = BTreeSet::from([owner]);
        let mut lineage = Vec::new();
        while let Some(partition) = remaining.pop_last() {
            remaining.extend(self.sources(partition).map(|(source, _)| source));
            lineage.push(partition);
        }
        lineage
    }

    /// The partitions that had keys of `partition`, each with the offset below which it has their messages. Returns `None` if
    /// an offset is not recorded yet.
    pub fn earlier_owners(&self, partition: u32) -> Option<BTreeMap<u32, Offset>> {
        let mut owners = BTreeMap::new();
        for added in self.lineage(partition) {
            for (source, offset) in self.original_sources(added) {
                let latest = owners.entry(source).or_insert(Offset::ZERO);
                *latest = offset?.max(*latest);
            }
        }
        Some(owners)
    }

    /// Whether `partition` rejects publishes, because a source may still accept its keys.
    pub fn is_paused(&self, partition: u32) -> bool {
        self.sources(partition).any(|(_, offset)| offset.is_none())
    }

    /// The sources of all cutovers whose earlier records may still exist.
    pub fn retained_cutovers(&self) -> impl Iterator<Item = RetainedCutover> {
        let all = (1..).zip(&self.cutovers).flat_map(|(epoch, cutover)| {
            (cutover.offsets.iter()).map(move |(source, offset)| RetainedCutover {
                epoch,
                source: *source,
                offset: *offset,
            })
        });
        all.filter(|cutover| cutover.offset != Some(Offset::ZERO))
    }

    /// The partitions that a reader must not read yet. `position` returns the offset up to which it has finished a partition.
    pub fn undrained(&self, position: impl Fn(u32) -> Offset) -> BTreeSet<u32> {
        let mut undrained = BTreeSet::new();
        let first = self
            .cutovers
            .first()
            .map_or(u32::MAX, |cutover| cutover.first);
        for partition in first..self.table.partitions().get() {
            let is_drained = |(source, offset): (u32, Option<Offset>)| {
                !undrained.contains(&source)
                    && offset.is_some_and(|offset| position(source) >= offset)
            };
            if !self.sources(partition).all(is_drained) {
                undrained.insert(partition);
            }
        }
        undrained
    }

    /// Whether a decoded map is consistent with the partition count.
    pub(super) fn is_valid(&self, partitions: u32) -> bool {
        let ends = self.cutovers.iter().skip(1).map(|cutover| cutover.first);
        let is_valid = |(cutover, end): (&Cutover, u32)| {
            let mut sources = cutover.sources.iter().flatten();
            end.checked_sub(cutover.first) == Some(cutover.sources.len() as u32)
                && sources
                    .all(|source| *source < cutover.first && cutover.offsets.contains_key(source))
        };
        self.table.partitions().get() == partitions
            && (self.cutovers.iter().zip(ends.chain([partitions]))).all(is_valid)
    }

    /// Whether every source has recorded its cutover offset.
    pub fn is_complete(&self) -> bool {
        self.retained_cutovers()
            .all(|cutover| cutover.offset.is_some())
    }

    /// The partitioner of the topic.
    pub fn partitioner(&self) -> Partitioner {
        if self.table.ranges().is_empty() {
            Partitioner::Murmur2
        } else {
            Partitioner::Routed
        }
    }

    /// The map of a topic that is restored with these logs, or `None` if it is for another partition count. A cutover offset
    /// that is missing or above the end of its log becomes that end, which no earlier message of a moved key follows.
    pub fn restored(mut self, logs: &[RemoteLog]) -> Option<Self> {
        for cutover in &mut self.cutovers {
            cutover.deleted = None;
            for (source, offset) in &mut cutover.offsets {
                let end = logs.get(*source as usize)?.end;
                *offset = Some(offset.unwrap_or(end).min(end));
            }
        }
        self.is_valid(logs.len() as u32).then_some(self)
    }

    /// The table that gives each added partition an equal share of the slots, taken from the partitions that have most.
    pub fn grown(&self, total: u32) -> Result<SlotTable, DetailedRejection> {
        let count = self.table.partitions().get();
        let mut owners = owners(&self.table);
        if owners.is_empty() {
            return self.with_owners(total, &owners);
        }
        let share = ROUTED_SLOTS / total;
        let mut sizes = vec![0_u32; count as usize];
        owners.iter().for_each(|owner| sizes[*owner as usize] += 1);
        let mut largest = BinaryHeap::from_iter(sizes.iter().copied().zip(0_usize..));
        for _ in 0..share * total.saturating_sub(count) {
            if let Some(mut entry) = largest.peek_mut() {
                let (size, partition) = &mut *entry;
                *size -= 1;
                sizes[*partition] -= 1;
            }
        }
        let mut moved = 0;
        for owner in &mut owners {
            match &mut sizes[*owner as usize] {
                0 => (*owner, moved) = (count + moved / share, moved + 1),
                kept => *kept -= 1,
            }
        }
        self.with_owners(total, &owners)
    }

    /// The table that gives `slots` to one added partition.
    pub fn split(&self, slots: &[u32]) -> Result<SlotTable, DetailedRejection> {
        let count = self.table.partitions().get();
        let mut owners = owners(&self.table);
        if owners.is_empty() {
            return Err(invalid(
                "only a topic with corelog.partitioner=routed can move single slots".into(),
            ));
        }
        if let [slot] = slots
            && let Some(owner) = owners.get(*slot as usize)
            && owners.iter().filter(|other| *other == owner).count() == 1
        {
            return Err(invalid(format!(
                "slot {slot} already has partition {owner} to itself"
            )));
        }
        for slot in slots {
            let detail = || format!("slot {slot} does not exist; a topic has {ROUTED_SLOTS} slots");
            *owners
                .get_mut(*slot as usize)
                .ok_or_else(|| invalid(detail()))? = count;
        }
        self.with_owners(count + 1, &owners)
    }

    fn with_owners(&self, total: u32, owners: &[u32]) -> Result<SlotTable, DetailedRejection> {
        let slots = (0..).zip(owners.iter().copied());
        let mut ranges = Vec::from_iter(slots.map(|(first_slot, partition)| SlotRange {
            first_slot,
            partition,
        }));
        ranges.dedup_by_key(|range| range.partition);
        ranges.shrink_to_fit();
        SlotTable::from_parts(total, self.table.seed(), ranges)
            .ok_or_else(|| Rejection::InvalidPartitions.into())
    }

    /// The map after a cutover to `table`, if that keeps the invariants.
    pub fn after(mut self, table: Arc<SlotTable>) -> Result<Self, DetailedRejection> {
        let first = self.table.partitions().get();
        let total = table.partitions().get();
        if let Some(RetainedCutover { source, .. }) = self
            .retained_cutovers()
            .find(|cutover| cutover.offset.is_none())
        {
            let detail = format!(
                "partition {source} has not recorded the cutover offset of the previous change; \
                 retry once it has a leader"
            );
            return Err(DetailedRejection::new(Rejection::SlotPaused, detail));
        }
        let old = owners(&self.table);
        let new = owners(&table);
        if total <= first
            || total as usize > PARTITIONS_MAX
            || (old.len(), self.table.seed()) != (new.len(), table.seed())
            || (old.iter().zip(&new)).any(|(old, new)| old != new && *new < first)
        {
            return Err(invalid("slots can move only to added partitions".into()));
        }
        let mut sources = vec![BTreeSet::new(); (total - first) as usize];
        if old.is_empty() {
            if !total.is_multiple_of(first) {
                return Err(invalid(format!(
                    "cannot grow from {first} to {total} partitions without reordering keys; \
                     unless the partitioner is routed, choose a multiple of {first}"
                )));
            }
            for (partition, sources) in (first..).zip(&mut sources) {
                sources.insert(partition % first);
            }
        } else {
            let used = BTreeSet::from_iter(table.ranges().iter().map(|range| range.partition));
            if let Some(partition) = (0..total).find(|partition| !used.contains(partition)) {
                return Err(invalid(format!(
                    "partition {partition} would have no slots; leave it at least one"
                )));
            }
            for (old, new) in old.iter().zip(&new).filter(|(old, new)| old != new) {
                sources[(new - first) as usize].insert(*old);
            }
        }
        let offsets = sources
            .iter()
            .flatten()
            .map(|source| (*source, None))
            .collect();
        self.cutovers.push(Cutover {
            first,
            sources,
            offsets,
            deleted: None,
        });
        let pairs = self.cutovers.iter().flat_map(|cutover| &cutover.sources);
        let pairs: usize = pairs.map(BTreeSet::len).sum();
        if pairs > SOURCES_PER_TOPIC_MAX {
            return Err(invalid(format!(
                "the added partitions of the topic would have {pairs} sources in total, and the \
                 limit is {SOURCES_PER_TOPIC_MAX}; migrate to a new topic"
            )));
        }
        self.table = table;
        Ok(self)
    }

    /// Whether the size of the map is bounded like that of one that local cutovers have built.
    pub(crate) fn is_bounded(&self) -> bool {
        let pairs = self.cutovers.iter().flat_map(|cutover| &cutover.sources);
        let has_sources = |cutover: &Cutover| {
            let sources = BTreeSet::from_iter(cutover.sources.iter().flatten());
            let mut deleted = cutover.deleted.iter().flat_map(BTreeMap::keys);
            !sources.is_empty()
                && sources.len() == cutover.offsets.len()
                && deleted.all(|source| sources.contains(source))
        };
        self.cutovers.iter().all(has_sources)
            && pairs.map(BTreeSet::len).sum::<usize>() <= SOURCES_PER_TOPIC_MAX
    }

    /// Records the offset of `source` in the cutover that started `epoch`. Returns whether the map changed (invariant 4).
    pub(crate) fn record_offset(&mut self, epoch: u32, source: u32, offset: Offset) -> bool {
        if let Some(cutover) = self.cutovers.get_mut(epoch.wrapping_sub(1) as usize)
            && let Some(recorded) = cutover.offsets.get_mut(&source)
            && (recorded.is_none() || offset == Offset::ZERO)
            && *recorded != Some(offset)
        {
            if let Some(earlier) = recorded.replace(offset) {
                cutover
                    .deleted
                    .get_or_insert_default()
                    .insert(source, earlier);
            }
            return true;
        }
        false
    }
}

pub(crate) fn invalid(detail: String) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidPartitions, detail)
}

/// The partition of each slot. Empty for `murmur2`.
fn owners(table: &SlotTable) -> Vec<u32> {
    let ends = table.ranges().iter().skip(1).map(|range| range.first_slot);
    let mut owners = Vec::new();
    for (range, end) in table.ranges().iter().zip(ends.chain([ROUTED_SLOTS])) {
        owners.resize(end as usize, range.partition);
    }
    owners
}

/// Encodes a table as its partition count, its seed and its ranges.
pub(crate) mod table {
    use alloc::sync::Arc;
    use alloc::vec::Vec;

    use corelog_batch::{SlotRange, SlotTable};
    use minicbor::decode::Error as DecodeError;
    use minicbor::encode::{Error as EncodeError, Write};
    use minicbor::{Decoder, Encoder};

    pub fn encode<C, W: Write>(
        table: &SlotTable,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), EncodeError<W::Error>> {
        let pairs = table
            .ranges()
            .iter()
            .map(|range| (range.first_slot, range.partition));
        let parts = (
            table.partitions().get(),
            table.seed(),
            Vec::from_iter(pairs),
        );
        encoder.encode(parts)?.ok()
    }

    pub fn decode<C>(decoder: &mut Decoder<'_>, _: &mut C) -> Result<Arc<SlotTable>, DecodeError> {
        let (partitions, seed, pairs): (u32, u32, Vec<(u32, u32)>) = decoder.decode()?;
        let ranges = pairs.into_iter().map(|(first_slot, partition)| SlotRange {
            first_slot,
            partition,
        });
        let table = SlotTable::from_parts(partitions, seed, ranges.collect());
        (table.map(Arc::new)).ok_or_else(|| DecodeError::message("invalid slot table"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn routed(partitions: u32) -> SlotMap {
        SlotMap::new(SlotTable::routed("a", "t", partitions.try_into().unwrap()))
    }

    /// Performs a cutover at offset 10 of every source.
    fn cut_over(map: SlotMap, table: Result<SlotTable, DetailedRejection>) -> SlotMap {
        let mut map = map.after(Arc::new(table.unwrap())).unwrap();
        let offsets = map.cutovers.last_mut().unwrap().offsets.values_mut();
        offsets.for_each(|offset| *offset = Some(Offset(10)));
        assert!(map.is_valid(map.table.partitions().get()));
        map
    }

    #[test]
    fn growth_moves_keys_only_from_a_source_to_its_new_partition() {
        let murmur2 = SlotMap::new(SlotTable::murmur2(4.try_into().unwrap()));
        for (mut map, totals) in [(murmur2, [8, 16, 48]), (routed(3), [4, 7, 10_000])] {
            for total in totals {
                let next = cut_over(map.clone(), map.grown(total));
                for key in (0..2_000_u32).map(u32::to_le_bytes) {
                    let old = map.table.partition_of(&key);
                    let new = next.table.partition_of(&key);
                    assert!(old == new || next.sources(new).any(|source| source.0 == old));
                    assert!(old == new || next.epoch_of(new) > next.epoch_of(old));
                }
                map = next;
            }
        }
    }

    #[test]
    fn largest_topic_fits_in_the_record_that_restores_it() {
        use alloc::boxed::Box;

        use corelog_base::ids::{BrokerId, CoreIndex, LeaderEpoch, LogId, TopicId};

        use crate::{
            ManifestSummary, MetadataRecord, PartitionAssignment, REPLICAS_MAX, ReplicaAssignment,
            TopicCreated, TopicRestored, TopicSettings,
        };

        let epoch = LeaderEpoch(i32::MAX as u32);
        let offset = Offset(u64::MAX);
        let total = PARTITIONS_MAX as u32;
        // Each added partition has a cutover of its own, with as many sources as the limit allows.
        let sources = 1_000..1_000 + SOURCES_PER_TOPIC_MAX.div_ceil(8_000) as u32;
        let cutover = |first| Cutover {
            first,
            sources: vec![sources.clone().collect()],
            offsets: sources
                .clone()
                .map(|source| (source, Some(offset)))
                .collect(),
            deleted: Some(sources.clone().map(|source| (source, offset)).collect()),
        };
        let ranges = (0..ROUTED_SLOTS)
            .map(|slot| SlotRange {
                first_slot: slot,
                partition: slot % total,
            })
            .collect();
        let slot_map = SlotMap {
            table: Arc::new(SlotTable::from_parts(total, 0, ranges).unwrap()),
            cutovers: (2_000..total).map(cutover).collect(),
        };
        let replica = ReplicaAssignment {
            broker: BrokerId(i32::MAX as u32),
            log_id: LogId([255; 16]),
            core: CoreIndex(1_000),
        };
        let partition = PartitionAssignment {
            leader: replica.broker,
            replicas: vec![replica; REPLICAS_MAX],
        };
        let log = RemoteLog {
            start: offset,
            end: offset,
            end_epoch: Some(epoch),
            version: u64::MAX,
            manifest: Some(ManifestSummary {
                epoch,
                attempt: u64::MAX,
                start: offset,
                bytes: u64::MAX,
                first_bytes: u64::MAX,
                first_append_ms: u64::MAX,
                max_timestamp_ms: i64::MAX,
            }),
            is_stale: false,
        };
        let record = MetadataRecord::TopicRestored(Box::new(TopicRestored {
            topic: TopicCreated {
                topic: TopicId([255; 16]),
                tenant: "t".repeat(128),
                name: "n".repeat(249),
                partitioner: Partitioner::Routed,
                slots: ROUTED_SLOTS,
                internal: false,
                settings: TopicSettings::default(),
                partitions: vec![partition; PARTITIONS_MAX],
                tenant_id: None,
            },
            epoch,
            logs: vec![log; PARTITIONS_MAX],
            slot_map: Some(slot_map),
        }));
        let settings_bytes = 4 * corelog_base::limits::SETTING_VALUE_BYTES_MAX;
        assert!(record.encode().len() + settings_bytes < crate::record::RECORD_BYTES_MAX);
    }

    #[test]
    fn restored_cutovers_end_with_their_logs() {
        let logs = [25, 4, 0].map(|end| RemoteLog {
            end: Offset(end),
            ..RemoteLog::default()
        });
        let map = routed(2);
        let paused = map.clone().after(Arc::new(map.grown(3).unwrap())).unwrap();
        let complete = cut_over(map.clone(), map.grown(3));
        for (map, first) in [(paused, 25), (complete, 10)] {
            assert_eq!(map.clone().restored(&logs[..2]), None);
            let sources = Vec::from_iter(map.restored(&logs).unwrap().sources(2));
            assert_eq!(sources, [(0, Some(Offset(first))), (1, Some(Offset(4)))]);
        }
    }

    #[test]
    fn decoding_limits_the_size_of_all_cutovers() {
        use corelog_base::encoding;

        for (partitions, sources) in [(PARTITIONS_MAX, 1), (1, SOURCES_PER_TOPIC_MAX as u32)] {
            let cutover = Cutover {
                first: 1,
                sources: vec![BTreeSet::from_iter(0..sources); partitions],
                offsets: BTreeMap::new(),
                deleted: None,
            };
            let is_decoded = |count| {
                let mut map = routed(1);
                map.cutovers = vec![cutover.clone(); count];
                encoding::decode::<SlotMap>(&encoding::encode(&map, 0)).is_ok()
            };
            assert!(is_decoded(1));
            assert!(!is_decoded(5));
        }
    }

    #[test]
    fn routed_growth_is_balanced() {
        let owners = owners(&routed(4).grown(7).unwrap());
        for partition in 0..7 {
            let slots = owners.iter().filter(|owner| **owner == partition).count();
            assert!((9_362..=9_363).contains(&slots), "{partition}: {slots}");
        }
    }

    #[test]
    fn unsafe_cutovers_are_rejected() {
        let after = |map: &SlotMap, table| map.clone().after(Arc::new(table));
        let murmur2 = SlotMap::new(SlotTable::murmur2(4.try_into().unwrap()));
        assert!(after(&murmur2, murmur2.grown(6).unwrap()).is_err());
        assert!(murmur2.split(&[1]).is_err());
        let map = routed(2);
        assert!(map.split(&[ROUTED_SLOTS]).is_err());
        assert!(after(&map, SlotTable::routed("a", "t", 3.try_into().unwrap())).is_err());
        let paused = after(&map, map.split(&[7]).unwrap()).unwrap();
        assert!(paused.is_paused(2) && !paused.is_paused(0));
        let error = after(&paused, paused.grown(4).unwrap()).unwrap_err();
        assert_eq!(error.rejection, Rejection::SlotPaused);
        let split = cut_over(map.clone(), map.split(&[7]));
        assert!(split.split(&[7]).is_err());
        assert!(after(&split, split.split(&[7, 8]).unwrap()).is_err());
    }

    #[test]
    fn draining_is_transitive() {
        let map = SlotMap::new(SlotTable::murmur2(core::num::NonZeroU32::MIN));
        let map = cut_over(map.clone(), map.grown(2));
        let map = cut_over(map.clone(), map.grown(4));
        let undrained = |at: [u64; 2]| {
            Vec::from_iter(map.undrained(|partition| Offset(at[partition as usize])))
        };
        assert_eq!(undrained([9, 10]), [1, 2, 3]);
        assert_eq!(undrained([10, 9]), [3]);
        assert!(undrained([10, 10]).is_empty());
    }
}
