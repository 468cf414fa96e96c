//! The simulated control plane: controller failover, proposals and event delivery.
//!
//! A deposed controller may consider itself active for a while. Its proposals may commit late or be
//! lost.

use corelog_engine::controller::{Controller, ControllerEffect, ControllerEvent};
use corelog_engine::ids::{BrokerId, IncarnationId, LogId, PartitionId};
use corelog_engine::invariants::CheckSchedule;
use corelog_engine::metadata::MetadataRecord;
use corelog_engine::partition::protocol::ReplicaReport;
use corelog_engine::time::Monotonic;

use super::broker::{Component, ControllerDriver, Listener};
use super::network::{Envelope, Payload};
use super::world::{ProcessEvent, SimEvent, World};
use crate::violation::CheckResult;

/// Maximum number of voters in the consensus group. Other brokers only follow the log.
const MEMBERS: usize = 3;

/// Interval between checks that the consensus leader has a quorum, in microseconds.
const LEADER_CHECK_INTERVAL_US: u64 = 400_000;

impl World {
    pub(super) fn new_controller(&mut self, id: BrokerId, at_us: u64) -> ControllerDriver {
        let mut now = self.broker(id).now(self.now_us);
        now.monotonic = Monotonic(at_us);
        let image = self.consensus.image.clone();
        let mut state = Controller::new(self.plan.controller.clone(), image, now);
        state.set_check_schedule(CheckSchedule::EVERY_STEP);
        let listener = Listener {
            applied_records: self.consensus.len(),
            ..Listener::default()
        };
        ControllerDriver {
            state,
            listener,
            is_active: false,
        }
    }

    pub(super) fn members(&self) -> Vec<BrokerId> {
        self.brokers
            .iter()
            .take(MEMBERS)
            .map(|broker| broker.id)
            .collect()
    }

    /// Whether this member is up and connected to a running majority of the group.
    fn has_majority(&self, id: BrokerId) -> bool {
        let members = self.members();
        let reachable = members.iter().filter(|other| {
            self.broker(**other).is_up()
                && !self.has_hung_disk(**other)
                && self.network.is_connected_both_ways(id, **other)
        });
        self.broker(id).is_up() && !self.has_hung_disk(id) && reachable.count() > members.len() / 2
    }

    /// Whether a broker can read and write the metadata log.
    pub(super) fn can_reach_metadata_log(&self, id: BrokerId) -> bool {
        self.plan.is_standalone()
            || self.consensus.leader.is_some_and(|leader| {
                self.has_majority(leader)
                    && !self.has_hung_disk(id)
                    && self.network.is_connected_both_ways(id, leader)
            })
    }

    /// Returns the controller that a broker contacts, which is occasionally the previous one.
    pub(super) fn presumed_controller(&mut self) -> Option<BrokerId> {
        match self.consensus.previous_leader {
            Some(previous) if self.rng.one_in(8) => Some(previous),
            _ => self.consensus.leader,
        }
    }

    /// Fails over if there is no consensus leader with a quorum, and schedules the next check.
    pub(super) fn check_controller(&mut self) {
        self.schedule(LEADER_CHECK_INTERVAL_US, SimEvent::CheckController);
        let has_quorum = |leader: &BrokerId| self.has_majority(*leader);
        if self.consensus.leader.as_ref().is_some_and(has_quorum) {
            return;
        }
        self.fail_over_controller();
    }

    /// Moves consensus leadership to another member that has a quorum, if any.
    pub(super) fn fail_over_controller(&mut self) {
        let members = self.members();
        let candidates: Vec<BrokerId> = members
            .into_iter()
            .filter(|id| self.has_majority(*id) && self.consensus.leader != Some(*id))
            .collect();
        if candidates.is_empty() {
            return;
        }
        let next = self.rng.pick(&candidates);
        self.set_controller(next);
    }

    /// Makes `next` the consensus leader. The previous leader is notified after a delay.
    pub fn set_controller(&mut self, next: BrokerId) {
        // As in production, a standalone broker writes its own metadata and runs no controller.
        if self.plan.is_standalone() {
            return;
        }
        let previous = self.consensus.leader.replace(next);
        if previous == Some(next) {
            return;
        }
        self.consensus.previous_leader = previous;
        self.record_trace(&[11, next.0.into()], || {
            format!("broker {next} elected controller")
        });
        if let Some(previous) = previous {
            let delay_us = self.rng.skewed(self.plan.stale_controller_us);
            self.schedule_in_process(previous, delay_us, ProcessEvent::LeadershipChange(false));
        }
        self.schedule_in_process(next, 1_000, ProcessEvent::LeadershipChange(true));
    }

    pub(super) fn on_leadership_change(&mut self, id: BrokerId, is_active: bool) -> CheckResult {
        let is_leader = self.consensus.leader == Some(id);
        let Some(incarnation) = &mut self.broker_mut(id).incarnation else {
            return Ok(());
        };
        // A delayed notification must not undo a later leadership change.
        if is_leader != is_active || incarnation.controller.is_active == is_active {
            return Ok(());
        }
        incarnation.controller.is_active = is_active;
        self.step_controller(id, ControllerEvent::LeadershipChanged(is_active))
    }

