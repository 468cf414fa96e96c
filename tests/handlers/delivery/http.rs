//! Workers on the HTTP API. Each case uses its name for a topic and a group.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::UNIX_EPOCH;

use corelog_batch::headers::DELIVER_AT;
use corelog_batch::{BatchBuilder, BatchOptions, HeaderRef};
use corelog_harness::wait;
use corelog_steps::delivery::http::{DAY_MS, Queue};
use corelog_steps::delivery::{LONG_LEASE_MS, receipts};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use super::Fixture;

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

fn retry_keeps_identity_and_voids_the_receipt(fixture: &Fixture) {
    let queue = Queue::create(fixture, "retry", 1, "version");
    fixture.publish_json(
        "retry",
        json!([{ "message_key": "k", "payload": "a", "headers": { "h": "v" } }]),
    );
    fixture.publish("retry", &[("k", "b")]);
    let first = queue.expect(&["a", "b"]);
    assert_eq!(
        (&first[0]["attempt"], &first[0]["last_error"]),
        (&json!(1), &Value::Null)
    );
    assert_eq!(first[1]["version"], json!({ "epoch": 0, "offset": 1 }));
    fixture.nack("retry", &first[..1], "transient", &"é".repeat(1_000));
    let second = queue.expect(&["a"]);
    for field in [
        "message_id",
        "message_key",
        "headers",
        "offset",
        "timestamp_ms",
        "first_seen_ms",
        "version",
    ] {
        assert_eq!(first[0][field], second[0][field], "{field}");
    }
    assert_eq!(second[0]["attempt"], 2);
    assert_eq!(
        second[0]["last_error"],
        json!({ "error_class": "transient", "error": "é".repeat(512) })
    );

    let mixed = fixture.post(
        &queue.path("messages:ack"),
        json!({ "receipts": receipts(&first) }),
    );
    assert_eq!(mixed["results"][0]["error"]["type"], "stale_receipt");
    assert_eq!(mixed["results"][1]["status"], "applied");
    assert_eq!(queue.describe()["lag_records"], 1);
    for status in ["applied", "duplicate"] {
        assert_eq!(
            fixture.ack("retry", &second)["results"][0]["status"],
            status
        );
    }
    queue.await_metric("share_events_total", ",event=\"acked\"", 2..=2);
}

fn invalid_requests_change_nothing(fixture: &Fixture) {
    let queue = Queue::create(fixture, "invalid", 1, "none");
    fixture.publish("invalid", &[("k", "a")]);
    let leased = queue.expect(&["a"]);
    let own = receipts(&leased);
    let foreign = receipts(&fixture.lease("invalid-other", "invalid", 1));
    let mut forged = own[0].as_str().unwrap().to_owned();
    forged.replace_range(40..41, "z");
    let commit = json!({ "topic": "invalid", "offsets": [{ "partition": 0, "offset": 1 }] });
    for (route, body, expected) in [
        (
            "messages:ack",
            json!({ "receipts": [forged, "", "?"] }),
            "invalid_receipt",
        ),
        (
            "messages:ack",
            json!({ "receipts": foreign }),
            "invalid_receipt",
        ),
        (
            "messages:nack",
            json!({ "receipts": own, "delay_ms": u64::MAX }),
            "invalid_delay",
        ),
        (
            "messages:extend",
            json!({ "receipts": own, "lease_ms": u64::MAX }),
            "invalid_lease",
        ),
        (
            "messages:fetch",
            json!({ "topic": "invalid", "lease_ms": 0 }),
            "invalid_lease",
        ),
        (
            "keys:skip",
            json!({ "topic": "invalid", "message_key": "x" }),
            "not_paused",
        ),
        (
            "messages:fetch",
            json!({ "topic": "invalid" }),
            "wrong_group_type",
        ),
        (
            "messages:fetch",
            json!({ "topic": "invalid", "positions": commit["offsets"] }),
            "wrong_group_type",
        ),
        (
            "members:join",
            json!({ "topics": ["invalid"] }),
            "wrong_group_type",
        ),
        ("offsets:commit", commit.clone(), "wrong_group_type"),
    ] {
        assert_eq!(queue.error(route, body), expected, "{route}");
    }
    let consumer = Queue::open(fixture, "invalid-consumer");
    fixture.post(&consumer.path("offsets:commit"), commit);
    for (route, body) in [
        (
            "messages:fetch",
            json!({ "topic": "invalid", "lease_ms": 1_000 }),
        ),
        ("messages:ack", json!({ "receipts": own })),
        ("keys:skip", json!({ "topic": "invalid", "partition": 0 })),
    ] {
        assert_eq!(consumer.error(route, body), "wrong_group_type", "{route}");
    }
    assert_eq!(
        fixture.ack("invalid", &leased)["results"][0]["status"],
        "applied"
    );
    assert_eq!(queue.describe()["type"], "share");
}

