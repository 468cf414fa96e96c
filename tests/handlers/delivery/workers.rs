//! HTTP workers: settlements in a fetch, renewals, membership, returns with a delay, and retries on request.

use std::time::Duration;

use corelog_fixture::{Broker, Cluster};
use corelog_harness::wait;
use corelog_steps::delivery::kafka::{MEMBER_ID, Member};
use corelog_steps::delivery::{LONG_LEASE_MS, payloads};
use corelog_steps::security::authorization::assert_audited;
use serde_json::{Value, json};

use super::Fixture;
use crate::security::Setup;

const GROUP: &str = "/v1/groups/jobs";
const FETCH: &str = "/v1/groups/jobs/messages:fetch";
const RENEW: &str = "/v1/groups/jobs/leases:renew";
const RETRY: &str = "/v1/groups/jobs/messages:retry";
const HOUR_MS: u64 = 3_600_000;

fn deployments() -> impl Iterator<Item = Fixture> {
    [Fixture::standalone, Fixture::zones]
        .into_iter()
        .map(|start| start())
}

fn create(fixture: &Fixture, partitions: usize, order: &str) {
    let settings = json!({ "corelog.order": order, "corelog.outage.max.ms": "0" });
    fixture.create_topic("jobs", partitions, settings);
}

/// Leases `count` messages, and sorts them by payload.
fn lease(fixture: &Fixture, worker: &str, lease_ms: u64, count: usize) -> Vec<Value> {
    let mut messages = Vec::new();
    wait::until("the messages are leased", || {
        let body = json!({
            "topic": "jobs", "worker_id": worker, "lease_ms": lease_ms,
            "max_messages": count - messages.len(), "max_wait_ms": 300,
        });
        messages.extend(fixture.fetch("jobs", body));
        messages.len() == count
    });
    messages.sort_by_key(|message| message["payload"].to_string());
    messages
}

fn settling(settlements: Value, messages_max: u32) -> Value {
    json!({ "topic": "jobs", "lease_ms": LONG_LEASE_MS, "settlements": settlements, "max_messages": messages_max })
}

fn fields<'a>(list: &'a Value, name: &str) -> Vec<&'a Value> {
    list.as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry[name])
        .collect()
}

fn paused(fixture: &Fixture) -> Value {
    fixture.get("/v1/groups/jobs/paused-keys?topic=jobs")["paused"].take()
}

fn await_members(fixture: &Fixture, expected: &[&str]) -> Value {
    wait::for_state(
        || fixture.get(GROUP),
        |group| fields(&group["members"], "member_id") == expected,
    );
    fixture.get(GROUP)
}

#[track_caller]
fn assert_refused(fixture: &Fixture, body: Value, remedy: &str) {
    let (status, problem) = fixture.request("POST", RETRY, &body);
    assert!(
        status == 400 && problem["detail"].as_str().unwrap().contains(remedy),
        "{problem}"
    );
}

#[test]
fn fetch_applies_each_outcome_and_leases_the_successors() {
    for fixture in deployments() {
        create(&fixture, 1, "key");
        let first = [
            ("a", "a1"),
            ("b", "b1"),
            ("c", "c1"),
            ("d", "d1"),
            ("e", "e1"),
        ];
        fixture.publish("jobs", &first);
        let held = lease(&fixture, "one", LONG_LEASE_MS, 5);
        fixture.publish(
            "jobs",
            &[("a", "a2"), ("b", "b2"), ("c", "c2"), ("d", "d2")],
        );
        let settlements = json!([
            { "receipt": held[0]["receipt"], "outcome": "ack" },
            { "receipt": held[1]["receipt"], "outcome": "nack", "error": "down", "delay_ms": HOUR_MS },
            { "receipt": held[2]["receipt"], "outcome": "return" },
            { "receipt": held[3]["receipt"], "outcome": "return", "delay_ms": HOUR_MS },
            { "receipt": "forged", "outcome": "ack" },
        ]);
        let mut request = settling(settlements, 10);
        let response = fixture.post(FETCH, request.clone());
        assert_eq!(
            fields(&response["settled"], "status"),
            ["applied", "applied", "applied", "applied", "rejected"]
        );
        let mut messages = response["messages"].as_array().unwrap().clone();
        // The partition may still be reading the successor.
        if messages.len() < 2 {
            messages.extend(fixture.lease("jobs", "jobs", 2 - messages.len()));
        }
        assert_eq!(payloads(&messages), ["c1", "a2"]);
        let paused = paused(&fixture);
        assert_eq!(fields(&paused, "attempts"), [1, 0]);
        assert_eq!(fields(&paused, "error"), ["down", ""]);

        // A repetition changes nothing, and a request for no messages neither leases nor waits.
        fixture.publish("jobs", &[("f", "f1")]);
        request["max_messages"] = json!(0);
        request["max_wait_ms"] = json!(30_000);
        let response = fixture.post(FETCH, request);
        assert_eq!(response["messages"], json!([]));
        assert_eq!(
            fields(&response["settled"], "status")[..4],
            ["duplicate"; 4]
        );
        assert_eq!(payloads(&fixture.lease("jobs", "jobs", 1)), ["f1"]);
    }
}

