//! Maps brokers to Kafka nodes. A listener advertises either one node per broker or one node per
//! core. The latter lets standard clients connect directly to the core that leads a partition.
//!
//! Invariants:
//! 1. Every node referenced in a response also appears in the Metadata response of the same
//!    listener.
//! 2. A broker's first node has the broker's id. In a client's replica assignment, any node of a
//!    broker refers to that broker.

use corelog_engine::catalog::Placement;
use corelog_engine::ids::{BrokerId, CoreIndex};
use corelog_engine::metadata::{Address, Broker, Replica};
use corelog_wire::WireString;

use super::{EXTERNAL_LISTENER, LISTENER, Node, node_id};

/// The listener names of a broker's first and last per-core node. The other nodes use the ports in
/// between.
pub const NODE_LISTENERS: [&str; 2] = ["kafka-node-first", "kafka-node-last"];

/// The difference between consecutive node ids of one broker. A broker with per-core nodes must
/// have an id below this value.
pub const NODE_STRIDE: u32 = 1_000;

/// The way a listener maps brokers to nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Addressing {
    /// One node per broker.
    #[default]
    Brokers,
    /// A broker at its external address. Brokers without one are omitted.
    External,
    /// One node per subset of a broker's cores. A broker without per-core listeners is a single
    /// node.
    Cores,
}

impl Addressing {
    /// Returns the node that serves a core, or `None` if the broker has no matching advertised
    /// address.
    pub fn node(self, placement: Placement<'_>, id: BrokerId, core: CoreIndex) -> Option<Node> {
        let broker = placement.broker(id)?;
        let (index, address, port) = match self.core_nodes(broker) {
            Some((first, count)) => {
                let index = core.get() % count;
                (index, first, first.port.saturating_add(index))
            }
            None => {
                let address = broker.address(match self {
                    Self::External => EXTERNAL_LISTENER,
                    Self::Brokers | Self::Cores => LISTENER,
                })?;
                (0, address, address.port)
            }
        };
        Some(Node {
            id: indexed_node_id(id, index),
            host: WireString::from(address.host.as_str()),
            port: i32::from(port),
            rack: WireString::from(broker.zone.as_str()),
        })
    }

    /// The id of the node that serves a core of a broker.
    pub fn node_id(self, placement: Placement<'_>, id: BrokerId, core: CoreIndex) -> i32 {
        let nodes = placement
            .broker(id)
            .and_then(|broker| self.core_nodes(broker));
        indexed_node_id(id, nodes.map_or(0, |(_, count)| core.get() % count))
    }

    /// Whether the broker has the listener that the client connected to.
    pub fn has_listener(self, placement: Placement<'_>, id: BrokerId) -> bool {
        let is_external = |broker: &Broker| broker.address(EXTERNAL_LISTENER).is_some();
        self != Self::External || placement.broker(id).is_some_and(is_external)
    }

    /// Returns the id of the node that hosts a replica.
    pub fn replica_node_id(self, placement: Placement<'_>, replica: &Replica) -> i32 {
        self.node_id(placement, replica.broker, replica.core)
    }

    /// Returns the nodes of all unfenced brokers.
    pub fn nodes(self, placement: Placement<'_>) -> Vec<Node> {
        let live = placement.brokers().filter(|(_, broker)| !broker.fenced);
        let nodes = live.flat_map(|(id, _)| self.nodes_of(placement, id));
        nodes.collect()
    }

    /// Returns the nodes of one broker, even if it is fenced.
    pub fn nodes_of(self, placement: Placement<'_>, id: BrokerId) -> impl Iterator<Item = Node> {
        let core_nodes = placement
            .broker(id)
            .and_then(|broker| self.core_nodes(broker));
        let count = core_nodes.map_or(1, |(_, count)| count);
        (0..count).filter_map(move |index| self.node(placement, id, CoreIndex(index)))
    }

    /// Returns the broker id for a node id sent by a client.
    pub fn broker(self, node: i32) -> i32 {
        match self {
            Self::Brokers | Self::External => node,
            Self::Cores => node % NODE_STRIDE as i32,
        }
    }

    /// Returns the first address and the count of a broker's per-core nodes.
    fn core_nodes(self, broker: &Broker) -> Option<(&Address, u16)> {
        if self != Self::Cores {
            return None;
        }
        let [first, last] = NODE_LISTENERS.map(|listener| broker.address(listener));
        let (first, last) = first.zip(last)?;
        Some((first, last.port.checked_sub(first.port)?.saturating_add(1)))
    }
}

fn indexed_node_id(broker: BrokerId, index: u16) -> i32 {
    node_id(broker).saturating_add(i32::from(index) * NODE_STRIDE as i32)
}
