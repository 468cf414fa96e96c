//! Reads batches directly from a replica's files and memory, so that checks do not depend on the
//! engine's fetch path.

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_engine::disk::LogFile;
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::partition::Replica;

use crate::sim::disk::Disk;

/// A batch as stored in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBatch {
    /// Base offset.
    pub base: u64,
    /// End offset (exclusive).
    pub end: u64,
    /// Leader epoch.
    pub epoch: i32,
    /// The encoded batch, including broker-assigned fields.
    pub bytes: Bytes,
}

fn parse_batch(bytes: &Bytes, position: usize) -> Option<StoredBatch> {
    let rest = bytes.get(position..)?;
    let header = BatchHeader::parse(rest).ok()?;
    let length = header.batch_bytes();
    (length <= rest.len()).then(|| StoredBatch {
        base: header.base_offset as u64,
        end: header.next_offset() as u64,
        epoch: header.leader_epoch,
        bytes: bytes.slice(position..position + length),
    })
}

/// Parses the contiguous batches at the start of `chunk`.
pub fn parse_batches(chunk: &Bytes) -> Vec<StoredBatch> {
    let mut batches = Vec::new();
    if let Some(first) = parse_batch(chunk, 0) {
        collect_contiguous(chunk, &mut { first.base }, &mut batches);
    }
    batches
}

/// Collects batches with contiguous offsets starting at `next`, and advances `next`.
fn collect_contiguous(bytes: &Bytes, next: &mut u64, batches: &mut Vec<StoredBatch>) {
    let mut position = 0;
    while let Some(batch) = parse_batch(bytes, position) {
        if batch.base != *next || batch.end <= batch.base {
            return;
        }
        *next = batch.end;
        position += batch.bytes.len();
        batches.push(batch);
    }
}

/// Returns the batches in a partition's segment files from offset `from`, which must be a batch
/// boundary.
pub fn on_disk(disk: &Disk, partition: PartitionId, from: u64) -> Vec<StoredBatch> {
    let mut batches = Vec::new();
    let Some(files) = disk.directories.get(&partition) else {
        return batches;
    };
    let segments = files.iter().filter_map(|(file, contents)| match file {
        LogFile::Segment(base) => Some((base.get(), contents)),
        _ => None,
    });
    let segments: Vec<_> = segments.collect();
    let first = segments.iter().rposition(|(base, _)| *base <= from);
    let mut next = None;
    for (base, contents) in &segments[first.unwrap_or(0)..] {
        if next.is_none_or(|next| next == *base) {
            let bytes = Bytes::copy_from_slice(&contents.bytes);
            collect_contiguous(&bytes, next.insert(*base), &mut batches);
        }
    }
    batches.retain(|batch| batch.base >= from);
    batches
}

/// Returns the batches in `from..to` if the entire range is in memory.
pub fn in_memory(replica: &Replica, from: u64, to: u64) -> Option<Vec<StoredBatch>> {
    let tail = replica.read_tail(Offset(from), usize::MAX, Offset(to))?;
    let mut batches = Vec::new();
    let mut next = from;
    for chunk in &tail {
        collect_contiguous(chunk, &mut next, &mut batches);
    }
    (next == to).then_some(batches)
}

/// Returns the batches in `from..to` from memory or disk. Both offsets must be batch boundaries.
/// Returns `None` if part of the range is unavailable, as when a batch is only partially written.
pub fn read_range(replica: &Replica, disk: &Disk, from: u64, to: u64) -> Option<Vec<StoredBatch>> {
    in_memory(replica, from, to).or_else(|| {
        if replica.log.durable_end().get() < to {
            return None;
        }
        let mut batches = on_disk(disk, replica.partition(), from);
        batches.retain(|batch| batch.end <= to);
        (batches.last()?.end == to).then_some(batches)
    })
}
