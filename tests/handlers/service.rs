//! The service layer applies the same limits and errors to Kafka and HTTP clients.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_fixture::Broker;
use corelog_harness::{http, kafka, message_api, wait};
use corelog_node::AutoOr;
use corelog_wire::frame::encode_request;
use corelog_wire::{
    DescribeGroupsRequest, ErrorCode, FetchPartition, FetchRequest, FetchTopic, JoinGroupRequest,
    JoinGroupRequestProtocol, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
    OffsetFetchRequest, OffsetFetchRequestTopic, PartitionProduceData, ProduceRequest,
    SyncGroupRequest, SyncGroupRequestAssignment, TopicProduceData,
};
use serde_json::{Value, json};

const MEMORY_BYTES: usize = 16 << 20;

/// A broker with two cores and the two-partition topic `orders`.
struct Fixture {
    broker: Broker,
    kafka: kafka::Connection,
    http: http::Connection,
}

impl Fixture {
    fn start() -> Self {
        let broker = Broker::start_with(|options| {
            options.settings.memory_bytes_per_core = AutoOr::Value(MEMORY_BYTES)
        });
        let mut http = http::Connection::open(&broker.http_address()).unwrap();
        message_api::create_topic(&mut http, "orders", 2).unwrap();
        let kafka = kafka::Connection::open(&broker.kafka_address()).unwrap();
        Self {
            broker,
            kafka,
            http,
        }
    }

    fn produce(&mut self, topic: &str, partition: i32, time_ms: i64, value: &[u8]) -> ErrorCode {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(time_ms, None, Some(value), &[]).unwrap();
        let batch = builder.build().unwrap().freeze();
        let response = self.kafka.produce(topic, partition, batch);
        response.unwrap().error_code
    }

    fn post(&mut self, path: &str, body: Value) -> Value {
        let response = self.http.request("POST", path, body.to_string().as_bytes());
        response.unwrap().json().unwrap()
    }

    fn get(&mut self, path: &str) -> Value {
        self.http.request("GET", path, b"").unwrap().json().unwrap()
    }
}

