//! Validates the settings of the schema registry.

use corelog_node::SchemaRegistryOptions;

use super::Settings;
use super::authentication::optional_path;
use crate::failure::Failure;

impl Settings {
    /// The registry to which the broker relays schema lookups.
    ///
    /// # Errors
    /// Fails if the URL is invalid. The error omits the URL, which may contain a password.
    pub fn schema_registry(&self) -> Result<Option<SchemaRegistryOptions>, Failure> {
        if self.schema_registry_url.is_empty() {
            return Ok(None);
        }
        let options = SchemaRegistryOptions {
            url: self.schema_registry_url.clone(),
            ca_file: optional_path(&self.schema_registry_ca_file),
            credentials_file: optional_path(&self.schema_registry_credentials_file),
        };
        if !options.has_valid_url() {
            return Err(Failure::usage(
                "schema_registry_url must have the form http[s]://HOST[:PORT][/PATH]; put a password in \
                 schema_registry_credentials_file",
            ));
        }
        Ok(Some(options))
    }
}
