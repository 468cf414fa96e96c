//! The metadata of share groups: subscriptions, retry policies and redrives.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use corelog_base::encoding::bounded;
use corelog_base::ids::{Offset, TopicId};
use corelog_base::limits::TOPIC_PARTITIONS_MAX;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::{Isolation, STRING_BYTES_MAX};

pub use crate::settings::Contract;

/// Maximum subscriptions to one topic.
pub const TOPIC_SUBSCRIPTIONS_MAX: usize = 256;

/// Maximum redrives that a subscription keeps, including finished ones.
pub const REDRIVES_MAX: usize = 16;

/// Longest key in the filter of a redrive, in bytes.
pub const REDRIVE_KEY_BYTES_MAX: usize = 1_024;

/// Maximum partitions of a dead-letter topic that can be redriven.
pub const REDRIVE_RANGES_MAX: usize = 1_024;

/// Maximum total rate of a tenant's running redrives, in messages per second.
pub const TENANT_REDRIVE_RATE_MAX: u32 = 10_000;

/// The effective settings of a subscription: those of the topic, with the group's overrides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The ordering contract.
    pub contract: Contract,
    /// Whether a dead letter blocks its key or partition until a redrive or a skip. Never set without an ordered contract.
    pub pauses_after_last_attempt: bool,
    /// Whether a message that its producer has delayed holds back its successors. Otherwise it joins its key once it is due.
    pub delay_holds_key: bool,
    /// Whether an ordered group waits for an operator when retention has deleted messages that it had not received.
    pub waits_at_gap: bool,
    /// How long the group backs off while nearly all messages fail, before attempts count again. Zero turns this off.
    pub outage_ms_max: u64,
    /// Whether an operator has paused the group (`corelog.paused`).
    pub is_paused: bool,
    /// Maximum number of deliveries, including the first.
    pub attempts_max: u32,
    /// The backoff after the first failure. It doubles with each attempt.
    pub backoff_ms: u64,
    /// The longest backoff.
    pub backoff_max_ms: u64,
    /// How long after its first delivery a message may be retried.
    pub deadline_ms: Option<u64>,
    /// The lease duration for clients that do not choose one.
    pub lease_ms: u32,
    /// Maximum total duration of a lease, including extensions.
    pub lease_total_ms_max: u64,
    /// Delivery from a partition pauses while it has produced this many dead letters in a minute.
    pub dead_letters_per_minute_max: Option<u32>,
    /// The name of the dead-letter topic.
    pub dead_letter_topic: String,
    /// Whether the broker creates that topic when it is missing. It never creates a configured one.
    pub creates_dead_letter_topic: bool,
    /// The source records that are delivered (`share.isolation.level`).
    pub isolation: Isolation,
}

/// A group's subscription to a topic. It belongs to an internal topic, whose partition `i` is the
/// retry log of source partition `i`.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Subscription {
    /// The group, in the tenant of the source topic.
    #[cbor(n(0), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
    pub group: String,
    /// The source topic.
    #[n(1)]
    pub source: TopicId,
    /// The messages that the subscription delivers.
    #[n(2)]
    pub kind: SubscriptionKind,
    /// The first offset of each partition. A partition that was added later starts at zero.
    #[cbor(
        n(3),
        decode_with = "bounded::<{ TOPIC_PARTITIONS_MAX as usize }, _, _>"
    )]
    pub start_offsets: Vec<Offset>,
    /// A random SipHash key for receipts, key hashes and jitter. Clients never see it.
    #[n(4)]
    pub secret: (u64, u64),
    /// Recent redrives into this subscription, oldest first.
    #[cbor(n(5), decode_with = "bounded::<REDRIVES_MAX, _, _>")]
    pub redrives: Vec<Redrive>,
    /// The latest topics that have received its dead letters before the group's setting changed, oldest first.
    #[n(6)]
    pub former_dead_letter_topics: Option<Vec<TopicId>>,
    /// The order while neither the group nor the topic sets one.
    #[cbor(n(7), default, skip_if = "DefaultOrder::is_unordered")]
    pub default_order: DefaultOrder,
}

