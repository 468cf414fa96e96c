//! Simulates a slow disk for one broker.
//!
//! As root, a dedicated cgroup (v1 `blkio` or v2) throttles only that broker's writes. Without that
//! privilege, a competing writer keeps the disk busy, which slows every broker on the same disk.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use corelog_cluster::device_of;
use corelog_tools::Error;

/// The write IOPS limit, typical of a spinning disk.
const WRITES_PER_S: u32 = 100;
/// Size of each write of the competing writer, in bytes.
const BLOCK_BYTES: usize = 1 << 20;
const FILE_BYTES: u64 = 64 << 20;

/// The disk is slow until this is dropped.
#[derive(Debug)]
#[allow(
    dead_code,
    reason = "the fields are only held for their Drop implementations"
)]
pub enum SlowDisk {
    Throttled(ThrottledCgroup),
    Busy(BusyWriter),
}

impl SlowDisk {
    /// Slows the disk that holds `directory` for process `pid`.
    ///
    /// # Errors
    /// If neither the cgroup nor the competing writer can be created.
    pub fn start(pid: u32, directory: &Path) -> Result<Self, Error> {
        if let Some(group) = ThrottledCgroup::new(pid, directory) {
            return Ok(Self::Throttled(group));
        }
        BusyWriter::new(directory).map(Self::Busy)
    }

    /// Describes the method in use.
    pub fn describe(&self) -> String {
        match self {
            Self::Throttled(_) => {
                format!("throttled to {WRITES_PER_S} writes per second")
            }
            Self::Busy(_) => {
                "a competing writer slows all brokers on this disk; run as root to throttle only this broker"
                    .to_owned()
            }
        }
    }
}

/// A cgroup with a write IOPS limit.
#[derive(Debug)]
pub struct ThrottledCgroup {
    directory: PathBuf,
    pid: u32,
    /// The cgroup that the process returns to on drop.
    original_cgroup: PathBuf,
}

impl ThrottledCgroup {
    fn new(pid: u32, directory: &Path) -> Option<Self> {
        let device = disk_of(directory)?;
        let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        let root = Path::new("/sys/fs/cgroup");
        let versions = [
            (
                root.join("blkio"),
                ":blkio:",
                "blkio.throttle.write_iops_device",
                "",
            ),
            (root.to_owned(), "0::", "io.max", "wiops="),
        ];
        versions
            .into_iter()
            .find_map(|(hierarchy, name, file, key)| {
                let current = groups.lines().find_map(|line| line.split_once(name))?.1;
                // In cgroup v2, the parent must enable the controller for its children.
                let _ = fs::write(hierarchy.join("cgroup.subtree_control"), "+io");
                let directory = hierarchy.join(format!("corelog-slow-disk-{pid}"));
                fs::create_dir(&directory).ok()?;
                let original_cgroup = hierarchy.join(current.trim_start_matches('/'));
                let group = Self {
                    directory,
                    pid,
                    original_cgroup,
                };
                let limit = format!("{device} {key}{WRITES_PER_S}");
                fs::write(group.directory.join(file), limit).ok()?;
                fs::write(group.directory.join("cgroup.procs"), pid.to_string()).ok()?;
                Some(group)
            })
    }
}

impl Drop for ThrottledCgroup {
    fn drop(&mut self) {
        // Only an empty cgroup can be removed. Moving the process fails if it has exited.
        let _ = fs::write(
            self.original_cgroup.join("cgroup.procs"),
            self.pid.to_string(),
        );
        let _ = fs::remove_dir(&self.directory);
    }
}

/// Returns the device numbers of the whole disk that holds a directory, because disk partitions
/// cannot be throttled.
fn disk_of(directory: &Path) -> Option<String> {
    let device = fs::canonicalize(format!("/sys/dev/block/{}", device_of(directory)?)).ok()?;
    let disk = if device.join("partition").exists() {
        device.parent()?
    } else {
        &device
    };
    let numbers = fs::read_to_string(disk.join("dev")).ok()?;
    Some(numbers.trim().to_owned())
}

/// A thread that continuously writes and syncs a file.
#[derive(Debug)]
pub struct BusyWriter {
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    file: PathBuf,
}

impl BusyWriter {
    fn new(directory: &Path) -> Result<Self, Error> {
        let path = directory.join("busy-writer");
        let file = File::options()
            .create(true)
            .write(true)
            .truncate(true)
            .open(&path)
            .map_err(|error| Error::io(path.display(), &error))?;
        let should_stop = Arc::new(AtomicBool::new(false));
        let thread = std::thread::spawn({
            let should_stop = Arc::clone(&should_stop);
            move || keep_busy(file, &should_stop)
        });
        Ok(Self {
            should_stop,
            thread: Some(thread),
            file: path,
        })
    }
}

impl Drop for BusyWriter {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Release);
        // The thread exits after its current write.
        let _ = self.thread.take().map(JoinHandle::join);
        let _ = fs::remove_file(&self.file);
    }
}

fn keep_busy(mut file: File, should_stop: &AtomicBool) {
    let block = vec![0x5a; BLOCK_BYTES];
    let mut written = 0;
    while !should_stop.load(Ordering::Acquire) {
        if written >= FILE_BYTES {
            written = 0;
        }
        let position = file.seek(SeekFrom::Start(written));
        let result = position
            .and_then(|_| file.write_all(&block))
            .and_then(|()| file.sync_data());
        // Stop on errors such as a full disk, which already impair the broker.
        if result.is_err() {
            return;
        }
        written += BLOCK_BYTES as u64;
    }
}
