//! Commits, reads and deletes group offsets.
//!
//! Invariants:
//! 1. A member cannot commit if its generation is stale, its session has expired, or its instance
//!    id has been taken over. A non-member cannot commit while the group has members.
//! 2. An offset becomes visible only after it is committed to the log.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::GroupRecord;
use super::pending::{Change, Context};
use super::rebalance::Phase;
use super::record::{Key, StoredOffset};
use super::state::Group;
use super::subscriptions::Usage;
use crate::group::request::{
    Commit, CommittedOffset, GroupResponse, MemberFence, OffsetFetch, OffsetToCommit,
};
use crate::ids::{Generation, PartitionId, PartitionIndex, RequestId, TopicId};
use crate::limits::{GROUP_OFFSET_METADATA_BYTES_MAX, OFFSET_METADATA_BYTES_MAX};
use crate::metadata::Image;
use crate::rejection::Rejection;

/// The size of an offset's key without the name of its group, in bytes.
const OFFSET_KEY_BYTES_MAX: usize = 32;

/// What a group may still store.
pub(super) struct OffsetCapacity {
    offsets: usize,
    metadata_bytes: usize,
    /// The memory that is left for all groups of the core.
    pub memory_bytes: usize,
}

impl Group {
    /// Handles an OffsetCommit request.
    pub(super) fn commit(
        &mut self,
        id: RequestId,
        commit: Commit,
        image: &Image,
        ctx: &mut Context<'_>,
    ) {
        if let Err(rejection) = self.admit_commit(self.fence_of(&commit)) {
            return ctx.reject(id, rejection);
        }
        if let Some(fence) = &commit.fence {
            self.renew_session(&fence.member_id, ctx.now.monotonic);
        }
        if !commit.is_reset {
            self.note_standalone_use(ctx);
        }
        let mut capacity = self.capacity_for(&commit.offsets, image, ctx);
        let mut offsets = Vec::new();
        let mut results = Vec::with_capacity(commit.offsets.len());
        let starts = self.unstored_starts(&commit.offsets);
        for entry in commit.offsets {
            let result = self.check_offset(&entry, &mut capacity, ctx);
            results.push((entry.partition, result));
            if result.is_ok() {
                let partition = entry.partition;
                let is_copied = commit.is_reset && image.marks_copied_positions(partition.topic);
                offsets.push((
                    partition,
                    StoredOffset {
                        is_copied,
                        ..to_stored_offset(entry, ctx)
                    },
                ));
            }
        }
        if offsets.is_empty() {
            return ctx.reply(id, Ok(GroupResponse::Commit(results)));
        }
        keep_last(&mut offsets, |(partition, _)| *partition);
        for entry in starts {
            if !self.keys_exceed_append(2 * (offsets.len() + 1), ctx)
                && self.check_offset(&entry, &mut capacity, ctx).is_ok()
            {
                offsets.push((entry.partition, to_stored_offset(entry, ctx)));
            }
        }
        let positions = offsets.iter().map(|(id, stored)| (*id, stored.offset));
        self.note_commit(positions, image, ctx);
        self.append_offsets(id, offsets, results, ctx);
    }

    /// Records that a consumer has fetched or committed offsets, unless the group has members.
    pub(super) fn note_standalone_use(&mut self, ctx: &Context<'_>) {
        if self.phase == Phase::Empty {
            self.standalone_used_at = Some(ctx.now.monotonic);
        }
    }

    /// See [`super::request::GroupDescription::standalone_idle_ms`].
    pub(super) fn standalone_idle_ms(&self, ctx: &Context<'_>) -> Option<u64> {
        Some(ctx.now.monotonic.ms_since(self.standalone_used_at?))
    }

