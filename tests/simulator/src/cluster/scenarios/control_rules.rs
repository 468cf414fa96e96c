//! Scenarios for the control plane rules in `docs/replication.md`. Each passes normally and
//! violates an invariant when its rule is disabled.
//!
//! Most start during a replica move: broker 1 leads and a learner has caught up, but the scenario
//! holds the `CaughtUp` report.

use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::{LeaderAssigned, MetadataRecord};
use corelog_engine::partition::protocol::{PeerBody, ReplicaReport};

use super::Scenario;
use crate::cluster::network::{Envelope, Payload};
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::violation::{CheckResult, Violation};

/// One scenario per rule, and one for a voter change that cannot complete.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "change-is-withdrawn-after-voter-loss",
        description: "one of two replicas moves, and the new voter is lost before the new set commits",
        variants: 1,
        plan: two_voters,
        run: change_is_withdrawn_after_voter_loss,
    },
    Scenario {
        name: "election-fences-established-set",
        description: "a batch committed before a voter change is on no surviving voter of the new set",
        variants: 1,
        plan: one_spare_broker,
        run: election_fences_established_set,
    },
    Scenario {
        name: "election-fences-pending-set",
        description: "the new voter set commits a batch before the controller learns that it is established",
        variants: 1,
        plan: one_spare_broker,
        run: election_fences_pending_set,
    },
    Scenario {
        name: "election-compares-all-responses",
        description: "the outgoing replica has a longer log than all responding voters of the new set",
        variants: 1,
        plan: one_spare_broker,
        run: election_compares_all_responses,
    },
    Scenario {
        name: "pending-change-blocks-next-change",
        description: "two replicas move at once",
        variants: 1,
        plan: two_spare_brokers,
        run: pending_change_blocks_next_change,
    },
    Scenario {
        name: "late-second-leader-assignment",
        description: "two controllers assign different leaders for the same epoch",
        variants: 1,
        plan: Plan::fault_free,
        run: late_second_leader_assignment,
    },
    Scenario {
        name: "election-fences-withdrawn-set",
        description: "a voter change is withdrawn after the new set has committed a batch",
        variants: 1,
        plan: one_spare_broker,
        run: election_fences_withdrawn_set,
    },
    Scenario {
        name: "election-ignores-replacement-log",
        description: "a disk is wiped, and its broker responds to an election with a new log ID",
        variants: 1,
        plan: Plan::fault_free,
        run: election_ignores_replacement_log,
    },
];

/// The initial partition leader.
const LEADER: BrokerId = BrokerId(1);

/// The controller throughout a scenario.
const CONTROLLER: BrokerId = BrokerId(2);

fn one_spare_broker() -> Plan {
    Plan {
        zones: vec!["a", "b", "c", "c"],
        ..Plan::fault_free()
    }
}

fn two_spare_brokers() -> Plan {
    Plan {
        zones: vec!["a", "b", "c", "b", "c"],
        ..Plan::fault_free()
    }
}

/// A replica move between brokers.
#[derive(Clone, Copy, Debug)]
struct Move {
    from: BrokerId,
    to: BrokerId,
}

/// Selects the messages to hold.
#[derive(Clone, Debug, Default)]
struct HoldFilter {
    /// Appends from the leader to these brokers.
    appends_to: Vec<BrokerId>,
    /// Reports that a learner has caught up.
    caught_up: bool,
    /// Reports that an epoch entry is committed.
    established: bool,
    /// Heartbeats and all other reports from this broker.
    reports_from: Option<BrokerId>,
}

impl HoldFilter {
    fn matches(&self, envelope: &Envelope) -> bool {
        let is_silenced = self.reports_from == Some(envelope.from);
        match &envelope.payload {
            Payload::Peer(_, message) => {
                let is_append = matches!(message.body, PeerBody::Append(_));
                is_append && envelope.from == LEADER && self.appends_to.contains(&envelope.to)
            }
            Payload::Report(_, _, ReplicaReport::CaughtUp { .. }) => self.caught_up,
            Payload::Report(_, _, ReplicaReport::Established { .. }) => self.established,
            Payload::Report(..) | Payload::Heartbeat(_) => is_silenced,
            _ => false,
        }
    }
}

