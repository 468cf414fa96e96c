//! Drives the engine's controller on this broker.
//!
//! The controller assigns partition leaders while this broker leads the Raft group. Every broker
//! sends heartbeats to all members, so a newly elected controller knows immediately which brokers
//! are down.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corelog_control::{AppliedIndex, Control, ControlError, Inbound, Subscription};
use corelog_engine::controller::{
    Controller, ControllerEffect, ControllerEvent, ControllerSettings,
};
use corelog_engine::health::Observation;
use corelog_engine::ids::{BrokerId, IncarnationId};
use corelog_engine::metadata::{LeaderExclusion, MetadataRecord};
use corelog_engine::time::Monotonic;
use corelog_net::peer::controller::{self, ControllerMessage, ControllerResponse};
use corelog_runtime::clock;
use corelog_shard::resolved_settings::KnownController;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;

use super::distribution::Distribution;
use super::health_monitor::HealthMonitor;
use super::rebalance::{SizePoller, report_sizes};
use super::shutdown::busy_share_sessions;
use super::{drive_requests, timer};
use crate::mesh::{CoreSenders, ToCore};
use crate::randomness::random_id;

/// Interval between broker heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// How often the voters of the metadata quorum are checked. A new cluster cannot survive the loss
/// of its first broker until they span all zones.
const VOTER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for controller messages other than admin commands.
pub(super) const MESSAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for requests for the drives of a broker.
pub(super) const DRIVES_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for admin commands. Must exceed the controller's own timeout.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(40);

/// How long a controller that should not lead first completes its transfers of partitions, in milliseconds.
const RESIGN_DELAY_MS_MAX: u64 = 5_000;

/// Minimum interval between two attempts to pass on the controller, in milliseconds.
const RESIGN_INTERVAL_MS: u64 = 2_000;

struct ControllerDriver {
    controller: Controller,
    control: Control,
    distribution: Distribution,
    health: HealthMonitor,
    pending_commands: HashMap<u64, oneshot::Sender<Vec<u8>>>,
    next_command_id: u64,
    sizes: SizePoller,
    /// The earliest time to pass on the controller, while this broker is excluded from leadership.
    resign_at: Option<Monotonic>,
}

/// Drives this broker's controller until the control plane stops.
pub(super) async fn run_controller(
    settings: ControllerSettings,
    control: Control,
    local_broker: BrokerId,
    distribution: Distribution,
    mut inbound: mpsc::Receiver<Inbound>,
    health: HealthMonitor,
) {
    let Subscription {
        image, mut records, ..
    } = control.subscribe();
    let mut leader = control.leader();
    let mut driver = ControllerDriver {
        controller: Controller::new(settings, image, clock::now()),
        control,
        distribution,
        health,
        pending_commands: HashMap::new(),
        next_command_id: 0,
        sizes: SizePoller::default(),
        resign_at: None,
    };
    let is_controller = *leader.borrow_and_update() == Some(local_broker);
    driver.step(ControllerEvent::LeadershipChanged(is_controller));
    let mut voter_checks = tokio::time::interval(VOTER_CHECK_INTERVAL);
    voter_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let deadline = driver.controller.next_wake();
        let is_building = driver.sizes.is_building();
        tokio::select! {
            biased;
            applied = records.recv() => match applied {
                Some(applied) => driver.step(ControllerEvent::Metadata(applied.record)),
                None => return,
            },
            changed = leader.changed() => {
                if changed.is_err() {
                    return;
                }
                let is_controller = *leader.borrow_and_update() == Some(local_broker);
                driver.step(ControllerEvent::LeadershipChanged(is_controller));
            }
            received = inbound.recv() => match received {
                Some(received) => driver.on_inbound(received),
                None => return,
            },
            () = sleep_until(deadline) => driver.step(ControllerEvent::Tick),
            sizes = driver.sizes.polled() => {
                driver.sizes.plan(&driver.controller, &sizes);
                driver.step(ControllerEvent::LogSizes(sizes));
            }
            _ = voter_checks.tick() => {
                driver.sizes.poll_if_due(&driver.controller, &driver.control);
                driver.rebalance_voters();
                let placement = driver.controller.placement_report(clock::monotonic());
                driver.health.placement.send_replace(placement);
                driver.resign_if_excluded(local_broker);
                driver.step(ControllerEvent::Vitals(driver.health.vitals.of_cluster()));
                if driver.controller.is_active() {
                    driver.step(ControllerEvent::Load(driver.health.cluster_load()));
                }
            }
            () = tokio::task::yield_now(), if is_building => driver.sizes.build(&driver.controller),
        }
    }
}

async fn sleep_until(deadline: Option<Monotonic>) {
    match deadline {
        Some(deadline) => {
            let wait_us = deadline.0.saturating_sub(clock::monotonic().0);
            timer::sleep(Duration::from_micros(wait_us.max(500))).await;
        }
        None => std::future::pending().await,
    }
}

