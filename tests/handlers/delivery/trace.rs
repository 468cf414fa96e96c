//! Traces of messages, as specified in `docs/search.md`.

use std::time::Duration;

use corelog_harness::wait;
use corelog_steps::delivery::growth::{await_held_keys, grow, keys_that_move_twice};
use corelog_steps::delivery::transactions::begin;
use corelog_steps::delivery::{LONG_LEASE_MS, receipts};
use serde_json::{Value, json};

use super::Fixture;
use super::attention::wait_for_blocked;
use crate::security::Setup;

const HOUR_MS: u64 = 3_600_000;

/// The messages of all pages.
fn collect(mut body: Value, post: impl Fn(&Value) -> Value) -> Vec<Value> {
    let mut messages = Vec::new();
    loop {
        let page = post(&body);
        messages.extend_from_slice(page["messages"].as_array().unwrap());
        if page["next_cursor"].is_null() {
            return messages;
        }
        body["cursor"] = page["next_cursor"].clone();
    }
}

/// One line for each message, such as `g retrying(delivered, timeout); h done`. A failure appears as its error text.
fn summarize(messages: &[Value]) -> Vec<String> {
    let group = |group: &Value| {
        let events = group["events"].as_array().unwrap().iter();
        let events =
            events.map(|event| event["error"].as_str().or(event["kind"].as_str()).unwrap());
        let [name, state] = ["group", "state"].map(|field| group[field].as_str().unwrap());
        format!("{name} {state}({})", Vec::from_iter(events).join(", ")).replace("()", "")
    };
    let message = |message: &Value| {
        Vec::from_iter(message["groups"].as_array().unwrap().iter().map(group)).join("; ")
    };
    messages.iter().map(message).collect()
}

/// Waits until the trace in the topic `t` has the expected summary, and returns its messages.
#[track_caller]
fn expect(fixture: &Fixture, body: Value, expected: &[&str]) -> Vec<Value> {
    let post = |body: &Value| fixture.call("POST", "/v1/topics/t/messages:trace", body);
    let last = std::cell::Cell::new(Vec::new());
    wait::for_state(
        || collect(body.clone(), post),
        |messages| {
            last.set(messages.clone());
            summarize(messages) == expected
        },
    );
    last.take()
}

fn key(key: &str) -> Value {
    json!({ "message_key": key })
}

fn retry_later(fixture: &Fixture, messages: &[Value]) {
    let body = json!({ "error": "timeout", "delay_ms": HOUR_MS });
    fixture.settle("g", "nack", messages, body);
}

fn commit(fixture: &Fixture, group: &str, offset: u64) {
    fixture.post(
        &format!("/v1/groups/{group}/offsets:commit"),
        json!({ "topic": "t", "offsets": [{ "partition": 0, "offset": offset }] }),
    );
}

fn redrive(fixture: &Fixture) {
    corelog_steps::delivery::growth::await_dead_letters(fixture, 1);
    fixture.post("/v1/groups/g/redrives", json!({ "topic": "t" }));
}

#[test]
fn trace_follows_a_message_under_every_contract() {
    for (contract, successor, other_key) in [
        ("none", "g unread", "g unread"),
        ("version", "g unread", "g unread"),
        ("key", "g blocked", "g unread"),
        ("partition", "g blocked", "g blocked"),
    ] {
        let fixture = Fixture::standalone();
        fixture.create_topic("t", 1, json!({ "corelog.order": contract }));
        fixture.publish("t", &[("a", "1")]);
        expect(&fixture, key("a"), &[""]);
        let leased = fixture.lease("g", "t", 1);
        let id = json!({ "message_id": leased[0]["message_id"] });
        expect(&fixture, id.clone(), &["g leased(delivered)"]);
        retry_later(&fixture, &leased);
        expect(&fixture, key("a"), &["g retrying(delivered, timeout)"]);

        fixture.cluster.clock.jump(Duration::from_millis(HOUR_MS));
        let leased = fixture.lease("g", "t", 1);
        expect(
            &fixture,
            key("a"),
            &["g leased(delivered, timeout, delivered)"],
        );
        fixture.nack("g", &leased, "permanent", "invalid");
        fixture.publish("t", &[("a", "2"), ("b", "3")]);
        let history = "delivered, timeout, invalid, dead_lettered";
        let traced = expect(
            &fixture,
            key("a"),
            &[&format!("g dead_lettered({history})"), successor],
        );
        assert_eq!(traced[0]["groups"][0]["attempts"], 2);
        expect(&fixture, key("b"), &[other_key]);

        redrive(&fixture);
        expect(&fixture, id, &[&format!("g redriven({history}, redriven)")]);
        for _ in 0..3 {
            fixture.ack("g", &fixture.lease("g", "t", 1));
        }
        expect(
            &fixture,
            key("a"),
            &[&format!("g done({history}, redriven)"), "g done"],
        );
    }
}

