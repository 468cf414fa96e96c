//! Leader election and replica set changes.

use super::protocol::Protocol;
use super::rules::Rule;
use super::state::{Epoch, Leadership, Offset, Replica, State, Violation, VoterSet};

impl Protocol {
    /// Returns the established voter set and the pending one, which is a different set assigned in
    /// a later epoch.
    pub(super) fn voter_sets(&self, state: &State) -> (VoterSet, Option<VoterSet>) {
        let established = state.leadership(state.established).voters;
        let differs = |voters: &VoterSet| *voters != established;
        let mut later_sets = (state.established + 1..=state.epoch)
            .map(|epoch| state.leadership(epoch).voters)
            .filter(|voters| !voters.is_empty());
        let pending = match self.rules.disabled {
            Some(Rule::PendingThoughWithdrawn) => later_sets.next_back().filter(differs),
            Some(Rule::OneChange) => later_sets.rfind(differs),
            _ => later_sets.find(differs),
        };
        (established, pending)
    }

    /// Visits the voter sets that an election may use: the established set, and either the pending
    /// set or, if there is none, every set that differs from the established one by one voter.
    ///
    /// A learner need not have any data, since catching up first is only an optimization. Zones are
    /// not modeled, so any learner may replace any voter. However, a broker with a new log can
    /// replace only its own previous log.
    pub(super) fn for_each_voter_set(&self, state: &State, mut visit: impl FnMut(VoterSet)) {
        let (established, pending) = self.voter_sets(state);
        visit(established);
        if let Some(pending) = pending {
            visit(pending);
        }
        let can_change = pending.is_none() || !self.rules.is_enabled(Rule::OneChange);
        if !can_change || state.changes == self.bounds.changes {
            return;
        }
        let logs = (0..self.bounds.brokers).map(|broker| state.log_id(broker));
        for joining in logs.filter(|log| !established.contains(*log)) {
            let is_rejoining = established.contains_broker(joining.broker());
            for leaving in established.logs() {
                if !is_rejoining || leaving.broker() == joining.broker() {
                    visit(established.without(leaving).with(joining));
                }
            }
            if self.bounds.resizes && !is_rejoining {
                visit(established.with(joining));
            }
        }
        if self.bounds.resizes && established.count() > 1 {
            for leaving in established.logs() {
                visit(established.without(leaving));
            }
        }
    }

    /// The controller starts the next epoch, even if the previous one has no leader.
    pub(super) fn elect(&self, state: &mut State, voters: VoterSet) {
        let (established, pending) = self.voter_sets(state);
        state.changes += u8::from(voters != established && Some(voters) != pending);
        state.epoch += 1;
        state.election_voters = voters;
    }

    /// Whether `voters` contains the current log of `broker`. With `rule` disabled, any log of the
    /// broker matches.
    pub(super) fn is_member(
        &self,
        state: &State,
        voters: VoterSet,
        broker: usize,
        rule: Rule,
    ) -> bool {
        voters.contains(state.log_id(broker))
            || (!self.rules.is_enabled(rule) && voters.contains_broker(broker))
    }

    /// Whether the controller requests a promise from `broker`.
    ///
    /// New voters receive the request only if the sole voter is being replaced, because no other
    /// replica could then lead. Their responses do not count toward fencing.
    pub(super) fn receives_promise_request(&self, state: &State, broker: usize) -> bool {
        let (established, pending) = self.voter_sets(state);
        let is_member = |voters| self.is_member(state, voters, broker, Rule::ResponseOfLogId);
        let has_voted =
            |log| established.contains(log) || pending.is_some_and(|set| set.contains(log));
        is_member(established)
            || pending.is_some_and(is_member)
            || (is_member(state.election_voters) && !state.election_voters.logs().any(has_voted))
    }

    /// A voter promises an epoch. Its in-flight writes have either completed or failed by then.
    pub(super) fn promise(&self, state: &mut State, broker: usize, epoch: Epoch) {
        let replica = &mut state.replicas[broker];
        if !self.rules.is_enabled(Rule::CompletedWrites) {
            let first = replica.log.get(replica.durable_end);
            replica.mutant_state.stray_write = first.map(|batch| (replica.durable_end, batch));
        }
        replica.drop_writes_in_flight();
        replica.promise = epoch;
        replica.match_offset = 0;
        if self.rules.is_enabled(Rule::FencedLeader) {
            replica.leader_epoch = 0;
        }
    }

