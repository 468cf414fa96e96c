//! The limits of a broker's process, and the memory, disk and connection limits that it runs with.

use corelog_engine::core_state::CoreSettings;
use corelog_engine::disk_space::{DiskThresholds, SpaceSettings};
use corelog_engine::log::JournalSettings;
use corelog_runtime::process_limits::{memory_rlimits, raise_descriptor_limit};
use corelog_tuning::probe::readings::cgroup_limit_paths;
use corelog_tuning::probe::{Memory, Readings};

use crate::randomness::random_id;

/// Registered I/O memory of each core, in bytes, unless the memory budget is small.
pub const IO_MEMORY_BYTES: usize = 32 << 20;

/// Descriptors set aside for rings, listeners, the control plane and directory syncs.
pub const OTHER_DESCRIPTORS: usize = 256;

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

impl Resources {
    /// The whole memory budget of a core, in bytes.
    pub fn budget_bytes(&self) -> usize {
        self.memory_bytes + self.extra_cache_bytes
    }

    /// Returns `core` with these limits applied.
    pub fn apply(&self, mut core: CoreSettings) -> CoreSettings {
        core.memory_bytes = self.budget_bytes();
        core.tail_cache_bytes = self.tail_cache_bytes;
        // The disk monitor sets the limit once it knows the free space.
        core.preallocation.limit_bytes = 0;
        core.journal = JournalSettings {
            salt: u128::from_be_bytes(random_id()) as u64,
            ..self.journal
        };
        core.producer_state_bytes = self.producer_state_bytes;
        core.group.bytes_max = self.group_bytes;
        core.share.memory_bytes = self.share_bytes;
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
