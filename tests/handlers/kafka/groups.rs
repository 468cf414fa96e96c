//! Consumer groups: static membership, cooperative rebalancing and offset deletion.

use std::thread;

use bytes::Bytes;
use corelog_fixture::Broker;
use corelog_harness::kafka::Connection;
use corelog_steps::kafka::{GROUP, TOPIC, create_topic};
use corelog_wire::consumer_protocol::encode_subscription;
use corelog_wire::{
    ErrorCode, HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
    LeaveGroupRequest, MemberIdentity, OffsetCommitRequest, OffsetCommitRequestPartition,
    OffsetCommitRequestTopic, OffsetDeleteRequest, OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic, SyncGroupRequest, SyncGroupRequestAssignment,
};

use super::Fixture;

/// A group member with its own connection.
struct Member {
    kafka: Connection,
    instance_id: Option<&'static str>,
    protocols: Vec<(&'static str, Bytes)>,
    id: String,
    generation: i32,
}

impl Member {
    fn new(broker: &Broker, instance_id: Option<&'static str>, protocols: &[&'static str]) -> Self {
        let metadata = encode_subscription([TOPIC].into_iter()).unwrap();
        let protocols = protocols.iter().map(|name| (*name, metadata.clone()));
        Self {
            kafka: Connection::open(&broker.kafka_address()).unwrap(),
            instance_id,
            protocols: protocols.collect(),
            id: String::new(),
            generation: -1,
        }
    }

    /// Joins the group, retrying with the assigned id after `MEMBER_ID_REQUIRED`.
    fn join(&mut self) -> JoinGroupResponse {
        loop {
            let protocol = |(name, metadata): &(&str, Bytes)| JoinGroupRequestProtocol {
                name: (*name).into(),
                metadata: metadata.clone(),
            };
            let request = JoinGroupRequest {
                group_id: GROUP.into(),
                session_timeout_ms: 20_000,
                rebalance_timeout_ms: 10_000,
                member_id: self.id.as_str().into(),
                group_instance_id: self.instance_id.map(Into::into),
                protocol_type: "consumer".into(),
                protocols: self.protocols.iter().map(protocol).collect(),
                ..JoinGroupRequest::default()
            };
            let joined = self.kafka.request(&request, 9).unwrap();
            self.id = joined.member_id.to_string();
            self.generation = joined.generation_id;
            if joined.error_code != ErrorCode::MEMBER_ID_REQUIRED {
                assert_eq!(joined.error_code, ErrorCode::NONE);
                return joined;
            }
            assert_eq!(
                self.instance_id, None,
                "a static member must not get MEMBER_ID_REQUIRED"
            );
        }
    }

    /// Sends SyncGroup and returns the assignment. The group leader uses each member's id as its
    /// assignment.
    fn sync(&mut self, joined: &JoinGroupResponse) -> Bytes {
        let assignment = |id: &str| SyncGroupRequestAssignment {
            member_id: id.into(),
            assignment: Bytes::copy_from_slice(id.as_bytes()),
        };
        let request = SyncGroupRequest {
            group_id: GROUP.into(),
            generation_id: self.generation,
            member_id: self.id.as_str().into(),
            group_instance_id: self.instance_id.map(Into::into),
            protocol_type: joined.protocol_type.clone(),
            protocol_name: joined.protocol_name.clone(),
            assignments: if joined.skip_assignment {
                Vec::new()
            } else {
                joined
                    .members
                    .iter()
                    .map(|member| assignment(&member.member_id))
                    .collect()
            },
        };
        let synced = self.kafka.request(&request, 5).unwrap();
        assert_eq!(synced.error_code, ErrorCode::NONE);
        synced.assignment
    }

    fn heartbeat(&mut self) -> ErrorCode {
        let request = HeartbeatRequest {
            group_id: GROUP.into(),
            generation_id: self.generation,
            member_id: self.id.as_str().into(),
            group_instance_id: self.instance_id.map(Into::into),
        };
        self.kafka.request(&request, 4).unwrap().error_code
    }

    fn leave(&mut self) {
        let request = LeaveGroupRequest {
            group_id: GROUP.into(),
            members: vec![MemberIdentity {
                member_id: self.id.as_str().into(),
                group_instance_id: self.instance_id.map(Into::into),
                ..MemberIdentity::default()
            }],
            ..LeaveGroupRequest::default()
        };
        let response = self.kafka.request(&request, 5).unwrap();
        assert_eq!(response.members[0].error_code, ErrorCode::NONE);
    }
}

/// Joins and syncs all members. Returns the resulting protocol and generation.
fn rebalance(members: &mut [&mut Member]) -> (String, i32) {
    let outcomes = thread::scope(|scope| {
        let join = |member: &mut Member| {
            let joined = member.join();
            let assigned = member.sync(&joined);
            assert_eq!(assigned, member.id.as_bytes());
            (
                joined.protocol_name.unwrap().to_string(),
                joined.generation_id,
            )
        };
        let handles = members
            .iter_mut()
            .map(|member| scope.spawn(move || join(member)));
        let handles: Vec<_> = handles.collect();
        let results = handles.into_iter().map(|item| item.join().unwrap());
        results.collect::<Vec<_>>()
    });
    assert!(
        outcomes.iter().all(|item| *item == outcomes[0]),
        "{outcomes:?}"
    );
    outcomes[0].clone()
}

