//! Group settings on the Kafka wire and over HTTP.

use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_steps::delivery::kafka::Member;
use corelog_steps::delivery::{LONG_LEASE_MS, payloads};
use serde_json::{Value, json};

use crate::delivery::Fixture;

fn configure(fixture: &Fixture, group: &str, settings: Value) {
    let path = format!("/v1/groups/{group}/settings");
    fixture.call("PATCH", &path, &json!({ "settings": settings }));
}

#[test]
fn group_settings_apply_on_every_front_end() {
    let fixture = Fixture::standalone();
    fixture.create_topic("jobs", 1, json!({}));
    fixture.publish("jobs", &[("a", "old")]);

    configure(
        &fixture,
        "late",
        json!({ "share.auto.offset.reset": "latest" }),
    );
    assert!(fixture.poll("late", "jobs", 1).is_empty());
    fixture.publish("jobs", &[("a", "new")]);
    assert_eq!(payloads(&fixture.lease("late", "jobs", 1)), ["new"]);

    configure(&fixture, "brief", json!({ "corelog.lease.max.ms": "1000" }));
    let fetch = json!({ "topic": "jobs", "lease_ms": LONG_LEASE_MS });
    assert_eq!(
        fixture.error("/v1/groups/brief/messages:fetch", fetch),
        "invalid_lease"
    );
    assert_eq!(
        fixture.request("GET", "/v1/groups/brief", &Value::Null).0,
        404
    );

    configure(
        &fixture,
        "readers",
        json!({ "consumer.session.timeout.ms": "60000" }),
    );
    let joined = fixture.post(
        "/v1/groups/readers/members:join",
        json!({ "topics": ["jobs"] }),
    );
    assert_eq!(joined["lease_ms"], 60_000, "{joined}");

    let connection = Connection::open(&fixture.cluster.addresses()[0]).unwrap();
    let mut member = Member::new(connection, "jobs");
    for (name, value, interval_ms) in [
        ("share.session.timeout.ms", "6000", 2_000),
        ("share.heartbeat.interval.ms", "4000", 4_000),
    ] {
        configure(&fixture, "jobs", json!({ name: value }));
        let mut epoch = 0;
        wait::until(name, || {
            let response = member.heartbeat(epoch);
            epoch = response.member_epoch.max(0);
            response.heartbeat_interval_ms == interval_ms
        });
    }
}