    /// The key by which promise responses are ranked.
    fn rank(&self, replica: &Replica) -> (Epoch, Offset) {
        let epoch = match self.rules.disabled {
            Some(Rule::EntryInResponse) => replica.log.epoch_before(replica.durable_end),
            _ => replica.history.newest(),
        };
        let has_end = self.rules.is_enabled(Rule::EndInResponse);
        (epoch, if has_end { replica.durable_end } else { 0 })
    }

    /// Whether some subset of the promise responses for the current epoch elects `broker`.
    ///
    /// A replica does not change after promising an epoch that has no leader yet, so its state
    /// represents its response.
    pub(super) fn is_electable(&self, state: &State, broker: usize) -> bool {
        let voters = if !state.election_voters.is_empty() {
            state.election_voters
        } else if !self.rules.is_enabled(Rule::CheckedOnApply) && state.epoch > 1 {
            // A second controller has received the same responses.
            state.leadership(state.epoch).voters
        } else {
            return false;
        };
        let is_in_set =
            |voters, broker| self.is_member(state, voters, broker, Rule::ResponseOfLogId);
        let has_responded = |broker: usize| state.replicas[broker].promise == state.epoch;
        if !has_responded(broker)
            || !is_in_set(voters, broker)
            || !self.receives_promise_request(state, broker)
            || state.replicas[broker].led_epochs.contains(state.epoch)
        {
            return false;
        }
        let rank = self.rank(&state.replicas[broker]);
        let is_counted = |other: usize| {
            let is_ignored = !self.rules.is_enabled(Rule::PickOfAll) && !is_in_set(voters, other);
            has_responded(other) && (is_ignored || self.rank(&state.replicas[other]) <= rank)
        };
        let is_fenced = |voters: VoterSet| {
            let brokers = 0..self.bounds.brokers;
            let counted = brokers.filter(|other| is_in_set(voters, *other) && is_counted(*other));
            self.has_fence_quorum(state, voters, counted, broker)
        };
        let (established, pending) = self.voter_sets(state);
        match (self.rules.disabled, pending) {
            (Some(Rule::FenceOfEstablished), Some(pending)) => is_fenced(pending),
            (Some(Rule::FenceOfPending), _) | (_, None) => is_fenced(established),
            (_, Some(pending)) => is_fenced(established) && is_fenced(pending),
        }
    }

    /// Whether the responses of `counted` and of the candidate fence `voters`.
    fn has_fence_quorum(
        &self,
        state: &State,
        voters: VoterSet,
        counted: impl Iterator<Item = usize>,
        candidate: usize,
    ) -> bool {
        let trusts_all =
            !self.bounds.silent_write_loss || !self.rules.is_enabled(Rule::ExtraResponse);
        let is_trusted = |broker: usize| trusts_all || !state.replicas[broker].is_suspect;
        let (trusted, suspect): (Vec<usize>, Vec<usize>) =
            counted.partition(|voter| is_trusted(*voter));
        let extended_quorum = voters.count().min(voters.fence_quorum() + 1);
        (is_trusted(candidate) && trusted.len() >= voters.fence_quorum())
            || trusted.len() + suspect.len() >= extended_quorum
    }

    /// Makes `broker` the leader. Its first action is to store its epoch entry.
    pub(super) fn assign_leader(&self, state: &mut State, broker: usize) {
        let epoch = state.epoch;
        if state.election_voters.is_empty() {
            state.violation = Some(Violation::TwoLeaders);
            return;
        }
        let replica = &mut state.replicas[broker];
        replica.leader_epoch = epoch;
        replica.led_epochs.insert(epoch);
        replica.history.insert(epoch);
        let mut leadership = Leadership {
            log: replica.log,
            history: replica.history,
            start_offset: replica.log.end(),
            voters: state.election_voters,
            ..Leadership::default()
        };
        if !leadership
            .log
            .prefix_matches(&state.committed, state.committed.end())
        {
            state.violation = Some(Violation::CommittedBatchLost);
        }
        if !self.rules.is_enabled(Rule::ResponseIsNotAcknowledgement) {
            for (other, replica) in state.replicas.iter().enumerate() {
                if replica.promise == epoch && leadership.voters.contains(state.log_id(other)) {
                    leadership.acknowledged[other] = replica.durable_end + 1;
                }
            }
        }
        state.leaderships[usize::from(epoch)] = leadership;
        state.election_voters = VoterSet::default();
    }
}
