//! The settings of a broker, their validation, and the addresses and limits that follow from them.
//!
//! The command line fills in [`Settings`] from flags, environment variables and files, through [`Setting`].

mod authentication;
mod auto;
mod cpus;
mod list;
mod listeners;
pub(crate) mod secret_file;
mod object_store;
mod resources;
mod schema_registry;
mod setting;
mod table;
mod tls;

use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

pub use self::authentication::AuthenticationMode;
pub use self::auto::AutoOr;
pub use self::list::List;
pub use self::listeners::{ClusterOptions, VirtualNodeOptions};
pub use self::setting::Setting;
pub use self::table::Settings;
pub use self::tls::{ClientAuth, PeerTlsMode, TlsMode};

/// Why a broker cannot start with its settings. The message names the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingsError {
    /// A value is invalid, or conflicts with another.
    Invalid(String),
    /// A host name has no address, which may be temporary.
    Unresolved(String),
}

impl SettingsError {
    fn invalid(message: impl Into<String>) -> Self {
        Self::Invalid(message.into())
    }
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Invalid(message) | Self::Unresolved(message)) = self;
        f.write_str(message)
    }
}

impl Settings {
    /// Checks the ranges, and the rules that involve several settings.
    ///
    /// # Errors
    /// The first violation, with its remedy.
    pub fn check(&self) -> Result<(), SettingsError> {
        if self.data_dir.as_os_str().is_empty() {
            return Err(SettingsError::invalid(
                "data_dir is empty; set it to a directory",
            ));
        }
        self.kafka_listener()?;
        self.external_listener()?;
        self.http_listener()?;
        self.nodes()?;
        self.seeds()?;
        self.cpu_list()?;
        self.check_tls()?;
        self.check_authentication()?;
        self.check_resources().map_err(SettingsError::Invalid)?;
        self.check_store()?;
        self.check_schema_registry()?;
        self.check_ranges()
    }

    fn check_range<T: PartialOrd + fmt::Display>(
        &self,
        key: &str,
        value: T,
        range: RangeInclusive<T>,
    ) -> Result<(), SettingsError> {
        if range.contains(&value) {
            return Ok(());
        }
        let source = if self.is_calibrated(key) {
            " (from calibration_file)"
        } else {
            ""
        };
        Err(SettingsError::Invalid(format!(
            "{key} = {value}{source} is out of range; expected {} to {}",
            range.start(),
            range.end()
        )))
    }

    fn is_calibrated(&self, key: &str) -> bool {
        self.calibrated
            .iter()
            .any(|entry| entry.split(' ').next() == Some(key))
    }

    /// The directory of each drive. There is at least one.
    pub fn drive_paths(&self) -> &[PathBuf] {
        if self.data_dirs.is_empty() {
            std::slice::from_ref(&self.data_dir)
        } else {
            &self.data_dirs
        }
    }
}

/// The value of a setting for which an empty path means none.
pub fn optional_path(path: &Path) -> Option<&Path> {
    (!path.as_os_str().is_empty()).then_some(path)
}
