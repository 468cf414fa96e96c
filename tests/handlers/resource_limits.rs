//! A broker rejects what exceeds its limits, and serves health and admin requests when its memory runs out.

use std::io::Write;
use std::net::TcpStream;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_fixture::{Broker, Cluster};
use corelog_harness::message_api::create_topic;
use corelog_harness::wait;
use corelog_node::AutoOr;
use corelog_steps::partitions::wait_for_cutover;
use corelog_steps::resource_limits::{assert_admin_works, produce};
use corelog_steps::security::OPERATOR;
use corelog_wire::frame::encode_request;
use corelog_wire::{
    ErrorCode, FetchPartition, FetchRequest, FetchTopic, PartitionProduceData, ProduceRequest,
    TopicProduceData,
};
use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::security::Setup;

/// The smallest memory budget of a core.
const BUDGET_BYTES: usize = 16 << 20;

/// Starts a broker on one core, with the topics `orders` and `spare`.
fn start(partitions: u32) -> Broker {
    let broker = Broker::start_with(|options| {
        options.cores = 1;
        options.settings.memory_bytes_per_core = AutoOr::Value(BUDGET_BYTES);
    });
    create_topic(&mut broker.http().unwrap(), "orders", partitions).unwrap();
    create_topic(&mut broker.http().unwrap(), "spare", 1).unwrap();
    broker
}

/// Opens Kafka connections that send `bytes` and then stall, until one of them has to wait for memory.
fn exhaust_memory(broker: &Broker, bytes: &[u8]) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    wait::until("a full memory pool", || {
        let mut stream = TcpStream::connect(broker.kafka_address()).unwrap();
        stream.write_all(bytes).unwrap();
        streams.push(stream);
        broker.counter("corelog_memory_budget_waits_total").unwrap() > 0
    });
    streams
}

#[test]
fn stalled_producers_do_not_block_admin_requests() {
    let broker = start(1);
    let partial_produce = [&(2_u32 << 20).to_be_bytes()[..], &[0; 20_000]].concat();
    let stalled = exhaust_memory(&broker, &partial_produce);
    assert_admin_works(&broker, 200);
    assert_eq!(
        broker.counter("corelog_connection_errors_total").unwrap(),
        0
    );
    drop(stalled);
    assert_eq!(produce(&mut broker.kafka().unwrap(), 0, 1), ErrorCode::NONE);
}

#[test]
fn stalled_consumers_do_not_block_publishes_or_admin_requests() {
    let broker = start(1);
    assert_eq!(produce(&mut broker.kafka().unwrap(), 0, 9), ErrorCode::NONE);
    let partitions = vec![FetchPartition {
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    }];
    let topics = vec![FetchTopic {
        topic: "orders".into(),
        partitions,
        ..FetchTopic::default()
    }];
    let fetch = FetchRequest {
        max_bytes: 1 << 20,
        topics,
        ..FetchRequest::default()
    };
    let frame = encode_request(1, None, 11, &fetch).unwrap().into_bytes();
    let stalled = exhaust_memory(&broker, &frame.repeat(50));
    assert_admin_works(&broker, 200);
    assert_eq!(produce(&mut broker.kafka().unwrap(), 0, 9), ErrorCode::NONE);
    drop(stalled);
    assert_eq!(
        broker
            .kafka()
            .unwrap()
            .fetch("orders", 0, 0)
            .unwrap()
            .high_watermark,
        18
    );
}

#[test]
fn request_larger_than_the_memory_budget_gets_an_error() {
    let broker = start(2);
    let records = Bytes::from(vec![0; 9 << 20]);
    let partition = |index| PartitionProduceData {
        index,
        records: records.clone().into(),
    };
    let topic_data = vec![TopicProduceData {
        partition_data: vec![partition(0), partition(1)],
        ..TopicProduceData::default()
    }];
    let request = ProduceRequest {
        acks: -1,
        topic_data,
        ..ProduceRequest::default()
    };
    let mut client = broker.kafka().unwrap();
    for version in [3, 9, 13] {
        let response = client.request(&request, version).unwrap();
        let partitions = response.responses[0].partition_responses.iter();
        let codes: Vec<_> = partitions.map(|partition| partition.error_code).collect();
        assert_eq!(codes, [ErrorCode::RECORD_LIST_TOO_LARGE; 2]);
    }
    assert_eq!(produce(&mut client, 0, 1), ErrorCode::NONE);
    let response =
        broker
            .http()
            .unwrap()
            .request("POST", "/v1/topics/orders/messages:publish", &records);
    assert_eq!(response.unwrap().status, 413);
}

