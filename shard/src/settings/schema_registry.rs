//! Validates the settings of the schema registry.

use corelog_net::operations::schemas::TENANT_PLACEHOLDER;
use hyper::Uri;

use super::{Settings, SettingsError};

impl Settings {
    /// The error omits the URL, which may contain a password.
    pub(super) fn check_schema_registry(&self) -> Result<(), SettingsError> {
        if self.schema_registry_url.is_empty() || is_valid_url(&self.schema_registry_url) {
            return Ok(());
        }
        Err(SettingsError::invalid(
            "schema_registry_url must have the form http[s]://HOST[:PORT][/PATH]; put a password in \
             schema_registry_credentials_file",
        ))
    }
}

/// Whether the URL has a supported scheme, and no credentials, query or fragment.
fn is_valid_url(url: &str) -> bool {
    let url = url.replace(TENANT_PLACEHOLDER, "tenant");
    (url.starts_with("http://") || url.starts_with("https://"))
        && !url.contains(['@', '?', '#', '{'])
        && url.parse::<Uri>().is_ok()
}
