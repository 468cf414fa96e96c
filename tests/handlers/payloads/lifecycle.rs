//! An object lives as long as a readable message refers to it, and no longer.

use std::io::{Read, Write};
use std::net::TcpStream;

use corelog_harness::wait;
use corelog_steps::payloads::{
    LARGE_BYTES, assert_refers_to, error, get, object_header, put, sample, split_url, success,
};
use corelog_steps::security::OPERATOR;
use serde_json::{Value, json};

use super::Fixture;
use crate::security::Setup;

/// Brokers that collect garbage within seconds.
fn start(setup: Setup) -> Fixture {
    Fixture::start(setup.configure(|options| {
        options.settings.config.object_url_ttl_ms = 4_000;
        options.settings.config.object_grace_ms = 4_500;
    }))
}

fn delete_messages(fixture: &Fixture, topic: &str, end_offset: u64) {
    fixture.call(
        &format!("topics/{topic}/messages:delete"),
        json!({ "offsets": [{ "partition": 0, "offset": end_offset }] }),
    );
}

fn wait_for_objects(fixture: &Fixture, count: usize) {
    wait::for_state(|| fixture.objects(), |objects| objects.len() == count);
}

fn lease(fixture: &Fixture) -> Value {
    wait::for_value("the message is leased", || {
        let fetched = fixture.call("groups/workers/messages:fetch", json!({ "topic": "videos", "lease_ms": 600_000, "max_wait_ms": 300, "max_messages": 1 }));
        fetched["messages"].get(0).cloned()
    })
}

fn dead_letter(fixture: &Fixture, group: &str) -> Value {
    wait::for_value("the dead letter is listed", || {
        fixture.secured.get(
            OPERATOR,
            &format!("/v1/groups/{group}/dead-letters?topic=videos"),
        )["dead_letters"]
            .get(0)
            .cloned()
    })
}

#[test]
fn unreferenced_objects_are_deleted() {
    let fixture = start(Setup::standalone());
    let body = sample(LARGE_BYTES, 1);
    for topic in ["deleted", "retained"] {
        fixture.secured.create_topic(OPERATOR, topic, 1);
    }
    for topic in ["deleted", "retained", "videos", "videos"] {
        success(&fixture.publish_raw(topic, &body));
    }
    let removed = fixture.message("videos", 0);
    let unpublished = fixture.upload("videos", &body);
    let late = fixture.open("videos", &body);
    let (address, path) = split_url(&late["url"]);
    let mut socket = TcpStream::connect(address).unwrap();
    write!(
        socket,
        "PUT {path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {LARGE_BYTES}\r\n\r\n"
    )
    .unwrap();
    socket.write_all(&body[..1_000]).unwrap();
    fixture
        .secured
        .change("DELETE", "/v1/topics/deleted", &Value::Null);
    fixture.secured.change(
        "PATCH",
        "/v1/topics/retained",
        &json!({ "settings": { "retention.ms": "1" } }),
    );
    delete_messages(&fixture, "videos", 1);

    wait::until("the session has expired", || {
        error(&fixture.publish("videos", &late)) == "upload_expired"
    });
    socket.write_all(&body[1_000..]).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    assert!(response.contains("upload_expired"), "{response}");
    assert_eq!(error(&put(&unpublished, &body)), "upload_expired");
    assert_eq!(
        error(&fixture.publish("videos", &unpublished)),
        "upload_expired"
    );

    wait_for_objects(&fixture, 1);
    assert_eq!(
        error(&get(&removed["payload_ref"]["url"]).unwrap()),
        "invalid_signed_url"
    );
    assert_eq!(
        error(&fixture.post(
            "topics/videos/downloads",
            json!({ "object": object_header(&removed) })
        )),
        "unknown_upload"
    );
    assert_refers_to(&fixture.message("videos", 1), &body);
    assert_eq!(fixture.end_offset("videos"), 2);
}

