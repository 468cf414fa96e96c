//! The state of one group: its members, its offsets and its last committed record.
//!
//! Invariants:
//! 1. `instances` maps the instance id of each static member in `members` to its member id, and has
//!    no other entries.
//! 2. All members share at least one protocol.
//! 3. The cached totals `bytes`, `members_bytes`, `offset_metadata_bytes`, `joining` and
//!    `protocol_counts` equal their recomputed values.
//! 4. `recorded` is the value of the latest group record in the log.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::id::GroupId;
use super::incremental::{IncrementalGroup, metadata_bytes};
use super::pending::{Change, Context};
use super::rebalance::Phase;
use super::record::{Key, RecordedGroup, RecordedMember, StoredOffset};
use super::settings::{NAME_BYTES_MAX, RECORD_BYTES_PER_MS};
use super::subscriptions::Subscriptions;
use super::transactions::PendingOffsets;
use super::{AppendToken, GroupRecord};
use crate::group::request::{GroupState, Join, MemberFence};
use crate::ids::{Generation, PartitionId, RequestId, TopicId};
use crate::invariants::{Checker, invariant_eq};
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// Estimated fixed memory of a group, a member and an offset, in bytes, excluding strings and
/// blobs.
const GROUP_BYTES: usize = 512;
const MEMBER_BYTES: usize = 384;
const OFFSET_BYTES: usize = 128;

/// A member of a group.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub session_timeout_ms: u32,
    pub rebalance_timeout_ms: u32,
    /// The supported protocols with their metadata, in order of preference.
    pub protocols: Vec<(String, Bytes)>,
    pub assignment: Bytes,
    /// The generation in the member's latest JoinGroup response.
    pub generation: Option<Generation>,
    pub session_deadline: Monotonic,
    pub pending_join: Option<RequestId>,
    pub pending_sync: Option<RequestId>,
    /// Whether the member has received its assignment for the current generation.
    pub synced: bool,
}

/// How a group counts toward the limits on groups (`eviction`). Times are in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    InUse,
    /// It has had no member and no commit for days. `used_ms` is 0 if it has no commit at all.
    Abandoned {
        used_ms: u64,
    },
    /// It has lost all its offsets to make room.
    Evicted {
        at_ms: u64,
    },
}

/// A consumer group.
#[derive(Debug)]
pub(super) struct Group {
    pub id: GroupId,
    /// Set for a consumer or share group. `members` is then empty, and `phase` is `Empty` or `Stable`.
    pub incremental: Option<Box<IncrementalGroup>>,
    pub phase: Phase,
    pub generation: Generation,
    /// The highest generation that may have been used, including before a restart.
    pub max_used_generation: Generation,
    /// Generations up to this one are reserved in the log and may be used.
    pub reserved_generation: Generation,
    pub reservation_in_flight: bool,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: Option<String>,
    pub members: BTreeMap<String, Member>,
    pub instances: BTreeMap<String, String>,
    /// Member ids assigned to clients that have not yet rejoined with them (KIP-394), and their
    /// deadlines.
    pub pending_members: BTreeMap<String, Monotonic>,
    pub offsets: BTreeMap<PartitionId, StoredOffset>,
    pub pending_offsets: PendingOffsets,
    /// The partitions that were removed from the leader's assignment. `None` after a failover.
    pub withheld: Option<super::draining::Withheld>,
    /// The earliest time to derive `withheld` from the assignments again, after it did not fit in memory.
    pub derive_withheld_after: Monotonic,
    pub progress: super::progress::Progress,
    pub subscriptions: Subscriptions,
    pub standing: Standing,
    /// When to look for expired offsets next.
    pub next_review: Monotonic,
    /// The topics that expire unless the probes in progress find an unread message.
    pub searched_topics: Vec<TopicId>,
    /// When the group became empty, if it ever had members.
    pub empty_since_ms: Option<u64>,
    pub recorded: Option<Bytes>,
    /// The group has become empty, but that state is not yet committed to the log.
    pub empty_unrecorded: bool,
    pub empty_record_in_flight: bool,
    /// The leader's assignment is being appended.
    pub assignment_in_flight: bool,
    /// A static member replacement is being appended.
    pub replacement_in_flight: bool,
    /// The number of in-flight appends that contain a group record.
    pub records_in_flight: usize,
    /// The number of in-flight appends for this group.
    pub appends_in_flight: usize,
    /// The earliest time to rewrite the group's record. A classic group does not wait if all members have rejoined.
    pub rewrite_after: Monotonic,
    /// Joins of restarted static members, queued until `records_in_flight` is zero and `rewrite_after` has passed.
    pub queued_replacements: Vec<(RequestId, Join)>,
    /// Estimated memory of queued and in-flight replacements, in bytes.
    pub replacement_bytes: usize,
    pub deleting: bool,
    /// When a client last used the offsets while the group had no members. It is not stored.
    pub standalone_used_at: Option<Monotonic>,
    /// Members that have not sent SyncGroup by this time are removed.
    pub sync_deadline: Option<Monotonic>,
    /// Estimated memory of the group, in bytes.
    pub bytes: usize,
    /// The portion of `bytes` used by members.
    pub members_bytes: usize,
    /// The total size of the metadata strings in `offsets`, in bytes.
    pub offset_metadata_bytes: usize,
    /// The number of members with a pending join.
    pub joining: usize,
    /// The number of members that support each protocol.
    pub protocol_counts: BTreeMap<String, usize>,
    /// The deadline registered in the coordinator's timer set.
    pub scheduled_wake: Option<Monotonic>,
    /// The deadline that the group needs next.
    pub requested_wake: Option<Monotonic>,
}