fn failed_keys_wait_for_a_skip_or_a_reset(fixture: &Fixture) {
    let queue = Queue::create(fixture, "keys", 3, "key");
    fixture.publish(
        "keys",
        &[
            ("a", "a1"),
            ("a", "a2"),
            ("b", "b1"),
            ("b", "b2"),
            ("c", "c1"),
            ("c", "c2"),
        ],
    );
    let heads = queue.expect(&["a1", "b1", "c1"]);
    fixture.nack("keys", &heads[..2], "permanent", "invalid total");
    fixture.ack("keys", &heads[2..]);
    let held = queue.expect(&["c2"]);
    queue.await_metric("share_paused_keys", "", 2..=2);

    let first = queue.paused("&page_size=1");
    let second = queue.paused(&format!(
        "&page_token={}",
        first["next_page_token"].as_str().unwrap()
    ));
    let keys = [&first, &second].map(|page| page["paused"][0]["message_key"].as_str().unwrap());
    assert_eq!(BTreeSet::from(keys), ["a", "b"].into());
    assert_eq!(second["paused"][0]["error"], "invalid total");
    assert!(second["next_page_token"].is_null());
    let outdated = json!({ "topic": "keys", "message_key": "a", "offset": 99 });
    assert_eq!(queue.error("keys:skip", outdated), "not_paused");
    let skipped = fixture.post(
        &queue.path("keys:skip"),
        json!({ "topic": "keys", "message_key": "a", "offset": heads[0]["offset"] }),
    );
    assert_eq!(skipped["skipped"][0]["offset"], heads[0]["offset"]);
    queue.expect(&["a2"]);

    for (dry_run, paused) in [(true, 1), (false, 0)] {
        fixture.post(
            &queue.path("offsets:reset"),
            json!({ "topic": "keys", "to": "earliest", "dry_run": dry_run }),
        );
        assert_eq!(queue.paused("")["paused"].as_array().unwrap().len(), paused);
    }
    assert_eq!(
        queue.error("messages:ack", json!({ "receipts": receipts(&held) })),
        "stale_receipt"
    );

    // The group can be deleted only after the last lease is settled.
    for leased in queue.expect(&["a1", "b1", "c1"]) {
        let (_, problem) = fixture.request("DELETE", "/v1/groups/keys", &Value::Null);
        assert_eq!(problem["type"], "non_empty_group");
        fixture.ack("keys", &[leased]);
    }
    fixture.call("DELETE", "/v1/groups/keys", &Value::Null);
}

fn failed_partition_waits_for_a_skip(fixture: &Fixture) {
    let queue = Queue::create(fixture, "serial", 1, "partition");
    let skip = json!({ "topic": "serial", "partition": 0 });
    fixture.publish("serial", &[("a", "a"), ("b", "b")]);
    fixture.nack("serial", &queue.expect(&["a"]), "transient", "");
    let retried = queue.expect(&["a"]);
    assert_eq!(queue.error("keys:skip", skip.clone()), "message_leased");
    fixture.nack("serial", &retried, "permanent", "");
    queue.expect_nothing();
    wait::for_state(
        || queue.describe(),
        |group| group["partitions"][0]["share"]["stall"] == "failed_message",
    );
    fixture.post(&queue.path("keys:skip"), skip);
    queue.expect(&["b"]);
}

