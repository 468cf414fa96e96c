//! Places a broker's threads on the CPUs of this machine. [`Placement`] makes the choice, as it does for `tune probe`.
//!
//! A core's memory is on its NUMA node because Linux allocates a page where it is first touched: the thread is pinned
//! before it allocates, and shares no allocator arena. That needs neither `mbind` nor `set_mempolicy`, which the
//! seccomp filters of containers deny.

use std::io;
use std::path::Path;
use std::sync::Arc;

use corelog_engine::drive::DriveIndex;
use corelog_runtime::{CoreOptions, confine_threads};
use corelog_shard::cpus::{read_topology, storage_of};
use corelog_tuning::probe::readings::{DEVICE_PATTERNS, format_cpu_list};
use corelog_tuning::probe::{MachineShare, Placement, Topology};
use corelog_tuning::sysfs;

use crate::data_directory::Drive;

/// The CPUs of one broker.
#[derive(Debug)]
pub(crate) struct Cpus {
    topology: Topology,
    placement: Placement,
    cores: usize,
    /// `None` if the operator has listed the CPUs.
    share: Option<MachineShare>,
    drive_nodes: Vec<(DriveIndex, usize)>,
}

impl Cpus {
    /// Places the cores on the `listed` CPUs, or by the topology if the list is empty.
    pub fn choose(cores: usize, listed: &[usize], share: MachineShare) -> Result<Self, String> {
        let topology = read_topology();
        let placement = if listed.is_empty() {
            Placement::automatic(&topology, cores, share, None)
        } else {
            Placement::explicit(&topology, listed)?
        };
        Ok(Self {
            topology,
            placement,
            cores,
            share: listed.is_empty().then_some(share),
            drive_nodes: Vec::new(),
        })
    }

    /// Finds the nodes and interrupts of the working `drives`.
    ///
    /// # Errors
    /// If a drive breaks meanwhile.
    pub fn locate_drives(&mut self, drives: &[Drive]) -> io::Result<()> {
        if self.placement.core_cpus.is_empty() {
            return Ok(());
        }
        let readings = Arc::new(sysfs::read(Path::new("/"), DEVICE_PATTERNS));
        let mut disk_cpu = None;
        let indexed = DriveIndex::all(drives.len()).zip(drives);
        for (index, drive) in indexed.filter(|(_, drive)| !drive.is_failed) {
            let readings = Arc::clone(&readings);
            let storage =
                drive.run(move |path| Ok(storage_of(&readings, path).unwrap_or_default()))?;
            self.drive_nodes
                .extend(storage.numa_node().map(|node| (index, node)));
            disk_cpu = disk_cpu.or(storage.interrupt_cpu());
        }
        if let Some(share) = self.share {
            self.placement = Placement::automatic(&self.topology, self.cores, share, disk_cpu);
        }
        Ok(())
    }

    /// Moves all threads of the process to the support CPUs, which later threads inherit. Call it before the cores
    /// start. Returns a warning for the operator.
    pub fn reserve_for_cores(&self) -> Option<String> {
        let cores = self.cores;
        let usable = self.topology.usable();
        if cores > usable.len() {
            return Some(format!(
                "{cores} cores are configured, but this process may use only {} CPUs ({}): \
                 pinning and busy polling are disabled, and latency will be higher",
                usable.len(),
                format_cpu_list(usable)
            ));
        }
        if self.placement.core_cpus.is_empty() {
            tracing::info!(
                "the cores are not pinned, because this broker may share its CPUs; if it has some to itself, list them in `cpus`"
            );
            return None;
        }
        tracing::info!(
            core_cpus = format_cpu_list(&self.placement.core_cpus),
            support_cpus = format_cpu_list(&self.placement.support_cpus),
            numa_nodes = self.topology.nodes().len(),
            "CPU placement"
        );
        if self.placement.support_cpus.is_empty() {
            return None;
        }
        let error = confine_threads(&self.placement.support_cpus).err()?;
        Some(format!(
            "support threads may delay the cores: failed to set their CPU affinity: {error}"
        ))
    }

    /// Adds the placement of `core` to `options`, and removes what that placement does not call for.
    pub fn place(&self, core: usize, mut options: CoreOptions) -> CoreOptions {
        options.cpu = self.placement.core_cpus.get(core).copied();
        options.worker_cpus = self
            .placement
            .worker_cpus(&self.topology, self.node_of(core));
        let brokers = self.share.map_or(1, |share| share.brokers);
        if self.cores * brokers > self.topology.usable().len() {
            options.busy_poll_us = 0;
        }
        if options.worker_cpus.is_empty() && self.topology.nodes().len() <= 1 {
            options.create_arena = None;
        }
        options
    }

    /// The drives on the NUMA node of `core`. Empty on a machine with one node.
    pub fn near_drives(&self, core: usize) -> Vec<DriveIndex> {
        if self.topology.nodes().len() <= 1 {
            return Vec::new();
        }
        let own = self.node_of(core);
        let near = self
            .drive_nodes
            .iter()
            .filter(|(_, node)| Some(*node) == own);
        near.map(|(drive, _)| *drive).collect()
    }

    fn node_of(&self, core: usize) -> Option<usize> {
        self.topology.node_of(*self.placement.core_cpus.get(core)?)
    }
}

#[cfg(test)]
mod tests {
    use corelog_tuning::probe::Readings;

    use super::*;

    fn on_two_nodes(cores: usize) -> Cpus {
        let mut readings = Readings::default();
        readings.add_text("/proc/self/status", "Cpus_allowed_list: 0-15");
        readings.add_text("/sys/devices/system/node/node0/cpulist", "0-7");
        readings.add_text("/sys/devices/system/node/node1/cpulist", "8-15");
        let topology = Topology::from_readings(&readings);
        Cpus {
            placement: Placement::automatic(&topology, cores, MachineShare::WHOLE, None),
            topology,
            cores,
            share: None,
            drive_nodes: vec![(DriveIndex(0), 1), (DriveIndex(1), 0), (DriveIndex(2), 1)],
        }
    }

    fn polling() -> CoreOptions {
        CoreOptions {
            busy_poll_us: 50,
            ..CoreOptions::default()
        }
    }

    #[test]
    fn core_uses_the_drives_and_workers_of_its_node() {
        let cpus = on_two_nodes(14);
        let options = cpus.place(1, polling());
        assert_eq!((options.cpu, options.busy_poll_us), (Some(9), 50));
        assert_eq!(options.worker_cpus, [8]);
        assert_eq!(cpus.near_drives(1), [DriveIndex(0), DriveIndex(2)]);
    }

    #[test]
    fn broker_on_part_of_a_machine_is_not_pinned_but_may_spin() {
        let options = on_two_nodes(4).place(0, polling());
        assert_eq!((options.cpu, options.busy_poll_us), (None, 50));
    }

    #[test]
    fn more_cores_than_cpus_disables_spinning_and_warns() {
        let cpus = on_two_nodes(17);
        let options = cpus.place(0, polling());
        assert_eq!((options.cpu, options.busy_poll_us), (None, 0));
        assert!(cpus.near_drives(0).is_empty());
        assert!(cpus.reserve_for_cores().unwrap().contains("16 CPUs"));
    }
}
