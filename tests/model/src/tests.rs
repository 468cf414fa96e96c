//! Checks that each action follows the specification and that reduction omits no states.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::cases::{MUTANTS, protocol};
use super::log_matching::check_all_pairs;
use super::protocol::{Action, Bounds, Message, Protocol};
use super::quiescence;
use super::rules::Rule;
use super::search::{Budget, Verdict, search};
use super::state::{LogId, State, VoterSet};

const THREE_VOTERS: Bounds = Bounds {
    brokers: 3,
    voters: 3,
    epochs: 3,
    batches: 2,
    disk_losses: 1,
    changes: 1,
    resizes: false,
    crashes: true,
    silent_write_loss: false,
};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const ALL: VoterSet = VoterSet::first(3);

/// A scripted execution of the protocol.
struct Scenario {
    protocol: Protocol,
    state: State,
}

impl Scenario {
    fn new() -> Self {
        Self::with_bounds(THREE_VOTERS)
    }

    fn with_bounds(bounds: Bounds) -> Self {
        let protocol = protocol(bounds, None);
        Self {
            protocol,
            state: protocol.initial_state(),
        }
    }

    fn can_apply(&self, action: Action) -> bool {
        let mut actions = Vec::new();
        self.protocol.enabled_actions(&self.state, &mut actions);
        actions.contains(&action) && self.protocol.next_state(&self.state, action).is_some()
    }

    fn apply(&mut self, actions: &[Action]) -> &State {
        for action in actions {
            assert!(self.can_apply(*action), "{action} in {:?}", self.state);
            if let Some(after) = self.protocol.next_state(&self.state, *action) {
                self.state = after;
            }
        }
        assert_eq!(self.state.violation, None);
        &self.state
    }
}

const fn batch(follower: usize, epoch: u8, from: u8) -> Action {
    let message = Message {
        epoch,
        from,
        has_batch: true,
    };
    Action::Receive(follower, message)
}

const fn probe(follower: usize, epoch: u8, from: u8) -> Action {
    let message = Message {
        epoch,
        from,
        has_batch: false,
    };
    Action::Receive(follower, message)
}

#[test]
fn batch_commits_once_durable_on_quorum() {
    let mut scenario = Scenario::new();
    let state = scenario.apply(&[
        Action::Append(A),
        Action::CompleteWrite(A),
        probe(B, 1, 0),
        batch(B, 1, 0),
    ]);
    assert_eq!(state.committed.end(), 0);
    let state = scenario.apply(&[Action::CompleteWrite(B)]);
    assert_eq!(state.committed.end(), 1);
    assert_eq!(state.replicas[B].high_watermark, 1);
}

#[test]
fn append_requires_preceding_batch_and_redelivery_does_not_truncate() {
    let mut scenario = Scenario::new();
    scenario.apply(&[Action::Append(A), Action::Append(A), probe(B, 1, 0)]);
    assert!(!scenario.can_apply(batch(B, 1, 1)));
    scenario.apply(&[batch(B, 1, 0), batch(B, 1, 1)]);
    assert!(!scenario.can_apply(batch(B, 1, 0)));
    assert_eq!(scenario.state.replicas[B].log.end(), 2);
}

#[test]
fn epoch_entry_waits_until_earlier_batches_are_durable() {
    let mut scenario = Scenario::new();
    let state = scenario.apply(&[
        Action::Append(A),
        Action::CompleteWrite(A),
        probe(B, 1, 0),
        batch(B, 1, 0),
        Action::Elect(ALL),
        Action::Promise(A, 2),
        Action::Promise(C, 2),
        Action::AssignLeader(A),
        probe(B, 2, 1),
    ]);
    assert_eq!(state.replicas[B].match_offset, 1);
    assert!(!state.replicas[B].history.contains(2));
    assert!(!scenario.can_apply(probe(B, 2, 1)));
    let state = scenario.apply(&[Action::CompleteWrite(B), probe(B, 2, 1)]);
    assert!(state.replicas[B].history.contains(2));
    assert_eq!(state.committed.end(), 1);
}

#[test]
fn follower_truncates_divergent_batches_after_removing_stale_entries() {
    let mut scenario = Scenario::new();
    let state = scenario.apply(&[
        Action::Append(A),
        Action::CompleteWrite(A),
        Action::Elect(ALL),
        Action::Promise(B, 2),
        Action::Promise(C, 2),
        Action::AssignLeader(C),
        Action::Append(C),
        // Removes the entry of A's own epoch, which C never received.
        probe(A, 2, 0),
    ]);
    assert!(!state.replicas[A].history.contains(1));
    let state = scenario.apply(&[probe(A, 2, 0)]);
    assert_eq!(state.replicas[A].log.end(), 0);
    let state = scenario.apply(&[probe(A, 2, 0), batch(A, 2, 0), Action::CompleteWrite(A)]);
    assert_eq!(state.replicas[A].log, state.replicas[C].log);
    assert_eq!(state.committed.end(), 0);
    assert_eq!(
        scenario.apply(&[Action::CompleteWrite(C)]).committed.end(),
        1
    );
}

