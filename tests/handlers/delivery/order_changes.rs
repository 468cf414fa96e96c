//! Changes of `corelog.order` and `corelog.after_last_attempt` that are refused, as specified in `docs/delivery.md`.

use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_steps::delivery::{LONG_LEASE_MS, payloads};
use corelog_wire::*;
use serde_json::{Value, json};

use super::Fixture;
use crate::security::Setup;

const ORDER: &str = "corelog.order";
const AFTER_LAST_ATTEMPT: &str = "corelog.after_last_attempt";
const TOPIC_RESOURCE: i8 = 2;

fn alter(fixture: &Fixture, settings: Value) {
    fixture.call("PATCH", "/v1/topics/t", &json!({ "settings": settings }));
}

/// Expects that the change and its dry run are refused with these words, and that the topic stays as it is.
#[track_caller]
fn assert_refused(fixture: &Fixture, settings: Value, words: &[&str]) {
    let before = fixture.get("/v1/topics/t/settings");
    for validate_only in [true, false] {
        let change = json!({ "settings": settings, "validate_only": validate_only });
        let (status, problem) = fixture.request("PATCH", "/v1/topics/t", &change);
        let text = problem.to_string();
        assert!(
            status == 400 && words.iter().all(|word| text.contains(word)),
            "{text}"
        );
    }
    assert_eq!(fixture.get("/v1/topics/t/settings"), before);
}

fn share(fixture: &Fixture) -> Value {
    fixture.get("/v1/groups/g")["partitions"][0]["share"].take()
}

/// Publishes and dead-letters one message with each key.
fn dead_letter(fixture: &Fixture, keys: &[Option<&str>]) {
    let message = |key: &Option<&str>| json!({ "message_key": key, "payload": "bad" });
    fixture.publish_json("t", keys.iter().map(message).collect());
    let total = |share: &Value| share["dead_lettered"].as_u64().unwrap();
    let leased = fixture.lease("g", "t", keys.len());
    let expected = total(&share(fixture)) + keys.len() as u64;
    fixture.nack("g", &leased, "permanent", "invalid");
    wait::for_state(
        || share(fixture),
        |share| total(share) == expected && share["dead_letters_pending"] == 0,
    );
}

#[test]
fn order_is_not_changed_while_a_key_is_paused_or_has_a_lane() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 1, json!({ ORDER: "key" }));
    dead_letter(&fixture, &[Some("a")]);
    for order in [json!("none"), json!("version"), json!("partition")] {
        let words = ["share group g has 1 paused key", "corelog group paused"];
        assert_refused(&fixture, json!({ ORDER: order }), &words);
    }
    alter(
        &fixture,
        json!({ ORDER: "key", "retention.ms": "86400000" }),
    );

    fixture.publish("t", &[("a", "second"), ("a", "third")]);
    wait::until("the messages are in their lane", || {
        fixture.poll("g", "t", 1).is_empty() && share(&fixture)["lane_bytes"].as_u64() > Some(0)
    });
    fixture.post(
        "/v1/groups/g/keys:skip",
        json!({ "topic": "t", "message_key": "a" }),
    );
    assert_refused(
        &fixture,
        json!({ ORDER: "none" }),
        &["that wait for their key"],
    );
    for payload in ["second", "third"] {
        let leased = fixture.lease("g", "t", 1);
        assert_eq!(payloads(&leased), [payload]);
        fixture.ack("g", &leased);
    }
    // The skipped dead letter could not be redriven before either.
    alter(&fixture, json!({ ORDER: "partition" }));
}

