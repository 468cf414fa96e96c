//! Behavior that KIP-848 and KIP-932 define, which corelog and Apache Kafka must both have.

use corelog_harness::{kafka, wait};
use corelog_wire::*;

use crate::delivery::kafka::{ACCEPT, MEMBER_ID, Member, RELEASE, partition, range};
use crate::message;

pub fn check(address: &str, is_kafka: bool) {
    let mut connection = kafka::Connection::open(address).unwrap();
    let topic = message!(CreatableTopic {
        name: "jobs",
        num_partitions: 1,
        replication_factor: 1_i16
    });
    let create = message!(CreateTopicsRequest {
        topics: [topic],
        timeout_ms: 20_000
    });
    wait::until("the topic is created", || {
        connection.request(&create, 7).unwrap().topics[0]
            .error_code
            .is_none()
    });
    let mut member = Member::new(connection, "jobs");
    member.publish(6);
    member.join();
    assert_eq!(member.reset(0), ErrorCode::NON_EMPTY_GROUP);
    assert_eq!(member.heartbeat(-1).member_epoch, -1);
    assert_eq!(member.reset(0), ErrorCode::NONE);
    member.join();
    check_session(&mut member, is_kafka);
    check_consumer_group(&mut member);
    check_descriptions(&mut member);
    check_deletion(&mut member);
}

fn check_session(member: &mut Member, is_kafka: bool) {
    // Kafka reports a stored start offset, which can be behind the acknowledgments.
    let reports = |member: &mut Member, start, lag| {
        member.position().is_some_and(|position| {
            position == (start, lag) || (is_kafka && position.0 < start && position.1 == lag)
        })
    };
    let first = [range(0, 0, &[ACCEPT])];
    assert_eq!(
        member.fetch(1, &first).error_code,
        ErrorCode::INVALID_REQUEST
    );
    assert_eq!(
        member.acknowledge(&first),
        ErrorCode::INVALID_SHARE_SESSION_EPOCH
    );
    member.epoch = 1;
    assert_eq!(
        member.fetch(1, &[]).error_code,
        ErrorCode::SHARE_SESSION_NOT_FOUND
    );
    member.epoch = 0;
    assert_eq!(member.acquire(4), [(0, 1), (1, 1), (2, 1), (3, 1)]);
    member.epoch += 1;
    assert_eq!(
        member.acknowledge(&first),
        ErrorCode::INVALID_SHARE_SESSION_EPOCH
    );
    member.epoch -= 1;
    for malformed in [
        vec![range(1, 0, &[ACCEPT])],
        vec![range(0, 0, &[])],
        vec![range(0, 0, &[5])],
        vec![range(0, 2, &[ACCEPT, ACCEPT])],
        vec![range(0, 1, &[ACCEPT, AcknowledgementBatch::RENEW])],
        vec![range(2, 3, &[ACCEPT]), range(0, 1, &[ACCEPT])],
    ] {
        assert_eq!(
            member.acknowledge(&malformed),
            ErrorCode::INVALID_REQUEST,
            "{malformed:?}"
        );
    }
    assert_eq!(
        member.acknowledge(&[range(0, 3, &[AcknowledgementBatch::RENEW])]),
        ErrorCode::NONE
    );
    assert_eq!(
        member.acknowledge(&[range(
            0,
            3,
            &[ACCEPT, RELEASE, AcknowledgementBatch::REJECT, ACCEPT]
        )]),
        ErrorCode::NONE
    );
    assert_eq!(
        member.acknowledge(&[range(3, 3, &[RELEASE])]),
        ErrorCode::INVALID_RECORD_STATE
    );
    wait::until("the lag counts unfinished records", || {
        reports(member, 1, 3)
    });
    assert_eq!(member.acquire(3), [(1, 2), (4, 1), (5, 1)]);
    assert_eq!(
        partition(member.fetch(1, &[range(1, 1, &[ACCEPT])])).acknowledge_error_code,
        ErrorCode::NONE
    );

    // Closing applies the acknowledgments and releases the other records.
    let next = std::mem::replace(&mut member.epoch, SHARE_SESSION_CLOSE);
    assert_eq!(
        member.acknowledge(&[range(4, 4, &[ACCEPT])]),
        ErrorCode::NONE
    );
    member.epoch = next;
    assert_eq!(
        member.fetch(1, &[]).error_code,
        ErrorCode::SHARE_SESSION_NOT_FOUND
    );
    member.epoch = 0;
    assert_eq!(member.acquire(1), [(5, 2)]);
    assert_eq!(
        member.acknowledge(&[range(5, 5, &[ACCEPT])]),
        ErrorCode::NONE
    );
    wait::until("all records are finished", || reports(member, 6, 0));
}

