//! Decides how a follower applies the leader's appends, in order and one durable step at a time.
//!
//! [`next_step`] derives the next action from the oldest unfinished append and the log. It is
//! called again after each step and whenever the log makes progress, so there is no intermediate
//! state for a crash to lose.
//!
//! Invariants:
//! 1. The log is known to match the leader's log below `match_offset`.
//! 2. Only a conflict causes truncation. A late or duplicate append never does.
//! 3. The leader's epoch entries are added in order, each after all preceding records are matched
//!    and durable, and before any batch at or above its offset. Entries that the leader lacks are
//!    removed first.
//! 4. Where the leader has evicted its entries, they are derived from the epochs of its batches,
//!    under the same conditions.

use alloc::vec::Vec;

use super::validation::{LeaderMessage, StoredBatch};
use crate::ids::{LeaderEpoch, Offset};
use crate::log::{EpochStart, Log, LogPhase, Preceding};
use crate::mutations::{Rule, holds};

/// The next action for an append.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Wait for a write to become durable or for the log to become ready.
    Wait,
    /// Report that the log lacks the record preceding the append.
    Diverge,
    /// Reset the log.
    Reset,
    /// Durably truncate the log at this offset.
    Truncate(Offset),
    /// Remove these epoch entries, which the leader lacks.
    RemoveEpochs(Vec<LeaderEpoch>),
    /// Add this entry to the epoch history.
    AddEpoch(EpochStart),
    /// Append this number of batches.
    Append(usize),
    /// Drop the message, which contradicts earlier ones from the same leader.
    Reject,
    /// The append is fully applied.
    Done,
}

/// Returns the next action for `message`, and removes from it the batches that the log already has.
pub fn next_step(
    message: &mut LeaderMessage,
    match_offset: &mut Offset,
    must_reset: bool,
    log: &Log,
) -> Step {
    if log.phase() != LogPhase::Ready {
        return Step::Wait;
    }
    // The leader omits the epoch if it has evicted the entry.
    let is_matched = message.preceding.epoch.is_none() && message.preceding.offset <= *match_offset;
    let has_preceding = is_matched || contains_preceding(log, &message.preceding);
    if message.reset.is_some() {
        // A delayed or duplicated reset must not discard the batches that were appended after the first one.
        if !has_preceding || must_reset {
            return Step::Reset;
        }
        *match_offset = message.preceding.offset.max(*match_offset);
        return Step::Done;
    }
    if !has_preceding {
        return Step::Diverge;
    }
    // Appends can be delayed or resent. Truncating at one could remove batches that are already acknowledged.
    let duplicates = message
        .batches
        .iter()
        .take_while(|batch| contains_batch(log, batch))
        .count();
    drop(message.take_batches(duplicates));
    // Compaction on the leader may have merged batches that this log has with ones that it lacks.
    if let Some(batch) = message.batches.front() {
        message.cut_placeholder(shared_end(log, batch));
    }
    let offset = message.preceding.offset;
    let is_late = duplicates > 0 && message.batches.is_empty() && log.end() > offset;
    if is_late && !holds(Rule::LateAppendNeverTruncates) {
        return Step::Truncate(offset);
    }
    if message.is_probe && !holds(Rule::ProbeMatchesToPreceding) {
        *match_offset = log.end();
    }
    let matched = offset.max(*match_offset);
    if let Some(step) = remove_stale_epochs(message, matched, log) {
        return step;
    }
    *match_offset = matched;
    let newest = log
        .history()
        .filter(|local| local.first_offset <= matched)
        .last()
        .map(|local| local.epoch)
        // A late append can precede the log start, and name entries that were deleted with their records.
        .max(log.log_start_offset().epoch);
    let missing = || {
        message
            .history
            .iter()
            .filter(|remote| newest.is_none_or(|newest| remote.epoch > newest))
    };
    let is_entry_first = message.batches.is_empty() || holds(Rule::EntryBeforeBatch);
    if is_entry_first && let Some(step) = add_next_epoch(missing(), matched, log) {
        return step;
    }
    let Some(first) = message.batches.front() else {
        return Step::Done;
    };
    // The local batch at this offset differs from the leader's, so the rest of the log is from a deposed leader.
    if log.end() > offset {
        return Step::Truncate(offset);
    }
    // Epochs never decrease, so the deleted records conflict. Only an unsafe recovery causes that.
    if let Some(start_epoch) = log.log_start_offset().epoch
        && first.epoch < start_epoch
    {
        return Step::Truncate(Offset(log.start().get().saturating_sub(1)));
    }
    if message
        .history
        .first()
        .is_some_and(|oldest| first.epoch < oldest.epoch)
    {
        return append_evicted_epoch(message, first, log);
    }
    let next_entry = missing().next().map(|entry| entry.first_offset);
    let is_before = |batch: &&StoredBatch| next_entry.is_none_or(|next| batch.end <= next);
    let count = message.batches.iter().take_while(is_before).count();
    if !holds(Rule::EntryBeforeBatch) {
        return Step::Append(message.batches.len());
    }
    if count == 0 || log.epoch() != Some(first.epoch) {
        return Step::Reject;
    }
    Step::Append(count)
}

