//! What an operator has decided about a broker.

use core::fmt;

use minicbor::{Decode, Encode};

/// The operation that is in effect on a broker. There is at most one, and it lasts across restarts until it is canceled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum BrokerMode {
    /// No operation is in effect.
    #[n(0)]
    Active,
    /// The broker keeps its replicas and leaders, and is avoided for new ones.
    #[n(1)]
    Cordoned,
    /// The broker keeps its replicas, and its leaders move to other brokers.
    #[n(2)]
    Drained,
    /// The broker's replicas and its controller vote move to other brokers.
    #[n(3)]
    Decommissioning,
}

impl BrokerMode {
    /// The `corelog cluster` command that starts this mode, and ends it with `--cancel`.
    pub const fn command(self) -> Option<&'static str> {
        match self {
            Self::Active => None,
            Self::Cordoned => Some("cordon"),
            Self::Drained => Some("drain"),
            Self::Decommissioning => Some("decommission"),
        }
    }
}

impl fmt::Display for BrokerMode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Active => "active",
            Self::Cordoned => "cordoned",
            Self::Drained => "drained",
            Self::Decommissioning => "decommissioning",
        })
    }
}
