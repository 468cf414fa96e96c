//! Looks up single messages for a trace.
//!
//! Invariant 1: a lookup changes nothing and starts no read.

use alloc::vec::Vec;
use core::iter::successors;
use core::ops::Range;

use bytes::Bytes;

use super::SharePartition;
use crate::ids::Offset;
use crate::share::source::Lookup;
use crate::share::state::State;
use crate::share::tables::entry::{KeyHash, Phase, Reason, SettlementKind};
use crate::share::tables::journal::read_copies;
use crate::share::{
    Blocker, FailedAttempt, FindCopies, FoundCopies, INSPECTED_MAX, InspectedMessage, Inspection,
    Message, ShareContext, SourcePosition, Stage, SubscriptionKind,
};

/// [`find_copies`] examines at most this many parked messages.
const EXAMINED_MAX: usize = 16_384;

impl SharePartition {
    /// The copy at `log_offset`, if these batches of a retry log contain it.
    pub fn read_copy(batches: &Bytes, log_offset: Offset) -> Option<Message> {
        let mut copy = None;
        let is_wanted = |offsets: Range<u64>| offsets.contains(&log_offset.get());
        let result = read_copies(batches, is_wanted, |_, found| copy = found);
        result.ok().and(copy)
    }

    pub(super) fn inspect(
        &self,
        messages: &[InspectedMessage],
        cx: &ShareContext,
    ) -> Vec<Inspection> {
        let state = &self.state;
        let messages = messages.iter().take(INSPECTED_MAX);
        let totals = &state.progress.totals;
        let is_share_group = cx.subscription.kind == SubscriptionKind::Share;
        let inspect = |message: &InspectedMessage| {
            let offset = message.offset.0;
            let key = state.order_of(|| message.key);
            let lane = state.lanes.get(key);
            let is_in_lane = lane.is_some_and(|lane| (lane.first..=lane.last).contains(&offset))
                && offset >= state.progress.purged_below;
            let own = offset..offset.saturating_add(1);
            let in_outbox = state.dead_letters.copies_of(own.clone()).next_back();
            let settled = state
                .recent
                .by_sequence
                .values()
                .rfind(|settled| settled.offsets.contains(offset));
            let stage = if let Some(stage) = tracked_stage(offset, state, cx) {
                stage
            } else if in_outbox.is_some() {
                Stage::InOutbox
            } else if settled.is_some_and(|settled| settled.kind == SettlementKind::Ack) {
                Stage::Acknowledged
            } else if state.finished.contains(&offset) && is_share_group {
                Stage::Passed
            } else if offset >= state.progress.frontier {
                Stage::Undelivered
            } else if state.expired.overlaps(&own) {
                Stage::Expired
            } else if is_in_lane {
                Stage::Delayed(0)
            } else {
                Stage::Passed
            };
            let in_outbox = in_outbox.map(|copy| Offset(copy.log_offset));
            Inspection {
                stage,
                blocker: self.find_blocker(offset, key, cx),
                copy: parked_copy(offset, state).or(in_outbox),
                failure: last_failure(offset, state),
                history: state.parked.history(offset),
                is_buffered: matches!(self.buffers.source.lookup(offset), Lookup::Batch(_)),
                stall: self.stall,
                has_dead_letters: totals.dead_lettered > 0,
                has_skips: totals.skipped > 0,
                // Compacted offsets may not be counted at all.
                may_have_losses: totals.expired > 0 || cx.is_source_compacted(),
                published_dead_letters: totals
                    .dead_lettered
                    .saturating_sub(state.dead_letters.len() as u64),
            }
        };
        messages.map(inspect).collect()
    }

    fn find_blocker(&self, offset: u64, key: KeyHash, cx: &ShareContext) -> Option<Blocker> {
        let state = &self.state;
        let held = state
            .held_keys
            .get(key)
            .filter(|held| held.offset.0 <= offset);
        if let Some(position) = held.and_then(|held| held.waits_for) {
            return Some(Blocker {
                position,
                stage: None,
                is_skippable: false,
                is_in_outbox: false,
            });
        }
        let oldest = state.oldest_of(key).filter(|oldest| *oldest < offset)?;
        let stage = tracked_stage(oldest, state, cx)?;
        let is_skippable = match stage {
            // The next fetch receives that message, so nothing is stuck.
            Stage::Undelivered => return None,
            Stage::Delayed(due_ms) if due_ms <= cx.now.wall.0 => return None,
            Stage::Delayed(_) => state.parked.has_failure(oldest),
            Stage::Retrying(_) | Stage::Paused | Stage::Expired => true,
            _ => false,
        };
        let mut in_outbox = state.dead_letters.copies_of(oldest..oldest + 1);
        Some(Blocker {
            position: SourcePosition {
                partition: cx.log.partition,
                offset: Offset(oldest),
            },
            stage: Some(stage),
            is_skippable,
            is_in_outbox: in_outbox.next().is_some(),
        })
    }
}

