//! Crash-safe operations on directories and small files.
//!
//! The async functions run on the core's blocking pool, and their errors name the path.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::core::blocking;

/// The suffix of temporary files. Any that remain after a crash may be removed.
pub const TEMP_SUFFIX: &str = ".aside";

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The file name. Entries whose names are not UTF-8 are skipped, because corelog never creates
    /// them.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_directory: bool,
    /// The size in bytes of a regular file, and otherwise zero.
    pub length_bytes: u64,
}

/// The size and free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The total size in bytes.
    pub total_bytes: u64,
    /// The free bytes available to this process.
    pub available_bytes: u64,
    /// The number of inodes. Zero if the file system has no such limit.
    pub total_inodes: u64,
    /// The free inodes available to this process.
    pub available_inodes: u64,
}

/// Syncs a directory, which makes its entries durable.
///
/// # Errors
/// Any I/O error.
pub async fn sync(directory: &Path) -> io::Result<()> {
    run(directory, sync_blocking).await
}

/// Makes removals from a directory durable, even if the directory itself no longer exists.
///
/// # Errors
/// Any I/O error.
pub async fn sync_removal(directory: &Path) -> io::Result<()> {
    run(directory, sync_removal_blocking).await
}

/// Creates a directory unless it exists. It is not durable until [`sync`] is called on its parent.
///
/// # Errors
/// `NotFound` if the parent does not exist, or any other I/O error.
pub async fn create(directory: &Path) -> io::Result<()> {
    run(directory, create_blocking).await
}

/// Durably creates a directory and its missing ancestors.
///
/// # Errors
/// Any I/O error.
pub async fn create_all(directory: &Path) -> io::Result<()> {
    run(directory, create_all_blocking).await
}

/// Lists a directory, sorted by name.
///
/// # Errors
/// `NotFound` if the directory does not exist, or any other I/O error.
pub async fn list(directory: &Path) -> io::Result<Vec<Entry>> {
    run(directory, list_blocking).await
}

/// Removes a file if it exists. The removal is not durable until [`sync`] is called on its
/// directory.
///
/// # Errors
/// Any I/O error except `NotFound`.
pub async fn remove(path: &Path) -> io::Result<()> {
    run(path, move |path| ignore_not_found(fs::remove_file(path))).await
}

/// Durably removes a directory and its contents, if it exists.
///
/// # Errors
/// Any I/O error.
pub async fn remove_all(directory: &Path) -> io::Result<()> {
    run(directory, move |directory| {
        ignore_not_found(fs::remove_dir_all(directory))?;
        sync_removal_blocking(parent_of(directory))
    })
    .await
}

/// Durably renames a file. Its contents must already be synced.
///
/// # Errors
/// Any I/O error.
pub async fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let to = to.to_path_buf();
    run(from, move |from| rename_blocking(from, &to)).await
}

/// Reads an entire small file.
///
/// # Errors
/// `NotFound` if the file does not exist, `FileTooLarge` if it exceeds `bytes_max`, or any other
/// I/O error.
pub async fn read_small(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    run(path, move |path| {
        let file = File::open(path)?;
        let too_large = || {
            io::Error::new(
                io::ErrorKind::FileTooLarge,
                format!("file exceeds the limit of {bytes_max} bytes"),
            )
        };
        let length = usize::try_from(file.metadata()?.len()).map_err(|_| too_large())?;
        if length > bytes_max {
            return Err(too_large());
        }
        let mut content = Vec::with_capacity(length);
        // Enforce the limit even if the file grows during the read.
        file.take(bytes_max as u64 + 1).read_to_end(&mut content)?;
        if content.len() > bytes_max {
            Err(too_large())
        } else {
            Ok(content)
        }
    })
    .await
}

/// Atomically replaces a small file: writes and syncs a temporary file, renames it, and syncs the
/// directory. After a crash the file has either its old or its new contents.
///
/// # Errors
/// Any I/O error. The old contents remain unless only the final directory sync failed.
pub async fn replace_small(
    path: &Path,
    content: impl AsRef<[u8]> + Send + 'static,
) -> io::Result<()> {
    run(path, move |path| {
        let mut name = path.as_os_str().to_os_string();
        name.push(TEMP_SUFFIX);
        let temp_path = PathBuf::from(name);
        let replaced = write_and_sync(&temp_path, content.as_ref())
            .and_then(|()| rename_blocking(&temp_path, path));
        if replaced.is_err() {
            // The disk may be nearly full.
            let _ = fs::remove_file(&temp_path);
        }
        replaced
    })
    .await
}

