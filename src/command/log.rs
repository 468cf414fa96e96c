//! `log verify|inspect`: reads segment files without a broker.

mod accept_loss;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use corelog_node::data_directory::segments::{
    BatchRow, SEGMENT_EXTENSION, SegmentReport, SegmentScan, find_segments,
};
use corelog_node::data_directory::{DataDirectory, check_version, has_journal_records};

use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::units::counted;

/// Subcommands of `log`.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Verify the checksum, records and offset continuity of every batch.
    Verify(LogArguments),
    /// Print the header of every batch.
    #[command(visible_alias = "dump")]
    Inspect(LogArguments),
    /// Let a stopped broker start without missing or replaced files that no other broker has, and
    /// print what is lost.
    AcceptLoss(accept_loss::AcceptLossArguments),
}

/// Arguments of `verify` and `inspect`.
#[derive(Args, Debug)]
pub struct LogArguments {
    /// Segment files, or directories to search recursively.
    #[arg(required = true)]
    paths: Vec<PathBuf>,
}

/// Runs the command.
pub fn run(command: &LogCommand, output: &Output) -> Result<(), Failure> {
    let arguments = match command {
        LogCommand::Verify(arguments) | LogCommand::Inspect(arguments) => arguments,
        LogCommand::AcceptLoss(arguments) => return accept_loss::run(arguments, output),
    };
    let is_inspecting = matches!(command, LogCommand::Inspect(_));
    let mut segments = Vec::new();
    for path in &arguments.paths {
        find_segments(path, &mut segments).map_err(|error| Failure::new(error.to_string()))?;
    }
    // A path may be above, at or below a data directory.
    let mut directories = BTreeSet::new();
    for segment in &segments {
        let path = std::path::absolute(&segment.path)?;
        directories.extend(path.ancestors().skip(1).map(Path::to_owned));
    }
    for directory in directories
        .iter()
        .filter(|path| DataDirectory::exists(path))
    {
        check_version(directory).map_err(|error| Failure::new(error.to_string()))?;
    }
    for path in &arguments.paths {
        let path = path.canonicalize()?;
        if let Some(root) = path.ancestors().find(|ancestor| DataDirectory::exists(ancestor))
            // The journal of a running broker changes while it is read, and may then look corrupt.
            && has_journal_records(root).unwrap_or(true)
        {
            let root = root.display();
            output.note(&format!(
                "the journal of {root} may have records that are not in the segments; start and stop the broker to include them"
            ));
        }
    }
    if segments.is_empty() {
        return Err(Failure::new(format!(
            "no segments (*.{SEGMENT_EXTENSION}) found in {}; specify a segment file, a \
             partition directory or a data directory",
            arguments
                .paths
                .iter()
                .map(|path| path.display().to_string())
                .collect::<Vec<_>>()
                .join(", ")
        )));
    }
    let total_bytes = segments.iter().map(|segment| segment.bytes).sum();
    let bar = output.progress((!is_inspecting).then_some(total_bytes), Unit::Bytes);
    let mut corrupt_count = 0;
    let mut scan = SegmentScan::default();
    for segment in &segments {
        let mut printed = Ok(());
        let mut on_batch = |row: BatchRow| {
            if is_inspecting {
                printed = output.result(&row, format_row);
            } else {
                bar.inc(row.bytes as u64);
            }
            printed.is_ok()
        };
        let report = match scan.read(&segment.path, &mut on_batch) {
            Ok(report) => report,
            // Retention deleted the segment after the directory was listed.
            Err(_) if !segment.path.exists() => continue,
            Err(error) => return Err(Failure::io(segment.path.display(), &error)),
        };
        match printed {
            Err(failure) if failure.is_broken_pipe() => break,
            printed => printed?,
        }
        corrupt_count += u64::from(report.problem.is_some());
        if !is_inspecting || report.problem.is_some() {
            match bar.suspend(|| output.result(&report, format_report)) {
                // The exit code reports the result even if standard output is closed.
                Err(failure) if failure.is_broken_pipe() => {}
                printed => printed?,
            }
        }
    }
    bar.finish_and_clear();
    if corrupt_count == 0 {
        return Ok(());
    }
    Err(Failure::new(format!(
        "{corrupt_count} of {} failed verification; back up the files before changing \
         anything. If the broker is running, it may still be writing the last segment: stop it \
         and retry",
        counted(segments.len(), "segment")
    )))
}

fn format_row(row: &BatchRow) -> String {
    let kind = match row.marker {
        Some(outcome) => format!(", {outcome} marker"),
        None if row.transactional => ", transactional".to_owned(),
        None => String::new(),
    };
    format!(
        "{} @{}: offsets {} to {}, {}, {} bytes, epoch {}, {}, producer {}/{}, sequence {}{kind}",
        row.segment,
        row.position,
        row.base_offset,
        row.last_offset,
        counted(row.records, "record"),
        row.bytes,
        row.leader_epoch,
        row.codec,
        row.producer_id,
        row.producer_epoch,
        row.base_sequence
    )
}

fn format_report(report: &SegmentReport) -> String {
    let offsets = match (report.first_offset, report.next_offset) {
        (Some(first), Some(next)) => format!("offsets {first} up to {next}"),
        _ => "no batches".to_owned(),
    };
    let state = match &report.problem {
        Some(problem) => format!("PROBLEM {problem}"),
        None => "ok".to_owned(),
    };
    format!(
        "{}: {offsets}, {}, {}, {} bytes: {state}",
        report.segment,
        counted(report.batches, "batch"),
        counted(report.records, "record"),
        report.bytes
    )
}
