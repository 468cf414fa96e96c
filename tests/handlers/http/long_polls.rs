//! Changes to a group or a topic while a fetch waits.

use std::time::Duration;

use corelog_steps::http::long_polls::{JOIN, long_poll, post_in_background};
use corelog_steps::http::payloads;
use serde_json::{Value, json};

use super::Fixture;

/// Starts a broker with the topic `t` and one group member. Returns the member's id and generation.
fn start_with_member(lease_ms: u64) -> (Fixture, Value) {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t", "partitions": 2 }));
    let joined = fixture.post(
        JOIN,
        json!({ "topics": ["t"], "session_timeout_ms": lease_ms }),
    );
    let member = json!({ "member_id": joined["member_id"], "generation": joined["generation"] });
    (fixture, member)
}

#[test]
fn long_poll_keeps_the_lease() {
    let (mut fixture, member) = start_with_member(30_000);
    let poll = long_poll(&fixture, member.clone());
    fixture.broker.clock.advance(Duration::from_secs(40));
    fixture.post("/v1/groups/g/members:heartbeat", member);
    fixture.publish("t", json!([{ "payload": "a" }]));
    assert_eq!(payloads(&poll.join().unwrap()), ["a"]);
}

#[test]
fn long_poll_returns_no_messages_to_a_removed_member() {
    let (mut fixture, member) = start_with_member(60_000);
    let poll = long_poll(&fixture, member.clone());
    fixture.post(
        "/v1/groups/g/members:leave",
        json!({ "member_id": member["member_id"] }),
    );
    fixture.publish("t", json!([{ "payload": "a" }]));
    assert_eq!(poll.join().unwrap()["type"], "unknown_member_id");
}

#[test]
fn long_poll_ends_when_another_member_joins() {
    let (mut fixture, member) = start_with_member(60_000);
    let poll = long_poll(&fixture, member.clone());
    let other = post_in_background(&fixture, JOIN, json!({ "topics": ["t"] }));
    let problem = poll.join().unwrap();
    assert_eq!(problem["type"], "rebalance_in_progress");
    assert_eq!(problem["retry"], "never");
    let rejoined = fixture.post(
        JOIN,
        json!({ "topics": ["t"], "member_id": member["member_id"] }),
    );
    assert_eq!(other.join().unwrap()["generation"], rejoined["generation"]);
}

#[test]
fn long_poll_notices_added_partitions() {
    let (mut fixture, member) = start_with_member(60_000);
    let as_member = long_poll(&fixture, member);
    let standalone = long_poll(&fixture, json!({ "topic": "t" }));
    let altered = fixture.send("PATCH", "/v1/topics/t", &json!({ "partitions": 3 }));
    assert_eq!(altered.status, 200);
    fixture.publish("t", json!([{ "partition": 2, "payload": "a" }]));
    assert_eq!(as_member.join().unwrap()["type"], "rebalance_in_progress");
    let mut fetched = standalone.join().unwrap();
    // A fetch that finds the partition before its log is open reports that at once, so as not to delay the others.
    let failed = &fetched["errors"][0];
    if failed["partition"] == 2 && failed["error"]["type"] == "not_leader_or_follower" {
        fetched = long_poll(&fixture, json!({ "topic": "t" })).join().unwrap();
    }
    assert_eq!(payloads(&fetched), ["a"], "{fetched}");
}
