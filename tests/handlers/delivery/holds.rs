//! Retention that waits for unfinished messages and open dead letters, as specified in `docs/retention.md`.

mod abandoned;
mod consumer_groups;

use std::time::Duration;

use corelog_fixture::Broker;
use corelog_harness::wait;
use corelog_node::{AutoOr, BrokerOptions};
use corelog_runtime::directory::space_blocking;
use corelog_steps::delivery::dead_letters::{Group, numbers};
use corelog_steps::delivery::payloads;
use serde_json::{Value, json};

use super::Fixture;

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Settings under which a message expires after a second.
fn expiring(waits: bool) -> Value {
    json!({ "retention.ms": "1000", "corelog.retention.wait": waits.to_string() })
}

fn log_start(fixture: &Fixture, topic: &str) -> Option<u64> {
    fixture.get(&format!("/v1/topics/{topic}"))["partition_states"][0]["log_start_offset"].as_u64()
}

#[track_caller]
fn await_log_start(fixture: &Fixture, topic: &str, offset: u64) {
    let description = format!("topic {topic} starts at offset {offset}");
    let clock = fixture.cluster.clock;
    clock.advance_until(&description, || log_start(fixture, topic) == Some(offset));
}

/// Publishes one message in a segment of its own, and lets it expire.
fn publish_expired(fixture: &Fixture, topic: &str, payload: &str) {
    fixture.publish(topic, &[("key", payload)]);
    fixture.cluster.clock.advance(Duration::from_secs(4));
}

fn commit(fixture: &Fixture, group: &str, topic: &str, offset: u64) {
    let commit = json!({ "topic": topic, "offsets": [{ "partition": 0, "offset": offset }] });
    fixture.post(&format!("/v1/groups/{group}/offsets:commit"), commit);
}

fn configure(fixture: &Fixture, path: &str, settings: Value) {
    fixture.call("PATCH", path, &json!({ "settings": settings }));
}

/// Joins a consumer group, and leaves it without a commit.
fn visit(fixture: &Fixture, group: &str, topics: &[&str]) {
    let member = fixture.post(
        &format!("/v1/groups/{group}/members:join"),
        json!({ "topics": topics }),
    );
    let leave = json!({ "member_id": member["member_id"] });
    fixture.post(&format!("/v1/groups/{group}/members:leave"), leave);
}

/// Restarts the broker after a pause, and skips the minutes in which its coordinators let nothing expire.
fn restart_after(fixture: &mut Fixture, pause: Duration) {
    let clock = fixture.cluster.clock;
    clock.jump(pause);
    fixture.cluster.brokers[0].restart();
    fixture.get("/v1/groups");
    clock.jump(Duration::from_mins(11));
    clock.advance(Duration::from_secs(2));
}

fn opt_out(fixture: &Fixture, group: &str) {
    let path = format!("/v1/groups/{group}/settings");
    configure(fixture, &path, json!({ "corelog.retention.wait": "false" }));
}

/// Waits until exactly these groups have a finding of this kind, and returns the first.
#[track_caller]
fn await_holders(fixture: &Fixture, kind: &str, groups: &[&str]) -> Value {
    let mut findings = Vec::new();
    fixture
        .cluster
        .clock
        .advance_until(&format!("{kind} names {groups:?}"), || {
            findings = fixture.get("/v1/attention")["findings"]
                .as_array()
                .unwrap()
                .clone();
            findings.retain(|finding| finding["kind"] == kind);
            findings.sort_by_key(|finding| finding["group"].to_string());
            findings.iter().map(|finding| &finding["group"]).eq(groups)
        });
    findings.into_iter().next().unwrap_or_default()
}

/// Sets the thresholds so that a drive that holds the test's data is normal, but nearly low.
fn make_nearly_low(broker: &mut Broker) {
    let free_bytes = space_blocking(&broker.data_directory())
        .unwrap()
        .available_bytes;
    broker.restart_with(|options: &mut BrokerOptions| {
        options.settings.disk_low_free_bytes = AutoOr::Value(free_bytes / 10 * 7);
        options.settings.disk_full_free_bytes = AutoOr::Value(1 << 20);
    });
}

/// The problem with which a publish is refused, once it is.
#[track_caller]
fn await_refusal(fixture: &Fixture, topic: &str) -> Value {
    let path = format!("/v1/topics/{topic}/messages:publish");
    let mut problem = Value::Null;
    fixture
        .cluster
        .clock
        .advance_until("a publish is refused", || {
            let status;
            (status, problem) =
                fixture.request("POST", &path, &json!({ "messages": [{ "payload": "" }] }));
            status == 507
        });
    problem
}