impl ControllerDriver {
    /// Passes the leadership of the metadata quorum to another voter if this broker should not lead.
    fn resign_if_excluded(&mut self, local_broker: BrokerId) {
        let broker = self.controller.image().broker(local_broker);
        let Some(exclusion) = broker.and_then(|broker| broker.leader_exclusion()) else {
            self.resign_at = None;
            return;
        };
        let now = clock::monotonic();
        let mut due = *self.resign_at.get_or_insert(now);
        // A sick controller would slow the transfers down more than their interruption does.
        if self.controller.is_moving_leaders() && exclusion != LeaderExclusion::Demoted {
            due = due.plus_ms(RESIGN_DELAY_MS_MAX);
        }
        if self.controller.is_active() && due <= now {
            self.resign_at = Some(now.plus_ms(RESIGN_INTERVAL_MS));
            let control = self.control.clone();
            tokio::spawn(async move { control.transfer_leadership().await });
        }
    }

    /// Selects the most fault-tolerant set of voters for the metadata quorum.
    fn rebalance_voters(&self) {
        if self.controller.is_active() {
            let control = self.control.clone();
            let exited = self.controller.exited().collect();
            tokio::spawn(async move { control.rebalance_voters(&exited).await });
        }
    }

    fn step(&mut self, event: ControllerEvent) {
        let mut effects = Vec::new();
        let mut random_id = random_id;
        let now = clock::now();
        self.controller
            .step(event, now, &mut random_id, &mut effects);
        for effect in effects {
            self.perform(effect);
        }
    }

    fn perform(&mut self, effect: ControllerEffect) {
        match effect {
            ControllerEffect::Propose(records) => {
                tokio::spawn(propose(self.control.clone(), records));
            }
            ControllerEffect::SendRequest {
                broker,
                core,
                partition,
                request,
            } => {
                let message = ControllerMessage::Request(core, partition, request);
                tokio::spawn(send_to_broker(self.control.clone(), broker, message));
            }
            ControllerEffect::Respond { id, result } => {
                let reply = self.pending_commands.remove(&id);
                respond(reply, &ControllerResponse::CommandResult(result));
            }
        }
    }

    fn on_inbound(&mut self, received: Inbound) {
        match received {
            Inbound::Disconnected(caller) => {
                let broker = caller.broker;
                let incarnation = caller.incarnation;
                for core in &self.distribution.cores {
                    // A core with a full inbox merely responds to leader lookups without waiting.
                    let _ = core.try_send(ToCore::PeerDisconnected(broker, incarnation));
                }
                self.step(ControllerEvent::ProcessExited {
                    broker,
                    incarnation,
                });
            }
            Inbound::Message {
                from,
                payload,
                response: reply,
            } => {
                let broker = from.broker;
                let incarnation = from.incarnation;
                let message = match controller::decode(&payload) {
                    Ok(message) => message,
                    Err(error) => {
                        return tracing::warn!(%broker, %error, "failed to decode a controller message");
                    }
                };
                self.on_message(message, (broker, incarnation), reply);
            }
        }
    }

    fn on_message(
        &mut self,
        message: ControllerMessage,
        (broker, incarnation): (BrokerId, IncarnationId),
        reply: oneshot::Sender<Vec<u8>>,
    ) {
        let known = match message {
            ControllerMessage::HealthSince(version) => Some(version),
            _ => None,
        };
        if message == ControllerMessage::Health || known.is_some() {
            let is_for_controller = *self.control.leader().borrow() == Some(broker);
            return respond(Some(reply), &self.health.response(is_for_controller, known));
        }
        if message == ControllerMessage::LogSizes {
            let disk = self.health.space.total();
            tokio::spawn(report_sizes(self.distribution.cores.clone(), disk, reply));
            return;
        }
        if message == ControllerMessage::BusyShareSessions {
            let cores = self.distribution.cores.clone();
            tokio::spawn(async move {
                let count = busy_share_sessions(&cores).await;
                respond(Some(reply), &ControllerResponse::BusyShareSessions(count));
            });
            return;
        }
        if let ControllerMessage::AwaitApplied(index) = message {
            let distribution = self.distribution.clone();
            tokio::spawn(async move {
                let applied = distribution.wait_until_applied(AppliedIndex(index));
                // The sender waits no longer.
                let _ = tokio::time::timeout(MESSAGE_TIMEOUT, applied).await;
                respond(Some(reply), &ControllerResponse::Ack);
            });
            return;
        }
        if let ControllerMessage::Drives(request) = message {
            let served = drive_requests::serve(
                self.health.space.describe(),
                self.distribution.cores.clone(),
                request,
            );
            tokio::spawn(
                async move { respond(Some(reply), &ControllerResponse::Drives(served.await)) },
            );
            return;
        }
        if let ControllerMessage::Request(core, partition, request) = message {
            if let Some(core) = self.distribution.cores.get(usize::from(core.get())) {
                // The controller retries if necessary.
                let _ = core.try_send(ToCore::Control(partition, request));
            }
            return respond(Some(reply), &ControllerResponse::Ack);
        }
        if !self.controller.is_active() {
            if matches!(message, ControllerMessage::Heartbeat) {
                self.step(ControllerEvent::Heartbeat {
                    broker,
                    incarnation,
                });
            }
            return respond(Some(reply), &ControllerResponse::NotController);
        }
        let event = match message {
            ControllerMessage::DescribeRebalance => {
                let progress = self.controller.rebalance_progress().unwrap_or_default();
                return respond(
                    Some(reply),
                    &ControllerResponse::RebalanceProgress(progress),
                );
            }
            ControllerMessage::PlanRebalance => return self.sizes.request_plan(reply),
            ControllerMessage::AdminCommand(command) => {
                let id = self.next_command_id;
                self.next_command_id += 1;
                self.pending_commands.insert(id, reply);
                return self.step(ControllerEvent::Command { id, command });
            }
            ControllerMessage::Report(partition, log_id, report) => ControllerEvent::Replica {
                partition,
                log_id,
                report,
            },
            _ => ControllerEvent::Heartbeat {
                broker,
                incarnation,
            },
        };
        respond(Some(reply), &ControllerResponse::Ack);
        self.step(event);
    }
}

