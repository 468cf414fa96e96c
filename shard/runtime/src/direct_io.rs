//! Probes whether a directory supports direct I/O, which the broker uses for its logs.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The alignment that direct I/O requires.
#[derive(Clone, Copy, Debug)]
pub struct DirectIoAlignment {
    /// Of file offsets and lengths, in bytes. Zero if the file does not support direct I/O.
    pub offset_bytes: u32,
    /// Of buffers, in bytes.
    pub memory_bytes: u32,
}

/// Opens a temporary file in `directory` with `O_DIRECT`. Uses `O_TMPFILE` if the file system
/// supports it, and otherwise a file that is removed immediately. Returns `None` if the kernel does not report the alignment.
///
/// # Errors
/// If the file cannot be created. The error is `EINVAL` if the file system has no direct I/O.
pub fn probe_direct_io(directory: &Path) -> io::Result<Option<DirectIoAlignment>> {
    let file = match open_unnamed(directory) {
        Err(error) if is_tmpfile_unsupported(&error) => open_named(directory),
        opened => opened,
    };
    Ok(alignment(&file?))
}

fn is_tmpfile_unsupported(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EOPNOTSUPP | libc::EISDIR | libc::ENOENT)
    )
}

fn direct_options(flags: i32) -> OpenOptions {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .mode(0o600)
        .custom_flags(libc::O_DIRECT | flags);
    options
}

fn open_unnamed(directory: &Path) -> io::Result<File> {
    direct_options(libc::O_TMPFILE).open(directory)
}

fn open_named(directory: &Path) -> io::Result<File> {
    let path = directory.join(format!(".direct-io-try-{}", std::process::id()));
    let file = direct_options(0).create_new(true).open(&path);
    // `open` may create the file before it rejects `O_DIRECT`.
    let _ = std::fs::remove_file(&path);
    file
}

/// Queries the direct I/O alignment with `statx`, which reports it since Linux 6.1.
#[allow(unsafe_code)]
fn alignment(file: &File) -> Option<DirectIoAlignment> {
    let mut stat = std::mem::MaybeUninit::<libc::statx>::zeroed();
    // SAFETY: the path is NUL-terminated, the descriptor is open, and the pointer refers to one
    // `statx`, for which all zeros is a valid value.
    let (result, stat) = unsafe {
        let result = libc::statx(
            file.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            libc::STATX_DIOALIGN,
            stat.as_mut_ptr(),
        );
        (result, stat.assume_init())
    };
    if result != 0 || stat.stx_mask & libc::STATX_DIOALIGN == 0 {
        return None;
    }
    Some(DirectIoAlignment {
        offset_bytes: stat.stx_dio_offset_align,
        memory_bytes: stat.stx_dio_mem_align,
    })
}
