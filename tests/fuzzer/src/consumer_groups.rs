//! Fuzz target for the group coordinator's replay of the offsets topic, and for requests to the replayed groups.

use bytes::Bytes;
use corelog_engine::controller::{
    BrokerStart, TopicDefaults, TopicRequest, create_topic, start_broker,
};
use corelog_engine::group::{
    Coordinator, GroupEffect, GroupEffects, GroupMetadata, GroupRecord, MemberHeartbeat, Settings,
};
use corelog_engine::ids::{
    BrokerId, IncarnationId, LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId,
};
use corelog_engine::metadata::{Config, GroupType, Image};
use corelog_engine::request::{
    Commit, GroupAction, GroupRequest, GroupResponse, Join, JoinOutcome, MemberFence,
    OffsetToCommit, RequestId, Sync,
};
use corelog_engine::state_log::{Part, Progress};
use corelog_engine::tenant::{DEFAULT_TENANT, Principal};
use corelog_engine::time::{Monotonic, Now, Wall};

use super::{MemoryLimits, Target, record_coverage, record_result};

/// Number of coordinator ticks to run after the replay.
const STEPS_MAX: usize = 64;

/// A subscription to the topic `t`, and an assignment of its partition 1.
const SUBSCRIPTION: &[u8] = b"\0\x01\0\0\0\x01\0\x01t\0\0\0\0\0\0\0\0";
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x01\0\0\0\0";

pub(super) const TARGETS: &[Target] = &[Target {
    name: "group_replay",
    run: replay,
    samples,
    dictionary: &[&[0xc7, 1], &[0xc8, 1], &[0xc8, 2], &[0x81], &[0xff, 0xff]],
    repair: Some(repair),
    memory_limits: MemoryLimits {
        allocation_per_input_byte: 64,
        ..MemoryLimits::DEFAULT
    },
}];

fn now(seconds: u64) -> Now {
    Now::new(
        Monotonic(1_000_000 * (1 + seconds)),
        Wall(1_700_000_000_000 + 1_000 * seconds),
    )
}

fn settings() -> Settings {
    Settings {
        initial_rebalance_delay_ms: 0,
        snapshot_part_bytes: 300,
        ..Settings::default()
    }
}

/// Parses records encoded as key length, key, value length (`u16::MAX` for null) and value.
fn records(bytes: &[u8]) -> Vec<GroupRecord> {
    let mut rest = bytes;
    let mut records = Vec::new();
    while let Some(key) = take_field(&mut rest) {
        let Some(value) = take_field(&mut rest) else {
            break;
        };
        records.push(GroupRecord {
            key: key.unwrap_or_default(),
            value,
            is_superseded: false,
        });
    }
    records
}

/// Reads a length-prefixed nullable field. Returns `None` at the end of the input.
fn take_field(rest: &mut &[u8]) -> Option<Option<Bytes>> {
    let (length, remainder) = rest.split_first_chunk::<2>()?;
    let length = u16::from_be_bytes(*length);
    *rest = remainder;
    if length == u16::MAX {
        return Some(None);
    }
    let (field, remainder) = rest.split_at_checked(usize::from(length))?;
    *rest = remainder;
    Some(Some(Bytes::copy_from_slice(field)))
}

fn encode_records(records: &[GroupRecord]) -> Vec<u8> {
    let mut out = Vec::new();
    for record in records {
        out.extend_from_slice(&(record.key.len() as u16).to_be_bytes());
        out.extend_from_slice(&record.key);
        let length = record
            .value
            .as_ref()
            .map_or(u16::MAX, |value| value.len() as u16);
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(record.value.as_deref().unwrap_or_default());
    }
    out
}

/// Clamps every field length to the remaining input.
fn repair(bytes: &mut Vec<u8>) {
    let mut start = 0;
    while bytes.len() >= start + 2 {
        let claimed = u16::from_be_bytes([bytes[start], bytes[start + 1]]);
        let rest = bytes.len() - start - 2;
        let length = match claimed {
            u16::MAX => 0,
            _ if usize::from(claimed) > rest => {
                let clamped = rest.min(60_000);
                bytes[start..start + 2].copy_from_slice(&(clamped as u16).to_be_bytes());
                clamped
            }
            _ => usize::from(claimed),
        };
        start += 2 + length;
    }
}

