//! A broker stays within its process limits, and serves health and admin requests when a resource
//! runs out.

use std::io::Write;
use std::net::TcpStream;
use std::{fs, thread};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::broker::{Broker, Options};
use corelog_harness::message_api::{self, create_topic};
use corelog_harness::wait;
use corelog_harness::{http, kafka};
use corelog_wire::frame::encode_request;
use corelog_wire::{
    ErrorCode, FetchPartition, FetchRequest, FetchTopic, MetadataRequest, PartitionProduceData,
    ProduceRequest, TopicProduceData,
};

const SMALL_VOLUME: &str = "mkdir -p $0; mount -t tmpfs -o size=256m none $0";
const SMALL_BUDGET: &str = "export CORELOG_MEMORY_BYTES_PER_CORE=16777216";

/// Starts a broker on one core, with the topics `orders` and `spare`.
fn start(setup: &str, partitions: u32) -> Broker {
    let options = Options {
        cores: 1,
        is_cluster_member: true,
        setup: Some(setup.to_owned()),
        ..Options::default()
    };
    let broker = Broker::start(options).unwrap();
    create_topic(&mut http(&broker), "orders", partitions).unwrap();
    create_topic(&mut http(&broker), "spare", 1).unwrap();
    broker
}

fn http(broker: &Broker) -> http::Connection {
    http::Connection::open(&broker.http_address()).unwrap()
}

fn kafka(broker: &Broker) -> kafka::Connection {
    kafka::Connection::open(&broker.kafka_address()).unwrap()
}

