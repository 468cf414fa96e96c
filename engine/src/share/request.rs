//! The arguments and the results of requests to the leader of a retry log. Offsets refer to the source partition.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use minicbor::{Decode, Encode};
use siphasher::sip::SipHasher24;

use super::{Message, RedriveId};
use crate::encoding::byte_strings;
use crate::ids::{Offset, PartitionId, PartitionIndex};
use crate::metadata::share::ErrorClass;
use crate::partition::operation::PartitionDescription;
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// Longest error text of a failure, in bytes.
pub const ERROR_BYTES_MAX: usize = 1_024;

/// The length to which a [`super::PausedKey`] truncates its key, in bytes.
pub const LISTED_KEY_BYTES_MAX: usize = 256;

/// The length to which a [`super::PausedKey`] truncates its error text, in bytes.
pub const LISTED_ERROR_BYTES_MAX: usize = 128;

/// Identifies the messages that one fetch leased from one retry log. Never reused in that log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct LeaseId(pub u64);

/// The id of a Kafka share session. It is random, unless it comes from [`SessionId::of_member`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct SessionId(pub u64);

impl SessionId {
    /// The id that all sessions of a group member have, on any broker. Another user cannot obtain it.
    pub fn of_member(user: &str, member_id: &str) -> Self {
        let user = SipHasher24::new().hash(user.as_bytes());
        Self(SipHasher24::new_with_keys(user, 0).hash(member_id.as_bytes()))
    }
}

/// Identifies a client across all its connections. Two clients with the same id only delay each other's suspects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct WorkerId(pub u32);

impl WorkerId {
    /// The id of the group member `member_id`, or `None` if that is empty.
    pub fn of_member(member_id: &str) -> Option<Self> {
        (!member_id.is_empty()).then(|| Self(crc32c::crc32c(member_id.as_bytes())))
    }
}

/// Asks a retry log to lease nothing to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkerReservation {
    /// The worker.
    #[n(0)]
    pub worker: WorkerId,
    /// How long the reservation lasts without a renewal, in milliseconds.
    #[n(1)]
    pub duration_ms: u64,
}

/// The state of a reserved worker in one retry log. The state in several logs is the maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum WorkerState {
    /// It holds no message.
    #[n(0)]
    Idle,
    /// It holds messages.
    #[n(1)]
    Busy,
    /// A log with a lower id has also reserved it, or it has just left without settling its messages.
    #[n(2)]
    Unavailable,
}

/// Leases messages from retry logs of one core, optionally waiting for them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ShareFetch {
    /// The retry logs, in the order in which they are served.
    #[n(0)]
    pub logs: Vec<PartitionId>,
    /// The limits over all logs, or `None` to report available messages without leasing them.
    #[n(1)]
    pub lease: Option<LeaseRequest>,
    /// When the fetch completes without messages. A read in progress may delay it briefly.
    #[n(2)]
    pub wait_until: Monotonic,
    /// The client, if it may also hold the messages of other fetches.
    #[n(3)]
    pub worker: Option<WorkerId>,
    /// Set for a probe that no client awaits, which must not take the place of another fetch.
    #[n(4)]
    pub is_watch: bool,
    /// Set if the worker is no member of the group, as over HTTP, so that only its fetches show that it is running.
    #[cbor(n(5), skip_if = "crate::encoding::is_false")]
    pub is_memberless: bool,
}

/// The limits and the holder of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LeaseRequest {
    /// Maximum number of messages.
    #[n(0)]
    pub messages_max: u32,
    /// Maximum size of the batches. The first message is returned even if it is larger.
    #[n(1)]
    pub bytes_max: usize,
    /// The lease duration.
    #[n(2)]
    pub lease_ms: u32,
    /// The session with which the lease can be ended or renewed.
    #[n(3)]
    pub session: Option<SessionId>,
    /// Whether the worker receives messages of other retry logs in the same response.
    #[n(4)]
    pub is_combined: bool,
    /// The number of messages by which `messages_max` may be exceeded to complete a batch. The rest of a
    /// split batch would have to be sent again.
    #[n(5)]
    pub messages_extra: u32,
    /// The most consecutive messages of one ordered key in a lease.
    #[n(6)]
    pub run_max: u32,
}

/// One retry log of a fetch response. Logs without messages or an error are omitted.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ShareFetched {
    /// The retry log.
    #[n(0)]
    pub log: PartitionId,
    /// The messages, which are empty if the fetch did not request a lease.
    #[n(1)]
    pub result: Result<Leased, Rejection>,
}

