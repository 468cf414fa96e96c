//! Polls the local cores and the other brokers, and publishes the resulting [`ClusterView`] to the cores.
//! The same polls carry quota usage and demand.

use std::sync::Arc;
use std::time::Duration;

use corelog_control::Control;
use corelog_engine::health::{
    BrokerHealth, CONTACT_TIMEOUT_MS, ClusterView, HealthTracker, Observation,
};
use corelog_engine::ids::{BrokerId, CoreIndex};
use corelog_engine::metadata::BROKERS_MAX;
use corelog_net::http::cluster_health::quorum_problem;
use corelog_net::peer::controller::{ControllerMessage, ControllerResponse};
use corelog_runtime::channel::reply;
use corelog_runtime::clock;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::controller::send_to_broker;
use super::quotas::QuotaDriver;
use crate::mesh::{CoreSenders, ToCore};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A handle to the monitor's tasks.
#[derive(Clone)]
pub(crate) struct HealthMonitor {
    observations: mpsc::Sender<(BrokerId, Observation)>,
    local: watch::Receiver<BrokerHealth>,
    pub(super) quotas: QuotaDriver,
}

impl HealthMonitor {
    /// Starts the monitor of `broker` on the current runtime.
    pub(crate) fn spawn(control: Control, broker: BrokerId, cores: CoreSenders) -> Self {
        let (observations, received) = mpsc::channel(BROKERS_MAX);
        let (collected, local) = watch::channel(BrokerHealth::default());
        let monitor = Self {
            observations,
            local,
            quotas: QuotaDriver::new(cores.len()),
        };
        tokio::spawn(
            monitor
                .clone()
                .poll_cores(control.clone(), broker, cores.clone(), collected),
        );
        tokio::spawn(monitor.clone().run(control, broker, cores, received));
        monitor
    }

    /// The response to a peer's poll.
    pub(crate) fn response(&self) -> ControllerResponse {
        let report = self.quotas.state().report(clock::monotonic());
        ControllerResponse::Health(self.local.borrow().clone(), Some(report))
    }

    /// Records a broker's response.
    pub(crate) async fn observe(&self, from: BrokerId, observation: Observation) {
        // Fails only during shutdown.
        let _ = self.observations.send((from, observation)).await;
    }

    async fn poll_cores(
        self,
        control: Control,
        broker: BrokerId,
        cores: CoreSenders,
        collected: watch::Sender<BrokerHealth>,
    ) {
        let limit = Duration::from_millis(CONTACT_TIMEOUT_MS);
        loop {
            let mut health = BrokerHealth::default();
            for (index, core) in (0..).map(CoreIndex).zip(&cores) {
                let request = async {
                    let (sender, response) = reply();
                    core.send(ToCore::Health(sender)).await.ok()?;
                    response.await.ok()
                };
                match timeout(limit, request).await {
                    Ok(Some((report, usage))) => {
                        self.quotas.state().on_core_usage(index, &usage);
                        health.disk_level = health.disk_level.max(report.disk_level);
                        health.degraded.extend(report.degraded);
                    }
                    Ok(None) | Err(_) => health.has_stalled_core = true,
                }
            }
            self.quotas.tick(&control, broker, &cores);
            collected.send_replace(health.clone());
            self.observe(broker, Observation::Health(health)).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll_peer(self, control: Control, peer: BrokerId) {
        if let Some(ControllerResponse::Health(health, report)) =
            send_to_broker(control, peer, ControllerMessage::Health).await
        {
            self.quotas
                .state()
                .on_report(peer, report.unwrap_or_default(), clock::monotonic());
            self.observe(peer, Observation::Health(health)).await;
        }
    }

    async fn run(
        self,
        control: Control,
        broker: BrokerId,
        cores: CoreSenders,
        mut received: mpsc::Receiver<(BrokerId, Observation)>,
    ) {
        let mut tracker = HealthTracker::new(broker);
        let mut published = Arc::new(ClusterView::default());
        let mut polls = interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_poll_due = true;
        polls.reset();
        loop {
            let now = clock::monotonic();
            if is_poll_due {
                let members = control.members();
                tracker.set_members(members.iter().map(|(id, _, votes)| (*id, *votes)), now);
                // A standalone broker sends no heartbeats.
                if *control.leader().borrow() == Some(broker) {
                    tracker.observe(
                        broker,
                        Observation::Heartbeat {
                            is_controller: true,
                        },
                        now,
                    );
                }
                for (peer, ..) in members.into_iter().filter(|(id, ..)| *id != broker) {
                    tokio::spawn(self.clone().poll_peer(control.clone(), peer));
                }
            }
            let view = tracker.view(now);
            if view != *published {
                log_changes(&published, &view, &control);
                published = Arc::new(view);
            }
            for core in &cores {
                // A core with a full inbox receives the view after the next poll.
                let _ = core.try_send(ToCore::ClusterView(Arc::clone(&published)));
            }
            is_poll_due = loop {
                tokio::select! {
                    biased;
                    Some((from, observation)) = received.recv() => {
                        if tracker.observe(from, observation, clock::monotonic()) {
                            break false;
                        }
                    }
                    _ = polls.tick() => break true,
                }
            };
        }
    }
}

fn log_changes(old: &ClusterView, new: &ClusterView, control: &Control) {
    for (broker, address, _) in control.members() {
        match (
            old.unreachable.contains(&broker),
            new.unreachable.contains(&broker),
        ) {
            (false, true) => tracing::warn!(address, "broker {broker} is unreachable"),
            (true, false) => tracing::info!(address, "broker {broker} is reachable again"),
            _ => {}
        }
    }
    if new.controller != old.controller {
        if let Some(controller) = new.controller {
            tracing::info!("broker {controller} elected controller");
        } else if let Some(problem) = quorum_problem(new) {
            tracing::error!("{problem}");
        }
    }
}
