//! A snapshot of files under `/proc` and `/sys`, which allows the analysis to run on data from any
//! host.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

/// The paths that describe the CPUs. `*` matches one path component. The snapshot stores the target of a
/// symbolic link and the contents of a file.
pub const TOPOLOGY_PATTERNS: &[&str] = &[
    "/proc/self/cgroup",
    "/proc/self/status",
    "/sys/devices/system/cpu/*/topology/thread_siblings_list",
    "/sys/devices/system/cpu/online",
    "/sys/devices/system/node/*/cpulist",
];

/// The paths that lead from a directory to its disks, their interrupts and their NUMA nodes.
pub const DEVICE_PATTERNS: &[&str] = &[
    "/proc/interrupts",
    "/proc/self/mountinfo",
    "/sys/bus/pci/devices/*/irq",
    "/sys/bus/pci/devices/*/msi_irqs/*",
    "/sys/bus/pci/devices/*/numa_node",
    "/sys/class/block/*",
    "/sys/class/block/*/dev",
    "/sys/class/block/*/device/*/numa_node",
    "/sys/class/block/*/dm/name",
    "/sys/class/block/*/md/level",
    "/sys/class/block/*/partition",
    "/sys/class/block/*/slaves/*",
];

/// The other paths that a probe reads.
pub const PROBE_PATTERNS: &[&str] = &[
    "/etc/default/irqbalance",
    "/etc/sysconfig/irqbalance",
    "/etc/systemd/system/irqbalance.service.d/*",
    "/etc/systemd/system/multi-user.target.wants/irqbalance.service",
    "/proc/cpuinfo",
    "/proc/irq/*/smp_affinity_list",
    "/proc/meminfo",
    "/proc/stat",
    "/proc/sys/kernel/io_uring_disabled",
    "/proc/sys/kernel/numa_balancing",
    "/proc/sys/kernel/osrelease",
    "/proc/sys/net/core/somaxconn",
    "/proc/sys/vm/swappiness",
    "/sys/class/block/*/device/model",
    "/sys/class/block/*/dm/uuid",
    "/sys/class/block/*/loop/backing_file",
    "/sys/class/block/*/md/degraded",
    "/sys/class/block/*/mq/*/cpu_list",
    "/sys/class/block/*/queue/fua",
    "/sys/class/block/*/queue/logical_block_size",
    "/sys/class/block/*/queue/nr_requests",
    "/sys/class/block/*/queue/physical_block_size",
    "/sys/class/block/*/queue/rotational",
    "/sys/class/block/*/queue/scheduler",
    "/sys/class/block/*/queue/write_cache",
    "/sys/class/dmi/id/product_name",
    "/sys/class/dmi/id/sys_vendor",
    "/sys/class/net/*",
    "/sys/class/net/*/bonding/slaves",
    "/sys/class/net/*/device",
    "/sys/class/net/*/device/driver",
    "/sys/class/net/*/duplex",
    "/sys/class/net/*/mtu",
    "/sys/class/net/*/operstate",
    "/sys/class/net/*/queues/*/rps_cpus",
    "/sys/class/net/*/queues/*/tx_timeout",
    "/sys/class/net/*/speed",
    "/sys/devices/system/clocksource/clocksource0/available_clocksource",
    "/sys/devices/system/clocksource/clocksource0/current_clocksource",
    "/sys/devices/system/cpu/*/cache/*/level",
    "/sys/devices/system/cpu/*/cache/*/shared_cpu_list",
    "/sys/devices/system/cpu/*/cache/*/size",
    "/sys/devices/system/cpu/*/cache/*/type",
    "/sys/devices/system/cpu/*/cpufreq/energy_performance_preference",
    "/sys/devices/system/cpu/*/cpufreq/scaling_driver",
    "/sys/devices/system/cpu/*/cpufreq/scaling_governor",
    "/sys/devices/system/cpu/*/topology/physical_package_id",
    "/sys/hypervisor/type",
    "/sys/kernel/mm/transparent_hugepage/enabled",
];

/// Maximum bytes stored per file. `/proc/interrupts` has several megabytes on a host with a
/// thousand CPUs.
pub const TEXT_BYTES_MAX: u64 = 16 << 20;

