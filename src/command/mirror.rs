//! `mirror run|status|switchover|promote|failback`.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use corelog_cli::named_profiles;
use corelog_cli::shell;
use corelog_client::tokio::Client;
use corelog_mirror::promotion::{self, FailbackState, Promotion};
use corelog_mirror::{
    Accepted, Cluster, Mirror, MirrorError, SameCluster, Scope, Selection, status, stranded,
};
use serde_json::json;

use super::confirmation::Confirmation;
use super::{Bootstrap, canary};
use crate::failure::Failure;
use crate::output::Output;
use crate::profile::Profile;
use crate::signals::{runtime, stop_on_signal};
use crate::table::{Table, cell, optional_cell};
use crate::units::parse_duration;

/// The remedy if a cluster does not accept connections.
const UNREACHABLE_REMEDY: &str = "check the address, or if the primary's region is lost, run `corelog mirror promote` on its mirror";

/// Subcommands of `mirror`.
#[derive(Debug, Subcommand)]
pub enum MirrorCommand {
    /// Copy topics, their settings and their groups' offsets to another cluster, until interrupted.
    Run(RunArguments),
    /// Show the records that the target would lack if the source were lost now.
    Status(StatusArguments),
    /// Make the target the primary and the source its mirror, without losing a record.
    Switchover(SwitchoverArguments),
    /// Make mirrors writable without their source, and report the offsets from which records may be missing.
    Promote(PromoteArguments),
    /// Make a former primary (the target) a mirror of the promoted cluster (the source), unless it has diverged.
    Failback(FailbackArguments),
}

/// The target cluster and the topics.
#[derive(Args, Debug)]
pub struct Target {
    /// Topics, or prefixes that end in *. No prefix selects corelog-canary.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Omit this topic, or this prefix if it ends in * (repeatable).
    #[arg(long, value_name = "TOPIC")]
    exclude: Vec<String>,
    /// The cluster with the mirrors: a profile, or bootstrap brokers as HOST:PORT,...
    #[arg(long, value_name = "CLUSTER")]
    target: String,
}

/// Both clusters and the topics.
#[derive(Args, Debug)]
pub struct Link {
    /// The cluster with the primary topics: a profile, or bootstrap brokers as HOST:PORT,...
    #[arg(long, value_name = "CLUSTER")]
    source: String,
    #[command(flatten)]
    target: Target,
}

/// The groups and settings that are not copied.
#[derive(Args, Debug, Default)]
pub struct Exclusions {
    /// Do not copy the offsets of this group, or of this prefix if it ends in * (repeatable).
    #[arg(long, value_name = "GROUP")]
    exclude_group: Vec<String>,
    /// Do not copy this topic setting, or this prefix if it ends in * (repeatable).
    #[arg(long, value_name = "NAME")]
    exclude_setting: Vec<String>,
}

/// The time limit of a change of roles.
#[derive(Args, Debug)]
pub struct Timeout {
    /// How long a step may wait for a leader, an open transaction or the mirror.
    #[arg(long, default_value = "1m", value_parser = parse_duration, value_name = "DURATION")]
    timeout: Duration,
}

/// Arguments of `run`.
#[derive(Args, Debug)]
pub struct RunArguments {
    #[command(flatten)]
    link: Link,
    #[command(flatten)]
    exclusions: Exclusions,
    /// Time between the comparisons of topics, leaders and group offsets. Records are copied continuously.
    #[arg(long, default_value = "2s", value_parser = parse_duration, value_name = "DURATION")]
    interval: Duration,
    /// Serve /metrics on this address.
    #[arg(long, value_name = "ADDRESS")]
    metrics_listen: Option<SocketAddr>,
}

/// Arguments of `status`.
#[derive(Args, Debug)]
pub struct StatusArguments {
    #[command(flatten)]
    link: Link,
    /// Show a row for each partition.
    #[arg(long)]
    partitions: bool,
}

/// Arguments of `switchover`.
#[derive(Args, Debug)]
pub struct SwitchoverArguments {
    #[command(flatten)]
    link: Link,
    #[command(flatten)]
    exclusions: Exclusions,
    /// Give up the records that the target has deleted and the source still retains.
    #[arg(long)]
    accept_deleted: bool,
    /// Switch over although a share group may receive messages again that it has skipped or canceled.
    #[arg(long)]
    accept_repeats: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    timeout: Timeout,
}

/// Arguments of `promote`.
#[derive(Args, Debug)]
pub struct PromoteArguments {
    #[command(flatten)]
    target: Target,
    /// Confirm that the records that were not copied yet are given up.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    timeout: Timeout,
}

/// Arguments of `failback`.
#[derive(Args, Debug)]
pub struct FailbackArguments {
    #[command(flatten)]
    link: Link,
    /// Delete the topics of the target that have diverged, so that `mirror run` copies them again.
    #[arg(long)]
    delete_diverged: bool,
    #[command(flatten)]
    timeout: Timeout,
}

