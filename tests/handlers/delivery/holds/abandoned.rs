//! How an abandoned consumer group gives way to quotas and limits, and how its loss stays visible.

use std::time::Duration;

use serde_json::{Value, json};

use super::{
    DAY, Fixture, await_holders, await_log_start, commit, configure, expiring, log_start,
    restart_after, visit,
};

fn set_quotas(fixture: &Fixture, quotas: Value) {
    fixture.call("PATCH", "/v1/tenants/default/quotas", &quotas);
}

/// Whether a commit of offset 0 is accepted.
fn try_commit(fixture: &Fixture, group: &str, topic: &str) -> bool {
    let body = json!({ "topic": topic, "offsets": [{ "partition": 0, "offset": 0 }] });
    let (status, response) =
        fixture.request("POST", &format!("/v1/groups/{group}/offsets:commit"), &body);
    status < 300 && response["failed"].as_u64().unwrap_or(0) == 0
}

fn describe(fixture: &Fixture, group: &str) -> Value {
    fixture.get(&format!("/v1/groups/{group}"))
}

#[test]
fn abandoned_group_gives_way_to_stored_bytes_and_its_loss_outlasts_a_reset() {
    let mut fixture = Fixture::standalone();
    let payload = "x".repeat(100_000);
    for (topic, count) in [("abandoned", 10), ("recent", 1)] {
        fixture.create_topic(topic, 1, json!({}));
        for _ in 0..count {
            fixture.publish(topic, &[("key", &payload)]);
        }
    }
    commit(&fixture, "abandoned", "abandoned", 3);
    commit(&fixture, "recent", "recent", 0);
    restart_after(&mut fixture, DAY * 2);
    commit(&fixture, "recent", "recent", 0);
    restart_after(&mut fixture, DAY * 2);
    await_holders(&fixture, "held_data", &["abandoned", "recent"]);

    set_quotas(&fixture, json!({ "stored_bytes": 1_000_000 }));
    await_log_start(&fixture, "abandoned", 10);
    await_holders(&fixture, "loss", &["abandoned"]);
    assert_eq!(log_start(&fixture, "recent"), Some(0));
    assert_eq!(
        describe(&fixture, "abandoned")["partitions"][0]["expired_records"],
        7
    );

    restart_after(&mut fixture, DAY * 2);
    let reset = json!({ "topic": "abandoned", "to": "earliest" });
    fixture.post("/v1/groups/abandoned/offsets:reset", reset);
    restart_after(&mut fixture, Duration::ZERO);
    let partition = describe(&fixture, "abandoned")["partitions"][0].take();
    assert_eq!(
        [
            &partition["committed_offset"],
            &partition["expired_records"]
        ],
        [10, 7]
    );
    let findings = fixture.get("/v1/attention")["findings"].take();
    let mut findings = findings.as_array().unwrap().iter();
    let finding = findings
        .find(|finding| finding["group"] == "abandoned")
        .unwrap();
    assert_eq!(
        [&finding["kind"], &finding["severity"]],
        ["loss", "warning"]
    );
    let metric =
        r#"corelog_group_expired_records{tenant="default",group="abandoned",topic="abandoned"}"#;
    assert_eq!(fixture.broker().counter(metric).unwrap(), 7);
}

#[test]
fn group_without_a_commit_gives_way_to_stored_bytes_at_once() {
    let fixture = Fixture::zones();
    for topic in ["t", "control"] {
        fixture.create_topic(topic, 1, expiring(true));
    }
    let join = json!({ "topics": ["t"], "session_timeout_ms": 1_800_000 });
    fixture.post("/v1/groups/g/members:join", join);
    for topic in ["t", "control"] {
        fixture.publish(topic, &[("key", &"x".repeat(100_000))]);
    }
    await_log_start(&fixture, "control", 1);
    fixture.cluster.clock.advance(Duration::from_secs(3));
    assert_eq!(log_start(&fixture, "t"), Some(0));
    set_quotas(&fixture, json!({ "stored_bytes": 100_000 }));
    await_log_start(&fixture, "t", 1);
}

#[test]
fn abandoned_groups_do_not_count_toward_the_quota_of_groups() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("key", "0")]);
    commit(&fixture, "abandoned", "t", 0);
    restart_after(&mut fixture, DAY * 4);
    visit(&fixture, "uncommitted", &["t"]);
    set_quotas(&fixture, json!({ "groups": 1 }));
    let clock = fixture.cluster.clock;
    clock.advance_until("there is room", || try_commit(&fixture, "new", "t"));

    clock.advance(Duration::from_secs(5));
    assert!(!try_commit(&fixture, "abandoned", "t"));
    assert_eq!(describe(&fixture, "abandoned")["lag_records"], 1);
    fixture.call("DELETE", "/v1/groups/new", &Value::Null);
    clock.advance_until("the group returns", || {
        try_commit(&fixture, "abandoned", "t")
    });
}

#[test]
fn abandoned_group_loses_its_offsets_to_the_limit_on_groups_and_says_so() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("key", "0")]);
    commit(&fixture, "abandoned", "t", 0);
    configure(
        &fixture,
        "/v1/cluster/config",
        json!({ "groups_per_core_max": "1" }),
    );
    restart_after(&mut fixture, DAY * 4);
    await_holders(&fixture, "held_data", &["abandoned"]);

    // One of these groups shares the core of the abandoned one.
    let groups = Vec::from_iter((0..16).map(|number| format!("new-{number}")));
    let created = Vec::from_iter(
        groups
            .iter()
            .filter(|group| try_commit(&fixture, group, "t")),
    );
    assert_eq!(created.len(), 2, "the broker has two cores");
    assert_eq!(
        fixture
            .broker()
            .counter("corelog_group_offset_evictions_total")
            .unwrap(),
        1
    );
    restart_after(&mut fixture, Duration::ZERO);
    let finding = await_holders(&fixture, "loss", &["abandoned"]);
    assert!(
        finding["problem"].to_string().contains("lost its offsets"),
        "{finding}"
    );
    assert!(!try_commit(&fixture, "abandoned", "t"));

    for group in created {
        fixture.call("DELETE", &format!("/v1/groups/{group}"), &Value::Null);
    }
    await_log_start(&fixture, "t", 1);
    commit(&fixture, "abandoned", "t", 1);
    await_holders(&fixture, "loss", &[]);
    assert_eq!(
        describe(&fixture, "abandoned")["lost_offsets"][0]["topic"],
        "t"
    );
}

#[test]
fn abandoned_topic_makes_room_for_the_other_offsets_of_its_group() {
    let mut fixture = Fixture::standalone();
    for topic in ["old", "current", "next", "excess"] {
        fixture.create_topic(topic, 1, json!({}));
    }
    fixture.publish("old", &[("key", "0")]);
    configure(
        &fixture,
        "/v1/cluster/config",
        json!({ "offsets_per_group_max": "2" }),
    );
    commit(&fixture, "g", "old", 0);
    restart_after(&mut fixture, DAY * 30);
    assert!(try_commit(&fixture, "g", "current"));
    assert!(try_commit(&fixture, "g", "next"));
    assert!(!try_commit(&fixture, "g", "excess"));

    let finding = await_holders(&fixture, "loss", &["g"]);
    assert_eq!(finding["topic"], "old");
    assert_eq!(describe(&fixture, "g")["lost_offsets"][0]["topic"], "old");
    await_log_start(&fixture, "old", 1);
}
