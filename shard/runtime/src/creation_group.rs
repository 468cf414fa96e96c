//! Makes the files of many new logs durable with one `syncfs(2)`, in place of two syncs for each file.
//!
//! Invariants:
//! 1. A file shares a sync only if the descriptor of that sync was open before the file was created, because `syncfs`
//!    reports only the errors since then.
//! 2. An error is reported once, but may concern any file that is being created. The group shares no sync after one.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::File;
use std::io;
use std::path::Path;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use rustix::fs::{FsWord, fstatfs, syncfs};

use crate::core::blocking;
use crate::file::DirectFile;
use crate::shared_sync::SharedSyncs;

/// With fewer concurrent creations, separate syncs are as fast.
const CREATIONS_MIN: usize = 8;

/// `syncfs` also writes the dirty pages of other programs. It is used only while the host has less than this.
const DIRTY_KIB_MAX: u64 = 64 << 10;

/// The `f_type` of ext4 and XFS. Others, such as FUSE, can return success from `syncfs` without doing anything.
const FILE_SYSTEM_TYPES: [FsWord; 2] = [0xEF53, 0x5846_5342];

/// The creations that are in progress on one core and drive.
#[derive(Debug, Default)]
pub struct CreationGroup(RefCell<Weak<Group>>);

/// Ends with its last creation, so that its descriptor does not keep an idle drive from being unmounted.
#[derive(Debug, Default)]
struct Group {
    /// The data directory, or `None` if its file system is not supported.
    root: OnceCell<Option<Arc<File>>>,
    has_failed: Cell<bool>,
    syncs: SharedSyncs<(), bool>,
}

/// One creation in a [`CreationGroup`].
#[derive(Debug)]
pub struct Creation {
    group: Rc<Group>,
    /// Set if the creation may share a sync.
    root: Option<Arc<File>>,
}

impl CreationGroup {
    /// Joins the group. Call this before creating a file below `root`, which must always be the same.
    pub async fn join(&self, root: &Path) -> Creation {
        let group = self.0.borrow().upgrade().unwrap_or_default();
        self.0.replace(Rc::downgrade(&group));
        if Rc::strong_count(&group) >= CREATIONS_MIN && group.root.get().is_none() {
            let root = root.to_path_buf();
            let opened = blocking(move || open_if_supported(&root)).await;
            // Another creation may have opened it in the meantime.
            group.root.get_or_init(|| opened);
        }
        let root = group.root.get().cloned().flatten();
        Creation { group, root }
    }
}

impl Creation {
    /// Tries to make the new file and its directory entry durable. Returns `false` if the caller must sync both itself.
    ///
    /// # Errors
    /// Any I/O error of the file system since the group began to share its syncs.
    pub async fn try_sync(&self, file: &DirectFile) -> io::Result<bool> {
        let Some(root) = self.root.clone() else {
            return Ok(false);
        };
        // A mount or a symbolic link below the data directory can lead to another file system.
        if !file.shares_device_with(Arc::clone(&root)).await? {
            return Ok(false);
        }
        let group = Rc::clone(&self.group);
        let sync = async move |(): &()| {
            if group.has_failed.get() {
                return Ok(false);
            }
            let root = Arc::clone(&root);
            let result = blocking(move || sync_file_system(&root)).await;
            group.has_failed.set(result.is_err());
            result
        };
        self.group.syncs.join((), sync).await
    }
}

/// An error leaves the creations to their own syncs, which report it if it matters.
fn open_if_supported(root: &Path) -> Option<Arc<File>> {
    let root = File::open(root).ok()?;
    let is_supported = FILE_SYSTEM_TYPES.contains(&fstatfs(&root).ok()?.f_type);
    is_supported.then(|| Arc::new(root))
}

fn sync_file_system(root: &File) -> io::Result<bool> {
    if dirty_kib().is_none_or(|dirty| dirty > DIRTY_KIB_MAX) {
        return Ok(false);
    }
    syncfs(root)?;
    // Without a journal, ext4 writes its metadata after it has flushed the cache of the device. This flushes it again.
    root.sync_all()?;
    Ok(true)
}

fn dirty_kib() -> Option<u64> {
    let memory = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = memory
        .lines()
        .find_map(|line| line.strip_prefix("Dirty:"))?;
    line.split_whitespace().next()?.parse().ok()
}
