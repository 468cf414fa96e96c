//! Formats the commands that messages suggest, so that they are safe to paste into a shell.
//!
//! Clients choose the names of groups and the keys of messages, and an operator runs the command. [`quote`] keeps the shell from
//! interpreting such text, and [`ShellCommand`] also keeps `corelog` from taking it for a flag.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::{self, Display};

/// Whether a character controls a terminal, breaks a line or reorders the text around it.
pub fn controls_terminal(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// Returns `word` as one argument for a shell, in printable characters. A word that needs no quotes gets none.
pub fn quote(word: impl Display) -> String {
    let word = word.to_string();
    let is_plain =
        |character: char| character.is_alphanumeric() || "-_./:=,@%+".contains(character);
    if word.contains(controls_terminal) {
        // Between plain quotes, the character would be escaped for the terminal, and the argument would change.
        format!("$'{}'", String::from_iter(word.chars().map(spell)))
    } else if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        // zsh expands a leading equals sign.
        word
    } else {
        // A backslash stays outside the quotes, because fish interprets it inside them.
        let quoted = word.chars().map(|character| match character {
            '\'' | '\\' => format!("'\\{character}'"),
            _ => character.into(),
        });
        format!("'{}'", String::from_iter(quoted))
    }
}

/// Spells a character for `$'...'`. The result has no quote, so it stays inert in a shell that lacks this syntax.
fn spell(character: char) -> String {
    match character {
        // No argument can contain it. A shell would cut the word there, and the rest could be the name of something else.
        '\0' => r"\134x00".into(),
        _ if matches!(character, '\'' | '\\') || controls_terminal(character) => {
            let bytes = character.to_string().into_bytes();
            String::from_iter(bytes.iter().map(|byte| format!("\\{byte:03o}")))
        }
        _ => character.into(),
    }
}

/// A command line of `corelog`, which `Display` prints.
#[derive(Clone, Debug)]
#[must_use]
pub struct ShellCommand {
    subcommand: &'static str,
    operands: Vec<String>,
    flags: String,
}

impl ShellCommand {
    /// Starts a command such as `dlq list`.
    pub fn new(subcommand: &'static str) -> Self {
        Self {
            subcommand,
            operands: Vec::new(),
            flags: String::new(),
        }
    }

    /// Adds a positional argument.
    pub fn operand(mut self, value: impl Display) -> Self {
        self.operands.push(value.to_string());
        self
    }

    /// Adds `--name`.
    pub fn flag(mut self, name: &'static str) -> Self {
        self.flags += &format!(" --{name}");
        self
    }

    /// Adds `--name VALUE`.
    pub fn option(mut self, name: &'static str, value: impl Display) -> Self {
        self.flags += &format!(" {}", option(name, value));
        self
    }
}

/// Returns `--name VALUE`, for a message that suggests a flag without its command.
pub fn option(name: &'static str, value: impl Display) -> String {
    let value = value.to_string();
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("--{name}{separator}{}", quote(value))
}

impl Display for ShellCommand {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            subcommand,
            operands,
            flags,
        } = self;
        let words = String::from_iter(operands.iter().map(|word| format!(" {}", quote(word))));
        if operands.iter().any(|word| word.starts_with('-')) {
            write!(formatter, "corelog {subcommand}{flags} --{words}")
        } else {
            write!(formatter, "corelog {subcommand}{words}{flags}")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// The arguments that a program receives for `words`.
    fn arguments(shell: &str, words: &str) -> Vec<String> {
        let script = format!("printf '%s\\0' {words}");
        let output = Command::new(shell).args(["-c", &script]).output();
        let printed = String::from_utf8(output.expect("the shell runs").stdout).expect("UTF-8");
        Vec::from_iter(printed.split_terminator('\0').map(String::from))
    }

    #[test]
    fn shell_passes_every_word_on_unchanged() {
        let printable = [
            "",
            "a b",
            "a$(echo b)",
            "`echo b`",
            r"\'; echo b #",
            "~",
            "*",
            "{a,b}",
            "=ls",
            "é!",
        ];
        let controls = ["a\nb", "\x1b]0;title\x07", "\t1'\\", "\u{202e}$(echo b)"];
        for word in printable.iter().chain(&controls) {
            let quoted = quote(word);
            assert!(!quoted.contains(controls_terminal), "{quoted:?}");
            assert_eq!(arguments("bash", &quoted), [*word]);
        }
        for word in printable {
            assert_eq!(arguments("sh", &quote(word)), [word]);
        }
    }

    #[test]
    fn nul_does_not_cut_a_name_down_to_another() {
        assert_eq!(arguments("bash", &quote("billing\0x")), [r"billing\x00x"]);
    }

    #[test]
    fn names_do_not_become_flags() {
        let list = |group, topic| {
            ShellCommand::new("dlq list")
                .operand(group)
                .option("topic", topic)
                .to_string()
        };
        assert_eq!(
            list("workers", "jobs"),
            "corelog dlq list workers --topic jobs"
        );
        assert_eq!(
            list("--http=other", "-j"),
            "corelog dlq list --topic=-j -- --http=other"
        );
    }
}
