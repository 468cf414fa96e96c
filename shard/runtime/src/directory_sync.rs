//! Durable creation of partition directories.
//!
//! A large topic creates thousands of directories at once, and syncing their parent takes as long
//! as all other steps together. Concurrent callers therefore share one sync.
//!
//! Invariant: the process syncs the parent of every directory that it uses, because a previous process may
//! have crashed between creating the directory and syncing its parent.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use crate::directory;
use crate::shared_sync::SharedSyncs;

/// Tracks which directories are durable and batches directory syncs.
#[derive(Debug)]
pub struct Directories {
    root: PathBuf,
    durable: RefCell<BTreeSet<PathBuf>>,
    syncs: SharedSyncs<PathBuf, ()>,
}

impl Directories {
    /// Creates a tracker for the directories under `root`, which must exist.
    pub fn new(root: &Path) -> Self {
        Self {
            root: root.to_path_buf(),
            durable: RefCell::default(),
            syncs: SharedSyncs::default(),
        }
    }

    /// Durably creates a directory and its ancestors, unless this process has already done so.
    ///
    /// # Errors
    /// File system errors.
    pub async fn create(&self, directory: &Path) -> io::Result<()> {
        if self.durable.borrow().contains(directory) {
            return Ok(());
        }
        let is_below_root = |path: &&Path| path.starts_with(&self.root) && *path != self.root;
        let mut levels: Vec<&Path> = directory.ancestors().take_while(is_below_root).collect();
        while let Some(level) = levels.pop() {
            if self.durable.borrow().contains(level) {
                continue;
            }
            directory::create(level).await?;
            self.sync(level.parent().unwrap_or(&self.root)).await?;
            self.durable.borrow_mut().insert(level.to_path_buf());
        }
        Ok(())
    }

    /// Invalidates a directory that is about to be removed. Also invalidates its parent, which may
    /// be removed later without notice.
    pub fn invalidate(&self, directory: &Path) {
        let mut durable = self.durable.borrow_mut();
        durable.remove(directory);
        directory.parent().map(|parent| durable.remove(parent));
    }

    /// Makes the entries of a directory durable.
    ///
    /// # Errors
    /// File system errors.
    pub async fn sync(&self, directory: &Path) -> io::Result<()> {
        let sync = async |directory: &PathBuf| directory::sync(directory).await;
        self.syncs.join(directory.to_path_buf(), sync).await
    }
}
