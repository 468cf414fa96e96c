//! `bench publish|consume|round-trip|run`: load generation and measurement for any Kafka-compatible
//! broker. `bench faults`: the fault matrix. `bench acceptance|agent`: the test of a real cluster.

mod acceptance;
mod agent;
mod faults;
mod library;
mod load;
mod run_flags;
mod scenario;
mod scenario_report;

use clap::Subcommand;

pub use self::agent::GeneratorArguments;
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;

/// The benchmark to run.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Publish records and measure throughput and acknowledgment latency.
    Publish(load::PublishArguments),
    /// Consume and measure throughput.
    Consume(load::ConsumeArguments),
    /// Publish and consume records, and measure end-to-end latency.
    RoundTrip(load::PublishArguments),
    /// Run a scenario: start brokers, apply load in phases, inject failures and verify every
    /// record.
    Run(Box<scenario::RunArguments>),
    /// Run the fault matrix on a local three-zone cluster with security on, and write a report.
    Faults(faults::FaultsArguments),
    /// Test a cluster with a million records per second and a triple peak, verify every record, and
    /// write a report.
    Acceptance(Box<acceptance::AcceptanceArguments>),
    /// Generate load for benchmarks that run on another host with --agent.
    Agent(agent::AgentArguments),
}

/// Runs the command.
pub fn run(command: &BenchCommand, output: &Output) -> Result<(), Failure> {
    match command {
        BenchCommand::Publish(arguments) => load::publish(arguments, output),
        BenchCommand::Consume(arguments) => load::consume(arguments, output),
        BenchCommand::RoundTrip(arguments) => load::round_trip(arguments, output),
        BenchCommand::Run(arguments) => scenario::run(arguments, output),
        BenchCommand::Faults(arguments) => faults::run(arguments, output),
        BenchCommand::Acceptance(arguments) => acceptance::run(arguments, output),
        BenchCommand::Agent(arguments) => agent::run(arguments, output),
    }
}
