//! `cluster status|health|wait|move-leader|move-replica|add-replica|cancel-moves|cordon|uncordon|decommission|unsafe-recover`.

mod health;
mod recovery;
mod waiting;

use std::thread;
use std::time::Duration;

use clap::{Args, Subcommand};
use corelog_shard::data_directory::recovery::RecoveryRecord;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Bootstrap;
use super::web::{HttpAddress, HttpBrokers};
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::runtime;
use crate::table::{Table, Tone, cell, cell_if};

/// How often a broker that is being emptied is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(500);

const NO_CONTROLLER: &str = "no controller: quorum lost";

/// What to do with the cluster.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the brokers, what they lead, and partition counts. Exits with 1 if there is no controller.
    Status(Reach),
    /// Check the cluster. Exits with 0 if it is healthy, 3 if it is degraded and 1 if it is unavailable.
    Health(Reach),
    /// Wait until all replicas are in sync, so that the next broker can be stopped.
    Wait(Reach),
    /// Let another broker that has a copy lead a partition.
    MoveLeader(MoveLeaderArguments),
    /// Move a copy of a partition to a broker that has none.
    MoveReplica(MoveReplicaArguments),
    /// Give a partition one copy more.
    AddReplica(MoveLeaderArguments),
    /// Set the replicas of a partition: add, move, remove or reorder them.
    Reassign(ReassignArguments),
    /// Call off copies of a partition that are on their way to other brokers.
    CancelMoves(PartitionArguments),
    /// Give a broker no new copies and no leaders while others can take them.
    Cordon(BrokerArguments),
    /// Let a broker have copies and leaders again.
    Uncordon(BrokerArguments),
    /// Move everything on a broker elsewhere, so that it can be switched off for good.
    Decommission(DecommissionArguments),
    /// Go on with what is left of a partition after most of its copies are lost. Records may be lost.
    UnsafeRecover(UnsafeRecoverArguments),
    /// Rebuild the control plane from a stopped broker's data directory after most brokers are lost. Records may be lost.
    Recover(recovery::RecoverArguments),
}

/// How to find the cluster.
#[derive(Args, Clone, Debug)]
pub struct Reach {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(flatten)]
    address: HttpAddress,
}

impl Reach {
    fn find(&self) -> Result<HttpBrokers, Failure> {
        runtime()?.block_on(self.address.find(&self.bootstrap))
    }
}

/// A partition, and a broker for it.
#[derive(Args, Debug)]
pub struct MoveLeaderArguments {
    /// The topic.
    topic: String,
    /// The partition's number.
    partition: u32,
    /// The broker.
    #[arg(long, value_name = "BROKER")]
    to: u32,
    #[command(flatten)]
    reach: Reach,
}

/// Arguments of `move-replica`.
#[derive(Args, Debug)]
pub struct MoveReplicaArguments {
    /// The topic.
    topic: String,
    /// The partition's number.
    partition: u32,
    /// The broker that has the copy.
    #[arg(long, value_name = "BROKER")]
    from: u32,
    /// The broker that gets it.
    #[arg(long, value_name = "BROKER")]
    to: u32,
    #[command(flatten)]
    reach: Reach,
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
    /// The topic.
    topic: String,
    /// The partition's number.
    partition: u32,
    #[command(flatten)]
    reach: Reach,
}

/// Arguments of `cordon` and `uncordon`.
#[derive(Args, Debug)]
pub struct BrokerArguments {
    /// The broker's number.
    broker: u32,
    #[command(flatten)]
    reach: Reach,
}

/// Arguments of `decommission`.
#[derive(Args, Debug)]
pub struct DecommissionArguments {
    /// The broker's number.
    broker: u32,
    /// Come back only once nothing is left on it.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    reach: Reach,
}

/// Arguments of `unsafe-recover`.
#[derive(Args, Debug)]
pub struct UnsafeRecoverArguments {
    /// The topic.
    topic: String,
    /// The partition's number.
    partition: u32,
    /// Brokers whose copies it goes on with, separated by commas. All others must be off for good.
    #[arg(long, value_delimiter = ',', required = true, value_name = "BROKERS")]
    survivors: Vec<u32>,
    /// Records from this offset on may be lost; it is kept on record.
    #[arg(long, value_name = "OFFSET")]
    lost_from: u64,
    #[command(flatten)]
    reach: Reach,
}

/// `GET /v1/cluster`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Status {
    cluster: String,
    pub control_leader: Option<u32>,
    pub brokers: Vec<Broker>,
    #[serde(default)]
    recoveries: Vec<RecoveryRecord>,
    partitions: usize,
    leaderless: usize,
    under_replicated: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Broker {
    id: u32,
    zone: String,
    state: String,
    kafka: Option<String>,
    external_kafka: Option<String>,
    http: Option<String>,
    cores: u16,
    replicas: u32,
    leads: u32,
}