fn delayed_messages_wait_until_they_are_due(fixture: &Fixture) {
    let queue = Queue::create(fixture, "delay", 1, "key");
    let due_ms = now_ms() + 1_000;
    fixture.publish_json(
        "delay",
        json!([
            { "message_key": "a", "payload": "tomorrow", "delay_ms": DAY_MS },
            { "message_key": "a", "payload": "successor" },
            { "message_key": "b", "payload": "soon", "deliver_at_ms": due_ms },
        ]),
    );
    let absurd = json!({ "messages": [{ "payload": "x", "delay_ms": u64::MAX }] });
    assert_eq!(
        fixture.error("/v1/topics/delay/messages:publish", absurd),
        "invalid_delay"
    );
    let due = queue.expect(&["soon"]);
    assert!(due[0]["first_seen_ms"].as_u64().unwrap() >= due_ms);
    fixture.ack("delay", &due);
    assert_eq!(queue.describe()["lag_records"], 2);
    assert_eq!(
        fixture
            .fetch("delay-consumer", json!({ "topic": "delay" }))
            .len(),
        3
    );
}

fn delayed_message_is_canceled_by_its_offset(fixture: &Fixture) {
    for order in ["none", "key", "partition"] {
        let topic = format!("cancel-{order}");
        let queue = Queue::create(fixture, &topic, 1, order);
        let delayed = json!({ "message_key": "a", "payload": "tomorrow", "delay_ms": DAY_MS });
        fixture.publish_json(&topic, json!([delayed, delayed]));
        queue.expect_nothing();
        let cancel = |offset: u64| json!({ "topic": topic, "partition": 0, "offset": offset });
        assert_eq!(queue.error("keys:skip", cancel(2)), "not_paused");
        // A paused group does not read the third message.
        let pause = |is_paused: bool| {
            let settings = json!({ "settings": { "corelog.paused": is_paused.to_string() } });
            assert_eq!(
                fixture
                    .request("PATCH", &queue.path("settings"), &settings)
                    .0,
                200
            );
        };
        pause(true);
        fixture.publish_json(&topic, json!([delayed]));
        for offset in [2, 1, 0] {
            let (status, body) = fixture.request("POST", &queue.path("keys:skip"), &cancel(offset));
            assert_eq!(status, 200, "{body}");
            assert_eq!(queue.error("keys:skip", cancel(offset)), "not_paused");
        }
        pause(false);
        fixture.publish(&topic, &[("a", "next")]);
        fixture.ack(&topic, &queue.expect(&["next"]));
        assert_eq!(queue.describe()["lag_records"], 0);
    }
}

fn publish_to_each(fixture: &Fixture, topic: &str, partitions: usize, count: usize) {
    let messages = (0..partitions * count)
        .map(|index| json!({ "partition": index % partitions, "payload": "x" }));
    fixture.publish_json(topic, messages.collect());
}

fn outage_is_recognized_from_a_few_failures_in_each_partition(fixture: &Fixture) {
    let queue = Queue::create(fixture, "outage", 6, "none");
    publish_to_each(fixture, "outage", 6, 4);
    let stalled = |group: &Value| {
        let partitions = group["partitions"].as_array().unwrap().iter();
        partitions
            .filter(|partition| partition["share"]["stall"] == "outage")
            .count()
    };
    let leased = fixture.lease("outage", "outage", 24);
    fixture.nack("outage", &leased, "transient", "the database is down");
    wait::for_state(|| queue.describe(), |group| stalled(group) > 0);
    for _ in 0..24 {
        fixture.ack("outage", &fixture.lease("outage", "outage", 1));
    }
    wait::for_state(|| queue.describe(), |group| stalled(group) == 0);
}

fn limits_hold_and_no_partition_starves(fixture: &Fixture) {
    Queue::create(fixture, "spread", 6, "none");
    publish_to_each(fixture, "spread", 6, 200);
    let mut partitions = BTreeSet::new();
    let mut leased = Vec::new();
    while partitions.len() < 6 {
        let message = fixture.lease("spread", "spread", 1).remove(0);
        partitions.insert(message["partition"].as_u64());
        leased.push(message);
        assert!(leased.len() < 200, "only {partitions:?} were served");
    }
    for count in [450, 750 - leased.len()] {
        leased.extend(fixture.lease("spread", "spread", count));
    }
    assert_eq!(
        BTreeSet::from_iter(leased.iter().map(|message| message["message_id"].as_str())).len(),
        1_200
    );
    fixture.ack("spread", &leased);
}

