//! Takes a runner through the phases and events of its scenario, and measures the brokers meanwhile.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use corelog_analysis::scenario::{AppliedEvent, BrokerAction, BrokerEvent, Phase};
use corelog_client::admin::AdminClient;
use corelog_cluster::TemporaryCluster;
use corelog_tools::{Error, StopRequest};
use indicatif::ProgressBar;
use tokio::task::spawn_blocking;

use super::brokers::{Snapshot, Zones};
use super::process_usage::ProcessUsage;
use super::runner::Runner;
use super::slow_disk::SlowDisk;
use super::zone::Outage;

/// The groups have caught up when they are less than this far behind the schedule, in seconds.
const CAUGHT_UP_S: f64 = 0.5;
/// A zone stops this long into its phase, because the last records of the previous one would otherwise meet the outage.
const OUTAGE_DELAY: Duration = Duration::from_secs(1);
const MB_PER_GB: f64 = 1e3;

/// The brokers of a run, and the means to disturb and observe them.
pub struct Brokers<'a> {
    /// The brokers that were started for this run, if any.
    pub local: Option<&'a mut TemporaryCluster>,
    /// The processes of other brokers on this host.
    pub pids: &'a [u32],
    pub admin: AdminClient,
    pub zones: Zones,
    pub outage: &'a mut Outage,
}

/// One pass over the phases.
struct Pass<'a> {
    runner: &'a mut Runner,
    brokers: Brokers<'a>,
    bar: &'a ProgressBar,
    stop: &'a StopRequest,
    started_at: Instant,
    slow_disks: BTreeMap<u32, SlowDisk>,
    usage: ProcessUsage,
}

/// Runs all phases on a runner that is warm, and finishes it.
pub async fn run_phases<'a>(
    runner: &'a mut Runner,
    brokers: Brokers<'a>,
    bar: &'a ProgressBar,
    stop: &'a StopRequest,
) -> Result<(), Error> {
    let admin = brokers.admin.clone();
    // In the background, because a stopped broker makes a snapshot wait for its timeout.
    let request_snapshot = || {
        let admin = admin.clone();
        spawn_blocking(move || Snapshot::take(&admin))
    };
    let mut requests = vec![request_snapshot()];
    let mut pass = Pass {
        runner,
        brokers,
        bar,
        stop,
        started_at: Instant::now(),
        slow_disks: BTreeMap::new(),
        usage: ProcessUsage::default(),
    };
    for phase in pass.runner.result.scenario.phases.clone() {
        if stop.is_requested() {
            break;
        }
        pass.run_phase(&phase).await?;
        requests.push(request_snapshot());
    }
    pass.slow_disks.clear();
    bar.set_message("consuming remaining records");
    pass.runner.finish().await?;
    pass.watch_brokers()?;

    let mut snapshots = Vec::new();
    for request in requests {
        snapshots.push(request.await.unwrap_or_default());
    }
    let phases = pass.runner.result.phases.iter_mut();
    for (phase, bounds) in phases.zip(snapshots.windows(2)) {
        phase.brokers = bounds[1].usage_since(&bounds[0]);
        phase.stopped_zones = snapshots[0].zones_stopped_in(bounds, &pass.brokers.zones);
    }
    Ok(())
}

impl Pass<'_> {
    async fn run_phase(&mut self, phase: &Phase) -> Result<(), Error> {
        self.watch_brokers()?;
        let cpu_before = self.usage.cpu_s();
        self.usage.take_memory_mb_max();
        let records_per_s = phase.publish * self.runner.result.steady_records_per_s;
        let start = Instant::now();
        let end = start + Duration::from_secs_f64(phase.seconds);
        self.runner.begin_phase(phase).await?;
        let mut is_drained = false;
        while Instant::now() < end && !is_drained && !self.stop.is_requested() {
            self.apply_due_events()?;
            if phase.stop_zone && start.elapsed() >= OUTAGE_DELAY {
                self.brokers.outage.begin()?;
            }
            let remaining = end.saturating_duration_since(Instant::now());
            self.runner.tick(remaining).await?;
            self.watch_brokers()?;
            let backlog = self.runner.outstanding() + self.runner.lag();
            is_drained = phase.until_drained && backlog as f64 <= records_per_s * CAUGHT_UP_S;
            self.bar.set_position(self.started_at.elapsed().as_secs());
            self.bar.set_message(format!(
                "{}: {records_per_s:.0} records/s, ack p99 {:.1} ms, backlog {backlog} records",
                phase.name,
                self.runner.ack_latency().p99_us as f64 / 1e3
            ));
        }
        if let Some(result) = self.runner.end_phase() {
            result.is_drained = is_drained;
            result.broker_memory_mb = self.usage.take_memory_mb_max();
            let gb = result.mb_per_s * result.seconds / MB_PER_GB;
            if let Some((before, after)) = cpu_before.zip(self.usage.cpu_s())
                && gb > 0.0
            {
                result.broker_cpu_s_per_gb = Some((after - before) / gb);
            }
        }
        Ok(())
    }

    /// Samples the usage of the brokers. Fails if one has exited unexpectedly, or the command that stops a zone has failed.
    fn watch_brokers(&mut self) -> Result<(), Error> {
        self.brokers.outage.check()?;
        match &mut self.brokers.local {
            Some(cluster) => {
                if !self.brokers.outage.has_begun() {
                    cluster.brokers.check()?;
                }
                self.usage.sample(&cluster.brokers.pids());
            }
            None => self.usage.sample(self.brokers.pids),
        }
        Ok(())
    }

    fn apply_due_events(&mut self) -> Result<(), Error> {
        let at_s = self.started_at.elapsed().as_secs_f64();
        let result = &mut self.runner.result;
        while let Some(cluster) = &mut self.brokers.local
            && let Some(event) = result.scenario.events.get(result.events.len())
            && event.at_s <= at_s
        {
            let BrokerEvent { broker, action, .. } = *event;
            let mut description = format!("broker {broker}: {action}");
            match action {
                BrokerAction::Kill => cluster.brokers.kill(broker)?,
                BrokerAction::Restart => cluster.brokers.restart(broker, &[])?,
                BrokerAction::SlowDisk => {
                    let running = cluster.brokers.broker_infos();
                    let info = running.iter().find(|info| info.id == broker);
                    let slow =
                        SlowDisk::start(info.map_or(0, |info| info.pid), cluster.directory())?;
                    description += &format!(" ({})", slow.describe());
                    self.slow_disks.insert(broker, slow);
                }
                BrokerAction::NormalDisk => drop(self.slow_disks.remove(&broker)),
            }
            result.events.push(AppliedEvent { at_s, description });
        }
        Ok(())
    }
}
