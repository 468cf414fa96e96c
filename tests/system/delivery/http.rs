//! Workers on the HTTP API. Each case uses its name for a topic and a group.

use corelog_harness::broker::{Broker, Options};
use corelog_harness::wait;
use corelog_harness::zones::TestCluster;
use corelog_steps::delivery::http::{DAY_MS, Queue};
use serde_json::json;

use super::Fixture;

/// Checks that acknowledgments, pauses, backoffs and leases are intact after `fault`. Leaves three retries pending.
fn state_survives(fixture: &mut Fixture, fault: impl FnOnce(&mut Fixture)) {
    // Every partition gets the same keys.
    let settings = json!({
        "corelog.order": "key",
        "corelog.partitioner": "client",
        "corelog.retry.backoff.ms": "10",
    });
    fixture.create_topic("fault", 3, settings);
    let queue = Queue::open(fixture, "fault");
    let names = ["a1", "a2", "b1", "b2", "c1", "c2", "d1", "d2"];
    let messages = (0..3).flat_map(|partition| {
        names.map(
            |name| json!({ "partition": partition, "message_key": &name[..1], "payload": name }),
        )
    });
    fixture.publish_json("fault", messages.collect());
    let heads = queue.expect(&["a1", "b1", "c1", "d1"].map(|name| [name; 3]).concat());
    fixture.ack("fault", &heads[..3]);
    fixture.nack("fault", &heads[3..6], "permanent", "");
    fixture.settle("fault", "nack", &heads[6..9], json!({ "delay_ms": DAY_MS }));
    fault(fixture);
    let queue = Queue::open(fixture, "fault");
    let next = queue.expect(&["a2"; 3]);
    fixture.ack("fault", &heads[9..]);
    queue.expect(&["d2"; 3]);
    fixture.nack("fault", &next, "transient", "");
    assert_eq!(
        queue.paused("")["paused"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|message| message["message_key"] != "a")
            .count(),
        6
    );
}

#[test]
fn state_survives_a_crash_and_settlements_work_on_a_full_disk() {
    // `corelog dev` has no flags for the disk levels.
    let broker = Broker::start(Options {
        is_cluster_member: true,
        ..Options::default()
    })
    .unwrap();
    let cluster = TestCluster::standalone(broker);
    let mut fixture = Fixture { cluster };
    state_survives(&mut fixture, |fixture| {
        let broker = &mut fixture.cluster.brokers[0];
        broker.set_argument("--disk-low-free-bytes", &(1_u64 << 51).to_string());
        broker.set_argument("--disk-full-free-bytes", &(1_u64 << 50).to_string());
        broker.kill9().unwrap();
        broker.spawn().unwrap();
        wait::until("the disk is full", || {
            broker
                .counter("corelog_disk_level{level=\"full\"}")
                .is_ok_and(|gauge| gauge == 1)
        });
        let publish = json!({ "messages": [{ "payload": "x" }] });
        assert_eq!(
            fixture
                .request("POST", "/v1/topics/fault/messages:publish", &publish)
                .0,
            507
        );
    });
    // A retry needs a copy of the message, which waits for free space.
    for (flag, bytes) in [
        ("--disk-low-free-bytes", "2000000"),
        ("--disk-full-free-bytes", "1000000"),
    ] {
        fixture.cluster.brokers[0].set_argument(flag, bytes);
    }
    fixture.restart();
    Queue::open(&fixture, "fault").expect(&["a2"; 3]);
}

#[test]
fn state_survives_a_stalled_zone() {
    let mut fixture = Fixture::zones();
    state_survives(&mut fixture, |fixture| {
        fixture.cluster.wait_fully_replicated().unwrap();
        fixture.cluster.brokers[2].signal(libc::SIGSTOP).unwrap();
    });
    Queue::open(&fixture, "fault").expect(&["a2"; 3]);
}