/// Each step also deletes the reference to a second object. Once that is gone, the collector has had
/// the opportunity to delete the first one.
#[test]
fn payload_survives_retry_dead_letter_source_expiry_and_redrive() {
    let fixture = start(Setup::standalone());
    let body = sample(LARGE_BYTES, 1);
    let unreferenced = sample(LARGE_BYTES, 2);
    let settle = |verb: &str, message: &Value, mut request: Value| {
        request["receipts"] = json!([message["receipt"]]);
        assert_eq!(
            fixture.call(&format!("groups/workers/messages:{verb}"), request)["failed"],
            0
        );
    };
    fixture.secured.create_topic(OPERATOR, "other", 1);
    let wait_for_collection = |end_offset| {
        success(&fixture.publish_raw("other", &unreferenced));
        delete_messages(&fixture, "other", end_offset);
        wait_for_objects(&fixture, 1);
    };
    success(&fixture.publish_raw("videos", &body));
    settle("nack", &lease(&fixture), json!({ "delay_ms": 1 }));
    let retried = lease(&fixture);
    assert_eq!(retried["attempt"], 2);
    assert_refers_to(&retried, &body);
    settle("nack", &retried, json!({ "error_class": "permanent" }));
    dead_letter(&fixture, "workers");
    delete_messages(&fixture, "videos", 1);
    wait_for_collection(1);
    assert_refers_to(&dead_letter(&fixture, "workers"), &body);
    assert!(fixture.read_raw("videos.workers.dlq", 0).unwrap().body == body);

    fixture.call("groups/workers/redrives", json!({ "topic": "videos" }));
    let redriven = lease(&fixture);
    assert_refers_to(&redriven, &body);
    // Only the retry log refers to the object from here on.
    fixture
        .secured
        .change("DELETE", "/v1/topics/videos.workers.dlq", &Value::Null);
    wait_for_collection(2);
    let download = fixture.call(
        "topics/videos/downloads",
        json!({ "object": object_header(&redriven) }),
    );
    assert!(get(&download["url"]).unwrap().body == body);
    settle("ack", &redriven, json!({}));
    wait_for_objects(&fixture, 0);
}

#[test]
fn dead_letter_of_a_consumer_group_keeps_its_payload() {
    let fixture = start(Setup::standalone());
    let body = sample(LARGE_BYTES, 1);
    for body in [&body, &sample(LARGE_BYTES, 2)] {
        success(&fixture.publish_raw("videos", body));
    }
    fixture.call(
        "groups/readers/offsets:commit",
        json!({ "topic": "videos", "offsets": [{ "partition": 0, "offset": 0 }] }),
    );
    fixture.call(
        "groups/readers/messages:dead-letter",
        json!({ "topic": "videos", "partition": 0, "offset": 0 }),
    );
    delete_messages(&fixture, "videos", 2);
    wait_for_objects(&fixture, 1);
    assert_refers_to(&dead_letter(&fixture, "readers"), &body);
    delete_messages(&fixture, "videos.readers.dlq", 1);
    wait_for_objects(&fixture, 0);
}

#[test]
fn compaction_releases_only_superseded_payloads() {
    let fixture = start(Setup::standalone());
    let settings =
        json!({ "cleanup.policy": "compact", "segment.ms": "100", "max.compaction.lag.ms": "100" });
    fixture.call(
        "topics",
        json!({ "name": "covers", "partitions": 1, "settings": settings }),
    );
    for (seed, key) in [(0, "a"), (1, "b"), (2, "a")] {
        let session = fixture.upload("covers", &sample(100, seed));
        let message = json!({ "message_key": key, "upload_id": session["upload_id"] });
        let published = fixture.call(
            "topics/covers/messages:publish",
            json!({ "messages": [message] }),
        );
        assert_eq!(published["failed"], 0, "{published}");
    }
    wait_for_objects(&fixture, 2);
    for offset in [1, 2] {
        assert_refers_to(
            &fixture.message("covers", offset),
            &sample(100, offset as u8),
        );
    }
}
