//! Disk requests issued by the engine, and their results.
//!
//! The engine chooses the files, the positions and the order in which writes become durable. The
//! executor (the shard's reactor or the simulator's virtual disk) only performs the requests.
//!
//! Invariants:
//! 1. A [`DiskRequest::Write`] starts at a multiple of [`BLOCK_BYTES`], and the executor pads it
//!    with zeros to a block boundary.
//! 2. At most one in-flight write covers a given block, and at most one replaces a given file.
//! 3. A request completes once, and only after its durability guarantee is met.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use minicbor::{Decode, Encode};

use crate::ids::{CoreIndex, Offset, PartitionId, PartitionIndex, Position, TopicId};
use crate::limits::BLOCK_BYTES;

/// The most drives of one broker.
pub const DRIVES_MAX: usize = 64;

/// The position of a drive in its broker's list. It is valid until the broker restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct DriveIndex(#[n(0)] pub u8);

impl DriveIndex {
    /// The position in a list of all drives.
    pub fn get(self) -> usize {
        self.0.into()
    }

    /// The indexes of a broker with `count` drives.
    pub fn all(count: usize) -> impl Iterator<Item = Self> + Clone {
        (0..count.min(DRIVES_MAX) as u8).map(Self)
    }
}

/// A file of one partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LogFile {
    /// The two-slot file that stores the log id, promised epoch, checkpoint, epoch history and log
    /// start offset.
    State,
    /// A segment, named by its first offset.
    Segment(Offset),
    /// A closed segment's sparse offset index.
    OffsetIndex(Offset),
    /// A closed segment's time index.
    TimeIndex(Offset),
    /// A closed segment's checksum, length and last append time.
    Seal(Offset),
    /// A snapshot of the producer table at this offset.
    Producers(Offset),
    /// A segment that is being written to replace one or more closed segments.
    StagedSegment(Offset),
    /// The seal of a complete staged segment. Its presence commits the replacement.
    StagedSeal(Offset),
    /// One of the two files in a [`journal_directory`].
    Journal(u8),
    /// Exists while the files of a [`journal_directory`] must exist. It is stored in
    /// [`CONTROL_NAME`], so that it outlives the loss of that directory.
    JournalMarker,
}

/// Identifies a file in the data directory. Its path contains the topic id and partition, and is
/// independent of the owning core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId {
    /// The partition whose directory contains the file.
    pub partition: PartitionId,
    /// The file within that directory.
    pub file: LogFile,
}

impl LogFile {
    /// The file name within the partition directory.
    pub fn name(&self) -> String {
        match self {
            Self::State => String::from("state"),
            Self::Segment(offset) => alloc::format!("{:020}.log", offset.get()),
            Self::OffsetIndex(offset) => alloc::format!("{:020}.index", offset.get()),
            Self::TimeIndex(offset) => alloc::format!("{:020}.timeindex", offset.get()),
            Self::Seal(offset) => alloc::format!("{:020}.seal", offset.get()),
            Self::Producers(offset) => alloc::format!("{:020}.producers", offset.get()),
            Self::StagedSegment(offset) => alloc::format!("{:020}.log.staged", offset.get()),
            Self::StagedSeal(offset) => alloc::format!("{:020}.seal.staged", offset.get()),
            Self::Journal(index) => alloc::format!("{index}.journal"),
            Self::JournalMarker => String::from(JOURNAL_MARKER_EXTENSION),
        }
    }

    /// Parses a file name. Returns `None` if it is not the name of a log file.
    pub fn from_name(name: &str) -> Option<Self> {
        if name == "state" {
            return Some(Self::State);
        }
        let (digits, extension) = name.split_once('.')?;
        if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let offset = Offset(
            digits
                .parse()
                .ok()
                .filter(|offset| *offset <= i64::MAX as u64)?,
        );
        match extension {
            "log" => Some(Self::Segment(offset)),
            "index" => Some(Self::OffsetIndex(offset)),
            "timeindex" => Some(Self::TimeIndex(offset)),
            "seal" => Some(Self::Seal(offset)),
            "producers" => Some(Self::Producers(offset)),
            "log.staged" => Some(Self::StagedSegment(offset)),
            "seal.staged" => Some(Self::StagedSeal(offset)),
            _ => None,
        }
    }
}

/// The path of a partition directory, relative to the data directory.
pub fn directory_path(partition: &PartitionId) -> String {
    if is_journal_directory(partition) {
        alloc::format!("{JOURNALS_NAME}/{}", journal_core(partition))
    } else {
        alloc::format!("topics/{}/{}", partition.topic, partition.partition)
    }
}

/// The directory of all journals, relative to the data directory.
pub const JOURNALS_NAME: &str = "journal";

/// The directory of the metadata store and the journal markers, relative to the data directory.
pub const CONTROL_NAME: &str = "control";

