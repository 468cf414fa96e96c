//! `cluster drive`: formats, lists and drains drives, and moves replicas between the drives of a broker.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use corelog_api::cluster::Cluster;
use corelog_api::drives::{Drive, DriveChange, DriveQuery, DriveState, SpaceLevel};
use corelog_api::operations;
use corelog_client::admin::AdminClient;
use corelog_node::data_directory::format_drive;
use serde::Serialize;

use super::ConnectionArguments;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::table::{Severity, Table, cell, comma_separated, optional_cell};
use crate::units::{counted, format_duration_ms};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The interval between progress lines when there is no terminal.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);

/// A command stops waiting if no replica of the broker moves for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Subcommands of `cluster drive`.
#[derive(Debug, Subcommand)]
pub enum DriveCommand {
    /// Prepare directories on this host for `data_dirs`. Run it once for each new drive, as the broker's user. It deletes nothing.
    Format {
        /// One directory on each drive. Created if it does not exist.
        #[arg(required = true)]
        directories: Vec<PathBuf>,
    },
    /// Show the state, the space and the replicas of each drive.
    List {
        /// Show only the drives of this broker.
        #[arg(long)]
        broker: Option<u32>,
        /// Show which partitions of this topic are on each drive.
        #[arg(long)]
        topic: Option<String>,
        #[command(flatten)]
        connection: ConnectionArguments,
    },
    /// Move all replicas of a drive to the broker's other drives. The drain continues if the command is interrupted.
    Drain {
        /// Start the drain without waiting for its end.
        #[arg(long)]
        no_wait: bool,
        /// End the drain, so that the drive receives replicas again.
        #[arg(long, conflicts_with = "no_wait")]
        cancel: bool,
        #[command(flatten)]
        target: DriveArguments,
    },
    /// Move a replica to another drive of its broker. Naming its current drive cancels a move.
    MoveReplica(MoveArguments),
}