#[test]
fn both_protocols_limit_a_fetch_to_a_share_of_the_memory_budget() {
    const RECORD_BYTES: usize = 100_000;
    let mut fixture = Fixture::start();
    for index in 0..30 {
        let code = fixture.produce("orders", index % 2, 1, &[b'x'; RECORD_BYTES]);
        assert_eq!(code, ErrorCode::NONE);
    }
    let allowed = 1..=MEMORY_BYTES / 16 / RECORD_BYTES;
    let partition = |partition| FetchPartition {
        partition,
        partition_max_bytes: 8 << 20,
        ..FetchPartition::default()
    };
    let request = FetchRequest {
        max_bytes: 8 << 20,
        topics: vec![FetchTopic {
            topic: "orders".into(),
            partitions: vec![partition(0), partition(1)],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let response = fixture.kafka.request(&request, 12).unwrap();
    let partitions = response.responses[0].partitions.iter();
    let bytes: usize = partitions
        .map(|partition| partition.records.bytes_len())
        .sum();
    assert!(allowed.contains(&(bytes / RECORD_BYTES)), "{bytes} bytes");

    let body = json!({ "topic": "orders", "max_bytes": 8 << 20 });
    let response = fixture.post("/v1/groups/g/messages:fetch", body);
    let count = response["messages"].as_array().unwrap().len();
    assert!(allowed.contains(&count), "{count} messages");
}

#[test]
fn both_protocols_reject_the_same_publishes_with_the_same_code() {
    const FUTURE_MS: i64 = 1 << 50;
    let mut fixture = Fixture::start();
    for (name, settings) in [
        (
            "stamped",
            json!({ "message.timestamp.type": "LogAppendTime" }),
        ),
        (
            "recent",
            json!({ "message.timestamp.before.max.ms": "1000" }),
        ),
    ] {
        fixture.post("/v1/topics", json!({ "name": name, "settings": settings }));
    }
    for (topic, partition, time_ms, expected) in [
        ("orders", 0, 1, ErrorCode::NONE),
        ("orders", 0, FUTURE_MS, ErrorCode::INVALID_TIMESTAMP),
        ("recent", 0, 1, ErrorCode::INVALID_TIMESTAMP),
        ("stamped", 0, FUTURE_MS, ErrorCode::NONE),
        ("orders", 2, 1, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ("missing", 0, 1, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (
            "__consumer_offsets",
            0,
            1,
            ErrorCode::INVALID_TOPIC_EXCEPTION,
        ),
        ("__missing", 0, 1, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ("__corelog_new", 0, 1, ErrorCode::INVALID_TOPIC_EXCEPTION),
    ] {
        let code = fixture.produce(topic, partition, time_ms, b"v");
        assert_eq!(code, expected, "{topic}");
        let message = json!({ "payload": "v", "partition": partition, "created_at_ms": time_ms });
        let path = format!("/v1/topics/{topic}/messages:publish");
        let response = fixture.post(&path, json!({ "messages": [message] }));
        let code = response["kafka_code"].as_i64().unwrap_or(0);
        assert_eq!(code, i64::from(expected.0), "{response}");
    }
}

#[test]
fn http_errors_name_the_unknown_topic_or_partition() {
    let mut fixture = Fixture::start();
    let problem = fixture.get("/v1/topics/missing");
    assert_eq!(problem["detail"], "topic missing does not exist");
    let problem = fixture.get("/v1/topics/orders/partitions/7/messages/0");
    let detail = "topic orders has no partition 7; its partition count is 2";
    assert_eq!(problem["detail"], detail);
}

#[test]
fn request_with_more_entries_than_a_core_inbox_succeeds() {
    // An inbox holds 16,384 messages, and the memory budget allows 32,768 entries.
    const ENTRIES: i32 = 30_000;
    let mut fixture = Fixture::start();
    assert_eq!(fixture.produce("orders", 1, 1, b"v"), ErrorCode::NONE);
    // Only one of the two partitions is on the connection's core.
    for partition_index in 0..2 {
        let entry = |_| ListOffsetsPartition {
            partition_index,
            timestamp: -1,
            ..Default::default()
        };
        let request = ListOffsetsRequest {
            topics: vec![ListOffsetsTopic {
                name: "orders".into(),
                partitions: (0..ENTRIES).map(entry).collect(),
            }],
            ..ListOffsetsRequest::default()
        };
        let response = fixture.kafka.request(&request, 7).unwrap();
        let results = response.topics[0].partitions.iter();
        let correct = results.filter(|partition| partition.offset == i64::from(partition_index));
        assert_eq!(correct.count(), ENTRIES as usize);
    }
}

#[test]
fn offset_fetch_reports_a_repeated_partition_once() {
    let mut fixture = Fixture::start();
    fixture.kafka.commit("g", "orders", 0, 5).unwrap();
    let topic = OffsetFetchRequestTopic {
        name: "orders".into(),
        partition_indexes: vec![0, 0],
    };
    let request = OffsetFetchRequest {
        group_id: "g".into(),
        topics: Some(vec![topic; 2]),
        ..OffsetFetchRequest::default()
    };
    let response = fixture.kafka.request(&request, 7).unwrap();
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let offsets: Vec<i64> = partitions
        .map(|partition| partition.committed_offset)
        .collect();
    assert_eq!(offsets, [5]);
}

#[test]
fn malformed_oversized_produce_is_counted_as_malformed() {
    let mut fixture = Fixture::start();
    let mut stream = TcpStream::connect(fixture.broker.kafka_address()).unwrap();
    let length = (MEMORY_BYTES as u32 + 1).to_be_bytes();
    // A Produce v9 header whose count of tagged fields is an endless varint.
    let frame = [&length[..], &[0, 0, 0, 9, 0, 0, 0, 1, 0, 0], &[0xff; 5]].concat();
    stream.write_all(&frame).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0);
    wait::until("the malformed_body counter", || {
        let metrics = fixture.http.request("GET", "/metrics", b"").unwrap();
        String::from_utf8_lossy(&metrics.body).contains("reason=\"malformed_body\"} 1\n")
    });
}

#[test]
fn http_join_that_fails_after_a_retry_leaves_no_member() {
    let mut fixture = Fixture::start();
    let join = |kafka: &mut kafka::Connection, member_id: &str, metadata: &'static str| {
        let request = JoinGroupRequest {
            group_id: "g".into(),
            member_id: member_id.into(),
            session_timeout_ms: 600_000,
            rebalance_timeout_ms: 600_000,
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol {
                name: "range".into(),
                metadata: metadata.into(),
            }],
            ..JoinGroupRequest::default()
        };
        kafka.request(&request, 3).unwrap()
    };
    let member_count = |kafka: &mut kafka::Connection| {
        let request = DescribeGroupsRequest {
            groups: vec!["g".into()],
            ..DescribeGroupsRequest::default()
        };
        kafka.request(&request, 4).unwrap().groups[0].members.len()
    };
    let kafka = &mut fixture.kafka;
    let mut http = fixture.http;
    let leader = join(kafka, "", "a").member_id;
    let body = br#"{"topics": ["orders"], "session_timeout_ms": 600000}"#;
    let joining =
        std::thread::spawn(move || http.request("POST", "/v1/groups/g/members:join", body));
    wait::until("the second member", || member_count(kafka) == 2);
    join(kafka, &leader, "a");
    // New metadata starts another rebalance, so the broker repeats the HTTP member's join.
    let joined = join(kafka, &leader, "b");
    let malformed = joined
        .members
        .iter()
        .map(|member| SyncGroupRequestAssignment {
            member_id: member.member_id.clone(),
            assignment: Bytes::from_static(b"?"),
        });
    let sync = SyncGroupRequest {
        group_id: "g".into(),
        generation_id: joined.generation_id,
        member_id: leader,
        assignments: malformed.collect(),
        ..SyncGroupRequest::default()
    };
    kafka.request(&sync, 3).unwrap();
    let problem = joining.join().unwrap().unwrap().json().unwrap();
    assert_eq!(problem["type"], "inconsistent_group_protocol");
    assert_eq!(member_count(kafka), 1);
}

#[test]
fn one_busy_partition_can_fill_an_http_fetch() {
    let mut fixture = Fixture::start();
    for _ in 0..6 {
        assert_eq!(
            fixture.produce("orders", 0, 1, &[b'x'; 100_000]),
            ErrorCode::NONE
        );
    }
    let request =
        json!({"topic": "orders", "max_messages": 10, "max_bytes": 450_000, "max_wait_ms": 30_000});
    let response = fixture.post("/v1/groups/g/messages:fetch", request);
    assert_eq!(response["messages"].as_array().unwrap().len(), 4);
}

#[test]
fn pipelined_list_offsets_sees_exactly_the_earlier_produce_requests() {
    const ROUNDS: i64 = 20;
    let fixture = Fixture::start();
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(1, None, Some(b"value"), &[]).unwrap();
    let produce = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData {
            name: "orders".into(),
            partition_data: vec![PartitionProduceData {
                index: 0,
                records: builder.build().unwrap().freeze().into(),
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let latest = ListOffsetsRequest {
        topics: vec![ListOffsetsTopic {
            name: "orders".into(),
            partitions: vec![ListOffsetsPartition {
                timestamp: -1,
                ..Default::default()
            }],
        }],
        ..Default::default()
    };
    let frames = [
        encode_request(1, None, 9, &produce),
        encode_request(2, None, 1, &latest),
    ];
    let round = frames.map(|frame| frame.unwrap().into_bytes()).concat();
    let mut stream = TcpStream::connect(fixture.broker.kafka_address()).unwrap();
    stream.set_read_timeout(Some(wait::TIMEOUT)).unwrap();
    stream.write_all(&round.repeat(ROUNDS as usize)).unwrap();
    let mut next_response = || {
        let mut length = [0; 4];
        stream.read_exact(&mut length).unwrap();
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut response).unwrap();
        response
    };
    for expected in 1..=ROUNDS {
        next_response();
        // The offset is the last field of a version 1 response.
        assert_eq!(
            i64::from_be_bytes(*next_response().last_chunk().unwrap()),
            expected
        );
    }
}