impl Member {
    pub(super) fn new(join: Join, session_deadline: Monotonic) -> Self {
        Self {
            instance_id: join.instance_id,
            client_id: truncate_name(join.client_id),
            client_host: truncate_name(join.client_host),
            session_timeout_ms: join.session_timeout_ms,
            rebalance_timeout_ms: join.rebalance_timeout_ms,
            protocols: join.protocols,
            assignment: Bytes::new(),
            generation: None,
            session_deadline,
            pending_join: None,
            pending_sync: None,
            synced: false,
        }
    }

    fn from_record(recorded: RecordedMember, generation: Generation) -> Self {
        Self {
            instance_id: recorded.instance_id,
            client_id: recorded.client_id,
            client_host: recorded.client_host,
            session_timeout_ms: recorded.session_timeout_ms,
            rebalance_timeout_ms: recorded.rebalance_timeout_ms,
            protocols: recorded.protocols,
            assignment: recorded.assignment,
            generation: Some(generation),
            session_deadline: Monotonic::default(),
            pending_join: None,
            pending_sync: None,
            synced: true,
        }
    }

    /// Whether the member has a pending join or sync. Its session does not expire while it does.
    pub(super) fn is_waiting(&self) -> bool {
        self.pending_join.is_some() || self.pending_sync.is_some()
    }

    /// The metadata for a protocol.
    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        let entry = self.protocols.iter().find(|(name, _)| name == protocol);
        entry.map_or_else(Bytes::new, |(_, metadata)| metadata.clone())
    }

    /// Whether the member supports `protocol`.
    pub(super) fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|(name, _)| name == protocol)
    }

    /// The names of the supported protocols, without duplicates.
    fn protocol_names(&self) -> impl Iterator<Item = &str> {
        let names = self.protocols.iter().map(|(name, _)| name.as_str());
        names.enumerate().filter_map(|(index, name)| {
            let is_duplicate = self.protocols[..index]
                .iter()
                .any(|(previous, _)| previous == name);
            (!is_duplicate).then_some(name)
        })
    }

    pub(super) fn bytes(&self, id: &str) -> usize {
        MEMBER_BYTES
            + id.len()
            + self
                .instance_id
                .as_ref()
                .map_or(0, |instance| 2 * instance.len() + id.len())
            + self.client_id.len()
            + self.client_host.len()
            + self.assignment.len()
            + protocols_bytes(&self.protocols)
    }
}

/// Truncates an informational string to at most [`NAME_BYTES_MAX`] bytes.
pub(super) fn truncate_name(mut text: String) -> String {
    if text.len() > NAME_BYTES_MAX {
        text.truncate(text.floor_char_boundary(NAME_BYTES_MAX));
        // Only the length counts against the limits on memory.
        text.shrink_to_fit();
    }
    text
}

fn protocols_bytes(protocols: &[(String, Bytes)]) -> usize {
    let sizes = protocols
        .iter()
        .map(|(name, metadata)| name.len() + metadata_bytes(metadata) + 64);
    sizes.sum()
}

fn pending_member_bytes(id: &str) -> usize {
    OFFSET_BYTES + id.len()
}

fn offset_bytes(stored: &StoredOffset) -> usize {
    OFFSET_BYTES + stored.metadata.len()
}

