//! The number of cores and their CPUs.

use crate::cpus::read_topology;
use corelog_tuning::probe::Placement;
use corelog_tuning::probe::readings::parse_cpu_list;

use super::{Settings, SettingsError};
use crate::resources::ProcessLimits;

impl Settings {
    /// The CPU of each core. Empty if the broker chooses them.
    pub fn cpu_list(&self) -> Result<Vec<usize>, SettingsError> {
        if self.cpus.is_empty() {
            return Ok(Vec::new());
        }
        let cpus = parse_cpu_list(&self.cpus).ok_or_else(|| {
            SettingsError::invalid(format!(
                "cpus = {:?} is not a CPU list such as \"2-15,18-31\"",
                self.cpus
            ))
        })?;
        if self.cores != 0 && self.cores != cpus.len() {
            return Err(SettingsError::invalid(format!(
                "cores = {} differs from the number of CPUs in cpus = {:?}: set only one of them",
                self.cores, self.cpus
            )));
        }
        Ok(cpus)
    }

    /// The configured number of cores, or the default for this machine and the limits of the process.
    pub fn core_count(&self) -> Result<usize, SettingsError> {
        let configured = self.cores.max(self.cpu_list()?.len());
        if configured > 0 {
            return Ok(configured);
        }
        let by_topology = Placement::default_cores(&read_topology());
        Ok(ProcessLimits::detect(1).default_cores(by_topology, self.virtual_nodes))
    }
}
