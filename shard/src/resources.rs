//! Derives a broker's memory, disk and connection limits from the limits of its process.

use std::io;
use std::path::Path;

use corelog_engine::controller::TopicLimits;
use corelog_engine::core_state::CoreSettings;
use corelog_engine::disk_space::{DiskThresholds, SpaceSettings};
use corelog_engine::group;
use corelog_engine::limits::FETCHES_WAITING_PER_CORE_MAX;
use corelog_engine::log::JournalSettings;
use corelog_runtime::process_limits::{memory_rlimits, raise_descriptor_limit};
use corelog_runtime::{directory, nearest_existing_directory};
use corelog_tuning::probe::readings::cgroup_limit_paths;
use corelog_tuning::probe::{Memory, Readings};

use crate::disk_queue::IN_FLIGHT_MAX;
use crate::randomness::random_id;

/// Registered I/O memory of each core, in bytes, unless the memory budget is small.
pub const IO_MEMORY_BYTES: usize = 32 << 20;

/// The smallest memory budget of a core, in bytes.
const MEMORY_BYTES_MIN: usize = 16 << 20;

/// Half of the memory above this size goes to the budgets of the cores, if that is more than they need for requests.
const LARGE_MEMORY_BYTES: usize = 16 << 30;

/// Descriptors set aside for rings, listeners, the control plane and directory syncs.
const OTHER_DESCRIPTORS: usize = 256;

/// The operating system's resource limits for one broker.
#[derive(Clone, Copy, Debug)]
pub struct ProcessLimits {
    /// Usable CPUs, given the affinity mask and the cgroup quota.
    pub cpus: usize,
    /// The lowest of physical memory, the cgroup limits and the memory rlimits, in bytes.
    pub memory_bytes: usize,
    /// `RLIMIT_NOFILE`.
    pub descriptors: usize,
}

impl ProcessLimits {
    /// Reads the limits for one of `brokers` that share this machine's memory. Raises the soft limit of
    /// open files to the hard limit.
    pub fn detect(brokers: usize) -> Self {
        let size = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
        Self {
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: size(memory_limit()) / brokers.max(1),
            descriptors: size(raise_descriptor_limit()),
        }
    }

    /// The number of cores that suits the topology, or one for each virtual node if that is more, as long as each
    /// gets a CPU, 256 MiB of memory and 384 descriptors.
    pub fn default_cores(&self, by_topology: usize, virtual_nodes: u16) -> usize {
        let by_cpus = by_topology.max(virtual_nodes.into()).min(self.cpus);
        let by_memory = self.memory_bytes / (256 << 20);
        let by_descriptors = self.descriptors.saturating_sub(OTHER_DESCRIPTORS) / 384;
        by_cpus.min(by_memory).min(by_descriptors).max(1)
    }
}

/// Configured values for the fields of [`Resources`]. `None` derives the value.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResourceOptions {
    /// See [`Resources::memory_bytes`].
    pub memory_bytes: Option<usize>,
    /// See [`Resources::tail_cache_bytes`].
    pub tail_cache_bytes: Option<usize>,
    /// Whether `tail_cache_bytes` is from a calibration, which must not shrink the cache of a large machine.
    pub is_cache_calibrated: bool,
    /// See [`Resources::group_bytes`].
    pub group_bytes: Option<usize>,
    /// See [`Resources::producer_state_bytes`].
    pub producer_state_bytes: Option<usize>,
    /// See [`Resources::share_bytes`].
    pub share_bytes: Option<usize>,
    /// See [`Resources::connections`].
    pub connections: Option<usize>,
    /// See [`Resources::open_files`].
    pub open_files: Option<usize>,
    /// See [`Resources::disk_settings`].
    pub disk_low_free_bytes: Option<u64>,
    /// See [`Resources::disk_settings`].
    pub disk_full_free_bytes: Option<u64>,
    /// See [`Resources::preallocation_bytes`].
    pub preallocation_bytes: Option<u64>,
    /// See [`Resources::journal`].
    pub journal_bytes: Option<u64>,
    /// See [`Resources::journal`].
    pub journal_partitions_min: Option<usize>,
}

