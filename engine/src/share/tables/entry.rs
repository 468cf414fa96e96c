//! The entries of a retry log (`docs/formats.md`). Each is the value of one record.
//!
//! An entry stores the new value of a table row instead of the operation that changed it. Writing a row
//! again is harmless, so a snapshot can be interleaved with other transitions.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::num::NonZeroU16;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use super::format_1::RangeEntry;
use super::offsets::Offsets;
use super::window::Window;
use crate::encoding;
use crate::limits::BATCH_BYTES_MAX;
use crate::share::message::{History, Message};
use crate::share::{
    Contract, ErrorClass, Failure, LISTED_KEY_BYTES_MAX, LeaseId, OutboxEntry, OutboxState,
    PausedKey, RedriveEntry, RedrivesState, SessionId, ShareTotals, WorkerId,
};
use crate::time::Monotonic;

/// The first byte of an entry. [`super::format_1`] reads the earlier format.
pub const FORMAT: u8 = 2;

/// Offsets and counters are at most this large, so that sums of two cannot overflow.
const NUMBER_MAX: u64 = i64::MAX as u64;

/// A lower bound of [`Message::bytes`], which bounds the number of messages in a chunk.
const MESSAGE_BYTES_MIN: u32 = 64;

/// Identifies messages that are delivered in order. For a message key, it is a SipHash with the
/// subscription's secret. Two keys that collide are ordered as one, which is safe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct KeyHash(pub u64);

impl KeyHash {
    pub const UNORDERED: Self = Self(0);
    /// All messages under `corelog.order=partition`.
    pub const PARTITION: Self = Self(1);

    pub fn is_ordered(self) -> bool {
        self != Self::UNORDERED
    }
}

/// The messages that share a [`KeyHash`], from the weakest order to the strictest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Order {
    #[default]
    #[n(0)]
    Unordered,
    #[n(1)]
    Key,
    #[n(2)]
    Partition,
}

impl From<Contract> for Order {
    fn from(contract: Contract) -> Self {
        match contract {
            Contract::DeadLetter | Contract::ConvergeByVersion => Self::Unordered,
            Contract::PauseKey => Self::Key,
            Contract::PausePartition => Self::Partition,
        }
    }
}

