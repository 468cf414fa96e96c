//! Searches, filtered reads, envelopes and message ids, as specified in `docs/search.md`.

use std::ops::Range;

use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions, Codec};
use corelog_harness::wait;
use corelog_steps::delivery::dead_letters::Group;
use corelog_steps::delivery::payloads;
use corelog_steps::native_client::transactions::leave_open;
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use crate::delivery::Fixture;

const SEARCH: &str = "/v1/topics/orders/messages:search";
const READ: &str = "/v1/topics/orders/messages:read";

fn by_key(key: &str) -> Value {
    json!({ "filter": { "message_key": key } })
}

/// Adds partitions, and waits until they have leaders and accept keys.
fn grow(fixture: &Fixture, topic: &str, partitions: usize) {
    let path = format!("/v1/topics/{topic}");
    fixture.call("PATCH", &path, &json!({ "partitions": partitions }));
    wait::for_state(
        || fixture.get(&path)["partition_states"].take(),
        |states| (0..partitions).all(|index| states[index]["high_watermark"].is_u64()),
    );
}

/// Publishes numbered messages of 1 KB to the partitions 0 to 2 of `orders`.
fn publish_numbers(fixture: &Fixture, numbers: Range<usize>) {
    let message =
        |number| json!({ "partition": number % 3, "payload": format!("{number:x<1000}") });
    fixture.publish_json("orders", numbers.map(message).collect());
}

#[test]
fn search_and_read_apply_the_same_filters() {
    let fixture = Fixture::standalone();
    fixture.create_topic("orders", 1, json!({}));
    // The timestamps are out of order.
    let messages = json!([
        { "payload": "red", "message_key": "a", "created_at_ms": 100, "headers": { "zone": "eu", "vip": null } },
        { "payload": "green", "message_key": "ab", "created_at_ms": 900, "headers": { "zone": "us" } },
        { "payload": "blue", "message_key_base64": "/w==", "created_at_ms": 200, "message_id": "m-3" },
    ]);
    fixture.publish_json("orders", messages);
    let cases: [(Value, &[&str]); 14] = [
        (json!({}), &["red", "green", "blue"]),
        (json!({ "message_key": "a" }), &["red"]),
        (json!({ "message_key_base64": "/w==" }), &["blue"]),
        (json!({ "message_id": "m-3" }), &["blue"]),
        (
            json!({ "headers": [{ "name": "zone" }] }),
            &["red", "green"],
        ),
        (
            json!({ "headers": [{ "name": "zone", "value": "us" }] }),
            &["green"],
        ),
        (
            json!({ "headers": [{ "name": "zone" }, { "name": "vip" }] }),
            &["red"],
        ),
        (json!({ "text": "b" }), &["green", "blue"]),
        (json!({ "text": "eu" }), &["red"]),
        (json!({ "text": "re", "message_key": "ab" }), &["green"]),
        (json!({ "from_ms": 200, "to_ms": 900 }), &["blue"]),
        (json!({ "from_ms": 201 }), &["green"]),
        (json!({ "from_ms": i64::MAX }), &[]),
        (json!({ "text": "RED" }), &[]),
    ];
    for (filter, expected) in cases {
        let (found, _) = fixture.search("orders", json!({ "filter": filter }));
        assert_eq!(payloads(&found), expected, "{filter}");
        let positions = json!([{ "partition": 0, "offset": 0 }]);
        let read = fixture.post(READ, json!({ "filter": filter, "positions": positions }));
        assert_eq!(read["messages"], json!(found), "{filter}");
        assert_eq!(read["next_offsets"][0]["offset"], 3, "{filter}");
    }

    let bounded = json!({ "filter": { "to_ms": 300 }, "max_lateness_ms": 600 });
    let (found, last) = fixture.search("orders", bounded);
    assert_eq!(payloads(&found), ["red"]);
    assert_eq!(last["progress"]["scanned_messages"], 1);
    let scanned = fixture
        .broker()
        .counter("corelog_search_scanned_bytes_total");
    assert!(scanned.unwrap() > 0);
}

