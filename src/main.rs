//! The `corelog` binary: parses the command line and calls the library crates.
// The futures of the mirror wrap the deeply nested ones of the client.
#![recursion_limit = "256"]

mod bench_program;
mod command;
mod console;
mod logging;
mod notify;
mod schemas;
mod settings;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use corelog_cli::{
    escape, failure, forwarded, invocation, output, profile, secret, signals, stderr, table, units,
};
use corelog_node::redact_urls;

use crate::command::confirmation;
use crate::command::consume::exec::guard;
use crate::failure::Failure;
use crate::output::{FormatFlags, Output};

/// Display order that lists a command after those that [`forwarded::declare`] appends.
const AFTER_FORWARDED: usize = 900;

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
    /// Create, list, describe, alter and delete topics.
    #[command(subcommand)]
    Topic(command::topic::TopicCommand),
    /// List the topics, like `corelog topic list`.
    Ls(command::tenant::TenantConnection),
    /// Publish arguments, or the lines of a file or standard input, as records.
    #[command(visible_alias = "produce")]
    Publish(command::publish::PublishArguments),
    /// Print the records of a topic, run a command for each, or send each to an HTTP handler.
    Consume(command::consume::ConsumeArguments),
    /// Find messages by key, id, header, text and time.
    Search(command::search::SearchArguments),
    /// Show what has happened to the messages with a key or an id in each group, and how to unblock them.
    Trace(command::trace::TraceArguments),
    /// List what needs attention: health problems, paused keys, dead letters, lag, expiring messages and quotas.
    Attention(corelog_cli::http_client::ConnectionArguments),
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
    /// Write tenants, users, ACLs, quotas, topics and settings as a file.
    Export(command::declarations::ExportArguments),
    /// Make the cluster match such files, after showing the plan.
    Apply(command::declarations::ApplyArguments),
    /// Prepare and verify a move from Apache Kafka.
    #[command(subcommand)]
    Migrate(command::migrate::MigrateCommand),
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
    /// Save the connection settings of clusters, and switch between them.
    #[command(subcommand)]
    Profile(command::profile::ProfileCommand),
    /// Collect diagnostics.
    #[command(subcommand)]
    Debug(command::debug::DebugCommand),
    /// Read segment files, or accept their loss, without a broker.
    #[command(subcommand)]
    Log(command::log::LogCommand),
    /// Check a cluster end to end for lost, duplicated and delayed messages.
    Canary(command::canary::CanaryArguments),
    /// Measure the hardware, calibrate settings and plan capacity.
    #[command(subcommand)]
    Tune(command::tune::TuneCommand),
    /// Print a shell completion script.
    #[command(display_order = AFTER_FORWARDED)]
    Completion(command::shell::CompletionArguments),
    /// Write manual pages, one for each command.
    #[command(display_order = AFTER_FORWARDED)]
    Man(command::shell::ManArguments),
}

fn definition() -> clap::Command {
    forwarded::declare(CommandLine::command())
}

fn main() -> ExitCode {
    corelog_runtime::dns::avoid_nss_modules();
    let arguments = invocation::arguments();
    if arguments.first().is_some_and(|name| name == guard::PROGRAM) {
        return guard::main();
    }
    if forwarded::is_forwarded(&arguments) {
        let Err(failure) = bench_program::exec(&arguments);
        return Output::from_arguments(&arguments).failure(&failure);
    }
    let (command_line, matches) = invocation::parse::<CommandLine>(definition(), &arguments);
    let output = Output::new(command_line.format);
    let mut outcome = run(command_line.command, &output);
    if confirmation::is_destructive(&matches) {
        outcome = confirmation::name_cluster(outcome, output);
    }
    match outcome {
        Ok(()) => {
            stderr::drain();
            ExitCode::SUCCESS
        }
        Err(failure) => output.failure(&Failure {
            message: redact_urls(&failure.message),
            ..failure
        }),
    }
}

