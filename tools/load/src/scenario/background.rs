//! A scenario that runs while a blocking test injects its faults.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use corelog_analysis::scenario::{Scenario, ScenarioResult};
use corelog_client::admin::AdminSettings;
use corelog_client::transport::ClientSettings;
use corelog_tools::{Error, StopRequest};
use tokio::runtime::Runtime;

use super::runner::{Runner, RunningCluster};
use crate::generators::{Generators, Target};
use crate::schedule::Rate;

/// Time within which a healthy cluster must accept records for every partition, even on a slow machine.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(10);

/// A blocking [`Runner`] without phases, whose clients have a [style for tests](corelog_analysis::scenario::Style).
pub struct Background {
    runner: Mutex<Runner>,
    bootstrap: Vec<String>,
    // Dropped after the runner, whose connections it drives.
    runtime: Runtime,
}

fn target(addresses: &[String]) -> Target {
    Target {
        bootstrap: addresses.join(","),
        client: ClientSettings {
            leader_timeout_ms: PROGRESS_TIMEOUT.as_millis() as u64,
            retry_backoff_ms: 10,
            retry_backoff_ms_max: 50,
            ..ClientSettings::default()
        },
    }
}

impl Background {
    /// Starts to publish to an empty topic, through brokers with these Kafka and HTTP addresses.
    ///
    /// # Errors
    /// If a client cannot connect within a minute.
    pub fn start(
        scenario: Scenario,
        topic: &str,
        kafka: &[String],
        http: &[String],
    ) -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Error::io("failed to start the runtime", &error))?;
        let mut cluster = RunningCluster {
            target: target(kafka),
            http: http.to_vec(),
            admin: AdminSettings::default(),
        };
        let generators = Generators::default();
        let stop = StopRequest::default();
        let deadline = Instant::now() + PROGRESS_TIMEOUT;
        let mut runner = loop {
            let start = Runner::start(scenario.clone(), topic, &cluster, &generators, &stop);
            match runtime.block_on(Box::pin(start)) {
                // The test may have injected a fault already. Nothing has been published yet.
                Err(_) if Instant::now() < deadline => {
                    cluster.target.rotate();
                    std::thread::sleep(PROGRESS_INTERVAL);
                }
                started => break started?,
            }
        };
        runtime.block_on(runner.set_rate(Rate::Max))?;
        Ok(Self {
            runner: Mutex::new(runner),
            bootstrap: kafka.to_vec(),
            runtime,
        })
    }

    fn runner(&self) -> MutexGuard<'_, Runner> {
        self.runner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until every partition has acknowledged another record.
    ///
    /// # Errors
    /// If a partition makes no progress within a minute, or a record has failed.
    pub fn wait_for_progress(&self) -> Result<(), Error> {
        let mut runner = self.runner();
        let partitions = 0..runner.result.scenario.topic.partitions.cast_signed();
        let end = |runner: &Runner, partition| {
            let acknowledged = runner.total().partitions.get(&partition);
            acknowledged.map_or(0, |acknowledged| acknowledged.end)
        };
        self.runtime.block_on(runner.poll())?;
        let before = Vec::from_iter(partitions.map(|partition| end(&runner, partition)));
        let deadline = Instant::now() + PROGRESS_TIMEOUT;
        for (partition, before) in (0..).zip(before) {
            while end(&runner, partition) == before {
                if Instant::now() >= deadline || runner.total().errors > 0 {
                    return Err(Error::new(format!(
                        "partition {partition} no longer accepts records after offset {before}; the errors are {:?}",
                        runner.total().messages
                    )));
                }
                self.runtime.block_on(runner.tick(PROGRESS_INTERVAL))?;
            }
        }
        Ok(())
    }

    /// Pauses the load, audits the log, and resumes the load.
    ///
    /// # Errors
    /// If the brokers are unavailable. Violations are part of the report.
    pub fn check(&self) -> Result<ScenarioResult, Error> {
        self.runtime.block_on(Box::pin(self.runner().settle()))?;
        let report = self.audit(&self.bootstrap)?;
        self.runtime.block_on(self.runner().set_rate(Rate::Max))?;
        Ok(report)
    }

    /// Waits for the pending records, stops the load, and audits the log.
    ///
    /// # Errors
    /// See [`Background::check`].
    pub fn finish(&self) -> Result<ScenarioResult, Error> {
        self.runtime.block_on(Box::pin(self.runner().finish()))?;
        self.audit(&self.bootstrap)
    }

    /// Stops the load at once, which works while the brokers are down.
    ///
    /// # Errors
    /// If a client has failed.
    pub fn stop(&self) -> Result<(), Error> {
        self.runtime.block_on(self.runner().stop_clients())
    }

    /// Audits the log of a load that has stopped, through brokers with these Kafka addresses.
    ///
    /// # Errors
    /// See [`Background::check`].
    pub fn audit(&self, kafka: &[String]) -> Result<ScenarioResult, Error> {
        let mut runner = self.runner();
        self.runtime.block_on(runner.audit(&target(kafka)))?;
        Ok(runner.report())
    }

    /// The time of each acknowledgment of a probe, by partition. It is complete after [`Background::finish`].
    pub fn ack_times(&self) -> Vec<Vec<Instant>> {
        let runner = self.runner();
        let mut times = vec![Vec::new(); runner.result.scenario.topic.partitions as usize];
        for (partition, time) in &runner.total().ack_times {
            times[*partition as usize].push(*time);
        }
        times
    }
}
