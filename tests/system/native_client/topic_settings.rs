//! Topic settings and large records, through every API. Where Kafka defines the behavior, the same
//! checks run against it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec, decompress, verify_stored_batch};
use corelog_client::tokio::Tokio;
use corelog_client::transport::{Client, ClientError, ClientSettings, NewTopic, wall_ms};
use corelog_engine::limits::{BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX};
use corelog_harness::broker::{Broker, binary};
use corelog_harness::kafka::Connection;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::{TestCluster, get_json, leader};
use corelog_harness::{http, message_api, wait};
use corelog_steps::native_client::TOPIC;
use corelog_wire::{DescribeConfigsRequest, DescribeConfigsResource, ErrorCode};
use serde_json::json;

use super::kafka::Kafka;
use super::start_broker;

fn with_client<T>(address: &str, call: impl AsyncFnOnce(Client<Tokio>) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(async {
        call(
            Client::connect(address, ClientSettings::default())
                .await
                .unwrap(),
        )
        .await
    })
}

fn alter(address: &str, topic: &str, settings: &[(&str, Option<&str>)]) {
    with_client(address, async |mut client| {
        client.alter_topic_settings(topic, settings).await.unwrap()
    });
}

/// A batch with one record of `value_bytes` for each timestamp.
fn batch(codec: Codec, value_bytes: usize, timestamps: &[i64]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        batch_bytes_max: usize::MAX,
        ..BatchOptions::default()
    });
    for timestamp in timestamps {
        builder
            .append(*timestamp, None, Some(&vec![b'x'; value_bytes]), &[])
            .unwrap();
    }
    builder.build().unwrap().freeze()
}

fn batch_of_size(bytes: usize) -> Bytes {
    let overhead = batch(Codec::None, bytes - 100, &[1]).len() - (bytes - 100);
    let batch = batch(Codec::None, bytes - overhead, &[1]);
    assert_eq!(batch.len(), bytes);
    batch
}

/// A single corelog or Apache Kafka broker.
struct Target {
    address: String,
    connection: Connection,
    topic_count: u32,
}

impl Target {
    fn new(address: &str) -> Self {
        Self {
            address: address.into(),
            connection: Connection::open(address).unwrap(),
            topic_count: 0,
        }
    }

    /// Creates a topic from space-separated `key=value` pairs and returns its name.
    fn create(&mut self, settings: &str) -> Result<String, ClientError> {
        self.topic_count += 1;
        let name = format!("topic-{}", self.topic_count);
        let mut topic = NewTopic::new(&name, 1);
        let pairs = settings.split(' ').filter_map(|pair| pair.split_once('='));
        topic.configs = pairs
            .map(|(key, value)| (key.into(), value.into()))
            .collect();
        with_client(&self.address, async |mut client| {
            client.create_topic(&topic).await
        })?;
        wait::for_value("a leader", || {
            (self.connection.fetch(&name, 0, 0).unwrap().error_code == ErrorCode::NONE)
                .then_some(())
        });
        Ok(name)
    }

    /// Publishes to a new topic and returns the stored batch.
    fn round_trip(&mut self, settings: &str, batch: Bytes) -> Result<Bytes, ErrorCode> {
        let topic = self.create(settings).unwrap();
        match self
            .connection
            .produce(&topic, 0, batch)
            .unwrap()
            .error_code
        {
            ErrorCode::NONE => Ok(self
                .connection
                .fetch(&topic, 0, 0)
                .unwrap()
                .records
                .to_bytes()),
            error => Err(error),
        }
    }

