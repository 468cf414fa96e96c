//! The purpose of each disk request, which determines its priority and its completion handler.

use corelog_base::ids::Offset;
use corelog_base::mutations::{Rule, holds};

use super::ReadId;

/// The purpose of an appender's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AppendTask {
    /// Create the segment file.
    Create,
    /// Read the partially filled last block.
    ReadPartialBlock,
    /// Write batches at this position, which identifies the write (invariant 1).
    Write(u64),
    /// Preallocate space.
    Extend,
    /// Truncate the file to this length, to release preallocated space.
    Release(u64),
}

/// The purpose of a recovery request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecoveryTask {
    List,
    ReadState,
    /// Remove a directory that holds no data, as left by a crash during the first append.
    RemoveBlank,
    /// Remove the old files of an interrupted reset.
    ResetRemove,
    /// Create the first segment of an interrupted reset.
    ResetCreate,
    /// Read the staged seal with this base offset.
    ReadStagedSeal(Offset),
    /// Perform one step of an interrupted swap.
    Swap,
    /// Probe the segment with this base offset.
    Verify(Offset),
    ReadSnapshot,
    /// Read batches below the checkpoint to rebuild the producer table.
    Rebuild,
    /// Read batches above the checkpoint.
    Scan,
    TruncateTail,
    /// Sync a recovered file or the directory.
    Sync,
}

/// The next step in removing the log of a deleted topic, or a log that has lost durable state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    /// Remove the state file, then the directory.
    State,
    /// Remove the directory.
    Directory,
    /// Move the directory away with all its files.
    SetAside,
}

/// The purpose of one request in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    Recovery(RecoveryTask),
    Append(AppendTask),
    /// Create the state file.
    CreateState,
    /// Write a new version of the state to a slot.
    WriteState,
    /// Copy the durable state to the other slot.
    MirrorState,
    /// Perform one step of closing a segment.
    Close,
    /// Write a snapshot or index file for a checkpoint.
    CheckpointFile,
    /// Remove obsolete files.
    RemoveObsolete,
    /// Read the seal of the segment with this base offset.
    ReadSeal(Offset),
    /// Load or rebuild a segment's index.
    LoadIndex,
    /// Read batches for a caller.
    Read(ReadId),
    /// Read batches for compaction or a repair.
    BackgroundRead(ReadId),
    /// Read batches for a timestamp lookup.
    Lookup(ReadId),
    /// Yield between the steps of a timestamp lookup.
    LookupYield(ReadId),
    /// Read a chunk of the segment under repair.
    RepairRead,
    /// Overwrite a corrupt batch, or restore the file length afterward.
    RepairWrite,
    /// Write or remove a staged segment.
    Rewrite,
    /// Put a committed staged segment in place.
    Swap,
    /// Yield between the steps of a compaction pass.
    RewriteYield,
    /// Remove or shorten files for a truncation or reset.
    Truncate,
    /// Write the producer snapshot that precedes a truncation or reset.
    StartSnapshot,
    /// Perform one step of removing the log.
    Removal(Removal),
}

impl Task {
    /// Whether the request is paced and has low priority.
    pub fn is_background(self) -> bool {
        match self {
            Self::Recovery(task) => task == RecoveryTask::Rebuild,
            // A release is foreground work, because an append that arrives meanwhile waits for it.
            Self::Append(task) => task == AppendTask::Extend,
            // The batches for a follower that catches up wait for this small read.
            Self::ReadSeal(_) => false,
            Self::CreateState
            | Self::WriteState
            | Self::Read(_)
            | Self::Lookup(_)
            | Self::Truncate
            | Self::Swap
            | Self::StartSnapshot => false,
            _ => true,
        }
    }

    /// Whether the request belongs to a read, which a failed log still serves.
    pub fn is_read(self) -> bool {
        matches!(
            self,
            Self::RepairRead
                | Self::LoadIndex
                | Self::Read(_)
                | Self::BackgroundRead(_)
                | Self::RewriteYield
                | Self::Lookup(_)
                | Self::LookupYield(_)
        )
    }

    /// Whether a truncation or reset must wait for the request, because it modifies the log's files
    /// or reads a block for the next write.
    pub fn blocks_truncation(self) -> bool {
        match self {
            Self::Append(AppendTask::Write(_)) => holds(Rule::CompletedWrites),
            Self::WriteState | Self::MirrorState | Self::ReadSeal(_) => false,
            _ => !self.is_read(),
        }
    }
}
