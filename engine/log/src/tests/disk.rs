//! The virtual disk of the unit tests, the simulator and the fuzzer: one partition directory in
//! memory that tracks durability per sector.
//!
//! A request takes effect when the caller completes it, in any order. At a crash, each pending
//! request independently takes effect fully, partially or not at all, and any subset of a write's
//! sectors may persist. Preallocated zeros are not durable until a sync.
//!
//! The disk asserts these invariants of the log:
//! 1. Requests are aligned for direct I/O.
//! 2. Pending writes and extensions do not overlap, and neither do replacements of a file.
//! 3. A file is not truncated while it is extended, because its length would be unknown.
//! 4. Unless the files were corrupted, no read is empty and no extension overwrites data.
//!
//! The simulator, the fuzzer and the engine's tests include this file by path. Unlike a Cargo feature, that neither compiles the
//! log twice nor reaches a release build through feature unification.

use std::collections::BTreeMap;
use std::ops::Range;
use std::vec::Vec;

use bytes::Bytes;
use corelog_base::disk::{DiskError, DiskReply, DiskRequest, DiskResult, LogFile, OperationId};
use corelog_base::ids::Position;
use corelog_base::limits::BLOCK_BYTES;
use corelog_log::IssuedRequest;

use super::rng::Rng;

/// The unit of atomic writes.
const SECTOR_BYTES: usize = 512;

/// The contents of a file and their durability state.
#[derive(Clone, Debug, Default)]
pub struct File {
    /// The contents that a read returns.
    pub bytes: Vec<u8>,
    /// The file is at least this long after a crash.
    durable_bytes: usize,
    /// End of the written data, excluding preallocated zeros.
    written_bytes: usize,
    /// Previous contents of the sectors that a crash may revert, by position.
    unsynced: BTreeMap<usize, Vec<u8>>,
}

impl File {
    /// Creates a file with durable contents.
    pub fn new(bytes: Vec<u8>) -> Self {
        Self {
            durable_bytes: bytes.len(),
            bytes,
            ..Self::default()
        }
    }

    fn grow(&mut self, bytes: usize) {
        if self.bytes.len() < bytes {
            // Much faster than `resize` at low optimization levels.
            self.bytes
                .append(&mut std::vec![0; bytes - self.bytes.len()]);
        }
    }

    /// Writes the sectors for which `persists` returns `true`, and returns the padded end position.
    fn write_sectors(
        &mut self,
        at: usize,
        parts: &[Bytes],
        mut persists: impl FnMut() -> bool,
    ) -> usize {
        let mut content = Self::new(parts.concat());
        self.written_bytes = self.written_bytes.max(at + content.bytes.len());
        content.grow(content.bytes.len().next_multiple_of(BLOCK_BYTES));
        let end = at + content.bytes.len();
        self.grow(end);
        for (index, sector) in content.bytes.chunks(SECTOR_BYTES).enumerate() {
            if persists() {
                let from = at + index * SECTOR_BYTES;
                self.bytes[from..from + SECTOR_BYTES].copy_from_slice(sector);
                self.unsynced.remove(&from);
            }
        }
        end
    }

    fn write(&mut self, at: usize, parts: &[Bytes]) {
        let end = self.write_sectors(at, parts, || true);
        self.durable_bytes = self.durable_bytes.max(end);
    }

    /// Durably applies the records of a journal.
    pub fn replay(&mut self, writes: &[(Position, Bytes)]) {
        for (position, bytes) in writes {
            let range = position.get() as usize..position.get() as usize + bytes.len();
            self.grow(range.end);
            self.written_bytes = self.written_bytes.max(range.end);
            self.bytes[range].copy_from_slice(bytes);
        }
        self.durable_bytes = self.bytes.len();
        self.unsynced.clear();
    }

    /// Writes to a volatile cache, from which a crash may lose any sector.
    pub fn write_unsynced(&mut self, at: usize, content: &[u8]) {
        self.grow(at + content.len());
        for (index, sector) in content.chunks(SECTOR_BYTES).enumerate() {
            let from = at + index * SECTOR_BYTES;
            let current = &mut self.bytes[from..from + sector.len()];
            if current != sector {
                self.unsynced
                    .entry(from)
                    .or_insert_with(|| current.to_vec());
                current.copy_from_slice(sector);
            }
        }
    }

