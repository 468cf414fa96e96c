//! The reads of monitoring tools in three zones, before and after a failover.

use corelog_harness::wait;
use corelog_harness::zones::get_json;
use corelog_steps::kafka::tools::{OFFSETS_TOPIC, try_read_offsets_topic};
use serde_json::json;

use super::Fixture;

/// Its hash is 0, so the first partition of the offsets topic stores it.
const GROUP: &str = "f5a5a608";

/// Commits an offset, and checks that the offsets topic has all commits from 1 up to it, and that each broker lists the group.
fn commit_and_read(fixture: &Fixture, offset: u64) {
    let reset = json!({ "topic": "t", "to": { "offset": offset } });
    fixture.post(&format!("/v1/groups/{GROUP}/offsets:reset"), reset);
    let expected = Vec::from_iter((1..=offset).map(|offset| format!("{GROUP} t/0 = {offset}")));
    let brokers = fixture.cluster.brokers.iter();
    let running = Vec::from_iter(brokers.filter(|broker| broker.process_id().is_some()));
    let mut records = wait::for_value("the leader serves the offsets topic", || {
        let mut connections = running.iter().map(|broker| broker.kafka().unwrap());
        let records = connections.find_map(|mut kafka| try_read_offsets_topic(&mut kafka).ok())?;
        (records.last() == expected.last()).then_some(records)
    });
    // A commit is repeated if its outcome is unknown.
    records.dedup();
    assert_eq!(records, expected);
    for broker in running {
        wait::for_state(
            || get_json(broker, "/v1/groups").unwrap_or_default(),
            |listed| listed["groups"][0]["topics"] == json!(["t"]),
        );
    }
}

#[test]
fn search_and_offsets_topic_continue_after_a_failover() {
    let mut fixture = Fixture::zones();
    fixture.create_topic("t", 1, json!({}));
    fixture.move_leader("t", 2);
    fixture.move_leader(OFFSETS_TOPIC, 2);
    fixture.publish("t", &[("key", "value"); 30]);
    commit_and_read(&fixture, 1);
    let (all, _) = fixture.search("t", json!({}));
    let first = fixture.post(
        "/v1/topics/t/messages:search",
        json!({ "max_messages": 10 }),
    );

    fixture.cluster.brokers[2].kill9().unwrap();
    let (rest, _) = fixture.search("t", json!({ "cursor": first["next_cursor"] }));
    assert_eq!(
        [first["messages"].as_array().unwrap().clone(), rest].concat(),
        all
    );
    commit_and_read(&fixture, 2);
}
