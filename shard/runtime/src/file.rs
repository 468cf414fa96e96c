//! Files opened for direct I/O, which bypasses the page cache.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, pread, retry_on_intr};

use crate::backend::IoBackend;
use crate::blocking_pool::disk_io;
use crate::buffer::{BLOCK_BYTES, BUFFER_BYTES_MAX, DirectBuffer};
use crate::core::{blocking, sleep};
use crate::filled_buffer::FilledBuffer;
use crate::ring::{Operation, Resources, active_backend};

/// Maximum attempts at a read that returns too few bytes before the end of the file.
const SHORT_READ_ATTEMPTS: usize = 3;

/// Maximum retries of an operation for which io_uring could not start a worker thread.
const CANCELED_RETRIES_MAX: usize = 100;

/// Delay between those retries.
const CANCELED_BACKOFF: Duration = Duration::from_millis(10);

/// The mechanism that makes a write durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncMode {
    /// Writes with `RWF_DSYNC`, which takes one request instead of two. See
    /// `docs/decisions.md` for measurements.
    #[default]
    SyncedWrites,
    /// A plain write followed by `fdatasync`. Exists for comparison in benchmarks.
    WriteThenSync,
}

/// A file opened for direct I/O. Clones are cheap and share the descriptor.
///
/// A started operation runs to completion even if its future is dropped.
#[derive(Clone)]
pub struct DirectFile {
    file: Arc<File>,
    path: Rc<Path>,
    sync_mode: SyncMode,
}

impl std::fmt::Debug for DirectFile {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "DirectFile({})", self.path.display())
    }
}

impl DirectFile {
    /// Creates a file. It is not durable until both [`DirectFile::fdatasync`] and
    /// [`crate::directory::sync`] on its directory have completed.
    ///
    /// # Errors
    /// `AlreadyExists` if the file exists, or any other I/O error.
    pub async fn create(
        directory: &Path,
        name: impl AsRef<OsStr>,
        sync_mode: SyncMode,
    ) -> io::Result<Self> {
        Self::open_inner(directory.join(name.as_ref()), sync_mode, true).await
    }

    /// Opens an existing file.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist, or any other I/O error.
    pub async fn open(path: &Path, sync_mode: SyncMode) -> io::Result<Self> {
        Self::open_inner(path.to_path_buf(), sync_mode, false).await
    }

    async fn open_inner(path: PathBuf, sync_mode: SyncMode, is_new: bool) -> io::Result<Self> {
        let owned_path = path.clone();
        let file = blocking(move || open_blocking(&owned_path, is_new)).await?;
        Ok(Self {
            file: Arc::new(file),
            path: path.into(),
            sync_mode,
        })
    }

