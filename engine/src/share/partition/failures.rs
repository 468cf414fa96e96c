//! Turns failed deliveries into retries and dead letters.
//!
//! Invariant 1: a failed message leaves the window in the same append that stores its copy.

use core::num::{NonZeroU8, NonZeroU32};

use corelog_batch::{BatchBuilder, BatchOptions, HeaderRef, headers};
use minicbor::bytes::ByteVec;

use super::Budget;
use super::admission::keyed_hash;
use super::copies::Copies;
use super::entry::{Entry, FailedDelivery, KeyHash, Reason};
use super::settlement::prefix;
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use super::window::{FailedRun, Origin};
use crate::ids::Offset;
use crate::limits::COPY_BYTES_MAX;
use crate::mutations::{Rule, holds};
use crate::rejection::Rejection;
use crate::share::message::{History, Message};
use crate::share::{
    ConsumerFailure, ErrorClass, LISTED_ERROR_BYTES_MAX, LISTED_KEY_BYTES_MAX, PausedKey, Settled,
    ShareContext,
};

/// The number of expiries after which a suspect of the largest response is isolated.
const ISOLATION_EXPIRIES_MAX: u8 = 8;

/// Copies failed messages into the retry log. The message at the offset `undecided` is left out.
///
/// First failures and repeated ones take turns, because only the former can wait for the quota of stored bytes, and
/// only the latter can release it.
pub(super) fn park_failed(
    state: &mut State,
    source: &SourceCache,
    copies: &mut Copies,
    undecided: Option<u64>,
    budget: &mut Budget,
    cx: &mut ShareContext,
) {
    let mut has_progress = true;
    while has_progress && !budget.is_spent() {
        has_progress = false;
        for origin in [Origin::RetryLog, Origin::Source] {
            // Whether the expiry of `undecided` counts against it depends on the responses of the other logs.
            let next = state
                .window
                .failed(origin)
                .find(|failed| Some(failed.first) != undecided);
            let Some(FailedRun {
                first: offset,
                run,
                delivery,
            }) = next
            else {
                continue;
            };
            let key = run.key;
            let delivery = delivery.clone();
            let Some(message) = take_content(offset, origin, state, source, copies, cx) else {
                continue;
            };
            budget.spend_row(message.bytes() + delivery.failure.error.len());
            park(message, key, &delivery, state, cx);
            state.write(Entry::RunRemoved(offset, 1));
            state.end_transition(cx);
            has_progress = true;
        }
    }
}

/// The failed message at `offset`, unless it is not cached or the quota of stored bytes has no room for it.
fn take_content(
    offset: u64,
    origin: Origin,
    state: &mut State,
    source: &SourceCache,
    copies: &mut Copies,
    cx: &ShareContext,
) -> Option<Message> {
    let is_requested = |message: &Message| message.offset.0 == offset;
    match (origin, source.lookup(offset)) {
        (Origin::RetryLog, _) => copies
            .take(state.parked.get(offset)?.copy)
            .filter(is_requested),
        (Origin::Source, Lookup::Batch(batch)) if !state.exceeds_quota(cx) => {
            let message = batch.messages(offset).next().filter(is_requested)?;
            state.admits_copy(message.bytes(), cx).then_some(message)
        }
        _ => None,
    }
}

fn park(
    mut message: Message,
    key: KeyHash,
    delivery: &FailedDelivery,
    state: &mut State,
    cx: &ShareContext,
) {
    let FailedDelivery {
        lease,
        at_ms,
        failure,
    } = delivery;
    let offset = message.offset.0;
    message.history.record_failure(
        lease.attempt,
        lease.first_seen_ms,
        *at_ms,
        failure.class,
        &failure.error,
    );
    let history = &mut message.history;
    // A worker that reports a failure has survived the message, so the message is no longer a suspect.
    history.response_limit = if failure.class == ErrorClass::LeaseExpired {
        lease.response_limit
    } else {
        None
    };
    if delivery.is_shared_expiry() && !delivery.is_excused() {
        let earlier = history.shared_expiries.map_or(0, NonZeroU8::get);
        history.shared_expiries = NonZeroU8::new(earlier.saturating_add(1));
    }
    if delivery.is_excused() {
        let earlier = history.excused_attempts.map_or(0, NonZeroU32::get);
        history.excused_attempts = NonZeroU32::new(earlier.saturating_add(1));
    }
    let retry_at_ms = retry_time(&message, delivery, cx);
    if key.is_ordered() {
        let earlier = state.parked.failure(offset);
        let since_ms = earlier.as_ref().map_or(*at_ms, |failure| failure.since_ms);
        let listed = message.key.as_deref().map(listed_key);
        state.write(Entry::LastFailure(PausedKey {
            // The copy of an oversized message has no key.
            key: listed.or(earlier.and_then(|failure| failure.key)),
            offset: message.offset,
            since_ms,
            attempts: lease.attempt,
            error_class: failure.class,
            error: prefix(&failure.error, LISTED_ERROR_BYTES_MAX).into(),
            waiting: 0,
            retry_at_ms: None,
            waits_for: None,
            lost: 0,
            last_lost: None,
        }));
    }
    if let Some(due_ms) = retry_at_ms {
        // The retry log cannot store such a message, so the next attempt reads its content from the source.
        if message.bytes() > COPY_BYTES_MAX {
            omit_content(&mut message);
        }
        if holds(Rule::RetryCopied) {
            state.write(Entry::Parked(key, Reason::Retry, due_ms, message));
        }
        return;
    }
    if key.is_ordered() && cx.policy.pauses_after_last_attempt {
        // Later messages of the key must not overtake the dead letter, so they wait for a redrive or a skip.
        state.write(Entry::Paused(
            key,
            offset,
            message.timestamp_ms.max(0) as u64,
        ));
    } else {
        state.write(Entry::Unparked(offset));
    }
    if !cx.policy.pauses_after_last_attempt {
        state.progress.last_unpaused = state.progress.last_unpaused.max(Some(offset));
    }
    dead_letter(message, state, cx);
}