/// Returns the next action for the batch `first`, which starts at the log end and is older than the
/// leader's history. The batch does not reveal epochs without records, so a local entry is removed
/// only if the batch contradicts it.
fn append_evicted_epoch(message: &LeaderMessage, first: &StoredBatch, log: &Log) -> Step {
    let entry = EpochStart {
        epoch: first.epoch,
        first_offset: first.first,
    };
    if log.epoch() == Some(entry.epoch) {
        let batches = message.batches.iter();
        return Step::Append(
            batches
                .take_while(|batch| batch.epoch == entry.epoch)
                .count(),
        );
    }
    let newer = || log.history().filter(|local| local.epoch > entry.epoch);
    match newer().next() {
        None => add_entry(&entry, log),
        Some(local) if local.first_offset < entry.first_offset => Step::Reject,
        Some(_) => Step::RemoveEpochs(newer().map(|local| local.epoch).collect()),
    }
}

/// Whether the log has the record that `preceding` identifies. Records below the log start are
/// committed, so they match every leader's log.
fn contains_preceding(log: &Log, preceding: &Preceding) -> bool {
    let Some(last) = preceding.offset.get().checked_sub(1) else {
        return true;
    };
    let is_same = || {
        let local = log.epoch_of(Offset(last));
        local.is_none() || local == preceding.epoch || preceding.offset <= log.start()
    };
    preceding.offset <= log.end() && (is_same() || !holds(Rule::PrecedingHeld))
}

/// Whether the log has the batch. An epoch and an offset identify a batch uniquely.
fn contains_batch(log: &Log, batch: &StoredBatch) -> bool {
    let is_same = |offset| {
        log.epoch_of(offset)
            .is_none_or(|local| local == batch.epoch)
    };
    // A placeholder stands for several batches, of which the log may have only the first.
    let first = batch.first.max(log.start());
    let last = Offset(batch.end.get() - 1);
    batch.end <= log.end() && (batch.end <= log.start() || (is_same(first) && is_same(last)))
}

/// The offset below which the log has the records of `batch`, if it has any.
fn shared_end(log: &Log, batch: &StoredBatch) -> Offset {
    let local = log
        .end_of_epoch(batch.epoch)
        .filter(|epoch_end| epoch_end.epoch == batch.epoch);
    local.map_or(log.start(), |local| local.end.max(log.start()))
}

/// Removes epoch entries at or below `matched` that the leader lacks. Their records conflict and
/// are truncated first.
fn remove_stale_epochs(message: &LeaderMessage, matched: Offset, log: &Log) -> Option<Step> {
    let first_sent_epoch = message.history.first()?.epoch;
    let log_start_offset = log.log_start_offset();
    let is_on_leader = |local: &EpochStart| {
        // Once older entries are deleted, an entry at the log start also covers earlier offsets.
        let may_be_older = local.first_offset <= log_start_offset.offset;
        let history = &message.history;
        let found = history.binary_search_by_key(&local.epoch, |remote| remote.epoch);
        found.is_ok_and(|index| {
            let remote = history[index].first_offset;
            remote == local.first_offset || (may_be_older && remote < local.first_offset)
        })
    };
    let is_stale = |local: &EpochStart| {
        local.epoch >= first_sent_epoch
            && local.first_offset <= matched
            && Some(local.epoch) != log_start_offset.epoch
            && !is_on_leader(local)
    };
    if message.stale_epochs_removed {
        return None;
    }
    if !holds(Rule::StaleEntriesRemoved) || !log.history().any(|local| is_stale(&local)) {
        return None;
    }
    let mut stale = Vec::new();
    let mut entries = log.history().peekable();
    while let Some(local) = entries.next() {
        if !is_stale(&local) {
            continue;
        }
        let end = entries.peek().map_or(log.end(), |next| next.first_offset);
        let first = local.first_offset.max(log.start());
        if end > first {
            return Some(Step::Truncate(first));
        }
        stale.push(local.epoch);
    }
    Some(Step::RemoveEpochs(stale))
}

/// Adds the next missing epoch entry, if all preceding records match.
fn add_next_epoch<'a>(
    missing: impl Iterator<Item = &'a EpochStart>,
    matched: Offset,
    log: &Log,
) -> Option<Step> {
    let known_end = if holds(Rule::MatchedAcknowledgement) {
        matched
    } else {
        log.durable_end()
    };
    let mut ready = missing.filter(|entry| entry.first_offset <= known_end);
    let entry = if holds(Rule::EntriesInOrder) {
        ready.next()
    } else {
        ready.last()
    }?;
    Some(add_entry(entry, log))
}

/// Adds `entry` once the log ends at its offset and is durable.
fn add_entry(entry: &EpochStart, log: &Log) -> Step {
    let first = entry.first_offset;
    // Elections compare the newest entry first. An entry above a stale or incomplete log could therefore get a replica
    // elected that lacks committed records.
    if log.end() > first && holds(Rule::EntryTruncates) {
        Step::Truncate(first)
    } else if log.durable_end() < first && holds(Rule::EntryOnceDurable) {
        Step::Wait
    } else {
        Step::AddEpoch(*entry)
    }
}
