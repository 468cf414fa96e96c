//! Executes the phases of a scenario, injects broker failures and collects the results.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corelog_analysis::scenario::{
    AppliedEvent, BrokerAction, GroupPhaseResult, LatencySummary, Phase, PhaseResult, Scenario,
};
use corelog_client::tokio::Client;
use corelog_client::transport::ClientSettings;
use corelog_cluster::TemporaryCluster;
use corelog_tools::{Error, StopRequest};
use indicatif::ProgressBar;
use tokio::task::{JoinHandle, LocalSet};

use super::load::SharedLoad;
use super::process_usage::ProcessUsage;
use super::slow_disk::SlowDisk;
use super::{consumer, producer};
use crate::connect;

/// How often events, consumer lag and signals are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the maximum rate is measured. The first third is a warm-up.
const MAX_RATE_PROBE_DURATION: Duration = Duration::from_secs(12);
/// The steady rate as a fraction of the maximum rate. A threefold peak still leaves 25% headroom.
const STEADY_RATE_FRACTION: f64 = 0.25;
/// How long to wait for consumers that make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const MB: f64 = 1e6;
const GB: f64 = 1e9;

/// The topic under load, which must exist, and how to reach it.
#[derive(Clone, Copy, Debug)]
pub struct LoadTarget<'a> {
    /// Comma-separated `HOST:PORT` addresses of brokers.
    pub bootstrap: &'a str,
    /// TLS and credentials for all connections.
    pub client: &'a ClientSettings,
    /// The topic. Each group is named after it, as in `TOPIC-GROUP`.
    pub topic: &'a str,
}

/// Runs the producers and consumers of a scenario, and drives them through its phases.
pub struct Runner<'a> {
    scenario: &'a Scenario,
    load: SharedLoad,
    pub(super) client: Client,
    topic: &'a str,
    /// Expired records that were still stored at the last check.
    pub(super) retention_overdue: u64,
    // Dropped before the brokers, whose directory and processes it uses.
    slow_disks: BTreeMap<u32, SlowDisk>,
    supervision: Supervision,
    producers: Vec<JoinHandle<Result<(), Error>>>,
    consumers: Vec<JoinHandle<()>>,
    broker_usage: ProcessUsage,
    pub(super) events: Vec<AppliedEvent>,
}

/// What a run watches and updates besides its load.
pub(super) struct Supervision {
    /// The brokers started for this run, if any.
    pub cluster: Option<TemporaryCluster>,
    /// The process IDs of the brokers under load.
    pub broker_pids: Vec<u32>,
    pub stop: StopRequest,
    pub bar: ProgressBar,
}

/// The measurements of all phases.
pub(super) struct RunOutcome {
    pub steady_records_per_s: f64,
    pub phases: Vec<PhaseResult>,
}

/// Values captured at the end of a phase. Latencies are excluded, because they may still arrive
/// later.
struct PhaseSummary {
    name: String,
    seconds: f64,
    scheduled_records_per_s: f64,
    backlogs: Vec<u64>,
    broker_cpu_s: Option<f64>,
    broker_memory_mb: Option<f64>,
    generator_cpu_s: f64,
}

impl<'a> Runner<'a> {
    /// Connects the producers and consumers of `scenario`, which run on `local` and report to `load`.
    /// They stay idle until [`Runner::warm_up`]. `client` queries the offsets of the topic.
    ///
    /// # Errors
    /// If a producer cannot connect.
    pub async fn start(
        scenario: &'a Scenario,
        target: LoadTarget<'a>,
        client: Client,
        load: &SharedLoad,
        local: &LocalSet,
    ) -> Result<Self, Error> {
        let LoadTarget {
            bootstrap, topic, ..
        } = target;
        let mut producers = Vec::new();
        let settings = producer::producer_settings(scenario);
        for index in 0..scenario.load.producers as usize {
            let client = connect(bootstrap, target.client).await?;
            let task =
                producer::publish(client, settings, index, topic.to_owned(), Rc::clone(load));
            producers.push(local.spawn_local(task));
        }
        let mut consumers = Vec::new();
        for (index, group) in scenario.groups.iter().enumerate() {
            for _ in 0..group.consumers {
                consumers.push(local.spawn_local(consumer::consume(
                    bootstrap.to_owned(),
                    target.client.clone(),
                    index,
                    format!("{topic}-{}", group.name),
                    topic.to_owned(),
                    Rc::clone(load),
                )));
            }
        }
        Ok(Self {
            scenario,
            load: Rc::clone(load),
            client,
            topic,
            retention_overdue: 0,
            slow_disks: BTreeMap::new(),
            supervision: Supervision {
                cluster: None,
                broker_pids: Vec::new(),
                stop: StopRequest::default(),
                bar: ProgressBar::hidden(),
            },
            producers,
            consumers,
            broker_usage: ProcessUsage::default(),
            events: Vec::new(),
        })
    }

