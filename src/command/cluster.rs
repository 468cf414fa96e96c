//! The `cluster` commands: status, replica placement and recovery.

mod decommission;
mod drain;
mod drive;
mod config;
mod health;
mod init;
mod latency;
mod rebalance;
mod recovery;
mod upgrade;
mod wait;

use std::time::Duration;

use clap::{Args, Subcommand};
use corelog_api::cluster::{BrokerState, Cluster, ClusterChange};
use corelog_api::operations;
use corelog_client::admin::AdminClient;
use serde_json::json;

use super::http_client::ConnectionArguments;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Severity, Table, cell, optional_cell};
use crate::units::{counted, parse_duration};

const NO_CONTROLLER: &str = "no controller: quorum lost";

/// Subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Write the certificates, secrets and configurations of a secured cluster, and a profile for its operator.
    Init(init::InitArguments),
    /// Show the voters, and the brokers with their leader and replica counts. Exits with 1 if there is no
    /// controller.
    #[command(visible_alias = "info")]
    Status(ConnectionArguments),
    /// Check the cluster. Exits with 0 if it is healthy, 3 if it is degraded and 1 if it is unavailable.
    Health(ConnectionArguments),
    /// Measure the latency of publishes on all brokers, and show in which stages they spend their time.
    Latency(latency::LatencyArguments),
    /// Wait until all replicas are in sync, and any one broker can be stopped and started again.
    Wait(WaitArguments),
    /// Show and change the settings that apply without a restart.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Format, list and drain the drives of the brokers, and move replicas between them.
    #[command(subcommand)]
    Drive(drive::DriveCommand),
    /// Enable the features of the version that all brokers run. The upgrade can then no longer be rolled back.
    FinalizeUpgrade(upgrade::FinalizeArguments),
    /// Remove all pins, and move replicas until the brokers of each zone and pool are even.
    /// The rebalance continues if the command is interrupted.
    Rebalance(rebalance::RebalanceArguments),
    /// Add replicas to all partitions of a topic.
    RaiseReplication {
        /// Topic name.
        topic: String,
        /// The new replication factor, at most the number of zones if the topic is `two-zones`.
        #[arg(long, value_name = "REPLICAS")]
        to: u8,
        #[command(flatten)]
        connection: ConnectionArguments,
    },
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
    /// List the partitions that were placed by hand, which automatic rebalancing does not move.
    Pins(ConnectionArguments),
    /// Let automatic rebalancing move the replicas of a partition again.
    Unpin(PartitionArguments),
    /// Stop assigning new replicas and leaders to a broker while other brokers are eligible.
    Cordon(CordonArguments),
    /// Move all leaders and the controller off a broker for maintenance, and wait until they have moved. Its replicas stay.
    /// Fails unless the broker can be stopped.
    Drain(DrainArguments),
    /// Dedicate a broker to the tenants of a pool. Replicas then move to match.
    SetPool {
        #[command(flatten)]
        target: BrokerArguments,
        /// Pool name.
        pool: String,
    },
    /// Remove a broker from its pool, so that the tenants without a pool share it.
    UnsetPool(BrokerArguments),
    /// Move all replicas and the controller vote off a broker so that it can be removed permanently.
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

/// Arguments of `cancel-moves` and `unpin`.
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

/// Arguments of `wait`.
#[derive(Args, Debug)]
pub struct WaitArguments {
    /// Wait only until this broker can be stopped.
    #[arg(long, value_name = "BROKER")]
    broker: Option<u32>,
    /// Fail after this time, such as 5m. By default there is no limit.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `cordon`.
#[derive(Args, Debug)]
pub struct CordonArguments {
    /// End the cordon, so that the broker receives replicas and leaders again.
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    target: BrokerArguments,
}

/// Arguments of `drain`.
#[derive(Args, Debug)]
pub struct DrainArguments {
    /// Move the leaders even if the broker cannot be stopped, for example while another zone is down.
    #[arg(long)]
    force: bool,
    /// End the drain, so that the leaders return.
    #[arg(long, conflicts_with = "force")]
    cancel: bool,
    #[command(flatten)]
    target: BrokerArguments,
}

/// Arguments of `decommission`.
#[derive(Args, Debug)]
pub struct DecommissionArguments {
    /// Return at once, instead of waiting until the broker can be shut down.
    #[arg(long)]
    no_wait: bool,
    /// End the decommission. The broker keeps its remaining replicas, and receives new ones.
    #[arg(long, conflicts_with = "no_wait")]
    cancel: bool,
    #[command(flatten)]
    target: BrokerArguments,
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
            let printed = output.result(&status, |status| {
                format_status(status)
                    + &drive::format_forecasts(status)
                    + &upgrade::upgrade_notice(status).unwrap_or_default()
            });
            match status.controller_id {
                Some(_) => printed,
                None => Err(Failure::new(format!(
                    "{NO_CONTROLLER}; start the missing brokers or restore the network between them"
                ))),
            }
        }
        ClusterCommand::Init(arguments) => init::run(arguments, output),
        ClusterCommand::Config(command) => config::run(command, output),
        ClusterCommand::Drive(command) => drive::run(command, output),
        ClusterCommand::FinalizeUpgrade(arguments) => upgrade::finalize(arguments, output),
        ClusterCommand::Health(connection) => health::check(connection, output),
        ClusterCommand::Latency(arguments) => latency::run(arguments, output),
        ClusterCommand::Wait(arguments) => wait::wait(arguments, output),
        ClusterCommand::Rebalance(arguments) => rebalance::run(arguments, output),
        ClusterCommand::RaiseReplication {
            topic,
            to,
            connection,
        } => {
            let change = ClusterChange::RaiseReplication {
                topic: topic.clone(),
                replication_factor: *to,
            };
            submit_change(connection, change, output)
        }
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
        ClusterCommand::Pins(connection) => rebalance::list_pins(connection, output),
        ClusterCommand::Unpin(arguments) => {
            let change = ClusterChange::Unpin {
                topic: arguments.topic.clone(),
                partition: arguments.partition,
            };
            submit_change(&arguments.connection, change, output)
        }
        ClusterCommand::CancelMoves(arguments) => {
            let change = ClusterChange::CancelMoves {
                topic: arguments.topic.clone(),
                partition: arguments.partition,
            };
            submit_change(&arguments.connection, change, output)
        }
        ClusterCommand::Cordon(CordonArguments {
            cancel: true,
            target,
        }) => cancel_cordon(&target.connection, target.broker, output),
        ClusterCommand::Cordon(CordonArguments { target, .. }) => {
            let broker = target.broker;
            submit_change(&target.connection, ClusterChange::Cordon { broker }, output)
        }
        ClusterCommand::Drain(arguments) => drain::run(arguments, output),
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
        ClusterCommand::Decommission(arguments) => decommission::run(arguments, output),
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
    Ok(brokers.call_best(&operations::describe_cluster(), rank)?)
}

