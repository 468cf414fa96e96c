//! Dead letters and redrives, as specified in `docs/dead-letters.md`.

use corelog_harness::wait;
use corelog_steps::delivery::dead_letters::{Group, numbers};
use corelog_steps::delivery::payloads;
use corelog_wire::{DeleteGroupsRequest, ErrorCode};
use serde_json::{Value, json};

use super::Fixture;

#[test]
fn redrive_keeps_identity_history_and_key_order() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "key");
    fixture.publish_json("g", json!([{ "message_key": "k", "payload": "poison", "headers": { "trace": "1" } }, { "message_key": "k", "payload": "next" }]));
    let first = group.lease(1);
    assert!(group.list("").is_empty());
    fixture.nack("g", &first, "transient", "one");
    fixture.nack("g", &group.lease(1), "transient", "two");
    let listed = group.wait_listed(1).remove(0);
    assert_eq!(
        json!([
            listed["attempts"],
            listed["history"][0]["error"],
            listed["error"],
            listed["redriven"]
        ]),
        json!([2, "one", "two", false])
    );

    for _ in 0..2 {
        assert_eq!(group.redrive(json!({ "shadow_group": "trial" })), [1, 0, 0]);
        let copy = fixture.lease("trial", "g", 1);
        assert_eq!(payloads(&copy), ["poison"]);
        fixture.ack("trial", &copy);
    }
    assert_eq!(group.preview(json!({})), [1, 0, 1]);
    group.assert_idle();

    assert_eq!(group.redrive(json!({})), [1, 0, 0]);
    fixture.nack("g", &group.lease(1), "transient", "three");
    let again = group.lease(1);
    assert_eq!(again[0]["attempt"], 4);
    for field in [
        "message_id",
        "message_key",
        "payload",
        "headers",
        "offset",
        "timestamp_ms",
        "first_seen_ms",
    ] {
        assert_eq!(
            [&listed[field], &again[0][field]],
            [&first[0][field]; 2],
            "{field}"
        );
    }
    group.assert_idle();
    fixture.ack("g", &again);
    assert_eq!(group.list("")[0]["redriven"], true);

    // A skipped message must not be delivered after its successors.
    fixture.nack("g", &group.lease(1), "permanent", "invalid");
    group.wait_listed(2);
    fixture.post(
        &group.path("keys:skip"),
        json!({ "topic": "g", "message_key": "k" }),
    );
    assert_eq!(group.preview(json!({})), [2, 1, 0]);
    assert_eq!(group.preview(json!({ "shadow_group": "trial" })), [2, 1, 2]);
    assert_eq!(group.redrive(json!({})), [0, 2, 0]);
    group.assert_idle();
    fixture.lease("real", "g", 1);
    assert_eq!(
        fixture.error(
            &group.path("redrives"),
            json!({ "topic": "g", "shadow_group": "real" })
        ),
        "wrong_group_type"
    );
}

#[test]
fn redrive_after_a_reset_neither_repeats_nor_reorders_messages() {
    let fixture = Fixture::standalone();
    for (name, redriven) in [("key", 0), ("partition", 0), ("none", 1)] {
        let group = Group::create(&fixture, name, 1, name);
        let reset = |to: &str| {
            fixture.post(
                &group.path("offsets:reset"),
                json!({ "topic": name, "to": to }),
            )
        };
        group.fail(0..1);
        group.wait_listed(1);

        // The reset delivers the message again, so redrives ignore it before and during its lease.
        reset("earliest");
        assert_eq!(group.preview(json!({})), [1, 0, 0], "{name}");
        assert_eq!(group.redrive(json!({})), [0, 1, 0], "{name}");
        assert_eq!(group.lease(1)[0]["attempt"], 1, "{name}");
        assert_eq!(group.redrive(json!({})), [0, 1, 0], "{name}");
        group.assert_idle();

        // After a reset past the message, only an unordered contract allows its redrive.
        reset("latest");
        assert_eq!(group.preview(json!({})), [1, 0, redriven], "{name}");
        assert_eq!(
            group.redrive(json!({})),
            [redriven, 1 - redriven, 0],
            "{name}"
        );
        if redriven > 0 {
            assert_eq!(numbers(&group.lease(1)), [0]);
        }
        group.assert_idle();
        let series = format!(
            "corelog_share_events_total{{tenant=\"default\",group=\"{name}\",topic=\"{name}\",event=\"redrive_ignored\"}}"
        );
        wait::for_state(
            || fixture.broker().counter(&series).unwrap(),
            |count| *count == 3 - redriven,
        );
    }
}

