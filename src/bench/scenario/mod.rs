//! `bench run`: runs a scenario file against a whole cluster.
//!
//! A run starts the brokers, creates the topic, and connects the producers and consumers. The
//! [`Runner`] then executes the phases. Finally, the records that each group consumed are verified
//! and all resources are removed.

mod runner;
mod library;
mod load;
mod process_usage;
mod producer;
mod consumer;
mod slow_disk;
mod text;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::rc::Rc;

use clap::Args;
use corelog_client::tokio::Client;
use corelog_client::transport::{ClientSettings, NewTopic};
use corelog_tuning::plan::quantity::parse_count;
use corelog_tuning::scenario::{GroupResult, Retention, SCENARIO_FORMAT, Scenario, ScenarioResult};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::task::LocalSet;

use self::load::{Load, SharedLoad};
use self::runner::Runner;
use super::brokers::{BenchCluster, BrokerArguments};
use super::publish::durability;
use crate::command::Bootstrap;
use crate::failure::Failure;
use crate::machine::{current_machine, utc_now};
use crate::output::{Output, Unit};
use crate::signals::StopRequest;

/// Arguments of `bench run`.
#[derive(Args, Debug)]
pub struct RunArguments {
    /// A scenario file, or the name of a built-in scenario.
    #[arg(required_unless_present = "list")]
    scenario: Option<String>,
    /// List the built-in scenarios.
    #[arg(long, conflicts_with = "scenario")]
    list: bool,
    /// Print the scenario file instead of running it, for use as a template.
    #[arg(long)]
    print: bool,
    /// Multiply all durations in the scenario, including retention, by this factor, such as 0.1.
    #[arg(long, default_value_t = 1.0, value_name = "FACTOR", value_parser = parse_positive)]
    time_scale: f64,
    /// The steady rate in records per second. Overrides the configured or measured rate.
    #[arg(long, value_name = "RECORDS_PER_S", value_parser = parse_positive)]
    steady_rate: Option<f64>,
    /// Also write the result to this file as JSON.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Use running Kafka-compatible brokers, given as a comma-separated list of HOST:PORT. The
    /// scenario must not inject broker failures.
    #[arg(long, value_name = "BROKERS", conflicts_with_all = ["data_dir", "cores", "settings", "broker_cpus"])]
    bootstrap: Option<String>,
    /// Comma-separated process IDs of local brokers, for reporting their CPU and memory usage.
    #[arg(long, value_delimiter = ',', requires = "bootstrap")]
    broker_pid: Vec<u32>,
    #[command(flatten)]
    brokers: BrokerArguments,
}

fn parse_positive(text: &str) -> Result<f64, String> {
    match parse_count(text) {
        Ok(number) if number > 0.0 => Ok(number),
        _ => Err("expected a number above 0, such as 0.5 or 20k".to_owned()),
    }
}

/// Runs a scenario and prints the result.
pub async fn run(arguments: &RunArguments, output: &Output) -> Result<(), Failure> {
    let Some(name_or_path) = arguments.scenario.as_ref().filter(|_| !arguments.list) else {
        return library::list(output);
    };
    let (name, file) = library::find(name_or_path)?;
    let scenario = library::parse(&file)
        .map_err(|error| Failure::usage(format!("{name_or_path}: {error}")))?;
    if arguments.print {
        return output.result(&scenario, |_| file.trim_end().to_owned());
    }
    if arguments.bootstrap.is_some() && !scenario.events.is_empty() {
        return Err(Failure::usage(format!(
            "{name} kills or slows brokers, so it must start its own: run it without --bootstrap"
        )));
    }
    let scaled = scenario.scaled(arguments.time_scale);
    scaled
        .validate()
        .map_err(|error| Failure::usage(format!("--time-scale: {error}")))?;
    if let Some(path) = &arguments.save {
        // Fail early if the file is not writable, because a scenario may run for hours.
        let opened = fs::File::options().create(true).append(true).open(path);
        opened.map_err(|error| Failure::io(path.display(), &error))?;
    }
    let result = measure(&name, &scaled, arguments, output).await?;
    output.result(&result, text::result_text)?;
    if let Some(path) = &arguments.save {
        let text = serde_json::to_string_pretty(&result)
            .map_err(|error| Failure::new(format!("failed to serialize the result: {error}")))?;
        fs::write(path, text + "\n").map_err(|error| Failure::io(path.display(), &error))?;
    }
    match result.faults.first() {
        Some(violation) => Err(Failure::new(violation.clone())),
        None => Ok(()),
    }
}