/// The directory where former replicas await deletion, relative to the data directory. Each is named `TOPIC_ID-PARTITION-NUMBER`.
pub const REMOVED_NAME: &str = "removed";

/// The extension of a [`LogFile::JournalMarker`], which is named after its core.
pub const JOURNAL_MARKER_EXTENSION: &str = "journal-marker";

/// Identifies the directory of a core's journal in disk requests. No topic has the zero id.
pub fn journal_directory(core: CoreIndex) -> PartitionId {
    journal_directory_on(core, DriveIndex(0))
}

/// Like [`journal_directory`], for any drive. The path is the same on all of them.
pub fn journal_directory_on(core: CoreIndex, drive: DriveIndex) -> PartitionId {
    PartitionId {
        topic: TopicId::ZERO,
        partition: PartitionIndex((u32::from(drive.0) << u16::BITS) | u32::from(core.get())),
    }
}

/// The drive of a journal's directory, or `None` for that of a partition.
pub fn journal_drive(id: &PartitionId) -> Option<DriveIndex> {
    is_journal_directory(id).then_some(DriveIndex((id.partition.0 >> u16::BITS) as u8))
}

fn journal_core(id: &PartitionId) -> CoreIndex {
    CoreIndex(id.partition.0 as u16)
}

/// Whether `id` is a [`journal_directory`].
pub fn is_journal_directory(id: &PartitionId) -> bool {
    id.topic == TopicId::ZERO
}

impl FileId {
    /// The path, relative to the data directory.
    pub fn path(&self) -> String {
        let name = self.file.name();
        match self.file {
            LogFile::JournalMarker => {
                alloc::format!("{CONTROL_NAME}/{}.{name}", journal_core(&self.partition))
            }
            _ => alloc::format!("{}/{name}", directory_path(&self.partition)),
        }
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path())
    }
}

/// Correlates a disk request with its result. Unique for the lifetime of a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId(pub u64);

/// How blocks past the end of the log are preallocated (`docs/decisions.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preallocation {
    /// Written with zeros, so that a later durable write needs no file system metadata update. This
    /// costs as much as writing data, and pays off for small writes.
    ZeroFilled,
    /// Reserved but not written. This is nearly free, and saves large writes the block allocation.
    Reserved,
}

/// A disk operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskRequest {
    /// Lists the files in a partition directory with their sizes. Returns [`DiskReply::Files`].
    List {
        /// The partition.
        partition: PartitionId,
    },
    /// Creates a file, and the partition directory if it is missing. Writes `zeroed_bytes` zeros,
    /// then syncs the file, its directory and every new parent directory. Fails if the file exists.
    /// For a segment, the executor may reserve the space instead. Returns [`DiskReply::Done`].
    Create {
        /// The file to create.
        file: FileId,
        /// The number of zero bytes to write; a multiple of [`BLOCK_BYTES`].
        zeroed_bytes: u64,
    },
    /// Reads from a file, bypassing all caches. The read is short only at the end of the file.
    /// Returns [`DiskReply::Bytes`].
    Read {
        /// The file.
        file: FileId,
        /// The start position. It need not be aligned.
        position: Position,
        /// The number of bytes to read.
        length_bytes: usize,
    },
    /// Writes to a file. Returns [`DiskReply::Done`] once the data is on stable storage. For a
    /// [`LogFile::StagedSegment`], only the [`DiskRequest::Truncate`] that completes it guarantees that.
    Write {
        /// The file.
        file: FileId,
        /// The start position; a multiple of [`BLOCK_BYTES`].
        position: Position,
        /// The buffers, written consecutively and padded with zeros to a block boundary.
        parts: Vec<Bytes>,
    },
    /// Preallocates the range `from..to`, which then reads as zeros. This need not be durable,
    /// because recovery treats zeros and missing bytes alike. Returns [`DiskReply::Done`], even if
    /// the file system does not support reservation.
    Extend {
        /// The file.
        file: FileId,
        /// The start of the range: a multiple of [`BLOCK_BYTES`], at or above the end of every
        /// write issued so far.
        from: Position,
        /// The end of the range; a multiple of [`BLOCK_BYTES`].
        to: Position,
        /// How to preallocate the blocks.
        mode: Preallocation,
    },
    /// Makes the file's data and size durable. Returns [`DiskReply::Done`].
    Sync {
        /// The file.
        file: FileId,
    },
    /// Truncates a file, and makes its data and size durable. Returns [`DiskReply::Done`].
    Truncate {
        /// The file.
        file: FileId,
        /// The new length.
        length_bytes: u64,
    },
    /// Atomically replaces a small file: writes and syncs a temporary file, renames it, and syncs
    /// the directory. Returns [`DiskReply::Done`].
    Replace {
        /// The file.
        file: FileId,
        /// The new content.
        content: Bytes,
    },
    /// Atomically renames a synced file, replacing any file with the new name, and syncs the
    /// directory. Returns [`DiskReply::Done`].
    Rename {
        /// The file.
        file: FileId,
        /// The new name in the same directory.
        to: LogFile,
    },
    /// Removes files, ignoring missing ones, then syncs the directory. Returns [`DiskReply::Done`].
    Remove {
        /// The partition.
        partition: PartitionId,
        /// The files, in order of removal.
        files: Vec<LogFile>,
    },
    /// Durably removes a partition directory and its contents. Returns [`DiskReply::Done`].
    RemoveDirectory {
        /// The partition.
        partition: PartitionId,
        /// Atomically moves the directory to [`REMOVED_NAME`] instead.
        keeps_files: bool,
    },
    /// Closes the files of a stopped log, so that another core can open it. The journal first cancels its records
    /// of the partition. Returns [`DiskReply::Done`].
    Release {
        /// The partition.
        partition: PartitionId,
    },
    /// Performs no I/O and completes in a later reactor iteration. Long computations use it to let
    /// other tasks run. Returns [`DiskReply::Done`].
    Yield {
        /// The partition.
        partition: PartitionId,
    },
}

