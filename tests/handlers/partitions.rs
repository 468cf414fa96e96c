//! Adding partitions and moving slots without reordering keys, as specified in `docs/partitions.md`.

use corelog_client::core::StartAt;
use corelog_harness::wait;
use corelog_steps::delivery::payloads;
use corelog_steps::native_client::block_on;
use corelog_steps::partitions::{classic_member, commit, connect, grow, key_of};
use serde_json::{Value, json};

use crate::delivery::Fixture;

#[test]
fn one_change_cannot_fragment_the_slot_table() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.partitioner": "routed" }));
    let move_slots = |step: usize| {
        let slots = Vec::from_iter((1..100).step_by(step));
        fixture
            .request("PATCH", "/v1/topics/t", &json!({ "move_slots": slots }))
            .1
    };
    assert!(move_slots(2).to_string().contains("32 separate ranges"));
    assert_eq!(move_slots(1)["partitions"], 2);
}

#[test]
fn http_reader_starts_each_added_partition_at_its_first_message() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let key = key_of(3, 4);
    fixture.publish("t", &[(&key, "1")]);
    grow(&fixture, 2);
    fixture.publish("t", &[(&key, "2"), (&key, "3")]);
    grow(&fixture, 4);
    fixture.publish("t", &[(&key, "4")]);
    let positions = json!([{ "partition": 0, "offset": 1 }]);
    let fetch = json!({ "topic": "t", "from": "latest", "positions": positions });
    assert_eq!(payloads(&fixture.fetch("reader", fetch)), ["2", "3"]);

    let offsets = json!({ "offsets": [{ "partition": 1, "offset": 1 }] });
    fixture.post("/v1/topics/t/messages:delete", offsets);
    commit(&fixture, "reader", json!({}), 0, 1);
    let fetch = json!({ "topic": "t", "from": "latest" });
    assert_eq!(payloads(&fixture.fetch("reader", fetch)), ["3"]);
}

#[test]
fn negative_commit_does_not_drain_a_source() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    fixture.publish("t", &[(&key_of(1, 2), "1")]);
    grow(&fixture, 2);
    let mut kafka = fixture.broker().kafka().unwrap();
    kafka.commit("reader", "t", 0, -1).unwrap();
    let body = json!({ "topics": ["t"] });
    let joined = fixture.post("/v1/groups/reader/members:join", body);
    assert_eq!(joined["assignment"][0]["partitions"], json!([0]));
}

#[test]
fn every_kind_of_group_drains_the_source_first() {
    let fixture = Fixture::standalone();
    let settings = json!({ "corelog.partitioner": "routed", "corelog.order": "partition" });
    fixture.create_topic("t", 1, settings);
    fixture.publish("t", &[("k", "1"), ("k", "2")]);
    let bootstrap = fixture.cluster.addresses().join(",");
    let slot = block_on(async {
        let mut client = connect(&bootstrap).await;
        let table = client.topic("t").await.unwrap().slot_table.as_ref();
        table.unwrap().slot_of(b"k").unwrap()
    });
    fixture.call("PATCH", "/v1/topics/t", &json!({ "move_slots": [slot] }));
    fixture.publish("t", &[("k", "3")]);

    let read = || fixture.fetch("reader", json!({ "topic": "t", "from": "earliest" }));
    commit(&fixture, "reader", json!({}), 0, 1);
    assert_eq!(payloads(&read()), ["2"]);
    commit(&fixture, "reader", json!({}), 0, 2);
    wait::until("the reader gets the new partition", || {
        payloads(&read()) == ["3"]
    });

    let join = |mut body: Value| {
        body["topics"] = json!(["t"]);
        fixture.post("/v1/groups/http/members:join", body)
    };
    let member = join(json!({}));
    assert_eq!(member["assignment"][0]["partitions"], json!([0]));
    let fence = json!({ "member_id": member["member_id"], "generation": member["generation"] });
    commit(&fixture, "http", fence, 0, 2);
    wait::until("the member gets the new partition", || {
        join(json!({ "member_id": member["member_id"] }))["assignment"][0]["partitions"]
            == json!([0, 1])
    });

    // The group would start the new partition at its end, if the coordinator did not supply an offset.
    commit(&fixture, "classic", json!({}), 0, 1);
    block_on(async {
        let mut consumer = classic_member(&bootstrap, "classic", StartAt::Latest).await;
        for (expected, assigned) in [("2", json!([0])), ("3", json!([0, 1]))] {
            let next = consumer.next(wait::TIMEOUT.as_millis() as u64).await;
            assert_eq!(
                next.unwrap().unwrap().records[0].value.as_deref(),
                Some(expected.as_bytes())
            );
            let group = fixture.get("/v1/groups/classic");
            assert_eq!(group["members"][0]["assignment"][0]["partitions"], assigned);
            consumer.commit().await.unwrap();
        }
    });

    fixture.ack("share", &fixture.lease("share", "t", 1));
    let old = fixture.lease("share", "t", 1);
    assert_eq!(payloads(&old), ["2"]);
    wait::until("the new partition stalls", || {
        assert!(fixture.poll("share", "t", 10).is_empty());
        fixture
            .get("/v1/groups/share")
            .to_string()
            .contains("draining")
    });
    fixture.ack("share", &old);
    assert_eq!(payloads(&fixture.lease("share", "t", 1)), ["3"]);
}
