//! The list of what needs attention, and an operator's view of a tenant's groups.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use corelog_harness::wait;
use corelog_steps::delivery::LONG_LEASE_MS;
use corelog_steps::security::OPERATOR;
use serde_json::{Value, json};

use super::Fixture;
use crate::security::{Secured, Setup};

/// The kind and the group of each finding.
fn kinds(list: &Value) -> Value {
    let findings = list["findings"].as_array().unwrap().iter();
    findings
        .map(|finding| json!([finding["kind"], finding["group"]]))
        .collect()
}

#[track_caller]
pub(super) fn wait_for_findings(fixture: &Fixture, expected: Value) {
    wait::for_state(
        || fixture.get("/v1/attention"),
        |list| kinds(list) == expected,
    );
}

fn minutes_ago(minutes: u64) -> u64 {
    let time = SystemTime::now() - Duration::from_secs(60 * minutes);
    time.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

#[test]
fn failures_are_listed_until_their_remedy_is_applied() {
    let fixture = Fixture::standalone();
    wait_for_findings(&fixture, json!([]));

    fixture.create_topic("ordered", 1, json!({ "corelog.order": "key" }));
    fixture.publish("ordered", &[("a", "job")]);
    fixture.nack(
        "g",
        &fixture.lease("g", "ordered", 1),
        "permanent",
        "invalid",
    );
    wait_for_findings(&fixture, json!([["paused_keys", "g"]]));

    // The key outlives its dead letter, and then only a skip resumes it.
    let listed = fixture.get("/v1/groups/g/dead-letters?topic=ordered");
    let path = format!(
        "/v1/topics/{}",
        listed["dead_letter_topic"].as_str().unwrap()
    );
    let warning = "up to 1 dead letter that group g has not redriven";
    wait::for_state(
        || fixture.post(&format!("{path}/messages:preview-deletion"), json!({})),
        |preview| {
            preview.to_string().contains(warning) && !preview.to_string().contains("no group")
        },
    );
    let stored = json!({ "offsets": [{ "partition": 0, "offset": 1 }] });
    fixture.post(&format!("{path}/messages:delete"), stored);
    fixture.call("DELETE", &path, &Value::Null);
    let redrive = json!({ "topic": "ordered" });
    let (_, problem) = fixture.request("POST", "/v1/groups/g/redrives", &redrive);
    assert!(problem.to_string().contains("group skip"), "{problem}");
    fixture.post(
        "/v1/groups/g/keys:skip",
        json!({ "topic": "ordered", "message_key": "a" }),
    );
    wait_for_findings(&fixture, json!([]));

    // Without a key, a dead letter pauses nothing.
    fixture.publish_json("ordered", json!([{ "payload": "job" }]));
    let leased = fixture.lease("g", "ordered", 1);
    fixture.nack("g", &leased, "permanent", "invalid");
    wait_for_findings(&fixture, json!([["dead_letters", "g"]]));
    wait::until("the dead letter is redriven", || {
        let request = json!({ "topic": "ordered" });
        fixture.request("POST", "/v1/groups/g/redrives", &request);
        kinds(&fixture.get("/v1/attention")) == json!([])
    });

    fixture.create_topic("jobs", 1, json!({ "corelog.order": "none" }));
    fixture.publish("jobs", &[("a", "job")]);
    fixture.nack("h", &fixture.lease("h", "jobs", 1), "permanent", "invalid");
    wait_for_findings(&fixture, json!([["dead_letters", "h"]]));
    let listed = fixture.get("/v1/groups/h/dead-letters?topic=jobs");
    let topic = listed["dead_letter_topic"].as_str().unwrap();
    let partition = &listed["dead_letters"][0]["dead_letter_partition"];
    let offsets = json!({ "offsets": [{ "partition": partition, "offset": 1 }] });
    fixture.post(&format!("/v1/topics/{topic}/messages:delete"), offsets);
    wait_for_findings(&fixture, json!([]));

    let pause = json!({ "settings": { "corelog.paused": "true" } });
    fixture.call("PATCH", "/v1/groups/h/settings", &pause);
    wait_for_findings(&fixture, json!([["stall", "h"]]));
}

/// The reason and the count of each blocked part of the lag of the group `g`.
#[track_caller]
pub(super) fn wait_for_blocked(fixture: &Fixture, expected: Value) {
    let parts = |group: &Value| {
        let blocked = group["blocked"].as_array().unwrap().iter();
        Value::from_iter(blocked.map(|part| json!([part["reason"], part["records"]])))
    };
    wait::for_state(
        || fixture.get("/v1/groups/g"),
        |group| parts(group) == expected,
    );
}

#[test]
fn messages_behind_a_retry_a_paused_key_or_a_paused_group_are_no_lag() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let publish = |key: &str, count| {
        let message =
            json!({ "message_key": key, "payload": "x", "created_at_ms": minutes_ago(5) });
        fixture.publish_json("t", json!(vec![message; count]));
    };
    publish("retried", 600);
    publish("retried", 600);
    let retry = json!({ "delay_ms": 600_000 });
    fixture.settle("g", "nack", &fixture.lease("g", "t", 1), retry);
    wait_for_blocked(&fixture, json!([["scheduled", 1], ["queued", 1_199]]));
    assert_eq!(kinds(&fixture.get("/v1/attention")), json!([]));

    publish("paused", 3);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    wait_for_blocked(
        &fixture,
        json!([["paused_key", 3], ["scheduled", 1], ["queued", 1_199]]),
    );
    let list = fixture.get("/v1/attention");
    assert_eq!(kinds(&list), json!([["paused_keys", "g"]]));
    assert!(list.to_string().contains("2 messages waiting"), "{list}");

    let pause = json!({ "settings": { "corelog.paused": "true" } });
    fixture.call("PATCH", "/v1/groups/g/settings", &pause);
    publish("healthy", 1);
    wait_for_blocked(
        &fixture,
        json!([["paused_key", 3], ["scheduled", 1], ["paused", 1_200]]),
    );
    wait_for_findings(&fixture, json!([["paused_keys", "g"], ["stall", "g"]]));
}

