//! The physical cores and NUMA nodes of a host (Linux, `Documentation/admin-guide/cputopology.rst`).

use std::collections::{BTreeMap, BTreeSet};

use super::processors::quota_cpus;
use super::readings::{Readings, parse_cpu_list};

const NODES: &str = "/sys/devices/system/node";
const PCI: &str = "/sys/bus/pci/devices";

/// The CPUs of a host. Without sysfs, each counts as a physical core on an unknown node.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    usable: Vec<usize>,
    quota_cpus: Option<f64>,
    /// The lowest CPU of each CPU's physical core.
    first_siblings: BTreeMap<usize, usize>,
    nodes: BTreeMap<usize, Vec<usize>>,
}

impl Topology {
    /// Parses the files of [`super::readings::TOPOLOGY_PATTERNS`], and the limits of the cgroup.
    pub fn from_readings(readings: &Readings) -> Self {
        let list = |path: &str| readings.text(path).and_then(parse_cpu_list);
        let online = list("/sys/devices/system/cpu/online").unwrap_or_default();
        let allowed = readings.field("/proc/self/status", "Cpus_allowed_list");
        let mut usable = allowed.and_then(parse_cpu_list).unwrap_or_default();
        // The mask may include CPUs that are offline or not plugged in. In a container with lxcfs, the
        // list of online CPUs is renumbered, but a CPU that is online always has a topology.
        let siblings = |cpu: usize| {
            list(&format!(
                "/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"
            ))
        };
        usable.retain(|cpu| online.is_empty() || online.contains(cpu) || siblings(*cpu).is_some());
        let first_siblings = online
            .iter()
            .chain(&usable)
            .filter_map(|cpu| Some((*cpu, *siblings(*cpu)?.first()?)))
            .collect();
        let nodes = readings.names(NODES).into_iter().filter_map(|name| {
            let number = name.strip_prefix("node")?.parse().ok()?;
            Some((number, list(&format!("{NODES}/{name}/cpulist"))?))
        });
        Self {
            usable,
            quota_cpus: quota_cpus(readings),
            first_siblings,
            nodes: nodes.collect(),
        }
    }

    /// The online CPUs in the process's affinity mask, which its cgroup's cpuset and `taskset` narrow.
    pub fn usable(&self) -> &[usize] {
        &self.usable
    }

    /// Whether the cgroup's quota allows less than the full time of the usable CPUs.
    pub(super) fn is_rationed(&self) -> bool {
        (self.quota_cpus).is_some_and(|quota| quota < self.usable.len() as f64)
    }

    /// The CPUs of each NUMA node that has any, by node number.
    pub fn nodes(&self) -> &BTreeMap<usize, Vec<usize>> {
        &self.nodes
    }

    /// The NUMA node of `cpu`.
    pub fn node_of(&self, cpu: usize) -> Option<usize> {
        let (node, _) = self.nodes.iter().find(|(_, cpus)| cpus.contains(&cpu))?;
        Some(*node)
    }

    /// Those of `cpus` that belong to `node`.
    pub(super) fn on_node(&self, cpus: &[usize], node: Option<usize>) -> Vec<usize> {
        let cpus = cpus.iter().copied();
        cpus.filter(|cpu| self.node_of(*cpu) == node).collect()
    }

    /// The number of physical cores that the kernel describes, including those that are not usable.
    pub(super) fn physical_core_count(&self) -> usize {
        BTreeSet::from_iter(self.first_siblings.values()).len()
    }

    /// Groups `cpus` by physical core, in the order of their nodes. No group is empty.
    pub(super) fn physical_cores(&self, cpus: &[usize]) -> Vec<Vec<usize>> {
        let mut groups = BTreeMap::<_, Vec<usize>>::new();
        for cpu in cpus {
            let first = self.first_siblings.get(cpu).unwrap_or(cpu);
            groups
                .entry((self.node_of(*cpu), *first))
                .or_default()
                .push(*cpu);
        }
        groups.into_values().collect()
    }
}

/// The NUMA node of a device, given its entry under `/sys/class`. The kernel's -1 becomes `None`.
pub(super) fn device_node(readings: &Readings, entry: &str) -> Option<usize> {
    let mut parents = readings.link(entry)?.rsplit('/');
    let on_bus = parents.find_map(|address| readings.number(&format!("{PCI}/{address}/numa_node")));
    // With native multipath, an NVMe namespace belongs to a virtual subsystem that links to its controllers.
    on_bus.or_else(|| {
        let names = readings.names(&format!("{entry}/device"));
        let mut controllers = names.iter().filter(|name| name.starts_with("nvme"));
        controllers.find_map(|name| readings.number(&format!("{entry}/device/{name}/numa_node")))
    })
}
