//! A topic with so many partitions that its logs are created late. The test needs `CORELOG_LONG=1`, because it creates
//! thousands of logs.

use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_harness::zones::{TestCluster, leader, partition_states};
use corelog_steps::security::batch;

use super::TOPIC;
use crate::is_long;

/// One more than the largest topic whose logs are created at once.
const PARTITIONS: i32 = 1_025;

/// Returns the offset of a new record.
fn publish(cluster: &TestCluster, partition: i32) -> i64 {
    wait::for_value("the record is acknowledged", || {
        let mut kafka = Connection::open(&leader(&cluster.addresses(), TOPIC, partition)?).ok()?;
        let response = kafka.produce(TOPIC, partition, batch(1, 100)).ok()?;
        response
            .error_code
            .is_none()
            .then_some(response.base_offset)
    })
}

#[test]
fn deferred_topic_survives_a_crash_during_its_creation() {
    if !is_long() {
        return;
    }
    let mut cluster = TestCluster::start().unwrap();
    cluster
        .request_topic_creation(TOPIC, PARTITIONS, 3)
        .unwrap();
    // The logs of the last partitions are created last. Each broker leads one of three consecutive partitions.
    let written = [1, 2, 3].map(|back| PARTITIONS - back);
    let offsets = written.map(|partition| publish(&cluster, partition));

    cluster.brokers[2].kill9().unwrap();
    for (partition, offset) in written.into_iter().zip(offsets) {
        assert!(publish(&cluster, partition) > offset);
        publish(&cluster, partition - 3);
    }

    cluster.start_stopped().unwrap();
    cluster.wait_converged(TOPIC).unwrap();
    wait::until("exactly the written partitions have records", || {
        let states = partition_states(&cluster.brokers[2], TOPIC).unwrap_or_default();
        let ends = states.iter().map(|state| state["high_watermark"].as_u64());
        ends.filter(|end| *end > Some(0)).count() == 2 * written.len()
    });
}