/// Publishes `records` of 100 kB each to `orders`.
fn produce(client: &mut kafka::Connection, partition: i32, records: usize) -> ErrorCode {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for _ in 0..records {
        builder
            .append(1, None, Some(&[b'x'; 100_000]), &[])
            .unwrap();
    }
    let batch = builder.build().unwrap().freeze();
    client
        .produce("orders", partition, batch)
        .unwrap()
        .error_code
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

/// Sends health and admin requests, each on a new connection.
fn assert_admin_works(broker: &Broker, ready_status: u16) {
    for (method, path, body, status) in [
        ("GET", "/health/live", "", 200),
        ("GET", "/health/ready", "", ready_status),
        ("GET", "/metrics", "", 200),
        ("GET", "/v1/cluster", "", 200),
        (
            "PATCH",
            "/v1/topics/spare",
            r#"{"settings":{"retention.ms":"60000"}}"#,
            200,
        ),
        ("DELETE", "/v1/topics/spare", "", 204),
    ] {
        let response = http(broker).request(method, path, body.as_bytes()).unwrap();
        assert_eq!(
            response.status,
            status,
            "{method} {path}: {:?}",
            response.json()
        );
    }
    let metadata = kafka(broker)
        .request(&MetadataRequest::default(), 9)
        .unwrap();
    assert_eq!(metadata.brokers.len(), 1);
}

#[test]
#[ignore = "requires root"]
fn many_partitions_fit_a_small_volume_and_release_preallocated_space() {
    let broker = start(SMALL_VOLUME, 50);
    let preallocated = || broker.counter("corelog_preallocated_bytes").unwrap();
    let mut client = kafka(&broker);
    let mut peak = 0;
    for index in 0..300 {
        assert_eq!(produce(&mut client, index / 6, 1), ErrorCode::NONE);
        peak = peak.max(preallocated());
    }
    assert!((1..=(256 << 20) / 20).contains(&peak), "{peak}");
    wait::until("preallocated space is released", || preallocated() == 0);
    assert_eq!(produce(&mut client, 0, 1), ErrorCode::NONE);
    assert_eq!(client.fetch("orders", 0, 0).unwrap().high_watermark, 7);
}

#[test]
#[ignore = "requires root"]
fn full_volume_serves_admin_requests_and_recovers_after_a_deletion() {
    let broker = start(SMALL_VOLUME, 1);
    let mut client = kafka(&broker);
    let stored = (0..3_000)
        .take_while(|_| produce(&mut client, 0, 1) == ErrorCode::NONE)
        .count();
    assert!((2_300..2_700).contains(&stored), "{stored}");
    wait::until("the disk is reported full", || !broker.is_ready());
    assert_admin_works(&broker, 503);
    let deleted = http(&broker).request("DELETE", "/v1/topics/orders", b"");
    assert_eq!(deleted.unwrap().status, 204);
    wait::until("free space", || {
        create_topic(&mut http(&broker), "orders", 1).is_ok()
    });
}

#[test]
fn connection_flood_leaves_descriptors_for_logs_and_admin_requests() {
    let broker = start("ulimit -n 400", 60);
    let mut client = kafka(&broker);
    assert_eq!(produce(&mut client, 0, 1), ErrorCode::NONE);
    let addresses = [broker.kafka_address(), broker.http_address()];
    let connect = |index: usize| TcpStream::connect(&addresses[index % 2]).unwrap();
    let flood: Vec<_> = (0..600).map(connect).collect();
    for partition in 0..60 {
        assert_eq!(produce(&mut client, partition, 1), ErrorCode::NONE);
    }
    assert_admin_works(&broker, 200);
    let publish = || message_api::publish(&mut http(&broker), "orders", &[("key", "value")]);
    assert!(
        publish()
            .unwrap_err()
            .to_string()
            .contains("connections_per_core_max")
    );
    assert!(kafka(&broker).fetch("orders", 0, 0).is_err());
    drop(flood);
    wait::until("a free connection slot", || publish().is_ok());
    assert!(
        !fs::read_to_string(broker.log_path())
            .unwrap()
            .contains("Too many open files")
    );
}

#[test]
fn stalled_producers_do_not_block_admin_requests() {
    let broker = start(SMALL_BUDGET, 1);
    let partial_produce = [&(2_u32 << 20).to_be_bytes()[..], &[0; 20_000]].concat();
    let stalled = exhaust_memory(&broker, &partial_produce);
    assert_admin_works(&broker, 200);
    assert_eq!(
        broker.counter("corelog_connection_errors_total").unwrap(),
        0
    );
    drop(stalled);
    assert_eq!(produce(&mut kafka(&broker), 0, 1), ErrorCode::NONE);
}

#[test]
fn stalled_consumers_do_not_block_publishes_or_admin_requests() {
    let broker = start(SMALL_BUDGET, 1);
    assert_eq!(produce(&mut kafka(&broker), 0, 9), ErrorCode::NONE);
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
    assert_eq!(produce(&mut kafka(&broker), 0, 9), ErrorCode::NONE);
    drop(stalled);
    assert_eq!(
        kafka(&broker).fetch("orders", 0, 0).unwrap().high_watermark,
        18
    );
}

#[test]
fn concurrent_load_far_above_the_memory_budget_completes() {
    let broker = start(SMALL_BUDGET, 1);
    thread::scope(|scope| {
        for _ in 0..64 {
            scope.spawn(|| {
                let mut client = kafka(&broker);
                assert_eq!(produce(&mut client, 0, 9), ErrorCode::NONE);
                wait::until("records", || {
                    client.fetch("orders", 0, 0).unwrap().records.bytes_len() > 0
                });
            });
        }
    });
}

#[test]
fn request_larger_than_the_memory_budget_gets_an_error() {
    let broker = start(SMALL_BUDGET, 2);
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
    let mut client = kafka(&broker);
    for version in [3, 9, 13] {
        let response = client.request(&request, version).unwrap();
        let partitions = response.responses[0].partition_responses.iter();
        let codes: Vec<_> = partitions.map(|partition| partition.error_code).collect();
        assert_eq!(codes, [ErrorCode::RECORD_LIST_TOO_LARGE; 2]);
    }
    assert_eq!(produce(&mut client, 0, 1), ErrorCode::NONE);
    let response = http(&broker).request("POST", "/v1/topics/orders/messages:publish", &records);
    assert_eq!(response.unwrap().status, 413);
}

#[test]
#[ignore = "requires root"]
fn memory_budget_follows_the_cgroup_limit() {
    // Write the files of both cgroup versions, because the kernel determines which one the broker
    // reads.
    let setup = "cd /sys/fs; mount -t tmpfs none cgroup; mkdir cgroup/memory; \
                 echo 268435456 | tee cgroup/memory.max > cgroup/memory/memory.limit_in_bytes; cd -";
    let broker = start(setup, 1);
    assert_eq!(
        broker.counter("corelog_memory_budget_limit_bytes").unwrap(),
        64 << 20
    );
    assert!(broker.log_tail().contains("memory_bytes_per_core=67108864"));
}

#[test]
fn configured_capacity_caps_are_enforced() {
    // Topics can use 24 of the replicas, and the others are reserved for dead letters.
    let setup = "export CORELOG_TOPICS_MAX=3 CORELOG_PARTITIONS_PER_TOPIC_MAX=4 CORELOG_PARTITIONS_PER_BROKER_MAX=26 \
                 CORELOG_GROUPS_PER_CORE_MAX=1 CORELOG_OFFSETS_PER_GROUP_MAX=1";
    let broker = start(setup, 1);
    let create = |name, partitions| {
        create_topic(&mut http(&broker), name, partitions).map_err(|error| error.to_string())
    };
    assert!(
        create("third", 5)
            .unwrap_err()
            .contains("partitions_per_topic_max")
    );
    create("third", 4).unwrap();
    assert!(create("fourth", 1).unwrap_err().contains("topics_max"));
    let grown = http(&broker).request("PATCH", "/v1/topics/orders", br#"{"partitions":4}"#);
    assert!(
        grown
            .unwrap()
            .json()
            .unwrap()
            .to_string()
            .contains("partitions_per_broker_max")
    );
    let mut client = kafka(&broker);
    client.commit("first", "orders", 0, 0).unwrap();
    assert!(client.commit("first", "spare", 0, 0).is_err());
    assert!(client.commit("second", "orders", 0, 0).is_err());
}

#[test]
fn batch_that_decompresses_beyond_the_memory_budget_is_rejected() {
    let broker = start(SMALL_BUDGET, 1);
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: corelog_batch::Codec::Zstd,
        batch_bytes_max: 32 << 20,
        ..BatchOptions::default()
    });
    builder
        .append(1, None, Some(&vec![0; 17 << 20]), &[])
        .unwrap();
    let response = kafka(&broker).produce("orders", 0, builder.build().unwrap().freeze());
    assert_eq!(response.unwrap().error_code, ErrorCode::MESSAGE_TOO_LARGE);
}