    /// The member that a commit must come from. An empty group has no members to protect from a standalone consumer.
    pub(super) fn fence_of<'a>(&self, commit: &'a Commit) -> Option<&'a MemberFence> {
        if self.phase == Phase::Empty && commit.is_standalone() {
            return None;
        }
        commit.fence.as_ref()
    }

    /// Checks that the caller may commit offsets in the group's current state.
    fn admit_commit(&self, fence: Option<&MemberFence>) -> Result<(), Rejection> {
        if self.deleting {
            return Err(Rejection::CoordinatorUnavailable);
        }
        match fence {
            None if self.phase == Phase::Empty => Ok(()),
            None => Err(Rejection::UnknownMember),
            Some(fence) => {
                self.check_fence(fence)?;
                match self.phase {
                    Phase::CompletingRebalance => Err(Rejection::RebalanceInProgress),
                    Phase::Empty | Phase::PreparingRebalance { .. } | Phase::Stable => Ok(()),
                }
            }
        }
    }

    /// What the group may store once its abandoned topics have made room for `commit`.
    pub(super) fn capacity_for(
        &mut self,
        commit: &[OffsetToCommit],
        image: &Image,
        ctx: &mut Context<'_>,
    ) -> OffsetCapacity {
        OffsetCapacity {
            offsets: self.make_room_for(commit, image, ctx),
            ..self.remaining_offset_capacity(ctx)
        }
    }

    pub(super) fn remaining_offset_capacity(&self, ctx: &Context<'_>) -> OffsetCapacity {
        let used = ctx.other_bytes + self.bytes;
        OffsetCapacity {
            offsets: ctx
                .config
                .offsets_per_group_max
                .saturating_sub(self.offsets.len()),
            metadata_bytes: GROUP_OFFSET_METADATA_BYTES_MAX
                .saturating_sub(self.offset_metadata_bytes),
            memory_bytes: ctx.settings.bytes_max.saturating_sub(used),
        }
    }

    pub(super) fn check_offset(
        &self,
        entry: &OffsetToCommit,
        capacity: &mut OffsetCapacity,
        ctx: &Context<'_>,
    ) -> Result<(), Rejection> {
        if entry.metadata.len() > OFFSET_METADATA_BYTES_MAX {
            return Err(Rejection::OffsetMetadataTooLarge);
        }
        if ctx.purging_topics.contains(&entry.partition.topic) {
            return Err(Rejection::UnknownTopicOrPartition);
        }
        let previous = self.offsets.get(&entry.partition);
        let offsets = usize::from(previous.is_none());
        let previous_bytes = previous.map_or(0, |stored| stored.metadata.len());
        let metadata_bytes = entry.metadata.len().saturating_sub(previous_bytes);
        let memory_bytes = metadata_bytes + 128 * offsets;
        if metadata_bytes > capacity.metadata_bytes {
            return Err(Rejection::OffsetMetadataTooLarge);
        }
        if offsets > capacity.offsets || memory_bytes > capacity.memory_bytes {
            return Err(Rejection::Overloaded);
        }
        capacity.offsets -= offsets;
        capacity.metadata_bytes -= metadata_bytes;
        capacity.memory_bytes -= memory_bytes;
        Ok(())
    }

    /// Each record repeats the group's name, so the records of a small request can be very large.
    /// This check precedes their allocation.
    fn keys_exceed_append(&self, records: usize, ctx: &Context<'_>) -> bool {
        records.saturating_mul(self.id.name.len()) > ctx.settings.append_bytes_max
    }

    fn append_offsets(
        &mut self,
        id: RequestId,
        offsets: Vec<(PartitionId, StoredOffset)>,
        results: Vec<(PartitionId, Result<(), Rejection>)>,
        ctx: &mut Context<'_>,
    ) {
        if self.keys_exceed_append(offsets.len(), ctx) {
            return ctx.reject(id, Rejection::RecordListTooLarge);
        }
        let mut records = Vec::with_capacity(offsets.len() + 1);
        let mut recorded = None;
        let mut emptied = None;
        if self.empty_unrecorded {
            // This commit is valid only because the group is empty, so persist the empty state with
            // it. Otherwise a restart could restore former members, which could overwrite the
            // commit.
            let value = self.to_recorded().encode();
            records.push(self.record(value.clone()));
            recorded = Some(value);
            emptied = Some(self.generation);
        }
        let partitions = offsets.iter().map(|commit| commit.0);
        let mut changes = self.pending_offsets.superseded_by(partitions);
        changes.committed = offsets;
        records.extend(changes.records(&self.id));
        let change = Change::Offsets {
            id,
            changes,
            results,
            emptied,
        };
        if let Err(rejection) = self.append(records, recorded, change, ctx) {
            ctx.reject(id, rejection);
        }
    }

    /// Handles an OffsetFetch request.
    pub(super) fn fetch_offsets(
        &self,
        request: &OffsetFetch,
        image: &Image,
    ) -> Result<GroupResponse, Rejection> {
        if let Some(fence) = &request.fence {
            self.check_fence(fence)?;
        }
        let partitions = request.partitions.as_deref();
        if request.requires_stable && self.pending_offsets.is_unstable(partitions) {
            return Err(Rejection::UnstableOffsetCommit);
        }
        let offsets = match &request.partitions {
            None => self.offsets.iter().map(to_committed_offset).collect(),
            Some(partitions) => partitions
                .iter()
                .filter_map(|partition| self.offsets.get_key_value(partition))
                .map(to_committed_offset)
                .chain(self.initial_offsets(partitions, image))
                .collect(),
        };
        Ok(GroupResponse::FetchOffsets(offsets))
    }

    /// Handles an OffsetDelete request. `generation` is the generation in which the caller verified
    /// that no member subscribes to the topics. Members and subscriptions do not change within a
    /// generation.
    pub(super) fn delete_offsets(
        &mut self,
        id: RequestId,
        generation: Option<Generation>,
        mut partitions: Vec<PartitionId>,
        image: &Image,
        ctx: &mut Context<'_>,
    ) {
        if self.deleting {
            return ctx.reject(id, Rejection::CoordinatorUnavailable);
        }
        match (&self.phase, generation) {
            (Phase::Empty, _) => {}
            (_, None) => return ctx.reject(id, Rejection::NonEmptyGroup),
            (Phase::Stable | Phase::CompletingRebalance, Some(expected))
                if expected == self.generation => {}
            (_, Some(_)) => return ctx.reject(id, Rejection::RebalanceInProgress),
        }
        keep_last(&mut partitions, |partition| *partition);
        if self.keys_exceed_append(partitions.len(), ctx) {
            return ctx.reject(id, Rejection::RecordListTooLarge);
        }
        self.unsubscribe_from_deleted(&partitions, image, ctx);
        let results = partitions
            .iter()
            .map(|partition| (*partition, Ok(())))
            .collect();
        let changes = self
            .pending_offsets
            .superseded_by(partitions.iter().copied());
        let records = partitions
            .iter()
            .map(|partition| Key::Offset(self.id.clone(), *partition).without_value())
            .chain(changes.records(&self.id))
            .collect::<Vec<_>>();
        if records.is_empty() {
            return ctx.reply(id, Ok(GroupResponse::DeleteOffsets(results)));
        }
        let change = Change::OffsetsRemoved {
            id: Some(id),
            partitions,
            changes,
            results,
        };
        if let Err(rejection) = self.append(records, None, change, ctx) {
            ctx.reject(id, rejection);
        }
    }

    /// Ends the subscriptions to the topics that have no offset besides the `deleted` ones, so that they hold nothing.
    fn unsubscribe_from_deleted(
        &mut self,
        deleted: &[PartitionId],
        image: &Image,
        ctx: &mut Context<'_>,
    ) {
        let deleted = BTreeSet::from_iter(deleted.iter().copied());
        for topic in BTreeSet::from_iter(deleted.iter().map(|id| id.topic)) {
            if self.subscriptions.usage(topic) != Some(Usage::Read)
                && self.partitions_in(topic).all(|id| deleted.contains(&id))
            {
                self.unsubscribe(topic);
            }
        }
        self.store_subscriptions(image, ctx);
    }

    /// The partitions of a topic that have a committed offset.
    pub(super) fn partitions_in(&self, topic: TopicId) -> impl Iterator<Item = PartitionId> {
        self.offsets.range(topic_range(topic)).map(|(id, _)| *id)
    }

    pub(super) fn has_offsets_in(&self, topic: TopicId) -> bool {
        self.partitions_in(topic).next().is_some()
    }

    /// Whether the group has committed or pending offsets of a topic.
    pub(super) fn has_topic(&self, topic: TopicId) -> bool {
        self.has_offsets_in(topic) || self.pending_keys_of(topic).next().is_some()
    }

    /// Drops the offsets of a topic, and the subscription to it.
    pub(super) fn purge_topic(&mut self, topic: TopicId) {
        self.purge_subscription(topic);
        for partition in Vec::from_iter(self.partitions_in(topic)) {
            self.remove_offset(partition);
        }
        for key in Vec::from_iter(self.pending_keys_of(topic)) {
            self.remove_pending_offset(key);
        }
    }

    /// Replay needs only the tombstone of the group, but Kafka's tools also expect one for each offset. Those use at most a
    /// quarter of the room for appends, so that they cannot make a deletion or a commit fail.
    fn tombstones(&self, ctx: &Context<'_>) -> Vec<GroupRecord> {
        let bytes_max = ctx
            .settings
            .append_bytes_max
            .min(ctx.settings.append_bytes_waiting_max)
            / 4;
        let bytes = bytes_max.saturating_sub(ctx.outstanding.append_bytes());
        let partitions = self
            .offsets
            .keys()
            .take(bytes / (self.id.name.len() + OFFSET_KEY_BYTES_MAX));
        let offsets = partitions.map(|partition| Key::Offset(self.id.clone(), *partition));
        let keys = offsets.chain([Key::Group(self.id.clone())]);
        keys.map(|key| key.without_value()).collect()
    }

    /// Deletes the group and its offsets in one append. `id` is `None` if the group has expired.
    pub(super) fn delete(&mut self, id: Option<RequestId>, ctx: &mut Context<'_>) {
        let error = match self.phase {
            _ if self.deleting => Some(Rejection::CoordinatorUnavailable),
            // Pending static member replacements block deletion, because their record must not
            // follow the tombstone.
            Phase::Empty if self.queued_replacements.is_empty() && !self.replacement_in_flight => {
                None
            }
            _ => Some(Rejection::NonEmptyGroup),
        };
        let result = match error {
            Some(rejection) => Err(rejection),
            None => {
                let records = self.tombstones(ctx);
                self.append(records, None, Change::Deletion(id), ctx)
            }
        };
        match (result, id) {
            (Ok(_), _) => self.deleting = true,
            (Err(rejection), Some(id)) => ctx.reject(id, rejection),
            (Err(_), None) => {}
        }
    }
}

