//! A virtual disk that tracks durability per sector and completes requests in arbitrary order.
//!
//! A request takes effect when it completes. At a crash, each in-flight request independently takes
//! effect fully, partially or not at all, and any subset of a write's sectors may persist.
//! Preallocated zeros are not durable until a sync, even after their request completes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_engine::disk::{
    DiskError, DiskReply, DiskRequest, DiskResult, FileId, LogFile, OperationId,
};
use corelog_engine::ids::PartitionId;
use corelog_engine::limits::BLOCK_BYTES;

use super::faults::{DiskFaults, WriteFault};
use super::mutants::{DiskAction, DiskMutator, Mutant};
use super::rng::Rng;

/// The unit of atomic writes.
pub const SECTOR_BYTES: usize = 512;

/// The visible contents of a file and their durability state.
#[derive(Clone, Debug, Default)]
pub(crate) struct File {
    pub bytes: Vec<u8>,
    /// The file is at least this long after a crash.
    durable_bytes: usize,
    /// Previous contents of the sectors that a crash may revert.
    unsynced: BTreeMap<usize, [u8; SECTOR_BYTES]>,
}

#[derive(Debug)]
struct InFlight {
    request: DiskRequest,
    /// The result of a read that was executed at submission.
    early_result: Option<DiskResult>,
}

/// A virtual disk with one directory per partition.
#[derive(Debug, Default)]
pub struct Disk {
    pub(crate) directories: BTreeMap<PartitionId, BTreeMap<LogFile, File>>,
    in_flight: BTreeMap<OperationId, InFlight>,
    /// Fault rates.
    pub faults: DiskFaults,
    /// Whether requests that allocate space fail.
    pub is_full: bool,
    /// Partitions whose files a media fault has corrupted.
    pub corrupted: BTreeSet<PartitionId>,
    /// Partitions that have had a failed disk request since the last start.
    pub failed_partitions: BTreeSet<PartitionId>,
    /// Applies the active mutant, if any.
    pub(super) mutator: DiskMutator,
}

fn failed(description: &str) -> DiskResult {
    Err(DiskError::Failed(description.to_string()))
}

/// Concatenates the parts of a write and pads them to a block boundary.
fn padded(parts: &[Bytes]) -> Vec<u8> {
    let mut content = parts.concat();
    content.resize(content.len().next_multiple_of(BLOCK_BYTES), 0);
    content
}

impl File {
    fn grow(&mut self, bytes: usize) {
        if self.bytes.len() < bytes {
            self.bytes.resize(bytes, 0);
        }
    }

    /// Writes the sectors for which `persists` returns `true`.
    fn write(&mut self, at: usize, content: &[u8], mut persists: impl FnMut(usize) -> bool) {
        self.grow(at + content.len());
        for (index, sector) in content.chunks(SECTOR_BYTES).enumerate() {
            if persists(index) {
                let from = at + index * SECTOR_BYTES;
                self.bytes[from..from + sector.len()].copy_from_slice(sector);
                self.unsynced.remove(&(from / SECTOR_BYTES));
            }
        }
    }

    fn extend_durable_length(&mut self, bytes: usize) {
        self.durable_bytes = self.durable_bytes.max(bytes);
    }

    fn zero(&mut self, from: usize, to: usize) {
        self.grow(to);
        for sector in from / SECTOR_BYTES..to / SECTOR_BYTES {
            let range = sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES;
            let mut before = [0; SECTOR_BYTES];
            before.copy_from_slice(&self.bytes[range.clone()]);
            if before != [0; SECTOR_BYTES] {
                self.unsynced.entry(sector).or_insert(before);
            }
            self.bytes[range].fill(0);
        }
    }

    fn truncate(&mut self, bytes: usize) {
        self.grow(bytes);
        self.bytes.truncate(bytes);
        self.durable_bytes = bytes;
        self.unsynced
            .retain(|sector, _| sector * SECTOR_BYTES < bytes);
    }

    fn sync(&mut self) {
        self.durable_bytes = self.bytes.len();
        self.unsynced.clear();
    }