impl World {
    /// Replaces the network's hold filter.
    fn hold_messages(&mut self, filter: HoldFilter) {
        self.network.hold(move |envelope| filter.matches(envelope));
    }

    /// Whether a `CaughtUp` report for the learner on this broker is being held.
    fn is_caught_up(&self, learner: BrokerId) -> bool {
        let mut messages = self.network.held().iter();
        messages.any(|envelope| self.is_caught_up_report(envelope, learner))
    }

    fn is_caught_up_report(&self, envelope: &Envelope, learner: BrokerId) -> bool {
        let partition = self.first_partition();
        let replica = self.consensus.image.replica(partition, learner);
        let epoch = self.epoch();
        let expected_report = |log_id| ReplicaReport::CaughtUp {
            epoch,
            learner: log_id,
        };
        match &envelope.payload {
            Payload::Report(_, _, report) if envelope.to == CONTROLLER => {
                replica.is_some_and(|replica| *report == expected_report(replica.log_id))
            }
            _ => false,
        }
    }

    /// Starts a move in each zone with a spare broker and waits until the learners catch up. Holds
    /// the `CaughtUp` reports.
    fn prepare_moves(&mut self) -> Result<Vec<Move>, Violation> {
        self.set_initial_roles()?;
        let partition = self.first_partition();
        let voters = self.voters()?;
        let spare = |from: &BrokerId| {
            let zone = self.broker(*from).zone;
            let mut others = self.brokers.iter().filter(|broker| broker.zone == zone);
            let to = others.find(|broker| !voters.contains(&broker.id))?.id;
            Some(Move { from: *from, to })
        };
        let moves: Vec<Move> = voters.iter().filter_map(spare).collect();
        self.hold_messages(HoldFilter {
            caught_up: true,
            ..HoldFilter::default()
        });
        let commands = moves.iter().map(|replica_move| AdminCommand::MoveReplica {
            partition,
            from: replica_move.from,
            to: replica_move.to,
        });
        let commands: Vec<AdminCommand> = commands.collect();
        self.submit_until(&commands, "the learners have caught up", |world| {
            moves
                .iter()
                .all(|replica_move| world.is_caught_up(replica_move.to))
        })?;
        Ok(moves)
    }

    fn set_initial_roles(&mut self) -> CheckResult {
        self.publish_batches(2)?;
        self.move_controller(CONTROLLER)?;
        // Prevent brokers from contacting the previous controller.
        self.consensus.previous_leader = None;
        self.move_leader(LEADER)
    }

    /// Delivers this learner's `CaughtUp` report, drops all other held messages, and installs
    /// `filter`.
    fn deliver_caught_up(&mut self, learner: BrokerId, filter: HoldFilter) {
        let envelopes = self.network.release();
        self.hold_messages(filter);
        for envelope in envelopes {
            if self.is_caught_up_report(&envelope, learner) {
                self.transmit(envelope);
            }
        }
    }

    /// Waits until `LEADER` leads a newer epoch and the metadata has propagated.
    fn await_reelection(&mut self) -> CheckResult {
        let epoch = self.epoch();
        self.run_until("the leader is reelected", |world| {
            world.epoch() > epoch && world.leader() == Some(LEADER)
        })?;
        self.run_for_ms(20)
    }

    /// Promotes a learner and commits a batch on only it and the leader. The controller does not
    /// learn that the new set is established, and then loses contact with the new voter.
    fn commit_in_pending_set(&mut self) -> CheckResult {
        let moves = self.prepare_moves()?;
        let Move { from, to } = moves[0];
        let filter = HoldFilter {
            appends_to: vec![CONTROLLER, from],
            established: true,
            ..HoldFilter::default()
        };
        self.deliver_caught_up(to, filter.clone());
        self.await_reelection()?;
        self.publish_one()?;
        self.hold_messages(HoldFilter {
            reports_from: Some(to),
            ..filter
        });
        Ok(())
    }

