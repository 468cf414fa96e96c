//! The command line of the cost benchmark: `cargo run --release -p corelog-cost -- --help`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Parser;
use corelog_cost::{SHAPES, SITUATIONS, Scenario};

/// Tells the process that it runs under callgrind.
const PROFILED_VARIABLE: &str = "CORELOG_COST_PROFILED";

/// Counts the cost of a record in a cluster on a virtual clock.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(flatten)]
    scenario: Scenario,
    /// Print a table for all cluster shapes, rates, partition counts and producer counts of the target load.
    #[arg(long, conflicts_with_all = ["brokers", "cores", "rate", "partitions", "producers"])]
    target: bool,
    /// Print what an ordered share group costs in each situation, with --records messages.
    #[arg(long, conflicts_with_all = ["target", "callgrind"])]
    delivery: bool,
    /// Also count instructions with callgrind. The profile of all cores is left in FILE.1, and that of the busiest in FILE.2.
    #[arg(long, value_name = "FILE", conflicts_with = "target")]
    callgrind: Option<PathBuf>,
}

fn main() -> Result<(), Box<dyn Error>> {
    let Arguments {
        scenario,
        target,
        delivery,
        callgrind,
    } = Arguments::parse();
    match callgrind {
        Some(file) if std::env::var_os(PROFILED_VARIABLE).is_some() => {
            print_profile(&scenario, &file)?
        }
        Some(file) => run_under_callgrind(&file)?,
        None if target => print_target_table(&scenario),
        None if delivery => print_delivery_table(scenario.records),
        None => println!("{}", scenario.run()),
    }
    Ok(())
}

fn run_under_callgrind(file: &Path) -> Result<(), Box<dyn Error>> {
    let status = Command::new("valgrind")
        .args([
            "--quiet",
            "--tool=callgrind",
            "--instr-atstart=no",
            "--collect-atstart=no",
        ])
        .arg(format!("--callgrind-out-file={}", file.display()))
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .env(PROFILED_VARIABLE, "1")
        .status()
        .map_err(|error| {
            format!("failed to start valgrind: {error}; install it, or omit --callgrind")
        })?;
    if !status.success() {
        return Err(format!("valgrind ended with {status}").into());
    }
    Ok(())
}

fn print_profile(scenario: &Scenario, file: &Path) -> Result<(), Box<dyn Error>> {
    let [all, busiest] = scenario.profile();
    let total = all.per_replica(instructions(file, 1)?);
    let busiest = busiest.per_second(instructions(file, 2)?);
    println!(
        "{all}\n{:<14} {total:>22.0} {busiest:>24.0}",
        "instructions"
    );
    Ok(())
}

/// The instructions in callgrind's dump with this number.
fn instructions(file: &Path, dump: u32) -> Result<u64, Box<dyn Error>> {
    let path = format!("{}.{dump}", file.display());
    let profile = std::fs::read_to_string(&path)
        .map_err(|error| format!("failed to read {path}: {error}"))?;
    let totals = profile
        .lines()
        .find_map(|line| line.strip_prefix("totals: "));
    Ok(totals
        .ok_or_else(|| format!("{path} has no totals"))?
        .parse()?)
}

fn print_delivery_table(messages: u64) {
    println!("| situation | bytes read | bytes written | round trips |\n| --- | --- | --- | --- |");
    for situation in SITUATIONS {
        let report = situation.run(messages);
        println!(
            "| {} | {:.2} | {:.2} | {:.3} |",
            situation.name, report.read, report.written, report.round_trips
        );
    }
    println!("\n| shape | messages | cost | with ten times as many |\n| --- | --- | --- | --- |");
    for shape in SHAPES {
        let [usual, large] = [1, 10].map(|factor| (shape.cost)(factor * shape.messages));
        println!(
            "| {} | {} | {usual:.2} | {large:.2} |",
            shape.name, shape.messages
        );
    }
}

fn print_target_table(base: &Scenario) {
    println!(
        "| brokers × cores | million records/s | partitions | producers | disk writes | bytes per byte | peer messages | core messages \
         | wakeups | allocations | busiest core | ack p99, ms |\n|{}",
        " --- |".repeat(12)
    );
    for (brokers, cores) in [(9, 8), (3, 64)] {
        for rate in [1_000_000, 3_000_000] {
            for partitions in [128, 1_000] {
                for producers in [16, 400] {
                    print_row(&Scenario {
                        brokers,
                        cores,
                        rate,
                        partitions,
                        producers,
                        ..*base
                    });
                }
            }
        }
    }
}

fn print_row(scenario: &Scenario) {
    let report = scenario.run();
    let total = report.total;
    println!(
        "| {} × {} | {} | {} | {} | {:.3} | {:.2} | {:.3} | {:.2} | {:.2} | {:.1} | {:.2} | {:.1} |",
        scenario.brokers,
        scenario.cores,
        scenario.rate / 1_000_000,
        scenario.partitions,
        scenario.producers,
        report.per_replica(total.disk_writes),
        report.write_amplification(),
        report.per_replica(total.peer_messages),
        report.per_replica(total.core_messages),
        report.per_replica(total.wakeups),
        report.per_replica(total.allocations),
        report.imbalance(),
        report.ack_p99_us as f64 / 1e3,
    );
}
