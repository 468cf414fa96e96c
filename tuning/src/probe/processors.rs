//! CPU topology, caches, frequency scaling, quotas and steal time.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::readings::{Readings, parse_cpu_list};
use super::topology::Topology;

const CPUS: &str = "/sys/devices/system/cpu";

/// The processors of the host. `None` means unknown.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Processors {
    /// The model name.
    pub model: Option<String>,
    /// Number of online logical CPUs.
    pub online: Option<usize>,
    /// CPUs that this process may use.
    pub usable: Vec<usize>,
    /// Number of online physical cores.
    pub cores: Option<usize>,
    /// Number of sockets that the kernel reports.
    pub sockets: Option<usize>,
    /// The caches, lowest level first.
    pub caches: Vec<Cache>,
    /// CPUs of each NUMA node.
    pub numa_nodes: Vec<Vec<usize>>,
    /// The distinct frequency scaling governors of the usable CPUs.
    pub governors: Vec<String>,
    /// The frequency scaling driver.
    pub frequency_driver: Option<String>,
    /// The energy performance preference (EPP).
    pub energy_preference: Option<String>,
    /// Whether there is an instruction for CRC-32C.
    pub has_crc32c: Option<bool>,
    /// The cgroup CPU quota, in CPUs. `None` if no limit was found.
    pub quota_cpus: Option<f64>,
    /// Steal time since boot, in percent.
    pub steal_percent_since_boot: Option<f64>,
    /// Steal time during the probe, in percent.
    pub steal_percent_now: Option<f64>,
}

/// One kind of cache.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Cache {
    /// The cache level, starting at 1.
    pub level: u32,
    /// `Data`, `Instruction` or `Unified`.
    pub kind: String,
    /// Size of each instance, in bytes.
    pub bytes: u64,
    /// Number of instances.
    pub count: usize,
}

impl Processors {
    /// Parses the processor information. `stat_later` is a second, later sample of `/proc/stat`.
    pub fn from_readings(readings: &Readings, stat_later: Option<&str>) -> Self {
        let online = readings
            .text("/sys/devices/system/cpu/online")
            .and_then(parse_cpu_list);
        let topology = Topology::from_readings(readings);
        let cpu_attribute =
            |cpu: &usize, attribute: &str| readings.text(&format!("{CPUS}/cpu{cpu}/{attribute}"));
        let cpus = online.clone().unwrap_or_default();
        let distinct_values = |attribute: &str| -> BTreeSet<&str> {
            cpus.iter()
                .filter_map(|cpu| cpu_attribute(cpu, attribute))
                .collect()
        };
        let count = |count: usize| Some(count).filter(|count| *count > 0);
        let first = |attribute: &str| {
            distinct_values(attribute)
                .first()
                .map(|text| (*text).to_owned())
        };
        let stat = readings.text("/proc/stat").and_then(CpuTimes::parse);
        let later = stat_later.and_then(CpuTimes::parse);
        Self {
            model: readings
                .field("/proc/cpuinfo", "model name")
                .map(str::to_owned),
            online: online.as_ref().map(Vec::len),
            usable: topology.usable().to_vec(),
            cores: count(topology.physical_core_count()),
            sockets: count(distinct_values("topology/physical_package_id").len()),
            caches: caches(readings, &cpus),
            numa_nodes: topology.nodes().values().cloned().collect(),
            governors: topology
                .usable()
                .iter()
                .filter_map(|cpu| cpu_attribute(cpu, "cpufreq/scaling_governor"))
                .collect::<BTreeSet<_>>()
                .into_iter()
                .map(str::to_owned)
                .collect(),
            frequency_driver: first("cpufreq/scaling_driver"),
            energy_preference: first("cpufreq/energy_performance_preference"),
            has_crc32c: has_crc32c(readings),
            quota_cpus: quota_cpus(readings),
            steal_percent_since_boot: stat
                .as_ref()
                .and_then(|stat| stat.steal_percent(&CpuTimes::default())),
            steal_percent_now: later
                .zip(stat)
                .and_then(|(later, stat)| later.steal_percent(&stat)),
        }
    }
}