    fn zero(&mut self, from: usize, to: usize) {
        let existing = to.min(self.bytes.len()).saturating_sub(from);
        self.grow(to);
        self.write_unsynced(from, &std::vec![0; existing]);
    }

    fn truncate(&mut self, bytes: usize) {
        self.bytes.truncate(bytes);
        self.durable_bytes = self.durable_bytes.min(bytes);
        self.written_bytes = self.written_bytes.min(bytes);
        self.unsynced.retain(|position, _| *position < bytes);
    }

    /// Keeps the first `bytes` and a random prefix of the rest.
    fn lose_suffix(&mut self, bytes: usize, rng: &mut Rng) {
        if self.bytes.len() > bytes {
            let any = rng.between(bytes as u64, self.bytes.len() as u64) as usize;
            let aligned = any.next_multiple_of(SECTOR_BYTES).min(self.bytes.len());
            self.truncate(rng.pick(&[bytes, any, aligned, self.bytes.len()]));
        }
    }

    fn crash(&mut self, rng: &mut Rng) {
        for (from, before) in std::mem::take(&mut self.unsynced) {
            if rng.one_in(2)
                && let Some(current) = self.bytes.get_mut(from..from + before.len())
            {
                current.copy_from_slice(&before);
            }
        }
        self.lose_suffix(self.durable_bytes, rng);
        // Surviving data is on the medium. A later crash may still lose preallocated zeros.
        let written = self.written_bytes.next_multiple_of(BLOCK_BYTES);
        self.durable_bytes = self.durable_bytes.max(written).min(self.bytes.len());
    }

    /// Flips a random bit or zeroes a random sector. The file must not be empty.
    pub fn corrupt(&mut self, rng: &mut Rng) {
        let at = rng.below(self.bytes.len() as u64) as usize;
        if rng.one_in(8) {
            let sector = at / SECTOR_BYTES * SECTOR_BYTES;
            let end = (sector + SECTOR_BYTES).min(self.bytes.len());
            self.bytes[sector..end].fill(0);
        } else {
            self.bytes[at] ^= 1 << rng.below(8);
        }
    }
}

/// The files of a partition directory.
pub type Files = BTreeMap<LogFile, File>;

/// A filter on disk requests.
pub type RequestPredicate = fn(&DiskRequest) -> bool;

/// A partition directory and its pending requests.
#[derive(Debug, Default)]
pub struct Disk {
    /// `None` if the directory does not exist.
    pub files: Option<Files>,
    /// Requests that have not completed, in submission order.
    pub pending: Vec<(OperationId, DiskRequest)>,
    /// Fails the next matching request with this error.
    pub fail_next: Option<(RequestPredicate, DiskError)>,
    /// Simulates a full disk: files cannot be created or grown.
    pub is_full: bool,
    /// The drive that has the directory.
    pub drive: corelog_base::drive::DriveIndex,
    /// All requests passed to [`Disk::submit`].
    pub requests: Vec<DiskRequest>,
}

/// The block-aligned range that a write or extension covers.
fn written_range(request: &DiskRequest) -> Option<(LogFile, Range<u64>)> {
    match request {
        DiskRequest::Write { file, position, .. } => {
            let bytes = request.write_bytes().next_multiple_of(BLOCK_BYTES) as u64;
            Some((file.file, position.get()..position.get() + bytes))
        }
        DiskRequest::Extend { file, from, to, .. } => Some((file.file, from.get()..to.get())),
        _ => None,
    }
}

/// Whether two concurrent requests violate invariant 2 or 3.
fn conflict(first: &DiskRequest, second: &DiskRequest) -> bool {
    match (first, second) {
        (DiskRequest::Truncate { file, .. }, DiskRequest::Extend { file: other, .. })
        | (DiskRequest::Extend { file, .. }, DiskRequest::Truncate { file: other, .. })
        | (DiskRequest::Replace { file, .. }, DiskRequest::Replace { file: other, .. }) => {
            file == other
        }
        _ => match (written_range(first), written_range(second)) {
            (Some((file, a)), Some((other, b))) => {
                file == other && a.start < b.end && b.start < a.end
            }
            _ => false,
        },
    }
}

impl Disk {
    /// Creates an idle disk with these files.
    pub fn with_files(files: Option<Files>) -> Self {
        Self {
            files,
            ..Self::default()
        }
    }

    /// Adds a pending request, and records it in `requests`.
    pub fn submit(&mut self, issued: IssuedRequest) {
        self.assert_consistent_with_files(&issued.request);
        self.requests.push(issued.request.clone());
        self.enqueue(issued.operation, issued.request);
    }

