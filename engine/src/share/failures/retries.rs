//! Turns failed deliveries into retries and dead letters.
//!
//! Invariant 1: a failed message leaves the window in the same append that stores its copy.

use core::num::{NonZeroU8, NonZeroU32};

use corelog_batch::{BatchBuilder, BatchOptions, HeaderRef, headers};

use crate::ids::Offset;
use crate::limits::COPY_BYTES_MAX;
use crate::mutations::{Rule, holds};
use crate::rejection::Rejection;
use crate::share::message::{History, Message, truncated};
use crate::share::source::{Buffers, Copies};
use crate::share::state::State;
use crate::share::tables::entry::{
    Entry, FailedDelivery, KeyHash, ParkedMessage, Reason, listed_key,
};
use crate::share::{
    ConsumerFailure, ErrorClass, LISTED_ERROR_BYTES_MAX, PausedKey, Settled, ShareContext,
    secret_hash,
};

/// The number of expiries after which a suspect of the largest response is isolated.
const ISOLATION_EXPIRIES_MAX: u8 = 8;

/// Copies failed messages into the retry log. The message at the offset `undecided` is left out.
///
/// First failures and repeated ones take turns, because only the former can wait for the quota of stored bytes, and
/// only the latter can release it.
pub fn park_failed(
    state: &mut State,
    buffers: &mut Buffers,
    undecided: Option<u64>,
    cx: &mut ShareContext,
) {
    state.begin_work(cx);
    let mut has_progress = true;
    while has_progress && state.has_budget() {
        has_progress = false;
        for is_parked in [true, false] {
            // Whether the expiry of `undecided` counts against it depends on the responses of the other logs.
            let mut failed = state.window.failed(is_parked).iter();
            let Some((&offset, delivery)) = failed.find(|(offset, _)| Some(**offset) != undecided)
            else {
                continue;
            };
            let delivery = delivery.clone();
            if let Some(message) = take_content(offset, is_parked, state, buffers, cx) {
                state.spend_row(message.bytes() + delivery.failure.error.len());
                let place = if delivery.is_deferral { defer } else { park };
                place(message, &delivery, state, &mut buffers.copies, cx);
                state.write_removal(offset);
                state.end_transition(cx);
                has_progress = true;
            }
        }
    }
}

/// The failed message at `offset`, unless it is not cached or the quota of stored bytes has no room for it.
fn take_content(
    offset: u64,
    is_parked: bool,
    state: &mut State,
    buffers: &mut Buffers,
    cx: &ShareContext,
) -> Option<Message> {
    if is_parked {
        let copy = buffers.copies.take(state.parked.get(offset)?.copy);
        return copy.filter(|message| message.offset.0 == offset);
    }
    let message = buffers
        .source
        .message(offset)
        .filter(|_| !state.exceeds_quota(cx))?;
    state.admits_copy(message.bytes(), cx).then_some(message)
}

