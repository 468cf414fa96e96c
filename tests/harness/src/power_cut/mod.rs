//! A FUSE file system that loses unsynced data on a simulated power cut.
//!
//! SIGKILL cannot reveal a missing sync, because the page cache survives it. This file system
//! tracks the durable state separately from the state visible to readers:
//!
//! - Data is durable after fsync, fdatasync, or a write with `O_DSYNC`, `O_SYNC` or `RWF_DSYNC`.
//! - A directory entry is durable after an fsync of its directory, regardless of whether the file
//!   was synced.
//! - Without a seed, a power cut loses all other changes. With a seed, each unsynced write is
//!   independently lost, kept, or torn at 512-byte sectors, so a later write may survive when an
//!   earlier one does not. A prefix of the unsynced directory changes may also survive.
//! - A durable write in flight during the power cut fails and may partially survive.
//!
//! Limitations: FUSE hides the buffer alignment of `O_DIRECT`, so only offset and length are
//! checked (512 bytes). A request above the kernel's FUSE limit (1 MiB by default) arrives as
//! several writes. Shared memory maps and hard links are rejected. Locks are handled by the kernel.

pub mod backing;
pub mod content;
pub mod control;
pub mod disk;
pub mod file;
mod mount;
pub mod namespace;
pub mod rng;

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::{Disk, Stats};
use mount::{FuseAdapter, lock};

/// Mount options.
#[derive(Clone, Debug)]
pub struct Options {
    /// Seed that determines which unsynced changes survive a power cut. With `None`, all are lost.
    pub seed: Option<u64>,
    /// Total disk capacity.
    pub capacity_bytes: u64,
    /// Minimum duration of a durable write or sync, so that a power cut can interrupt one.
    pub sync_delay: Duration,
    /// Number of requests served concurrently.
    pub threads: usize,
    /// Directory to load the durable state from and save it to. With `None`, the state is in memory
    /// only.
    pub backing: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            seed: None,
            capacity_bytes: 8 << 30,
            sync_delay: Duration::from_micros(100),
            threads: 8,
            backing: None,
        }
    }
}

/// A mounted power-cut file system; it is unmounted when dropped.
#[derive(Debug)]
pub struct PowerCut {
    disk: Arc<Mutex<Disk>>,
    mount_point: PathBuf,
    backing: Option<PathBuf>,
    session: Option<fuser::BackgroundSession>,
}

impl PowerCut {
    /// Mounts a disk at an existing, empty directory.
    ///
    /// # Errors
    /// Fails if the backing directory cannot be read or mounting fails. Mounting requires
    /// `/dev/fuse`, and either root or `fusermount3`.
    pub fn mount(mount_point: &Path, options: Options) -> io::Result<Self> {
        let mut disk = Disk::new(options.seed, options.capacity_bytes);
        if let Some(directory) = &options.backing {
            backing::load(&mut disk, directory)?;
        }
        let disk = Arc::new(Mutex::new(disk));
        let mut config = fuser::Config::default();
        config.mount_options = vec![
            fuser::MountOption::FSName("power-cut".to_owned()),
            fuser::MountOption::NoAtime,
        ];
        config.n_threads = Some(options.threads);
        config.clone_fd = true;
        let mounted = FuseAdapter::new(Arc::clone(&disk), options.sync_delay);
        let session = fuser::spawn_mount(mounted, mount_point, &config)?;
        Ok(Self {
            disk,
            mount_point: mount_point.to_owned(),
            backing: options.backing,
            session: Some(session),
        })
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    /// Cuts the power. Unsynced state is lost, and every operation fails with EIO until
    /// [`PowerCut::restore`].
    pub fn cut(&self) {
        lock(&self.disk).cut();
    }

    /// Restores the power. Handles opened before the power cut remain invalid.
    pub fn restore(&self) {
        lock(&self.disk).restore();
    }

    /// Makes the next `count` syncs and durable writes fail with EIO. File changes covered by a
    /// failed sync never become durable.
    pub fn fail_syncs(&self, count: u64) {
        lock(&self.disk).fail_syncs(count);
    }

    /// Limits free space to `free_bytes`. `None` removes the limit.
    pub fn limit_free_bytes(&self, free_bytes: Option<u64>) {
        lock(&self.disk).limit_free_bytes(free_bytes);
    }

    /// Returns the operation counters.
    pub fn stats(&self) -> Stats {
        lock(&self.disk).stats().clone()
    }

    /// The number of changes that a power cut could lose.
    pub fn unsynced_count(&self) -> usize {
        lock(&self.disk).unsynced_count()
    }

    /// The number of durable writes in flight.
    pub fn in_flight_count(&self) -> usize {
        lock(&self.disk).in_flight_count()
    }

    /// Serves control commands at `socket` until `unmount` is received.
    ///
    /// # Errors
    /// See [`control::serve`].
    pub fn serve_control(&self, socket: &Path) -> io::Result<()> {
        control::serve(socket, &self.disk)
    }

    /// Unmounts and writes the durable state to the backing directory, if there is one.
    ///
    /// # Errors
    /// Fails if the backing directory cannot be written.
    pub fn unmount(mut self) -> io::Result<()> {
        self.detach();
        match &self.backing {
            Some(directory) => backing::store(&lock(&self.disk), directory),
            None => Ok(()),
        }
    }

    /// Unmounts even if a file is open. A process that another thread starts holds all open files until it executes its program.
    fn detach(&mut self) {
        let Some(_session) = self.session.take() else {
            return;
        };
        // For other users than root this fails, and dropping the session does the same through `fusermount3`.
        let mut command = Command::new("umount");
        let _ = command.arg("--lazy").arg(&self.mount_point).output();
    }
}

impl Drop for PowerCut {
    fn drop(&mut self) {
        self.detach();
    }
}
