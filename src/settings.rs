//! Reads the settings of a broker from flags, environment variables and files.
//!
//! Precedence, highest first: flag, environment variable, configuration file, calibration file,
//! default. That order also decides between two settings that exclude each other. A value that can have no effect is an error,
//! unless a higher source has turned its feature off.

mod dependencies;
mod flags;
pub mod next_start;
pub mod reference;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::path::Path;

use corelog_node::{List, Setting, Settings, SettingsError};
use corelog_tuning::calibration::ServeSettings;
use corelog_tuning::calibration_file;
use serde_json::{Value, json};

use self::dependencies::DEPENDENCIES;
pub use self::flags::SettingFlags;
use crate::failure::Failure;
use crate::units::{BaseUnit, normalize_setting};

/// Applies the optional configuration file, the flags and the calibration to `defaults`.
///
/// # Errors
/// Fails if a file cannot be read or parsed, or if the settings are invalid or inconsistent.
pub fn load(
    defaults: Settings,
    flags: &SettingFlags,
    config: Option<&Path>,
) -> Result<Settings, Failure> {
    let mut loader = Loader::new(defaults);
    if let Some(path) = config {
        let text = corelog_text::read_file(path).map_err(|error| {
            Failure::usage(format!(
                "failed to read configuration file {}: {error}",
                path.display()
            ))
        })?;
        loader.apply_file(&text).map_err(|error| {
            Failure::usage(format!(
                "invalid configuration file {}: {error}",
                path.display()
            ))
        })?;
    }
    loader.apply_flags(flags).map_err(Failure::usage)?;
    let path = &loader.settings.calibration_file;
    if !path.as_os_str().is_empty() {
        let file = calibration_file::read_partial(path).map_err(Failure::usage)?;
        loader
            .apply_calibration(&file.calibration.serve)
            .map_err(Failure::usage)?;
    }
    loader.finish()
}

/// Converts an error to a failure with its exit code.
pub fn to_failure(error: SettingsError) -> Failure {
    match error {
        SettingsError::Invalid(message) => Failure::usage(message),
        SettingsError::Unresolved(message) => Failure::new(message),
    }
}

/// Where a user has set a value, in ascending order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    File,
    Variable,
    Flag,
}

#[derive(Debug)]
struct Loader {
    settings: Settings,
    /// The source of each key that a user has set.
    sources: BTreeMap<&'static str, Source>,
}

impl Loader {
    fn new(settings: Settings) -> Self {
        Self {
            settings,
            sources: BTreeMap::new(),
        }
    }

    fn apply_file(&mut self, text: &str) -> Result<(), String> {
        let table = text.parse::<toml::Table>().map_err(|error| {
            // The full error quotes the line, which may hold a password.
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = 1 + before.filter(|byte| *byte == b'\n').count();
            format!("invalid TOML in line {line}: {}", error.message())
        })?;
        for (key, value) in table {
            let setting = find(&key)?;
            let mut value = json!(value);
            if BaseUnit::of_setting(&key).is_some()
                && let Some(text) = value.as_str()
                && let Ok(number) = normalize_setting(&key, text)?.parse::<u64>()
            {
                value = Value::from(number);
            }
            setting.set_value(&mut self.settings, value)?;
            self.sources.insert(setting.key(), Source::File);
        }
        Ok(())
    }

    fn apply_flags(&mut self, flags: &SettingFlags) -> Result<(), String> {
        for (setting, text, source) in &flags.0 {
            setting.set_text(&mut self.settings, text)?;
            self.sources.insert(setting.key(), *source);
        }
        Ok(())
    }

    fn apply_calibration(&mut self, serve: &ServeSettings) -> Result<(), String> {
        for (key, value) in [
            ("tail_cache_bytes_per_core", serve.tail_cache_bytes_per_core),
            ("busy_poll_us", serve.busy_poll_us),
            (
                "writes_in_flight_per_partition",
                serve.writes_in_flight_per_partition,
            ),
            ("write_bytes_max", serve.write_bytes_max),
            ("write_coalesce_bytes", serve.write_coalesce_bytes),
            (
                "request_bytes_per_connection",
                serve.request_bytes_per_connection,
            ),
        ] {
            if let Some(value) = value
                && !self.sources.contains_key(key)
            {
                find(key)?.set_value(&mut self.settings, Value::from(value))?;
                self.settings.calibrated.push(format!("{key} = {value}"));
            }
        }
        Ok(())
    }

    /// Which of two settings has the higher source.
    fn compare_sources(&self, left: &str, right: &str) -> Ordering {
        self.sources.get(left).cmp(&self.sources.get(right))
    }

