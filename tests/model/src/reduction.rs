//! Clears state that can no longer have an effect, so that equivalent states compare equal.
//!
//! A test checks that searches with and without reduction reach the same reduced states.

use super::protocol::Protocol;
use super::rules::Rule;
use super::state::{EpochSet, Leadership, Log, REPLICAS_MAX, Replica, State, VoterSet};

impl Protocol {
    /// Converts a state to its canonical form.
    pub(super) fn reduce(&self, state: &mut State) {
        if self
            .rules
            .disabled
            .is_some_and(Rule::is_required_for_reduction)
        {
            return;
        }
        self.reduce_voter_sets(state);
        if state.changes == self.bounds.changes {
            self.reduce_removed_replicas(state);
        }
        self.reduce_leaderships(state);
    }

    /// Advances the established epoch while the voters stay the same. Clears the voters of older
    /// epochs unless a leader still counts their acknowledgements.
    fn reduce_voter_sets(&self, state: &mut State) {
        let voters = state.leadership(state.established).voters;
        let last = state.epoch - u8::from(!state.election_voters.is_empty());
        while state.established < last {
            let next = &mut state.leaderships[usize::from(state.established) + 1].voters;
            if !next.is_empty() && *next != voters {
                break;
            }
            *next = voters;
            state.established += 1;
        }
        for epoch in 0..state.established {
            if epoch == 0 || !has_leader(state, epoch) {
                state.leaderships[usize::from(epoch)].voters = VoterSet::default();
            }
        }
    }

    /// Clears replicas that belong to no current or future voter set.
    fn reduce_removed_replicas(&self, state: &mut State) {
        for broker in 0..self.bounds.brokers {
            let is_member = |voters| {
                self.is_member(state, voters, broker, Rule::AcknowledgementOfLogId)
                    || self.is_member(state, voters, broker, Rule::ResponseOfLogId)
            };
            let sets = state.leaderships.iter().map(|leadership| leadership.voters);
            let is_removed = !sets.chain([state.election_voters]).any(is_member);
            let replica = &mut state.replicas[broker];
            if is_removed && replica.leader_epoch == 0 {
                *replica = Replica {
                    is_replacement: replica.is_replacement,
                    is_removed,
                    ..Replica::default()
                };
            }
        }
    }

    /// Clears the acknowledgements of an epoch without a leader, and also its log once no replica
    /// accepts its messages.
    fn reduce_leaderships(&self, state: &mut State) {
        let mut entries = EpochSet::default();
        for replica in &mut state.replicas {
            entries = entries.union(replica.history);
            replica.led_epochs = replica.led_epochs.only(replica.promise);
        }
        for epoch in 1..=state.epoch {
            let has_leader = has_leader(state, epoch);
            let has_receiver = state.replicas[..self.bounds.brokers].iter().any(|replica| {
                !replica.is_removed
                    && replica.promise <= epoch
                    && !replica.led_epochs.contains(epoch)
            });
            let leadership = &mut state.leaderships[usize::from(epoch)];
            if !has_leader {
                leadership.acknowledged = [0; REPLICAS_MAX];
            }
            if !has_leader && !has_receiver {
                *leadership = Leadership {
                    log: Log::default(),
                    history: EpochSet::default(),
                    high_watermark: 0,
                    ..*leadership
                };
            }
            leadership.is_committed &= epoch > state.established;
            entries = entries.union(leadership.history);
        }
        for (epoch, leadership) in (0..).zip(&mut state.leaderships) {
            if !entries.contains(epoch) {
                leadership.start_offset = 0;
            }
        }
    }
}

fn has_leader(state: &State, epoch: u8) -> bool {
    state
        .replicas
        .iter()
        .any(|replica| replica.leader_epoch == epoch)
}
