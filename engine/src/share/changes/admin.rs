//! The operations of administrators: status, paused keys, skip, retry, reset and redrive.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::iter::successors;

use super::draining::{Draining, has_moved};
use crate::ids::Offset;
use crate::limits::COPY_BYTES_MAX;
use crate::mutations::{Rule, holds};
use crate::rejection::Rejection;
use crate::share::state::State;
use crate::share::tables::Tables;
use crate::share::tables::entry::{Entry, KeyHash, ParkedMessage, Phase, Reason, listed_key};
use crate::share::waiting::delays::is_delayed_head;
use crate::share::{
    Correction, Holding, KeyState, Message, PausedKey, RedriveCandidate, Redrives, ShareContext,
    ShareStatus, SubscriptionKind, WorkerId,
};
use crate::time::Monotonic;

const LISTED_KEYS_MAX: u32 = 10_000;

/// [`failed_head`] passes over at most this many delayed messages.
const JOINED_MAX: usize = 256;

/// [`ready`] counts at most this many due messages, and as many lanes.
const COUNTED_READY_MAX: usize = 16_384;

/// Redrives pause while redriven messages of about this size wait for a worker.
const REDRIVEN_READY_BYTES_MAX: u64 = 2 << 20;

/// The part of the status that follows from the durable tables.
pub fn status(state: &State) -> ShareStatus {
    let Tables {
        window,
        parked,
        lanes,
        ..
    } = &**state;
    let progress = &state.progress;
    let counts = &window.counts;
    let first_row = window
        .unparked()
        .next()
        .map(|(offset, row)| (offset, row.timestamp_ms));
    let first_in_lane = lanes
        .oldest()
        .map(|(first, chunk)| (first, chunk.timestamp_ms));
    let first_parked = parked
        .rows_from(0)
        .next()
        .filter(|(offset, _)| !state.awaits_frontier(*offset))
        .map(|(offset, message)| (offset, message.timestamp_ms));
    let oldest = [first_row, first_in_lane, first_parked]
        .into_iter()
        .flatten()
        .min();
    let gaps = state.gaps();
    let stored = if holds(Rule::LagIncludesParked) {
        parked.len() as u64 - parked.count(Reason::Lost) + lanes.messages
    } else {
        0
    };
    let retries = parked.count(Reason::Retry) + parked.count(Reason::Redriven);
    ShareStatus {
        start_offset: Offset(oldest.map_or(progress.frontier, |oldest| oldest.0)),
        read_offset: Offset(progress.frontier),
        source_cursor: Offset(first_row.map_or(progress.frontier, |oldest| oldest.0)),
        unfinished: counts.messages.saturating_add(stored),
        unfinished_bytes: counts
            .bytes
            .saturating_add(parked.copy_bytes() + lanes.bytes),
        oldest_timestamp_ms: oldest
            .map(|oldest| oldest.1)
            .filter(|timestamp_ms| *timestamp_ms > 0),
        leased: counts.leased,
        retrying: retries.saturating_sub(counts.repeated) + counts.failed,
        delayed: parked.count(Reason::Delayed).saturating_sub(counts.delayed),
        paused_keys: parked.count(Reason::Paused) + gaps,
        paused_messages: state.paused_messages,
        gaps,
        lane_bytes: state.lane_bytes(),
        held_keys: state.held_keys.len() as u64,
        dead_letters_pending: state.dead_letters.len() as u64,
        totals: progress.totals.clone(),
        passed_loss_at_ms: progress.passed_loss_at_ms,
        is_copied: progress.is_copied,
        refuses_publishes: state.shortage.refuses_publishes,
        ..ShareStatus::default()
    }
}

/// See [`ShareStatus::ready`].
pub fn ready(state: &State, now_ms: u64) -> u64 {
    // The probes of an outage need a worker, but more workers would not help.
    let retries_max = if state.outage.is_ongoing() {
        1
    } else {
        COUNTED_READY_MAX
    };
    let parked = state
        .parked
        .ready_count(now_ms, COUNTED_READY_MAX, retries_max);
    // No chunk is opened while no worker fetches.
    let lanes = state.lanes.requests.iter().take(COUNTED_READY_MAX);
    let unopened =
        lanes.filter(|key| state.lanes.get(*key).map(|lane| lane.first) == state.oldest_of(*key));
    let ready = state.window.counts.ready + (parked + unopened.count()) as u64;
    state.outage.trickle_end.map_or(ready, |_| ready.min(1))
}