#[test]
fn default_topic_keeps_the_messages_of_every_kind_of_group_over_a_weekend() {
    let mut fixture = Fixture::standalone();
    for topic in ["jobs", "stream", "unread"] {
        fixture.create_topic(topic, 1, json!({}));
    }
    fixture.create_topic("limited", 1, json!({ "retention.ms": "86400000" }));
    assert!(fixture.poll("workers", "jobs", 1).is_empty());
    configure(
        &fixture,
        "/v1/groups/workers/settings",
        json!({ "corelog.paused": "true" }),
    );
    for topic in ["jobs", "stream", "unread", "limited"] {
        fixture.publish(topic, &[("key", "friday")]);
    }
    commit(&fixture, "readers", "stream", 0);
    commit(&fixture, "late", "limited", 0);
    fixture.cluster.clock.jump(DAY * 5 / 2);
    fixture.cluster.brokers[0].restart();

    await_log_start(&fixture, "unread", 1);
    await_log_start(&fixture, "limited", 1);
    let finding = await_holders(&fixture, "held_data", &["readers", "workers"]);
    let remedy = finding["remedy"].as_str().unwrap();
    assert!(
        remedy.contains("corelog group settings readers --config corelog.retention.wait=false")
    );
    await_holders(&fixture, "expiry", &[]);
    assert!(
        fixture
            .broker()
            .counter("corelog_group_held_bytes")
            .unwrap()
            > 0
    );
    assert_eq!(log_start(&fixture, "stream"), Some(0));

    configure(
        &fixture,
        "/v1/groups/workers/settings",
        json!({ "corelog.paused": "false" }),
    );
    let leased = fixture.lease("workers", "jobs", 1);
    assert_eq!(payloads(&leased), ["friday"]);
    fixture.ack("workers", &leased);
    commit(&fixture, "readers", "stream", 1);
    await_log_start(&fixture, "jobs", 1);
    await_log_start(&fixture, "stream", 1);
}

#[test]
fn slowest_group_holds_data_until_it_is_deleted_or_opts_out() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 1, expiring(true));
    for (group, offset) in [("first", 0), ("second", 0)] {
        commit(&fixture, group, "t", offset);
    }
    assert!(fixture.poll("workers", "t", 1).is_empty());
    for payload in ["0", "1", "2"] {
        publish_expired(&fixture, "t", payload);
    }
    await_holders(&fixture, "held_data", &["first", "second", "workers"]);
    commit(&fixture, "second", "t", 1);
    for _ in 0..2 {
        fixture.ack("workers", &fixture.lease("workers", "t", 1));
    }
    assert_eq!(log_start(&fixture, "t"), Some(0));

    opt_out(&fixture, "first");
    await_log_start(&fixture, "t", 1);
    fixture.call("DELETE", "/v1/groups/second", &Value::Null);
    await_log_start(&fixture, "t", 2);
    await_holders(&fixture, "held_data", &["workers"]);
    configure(&fixture, "/v1/topics/t", expiring(false));
    await_log_start(&fixture, "t", 3);
}

#[test]
fn group_of_members_holds_the_partitions_in_which_it_has_not_committed_yet() {
    let fixture = Fixture::standalone();
    for topic in ["subscribed", "assigned"] {
        fixture.create_topic(topic, 2, expiring(true));
        commit(&fixture, topic, topic, 0);
    }
    visit(&fixture, "subscribed", &["subscribed"]);
    for topic in ["subscribed", "assigned"] {
        fixture.publish_json(topic, json!([{ "partition": 1, "payload": "first" }]));
    }
    let log_start = |topic: &str| {
        fixture.get(&format!("/v1/topics/{topic}"))["partition_states"][1]["log_start_offset"]
            .take()
    };
    let clock = fixture.cluster.clock;
    clock.advance_until("the message expires", || log_start("assigned") == 1);
    await_holders(&fixture, "held_data", &["subscribed"]);
    assert_eq!(log_start("subscribed"), 0);
}

