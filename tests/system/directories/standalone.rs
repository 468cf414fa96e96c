//! The logs and the metadata of a standalone broker, and the refusal of a data directory of an unsupported version.
//!
//! The directory has batches in every codec, closed segments, a clean-shutdown checkpoint followed by more writes and
//! a SIGKILL, a deleted topic, producer state, group offsets, a tenant with users, an ACL and a quota, a compacted topic,
//! a journal and cluster settings.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec, HeaderRef};
use corelog_harness::access::Access;
use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::scratch::Scratch;
use corelog_harness::{http, kafka, message_api, wait};
use corelog_wire::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, ErrorCode};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The writes that a broker acknowledged.
#[derive(Default, Serialize, Deserialize)]
pub struct Manifest {
    /// Batches as they were published, by topic, partition and offset.
    #[serde(with = "pairs")]
    batches: BTreeMap<(String, i32, i64), Bytes>,
    /// Offsets by group, topic and partition.
    #[serde(with = "pairs")]
    offsets: BTreeMap<(String, String, i32), i64>,
    /// The next sequence number, by producer id, producer epoch, topic and partition.
    #[serde(with = "pairs")]
    producers: BTreeMap<(i64, i16, String, i32), i32>,
    /// The writes of the tenant `shop`.
    tenant: Option<Box<Manifest>>,
}

/// Stores a map as a list of pairs, because a key in JSON cannot be a tuple.
mod pairs {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(
        map: &BTreeMap<impl Serialize, impl Serialize>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(map)
    }

    pub fn deserialize<
        'de,
        D: Deserializer<'de>,
        K: Deserialize<'de> + Ord,
        V: Deserialize<'de>,
    >(
        deserializer: D,
    ) -> Result<BTreeMap<K, V>, D::Error> {
        Vec::<(K, V)>::deserialize(deserializer).map(BTreeMap::from_iter)
    }
}

impl Manifest {
    fn publish(
        &mut self,
        kafka: &mut kafka::Connection,
        topic: &str,
        partition: i32,
        batch: Bytes,
    ) -> i64 {
        let response = kafka.produce(topic, partition, batch.clone()).unwrap();
        assert_eq!(response.error_code, ErrorCode::NONE);
        let key = (topic.to_owned(), partition, response.base_offset);
        assert!(
            self.batches.insert(key, batch).is_none(),
            "duplicate base offset"
        );
        response.base_offset
    }

    fn commit(&mut self, kafka: &mut kafka::Connection, group: &str, topic: &str, offset: i64) {
        kafka.commit(group, topic, 0, offset).unwrap();
        let key = (group.to_owned(), topic.to_owned(), 0);
        self.offsets.insert(key, offset);
    }
}

fn batch(codec: Codec, producer: Option<(i64, i16)>, sequence: i32, values: &[Vec<u8>]) -> Bytes {
    let (producer_id, producer_epoch) = producer.unwrap_or((-1, -1));
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        producer_id,
        producer_epoch,
        base_sequence: sequence,
        ..BatchOptions::default()
    });
    let headers = [HeaderRef {
        key: b"kind",
        value: Some(b"kept"),
    }];
    for (value, timestamp_ms) in values.iter().zip(1_700_000_000_000_i64..) {
        let key = value.get(..4);
        builder
            .append(timestamp_ms, key, Some(value), &headers)
            .unwrap();
    }
    builder.build().unwrap().freeze()
}

fn values(from: u32, count: u32) -> Vec<Vec<u8>> {
    (from..from + count)
        .map(|number| format!("{number:04} a record that is kept").into_bytes())
        .collect()
}

fn create_topics(kafka: &mut kafka::Connection, segment_bytes: &str) {
    let setting = |name: &str, value: &str| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
    };
    let topic = |name: &str, partitions: i32| CreatableTopic {
        name: name.into(),
        num_partitions: partitions,
        replication_factor: -1,
        configs: vec![
            setting("retention.ms", "-1"),
            setting("segment.bytes", segment_bytes),
            setting("min.insync.replicas", "1"),
        ],
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest {
        topics: vec![
            topic("codecs", 2),
            topic("rolled", 1),
            topic("gone", 1),
            topic("empty", 3),
        ],
        ..CreateTopicsRequest::default()
    };
    let response = kafka.request(&request, 4).unwrap();
    for created in response.topics {
        assert_eq!(created.error_code, ErrorCode::NONE, "{created:?}");
    }
}