#[test]
fn pages_return_each_message_once_from_any_broker() {
    let fixture = Fixture::zones();
    fixture.create_topic("orders", 4, json!({}));
    publish_numbers(&fixture, 0..300);
    publish_numbers(&fixture, 300..600);
    let mut request = json!({ "max_messages": 70 });
    let mut positions = Vec::new();
    let mut percent = 0;
    for broker in fixture.cluster.brokers.iter().cycle() {
        let page = wait::for_value("the broker serves the topic", || {
            let body = request.to_string();
            let response = broker
                .http()
                .unwrap()
                .request("POST", SEARCH, body.as_bytes())
                .unwrap();
            (response.status == 200).then(|| response.json().unwrap())
        });
        let messages = page["messages"].as_array().unwrap();
        assert!(messages.len() <= 70);
        positions.extend(
            messages
                .iter()
                .map(|message| json!([message["partition"], message["offset"]])),
        );
        let reported = page["progress"]["percent"].as_u64().unwrap();
        assert!(reported >= percent);
        percent = reported;
        if page["next_cursor"].is_null() {
            assert_eq!(page["progress"]["scanned_messages"], 600);
            break;
        }
        request["cursor"] = page["next_cursor"].clone();
    }
    let expected = (0..600).map(|index| json!([index / 200, index % 200]));
    assert_eq!((positions, percent), (Vec::from_iter(expected), 100));
}

#[test]
fn cursor_survives_deletions_and_belongs_to_its_search() {
    let fixture = Fixture::standalone();
    fixture.create_topic("orders", 3, json!({}));
    fixture.create_topic("other", 3, json!({}));
    publish_numbers(&fixture, 0..30);
    let mut request = json!({ "partitions": [0], "max_messages": 1 });
    request["cursor"] = fixture.post(SEARCH, request.clone())["next_cursor"].take();

    publish_numbers(&fixture, 30..60);
    let deletion = json!({ "offsets": [{ "partition": 0, "offset": 8 }] });
    fixture.post("/v1/topics/orders/messages:delete", deletion);
    let (found, _) = fixture.search("orders", request.clone());
    assert_eq!(
        Vec::from_iter(found.iter().map(|message| &message["offset"])),
        [8, 9]
    );

    let foreign = fixture.error("/v1/topics/other/messages:search", request.clone());
    assert_eq!(foreign, "invalid_request");
    request["filter"] = json!({ "text": "1" });
    for invalid in [
        request,
        json!({ "cursor": "AAAA" }),
        json!({ "partitions": [] }),
        json!({ "max_lateness_ms": 1 }),
        json!({ "filter": { "from_ms": 2, "to_ms": 1 } }),
        by_key(&"k".repeat(70_000)),
    ] {
        assert_eq!(fixture.error(SEARCH, invalid), "invalid_request");
    }
    let missing = fixture.error(SEARCH, json!({ "partitions": [3] }));
    assert_eq!(missing, "unknown_topic_or_partition");
}

#[test]
fn checked_key_reads_only_its_partitions_after_growth() {
    let fixture = Fixture::standalone();
    let keys = ["ada", "bob", "cyd", "dee", "eve", "fay"];
    for topic in ["auto", "crc32", "fnv1a", "routed"] {
        let settings = json!({ "corelog.order": "key", "corelog.partitioner": topic });
        fixture.create_topic(topic, 4, settings);
        fixture.publish(topic, &keys.map(|key| (key, "before")));
        grow(&fixture, topic, 8);
        fixture.publish(topic, &keys.map(|key| (key, "after")));
        let mut has_moved = false;
        for key in keys {
            let (found, last) = fixture.search(topic, by_key(key));
            assert_eq!(payloads(&found), ["before", "after"], "{key} in {topic}");
            let is_moved = found[0]["partition"] != found[1]["partition"];
            assert_eq!(last["scope"], "key");
            assert_eq!(
                last["progress"]["partitions"],
                1 + u32::from(is_moved),
                "{key} in {topic}"
            );
            has_moved |= is_moved;
        }
        assert!(has_moved, "{topic}");
    }
}

#[test]
fn unchecked_key_is_found_in_every_partition() {
    let fixture = Fixture::standalone();
    fixture.create_topic("orders", 7, json!({}));
    let message =
        |partition| json!({ "message_key": "ada", "payload": "x", "partition": partition });
    fixture.publish_json("orders", (0..7).map(message).collect());
    // A later contract says nothing about the stored keys.
    for settings in [
        json!({}),
        json!({ "corelog.order": "key", "corelog.partitioner": "crc32" }),
    ] {
        fixture.call(
            "PATCH",
            "/v1/topics/orders",
            &json!({ "settings": settings }),
        );
        let (found, last) = fixture.search("orders", by_key("ada"));
        assert_eq!((found.len(), &last["scope"]), (7, &json!("all")));
        let traced = fixture.post(
            "/v1/topics/orders/messages:trace",
            json!({ "message_key": "ada" }),
        );
        assert_eq!(traced["scope"], "all");
    }
}