#[test]
fn new_share_group_drains_a_topic_on_a_low_disk() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    fixture.publish("t", &[("a", "good"), ("b", "retried"), ("c", "bad")]);
    fixture.cluster.brokers[0].restart_with(|options: &mut BrokerOptions| {
        options.settings.disk_low_free_bytes = AutoOr::Value(1 << 50);
        options.settings.disk_full_free_bytes = AutoOr::Value(1 << 20);
    });
    wait::until("the disk is low", || {
        let level = fixture
            .broker()
            .counter("corelog_disk_level{level=\"low\"}");
        level.is_ok_and(|gauge| gauge == 1)
    });
    assert_eq!(
        fixture.error("/v1/topics", json!({ "name": "other" })),
        "policy_violation"
    );
    let leased = fixture.lease("g", "t", 3);
    fixture.ack("g", &leased[..1]);
    fixture.nack("g", &leased[1..2], "transient", "busy");
    fixture.nack("g", &leased[2..], "permanent", "invalid");
    assert_eq!(fixture.lease("g", "t", 1)[0]["payload"], "retried");
    wait::until("the dead letter is stored", || {
        fixture.get("/v1/groups/g/dead-letters?topic=t")["dead_letters"][0]["payload"] == "bad"
    });
}

#[test]
fn size_limit_and_purge_do_not_wait() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, expiring(true));
    commit(&fixture, "g", "t", 0);
    for payload in ["0", "1"] {
        publish_expired(&fixture, "t", payload);
    }
    await_holders(&fixture, "held_data", &["g"]);
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": 1 }] });
    fixture.post("/v1/topics/t/messages:delete", offsets);
    await_log_start(&fixture, "t", 1);
    configure(&fixture, "/v1/topics/t", json!({ "retention.bytes": "0" }));
    await_log_start(&fixture, "t", 2);
}

#[test]
fn consumer_that_has_not_committed_past_a_marker_holds_nothing() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, expiring(true));
    commit(&fixture, "g", "t", 0);
    corelog_steps::delivery::transactions::transact(&fixture, "t", &[("key", "0")], true);
    await_holders(&fixture, "held_data", &["g"]);
    commit(&fixture, "g", "t", 1);
    await_log_start(&fixture, "t", 2);
}

#[test]
fn remote_tier_waits_while_the_local_log_does_not() {
    let fixture = Fixture::standalone();
    let mut settings = expiring(true);
    settings["remote.storage.enable"] = json!("true");
    settings["segment.ms"] = json!("100");
    fixture.create_topic("t", 1, settings);
    commit(&fixture, "g", "t", 0);
    for payload in ["0", "1", "2"] {
        publish_expired(&fixture, "t", payload);
    }
    let state = || fixture.get("/v1/topics/t")["partition_states"][0].take();
    let clock = fixture.cluster.clock;
    clock.advance_until("the local log is empty", || {
        state()["remote"]["local_start_offset"] == 3
    });
    await_holders(&fixture, "held_data", &["g"]);
    assert_eq!(log_start(&fixture, "t"), Some(0));
    for offset in [2, 3] {
        commit(&fixture, "g", "t", offset);
        await_log_start(&fixture, "t", offset);
    }
}

#[test]
fn positions_that_were_copied_to_a_mirror_hold_nothing_until_they_are_used() {
    let mut fixture = Fixture::standalone();
    for topic in ["copied", "used"] {
        fixture.create_topic(topic, 1, json!({}));
        assert!(fixture.poll("workers", topic, 1).is_empty());
        fixture.publish(topic, &[("key", "0")]);
        let path = format!("/v1/topics/{topic}");
        configure(
            &fixture,
            &path,
            json!({ "corelog.mirror.source": "1".repeat(32) }),
        );
    }
    for topic in ["copied", "used"] {
        for group in ["workers", "readers"] {
            let path = format!("/v1/groups/{group}/offsets:reset");
            let reset = json!({ "topic": topic, "to": "earliest" });
            let clock = fixture.cluster.clock;
            clock.advance_until("the group is idle", || {
                fixture.request("POST", &path, &reset).0 == 200
            });
        }
    }
    commit(&fixture, "readers", "used", 0);
    fixture.cluster.clock.jump(DAY * 2);
    fixture.cluster.brokers[0].restart();
    await_log_start(&fixture, "copied", 1);
    await_holders(&fixture, "held_data", &["readers"]);
    assert_eq!(log_start(&fixture, "used"), Some(0));
}