#[test]
fn promise_drops_in_flight_writes_and_ends_leadership() {
    let mut scenario = Scenario::new();
    let state = scenario.apply(&[Action::Append(A), Action::Elect(ALL), Action::Promise(A, 2)]);
    assert_eq!(
        (state.replicas[A].log.end(), state.replicas[A].leader_epoch),
        (0, 0)
    );
    assert!(!scenario.can_apply(Action::Append(A)));
    scenario.apply(&[Action::Promise(B, 2)]);
    assert!(!scenario.can_apply(probe(B, 1, 0)));
}

#[test]
fn elected_leader_has_every_committed_batch() {
    let mut scenario = Scenario::new();
    scenario.apply(&[
        Action::Append(A),
        Action::CompleteWrite(A),
        probe(B, 1, 0),
        batch(B, 1, 0),
        Action::CompleteWrite(B),
        Action::Elect(ALL),
        Action::Promise(C, 2),
    ]);
    assert!(!scenario.can_apply(Action::AssignLeader(C)));
    scenario.apply(&[Action::Promise(B, 2)]);
    assert!(!scenario.can_apply(Action::AssignLeader(C)));
    let state = scenario.apply(&[Action::AssignLeader(B)]);
    assert_eq!(
        (
            state.replicas[B].leader_epoch,
            state.leadership(2).start_offset
        ),
        (2, 1)
    );
    assert!(!scenario.can_apply(Action::AssignLeader(C)));
}

#[test]
fn crash_clears_leadership_and_volatile_state() {
    let mut scenario = Scenario::new();
    let state = scenario.apply(&[
        Action::Append(A),
        probe(B, 1, 0),
        batch(B, 1, 0),
        Action::Crash(A),
        Action::Crash(B),
    ]);
    assert_eq!(
        (state.replicas[A].leader_epoch, state.replicas[A].log.end()),
        (0, 0)
    );
    assert_eq!(
        (state.replicas[B].match_offset, state.replicas[B].log.end()),
        (0, 0)
    );
    assert!(state.replicas[B].history.contains(1));
    assert!(!scenario.can_apply(Action::Append(A)));
}

#[test]
fn replacement_log_counts_only_in_sets_that_contain_it() {
    let mut scenario = Scenario::new();
    let former = LogId::new(B, false);
    let after = ALL.without(former).with(LogId::new(B, true));
    scenario.apply(&[Action::LoseDisk(B), Action::Elect(after)]);
    assert!(!scenario.can_apply(Action::Promise(B, 2)));
    assert!(!scenario.can_apply(Action::LoseDisk(C)));
    scenario.apply(&[
        Action::Promise(A, 2),
        Action::Promise(C, 2),
        Action::AssignLeader(A),
    ]);
    assert_eq!(
        scenario.protocol.voter_sets(&scenario.state),
        (ALL, Some(after))
    );
    // B's response counts for the pending set, but not for the established one.
    scenario.apply(&[
        Action::Elect(ALL),
        Action::Promise(A, 3),
        Action::Promise(B, 3),
    ]);
    assert!(!scenario.can_apply(Action::AssignLeader(A)));
    scenario.apply(&[Action::Promise(C, 3), Action::AssignLeader(A)]);
}

#[test]
fn voter_set_is_established_when_its_epoch_entry_commits() {
    let mut scenario = Scenario::new();
    let after = ALL.without(LogId::new(B, false)).with(LogId::new(B, true));
    scenario.apply(&[
        Action::LoseDisk(B),
        Action::Elect(after),
        Action::Promise(A, 2),
        Action::Promise(C, 2),
        Action::AssignLeader(A),
    ]);
    assert!(!scenario.can_apply(Action::Establish(2)));
    scenario.apply(&[probe(B, 2, 0), probe(B, 2, 0), Action::Establish(2)]);
    assert_eq!(scenario.protocol.voter_sets(&scenario.state), (after, None));
}

#[test]
fn learner_replaces_sole_voter_only_after_catching_up() {
    let mut scenario = Scenario::with_bounds(Bounds {
        brokers: 2,
        voters: 1,
        ..THREE_VOTERS
    });
    let successor = VoterSet::default().with(LogId::new(B, false));
    scenario.apply(&[
        Action::Append(A),
        Action::CompleteWrite(A),
        Action::Elect(successor),
        Action::Promise(A, 2),
        Action::Promise(B, 2),
    ]);
    assert_eq!(scenario.state.committed.end(), 1);
    assert!(!scenario.can_apply(Action::AssignLeader(B)));
    let mut scenario = Scenario::with_bounds(scenario.protocol.bounds);
    scenario.apply(&[
        Action::Append(A),
        Action::CompleteWrite(A),
        probe(B, 1, 0),
        batch(B, 1, 0),
        Action::CompleteWrite(B),
        Action::Elect(successor),
        Action::Promise(B, 2),
    ]);
    // Only the departing voter's own promise prevents it from committing more batches.
    assert!(!scenario.can_apply(Action::AssignLeader(B)));
    let state = scenario.apply(&[Action::Promise(A, 2), Action::AssignLeader(B)]);
    assert_eq!(
        (
            state.replicas[B].leader_epoch,
            state.leadership(2).start_offset
        ),
        (2, 1)
    );
}

