//! `corelog canary`: an end-to-end check for lost and duplicated messages.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use corelog_bench::canary::{Options, Summary};

use super::{Bootstrap, check_own_topic};
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::stop_on_signal;
use crate::table::{Severity, Table, cell, comma_separated};
use crate::units::{counted, parse_duration};

/// The exit code of a run without a verdict, as for a degraded cluster.
const CODE_INCOMPLETE: u8 = 3;

/// Arguments of `corelog canary`.
#[derive(Args, Debug)]
pub struct CanaryArguments {
    /// Publish for this long, verify the messages and exit: with 1 after a loss, an order violation
    /// or a duplicate in the log, and with 3 if messages remain unverified.
    #[arg(long, value_parser = parse_positive)]
    duration: Option<Duration>,
    /// Directory for the acknowledgments and the results. Keep it across restarts.
    #[arg(long, value_name = "DIR", default_value = "corelog-canary")]
    state_dir: PathBuf,
    /// Address that serves /metrics and /health/live. Port 0 selects a free port.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:9464")]
    metrics_listen: SocketAddr,
    /// Topic of this canary, which is created if it is missing.
    #[arg(short, long, default_value = "corelog-canary")]
    topic: String,
    /// Consumer group of this canary. It must have no other members.
    #[arg(short, long, default_value = "corelog-canary")]
    group: String,
    /// Time between the messages of one partition.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_positive)]
    interval: Duration,
    /// Time between reconciliations.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_positive)]
    reconcile_interval: Duration,
    /// Minimum time for which every reconciliation reads a message again.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_positive)]
    window: Duration,
    /// Retention time of the topic, if the canary creates it.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = parse_positive)]
    retention: Duration,
    /// Time limit for a publish, and for verifying the last messages before the canary exits.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_positive)]
    timeout: Duration,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

fn parse_positive(text: &str) -> Result<Duration, String> {
    let range = Duration::from_millis(1)..=Duration::from_secs(365 * 24 * 60 * 60);
    let duration = Some(parse_duration(text)?).filter(|it| range.contains(it));
    duration.ok_or_else(|| "expected a duration from 1ms to 365d".to_owned())
}

pub fn run(arguments: &CanaryArguments, output: &Output) -> Result<(), Failure> {
    check_own_topic(&arguments.topic)?;
    let options = Options {
        bootstrap: arguments.bootstrap.addresses()?,
        client: arguments.bootstrap.client_settings()?,
        topic: arguments.topic.clone(),
        group: arguments.group.clone(),
        state_dir: arguments.state_dir.clone(),
        metrics_listen: arguments.metrics_listen,
        interval: arguments.interval,
        reconcile_interval: arguments.reconcile_interval,
        window: arguments.window,
        retention: arguments.retention,
        timeout: arguments.timeout,
        duration: arguments.duration,
    };
    let stop = stop_on_signal()?;
    let summary = corelog_bench::canary::run(&options, &stop, &|line| output.note(line))?;
    let printed = output.result(&summary, format_summary);
    // A service reports through its metrics, and stopping it is not a failure.
    if arguments.duration.is_some() {
        check_verdict(&summary)?;
    }
    printed
}

fn check_verdict(summary: &Summary) -> Result<(), Failure> {
    if summary.violations > 0 {
        return Err(Failure::new(format!(
            "found {}; see the canary's alerts in docs/operations.md",
            counted(summary.violations, "violation")
        )));
    }
    let message = if summary.acknowledged == 0 {
        "no publish was acknowledged".to_owned()
    } else if !summary.is_complete {
        let pending = counted(summary.pending, "message");
        format!("the final reconciliation timed out with {pending} pending")
    } else {
        return Ok(());
    };
    Err(Failure {
        message: format!("{message}; check `corelog cluster health`, or raise --timeout"),
        code: CODE_INCOMPLETE,
    })
}

fn format_summary(summary: &Summary) -> String {
    let total = |counts: &BTreeMap<&str, u64>| counts.values().sum::<u64>();
    let kinds = |counts: &BTreeMap<&str, u64>| {
        let found = counts.iter().filter(|(_, count)| **count > 0);
        let found: Vec<String> = found.map(|(kind, n)| format!("{n} {kind}")).collect();
        found.join(", ")
    };
    let row = |name: &str, count: u64, severity: Severity, detail: String| {
        let severity = if count > 0 { severity } else { Severity::Plain };
        [
            cell(name),
            cell(count).with_severity(severity),
            cell(detail),
        ]
    };
    let plain = |name: &str, count: u64, severity| row(name, count, severity, String::new());
    let by_kind = |name: &str, counts, severity| row(name, total(counts), severity, kinds(counts));
    let resolved = kinds(&summary.unknown_resolved);
    let counts = Table::new(
        ["MESSAGES", "COUNT", "KINDS"],
        [
            plain("published", summary.published, Severity::Plain),
            plain("acknowledged", summary.acknowledged, Severity::Plain),
            plain("failed", summary.failed, Severity::Warning),
            row("unknown", summary.unknown, Severity::Warning, resolved),
            plain("verified", summary.verified, Severity::Good),
            plain("pending", summary.pending, Severity::Warning),
            by_kind("unverified", &summary.unverified, Severity::Warning),
            by_kind("lost", &summary.losses, Severity::Bad),
            by_kind("duplicated", &summary.duplicates, Severity::Warning),
            plain("out of order", summary.order_violations, Severity::Bad),
        ],
    );
    let ms = |us: u64| cell(format!("{:.1}", us as f64 / 1e3));
    let stages = summary.latencies.iter();
    let latencies = Table::new(
        ["STAGE", "P50 MS", "P99 MS", "MAX MS"],
        stages.map(|it| [cell(it.stage), ms(it.p50_us), ms(it.p99_us), ms(it.max_us)]),
    );
    let mut text = format!("{counts}\n\n{latencies}");
    if !summary.uncovered_brokers.is_empty() {
        let brokers = comma_separated(&summary.uncovered_brokers);
        text += &format!("\n\nbrokers that lead no partition of the topic: {brokers}");
    }
    text
}
