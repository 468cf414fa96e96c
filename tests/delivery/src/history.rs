//! The observations of clients. Times that end in `_us` are microseconds on the clock of the test.

use std::collections::{BTreeMap, BTreeSet};

/// The interval in which an operation can take effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// When the request was sent.
    pub start_us: u64,
    /// When the response arrived, or `u64::MAX` if the request may still be in progress.
    pub end_us: u64,
}

impl Span {
    /// The span of a request with a response.
    pub fn new(start_us: u64, end_us: u64) -> Self {
        Self { start_us, end_us }
    }

    /// The span of a request without a response.
    pub fn open(start_us: u64) -> Self {
        Self::new(start_us, u64::MAX)
    }
}

/// The messages that must be delivered in offset order, from the weakest order to the strictest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    /// None.
    #[default]
    Unordered,
    /// Those with the same key.
    Key,
    /// All.
    Partition,
}

/// The changes of the order during a history.
#[derive(Clone, Copy, Debug)]
pub struct OrderChanges {
    /// When the first was requested.
    pub first_us: u64,
    /// The strictest order before or after any of them.
    pub strictest: Order,
}

/// The settings of the group and the assumptions about the brokers' clocks.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// The order that the contract promises throughout the history.
    pub order: Order,
    /// Set if the order has changed. [`Delivery::order`] then tells what each delivery promises.
    pub order_changes: Option<OrderChanges>,
    /// Whether `corelog.after_last_attempt` is `continue`.
    pub continues: bool,
    /// Whether deliveries carry a version.
    pub has_versions: bool,
    /// Whether the contract is `corelog.order=none` for a part of the history, during which they carry none.
    pub may_omit_versions: bool,
    /// Whether the group receives only the shadow runs of another group.
    pub is_shadow: bool,
    /// `corelog.retry.max.attempts`.
    pub attempts_max: u32,
    /// The amount by which the setting may be higher for a part of the history.
    pub attempts_added: u32,
    /// The lowest value of `corelog.retry.backoff.ms`.
    pub backoff_ms: u64,
    /// Whether `corelog.retry.deadline.ms` is set.
    pub has_deadline: bool,
    /// Whether `corelog.outage.max.ms` is positive, so that some failures may not count as attempts.
    pub has_probes: bool,
    /// `corelog.lease.max.ms`.
    pub lease_total_ms_max: u64,
    /// The largest deviation of the rate of a monotonic clock.
    pub clock_drift_percent: u64,
    /// Whether wall clocks can step, which makes due times unpredictable.
    pub has_clock_steps: bool,
}

/// The fields of a message that its producer chose.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The key.
    pub key: Option<String>,
    /// The value.
    pub value: String,
    /// The headers, except those of the broker.
    pub headers: Vec<(String, String)>,
}

/// A committed message of the source partition.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// The id, if the producer set one.
    pub id: Option<String>,
    /// The content.
    pub content: Content,
    /// The record timestamp.
    pub timestamp_ms: u64,
    /// The earliest permitted delivery.
    pub due_us: u64,
}

/// The cause of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A transient nack.
    Transient,
    /// A permanent nack.
    Permanent,
    /// The end of a lease.
    LeaseExpired,
}

impl Cause {
    /// Parses an error class in a header or an HTTP response.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "transient" => Some(Self::Transient),
            "permanent" => Some(Self::Permanent),
            "lease-expired" | "lease_expired" => Some(Self::LeaseExpired),
            _ => None,
        }
    }
}

/// A message as it appears in a delivery or a dead letter.
#[derive(Clone, Debug, Default)]
pub struct Received {
    /// The source offset.
    pub offset: u64,
    /// The id. A first delivery may omit a derived id.
    pub id: Option<String>,
    /// The content.
    pub content: Content,
    /// The number of the attempt, from 1. It keeps counting across redrives.
    pub attempt: u32,
    /// The number of earlier redrives.
    pub redrives: u32,
    /// The reported time of the first delivery.
    pub first_seen_ms: u64,
    /// The cause of the latest failure.
    pub last_error: Option<Cause>,
}

/// A leased message.
#[derive(Clone, Debug, Default)]
pub struct Delivery {
    /// The span of the fetch.
    pub span: Span,
    /// The requested lease duration.
    pub lease_ms: u64,
    /// The message.
    pub message: Received,
    /// The slot epoch and the offset.
    pub version: Option<(u64, u64)>,
    /// The order that the broker is known to have promised when it granted the lease.
    pub order: Order,
    /// All requests that used the receipt of this delivery.
    pub settlements: Vec<Settlement>,
}

/// A request to settle or extend a delivery.
#[derive(Clone, Copy, Debug)]
pub struct Settlement {
    /// The span of the request.
    pub span: Span,
    /// The requested change.
    pub action: Action,
    /// The response.
    pub reply: Reply,
}

/// The change that a settlement requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// An acknowledgment.
    Ack,
    /// A failure, optionally with a delay in milliseconds.
    Nack(Cause, Option<u64>),
    /// A new lease duration, in milliseconds.
    Extend(u64),
    /// Ends the lease without counting the attempt.
    Return,
    /// Ends the lease together with its share session.
    EndSession,
    /// An acknowledgment from a worker that never held the delivery.
    Forge,
}