fn write_and_sync(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o640)
        .open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

/// Returns the size and free space of the file system that contains `path`.
///
/// # Errors
/// Any error from `statvfs`.
pub async fn space(path: &Path) -> io::Result<Space> {
    run(path, space_blocking).await
}

/// Runs `operation` on the blocking pool and adds `path` to its error. The error kind is preserved.
async fn run<T: Send + 'static>(
    path: &Path,
    operation: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let owned = path.to_path_buf();
    let result = blocking(move || operation(&owned)).await;
    result.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

fn parent_of(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

fn sync_blocking(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// If the directory is missing, syncs its nearest existing ancestor so that it cannot reappear
/// after a crash.
fn sync_removal_blocking(directory: &Path) -> io::Result<()> {
    match sync_blocking(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => match directory.parent() {
            Some(parent) if parent != Path::new("") => sync_removal_blocking(parent),
            _ => Err(error),
        },
        other => other,
    }
}

fn create_all_blocking(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    let parent = parent_of(directory);
    create_all_blocking(parent)?;
    create_blocking(directory)?;
    sync_blocking(parent)
}

fn create_blocking(directory: &Path) -> io::Result<()> {
    match fs::create_dir(directory) {
        // Another thread may have created it concurrently, so its entry may not be durable yet.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && directory.is_dir() => Ok(()),
        other => other,
    }
}

fn list_blocking(directory: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else {
            continue;
        };
        let metadata = match entry.metadata() {
            // Removed since it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            other => other?,
        };
        let length_bytes = if metadata.is_file() {
            metadata.len()
        } else {
            0
        };
        entries.push(Entry {
            name,
            is_directory: metadata.is_dir(),
            length_bytes,
        });
    }
    entries.sort();
    Ok(entries)
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn rename_blocking(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_blocking(parent_of(to))?;
    if parent_of(from) != parent_of(to) {
        sync_blocking(parent_of(from))?;
    }
    Ok(())
}

/// The blocking version of [`space`], for threads that are not cores.
///
/// # Errors
/// Any error from `statvfs`.
#[allow(unsafe_code)]
pub fn space_blocking(path: &Path) -> io::Result<Space> {
    let path = std::ffi::CString::new(path.as_os_str().as_bytes())?;
    let mut stat = std::mem::MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: the path is a valid NUL-terminated string. The pointer refers to one `statvfs`, which
    // is read only after the call has initialized it.
    let stat = unsafe {
        if libc::statvfs(path.as_ptr(), stat.as_mut_ptr()) != 0 {
            return Err(io::Error::last_os_error());
        }
        stat.assume_init()
    };
    // The field widths differ between platforms.
    #[allow(clippy::useless_conversion)]
    Ok(Space {
        total_bytes: u64::from(stat.f_blocks).saturating_mul(stat.f_frsize.into()),
        available_bytes: u64::from(stat.f_bavail).saturating_mul(stat.f_frsize.into()),
        total_inodes: stat.f_files.into(),
        available_inodes: stat.f_favail.into(),
    })
}

/// The absolute path of `path` if it is a directory, and otherwise of its nearest existing
/// ancestor.
pub fn nearest_existing_directory(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors()
        .find(|ancestor| ancestor.is_dir())
        .map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// On a wiped disk, the ancestors of a log directory are missing too.
    #[test]
    fn sync_removal_falls_back_to_the_nearest_existing_ancestor() {
        let root = std::env::temp_dir().join(format!("corelog-directory-{}", std::process::id()));
        fs::create_dir_all(&root).unwrap();
        sync_removal_blocking(&root.join("topics/one/0")).unwrap();
        fs::write(root.join("file"), b"in the way").unwrap();
        assert!(sync_removal_blocking(&root.join("file/0")).is_err());
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn missing_directory_resolves_to_its_existing_ancestor() {
        let parent = std::env::temp_dir();
        let found = nearest_existing_directory(&parent.join("not-there/nor-there")).unwrap();
        assert_eq!(found, parent);
    }
}
