//! Whatever a broker accepts can also be replicated, tiered, restored and mirrored.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::payload::PAYLOAD_BYTES_MAX;
use corelog_batch::{
    BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX, BatchBuilder, BatchHeader, BatchOptions, Codec,
    Compression, HEADER_BYTES, HeaderRef, batches, decompress, recompress, record_refs,
};
use corelog_engine::limits::{SETTING_VALUE_BYTES_MAX, TOPIC_NAME_BYTES_MAX, TOPIC_PARTITIONS_MAX};
use corelog_harness::broker::{Broker, Options};
use corelog_harness::kafka::Connection;
use corelog_harness::object_store::{all_files, directory_arguments};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{TestCluster, leader};
use corelog_steps::partitions::wait_for_cutover;
use corelog_steps::payloads::{LARGE_BYTES, assert_refers_to, put, sample, sha256, success};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::is_long;
use crate::{mirror, restore};

const THROTTLED_REPLICAS: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// Starts one broker whose upload sessions have the default lifetime.
fn start_broker(arguments: Vec<String>) -> Fixture {
    let options = Options {
        cores: 1,
        is_cluster_member: true,
        arguments,
        ..Options::default()
    };
    Fixture {
        cluster: TestCluster::standalone(Broker::start(options).unwrap()),
    }
}

/// A batch of one record that has exactly `bytes` before compression.
fn batch_of_size(bytes: usize, codec: Codec) -> Bytes {
    batch_with_headers(bytes, codec, &[])
}

/// Like [`batch_of_size`], for a record with `headers`.
fn batch_with_headers(bytes: usize, codec: Codec, headers: &[HeaderRef<'_>]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        batch_bytes_max: bytes,
        ..BatchOptions::default()
    });
    let value = vec![b'x'; bytes];
    let overhead = builder.bytes_with(1, None, Some(&value), headers) - bytes;
    builder
        .append(1, None, Some(&value[overhead..]), headers)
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
    let first_leader = crate::wait_for_leader(&addresses, &topic, 0);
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
    if is_long() {
        published.extend([
            batch_of_size(HEADER_BYTES + BATCH_DECOMPRESSED_BYTES_MAX, Codec::Zstd),
            batch_of_count(corelog_batch::BatchLimits::default().records_max as usize),
            batch_of_size(BATCH_BYTES_MAX, Codec::None),
        ]);
    }
    pass_through_all_paths("128MiB", &published);
}

/// Waits until `is_done` holds for the states of `count` partitions. Only a lack of progress counts as a hang.
#[track_caller]
fn wait_for_partitions(
    fixture: &Fixture,
    topic: &str,
    count: usize,
    is_done: impl Fn(&Value) -> bool,
) {
    let mut done = 0;
    while done < count {
        done = wait::for_value("more partitions are done", || {
            // A description of many partitions is expensive.
            thread::sleep(Duration::from_micros(200 * count as u64));
            let (_, topic) = fixture.request("GET", &format!("/v1/topics/{topic}"), &Value::Null);
            let states = topic["partition_states"].as_array()?.iter();
            Some(states.filter(|state| is_done(state)).count()).filter(|now| *now > done)
        });
    }
}

/// Moves the only record of each of `partitions` to the remote tier. Then calls `verify` for a restored copy of the topic and
/// for a mirror, each in a cluster of its own.
fn restore_and_mirror(
    source: &Fixture,
    arguments: &[String],
    topic: &str,
    partitions: usize,
    verify: impl Fn(&Fixture),
) {
    let has_record = |state: &Value| state["high_watermark"] == 1;
    let change = json!({ "settings": { "local.retention.ms": "1" } });
    source.call("PATCH", &format!("/v1/topics/{topic}"), &change);
    wait_for_partitions(source, topic, partitions, |state| {
        has_record(state) && state["remote"]["local_start_offset"] == state["high_watermark"]
    });

    let restored = start_broker(arguments.to_vec());
    restore::succeed(&restored, &format!("restore {topic}"));
    wait_for_partitions(&restored, topic, partitions, has_record);
    verify(&restored);
    drop(restored);

    let target = start_broker(arguments.to_vec());
    let _mirror = mirror::start(source, &target);
    wait_for_partitions(&target, topic, partitions, has_record);
    verify(&target);
}

/// Without `CORELOG_LONG=1`, the payload is small.
#[test]
fn largest_payload_is_restored_and_mirrored() {
    let size = if is_long() {
        PAYLOAD_BYTES_MAX as usize
    } else {
        LARGE_BYTES
    };
    let store = Scratch::new("corelog-size-limits").unwrap();
    let arguments = directory_arguments(store.path());
    let source = start_broker(arguments.clone());
    source.create_topic("videos", 1, json!({ "remote.storage.enable": "true" }));
    let body = sample(size, 1);
    let upload = json!({ "size": size, "sha256": sha256(&body) });
    let session = source.post("/v1/topics/videos/uploads", upload);
    success(&put(&session, &body));
    source.publish_json("videos", json!([{ "upload_id": session["upload_id"] }]));

    restore_and_mirror(&source, &arguments, "videos", 1, |copy| {
        assert_refers_to(
            &copy.get("/v1/topics/videos/partitions/0/messages/0"),
            &body,
        );
    });
}