    /// Adds a pending request and asserts invariants 1 to 3.
    pub fn enqueue(&mut self, operation: OperationId, request: DiskRequest) {
        request.assert_aligned();
        for (_, other) in &self.pending {
            assert!(
                !conflict(&request, other),
                "{request:?} conflicts with {other:?}"
            );
        }
        self.pending.push((operation, request));
    }

    /// Asserts invariant 4.
    pub fn assert_consistent_with_files(&self, request: &DiskRequest) {
        if let DiskRequest::Read { length_bytes, .. } = request {
            assert!(*length_bytes > 0, "zero-length read: {request:?}");
        }
        if let DiskRequest::Extend { file, from, .. } = request
            && let Some(file) = self.file(file.file)
        {
            // A torn write may have left only zeros, which recovery treats as preallocated space.
            let written = file.bytes.get(from.get() as usize..file.written_bytes);
            assert!(
                written.unwrap_or_default().iter().all(|byte| *byte == 0),
                "extension overwrites data: {request:?}"
            );
        }
    }

    /// Returns a file if it exists.
    pub fn file(&self, file: LogFile) -> Option<&File> {
        self.files.as_ref()?.get(&file)
    }

    /// Returns a file, which must exist.
    pub fn file_mut(&mut self, file: LogFile) -> &mut File {
        self.open(file).expect("the file should exist")
    }

    /// Returns a file or [`DiskError::Missing`].
    pub fn open(&mut self, file: LogFile) -> Result<&mut File, DiskError> {
        let file = self.files.as_mut().and_then(|files| files.get_mut(&file));
        file.ok_or(DiskError::Missing)
    }

    /// Removes the files that match `predicate`.
    pub fn remove_files(&mut self, mut predicate: impl FnMut(&LogFile) -> bool) {
        if let Some(files) = &mut self.files {
            files.retain(|name, _| !predicate(name));
        }
    }

    /// Completes the pending request at `index`.
    pub fn complete(&mut self, index: usize) -> (OperationId, DiskResult) {
        let (operation, request) = self.pending.remove(index);
        let result = match self.fail_next.take_if(|(matches, _)| matches(&request)) {
            Some((_, error)) => Err(error),
            None if self.lacks_space_for(&request) => Err(DiskError::Full),
            None => self.perform(&request),
        };
        (operation, result)
    }

    /// Whether the disk is full and the request allocates space.
    pub fn lacks_space_for(&self, request: &DiskRequest) -> bool {
        let creates = matches!(
            request,
            DiskRequest::Create { .. } | DiskRequest::Replace { .. }
        );
        let length = |file| self.file(file).map_or(0, |file| file.bytes.len()) as u64;
        let grows = written_range(request).is_some_and(|(file, range)| range.end > length(file));
        self.is_full && (creates || grows)
    }

    /// Executes a request without faults.
    pub fn perform(&mut self, request: &DiskRequest) -> DiskResult {
        match request {
            DiskRequest::List { .. } => {
                let size = |(name, file): (&LogFile, &File)| (*name, file.bytes.len() as u64);
                let sizes = |files: &Files| files.iter().map(size).collect();
                return Ok(DiskReply::Files(self.files.as_ref().map(sizes)));
            }
            DiskRequest::Read {
                file,
                position,
                length_bytes,
            } => {
                let bytes = &self.open(file.file)?.bytes;
                let from = (position.get() as usize).min(bytes.len());
                let to = from.saturating_add(*length_bytes).min(bytes.len());
                return Ok(DiskReply::Bytes(Bytes::copy_from_slice(&bytes[from..to])));
            }
            DiskRequest::Create { file, zeroed_bytes } => {
                let files = self.files.get_or_insert_default();
                if files.contains_key(&file.file) {
                    return Err(DiskError::Failed("the file exists".into()));
                }
                files.insert(file.file, File::new(std::vec![0; *zeroed_bytes as usize]));
            }
            DiskRequest::Write {
                file,
                position,
                parts,
            } => {
                let contents = self.open(file.file)?;
                let at = position.get() as usize;
                match file.file {
                    // The file's size is not durable, so a crash can lose these bytes.
                    LogFile::StagedSegment(_) => _ = contents.write_sectors(at, parts, || true),
                    _ => contents.write(at, parts),
                }
            }
            DiskRequest::Extend { file, from, to, .. } => self
                .open(file.file)?
                .zero(from.get() as usize, to.get() as usize),
            DiskRequest::Sync { file } => {
                let file = self.open(file.file)?;
                file.durable_bytes = file.bytes.len();
                file.unsynced.clear();
            }
            DiskRequest::Truncate { file, length_bytes } => {
                let file = self.open(file.file)?;
                file.grow(*length_bytes as usize);
                file.truncate(*length_bytes as usize);
                file.durable_bytes = file.bytes.len();
            }
            DiskRequest::Replace { file, content } => {
                if matches!(file.file, LogFile::Journal(_)) {
                    self.files.get_or_insert_default();
                }
                let files = self.files.as_mut().ok_or(DiskError::Missing)?;
                let mut new = File::new(content.to_vec());
                new.written_bytes = content.len();
                files.insert(file.file, new);
            }
            DiskRequest::Rename { file, to } => {
                let files = self.files.as_mut().ok_or(DiskError::Missing)?;
                let moved = files.remove(&file.file).ok_or(DiskError::Missing)?;
                files.insert(*to, moved);
            }
            DiskRequest::Remove { files, .. } => self.remove_files(|name| files.contains(name)),
            DiskRequest::RemoveDirectory { .. } => self.files = None,
            DiskRequest::Release { .. } | DiskRequest::Yield { .. } => {}
        }
        Ok(DiskReply::Done)
    }

