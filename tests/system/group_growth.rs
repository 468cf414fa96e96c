//! When a consumer group gets an added partition, and where it starts to read it (`docs/partitions.md`).

use corelog_client::core::StartAt;
use corelog_harness::wait;
use corelog_harness::zones::leader;
use corelog_steps::delivery::payloads;
use corelog_steps::delivery::transactions::transact;
use corelog_steps::group_growth::{Member, ordered_topic, start_after_history};
use corelog_steps::native_client::block_on;
use corelog_steps::partitions::{classic_member, commit, grow, key_of};
use corelog_wire::{ErrorCode, OffsetFetchRequest, OffsetFetchRequestTopic};
use serde_json::{Value, json};

use crate::delivery::Fixture;

fn withheld(fixture: &Fixture, group: &str) -> Value {
    fixture.get(&format!("/v1/groups/{group}"))["withheld"].clone()
}

#[test]
fn markers_and_aborted_records_do_not_withhold_a_partition() {
    let fixture = Fixture::standalone();
    ordered_topic(&fixture);
    let key = key_of(1, 2);
    transact(&fixture, "t", &[(&key, "1")], true);
    transact(&fixture, "t", &[(&key, "aborted")], false);
    grow(&fixture, 2);
    fixture.publish("t", &[(&key, "2")]);

    let mut member = Member::join(&fixture);
    let expected =
        json!([{ "topic": "t", "partition": 1, "source": 0, "cutover_offset": 4, "position": 0 }]);
    wait::until("the partition is withheld", || {
        withheld(&fixture, "g") == expected
    });
    let bootstrap = fixture.cluster.addresses().join(",");
    let described = crate::readme::run("corelog group describe g", &bootstrap);
    let note = "t/1 is withheld until the group commits offset 4 of partition 0; it is at 0.";
    assert!(described.contains(note), "{described}");
    commit(&fixture, "g", member.fence(), 0, 1);
    member.wait_for_both_partitions();
    assert_eq!(withheld(&fixture, "g"), json!([]));

    commit(&fixture, "reader", json!({}), 0, 1);
    let fetch = json!({ "topic": "t", "isolation": "read_committed", "max_wait_ms": 200 });
    wait::until("a reader without membership gets the partition", || {
        payloads(&fixture.fetch("reader", fetch.clone())) == ["2"]
    });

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

#[test]
fn start_at_the_latest_offset_survives_a_restart_and_ends_with_the_last_member() {
    let mut fixture = Fixture::standalone();
    let joined = start_after_history(&fixture).joined;
    fixture.restart();
    let mut member = Member {
        fixture: &fixture,
        joined,
    };
    assert_eq!(withheld(&fixture, "g"), json!([]));
    member.wait_for_both_partitions();
    fixture.publish("t", &[(&key_of(1, 2), "new")]);
    assert_eq!(payloads(&member.fetch("latest")), ["new"]);

    let leave = json!({ "member_id": member.joined["member_id"] });
    fixture.post("/v1/groups/g/members:leave", leave);
    let mut member = Member::join(&fixture);
    assert!(member.fetch("latest").is_empty());
    member.wait_for_both_partitions();
    assert!(member.fetch("latest").is_empty());
}

#[test]
fn running_group_reads_the_added_partitions_of_a_topic_that_gets_its_contract_later() {
    for restarts in [false, true] {
        let mut fixture = Fixture::standalone();
        fixture.create_topic("t", 1, json!({}));
        let key = key_of(1, 2);
        fixture.publish("t", &[(&key, "history")]);
        let member = Member::join(&fixture);
        assert!(member.fetch("latest").is_empty());
        let rejoin = json!({ "topics": ["t"], "member_id": member.joined["member_id"] });
        if restarts {
            fixture.restart();
        }
        let settings = json!({ "settings": { "corelog.key_order": "strict" } });
        fixture.call("PATCH", "/v1/topics/t", &settings);
        grow(&fixture, 2);
        fixture.publish("t", &[(&key, "new")]);
        let mut member = Member {
            fixture: &fixture,
            joined: fixture.post("/v1/groups/g/members:join", rejoin),
        };
        assert!(member.fetch("latest").is_empty());
        member.wait_for_both_partitions();
        assert_eq!(payloads(&member.fetch("latest")), ["new"]);
    }
}

#[test]
fn added_partition_has_no_start_offset_while_its_log_start_is_unknown() {
    let mut fixture = Fixture::zones();
    let cluster = &fixture.cluster;
    cluster.create_topic_with_replicas("t", 1, 1).unwrap();
    let settings = json!({ "settings": { "corelog.key_order": "strict" } });
    fixture.call("PATCH", "/v1/topics/t", &settings);
    grow(&fixture, 2);
    fixture.publish("t", &[(&key_of(1, 2), "new")]);
    commit(&fixture, "g", json!({}), 0, 0);
    cluster.wait_fully_replicated().unwrap();
    let addresses = cluster.addresses();
    let owner = wait::for_value("t/1 has a leader", || leader(&addresses, "t", 1));
    let is_owner = |address: &String| *address == owner;
    let owner = addresses.iter().position(is_owner).unwrap();
    fixture.cluster.brokers[owner].kill9().unwrap();

    let request = OffsetFetchRequest {
        group_id: "g".into(),
        topics: Some(vec![OffsetFetchRequestTopic {
            name: "t".into(),
            partition_indexes: vec![1],
        }]),
        require_stable: true,
        ..OffsetFetchRequest::default()
    };
    let ask_coordinator = |fixture: &Fixture| {
        fixture.cluster.brokers.iter().find_map(|broker| {
            let response = broker.kafka().ok()?.request(&request, 7).ok()?;
            let partition = response.topics.first()?.partitions.first()?;
            let result = (partition.error_code, partition.committed_offset);
            response.error_code.is_none().then_some(result)
        })
    };
    let unknown = wait::for_value("a coordinator responds", || ask_coordinator(&fixture));
    assert_eq!(unknown, (ErrorCode::UNSTABLE_OFFSET_COMMIT, -1));
    fixture.cluster.brokers[owner].restart().unwrap();
    wait::for_state(
        || ask_coordinator(&fixture),
        |result| *result == Some((ErrorCode::NONE, 0)),
    );
}
