//! The run of a scenario: one phase after another, what happens to brokers meanwhile, and what is found.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corelog_client::tokio::Client;
use corelog_tuning::scenario::{
    BrokerAction, LatencySummary, Phase, PhaseReading, PhaseResult, Scenario,
};
use indicatif::ProgressBar;
use tokio::task::JoinHandle;

use super::load::SharedLoad;
use super::process_use::ProcessUse;
use super::slow_disk::SlowDisk;
use crate::bench::brokers::MeasuredBrokers;
use crate::failure::Failure;
use crate::signals::StopRequest;

/// How often events, backlogs and signals are looked at.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long the highest rate is looked for, of which the first third does not count.
const HIGHEST_FOR: Duration = Duration::from_secs(12);
/// Share of the highest rate that is steady: three times as much still leaves a quarter.
const STEADY_SHARE: f64 = 0.25;
/// Without a further record for so long, groups will get no more.
const READ_PATIENCE: Duration = Duration::from_secs(30);
const MB: f64 = 1e6;
const GB: f64 = 1e9;

/// Leads the load through the phases.
pub struct Conductor<'a> {
    pub scenario: &'a Scenario,
    pub load: SharedLoad,
    pub client: Client,
    pub topic: &'a str,
    /// Expired records that were still stored at the last check.
    pub retention_overdue: u64,
    // Dropped before the brokers, whose folder and processes it uses.
    pub slow_disks: BTreeMap<u32, SlowDisk>,
    /// Those that were started for this.
    pub brokers: Option<MeasuredBrokers>,
    /// Processes of others that carry the load.
    pub broker_pids: Vec<u32>,
    pub producers: Vec<JoinHandle<Result<(), Failure>>>,
    pub stop: StopRequest,
    pub bar: ProgressBar,
    pub used: ProcessUse,
    /// What happened, with its time in seconds from the first phase.
    pub events: Vec<(f64, String)>,
}

/// What is known of a phase when it ends. Latencies of its records come in later, too.
struct Noted {
    name: String,
    seconds: f64,
    scheduled_records_per_s: f64,
    backlogs: Vec<u64>,
    broker_cpu_s: Option<f64>,
    broker_memory_mb: Option<f64>,
    generator_cpu_s: f64,
}

