//! Submits the disk requests of one log and matches completions to them.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::corruption::Corruption;
use corelog_base::disk::{
    DiskReply, DiskRequest, DiskResult, FileId, LogFile, OperationId, directory_path,
};
use corelog_base::ids::{Offset, PartitionId, Position};

use super::cursor::{Chunk, Cursor};
use super::progress::LogResult;
use super::task::Task;
use super::{DiskQueue, LogError};

/// The requests that a log has in flight. See [`DiskRequest`] for the guarantees of each kind.
#[derive(Debug)]
pub(super) struct LogIo {
    partition: PartitionId,
    in_flight: Vec<InFlight>,
    is_backing_off: bool,
}

/// The bytes that a read requests.
#[derive(Clone, Copy, Debug, Default)]
struct ReadRange {
    position: u64,
    length: usize,
}

#[derive(Debug)]
struct InFlight {
    id: OperationId,
    task: Task,
    /// The name of the operation, for error messages.
    operation: &'static str,
    /// `None` for an operation on the directory.
    file: Option<LogFile>,
    /// Empty unless the request is a read.
    range: ReadRange,
}

/// The reply to a successful request.
#[derive(Debug)]
pub(super) struct Reply {
    reply: DiskReply,
    range: ReadRange,
}

impl Reply {
    /// The result of [`LogIo::read`].
    pub fn into_chunk(self) -> Chunk {
        let ReadRange { position, length } = self.range;
        match self.reply {
            DiskReply::Bytes(bytes) => Chunk {
                position,
                is_end_of_file: bytes.len() < length,
                bytes,
            },
            other => unreachable!("read completed with {other:?}"),
        }
    }

    /// Whether the journal was in use for the write.
    pub fn is_journaled(&self) -> bool {
        matches!(self.reply, DiskReply::Journaled)
    }

    /// The result of [`DiskRequest::List`].
    pub fn into_files(self) -> Option<Vec<(LogFile, u64)>> {
        match self.reply {
            DiskReply::Files(files) => files,
            other => unreachable!("directory listing completed with {other:?}"),
        }
    }
}

impl LogIo {
    pub fn new(partition: PartitionId) -> Self {
        Self {
            partition,
            in_flight: Vec::new(),
            is_backing_off: false,
        }
    }

    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    pub fn file(&self, file: LogFile) -> FileId {
        let partition = self.partition;
        FileId { partition, file }
    }

    /// Submits a request and tracks it until [`LogIo::complete`].
    pub fn submit(&mut self, queue: &mut dyn DiskQueue, task: Task, request: DiskRequest) {
        let mut range = ReadRange::default();
        let (operation, file) = match &request {
            DiskRequest::Read {
                file,
                position,
                length_bytes,
            } => {
                range = ReadRange {
                    position: position.get(),
                    length: *length_bytes,
                };
                ("read", Some(file.file))
            }
            DiskRequest::Create { file, .. } => ("create", Some(file.file)),
            DiskRequest::Write { file, .. } => ("write", Some(file.file)),
            DiskRequest::Extend { file, .. } => ("preallocate", Some(file.file)),
            DiskRequest::Sync { file } => ("sync", Some(file.file)),
            DiskRequest::Truncate { file, .. } => ("truncate", Some(file.file)),
            DiskRequest::Replace { file, .. } => ("replace", Some(file.file)),
            DiskRequest::Rename { file, .. } => ("rename", Some(file.file)),
            DiskRequest::List { .. } => ("list", None),
            DiskRequest::Remove { .. } => ("remove files from", None),
            DiskRequest::RemoveDirectory { .. } => ("remove", None),
            DiskRequest::Release { .. } => ("release", None),
            DiskRequest::Yield { .. } => ("search", None),
        };
        let id = queue.push(self.partition, request, task.is_background());
        self.in_flight.push(InFlight {
            id,
            task,
            operation,
            file,
            range,
        });
    }