pub(super) fn listed_key(key: &[u8]) -> ByteVec {
    key[..key.len().min(LISTED_KEY_BYTES_MAX)].to_vec().into()
}

/// The time of the next attempt, or `None` if the message must be dead-lettered.
fn retry_time(message: &Message, delivery: &FailedDelivery, cx: &ShareContext) -> Option<u64> {
    let failure = &delivery.failure;
    let history = &message.history;
    let delay_ms = match failure.delay_ms {
        Some(delay_ms) if !delivery.is_shared_expiry() || excess_expiries(history) == 0 => delay_ms,
        _ => backoff_ms(message, delivery, cx),
    };
    let due_ms = delivery.at_ms.saturating_add(delay_ms);
    let age_ms = due_ms.saturating_sub(history.deadline_start_ms());
    let is_within_limits = |attempts: u32| {
        attempts < cx.policy.attempts_max
            && cx.policy.deadline_ms.is_none_or(|limit| age_ms <= limit)
    };
    let is_retried = match failure.class {
        ErrorClass::Permanent => false,
        _ if delivery.is_excused() => true,
        // Another message may have crashed the worker. The next attempt has fewer companions.
        ErrorClass::LeaseExpired if delivery.lease.is_shared => true,
        // The message crashes workers by itself, so it has probably caused its earlier expiries too.
        ErrorClass::LeaseExpired => is_within_limits(history.attempts_used()),
        ErrorClass::Transient => is_within_limits(history.own_failures()),
    };
    is_retried.then_some(due_ms)
}

/// The shared expiries beyond those that an isolation takes. They lengthen the backoff, because a poison message keeps
/// crashing workers for as long as its isolation cannot be confirmed.
fn excess_expiries(history: &History) -> u32 {
    let shared = history.shared_expiries.map_or(0, NonZeroU8::get);
    shared.saturating_sub(ISOLATION_EXPIRIES_MAX).into()
}

/// An exponential backoff, jittered between half and all of it.
fn backoff_ms(message: &Message, delivery: &FailedDelivery, cx: &ShareContext) -> u64 {
    let history = &message.history;
    let failures = history
        .own_failures()
        .saturating_add(excess_expiries(history));
    let factor = 2_u64.saturating_pow(failures.saturating_sub(1));
    let full_ms = cx
        .policy
        .backoff_ms
        .saturating_mul(factor)
        .min(cx.policy.backoff_max_ms);
    let seed = if delivery.is_shared_expiry() {
        // The suspects of one lease become due together, so that few fetches take them all.
        [delivery.lease.id.0, 0, 0]
    } else {
        [
            message.offset.0,
            history.attempts.into(),
            history.first_seen_ms,
        ]
    };
    let seed = seed.map(u64::to_le_bytes);
    full_ms - keyed_hash(seed.as_flattened(), cx) % (full_ms / 2 + 1)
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
    state.progress.totals.dead_lettered += 1;
    state.write(Entry::DeadLetter(
        state.progress.totals.dead_lettered,
        message,
    ));
    let second = cx.now.wall.0 / 1_000;
    let count = state
        .dead_letters
        .rates()
        .get(&second)
        .map_or(1, |count| count.saturating_add(1));
    state.write(Entry::DeadLetterRate(second, count));
}

/// Dead-letters a message for a consumer group, at most once per offset.
pub(super) fn report(
    failure: &ConsumerFailure,
    state: &mut State,
    cx: &ShareContext,
) -> Result<Settled, Rejection> {
    let offset = failure.offset.0;
    if state.finished.contains(&offset) {
        return Ok(Settled::Duplicate);
    }
    let is_at_limit = state.finished.len() >= cx.settings.reported_offsets_max;
    let evicted = if is_at_limit {
        state.finished.first().copied()
    } else {
        None
    };
    if evicted.is_some_and(|oldest| offset < oldest.min(failure.committed.0)) {
        // The group has committed past the offset, and an earlier report may have been evicted.
        return Err(Rejection::InvalidRequest);
    }
    // After a reset to an earlier offset, the highest report is the last that the group reaches again.
    let is_rewound = evicted.is_some_and(|oldest| oldest > offset);
    // The group may read an uncommitted offset again, so evicting its report would allow a second dead letter.
    let is_uncommitted = !is_rewound && evicted.is_some_and(|oldest| oldest >= failure.committed.0);
    if state.is_full(cx) || cx.is_congested || is_uncommitted {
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