    /// Stops the leader and expects no successor, because no reachable replica has the last batch.
    fn stop_leader_and_expect_offline(&mut self) -> CheckResult {
        self.stop_broker(LEADER);
        self.run_for_ms(4_000)?;
        self.expect(self.leader().is_none(), "the partition has no leader")
    }
}

/// Only the leader and the outgoing replica have a batch. The leader fails in its next epoch,
/// before replicating the batch to the new set.
fn election_fences_established_set(world: &mut World, _: u64) -> CheckResult {
    let moves = world.prepare_moves()?;
    let learner = moves[0].to;
    let filter = HoldFilter {
        appends_to: vec![CONTROLLER, learner],
        ..HoldFilter::default()
    };
    world.hold_messages(HoldFilter {
        caught_up: true,
        ..filter.clone()
    });
    world.publish_one()?;
    world.deliver_caught_up(learner, filter);
    world.await_reelection()?;
    world.stop_broker(LEADER);
    world.publish_batches(1)?;
    world.restart_broker(LEADER);
    world.publish_batches(1)
}

/// The leader fails while the only other voter with its last batch is temporarily unreachable.
fn election_fences_pending_set(world: &mut World, _: u64) -> CheckResult {
    world.commit_in_pending_set()?;
    world.stop_leader_and_expect_offline()?;
    world.release_messages();
    world.publish_batches(1)?;
    world.restart_broker(LEADER);
    world.publish_batches(1)
}

/// The leader fails just after the election for the new set starts. Of the responding voters, only
/// the outgoing replica has the last batch.
fn election_compares_all_responses(world: &mut World, _: u64) -> CheckResult {
    let moves = world.prepare_moves()?;
    let learner = moves[0].to;
    let filter = HoldFilter {
        appends_to: vec![CONTROLLER],
        ..HoldFilter::default()
    };
    world.hold_messages(HoldFilter {
        caught_up: true,
        ..filter.clone()
    });
    world.publish_one()?;
    let epoch = world.epoch();
    world.deliver_caught_up(learner, filter);
    world.run_until("an election starts", |world| world.epoch() > epoch)?;
    world.stop_broker(LEADER);
    world.publish_batches(1)?;
    world.restart_broker(LEADER);
    world.publish_batches(1)
}

/// The first learner is promoted and commits a batch with the leader. The controller learns that
/// the second learner has caught up, but not that the first change is complete. Then the leader
/// fails.
fn pending_change_blocks_next_change(world: &mut World, _: u64) -> CheckResult {
    let moves = world.prepare_moves()?;
    let first = moves[0];
    let second = moves[1];
    let filter = HoldFilter {
        appends_to: vec![first.from, second.from],
        caught_up: true,
        established: true,
        reports_from: None,
    };
    world.deliver_caught_up(first.to, filter.clone());
    world.await_reelection()?;
    world.run_until("the second learner has caught up", |world| {
        world.is_caught_up(second.to)
    })?;
    let filter = HoldFilter {
        appends_to: vec![first.from, second.from, second.to],
        ..filter
    };
    world.hold_messages(filter.clone());
    world.publish_one()?;
    world.deliver_caught_up(second.to, filter);
    world.run_for_ms(1_000)?;
    world.stop_broker(LEADER);
    world.publish_batches(1)?;
    world.restart_broker(LEADER);
    world.release_messages();
    world.publish_batches(1)
}