#[test]
fn plain_message_behind_an_open_transaction_is_blocked() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    for (group, level) in [("g", "read_committed"), ("h", "read_uncommitted")] {
        let settings = json!({ "settings": { "share.isolation.level": level } });
        fixture.call("PATCH", &format!("/v1/groups/{group}/settings"), &settings);
        assert!(fixture.poll(group, "t", 1).is_empty());
    }
    let end = begin(&fixture, "t", &[("a", "open")]);
    fixture.publish("t", &[("b", "plain")]);
    expect(&fixture, key("b"), &["g blocked; h unread"]);
    wait_for_blocked(&fixture, json!([["transaction", 2]]));
    assert!(
        !fixture
            .get("/v1/groups/h")
            .to_string()
            .contains("transaction")
    );

    end(true);
    expect(&fixture, key("b"), &["g unread; h unread"]);
}

#[test]
fn only_dead_letters_outlive_a_purge() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "none" }));
    fixture.publish_json(
        "t",
        json!([{ "message_key": "a", "payload": "0", "delay_ms": HOUR_MS }]),
    );
    fixture.publish("t", &[("a", "1"), ("a", "2"), ("b", "3")]);
    let leased = fixture.lease("g", "t", 3);
    retry_later(&fixture, &leased[..1]);
    fixture.nack("g", &leased[1..], "permanent", "invalid");
    let states = [
        "g delayed",
        "g retrying(delivered, timeout)",
        "g dead_lettered(delivered, invalid, dead_lettered)",
    ];
    expect(&fixture, key("a"), &states);

    fixture.publish("t", &[("a", "4")]);
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": 5 }] });
    fixture.post("/v1/topics/t/messages:delete", offsets);
    let traced = expect(&fixture, key("a"), &states[2..]);
    assert!(traced.iter().all(|message| message["removed"] == true));
    expect(
        &fixture,
        json!({ "message_id": leased[1]["message_id"] }),
        &states[2..],
    );

    // The delayed message, the retry and the last one were unfinished.
    let group = fixture.get("/v1/groups/g");
    assert_eq!(group["partitions"][0]["expired_records"], 3);
    commit(&fixture, "c", 1);
    expect(
        &fixture,
        json!({ "partition": 0, "offset": 4 }),
        &["c expired; g expired"],
    );
    expect(&fixture, json!({ "partition": 0, "offset": 5 }), &[]);
}