/// Leased messages of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Leased {
    /// The id of the lease.
    #[n(0)]
    pub lease: LeaseId,
    /// Ascending batches without overlap, which may also contain records that were not leased. Parked
    /// records are re-encoded at their source offsets, with their history as headers.
    #[cbor(n(1), with = "byte_strings")]
    pub batches: Vec<Bytes>,
    /// The leased offsets, ascending and without overlap.
    #[n(2)]
    pub ranges: Vec<LeasedRange>,
    /// Whether this is one message that is suspected of crashing its workers. The
    /// client's response must contain no other message.
    #[n(3)]
    pub is_isolated: bool,
    /// The number of messages that were still available afterward. An estimate.
    #[n(4)]
    pub available: u32,
    /// Without a lease: when this core last leased to the worker, in milliseconds since the Unix epoch. An upper estimate.
    #[n(5)]
    pub worker_leased_at_ms: u64,
}

/// Consecutive leased messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LeasedRange {
    /// The first offset.
    #[n(0)]
    pub first: Offset,
    /// The number of offsets.
    #[n(1)]
    pub count: u32,
    /// The delivery attempt, from 1.
    #[n(2)]
    pub attempt: u32,
    /// The time of the first delivery, in milliseconds since the Unix epoch.
    #[n(3)]
    pub first_seen_ms: u64,
}

/// The message of a dead letter that has not been redriven.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RedriveCandidate {
    /// The offset.
    #[n(0)]
    pub offset: Offset,
    /// The key.
    #[cbor(n(1), with = "byte_strings")]
    pub key: Option<Bytes>,
}

/// Identifies a dead letter to the retry log that has produced it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DeadLetterRef {
    /// The [`super::DeadLetter::sequence`].
    #[n(0)]
    pub sequence: u64,
    /// Its message.
    #[n(1)]
    pub message: RedriveCandidate,
}

/// What has become of a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum DeadLetterState {
    /// It waits for a redrive.
    #[n(0)]
    Waiting,
    /// A redrive has delivered it again.
    #[n(1)]
    Redriven,
    /// Its key or partition has continued without it.
    #[n(2)]
    Skipped,
    /// An operator has given it up.
    #[n(3)]
    Discarded,
    /// Only a shadow group can receive it, for example after a reset or a change of the order.
    #[n(4)]
    Obsolete,
}

impl DeadLetterState {
    /// Whether nobody has decided about it, so that retention waits for it.
    pub const fn is_open(self) -> bool {
        matches!(self, Self::Waiting | Self::Obsolete)
    }
}

/// A dead letter to redrive with another value.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Correction {
    /// The [`super::DeadLetter::sequence`].
    #[n(0)]
    pub sequence: u64,
    /// The message of the dead letter, with the new value.
    #[n(1)]
    pub message: Box<Message>,
}

/// Asks a source which keys have unfinished messages below a cutover offset. Keys are hashed with the subscription's secret.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KeyQuery {
    /// The cutover offset.
    #[n(0)]
    pub below: Offset,
    /// The keys that the response must cover.
    #[n(1)]
    pub keys: Vec<u64>,
    /// The response covers all keys if that takes at most this many entries.
    #[n(2)]
    pub listed_max: usize,
    /// The added partition that asks.
    #[n(3)]
    pub added: PartitionIndex,
}

/// The response to a [`KeyQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct UnfinishedKeys {
    /// The hash of each unfinished key, and the offset of its oldest unfinished message.
    #[n(0)]
    pub keys: BTreeMap<u64, Offset>,
    /// Whether the response covers all keys, and not only those of the query.
    #[n(1)]
    pub is_complete: bool,
}

/// An offset in a partition of the source topic, such as one that had keys before a cutover moved them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct SourcePosition {
    /// The partition.
    #[n(0)]
    pub partition: PartitionIndex,
    /// The offset.
    #[n(1)]
    pub offset: Offset,
}

/// The leases that end with a share session.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SessionLeases {
    /// All that were granted under this id.
    #[n(0)]
    All(#[n(0)] SessionId),
    /// Those of one connection. A later connection may hold others under the same session id.
    #[n(1)]
    Listed(#[n(0)] BTreeSet<LeaseId>),
}

impl SessionLeases {
    /// Whether the lease `id`, which was granted to `session`, is one of them.
    pub(crate) fn contains(&self, id: LeaseId, session: Option<SessionId>) -> bool {
        match self {
            Self::All(ended) => session == Some(*ended),
            Self::Listed(ids) => session.is_some() && ids.contains(&id),
        }
    }
}

/// Why a share session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SessionEnd {
    /// The client closed it, so it no longer processes the messages.
    #[n(0)]
    Closed,
    /// The connection was lost. Ordered contracts wait for the leases to expire.
    #[n(1)]
    Disconnected,
}

