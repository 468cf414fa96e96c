//! A confirmed skip, discard or redrive affects only what its dry run has counted, and the lists say what they contain.

use std::time::Duration;

use corelog_harness::wait;
use corelog_steps::delivery::dead_letters::{Group, numbers};
use serde_json::{Value, json};

use super::Fixture;

/// The field `name` of each entry.
fn column(entries: &[Value], name: &str) -> Value {
    entries.iter().map(|entry| entry[name].clone()).collect()
}

fn paused(fixture: &Fixture, query: &str) -> Vec<Value> {
    let page = fixture.get(&format!("/v1/groups/g/paused-keys?topic=g{query}"));
    page["paused"].as_array().unwrap().clone()
}

#[test]
fn skip_matching_leaves_the_keys_that_failed_after_the_dry_run() {
    for fixture in [Fixture::standalone(), Fixture::zones()] {
        let group = Group::create(&fixture, "g", 3, "key");
        let path = group.path("keys:skip-matching");
        group.fail(0..4);
        group.wait_listed(4);
        let counted = fixture.post(&path, json!({ "topic": "g", "dry_run": true }));
        let position =
            |key: &Value| json!({ "partition": key["partition"], "offset": key["offset"] });
        let only = Vec::from_iter(counted["paused"].as_array().unwrap().iter().map(position));
        group.fail(4..7);
        group.wait_listed(7);

        let skip = |only: &[Value]| fixture.post(&path, json!({ "topic": "g", "only": only }));
        assert_eq!(skip(&[])["paused"], json!([]));
        assert_eq!(skip(&only), counted);
        let left = paused(&fixture, "");
        let mut keys = Vec::from_iter(left.iter().map(|key| key["message_key"].as_str().unwrap()));
        keys.sort_unstable();
        assert_eq!(keys, ["4", "5", "6"]);

        let excess = (0..1_001).map(|offset| json!({ "partition": 0, "offset": offset }));
        let body = json!({ "topic": "g", "only": Vec::from_iter(excess) });
        assert_eq!(fixture.error(&path, body), "invalid_request");
    }
}

#[test]
fn discard_and_redrive_leave_the_dead_letters_that_were_stored_after_the_dry_run() {
    for fixture in [Fixture::standalone(), Fixture::zones()] {
        let group = Group::create(&fixture, "g", 1, "none");
        let discard = group.path("dead-letters:discard");
        let dry_run = json!({ "topic": "g", "dry_run": true });
        let scope_of = |path: &str| fixture.post(path, dry_run.clone())["scope"].take();
        let discard_in = |scope: &Value| {
            fixture.post(&discard, json!({ "topic": "g", "scope": scope }))["discarded"].take()
        };
        group.assert_idle();
        let before_the_topic = scope_of(&discard);
        group.fail(0..2);
        group.wait_listed(2);
        let first = scope_of(&discard);
        group.fail(2..3);
        group.wait_listed(3);
        let second = scope_of(&group.path("redrives"));
        group.fail(3..5);
        group.wait_listed(5);

        assert_eq!(discard_in(&before_the_topic), 0);
        assert_eq!(discard_in(&first), 2);
        assert_eq!(group.preview(json!({ "scope": second })), [3, 0, 1]);
        assert_eq!(group.redrive(json!({ "scope": second })), [1, 2, 0]);
        assert_eq!(numbers(&group.lease(1)), [2]);
        assert_eq!(column(&group.list("&open=true"), "offset"), json!([3, 4]));
        let elsewhere = json!({ "topic": "g", "scope": first, "dead_letter_topic": "g" });
        assert_eq!(fixture.error(&discard, elsewhere), "invalid_request");
    }
}

#[test]
fn gap_that_has_grown_since_it_was_listed_is_not_skipped() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "key");
    // A paused group reads nothing.
    group.assert_idle();
    let pause = json!({ "settings": { "corelog.paused": "true" } });
    fixture.call("PATCH", &group.path("settings"), &pause);
    let settings = json!({ "settings": { "segment.ms": "100", "retention.bytes": "0" } });
    fixture.call("PATCH", "/v1/topics/g", &settings);
    let lose_up_to = |lost: u64| {
        fixture.publish("g", &[("a", "old"), ("b", "old")]);
        fixture.cluster.clock.advance(Duration::from_secs(1));
        wait::for_state(
            || paused(&fixture, ""),
            |keys| column(keys, "lost") == json!([lost]),
        );
    };
    let skip = |lost: u64| json!({ "topic": "g", "partition": 0, "offset": 0, "lost": lost });
    lose_up_to(2);
    assert_eq!(column(&paused(&fixture, ""), "state"), json!(["lost"]));
    lose_up_to(4);
    assert_eq!(
        fixture.error(&group.path("keys:skip"), skip(2)),
        "not_paused"
    );
    fixture.post(&group.path("keys:skip"), skip(4));
    assert!(paused(&fixture, "").is_empty());
}

#[test]
fn paused_key_says_what_blocks_it() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "key");
    let hour = json!({ "delay_ms": 3_600_000 });
    let await_state = |key: &str, state: &str| {
        wait::for_state(
            || column(&paused(&fixture, &format!("&message_key={key}")), "state"),
            |states| *states == json!([state]),
        );
    };
    for (key, verb) in [("failed", "nack"), ("returned", "return")] {
        fixture.publish("g", &[(key, "")]);
        fixture.settle("g", verb, &group.lease(1), hour.clone());
    }
    await_state("failed", "retrying");
    await_state("returned", "deferred");

    let reminder = json!({ "message_key": "reminder", "payload": "", "delay_ms": 3_600_000 });
    fixture.publish_json(
        "g",
        json!([reminder, { "message_key": "reminder", "payload": "" }]),
    );
    group.assert_idle();
    await_state("reminder", "delayed");

    // The list truncates this key.
    let long = "long".repeat(100);
    fixture.publish("g", &[(&long, "")]);
    fixture.nack("g", &group.lease(1), "permanent", "invalid");
    await_state(&long, "dead_lettered");
    group.wait_listed(1);
    group.redrive(json!({}));
    await_state(&long, "redriven");
    group.lease(1);
    await_state(&long, "leased");
    assert!(paused(&fixture, "&message_key=other").is_empty());
}

#[test]
fn one_page_reaches_the_open_dead_letters_behind_resolved_ones() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "none");
    group.fail(0..50);
    group.wait_listed(50);
    let body = json!({ "topic": "g", "to_offset": 47 });
    fixture.post(&group.path("dead-letters:discard"), body);

    let counts = fixture.get("/v1/groups/g")["dead_letters"].take();
    assert_eq!(counts, json!([{ "topic": "g", "waiting": 3 }]));
    let page = fixture.get(&group.path("dead-letters?topic=g&open=true&page_size=2"));
    let first = page["dead_letters"].as_array().unwrap();
    assert_eq!(column(first, "offset"), json!([47, 48]));
    let open = group.list("&open=true&page_size=2");
    assert_eq!(column(&open, "offset"), json!([47, 48, 49]));
    let resolved = group.list("&open=false&page_size=20");
    assert_eq!(column(&resolved, "status"), json!(vec!["discarded"; 47]));
}
