use corelog_engine::catalog::{Catalog, TopicRef, resolve_partition};
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{LeaderEpoch, Offset, Producer, ProducerEpoch, ProducerId};
use corelog_engine::metadata::OffsetQuery;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{EpochEnd, FoundOffset};
use corelog_engine::tenant::DEFAULT_TENANT;
use corelog_wire::{
    CreatableTopic, DescribeConfigsResource, ErrorCode, InitProducerIdRequest,
    ListOffsetsPartition, OffsetForLeaderPartition, Uuid,
};

use super::{Cluster, text};
use crate::kafka::cluster::{metadata_brokers, metadata_topic};
use crate::kafka::configs::{DescribeConfigsOptions, RESOURCE_TOPIC, topic_configs};
use crate::kafka::offsets::{
    OffsetSpec, epoch_end_request, epoch_end_result, list_offsets_result, previous_producer,
};
use crate::kafka::topics::{create_result, topic_request};
use crate::kafka::{Addressing, TopicKey, reject_duplicates};

#[test]
fn metadata_leaders_appear_in_broker_list() {
    let mut cluster = Cluster::new();
    cluster.create("t", 3);
    let brokers = metadata_brokers(cluster.catalog().placement(), Addressing::Brokers);
    let topic = metadata_topic(
        cluster.catalog(),
        &ClusterView::default(),
        Addressing::Brokers,
        cluster.image.topic_named(DEFAULT_TENANT, "t").unwrap(),
        false,
    );
    assert_eq!(topic.partitions.len(), 3);
    for (partition, index) in topic.partitions.iter().zip(0..) {
        assert_eq!(partition.partition_index, index);
        assert!(
            brokers
                .iter()
                .any(|broker| broker.node_id == partition.leader_id)
        );
        assert_eq!(
            (&partition.replica_nodes, &partition.isr_nodes),
            (&vec![3], &vec![3])
        );
    }
    let internal = metadata_topic(
        cluster.catalog(),
        &ClusterView::default(),
        Addressing::Brokers,
        cluster.image.offsets_topic().unwrap(),
        false,
    );
    assert!(internal.is_internal && !topic.is_internal);
}

#[test]
fn topic_key_resolves_until_topic_is_deleted() {
    let mut cluster = Cluster::new();
    let id = cluster.create("t", 1).topic;
    let by_id = TopicKey::new(&text(""), Uuid(*id.bytes()), true);
    let by_name = TopicKey::new(&text("t"), Uuid::ZERO, false);
    let topic = cluster.catalog().topic(&by_id).unwrap();
    assert_eq!(
        resolve_partition(topic, 1),
        Err(Rejection::UnknownTopicOrPartition)
    );
    assert_eq!(
        resolve_partition(topic, -1),
        Err(Rejection::UnknownTopicOrPartition)
    );
    assert!(cluster.catalog().topic(&by_name).is_ok());
    let other = Catalog::new(&cluster.image, "another tenant", &|_, _| Ok(()));
    assert_eq!(other.topic(&by_id).unwrap_err(), Rejection::UnknownTopicId);
    let denied = Rejection::TopicAuthorizationFailed;
    let deny = |_, _: &str| Err(denied);
    let forbidden = Catalog::new(&cluster.image, DEFAULT_TENANT, &deny);
    assert_eq!(forbidden.topics().count(), 0);
    for topic in [TopicRef::Id(id), "t".into(), "missing".into()] {
        assert_eq!(forbidden.topic(topic).unwrap_err(), denied);
    }
    cluster.delete(id);
    assert_eq!(
        cluster.catalog().topic(&by_id).unwrap_err(),
        Rejection::UnknownTopicId
    );
    assert_eq!(
        cluster.catalog().topic(&by_name).unwrap_err(),
        Rejection::UnknownTopicOrPartition
    );
}

#[test]
fn create_result_includes_settings() {
    let mut cluster = Cluster::new();
    let plan = cluster.create("t", 2);
    let result = create_result(text("t"), &plan, false);
    assert_eq!((result.num_partitions, result.replication_factor), (2, 1));
    assert_eq!(result.topic_id, Uuid(*plan.topic.bytes()));
    let retention = result
        .configs
        .iter()
        .find(|config| config.name == "retention.ms")
        .unwrap();
    assert_eq!(
        (retention.value.clone(), retention.config_source),
        (Some(text("5")), 1)
    );
    assert!(
        result
            .configs
            .iter()
            .any(|config| config.config_source == 5)
    );
    assert!(create_result(text("t"), &plan, true).topic_id.is_zero());
}

#[test]
fn duplicate_topic_name_yields_one_error() {
    let topic = |name| CreatableTopic {
        name: text(name),
        num_partitions: -1,
        replication_factor: -1,
        ..CreatableTopic::default()
    };
    let topics = [topic("a"), topic("b"), topic("a"), topic("a")];
    let entries = reject_duplicates(&topics, |topic| &topic.name);
    let entries: Vec<_> = entries
        .iter()
        .map(|(topic, result)| (&*topic.name, result.is_ok()))
        .collect();
    assert_eq!(entries, [("a", false), ("b", true)]);
    let request = topic_request(&topic("a"), Addressing::Brokers, true);
    assert!(request.validate_only && request.partitions == -1);
}