    /// The path that the file was opened with.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `call` with the file on the blocking pool.
    async fn run_blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let file = Arc::clone(&self.file);
        blocking(move || call(&file)).await
    }

    /// Whether the file is on the same file system as `other`.
    pub(crate) async fn shares_device_with(&self, other: Arc<File>) -> io::Result<bool> {
        self.run_blocking(move |file| Ok(file.metadata()?.dev() == other.metadata()?.dev()))
            .await
    }

    /// The file's length in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    pub async fn length_bytes(&self) -> io::Result<u64> {
        self.run_blocking(|file| Ok(file.metadata()?.len())).await
    }

    /// Reads `length` bytes at `position`, neither of which has to be aligned. Returns fewer bytes
    /// only at the end of the file.
    ///
    /// The result may be sent to any thread. Its memory is released when the last reference is
    /// dropped.
    ///
    /// # Errors
    /// `InvalidInput` if `length` exceeds [`BUFFER_BYTES_MAX`] minus one block, or any other I/O
    /// error.
    pub async fn read_at(&self, position: u64, length: usize) -> io::Result<Bytes> {
        if length == 0 {
            return Ok(Bytes::new());
        }
        if length > BUFFER_BYTES_MAX - BLOCK_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("read of {length} bytes exceeds the maximum buffer size"),
            ));
        }
        let block = BLOCK_BYTES as u64;
        let start = position - position % block;
        let skip = (position - start) as usize;
        for _ in 0..SHORT_READ_ATTEMPTS {
            let buffer = self
                .read_blocks(
                    DirectBuffer::with_capacity(skip + length),
                    start,
                    usize::MAX,
                )
                .await?;
            let end = buffer.len().min(skip + length);
            if end == skip + length || start + buffer.len() as u64 >= self.length_bytes().await? {
                return Ok(buffer.into_bytes(skip.min(end)..end));
            }
        }
        Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            format!(
                "{}: short read at position {position}: expected {length} bytes",
                self.path.display()
            ),
        ))
    }

    /// Appends up to `bytes_max` bytes from `position` to `buffer`, within its capacity. May read
    /// fewer. The position, the buffer's length and any effective limit must be block-aligned.
    ///
    /// # Errors
    /// Any I/O error.
    #[allow(unsafe_code)]
    pub async fn read_blocks(
        &self,
        buffer: DirectBuffer,
        position: u64,
        bytes_max: usize,
    ) -> io::Result<DirectBuffer> {
        let filled = buffer.len();
        let end = buffer.capacity().min(filled.saturating_add(bytes_max));
        let mut memory = buffer.into_memory();
        let (read, memory) = if active_backend() == IoBackend::Epoll {
            let file = Arc::clone(&self.file);
            disk_io(move || {
                let spare = &mut memory.as_uninit()[filled..end];
                let read = retry_on_intr(|| Ok(pread(&file, &mut *spare, position)?.0.len()));
                (read.map_err(io::Error::from), memory)
            })
            .await
        } else {
            let into_memory = |resources| match resources {
                Resources::Read(_, memory) => memory,
                _ => unreachable!("a read operation returns its buffer"),
            };
            let submit = |memory| Operation::read(&self.file, memory, filled..end, position);
            let (read, resources) =
                retry_if_canceled(submit(memory), |resources| submit(into_memory(resources))).await;
            (read, into_memory(resources))
        };
        // SAFETY: the first `filled` bytes were initialized, and the kernel has initialized the
        // number of bytes that the read returned after them.
        Ok(unsafe { DirectBuffer::from_initialized(memory, filled + read?) })
    }

    /// Writes whole blocks at a block-aligned position, and returns once they are on stable
    /// storage.
    ///
    /// # Errors
    /// `WriteZero` on a short write, or any other I/O error. The file's contents are unknown after
    /// an error.
    ///
    /// # Panics
    /// If `position` is not a multiple of [`BLOCK_BYTES`].
    pub async fn write_at_durable(
        &self,
        buffer: impl Into<FilledBuffer>,
        position: u64,
    ) -> io::Result<()> {
        match self.sync_mode {
            SyncMode::SyncedWrites => self.write_exact(buffer.into(), position, true).await,
            SyncMode::WriteThenSync => {
                self.write_exact(buffer.into(), position, false).await?;
                self.fdatasync().await
            }
        }
    }

    /// Writes whole blocks at a block-aligned position without syncing. Used to preallocate zeros
    /// beyond the log end, and for data that a later [`DirectFile::fdatasync`] covers.
    ///
    /// # Errors
    /// See [`DirectFile::write_at_durable`].
    ///
    /// # Panics
    /// See [`DirectFile::write_at_durable`].
    pub async fn write_at(&self, buffer: impl Into<FilledBuffer>, position: u64) -> io::Result<()> {
        self.write_exact(buffer.into(), position, false).await
    }

    async fn write_exact(
        &self,
        content: FilledBuffer,
        position: u64,
        is_durable: bool,
    ) -> io::Result<()> {
        assert!(
            position.is_multiple_of(BLOCK_BYTES as u64),
            "unaligned write at position {position}"
        );
        let expected = content.bytes();
        let written = if active_backend() == IoBackend::Epoll {
            let file = Arc::clone(&self.file);
            disk_io(move || write_blocking(&file, &content, position, is_durable)).await
        } else {
            let submit = || Operation::write(&self.file, content.clone(), position, is_durable);
            retry_if_canceled(submit(), |_| submit()).await.0
        };
        match written? {
            written if written == expected => Ok(()),
            written => Err(io::Error::new(
                io::ErrorKind::WriteZero,
                format!("short write at position {position}: {written} of {expected} bytes"),
            )),
        }
    }

    /// Makes the file's data and length durable.
    ///
    /// # Errors
    /// Any I/O error. A later successful sync does not imply that the data of a failed one is
    /// durable.
    pub async fn fdatasync(&self) -> io::Result<()> {
        if active_backend() == IoBackend::Epoll {
            let file = Arc::clone(&self.file);
            return disk_io(move || file.sync_data()).await;
        }
        let submit = || Operation::sync(&self.file);
        retry_if_canceled(submit(), |_| submit()).await.0.map(drop)
    }

    /// Allocates blocks and extends the file to `length` bytes. New blocks read as zeros, and the
    /// first durable write to each also writes the file system's journal.
    ///
    /// # Errors
    /// `StorageFull` if the disk is full, or any other I/O error.
    pub async fn allocate(&self, length: u64) -> io::Result<()> {
        self.run_blocking(move |file| Ok(fallocate(file, FallocateFlags::empty(), 0, length)?))
            .await
    }

    /// Sets the file's length in bytes. The change is not durable until [`DirectFile::fdatasync`].
    ///
    /// # Errors
    /// Any I/O error.
    pub async fn truncate(&self, length: u64) -> io::Result<()> {
        self.run_blocking(move |file| file.set_len(length)).await
    }
}

