//! `log accept-loss`: lets a broker start without files that no other broker has.

use std::path::PathBuf;

use clap::Args;
use corelog_node::data_directory::loss::{self, LossReport, PartitionLoss};

use crate::failure::Failure;
use crate::output::Output;

/// Arguments of `accept-loss`.
#[derive(Args, Debug)]
pub struct AcceptLossArguments {
    /// Data directory of the broker, which must be stopped.
    #[arg(long, env = "CORELOG_DATA_DIR")]
    data_dir: PathBuf,
    /// Also rebuild this partition from this broker's valid batches, because no replica has an
    /// intact copy. The other replicas are discarded. May be repeated.
    #[arg(long = "partition", value_name = "TOPIC-PARTITION")]
    partitions: Vec<String>,
    /// Print what would be lost, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(arguments: &AcceptLossArguments, output: &Output) -> Result<(), Failure> {
    let is_dry_run = arguments.dry_run;
    let report =
        loss::accept(&arguments.data_dir, &arguments.partitions, is_dry_run).map_err(|error| {
            let directory = arguments.data_dir.display();
            Failure::io(format!("cannot accept a loss in {directory}"), &error)
        })?;
    output.result(&report, |report| format_report(report, is_dry_run))
}

fn format_report(report: &LossReport, is_dry_run: bool) -> String {
    let mut lines = report.files.clone();
    lines.extend(report.partitions.iter().map(format_partition));
    if lines.is_empty() {
        return String::from("found no loss that needs to be accepted");
    }
    if let Some(directory) = &report.kept_in {
        lines.push(format!("the replaced files are in {}", directory.display()));
    }
    if !report.partitions.is_empty() {
        lines.push(String::from(
            "before producers resume, reset each group that is past the offset at which its partition continues",
        ));
    }
    lines.push(String::from(if is_dry_run {
        "no data was changed; repeat the command without --dry-run to accept the loss"
    } else {
        "the loss is accepted; start the broker"
    }));
    lines.join("\n")
}

fn format_partition(loss: &PartitionLoss) -> String {
    let mut lines = vec![format!("{}-{}", loss.topic, loss.partition)];
    lines.extend(loss.cause.iter().map(|cause| format!("  cause: {cause}")));
    for (first, end) in &loss.lost_offsets {
        lines.push(format!("  lost: offsets {first} to {}", end - 1));
    }
    lines.push(format!(
        "  continues at offset {}; any later records are lost",
        loss.end_offset
    ));
    if loss.has_commits() {
        lines.push(String::from(
            "  groups may have lost their latest commits; check them with `corelog group describe`",
        ));
    }
    lines.join("\n")
}
