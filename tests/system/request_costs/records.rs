//! The cost of records: when they are stored, and when they are read.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use corelog_batch::headers::{APPLICATION_HEADERS_MAX, DELIVER_AT, MESSAGE_ID, OBJECT};
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions, Codec, HeaderRef};
use corelog_harness::access::Access;
use corelog_harness::broker::Broker;
use corelog_harness::{kafka, wait};
use corelog_steps::security::OPERATOR;
use corelog_wire::*;
use serde_json::{Value, json};

use super::{ADMIN, BUDGET_BYTES, Fixture, TENANT, TOPIC};
use crate::security::{Secured, Setup};
use crate::{is_long, payloads};

const CODECS: [Codec; 4] = [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

/// A topic that mirrors [`SOURCE`].
const MIRROR: &str = "mirror";
const SOURCE: [u8; 16] = [1; 16];

const RECORDS_MAX: usize = 1 << 20;
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// The memory of one validation permit: a batch, the buffer that it has outgrown, and a decoder.
const VALIDATION_BYTES: u64 = 2 * DECOMPRESSED_BYTES_MAX as u64;

const EMPTY_HEADER: HeaderRef<'static> = HeaderRef {
    key: b"",
    value: None,
};

fn header<'a>(name: &'a str, value: &'a str) -> HeaderRef<'a> {
    HeaderRef {
        key: name.as_bytes(),
        value: Some(value.as_bytes()),
    }
}

/// A batch of equal records, whose values consist of zeros.
fn batch(codec: Codec, records: usize, value_bytes: usize, headers: &[HeaderRef<'_>]) -> Bytes {
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    batch_at(now_ms, codec, records, value_bytes, headers)
}

fn batch_at(
    timestamp_ms: i64,
    codec: Codec,
    records: usize,
    value_bytes: usize,
    headers: &[HeaderRef<'_>],
) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        batch_bytes_max: usize::MAX,
        ..BatchOptions::default()
    });
    let value = vec![0; value_bytes];
    for _ in 0..records {
        builder
            .append(timestamp_ms, None, Some(&value), headers)
            .unwrap();
    }
    builder.build().unwrap().freeze()
}

fn call(secured: &Secured, user: &str, method: &str, path: &str, body: Value) -> Value {
    wait::for_value(path, || {
        let response = secured.request(0, &secured.user(user), method, path, &body);
        let json = response.json().unwrap_or_default();
        assert!(
            response.status < 300 || response.status == 503,
            "{path}: {json}"
        );
        (response.status < 300).then_some(json)
    })
}

fn create_topic(secured: &Secured, user: &str, name: &str, mut settings: Value) {
    settings["max.message.bytes"] = json!((32 << 20).to_string());
    let topic = json!({ "name": name, "partitions": 1, "settings": settings });
    call(secured, user, "POST", "/v1/topics", topic);
    secured.leader(user, name, 0);
}

fn create_mirror(secured: &Secured, user: &str) {
    let source = corelog_batch::payload::hex(&SOURCE);
    create_topic(
        secured,
        user,
        MIRROR,
        json!({ "corelog.mirror.source": source }),
    );
}

fn end_offset(secured: &Secured, user: &str, topic: &str) -> i64 {
    let topic = secured.get(user, &format!("/v1/topics/{topic}"));
    topic["partition_states"][0]["high_watermark"]
        .as_i64()
        .unwrap()
}

/// The result of one batch.
#[derive(Debug)]
struct Outcome {
    code: ErrorCode,
    message: String,
}

impl Outcome {
    fn new(code: ErrorCode, message: Option<WireString>) -> Self {
        let message = message
            .map(|text| text.as_str().to_owned())
            .unwrap_or_default();
        Self { code, message }
    }
}

