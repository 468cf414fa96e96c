//! Tiered storage and the scrubber, as specified in `docs/tiered-storage.md`.

use std::fs;
use std::path::Path;

use corelog_fixture::{Broker, Cluster};
use corelog_harness::object_store::files;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_steps::tiering::{
    EARLIEST, Partition, SEGMENT_BYTES, START_MS, TOPIC, alter, base_offset, connect_to_leader,
    default_store, delete_topic, describe, list_offset, objects, overwrite, segments,
    wait_for_counter,
};
use corelog_wire::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, ErrorCode};
use serde_json::json;

use crate::delivery::Fixture;

/// Starts a standalone broker that deletes garbage within seconds. Without `store`, the objects are in its data directory.
fn start(store: Option<&Path>) -> Fixture {
    let broker = Broker::start_with(|options| {
        options.cores = 1;
        options.settings.config.object_sweep_interval_ms = 1_000;
        options.settings.config.object_url_ttl_ms = 1_000;
        options.settings.config.object_grace_ms = 2_000;
        if let Some(store) = store {
            options.settings.object_store_url = format!("file://{}", store.display());
        }
    });
    let cluster = Cluster::of_one(broker);
    Fixture { cluster }
}

#[test]
fn cluster_without_a_store_rejects_tiering_and_names_the_setting() {
    let fixture = Fixture::zones();
    fixture.create_topic(TOPIC, 1, json!({ "remote.storage.enable": "false" }));
    let settings = json!({ "remote.storage.enable": "true" });
    for (method, path, body) in [
        (
            "POST",
            "/v1/topics",
            json!({ "name": "new", "settings": settings }),
        ),
        (
            "PATCH",
            "/v1/topics/events",
            json!({ "settings": settings }),
        ),
    ] {
        let (status, problem) = fixture.request(method, path, &body);
        assert!(
            status >= 400 && problem.to_string().contains("object_store_url"),
            "{problem}"
        );
    }
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: "new".into(),
            num_partitions: 1,
            replication_factor: 1,
            configs: vec![CreatableTopicConfig {
                name: "remote.storage.enable".into(),
                value: Some("true".into()),
            }],
            ..CreatableTopic::default()
        }],
        validate_only: true,
        ..CreateTopicsRequest::default()
    };
    let mut response = fixture
        .broker()
        .kafka()
        .unwrap()
        .request(&request, 5)
        .unwrap();
    let result = response.topics.remove(0);
    assert_eq!(result.error_code, ErrorCode::INVALID_CONFIG);
    assert!(result.error_message.unwrap().contains("object_store_url"));
}

#[test]
fn delete_records_within_a_segment_does_not_stop_uploads() {
    let fixture = start(None);
    let mut partition = Partition::create(&fixture, "a");
    let delete_before = |offset: i64| {
        let body = json!({ "offsets": [{ "partition": 0, "offset": offset }] });
        fixture.post(&format!("/v1/topics/{TOPIC}/messages:delete"), body);
        assert_eq!(list_offset(&fixture, EARLIEST), offset);
        assert_eq!(list_offset(&fixture, START_MS), offset);
        let response = connect_to_leader(&fixture).fetch(TOPIC, 0, offset - 1);
        assert_eq!(response.unwrap().error_code, ErrorCode::OFFSET_OUT_OF_RANGE);
    };
    // The offsets are within a batch: of the active segment, of a remote one, and of the active one again.
    partition.append(&fixture, 30);
    for offset in [15, 155, 625] {
        delete_before(offset);
        partition.append(&fixture, 300);
        partition.wait_until_tiered(&fixture);
        partition.read(&fixture, offset..partition.end);
    }
    wait::for_state(
        || objects(&default_store(&fixture), "log"),
        |parts| base_offset(&parts[0]) > 500,
    );
}

