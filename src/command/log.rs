//! `log verify|inspect`: reads segment files without a broker.

mod accept_loss;

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use clap::{Args, Subcommand};
use corelog_batch::transaction::EndMarker;
use corelog_batch::{
    BatchError, BatchHeader, Codec, HEADER_BYTES, decompress, peek_batch_bytes, scan_records,
    verify_stored_batch,
};
use corelog_shard::data_directory::loss::LOST_NAME;
use corelog_shard::data_directory::{DataDirectory, has_journal_records};
use serde::Serialize;

use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::units::counted;

const READ_BYTES: usize = 8 << 20;
/// Limit on a batch length read from a file. Exceeds the broker's own limit.
const BATCH_BYTES_MAX: usize = 64 << 20;
/// Maximum decompressed size of a batch.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;
const SEGMENT_EXTENSION: &str = "log";
/// Number of digits in a segment's file name.
const OFFSET_DIGITS: usize = 20;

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

/// The summary of one segment.
#[derive(Debug, Default, Serialize)]
struct SegmentReport {
    segment: String,
    batches: u64,
    records: u64,
    bytes: u64,
    first_offset: Option<i64>,
    next_offset: Option<i64>,
    /// Preallocated zeros after the last batch.
    preallocated_bytes: u64,
    problem: Option<String>,
}

