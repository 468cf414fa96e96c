//! What is refused of topics and settings, and how the refusal reads.

use corelog_tests::kafka::Connection;
use corelog_wire::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig, CreatableTopic,
    CreatableTopicConfig, CreatableTopicResult, CreateTopicsRequest, DescribeConfigsRequest,
    DescribeConfigsResource, DescribeConfigsResult, ErrorCode, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};

use super::Face;

const BROKER_RESOURCE: i8 = 4;

/// Makes a topic of one partition.
pub fn create(
    kafka: &mut Connection,
    name: &str,
    configs: &[(&str, &str)],
) -> CreatableTopicResult {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).into(),
        value: Some((*value).into()),
    };
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.into(),
            num_partitions: 1,
            replication_factor: 1,
            configs: configs.iter().map(config).collect(),
            ..CreatableTopic::default()
        }],
        ..CreateTopicsRequest::default()
    };
    kafka.ask(&request, 7).unwrap().topics.remove(0)
}

#[test]
#[ignore = "needs the built program: ./test --only kafka"]
fn names_of_topics_are_those_that_kafka_allows() {
    let mut face = Face::start();
    let longest = "a".repeat(249);
    for name in [longest.as_str(), "a.b", "A-9"] {
        let made = create(&mut face.kafka, name, &[]);
        assert_eq!(made.error_code, ErrorCode::NONE, "{name}");
    }
    let too_long = "a".repeat(250);
    for name in ["", ".", "..", "a b", "a/b", "é", &too_long, "a_b"] {
        let refused = create(&mut face.kafka, name, &[]);
        let code = ErrorCode::INVALID_TOPIC_EXCEPTION;
        assert_eq!(refused.error_code, code, "{name}");
        assert!(refused.error_message.is_some());
    }
    let again = create(&mut face.kafka, "a.b", &[]);
    assert_eq!(again.error_code, ErrorCode::TOPIC_ALREADY_EXISTS);
}

#[test]
#[ignore = "needs the built program: ./test --only kafka"]
fn a_refused_setting_names_the_value_and_what_is_allowed() {
    let mut face = Face::start();
    let wrong = [
        ("retention.ms", "soon", "from -1"),
        ("segment.bytes", "12", "2147483647"),
        ("cleanup.policy", "compact", "delete"),
        ("message.timestamp.type", "Never", "LogAppendTime"),
    ];
    for (name, value, allowed) in wrong {
        let refused = create(&mut face.kafka, "refused", &[(name, value)]);
        assert_eq!(refused.error_code, ErrorCode::INVALID_CONFIG, "{name}");
        let told = refused.error_message.unwrap().to_string();
        for part in [name, value, allowed] {
            assert!(told.contains(part), "{told}");
        }
    }
    let unknown = create(&mut face.kafka, "refused", &[("retention.s", "1")]);
    assert_eq!(unknown.error_code, ErrorCode::INVALID_CONFIG);
    let told = unknown.error_message.unwrap().to_string();
    assert!(
        told.contains("retention.s ") && told.contains("retention.ms"),
        "{told}"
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
    kafka.ask(&request, 4).unwrap().results.remove(0)
}

#[test]
#[ignore = "needs the built program: ./test --only kafka"]
fn settings_of_a_broker_are_described_and_not_altered() {
    let mut face = Face::start();
    let kafka = &mut face.kafka;
    let told = describe_broker(kafka, "1");
    assert_eq!(told.error_code, ErrorCode::NONE);
    let value = |name: &str| {
        let config = told.configs.iter().find(|it| it.name == name);
        config.unwrap_or_else(|| panic!("{name}")).value.clone()
    };
    assert_eq!(value("broker.id"), Some("1".into()));
    assert_eq!(value("auto.create.topics.enable"), Some("true".into()));
    assert_eq!(value("log.retention.ms"), Some("604800000".into()));
    assert!(value("log.dirs").is_some_and(|folder| folder.starts_with('/')));
    assert!(told.configs.iter().all(|config| config.read_only));
    assert_eq!(
        describe_broker(kafka, "7").error_code,
        ErrorCode::INVALID_REQUEST
    );

    let one = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: BROKER_RESOURCE,
            resource_name: "1".into(),
            configs: vec![IncrementalAlterableConfig {
                name: "log.retention.ms".into(),
                config_operation: 0,
                value: Some("1".into()),
            }],
        }],
        validate_only: false,
    };
    let all = AlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: BROKER_RESOURCE,
            resource_name: "1".into(),
            configs: vec![AlterableConfig {
                name: "log.retention.ms".into(),
                value: Some("1".into()),
            }],
        }],
        validate_only: false,
    };
    let refusals = [
        kafka.ask(&one, 1).unwrap().responses.remove(0),
        kafka.ask(&all, 2).unwrap().responses.remove(0),
    ];
    for refused in refusals {
        assert_eq!(refused.error_code, ErrorCode::INVALID_REQUEST);
        let told = refused.error_message.unwrap();
        assert!(told.contains("configuration file"), "{}", &*told);
    }
}
