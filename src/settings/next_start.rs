//! Reads the configuration of a running broker again, to find out whether its next start would succeed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use corelog_node::{BrokerOptions, SettingsLoader, StartSettings, is_read_once};
use corelog_shard::cpus::read_topology;
use corelog_tuning::probe::{Placement, Topology};

use super::{SettingFlags, Settings};
use crate::failure::Failure;

impl Settings {
    /// Returns a loader for the sources of these settings, or `None` if one of them is a pipe.
    pub fn loader(&self, flags: SettingFlags, config: Option<PathBuf>) -> Option<SettingsLoader> {
        let files = [&self.cluster_secret_file, &self.calibration_file];
        if config.iter().chain(files).any(|path| is_read_once(path)) {
            return None;
        }
        // Once the broker runs, only its support CPUs appear as usable.
        let topology = read_topology();
        Some(SettingsLoader(Arc::new(move || {
            // The other lines of a syntax error quote the file.
            let first_line = |failure: Failure| failure.message.lines().take(1).collect();
            load(flags.clone(), config.as_deref(), &topology).map_err(first_line)
        })))
    }
}

fn load(
    flags: SettingFlags,
    config: Option<&Path>,
    topology: &Topology,
) -> Result<StartSettings, Failure> {
    let mut settings = Settings::load(flags, config)?;
    let cpus = settings.cpu_list()?;
    if !cpus.is_empty() {
        Placement::explicit(topology, &cpus).map_err(Failure::usage)?;
    }
    let mut data_dirs = settings.data_dirs.0.clone();
    if data_dirs.is_empty() {
        data_dirs.push(settings.data_dir.clone());
    }
    // Otherwise the seed brokers would be contacted.
    settings.create_cluster = false;
    let options = BrokerOptions {
        broker: settings.broker_id,
        cores: match settings.cores.max(cpus.len()) {
            // The default depends on the limits of the next process, so it is assumed to suffice.
            0 => usize::from(settings.virtual_nodes.max(1)),
            configured => configured,
        },
        kafka: settings.kafka_listener()?,
        external_kafka: settings.external_listener()?,
        http: settings.http_listener()?,
        nodes: settings.nodes()?,
        cluster: settings.cluster()?,
        ..BrokerOptions::new(&settings.data_dir)
    };
    options.check_listeners().map_err(Failure::usage)?;
    let cluster = options.cluster;
    let has_seeds = cluster
        .as_ref()
        .is_some_and(|cluster| !cluster.seed_brokers.is_empty());
    let (secret, peer_host) = cluster
        .map(|cluster| (cluster.secret, cluster.advertised_host))
        .unzip();
    settings.schema_registry()?;
    let authentication = settings.authentication_options()?;
    Ok(StartSettings {
        broker: settings.broker_id,
        data_dirs,
        removed_drives: settings.removed_drives.0.clone(),
        has_seeds,
        secret,
        peer_host,
        tls: settings.tls_options(),
        password_file: authentication.initial_operator_password_file,
        oauth: authentication.oauth,
        store: settings.store_options(),
    })
}