    /// Whether a user has set the key to another value than its default. `--print-settings` writes a file with all defaults.
    fn is_changed(&self, key: &str) -> bool {
        self.sources.contains_key(key)
            && Setting::named(key).is_some_and(|setting| {
                let default = setting.default_value();
                (self.settings.redacted()).any(|(other, value)| other == key && value != default)
            })
    }

    fn choose_drives(&mut self) -> Result<(), String> {
        let Settings {
            data_dir,
            data_dirs,
            ..
        } = &self.settings;
        let is_contradictory = !data_dirs.is_empty() && !data_dirs.contains(data_dir);
        match self.compare_sources("data_dir", "data_dirs") {
            Ordering::Greater => self.settings.data_dirs = List::default(),
            Ordering::Equal if is_contradictory && self.is_changed("data_dir") => {
                return Err(format!(
                    "data_dir = {} has no effect together with data_dirs; remove one of them",
                    data_dir.display()
                ));
            }
            Ordering::Equal | Ordering::Less => {}
        }
        Ok(())
    }

    /// If both have the same source, [`Settings::check`] reports the conflict.
    fn choose_cores(&mut self) {
        if self.settings.cores == 0 || self.settings.cpu_list().is_ok() {
            return;
        }
        match self.compare_sources("cores", "cpus") {
            Ordering::Greater => self.settings.cpus.clear(),
            Ordering::Less => self.settings.cores = 0,
            Ordering::Equal => {}
        }
    }

