//! One key has one partition, whichever clients publish, as specified in `docs/partitions.md`.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Output, Stdio};

use corelog_batch::{BatchBuilder, BatchOptions, KeyHash};
use corelog_client::core::{ProducerRecord, ProducerSettings};
use corelog_client::tokio::Producer;
use corelog_harness::clients::{self, Load};
use corelog_harness::wait;
use corelog_steps::native_client::block_on;
use corelog_steps::partitions::{connect, grow};
use corelog_steps::placement::{
    PUBLISH, TOPIC, create_ordered, disputed_keys, grow_completely, high_watermarks, partition,
};
use corelog_wire::{ApiVersionsRequest, ErrorCode};
use serde_json::{Value, json};

use crate::delivery::Fixture;

/// Runs a `corelog` command, and returns its output and exit status.
fn corelog(fixture: &Fixture, arguments: &str) -> String {
    let script = format!("set +e; corelog {arguments} 2>&1; echo status $?");
    crate::readme::run(&script, &fixture.cluster.addresses().join(","))
}

/// Publishes over the Kafka protocol, like a client that has chosen `partition`.
fn publish_to(fixture: &Fixture, key: &str, partition: u32) -> String {
    corelog(fixture, &format!("publish t value -k {key} -p {partition}"))
}

/// Returns the partition that the broker has chosen.
fn publish_over_http(fixture: &Fixture, key: &str) -> Value {
    let body = json!({ "messages": [{ "message_key": key, "payload": "value" }] });
    fixture.post(PUBLISH, body)["messages"][0]["partition"].take()
}

#[track_caller]
fn wait_for_partitioners(fixture: &Fixture, expected: &[&str]) {
    wait::for_state(
        || fixture.request("GET", TOPIC, &Value::Null).1["placement"].take(),
        |placement| placement["partitioners"] == json!(expected),
    );
}

fn all_clients_follow_the_first(mut fixture: Fixture, hash: KeyHash) {
    create_ordered(&fixture, 6);
    wait_for_partitioners(&fixture, &["murmur2", "crc32", "fnv1a"]);
    let key = disputed_keys(6).next().unwrap();
    let owner = partition(hash, &key, 6);
    let bootstrap = fixture.cluster.addresses().join(",");
    block_on(async {
        let producer = Producer::start(connect(&bootstrap).await, ProducerSettings::default());
        producer.publish(&ProducerRecord::to("t")).await.unwrap();
        assert!(publish_to(&fixture, &key, owner).ends_with("status 0\n"));
        // This producer still has the metadata from before the partitioner was known.
        let record = ProducerRecord {
            key: Some(key.as_bytes()),
            ..ProducerRecord::to("t")
        };
        let stored = producer.publish(&record).await.unwrap();
        assert_eq!(stored.partition, owner.cast_signed());
    });
    assert_eq!(publish_over_http(&fixture, &key), owner);

    fixture.restart();
    wait_for_partitioners(&fixture, &[hash.name()]);
    grow_completely(&fixture, 12);
    for key in disputed_keys(12).take(4) {
        let owner = partition(hash, &key, 12);
        let before = high_watermarks(&fixture)[owner as usize];
        assert!(publish_to(&fixture, &key, owner).ends_with("status 0\n"));
        assert_eq!(publish_over_http(&fixture, &key), owner);
        corelog(&fixture, &format!("publish t value -k {key}"));
        assert_eq!(high_watermarks(&fixture)[owner as usize], before + 3);
    }
}

