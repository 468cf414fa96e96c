//! Files read and written past the page cache.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, ReadWriteFlags, pread, pwrite, pwritev2, retry_on_intr};

use crate::uring::backend::IoBackend;
use crate::uring::buffer::{BLOCK_BYTES, BUFFER_BYTES_MAX, DirectBuffer, FilledBuffer};
use crate::uring::calls::disk_io;
use crate::uring::core::{blocking, sleep};
use crate::uring::memory::IoMemory;
use crate::uring::ring::{Held, Operation, active_backend};

/// Attempts at a read that came back short of what the file holds, before it is an error.
const SHORT_READ_ATTEMPTS: usize = 3;

/// How often an operation for which the kernel has no thread is begun again.
const REFUSALS_MAX: usize = 100;

/// Time between those trials.
const REFUSAL_REST: Duration = Duration::from_millis(10);

/// How a durable write becomes durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteOrder {
    /// Each durable write is synced by itself: one request to the device instead of two
    /// (docs/performance.md has the figures).
    #[default]
    SyncedWrites,
    /// Plain writes, each durable one followed by a `fdatasync`. Here to be measured.
    WriteThenSync,
}

/// An open file for direct I/O. Cheap to clone; the clones share the descriptor.
///
/// What is begun on it runs to its end, also when the future that asked for it is dropped.
#[derive(Clone)]
pub struct DirectFile {
    file: Arc<File>,
    path: Rc<Path>,
    order: WriteOrder,
}

impl std::fmt::Debug for DirectFile {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "DirectFile({})", self.path.display())
    }
}

impl DirectFile {
    /// Makes a new file. Neither it nor its name is durable before [`DirectFile::fdatasync`] and
    /// [`crate::uring::directory::sync`] of its folder.
    ///
    /// # Errors
    /// `AlreadyExists` if there is one of this name; whatever the file system says.
    pub async fn create(
        folder: &Path,
        name: impl AsRef<OsStr>,
        order: WriteOrder,
    ) -> io::Result<Self> {
        Self::open_as(folder.join(name.as_ref()), order, true).await
    }

    /// Opens a file that exists.
    ///
    /// # Errors
    /// `NotFound` if there is none; whatever the file system says.
    pub async fn open(path: &Path, order: WriteOrder) -> io::Result<Self> {
        Self::open_as(path.to_path_buf(), order, false).await
    }

    async fn open_as(path: PathBuf, order: WriteOrder, is_new: bool) -> io::Result<Self> {
        let opened = path.clone();
        let file = blocking(move || open_now(&opened, is_new)).await?;
        Ok(Self {
            file: Arc::new(file),
            path: path.into(),
            order,
        })
    }

