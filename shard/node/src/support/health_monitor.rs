//! Polls the local cores and the other brokers, and publishes the resulting [`ClusterView`] to the cores.
//! The same polls carry quota usage and demand, the write load, and the clocks that yield the cluster time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corelog_control::Control;
use corelog_engine::cluster_clock::ClusterClock;
use corelog_engine::health::{
    BrokerHealth, CONTACT_TIMEOUT_MS, CORRUPT_PARTITIONS_MAX, ClusterView, ElectionWatch,
    HAZARDS_MAX, HealthTracker, Observation, PlacementReport,
};
use corelog_engine::ids::{BrokerId, CoreIndex};
use corelog_engine::load::{
    BrokerLoad, ClusterDisks, ClusterLoad, DiskSpace, LEADERS_REPORTED_MAX,
};
use corelog_engine::metadata::BROKERS_MAX;
use corelog_engine::time::{ClusterTime, Monotonic};
use corelog_engine::vitals::LossyLinks;
use corelog_net::http::cluster_health::clock_problem;
use corelog_net::http::redundancy::quorum_problem;
use corelog_net::peer::controller::{ControllerMessage, ControllerResponse};
use corelog_runtime::channel::reply;
use corelog_runtime::clock;
use futures_util::future::join_all;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::controller::send_to_broker;
use super::drives::Drives;
use super::preflight::Findings;
use super::quotas::QuotaDriver;
use super::space_monitor::SpaceMonitor;
use super::timer;
use super::vitals::VitalsMonitor;
use crate::event_loop::PROGRESS_INTERVAL;
use crate::mesh::{CoreSenders, ToCore};
use crate::randomness::random_id;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A handle to the monitor's tasks.
#[derive(Clone)]
pub(crate) struct HealthMonitor {
    observations: mpsc::Sender<(BrokerId, Observation)>,
    local: watch::Receiver<BrokerHealth>,
    broker: BrokerId,
    /// The recent load reports, with the times of their arrival.
    loads: watch::Sender<BTreeMap<BrokerId, (Monotonic, BrokerLoad)>>,
    clock: watch::Sender<ClusterClock>,
    pub(super) space: SpaceMonitor,
    pub(super) findings: watch::Sender<Findings>,
    pub(super) placement: watch::Sender<PlacementReport>,
    pub(super) quotas: QuotaDriver,
    pub(super) vitals: VitalsMonitor,
}

impl HealthMonitor {
    /// Starts the monitor of `broker` on the current runtime.
    pub(super) fn spawn(
        control: Control,
        broker: BrokerId,
        cores: CoreSenders,
        uniform_settings: BTreeMap<String, String>,
        drives: Drives,
    ) -> Self {
        let (observations, received) = mpsc::channel(BROKERS_MAX);
        let (collected, local) = watch::channel(BrokerHealth::default());
        let monitor = Self {
            observations,
            local,
            broker,
            loads: watch::Sender::new(BTreeMap::new()),
            clock: watch::Sender::new(ClusterClock::new(
                broker,
                clock::system(),
                drives.last_used(),
            )),
            space: SpaceMonitor::new(drives),
            findings: watch::Sender::new(Findings::default()),
            placement: watch::Sender::default(),
            quotas: QuotaDriver::new(cores.len()),
            vitals: VitalsMonitor::default(),
        };
        tokio::spawn(monitor.clone().poll_cores(
            control.clone(),
            broker,
            cores.clone(),
            collected,
            uniform_settings,
        ));
        tokio::spawn(monitor.clone().run(control, broker, cores, received));
        monitor
    }

    /// The response to a peer's poll. Only the controller needs the load of each partition.
    pub(crate) fn response(
        &self,
        is_for_controller: bool,
        known: Option<u64>,
    ) -> ControllerResponse {
        let report = self.quotas.state().report(clock::monotonic());
        let loads = self.loads.borrow();
        let mut load = loads.get(&self.broker).map(|(_, load)| load.clone());
        if !is_for_controller && let Some(load) = load.as_mut() {
            load.leaders.clear();
            load.followers.clear();
        }
        let mut health = self.local.borrow().since(known);
        // A core that does not respond delays the local poll.
        health.vitals = health.vitals.and(self.vitals.of_broker(self.broker));
        self.change_clock(|_| {});
        let clocks = self.clock.borrow().report(clock::monotonic());
        ControllerResponse::Health(health, report, load, clocks)
    }

