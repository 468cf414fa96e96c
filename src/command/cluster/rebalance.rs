//! `cluster rebalance`, which evens out the replicas of the brokers, and `cluster pins`.

use std::thread;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use clap::Args;
use corelog_api::cluster::ClusterChange;
use corelog_api::operations;
use corelog_api::rebalance::{Rebalance, RebalancePlan, RebalanceState};
use corelog_client::admin::AdminClient;
use serde::Serialize;

use super::{ConnectionArguments, NO_CONTROLLER, status};
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::table::{Table, cell};
use crate::units::{counted, format_duration_ms};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The interval between progress lines when there is no terminal.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);

/// How long the command waits for a controller, which may change during a rebalance.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long `--cancel` waits for the moves in progress to be withdrawn or to finish.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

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
    if status(&brokers).is_ok_and(|status| status.controller_id.is_none()) {
        if arguments.status {
            return Err(Failure::new(format!(
                "the progress is unknown: {NO_CONTROLLER}; see `corelog cluster health`"
            )));
        }
        // The requests below wait for an election.
        output.note(&format!("waiting: {NO_CONTROLLER}"));
    }
    if arguments.dry_run {
        note_pins("would remove", &read_pins(&brokers)?, output);
        return output.result(&brokers.call(&operations::plan_rebalance())?, format_plan);
    }
    if arguments.cancel {
        return output.result(&cancel(&brokers)?, format_progress);
    }
    if !arguments.status {
        let pins = read_pins(&brokers)?;
        brokers.call(&operations::change_cluster(&ClusterChange::Rebalance {}))?;
        note_pins("removed", &pins, output);
    }
    if arguments.status || arguments.no_wait {
        return output.result(
            &brokers.call(&operations::describe_rebalance())?,
            format_progress,
        );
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

fn note_pins(action: &str, pins: &[PinnedPartition], output: &Output) {
    if !pins.is_empty() {
        let pins = counted(pins.len(), "pin");
        output.note(&format!(
            "{action} {pins}, so replicas that were placed by hand may move"
        ));
    }
}

fn cancel(brokers: &AdminClient) -> Result<Rebalance, Failure> {
    brokers.call(&operations::change_cluster(
        &ClusterChange::CancelRebalance {},
    ))?;
    let cancelled_at = Instant::now();
    loop {
        let progress = brokers.call(&operations::describe_rebalance())?;
        if progress.copying == 0 || cancelled_at.elapsed() >= CANCEL_TIMEOUT {
            return Ok(progress);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn wait(brokers: &AdminClient, output: &Output) -> Result<Rebalance, Failure> {
    let bar = output.progress(Some(1), Unit::Fraction);
    let mut answered_at = Instant::now();
    let mut noted_at = Instant::now();
    let result = loop {
        match brokers.call(&operations::describe_rebalance()) {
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
        Some(RebalanceState::Cancelled) => {
            let kept = counted(done.replicas, "finished move");
            let pending = match progress.copying {
                0 => String::new(),
                copying => format!(", with {copying} yet to finish or be withdrawn"),
            };
            format!(
                "the rebalance was cancelled and kept {kept}{pending}; automatic rebalancing resumes with the next `corelog cluster rebalance`"
            )
        }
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
        replicas if plan.total.bytes == 0 => {
            format!("would move {}", counted(replicas, "empty replica"))
        }
        replicas if plan.copy_ms == 0 => format!(
            "would move {} ({})",
            counted(replicas, "replica"),
            ByteSize(plan.total.bytes)
        ),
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
        let before = broker.before;
        let after = broker.after;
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

#[derive(Serialize)]
struct PinnedPartition {
    topic: String,
    partition: usize,
    brokers: Vec<u32>,
}

fn read_pins(brokers: &AdminClient) -> Result<Vec<PinnedPartition>, Failure> {
    let mut pins = Vec::new();
    for topic in brokers.list(operations::list_partitions())? {
        for (partition, placement) in topic.partitions.iter().enumerate() {
            if placement.pinned {
                let brokers = placement.replicas.iter().map(|replica| replica.broker);
                pins.push(PinnedPartition {
                    topic: topic.name.clone(),
                    partition,
                    brokers: brokers.collect(),
                });
            }
        }
    }
    Ok(pins)
}

pub(super) fn list_pins(connection: &ConnectionArguments, output: &Output) -> Result<(), Failure> {
    let pins = read_pins(&connection.discover()?)?;
    output.list(&pins, |pins| {
        let rows = pins.iter().map(|pin| {
            let brokers = Vec::from_iter(pin.brokers.iter().map(u32::to_string));
            [
                cell(&pin.topic),
                cell(pin.partition),
                cell(brokers.join(",")),
            ]
        });
        Table::new(["TOPIC", "PARTITION", "BROKERS"], rows)
    })
}