    fn crash(&mut self, rng: &mut Rng) {
        for (sector, before) in std::mem::take(&mut self.unsynced) {
            let range = sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES;
            if rng.one_in(2)
                && let Some(current) = self.bytes.get_mut(range)
            {
                current.copy_from_slice(&before);
            }
        }
        if self.bytes.len() > self.durable_bytes {
            let sectors = (self.bytes.len() - self.durable_bytes).div_ceil(SECTOR_BYTES) as u64;
            let kept = match rng.below(3) {
                0 => 0,
                1 => sectors,
                _ => rng.below(sectors + 1),
            };
            let kept = self.durable_bytes + kept as usize * SECTOR_BYTES;
            self.bytes.truncate(kept.max(self.durable_bytes));
        }
        self.durable_bytes = self.bytes.len();
    }
}

impl Disk {
    /// Copies the current files for a later rollback.
    pub fn snapshot(&self) -> Self {
        Self {
            directories: self.directories.clone(),
            ..Self::default()
        }
    }

    /// Submits a request. It takes effect on completion, except that a read may execute
    /// immediately.
    ///
    /// # Panics
    /// If the request is misaligned, conflicts with an in-flight request, or reuses an operation
    /// ID.
    pub fn submit(&mut self, operation: OperationId, request: DiskRequest, rng: &mut Rng) {
        request.assert_aligned();
        if let DiskRequest::Write { file, .. } | DiskRequest::Extend { file, .. } = &request {
            let range = written_range(&request);
            let no_overlap = self.in_flight.values().all(|other| match &other.request {
                DiskRequest::Write {
                    file: other_file, ..
                }
                | DiskRequest::Extend {
                    file: other_file, ..
                } => {
                    let other_range = written_range(&other.request);
                    other_file != file
                        || range.end <= other_range.start
                        || other_range.end <= range.start
                }
                _ => true,
            });
            assert!(no_overlap, "overlapping writes in flight: {request:?}");
        }
        let mut others = self.in_flight.values().map(|other| &other.request);
        assert!(
            !others.any(|other| truncates_extending_file(&request, other)
                || truncates_extending_file(other, &request)),
            "a file is truncated while it is extended: {request:?}"
        );
        let reads_early = matches!(request, DiskRequest::Read { .. }) && rng.one_in(2);
        let early_result = reads_early.then(|| self.perform(&request));
        let before = self.in_flight.insert(
            operation,
            InFlight {
                request,
                early_result,
            },
        );
        assert!(before.is_none(), "duplicate operation ID");
    }

    /// Completes a request. Returns `None` if it is not in flight or a mutant drops the completion.
    pub fn complete(&mut self, operation: OperationId, rng: &mut Rng) -> Option<DiskResult> {
        let InFlight {
            request,
            early_result,
        } = self.in_flight.remove(&operation)?;
        if self.mutator.loses_completion(rng) {
            return None;
        }
        let partition = request.partition();
        if self.is_full && self.allocates_space(&request) {
            self.failed_partitions.insert(partition);
            if rng.one_in(2) {
                self.perform_partially(&request, rng);
            }
            return Some(Err(DiskError::Full));
        }
        if self.faults.fails(&request, rng) {
            self.failed_partitions.insert(partition);
            self.perform_partially(&request, rng);
            return Some(failed("input/output error"));
        }
        let result = match (early_result, self.faults.write_fault(&request, rng)) {
            (Some(early_result), _) => early_result,
            (None, None) => self.perform_with_mutant(&request, rng),
            (None, Some(fault)) => {
                self.corrupted.insert(partition);
                self.perform_faulty_write(&request, fault, rng)
            }
        };
        Some(self.mutator.mutate_result(result, rng))
    }

    /// Performs a request as altered by the active mutant.
    fn perform_with_mutant(&mut self, request: &DiskRequest, rng: &mut Rng) -> DiskResult {
        match self.mutator.action(request, rng) {
            DiskAction::Perform => {
                let result = self.perform(request);
                if let DiskRequest::Remove { partition, .. } = request
                    && self.mutator.removes_extra_segment(rng)
                    && let Some(entry) = self.directories.get_mut(partition)
                {
                    let oldest = entry.keys().copied();
                    let oldest = oldest.filter(|file| matches!(file, LogFile::Segment(_)));
                    oldest.min().map(|file| entry.remove(&file));
                }
                result
            }
            DiskAction::Skip => Ok(DiskReply::Done),
            DiskAction::Partial => {
                self.perform_partially(request, rng);
                Ok(DiskReply::Done)
            }
            DiskAction::Misdirect => {
                self.perform_faulty_write(request, WriteFault::Misdirected, rng)
            }
            DiskAction::Substitute(other) => self.perform(&other),
            DiskAction::Unsynced => self.perform_unsynced(request),
        }
    }