/// The response to a settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// This request took effect.
    Applied,
    /// An equal request took effect, possibly a broker's retry of this one.
    Duplicate,
    /// The lease had ended.
    Stale,
    /// Rejected for a quota, or for disk space although writes were possible.
    Throttled,
    /// Rejected for another reason, without an effect.
    Rejected,
    /// The request may have taken effect.
    Unknown,
}

/// A record of a dead-letter topic.
#[derive(Clone, Debug, Default)]
pub struct DeadLetter {
    /// Distinguishes a recreated dead-letter topic from its predecessors.
    pub topic: usize,
    /// The message, as of its last attempt.
    pub message: Received,
}

/// A request to skip a failed message, unless it was definitely rejected.
#[derive(Clone, Debug)]
pub struct Skip {
    /// The span of the request.
    pub span: Span,
    /// The key, or `None` for the partition.
    pub key: Option<String>,
    /// The skipped message, or `None` if the outcome is unknown.
    pub offset: Option<u64>,
}

/// An offset reset.
#[derive(Clone, Copy, Debug)]
pub struct Reset {
    /// The span of the request.
    pub span: Span,
    /// The new position.
    pub offset: u64,
    /// Whether the request is known to have succeeded.
    pub is_confirmed: bool,
}

/// A redrive into this group.
#[derive(Clone, Debug, Default)]
pub struct Redrive {
    /// When the redrive was first requested to run.
    pub start_us: u64,
    /// The source offset and the redrive count of each selected dead letter.
    pub scope: BTreeSet<(u64, u32)>,
    /// The keys that a cutover has moved to another partition, according to a partitioner that was a candidate at some time
    /// since the redrive was created.
    pub moved_keys: BTreeSet<String>,
    /// Whether the broker reported that it processed the whole scope.
    pub is_complete: bool,
}

/// A request to redrive one dead letter with another value.
#[derive(Clone, Debug)]
pub struct Correction {
    /// When the request was sent.
    pub start_us: u64,
    /// The source offset and the redrive count of the dead letter.
    pub letter: (u64, u32),
    /// The new value.
    pub value: String,
    /// [`Reply::Applied`], [`Reply::Rejected`] or [`Reply::Unknown`].
    pub reply: Reply,
}

/// A description of the partition.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The span of the request.
    pub span: Span,
    /// The end of the offsets that `lag` covers.
    pub end_offset: u64,
    /// The number of unfinished messages.
    pub lag: u64,
    /// A lower bound of the reported timestamp of the first unfinished message.
    pub oldest_timestamp_ms: Option<u64>,
    /// The number of paused keys.
    pub paused_keys: u64,
    /// The number of delayed, retrying and paused messages.
    pub parked: u64,
    /// The memory of share groups on the core, in bytes, or zero if it is unknown.
    pub memory_bytes: u64,
    /// The total of acknowledged messages.
    pub acked: u64,
    /// The total of dead-lettered messages.
    pub dead_lettered: u64,
    /// The total of skipped messages.
    pub skipped: u64,
    /// The total of expired messages.
    pub expired: u64,
    /// The total of redriven messages.
    pub redriven: u64,
}

/// The observations of one group on one partition.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The settings.
    pub policy: Policy,
    /// The slot epoch in which the partition was added.
    pub slot_epoch: u64,
    /// The start position of the group.
    pub start_offset: u64,
    /// The highest log start offset of the source partition.
    pub log_start_offset: u64,
    /// The source messages by offset.
    pub messages: BTreeMap<u64, Message>,
    /// The offsets of markers, of hidden aborted records and of repeated publishes, which are not messages, and those that
    /// compaction had removed when a broker read them.
    pub gaps: BTreeSet<u64>,
    /// The offsets of aborted records, and of those that compaction may remove. Their deletion need not count as a loss.
    pub dispensable: BTreeSet<u64>,
    /// The offsets of the messages that delete their key, except for aborted ones.
    pub tombstones: BTreeSet<u64>,
    /// The deliveries. Those in lost responses may be missing.
    pub deliveries: Vec<Delivery>,
    /// The dead letters.
    pub dead_letters: Vec<DeadLetter>,
    /// The skips, by a unique number.
    pub skips: BTreeMap<u64, Skip>,
    /// The offset resets.
    pub resets: Vec<Reset>,
    /// The confirmed purges: when each was confirmed, and the end of its offsets.
    pub purges: Vec<(u64, u64)>,
    /// The highest end of any purge that was requested.
    pub purge_end: u64,
    /// The redrives.
    pub redrives: Vec<Redrive>,
    /// The corrections. For a shadow group, those of the group whose dead letters it receives.
    pub corrections: Vec<Correction>,
    /// The descriptions, oldest first.
    pub statuses: Vec<Status>,
    /// When a leader loaded the retry log, which restarts the leases.
    pub failovers_us: Vec<u64>,
    /// The limit of [`Status::parked`].
    pub parked_max: u64,
    /// The limit of [`Status::memory_bytes`].
    pub memory_bytes_max: u64,
}