fn batch_that_expires_twice_is_retried_in_parts(fixture: &Fixture) {
    let queue = Queue::create(fixture, "expiry", 8, "none");
    publish_to_each(fixture, "expiry", 8, 50);
    for expired in [400, 800] {
        let leased = fixture.lease("expiry", "expiry", 400);
        fixture.settle("expiry", "extend", &leased, json!({ "lease_ms": 100 }));
        queue.await_metric(
            "share_events_total",
            ",event=\"lease_expired\"",
            expired..=expired,
        );
    }
    let mut sizes = Vec::new();
    wait::until("all messages are delivered again", || {
        let again = fixture.poll("expiry", "expiry", 400);
        for message in &again {
            assert_eq!(message["last_error"]["error_class"], "lease_expired");
        }
        sizes.extend(Some(again.len()).filter(|size| *size > 0));
        sizes.iter().sum::<usize>() == 400
    });
    assert!(
        sizes.len() < 100 && sizes.iter().all(|size| *size <= 200),
        "{sizes:?}"
    );
}

fn messages_of_one_response_get_an_isolated_attempt(fixture: &Fixture) {
    let settings = json!({ "corelog.retry.max.attempts": "1", "corelog.retry.backoff.ms": "1", "corelog.lease.max.ms": LONG_LEASE_MS.to_string() });
    fixture.create_topic("mates", 4, settings);
    let queue = Queue::open(fixture, "mates");
    let too_long = json!({ "topic": "mates", "lease_ms": LONG_LEASE_MS + 1 });
    assert_eq!(queue.error("messages:fetch", too_long), "invalid_lease");
    // A partition may still be reading, and then its message arrives in another response.
    let leased = wait::for_value("a response has messages of three partitions", || {
        publish_to_each(fixture, "mates", 4, 1);
        fixture.ack("mates", &fixture.lease("mates", "mates", 1));
        let rest = fixture.poll("mates", "mates", 3);
        if rest.len() == 3 {
            return Some(rest);
        }
        let missing = fixture.lease("mates", "mates", 3 - rest.len());
        fixture.ack("mates", &[rest, missing].concat());
        None
    });
    fixture.settle("mates", "extend", &leased, json!({ "lease_ms": 100 }));
    let again = fixture.lease("mates", "mates", 3);
    assert!(again.iter().all(|message| message["attempt"] == 2));
}

fn unsent_messages_lose_no_attempt(fixture: &Fixture) {
    fixture.create_topic(
        "unsent",
        1,
        json!({ "compression.type": "lz4", "corelog.order": "none" }),
    );
    Queue::open(fixture, "unsent").expect_nothing();
    let body =
        json!({ "topic": "unsent", "lease_ms": LONG_LEASE_MS, "max_wait_ms": 300_000 }).to_string();
    for broker in &fixture.cluster.brokers {
        let mut socket = TcpStream::connect(broker.http_address()).unwrap();
        socket.set_read_timeout(Some(wait::TIMEOUT)).unwrap();
        write!(socket, "POST /v1/groups/unsent/messages:fetch HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        socket.shutdown(Shutdown::Write).unwrap();
        socket.read_to_end(&mut Vec::new()).unwrap();
    }
    // The batch fits in `max_bytes` only while it is compressed.
    fixture.publish("unsent", &[("k", "x".repeat(10_000).as_str()); 3]);
    let small = json!({ "topic": "unsent", "lease_ms": LONG_LEASE_MS, "max_bytes": 15_000, "max_wait_ms": 20_000 });
    let mut leased = fixture.fetch("unsent", small);
    assert_eq!(leased.len(), 1);
    leased.extend(fixture.lease("unsent", "unsent", 2));
    assert!(leased.iter().all(|message| message["attempt"] == 1));
}

fn lag_is_reported_for_both_group_types(fixture: &Fixture) {
    for name in ["lag-share", "lag-consumer"] {
        let queue = Queue::create(fixture, name, 1, "none");
        let old = json!({ "payload": "x".repeat(100), "created_at_ms": now_ms() - 6 * DAY_MS });
        fixture.publish_json(name, json!(vec![old; 10]));
        // A scrape uses the local replica, so a follower that is behind would first observe no lag.
        let end = format!(
            "corelog_partition_high_watermark{{tenant=\"default\",topic=\"{name}\",partition=\"0\"}}"
        );
        for broker in &fixture.cluster.brokers {
            wait::until(&end, || broker.counter(&end).unwrap() == 10);
        }
        for offset in [2, 4] {
            match name {
                "lag-share" => fixture.ack(name, &fixture.lease(name, name, 2)),
                _ => fixture.post(
                    &queue.path("offsets:commit"),
                    json!({ "topic": name, "offsets": [{ "partition": 0, "offset": offset }] }),
                ),
            };
            queue.await_metric("group_lag_records", "", 10 - offset..=10 - offset);
            assert_eq!(queue.describe()["lag_records"], 10 - offset);
        }
        wait::for_state(
            || queue.describe(),
            |group| {
                group["catch_up_ms"].as_u64() > Some(0)
                    && group["lag_ms"].as_u64() >= Some(6 * DAY_MS)
            },
        );
        queue.await_metric("group_catch_up_seconds", "", 1..);
        queue.await_metric("group_lag_bytes", "", 600..);
        queue.await_metric("group_lag_seconds", "", 6 * DAY_MS / 1_000..);
    }
    Queue::open(fixture, "lag-consumer").await_metric("group_retention_used_percent", "", 85..=85);
}

fn run_cases(fixture: &Fixture) {
    let cases = [
        retry_keeps_identity_and_voids_the_receipt,
        invalid_requests_change_nothing,
        failed_keys_wait_for_a_skip_or_a_reset,
        failed_partition_waits_for_a_skip,
        delayed_messages_wait_until_they_are_due,
        delayed_message_is_canceled_by_its_offset,
        outage_is_recognized_from_a_few_failures_in_each_partition,
        limits_hold_and_no_partition_starves,
        batch_that_expires_twice_is_retried_in_parts,
        messages_of_one_response_get_an_isolated_attempt,
        unsent_messages_lose_no_attempt,
        lag_is_reported_for_both_group_types,
    ];
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || case(fixture));
        }
    });
}

