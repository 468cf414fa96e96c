//! The controller's record of a broker that runs, but much worse than the others.

use minicbor::{Decode, Encode};

/// Why a broker is demoted, the most severe cause first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum DemotionCause {
    /// Its disk completes no writes. It can store neither records nor metadata, so it also loses its session.
    #[n(0)]
    HungDisk,
    /// The process or one of its cores is repeatedly kept from running.
    #[n(1)]
    StalledCore,
    /// Its durable writes are slow.
    #[n(2)]
    SlowDisk,
    /// Most of its replication links lose packets.
    #[n(3)]
    LossyNetwork,
}

impl DemotionCause {
    /// The metric label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::HungDisk => "hung_disk",
            Self::StalledCore => "stalled_core",
            Self::SlowDisk => "slow_disk",
            Self::LossyNetwork => "lossy_network",
        }
    }

    /// The rest of a sentence that begins with the broker.
    pub const fn problem(self) -> &'static str {
        match self {
            Self::HungDisk => "is demoted: its disk does not complete writes",
            Self::StalledCore => "is demoted: its cores have been stalling",
            Self::SlowDisk => "is demoted: its disk has been slow",
            Self::LossyNetwork => "is demoted: its network has been losing packets",
        }
    }
}
