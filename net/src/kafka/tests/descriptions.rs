//! What descriptions of topics, logs and groups say, and what is asked for them.

use bytes::Bytes;
use corelog_engine::health::ClusterView;
use corelog_engine::identity::{Generation, LeaderEpoch, Offset, PartitionId, PartitionIndex};
use corelog_engine::metadata::DEFAULT_TENANT;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    GroupAction, GroupDescription, GroupResponse, GroupState, MemberDescription,
    PartitionDescription,
};
use corelog_wire::{
    DescribableLogDirTopic, DescribeTopicPartitionsRequest, DescribeTopicPartitionsRequestTopic,
    DescribeTopicPartitionsResponse, ErrorCode, OffsetDeleteRequest, OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic, TopicPartitionsCursor,
};

use super::{Cluster, text};
use crate::http::consumer_protocol::encode_subscription;
use crate::kafka::logs::log_folder;
use crate::kafka::offset_deletion::DeletionPlan;
use crate::kafka::{Addressing, topic_parts};

/// Topics with how many partitions of each, and where to go on.
type Part = (Vec<(String, Vec<i32>)>, Option<(String, i32)>);

fn part(told: DescribeTopicPartitionsResponse) -> Part {
    let topics = told.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|one| one.partition_index);
        (topic.name.unwrap().to_string(), partitions.collect())
    });
    let next = told.next_cursor;
    let next = next.map(|next| (next.topic_name.to_string(), next.partition_index));
    (topics.collect(), next)
}

#[test]
fn topics_come_part_by_part_and_whole_in_the_end() {
    let mut cluster = Cluster::new();
    for (name, partitions) in [("a", 3), ("b", 1), ("c", 2)] {
        cluster.create(name, partitions);
    }
    let mut request = DescribeTopicPartitionsRequest {
        topics: ["c", "a", "b"]
            .map(|name| DescribeTopicPartitionsRequestTopic { name: text(name) })
            .to_vec(),
        response_partition_limit: 2,
        cursor: None,
    };
    let mut ask = |next: Option<(String, i32)>| {
        request.cursor = next.map(|(name, partition_index)| TopicPartitionsCursor {
            topic_name: text(&name),
            partition_index,
        });
        let image = &cluster.image;
        let readable = |_: &str| Ok(());
        let nodes = Addressing::Brokers;
        part(topic_parts::describe(
            image,
            &ClusterView::default(),
            nodes,
            DEFAULT_TENANT,
            &request,
            readable,
        ))
    };
    let next = |name: &str, partition| Some((name.to_owned(), partition));
    let (first, goes_on) = ask(None);
    assert_eq!(
        (first, &goes_on),
        (vec![("a".into(), vec![0, 1])], &next("a", 2))
    );
    let (second, goes_on) = ask(goes_on);
    assert_eq!(second, [("a".into(), vec![2]), ("b".into(), vec![0])]);
    assert_eq!(goes_on, next("c", 0));
    assert_eq!(ask(goes_on), (vec![("c".into(), vec![0, 1])], None));
}

#[test]
fn an_unknown_topic_is_told_where_it_was_asked_for() {
    let mut cluster = Cluster::new();
    cluster.create("a", 1);
    let ask = |names: &[&str]| {
        let topics = names.iter();
        let topics = topics.map(|name| DescribeTopicPartitionsRequestTopic { name: text(name) });
        let request = DescribeTopicPartitionsRequest {
            topics: topics.collect(),
            ..DescribeTopicPartitionsRequest::default()
        };
        let nodes = Addressing::Brokers;
        let told = topic_parts::describe(
            &cluster.image,
            &ClusterView::default(),
            nodes,
            DEFAULT_TENANT,
            &request,
            |_| Ok(()),
        );
        let topics = told.topics.into_iter();
        let told: Vec<_> = topics
            .map(|it| (it.name.unwrap().to_string(), it.error_code, it.is_internal))
            .collect();
        told
    };
    let none = ErrorCode::NONE;
    assert_eq!(
        ask(&["a", "b", "*"]),
        [
            ("*".into(), ErrorCode::INVALID_TOPIC_EXCEPTION, false),
            ("a".into(), none, false),
            ("b".into(), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, false),
        ]
    );
    let all = [
        ("__consumer_offsets".into(), none, true),
        ("a".into(), none, false),
    ];
    assert_eq!(ask(&[]), all);
}

