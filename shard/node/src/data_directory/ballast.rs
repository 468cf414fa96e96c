//! Files that hold space on a drive, and are deleted when another program has taken all the rest.
//!
//! The broker's own writers stop at `disk_full_free_bytes`. If the disk fills all the same, each deleted file frees an inode and
//! a few blocks, with which the broker can vote, apply deletions and start.
//!
//! Invariants:
//! 1. A running broker leaves half of the files for its next start, however fast another program takes the freed space.
//! 2. A file is created only while twice its size is free, so its creation never causes its deletion.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use corelog_runtime::directory::{Space, space_blocking};
use rustix::fs::{FallocateFlags, fallocate};

/// The directory of the files.
const BALLAST_NAME: &str = "ballast";

const FILES: u64 = 16;

/// The files take a thirty-second of a small volume.
const FILE_BYTES: std::ops::RangeInclusive<u64> = 128 << 10..=2 << 20;

/// A file is deleted with fewer free inodes, and created with four times as many.
const FREE_INODES_MIN: u64 = 2;

fn file_bytes(space: Space) -> u64 {
    (space.total_bytes / 32 / FILES).clamp(*FILE_BYTES.start(), *FILE_BYTES.end())
}

fn has_free(space: Space, bytes: u64, inodes: u64) -> bool {
    space.available_bytes >= bytes && (space.total_inodes == 0 || space.available_inodes >= inodes)
}

fn file_path(root: &Path, index: u64) -> PathBuf {
    root.join(BALLAST_NAME).join(index.to_string())
}

/// Deletes all files of the drive at `root` if it has less free space than they hold. Call this before a start writes anything.
pub(crate) fn release_for_start(root: &Path) {
    if let Ok(space) = space_blocking(root)
        && !has_free(space, FILES * file_bytes(space), FILES)
    {
        // The start reports the lack of space, or the fault of the drive.
        let _ = release(root, space, 0..FILES);
    }
}

fn release(root: &Path, space: Space, indexes: impl IntoIterator<Item = u64>) -> io::Result<()> {
    let paths = indexes.into_iter().map(|index| file_path(root, index));
    if paths.filter(|path| fs::remove_file(path).is_ok()).count() == 0 {
        return Ok(());
    }
    let missing = if has_free(space, 0, FILES) {
        "bytes"
    } else {
        "inodes"
    };
    tracing::warn!(
        drive = %root.display(),
        free_bytes = space.available_bytes,
        free_inodes = space.available_inodes,
        "the disk has run out of free {missing}; releasing reserved space"
    );
    // ext4 reuses the blocks only after the removal is committed.
    File::open(root.join(BALLAST_NAME))?.sync_all()
}

/// Deletes a file if `space` is exhausted, and creates the missing ones as far as it allows.
///
/// # Errors
/// File system errors, including a lack of support for `fallocate`.
pub(crate) fn adjust(root: &Path, mut space: Space) -> io::Result<()> {
    let bytes = file_bytes(space);
    if !has_free(space, bytes / 2, FREE_INODES_MIN) {
        let last = (FILES / 2..FILES).rfind(|index| file_path(root, *index).exists());
        return release(root, space, last);
    }
    // The files are created in ascending order, and deleted in descending order.
    if file_path(root, FILES - 1).exists() {
        return Ok(());
    }
    for path in (0..FILES).map(|index| file_path(root, index)) {
        if !has_free(space, 2 * bytes, 4 * FREE_INODES_MIN) {
            break;
        }
        if !path.exists() {
            // A data directory that was removed must not reappear.
            match fs::create_dir(root.join(BALLAST_NAME)) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
            fallocate(File::create(&path)?, FallocateFlags::KEEP_SIZE, 0, bytes)?;
            space = space_blocking(root)?;
        }
    }
    Ok(())
}
