//! Delayed messages, and the messages that wait behind them.
//!
//! The tables do not contain the keys of messages. A delayed message therefore gets a [`PausedKey`] without attempts once a
//! successor waits for it.
//!
//! Where a delay does not hold back its key, the message is parked without one, and *joins* it once it is due.
//!
//! Invariant 1: a message is leased only after it has joined its key.

use alloc::vec;
use alloc::vec::Vec;

use super::spill::has_large_payload;
use crate::limits::{COPY_BYTES_MAX, DELAY_MS_MAX};
use crate::mutations::{Rule, holds};
use crate::share::message::Message;
use crate::share::source::{Copies, SourceBatch};
use crate::share::state::State;
use crate::share::tables::entry::{Entry, KeyHash, Order, ParkedMessage, Reason, listed_key};
use crate::share::{PausedKey, ShareContext};

/// A message that is not due yet.
pub struct Delayed {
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
        let due_ms = due_ms(&message, cx)?;
        Some(Self { message, due_ms })
    }

    /// Copies the message into the retry log. Returns `false` if there is no space for it.
    pub fn store(self, key: KeyHash, state: &mut State, cx: &ShareContext) -> bool {
        let Self { message, due_ms } = self;
        let bytes = message.bytes();
        if bytes > COPY_BYTES_MAX || cx.is_congested() || !state.admits_copy(bytes, cx) {
            return false;
        }
        state.spend_row(bytes);
        let key = key_while_delayed(key, cx);
        let waits_for_key =
            state.is_stopped(key, message.offset.0) || state.lanes.get(key).is_some();
        let needs_row = message.value.is_none() || has_large_payload(&message);
        if waits_for_key && !needs_row && is_short_of_room(state, cx) && state.admits_chunks(cx) {
            state.write_chunk(key, vec![message]);
        } else {
            state.write(Entry::Parked(key, Reason::Delayed, due_ms, message));
        }
        true
    }
}

/// The key of the row of a delayed message that is not due.
pub fn key_while_delayed(key: KeyHash, cx: &ShareContext) -> KeyHash {
    if cx.policy.delay_holds_key {
        key
    } else {
        KeyHash::UNORDERED
    }
}

/// The key that a parked message has yet to join.
pub fn key_to_join(
    row: &ParkedMessage,
    message: &Message,
    state: &State,
    cx: &ShareContext,
) -> Option<KeyHash> {
    (row.reason == Reason::Delayed && !row.key.is_ordered())
        .then(|| state.key_hash(message.key.as_deref(), cx))
        .filter(|key| key.is_ordered())
}

/// Lets the next due messages join their keys, as far as their copies are buffered.
pub fn join_keys(state: &mut State, copies: &Copies, cx: &mut ShareContext) {
    if state.progress.order == Order::Unordered {
        return;
    }
    let due = state.parked.due(Reason::Delayed, cx.now.wall.0);
    let buffered =
        due.map_while(|(offset, row)| Some((offset, row, copies.deliverable(row.copy)?)));
    let joined = Vec::from_iter(buffered.filter_map(|(offset, row, message)| {
        let key = key_to_join(&row, message, state, cx)?;
        Some((offset, ParkedMessage { key, ..row }))
    }));
    for (offset, row) in joined {
        state.write(Entry::ParkedRow(offset, row));
        state.end_transition(cx);
    }
}

/// The delivery time of a message, if that is in the future.
pub fn due_ms(message: &Message, cx: &ShareContext) -> Option<u64> {
    let now_ms = cx.now.wall.0;
    let due_ms = message.deliver_at_ms().filter(|due_ms| *due_ms > now_ms)?;
    Some(due_ms.min(now_ms.saturating_add(DELAY_MS_MAX)))
}

/// Whether delayed messages that wait for their key go into its lane. Their rows could otherwise fill the state, so that one
/// key would stop all others.
fn is_short_of_room(state: &State, cx: &ShareContext) -> bool {
    let is_short = cx.is_over_quota
        || state.parked.len() > cx.settings.parked_max / 4
        || state.message_memory_bytes() > cx.memory_bytes_max / 4;
    is_short && holds(Rule::DelaysInLane)
}

/// Whether the message at `offset` is delayed, and its key waits for nothing else.
pub fn is_delayed_head(offset: u64, state: &State, now_ms: u64) -> bool {
    state.parked.get(offset).is_some_and(|parked| {
        parked.reason == Reason::Delayed
            && parked.due_ms > now_ms
            && state.head(parked.key) == Some(offset)
    })
}

/// Lists the delayed message, if any, that the message of `key` at `offset` follows.
pub fn list_blocker(
    offset: u64,
    hash: KeyHash,
    key: Option<&[u8]>,
    state: &mut State,
    cx: &ShareContext,
) {
    if hash.is_ordered()
        && state.parked.count(Reason::Delayed) > 0
        && let Some(previous) = state.parked.last_before(hash, offset)
        && !state.parked.has_failure(previous)
        && state.parked.reason(previous) == Some(Reason::Delayed)
    {
        list(previous, hash, key, state, cx);
    }
}

/// Lists the delayed message at `offset`.
pub fn list(offset: u64, hash: KeyHash, key: Option<&[u8]>, state: &mut State, cx: &ShareContext) {
    // Under `corelog.order=partition`, `key` may belong to another message.
    let key = key.filter(|_| hash != KeyHash::PARTITION);
    let listed = PausedKey::new(key.map(listed_key), offset, cx.now.wall.0);
    state.write(Entry::LastFailure(listed));
}
