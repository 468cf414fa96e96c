//! The model's actions, their preconditions and their effects.

use super::rules::{Rule, Rules};
use super::state::{Epoch, Leadership, Log, MutantState, Offset, Replica, State, VoterSet};

/// The bounds of a search. All other behavior is unrestricted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Number of brokers. Initially the first `voters` are voters and the rest are learners.
    pub brokers: usize,
    /// Initial number of voters.
    pub voters: usize,
    /// Number of epochs, including the first, which starts with a leader.
    pub epochs: Epoch,
    /// Maximum number of batches in one log. The total across all leaders may be larger.
    pub batches: Offset,
    /// Maximum number of lost disks. Each loss occurs after the previously lost replica was
    /// replaced.
    pub disk_losses: u8,
    /// Maximum number of replica set changes.
    pub changes: u8,
    /// Whether a change may also add or remove a voter, not only replace one.
    pub resizes: bool,
    /// Whether processes crash.
    pub crashes: bool,
    /// Whether one disk may, once, silently lose its last durable batch and possibly a promise.
    /// [`Rule::ExtraResponse`] and [`Rule::RecordedPromise`] apply only in this mode.
    pub silent_write_loss: bool,
}

/// An append request. It contains the leader's history, starting at the epoch that precedes `from`,
/// and optionally the batch at `from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender's leader epoch.
    pub epoch: Epoch,
    /// The end of the log prefix that the follower must already have.
    pub from: Offset,
    /// Whether the request contains a batch. If not, it is a heartbeat or a probe for the match
    /// offset.
    pub has_batch: bool,
}

/// One step of a broker or the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The leader accepts a batch from a producer, starts writing it and sends it to followers.
    Append(usize),
    /// The broker's oldest in-flight write becomes durable.
    CompleteWrite(usize),
    /// The follower receives a message, which may be delayed or a duplicate.
    Receive(usize, Message),
    /// The controller starts the next epoch with these voters.
    Elect(VoterSet),
    /// The voter promises an epoch in response to a possibly delayed request.
    Promise(usize, Epoch),
    /// The controller assigns the winner of a set of responses, which becomes leader.
    AssignLeader(usize),
    /// The controller learns that this epoch's entry is committed.
    Establish(Epoch),
    /// The broker crashes and restarts.
    Crash(usize),
    /// The broker restarts with an empty disk.
    LoseDisk(usize),
    /// The broker restarts, and its disk silently loses the last durable batch.
    LoseBatch(usize),
    /// A crashed leader resumes its epoch. Requires [`Rule::LeadershipOnce`] to be disabled.
    ResumeLeadership(usize),
    /// A write issued before a promise completes after it. Requires [`Rule::CompletedWrites`] to be
    /// disabled.
    CompleteStrayWrite(usize),
}

/// A bounded instance of the protocol.
#[derive(Clone, Copy, Debug)]
pub struct Protocol {
    /// The search bounds.
    pub bounds: Bounds,
    /// The enabled rules.
    pub rules: Rules,
    /// Whether state reduction is enabled. Disabled only to test the reduction itself.
    pub is_reduced: bool,
}

impl Protocol {
    /// Returns the state in which the first broker leads epoch 1 with an empty log and no message
    /// has been delivered.
    pub fn initial_state(&self) -> State {
        let voters = VoterSet::first(self.bounds.voters);
        let mut state = State {
            replicas: Default::default(),
            leaderships: Default::default(),
            committed: Log::default(),
            epoch: 1,
            election_voters: VoterSet::default(),
            established: 0,
            changes: 0,
            losses: 0,
            violation: None,
        };
        for replica in &mut state.replicas[..self.bounds.brokers] {
            replica.promise = 1;
        }
        let leader = &mut state.replicas[0];
        leader.leader_epoch = 1;
        leader.led_epochs.insert(1);
        leader.history.insert(1);
        state.leaderships[0].voters = voters;
        state.leaderships[1] = Leadership {
            history: leader.history,
            voters,
            ..Leadership::default()
        };
        self.propagate(&mut state);
        state
    }