    /// Waits until this broker knows the cluster time.
    pub(super) async fn cluster_time(&self) -> ClusterTime {
        let mut changes = self.clock.subscribe();
        let mut log_at = timer::after(PROGRESS_INTERVAL);
        loop {
            if let Some(time) = changes.borrow_and_update().time() {
                return time;
            }
            if log_at <= clock::monotonic() {
                log_at = timer::after(PROGRESS_INTERVAL);
                tracing::warn!(
                    ahead_ms = ?self.clock.borrow().differences_ms(),
                    "waiting for a majority of the brokers to agree on the time; start the missing brokers or correct the clocks"
                );
            }
            // The sender is a field of `self`, so this cannot fail.
            let _ = changes.changed().await;
        }
    }

    fn update_clock(&self, control: &Control) {
        let members = control.members();
        let voters = members
            .iter()
            .filter_map(|(id, _, is_voter)| is_voter.then_some(*id))
            .collect();
        self.change_clock(|estimate| estimate.update(clock::system(), &voters, members.len()));
    }

    /// Tells the estimate of a sleep of the machine, and then applies `change`.
    fn change_clock(&self, change: impl FnOnce(&mut ClusterClock)) {
        self.clock.send_modify(|estimate| {
            estimate.observe_sleep(clock::slept_ms(), clock::monotonic());
            change(estimate);
        });
    }

    /// The load of the brokers that have reported recently.
    pub(crate) fn cluster_load(&self) -> ClusterLoad {
        let loads = self.loads.borrow();
        let reports = loads.iter().map(|(id, (_, load))| (*id, load.clone()));
        reports.collect()
    }

    /// The disk space of the brokers that have reported recently.
    pub(super) fn cluster_disks(&self) -> ClusterDisks {
        let loads = self.loads.borrow();
        let reported = loads
            .iter()
            .filter_map(|(id, (_, load))| Some((*id, load.disk?)));
        let local = self.local_disk().map(|disk| (self.broker, disk));
        reported.chain(local).collect()
    }

    fn local_disk(&self) -> Option<DiskSpace> {
        Some(self.space.total()).filter(|disk| disk.capacity_bytes > 0)
    }

    fn copy_yields(&self) -> BTreeMap<BrokerId, u8> {
        let loads = self.loads.borrow();
        loads
            .iter()
            .filter_map(|(id, (_, load))| Some((*id, load.copy_yield_percent?)))
            .collect()
    }