#[test]
fn dry_run_counts_a_message_with_two_dead_letters_once() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "key");
    group.fail(0..1);
    fixture.post(
        &group.path("offsets:reset"),
        json!({ "topic": "g", "to": "earliest" }),
    );
    fixture.nack("g", &group.lease(1), "permanent", "invalid");
    group.wait_listed(2);
    assert_eq!(group.preview(json!({})), [2, 0, 1]);
    assert_eq!(group.redrive(json!({})), [1, 1, 0]);
}

#[test]
fn filters_pages_and_redrive_controls() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "none");
    group.fail(0..200);
    group.wait_listed(200);
    for (query, expected) in [
        ("&page_size=70", 0..200),
        (
            "&from_offset=3&to_offset=6&error_class=permanent&from_ms=1&page_size=1",
            3..6,
        ),
        ("&message_key=7", 7..8),
        ("&message_key_base64=OA&partition=0", 8..9),
        ("&error_class=lease_expired", 0..0),
        ("&to_ms=1", 0..0),
    ] {
        assert_eq!(
            numbers(&group.list(query)),
            Vec::from_iter(expected),
            "{query}"
        );
    }
    let change =
        |path: &str, verb| fixture.post(&format!("{path}:{verb}"), Value::Null)["state"].take();
    let [slow, canceled] = [(); 2].map(|()| group.start(json!({ "rate_per_s": 1 })));
    assert_eq!(
        fixture.error(
            &group.path("redrives"),
            json!({ "topic": "g", "rate_per_s": 9_999 })
        ),
        "metadata_limit_reached"
    );
    assert_eq!(
        [change(&slow, "pause"), change(&canceled, "cancel")],
        ["paused", "canceled"]
    );
    assert_eq!(
        fixture.error(&format!("{canceled}:resume"), Value::Null),
        "invalid_request"
    );
    assert_eq!(
        fixture.error(
            &format!("{slow}:cancel").replace("/g/", "/other/"),
            Value::Null
        ),
        "unknown_redrive"
    );
    // Completed redrives use up neither the tenant's rate nor the group's 16 entries.
    for _ in 0..17 {
        group.redrive(json!({ "rate_per_s": 10_000, "to_offset": 1 }));
    }
    assert_eq!(
        fixture.get(&group.path("redrives"))["redrives"]
            .as_array()
            .unwrap()
            .len(),
        16
    );
    fixture.post(
        "/v1/topics/g.g.dlq/messages:delete",
        json!({ "offsets": [{ "partition": 0, "offset": 200 }] }),
    );
    change(&slow, "resume");
    let [redriven, ignored, expired] = group.finish(&slow);
    assert!(expired > 0 && redriven + ignored + expired == 200);
}

#[test]
fn shadow_run_needs_its_own_group_and_ends_with_its_origin() {
    let fixture = Fixture::standalone();
    let [group, other] = ["g", "other"].map(|name| Group::create(&fixture, name, 1, "none"));
    other.assert_idle();
    let body = json!({ "topic": "other" });
    assert_eq!(
        fixture.error(&other.path("redrives"), body),
        "invalid_request"
    );
    other.fail(0..1);
    // More dead letters than a redrive queues without workers.
    for first in [0, 550] {
        group.fail(first..first + 550);
    }
    group.wait_listed(1_100);
    for (shadow, key, error) in [
        ("other", 1, "wrong_group_type"),
        ("trial", 2_000, "invalid_request"),
    ] {
        let body = json!({ "topic": "g", "shadow_group": shadow, "message_key": "k".repeat(key) });
        assert_eq!(fixture.error(&group.path("redrives"), body), error);
    }
    assert_eq!(
        fixture.request("GET", "/v1/groups/trial", &Value::Null).0,
        404
    );

    let path = group.start(json!({ "shadow_group": "trial", "rate_per_s": 10_000 }));
    wait::for_state(
        || fixture.get(&path),
        |redrive| redrive["progress"]["redriven"] == 1_024,
    );
    let body = json!({ "topic": "other", "shadow_group": "late" });
    assert_eq!(
        fixture.error(&other.path("redrives"), body),
        "metadata_limit_reached"
    );
    assert_eq!(
        fixture.request("GET", "/v1/groups/late", &Value::Null).0,
        404
    );
    fixture.call("DELETE", "/v1/groups/g", &Value::Null);
    wait::until("the tenant's rate is free", || {
        fixture
            .request(
                "POST",
                &other.path("redrives"),
                &json!({ "topic": "other" }),
            )
            .0
            < 300
    });
}