#[test]
fn kafka_client_with_old_metadata_is_made_to_refresh_it() {
    let fixture = Fixture::standalone();
    create_ordered(&fixture, 1);
    grow_completely(&fixture, 4);
    let mut keys = disputed_keys(4);
    let moved = keys.find(|key| {
        KeyHash::ALL
            .iter()
            .all(|hash| partition(*hash, key, 4) != 0)
    });
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder
        .append(1, Some(moved.unwrap().as_bytes()), Some(b"value"), &[])
        .unwrap();
    let batch = builder.build().unwrap().freeze();

    let mut kafka = fixture.broker().kafka().unwrap();
    let before = high_watermarks(&fixture);
    // An unknown client may partition the records again before it retries.
    let unidentified = kafka.produce("t", 0, batch.clone()).unwrap();
    assert_eq!(unidentified.error_code, ErrorCode::INVALID_PARTITIONS);
    wait::until("the rejection is logged", || {
        let log = fixture.broker().log_tail();
        log.contains("the producer must refresh its metadata")
    });

    let versions = ApiVersionsRequest {
        client_software_name: "librdkafka".into(),
        client_software_version: "2.6.0".into(),
    };
    // Clients identify themselves in their first request, before they authenticate.
    let mut kafka = fixture.broker().kafka().unwrap();
    kafka.request(&versions, 3).unwrap();
    let mut produce = || kafka.produce("t", 0, batch.clone()).unwrap().error_code;
    assert_eq!(produce(), ErrorCode::NOT_LEADER_OR_FOLLOWER);
    wait::until("the retry gets the real error", || {
        produce() == ErrorCode::INVALID_PARTITIONS
    });
    assert_eq!(high_watermarks(&fixture), before);
}

#[test]
fn all_clients_follow_librdkafka_on_one_broker() {
    all_clients_follow_the_first(Fixture::standalone(), KeyHash::Crc32);
}

#[test]
fn all_clients_follow_sarama_in_three_zones() {
    all_clients_follow_the_first(Fixture::zones(), KeyHash::Fnv1a);
}

#[test]
fn conflict_stores_nothing_and_is_explained() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 6, json!({ "corelog.order": "version" }));
    let key = disputed_keys(6).next().unwrap();
    publish_over_http(&fixture, &key);
    let foreign = partition(KeyHash::Crc32, &key, 6);
    let explanation = "seems to use crc32 (the default of librdkafka); make it use murmur2";
    let error = publish_to(&fixture, &key, foreign);
    assert!(error.contains(explanation), "{error}");
    assert_eq!(high_watermarks(&fixture).iter().sum::<u64>(), 1);

    assert_eq!(
        fixture.get(TOPIC)["placement"]["conflict"]["partitioner"],
        "crc32"
    );
    let description = corelog(&fixture, "topic describe t");
    assert!(description.contains(explanation), "{description}");
    wait::until("the conflict is logged", || {
        fixture.broker().log_tail().contains(explanation)
    });
    let metrics = fixture
        .broker()
        .http()
        .unwrap()
        .request("GET", "/metrics", b"")
        .unwrap();
    let sample = r#"corelog_partitioner_conflicts_total{partitioner="crc32"} 1"#;
    assert!(String::from_utf8_lossy(&metrics.body).contains(sample));

    let refused = corelog(&fixture, "topic alter t -c corelog.partitioner=crc32");
    assert!(refused.contains("set it to client first"), "{refused}");
    corelog(&fixture, "topic alter t -c corelog.partitioner=client");
    assert!(publish_to(&fixture, &key, foreign).ends_with("status 0\n"));
    corelog(&fixture, "topic alter t -c corelog.partitioner=crc32");
    assert_eq!(publish_over_http(&fixture, &key), foreign);
}

#[test]
fn growth_warns_while_the_partitioner_is_undecided() {
    let fixture = Fixture::standalone();
    create_ordered(&fixture, 1);
    let warning = "fit several partitioners";
    let altered = corelog(&fixture, "topic alter t --partitions 2");
    assert!(altered.contains(warning), "{altered}");
    let named = "topic alter t --partitions 4 -c corelog.partitioner=crc32";
    let altered = corelog(&fixture, named);
    assert!(
        altered.contains("altered") && !altered.contains(warning),
        "{altered}"
    );
}

