//! Messages that are published again with the headers that the broker has added.

use std::collections::BTreeSet;

use corelog_batch::headers::{self, dead_letter};
use corelog_batch::payload::PayloadRef;
use corelog_batch::{BatchBuilder, BatchOptions, Codec, HeaderRef, batches};
use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_steps::delivery::dead_letters::Group;
use corelog_steps::delivery::payloads;
use corelog_steps::message;
use corelog_wire::*;
use serde_json::{Value, json};

use super::Fixture;

#[test]
fn kafka_record_is_stored_without_the_headers_of_the_broker() {
    let fixture = Fixture::standalone();
    fixture.create_topic("out", 1, json!({}));
    let mut kafka = Connection::open(&fixture.cluster.addresses()[0]).unwrap();
    let request = message!(InitProducerIdRequest {
        transactional_id: None::<WireString>
    });
    let producer = wait::for_value("the producer has an id", || {
        Some(kafka.request(&request, 4).unwrap()).filter(|response| response.error_code.is_none())
    });
    let derived_id = headers::derived_message_id(&[7; 16], 0, 9);
    let reference = PayloadRef::default().upload_id();
    let forwarded = [
        ("trace", "1"),
        (headers::OBJECT, &reference),
        (headers::MESSAGE_ID, &derived_id),
        (headers::ATTEMPT, "4"),
        (headers::ATTEMPT, "5"),
        (headers::VERSION, "9:9"),
        (dead_letter::GROUP, "other"),
        (dead_letter::KAFKA_GROUP, "other"),
    ]
    .map(|(name, value)| HeaderRef {
        key: name.as_bytes(),
        value: Some(value.as_bytes()),
    });
    let value = "x".repeat(10_000);
    for (offset, codec) in (0..).zip([Codec::None, Codec::Gzip, Codec::Zstd]) {
        let mut builder = BatchBuilder::new(BatchOptions {
            codec,
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch,
            base_sequence: offset as i32,
            ..BatchOptions::default()
        });
        let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        builder
            .append(now_ms, None, Some(value.as_bytes()), &forwarded)
            .unwrap();
        let batch = builder.build().unwrap().freeze();
        for _ in 0..2 {
            let response = kafka.produce("out", 0, batch.clone()).unwrap();
            assert_eq!(
                (response.error_code, response.base_offset),
                (ErrorCode::NONE, offset)
            );
        }
        let fetched = kafka.fetch("out", 0, offset).unwrap().records;
        let (header, _) = batches(fetched.to_bytes()).next().unwrap().unwrap();
        assert_eq!(header.codec(), Ok(codec));
    }
    for message in fixture.lease("readers", "out", 3) {
        assert_eq!(
            message["headers"],
            json!([{ "name": "trace", "value": "1" }])
        );
        assert_eq!(message["attempt"], 1);
        assert_eq!(message["payload"], value);
        assert_ne!(message["message_id"], derived_id);
    }
}

#[test]
fn outputs_with_the_headers_of_one_input_are_no_duplicates() {
    let fixture = Fixture::standalone();
    fixture.create_topic("in", 1, json!({}));
    fixture.create_topic(
        "out",
        1,
        json!({ "corelog.order": "key", "corelog.deduplication.window.ms": "300000" }),
    );
    fixture.publish("in", &[("k", "order")]);
    let input = fixture.get("/v1/topics/in/partitions/0/messages/0");
    let generated = input["message_id"].as_str().unwrap();
    // A mirror and a delivery from a retry log add such a header.
    let derived = headers::derived_message_id(&[7; 16], 0, 9);
    let chosen = "0123456789abcdef0123456789abcdef";
    let mut kafka = fixture.broker().kafka().unwrap();
    for id in [generated, &derived, chosen] {
        let copied = [HeaderRef {
            key: headers::MESSAGE_ID.as_bytes(),
            value: Some(id.as_bytes()),
        }];
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for item in ["hat", "scarf"] {
            let now_ms = fixture.cluster.clock.now_ms().cast_signed();
            builder
                .append(now_ms, Some(b"k"), Some(item.as_bytes()), &copied)
                .unwrap();
        }
        let response = kafka.produce("out", 0, builder.build().unwrap().freeze());
        assert_eq!(response.unwrap().error_code, ErrorCode::NONE);
    }
    let explicit = json!({ "message_key": "k", "payload": "order", "message_id": generated });
    fixture.publish_json("out", json!([explicit, explicit]));

    let (stored, _) = fixture.search("out", json!({}));
    assert_eq!(
        payloads(&stored),
        ["hat", "scarf", "hat", "scarf", "hat", "order"]
    );
    let ids = Vec::from_iter(
        stored
            .iter()
            .map(|message| message["message_id"].as_str().unwrap()),
    );
    assert_eq!(ids[4..], [chosen, generated]);
    assert_eq!(BTreeSet::from_iter(ids).len(), stored.len());
}

