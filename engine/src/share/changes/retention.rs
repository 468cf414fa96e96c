//! Gives up messages that retention or compaction has removed from the source. A leased message never expires, nor does one that
//! is parked or in a lane. Markers and aborted or compacted records are not lost, and leave no gap.
//!
//! Invariant 1: no later message of an ordered key is delivered after a lost one, until an operator has skipped the *gap*.
//! The gap pauses only its key if that is listed as paused. Otherwise its keys are unknown, and it pauses the partition,
//! unless `corelog.on_gap` is `continue`.

use core::ops::Range;

use crate::ids::Offset;
use crate::mutations::{Rule, holds};
use crate::share::source::{Lookup, SourceCache};
use crate::share::state::State;
use crate::share::tables::entry::{Entry, Gap, KeyHash, ParkedMessage, Reason};
use crate::share::{PausedKey, ShareContext, SubscriptionKind};

pub fn expire(state: &mut State, source: &SourceCache, cx: &mut ShareContext) {
    state.begin_work(cx);
    while state.has_budget() {
        let window = &state.window;
        let ready = window.ready().next().map(|(offset, _)| offset);
        let next = [
            window.next_queued(0),
            ready,
            window.failed(false).keys().next().copied(),
        ];
        let mut rows = next
            .into_iter()
            .flatten()
            .filter_map(|offset| Some((offset, window.get(offset)?)));
        if let Some((offset, row)) =
            rows.find(|(offset, row)| !row.is_parked() && is_gone(*offset, source))
        {
            give_up(offset, row.key, state, source, cx);
        } else if cx.subscription.kind == SubscriptionKind::Share
            && let Lookup::Deleted(end) = source.lookup(state.progress.frontier)
        {
            let offsets = state.progress.frontier..end;
            let lost = state.expire_unread(end, &source.voids);
            pause_partition(offsets, lost, state, cx);
        } else {
            break;
        }
        state.spend_row(0);
        state.end_transition(cx);
        state.has_more_work = true;
    }
}

/// Removes a message from the window, because the source no longer has it. It counts as a message of `key`.
pub fn give_up(
    offset: u64,
    key: KeyHash,
    state: &mut State,
    source: &SourceCache,
    cx: &ShareContext,
) {
    // The group has read it before a change to `read_committed`.
    if source.is_aborted(offset) {
        state.progress.totals.count_skipped(1);
        return state.write_removal(offset);
    }
    let offsets = offset..offset + 1;
    let timestamp_ms = state.window.get(offset).unwrap_or_default().timestamp_ms;
    let is_reported = state.window.failure_at(offset).is_some() && holds(Rule::LostNackReported);
    if is_reported {
        state.lost_failures.add(offsets.clone());
    }
    let is_deleted = offset < source.log_start;
    let lost = match (is_reported, is_deleted) {
        (true, _) => 1,
        // Compaction may have removed the message before retention passed it.
        (false, true) => source.voids.messages(offsets.clone()),
        (false, false) => u64::from(!cx.is_source_compacted()),
    };
    state.progress.totals.count_skipped(1 - lost);
    if is_reported || is_deleted {
        state.expire(offsets, lost);
    } else {
        state.count_expired(lost);
    }
    if is_deleted && lost > 0 {
        pause_key(key, offset, timestamp_ms, state, cx);
    }
    state.write_removal(offset);
}

/// Whether the deletion of the message at `offset` breaks an order.
fn is_gap(offset: u64, state: &State, cx: &ShareContext) -> bool {
    // The log start of a topic that is only compacted passes nothing but superseded records.
    let source = cx.source_topic();
    cx.policy.contract.is_ordered()
        && offset >= state.progress.purged_below
        && source.is_some_and(|topic| topic.settings.allows_record_deletion())
        && holds(Rule::GapPauses)
}

/// Records that `lost` messages among `offsets` are lost, and that their keys are unknown.
pub fn pause_partition(offsets: Range<u64>, lost: u64, state: &mut State, cx: &ShareContext) {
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

/// Records that the message of `key` at `offset` is lost.
pub fn pause_key(
    key: KeyHash,
    offset: u64,
    timestamp_ms: u64,
    state: &mut State,
    cx: &ShareContext,
) {
    if !is_gap(offset, state, cx) {
        return;
    }
    if !key.is_ordered() {
        // The message is lost before a change of the order has reached its row.
        if state.has_weaker_order(cx) {
            pause_partition(offset..offset + 1, 1, state, cx);
        }
        return;
    }
    let first = state.parked.first_of(key).filter(|first| *first <= offset);
    let Some(blocker) = first.and_then(|first| state.parked.failure(first)) else {
        return pause_partition(offset..offset + 1, 1, state, cx);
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
    let row = ParkedMessage::without_copy(key, Reason::Lost, timestamp_ms);
    state.write(Entry::ParkedRow(offset, row));
    state.write(Entry::LastFailure(PausedKey {
        lost: 1,
        last_lost,
        ..PausedKey::new(blocker.key, offset, cx.now.wall.0)
    }));
}

fn is_gone(offset: u64, source: &SourceCache) -> bool {
    match source.lookup(offset) {
        Lookup::Batch(batch) => batch.record(offset).is_none(),
        Lookup::Gap(_) | Lookup::Deleted(_) => true,
        Lookup::Uncached => false,
    }
}
