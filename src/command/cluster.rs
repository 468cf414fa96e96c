//! The `cluster` commands: status, replica placement and recovery.

mod health;
mod recovery;
mod wait;

use std::thread;
use std::time::Duration;

use clap::{Args, Subcommand};
use corelog_api::cluster::{self, BrokerState, Cluster, ClusterChange};
use corelog_client::admin::AdminClient;
use serde_json::json;

use super::http_client::ConnectionArguments;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::table::{Severity, Table, cell, optional_cell};
use crate::units::counted;

/// Interval between status requests while a broker is decommissioned.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const NO_CONTROLLER: &str = "no controller: quorum lost";

/// Subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the brokers and their leader and replica counts. Exits with 1 if there is no
    /// controller.
    #[command(visible_alias = "info")]
    Status(ConnectionArguments),
    /// Check the cluster. Exits with 0 if it is healthy, 3 if it is degraded and 1 if it is unavailable.
    Health(ConnectionArguments),
    /// Wait until all replicas are in sync, so that the next broker can be stopped.
    Wait(ConnectionArguments),
    /// Transfer leadership of a partition to another replica.
    MoveLeader(MoveLeaderArguments),
    /// Move a replica to a broker that does not host the partition yet.
    MoveReplica(MoveReplicaArguments),
    /// Add a replica to a partition.
    AddReplica(MoveLeaderArguments),
    /// Set the replicas of a partition: add, move, remove or reorder them.
    Reassign(ReassignArguments),
    /// Cancel the pending replica moves of a partition.
    CancelMoves(PartitionArguments),
    /// Stop assigning new replicas and leaders to a broker while other brokers are eligible.
    Cordon(BrokerArguments),
    /// Make a cordoned broker eligible for replicas and leaders again.
    Uncordon(BrokerArguments),
    /// Dedicate a broker to the tenants of a pool. Replicas then move to match.
    SetPool {
        #[command(flatten)]
        target: BrokerArguments,
        /// Pool name.
        pool: String,
    },
    /// Remove a broker from its pool, so that the tenants without a pool share it.
    UnsetPool(BrokerArguments),
    /// Move all replicas off a broker so that it can be removed permanently.
    Decommission(DecommissionArguments),
    /// Recover a partition from its surviving replicas after a majority is lost. Records may be
    /// lost.
    UnsafeRecover(UnsafeRecoverArguments),
    /// Rebuild the control plane from a stopped broker's data directory after most brokers are lost. Records may be lost.
    Recover(recovery::RecoverArguments),
}