async fn connect(flag: &str, cluster: &str) -> Result<Cluster, Failure> {
    let (_, client) = connect_flag(flag, cluster, UNREACHABLE_REMEDY).await?;
    Ok(Cluster::new(client))
}

/// Connects with a profile or to addresses. The environment is ignored, because it cannot name two clusters.
pub async fn connect_flag(
    flag: &str,
    cluster: &str,
    unreachable_remedy: &'static str,
) -> Result<(Bootstrap, Client), Failure> {
    let is_profile =
        cluster.ends_with(".toml") || named_profiles::locate(Path::new(cluster)).is_file();
    let profile = if is_profile {
        Profile::read_with(Path::new(cluster), |cause| format!("{flag}: {cause}"))?
            .load_secrets()?
    } else {
        Profile {
            bootstrap: Some(cluster.into()),
            ..Profile::default()
        }
    };
    let bootstrap = Bootstrap::from_profile(profile, unreachable_remedy);
    let client = bootstrap.connect().await.map_err(|mut failure| {
        failure.message = format!("{flag}: {}", failure.message);
        failure
    })?;
    Ok((bootstrap, client))
}

impl Target {
    fn selection(&self) -> Selection {
        let mut excluded = self.exclude.clone();
        // Each cluster has its own canary, so no prefix selects its topic.
        if !self
            .topics
            .iter()
            .any(|topic| topic == canary::DEFAULT_TOPIC)
        {
            excluded.push(canary::DEFAULT_TOPIC.into());
        }
        Selection {
            included: self.topics.clone(),
            excluded,
        }
    }
}

impl Link {
    async fn connect(&self, exclusions: &Exclusions, output: &Output) -> Result<Mirror, Failure> {
        let all_except = |excluded: &[String]| Selection {
            included: Vec::new(),
            excluded: excluded.into(),
        };
        let scope = Scope {
            topics: self.target.selection(),
            groups: all_except(&exclusions.exclude_group),
            settings: all_except(&exclusions.exclude_setting),
        };
        let source = connect("--source", &self.source).await?;
        let target = connect("--target", &self.target.target).await?;
        let output = *output;
        Mirror::new(source, target, scope, move |text| output.note(text))
            .map_err(|SameCluster| Failure::usage("--source and --target are the same cluster"))
    }
}

/// Runs the command.
pub fn run(command: &MirrorCommand, output: &Output) -> Result<(), Failure> {
    let runtime = runtime()?;
    match command {
        MirrorCommand::Run(arguments) => {
            let stop = stop_on_signal()?;
            runtime.block_on(async {
                tokio::select! {
                    result = copy(arguments, output) => result,
                    () = stop.until_requested() => Ok(()),
                }
            })
        }
        MirrorCommand::Status(arguments) => runtime.block_on(show_status(arguments, output)),
        MirrorCommand::Switchover(arguments) => runtime.block_on(switchover(arguments, output)),
        MirrorCommand::Promote(arguments) => runtime.block_on(promote(arguments, output)),
        MirrorCommand::Failback(arguments) => runtime.block_on(failback(arguments, output)),
    }
}

async fn copy(arguments: &RunArguments, output: &Output) -> Result<(), Failure> {
    let link = &arguments.link;
    let mirror = link.connect(&arguments.exclusions, output).await?;
    if let Some(address) = arguments.metrics_listen {
        output.note(&corelog_tools::exporter::start(address, mirror.registry().into()).await?);
    }
    output.note(&format!(
        "mirroring {} to {}",
        link.source, link.target.target
    ));
    mirror.run(arguments.interval).await;
    Ok(())
}

async fn show_status(arguments: &StatusArguments, output: &Output) -> Result<(), Failure> {
    let mirror = arguments
        .link
        .connect(&Exclusions::default(), output)
        .await?;
    let topics = status::describe(&mirror).await.map_err(mirror_failure)?;
    if topics.is_empty() {
        return Err(Failure::new(
            "neither cluster has a selected topic; check the topic names",
        ));
    }
    let seconds =
        |duration: Option<f64>| optional_cell(duration.map(|seconds| format!("{seconds:.1}")));
    output.list(&topics, |topics| {
        if !arguments.partitions {
            let rows = topics.iter().map(|topic| {
                let records = optional_cell(topic.records);
                let bytes = optional_cell(topic.bytes);
                [
                    cell(&topic.topic),
                    cell(topic.state),
                    records,
                    bytes,
                    seconds(topic.seconds),
                ]
            });
            return Table::new(
                ["TOPIC", "STATE", "RECORDS AT RISK", "BYTES", "SECONDS"],
                rows,
            );
        }
        let rows = topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| {
                [
                    cell(&topic.topic),
                    cell(partition.partition),
                    optional_cell(partition.source_offset),
                    optional_cell(partition.target_offset),
                    optional_cell(partition.records),
                    optional_cell(partition.bytes),
                    seconds(partition.seconds),
                ]
            })
        });
        let header = [
            "TOPIC",
            "PARTITION",
            "SOURCE END",
            "TARGET END",
            "RECORDS AT RISK",
            "BYTES",
            "SECONDS",
        ];
        Table::new(header, rows)
    })?;
    if !output.is_json() {
        for topic in topics.iter() {
            if let Some(detail) = &topic.detail {
                output.note(&format!("topic {}: {detail}", topic.topic));
            }
        }
    }
    match topics.iter().filter(|topic| !topic.is_mirrored()).count() {
        0 => Ok(()),
        count => Err(Failure::new(format!(
            "{count} of {} selected topics are not being mirrored",
            topics.len()
        ))),
    }
}

