//! Events, results and errors that a log reports to its owner.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use corelog_base::corruption::Corruption;
use corelog_base::disk::DiskError;
use corelog_base::ids::{LeaderEpoch, Offset};
use corelog_batch::BatchHeader;

/// Correlates a read or lookup with its result. Unique within one `Log` instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// The lifecycle phase of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogPhase {
    /// Recovery is in progress. The log accepts neither reads nor appends.
    Recovering,
    /// The log accepts reads and appends.
    Ready,
    /// A truncation or reset is in progress. Reads are served, but appends must wait.
    Truncating,
    /// The log is flushing for shutdown. Reads are still served.
    Stopping,
    /// Shutdown is complete.
    Stopped,
    /// A durable write failed. Durable records remain readable, but no more writes are issued.
    Failed,
    /// Required data is missing, corrupt or unreadable, or the log is being discarded. The log
    /// accepts neither reads nor appends. The [`LogError`] indicates whether durable state was
    /// lost.
    Corrupt,
    /// The directory has been removed.
    Removed,
}

/// The cause of a failed read or of a permanent log failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogError {
    /// Durable data is corrupt. A log that fails with this error has lost promised or acknowledged
    /// state: its state file is missing or unreadable, or its valid batches end below the
    /// checkpoint or a recorded durable end. Recovery truncates any other invalid batch without an
    /// error.
    Corruption(Corruption),
    /// A file is intact but was written by a newer build. No data is lost.
    Unsupported(Corruption),
    /// The requested records were truncated during the read.
    Truncated {
        /// The first offset that was removed, or zero if the log was reset.
        offset: Offset,
    },
    /// The first batch of a bounded read exceeds its limit. The log is intact.
    Oversized {
        /// The bytes needed for the batch.
        bytes: usize,
        /// The limit of the read.
        bytes_max: usize,
        /// The header of the batch, whose checksum was not verified.
        header: Option<Box<BatchHeader>>,
    },
    /// The device or file system returned an error.
    Disk {
        /// The failed operation, such as `write` or `sync`.
        operation: &'static str,
        /// The file or directory, relative to the data directory.
        path: String,
        /// The cause.
        error: DiskError,
    },
}

pub(super) type LogResult<T = ()> = Result<T, LogError>;

impl LogError {
    /// Whether a request failed because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Disk { error, .. } if *error == DiskError::Full)
    }

    pub(super) fn is_missing_file(&self) -> bool {
        matches!(self, Self::Disk { error, .. } if *error == DiskError::Missing)
    }
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Corruption(reason) | Self::Unsupported(reason) => write!(f, "{reason}"),
            Self::Oversized {
                bytes, bytes_max, ..
            } => write!(
                f,
                "batch of {bytes} bytes exceeds the read limit of {bytes_max} bytes"
            ),
            Self::Truncated { offset } => {
                write!(f, "log was truncated to offset {offset} during the read")
            }
            Self::Disk {
                operation,
                path,
                error,
            } => write!(f, "failed to {operation} {path}: {error}"),
        }
    }
}

/// The result of recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The oldest retained offset.
    pub start: Offset,
    /// The log end offset. All records below it are durable.
    pub end: Offset,
    /// The epoch of the newest history entry.
    pub epoch: Option<LeaderEpoch>,
    /// The highest epoch promised.
    pub promised: LeaderEpoch,
    /// The producer table at `snapshot_offset`, as passed to [`super::Log::checkpoint`], or `None`
    /// if it was empty. The headers of all batches from that offset were passed to `on_scanned`.
    pub producers_snapshot: Option<Bytes>,
    /// The offset at which `producers_snapshot` was taken.
    pub snapshot_offset: Offset,
    /// The cause, if the snapshot was lost or could not be read. In that case `producers_snapshot`
    /// is `None` and `snapshot_offset` is the base offset of the oldest retained segment.
    pub snapshot_lost: Option<LogError>,
    /// Bytes read above the checkpoint.
    pub scanned_bytes: u64,
    /// Bytes of a torn or stale tail that were truncated.
    pub truncated_bytes: u64,
    /// Whether the log had been stopped cleanly.
    pub clean: bool,
}

/// Appended batches and their assigned offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first record.
    pub first_offset: Offset,
    /// One past the last record.
    pub end_offset: Offset,
    /// Append time in milliseconds. It never decreases.
    pub append_time_ms: u64,
    /// The batches with offset and epoch set, for the tail cache.
    pub bytes: Bytes,
    /// Their positions in `bytes`. The headers are those that were passed in, without the offset and the epoch.
    pub batches: Vec<VerifiedBatch>,
}

/// The header and byte range of one batch in a [`crate::BatchBuffer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifiedBatch {
    /// The batch header.
    pub header: BatchHeader,
    /// The index of the first byte.
    pub start: usize,
    /// The index after the last byte.
    pub end: usize,
}
/// Batches read from disk or memory.
///
/// Each chunk holds one or more complete batches, in order. The first batch may start below the
/// requested offset, because batches are never split.
pub type BatchChunks = Vec<Bytes>;

/// The immediate outcome of starting a read or lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadStatus<T> {
    /// The operation completed synchronously.
    Ready(T),
    /// The result will be reported as [`LogProgress`] with this id.
    Pending(ReadId),
}

/// A record found by timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    /// The record's offset.
    pub offset: Offset,
    /// The record's timestamp, in milliseconds.
    pub timestamp_ms: i64,
    /// The epoch of its batch.
    pub leader_epoch: LeaderEpoch,
}

/// The criterion of a timestamp lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeQuery {
    /// The lowest-offset record whose timestamp is at least this value, in milliseconds.
    AtOrAfterMs(i64),
    /// The lowest-offset record with the largest timestamp.
    Largest,
}

/// An event that a log reports to its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogProgress {
    /// The log is ready.
    Recovered(Recovered),
    /// The directory, state file and first segment are durable. Precedes the first
    /// [`LogProgress::DurableEnd`] of a new log.
    Initialized,
    /// Every batch below this offset is on stable storage.
    DurableEnd(Offset),
    /// This promise is durable.
    Promised(LeaderEpoch),
    /// A state update is durable. Carries the current [`super::Log::durable_epoch`].
    StateDurable(Option<LeaderEpoch>),
    /// This log start offset is durable.
    LogStart(Offset),
    /// A checkpoint at this offset is durable.
    Checkpointed(Offset),
    /// A truncation is durable. Carries the new log end offset.
    Truncated(Offset),
    /// A reset is durable. The log is empty and starts at this offset.
    Reset(Offset),
    /// A read completed.
    Read(ReadId, Result<BatchChunks, LogError>),
    /// Corruption was detected in the segment with this base offset.
    CorruptSegment(Offset),
    /// The batch with this base offset is corrupt. See [`super::Log::batch_to_repair`].
    RepairNeeded(Offset),
    /// All batches in the segment with this base offset are valid.
    Repaired(Offset),
    /// A rewrite of segments may accept more batches, or has ended.
    RewriteAdvanced,
    /// Segments below this offset were replaced. Their batches that were read earlier may be obsolete.
    Rewritten(Offset),
    /// A timestamp lookup completed.
    Found(ReadId, Result<Option<FoundRecord>, LogError>),
    /// Preallocation, a truncation or a reset ran out of disk space. The log remains usable, but publishes should
    /// be rejected until space is available.
    NoSpace,
    /// Shutdown is complete.
    Stopped,
    /// The directory has been removed.
    Removed,
    /// The log has failed permanently. Reported once.
    Failed(LogError),
}