    fn check_effects(&self) -> Result<(), String> {
        let unmet = DEPENDENCIES
            .iter()
            .filter(|dependency| !(dependency.is_met)(&self.settings));
        for dependency in unmet {
            let is_overridden = |key: &str| {
                (dependency.switches.iter()).any(|switch| self.compare_sources(switch, key).is_gt())
            };
            let mut keys = dependency.keys.iter();
            if let Some(key) = keys.find(|key| self.is_changed(key) && !is_overridden(key)) {
                return Err(format!(
                    "{key} has no effect without {}; set that, or remove {key}",
                    dependency.requirement
                ));
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Settings, Failure> {
        self.choose_drives().map_err(Failure::usage)?;
        self.choose_cores();
        self.check_effects().map_err(Failure::usage)?;
        let mut settings = self.settings;
        settings.data_dir = settings.drive_paths()[0].clone();
        settings.check().map_err(to_failure)?;
        Ok(settings)
    }
}

fn find(key: &str) -> Result<Setting, String> {
    Setting::named(key).ok_or_else(|| {
        format!("unknown key `{key}`; `corelog serve --print-settings` lists the keys")
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_node::AutoOr;

    use super::*;

    #[test]
    fn syntax_error_names_the_line_without_quoting_it() {
        let error = parse("cores = 1\nobject_store_options = token=hunter2").unwrap_err();
        assert!(
            error.contains("line 2") && !error.contains("hunter2"),
            "{error}"
        );
    }

    pub(super) fn parse(text: &str) -> Result<Loader, String> {
        let mut loader = Loader::new(Settings::default());
        loader.apply_file(text)?;
        Ok(loader)
    }

    fn flag(key: &str, text: &str) -> SettingFlags {
        SettingFlags(vec![(find(key).unwrap(), text.to_owned(), Source::Flag)])
    }

    fn merged(flags: SettingFlags, text: &str) -> Result<Settings, Failure> {
        let mut loader = parse(text).map_err(Failure::usage)?;
        loader.apply_flags(&flags).unwrap();
        loader.finish()
    }

    #[test]
    fn calibration_fills_unset_settings_and_is_reported() {
        let flags = flag("busy_poll_us", "0");
        let mut loader = parse("write_coalesce_bytes = 4096").unwrap();
        let serve = ServeSettings {
            busy_poll_us: Some(50),
            write_coalesce_bytes: Some(65_536),
            write_bytes_max: Some(1 << 20),
            ..ServeSettings::default()
        };
        loader.apply_flags(&flags).unwrap();
        loader.apply_calibration(&serve).unwrap();
        let settings = loader.settings;
        assert_eq!(settings.busy_poll_us, 0);
        assert_eq!(settings.write_coalesce_bytes, 4_096);
        assert_eq!(settings.write_bytes_max, 1 << 20);
        assert_eq!(settings.calibrated, ["write_bytes_max = 1048576"]);
    }

    #[test]
    fn out_of_range_io_limits_are_rejected_with_their_key() {
        for key in [
            "writes_in_flight_per_partition",
            "write_bytes_max",
            "write_coalesce_bytes",
            "request_bytes_per_connection",
        ] {
            for value in ["0", "9000000000"] {
                let rejected = merged(SettingFlags::default(), &format!("{key} = {value}"));
                assert!(rejected.unwrap_err().message.contains(key));
            }
        }
    }

    #[test]
    fn defaults_match_calibration_defaults() {
        for tunable in corelog_analysis::search::settings::TUNABLES {
            let rows = reference::reference();
            let row = rows.iter().find(|row| row.key == tunable.setting).unwrap();
            if row.default != "\"auto\"" {
                assert_eq!(row.default, tunable.default.to_string(), "{}", row.key);
            }
            for value in tunable.values {
                merged(SettingFlags::default(), &format!("{} = {value}", row.key)).unwrap();
            }
        }
    }

    #[test]
    fn flag_overrides_file_and_file_overrides_default() {
        let flags = flag("cores", "7");
        let settings = merged(flags, "cores = 3\nzone = \"b\"").unwrap();
        assert_eq!(settings.cores, 7);
        assert_eq!(settings.zone, "b");
        assert_eq!(settings.config.default_partitions, 1);
    }

    /// Loads words such as `file:cores=1 variable:cores=2 flag:cores=3`. The values of the file are TOML.
    fn layered(words: &str) -> Result<Settings, Failure> {
        let layer = |name: &'static str| {
            words
                .split(' ')
                .filter_map(move |word| word.strip_prefix(name))
        };
        let mut flags = SettingFlags::default();
        for (name, source) in [("variable:", Source::Variable), ("flag:", Source::Flag)] {
            for (key, text) in layer(name).filter_map(|word| word.split_once('=')) {
                flags.0.push((find(key).unwrap(), text.to_owned(), source));
            }
        }
        merged(flags, &Vec::from_iter(layer("file:")).join("\n"))
    }

    #[test]
    fn higher_source_wins_between_settings_that_exclude_each_other() {
        for (words, expected) in [
            ("file:data_dirs=['a','b'] flag:data_dir=c", r#"["c"] 0 "#),
            (
                "file:data_dirs=['a','b'] variable:data_dir=c",
                r#"["c"] 0 "#,
            ),
            ("variable:data_dirs=a,b flag:data_dir=a", r#"["a"] 0 "#),
            (
                "file:data_dirs=['a'] flag:data_dir=/var/lib/corelog",
                r#"["/var/lib/corelog"] 0 "#,
            ),
            (
                "file:data_dir='c' variable:data_dirs=a,b",
                r#"["a", "b"] 0 "#,
            ),
            ("variable:data_dir=c flag:data_dirs=a,b", r#"["a", "b"] 0 "#),
            (
                "file:data_dir='/var/lib/corelog' file:data_dirs=['a']",
                r#"["a"] 0 "#,
            ),
            (
                "flag:data_dir=c flag:data_dirs=a,b",
                "data_dir = c has no effect",
            ),
            (
                "file:data_dir='c' file:data_dirs=['a']",
                "data_dir = c has no effect",
            ),
            ("file:cpus='0-3' flag:cores=2", "] 2 ."),
            ("file:cpus='0-3' flag:cores=4", "] 4 0-3."),
            ("variable:cores=2 flag:cpus=0-3", "] 0 0-3."),
            ("flag:cores=2 flag:cpus=0-3", "set only one of them"),
        ] {
            let result = match layered(words) {
                Ok(settings) => format!(
                    "{:?} {} {}.",
                    settings.drive_paths(),
                    settings.cores,
                    settings.cpus
                ),
                Err(failure) => failure.message,
            };
            assert!(result.contains(expected), "{words}: {result}");
        }
    }

    #[test]
    fn value_without_effect_is_an_error_unless_a_higher_source_turns_its_feature_off() {
        let off = |switch: &str| match switch {
            "journal_bytes_per_core" => String::from("0"),
            _ => find(switch).unwrap().default_value().replace('"', ""),
        };
        for dependency in DEPENDENCIES {
            for key in dependency.keys {
                let values = ["true", "7", "127.0.0.1:7"];
                let is_valid = |text: &&str| {
                    find(key)
                        .unwrap()
                        .set_text(&mut Settings::default(), text)
                        .is_ok()
                };
                let value = values.into_iter().rfind(is_valid).unwrap();
                for switch in dependency.switches {
                    let error = |source: &str| {
                        let words =
                            format!("variable:{key}={value} {source}:{switch}={}", off(switch));
                        layered(&words)
                            .err()
                            .map(|failure| failure.message)
                            .unwrap_or_default()
                    };
                    assert!(
                        error("variable").starts_with(&format!("{key} has no effect")),
                        "{key}"
                    );
                    assert!(!error("flag").contains("has no effect"), "{key} {switch}");
                }
            }
        }
        let defaults = reference::as_toml(reference::reference());
        merged(SettingFlags::default(), &defaults).unwrap();
    }

    #[test]
    fn file_accepts_units_and_errors_name_the_key() {
        let text = "control_lease_ms = '7d'\nmemory_bytes_per_core = '1GiB'\nzone = '1'";
        let settings = merged(SettingFlags::default(), text).unwrap();
        assert_eq!(settings.config.control_lease_ms, 604_800_000);
        assert_eq!(settings.memory_bytes_per_core, AutoOr::Value(1 << 30));
        for value in ["'1GiB'", "'soon'", "-1"] {
            let error = parse(&format!("control_lease_ms = {value}")).unwrap_err();
            assert!(error.contains("control_lease_ms"), "{error}");
        }
    }

    #[test]
    fn unknown_key_is_rejected_with_its_name() {
        let error = parse("corse = 3").unwrap_err();
        assert!(error.contains("corse"), "{error}");
        assert!(error.contains("--print-settings"), "{error}");
    }

    #[test]
    fn non_loopback_listener_requires_allow_unauthenticated() {
        let exposed = "kafka_listen = \"10.0.0.1:9092\"\nauthentication = 'optional'";
        let rejected = merged(SettingFlags::default(), exposed).unwrap_err();
        assert_eq!(rejected.code, 2);
        assert!(rejected.message.contains("allow_unauthenticated"));
        let allowed = format!("{exposed}\nallow_unauthenticated = true");
        let settings = merged(SettingFlags::default(), &allowed).unwrap();
        assert_eq!(
            settings.kafka_listener().unwrap().advertised.host,
            "10.0.0.1"
        );
    }

    #[test]
    fn unsafe_authentication_settings_are_rejected() {
        let exposed = "kafka_listen = '10.0.0.1:9092'";
        for (text, remedy) in [
            (exposed, "allow_plaintext_credentials"),
            ("oauth_jwks = 'keys'\noauth_issuer = 'a'", "oauth_audience"),
            (
                "oauth_jwks = 'http://a'\noauth_issuer = 'a'\noauth_audience = 'a'",
                "https",
            ),
        ] {
            assert!(
                merged(SettingFlags::default(), text)
                    .unwrap_err()
                    .message
                    .contains(remedy)
            );
        }
        merged(
            SettingFlags::default(),
            &format!("{exposed}\nallow_plaintext_credentials = true"),
        )
        .unwrap();
    }

    #[test]
    fn wildcard_listener_requires_advertised_host() {
        let exposed = "kafka_listen = \"0.0.0.0:9092\"\nallow_plaintext_credentials = true";
        let rejected = merged(SettingFlags::default(), exposed).unwrap_err();
        assert!(rejected.message.contains("advertised_host"));
        let advertised = format!("{exposed}\nadvertised_host = \"queue.example\"");
        let settings = merged(SettingFlags::default(), &advertised).unwrap();
        assert_eq!(
            settings.kafka_listener().unwrap().advertised.host,
            "queue.example"
        );
    }

    #[test]
    fn unusable_addresses_are_rejected_with_their_key() {
        for (key, value) in [
            ("advertised_host", "0.0.0.0"),
            ("advertised_host", "[::]"),
            ("advertised_host", "localhost:9092"),
            ("external_advertised_host", "queue.example"),
            ("external_kafka_listen", "10.0.0.1:9094"),
            ("http_listen", "::1:8080"),
            ("seed_brokers", "a:9192,b"),
        ] {
            let rejected = merged(SettingFlags::default(), &format!("{key} = {value:?}"));
            assert!(rejected.unwrap_err().message.contains(key), "{value}");
        }
    }

    #[test]
    fn listeners_advertise_their_own_host_unless_it_is_a_wildcard() {
        let text = "kafka_listen = 'localhost:1'\nhttp_listen = '[::1]:2'\npeer_listen = '[::]:3'";
        let settings = merged(SettingFlags::default(), text).unwrap();
        let listeners = [
            settings.kafka_listener(),
            settings.http_listener(),
            settings.peer_listener(),
        ];
        let hosts = listeners.map(|listener| listener.unwrap().advertised.host);
        assert_eq!(hosts, ["localhost", "::1", "localhost"]);
    }

    #[test]
    fn inconsistent_limits_are_rejected() {
        for text in [
            "memory_bytes_per_core = 1000",
            "disk_full_free_bytes = 9000\ndisk_low_free_bytes = 1000",
            "memory_bytes_per_core = 20000000\ntail_cache_bytes_per_core = 30000000",
            "partitions_per_topic_max = 10001",
        ] {
            assert!(merged(SettingFlags::default(), text).is_err(), "{text}");
        }
    }
}
