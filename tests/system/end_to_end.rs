//! End-to-end test: publishes a real file as keyed lines with kcat and HTTP. Consumer groups must
//! read it back byte for byte and in per-key order, before and after a SIGKILL of the broker.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};

use corelog_harness::broker::{Broker, Options};
use corelog_harness::http::Connection;
use corelog_harness::message_api::{self, Message};
use corelog_harness::package_index::{KeyedLine, keyed_lines};

const LINES: usize = 120_000;
const PARTITIONS: u32 = 8;
const HTTP_BATCH: usize = 1_000;
const KCAT_TOPIC: &str = "packages-kcat";
const HTTP_TOPIC: &str = "packages-http";

#[test]
fn package_index_yields_enough_tab_separable_lines() {
    let lines = keyed_lines(LINES).unwrap();
    assert_eq!(lines.len(), LINES);
    for (key, line) in lines {
        assert!(!key.is_empty() && !key.contains(['\t', '\n']), "{key:?}");
        assert!(!line.is_empty() && !line.contains('\n'), "{line:?}");
    }
}

#[test]
#[ignore = "requires kcat"]
fn file_round_trips_in_key_order_before_and_after_kill() {
    let lines = keyed_lines(LINES).unwrap();
    assert!(lines.len() >= 100_000);
    let mut broker = Broker::start(Options::default()).unwrap();
    let mut http = Connection::open(&broker.http_address()).unwrap();
    for topic in [KCAT_TOPIC, HTTP_TOPIC] {
        message_api::create_topic(&mut http, topic, PARTITIONS).unwrap();
    }
    publish_with_kcat(&broker, KCAT_TOPIC, &lines);
    publish_with_http(&mut http, HTTP_TOPIC, &lines);

    let mut before = Vec::new();
    for topic in [KCAT_TOPIC, HTTP_TOPIC] {
        let by_kcat = consume_with_kcat(&broker, "kcat-before", topic, lines.len());
        let by_http = consume_with_http(&mut http, "http-before", topic, lines.len());
        assert_same_content(&lines, &by_kcat);
        assert_eq!(
            by_kcat, by_http,
            "Kafka and HTTP returned different messages for {topic}"
        );
        before.push(by_kcat);
    }
    assert_eq!(
        partitions_by_key(&before[0]),
        partitions_by_key(&before[1]),
        "Kafka and HTTP assigned keys to different partitions"
    );

    broker.kill9().unwrap();
    let ready_after = broker.restart().unwrap();
    eprintln!("restart after the kill took {ready_after:?}");

    let mut http = Connection::open(&broker.http_address()).unwrap();
    for (topic, before) in [KCAT_TOPIC, HTTP_TOPIC].into_iter().zip(before) {
        let by_kcat = consume_with_kcat(&broker, "kcat-after", topic, lines.len());
        assert_eq!(before, by_kcat, "{topic} changed after the kill");
        let by_http = consume_with_http(&mut http, "http-after", topic, lines.len());
        assert_eq!(before, by_http, "{topic} changed after the kill");
        let redelivered = message_api::fetch(&mut http, "http-before", topic, 10, 200).unwrap();
        assert!(
            redelivered.is_empty(),
            "committed offsets were lost after the kill"
        );
    }
}

fn publish_with_kcat(broker: &Broker, topic: &str, lines: &[KeyedLine]) {
    let mut kcat = Command::new("kcat")
        .args(["-P", "-b", &broker.kafka_address(), "-t", topic])
        .args(["-K", "\t", "-X", "partitioner=murmur2_random"])
        .args(["-X", "acks=all", "-X", "enable.idempotence=true"])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = std::io::BufWriter::new(kcat.stdin.take().unwrap());
    for (key, line) in lines {
        writeln!(input, "{key}\t{line}").unwrap();
    }
    drop(input);
    let status = kcat.wait().unwrap();
    assert!(status.success(), "kcat -P: {status}");
}

fn publish_with_http(http: &mut Connection, topic: &str, lines: &[KeyedLine]) {
    for batch in lines.chunks(HTTP_BATCH) {
        let messages: Vec<(&str, &str)> = batch
            .iter()
            .map(|(key, line)| (key.as_str(), line.as_str()))
            .collect();
        message_api::publish(http, topic, &messages).unwrap();
    }
}