#[test]
fn topic_does_not_start_to_pause_while_dead_letters_wait_for_a_redrive() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 1, json!({ ORDER: "none" }));
    dead_letter(&fixture, &[Some("a"), Some("b"), Some("c"), None]);
    let remedy = "corelog dlq discard";
    assert_refused(
        &fixture,
        json!({ ORDER: "partition" }),
        &["g has 4 dead letters", remedy],
    );
    // A message without a key stays unordered.
    assert_refused(
        &fixture,
        json!({ ORDER: "key" }),
        &["g has 3 dead letters", remedy],
    );
    alter(&fixture, json!({ ORDER: "version" }));
    alter(
        &fixture,
        json!({ ORDER: "key", AFTER_LAST_ATTEMPT: "continue" }),
    );
    let pause = json!({ AFTER_LAST_ATTEMPT: "pause" });
    assert_refused(
        &fixture,
        pause.clone(),
        &[AFTER_LAST_ATTEMPT, "g has 3 dead letters"],
    );

    fixture.post(
        "/v1/groups/g/redrives",
        json!({ "topic": "t", "message_key": "c" }),
    );
    fixture.ack("g", &fixture.lease("g", "t", 1));
    fixture.post(
        "/v1/groups/g/dead-letters:discard",
        json!({ "topic": "t", "message_key": "b" }),
    );
    assert_refused(&fixture, pause.clone(), &["g has 1 dead letter "]);

    // The others are still stored, but none of them would be stranded.
    let listed = fixture.get("/v1/groups/g/dead-letters?topic=t");
    assert_eq!(listed["dead_letters"][0]["message_key"], "a");
    let topic = listed["dead_letter_topic"].as_str().unwrap();
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": 1 }] });
    fixture.post(&format!("/v1/topics/{topic}/messages:delete"), offsets);
    alter(&fixture, pause);
}

#[test]
fn kafka_clients_are_refused_too() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ ORDER: "key" }));
    dead_letter(&fixture, &[Some("a")]);
    let mut kafka = Connection::open(&fixture.cluster.addresses()[0]).unwrap();
    let incremental = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: "t".into(),
            configs: vec![IncrementalAlterableConfig {
                name: ORDER.into(),
                config_operation: 0,
                value: Some("none".into()),
            }],
        }],
        ..IncrementalAlterConfigsRequest::default()
    };
    let replacing = AlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: "t".into(),
            configs: vec![AlterableConfig {
                name: ORDER.into(),
                value: Some("none".into()),
            }],
        }],
        validate_only: false,
    };
    let first = kafka.request(&incremental, 1).unwrap().responses.remove(0);
    let second = kafka.request(&replacing, 2).unwrap().responses.remove(0);
    for (code, message) in [
        (first.error_code, first.error_message),
        (second.error_code, second.error_message),
    ] {
        assert_eq!(code, ErrorCode::INVALID_CONFIG);
        assert!(message.unwrap().contains("share group g has 1 paused key"));
    }
}

#[test]
fn refusal_names_only_a_group_that_the_user_may_describe() {
    let secured = Setup::standalone().start();
    secured.create_tenant("shop");
    secured.create_user("shop", "owner", "admin");
    secured.create_user("shop", "tuner", "user");
    secured.allow("shop", "tuner", "alter_configs", "topic", "t");
    secured.create_topic("owner", "t", 1);
    secured.call(
        "owner",
        "PATCH",
        "/v1/topics/t",
        &json!({ "settings": { ORDER: "none" } }),
    );
    let post = |path: &str, body| secured.call("owner", "POST", &format!("/v1/{path}"), &body);
    post(
        "topics/t/messages:publish",
        json!({ "messages": [{ "message_key": "a", "payload": "bad" }] }),
    );
    let fetch = json!({ "topic": "t", "lease_ms": LONG_LEASE_MS, "max_wait_ms": 20_000 });
    let receipt = post("groups/payroll/messages:fetch", fetch)["messages"][0]["receipt"].take();
    post(
        "groups/payroll/messages:nack",
        json!({ "receipts": [receipt], "error_class": "permanent" }),
    );
    secured.wait_everywhere(
        "owner",
        "/v1/groups/payroll/dead-letters?topic=t",
        |listed| listed["dead_letters"][0].is_object(),
    );

    let change = json!({ "settings": { ORDER: "key" } }).to_string();
    for (user, is_named) in [("owner", true), ("tuner", false)] {
        let mut http = secured.http(0, &secured.user(user));
        let response = http
            .request("PATCH", "/v1/topics/t", change.as_bytes())
            .unwrap();
        let text = response.json().unwrap().to_string();
        assert!(text.contains("1 dead letter"), "{text}");
        assert_eq!(text.contains("payroll"), is_named, "{text}");
    }
}