#[test]
fn invalid_fetch_settles_nothing() {
    let fixture = Fixture::standalone();
    create(&fixture, 1, "key");
    fixture.publish("jobs", &[("a", "a1")]);
    let held = lease(&fixture, "one", LONG_LEASE_MS, 1);
    let ack = json!({ "receipt": held[0]["receipt"], "outcome": "ack" });
    for (other, error) in [
        (
            json!({ "receipt": "r", "outcome": "ack", "delay_ms": 1 }),
            "invalid_request",
        ),
        (
            json!({ "receipt": "r", "outcome": "return", "error": "x" }),
            "invalid_request",
        ),
        (
            json!({ "receipt": "r", "outcome": "extend" }),
            "invalid_request",
        ),
        (
            json!({ "receipt": "r", "outcome": "return", "delay_ms": u64::MAX }),
            "invalid_delay",
        ),
    ] {
        assert_eq!(
            fixture.error(FETCH, settling(json!([ack, other]), 1)),
            error
        );
    }
    for body in [
        settling(json!([]), 0),
        json!({ "topic": "jobs", "settlements": [ack] }),
    ] {
        assert_eq!(fixture.error(FETCH, body), "invalid_request");
    }
    assert_eq!(
        fixture.ack("jobs", &held)["results"][0]["status"],
        "applied"
    );
}

#[test]
fn renewal_extends_the_recent_leases_of_one_worker() {
    let fixture = Fixture::standalone();
    create(&fixture, 3, "key");
    let renewal = json!({ "worker_id": "one", "lease_ms": HOUR_MS });
    assert_eq!(fixture.error(RENEW, renewal.clone()), "group_id_not_found");
    let clock = fixture.cluster.clock;
    fixture.publish("jobs", &[("a", "old")]);
    let old = lease(&fixture, "one", 240_000, 1);
    clock.jump(Duration::from_secs(120));
    fixture.publish("jobs", &[("b", "b"), ("c", "c"), ("d", "d"), ("e", "e")]);
    let own = lease(&fixture, "one", 120_000, 3);
    let other = lease(&fixture, "two", 120_000, 1);
    let mut recent = renewal.clone();
    recent["max_age_ms"] = json!(100_000);
    assert_eq!(
        fixture.post(RENEW, recent),
        json!({ "renewed": 3, "not_renewed": 1, "errors": [] })
    );
    clock.jump(Duration::from_secs(150));
    let expired = lease(&fixture, "three", LONG_LEASE_MS, 2);
    assert_eq!(
        payloads(&expired),
        [payloads(&other), payloads(&old)].concat()
    );
    assert_eq!(fixture.post(RENEW, renewal)["renewed"], 3);
    assert_eq!(fixture.ack("jobs", &own)["failed"], 0);
}

