//! The `corelog` binary: parses the command line and calls the library crates.
// The futures of the mirror wrap the deeply nested ones of the client.
#![recursion_limit = "256"]

mod command;
mod console;
mod failure;
mod logging;
mod notify;
mod output;
mod profile;
mod schemas;
mod secret;
mod settings;
mod signals;
mod suggestions;
mod table;
mod units;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use crate::failure::Failure;
use crate::output::{FormatFlags, Output};

/// A Kafka-compatible, thread-per-core distributed log.
#[derive(Debug, Parser)]
#[command(name = "corelog", version)]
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
    /// Start a development broker on loopback, without configuration.
    Dev(command::broker::DevArguments),
    /// Start a broker configured by a file, environment variables and flags.
    Serve(command::broker::ServeArguments),
    /// Create, list, describe and delete topics.
    #[command(subcommand)]
    Topic(command::topic::TopicCommand),
    /// List the topics, like `corelog topic list`.
    Ls(command::topic::ListArguments),
    /// Publish arguments, or the lines of a file or standard input, as records.
    #[command(visible_alias = "produce")]
    Publish(command::publish::PublishArguments),
    /// Print the records of a topic, or run a command for each.
    Consume(command::consume::ConsumeArguments),
    /// Find messages by key, id, header, text and time.
    Search(command::search::SearchArguments),
    /// Show what has happened to the messages with a key or an id in each group, and how to unblock them.
    Trace(command::trace::TraceArguments),
    /// Inspect and manage consumer groups and share groups.
    #[command(subcommand)]
    Group(command::group::GroupCommand),
    /// Inspect and abort transactions.
    #[command(subcommand, visible_alias = "txn")]
    Transaction(command::transaction::TransactionCommand),
    /// Inspect and redrive dead letters.
    #[command(subcommand)]
    Dlq(command::dlq::DlqCommand),
    /// Show cluster status and manage brokers, replicas and leaders.
    #[command(subcommand)]
    Cluster(command::cluster::ClusterCommand),
    /// Check the object store, and restore topics from it.
    #[command(subcommand)]
    Store(command::store::StoreCommand),
    /// Mirror topics to a cluster in another region, and switch between the two.
    #[command(subcommand)]
    Mirror(command::mirror::MirrorCommand),
    /// Create, list, describe, alter and delete tenants.
    #[command(subcommand)]
    Tenant(command::tenant::TenantCommand),
    /// Manage users, their roles and their passwords.
    #[command(subcommand)]
    User(command::user::UserCommand),
    /// Create, list and delete access rules.
    #[command(subcommand)]
    Acl(command::acl::AclCommand),
    /// Set, remove and show the quotas of a tenant.
    #[command(subcommand)]
    Quota(command::quota::QuotaCommand),
    /// Show the user, role and tenant of the configured credentials.
    Whoami(command::user::WhoamiArguments),
    /// Read segment files, or accept their loss, without a broker.
    #[command(subcommand)]
    Log(command::log::LogCommand),
    /// Check a cluster end to end for lost, duplicated and delayed messages.
    Canary(command::canary::CanaryArguments),
    /// Generate load and measure broker performance.
    #[command(subcommand)]
    Bench(command::bench::BenchCommand),
    /// Measure the hardware, calibrate settings and plan capacity.
    #[command(subcommand)]
    Tune(command::tune::TuneCommand),
    /// Print a shell completion script.
    Completion(command::shell::CompletionArguments),
    /// Write manual pages, one for each command.
    Man(command::shell::ManArguments),
}