#[test]
fn only_logs_that_are_asked_for_are_described() {
    let mut cluster = Cluster::new();
    let topic = cluster.create("t", 3).topic;
    let logs = (0..3).map(|index| {
        let id = PartitionId {
            topic,
            partition: PartitionIndex(index),
        };
        let log = PartitionDescription {
            leader_epoch: LeaderEpoch(1),
            log_start: Offset(0),
            watermark: Offset(9),
            log_end: Offset(7),
            log_bytes: 100 + u64::from(index),
        };
        (id, log)
    });
    let ask = |asked: Option<&[DescribableLogDirTopic]>| {
        let folder = log_folder("/data", &cluster.image, DEFAULT_TENANT, asked, logs.clone());
        let partitions = folder.topics.into_iter().flat_map(|it| it.partitions);
        let told: Vec<_> = partitions
            .map(|it| (it.partition_index, it.partition_size, it.offset_lag))
            .collect();
        told
    };
    assert_eq!(ask(None), [(0, 100, 2), (1, 101, 2), (2, 102, 2)]);
    let some = [("t", vec![2, 7]), ("u", vec![0]), ("t", vec![0])];
    let some = some.map(|(topic, partitions)| DescribableLogDirTopic {
        topic: text(topic),
        partitions,
    });
    assert_eq!(ask(Some(&some)), [(0, 100, 2), (2, 102, 2)]);
    assert_eq!(ask(Some(&[])), []);
}

#[test]
fn offsets_that_members_go_by_are_not_removed() {
    let mut cluster = Cluster::new();
    for name in ["read", "left"] {
        cluster.create(name, 1);
    }
    let topics = ["read", "left", "unknown"].map(|name| OffsetDeleteRequestTopic {
        name: text(name),
        partitions: vec![OffsetDeleteRequestPartition { partition_index: 0 }],
    });
    let request = OffsetDeleteRequest {
        group_id: text("g"),
        topics: topics.to_vec(),
    };
    let member = |metadata| MemberDescription {
        member_id: "m".into(),
        instance_id: None,
        client_id: String::new(),
        client_host: String::new(),
        metadata,
        assignment: Bytes::new(),
    };
    let group = |state, members: &[Bytes]| GroupDescription {
        state,
        generation: Generation(4),
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        members: members.iter().cloned().map(member).collect(),
    };
    let plan = |group: &GroupDescription| {
        let (image, tenant) = (&cluster.image, DEFAULT_TENANT);
        let mut plan = DeletionPlan::read(&request, image, tenant, |_| Ok(()));
        plan.action(group, image, tenant)
            .map(|action| (plan, action))
    };
    let subscribed = encode_subscription(["read"].into_iter());
    let (planned, action) = plan(&group(GroupState::Stable, &[subscribed])).unwrap();
    let GroupAction::DeleteUnreadOffsets(Generation(4), unread) = action else {
        panic!("{action:?}")
    };
    let left = cluster.image.topic_named(DEFAULT_TENANT, "left").unwrap();
    assert_eq!((unread.len(), unread[0].topic), (1, left.id));
    let removed = Ok(GroupResponse::OffsetsDeleted(vec![(unread[0], Ok(()))]));
    let told = planned.response(&removed).topics.into_iter();
    let codes: Vec<ErrorCode> = told.map(|it| it.partitions[0].error_code).collect();
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(
        codes,
        [
            ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC,
            ErrorCode::NONE,
            unknown
        ]
    );

    let refused = |state, members: &[Bytes]| plan(&group(state, members)).unwrap_err();
    let strange = Bytes::from_static(b"?");
    assert_eq!(
        refused(GroupState::Stable, &[strange]),
        Rejection::NonEmptyGroup
    );
    assert_eq!(refused(GroupState::Dead, &[]), Rejection::GroupIdNotFound);
    let rebalancing = refused(GroupState::PreparingRebalance, &[]);
    assert_eq!(rebalancing, Rejection::RebalanceInProgress);
    let (_, action) = plan(&group(GroupState::Empty, &[])).unwrap();
    assert!(matches!(action, GroupAction::DeleteOffsets(all) if all.len() == 2));
}
