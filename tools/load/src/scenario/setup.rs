//! `bench run` and `bench acceptance`: prepares the brokers and the topic of a scenario, runs it, and removes them again.

use std::collections::BTreeMap;

use corelog_analysis::scenario::{Host, Scenario, ScenarioResult};
use corelog_client::admin::{AdminClient, AdminSettings};
use corelog_client::tokio::Client;
use corelog_client::transport::{ClientSettings, NewTopic, wall_ms};
use corelog_cluster::{TemporaryCluster, TemporaryClusterOptions};
use corelog_tools::{Error, StopRequest, block_on};
use indicatif::ProgressBar;
use rustix::process::{Resource, getrlimit, setrlimit};

use super::brokers::{Snapshot, Zones, check_space};
use super::phases::{Brokers, run_phases};
use super::runner::{Runner, RunningCluster};
use super::zone::{Outage, ZoneCommands};
use crate::connect;
use crate::generators::workers::wait_for_topic;
use crate::generators::{Generators, Target};

/// Stored bytes per byte of value, for keys, batch headers and indexes.
const STORAGE_FACTOR: f64 = 1.15;

/// Where and how a scenario runs.
#[derive(Debug)]
pub struct RunOptions {
    /// The name of the scenario.
    pub name: String,
    /// The start of the names of the topic and the groups.
    pub prefix: &'static str,
    /// The cluster under test, or `None` to start a local one.
    pub cluster: Option<RunningCluster>,
    /// Process IDs of the brokers of `cluster`, for reporting their CPU and memory usage.
    pub broker_pid: Vec<u32>,
    /// The brokers of a local cluster.
    pub local: TemporaryClusterOptions,
    /// Where the load is generated.
    pub generators: Generators,
    /// Used if a phase stops a zone.
    pub zone: ZoneCommands,
    /// Whether to fail at once unless all records fit on the drives. The scenario must state its rate.
    pub checks_space: bool,
}

/// Runs a validated scenario on a new topic, which is removed afterward. `bar` counts seconds, and `warn` receives
/// failures of the cleanup.
///
/// # Errors
/// If a broker or a generator fails, or `stop` is requested before the first phase. Violations are part of the report.
pub fn run(
    scenario: &Scenario,
    options: &RunOptions,
    bar: &ProgressBar,
    warn: &dyn Fn(&str),
    stop: &StopRequest,
) -> Result<ScenarioResult, Error> {
    raise_descriptor_limit();
    let mut local = None;
    let cluster = match &options.cluster {
        Some(cluster) => cluster.clone(),
        None => {
            bar.set_message("starting brokers");
            let started = TemporaryCluster::start(scenario.brokers, &options.local, stop)?;
            addresses_of(local.insert(started))
        }
    };
    let local_pid = local.as_ref().and_then(|local| local.brokers.pids().pop());
    let mut run = Run {
        scenario,
        options,
        topic: format!("{}-{}-{}", options.prefix, wall_ms(), std::process::id()),
        cluster,
        local,
        outage: Outage::new(options.zone.clone(), local_pid),
    };
    block_on(async {
        let Target { bootstrap, client } = &run.cluster.target;
        let mut client = connect(bootstrap, client).await?;
        client
            .create_topic(&new_topic(&run.topic, scenario))
            .await?;
        let result = Box::pin(run.measure(&mut client, bar, stop)).await;
        bar.finish_and_clear();
        // The topic is removed first, so that the returning zone does not copy it.
        if run.local.is_none()
            && let Err(error) = run.remove_topic(&client).await
        {
            warn(&format!(
                "failed to remove the topic: {error}; run `corelog topic delete {}`",
                run.topic
            ));
        }
        if let Err(error) = run.outage.end() {
            warn(&error.to_string());
        }
        result
    })
}

/// The topic that a scenario needs.
pub fn new_topic(name: &str, scenario: &Scenario) -> NewTopic {
    NewTopic {
        configs: scenario.topic.settings.clone().into_iter().collect(),
        ..NewTopic::new(name, scenario.topic.partitions.cast_signed())
    }
}

/// Raises the open file limit to the hard limit, because each producer connects to every broker.
fn raise_descriptor_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // Most scenarios also run within the default limit.
    let _ = setrlimit(Resource::Nofile, limit);
}

fn addresses_of(local: &TemporaryCluster) -> RunningCluster {
    let brokers = local.brokers.broker_infos().into_iter();
    RunningCluster {
        target: Target {
            bootstrap: local.brokers.bootstrap(),
            client: ClientSettings::default(),
        },
        http: brokers.map(|broker| broker.http).collect(),
        admin: AdminSettings::default(),
    }
}

struct Run<'a> {
    scenario: &'a Scenario,
    options: &'a RunOptions,
    topic: String,
    cluster: RunningCluster,
    local: Option<TemporaryCluster>,
    outage: Outage,
}

