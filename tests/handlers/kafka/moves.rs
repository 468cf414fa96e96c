//! Planned moves of leaders and replicas, as an idempotent producer with several batches in flight sees them.

use std::collections::VecDeque;
use std::thread;
use std::time::Duration;

use corelog_fixture::Cluster;
use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_harness::zones::leader;
use corelog_harness::zones::records::batch;
use corelog_steps::message;
use corelog_wire::*;
use serde_json::json;

use crate::delivery::Fixture;

const TOPIC: &str = "orders";
const IN_FLIGHT_MAX: usize = 5;
const PRODUCE_VERSION: i16 = 9;

fn connect_to_leader(cluster: &Cluster) -> Connection {
    let address = wait::for_value("the partition has a leader", || {
        leader(&cluster.addresses(), TOPIC, 0)
    });
    Connection::open(&address).unwrap()
}

fn produce_request(producer: (i64, i16), number: usize) -> ProduceRequest {
    let partition = message!(PartitionProduceData {
        records: batch(producer, number)
    });
    let topic = message!(TopicProduceData {
        name: TOPIC,
        partition_data: [partition]
    });
    message!(ProduceRequest {
        acks: -1_i16,
        timeout_ms: 60_000,
        topic_data: [topic]
    })
}

/// Publishes one record per batch until `is_done`, and returns the acknowledged offsets. Like librdkafka, it waits for
/// the batches in flight after an error, and then continues with the oldest one that is not acknowledged.
fn produce(cluster: &Cluster, producer: (i64, i16), is_done: impl Fn() -> bool) -> Vec<i64> {
    let mut offsets = Vec::new();
    while !is_done() {
        let mut connection = connect_to_leader(cluster);
        let mut in_flight = VecDeque::new();
        let mut is_redirected = false;
        loop {
            while !is_redirected && !is_done() && in_flight.len() < IN_FLIGHT_MAX {
                let number = offsets.len() + in_flight.len();
                let request = produce_request(producer, number);
                connection.send(&request, PRODUCE_VERSION).unwrap();
                in_flight.push_back(number);
                // Spreads the batches over the stages of a move.
                thread::sleep(Duration::from_millis(1));
            }
            let Some(number) = in_flight.pop_front() else {
                break;
            };
            let (_, response) = connection
                .receive::<ProduceRequest>(PRODUCE_VERSION)
                .unwrap();
            let result = &response.responses[0].partition_responses[0];
            if result.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                is_redirected = true;
                continue;
            }
            assert_eq!(result.error_code, ErrorCode::NONE, "batch {number}");
            assert_eq!(number, offsets.len(), "a batch overtook a rejected one");
            offsets.push(result.base_offset);
        }
    }
    offsets
}

/// Assigns these partitions to `brokers`, and returns the error code, which must be the same for all.
fn start_reassignment(connection: &mut Connection, indexes: &[i32], brokers: &[i32]) -> ErrorCode {
    let partitions = indexes.iter().map(|&index| {
        message!(ReassignablePartition {
            partition_index: index,
            replicas: brokers.to_vec()
        })
    });
    let topic = message!(ReassignableTopic {
        name: TOPIC,
        partitions: Vec::from_iter(partitions)
    });
    let request = message!(AlterPartitionReassignmentsRequest { topics: [topic] });
    let response = connection.request(&request, 0).unwrap();
    let results = &response.responses[0].partitions;
    let code = results[0].error_code;
    assert!(
        results.iter().all(|result| result.error_code == code),
        "{results:?}"
    );
    code
}

/// Moves all partitions to these brokers, and waits until the move is complete.
fn reassign(cluster: &Cluster, brokers: &[i32]) {
    let mut connection = cluster.brokers[0].kafka().unwrap();
    let partitions = |connection: &mut Connection| {
        let mut topics = connection.metadata().unwrap().topics.into_iter();
        let topic = topics.find(|topic| topic.name.as_deref() == Some(TOPIC));
        topic.unwrap().partitions
    };
    let indexes = Vec::from_iter(0..partitions(&mut connection).len() as i32);
    let code = start_reassignment(&mut connection, &indexes, brokers);
    assert_eq!(code, ErrorCode::NONE, "{brokers:?}");
    wait::until("the reassignment is complete", || {
        let has_replicas = partitions(&mut connection)
            .iter()
            .all(|partition| partition.replica_nodes == brokers);
        let listed = connection.request(&ListPartitionReassignmentsRequest::default(), 0);
        has_replicas && listed.unwrap().topics.is_empty()
    });
}

