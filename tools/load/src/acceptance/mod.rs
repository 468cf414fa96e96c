//! `bench acceptance`: runs the load of [`corelog_analysis::acceptance`] and verifies every record.

mod brokers;
mod consumer;
mod load;
mod phases;
mod producer;
mod zone;

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_analysis::acceptance::{Measurements, PARTITIONS, Plan};
use corelog_client::admin::{AdminClient, AdminSettings};
use corelog_client::tokio::Client;
use corelog_client::transport::{ClientSettings, NewTopic, wall_ms};
use corelog_cluster::{TemporaryCluster, TemporaryClusterOptions};
use corelog_tools::{Error, StopRequest, block_on};
use indicatif::ProgressBar;

use self::brokers::{Snapshot, Zones, check_space};
pub(crate) use self::load::VerifiedLoad;
use self::phases::Run;
use self::zone::Outage;
pub use self::zone::ZoneCommands;
use crate::connect;
use crate::generators::workers::wait_for_topic;
use crate::generators::{Coordinator, Generators, Target, VERSION};
use crate::machine::utc_now;
use crate::publish::durability;

const LOCAL_ZONES: u16 = 3;
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);
/// The cluster's defaults must not remove a record before it is verified.
const TOPIC_SETTINGS: [(&str, &str); 3] = [
    ("cleanup.policy", "delete"),
    ("retention.bytes", "-1"),
    ("retention.ms", "86400000"),
];

/// The addresses and credentials of running brokers.
#[derive(Clone, Debug)]
pub struct RunningCluster {
    /// For the Kafka protocol.
    pub target: Target,
    /// The HTTP address of every broker.
    pub http: Vec<String>,
    /// TLS and credentials for HTTP.
    pub admin: AdminSettings,
}

/// The options of a run.
#[derive(Debug)]
pub struct AcceptanceOptions {
    /// The load.
    pub plan: Plan,
    /// The highest p99 acknowledgment latency that passes, in milliseconds.
    pub target_ms: f64,
    /// The cluster under test, or `None` to start a local one.
    pub cluster: Option<RunningCluster>,
    /// The brokers of a local cluster.
    pub local: TemporaryClusterOptions,
    /// Where the load is generated.
    pub generators: Generators,
    /// Used if the plan stops a zone.
    pub zone: ZoneCommands,
    /// Whether to run even if the records may not fit on the drives.
    pub skip_space_check: bool,
}

/// Runs the test on a new topic, which is removed afterward. `bar` counts seconds, and `warn` receives
/// failures of the cleanup.
///
/// # Errors
/// If the run cannot be completed, or `stop` is requested. A missed target is not an error.
pub fn run(
    options: &AcceptanceOptions,
    bar: &ProgressBar,
    warn: &dyn Fn(&str),
    stop: &StopRequest,
) -> Result<Measurements, Error> {
    options.plan.validate().map_err(Error::Usage)?;
    let local;
    let (cluster, local_pid) = match &options.cluster {
        Some(cluster) => (cluster.clone(), None),
        None => {
            local = TemporaryCluster::start(LOCAL_ZONES, &options.local, stop)?;
            (addresses_of(&local), local.brokers.pids().pop())
        }
    };
    let topic = format!("acceptance-{}-{}", wall_ms(), std::process::id());
    let load = VerifiedLoad {
        topic,
        plan: options.plan,
    };
    let mut outage = Outage::new(&options.zone, local_pid);
    block_on(async {
        let mut client = connect(&cluster.target.bootstrap, &cluster.target.client).await?;
        let topic = NewTopic {
            configs: TOPIC_SETTINGS
                .map(|(key, value)| (key.into(), value.into()))
                .into(),
            ..NewTopic::new(&load.topic, PARTITIONS.cast_signed())
        };
        client.create_topic(&topic).await?;
        let result = tokio::select! {
            result = Box::pin(measure(options, &cluster, &load, &mut client, &mut outage, bar)) => result,
            () = stop.until_requested() => Err(Error::new("interrupted before the run was complete")),
        };
        bar.finish_and_clear();
        // The topic is removed first, so that the returning zone does not copy it.
        if options.cluster.is_some()
            && let Err(error) = remove(&client, &load.topic).await
        {
            warn(&format!(
                "failed to remove the topic: {error}; run `corelog topic delete {}`",
                load.topic
            ));
        }
        if let Err(error) = outage.end() {
            warn(&error.to_string());
        }
        result
    })
}