    /// Runs all phases under `supervision`. Measures the steady rate first if none is given.
    pub(super) async fn run(
        &mut self,
        steady_records_per_s: Option<f64>,
        supervision: Supervision,
    ) -> Result<RunOutcome, Error> {
        self.supervision = supervision;
        let steady = self.warm_up(steady_records_per_s).await?;
        let first = self.load.borrow().phases.len();
        let started_at = Instant::now();
        let mut summaries = Vec::new();
        for phase in &self.scenario.phases {
            if self.supervision.stop.is_requested() {
                break;
            }
            summaries.push(self.run_phase(phase, steady, started_at).await?);
        }
        self.slow_disks.clear();
        self.supervision
            .bar
            .set_message("consuming remaining records");
        self.drain().await?;
        let phases = self.results(first, summaries);
        self.wait_for_consumers().await;
        Ok(RunOutcome {
            steady_records_per_s: steady,
            phases,
        })
    }

    /// Warms up the producers and consumers, and measures the steady rate if none is given.
    ///
    /// # Errors
    /// If a producer fails, or no record is acknowledged.
    pub async fn warm_up(&mut self, steady: Option<f64>) -> Result<f64, Error> {
        let producers = self.scenario.load.producers;
        self.load.borrow_mut().begin_phase(steady, producers);
        let started_at = Instant::now();
        let steady = match steady {
            Some(steady) => {
                self.supervision
                    .bar
                    .set_message("waiting for consumers to join");
                while !self.all_consumers_active() && started_at.elapsed() < STALL_TIMEOUT {
                    self.tick().await?;
                }
                steady
            }
            None => {
                self.supervision
                    .bar
                    .set_message("measuring the maximum rate");
                let load = Rc::clone(&self.load);
                let acknowledged = || load.borrow().delivery.acknowledged();
                let mut before = 0;
                let mut since = started_at;
                while started_at.elapsed() < MAX_RATE_PROBE_DURATION
                    && !self.supervision.stop.is_requested()
                {
                    if started_at.elapsed() < MAX_RATE_PROBE_DURATION / 3 {
                        before = acknowledged();
                        since = Instant::now();
                    }
                    self.tick().await?;
                }
                let records = self.load.borrow().delivery.acknowledged() - before;
                records as f64 / since.elapsed().as_secs_f64() * STEADY_RATE_FRACTION
            }
        };
        if self.supervision.stop.is_requested() {
            return Err(Error::new("interrupted before the first phase"));
        }
        if self.load.borrow().delivery.acknowledged() == 0 {
            let load = self.load.borrow();
            let errors = load.phases.iter().flat_map(|phase| phase.errors.keys());
            let first = errors.into_iter().next().cloned();
            return Err(Error::new(format!(
                "no records were acknowledged: {}",
                first.unwrap_or_else(|| "no broker responded".to_owned())
            )));
        }
        self.load.borrow_mut().begin_phase(Some(0.0), producers);
        // Drain the producers, so that warm-up records do not add load to the first phase.
        let started_at = Instant::now();
        while self.load.borrow().pending_records() > 0
            && started_at.elapsed() < STALL_TIMEOUT
            && !self.supervision.stop.is_requested()
        {
            self.tick().await?;
        }
        self.wait_until_consumed().await?;
        Ok(steady)
    }