/// The deletion would discard the group's retries and pending dead letters.
#[test]
fn kafka_client_cannot_delete_a_group_with_a_lease_on_any_broker() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 3, json!({}));
    fixture.cluster.spread_leaders("t", 3);
    let request = DeleteGroupsRequest {
        groups_names: vec!["g".into()],
    };
    for partition in 0..3 {
        fixture.publish_json("t", json!([{ "partition": partition, "payload": "x" }]));
        let leased = fixture.lease("g", "t", 1);
        fixture.cluster.wait_fully_replicated();
        let code = wait::for_value("the coordinator responds", || {
            fixture.cluster.brokers.iter().find_map(|broker| {
                let response = broker.kafka().unwrap().request(&request, 2).unwrap();
                Some(response.results[0].error_code).filter(|code| !code.is_retriable())
            })
        });
        assert_eq!(code, ErrorCode::NON_EMPTY_GROUP, "partition {partition}");
        fixture.ack("g", &leased);
    }
}

#[test]
fn ordered_key_can_continue_after_its_dead_letter() {
    let fixture = Fixture::standalone();
    let settings = json!({ "corelog.order": "key", "corelog.after_last_attempt": "continue" });
    fixture.create_topic("g", 1, settings);
    let group = Group::open(&fixture, "g");
    fixture.publish("g", &[("k", "poison"), ("k", "next")]);
    fixture.nack("g", &group.lease(1), "permanent", "invalid");
    let next = group.lease(1);
    assert_eq!(payloads(&next), ["next"]);
    assert_eq!(group.preview(json!({})), [1, 0, 1]);
    assert_eq!(group.redrive(json!({})), [1, 0, 0]);
    group.assert_idle();
    fixture.ack("g", &next);
    assert_eq!(payloads(&group.lease(1)), ["poison"]);
}

#[test]
fn corrected_dead_letter_keeps_its_identity_and_resumes_its_key() {
    let fixture = Fixture::zones();
    let group = Group::create(&fixture, "g", 1, "key");
    fixture.publish("g", &[("k", "1,000"), ("k", "next")]);
    let first = group.lease(1);
    fixture.nack("g", &first, "permanent", "invalid");
    group.wait_listed(1);
    let path = group.path("dead-letters:correct");
    let correction = |partition: u32, offset: u64| json!({ "topic": "g", "dead_letter_partition": partition, "dead_letter_offset": offset, "payload": "1000" });
    for (partition, offset) in [(0, 1), (9, 0)] {
        assert_eq!(
            fixture.error(&path, correction(partition, offset)),
            "invalid_request"
        );
    }
    let mut large = correction(0, 0);
    large["payload"] = json!("1".repeat(2 << 20));
    assert_eq!(fixture.error(&path, large.clone()), "invalid_request");
    let payload = "1".repeat(300_000);
    large["payload"] = json!(payload);
    fixture.post(&path, large);
    let again = group.lease(1);
    assert!(payloads(&again) == [payload.as_str()]);
    for field in ["message_id", "message_key", "offset", "first_seen_ms"] {
        assert_eq!(again[0][field], first[0][field], "{field}");
    }
    fixture.ack("g", &again);
    assert_eq!(fixture.error(&path, correction(0, 0)), "invalid_request");
    assert_eq!(group.redrive(json!({})), [0, 1, 0]);
    assert_eq!(payloads(&group.lease(1)), ["next"]);
}

#[test]
fn filter_skips_the_matching_dead_letters_in_pages() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 2, "key");
    for first in [0, 550] {
        group.fail(first..first + 550);
    }
    // The listing truncates this key, and the other one only waits for a retry.
    let long_key = "long".repeat(100);
    fixture.publish("g", &[(&long_key, "poison"), (&long_key, "next")]);
    fixture.nack("g", &group.lease(1), "permanent", "unknown account 7");
    fixture.publish("g", &[("retried", "later")]);
    fixture.settle(
        "g",
        "nack",
        &group.lease(1),
        json!({ "delay_ms": 3_600_000 }),
    );
    group.wait_listed(1_101);
    let count = |mut body: Value| {
        body["topic"] = json!("g");
        let mut count = 0;
        loop {
            let mut page = fixture.post(&group.path("keys:skip-matching"), body.clone());
            count += page["paused"].as_array().unwrap().len();
            body["page_token"] = page["next_page_token"].take();
            if body["page_token"].is_null() {
                return count;
            }
        }
    };
    let preview = |name: &str, value: Value| count(json!({ "dry_run": true, name: value }));
    assert_eq!(preview("error_class", json!("transient")), 0);
    assert_eq!(preview("key_prefix", json!("109")), 11);
    assert_eq!(preview("to_ms", json!(1)), 0);
    assert_eq!(preview("from_ms", json!(1)), 1_101);
    assert_eq!(
        preview("partition", json!(0)) + preview("partition", json!(1)),
        1_101
    );
    group.assert_idle();

    assert_eq!(count(json!({ "error_contains": "account" })), 1);
    assert_eq!(payloads(&group.lease(1)), ["next"]);
    assert_eq!([count(json!({})), count(json!({}))], [1_100, 0]);
}