fn caches(readings: &Readings, online: &[usize]) -> Vec<Cache> {
    // A cache is listed under every CPU that shares it.
    let mut instances: BTreeMap<(u32, &str, u64), BTreeSet<&str>> = BTreeMap::new();
    for cpu in online {
        let directory = format!("{CPUS}/cpu{cpu}/cache");
        for index in readings.names(&directory) {
            let text = |attribute: &str| readings.text(&format!("{directory}/{index}/{attribute}"));
            let level = text("level").and_then(|level| level.parse().ok());
            let bytes = text("size").and_then(parse_size);
            let (Some(level), Some(bytes), Some(kind)) = (level, bytes, text("type")) else {
                continue;
            };
            let shared_cpus = text("shared_cpu_list").unwrap_or_default();
            instances
                .entry((level, kind, bytes))
                .or_default()
                .insert(shared_cpus);
        }
    }
    let caches = instances
        .into_iter()
        .map(|((level, kind, bytes), shared_cpus)| Cache {
            level,
            kind: kind.to_owned(),
            bytes,
            count: shared_cpus.len(),
        });
    caches.collect()
}

/// Parses a size such as `512K` into bytes.
fn parse_size(size: &str) -> Option<u64> {
    let digits = size.trim_end_matches(['K', 'M']);
    let number: u64 = digits.parse().ok()?;
    Some(match size.as_bytes().last()? {
        b'K' => number << 10,
        b'M' => number << 20,
        _ => number,
    })
}

fn has_crc32c(readings: &Readings) -> Option<bool> {
    let x86_flags = readings.field("/proc/cpuinfo", "flags");
    let arm_features = readings.field("/proc/cpuinfo", "Features");
    let has = |flags: &str, flag: &str| flags.split_whitespace().any(|name| name == flag);
    x86_flags
        .map(|flags| has(flags, "sse4_2"))
        .or_else(|| arm_features.map(|flags| has(flags, "crc32")))
}

/// Returns the lowest CPU quota of the process's cgroup and its ancestors.
pub(super) fn quota_cpus(readings: &Readings) -> Option<f64> {
    let groups = super::readings::cgroup_limit_paths(readings.text("/proc/self/cgroup")?);
    let quotas = groups.iter().filter_map(|path| {
        let (quota, period): (f64, f64) = if path.ends_with("cpu.max") {
            let (quota, period) = readings.text(path)?.split_once(' ')?;
            (quota.parse().ok()?, period.parse().ok()?)
        } else {
            let directory = path.strip_suffix("cpu.cfs_quota_us")?;
            let period = readings.number(&format!("{directory}cpu.cfs_period_us"))?;
            (readings.number(path)?, period)
        };
        // A quota of -1 means unlimited.
        (quota > 0.0 && period > 0.0).then(|| quota / period)
    });
    quotas.min_by(f64::total_cmp)
}

/// CPU time summed over all CPUs, in ticks.
#[derive(Clone, Copy, Debug, Default)]
struct CpuTimes {
    total: u64,
    stolen: u64,
}

impl CpuTimes {
    fn parse(stat: &str) -> Option<Self> {
        /// User, nice, system, idle, iowait, irq, softirq and steal. Guest time is included in the
        /// first two.
        const FIELDS: usize = 8;
        let line = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
        let times = line.split_whitespace().take(FIELDS).map(str::parse::<u64>);
        let times: Vec<u64> = times.collect::<Result<_, _>>().ok()?;
        Some(Self {
            total: times
                .iter()
                .fold(0, |total, time| total.saturating_add(*time)),
            stolen: *times.get(FIELDS - 1)?,
        })
    }

    fn steal_percent(&self, before: &Self) -> Option<f64> {
        let total = self.total.checked_sub(before.total)?;
        let stolen = self.stolen.checked_sub(before.stolen)?;
        let percent = 100.0 * stolen as f64 / total as f64;
        (total > 0).then(|| (percent * 10.0).round() / 10.0)
    }
}