/// The stage of a message that is in the window or parked.
fn tracked_stage(offset: u64, state: &State, cx: &ShareContext) -> Option<Stage> {
    if state.window.get(offset).is_some() {
        return Some(match state.window.phase(offset) {
            Phase::Pending => Stage::Undelivered,
            Phase::Failed(_) => Stage::Failed,
            Phase::Leased(lease) => {
                let remaining_ms = lease.deadline.ms_since(cx.now.monotonic);
                let until_ms = cx.now.wall.0.saturating_add(remaining_ms);
                Stage::Leased {
                    attempt: lease.attempt,
                    since_ms: match lease.attempt {
                        1 => lease.first_seen_ms,
                        _ => until_ms.saturating_sub(lease.total_ms),
                    },
                    until_ms,
                }
            }
        });
    }
    let parked = state.parked.get(offset)?;
    Some(match parked.reason {
        Reason::Delayed | Reason::Waiting => Stage::Delayed(parked.due_ms),
        Reason::Retry => Stage::Retrying(parked.due_ms),
        Reason::Redriven => Stage::Redriven,
        Reason::Paused => Stage::Paused,
        Reason::Lost => Stage::Expired,
    })
}

fn parked_copy(offset: u64, state: &State) -> Option<Offset> {
    let parked = state.parked.get(offset)?;
    parked
        .reason
        .has_copy()
        .then_some(Offset(parked.copy.log_offset))
}

/// The time of the failure is zero if it is unknown.
fn last_failure(offset: u64, state: &State) -> Option<FailedAttempt> {
    if let Some(delivery) = state.window.failure_at(offset)
        && !delivery.is_deferral
    {
        return Some(FailedAttempt {
            attempt: delivery.lease.attempt,
            at_ms: delivery.at_ms,
            class: delivery.failure.class,
            error: delivery.failure.error.clone(),
        });
    }
    let listed = state.parked.failure(offset)?;
    (listed.attempts > 0).then_some(FailedAttempt {
        attempt: listed.attempts,
        at_ms: 0,
        class: listed.error_class,
        error: listed.error,
    })
}

pub(super) fn find_copies(query: FindCopies, state: &State) -> FoundCopies {
    let parked = &state.parked;
    let is_indexed = query.key.is_some() && state.is_indexed_by_key();
    let key = is_indexed.then(|| state.order_of(|| query.key));
    let next = |from| match key {
        Some(key) => parked.queue(key, from).next(),
        None => parked.rows_from(from).next().map(|(offset, _)| offset),
    };
    let first = next(0);
    let offsets = successors(first, |offset| next(offset + 1));
    let is_selected = |offset: &u64| *offset < query.below.0;
    let in_outbox = state
        .dead_letters
        .copies_of(0..query.below.0)
        .map(|copy| Offset(copy.log_offset));
    let mut offsets = offsets.take_while(is_selected);
    let examined = offsets.by_ref().take(EXAMINED_MAX);
    let copies = examined.filter_map(|offset| parked_copy(offset, state));
    let chunks = state.lanes.chunks_from((key.unwrap_or_default(), 0));
    let mut chunks = chunks.take_while(|((found, _), _)| key.is_none_or(|key| key == *found));
    let in_lanes = chunks
        .by_ref()
        .take(EXAMINED_MAX)
        .filter(|((_, first), _)| is_selected(first))
        .flat_map(|(_, chunk)| chunk.copies())
        .map(|copy| Offset(copy.log_offset));
    let copies = Vec::from_iter(copies.chain(in_outbox).chain(in_lanes).take(INSPECTED_MAX));
    FoundCopies {
        is_complete: copies.len() < INSPECTED_MAX
            && offsets.next().is_none()
            && chunks.next().is_none(),
        copies,
        paused: first
            .filter(|first| {
                is_indexed && is_selected(first) && parked_copy(*first, state).is_none()
            })
            .map(Offset),
        expired: state.progress.totals.expired,
    }
}
