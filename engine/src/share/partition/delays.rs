//! Delayed messages, and the messages that wait behind them.
//!
//! The tables do not contain the keys of messages. A delayed message therefore gets a [`PausedKey`] without attempts once a
//! successor waits for it, which passes to the next parked message of the key.

use alloc::string::String;

use minicbor::bytes::ByteVec;

use super::entry::{Entry, KeyHash, Reason};
use super::failures::listed_key;
use super::source_batch::SourceBatch;
use super::state::State;
use crate::ids::Offset;
use crate::limits::DELAY_MS_MAX;
use crate::mutations::{Rule, holds};
use crate::share::message::Message;
use crate::share::{ErrorClass, PausedKey, ShareContext};

/// A message that is not due yet.
pub(super) struct Delayed {
    message: Message,
    due_ms: u64,
}

impl Delayed {
    /// The message at `offset`, if it is not due.
    pub fn find(batch: &SourceBatch, offset: u64, cx: &ShareContext) -> Option<Self> {
        if !batch.has_delays {
            return None;
        }
        let message = batch.messages(offset).next()?;
        let now_ms = cx.now.wall.0;
        let due_ms = message.deliver_at_ms().filter(|due_ms| *due_ms > now_ms)?;
        let due_ms = due_ms.min(now_ms.saturating_add(DELAY_MS_MAX));
        Some(Self { message, due_ms })
    }

    pub fn bytes(&self) -> usize {
        self.message.bytes()
    }

    /// Copies the message into the retry log.
    pub fn park(self, key: KeyHash, state: &mut State) {
        let Self { message, due_ms } = self;
        state.write(Entry::Parked(key, Reason::Delayed, due_ms, message));
    }
}

/// Whether messages that wait for their key must stay in its backlog, even if they are delayed. Their copies could otherwise
/// fill the state, so that one key would stop all others.
pub(super) fn is_short_of_room(state: &State, cx: &ShareContext) -> bool {
    let is_short = cx.is_over_quota
        || state.parked.len() > cx.settings.parked_max / 4
        || state.message_memory_bytes() > cx.memory_bytes_max / 4;
    is_short && holds(Rule::DelaysBacklogged)
}

/// Whether the message at `offset` is delayed, and its key waits for nothing else.
pub(super) fn is_delayed_head(offset: u64, state: &State, now_ms: u64) -> bool {
    state.parked.get(offset).is_some_and(|parked| {
        parked.reason == Reason::Delayed
            && parked.due_ms > now_ms
            && state.head(parked.key) == Some(offset)
    })
}

/// Lists the parked message, if any, for which the message of `key` at `offset` waits.
pub(super) fn list_blocker(
    offset: u64,
    hash: KeyHash,
    key: Option<&[u8]>,
    state: &mut State,
    cx: &ShareContext,
) {
    if hash.is_ordered()
        && let Some(first) = state.parked.first_of(hash)
        && first < offset
        && !state.parked.has_failure(first)
    {
        list(first, hash, key.map(listed_key), state, cx);
    }
}

/// Removes a finished message, and lists the next parked message of its key if that has successors.
pub(super) fn unpark(offset: u64, hash: KeyHash, state: &mut State, cx: &ShareContext) {
    let listed = state.parked.failure(offset);
    state.write(Entry::Unparked(offset));
    if let Some(listed) = listed
        && let Some(next) = state.parked.first_of(hash)
        && !state.parked.has_failure(next)
    {
        let has_later_backlog = state
            .backlogs
            .get(hash)
            .is_some_and(|backlog| backlog.last > next);
        if has_later_backlog || state.parked.successors(hash, next).next().is_some() {
            list(next, hash, listed.key, state, cx);
        }
    }
}

fn list(offset: u64, hash: KeyHash, key: Option<ByteVec>, state: &mut State, cx: &ShareContext) {
    state.write(Entry::LastFailure(PausedKey {
        // Under `corelog.order=partition`, `key` belongs to another message.
        key: if hash == KeyHash::PARTITION {
            None
        } else {
            key
        },
        offset: Offset(offset),
        since_ms: cx.now.wall.0,
        attempts: 0,
        error_class: ErrorClass::Transient,
        error: String::new(),
        waiting: 0,
        retry_at_ms: None,
        waits_for: None,
    }));
}
