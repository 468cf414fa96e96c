//! Validation of topic names and configs, and the resulting error messages.

use corelog_engine::metadata::{OBJECTS_TOPIC, OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use corelog_harness::kafka::Connection;
use corelog_node::ClusterSetting;
use corelog_steps::kafka::create_topic;
use corelog_wire::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig, DescribeConfigsRequest,
    DescribeConfigsResource, DescribeConfigsResult, ErrorCode, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};

use super::Fixture;

const BROKER_RESOURCE: i8 = 4;

#[test]
fn topic_names_follow_kafka_rules() {
    let mut fixture = Fixture::start();
    let longest = "a".repeat(249);
    for name in [longest.as_str(), "a.b", "A-9", "__debezium-heartbeat.a"] {
        let created = create_topic(&mut fixture.kafka, name, &[]);
        assert_eq!(created.error_code, ErrorCode::NONE, "{name}");
    }
    let too_long = "a".repeat(250);
    let invalid = ["", ".", "..", "a b", "a/b", "é", &too_long, "a_b"];
    let reserved = [OFFSETS_TOPIC, OBJECTS_TOPIC, TRANSACTIONS_TOPIC];
    let colliding = ["._transaction.state", "__corelog.objects"];
    for name in invalid.into_iter().chain(reserved).chain(colliding) {
        let rejected = create_topic(&mut fixture.kafka, name, &[]);
        let code = ErrorCode::INVALID_TOPIC_EXCEPTION;
        assert_eq!(rejected.error_code, code, "{name}");
        let message = rejected.error_message.unwrap();
        let is_reserved = message.as_str().contains("is reserved");
        assert_eq!(is_reserved, !invalid.contains(&name), "{message}");
    }
    let duplicate = create_topic(&mut fixture.kafka, "a.b", &[]);
    assert_eq!(duplicate.error_code, ErrorCode::TOPIC_ALREADY_EXISTS);
}

#[test]
fn invalid_config_error_includes_value_and_allowed_range() {
    let mut fixture = Fixture::start();
    let invalid = [
        ("retention.ms", "soon", "from -1"),
        ("segment.bytes", "12", "2147483647"),
        ("cleanup.policy", "shrink", "delete"),
        ("message.timestamp.type", "Never", "LogAppendTime"),
    ];
    for (name, value, allowed) in invalid {
        let rejected = create_topic(&mut fixture.kafka, "rejected", &[(name, value)]);
        assert_eq!(rejected.error_code, ErrorCode::INVALID_CONFIG, "{name}");
        let message = rejected.error_message.unwrap().to_string();
        for part in [name, value, allowed] {
            assert!(message.contains(part), "{message}");
        }
    }
    let unknown = create_topic(&mut fixture.kafka, "rejected", &[("retention.s", "1")]);
    assert_eq!(unknown.error_code, ErrorCode::INVALID_CONFIG);
    let message = unknown.error_message.unwrap().to_string();
    assert!(
        message.contains("retention.s ") && message.contains("retention.ms"),
        "{message}"
    );
}

fn describe_broker(kafka: &mut Connection, name: &str) -> DescribeConfigsResult {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: BROKER_RESOURCE,
            resource_name: name.into(),
            configuration_keys: None,
        }],
        ..DescribeConfigsRequest::default()
    };
    kafka.request(&request, 4).unwrap().results.remove(0)
}

#[test]
fn startup_settings_of_a_broker_are_read_only() {
    let mut fixture = Fixture::start();
    let kafka = &mut fixture.kafka;
    let reported = describe_broker(kafka, "1");
    assert_eq!(reported.error_code, ErrorCode::NONE);
    let value = |name: &str| {
        let config = reported.configs.iter().find(|config| config.name == name);
        config.unwrap_or_else(|| panic!("{name}")).value.clone()
    };
    assert_eq!(value("broker.id"), Some("1".into()));
    assert_eq!(value("node.id"), Some("1".into()));
    assert_eq!(value("offsets.retention.minutes"), Some("10080".into()));
    assert_eq!(value("auto.create.topics.enable"), Some("false".into()));
    assert_eq!(value("log.retention.ms"), Some("86400000".into()));
    assert!(value("log.dirs").is_some_and(|directory| directory.starts_with('/')));
    for config in &reported.configs {
        assert_eq!(
            config.read_only,
            ClusterSetting::find(&config.name).is_err()
        );
    }
    assert_eq!(
        describe_broker(kafka, "7").error_code,
        ErrorCode::INVALID_REQUEST
    );

    let incremental = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: BROKER_RESOURCE,
            resource_name: "1".into(),
            configs: vec![IncrementalAlterableConfig {
                name: "log.dirs".into(),
                config_operation: 0,
                value: Some("1".into()),
            }],
        }],
        ..IncrementalAlterConfigsRequest::default()
    };
    let replacement = AlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: BROKER_RESOURCE,
            resource_name: "1".into(),
            configs: vec![AlterableConfig {
                name: "log.dirs".into(),
                value: Some("1".into()),
            }],
        }],
        validate_only: false,
    };
    let rejections = [
        kafka.request(&incremental, 1).unwrap().responses.remove(0),
        kafka.request(&replacement, 2).unwrap().responses.remove(0),
    ];
    for rejected in rejections {
        assert_eq!(rejected.error_code, ErrorCode::INVALID_CONFIG);
        let reported = rejected.error_message.unwrap();
        assert!(reported.contains("configuration file"), "{}", &*reported);
    }
}
