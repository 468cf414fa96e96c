//! `cluster rebalance`: evens out the replicas of the brokers.

use std::thread;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use clap::Args;
use corelog_api::cluster::{self, ClusterChange};
use corelog_api::rebalance::{self, Rebalance, RebalancePlan, RebalanceState};
use corelog_client::admin::AdminClient;

use super::ConnectionArguments;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::table::{Table, cell};
use crate::units::{counted, format_duration_ms};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The interval between progress lines when there is no terminal.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);

/// How long the command waits for a controller, which may change during a rebalance.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments of `rebalance`.
#[derive(Args, Debug)]
pub struct RebalanceArguments {
    /// Show what would move, and change nothing.
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Start the rebalance without waiting for its end.
    #[arg(long, group = "mode")]
    no_wait: bool,
    /// Show the progress of the current rebalance.
    #[arg(long, group = "mode")]
    status: bool,
    /// Discard the unfinished moves, and suspend automatic rebalancing until the next `cluster rebalance`.
    #[arg(long, group = "mode")]
    cancel: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

pub(super) fn run(arguments: &RebalanceArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    if arguments.dry_run {
        return output.result(&brokers.call(&rebalance::plan())?, format_plan);
    }
    if arguments.cancel {
        brokers.call(&cluster::change(&ClusterChange::CancelRebalance {}))?;
    } else if !arguments.status {
        brokers.call(&cluster::change(&ClusterChange::Rebalance {}))?;
    }
    if arguments.cancel || arguments.status || arguments.no_wait {
        return output.result(&brokers.call(&rebalance::describe())?, format_progress);
    }
    let result = wait(&brokers, output)?;
    if result.state == RebalanceState::Cancelled {
        return Err(Failure::new(format_progress(&result)));
    }
    output.result(&result, |result| match result.done.replicas {
        0 => String::from("nothing to move"),
        _ => format!("moved {}", format_done(result)),
    })
}

fn wait(brokers: &AdminClient, output: &Output) -> Result<Rebalance, Failure> {
    let bar = output.progress(Some(1), Unit::Fraction);
    let (mut answered_at, mut noted_at) = (Instant::now(), Instant::now());
    let result = loop {
        match brokers.call(&rebalance::describe()) {
            Ok(progress) if progress.state == RebalanceState::Running => {
                answered_at = Instant::now();
                // The replicas count too, so that the bar also advances for empty logs.
                let [done, total] = [progress.done, progress.total]
                    .map(|usage| usage.bytes.saturating_add(usage.replicas));
                bar.set_length(total.max(1));
                bar.set_position(done);
                bar.set_message(format_progress(&progress));
                if bar.is_hidden() && noted_at.elapsed() >= NOTE_INTERVAL {
                    noted_at = answered_at;
                    output.note(&format_progress(&progress));
                }
            }
            Err(_) if answered_at.elapsed() < CONTROLLER_TIMEOUT => {
                bar.set_message("waiting for the controller")
            }
            result => break result,
        }
        thread::sleep(POLL_INTERVAL);
    };
    bar.finish_and_clear();
    Ok(result?)
}

fn format_done(progress: &Rebalance) -> String {
    format!(
        "{} ({})",
        counted(progress.done.replicas, "replica"),
        ByteSize(progress.done.bytes)
    )
}

fn format_progress(progress: &Rebalance) -> String {
    let Rebalance { total, done, .. } = progress;
    let wait = progress
        .waits_for_broker
        .map(|id| format!("waiting for broker {id}"));
    match progress.state.known() {
        Some(RebalanceState::Running) if total.replicas == 0 => {
            wait.unwrap_or_else(|| "the rebalance is being planned".into())
        }
        Some(RebalanceState::Running) => {
            let outlook = match progress.remaining_ms {
                _ if progress.copying == 0 => {
                    wait.unwrap_or_else(|| "waiting for other replica changes".into())
                }
                Some(remaining_ms) => format!("{} left", format_duration_ms(remaining_ms)),
                None => wait.unwrap_or_else(|| "time left unknown".into()),
            };
            format!(
                "moved {} of {}, {} of {}, {outlook}",
                done.replicas,
                counted(total.replicas, "replica"),
                ByteSize(done.bytes),
                ByteSize(total.bytes)
            )
        }
        Some(RebalanceState::Cancelled) => String::from(
            "the rebalance was cancelled; automatic rebalancing resumes with the next `corelog cluster rebalance`",
        ),
        _ if done.replicas == 0 => String::from("no rebalance is running"),
        _ => format!(
            "no rebalance is running; the last one moved {}",
            format_done(progress)
        ),
    }
}

fn format_plan(plan: &RebalancePlan) -> String {
    let summary = match plan.total.replicas {
        0 => String::from("nothing to move"),
        replicas => format!(
            "would move {} ({}), which takes at least {} at the rate limit",
            counted(replicas, "replica"),
            ByteSize(plan.total.bytes),
            format_duration_ms(plan.copy_ms)
        ),
    };
    if plan.brokers.is_empty() {
        return summary;
    }
    let rows = plan.brokers.iter().map(|broker| {
        let (before, after) = (broker.before, broker.after);
        let sizes = |before, after| cell(format!("{} -> {}", ByteSize(before), ByteSize(after)));
        [
            cell(broker.id),
            cell(&broker.zone),
            cell(format!("{} -> {}", before.replicas, after.replicas)),
            sizes(before.bytes, after.bytes),
            sizes(before.load_bytes_per_s, after.load_bytes_per_s),
        ]
    });
    let table = Table::new(["BROKER", "ZONE", "REPLICAS", "SIZE", "LOAD/S"], rows);
    format!("{table}\n\n{summary}")
}