/// The limits that a broker runs with.
#[derive(Clone, Copy, Debug)]
pub struct Resources {
    /// Memory budget per core for requests, responses and the tail cache.
    pub memory_bytes: usize,
    /// Additional budget per core for the tail cache of a large machine. Request limits do not grow with it.
    pub extra_cache_bytes: usize,
    /// The tail cache's maximum share of both budgets.
    pub tail_cache_bytes: usize,
    /// Memory per core for group members and committed offsets.
    pub group_bytes: usize,
    /// Memory per core for the state of idempotent producers.
    pub producer_state_bytes: usize,
    /// Memory per core for the delivery state of share groups.
    pub share_bytes: usize,
    /// Registered I/O memory per core.
    pub io_memory_bytes: usize,
    /// Client connections per core.
    pub connections: usize,
    /// Additional connections per core and protocol for health and admin requests.
    pub admin_connections: usize,
    /// Log files that each core keeps open.
    pub open_files: usize,
    /// The configured thresholds of free space, which apply to each drive.
    pub disk_settings: SpaceSettings,
    /// The resulting thresholds of the first drive while it is idle.
    pub idle_thresholds: DiskThresholds,
    /// Space that all logs of the broker may allocate ahead of their data.
    pub preallocation_bytes: u64,
    /// The journal of each core. The salt is not set.
    pub journal: JournalSettings,
}

impl ResourceOptions {
    /// Checks the configured values against each other.
    ///
    /// # Errors
    /// A message that names the offending setting.
    pub fn check(&self) -> Result<(), String> {
        if let Some(memory) = self.memory_bytes {
            if memory < MEMORY_BYTES_MIN {
                return Err(format!(
                    "memory_bytes_per_core = {memory} is below the minimum of {MEMORY_BYTES_MIN}"
                ));
            }
            if let Some(cache) = self.tail_cache_bytes.filter(|cache| *cache > memory) {
                return Err(format!(
                    "tail_cache_bytes_per_core = {cache} must not exceed memory_bytes_per_core = {memory}"
                ));
            }
        }
        match self.disk_full_free_bytes.zip(self.disk_low_free_bytes) {
            Some((full, low)) if full > low => Err(format!(
                "disk_full_free_bytes = {full} must not exceed disk_low_free_bytes = {low}"
            )),
            _ => Ok(()),
        }
    }

    /// Derives the values that are not configured, and logs the result. `data_dir` need not exist yet.
    ///
    /// # Errors
    /// If the size of the volume cannot be read.
    pub fn resolve(
        &self,
        limits: ProcessLimits,
        cores: usize,
        data_dir: &Path,
    ) -> io::Result<Resources> {
        let existing = nearest_existing_directory(data_dir).ok_or(io::ErrorKind::NotFound)?;
        let volume_bytes = directory::space_blocking(&existing)?.total_bytes;
        let resources = self.derive(limits, cores.max(1), volume_bytes);
        tracing::info!(
            cpus = limits.cpus,
            memory_bytes = limits.memory_bytes,
            open_files = limits.descriptors,
            volume_bytes,
            "detected process limits"
        );
        tracing::info!(
            cores,
            memory_bytes_per_core = resources.memory_bytes,
            tail_cache_bytes_per_core = resources.tail_cache_bytes,
            group_bytes_per_core = resources.group_bytes,
            producer_state_bytes_per_core = resources.producer_state_bytes,
            share_bytes_per_core = resources.share_bytes,
            connections_per_core_max = resources.connections,
            open_files_per_core_max = resources.open_files,
            disk_low_free_bytes = resources.idle_thresholds.low_free_bytes,
            disk_full_free_bytes = resources.idle_thresholds.full_free_bytes,
            preallocation_bytes = resources.preallocation_bytes,
            journal_bytes_per_core = resources.journal.bytes,
            "effective resource settings"
        );
        if resources.memory_bytes.saturating_mul(cores) > limits.memory_bytes {
            tracing::warn!(
                "cores * memory_bytes_per_core exceeds the memory limit; the kernel may kill the broker"
            );
        }
        if self.connections > Some(resources.connections)
            || self.open_files > Some(resources.open_files)
        {
            tracing::warn!(
                "lowered the configured connections or open files to fit RLIMIT_NOFILE; raise `ulimit -n`"
            );
        }
        Ok(resources)
    }