fn park(
    mut message: Message,
    delivery: &FailedDelivery,
    state: &mut State,
    copies: &mut Copies,
    cx: &ShareContext,
) {
    let FailedDelivery {
        lease,
        at_ms,
        failure,
        ..
    } = delivery;
    let offset = message.offset.0;
    let key = state.window.get(offset).unwrap_or_default().key;
    let history = &mut message.history;
    history.record_failure(
        lease.attempt,
        lease.first_seen_ms,
        *at_ms,
        failure.class,
        &failure.error,
    );
    // A worker that reports a failure has survived the message, so the message is no longer a suspect.
    let has_expired = failure.class == ErrorClass::LeaseExpired;
    history.response_limit = lease.response_limit.filter(|_| has_expired);
    if delivery.is_shared_expiry() && !delivery.is_excused() {
        let earlier = history.shared_expiries.map_or(0, NonZeroU8::get);
        history.shared_expiries = NonZeroU8::new(earlier.saturating_add(1));
    }
    if delivery.is_excused() {
        let earlier = history.excused_attempts.map_or(0, NonZeroU32::get);
        history.excused_attempts = NonZeroU32::new(earlier.saturating_add(1));
    }
    let seed = if delivery.is_shared_expiry() {
        // The suspects of one lease become due together, so that few fetches take them all.
        [lease.id.0, 0, 0]
    } else {
        [offset, history.attempts.into(), history.first_seen_ms]
    };
    let jitter = secret_hash(
        seed.map(u64::to_le_bytes).as_flattened(),
        cx.subscription.secret,
    ) as u32;
    let jitter = NonZeroU32::MIN.saturating_add(jitter);
    let chosen_ms = failure
        .delay_ms
        .filter(|_| !delivery.is_shared_expiry() || excess_expiries(history) == 0);
    history.jitter = chosen_ms.is_none().then_some(jitter);
    let due_ms = at_ms.saturating_add(chosen_ms.unwrap_or_else(|| backoff_ms(history, jitter, cx)));
    let is_retried = match failure.class {
        ErrorClass::Permanent => false,
        _ if delivery.is_excused() => true,
        // Another message may have crashed the worker. The next attempt has fewer companions.
        ErrorClass::LeaseExpired if lease.is_shared => true,
        // The message crashes workers by itself, so it has probably caused its earlier expiries too.
        ErrorClass::LeaseExpired => is_within_limits(history, history.attempts_used(), due_ms, cx),
        ErrorClass::Transient => is_within_limits(history, history.own_failures(), due_ms, cx),
    };
    if is_retried && state.is_purged(offset, lease) {
        return state.write_purged(offset);
    }
    if key.is_ordered() {
        list_failure(&message, message.key.as_deref(), state);
    }
    if !is_retried {
        give_up(message, key, state, cx);
    } else if holds(Rule::RetryCopied) {
        retry(message, key, due_ms, state, copies, cx);
    }
}

/// Lets a message wait like a retry, with the attempts and the failures that it had before.
fn defer(
    mut message: Message,
    delivery: &FailedDelivery,
    state: &mut State,
    copies: &mut Copies,
    cx: &ShareContext,
) {
    let offset = message.offset.0;
    if state.is_purged(offset, &delivery.lease) {
        return state.write_purged(offset);
    }
    let key = state.window.get(offset).unwrap_or_default().key;
    if key.is_ordered() && !state.parked.has_failure(offset) {
        let listed = message.key.as_deref().map(listed_key);
        state.write(Entry::LastFailure(PausedKey::new(
            listed,
            offset,
            delivery.at_ms,
        )));
    }
    message.history.jitter = None;
    let due_ms = delivery
        .at_ms
        .saturating_add(delivery.failure.delay_ms.unwrap_or(0));
    retry(message, key, due_ms, state, copies, cx);
}

/// Describes the last failure of an ordered message in the list of paused keys.
pub fn list_failure(message: &Message, key: Option<&[u8]>, state: &mut State) {
    let Some(failure) = message.history.last_failure() else {
        return;
    };
    let earlier = state.parked.failure(message.offset.0);
    let since_ms = earlier
        .as_ref()
        .map_or(failure.at_ms, |earlier| earlier.since_ms);
    // The copy of an oversized message has no key.
    let key = key
        .map(listed_key)
        .or(earlier.and_then(|earlier| earlier.key));
    state.write(Entry::LastFailure(PausedKey {
        attempts: failure.attempt,
        error_class: failure.class,
        error: truncated(&failure.error, LISTED_ERROR_BYTES_MAX),
        ..PausedKey::new(key, message.offset.0, since_ms)
    }));
}