/// The blocking equivalent of [`Operation::write`].
#[allow(unsafe_code)]
fn write_blocking(
    file: &File,
    content: &FilledBuffer,
    position: u64,
    is_durable: bool,
) -> io::Result<usize> {
    let extents = content.extents();
    let write = |flags| {
        let descriptor = file.as_raw_fd();
        let vectors = extents.as_ptr().cast();
        let count = extents.len() as libc::c_int;
        let position = position as libc::off_t;
        // SAFETY: the extents have the layout of `iovec`, and the kernel only reads their memory, which `content` keeps alive.
        let written = unsafe {
            match flags {
                0 => libc::pwritev(descriptor, vectors, count, position),
                _ => libc::pwritev2(descriptor, vectors, count, position, flags),
            }
        };
        usize::try_from(written)
            .map_err(|_| Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO))
    };
    if is_durable {
        match retry_on_intr(|| write(libc::RWF_DSYNC)) {
            // The kernel or sandbox lacks per-write flags, and nothing was written.
            Err(Errno::NOSYS | Errno::OPNOTSUPP) => {}
            result => return Ok(result?),
        }
    }
    let written = retry_on_intr(|| write(0))?;
    if is_durable {
        file.sync_data()?;
    }
    Ok(written)
}

/// Resubmits an operation that fails with `ECANCELED`. io_uring returns that error, without
/// starting the operation, when it cannot create a worker thread.
async fn retry_if_canceled(
    mut operation: Operation,
    resubmit: impl Fn(Resources) -> Operation,
) -> (io::Result<usize>, Resources) {
    for _ in 0..CANCELED_RETRIES_MAX {
        let (result, resources) = operation.await;
        let is_canceled = |error: &io::Error| error.raw_os_error() == Some(libc::ECANCELED);
        if !result.as_ref().is_err_and(is_canceled) {
            return (result, resources);
        }
        sleep(CANCELED_BACKOFF).await;
        operation = resubmit(resources);
    }
    operation.await
}

/// Opens a file with `O_DIRECT`, falling back to buffered I/O if the file system does not support
/// it.
fn open_blocking(path: &Path, is_new: bool) -> io::Result<File> {
    let open = |flags: i32, is_new: bool| {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(is_new);
        options.mode(0o640).custom_flags(flags).open(path)
    };
    match open(libc::O_DIRECT, is_new) {
        // `open` may create the file before it rejects `O_DIRECT`.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => match open(0, is_new) {
            Err(error) if is_new && error.kind() == io::ErrorKind::AlreadyExists => open(0, false),
            other => other,
        },
        other => other,
    }
}
