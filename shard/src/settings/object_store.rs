//! Validates the settings of the object store.

use std::path::Path;
use std::time::Duration;

use corelog_store::StoreOptions;

use super::{Settings, SettingsError, optional_path};

impl Settings {
    /// How the broker connects to its object store. The broker validates the URL and the options.
    pub fn store_options(&self) -> StoreOptions {
        StoreOptions {
            url: self.object_store_url.clone(),
            options: self.object_store_options.clone(),
            options_file: optional_path(&self.object_store_options_file).map(Path::to_owned),
            presigned_urls: self.object_store_presigned_urls,
            timeout: Duration::from_millis(self.object_store_timeout_ms),
            ..StoreOptions::default()
        }
    }

    pub(super) fn check_store(&self) -> Result<(), SettingsError> {
        let ttl_ms = self.config.object_url_ttl_ms;
        let grace_ms = self.config.object_grace_ms;
        if grace_ms <= ttl_ms {
            return Err(SettingsError::invalid(format!(
                "object_grace_ms = {grace_ms} must exceed object_url_ttl_ms = {ttl_ms}, so that a \
                 payload outlives its URLs"
            )));
        }
        Ok(())
    }
}
