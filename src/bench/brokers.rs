//! Temporary brokers for benchmarks: child processes of this executable with their data on disk.
//!
//! The brokers always exit with this process. Their directory is removed when [`BenchCluster`] is
//! dropped or, if this process is killed, by the next benchmark in the same location.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use super::broker_process::BrokerProcesses;
use crate::failure::Failure;
use crate::local_cluster::{BrokerInfo, LocalCluster, LocalClusterOptions};
use crate::signals::StopRequest;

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
#[derive(Args, Clone, Debug, Default)]
pub struct BrokerArguments {
    /// A directory on the disk to measure. The brokers use a subdirectory, which is removed
    /// afterward. Defaults to a disk-backed temporary directory.
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Cores per broker. With 0, a single broker uses all available CPUs and multiple brokers use
    /// one each.
    #[arg(long, default_value_t = 0)]
    pub cores: usize,
    /// A broker setting, as in the configuration file. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_setting)]
    pub settings: Vec<(String, String)>,
    /// CPUs that a broker may use, such as 0-3,8. Repeat to give each broker its own list.
    #[arg(long, value_name = "CPUS")]
    pub broker_cpus: Vec<String>,
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err("expected KEY=VALUE, such as busy_poll_us=50".to_owned()),
    }
}

/// Formats a setting as a flag of `serve`.
fn setting_argument((key, value): &(String, String)) -> String {
    format!("--{}={value}", key.replace('_', "-"))
}

/// The brokers of a benchmark. Dropping this kills them and removes their data.
pub struct BenchCluster {
    // Drop order matters: the brokers must exit before their directory is removed.
    brokers: LocalCluster,
    directory: BenchDirectory,
    cores: usize,
}

impl BenchCluster {
    /// Starts one broker, or 3 or 5 in separate zones, and waits until they are ready. A
    /// multi-broker cluster then tolerates the loss of any one broker.
    ///
    /// # Errors
    /// If the brokers fail to start, or `stop` is requested first.
    pub async fn start(
        count: u16,
        arguments: &BrokerArguments,
        stop: &StopRequest,
    ) -> Result<Self, Failure> {
        let directory = BenchDirectory::new(arguments.data_dir.as_deref())?;
        let settings = arguments.settings.iter().map(setting_argument).collect();
        let cores = match (arguments.cores, count) {
            (0, 2..) => 1,
            (cores, _) => cores,
        };
        let mut brokers = LocalCluster::start(&LocalClusterOptions {
            directory: directory.path.clone(),
            count,
            cores,
            kafka_port: 0,
            http_port: 0,
            peer_port: 0,
            arguments: vec![settings],
            cpus: arguments.broker_cpus.clone(),
            is_benchmark: true,
        })?;
        let started = std::time::Instant::now();
        while !brokers.is_ready() {
            if stop.is_requested() {
                return Err(Failure::new("interrupted while the brokers were starting"));
            }
            if let Some((broker, _)) = brokers.take_exited()?.first() {
                return Err(Failure::new(format!(
                    "broker {} exited during startup",
                    broker.id
                )));
            }
            if started.elapsed() > START_TIMEOUT {
                let reason = brokers.not_ready_reason();
                let reason = reason.as_deref().unwrap_or("not all replicas are in sync");
                return Err(Failure::new(format!(
                    "the brokers are not ready after {} s: {reason}; check that --data-dir has \
                     free space and that --cores does not exceed the available CPUs",
                    START_TIMEOUT.as_secs()
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Self {
            brokers,
            directory,
            cores,
        })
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
    #[allow(dead_code, reason = "reported by calibration")]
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

    /// Kills a broker. IDs start at 1.
    ///
    /// # Errors
    /// If the broker does not exist.
    pub fn kill(&mut self, id: u32) -> Result<(), Failure> {
        self.brokers.kill(id)
    }

    /// Restarts a killed broker on its existing data, with additional `arguments`. Does not wait
    /// for readiness: see [`crate::brokers::is_broker_ready`].
    ///
    /// # Errors
    /// If the broker does not exist or is running.
    pub fn restart(&mut self, id: u32, arguments: &[String]) -> Result<BrokerInfo, Failure> {
        self.brokers.restart(id, arguments)
    }

    /// Checks that no broker has exited unexpectedly.
    ///
    /// # Errors
    /// If a broker exited without being killed.
    pub fn check(&mut self) -> Result<(), Failure> {
        match self.brokers.take_exited()?.first() {
            Some((broker, _)) => Err(Failure::new(format!(
                "broker {} exited unexpectedly",
                broker.id
            ))),
            None => Ok(()),
        }
    }
}

/// A temporary directory, removed on drop.
#[derive(Debug)]
struct BenchDirectory {
    path: PathBuf,
    /// Marks the directory as in use. The kernel releases the lock when this process exits.
    _lock: File,
}

impl BenchDirectory {
    fn new(parent: Option<&Path>) -> Result<Self, Failure> {
        let parent = match parent {
            Some(directory) => {
                fs::create_dir_all(directory)
                    .map_err(|error| Failure::io(directory.display(), &error))?;
                if let Some(kind) = memory_file_system(directory) {
                    return Err(Failure::usage(format!(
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
        let to_failure = |error: std::io::Error| Failure::io(path.display(), &error);
        fs::create_dir_all(&path).map_err(to_failure)?;
        let lock = File::create(path.join(LOCK_FILE)).map_err(to_failure)?;
        lock.try_lock()
            .map_err(|error| Failure::new(format!("{}: {error}", path.display())))?;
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
fn temp_directory_on_disk() -> Result<PathBuf, Failure> {
    let candidates = [std::env::temp_dir(), "/var/tmp".into(), ".".into()];
    let found = candidates
        .into_iter()
        .find(|directory| directory.is_dir() && memory_file_system(directory).is_none());
    found.ok_or_else(|| {
        Failure::usage("no disk-backed temporary directory found: specify one with --data-dir")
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
    let major = (device >> 8) & 0xfff | (device >> 32) & !0xfff;
    let minor = device & 0xff | (device >> 12) & 0xfff_ff00;
    Some(format!("{major}:{minor}"))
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
    #![allow(clippy::unwrap_used, clippy::panic)]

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
        let setting = parse_setting("busy_poll_us=50").unwrap();
        assert_eq!(setting_argument(&setting), "--busy-poll-us=50");
        assert!(parse_setting("busy_poll_us").is_err());
    }
}
