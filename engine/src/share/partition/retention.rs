//! Gives up messages that retention or compaction has removed from the source. A leased or parked message never expires.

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
            match first < source.log_start {
                true => state.count_expired(count.into()),
                false => state.count_missing(count.into(), cx),
            }
            state.write(Entry::RunRemoved(first, count));
        } else if let Some((key, backlog)) = state.backlogs.oldest()
            && backlog.cursor < source.log_start
        {
            rescan.exclude(key);
            let cursor = source.log_start;
            let missing = write_backlog(state, key, Backlog { cursor, ..backlog });
            state.count_expired(missing);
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
    let end = match source.lookup(first) {
        _ if run.is_parked => return None,
        Lookup::Batch(batch) if !batch.has_gaps() => return None,
        Lookup::Batch(batch) => batch.records(first).next().map_or(batch.end(), |it| it.0),
        Lookup::Gap(end) | Lookup::Deleted(end) => end,
        Lookup::Uncached => return None,
    };
    (end > first).then(|| (end.min(run.end(first)) - first) as u32)
}