/// The outcome of consecutive deliveries. It applies to all of them or to none.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Settlement {
    /// Proves that the caller holds the deliveries.
    #[n(0)]
    pub holder: Holder,
    /// The first offset.
    #[n(1)]
    pub first: Offset,
    /// The number of offsets.
    #[n(2)]
    pub count: u32,
    /// The outcome.
    #[n(3)]
    pub outcome: Outcome,
}

/// The holder of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Holder {
    /// The lease in a verified receipt, or the one that a Kafka share session has recorded.
    #[n(0)]
    Receipt(#[n(0)] LeaseId),
}

/// The outcome of a delivery.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    /// The message was processed.
    #[n(0)]
    Ack,
    /// Processing failed.
    #[n(1)]
    Nack(#[n(0)] Failure),
    /// The lease now ends after this many milliseconds.
    #[n(2)]
    Extend(#[n(0)] u32),
    /// The message never reached a worker, or its worker hands it back. It is available again, and the attempt does not count.
    #[n(3)]
    Return,
    /// Like `Return`, but the message and its key wait this many milliseconds.
    #[n(4)]
    Defer(#[n(0)] u64),
}

impl Outcome {
    /// Whether the message is copied into the retry log.
    pub fn needs_copy(&self) -> bool {
        matches!(self, Self::Nack(_) | Self::Defer(_))
    }
}

/// Extends all leases of a worker in one retry log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Renewal {
    /// The session to which they were granted.
    #[n(0)]
    pub session: SessionId,
    /// They now end after this many milliseconds.
    #[n(1)]
    pub lease_ms: u32,
    /// A lease that began more than this many milliseconds ago is left to expire. The response to its fetch may have been lost.
    #[n(2)]
    pub age_ms_max: u64,
}

/// The result of a [`Renewal`], in messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Renewed {
    /// Their leases were extended.
    #[n(0)]
    pub extended: u64,
    /// Their leases have reached a limit, and keep their deadlines.
    #[n(1)]
    pub expiring: u64,
}

/// The messages that one worker holds in a retry log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Holding {
    /// Their number.
    #[n(0)]
    pub messages: u64,
    /// The one that it has held the longest.
    #[n(1)]
    pub oldest: Offset,
    /// For how long, in milliseconds.
    #[n(2)]
    pub age_ms: u64,
}

/// A failure that a worker reports.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Failure {
    /// `Transient` or `Permanent`.
    #[n(0)]
    pub class: ErrorClass,
    /// The error text, of at most [`ERROR_BYTES_MAX`] bytes.
    #[n(1)]
    pub error: String,
    /// Replaces the backoff.
    #[n(2)]
    pub delay_ms: Option<u64>,
}

impl Failure {
    /// The failure that has the timing of an [`Outcome::Defer`].
    pub fn deferral(delay_ms: u64) -> Self {
        Self {
            class: ErrorClass::Transient,
            error: "returned with a delay".into(),
            delay_ms: Some(delay_ms),
        }
    }
}

/// A message that a member of a consumer group cannot process.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ConsumerFailure {
    /// The offset of the message.
    #[n(0)]
    pub offset: Offset,
    /// A batch that contains the message.
    #[cbor(n(1), with = "byte_strings")]
    pub batch: Bytes,
    /// The error text.
    #[n(2)]
    pub error: String,
    /// The group's committed offset.
    #[n(3)]
    pub committed: Offset,
}

/// The effect of a successful settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Settled {
    /// The settlement was applied.
    #[n(0)]
    Applied,
    /// The same holder had already reported this outcome.
    #[n(1)]
    Duplicate,
    /// A nack has ended the lease, but the message exists only in the source, which can still remove it. Its copy waits
    /// for space or for a read. Repeating the nack returns the current state.
    #[n(2)]
    Pending,
}

