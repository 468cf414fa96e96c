//! Appends on leaders and followers.

use super::protocol::{Message, Protocol, truncate};
use super::rules::{Rule, Rules};
use super::state::{Batch, EpochSet, Leadership, Offset, Replica, State};

impl Protocol {
    /// The leader assigns an offset to a batch, then writes and replicates it concurrently.
    pub(super) fn append(&self, state: &mut State, leader: usize) {
        let replica = &mut state.replicas[leader];
        let batch = Batch::new(replica.leader_epoch, replica.mutant_state.is_resumed);
        let is_tracked = !self.rules.is_enabled(Rule::OwnBatch)
            || !self.rules.is_enabled(Rule::ProducersTruncated);
        if is_tracked && replica.mutant_state.pending_publish.is_none() {
            replica.mutant_state.pending_publish = Some((replica.log.end(), batch));
        }
        replica.log.push(batch);
        state.leaderships[usize::from(replica.leader_epoch)].log = replica.log;
    }

    /// A follower processes a message up to its first durable step. It may crash at that point, and
    /// a redelivery performs the remaining steps.
    pub(super) fn receive(&self, state: &mut State, follower: usize, message: Message) {
        let replica = &mut state.replicas[follower];
        if message.epoch != replica.promise {
            replica.promise = message.epoch;
            replica.match_offset = 0;
            replica.leader_epoch = 0;
        }
        let handler = AppendHandler {
            rules: self.rules,
            leaderships: &state.leaderships,
            leadership: &state.leaderships[usize::from(message.epoch)],
            message,
        };
        if !handler.has_preceding_batch(replica) {
            return;
        }
        let match_offset = handler.match_offset(replica);
        if handler.remove_stale_entries(replica, match_offset) {
            return;
        }
        replica.match_offset = match_offset;
        if !handler.apply_epoch_entry(replica) {
            handler.apply_batch(replica);
        }
    }
}

/// A received message and the context needed to process it.
struct AppendHandler<'a> {
    rules: Rules,
    leaderships: &'a [Leadership],
    /// The sender's leadership.
    leadership: &'a Leadership,
    message: Message,
}

impl AppendHandler<'_> {
    /// The batch in the message, if any.
    fn batch(&self) -> Option<Batch> {
        let batch = self.leadership.log.get(self.message.from);
        if self.message.has_batch { batch } else { None }
    }

    /// Whether the follower has a batch with the same epoch and offset.
    fn already_has_batch(&self, replica: &Replica) -> bool {
        let local_epoch = replica.log.get(self.message.from).map(Batch::epoch);
        local_epoch.is_some() && local_epoch == self.batch().map(Batch::epoch)
    }

    fn has_preceding_batch(&self, replica: &Replica) -> bool {
        let from = self.message.from;
        let is_same = replica.log.epoch_before(from) == self.leadership.log.epoch_before(from);
        replica.log.end() >= from && (is_same || !self.rules.is_enabled(Rule::PrecedingHeld))
    }

    /// The offset up to which the follower's current log is known to match the leader's.
    fn match_offset(&self, replica: &Replica) -> Offset {
        if !self.message.has_batch && !self.rules.is_enabled(Rule::ProbeMatchesToPreceding) {
            return replica.log.end();
        }
        let end = self.message.from + Offset::from(self.already_has_batch(replica));
        end.max(replica.match_offset)
    }

    /// The part of `history` that the message covers.
    fn covered_epochs(&self, history: EpochSet) -> EpochSet {
        history.starting_at(self.leadership.log.epoch_before(self.message.from))
    }

    /// The epoch entries that start at or below `end`.
    fn entries_up_to(&self, entries: EpochSet, end: Offset) -> impl Iterator<Item = u8> {
        entries.filter(move |entry| self.leaderships[usize::from(*entry)].start_offset <= end)
    }

    /// Removes epoch entries that the leader lacks, up to the match offset. Returns whether any
    /// were removed.
    fn remove_stale_entries(&self, replica: &mut Replica, match_offset: Offset) -> bool {
        if !self.rules.is_enabled(Rule::StaleEntriesRemoved) {
            return false;
        }
        let before = replica.history;
        let stale = self.covered_epochs(before).without(self.leadership.history);
        for entry in self.entries_up_to(stale, match_offset) {
            replica.history.remove(entry);
        }
        replica.history != before
    }

    /// Stores the next missing epoch entry if it is eligible, or first truncates conflicting
    /// batches. Returns whether it did either.
    fn apply_epoch_entry(&self, replica: &mut Replica) -> bool {
        let end = match self.rules.disabled {
            Some(Rule::EntryOnceMatched | Rule::MatchedAcknowledgement) => replica.durable_end,
            Some(Rule::EntryOnceDurable) => replica.match_offset,
            _ => replica.match_offset.min(replica.durable_end),
        };
        let missing = self
            .covered_epochs(self.leadership.history)
            .without(replica.history);
        let mut ready = self.entries_up_to(missing, end);
        let next = match self.rules.disabled {
            Some(Rule::EntriesInOrder) => ready.last(),
            _ => ready.next(),
        };
        let Some(entry) = next else {
            return false;
        };
        let base = self.leaderships[usize::from(entry)].start_offset;
        if replica.log.end() > base && self.rules.is_enabled(Rule::EntryTruncates) {
            truncate(self.rules, self.leaderships, replica, base);
        } else {
            replica.history.insert(entry);
        }
        true
    }

    /// Appends the batch, or first truncates conflicting batches.
    fn apply_batch(&self, replica: &mut Replica) {
        let from = self.message.from;
        let Some(batch) = self.batch() else {
            return;
        };
        if self.already_has_batch(replica) {
            if !self.rules.is_enabled(Rule::LateAppendNeverTruncates) {
                truncate(self.rules, self.leaderships, replica, from + 1);
            }
            return;
        }
        let missing = self
            .covered_epochs(self.leadership.history)
            .without(replica.history);
        if self.entries_up_to(missing, from).next().is_some()
            && self.rules.is_enabled(Rule::EntryBeforeBatch)
        {
            // The batches below the missing epoch entry are not durable yet.
            return;
        }
        if replica.log.end() > from {
            truncate(self.rules, self.leaderships, replica, from);
        } else {
            if !self.rules.is_enabled(Rule::ProducersTruncated)
                && replica.mutant_state.pending_publish.is_none()
            {
                replica.mutant_state.pending_publish = Some((from, batch));
            }
            replica.log.push(batch);
            replica.match_offset = from + 1;
        }
    }
}
