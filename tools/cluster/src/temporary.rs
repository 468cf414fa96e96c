//! Temporary brokers for benchmarks: child processes of this executable with their data on disk.
//!
//! The brokers always exit with this process. Their directory is removed when [`TemporaryCluster`] is
//! dropped or, if this process is killed, by the next benchmark in the same location.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corelog_tools::{Error, StopRequest};
use rustix::fs::{major, minor};

use crate::directory::ClusterDirectory;
use crate::local::{LocalCluster, LocalClusterOptions};
use crate::programs::find_corelog;

/// Name prefix of benchmark data directories.
const DIRECTORY_PREFIX: &str = "corelog-measured-";
/// Locked by the process that uses the directory.
const LOCK_FILE: &str = "lock";
/// File system types that are not backed by a disk.
const MEMORY_FILE_SYSTEMS: [&str; 2] = ["tmpfs", "ramfs"];

/// Options for the brokers that a benchmark starts.
#[derive(Clone, Debug, Default)]
pub struct TemporaryClusterOptions {
    /// The parent of the temporary data directory. Defaults to a disk-backed temporary directory.
    pub data_dir: Option<PathBuf>,
    /// Cores per broker. With 0, a single broker uses all CPUs and multiple brokers use one each.
    pub cores: usize,
    /// Keys and values of broker settings.
    pub settings: Vec<(String, String)>,
    /// CPU lists in `taskset` format, assigned to the brokers round-robin.
    pub broker_cpus: Vec<String>,
}

/// Formats a setting as a flag of `serve`.
fn setting_argument((key, value): &(String, String)) -> String {
    format!("--{}={value}", key.replace('_', "-"))
}

/// The brokers of a benchmark. Dropping this kills them and removes their data.
pub struct TemporaryCluster {
    // Drop order matters: the brokers must exit before their directory is removed.
    /// The brokers.
    pub brokers: LocalCluster,
    directory: TemporaryDirectory,
    cores: usize,
}

impl TemporaryCluster {
    /// Starts one broker, or 3 or 5 in separate zones, and waits until they are ready. A
    /// multi-broker cluster then tolerates the loss of any one broker.
    ///
    /// # Errors
    /// If the brokers fail to start, or `stop` is requested first.
    pub fn start(
        count: u16,
        options: &TemporaryClusterOptions,
        stop: &StopRequest,
    ) -> Result<Self, Error> {
        let directory = TemporaryDirectory::new(options.data_dir.as_deref())?;
        let settings = options.settings.iter().map(setting_argument).collect();
        let cores = match (options.cores, count) {
            (0, 2..) => 1,
            (cores, _) => cores,
        };
        let options = LocalClusterOptions {
            cores,
            arguments: vec![settings],
            cpus: options.broker_cpus.clone(),
            ..LocalClusterOptions::default()
        };
        let mut cluster = Self::spawn(directory, count, options)?;
        cluster.brokers.wait_until_ready(stop)?;
        Ok(cluster)
    }

    /// Starts `count` brokers in `directory` without waiting for them.
    ///
    /// # Errors
    /// See [`find_corelog`] and [`LocalCluster::start`].
    pub fn spawn(
        directory: TemporaryDirectory,
        count: u16,
        options: LocalClusterOptions,
    ) -> Result<Self, Error> {
        let options = LocalClusterOptions {
            program: Some(find_corelog()?),
            ignores_environment: true,
            ..options
        };
        let files = ClusterDirectory::empty(&directory.path, count);
        Ok(Self {
            brokers: LocalCluster::start(&files, &options)?,
            directory,
            cores: options.cores,
        })
    }

    /// Cores per broker, or 0 for all available CPUs.
    pub fn cores(&self) -> usize {
        self.cores
    }

    /// The directory that holds the brokers' data and log output.
    pub fn directory(&self) -> &Path {
        &self.directory.path
    }
}

/// A temporary directory, removed on drop.
#[derive(Debug)]
pub struct TemporaryDirectory {
    /// The path of the directory.
    pub path: PathBuf,
    /// Marks the directory as in use. The kernel releases the lock when this process exits.
    _lock: File,
}

