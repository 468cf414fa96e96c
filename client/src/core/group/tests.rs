#![allow(clippy::unwrap_used, clippy::panic)]

use corelog_wire::{
    JoinGroupResponseMember, MetadataResponse, MetadataResponsePartition, MetadataResponseTopic,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};

use super::*;

fn metadata(partitions: i32) -> Metadata {
    let mut metadata = Metadata::default();
    metadata.apply(&MetadataResponse {
        topics: vec![MetadataResponseTopic {
            name: Some("t".into()),
            partitions: (0..partitions)
                .map(|partition_index| MetadataResponsePartition {
                    partition_index,
                    ..MetadataResponsePartition::default()
                })
                .collect(),
            ..MetadataResponseTopic::default()
        }],
        ..MetadataResponse::default()
    });
    metadata
}

fn member_with_coordinator() -> GroupMember {
    let mut member = GroupMember::new(GroupSettings::new("g", &["t"]), 0);
    let action = member.next_action(0).unwrap();
    assert!(matches!(action, GroupAction::FindCoordinator(request) if request.key == *"g"));
    let response = FindCoordinatorResponse {
        host: "h".into(),
        port: 9092,
        ..FindCoordinatorResponse::default()
    };
    member.on_coordinator(&response, 0).unwrap();
    assert_eq!(member.coordinator().unwrap().host_port(), "h:9092");
    member
}

fn join_request(member: &mut GroupMember) -> JoinGroupRequest {
    match member.next_action(0).unwrap() {
        GroupAction::Join(request) => request,
        other => panic!("{other:?}"),
    }
}

fn join_response(leader: &str, members: &[&str], generation_id: i32) -> JoinGroupResponse {
    JoinGroupResponse {
        generation_id,
        protocol_name: Some("range".into()),
        leader: leader.into(),
        member_id: "me".into(),
        members: members
            .iter()
            .map(|id| JoinGroupResponseMember {
                member_id: (*id).into(),
                metadata: encode_subscription(["t"].into_iter()).unwrap(),
                ..JoinGroupResponseMember::default()
            })
            .collect(),
        ..JoinGroupResponse::default()
    }
}

/// A member in generation 7 with partitions 2 and 3.
fn stable_member() -> GroupMember {
    let mut member = member_with_coordinator();
    member.on_join(join_response("other", &[], 7), 0).unwrap();
    let assignment = Assignment::from([("t".into(), vec![2, 3])]);
    let response = SyncGroupResponse {
        assignment: encode_assignment(&assignment, None).unwrap(),
        ..SyncGroupResponse::default()
    };
    member.on_sync(response, 0).unwrap();
    assert_eq!(member.take_assignment(), Some(assignment));
    assert_eq!(
        member.take_assignment(),
        None,
        "the assignment is returned only once"
    );
    member
}

#[test]
fn member_rejoins_with_assigned_id() {
    let mut member = member_with_coordinator();
    assert!(join_request(&mut member).member_id.is_empty());
    let response = JoinGroupResponse {
        error_code: ErrorCode::MEMBER_ID_REQUIRED,
        member_id: "me".into(),
        ..JoinGroupResponse::default()
    };
    member.on_join(response, 0).unwrap();
    assert_eq!(join_request(&mut member).member_id, *"me");
}

#[test]
fn leader_submits_all_assignments() {
    let mut member = member_with_coordinator();
    member
        .on_join(join_response("me", &["me", "other"], 7), 0)
        .unwrap();
    // The leader refreshes cached topics too, because partitions may have been added.
    let action = member.next_action(0).unwrap();
    assert_eq!(action, GroupAction::NeedMetadata(vec!["t".into()]));
    member.on_metadata(&metadata(4), 0);
    let action = member.next_action(0).unwrap();
    let GroupAction::Sync(request) = action else {
        panic!("{action:?}")
    };
    assert_eq!(request.generation_id, 7);
    let assigned: Vec<(String, Vec<u32>)> = request
        .assignments
        .into_iter()
        .map(|entry| {
            let assignment = decode_assignment(&entry.assignment).unwrap();
            (entry.member_id.to_string(), assignment["t"].clone())
        })
        .collect();
    assert_eq!(
        assigned,
        [("me".into(), vec![0, 1]), ("other".into(), vec![2, 3])]
    );
}