/// The header fields and position of one batch.
#[derive(Debug, Serialize)]
struct BatchRow {
    segment: String,
    position: u64,
    bytes: usize,
    base_offset: i64,
    last_offset: i64,
    records: i32,
    leader_epoch: i32,
    codec: &'static str,
    base_timestamp_ms: i64,
    max_timestamp_ms: i64,
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
    control: bool,
    transactional: bool,
    /// `commit` or `abort`, if the batch is a transaction marker.
    marker: Option<&'static str>,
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
        find_segments(path, &mut segments)?;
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
    let total_bytes = segments.iter().map(|(_, bytes)| *bytes).sum();
    let bar = output.progress(Some(total_bytes).filter(|_| !is_inspecting), Unit::Bytes);
    let mut corrupt_count = 0;
    let mut previous: Option<(PathBuf, Option<i64>)> = None;
    for (path, _) in &segments {
        let mut on_batch = |row: BatchRow| {
            if is_inspecting {
                output.result(&row, format_row)
            } else {
                bar.inc(row.bytes as u64);
                Ok(())
            }
        };
        let mut report = match read_segment(path, &mut on_batch) {
            // Retention deleted the segment after the directory was listed.
            Err(_) if !path.exists() => continue,
            Err(failure) if failure.is_broken_pipe() => break,
            report => report?,
        };
        // An empty segment starts and ends at the offset in its file name.
        let name_offset = path
            .file_stem()
            .and_then(|stem| stem.to_str()?.parse().ok());
        let first_offset = report.first_offset.or(name_offset);
        let directory = path.parent().map(Path::to_path_buf).unwrap_or_default();
        if let Some((last_directory, Some(expected))) = &previous
            && *last_directory == directory
            && first_offset.is_some_and(|first| first != *expected)
        {
            let problem =
                format!("does not start at offset {expected}, where the previous segment ends");
            report.problem.get_or_insert(problem);
        }
        previous = Some((directory, report.next_offset.or(name_offset)));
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

/// Collects the segments at or below `path` with their sizes, sorted by path.
fn find_segments(path: &Path, found: &mut Vec<(PathBuf, u64)>) -> Result<(), Failure> {
    let io_error = |error| Failure::io(path.display(), &error);
    let metadata = fs::metadata(path).map_err(io_error)?;
    if metadata.is_file() {
        found.push((path.to_path_buf(), metadata.len()));
        return Ok(());
    }
    let mut entries = Vec::new();
    for entry in fs::read_dir(path).map_err(io_error)? {
        let entry = entry.map_err(io_error)?;
        let kind = entry.file_type().map_err(io_error)?;
        // The segments that `accept-loss` has replaced are known to be damaged.
        let is_replaced = entry.file_name() == LOST_NAME && DataDirectory::exists(path);
        let is_log_directory = kind.is_dir() && !is_replaced;
        if is_log_directory || (kind.is_file() && is_segment(&entry.path())) {
            entries.push(entry.path());
        }
    }
    entries.sort();
    entries
        .iter()
        .try_for_each(|entry| find_segments(entry, found))
}

/// Whether the file name is a base offset with the segment extension. Text logs use the same
/// extension.
fn is_segment(path: &Path) -> bool {
    let stem = path.file_stem().and_then(|stem| stem.to_str());
    path.extension()
        .is_some_and(|extension| extension == SEGMENT_EXTENSION)
        && stem.is_some_and(|stem| {
            stem.len() == OFFSET_DIGITS && stem.bytes().all(|byte| byte.is_ascii_digit())
        })
}

/// Reads a segment to its end or to the first problem.
fn read_segment(
    path: &Path,
    on_batch: &mut impl FnMut(BatchRow) -> Result<(), Failure>,
) -> Result<SegmentReport, Failure> {
    let name = path.display().to_string();
    let io_error = |error| Failure::io(&name, &error);
    let mut file = fs::File::open(path).map_err(io_error)?;
    let mut report = SegmentReport {
        segment: name.clone(),
        ..SegmentReport::default()
    };
    let name_offset = path
        .file_stem()
        .and_then(|stem| stem.to_str())
        .and_then(|stem| stem.parse::<i64>().ok());
    let mut expected = name_offset;
    let mut buffer = BytesMut::new();
    let mut is_eof = false;
    loop {
        let needed_bytes = match peek_batch_bytes(&buffer) {
            Some(bytes) => bytes.min(BATCH_BYTES_MAX),
            None => HEADER_BYTES,
        };
        if buffer.len() < needed_bytes && !is_eof {
            let start = buffer.len();
            buffer.resize(start + READ_BYTES, 0);
            let read = file.read(&mut buffer[start..]).map_err(io_error)?;
            buffer.truncate(start + read);
            is_eof = read == 0;
            continue;
        }
        if buffer.iter().take(needed_bytes).all(|byte| *byte == 0) {
            let rest = count_trailing_zeros(&buffer, &mut file).map_err(io_error)?;
            match rest {
                Ok(zeros) => report.preallocated_bytes = zeros,
                Err(distance) => {
                    report.problem = Some(format!(
                        "at position {}: nonzero data {distance} bytes after the last batch",
                        report.bytes
                    ));
                }
            }
            return Ok(report);
        }
        let batch = buffer.split_to(needed_bytes.min(buffer.len())).freeze();
        match check_batch(&batch, expected) {
            Ok(header) => {
                on_batch(row(&name, report.bytes, &header, &batch))?;
                report.batches += 1;
                report.records += u64::try_from(header.record_count).unwrap_or(0);
                report.bytes += batch.len() as u64;
                report.first_offset.get_or_insert(header.base_offset);
                report.next_offset = Some(header.next_offset());
                expected = report.next_offset;
            }
            Err(problem) => {
                let position = report.bytes;
                report.problem = Some(format!("at position {position}: {problem}"));
                return Ok(report);
            }
        }
    }
}

/// Returns `Ok(length)` if `buffer` and the rest of the file are all zeros, and otherwise
/// `Err(distance)` to the first nonzero byte.
fn count_trailing_zeros(buffer: &[u8], file: &mut fs::File) -> std::io::Result<Result<u64, u64>> {
    let mut count = 0;
    let mut chunk = buffer.to_vec();
    loop {
        // The comparison uses `memcmp`, which is fast although this crate is not optimized.
        if chunk != vec![0; chunk.len()]
            && let Some(index) = chunk.iter().position(|byte| *byte != 0)
        {
            return Ok(Err(count + index as u64));
        }
        count += chunk.len() as u64;
        chunk.clear();
        file.take(READ_BYTES as u64).read_to_end(&mut chunk)?;
        if chunk.is_empty() {
            return Ok(Ok(count));
        }
    }
}

fn check_batch(batch: &Bytes, expected: Option<i64>) -> Result<BatchHeader, String> {
    let to_message = |error: BatchError| error.to_string();
    let header = verify_stored_batch(batch).map_err(to_message)?;
    let body = decompress(batch, DECOMPRESSED_BYTES_MAX).map_err(to_message)?;
    scan_records(&header, &body).map_err(to_message)?;
    match expected {
        Some(expected) if header.base_offset != expected => Err(format!(
            "found offset {}, expected {expected}",
            header.base_offset
        )),
        _ => Ok(header),
    }
}

fn row(segment: &str, position: u64, header: &BatchHeader, batch: &[u8]) -> BatchRow {
    let marker = EndMarker::parse(header, batch);
    BatchRow {
        segment: segment.to_owned(),
        position,
        bytes: header.batch_bytes(),
        base_offset: header.base_offset,
        last_offset: header.last_offset(),
        records: header.record_count,
        leader_epoch: header.leader_epoch,
        codec: header.codec().map_or("unknown", Codec::name),
        base_timestamp_ms: header.base_timestamp_ms,
        max_timestamp_ms: header.max_timestamp_ms,
        producer_id: header.producer_id,
        producer_epoch: header.producer_epoch,
        base_sequence: header.base_sequence,
        control: header.attributes.is_control(),
        transactional: header.attributes.is_transactional(),
        marker: marker.map(|marker| if marker.is_commit { "commit" } else { "abort" }),
    }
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_batch::{BatchBuilder, BatchOptions, stamp};

    use super::*;

    fn batch(base_offset: i64) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for value in ["one", "two"] {
            builder
                .append(1_000, None, Some(value.as_bytes()), &[])
                .unwrap();
        }
        let mut batch = builder.build().unwrap();
        stamp(&mut batch, base_offset, 0);
        batch.to_vec()
    }

    fn report(name: &str, bytes: &[u8]) -> SegmentReport {
        let directory =
            std::env::temp_dir().join(format!("corelog-log-{name}-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let path = directory.join("00000000000000000004.log");
        fs::write(&path, bytes).unwrap();
        let report = read_segment(&path, &mut |_| Ok(())).unwrap();
        fs::remove_dir_all(&directory).unwrap();
        report
    }

    #[test]
    fn text_logs_are_not_treated_as_segments() {
        let directory = std::env::temp_dir().join(format!("corelog-logs-{}", std::process::id()));
        let partition = directory.join("zone-a/0");
        fs::create_dir_all(&partition).unwrap();
        let segment = partition.join("00000000000000000004.log");
        for file in [&segment, &directory.join("zone-a.log")] {
            fs::write(file, "text").unwrap();
        }
        let mut found = Vec::new();
        find_segments(&directory, &mut found).unwrap();
        fs::remove_dir_all(&directory).unwrap();
        assert_eq!(found, [(segment, 4)]);
    }

    #[test]
    fn segment_with_trailing_zeros_is_valid() {
        let bytes = [batch(4), batch(6), vec![0; 10_000]].concat();
        let report = report("whole", &bytes);
        assert_eq!(report.problem, None);
        assert_eq!((report.batches, report.records), (2, 4));
        assert_eq!(report.next_offset, Some(8));
        assert_eq!(report.preallocated_bytes, 10_000);
    }

    #[test]
    fn detects_offset_gap() {
        let report = report("gap", &[batch(4), batch(7)].concat());
        assert!(report.problem.unwrap().contains("offset 7, expected 6"));
        assert_eq!(report.batches, 1);
    }

    #[test]
    fn detects_flipped_bit() {
        let mut bytes = [batch(4), batch(6)].concat();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        let report = report("bit", &bytes);
        assert!(report.problem.is_some());
        assert_eq!(report.batches, 1);
    }

    #[test]
    fn detects_torn_batch_and_data_after_zeros() {
        let torn = [batch(4), batch(6)[..30].to_vec()].concat();
        assert!(report("torn", &torn).problem.is_some());
        let trailing_data = [batch(4), vec![0; 200], vec![7]].concat();
        assert!(report("behind", &trailing_data).problem.is_some());
    }
}