/// Keeps the last entry for each partition. Every repetition would store the group's name again.
pub(super) fn keep_last<T>(entries: &mut Vec<T>, partition: impl Fn(&T) -> PartitionId) {
    if entries.is_sorted_by(|a, b| partition(a) < partition(b)) {
        return;
    }
    let mut seen = BTreeSet::new();
    entries.reverse();
    entries.retain(|entry| seen.insert(partition(entry)));
    entries.reverse();
}

pub(super) fn topic_range(topic: TopicId) -> core::ops::RangeInclusive<PartitionId> {
    let partition = |index| PartitionId {
        topic,
        partition: PartitionIndex(index),
    };
    partition(0)..=partition(u32::MAX)
}

pub(super) fn to_stored_offset(entry: OffsetToCommit, ctx: &Context<'_>) -> StoredOffset {
    StoredOffset {
        offset: entry.offset,
        leader_epoch: entry.leader_epoch,
        metadata: entry.metadata,
        commit_time_ms: ctx.clock.timestamp_ms(ctx.now),
        is_copied: false,
    }
}

fn to_committed_offset((partition, stored): (&PartitionId, &StoredOffset)) -> CommittedOffset {
    CommittedOffset {
        partition: *partition,
        offset: stored.offset,
        leader_epoch: stored.leader_epoch,
        metadata: stored.metadata.clone(),
        commit_time_ms: stored.commit_time_ms,
    }
}