/// Arguments that identify a drive.
#[derive(Args, Debug)]
pub struct DriveArguments {
    /// Broker id.
    broker: u32,
    /// Path or id of the drive.
    drive: String,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `move-replica`.
#[derive(Args, Debug)]
pub struct MoveArguments {
    /// Topic name.
    topic: String,
    /// Partition number.
    partition: u32,
    /// Id of the broker that hosts the replica.
    #[arg(long)]
    broker: u32,
    /// Path or id of the target drive.
    #[arg(long, value_name = "DRIVE")]
    to: String,
    /// Start the move without waiting for its end.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

pub(super) fn run(command: &DriveCommand, output: &Output) -> Result<(), Failure> {
    match command {
        DriveCommand::Format { directories } => directories
            .iter()
            .try_for_each(|path| format_directory(path, output)),
        DriveCommand::List {
            broker,
            topic,
            connection,
        } => {
            let query = DriveQuery {
                broker: *broker,
                topic: topic.clone(),
            };
            let list = connection
                .discover()?
                .call(&operations::list_drives(&query))?;
            for broker in &list.missing_brokers {
                output.note(&format!("broker {broker} did not report its drives"));
            }
            match topic {
                Some(_) => output.list(&list.drives, partition_table),
                None => output.list(&list.drives, drive_table),
            }
        }
        DriveCommand::Drain {
            cancel: false,
            no_wait,
            target,
        } => drain(target, *no_wait, output),
        DriveCommand::Drain {
            cancel: true,
            target,
            ..
        } => {
            let change = DriveChange::CancelDrain {
                broker: target.broker,
                drive: target.drive.clone(),
            };
            target
                .connection
                .discover()?
                .call(&operations::change_drive(&change))?;
            output.result(&change, |_| {
                format!("drive {} may receive replicas", target.drive)
            })
        }
        DriveCommand::MoveReplica(arguments) => move_replica(arguments, output),
    }
}

/// The result of `format` for one directory.
#[derive(Serialize)]
struct Formatted {
    path: String,
    /// False if the directory already belongs to a broker.
    formatted: bool,
}

fn format_directory(path: &Path, output: &Output) -> Result<(), Failure> {
    let result = Formatted {
        path: path.display().to_string(),
        formatted: format_drive(path).map_err(|error| Failure::io(path.display(), &error))?,
    };
    output.result(&result, |result| {
        if result.formatted {
            format!("formatted {}", result.path)
        } else {
            format!(
                "{} already belongs to a broker and is unchanged",
                result.path
            )
        }
    })
}

fn drain(target: &DriveArguments, no_wait: bool, output: &Output) -> Result<(), Failure> {
    let brokers = target.connection.discover()?;
    let broker = target.broker;
    let change = DriveChange::Drain {
        broker,
        drive: target.drive.clone(),
    };
    brokers.call(&operations::change_drive(&change))?;
    if no_wait {
        return output.result(&change, format_accepted);
    }
    let query = DriveQuery {
        broker: Some(broker),
        topic: None,
    };
    let drive = wait(&brokers, &query, &target.drive, output, |drive| {
        let replicas = drive.replicas + drive.incoming_replicas;
        let text = format!(
            "{} ({}) left",
            counted(replicas, "replica"),
            ByteSize(drive.log_bytes)
        );
        (replicas + drive.log_bytes, text)
    })?;
    output.result(&drive, |Drive { path, id, .. }| {
        format!(
            "drive {path} of broker {broker} is empty; to remove it, delete it from data_dirs, \
             set removed_drives = [\"{id}\"] and restart the broker"
        )
    })
}

fn move_replica(arguments: &MoveArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    let topic = &arguments.topic;
    let partition = arguments.partition;
    let change = DriveChange::MoveReplica {
        broker: arguments.broker,
        drive: arguments.to.clone(),
        topic: topic.clone(),
        partition,
    };
    brokers.call(&operations::change_drive(&change))?;
    if arguments.no_wait {
        return output.result(&change, format_accepted);
    }
    let query = DriveQuery {
        broker: Some(arguments.broker),
        topic: Some(topic.clone()),
    };
    let drive = wait(&brokers, &query, &arguments.to, output, |drive| {
        let is_pending = !drive.partitions.contains(&partition);
        (
            u64::from(is_pending),
            format!("{topic}-{partition} has not arrived"),
        )
    })?;
    output.result(&drive, |drive| {
        format!("{topic}-{partition} is on drive {}", drive.path)
    })
}

fn format_accepted(_: &DriveChange) -> String {
    String::from("change accepted; follow its progress with `corelog cluster drive list`")
}

/// Polls the drive `name` until no work remains. `remaining` returns the amount of work and its description.
fn wait(
    brokers: &AdminClient,
    query: &DriveQuery,
    name: &str,
    output: &Output,
    remaining: impl Fn(&Drive) -> (u64, String),
) -> Result<Drive, Failure> {
    let bar = output.progress(Some(1), Unit::Fraction);
    let mut most = 0;
    let mut least = u64::MAX;
    let mut progress_at = Instant::now();
    let mut noted_at = Instant::now();
    loop {
        let drives = brokers.call(&operations::list_drives(query))?.drives;
        let is_moving = drives.iter().any(|drive| drive.incoming_replicas > 0);
        let copied: u64 = drives.iter().map(|drive| drive.incoming_bytes).sum();
        let is_named =
            |drive: &Drive| drive.id == name || Path::new(&drive.path) == Path::new(name);
        let Some(drive) = drives.into_iter().find(is_named) else {
            return Err(Failure::new(format!(
                "the broker no longer has drive {name}"
            )));
        };
        let (amount, mut text) = remaining(&drive);
        if amount == 0 {
            bar.finish_and_clear();
            return Ok(drive);
        }
        if is_moving || amount < least {
            progress_at = Instant::now();
        } else if progress_at.elapsed() >= PROGRESS_TIMEOUT {
            return Err(Failure::new(format!(
                "{text}, and no replica is moving; check the state and the free space of the \
                 drives with `corelog cluster drive list`"
            )));
        }
        if copied > 0 {
            text = format!("{text}; {} copied", ByteSize(copied));
        }
        if bar.is_hidden() && noted_at.elapsed() >= NOTE_INTERVAL {
            noted_at = Instant::now();
            output.note(&text);
        }
        most = amount.max(most);
        least = amount.min(least);
        bar.set_length(most);
        bar.set_position(most - amount);
        bar.set_message(text);
        thread::sleep(POLL_INTERVAL);
    }
}

fn drive_table(drives: &[Drive]) -> Table {
    let rows = drives.iter().map(|drive| {
        let space = drive.space.as_ref();
        let is_empty = drive.replicas + drive.incoming_replicas + drive.log_bytes == 0;
        let state = match space.and_then(|space| space.level.known()) {
            _ if drive.state != DriveState::Online => {
                cell(&drive.state).with_severity(Severity::Bad)
            }
            _ if drive.draining && is_empty => cell("drained").with_severity(Severity::Warning),
            Some(SpaceLevel::Full) => cell("full").with_severity(Severity::Bad),
            Some(SpaceLevel::Low) => cell("low").with_severity(Severity::Warning),
            _ if drive.draining => cell("draining").with_severity(Severity::Warning),
            _ => cell(&drive.state).with_severity(Severity::Good),
        };
        [
            cell(drive.broker),
            cell(&drive.path),
            state,
            cell(drive.replicas),
            cell(ByteSize(drive.log_bytes)),
            optional_cell(space.map(|space| ByteSize(space.free_bytes))),
            optional_cell(space.map(|space| ByteSize(space.write_bytes_per_s))),
            optional_cell(space.and_then(|space| space.full_in_ms).map(format_minutes)),
            cell(&drive.id),
        ]
    });
    Table::new(
        [
            "BROKER", "DRIVE", "STATE", "REPLICAS", "STORED", "FREE", "WRITES/S", "FULL IN", "ID",
        ],
        rows,
    )
}

fn partition_table(drives: &[Drive]) -> Table {
    let rows = drives.iter().map(|drive| {
        [
            cell(drive.broker),
            cell(&drive.path),
            cell(comma_separated(&drive.partitions)),
        ]
    });
    Table::new(["BROKER", "DRIVE", "PARTITIONS"], rows)
}

/// A line for each broker whose free space is shrinking.
pub(super) fn format_forecasts(status: &Cluster) -> String {
    let lines = status.brokers.iter().filter_map(|broker| {
        let time = format_minutes(broker.disk_full_in_ms?);
        Some(format!(
            "\nat the current rate, a drive of broker {} is full in {time}",
            broker.id
        ))
    });
    lines.collect()
}

fn format_minutes(duration_ms: u64) -> String {
    format_duration_ms(duration_ms.div_ceil(60_000).saturating_mul(60_000))
}
