//! Checks that the heartbeats of a link may stand in for those of an idle partition (`docs/replication.md`, "Idle partitions").
//!
//! The model has the leader and one follower of a partition, in one epoch. Every message that was sent may arrive at any time
//! and any number of times. Time is the number of link heartbeats that the leader's core has sent.
//!
//! Invariants:
//! 1. The link renews the lease only up to a time at which the follower was still in its role.
//! 2. A follower to which the leader sends nothing has the leader's whole log.

use stateright::{Checker, HasDiscoveries, Model, Property};

const HEARTBEATS_MAX: u8 = 2;
const REQUESTS_MAX: u8 = 2;
const GENERATIONS_MAX: u8 = 2;
const BATCHES_MAX: u8 = 1;

/// A rule that the search can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A core changes its generation when a replica that has agreed is fenced or fails.
    AgreementEndsWithRole,
    /// A restarted core has a new generation.
    NewGenerationAfterRestart,
    /// A response to a heartbeat counts only for the agreements of the generation that it names.
    ContactOfAgreedGeneration,
    /// A follower agrees only while it is in its role.
    AgreementInRole,
    /// A follower agrees only if it has the whole log.
    AcknowledgedBeforeQuiesced,
    /// An agreement counts only for the leader's last message.
    AgreementToLastMessage,
}