/// A message that has a copy keeps it, and only its history is written. Histories take memory, so that has a limit.
fn retry(
    mut message: Message,
    key: KeyHash,
    due_ms: u64,
    state: &mut State,
    copies: &mut Copies,
    cx: &ShareContext,
) {
    let offset = message.offset.0;
    let reason = Reason::Retry;
    if message.history.attempts <= 1 {
        state.outage.add_exempt(offset);
    }
    if state.parked.count(reason) == 0 {
        state.progress.retry_settings = Some(settings_hash(cx));
    }
    if message.bytes() > COPY_BYTES_MAX {
        // The retry log cannot store such a message, so the next attempt reads its content from the source.
        omit_content(&mut message);
    } else if let Some(row) = state.parked.get(offset).filter(|row| row.reason.has_copy())
        && state.message_memory_bytes() < cx.memory_bytes_max / 4
    {
        let row = ParkedMessage {
            reason,
            due_ms,
            ..row
        };
        state.write(Entry::ParkedRow(offset, row));
        state.write(Entry::History(offset, message.history.clone()));
        // The copy may be in a chunk, all of which would be read again.
        return copies.insert(row.copy.log_offset, message);
    }
    state.write(Entry::Parked(key, reason, due_ms, message));
}

fn give_up(message: Message, key: KeyHash, state: &mut State, cx: &ShareContext) {
    let offset = message.offset.0;
    if key.is_ordered() && cx.policy.pauses_after_last_attempt {
        // Later messages of the key must not overtake the dead letter, so they wait for a redrive or a skip.
        state.write(Entry::Paused(
            key,
            offset,
            message.timestamp_ms.max(0) as u64,
        ));
    } else {
        continue_without(offset, state, cx);
    }
    dead_letter(message, state, cx);
}

/// Finishes a dead-lettered message that pauses nothing.
fn continue_without(offset: u64, state: &mut State, cx: &ShareContext) {
    state.write(Entry::Unparked(offset));
    if !cx.policy.pauses_after_last_attempt {
        state.progress.last_unpaused = state.progress.last_unpaused.max(Some(offset));
    }
}

/// A hash of the settings that [`revise`] applies to retries.
pub fn settings_hash(cx: &ShareContext) -> u32 {
    let policy = cx.policy;
    let values = [
        policy.attempts_max.into(),
        policy.backoff_ms,
        policy.backoff_max_ms,
        policy.deadline_ms.unwrap_or(0),
        policy.pauses_after_last_attempt.into(),
    ];
    crc32c::crc32c(values.map(u64::to_le_bytes).as_flattened())
}

/// Applies the current settings to the parked message at `offset`. Returns `false` if its copy must be read first.
pub fn revise(offset: u64, state: &mut State, copies: &mut Copies, cx: &ShareContext) -> bool {
    let Some(row) = state
        .parked
        .get(offset)
        .filter(|_| state.window.get(offset).is_none())
    else {
        return true;
    };
    if row.reason == Reason::Paused && !cx.policy.pauses_after_last_attempt {
        continue_without(offset, state, cx);
    } else if row.reason == Reason::Retry {
        let Some(message) = copies.take(row.copy) else {
            return false;
        };
        let history = &message.history;
        let Some(failure) = history.last_failure() else {
            return true;
        };
        let due_ms = history.jitter.map_or(row.due_ms, |jitter| {
            failure
                .at_ms
                .saturating_add(backoff_ms(history, jitter, cx))
        });
        // A failure that an outage or another message may have caused is not the last one, whatever the limits.
        let is_own = failure.class == ErrorClass::Transient && history.excused_attempts.is_none();
        if is_own && !is_within_limits(history, history.own_failures(), due_ms, cx) {
            state.spend(message.bytes());
            give_up(message, row.key, state, cx);
        } else if due_ms != row.due_ms {
            state.write(Entry::ParkedRow(offset, ParkedMessage { due_ms, ..row }));
        }
    }
    true
}

/// Whether a message that has used `attempts` may be retried at `due_ms`.
fn is_within_limits(history: &History, attempts: u32, due_ms: u64, cx: &ShareContext) -> bool {
    let age_ms = due_ms.saturating_sub(history.deadline_start_ms());
    attempts < cx.policy.attempts_max && cx.policy.deadline_ms.is_none_or(|limit| age_ms <= limit)
}

