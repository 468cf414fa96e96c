//! Offsets that are committed in a transaction (KIP-447). They are *pending* until the transaction coordinator sends
//! the transaction's marker.
//!
//! Each pending offset is a record of its own. The end of a transaction is one append, which writes the offsets as
//! ordinary commits and deletes the pending records. Replay and snapshots therefore need no knowledge of transactions.
//!
//! Invariants:
//! 1. A pending offset is never returned. A fetch that requires stable offsets fails from the time it is accepted.
//! 2. The latest commit request for a partition wins: an append that sets or deletes an offset also deletes the
//!    pending offsets that precede it.
//! 3. A marker is acknowledged only after an append, which proves that this coordinator has not been replaced.
//! 4. The records that end any transaction fit in one append.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::GroupRecord;
use super::id::GroupId;
use super::offsets::{keep_last, to_stored_offset};
use super::pending::{Change, Context};
use super::record::{Key, PendingOffset, StoredOffset};
use super::state::Group;
use crate::group::request::{GroupResponse, MemberFence, TransactionalCommit};
use crate::ids::{PartitionId, ProducerId, RequestId, TopicId};
use crate::metadata::Image;
use crate::mutations::{Rule, holds};
use crate::producer::{Marker, Outcome};
use crate::rejection::Rejection;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PendingKey {
    pub partition: PartitionId,
    pub producer: ProducerId,
}

/// The pending offsets of a group.
#[derive(Debug, Default)]
pub(super) struct PendingOffsets {
    pub stored: BTreeMap<PendingKey, PendingOffset>,
    /// The number of in-flight appends that write each key.
    adding: BTreeMap<PendingKey, u32>,
    /// The number of in-flight appends that delete each key.
    removing: BTreeMap<PendingKey, u32>,
    /// The sum of [`pending_bytes`] over `stored` and the in-flight additions.
    bytes: usize,
    next_order: u64,
}

/// The changes of one append to the pending and committed offsets.
#[derive(Debug, Default)]
pub(super) struct OffsetChanges {
    pub added: Vec<(PendingKey, PendingOffset)>,
    pub removed: Vec<PendingKey>,
    pub committed: Vec<(PartitionId, StoredOffset)>,
}

impl PendingOffsets {
    /// The keys of a partition that are stored or being added.
    fn keys_of(&self, partition: PartitionId) -> impl Iterator<Item = PendingKey> {
        let adding = self
            .adding
            .range(keys_of(partition))
            .map(|pending| *pending.0);
        let stored = self
            .stored
            .range(keys_of(partition))
            .map(|pending| *pending.0);
        stored.chain(adding.filter(|key| !self.stored.contains_key(key)))
    }

    /// Whether a transaction may still change the offset of one of `partitions`, or of any partition.
    pub(super) fn is_unstable(&self, partitions: Option<&[PartitionId]>) -> bool {
        match partitions {
            None => !self.stored.is_empty() || !self.adding.is_empty(),
            Some(partitions) => partitions
                .iter()
                .any(|partition| self.keys_of(*partition).next().is_some()),
        }
    }

    /// The changes that must accompany a new commit or a deletion for `partitions` (invariant 2).
    pub(super) fn superseded_by(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
    ) -> OffsetChanges {
        let mut changes = OffsetChanges::default();
        if self.is_unstable(None) {
            // A request may repeat a partition.
            let partitions = BTreeSet::from_iter(partitions);
            changes.removed = partitions
                .into_iter()
                .flat_map(|partition| self.keys_of(partition))
                .collect();
        }
        changes
    }

    fn of_producer(
        &self,
        producer: ProducerId,
    ) -> impl Iterator<Item = (PendingKey, &PendingOffset)> {
        let own = self
            .stored
            .iter()
            .filter(move |(key, _)| key.producer == producer);
        own.map(|(key, pending)| (*key, pending))
    }

    /// Whether the producer's pending offsets depend on the result of an in-flight append.
    fn is_changing(&self, producer: ProducerId) -> bool {
        let removing = self
            .removing
            .keys()
            .filter(|key| self.stored.contains_key(key));
        self.adding
            .keys()
            .chain(removing)
            .any(|key| key.producer == producer)
    }
}

