//! Which of the offsets that the topic has deleted count as lost messages.

use corelog_harness::wait;
use corelog_steps::delivery::payloads;
use corelog_steps::delivery::removal::has_record;
use corelog_steps::delivery::transactions::transact;
use serde_json::{Value, json};

use super::Fixture;
use super::attention::wait_for_findings;

fn partition(fixture: &Fixture) -> Value {
    fixture.get("/v1/topics/t")["partition_states"][0].take()
}

fn describe(fixture: &Fixture, group: &str) -> Value {
    fixture.get(&format!("/v1/groups/{group}"))["partitions"][0].take()
}

fn configure(fixture: &Fixture, settings: Value) {
    fixture.call("PATCH", "/v1/topics/t", &json!({ "settings": settings }));
}

fn set_paused(fixture: &Fixture, group: &str, is_paused: bool) {
    let change = json!({ "settings": { "corelog.paused": is_paused.to_string() } });
    fixture.call("PATCH", &format!("/v1/groups/{group}/settings"), &change);
}

/// Creates the consumer group `consumer-{offset}` and the paused share group `share-{offset}` at this offset.
fn stop_groups_at(fixture: &Fixture, offset: u64) {
    set_paused(fixture, &format!("share-{offset}"), true);
    for (kind, share) in [("consumer", false), ("share", true)] {
        let reset = json!({ "topic": "t", "to": { "offset": offset }, "share": share });
        fixture.post(&format!("/v1/groups/{kind}-{offset}/offsets:reset"), reset);
    }
}

fn wait_for_end(fixture: &Fixture, end: u64) {
    wait::until("the markers are written", || {
        partition(fixture)["high_watermark"] == end
    });
}

/// Lets retention delete the whole log, which ends at `end`.
fn expire(fixture: &Fixture, end: u64) {
    configure(fixture, json!({ "retention.ms": "10000" }));
    fixture.cluster.clock.advance_until("the log is empty", || {
        partition(fixture)["log_start_offset"] == end
    });
    configure(fixture, json!({ "retention.ms": "-1" }));
}

/// Checks the losses of the groups of [`stop_groups_at`], once the share group has noticed the deletion below `end`.
#[track_caller]
fn assert_lost(fixture: &Fixture, offset: u64, end: u64, lost: u64) {
    let share = format!("share-{offset}");
    fixture.cluster.clock.advance_until(&share, || {
        describe(fixture, &share)["committed_offset"] == end
    });
    for group in [share, format!("consumer-{offset}")] {
        assert_eq!(
            describe(fixture, &group)["expired_records"],
            lost,
            "{group}"
        );
        let series = format!(
            "corelog_group_expired_records{{tenant=\"default\",group=\"{group}\",topic=\"t\"}} {lost}\n"
        );
        wait::until(&series, || {
            let mut http = fixture.broker().http().unwrap();
            let response = http.request("GET", "/metrics", b"").unwrap();
            String::from_utf8_lossy(&response.body).contains(&series)
        });
    }
}

/// Messages at the offsets 0 and 5, and only markers and aborted records at the others up to 9.
fn publish_transactions(fixture: &Fixture) {
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    transact(fixture, "t", &[("a", "first")], true);
    transact(fixture, "t", &[("a", "aborted"), ("b", "aborted")], false);
    transact(fixture, "t", &[("a", "second")], true);
    transact(fixture, "t", &[("a", "aborted")], false);
    wait_for_end(fixture, 9);
}

#[test]
fn expired_markers_and_aborted_records_are_neither_a_loss_nor_a_gap() {
    let fixture = Fixture::standalone();
    publish_transactions(&fixture);
    for offset in [0, 1, 6] {
        stop_groups_at(&fixture, offset);
    }
    expire(&fixture, 9);
    // The producer's next transaction replaces its last marker.
    transact(&fixture, "t", &[("a", "third")], true);
    for (offset, lost) in [(0, 2), (1, 1), (6, 0)] {
        assert_lost(&fixture, offset, 9, lost);
    }

    for group in ["share-0", "share-1", "share-6"] {
        set_paused(&fixture, group, false);
    }
    let leased = fixture.lease("share-6", "t", 1);
    assert_eq!(payloads(&leased), ["third"]);
    fixture.ack("share-6", &leased);
    assert!(fixture.poll("share-1", "t", 1).is_empty());
    assert_eq!(describe(&fixture, "share-1")["share"]["stall"], "gap");
    let losses = ["consumer-0", "consumer-1", "share-0", "share-1"].map(|group| ["loss", group]);
    wait_for_findings(&fixture, json!(losses));
}

#[test]
fn purge_counts_only_messages_as_lost() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 1, json!({}));
    for payload in ["first", "second"] {
        let messages = json!([{ "topic": "t", "payload": payload }]);
        fixture.post("/v1/transactions/teller", json!({ "messages": messages }));
    }
    wait_for_end(&fixture, 4);
    stop_groups_at(&fixture, 1);
    let deletion = json!({ "offsets": [{ "partition": 0, "offset": 4 }] });
    fixture.post("/v1/topics/t/messages:delete", deletion);
    for group in ["consumer-1", "share-1"] {
        wait::until(group, || describe(&fixture, group)["expired_records"] == 1);
    }
}

#[test]
fn compacted_records_are_not_lost_when_retention_passes_them() {
    let fixture = Fixture::standalone();
    let settings = json!({ "cleanup.policy": "compact,delete", "retention.ms": "-1" });
    fixture.create_topic("t", 1, settings);
    fixture.publish("t", &[("a", "1"), ("b", "1"), ("a", "2"), ("a", "3")]);
    stop_groups_at(&fixture, 0);
    stop_groups_at(&fixture, 2);
    // This group has read the messages before they are compacted.
    fixture.ack("reader", &fixture.lease("reader", "t", 1));
    set_paused(&fixture, "reader", true);
    configure(&fixture, json!({ "max.compaction.lag.ms": "500" }));
    let clock = fixture.cluster.clock;
    clock.advance_until("the log is compacted", || !has_record(&fixture, 2));
    expire(&fixture, 4);
    assert_lost(&fixture, 0, 4, 2);
    assert_lost(&fixture, 2, 4, 1);
    clock.advance_until("the reader has noticed", || {
        describe(&fixture, "reader")["committed_offset"] == 4
    });
    assert_eq!(describe(&fixture, "reader")["expired_records"], 2);
}

#[test]
fn old_backlog_of_a_compacted_topic_is_not_about_to_expire() {
    let fixture = Fixture::standalone();
    for (topic, policy) in [("kept", "compact"), ("deleted", "compact,delete")] {
        let settings = json!({ "cleanup.policy": policy, "retention.ms": "3600000" });
        fixture.create_topic(topic, 1, settings);
        let old = json!([{ "message_key": "a", "payload": "1", "created_at_ms": 1_000 }]);
        fixture.publish_json(topic, old);
        let reset = json!({ "topic": topic, "to": "earliest", "share": true });
        fixture.post(&format!("/v1/groups/{topic}/offsets:reset"), reset);
    }
    wait::for_state(
        || fixture.get("/v1/attention")["findings"].take(),
        |findings| {
            let findings = findings.as_array().unwrap().iter();
            let expiring = findings.filter(|finding| finding["kind"] == "expiry");
            expiring.map(|finding| &finding["group"]).eq(["deleted"])
        },
    );
}