fn main() -> ExitCode {
    let command_line = CommandLine::try_parse_from(move_connection_flags(std::env::args_os()))
        .unwrap_or_else(|error| suggestions::add_equivalent(error).exit());
    let output = Output::new(command_line.format);
    match run(command_line.command, &output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => output.failure(&failure),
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
    let (mut kept, mut moved) = (Vec::from_iter(rest.next()), Vec::new());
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

fn run(command: Command, output: &Output) -> Result<(), Failure> {
    match command {
        Command::Dev(arguments) => command::broker::dev(&arguments, output),
        Command::Serve(arguments) => command::broker::serve(arguments, output),
        Command::Topic(command) => command::topic::run(&command, output),
        Command::Ls(arguments) => {
            command::topic::run(&command::topic::TopicCommand::List(arguments), output)
        }
        Command::Publish(arguments) => command::publish::run(&arguments, output),
        Command::Consume(arguments) => command::consume::run(&arguments, output),
        Command::Search(arguments) => command::search::run(&arguments, output),
        Command::Trace(arguments) => command::trace::run(&arguments, output),
        Command::Group(command) => command::group::run(&command, output),
        Command::Transaction(command) => command::transaction::run(&command, output),
        Command::Dlq(command) => command::dlq::run(&command, output),
        Command::Cluster(command) => command::cluster::run(&command, output),
        Command::Store(command) => command::store::run(&command, output),
        Command::Mirror(command) => command::mirror::run(&command, output),
        Command::Tenant(command) => command::tenant::run(&command, output),
        Command::User(command) => command::user::run(&command, output),
        Command::Acl(command) => command::acl::run(&command, output),
        Command::Quota(command) => command::quota::run(&command, output),
        Command::Whoami(arguments) => command::user::whoami(&arguments, output),
        Command::Log(command) => command::log::run(&command, output),
        Command::Canary(arguments) => command::canary::run(&arguments, output),
        Command::Bench(command) => command::bench::run(&command, output),
        Command::Tune(command) => command::tune::run(&command, output),
        Command::Completion(arguments) => {
            command::shell::completion(CommandLine::command(), &arguments)
        }
        Command::Man(arguments) => command::shell::man(CommandLine::command(), &arguments, output),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;

    #[test]
    fn command_line_definition_is_consistent() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn documented_commands_parse() {
        for line in [
            "corelog dev --data-dir d --cores 2 --kafka-port 0 --http-port 0 --json",
            "corelog serve --config f.toml",
            "corelog serve --print-settings",
            "corelog serve --print-settings=markdown",
            "corelog topic create t --partitions 3 --config retention.ms=1000",
            "corelog topic list --bootstrap h:1",
            "corelog topic describe t --json",
            "corelog topic delete t",
            "corelog publish t --file f --key-field 1 --field-separator ,",
            "corelog publish t --key K",
            "corelog consume t --group g --from earliest --max-records 5",
            "corelog consume t --from 2026-01-02T03:04:05Z",
            "corelog consume t --from 17",
            "corelog trace t --key K --group g --since 1h",
            "corelog trace t --partition 0 --offset 7",
            "corelog group list",
            "corelog group describe g",
            "corelog group reset g --topic t --to earliest --partitions 0,2 --dry-run",
            "corelog group delete g",
            "corelog dev --zones 3 --json",
            "corelog cluster status --json",
            "corelog cluster health",
            "corelog cluster wait --bootstrap h:1",
            "corelog cluster move-leader t 0 --to 2 --http h:1",
            "corelog cluster move-replica t 0 --from 1 --to 2",
            "corelog cluster add-replica t 0 --to 2",
            "corelog cluster reassign t 0 --replicas 2,1",
            "corelog cluster cancel-moves t 0",
            "corelog cluster rebalance --dry-run",
            "corelog cluster raise-replication t --to 3",
            "corelog cluster cordon 2",
            "corelog cluster uncordon 2",
            "corelog cluster drain 2",
            "corelog cluster undrain 2",
            "corelog cluster drive list --broker 2 --topic t",
            "corelog cluster drive drain 2 /mnt/a --no-wait",
            "corelog cluster drive undrain 2 /mnt/a",
            "corelog cluster drive move-replica t 0 --broker 2 --to /mnt/b",
            "corelog cluster decommission 2 --wait",
            "corelog cluster unsafe-recover t 0 --survivors 1,2 --accept-loss-from 7",
            "corelog log verify p",
            "corelog log inspect p --json",
            "corelog bench publish --bootstrap h:1 --topic t --partitions 4 --producers 2 \
             --record-bytes 100 --batch-bytes 1000 --in-flight 4 --linger-ms 1 --keys 10 --rate max \
             --seconds 1 --broker-pid 1 --json",
            "corelog bench publish --topic t --rate 1000",
            "corelog bench consume --topic t --seconds 1",
            "corelog bench round-trip --topic t --rate 1000 --seconds 1",
            "corelog tune disk --data-dir d --seconds 12 --json",
            "corelog tune probe --data-dir d --cores 4 --json",
            "corelog tune apply --data-dirs a,b --cpus 2-15 --execute",
            "corelog tune net --seconds 30 --connections 16 --json",
            "corelog tune net --listen 0.0.0.0:9100",
            "corelog tune net --connect h:9100",
            "corelog tune core --data-dir d --seconds 27 --json",
            "corelog tune plan --partition-mb-per-s 40 --partition-records-per-s 40000 --json",
            "corelog tune plan --calibration f.toml --steady-records-per-s 200k --retention 7d",
            "corelog tune report f.toml --compare g.toml --html page.html",
            "corelog topic list --output json",
            "corelog --output table topic list",
            "corelog serve --memory-bytes-per-core 1GiB --control-lease-ms 7d --preallocation-bytes auto",
            "corelog bench publish -t t -p 2 --record-bytes 1KiB --seconds 1m --linger-ms 1s",
            "corelog bench consume -t t --fetch-bytes 1MiB",
            "corelog tune calibrate --restart --minutes 1h --target-p99-ms 1s",
            "corelog completion bash",
            "corelog man pages",
        ] {
            let parsed = CommandLine::try_parse_from(line.split_whitespace());
            assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
        }
    }

    #[test]
    fn conflicting_or_invalid_arguments_are_usage_errors() {
        for line in [
            "corelog",
            "corelog publish",
            "corelog publish t --key K --key-field 1",
            "corelog publish t --key-field 0",
            "corelog consume t --share",
            "corelog consume t -g g --share --concurrency 0",
            "corelog consume t -g g --share --lease 2h",
            "corelog trace t",
            "corelog trace t --offset 7",
            "corelog group skip g -t t",
            "corelog dlq list g -t t --since 5",
            "corelog consume t -t u",
            "corelog consume t -f %z",
            "corelog consume t --from 12:00:00",
            "corelog topic create t -c retention.ms=1GiB",
            "corelog tune disk --seconds 2h",
            "corelog consume t --from yesterday",
            "corelog bench publish --topic t --rate fast",
            "corelog bench publish --topic t --record-bytes 99999999999",
            "corelog bench round-trip --topic t --batch-bytes 99999999999",
            "corelog bench publish --topic t --keys 99999999999",
            "corelog bench publish --topic t --seconds 18446744073709551615",
            "corelog bench run steady --set busy_poll_us",
            "corelog topic create t --partitions 0",
            "corelog serve --config f --cores many",
            "corelog topic list --json --output table",
            "corelog topic list --output xml",
            "corelog completion",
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
