//! Reads the configuration of a running broker again, to find out whether its next start would succeed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use corelog_shard::{SettingsLoader, StartSettings, is_read_once};

use super::{SettingFlags, Settings};
use crate::failure::Failure;

impl Settings {
    /// Returns a loader for the sources of these settings, or `None` if one of them is a pipe.
    pub fn loader(&self, flags: SettingFlags, config: Option<PathBuf>) -> Option<SettingsLoader> {
        let files = [&self.cluster_secret_file, &self.calibration_file];
        if config.iter().chain(files).any(|path| is_read_once(path)) {
            return None;
        }
        Some(SettingsLoader(Arc::new(move || {
            // The other lines of a syntax error quote the file.
            let first_line = |failure: Failure| failure.message.lines().take(1).collect();
            load(flags.clone(), config.as_deref()).map_err(first_line)
        })))
    }
}

fn load(flags: SettingFlags, config: Option<&Path>) -> Result<StartSettings, Failure> {
    let mut settings = Settings::load(flags, config)?;
    // Otherwise the seed brokers would be contacted.
    settings.create_cluster = false;
    let cluster = settings.cluster()?;
    let (secret, peer_host) = cluster
        .map(|cluster| (cluster.secret, cluster.advertised_host))
        .unzip();
    let authentication = settings.authentication_options()?;
    Ok(StartSettings {
        broker: settings.broker_id,
        secret,
        peer_host,
        tls: settings.tls_options(),
        password_file: authentication.initial_operator_password_file,
        oauth: authentication.oauth,
        store: settings.store_options(),
    })
}
