//! Whatever a broker accepts can also be replicated, tiered, restored and mirrored.

use bytes::Bytes;
use corelog_batch::{
    BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX, BatchBuilder, BatchOptions, Codec, HEADER_BYTES,
    batches, decompress, record_refs,
};
use corelog_engine::limits::{SETTING_VALUE_BYTES_MAX, TOPIC_NAME_BYTES_MAX};
use corelog_tests::kafka::Connection;
use corelog_tests::object_store::directory_arguments;
use corelog_tests::scratch::Scratch;
use corelog_tests::wait;
use corelog_tests::zones::leader;
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::{mirror, restore};

const THROTTLED_REPLICAS: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// A batch of one record that has exactly `bytes` before compression.
fn batch_of_size(bytes: usize, codec: Codec) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        batch_bytes_max: bytes,
        ..BatchOptions::default()
    });
    let value = vec![b'x'; bytes];
    let overhead = builder.bytes_with(1, None, Some(&value), &[]) - bytes;
    builder
        .append(1, None, Some(&value[overhead..]), &[])
        .unwrap();
    assert_eq!(builder.bytes(), bytes);
    builder.build().unwrap().freeze()
}

/// A batch of `count` records without content, which a mirror's message ids multiply in size.
fn batch_of_count(count: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        batch_bytes_max: BATCH_BYTES_MAX,
        ..BatchOptions::default()
    });
    for _ in 0..count {
        builder.append(1, None, None, &[]).unwrap();
    }
    builder.build().unwrap().freeze()
}

/// The value of each record in concatenated batches.
fn values(records: Bytes) -> Vec<Bytes> {
    let mut values = Vec::new();
    for batch in batches(records) {
        let (header, batch) = batch.unwrap();
        let body = decompress(&batch, BATCH_DECOMPRESSED_BYTES_MAX).unwrap();
        let records = record_refs(&header, &body).map(Result::unwrap);
        values.extend(records.map(|record| body.slice_ref(record.value.unwrap_or_default())));
    }
    values
}

fn connect_to_leader(fixture: &Fixture, topic: &str) -> Option<Connection> {
    Connection::open(&leader(&fixture.cluster.addresses(), topic, 0)?).ok()
}

#[track_caller]
fn assert_values(fixture: &Fixture, topic: &str, expected: &[Bytes]) {
    let mut offset = 0;
    while offset < expected.len() {
        let read = wait::for_value("a fetch returns records", || {
            let fetched = connect_to_leader(fixture, topic)?.fetch(topic, 0, offset as i64);
            Some(values(fetched.ok()?.records.to_bytes())).filter(|read| !read.is_empty())
        });
        assert!(read == expected[offset..][..read.len()], "offset {offset}");
        offset += read.len();
    }
}

/// Publishes `published` to a topic with the longest name and settings while one replica is down, and reads it from that
/// replica, the remote tier, a restored topic and a mirror.
fn pass_through_all_paths(memory: &str, published: &[Bytes]) {
    let store = Scratch::new("corelog-size-limits").unwrap();
    let mut arguments = directory_arguments(store.path());
    arguments.push(format!("--memory-bytes-per-core={memory}"));
    let mut source = restore::start(arguments.clone(), &["a", "b", "c"]);
    let topic = "t".repeat(TOPIC_NAME_BYTES_MAX);
    let path = format!("/v1/topics/{topic}");
    let longest_list = "0:1,".repeat(SETTING_VALUE_BYTES_MAX / 4) + "0:2";
    assert_eq!(longest_list.len(), SETTING_VALUE_BYTES_MAX);
    let mut settings = json!({
        "remote.storage.enable": "true",
        "segment.bytes": "65536",
        "max.message.bytes": BATCH_BYTES_MAX.to_string(),
    });
    for name in THROTTLED_REPLICAS {
        settings[name] = json!(longest_list);
    }
    source.create_topic(&topic, 1, settings);
    source.cluster.wait_converged(&topic).unwrap();

    let addresses = source.cluster.addresses();
    let first_leader = leader(&addresses, &topic, 0).unwrap();
    let follower = addresses
        .iter()
        .rposition(|address| *address != first_leader)
        .unwrap();
    source.cluster.brokers[follower].kill9().unwrap();
    let mut producer = Connection::open(&first_leader).unwrap();
    for batch in published {
        let response = producer.produce(&topic, 0, batch.clone()).unwrap();
        assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
    }
    let expected = Vec::from_iter(published.iter().cloned().flat_map(values));
    // Lower limits apply only to later publishes.
    let lowered = json!({ "max.message.bytes": "1000", "max.decompressed.message.bytes": "1000" });
    source.call("PATCH", &path, &json!({ "settings": lowered }));

    source.cluster.start_stopped().unwrap();
    source.move_leader(&topic, follower);
    assert_values(&source, &topic, &expected);

    source.call(
        "PATCH",
        &path,
        &json!({ "settings": { "local.retention.ms": "1" } }),
    );
    wait::for_state(
        || source.request("GET", &path, &Value::Null).1["partition_states"][0].take(),
        |partition| partition["remote"]["local_start_offset"] == expected.len(),
    );
    assert_values(&source, &topic, &expected);

    let target = restore::start(arguments, &[]);
    let restored = "r".repeat(TOPIC_NAME_BYTES_MAX);
    restore::succeed(&target, &format!("restore {topic} --as {restored}"));
    assert_values(&target, &restored, &expected);
    let _mirror = mirror::start(&source, &target);
    assert_values(&target, &topic, &expected);
    for name in [topic, restored] {
        let settings = &target.get(&format!("/v1/topics/{name}"))["settings"];
        assert!(
            THROTTLED_REPLICAS
                .iter()
                .all(|name| settings[name] == longest_list)
        );
    }
}

/// The batches exceed the segments, the parts, the cache of the remote tier and the window of a catch-up.
#[test]
fn largest_batches_of_the_smallest_memory_budget_pass_through_all_paths() {
    let published = [
        batch_of_size((16 << 20) - 4_096, Codec::None),
        batch_of_size(HEADER_BYTES + (8 << 20), Codec::Zstd),
        batch_of_count(100_000),
    ];
    pass_through_all_paths("16MiB", &published);
}

/// Without `CORELOG_LONG=1`, it has only the largest stored batch.
#[test]
fn largest_batches_of_the_format_pass_through_all_paths() {
    let mut published = vec![batch_of_size(BATCH_BYTES_MAX, Codec::None)];
    if std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1") {
        published.extend([
            batch_of_size(HEADER_BYTES + BATCH_DECOMPRESSED_BYTES_MAX, Codec::Zstd),
            batch_of_count(corelog_batch::BatchLimits::default().records_max as usize),
            batch_of_size(BATCH_BYTES_MAX, Codec::None),
        ]);
    }
    pass_through_all_paths("128MiB", &published);
}
