//! The number of cores and their CPUs.

use corelog_node::ProcessLimits;
use corelog_shard::cpus::read_topology;
use corelog_tuning::probe::Placement;
use corelog_tuning::probe::readings::parse_cpu_list;

use super::Settings;
use crate::failure::Failure;

impl Settings {
    /// The CPU of each core. Empty if the broker chooses them.
    pub fn cpu_list(&self) -> Result<Vec<usize>, Failure> {
        if self.cpus.is_empty() {
            return Ok(Vec::new());
        }
        let cpus = parse_cpu_list(&self.cpus).ok_or_else(|| {
            Failure::usage(format!(
                "cpus = {:?} is not a CPU list such as \"2-15,18-31\"",
                self.cpus
            ))
        })?;
        if self.cores != 0 && self.cores != cpus.len() {
            return Err(Failure::usage(format!(
                "cores = {} differs from the number of CPUs in cpus = {:?}: set only one of them",
                self.cores, self.cpus
            )));
        }
        Ok(cpus)
    }

    /// The configured number of cores, or the default for this machine.
    pub fn core_count(&self) -> Result<usize, Failure> {
        let configured = self.cores.max(self.cpu_list()?.len());
        Ok(cores(configured, self.virtual_nodes))
    }
}

/// The `configured` number of cores, or for 0 the default for this machine and the limits of the process.
pub fn cores(configured: usize, virtual_nodes: u16) -> usize {
    if configured > 0 {
        return configured;
    }
    let by_topology = Placement::default_cores(&read_topology());
    ProcessLimits::detect(1).default_cores(by_topology, virtual_nodes)
}