    fn derive(&self, limits: ProcessLimits, cores: usize, volume_bytes: u64) -> Resources {
        // The rest is for groups, metadata, write buffers, sockets and pages that the allocator retains.
        let memory_bytes = (limits.memory_bytes / 4 / cores).clamp(MEMORY_BYTES_MIN, 1 << 30);
        let memory_bytes = self.memory_bytes.unwrap_or(memory_bytes);
        let spare_bytes = match self.memory_bytes {
            Some(_) => 0,
            // The size of the memory is unknown.
            None if limits.memory_bytes == usize::MAX => 0,
            None => (limits.memory_bytes.saturating_sub(LARGE_MEMORY_BYTES) / 2 / cores)
                .saturating_sub(memory_bytes),
        };
        let automatic_bytes = memory_bytes / 4 + spare_bytes;
        let tail_cache_bytes = match self.tail_cache_bytes {
            Some(bytes) if self.is_cache_calibrated && spare_bytes > 0 => {
                bytes.max(automatic_bytes)
            }
            Some(bytes) => bytes,
            None => automatic_bytes,
        };
        let extra_cache_bytes = spare_bytes.min(tail_cache_bytes.saturating_sub(memory_bytes / 4));

        let descriptors = limits.descriptors.saturating_sub(OTHER_DESCRIPTORS) / cores;
        let admin_connections = (descriptors / 32).clamp(2, 32);
        // Disk operations keep evicted files open, and links to other brokers need descriptors too.
        let margin = (descriptors / 3).min(4 * IN_FLIGHT_MAX);
        // Each protocol has a reserve, and a third one is for connections that are authenticating.
        let usable = descriptors.saturating_sub(margin + 3 * admin_connections);
        let open_files = self.open_files.unwrap_or(4_096).min(usable / 2).max(1);
        let connections = self
            .connections
            .unwrap_or((memory_bytes / (32 << 10)).min(20_000));

        let disk_settings = SpaceSettings {
            low_free_bytes: self.disk_low_free_bytes,
            full_free_bytes: self.disk_full_free_bytes,
        };
        let preallocation = (volume_bytes / 20).min((cores as u64).saturating_mul(2 << 30));
        let mut journal = JournalSettings::default();
        let derived = (volume_bytes / 100 / cores as u64).min(memory_bytes as u64 / 8);
        let derived = derived.min(journal.bytes) & !((1 << 20) - 1);
        journal.bytes = self.journal_bytes.unwrap_or(derived);
        journal.partitions_min = self
            .journal_partitions_min
            .unwrap_or(journal.partitions_min);
        Resources {
            memory_bytes,
            extra_cache_bytes,
            tail_cache_bytes: tail_cache_bytes.min(memory_bytes + extra_cache_bytes),
            group_bytes: self.group_bytes.unwrap_or(memory_bytes / 4),
            producer_state_bytes: self
                .producer_state_bytes
                .unwrap_or((memory_bytes / 8).max(8 << 20)),
            share_bytes: self.share_bytes.unwrap_or(memory_bytes / 4),
            io_memory_bytes: (memory_bytes / 8).next_power_of_two().min(IO_MEMORY_BYTES),
            connections: connections.min(usable.saturating_sub(open_files)).max(1),
            admin_connections,
            open_files,
            disk_settings,
            idle_thresholds: disk_settings.thresholds(volume_bytes, 0),
            preallocation_bytes: self.preallocation_bytes.unwrap_or(preallocation),
            journal,
        }
    }
}

/// Capacity caps whose defaults do not depend on the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// Caps on topics and partitions.
    pub topics: TopicLimits,
    /// Consumer groups that one core coordinates.
    pub groups_per_core: usize,
    /// Members of one group.
    pub members_per_group: usize,
    /// The session timeout of KIP-848 consumers and share consumers.
    pub group_session_timeout_ms: u32,
    /// Committed offsets of one group.
    pub offsets_per_group: usize,
    /// Fetches that wait for data on one core.
    pub fetches_waiting_per_core: usize,
    /// Incremental fetch sessions (KIP-227) of one connection. Zero disables them.
    pub fetch_sessions_per_connection: usize,
}

impl Default for Capacity {
    fn default() -> Self {
        let group = group::Settings::default();
        Self {
            topics: TopicLimits::default(),
            groups_per_core: group.groups_max,
            members_per_group: group.members_max,
            group_session_timeout_ms: group.member_session_timeout_ms,
            offsets_per_group: group.offsets_max,
            fetches_waiting_per_core: FETCHES_WAITING_PER_CORE_MAX,
            fetch_sessions_per_connection: 4,
        }
    }
}

impl Resources {
    /// The whole memory budget of a core, in bytes.
    pub fn budget_bytes(&self) -> usize {
        self.memory_bytes + self.extra_cache_bytes
    }

    /// Returns `core` with these limits and caps applied.
    pub fn apply(&self, capacity: &Capacity, mut core: CoreSettings) -> CoreSettings {
        core.memory_bytes = self.budget_bytes();
        core.tail_cache_bytes = self.tail_cache_bytes;
        // The disk monitor sets the limit once it knows the free space.
        core.preallocation.limit_bytes = 0;
        core.journal = JournalSettings {
            salt: u128::from_be_bytes(random_id()) as u64,
            ..self.journal
        };
        core.fetches_waiting_max = capacity.fetches_waiting_per_core;
        core.group.bytes_max = self.group_bytes;
        core.share.memory_bytes = self.share_bytes;
        core.group.groups_max = capacity.groups_per_core;
        core.group.members_max = capacity.members_per_group;
        core.group.member_session_timeout_ms = capacity.group_session_timeout_ms;
        core.group.offsets_max = capacity.offsets_per_group;
        core
    }