    async fn run_phase(
        &mut self,
        phase: &Phase,
        steady: f64,
        started_at: Instant,
    ) -> Result<PhaseSummary, Error> {
        let producers = phase.producers.unwrap_or(self.scenario.load.producers);
        let scheduled_records_per_s = phase.publish * steady;
        {
            let mut load = self.load.borrow_mut();
            load.begin_phase(Some(scheduled_records_per_s), producers);
            for (index, group) in self.scenario.groups.iter().enumerate() {
                let rate = phase.read.get(&group.name);
                load.set_rate_limit(index, rate.map(|rate| rate * steady));
            }
        }
        let generator_pid = [std::process::id()];
        let mut generator_usage = ProcessUsage::default();
        generator_usage.sample(&generator_pid);
        let generator_cpu_before = generator_usage.cpu_s().unwrap_or(0.0);
        let cpu_before = self.broker_usage.cpu_s();
        self.broker_usage.take_memory_mb_max();
        let phase_started_at = Instant::now();
        let duration = Duration::from_secs_f64(phase.seconds);
        let phase_offset_s = (phase_started_at - started_at).as_secs();
        while phase_started_at.elapsed() < duration && !self.supervision.stop.is_requested() {
            self.apply_due_events(started_at)?;
            self.tick().await?;
            let (backlog, ack_latency) = {
                let mut load = self.load.borrow_mut();
                (load.sample_backlogs(), load.current_ack_latency())
            };
            // Up to one second's worth of records counts as in transit, not as lag.
            if phase.until_drained && backlog as f64 <= scheduled_records_per_s {
                break;
            }
            self.supervision
                .bar
                .set_position(phase_offset_s + phase_started_at.elapsed().as_secs());
            self.supervision.bar.set_message(format!(
                "{}: {scheduled_records_per_s:.0} records/s, ack p99 {:.1} ms, lag {backlog} records",
                phase.name,
                ack_latency.p99_us as f64 / 1e3
            ));
        }
        generator_usage.sample(&generator_pid);
        let load = self.load.borrow();
        let groups = 0..self.scenario.groups.len();
        Ok(PhaseSummary {
            name: phase.name.clone(),
            seconds: phase_started_at.elapsed().as_secs_f64(),
            scheduled_records_per_s,
            backlogs: groups.map(|group| load.delivery.backlog(group)).collect(),
            broker_cpu_s: self
                .broker_usage
                .cpu_s()
                .zip(cpu_before)
                .map(|(now, before)| now - before),
            broker_memory_mb: self.broker_usage.take_memory_mb_max(),
            generator_cpu_s: generator_usage.cpu_s().unwrap_or(0.0) - generator_cpu_before,
        })
    }

    /// Sleeps for one poll interval and samples broker usage. Fails if a producer has failed or a
    /// broker has exited unexpectedly.
    async fn tick(&mut self) -> Result<(), Error> {
        let _ = tokio::time::timeout(POLL_INTERVAL, self.supervision.stop.until_requested()).await;
        if let Some(cluster) = &mut self.supervision.cluster {
            cluster.brokers.check()?;
            self.supervision.broker_pids = cluster.brokers.pids();
        }
        self.broker_usage.sample(&self.supervision.broker_pids);
        while let Some(finished) = self.producers.iter().position(JoinHandle::is_finished) {
            let finished = self.producers.swap_remove(finished).await;
            finished.map_err(|error| Error::new(error.to_string()))??;
        }
        Ok(())
    }

    /// Applies the broker events that are due.
    fn apply_due_events(&mut self, started_at: Instant) -> Result<(), Error> {
        let at_s = started_at.elapsed().as_secs_f64();
        while let Some(event) = self.scenario.events.get(self.events.len())
            && event.at_s <= at_s
        {
            let Some(cluster) = &mut self.supervision.cluster else {
                return Ok(());
            };
            let id = event.broker;
            let mut description = format!("broker {id}: {}", event.action);
            match event.action {
                BrokerAction::Kill => cluster.brokers.kill(id)?,
                BrokerAction::Restart => cluster.brokers.restart(id, &[])?,
                BrokerAction::SlowDisk => {
                    let running = cluster.brokers.broker_infos();
                    let broker = running.iter().find(|broker| broker.id == id);
                    let pid = broker.map_or(0, |broker| broker.pid);
                    let slow = SlowDisk::start(pid, cluster.directory())?;
                    description += &format!(" ({})", slow.describe());
                    self.slow_disks.insert(id, slow);
                }
                BrokerAction::NormalDisk => drop(self.slow_disks.remove(&id)),
            }
            self.events.push(AppliedEvent { at_s, description });
        }
        Ok(())
    }

    /// Whether every consumer that can be assigned a partition has received records. Each join
    /// causes a rebalance, during which the group consumes nothing.
    fn all_consumers_active(&self) -> bool {
        let partitions = self.scenario.topic.partitions;
        let groups = self.scenario.groups.iter();
        let consumers: u32 = groups.map(|group| group.consumers.min(partitions)).sum();
        self.supervision.stop.is_requested() || self.load.borrow().active_consumers >= consumers
    }

