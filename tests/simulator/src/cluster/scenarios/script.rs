//! Building blocks for scenarios.

use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::partition::protocol::PeerBody;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{RequestId, Response};

use crate::cluster::clients::{Route, SCENARIO_CLIENT};
use crate::cluster::network::{Envelope, Payload};
use crate::cluster::plan::Plan;
use crate::cluster::requests::Outcome;
use crate::cluster::world::{SimEvent, World};
use crate::ledger::BatchIndex;
use crate::violation::{CheckResult, Violation, ensure};

const PLACEHOLDER_PARTITION: PartitionId = PartitionId {
    topic: TopicId::ZERO,
    partition: PartitionIndex::ZERO,
};

/// Timeout for one scenario step, in microseconds.
const STEP_TIMEOUT_US: u64 = 30_000_000;

/// A fault-free plan with a 25-second publish timeout.
pub fn long_client_timeout() -> Plan {
    Plan {
        publish_timeouts_ms: vec![25_000],
        ..Plan::fault_free()
    }
}

/// Whether the message is an append, including an empty one sent as a heartbeat.
pub fn is_append(envelope: &Envelope) -> bool {
    matches!(&envelope.payload, Payload::Peer(_, message) if matches!(message.body, PeerBody::Append(_)))
}

/// Whether the message is a follower's acknowledgment.
pub fn is_acknowledgement(envelope: &Envelope) -> bool {
    matches!(&envelope.payload, Payload::Peer(_, message) if matches!(message.body, PeerBody::Acknowledge(_)))
}

/// Identifies a publish sent by a scenario.
#[derive(Clone, Copy, Debug)]
pub struct PublishHandle {
    request: RequestId,
    /// The published batch.
    pub batch: BatchIndex,
}

/// Returns the violation for a scenario step that could not complete.
fn step_failed(description: impl Into<String>) -> Violation {
    Violation::new("every scenario step completes", description)
}

impl World {
    /// The first partition; most scenarios have no other.
    ///
    /// # Panics
    /// If there is none.
    pub fn first_partition(&self) -> PartitionId {
        let first = self.consensus.image.partitions().next();
        assert!(first.is_some(), "the scenario has no partition");
        first.map_or(PLACEHOLDER_PARTITION, |(id, _)| id)
    }

    /// Returns the leader of the first partition, if it is up.
    pub fn leader(&self) -> Option<BrokerId> {
        let partition = self.consensus.image.partition(self.first_partition())?;
        let leader = self.consensus.image.active_leader(partition)?;
        self.broker(leader.broker).is_up().then_some(leader.broker)
    }

    /// The newest epoch of the first partition.
    pub fn epoch(&self) -> LeaderEpoch {
        let partition = self.consensus.image.partition(self.first_partition());
        partition.map_or(LeaderEpoch::ZERO, |partition| partition.leader_epoch)
    }

    /// Returns the voters of the first partition, leader first.
    ///
    /// # Errors
    /// If the partition has no leader.
    pub fn voters(&self) -> Result<Vec<BrokerId>, Violation> {
        let leader = self.leader().ok_or_else(|| step_failed("no leader"))?;
        let partition = self.consensus.image.partition(self.first_partition());
        let voters = partition
            .into_iter()
            .flat_map(|metadata| &metadata.replicas);
        let voters = voters.filter(|replica| replica.votes.any());
        let others = voters
            .map(|replica| replica.broker)
            .filter(|id| *id != leader);
        Ok(std::iter::once(leader).chain(others).collect())
    }

    /// The first broker that is neither of these two.
    pub fn third_broker(&self, broker: BrokerId, other: BrokerId) -> BrokerId {
        let mut brokers = self.broker_ids().into_iter();
        brokers
            .find(|id| *id != broker && *id != other)
            .unwrap_or(broker)
    }

    /// Runs for `ms` milliseconds of simulation time.
    ///
    /// # Errors
    /// If an invariant is violated.
    pub fn run_for_ms(&mut self, ms: u64) -> CheckResult {
        let deadline = self.now_us + ms * 1_000;
        self.schedule(ms * 1_000, SimEvent::Noop);
        while self.now_us < deadline && self.run_next_event()? {}
        Ok(())
    }

    /// Runs for the given number of core steps.
    ///
    /// # Errors
    /// If an invariant is violated.
    pub fn run_steps(&mut self, steps: u64) -> CheckResult {
        let target_steps = self.trace.events() + steps;
        while self.trace.events() < target_steps && self.run_next_event()? {}
        Ok(())
    }

    /// Runs until `condition` holds.
    ///
    /// # Errors
    /// If an invariant is violated or the step times out.
    pub fn run_until(
        &mut self,
        description: &'static str,
        condition: impl FnMut(&mut Self) -> bool,
    ) -> CheckResult {
        self.wait(description, STEP_TIMEOUT_US, condition)
    }