/// Starts a broker with these further arguments and environment variables.
pub fn start(
    data: &Path,
    arguments: Vec<String>,
    variables: Vec<(&'static str, &'static str)>,
) -> Broker {
    let mut broker = Broker::new(Options {
        data_directory: Some(data.to_owned()),
        is_cluster_member: true,
        arguments,
        ..Options::default()
    })
    .unwrap();
    broker.variables = variables;
    broker.restart().unwrap();
    broker
}

/// Populates a data directory, with a clean shutdown halfway.
pub fn populate(broker: &mut Broker) -> Manifest {
    let mut manifest = Manifest::default();
    let mut kafka = kafka::Connection::open(&broker.kafka_address()).unwrap();
    create_topics(&mut kafka, "262144");
    let producer = kafka.init_producer().unwrap();
    let mut next_sequence = 0;
    for is_first_run in [true, false] {
        for (number, codec) in (0..).zip(Codec::ALL) {
            let non_idempotent = batch(codec, None, -1, &values(number * 10, 3));
            manifest.publish(&mut kafka, "codecs", 0, non_idempotent);
            let idempotent = batch(
                codec,
                Some(producer),
                next_sequence,
                &values(number * 10, 2),
            );
            manifest.publish(&mut kafka, "codecs", 1, idempotent);
            next_sequence += 2;
        }
        // These records fill segments but compress to almost nothing in the archive.
        for fill in 0..9 {
            let large = batch(Codec::None, None, -1, &[vec![fill; 60_000]]);
            manifest.publish(&mut kafka, "rolled", 0, large);
        }
        manifest.commit(
            &mut kafka,
            "kafka-readers",
            "codecs",
            if is_first_run { 3 } else { 7 },
        );
        if is_first_run {
            manifest.commit(&mut kafka, "early-readers", "rolled", 2);
            kafka
                .produce("gone", 0, batch(Codec::None, None, -1, &values(0, 1)))
                .unwrap();
            let mut http = http::Connection::open(&broker.http_address()).unwrap();
            let deleted = http.request("DELETE", "/v1/topics/gone", b"").unwrap();
            assert_eq!(deleted.status, 204);
            populate_compacted_topic(broker);
            assert!(broker.stop().unwrap().success());
            broker.restart().unwrap();
            kafka = kafka::Connection::open(&broker.kafka_address()).unwrap();
        }
    }
    manifest.producers.insert(
        (producer.0, producer.1, "codecs".to_owned(), 1),
        next_sequence,
    );
    let mut http = http::Connection::open(&broker.http_address()).unwrap();
    let messages = message_api::fetch(&mut http, "http-readers", "rolled", 3, 1_000).unwrap();
    message_api::commit(&mut http, "http-readers", "rolled", &messages).unwrap();
    let key = ("http-readers".to_owned(), "rolled".to_owned(), 0);
    manifest.offsets.insert(key, messages.len() as i64);
    manifest.tenant = Some(Box::new(populate_tenant(broker)));
    populate_config(broker);
    manifest
}

/// Kills the broker while a batch is only in its journal.
pub fn kill_with_journal(broker: &mut Broker, manifest: &mut Manifest) {
    let mut kafka = broker.kafka().unwrap();
    let journaled = || broker.counter("corelog_journal_appends_total").unwrap();
    wait::until("a batch is in the journal", || {
        let before = journaled();
        let small = batch(Codec::None, None, -1, &values(0, 1));
        manifest.publish(&mut kafka, "codecs", 0, small);
        journaled() > before
    });
    broker.kill9().unwrap();
}

fn populate_config(broker: &Broker) {
    for change in [
        json!({ "settings": { "default_retention_ms": "-1" } }),
        json!({ "settings": { "scrub_interval_ms": "3600000" }, "broker": 1 }),
    ] {
        let mut http = broker.http().unwrap();
        let response = http.request("PATCH", "/v1/cluster/config", change.to_string().as_bytes());
        assert_eq!(response.unwrap().status, 200);
    }
}

