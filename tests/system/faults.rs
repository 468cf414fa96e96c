//! Bugs known from similar systems that a client of a single broker can observe.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_harness::broker::{Broker, Options};
use corelog_harness::wait;
use corelog_harness::{http, kafka, message_api};
use corelog_steps::faults::{batch, bump, fetch_request, payload_for, publish};
use corelog_steps::kafka::TOPIC;
use corelog_wire::frame::{decode_response, encode_request};
use corelog_wire::{
    DecodeLimits, ErrorCode, FetchPartition, FetchRequest, PartitionProduceData, ProduceRequest,
    Records, Request, TopicProduceData,
};

fn start(partitions: u32) -> Broker {
    let broker = Broker::start(Options::default()).unwrap();
    message_api::create_topic(&mut connect_http(&broker), TOPIC, partitions).unwrap();
    broker
}

fn connect_http(broker: &Broker) -> http::Connection {
    http::Connection::open(&broker.http_address()).unwrap()
}

fn connect_kafka(broker: &Broker) -> kafka::Connection {
    kafka::Connection::open(&broker.kafka_address()).unwrap()
}

/// The high watermark of partition 0.
fn high_watermark(kafka: &mut kafka::Connection) -> i64 {
    kafka.fetch(TOPIC, 0, 0).unwrap().high_watermark
}

/// Sends a request without reading the response.
fn send_request<R: Request>(stream: &mut TcpStream, request: &R, version: i16) {
    let frame = encode_request(1, Some("faults".into()), version, request).unwrap();
    stream.write_all(&frame.into_bytes()).unwrap();
}

fn read_response<R: Request>(stream: &mut TcpStream, version: i16) -> R::Response {
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame).unwrap();
    let response = decode_response::<R>(Bytes::from(frame), version, DecodeLimits::RESPONSE);
    response.unwrap().1
}

#[test]
fn recreated_topic_inherits_no_state() {
    let mut broker = start(1);
    let mut kafka = connect_kafka(&broker);
    let producer = kafka.init_producer().unwrap();
    for sequence in 0..3 {
        publish(&mut kafka, 0, batch(Some(producer), sequence, b"old"));
    }
    let mut http = connect_http(&broker);
    let messages = message_api::fetch(&mut http, "group", TOPIC, 10, 1_000).unwrap();
    assert_eq!(messages.len(), 3);
    message_api::commit(&mut http, "group", TOPIC, &messages).unwrap();
    assert_eq!(kafka.committed("group", TOPIC, 0).unwrap(), 3);

    let path = format!("/v1/topics/{TOPIC}");
    assert_eq!(http.request("DELETE", &path, b"").unwrap().status, 204);
    message_api::create_topic(&mut http, TOPIC, 1).unwrap();
    for kill in [false, true] {
        if kill {
            broker.kill9().unwrap();
            broker.restart().unwrap();
            kafka = connect_kafka(&broker);
        }
        let fetched = kafka.fetch(TOPIC, 0, 0).unwrap();
        assert_eq!(
            (fetched.error_code, fetched.high_watermark),
            (ErrorCode::NONE, 0)
        );
        assert_eq!(kafka.committed("group", TOPIC, 0).unwrap(), -1);
    }
    // Sequence 2 was the last one in the deleted topic. The new topic must not treat it as a
    // duplicate.
    let offset = publish(&mut kafka, 0, batch(Some(producer), 2, b"new"));
    assert_eq!(offset, 0);
    let messages =
        message_api::fetch(&mut connect_http(&broker), "group", TOPIC, 10, 1_000).unwrap();
    assert_eq!(messages.len(), 1);
    assert_eq!(messages[0].payload, b"new");
}

#[test]
fn five_in_flight_batches_are_deduplicated_after_kill() {
    let mut broker = start(1);
    let mut kafka = connect_kafka(&broker);
    let producer = kafka.init_producer().unwrap();
    publish(&mut kafka, 0, batch(None, -1, b"other producer"));
    let mut unread_stream = TcpStream::connect(broker.kafka_address()).unwrap();
    for sequence in 0..5 {
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: TOPIC.into(),
                partition_data: vec![PartitionProduceData {
                    index: 0,
                    records: batch(Some(producer), sequence, b"value").into(),
                }],
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        send_request(&mut unread_stream, &request, 9);
    }
    let deadline = Instant::now() + wait::TIMEOUT;
    while high_watermark(&mut kafka) < 6 {
        assert!(
            Instant::now() < deadline,
            "timed out waiting for five batches to commit"
        );
    }
    drop(unread_stream);
    for restarts in 0..2 {
        broker.kill9().unwrap();
        broker.restart().unwrap();
        kafka = connect_kafka(&broker);
        for sequence in 0..5 {
            let duplicate = batch(Some(producer), sequence, b"value");
            let offset = publish(&mut kafka, 0, duplicate);
            assert_eq!(offset, i64::from(sequence) + 1, "after {restarts} restarts");
        }
        assert_eq!(high_watermark(&mut kafka), 6);
    }
    let gap = kafka.produce(TOPIC, 0, batch(Some(producer), 6, b"value"));
    assert_eq!(
        gap.unwrap().error_code,
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
    );
    assert_eq!(
        publish(&mut kafka, 0, batch(Some(producer), 5, b"value")),
        6
    );
}

#[test]
fn producer_epoch_is_not_reissued_after_kill() {
    let mut broker = start(1);
    let (id, first_epoch) = connect_kafka(&broker).init_producer().unwrap();
    for round in 0..3 {
        let bumped = bump(&broker, (id, first_epoch));
        assert_eq!(bumped, (id, first_epoch + 1 + round));
        broker.kill9().unwrap();
        broker.restart().unwrap();
    }
}

