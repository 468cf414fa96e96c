//! Starts the authentication of clients.

use corelog_shard::settings::AuthenticationSettings;

use crate::mesh::CoreSenders;
use crate::settings::Settings;
use crate::support::token_keys::{self, LastLoad};

/// Derives the settings of the cores and starts loading the key set, if there is one.
pub(crate) fn start(
    settings: &Settings,
    advertised_host: &str,
    cores: &CoreSenders,
) -> Result<(AuthenticationSettings, Option<LastLoad>), String> {
    let loader = settings.accepts_tokens().then(|| {
        token_keys::start(settings, cores.clone()).map_err(|error| {
            format!(
                "failed to load oauth_jwks = {}: {error}",
                settings.oauth_jwks
            )
        })
    });
    let (reload_keys, last_load) = loader.transpose()?.unzip();
    let configured_hosts = settings
        .http_allowed_hosts
        .split_terminator(',')
        .map(str::trim);
    let authentication = AuthenticationSettings {
        allow_plaintext_credentials: settings.allow_plaintext_credentials,
        reload_keys,
        allowed_hosts: configured_hosts
            .chain([advertised_host])
            .map(String::from)
            .collect(),
        restricts_remote_hosts: !settings.http_allowed_hosts.is_empty(),
    };
    Ok((authentication, last_load))
}