impl TemporaryDirectory {
    /// Creates a directory in `parent`, or in a disk-backed temporary directory.
    ///
    /// # Errors
    /// If `parent` is in memory, or the directory cannot be created.
    pub fn new(parent: Option<&Path>) -> Result<Self, Error> {
        let parent = match parent {
            Some(directory) => {
                fs::create_dir_all(directory)
                    .map_err(|error| Error::io(directory.display(), &error))?;
                if let Some(kind) = memory_file_system(directory) {
                    return Err(Error::Usage(format!(
                        "--data-dir {} is in memory ({kind}), so writes are not durable and \
                         results would be misleading: use a directory on a disk",
                        directory.display()
                    )));
                }
                directory.to_owned()
            }
            None => temp_directory_on_disk()?,
        };
        remove_stale_directories(&parent);
        let path = parent.join(format!("{DIRECTORY_PREFIX}{}", std::process::id()));
        let to_error = |error: std::io::Error| Error::io(path.display(), &error);
        fs::create_dir_all(&path).map_err(to_error)?;
        let lock = File::create(path.join(LOCK_FILE)).map_err(to_error)?;
        lock.try_lock()
            .map_err(|error| Error::new(format!("{}: {error}", path.display())))?;
        Ok(Self { path, _lock: lock })
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        // If this fails, the next benchmark removes the directory.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Removes the directories of benchmarks that were killed.
fn remove_stale_directories(parent: &Path) {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    for entry in entries {
        let is_ours = entry
            .file_name()
            .to_string_lossy()
            .starts_with(DIRECTORY_PREFIX);
        let lock = File::open(entry.path().join(LOCK_FILE));
        if is_ours && lock.is_ok_and(|lock| lock.try_lock().is_ok()) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// Returns a disk-backed temporary directory, falling back to the working directory.
fn temp_directory_on_disk() -> Result<PathBuf, Error> {
    let candidates = [std::env::temp_dir(), "/var/tmp".into(), ".".into()];
    let found = candidates
        .into_iter()
        .find(|directory| directory.is_dir() && memory_file_system(directory).is_none());
    found.ok_or_else(|| {
        Error::Usage("no disk-backed temporary directory found: specify one with --data-dir".into())
    })
}

/// Returns the file system type of a directory if it is memory-backed.
fn memory_file_system(directory: &Path) -> Option<&'static str> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    memory_file_system_of_device(&mounts, &device_of(directory)?)
}

/// Returns the `major:minor` numbers of the device that holds a directory, such as `254:0`.
pub fn device_of(directory: &Path) -> Option<String> {
    let device = fs::metadata(directory).ok()?.dev();
    Some(format!("{}:{}", major(device), minor(device)))
}

/// Parses `mountinfo` lines such as `36 35 0:31 / /tmp rw,nosuid shared:2 - tmpfs tmpfs rw`.
fn memory_file_system_of_device(mounts: &str, device: &str) -> Option<&'static str> {
    let matches_device = |line: &&str| line.split(' ').nth(2) == Some(device);
    let (_, kind) = mounts.lines().find(matches_device)?.split_once(" - ")?;
    let kind = kind.split(' ').next()?;
    MEMORY_FILE_SYSTEMS.into_iter().find(|known| *known == kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_file_system_is_detected() {
        let mounts = "22 1 254:0 / / rw - ext4 /dev/vda rw\n36 35 0:31 / /tmp rw shared:2 - tmpfs tmpfs rw\n";
        assert_eq!(memory_file_system_of_device(mounts, "0:31"), Some("tmpfs"));
        assert_eq!(memory_file_system_of_device(mounts, "254:0"), None);
        assert_eq!(memory_file_system_of_device(mounts, "0:3"), None);
    }

    #[test]
    fn directory_is_removed_on_drop_and_stale_ones_on_creation() {
        let parent = temp_directory_on_disk()
            .unwrap()
            .join(format!("bench-directory-test-{}", std::process::id()));
        let stale = parent.join(format!("{DIRECTORY_PREFIX}0"));
        let unrelated = parent.join("foreign");
        for directory in [&stale, &unrelated] {
            fs::create_dir_all(directory).unwrap();
            File::create(directory.join(LOCK_FILE)).unwrap();
        }
        let used = TemporaryDirectory::new(Some(&parent)).unwrap();
        assert!(!stale.exists() && unrelated.exists() && used.path.exists());
        remove_stale_directories(&parent);
        assert!(used.path.exists(), "a locked directory must not be removed");
        drop(used);
        assert_eq!(fs::read_dir(&parent).unwrap().count(), 1);
        fs::remove_dir_all(&parent).unwrap();
    }

    #[test]
    fn setting_is_converted_to_a_flag() {
        let setting = ("busy_poll_us".into(), "50".into());
        assert_eq!(setting_argument(&setting), "--busy-poll-us=50");
    }
}