#[test]
fn dead_letter_in_an_earlier_topic_is_not_silently_done() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "none" }));
    fixture.create_topic("failures", 1, json!({}));
    fixture.publish("t", &[("a", "1")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    corelog_steps::delivery::growth::await_dead_letters(&fixture, 1);
    let settings = json!({ "settings": { "corelog.dead_letter.topic": "failures" } });
    fixture.call("PATCH", "/v1/groups/g/settings", &settings);
    let traced = expect(&fixture, key("a"), &["g done"]);
    let detail = traced[0]["groups"][0]["detail"].as_str().unwrap();
    assert!(detail.contains("an earlier dead-letter topic"), "{detail}");
}

#[test]
fn redrive_is_offered_only_while_the_dead_letter_exists() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    fixture.publish("t", &[("a", "0"), ("b", "1")]);
    for (count, message) in (1..).zip(fixture.lease("g", "t", 2)) {
        fixture.nack("g", &[message], "permanent", "invalid");
        corelog_steps::delivery::growth::await_dead_letters(&fixture, count);
    }
    fixture.publish("t", &[("a", "2"), ("b", "3")]);
    let expect_redrives = |expected: [bool; 4]| {
        let offers_redrive = |offset: u64| {
            let body = json!({ "partition": 0, "offset": offset });
            let page = fixture.post("/v1/topics/t/messages:trace", body);
            page.to_string().contains("dlq redrive")
        };
        wait::for_state(
            || [0, 1, 2, 3].map(offers_redrive),
            |found| *found == expected,
        );
    };
    expect_redrives([true; 4]);

    let listed = fixture.get("/v1/groups/g/dead-letters?topic=t");
    let topic = listed["dead_letter_topic"].as_str().unwrap();
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": 1 }] });
    fixture.post(&format!("/v1/topics/{topic}/messages:delete"), offsets);
    expect_redrives([false, true, false, true]);
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": 2 }] });
    fixture.post(&format!("/v1/topics/{topic}/messages:delete"), offsets);
    fixture.call("DELETE", &format!("/v1/topics/{topic}"), &Value::Null);
    expect_redrives([false; 4]);
}

#[test]
fn dead_letters_are_found_in_their_own_partition_and_in_the_first() {
    let fixture = Fixture::standalone();
    // The dead-letter topic has eight partitions.
    fixture.create_topic("t", 9, json!({}));
    for partition in [1, 8] {
        fixture.publish_json("t", json!([{ "partition": partition, "payload": "1" }]));
    }
    fixture.nack("g", &fixture.lease("g", "t", 2), "permanent", "invalid");
    corelog_steps::delivery::growth::await_dead_letters(&fixture, 2);
    for partition in [1, 8] {
        expect(
            &fixture,
            json!({ "partition": partition, "offset": 0 }),
            &["g dead_lettered(delivered, invalid, dead_lettered)"],
        );
    }
}

#[test]
fn copy_in_a_retry_log_counts_as_egress() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "1")]);
    retry_later(&fixture, &fixture.lease("g", "t", 1));
    let states = ["g retrying(delivered, timeout)"];
    expect(&fixture, key("a"), &states);
    // Unlike a purge, retention leaves the group its copy.
    let retention = json!({ "retention.ms": "10000", "corelog.retention.wait": "false" });
    fixture.call("PATCH", "/v1/topics/t", &json!({ "settings": retention }));
    fixture.cluster.clock.advance_until("the log is empty", || {
        fixture.get("/v1/topics/t")["partition_states"][0]["log_start_offset"] == 1
    });

    let counter = |name| fixture.broker().counter(name).unwrap();
    let before = counter("corelog_tenant_egress_bytes_total");
    wait::until("the reads of the copy are charged", || {
        expect(&fixture, key("a"), &states);
        counter("corelog_tenant_egress_bytes_total") > before
    });
    assert!(counter("corelog_trace_states_total") > 0);
}

#[test]
fn consumer_groups_are_traced_over_several_pages() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "x"); 60]);
    commit(&fixture, "c", 55);
    commit(&fixture, "d", 0);
    let failure = json!({ "topic": "t", "partition": 0, "offset": 52, "error": "invalid" });
    fixture.post("/v1/groups/c/messages:dead-letter", failure);
    let mut expected = ["c done; d unread"; 60];
    expected[52] = "c dead_lettered(delivered, invalid, dead_lettered); d unread";
    expected[55..].fill("c unread; d unread");
    expected.rotate_left(52);
    expect(&fixture, key("a"), &expected);
    expect(
        &fixture,
        json!({ "partition": 0, "offset": 3, "group": "d" }),
        &["d unread"],
    );

    for (body, status) in [
        (json!({}), 400),
        (json!({ "offset": 1 }), 400),
        (json!({ "message_key": "a", "cursor": "AAAA" }), 400),
        (json!({ "message_key": "a", "message_id": "a" }), 400),
        (json!({ "partition": 0, "offset": u64::MAX }), 400),
        (json!({ "message_key": "a", "partition": 1 }), 404),
    ] {
        let response = fixture.request("POST", "/v1/topics/t/messages:trace", &body);
        assert_eq!(response.0, status, "{body}");
    }
}