fn check_consumer_group(member: &mut Member) {
    let join = ConsumerGroupHeartbeatRequest {
        group_id: "readers".into(),
        member_id: MEMBER_ID.into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["jobs".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let mut request = join.clone();
    wait::until("the partition is assigned", || {
        let response = member.call(&request);
        request.member_epoch = response.member_epoch;
        response
            .assignment
            .is_some_and(|assignment| !assignment.topic_partitions.is_empty())
    });
    let mut error = |change: fn(&mut ConsumerGroupHeartbeatRequest)| {
        let mut request = join.clone();
        change(&mut request);
        member.call(&request).error_code
    };
    assert_eq!(
        error(|request| request.group_id = "jobs".into()),
        ErrorCode::GROUP_ID_NOT_FOUND
    );
    assert_eq!(
        error(|request| request.member_id = "".into()),
        ErrorCode::INVALID_REQUEST
    );
    assert_eq!(
        error(|request| request.server_assignor = Some("none".into())),
        ErrorCode::UNSUPPORTED_ASSIGNOR
    );
    assert_eq!(
        error(|request| request.subscribed_topic_regex = Some("(".into())),
        ErrorCode::INVALID_REGULAR_EXPRESSION
    );
    assert_eq!(
        error(|request| (request.member_id, request.member_epoch) = ("other".into(), 1)),
        ErrorCode::UNKNOWN_MEMBER_ID
    );
    for (epoch, expected) in [
        (request.member_epoch, ErrorCode::NONE),
        (0, ErrorCode::STALE_MEMBER_EPOCH),
    ] {
        let group = message!(OffsetFetchRequestGroup {
            group_id: "readers",
            member_id: join.member_id.clone(),
            member_epoch: epoch
        });
        assert_eq!(
            member
                .call(&message!(OffsetFetchRequest { groups: [group] }))
                .groups[0]
                .error_code,
            expected
        );
    }
    assert_eq!(
        member
            .call(&ConsumerGroupHeartbeatRequest {
                member_epoch: 99,
                ..join.clone()
            })
            .error_code,
        ErrorCode::FENCED_MEMBER_EPOCH
    );
    let anonymous = ConsumerGroupHeartbeatRequest {
        member_id: "".into(),
        ..join
    };
    assert!(
        !member
            .connection
            .request(&anonymous, 0)
            .unwrap()
            .member_id
            .unwrap()
            .is_empty()
    );
}

fn check_descriptions(member: &mut Member) {
    let names = ["jobs", "readers", "unknown"].map(WireString::from);
    let mut shared = member
        .call(&message!(ShareGroupDescribeRequest {
            group_ids: names.clone()
        }))
        .groups;
    let mut consumers = member
        .call(&message!(ConsumerGroupDescribeRequest { group_ids: names }))
        .groups;
    shared.sort_by_key(|group| group.group_id.clone());
    consumers.sort_by_key(|group| group.group_id.clone());
    assert_eq!(
        Vec::from_iter(shared.iter().map(|group| group.error_code.0)),
        [0, 69, 69]
    );
    assert_eq!(
        Vec::from_iter(consumers.iter().map(|group| group.error_code.0)),
        [69, 0, 69]
    );
    let expected = [message!(DescribedAssignmentTopic {
        topic_id: member.topic_id,
        topic_name: "jobs",
        partitions: [0]
    })];
    assert_eq!(shared[0].group_state, "Stable");
    assert_eq!(shared[0].members[0].assignment.topic_partitions, expected);
    let reader = consumers[1]
        .members
        .iter()
        .find(|member| member.member_id == MEMBER_ID)
        .unwrap();
    assert_eq!(reader.assignment.topic_partitions, expected);
    assert_eq!(
        (reader.member_type, reader.client_id.as_str()),
        (1, "corelog-tests")
    );
    for (kind, expected) in [
        ("Share", &["jobs share"][..]),
        ("consumer", &["readers consumer"]),
        ("classic", &[]),
    ] {
        let listed = member
            .call(&message!(ListGroupsRequest {
                types_filter: [WireString::from(kind)]
            }))
            .groups;
        assert_eq!(
            Vec::from_iter(
                listed
                    .iter()
                    .map(|group| format!("{} {}", group.group_id, group.protocol_type))
            ),
            expected
        );
    }
}

fn check_deletion(member: &mut Member) {
    let delete = |group: &str| {
        let topic = message!(DeleteShareOffsetsTopic { topic_name: "jobs" });
        message!(DeleteShareGroupOffsetsRequest {
            group_id: group,
            topics: [topic]
        })
    };
    assert_eq!(
        ["jobs", "readers", "unknown"].map(|group| member.call(&delete(group)).error_code.0),
        [68, 69, 69]
    );
    member.heartbeat(-1);
    for expected in [ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION] {
        assert_eq!(
            member.call(&delete("jobs")).responses[0].error_code,
            expected
        );
    }
    assert_eq!(member.position(), None);
}