#[test]
fn static_member_rejoins_without_rebalance_and_fences_old_instance() {
    let fixture = Fixture::start();
    let mut first = Member::new(&fixture.broker, Some("one"), &["range"]);
    let mut other = Member::new(&fixture.broker, Some("two"), &["range"]);
    let (_, generation) = rebalance(&mut [&mut first, &mut other]);

    let mut restarted = Member::new(&fixture.broker, Some("one"), &["range"]);
    let joined = restarted.join();
    assert_eq!(joined.generation_id, generation);
    assert_ne!(restarted.id, first.id);
    assert_eq!(
        restarted.sync(&joined),
        first.id.as_bytes(),
        "the assignment must not change"
    );
    assert_eq!(restarted.heartbeat(), ErrorCode::NONE);
    assert_eq!(
        other.heartbeat(),
        ErrorCode::NONE,
        "other members must not rebalance"
    );
    assert_eq!(first.heartbeat(), ErrorCode::FENCED_INSTANCE_ID);
}

#[test]
fn group_migrates_to_cooperative_rebalancing() {
    let fixture = Fixture::start();
    let both = ["cooperative-sticky", "range"];
    let mut old = Member::new(&fixture.broker, None, &["range"]);
    let mut new = Member::new(&fixture.broker, None, &both);
    let (protocol, first) = rebalance(&mut [&mut old, &mut new]);
    assert_eq!(
        protocol, "range",
        "the only protocol that both members support"
    );
    old.leave();
    assert_eq!(new.heartbeat(), ErrorCode::REBALANCE_IN_PROGRESS);
    let (protocol, second) = rebalance(&mut [&mut new]);
    assert_eq!(protocol, "cooperative-sticky");
    assert!(second > first);

    // In the first generation, members only revoke the partitions that will move. A member that
    // revoked partitions rejoins with the ones it still owns, which starts a second generation.
    let mut third = Member::new(&fixture.broker, None, &both);
    let (_, revoke_generation) = thread::scope(|scope| {
        let joiner = scope.spawn(|| rebalance(&mut [&mut third]));
        while new.heartbeat() != ErrorCode::REBALANCE_IN_PROGRESS {
            thread::sleep(std::time::Duration::from_millis(10));
        }
        rebalance(&mut [&mut new]);
        joiner.join().unwrap()
    });
    let owned = [&new.protocols[0].1[..], b"less"].concat();
    new.protocols[0].1 = owned.into();
    let (protocol, assign_generation) = thread::scope(|scope| {
        let revoker = scope.spawn(|| rebalance(&mut [&mut new]));
        while third.heartbeat() != ErrorCode::REBALANCE_IN_PROGRESS {
            thread::sleep(std::time::Duration::from_millis(10));
        }
        rebalance(&mut [&mut third]);
        revoker.join().unwrap()
    });
    assert_eq!(
        (protocol.as_str(), assign_generation),
        (both[0], revoke_generation + 1)
    );
}

#[test]
fn offsets_are_deleted_unless_topic_is_subscribed() {
    const UNSUBSCRIBED: &str = "left";
    let mut fixture = Fixture::start();
    create_topic(&mut fixture.kafka, UNSUBSCRIBED, &[]);
    let kafka = &mut fixture.kafka;
    let delete_offset = |kafka: &mut Connection, topic: &str| {
        let request = OffsetDeleteRequest {
            group_id: GROUP.into(),
            topics: vec![OffsetDeleteRequestTopic {
                name: topic.into(),
                partitions: vec![OffsetDeleteRequestPartition { partition_index: 0 }],
            }],
        };
        let response = kafka.request(&request, 0).unwrap();
        match response.error_code {
            ErrorCode::NONE => response.topics[0].partitions[0].error_code,
            error_code => error_code,
        }
    };
    assert_eq!(delete_offset(kafka, TOPIC), ErrorCode::GROUP_ID_NOT_FOUND);
    for topic in [TOPIC, UNSUBSCRIBED] {
        kafka.commit(GROUP, topic, 0, 0).unwrap();
    }
    let mut member = Member::new(&fixture.broker, None, &["range"]);
    rebalance(&mut [&mut member]);
    assert_eq!(
        delete_offset(kafka, TOPIC),
        ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC
    );
    assert_eq!(delete_offset(kafka, UNSUBSCRIBED), ErrorCode::NONE);
    assert_eq!(kafka.committed(GROUP, TOPIC, 0).unwrap(), 0);
    assert_eq!(kafka.committed(GROUP, UNSUBSCRIBED, 0).unwrap(), -1);
    member.leave();
    assert_eq!(delete_offset(kafka, TOPIC), ErrorCode::NONE);
    assert_eq!(kafka.committed(GROUP, TOPIC, 0).unwrap(), -1);
}

#[test]
fn consumer_that_never_joined_commits_with_its_own_member_id() {
    let mut fixture = Fixture::start();
    let mut commit = |committed_offset| {
        let request = OffsetCommitRequest {
            group_id: GROUP.into(),
            generation_id_or_member_epoch: -1,
            member_id: "chosen-by-the-client".into(),
            topics: vec![OffsetCommitRequestTopic {
                name: TOPIC.into(),
                partitions: vec![OffsetCommitRequestPartition {
                    committed_offset,
                    ..OffsetCommitRequestPartition::default()
                }],
                ..OffsetCommitRequestTopic::default()
            }],
            ..OffsetCommitRequest::default()
        };
        let response = fixture.kafka.request(&request, 9).unwrap();
        let stored = fixture.kafka.committed(GROUP, TOPIC, 0).unwrap();
        (response.topics[0].partitions[0].error_code, stored)
    };
    assert_eq!(commit(1), (ErrorCode::NONE, 1));
    let mut member = Member::new(&fixture.broker, None, &["range"]);
    rebalance(&mut [&mut member]);
    assert_eq!(commit(2), (ErrorCode::UNKNOWN_MEMBER_ID, 1));
    member.leave();
    assert_eq!(commit(3), (ErrorCode::NONE, 3));
}
