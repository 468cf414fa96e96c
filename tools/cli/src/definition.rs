//! A command line as data. `corelog-bench` prints its own, so that the shell completions and the manual pages of
//! `corelog` cover the forwarded commands.
//!
//! It holds what completions and manual pages show, which is not enough to validate arguments.

use clap::builder::{PossibleValue, PossibleValuesParser, Resettable};
use clap::{Arg, ArgAction, Command, ValueHint};
use serde::{Deserialize, Serialize};

use crate::forwarded::edit_subcommand;

/// A command with its visible subcommands.
#[derive(Debug, Serialize, Deserialize)]
pub struct Definition {
    name: String,
    about: Option<String>,
    long_about: Option<String>,
    requires_subcommand: bool,
    arguments: Vec<Argument>,
    subcommands: Vec<Definition>,
}

impl Definition {
    /// Describes a command that has not been built. Omits the global flags, which both programs have.
    pub fn of(command: &Command) -> Self {
        let arguments = command
            .get_arguments()
            .filter(|argument| !argument.is_global_set());
        let subcommands = command
            .get_subcommands()
            .filter(|child| !child.is_hide_set());
        Self {
            name: command.get_name().to_owned(),
            about: command.get_about().map(ToString::to_string),
            long_about: command.get_long_about().map(ToString::to_string),
            requires_subcommand: command.is_subcommand_required_set(),
            arguments: arguments
                .map(|argument| Argument::of(argument, command))
                .collect(),
            subcommands: subcommands.map(Self::of).collect(),
        }
    }

    /// Adds the arguments and the subcommands to `command`. A command that has a summary keeps it.
    pub fn add_to(&self, mut command: Command) -> Command {
        if command.get_about().is_none() {
            command = command
                .about(optional(&self.about))
                .long_about(optional(&self.long_about));
        }
        command = command
            .subcommand_required(self.requires_subcommand)
            .args(self.arguments.iter().map(Argument::to_arg));
        for child in &self.subcommands {
            command = edit_subcommand(command, &child.name, |existing| child.add_to(existing));
        }
        command
    }
}

/// The visible commands without subcommands, each with its path from `command`, such as `corelog topic list`.
pub fn leaves(command: &Command) -> Vec<(String, Command)> {
    if !command.has_subcommands() {
        return vec![(command.get_name().to_owned(), command.clone())];
    }
    let children = command
        .get_subcommands()
        .filter(|child| !child.is_hide_set());
    children
        .flat_map(leaves)
        .map(|(path, leaf)| (format!("{} {path}", command.get_name()), leaf))
        .collect()
}

#[derive(Debug, Serialize, Deserialize)]
enum Action {
    Flag,
    Set,
    Append,
}

#[derive(Debug, Serialize, Deserialize)]
struct Argument {
    id: String,
    action: Action,
    short: Option<char>,
    long: Option<String>,
    aliases: Vec<String>,
    variable: Option<String>,
    heading: Option<String>,
    help: Option<String>,
    long_help: Option<String>,
    is_hidden: bool,
    is_required: bool,
    is_path: bool,
    requires_equals: bool,
    conflicts: Vec<String>,
    /// The least and the most values of one occurrence.
    value_count: Option<(usize, usize)>,
    value_names: Vec<String>,
    defaults: Vec<String>,
    /// The name and the help of each possible value.
    choices: Vec<(String, Option<String>)>,
}

impl Argument {
    fn of(argument: &Arg, command: &Command) -> Self {
        let action = match argument.get_action() {
            ArgAction::Set => Action::Set,
            ArgAction::Append => Action::Append,
            _ => Action::Flag,
        };
        let choices = match action {
            Action::Flag => Vec::new(),
            Action::Set | Action::Append => argument.get_possible_values(),
        };
        let choices = choices.iter().filter(|choice| !choice.is_hide_set());
        let conflicts = command.get_arg_conflicts_with(argument);
        let defaults = argument.get_default_values().iter();
        Self {
            id: argument.get_id().to_string(),
            action,
            short: argument.get_short(),
            long: argument.get_long().map(str::to_owned),
            aliases: strings(argument.get_visible_aliases().unwrap_or_default()),
            variable: argument.get_env().map(|name| name.display().to_string()),
            heading: argument.get_help_heading().map(str::to_owned),
            help: argument.get_help().map(ToString::to_string),
            long_help: argument.get_long_help().map(ToString::to_string),
            is_hidden: argument.is_hide_set(),
            is_required: argument.is_required_set(),
            is_path: argument.get_value_hint() == ValueHint::AnyPath,
            requires_equals: argument.is_require_equals_set(),
            conflicts: strings(conflicts.iter().map(|other| other.get_id())),
            value_count: argument
                .get_num_args()
                .map(|count| (count.min_values(), count.max_values())),
            value_names: strings(argument.get_value_names().unwrap_or_default()),
            defaults: strings(defaults.map(|value| value.display())),
            choices: choices
                .map(|choice| {
                    (
                        choice.get_name().to_owned(),
                        choice.get_help().map(ToString::to_string),
                    )
                })
                .collect(),
        }
    }

    fn to_arg(&self) -> Arg {
        let mut argument = Arg::new(&self.id)
            .action(match self.action {
                Action::Flag => ArgAction::SetTrue,
                Action::Set => ArgAction::Set,
                Action::Append => ArgAction::Append,
            })
            .short(self.short)
            .long(optional(&self.long))
            .visible_aliases(&self.aliases)
            .env(optional(&self.variable))
            .help_heading(optional(&self.heading))
            .help(optional(&self.help))
            .long_help(optional(&self.long_help))
            .hide(self.is_hidden)
            .required(self.is_required)
            .require_equals(self.requires_equals)
            .conflicts_with_all(&self.conflicts)
            .value_names(&self.value_names)
            .default_values(&self.defaults);
        if self.is_path {
            argument = argument.value_hint(ValueHint::AnyPath);
        }
        if let Some((least, most)) = self.value_count {
            argument = argument.num_args(least..=most);
        }
        if !self.choices.is_empty() {
            let choices = self
                .choices
                .iter()
                .map(|(name, help)| PossibleValue::new(name).help(optional(help)));
            argument = argument.value_parser(PossibleValuesParser::new(choices));
        }
        argument
    }
}

fn strings(values: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

/// Converts an optional text to the form that clap's setters take.
fn optional<T: From<String>>(text: &Option<String>) -> Resettable<T> {
    text.clone().map(T::from).into()
}
