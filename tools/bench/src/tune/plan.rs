//! `tune plan`: sizes a cluster for a workload.

use std::path::PathBuf;

use anstyle::{AnsiColor, Style};
use clap::Args;
use corelog_analysis::plan::{Bound, Capacity, Demand, Hardware, Plan, PlanItem, ProducerProfile};
use corelog_cli::escape::Paint;
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_cli::units::{parse_bytes, parse_seconds};
use corelog_tuning::calibration_file;
use corelog_tuning::quantity::{Unit, format_number, parse_count, parse_fraction};

/// Flags that replace a calibration. They carry no information about the measurement conditions.
const MANUAL_CAPACITY_FLAGS: [&str; 2] = ["partition_mb_per_s", "partition_records_per_s"];

/// Arguments of `tune plan`.
#[derive(Args, Debug)]
pub struct PlanArguments {
    /// File written by `corelog tune calibrate`.
    #[arg(long, value_name = "FILE")]
    calibration: Option<PathBuf>,
    /// Throughput of one partition in MB/s (10^6 bytes), instead of a calibration.
    #[arg(long, value_name = "MB", value_parser = parse_count, conflicts_with = "calibration")]
    partition_mb_per_s: Option<f64>,
    /// Throughput of one partition in records per second, instead of a calibration.
    #[arg(long, value_name = "RECORDS", value_parser = parse_count, conflicts_with = "calibration")]
    partition_records_per_s: Option<f64>,
    /// Records published per second, outside the peak.
    #[arg(long, value_name = "RECORDS", value_parser = parse_count, default_value = "1M")]
    steady_records_per_s: f64,
    /// Records published per second during the daily peak. Defaults to three times the steady rate.
    #[arg(long, value_name = "RECORDS", value_parser = parse_count)]
    peak_records_per_s: Option<f64>,
    /// Records per second of the busiest key during the peak. The plan fails if one partition cannot sustain them.
    #[arg(long, value_name = "RECORDS", value_parser = parse_count)]
    key_records_per_s: Option<f64>,
    /// Duration of the peak.
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, default_value = "900s")]
    peak_duration: f64,
    /// Record size in bytes.
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes, default_value = "1000")]
    record_bytes: f64,
    /// Retention period.
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, default_value = "24h")]
    retention: f64,
    /// Plan tiered storage, with this much of the retention period on local disks.
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    local_retention: Option<f64>,
    /// The longest outage of the object store during which publishes must succeed.
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, default_value = "6h", requires = "local_retention")]
    store_outage: f64,
    /// Replication factor, with one replica per zone.
    #[arg(long, default_value_t = 3)]
    replicas: u32,
    /// Partition count, if it is already decided.
    #[arg(long)]
    partitions: Option<u32>,
    /// Number of consumer groups, each of which reads all records.
    #[arg(long, value_name = "GROUPS", default_value_t = 1)]
    consumer_groups: u32,
    /// Records that each group reads per second during the peak; the steady rate by default.
    #[arg(long, value_name = "RECORDS", value_parser = parse_count)]
    peak_consumed_records_per_s: Option<f64>,
    /// Records that each group reads per second after the peak, until it has caught up; 1.5 times the steady rate by
    /// default.
    #[arg(long, value_name = "RECORDS", value_parser = parse_count)]
    catch_up_records_per_s: Option<f64>,
    /// Spare capacity to reserve at peak load.
    #[arg(long, value_name = "SHARE", value_parser = parse_fraction, default_value = "50%")]
    headroom: f64,
    /// Target p99 acknowledgment latency.
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, default_value = "50ms", conflicts_with_all = MANUAL_CAPACITY_FLAGS)]
    target_p99: f64,
    /// Maximum producer batch size. Defaults to that of the best calibrated workload.
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes, requires = "calibration", conflicts_with_all = MANUAL_CAPACITY_FLAGS)]
    batch_bytes: Option<f64>,
    /// Number of producers. Defaults to that of the best calibrated workload, or to so many that each batch has one record.
    #[arg(long)]
    producers: Option<u32>,
    /// Number of distinct keys, 0 for none. Defaults to that of the best calibrated workload.
    #[arg(long, requires = "calibration", conflicts_with_all = MANUAL_CAPACITY_FLAGS)]
    keys: Option<u64>,
    /// Capacity of one disk.
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes, default_value = "15.36TB")]
    disk_bytes: f64,
    /// Durable write throughput of one disk in MB/s (10^6 bytes): the highest append rate from
    /// `corelog tune disk`.
    #[arg(long, value_name = "MB", value_parser = parse_count, default_value = "1500")]
    disk_mb_per_s: f64,
    /// The most drives that fit into one broker.
    #[arg(long, value_name = "DRIVES", default_value_t = 4)]
    broker_drives: u32,
    /// The most cores that one broker can have. With a calibration, brokers are like the measured ones.
    #[arg(
        long,
        value_name = "CORES",
        default_value_t = 32,
        conflicts_with = "calibration"
    )]
    broker_cores: u32,
    /// The brokers' `memory_bytes_per_core` setting.
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes, default_value = "1GiB")]
    memory_bytes_per_core: f64,
}