    pub(super) fn apply_controller_metadata(
        &mut self,
        id: BrokerId,
        record: MetadataRecord,
    ) -> CheckResult {
        for topic in record.deleted_topics() {
            self.on_topic_deleted(id, topic);
        }
        self.step_controller(id, ControllerEvent::Metadata(record))
    }

    pub(super) fn tick_controller(&mut self, id: BrokerId) -> CheckResult {
        self.step_controller(id, ControllerEvent::Tick)
    }

    pub(super) fn on_replica_report(
        &mut self,
        id: BrokerId,
        partition: PartitionId,
        log_id: LogId,
        report: ReplicaReport,
    ) -> CheckResult {
        let event = ControllerEvent::Replica {
            partition,
            log_id,
            report,
        };
        self.step_controller(id, event)
    }

    /// Handles a broker heartbeat. Any controller that considers itself active responds.
    pub(super) fn on_heartbeat(
        &mut self,
        id: BrokerId,
        broker: BrokerId,
        incarnation_id: IncarnationId,
    ) -> CheckResult {
        self.step_controller(
            id,
            ControllerEvent::Heartbeat {
                broker,
                incarnation: incarnation_id,
            },
        )?;
        if broker == id {
            self.report_log_sizes(id)?;
        }
        let is_active = |incarnation: &super::broker::Incarnation| incarnation.controller.is_active;
        if self.broker(id).incarnation.as_ref().is_some_and(is_active) {
            self.send(id, broker, Payload::HeartbeatResponse(incarnation_id));
        }
        Ok(())
    }

    pub(super) fn on_process_exit(
        &mut self,
        id: BrokerId,
        broker: BrokerId,
        incarnation_id: IncarnationId,
    ) -> CheckResult {
        self.step_controller(
            id,
            ControllerEvent::ProcessExited {
                broker,
                incarnation: incarnation_id,
            },
        )
    }

    pub(super) fn step_controller(&mut self, id: BrokerId, event: ControllerEvent) -> CheckResult {
        let broker = &mut self.brokers[id.0 as usize - 1];
        let now = broker.now(self.now_us);
        let Some(incarnation) = &mut broker.incarnation else {
            return Ok(());
        };
        let mut effects = Vec::new();
        let rng = &mut self.rng;
        let controller = &mut incarnation.controller.state;
        controller.step(event, now, &mut || rng.id(), &mut effects);
        self.apply_controller_effects(id, effects);
        Ok(())
    }

    pub(super) fn apply_controller_effects(
        &mut self,
        id: BrokerId,
        effects: Vec<ControllerEffect>,
    ) {
        for effect in effects {
            match effect {
                ControllerEffect::Propose(records) => {
                    self.record_trace(&[12, id.0.into()], || {
                        format!("controller {id} proposes {records:?}")
                    });
                    let delay_us =
                        2 * self.network.delay_us + self.rng.skewed(self.plan.metadata_delay_us);
                    self.schedule_in_process(
                        id,
                        delay_us,
                        ProcessEvent::ControllerProposal(records),
                    );
                }
                ControllerEffect::SendRequest {
                    broker,
                    core,
                    partition,
                    request,
                } => self.send(id, broker, Payload::Control(core, partition, request)),
                ControllerEffect::Respond {
                    id: command,
                    result,
                } => {
                    self.record_trace(&[13, command], || {
                        format!("admin command {command}: {result:?}")
                    });
                    self.clients.command_results.insert(command, result);
                }
            }
        }
        self.arm_timer(id, Component::Controller);
    }

    /// Commits, drops or delays a controller's proposal.
    pub(super) fn on_proposal(&mut self, id: BrokerId, records: Vec<MetadataRecord>) {
        let is_leader = self.consensus.leader == Some(id) && self.has_majority(id);
        if is_leader && !self.rng.one_in(self.plan.lost_proposal_one_in) {
            records.into_iter().for_each(|record| self.commit(record));
        } else if self.rng.one_in(3) {
            let delay_us = self.rng.skewed(self.plan.late_proposal_us);
            self.schedule(delay_us, SimEvent::LateProposal(records));
        }
    }

    pub(super) fn commit_late(&mut self, records: Vec<MetadataRecord>) {
        let leader = self.consensus.leader;
        if leader.is_some_and(|leader| self.has_majority(leader)) {
            self.record_trace(&[14], || "delayed proposal commits".to_string());
            records.into_iter().for_each(|record| self.commit(record));
        }
    }

    /// Sends all held messages and stops holding new ones.
    pub fn release_messages(&mut self) {
        let held: Vec<Envelope> = self.network.release();
        held.into_iter()
            .for_each(|envelope| self.transmit(envelope));
    }
}