    /// The type and value of each Kafka setting.
    fn describe(&mut self, topic: &str) -> BTreeMap<String, (i8, String)> {
        let resource = DescribeConfigsResource {
            resource_type: 2,
            resource_name: topic.into(),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest {
            resources: vec![resource],
            ..DescribeConfigsRequest::default()
        };
        let configs = self
            .connection
            .request(&request, 4)
            .unwrap()
            .results
            .remove(0)
            .configs;
        configs
            .into_iter()
            .filter(|config| !config.name.starts_with("corelog."))
            .map(|config| {
                (
                    config.name.to_string(),
                    (config.config_type, config.value.unwrap().to_string()),
                )
            })
            .collect()
    }

    fn check_validation(&mut self) {
        for valid in [
            "cleanup.policy= retention.bytes=-5 preallocate=TRUE max.message.bytes=0",
            "cleanup.policy=delete,delete min.cleanable.dirty.ratio=1e-1",
            "leader.replication.throttled.replicas=* follower.replication.throttled.replicas=0:1,1:2",
        ] {
            self.create(valid).expect(valid);
        }
        for invalid in [
            "compression.gzip.level=0",
            "compression.type=brotli",
            "flush.messages=0",
            "leader.replication.throttled.replicas=0:1,*",
            "min.cleanable.dirty.ratio=1.5",
            "min.compaction.lag.ms=5 max.compaction.lag.ms=2",
            "min.insync.replicas=0",
            "preallocate=yes",
            "segment.index.bytes=2147483648",
        ] {
            let error = self.create(invalid).expect_err(invalid);
            assert!(
                matches!(
                    error,
                    ClientError::Rejected {
                        code: ErrorCode::INVALID_CONFIG,
                        ..
                    }
                ),
                "{error}"
            );
        }
    }

    fn check_limits(&mut self) {
        let plain = |bytes| batch(Codec::None, bytes, &[1]);
        let gzip = |bytes| batch(Codec::Gzip, bytes, &[1]);
        let at = |timestamps: &[i64]| batch(Codec::None, 1, timestamps);
        let now = wall_ms();
        let hour = 3_600_000;
        let too_large = Some(ErrorCode::MESSAGE_TOO_LARGE);
        let bad_time = Some(ErrorCode::INVALID_TIMESTAMP);
        let largest = "max.message.bytes=33554432";
        let decompressed = "max.decompressed.message.bytes=1000";
        let window =
            "message.timestamp.before.max.ms=3600000 message.timestamp.after.max.ms=10800000";
        let append_time = "message.timestamp.before.max.ms=0 message.timestamp.type=LogAppendTime";
        let expanding = "max.message.bytes=1000 compression.type=uncompressed";
        let cases = [
            ("", batch_of_size(BATCH_BYTES_DEFAULT), None),
            ("", batch_of_size(BATCH_BYTES_DEFAULT + 1), too_large),
            ("", gzip(2 << 20), None),
            (largest, batch_of_size(BATCH_BYTES_MAX), None),
            (largest, batch_of_size(BATCH_BYTES_MAX + 1), too_large),
            (expanding, gzip(2_000), too_large),
            (decompressed, gzip(993), None),
            (decompressed, gzip(994), Some(ErrorCode::INVALID_RECORD)),
            (decompressed, plain(2_000), None),
            (window, at(&[now, now + 2 * hour]), None),
            (window, at(&[-1]), None),
            (window, at(&[now, now - 2 * hour]), bad_time),
            (window, at(&[now, now + 4 * hour]), bad_time),
            (append_time, at(&[1]), None),
            ("min.insync.replicas=2", plain(1), None),
        ];
        for (index, (settings, batch, error)) in cases.into_iter().enumerate() {
            let expected = error.map_or(Ok(batch.len()), Err);
            let stored = self.round_trip(settings, batch).map(|stored| stored.len());
            assert_eq!(stored, expected, "case {index}: {settings}");
        }
    }

    fn check_compression(&mut self) {
        for (settings, from, to) in [
            ("producer", Codec::Lz4, Codec::Lz4),
            ("uncompressed", Codec::Zstd, Codec::None),
            ("gzip compression.gzip.level=9", Codec::None, Codec::Gzip),
            ("snappy", Codec::Gzip, Codec::Snappy),
            ("lz4", Codec::None, Codec::Lz4),
            ("zstd compression.zstd.level=-5", Codec::Snappy, Codec::Zstd),
        ] {
            let sent = batch(from, 50_000, &[5, 9, 7]);
            let stored = self
                .round_trip(&format!("compression.type={settings}"), sent.clone())
                .unwrap();
            let header = verify_stored_batch(&stored).unwrap();
            assert_eq!((header.codec(), header.max_timestamp_ms), (Ok(to), 9));
            assert!(decompress(&stored, 1 << 20).unwrap() == decompress(&sent, 1 << 20).unwrap());
        }
    }

    /// Runs all checks and returns the default settings.
    fn check_all(mut self) -> BTreeMap<String, (i8, String)> {
        self.check_validation();
        self.check_limits();
        self.check_compression();
        let topic = self.create("").unwrap();
        let defaults = self.describe(&topic);
        let all = defaults
            .iter()
            .map(|(key, (_, value))| (&**key, Some(&**value)));
        alter(&self.address, &topic, &all.collect::<Vec<_>>());
        defaults
    }
}

#[test]
fn settings_behave_as_in_kafka() {
    let broker = start_broker();
    let mut defaults = Target::new(&broker.kafka_address()).check_all();
    assert_eq!(defaults.len(), 37);
    // This is the only default that differs.
    let (_, retention_ms) = defaults.get_mut("retention.ms").unwrap();
    assert_eq!(
        std::mem::replace(retention_ms, "604800000".into()),
        "86400000"
    );
    if let Some(kafka) = Kafka::start() {
        assert_eq!(Target::new(kafka.info("plaintext")).check_all(), defaults);
    }
}

fn connect_http(broker: &Broker) -> http::Connection {
    http::Connection::open(&broker.http_address()).unwrap()
}

#[test]
fn settings_survive_a_restart_and_apply_to_http() {
    let mut broker = start_broker();
    let settings =
        json!({ "compression.type": "zstd", "message.timestamp.before.max.ms": "3600000" });
    let topic = json!({ "name": TOPIC, "partitions": 1, "settings": settings });
    connect_http(&broker).post("/v1/topics", &topic).unwrap();
    broker.kill9().unwrap();
    broker.restart().unwrap();
    assert_eq!(
        get_json(&broker, "/v1/topics/orders").unwrap()["settings"],
        settings
    );
    let body =
        json!({ "messages": [{ "payload": "old", "created_at_ms": 1 }, { "payload": "new" }] });
    let response = connect_http(&broker)
        .post("/v1/topics/orders/messages:publish", &body)
        .unwrap();
    assert_eq!(
        response["messages"][0]["error"]["type"],
        "invalid_timestamp"
    );
    let stored = Connection::open(&broker.kafka_address())
        .unwrap()
        .fetch(TOPIC, 0, 0)
        .unwrap();
    let header = verify_stored_batch(&stored.records.to_bytes()).unwrap();
    assert_eq!((header.codec(), header.record_count), (Ok(Codec::Zstd), 1));
}

/// Three zones with one partition whose setting every broker has applied.
fn zones_with(key: &str, value: &str) -> TestCluster {
    let zones = TestCluster::start().unwrap();
    zones.create_topic(TOPIC, 1).unwrap();
    alter(&zones.addresses()[0], TOPIC, &[(key, Some(value))]);
    wait_for_setting(&zones, key, value);
    zones
}

fn wait_for_setting(zones: &TestCluster, key: &str, value: &str) {
    for broker in &zones.brokers {
        wait::for_value(key, || {
            get_json(broker, "/v1/topics/orders").filter(|topic| topic["settings"][key] == value)
        });
    }
}

fn leader_index(zones: &TestCluster) -> usize {
    let addresses = zones.addresses();
    wait::for_value("a leader", || {
        let leader = leader(&addresses, TOPIC, 0)?;
        addresses.iter().position(|address| *address == leader)
    })
}

fn connect_to_leader(zones: &TestCluster) -> Option<Connection> {
    Connection::open(&zones.addresses()[leader_index(zones)]).ok()
}

fn produce_until(zones: &TestCluster, batch: &Bytes, expected: ErrorCode) {
    wait::for_value(&format!("{expected:?}"), || {
        let response = connect_to_leader(zones)?
            .produce(TOPIC, 0, batch.clone())
            .ok()?;
        (response.error_code == expected).then_some(())
    });
}

#[test]
fn min_insync_replicas_rejects_publishes_while_a_broker_is_down() {
    let mut zones = zones_with("min.insync.replicas", "3");
    let batch = batch(Codec::None, 1, &[1]);
    produce_until(&zones, &batch, ErrorCode::NONE);
    let leader = leader_index(&zones);
    zones.brokers[(leader + 1) % 3].kill9().unwrap();
    produce_until(&zones, &batch, ErrorCode::NOT_ENOUGH_REPLICAS);
    let follower = &zones.brokers[(leader + 2) % 3];
    let error =
        message_api::publish(&mut connect_http(follower), TOPIC, &[("k", "v")]).unwrap_err();
    assert!(error.to_string().contains("not_enough_replicas"), "{error}");

    alter(
        &follower.kafka_address(),
        TOPIC,
        &[("min.insync.replicas", Some("1"))],
    );
    produce_until(&zones, &batch, ErrorCode::NONE);
    assert_eq!(
        get_json(follower, "/v1/topics/orders").unwrap()["durability"],
        "two-zones"
    );
}

fn run_cli(broker: &Broker, arguments: &[&str]) -> Vec<u8> {
    let output = Command::new(binary().unwrap())
        .args(arguments)
        .args(["--bootstrap", &broker.kafka_address()])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

#[test]
fn largest_batches_survive_catch_up_recovery_and_repair() {
    let mut zones = zones_with("max.message.bytes", "33554432");
    let leader = leader_index(&zones);
    zones.brokers[(leader + 1) % 3].kill9().unwrap();
    let scratch = Scratch::new("corelog-large").unwrap();
    let file = scratch.path().join("lines");
    let line = "y".repeat(BATCH_BYTES_MAX - 200);
    let lines = format!("{line}\nsmall\n");
    fs::write(&file, &lines).unwrap();
    run_cli(
        &zones.brokers[leader],
        &["publish", TOPIC, "--file", file.to_str().unwrap()],
    );
    let largest = batch_of_size(BATCH_BYTES_MAX);
    produce_until(&zones, &largest, ErrorCode::NONE);

    // Two brokers recover the batches, and the third catches up from disk.
    for index in [leader, (leader + 2) % 3] {
        zones.brokers[index].kill9().unwrap();
    }
    for broker in &mut zones.brokers {
        broker.spawn().unwrap();
    }
    for broker in &mut zones.brokers {
        broker.wait_ready().unwrap();
    }
    zones.wait_converged(TOPIC).unwrap();

    let leader = leader_index(&zones);
    let segments = zones.brokers[leader].segments().unwrap();
    let segment = segments
        .iter()
        .max_by_key(|path| path.metadata().unwrap().len());
    let segment = fs::File::options()
        .write(true)
        .open(segment.unwrap())
        .unwrap();
    segment.write_all_at(b"corrupt", 48 << 20).unwrap();
    segment.sync_all().unwrap();
    let stored = wait::for_value("the repaired batch", || {
        let fetched = connect_to_leader(&zones)?.fetch(TOPIC, 0, 2).ok()?;
        Some(fetched.records.to_bytes()).filter(|batch| !batch.is_empty())
    });
    assert!(stored[16..] == largest[16..]);
    let repaired = zones.brokers[leader].counter("corelog_batches_repaired_total");
    assert!(repaired.unwrap() == 1 || leader_index(&zones) != leader);

    let follower = &zones.brokers[(leader + 1) % 3];
    let consumed = run_cli(
        follower,
        &["consume", TOPIC, "--from", "earliest", "--exit-at-end"],
    );
    assert!(consumed.starts_with(lines.as_bytes()));
    let message = wait::for_value("an HTTP fetch", || {
        message_api::fetch(&mut connect_http(follower), "group", TOPIC, 1, 1_000)
            .ok()?
            .pop()
    });
    assert!(message.payload == line.as_bytes());
}
