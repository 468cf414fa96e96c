//! From when a consumer group holds a topic, and when its offsets expire.

use std::time::Duration;

use corelog_client::core::{ConsumerSettings, GroupProtocol, GroupSettings, StartAt};
use corelog_client::transport::Consumer;
use corelog_harness::wait;
use corelog_steps::delivery::payloads;
use corelog_steps::group_growth::Member;
use corelog_steps::native_client::block_on;
use corelog_steps::partitions::{self, connect};
use corelog_wire::{OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use serde_json::{Value, json};

use super::{
    DAY, Fixture, await_holders, await_log_start, commit, configure, log_start, restart_after,
    visit,
};

fn grow(fixture: &Fixture, topic: &str, partitions: usize) {
    let path = format!("/v1/topics/{topic}");
    fixture.call("PATCH", &path, &json!({ "partitions": partitions }));
    wait::until("the added partition has a leader", || {
        fixture.get(&path)["partition_states"][partitions - 1]["high_watermark"].is_u64()
    });
}

fn publish_to(fixture: &Fixture, partition: u32, payload: &str) {
    fixture.publish_json("t", json!([{ "partition": partition, "payload": payload }]));
}

fn committed(fixture: &Fixture, group: &str, topic: &str, partition: i32) -> i64 {
    wait::for_value("the coordinator responds", || {
        fixture
            .broker()
            .kafka()
            .ok()?
            .committed(group, topic, partition)
            .ok()
    })
}

#[track_caller]
fn await_deletion(fixture: &Fixture, group: &str) {
    let path = format!("/v1/groups/{group}");
    let is_deleted = || fixture.request("GET", &path, &Value::Null).0 == 404;
    fixture
        .cluster
        .clock
        .advance_until("the group expires", is_deleted);
}

/// Reads one message as a Kafka consumer, commits and leaves.
fn read_one(fixture: &Fixture, group: &str, protocol: GroupProtocol, start: StartAt) -> Vec<u8> {
    block_on(async {
        let client = connect(&fixture.cluster.addresses().join(",")).await;
        let mut consumer = Consumer::new(client, ConsumerSettings::default());
        let settings = GroupSettings {
            protocol,
            ..GroupSettings::new(group, &["t"])
        };
        consumer.join(settings, start);
        let batch = consumer.next(wait::TIMEOUT.as_millis() as u64).await;
        let value = batch.unwrap().expect("no message arrived").records[0]
            .value
            .clone();
        consumer.commit().await.unwrap();
        consumer.leave().await.unwrap();
        value.unwrap().to_vec()
    })
}

#[test]
fn stopped_groups_of_every_kind_read_an_added_partition_from_its_start() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    let latest = json!({ "share.auto.offset.reset": "latest" });
    configure(&fixture, "/v1/groups/workers/settings", latest);
    publish_to(&fixture, 0, "first");
    assert!(fixture.poll("workers", "t", 1).is_empty());
    let kafka_groups = [
        ("classic", GroupProtocol::Classic),
        ("consumer", GroupProtocol::Consumer),
    ];
    for (group, protocol) in kafka_groups {
        assert_eq!(
            read_one(&fixture, group, protocol, StartAt::Earliest),
            b"first"
        );
    }
    commit(&fixture, "g", "t", 1);
    commit(&fixture, "reader", "t", 1);

    grow(&fixture, "t", 2);
    publish_to(&fixture, 1, "added");
    commit(&fixture, "new", "t", 1);
    restart_after(&mut fixture, Duration::ZERO);

    for (group, protocol) in kafka_groups {
        assert_eq!(
            read_one(&fixture, group, protocol, StartAt::Latest),
            b"added"
        );
    }
    assert_eq!(payloads(&Member::join(&fixture).fetch("latest")), ["added"]);
    let fetch = json!({ "topic": "t", "from": "latest" });
    assert_eq!(payloads(&fixture.fetch("reader", fetch)), ["added"]);
    assert_eq!(payloads(&fixture.lease("workers", "t", 1)), ["added"]);
    // This group came after the partition, so its consumers choose where they start.
    assert_eq!(committed(&fixture, "new", "t", 1), -1);
}

#[test]
fn running_group_without_a_commit_reads_an_added_partition_from_its_start() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 1, json!({}));
    let mut member = Member::join(&fixture);
    grow(&fixture, "t", 2);
    publish_to(&fixture, 1, "added");
    member.wait_for_both_partitions();
    assert_eq!(payloads(&member.fetch("latest")), ["added"]);
}

#[test]
fn stopped_group_without_a_commit_reads_an_added_partition_from_its_start() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    visit(&fixture, "g", &["t"]);
    grow(&fixture, "t", 2);
    publish_to(&fixture, 1, "added");
    restart_after(&mut fixture, Duration::ZERO);
    let clock = fixture.cluster.clock;
    for _ in 0..2 {
        clock.jump(Duration::from_mins(61));
        clock.advance(Duration::from_secs(2));
    }
    assert_eq!(payloads(&Member::join(&fixture).fetch("latest")), ["added"]);
}