/// Prints the first offset of each partition that belongs to the new primary alone.
fn print_offsets(promotions: &[Promotion], field: &str, output: &Output) -> Result<(), Failure> {
    let rows = promotions.iter().flat_map(|promotion| {
        let offsets = promotion.offsets.iter().enumerate();
        offsets.map(|(partition, offset)| json!({ "topic": promotion.topic, "partition": partition, field: offset }))
    });
    output.list(&Vec::from_iter(rows), |rows| {
        Table::of_fields(["topic", "partition", field], rows)
    })
}

async fn switchover(arguments: &SwitchoverArguments, output: &Output) -> Result<(), Failure> {
    let link = &arguments.link;
    let mirror = link.connect(&arguments.exclusions, output).await?;
    let found = stranded::describe(&mirror).await.map_err(mirror_failure);
    // Without a question, the user has accepted nothing, unless by --yes.
    let mut is_confirmed = true;
    arguments.confirmation.ask(|| {
        is_confirmed = matches!(found, Ok(Some(_)));
        found
    })?;
    let accepted = Accepted {
        stranded: is_confirmed,
        deleted: arguments.accept_deleted,
        repeats: arguments.accept_repeats,
    };
    let promotions = promotion::switchover(&mirror, accepted, arguments.timeout.timeout)
        .await
        .map_err(mirror_failure)?;
    print_offsets(&promotions, "end_offset", output)?;
    let records = if arguments.accept_deleted {
        "every record that it has not deleted"
    } else {
        "every record"
    };
    output.note(&format!(
        "{target} is the primary and has {records}; move the clients, and start `corelog mirror run` for the same topics with {} {}",
        shell::option("source", &link.target.target),
        shell::option("target", &link.source),
        target = link.target.target
    ));
    Ok(())
}

async fn promote(arguments: &PromoteArguments, output: &Output) -> Result<(), Failure> {
    if !arguments.force {
        return Err(Failure::usage(
            "a promotion gives up the records that were not copied yet; confirm it with --force, or use `corelog mirror switchover` if the source is available",
        ));
    }
    let cluster = connect("--target", &arguments.target.target).await?;
    let selection = arguments.target.selection();
    let mut promotions = Vec::new();
    let promoted = promotion::promote(
        &cluster,
        &selection,
        arguments.timeout.timeout,
        &mut promotions,
    )
    .await;
    if !promotions.is_empty() {
        print_offsets(&promotions, "may_be_missing_from", output)?;
        output.note("these topics accept publishes; when the former primary returns, stop its clients and run `corelog mirror failback`");
    }
    promoted.map_err(mirror_failure)
}

async fn failback(arguments: &FailbackArguments, output: &Output) -> Result<(), Failure> {
    let mirror = arguments
        .link
        .connect(&Exclusions::default(), output)
        .await?;
    let topics = promotion::failback(
        &mirror,
        arguments.delete_diverged,
        arguments.timeout.timeout,
    )
    .await
    .map_err(mirror_failure)?;
    output.list(&topics, |topics| {
        let rows = topics.iter().flat_map(|topic| {
            let ranges = topic.divergence.iter().map(Some);
            ranges
                .chain(topic.divergence.is_empty().then_some(None))
                .map(|range| {
                    [
                        cell(&topic.topic),
                        cell(topic.state),
                        optional_cell(range.map(|range| range.partition)),
                        optional_cell(range.map(|range| range.from_offset)),
                        optional_cell(range.map(|range| range.to_offset - range.from_offset)),
                    ]
                })
        });
        Table::new(
            ["TOPIC", "STATE", "PARTITION", "DIVERGED FROM", "OFFSETS"],
            rows,
        )
    })?;
    let problems = [
        (
            FailbackState::Diverged,
            "the diverged topics have records that the source lacks, so they stay frozen; save the records with `corelog consume`, then repeat the failback with --delete-diverged",
        ),
        (
            FailbackState::Unpromoted,
            "no topic of --source has replaced the unpromoted topics, so they are unchanged and may accept publishes; check that --source is the promoted cluster, then mirror them and switch over, or exclude them",
        ),
    ];
    let problems = problems
        .iter()
        .filter(|(state, _)| topics.iter().any(|topic| topic.state == *state));
    let problems = Vec::from_iter(problems.map(|(_, explanation)| *explanation));
    if !problems.is_empty() {
        return Err(Failure::new(problems.join("\n")));
    }
    output.note("start `corelog mirror run` with the same --source and --target");
    Ok(())
}

fn mirror_failure(error: MirrorError) -> Failure {
    Failure::new(error.to_string())
}
