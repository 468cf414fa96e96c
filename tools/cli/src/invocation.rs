//! Reads and parses the arguments of the process.

use std::ffi::OsString;

use clap::builder::Resettable;
use clap::error::ErrorKind;
use clap::{ArgMatches, Command, FromArgMatches};

use crate::forwarded::edit_subcommand;
use crate::suggestions::add_equivalent;

/// The arguments of this process, starting with the program's name, in the order that [`parse`] expects.
pub fn arguments() -> Vec<OsString> {
    move_connection_flags(std::env::args_os())
}

/// Parses `arguments`. For `--help`, `--version` and invalid arguments, prints the text and exits.
pub fn parse<T: FromArgMatches>(definition: Command, arguments: &[OsString]) -> (T, ArgMatches) {
    try_matches(definition, arguments)
        .and_then(|matches| Ok((T::from_arg_matches(&matches)?, matches)))
        .unwrap_or_else(|error| add_equivalent(error).exit())
}

/// Parses `arguments`, and refuses a flag without the one that it requires.
///
/// clap waives a requirement if the required flag conflicts with a given one. The first flag would then be ignored, as `--exec`
/// is next to `--partition`, which excludes `--share`. So the arguments are also parsed without the conflicts.
///
/// # Errors
/// For invalid arguments, `--help` and `--version`.
pub fn try_matches(definition: Command, arguments: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let matches = definition.clone().try_get_matches_from(arguments)?;
    match without_conflicts(definition, &matches).try_get_matches_from(arguments) {
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => Err(error),
        _ => Ok(matches),
    }
}

/// Removes the conflicts of the subcommand that `matches` has chosen.
fn without_conflicts(command: Command, matches: &ArgMatches) -> Command {
    match matches.subcommand() {
        Some((name, matches)) => {
            edit_subcommand(command, name, |child| without_conflicts(child, matches))
        }
        None => command.mut_args(|argument| argument.conflicts_with(Resettable::<clap::Id>::Reset)),
    }
}

/// Moves `-b` and `--profile` from before the command to after it. They are not global flags,
/// because only client commands accept them.
fn move_connection_flags(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    const FLAGS: [&str; 5] = [
        "-b",
        "--bootstrap",
        "--bootstrap-server",
        "--brokers",
        "--profile",
    ];
    let mut rest = arguments.peekable();
    let mut kept = Vec::from_iter(rest.next());
    let mut moved = Vec::new();
    while let Some(flag) = rest.next_if(|argument| argument.as_encoded_bytes().starts_with(b"-")) {
        let text = flag.to_string_lossy();
        let value = rest.next_if(|_| text == "--output" || FLAGS.contains(&&*text));
        let target = if FLAGS.iter().any(|name| text.starts_with(name)) {
            &mut moved
        } else {
            &mut kept
        };
        target.extend([flag].into_iter().chain(value));
    }
    kept.extend(std::iter::from_fn(|| {
        rest.next_if(|argument| argument != "--")
    }));
    kept.into_iter().chain(moved).chain(rest).collect()
}
