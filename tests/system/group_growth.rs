//! When a consumer group gets an added partition, and where it starts to read it (`docs/partitions.md`).

use corelog_harness::wait;
use corelog_harness::zones::leader;
use corelog_steps::delivery::payloads;
use corelog_steps::group_growth::{
    Member, start_after_history, withheld, withhold_behind_transactions,
};
use corelog_steps::partitions::{commit, grow, key_of};
use corelog_wire::{ErrorCode, OffsetFetchRequest, OffsetFetchRequestTopic};
use serde_json::json;

use crate::delivery::Fixture;

#[test]
fn group_description_explains_a_withheld_partition() {
    let fixture = Fixture::standalone();
    withhold_behind_transactions(&fixture);
    let bootstrap = fixture.cluster.addresses().join(",");
    let described = crate::readme::run("corelog group describe g", &bootstrap);
    let note = "t/1 is withheld until the group commits offset 4 of partition 0; it is at 0.";
    assert!(described.contains(note), "{described}");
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
        let settings = json!({ "settings": { "corelog.order": "key" } });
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
    let settings = json!({ "settings": { "corelog.order": "key" } });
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