#[test]
fn held_data_stops_the_publishes_to_its_topic_before_any_replica_is_low() {
    let mut fixture = Fixture::zones();
    fixture.create_topic("t", 1, expiring(true));
    fixture.create_topic("other", 1, json!({}));
    assert!(fixture.poll("slow%20workers", "t", 1).is_empty());
    fixture.publish("t", &[("key", "bad"), ("key", "good")]);
    await_holders(&fixture, "held_data", &["slow workers"]);
    make_nearly_low(&mut fixture.cluster.brokers[2]);

    let problem = await_refusal(&fixture, "t");
    assert_eq!(
        (&problem["type"], &problem["retry"]),
        (&json!("retention_held"), &json!("later"))
    );
    let command = "corelog group settings 'slow workers' --config corelog.retention.wait=false";
    assert!(
        problem["detail"].as_str().unwrap().contains(command),
        "{problem}"
    );
    await_holders(&fixture, "publishes_refused", &["slow workers"]);

    fixture.publish("other", &[("key", "accepted")]);
    fixture.nack(
        "slow%20workers",
        &fixture.lease("slow%20workers", "t", 1),
        "permanent",
        "",
    );
    let listed = || fixture.get("/v1/groups/slow%20workers/dead-letters?topic=t");
    wait::for_state(listed, |list| list["dead_letters"][0]["payload"] == "bad");

    opt_out(&fixture, "slow%20workers");
    await_holders(&fixture, "publishes_refused", &[]);
    let publish = json!({ "messages": [{ "payload": "" }] });
    fixture.cluster.clock.advance_until("publishes resume", || {
        fixture
            .request("POST", "/v1/topics/t/messages:publish", &publish)
            .0
            == 200
    });
}

#[test]
fn consumer_group_gives_way_after_three_days_without_a_member() {
    let mut fixture = Fixture::standalone();
    for topic in ["abandoned", "recent"] {
        fixture.create_topic(topic, 1, json!({}));
        fixture.publish(topic, &[("key", "0")]);
        commit(&fixture, topic, topic, 0);
    }
    fixture.cluster.clock.jump(DAY * 2);
    commit(&fixture, "recent", "recent", 0);
    fixture.cluster.clock.jump(DAY * 2);
    fixture.cluster.brokers[0].restart();
    await_holders(&fixture, "held_data", &["abandoned", "recent"]);

    make_nearly_low(&mut fixture.cluster.brokers[0]);
    await_log_start(&fixture, "abandoned", 1);
    await_holders(&fixture, "loss", &["abandoned"]);
    fixture.publish("abandoned", &[("key", "accepted")]);
    await_refusal(&fixture, "recent");
    assert_eq!(log_start(&fixture, "recent"), Some(0));
}

#[test]
fn running_group_gives_way_in_a_topic_that_it_has_left() {
    let mut fixture = Fixture::standalone();
    for topic in ["left", "read"] {
        fixture.create_topic(topic, 1, json!({}));
        fixture.publish(topic, &[("key", "0")]);
        commit(&fixture, "g", topic, 0);
    }
    fixture.cluster.clock.jump(DAY * 4);
    let join = json!({ "topics": ["read"], "session_timeout_ms": 1_800_000 });
    fixture.post("/v1/groups/g/members:join", join);
    make_nearly_low(&mut fixture.cluster.brokers[0]);
    await_log_start(&fixture, "left", 1);
    await_refusal(&fixture, "read");
    assert_eq!(log_start(&fixture, "read"), Some(0));
}

#[test]
fn dead_letter_stays_until_it_is_redriven_skipped_or_discarded() {
    let fixture = Fixture::standalone();
    let group = Group::create(&fixture, "g", 1, "key");
    let dead_letters = "g.g.dlq";
    for number in 0..3 {
        group.fail(number..number + 1);
        group.wait_listed(number + 1);
        configure(
            &fixture,
            "/v1/topics/g.g.dlq",
            json!({ "retention.ms": "1000" }),
        );
        fixture.cluster.clock.advance(Duration::from_secs(4));
    }
    let statuses = || Vec::from_iter(group.list("").iter().map(|listed| listed["status"].clone()));
    assert_eq!(statuses(), ["waiting"; 3]);

    fixture.post(
        &group.path("keys:skip"),
        json!({ "topic": "g", "message_key": "1" }),
    );
    fixture.publish("g", &[("2", "3")]);
    let discard = |dry_run: bool| {
        let request = json!({ "topic": "g", "from_offset": 1, "dry_run": dry_run });
        fixture.post(&group.path("dead-letters:discard"), request)["discarded"].take()
    };
    assert_eq!([discard(true), discard(false), discard(false)], [1, 1, 0]);
    assert_eq!(statuses(), ["waiting", "skipped", "discarded"]);
    let resumed = group.lease(1);
    assert_eq!(numbers(&resumed), [3]);
    fixture.ack("g", &resumed);
    assert_eq!(group.redrive(json!({ "from_offset": 1 })), [0, 2, 0]);
    assert_eq!(log_start(&fixture, dead_letters), Some(0));

    assert_eq!(group.redrive(json!({ "to_offset": 1 }))[0], 1);
    assert_eq!(numbers(&group.lease(1)), [0]);
    await_log_start(&fixture, dead_letters, 3);
}

