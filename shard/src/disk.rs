//! Executes the engine's disk requests on one core.
//!
//! Invariant: a request completes only after its durability guarantee holds on stable storage.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::path::{Path, PathBuf};

use ahash::AHasher;
use corelog_engine::disk::{
    DiskError, DiskReply, DiskRequest, DiskResult, FileId, LogFile, Preallocation, REMOVED_NAME,
    directory_path,
};
use corelog_engine::ids::{Offset, PartitionId, Position};
use corelog_engine::limits::EXTEND_BYTES_MAX;
use corelog_runtime::buffer::BUFFER_BYTES_MAX;
use corelog_runtime::creation_group::CreationGroup;
use corelog_runtime::directory::TEMP_SUFFIX;
use corelog_runtime::directory_sync::Directories;
use corelog_runtime::{
    BLOCK_BYTES, DirectBuffer, DirectFile, FilledBuffer, Reclaimer, SyncMode, clock, directory,
    yield_now,
};

use crate::disk_queue::DiskOperation;

/// Size of each write when preallocating with zeros, in bytes.
const ZERO_CHUNK_BYTES: u64 = 1 << 20;

// One read returns a batch with the data around it, or a producer snapshot.
const _: () = {
    use corelog_engine::limits::{BATCH_BYTES_MAX, DISK_READ_BYTES_MAX};
    let read_bytes_max = BUFFER_BYTES_MAX - BLOCK_BYTES;
    assert!(read_bytes_max > BATCH_BYTES_MAX + DISK_READ_BYTES_MAX);
    assert!(read_bytes_max > corelog_engine::producer::SNAPSHOT_BYTES_MAX);
};

/// One core's handle to the data directory.
#[derive(Debug)]
pub struct Disk {
    root: PathBuf,
    open: RefCell<OpenFiles>,
    directories: Directories,
    new_logs: CreationGroup,
    reclaimer: Reclaimer,
    files_open_max: usize,
}

#[derive(Debug, Default)]
struct OpenFiles {
    /// Only the broker chooses the keys.
    by_id: HashMap<FileId, DirectFile, BuildHasherDefault<AHasher>>,
    order: VecDeque<FileId>,
}

impl Disk {
    /// Creates a handle to the data directory at `root` that keeps up to `files_open_max` files
    /// open.
    pub fn new(root: &Path, files_open_max: usize) -> Self {
        Self {
            root: root.to_path_buf(),
            open: RefCell::default(),
            directories: Directories::new(root),
            new_logs: CreationGroup::default(),
            reclaimer: Reclaimer::new(root),
            files_open_max,
        }
    }

    /// Transfers the next `bytes` of an operation, which are whole blocks unless they are its last.
    /// Returns its result, or the rest of the operation.
    pub async fn perform_chunk(
        &self,
        mut work: DiskOperation,
        bytes: usize,
    ) -> ControlFlow<DiskResult, DiskOperation> {
        if bytes >= work.remaining_bytes() && work.read_buffer.is_none() {
            return Break(self.perform(work.request).await);
        }
        work.request.assert_aligned();
        let result = match &mut work.request {
            DiskRequest::Write {
                file,
                position,
                parts,
            } => {
                let start = *position;
                position.0 += bytes as u64;
                self.write(*file, start, split_parts(parts, bytes)).await
            }
            DiskRequest::Extend {
                file, from, mode, ..
            } => {
                let start = *from;
                from.0 += bytes as u64;
                Box::pin(self.extend(*file, start, *from, *mode)).await
            }
            &mut DiskRequest::Read {
                file,
                position,
                length_bytes,
            } if length_bytes <= BUFFER_BYTES_MAX - BLOCK_BYTES => {
                let skip = position.get() as usize % BLOCK_BYTES;
                let end = skip + length_bytes;
                let buffer = work
                    .read_buffer
                    .take()
                    .unwrap_or_else(|| DirectBuffer::with_capacity(end));
                let start = position.get() - skip as u64 + buffer.len() as u64;
                let expected = buffer.len() + bytes;
                let blocks = bytes.next_multiple_of(BLOCK_BYTES);
                let read = async {
                    self.file(file)
                        .await?
                        .read_blocks(buffer, start, blocks)
                        .await
                };
                match read.await {
                    Ok(buffer) if buffer.len() >= end => {
                        return Break(Ok(DiskReply::Bytes(buffer.into_bytes(skip..end))));
                    }
                    // A whole read distinguishes the end of the file from a failure.
                    Ok(buffer) if buffer.len() < expected => {
                        return Break(self.read(file, position, length_bytes).await);
                    }
                    read => read.map(|buffer| work.read_buffer = Some(buffer)),
                }
            }
            _ => return Break(self.perform(work.request).await),
        };
        match result {
            Ok(()) => Continue(work),
            Err(error) => Break(Err(disk_error(&error))),
        }
    }