impl OffsetChanges {
    pub(super) fn records<'a>(
        &'a self,
        group: &'a GroupId,
    ) -> impl Iterator<Item = GroupRecord> + 'a {
        let added = self.added.iter();
        let added = added
            .map(|(key, offset)| Key::Pending(group.clone(), *key).with_value(offset.encode()));
        let removed = self.removed.iter();
        let removed = removed.map(|key| Key::Pending(group.clone(), *key).without_value());
        let committed = self.committed.iter();
        let committed = committed
            .map(|(key, offset)| Key::Offset(group.clone(), *key).with_value(offset.encode()));
        added.chain(removed).chain(committed)
    }
}

impl Group {
    /// Handles a TxnOffsetCommit request whose transaction the core has verified.
    pub(super) fn commit_in_transaction(
        &mut self,
        id: RequestId,
        request: TransactionalCommit,
        image: &Image,
        ctx: &mut Context<'_>,
    ) {
        let producer = request.producer.id;
        let commit = request.commit;
        if let Err(rejection) = self.admit_transactional_commit(self.fence_of(&commit)) {
            return ctx.reject(id, rejection);
        }
        let is_current = |serial: &_| {
            self.pending_offsets
                .of_producer(producer)
                .all(|(_, pending)| pending.serial <= *serial)
        };
        let Some(serial) = request.serial.filter(is_current) else {
            return ctx.reject(id, Rejection::InvalidTxnState);
        };
        self.note_standalone_use(ctx);
        let mut capacity = self.capacity_for(&commit.offsets, image, ctx);
        // The other half of an append is for the commit that supersedes these offsets.
        let append_bytes =
            (ctx.settings.append_bytes_max / 2).saturating_sub(self.pending_offsets.bytes);
        let mut bytes_left = capacity.memory_bytes.min(append_bytes);
        let order = self.pending_offsets.next_order;
        self.pending_offsets.next_order += 1;
        let mut changes = OffsetChanges::default();
        let mut results = Vec::with_capacity(commit.offsets.len());
        let requested = commit.offsets.len();
        let starts = self.unstored_starts(&commit.offsets);
        for entry in commit.offsets.into_iter().chain(starts) {
            let partition = entry.partition;
            let result = self
                .check_offset(&entry, &mut capacity, ctx)
                .and_then(|()| {
                    let offset = to_stored_offset(entry, ctx);
                    let bytes = pending_bytes(&self.id, &offset);
                    bytes_left = bytes_left.checked_sub(bytes).ok_or(Rejection::Overloaded)?;
                    if holds(Rule::OffsetsPending) {
                        let pending = PendingOffset {
                            serial,
                            order,
                            offset,
                        };
                        changes.added.push((
                            PendingKey {
                                partition,
                                producer,
                            },
                            pending,
                        ));
                    } else {
                        changes.committed.push((partition, offset));
                    }
                    Ok(())
                });
            results.push((partition, result));
        }
        results.truncate(requested);
        if results.iter().all(|(_, result)| result.is_err()) {
            return ctx.reply(id, Ok(GroupResponse::Commit(results)));
        }
        keep_last(&mut changes.added, |(key, _)| key.partition);
        let positions = changes
            .added
            .iter()
            .map(|(key, added)| (key.partition, added.offset.offset));
        self.note_commit(positions, image, ctx);
        self.append_transaction(id, changes, GroupResponse::Commit(results), ctx);
    }

    /// Unlike in OffsetCommit, a producer that names no member may commit while the group has members, and a
    /// member may commit before it has its assignment.
    fn admit_transactional_commit(&self, fence: Option<&MemberFence>) -> Result<(), Rejection> {
        if self.deleting {
            return Err(Rejection::CoordinatorUnavailable);
        }
        let fence = match fence {
            Some(fence) if holds(Rule::OffsetsFenced) => fence,
            _ => return Ok(()),
        };
        match self.check_fence(fence) {
            Err(Rejection::StaleMemberEpoch) => Err(Rejection::IllegalGeneration(None)),
            result => result,
        }
    }

    /// Applies or drops the pending offsets of a transaction. All errors are temporary.
    pub(super) fn end_transaction(&mut self, id: RequestId, marker: Marker, ctx: &mut Context<'_>) {
        let pending = &self.pending_offsets;
        if self.deleting || pending.is_changing(marker.producer.id) {
            return ctx.reject(id, Rejection::CoordinatorLoading);
        }
        let mut changes = OffsetChanges::default();
        for (key, own) in pending.of_producer(marker.producer.id) {
            if marker.serial.is_some_and(|serial| serial < own.serial) {
                continue;
            }
            changes.removed.push(key);
            if marker.outcome == Outcome::Commit
                && marker.serial == Some(own.serial)
                && !ctx.purging_topics.contains(&key.partition.topic)
            {
                let earlier = pending
                    .stored
                    .range(keys_of(key.partition))
                    .filter(|(_, pending)| pending.order < own.order);
                changes.removed.extend(earlier.map(|pending| *pending.0));
                changes.committed.push((key.partition, own.offset.clone()));
            }
        }
        // An earlier offset of another producer may be about to be replaced by a later one.
        if changes
            .removed
            .iter()
            .any(|key| pending.adding.contains_key(key))
        {
            return ctx.reject(id, Rejection::CoordinatorLoading);
        }
        if changes.removed.is_empty() {
            return acknowledge_marker(id, ctx);
        }
        self.append_transaction(id, changes, GroupResponse::EndTransaction(()), ctx);
    }

