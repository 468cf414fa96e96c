//! What a retry log knows about single messages. [`crate::trace`] draws the conclusions.
//!
//! Times are milliseconds since the Unix epoch.

use alloc::vec::Vec;

use minicbor::{Decode, Encode};
use siphasher::sip::SipHasher13;

use super::{FailedAttempt, History, SourcePosition, Stall};
use crate::ids::Offset;

/// Maximum number of messages in one request, and of copies in one response.
pub const INSPECTED_MAX: usize = 128;

/// Hashes a key with the secret of a subscription.
pub fn secret_hash(bytes: &[u8], (key0, key1): (u64, u64)) -> u64 {
    // Inverting half of the secret separates these hashes from receipts.
    SipHasher13::new_with_keys(key0, !key1).hash(bytes)
}

/// A message of the source partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct InspectedMessage {
    /// Its offset.
    #[n(0)]
    pub offset: Offset,
    /// The [`secret_hash`] of its key.
    #[n(1)]
    pub key: Option<u64>,
}

/// Asks for the copies of messages that the source may have removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FindCopies {
    /// The exclusive end of their source offsets.
    #[n(0)]
    pub below: Offset,
    /// The [`secret_hash`] of a key. It narrows the result only under `corelog.order=key`.
    #[n(1)]
    pub key: Option<u64>,
}

/// The response to [`FindCopies`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FoundCopies {
    /// The offsets of the first [`INSPECTED_MAX`] copies in the retry log.
    #[n(0)]
    pub copies: Vec<Offset>,
    /// The source offset at which the requested key is paused. That message has no copy.
    #[n(1)]
    pub paused: Option<Offset>,
    /// The number of messages that the source removed before the group had finished them.
    #[n(2)]
    pub expired: u64,
    /// Whether `copies` lists all of them.
    #[n(3)]
    pub is_complete: bool,
}

/// The state of one message in a retry log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Inspection {
    /// How far the message has come.
    #[n(0)]
    pub stage: Stage,
    /// The earlier message that it waits for.
    #[n(1)]
    pub blocker: Option<Blocker>,
    /// The offset of its copy in the retry log, which has its history.
    #[n(2)]
    pub copy: Option<Offset>,
    /// The last failure, if it is known without the copy.
    #[n(3)]
    pub failure: Option<FailedAttempt>,
    /// Whether its source batch is in memory, from where it can be delivered after its removal.
    #[n(4)]
    pub is_buffered: bool,
    /// Why the partition delivers no new messages.
    #[n(5)]
    pub stall: Option<Stall>,
    /// Whether the partition has dead-lettered any message.
    #[n(6)]
    pub has_dead_letters: bool,
    /// Whether the partition has skipped any message.
    #[n(7)]
    pub has_skips: bool,
    /// Whether the partition may have lost any message to retention or compaction.
    #[n(8)]
    pub may_have_losses: bool,
    /// The number of dead letters that the partition has stored in any dead-letter topic.
    #[n(9)]
    pub published_dead_letters: u64,
    /// Its history, if that of its copy is outdated.
    #[n(10)]
    pub history: Option<History>,
}

/// How far a message has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Stage {
    /// It waits for its first delivery, and exists only in the source.
    #[default]
    #[n(0)]
    Undelivered,
    /// Its copy waits for its first delivery, until at least this time.
    #[n(1)]
    Delayed(#[n(0)] u64),
    /// A worker holds it.
    #[n(2)]
    Leased {
        /// The attempt, from 1.
        #[n(0)]
        attempt: u32,
        /// When the lease began.
        #[n(1)]
        since_ms: u64,
        /// When the lease ends.
        #[n(2)]
        until_ms: u64,
    },
    /// It has failed, and is not yet copied.
    #[n(3)]
    Failed,
    /// It waits for a retry at this time.
    #[n(4)]
    Retrying(#[n(0)] u64),
    /// A redrive has made it available again.
    #[n(5)]
    Redriven,
    /// It was dead-lettered, and blocks its key or partition.
    #[n(6)]
    Paused,
    /// Its dead letter has not reached the dead-letter topic.
    #[n(7)]
    InOutbox,
    /// Its acknowledgment is among the recent settlements.
    #[n(8)]
    Acknowledged,
    /// This leader has recently given it up because the source had removed it, or its key is paused for that reason.
    #[n(9)]
    Expired,
    /// The retry log has passed it, and has no record of it.
    #[n(10)]
    Passed,
}

/// An earlier message that must be finished first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Blocker {
    /// Its position.
    #[n(0)]
    pub position: SourcePosition,
    /// Its stage, or `None` if it is in another partition.
    #[n(1)]
    pub stage: Option<Stage>,
    /// Whether a skip would give it up now.
    #[n(2)]
    pub is_skippable: bool,
    /// Whether its dead letter has yet to be published.
    #[n(3)]
    pub is_in_outbox: bool,
}