    /// Performs one request.
    pub async fn perform(&self, request: DiskRequest) -> DiskResult {
        request.assert_aligned();
        // Boxing keeps the state of the rare requests out of the task of every read and write.
        match request {
            DiskRequest::List { partition } => Box::pin(self.list(&partition)).await,
            DiskRequest::Create { file, zeroed_bytes } => {
                to_disk_result(Box::pin(self.create(file, zeroed_bytes)).await)
            }
            DiskRequest::Read {
                file,
                position,
                length_bytes,
            } => self.read(file, position, length_bytes).await,
            DiskRequest::Write {
                file,
                position,
                parts,
            } => to_disk_result(self.write(file, position, parts).await),
            DiskRequest::Extend {
                file,
                from,
                to,
                mode,
            } => to_disk_result(Box::pin(self.extend(file, from, to, mode)).await),
            DiskRequest::Sync { file } => to_disk_result(Box::pin(self.sync(file)).await),
            DiskRequest::Truncate { file, length_bytes } => {
                to_disk_result(Box::pin(self.truncate(file, length_bytes)).await)
            }
            DiskRequest::Replace { file, content } => {
                self.evict_file(&file);
                to_disk_result(Box::pin(self.replace(&file, content)).await)
            }
            DiskRequest::Rename { file, to } => {
                to_disk_result(Box::pin(self.rename(file, to)).await)
            }
            DiskRequest::Remove { partition, files } => {
                to_disk_result(Box::pin(self.remove(partition, &files)).await)
            }
            DiskRequest::Yield { .. } => {
                yield_now().await;
                Ok(DiskReply::Done)
            }
            DiskRequest::Release { partition } => {
                self.release(&partition);
                Ok(DiskReply::Done)
            }
            DiskRequest::RemoveDirectory {
                partition,
                keeps_files,
            } => {
                self.release(&partition);
                to_disk_result(Box::pin(self.remove_directory(partition, keeps_files)).await)
            }
        }
    }

    /// Closes the files of a partition, and forgets its directory.
    fn release(&self, partition: &PartitionId) {
        self.open.borrow_mut().evict_partition(partition);
        self.directories
            .invalidate(&self.partition_directory(partition));
    }

    fn partition_directory(&self, partition: &PartitionId) -> PathBuf {
        self.root.join(directory_path(partition))
    }

