//! Address changes, address forms and listeners.

use std::net::TcpListener;

use corelog_harness::broker::free_ports;
use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use corelog_wire::FindCoordinatorRequest;

use super::recovery::corelog;
use super::{PARTITIONS, TOPIC, start_cluster};
use crate::load::Load;

/// Restarts all brokers with these peer addresses, and with all of them as seeds.
fn restart_at(zones: &mut TestCluster, addresses: &[String]) {
    for (broker, address) in zones.brokers.iter_mut().zip(addresses) {
        broker.kill9().unwrap();
        broker.set_argument("--peer-listen", address);
        broker.set_argument("--seed-brokers", &addresses.join(","));
    }
    zones.start_stopped().unwrap();
    zones.wait_converged(TOPIC).unwrap();
}

fn free_address(host: &str) -> String {
    format!("{host}:{}", free_ports::<2>().unwrap()[0])
}

#[test]
fn cluster_reforms_after_addresses_change_or_are_swapped() {
    // The fourth broker is a Raft learner.
    let mut zones =
        TestCluster::start_brokers(["a", "b", "c", "a"].map(BrokerSpec::in_zone).to_vec()).unwrap();
    zones.create_topic(TOPIC, PARTITIONS).unwrap();
    let load = Load::start(&zones.addresses(), TOPIC, PARTITIONS);
    let mut addresses = vec![String::new(); 4];
    let changes: [fn(&mut [String]); 4] = [
        |all| all.fill_with(|| free_address("127.0.0.2")),
        |all| all[..2].fill_with(|| free_address("localhost")),
        |all| all.swap(0, 2),
        |all| all.rotate_left(1),
    ];
    for change in changes {
        load.wait_for_progress();
        change(&mut addresses);
        restart_at(&mut zones, &addresses);
    }
    load.check();
}

#[test]
fn clients_receive_the_addresses_of_their_listener_over_ipv6() {
    if TcpListener::bind("[::1]:0").is_err() {
        return println!("skipped: this machine has no IPv6 loopback");
    }
    let mut zones = start_cluster();
    let external = ["127.0.0.1"; 3].map(free_address);
    for (index, broker) in zones.brokers.iter_mut().enumerate() {
        let wildcard = |address: String| address.replace("127.0.0.1", "[::]");
        broker.set_argument("--kafka-listen", &wildcard(broker.kafka_address()));
        broker.set_argument("--http-listen", &wildcard(broker.http_address()));
        broker.set_argument("--advertised-host", ["::1", "[::1]", "localhost"][index]);
        broker.set_argument("--external-kafka-listen", &external[index]);
        broker.set_argument("--external-advertised-host", "outside.example");
        broker.set_argument("--external-advertised-port", &(index + 1).to_string());
    }
    restart_at(
        &mut zones,
        &["[::1]", "[::]", "localhost"].map(free_address),
    );

    wait::until("the summary names the external listener", || {
        let log = std::fs::read_to_string(zones.brokers[0].log_path()).unwrap();
        log.contains(&format!("(external {})", external[0]))
    });
    for (internal, external) in zones.addresses().into_iter().zip(external) {
        let mut connection = Connection::open(&internal).unwrap();
        let nodes = connection.metadata().unwrap().brokers;
        assert!(
            nodes
                .iter()
                .map(|node| node.host.as_str())
                .eq(["::1", "::1", "localhost"])
        );
        let mut connection = Connection::open(&external).unwrap();
        let request = FindCoordinatorRequest {
            key: "group".into(),
            ..FindCoordinatorRequest::default()
        };
        wait::until("an external coordinator", || {
            connection.request(&request, 3).unwrap().host.as_str() == "outside.example"
        });
        let nodes = connection.metadata().unwrap().brokers;
        let expected = [1, 2, 3].map(|port| ("outside.example", port));
        assert!(
            nodes
                .iter()
                .map(|node| (node.host.as_str(), node.port))
                .eq(expected)
        );
    }
    let bootstrap = zones.addresses()[0].replace("127.0.0.1", "[::1]");
    let run = |command: &str| corelog(&format!("{command} --bootstrap {bootstrap}"), None).unwrap();
    assert!(run("cluster wait --json").contains(&bootstrap));
    run("consume orders --group readers --from earliest --exit-at-end");
}
