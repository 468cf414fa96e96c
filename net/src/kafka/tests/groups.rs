use bytes::Bytes;
use corelog_engine::catalog::Catalog;
use corelog_engine::ids::{Generation, LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{CommittedOffset, JoinOutcome, Joined, JoinedMember, LeavingMember};
use corelog_engine::tenant::DEFAULT_TENANT;
use corelog_wire::{
    ErrorCode, JoinGroupRequest, LeaveGroupRequest, MemberIdentity, OffsetCommitRequest,
    OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetFetchRequest,
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics, Uuid,
};

use super::{Cluster, text};
use crate::kafka::Addressing;
use crate::kafka::cluster::{coordinator_entry, find_coordinator};
use crate::kafka::group_offsets::{CommitPlan, offset_fetch_plans, offset_fetch_response};
use crate::kafka::groups::{join_request, join_response, leave_response, leaving_members};
use crate::operations::groups::JoiningClient;

fn joining_client() -> JoiningClient {
    JoiningClient {
        new_member_id: "new".into(),
        client_id: "c".into(),
        client_host: "/h".into(),
    }
}

#[test]
fn member_id_is_required_from_version_4() {
    let request = JoinGroupRequest {
        session_timeout_ms: 9_000,
        ..JoinGroupRequest::default()
    };
    assert!(
        !join_request(&request, 3, joining_client())
            .unwrap()
            .member_id_required
    );
    assert!(
        join_request(&request, 4, joining_client())
            .unwrap()
            .member_id_required
    );
    let response = join_response(
        "".into(),
        4,
        Ok(JoinOutcome::MemberIdRequired("new".into())),
    );
    assert_eq!(
        (response.error_code, response.member_id.as_str()),
        (ErrorCode::MEMBER_ID_REQUIRED, "new")
    );
}

#[test]
fn rejoining_static_leader_skips_assignment_in_all_versions() {
    let rejoined = || {
        Ok(JoinOutcome::Joined(Joined {
            generation: Generation(3),
            protocol_type: "consumer".into(),
            protocol: "range".into(),
            leader: "me".into(),
            member_id: "me".into(),
            members: vec![JoinedMember {
                member_id: "me".into(),
                instance_id: Some("i".into()),
                metadata: Bytes::new(),
            }],
            skip_assignment: true,
        }))
    };
    let response = join_response(String::new(), 9, rejoined());
    assert_eq!(
        (response.leader.as_str(), response.members.len()),
        ("me", 1)
    );
    assert!(response.skip_assignment);
    let older = join_response(String::new(), 8, rejoined());
    assert_eq!((older.leader.as_str(), older.members.len()), ("", 0));
    assert_eq!(older.member_id.as_str(), "me");
}

#[test]
fn version_0_uses_session_timeout_as_rebalance_timeout() {
    let request = JoinGroupRequest {
        session_timeout_ms: 9_000,
        ..JoinGroupRequest::default()
    };
    assert_eq!(request.rebalance_timeout_ms, -1);
    assert_eq!(
        join_request(&request, 0, joining_client())
            .unwrap()
            .rebalance_timeout_ms,
        9_000
    );
    let negative = JoinGroupRequest {
        session_timeout_ms: -1,
        ..JoinGroupRequest::default()
    };
    assert_eq!(
        join_request(&negative, 0, joining_client()).unwrap_err(),
        Rejection::InvalidSessionTimeout
    );
}

#[test]
fn leave_group_reports_per_member_errors_from_version_3() {
    let single = LeaveGroupRequest {
        member_id: text("m"),
        ..LeaveGroupRequest::default()
    };
    let members = leaving_members(&single, 2);
    assert_eq!(
        members,
        [LeavingMember {
            member_id: "m".into(),
            instance_id: None
        }]
    );
    let unknown = || Ok(vec![Err(Rejection::UnknownMember)]);
    assert_eq!(
        leave_response(members, 2, unknown()).error_code,
        ErrorCode::UNKNOWN_MEMBER_ID
    );

    let member = MemberIdentity {
        member_id: text("m"),
        group_instance_id: Some(text("i")),
        ..MemberIdentity::default()
    };
    let list = LeaveGroupRequest {
        members: vec![member],
        ..LeaveGroupRequest::default()
    };
    let response = leave_response(leaving_members(&list, 3), 3, unknown());
    assert_eq!(response.error_code, ErrorCode::NONE);
    assert_eq!(response.members[0].error_code, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(response.members[0].group_instance_id, Some(text("i")));
}

fn commit(generation: i32, member: &str, topics: &[(&str, i32, i64)]) -> OffsetCommitRequest {
    let topic =
        |(name, partition_index, committed_offset): &(&str, i32, i64)| OffsetCommitRequestTopic {
            name: text(name),
            partitions: vec![OffsetCommitRequestPartition {
                partition_index: *partition_index,
                committed_offset: *committed_offset,
                ..OffsetCommitRequestPartition::default()
            }],
            ..OffsetCommitRequestTopic::default()
        };
    OffsetCommitRequest {
        group_id: text("g"),
        generation_id_or_member_epoch: generation,
        member_id: text(member),
        topics: topics.iter().map(topic).collect(),
        ..OffsetCommitRequest::default()
    }
}

#[test]
fn commit_reports_result_per_partition() {
    let mut cluster = Cluster::new();
    let topic = cluster.create("t", 2).topic;
    let request = commit(
        -1,
        "",
        &[("t", 0, 5), ("t", 9, 5), ("nowhere", 0, 5), ("t", 1, -3)],
    );
    let mut plan = CommitPlan::from_request(&request, 7, cluster.catalog());
    let requested = plan.take_commit();
    assert_eq!(requested.fence, None);
    let partition = |index| PartitionId {
        topic,
        partition: PartitionIndex(index),
    };
    let offsets = requested.offsets.iter();
    assert_eq!(
        Vec::from_iter(offsets.map(|entry| (entry.partition, entry.offset.0))),
        [(partition(0), 5), (partition(1), -3)]
    );
    let result = Ok(vec![(partition(0), Ok(())), (partition(1), Ok(()))]);
    let response = plan.response(&result);
    let codes: Vec<_> = response
        .topics
        .iter()
        .map(|topic| topic.partitions[0].error_code)
        .collect();
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(codes, [ErrorCode::NONE, unknown, unknown, ErrorCode::NONE]);
}

#[test]
fn group_error_applies_to_every_committed_partition() {
    let mut cluster = Cluster::new();
    cluster.create("t", 1);
    let request = commit(4, "m", &[("t", 0, 5)]);
    let mut plan = CommitPlan::from_request(&request, 7, cluster.catalog());
    assert_eq!(plan.take_commit().fence.unwrap().member_id, "m");
    let response = plan.response(&Err(Rejection::IllegalGeneration(None)));
    assert_eq!(
        response.topics[0].partitions[0].error_code,
        ErrorCode::ILLEGAL_GENERATION
    );
}

#[test]
fn commit_rejects_only_unauthorized_topics() {
    let mut cluster = Cluster::new();
    cluster.create("t", 1);
    cluster.create("u", 1);
    let authorize = |_, name: &str| {
        if name == "u" {
            Ok(())
        } else {
            Err(Rejection::TopicAuthorizationFailed)
        }
    };
    let catalog = Catalog::new(&cluster.image, DEFAULT_TENANT, &authorize);
    let request = commit(-1, "", &[("t", 0, 5), ("u", 0, 5)]);
    let plan = CommitPlan::from_request(&request, 7, catalog);
    assert_eq!(plan.commit.offsets.len(), 1);
}

fn committed_offset(topic: TopicId, partition: u32, offset: u64) -> CommittedOffset {
    CommittedOffset {
        partition: PartitionId {
            topic,
            partition: PartitionIndex(partition),
        },
        offset: Offset(offset).into(),
        leader_epoch: Some(LeaderEpoch(2)),
        metadata: "note".into(),
        commit_time_ms: 1,
    }
}

#[test]
fn unknown_group_returns_offset_minus_one_without_error() {
    let mut cluster = Cluster::new();
    cluster.create("t", 1);
    for version in [1, 2, 7] {
        let topics = vec![OffsetFetchRequestTopic {
            name: text("t"),
            partition_indexes: vec![0, 5],
        }];
        let request = OffsetFetchRequest {
            group_id: text("g"),
            topics: Some(topics),
            ..OffsetFetchRequest::default()
        };
        let [plan] = <[_; 1]>::try_from(offset_fetch_plans(&request, version)).unwrap();
        assert_eq!(plan.partitions(cluster.catalog()).unwrap().len(), 1);
        let group = plan.response(cluster.catalog(), Ok(Vec::new()));
        let response = offset_fetch_response(vec![group], &[], version);
        for partition in &response.topics[0].partitions {
            assert_eq!(
                (partition.committed_offset, partition.error_code),
                (-1, ErrorCode::NONE)
            );
        }
    }
}

#[test]
fn offset_fetch_v1_reports_group_error_per_partition() {
    let topics = vec![OffsetFetchRequestTopic {
        name: text("t"),
        partition_indexes: vec![0, 5],
    }];
    let request = OffsetFetchRequest {
        group_id: text("g"),
        topics: Some(topics),
        ..OffsetFetchRequest::default()
    };
    let cluster = Cluster::new();
    let [plan] = <[_; 1]>::try_from(offset_fetch_plans(&request, 1)).unwrap();
    let requested = [plan.requested_topics()];
    let group = plan.response(cluster.catalog(), Err(Rejection::CoordinatorLoading));
    let response = offset_fetch_response(vec![group], &requested, 1);
    let codes: Vec<_> = response.topics[0]
        .partitions
        .iter()
        .map(|partition| partition.error_code)
        .collect();
    assert_eq!(codes, [ErrorCode::COORDINATOR_LOAD_IN_PROGRESS; 2]);
}

#[test]
fn fetching_all_offsets_omits_deleted_topics() {
    let mut cluster = Cluster::new();
    let kept = cluster.create("kept", 2).topic;
    let deleted = cluster.create("gone", 1).topic;
    cluster.delete(deleted);
    let group = OffsetFetchRequestGroup {
        group_id: text("g"),
        ..OffsetFetchRequestGroup::default()
    };
    let request = OffsetFetchRequest {
        groups: vec![group],
        ..OffsetFetchRequest::default()
    };
    let [plan] = <[_; 1]>::try_from(offset_fetch_plans(&request, 9)).unwrap();
    assert_eq!(plan.partitions(cluster.catalog()), None);
    let result = Ok(vec![
        committed_offset(kept, 1, 8),
        committed_offset(deleted, 0, 3),
    ]);
    let response = plan.response(cluster.catalog(), result);
    let [topic] = <[_; 1]>::try_from(response.topics).unwrap();
    assert_eq!(topic.name, text("kept"));
    let partition = &topic.partitions[0];
    assert_eq!(
        (
            partition.partition_index,
            partition.committed_offset,
            partition.committed_leader_epoch
        ),
        (1, 8, 2)
    );
}

#[test]
fn offset_fetch_rejects_unknown_topic_id_but_not_unknown_name() {
    let cluster = Cluster::new();
    let topic = OffsetFetchRequestTopics {
        topic_id: Uuid([9; 16]),
        partition_indexes: vec![0],
        ..OffsetFetchRequestTopics::default()
    };
    let group = OffsetFetchRequestGroup {
        group_id: text("g"),
        topics: Some(vec![topic]),
        ..OffsetFetchRequestGroup::default()
    };
    let request = OffsetFetchRequest {
        groups: vec![group],
        ..OffsetFetchRequest::default()
    };
    let code = |version| {
        let [plan] = <[_; 1]>::try_from(offset_fetch_plans(&request, version)).unwrap();
        let response = plan.response(cluster.catalog(), Ok(Vec::new()));
        response.topics[0].partitions[0].error_code
    };
    assert_eq!(code(10), ErrorCode::UNKNOWN_TOPIC_ID);
    assert_eq!(code(9), ErrorCode::NONE);
}

#[test]
fn find_coordinator_returns_the_leader() {
    let cluster = Cluster::new();
    let placement = cluster.catalog().placement();
    let partition = placement.group_coordinator("g").unwrap();
    let found = coordinator_entry(
        text("g"),
        find_coordinator(placement, Addressing::Brokers, partition),
    );
    assert_eq!(
        (found.node_id, found.host.as_str(), found.port),
        (3, "broker.example", 9092)
    );
}
