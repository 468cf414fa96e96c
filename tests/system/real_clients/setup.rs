//! Creates topics and configures groups through the Kafka API, for tests that also run on Apache Kafka.

use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_steps::message;
use corelog_wire::{
    CreatableTopic, CreateTopicsRequest, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, WireString,
};

use crate::native_client::kafka::Kafka;

/// Starts Apache Kafka with limits that allow short leases and heartbeat intervals.
pub fn start_kafka() -> Option<Kafka> {
    let settings = [
        "offsets.topic.num.partitions=1",
        "share.coordinator.state.topic.num.partitions=1",
        "group.share.min.record.lock.duration.ms=1000",
        "group.share.min.heartbeat.interval.ms=500",
        "group.consumer.min.heartbeat.interval.ms=500",
    ];
    Kafka::start_with(&settings.map(|setting| format!("--set {setting}")).join(" "))
}

fn connect(brokers: &str) -> Connection {
    Connection::open(brokers.split(',').next().unwrap()).unwrap()
}

pub fn configure_group(brokers: &str, group: &str, settings: &[(&str, &str)]) {
    let configs = settings.iter().map(|&(name, value)| {
        message!(IncrementalAlterableConfig {
            name: name,
            value: WireString::from(value)
        })
    });
    let resource = message!(IncrementalAlterConfigsResource {
        resource_type: 32_i8,
        resource_name: group,
        configs: Vec::from_iter(configs)
    });
    let response = connect(brokers)
        .request(
            &message!(IncrementalAlterConfigsRequest {
                resources: [resource]
            }),
            1,
        )
        .unwrap();
    assert!(response.responses[0].error_code.is_none(), "{response:?}");
}

pub fn create_topic(brokers: &str, name: &str, partitions: i32) {
    let topic = message!(CreatableTopic {
        name: name,
        num_partitions: partitions,
        replication_factor: -1_i16
    });
    let request = message!(CreateTopicsRequest {
        topics: [topic],
        timeout_ms: 20_000
    });
    wait::until("the topic is created", || {
        connect(brokers).request(&request, 7).unwrap().topics[0]
            .error_code
            .is_none()
    });
}
