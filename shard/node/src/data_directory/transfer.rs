//! Moves a partition directory to another drive.
//!
//! The copy is written to `incoming/NAME` on the target. The original is then renamed to `outgoing/NAME` on the source, which
//! commits the move, and the copy is renamed into `topics/`. Each move has a new name.
//!
//! Invariants:
//! 1. The original leaves `topics/` only when the copy is complete and durable.
//! 2. The copy enters `topics/` only when the original has durably left it. No drive can therefore return with an outdated
//!    directory of the same log.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::Duration;

use corelog_engine::disk::{LogFile, directory_path};
use corelog_engine::ids::PartitionId;
use corelog_runtime::clock::Stopwatch;
use rustix::fs::{Advice, fadvise};

use super::drives::Drive;
use super::{LOST_NAME, create_all, ignore_not_found, list_names, parse_log_name};
use crate::randomness::random_id;

pub(super) const INCOMING_NAME: &str = "incoming";
pub(super) const OUTGOING_NAME: &str = "outgoing";

/// The copy is synced after this many bytes, so that appends never wait behind a large writeback.
const CHUNK_BYTES: u64 = 8 << 20;

/// How often a throttled copy checks whether it may continue.
const THROTTLE_INTERVAL: Duration = Duration::from_millis(10);

/// The most passes over a log that keeps closing segments.
const PASSES_MAX: usize = 8;

/// Longer than the resolution of file times, so that a later write changes a [`Version`].
const TIME_RESOLUTION: Duration = Duration::from_millis(20);

/// Changes when a file is written, truncated or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    inode: u64,
    bytes: u64,
    changed_at: (i64, i64),
}

impl Version {
    fn of(path: &Path) -> io::Result<Self> {
        let metadata = fs::metadata(path)?;
        Ok(Self {
            inode: metadata.ino(),
            bytes: metadata.len(),
            changed_at: (metadata.ctime(), metadata.ctime_nsec()),
        })
    }
}

/// A move in progress. Its methods block.
#[derive(Clone, Debug)]
pub(crate) struct DirectoryMove {
    original: PathBuf,
    outgoing: PathBuf,
    incoming: PathBuf,
    destination: PathBuf,
    copied: BTreeMap<String, Version>,
    copied_bytes: Arc<AtomicU64>,
}

impl DirectoryMove {
    /// Plans a move between two data directories.
    pub fn new(id: PartitionId, from: &Path, to: &Path) -> Self {
        let name = format!(
            "{}-{}-{:x}",
            id.topic,
            id.partition,
            u128::from_be_bytes(random_id())
        );
        Self {
            original: from.join(directory_path(&id)),
            outgoing: from.join(OUTGOING_NAME).join(&name),
            incoming: to.join(INCOMING_NAME).join(&name),
            destination: to.join(directory_path(&id)),
            copied: BTreeMap::new(),
            copied_bytes: Arc::default(),
        }
    }

