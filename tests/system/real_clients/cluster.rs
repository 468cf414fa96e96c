//! The cluster under test: one broker or three zones, with one node per broker or per core.

use std::time::Duration;

use corelog_harness::broker::{Broker, Options, free_ports};
use corelog_harness::http::Connection;
use corelog_harness::message_api;
use corelog_harness::zones::{BrokerSpec, TestCluster, get_json};

/// The brokers under test and their bootstrap addresses.
pub struct ClusterFixture {
    topology: Topology,
    /// Comma-separated bootstrap addresses.
    pub bootstrap_servers: String,
}

#[allow(clippy::large_enum_variant, reason = "a test has one value")]
enum Topology {
    Standalone(Broker),
    ThreeZones(TestCluster),
}

/// Advertises each core as a separate node to clients of the virtual node listeners.
const VIRTUAL_NODE_ARGUMENTS: [&str; 2] = ["--virtual-nodes", "2"];

/// Arguments that enable virtual nodes on two consecutive ports, starting at `first_listener`.
fn virtual_node_arguments(flag: &str, first_listener: String) -> Vec<String> {
    let arguments = VIRTUAL_NODE_ARGUMENTS.into_iter().chain([flag]);
    arguments
        .map(str::to_owned)
        .chain([first_listener])
        .collect()
}

impl ClusterFixture {
    /// Starts one broker as a single node.
    pub fn standalone() -> Self {
        let broker = Broker::start(Options::default()).unwrap();
        Self {
            bootstrap_servers: broker.kafka_address(),
            topology: Topology::Standalone(broker),
        }
    }

    /// Starts one broker with a node per core.
    pub fn standalone_with_virtual_nodes() -> Self {
        let [port, _] = free_ports().unwrap();
        let options = Options {
            arguments: virtual_node_arguments("--virtual-nodes-port", port.to_string()),
            ..Options::default()
        };
        Self {
            bootstrap_servers: format!("127.0.0.1:{port}"),
            topology: Topology::Standalone(Broker::start(options).unwrap()),
        }
    }

    /// Starts three zones with a node per broker.
    pub fn three_zones() -> Self {
        let zones = TestCluster::start().unwrap();
        Self {
            bootstrap_servers: zones.addresses().join(","),
            topology: Topology::ThreeZones(zones),
        }
    }

    /// Starts three zones with a node per core.
    pub fn three_zones_with_virtual_nodes() -> Self {
        let addresses = [(); 3].map(|()| {
            let [port, _] = free_ports().unwrap();
            format!("127.0.0.1:{port}")
        });
        let specs = ["a", "b", "c"].into_iter().zip(&addresses);
        let specs = specs.map(|(zone, address)| BrokerSpec {
            cores: 2,
            arguments: virtual_node_arguments("--virtual-nodes-listen", address.clone()),
            ..BrokerSpec::in_zone(zone)
        });
        let zones = TestCluster::start_brokers(specs.collect()).unwrap();
        Self {
            bootstrap_servers: addresses.join(","),
            topology: Topology::ThreeZones(zones),
        }
    }

    /// The three-zone cluster, or `None` for a standalone broker.
    pub fn zones(&self) -> Option<&TestCluster> {
        match &self.topology {
            Topology::Standalone(_) => None,
            Topology::ThreeZones(zones) => Some(zones),
        }
    }

    /// Time allowed for a change to reach every broker, and for the removal of a member that left
    /// during a coordinator move. Clients send LeaveGroup only once, so that member's session has
    /// to expire.
    pub fn propagation_timeout(&self) -> Duration {
        Duration::from_secs(if self.zones().is_some() { 30 } else { 0 })
    }

    /// All brokers.
    pub fn brokers(&self) -> &[Broker] {
        match &self.topology {
            Topology::Standalone(broker) => std::slice::from_ref(broker),
            Topology::ThreeZones(zones) => &zones.brokers,
        }
    }

    /// Opens an HTTP connection to the first broker.
    pub fn http(&self) -> Connection {
        Connection::open(&self.brokers()[0].http_address()).unwrap()
    }

    /// Creates a topic and waits until it is fully replicated.
    pub fn create_topic(&self, topic: &str, partitions: u32) {
        message_api::create_topic(&mut self.http(), topic, partitions).unwrap();
        if let Some(zones) = self.zones() {
            zones.wait_fully_replicated().unwrap();
        }
    }

    /// The topic id, which is the name of the topic's directory on disk.
    pub fn topic_id(&self, topic: &str) -> String {
        let described = get_json(&self.brokers()[0], &format!("/v1/topics/{topic}")).unwrap();
        described["id"].as_str().unwrap().to_owned()
    }
}
