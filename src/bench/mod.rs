//! `bench publish|consume|round-trip|run`: load generation and measurement for any Kafka-compatible
//! broker.

pub mod broker_process;
pub mod brokers;
mod consume;
mod precise_timer;
mod producer;
pub mod publish;
mod report;
mod round_trip;
mod scenario;
mod workload;

use clap::Subcommand;

use crate::failure::Failure;
use crate::output::Output;
use crate::signals::runtime;

/// The benchmark to run.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Publish records and measure throughput and acknowledgment latency.
    Publish(publish::PublishArguments),
    /// Consume and measure throughput.
    Consume(consume::ConsumeArguments),
    /// Publish and consume records, and measure end-to-end latency.
    RoundTrip(round_trip::RoundTripArguments),
    /// Run a scenario: start brokers, apply load in phases, inject failures and verify every
    /// record.
    Run(Box<scenario::RunArguments>),
}

/// Runs the command on the current thread, leaving the other CPUs to the broker.
pub fn run(command: &BenchCommand, output: &Output) -> Result<(), Failure> {
    runtime()?.block_on(async {
        match command {
            BenchCommand::Publish(arguments) => publish::run(arguments, output).await,
            BenchCommand::Consume(arguments) => consume::run(arguments, output).await,
            BenchCommand::RoundTrip(arguments) => round_trip::run(arguments, output).await,
            BenchCommand::Run(arguments) => scenario::run(arguments, output).await,
        }
    })
}