    /// Follows the number of bytes that have been copied.
    pub fn progress(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.copied_bytes)
    }

    /// Copies the sealed segments of a log that is in use, at up to `bytes_per_s`. It pauses at least half of the time.
    /// Fails as soon as `bytes_per_s` does, or the remaining files exceed the `spare_bytes` of the target.
    pub fn copy_sealed(
        &mut self,
        bytes_per_s: &dyn Fn() -> io::Result<u64>,
        spare_bytes: &dyn Fn() -> u64,
    ) -> io::Result<()> {
        create_all(&self.incoming)?;
        for _ in 0..PASSES_MAX {
            let mut changed = Vec::new();
            for name in list_names(&self.original)? {
                let Some(LogFile::Seal(base)) = LogFile::from_name(&name) else {
                    continue;
                };
                for kind in [
                    LogFile::Segment,
                    LogFile::OffsetIndex,
                    LogFile::TimeIndex,
                    LogFile::Seal,
                ] {
                    let name = kind(base).name();
                    if let Ok(version) = Version::of(&self.original.join(&name))
                        && self.copied.get(&name) != Some(&version)
                    {
                        changed.push((name, version));
                    }
                }
            }
            if changed.is_empty() {
                break;
            }
            sleep(TIME_RESOLUTION);
            let mut remaining: u64 = changed.iter().map(|(_, version)| version.bytes).sum();
            for (name, version) in changed {
                if remaining > spare_bytes() {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                remaining -= version.bytes;
                // Retention may have removed it.
                ignore_not_found(self.copy_file(name, version, Some(bytes_per_s)))?;
            }
        }
        Ok(())
    }

    /// Makes the copy equal to the stopped log, and prepares the renames.
    pub fn copy_rest(&mut self) -> io::Result<()> {
        // A log without a directory moves as an empty one, but a drive that has vanished must not look like that.
        let source = parent(parent(&self.outgoing)).to_owned();
        fs::metadata(source.join(super::IDENTITY_NAME))?;
        for directory in [
            &self.original,
            parent(&self.outgoing),
            parent(&self.destination),
        ] {
            create_all(directory)?;
        }
        // A core may have created these, and not yet synced their parents.
        for directory in self.destination.ancestors().skip(2).take(2) {
            File::open(directory)?.sync_all()?;
        }
        if self.destination.try_exists()? {
            return Err(io::Error::other(format!(
                "{} already exists",
                self.destination.display()
            )));
        }
        let names = list_names(&self.original)?;
        for name in list_names(&self.incoming)? {
            if names.binary_search(&name).is_err() {
                fs::remove_file(self.incoming.join(name))?;
            }
        }
        for name in names {
            let version = Version::of(&self.original.join(&name))?;
            if self.copied.get(&name) != Some(&version) {
                self.copy_file(name, version, None)?;
            }
        }
        for directory in self.incoming.ancestors().take(3).chain([source.as_path()]) {
            File::open(directory)?.sync_all()?;
        }
        Ok(())
    }

    fn copy_file(
        &mut self,
        name: String,
        version: Version,
        bytes_per_s: Option<&dyn Fn() -> io::Result<u64>>,
    ) -> io::Result<()> {
        let source = File::open(self.original.join(&name))?;
        self.copied.remove(&name);
        let mut target = File::create(self.incoming.join(&name))?;
        // Some file systems have no permissions.
        let _ = target.set_permissions(source.metadata()?.permissions());
        let mut bytes = CHUNK_BYTES;
        loop {
            // Logs use direct I/O, so cached pages are useless and may be outdated.
            for file in [&source, &target] {
                let _ = fadvise(file, 0, None, Advice::DontNeed);
            }
            if bytes < CHUNK_BYTES {
                self.copied.insert(name, version);
                return Ok(());
            }
            let stopwatch = Stopwatch::start();
            bytes = io::copy(&mut (&source).take(CHUNK_BYTES), &mut target)?;
            target.sync_data()?;
            self.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
            if let Some(rate) = bytes_per_s {
                sleep(stopwatch.elapsed());
                // The limit may change during the wait.
                while stopwatch.elapsed()
                    < Duration::from_micros(bytes * 1_000_000 / rate()?.max(1))
                {
                    sleep(THROTTLE_INTERVAL);
                }
            }
        }
    }

    /// Commits the move. Uses only the source. Returns false if the drive is too full for that, and nothing has changed.
    pub fn retire_original(&self) -> io::Result<bool> {
        match rename_durably(&self.original, &self.outgoing) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull && self.original.exists() => {
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }

    /// Completes a committed move. Uses only the target.
    pub fn publish_copy(&self) -> io::Result<()> {
        rename_durably(&self.incoming, &self.destination)
    }

    /// Frees the source after [`DirectoryMove::publish_copy`].
    pub fn remove_original(&self) -> io::Result<()> {
        fs::remove_dir_all(&self.outgoing)
    }

    /// Frees the target of a move that is not committed.
    pub fn remove_copy(&self) -> io::Result<()> {
        ignore_not_found(fs::remove_dir_all(&self.incoming))
    }
}

/// Completes the committed moves that a crash has interrupted. The remains of the others are removed only if the `drives` are
/// all of the broker, because an absent one may have the other half.
pub(super) fn settle(drives: &[&Drive], has_all_drives: bool) -> io::Result<()> {
    for source in drives {
        for name in source.run(|root| list_names(&root.join(OUTGOING_NAME)))? {
            let Some(id) = parse_log_name(&name) else {
                continue;
            };
            for drive in drives {
                drive.run(move |root| sync_renames(root, id))?;
            }
            let mut has_log = false;
            for target in drives {
                let name = name.clone();
                has_log |= target.run(move |root| complete_move(root, &name, id))?;
            }
            // The target was removed. The original may be outdated or incomplete, but also all that is left of the partition.
            if has_all_drives && !has_log {
                source.run(move |root| keep_original(root, &name))?;
            }
        }
    }
    if !has_all_drives {
        return Ok(());
    }
    for name in [OUTGOING_NAME, INCOMING_NAME] {
        for drive in drives {
            drive.run(move |root| {
                ignore_not_found(
                    fs::remove_dir_all(root.join(name)).and_then(|()| File::open(root)?.sync_all()),
                )
            })?;
        }
    }
    Ok(())
}

/// A killed process may have left either rename unsynced.
fn sync_renames(root: &Path, id: PartitionId) -> io::Result<()> {
    let destination = root.join(directory_path(&id));
    for directory in [parent(&destination), &root.join(OUTGOING_NAME)] {
        ignore_not_found(File::open(directory).and_then(|directory| directory.sync_all()))?;
    }
    Ok(())
}

/// Publishes the copy of the committed move `name`, if the drive has it. Returns whether the drive then has the log.
fn complete_move(root: &Path, name: &str, id: PartitionId) -> io::Result<bool> {
    let copy = root.join(INCOMING_NAME).join(name);
    let destination = root.join(directory_path(&id));
    // A directory that is already there belongs to the log's successor.
    if copy.try_exists()? && !destination.try_exists()? {
        create_all(parent(&destination))?;
        rename_durably(&copy, &destination)?;
    }
    destination.try_exists()
}

fn keep_original(root: &Path, name: &str) -> io::Result<()> {
    let kept = root.join(LOST_NAME).join(name);
    create_all(parent(&kept))?;
    rename_durably(&root.join(OUTGOING_NAME).join(name), &kept)?;
    tracing::warn!(path = %kept.display(), "keeping the original of a moved log, because no drive has its copy");
    Ok(())
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    File::open(parent(to))?.sync_all()?;
    File::open(parent(from))?.sync_all()
}
