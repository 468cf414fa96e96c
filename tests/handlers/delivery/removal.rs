//! Messages that retention, DeleteRecords or compaction removes before a share group has finished them.

use std::time::Duration;

use corelog_harness::wait;
use corelog_steps::delivery::payloads;
use corelog_steps::delivery::removal::{compacted, has_record};
use serde_json::{Value, json};

use super::Fixture;
use super::attention::wait_for_findings;

#[test]
fn tombstone_behind_a_pause_is_delivered_after_the_redrive() {
    let fixture = Fixture::standalone();
    let clock = fixture.cluster.clock;
    fixture.create_topic("t", 1, compacted("partition"));
    fixture.publish("t", &[("alice", "paris")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "");
    fixture.publish_json("t", json!([{ "message_key": "alice", "payload": null }]));
    fixture.publish("t", &[("bob", "rome")]);
    // The topic keeps the tombstone until the group has a copy.
    clock.advance_until("the tombstone is removed", || !has_record(&fixture, 1));

    fixture.post("/v1/groups/g/redrives", json!({ "topic": "t" }));
    for expected in [json!("paris"), Value::Null, json!("rome")] {
        let leased = fixture.lease("g", "t", 1);
        assert_eq!(leased[0]["payload"], expected);
        fixture.ack("g", &leased);
    }
}

#[test]
fn preview_counts_the_messages_that_groups_have_not_processed() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 1, json!({}));
    let old = json!({ "payload": "old", "created_at_ms": 1_000 });
    let new = json!({ "payload": "new" });
    fixture.publish_json("t", json!([old, old, old, new]));
    let leased = fixture.lease("workers", "t", 4);
    fixture.ack("workers", &leased[..2]);
    for (group, offset) in [("behind", 1), ("done", 4)] {
        let commit = json!({ "topic": "t", "offsets": [{ "partition": 0, "offset": offset }] });
        fixture.post(&format!("/v1/groups/{group}/offsets:commit"), commit);
    }
    let change = |name: &str, value: &str| json!({ "settings": { name: value } });
    let below = |offset: u64| json!({ "offsets": [{ "partition": 0, "offset": offset }] });
    let both = [("behind", 3), ("workers", 2)];
    for (body, messages, groups) in [
        (json!({}), 4, &both[..]),
        (change("cleanup.policy", "compact"), 4, &both),
        (change("retention.bytes", "0"), 4, &both),
        (
            change("retention.ms", "3600000"),
            3,
            &[("behind", 2), ("workers", 1)],
        ),
        (below(2), 2, &[("behind", 1)]),
        (below(1), 1, &[]),
        (change("retention.ms", "-1"), 0, &[]),
        (change("retention.bytes", "1000000"), 0, &[]),
        (change("compression.type", "zstd"), 0, &[]),
    ] {
        let preview = fixture.post("/v1/topics/t/messages:preview-deletion", body.clone());
        let groups = groups
            .iter()
            .map(|(group, count)| json!({ "group": group, "messages": count }));
        assert_eq!(preview["messages"], messages, "{body}: {preview}");
        assert_eq!(preview["groups"], Value::from_iter(groups), "{body}");
        assert_eq!(preview["has_unknown_groups"], false, "{body}");
        assert_eq!(preview["warning"].is_null(), messages == 0, "{body}");
        assert_eq!(
            preview["warning"].to_string().contains("whole segments"),
            messages > 0 && body.to_string().contains("retention"),
            "{body}"
        );
    }
    assert_eq!(
        fixture.get("/v1/topics/t")["settings"].get("retention.ms"),
        None
    );
    for (group, to, skipped) in [
        ("behind", json!("latest"), 3),
        ("behind", json!({ "offset": 2 }), 1),
        ("done", json!("earliest"), 0),
        ("workers", json!("latest"), 2),
        ("workers", json!("earliest"), 0),
        ("new", json!("latest"), 0),
    ] {
        let body = json!({ "topic": "t", "to": to, "dry_run": true });
        let reset = fixture.post(&format!("/v1/groups/{group}/offsets:reset"), body);
        assert_eq!(reset["skipped_messages"], skipped, "{group} to {to}");
    }
}

