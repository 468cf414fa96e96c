//! A broker stays within its process limits, and serves health and admin requests when a resource
//! runs out.

use std::net::TcpStream;
use std::{fs, thread};

use corelog_harness::broker::{Broker, Options};
use corelog_harness::message_api::{self, create_topic};
use corelog_harness::wait;
use corelog_harness::{http, kafka};
use corelog_steps::resource_limits::{assert_admin_works, produce};
use corelog_wire::ErrorCode;

const SMALL_VOLUME: &str = "mkdir -p $0; mount -t tmpfs -o size=256m none $0";
const SMALL_BUDGET: &str = "export CORELOG_MEMORY_BYTES_PER_CORE=16777216";

/// Starts a broker on one core, with the topics `orders` and `spare`.
fn start(setup: &str, partitions: u32) -> Broker {
    let options = Options {
        cores: 1,
        is_cluster_member: true,
        setup: Some(setup.to_owned()),
        ..Options::default()
    };
    let broker = Broker::start(options).unwrap();
    create_topic(&mut http(&broker), "orders", partitions).unwrap();
    create_topic(&mut http(&broker), "spare", 1).unwrap();
    broker
}

fn http(broker: &Broker) -> http::Connection {
    http::Connection::open(&broker.http_address()).unwrap()
}

fn kafka(broker: &Broker) -> kafka::Connection {
    kafka::Connection::open(&broker.kafka_address()).unwrap()
}

#[test]
#[ignore = "requires root"]
fn many_partitions_fit_a_small_volume_and_release_preallocated_space() {
    let broker = start(SMALL_VOLUME, 50);
    let preallocated = || broker.counter("corelog_preallocated_bytes").unwrap();
    let mut client = kafka(&broker);
    let mut peak = 0;
    for index in 0..300 {
        assert_eq!(produce(&mut client, index / 6, 1), ErrorCode::NONE);
        peak = peak.max(preallocated());
    }
    assert!((1..=(256 << 20) / 20).contains(&peak), "{peak}");
    wait::until("preallocated space is released", || preallocated() == 0);
    assert_eq!(produce(&mut client, 0, 1), ErrorCode::NONE);
    assert_eq!(client.fetch("orders", 0, 0).unwrap().high_watermark, 7);
}

#[test]
#[ignore = "requires root"]
fn full_volume_serves_admin_requests_and_recovers_after_a_deletion() {
    let broker = start(SMALL_VOLUME, 1);
    let mut client = kafka(&broker);
    let stored = (0..3_000)
        .take_while(|_| produce(&mut client, 0, 1) == ErrorCode::NONE)
        .count();
    assert!((2_300..2_700).contains(&stored), "{stored}");
    wait::until("the disk is reported full", || !broker.is_ready());
    assert_admin_works(&broker, 503);
    let deleted = http(&broker).request("DELETE", "/v1/topics/orders", b"");
    assert_eq!(deleted.unwrap().status, 204);
    wait::until("free space", || {
        create_topic(&mut http(&broker), "orders", 1).is_ok()
    });
}

#[test]
fn connection_flood_leaves_descriptors_for_logs_and_admin_requests() {
    let broker = start("ulimit -n 400", 60);
    let mut client = kafka(&broker);
    assert_eq!(produce(&mut client, 0, 1), ErrorCode::NONE);
    let addresses = [broker.kafka_address(), broker.http_address()];
    let connect = |index: usize| TcpStream::connect(&addresses[index % 2]).unwrap();
    let flood: Vec<_> = (0..600).map(connect).collect();
    for partition in 0..60 {
        assert_eq!(produce(&mut client, partition, 1), ErrorCode::NONE);
    }
    assert_admin_works(&broker, 200);
    let publish = || message_api::publish(&mut http(&broker), "orders", &[("key", "value")]);
    assert!(
        publish()
            .unwrap_err()
            .to_string()
            .contains("connections_per_core_max")
    );
    assert!(kafka(&broker).fetch("orders", 0, 0).is_err());
    drop(flood);
    wait::until("a free connection slot", || publish().is_ok());
    assert!(
        !fs::read_to_string(broker.log_path())
            .unwrap()
            .contains("Too many open files")
    );
}

#[test]
fn concurrent_load_far_above_the_memory_budget_completes() {
    let broker = start(SMALL_BUDGET, 1);
    thread::scope(|scope| {
        for _ in 0..64 {
            scope.spawn(|| {
                let mut client = kafka(&broker);
                assert_eq!(produce(&mut client, 0, 9), ErrorCode::NONE);
                wait::until("records", || {
                    client.fetch("orders", 0, 0).unwrap().records.bytes_len() > 0
                });
            });
        }
    });
}

#[test]
#[ignore = "requires root"]
fn memory_budget_follows_the_cgroup_limit() {
    // Write the files of both cgroup versions, because the kernel determines which one the broker
    // reads.
    let setup = "cd /sys/fs; mount -t tmpfs none cgroup; mkdir cgroup/memory; \
                 echo 268435456 | tee cgroup/memory.max > cgroup/memory/memory.limit_in_bytes; cd -";
    let broker = start(setup, 1);
    assert_eq!(
        broker.counter("corelog_memory_budget_limit_bytes").unwrap(),
        64 << 20
    );
    assert!(broker.log_tail().contains("memory_bytes_per_core=67108864"));
}

#[test]
fn configured_capacity_caps_are_enforced() {
    // Topics can use 24 of the replicas, and the others are reserved for dead letters.
    let setup = "export CORELOG_TOPICS_MAX=3 CORELOG_PARTITIONS_PER_TOPIC_MAX=4 CORELOG_PARTITIONS_PER_BROKER_MAX=26 \
                 CORELOG_GROUPS_PER_CORE_MAX=1 CORELOG_OFFSETS_PER_GROUP_MAX=1";
    let broker = start(setup, 1);
    let create = |name, partitions| {
        create_topic(&mut http(&broker), name, partitions).map_err(|error| error.to_string())
    };
    assert!(
        create("third", 5)
            .unwrap_err()
            .contains("partitions_per_topic_max")
    );
    create("third", 4).unwrap();
    assert!(create("fourth", 1).unwrap_err().contains("topics_max"));
    let grown = http(&broker).request("PATCH", "/v1/topics/orders", br#"{"partitions":4}"#);
    assert!(
        grown
            .unwrap()
            .json()
            .unwrap()
            .to_string()
            .contains("partitions_per_broker_max")
    );
    let mut client = kafka(&broker);
    client.commit("first", "orders", 0, 0).unwrap();
    assert!(client.commit("first", "spare", 0, 0).is_err());
    assert!(client.commit("second", "orders", 0, 0).is_err());
}