#[derive(Debug, Encode, Decode)]
pub enum Entry {
    /// The last entry of a batch. It may also occur earlier.
    #[n(0)]
    Progress(#[n(0)] Progress),
    /// The copy of a message, with its due time in milliseconds since the Unix epoch.
    #[n(3)]
    Parked(
        #[n(0)] KeyHash,
        #[n(1)] Reason,
        #[n(2)] u64,
        #[n(3)] Message,
    ),
    /// A dead-lettered message that blocks its key: its offset and timestamp.
    #[n(4)]
    Paused(#[n(0)] KeyHash, #[n(1)] u64, #[n(2)] u64),
    /// Removes a parked or paused message, with its `LastFailure` and its `History`.
    #[n(5)]
    Unparked(#[n(0)] u64),
    /// Describes the failed message at the head of a key, or a delayed message that has successors.
    #[n(6)]
    LastFailure(#[n(0)] PausedKey),
    /// Adds or removes the chunk of a key's lane that starts at this offset.
    #[n(7)]
    Chunk(#[n(0)] KeyHash, #[n(1)] u64, #[n(2)] Option<Chunk>),
    /// The copy of a dead letter that waits for the outbox, by sequence number.
    #[n(9)]
    DeadLetter(#[n(0)] u64, #[n(1)] Message),
    /// The dead letters up to and including this sequence number are in the dead-letter topic.
    #[n(10)]
    Published(#[n(0)] u64),
    /// The number of dead letters in one second since the Unix epoch.
    #[n(11)]
    DeadLetterRate(#[n(0)] u64, #[n(1)] u32),
    /// Adds or removes an offset that a consumer group has dead-lettered, or that of a canceled message.
    #[n(12)]
    Finished(#[n(0)] u64, #[n(1)] bool),
    #[n(13)]
    Outbox(#[n(0)] OutboxEntry),
    #[n(14)]
    Redrive(#[n(0)] RedriveEntry),
    /// Clears the window, the parked messages, the lanes, the held keys and the settlements. Keeps the tombstones from
    /// the frontier of the preceding `Progress`.
    #[n(15)]
    Reset,
    /// The first entry of its batch.
    #[n(16)]
    SnapshotStart(#[n(0)] OutboxState, #[n(1)] RedrivesState),
    /// Every row has been written since the latest `SnapshotStart`.
    #[n(17)]
    SnapshotEnd,
    /// Adds or removes a key that waits for an earlier partition.
    #[n(18)]
    Held(#[n(0)] KeyHash, #[n(1)] Option<PausedKey>),
    /// The copy of a message in the chunk that follows.
    #[n(19)]
    InChunk(#[n(0)] Message),
    /// A parked message whose copy, if it has one, is an earlier entry.
    #[n(20)]
    ParkedRow(#[n(0)] u64, #[n(1)] ParkedMessage),
    /// The same for a dead letter: its sequence number, its offset and its copy.
    #[n(21)]
    DeadLetterRow(#[n(0)] u64, #[n(1)] u64, #[n(2)] CopyRef),
    /// Adds pending messages to the window.
    #[n(22)]
    Admitted(#[n(0)] Admitted),
    /// Leases messages of the window, or extends their lease.
    #[n(23)]
    Leased(#[n(0)] Lease, #[n(1)] Offsets),
    /// Ends a lease for those of its messages that have not failed. Each range takes a sequence number, of which this is the first.
    #[n(24)]
    Settled(#[n(0)] u64, #[n(1)] SettledSet),
    /// Adds or replaces one message of the window.
    #[n(25)]
    Row(#[n(0)] u64, #[n(1)] Row, #[n(2)] Phase),
    /// Removes messages from the window.
    #[n(26)]
    Removed(#[n(0)] Offsets),
    /// Replaces the history in the copy of a parked message, until it is copied again.
    #[n(27)]
    History(#[n(0)] u64, #[n(1)] History),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Progress {
    /// The first source offset that has not been read.
    #[n(0)]
    pub frontier: u64,
    #[n(1)]
    pub last_lease: u64,
    /// The sequence number of the latest settlement.
    #[n(2)]
    pub last_settlement: u64,
    #[n(3)]
    pub totals: ShareTotals,
    /// Set in an added partition whose messages were all checked against the unfinished keys of its sources.
    #[n(4)]
    pub checks_keys: bool,
    /// The log offset at which the latest complete snapshot starts, and with it a replay.
    #[n(5)]
    pub snapshot_start: u64,
    /// The size of all batches so far.
    #[n(6)]
    pub log_bytes: u64,
    /// The part of `log_bytes` that was obsolete at the latest snapshot that left no old copies behind.
    #[n(7)]
    pub freed_bytes: u64,
    /// DeleteRecords has deleted the messages below this offset.
    #[n(8)]
    pub purged_below: u64,
    /// Whether the tables may still have such messages.
    #[n(9)]
    pub is_purging: bool,
    /// The lost messages for which the partition waits.
    #[n(10)]
    pub gap: Option<Gap>,
    /// When a dead letter was last published, in milliseconds since the Unix epoch.
    #[n(11)]
    pub dead_letter_at_ms: Option<u64>,
    /// The order of the rows, which follows that of the group (see `changes::revision`).
    #[n(12)]
    pub order: Order,
    /// Whether some rows may still have the keys of the previous order.
    #[n(13)]
    pub is_rekeying: bool,
    /// See [`crate::share::ShareStatus::passed_loss_at_ms`].
    #[n(14)]
    pub passed_loss_at_ms: Option<u64>,
    /// See [`crate::share::ShareStatus::is_copied`].
    #[cbor(n(15), skip_if = "crate::encoding::is_false")]
    pub is_copied: bool,
    /// The highest offset that was dead-lettered under a policy that pauses nothing.
    #[n(16)]
    pub last_unpaused: Option<u64>,
    /// The latest lease before the latest change of the order. The messages of such a lease are no runs.
    #[n(17)]
    pub reordered_after: Option<LeaseId>,
    /// The latest lease before the latest purge.
    #[n(18)]
    pub purged_after: Option<LeaseId>,
    /// A hash of the retry settings that all waiting retries follow.
    #[n(19)]
    pub retry_settings: Option<u32>,
    /// When the current outage began, in milliseconds since the Unix epoch.
    #[n(20)]
    pub outage_since_ms: Option<u64>,
    /// The highest frontier under `read_uncommitted` (see `changes::aborted`).
    #[n(24)]
    pub uncommitted_end: Option<u64>,
}

/// Lost messages of an ordered partition, whose keys are unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Gap {
    /// The offset of the one that was noticed first.
    #[n(0)]
    pub first: u64,
    /// The offset after the newest.
    #[n(1)]
    pub end: u64,
    #[n(2)]
    pub count: u64,
    #[n(3)]
    pub since_ms: u64,
}

/// A message in the window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Row {
    #[n(0)]
    pub key: KeyHash,
    /// The size and the timestamp are those of the messages that were admitted with it.
    #[n(1)]
    pub bytes: u32,
    #[n(2)]
    pub timestamp_ms: u64,
    #[n(3)]
    pub origin: Origin,
}

/// Where the content of a message is read from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Origin {
    #[default]
    #[n(0)]
    Source,
    /// Its copy in the retry log.
    #[n(1)]
    Parked,
    /// The same, if that is parked as [`Reason::Delayed`].
    #[n(2)]
    Delayed,
}

impl Row {
    pub fn is_parked(&self) -> bool {
        self.origin != Origin::Source
    }
}

#[derive(Debug, Default, Encode, Decode)]
pub struct Admitted {
    #[n(0)]
    pub offsets: Offsets,
    /// The key of each message. The last one is also that of all further messages.
    #[n(1)]
    pub keys: Vec<KeyHash>,
    /// The average size of a message.
    #[n(2)]
    pub bytes: u32,
    #[n(3)]
    pub timestamp_ms: u64,
}

impl Admitted {
    pub fn push(&mut self, offset: u64, key: KeyHash) {
        self.offsets.push(offset);
        self.keys.push(key);
    }

    pub fn into_entry(mut self) -> Entry {
        while matches!(self.keys[..], [.., previous, last] if previous == last) {
            self.keys.pop();
        }
        Entry::Admitted(self)
    }

    pub fn row(&self, key: KeyHash) -> Row {
        Row {
            key,
            bytes: self.bytes,
            timestamp_ms: self.timestamp_ms,
            origin: Origin::Source,
        }
    }

    pub fn rows(&self) -> impl Iterator<Item = (u64, Row)> {
        let keys = self.keys.iter().chain(self.keys.last().into_iter().cycle());
        self.offsets.iter().zip(keys.map(|key| self.row(*key)))
    }
}

#[derive(Clone, Debug, Encode, Decode)]
pub enum Phase {
    /// Waits for its first delivery.
    #[n(0)]
    Pending,
    #[n(1)]
    Leased(#[n(0)] Lease),
    /// Waits to be copied into the retry log, for which its content may have to be read again.
    #[n(2)]
    Failed(#[n(0)] Box<FailedDelivery>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Lease {
    #[n(0)]
    pub id: LeaseId,
    #[n(1)]
    pub session: Option<SessionId>,
    #[n(2)]
    pub attempt: u32,
    #[n(3)]
    pub first_seen_ms: u64,
    /// The duration of the grant or of the latest extension.
    #[n(4)]
    pub duration_ms: u32,
    /// The time from the grant to the deadline.
    #[n(5)]
    pub total_ms: u64,
    /// Whether the worker may hold other messages too.
    #[n(6)]
    pub is_shared: bool,
    #[n(7)]
    pub worker: Option<WorkerId>,
    /// The [`crate::share::History::response_limit`] of the messages if the lease expires.
    #[n(8)]
    pub response_limit: Option<NonZeroU16>,
    /// Whether it was granted during an outage, so that a transient failure or an expiry does not use an attempt.
    #[n(9)]
    pub is_probe: bool,
    /// Each leader has its own clock.
    #[cbor(skip)]
    pub deadline: Monotonic,
}

#[derive(Clone, Debug, Encode, Decode)]
pub struct FailedDelivery {
    #[n(0)]
    pub lease: Lease,
    #[n(1)]
    pub at_ms: u64,
    #[n(2)]
    pub failure: Failure,
    /// Whether the worker has handed the message back for the delay of `failure`, which is then not recorded.
    #[cbor(n(3), skip_if = "crate::encoding::is_false")]
    pub is_deferral: bool,
}

impl Lease {
    /// The time since the grant, in milliseconds. A failover restarts the latest extension.
    pub fn age_ms(&self, now: Monotonic) -> u64 {
        self.total_ms.saturating_sub(self.deadline.ms_since(now))
    }
}

impl FailedDelivery {
    /// Whether another message of the worker may have caused the failure.
    pub fn is_shared_expiry(&self) -> bool {
        self.failure.class == ErrorClass::LeaseExpired && self.lease.is_shared
    }

    /// Whether an outage has probably caused the failure.
    pub fn is_excused(&self) -> bool {
        self.failure.class != ErrorClass::Permanent && self.lease.is_probe
    }
}

/// Why a message is parked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Reason {
    #[default]
    #[n(0)]
    Delayed,
    #[n(1)]
    Retry,
    #[n(2)]
    Redriven,
    /// It was dead-lettered, and has no copy.
    #[n(3)]
    Paused,
    /// It has not failed, and waits only for its turn.
    #[n(4)]
    Waiting,
    /// The source deleted it, and possibly its successors, before they had a copy.
    #[n(5)]
    Lost,
}

impl Reason {
    pub fn has_copy(self) -> bool {
        !matches!(self, Self::Paused | Self::Lost)
    }
}

/// The location of a message's content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CopyRef {
    /// The offset in the retry log.
    #[n(0)]
    pub log_offset: u64,
    #[n(1)]
    pub bytes: usize,
}

impl CopyRef {
    pub fn new(log_offset: u64, message: &Message) -> Self {
        Self {
            log_offset,
            bytes: message.bytes(),
        }
    }

    fn is_valid(self) -> bool {
        self.log_offset < NUMBER_MAX && self.bytes <= BATCH_BYTES_MAX
    }
}

#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
pub struct ParkedMessage {
    #[n(0)]
    pub key: KeyHash,
    #[n(1)]
    pub reason: Reason,
    #[n(2)]
    pub due_ms: u64,
    #[n(3)]
    pub timestamp_ms: u64,
    /// Unused unless the reason [has a copy](Reason::has_copy).
    #[n(4)]
    pub copy: CopyRef,
}

impl ParkedMessage {
    pub fn new(
        key: KeyHash,
        reason: Reason,
        due_ms: u64,
        log_offset: u64,
        message: &Message,
    ) -> Self {
        Self {
            due_ms,
            copy: CopyRef::new(log_offset, message),
            ..Self::without_copy(key, reason, message.timestamp_ms.max(0) as u64)
        }
    }

    pub fn without_copy(key: KeyHash, reason: Reason, timestamp_ms: u64) -> Self {
        Self {
            key,
            reason,
            timestamp_ms,
            ..Self::default()
        }
    }
}

/// Messages of one key, whose copies are consecutive entries of one batch. Their offsets ascend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Chunk {
    /// The log offset of the first copy.
    #[n(0)]
    pub log_offset: u64,
    #[n(1)]
    pub count: u16,
    /// The sum of [`Message::bytes`].
    #[n(2)]
    pub bytes: u32,
    /// The offset of the last message.
    #[n(3)]
    pub last: u64,
    /// The timestamp of the first message.
    #[n(4)]
    pub timestamp_ms: u64,
}

impl Chunk {
    /// The copies, each with the average size.
    pub fn copies(self) -> impl Iterator<Item = CopyRef> {
        let bytes = (self.bytes / u32::from(self.count)) as usize;
        let log_offsets = (self.log_offset..).take(self.count.into());
        log_offsets.map(move |log_offset| CopyRef { log_offset, bytes })
    }
}

/// Messages of one lease that have ended in the same way.
#[derive(Clone, Debug, Encode, Decode)]
pub struct SettledSet {
    #[n(0)]
    pub lease: LeaseId,
    #[n(1)]
    pub kind: SettlementKind,
    #[n(2)]
    pub offsets: Offsets,
}

impl SettledSet {
    /// The row at `offset`, if it still has this lease. It has not when a snapshot repeats the settlement.
    pub fn leased_row(&self, offset: u64, window: &Window) -> Option<Row> {
        let (row, lease) = window.leased_at(offset)?;
        (lease.id == self.lease).then_some(row)
    }

    /// Whether such a row is pending afterward. A parked message waits in its own table.
    pub fn keeps(&self, row: Row) -> bool {
        self.kind != SettlementKind::Ack && !row.is_parked()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum SettlementKind {
    #[n(0)]
    Ack,
    #[n(1)]
    Release,
    #[n(2)]
    Reject,
    #[n(3)]
    Return,
    /// The broker took the message back, because an earlier message of its key was not acknowledged.
    #[n(4)]
    Recall,
}

impl Entry {
    /// The message, if this entry is a copy.
    pub fn into_copy(self) -> Option<Message> {
        match self {
            Self::Parked(.., message) | Self::DeadLetter(_, message) | Self::InChunk(message) => {
                Some(message)
            }
            _ => None,
        }
    }

    /// Decodes one record of a retry log. A record of format 1 can stand for several entries.
    pub fn parse(bytes: &[u8]) -> Result<Vec<Self>, String> {
        let entries = match bytes.split_first().ok_or("the entry is empty")? {
            (1, body) if RangeEntry::matches(body) => {
                encoding::decode(body).map(RangeEntry::into_entries)
            }
            (1 | &FORMAT, body) => encoding::decode(body).map(|entry| Some(Vec::from([entry]))),
            (version, _) => {
                return Err(format!(
                    "unsupported retry log format {version}; upgrade this broker"
                ));
            }
        };
        let entries = entries.map_err(|error| error.to_string())?;
        entries
            .filter(|entries| entries.iter().all(Self::is_valid))
            .ok_or("the entry has a value that is out of range".into())
    }

    fn is_valid(&self) -> bool {
        let in_range = |numbers: &[u64]| numbers.iter().all(|number| *number <= NUMBER_MAX);
        match self {
            Self::Progress(progress @ Progress { totals, .. }) => in_range(&[
                progress.frontier,
                progress.purged_below,
                progress.last_lease,
                progress.last_settlement,
                totals.delivered,
                totals.redelivered,
                totals.acked,
                totals.nacked,
                totals.leases_expired,
                totals.dead_lettered,
                totals.redriven,
            ]),
            Self::Row(offset, ..) => *offset < NUMBER_MAX,
            Self::Parked(_, reason, _, message) => {
                reason.has_copy() && message.offset.0 < NUMBER_MAX
            }
            Self::InChunk(message) => message.offset.0 < NUMBER_MAX,
            Self::ParkedRow(offset, row) => *offset < NUMBER_MAX && row.copy.is_valid(),
            Self::DeadLetterRow(sequence, _, copy) => in_range(&[*sequence]) && copy.is_valid(),
            Self::Chunk(key, first, Some(chunk)) => {
                key.is_ordered()
                    && chunk.count > 0
                    && chunk.bytes / u32::from(chunk.count) >= MESSAGE_BYTES_MIN
                    && *first <= chunk.last
                    && in_range(&[chunk.last.saturating_add(1), chunk.log_offset])
            }
            Self::Held(key, Some(held)) => key.is_ordered() && held.waits_for.is_some(),
            Self::Chunk(key, ..) | Self::Held(key, None) => key.is_ordered(),
            Self::Settled(number, _)
            | Self::Paused(_, number, _)
            | Self::DeadLetter(number, _)
            | Self::DeadLetterRate(number, _)
            | Self::Finished(number, _) => in_range(&[*number]),
            _ => true,
        }
    }
}

/// The beginning of a key, for a [`PausedKey`].
pub fn listed_key(key: &[u8]) -> ByteVec {
    key[..key.len().min(LISTED_KEY_BYTES_MAX)].to_vec().into()
}
