//! An idempotent producer repeats stored records after the rules of their topic have changed.

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::wait;
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use crate::delivery::Fixture;

/// Settings that refuse a record of 2,000 bytes that has no key and is an hour old.
const REFUSALS: [(&str, &str, ErrorCode); 3] = [
    ("max.message.bytes", "1500", ErrorCode::MESSAGE_TOO_LARGE),
    (
        "message.timestamp.before.max.ms",
        "60000",
        ErrorCode::INVALID_TIMESTAMP,
    ),
    ("cleanup.policy", "compact", ErrorCode::INVALID_RECORD),
];

fn alter(fixture: &Fixture, topic: &str, name: &str, value: &str) {
    let settings = json!({ "settings": { name: value } });
    fixture.call("PATCH", &format!("/v1/topics/{topic}"), &settings);
}

#[test]
fn kafka_batch_is_refused_only_if_it_is_not_stored() {
    let fixture = Fixture::standalone();
    let mut kafka = fixture.broker().kafka().unwrap();
    let (producer_id, producer_epoch) =
        wait::for_value("a producer id", || kafka.init_producer().ok());
    let timestamp_ms = fixture.cluster.clock.now_ms().cast_signed() - 3_600_000;
    let batch = |base_sequence| {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id,
            producer_epoch,
            base_sequence,
            ..BatchOptions::default()
        });
        for _ in 0..2 {
            builder
                .append(timestamp_ms, None, Some(&[b'x'; 2_000]), &[])
                .unwrap();
        }
        builder.build().unwrap().freeze()
    };
    for (topic, value, refusal) in REFUSALS {
        fixture.create_topic(topic, 1, json!({}));
        let mut produce = |sequence| {
            let response = kafka.produce(topic, 0, batch(sequence)).unwrap();
            (response.error_code, response.base_offset)
        };
        assert_eq!(produce(0), (ErrorCode::NONE, 0));
        assert_eq!(produce(2), (ErrorCode::NONE, 2));
        alter(&fixture, topic, topic, value);
        assert_eq!(produce(2), (ErrorCode::NONE, 2), "{topic}");
        assert_eq!(produce(0), (ErrorCode::NONE, 0), "{topic}");
        assert_eq!(produce(4).0, refusal);
        let described = fixture.get(&format!("/v1/topics/{topic}"));
        assert_eq!(described["partition_states"][0]["high_watermark"], 4);
    }
}

#[test]
fn http_message_is_refused_only_if_it_is_not_stored() {
    let fixture = Fixture::zones();
    let producer = fixture.post("/v1/producers", json!({}));
    let created_at_ms = fixture.cluster.clock.now_ms() - 3_600_000;
    for (topic, value, _) in REFUSALS {
        fixture.create_topic(topic, 1, json!({}));
        // The request is forwarded to the leader.
        fixture.cluster.move_leader(topic, 0, 1);
        let publish = |count: u32| {
            let message = |sequence| json!({ "partition": 0, "sequence": sequence, "created_at_ms": created_at_ms, "payload": "x".repeat(2_000) });
            let body = json!({
                "producer_id": producer["producer_id"],
                "producer_epoch": producer["producer_epoch"],
                "messages": Value::from_iter((0..count).map(message)),
            });
            let path = format!("/v1/topics/{topic}/messages:publish");
            let (_, response) = fixture.request("POST", &path, &body);
            let results = response["messages"].as_array().into_iter().flatten();
            Value::from_iter(
                results.map(|result| json!([result["status"], result["error"].is_object()])),
            )
        };
        wait::for_state(|| publish(2), |results| results[1][1] == false);
        alter(&fixture, topic, topic, value);
        assert_eq!(
            publish(3),
            json!([
                ["duplicate", false],
                ["duplicate", false],
                ["rejected", true]
            ]),
            "{topic}"
        );
    }
}
