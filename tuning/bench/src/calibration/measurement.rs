//! Runs load against dedicated brokers.
//!
//! Each run uses a temporary topic and starts with a warm-up of at least one second. During the
//! warm-up, the log preallocates space, TCP windows grow, and an unsustainable rate builds a
//! backlog.

use corelog_cluster::{TemporaryCluster, TemporaryClusterOptions};
use corelog_tools::{Error, StopRequest, block_on};
use corelog_tuning::calibration::{Run, Utilization, Workload};
use corelog_tuning::search::{NextRun, next_run};
use indicatif::ProgressBar;

use super::usage::UsageSampler;
use crate::connect;
use crate::publish::{self, PublishOptions, Rate};

/// Minimum warm-up, in seconds.
const WARM_UP_S_MIN: u64 = 1;
/// Warm-up as a multiple of the latency target. An unsustainable rate must fall behind by more than
/// the target before measurement starts, which takes 20 times the target if the rate is 5% too
/// high.
const WARM_UP_TARGET_FACTOR: u64 = 20;
/// Duration of the measured part of a run, in seconds.
const MEASURED_S: u64 = 1;
/// Maximum in-flight requests per producer.
const IN_FLIGHT: u16 = 4;
/// Producer linger time in milliseconds, equal to the default of the Kafka Java client.
const LINGER_MS: u64 = 5;

/// A set of running brokers and the state for measuring them.
pub struct Measurement {
    cluster: TemporaryCluster,
    usage: UsageSampler,
    stop: StopRequest,
    bar: ProgressBar,
    topic_count: u32,
    warm_up_s: u64,
    /// The durability guarantee of an acknowledgment. Empty until the first run completes.
    pub durability: String,
}

impl Measurement {
    /// Starts `count` brokers. Each run advances `bar` by one.
    ///
    /// # Errors
    /// Fails if the brokers do not become ready.
    pub fn start(
        count: u32,
        placement: &TemporaryClusterOptions,
        settings: &[(&str, u64)],
        stop: &StopRequest,
        bar: &ProgressBar,
    ) -> Result<Self, Error> {
        let settings = settings
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string()));
        let options = TemporaryClusterOptions {
            settings: settings.collect(),
            ..placement.clone()
        };
        let cluster =
            TemporaryCluster::start(count.try_into().unwrap_or(u16::MAX), &options, stop)?;
        Ok(Self {
            usage: UsageSampler::new(cluster.brokers.pids(), cluster.directory()),
            cluster,
            stop: stop.clone(),
            bar: bar.clone(),
            topic_count: 0,
            warm_up_s: WARM_UP_S_MIN,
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
        self.warm_up_s = WARM_UP_S_MIN.max(target_ack_p99_us * WARM_UP_TARGET_FACTOR / 1_000_000);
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
        self.topic_count += 1;
        let load = self.load_options(workload, rate, in_flight);
        let before = self.usage.sample();
        let measured = publish::run(&load, &ProgressBar::hidden(), &self.stop);
        if self.stop.is_requested() {
            return Ok(None);
        }
        let report = measured?;
        let utilization = self.usage.sample().since(&before);
        self.cluster.brokers.check()?;
        block_on(async {
            let mut client = connect(&load.bootstrap, &load.client).await?;
            Ok(client.delete_topic(&load.topic).await?)
        })?;
        self.bar.inc(1);
        self.durability.clone_from(&report.durability);
        let cpu_s_per_gb = report.broker_cpu_s_per_gb.unwrap_or(0.0);
        let cores = (self.cluster.cores() * load.broker_pid.len()).max(1);
        Ok(Some(Run {
            repetition: 0,
            scheduled_records_per_s: report.scheduled_records_per_s.unwrap_or(0.0),
            records_per_s: report.records_per_s,
            ack_p50_us: report.ack_us.p50,
            ack_p99_us: report.ack_us.p99,
            ack_p999_us: report.ack_us.p999,
            broker_cpu_s_per_gb: cpu_s_per_gb,
            errors: report.errors,
            utilization: Utilization {
                cores: cpu_s_per_gb * report.mb_per_s / 1e3 / cores as f64,
                generator: report.generator_cpu_s / report.seconds,
                ..utilization
            },
        }))
    }

    fn load_options(&self, workload: &Workload, rate: Rate, in_flight: u16) -> PublishOptions {
        PublishOptions {
            topic: format!("calibration-{}", self.topic_count),
            partitions: workload.partitions.cast_signed(),
            producers: Some(u16::try_from(workload.producers).unwrap_or(u16::MAX)),
            record_bytes: workload.record_bytes as usize,
            batch_bytes: workload.batch_bytes as usize,
            batches_per_request: workload.batches_per_request(),
            in_flight,
            linger_ms: LINGER_MS,
            keys: workload.keys,
            rate,
            seconds: MEASURED_S,
            warm_up_seconds: self.warm_up_s,
            idempotent: true,
            broker_pid: self.cluster.brokers.pids(),
            durability: None,
            bootstrap: self.cluster.brokers.bootstrap(),
            client: Default::default(),
        }
    }
}