async fn measure(
    name: &str,
    scenario: &Scenario,
    arguments: &RunArguments,
    output: &Output,
) -> Result<ScenarioResult, Failure> {
    let stop = StopRequest::listen()?;
    let created_at = utc_now();
    raise_descriptor_limit();
    let bar = output.progress(Some(scenario.seconds().ceil() as u64), Unit::Steps);
    let brokers = match arguments.bootstrap {
        Some(_) => None,
        None => {
            bar.set_message("starting brokers");
            let started = BenchCluster::start(scenario.brokers, &arguments.brokers, &stop);
            Some(started.await?)
        }
    };
    let bootstrap = match (&brokers, &arguments.bootstrap) {
        (Some(brokers), _) => brokers.bootstrap(),
        (None, addresses) => addresses.clone().unwrap_or_default(),
    };
    let bootstrap = Bootstrap { bootstrap };
    let mut client = bootstrap.connect().await?;
    let topic = format!("scenario-{}", created_at.replace(':', "-"));
    client.create_topic(&new_topic(&topic, scenario)).await?;
    client.topic(&topic).await?;
    let durability = durability(&mut client, &topic).await;
    let load = Rc::new(RefCell::new(Load::new(scenario)));
    let local = LocalSet::new();
    let mut producers = Vec::new();
    let settings = producer::producer_settings(scenario);
    for index in 0..scenario.load.producers as usize {
        let client = Client::connect(&bootstrap.bootstrap, ClientSettings::default()).await?;
        let load = Rc::clone(&load);
        let task = producer::publish(client, settings, index, topic.clone(), load);
        producers.push(local.spawn_local(task));
    }
    let consumers = start_consumers(scenario, &bootstrap.bootstrap, &topic, &load, &local);
    let mut runner = Runner {
        scenario,
        load: Rc::clone(&load),
        client,
        topic: &topic,
        retention_overdue: 0,
        brokers,
        broker_pids: arguments.broker_pid.clone(),
        producers,
        stop: stop.clone(),
        bar,
        broker_usage: Default::default(),
        slow_disks: BTreeMap::new(),
        events: Vec::new(),
    };
    let steady = arguments.steady_rate.or(scenario.load.records_per_s);
    let outcome = local
        .run_until(async {
            let outcome = runner.run(steady).await?;
            for consumer in consumers {
                // A consumer's progress is already recorded, even if its task failed.
                let _ = consumer.await;
            }
            Ok::<_, Failure>(outcome)
        })
        .await;
    let client = &mut runner.client;
    if outcome.is_err() {
        let _ = client.delete_topic(&topic).await;
    }
    let (steady_records_per_s, phases) = outcome?;
    runner.bar.finish_and_clear();
    let offsets = client.partition_offsets(&topic).await.unwrap_or_default();
    // Leave no data behind on external brokers.
    let _ = client.delete_topic(&topic).await;
    let load = load.borrow();
    let groups = scenario.groups.iter().enumerate();
    let mut result = ScenarioResult {
        format: SCENARIO_FORMAT,
        name: name.to_owned(),
        made_at: created_at,
        corelog_version: env!("CARGO_PKG_VERSION").to_owned(),
        machine: current_machine(),
        bootstrap: arguments.bootstrap.clone(),
        broker_settings: arguments.brokers.settings.iter().cloned().collect(),
        durability,
        scenario: scenario.clone(),
        steady_records_per_s,
        is_steady_measured: steady.is_none(),
        phases,
        groups: groups
            .map(|(index, group)| GroupResult {
                name: group.name.clone(),
                reading: load.group_result(index),
            })
            .collect(),
        acknowledged: load.delivery.acknowledged(),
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
        is_cut_short: stop.is_requested(),
        faults: Vec::new(),
    };
    result.faults = result.find_violations();
    Ok(result)
}

fn new_topic(name: &str, scenario: &Scenario) -> NewTopic {
    let partitions = i32::try_from(scenario.topic.partitions).unwrap_or(i32::MAX);
    NewTopic {
        configs: scenario.topic.settings.clone().into_iter().collect(),
        ..NewTopic::new(name, partitions)
    }
}

fn start_consumers(
    scenario: &Scenario,
    bootstrap: &str,
    topic: &str,
    load: &SharedLoad,
    local: &LocalSet,
) -> Vec<tokio::task::JoinHandle<()>> {
    let groups = scenario.groups.iter().enumerate();
    let consumers = groups.flat_map(|(index, group)| {
        let name = format!("{topic}-{}", group.name);
        (0..group.readers).map(move |_| (index, name.clone()))
    });
    consumers
        .map(|(index, name)| {
            let load = Rc::clone(load);
            local.spawn_local(consumer::consume(
                bootstrap.to_owned(),
                index,
                name,
                topic.to_owned(),
                load,
            ))
        })
        .collect()
}

/// Raises the open file limit to the hard limit, because each producer connects to every broker.
fn raise_descriptor_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // Most scenarios also run within the default limit.
    let _ = setrlimit(Resource::Nofile, limit);
}
