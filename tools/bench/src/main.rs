//! The `corelog-bench` binary: benchmarks, calibration runs, the acceptance test and the fault matrix.
//!
//! `corelog` runs it for the commands of [`corelog_cli::forwarded`].

mod bench;
mod tune;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
// Hardware measurements need the broker's allocator.
use corelog_allocator as _;
use corelog_cli::definition::Definition;
use corelog_cli::failure::Failure;
use corelog_cli::forwarded::{self, DEFINITION_COMMAND};
use corelog_cli::invocation;
use corelog_cli::output::{FormatFlags, Output};

/// Benchmarks and measurements for corelog. `corelog bench` and `corelog tune` run this program with their arguments.
#[derive(Debug, Parser)]
#[command(name = "corelog-bench", version)]
struct CommandLine {
    #[command(flatten)]
    format: FormatFlags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[allow(
    clippy::large_enum_variant,
    reason = "constructed once and matched immediately"
)]
enum Command {
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Measure the hardware, calibrate settings and plan capacity.
    #[command(subcommand)]
    Tune(tune::TuneCommand),
    /// Print the commands and their flags as JSON, for `corelog completion` and `corelog man`.
    #[command(name = DEFINITION_COMMAND, hide = true)]
    Definition,
}

fn definition() -> clap::Command {
    forwarded::declare(CommandLine::command())
}

fn main() -> ExitCode {
    corelog_runtime::dns::avoid_nss_modules();
    let (command_line, _) =
        invocation::parse::<CommandLine>(definition(), &invocation::arguments());
    let output = Output::new(command_line.format);
    match run(&command_line.command, &output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => output.failure(&failure),
    }
}

fn run(command: &Command, output: &Output) -> Result<(), Failure> {
    match command {
        Command::Bench(command) => bench::run(command, output),
        Command::Tune(command) => tune::run(command, output),
        Command::Definition => {
            Output::JSON.result(&Definition::of(&definition()), |_| String::new())
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use clap::Args;
    use corelog_cli::definition::leaves;
    use corelog_harness::reference::{assert_generated, code, table};

    use super::*;

    #[test]
    fn command_line_definition_is_consistent() {
        definition().debug_assert();
    }

    #[test]
    fn forwarded_commands_are_the_implemented_ones() {
        let paths = |root| Vec::from_iter(leaves(&root).into_iter().map(|(path, _)| path));
        assert_eq!(paths(definition()), paths(CommandLine::command()));
        for path in paths(definition()) {
            let arguments = Vec::from_iter(path.split(' ').map(Into::into));
            assert!(forwarded::is_forwarded(&arguments), "{path}");
        }
    }

    #[test]
    fn printed_definition_reproduces_the_help() {
        let text = serde_json::to_string(&Definition::of(&definition())).unwrap();
        let parsed: Definition = serde_json::from_str(&text).unwrap();
        let copy = parsed.add_to(FormatFlags::augment_args(clap::Command::new(
            "corelog-bench",
        )));
        copy.clone().debug_assert();
        let help = |root| {
            let leaves = leaves(&root).into_iter();
            Vec::from_iter(
                leaves.map(|(path, mut leaf)| (path, leaf.render_long_help().to_string())),
            )
        };
        assert_eq!(help(copy), help(definition()));
    }

    #[test]
    fn reference_lists_the_benchmarks() {
        let root = definition();
        let commands = leaves(root.find_subcommand("bench").unwrap()).into_iter();
        let rows = commands.map(|(path, leaf)| {
            [
                code(&format!("corelog {path}")),
                leaf.get_about().unwrap().to_string(),
            ]
        });
        assert_generated(
            "docs/cli.md",
            "benchmarks",
            &table(["Command", "Purpose"], rows),
        );
    }

    #[test]
    fn valid_arguments_parse() {
        for line in [
            "corelog bench publish --bootstrap h:1 --topic t --partitions 4 --producers 2 \
             --record-bytes 100 --batch-bytes 1000 --in-flight 4 --linger 1ms --keys 10 --rate max \
             --duration 1s --broker-pid 1 --json",
            "corelog bench publish --topic t --rate 1000",
            "corelog bench consume --topic t --duration 1s",
            "corelog bench round-trip --topic t --rate 1000 --duration 1s",
            "corelog tune disk --data-dir d --duration 12s --json",
            "corelog tune net --duration 30s --connections 16 --json",
            "corelog tune net --listen 0.0.0.0:9100",
            "corelog tune net --connect h:9100",
            "corelog tune core --data-dir d --duration 27s --json",
            "corelog tune plan --partition-mb-per-s 40 --partition-records-per-s 40000 --json",
            "corelog tune plan --calibration f.toml --steady-records-per-s 200k --retention 7d",
            "corelog tune report f.toml --compare g.toml --html page.html",
            "corelog bench publish -t t -p 2 --record-bytes 1KiB --duration 1m --linger 1s",
            "corelog bench consume -t t --fetch-bytes 1MiB",
            "corelog tune calibrate --restart --max-duration 1h --target-p99 1s",
        ] {
            let parsed = CommandLine::try_parse_from(line.split_whitespace());
            assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
        }
    }

    #[test]
    fn conflicting_or_invalid_arguments_are_usage_errors() {
        for line in [
            "corelog tune disk --duration 2h",
            "corelog bench publish --topic t --rate fast",
            "corelog bench publish --topic t --record-bytes 99999999999",
            "corelog bench round-trip --topic t --batch-bytes 99999999999",
            "corelog bench publish --topic t --keys 99999999999",
            "corelog bench publish --topic t --duration 18446744073709551615s",
            "corelog bench run steady --set busy_poll_us",
            "corelog tune net --listen h:1 --connect h:1",
            "corelog tune net --connections 100000",
            "corelog tune plan --calibration f.toml --partition-mb-per-s 40",
            "corelog tune plan --retention soon",
            "corelog tune report",
        ] {
            let parsed = CommandLine::try_parse_from(line.split_whitespace());
            assert!(parsed.is_err(), "{line}");
        }
    }
}
