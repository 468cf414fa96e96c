//! Gives up messages that the source no longer has. A leased or parked message never expires.

use super::Budget;
use super::entry::{Backlog, Entry, Run};
use super::rescan::{Rescan, write_backlog};
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use crate::share::ShareContext;

/// Returns whether the state changed.
pub(super) fn expire(
    state: &mut State,
    source: &SourceCache,
    rescan: &mut Rescan,
    budget: &mut Budget,
    cx: &mut ShareContext,
) -> bool {
    let mut is_changed = false;
    while !budget.is_spent() {
        let failed = state.window.failed().next().map(|it| (it.0, it.1));
        let lost = [state.window.ready().next(), failed]
            .into_iter()
            .flatten()
            .find_map(|(first, run)| Some((first, lost_prefix(first, run, source)?)));
        if let Some((first, count)) = lost {
            state.count_expired(count.into());
            state.write(Entry::RunRemoved(first, count));
        } else if let Some((key, backlog)) = state.backlogs.oldest()
            && backlog.cursor < source.log_start
        {
            rescan.exclude(key);
            write_backlog(
                state,
                key,
                Backlog {
                    cursor: source.log_start,
                    ..backlog
                },
            );
        } else {
            break;
        }
        budget.spend_row(0);
        state.end_transition(cx);
        is_changed = true;
    }
    is_changed
}

/// The number of messages at the start of a run whose content is gone.
fn lost_prefix(first: u64, run: &Run, source: &SourceCache) -> Option<u32> {
    match source.lookup(first) {
        _ if run.is_parked => None,
        Lookup::Batch(batch) => (batch.consecutive(first, 1) == 0).then_some(1),
        Lookup::Gap(end) | Lookup::Deleted(end) => Some((end.min(run.end(first)) - first) as u32),
        Lookup::Uncached => None,
    }
}