impl DiskRequest {
    /// The partition that the request applies to.
    pub fn partition(&self) -> PartitionId {
        match self {
            Self::List { partition }
            | Self::Remove { partition, .. }
            | Self::Release { partition }
            | Self::Yield { partition }
            | Self::RemoveDirectory { partition, .. } => *partition,
            Self::Create { file, .. }
            | Self::Read { file, .. }
            | Self::Write { file, .. }
            | Self::Extend { file, .. }
            | Self::Sync { file }
            | Self::Truncate { file, .. }
            | Self::Rename { file, .. }
            | Self::Replace { file, .. } => file.partition,
        }
    }
}

impl DiskRequest {
    /// The size of a write in bytes, excluding padding. Zero for other requests.
    pub fn write_bytes(&self) -> usize {
        match self {
            Self::Write { parts, .. } => parts.iter().map(Bytes::len).sum(),
            _ => 0,
        }
    }

    /// The bytes of records, zeros and small files that the request writes, in whole blocks. Excludes the file system's metadata.
    pub fn device_bytes(&self) -> u64 {
        let bytes = match self {
            Self::Extend {
                from,
                to,
                mode: Preallocation::ZeroFilled,
                ..
            } => to.get() - from.get(),
            Self::Replace { content, .. } => content.len() as u64,
            _ => self.write_bytes() as u64,
        };
        bytes.next_multiple_of(BLOCK_BYTES as u64)
    }

    /// Asserts invariant 1. Called both when a request is issued and when it is executed.
    ///
    /// # Panics
    /// If a position or length is not aligned.
    pub fn assert_aligned(&self) {
        let block = BLOCK_BYTES as u64;
        match self {
            Self::Write { position, .. } => {
                assert_eq!(position.get() % block, 0, "unaligned write")
            }
            Self::Extend { from, to, .. } => {
                assert!(
                    from.get() % block == 0 && to.get() % block == 0,
                    "unaligned extension"
                );
                assert!(from < to, "empty extension");
            }
            Self::Create { zeroed_bytes, .. } => {
                assert_eq!(zeroed_bytes % block, 0, "unaligned creation")
            }
            _ => {}
        }
    }
}

/// The result of a successful disk request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskReply {
    /// The operation completed, and is durable if the request requires it.
    Done,
    /// Like [`DiskReply::Done`], for an append while the core's journal is in use. An executor never returns it.
    Journaled,
    /// The bytes read. Shorter than requested only at the end of the file.
    Bytes(Bytes),
    /// The sorted files of the directory with their sizes in bytes, or `None` if the directory does
    /// not exist. Files with unrecognized names are ignored.
    Files(Option<Vec<(LogFile, u64)>>),
}

/// The error of a disk request. An unreadable file is never treated as empty: only
/// [`DiskError::Missing`] means that a file does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskError {
    /// The file does not exist.
    Missing,
    /// The disk is full. For a write this is as fatal as [`DiskError::Failed`], because an unknown
    /// part of the data was written.
    Full,
    /// The device or file system returned an error. A failed write or sync stops the log.
    Failed(String),
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Missing => "no such file or directory",
            Self::Full => "the disk is full",
            Self::Failed(reason) => reason,
        })
    }
}

/// The result of one request.
pub type DiskResult = Result<DiskReply, DiskError>;

/// Free disk space relative to the configured thresholds. Reads and deletions are allowed at every
/// level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum DiskLevel {
    /// There is enough free space.
    #[default]
    #[n(0)]
    Normal,
    /// New topics and partitions are rejected.
    #[n(1)]
    Low,
    /// Publishes are also rejected, with a retriable error.
    #[n(2)]
    Full,
}