impl Rule {
    /// All rules.
    pub const ALL: [Self; 6] = [
        Self::AgreementEndsWithRole,
        Self::NewGenerationAfterRestart,
        Self::ContactOfAgreedGeneration,
        Self::AgreementInRole,
        Self::AcknowledgedBeforeQuiesced,
        Self::AgreementToLastMessage,
    ];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Message {
    Append { end: u8 },
    Quiesce { request: u8, end: u8 },
    Quiesced { request: u8, generation: u8 },
    Heartbeat { sent_at: u8 },
    Response { sent_at: u8, generation: u8 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Append,
    RequestQuiesce,
    SendHeartbeat,
    Deliver(Message),
    /// The follower is fenced, or its log fails.
    LeaveRole,
    Restart,
    /// Another replica of the follower's core leaves its role.
    ChangeGeneration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    now: u8,
    leader: Leader,
    follower: Follower,
    /// Sorted, and without duplicates.
    sent: Vec<Message>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Leader {
    end: u8,
    requests: u8,
    /// Whether the last message to the follower was a request to quiesce.
    has_asked: bool,
    /// The generation in which the follower has agreed.
    agreed: Option<u8>,
    /// For each generation, the time of the newest heartbeat that it has answered.
    answered_at: [u8; GENERATIONS_MAX as usize + 1],
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Follower {
    end: u8,
    generation: u8,
    agreed: Option<u8>,
    left_role_at: Option<u8>,
}

struct LinkModel {
    disabled: Option<Rule>,
}

impl State {
    fn send(&mut self, message: Message) {
        if let Err(position) = self.sent.binary_search(&message) {
            self.sent.insert(position, message);
        }
    }
}

impl LinkModel {
    fn holds(&self, rule: Rule) -> bool {
        self.disabled != Some(rule)
    }

    /// The time up to which the link has renewed the lease.
    fn contact(&self, leader: &Leader) -> Option<u8> {
        let generation = leader.agreed?;
        if self.holds(Rule::ContactOfAgreedGeneration) {
            Some(leader.answered_at[usize::from(generation)])
        } else {
            leader.answered_at.into_iter().max()
        }
    }

    fn deliver(&self, state: &mut State, message: Message) {
        let leader = &mut state.leader;
        let follower = &mut state.follower;
        let is_in_role = follower.left_role_at.is_none();
        let generation = follower.generation;
        match message {
            Message::Append { end } if is_in_role => follower.end = follower.end.max(end),
            Message::Quiesce { request, end }
                if (is_in_role || !self.holds(Rule::AgreementInRole))
                    && (follower.end == end || !self.holds(Rule::AcknowledgedBeforeQuiesced)) =>
            {
                follower.agreed = Some(generation);
                state.send(Message::Quiesced {
                    request,
                    generation,
                });
            }
            Message::Quiesced {
                request,
                generation,
            } if leader.has_asked
                && (request == leader.requests || !self.holds(Rule::AgreementToLastMessage)) =>
            {
                leader.agreed = Some(generation);
            }
            Message::Heartbeat { sent_at } => state.send(Message::Response {
                sent_at,
                generation,
            }),
            Message::Response {
                sent_at,
                generation,
            } => {
                let answered_at = &mut leader.answered_at[usize::from(generation)];
                *answered_at = sent_at.max(*answered_at);
            }
            Message::Append { .. } | Message::Quiesce { .. } | Message::Quiesced { .. } => {}
        }
    }
}

impl Model for LinkModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let has_generations = state.follower.generation < GENERATIONS_MAX;
        let is_in_role = state.follower.left_role_at.is_none();
        let possible = [
            (Action::Append, state.leader.end < BATCHES_MAX),
            (Action::RequestQuiesce, state.leader.requests < REQUESTS_MAX),
            (Action::SendHeartbeat, state.now < HEARTBEATS_MAX),
            (Action::LeaveRole, has_generations && is_in_role),
            (Action::Restart, has_generations),
            (Action::ChangeGeneration, has_generations),
        ];
        actions.extend(
            possible
                .into_iter()
                .filter_map(|(action, is_possible)| is_possible.then_some(action)),
        );
        actions.extend(state.sent.iter().copied().map(Action::Deliver));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let leader = &mut next.leader;
        let follower = &mut next.follower;
        match action {
            Action::Append => {
                leader.end += 1;
                leader.has_asked = false;
                leader.agreed = None;
                let end = leader.end;
                next.send(Message::Append { end });
            }
            Action::RequestQuiesce => {
                leader.requests += 1;
                leader.has_asked = true;
                leader.agreed = None;
                let request = leader.requests;
                let end = leader.end;
                next.send(Message::Quiesce { request, end });
            }
            Action::SendHeartbeat => {
                next.now += 1;
                next.send(Message::Heartbeat { sent_at: next.now });
            }
            Action::Deliver(message) => self.deliver(&mut next, message),
            Action::LeaveRole => {
                follower.left_role_at = Some(state.now);
                if follower.agreed.take() == Some(follower.generation)
                    && self.holds(Rule::AgreementEndsWithRole)
                {
                    follower.generation += 1;
                }
            }
            Action::Restart => {
                follower.left_role_at.get_or_insert(state.now);
                follower.agreed = None;
                follower.generation += u8::from(self.holds(Rule::NewGenerationAfterRestart));
            }
            Action::ChangeGeneration => follower.generation += 1,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("invariant 1", |model: &Self, state: &State| {
                let left_role_at = state.follower.left_role_at;
                left_role_at.is_none() || model.contact(&state.leader) <= left_role_at
            }),
            Property::always("invariant 2", |_, state: &State| {
                state.leader.agreed.is_none() || state.follower.end == state.leader.end
            }),
            Property::sometimes("the link renews a lease", |model: &Self, state: &State| {
                model.contact(&state.leader) == Some(HEARTBEATS_MAX)
            }),
        ]
    }
}

/// Searches all states. Returns the names of the invariants that are violated without the `disabled` rule.
///
/// # Panics
/// If no lease is ever renewed, so that the result would mean nothing.
pub fn violations(disabled: Option<Rule>) -> Vec<&'static str> {
    let checker = LinkModel { disabled }
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    if disabled.is_none() {
        checker.assert_any_discovery("the link renews a lease");
    }
    let invariants = ["invariant 1", "invariant 2"].into_iter();
    invariants
        .filter(|name| checker.discovery(name).is_some())
        .collect()
}
