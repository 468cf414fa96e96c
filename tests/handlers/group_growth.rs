//! When a consumer group gets an added partition, and where it starts to read it (`docs/partitions.md`).

use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_harness::wait;
use corelog_steps::delivery::payloads;
use corelog_steps::delivery::transactions::transact;
use corelog_steps::group_growth::{
    Member, ordered_topic, start_after_history, withheld, withhold_behind_transactions,
};
use corelog_steps::native_client::block_on;
use corelog_steps::partitions::{classic_member, classic_member_with, commit, grow, key_of};
use serde_json::{Value, json};

use crate::delivery::Fixture;

#[test]
fn new_group_at_the_latest_offset_skips_the_history_of_added_partitions() {
    let fixture = Fixture::standalone();
    ordered_topic(&fixture);
    let key = key_of(1, 2);
    fixture.publish("t", &[(&key, "before growth")]);
    grow(&fixture, 2);
    fixture.publish("t", &[(&key, "history")]);
    let bootstrap = fixture.cluster.addresses().join(",");
    block_on(async {
        let mut consumer = classic_member(&bootstrap, "g", StartAt::Latest).await;
        let deadline = std::time::Instant::now() + wait::TIMEOUT;
        let assigned = || {
            let (_, group) = fixture.request("GET", "/v1/groups/g", &Value::Null);
            group["members"][0]["assignment"][0]["partitions"].clone()
        };
        while assigned() != json!([0, 1]) {
            assert!(std::time::Instant::now() < deadline, "{}", assigned());
            assert!(consumer.next(100).await.unwrap().is_none());
        }
        fixture.publish("t", &[(&key, "new")]);
        let batch = consumer.next(wait::TIMEOUT.as_millis() as u64).await;
        let value = batch.unwrap().unwrap().records[0].value.clone();
        assert_eq!(value.as_deref(), Some(&b"new"[..]));
    });
}

#[test]
fn start_at_the_latest_offset_is_stored_with_a_transactional_commit() {
    let fixture = Fixture::standalone();
    let member = start_after_history(&fixture);
    let mut body = member.fence();
    body["group"] = json!("g");
    body["offsets"] = json!([{ "topic": "t", "partition": 0, "offset": 1 }]);
    let result = fixture.post("/v1/transactions/worker", body);
    assert_eq!(result["outcome"], "committed");
    wait::for_state(
        || fixture.get("/v1/groups/g"),
        |group| group["partitions"][1]["committed_offset"] == 1,
    );
}

#[test]
fn reader_without_a_position_passes_a_source_that_has_only_aborted_records() {
    let fixture = Fixture::standalone();
    ordered_topic(&fixture);
    let key = key_of(1, 2);
    transact(&fixture, "t", &[(&key, "aborted")], false);
    grow(&fixture, 2);
    fixture.publish("t", &[(&key, "1")]);
    let mut fetch = json!({ "topic": "t", "from": "earliest", "max_wait_ms": 200 });
    fetch["isolation"] = json!("read_uncommitted");
    assert_eq!(payloads(&fixture.fetch("g", fetch.clone())), ["aborted"]);
    fetch["isolation"] = json!("read_committed");
    wait::until("the reader gets the added partition", || {
        payloads(&fixture.fetch("g", fetch.clone())) == ["1"]
    });
}

#[test]
fn start_at_the_latest_offset_is_stored_with_the_next_commit() {
    let fixture = Fixture::zones();
    // The coordinator may change while the offsets topic of a new cluster gets its replicas, and would miss the start.
    fixture.cluster.wait_fully_replicated();
    let member = start_after_history(&fixture);
    fixture.publish("t", &[(&key_of(1, 2), "new")]);
    assert_eq!(payloads(&member.fetch("latest")), ["new"]);
    wait::until("the start is stored", || {
        commit(&fixture, "g", member.fence(), 0, 1);
        fixture.get("/v1/groups/g")["partitions"][1]["committed_offset"] == 1
    });
}

#[test]
fn group_that_has_read_nothing_gets_a_partition_that_is_added_later() {
    let fixture = Fixture::standalone();
    ordered_topic(&fixture);
    let key = key_of(1, 2);
    fixture.publish("t", &[(&key, "history")]);
    let mut member = Member::join(&fixture);
    assert!(member.fetch("latest").is_empty());
    grow(&fixture, 2);
    fixture.publish("t", &[(&key, "new")]);
    member.wait_for_both_partitions();
    assert_eq!(payloads(&member.fetch("latest")), ["new"]);
}