    /// The preallocation limit of one of `drives`: at most half of its space above the low threshold.
    /// It falls by halves, so that the cores are rarely notified.
    pub fn preallocation_limit(&self, drives: usize, spare_bytes: u64) -> u64 {
        let mut limit = self.preallocation_bytes / drives.max(1) as u64;
        while limit > spare_bytes / 2 {
            limit /= 2;
        }
        limit
    }
}

/// The lowest of physical memory, the limits of the process's cgroup (v1 or v2) and its ancestors,
/// `RLIMIT_AS` and `RLIMIT_DATA`, in bytes. Limits that cannot be read are ignored.
fn memory_limit() -> u64 {
    const CGROUP: &str = "/proc/self/cgroup";
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let mut readings = Readings::default();
    let paths = cgroup_limit_paths(&read(CGROUP));
    for path in paths
        .iter()
        .map(String::as_str)
        .chain([CGROUP, "/proc/meminfo"])
    {
        readings.add_text(path, read(path));
    }
    let memory = Memory::from_readings(&readings);
    let limits = memory_rlimits()
        .into_iter()
        .chain(memory.limit_bytes)
        .chain(memory.total_bytes);
    limits.filter(|bytes| *bytes > 0).min().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: ProcessLimits = ProcessLimits {
        cpus: 16,
        memory_bytes: 128 << 30,
        descriptors: 1 << 20,
    };

    #[test]
    fn large_server_gets_the_largest_defaults() {
        assert_eq!(SERVER.default_cores(14, 0), 14);
        assert_eq!(
            SERVER.default_cores(14, 16),
            16,
            "each virtual node needs a core"
        );
        let derived = ResourceOptions::default().derive(SERVER, 16, 4 << 40);
        assert_eq!(
            (derived.memory_bytes, derived.tail_cache_bytes),
            (1 << 30, 2_816 << 20)
        );
        assert_eq!(
            (
                derived.idle_thresholds.low_free_bytes,
                derived.idle_thresholds.full_free_bytes
            ),
            ((4 << 40) / 400 + (4 << 40) / 100, (4 << 40) / 400)
        );
        assert_eq!((derived.connections, derived.open_files), (20_000, 4_096));
        assert_eq!(derived.preallocation_limit(1, 1 << 40), 32 << 30);
        assert_eq!(derived.preallocation_limit(1, 1 << 30), 512 << 20);
        assert_eq!(derived.preallocation_limit(1, 0), 0);
    }

    #[test]
    fn cache_grows_with_the_machine_unless_it_is_configured() {
        let cache_mib = |options: ResourceOptions, memory_gib: usize, cores| {
            let limits = ProcessLimits {
                memory_bytes: memory_gib << 30,
                ..SERVER
            };
            let derived = options.derive(limits, cores, 1 << 40);
            assert!(derived.budget_bytes() * cores <= limits.memory_bytes / 2);
            derived.tail_cache_bytes >> 20
        };
        let mut options = ResourceOptions::default();
        assert_eq!(cache_mib(options, 16, 2), 256);
        assert_eq!(cache_mib(options, 512, 56), 3_766);
        options.tail_cache_bytes = Some(512 << 20);
        assert_eq!(cache_mib(options, 512, 56), 512);
        options.is_cache_calibrated = true;
        assert_eq!(cache_mib(options, 512, 56), 3_766);
        options.memory_bytes = Some(1 << 30);
        assert_eq!(cache_mib(options, 512, 56), 512);
    }

    #[test]
    fn defaults_fit_a_small_container_on_a_large_server() {
        let limits = ProcessLimits {
            memory_bytes: 512 << 20,
            descriptors: 1_024,
            ..SERVER
        };
        assert_eq!(limits.default_cores(14, 0), 2);
        let options = ResourceOptions {
            connections: Some(1 << 20),
            ..ResourceOptions::default()
        };
        let derived = options.derive(limits, 2, 1 << 30);
        assert_eq!(derived.memory_bytes, 64 << 20);
        assert!(derived.idle_thresholds.low_free_bytes < 128 << 20);
        let per_core = derived.connections + 3 * derived.admin_connections + derived.open_files;
        assert!(2 * (per_core + IN_FLIGHT_MAX) + OTHER_DESCRIPTORS <= 1_024);
    }

    #[test]
    fn one_configured_disk_threshold_moves_the_other() {
        for (disk_low_free_bytes, disk_full_free_bytes) in
            [(Some(1_000), None), (None, Some(9 << 30))]
        {
            let options = ResourceOptions {
                disk_low_free_bytes,
                disk_full_free_bytes,
                ..ResourceOptions::default()
            };
            let derived = options.derive(SERVER, 1, 1 << 40);
            assert!(
                derived.idle_thresholds.full_free_bytes < derived.idle_thresholds.low_free_bytes
            );
        }
    }
}
