//! Placement and leader balancing by measured load. These tests need `CORELOG_LONG=1`, because they
//! sustain megabytes per second for up to two minutes.

use std::time::{Duration, Instant};

use corelog_harness::broker::{Broker, Options};
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster, leader, partition_states};
use corelog_steps::tiering::wait_for_counter;
use serde_json::json;

use crate::is_long;

/// Publishes four records of 100 kB to each partition of `orders`. Returns whether all were acknowledged.
fn publish(broker: &Broker, partitions: &[i32]) -> bool {
    let message = |partition| json!({ "partition": partition, "payload": "x".repeat(100_000) });
    let body = json!({ "messages": Vec::from_iter(partitions.repeat(4).into_iter().map(message)) });
    let path = "/v1/topics/orders/messages:publish";
    let response = broker.http().and_then(|mut http| http.post(path, &body));
    let response = response.unwrap_or_default();
    (0..4 * partitions.len()).all(|index| response["messages"][index]["offset"].is_u64())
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
    std::thread::sleep(Duration::from_secs(60));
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
    let busy = create("orders");
    let mut topics = 0;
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

#[test]
fn follower_moves_to_an_idle_core_and_keeps_its_log() {
    if !is_long() {
        return;
    }
    let spec = |zone| BrokerSpec {
        cores: 2,
        ..BrokerSpec::in_zone(zone)
    };
    let mut cluster = TestCluster::start_brokers(["a", "b", "c"].map(spec).to_vec()).unwrap();
    cluster.create_topic("orders", 6).unwrap();
    let states = wait::for_value("the topic is described", || {
        partition_states(&cluster.brokers[0], "orders")
    });
    let busy =
        Vec::from_iter((0..6).filter(|index| states[*index as usize]["replicas"][0]["core"] == 0));
    let log = |broker: &Broker| std::fs::read_to_string(broker.log_path()).unwrap();

    // The imbalance must last for a minute. The pause limits the size of the logs.
    let mut acknowledged = 0;
    let deadline = Instant::now() + 3 * wait::TIMEOUT;
    while !log(&cluster.brokers[0]).contains("moved to core 1") {
        assert!(Instant::now() < deadline, "timed out: a follower moves");
        let next = Instant::now() + Duration::from_millis(600);
        acknowledged += 4 * u64::from(publish(&cluster.brokers[0], &busy));
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    wait_for_counter(&cluster.brokers[0], "corelog_core_moves_total");
    wait::until("publishes continue", || publish(&cluster.brokers[0], &busy));
    cluster.wait_converged("orders").unwrap();

    for broker in &mut cluster.brokers {
        broker.kill9().unwrap();
    }
    cluster.start_stopped().unwrap();
    cluster.wait_converged("orders").unwrap();
    wait::for_state(
        || partition_states(&cluster.brokers[0], "orders"),
        |states| {
            let end = |index: &i32| states.as_ref()?[*index as usize]["high_watermark"].as_u64();
            busy.iter()
                .all(|index| end(index) >= Some(acknowledged + 4))
        },
    );
    let log = log(&cluster.brokers[0]);
    let (_, after_move) = log.split_once("moved to core 1").unwrap();
    assert!(
        !after_move.contains("replicas of orders"),
        "a log was replaced: {after_move}"
    );
}
