//! Reads batches directly from a replica's files and memory, so that checks do not depend on the
//! engine's fetch path.

use std::borrow::Cow;

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_engine::disk::{FileId, LogFile};
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::partition::Replica;

use crate::volume::Volume;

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

/// Parses the contiguous batches at the start of `chunk`.
pub fn parse_batches(chunk: &Bytes) -> Vec<StoredBatch> {
    let mut batches = Vec::new();
    if let Ok(first) = BatchHeader::parse(chunk) {
        collect_contiguous(chunk, 0, &mut (first.base_offset as u64), &mut batches);
    }
    batches
}

/// Advances `next` over batches with contiguous offsets, and collects those from offset `from`.
fn collect_contiguous(mut bytes: &[u8], from: u64, next: &mut u64, batches: &mut Vec<StoredBatch>) {
    while let Ok(header) = BatchHeader::parse(bytes)
        && let Some((batch, rest)) = bytes.split_at_checked(header.batch_bytes())
    {
        let base = header.base_offset as u64;
        let end = header.next_offset() as u64;
        if base != *next || end <= base {
            return;
        }
        *next = end;
        bytes = rest;
        if base >= from {
            batches.push(StoredBatch {
                base,
                end,
                epoch: header.leader_epoch,
                bytes: Bytes::copy_from_slice(batch),
            });
        }
    }
}

/// Returns the batches in a partition's segment files and journal from offset `from`, which must be a batch
/// boundary.
pub fn on_disk(disk: &Volume, partition: PartitionId, from: u64) -> Vec<StoredBatch> {
    let mut batches = Vec::new();
    let Some(files) = disk.files(partition) else {
        return batches;
    };
    let journal = disk.journal().writes;
    let segments = files.iter().filter_map(|(&file, contents)| match file {
        LogFile::Segment(base) => {
            let mut contents = Cow::Borrowed(contents);
            if let Some(writes) = journal.get(&FileId { partition, file }) {
                contents.to_mut().replay(writes);
            }
            Some((base.get(), contents))
        }
        _ => None,
    });
    let segments: Vec<_> = segments.collect();
    let first = segments.iter().rposition(|(base, _)| *base <= from);
    let mut next = None;
    for (base, contents) in &segments[first.unwrap_or(0)..] {
        if next.is_none_or(|next| next == *base) {
            collect_contiguous(&contents.bytes, from, next.insert(*base), &mut batches);
        }
    }
    batches
}

/// Like [`on_disk`], but starts with the batch that contains `from`, because compaction merges batches.
pub fn compacted_on_disk(replica: &Replica, disk: &Volume, from: u64) -> Vec<StoredBatch> {
    let partition = replica.partition();
    let start = replica.log().start();
    // A later segment may be left over from a merge.
    let files = disk.files(partition).into_iter().flatten();
    let bases = files.filter_map(|(file, _)| match file {
        LogFile::Segment(base) if *base <= start => Some(base.get()),
        _ => None,
    });
    let mut batches = on_disk(disk, partition, bases.max().unwrap_or(0));
    batches.retain(|batch| batch.end > from);
    batches
}

/// Like [`read_range`] for a compacted log. The first and last batch can extend beyond the range.
pub fn read_compacted_range(
    replica: &Replica,
    disk: &Volume,
    from: u64,
    to: u64,
) -> Option<Vec<StoredBatch>> {
    in_memory(replica, from, to).or_else(|| {
        if replica.log().durable_end().get() < to {
            return None;
        }
        let mut batches = compacted_on_disk(replica, disk, from);
        batches.retain(|batch| batch.base < to);
        (batches.first()?.base <= from && batches.last()?.end >= to).then_some(batches)
    })
}

/// Returns the batches in `from..to` if the entire range is in memory.
pub fn in_memory(replica: &Replica, from: u64, to: u64) -> Option<Vec<StoredBatch>> {
    let tail = replica.read_tail(Offset(from), usize::MAX, Offset(to))?;
    let mut batches = Vec::new();
    let mut next = from;
    for chunk in &tail {
        collect_contiguous(chunk, from, &mut next, &mut batches);
    }
    (next == to).then_some(batches)
}

/// Returns the batches in `from..to` from memory or disk. Both offsets must be batch boundaries.
/// Returns `None` if part of the range is unavailable, as when a batch is only partially written.
pub fn read_range(
    replica: &Replica,
    disk: &Volume,
    from: u64,
    to: u64,
) -> Option<Vec<StoredBatch>> {
    in_memory(replica, from, to).or_else(|| {
        if replica.log().durable_end().get() < to {
            return None;
        }
        let mut batches = on_disk(disk, replica.partition(), from);
        batches.retain(|batch| batch.end <= to);
        (batches.last()?.end == to).then_some(batches)
    })
}