pub fn list_paused(state: &State, from: Offset, limit: u32, now_ms: u64) -> Vec<PausedKey> {
    let limit = limit.min(LISTED_KEYS_MAX) as usize;
    let failed = state.parked.failures_from(from.0).filter_map(|failure| {
        let parked = state.parked.get(failure.offset.0)?;
        if parked.reason == Reason::Delayed && !is_delayed_head(failure.offset.0, state, now_ms) {
            return None;
        }
        Some(PausedKey {
            waiting: state.waiting(parked.key, failure.offset.0 + 1),
            retry_at_ms: parked.reason.has_copy().then_some(parked.due_ms),
            state: Some(key_state(&failure, parked.reason, state)),
            ..failure
        })
    });
    let gap = state.progress.gap.filter(|gap| gap.first >= from.0);
    let gap = gap.map(|gap| PausedKey {
        lost: gap.count,
        state: Some(KeyState::Lost),
        ..PausedKey::new(None, gap.first, gap.since_ms)
    });
    let held = state
        .held_keys
        .listed_from(from.0)
        .map(|(key, held)| PausedKey {
            waiting: state.waiting(key, held.offset.0),
            state: Some(KeyState::Held),
            ..held.clone()
        });
    let mut keys = Vec::from_iter(
        gap.into_iter()
            .chain(failed.take(limit))
            .chain(held.take(limit)),
    );
    keys.sort_by_key(|key| key.offset);
    // After a reset of a source, a key can be both paused and held. A gap can begin at a held message.
    keys.dedup_by_key(|key| key.offset);
    keys.truncate(limit);
    keys
}

/// The state of the message that `listed` describes, and that is parked for `reason`.
fn key_state(listed: &PausedKey, reason: Reason, state: &State) -> KeyState {
    let offset = listed.offset.0;
    if state.window.get(offset).is_some() && !matches!(state.window.phase(offset), Phase::Pending) {
        return KeyState::Leased;
    }
    match reason {
        Reason::Delayed | Reason::Waiting => KeyState::Delayed,
        Reason::Retry if listed.attempts == 0 => KeyState::Deferred,
        Reason::Retry => KeyState::Retrying,
        Reason::Redriven => KeyState::Redriven,
        Reason::Paused => KeyState::DeadLettered,
        Reason::Lost => KeyState::Lost,
    }
}

/// The offset of the failed or lost message that blocks `key`.
pub fn failed_head(state: &State, key: KeyHash) -> Option<u64> {
    // Earlier delayed messages may have joined the key since the failure.
    let first = state.parked.first_of(key)?;
    let mut queue = state.parked.queue(key, first).take(JOINED_MAX);
    let offset = queue.find(|offset| state.parked.reason(*offset) != Some(Reason::Delayed))?;
    match state.parked.get(offset)?.reason {
        Reason::Delayed | Reason::Waiting => None,
        // The lane may have earlier messages, and a repeated skip of their dead letter must not skip the gap.
        Reason::Lost => state.oldest_of(key).filter(|oldest| *oldest == offset),
        Reason::Retry | Reason::Redriven | Reason::Paused => Some(offset),
    }
}

