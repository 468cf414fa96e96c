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
use corelog_engine::limits::BLOCK_BYTES;
use corelog_engine::producer::ProducerTable;

use super::rng::Rng;

/// A deliberate defect that the checkers must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Mutant {
    /// One in 8 segment writes is lost.
    LosesWrites,
    /// One in 3 state file writes is lost.
    LosesStateWrites,
    /// Segment writes go to a volatile cache, from which a crash may lose any sector.
    CachesWrites,
    /// A crash loses one in 2 new files, as if the directory had not been synced.
    ForgetsNewFiles,
    /// A crash tears one in 2 atomically replaced files.
    TearsSmallFiles,
    /// Truncation has no effect.
    CutsNothing,
    /// One in 30 requests is applied partially but reported successful.
    HidesFailures,
    /// One in 2 removals also deletes the oldest remaining segment.
    RemovesTooMuch,
    /// Producer snapshots are empty.
    ForgetsProducers,
    /// One in 20 reads returns a flipped bit.
    FlipsReads,
    /// One in 8 writes is misdirected within its directory.
    MisdirectsWrites,
    /// Preallocation starts zeroing one block too early.
    ZerosTooMuch,
    /// One in 4 directory listings omits a segment.
    ListsTooLittle,
    /// One request in 150 never completes.
    LosesCompletions,
    /// Timer ticks are dropped.
    LosesTicks,
    /// Publishes are acknowledged as soon as they are in memory.
    AcknowledgesEarly,
    /// The core's monotonic clock steps with the wall clock.
    StepsBack,
    /// Fetch responses omit their second-to-last batch.
    ServesTooLittle,
    /// A restart does not bump the leader epoch.
    KeepsEpochs,
}

impl Mutant {
    /// All mutants.
    pub const ALL: [Self; 19] = [
        Self::LosesWrites,
        Self::LosesStateWrites,
        Self::CachesWrites,
        Self::ForgetsNewFiles,
        Self::TearsSmallFiles,
        Self::CutsNothing,
        Self::HidesFailures,
        Self::RemovesTooMuch,
        Self::ForgetsProducers,
        Self::FlipsReads,
        Self::MisdirectsWrites,
        Self::ZerosTooMuch,
        Self::ListsTooLittle,
        Self::LosesCompletions,
        Self::LosesTicks,
        Self::AcknowledgesEarly,
        Self::StepsBack,
        Self::ServesTooLittle,
        Self::KeepsEpochs,
    ];
}

/// Applies a mutant to disk requests.
#[derive(Debug, Default)]
pub(super) struct DiskMutator {
    /// The active mutant.
    pub mutant: Option<Mutant>,
    /// Files that the next crash may lose or tear.
    pub unsynced_files: BTreeSet<FileId>,
}

/// The way in which the disk handles a request.
pub(super) enum DiskAction {
    /// Perform it correctly.
    Perform,
    /// Skip it and report success.
    Skip,
    /// Apply part of it and report success.
    Partial,
    /// Write to the wrong location and report success.
    Misdirect,
    /// Perform this request instead.
    Substitute(DiskRequest),
    /// Perform it without durability until the next sync.
    Unsynced,
}

fn is_write_of(request: &DiskRequest, is_file: impl Fn(&LogFile) -> bool) -> bool {
    matches!(request, DiskRequest::Write { file, .. } if is_file(&file.file))
}

fn is_segment(file: &LogFile) -> bool {
    matches!(file, LogFile::Segment(_))
}

impl DiskMutator {
    /// Whether a request's completion never arrives.
    pub fn loses_completion(&self, rng: &mut Rng) -> bool {
        self.mutant == Some(Mutant::LosesCompletions) && rng.one_in(150)
    }

    /// Chooses the action for a request that does not fail.
    pub fn action(&mut self, request: &DiskRequest, rng: &mut Rng) -> DiskAction {
        let Some(mutant) = self.mutant else {
            return DiskAction::Perform;
        };
        match (mutant, request) {
            (Mutant::LosesWrites, _) if is_write_of(request, is_segment) && rng.one_in(8) => {
                DiskAction::Skip
            }
            (Mutant::LosesStateWrites, _)
                if is_write_of(request, |file| *file == LogFile::State) && rng.one_in(3) =>
            {
                DiskAction::Skip
            }
            (Mutant::CachesWrites, _) if is_write_of(request, is_segment) => DiskAction::Unsynced,
            (Mutant::ForgetsNewFiles, DiskRequest::Create { file, .. })
            | (Mutant::TearsSmallFiles, DiskRequest::Replace { file, .. }) => {
                self.unsynced_files.insert(*file);
                DiskAction::Perform
            }
            (Mutant::CutsNothing, DiskRequest::Truncate { .. }) => DiskAction::Skip,
            (
                Mutant::HidesFailures,
                DiskRequest::Write { .. }
                | DiskRequest::Create { .. }
                | DiskRequest::Replace { .. }
                | DiskRequest::Truncate { .. },
            ) if rng.one_in(30) => DiskAction::Partial,
            (Mutant::ForgetsProducers, DiskRequest::Replace { file, .. })
                if matches!(file.file, LogFile::Producers(_)) =>
            {
                DiskAction::Substitute(DiskRequest::Replace {
                    file: *file,
                    content: ProducerTable::default()
                        .snapshot(corelog_engine::producer::SnapshotFormat::Unreplicated),
                })
            }
            (Mutant::MisdirectsWrites, DiskRequest::Write { .. }) if rng.one_in(8) => {
                DiskAction::Misdirect
            }
            _ => DiskAction::Perform,
        }
    }

    /// Applies the mutant to the result of a completed request.
    pub fn mutate_result(&self, result: DiskResult, rng: &mut Rng) -> DiskResult {
        match (self.mutant, result) {
            (Some(Mutant::FlipsReads), Ok(DiskReply::Bytes(bytes)))
                if !bytes.is_empty() && rng.one_in(20) =>
            {
                let mut bytes = bytes.to_vec();
                let index = rng.below(bytes.len() as u64) as usize;
                bytes[index] ^= 1 << rng.below(8);
                Ok(DiskReply::Bytes(Bytes::from(bytes)))
            }
            (Some(Mutant::ListsTooLittle), Ok(DiskReply::Files(Some(mut files))))
                if rng.one_in(4) =>
            {
                if let Some(index) = files.iter().position(|(file, _)| is_segment(file)) {
                    files.remove(index);
                }
                Ok(DiskReply::Files(Some(files)))
            }
            (_, result) => result,
        }
    }

    /// Returns the actual start position for zeroing that was requested at `from`.
    pub fn zeros_from(&self, from: usize) -> usize {
        match self.mutant {
            Some(Mutant::ZerosTooMuch) => from.saturating_sub(BLOCK_BYTES),
            _ => from,
        }
    }

    /// Whether a removal deletes an additional segment.
    pub fn removes_extra_segment(&self, rng: &mut Rng) -> bool {
        self.mutant == Some(Mutant::RemovesTooMuch) && rng.one_in(2)
    }
}
