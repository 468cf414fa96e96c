//! Black-box tests of the Kafka protocol as specified in `docs/kafka.md`.

mod administration;
mod descriptions;
mod edge_values;
mod groups;
mod producers;
mod timestamps;
pub mod transactions;
mod validation;

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::broker::{Broker, Options, free_ports};
use corelog_harness::{http, kafka, message_api};
use corelog_wire::{
    ApiVersionsRequest, ErrorCode, FetchPartition, FetchPartitionData, FetchRequest, FetchTopic,
    LeaderEpochEndOffset, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
    MetadataRequest, MetadataRequestTopic, OffsetForLeaderEpochRequest, OffsetForLeaderPartition,
    OffsetForLeaderTopic, PartitionProduceData, ProduceRequest, TopicProduceData,
};

const TOPIC: &str = "orders";

/// A broker and a Kafka connection to it.
struct Fixture {
    broker: Broker,
    kafka: kafka::Connection,
}

impl Fixture {
    fn start() -> Self {
        Self::start_with_options(Options::default())
    }

    /// Starts the broker with arguments that only `corelog serve` accepts.
    fn start_with_arguments(arguments: &[&str]) -> Self {
        Self::start_with_options(Options {
            is_cluster_member: true,
            arguments: arguments
                .iter()
                .map(|argument| (*argument).to_owned())
                .collect(),
            ..Options::default()
        })
    }

    fn start_with_options(options: Options) -> Self {
        let broker = Broker::start(options).unwrap();
        let mut http = http::Connection::open(&broker.http_address()).unwrap();
        message_api::create_topic(&mut http, TOPIC, 1).unwrap();
        let kafka = kafka::Connection::open(&broker.kafka_address()).unwrap();
        Self { broker, kafka }
    }

    fn kill_and_restart(&mut self) {
        self.broker.kill9().unwrap();
        self.broker.restart().unwrap();
        self.kafka = kafka::Connection::open(&self.broker.kafka_address()).unwrap();
    }

    fn publish(&mut self, records: usize) {
        assert_eq!(self.publish_to(0, records), ErrorCode::NONE);
    }

    fn publish_to(&mut self, partition: i32, records: usize) -> ErrorCode {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..records {
            builder.append(1, None, Some(b"v"), &[]).unwrap();
        }
        let batch: Bytes = builder.build().unwrap().freeze();
        let response = self.kafka.produce(TOPIC, partition, batch).unwrap();
        response.error_code
    }

    /// Requests the end offset of the highest epoch at or below `epoch`. `current_epoch` is the
    /// client's view of the leader epoch.
    fn epoch_end_offset(&mut self, epoch: i32, current_epoch: i32) -> LeaderEpochEndOffset {
        let request = OffsetForLeaderEpochRequest {
            replica_id: -1,
            topics: vec![OffsetForLeaderTopic {
                topic: TOPIC.into(),
                partitions: vec![OffsetForLeaderPartition {
                    partition: 0,
                    current_leader_epoch: current_epoch,
                    leader_epoch: epoch,
                }],
            }],
        };
        let mut response = self.kafka.request(&request, 4).unwrap();
        response.topics.remove(0).partitions.remove(0)
    }