/// Ends a cordon. The controller also accepts that for a broker without one, because a client may repeat the request.
fn cancel_cordon(
    connection: &ConnectionArguments,
    broker: u32,
    output: &Output,
) -> Result<(), Failure> {
    let brokers = connection.discover()?;
    // Any other state, such as `down`, can hide a cordon.
    let is_unrestricted = status(&brokers).is_ok_and(|status| {
        let mut brokers = status.brokers.iter();
        brokers.any(|listed| listed.id == broker && listed.state == BrokerState::Up)
    });
    let change = ClusterChange::CancelCordon { broker };
    brokers.call(&operations::change_cluster(&change))?;
    output.result(&json!(change), |_| {
        if is_unrestricted {
            format!("broker {broker} was not cordoned, so nothing has changed")
        } else {
            format!("broker {broker} has no cordon now")
        }
    })
}

/// Submits a change to the controller and prints a confirmation.
fn submit_change(
    connection: &ConnectionArguments,
    change: ClusterChange,
    output: &Output,
) -> Result<(), Failure> {
    connection
        .discover()?
        .call(&operations::change_cluster(&change))?;
    output.result(&json!(change), |_| match &change {
        ClusterChange::Unpin { topic, partition } => {
            format!("partition {partition} of {topic} has no pin now")
        }
        _ => String::from("change accepted; follow its progress with `corelog cluster status`"),
    })
}

/// The voters, and the state of each decommission whose broker is still running or needed.
fn format_membership(status: &Cluster) -> String {
    let voters: Vec<String> = status.voters.iter().map(u32::to_string).collect();
    let voters = if voters.is_empty() {
        String::from("unknown")
    } else {
        voters.join(", ")
    };
    let mut lines = vec![format!("controller voters: {voters}")];
    for broker in &status.brokers {
        if let Some(waits) = &broker.decommission_waits_for
            && (broker.state != BrokerState::Removed || status.voters.contains(&broker.id))
        {
            lines.push(decommission::describe(broker.id, waits));
        }
    }
    lines.join("\n")
}

fn format_status(status: &Cluster) -> String {
    let controller = match status.controller_id {
        Some(controller) => format!("broker {controller} is the controller"),
        None => String::from(NO_CONTROLLER),
    };
    let brokers = status.brokers.iter().map(|broker| {
        let severity = match broker.state.known() {
            Some(BrokerState::Up) => Severity::Good,
            Some(BrokerState::Removed) => Severity::Plain,
            Some(BrokerState::Down | BrokerState::Unreachable) => Severity::Bad,
            _ => Severity::Warning,
        };
        [
            cell(broker.id),
            cell(&broker.zone),
            cell(&broker.state).with_severity(severity),
            broker.leader_count.map_or_else(|| cell("unknown"), cell),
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
    let membership = format_membership(status);
    let counts = status.partitions;
    let changing = match counts.changing_leader {
        0 => String::new(),
        count => format!(", {count} changing leader"),
    };
    let misplaced = match counts.misplaced_replicas {
        0 => String::new(),
        count => format!("\nreplicas outside their tenant's pool: {count}"),
    };
    format!(
        "cluster {} (feature level {}): {controller}\n{membership}\n\n{brokers}\n\n{} (including internal topics), {} leaderless, {} under-replicated{changing}{misplaced}",
        status.cluster,
        status.feature_level,
        counted(counts.partitions, "partition"),
        counts.leaderless,
        counts.under_replicated
    )
}