#[test]
fn leader_rebalances_when_missing_topic_is_created() {
    let mut member = member_with_coordinator();
    member.on_join(join_response("me", &["me"], 7), 0).unwrap();
    let no_topics = Metadata::default();
    let action = member.next_action(0).unwrap();
    assert_eq!(action, GroupAction::NeedMetadata(vec!["t".into()]));
    member.on_metadata(&no_topics, 0);
    let action = member.next_action(0).unwrap();
    assert!(matches!(action, GroupAction::Sync(_)));
    member.on_sync(SyncGroupResponse::default(), 0).unwrap();
    member.on_metadata(&no_topics, 0);
    assert!(member.is_stable());
    member.on_metadata(&metadata(1), 0);
    let action = member.next_action(0).unwrap();
    assert!(matches!(action, GroupAction::Join(_)), "{action:?}");
}

#[test]
fn leader_detects_added_partitions_between_heartbeats() {
    let mut member = member_with_coordinator();
    member.on_join(join_response("me", &["me"], 7), 0).unwrap();
    member.on_metadata(&metadata(4), 0);
    member.next_action(0).unwrap();
    let assignment = encode_assignment(&Assignment::new(), None).unwrap();
    let response = SyncGroupResponse {
        assignment,
        ..SyncGroupResponse::default()
    };
    member.on_sync(response, 0).unwrap();
    let age_ms = GroupSettings::new("g", &[]).metadata_max_age_ms;
    member.on_heartbeat(ErrorCode::NONE, age_ms).unwrap();
    let action = member.next_action(age_ms).unwrap();
    assert_eq!(action, GroupAction::NeedMetadata(vec!["t".into()]));
    member.on_metadata(&metadata(4), age_ms);
    let action = member.next_action(age_ms).unwrap();
    assert!(matches!(action, GroupAction::WaitUntil(_)), "{action:?}");
    member.on_metadata(&metadata(5), age_ms);
    assert!(member.is_rebalancing());
}

#[test]
fn follower_submits_no_assignments() {
    let mut member = member_with_coordinator();
    member.on_join(join_response("other", &[], 7), 0).unwrap();
    let action = member.next_action(0).unwrap();
    assert!(matches!(action, GroupAction::Sync(request) if request.assignments.is_empty()));
}

#[test]
fn heartbeats_follow_configured_interval() {
    let mut member = stable_member();
    let next = |member: &mut GroupMember, now_ms| member.next_action(now_ms).unwrap();
    assert_eq!(next(&mut member, 2_999), GroupAction::WaitUntil(3_000));
    assert!(
        matches!(next(&mut member, 3_000), GroupAction::Heartbeat(request)
        if request.generation_id == 7 && request.member_id == *"me")
    );
    member.on_heartbeat(ErrorCode::NONE, 3_100).unwrap();
    assert_eq!(next(&mut member, 3_100), GroupAction::WaitUntil(6_100));
}

#[test]
fn member_keeps_id_across_rebalance() {
    let mut member = stable_member();
    member
        .on_heartbeat(ErrorCode::REBALANCE_IN_PROGRESS, 0)
        .unwrap();
    assert_eq!(join_request(&mut member).member_id, *"me");
}

#[test]
fn expired_member_rejoins_without_id() {
    let mut member = stable_member();
    member
        .on_heartbeat(ErrorCode::UNKNOWN_MEMBER_ID, 0)
        .unwrap();
    assert!(join_request(&mut member).member_id.is_empty());
    assert_eq!(member.generation(), -1);
}

#[test]
fn commit_includes_generation_and_fails_when_stale() {
    let mut member = stable_member();
    let positions = [("t", 2, 10), ("t", 3, 11)];
    let request = member.commit_request(positions.into_iter());
    let request = request.unwrap().unwrap();
    assert_eq!(request.generation_id_or_member_epoch, 7);
    assert_eq!(request.member_id, *"me");
    assert_eq!(request.topics.len(), 1);
    assert_eq!(request.topics[0].partitions[1].committed_offset, 11);
    let error = member
        .on_commit(&commit_response(ErrorCode::ILLEGAL_GENERATION), 0)
        .unwrap_err();
    assert!(matches!(
        error,
        GroupError::StaleGeneration {
            generation: Some(7),
            ..
        }
    ));
    assert!(!member.is_stable());
}

/// A response for two partitions, with `error_code` on the second.
fn commit_response(error_code: ErrorCode) -> OffsetCommitResponse {
    let partition = |partition_index, error_code| OffsetCommitResponsePartition {
        partition_index,
        error_code,
    };
    OffsetCommitResponse {
        topics: vec![OffsetCommitResponseTopic {
            name: "t".into(),
            partitions: vec![partition(2, ErrorCode::NONE), partition(3, error_code)],
            ..OffsetCommitResponseTopic::default()
        }],
        ..OffsetCommitResponse::default()
    }
}