    /// Waits until every group has read all retained records and the brokers have deleted the expired ones, or until
    /// progress stops.
    async fn wait_until_consumed(&mut self) -> Result<(), Error> {
        let mut remaining_min = u64::MAX;
        let mut since = Instant::now();
        let load_ended_s = self.load.borrow().elapsed_s(since);
        while !self.supervision.stop.is_requested() && since.elapsed() < STALL_TIMEOUT {
            self.check_retention(load_ended_s).await;
            let groups = 0..self.scenario.groups.len();
            let unread: u64 = groups
                .map(|group| self.load.borrow().group_result(group).unread)
                .sum();
            match unread + self.retention_overdue {
                0 => break,
                remaining if remaining < remaining_min => {
                    (remaining_min, since) = (remaining, Instant::now())
                }
                _ => {}
            }
            self.tick().await?;
        }
        Ok(())
    }

    /// Fetches the log start offsets and counts the stored records that had expired by `at_s`.
    async fn check_retention(&mut self, at_s: f64) {
        if self.load.borrow().retention.is_none() {
            return;
        }
        let offsets = self.client.partition_offsets(self.topic).await;
        let mut load = self.load.borrow_mut();
        let now_s = load.elapsed_s(Instant::now());
        if let Some(retention) = &mut load.retention {
            // After a failed request the records still count as stored, and the caller retries.
            for offsets_entry in offsets.into_iter().flatten() {
                retention.observe(
                    offsets_entry.partition as usize,
                    offsets_entry.earliest,
                    now_s,
                );
            }
            self.retention_overdue = retention.overdue(at_s);
        }
    }

    /// Waits for the producers to complete all due records and for the groups to consume them.
    ///
    /// # Errors
    /// If a producer fails.
    pub async fn drain(&mut self) -> Result<(), Error> {
        let producers = self.scenario.load.producers;
        {
            let mut load = self.load.borrow_mut();
            load.begin_phase(Some(0.0), producers);
            for group in 0..self.scenario.groups.len() {
                load.set_rate_limit(group, None);
            }
            load.stop_producers = true;
        }
        while !self.producers.is_empty() && !self.supervision.stop.is_requested() {
            self.tick().await?;
        }
        self.wait_until_consumed().await?;
        self.load.borrow_mut().stop_consumers = true;
        Ok(())
    }

    /// Waits until the consumers have left their groups, which they do after [`Runner::drain`].
    pub async fn wait_for_consumers(&mut self) {
        for consumer in self.consumers.drain(..) {
            // A consumer's progress is already recorded, even if its task failed.
            let _ = consumer.await;
        }
    }

    /// Builds the result of each phase. `first` is the index of the first phase after the warm-up.
    fn results(&self, first: usize, summary: Vec<PhaseSummary>) -> Vec<PhaseResult> {
        let load = self.load.borrow();
        let record_bytes = self.scenario.load.record_bytes as f64;
        let phases = summary.into_iter().zip(load.phases.iter().skip(first));
        let mut results: Vec<PhaseResult> = phases
            .map(|(summary, stats)| {
                let bytes = stats.acknowledged as f64 * record_bytes;
                let groups = self.scenario.groups.iter().zip(&stats.groups);
                let groups = groups
                    .zip(summary.backlogs)
                    .map(|((group, group_stats), backlog)| {
                        let delivery = GroupPhaseResult {
                            records_per_s: group_stats.records as f64 / summary.seconds,
                            end_to_end_latency: LatencySummary::from_latencies(
                                &group_stats.end_to_end_latency,
                            ),
                            backlog_max: group_stats.backlog_max.max(backlog),
                            backlog_at_end: backlog,
                        };
                        (group.name.clone(), delivery)
                    });
                PhaseResult {
                    name: summary.name,
                    seconds: summary.seconds,
                    scheduled_records_per_s: summary.scheduled_records_per_s,
                    records_per_s: stats.acknowledged as f64 / summary.seconds,
                    mb_per_s: bytes / summary.seconds / MB,
                    ack_latency: LatencySummary::from_latencies(&stats.ack_latency),
                    groups: groups.collect(),
                    broker_cpu_s_per_gb: match summary.broker_cpu_s {
                        Some(cpu_s) if bytes > 0.0 => Some(cpu_s / (bytes / GB)),
                        _ => None,
                    },
                    broker_memory_mb: summary.broker_memory_mb,
                    generator_cpu: summary.generator_cpu_s / summary.seconds,
                    errors: stats.errors.clone(),
                }
            })
            .collect();
        // Errors during the final drain are attributed to the last phase.
        let drain_phases = load.phases.iter().skip(first + results.len());
        if let Some(last) = results.last_mut() {
            for (message, records) in drain_phases.flat_map(|phase| &phase.errors) {
                *last.errors.entry(message.clone()).or_default() += records;
            }
        }
        results
    }
}
