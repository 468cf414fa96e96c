//! Requests that involve the brokers of three zones, while none of them fails.

use std::collections::BTreeMap;
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_fixture::{Broker, Cluster};
use corelog_harness::kafka::Connection;
use corelog_harness::zones::records::batch;
use corelog_harness::zones::{leader, leader_in};
use corelog_harness::{http, wait};
use corelog_steps::deployment::Deployment;
use corelog_steps::message;
use corelog_wire::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig, CreatableTopic,
    CreateTopicsRequest, ErrorCode, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use serde_json::{Value, json};

use crate::delivery::Fixture;

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 6;

fn start_cluster() -> Cluster {
    let fixture = Fixture::zones();
    fixture.create_topic(TOPIC, PARTITIONS as usize, json!({}));
    fixture.cluster.wait_fully_replicated();
    fixture.cluster
}

/// Retries on retriable errors, as a client would. A new leader returns them until it has
/// established the high watermark.
fn with_retries<T>(send: impl Fn() -> T, error_code: impl Fn(&T) -> ErrorCode) -> T {
    wait::for_value("a response is final", || {
        Some(send()).filter(|response| !error_code(response).is_retriable())
    })
}

/// Clients publish right after creating a topic, so its newly assigned leaders must not reject
/// them.
#[test]
fn topic_accepts_publishes_immediately_after_creation() {
    let zones = Cluster::start_zones();
    let addresses = zones.addresses();
    let open = |address: &String| (address.clone(), Connection::open(address).unwrap());
    let mut connections: BTreeMap<String, Connection> = addresses.iter().map(open).collect();
    let connection = connections.values_mut().next().unwrap();
    let producer = wait::for_value("the producer has an id", || connection.init_producer().ok());
    for round in 0..10 {
        let topic = format!("{TOPIC}-{round}");
        let creatable = message!(CreatableTopic {
            name: topic.as_str(),
            num_partitions: PARTITIONS,
            replication_factor: 3_i16
        });
        let request = message!(CreateTopicsRequest {
            topics: [creatable],
            timeout_ms: 30_000
        });
        let created = zones.brokers[0].kafka().unwrap().request(&request, 5);
        assert_eq!(created.unwrap().topics[0].error_code, ErrorCode::NONE);
        for partition in 0..PARTITIONS {
            let metadata = zones.brokers[0].kafka().unwrap().metadata().unwrap();
            let leader = leader_in(&metadata, &topic, partition).unwrap();
            let connection = connections.get_mut(&leader).unwrap();
            let response = connection.produce(&topic, partition, batch(producer, 0));
            assert_eq!(response.unwrap().error_code, ErrorCode::NONE, "{topic}");
        }
    }
}

#[test]
fn any_broker_serves_any_partition_over_http() {
    let zones = Cluster::start_zones();
    // No wait is needed after creating the topic, because the first request waits for leaders.
    let post = |broker: &Broker, path: &str, body: Value| -> Value {
        let mut connection = http::Connection::open(&broker.http_address()).unwrap();
        let body = serde_json::to_vec(&body).unwrap();
        let response = connection.request("POST", path, &body).unwrap();
        let parsed = serde_json::from_slice(&response.body).unwrap_or_default();
        assert!((200..300).contains(&response.status), "{path}: {parsed}");
        parsed
    };
    let [first, second, third] = &zones.brokers[..] else {
        panic!("expected three brokers")
    };
    post(
        first,
        "/v1/topics",
        json!({"name": TOPIC, "partitions": PARTITIONS}),
    );
    for broker in &zones.brokers {
        let messages: Vec<Value> = (0..20)
            .map(|key| json!({"message_key": format!("key {key}"), "payload": "text"}))
            .collect();
        let path = format!("/v1/topics/{TOPIC}/messages:publish");
        let response = post(broker, &path, json!({ "messages": messages }));
        assert_eq!(response["failed"], json!(0), "{response}");
        assert_eq!(response["durability"], json!("two-zones"));
    }
    let fetch = json!({"topic": TOPIC, "max_messages": 100, "max_wait_ms": 1000});
    let mut offsets = Value::Null;
    for broker in &zones.brokers {
        let response = post(broker, "/v1/groups/billing/messages:fetch", fetch.clone());
        assert_eq!(response["messages"].as_array().unwrap().len(), 60);
        offsets = response["next_offsets"].clone();
    }
    post(
        second,
        "/v1/groups/billing/offsets:commit",
        json!({ "offsets": offsets }),
    );
    let response = post(third, "/v1/groups/billing/messages:fetch", fetch);
    assert_eq!(response["messages"], json!([]));
    let mut connection = http::Connection::open(&third.http_address()).unwrap();
    let described = connection.request("GET", &format!("/v1/topics/{TOPIC}"), b"");
    let described: Value = serde_json::from_slice(&described.unwrap().body).unwrap();
    for state in described["partition_states"].as_array().unwrap() {
        let replicas = state["replicas"].as_array().unwrap();
        let mut zones: Vec<&str> = replicas
            .iter()
            .filter_map(|entry| entry["zone"].as_str())
            .collect();
        zones.sort_unstable();
        assert_eq!(zones, ["a", "b", "c"], "{state}");
        let is_leader = |entry: &&Value| {
            entry["role"] == "leader" && entry["match_offset"] == state["log_end_offset"]
        };
        assert_eq!(replicas.iter().filter(is_leader).count(), 1, "{state}");
    }
}