fn addresses_of(local: &TemporaryCluster) -> RunningCluster {
    RunningCluster {
        target: Target {
            bootstrap: local.brokers.bootstrap(),
            client: ClientSettings::default(),
        },
        http: local
            .brokers
            .broker_infos()
            .into_iter()
            .map(|broker| broker.http)
            .collect(),
        admin: AdminSettings::default(),
    }
}

async fn measure(
    options: &AcceptanceOptions,
    cluster: &RunningCluster,
    load: &VerifiedLoad,
    client: &mut Client,
    outage: &mut Outage<'_>,
    bar: &ProgressBar,
) -> Result<Measurements, Error> {
    let settings = AdminSettings {
        request_timeout: HTTP_TIMEOUT,
        retry_timeout: Duration::ZERO,
        ..cluster.admin.clone()
    };
    let admin = AdminClient::new(cluster.http.clone(), settings);
    wait_for_topic(client, &load.topic).await?;
    if !options.skip_space_check {
        check_space(
            &admin,
            &needed_bytes(client, load, options.cluster.is_none()),
        )?;
    }
    let brokers = client.metadata().brokers().iter();
    let zones: Zones = brokers
        .map(|(id, broker)| (id.cast_unsigned(), broker.rack.clone().unwrap_or_default()))
        .collect();
    let mut result = Measurements {
        corelog_version: VERSION.to_owned(),
        created_at: utc_now(),
        plan: options.plan,
        target_ms: options.target_ms,
        durability: durability(client, &load.topic).await,
        brokers: Snapshot::take(&admin).hosts(&zones),
        ..Measurements::default()
    };
    if result.brokers.len() < zones.len() {
        let shortfall = format!(
            "{} of {} brokers described themselves over HTTP",
            result.brokers.len(),
            zones.len()
        );
        if options.plan.stops_zone {
            return Err(Error::new(format!(
                "only {shortfall}, so the outage of a zone cannot be confirmed; log in as an operator, and check `corelog cluster health`"
            )));
        }
        result
            .notes
            .push(format!("Only {shortfall}, which requires an operator."));
    }
    if options.cluster.is_none() {
        result.notes.push(
            "The brokers and the generator shared the CPUs and the disk of one machine.".into(),
        );
    }
    let cluster_id = client.metadata().cluster_id();
    let coordinator =
        Coordinator::prepare(&options.generators, load, &cluster.target, cluster_id).await?;
    result.generators = coordinator.hosts().to_vec();
    Run::new(coordinator, result, bar)
        .measure(&admin, &zones, outage)
        .await
}

/// The disk space for the topic's replicas, by broker.
fn needed_bytes(client: &Client, load: &VerifiedLoad, is_one_disk: bool) -> BTreeMap<u32, f64> {
    let partitions = client
        .metadata()
        .topic(&load.topic)
        .into_iter()
        .flat_map(|topic| topic.partitions.values());
    let mut needed = BTreeMap::new();
    for broker in partitions.flat_map(|partition| &partition.replicas) {
        let owner = if is_one_disk {
            1
        } else {
            broker.cast_unsigned()
        };
        *needed.entry(owner).or_default() += load.plan.replica_bytes();
    }
    needed
}

/// Removes the topic and the group through any broker, because the bootstrap brokers may be stopped.
async fn remove(client: &Client, name: &str) -> Result<(), Error> {
    let addresses: Vec<String> = client
        .metadata()
        .brokers()
        .values()
        .map(|broker| broker.host_port())
        .collect();
    let mut client = connect(&addresses.join(","), client.settings()).await?;
    client.delete_topic(name).await?;
    // The members of an interrupted run have not left. Their group has no offsets, and expires.
    let _ = client.delete_group(name).await;
    Ok(())
}