impl Conductor<'_> {
    /// Runs all phases at this steady rate, or at one that is measured before. The answer is that rate, and what each
    /// phase came to.
    pub async fn run(
        &mut self,
        steady_records_per_s: Option<f64>,
    ) -> Result<(f64, Vec<PhaseResult>), Failure> {
        let steady = self.warm_up(steady_records_per_s).await?;
        let first = self.load.borrow().phases.len();
        let begun = Instant::now();
        let mut noted = Vec::new();
        for phase in &self.scenario.phases {
            if self.stop.is_requested() {
                break;
            }
            noted.push(self.run_phase(phase, steady, begun).await?);
        }
        self.slow_disks.clear();
        self.bar.set_message("the rest is read");
        self.settle().await?;
        Ok((steady, self.results(first, noted)))
    }

    /// Brings producers and readers to work, and finds the steady rate if it is not given.
    async fn warm_up(&mut self, steady: Option<f64>) -> Result<f64, Failure> {
        let producers = self.scenario.load.producers;
        self.load.borrow_mut().begin_phase(steady, producers);
        let begun = Instant::now();
        let steady = match steady {
            Some(steady) => {
                self.bar.set_message("readers join");
                while !self.all_readers_work() && begun.elapsed() < READ_PATIENCE {
                    self.look().await?;
                }
                steady
            }
            None => {
                self.bar.set_message("looking for the highest rate");
                let load = Rc::clone(&self.load);
                let acknowledged = || load.borrow().delivery.acknowledged();
                let (mut before, mut since) = (0, begun);
                while begun.elapsed() < HIGHEST_FOR && !self.stop.is_requested() {
                    if begun.elapsed() < HIGHEST_FOR / 3 {
                        (before, since) = (acknowledged(), Instant::now());
                    }
                    self.look().await?;
                }
                let records = self.load.borrow().delivery.acknowledged() - before;
                records as f64 / since.elapsed().as_secs_f64() * STEADY_SHARE
            }
        };
        if self.stop.is_requested() {
            return Err(Failure::new("ended before the first phase"));
        }
        if self.load.borrow().delivery.acknowledged() == 0 {
            let load = self.load.borrow();
            let errors = load.phases.iter().flat_map(|phase| phase.errors.keys());
            let first = errors.into_iter().next().cloned();
            return Err(Failure::new(format!(
                "nothing was acknowledged: {}",
                first.unwrap_or_else(|| "no broker answers".to_owned())
            )));
        }
        self.load.borrow_mut().begin_phase(Some(0.0), producers);
        // What the highest rate has left with producers is no load of the first phase.
        let begun = Instant::now();
        while self.load.borrow().open_records() > 0
            && begun.elapsed() < READ_PATIENCE
            && !self.stop.is_requested()
        {
            self.look().await?;
        }
        self.wait_until_read().await?;
        Ok(steady)
    }

    async fn run_phase(
        &mut self,
        phase: &Phase,
        steady: f64,
        begun: Instant,
    ) -> Result<Noted, Failure> {
        let producers = phase.producers.unwrap_or(self.scenario.load.producers);
        let scheduled_records_per_s = phase.publish * steady;
        {
            let mut load = self.load.borrow_mut();
            load.begin_phase(Some(scheduled_records_per_s), producers);
            for (index, group) in self.scenario.groups.iter().enumerate() {
                let rate = phase.read.get(&group.name);
                load.allow(index, rate.map(|rate| rate * steady));
            }
        }
        let own_pid = [std::process::id()];
        let mut own = ProcessUse::default();
        own.look(&own_pid);
        let own_before = own.cpu_s().unwrap_or(0.0);
        let cpu_before = self.used.cpu_s();
        self.used.take_memory_mb_max();
        let phase_begun = Instant::now();
        let lasts = Duration::from_secs_f64(phase.seconds);
        let before_s = (phase_begun - begun).as_secs();
        while phase_begun.elapsed() < lasts && !self.stop.is_requested() {
            self.act(begun)?;
            self.look().await?;
            let (backlog, latest) = {
                let mut load = self.load.borrow_mut();
                (load.look_at_backlogs(), load.latest())
            };
            // What came within the last second is on its way, not behind.
            if phase.until_drained && backlog as f64 <= scheduled_records_per_s {
                break;
            }
            self.bar
                .set_position(before_s + phase_begun.elapsed().as_secs());
            self.bar.set_message(format!(
                "{}: {scheduled_records_per_s:.0} records/s, ack p99 {:.1} ms, {backlog} records behind",
                phase.name,
                latest.p99_us as f64 / 1e3
            ));
        }
        own.look(&own_pid);
        let load = self.load.borrow();
        let groups = 0..self.scenario.groups.len();
        Ok(Noted {
            name: phase.name.clone(),
            seconds: phase_begun.elapsed().as_secs_f64(),
            scheduled_records_per_s,
            backlogs: groups.map(|group| load.delivery.backlog(group)).collect(),
            broker_cpu_s: self
                .used
                .cpu_s()
                .zip(cpu_before)
                .map(|(now, before)| now - before),
            broker_memory_mb: self.used.take_memory_mb_max(),
            generator_cpu_s: own.cpu_s().unwrap_or(0.0) - own_before,
        })
    }

    /// Waits a moment, and takes note of what brokers use. Nobody publishes on without a producer, or without brokers.
    async fn look(&mut self) -> Result<(), Failure> {
        let _ = tokio::time::timeout(LOOK_EVERY, self.stop.until_requested()).await;
        if let Some(brokers) = &mut self.brokers {
            brokers.check()?;
            self.broker_pids = brokers.processes().0;
        }
        self.used.look(&self.broker_pids);
        while let Some(ended) = self.producers.iter().position(JoinHandle::is_finished) {
            let ended = self.producers.swap_remove(ended).await;
            ended.map_err(|error| Failure::new(error.to_string()))??;
        }
        Ok(())
    }

    /// Does to brokers what is due by now.
    fn act(&mut self, begun: Instant) -> Result<(), Failure> {
        let at_s = begun.elapsed().as_secs_f64();
        while let Some(event) = self.scenario.events.get(self.events.len())
            && event.at_s <= at_s
        {
            let Some(brokers) = &mut self.brokers else {
                return Ok(());
            };
            let id = event.broker;
            let mut told = format!("broker {id}: {}", event.action);
            match event.action {
                BrokerAction::Kill => brokers.kill(id)?,
                BrokerAction::Restart => {
                    brokers.restart(id, &[])?;
                }
                BrokerAction::SlowDisk => {
                    let running = brokers.running();
                    let broker = running.iter().find(|one| one.id == id);
                    let pid = broker.map_or(0, |one| one.pid);
                    let slow = SlowDisk::begin(pid, brokers.folder())?;
                    told += &format!(" ({})", slow.explain());
                    self.slow_disks.insert(id, slow);
                }
                BrokerAction::NormalDisk => drop(self.slow_disks.remove(&id)),
            }
            self.events.push((at_s, told));
        }
        Ok(())
    }

    /// Whether each reader has partitions to read, if there are enough of them: a group shares them out anew for each one
    /// that joins, and reads nothing meanwhile.
    fn all_readers_work(&self) -> bool {
        let partitions = self.scenario.topic.partitions;
        let groups = self.scenario.groups.iter();
        let readers: u32 = groups.map(|group| group.readers.min(partitions)).sum();
        self.stop.is_requested() || self.load.borrow().readers_at_work >= readers
    }

    /// Waits until every group has read all retained records and the brokers have deleted the expired ones, or until
    /// progress stops.
    async fn wait_until_read(&mut self) -> Result<(), Failure> {
        let (mut least, mut since) = (u64::MAX, Instant::now());
        let load_ended_s = self.load.borrow().since_begun_s(since);
        while !self.stop.is_requested() && since.elapsed() < READ_PATIENCE {
            self.check_retention(load_ended_s).await;
            let groups = 0..self.scenario.groups.len();
            let unread: u64 = groups
                .map(|group| self.load.borrow().reading(group).unread)
                .sum();
            match unread + self.retention_overdue {
                0 => break,
                left if left < least => (least, since) = (left, Instant::now()),
                _ => {}
            }
            self.look().await?;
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
        let now_s = load.since_begun_s(Instant::now());
        if let Some(retention) = &mut load.retention {
            // After a failed request the records still count as stored, and the caller retries.
            for one in offsets.into_iter().flatten() {
                retention.observe(one.partition as usize, one.earliest, now_s);
            }
            self.retention_overdue = retention.overdue(at_s);
        }
    }

    /// Lets producers send what is due and get its outcome, and groups read it all.
    async fn settle(&mut self) -> Result<(), Failure> {
        let producers = self.scenario.load.producers;
        {
            let mut load = self.load.borrow_mut();
            load.begin_phase(Some(0.0), producers);
            for group in 0..self.scenario.groups.len() {
                load.allow(group, None);
            }
            load.is_published = true;
        }
        while !self.producers.is_empty() && !self.stop.is_requested() {
            self.look().await?;
        }
        self.wait_until_read().await?;
        self.load.borrow_mut().is_read = true;
        Ok(())
    }

    /// What each phase came to. `first` is its number among those that were counted.
    fn results(&self, first: usize, noted: Vec<Noted>) -> Vec<PhaseResult> {
        let load = self.load.borrow();
        let record_bytes = self.scenario.load.record_bytes as f64;
        let phases = noted.into_iter().zip(load.phases.iter().skip(first));
        let mut results: Vec<PhaseResult> = phases
            .map(|(noted, figures)| {
                let bytes = figures.acknowledged as f64 * record_bytes;
                let groups = self.scenario.groups.iter().zip(&figures.groups);
                let groups = groups.zip(noted.backlogs).map(|((form, own), backlog)| {
                    let reading = PhaseReading {
                        records_per_s: own.records as f64 / noted.seconds,
                        read_after: LatencySummary::of(&own.read_after),
                        backlog_max: own.backlog_max.max(backlog),
                        backlog_at_end: backlog,
                    };
                    (form.name.clone(), reading)
                });
                PhaseResult {
                    name: noted.name,
                    seconds: noted.seconds,
                    scheduled_records_per_s: noted.scheduled_records_per_s,
                    records_per_s: figures.acknowledged as f64 / noted.seconds,
                    mb_per_s: bytes / noted.seconds / MB,
                    acknowledged_after: LatencySummary::of(&figures.acknowledged_after),
                    groups: groups.collect(),
                    broker_cpu_s_per_gb: noted
                        .broker_cpu_s
                        .filter(|_| bytes > 0.0)
                        .map(|cpu_s| cpu_s / (bytes / GB)),
                    broker_memory_mb: noted.broker_memory_mb,
                    generator_cpu: noted.generator_cpu_s / noted.seconds,
                    errors: figures.errors.clone(),
                }
            })
            .collect();
        // What went wrong when the rest was settled belongs to the last phase.
        let rest = load.phases.iter().skip(first + results.len());
        if let Some(last) = results.last_mut() {
            for (what, records) in rest.flat_map(|phase| &phase.errors) {
                *last.errors.entry(what.clone()).or_default() += records;
            }
        }
        results
    }
}
