//! The operations on a directory store that `object_store` lacks: sorted listing and cleanup.
//!
//! All functions block.

use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use crate::listing::{ObjectInfo, Page};

/// A staging file that was not written for this long belongs to a process that has crashed. It cannot
/// be removed at startup, because several brokers may share the directory.
const STAGING_AGE: Duration = Duration::from_secs(3600);

/// An empty directory younger than this may be about to receive its first object.
const EMPTY_DIRECTORY_AGE: Duration = Duration::from_secs(60);

impl Page {
    /// Adds the objects in `root/parent` in order. `parent` is empty or ends with `/`.
    pub fn fill(&mut self, root: &Path, parent: &str) -> io::Result<()> {
        let Some(entries) = if_exists(fs::read_dir(root.join(parent)))? else {
            return Ok(());
        };
        let mut paths = Vec::new();
        for entry in entries {
            let entry = entry?;
            let Some(file_type) = if_exists(entry.file_type())? else {
                continue;
            };
            let separator = if file_type.is_dir() { "/" } else { "" };
            let path = format!("{parent}{}{separator}", entry.file_name().display());
            let is_after = path > self.after || file_type.is_dir() && self.after.starts_with(&path);
            if is_after && path.starts_with(&self.prefix) && !is_staging(&entry) {
                paths.push(path);
            }
        }
        paths.sort_unstable();
        for path in paths {
            if self.objects.len() >= self.limit {
                break;
            } else if path.ends_with('/') {
                self.fill(root, &path)?;
            } else if let Some(metadata) = if_exists(fs::metadata(root.join(&path)))? {
                let modified = metadata.modified()?.duration_since(UNIX_EPOCH);
                self.objects.push(ObjectInfo {
                    path,
                    size: metadata.len(),
                    modified_ms: modified.unwrap_or_default().as_millis() as i64,
                });
            }
        }
        Ok(())
    }
}

/// Removes abandoned staging files and empty directories below `directory`.
pub(crate) fn clean_up(directory: &Path) -> io::Result<()> {
    for entry in if_exists(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        if !is_staging(&entry) && !entry.file_type().is_ok_and(|file_type| file_type.is_dir()) {
            continue;
        }
        // The age is read first, because removing an entry updates the time of its directory.
        let Some(metadata) = if_exists(entry.metadata())? else {
            continue;
        };
        if metadata.is_dir() {
            clean_up(&entry.path())?;
            if is_older(&metadata, EMPTY_DIRECTORY_AGE) {
                // This fails unless the directory is empty.
                let _ = fs::remove_dir(entry.path());
            }
        } else if is_older(&metadata, STAGING_AGE) {
            if_exists(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}

/// `object_store` writes an object to `NAME#NUMBER` and then renames it.
fn is_staging(entry: &DirEntry) -> bool {
    let name = entry.file_name();
    let parts = name.to_str().and_then(|name| name.split_once('#'));
    parts.is_some_and(|(_, number)| number.parse::<u64>().is_ok())
}

fn is_older(metadata: &Metadata, age: Duration) -> bool {
    let modified = metadata.modified();
    modified.is_ok_and(|time| time.elapsed().is_ok_and(|elapsed| elapsed > age))
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