/// Omits the secret.
impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("group", &self.group)
            .field("source", &self.source)
            .field("kind", &self.kind)
            .field("start_offsets", &self.start_offsets)
            .field("redrives", &self.redrives)
            .finish_non_exhaustive()
    }
}

/// The messages that a subscription delivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SubscriptionKind {
    /// The source topic and redrives.
    #[n(0)]
    Share,
    /// Only redrives of another group's dead letters.
    #[n(1)]
    Shadow,
    /// None. The retry log is the dead-letter outbox of a consumer group.
    #[n(2)]
    Consumer,
}

/// The order of a subscription for which neither the group nor the topic sets one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum DefaultOrder {
    /// That of Kafka's share consumers, and of the groups from before [`crate::FeatureLevel::V0_3`].
    #[default]
    #[n(0)]
    Unordered,
    /// The order of each key within its partition.
    #[n(1)]
    Key,
    /// Like [`Self::Key`], until the first fetch decides. A reset or a redrive has created the subscription.
    #[n(2)]
    Undecided,
}

impl DefaultOrder {
    /// Whether this is [`Self::Unordered`], which is not encoded.
    pub fn is_unordered(&self) -> bool {
        *self == Self::Unordered
    }
}

/// The random id of a redrive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct RedriveId(pub u64);

/// A redelivery of dead letters. The retry logs store its progress.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Redrive {
    /// The id.
    #[n(0)]
    pub id: RedriveId,
    /// The retry topic of the subscription that produced the dead letters.
    #[n(1)]
    pub origin: TopicId,
    /// The topic that stores the dead letters.
    #[n(2)]
    pub dead_letter_topic: TopicId,
    /// The frozen scope: the start and end offset of each partition of that topic.
    #[cbor(n(3), decode_with = "bounded::<REDRIVE_RANGES_MAX, _, _>")]
    pub ranges: Vec<(Offset, Offset)>,
    /// Selects dead letters within the scope.
    #[n(4)]
    pub filter: DeadLetterFilter,
    /// Maximum number of messages per second, over all partitions.
    #[n(5)]
    pub rate_per_s: u32,
    /// The requested state.
    #[n(6)]
    pub state: RedriveState,
    /// The creation time, in milliseconds since the Unix epoch.
    #[n(7)]
    pub created_ms: u64,
}

/// The requested state of a redrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RedriveState {
    /// Runs until the end of its scope.
    #[n(0)]
    Running,
    /// Can be resumed.
    #[n(1)]
    Paused,
    /// Cannot be resumed.
    #[n(2)]
    Canceled,
    /// Has reached the end of its scope in all partitions.
    #[n(3)]
    Completed,
}

impl RedriveState {
    /// Whether the state can no longer change.
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Canceled | Self::Completed)
    }
}

/// Selects dead letters. An absent field matches all of them, and range ends are exclusive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct DeadLetterFilter {
    /// The earliest failure time, in milliseconds since the Unix epoch.
    #[n(0)]
    pub from_ms: Option<u64>,
    /// The end of the failure times.
    #[n(1)]
    pub to_ms: Option<u64>,
    /// The class of the last error.
    #[n(2)]
    pub error_class: Option<ErrorClass>,
    /// The message key.
    #[n(3)]
    pub key: Option<ByteVec>,
    /// The source partition.
    #[n(4)]
    pub partition: Option<u32>,
    /// The first source offset.
    #[n(5)]
    pub from_offset: Option<Offset>,
    /// The end of the source offsets.
    #[n(6)]
    pub to_offset: Option<Offset>,
}

/// The class of a failed attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum ErrorClass {
    /// A retry may succeed.
    #[default]
    #[n(0)]
    Transient,
    /// The message is dead-lettered without a retry.
    #[n(1)]
    Permanent,
    /// The lease ended without a settlement.
    #[n(2)]
    LeaseExpired,
}

impl ErrorClass {
    /// The name in headers and in the HTTP API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Transient => "transient",
            Self::Permanent => "permanent",
            Self::LeaseExpired => "lease_expired",
        }
    }

    /// The inverse of [`Self::name`].
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::Transient, Self::Permanent, Self::LeaseExpired];
        all.into_iter().find(|class| class.name() == name)
    }
}