#[test]
fn member_keeps_generation_when_coordinator_moves() {
    let mut member = stable_member();
    let error = member
        .on_commit(&commit_response(ErrorCode::NOT_COORDINATOR), 1_000)
        .unwrap_err();
    assert!(matches!(error, GroupError::Rejected { code, .. } if code.is_retriable()));
    assert!(member.coordinator().is_none());
    let action = member.next_action(1_000).unwrap();
    assert!(
        matches!(action, GroupAction::WaitUntil(1_050..=1_100)),
        "{action:?}"
    );
    let action = member.next_action(1_100).unwrap();
    assert!(matches!(action, GroupAction::FindCoordinator(_)));
    let new_coordinator = FindCoordinatorResponse {
        host: "elsewhere".into(),
        ..FindCoordinatorResponse::default()
    };
    member.on_coordinator(&new_coordinator, 1_100).unwrap();
    assert!(member.is_stable());
    let action = member.next_action(3_000).unwrap();
    assert!(
        matches!(&action, GroupAction::Heartbeat(request) if request.generation_id == 7),
        "{action:?}"
    );
}

#[test]
fn offsets_of_stale_generation_are_not_committed() {
    let stale = GroupError::StaleGeneration {
        generation: None,
        group: "g".into(),
        code: ErrorCode::REBALANCE_IN_PROGRESS,
    };
    let commit = |member: &GroupMember| member.commit_request([("t", 2, 10)].into_iter());
    let mut member = stable_member();
    let rebalance = ErrorCode::REBALANCE_IN_PROGRESS;
    member.on_heartbeat(rebalance, 0).unwrap();
    // The coordinator accepts commits of the old generation until all members have rejoined.
    let request = commit(&member).unwrap().unwrap();
    assert_eq!(request.generation_id_or_member_epoch, 7);
    member.on_join(join_response("other", &[], 8), 0).unwrap();
    assert_eq!(commit(&member), Err(stale.clone()));

    let mut expired = stable_member();
    let unknown = ErrorCode::UNKNOWN_MEMBER_ID;
    expired.on_heartbeat(unknown, 0).unwrap();
    assert_eq!(commit(&expired), Err(stale));
    assert_eq!(expired.commit_request([].into_iter()), Ok(None));
}

#[test]
fn commit_to_deleted_topic_keeps_coordinator() {
    let mut member = stable_member();
    let deleted = commit_response(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert!(member.on_commit(&deleted, 1_000).is_err());
    assert_eq!(member.discovery_action(1_000), None);
}

#[test]
fn coordinator_is_rediscovered_during_long_join() {
    let mut member = member_with_coordinator();
    assert!(matches!(
        member.next_action(5_999),
        Ok(GroupAction::Join(_))
    ));
    let action = member.next_action(6_000).unwrap();
    assert!(
        matches!(action, GroupAction::FindCoordinator(_)),
        "{action:?}"
    );
    let same_coordinator = FindCoordinatorResponse::default();
    member.on_coordinator(&same_coordinator, 6_000).unwrap();
    assert!(matches!(
        member.next_action(6_000),
        Ok(GroupAction::Join(_))
    ));
}

#[test]
fn loading_coordinator_is_retried_after_backoff() {
    let mut member = stable_member();
    let loading = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
    member.on_heartbeat(loading, 3_000).unwrap();
    let action = member.next_action(3_000).unwrap();
    assert!(
        matches!(action, GroupAction::WaitUntil(3_050..=3_100)),
        "{action:?}"
    );
    let action = member.next_action(3_100).unwrap();
    assert!(matches!(action, GroupAction::Heartbeat(_)), "{action:?}");
}

#[test]
fn non_retriable_error_is_returned() {
    let mut member = member_with_coordinator();
    let response = JoinGroupResponse {
        error_code: ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
        ..JoinGroupResponse::default()
    };
    assert_eq!(
        member.on_join(response, 0).unwrap_err(),
        GroupError::Rejected {
            group: "g".into(),
            request: "JoinGroup",
            code: ErrorCode::INCONSISTENT_GROUP_PROTOCOL
        }
    );
}

#[test]
fn leave_requires_membership() {
    assert!(
        GroupMember::new(GroupSettings::new("g", &["t"]), 0)
            .leave_request()
            .is_none()
    );
    let mut member = stable_member();
    assert_eq!(member.leave_request().unwrap().member_id, *"me");
    let response = |error_code| LeaveGroupResponse {
        error_code,
        ..LeaveGroupResponse::default()
    };
    let expired = response(ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(member.on_leave(&expired, 0), Ok(()));
    let not_coordinator = response(ErrorCode::NOT_COORDINATOR);
    assert!(member.on_leave(&not_coordinator, 0).is_err());
    assert!(member.coordinator().is_none());
}