#[test]
fn retention_during_a_replay_is_reported_as_offset_out_of_range() {
    let fixture = start(None);
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 2_000);
    partition.wait_until_tiered(&fixture);
    let mut kafka = connect_to_leader(&fixture);
    partition.read(&fixture, 0..1);
    alter(&fixture, json!({ "retention.bytes": "500000" }));
    // The reader cycles through the oldest segments until they are gone.
    let mut next = 0;
    wait::until("retention overtakes the reader", || {
        match partition.try_read(&mut kafka, next) {
            Ok(reached) => next = if reached < 1_500 { reached } else { 0 },
            Err(code) => assert_eq!(code, ErrorCode::OFFSET_OUT_OF_RANGE),
        }
        list_offset(&fixture, EARLIEST) > 1_500
    });
    assert_eq!(
        partition.try_read(&mut kafka, next),
        Err(ErrorCode::OFFSET_OUT_OF_RANGE)
    );
    wait::for_state(
        || objects(&default_store(&fixture), "log"),
        |parts| parts.len() <= 5,
    );
    partition.read(&fixture, list_offset(&fixture, EARLIEST)..2_000);
    assert_eq!(
        fixture
            .broker()
            .counter("corelog_remote_read_failures_total")
            .unwrap(),
        0
    );
}

#[test]
fn recreated_topic_shares_no_objects_with_its_predecessor() {
    let fixture = start(None);
    let mut old = Partition::create(&fixture, "old");
    old.append(&fixture, 500);
    old.wait_until_tiered(&fixture);
    old.read(&fixture, 0..500);
    let old_objects = files(&default_store(&fixture));
    delete_topic(&fixture);

    let mut new = Partition::create(&fixture, "new");
    new.append(&fixture, 300);
    new.wait_until_tiered(&fixture);
    wait::until("the old objects are deleted", || {
        !old_objects.iter().any(|path| path.exists())
    });
    new.read(&fixture, 0..300);
}

#[test]
fn clusters_that_share_a_bucket_keep_their_objects_apart() {
    let store = Scratch::new("store").unwrap();
    let [(first, _), (second, partition)] = ["first", "second"].map(|tag| {
        let fixture = start(Some(store.path()));
        let mut partition = Partition::create(&fixture, tag);
        partition.append(&fixture, 300);
        partition.wait_until_tiered(&fixture);
        (fixture, partition)
    });
    let parts = objects(store.path(), "log").len();
    delete_topic(&first);
    wait::for_state(
        || objects(store.path(), "log").len(),
        |count| *count <= parts / 2,
    );
    partition.read(&second, 0..300);
}

#[test]
fn share_group_reads_remote_records() {
    let fixture = start(None);
    let mut partition = Partition::create(&fixture, "a");
    partition.append(&fixture, 300);
    partition.wait_until_tiered(&fixture);
    let mut offsets = Vec::new();
    wait::until("every record is delivered", || {
        let messages = fixture.poll("workers", TOPIC, 100);
        for message in &messages {
            let offset = message["offset"].as_i64().unwrap();
            assert_eq!(message["payload"], partition.value(offset));
            offsets.push(offset);
        }
        if !messages.is_empty() {
            fixture.ack("workers", &messages);
        }
        offsets.len() >= 300
    });
    offsets.sort_unstable();
    assert_eq!(offsets, Vec::from_iter(0..300));
}

#[test]
fn scrubber_repairs_a_follower_segment_that_no_client_reads() {
    let cluster = Cluster::start_zones_with(|options| {
        options.cores = 1;
        options.settings.config.scrub_interval_ms = 500;
    });
    let fixture = Fixture { cluster };
    fixture.create_topic(
        TOPIC,
        1,
        json!({ "segment.bytes": SEGMENT_BYTES.to_string() }),
    );
    let mut partition = Partition { tag: "a", end: 0 };
    fixture.cluster.move_leader(TOPIC, 0, 0);
    partition.append(&fixture, 300);
    wait::for_state(
        || describe(&fixture),
        |state| (0..3).all(|index| state["replicas"][index]["match_offset"] == partition.end),
    );
    let segment = segments(&fixture, 1).remove(0);
    wait::until("the segment is sealed", || {
        segment.with_extension("seal").exists()
    });
    let position = 30_000;
    let byte = || fs::read(&segment).unwrap()[position];
    let original = byte();
    overwrite(&segment, position as u64, !original);

    let follower = &fixture.cluster.brokers[1];
    wait_for_counter(follower, "corelog_scrub_errors_total");
    wait_for_counter(follower, "corelog_batches_repaired_total");
    wait::until("the segment is restored", || byte() == original);
}