/// Publishes the values `from..from + 4` of one key, and waits until compaction has removed the first of them.
fn overwrite_key(broker: &Broker, from: u8) {
    let mut kafka = broker.kafka().unwrap();
    let offsets = Vec::from_iter((from..from + 4).map(|number| {
        let value = [b"same".as_slice(), &[number; 40_000]].concat();
        let stored = kafka.produce("table", 0, batch(Codec::None, None, -1, &[value]));
        stored.unwrap().base_offset
    }));
    wait::until("the topic is compacted", || {
        !compacted_offsets(broker).contains(&offsets[0])
    });
}

/// The base offsets of the batches that have records.
fn compacted_offsets(broker: &Broker) -> Vec<i64> {
    let mut kafka = broker.kafka().unwrap();
    let mut offsets = Vec::new();
    let mut next = 0;
    loop {
        let fetched = kafka.fetch("table", 0, next).unwrap();
        assert_eq!(fetched.error_code, ErrorCode::NONE);
        if next == fetched.high_watermark {
            return offsets;
        }
        for (header, _) in corelog_batch::batches(fetched.records.to_bytes()).flatten() {
            offsets.extend((header.record_count > 0).then_some(header.base_offset));
            next = header.next_offset();
        }
    }
}

fn populate_compacted_topic(broker: &Broker) {
    let settings = json!({ "cleanup.policy": "compact", "segment.bytes": "65536", "min.cleanable.dirty.ratio": "0" });
    let mut http = broker.http().unwrap();
    let topic = json!({ "name": "table", "partitions": 1, "settings": settings });
    http.post("/v1/topics", &topic).unwrap();
    message_api::publish(&mut http, "table", &[("other", "kept")]).unwrap();
    overwrite_key(broker, 0);
}

/// Asserts that removed values stay removed, and that compaction continues.
fn assert_compacted_topic(broker: &Broker) {
    let offsets = compacted_offsets(broker);
    assert!(
        offsets[0] == 0 && offsets[1] > 1 && offsets.ends_with(&[4]),
        "{offsets:?}"
    );
    overwrite_key(broker, 4);
    let offsets = compacted_offsets(broker);
    assert!(
        offsets[0] == 0 && offsets[1] > 5 && offsets.ends_with(&[8]),
        "{offsets:?}"
    );
}

const PASSWORD: &str = "reference-password";

fn connect_as(broker: &Broker, user: &str) -> kafka::Connection {
    let access = Access::default().with_password(user, PASSWORD);
    kafka::Connection::open_as(&broker.kafka_address(), &access).unwrap()
}

/// Creates a tenant that uses the same topic and group names as the tenant `default`.
fn populate_tenant(broker: &Broker) -> Manifest {
    let user =
        |name, role| json!({ "name": name, "tenant": "shop", "role": role, "password": PASSWORD });
    let acl = json!({ "user": "bob", "resource_type": "topic", "resource": "codecs", "operation": "read" });
    for (path, body) in [
        (
            "/v1/tenants",
            json!({ "name": "shop", "quotas": { "partitions": 7 } }),
        ),
        ("/v1/users", user("alice", "admin")),
        ("/v1/users", user("bob", "user")),
        ("/v1/tenants/shop/acls", json!({ "acls": [acl] })),
    ] {
        let response = broker
            .http()
            .unwrap()
            .request("POST", path, body.to_string().as_bytes());
        assert!(response.unwrap().status < 300, "{path}");
    }
    let mut manifest = Manifest::default();
    let mut kafka = connect_as(broker, "alice");
    create_topics(&mut kafka, "1048576");
    let (id, epoch) = kafka.init_producer().unwrap();
    let records = batch(Codec::None, Some((id, epoch)), 0, &values(900, 2));
    manifest.publish(&mut kafka, "codecs", 0, records);
    manifest
        .producers
        .insert((id, epoch, "codecs".into(), 0), 2);
    manifest.commit(&mut kafka, "kafka-readers", "codecs", 1);
    manifest
}

fn assert_tenant(broker: &Broker, manifest: &Manifest, phase: &str) {
    let [mut alice, mut bob] = ["alice", "bob"].map(|user| connect_as(broker, user));
    assert_batches(&mut bob, manifest, phase);
    let denied = bob.fetch("rolled", 0, 0).unwrap().error_code;
    assert_eq!(denied, ErrorCode::TOPIC_AUTHORIZATION_FAILED, "{phase}");
    assert_offsets(&mut alice, manifest, phase);
    assert_producers(&mut alice, manifest, phase);
    let quotas = corelog_harness::zones::get_json(broker, "/v1/tenants/shop/quotas");
    assert_eq!(quotas, Some(json!({ "partitions": 7 })), "{phase}");
}

