//! `cluster latency`: where publishes spend their time.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use clap::Args;
use corelog_api::operations;
use corelog_api::performance::{Histogram, LatencyQuery, PublishLatency, Resources};
use corelog_client::admin::{AdminClient, AdminError};
use serde::Serialize;

use super::ConnectionArguments;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Cell, Table, cell, optional_cell};
use crate::units::SECONDS;

/// Arguments of `latency`.
#[derive(Args, Debug)]
pub struct LatencyArguments {
    /// How long to measure. With 0, show everything since each broker started.
    #[arg(long = "duration", value_name = "DURATION", default_value = "5s", value_parser = SECONDS.range::<u64>(0..=86_400))]
    seconds: u64,
    /// Defaults to all tenants for operators and monitors, and to your own for others.
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Serialize)]
struct Report {
    stages: Vec<Stage>,
    brokers: Vec<Broker>,
}

#[derive(Serialize)]
struct Stage {
    stage: &'static str,
    mean_us: Option<u64>,
    p50_us: Option<u64>,
    p99_us: Option<u64>,
    p999_us: Option<u64>,
}

#[derive(Serialize)]
struct Broker {
    id: u32,
    requests: u64,
    p99_us: Option<u64>,
    longest_stage: Option<&'static str>,
    busiest_core: Option<f64>,
    busiest_drive: Option<f64>,
}

/// The counts of one broker. Only a report for all tenants has its resources.
#[derive(Default)]
struct Sample {
    publish: PublishLatency,
    resources: Resources,
}

pub(super) fn run(arguments: &LatencyArguments, output: &Output) -> Result<(), Failure> {
    let admin = arguments.connection.discover()?;
    let query = LatencyQuery {
        tenant: arguments.tenant.clone(),
    };
    let first = sample_all(&admin, &query, output)?;
    let (before, after) = if arguments.seconds == 0 {
        (
            first.keys().map(|id| (*id, Sample::default())).collect(),
            first,
        )
    } else {
        thread::sleep(Duration::from_secs(arguments.seconds));
        (first, sample_all(&admin, &query, output)?)
    };
    output.result(&summarize(&before, &after), format_report)
}

/// Asks all brokers at once. Fails only if none responds.
fn sample_all(
    admin: &AdminClient,
    query: &LatencyQuery,
    output: &Output,
) -> Result<BTreeMap<u32, Sample>, Failure> {
    let results: Vec<_> = thread::scope(|scope| {
        let spawn = |address: &String| {
            let broker = admin.for_broker(address);
            scope.spawn(move || sample(&broker, query).map_err(Failure::from))
        };
        let threads: Vec<_> = admin.addresses().iter().map(spawn).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a request panicked"))
            .collect()
    });
    let has_sample = results.iter().any(Result::is_ok);
    let mut samples = BTreeMap::new();
    for (address, result) in admin.addresses().iter().zip(results) {
        match result {
            Ok((id, sample)) => drop(samples.insert(id, sample)),
            Err(failure) if has_sample => output.note(&format!(
                "skipped the broker at {address}: {}",
                failure.message
            )),
            Err(failure) => return Err(failure),
        }
    }
    Ok(samples)
}

fn sample(broker: &AdminClient, query: &LatencyQuery) -> Result<(u32, Sample), AdminError> {
    let latency = broker.call(&operations::describe_latency(query))?;
    let resources = match latency.tenant {
        Some(_) => Resources::default(),
        None => broker.call(&operations::describe_resources())?,
    };
    let publish = latency.publish;
    Ok((latency.broker_id, Sample { publish, resources }))
}

fn summarize(before: &BTreeMap<u32, Sample>, after: &BTreeMap<u32, Sample>) -> Report {
    let mut sum = PublishLatency::default();
    let mut brokers = Vec::new();
    for (id, earlier) in before {
        let Some(sample) = after.get(id) else {
            continue;
        };
        let publish = sample.publish.since(&earlier.publish);
        sum.merge(&publish);
        let stages = publish
            .stages()
            .into_iter()
            .filter(|(_, times)| times.sum_us > 0);
        let cores = sample.resources.core_utilization(&earlier.resources);
        let drives = sample.resources.drive_utilization(&earlier.resources);
        brokers.push(Broker {
            id: *id,
            requests: publish.total.count(),
            p99_us: publish.total.quantile_us(0.99),
            longest_stage: stages
                .max_by_key(|(_, times)| times.sum_us)
                .map(|(stage, _)| stage),
            busiest_core: cores.into_iter().reduce(f64::max),
            busiest_drive: drives.into_iter().flatten().reduce(f64::max),
        });
    }
    let describe = |(stage, times): (&'static str, &Histogram)| Stage {
        stage,
        mean_us: times.mean_us(),
        p50_us: times.quantile_us(0.5),
        p99_us: times.quantile_us(0.99),
        p999_us: times.quantile_us(0.999),
    };
    let stages = sum.stages().into_iter().chain([("total", &sum.total)]);
    Report {
        stages: stages.map(describe).collect(),
        brokers,
    }
}

fn format_report(report: &Report) -> String {
    let stages = report.stages.iter().map(|stage| {
        [
            cell(stage.stage),
            ms(stage.mean_us),
            ms(stage.p50_us),
            ms(stage.p99_us),
            ms(stage.p999_us),
        ]
    });
    let brokers = report.brokers.iter().map(|broker| {
        [
            cell(broker.id),
            cell(broker.requests),
            ms(broker.p99_us),
            optional_cell(broker.longest_stage),
            percent(broker.busiest_core),
            percent(broker.busiest_drive),
        ]
    });
    let header = [
        "BROKER",
        "REQUESTS",
        "P99 MS",
        "LONGEST STAGE",
        "BUSIEST CORE",
        "BUSIEST DRIVE",
    ];
    format!(
        "{}\n\n{}",
        Table::new(["STAGE", "MEAN MS", "P50 MS", "P99 MS", "P99.9 MS"], stages),
        Table::new(header, brokers)
    )
}

fn ms(time_us: Option<u64>) -> Cell {
    optional_cell(time_us.map(|time_us| format!("{:.2}", time_us as f64 / 1e3)))
}

fn percent(fraction: Option<f64>) -> Cell {
    optional_cell(fraction.map(|fraction| format!("{:.0}%", fraction * 100.0)))
}
