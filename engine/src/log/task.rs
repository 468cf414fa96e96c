//! The purpose and error policy of each disk request.

use super::progress::ReadId;
use crate::disk::{DiskError, DiskRequest, LogFile};
use crate::ids::Offset;

/// The purpose of one request in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// Recovery: list the directory.
    List,
    /// Recovery: read the state file.
    ReadState,
    /// Recovery: remove a directory that holds no data.
    RemoveBlank,
    /// Recovery: read the producer snapshot.
    ReadProducers,
    /// Recovery: read batches below the checkpoint to rebuild the producer table.
    Rebuild { length: usize },
    /// Recovery: read `length` bytes above the checkpoint.
    Scan { length: usize },
    /// Recovery: truncate the stale tail.
    TruncateTail,
    /// Recovery: sync a recovered file or the directory.
    SyncRecovered,
    /// Create the state file.
    CreateState,
    /// Write a slot of the state file.
    WriteState,
    /// Create a segment file.
    CreateSegment { base: Offset },
    /// Read the partially filled last block of a segment.
    ReadPartialBlock { base: Offset },
    /// Write batches.
    WriteData { base: Offset },
    /// Preallocate space.
    Extend { base: Offset },
    /// Truncate a segment to release preallocated space.
    Release { base: Offset, length_bytes: u64 },
    /// Perform one step of closing a segment.
    Close,
    /// Write a snapshot or index file for a checkpoint.
    CheckpointFile,
    /// Remove obsolete files.
    Remove { files: alloc::vec::Vec<LogFile> },
    /// Read a segment's seal.
    ReadSeal { base: Offset },
    /// Load or rebuild a segment's index.
    LoadIndex { length: usize },
    /// Read batches for a caller.
    Read { id: ReadId, length: usize },
    /// Read batches for a timestamp lookup.
    Lookup { id: ReadId, length: usize },
    /// Yield between the steps of a timestamp lookup.
    LookupYield { id: ReadId },
    /// Repair: read a chunk of the segment.
    RepairRead {
        base: Offset,
        position: u64,
        length: usize,
    },
    /// Repair: overwrite a corrupt batch, or restore the file length afterward.
    RepairWrite,
    /// Truncation: remove obsolete files.
    TruncateRemove,
    /// Truncation: shorten the last segment.
    TruncateSegment,
    /// Reset: write the producer snapshot.
    ResetSnapshot,
    /// Reset: remove the old files.
    ResetRemove,
    /// Recovery: remove the old files of an interrupted reset.
    RecoverReset,
    /// Recovery: create the first segment of an interrupted reset.
    RecreateSegment,
    /// Remove the state file of a discarded log.
    RemoveState,
    /// Remove the partition directory.
    RemoveDirectory,
}

/// How the log handles a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorPolicy {
    /// Fail the log.
    Fatal,
    /// Pass the error to the task's handler.
    Propagate,
    /// Retry later.
    Retry,
}

impl Task {
    /// Returns the policy for `error` in this task.
    pub fn error_policy(&self, error: &DiskError) -> ErrorPolicy {
        match self {
            // The producer table can be rebuilt from the log.
            Self::ReadProducers => ErrorPolicy::Propagate,
            Self::LoadIndex { .. }
            | Self::Read { .. }
            | Self::Lookup { .. }
            | Self::LookupYield { .. }
            | Self::RepairRead { .. }
            | Self::ReadSeal { .. } => ErrorPolicy::Propagate,
            Self::Extend { .. } if *error == DiskError::Full => ErrorPolicy::Retry,
            // These files are replaced atomically, so the previous version is intact.
            Self::Close | Self::CheckpointFile | Self::ResetSnapshot
                if *error == DiskError::Full =>
            {
                ErrorPolicy::Retry
            }
            Self::RemoveState if *error == DiskError::Missing => ErrorPolicy::Propagate,
            Self::Remove { .. } | Self::RemoveState | Self::RemoveDirectory => ErrorPolicy::Retry,
            _ => ErrorPolicy::Fatal,
        }
    }
}

/// A request together with its purpose and whether it is background work.
pub(super) struct PlannedRequest {
    pub request: DiskRequest,
    pub task: Task,
    pub background: bool,
}

impl PlannedRequest {
    /// A latency-sensitive request.
    pub fn foreground(task: Task, request: DiskRequest) -> Self {
        Self {
            request,
            task,
            background: false,
        }
    }

    /// A paced, low-priority request.
    pub fn background(task: Task, request: DiskRequest) -> Self {
        Self {
            background: true,
            ..Self::foreground(task, request)
        }
    }
}