/// Replays the records. If they are accepted, the coordinator must load, survive a snapshot round
/// trip and run expiry.
fn replay(bytes: &[u8]) {
    let records = records(bytes);
    let mut coordinator = Coordinator::new(settings(), Config::default(), now(0));
    for record in &records {
        let replayed = coordinator.replay(&record.key, record.value.as_ref());
        record_result(&replayed);
        if replayed.is_err() {
            return;
        }
    }
    record_coverage(records.len());
    let mut harness = Harness::loaded(coordinator);
    let size = harness.coordinator.size();
    record_coverage(size);
    harness.write_snapshot(now(1));
    let mut restored = Coordinator::new(settings(), Config::default(), now(1));
    for record in &harness.log[harness.log_start_offset..] {
        let replayed = restored.replay(&record.key, record.value.as_ref());
        assert!(
            replayed.is_ok(),
            "the coordinator rejected its own records: {replayed:?}"
        );
    }
    let restored = Harness::loaded(restored);
    assert_eq!(
        restored.coordinator.size(),
        harness.coordinator.size(),
        "the snapshot round trip lost state"
    );
    // Converts the replayed classic members, and evaluates the replayed patterns and assignments.
    heartbeats(&mut harness, &["members", "consumers"]);
    join(&mut harness, "consumers");
    let mut seconds = 1;
    for _ in 0..STEPS_MAX {
        seconds += 600_000;
        let mut effects = Vec::new();
        harness
            .coordinator
            .tick(&harness.image, now(seconds), &mut effects);
        harness.apply_effects(effects, now(seconds));
    }
}

/// A coordinator whose log commits immediately.
struct Harness {
    coordinator: Coordinator,
    image: Image,
    requests: u64,
    log: Vec<GroupRecord>,
    log_start_offset: usize,
    responses: Vec<Option<GroupResponse>>,
}

impl Harness {
    fn loaded(mut coordinator: Coordinator) -> Self {
        let mut effects = Vec::new();
        coordinator.finish_loading(now(0), &mut effects);
        let mut harness = Self {
            coordinator,
            image: image().expect("failed to create the topic"),
            requests: 0,
            log: Vec::new(),
            log_start_offset: 0,
            responses: Vec::new(),
        };
        harness.apply_effects(effects, now(0));
        harness
    }

    fn apply_effects(&mut self, effects: GroupEffects, now: Now) {
        let mut queue = std::collections::VecDeque::from(effects);
        let mut steps = 0;
        while let Some(effect) = queue.pop_front() {
            steps += 1;
            assert!(
                steps < 100_000,
                "the coordinator does not stop emitting effects"
            );
            match effect {
                GroupEffect::Reply { response, .. } => self.responses.push(response.ok()),
                GroupEffect::Append { token, records } => {
                    self.log.extend(records);
                    let mut new_effects = Vec::new();
                    self.coordinator
                        .complete_append(token, Ok(()), now, &mut new_effects);
                    queue.extend(new_effects);
                }
                GroupEffect::Rebalance(_)
                | GroupEffect::MemberEvicted
                | GroupEffect::OffsetsEvicted => {}
            }
        }
    }

    /// Writes a whole snapshot, and truncates the log.
    fn write_snapshot(&mut self, now: Now) {
        let start = self.log.len();
        let mut part = Part::First;
        for _ in 0..100_000 {
            let mut effects = Vec::new();
            let progress = self.coordinator.write_snapshot(part, now, &mut effects);
            self.apply_effects(effects, now);
            if progress != Progress::Written {
                assert_eq!(progress, Progress::Finished);
                self.log_start_offset = start;
                return;
            }
            part = Part::Next;
        }
        unreachable!("the snapshot does not end");
    }

    fn request(&mut self, group: &str, action: GroupAction) -> Option<GroupResponse> {
        self.requests += 1;
        let id = RequestId(self.requests);
        let request = GroupRequest {
            tenant: None,
            coordinator: partition(0),
            group: group.to_owned(),
            action,
        };
        let mut effects = Vec::new();
        let metadata = GroupMetadata {
            image: &self.image,
            version: 0,
        };
        self.coordinator
            .handle(id, request, metadata, now(0), &mut effects);
        self.apply_effects(effects, now(0));
        let mut effects = Vec::new();
        self.coordinator.tick(&self.image, now(0), &mut effects);
        self.apply_effects(effects, now(0));
        self.responses.last().cloned().flatten()
    }
}

fn partition(index: u32) -> PartitionId {
    PartitionId {
        topic: TopicId([7; 16]),
        partition: PartitionIndex(index),
    }
}