/// Consumes `count` messages in a kcat consumer group. Returns them sorted by partition and offset.
fn consume_with_kcat(broker: &Broker, group: &str, topic: &str, count: usize) -> Vec<Message> {
    let output = Command::new("timeout")
        .args(["120", "kcat", "-q", "-b", &broker.kafka_address()])
        .args(["-X", "auto.offset.reset=earliest", "-c", &count.to_string()])
        // The key and value are length-prefixed because they can contain any bytes.
        .args(["-f", "%p %o %K %S %k%s"])
        .args(["-G", &format!("{group}-{topic}"), topic])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "kcat -G: {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    let messages = parse_kcat(&output.stdout);
    assert_eq!(messages.len(), count, "wrong message count from kcat");
    sort_by_partition_and_offset(messages)
}

fn parse_kcat(mut bytes: &[u8]) -> Vec<Message> {
    let mut messages = Vec::new();
    while !bytes.is_empty() {
        let mut number = || {
            let end = bytes.iter().position(|byte| *byte == b' ').unwrap();
            let text = std::str::from_utf8(&bytes[..end]).unwrap();
            bytes = &bytes[end + 1..];
            text.parse::<i64>().unwrap()
        };
        let [partition, offset, key_length, payload_length] = std::array::from_fn(|_| number());
        let (key, rest) = bytes.split_at(key_length.max(0) as usize);
        let (payload, rest) = rest.split_at(payload_length.max(0) as usize);
        messages.push(Message {
            partition: partition as i32,
            offset,
            key: key.to_vec(),
            payload: payload.to_vec(),
        });
        bytes = rest;
    }
    messages
}

/// Consumes `count` messages in an HTTP consumer group, committing after each fetch. Returns them
/// sorted by partition and offset.
fn consume_with_http(
    http: &mut Connection,
    group: &str,
    topic: &str,
    count: usize,
) -> Vec<Message> {
    let mut messages = Vec::new();
    loop {
        let fetched = message_api::fetch(http, group, topic, HTTP_BATCH, 200).unwrap();
        if fetched.is_empty() {
            break;
        }
        message_api::commit(http, group, topic, &fetched).unwrap();
        messages.extend(fetched);
        assert!(
            messages.len() <= count,
            "consumed more messages than were published"
        );
    }
    assert_eq!(messages.len(), count, "wrong message count from HTTP");
    sort_by_partition_and_offset(messages)
}

/// Asserts that each partition's messages arrived in order, then sorts all messages.
fn sort_by_partition_and_offset(mut messages: Vec<Message>) -> Vec<Message> {
    let mut next = BTreeMap::new();
    for message in &messages {
        let expected = next.entry(message.partition).or_insert(0);
        assert_eq!(message.offset, *expected, "partition {}", message.partition);
        *expected += 1;
    }
    messages.sort();
    messages
}

/// Asserts that both sides have the same keys, and the same lines in the same order for each key.
fn assert_same_content(lines: &[KeyedLine], messages: &[Message]) {
    let mut expected: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
    for (key, line) in lines {
        let key_lines = expected.entry(key.as_bytes()).or_default();
        key_lines.push(line.as_bytes());
    }
    let mut actual: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
    for message in messages {
        actual
            .entry(&message.key)
            .or_default()
            .push(&message.payload);
    }
    assert_eq!(expected.len(), actual.len(), "key counts differ");
    for (key, lines) in expected {
        let key_text = String::from_utf8_lossy(key);
        assert!(
            actual.get(key) == Some(&lines),
            "the lines of {key_text:?} differ"
        );
    }
}

/// Maps each key to its partition. Panics if a key appears in more than one.
fn partitions_by_key(messages: &[Message]) -> BTreeMap<&[u8], i32> {
    let mut partitions = BTreeMap::new();
    for message in messages {
        let partition = *partitions
            .entry(message.key.as_slice())
            .or_insert(message.partition);
        assert_eq!(
            partition, message.partition,
            "key appears in two partitions"
        );
    }
    partitions
}