/// After an election completes, a competing controller's leader assignment for the same epoch
/// reaches the log.
fn late_second_leader_assignment(world: &mut World, _: u64) -> CheckResult {
    world.set_initial_roles()?;
    world.stop_broker(LEADER);
    let first = world.await_new_leader(LEADER)?;
    world.publish_batches(1)?;
    let others = world.voters()?;
    let second = others.into_iter().find(|id| ![LEADER, first].contains(id));
    let partition = world.first_partition();
    let second = second.unwrap_or(first);
    let replica = world.consensus.image.replica(partition, second).copied();
    let incarnation_id = world
        .broker(second)
        .incarnation
        .as_ref()
        .map(|incarnation| incarnation.id);
    if let (Some(replica), Some(incarnation_id)) = (replica, incarnation_id) {
        world.commit(MetadataRecord::LeadersAssigned(vec![LeaderAssigned {
            partition,
            epoch: world.epoch(),
            broker: second,
            log_id: replica.log_id,
            incarnation: incarnation_id,
            without_promises: false,
            log_start: None,
        }]));
    }
    world.publish_batches(1)?;
    world.restart_broker(LEADER);
    world.publish_batches(1)
}

/// Like `election_fences_pending_set`, but the leader restarts first. The new voter's session has
/// expired by then, so the change is withdrawn.
fn election_fences_withdrawn_set(world: &mut World, _: u64) -> CheckResult {
    world.commit_in_pending_set()?;
    world.run_for_ms(2_500)?;
    world.plan.restart_delay_us = 1_000;
    world.kill(LEADER);
    world.await_reelection()?;
    world.stop_leader_and_expect_offline()?;
    world.release_messages();
    world.publish_batches(1)?;
    world.restart_broker(LEADER);
    world.publish_batches(1)
}

/// Only the leader and one follower have a batch. The follower's disk is wiped, its broker creates
/// a new log, and the leader fails.
fn election_ignores_replacement_log(world: &mut World, _: u64) -> CheckResult {
    world.set_initial_roles()?;
    let lagging = CONTROLLER;
    let lost = BrokerId(3);
    world.hold_messages(HoldFilter {
        appends_to: vec![lagging],
        ..HoldFilter::default()
    });
    world.publish_one()?;
    world.hold_messages(HoldFilter {
        appends_to: vec![lagging, lost],
        ..HoldFilter::default()
    });
    world.plan.restart_delay_us = 1_000;
    world.power_off(lost);
    world.wipe_disks(lost);
    let partition = world.first_partition();
    world.run_until("a replacement log is assigned", |world| {
        let replica = world.consensus.image.replica(partition, lost);
        replica.is_some_and(|replica| replica.replaces.is_some())
    })?;
    world.stop_leader_and_expect_offline()?;
    world.release_messages();
    world.restart_broker(LEADER);
    world.publish_batches(2)
}

pub(super) fn two_voters() -> Plan {
    let mut plan = Plan {
        zones: vec!["a", "b", "a", "b"],
        ..Plan::fault_free()
    };
    for topic in &mut plan.topics {
        topic.replicas = 2;
    }
    plan
}

/// During a change from {A, B} to {A, D}, D's disk is wiped. A and B stay up, so publishes must
/// succeed.
fn change_is_withdrawn_after_voter_loss(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(3)?;
    let partition = world.first_partition();
    let leader = world.voters()?[0];
    let from = world.voters()?[1];
    let zone = world.broker(from).zone;
    let mut others = world.broker_ids().into_iter();
    let to = others.find(|id| *id != from && world.broker(*id).zone == zone);
    let to = to.unwrap_or(from);
    let mut others = world.broker_ids().into_iter();
    let bystander = others.rfind(|id| ![leader, from, to].contains(id));
    world.move_controller(bystander.unwrap_or(leader))?;
    let mut replica_count = 2;
    let mut is_pending = false;
    for _ in 0..10_000 {
        // A new controller rejects commands until it knows which brokers are live.
        if replica_count == 2 {
            world.submit_command(AdminCommand::MoveReplica {
                partition,
                from,
                to,
            })?;
        }
        world.run_steps(1)?;
        let metadata = world.consensus.image.partition(partition);
        replica_count = metadata.map_or(0, |metadata| metadata.replicas.len());
        is_pending = metadata.is_some_and(|metadata| metadata.is_pending());
        if is_pending {
            break;
        }
    }
    world.expect(is_pending, "the new voter set is pending")?;
    world.power_off(to);
    world.wipe_disks(to);
    world.publish_batches(3)
}