impl Run<'_> {
    async fn measure(
        &mut self,
        client: &mut Client,
        bar: &ProgressBar,
        stop: &StopRequest,
    ) -> Result<ScenarioResult, Error> {
        let options = self.options;
        let admin = self.cluster.admin_client();
        wait_for_topic(client, &self.topic).await?;
        if options.checks_space {
            check_space(&admin, &self.needed_bytes(client))?;
        }
        let brokers = client.metadata().brokers().iter();
        let zones: Zones = brokers
            .map(|(id, broker)| (id.cast_unsigned(), broker.rack.clone().unwrap_or_default()))
            .collect();
        let (hosts, notes) = self.describe_brokers(&admin, &zones)?;

        bar.set_message("warming up");
        let scenario = self.scenario.clone();
        let start = Runner::start(
            scenario,
            &self.topic,
            &self.cluster,
            &options.generators,
            stop,
        );
        let mut runner = tokio::select! {
            runner = Box::pin(start) => runner?,
            () = stop.until_requested() => return Err(Error::new("interrupted before the first phase")),
        };
        let result = &mut runner.result;
        result.name.clone_from(&options.name);
        result.bootstrap =
            (options.cluster.as_ref()).map(|cluster| cluster.target.bootstrap.clone());
        result.broker_settings = options.local.settings.iter().cloned().collect();
        result.brokers = hosts;
        result.notes = notes;
        Box::pin(runner.warm_up(self.scenario.load.records_per_s)).await?;
        let brokers = Brokers {
            local: self.local.as_mut(),
            pids: &options.broker_pid,
            admin,
            zones,
            outage: &mut self.outage,
        };
        Box::pin(run_phases(&mut runner, brokers, bar, stop)).await?;
        let offsets = client.partition_offsets(&self.topic).await;
        let earliest = offsets.iter().flatten().map(|offsets| offsets.earliest);
        runner.result.removed_by_retention = earliest.sum::<i64>().max(0).cast_unsigned();
        if runner.result.is_interrupted {
            let note =
                "The run was interrupted, so records that were not read do not count as missing.";
            runner.result.notes.push(note.into());
        }
        Ok(runner.report())
    }

    /// Returns the hardware of the brokers, and the notes on them for the report.
    fn describe_brokers(
        &self,
        admin: &AdminClient,
        zones: &Zones,
    ) -> Result<(Vec<Host>, Vec<String>), Error> {
        let hosts = Snapshot::take(admin).hosts(zones);
        let mut notes = Vec::new();
        if hosts.len() < zones.len() {
            let shortfall = format!(
                "{} of {} brokers described themselves over HTTP",
                hosts.len(),
                zones.len()
            );
            if self
                .scenario
                .phases
                .iter()
                .any(|phase| phase.expect.zone_down)
            {
                return Err(Error::new(format!(
                    "only {shortfall}, so the outage of a zone cannot be confirmed; log in as an operator, and check `corelog cluster health`"
                )));
            }
            notes.push(format!(
                "Only {shortfall}, which requires corelog and an operator."
            ));
        }
        if self.local.is_some() {
            notes.push("The brokers and the generator ran on one machine.".into());
        }
        Ok((hosts, notes))
    }

    /// The disk space for the topic's replicas, by broker.
    fn needed_bytes(&self, client: &Client) -> BTreeMap<u32, f64> {
        let Scenario { load, topic, .. } = self.scenario;
        let records = self.scenario.records(load.records_per_s.unwrap_or(0.0));
        let replica_bytes =
            records * load.record_bytes as f64 * STORAGE_FACTOR / f64::from(topic.partitions);
        let topics = client.metadata().topic(&self.topic).into_iter();
        let partitions = topics.flat_map(|topic| topic.partitions.values());
        let mut needed = BTreeMap::new();
        for broker in partitions.flat_map(|partition| &partition.replicas) {
            // Local brokers share one disk.
            let owner = match self.local {
                Some(_) => 1,
                None => broker.cast_unsigned(),
            };
            *needed.entry(owner).or_default() += replica_bytes;
        }
        needed
    }

    /// Removes the topic and the groups through any broker, because the bootstrap brokers may be stopped.
    async fn remove_topic(&self, client: &Client) -> Result<(), Error> {
        let brokers = client.metadata().brokers().values();
        let addresses: Vec<String> = brokers.map(|broker| broker.host_port()).collect();
        let mut client = connect(&addresses.join(","), client.settings()).await?;
        client.delete_topic(&self.topic).await?;
        for group in &self.scenario.groups {
            // The members of a failed run have not left. Their group has no offsets, and expires.
            let _ = client.delete_group(&group.name_for(&self.topic)).await;
        }
        Ok(())
    }
}