#[test]
fn renewal_and_retry_act_for_their_user() {
    let secured = Setup::standalone().start();
    secured.create_tenant("shop");
    for user in ["owner", "colleague"] {
        secured.create_user("shop", user, "admin");
    }
    secured.create_topic("owner", "jobs", 1);
    let post = |user: &str, path: &str, body: Value| {
        wait::for_value(path, || {
            let response = secured.request(0, &secured.user(user), "POST", path, &body);
            (response.status == 200).then(|| response.json().unwrap())
        })
    };
    let messages = json!({ "messages": [{ "payload": "x" }] });
    post("owner", "/v1/topics/jobs/messages:publish", messages);
    let fetch = json!({ "topic": "jobs", "worker_id": "one", "lease_ms": LONG_LEASE_MS, "max_wait_ms": 20_000 });
    let receipt = post("owner", FETCH, fetch)["messages"][0]["receipt"].take();
    for (user, count) in [("colleague", 0), ("owner", 1)] {
        let renewal = json!({ "worker_id": "one", "lease_ms": HOUR_MS });
        assert_eq!(post(user, RENEW, renewal)["renewed"], count);
    }
    let deferral = json!({ "receipts": [receipt], "delay_ms": HOUR_MS });
    post("owner", "/v1/groups/jobs/messages:return", deferral);
    post("colleague", RETRY, json!({ "topic": "jobs" }));
    let entry = json!({ "user": "colleague", "operation": "retry_messages", "resource": "group shop/jobs topic shop/jobs count 1" });
    assert_audited(&secured, &[entry]);
}

#[test]
fn worker_is_a_member_until_its_requests_end() {
    let fixture = Fixture::standalone();
    create(&fixture, 3, "none");
    let clock = fixture.cluster.clock;
    let publish = |partition: u32| {
        fixture.publish_json("jobs", json!([{ "partition": partition, "payload": "x" }]));
    };
    publish(2);
    lease(&fixture, "busy", HOUR_MS, 1);
    clock.jump(Duration::from_secs(10));
    publish(0);
    lease(&fixture, "busy", HOUR_MS, 1);
    fixture.fetch(
        "jobs",
        json!({ "topic": "jobs", "worker_id": "idle", "lease_ms": HOUR_MS }),
    );
    let group = await_members(&fixture, &["http:busy", "http:idle"]);
    assert_eq!(group["state"], "Stable");
    assert_eq!(group["members"][0]["client_host"], "127.0.0.1");
    let holdings = fields(&group["members"], "holding");
    let oldest = ["messages", "topic", "partition", "offset"].map(|name| &holdings[0][name]);
    assert_eq!(json!(oldest), json!([2, "jobs", 2, 0]));
    assert!(holdings[0]["age_ms"].as_u64() >= Some(10_000), "{group}");
    assert!(holdings[1].is_null(), "{group}");

    wait::until("the idle worker is removed", || {
        clock.jump(Duration::from_secs(10));
        fixture.post(RENEW, json!({ "worker_id": "busy", "lease_ms": HOUR_MS }));
        fields(&fixture.get(GROUP)["members"], "member_id") == ["http:busy"]
    });
}

#[test]
fn renewal_and_description_reach_the_leases_on_all_brokers() {
    let fixture = Fixture::zones();
    create(&fixture, 3, "none");
    fixture.cluster.spread_leaders("jobs", 3);
    let messages = [0, 1, 2].map(|partition| json!({ "partition": partition, "payload": "x" }));
    fixture.publish_json("jobs", json!(messages));
    lease(&fixture, "one", LONG_LEASE_MS, 3);
    let renewal = json!({ "worker_id": "one", "lease_ms": HOUR_MS });
    wait::for_state(
        || fixture.post(RENEW, renewal.clone()),
        |response| response["renewed"] == 3,
    );
    wait::for_state(
        || fixture.get(GROUP),
        |group| group["members"][0]["holding"]["messages"] == 3,
    );
}

#[test]
fn waiting_fetch_keeps_its_worker_listed() {
    let fixture = Fixture::standalone();
    create(&fixture, 1, "none");
    let settings = json!({ "settings": { "share.session.timeout.ms": "10000" } });
    fixture.call("PATCH", "/v1/groups/jobs/settings", &settings);
    assert!(fixture.poll("jobs", "jobs", 1).is_empty());
    let mut connection = fixture.broker().http().unwrap();
    let body =
        json!({ "topic": "jobs", "worker_id": "one", "lease_ms": HOUR_MS, "max_wait_ms": 30_000 });
    let fetch =
        std::thread::spawn(move || connection.request("POST", FETCH, body.to_string().as_bytes()));
    await_members(&fixture, &["http:one"]);
    for _ in 0..12 {
        fixture.cluster.clock.advance(Duration::from_secs(1));
    }
    await_members(&fixture, &["http:one"]);
    fixture.publish("jobs", &[("a", "a1")]);
    assert_eq!(fetch.join().unwrap().unwrap().status, 200);
}

