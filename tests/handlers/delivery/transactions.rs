//! Share groups on a topic with transactions and compaction.

use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_steps::delivery::dead_letters::Group;
use corelog_steps::delivery::kafka::Member;
use corelog_steps::delivery::payloads;
use corelog_steps::delivery::transactions::{create_sparse_topic, transact};
use corelog_steps::message;
use corelog_wire::*;
use serde_json::json;

use super::Fixture;

#[test]
fn workers_receive_only_the_records_of_their_isolation_level() {
    let fixture = Fixture::standalone();
    create_sparse_topic(&fixture, "prices");
    let unordered = json!({ "settings": { "corelog.order": "none" } });
    fixture.call("PATCH", "/v1/topics/prices", &unordered);
    let settings = json!({ "settings": { "share.isolation.level": "read_uncommitted" } });
    fixture.call("PATCH", "/v1/groups/uncommitted/settings", &settings);
    for (group, expected) in [
        ("default", &["b1", "a2", "d1"][..]),
        ("uncommitted", &["b1", "a2", "aborted", "d1"]),
    ] {
        let messages = fixture.lease(group, "prices", expected.len());
        assert_eq!(payloads(&messages), expected);
        fixture.ack(group, &messages);
        wait::for_state(
            || {
                (
                    fixture.poll(group, "prices", 1),
                    fixture.get(&format!("/v1/groups/{group}")),
                )
            },
            |(leased, group)| leased.is_empty() && group["partitions"][0]["committed_offset"] == 12,
        );
    }
}

#[test]
fn change_to_read_committed_drops_the_aborted_retries_and_redrives() {
    for (order, class) in [
        ("none", "transient"),
        ("none", "permanent"),
        ("key", "transient"),
        ("key", "permanent"),
    ] {
        let fixture = Fixture::standalone();
        let group = Group::create(&fixture, "t", 1, order);
        let set_isolation = |level: &str| {
            let settings = json!({ "settings": { "share.isolation.level": level } });
            fixture.call("PATCH", "/v1/groups/t/settings", &settings);
        };
        set_isolation("read_uncommitted");
        transact(&fixture, "t", &[("a", "aborted")], false);
        transact(&fixture, "t", &[("b", "committed")], true);
        let leased = group.lease(2);
        fixture.publish("t", &[("a", "later")]);
        fixture.nack("t", &leased, class, "failed");
        if class == "permanent" {
            group.wait_listed(2);
        }
        set_isolation("read_committed");
        if class == "permanent" {
            group.redrive(json!({}));
        }
        let leased = group.lease(2);
        let mut received = payloads(&leased);
        received.sort_unstable();
        assert_eq!(received, ["committed", "later"], "{order}, {class}");
        fixture.ack("t", &leased);
        wait::for_state(
            || (fixture.poll("t", "t", 1), fixture.get("/v1/groups/t")),
            |(leased, group)| {
                assert!(leased.is_empty(), "{leased:?}");
                group["lag_records"] == 0
            },
        );
    }
}

#[test]
fn http_fetches_skip_aborted_records_by_default() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    transact(&fixture, "t", &[("a", "aborted")], false);
    transact(&fixture, "t", &[("a", "committed")], true);
    let read = |body| fixture.post("/v1/topics/t/messages:read", body)["messages"].take();
    let first = json!([{ "partition": 0, "offset": 0 }]);
    let messages = wait::for_value("the transaction is stable", || {
        let messages = read(json!({ "positions": first }));
        messages.as_array().filter(|all| !all.is_empty()).cloned()
    });
    assert_eq!(payloads(&messages), ["committed"]);
    let fetched = fixture.fetch("g", json!({ "topic": "t", "from": "earliest" }));
    assert_eq!(payloads(&fetched), ["committed"]);
    let all = read(json!({ "positions": first, "isolation": "read_uncommitted" }));
    assert_eq!(all[0]["payload"], "aborted");
}

#[test]
fn new_kafka_share_group_gets_the_waiting_committed_records() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    transact(&fixture, "t", &[("a", "aborted")], false);
    transact(&fixture, "t", &[("a", "committed")], true);
    let connection = Connection::open(&fixture.cluster.addresses()[0]).unwrap();
    let mut member = Member::new(connection, "t");
    // A heartbeat subscribes without a start position.
    member.join();
    wait::until("the group has subscribed", || member.position().is_some());
    assert_eq!(member.acquire(1), [(2, 1)]);
}