#[test]
fn client_that_commits_only_what_it_has_read_keeps_its_start_in_a_quiet_partition() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 2, json!({}));
    publish_to(&fixture, 1, "history");
    let member = Member::join(&fixture);
    assert!(member.fetch("latest").is_empty());
    wait::until("the start is stored", || {
        partitions::commit(&fixture, "g", member.fence(), 0, 0);
        committed(&fixture, "g", "t", 1) == 1
    });
    fixture.post(
        "/v1/groups/g/members:leave",
        json!({ "member_id": member.joined["member_id"] }),
    );
    publish_to(&fixture, 1, "while stopped");
    assert_eq!(
        payloads(&Member::join(&fixture).fetch("latest")),
        ["while stopped"]
    );
}

#[test]
fn group_without_a_commit_holds_each_message_for_three_days() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.create_topic(
        "tiered",
        1,
        json!({ "remote.storage.enable": "true", "segment.ms": "100" }),
    );
    fixture.create_topic("control", 1, json!({}));
    for day in [0, 1] {
        visit(&fixture, "g", &["t", "tiered"]);
        for topic in ["t", "tiered", "control"] {
            fixture.publish(topic, &[("key", "")]);
        }
        fixture
            .cluster
            .clock
            .advance_until("the segment is uploaded", || {
                fixture.get("/v1/topics/tiered")["partition_states"][0]["remote"]["end_offset"]
                    == day + 1
            });
        restart_after(&mut fixture, DAY * 2);
        await_log_start(&fixture, "control", day + 1);
        for topic in ["t", "tiered"] {
            await_log_start(&fixture, topic, day);
        }
        assert_eq!(fixture.get("/v1/groups/g")["lag_records"], 2);
    }
    await_holders(&fixture, "held_data", &[]);

    restart_after(&mut fixture, DAY * 2);
    await_log_start(&fixture, "t", 2);
    await_deletion(&fixture, "g");
}

#[test]
fn offsets_outlast_their_week_only_while_they_hold_unread_messages() {
    let mut fixture = Fixture::standalone();
    for topic in ["t", "uncommitted", "quiet", "control"] {
        fixture.create_topic(topic, 1, json!({}));
        fixture.publish(topic, &[("key", "0")]);
    }
    fixture.create_topic(
        "limited",
        1,
        json!({ "retention.ms": "2592000000", "corelog.retention.wait": "false" }),
    );
    fixture.publish("limited", &[("key", "0")]);
    commit(&fixture, "behind", "t", 0);
    commit(&fixture, "finished", "t", 1);
    commit(&fixture, "unheld", "limited", 0);
    visit(&fixture, "partly", &["quiet", "uncommitted"]);
    commit(&fixture, "partly", "quiet", 1);

    restart_after(&mut fixture, DAY * 30);
    await_deletion(&fixture, "finished");
    await_deletion(&fixture, "unheld");
    await_log_start(&fixture, "control", 1);
    await_holders(&fixture, "held_data", &["behind", "partly"]);
    assert_eq!(log_start(&fixture, "uncommitted"), Some(0));
    assert_eq!(
        payloads(&fixture.fetch("behind", json!({ "topic": "t" }))),
        ["0"]
    );
}

#[test]
fn offsets_of_a_topic_that_running_members_have_left_expire() {
    let mut fixture = Fixture::standalone();
    for topic in ["left", "late", "read"] {
        fixture.create_topic(topic, 1, json!({}));
        fixture.publish(topic, &[("key", "0")]);
        commit(&fixture, "g", topic, 0);
    }
    restart_after(&mut fixture, DAY * 8);
    let join = |topics: &[&str], member: &Value| {
        let body =
            json!({ "topics": topics, "member_id": member, "session_timeout_ms": 1_800_000 });
        fixture.post("/v1/groups/g/members:join", body)["member_id"].take()
    };
    let member = join(&["read"], &Value::Null);
    let clock = fixture.cluster.clock;
    clock.advance(Duration::from_secs(3));
    clock.jump(Duration::from_mins(5));
    join(&["read", "late"], &member);
    clock.jump(Duration::from_mins(6));

    await_log_start(&fixture, "left", 1);
    let offsets = ["left", "late", "read"].map(|topic| committed(&fixture, "g", topic, 0));
    assert_eq!(offsets, [-1, 0, 0]);
    await_holders(&fixture, "held_data", &["g", "g"]);
}

#[test]
fn deleting_the_offsets_of_a_topic_releases_it() {
    let mut fixture = Fixture::standalone();
    for topic in ["t", "kept"] {
        fixture.create_topic(topic, 1, json!({}));
        fixture.publish(topic, &[("key", "0")]);
        commit(&fixture, "g", topic, 0);
    }
    visit(&fixture, "g", &["t", "kept"]);
    let request = OffsetDeleteRequest {
        group_id: "g".into(),
        topics: vec![OffsetDeleteRequestTopic {
            name: "t".into(),
            partitions: vec![OffsetDeleteRequestPartition::default()],
        }],
    };
    let response = fixture
        .broker()
        .kafka()
        .unwrap()
        .request(&request, 0)
        .unwrap();
    assert!(response.error_code.is_none(), "{response:?}");
    restart_after(&mut fixture, DAY * 2);
    await_log_start(&fixture, "t", 1);
    await_holders(&fixture, "held_data", &["g"]);
}