    /// Appends the actions enabled in `state`. Some of them may be no-ops.
    pub fn enabled_actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return;
        }
        for broker in 0..self.bounds.brokers {
            if !state.replicas[broker].is_removed {
                self.local_actions(state, broker, actions);
                self.deliveries(state, broker, actions);
            }
        }
        for epoch in state.established + 1..=state.epoch {
            if state.leadership(epoch).is_committed {
                actions.push(Action::Establish(epoch));
            }
        }
        if state.epoch < self.bounds.epochs {
            self.for_each_voter_set(state, |voters| actions.push(Action::Elect(voters)));
        }
    }

    /// Appends the broker's actions that need no message from a leader.
    fn local_actions(&self, state: &State, broker: usize, actions: &mut Vec<Action>) {
        let replica = &state.replicas[broker];
        if self.is_active_leader(replica) && replica.log.end() < self.bounds.batches {
            actions.push(Action::Append(broker));
        }
        let has_writes = replica.durable_end < replica.log.end();
        if has_writes {
            actions.push(Action::CompleteWrite(broker));
        }
        let may_change = has_writes
            || replica.match_offset > 0
            || replica.leader_epoch != 0
            || (self.bounds.silent_write_loss && !replica.is_suspect)
            || !self.rules.is_enabled(Rule::DurablePromise);
        if self.bounds.crashes && may_change {
            actions.push(Action::Crash(broker));
        }
        if self.may_lose_disk(state, broker) {
            actions.push(Action::LoseDisk(broker));
        }
        if self.receives_promise_request(state, broker) {
            let requested = replica.promise + 1..=state.epoch;
            actions.extend(requested.map(|epoch| Action::Promise(broker, epoch)));
        }
        if self.is_electable(state, broker) {
            actions.push(Action::AssignLeader(broker));
        }
        if self.bounds.silent_write_loss && state.losses == 0 && replica.durable_end > 0 {
            actions.push(Action::LoseBatch(broker));
        }
        match self.rules.disabled {
            Some(Rule::LeadershipOnce)
                if replica.leader_epoch == 0 && replica.led_epochs.contains(replica.promise) =>
            {
                actions.push(Action::ResumeLeadership(broker));
            }
            Some(Rule::CompletedWrites) if replica.mutant_state.stray_write.is_some() => {
                actions.push(Action::CompleteStrayWrite(broker));
            }
            _ => {}
        }
    }

    /// Appends every possible delivery: any part of the log of any leader whose epoch the follower
    /// still accepts.
    fn deliveries(&self, state: &State, follower: usize, actions: &mut Vec<Action>) {
        let replica = &state.replicas[follower];
        let lowest = match self.rules.disabled {
            Some(Rule::KeptPromise) => 1,
            _ => replica.promise.max(1),
        };
        for epoch in lowest..=state.epoch {
            let leadership = state.leadership(epoch);
            if leadership.history.is_empty() || replica.led_epochs.contains(epoch) {
                continue;
            }
            // All messages beyond the follower's log end only raise its promise, so one of them
            // suffices.
            let from_max = replica.log.end() + Offset::from(replica.promise < epoch);
            for from in 0..=leadership.log.end().min(from_max) {
                for has_batch in [false, true] {
                    if !has_batch || from < leadership.log.end() {
                        let message = Message {
                            epoch,
                            from,
                            has_batch,
                        };
                        actions.push(Action::Receive(follower, message));
                    }
                }
            }
        }
    }

    /// Returns the state after `action`, or `None` if the action is a no-op.
    pub fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = *before;
        match action {
            Action::Append(leader) => self.append(&mut state, leader),
            Action::CompleteWrite(broker) => state.replicas[broker].durable_end += 1,
            Action::Receive(follower, message) => self.receive(&mut state, follower, message),
            Action::Elect(voters) => self.elect(&mut state, voters),
            Action::Promise(broker, epoch) => self.promise(&mut state, broker, epoch),
            Action::AssignLeader(broker) => self.assign_leader(&mut state, broker),
            Action::Establish(epoch) => state.established = epoch,
            Action::Crash(broker) => self.crash(&mut state.replicas[broker]),
            Action::LoseDisk(broker) => self.lose_disk(&mut state, broker),
            Action::LoseBatch(broker) => self.lose_batch(&mut state, broker),
            Action::ResumeLeadership(broker) => {
                let replica = &mut state.replicas[broker];
                replica.leader_epoch = replica.promise;
                replica.mutant_state.is_resumed = true;
            }
            Action::CompleteStrayWrite(broker) => {
                let replica = &mut state.replicas[broker];
                if let Some((offset, batch)) = replica.mutant_state.stray_write.take() {
                    replica.log.overwrite(offset, batch);
                }
            }
        }
        if state == *before {
            return None;
        }
        self.propagate(&mut state);
        Some(state)
    }

    /// Discards the replica's volatile state, including its leadership.
    fn crash(&self, replica: &mut Replica) {
        replica.drop_writes_in_flight();
        replica.match_offset = 0;
        replica.leader_epoch = 0;
        replica.is_suspect = self.bounds.silent_write_loss;
        replica.mutant_state = MutantState {
            stray_write: replica.mutant_state.stray_write,
            ..MutantState::default()
        };
        if !self.rules.is_enabled(Rule::DurablePromise) {
            replica.promise = replica.history.newest();
        }
    }

    /// Drops the last durable batch and the epoch entries above it. A promise may be lost as well.
    fn lose_batch(&self, state: &mut State, broker: usize) {
        let replica = &mut state.replicas[broker];
        self.crash(replica);
        replica.promise = match self.rules.disabled {
            Some(Rule::RecordedPromise) => replica.history.newest().max(1),
            _ => state.epoch,
        };
        let end = replica.durable_end - 1;
        truncate(self.rules, &state.leaderships, replica, end);
        replica.high_watermark = replica.high_watermark.min(end);
        state.losses += 1;
    }

    /// Whether the broker may lose its disk now. Every log ID in the metadata must refer to an
    /// existing log.
    fn may_lose_disk(&self, state: &State, broker: usize) -> bool {
        let voter_sets =
            (state.established..=state.epoch).map(|epoch| state.leadership(epoch).voters);
        state.losses < self.bounds.disk_losses
            && !state.replicas[broker].is_replacement
            && voter_sets
                .chain([state.election_voters])
                .flat_map(VoterSet::logs)
                .all(|log| state.log_id(log.broker()) == log)
    }

    /// The broker creates a new log. The metadata record that adds it as a learner sets its
    /// promise.
    fn lose_disk(&self, state: &mut State, broker: usize) {
        let has_promise = self.rules.is_enabled(Rule::AcknowledgementOfLogId);
        state.replicas[broker] = Replica {
            promise: if has_promise { state.epoch } else { 0 },
            is_replacement: true,
            ..Replica::default()
        };
        state.losses += 1;
    }

    /// Whether the replica is a leader that has not been fenced by a later promise.
    pub(super) fn is_active_leader(&self, replica: &Replica) -> bool {
        let is_bound = self.rules.is_enabled(Rule::FencedLeader);
        replica.leader_epoch != 0 && (replica.leader_epoch == replica.promise || !is_bound)
    }
}

/// Truncates the log and removes the epoch entries that start above `to`.
pub(super) fn truncate(
    rules: Rules,
    leaderships: &[Leadership],
    replica: &mut Replica,
    to: Offset,
) {
    replica.truncate(to);
    for entry in replica.history {
        if leaderships[usize::from(entry)].start_offset > to
            && rules.is_enabled(Rule::EntriesTruncatedWithLog)
        {
            replica.history.remove(entry);
        }
    }
}
