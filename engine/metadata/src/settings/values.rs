//! The types of settings whose values also occur in requests.

use corelog_base::mutations::{Rule, holds};
use minicbor::{Decode, Encode};

/// The durability of an acknowledged publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Durability {
    /// On stable storage of one broker.
    #[n(0)]
    OneDisk,
    /// On stable storage of two brokers, which may be in one zone.
    #[n(2)]
    TwoBrokers,
    /// On stable storage in two zones. Each voter of a partition then has a zone of its own.
    #[n(1)]
    TwoZones,
}

impl Durability {
    /// The number of voting replicas that a partition needs to acknowledge a publish.
    pub const fn min_replicas(self) -> usize {
        match self {
            Self::OneDisk => 1,
            Self::TwoBrokers | Self::TwoZones => 2,
        }
    }

    /// The name used in topic configuration and in responses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::OneDisk => "one-disk",
            Self::TwoBrokers => "two-brokers",
            Self::TwoZones => "two-zones",
        }
    }
}

/// The target of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OffsetQuery {
    /// The oldest retained record (Kafka: -2).
    #[n(0)]
    Earliest,
    /// The high watermark (Kafka: -1).
    #[n(1)]
    Latest,
    /// The record with the highest timestamp (Kafka: -3).
    #[n(2)]
    MaxTimestamp,
    /// The first record with a timestamp at or after this one, in milliseconds since the Unix
    /// epoch.
    #[n(3)]
    AtOrAfterMs(#[n(0)] u64),
    /// The oldest record of the local tier (Kafka: -4).
    #[n(4)]
    EarliestLocal,
    /// The newest record of the remote tier, if there is one (Kafka: -5).
    #[n(5)]
    LatestTiered,
}

/// The membership protocol of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum GroupType {
    /// One of the members assigns the partitions, or the group only stores offsets.
    #[default]
    #[n(0)]
    Classic,
    /// The coordinator assigns each partition to one member (KIP-848).
    #[n(1)]
    Consumer,
    /// Members lease individual messages (KIP-932).
    #[n(2)]
    Share,
}

impl GroupType {
    /// The name on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
        }
    }

    /// Whether this is [`Self::Classic`], which is not encoded.
    pub fn is_classic(&self) -> bool {
        *self == Self::Classic
    }
}

/// Which records a read returns (Kafka's `isolation.level`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Isolation {
    /// All records below the high watermark, including those of open and aborted transactions.
    #[default]
    #[n(0)]
    ReadUncommitted,
    /// The records below the last stable offset, except those of aborted transactions.
    #[n(1)]
    ReadCommitted,
}

impl Isolation {
    /// Whether this is [`Self::ReadUncommitted`], which is not encoded.
    pub fn is_uncommitted(&self) -> bool {
        *self == Self::ReadUncommitted
    }
}

/// The ordering contract of a topic, set by `corelog.order`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Contract {
    /// Later messages proceed while a message waits for a retry.
    #[n(0)]
    DeadLetter,
    /// Like `DeadLetter`, and each message carries a version.
    #[n(1)]
    ConvergeByVersion,
    /// Later messages of the same key wait.
    #[n(2)]
    PauseKey,
    /// All later messages of the partition wait.
    #[n(3)]
    PausePartition,
}

impl Contract {
    /// All contracts.
    pub const ALL: [Self; 4] = [
        Self::DeadLetter,
        Self::ConvergeByVersion,
        Self::PauseKey,
        Self::PausePartition,
    ];

    /// The value of `corelog.order`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::DeadLetter => "none",
            Self::ConvergeByVersion => "version",
            Self::PauseKey => "key",
            Self::PausePartition => "partition",
        }
    }

    /// Whether a failed message blocks its successors.
    pub const fn is_ordered(self) -> bool {
        matches!(self, Self::PauseKey | Self::PausePartition)
    }

    /// Whether a key may move only in a cutover, because its messages are ordered or have ascending versions.
    pub fn needs_cutover(self) -> bool {
        self.is_ordered() || (self == Self::ConvergeByVersion && holds(Rule::VersionedCutover))
    }
}