    async fn list(&self, partition: &PartitionId) -> DiskResult {
        let entries = match directory::list(&self.partition_directory(partition)).await {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(DiskReply::Files(None));
            }
            Err(error) => return Err(disk_error(&error)),
        };
        let files = entries.iter().filter(|entry| !entry.is_directory);
        // Remove temporary files left by a crash. No other code knows their names.
        for temporary in files
            .clone()
            .filter(|entry| entry.name.ends_with(TEMP_SUFFIX))
        {
            let path = self.partition_directory(partition).join(&temporary.name);
            if let Err(error) = directory::remove(&path).await {
                tracing::warn!(path = %path.display(), %error, "failed to remove a temporary file");
            }
        }
        let log_files =
            files.filter_map(|entry| Some((LogFile::from_name(&entry.name)?, entry.length_bytes)));
        let mut log_files: Vec<(LogFile, u64)> = log_files.collect();
        log_files.sort_unstable();
        // A log is listed when it opens. After a failure, its files may have been replaced in the meantime.
        self.directories
            .invalidate(&self.partition_directory(partition));
        for &(file, _) in &log_files {
            self.evict_file(&FileId {
                partition: *partition,
                file,
            });
        }
        Ok(DiskReply::Files(Some(log_files)))
    }

    async fn create(&self, id: FileId, written_bytes: u64) -> io::Result<()> {
        let directory = self.partition_directory(&id.partition);
        // Appends wait for the next segment of a log, so that does not wait for the files of other logs.
        let creation = match id.file {
            LogFile::State | LogFile::Segment(Offset::ZERO) => {
                Some(self.new_logs.join(&self.root).await)
            }
            _ => None,
        };
        self.directories.create(&directory).await?;
        let file = DirectFile::create(&directory, id.file.name(), SyncMode::SyncedWrites).await?;
        // Zeros for the segments would be half of the bytes that the creation of a topic writes.
        let is_reserved = matches!(id.file, LogFile::Segment(_))
            && written_bytes > 0
            && match file.allocate(written_bytes).await {
                Err(error) if is_fallocate_unsupported(&error) => false,
                result => result.map(|()| true)?,
            };
        if !is_reserved {
            write_zeros(&file, 0, written_bytes).await?;
        }
        let is_synced = match creation {
            Some(creation) => creation.try_sync(&file).await?,
            None => false,
        };
        if !is_synced {
            file.fdatasync().await?;
            self.directories.sync(&directory).await?;
        }
        self.cache_file(id, file);
        Ok(())
    }

    async fn file(&self, id: FileId) -> io::Result<DirectFile> {
        if let Some(file) = self.open.borrow().by_id.get(&id) {
            return Ok(file.clone());
        }
        let file = Box::pin(DirectFile::open(
            &self.root.join(id.path()),
            SyncMode::SyncedWrites,
        ))
        .await?;
        self.cache_file(id, file.clone());
        Ok(file)
    }

    fn cache_file(&self, id: FileId, file: DirectFile) {
        self.open.borrow_mut().insert(id, file, self.files_open_max);
    }

    fn evict_file(&self, id: &FileId) {
        self.open.borrow_mut().by_id.remove(id);
    }

    async fn read(&self, id: FileId, position: Position, length_bytes: usize) -> DiskResult {
        let read = async {
            self.file(id)
                .await?
                .read_at(position.get(), length_bytes)
                .await
        };
        match read.await {
            Ok(bytes) => Ok(DiskReply::Bytes(bytes)),
            Err(error) => Err(disk_error(&error)),
        }
    }

    async fn write(
        &self,
        id: FileId,
        position: Position,
        parts: Vec<bytes::Bytes>,
    ) -> io::Result<()> {
        let file = self.file(id).await?;
        let buffer = FilledBuffer::gather(parts);
        match id.file {
            // Each write extends the file, so a sync would make publishes wait for a commit of the file system's journal.
            LogFile::StagedSegment(_) => file.write_at(buffer, position.get()).await,
            _ => file.write_at_durable(buffer, position.get()).await,
        }
    }

    async fn extend(
        &self,
        id: FileId,
        from: Position,
        to: Position,
        space: Preallocation,
    ) -> io::Result<()> {
        let file = self.file(id).await?;
        match space {
            Preallocation::ZeroFilled => write_zeros(&file, from.get(), to.get()).await,
            Preallocation::Reserved => match file.allocate(to.get()).await {
                // Without `fallocate`, large writes allocate their own blocks. The journal relies on small extensions.
                Err(error) if is_fallocate_unsupported(&error) => match to.get() - from.get() {
                    ..=EXTEND_BYTES_MAX => write_zeros(&file, from.get(), to.get()).await,
                    _ => Ok(()),
                },
                result => result,
            },
        }
    }

    async fn sync(&self, id: FileId) -> io::Result<()> {
        self.file(id).await?.fdatasync().await
    }

    async fn truncate(&self, id: FileId, length_bytes: u64) -> io::Result<()> {
        let file = self.file(id).await?;
        file.truncate(length_bytes).await?;
        file.fdatasync().await
    }

    async fn replace(&self, id: &FileId, content: bytes::Bytes) -> io::Result<()> {
        self.directories
            .create(&self.partition_directory(&id.partition))
            .await?;
        directory::replace_small(&self.root.join(id.path()), content).await
    }

    async fn rename(&self, from: FileId, file: LogFile) -> io::Result<()> {
        let to = FileId { file, ..from };
        let paths = [from, to].map(|id| self.root.join(id.path()));
        // Otherwise this thread would close the last descriptor of the replaced file, and block while its blocks are freed.
        self.evict_file(&to);
        let rename = directory::rename(&paths[0], &paths[1]);
        let replaced = self.segment_paths(to.partition, &[file]);
        let result = self.reclaimer.free_after(replaced, rename).await;
        self.evict_file(&from);
        self.evict_file(&to);
        result
    }

    async fn remove_directory(&self, id: PartitionId, keeps_files: bool) -> io::Result<()> {
        let path = self.partition_directory(&id);
        if !keeps_files {
            return directory::remove_all(&path).await;
        }
        match directory::sync(&path).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return directory::sync_removal(&path).await;
            }
            result => result?,
        }
        let removed = self.root.join(REMOVED_NAME);
        directory::create_all(&removed).await?;
        let name = format!("{}-{}-{}", id.topic, id.partition, clock::wall().0);
        directory::rename(&path, &removed.join(name)).await
    }

    async fn remove(&self, partition: PartitionId, files: &[LogFile]) -> io::Result<()> {
        let removal = async {
            for &file in files {
                let id = FileId { partition, file };
                self.evict_file(&id);
                directory::remove(&self.root.join(id.path())).await?;
            }
            directory::sync_removal(&self.partition_directory(&partition)).await
        };
        let segments = self.segment_paths(partition, files);
        self.reclaimer.free_after(segments, removal).await
    }

    fn segment_paths(&self, partition: PartitionId, files: &[LogFile]) -> Vec<PathBuf> {
        files
            .iter()
            .filter(|file| matches!(file, LogFile::Segment(_)))
            .map(|&file| self.root.join(FileId { partition, file }.path()))
            .collect()
    }
}