fn run(command: Command, output: &Output) -> Result<(), Failure> {
    match command {
        Command::Dev(arguments) => command::broker::dev(&arguments, output),
        Command::Serve(arguments) => command::broker::serve(arguments, output),
        Command::Topic(command) => command::topic::run(&command, output),
        Command::Ls(connection) => command::topic::list(&connection, output),
        Command::Publish(arguments) => command::publish::run(&arguments, output),
        Command::Consume(arguments) => command::consume::run(&arguments, output),
        Command::Search(arguments) => command::search::run(&arguments, output),
        Command::Trace(arguments) => command::trace::run(&arguments, output),
        Command::Attention(connection) => command::attention::run(&connection, output),
        Command::Group(command) => command::group::run(&command, output),
        Command::Transaction(command) => command::transaction::run(&command, output),
        Command::Dlq(command) => command::dlq::run(&command, output),
        Command::Cluster(command) => command::cluster::run(&command, output),
        Command::Store(command) => command::store::run(&command, output),
        Command::Mirror(command) => command::mirror::run(&command, output),
        Command::Export(arguments) => command::declarations::export(&arguments, output),
        Command::Apply(arguments) => command::declarations::apply(&arguments, output),
        Command::Migrate(command) => command::migrate::run(&command, output),
        Command::Tenant(command) => command::tenant::run(&command, output),
        Command::User(command) => command::user::run(&command, output),
        Command::Acl(command) => command::acl::run(&command, output),
        Command::Quota(command) => command::quota::run(&command, output),
        Command::Whoami(arguments) => command::user::whoami(&arguments, output),
        Command::Profile(command) => command::profile::run(&command, output),
        Command::Debug(command) => command::debug::run(&command, output),
        Command::Log(command) => command::log::run(&command, output),
        Command::Canary(arguments) => command::canary::run(&arguments, output),
        Command::Tune(command) => command::tune::run(&command, output),
        Command::Completion(arguments) => command::shell::completion(
            bench_program::add_commands(definition(), output),
            &arguments,
        ),
        Command::Man(arguments) => command::shell::man(
            bench_program::add_commands(definition(), output),
            &arguments,
            output,
        ),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_cli::definition::leaves;
    use corelog_harness::reference::{assert_generated, code, table};

    use super::*;

    #[test]
    fn command_line_definition_is_consistent() {
        definition().debug_assert();
    }

    #[test]
    fn reference_lists_the_commands() {
        let root = definition();
        let commands = root.get_subcommands().filter(|child| !child.is_hide_set());
        let rows = commands.map(|command| {
            let paths = leaves(command).into_iter();
            let names = paths.filter_map(|(path, _)| Some(code(path.split_once(' ')?.1)));
            [
                code(&format!("corelog {}", command.get_name())),
                command.get_about().unwrap().to_string(),
                Vec::from_iter(names).join(", "),
            ]
        });
        let header = ["Command", "Purpose", "Subcommands"];
        assert_generated("docs/cli.md", "commands", &table(header, rows));
    }

    #[test]
    fn valid_arguments_parse() {
        for line in [
            "corelog dev --data-dir d --cores 2 --kafka-port 0 --http-port 0 --json",
            "corelog serve --config f.toml",
            "corelog serve --print-settings",
            "corelog topic create t --partitions 3 --config retention.ms=1s",
            "corelog topic alter t -c retention.ms=7",
            "corelog quota set t --burst-ms 100",
            "corelog topic list --bootstrap h:1",
            "corelog topic describe t --json",
            "corelog topic delete t u --yes",
            "corelog publish t --file f --key-field 1 --field-separator ,",
            "corelog publish t --key K",
            "corelog consume t --group g --from earliest --max-records 5",
            "corelog consume t --from 2026-01-02T03:04:05Z",
            "corelog consume t --from 17",
            "corelog trace t --key K --group g --from 1h",
            "corelog trace t --partition 0 --offset 7",
            "corelog group list",
            "corelog group describe g",
            "corelog group reset g --topic t --to earliest --partition 0,2 --dry-run",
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
            "corelog cluster cordon 2 --cancel",
            "corelog cluster drain 2",
            "corelog cluster drain 2 --cancel",
            "corelog cluster drive list --broker 2 --topic t",
            "corelog cluster drive drain 2 /mnt/a --no-wait",
            "corelog cluster drive drain 2 /mnt/a --cancel",
            "corelog cluster drive move-replica t 0 --broker 2 --to /mnt/b",
            "corelog cluster decommission 2 --no-wait",
            "corelog cluster decommission 2 --cancel",
            "corelog cluster unsafe-recover t 0 --survivors 1,2 --accept-loss-from 7",
            "corelog log verify p",
            "corelog log inspect p --json",
            "corelog tune probe --data-dir d --cores 4 --json",
            "corelog tune apply --data-dirs a,b --cpus 2-15 --execute",
            "corelog topic list --output json",
            "corelog --output table topic list",
            "corelog serve --memory-bytes-per-core 1GiB --control-lease-ms 7d --preallocation-bytes auto",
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
            "corelog dlq list g -t t --from 5",
            "corelog consume t -t u",
            "corelog consume t -f %z",
            "corelog consume t --from 12:00:00",
            "corelog topic create t -c retention.ms=1GiB",
            "corelog topic alter t -c retention.ms=86,400s",
            "corelog cluster latency --duration 7",
            "corelog consume t --from yesterday",
            "corelog topic create t --partitions 0",
            "corelog serve --config f --cores many",
            "corelog topic list --json --output table",
            "corelog topic list --output xml",
            "corelog completion",
        ] {
            let parsed = CommandLine::try_parse_from(line.split_whitespace());
            assert!(parsed.is_err(), "{line}");
        }
    }
}