/// Arguments of `move-leader` and `add-replica`.
#[derive(Args, Debug)]
pub struct MoveLeaderArguments {
    /// Topic name.
    topic: String,
    /// Partition number.
    partition: u32,
    /// Id of the target broker.
    #[arg(long, value_name = "BROKER")]
    to: u32,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `move-replica`.
#[derive(Args, Debug)]
pub struct MoveReplicaArguments {
    /// Topic name.
    topic: String,
    /// Partition number.
    partition: u32,
    /// Id of the broker that hosts the replica.
    #[arg(long, value_name = "BROKER")]
    from: u32,
    /// Id of the target broker.
    #[arg(long, value_name = "BROKER")]
    to: u32,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `reassign`.
#[derive(Args, Debug)]
pub struct ReassignArguments {
    /// The target brokers, separated by commas. Kafka's ElectLeaders prefers the first; `move-leader` changes the leader now.
    #[arg(long, value_delimiter = ',', required = true, value_name = "BROKERS")]
    replicas: Vec<u32>,
    #[command(flatten)]
    target: PartitionArguments,
}

/// Arguments of `cancel-moves`.
#[derive(Args, Debug)]
pub struct PartitionArguments {
    /// Topic name.
    topic: String,
    /// Partition number.
    partition: u32,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments that identify a broker.
#[derive(Args, Debug)]
pub struct BrokerArguments {
    /// Broker id.
    broker: u32,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `decommission`.
#[derive(Args, Debug)]
pub struct DecommissionArguments {
    /// Broker id.
    broker: u32,
    /// Wait until the broker hosts no replicas.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `unsafe-recover`.
#[derive(Args, Debug)]
pub struct UnsafeRecoverArguments {
    /// Topic name.
    topic: String,
    /// Partition number.
    partition: u32,
    /// Comma-separated brokers with surviving replicas. The other replicas must be permanently
    /// offline.
    #[arg(long, value_delimiter = ',', required = true, value_name = "BROKERS")]
    survivors: Vec<u32>,
    /// Accept that records from this offset onward may be lost. The offset is recorded in the
    /// metadata.
    #[arg(long, value_name = "OFFSET")]
    accept_loss_from: u64,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Runs the command.
pub fn run(command: &ClusterCommand, output: &Output) -> Result<(), Failure> {
    match command {
        ClusterCommand::Status(connection) => {
            let status = status(&connection.discover()?)?;
            let printed = output.result(&status, format_status);
            match status.controller_id {
                Some(_) => printed,
                None => Err(Failure::new(format!(
                    "{NO_CONTROLLER}; start the missing brokers or restore the network between them"
                ))),
            }
        }
        ClusterCommand::Health(connection) => health::check(connection, output),
        ClusterCommand::Wait(connection) => wait::wait(connection, output),
        ClusterCommand::MoveLeader(arguments) => {
            let change = ClusterChange::MoveLeader {
                topic: arguments.topic.clone(),
                partition: arguments.partition,
                to: arguments.to,
            };
            submit_change(&arguments.connection, change, output)
        }
        ClusterCommand::MoveReplica(arguments) => {
            let change = ClusterChange::MoveReplica {
                topic: arguments.topic.clone(),
                partition: arguments.partition,
                from: arguments.from,
                to: arguments.to,
            };
            submit_change(&arguments.connection, change, output)
        }
        ClusterCommand::AddReplica(arguments) => {
            let change = ClusterChange::AddReplica {
                topic: arguments.topic.clone(),
                partition: arguments.partition,
                to: arguments.to,
            };
            submit_change(&arguments.connection, change, output)
        }
        ClusterCommand::Reassign(ReassignArguments { replicas, target }) => {
            let change = ClusterChange::Reassign {
                topic: target.topic.clone(),
                partition: target.partition,
                replicas: replicas.clone(),
            };
            submit_change(&target.connection, change, output)
        }
        ClusterCommand::CancelMoves(arguments) => {
            let change = ClusterChange::CancelMoves {
                topic: arguments.topic.clone(),
                partition: arguments.partition,
            };
            submit_change(&arguments.connection, change, output)
        }
        ClusterCommand::Cordon(arguments) => {
            let change = ClusterChange::Cordon {
                broker: arguments.broker,
            };
            submit_change(&arguments.connection, change, output)
        }
        ClusterCommand::Uncordon(arguments) => {
            let change = ClusterChange::Uncordon {
                broker: arguments.broker,
            };
            submit_change(&arguments.connection, change, output)
        }
        ClusterCommand::SetPool { target, pool } => {
            let change = ClusterChange::SetPool {
                broker: target.broker,
                pool: Some(pool.clone()),
            };
            submit_change(&target.connection, change, output)
        }
        ClusterCommand::UnsetPool(target) => {
            let change = ClusterChange::SetPool {
                broker: target.broker,
                pool: None,
            };
            submit_change(&target.connection, change, output)
        }
        ClusterCommand::Decommission(arguments) => {
            let change = ClusterChange::Decommission {
                broker: arguments.broker,
            };
            submit_change(&arguments.connection, change, output)?;
            if arguments.wait {
                wait_until_empty(arguments, output)
            } else {
                Ok(())
            }
        }
        ClusterCommand::Recover(arguments) => recovery::run(arguments, output),
        ClusterCommand::UnsafeRecover(arguments) => {
            let change = ClusterChange::UnsafeRecover {
                topic: arguments.topic.clone(),
                partition: arguments.partition,
                survivors: arguments.survivors.clone(),
                accept_loss_from: arguments.accept_loss_from,
            };
            submit_change(&arguments.connection, change, output)
        }
    }
}

fn status(brokers: &AdminClient) -> Result<Cluster, Failure> {
    let rank = |status: &Cluster| u8::from(status.controller_id.is_none());
    Ok(brokers.call_best(&cluster::describe(), rank)?)
}

/// Submits a change to the controller and prints a confirmation.
fn submit_change(
    connection: &ConnectionArguments,
    change: ClusterChange,
    output: &Output,
) -> Result<(), Failure> {
    connection.discover()?.call(&cluster::change(&change))?;
    output.result(&json!(change), |_| {
        String::from("change accepted; follow its progress with `corelog cluster status`")
    })
}

fn wait_until_empty(arguments: &DecommissionArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    let replicas = || -> Result<u32, Failure> {
        let status = status(&brokers)?;
        let target = status
            .brokers
            .iter()
            .find(|broker| broker.id == arguments.broker);
        Ok(target.map_or(0, |broker| broker.replicas))
    };
    let initial = replicas()?;
    let progress = output.progress(Some(u64::from(initial)), Unit::Steps);
    loop {
        let remaining = replicas()?;
        progress.set_position(u64::from(initial.saturating_sub(remaining)));
        if remaining == 0 {
            progress.finish_and_clear();
            output.note("the broker hosts no replicas and can be shut down");
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn format_status(status: &Cluster) -> String {
    let controller = match status.controller_id {
        Some(controller) => format!("broker {controller} is the controller"),
        None => String::from(NO_CONTROLLER),
    };
    let brokers = status.brokers.iter().map(|broker| {
        let severity = match broker.state.known() {
            Some(BrokerState::Up) => Severity::Good,
            Some(BrokerState::Down | BrokerState::Unreachable) => Severity::Bad,
            _ => Severity::Warning,
        };
        [
            cell(broker.id),
            cell(&broker.zone),
            cell(&broker.state).with_severity(severity),
            cell(broker.leader_count),
            cell(broker.replicas),
            cell(broker.cores),
            optional_cell(broker.kafka.as_ref()),
            optional_cell(broker.http.as_ref()),
            optional_cell(broker.pool.as_ref()),
        ]
    });
    let brokers = Table::new(
        [
            "BROKER", "ZONE", "STATE", "LEADERS", "REPLICAS", "CORES", "KAFKA", "HTTP", "POOL",
        ],
        brokers,
    );
    let audit = status.recoveries.iter().map(recovery::describe);
    let brokers = audit.fold(brokers.to_string(), |text, record| {
        format!("{text}\n\n{record}")
    });
    let counts = status.partitions;
    let misplaced = match counts.misplaced_replicas {
        0 => String::new(),
        count => format!("\nreplicas outside their tenant's pool: {count}"),
    };
    format!(
        "cluster {} (feature level {}): {controller}\n\n{brokers}\n\n{} (including internal topics), {} leaderless, {} under-replicated{misplaced}",
        status.cluster,
        status.feature_level,
        counted(counts.partitions, "partition"),
        counts.leaderless,
        counts.under_replicated
    )
}
