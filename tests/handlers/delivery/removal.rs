//! Messages that compaction removes before a share group has finished them.

use corelog_steps::delivery::removal::{compacted, has_record};
use serde_json::{Value, json};

use super::Fixture;

#[test]
fn tombstone_behind_a_pause_is_delivered_after_the_redrive() {
    let fixture = Fixture::standalone();
    let clock = fixture.cluster.clock;
    fixture.create_topic("t", 1, compacted("partition"));
    fixture.publish("t", &[("alice", "paris")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "");
    fixture.publish_json("t", json!([{ "message_key": "alice", "payload": null }]));
    // Each of these is removed by a later pass than the one before.
    for offset in 2..5 {
        fixture.publish("t", &[("bob", "rome")]);
        let previous = if offset == 2 { 0 } else { offset - 1 };
        clock.advance_until("a pass completes", || !has_record(&fixture, previous));
    }
    assert!(has_record(&fixture, 1));

    fixture.post("/v1/groups/g/redrives", json!({ "topic": "t" }));
    for expected in [json!("paris"), Value::Null, json!("rome")] {
        let leased = fixture.lease("g", "t", 1);
        assert_eq!(leased[0]["payload"], expected);
        fixture.ack("g", &leased);
    }
    clock.advance_until("the tombstone is removed", || !has_record(&fixture, 1));
}