/// A consumer that is slow to read a response must receive the requested bytes, regardless of the
/// broker's other reads and responses in the meantime.
#[test]
fn stalled_consumer_receives_intact_response() {
    const PARTITIONS: i32 = 4;
    const RECORDS: i64 = 100;
    let mut broker = start(PARTITIONS.unsigned_abs());
    let mut kafka = connect_kafka(&broker);
    for partition in 0..PARTITIONS {
        for offset in 0..RECORDS {
            let value = payload_for(record_seed(partition, offset));
            publish(&mut kafka, partition, batch(None, -1, &value));
        }
    }
    // The restart empties the cache, so the fetches below read from disk.
    broker.kill9().unwrap();
    broker.restart().unwrap();
    // Several megabytes per partition exceed the socket buffers.
    let fetch_from = |offset: i64| {
        let fetch_partition = |partition| FetchPartition {
            partition,
            fetch_offset: offset,
            partition_max_bytes: 4 << 20,
            ..FetchPartition::default()
        };
        fetch_request(32 << 20, (0..PARTITIONS).map(fetch_partition).collect())
    };
    let mut stalled: Vec<(i64, TcpStream)> = (0..6)
        .map(|number| {
            let offset = number * 10;
            let mut stream = TcpStream::connect(broker.kafka_address()).unwrap();
            send_request(&mut stream, &fetch_from(offset), 11);
            (offset, stream)
        })
        .collect();
    // Some consumers disconnect in the middle of a response.
    let mut aborted = stalled.split_off(4);
    for (_, stream) in &mut aborted {
        stream.read_exact(&mut [0; 1_000]).unwrap();
    }
    drop(aborted);
    let mut kafka = connect_kafka(&broker);
    for partition in 0..PARTITIONS {
        let mut next = 0;
        while next < RECORDS {
            let fetched = kafka.fetch(TOPIC, partition, next).unwrap();
            next = assert_content(partition, next, &fetched.records);
        }
    }
    for offset in RECORDS..RECORDS + 50 {
        let value = payload_for(record_seed(0, offset));
        publish(&mut kafka, 0, batch(None, -1, &value));
    }
    for (offset, mut stream) in stalled {
        let mut response = read_response::<FetchRequest>(&mut stream, 11);
        for partition_data in response.responses.remove(0).partitions {
            let end = assert_content(
                partition_data.partition_index,
                offset,
                &partition_data.records,
            );
            assert!(end > offset + 10);
        }
    }
}

/// A distinct payload seed for each record of the topic.
fn record_seed(partition: i32, offset: i64) -> i64 {
    i64::from(partition) * 1_000 + offset
}

/// Asserts that each batch contains the payload published at its offset. Returns the next offset.
fn assert_content(partition: i32, from: i64, records: &Records) -> i64 {
    let mut next = from;
    for found in corelog_batch::batches(records.to_bytes()) {
        // The last batch may be truncated.
        let Ok((header, bytes)) = found else { break };
        assert_eq!(header.base_offset, next);
        corelog_batch::verify_stored_batch(&bytes).unwrap();
        let expected = payload_for(record_seed(partition, next));
        let has_payload = bytes
            .windows(expected.len())
            .any(|window| window == expected);
        assert!(has_payload, "wrong payload at offset {next}");
        next += 1;
    }
    next
}

/// Opens a connection and sends up to 63 MiB of a 64 MiB frame. Stops early if the broker stops
/// reading.
fn send_partial_frame(address: &str) -> TcpStream {
    const MEBIBYTE: usize = 1 << 20;
    let mut stream = TcpStream::connect(address).unwrap();
    let timeout = Duration::from_millis(500);
    stream.set_write_timeout(Some(timeout)).unwrap();
    let mut sent = stream.write_all(&(64 * MEBIBYTE as i32).to_be_bytes());
    for _ in 0..63 {
        sent = sent.and_then(|()| stream.write_all(&[0; MEBIBYTE]));
    }
    stream
}

#[test]
fn incomplete_large_requests_do_not_block_other_clients() {
    let broker = Broker::start(Options {
        cores: 1,
        ..Options::default()
    })
    .unwrap();
    message_api::create_topic(&mut connect_http(&broker), TOPIC, 1).unwrap();
    let address = broker.kafka_address();
    // The total exceeds the core's memory budget of 1 GiB.
    let slow: Vec<_> = (0..20)
        .map(|_| {
            let address = address.clone();
            std::thread::spawn(move || send_partial_frame(&address))
        })
        .collect();
    let slow: Vec<TcpStream> = slow
        .into_iter()
        .map(|handle| handle.join().unwrap())
        .collect();
    let mut kafka = connect_kafka(&broker);
    let value = vec![7; 200_000];
    for offset in 0..20 {
        assert_eq!(publish(&mut kafka, 0, batch(None, 0, &value)), offset);
    }
    assert_eq!(high_watermark(&mut kafka), 20);
    drop(slow);
}

#[test]
fn broker_exits_when_data_directory_is_removed() {
    let mut broker = start(1);
    publish(&mut connect_kafka(&broker), 0, batch(None, 0, b"kept"));
    // The removal fails if the broker creates a file meanwhile.
    wait::until("the directory is removed", || {
        std::fs::remove_dir_all(broker.data_directory()).is_ok()
    });
    let deadline = Instant::now() + wait::TIMEOUT;
    while TcpStream::connect(broker.kafka_address()).is_ok() {
        assert!(Instant::now() < deadline, "the broker is still running");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(!broker.stop().unwrap().success());
}
