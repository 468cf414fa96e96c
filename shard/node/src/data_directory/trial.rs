//! Recovers logs as if a journal had been replayed, without changing any file.
//!
//! A replay into a replaced segment would leave the original without the journal's records. The trial finds such a
//! segment while the journal can still be kept.

use std::collections::{BTreeMap, BTreeSet};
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

/// The files that a trial has pretended to create, rename or remove.
#[derive(Default)]
pub(super) struct Overlay(BTreeMap<FileId, Content>);

#[derive(Clone, Copy)]
enum Content {
    Missing,
    /// This many zero bytes.
    Zeros(u64),
    /// That of this file on the disk.
    Stored(FileId),
}

impl Overlay {
    fn content(&self, file: FileId) -> Content {
        self.0.get(&file).copied().unwrap_or(Content::Stored(file))
    }

    fn apply(&mut self, request: DiskRequest) {
        match request {
            DiskRequest::Create { file, zeroed_bytes } => {
                self.0.insert(file, Content::Zeros(zeroed_bytes));
            }
            DiskRequest::Rename { file, to } => {
                self.0
                    .insert(FileId { file: to, ..file }, self.content(file));
                self.0.insert(file, Content::Missing);
            }
            DiskRequest::Remove { partition, files } => {
                for file in files {
                    self.0.insert(FileId { partition, file }, Content::Missing);
                }
            }
            _ => {}
        }
    }
}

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
        let mut overlay = Overlay::default();
        let mut perform = |request| self.perform(request, &mut overlay);
        match log.open(&mut perform).recover() {
            Err(LogError::Corruption(cause)) => Some(cause),
            // Other errors prove no loss.
            _ => None,
        }
    }

    /// Performs a read or a listing. Any other request changes at most the `overlay`.
    pub fn perform(self, request: DiskRequest, overlay: &mut Overlay) -> DiskResult {
        let result = match request {
            DiskRequest::List { partition } => self.list(partition, overlay).map(DiskReply::Files),
            DiskRequest::Read {
                file,
                position,
                length_bytes,
            } => {
                let start = position.get();
                let length_bytes = length_bytes as u64;
                let bytes = match overlay.content(file) {
                    Content::Missing => Err(io::ErrorKind::NotFound.into()),
                    Content::Zeros(size) => {
                        Ok(vec![0; size.saturating_sub(start).min(length_bytes) as usize].into())
                    }
                    Content::Stored(stored) => self.read(stored, start, length_bytes),
                };
                bytes.map(DiskReply::Bytes)
            }
            request => {
                overlay.apply(request);
                Ok(DiskReply::Done)
            }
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

    fn list(
        self,
        partition: PartitionId,
        overlay: &Overlay,
    ) -> io::Result<Option<Vec<(LogFile, u64)>>> {
        let directory = self.root.join(directory_path(&partition));
        if !directory.try_exists()? {
            return Ok(None);
        }
        let names = list_names(&directory)?;
        let stored = names.iter().filter_map(|name| LogFile::from_name(name));
        let changed = overlay.0.keys().filter(|id| id.partition == partition);
        let mut files = Vec::new();
        for file in BTreeSet::from_iter(stored.chain(changed.map(|id| id.file))) {
            match overlay.content(FileId { partition, file }) {
                Content::Missing => {}
                Content::Zeros(size) => files.push((file, size)),
                Content::Stored(id) => {
                    let stored_bytes = fs::metadata(self.root.join(id.path()))?.len();
                    files.push((file, self.size_after_replay(id, stored_bytes)));
                }
            }
        }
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