impl Group {
    pub(super) fn new(id: GroupId) -> Self {
        let bytes = GROUP_BYTES + id.name.len();
        Self {
            id,
            incremental: None,
            withheld: None,
            derive_withheld_after: Monotonic::default(),
            progress: Default::default(),
            subscriptions: Subscriptions::default(),
            standing: Standing::InUse,
            next_review: Monotonic::default(),
            searched_topics: Vec::new(),
            phase: Phase::Empty,
            generation: Generation::ZERO,
            max_used_generation: Generation::ZERO,
            reserved_generation: Generation::ZERO,
            reservation_in_flight: false,
            protocol_type: String::new(),
            protocol: String::new(),
            leader: None,
            members: BTreeMap::new(),
            instances: BTreeMap::new(),
            pending_members: BTreeMap::new(),
            offsets: BTreeMap::new(),
            pending_offsets: PendingOffsets::default(),
            empty_since_ms: None,
            recorded: None,
            empty_unrecorded: false,
            empty_record_in_flight: false,
            assignment_in_flight: false,
            replacement_in_flight: false,
            records_in_flight: 0,
            appends_in_flight: 0,
            rewrite_after: Monotonic::default(),
            queued_replacements: Vec::new(),
            replacement_bytes: 0,
            deleting: false,
            standalone_used_at: None,
            sync_deadline: None,
            bytes,
            members_bytes: 0,
            offset_metadata_bytes: 0,
            joining: 0,
            protocol_counts: BTreeMap::new(),
            scheduled_wake: None,
            requested_wake: None,
        }
    }

    /// The state reported to clients.
    pub(super) fn state(&self) -> GroupState {
        match self.phase {
            _ if self.deleting => GroupState::Dead,
            Phase::Empty => GroupState::Empty,
            Phase::PreparingRebalance { .. } => GroupState::PreparingRebalance,
            Phase::CompletingRebalance => GroupState::CompletingRebalance,
            Phase::Stable => self
                .incremental
                .as_ref()
                .map_or(GroupState::Stable, |group| group.state()),
        }
    }

    pub(super) fn is_share(&self) -> bool {
        self.incremental
            .as_ref()
            .is_some_and(|group| group.is_share())
    }

    /// Whether an append for this group is in flight.
    pub(super) fn is_busy(&self) -> bool {
        self.deleting || self.appends_in_flight > 0
    }

    /// Whether the log contains a group record or a generation reservation for this group.
    fn has_persisted_metadata(&self) -> bool {
        self.recorded.is_some() || self.reserved_generation > Generation::ZERO
    }

    /// Whether the group can be dropped from memory without losing state.
    pub(super) fn is_removable(&self) -> bool {
        self.phase == Phase::Empty
            && self.offsets.is_empty()
            && self.pending_offsets.stored.is_empty()
            && self.pending_members.is_empty()
            && self.subscriptions.is_empty()
            && !self.is_busy()
            && !self.has_persisted_metadata()
            && self.incremental.is_none()
            && !self.empty_unrecorded
    }

    /// Requests an append for this group; see [`Context::append`].
    pub(super) fn append(
        &mut self,
        records: Vec<GroupRecord>,
        recorded: Option<Bytes>,
        change: Change,
        ctx: &mut Context<'_>,
    ) -> Result<AppendToken, Rejection> {
        let record_bytes = recorded.as_ref().map(Bytes::len);
        let token = ctx.append(Some(&self.id), records, recorded, change)?;
        if let Some(changes) = ctx.outstanding.offset_changes(token) {
            self.begin_offset_changes(changes);
        }
        self.appends_in_flight += 1;
        if let Some(bytes) = record_bytes {
            self.records_in_flight += 1;
            let pause_ms = (bytes / RECORD_BYTES_PER_MS) as u64;
            self.rewrite_after = ctx.now.monotonic.plus_ms(pause_ms);
        }
        Ok(token)
    }

    /// Ensures that the group's timer fires no later than `at`.
    pub(super) fn wake_by(&mut self, at: Monotonic) {
        self.requested_wake = Some(
            self.requested_wake
                .map_or(at, |requested| requested.min(at)),
        );
    }