#[test]
fn batch_that_decompresses_beyond_the_memory_budget_is_rejected() {
    let broker = start(1);
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: corelog_batch::Codec::Zstd,
        batch_bytes_max: 32 << 20,
        ..BatchOptions::default()
    });
    builder
        .append(1, None, Some(&vec![0; 17 << 20]), &[])
        .unwrap();
    let response = broker
        .kafka()
        .unwrap()
        .produce("orders", 0, builder.build().unwrap().freeze());
    assert_eq!(response.unwrap().error_code, ErrorCode::MESSAGE_TOO_LARGE);
}

#[test]
fn entries_that_exceed_the_memory_budget_are_rejected() {
    let secured = Setup::standalone()
        .configure(|options| options.settings.memory_bytes_per_core = AutoOr::Value(BUDGET_BYTES))
        .start();
    secured.create_topic(OPERATOR, "orders", 1);
    let headers = Value::from_iter((0..100).map(|index| (index.to_string(), "")));
    let publish = |count| {
        let body = json!({ "messages": vec![json!({ "payload": "", "headers": headers }); count] });
        let path = "/v1/topics/orders/messages:publish";
        secured.request(0, &secured.user(OPERATOR), "POST", path, &body)
    };
    let rejected = publish(2_000);
    assert_eq!(rejected.status, 413);
    let detail = rejected.json().unwrap()["detail"].to_string();
    assert!(detail.contains("memory_bytes_per_core"), "{detail}");
    assert_eq!(publish(1_000).json().unwrap()["messages"][0]["offset"], 0);
}

#[test]
fn long_polls_that_fill_their_pool_block_neither_listings_nor_publishes() {
    let setup = Setup::standalone().cores(1);
    let secured = setup
        .configure(|options| options.settings.memory_bytes_per_core = AutoOr::Value(BUDGET_BYTES))
        .start();
    secured.create_topic(OPERATOR, "wide", 300);
    let (sender, statuses) = std::sync::mpsc::channel();
    // The pool has 4 MiB, and each poll holds 300 KiB.
    for _ in 0..20 {
        let mut http = secured.http(0, &secured.user(OPERATOR));
        let sender = sender.clone();
        std::thread::spawn(move || {
            let body = br#"{"topic": "wide", "max_wait_ms": 50000}"#;
            let response = http.request("POST", "/v1/groups/idle/messages:fetch", body);
            let _ = sender.send(response.map(|response| response.status).ok());
        });
    }
    assert_eq!(statuses.recv().unwrap(), Some(429));
    secured.get(OPERATOR, "/v1/topics");
    let messages = json!({ "messages": vec![json!({ "payload": "x" }); 200] });
    secured.call(
        OPERATOR,
        "POST",
        "/v1/topics/wide/messages:publish",
        &messages,
    );
}

#[test]
fn metadata_stops_growing_at_its_limit() {
    let cluster = Cluster::start_zones_with(|options| {
        options.cores = 1;
        options.settings.config.metadata_bytes_max = 64 << 10;
    });
    let fixture = Fixture { cluster };
    let assert_rejected = |(_, problem): (u16, Value)| {
        assert_eq!(problem["type"], "policy_violation", "{problem}");
        assert!(problem.to_string().contains("metadata_bytes_max (65536)"));
    };
    // These settings take 56 KB of the limit.
    let list = "0:1,".repeat(7_000) + "0:2";
    let [leaders, followers] =
        ["leader", "follower"].map(|role| format!("{role}.replication.throttled.replicas"));
    fixture.create_topic("ballast", 1, json!({ leaders: list, followers: list }));
    fixture.create_topic("keys", 1, json!({ "corelog.partitioner": "routed" }));
    let alter = |change: Value| fixture.request("PATCH", "/v1/topics/keys", &change);
    let move_slots = |round: u32| {
        wait_for_cutover(&fixture, "keys");
        let slots = (0..32).map(|index| 10_000 + 64 * round + 2 * index);
        alter(json!({ "move_slots": Vec::from_iter(slots) }))
    };
    let accepted = (0..30)
        .take_while(|round| move_slots(*round).0 == 200)
        .count() as u32;
    assert!(accepted > 0);

    assert_rejected(move_slots(accepted));
    assert_rejected(alter(json!({ "partitions": 100 })));
    let wide = json!({ "name": "wide", "partitions": 100 });
    assert_rejected(fixture.request("POST", "/v1/topics", &wide));
    assert_eq!(fixture.get("/v1/topics/keys")["partitions"], 1 + accepted);

    assert_eq!(
        alter(json!({ "settings": { "retention.ms": "1000" } })).0,
        200
    );
    fixture.call("DELETE", "/v1/topics/ballast", &Value::Null);
    assert_eq!(move_slots(accepted).0, 200);
}
