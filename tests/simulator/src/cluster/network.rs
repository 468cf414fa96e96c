//! The virtual network between brokers. Each message has its own latency, so messages are
//! reordered. They may also be lost, duplicated or heavily delayed, and links may fail in one
//! direction.

use std::collections::BTreeSet;

use corelog_engine::ids::{BrokerId, CoreIndex, IncarnationId, LogId, PartitionId};
use corelog_engine::partition::protocol::{ControlRequest, PeerMessage, ReplicaReport};
use corelog_engine::request::RequestResult;

use super::calls::{Call, Caller};
use crate::rng::Rng;

/// A message in transit between brokers.
#[derive(Clone, Debug)]
pub struct Envelope {
    /// Sender.
    pub from: BrokerId,
    /// Recipient.
    pub to: BrokerId,
    /// Message body.
    pub payload: Payload,
}

/// The body of a message between brokers.
#[derive(Clone, Debug)]
pub enum Payload {
    /// From a replica to a replica.
    Peer(CoreIndex, PeerMessage),
    /// From a replica to the controller.
    Report(PartitionId, LogId, ReplicaReport),
    /// From a controller to a replica.
    Control(CoreIndex, PartitionId, ControlRequest),
    /// A broker's session heartbeat.
    Heartbeat(IncarnationId),
    /// The controller's heartbeat response.
    HeartbeatResponse(IncarnationId),
    /// A notification from the sender's host that this process has exited.
    ProcessExited(IncarnationId),
    /// From a core to a partition leader.
    Call(Box<Call>),
    /// The leader's response.
    CallResponse(Caller, Box<RequestResult>),
}

/// Network latency and fault rates. A rate of zero disables the fault.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetworkConditions {
    /// Maximum latency of a message that is not late, in microseconds.
    pub latency_us: u64,
    /// One in N messages is lost.
    pub lost_one_in: u64,
    /// One in N messages is duplicated.
    pub duplicated_one_in: u64,
    /// One in N messages is late.
    pub late_one_in: u64,
    /// Maximum latency of a late message, in microseconds.
    pub late_us: u64,
}

/// Selects the messages to hold.
struct MessageFilter(Box<dyn Fn(&Envelope) -> bool>);

impl std::fmt::Debug for MessageFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MessageFilter")
    }
}

/// Link state and held messages.
#[derive(Debug, Default)]
pub struct Network {
    /// Latency and fault rates.
    pub conditions: NetworkConditions,
    /// The distance between any two brokers, as a one-way delay in microseconds. If set, it replaces the random latency, so
    /// that messages keep their order.
    pub delay_us: u64,
    failed_links: BTreeSet<(BrokerId, BrokerId)>,
    /// Messages that match this filter are queued in `held`.
    hold_filter: Option<MessageFilter>,
    held: Vec<Envelope>,
}

impl Network {
    /// Creates a fully connected network.
    pub fn new(conditions: NetworkConditions) -> Self {
        Self {
            conditions,
            ..Self::default()
        }
    }

    /// Whether messages from `from` reach `to`.
    pub fn is_connected(&self, from: BrokerId, to: BrokerId) -> bool {
        from == to || !self.failed_links.contains(&(from, to))
    }

    /// Whether the link works in both directions.
    pub fn is_connected_both_ways(&self, broker: BrokerId, other: BrokerId) -> bool {
        self.is_connected(broker, other) && self.is_connected(other, broker)
    }

    /// Blocks messages from `from` to `to`.
    pub fn disconnect(&mut self, from: BrokerId, to: BrokerId) {
        self.failed_links.insert((from, to));
    }

    /// Unblocks messages from `from` to `to`.
    pub fn reconnect(&mut self, from: BrokerId, to: BrokerId) {
        self.failed_links.remove(&(from, to));
    }

    /// Restores all links.
    pub fn reconnect_all(&mut self) {
        self.failed_links.clear();
    }

    /// Holds messages that match `predicate` until [`Network::release`].
    pub fn hold(&mut self, predicate: impl Fn(&Envelope) -> bool + 'static) {
        self.hold_filter = Some(MessageFilter(Box::new(predicate)));
    }

    /// Stops holding new messages. Messages already held remain so until [`Network::release`].
    pub fn stop_holding(&mut self) {
        self.hold_filter = None;
    }

    /// Stops holding messages and returns the held ones in send order.
    pub fn release(&mut self) -> Vec<Envelope> {
        self.hold_filter = None;
        std::mem::take(&mut self.held)
    }

    /// Returns the held messages.
    pub fn held(&self) -> &[Envelope] {
        &self.held
    }

    /// Holds the message if it matches the filter, and otherwise returns it.
    pub fn accept(&mut self, envelope: Envelope) -> Option<Envelope> {
        let is_held = |predicate: &MessageFilter| (predicate.0)(&envelope);
        if self.hold_filter.as_ref().is_some_and(is_held) {
            self.held.push(envelope);
            return None;
        }
        Some(envelope)
    }

    /// Samples the delays of a message's zero, one or two deliveries, in microseconds.
    pub fn delays(&self, is_loopback: bool, rng: &mut Rng) -> [Option<u64>; 2] {
        let conditions = &self.conditions;
        if is_loopback {
            return [Some(rng.skewed(50)), None];
        }
        if rng.one_in(conditions.lost_one_in) {
            return [None, None];
        }
        let sample_delay = |rng: &mut Rng| {
            if rng.one_in(conditions.late_one_in) {
                rng.below(conditions.late_us + 1)
            } else if self.delay_us > 0 {
                self.delay_us
            } else {
                1 + rng.skewed(conditions.latency_us)
            }
        };
        let first = sample_delay(rng);
        let second = rng
            .one_in(conditions.duplicated_one_in)
            .then(|| sample_delay(rng));
        [Some(first), second]
    }
}