pub fn skip(
    key: Option<&[u8]>,
    expected: Option<Offset>,
    draining: &mut Draining,
    state: &mut State,
    cx: &ShareContext,
) -> Result<Offset, Rejection> {
    if let Some(gap) = state.progress.gap
        && key.is_none()
        && expected.is_none_or(|expected| expected.get() == gap.first)
    {
        state.progress.gap = None;
        state.progress.totals.record_skip(gap.end);
        return Ok(Offset(gap.first));
    }
    let hash = state.key_hash(key, cx);
    // A gap or a delayed message that is named by its offset need not be the next of its key.
    if let Some(Offset(offset)) = expected
        && let Some(parked) = state.parked.get(offset)
        && (parked.reason == Reason::Lost
            || (parked.reason == Reason::Delayed && parked.due_ms > cx.now.wall.0))
        && (key.is_none() || parked.key == hash || !parked.key.is_ordered())
    {
        // The delayed message was due before the clock stepped back.
        if state.window.get(offset).is_some() {
            return Err(Rejection::MessageLeased);
        }
        give_up(offset, state);
        return Ok(Offset(offset));
    }
    draining.prepare(state, cx);
    // Otherwise, a delayed message is skipped only if it has successors here, or may have some in an added partition.
    // An unchecked key may have an earlier message in a source, which is the one to skip.
    let delayed = state.parked.first_of(hash).filter(|first| {
        let may_block = state.parked.has_failure(*first) || has_moved(key, cx);
        may_block && is_delayed_head(*first, state, cx.now.wall.0) && !draining.has_unchecked_keys()
    });
    let offset = failed_head(state, hash).or(delayed);
    let offset = offset.ok_or(Rejection::NotPaused)?;
    if expected.is_some_and(|expected| expected.get() != offset) {
        return Err(Rejection::NotPaused);
    }
    if hash == KeyHash::PARTITION
        && let Some(key) = key
        && state.parked.failure(offset).and_then(|failure| failure.key) != Some(listed_key(key))
    {
        return Err(Rejection::NotPaused);
    }
    if state.window.outstanding(hash, 0).next().is_some() {
        return Err(Rejection::MessageLeased);
    }
    give_up(offset, state);
    Ok(Offset(offset))
}

/// Gives up the delayed message at `offset`. If it has no row, it is dropped when it is read or its chunk is opened.
///
/// # Errors
/// [`Rejection::NotPaused`] if it is due or finished, and [`Rejection::Overloaded`] if too many cancellations are pending.
pub fn cancel(
    Offset(offset): Offset,
    key: Option<&[u8]>,
    due_ms: u64,
    state: &mut State,
    cx: &ShareContext,
) -> Result<Offset, Rejection> {
    let is_delayed = cx.subscription.kind == SubscriptionKind::Share && due_ms > cx.now.wall.0;
    // A message in the window was due before the clock stepped back.
    if !is_delayed || state.window.get(offset).is_some() || i64::try_from(offset).is_err() {
        return Err(Rejection::NotPaused);
    }
    if let Some(parked) = state.parked.get(offset) {
        if parked.reason != Reason::Delayed {
            return Err(Rejection::NotPaused);
        }
        give_up(offset, state);
        return Ok(Offset(offset));
    }
    let is_in_lane = state
        .lanes
        .chunks_of(state.key_hash(key, cx))
        .any(|(first, chunk)| (first..=chunk.last).contains(&offset));
    if (offset < state.progress.frontier && !is_in_lane) || state.finished.contains(&offset) {
        return Err(Rejection::NotPaused);
    }
    // Retention or compaction may have removed canceled messages before the group reached them.
    let start = status(state).start_offset.0;
    while let Some(&passed) = state.finished.first().filter(|first| **first < start) {
        state.write(Entry::Finished(passed, false));
    }
    if state.finished.len() >= cx.settings.reported_offsets_max {
        return Err(Rejection::Overloaded);
    }
    state.progress.totals.count_skipped(1);
    state.progress.totals.record_skip(offset + 1);
    state.write(Entry::Finished(offset, true));
    Ok(Offset(offset))
}

/// See [`crate::share::RetryNow`].
pub fn retry_now(
    key: Option<&[u8]>,
    Offset(from): Offset,
    state: &mut State,
    cx: &mut ShareContext,
) -> Result<(u64, Option<Offset>), Rejection> {
    if cx.is_congested() || state.progress.is_rekeying {
        return Err(Rejection::Overloaded);
    }
    let now_ms = cx.now.wall.0;
    let hash = key.map(|key| state.key_hash(Some(key), cx));
    let next = |from| match hash {
        Some(hash) => state.parked.queue(hash, from).next(),
        None => state.parked.rows_from(from).next().map(|row| row.0),
    };
    let examined = successors(next(from), |offset| next(offset + 1));
    let mut offsets = Vec::from_iter(examined.take(LISTED_KEYS_MAX as usize + 1));
    let rest = offsets
        .drain(offsets.len().min(LISTED_KEYS_MAX as usize)..)
        .next();
    let mut count = 0;
    for offset in offsets {
        if let Some(row) = state.parked.get(offset)
            && row.reason == Reason::Retry
            && state.window.get(offset).is_none()
        {
            count += 1;
            if key.is_some() {
                state.outage.add_exempt(offset);
            }
            let due_ms = row.due_ms.min(now_ms);
            state.write(Entry::ParkedRow(offset, ParkedMessage { due_ms, ..row }));
            state.end_transition(cx);
        }
    }
    state.outage.probe_at(cx.now.monotonic);
    Ok((count, rest.map(Offset)))
}

