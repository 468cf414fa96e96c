//! Consumer groups: static membership, cooperative rebalancing and offset deletion.

use corelog_harness::zones::get_json;
use corelog_steps::kafka::{GROUP, TOPIC};
use serde_json::json;

use super::Fixture;

#[test]
fn negative_offset_is_stored_and_read_as_no_position() {
    let mut fixture = Fixture::start();
    fixture.publish(3);
    for offset in [-1, i64::MIN, -2] {
        fixture.kafka.commit(GROUP, TOPIC, 0, 2).unwrap();
        fixture.kafka.commit(GROUP, TOPIC, 0, offset).unwrap();
        assert_eq!(fixture.kafka.committed(GROUP, TOPIC, 0).unwrap(), offset);
    }
    fixture.kill_and_restart();
    assert_eq!(fixture.kafka.committed(GROUP, TOPIC, 0).unwrap(), -2);

    let path = format!("/v1/groups/{GROUP}");
    let described = get_json(&fixture.broker, &path).unwrap();
    assert_eq!(described["partitions"][0]["partition"], 0, "{described}");
    assert!(described["partitions"][0]["committed_offset"].is_null());
    let mut http = fixture.broker.http().unwrap();
    assert_eq!(http.request("GET", "/metrics", b"").unwrap().status, 200);
    let fetch = json!({ "topic": TOPIC, "from": "earliest" });
    let fetched = http
        .post(&format!("{path}/messages:fetch"), &fetch)
        .unwrap();
    assert_eq!(fetched["messages"][0]["offset"], 0, "{fetched}");
}
