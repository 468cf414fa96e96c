//! Events that arrive during a clean shutdown.

use super::cluster::{Cluster, GROUPS, log_of, publish};
use super::harness::{BILLS, OFFSETS, partition};
use crate::effect::Event;

#[test]
fn topic_created_during_shutdown_is_not_opened() {
    let mut cluster = Cluster::new();
    cluster.step(1, Event::Stop);
    cluster.create_topic(BILLS, "bills", &[1, 2, 3]);
    cluster.run();
    assert!(cluster.core(1).is_stopped());
}

#[test]
fn coordinator_is_not_loaded_during_shutdown() {
    let offsets = partition(OFFSETS, 0);
    for steps in 0..30 {
        let mut cluster = Cluster::with(3, &[GROUPS], |_| {});
        cluster.call(1, publish(offsets, 0)).unwrap();
        cluster.auto_assign_leaders = false;
        cluster.elect(offsets);
        cluster.run();
        cluster.assign_leader(offsets, log_of(OFFSETS, 2));
        for _ in 0..steps {
            let _ = cluster.complete_one() || cluster.deliver_one();
        }
        cluster.step(2, Event::Stop);
        cluster.run();
        assert!(cluster.core(2).is_stopped(), "stop after {steps} steps");
    }
}