#[test]
fn http_workers_leave_partitions_and_room_to_kafka_members() {
    let broker = Broker::start_with(|options| options.settings.config.members_per_group_max = 2);
    let fixture = Fixture {
        cluster: Cluster::of_one(broker),
    };
    create(&fixture, 1, "none");
    fixture.publish("jobs", &[("a", "1"), ("b", "2")]);
    lease(&fixture, "listed", LONG_LEASE_MS, 1);
    await_members(&fixture, &["http:listed"]);
    lease(&fixture, "unlisted", LONG_LEASE_MS, 1);
    let mut member = Member::new(fixture.broker().kafka().unwrap(), "jobs");
    assert!(member.heartbeat(0).error_code.is_none());
    member.publish(2);
    member.acquire(2);
    let group = await_members(&fixture, &[MEMBER_ID, "http:listed"]);
    assert_eq!(
        json!(fields(&group["members"], "assignment")),
        json!([[{ "topic": "jobs", "partitions": [0] }], []])
    );
    assert_eq!(group["members"][0]["holding"]["messages"], 2);
    assert_eq!(group["members"][1]["holding"]["messages"], 1);
}

#[test]
fn listed_worker_prevents_a_deletion_but_no_reset() {
    for fixture in deployments() {
        create(&fixture, 1, "key");
        fixture.publish("jobs", &[("a", "a1")]);
        let held = lease(&fixture, "one", LONG_LEASE_MS, 1);
        await_members(&fixture, &["http:one"]);
        assert_eq!(
            fixture.request("DELETE", GROUP, &Value::Null).1["type"],
            "non_empty_group"
        );
        fixture.ack("jobs", &held);
        fixture.post(
            "/v1/groups/jobs/offsets:reset",
            json!({ "topic": "jobs", "to": "earliest" }),
        );
        fixture.cluster.clock.advance(Duration::from_secs(4));
        await_members(&fixture, &["http:one"]);
        assert_eq!(
            fixture.request("DELETE", GROUP, &Value::Null).1["type"],
            "non_empty_group"
        );
        for _ in 0..45 {
            fixture.cluster.clock.advance(Duration::from_secs(1));
        }
        await_members(&fixture, &[]);
        assert!(fixture.get("/v1/groups/jobs/deletion-preview")["warning"].is_string());
        fixture.call("DELETE", GROUP, &Value::Null);
        assert_eq!(fixture.request("GET", GROUP, &Value::Null).0, 404);
    }
}

#[test]
fn worker_without_an_id_makes_its_group_stable() {
    let fixture = Fixture::standalone();
    create(&fixture, 3, "none");
    let states = || {
        let listed = fixture.get("/v1/groups")["groups"][0]["state"].take();
        [fixture.get(GROUP)["state"].take(), listed]
    };
    assert!(fixture.poll("jobs", "jobs", 1).is_empty());
    assert_eq!(states(), ["Stable"; 2]);
    assert_eq!(fixture.get(GROUP)["members"], json!([]));
    fixture.cluster.clock.jump(Duration::from_secs(46));
    wait::for_state(states, |states| *states == ["Empty"; 2]);
}

#[test]
fn returned_message_and_its_key_wait_for_the_delay_without_using_an_attempt() {
    let fixture = Fixture::standalone();
    create(&fixture, 1, "key");
    fixture.publish("jobs", &[("a", "a1"), ("a", "a2")]);
    let held = fixture.lease("jobs", "jobs", 1);
    fixture.settle("jobs", "return", &held, json!({ "delay_ms": 120_000 }));
    assert!(fixture.poll("jobs", "jobs", 1).is_empty());
    let key = &paused(&fixture)[0];
    assert_eq!(
        json!([key["message_key"], key["attempts"], key["error_class"]]),
        json!(["a", 0, null])
    );
    assert!(
        key["retry_at_ms"].as_u64() > Some(fixture.cluster.clock.now_ms()),
        "{key}"
    );

    fixture.cluster.clock.advance(Duration::from_secs(120));
    let again = &fixture.lease("jobs", "jobs", 1)[0];
    assert_eq!(
        json!([again["payload"], again["attempt"], again["last_error"]]),
        json!(["a1", 1, null])
    );
}

