//! Validates the settings of the object store, tiered storage and the scrubber.

use std::time::Duration;

use corelog_node::{StoreOptions, StoreSettings};

use super::Settings;
use super::authentication::optional_path;
use crate::failure::Failure;

/// S3 rejects presigned URLs with a longer lifetime.
const URL_TTL_MS_MAX: u64 = 7 * 86_400_000;

impl Settings {
    /// How the broker connects to its object store. The broker validates the URL and the options.
    pub fn store_options(&self) -> StoreOptions {
        StoreOptions {
            url: self.object_store_url.clone(),
            options: self.object_store_options.clone(),
            options_file: optional_path(&self.object_store_options_file),
            presigned_urls: self.object_store_presigned_urls,
            timeout: Duration::from_millis(self.object_store_timeout_ms),
            ..StoreOptions::default()
        }
    }

    /// The lifetimes, sizes and rates that each core applies.
    pub fn store_settings(&self) -> StoreSettings {
        StoreSettings {
            url_ttl_ms: self.object_url_ttl_ms,
            grace_ms: self.object_grace_ms,
            sweep_interval_ms: self.object_sweep_interval_ms,
            cache_bytes: self.remote_cache_bytes_per_core,
            upload_bytes_per_s: self.remote_upload_bytes_per_s_per_core,
            scrub_bytes_per_s: self.scrub_bytes_per_s_per_core,
            scrub_interval_ms: self.scrub_interval_ms,
            ..StoreSettings::default()
        }
    }

    pub(super) fn check_store(&self) -> Result<(), Failure> {
        let (ttl_ms, grace_ms) = (self.object_url_ttl_ms, self.object_grace_ms);
        let year_ms = 365 * 86_400_000;
        for (key, value, max) in [
            (
                "object_store_timeout_ms",
                self.object_store_timeout_ms,
                600_000,
            ),
            ("object_url_ttl_ms", ttl_ms, URL_TTL_MS_MAX),
            ("object_grace_ms", grace_ms, year_ms),
            (
                "object_sweep_interval_ms",
                self.object_sweep_interval_ms,
                year_ms,
            ),
            ("scrub_interval_ms", self.scrub_interval_ms, year_ms),
        ] {
            if !(100..=max).contains(&value) {
                return Err(Failure::usage(format!(
                    "{key} = {value} is out of range; expected 100 to {max}"
                )));
            }
        }
        if grace_ms <= ttl_ms {
            return Err(Failure::usage(format!(
                "object_grace_ms = {grace_ms} must exceed object_url_ttl_ms = {ttl_ms}, so that a \
                 payload outlives its URLs"
            )));
        }
        Ok(())
    }
}