    /// The path by which it was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Has a call that blocks made on the file, by another thread.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let file = Arc::clone(&self.file);
        blocking(move || call(&file)).await
    }

    /// The file's length in bytes.
    ///
    /// # Errors
    /// Whatever the file system says.
    pub async fn length_bytes(&self) -> io::Result<u64> {
        self.call(|file| Ok(file.metadata()?.len())).await
    }

    /// Reads `length` bytes at any position; fewer only where the file ends.
    ///
    /// The bytes may go to any thread. Their memory comes back when the last of them is dropped.
    ///
    /// # Errors
    /// `InvalidInput` for a length above [`BUFFER_BYTES_MAX`] less a block; whatever the device says.
    pub async fn read_at(&self, position: u64, length: usize) -> io::Result<Bytes> {
        if length == 0 {
            return Ok(Bytes::new());
        }
        if length > BUFFER_BYTES_MAX - BLOCK_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("a read of {length} bytes at once"),
            ));
        }
        let block = BLOCK_BYTES as u64;
        let start = position - position % block;
        let skip = (position - start) as usize;
        for _ in 0..SHORT_READ_ATTEMPTS {
            let buffer = self.read_blocks(start, skip + length).await?;
            let end = buffer.len().min(skip + length);
            if end == skip + length || start + buffer.len() as u64 >= self.length_bytes().await? {
                return Ok(buffer.into_bytes(skip.min(end)..end));
            }
        }
        Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            format!(
                "{}: a read at {position} stays short of {length} bytes",
                self.path.display()
            ),
        ))
    }

    /// Reads so many bytes, rounded up to whole blocks, at a whole block. May come back short.
    #[allow(unsafe_code)]
    async fn read_blocks(&self, start: u64, length: usize) -> io::Result<DirectBuffer> {
        let (read, memory) = if active_backend() == IoBackend::Epoll {
            let (file, mut memory) = (Arc::clone(&self.file), IoMemory::take(length));
            disk_io(move || {
                let read = retry_on_intr(|| Ok(pread(&file, memory.as_uninit(), start)?.0.len()));
                (read.map_err(io::Error::from), memory)
            })
            .await
        } else {
            let begin = || Operation::read(&self.file, IoMemory::take(length), start);
            let (read, Held::Read(_, memory)) = unless_refused(begin).await else {
                unreachable!("a read gives its memory back")
            };
            (read, memory)
        };
        // SAFETY: the kernel has written so many bytes there.
        Ok(unsafe { DirectBuffer::from_device(memory, read?) })
    }

    /// Writes whole blocks at a whole block, and returns once they are on stable storage.
    ///
    /// # Errors
    /// `WriteZero` if the device took fewer bytes; whatever it says else. What stands in the file is
    /// unknown after an error.
    ///
    /// # Panics
    /// If the position is not a multiple of [`BLOCK_BYTES`].
    pub async fn write_at_durable(
        &self,
        buffer: impl Into<FilledBuffer>,
        position: u64,
    ) -> io::Result<()> {
        match self.order {
            WriteOrder::SyncedWrites => self.write_whole(buffer.into(), position, true).await,
            WriteOrder::WriteThenSync => {
                self.write_whole(buffer.into(), position, false).await?;
                self.fdatasync().await
            }
        }
    }

    /// Writes whole blocks at a whole block, not durably: for zeros ahead of the log's end, and for
    /// what a later [`DirectFile::fdatasync`] covers.
    ///
    /// # Errors
    /// As [`DirectFile::write_at_durable`].
    ///
    /// # Panics
    /// As [`DirectFile::write_at_durable`].
    pub async fn write_at(&self, buffer: impl Into<FilledBuffer>, position: u64) -> io::Result<()> {
        self.write_whole(buffer.into(), position, false).await
    }

    async fn write_whole(
        &self,
        content: FilledBuffer,
        position: u64,
        is_durable: bool,
    ) -> io::Result<()> {
        assert!(
            position.is_multiple_of(BLOCK_BYTES as u64),
            "a write at position {position}"
        );
        let expected = content.buffer().len();
        let written = if active_backend() == IoBackend::Epoll {
            let file = Arc::clone(&self.file);
            disk_io(move || {
                write_blocking(&file, content.buffer().as_slice(), position, is_durable)
            })
            .await
        } else {
            let begin = || Operation::write(&self.file, content.clone(), position, is_durable);
            unless_refused(begin).await.0
        };
        match written? {
            written if written == expected => Ok(()),
            written => Err(io::Error::new(
                io::ErrorKind::WriteZero,
                format!("{written} of {expected} bytes were written at {position}"),
            )),
        }
    }

    /// Makes what was written, and the length, durable.
    ///
    /// # Errors
    /// Whatever the device says. A later success proves nothing about what this one failed to sync.
    pub async fn fdatasync(&self) -> io::Result<()> {
        if active_backend() == IoBackend::Epoll {
            let file = Arc::clone(&self.file);
            return disk_io(move || file.sync_data()).await;
        }
        let begin = || Operation::sync(&self.file);
        unless_refused(begin).await.0.map(drop)
    }

    /// Reserves blocks up to `length` bytes and makes the file that long. They read as zeros, and
    /// the first durable write to each also writes the file system's journal.
    ///
    /// # Errors
    /// `StorageFull` if there is no room; whatever the file system says.
    pub async fn allocate(&self, length: u64) -> io::Result<()> {
        self.call(move |file| Ok(fallocate(file, FallocateFlags::empty(), 0, length)?))
            .await
    }

    /// Makes the file `length` bytes long. Not durable before [`DirectFile::fdatasync`].
    ///
    /// # Errors
    /// Whatever the file system says.
    pub async fn truncate(&self, length: u64) -> io::Result<()> {
        self.call(move |file| file.set_len(length)).await
    }
}

/// The blocking equivalent of [`Operation::write`].
fn write_blocking(file: &File, bytes: &[u8], position: u64, is_durable: bool) -> io::Result<usize> {
    if is_durable {
        let slices = [IoSlice::new(bytes)];
        match retry_on_intr(|| pwritev2(file, &slices, position, ReadWriteFlags::DSYNC)) {
            // The kernel or sandbox lacks per-write flags, and nothing was written.
            Err(Errno::NOSYS | Errno::OPNOTSUPP) => {}
            result => return Ok(result?),
        }
    }
    let written = retry_on_intr(|| pwrite(file, bytes, position))?;
    if is_durable {
        file.sync_data()?;
    }
    Ok(written)
}

/// Begins an operation again while the kernel has no thread for it: it says that it was canceled, and has not begun it.
async fn unless_refused(begin: impl Fn() -> Operation) -> (io::Result<usize>, Held) {
    for _ in 0..REFUSALS_MAX {
        let answer = begin().await;
        let is_refused = |error: &io::Error| error.raw_os_error() == Some(libc::ECANCELED);
        if !answer.0.as_ref().is_err_and(is_refused) {
            return answer;
        }
        sleep(REFUSAL_REST).await;
    }
    begin().await
}

/// Opens a file past the page cache, or through it where the file system knows no other way.
fn open_now(path: &Path, is_new: bool) -> io::Result<File> {
    let open = |flags: i32, is_new: bool| {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(is_new);
        options.mode(0o640).custom_flags(flags).open(path)
    };
    match open(libc::O_DIRECT, is_new) {
        // The refusal may come after the file was made.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => match open(0, is_new) {
            Err(error) if is_new && error.kind() == io::ErrorKind::AlreadyExists => open(0, false),
            other => other,
        },
        other => other,
    }
}
