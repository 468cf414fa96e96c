//! Tests for DescribeTopicPartitions, DescribeLogDirs and OffsetDelete.

use bytes::Bytes;
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{Generation, LeaderEpoch, Offset, PartitionId, PartitionIndex};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    DeleteOffsets, GroupDescription, GroupState, MemberDescription, PartitionDescription,
};
use corelog_engine::tenant::DEFAULT_TENANT;
use corelog_wire::consumer_protocol::encode_subscription;
use corelog_wire::{
    DescribableLogDirTopic, DescribeTopicPartitionsRequest, DescribeTopicPartitionsRequestTopic,
    DescribeTopicPartitionsResponse, ErrorCode, OffsetDeleteRequest, OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic, TopicPartitionsCursor,
};

use super::{Cluster, text};
use crate::kafka::logs::describe_log_dir;
use crate::kafka::offset_deletion::OffsetDeletePlan;
use crate::kafka::{Addressing, TopicKey, describe_partitions};

/// The topics of one page with their partition numbers, and the next cursor.
type Page = (Vec<(String, Vec<i32>)>, Option<(String, i32)>);

fn to_page(response: DescribeTopicPartitionsResponse) -> Page {
    let topics = response.topics.into_iter().map(|topic| {
        let partitions = topic
            .partitions
            .iter()
            .map(|partition| partition.partition_index);
        (topic.name.unwrap().to_string(), partitions.collect())
    });
    let next = response.next_cursor;
    let next = next.map(|next| (next.topic_name.to_string(), next.partition_index));
    (topics.collect(), next)
}

fn describe_page(
    cluster: &Cluster,
    request: &DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let catalog = cluster.catalog();
    let names = request.topics.iter().map(|topic| topic.name.clone());
    let mut keys: Vec<TopicKey> = names.map(TopicKey::Name).collect();
    keys.sort();
    if keys.is_empty() {
        keys.extend(catalog.topics().map(|topic| TopicKey::Id(topic.id)));
    }
    let mut page = describe_partitions::Page::new(request, Addressing::Brokers);
    for key in &keys {
        page.add(catalog, &ClusterView::default(), key);
    }
    page.finish()
}

#[test]
fn pagination_covers_all_partitions() {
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
    let mut describe = |next: Option<(String, i32)>| {
        request.cursor = next.map(|(name, partition_index)| TopicPartitionsCursor {
            topic_name: text(&name),
            partition_index,
        });
        to_page(describe_page(&cluster, &request))
    };
    let next = |name: &str, partition| Some((name.to_owned(), partition));
    let (first, cursor) = describe(None);
    assert_eq!(
        (first, &cursor),
        (vec![("a".into(), vec![0, 1])], &next("a", 2))
    );
    let (second, cursor) = describe(cursor);
    assert_eq!(second, [("a".into(), vec![2]), ("b".into(), vec![0])]);
    assert_eq!(cursor, next("c", 0));
    assert_eq!(describe(cursor), (vec![("c".into(), vec![0, 1])], None));
}

