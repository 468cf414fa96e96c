//! `bench run`: runs a scenario file against a whole cluster.
//!
//! A run starts the brokers, creates the topic, and connects the producers and consumers. The
//! runner then executes the phases. Finally, the records that each group consumed are verified
//! and all resources are removed.

mod runner;
mod load;
mod process_usage;
mod producer;
mod consumer;
mod slow_disk;
mod retention;

use std::cell::RefCell;
use std::rc::Rc;

use corelog_analysis::scenario::{GroupResult, SCENARIO_FORMAT, Scenario, ScenarioResult};
use corelog_client::transport::{ClientSettings, NewTopic};
use corelog_cluster::{TemporaryCluster, TemporaryClusterOptions};
use corelog_tools::{Error, StopRequest, block_on};
use indicatif::ProgressBar;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::task::LocalSet;

use self::retention::Retention;
use self::runner::Supervision;
use super::publish::durability;
use crate::connect;
use crate::machine::{current_machine, utc_now};

pub use self::load::{Load, SharedLoad};
pub use self::runner::{LoadTarget, Runner};

/// The brokers and the rate of a run.
#[derive(Debug)]
pub struct RunOptions {
    /// Comma-separated `HOST:PORT` addresses of running brokers. If `None`, the run starts its own.
    pub bootstrap: Option<String>,
    /// TLS and credentials for all connections.
    pub client: ClientSettings,
    /// Process IDs of the brokers at `bootstrap`, for reporting their CPU and memory usage.
    pub broker_pid: Vec<u32>,
    /// Options for the brokers that the run starts.
    pub brokers: TemporaryClusterOptions,
    /// The steady rate in records per second. Overrides the configured or measured rate.
    pub steady_rate: Option<f64>,
}

/// Runs a validated scenario until it ends or `stop` is requested. `bar` counts seconds.
///
/// # Errors
/// Fails if a broker or a producer fails. Delivery violations are part of the result.
pub fn run(
    name: &str,
    scenario: &Scenario,
    options: &RunOptions,
    bar: &ProgressBar,
    stop: &StopRequest,
) -> Result<ScenarioResult, Error> {
    block_on(measure(name, scenario, options, bar, stop))
}

async fn measure(
    name: &str,
    scenario: &Scenario,
    options: &RunOptions,
    bar: &ProgressBar,
    stop: &StopRequest,
) -> Result<ScenarioResult, Error> {
    let created_at = utc_now();
    raise_descriptor_limit();
    let cluster = match options.bootstrap {
        Some(_) => None,
        None => {
            bar.set_message("starting brokers");
            Some(TemporaryCluster::start(
                scenario.brokers,
                &options.brokers,
                stop,
            )?)
        }
    };
    let bootstrap = match (&cluster, &options.bootstrap) {
        (Some(cluster), _) => cluster.brokers.bootstrap(),
        (None, addresses) => addresses.clone().unwrap_or_default(),
    };
    let mut client = connect(&bootstrap, &options.client).await?;
    let topic = format!("scenario-{}", created_at.replace(':', "-"));
    client.create_topic(&new_topic(&topic, scenario)).await?;
    client.topic(&topic).await?;
    let durability = durability(&mut client, &topic).await;
    let load = Rc::new(RefCell::new(Load::new(scenario)));
    let local = LocalSet::new();
    let target = LoadTarget {
        bootstrap: &bootstrap,
        client: &options.client,
        topic: &topic,
    };
    let mut runner = Runner::start(scenario, target, client, &load, &local).await?;
    let supervision = Supervision {
        cluster,
        broker_pids: options.broker_pid.clone(),
        stop: stop.clone(),
        bar: bar.clone(),
    };
    let steady = options.steady_rate.or(scenario.load.records_per_s);
    let outcome = local.run_until(runner.run(steady, supervision)).await;
    let client = &mut runner.client;
    if outcome.is_err() {
        let _ = client.delete_topic(&topic).await;
    }
    let outcome = outcome?;
    bar.finish_and_clear();
    let offsets = client.partition_offsets(&topic).await.unwrap_or_default();
    // Leave no data behind on external brokers.
    let _ = client.delete_topic(&topic).await;
    let load = load.borrow();
    let groups = scenario.groups.iter().enumerate();
    let mut result = ScenarioResult {
        format: SCENARIO_FORMAT,
        name: name.to_owned(),
        created_at,
        corelog_version: env!("CARGO_PKG_VERSION").to_owned(),
        machine: current_machine(),
        bootstrap: options.bootstrap.clone(),
        broker_settings: options.brokers.settings.iter().cloned().collect(),
        durability,
        scenario: scenario.clone(),
        steady_records_per_s: outcome.steady_records_per_s,
        is_steady_measured: steady.is_none(),
        phases: outcome.phases,
        groups: groups
            .map(|(index, group)| GroupResult {
                name: group.name.clone(),
                delivery: load.group_result(index),
            })
            .collect(),
        acknowledged: load.acknowledged(),
        removed_by_retention: offsets
            .iter()
            .map(|partition| partition.earliest.max(0) as u64)
            .sum(),
        retention_overdue: if stop.is_requested() {
            0
        } else {
            runner.retention_overdue
        },
        deleted_early: load.retention.as_ref().map_or(0, Retention::deleted_early),
        events: std::mem::take(&mut runner.events),
        is_interrupted: stop.is_requested(),
        violations: Vec::new(),
    };
    result.violations = result.find_violations();
    Ok(result)
}

/// The topic that a scenario needs.
pub fn new_topic(name: &str, scenario: &Scenario) -> NewTopic {
    let partitions = i32::try_from(scenario.topic.partitions).unwrap_or(i32::MAX);
    NewTopic {
        configs: scenario.topic.settings.clone().into_iter().collect(),
        ..NewTopic::new(name, partitions)
    }
}

/// Raises the open file limit to the hard limit, because each producer connects to every broker.
fn raise_descriptor_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // Most scenarios also run within the default limit.
    let _ = setrlimit(Resource::Nofile, limit);
}