    /// Submits the commands every second until `condition` holds, because they may be rejected or
    /// lost in a controller failover.
    ///
    /// # Errors
    /// If an invariant is violated or the step times out.
    pub fn submit_until(
        &mut self,
        commands: &[AdminCommand],
        description: &'static str,
        condition: impl Fn(&Self) -> bool,
    ) -> CheckResult {
        for _ in 0..STEP_TIMEOUT_US / 1_000_000 {
            for command in commands {
                self.submit_command(command.clone())?;
            }
            self.run_for_ms(1_000)?;
            if condition(self) {
                return Ok(());
            }
        }
        self.run_until(description, |world| condition(world))
    }

    /// Transfers leadership of the first partition to this broker.
    ///
    /// # Errors
    /// If an invariant is violated or the step times out.
    pub fn move_leader(&mut self, to: BrokerId) -> CheckResult {
        let partition = self.first_partition();
        let command = AdminCommand::MoveLeader { partition, to };
        self.submit_until(&[command], "the leader has moved", |world| {
            world.leader() == Some(to)
        })
    }

    /// Makes the checkers permit the loss of the first partition's records from offset `accept_loss_from`
    /// onward.
    pub fn accept_loss(&mut self, accept_loss_from: Offset) {
        let partition = self.first_partition();
        self.invariants
            .accept_loss(partition, accept_loss_from.get());
        self.ledger.accept_loss(partition, accept_loss_from.get());
    }

    /// Waits until a broker other than `previous` leads the first partition.
    ///
    /// # Errors
    /// If an invariant is violated or the step times out.
    pub fn await_new_leader(&mut self, previous: BrokerId) -> Result<BrokerId, Violation> {
        let is_other = |world: &mut Self| world.leader().is_some_and(|leader| leader != previous);
        self.run_until("a new leader is elected", is_other)?;
        self.leader().ok_or_else(|| step_failed("no leader"))
    }

    /// Sends a new non-idempotent batch to this broker, which need not be the leader.
    pub fn send_to(&mut self, broker: BrokerId) -> PublishHandle {
        let partition = self.first_partition();
        let batch = self.build_batch(partition, None);
        self.send_batch(broker, batch)
    }

    /// Sends or resends a batch to this broker.
    pub fn send_batch(&mut self, broker: BrokerId, batch: BatchIndex) -> PublishHandle {
        let partition = self.first_partition();
        let route = self.route_to(broker);
        let request = self.publish(SCENARIO_CLIENT, partition, route, &[batch]);
        PublishHandle { request, batch }
    }

    /// Sends a batch to this broker and retries on the current leader until it is acknowledged.
    /// Returns its offset.
    ///
    /// # Errors
    /// If an invariant is violated or the step times out.
    pub fn send_until_acknowledged(
        &mut self,
        broker: BrokerId,
        batch: BatchIndex,
    ) -> Result<u64, Violation> {
        let deadline = self.now_us + STEP_TIMEOUT_US;
        let mut to = broker;
        while self.now_us < deadline {
            let handle = self.send_batch(to, batch);
            self.run_until("the publish completes", |world| {
                world.clients.outcomes.contains_key(&handle.request)
            })?;
            if let Some(offset) = self.acknowledged_offset(handle) {
                return Ok(offset);
            }
            self.run_for_ms(50)?;
            to = self.leader().unwrap_or(broker);
        }
        Err(step_failed(
            "the batch was not acknowledged before the timeout",
        ))
    }

    /// One past the last committed record of the first partition.
    pub fn committed_end(&self) -> u64 {
        self.invariants.committed_end(self.first_partition())
    }

    /// Whether the broker has the same log end offset and high watermark as the leader of the first
    /// partition.
    pub fn is_in_sync(&self, id: BrokerId) -> bool {
        let partition = self.first_partition();
        let leader = self
            .leader()
            .and_then(|leader| self.broker(leader).replica(partition));
        let replica = self.broker(id).replica(partition);
        match (leader, replica) {
            (Some((_, leader, _)), Some((_, replica, _))) => {
                replica.high_watermark() == leader.high_watermark()
                    && replica.log().end() == leader.log().end()
            }
            _ => false,
        }
    }

    /// Waits until these brokers are in sync with the leader.
    ///
    /// # Errors
    /// If an invariant is violated or the step times out.
    pub fn await_in_sync(&mut self, brokers: &[BrokerId]) -> CheckResult {
        self.run_until("the followers catch up", |world| {
            brokers.iter().all(|id| world.is_in_sync(*id))
        })
    }

