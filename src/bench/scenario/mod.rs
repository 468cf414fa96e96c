//! `bench run`: a load on a whole system, as a file says it.
//!
//! The life of a run: brokers start → the topic is made, producers and readers connect → the [`Conductor`] leads them
//! through the phases → what each group has read is judged → everything that was started is gone.

mod conductor;
mod library;
mod load;
mod process_use;
mod publishing;
mod reading;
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

use self::conductor::Conductor;
use self::load::{Load, SharedLoad};
use super::brokers::{BrokerArguments, MeasuredBrokers};
use super::publish::durability;
use crate::command::Bootstrap;
use crate::failure::Failure;
use crate::machine::{this_machine, utc_now};
use crate::output::{Output, Unit};
use crate::signals::StopRequest;

/// Arguments of `bench run`.
#[derive(Args, Debug)]
pub struct RunArguments {
    /// A file that says the scenario, or the name of one that is built in.
    #[arg(required_unless_present = "list")]
    scenario: Option<String>,
    /// List the scenarios that are built in.
    #[arg(long, conflicts_with = "scenario")]
    list: bool,
    /// Print the scenario's file instead of running it, to change it and run that.
    #[arg(long)]
    print: bool,
    /// Multiply every time of the scenario: 0.1 for a tenth, retention included.
    #[arg(long, default_value_t = 1.0, value_name = "TIMES", value_parser = parse_above_0)]
    scale_time: f64,
    /// The steady rate in records per second, instead of the one that the file says or that is measured.
    #[arg(long, value_name = "RECORDS_PER_S", value_parser = parse_above_0)]
    steady_rate: Option<f64>,
    /// Keep the result in this file as well, as JSON.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Put the load on brokers that run already, also others that speak Kafka's protocol: HOST:PORT, or several separated
    /// by commas. The scenario may do nothing to brokers then.
    #[arg(long, value_name = "BROKERS", conflicts_with_all = ["data_dir", "cores", "settings", "broker_cpus"])]
    bootstrap: Option<String>,
    /// Their processes on this machine, with commas between them, to report what they use.
    #[arg(long, value_delimiter = ',', requires = "bootstrap")]
    broker_pid: Vec<u32>,
    #[command(flatten)]
    brokers: BrokerArguments,
}

fn parse_above_0(text: &str) -> Result<f64, String> {
    match parse_count(text) {
        Ok(number) if number > 0.0 => Ok(number),
        _ => Err("give a number above 0, such as 0.5 or 20k".to_owned()),
    }
}

