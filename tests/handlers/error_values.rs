//! Error messages include the rejected and the expected values, on every API and every broker.

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_fixture::Broker;
use corelog_harness::{http, kafka, message_api};
use serde_json::{Value, json};

use crate::delivery::Fixture;

#[track_caller]
fn assert_contains(message: &str, expected: &str) {
    assert!(message.contains(expected), "no {expected:?} in {message:?}");
}

#[test]
fn kafka_errors_include_their_values() {
    let broker = Broker::start();
    let mut http = http::Connection::open(&broker.http_address()).unwrap();
    message_api::create_topic(&mut http, "orders", 1).unwrap();
    let mut kafka = kafka::Connection::open(&broker.kafka_address()).unwrap();
    let mut produce = |producer_epoch, base_sequence, timestamp_ms, bytes| {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: 7,
            producer_epoch,
            base_sequence,
            batch_bytes_max: 32 << 20,
            ..BatchOptions::default()
        });
        builder
            .append(timestamp_ms, None, Some(&vec![0; bytes]), &[])
            .unwrap();
        let response = kafka.produce("orders", 0, builder.build().unwrap().freeze());
        response
            .unwrap()
            .error_message
            .unwrap_or_default()
            .to_string()
    };
    assert_eq!(produce(3, 0, 1, 1), "");
    assert_contains(
        &produce(3, 5, 1, 1),
        "orders/0: producer 7 (epoch 3) sent sequence 5, expected 1",
    );
    assert_contains(&produce(4, 1, 1, 1), "sent sequence 1, expected 0");
    assert_contains(
        &produce(2, 1, 1, 1),
        "epoch 2 of producer 7 is fenced: another instance holds epoch 3",
    );
    assert_contains(
        &produce(3, 1, 9_000_000_000_000, 1),
        "timestamp 9000000000000 is outside the accepted range of",
    );
    assert_contains(
        &produce(3, 1, 1, 9_000_000),
        "batch size of 9000074 bytes exceeds the limit of",
    );
}

/// At least two of the three brokers forward each request.
#[test]
fn http_errors_include_their_values_when_forwarded() {
    let fixture = Fixture::zones();
    fixture.create_topic("orders", 1, json!({}));
    let cluster = &fixture.cluster;
    cluster.wait_fully_replicated();
    let connect = |broker: &Broker| http::Connection::open(&broker.http_address()).unwrap();
    let publish = "/v1/topics/orders/messages:publish";
    let batch = |epoch: u16, sequence: u32| {
        let message = json!({ "partition": 0, "sequence": sequence, "payload": "a" });
        json!({ "producer_id": 7, "producer_epoch": epoch, "messages": [message] })
    };
    let mut first = connect(&cluster.brokers[0]);
    first.post(publish, &batch(3, 0)).unwrap();
    let join = json!({ "topics": ["orders"], "session_timeout_ms": 600_000 });
    let member = first
        .post("/v1/groups/billing/members:join", &join)
        .unwrap();
    for mut http in cluster.brokers.iter().map(connect) {
        let mut check = |path: &str, body: Value, expected: &str| {
            let response = http.request("POST", path, body.to_string().as_bytes());
            let problem = response.unwrap().json().unwrap();
            assert_contains(
                problem["detail"]
                    .as_str()
                    .unwrap_or(&problem["type"].to_string()),
                expected,
            );
        };
        check(publish, batch(3, 5), "sent sequence 5, expected 1");
        check(publish, batch(2, 1), "another instance holds epoch 3");
        let offsets = json!([{ "partition": 0, "offset": 9 }]);
        check(
            "/v1/groups/audit/messages:fetch",
            json!({ "topic": "orders", "positions": offsets }),
            "offset 9 is out of range: the log start offset is 0 and the high watermark is 1",
        );
        check(
            "/v1/groups/audit/offsets:commit",
            json!({ "topic": "orders", "offsets": offsets }),
            "cannot commit offset 9: the log end offset is 1",
        );
        let current = &member["generation"];
        check(
            "/v1/groups/billing/members:heartbeat",
            json!({ "member_id": member["member_id"], "generation": 99 }),
            &format!("generation 99 and has not joined the current generation {current}"),
        );
    }
}
