//! Divides the CPUs among a broker's cores, its other threads and network interrupts.
//!
//! Invariants:
//! 1. Either every core has a usable CPU of its own, or no core is pinned.
//! 2. No CPU of a core is among the support CPUs or the interrupt CPUs.
//! 3. A broker chooses CPUs for its cores only if it has reason to take them for its own.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::readings::format_cpu_list;
use super::topology::Topology;

/// Up to this many CPUs, a reserved one would cost more than the interruptions that it prevents.
const SMALL_MACHINE_CPUS_MAX: usize = 8;

/// One in this many physical cores is reserved.
const RESERVED_DIVISOR: usize = 8;

/// From this many physical cores, a broker uses only one hardware thread of each by default.
const LARGE_MACHINE_CORES_MIN: usize = 16;

/// With more cores for each support CPU, confining the I/O workers could make them the bottleneck.
const CORES_PER_SUPPORT_CPU_MAX: usize = 16;

/// A broker's position among the brokers on one machine, which all have the same core count and
/// affinity mask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineShare {
    /// The zero-based index of this broker.
    pub index: usize,
    /// The number of brokers on the machine.
    pub brokers: usize,
}

impl MachineShare {
    /// The only broker on its machine.
    pub const WHOLE: Self = Self {
        index: 0,
        brokers: 1,
    };

    /// This broker's part of the usable CPUs. Empty if there are more brokers than CPUs.
    fn cpus(self, topology: &Topology) -> Vec<usize> {
        let all = topology.physical_cores(topology.usable()).concat();
        let count = all.len() / self.brokers.max(1);
        let own = all.into_iter().skip(self.index * count);
        own.take(count).collect()
    }
}

/// The use of each CPU. An empty list leaves those threads or interrupts to the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Placement {
    /// The CPU of each core.
    pub core_cpus: Vec<usize>,
    /// The CPUs of all other threads.
    pub support_cpus: Vec<usize>,
    /// The support CPUs that should handle network interrupts.
    pub interrupt_cpus: Vec<usize>,
}

impl Placement {
    /// The number of cores that suits the usable CPUs, or 0 if these are unknown.
    pub fn default_cores(topology: &Topology) -> usize {
        suitable_cores(topology, topology.usable())
    }

    /// The placement of a broker without a list of CPUs. A CPU quota, or fewer cores than the CPUs suit, leaves room for other
    /// brokers on the host. They would all choose the same CPUs, so nothing is pinned then.
    pub fn automatic(
        topology: &Topology,
        cores: usize,
        share: MachineShare,
        disk_cpu: Option<usize>,
    ) -> Self {
        if topology.is_rationed() || cores < suitable_cores(topology, &share.cpus(topology)) {
            return Self::default();
        }
        Self::dedicated(topology, cores, share, disk_cpu)
    }

    /// Chooses CPUs for `cores` on a machine without other work: one of each physical core, then their siblings, then the reserved ones.
    /// Brokers that share a machine get disjoint CPUs. If there are too few, nothing is pinned.
    ///
    /// A small machine starts with `disk_cpu`, which handles the interrupts of a single-queue disk,
    /// because waking another CPU adds about 30 µs on a virtual machine.
    pub fn dedicated(
        topology: &Topology,
        cores: usize,
        share: MachineShare,
        disk_cpu: Option<usize>,
    ) -> Self {
        let own = share.cpus(topology);
        let own = own.as_slice();
        if cores > own.len() {
            return Self::default();
        }
        let (reserved, mut others) = reserve(topology, own);
        if reserved.is_empty() {
            for siblings in &mut others {
                siblings.sort_by_key(|cpu| Some(*cpu) != disk_cpu);
            }
            others.sort_by_key(|siblings| Some(siblings[0]) != disk_cpu);
        }
        let mut core_cpus = interleave(others);
        core_cpus.extend(reserved.iter().flatten().rev());
        core_cpus.truncate(cores);
        assert_eq!(core_cpus.len(), cores, "invariant 1");
        let candidates = if reserved.is_empty() { &[] } else { own };
        Self::with_support(topology, core_cpus, candidates)
    }