/// Returns the paths of the cgroup limit files, innermost first, given the contents of
/// `/proc/self/cgroup`.
pub fn cgroup_limit_paths(cgroup: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for line in cgroup.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else {
            continue;
        };
        let (root, files): (&str, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["cpu.max", "memory.max"]),
            _ if controllers.split(',').any(|controller| controller == "cpu") => (
                "/sys/fs/cgroup/cpu",
                &["cpu.cfs_quota_us", "cpu.cfs_period_us"],
            ),
            "memory" => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
            _ => continue,
        };
        // In a container, the mount root is the process's own cgroup, but the reported path may be
        // relative to the host's root.
        let mut group = group.trim_end_matches('/');
        loop {
            paths.extend(files.iter().map(|file| format!("{root}{group}/{file}")));
            match group.rsplit_once('/') {
                Some((parent, _)) => group = parent,
                None => break,
            }
        }
    }
    paths
}

/// File contents and symbolic link targets, by path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readings {
    texts: BTreeMap<String, String>,
    links: BTreeMap<String, String>,
    read_only: BTreeSet<String>,
}

impl Readings {
    /// Stores the contents of a file.
    pub fn add_text(&mut self, path: impl Into<String>, text: impl Into<String>) {
        self.texts.insert(path.into(), text.into());
    }

    /// Stores the target of a symbolic link, which must be a canonical path.
    pub fn add_link(&mut self, path: impl Into<String>, target: impl Into<String>) {
        self.links.insert(path.into(), target.into());
    }

    /// Records that a file has no write permission.
    pub fn mark_read_only(&mut self, path: &str) {
        self.read_only.insert(path.to_owned());
    }

    /// Whether a file has no write permission.
    pub fn is_read_only(&self, path: &str) -> bool {
        self.read_only.contains(path)
    }

    /// Returns the trimmed contents of a file, or `None` if it was unreadable or empty.
    pub fn text(&self, path: &str) -> Option<&str> {
        let text = self.texts.get(path)?.trim();
        (!text.is_empty()).then_some(text)
    }

    /// Parses the contents of a file as a number.
    pub fn number<N: FromStr>(&self, path: &str) -> Option<N> {
        self.text(path)?.parse().ok()
    }

    /// Returns the target of a symbolic link.
    pub fn link(&self, path: &str) -> Option<&str> {
        self.links.get(path).map(String::as_str)
    }

    /// Returns the entries of a directory that are present in the snapshot.
    pub fn names(&self, directory: &str) -> BTreeSet<&str> {
        let prefix = format!("{directory}/");
        let texts = child_names(&self.texts, &prefix);
        texts.chain(child_names(&self.links, &prefix)).collect()
    }

    /// Returns the value of a `name: value` line, as in `/proc/meminfo`.
    pub fn field(&self, path: &str, name: &str) -> Option<&str> {
        let lines = self.text(path)?.lines();
        let mut fields = lines.filter_map(|line| line.split_once(':'));
        let (_, value) = fields.find(|(key, _)| key.trim() == name)?;
        Some(value.trim()).filter(|value| !value.is_empty())
    }
}

fn child_names<'a>(
    map: &'a BTreeMap<String, String>,
    prefix: &str,
) -> impl Iterator<Item = &'a str> {
    map.range(prefix.to_owned()..)
        .map_while(move |(path, _)| path.strip_prefix(prefix))
        .filter_map(|rest| rest.split('/').next())
}

/// Parses a kernel CPU list such as `0-3,8`. Returns `None` if it is empty or malformed.
pub fn parse_cpu_list(text: &str) -> Option<Vec<usize>> {
    /// Exceeds the CPU count that any kernel supports.
    const CPUS_MAX: usize = 1 << 16;
    let mut numbers = Vec::new();
    for range in text.trim().split(',').filter(|range| !range.is_empty()) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first: usize = first.parse().ok()?;
        let last: usize = last.parse().ok()?;
        if last < first || last >= CPUS_MAX || numbers.len() >= CPUS_MAX {
            return None;
        }
        numbers.extend(first..=last);
    }
    (!numbers.is_empty()).then_some(numbers)
}

/// Formats CPUs as the kernel does, such as `0-3,8`.
pub fn format_cpu_list(cpus: &[usize]) -> String {
    let mut cpus = cpus.to_vec();
    cpus.sort_unstable();
    let ranges = cpus
        .chunk_by(|cpu, next| cpu + 1 == *next)
        .map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            _ => range[0].to_string(),
        });
    ranges.collect::<Vec<_>>().join(",")
}
