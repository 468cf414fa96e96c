//! Reads and verifies segment files without a broker, for `corelog log`.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use corelog_batch::transaction::EndMarker;
use corelog_batch::{
    BatchError, BatchHeader, Codec, HEADER_BYTES, decompress, peek_batch_bytes, scan_records,
    verify_stored_batch,
};
use serde::Serialize;

use super::{DataDirectory, LOST_NAME, REMOVED_NAME};

const READ_BYTES: usize = 8 << 20;
/// Limit on a batch length read from a file. Exceeds the broker's own limit.
const BATCH_BYTES_MAX: usize = 64 << 20;
/// Maximum decompressed size of a batch.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;
/// The extension of a segment file.
pub const SEGMENT_EXTENSION: &str = "log";
/// Number of digits in a segment's file name.
const OFFSET_DIGITS: usize = 20;

/// A segment file.
#[derive(Debug, PartialEq, Eq)]
pub struct SegmentFile {
    /// Its path.
    pub path: PathBuf,
    /// Its size.
    pub bytes: u64,
}

/// The summary of one segment.
#[derive(Debug, Default, Serialize)]
pub struct SegmentReport {
    /// The path of the file.
    pub segment: String,
    /// The valid batches before the first problem.
    pub batches: u64,
    /// The records in those batches.
    pub records: u64,
    /// The size of those batches.
    pub bytes: u64,
    /// The base offset of the first one.
    pub first_offset: Option<i64>,
    /// The offset after the last one.
    pub next_offset: Option<i64>,
    /// Preallocated zeros after the last batch.
    pub preallocated_bytes: u64,
    /// The first problem and its position.
    pub problem: Option<String>,
}

/// The header fields and position of one batch. The fields are named as in [`BatchHeader`].
#[allow(missing_docs)]
#[derive(Debug, Serialize)]
pub struct BatchRow {
    pub segment: String,
    pub position: u64,
    pub bytes: usize,
    pub base_offset: i64,
    pub last_offset: i64,
    pub records: i32,
    pub leader_epoch: i32,
    pub codec: &'static str,
    pub base_timestamp_ms: i64,
    pub max_timestamp_ms: i64,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    pub control: bool,
    pub transactional: bool,
    /// `commit` or `abort`, if the batch is a transaction marker.
    pub marker: Option<&'static str>,
}

/// Reads segments in the order of [`find_segments`], and checks that those of a log are contiguous.
#[derive(Debug, Default)]
pub struct SegmentScan {
    directory: PathBuf,
    /// Where the last segment in that directory ends.
    next_offset: Option<i64>,
}

impl SegmentScan {
    /// Reads a segment to its end or to the first problem. `on_batch` receives each valid batch, and stops the read by
    /// returning `false`.
    ///
    /// # Errors
    /// If the file cannot be read. Invalid contents are a [`SegmentReport::problem`].
    pub fn read(
        &mut self,
        path: &Path,
        on_batch: &mut dyn FnMut(BatchRow) -> bool,
    ) -> io::Result<SegmentReport> {
        let mut report = read_segment(path, on_batch)?;
        // An empty segment starts and ends at the offset in its file name.
        let first_offset = report.first_offset.or(name_offset(path));
        let directory = path.parent().map(Path::to_path_buf).unwrap_or_default();
        if let Some(expected) = self.next_offset
            && self.directory == directory
            && first_offset.is_some_and(|first| first != expected)
        {
            let problem =
                format!("does not start at offset {expected}, where the previous segment ends");
            report.problem.get_or_insert(problem);
        }
        self.directory = directory;
        self.next_offset = report.next_offset.or(name_offset(path));
        Ok(report)
    }
}

fn name_offset(path: &Path) -> Option<i64> {
    path.file_stem()?.to_str()?.parse().ok()
}

/// Collects the segments at or below `path`, sorted by path.
///
/// # Errors
/// If a directory cannot be listed. The message names it.
pub fn find_segments(path: &Path, found: &mut Vec<SegmentFile>) -> io::Result<()> {
    let io_error =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let metadata = fs::metadata(path).map_err(io_error)?;
    if metadata.is_file() {
        found.push(SegmentFile {
            path: path.to_path_buf(),
            bytes: metadata.len(),
        });
        return Ok(());
    }
    let mut entries = Vec::new();
    for entry in fs::read_dir(path).map_err(io_error)? {
        let entry = entry.map_err(io_error)?;
        let kind = entry.file_type().map_err(io_error)?;
        // The segments that `accept-loss` has replaced, and those of lost replicas, are known to be damaged.
        let name = entry.file_name();
        let is_replaced =
            (name == LOST_NAME || name == REMOVED_NAME) && DataDirectory::exists(path);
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

fn read_segment(
    path: &Path,
    on_batch: &mut dyn FnMut(BatchRow) -> bool,
) -> io::Result<SegmentReport> {
    let name = path.display().to_string();
    let mut file = fs::File::open(path)?;
    let mut report = SegmentReport {
        segment: name.clone(),
        ..SegmentReport::default()
    };
    let mut expected = name_offset(path);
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
            let read = file.read(&mut buffer[start..])?;
            buffer.truncate(start + read);
            is_eof = read == 0;
            continue;
        }
        if buffer.iter().take(needed_bytes).all(|byte| *byte == 0) {
            let rest = count_trailing_zeros(&buffer, &mut file)?;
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
                if !on_batch(row(&name, report.bytes, &header, &batch)) {
                    return Ok(report);
                }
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
fn count_trailing_zeros(buffer: &[u8], file: &mut fs::File) -> io::Result<Result<u64, u64>> {
    let mut count = 0;
    let mut chunk = buffer.to_vec();
    loop {
        // The comparison uses `memcmp`, which is faster than the search.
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
        let report = read_segment(&path, &mut |_| true).unwrap();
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
        assert_eq!(
            found,
            [SegmentFile {
                path: segment,
                bytes: 4
            }]
        );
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