#[test]
fn trace_starts_with_the_unfinished_messages_of_a_key() {
    for order in ["none", "key", "partition"] {
        let fixture = Fixture::standalone();
        fixture.create_topic("t", 1, json!({ "corelog.order": order }));
        fixture.publish("t", &[("a", "x"); 5]);
        for _ in 0..3 {
            fixture.ack("g", &fixture.lease("g", "t", 1));
        }
        retry_later(&fixture, &fixture.lease("g", "t", 1));
        let successor = if order == "none" {
            "g unread"
        } else {
            "g blocked"
        };
        let mut expected = ["g done"; 5];
        expected[..2].copy_from_slice(&["g retrying(delivered, timeout)", successor]);
        let traced = expect(&fixture, key("a"), &expected);
        let offsets = Vec::from_iter(traced.iter().map(|message| &message["offset"]));
        assert_eq!(json!(offsets), json!([3, 4, 0, 1, 2]));
    }
}

#[test]
fn trace_of_many_pages_searches_the_dead_letters_once() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 2, json!({ "corelog.order": "none" }));
    let publish = |partition: u32, key: &str, payload: &str, count: usize| {
        let message = json!({ "partition": partition, "message_key": key, "payload": payload });
        fixture.publish_json("t", json!(vec![message; count]));
    };
    let fail = |count: usize| {
        fixture.nack("g", &fixture.lease("g", "t", count), "permanent", "invalid");
    };
    // These are in the first partition of the dead-letter topic, which every trace must search.
    const OTHER_BYTES: u64 = 40 * 25_000;
    for _ in 0..4 {
        publish(0, "other", &"x".repeat(25_000), 10);
        fail(10);
    }
    for _ in 0..6 {
        publish(1, "a", "x", 50);
        fail(1);
        fixture.ack("g", &fixture.lease("g", "t", 49));
    }
    corelog_steps::delivery::growth::await_dead_letters(&fixture, 46);
    publish(1, "a", "x", 1);
    let last = fixture.lease("g", "t", 1);

    let fetched = || {
        let counter = "corelog_fetched_bytes_total";
        fixture.broker().counter(counter).unwrap()
    };
    let before = fetched();
    let first_page = std::cell::Cell::new(Some(last));
    let post = |body: &Value| {
        let page = fixture.call("POST", "/v1/topics/t/messages:trace", body);
        // A later page must also find a dead letter that is newer than the search.
        if let Some(last) = first_page.take() {
            fixture.nack("g", &last, "permanent", "invalid");
        }
        page
    };
    let traced = collect(json!({ "message_key": "a", "partition": 1 }), post);
    let states = summarize(&traced);
    assert_eq!(states.len(), 301);
    for (offset, state) in states.iter().enumerate() {
        let is_dead = state.starts_with("g dead_lettered");
        assert_eq!(is_dead, offset % 50 == 0, "{offset}: {state}");
    }
    let bytes = fetched() - before;
    assert!((OTHER_BYTES..2 * OTHER_BYTES).contains(&bytes), "{bytes}");
}

