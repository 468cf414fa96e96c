//! Mutation tests for the checkers. A mutant silently breaks one guarantee during a run, and the
//! checkers must report a violation.
//!
//! Each mutant removes an assumption of the engine or imitates an engine bug. For example, a lost
//! write imitates acknowledging before the data is durable, and an empty producer snapshot imitates
//! losing producer state. Affected partitions are not marked as corrupted, so all invariants still
//! apply.

use std::collections::BTreeSet;

use bytes::Bytes;
use clap::ValueEnum;
use corelog_engine::disk::{DiskReply, DiskRequest, DiskResult, FileId, LogFile};
use corelog_engine::ids::PartitionId;
use corelog_engine::limits::BLOCK_BYTES;
use corelog_engine::producer::ProducerTable;

use super::disk::Disk;
use super::rng::Rng;

/// A deliberate defect that the checkers must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Mutant {
    /// One in 8 segment writes is lost.
    LostSegmentWrite,
    /// One in 3 state file writes is lost.
    LostStateWrite,
    /// Segment writes go to a volatile cache, from which a crash may lose any sector.
    UnsyncedWrite,
    /// A crash loses one in 2 new files, as if the directory had not been synced.
    UnsyncedDirectory,
    /// A crash tears one in 2 atomically replaced files.
    TornReplace,
    /// Truncation has no effect.
    SkippedTruncation,
    /// One in 30 requests is applied partially but reported successful.
    IgnoredIoError,
    /// One in 2 removals also deletes the oldest remaining segment.
    ExtraSegmentRemoval,
    /// Producer snapshots are empty.
    EmptyProducerSnapshot,
    /// One in 20 reads returns a flipped bit.
    CorruptRead,
    /// One in 8 writes is misdirected within its directory.
    MisdirectedWrite,
    /// Preallocation starts zeroing at the start of the file.
    OverlappingPreallocation,
    /// One in 4 directory listings omits a segment.
    IncompleteListing,
    /// One request in 150 never completes.
    LostCompletion,
    /// Timer ticks are dropped.
    LostTick,
    /// Publishes are acknowledged as soon as they are in memory.
    EarlyAcknowledgment,
    /// The core's monotonic clock steps with the wall clock.
    NonMonotonicClock,
    /// Fetch responses omit their second-to-last batch.
    FetchGap,
    /// A restart does not bump the leader epoch.
    ReusedEpoch,
}

/// Applies a mutant to disk requests.
#[derive(Debug, Default)]
pub(super) struct DiskMutator {
    /// The active mutant.
    pub mutant: Option<Mutant>,
    /// Files that the next crash may lose or tear.
    unsynced_files: BTreeSet<FileId>,
}

impl DiskMutator {
    /// Performs a request as altered by the mutant.
    pub fn perform(&mut self, disk: &mut Disk, request: DiskRequest, rng: &mut Rng) -> DiskResult {
        use DiskRequest::{Create, Extend, Remove, Replace, Truncate, Write};
        let Some(mutant) = self.mutant else {
            return disk.perform(&request);
        };
        match (mutant, &request) {
            (Mutant::LostSegmentWrite, Write { file, .. })
                if is_segment(&file.file) && rng.one_in(8) => {}
            (Mutant::LostStateWrite, Write { file, .. })
                if file.file == LogFile::State && rng.one_in(3) => {}
            (Mutant::SkippedTruncation, Truncate { .. }) => {}
            (
                Mutant::UnsyncedWrite,
                Write {
                    file,
                    position,
                    parts,
                },
            ) if is_segment(&file.file) => {
                let mut content = parts.concat();
                content.resize(content.len().next_multiple_of(BLOCK_BYTES), 0);
                disk.open(file.file)?
                    .write_unsynced(position.get() as usize, &content);
            }
            (Mutant::UnsyncedDirectory, Create { file, .. })
            | (Mutant::TornReplace, Replace { file, .. }) => {
                self.unsynced_files.insert(*file);
                disk.perform(&request)?;
            }
            (
                Mutant::IgnoredIoError,
                Write { .. } | Create { .. } | Replace { .. } | Truncate { .. },
            ) if rng.one_in(30) => disk.perform_partially(&request, rng),
            (Mutant::EmptyProducerSnapshot, &Replace { file, .. })
                if matches!(file.file, LogFile::Producers(_)) =>
            {
                let content = ProducerTable::default().snapshot();
                disk.perform(&Replace { file, content })?;
            }
            (Mutant::MisdirectedWrite, Write { parts, .. }) if rng.one_in(8) => {
                disk.misdirect(parts, rng)
            }
            (Mutant::OverlappingPreallocation, Extend { file, from, .. }) => {
                let zeros = vec![0; from.get() as usize];
                disk.open(file.file)?.write_unsynced(0, &zeros);
                disk.perform(&request)?;
            }
            (Mutant::ExtraSegmentRemoval, Remove { .. }) if rng.one_in(2) => {
                disk.perform(&request)?;
                let mut is_oldest = true;
                disk.remove_files(|file| is_segment(file) && std::mem::take(&mut is_oldest));
            }
            _ => return disk.perform(&request),
        }
        Ok(DiskReply::Done)
    }

    /// Applies the mutant to the result of a request. Returns `None` if the completion is lost.
    pub fn mutate_result(&self, mut result: DiskResult, rng: &mut Rng) -> Option<DiskResult> {
        match (self.mutant, &mut result) {
            (Some(Mutant::LostCompletion), _) if rng.one_in(150) => return None,
            (Some(Mutant::CorruptRead), Ok(DiskReply::Bytes(bytes)))
                if !bytes.is_empty() && rng.one_in(20) =>
            {
                let mut flipped = bytes.to_vec();
                flipped[rng.below(bytes.len() as u64) as usize] ^= 1 << rng.below(8);
                *bytes = Bytes::from(flipped);
            }
            (Some(Mutant::IncompleteListing), Ok(DiskReply::Files(Some(files))))
                if rng.one_in(4) =>
            {
                if let Some(index) = files.iter().position(|(file, _)| is_segment(file)) {
                    files.remove(index);
                }
            }
            _ => {}
        }
        Some(result)
    }

    /// Randomly removes or tears the partition's files that were falsely reported durable.
    pub fn crash(&mut self, partition: PartitionId, disk: &mut Disk, rng: &mut Rng) {
        self.unsynced_files.retain(|id| {
            if id.partition == partition && rng.one_in(2) {
                match disk.open(id.file) {
                    Ok(file) if self.mutant == Some(Mutant::TornReplace) => {
                        let kept = rng.below(file.bytes.len() as u64);
                        file.bytes.truncate(kept as usize);
                    }
                    _ => disk.remove_files(|file| *file == id.file),
                }
            }
            id.partition != partition
        });
    }
}

pub(super) fn is_segment(file: &LogFile) -> bool {
    matches!(file, LogFile::Segment(_))
}
