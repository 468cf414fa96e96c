//! Formats commands that a user can paste into a shell.

use std::ffi::{OsStr, OsString};

/// Quotes and joins arguments for a POSIX shell.
pub fn shell_command<'a>(argv: impl Iterator<Item = &'a OsString>) -> String {
    argv.map(|argument| shell_quote(argument))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Quotes an argument for a POSIX shell, if necessary.
pub fn shell_quote(argument: &OsStr) -> String {
    let argument = argument.to_string_lossy();
    let is_plain =
        |character: char| character.is_alphanumeric() || "-_./:=,@%+".contains(character);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        argument.into_owned()
    } else {
        format!("'{}'", argument.replace('\'', "'\\''"))
    }
}
