//! Reads across both tiers.

use std::process::Command;

use corelog_harness::broker::binary;
use corelog_harness::clients::installed;
use corelog_harness::object_store::directory_arguments;
use corelog_harness::scratch::Scratch;
use corelog_wire::DescribeLogDirsRequest;

use super::*;

#[test]
fn replay_from_the_start_and_by_time_covers_both_tiers() {
    let mut fixture = start(Vec::new(), None);
    let mut partition = Partition::create(&fixture, "a");
    assert_eq!(list_offset(&fixture, LATEST_TIERED), -1);
    partition.append(&fixture, 1_000);
    partition.wait_until_tiered(&fixture);
    fixture.restart();
    let local_start = partition.wait_until_tiered(&fixture);

    partition.search(&fixture);
    partition.read(&fixture, 0..1_000);
    for offset in [0, 333, local_start - 1, 999] {
        assert_eq!(list_offset(&fixture, START_MS + offset), offset);
        let path = format!("/v1/topics/{TOPIC}/partitions/0/messages/{offset}");
        assert_eq!(fixture.get(&path)["payload"], partition.value(offset));
    }
    let timestamps = [
        EARLIEST,
        EARLIEST_LOCAL,
        LATEST_TIERED,
        EARLIEST_PENDING_UPLOAD,
    ];
    assert_eq!(
        timestamps.map(|timestamp| list_offset(&fixture, timestamp)),
        [0, local_start, local_start - 1, local_start]
    );
    assert!(
        fixture
            .broker()
            .counter("corelog_remote_read_bytes_total")
            .unwrap()
            > 0
    );
}

#[test]
fn descriptions_and_metrics_report_each_tier() {
    let fixture = Fixture::standalone();
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 500);
    let local_start = partition.wait_until_tiered(&fixture);
    let broker = fixture.broker();
    let stored = objects(&broker.data_directory().join("objects"), "log");
    let remote_bytes: u64 = stored
        .iter()
        .map(|path| path.metadata().unwrap().len())
        .sum();
    // The local log start advances first. The removal of a segment then waits for a checkpoint and for earlier removals.
    wait::for_state(
        || describe(&fixture),
        |state| {
            state["log_bytes"]
                .as_u64()
                .is_some_and(|bytes| bytes <= SEGMENT_BYTES)
        },
    );
    let state = describe(&fixture);
    let local_bytes = state["log_bytes"].as_u64().unwrap();
    assert!(local_bytes <= SEGMENT_BYTES, "{state}");
    assert_eq!(state["remote"]["bytes"], remote_bytes, "{state}");
    // A scrape omits a core that responds late.
    let names = ["topic_remote_bytes", "remote_upload_lag_bytes"];
    wait::for_state(
        || names.map(|name| broker.counter(&format!("corelog_{name}")).unwrap()),
        |values| *values == [remote_bytes, 0],
    );

    let request = DescribeLogDirsRequest { topics: None };
    let directories = broker.kafka().unwrap().request(&request, 4).unwrap();
    let topics = &directories.results[0].topics;
    let topic = topics.iter().find(|topic| &*topic.name == TOPIC).unwrap();
    assert_eq!(topic.partitions[0].partition_size as u64, local_bytes);

    let mut command = Command::new(binary().unwrap());
    command.args([
        "--json",
        "topic",
        "describe",
        TOPIC,
        "--bootstrap",
        &broker.kafka_address(),
    ]);
    let described: Value = serde_json::from_slice(&command.output().unwrap().stdout).unwrap();
    let described = &described["partition_states"][0];
    assert_eq!(described["log_bytes"], local_bytes, "{described}");
    assert_eq!(
        described["remote"]["local_start_offset"], local_start,
        "{described}"
    );
}

#[test]
#[ignore = "requires root, kcat, the Python clients"]
fn kafka_clients_replay_a_topic_ten_times_the_size_of_its_volume() {
    if !crate::is_long() {
        return;
    }
    let store = Scratch::new("store").unwrap();
    let fixture = start(directory_arguments(store.path()), Some(SMALL_VOLUME));
    let mut partition = Partition::create(&fixture, "a");
    alter(&fixture, json!({ "segment.bytes": "1048576" }));
    partition.append(
        &fixture,
        10 * SMALL_VOLUME_BYTES / VALUE_BYTES as i64 + BATCH_RECORDS,
    );
    let address = fixture.broker().kafka_address();
    let late = partition.end - 5_005;
    assert!(list_offset(&fixture, EARLIEST_LOCAL) > late);
    for client in installed() {
        for first in [0, late] {
            let mut consumer = match first {
                0 => client.consume(&address, TOPIC, None),
                _ => client.consume_from(&address, TOPIC, START_MS + first),
            };
            // The timeout applies to each step, because the slowest clients need over a minute in total.
            let count = (partition.end - first) as usize;
            for step in (0..count).step_by(2_000).chain([count]) {
                consumer.wait_for_records(step);
            }
            for (record, offset) in consumer.close().into_iter().zip(first..) {
                let is_intact = record.value == Some(partition.value(offset));
                assert!(
                    record.offset == offset && is_intact,
                    "{}: {offset}",
                    client.name
                );
            }
        }
    }
}
