//! The batches of a producer that a partition does not know are stored once and in order.

use std::thread;
use std::time::Duration;

use corelog_engine::producer::ENTRY_BYTES;
use corelog_harness::clients::{Client, Load, installed};
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use rustix::process::{Pid, Signal, kill_process};

/// Ten keys over this many partitions give most keys a partition of their own.
const PARTITIONS: i32 = 24;

fn load(client: &Client, count: usize, pause_ms: u64) -> Load<'static> {
    Load {
        topic: client.name,
        prefix: client.name,
        codecs: &["none"],
        count,
        pause_ms,
    }
}

fn total(zones: &TestCluster, counter: &str) -> u64 {
    let brokers = zones.brokers.iter();
    brokers.map(|broker| broker.counter(counter).unwrap()).sum()
}

fn check_stored(client: &Client, brokers: &str, load: &Load) {
    let mut consumer = client.consume(brokers, load.topic, None);
    consumer.wait_for_records(load.len());
    load.check(&consumer.close());
}

#[test]
#[ignore = "requires the full client matrix"]
fn first_batches_keep_their_order_across_a_failover() {
    for client in installed() {
        let mut zones = TestCluster::start().unwrap();
        let load = load(client, 80, 100);
        zones.create_topic(load.topic, PARTITIONS).unwrap();
        let brokers = zones.addresses().join(",");
        let victim = (zones.controller_index().unwrap() + 1) % zones.brokers.len();
        thread::scope(|scope| {
            scope.spawn(|| client.produce(&brokers, &load));
            // The producer has its id, but has not yet written to most partitions.
            wait::until("a first batch is stored", || {
                total(&zones, "corelog_unknown_producer_publishes_total") > 0
            });
            // A suspended broker lets several batches of each partition get in flight.
            zones.brokers[victim].signal(libc::SIGSTOP).unwrap();
            thread::sleep(Duration::from_secs(4));
            zones.brokers[victim].kill9().unwrap();
        });
        zones.start_stopped().unwrap();
        check_stored(client, &brokers, &load);
    }
}

/// Starts brokers with room for one producer, which they evict after a second without a batch.
fn start_evicting() -> TestCluster {
    let specs = ["a", "b", "c"].map(|zone| BrokerSpec {
        arguments: vec![
            "--producer-horizon-ms=1000".to_owned(),
            format!("--producer-state-bytes-per-core={ENTRY_BYTES}"),
        ],
        ..BrokerSpec::in_zone(zone)
    });
    TestCluster::start_brokers(specs.into()).unwrap()
}

#[test]
#[ignore = "requires the full client matrix"]
fn evicted_producers_continue() {
    for client in installed() {
        let zones = start_evicting();
        let load = load(client, 3, 4_000);
        zones.create_topic(load.topic, 1).unwrap();
        let brokers = zones.addresses().join(",");
        client.produce(&brokers, &load);
        check_stored(client, &brokers, &load);
        wait::until("the producer is evicted", || {
            total(&zones, "corelog_producers_evicted_total") > 0
        });
    }
}

#[test]
#[ignore = "requires the full client matrix"]
fn evicted_producers_continue_with_several_batches_in_flight() {
    for client in installed() {
        let zones = start_evicting();
        let load = load(client, 200, 25);
        zones.create_topic(load.topic, 1).unwrap();
        let brokers = zones.addresses().join(",");
        let address = crate::wait_for_leader(&zones.addresses(), load.topic, 0);
        let position = zones.addresses().iter().position(|other| *other == address);
        let leader = &zones.brokers[position.unwrap()];
        client.produce_during(&brokers, &load, |process| {
            let pid = Pid::from_child(process);
            wait::until("a first batch is stored", || {
                total(&zones, "corelog_unknown_producer_publishes_total") > 0
            });
            // A client sends several batches at once only after a response.
            thread::sleep(Duration::from_secs(1));
            kill_process(pid, Signal::STOP).unwrap();
            wait::until("all replicas have evicted the producer", || {
                total(&zones, "corelog_producers_evicted_total") >= 3
            });
            leader.signal(libc::SIGSTOP).unwrap();
            kill_process(pid, Signal::CONT).unwrap();
            thread::sleep(Duration::from_millis(500));
            leader.signal(libc::SIGCONT).unwrap();
        });
        check_stored(client, &brokers, &load);
    }
}