#[test]
fn unknown_or_invalid_topic_returns_per_topic_error() {
    let mut cluster = Cluster::new();
    cluster.create("a", 1);
    let describe = |names: &[&str]| {
        let topics = names.iter();
        let topics = topics.map(|name| DescribeTopicPartitionsRequestTopic { name: text(name) });
        let request = DescribeTopicPartitionsRequest {
            topics: topics.collect(),
            ..DescribeTopicPartitionsRequest::default()
        };
        let results = describe_page(&cluster, &request);
        let topics = results.topics.into_iter();
        let results: Vec<_> = topics
            .map(|topic| {
                (
                    topic.name.unwrap().to_string(),
                    topic.error_code,
                    topic.is_internal,
                )
            })
            .collect();
        results
    };
    let none = ErrorCode::NONE;
    assert_eq!(
        describe(&["a", "b", "*"]),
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
    assert_eq!(describe(&[]), all);
}

#[test]
fn describe_log_dirs_returns_only_requested_logs() {
    let mut cluster = Cluster::new();
    let topic = cluster.create("t", 3).topic;
    let logs = (0..3).map(|index| {
        let id = PartitionId {
            topic,
            partition: PartitionIndex(index),
        };
        let log = PartitionDescription {
            leader_epoch: LeaderEpoch(1),
            log_start_offset: Offset(0),
            high_watermark: Offset(9),
            log_end_offset: Offset(7),
            log_bytes: 100 + u64::from(index),
            remote: None,
            compaction: None,
            last_stable_offset: None,
            deleted_voids: 0,
            held: None,
        };
        (id, log)
    });
    let describe = |requested: Option<&[DescribableLogDirTopic]>| {
        let directory = describe_log_dir(
            "/data",
            cluster.catalog(),
            requested,
            logs.clone(),
            &[].into(),
        );
        let partitions = directory
            .topics
            .into_iter()
            .flat_map(|topic| topic.partitions);
        let results: Vec<_> = partitions
            .map(|partition| {
                (
                    partition.partition_index,
                    partition.partition_size,
                    partition.offset_lag,
                )
            })
            .collect();
        results
    };
    assert_eq!(describe(None), [(0, 100, 2), (1, 101, 2), (2, 102, 2)]);
    let filter = [("t", vec![2, 7]), ("u", vec![0]), ("t", vec![0])];
    let filter = filter.map(|(topic, partitions)| DescribableLogDirTopic {
        topic: text(topic),
        partitions,
    });
    assert_eq!(describe(Some(&filter)), [(0, 100, 2), (2, 102, 2)]);
    assert_eq!(describe(Some(&[])), []);
}

#[test]
fn offset_delete_rejects_subscribed_topics() {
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
        details: None,
        member_id: "m".into(),
        instance_id: None,
        client_id: String::new(),
        client_host: String::new(),
        metadata,
        assignment: Bytes::new(),
    };
    let group = |state, members: &[Bytes]| GroupDescription {
        group_type: Default::default(),
        assignment_epoch: None,
        standalone_idle_ms: None,
        state,
        generation: Generation(4),
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        members: members.iter().cloned().map(member).collect(),
    };
    let plan = |group: &GroupDescription| {
        let mut plan = OffsetDeletePlan::from_request(&request, cluster.catalog());
        plan.action(group).map(|action| (plan, action))
    };
    let subscribed = encode_subscription(["read"].into_iter()).unwrap();
    let (planned, DeleteOffsets(unread, generation)) =
        plan(&group(GroupState::Stable, &[subscribed])).unwrap();
    assert_eq!(generation, Some(Generation(4)));
    let unsubscribed = cluster.image.topic_named(DEFAULT_TENANT, "left").unwrap();
    assert_eq!((unread.len(), unread[0].topic), (1, unsubscribed.id));
    let removed = vec![(unread[0], Ok(()))];
    let results = planned.response(removed).topics.into_iter();
    let codes: Vec<ErrorCode> = results
        .map(|topic| topic.partitions[0].error_code)
        .collect();
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(
        codes,
        [
            ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC,
            ErrorCode::NONE,
            unknown
        ]
    );

    let rejection_for = |state, members: &[Bytes]| plan(&group(state, members)).unwrap_err();
    let malformed = Bytes::from_static(b"?");
    assert_eq!(
        rejection_for(GroupState::Stable, &[malformed]),
        Rejection::NonEmptyGroup
    );
    assert_eq!(
        rejection_for(GroupState::Dead, &[]),
        Rejection::GroupIdNotFound
    );
    let rebalancing = rejection_for(GroupState::PreparingRebalance, &[]);
    assert_eq!(rebalancing, Rejection::RebalanceInProgress);
    let (_, DeleteOffsets(partitions, generation)) = plan(&group(GroupState::Empty, &[])).unwrap();
    assert_eq!((generation, partitions.len()), (None, 2));
}