#[test]
fn preview_uses_append_times_and_counts_retries_that_outlive_the_log() {
    let fixture = Fixture::standalone();
    let clock = fixture.cluster.clock;
    let preview = |body| fixture.post("/v1/topics/t/messages:preview-deletion", body);
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let created_at_ms = clock.now_ms() + 1_800_000;
    let message = json!({ "message_key": "a", "payload": "", "created_at_ms": created_at_ms });
    fixture.publish_json("t", json!([message, message]));
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "");
    wait::until("the second message is in its lane", || {
        fixture.get("/v1/groups/g")["partitions"][0]["share"]["lane_bytes"].as_u64() > Some(0)
    });
    clock.jump(Duration::from_secs(20));
    let change = json!({ "settings": { "retention.ms": "10000" } });
    assert_eq!(preview(change.clone())["messages"], 2);

    fixture.call("PATCH", "/v1/topics/t", &change);
    clock.advance_until("the log is empty", || {
        fixture.get("/v1/topics/t")["partition_states"][0]["log_start_offset"] == 2
    });
    let deletion = preview(json!({}));
    assert_eq!(deletion["groups"][0]["group"], "g", "{deletion}");
    assert!(deletion["warning"].is_string(), "{deletion}");
}

#[test]
fn deletion_purges_the_buffers_and_the_lanes_of_a_group() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let messages = [("a", "dead"), ("a", "in lane"), ("b", "buffered")];
    fixture.publish("t", &messages);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "");
    wait::until("the message is in its lane", || {
        fixture.get("/v1/groups/g")["partitions"][0]["share"]["lane_bytes"].as_u64() > Some(0)
    });
    assert_eq!(fixture.get("/v1/groups/g")["ready_records"], 1);
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": 3 }] });
    fixture.post("/v1/topics/t/messages:delete", offsets);
    fixture.post(
        "/v1/groups/g/keys:skip",
        json!({ "topic": "t", "message_key": "a" }),
    );
    fixture.publish("t", &[("a", "new"), ("b", "new")]);
    assert_eq!(payloads(&fixture.lease("g", "t", 2)), ["new", "new"]);
}

#[test]
fn ordered_group_that_retention_overtakes_waits_for_a_skip() {
    let fixture = Fixture::standalone();
    let configure =
        |settings| fixture.call("PATCH", "/v1/topics/t", &json!({ "settings": settings }));
    fixture.create_topic(
        "t",
        1,
        json!({ "corelog.order": "key", "segment.ms": "100" }),
    );
    // At this limit, the group reads nothing.
    configure(json!({ "corelog.dead_letter.max.per.minute": "1" }));
    fixture.publish("t", &[("dead", "dead")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "");
    fixture.publish("t", &[("a", "old"), ("b", "old")]);
    configure(json!({ "retention.bytes": "0" }));
    wait::until("the group reports the gap", || {
        fixture.get("/v1/groups/g")["partitions"][0]["share"]["stall"] == "gap"
    });
    configure(json!({ "retention.bytes": "-1", "corelog.dead_letter.max.per.minute": "-1" }));
    fixture.publish("t", &[("a", "new")]);
    assert!(fixture.poll("g", "t", 10).is_empty());
    assert_eq!(
        fixture.get("/v1/groups/g/paused-keys?topic=t")["paused"][1]["lost"],
        2
    );
    wait_for_findings(&fixture, json!([["loss", "g"], ["paused_keys", "g"]]));
    let findings = fixture.get("/v1/attention").to_string();
    for text in ["has lost 2 messages", "stopped at 1 gap", "1 paused key "] {
        assert!(findings.contains(text), "{findings}");
    }
    fixture.post(
        "/v1/groups/g/keys:skip",
        json!({ "topic": "t", "partition": 0 }),
    );
    wait_for_findings(&fixture, json!([["paused_keys", "g"]]));
    assert_eq!(payloads(&fixture.lease("g", "t", 1)), ["new"]);
}