    /// Applies part of a request, as after an I/O error or power loss.
    pub fn perform_partially(&mut self, request: &DiskRequest, rng: &mut Rng) {
        match request {
            DiskRequest::Write {
                file,
                position,
                parts,
            } => {
                if let Ok(file) = self.open(file.file) {
                    let before = file.bytes.len();
                    file.write_sectors(position.get() as usize, parts, || rng.one_in(2));
                    // Data and file size persist independently.
                    if rng.one_in(2) {
                        file.lose_suffix(before, rng);
                    }
                }
            }
            DiskRequest::Extend { file, from, to, .. } => {
                let blocks = rng.between(0, (to.get() - from.get()) / BLOCK_BYTES as u64);
                let from = from.get() as usize;
                if let Ok(file) = self.open(file.file) {
                    file.zero(from, from + blocks as usize * BLOCK_BYTES);
                }
            }
            DiskRequest::Create { file, zeroed_bytes } if !rng.one_in(3) => {
                let files = self.files.get_or_insert_default();
                if rng.one_in(2) {
                    let mut new = File::default();
                    new.grow(*zeroed_bytes as usize);
                    new.lose_suffix(0, rng);
                    files.entry(file.file).or_insert(new);
                }
            }
            DiskRequest::Remove { files, .. } => {
                self.remove_files(|name| files.contains(name) && rng.one_in(2))
            }
            DiskRequest::RemoveDirectory {
                keeps_files: false, ..
            } => {
                self.remove_files(|_| rng.one_in(2));
                self.files
                    .take_if(|files| files.is_empty() && rng.one_in(2));
            }
            DiskRequest::Truncate { .. }
            | DiskRequest::Replace { .. }
            | DiskRequest::Rename { .. }
            | DiskRequest::RemoveDirectory { .. }
                if rng.one_in(2) =>
            {
                let _ = self.perform(request);
            }
            _ => {}
        }
    }

    /// Writes `parts` at a random block of a random file.
    pub fn misdirect(&mut self, parts: &[Bytes], rng: &mut Rng) {
        let files = self.files.get_or_insert_default();
        let index = rng.below(files.len() as u64) as usize;
        if let Some(file) = files.values_mut().nth(index) {
            let block = rng.between(0, (file.bytes.len() / BLOCK_BYTES) as u64);
            file.write(block as usize * BLOCK_BYTES, parts);
        }
    }

    /// Simulates a power loss. Pending requests are applied, torn or dropped, in random order.
    pub fn crash(&mut self, rng: &mut Rng) {
        while !self.pending.is_empty() {
            let index = rng.below(self.pending.len() as u64) as usize;
            let (_, request) = self.pending.swap_remove(index);
            match rng.below(3) {
                _ if self.lacks_space_for(&request) => {}
                0 => {}
                1 => drop(self.perform(&request)),
                _ => self.perform_partially(&request, rng),
            }
        }
        for file in self.files.iter_mut().flat_map(Files::values_mut) {
            file.crash(rng);
        }
        self.fail_next = None;
    }
}
