//! Placeholders for corrupt batches below the log start, which other replicas no longer serve.
//!
//! A placeholder is a valid batch without records. It has the offsets and the size of the batches
//! that it replaces, so later batches keep their positions.

use alloc::vec;

use bytes::Bytes;
use corelog_base::ids::{LeaderEpoch, Offset};
use corelog_base::limits::BATCH_BYTES_MAX;
use corelog_batch::{
    CRC_COVERS_FROM, HEADER_BYTES, LENGTH_PREFIX_BYTES, NO_LEADER_EPOCH, compaction,
};

use super::batch_check::{BatchCheck, check_header};
use super::cursor::{Chunk, Cursor};

/// Finds the end of the corrupt range that starts at `corrupt`, in a segment that ends at `end`.
/// Returns `None` if it is beyond the chunk.
///
/// A record can contain bytes that look like a batch. A candidate therefore counts only if
/// consecutive headers lead from it to the end of the chunk.
pub(super) fn find_intact(chunk: &Chunk, corrupt: Cursor, end: Cursor) -> Option<Cursor> {
    let chunk_end = chunk.position + chunk.bytes.len() as u64;
    let mut candidate = corrupt;
    candidate.position += HEADER_BYTES as u64;
    while let Some(base_offset) = chunk.at(candidate).first_chunk() {
        candidate.offset = Offset(u64::from_be_bytes(*base_offset));
        let mut next = candidate;
        if corrupt.offset < next.offset {
            while next.offset < end.offset
                && let BatchCheck::Valid(header, _) = check_header(chunk.at(next), next.offset)
                && next.position + header.batch_bytes() as u64 <= end.position
            {
                next.skip(&header);
            }
        }
        let is_confirmed = || {
            if next.offset == end.offset {
                // A crash can leave zero padding after the last batch.
                chunk.at(next).iter().all(|byte| *byte == 0)
            } else {
                chunk_end < end.position && chunk.at(next).len() < HEADER_BYTES
            }
        };
        if next != candidate && is_confirmed() {
            return Some(candidate);
        }
        candidate.position = next.position.max(candidate.position + 1);
    }
    (chunk_end >= end.position).then_some(end)
}

/// The placeholder for the batches from `from` to `to`, unless they exceed the limits of one batch.
pub(super) fn placeholder(from: Cursor, to: Cursor, epoch: Option<LeaderEpoch>) -> Option<Bytes> {
    let bytes = usize::try_from(to.position.checked_sub(from.position)?).ok()?;
    let offsets = to.offset.get().checked_sub(from.offset.get())?;
    if !(HEADER_BYTES..=BATCH_BYTES_MAX).contains(&bytes) {
        return None;
    }
    let last_offset_delta = i32::try_from(offsets.checked_sub(1)?).ok()?;
    let epoch = epoch.map_or(NO_LEADER_EPOCH, LeaderEpoch::to_wire);
    let mut header = compaction::placeholder(from.offset.to_wire(), last_offset_delta, epoch);
    header.length = (bytes - LENGTH_PREFIX_BYTES) as i32;
    let mut batch = vec![0; bytes];
    batch[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
    header.crc = crc32c::crc32c(&batch[CRC_COVERS_FROM..]);
    batch[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
    Some(batch.into())
}
