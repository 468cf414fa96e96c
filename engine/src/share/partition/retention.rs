//! Gives up messages that retention or compaction has removed from the source. A leased message never expires, nor does one that
//! is parked or in a lane. Markers and aborted or compacted records are not lost, and leave no gap.
//!
//! Invariant 1: no later message of an ordered key is delivered after a lost one, until an operator has skipped the *gap*.
//! The gap pauses only its key if that is listed as paused. Otherwise its keys are unknown, and it pauses the partition,
//! unless `corelog.on_gap` is `continue`.

use core::ops::Range;

use super::Budget;
use super::entry::{CopyRef, Entry, Gap, KeyHash, ParkedMessage, Phase, Reason, Run};
use super::losses::Losses;
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use super::window::Origin;
use crate::ids::Offset;
use crate::mutations::{Rule, holds};
use crate::share::{PausedKey, ShareContext, SubscriptionKind};

/// Returns whether the state changed.
pub(super) fn expire(
    state: &mut State,
    source: &SourceCache,
    losses: &mut Losses,
    budget: &mut Budget,
    cx: &mut ShareContext,
) -> bool {
    let mut is_changed = false;
    while !budget.is_spent() {
        let window = &state.window;
        let oldest = window
            .next_pending(0)
            .and_then(|offset| window.find(offset));
        let failed = window
            .failed(Origin::Source)
            .next()
            .map(|failed| (failed.first, failed.run));
        let lost = [oldest, window.ready().next(), failed]
            .into_iter()
            .flatten()
            .find_map(|(first, run)| Some((first, lost_prefix(first, run, source)?, run)));
        if let Some((first, count, run)) = lost {
            give_up(
                first..first + u64::from(count),
                run.key,
                state,
                source,
                losses,
                cx,
            );
        } else if cx.subscription.kind == SubscriptionKind::Share
            && let Lookup::Deleted(end) = source.lookup(state.progress.frontier)
        {
            let offsets = state.progress.frontier..end;
            let lost = state.expire_unread(end, &source.voids);
            pause_partition(offsets, lost, state, cx);
        } else {
            break;
        }
        budget.spend_row(0);
        state.end_transition(cx);
        is_changed = true;
    }
    is_changed
}

/// Removes the start of a run from the window, because the source no longer has these offsets. They count as messages of `key`.
pub(super) fn give_up(
    offsets: Range<u64>,
    key: KeyHash,
    state: &mut State,
    source: &SourceCache,
    losses: &mut Losses,
    cx: &ShareContext,
) {
    let first = offsets.start;
    let count = offsets.end - first;
    let Some((_, run)) = state.window.find(first) else {
        return;
    };
    let timestamp_ms = run.timestamp_ms;
    let is_reported = matches!(run.phase, Phase::Failed(_)) && holds(Rule::LostNackReported);
    if is_reported {
        losses.add(offsets.clone());
    }
    let is_deleted = first < source.log_start;
    let lost = match (is_reported, is_deleted) {
        (true, _) => count,
        // Compaction may have removed the messages before retention passed them.
        (false, true) => source.voids.messages(offsets.clone()),
        (false, false) if cx.is_source_compacted() => 0,
        (false, false) => count,
    };
    state.progress.totals.count_skipped(count - lost);
    if is_reported || is_deleted {
        state.expire_some(offsets.clone(), lost);
    } else {
        state.count_expired(lost);
    }
    if is_deleted && lost > 0 {
        pause_key(key, offsets, timestamp_ms, state, cx);
    }
    state.write(Entry::RunRemoved(first, count as u32));
}

/// Whether the deletion of the message at `offset` breaks an order.
fn is_gap(offset: u64, state: &State, cx: &ShareContext) -> bool {
    // The log start of a topic that is only compacted passes nothing but superseded records.
    let source = cx.image.topic(cx.subscription.source);
    cx.policy.contract.is_ordered()
        && offset >= state.progress.purged_below
        && source.is_some_and(|topic| topic.settings.allows_record_deletion())
        && holds(Rule::GapPauses)
}

/// Records that `lost` messages among `offsets` are lost, and that their keys are unknown.
pub(super) fn pause_partition(
    offsets: Range<u64>,
    lost: u64,
    state: &mut State,
    cx: &ShareContext,
) {
    if lost == 0 || !cx.policy.waits_at_gap || !is_gap(offsets.end - 1, state, cx) {
        return;
    }
    let gap = state.progress.gap.get_or_insert(Gap {
        first: offsets.start,
        end: offsets.end,
        count: 0,
        since_ms: cx.now.wall.0,
    });
    gap.end = gap.end.max(offsets.end);
    gap.count = gap.count.saturating_add(lost);
}

/// Records that the messages of `key` at `offsets` are lost. There are several only if they are unordered.
pub(super) fn pause_key(
    key: KeyHash,
    offsets: Range<u64>,
    timestamp_ms: u64,
    state: &mut State,
    cx: &ShareContext,
) {
    let offset = offsets.start;
    let count = offsets.end - offset;
    if !is_gap(offsets.end - 1, state, cx) {
        return;
    }
    if !key.is_ordered() {
        // The messages are lost before a change of the order has reached their row.
        if state.has_weaker_order(cx) {
            pause_partition(offsets, count, state, cx);
        }
        return;
    }
    let first = state.parked.first_of(key).filter(|first| *first <= offset);
    let Some(blocker) = first.and_then(|first| state.parked.failure(first)) else {
        return pause_partition(offsets, count, state, cx);
    };
    let last_lost = Some(Offset(offset));
    let previous = state.parked.last_before(key, offset);
    let adjacent = previous
        .and_then(|previous| state.parked.failure(previous))
        .filter(|listed| listed.lost > 0)
        .filter(|listed| {
            state
                .lanes
                .get(key)
                .is_none_or(|lane| lane.last < listed.offset.0)
        });
    if let Some(listed) = adjacent {
        let lost = listed.lost.saturating_add(1);
        return state.write(Entry::LastFailure(PausedKey {
            lost,
            last_lost,
            ..listed
        }));
    }
    let row = ParkedMessage {
        key,
        reason: Reason::Lost,
        due_ms: 0,
        timestamp_ms,
        copy: CopyRef::default(),
    };
    state.write(Entry::ParkedRow(offset, row));
    state.write(Entry::LastFailure(PausedKey {
        lost: 1,
        last_lost,
        ..PausedKey::new(blocker.key, offset, cx.now.wall.0)
    }));
}

/// The number of messages at the start of a run whose content is gone.
fn lost_prefix(first: u64, run: &Run, source: &SourceCache) -> Option<u32> {
    let end = match source.lookup(first) {
        _ if run.is_parked => return None,
        Lookup::Batch(batch) if !batch.has_gaps() => return None,
        Lookup::Batch(batch) => batch
            .records(first)
            .next()
            .map_or(batch.end(), |record| record.0),
        Lookup::Gap(end) | Lookup::Deleted(end) => end,
        Lookup::Uncached => return None,
    };
    (end > first).then(|| (end.min(run.end(first)) - first) as u32)
}