#[test]
fn search_tells_the_outcome_of_transactions() {
    let fixture = Fixture::standalone();
    fixture.create_topic("orders", 1, json!({}));
    let committed = json!({ "messages": [{ "topic": "orders", "payload": "kept" }] });
    fixture.post("/v1/transactions/b", committed);
    // The second instance aborts the transaction of the first.
    leave_open(&fixture.broker().kafka_address(), "a", 0..1);
    leave_open(&fixture.broker().kafka_address(), "a", 1..2);
    fixture.publish("orders", &[("k", "plain")]);
    let outcomes = |isolation: &str| {
        let (found, _) = fixture.search("orders", json!({ "isolation": isolation }));
        Value::from_iter(
            found
                .iter()
                .map(|message| json!([message["payload"], message["transaction"]])),
        )
    };
    let all = json!([
        ["kept", "committed"],
        ["0", "aborted"],
        ["1", "undecided"],
        ["plain", null]
    ]);
    wait::for_state(|| outcomes("read_uncommitted"), |found| *found == all);
    assert_eq!(outcomes("read_committed"), json!([["kept", "committed"]]));

    let (found, _) = fixture.search("orders", json!({}));
    let read_each = |query: &str| {
        Value::from_iter(found.iter().map(|message| {
            let path = format!(
                "/v1/topics/orders/partitions/0/messages/{}{query}",
                message["offset"]
            );
            match fixture.request("GET", &path, &Value::Null) {
                (200, read) => json!([read["payload"], read["transaction"]]),
                (status, _) => json!(status),
            }
        }))
    };
    assert_eq!(read_each("?isolation=read_uncommitted"), all);
    assert_eq!(read_each(""), json!([all[0], 404, 416, all[3]]));
    assert_eq!(
        read_each("?isolation=read_committed"),
        json!([all[0], 404, 416, 416])
    );
}

#[test]
fn kafka_record_has_one_id_and_one_envelope_in_every_read() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "orders", 2, "none");
    let mut kafka = fixture.broker().kafka().unwrap();
    let (producer_id, producer_epoch) =
        wait::for_value("a producer id", || kafka.init_producer().ok());
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: Codec::Zstd,
        producer_id,
        producer_epoch,
        base_sequence: 0,
        ..BatchOptions::default()
    });
    for value in [[b'a'; 500], [b'b'; 500]] {
        let now_ms = fixture.cluster.clock.now_ms().cast_signed();
        builder.append(now_ms, None, Some(&value), &[]).unwrap();
    }
    let batch = builder.build().unwrap().freeze();
    let checksum = format!("{:08x}", BatchHeader::parse(&batch).unwrap().crc);
    assert_eq!(
        kafka.produce("orders", 1, batch).unwrap().error_code,
        ErrorCode::NONE
    );

    let path = "/v1/topics/orders/partitions/1/messages/1";
    assert_eq!(fixture.get(path).get("envelope"), None);
    let message = fixture.get(&format!("{path}?envelope=true"));
    let envelope = json!({
        "producer_id": producer_id, "producer_epoch": producer_epoch, "sequence": 1, "transactional": false,
        "leader_epoch": 0, "timestamp_type": "CreateTime", "compression": "zstd", "batch_offset": 0,
        "batch_crc32c": checksum, "payload_encryption": null,
    });
    assert_eq!(message["envelope"], envelope);
    let id = message["message_id"].as_str().unwrap();
    let by_id = json!({ "filter": { "message_id": id }, "envelope": true });
    let (found, last) = fixture.search("orders", by_id.clone());
    assert_eq!(json!(found), json!([message]));
    assert_eq!(last["scope"], "message_id");
    assert_eq!(last["progress"]["scanned_messages"], 1);
    let read = json!({ "positions": [{ "partition": 1, "offset": 1 }], "envelope": true });
    assert_eq!(fixture.post(READ, read)["messages"][0], message);
    let fetched = fixture.fetch("plain", json!({ "topic": "orders", "envelope": true }));
    assert_eq!(fetched[1], message);

    let leased = group.lease(2);
    assert_eq!(leased[1]["message_id"], id);
    fixture.ack("orders", &leased[..1]);
    fixture.nack("orders", &leased[1..], "transient", "first");
    let retried = group.lease(1);
    assert_eq!(retried[0]["message_id"], id);
    fixture.nack("orders", &retried, "permanent", "second");
    assert_eq!(group.wait_listed(1)[0]["message_id"], id);
    assert_eq!(fixture.search("orders.orders.dlq", by_id).0.len(), 1);
    group.redrive(json!({}));
    assert_eq!(group.lease(1)[0]["message_id"], id);
}
