//! The types of settings, and of the values in requests that correspond to them.

use alloc::format;

use corelog_base::ids::{BrokerId, PartitionId, TopicId};
use corelog_base::mutations::{Rule, holds};
use corelog_batch::{Codec, payload::parse_hex};
use minicbor::{Decode, Encode};

use super::catalog::list_items;
use super::row::{Value, choices};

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

choices!(Durability: OneDisk = "one-disk", TwoBrokers = "two-brokers", TwoZones = "two-zones");

impl Durability {
    /// The number of voting replicas that a partition needs to acknowledge a publish.
    pub const fn min_replicas(self) -> usize {
        match self {
            Self::OneDisk => 1,
            Self::TwoBrokers | Self::TwoZones => 2,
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

choices!(GroupType: Classic = "classic", Consumer = "consumer", Share = "share");

impl GroupType {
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

choices!(Isolation: ReadCommitted = "read_committed", ReadUncommitted = "read_uncommitted");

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

choices!(Contract: DeadLetter = "none", ConvergeByVersion = "version", PauseKey = "key", PausePartition = "partition");

impl Contract {
    /// Whether a failed message blocks its successors.
    pub const fn is_ordered(self) -> bool {
        matches!(self, Self::PauseKey | Self::PausePartition)
    }

    /// Whether a key may move only in a cutover, because its messages are ordered or have ascending versions.
    pub fn needs_cutover(self) -> bool {
        self.is_ordered() || (self == Self::ConvergeByVersion && holds(Rule::VersionedCutover))
    }
}

/// What happens to the messages that are ordered behind a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterLastAttempt {
    /// They wait until it is redriven or skipped.
    Pause,
    /// They are delivered.
    Continue,
}

choices!(AfterLastAttempt: Pause = "pause", Continue = "continue");

/// What an ordered group does when retention has deleted messages that it had not received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnGap {
    /// It waits for an operator.
    Wait,
    /// It delivers the messages that remain.
    Continue,
}

choices!(OnGap: Wait = "wait", Continue = "continue");

/// The value of `cleanup.policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupPolicy {
    pub(super) deletes: bool,
    pub(super) compacts: bool,
}

impl Value<'_> for CleanupPolicy {
    #[inline]
    fn from_text(text: &str) -> Option<Self> {
        // Every publish reads this setting, and nearly every topic has a single policy.
        let has = |policy| match text {
            "delete" | "compact" => text == policy,
            _ => list_items(text).any(|listed| listed == policy),
        };
        let (deletes, compacts) = (has("delete"), has("compact"));
        Some(Self { deletes, compacts })
    }
}

/// The replicas to which a throttle applies (KIP-73).
#[derive(Clone, Copy, Debug)]
pub struct ReplicaList<'a>(&'a str);

impl ReplicaList<'_> {
    /// Whether the list covers the replica of a partition on `broker`.
    pub fn contains(self, id: PartitionId, broker: BrokerId) -> bool {
        let pair = format!("{}:{broker}", id.partition);
        list_items(self.0).any(|item| item == "*" || item == pair)
    }
}

impl<'a> Value<'a> for ReplicaList<'a> {
    fn from_text(text: &'a str) -> Option<Self> {
        Some(Self(text))
    }
}

/// `None` keeps the producer's codec.
impl Value<'_> for Option<Codec> {
    fn from_text(text: &str) -> Option<Self> {
        Some(match text {
            "producer" => None,
            "uncompressed" => Some(Codec::None),
            "gzip" => Some(Codec::Gzip),
            "snappy" => Some(Codec::Snappy),
            "lz4" => Some(Codec::Lz4),
            "zstd" => Some(Codec::Zstd),
            _ => return None,
        })
    }
}

impl Value<'_> for TopicId {
    fn from_text(text: &str) -> Option<Self> {
        parse_hex(text).map(Self)
    }
}
