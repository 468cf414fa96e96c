//! Offset resets while consumers are running.

use std::time::Duration;

use corelog_harness::kafka::Connection;
use serde_json::json;

use super::Fixture;

#[test]
fn reset_is_refused_with_members_and_warns_of_other_consumers() {
    let fixture = Fixture::standalone();
    fixture.create_topic("jobs", 1, json!({}));
    fixture.publish("jobs", &[("a", "first")]);
    let reset = |group: &str, dry_run: bool| {
        let body = json!({ "topic": "jobs", "to": "earliest", "dry_run": dry_run });
        fixture.request("POST", &format!("/v1/groups/{group}/offsets:reset"), &body)
    };
    let warning = |group, dry_run| {
        let (status, response) = reset(group, dry_run);
        assert_eq!(status, 200, "{response}");
        response["warnings"][0].as_str().map(str::to_owned)
    };

    assert!(warning("new", true).unwrap().contains("would create it"));
    assert!(warning("new", false).unwrap().contains("has created it"));
    assert_eq!(warning("new", false), None);
    let mut kafka = Connection::open(&fixture.cluster.addresses()[0]).unwrap();
    kafka.commit("standalone", "jobs", 0, 1).unwrap();
    assert!(
        warning("standalone", true)
            .unwrap()
            .contains("overwrites the reset")
    );
    fixture.cluster.clock.jump(Duration::from_secs(301));
    // A description, a preview and a reset do not count as a consumer.
    fixture.get("/v1/groups/standalone");
    assert_eq!(warning("standalone", true), None);
    assert_eq!(warning("standalone", false), None);
    assert_eq!(warning("standalone", true), None);
    fixture.post(
        "/v1/groups/standalone/messages:fetch",
        json!({ "topic": "jobs" }),
    );
    assert!(warning("standalone", false).is_some());

    fixture.lease("workers", "jobs", 1);
    assert!(warning("workers", false).unwrap().contains("leases"));
    assert_eq!(warning("workers", true), None);

    let joined = fixture.post(
        "/v1/groups/members/members:join",
        json!({ "topics": ["jobs"] }),
    );
    let member_id = joined["member_id"].as_str().unwrap();
    let offsets = json!([{ "topic": "jobs", "partition": 0, "offset": 1 }]);
    let commit =
        json!({ "member_id": member_id, "generation": joined["generation"], "offsets": offsets });
    fixture.post("/v1/groups/members/offsets:commit", commit);
    let (status, problem) = reset("members", false);
    assert_eq!(status, 409);
    assert!(
        problem["detail"].as_str().unwrap().contains(member_id),
        "{problem}"
    );
    fixture.post(
        "/v1/groups/members/members:leave",
        json!({ "member_id": member_id }),
    );
    assert_eq!(warning("members", true), None);
}
