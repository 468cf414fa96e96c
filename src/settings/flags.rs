//! A flag and an environment variable for each setting.

use clap::builder::{PossibleValuesParser, ValueParser};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use corelog_node::{Setting, Settings};

use super::Source;
use super::reference::{SettingRow, reference};
use crate::failure::Failure;
use crate::units::normalize_setting;

/// The settings that flags and environment variables give, with sizes and durations as plain numbers.
#[derive(Clone, Debug, Default)]
pub struct SettingFlags(pub(super) Vec<(Setting, String, Source)>);

impl SettingFlags {
    /// The variables alone, for a command that does not have these flags.
    pub fn from_environment() -> Result<Self, Failure> {
        let mut flags = Self::default();
        for row in reference() {
            let Some(text) = std::env::var_os(&row.variable) else {
                continue;
            };
            let text = text.to_str().ok_or_else(|| String::from("expected UTF-8"));
            let text = (text.and_then(|text| normalize(row.setting, text)))
                .map_err(|error| Failure::usage(format!("invalid {}: {error}", row.variable)))?;
            flags.0.push((row.setting, text, Source::Variable));
        }
        Ok(flags)
    }

    /// Adds the value of a flag that a command declares itself.
    pub fn add(&mut self, key: &str, text: String) -> Result<(), Failure> {
        let setting = super::find(key).map_err(Failure::usage)?;
        self.0.push((setting, text, Source::Flag));
        Ok(())
    }

    /// Whether a setting comes from the command line.
    pub fn has_flag(&self) -> bool {
        self.0.iter().any(|(.., source)| *source == Source::Flag)
    }

    /// The keys of the settings.
    pub fn keys(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().map(|(setting, ..)| setting.key())
    }

    /// Keeps the settings whose keys `is_kept` accepts.
    pub fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.0.retain(|(setting, ..)| is_kept(setting.key()));
    }

    /// The same settings as arguments of `serve`.
    pub fn to_arguments(&self) -> impl Iterator<Item = String> {
        (self.0.iter())
            .map(|(setting, text, _)| format!("--{}={text}", setting.key().replace('_', "-")))
    }
}

impl Args for SettingFlags {
    fn augment_args(command: Command) -> Command {
        command.args(reference().iter().map(argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for SettingFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Self::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for setting in Setting::all() {
            if let Some(text) = matches.get_one::<String>(setting.key()) {
                let source = match matches.value_source(setting.key()) {
                    Some(ValueSource::EnvVariable) => Source::Variable,
                    _ => Source::Flag,
                };
                self.0.push((setting, text.clone(), source));
            }
        }
        Ok(())
    }
}

fn argument(row: &'static SettingRow) -> Arg {
    let parser = match row.default.as_str() {
        // The help and shell completion list these values.
        "true" | "false" => PossibleValuesParser::new(["true", "false"]).into(),
        _ => ValueParser::new(|text: &str| normalize(row.setting, text)),
    };
    Arg::new(row.key)
        .long(row.flag.trim_start_matches('-'))
        .env(row.variable.as_str())
        // A URL in a variable may contain a password, which `--help` would print.
        .hide_env_values(true)
        .value_name(row.variable.trim_start_matches("CORELOG_"))
        .help(row.description.trim_end_matches('.'))
        .value_parser(parser)
}

/// Converts a unit, and rejects an invalid value while the error can still name the flag.
fn normalize(setting: Setting, text: &str) -> Result<String, String> {
    let text = normalize_setting(setting.key(), text)?;
    setting.set_text(&mut Settings::default(), &text)?;
    Ok(text)
}