    /// Rejects an unknown member, and a static member whose instance id has been taken over.
    pub(super) fn check_member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), Rejection> {
        if let Some(instance) = instance_id {
            match self.instances.get(instance) {
                None => return Err(Rejection::UnknownMember),
                Some(holder) if holder != member_id => return Err(Rejection::FencedInstanceId),
                Some(_) => {}
            }
        }
        if self.members.contains_key(member_id) {
            Ok(())
        } else {
            Err(Rejection::UnknownMember)
        }
    }

    /// Rejects a caller that is not a member of the current generation.
    pub(super) fn check_fence(&self, fence: &MemberFence) -> Result<(), Rejection> {
        if let Some(group) = &self.incremental {
            return group.check_fence(fence);
        }
        self.check_member(&fence.member_id, fence.instance_id.as_deref())?;
        let member_generation = self
            .members
            .get(&fence.member_id)
            .and_then(|member| member.generation);
        if fence.generation == self.generation && member_generation == Some(self.generation) {
            Ok(())
        } else {
            Err(Rejection::stale_generation(
                fence.generation,
                self.generation,
            ))
        }
    }

    /// Restarts a member's session timeout.
    pub(super) fn renew_session(&mut self, member_id: &str, now: Monotonic) {
        if let Some(group) = &mut self.incremental {
            group.renew_session(member_id, now);
        }
        if let Some(member) = self.members.get_mut(member_id) {
            member.session_deadline = now.plus_ms(u64::from(member.session_timeout_ms));
            let deadline = member.session_deadline;
            self.wake_by(deadline);
        }
    }

    /// Inserts a member, replacing any member with the same id.
    pub(super) fn put_member(&mut self, id: String, member: Member) {
        self.take_member(&id);
        self.add_to_totals(&id, &member);
        if let Some(instance) = &member.instance_id {
            self.instances.insert(instance.clone(), id.clone());
        }
        if self.leader.is_none() {
            self.leader = Some(id.clone());
        }
        let deadline = member.session_deadline;
        self.members.insert(id, member);
        self.wake_by(deadline);
    }

    /// Removes and returns a member without responding to its pending requests.
    pub(super) fn take_member(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id)?;
        self.subtract_from_totals(id, &member);
        if let Some(instance) = &member.instance_id {
            self.instances.remove(instance);
        }
        Some(member)
    }

    /// Removes a member and rejects its pending requests.
    pub(super) fn remove_member(&mut self, id: &str, ctx: &mut Context<'_>) {
        if let Some(member) = self.take_member(id) {
            for waiting in [member.pending_join, member.pending_sync]
                .into_iter()
                .flatten()
            {
                ctx.reject(waiting, Rejection::UnknownMember);
            }
        }
        if self.leader.as_deref() == Some(id) {
            self.leader = self.members.keys().next().cloned();
        }
    }

    /// Modifies a member and updates the cached totals. `change` must not modify the instance id.
    pub(super) fn update_member<R>(
        &mut self,
        id: &str,
        change: impl FnOnce(&mut Member) -> R,
    ) -> Option<R> {
        let (id, mut member) = self.members.remove_entry(id)?;
        self.subtract_from_totals(&id, &member);
        let result = change(&mut member);
        self.add_to_totals(&id, &member);
        self.members.insert(id, member);
        Some(result)
    }

    fn add_to_totals(&mut self, id: &str, member: &Member) {
        let bytes = member.bytes(id);
        self.bytes += bytes;
        self.members_bytes += bytes;
        self.joining += usize::from(member.pending_join.is_some());
        for name in member.protocol_names() {
            match self.protocol_counts.get_mut(name) {
                Some(count) => *count += 1,
                None => {
                    self.protocol_counts.insert(String::from(name), 1);
                }
            }
        }
    }

    fn subtract_from_totals(&mut self, id: &str, member: &Member) {
        let bytes = member.bytes(id);
        self.bytes -= bytes;
        self.members_bytes -= bytes;
        self.joining -= usize::from(member.pending_join.is_some());
        for name in member.protocol_names() {
            if let Some(count) = self.protocol_counts.get_mut(name) {
                *count -= 1;
            }
        }
        self.protocol_counts.retain(|_, count| *count > 0);
    }

    /// Registers a member id with which the client must rejoin before `deadline`.
    pub(super) fn add_pending_member(&mut self, id: String, deadline: Monotonic) {
        let bytes = pending_member_bytes(&id);
        if self.pending_members.insert(id, deadline).is_none() {
            self.bytes += bytes;
        }
        self.wake_by(deadline);
    }

    pub(super) fn remove_pending_member(&mut self, id: &str) {
        if self.pending_members.remove(id).is_some() {
            self.bytes -= pending_member_bytes(id);
        }
    }

    /// Adds or subtracts the memory of a pending static member replacement.
    pub(super) fn account_replacement(&mut self, join: &Join, is_added: bool) {
        let bytes = MEMBER_BYTES + join.new_member_id.len() + protocols_bytes(&join.protocols);
        if is_added {
            self.replacement_bytes += bytes;
            self.bytes += bytes;
        } else {
            self.replacement_bytes -= bytes;
            self.bytes -= bytes;
        }
    }

    pub(super) fn put_offset(&mut self, partition: PartitionId, stored: StoredOffset) {
        self.bytes += offset_bytes(&stored);
        self.offset_metadata_bytes += stored.metadata.len();
        if let Some(previous) = self.offsets.insert(partition, stored) {
            self.bytes -= offset_bytes(&previous);
            self.offset_metadata_bytes -= previous.metadata.len();
        }
    }

    pub(super) fn remove_offset(&mut self, partition: PartitionId) {
        if let Some(previous) = self.offsets.remove(&partition) {
            self.bytes -= offset_bytes(&previous);
            self.offset_metadata_bytes -= previous.metadata.len();
        }
    }

    pub(super) fn set_recorded(&mut self, recorded: Bytes) {
        self.bytes += recorded.len();
        if let Some(previous) = self.recorded.replace(recorded) {
            self.bytes -= previous.len();
        }
    }

    /// Recomputes the estimated memory of the group, in bytes.
    pub(super) fn count_bytes(&self) -> usize {
        let members: usize = self
            .members
            .iter()
            .map(|(id, member)| member.bytes(id))
            .sum();
        let offsets: usize = self.offsets.values().map(offset_bytes).sum();
        let in_transactions = self.pending_offsets.stored.values();
        let in_transactions: usize = in_transactions
            .map(|pending| super::transactions::pending_bytes(&self.id, &pending.offset))
            .sum();
        let recorded = self.recorded.as_ref().map_or(0, Bytes::len);
        let pending: usize = self
            .pending_members
            .keys()
            .map(|id| pending_member_bytes(id))
            .sum();
        GROUP_BYTES
            + self.id.name.len()
            + members
            + offsets
            + in_transactions
            + recorded
            + pending
            + self.incremental.as_ref().map_or(0, |group| group.bytes())
            + self.replacement_bytes
            + self
                .withheld
                .as_ref()
                .map_or(0, super::draining::withheld_bytes)
            + self.progress.accounted_bytes
            + self.subscriptions.bytes()
    }

    /// The current state as the value of a group record.
    pub(super) fn to_recorded(&self) -> RecordedGroup {
        let members = self.members.iter().map(|(id, member)| RecordedMember {
            member_id: id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            protocols: member.protocols.clone(),
            assignment: member.assignment.clone(),
        });
        RecordedGroup {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            empty_since_ms: self.empty_since_ms,
            members: members.collect(),
        }
    }

    /// Builds a group record with `value`.
    pub(super) fn record(&self, value: Bytes) -> GroupRecord {
        Key::Group(self.id.clone()).with_value(value)
    }

    /// Restores the group from a replayed group record.
    pub(super) fn restore(&mut self, value: Bytes, recorded: RecordedGroup) {
        self.clear_incremental();
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            self.take_member(&id);
        }
        self.phase = if recorded.members.is_empty() {
            Phase::Empty
        } else {
            Phase::Stable
        };
        self.generation = recorded.generation;
        self.max_used_generation = self.max_used_generation.max(recorded.generation);
        self.protocol_type = recorded.protocol_type;
        self.protocol = recorded.protocol;
        self.empty_since_ms = recorded.empty_since_ms;
        for mut member in recorded.members {
            let id = core::mem::take(&mut member.member_id);
            self.put_member(id, Member::from_record(member, recorded.generation));
        }
        self.leader = recorded.leader;
        self.set_recorded(value);
    }

    pub(super) fn check_invariants(&self, checker: &mut Checker) {
        // A replayed record can violate invariant 2, and repeat an instance id.
        for (instance, holder) in checker.walk(&self.instances) {
            let held = self
                .members
                .get(holder)
                .and_then(|member| member.instance_id.as_ref());
            invariant_eq!(1, held, Some(instance));
        }
        let mut members_bytes = 0;
        let mut joining = 0;
        let mut protocols = 0;
        for (id, member) in checker.walk(&self.members) {
            checker.count(member.protocols.len());
            members_bytes += member.bytes(id);
            joining += usize::from(member.pending_join.is_some());
            protocols += member.protocol_names().count();
        }
        invariant_eq!(3, self.members_bytes, members_bytes);
        invariant_eq!(3, self.joining, joining);
        invariant_eq!(3, self.protocol_counts.values().sum::<usize>(), protocols);
        let metadata_bytes = checker
            .walk(self.offsets.values())
            .map(|stored| stored.metadata.len());
        invariant_eq!(3, self.offset_metadata_bytes, metadata_bytes.sum::<usize>());
        checker.count(self.pending_offsets.stored.len() + self.pending_members.len());
        invariant_eq!(3, self.bytes, self.count_bytes());
        if let Some(incremental) = &self.incremental {
            incremental.check_invariants(checker);
        }
    }
}