    /// Also expires old reports. The local poll calls this even if no peer responds.
    fn record_load(&self, from: BrokerId, load: Option<BrokerLoad>) {
        let now = clock::monotonic();
        self.loads.send_modify(|loads| {
            loads.retain(|_, (at, _)| now.ms_since(*at) < CONTACT_TIMEOUT_MS);
            if let Some(load) = load
                .filter(|load| load.leaders.len().max(load.followers.len()) <= LEADERS_REPORTED_MAX)
            {
                loads.insert(from, (now, load));
            }
        });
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
        uniform_settings: BTreeMap<String, String>,
    ) {
        let limit = Duration::from_millis(CONTACT_TIMEOUT_MS);
        loop {
            let mut health = BrokerHealth::default();
            let mut load = BrokerLoad::default();
            let requests = cores.iter().map(|core| {
                timeout(limit, async {
                    let (sender, response) = reply();
                    core.send(ToCore::Health(sender)).await.ok()?;
                    response.await.ok()
                })
            });
            let mut drive_uses = Vec::new();
            for (index, response) in (0..).map(CoreIndex).zip(join_all(requests).await) {
                match response {
                    Ok(Some((report, usage, core_load, drive_use))) => {
                        drive_uses.push(drive_use);
                        load.append(core_load);
                        self.quotas.state().on_core_usage(index, &usage);
                        health.disk_level = health.disk_level.max(report.disk_level);
                        health.degraded.extend(report.degraded);
                        health.corrupt.extend(report.corrupt);
                        health.alerts.extend(report.alerts);
                        health.followers_behind.extend(report.followers_behind);
                    }
                    Ok(None) | Err(_) => health.has_stalled_core = true,
                }
            }
            health.corrupt.truncate(CORRUPT_PARTITIONS_MAX);
            self.space.record_use(&drive_uses, &self.quotas);
            self.quotas.tick(&control, broker, &cores);
            health.drives = self.space.describe();
            health.clock = self.clock.borrow().status();
            health.placement.clone_from(&self.placement.borrow());
            load.disk = self.local_disk();
            self.record_load(broker, (!health.has_stalled_core).then_some(load));
            control.read(|image| {
                health.assign_version(&collected.borrow(), u128::from_le_bytes(random_id()) as u64);
                let demoted: BTreeMap<_, _> = image.demotions().collect();
                health.demoted = (!demoted.is_empty()).then_some(demoted);
                health.vitals = self.vitals.of_broker(broker);
                health.uniform_settings.clone_from(&uniform_settings);
            });
            health.hazards = self
                .findings
                .borrow()
                .describe()
                .take(HAZARDS_MAX)
                .collect();
            collected.send_replace(health.clone());
            self.observe(broker, Observation::Health(health)).await;
            timer::sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll_peer(self, control: Control, peer: BrokerId, known: Option<u64>) {
        let request = known.map_or(ControllerMessage::Health, ControllerMessage::HealthSince);
        let sent_at = clock::monotonic();
        if let Some(ControllerResponse::Health(health, report, load, clocks)) =
            send_to_broker(control.clone(), peer, request).await
        {
            self.change_clock(|estimate| {
                estimate.observe(peer, clocks, sent_at, clock::monotonic())
            });
            // The cores of a starting broker wait for the time.
            if self.clock.borrow().time().is_none() {
                self.update_clock(&control);
            }
            self.record_load(peer, load);
            if let Some(vitals) = &health.vitals
                && vitals.loss_permille.len() <= BROKERS_MAX
            {
                self.vitals.record_broker(peer, vitals.clone());
            }
            self.quotas
                .state()
                .on_report(peer, report, clock::monotonic());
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
        let mut next_poll = clock::monotonic();
        let mut is_poll_due = true;
        let mut is_changing_members = false;
        let mut links = LossyLinks::default();
        let mut elections = ElectionWatch::default();
        loop {
            let now = clock::monotonic();
            if is_poll_due {
                next_poll = timer::after(POLL_INTERVAL);
                links.observe(&self.vitals.of_cluster());
                self.update_clock(&control);
                if let Some(time) = self.clock.borrow().time() {
                    for core in &cores {
                        // A core with a full inbox continues from the previous estimate.
                        let _ = core.try_send(ToCore::ClusterTime(time));
                    }
                }
                let members = control.members();
                is_changing_members = control.is_changing_members();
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
                    tokio::spawn(self.clone().poll_peer(
                        control.clone(),
                        peer,
                        tracker.known_version(peer),
                    ));
                }
            }
            let mut view = tracker.view(now);
            view.is_changing_members = is_changing_members;
            view.copy_yields = self.copy_yields();
            view.lossy_links.clone_from(&links);
            view.overdue_elections = control.read(|image| elections.overdue(image, now));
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
                    () = timer::sleep_until(next_poll) => break true,
                }
            };
        }
    }
}

fn log_changes(old: &ClusterView, new: &ClusterView, control: &Control) {
    for (broker, address, _) in control.members() {
        match (old.sickness(broker), new.sickness(broker)) {
            (old, Some(problem)) if old.as_ref() != Some(&problem) => tracing::warn!("{problem}"),
            (Some(_), None) if new.controller.is_some() => {
                tracing::info!("broker {broker} is no longer reported as sick")
            }
            _ => {}
        }
        let clock = |view: &ClusterView| view.clocks.get(&broker).and_then(clock_problem);
        if let (None, Some(problem)) = (clock(old), clock(new)) {
            tracing::warn!("broker {broker} {problem}");
        }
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
