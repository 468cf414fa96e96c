//! The keys and partitions that wait, and what blocks each.

use alloc::string::String;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use super::request::SourcePosition;
use crate::ids::Offset;
use crate::metadata::share::ErrorClass;

/// What blocks a key or a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum KeyState {
    /// Its message has failed, and will be retried.
    #[n(0)]
    Retrying,
    /// A worker has returned its message with a delay, and without a failure.
    #[n(1)]
    Deferred,
    /// Its message was redriven, and waits for a worker.
    #[n(2)]
    Redriven,
    /// A worker has its message.
    #[n(3)]
    Leased,
    /// Its message was dead-lettered, and waits for a redrive or a skip.
    #[n(4)]
    DeadLettered,
    /// The producer has delayed its message.
    #[n(5)]
    Delayed,
    /// It has an unfinished message in an earlier partition.
    #[n(6)]
    Held,
    /// Its next messages were deleted before the group had a copy.
    #[n(7)]
    Lost,
}

/// A key or partition that is blocked by a failed, delayed or lost message, or a key that is held for an earlier partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PausedKey {
    /// The key of the failed message. A long key is truncated.
    #[n(0)]
    pub key: Option<ByteVec>,
    /// The offset of the failed message.
    #[n(1)]
    pub offset: Offset,
    /// When the pause began, in milliseconds since the Unix epoch.
    #[n(2)]
    pub since_ms: u64,
    /// The number of attempts. If it is 0, the message has not failed, and the fields that describe its error are unused.
    #[n(3)]
    pub attempts: u32,
    /// The class of the last error.
    #[n(4)]
    pub error_class: ErrorClass,
    /// The beginning of the last error text.
    #[n(5)]
    pub error: String,
    /// The number of messages known to wait behind the failed one.
    #[n(6)]
    pub waiting: u64,
    /// The time of the next attempt, or `None` if the message was dead-lettered.
    #[n(7)]
    pub retry_at_ms: Option<u64>,
    /// For a held key, its oldest unfinished message in an earlier partition. The message at `offset` has then not been
    /// delivered, and the fields that describe its failure are unused.
    #[n(8)]
    pub waits_for: Option<SourcePosition>,
    /// For a gap, the number of messages from `offset` that were deleted before the group had a copy.
    #[n(9)]
    pub lost: u64,
    /// For the gap of a key, the offset of the last of them.
    #[n(10)]
    pub last_lost: Option<Offset>,
    /// Set by the leader when it lists the entry, and never stored. Read it with [`Self::state`].
    #[n(11)]
    pub(super) state: Option<KeyState>,
}

impl PausedKey {
    /// The entry for a message that has not failed.
    pub(super) fn new(key: Option<ByteVec>, offset: u64, since_ms: u64) -> Self {
        Self {
            key,
            offset: Offset(offset),
            since_ms,
            ..Self::default()
        }
    }

    /// Why the key of an entry from [`super::ListPaused`] waits.
    pub fn state(&self) -> KeyState {
        // A leader of 0.2.0 sends no state, and its fields distinguish only these five.
        self.state.unwrap_or(match self.retry_at_ms {
            _ if self.waits_for.is_some() => KeyState::Held,
            _ if self.lost > 0 => KeyState::Lost,
            None => KeyState::DeadLettered,
            Some(_) if self.attempts == 0 => KeyState::Delayed,
            Some(_) => KeyState::Retrying,
        })
    }
}
