//! A flag and an environment variable for each setting.

use clap::builder::{PossibleValuesParser, ValueParser};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use corelog_node::{Setting, Settings};

use super::reference::{SettingRow, reference};
use crate::units::normalize_setting;

/// The settings that flags and environment variables give, with sizes and durations as plain numbers.
#[derive(Clone, Debug, Default)]
pub struct SettingFlags(pub(super) Vec<(Setting, String)>);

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
                self.0.push((setting, text.clone()));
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
