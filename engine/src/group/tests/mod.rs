//! Coordinator tests, using an in-memory log that can commit, fail or delay each append.
#![allow(clippy::unwrap_used, clippy::panic)]

mod durability;
mod expiry;
mod fencing;
mod format;
mod incremental;
mod ownership;
mod limits;
mod membership;
mod properties;
mod snapshots;
mod static_members;
mod subscriptions;
mod tenants;
mod transactions;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;

use super::*;
use crate::group::request::{
    Commit, GroupDescription, GroupState, Join, JoinOutcome, Joined, LeavingMember, MemberFence,
    OffsetFetch, OffsetToCommit, Sync, Synced,
};
use crate::ids::{Generation, Offset, PartitionId, PartitionIndex, TenantId};
use crate::invariants::Checker;
use crate::metadata::{Config, Image};
use crate::state_log::Snapshots;
use crate::time::Wall;

type GroupResult = Result<GroupResponse, Rejection>;

/// A coordinator with its log.
struct Harness {
    coordinator: Coordinator,
    image: Image,
    metadata_version: u64,
    settings: Settings,
    config: Config,
    now: Now,
    /// Committed batches. Each batch occupies one offset, and a failed one is empty.
    log: Vec<Vec<GroupRecord>>,
    /// Batches before this index are treated as deleted.
    log_start_offset: usize,
    snapshots: Snapshots,
    pending_appends: VecDeque<(AppendToken, Vec<GroupRecord>)>,
    responses: BTreeMap<RequestId, GroupResult>,
    /// Request ids in the order of their responses.
    response_order: Vec<RequestId>,
    /// Whether appends are committed immediately.
    auto_commit: bool,
    request_count: u64,
    /// The tenant of the next requests.
    tenant: Option<TenantId>,
}

impl Harness {
    fn new() -> Self {
        Self::with_settings(Settings {
            initial_rebalance_delay_ms: 0,
            ..Settings::default()
        })
    }

    fn with_settings(settings: Settings) -> Self {
        Self::with_config(settings, Config::default())
    }

    fn with_config(settings: Settings, config: Config) -> Self {
        let now = Now::new(Monotonic(1_000_000), Wall(1_700_000_000_000));
        let mut harness = Self {
            coordinator: Coordinator::new(settings.clone(), config, now),
            settings,
            config,
            now,
            image: Image::new(),
            metadata_version: 0,
            log: Vec::new(),
            log_start_offset: 0,
            snapshots: Snapshots::default(),
            pending_appends: VecDeque::new(),
            responses: BTreeMap::new(),
            response_order: Vec::new(),
            auto_commit: true,
            request_count: 0,
            tenant: None,
        };
        harness.load();
        harness
    }

    /// Replays the log into a new coordinator. In-flight appends are lost.
    fn restart(&mut self) {
        self.coordinator = Coordinator::new(self.settings.clone(), self.config, self.now);
        self.pending_appends.clear();
        self.replay();
        self.load();
    }

    fn replay(&mut self) {
        self.snapshots = Snapshots::default();
        for (index, batch) in self.log.iter().enumerate().skip(self.log_start_offset) {
            for record in batch {
                let replayed = self.coordinator.replay(&record.key, record.value.as_ref());
                self.snapshots
                    .on_replayed(Offset(index as u64), replayed.unwrap());
            }
        }
    }

    fn load(&mut self) {
        let mut out = Vec::new();
        self.coordinator.finish_loading(self.now, &mut out);
        self.apply_effects(out);
    }

    fn apply_effects(&mut self, out: GroupEffects) {
        self.collect_effects(out);
        self.advance_snapshot();
        if self.auto_commit {
            self.commit_all();
        }
    }

    fn collect_effects(&mut self, out: GroupEffects) {
        self.coordinator.check_invariants(&mut Checker::default());
        for effect in out {
            match effect {
                GroupEffect::Reply { id, response } => {
                    self.response_order.push(id);
                    assert!(
                        self.responses.insert(id, response).is_none(),
                        "{id:?} received two responses"
                    );
                }
                GroupEffect::Append { token, records } => {
                    assert!(!records.is_empty());
                    self.snapshots
                        .on_appended(records.iter().map(GroupRecord::bytes_len).sum());
                    self.pending_appends.push_back((token, records));
                }
                GroupEffect::Rebalance(_)
                | GroupEffect::MemberEvicted
                | GroupEffect::OffsetsEvicted => {}
            }
        }
    }

    fn uncommitted(&self) -> core::ops::Range<Offset> {
        let committed = Offset(self.log.len() as u64);
        committed..committed.plus(self.pending_appends.len() as u64)
    }

    fn begin_snapshot(&mut self) {
        self.snapshots.begin();
        self.apply_effects(Vec::new());
    }