#[test]
fn checks_start_with_the_contract() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 6, json!({}));
    let key = disputed_keys(6).next().unwrap();
    let publish =
        |hash| publish_to(&fixture, &key, partition(hash, &key, 6)).ends_with("status 0\n");
    assert_eq!(KeyHash::ALL.map(publish), [true; 3]);
    assert_eq!(fixture.get(TOPIC).get("placement"), None);
    let refused = corelog(&fixture, "topic alter t -c corelog.order=key");
    assert!(refused.contains("of 3 recent keys"), "{refused}");
    corelog(
        &fixture,
        "topic alter t -c corelog.order=key -c corelog.partitioner=fnv1a",
    );
    assert_eq!(KeyHash::ALL.map(publish), [false, false, true]);

    // A paused key is found in the partition of the topic's partitioner.
    let earliest = json!({ "settings": { "share.auto.offset.reset": "earliest" } });
    let other = disputed_keys(6).nth(1).unwrap();
    publish_over_http(&fixture, &other);
    fixture.call("PATCH", "/v1/groups/g/settings", &earliest);
    wait::until("the key is paused and skipped", || {
        for message in fixture.poll("g", "t", 10) {
            if message["message_key"] == other.as_str() {
                fixture.nack("g", &[message], "permanent", "broken");
            }
        }
        let skip = json!({ "topic": "t", "message_key": other });
        fixture.request("POST", "/v1/groups/g/keys:skip", &skip).0 == 200
    });
}

#[test]
fn mirror_has_the_candidates_of_its_source() {
    let source = Fixture::standalone();
    let target = Fixture::standalone();
    create_ordered(&source, 2);
    let _mirror = crate::mirror::start(&source, &target);
    wait_for_partitioners(&target, &["murmur2", "crc32", "fnv1a"]);
    let unkeyed = json!([{ "partition": 1, "payload": "unkeyed" }]);
    source.publish_json("t", unkeyed);
    wait::until("the mirror copies records", || {
        target.get(TOPIC)["partition_states"][1]["high_watermark"] == 1
    });
    let mut keys = (0..).map(|number| format!("k{number}"));
    let key = keys.find(|key| KeyHash::ALL.map(|hash| partition(hash, key, 2)) == [1, 0, 0]);
    publish_to(&source, &key.unwrap(), 0);
    // A promotion is possible at any time, so the candidates must not arrive after the record.
    wait::until("the record is copied", || {
        target.get(TOPIC)["partition_states"][0]["high_watermark"] == 1
    });
    let candidates = target.get(TOPIC)["placement"]["partitioners"].take();
    assert_eq!(candidates, json!(["crc32", "fnv1a"]));

    grow_completely(&source, 4);
    let mut keys = disputed_keys(4);
    let key = keys
        .find(|key| partition(KeyHash::Fnv1a, key, 4) >= 2)
        .unwrap();
    publish_to(&source, &key, partition(KeyHash::Fnv1a, &key, 4));
    wait_for_partitioners(&target, &["fnv1a"]);
    assert_eq!(target.get(TOPIC)["partitions"], 4);
}

/// Publishes one record for each key with librdkafka's default settings.
fn kcat(fixture: &Fixture, keys: &[String], arguments: &[&str]) -> Output {
    let mut kcat = Command::new("kcat")
        .args([
            "-P",
            "-b",
            &fixture.broker().kafka_address(),
            "-t",
            "t",
            "-K",
            ":",
        ])
        .args(arguments)
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = kcat.stdin.take().unwrap();
    for key in keys {
        writeln!(input, "{key}:value").unwrap();
    }
    drop(input);
    kcat.wait_with_output().unwrap()
}

#[test]
#[ignore = "requires kcat"]
fn default_librdkafka_keeps_working_when_an_empty_topic_grows() {
    let fixture = Fixture::standalone();
    create_ordered(&fixture, 1);
    let keys = Vec::from_iter((0..100).map(|number| format!("k{number}")));
    grow_completely(&fixture, 4);

    // With old metadata, it sends a key to the partition that murmur2 happens to choose. That must decide nothing.
    let mut disputed = disputed_keys(4);
    let moved = disputed.find(|key| partition(KeyHash::Murmur2, key, 4) == 0);
    assert!(
        !kcat(&fixture, &[moved.unwrap()], &["-p", "0"])
            .status
            .success()
    );
    wait_for_partitioners(&fixture, &["murmur2", "crc32", "fnv1a"]);

    let output = kcat(&fixture, &keys, &["-z", "zstd"]);
    assert!(output.status.success(), "{output:?}");
    wait_for_partitioners(&fixture, &["crc32"]);
    // librdkafka sends an empty key to any partition.
    assert!(
        kcat(&fixture, &[String::new()], &["-p", "3"])
            .status
            .success()
    );
    assert!(
        !kcat(&fixture, &keys, &["-X", "partitioner=fnv1a_random"])
            .status
            .success()
    );
}