#[test]
fn discard_survives_a_restart_and_ends_the_finding() {
    let mut fixture = Fixture::standalone();
    Group::create(&fixture, "g", 2, "none").fail(0..10);
    await_holders(&fixture, "dead_letters", &["g"]);
    let discarded = fixture.post("/v1/groups/g/dead-letters:discard", json!({ "topic": "g" }));
    assert_eq!(
        (&discarded["discarded"], &discarded["next_page_token"]),
        (&json!(10), &Value::Null)
    );
    fixture.cluster.brokers[0].restart();

    let group = Group::open(&fixture, "g");
    assert!(
        group
            .wait_listed(10)
            .iter()
            .all(|listed| listed["status"] == "discarded")
    );
    assert_eq!(group.preview(json!({})), [10, 0, 0]);
    assert_eq!(group.redrive(json!({})), [0, 10, 0]);
    await_holders(&fixture, "dead_letters", &[]);
    let reset = json!({ "topic": "g", "to": "earliest", "dry_run": true });
    let preview = fixture.post("/v1/groups/g/offsets:reset", reset);
    assert!(
        preview["consequences"].to_string().contains("skipped"),
        "{preview}"
    );
}

#[test]
fn former_dead_letter_topic_keeps_its_dead_letters_until_their_group_is_deleted() {
    let fixture = Fixture::standalone();
    fixture.create_topic("former", 1, expiring(true));
    fixture.create_topic("control", 1, expiring(true));
    let group = Group::create(&fixture, "g", 1, "none");
    let settings = "/v1/groups/g/settings";
    configure(
        &fixture,
        settings,
        json!({ "corelog.dead_letter.topic": "former" }),
    );
    publish_expired(&fixture, "former", "no dead letter");
    group.fail(0..1);
    group.wait_listed(1);
    configure(
        &fixture,
        settings,
        json!({ "corelog.dead_letter.topic": null }),
    );
    for offset in [1, 2] {
        fixture.publish("control", &[("key", "")]);
        await_log_start(&fixture, "control", offset);
    }
    assert_eq!(log_start(&fixture, "former"), Some(1));
    await_holders(&fixture, "dead_letters", &["g"]);
    let listed = fixture.get("/v1/groups/g/dead-letters?topic=g");
    assert_eq!(listed["other_dead_letter_topics"], json!(["former"]));
    let group_preview = fixture.get("/v1/groups/g/deletion-preview");
    let topic_preview = fixture.post("/v1/topics/former/messages:preview-deletion", json!({}));
    for preview in [group_preview, topic_preview] {
        assert!(
            preview["warning"].to_string().contains("1 dead letter"),
            "{preview}"
        );
    }

    let clock = fixture.cluster.clock;
    clock.advance_until("the group is deleted", || {
        fixture.request("DELETE", "/v1/groups/g", &Value::Null).0 < 300
    });
    await_log_start(&fixture, "former", 2);
}

#[test]
fn preview_says_when_a_change_ends_the_wait() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    let waits = || {
        let described = fixture.get("/v1/topics/t/settings");
        let mut settings = described["settings"].as_array().unwrap().iter();
        settings
            .find(|setting| setting["name"] == "corelog.retention.wait")
            .unwrap()["value"]
            == "true"
    };
    for (settings, ends_wait) in [
        (json!({ "retention.ms": "3600000" }), true),
        (json!({ "retention.ms": "604800000" }), false),
        (json!({ "corelog.retention.wait": "false" }), true),
        (json!({ "retention.ms": "-1" }), false),
        (expiring(true), false),
        (json!({ "retention.bytes": "1000000" }), false),
    ] {
        let preview = fixture.post(
            "/v1/topics/t/messages:preview-deletion",
            json!({ "settings": settings }),
        );
        assert_eq!(preview["ends_wait"], ends_wait, "{settings}");
    }
    assert!(waits());
    configure(
        &fixture,
        "/v1/topics/t",
        json!({ "retention.ms": "3600000" }),
    );
    assert!(!waits());
    configure(&fixture, "/v1/topics/t", json!({ "retention.ms": null }));
    assert!(waits());
}