/// The shared expiries beyond those that an isolation takes. They lengthen the backoff, because a poison message keeps
/// crashing workers for as long as its isolation cannot be confirmed.
fn excess_expiries(history: &History) -> u32 {
    let shared = history.shared_expiries.map_or(0, NonZeroU8::get);
    shared.saturating_sub(ISOLATION_EXPIRIES_MAX).into()
}

/// An exponential backoff, jittered between half and all of it.
fn backoff_ms(history: &History, jitter: NonZeroU32, cx: &ShareContext) -> u64 {
    let failures = history
        .own_failures()
        .saturating_add(excess_expiries(history));
    let factor = 2_u64.saturating_pow(failures.saturating_sub(1));
    let full_ms = cx
        .policy
        .backoff_ms
        .saturating_mul(factor)
        .min(cx.policy.backoff_max_ms);
    full_ms - u64::from(jitter.get()) % (full_ms / 2 + 1)
}

/// Keeps only the id, the source position and the history of a message.
fn omit_content(message: &mut Message) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let id = message.id().map(|id| HeaderRef {
        key: headers::MESSAGE_ID.as_bytes(),
        value: Some(id.as_bytes()),
    });
    let batch = builder
        .append(0, None, None, id.as_slice())
        .and_then(|_| builder.build());
    let empty = batch
        .ok()
        .and_then(|batch| Message::find(&batch.freeze(), Offset::ZERO));
    message.key = None;
    message.value = None;
    message.headers = empty.unwrap_or_default().headers;
    message.history.is_content_omitted = true;
}

fn dead_letter(mut message: Message, state: &mut State, cx: &ShareContext) {
    if message.bytes() > COPY_BYTES_MAX {
        omit_content(&mut message);
    }
    state.shortage.on_dead_letter(message.bytes());
    state.progress.totals.dead_lettered += 1;
    state.write(Entry::DeadLetter(
        state.progress.totals.dead_lettered,
        message,
    ));
    let second = cx.now.wall.0 / 1_000;
    let earlier = state.dead_letters.per_second.get(&second);
    let count = earlier.map_or(1, |count| count.saturating_add(1));
    state.write(Entry::DeadLetterRate(second, count));
}

/// Dead-letters a message for a consumer group, at most once per offset.
pub fn report(
    failure: &ConsumerFailure,
    state: &mut State,
    cx: &ShareContext,
) -> Result<Settled, Rejection> {
    let offset = failure.offset.0;
    if state.finished.contains(&offset) {
        return Ok(Settled::Duplicate);
    }
    let is_at_limit = state.finished.len() >= cx.settings.reported_offsets_max;
    let evicted = state.finished.first().copied().filter(|_| is_at_limit);
    if evicted.is_some_and(|oldest| offset < oldest.min(failure.committed.0)) {
        // The group has committed past the offset, and an earlier report may have been evicted.
        return Err(Rejection::InvalidRequest);
    }
    // After a reset to an earlier offset, the highest report is the last that the group reaches again.
    let is_rewound = evicted.is_some_and(|oldest| oldest > offset);
    // The group may read an uncommitted offset again, so evicting its report would allow a second dead letter.
    let is_uncommitted = !is_rewound && evicted.is_some_and(|oldest| oldest >= failure.committed.0);
    if state.is_full(cx) || cx.is_congested() || is_uncommitted {
        return Err(Rejection::Overloaded);
    }
    let evicted = if is_rewound {
        evicted.max(state.finished.last().copied())
    } else {
        evicted
    };
    let mut message =
        Message::find(&failure.batch, failure.offset).ok_or(Rejection::InvalidRequest)?;
    if !state.admits_copy(message.bytes(), cx) {
        return Err(Rejection::Overloaded);
    }
    let now_ms = cx.now.wall.0;
    message
        .history
        .record_failure(1, now_ms, now_ms, ErrorClass::Permanent, &failure.error);
    if let Some(evicted) = evicted {
        state.write(Entry::Finished(evicted, false));
    }
    state.write(Entry::Finished(offset, true));
    dead_letter(message, state, cx);
    Ok(Settled::Applied)
}