#[test]
fn old_lag_is_listed_and_then_its_expiry_and_its_loss() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish_json(
        "t",
        json!([{ "payload": "old", "created_at_ms": minutes_ago(50) }]),
    );
    let reset = |to| {
        fixture.post(
            "/v1/groups/g/offsets:reset",
            json!({ "topic": "t", "to": to }),
        )
    };
    reset("earliest");
    wait_for_findings(&fixture, json!([["lag", "g"]]));
    fixture.call(
        "PATCH",
        "/v1/topics/t",
        &json!({ "settings": { "retention.ms": "3600000" } }),
    );
    wait_for_findings(&fixture, json!([["expiry", "g"], ["lag", "g"]]));
    reset("latest");
    wait_for_findings(&fixture, json!([]));

    fixture.publish("t", &[("a", "lost"), ("b", "lost")]);
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": 3 }] });
    fixture.post("/v1/topics/t/messages:delete", offsets);
    wait_for_findings(&fixture, json!([["loss", "g"]]));
    let loss = &fixture.get("/v1/attention")["findings"][0];
    assert_eq!(loss["severity"], "critical");
    assert!(loss.to_string().contains("has lost 2 messages"), "{loss}");
    reset("earliest");
    wait_for_findings(&fixture, json!([]));
}

#[test]
fn loss_that_a_share_group_has_passed_is_listed_for_a_day() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "none" }));
    fixture.publish("t", &[("a", "done")]);
    fixture.ack("g", &fixture.lease("g", "t", 1));
    fixture.publish("t", &[("a", "lost"), ("b", "lost")]);
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": 3 }] });
    fixture.post("/v1/topics/t/messages:delete", offsets);
    fixture.publish("t", &[("a", "new")]);
    fixture.ack("g", &fixture.lease("g", "t", 1));
    wait_for_findings(&fixture, json!([["loss", "g"]]));
    let loss = &fixture.get("/v1/attention")["findings"][0];
    assert!(loss.to_string().contains("has lost 2 messages"), "{loss}");

    fixture.cluster.clock.jump(Duration::from_secs(25 * 3_600));
    wait_for_findings(&fixture, json!([]));
}

