//! Runs load against temporary brokers or an existing cluster.
//!
//! Each run uses a temporary topic and starts with a warm-up of at least one second. During the
//! warm-up, the log preallocates space, TCP windows grow, and an unsustainable rate builds a
//! backlog.

use corelog_analysis::search::{NextRun, next_run};
use corelog_cluster::{TemporaryCluster, TemporaryClusterOptions, random_hex};
use corelog_tools::{Error, StopRequest, block_on};
use corelog_tuning::calibration::{Run, Utilization, Workload};
use indicatif::ProgressBar;

use super::usage::UsageSampler;
use super::{ExistingCluster, Setup, Target};
use crate::connect;
use crate::publish::{self, PublishOptions, Rate};
use crate::report::PublishReport;

/// Warm-up as a multiple of the latency target. An unsustainable rate must fall behind by more than
/// the target before measurement starts, which takes 20 times the target if the rate is 5% too
/// high.
const WARM_UP_TARGET_FACTOR: u64 = 20;
/// Maximum in-flight requests per producer.
const IN_FLIGHT: u16 = 4;
/// Producer linger time in milliseconds, equal to the default of the Kafka Java client.
const LINGER_MS: u64 = 5;

/// A set of running brokers and the state for measuring them.
pub struct Measurement<'a> {
    brokers: Brokers<'a>,
    setup: &'a Setup,
    stop: StopRequest,
    bar: ProgressBar,
    /// The warm-up that the latency target requires, in seconds.
    warm_up_s: u64,
    /// The durability guarantee of an acknowledgment. Empty until the first run completes.
    pub durability: String,
}

enum Brokers<'a> {
    Temporary(Box<TemporaryCluster>),
    Existing(&'a ExistingCluster),
}

impl<'a> Measurement<'a> {
    /// Starts `count` brokers with `settings`, unless the target is an existing cluster. Each run advances `bar` by one.
    ///
    /// # Errors
    /// Fails if the brokers do not become ready.
    pub fn start(
        count: u32,
        setup: &'a Setup,
        settings: &[(&str, u64)],
        stop: &StopRequest,
        bar: &ProgressBar,
    ) -> Result<Self, Error> {
        let brokers = match &setup.target {
            Target::Existing(cluster) => Brokers::Existing(cluster),
            Target::Temporary(placement) => {
                let settings = settings
                    .iter()
                    .map(|(key, value)| (key.to_string(), value.to_string()));
                let options = TemporaryClusterOptions {
                    settings: settings.collect(),
                    ..placement.clone()
                };
                let count = count.try_into().unwrap_or(u16::MAX);
                Brokers::Temporary(Box::new(TemporaryCluster::start(count, &options, stop)?))
            }
        };
        Ok(Self {
            brokers,
            setup,
            stop: stop.clone(),
            bar: bar.clone(),
            warm_up_s: 0,
            durability: String::new(),
        })
    }

    /// Searches for the highest rate that meets the latency target. Returns `None` if shutdown was
    /// requested.
    ///
    /// # Errors
    /// Fails if a broker or the load generator fails.
    pub fn search(
        &mut self,
        workload: &Workload,
        start: Option<f64>,
        repetition: u32,
        target_ack_p99_us: u64,
    ) -> Result<Option<Vec<Run>>, Error> {
        self.warm_up_s = self
            .warm_up_s
            .max(target_ack_p99_us * WARM_UP_TARGET_FACTOR / 1_000_000);
        let mut runs = Vec::new();
        loop {
            let rate = match next_run(start, &runs, target_ack_p99_us) {
                NextRun::Saturated => Rate::Max,
                NextRun::Scheduled(rate) => Rate::RecordsPerS(rate),
                NextRun::Done => return Ok(Some(runs)),
            };
            let Some(run) = self.run(workload, rate, IN_FLIGHT)? else {
                return Ok(None);
            };
            runs.push(Run { repetition, ..run });
        }
    }

