//! A publish to an ordered topic stores no message after a failed one that it must follow.

use serde_json::{Value, json};

use super::Fixture;

/// Returns the error of each message, or its status if it has none.
fn publish(fixture: &Fixture, topic: &str, messages: Value) -> Vec<String> {
    let path = format!("/v1/topics/{topic}/messages:publish");
    let (_, response) = fixture.request("POST", &path, &json!({ "messages": messages }));
    let outcome = |result: &Value| {
        let outcome = result["error"]["type"].as_str();
        outcome.or(result["status"].as_str()).unwrap().to_owned()
    };
    let results = response["messages"].as_array();
    let results = results.unwrap_or_else(|| panic!("{response}"));
    results.iter().map(outcome).collect()
}

#[test]
fn rejected_message_refuses_those_that_follow_it() {
    const REFUSED: &str = "earlier_message_failed";
    let fixture = Fixture::standalone();
    let message = |key: &str| json!({ "message_key": key, "payload": "x" });
    let oversized = json!({ "message_key": "a", "payload": "x".repeat(5_000) });
    let future = json!({ "message_key": "a", "payload": "x", "created_at_ms": 1_u64 << 60 });
    for (order, same_key, other_key) in [
        ("none", "stored", "stored"),
        ("version", REFUSED, "stored"),
        ("key", REFUSED, "stored"),
        ("partition", REFUSED, REFUSED),
    ] {
        let settings = json!({ "corelog.order": order, "max.message.bytes": "4096" });
        fixture.create_topic(order, 1, settings);
        for (invalid, error) in [
            (&oversized, "message_too_large"),
            (&future, "invalid_timestamp"),
        ] {
            let messages = json!([message("a"), invalid, message("a"), message("b")]);
            let expected = ["stored", error, same_key, other_key];
            assert_eq!(publish(&fixture, order, messages), expected, "{order}");
        }
    }

    // If nothing is stored, the request fails with the cause.
    let body = json!({ "messages": [oversized, message("a")] });
    let (status, problem) = fixture.request("POST", "/v1/topics/key/messages:publish", &body);
    assert_eq!(status, 413);
    let detail = problem["messages"][1]["error"]["detail"].as_str().unwrap();
    assert!(detail.contains("message 0 of this key"), "{detail}");
}

#[test]
fn failed_batch_refuses_the_later_batches_of_its_partition() {
    let fixture = Fixture::standalone();
    // Only the leader finds out that the upload does not exist. Each of the other messages needs a batch of its own.
    let upload_id = corelog_batch::payload::PayloadRef::default().upload_id();
    let large = json!({ "message_key": "a", "payload": "x".repeat(3_950) });
    let unknown = json!({ "message_key": "a", "upload_id": upload_id });
    for (order, last) in [("none", "stored"), ("key", "earlier_message_failed")] {
        let settings = json!({ "corelog.order": order, "max.message.bytes": "4096" });
        fixture.create_topic(order, 1, settings);
        let outcomes = publish(&fixture, order, json!([large, unknown, large]));
        assert_eq!([&outcomes[0], &outcomes[2]], ["stored", last], "{order}");
        assert_ne!(outcomes[1], "stored");
    }
}
