//! Decides what has happened to a message in a group, from state that is kept for other purposes (`docs/search.md`).
//!
//! The service layer gathers the [`Evidence`]. Times are milliseconds since the Unix epoch.
//!
//! Invariants:
//! 1. Missing evidence never yields [`State::Done`] silently: the state is [`State::Unknown`], or its detail names the gap.
//! 2. A remedy that changes anything names the offset of its message, so it cannot affect another one later.

mod decision;
#[cfg(test)]
mod tests;
mod timeline;
mod waits;

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::ids::Offset;
use crate::metadata::Isolation;
use crate::share::{Contract, DeadLetterState, FailedAttempt, History, Inspection, SourcePosition};

pub use decision::decide;
pub use waits::Wait;

/// A traced message.
#[derive(Clone, Debug)]
pub struct Subject {
    /// Where it was stored.
    pub position: SourcePosition,
    /// The record's timestamp.
    pub timestamp_ms: Option<u64>,
    /// Its key.
    pub key: Option<Bytes>,
    /// Its id, unless that was removed with the message.
    pub id: Option<String>,
    /// The delivery time that the producer requested.
    pub deliver_at_ms: Option<u64>,
    /// The outcome of its transaction, if it has one.
    pub transaction: Option<Transaction>,
    /// Whether it is at or after the first offset of an open transaction, even if it has no transaction itself.
    pub is_unstable: bool,
    /// Whether retention, a deletion or compaction has removed it from the topic.
    pub is_removed: bool,
}

impl Subject {
    /// The size of the key and the id.
    pub fn text_bytes(&self) -> usize {
        self.key.as_ref().map_or(0, Bytes::len) + self.id.as_ref().map_or(0, String::len)
    }

    /// A removed message of which only the position is known.
    pub fn removed(position: SourcePosition) -> Self {
        Self {
            position,
            timestamp_ms: None,
            key: None,
            id: None,
            deliver_at_ms: None,
            transaction: None,
            is_unstable: false,
            is_removed: true,
        }
    }
}

/// The outcome of a message's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transaction {
    /// It was committed.
    Committed,
    /// It was aborted.
    Aborted,
    /// It is open, or follows an open one.
    Undecided,
}

/// What is known about one message in one group.
#[derive(Clone, Debug)]
pub struct Evidence {
    /// How the group reads the partition.
    pub reader: Reader,
    /// The state in the group's retry log. A consumer group without one has the default.
    pub inspection: Inspection,
    /// The history in the message's copy, if it has one that could be read.
    pub history: Option<History>,
    /// The message's dead letters, oldest first.
    pub dead_letters: Vec<DeadLetterSummary>,
    /// Whether a dead letter of [`Inspection::blocker`] was found.
    pub has_dead_letter_of_blocker: bool,
    /// Whether all dead letters were examined.
    pub coverage: Coverage,
}

/// How a group reads a partition.
#[derive(Clone, Copy, Debug)]
pub enum Reader {
    /// As a consumer group.
    Consumer {
        /// The committed offset.
        committed: Option<Offset>,
        /// For an added partition that is withheld, the group's position in the partition that it must finish first.
        waits_for: Option<SourcePosition>,
    },
    /// As a share group.
    Share {
        /// The ordering contract.
        contract: Contract,
        /// See [`crate::share::RetryPolicy::pauses_after_last_attempt`].
        pauses: bool,
        /// The records that the group receives.
        isolation: Isolation,
        /// The offset at which the group subscribed.
        start: Offset,
    },
}

/// A dead letter without its content.
#[derive(Clone, Debug)]
pub struct DeadLetterSummary {
    /// The attempts up to this failure.
    pub history: History,
    /// What has become of it, or `None` if the retry log is unavailable.
    pub state: Option<DeadLetterState>,
    /// Whether the message was too large to be copied, and so cannot be redriven.
    pub is_content_omitted: bool,
}

/// How much of a group's dead letters was examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// All of them.
    Complete,
    /// All in the current topic, but some were deleted or are in an earlier one.
    Retained,
    /// Not all, because the topic is too large or unavailable.
    Partial,
    /// None, because the principal may not read the topic.
    Denied,
}

/// The state of a message in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The group has yet to receive or commit it.
    Unread,
    /// It waits for its delivery time.
    Delayed,
    /// A worker holds it.
    Leased,
    /// It waits for a retry.
    Retrying,
    /// It waits for another message or a transaction, or its partition is stalled.
    Blocked,
    /// It has failed for good.
    DeadLettered,
    /// A redrive has made it available again.
    Redriven,
    /// The group has finished it.
    Done,
    /// The group has passed it without processing it.
    Skipped,
    /// The topic removed it before the group had finished it.
    Expired,
    /// The evidence is gone or unavailable.
    Unknown,
}

/// A step in the life of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A worker received it.
    Delivered {
        /// The attempt, from 1.
        attempt: u32,
        /// The time.
        at_ms: u64,
    },
    /// An attempt failed. Its time is zero if it is unknown.
    Failed(FailedAttempt),
    /// It became a dead letter at this time.
    DeadLettered(Option<u64>),
    /// It was redriven at this time.
    Redriven(Option<u64>),
}

/// What an operator can do next. Offsets are in the partition of the traced message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Deliver this dead-lettered message to the group again.
    Redrive(Offset),
    /// Deliver this dead-lettered message to a shadow group.
    RedriveToShadow(Offset),
    /// Make the retry of the traced message's key due.
    RetryKey,
    /// Make the retries of its partition due.
    RetryPartition,
    /// Give up this message, which blocks the key of the traced one.
    SkipKey(Offset),
    /// Give up this message, which blocks the partition or is delayed.
    SkipPartition(Offset),
    /// Trace another message.
    Trace(SourcePosition),
    /// Search all dead letters for the message.
    ListDeadLetters,
    /// List the dead letters, for the number that wait for their topic. The description of a consumer group has no stalls.
    CheckDeadLetterTopic,
    /// Look at the members, the lag and the stalls of the group.
    DescribeGroup,
    /// Look for the open transaction.
    ListTransactions,
}

/// What has happened to a message in a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The state.
    pub state: State,
    /// Sentences that explain the state, and name the evidence that is missing.
    pub detail: String,
    /// The number of deliveries, if it is known.
    pub attempts: Option<u32>,
    /// The delivery time, the time of the retry, or the end of the lease.
    pub until_ms: Option<u64>,
    /// The message that it waits for.
    pub blocked_by: Option<SourcePosition>,
    /// The steps that are still known, oldest first.
    pub events: Vec<Event>,
    /// Alternatives, of which the first is preferred.
    pub remedies: Vec<Remedy>,
}

impl Verdict {
    /// A verdict without events or remedies.
    pub fn new(state: State, detail: impl Into<String>) -> Self {
        Self {
            state,
            detail: detail.into(),
            attempts: None,
            until_ms: None,
            blocked_by: None,
            events: Vec::new(),
            remedies: Vec::new(),
        }
    }

    fn with_remedy(mut self, remedy: Remedy) -> Self {
        self.remedies.push(remedy);
        self
    }

    fn until(mut self, time_ms: u64) -> Self {
        self.until_ms = Some(time_ms);
        self
    }

    fn add_detail(&mut self, sentence: &str) {
        self.detail.push(' ');
        self.detail.push_str(sentence);
    }
}
