//! Incremental rebalances of HTTP members.

use corelog_harness::wait;
use corelog_steps::http::long_polls::{JOIN, long_poll, post_in_background};
use corelog_steps::http::payloads;
use serde_json::{Value, json};

use super::Fixture;

const HEARTBEAT: &str = "/v1/groups/g/members:heartbeat";
const FETCH: &str = "/v1/groups/g/messages:fetch";

fn subscription(topic: &str, member: &Value) -> Value {
    json!({ "topics": [topic], "session_timeout_ms": 600_000, "member_id": member["member_id"] })
}

fn fence(member: &Value) -> Value {
    json!({ "member_id": member["member_id"], "generation": member["generation"] })
}

#[test]
fn partitions_that_do_not_move_stay_available() {
    let mut fixture = Fixture::start();
    let [first, unaffected] = ["t", "u"].map(|topic| {
        fixture.post("/v1/topics", json!({ "name": topic, "partitions": 2 }));
        fixture.post(JOIN, subscription(topic, &Value::Null))
    });
    fixture.publish(
        "t",
        json!([{ "partition": 0, "payload": "kept" }, { "partition": 1, "payload": "moved" }]),
    );
    let poll = long_poll(&fixture, fence(&unaffected));
    let second = post_in_background(&fixture, JOIN, subscription("t", &Value::Null));
    wait::until("the rebalance", || {
        fixture.send("POST", HEARTBEAT, &fence(&first)).status == 409
    });
    assert_eq!(fixture.get("/v1/groups/g")["state"], "Reconciling");
    assert_eq!(payloads(&fixture.fetch("g", fence(&first))), ["kept"]);
    let mut commit = fence(&first);
    commit["topic"] = json!("t");
    commit["offsets"] = json!([{ "partition": 0, "offset": 1 }, { "partition": 1, "offset": 0 }]);
    assert_eq!(fixture.commit("g", commit.clone())["failed"], 0);
    assert!(!second.is_finished());

    let stale_poll = long_poll(&fixture, fence(&first));
    let rejoined = fixture.post(JOIN, subscription("t", &first));
    let second = second.join().unwrap();
    for topic in ["t", "u"] {
        fixture.publish(topic, json!([{ "partition": 0, "payload": "new" }]));
    }
    assert_eq!(stale_poll.join().unwrap()["type"], "illegal_generation");
    assert_eq!(payloads(&poll.join().unwrap()), ["new"]);

    fixture.kill_and_restart();
    for (path, body) in [
        (FETCH, fence(&first)),
        ("/v1/groups/g/offsets:commit", commit),
    ] {
        assert_eq!(
            fixture.expect_error("POST", path, body).1,
            "illegal_generation"
        );
    }
    assert_eq!(payloads(&fixture.fetch("g", fence(&rejoined))), ["new"]);
    assert_eq!(payloads(&fixture.fetch("g", fence(&second))), ["moved"]);
    fixture.post(HEARTBEAT, fence(&unaffected));
}