/// Without `CORELOG_LONG=1`, the topic has few partitions.
#[test]
fn topic_with_the_most_partitions_is_restored_and_mirrored() {
    let partitions = if is_long() {
        TOPIC_PARTITIONS_MAX as usize
    } else {
        20
    };
    let store = Scratch::new("corelog-size-limits").unwrap();
    let arguments = directory_arguments(store.path());
    let source = start_broker(arguments.clone());
    let settings = json!({ "remote.storage.enable": "true", "corelog.partitioner": "routed" });
    let topic = json!({ "name": "wide", "partitions": partitions - 1, "settings": settings });
    // The response can take until all logs are created, so only a lack of new files counts as a hang.
    let mut http = source.broker().http().unwrap();
    http.set_read_timeout(Duration::MAX).unwrap();
    let creation = thread::spawn(move || drop(http.post("/v1/topics", &topic).unwrap()));
    wait::for_threads("more logs are created", vec![creation], || {
        // A listing of many logs is expensive.
        thread::sleep(Duration::from_micros(200 * partitions as u64));
        all_files(&source.broker().data_directory()).len()
    });
    // The last partition comes from a cutover, so that the slot table cannot be derived.
    source.call("PATCH", "/v1/topics/wide", &json!({ "move_slots": [0, 2] }));
    wait_for_partitions(&source, "wide", partitions, |state| {
        state["high_watermark"] == 0
    });
    wait_for_cutover(&source, "wide");
    let message =
        |index: usize| json!({ "partition": index, "sequence": 0, "payload": index.to_string() });
    // A publish that times out is repeated, so it must be idempotent.
    let mut publish = source.post("/v1/producers", json!({}));
    for messages in Vec::from_iter((0..partitions).map(message)).chunks(100) {
        publish["messages"] = json!(messages);
        let response = source.post("/v1/topics/wide/messages:publish", publish.clone());
        assert_eq!(response["failed"], 0, "{response}");
    }

    let ranges = |fixture: &Fixture| fixture.get("/v1/topics/wide")["slots"]["ranges"].take();
    restore_and_mirror(&source, &arguments, "wide", partitions, |copy| {
        assert!(ranges(copy) == ranges(&source));
        for index in 0..partitions {
            let message = copy.get(&format!("/v1/topics/wide/partitions/{index}/messages/0"));
            assert_eq!(message["payload"], index.to_string());
        }
    });
}

#[test]
fn rest_of_a_batch_that_fits_only_in_its_original_compression_is_mirrored() {
    // The repetitions are further apart than the window of zstd's default level.
    let mut state = 1_u64;
    let noise = std::iter::repeat_with(|| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 56) as u8
    });
    let value = Vec::from_iter(noise.take(2_200_000)).repeat(16);
    let mut builder = BatchBuilder::new(BatchOptions {
        batch_bytes_max: BATCH_DECOMPRESSED_BYTES_MAX,
        ..BatchOptions::default()
    });
    builder.append(1, None, Some(b"deleted"), &[]).unwrap();
    builder.append(1, None, Some(&value), &[]).unwrap();
    let plain = builder.build().unwrap();
    let compress = |level| {
        let header = BatchHeader::parse(&plain).unwrap();
        let codec = Codec::Zstd;
        recompress(header, &plain[HEADER_BYTES..], Compression { codec, level }).unwrap()
    };
    assert!(compress(None).len() > BATCH_BYTES_MAX);

    let start = || start_broker(vec!["--memory-bytes-per-core=128MiB".into()]);
    let source = start();
    let target = start();
    source.create_topic(
        "large",
        1,
        json!({ "max.message.bytes": BATCH_BYTES_MAX.to_string() }),
    );
    let mut kafka = source.broker().kafka().unwrap();
    let response = kafka
        .produce("large", 0, compress(Some(17)).freeze())
        .unwrap();
    assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
    let deletion = json!({ "offsets": [{ "partition": 0, "offset": 1 }] });
    source.post("/v1/topics/large/messages:delete", deletion);

    let _mirror = mirror::start(&source, &target);
    wait_for_partitions(&target, "large", 1, |state| {
        state["log_start_offset"] == 1 && state["high_watermark"] == 2
    });
    let fetched = target
        .broker()
        .kafka()
        .unwrap()
        .fetch("large", 0, 1)
        .unwrap();
    assert!(values(fetched.records.to_bytes()).pop() == Some(value.into()));
}
