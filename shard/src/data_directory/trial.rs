//! Recovers logs as if a journal had been replayed, without changing any file.
//!
//! A replay into a replaced segment would leave the original without the journal's records. The trial finds such a
//! segment while the journal can still be kept.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::{io, thread};

use bytes::Bytes;
use corelog_engine::corruption::Corruption;
use corelog_engine::disk::{
    DiskError, DiskReply, DiskRequest, DiskResult, FileId, LogFile, directory_path,
};
use corelog_engine::ids::{LeaderEpoch, Offset, PartitionId, Position};
use corelog_engine::log::{LogError, LogFloors, OfflineLog, Preceding};
use corelog_engine::metadata::{HostedReplica, Partition, Replica};
use corelog_runtime::clock;

use super::list_names;

/// The number of logs that are tried at once, which hides the latency of the disk.
const THREADS_MAX: usize = 16;

/// The bytes that a replay writes at each position of each segment.
pub(super) type JournalWrites = BTreeMap<FileId, Vec<(Position, Bytes)>>;

/// An initialized log, and what the other files of the data directory say about it.
#[derive(Clone, Copy)]
pub(super) struct ExpectedLog<'a> {
    pub id: PartitionId,
    pub partition: &'a Partition,
    replica: &'a Replica,
    floor: Offset,
}

impl<'a> ExpectedLog<'a> {
    pub fn new(hosted: HostedReplica<'a>, floors: &LogFloors) -> Self {
        let HostedReplica {
            id,
            partition,
            replica,
        } = hosted;
        Self {
            id,
            partition,
            replica,
            floor: floors.required_end(
                id,
                replica.initialized.then_some(replica.log_id),
                partition.loss_epoch,
            ),
        }
    }

    pub fn open<'d>(&self, disk: &'d mut dyn FnMut(DiskRequest) -> DiskResult) -> OfflineLog<'d> {
        let remote = self.partition.remote.as_deref();
        OfflineLog {
            partition: self.id,
            log_id: self.replica.log_id,
            creator: self.replica.creator,
            floor: self.floor,
            remote_end: remote.map_or_else(Preceding::default, |remote| Preceding {
                offset: remote.end,
                epoch: remote.end_epoch,
            }),
            epoch_max: LeaderEpoch(i32::MAX as u32),
            now: clock::now(),
            disk,
        }
    }
}

/// The data directory as it would be after a replay.
#[derive(Clone, Copy)]
pub(super) struct Trial<'a> {
    pub root: &'a Path,
    pub writes: &'a JournalWrites,
}

impl Trial<'_> {
    /// Returns the cause for each of the `logs` that has journal records and would fail to recover.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn find_damaged(self, logs: &[ExpectedLog<'_>]) -> io::Result<Vec<Corruption>> {
        let logs = Vec::from_iter(logs.iter().filter(|log| self.has_records(log.id)));
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for share in logs.chunks(logs.len().div_ceil(THREADS_MAX).max(1)) {
                let work = move || Vec::from_iter(share.iter().filter_map(|log| self.damage(log)));
                threads.push(thread::Builder::new().spawn_scoped(scope, work)?);
            }
            let mut causes = Vec::new();
            for thread in threads {
                let found = thread.join();
                causes.extend(found.map_err(|_| io::Error::other("the check of a log panicked"))?);
            }
            Ok(causes)
        })
    }

    fn has_records(self, partition: PartitionId) -> bool {
        let segment = |base| FileId {
            partition,
            file: LogFile::Segment(Offset(base)),
        };
        let mut segments = self.writes.range(segment(0)..=segment(u64::MAX));
        segments.next().is_some()
    }

    fn damage(self, log: &ExpectedLog<'_>) -> Option<Corruption> {
        match self.recover(log) {
            Err(LogError::Corruption(cause)) => Some(cause),
            // Other errors prove no loss.
            _ => None,
        }
    }

    /// Returns the end offset with which the log would recover.
    pub fn recover(self, log: &ExpectedLog<'_>) -> Result<Offset, LogError> {
        let mut perform = |request: DiskRequest| match request {
            // The recovery would read the result.
            DiskRequest::Create { .. } | DiskRequest::Rename { .. } => Err(DiskError::Failed(
                String::from("an interrupted compaction or reset must be completed first"),
            )),
            request => self.perform(request),
        };
        log.open(&mut perform).recover()
    }

    /// Performs a read or a listing, and skips any other request.
    pub fn perform(self, request: DiskRequest) -> DiskResult {
        let result = match request {
            DiskRequest::List { partition } => self.list(partition).map(DiskReply::Files),
            DiskRequest::Read {
                file,
                position,
                length_bytes,
            } => {
                let bytes = self.read(file, position.get(), length_bytes as u64);
                bytes.map(DiskReply::Bytes)
            }
            _ => Ok(DiskReply::Done),
        };
        result.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => DiskError::Missing,
            _ => DiskError::Failed(error.to_string()),
        })
    }

    fn writes_to(&self, file: FileId) -> &[(Position, Bytes)] {
        self.writes.get(&file).map_or(&[], Vec::as_slice)
    }

    fn size_after_replay(self, file: FileId, stored_bytes: u64) -> u64 {
        let writes = self.writes_to(file).iter();
        let ends = writes.map(|(position, bytes)| position.get() + bytes.len() as u64);
        ends.fold(stored_bytes, u64::max)
    }

    fn list(self, partition: PartitionId) -> io::Result<Option<Vec<(LogFile, u64)>>> {
        let directory = self.root.join(directory_path(&partition));
        if !directory.try_exists()? {
            return Ok(None);
        }
        let mut files = Vec::new();
        for name in list_names(&directory)? {
            if let Some(file) = LogFile::from_name(&name) {
                let stored_bytes = fs::metadata(directory.join(name))?.len();
                let id = FileId { partition, file };
                files.push((file, self.size_after_replay(id, stored_bytes)));
            }
        }
        files.sort();
        Ok(Some(files))
    }

    fn read(self, id: FileId, start: u64, length_bytes: u64) -> io::Result<Bytes> {
        let file = File::open(self.root.join(id.path()))?;
        let stored_bytes = file.metadata()?.len();
        let size = self.size_after_replay(id, stored_bytes);
        let end = size.clamp(start, start.saturating_add(length_bytes));
        // The index in the result that is closest to a position in the file.
        let index = |position: u64| (position.clamp(start, end) - start) as usize;
        let mut result = vec![0; index(end)];
        file.read_exact_at(&mut result[..index(stored_bytes)], start)?;
        for (position, bytes) in self.writes_to(id) {
            let position = position.get();
            let overlap = &mut result[index(position)..index(position + bytes.len() as u64)];
            if !overlap.is_empty() {
                let skipped = start.saturating_sub(position) as usize;
                overlap.copy_from_slice(&bytes[skipped..skipped + overlap.len()]);
            }
        }
        Ok(result.into())
    }
}