#[test]
fn offset_request_of_a_monitor_does_not_make_a_group_a_reader_of_the_topic() {
    let fixture = Fixture::standalone();
    ordered_topic(&fixture);
    fixture.create_topic("other", 1, json!({}));
    let joined = fixture.post("/v1/groups/g/members:join", json!({ "topics": ["other"] }));
    let mut monitor = fixture.broker().kafka().unwrap();
    assert_eq!(monitor.committed("g", "t", 0).unwrap(), -1);
    let key = key_of(1, 2);
    fixture.publish("t", &[(&key, "before growth")]);
    grow(&fixture, 2);
    fixture.publish("t", &[(&key, "history")]);

    let rejoin = json!({ "topics": ["t"], "member_id": joined["member_id"] });
    let mut member = Member {
        fixture: &fixture,
        joined: fixture.post("/v1/groups/g/members:join", rejoin),
    };
    assert!(member.fetch("latest").is_empty());
    member.wait_for_both_partitions();
    fixture.publish("t", &[(&key, "new")]);
    assert_eq!(payloads(&member.fetch("latest")), ["new"]);
}

#[test]
fn group_that_jumps_from_a_deleted_offset_to_the_end_gets_the_added_partition() {
    let fixture = Fixture::standalone();
    ordered_topic(&fixture);
    let key = key_of(1, 2);
    fixture.publish("t", &[(&key, "deleted"), (&key, "skipped")]);
    commit(&fixture, "g", json!({}), 0, 0);
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": 1 }] });
    fixture.post("/v1/topics/t/messages:delete", offsets);
    grow(&fixture, 2);
    fixture.publish("t", &[(&key, "new")]);
    let bootstrap = fixture.cluster.addresses().join(",");
    block_on(async {
        let settings = ConsumerSettings {
            reset_to: Some(StartAt::Latest),
            ..ConsumerSettings::default()
        };
        let mut consumer = classic_member_with(&bootstrap, "g", StartAt::Latest, settings).await;
        let batch = consumer.next(wait::TIMEOUT.as_millis() as u64).await;
        let value = batch.unwrap().unwrap().records[0].value.clone();
        assert_eq!(value.as_deref(), Some(&b"new"[..]));
    });
}

#[test]
fn history_that_a_group_has_skipped_is_no_lag() {
    let fixture = Fixture::standalone();
    let _member = start_after_history(&fixture);
    let group = fixture.get("/v1/groups/g");
    assert_eq!(group["lag_records"], 0, "{group}");
    assert_eq!(group["lag_ms"], 0, "{group}");
    fixture.publish("t", &[(&key_of(1, 2), "new")]);
    assert_eq!(fixture.get("/v1/groups/g")["lag_records"], 1);
}

#[test]
fn kafka_consumer_starts_an_added_partition_at_its_log_start() {
    let fixture = Fixture::standalone();
    ordered_topic(&fixture);
    let key = key_of(1, 2);
    grow(&fixture, 2);
    fixture.publish("t", &[(&key, "deleted")]);
    fixture.publish("t", &[(&key, "kept")]);
    let offsets = json!({ "offsets": [{ "partition": 1, "offset": 1 }] });
    fixture.post("/v1/topics/t/messages:delete", offsets);
    commit(&fixture, "g", json!({}), 0, 0);
    let bootstrap = fixture.cluster.addresses().join(",");
    block_on(async {
        let mut consumer = classic_member(&bootstrap, "g", StartAt::Latest).await;
        let batch = consumer.next(wait::TIMEOUT.as_millis() as u64).await;
        let value = batch.unwrap().unwrap().records[0].value.clone();
        assert_eq!(value.as_deref(), Some(&b"kept"[..]));
    });
}

#[test]
fn markers_and_aborted_records_do_not_withhold_a_partition() {
    let fixture = Fixture::standalone();
    let mut member = withhold_behind_transactions(&fixture);
    commit(&fixture, "g", member.fence(), 0, 1);
    member.wait_for_both_partitions();
    assert_eq!(withheld(&fixture, "g"), json!([]));

    commit(&fixture, "reader", json!({}), 0, 1);
    let fetch = json!({ "topic": "t", "isolation": "read_committed", "max_wait_ms": 200 });
    wait::until("a reader without membership gets the partition", || {
        payloads(&fixture.fetch("reader", fetch.clone())) == ["2"]
    });

    let bootstrap = fixture.cluster.addresses().join(",");
    commit(&fixture, "classic", json!({}), 0, 1);
    block_on(async {
        let mut consumer = classic_member(&bootstrap, "classic", StartAt::Latest).await;
        loop {
            let batch = consumer.next(wait::TIMEOUT.as_millis() as u64).await;
            if batch.unwrap().unwrap().partition == 1 {
                break;
            }
        }
    });
}
