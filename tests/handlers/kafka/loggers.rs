//! Broker loggers (KIP-412).

use corelog_harness::kafka::Connection;
use corelog_wire::{
    DescribeConfigsRequest, DescribeConfigsResource, ErrorCode, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};

use super::Fixture;

const BROKER: i8 = 4;
const LOGGERS: i8 = 8;

/// The value and the source of a setting of broker 1.
fn describe(kafka: &mut Connection, resource_type: i8, name: &str) -> (String, i8) {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type,
            resource_name: "1".into(),
            configuration_keys: Some(vec![name.into()]),
        }],
        ..Default::default()
    };
    let config = &kafka.request(&request, 4).unwrap().results[0].configs[0];
    (
        config.value.as_deref().unwrap().into(),
        config.config_source,
    )
}

fn alter(kafka: &mut Connection, broker: &str, logger: &str, level: Option<&str>) -> ErrorCode {
    let request = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: LOGGERS,
            resource_name: broker.into(),
            configs: vec![IncrementalAlterableConfig {
                name: logger.into(),
                config_operation: level.is_none().into(),
                value: level.map(Into::into),
            }],
        }],
        ..IncrementalAlterConfigsRequest::default()
    };
    kafka.request(&request, 1).unwrap().responses[0].error_code
}

#[test]
fn loggers_change_the_log_level_of_their_broker() {
    let kafka = &mut Fixture::start().kafka;
    let initial = describe(kafka, BROKER, "log_level");
    assert_eq!(describe(kafka, LOGGERS, "root"), ("INFO".into(), 6));
    for (broker, logger, level, expected) in [
        ("1", "corelog", Some("DEBUG"), ErrorCode::NONE),
        ("1", "root", Some("WARN"), ErrorCode::NONE),
        ("1", "root", Some("LOUD"), ErrorCode::INVALID_CONFIG),
        ("1", "kafka.server", Some("INFO"), ErrorCode::INVALID_CONFIG),
        ("1", "root", None, ErrorCode::INVALID_REQUEST),
        ("2", "root", Some("INFO"), ErrorCode::INVALID_REQUEST),
    ] {
        assert_eq!(alter(kafka, broker, logger, level), expected, "{logger}");
    }
    assert_eq!(describe(kafka, BROKER, "log_level").0, "warn,corelog=debug");
    assert_eq!(describe(kafka, LOGGERS, "corelog_shard").0, "DEBUG");
    assert_eq!(describe(kafka, LOGGERS, "openraft").0, "OFF");

    assert_eq!(alter(kafka, "1", "corelog", None), ErrorCode::NONE);
    assert_eq!(alter(kafka, "1", "root", Some("INFO")), ErrorCode::NONE);
    assert_eq!(describe(kafka, BROKER, "log_level"), initial);
}

#[test]
fn simultaneous_changes_of_different_loggers_all_take_effect() {
    let broker = corelog_fixture::Broker::start();
    let mut clients =
        ["root", "corelog", "corelog_shard"].map(|logger| (logger, broker.kafka().unwrap()));
    for level in ["WARN", "ERROR"].repeat(5) {
        std::thread::scope(|scope| {
            for (logger, kafka) in &mut clients {
                scope.spawn(move || {
                    assert_eq!(alter(kafka, "1", logger, Some(level)), ErrorCode::NONE)
                });
            }
        });
        for (logger, kafka) in &mut clients {
            assert_eq!(describe(kafka, LOGGERS, logger).0, level, "{logger}");
        }
    }
}