/// What each known worker holds.
pub fn holdings(state: &State, now: Monotonic) -> BTreeMap<WorkerId, Holding> {
    let mut holdings = BTreeMap::new();
    for (lease, offsets) in state.window.grants(|_| true) {
        let (Some(worker), Some(first)) = (lease.worker, offsets.iter().next()) else {
            continue;
        };
        let own = Holding {
            messages: 0,
            oldest: Offset(first),
            age_ms: lease.age_ms(now),
        };
        let holding: &mut Holding = holdings.entry(worker).or_insert(own);
        holding.messages += offsets.count();
        if own.age_ms > holding.age_ms {
            (holding.oldest, holding.age_ms) = (own.oldest, own.age_ms);
        }
    }
    holdings
}

/// Skips the messages at `offsets` on which a key or the partition is paused, and returns their offsets.
pub fn skip_paused(
    mut offsets: Vec<Offset>,
    state: &mut State,
    cx: &mut ShareContext,
) -> Vec<Offset> {
    offsets.truncate(LISTED_KEYS_MAX as usize);
    offsets.retain(|&Offset(offset)| {
        let is_paused = is_paused(offset, state);
        if is_paused {
            give_up(offset, state);
            state.end_transition(cx);
        }
        is_paused
    });
    offsets
}

fn give_up(offset: u64, state: &mut State) {
    // Lost messages have been counted as expired.
    let is_gap = state.parked.reason(offset) == Some(Reason::Lost);
    let totals = &mut state.progress.totals;
    totals.count_skipped(u64::from(!is_gap));
    totals.record_skip(offset + 1);
    state.write(Entry::Unparked(offset));
}

/// Counts the unfinished messages below `offset` as skipped. The offsets within a chunk are unknown,
/// so the count is interpolated for a chunk that spans `offset`.
pub fn reset(Offset(offset): Offset, state: &mut State, cx: &ShareContext) {
    let in_window = state.window.unparked().take_while(|row| row.0 < offset);
    let parked = state.parked.rows_from(0).take_while(|row| row.0 < offset);
    let rows = in_window.count() + parked.filter(|(_, row)| row.reason != Reason::Lost).count();
    let skipped = state.lanes.messages_below(offset) + rows as u64;
    let totals = &mut state.progress.totals;
    totals.count_skipped(skipped);
    totals.count_skipped(offset.saturating_sub(state.progress.frontier));
    // A later reset to an earlier offset would deliver the skipped messages below this one.
    totals.skip_end = totals.skip_end.min(Offset(offset));
    // Like any skipped message, a canceled one is delivered after a reset.
    while cx.subscription.kind == SubscriptionKind::Share
        && let Some(&canceled) = state.finished.first()
    {
        state.write(Entry::Finished(canceled, false));
    }
    state.progress.frontier = offset;
    state.progress.is_copied = cx.image.marks_copied_positions(cx.subscription.source);
    state.progress.gap = None;
    state.progress.purged_below = state.progress.purged_below.min(offset);
    state.expired_runs.clear();
    state.write_progress();
    state.write(Entry::Reset);
}

/// Whether a key or the partition waits for a redrive of this message.
pub fn is_paused(offset: u64, state: &State) -> bool {
    state.parked.reason(offset) == Some(Reason::Paused)
}

/// Whether the message is finished, and a redrive may deliver it again.
fn may_add(offset: u64, key: Option<&[u8]>, state: &State, cx: &ShareContext) -> bool {
    if state.has_row(offset) {
        return false;
    }
    let hash = state.key_hash(key, cx);
    match cx.subscription.kind {
        // A reset delivers the message again.
        SubscriptionKind::Share if offset >= state.progress.frontier => false,
        SubscriptionKind::Share if !hash.is_ordered() => true,
        // After a skip or a reset, successors of the message may have been delivered.
        SubscriptionKind::Share if cx.policy.pauses_after_last_attempt => false,
        SubscriptionKind::Share => {
            // After a reset, the message may wait behind its key again.
            let is_waiting = state
                .lanes
                .get(hash)
                .is_some_and(|lane| lane.first <= offset);
            // The new partition of the key would lease its messages at the same time.
            let has_moved = key.is_some() && has_moved(key, cx) && holds(Rule::MovedKeyNotRedriven);
            !is_waiting && !has_moved
        }
        SubscriptionKind::Shadow => true,
        SubscriptionKind::Consumer => false,
    }
}