fn assert_offsets(kafka: &mut kafka::Connection, manifest: &Manifest, phase: &str) {
    for ((group, topic, partition), offset) in &manifest.offsets {
        let found = kafka.committed(group, topic, *partition).unwrap();
        assert_eq!(found, *offset, "{group} in {topic}, {phase}");
    }
}

/// Asserts that this build reads everything in the manifest and accepts further writes.
pub fn check(broker: &mut Broker, manifest: &Manifest) {
    assert!(
        manifest.batches.len() > 20 && manifest.offsets.len() > 2 && !manifest.producers.is_empty()
    );
    for phase in ["on first open", "after a kill", "after a clean shutdown"] {
        let mut kafka = kafka::Connection::open(&broker.kafka_address()).unwrap();
        assert_batches(&mut kafka, manifest, phase);
        assert_offsets(&mut kafka, manifest, phase);
        if let Some(tenant) = &manifest.tenant {
            assert_tenant(broker, tenant, phase);
        }
        let deleted = kafka.fetch("gone", 0, 0).unwrap();
        assert_eq!(deleted.error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        let empty = kafka.fetch("empty", 2, 0).unwrap();
        assert_eq!(
            (empty.error_code, empty.high_watermark),
            (ErrorCode::NONE, 0)
        );
        assert_producers(&mut kafka, manifest, phase);
        match phase {
            "on first open" => broker.kill9().unwrap(),
            _ => assert!(broker.stop().unwrap().success()),
        }
        broker.restart().unwrap();
    }
    assert_accepts_writes(broker, manifest);
    assert_compacted_topic(broker);
}

/// Asserts that every batch is at its original offset and that there are no other batches.
fn assert_batches(kafka: &mut kafka::Connection, manifest: &Manifest, phase: &str) {
    let mut remaining = manifest.batches.clone();
    let partitions: BTreeSet<(String, i32)> = manifest
        .batches
        .keys()
        .map(|(topic, partition, _)| (topic.clone(), *partition))
        .collect();
    for (topic, partition) in partitions {
        let mut next_offset = 0;
        loop {
            let fetched = kafka.fetch(&topic, partition, next_offset).unwrap();
            assert_eq!(fetched.error_code, ErrorCode::NONE);
            if next_offset >= fetched.high_watermark {
                break;
            }
            for found in corelog_batch::batches(fetched.records.to_bytes()) {
                // The last batch may be truncated.
                let Ok((header, bytes)) = found else { break };
                corelog_batch::verify_stored_batch(&bytes).unwrap();
                let key = (topic.clone(), partition, header.base_offset);
                if let Some(published) = remaining.remove(&key) {
                    // Skip the base offset and leader epoch, which the broker assigns.
                    assert_eq!(bytes[8..12], published[8..12], "{key:?} {phase}");
                    assert_eq!(bytes[16..], published[16..], "{key:?} {phase}");
                } else {
                    assert!(manifest.batches.contains_key(&key), "{key:?} {phase}");
                }
                next_offset = header.next_offset();
            }
        }
    }
    let missing: Vec<_> = remaining.keys().collect();
    assert!(missing.is_empty(), "{missing:?} are missing {phase}");
}

/// Asserts that each producer's last batch is deduplicated and that a sequence gap is rejected.
fn assert_producers(kafka: &mut kafka::Connection, manifest: &Manifest, phase: &str) {
    for ((id, epoch, topic, partition), next_sequence) in &manifest.producers {
        let is_in_partition =
            |(name, number, _): &&(String, i32, i64)| name == topic && number == partition;
        let last = manifest.batches.keys().rfind(is_in_partition).unwrap();
        let duplicate = kafka
            .produce(topic, *partition, manifest.batches[last].clone())
            .unwrap();
        assert_eq!(
            (duplicate.error_code, duplicate.base_offset),
            (ErrorCode::NONE, last.2),
            "the last batch of {id}, {phase}"
        );
        let gap = batch(
            Codec::None,
            Some((*id, *epoch)),
            next_sequence + 5,
            &values(0, 1),
        );
        let rejected = kafka.produce(topic, *partition, gap).unwrap();
        assert_eq!(
            rejected.error_code,
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
            "{phase}"
        );
    }
}

/// Asserts that appends continue at the log end offset, and that new producers and topics do not
/// reuse old ids or data.
fn assert_accepts_writes(broker: &Broker, manifest: &Manifest) {
    let mut kafka = kafka::Connection::open(&broker.kafka_address()).unwrap();
    for ((id, epoch, topic, partition), next_sequence) in &manifest.producers {
        let new = batch(
            Codec::Zstd,
            Some((*id, *epoch)),
            *next_sequence,
            &values(0, 2),
        );
        let end = kafka.fetch(topic, *partition, 0).unwrap().high_watermark;
        let stored = kafka.produce(topic, *partition, new).unwrap();
        assert_eq!(
            (stored.error_code, stored.base_offset),
            (ErrorCode::NONE, end)
        );
        assert_ne!(
            kafka.init_producer().unwrap().0,
            *id,
            "producer id was reused"
        );
    }
    let mut http = http::Connection::open(&broker.http_address()).unwrap();
    let committed_offset = &manifest.offsets[&("http-readers".to_owned(), "rolled".to_owned(), 0)];
    let messages = message_api::fetch(&mut http, "http-readers", "rolled", 1, 1_000).unwrap();
    assert_eq!(
        messages[0].offset, *committed_offset,
        "the group must resume at its committed offset"
    );
    message_api::create_topic(&mut http, "gone", 1).unwrap();
    assert_eq!(kafka.fetch("gone", 0, 0).unwrap().high_watermark, 0);
    message_api::publish(&mut http, "empty", &[("key", "not any more")]).unwrap();
    assert_eq!(broker.counter("corelog_stored_settings").unwrap(), 2);
    http.post("/v1/tenants", &json!({ "name": "new" })).unwrap();
}

/// Every path below `directory`, with its contents if it is a file.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        let bytes = path.is_file().then(|| fs::read(&path).unwrap());
        found.insert(path, bytes);
    }
    found
}