#[test]
fn planned_moves_acknowledge_each_batch_at_its_offset_or_redirect_it() {
    let fixture = Fixture::zones();
    let cluster = &fixture.cluster;
    fixture.create_topic(TOPIC, 1, json!({}));
    cluster.move_leader(TOPIC, 0, 0);
    let producer = wait::for_value("the producer has an id", || {
        cluster.brokers[0].kafka().unwrap().init_producer().ok()
    });
    let acknowledged = thread::scope(|scope| {
        let moves = scope.spawn(|| {
            // The leader stays in the first two changes, and leaves in the third.
            for brokers in [&[1, 2][..], &[1, 2, 3], &[2, 3], &[1, 2, 3]] {
                reassign(cluster, brokers);
            }
            cluster.move_leader(TOPIC, 0, 0);
        });
        produce(cluster, producer, || moves.is_finished())
    });

    let mut stored = Vec::new();
    wait::until("all records are read", || {
        let fetched = connect_to_leader(cluster)
            .fetch(TOPIC, 0, stored.len() as i64)
            .unwrap();
        for batch in corelog_batch::batches(fetched.records.to_bytes()) {
            let (header, _) = batch.unwrap();
            stored.push((header.base_sequence, header.base_offset));
        }
        fetched.error_code.is_none() && stored.len() as i64 == fetched.high_watermark
    });
    assert_eq!(stored, Vec::from_iter((0..).zip(acknowledged)));
}

/// The Terraform provider replaces the settings of a topic, and then reassigns all its partitions.
#[test]
fn replication_factor_is_lowered_as_far_as_the_settings_allow() {
    let fixture = Fixture::zones();
    let cluster = &fixture.cluster;
    fixture.create_topic(TOPIC, 2, json!({}));
    fixture.publish_json(TOPIC, json!([{ "payload": "kept" }]));
    let mut kafka = cluster.brokers[0].kafka().unwrap();
    let replace_settings = |kafka: &mut Connection, setting: Option<(&str, &str)>| {
        let config = setting.map(|(name, value)| {
            message!(AlterableConfig {
                name: name,
                value: WireString::from(value)
            })
        });
        let resource = message!(AlterConfigsResource {
            resource_type: 2_i8,
            resource_name: TOPIC,
            configs: Vec::from_iter(config)
        });
        let request = message!(AlterConfigsRequest {
            resources: [resource]
        });
        let response = kafka.request(&request, 1).unwrap();
        assert_eq!(response.responses[0].error_code, ErrorCode::NONE);
    };
    let durability = || fixture.get("/v1/topics/orders")["durability"].clone();
    reassign(cluster, &[1, 2]);

    for (broker_ids, expected) in [
        (vec![1], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (vec![1, 2, 3], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (vec![2, 3], ErrorCode::NONE),
    ] {
        let topic = message!(CreatePartitionsTopic {
            name: TOPIC,
            count: 3,
            assignments: vec![CreatePartitionsAssignment { broker_ids }]
        });
        let request = message!(CreatePartitionsRequest {
            topics: [topic],
            validate_only: true
        });
        let response = kafka.request(&request, 3).unwrap();
        assert_eq!(response.results[0].error_code, expected);
    }

    for (setting, indexes) in [
        (Some(("corelog.durability", "two-zones")), [0, 1]),
        (Some(("min.insync.replicas", "2")), [0, 1]),
        (None, [0, 0]),
    ] {
        replace_settings(&mut kafka, setting);
        let code = start_reassignment(&mut kafka, &indexes, &[1]);
        assert_eq!(code, ErrorCode::INVALID_REPLICATION_FACTOR, "{setting:?}");
        let reset = json!({ "settings": { "corelog.durability": null } });
        fixture.call("PATCH", "/v1/topics/orders", &reset);
    }
    let code = start_reassignment(&mut kafka, &[0, 1], &[9]);
    assert_eq!(code, ErrorCode::INVALID_REPLICA_ASSIGNMENT);
    assert_eq!(durability(), "two-zones");

    reassign(cluster, &[1]);
    assert_eq!(durability(), "one-disk");
    assert_eq!(fixture.lease("readers", TOPIC, 1)[0]["payload"], "kept");

    reassign(cluster, &[1, 2, 3]);
    wait::until("the durability is restored", || durability() == "two-zones");
}
