//! Measures how long partitions are unavailable to producers when one of three brokers is killed or
//! paused.

use std::collections::BTreeMap;
use std::error::Error;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use corelog_analysis::scenario::Scenario;
use corelog_harness::clients::CLIENTS;
use corelog_harness::zones::TestCluster;
use corelog_load::scenario::Background;

/// How long the failed broker stays down.
const DOWNTIME: Duration = Duration::from_secs(6);

/// Time under load before each failure. franz-go refreshes metadata at most every 5 s, counted from its start.
const WARM_UP: Duration = Duration::from_secs(6);

const TOPIC: &str = "orders";

/// Kills a partition leader under load, in every second round the controller, and reports the time from then to the next
/// acknowledgement of the last partition.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of failures to inject.
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// Number of partitions, each with its own producer.
    #[arg(long, default_value_t = 16)]
    partitions: i32,
    /// How the broker fails.
    #[arg(long, value_enum, default_value_t = FailureMode::Kill)]
    failure: FailureMode,
    /// Measure these clients with default settings instead of the native client. CORELOG_CLIENTS names their directory.
    #[arg(long, value_delimiter = ',', value_parser = ["java", "confluent-kafka", "franz-go"], conflicts_with = "failure")]
    clients: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum FailureMode {
    /// SIGKILL, followed by a restart.
    Kill,
    /// SIGSTOP, followed by SIGCONT.
    Stop,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("failover: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    let mut zones = TestCluster::start()?;
    let addresses = zones.addresses();
    let partitions = arguments.partitions;
    zones.create_topic(TOPIC, partitions)?;
    let load = if arguments.clients.is_empty() {
        let scenario = Scenario::probes(partitions.cast_unsigned());
        Some(Background::start(scenario, TOPIC, &addresses, &[])?)
    } else {
        None
    };
    let clients = CLIENTS
        .iter()
        .filter(|client| arguments.clients.iter().any(|name| name == client.name));
    let mut failures = Vec::new();
    let mut results: BTreeMap<(&str, bool), Vec<Duration>> = BTreeMap::new();
    for round in 0..arguments.rounds {
        zones.spread_leaders(TOPIC, partitions)?;
        let probes: Vec<_> = clients
            .clone()
            .map(|client| {
                (
                    client.name,
                    client.probe(&addresses.join(","), TOPIC, partitions),
                )
            })
            .collect();
        std::thread::sleep(WARM_UP);
        let is_controller = round % 2 == 1;
        let victim =
            (zones.controller_index()? + usize::from(!is_controller)) % zones.brokers.len();
        let broker = &mut zones.brokers[victim];
        let failure = Instant::now();
        failures.push((failure, is_controller));
        match arguments.failure {
            FailureMode::Kill => broker.kill9()?,
            FailureMode::Stop => broker.signal(libc::SIGSTOP)?,
        }
        std::thread::sleep(DOWNTIME);
        eprint!("{} of {}", round + 1, arguments.rounds);
        for (name, probe) in probes {
            let time = probe.recovery_time(failure);
            eprint!(", {name} {:.2} s", time.as_secs_f64());
            results.entry((name, is_controller)).or_default().push(time);
        }
        eprintln!();
        match arguments.failure {
            FailureMode::Kill => drop(broker.restart()?),
            FailureMode::Stop => broker.signal(libc::SIGCONT)?,
        }
        zones.wait_fully_replicated()?;
    }
    if let Some(load) = load {
        load.wait_for_progress()?;
        if let Some(violation) = load.finish()?.verdict.violations.pop() {
            return Err(violation.into());
        }
        let partitions = load.ack_times();
        for (failure, is_controller) in failures {
            let next = partitions.iter().filter_map(|times| {
                let next = times.get(times.partition_point(|time| *time < failure))?;
                Some(next.duration_since(failure))
            });
            results
                .entry(("native", is_controller))
                .or_default()
                .extend(next.max());
        }
    }
    println!("| client | the broker was the controller | times | median s | worst s |");
    println!("| --- | --- | --- | --- | --- |");
    for ((client, is_controller), mut times) in results {
        times.sort();
        if let (Some(median), Some(worst)) = (times.get(times.len() / 2), times.last()) {
            let median = median.as_secs_f64();
            let worst = worst.as_secs_f64();
            let controller = if is_controller { "yes" } else { "no" };
            println!(
                "| {client} | {controller} | {} | {median:.2} | {worst:.2} |",
                times.len()
            );
        }
    }
    Ok(())
}
