//! Placement and leader balancing by measured load. These tests need `CORELOG_LONG=1`, because they
//! sustain megabytes per second for up to two minutes.

use corelog_harness::broker::{Broker, Options};
use corelog_harness::wait;
use corelog_harness::zones::{TestCluster, leader, partition_states};
use serde_json::json;

use crate::is_long;

/// Publishes 400 kB to each partition of `orders`. A failure only lowers the load.
fn publish(broker: &Broker, partitions: &[i32]) {
    let message = |partition| json!({ "partition": partition, "payload": "x".repeat(100_000) });
    let body = json!({ "messages": Vec::from_iter(partitions.repeat(4).into_iter().map(message)) });
    let path = "/v1/topics/orders/messages:publish";
    let _ = broker.http().and_then(|mut http| http.post(path, &body));
}

#[test]
fn busy_partitions_get_different_leaders() {
    if !is_long() {
        return;
    }
    let cluster = TestCluster::start().unwrap();
    cluster.create_topic("orders", 6).unwrap();
    cluster.spread_leaders("orders", 6).unwrap();
    let addresses = cluster.addresses();
    // Brokers accept leaders after a minute, and the imbalance must then last for another.
    std::thread::sleep(std::time::Duration::from_secs(60));
    wait::until("a busy partition moves", || {
        publish(&cluster.brokers[0], &[0, 3]);
        let [first, second] = [0, 3].map(|partition| leader(&addresses, "orders", partition));
        first.is_some() && second.is_some() && first != second
    });
}

#[test]
fn new_partitions_avoid_a_busy_core() {
    if !is_long() {
        return;
    }
    let cluster = TestCluster::standalone(Broker::start(Options::default()).unwrap());
    let broker = &cluster.brokers[0];
    let create = |topic: &str| {
        cluster.create_topic_with_replicas(topic, 1, 1).unwrap();
        partition_states(broker, topic).unwrap()[0]["replicas"][0]["core"].clone()
    };
    let (busy, mut topics) = (create("orders"), 0);
    wait::until("the load is measured", || {
        publish(broker, &[0]);
        broker
            .counter("corelog_replica_load_bytes_per_second")
            .unwrap()
            > 1_000_000
    });
    // Placement by count alternates between the two cores.
    let mut avoided = 0;
    wait::until("three topics in a row avoid the busy core", || {
        publish(broker, &[0]);
        topics += 1;
        avoided = if create(&format!("t{topics}")) == busy {
            0
        } else {
            avoided + 1
        };
        avoided == 3
    });
}