#[test]
fn describe_configs_returns_only_requested_keys() {
    let mut cluster = Cluster::new();
    cluster.create("t", 1);
    let topic = cluster.image.topic_named(DEFAULT_TENANT, "t").unwrap();
    let mut resource = DescribeConfigsResource {
        resource_type: RESOURCE_TOPIC,
        resource_name: text("t"),
        configuration_keys: None,
    };
    let all = topic_configs(&resource, topic, DescribeConfigsOptions::default());
    assert!(
        all.configs.len() > 5
            && all
                .configs
                .iter()
                .all(|config| config.documentation.is_none() && config.synonyms.is_empty())
    );
    resource.configuration_keys = Some(vec![text("retention.ms"), text("no.such.key")]);
    let some = topic_configs(
        &resource,
        topic,
        DescribeConfigsOptions {
            synonyms: true,
            documentation: true,
        },
    );
    let [only] = <[_; 1]>::try_from(some.configs).unwrap();
    assert_eq!(
        (only.value, only.config_source, only.config_type),
        (Some(text("5")), 1, 5)
    );
    assert!(only.documentation.is_some() && only.synonyms.len() == 1);
}

#[test]
fn negative_timestamps_are_sentinels_or_rejected() {
    let spec = |timestamp| {
        OffsetSpec::from_request(&ListOffsetsPartition {
            timestamp,
            ..ListOffsetsPartition::default()
        })
    };
    assert_eq!(spec(-1), Ok(OffsetSpec::Query(OffsetQuery::Latest)));
    assert_eq!(spec(-2), Ok(OffsetSpec::Query(OffsetQuery::Earliest)));
    assert_eq!(spec(-3), Ok(OffsetSpec::Query(OffsetQuery::MaxTimestamp)));
    assert_eq!(spec(-4), Ok(OffsetSpec::Query(OffsetQuery::EarliestLocal)));
    assert_eq!(spec(-5), Ok(OffsetSpec::Query(OffsetQuery::LatestTiered)));
    assert_eq!(spec(-6), Ok(OffsetSpec::PendingUpload));
    assert_eq!(spec(7), Ok(OffsetSpec::Query(OffsetQuery::AtOrAfterMs(7))));
    assert_eq!(spec(-99), Err(Rejection::UnsupportedVersion));
}

#[test]
fn missing_offset_is_minus_one_without_error() {
    let none = FoundOffset {
        offset: None,
        timestamp_ms: None,
        leader_epoch: Some(LeaderEpoch(3)),
    };
    let response = list_offsets_result(1, Ok(Some(none)));
    assert_eq!(
        (
            response.offset,
            response.timestamp,
            response.leader_epoch,
            response.error_code
        ),
        (-1, -1, -1, ErrorCode::NONE)
    );
    let some = FoundOffset {
        offset: Some(Offset(9)),
        timestamp_ms: Some(8),
        leader_epoch: Some(LeaderEpoch(3)),
    };
    let response = list_offsets_result(1, Ok(Some(some)));
    assert_eq!(
        (response.offset, response.timestamp, response.leader_epoch),
        (9, 8, 3)
    );
}

#[test]
fn unknown_epoch_end_is_minus_one_without_error() {
    let end = |outcome| {
        let response = epoch_end_result(4, outcome);
        assert_eq!(response.partition, 4);
        (
            response.leader_epoch,
            response.end_offset,
            response.error_code,
        )
    };
    assert_eq!(end(Ok(None)), (-1, -1, ErrorCode::NONE));
    let known = EpochEnd {
        epoch: LeaderEpoch(3),
        end: Offset(9),
    };
    assert_eq!(end(Ok(Some(known))), (3, 9, ErrorCode::NONE));
    assert_eq!(
        end(Err(Rejection::FencedLeaderEpoch)),
        (-1, -1, ErrorCode::FENCED_LEADER_EPOCH)
    );
    assert_eq!(
        end(Err(Rejection::UnknownLeaderEpoch)).2,
        ErrorCode::UNKNOWN_LEADER_EPOCH
    );
}

#[test]
fn negative_leader_epoch_is_rejected() {
    let mut cluster = Cluster::new();
    cluster.create("t", 1);
    let topic = cluster.image.topic_named(DEFAULT_TENANT, "t").unwrap();
    let id = resolve_partition(topic, 0).unwrap();
    let mut partition = OffsetForLeaderPartition {
        leader_epoch: -1,
        ..OffsetForLeaderPartition::default()
    };
    assert_eq!(
        epoch_end_request(id, &partition).err(),
        Some(Rejection::InvalidRequest)
    );
    partition.leader_epoch = 2;
    let request = epoch_end_request(id, &partition).unwrap();
    assert_eq!(
        (request.epoch, request.leader_epoch),
        (LeaderEpoch(2), None)
    );
}

#[test]
fn producer_id_and_epoch_must_be_given_together() {
    let request = |producer_id, producer_epoch| InitProducerIdRequest {
        transactional_id: Some("payments".into()),
        producer_id,
        producer_epoch,
        ..InitProducerIdRequest::default()
    };
    assert_eq!(previous_producer(&request(-1, -1)), Ok(None));
    let known = Producer {
        id: ProducerId(4),
        epoch: ProducerEpoch(2),
    };
    assert_eq!(previous_producer(&request(4, 2)), Ok(Some(known)));
    assert_eq!(
        previous_producer(&request(4, -1)),
        Err(Rejection::InvalidRequest)
    );
}
