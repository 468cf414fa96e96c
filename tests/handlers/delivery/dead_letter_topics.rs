//! The deletion of a topic that has dead letters.

use corelog_harness::wait;
use corelog_steps::delivery::payloads;
use corelog_steps::message;
use corelog_wire::*;
use serde_json::{Value, json};

use super::Fixture;

fn dead_letter(fixture: &Fixture, key: &str) {
    fixture.publish("t", &[(key, "bad")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "bug");
    wait::for_state(
        || fixture.get("/v1/groups/g")["partitions"][0]["share"].take(),
        |share| share["dead_lettered"] != 0 && share["dead_letters_pending"] == 0,
    );
}

#[track_caller]
fn assert_kept(fixture: &Fixture, topic: &str) {
    let (status, problem) = fixture.request("DELETE", &format!("/v1/topics/{topic}"), &Value::Null);
    assert_eq!(
        (status, &problem["type"]),
        (409, &json!("topic_has_dead_letters"))
    );
    assert!(
        problem.to_string().contains("1 dead letter of group g"),
        "{problem}"
    );
    let request = message!(DeleteTopicsRequest {
        topic_names: [WireString::from(topic)],
        timeout_ms: 30_000
    });
    let response = fixture
        .broker()
        .kafka()
        .unwrap()
        .request(&request, 5)
        .unwrap();
    assert_eq!(
        response.responses[0].error_code,
        ErrorCode::POLICY_VIOLATION
    );
}

#[test]
fn topic_is_deleted_only_once_its_dead_letters_are_resolved() {
    let remedies: [fn(&Fixture); 4] = [
        |fixture| {
            fixture.post("/v1/groups/g/redrives", json!({ "topic": "t" }));
            assert_eq!(payloads(&fixture.lease("g", "t", 1)), ["bad"]);
        },
        |fixture| drop(fixture.post("/v1/groups/g/dead-letters:discard", json!({ "topic": "t" }))),
        |fixture| {
            drop(fixture.post(
                "/v1/groups/g/keys:skip",
                json!({ "topic": "t", "message_key": "a" }),
            ))
        },
        |fixture| drop(fixture.call("DELETE", "/v1/topics/t", &Value::Null)),
    ];
    for (index, remedy) in remedies.into_iter().enumerate() {
        let fixture = if index == 0 {
            Fixture::zones()
        } else {
            Fixture::standalone()
        };
        fixture.create_topic("t", 1, json!({}));
        dead_letter(&fixture, "a");
        assert_kept(&fixture, "t.g.dlq");
        remedy(&fixture);
        fixture.call("DELETE", "/v1/topics/t.g.dlq", &Value::Null);
    }
}

#[test]
fn former_dead_letter_topic_is_kept_while_the_empty_new_one_is_deleted() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "none" }));
    fixture.create_topic("new", 1, json!({}));
    dead_letter(&fixture, "a");
    let settings = json!({ "settings": { "corelog.dead_letter.topic": "new" } });
    fixture.call("PATCH", "/v1/groups/g/settings", &settings);
    assert_kept(&fixture, "t.g.dlq");
    fixture.call("DELETE", "/v1/topics/new", &Value::Null);
}

#[test]
fn discard_spares_the_dead_letters_before_its_scope() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "bad"), ("b", "bad")]);
    fixture.nack("g", &fixture.lease("g", "t", 2), "permanent", "bug");
    corelog_steps::delivery::growth::await_dead_letters(&fixture, 2);
    let range = json!({ "partition": 0, "start_offset": 1, "end_offset": 2 });
    let scope = json!({ "dead_letter_topic": "t.g.dlq", "ranges": [range] });
    let body = json!({ "topic": "t", "scope": scope });
    assert_eq!(
        fixture.post("/v1/groups/g/dead-letters:discard", body)["discarded"],
        1
    );
    assert_kept(&fixture, "t.g.dlq");
}