#[test]
fn trace_of_more_dead_letters_than_a_cursor_holds_searches_them_twice() {
    const COUNT: usize = 1_200;
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "none" }));
    let fail = |key: &str, payload: &str, count: usize| {
        fixture.publish("t", &vec![(key, payload); count]);
        fixture.nack("g", &fixture.lease("g", "t", count), "permanent", "invalid");
    };
    for _ in 0..COUNT / 50 {
        fail("a", "x", 50);
    }
    const OTHER_BYTES: u64 = 200 * 25_000;
    for _ in 0..20 {
        fail("other", &"x".repeat(25_000), 10);
    }
    wait::for_state(
        || fixture.request("GET", "/v1/topics/t.g.dlq", &Value::Null).1,
        |topic| topic["partition_states"][0]["high_watermark"] == 1_400,
    );

    let fetched = || {
        fixture
            .broker()
            .counter("corelog_fetched_bytes_total")
            .unwrap()
    };
    let before = fetched();
    let post = |body: &Value| fixture.call("POST", "/v1/topics/t/messages:trace", body);
    let states = summarize(&collect(json!({ "message_key": "a" }), post));
    assert_eq!(states.len(), COUNT);
    // On a slow machine, a page can reach its time limit during a search. It says so, and the next one continues.
    let is_dead = |state: &String| state.starts_with("g dead_lettered");
    for (offset, state) in states.iter().enumerate() {
        assert!(is_dead(state) || state == "g unknown", "{offset}: {state}");
    }
    assert!(is_dead(&states[COUNT - 1]));
    // The topic is read once, and each of the 24 pages reads some dead letters beyond its own.
    let bytes = fetched() - before;
    assert!(bytes < 8 * OTHER_BYTES, "{bytes}");
}

#[test]
fn key_that_has_moved_waits_for_its_former_partition() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let moved = keys_that_move_twice().next().unwrap();
    fixture.publish("t", &[(&moved, "1")]);
    retry_later(&fixture, &fixture.lease("g", "t", 1));
    grow(&fixture, "t", 2);
    fixture.publish("t", &[(&moved, "2")]);
    await_held_keys(&fixture, 1);
    let traced = expect(
        &fixture,
        key(&moved),
        &["g retrying(delivered, timeout)", "g blocked"],
    );
    assert_eq!(traced[1]["partition"], 1);
    assert_eq!(
        traced[1]["groups"][0]["blocked_by"],
        json!({ "partition": 0, "offset": 0 })
    );
}

#[test]
fn each_group_and_dead_letter_topic_is_authorized() {
    let secured = Setup::standalone().start();
    secured.create_tenant("shop");
    secured.create_user("shop", "owner", "admin");
    secured.create_user("shop", "support", "user");
    secured.create_topic("owner", "t", 1);
    let unordered = json!({ "settings": { "corelog.order": "none" } });
    secured.call("owner", "PATCH", "/v1/topics/t", &unordered);
    let post = |path: &str, body| secured.call("owner", "POST", &format!("/v1/{path}"), &body);
    post(
        "topics/t/messages:publish",
        json!({ "messages": [{ "message_key": "a", "payload": "1" }] }),
    );
    post(
        "groups/c/offsets:commit",
        json!({ "topic": "t", "offsets": [{ "partition": 0, "offset": 1 }] }),
    );
    let leased = wait::for_value("the message", || {
        let body = json!({ "topic": "t", "lease_ms": LONG_LEASE_MS, "max_wait_ms": 300 });
        post("groups/g/messages:fetch", body)["messages"]
            .get(0)
            .cloned()
    });
    post(
        "groups/g/messages:nack",
        json!({ "receipts": receipts(&[leased]), "error_class": "permanent", "error": "private" }),
    );

    let path = "/v1/topics/t/messages:trace";
    let trace = |body: &Value| secured.call("support", "POST", path, body);
    for (operation, resource_type, resource, expected) in [
        ("read", "topic", "t", ""),
        ("describe", "group", "g", "g unknown"),
        (
            "read",
            "topic",
            "t.g.dlq",
            "g dead_lettered(delivered, private, dead_lettered)",
        ),
    ] {
        secured.allow("shop", "support", operation, resource_type, resource);
        wait::for_state(
            || summarize(&collect(key("a"), trace)),
            |summary| *summary == [expected],
        );
    }
    let body = json!({ "message_key": "a", "group": "c" });
    let response = secured.request(0, &secured.user("support"), "POST", path, &body);
    assert_eq!(response.status, 403);
}