pub(super) fn respond(reply: Option<oneshot::Sender<Vec<u8>>>, response: &ControllerResponse) {
    // The caller may have timed out.
    if let Some(reply) = reply {
        let _ = reply.send(controller::encode_response(response));
    }
}

async fn propose(control: Control, records: Vec<MetadataRecord>) {
    if let Err(error) = control.propose(records).await {
        // The proposer reevaluates the metadata and proposes again.
        tracing::debug!(%error, "failed to commit a proposal");
    }
}

/// Sends a message to a broker without retrying. Returns `None` if no valid response arrives.
pub(crate) async fn send_to_broker(
    control: Control,
    to: BrokerId,
    message: ControllerMessage,
) -> Option<ControllerResponse> {
    let timeout = match message {
        ControllerMessage::AdminCommand(_) | ControllerMessage::PlanRebalance => ADMIN_TIMEOUT,
        ControllerMessage::Drives(_) => DRIVES_TIMEOUT,
        _ => MESSAGE_TIMEOUT,
    };
    let bytes = controller::encode(&message);
    let response = control.call(to, bytes, timeout).await;
    let response = response.inspect_err(|error: &ControlError| {
        tracing::debug!(broker = %to, %error, "no response to a controller message");
    });
    controller::decode_response(&response.ok()?).ok()
}

/// Sends a message to the controller. Tries the last known controller first and then the other
/// voters, in case it has changed. The message is not resent once it may have been received.
pub(crate) async fn send_to_controller(
    control: Control,
    message: ControllerMessage,
) -> Option<ControllerResponse> {
    let leader = *control.leader().borrow();
    let members = control.members().into_iter();
    let voters = members.filter_map(|(broker, _, is_voter)| is_voter.then_some(broker));
    let others = voters.filter(|broker| Some(*broker) != leader);
    for broker in leader.into_iter().chain(others) {
        match send_to_broker(control.clone(), broker, message.clone()).await {
            Some(ControllerResponse::NotController) => {}
            response => return response,
        }
    }
    None
}

/// Sends periodic heartbeats and notifies the cores and `acknowledged_by` when the controller acknowledges one.
pub(crate) async fn run_heartbeats(
    control: Control,
    cores: CoreSenders,
    controller_id: Arc<KnownController>,
    health: HealthMonitor,
    acknowledged_by: watch::Sender<Option<BrokerId>>,
) {
    let mut leader: watch::Receiver<Option<BrokerId>> = control.leader();
    loop {
        let current = *leader.borrow_and_update();
        controller_id.set(current);
        // Non-voters are included because they detect the exit of this process by the end of this connection.
        for (broker, ..) in control.members() {
            tokio::spawn(send_heartbeat(
                control.clone(),
                broker,
                cores.clone(),
                health.clone(),
                acknowledged_by.clone(),
            ));
        }
        tokio::select! {
            changed = leader.changed() => if changed.is_err() {
                return;
            },
            () = timer::sleep(HEARTBEAT_INTERVAL) => {}
        }
    }
}

async fn send_heartbeat(
    control: Control,
    broker: BrokerId,
    cores: CoreSenders,
    health: HealthMonitor,
    acknowledged_by: watch::Sender<Option<BrokerId>>,
) {
    let Some(response) = send_to_broker(control, broker, ControllerMessage::Heartbeat).await else {
        return;
    };
    let is_controller = response == ControllerResponse::Ack;
    health
        .observe(broker, Observation::Heartbeat { is_controller })
        .await;
    if is_controller {
        acknowledged_by.send_replace(Some(broker));
        for core in &cores {
            let _ = core.try_send(ToCore::HeartbeatAcked);
        }
    }
}