    /// Writes to a volatile cache, from which a crash may lose any sector.
    fn perform_unsynced(&mut self, request: &DiskRequest) -> DiskResult {
        let DiskRequest::Write {
            file,
            position,
            parts,
        } = request
        else {
            return self.perform(request);
        };
        let content = padded(parts);
        let at = position.get() as usize;
        let entry = self.file_mut(file).ok_or(DiskError::Missing)?;
        entry.grow(at + content.len());
        let mut before = entry.unsynced.clone();
        for sector in at / SECTOR_BYTES..(at + content.len()) / SECTOR_BYTES {
            let mut old = [0; SECTOR_BYTES];
            old.copy_from_slice(&entry.bytes[sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES]);
            before.entry(sector).or_insert(old);
        }
        entry.write(at, &content, |_| true);
        entry.unsynced = before;
        Ok(DiskReply::Done)
    }

    /// Whether the operation is an in-flight segment write.
    pub fn is_writing_batches(&self, operation: OperationId) -> bool {
        let request = self.in_flight.get(&operation).map(|entry| &entry.request);
        matches!(request, Some(DiskRequest::Write { file, .. }) if matches!(file.file, LogFile::Segment(_)))
    }

    /// Returns the number of in-flight requests.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    fn allocates_space(&self, request: &DiskRequest) -> bool {
        match request {
            DiskRequest::Create { .. } | DiskRequest::Replace { .. } => true,
            DiskRequest::Write { file, .. } | DiskRequest::Extend { file, .. } => {
                let entry = self.file(file).map_or(0, |entry| entry.bytes.len());
                written_range(request).end > entry as u64
            }
            _ => false,
        }
    }

    pub(crate) fn file(&self, file: &FileId) -> Option<&File> {
        self.directories.get(&file.partition)?.get(&file.file)
    }

    fn file_mut(&mut self, file: &FileId) -> Option<&mut File> {
        self.directories
            .get_mut(&file.partition)?
            .get_mut(&file.file)
    }

    fn perform(&mut self, request: &DiskRequest) -> DiskResult {
        match request {
            DiskRequest::List { partition } => {
                let files = self.directories.get(partition).map(|files| {
                    let size = |(name, file): (&LogFile, &File)| (*name, file.bytes.len() as u64);
                    files.iter().map(size).collect()
                });
                return Ok(DiskReply::Files(files));
            }
            DiskRequest::Read {
                file,
                position,
                length_bytes,
            } => {
                let entry = self.file(file).ok_or(DiskError::Missing)?;
                let from = (position.get() as usize).min(entry.bytes.len());
                let to = (from + length_bytes).min(entry.bytes.len());
                return Ok(DiskReply::Bytes(Bytes::copy_from_slice(
                    &entry.bytes[from..to],
                )));
            }
            DiskRequest::Create { file, zeroed_bytes } => {
                let files = self.directories.entry(file.partition).or_default();
                if files.contains_key(&file.file) {
                    return failed("the file exists");
                }
                let mut new = File::default();
                new.grow(*zeroed_bytes as usize);
                new.sync();
                files.insert(file.file, new);
            }
            DiskRequest::Write {
                file,
                position,
                parts,
            } => {
                let content = padded(parts);
                let at = position.get() as usize;
                let entry = self.file_mut(file).ok_or(DiskError::Missing)?;
                entry.write(at, &content, |_| true);
                entry.extend_durable_length(at + content.len());
            }
            DiskRequest::Extend { file, from, to, .. } => {
                let zeros_from = self.mutator.zeros_from(from.get() as usize);
                let entry = self.file_mut(file).ok_or(DiskError::Missing)?;
                entry.zero(zeros_from, to.get() as usize);
            }
            DiskRequest::Sync { file } => self.file_mut(file).ok_or(DiskError::Missing)?.sync(),
            DiskRequest::Truncate { file, length_bytes } => {
                let entry = self.file_mut(file).ok_or(DiskError::Missing)?;
                entry.truncate(*length_bytes as usize);
            }
            DiskRequest::Replace { file, content } => {
                let files = self.directories.get_mut(&file.partition);
                let files = files.ok_or(DiskError::Missing)?;
                let mut new = File {
                    bytes: content.to_vec(),
                    ..File::default()
                };
                new.sync();
                files.insert(file.file, new);
            }
            DiskRequest::Remove { partition, files } => {
                if let Some(entry) = self.directories.get_mut(partition) {
                    entry.retain(|name, _| !files.contains(name));
                }
            }
            DiskRequest::RemoveDirectory { partition } => {
                self.directories.remove(partition);
                // A new log in this directory starts uncorrupted.
                self.corrupted.remove(partition);
            }
            DiskRequest::Yield { .. } => {}
        }
        Ok(DiskReply::Done)
    }

    /// Applies part of a request, as after an I/O error or power loss.
    fn perform_partially(&mut self, request: &DiskRequest, rng: &mut Rng) {
        match request {
            DiskRequest::Write {
                file,
                position,
                parts,
            } => {
                let content = padded(parts);
                let at = position.get() as usize;
                let Some(entry) = self.file_mut(file) else {
                    return;
                };
                let before = entry.bytes.len();
                entry.write(at, &content, |_| rng.one_in(2));
                // Data and file size persist independently.
                let sectors = entry.bytes.len().saturating_sub(before) / SECTOR_BYTES;
                let kept = rng.below(sectors as u64 + 1) as usize * SECTOR_BYTES;
                entry.bytes.truncate(before + kept);
            }
            DiskRequest::Extend { file, from, to, .. } => {
                let blocks = (to.get() - from.get()) / BLOCK_BYTES as u64;
                let partial_end = from.get() + rng.below(blocks + 1) * BLOCK_BYTES as u64;
                if let Some(entry) = self.file_mut(file) {
                    entry.zero(from.get() as usize, partial_end as usize);
                }
            }
            DiskRequest::Create { file, zeroed_bytes } => {
                if rng.one_in(3) {
                    return;
                }
                let files = self.directories.entry(file.partition).or_default();
                if rng.one_in(2) && !files.contains_key(&file.file) {
                    let sectors = zeroed_bytes / SECTOR_BYTES as u64;
                    let mut new = File::default();
                    new.grow(rng.below(sectors + 1) as usize * SECTOR_BYTES);
                    files.insert(file.file, new);
                }
            }
            DiskRequest::Remove { partition, files } => {
                if let Some(entry) = self.directories.get_mut(partition) {
                    entry.retain(|name, _| !files.contains(name) || rng.one_in(2));
                }
            }
            DiskRequest::RemoveDirectory { partition } => {
                let Some(entry) = self.directories.get_mut(partition) else {
                    return;
                };
                entry.retain(|_, _| rng.one_in(2));
                if entry.is_empty() && rng.one_in(2) {
                    self.directories.remove(partition);
                }
            }
            DiskRequest::Truncate { .. } | DiskRequest::Replace { .. } => {
                if rng.one_in(2) {
                    let _ = self.perform(request);
                }
            }
            DiskRequest::List { .. }
            | DiskRequest::Read { .. }
            | DiskRequest::Sync { .. }
            | DiskRequest::Yield { .. } => {}
        }
    }

    /// Loses or misdirects a write while reporting it durable.
    fn perform_faulty_write(
        &mut self,
        request: &DiskRequest,
        fault: WriteFault,
        rng: &mut Rng,
    ) -> DiskResult {
        let DiskRequest::Write { file, parts, .. } = request else {
            return self.perform(request);
        };
        if self.file(file).is_none() {
            return Err(DiskError::Missing);
        }
        if fault == WriteFault::Misdirected {
            let content = padded(parts);
            let files = self.directories.entry(file.partition).or_default();
            let at = rng.below(files.len() as u64) as usize;
            if let Some(other) = files.values_mut().nth(at) {
                let blocks = (other.bytes.len() / BLOCK_BYTES) as u64;
                let to = rng.below(blocks + 1) as usize * BLOCK_BYTES;
                other.write(to, &content, |_| true);
                other.extend_durable_length(to + content.len());
            }
        }
        Ok(DiskReply::Done)
    }

    /// Simulates power loss: in-flight requests persist, tear or are lost, in random order.
    pub fn crash(&mut self, rng: &mut Rng) {
        let mut pending: Vec<DiskRequest> = std::mem::take(&mut self.in_flight)
            .into_values()
            .map(|pending| pending.request)
            .collect();
        while !pending.is_empty() {
            let at = rng.below(pending.len() as u64) as usize;
            let request = pending.swap_remove(at);
            if self.is_full && self.allocates_space(&request) {
                continue;
            }
            match rng.below(3) {
                0 => {}
                1 => {
                    let _ = self.perform(&request);
                }
                _ => self.perform_partially(&request, rng),
            }
        }
        for file in self.directories.values_mut().flat_map(BTreeMap::values_mut) {
            file.crash(rng);
        }
        self.lose_unsynced_files(rng);
        self.failed_partitions.clear();
    }

    /// Randomly removes or tears the files that a mutant falsely reported durable.
    fn lose_unsynced_files(&mut self, rng: &mut Rng) {
        for file in std::mem::take(&mut self.mutator.unsynced_files) {
            if rng.one_in(2) {
                continue;
            }
            let tears = self.mutator.mutant == Some(Mutant::TearsSmallFiles);
            if let (true, Some(entry)) = (tears, self.file_mut(&file)) {
                let kept = rng.below(entry.bytes.len() as u64) as usize;
                entry.bytes.truncate(kept);
            } else if let Some(files) = self.directories.get_mut(&file.partition) {
                files.remove(&file.file);
            }
        }
    }

    /// Flips a random bit or zeroes a random sector. Returns `false` if the disk has no data.
    pub fn corrupt(&mut self, rng: &mut Rng) -> bool {
        self.corrupt_matching(rng, |_| true)
    }

    /// Finds `content` in the partition's files and flips a bit in its middle byte. Returns `false`
    /// if it is not found.
    pub fn corrupt_content(&mut self, partition: PartitionId, content: &[u8]) -> bool {
        let files = self.directories.get_mut(&partition).into_iter();
        for file in files.flat_map(BTreeMap::values_mut) {
            let found = file
                .bytes
                .windows(content.len())
                .position(|window| window == content);
            if let Some(at) = found {
                file.bytes[at + content.len() / 2] ^= 1;
                self.corrupted.insert(partition);
                return true;
            }
        }
        false
    }

    /// Like [`Disk::corrupt`], limited to files that match `predicate`.
    pub fn corrupt_matching(&mut self, rng: &mut Rng, predicate: impl Fn(&FileId) -> bool) -> bool {
        let non_empty = self.directories.iter().flat_map(|(partition, files)| {
            let non_empty = files.iter().filter(|(_, file)| !file.bytes.is_empty());
            non_empty.map(|(name, _)| FileId {
                partition: *partition,
                file: *name,
            })
        });
        let stored: Vec<FileId> = non_empty.filter(predicate).collect();
        if stored.is_empty() {
            return false;
        }
        let file = rng.pick(&stored);
        let Some(entry) = self.file_mut(&file) else {
            return false;
        };
        let at = rng.below(entry.bytes.len() as u64) as usize;
        if rng.one_in(8) {
            let sector = at / SECTOR_BYTES * SECTOR_BYTES;
            let end = (sector + SECTOR_BYTES).min(entry.bytes.len());
            entry.bytes[sector..end].fill(0);
        } else {
            entry.bytes[at] ^= 1 << rng.below(8);
        }
        self.corrupted.insert(file.partition);
        true
    }
}

/// Whether `first` truncates the file that `second` extends. The resulting length would be unknown.
fn truncates_extending_file(first: &DiskRequest, second: &DiskRequest) -> bool {
    matches!((first, second), (DiskRequest::Truncate { file, .. }, DiskRequest::Extend { file: other, .. }) if file == other)
}

fn written_range(request: &DiskRequest) -> std::ops::Range<u64> {
    match request {
        DiskRequest::Write { position, .. } => {
            let bytes = request.write_bytes().next_multiple_of(BLOCK_BYTES) as u64;
            position.get()..position.get() + bytes
        }
        DiskRequest::Extend { from, to, .. } => from.get()..to.get(),
        _ => 0..0,
    }
}
