//! Propagates acknowledgements, commits and high watermarks after each action, and checks the
//! invariants. Leader assignment has its own checks.

use super::protocol::Protocol;
use super::rules::Rule;
use super::state::{Leadership, REPLICAS_MAX, Replica, State, Violation};

impl Protocol {
    /// Applies the immediate consequences of an action.
    pub(super) fn propagate(&self, state: &mut State) {
        for broker in 0..self.bounds.brokers {
            self.acknowledge(state, broker);
        }
        for broker in 0..self.bounds.brokers {
            if self.is_active_leader(&state.replicas[broker]) {
                self.commit(state, broker);
            }
        }
        for broker in 0..self.bounds.brokers {
            self.update_high_watermark(state, broker);
            self.clear_suspect(state, broker);
        }
        if self.is_reduced && state.violation.is_none() {
            self.reduce(state);
        }
    }

    /// Records a follower's acknowledgement in its promised epoch, unless the leader would ignore
    /// it.
    fn acknowledge(&self, state: &mut State, broker: usize) {
        let replica = &state.replicas[broker];
        let epoch = replica.promise;
        let leadership = state.leadership(epoch);
        if leadership.history.is_empty()
            || replica.led_epochs.contains(epoch)
            || !self.is_member(
                state,
                leadership.voters,
                broker,
                Rule::AcknowledgementOfLogId,
            )
        {
            return;
        }
        let needs_entry = !matches!(
            self.rules.disabled,
            Some(Rule::EntryBeforeCommit | Rule::AcknowledgementOfEpoch)
        );
        if needs_entry && replica.history.newest() != epoch {
            return;
        }
        let end = match self.rules.disabled {
            Some(Rule::MatchedAcknowledgement) => replica.durable_end,
            Some(Rule::DurableAcknowledgement) => replica.match_offset,
            _ => replica.match_offset.min(replica.durable_end),
        };
        let acknowledged = &mut state.leaderships[usize::from(epoch)].acknowledged[broker];
        *acknowledged = (end + 1).max(*acknowledged);
    }

    /// Commits the prefix stored by a commit quorum of voters, counting the leader as a voter.
    fn commit(&self, state: &mut State, broker: usize) {
        let leader = state.replicas[broker];
        let epoch = usize::from(leader.leader_epoch);
        let leadership = state.leaderships[epoch];
        let mut ends = leadership.acknowledged;
        if !self.rules.is_enabled(Rule::AcknowledgementOfEpoch) {
            for earlier in leader.led_epochs {
                for (end, delayed_end) in
                    ends.iter_mut().zip(state.leadership(earlier).acknowledged)
                {
                    *end = delayed_end.max(*end);
                }
            }
        }
        ends[broker] = leader.durable_end + 1;
        ends.sort_unstable();
        let quorum_end = ends[REPLICAS_MAX - leadership.voters.commit_quorum()];
        let Some(end) = quorum_end.checked_sub(1) else {
            return;
        };
        // Only an invalid acknowledgement can exceed the leader's log end.
        let end = end.min(leader.log.end());
        let leadership = &mut state.leaderships[epoch];
        leadership.is_committed = true;
        leadership.high_watermark = end.max(leadership.high_watermark);

        let common = end.min(state.committed.end());
        if !leader.log.prefix_matches(&state.committed, common) {
            state.violation.get_or_insert(Violation::ConflictingCommits);
            return;
        }
        for batch in (common..end).filter_map(|offset| leader.log.get(offset)) {
            state.committed.push(batch);
        }
        let lacks_committed = |later: &Leadership| {
            !later.history.is_empty() && !later.log.prefix_matches(&state.committed, end)
        };
        if state.leaderships[epoch + 1..].iter().any(lacks_committed) {
            state.violation.get_or_insert(Violation::CommittedBatchLost);
        }
        if let Some((offset, batch)) = leader.mutant_state.pending_publish
            && offset < end
        {
            if leader.log.get(offset) != Some(batch) {
                state
                    .violation
                    .get_or_insert(Violation::WrongBatchAcknowledged);
            }
            state.replicas[broker].mutant_state.pending_publish = None;
        }
    }

    /// Trusts a restarted replica again once it has caught up with a live leader.
    fn clear_suspect(&self, state: &mut State, broker: usize) {
        let replica = state.replicas[broker];
        let epoch = replica.promise;
        let end = state.leadership(epoch).log.end();
        let is_caught_up = replica.leader_epoch == epoch || replica.match_offset == end;
        let is_epoch_leader =
            |leader: &Replica| leader.leader_epoch == epoch && self.is_active_leader(leader);
        if replica.is_suspect
            && replica.history.newest() == epoch
            && replica.durable_end == end
            && is_caught_up
            && state.replicas.iter().any(is_epoch_leader)
        {
            state.replicas[broker].is_suspect = false;
        }
    }

    /// Advances the offset up to which the replica serves consumers.
    fn update_high_watermark(&self, state: &mut State, broker: usize) {
        let replica = &mut state.replicas[broker];
        if replica.log.end() < replica.high_watermark {
            state
                .violation
                .get_or_insert(Violation::CommittedBatchTruncated);
            return;
        }
        let high_watermark = state.leaderships[usize::from(replica.promise)].high_watermark;
        let is_follower = !replica.led_epochs.contains(replica.promise);
        let end = if is_follower && self.rules.is_enabled(Rule::MatchedHighWatermark) {
            high_watermark.min(replica.match_offset)
        } else {
            high_watermark
        };
        replica.high_watermark = replica.high_watermark.max(end.min(replica.durable_end));
        if !replica
            .log
            .prefix_matches(&state.committed, replica.high_watermark)
        {
            state.violation.get_or_insert(Violation::UncommittedRead);
        }
    }
}