#[test]
fn guessed_producer_id_does_not_collide_with_next_allocation() {
    let zones = start_cluster();
    let mut http = http::Connection::open(&zones.brokers[0].http_address()).unwrap();
    let mut allocate_id = || {
        let producer = http.post("/v1/producers", &json!({})).unwrap();
        producer["producer_id"].as_u64().unwrap()
    };
    let first = allocate_id();
    let second = allocate_id();
    assert!(second > first + 1, "{first}, then {second}");
    let path = format!("/v1/topics/{TOPIC}/messages:publish");
    for (id, payload) in [(second + 1, "guessed"), (allocate_id(), "allocated")] {
        let message = json!({"partition": 0, "sequence": 0, "payload": payload});
        let publish = json!({"producer_id": id, "producer_epoch": 0, "messages": [message]});
        let mut http = http::Connection::open(&zones.brokers[0].http_address()).unwrap();
        let response = http.post(&path, &publish).unwrap();
        assert_eq!(
            response["messages"][0]["status"], "stored",
            "{payload}: {response}"
        );
    }
}

#[test]
fn every_replica_finds_offsets_by_log_append_time() {
    let zones = start_cluster();
    let connect = || {
        let leader = wait::for_value("the partition has a leader", || {
            leader(&zones.addresses(), TOPIC, 0)
        });
        Connection::open(&leader).unwrap()
    };
    let append_time = AlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: 2,
            resource_name: TOPIC.into(),
            configs: vec![AlterableConfig {
                name: "message.timestamp.type".into(),
                value: Some("LogAppendTime".into()),
            }],
        }],
        validate_only: false,
    };
    let altered = connect().request(&append_time, 2).unwrap();
    assert_eq!(altered.responses[0].error_code, ErrorCode::NONE);
    let mut appended = Vec::new();
    for _ in 0..3 {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(7, None, Some(b"v"), &[]).unwrap();
        let batch = builder.build().unwrap().freeze();
        let publish = || connect().produce(TOPIC, 0, batch.clone()).unwrap();
        let response = with_retries(publish, |response| response.error_code);
        assert!(response.log_append_time_ms > 7, "{response:?}");
        appended.push((response.base_offset, response.log_append_time_ms));
        zones.clock.advance(Duration::from_millis(10));
    }
    for index in 0..zones.brokers.len() {
        zones.move_leader(TOPIC, 0, index);
        for (offset, timestamp) in &appended {
            let by_time = ListOffsetsRequest {
                topics: vec![ListOffsetsTopic {
                    name: TOPIC.into(),
                    partitions: vec![ListOffsetsPartition {
                        current_leader_epoch: -1,
                        timestamp: *timestamp,
                        ..ListOffsetsPartition::default()
                    }],
                }],
                ..ListOffsetsRequest::default()
            };
            let find = || {
                let mut response = connect().request(&by_time, 7).unwrap();
                response.topics.remove(0).partitions.remove(0)
            };
            let found = with_retries(find, |found| found.error_code);
            assert_eq!((found.offset, found.timestamp), (*offset, *timestamp));
        }
    }
}

/// Sends one change through each broker at the same time, and returns the sorted statuses.
fn patch_concurrently(zones: &Cluster, headers: &str, settings: [Value; 3]) -> [u16; 3] {
    let barrier = &Barrier::new(3);
    let mut statuses = thread::scope(|scope| {
        let requests = [0, 1, 2].map(|index| {
            let mut http = zones.brokers[index].http().unwrap();
            let body = json!({ "settings": settings[index] }).to_string();
            scope.spawn(move || {
                barrier.wait();
                http.request_with("PATCH", "/v1/topics/orders", headers, body.as_bytes())
            })
        });
        requests.map(|request| request.join().unwrap().unwrap().status)
    });
    statuses.sort_unstable();
    statuses
}

#[test]
fn concurrent_changes_are_not_lost_and_only_one_if_match_succeeds() {
    let zones = start_cluster();
    let keys = ["retention.ms", "segment.ms", "flush.ms"];
    for round in 1..=5 {
        let value = format!("{round}000000");
        assert_eq!(
            patch_concurrently(&zones, "", keys.map(|key| json!({ key: value }))),
            [200; 3]
        );
        for broker in &zones.brokers {
            let describe = || {
                broker
                    .http()
                    .unwrap()
                    .request("GET", "/v1/topics/orders", b"")
            };
            wait::for_state(
                || describe().unwrap().json().unwrap(),
                |topic| keys.iter().all(|key| topic["settings"][key] == value),
            );
        }

        let topic = zones.brokers[0]
            .http()
            .unwrap()
            .request("GET", "/v1/topics/orders", b"")
            .unwrap();
        let if_match = format!("if-match: {}\r\n", topic.header("etag").unwrap());
        assert_eq!(
            patch_concurrently(&zones, &if_match, keys.map(|key| json!({ key: "999999" }))),
            [200, 412, 412]
        );
    }
}