#[test]
fn retry_makes_a_key_and_then_the_group_due() {
    for fixture in deployments() {
        create(&fixture, 3, "key");
        fixture.publish("jobs", &[("a", "a"), ("b", "b"), ("c", "c"), ("d", "d")]);
        let delayed = json!([{ "message_key": "e", "payload": "e", "delay_ms": HOUR_MS }]);
        fixture.publish_json("jobs", delayed);
        let held = lease(&fixture, "one", LONG_LEASE_MS, 4);
        fixture.settle("jobs", "nack", &held[..2], json!({ "delay_ms": HOUR_MS }));
        fixture.settle(
            "jobs",
            "return",
            &held[2..3],
            json!({ "delay_ms": HOUR_MS }),
        );
        fixture.nack("jobs", &held[3..], "permanent", "invalid");
        assert!(fixture.poll("jobs", "jobs", 1).is_empty());

        assert_eq!(
            fixture.post(RETRY, json!({ "message_key": "b" })),
            json!({ "retried": 1 })
        );
        assert_eq!(payloads(&fixture.lease("jobs", "jobs", 1)), ["b"]);
        for key in ["b", "unknown"] {
            let body = json!({ "topic": "jobs", "message_key": key });
            assert_eq!(fixture.post(RETRY, body)["retried"], 0);
        }
        assert_refused(
            &fixture,
            json!({ "message_key": "d" }),
            "corelog dlq redrive",
        );
        assert_refused(
            &fixture,
            json!({ "message_key": "e" }),
            "its producer has delayed",
        );

        assert_eq!(fixture.call("POST", RETRY, &Value::Null)["retried"], 2);
        let retried = lease(&fixture, "one", LONG_LEASE_MS, 2);
        assert_eq!(payloads(&retried), ["a", "c"]);
        assert_eq!(fields(&json!(retried), "attempt"), [2, 1]);
        assert!(fixture.poll("jobs", "jobs", 1).is_empty());
    }
}

#[test]
fn retry_without_key_order_selects_topics_and_partitions() {
    for order in ["none", "partition"] {
        let fixture = Fixture::standalone();
        create(&fixture, 2, order);
        fixture.create_topic("other", 1, json!({}));
        let message =
            |partition| json!({ "partition": partition, "payload": format!("{partition}") });
        fixture.publish_json("jobs", json!([message(0), message(1)]));
        let held = fixture.lease("jobs", "jobs", 2);
        fixture.settle("jobs", "nack", &held, json!({ "delay_ms": HOUR_MS }));
        assert_refused(&fixture, json!({ "message_key": "a" }), "omit the key");
        assert_refused(&fixture, json!({ "partition": 1 }), "needs a topic");
        assert_eq!(
            fixture.error(RETRY, json!({ "topic": "other" })),
            "group_id_not_found"
        );
        let absent = json!({ "topic": "jobs", "partition": 2 });
        assert_eq!(fixture.error(RETRY, absent), "unknown_topic_or_partition");
        assert_eq!(
            fixture.post(RETRY, json!({ "topic": "jobs", "partition": 1 }))["retried"],
            1
        );
        assert_eq!(payloads(&fixture.lease("jobs", "jobs", 1)), ["1"]);
        assert!(fixture.poll("jobs", "jobs", 1).is_empty());
    }
}

#[test]
fn retry_continues_beyond_one_step_of_a_retry_log() {
    let fixture = Fixture::standalone();
    create(&fixture, 1, "none");
    for _ in 0..11 {
        fixture.publish_json("jobs", json!(vec![json!({ "payload": "x" }); 1_000]));
        let held = fixture.lease("jobs", "jobs", 1_000);
        fixture.settle("jobs", "return", &held, json!({ "delay_ms": HOUR_MS }));
    }
    assert_eq!(fixture.post(RETRY, json!({}))["retried"], 11_000);
}
