//! Temporary brokers for benchmarks: child processes of this executable with their data on disk.
//!
//! The brokers always exit with this process. Their directory is removed when [`BenchCluster`] is
//! dropped or, if this process is killed, by the next benchmark in the same location.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{major, minor};

use super::broker_process::BrokerProcesses;
use crate::local_cluster::{BrokerInfo, LocalCluster, LocalClusterOptions};
use crate::{Error, StopRequest};

/// How often starting brokers are checked for readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for the brokers to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Name prefix of benchmark data directories.
const DIRECTORY_PREFIX: &str = "corelog-measured-";
/// Locked by the process that uses the directory.
const LOCK_FILE: &str = "lock";
/// File system types that are not backed by a disk.
const MEMORY_FILE_SYSTEMS: [&str; 2] = ["tmpfs", "ramfs"];

/// Options for the brokers that a benchmark starts.
#[derive(Clone, Debug, Default)]
pub struct ClusterOptions {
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
pub struct BenchCluster {
    // Drop order matters: the brokers must exit before their directory is removed.
    pub brokers: LocalCluster,
    directory: BenchDirectory,
    cores: usize,
}

impl BenchCluster {
    /// Starts one broker, or 3 or 5 in separate zones, and waits until they are ready. A
    /// multi-broker cluster then tolerates the loss of any one broker.
    ///
    /// # Errors
    /// If the brokers fail to start, or `stop` is requested first.
    pub fn start(count: u16, options: &ClusterOptions, stop: &StopRequest) -> Result<Self, Error> {
        let directory = BenchDirectory::new(options.data_dir.as_deref())?;
        let settings = options.settings.iter().map(setting_argument).collect();
        let cores = match (options.cores, count) {
            (0, 2..) => 1,
            (cores, _) => cores,
        };
        let options = LocalClusterOptions {
            count,
            cores,
            arguments: vec![settings],
            cpus: options.broker_cpus.clone(),
            ..LocalClusterOptions::default()
        };
        let mut cluster = Self::spawn(directory, options)?;
        cluster.wait_until_ready(stop)?;
        Ok(cluster)
    }

    /// Starts brokers in `directory` without waiting for them.
    ///
    /// # Errors
    /// See [`LocalCluster::start`].
    pub fn spawn(directory: BenchDirectory, options: LocalClusterOptions) -> Result<Self, Error> {
        let options = LocalClusterOptions {
            directory: directory.path.clone(),
            is_benchmark: true,
            ..options
        };
        Ok(Self {
            brokers: LocalCluster::start(&options)?,
            directory,
            cores: options.cores,
        })
    }

    /// Waits until the brokers that were just started are ready.
    ///
    /// # Errors
    /// If a broker exits or does not become ready, or `stop` is requested first.
    pub fn wait_until_ready(&mut self, stop: &StopRequest) -> Result<(), Error> {
        let brokers = &mut self.brokers;
        let started = std::time::Instant::now();
        while !brokers.is_ready() {
            if stop.is_requested() {
                return Err(Error::new("interrupted while the brokers were starting"));
            }
            if let Some((broker, _)) = brokers.take_exited()?.first() {
                return Err(Error::new(format!(
                    "broker {} exited during startup",
                    broker.id
                )));
            }
            if started.elapsed() > START_TIMEOUT {
                let reason = brokers.not_ready_reason();
                let reason = reason.as_deref().unwrap_or("not all replicas are in sync");
                return Err(Error::new(format!(
                    "the brokers are not ready after {} s: {reason}; check that --data-dir has \
                     free space and that --cores does not exceed the available CPUs",
                    START_TIMEOUT.as_secs()
                )));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// The comma-separated Kafka addresses of all brokers.
    pub fn bootstrap(&self) -> String {
        let addresses = self.running().into_iter().map(|broker| broker.kafka);
        addresses.collect::<Vec<_>>().join(",")
    }

    /// All brokers, including killed ones.
    pub fn running(&self) -> Vec<BrokerInfo> {
        self.brokers.broker_infos()
    }

    /// Cores per broker, or 0 for all available CPUs.
    pub fn cores(&self) -> usize {
        self.cores
    }

    /// The broker processes, for measuring resource usage.
    pub fn processes(&self) -> BrokerProcesses {
        BrokerProcesses(self.running().iter().map(|broker| broker.pid).collect())
    }

    /// The directory that holds the brokers' data and log output.
    pub fn directory(&self) -> &Path {
        &self.directory.path
    }

    /// Checks that no broker has exited unexpectedly.
    ///
    /// # Errors
    /// If a broker exited without being killed.
    pub fn check(&mut self) -> Result<(), Error> {
        match self.brokers.take_exited()?.first() {
            Some((broker, _)) => Err(Error::new(format!(
                "broker {} exited unexpectedly",
                broker.id
            ))),
            None => Ok(()),
        }
    }
}

/// A temporary directory, removed on drop.
#[derive(Debug)]
pub struct BenchDirectory {
    pub path: PathBuf,
    /// Marks the directory as in use. The kernel releases the lock when this process exits.
    _lock: File,
}

impl BenchDirectory {
    /// Creates a directory in `parent`, or in a disk-backed temporary directory.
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

impl Drop for BenchDirectory {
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
        let used = BenchDirectory::new(Some(&parent)).unwrap();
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
