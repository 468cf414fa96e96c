//! Admin requests that alter configs, add partitions and delete records.

use std::collections::BTreeMap;

use corelog_fixture::Broker;
use corelog_harness::kafka::Connection;
use corelog_harness::{http, message_api};
use corelog_steps::kafka::{TOPIC, admin_requests};
use corelog_wire::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig, CreatePartitionsAssignment,
    CreatePartitionsRequest, CreatePartitionsTopic, DeleteRecordsPartition, DeleteRecordsRequest,
    DeleteRecordsTopic, DescribeConfigsRequest, DescribeConfigsResource, ErrorCode,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};

use super::{Fixture, VirtualNodes};

const TOPIC_RESOURCE: i8 = 2;

/// The topic's config values, by name.
fn describe_configs(kafka: &mut Connection) -> BTreeMap<String, String> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: TOPIC.into(),
            configuration_keys: None,
        }],
        ..DescribeConfigsRequest::default()
    };
    let described = kafka.request(&request, 4).unwrap().results.remove(0);
    assert_eq!(described.error_code, ErrorCode::NONE);
    let configs = described.configs.into_iter();
    configs
        .map(|config| (config.name.to_string(), config.value.unwrap().to_string()))
        .collect()
}

/// Alters one topic config. Operation 0 is SET and 1 is DELETE.
fn alter_incrementally(
    kafka: &mut Connection,
    name: &str,
    config_operation: i8,
    value: Option<&str>,
) -> ErrorCode {
    let request = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: TOPIC.into(),
            configs: vec![IncrementalAlterableConfig {
                name: name.into(),
                config_operation,
                value: value.map(Into::into),
            }],
        }],
        ..IncrementalAlterConfigsRequest::default()
    };
    let mut response = kafka.request(&request, 1).unwrap();
    response.responses.remove(0).error_code
}

fn replace_configs(
    kafka: &mut Connection,
    name: &str,
    value: &str,
    validate_only: bool,
) -> ErrorCode {
    let request = AlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: TOPIC.into(),
            configs: vec![AlterableConfig {
                name: name.into(),
                value: Some(value.into()),
            }],
        }],
        validate_only,
    };
    let mut response = kafka.request(&request, 2).unwrap();
    response.responses.remove(0).error_code
}

#[test]
fn topic_configs_are_altered_incrementally_or_replaced() {
    let mut fixture = Fixture::start();
    let kafka = &mut fixture.kafka;
    let before = describe_configs(kafka);
    assert_eq!(
        alter_incrementally(kafka, "retention.ms", 0, Some("5000")),
        ErrorCode::NONE
    );
    assert_eq!(
        alter_incrementally(kafka, "segment.ms", 0, Some("7000")),
        ErrorCode::NONE
    );
    let both = describe_configs(kafka);
    assert_eq!(
        (&*both["retention.ms"], &*both["segment.ms"]),
        ("5000", "7000")
    );
    assert_eq!(
        alter_incrementally(kafka, "segment.ms", 1, None),
        ErrorCode::NONE
    );
    assert_eq!(describe_configs(kafka)["segment.ms"], before["segment.ms"]);

    // `validate_only` changes nothing. AlterConfigs resets omitted configs to their defaults.
    let validated = replace_configs(kafka, "segment.ms", "9000", true);
    assert_eq!(validated, ErrorCode::NONE);
    assert_eq!(describe_configs(kafka)["retention.ms"], "5000");
    let replaced = replace_configs(kafka, "segment.ms", "9000", false);
    assert_eq!(replaced, ErrorCode::NONE);
    let after = describe_configs(kafka);
    assert_eq!(after["segment.ms"], "9000");
    assert_eq!(after["retention.ms"], before["retention.ms"]);

    let invalid = [("no.such.setting", "1"), ("retention.ms", "soon")];
    for (name, value) in invalid {
        let error_code = alter_incrementally(kafka, name, 0, Some(value));
        assert_eq!(error_code, ErrorCode::INVALID_CONFIG, "{name}");
        assert_eq!(
            replace_configs(kafka, name, value, false),
            ErrorCode::INVALID_CONFIG
        );
    }
    assert_eq!(describe_configs(kafka), after);
}

#[test]
fn added_partitions_accept_records() {
    let mut fixture = Fixture::start();
    let mut grow = |count| {
        let request = CreatePartitionsRequest {
            topics: vec![CreatePartitionsTopic {
                name: TOPIC.into(),
                count,
                assignments: None,
            }],
            timeout_ms: 30_000,
            validate_only: false,
        };
        let mut response = fixture.kafka.request(&request, 3).unwrap();
        response.results.remove(0).error_code
    };
    assert_eq!(grow(3), ErrorCode::NONE);
    for count in [3, 2, 0, -1] {
        assert_eq!(grow(count), ErrorCode::INVALID_PARTITIONS, "{count}");
    }
    for partition in 0..3 {
        assert_eq!(fixture.publish_to(partition, 1), ErrorCode::NONE);
    }
    assert_eq!(
        fixture.publish_to(3, 1),
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    );
}

#[test]
fn new_partition_can_be_assigned_to_any_advertised_node() {
    let nodes = VirtualNodes::start();
    let mut http = http::Connection::open(&nodes.broker.http_address()).unwrap();
    message_api::create_topic(&mut http, TOPIC, 1).unwrap();
    for (node, count) in [(1, 2), (1_001, 3)] {
        let request = CreatePartitionsRequest {
            topics: vec![CreatePartitionsTopic {
                name: TOPIC.into(),
                count,
                assignments: Some(vec![CreatePartitionsAssignment {
                    broker_ids: vec![node],
                }]),
            }],
            timeout_ms: 30_000,
            validate_only: false,
        };
        let response = nodes.connect(nodes.ports[0]).request(&request, 3).unwrap();
        assert_eq!(
            response.results[0].error_code,
            ErrorCode::NONE,
            "{response:?}"
        );
    }
}

#[test]
fn admin_requests_behave_as_in_kafka() {
    let broker = Broker::start();
    admin_requests::check(&broker.kafka_address());
}

#[test]
fn only_the_last_deletion_of_a_partition_applies_and_has_a_result() {
    let mut fixture = Fixture::start();
    fixture.publish(10);
    for (offsets, expected) in [
        ([7, -5], (ErrorCode::OFFSET_OUT_OF_RANGE, -1)),
        ([7, 3], (ErrorCode::NONE, 3)),
    ] {
        let topics = offsets.map(|offset| DeleteRecordsTopic {
            name: TOPIC.into(),
            partitions: vec![DeleteRecordsPartition {
                partition_index: 0,
                offset,
            }],
        });
        let request = DeleteRecordsRequest {
            topics: topics.into(),
            timeout_ms: 30_000,
        };
        let response = fixture.kafka.request(&request, 2).unwrap();
        let results = response.topics.iter().flat_map(|topic| &topic.partitions);
        let results = results.map(|result| (result.error_code, result.low_watermark));
        assert_eq!(Vec::from_iter(results), [expected]);
    }
}
