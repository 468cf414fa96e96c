//! Compacted topics, as specified in `docs/compaction.md`.

use std::fs;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec, batches, decompress, records};
use corelog_harness::broker::Broker;
use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_harness::zones::leader;
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use crate::delivery::Fixture;

const TOPIC: &str = "users";
const PATH: &str = "/v1/topics/users";

fn create_topic(fixture: &Fixture) {
    let settings = json!({
        "cleanup.policy": "compact",
        "max.compaction.lag.ms": "1",
        "delete.retention.ms": "0",
    });
    fixture.create_topic(TOPIC, 1, settings);
}

/// A batch of `key=value` records. A bare key is a tombstone, and an empty key is null.
fn batch(records: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: Codec::Zstd,
        ..BatchOptions::default()
    });
    for record in records {
        let mut parts = record.split('=').map(str::as_bytes);
        let key = parts.next().filter(|key| !key.is_empty());
        builder.append(1, key, parts.next(), &[]).unwrap();
    }
    builder.build().unwrap().freeze()
}

fn publish(fixture: &Fixture, records: &[&str]) {
    wait::until("a publish succeeds", || {
        let kafka = leader(&fixture.cluster.addresses(), TOPIC, 0)
            .and_then(|address| Connection::open(&address).ok());
        let response = kafka.and_then(|mut kafka| kafka.produce(TOPIC, 0, batch(records)).ok());
        response.is_some_and(|response| response.error_code == ErrorCode::NONE)
    });
}

/// The records in a broker's segments, as `offset key=value`.
fn stored(broker: &Broker, fixture: &Fixture) -> Vec<String> {
    let topic = fixture.get(PATH)["id"].as_str().unwrap().to_owned();
    let mut segments = broker.segments().unwrap_or_default();
    segments.retain(|segment| segment.to_string_lossy().contains(&topic));
    segments.sort();
    let text = |bytes: Option<Bytes>| String::from_utf8(bytes.unwrap_or_default().into()).unwrap();
    let mut found = Vec::new();
    for segment in segments {
        for (header, batch) in batches(fs::read(segment).unwrap_or_default().into()).flatten() {
            for record in
                records(&header, decompress(&batch, 1 << 20).unwrap_or_default()).flatten()
            {
                found.push(format!(
                    "{} {}={}",
                    record.offset(&header),
                    text(record.key),
                    text(record.value)
                ));
            }
        }
    }
    found
}

#[test]
fn one_broker_keeps_the_latest_record_of_each_key() {
    let mut fixture = Fixture::standalone();
    create_topic(&fixture);
    let rejected = fixture
        .broker()
        .kafka()
        .unwrap()
        .produce(TOPIC, 0, batch(&["a=0", "=0"]))
        .unwrap();
    assert_eq!(rejected.error_code, ErrorCode::INVALID_RECORD);
    assert_eq!(rejected.record_errors[0].batch_index, 1);
    let tiered = json!({ "settings": { "remote.storage.enable": "true" } });
    assert_eq!(
        fixture.request("PATCH", PATH, &tiered).1["type"],
        "invalid_config"
    );

    publish(&fixture, &["a=1", "b=1"]);
    publish(&fixture, &["a=2", "c=1", "b"]);
    let expected = ["2 a=2", "3 c=1"];
    wait::for_state(
        || stored(fixture.broker(), &fixture),
        |records| *records == expected,
    );
    wait::until("the removal is counted", || {
        fixture
            .broker()
            .counter("corelog_compaction_removed_records_total")
            .unwrap()
            == 3
    });
    let fetch = |fixture: &Fixture| {
        fixture
            .broker()
            .kafka()
            .unwrap()
            .fetch(TOPIC, 0, 0)
            .unwrap()
            .records
            .to_bytes()
    };
    let counts = |bytes| Vec::from_iter(batches(bytes).map(|batch| batch.unwrap().0.record_count));
    assert_eq!(counts(fetch(&fixture))[0], 0);
    fixture.restart();
    let progress = || fixture.get(PATH)["partition_states"][0]["compaction"].take();
    wait::for_state(progress, |progress: &Value| {
        progress["clean_offset"] == 5 && progress["dirty_bytes"] == 0
    });
    assert_eq!(stored(fixture.broker(), &fixture), expected);
}

#[test]
fn returning_replica_does_not_restore_a_deleted_key() {
    let mut fixture = Fixture::zones();
    create_topic(&fixture);
    publish(&fixture, &["a=1", "b=1"]);
    fixture.cluster.wait_converged(TOPIC).unwrap();
    let leader = crate::wait_for_leader(&fixture.cluster.addresses(), TOPIC, 0);
    let controller = fixture.cluster.controller_index().unwrap();
    let is_follower = |index: &usize| {
        *index != controller && fixture.cluster.brokers[*index].kafka_address() != leader
    };
    let follower = (0..3).find(is_follower).unwrap();
    fixture.cluster.brokers[follower].kill9().unwrap();

    publish(&fixture, &["a"]);
    wait::for_state(
        || stored(fixture.broker(), &fixture),
        |records| *records == ["1 b=1", "2 a="],
    );
    let brokers = &fixture.cluster.brokers;
    let lagging = |broker: &Broker| broker.counter("corelog_compaction_lagging_partitions");
    wait::until("the leader reports the lagging replica", || {
        brokers.iter().flat_map(lagging).sum::<u64>() > 0
    });
    fixture.cluster.start_stopped().unwrap();
    for broker in &fixture.cluster.brokers {
        wait::for_state(|| stored(broker, &fixture), |records| *records == ["1 b=1"]);
    }
}