impl OpenFiles {
    fn insert(&mut self, id: FileId, file: DirectFile, capacity: usize) {
        if self.by_id.insert(id, file).is_none() {
            self.order.push_back(id);
        }
        while self.by_id.len() > capacity || self.order.len() > 2 * capacity {
            let Some(oldest) = self.order.pop_front() else {
                return;
            };
            self.by_id.remove(&oldest);
        }
    }

    fn evict_partition(&mut self, partition: &PartitionId) {
        self.by_id.retain(|id, _| id.partition != *partition);
    }
}

/// Removes and returns the first `bytes` of `parts`, which must be longer.
fn split_parts(parts: &mut Vec<bytes::Bytes>, mut bytes: usize) -> Vec<bytes::Bytes> {
    let mut whole = 0;
    while parts[whole].len() <= bytes {
        bytes -= parts[whole].len();
        whole += 1;
    }
    let last = parts[whole].split_to(bytes);
    parts.drain(..whole).chain([last]).collect()
}

async fn write_zeros(file: &DirectFile, from: u64, to: u64) -> io::Result<()> {
    let mut position = from;
    while position < to {
        let chunk_bytes = (to - position).min(ZERO_CHUNK_BYTES);
        file.write_at(DirectBuffer::zeroed(chunk_bytes as usize), position)
            .await?;
        position += chunk_bytes;
        if position < to {
            yield_now().await;
        }
    }
    Ok(())
}

fn is_fallocate_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported
        || matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::ENOSYS))
}

fn to_disk_result(result: io::Result<()>) -> DiskResult {
    result
        .map(|()| DiskReply::Done)
        .map_err(|error| disk_error(&error))
}

fn disk_error(error: &io::Error) -> DiskError {
    match error.kind() {
        io::ErrorKind::NotFound => DiskError::Missing,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskError::Full,
        _ => DiskError::Failed(error.to_string()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use corelog_engine::ids::{PartitionIndex, TopicId};
    use corelog_runtime::{CoreOptions, run_core};
    use futures_lite::future::zip;

    use super::*;

    #[test]
    fn replaced_segment_is_closed_before_the_rename() {
        let test = || async {
            let root = std::env::temp_dir().join(format!("corelog-rename-{}", std::process::id()));
            std::fs::create_dir_all(&root).unwrap();
            let disk = Disk::new(&root, 8);
            let partition = PartitionId {
                topic: TopicId([1; 16]),
                partition: PartitionIndex(0),
            };
            let [old, staged] = [
                LogFile::Segment(Offset::ZERO),
                LogFile::StagedSegment(Offset::ZERO),
            ]
            .map(|file| FileId { partition, file });
            for id in [old, staged] {
                disk.create(id, 0).await.unwrap();
            }
            let is_open = async { disk.open.borrow().by_id.contains_key(&old) };
            let (renamed, was_open) = zip(disk.rename(staged, old.file), is_open).await;
            std::fs::remove_dir_all(&root).unwrap();
            renamed.unwrap();
            assert!(!was_open);
        };
        run_core(CoreOptions::default(), test)
            .unwrap()
            .join()
            .unwrap();
    }
}
