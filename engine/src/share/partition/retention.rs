//! Gives up messages that retention or compaction has removed from the source. A leased or parked message never expires.

use super::Budget;
use super::entry::{Backlog, Entry, Phase, Run};
use super::losses::Losses;
use super::rescan::{Rescan, write_backlog};
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use super::window::Origin;
use crate::mutations::{Rule, holds};
use crate::share::{ShareContext, SubscriptionKind};

/// Returns whether the state changed.
pub(super) fn expire(
    state: &mut State,
    source: &SourceCache,
    rescan: &mut Rescan,
    losses: &mut Losses,
    budget: &mut Budget,
    cx: &mut ShareContext,
) -> bool {
    let mut is_changed = false;
    while !budget.is_spent() {
        let failed = state
            .window
            .failed(Origin::Source)
            .next()
            .map(|failed| (failed.first, failed.run));
        let lost = [state.window.ready().next(), failed]
            .into_iter()
            .flatten()
            .find_map(|(first, run)| Some((first, lost_prefix(first, run, source)?)));
        if let Some((first, count)) = lost {
            let run = state.window.find(first);
            let is_reported = run.is_some_and(|(_, run)| matches!(run.phase, Phase::Failed(_)))
                && holds(Rule::LostNackReported);
            if is_reported {
                losses.add(first..first + u64::from(count));
            }
            if is_reported || first < source.log_start {
                state.expire(first..first + u64::from(count));
            } else {
                state.count_missing(count.into(), cx);
            }
            state.write(Entry::RunRemoved(first, count));
        } else if let Some((key, backlog)) = state.backlogs.oldest()
            && backlog.cursor < source.log_start
        {
            rescan.exclude(key);
            // Compaction may be enabled before the backlog ends.
            let lost = deleted_at_least(&backlog, source.log_start);
            let message_bytes = backlog.bytes / backlog.count.max(1);
            let backlog = Backlog {
                cursor: source.log_start,
                count: backlog.count - lost,
                bytes: backlog.bytes - lost * message_bytes,
                is_truncated: true,
                ..backlog
            };
            let missing = write_backlog(state, key, backlog);
            state.count_expired(lost + missing);
        } else if cx.subscription.kind == SubscriptionKind::Share
            && let Lookup::Deleted(end) = source.lookup(state.progress.frontier)
        {
            state.expire(state.progress.frontier..end);
            state.progress.frontier = end;
        } else {
            break;
        }
        budget.spend_row(0);
        state.end_transition(cx);
        is_changed = true;
    }
    is_changed
}

/// A lower bound for the messages of a backlog below `log_start`. An exact count would take a read of all later records
/// after each deletion, so the rest is counted when the backlog ends.
fn deleted_at_least(backlog: &Backlog, log_start: u64) -> u64 {
    if !holds(Rule::PartialLossCounted) {
        return 0;
    }
    let retained_offsets = (backlog.last + 1).saturating_sub(log_start);
    let deleted = backlog.cursor..log_start;
    let is_first_deleted = backlog.first.is_some_and(|first| deleted.contains(&first));
    let excess = backlog.count.saturating_sub(retained_offsets);
    excess.max(u64::from(is_first_deleted)).min(backlog.count)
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