/// Whether a redrive would deliver the message again.
pub fn is_redrivable(message: &RedriveCandidate, state: &State, cx: &ShareContext) -> bool {
    let RedriveCandidate { offset, key } = message;
    is_paused(offset.0, state) || may_add(offset.0, key.as_deref(), state, cx)
}

/// Parks one corrected dead letter, and returns whether the rules of [`redrive`] allow that.
///
/// # Errors
/// [`Rejection::Overloaded`] while the retry log has no room, and [`Rejection::InvalidRequest`] if it cannot store the message.
pub fn redrive_corrected(
    Correction {
        sequence,
        mut message,
    }: Correction,
    redrives: &mut Redrives,

    state: &mut State,
    cx: &ShareContext,
) -> Result<bool, Rejection> {
    let offset = message.offset.0;
    if message.bytes() > COPY_BYTES_MAX || cx.subscription.kind != SubscriptionKind::Share {
        return Err(Rejection::InvalidRequest);
    }
    let is_added = may_add(offset, message.key.as_deref(), state, cx);
    if !is_added && !is_paused(offset, state) {
        return Ok(false);
    }
    if cx.is_congested()
        || state.progress.is_purging
        || (is_added && state.is_full(cx))
        || !state.fits_quota(message.bytes(), cx)
    {
        return Err(Rejection::Overloaded);
    }
    let Some(entry) = redrives.close(sequence, false) else {
        return Ok(false);
    };
    state.write(Entry::Redrive(entry));
    message.history.record_redrive(cx.now.wall.0);
    park_redriven(*message, state, cx);
    Ok(true)
}

fn park_redriven(message: Message, state: &mut State, cx: &ShareContext) {
    let key = state.key_hash(message.key.as_deref(), cx);
    state.progress.totals.redriven += 1;
    state.write(Entry::Parked(key, Reason::Redriven, cx.now.wall.0, message));
}

/// Whether enough redriven messages wait for a worker. Each takes space a second time until it is finished.
fn has_enough_redriven(state: &State, cx: &ShareContext) -> bool {
    let parked = &state.parked;
    let ready = parked.redriven_ready();
    let average_bytes = parked.redriven_bytes() / parked.count(Reason::Redriven).max(1);
    ready >= cx.settings.redriven_ready_max
        || ready as u64 * average_bytes >= REDRIVEN_READY_BYTES_MAX
}

/// Parks the due messages of running redrives.
pub fn redrive(redrives: &mut Redrives, state: &mut State, cx: &mut ShareContext) {
    state.begin_work(cx);
    while state.has_budget()
        && !state.progress.is_purging
        && !has_enough_redriven(state, cx)
        && !state.shortage.stops_redrives()
        && state.dead_letters.len() < cx.settings.dead_letters_pending_max
        && let Some(message) = redrives.peek(cx)
    {
        let offset = message.offset.0;
        let resumes_key = is_paused(offset, state);
        let is_added = may_add(offset, message.key.as_deref(), state, cx);
        // A state that is full of paused keys still takes one message at a time, because later
        // messages of the redrive may resume those keys.
        let in_progress = state.parked.count(Reason::Redriven) + state.parked.count(Reason::Retry);
        if is_added && state.is_full(cx) && in_progress > 0 {
            break;
        }
        if (resumes_key || is_added) && !state.fits_quota(message.bytes(), cx) {
            break;
        }
        state.spend_row(message.bytes());
        if let Some(entry) = redrives.advance(resumes_key || is_added, cx) {
            state.write(Entry::Redrive(entry));
        }
        if resumes_key || is_added {
            park_redriven(message, state, cx);
        }
        state.end_transition(cx);
    }
    for entry in redrives.poll(cx) {
        state.write(Entry::Redrive(entry));
    }
    state.end_transition(cx);
}