fn join(harness: &mut Harness, group: &str) -> Option<MemberFence> {
    let join = Join {
        member_id: String::new(),
        new_member_id: "a".to_owned(),
        instance_id: Some("i".to_owned()),
        member_id_required: false,
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![("range".to_owned(), Bytes::from_static(SUBSCRIPTION))],
        client_id: "client".to_owned(),
        client_host: "host".to_owned(),
    };
    match harness.request(group, GroupAction::Join(join))? {
        GroupResponse::Join(JoinOutcome::Joined(joined)) => Some(MemberFence {
            generation: joined.generation,
            member_id: "a".to_owned(),
            instance_id: Some("i".to_owned()),
        }),
        _ => None,
    }
}

fn commit(harness: &mut Harness, group: &str, fence: Option<MemberFence>, offset: u64) {
    let offset = OffsetToCommit {
        partition: partition(1),
        offset: Offset(offset).into(),
        leader_epoch: Some(LeaderEpoch(3)),
        metadata: "note".to_owned(),
    };
    let offsets = vec![offset];
    harness.request(
        group,
        GroupAction::Commit(Commit {
            fence,
            offsets,
            is_reset: false,
        }),
    );
}

/// Metadata with the topic `t`.
fn image() -> Option<Image> {
    let mut image = Image::new();
    let start = BrokerStart {
        broker: BrokerId(1),
        incarnation: IncarnationId([1; 16]),
        zone: "a".into(),
        cores: 1,
        addresses: Vec::new(),
    };
    for record in start_broker(&image, &start).ok()? {
        image.apply(&record).ok()?;
    }
    let request = TopicRequest {
        tenant: DEFAULT_TENANT.into(),
        name: "t".into(),
        partitions: 3,
        replication_factor: 1,
        ..TopicRequest::default()
    };
    let mut count = 0;
    let mut ids = || {
        count += 1;
        [count; 16]
    };
    let plan = create_topic(&image, &request, &TopicDefaults::default(), &mut ids);
    for record in plan.ok()?.records {
        image.apply(&record).ok()?;
    }
    Some(image)
}

/// Starts a rebalance between two members in each consumer group and in a share group.
fn heartbeats(harness: &mut Harness, groups: &[&str]) {
    let groups = groups.iter().map(|group| (*group, GroupType::Consumer));
    for (group, group_type) in groups.chain([("workers", GroupType::Share)]) {
        for (member, member_epoch) in [("x", 1), ("x", 0), ("y", 0), ("x", 1)] {
            let heartbeat = MemberHeartbeat {
                group_type,
                member_id: member.into(),
                member_epoch,
                rebalance_timeout_ms: Some(10_000),
                topics: Some(["t".into()].into()),
                pattern: (member == "x" && member_epoch == 0 && group == "consumers")
                    .then(|| "t.*".into()),
                principal: Some(Principal::anonymous()),
                ..MemberHeartbeat::default()
            };
            record_coverage(
                harness
                    .request(group, GroupAction::MemberHeartbeat(heartbeat.into()))
                    .is_some(),
            );
        }
        harness.request(group, GroupAction::DescribeGroup);
    }
}

fn samples() -> Vec<Vec<u8>> {
    let mut harness = Harness::loaded(Coordinator::new(settings(), Config::default(), now(0)));
    if let Some(fence) = join(&mut harness, "members") {
        let sync = Sync {
            fence: fence.clone(),
            protocol_type: None,
            protocol: None,
            assignments: vec![("a".to_owned(), Bytes::from_static(ASSIGNMENT))],
        };
        harness.request("members", GroupAction::Sync(sync));
        commit(&mut harness, "members", Some(fence), 8);
    }
    heartbeats(&mut harness, &["consumers"]);
    join(&mut harness, "consumers");
    commit(&mut harness, "alone", None, 5);
    commit(&mut harness, "deleted", None, 5);
    harness.request("deleted", GroupAction::DeleteGroup);
    let before_snapshot = encode_records(&harness.log);
    let mut effects = Vec::new();
    harness
        .coordinator
        .purge_topic(TopicId([7; 16]), now(0), &mut effects);
    harness.apply_effects(effects, now(0));
    harness.write_snapshot(now(0));
    let mut samples: Vec<_> = harness
        .log
        .iter()
        .map(|record| encode_records(std::slice::from_ref(record)))
        .collect();
    samples.extend([
        before_snapshot,
        encode_records(&harness.log),
        encode_records(&harness.log[harness.log_start_offset..]),
    ]);
    samples
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_contain_members_offsets_and_snapshot() {
        let samples = samples();
        assert!(samples.len() > 8, "{}", samples.len());
        let before_snapshot = &samples[samples.len() - 3];
        assert!(
            before_snapshot
                .windows(ASSIGNMENT.len())
                .any(|bytes| bytes == ASSIGNMENT)
        );
    }
}