    fn advance_snapshot(&mut self) {
        let now = self.now.monotonic;
        let uncommitted = self.uncommitted();
        self.snapshots
            .begin_if_due(self.coordinator.state_size(), now);
        if let Some(part) = self.snapshots.next_part(uncommitted.clone()) {
            let mut out = Vec::new();
            let progress = self.coordinator.write_snapshot(part, self.now, &mut out);
            self.collect_effects(out);
            let written = uncommitted.end..self.uncommitted().end;
            self.snapshots.on_written(progress, written, now);
        }
        if let Some(offset) = self.snapshots.take_truncation(uncommitted.start) {
            let start = usize::try_from(offset.0).unwrap();
            assert!(start >= self.log_start_offset && start < self.log.len());
            self.log_start_offset = start;
        }
    }

    /// Commits the oldest pending append.
    fn commit_one(&mut self) -> bool {
        let Some((token, records)) = self.pending_appends.pop_front() else {
            return false;
        };
        self.log.push(records);
        let mut out = Vec::new();
        self.coordinator
            .complete_append(token, Ok(()), self.now, &mut out);
        self.apply_effects(out);
        true
    }

    fn commit_all(&mut self) {
        while self.commit_one() {}
    }

    /// Fails the oldest pending append.
    fn fail_one(&mut self, rejection: Rejection) -> bool {
        let Some((token, _)) = self.pending_appends.pop_front() else {
            return false;
        };
        self.log.push(Vec::new());
        let mut out = Vec::new();
        self.coordinator
            .complete_append(token, Err(rejection), self.now, &mut out);
        self.apply_effects(out);
        true
    }

    /// Sends a request. The response may arrive later.
    fn send(&mut self, group: &str, action: GroupAction) -> RequestId {
        self.request_count += 1;
        let id = RequestId(self.request_count);
        let request = GroupRequest {
            tenant: self.tenant,
            coordinator: partition(0, 0),
            group: group.to_string(),
            action,
        };
        let mut out = Vec::new();
        let metadata = GroupMetadata {
            image: &self.image,
            version: self.metadata_version,
        };
        self.coordinator
            .handle(id, request, metadata, self.now, &mut out);
        self.apply_effects(out);
        id
    }

    /// Sends a request that must complete immediately, and returns its response.
    fn call(&mut self, group: &str, action: GroupAction) -> GroupResult {
        let id = self.send(group, action);
        self.take_response(id)
    }

    fn take_response(&mut self, id: RequestId) -> GroupResult {
        self.responses
            .remove(&id)
            .unwrap_or_else(|| panic!("{id:?} has no response"))
    }

    fn is_waiting(&self, id: RequestId) -> bool {
        !self.responses.contains_key(&id)
    }

    fn joined(&mut self, id: RequestId) -> Joined {
        match self.take_response(id) {
            Ok(GroupResponse::Join(JoinOutcome::Joined(joined))) => joined,
            other => panic!("{other:?}"),
        }
    }

    fn assignment(&mut self, id: RequestId) -> Bytes {
        match self.take_response(id) {
            Ok(GroupResponse::Sync(Synced { assignment, .. })) => assignment,
            other => panic!("{other:?}"),
        }
    }

    fn rejection(&mut self, id: RequestId) -> Rejection {
        self.take_response(id).unwrap_err()
    }

    /// Advances time and runs each timer at its deadline.
    fn advance_ms(&mut self, ms: u64) {
        let until = self.now.monotonic.plus_ms(ms);
        while let Some(at) = self.coordinator.next_wake().filter(|at| *at <= until) {
            let at = at.max(self.now.monotonic);
            self.advance_clock_ms(at.0.saturating_sub(self.now.monotonic.0).div_ceil(1_000));
            self.tick();
        }
        self.advance_clock_ms(until.ms_since(self.now.monotonic));
        self.apply_effects(Vec::new());
    }

    /// Advances time without running timers.
    fn advance_clock_ms(&mut self, ms: u64) {
        self.now.monotonic = self.now.monotonic.plus_ms(ms);
        self.now.wall.0 += ms;
    }

    fn tick(&mut self) {
        let mut out = Vec::new();
        self.coordinator.tick(&self.image, self.now, &mut out);
        self.apply_effects(out);
    }

    fn describe(&mut self, group: &str) -> GroupDescription {
        match self.call(group, GroupAction::DescribeGroup) {
            Ok(GroupResponse::DescribeGroup(description)) => description,
            other => panic!("{other:?}"),
        }
    }

    fn state(&mut self, group: &str) -> GroupState {
        self.describe(group).state
    }

    fn heartbeat(&mut self, group: &str, fence: &MemberFence) -> Result<(), Rejection> {
        self.call(group, GroupAction::Heartbeat(fence.clone()))
            .map(drop)
    }

    /// Commits `offset` for partition 0 of topic 1.
    fn commit(
        &mut self,
        group: &str,
        fence: Option<&MemberFence>,
        offset: u64,
    ) -> Result<(), Rejection> {
        match self.call(group, commit(fence, partition(1, 0), offset))? {
            GroupResponse::Commit(results) => results[0].1,
            other => panic!("{other:?}"),
        }
    }

    fn offsets(&mut self, group: &str) -> Vec<(PartitionId, u64)> {
        let request = OffsetFetch {
            fence: None,
            partitions: None,
            requires_stable: false,
        };
        match self.call(group, GroupAction::FetchOffsets(request)) {
            Ok(GroupResponse::FetchOffsets(offsets)) => offsets
                .iter()
                .map(|stored| (stored.partition, stored.offset.0.cast_unsigned()))
                .collect(),
            other => panic!("{other:?}"),
        }
    }