/// Runs a scenario and prints what it found.
pub async fn run(arguments: &RunArguments, output: &Output) -> Result<(), Failure> {
    let Some(asked) = arguments.scenario.as_ref().filter(|_| !arguments.list) else {
        return library::list(output);
    };
    let (name, file) = library::find(asked)?;
    let scenario =
        library::parse(&file).map_err(|error| Failure::usage(format!("{asked}: {error}")))?;
    if arguments.print {
        return output.result(&scenario, |_| file.trim_end().to_owned());
    }
    if arguments.bootstrap.is_some() && !scenario.events.is_empty() {
        return Err(Failure::usage(format!(
            "{name} kills or slows brokers, which it does only to those that it starts: run it without --bootstrap"
        )));
    }
    let scaled = scenario.scaled(arguments.scale_time);
    scaled
        .check()
        .map_err(|error| Failure::usage(format!("--scale-time: {error}")))?;
    if let Some(path) = &arguments.save {
        // Whoever cannot write there should know before the hours that a scenario may take.
        let opened = fs::File::options().create(true).append(true).open(path);
        opened.map_err(|error| Failure::io(path.display(), &error))?;
    }
    let result = measure(&name, &scaled, arguments, output).await?;
    output.result(&result, text::result_text)?;
    if let Some(path) = &arguments.save {
        let text = serde_json::to_string_pretty(&result)
            .map_err(|error| Failure::new(format!("result cannot be written: {error}")))?;
        fs::write(path, text + "\n").map_err(|error| Failure::io(path.display(), &error))?;
    }
    match result.faults.first() {
        Some(fault) => Err(Failure::new(fault.clone())),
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
    let made_at = utc_now();
    raise_connections();
    let bar = output.progress(Some(scenario.seconds().ceil() as u64), Unit::Steps);
    let brokers = match arguments.bootstrap {
        Some(_) => None,
        None => {
            bar.set_message("brokers start");
            let started = MeasuredBrokers::start(scenario.brokers, &arguments.brokers, &stop);
            Some(started.await?)
        }
    };
    let bootstrap = match (&brokers, &arguments.bootstrap) {
        (Some(brokers), _) => brokers.bootstrap(),
        (None, given) => given.clone().unwrap_or_default(),
    };
    let bootstrap = Bootstrap { bootstrap };
    let mut client = bootstrap.connect().await?;
    let topic = format!("scenario-{}", made_at.replace(':', "-"));
    client.create_topic(&new_topic(&topic, scenario)).await?;
    client.topic(&topic).await?;
    let durability = durability(&mut client, &topic).await;
    let load = Rc::new(RefCell::new(Load::new(scenario)));
    let local = LocalSet::new();
    let mut producers = Vec::new();
    let settings = publishing::producer_settings(scenario);
    for index in 0..scenario.load.producers as usize {
        let client = Client::connect(&bootstrap.bootstrap, ClientSettings::default()).await?;
        let load = Rc::clone(&load);
        let publishing = publishing::publish(client, settings, index, topic.clone(), load);
        producers.push(local.spawn_local(publishing));
    }
    let readers = start_readers(scenario, &bootstrap.bootstrap, &topic, &load, &local);
    let mut conductor = Conductor {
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
        used: Default::default(),
        slow_disks: BTreeMap::new(),
        events: Vec::new(),
    };
    let steady = arguments.steady_rate.or(scenario.load.records_per_s);
    let found = local
        .run_until(async {
            let found = conductor.run(steady).await?;
            for reader in readers {
                // However a reader ends, what it has read is known.
                let _ = reader.await;
            }
            Ok::<_, Failure>(found)
        })
        .await;
    let client = &mut conductor.client;
    if found.is_err() {
        let _ = client.delete_topic(&topic).await;
    }
    let (steady_records_per_s, phases) = found?;
    conductor.bar.finish_and_clear();
    let offsets = client.partition_offsets(&topic).await.unwrap_or_default();
    // Brokers that were there before are left as they were.
    let _ = client.delete_topic(&topic).await;
    let load = load.borrow();
    let groups = scenario.groups.iter().enumerate();
    let mut result = ScenarioResult {
        format: SCENARIO_FORMAT,
        name: name.to_owned(),
        made_at,
        corelog_version: env!("CARGO_PKG_VERSION").to_owned(),
        machine: this_machine(),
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
                reading: load.reading(index),
            })
            .collect(),
        acknowledged: load.delivery.acknowledged(),
        removed_by_retention: offsets.iter().map(|one| one.earliest.max(0) as u64).sum(),
        retention_overdue: if stop.is_requested() {
            0
        } else {
            conductor.retention_overdue
        },
        deleted_early: load.retention.as_ref().map_or(0, Retention::deleted_early),
        events: std::mem::take(&mut conductor.events),
        is_cut_short: stop.is_requested(),
        faults: Vec::new(),
    };
    result.faults = result.find_faults();
    Ok(result)
}

fn new_topic(name: &str, scenario: &Scenario) -> NewTopic {
    let partitions = i32::try_from(scenario.topic.partitions).unwrap_or(i32::MAX);
    NewTopic {
        configs: scenario.topic.settings.clone().into_iter().collect(),
        ..NewTopic::new(name, partitions)
    }
}

fn start_readers(
    scenario: &Scenario,
    bootstrap: &str,
    topic: &str,
    load: &SharedLoad,
    local: &LocalSet,
) -> Vec<tokio::task::JoinHandle<()>> {
    let groups = scenario.groups.iter().enumerate();
    let readers = groups.flat_map(|(index, group)| {
        let name = format!("{topic}-{}", group.name);
        (0..group.readers).map(move |_| (index, name.clone()))
    });
    readers
        .map(|(index, name)| {
            let load = Rc::clone(load);
            local.spawn_local(reading::read(
                bootstrap.to_owned(),
                index,
                name,
                topic.to_owned(),
                load,
            ))
        })
        .collect()
}

/// Lets this process have as many connections as the kernel grants it: each producer has one for every broker.
fn raise_connections() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // Most scenarios need few.
    let _ = setrlimit(Resource::Nofile, limit);
}