    /// Powers off these brokers and disables their automatic restart.
    pub fn fail_permanently(&mut self, brokers: &[BrokerId]) {
        for id in brokers {
            self.broker_mut(*id).stays_down = true;
            self.power_off(*id);
        }
    }

    /// Returns the base offset of the publish if it was acknowledged.
    pub fn acknowledged_offset(&self, handle: PublishHandle) -> Option<u64> {
        match self.clients.outcomes.get(&handle.request)? {
            Outcome::Completed(Ok(Response::Published(published))) => {
                Some(published.first_offset.get())
            }
            _ => None,
        }
    }

    /// Returns the error of the publish if it was rejected.
    pub fn rejection(&self, handle: PublishHandle) -> Option<Rejection> {
        match self.clients.outcomes.get(&handle.request)? {
            Outcome::Completed(Err(rejection)) => Some(*rejection),
            _ => None,
        }
    }

    /// Sends this broker a fetch from `offset` that waits up to 10 seconds.
    pub fn long_poll(&mut self, broker: BrokerId, offset: u64) -> RequestId {
        let partition = self.first_partition();
        let route = self.route_to(broker);
        self.fetch(SCENARIO_CLIENT, partition, route, offset, None, 10_000)
    }

    fn route_to(&self, broker: BrokerId) -> Route {
        let replica = self.consensus.image.replica(self.first_partition(), broker);
        Route {
            broker,
            core: replica.map_or(0, |replica| replica.core.0.into()),
            epoch: self.epoch(),
        }
    }

    /// Sends new batches to the leader until one is acknowledged. Returns its offset.
    ///
    /// # Errors
    /// If an invariant is violated or the step times out.
    pub fn publish_one(&mut self) -> Result<u64, Violation> {
        let deadline = self.now_us + STEP_TIMEOUT_US;
        while self.now_us < deadline {
            let Some(leader) = self.leader() else {
                self.run_for_ms(50)?;
                continue;
            };
            let handle = self.send_to(leader);
            self.run_until("the publish completes", |world| {
                world.clients.outcomes.contains_key(&handle.request)
            })?;
            if let Some(offset) = self.acknowledged_offset(handle) {
                return Ok(offset);
            }
            self.run_for_ms(50)?;
        }
        Err(step_failed(
            "no publish was acknowledged before the timeout",
        ))
    }

    /// Publishes `count` batches, waiting for each acknowledgement.
    ///
    /// # Errors
    /// If an invariant is violated or a publish times out.
    pub fn publish_batches(&mut self, count: usize) -> CheckResult {
        (0..count).try_for_each(|_| self.publish_one().map(|_| ()))
    }

    /// Partitions the broker from all others.
    pub fn isolate(&mut self, id: BrokerId) {
        for other in self.broker_ids() {
            self.disconnect(id, other);
        }
    }

    /// Blocks messages between two brokers in both directions.
    pub fn disconnect(&mut self, broker: BrokerId, other: BrokerId) {
        self.network.disconnect(broker, other);
        self.network.disconnect(other, broker);
    }

    /// Restores all links to and from the broker.
    pub fn reconnect(&mut self, id: BrokerId) {
        for other in self.broker_ids() {
            self.network.reconnect(id, other);
            self.network.reconnect(other, id);
        }
    }

    /// Stalls all of the broker's disk operations until [`World::resume`].
    pub fn stall(&mut self, id: BrokerId) {
        self.broker_mut(id).is_stalled = true;
    }

    /// Stalls the broker's segment writes until [`World::resume`]. Promises, epoch entries and
    /// reads still complete.
    pub fn stall_batches(&mut self, id: BrokerId) {
        self.broker_mut(id).has_stalled_batches = true;
    }

    /// Kills the broker and disables its automatic restart.
    pub fn stop_broker(&mut self, id: BrokerId) {
        self.broker_mut(id).stays_down = true;
        self.kill(id);
    }

    /// Starts a stopped broker.
    pub fn restart_broker(&mut self, id: BrokerId) {
        self.broker_mut(id).stays_down = false;
        self.schedule(1, SimEvent::Start(id));
    }

    /// Makes this broker the controller and waits until it is active.
    ///
    /// # Errors
    /// If an invariant is violated or the step times out.
    pub fn move_controller(&mut self, id: BrokerId) -> CheckResult {
        self.set_controller(id);
        self.run_until("the controller is active", |world| {
            let incarnation = world.broker(id).incarnation.as_ref();
            incarnation.is_some_and(|incarnation| incarnation.controller.is_active)
        })
    }

    /// Checks a scenario's expectation.
    ///
    /// # Errors
    /// If `condition` is false.
    pub fn expect(&self, condition: bool, description: &'static str) -> CheckResult {
        ensure(condition, "scenario expectations hold", || {
            format!("{description}; {}", self.describe_state())
        })
    }
}