    /// The offset of partition 0 of topic 1.
    fn offset(&mut self, group: &str) -> Option<u64> {
        let offsets = self.offsets(group);
        offsets
            .iter()
            .find(|(id, _)| *id == partition(1, 0))
            .map(|(_, offset)| *offset)
    }

    /// Creates a stable group with these members and returns their fences.
    fn stable_group(&mut self, group: &str, members: &[&str]) -> Vec<MemberFence> {
        self.stable_group_from(group, members.iter().map(|name| join(name)).collect())
    }

    fn stable_group_from(&mut self, group: &str, joins: Vec<Join>) -> Vec<MemberFence> {
        let mut joining: Vec<(Join, RequestId)> = Vec::new();
        for join in joins {
            let id = self.send(group, GroupAction::Join(join.clone()));
            let mut pending = Vec::new();
            for (earlier, id) in &joining {
                let mut earlier = earlier.clone();
                let id = *id;
                if !self.is_waiting(id) {
                    earlier.member_id = self.joined(id).member_id;
                    let id = self.send(group, GroupAction::Join(earlier.clone()));
                    pending.push((earlier, id));
                } else {
                    pending.push((earlier, id));
                }
            }
            pending.push((join, id));
            joining = pending;
        }
        let mut joined: Vec<(Option<String>, Joined)> = Vec::new();
        for (join, id) in joining {
            joined.push((join.instance_id, self.joined(id)));
        }
        self.sync_all(group, &joined)
    }

    /// Sends SyncGroup for every member of a generation.
    fn sync_all(&mut self, group: &str, joined: &[(Option<String>, Joined)]) -> Vec<MemberFence> {
        let mut fences = Vec::new();
        let mut syncs = Vec::new();
        let member_ids: Vec<String> = joined
            .iter()
            .map(|(_, joined)| joined.member_id.clone())
            .collect();
        for (instance, joined) in joined {
            let fence = fence(joined, instance.as_deref());
            let assigned = if joined.leader == joined.member_id {
                &member_ids[..]
            } else {
                &[]
            };
            let assignments = assigned
                .iter()
                .map(|id| (id.clone(), Bytes::from(format!("for {id}"))))
                .collect();
            syncs.push((
                self.send(group, sync(&fence, assignments)),
                joined.member_id.clone(),
            ));
            fences.push(fence);
        }
        for (id, member) in syncs {
            assert_eq!(self.assignment(id), format!("for {member}"));
        }
        assert_eq!(self.state(group), GroupState::Stable);
        fences
    }
}

fn partition(topic: u8, index: u32) -> PartitionId {
    PartitionId {
        topic: topic_id(topic),
        partition: PartitionIndex(index),
    }
}

fn topic_id(topic: u8) -> TopicId {
    TopicId([topic; 16])
}

/// The first join request of a consumer whose member id will be `name`.
fn join(name: &str) -> Join {
    Join {
        member_id: String::new(),
        new_member_id: name.to_string(),
        instance_id: None,
        member_id_required: false,
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 30_000,
        protocol_type: "consumer".to_string(),
        protocols: vec![(
            "range".to_string(),
            Bytes::from(format!("metadata of {name}")),
        )],
        client_id: "client".to_string(),
        client_host: "host".to_string(),
    }
}

/// The first join request of a static member.
fn static_join(name: &str, instance: &str) -> Join {
    Join {
        instance_id: Some(instance.to_string()),
        protocols: vec![("range".to_string(), Bytes::from_static(b"static"))],
        ..join(name)
    }
}

/// A join request from an existing member.
fn rejoin(name: &str) -> Join {
    Join {
        member_id: name.to_string(),
        ..join(name)
    }
}

fn with_protocols(join: Join, protocols: &[&str]) -> Join {
    let protocols = protocols
        .iter()
        .map(|name| (name.to_string(), Bytes::new()));
    Join {
        protocols: protocols.collect(),
        ..join
    }
}

fn fence(joined: &Joined, instance: Option<&str>) -> MemberFence {
    MemberFence {
        generation: joined.generation,
        member_id: joined.member_id.clone(),
        instance_id: instance.map(ToString::to_string),
    }
}

fn sync(fence: &MemberFence, assignments: Vec<(String, Bytes)>) -> GroupAction {
    GroupAction::Sync(Sync {
        fence: fence.clone(),
        protocol_type: None,
        protocol: None,
        assignments,
    })
}

fn commit(fence: Option<&MemberFence>, partition: PartitionId, offset: u64) -> GroupAction {
    GroupAction::Commit(Commit {
        fence: fence.cloned(),
        offsets: vec![OffsetToCommit {
            partition,
            offset: Offset(offset).into(),
            leader_epoch: None,
            metadata: String::new(),
        }],
        is_reset: false,
    })
}

fn leave(member: &str) -> GroupAction {
    GroupAction::Leave(vec![LeavingMember {
        member_id: member.to_string(),
        instance_id: None,
    }])
}