/// The state of one partition of a subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ShareStatus {
    /// The oldest unfinished message, or `read_offset` if there is none.
    #[n(0)]
    pub start_offset: Offset,
    /// The first offset that has not been read. The lag is `unfinished` plus the records from here.
    #[n(1)]
    pub read_offset: Offset,
    /// The oldest offset that must still be read from the source, which retention must not reach.
    #[n(2)]
    pub source_cursor: Offset,
    /// Unfinished messages below `read_offset`, including parked ones and those behind paused keys.
    #[n(3)]
    pub unfinished: u64,
    /// Their approximate size.
    #[n(4)]
    pub unfinished_bytes: u64,
    /// The timestamp of the oldest of them, in milliseconds since the Unix epoch.
    #[n(5)]
    pub oldest_timestamp_ms: Option<u64>,
    /// Leased messages.
    #[n(6)]
    pub leased: u64,
    /// Messages that wait for a retry.
    #[n(7)]
    pub retrying: u64,
    /// Messages that wait for their delivery time.
    #[n(8)]
    pub delayed: u64,
    /// Dead letters and gaps for which a key or the partition waits until a redrive or a skip.
    #[n(9)]
    pub paused_keys: u64,
    /// Dead letters that are not yet in the dead-letter topic.
    #[n(10)]
    pub dead_letters_pending: u64,
    /// Why the partition delivers no new messages.
    #[n(11)]
    pub stall: Option<Stall>,
    /// Totals since the subscription was created.
    #[n(12)]
    pub totals: ShareTotals,
    /// The progress of the subscription's redrives.
    #[n(13)]
    pub redrives: Vec<RedriveProgress>,
    /// The dead letters that all redrives of the subscription have left out.
    #[n(14)]
    pub not_redriven: NotRedriven,
    /// Keys that wait for their earlier messages in another partition.
    #[n(15)]
    pub held_keys: u64,
    /// With [`Stall::Draining`], the source and the cutover offset that the partition waits for.
    #[n(16)]
    pub waits_for: Option<SourcePosition>,
    /// A lower bound of the unfinished messages of `paused_keys`. Only [`super::DescribeShare`] counts them.
    #[n(17)]
    pub paused_messages: u64,
    /// The gaps among `paused_keys`.
    #[n(18)]
    pub gaps: u64,
    /// The size of the messages that are stored only because they wait for their key.
    #[n(19)]
    pub lane_bytes: u64,
    /// The messages below `read_offset` that workers could lease now, at most one of each ordered key. Only
    /// [`super::DescribeShare`] counts them.
    #[n(20)]
    pub ready: u64,
    /// Whether the messages from `read_offset` are probably ready too, because most of those before it are.
    #[n(21)]
    pub is_unread_ready: bool,
    /// When the partition last lost messages without stopping at a gap, in milliseconds since the Unix epoch.
    #[n(22)]
    pub passed_loss_at_ms: Option<u64>,
    /// Whether a mirror has set the position, and no worker has fetched since.
    #[cbor(n(23), skip_if = "crate::encoding::is_false")]
    pub is_copied: bool,
    /// The time since a worker without membership last fetched or waited on this leader, in milliseconds. Only
    /// [`super::DescribeShare`] reports it.
    #[n(25)]
    pub memberless_idle_ms: Option<u64>,
    /// What each known worker holds. Only [`super::DescribeShare`] reports it.
    #[n(26)]
    pub holdings: Option<BTreeMap<WorkerId, Holding>>,
    /// Whether the source partition refuses publishes, because the copies or the dead letters fill a drive.
    #[cbor(n(27), skip_if = "crate::encoding::is_false")]
    pub refuses_publishes: bool,
}

/// Sums of the fields of the same names in [`RedriveProgress`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NotRedriven {
    /// Dead letters that were not eligible.
    #[n(0)]
    pub ignored: u64,
    /// Dead letters that were left for a later redrive.
    #[n(1)]
    pub deferred: u64,
    /// Records that were deleted before they were read.
    #[n(2)]
    pub expired: u64,
}

impl NotRedriven {
    pub(super) fn plus(self, progress: &RedriveProgress) -> Self {
        let expired = progress.expired.values().copied();
        Self {
            ignored: self.ignored.saturating_add(progress.ignored),
            deferred: self.deferred.saturating_add(progress.deferred),
            expired: expired.fold(self.expired, u64::saturating_add),
        }
    }
}

/// Why a partition delivers no new messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Stall {
    /// A message failed under `corelog.order=partition`.
    #[n(0)]
    FailedMessage,
    /// The parked messages, the keys or the memory have reached their limit.
    #[n(1)]
    StateLimit,
    /// Too many messages were dead-lettered in the last minute.
    #[n(2)]
    DeadLetterRate,
    /// The dead-letter topic does not accept messages.
    #[n(3)]
    DeadLetterTopic,
    /// The source partition or the retry log cannot be read.
    #[n(4)]
    Unreadable,
    /// A cutover added the partition, and the group has not reached the cutover offset of one of its sources.
    #[n(5)]
    Draining,
    /// An operator has paused the group.
    #[n(6)]
    Paused,
    /// Messages of an ordered partition were lost, and it waits for a skip.
    #[n(7)]
    Gap,
    /// Nearly all messages fail, so only a few are delivered at intervals.
    #[n(8)]
    Outage,
    /// `corelog.order` has changed, and the partition finishes what it has begun under the previous order.
    #[n(9)]
    OrderChange,
    /// A drive is nearly low, and the group sets aside far more messages than it finishes. It needs feature level 7.
    #[n(10)]
    DiskSpace,
}