/// Computes the plan and prints each estimate with its formula.
pub fn run(arguments: &PlanArguments, output: &Output) -> Result<(), Failure> {
    let demand = demand(arguments);
    demand.validate().map_err(Failure::usage)?;
    let producer_profile = ProducerProfile {
        batch_bytes: arguments.batch_bytes.map(|bytes| bytes as u64),
        producers: arguments.producers,
        keys: arguments.keys,
    };
    let capacity = match &arguments.calibration {
        Some(file) => {
            let file = calibration_file::read(file).map_err(Failure::usage)?;
            Capacity::from_calibration(&file.calibration, &demand, producer_profile)
        }
        None => Capacity {
            profile: producer_profile,
            ..Capacity::from_rates(
                arguments.partition_mb_per_s.map(|rate| rate * 1e6),
                arguments.partition_records_per_s,
            )
        },
    };
    let hardware = Hardware {
        disk_bytes: Some(arguments.disk_bytes),
        disk_bytes_per_s: Some(arguments.disk_mb_per_s * 1e6),
        broker_cores: arguments.broker_cores,
        broker_drives: arguments.broker_drives,
        memory_bytes_per_core: arguments.memory_bytes_per_core,
    };
    let plan = Plan::new(demand, &capacity, &hardware).map_err(Failure::usage)?;
    output.result(&plan, format_plan)
}

fn demand(arguments: &PlanArguments) -> Demand {
    let steady = arguments.steady_records_per_s;
    Demand {
        steady_records_per_s: steady,
        peak_records_per_s: arguments.peak_records_per_s.unwrap_or(steady * 3.0),
        key_records_per_s: arguments.key_records_per_s,
        peak_s: arguments.peak_duration,
        record_bytes: arguments.record_bytes.round(),
        retention_s: arguments.retention,
        local_retention_s: arguments.local_retention,
        store_outage_s: arguments.store_outage,
        replicas: arguments.replicas,
        partitions: arguments.partitions,
        consumer_groups: arguments.consumer_groups,
        peak_consumed_records_per_s: arguments.peak_consumed_records_per_s.unwrap_or(steady),
        catch_up_records_per_s: arguments.catch_up_records_per_s.unwrap_or(steady * 1.5),
        headroom: arguments.headroom,
        ack_p99_s: arguments.target_p99,
    }
}

fn format_plan(plan: &Plan) -> String {
    let demand = &plan.workload;
    let bold = Paint(Style::new().bold());
    let mut text = format!("{}\n\n{bold}Workload{bold:#}\n", plan.conclusion.join("\n"));
    text += &format!(
        "{} records/s of {}, with a daily peak of {} records/s for {}; retention {}, {} \
         replicas.\nTarget p99 acknowledgment latency {} ms, {}% headroom.\n",
        format_number(demand.steady_records_per_s),
        Unit::Bytes.format(demand.record_bytes),
        format_number(demand.peak_records_per_s),
        Unit::Seconds.format(demand.peak_s),
        Unit::Seconds.format(demand.retention_s),
        demand.replicas,
        format_number(demand.ack_p99_s * 1e3),
        format_number(demand.headroom * 100.0),
    );
    if let Some(local_s) = demand.local_retention_s {
        let [local, outage] =
            [local_s, demand.store_outage_s].map(|seconds| Unit::Seconds.format(seconds));
        text += &format!(
            "Tiered storage with a local retention of {local}, and a store outage of up to {outage}.\n"
        );
    }
    let estimates = || plan.sections.iter().flat_map(|section| &section.items);
    let width = estimates()
        .map(|estimate| estimate.name.len())
        .max()
        .unwrap_or(0);
    for section in &plan.sections {
        text += &format!("\n{bold}{}{bold:#}\n", section.title);
        for estimate in &section.items {
            text += &format_estimate(estimate, width);
        }
    }
    let mut notes: Vec<(&str, Vec<&str>)> = Vec::new();
    for estimate in estimates() {
        for note in &estimate.notes {
            match notes.iter_mut().find(|(existing, _)| existing == note) {
                Some((_, names)) => names.push(estimate.name),
                None => notes.push((note, vec![estimate.name])),
            }
        }
    }
    if !notes.is_empty() {
        text += &format!("\n{bold}Notes{bold:#}\n");
    }
    for (note, names) in notes {
        text += &format!("  {}:\n      {note}\n", names.join(", "));
    }
    text.trim_end().to_owned()
}

/// Formats an estimate, followed by its formula in symbolic and numeric form.
fn format_estimate(estimate: &PlanItem, width: usize) -> String {
    let style = Paint(match (estimate.value, estimate.bound) {
        (None, _) => AnsiColor::Yellow.on_default(),
        (_, Bound::Exact) => AnsiColor::Green.on_default(),
        _ => Style::new(),
    });
    let limit = estimate.limited_by.as_ref();
    let limit = limit.map_or_else(String::new, |limit| format!(", limited by {limit}"));
    let dimmed = Paint(Style::new().dimmed());
    let mut text = format!(
        "  {:width$}  {style}{}{style:#}{limit}\n      {dimmed}{}{dimmed:#}\n",
        estimate.name,
        estimate.value_text(),
        estimate.formula
    );
    if estimate.value.is_some() {
        text += &format!(
            "      {dimmed}= {}{dimmed:#}\n",
            estimate.substituted_formula()
        );
    }
    text
}
