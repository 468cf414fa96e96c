//! Reads the configuration of a running broker again, to find out whether its next start would succeed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use corelog_node::{BrokerOptions, Settings, SettingsLoader, StartSettings, is_read_once};
use corelog_shard::cpus::read_topology;
use corelog_tuning::probe::{Placement, Topology};

use super::{SettingFlags, to_failure};
use crate::failure::Failure;

/// Returns a loader for the sources of `settings`, or `None` if one of them is a pipe.
pub fn loader(
    settings: &Settings,
    flags: SettingFlags,
    config: Option<PathBuf>,
) -> Option<SettingsLoader> {
    let files = [&settings.cluster_secret_file, &settings.calibration_file];
    if config.iter().chain(files).any(|path| is_read_once(path)) {
        return None;
    }
    // Once the broker runs, only its support CPUs appear as usable.
    let topology = read_topology();
    Some(SettingsLoader(Arc::new(move || {
        // The other lines of a syntax error quote the file.
        let first_line = |failure: Failure| failure.message.lines().take(1).collect();
        load(&flags, config.as_deref(), &topology).map_err(first_line)
    })))
}

fn load(
    flags: &SettingFlags,
    config: Option<&Path>,
    topology: &Topology,
) -> Result<StartSettings, Failure> {
    let mut settings = super::load(Settings::default(), flags, config)?;
    let cpus = settings.cpu_list().map_err(to_failure)?;
    if !cpus.is_empty() {
        Placement::explicit(topology, &cpus).map_err(Failure::usage)?;
    } else if settings.cores == 0 {
        // The default depends on the limits of the next process, so it is assumed to suffice.
        settings.cores = usize::from(settings.virtual_nodes.max(1));
    }
    // Otherwise the seed brokers would be contacted.
    settings.create_cluster = false;
    let options = BrokerOptions::new(settings).map_err(to_failure)?;
    options.check_listeners().map_err(Failure::usage)?;
    Ok(StartSettings {
        settings: options.settings,
        cluster: options.cluster,
    })
}