/// Message counts that are stored in the retry log, and so survive a failover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ShareTotals {
    /// Deliveries, including repeated ones.
    #[n(0)]
    pub delivered: u64,
    /// Deliveries after the first attempt.
    #[n(1)]
    pub redelivered: u64,
    /// Acknowledged messages.
    #[n(2)]
    pub acked: u64,
    /// Failures that workers reported.
    #[n(3)]
    pub nacked: u64,
    /// Deliveries whose lease expired.
    #[n(4)]
    pub leases_expired: u64,
    /// Dead-lettered messages.
    #[n(5)]
    pub dead_lettered: u64,
    /// Messages given up by a skip or a reset, or that compaction removed after they were read.
    #[n(6)]
    pub skipped: u64,
    /// Messages that retention deleted before they were finished, or that failed after compaction had removed them.
    #[n(7)]
    pub expired: u64,
    /// Dead letters that a redrive made available again.
    #[n(8)]
    pub redriven: u64,
    /// No message from this offset was skipped or canceled, except by a reset. Zero if none ever was.
    #[n(9)]
    pub skip_end: Offset,
    /// Dead letters that were discarded, if there are any.
    #[n(10)]
    pub discarded: Option<u64>,
}

impl ShareTotals {
    /// The dead letters that were neither redriven nor discarded, including those that were skipped or deleted.
    pub fn unredriven(&self) -> u64 {
        let closed = self.redriven.saturating_add(self.discarded.unwrap_or(0));
        self.dead_lettered.saturating_sub(closed)
    }

    /// Whether a message at or after `offset` may have been skipped by key.
    pub fn may_have_skipped_from(&self, offset: Offset) -> bool {
        self.skip_end > offset
    }

    /// Records a skip of the messages before `end`.
    pub(super) fn record_skip(&mut self, end: u64) {
        self.skip_end = self.skip_end.max(Offset(end));
    }

    pub(super) fn count_skipped(&mut self, count: u64) {
        self.skipped = self.skipped.saturating_add(count);
    }
}

/// The progress of a redrive in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RedriveProgress {
    /// The redrive.
    #[n(0)]
    pub id: RedriveId,
    /// Dead letters that were made available again.
    #[n(1)]
    pub redriven: u64,
    /// Matching dead letters that were not eligible, for example because of an earlier redrive.
    #[n(2)]
    pub ignored: u64,
    /// Whether the whole scope has been read.
    #[n(3)]
    pub is_complete: bool,
    /// Matching dead letters that were left for a later redrive, because the record of redriven
    /// failures was full.
    #[n(4)]
    pub deferred: u64,
    /// For each partition of the dead-letter topic, the records of the scope that were deleted before
    /// they were read.
    #[n(5)]
    pub expired: BTreeMap<PartitionIndex, u64>,
}

impl ShareStatus {
    /// The number of unfinished messages, including parked ones, given the state of the source partition.
    pub fn lag(&self, source: &PartitionDescription) -> u64 {
        let next = self.read_offset.max(source.log_start_offset);
        self.unfinished
            .saturating_add(source.high_watermark.get().saturating_sub(next.get()))
    }
}

impl Stall {
    /// Every reason.
    pub const ALL: [Self; 11] = [
        Self::Paused,
        Self::FailedMessage,
        Self::StateLimit,
        Self::DeadLetterRate,
        Self::DeadLetterTopic,
        Self::Unreadable,
        Self::Draining,
        Self::Gap,
        Self::Outage,
        Self::OrderChange,
        Self::DiskSpace,
    ];

    /// The name in the HTTP API and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Paused => "paused",
            Self::FailedMessage => "failed_message",
            Self::StateLimit => "state_limit",
            Self::DeadLetterRate => "dead_letter_rate",
            Self::DeadLetterTopic => "dead_letter_topic",
            Self::Unreadable => "unreadable",
            Self::Draining => "draining",
            Self::Gap => "gap",
            Self::Outage => "outage",
            Self::OrderChange => "order_change",
            Self::DiskSpace => "disk_space",
        }
    }
}
