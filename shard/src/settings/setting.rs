//! Access to the settings by key, for flags, the configuration file and the reference.

use std::fmt::Display;
use std::str::FromStr;

use corelog_engine::metadata::{ClusterSetting, Config};
use corelog_store::redact_urls;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Settings;
use super::table::ROWS;

/// A setting of `corelog serve`.
#[derive(Clone, Copy, Debug)]
pub enum Setting {
    /// It is read only at startup.
    Start(&'static Row),
    /// A value in the metadata overrides it at runtime.
    Live(ClusterSetting),
}

/// A row of the table of [`Settings`].
#[derive(Debug)]
pub struct Row {
    pub(super) key: &'static str,
    pub(super) description: &'static str,
    pub(super) field: fn(&mut Settings) -> &mut dyn Field,
}

/// A field of [`Settings`], of any type.
pub(super) trait Field {
    fn set_text(&mut self, text: &str) -> Result<(), String>;
    fn set_value(&mut self, value: Value) -> Result<(), String>;
    fn to_json(&self) -> String;
}

impl<T: FromStr<Err: Display> + Serialize + DeserializeOwned> Field for T {
    fn set_text(&mut self, text: &str) -> Result<(), String> {
        *self = T::from_str(text).map_err(|error| error.to_string())?;
        Ok(())
    }

    fn set_value(&mut self, value: Value) -> Result<(), String> {
        *self = serde_json::from_value(value).map_err(|error| error.to_string())?;
        Ok(())
    }

    fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

impl Settings {
    /// The keys of the settings that are read only at startup, and their values as in a configuration file. Only a URL can
    /// contain a credential, and that is removed. All other secrets are in files.
    pub fn redacted(&self) -> impl Iterator<Item = (&'static str, String)> {
        let mut settings = self.clone();
        ROWS.iter()
            .map(move |row| (row.key, redact_urls(&(row.field)(&mut settings).to_json())))
    }
}

impl Setting {
    /// All settings, in the order of their tables.
    pub fn all() -> impl Iterator<Item = Self> {
        let config = Config::default();
        let cluster = ClusterSetting::ALL.iter().copied();
        let live = cluster.filter(move |setting| config.get(*setting).is_some());
        ROWS.iter().map(Self::Start).chain(live.map(Self::Live))
    }

    /// The setting with this key.
    pub fn named(key: &str) -> Option<Self> {
        Self::all().find(|setting| setting.key() == key)
    }

    /// The key in the configuration file.
    pub fn key(self) -> &'static str {
        match self {
            Self::Start(row) => row.key,
            Self::Live(setting) => setting.name(),
        }
    }

    /// The description, on one line.
    pub fn description(self) -> &'static str {
        match self {
            Self::Start(row) => row.description.trim_start(),
            Self::Live(setting) => setting.documentation(),
        }
    }

    /// The default, as in a configuration file.
    pub fn default_value(self) -> String {
        match self {
            Self::Start(row) => (row.field)(&mut Settings::default()).to_json(),
            Self::Live(setting) => setting.default_value(),
        }
    }

    /// Assigns the text of a flag or an environment variable. A size or a duration must be a plain number.
    ///
    /// # Errors
    /// A message with the key, if the text is not a value of this setting. [`Settings::check`] has further rules.
    pub fn set_text(self, settings: &mut Settings, text: &str) -> Result<(), String> {
        match self {
            Self::Start(row) => (row.field)(settings)
                .set_text(text)
                .map_err(|error| format!("{}: {error}", row.key)),
            Self::Live(setting) => settings
                .config
                .set(setting, text)
                .map_err(|error| error.detail),
        }
    }

    /// Assigns a typed value from a file.
    ///
    /// # Errors
    /// As [`Setting::set_text`].
    pub fn set_value(self, settings: &mut Settings, value: Value) -> Result<(), String> {
        match self {
            Self::Start(row) => (row.field)(settings)
                .set_value(value)
                .map_err(|error| format!("{}: {error}", row.key)),
            // These are numbers and booleans, whose JSON form is their text.
            Self::Live(_) => self.set_text(settings, &value.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_urls_are_redacted() {
        let settings = Settings {
            oauth_jwks: "https://id:hunter2@host/keys?token=hunter2".into(),
            ..Settings::default()
        };
        let found = settings.redacted().find(|(key, _)| *key == "oauth_jwks");
        let expected = r#""https://[redacted]@host/keys?[redacted]""#;
        assert_eq!(found.unwrap().1, expected);
    }
}