#[test]
fn workers_on_one_broker() {
    run_cases(&Fixture::standalone());
}

#[test]
fn workers_on_three_zones() {
    let fixture = Fixture::zones();
    fixture.cluster.wait_fully_replicated();
    run_cases(&fixture);
}

#[test]
fn kafka_producers_can_delay_messages_within_the_limit() {
    let fixture = Fixture::standalone();
    let queue = Queue::create(&fixture, "wire", 1, "none");
    let [tomorrow, too_late] = [1, 31].map(|days| (now_ms() + days * DAY_MS).to_string());
    let mut kafka = fixture.broker().kafka().unwrap();
    for (value, is_valid) in [
        (Some("soon"), false),
        (Some("-1"), false),
        (None, false),
        (Some(&*too_late), false),
        (Some(&*tomorrow), true),
        (Some("0"), true),
    ] {
        let header = HeaderRef {
            key: DELIVER_AT.as_bytes(),
            value: value.map(str::as_bytes),
        };
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch
            .append(now_ms() as i64, None, header.value, &[header])
            .unwrap();
        let code = kafka
            .produce("wire", 0, batch.build().unwrap().freeze())
            .unwrap()
            .error_code;
        assert_eq!(
            code,
            if is_valid {
                ErrorCode::NONE
            } else {
                ErrorCode::INVALID_RECORD
            },
            "{value:?}"
        );
    }
    assert!(
        queue.expect(&["0"])[0]["message_id"]
            .as_str()
            .unwrap()
            .ends_with("-0-1")
    );
}

#[test]
fn paused_group_takes_messages_back_and_resumes_with_their_attempts() {
    let fixture = Fixture::zones();
    let queue = Queue::create(&fixture, "jobs", 1, "key");
    let set_paused = |value: Value| {
        let body = json!({ "settings": { "corelog.paused": value } });
        fixture.call("PATCH", &queue.path("settings"), &body);
    };
    fixture.publish("jobs", &[("k", "first"), ("k", "second")]);
    let held = queue.expect(&["first"]);
    set_paused(json!("true"));
    wait::for_state(
        || queue.describe(),
        |group| group["partitions"][0]["share"]["stall"] == "paused",
    );
    for status in ["applied", "duplicate"] {
        let response = fixture.settle("jobs", "return", &held, json!({}));
        assert_eq!(response["results"][0]["status"], status);
    }
    queue.expect_nothing();
    set_paused(Value::Null);
    assert_eq!(queue.expect(&["first"])[0]["attempt"], 1);
}