/// Gives the tenant `shop` a paused key in the group `workers`, an old lag in `readers`, and a quota that it has reached.
fn start_with_trouble() -> Secured {
    let secured = Setup::zones().start();
    secured.create_tenant("shop");
    secured.create_tenant("bank");
    secured.create_user("shop", "owner", "admin");
    secured.create_user("shop", "reader", "user");
    secured.create_user("bank", "banker", "admin");
    secured.create_user("default", "monitor", "monitor");
    let post = |path: &str, body| secured.call("owner", "POST", &format!("/v1/{path}"), &body);
    post(
        "topics",
        json!({ "name": "pay", "partitions": 1, "settings": { "corelog.order": "key" } }),
    );
    let message =
        json!({ "message_key": "secret", "payload": "secret", "created_at_ms": minutes_ago(5) });
    post(
        "topics/pay/messages:publish",
        json!({ "messages": [message] }),
    );
    post(
        "groups/readers/offsets:reset",
        json!({ "topic": "pay", "to": "earliest" }),
    );
    let fetch = json!({ "topic": "pay", "lease_ms": LONG_LEASE_MS, "max_wait_ms": 20_000 });
    let receipt = post("groups/workers/messages:fetch", fetch)["messages"][0]["receipt"].take();
    post(
        "groups/workers/messages:nack",
        json!({ "receipts": [receipt], "error_class": "permanent", "error": "secret" }),
    );
    secured.set_quotas("shop", &json!({ "partitions": 1 }));
    secured
}

#[test]
fn each_caller_gets_what_it_may_describe_from_every_broker() {
    let secured = start_with_trouble();
    let expect = |user, expected: Value| {
        secured.wait_everywhere(user, "/v1/attention", |list| kinds(list) == expected);
    };
    for user in ["owner", OPERATOR, "monitor"] {
        expect(
            user,
            json!([
                ["lag", "readers"],
                ["paused_keys", "workers"],
                ["quota", null]
            ]),
        );
    }
    expect("banker", json!([]));
    secured.allow("shop", "reader", "describe", "group", "readers");
    expect("reader", json!([]));
    secured.allow("shop", "reader", "describe", "topic", "pay");
    expect("reader", json!([["lag", "readers"]]));

    let list = secured.get(OPERATOR, "/v1/attention");
    let text = list.to_string();
    assert!(
        text.contains("corelog group describe workers --tenant shop"),
        "{text}"
    );
    assert!(!text.contains("secret"), "{text}");
    secured.wait_everywhere(OPERATOR, "/v1/groups/workers?tenant=shop", |group| {
        group["partitions"][0]["share"]["paused_keys"] == 1
            && group["partitions"][0]["topic"] == "pay"
    });
    secured.wait_everywhere(OPERATOR, "/v1/groups/readers?tenant=shop", |group| {
        group["lag_records"] == 1 && group["lag_ms"].as_u64() >= Some(300_000)
    });
    let permitted = secured.get(OPERATOR, "/v1/whoami/permissions?topic=shop/pay");
    assert_eq!(
        permitted["topic"],
        json!([
            "describe",
            "delete",
            "alter",
            "describe_configs",
            "alter_configs"
        ])
    );

    secured.change(
        "POST",
        "/v1/cluster/changes",
        &json!({ "change": "cordon", "broker": 3 }),
    );
    secured.wait_everywhere(OPERATOR, "/v1/attention", |list| {
        list["findings"][3]["problem"] == "broker 3 is cordoned"
    });
    assert!(
        !secured
            .get("owner", "/v1/attention")
            .to_string()
            .contains("broker 3")
    );
}