    /// Fetches from `offset` as a consumer whose last record has epoch `last_fetched_epoch`.
    fn fetch(
        &mut self,
        offset: i64,
        last_fetched_epoch: i32,
        current_epoch: i32,
    ) -> FetchPartitionData {
        let request = FetchRequest {
            max_wait_ms: i32::MAX,
            min_bytes: 1,
            topics: vec![FetchTopic {
                topic: TOPIC.into(),
                partitions: vec![FetchPartition {
                    partition: 0,
                    current_leader_epoch: current_epoch,
                    fetch_offset: offset,
                    last_fetched_epoch,
                    partition_max_bytes: 1 << 20,
                    ..FetchPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let mut response = self.kafka.request(&request, 12).unwrap();
        response.responses.remove(0).partitions.remove(0)
    }

    fn latest_epoch(&mut self, current_epoch: i32) -> (ErrorCode, i32) {
        let request = ListOffsetsRequest {
            topics: vec![ListOffsetsTopic {
                name: TOPIC.into(),
                partitions: vec![ListOffsetsPartition {
                    partition_index: 0,
                    current_leader_epoch: current_epoch,
                    timestamp: -1,
                }],
            }],
            ..ListOffsetsRequest::default()
        };
        let mut response = self.kafka.request(&request, 7).unwrap();
        let partition = response.topics.remove(0).partitions.remove(0);
        (partition.error_code, partition.leader_epoch)
    }
}

#[test]
fn epoch_end_offsets_and_divergence_are_reported_after_restart() {
    let mut fixture = Fixture::start();
    let versions = fixture
        .kafka
        .request(&ApiVersionsRequest::default(), 3)
        .unwrap();
    let advertised = versions.api_keys.iter().find(|api| api.api_key == 23);
    let range = advertised.map(|api| (api.min_version, api.max_version));
    assert_eq!(range, Some((2, 4)));

    fixture.publish(3);
    let (code, first) = fixture.latest_epoch(-1);
    assert_eq!(code, ErrorCode::NONE);
    fixture.kill_and_restart();
    fixture.publish(2);
    let (_, second) = fixture.latest_epoch(-1);
    assert!(second > first, "a restart must bump the leader epoch");

    let fields = |end: LeaderEpochEndOffset| (end.error_code, end.leader_epoch, end.end_offset);
    assert_eq!(
        fields(fixture.epoch_end_offset(first, second)),
        (ErrorCode::NONE, first, 3)
    );
    assert_eq!(
        fields(fixture.epoch_end_offset(second, -1)),
        (ErrorCode::NONE, second, 5)
    );
    assert_eq!(
        fields(fixture.epoch_end_offset(second + 1, -1)),
        (ErrorCode::NONE, -1, -1)
    );

    // The first epoch ends at offset 3, so a fetch at 5 diverges and a fetch at 3 does not. The
    // fetch's maximum wait exceeds the connection timeout, so the test fails unless divergence is
    // reported immediately.
    let diverging = fixture.fetch(5, first, second);
    assert!(diverging.records.is_empty());
    let end = &diverging.diverging_epoch;
    assert_eq!((end.epoch, end.end_offset), (first, 3));
    let consistent = fixture.fetch(3, first, second);
    assert_eq!(
        (consistent.error_code, consistent.diverging_epoch.epoch),
        (ErrorCode::NONE, -1)
    );
    assert!(!consistent.records.is_empty());

    for (current, code) in [
        (first, ErrorCode::FENCED_LEADER_EPOCH),
        (second + 1, ErrorCode::UNKNOWN_LEADER_EPOCH),
    ] {
        assert_eq!(fixture.fetch(0, -1, current).error_code, code);
        assert_eq!(fixture.latest_epoch(current).0, code);
        assert_eq!(fixture.epoch_end_offset(first, current).error_code, code);
    }
}

#[test]
fn half_closed_connection_receives_response() {
    let mut fixture = Fixture::start();
    for _ in 0..20 {
        let connection = kafka::Connection::open(&fixture.broker.kafka_address()).unwrap();
        fixture.kafka = connection.half_close_after_request();
        fixture.publish(1);
    }
}

#[test]
fn commits_past_the_end_and_malformed_frames_are_counted() {
    let mut fixture = Fixture::start();
    fixture.publish(3);
    // A commit at the log end offset is normal for a caught-up consumer and is not counted.
    for offset in [3, 1_003] {
        let stored = fixture.kafka.commit("g", TOPIC, 0, offset);
        stored.expect("the Kafka protocol accepts commits past the end");
    }
    // Metadata v9 with an array of 2^31 - 1 topics, an unknown API key, and a negative frame
    // length.
    let frames: [&[u8]; 3] = [
        b"\0\0\0\x10\0\x03\0\x09\0\0\0\x01\0\0\0\xff\xff\xff\xff\x07",
        b"\0\0\0\x0a\x27\x0f\0\0\0\0\0\x01\0\0",
        b"\xff\xff\xff\xff",
    ];
    for frame in frames {
        let mut stream = TcpStream::connect(fixture.broker.kafka_address()).unwrap();
        stream.write_all(frame).unwrap();
        let mut rest = Vec::new();
        // The connection may be closed or reset.
        let _ = stream.read_to_end(&mut rest);
        assert!(rest.is_empty());
    }
    let mut http = http::Connection::open(&fixture.broker.http_address()).unwrap();
    let metrics = http.request("GET", "/metrics", b"").unwrap();
    let metrics = String::from_utf8(metrics.body).unwrap();
    let sum = |start: &str, end: &str| -> u64 {
        let lines = metrics.lines().filter(|line| line.starts_with(start));
        let lines = lines.filter_map(|line| line.split_once(&format!("{end}}} ")));
        lines
            .filter_map(|(_, value)| value.parse::<u64>().ok())
            .sum()
    };
    assert_eq!(
        sum("corelog_commits_past_end_total{", "outcome=\"stored\""),
        1,
        "{metrics}"
    );
    for reason in ["malformed_body", "unsupported", "too_large"] {
        let label = format!("protocol=\"kafka\",reason=\"{reason}\"");
        assert_eq!(
            sum("corelog_connection_errors_total{", &label),
            1,
            "{reason}\n{metrics}"
        );
    }
}

/// A broker that advertises each of its two cores as a separate node.
struct VirtualNodes {
    broker: Broker,
    ports: [u16; 2],
}

impl VirtualNodes {
    fn start() -> Self {
        let ports = free_ports().unwrap();
        let arguments = ["--virtual-nodes", "2", "--virtual-nodes-port"];
        let arguments = arguments.map(String::from).into_iter();
        let options = Options {
            cores: 2,
            arguments: arguments.chain([ports[0].to_string()]).collect(),
            ..Options::default()
        };
        Self {
            broker: Broker::start(options).unwrap(),
            ports,
        }
    }

    fn connect(&self, port: u16) -> kafka::Connection {
        kafka::Connection::open(&format!("127.0.0.1:{port}")).unwrap()
    }
}

#[test]
fn virtual_node_serves_only_its_own_partitions() {
    let nodes = VirtualNodes::start();
    let mut http = http::Connection::open(&nodes.broker.http_address()).unwrap();
    message_api::create_topic(&mut http, TOPIC, 4).unwrap();
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic {
            name: Some(TOPIC.into()),
            ..MetadataRequestTopic::default()
        }]),
        ..MetadataRequest::default()
    };
    let metadata = nodes.connect(nodes.ports[1]).request(&request, 12).unwrap();
    let ports: Vec<(i32, i32)> = metadata
        .brokers
        .iter()
        .map(|broker| (broker.node_id, broker.port))
        .collect();
    let expected = [(1, nodes.ports[0]), (1_001, nodes.ports[1])];
    assert_eq!(ports, expected.map(|(id, port)| (id, i32::from(port))));
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(1, None, Some(b"v"), &[]).unwrap();
    let batch = builder.build().unwrap().freeze();
    let mut leaders = Vec::new();
    for partition in &metadata.topics[0].partitions {
        leaders.push(partition.leader_id);
        for (node, port) in &ports {
            let mut connection = nodes.connect(*port as u16);
            let index = partition.partition_index;
            let response = connection.produce(TOPIC, index, batch.clone()).unwrap();
            let fetched = connection.fetch(TOPIC, index, 0).unwrap();
            let expected = if *node == partition.leader_id {
                ErrorCode::NONE
            } else {
                ErrorCode::NOT_LEADER_OR_FOLLOWER
            };
            assert_eq!(
                (response.error_code, fetched.error_code),
                (expected, expected)
            );
        }
    }
    leaders.sort_unstable();
    leaders.dedup();
    assert_eq!(leaders, [1, 1_001], "each core must lead a partition");
    // The regular listener advertises a single node and serves all partitions.
    let mut plain = kafka::Connection::open(&nodes.broker.kafka_address()).unwrap();
    assert_eq!(plain.request(&request, 12).unwrap().brokers.len(), 1);
    for partition in 0..4 {
        let response = plain.produce(TOPIC, partition, batch.clone()).unwrap();
        assert_eq!(response.error_code, ErrorCode::NONE);
    }
}

#[test]
fn not_leader_response_includes_current_leader() {
    let nodes = VirtualNodes::start();
    let mut http = http::Connection::open(&nodes.broker.http_address()).unwrap();
    message_api::create_topic(&mut http, TOPIC, 1).unwrap();
    let mut bootstrap = nodes.connect(nodes.ports[0]);
    let metadata = bootstrap.request(&MetadataRequest::default(), 12).unwrap();
    let name = Some(TOPIC.into());
    let topic = metadata
        .topics
        .iter()
        .find(|topic| topic.name == name)
        .unwrap();
    let (leader, epoch) = (
        topic.partitions[0].leader_id,
        topic.partitions[0].leader_epoch,
    );
    let leader_node = metadata
        .brokers
        .iter()
        .find(|broker| broker.node_id == leader)
        .unwrap();
    let leader_node = (leader, leader_node.port);
    let other_node = metadata
        .brokers
        .iter()
        .find(|broker| broker.node_id != leader)
        .unwrap();
    let mut connection = nodes.connect(other_node.port as u16);

    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(1, None, Some(b"v"), &[]).unwrap();
    let publish = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData {
            name: TOPIC.into(),
            partition_data: vec![PartitionProduceData {
                index: 0,
                records: builder.build().unwrap().freeze().into(),
            }],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    };
    let rejected = connection.request(&publish, 10).unwrap();
    let partition = &rejected.responses[0].partition_responses[0];
    assert_eq!(partition.error_code, ErrorCode::NOT_LEADER_OR_FOLLOWER);
    let current = &partition.current_leader;
    assert_eq!((current.leader_id, current.leader_epoch), (leader, epoch));
    let endpoints = rejected.node_endpoints.iter();
    let endpoints: Vec<_> = endpoints
        .map(|endpoint| (endpoint.node_id, endpoint.port))
        .collect();
    assert_eq!(endpoints, [leader_node]);

    let fetch = FetchRequest {
        max_wait_ms: 20,
        topics: vec![FetchTopic {
            topic_id: topic.topic_id,
            partitions: vec![FetchPartition {
                partition_max_bytes: 1 << 20,
                ..FetchPartition::default()
            }],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let rejected = connection.request(&fetch, 16).unwrap();
    let partition = &rejected.responses[0].partitions[0];
    assert_eq!(partition.error_code, ErrorCode::NOT_LEADER_OR_FOLLOWER);
    let current = &partition.current_leader;
    assert_eq!((current.leader_id, current.leader_epoch), (leader, epoch));
    let endpoints = rejected.node_endpoints.iter();
    let endpoints: Vec<_> = endpoints
        .map(|endpoint| (endpoint.node_id, endpoint.port))
        .collect();
    assert_eq!(endpoints, [leader_node]);
}