/// Sends one Produce request that has `copies` of the batch.
fn produce(
    kafka: &mut kafka::Connection,
    topic: &str,
    batch: &Bytes,
    copies: usize,
) -> Vec<Outcome> {
    let partition = PartitionProduceData {
        index: 0,
        records: batch.clone().into(),
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData {
            name: topic.into(),
            partition_data: vec![partition; copies],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    };
    let topics = kafka.request(&request, 9).unwrap().responses;
    let partitions = topics
        .into_iter()
        .flat_map(|topic| topic.partition_responses);
    partitions
        .map(|partition| Outcome::new(partition.error_code, partition.error_message))
        .collect()
}

fn append_mirror(kafka: &mut kafka::Connection, batch: &Bytes, offset: i64) -> Outcome {
    let mut batch = batch.to_vec();
    corelog_batch::stamp(&mut batch, offset, corelog_batch::NO_LEADER_EPOCH);
    let request = AppendMirrorRequest {
        timeout_ms: 30_000,
        partitions: vec![AppendMirrorPartition {
            topic: MIRROR.into(),
            partition: 0,
            source_id: Uuid(SOURCE),
            records: Bytes::from(batch).into(),
        }],
    };
    let partition = kafka.request(&request, 0).unwrap().partitions.remove(0);
    Outcome::new(partition.error_code, partition.error_message)
}

/// A broker with a topic and a mirror that accept batches of any size.
struct Writer(Fixture);

impl Writer {
    const PLAIN: &str = "large-batches";

    fn start() -> Self {
        let fixture = Fixture::start();
        create_topic(&fixture.secured, ADMIN, Self::PLAIN, json!({}));
        create_mirror(&fixture.secured, ADMIN);
        Self(fixture)
    }

    /// Sends the batch with Produce and with AppendMirror. Checks their cost, and that a rejection stores nothing.
    fn write(&self, access: &Access, batch: &Bytes, charged_bytes: u64) -> [Outcome; 2] {
        let secured = &self.0.secured;
        let mut kafka = secured.kafka(0, access);
        [Self::PLAIN, MIRROR].map(|topic| {
            let end = end_offset(secured, ADMIN, topic);
            let (outcome, cost) = self.0.measure(|| match topic {
                MIRROR => append_mirror(&mut kafka, batch, end),
                _ => produce(&mut kafka, topic, batch, 1).remove(0),
            });
            cost.check_charged(batch.len(), charged_bytes).unwrap();
            assert_eq!(
                end_offset(secured, ADMIN, topic) > end,
                outcome.code.is_none()
            );
            outcome
        })
    }

    /// Writes the batch as the user without rights and as the admin. `limit` is part of the expected error.
    #[track_caller]
    fn check(&self, batch: &Bytes, limit: Option<&str>) {
        for outcome in self.write(&self.0.nobody(), batch, 0) {
            assert_eq!(outcome.code, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
        let rejections = || self.0.secured.counter("corelog_admission_rejections_total");
        let before = rejections();
        for outcome in self.write(&self.0.admin(), batch, VALIDATION_BYTES) {
            match limit {
                None => assert!(outcome.code.is_none(), "{outcome:?}"),
                Some(limit) => assert!(outcome.message.contains(limit), "{outcome:?}"),
            }
        }
        assert_eq!(rejections() - before, if limit.is_some() { 2 } else { 0 });
    }
}

#[test]
fn headers_are_bounded_with_every_codec() {
    let writer = Writer::start();
    for codec in CODECS.into_iter().chain([Codec::None]) {
        let most = vec![EMPTY_HEADER; APPLICATION_HEADERS_MAX];
        let records = if is_long() { 300 } else { 30 };
        writer.check(&batch(codec, records, 0, &most), None);
        let excessive = vec![EMPTY_HEADER; APPLICATION_HEADERS_MAX + 1];
        writer.check(&batch(codec, 1, 0, &excessive), Some("limit of 4096"));
    }
    for name in [MESSAGE_ID, DELIVER_AT] {
        let repeated = batch(Codec::Zstd, 1, 0, &[header(name, "1"); 2]);
        writer.check(&repeated, Some("only once"));
    }
    // The broker removes this header from a publish, but a mirror stores it.
    let repeated = batch(Codec::Zstd, 1, 0, &[header(OBJECT, "1"); 2]);
    let [published, mirrored] = writer.write(&writer.0.admin(), &repeated, VALIDATION_BYTES);
    assert!(published.code.is_none(), "{published:?}");
    assert!(mirrored.message.contains("only once"), "{mirrored:?}");
    writer.0.read_back();
}

#[test]
fn record_count_is_bounded() {
    let writer = Writer::start();
    writer.check(&batch(Codec::Zstd, RECORDS_MAX, 0, &[]), None);
    let excessive = batch(Codec::Zstd, RECORDS_MAX + 1, 0, &[]);
    writer.check(&excessive, Some("limit of 1048576"));
    writer.0.read_back();
}

/// Without `CORELOG_LONG=1`, this uses only the fastest codec, and reads nothing back.
#[test]
fn decompressed_size_is_bounded() {
    let codecs: &[Codec] = if is_long() { &CODECS } else { &[Codec::Zstd] };
    let writer = Writer::start();
    for &codec in codecs {
        writer.check(&batch(codec, 1, DECOMPRESSED_BYTES_MAX - 64, &[]), None);
        let excessive = batch(codec, 1, DECOMPRESSED_BYTES_MAX, &[]);
        writer.check(&excessive, Some("limit of 67108864"));
    }
    if is_long() {
        writer.0.read_back();
    }
}

#[test]
fn many_small_batches_yield_whether_or_not_they_are_valid() {
    let fixture = Fixture::start();
    let mut kafka = fixture.secured.kafka(0, &fixture.admin());
    let removed = [header(OBJECT, "")];
    let repeated = [header(MESSAGE_ID, "1"); 2];
    for (headers, is_valid) in [(&[][..], true), (&removed, true), (&repeated, false)] {
        let small = batch(Codec::Zstd, 1, 120_000, headers);
        let (outcomes, cost) = fixture.measure(|| produce(&mut kafka, TOPIC, &small, 500));
        assert!(
            outcomes
                .iter()
                .all(|outcome| outcome.code.is_none() == is_valid)
        );
        // One poll may decompress a few of them, not hundreds.
        assert!(
            cost.poll_work_max < 20_000 && cost.peak_bytes < 8 << 20,
            "{cost:?}"
        );
    }
}

#[test]
fn concurrent_readers_of_a_large_record_share_the_budget() {
    let fixture = Fixture::start();
    let secured = &fixture.secured;
    let large = batch(Codec::Zstd, 1, 30 << 20, &[]);
    let outcomes = produce(&mut secured.kafka(0, &fixture.admin()), TOPIC, &large, 1);
    assert!(outcomes[0].code.is_none(), "{outcomes:?}");
    let path = format!("/v1/topics/{TOPIC}/partitions/0/messages/0");
    let connections = Vec::from_iter((0..12).map(|_| secured.http(0, &fixture.admin())));
    let (statuses, cost) = fixture.measure(|| {
        let readers = connections.into_iter().map(|mut connection| {
            let path = path.clone();
            std::thread::spawn(move || {
                connection
                    .set_read_timeout(Duration::from_secs(120))
                    .unwrap();
                connection.request("GET", &path, b"").unwrap().status
            })
        });
        let readers = Vec::from_iter(readers);
        Vec::from_iter(readers.into_iter().map(|reader| reader.join().unwrap()))
    });
    assert!(statuses.contains(&200), "{statuses:?}");
    assert!(cost.peak_bytes < BUDGET_BYTES / 2 * 3, "{cost:?}");
}

#[test]
fn filter_without_matches_reads_a_bounded_amount_per_request() {
    const BATCHES: u64 = 100;
    const BATCH_RECORDS: usize = 500;
    let fixture = Fixture::start();
    let secured = &fixture.secured;
    // One fetch returns all of these batches, which expand to 50 MB.
    let compressed = batch(Codec::Zstd, BATCH_RECORDS, 1_000, &[]);
    let mut kafka = secured.kafka(0, &fixture.admin());
    for _ in 0..BATCHES {
        let outcomes = produce(&mut kafka, TOPIC, &compressed, 1);
        assert!(outcomes[0].code.is_none(), "{outcomes:?}");
    }
    let records = BATCHES * BATCH_RECORDS as u64;
    let measure = |verb: &str, body: &Value| {
        let path = format!("/v1/topics/{TOPIC}/messages:{verb}");
        let (page, cost) = fixture.measure(|| call(secured, ADMIN, "POST", &path, body.clone()));
        cost.check_charged(body.to_string().len(), 2 << 20).unwrap();
        page
    };
    // A naive comparison would take 500 steps at each byte.
    let filter = json!({ "text": "\0".repeat(500) + "x" });

    let mut search = json!({ "filter": filter });
    let mut scanned = 0;
    while scanned < records {
        let mut page = measure("search", &search);
        let total = page["progress"]["scanned_messages"].as_u64().unwrap();
        assert!(total - scanned < records / 2, "{page}");
        assert_eq!(page["next_cursor"].is_null(), total == records, "{page}");
        search["cursor"] = page["next_cursor"].take();
        scanned = total;
    }

    let positions = json!([{ "partition": 0, "offset": 0 }]);
    let tail = json!({ "filter": filter, "positions": positions, "max_wait_ms": 300_000 });
    let next = measure("read", &tail)["next_offsets"][0]["offset"].as_u64();
    assert!((1..records / 2).contains(&next.unwrap()), "{next:?}");
}

fn stored_bytes(fixture: &Fixture) -> u64 {
    let tenant = fixture.secured.get(ADMIN, &format!("/v1/tenants/{TENANT}"));
    tenant["usage"]["stored_bytes"]["used"].as_u64().unwrap()
}

#[test]
fn one_request_cannot_overshoot_the_storage_quota() {
    let fixture = Fixture::start();
    let secured = &fixture.secured;
    create_topic(
        secured,
        ADMIN,
        "plain",
        json!({ "compression.type": "uncompressed" }),
    );
    secured.set_quotas(
        TENANT,
        &json!({ "stored_bytes": 10 << 20, "ingress_bytes_per_s": 4 << 20 }),
    );
    let mut kafka = secured.kafka(0, &fixture.admin());
    let outcomes = produce(
        &mut kafka,
        "plain",
        &batch(Codec::Gzip, 1, 8_000_000, &[]),
        30,
    );
    assert!(outcomes[0].code.is_none(), "{outcomes:?}");
    assert!(
        outcomes[29].message.contains("stored_bytes"),
        "{outcomes:?}"
    );
    assert_eq!(end_offset(secured, ADMIN, "plain"), 1);
}

#[test]
fn retry_logs_stay_near_the_storage_quota() {
    const QUOTA_BYTES: u64 = 16 << 20;
    let fixture = Fixture::start();
    let secured = &fixture.secured;
    secured.set_quotas(TENANT, &json!({ "stored_bytes": QUOTA_BYTES }));
    let due_ms = (UNIX_EPOCH.elapsed().unwrap().as_millis() + 3_600_000).to_string();
    let delayed = batch(Codec::Zstd, 1, 1 << 20, &[header(DELIVER_AT, &due_ms)]);
    produce(
        &mut secured.kafka(0, &fixture.admin()),
        TOPIC,
        &delayed,
        200,
    );
    wait::for_state(|| stored_bytes(&fixture), |bytes| *bytes > 0);
    let fetch = json!({ "topic": TOPIC, "lease_ms": 60_000, "max_wait_ms": 100 });
    let fetch_and_measure = || {
        call(
            secured,
            ADMIN,
            "POST",
            "/v1/groups/workers/messages:fetch",
            fetch.clone(),
        );
        stored_bytes(&fixture)
    };
    wait::for_state(fetch_and_measure, |bytes| *bytes >= QUOTA_BYTES / 2);
    assert!(stored_bytes(&fixture) < 2 * QUOTA_BYTES);
}

#[test]
fn record_with_the_most_headers_can_be_retried_dead_lettered_mirrored_and_redriven() {
    let fixture = Fixture::start();
    let secured = &fixture.secured;
    let post = |path: &str, body| {
        call(
            secured,
            ADMIN,
            "POST",
            &format!("/v1/groups/workers/{path}"),
            body,
        )
    };
    let lease = || {
        let fetch = json!({ "topic": TOPIC, "lease_ms": 60_000, "max_wait_ms": 100 });
        let message = wait::for_value("a message is leased", || {
            post("messages:fetch", fetch.clone())["messages"]
                .get(0)
                .cloned()
        });
        assert_eq!(
            message["headers"].as_array().unwrap().len(),
            APPLICATION_HEADERS_MAX
        );
        message["receipt"].clone()
    };
    let mut kafka = secured.kafka(0, &fixture.admin());
    let most = batch(
        Codec::Zstd,
        1,
        0,
        &vec![EMPTY_HEADER; APPLICATION_HEADERS_MAX],
    );
    assert!(produce(&mut kafka, TOPIC, &most, 1)[0].code.is_none());
    post(
        "messages:nack",
        json!({ "receipts": [lease()], "delay_ms": 0 }),
    );
    post(
        "messages:nack",
        json!({ "receipts": [lease()], "error_class": "permanent" }),
    );

    let list = format!("/v1/groups/workers/dead-letters?topic={TOPIC}");
    let topic = wait::for_value("the dead letter is stored", || {
        let page = secured.get(ADMIN, &list);
        page["dead_letters"].get(0)?;
        Some(page["dead_letter_topic"].as_str()?.to_owned())
    });
    let stored = kafka.fetch(&topic, 0, 0).unwrap().records.to_bytes();
    let copy =
        corelog_batch::compaction::without_producer(BatchHeader::parse(&stored).unwrap(), &stored);
    create_mirror(secured, ADMIN);
    let mirrored = append_mirror(&mut kafka, &copy, 0);
    assert!(mirrored.code.is_none(), "{mirrored:?}");

    post("redrives", json!({ "topic": TOPIC }));
    lease();
    fixture.read_back();
}

fn plant(secured: &mut Secured, user: &str, topic: &str, batch: &Bytes) {
    let kafka = secured.kafka(0, &secured.user(user));
    plant_in(&mut secured.cluster.brokers[0], kafka, topic, batch);
}

/// Stores a batch that a broker would reject, by overwriting a valid one of the same size in an empty topic.
/// Leaves the broker stopped.
fn plant_in(broker: &mut Broker, mut kafka: kafka::Connection, topic: &str, batch: &Bytes) {
    let timestamp_ms = BatchHeader::parse(batch).unwrap().max_timestamp_ms;
    let mut candidates = (0..=batch.len())
        .rev()
        .map(|bytes| batch_at(timestamp_ms, Codec::None, 1, bytes, &[]));
    let valid = candidates.find(|valid| valid.len() == batch.len()).unwrap();
    let outcomes = produce(&mut kafka, topic, &valid, 1);
    assert!(outcomes[0].code.is_none(), "{outcomes:?}");
    broker.stop().unwrap();
    // The base offset, the length and the leader epoch stay.
    let kept_bytes = 16;
    let is_valid_batch = |path: &std::path::PathBuf| {
        let mut start = vec![0; valid.len()];
        let read = std::fs::File::open(path)
            .unwrap()
            .read_exact_at(&mut start, 0);
        read.is_ok() && start[kept_bytes..] == valid[kept_bytes..]
    };
    let segment = broker.segments().unwrap().into_iter().find(is_valid_batch);
    let file = OpenOptions::new()
        .write(true)
        .open(segment.unwrap())
        .unwrap();
    file.write_all_at(&batch[kept_bytes..], kept_bytes as u64)
        .unwrap();
    file.sync_all().unwrap();
}

#[test]
fn repeated_object_header_yields_no_foreign_payload() {
    let mut fixture = payloads::Fixture::start(Setup::standalone());
    let secret = corelog_steps::payloads::sample(1_000, 1);
    let session = fixture.upload("videos", &secret);
    assert_eq!(fixture.publish("videos", &session).status, 200);
    let foreign = header(OBJECT, session["upload_id"].as_str().unwrap());
    let forged = batch(Codec::None, 1, 1, &[foreign, header(OBJECT, "-")]);

    create_mirror(&fixture.secured, OPERATOR);
    let mut kafka = fixture.secured.kafka(0, &fixture.access());
    for batch in [&forged, &batch(Codec::None, 1, 1, &[foreign])] {
        assert!(!append_mirror(&mut kafka, batch, 0).code.is_none());
    }
    assert_eq!(end_offset(&fixture.secured, OPERATOR, MIRROR), 0);

    create_topic(&fixture.secured, OPERATOR, "own", json!({}));
    plant(&mut fixture.secured, OPERATOR, "own", &forged);
    fixture.secured.cluster.brokers[0].restart().unwrap();
    fixture.secured.leader(OPERATOR, "own", 0);
    assert_eq!(fixture.message("own", 0).get("payload_ref"), None);
    assert_eq!(fixture.read_raw("own", 0).unwrap().body, [0]);
}
