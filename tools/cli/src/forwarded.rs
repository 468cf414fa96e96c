//! The commands that `corelog` forwards to `corelog-bench`. Both programs take the same arguments for them.

use std::ffi::OsString;

use clap::Command;

/// The path and the summary of each command. Its subcommands are forwarded too.
const COMMANDS: [(&[&str], &str); 8] = [
    (&["bench"], "Generate load and measure broker performance"),
    (
        &["tune", "disk"],
        "Measure durable appends and reads using the broker's I/O path",
    ),
    (
        &["tune", "net"],
        "Measure network performance by message size, over loopback or between two machines",
    ),
    (
        &["tune", "core"],
        "Measure the CPU cost of receiving, verifying, appending and sending a record",
    ),
    (
        &["tune", "plan"],
        "Size a cluster for a workload from measurements",
    ),
    (
        &["tune", "report"],
        "Write an HTML report of a calibration with plots and raw data, optionally compared with another",
    ),
    (
        &["tune", "calibrate"],
        "Find the highest sustainable publish rates and the best broker settings for this machine, or the highest \
         keyed rates of an existing cluster",
    ),
    (
        &["tune", "check"],
        "Measure three workloads and compare the results with a calibration's predictions",
    ),
];

/// The hidden command with which `corelog-bench` prints its [`Definition`](crate::definition::Definition).
pub const DEFINITION_COMMAND: &str = "definition";

/// Gives each forwarded command its summary, and adds a placeholder for those that `root` lacks.
pub fn declare(root: Command) -> Command {
    COMMANDS.iter().fold(root, |root, (path, summary)| {
        declare_at(root, path, summary)
    })
}

fn declare_at(command: Command, path: &[&str], summary: &'static str) -> Command {
    match path {
        [] => command.about(summary).long_about(None),
        [name, rest @ ..] => {
            edit_subcommand(command, name, |child| declare_at(child, rest, summary))
        }
    }
}

/// Applies `edit` to the subcommand `name`, which is added if it is missing. Keeps the order of the subcommands.
pub(crate) fn edit_subcommand(
    parent: Command,
    name: &str,
    edit: impl Fn(Command) -> Command,
) -> Command {
    if parent.find_subcommand(name).is_none() {
        return parent.subcommand(edit(Command::new(name.to_owned())));
    }
    parent.mut_subcommands(|child| {
        if child.get_name() == name {
            edit(child)
        } else {
            child
        }
    })
}

/// Whether `arguments`, from [`crate::invocation::arguments`], run a forwarded command or ask for its help.
pub fn is_forwarded(arguments: &[OsString]) -> bool {
    let mut rest = arguments
        .iter()
        .skip(1)
        .map(|argument| argument.to_string_lossy());
    let mut words = Vec::new();
    while let Some(argument) = rest.next() {
        if argument == "--output" {
            rest.next();
        } else if !(argument == "help" || argument == "--json" || argument.starts_with("--output="))
        {
            words.push(argument);
        }
    }
    let words = Vec::from_iter(words.iter().map(|word| &**word));
    COMMANDS.iter().any(|(path, _)| words.starts_with(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forwards(line: &str) -> bool {
        is_forwarded(&Vec::from_iter(line.split(' ').map(OsString::from)))
    }

    #[test]
    fn commands_are_recognized_behind_global_flags_and_help() {
        for line in [
            "corelog bench",
            "corelog bench publish --help",
            "corelog --json bench publish",
            "corelog --output json tune --output=table disk",
            "corelog help bench run",
            "corelog tune help plan",
        ] {
            assert!(forwards(line), "{line}");
        }
        for line in [
            "corelog",
            "corelog --help bench",
            "corelog --output bench",
            "corelog publish bench",
            "corelog tune",
            "corelog tune --help",
            "corelog tune probe --data-dir disk",
            "corelog tune apply",
        ] {
            assert!(!forwards(line), "{line}");
        }
    }
}