#[test]
fn dead_letter_can_circulate_over_http_without_growing() {
    let fixture = Fixture::standalone();
    fixture.create_topic("jobs", 1, json!({}));
    let first = json!({ "payload": "x", "headers": { "trace": "1" }, "delay_ms": 1 });
    fixture.publish_json("jobs", json!([first]));
    let mut counts = Vec::new();
    for offset in 0..3 {
        let leased = fixture.lease("workers", "jobs", 1);
        assert_eq!(leased[0]["attempt"], 1);
        counts.push(leased[0]["headers"].as_array().unwrap().len());
        fixture.nack("workers", &leased, "permanent", "failed");
        let path = format!("/v1/topics/jobs.workers.dlq/partitions/0/messages/{offset}");
        let letter = wait::for_value("the dead letter is stored", || {
            let (status, letter) = fixture.request("GET", &path, &Value::Null);
            (status == 200).then_some(letter)
        });
        let again = json!({ "payload": letter["payload"], "headers": letter["headers"] });
        fixture.publish_json("jobs", json!([again]));
    }
    assert_eq!(counts, [2; 3]);
}

/// The message is a dead letter that was copied from Kafka, or pretends to be one.
#[test]
fn kafka_dead_letter_headers_follow_those_of_the_message() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "jobs", 1, "key");
    let own = json!({ "__dlq.errors.topic": "other" });
    fixture.publish_json(
        "jobs",
        json!([{ "message_key": "k", "payload": "x", "headers": own }]),
    );
    let first = group.lease(1);
    let kafka_headers = |message: &Value| {
        let headers = message["headers"].as_array().unwrap().iter();
        Vec::from_iter(headers.filter_map(|header| {
            let name = header["name"].as_str()?.strip_prefix("__dlq.errors.")?;
            Some(format!("{name}={}", header["value"].as_str()?))
        }))
    };
    let dead_letter = |offset: u64| {
        let path = format!("/v1/topics/jobs.jobs.dlq/partitions/0/messages/{offset}");
        wait::for_value("the dead letter is stored", || {
            let (status, letter) = fixture.request("GET", &path, &Value::Null);
            (status == 200).then_some(letter)
        })
    };
    fixture.nack("jobs", &first, "permanent", "failed");
    assert_eq!(
        kafka_headers(&dead_letter(0)),
        [
            "topic=other",
            "topic=jobs",
            "partition=0",
            "offset=0",
            "group=jobs",
            "delivery.count=1",
            "message=Offset rejected by client."
        ]
    );

    group.wait_listed(1);
    assert_eq!(group.redrive(json!({})), [1, 0, 0]);
    for _ in 0..2 {
        let again = group.lease(1);
        assert_eq!(again[0]["headers"], first[0]["headers"]);
        fixture.nack("jobs", &again, "transient", "failed");
    }
    let letter = dead_letter(1);
    assert_eq!(
        kafka_headers(&letter)[5..],
        [
            "delivery.count=3",
            "message=Offset delivery count exceeded the threshold."
        ]
    );

    fixture.create_topic("out", 1, json!({}));
    fixture.publish_json(
        "out",
        json!([{ "payload": "x", "headers": letter["headers"] }]),
    );
    assert_eq!(
        kafka_headers(&fixture.lease("readers", "out", 1)[0]),
        ["topic=other"]
    );
}