    /// Executes one run. Returns `None` if shutdown was requested.
    ///
    /// # Errors
    /// Fails if a broker or the load generator fails.
    pub fn run(
        &mut self,
        workload: &Workload,
        rate: Rate,
        in_flight: u16,
    ) -> Result<Option<Run>, Error> {
        let load = self.load_options(workload, rate, in_flight)?;
        let measured = match &mut self.brokers {
            Brokers::Temporary(cluster) => run_on_temporary(cluster, &load, &self.stop)?,
            Brokers::Existing(cluster) => run_on_existing(cluster, &load, &self.stop)?,
        };
        let Some((report, utilization)) = measured else {
            return Ok(None);
        };
        self.bar.inc(1);
        self.durability.clone_from(&report.durability);
        Ok(Some(Run {
            repetition: 0,
            scheduled_records_per_s: report.scheduled_records_per_s.unwrap_or(0.0),
            records_per_s: report.records_per_s,
            ack_p50_us: report.ack_us.p50,
            ack_p99_us: report.ack_us.p99,
            ack_p999_us: report.ack_us.p999,
            broker_cpu_s_per_gb: report.broker_cpu_s_per_gb.unwrap_or(0.0),
            errors: report.errors,
            utilization: Utilization {
                generator: report.generator_utilization,
                ..utilization
            },
        }))
    }

    fn load_options(
        &self,
        workload: &Workload,
        rate: Rate,
        in_flight: u16,
    ) -> Result<PublishOptions, Error> {
        let (bootstrap, client, broker_pid) = match &self.brokers {
            Brokers::Temporary(cluster) => (
                cluster.brokers.bootstrap(),
                Default::default(),
                cluster.brokers.pids(),
            ),
            Brokers::Existing(cluster) => (
                cluster.bootstrap.clone(),
                cluster.client.clone(),
                Vec::new(),
            ),
        };
        Ok(PublishOptions {
            // The topic is deleted afterward, so its name must not be anybody else's.
            topic: format!("corelog-calibration-{}", random_hex::<8>("a topic name")?),
            partitions: workload.partitions.cast_signed(),
            producers: Some(u16::try_from(workload.producers).unwrap_or(u16::MAX)),
            record_bytes: workload.record_bytes as usize,
            batch_bytes: workload.batch_bytes as usize,
            batches_per_request: workload.batches_per_request(),
            in_flight,
            linger_ms: LINGER_MS,
            keys: workload.keys,
            rate,
            seconds: self.setup.run_s,
            warm_up_seconds: self.warm_up_s.max(self.setup.warm_up_s(workload)),
            idempotent: true,
            generators: self.setup.generators.clone(),
            broker_pid,
            durability: None,
            bootstrap,
            client,
        })
    }
}

/// The result of a run, or `None` if shutdown was requested.
type Measured = Option<(PublishReport, Utilization)>;

fn run_on_temporary(
    cluster: &mut TemporaryCluster,
    load: &PublishOptions,
    stop: &StopRequest,
) -> Result<Measured, Error> {
    let usage = UsageSampler::new(cluster.brokers.pids(), cluster.directory());
    let before = usage.sample();
    let measured = publish::run(load, &ProgressBar::hidden(), stop);
    if stop.is_requested() {
        return Ok(None);
    }
    let report = measured?;
    let cores = (cluster.cores() * load.broker_pid.len()).max(1);
    let utilization = Utilization {
        cores: report.broker_cpu_s_per_gb.unwrap_or(0.0) * report.mb_per_s / 1e3 / cores as f64,
        ..usage.sample().since(&before)
    };
    cluster.brokers.check()?;
    block_on(async {
        let mut client = connect(&load.bootstrap, &load.client).await?;
        Ok(client.delete_topic(&load.topic).await?)
    })?;
    Ok(Some((report, utilization)))
}

/// Deletes the topic however the run ends.
fn run_on_existing(
    cluster: &ExistingCluster,
    load: &PublishOptions,
    stop: &StopRequest,
) -> Result<Measured, Error> {
    let before = cluster.sample()?;
    let measured = publish::run(load, &ProgressBar::hidden(), stop)
        .and_then(|report| Ok((report, cluster.busy_since(&before)?)));
    match (cluster.delete_topic(&load.topic), &measured) {
        (Err(leftover), Err(cause)) => return Err(Error::new(format!("{cause}; {leftover}"))),
        (deleted, _) => deleted?,
    }
    if stop.is_requested() {
        return Ok(None);
    }
    let (mut report, busy) = measured?;
    // The brokers are nearly idle while the producers connect.
    let loaded_s = (load.warm_up_seconds + load.seconds) as f64;
    let published_gb = report.mb_per_s / 1e3 * loaded_s;
    report.broker_cpu_s_per_gb = (published_gb > 0.0).then(|| busy.all_cores_s / published_gb);
    let utilization = Utilization {
        cores: (busy.busiest_core_s / loaded_s).min(1.0),
        disk: (busy.busiest_drive_s / loaded_s).min(1.0),
        ..Utilization::default()
    };
    Ok(Some((report, utilization)))
}