/// This loss of availability is why the specification limits the wait for the extra response.
#[test]
fn mandatory_extra_response_blocks_election_with_two_of_three_voters() {
    let mut scenario = Scenario::with_bounds(Bounds {
        disk_losses: 0,
        changes: 0,
        silent_write_loss: true,
        ..THREE_VOTERS
    });
    scenario.apply(&[
        Action::Crash(B),
        Action::Elect(ALL),
        Action::Promise(B, 2),
        Action::Promise(C, 2),
    ]);
    assert!(
        !scenario.can_apply(Action::AssignLeader(B))
            && !scenario.can_apply(Action::AssignLeader(C))
    );
    scenario.apply(&[Action::Promise(A, 2), Action::AssignLeader(A)]);
}

fn reachable_states(protocol: &Protocol) -> HashSet<State> {
    let first = protocol.initial_state();
    let mut seen = HashSet::from([first]);
    let mut pending = vec![first];
    let mut actions = Vec::new();
    while let Some(state) = pending.pop() {
        protocol.enabled_actions(&state, &mut actions);
        let after = actions.drain(..);
        for next in after.filter_map(|action| protocol.next_state(&state, action)) {
            if seen.insert(next) {
                pending.push(next);
            }
        }
    }
    seen
}

fn fingerprint(state: &State) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}

#[test]
fn reduction_preserves_reachable_states() {
    let three_voters = Bounds {
        epochs: 2,
        batches: 1,
        disk_losses: 0,
        changes: 0,
        ..THREE_VOTERS
    };
    let two_voters = Bounds {
        voters: 2,
        changes: 1,
        resizes: true,
        ..three_voters
    };
    for bounds in [three_voters, two_voters] {
        let mut protocol = protocol(bounds, None);
        let reduced: HashSet<u64> = reachable_states(&protocol)
            .iter()
            .map(fingerprint)
            .collect();
        protocol.is_reduced = false;
        let unreduced = reachable_states(&protocol);
        let reduced_later: HashSet<u64> = unreduced
            .into_iter()
            .map(|mut state| {
                protocol.reduce(&mut state);
                fingerprint(&state)
            })
            .collect();
        assert!(reduced.len() > 1000);
        assert_eq!(reduced, reduced_later, "{bounds}");
    }
}

#[test]
fn terminal_states_are_fully_committed_without_crashes() {
    let bounds = Bounds {
        batches: 1,
        disk_losses: 0,
        changes: 0,
        crashes: false,
        ..THREE_VOTERS
    };
    let protocol = protocol(bounds, None);
    let mut actions = Vec::new();
    let mut terminal_states = 0;
    for state in reachable_states(&protocol) {
        protocol.enabled_actions(&state, &mut actions);
        let after = |action| protocol.next_state(&state, action);
        if actions.drain(..).find_map(after).is_none() {
            terminal_states += 1;
            assert_eq!(state.committed.end(), bounds.batches, "{state:?}");
            for replica in &state.replicas[..bounds.brokers] {
                assert_eq!(replica.log, state.committed, "{state:?}");
                assert_eq!(replica.history.newest(), bounds.epochs, "{state:?}");
            }
        }
    }
    assert!(terminal_states > 0);
}

#[test]
fn search_reports_violations_and_exhausted_budget() {
    let budget = Budget {
        seconds: 600,
        states: 1_000_000,
        threads: 1,
    };
    let bounds = Bounds {
        epochs: 2,
        batches: 1,
        disk_losses: 0,
        changes: 0,
        ..THREE_VOTERS
    };
    let outcome = search(protocol(bounds, None), budget);
    assert!(matches!(outcome.verdict, Verdict::Complete(missing) if missing.is_empty()));
    let outcome = search(protocol(bounds, Some(Rule::DurableAcknowledgement)), budget);
    assert!(matches!(outcome.verdict, Verdict::Violated(_, steps, _) if steps.len() > 5));
    let bounds = Bounds {
        epochs: 5,
        ..THREE_VOTERS
    };
    let outcome = search(
        protocol(bounds, None),
        Budget {
            states: 1000,
            ..budget
        },
    );
    assert!(matches!(outcome.verdict, Verdict::Incomplete));
}

#[test]
fn each_rule_has_one_mutant() {
    let names: HashSet<String> = MUTANTS.iter().map(|mutant| mutant.rule.name()).collect();
    assert_eq!(names.len(), MUTANTS.len());
    assert!(names.contains("extra-response"));
}

#[test]
fn log_matching_finds_common_prefix() {
    let report = check_all_pairs(4, 3);
    assert_eq!(report.failed, None, "{report:?}");
    assert!(report.pairs > 1000 && report.rounds <= 5);
}

#[test]
fn link_heartbeats_are_safe_and_need_each_rule() {
    assert_eq!(quiescence::violations(None), [""; 0]);
    for rule in quiescence::Rule::ALL {
        assert!(!quiescence::violations(Some(rule)).is_empty(), "{rule:?}");
    }
}