    fn append_transaction(
        &mut self,
        id: RequestId,
        changes: OffsetChanges,
        response: GroupResponse,
        ctx: &mut Context<'_>,
    ) {
        let records = changes.records(&self.id).collect();
        let change = Change::Transaction {
            id,
            changes,
            response,
        };
        if let Err(rejection) = self.append(records, None, change, ctx) {
            ctx.reject(id, rejection);
        }
    }

    /// Registers the changes of an append that has been requested.
    pub(super) fn begin_offset_changes(&mut self, changes: &OffsetChanges) {
        let pending = &mut self.pending_offsets;
        for (key, added) in &changes.added {
            *pending.adding.entry(*key).or_default() += 1;
            pending.bytes += pending_bytes(&self.id, &added.offset);
        }
        for key in &changes.removed {
            *pending.removing.entry(*key).or_default() += 1;
        }
    }

    /// Applies the changes of an append if it was committed.
    pub(super) fn complete_offset_changes(&mut self, changes: OffsetChanges, is_committed: bool) {
        for (key, added) in changes.added {
            if decrement(&mut self.pending_offsets.adding, key) {
                self.pending_offsets.bytes -= pending_bytes(&self.id, &added.offset);
            }
            if is_committed {
                self.put_pending_offset(key, added);
            }
        }
        for key in changes.removed {
            decrement(&mut self.pending_offsets.removing, key);
            if is_committed {
                self.remove_pending_offset(key);
            }
        }
        if is_committed {
            for (partition, stored) in changes.committed {
                self.put_offset(partition, stored);
            }
        }
    }

    pub(super) fn put_pending_offset(&mut self, key: PendingKey, added: PendingOffset) {
        self.remove_pending_offset(key);
        let pending = &mut self.pending_offsets;
        let bytes = pending_bytes(&self.id, &added.offset);
        self.bytes += bytes;
        pending.bytes += bytes;
        pending.next_order = pending.next_order.max(added.order + 1);
        pending.stored.insert(key, added);
    }

    pub(super) fn remove_pending_offset(&mut self, key: PendingKey) {
        if let Some(removed) = self.pending_offsets.stored.remove(&key) {
            let bytes = pending_bytes(&self.id, &removed.offset);
            self.bytes -= bytes;
            self.pending_offsets.bytes -= bytes;
        }
    }

    /// The keys of the pending offsets of a topic.
    pub(super) fn pending_keys_of(&self, topic: TopicId) -> impl Iterator<Item = PendingKey> {
        let keys = self.pending_offsets.stored.keys();
        keys.copied()
            .filter(move |key| key.partition.topic == topic)
    }
}

/// Acknowledges a marker that changes nothing (invariant 3).
pub(super) fn acknowledge_marker(id: RequestId, ctx: &mut Context<'_>) {
    let records = vec![Key::Barrier.without_value()];
    if let Err(rejection) = ctx.append(None, records, None, Change::Barrier(id)) {
        ctx.reject(id, rejection);
    }
}

/// The estimated memory of a pending offset. It also exceeds the size of the two records that apply it.
pub(super) fn pending_bytes(group: &GroupId, offset: &StoredOffset) -> usize {
    128 + 2 * group.name.len() + offset.metadata.len()
}

fn keys_of(partition: PartitionId) -> RangeInclusive<PendingKey> {
    let key = |producer| PendingKey {
        partition,
        producer,
    };
    key(ProducerId::ZERO)..=key(ProducerId(u64::MAX))
}

/// Returns whether the key had a count.
fn decrement(counts: &mut BTreeMap<PendingKey, u32>, key: PendingKey) -> bool {
    let count = counts.remove(&key);
    if let Some(count @ 2..) = count {
        counts.insert(key, count - 1);
    }
    count.is_some()
}
