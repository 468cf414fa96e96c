//! How a listener names those who keep partitions: each broker as one node, or each of its cores as one, so that ordinary
//! clients connect straight to the core that leads.
//!
//! Invariants:
//! 1. On one listener every node that an answer names is a node of its Metadata.
//! 2. A broker's first node has the broker's own id, and where a client names replicas by nodes, those of one broker are
//!    the same broker.

use corelog_engine::identity::{BrokerId, CoreIndex};
use corelog_engine::metadata::{Address, Broker, Image, Replica};
use corelog_wire::WireString;

use super::{EXTERNAL_LISTENER, LISTENER, Node, node_id};

/// The addresses of the first and the last of a broker's nodes; those between have the ports between.
pub const NODE_LISTENERS: [&str; 2] = ["kafka-node-first", "kafka-node-last"];

/// From one node of a broker to its next one. Brokers that show nodes have smaller ids.
pub const NODE_STRIDE: u32 = 1_000;

/// What a connection's listener takes for a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Addressing {
    /// A broker.
    #[default]
    Brokers,
    /// A broker at its external address. Brokers without one are omitted.
    External,
    /// A share of a broker's cores, where it has such nodes; else the broker.
    Cores,
}

impl Addressing {
    /// The node that serves a core of a broker, if the cluster knows where clients reach it.
    pub fn node(self, image: &Image, id: BrokerId, core: CoreIndex) -> Option<Node> {
        let broker = image.broker(id)?;
        let (index, address, port) = match self.nodes_of(broker) {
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
            id: numbered(id, index),
            host: WireString::from(address.host.as_str()),
            port: i32::from(port),
            rack: WireString::from(broker.zone.as_str()),
        })
    }

    /// The id of the node that serves a core of a broker.
    pub fn node_id(self, image: &Image, id: BrokerId, core: CoreIndex) -> i32 {
        let nodes = image.broker(id).and_then(|broker| self.nodes_of(broker));
        numbered(id, nodes.map_or(0, |(_, count)| core.get() % count))
    }

    /// Whether the broker has the listener that the client connected to.
    pub fn has_listener(self, image: &Image, id: BrokerId) -> bool {
        let is_external = |broker: &Broker| broker.address(EXTERNAL_LISTENER).is_some();
        self != Self::External || image.broker(id).is_some_and(is_external)
    }

    /// The id of the node that keeps a replica.
    pub fn keeper(self, image: &Image, replica: &Replica) -> i32 {
        self.node_id(image, replica.broker, replica.core)
    }

    /// All nodes that clients reach: whoever counts as dead is left out.
    pub fn nodes(self, image: &Image) -> Vec<Node> {
        let living = image.brokers().filter(|(_, broker)| !broker.fenced);
        let of_broker = living.flat_map(|(id, broker)| {
            let count = self.nodes_of(broker).map_or(1, |(_, count)| count);
            (0..count).filter_map(move |index| self.node(image, id, CoreIndex(index)))
        });
        of_broker.collect()
    }

    /// The broker that a client means by the id of a node.
    pub fn broker(self, node: i32) -> i32 {
        match self {
            Self::Brokers | Self::External => node,
            Self::Cores => node % NODE_STRIDE as i32,
        }
    }

    /// Where the nodes of a broker begin, and how many there are.
    fn nodes_of(self, broker: &Broker) -> Option<(&Address, u16)> {
        if self != Self::Cores {
            return None;
        }
        let [first, last] = NODE_LISTENERS.map(|listener| broker.address(listener));
        let (first, last) = first.zip(last)?;
        Some((first, last.port.checked_sub(first.port)?.saturating_add(1)))
    }
}

fn numbered(broker: BrokerId, index: u16) -> i32 {
    node_id(broker).saturating_add(i32::from(index) * NODE_STRIDE as i32)
}