#[test]
#[ignore = "requires kcat"]
fn fnv1a_matches_the_sarama_partitioner_of_librdkafka() {
    let fixture = Fixture::standalone();
    create_ordered(&fixture, 7);
    let keys = Vec::from_iter((0..1_000).map(|number| format!("k{number}")));
    let output = kcat(&fixture, &keys, &["-X", "partitioner=fnv1a_random"]);
    assert!(output.status.success(), "{output:?}");
    wait_for_partitioners(&fixture, &["fnv1a"]);
}

#[test]
#[ignore = "requires the full client matrix"]
fn http_follows_each_kafka_client_before_and_after_growth() {
    for client in clients::installed() {
        let fixture = Fixture::standalone();
        let bootstrap = fixture.broker().kafka_address();
        create_ordered(&fixture, 3);
        let load = |prefix| Load {
            topic: "t",
            prefix,
            codecs: &["lz4"],
            count: 20,
            pause_ms: 0,
        };
        client.produce(&bootstrap, &load("before"));
        grow(&fixture, 6);
        for key in (0..40).map(|number| format!("http-{number}")) {
            publish_over_http(&fixture, &key);
        }
        client.produce(&bootstrap, &load("after"));

        let mut consumer = client.consume(&bootstrap, "t", Some("readers"));
        let after = |record: &clients::Record| record.key.starts_with("after");
        consumer.wait("the records after the growth", |consumer| {
            consumer
                .records()
                .iter()
                .filter(|record| after(record))
                .count()
                == load("after").len()
        });
        let records = consumer.close().into_iter().filter(after);
        for (key, owner) in
            BTreeMap::from_iter(records.map(|record| (record.key, record.partition)))
        {
            assert_eq!(publish_over_http(&fixture, &key), owner, "{}", client.name);
        }
    }
}

#[test]
#[ignore = "requires the full client matrix"]
fn running_producers_recover_from_growth_without_losing_a_record() {
    const KEYS: usize = 20;
    let mut libraries = clients::installed();
    libraries.retain(|client| matches!(client.name, "java" | "confluent-kafka" | "sarama"));
    for client in libraries {
        let fixture = Fixture::zones();
        let bootstrap = fixture.cluster.addresses().join(",");
        create_ordered(&fixture, 3);
        let mut producer = client.admin(&bootstrap);
        let mut acknowledged = BTreeMap::<String, Vec<String>>::new();
        let mut round = 0;
        // The periodic refresh of these clients comes later than the end of this wait.
        let mut send_until_all_succeed = || {
            wait::until("a record of every key is acknowledged", || {
                round += 1;
                let keys = producer.call(&format!("send t {KEYS} {round}")).unwrap();
                let keys: Vec<String> = serde_json::from_value(keys).unwrap();
                for key in &keys {
                    let values = acknowledged.entry(key.clone()).or_default();
                    values.push(round.to_string());
                }
                keys.len() == KEYS
            });
        };
        send_until_all_succeed();
        for total in [6, 12] {
            grow(&fixture, total);
            send_until_all_succeed();
            send_until_all_succeed();
        }
        producer.close();

        let count: usize = acknowledged.values().map(Vec::len).sum();
        let mut consumer = client.consume(&bootstrap, "t", Some("readers"));
        consumer.wait("the acknowledged records", |consumer| {
            consumer.records().len() >= count
        });
        let mut consumed = BTreeMap::<String, Vec<String>>::new();
        for record in consumer.close() {
            consumed.entry(record.key).or_default().extend(record.value);
        }
        assert_eq!(consumed, acknowledged, "{}", client.name);
        let stored: u64 = high_watermarks(&fixture).iter().sum();
        assert_eq!(stored, count as u64, "{}", client.name);
    }
}