#[test]
fn group_with_only_markers_and_aborted_records_left_has_no_lag() {
    let fixture = Fixture::standalone();
    fixture.create_topic("ledger", 1, json!({}));
    transact(&fixture, "ledger", &[("a", "a1")], true);
    transact(
        &fixture,
        "ledger",
        &[("b", "aborted"), ("c", "aborted")],
        false,
    );
    let settings = json!({ "settings": { "share.isolation.level": "read_uncommitted" } });
    fixture.call("PATCH", "/v1/groups/uncommitted/settings", &settings);
    let offsets = json!({ "offsets": [{ "topic": "ledger", "partition": 0, "offset": 1 }] });
    fixture.post("/v1/groups/consumer/offsets:commit", offsets);
    let mut kafka = Connection::open(&fixture.cluster.addresses()[0]).unwrap();
    for group in ["committed", "uncommitted"] {
        let partition = message!(AlterShareOffsetsPartition { start_offset: 1 });
        let topic = message!(AlterShareOffsetsTopic {
            topic_name: "ledger",
            partitions: [partition]
        });
        let request = message!(AlterShareGroupOffsetsRequest {
            group_id: group,
            topics: [topic]
        });
        wait::until("the group has a position", || {
            let response = kafka.request(&request, 0).unwrap();
            response.error_code.is_none()
                && response.responses[0].partitions[0].error_code.is_none()
        });
    }
    // The group that receives aborted records lags by those two and their marker.
    for (group, lag) in [("uncommitted", 3), ("committed", 0), ("consumer", 0)] {
        wait::for_state(
            || fixture.get(&format!("/v1/groups/{group}")),
            |found| found["partitions"][0]["high_watermark"] == 5 && found["lag_records"] == lag,
        );
        let series = format!(
            "corelog_group_lag_records{{tenant=\"default\",group=\"{group}\",topic=\"ledger\"}} {lag}\n"
        );
        wait::until(&series, || {
            let response = fixture
                .broker()
                .http()
                .unwrap()
                .request("GET", "/metrics", b"");
            String::from_utf8_lossy(&response.unwrap().body).contains(&series)
        });
        let request = message!(DescribeShareGroupOffsetsRequest {
            groups: [message!(DescribeShareOffsetsGroup { group_id: group })]
        });
        let described = kafka.request(&request, 1).unwrap();
        let lags = described.groups[0]
            .topics
            .iter()
            .map(|topic| topic.partitions[0].lag);
        assert!(group == "consumer" || lags.eq([lag]), "{described:?}");
    }
}

#[test]
fn expired_commit_marker_is_not_a_lost_message() {
    let fixture = Fixture::standalone();
    let clock = fixture.cluster.clock;
    let partition = || fixture.get("/v1/topics/t")["partition_states"][0].take();
    let lost = |group: &str| {
        fixture.get(&format!("/v1/groups/{group}"))["partitions"][0]["expired_records"].take()
    };
    fixture.create_topic("t", 1, json!({}));
    transact(&fixture, "t", &[("a", "1"), ("b", "2")], true);
    wait::until("the marker is written", || {
        partition()["high_watermark"] == 3
    });
    for (group, offset) in [("behind", 1), ("done", 2)] {
        let commit = json!({ "topic": "t", "offsets": [{ "partition": 0, "offset": offset }] });
        fixture.post(&format!("/v1/groups/{group}/offsets:commit"), commit);
    }
    let change = json!({ "settings": { "retention.ms": "10000" } });
    fixture.call("PATCH", "/v1/topics/t", &change);
    clock.advance_until("the log is empty", || partition()["log_start_offset"] == 3);
    assert_eq!([lost("behind"), lost("done")], [1, 0]);
    super::attention::wait_for_findings(&fixture, json!([["loss", "behind"]]));
}

#[test]
fn partitions_that_end_in_markers_are_read_only_once_for_the_lag() {
    const PARTITIONS: usize = 300;
    let fixture = Fixture::standalone();
    fixture.create_topic("wide", PARTITIONS, json!({}));
    let message = |index| json!({ "topic": "wide", "partition": index, "payload": "1" });
    let messages = Vec::from_iter((0..PARTITIONS).map(message));
    fixture.post("/v1/transactions/wide", json!({ "messages": messages }));
    let offset = |index| json!({ "topic": "wide", "partition": index, "offset": 1 });
    let offsets = Vec::from_iter((0..PARTITIONS).map(offset));
    fixture.post("/v1/groups/g/offsets:commit", json!({ "offsets": offsets }));
    wait::until("the group has no lag", || {
        let group = fixture.get("/v1/groups/g");
        let has_marker = |index: usize| group["partitions"][index]["high_watermark"] == 2;
        (0..PARTITIONS).all(has_marker) && group["lag_records"] == 0
    });

    let reads = || -> u64 {
        let mut http = fixture.broker().http().unwrap();
        let response = http.request("GET", "/metrics", b"").unwrap();
        let metrics = String::from_utf8_lossy(&response.body);
        let series = metrics.lines().filter(|line| {
            line.starts_with("corelog_cache_hits_total")
                || line.starts_with("corelog_disk_reads_total")
        });
        let values = series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
        values.sum()
    };
    let before = reads();
    assert!(before >= PARTITIONS as u64);
    wait::until("the group still has no lag", || {
        fixture.get("/v1/groups/g")["lag_records"] == 0
    });
    assert_eq!(reads(), before);
}
