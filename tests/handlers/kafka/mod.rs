//! Black-box tests of the Kafka protocol as specified in `docs/kafka.md`.

mod administration;
mod descriptions;
mod groups;
mod loggers;
mod many_cores;
mod moves;
mod nulls;
mod producers;
mod tools;
mod transactions;
mod validation;

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_fixture::Broker;
use corelog_harness::broker::free_ports;
use corelog_harness::{http, kafka, message_api};
use corelog_node::VirtualNodeOptions;
use corelog_steps::kafka::TOPIC;
use corelog_wire::{
    ApiVersionsRequest, ErrorCode, FetchPartition, FetchRequest, FetchTopic, MetadataRequest,
    MetadataRequestTopic, PartitionProduceData, ProduceRequest, TopicProduceData,
};

type Fixture = corelog_steps::kafka::Fixture<Broker>;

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
fn invalid_request_closes_the_connection_after_the_earlier_responses() {
    let fixture = Fixture::start();
    let waiting_fetch = FetchRequest {
        max_wait_ms: 50,
        min_bytes: 1,
        topics: vec![FetchTopic {
            topic: TOPIC.into(),
            partitions: vec![FetchPartition::default()],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let fetch = corelog_wire::frame::encode_request(7, None, 11, &waiting_fetch).unwrap();
    let unknown_api = b"\0\0\0\x0a\x27\x0f\0\0\0\0\0\x01\0\0";
    let mut stream = TcpStream::connect(fixture.broker.kafka_address()).unwrap();
    stream
        .write_all(&[&fetch.into_bytes()[..], unknown_api].concat())
        .unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    assert_eq!(response.get(4..8), Some(&7_i32.to_be_bytes()[..]));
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
pub struct VirtualNodes {
    pub broker: Broker,
    pub ports: [u16; 2],
}

impl VirtualNodes {
    pub fn start() -> Self {
        let ports = free_ports().unwrap();
        let nodes = VirtualNodeOptions {
            first: SocketAddr::from((Ipv4Addr::LOCALHOST, ports[0])),
            count: 2,
        };
        Self {
            broker: Broker::start_with(|options| options.nodes = Some(nodes)),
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
fn librdkafka_gets_no_leader_hints_for_large_topics() {
    let nodes = VirtualNodes::start();
    let mut http = http::Connection::open(&nodes.broker.http_address()).unwrap();
    message_api::create_topic(&mut http, "small", 1).unwrap();
    message_api::create_topic(&mut http, "large", 256).unwrap();
    for (library, topic, has_hint) in [
        ("librdkafka", "small", true),
        ("librdkafka", "large", false),
        ("kgo", "large", true),
    ] {
        let identify = ApiVersionsRequest {
            client_software_name: library.into(),
            client_software_version: "1".into(),
        };
        let publish = ProduceRequest {
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: topic.into(),
                partition_data: vec![PartitionProduceData {
                    index: 0,
                    records: corelog_steps::security::batch(1, 1).into(),
                }],
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        let rejected = corelog_harness::wait::for_value("a core rejects the publish", || {
            let mut responses = nodes.ports.iter().map(|port| {
                let mut connection = nodes.connect(*port);
                connection.request(&identify, 3).unwrap();
                let mut response = connection.request(&publish, 10).unwrap();
                response.responses[0].partition_responses.remove(0)
            });
            responses.find(|response| response.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER)
        });
        assert_eq!(
            rejected.current_leader.leader_id >= 0,
            has_hint,
            "{library}, {topic}"
        );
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
    let leader = topic.partitions[0].leader_id;
    let epoch = topic.partitions[0].leader_epoch;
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