    /// Stops tracking a request. Returns `None` for a duplicate completion, or for one that belongs
    /// to an earlier instance of the log.
    pub fn complete(
        &mut self,
        id: OperationId,
        result: DiskResult,
    ) -> Option<(Task, LogResult<Reply>)> {
        let index = self.in_flight.iter().position(|request| request.id == id)?;
        let InFlight {
            task,
            operation,
            file,
            range,
            ..
        } = self.in_flight.swap_remove(index);
        let result = result.map_err(|error| LogError::Disk {
            operation,
            path: match file {
                Some(file) => self.file(file).path(),
                None => directory_path(&self.partition),
            },
            error,
        });
        Some((task, result.map(|reply| Reply { reply, range })))
    }

    pub fn create(
        &mut self,
        queue: &mut dyn DiskQueue,
        task: Task,
        file: LogFile,
        zeroed_bytes: u64,
    ) {
        let file = self.file(file);
        self.submit(queue, task, DiskRequest::Create { file, zeroed_bytes });
    }

    pub fn read(
        &mut self,
        queue: &mut dyn DiskQueue,
        task: Task,
        file: LogFile,
        position: u64,
        length_bytes: usize,
    ) {
        let request = DiskRequest::Read {
            file: self.file(file),
            position: Position(position),
            length_bytes,
        };
        self.submit(queue, task, request);
    }

    /// Reads `length` bytes of a segment, starting at `from`.
    pub fn read_at(&mut self, queue: &mut dyn DiskQueue, task: Task, from: Cursor, length: usize) {
        self.read(queue, task, from.file(), from.position, length);
    }

    pub fn write(
        &mut self,
        queue: &mut dyn DiskQueue,
        task: Task,
        file: LogFile,
        position: u64,
        parts: Vec<Bytes>,
    ) {
        let request = DiskRequest::Write {
            file: self.file(file),
            position: Position(position),
            parts,
        };
        self.submit(queue, task, request);
    }

    /// Truncates the segment at `base` to `length` bytes.
    pub fn truncate(&mut self, queue: &mut dyn DiskQueue, task: Task, base: Offset, length: u64) {
        let file = self.file(LogFile::Segment(base));
        let length_bytes = length;
        self.submit(queue, task, DiskRequest::Truncate { file, length_bytes });
    }

    pub fn replace(
        &mut self,
        queue: &mut dyn DiskQueue,
        task: Task,
        file: LogFile,
        content: Bytes,
    ) {
        let file = self.file(file);
        self.submit(queue, task, DiskRequest::Replace { file, content });
    }

    pub fn remove(&mut self, queue: &mut dyn DiskQueue, task: Task, files: Vec<LogFile>) {
        let partition = self.partition;
        self.submit(queue, task, DiskRequest::Remove { partition, files });
    }

    pub fn remove_directory(&mut self, queue: &mut dyn DiskQueue, task: Task, keeps_files: bool) {
        let request = DiskRequest::RemoveDirectory {
            partition: self.partition,
            keeps_files,
        };
        self.submit(queue, task, request);
    }

    /// Whether the task of any request in flight matches `predicate`.
    pub fn any(&self, predicate: impl Fn(Task) -> bool) -> bool {
        self.in_flight.iter().any(|request| predicate(request.task))
    }

    pub fn is_running(&self, task: Task) -> bool {
        self.any(|other| other == task)
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether closes and removals are postponed until the next tick, because a request failed with
    /// a retriable error such as a full disk.
    pub fn is_backing_off(&self) -> bool {
        self.is_backing_off
    }

    pub fn back_off(&mut self) {
        self.is_backing_off = true;
    }

    pub fn end_backoff(&mut self) {
        self.is_backing_off = false;
    }

    /// Describes invalid data in a file of this log.
    pub fn corruption(
        &self,
        file: LogFile,
        position: u64,
        reason: impl Into<String>,
    ) -> Corruption {
        Corruption {
            file: self.file(file),
            position: Position(position),
            reason: reason.into(),
        }
    }

    /// The error for invalid data at `cursor`.
    pub fn corrupt_batch(&self, cursor: Cursor, reason: impl Into<String>) -> LogError {
        LogError::Corruption(self.corruption(cursor.file(), cursor.position, reason))
    }

    /// The error for a failed read of the segment at `base`. A missing segment is corruption.
    pub fn segment_error(&self, base: Offset, error: LogError) -> LogError {
        if error.is_missing_file() {
            self.corrupt_batch(Cursor::start_of(base), "segment file is missing")
        } else {
            error
        }
    }
}