#[test]
fn directory_of_an_earlier_format_is_refused_and_left_unchanged() {
    let scratch = Scratch::new("earlier-directory").unwrap();
    let data = scratch.path().join("data");
    let mut broker = start(&data, Vec::new(), Vec::new());
    let mut kafka = broker.kafka().unwrap();
    create_topics(&mut kafka, "262144");
    Manifest::default().publish(
        &mut kafka,
        "codecs",
        0,
        batch(Codec::None, None, -1, &values(0, 1)),
    );
    broker.kill9().unwrap();
    // The version follows the magic, and is checked before the checksum.
    let mut identity = fs::read(data.join("corelog.identity")).unwrap();
    identity[8] = 2;
    fs::write(data.join("corelog.identity"), identity).unwrap();
    fs::remove_file(data.join("lock")).unwrap();
    let before = contents(&data);
    let run = |arguments: &str| {
        let mut command = Command::new(binary().unwrap());
        let output = command.args(arguments.split(' ')).arg(&data).output();
        assert!(
            contents(&data) == before,
            "`{arguments}` changed the directory"
        );
        output.unwrap()
    };
    for arguments in [
        "dev --data-dir",
        "dev --secure --data-dir",
        "serve --data-dir",
        "cluster recover --data-dir",
        "cluster recover --accept-data-loss --data-dir",
        "cluster drive format",
        "log verify",
        "log inspect",
        "log accept-loss --data-dir",
    ] {
        let output = run(arguments);
        let expected = "the identity file has format version 2, but this build requires at least 8";
        let is_explained = String::from_utf8_lossy(&output.stderr).contains(expected);
        assert!(!output.status.success() && is_explained, "{output:?}");
    }

    fs::rename(&data, scratch.path().join("zone-b")).unwrap();
    fs::write(scratch.path().join("zone-a.log"), "the previous run").unwrap();
    let before = contents(scratch.path());
    for arguments in [
        "dev --zones 3 --data-dir",
        "dev --zones 3 --secure --data-dir",
    ] {
        let mut command = Command::new(binary().unwrap());
        let output = command
            .args(arguments.split(' '))
            .arg(scratch.path())
            .output()
            .unwrap();
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("format version 2"),
            "{output:?}"
        );
        assert!(
            contents(scratch.path()) == before,
            "`{arguments}` changed the directory"
        );
    }
}