/// Runs the command.
pub fn run(command: &ClusterCommand, output: &Output) -> Result<(), Failure> {
    match command {
        ClusterCommand::Status(reach) => {
            let status = status(&reach.find()?)?;
            let printed = output.result(&status, status_text);
            match status.control_leader {
                Some(_) => printed,
                None => Err(Failure::new(format!(
                    "{NO_CONTROLLER}; start the missing brokers or restore the network between them"
                ))),
            }
        }
        ClusterCommand::Health(reach) => health::check(reach, output),
        ClusterCommand::Wait(reach) => waiting::wait(reach, output),
        ClusterCommand::MoveLeader(one) => {
            let change = json!({ "change": "move_leader", "topic": one.topic, "partition": one.partition, "to": one.to });
            wish(&one.reach, change, output)
        }
        ClusterCommand::MoveReplica(one) => {
            let change = json!({
                "change": "move_replica", "topic": one.topic, "partition": one.partition, "from": one.from, "to": one.to,
            });
            wish(&one.reach, change, output)
        }
        ClusterCommand::AddReplica(one) => {
            let change = json!({ "change": "add_replica", "topic": one.topic, "partition": one.partition, "to": one.to });
            wish(&one.reach, change, output)
        }
        ClusterCommand::Reassign(ReassignArguments { replicas, target }) => {
            let change = json!({ "change": "reassign", "topic": target.topic, "partition": target.partition, "replicas": replicas });
            wish(&target.reach, change, output)
        }
        ClusterCommand::CancelMoves(one) => {
            let change =
                json!({ "change": "cancel_moves", "topic": one.topic, "partition": one.partition });
            wish(&one.reach, change, output)
        }
        ClusterCommand::Cordon(one) => {
            let change = json!({ "change": "cordon", "broker": one.broker });
            wish(&one.reach, change, output)
        }
        ClusterCommand::Uncordon(one) => {
            let change = json!({ "change": "uncordon", "broker": one.broker });
            wish(&one.reach, change, output)
        }
        ClusterCommand::Decommission(one) => {
            let change = json!({ "change": "decommission", "broker": one.broker });
            wish(&one.reach, change, output)?;
            match one.wait {
                true => wait_until_empty(one, output),
                false => Ok(()),
            }
        }
        ClusterCommand::Recover(arguments) => recovery::run(arguments, output),
        ClusterCommand::UnsafeRecover(one) => {
            let change = json!({
                "change": "unsafe_recover", "topic": one.topic, "partition": one.partition,
                "survivors": one.survivors, "lost_from": one.lost_from,
            });
            wish(&one.reach, change, output)
        }
    }
}

fn status(brokers: &HttpBrokers) -> Result<Status, Failure> {
    brokers.get_best("/v1/cluster", |status: &Status| {
        u8::from(status.control_leader.is_none())
    })
}

/// Has a change recorded, and says so.
fn wish(reach: &Reach, change: Value, output: &Output) -> Result<(), Failure> {
    reach.find()?.post("/v1/cluster/changes", &change)?;
    output.result(&change, |_| {
        String::from("on record; `corelog cluster status` shows what becomes of it")
    })
}

fn wait_until_empty(arguments: &DecommissionArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.reach.find()?;
    let replicas = || -> Result<u32, Failure> {
        let status = status(&brokers)?;
        let own = status.brokers.iter().find(|one| one.id == arguments.broker);
        Ok(own.map_or(0, |one| one.replicas))
    };
    let first = replicas()?;
    let progress = output.progress(Some(u64::from(first)), Unit::Steps);
    loop {
        let left = replicas()?;
        progress.set_position(u64::from(first.saturating_sub(left)));
        if left == 0 {
            progress.finish_and_clear();
            output.note("nothing is left on it: it can be switched off");
            return Ok(());
        }
        thread::sleep(LOOK_EVERY);
    }
}

fn status_text(status: &Status) -> String {
    let leader = match status.control_leader {
        Some(leader) => format!("broker {leader} is the controller"),
        None => String::from(NO_CONTROLLER),
    };
    let brokers = status.brokers.iter().map(|broker| {
        let tone = match broker.state.as_str() {
            "up" => Tone::Good,
            "down" | "unreachable" => Tone::Bad,
            _ => Tone::Warning,
        };
        [
            cell(broker.id),
            cell(&broker.zone),
            cell(&broker.state).toned(tone),
            cell(broker.leads),
            cell(broker.replicas),
            cell(broker.cores),
            cell_if(broker.kafka.as_ref()),
            cell_if(broker.http.as_ref()),
        ]
    });
    let brokers = Table::new(
        [
            "BROKER", "ZONE", "STATE", "LEADS", "COPIES", "CORES", "KAFKA", "HTTP",
        ],
        brokers,
    );
    let audit = status.recoveries.iter().map(recovery::describe);
    let brokers = audit.fold(brokers.to_string(), |text, record| {
        format!("{text}\n\n{record}")
    });
    format!(
        "cluster {}: {leader}\n\n{brokers}\n\n{} partitions (including internal topics), {} leaderless, {} under-replicated",
        status.cluster, status.partitions, status.leaderless, status.under_replicated
    )
}