    /// Runs one core on each of `cpus`, and the other threads on the remaining usable CPUs.
    ///
    /// # Errors
    /// If a CPU is listed twice or is not usable.
    pub fn explicit(topology: &Topology, cpus: &[usize]) -> Result<Self, String> {
        let mut seen = BTreeSet::new();
        for cpu in cpus {
            if !seen.insert(cpu) {
                return Err(format!("`cpus` lists CPU {cpu} twice"));
            }
            if !topology.usable().contains(cpu) {
                return Err(format!(
                    "`cpus` lists CPU {cpu}, but this process may use only {}: change the list, or the \
                     process's cpuset or affinity",
                    format_cpu_list(topology.usable())
                ));
            }
        }
        Ok(Self::with_support(
            topology,
            cpus.to_vec(),
            topology.usable(),
        ))
    }

    fn with_support(topology: &Topology, core_cpus: Vec<usize>, candidates: &[usize]) -> Self {
        let is_free = |cpu: &usize| !core_cpus.contains(cpu);
        let mut support_cpus: Vec<usize> = candidates.iter().copied().filter(is_free).collect();
        if !can_support(&support_cpus, &core_cpus) {
            return Self {
                core_cpus,
                ..Self::default()
            };
        }
        support_cpus.sort_unstable();
        // Packet processing on the sibling of a core would slow that core down.
        let mut unused = topology.physical_cores(candidates);
        unused.retain(|siblings| siblings.iter().all(is_free));
        let mut interrupt_cpus = interleave(unused);
        if !can_support(&interrupt_cpus, &core_cpus) {
            interrupt_cpus.clone_from(&support_cpus);
        }
        assert!(interrupt_cpus.iter().all(is_free), "invariant 2");
        Self {
            core_cpus,
            support_cpus,
            interrupt_cpus,
        }
    }

    /// The CPUs for the I/O workers of the cores on `node`: its own support CPUs, if it has enough.
    pub fn worker_cpus(&self, topology: &Topology, node: Option<usize>) -> Vec<usize> {
        let local = topology.on_node(&self.support_cpus, node);
        if can_support(&local, &topology.on_node(&self.core_cpus, node)) {
            local
        } else {
            self.support_cpus.clone()
        }
    }
}

/// The number of cores that makes full use of `cpus`.
fn suitable_cores(topology: &Topology, cpus: &[usize]) -> usize {
    let (reserved, others) = reserve(topology, cpus);
    if reserved.len() + others.len() >= LARGE_MACHINE_CORES_MIN {
        others.len()
    } else {
        others.iter().map(Vec::len).sum()
    }
}

fn can_support(support_cpus: &[usize], core_cpus: &[usize]) -> bool {
    support_cpus.len() * CORES_PER_SUPPORT_CPU_MAX >= core_cpus.len()
}

/// Returns the reserved physical cores of `cpus` and the others. Both alternate between the nodes.
fn reserve(topology: &Topology, cpus: &[usize]) -> (Vec<Vec<usize>>, Vec<Vec<usize>>) {
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    for siblings in topology.physical_cores(cpus) {
        by_node
            .entry(topology.node_of(siblings[0]))
            .or_default()
            .push(siblings);
    }
    let mut physical = interleave(by_node.into_values());
    let reserved = if cpus.len() > SMALL_MACHINE_CPUS_MAX && physical.len() > 1 {
        (physical.len() / RESERVED_DIVISOR).max(1)
    } else {
        0
    };
    let others = physical.split_off(reserved);
    (physical, others)
}

/// The first item of each group, then the second of each, and so on.
fn interleave<T>(groups: impl IntoIterator<Item = Vec<T>>) -> Vec<T> {
    let ranked = groups
        .into_iter()
        .flat_map(|group| group.into_iter().enumerate());
    let mut ranked: Vec<(usize, T)> = ranked.collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, item)| item).collect()
}
