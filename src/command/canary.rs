//! `corelog canary`: an end-to-end check for lost and duplicated messages.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use corelog_canary::{Options, Summary, Verdict};

use super::{Bootstrap, check_own_topic};
use crate::failure::{CODE_FAILED, Failure};
use crate::output::Output;
use crate::signals::stop_on_signal;
use crate::table::{Severity, Table, cell, comma_separated};
use crate::units::{counted, parse_duration};

/// The exit code of a run without a verdict, as for a degraded cluster.
const CODE_INCOMPLETE: u8 = 3;
const DEFAULT_METRICS_PORT: u16 = 9464;

/// The default of `--topic`.
pub const DEFAULT_TOPIC: &str = "corelog-canary";

/// Arguments of `corelog canary`.
#[derive(Args, Debug)]
pub struct CanaryArguments {
    /// Publish for this long, verify the messages and exit: with 1 after a loss, an order violation
    /// or a duplicate in the log, and with 3 if the check failed to run or is incomplete.
    #[arg(long, value_parser = parse_positive)]
    duration: Option<Duration>,
    /// Do not exit with 3 if a broker leads no partition of the topic, as in a pool.
    #[arg(long, requires = "duration")]
    allow_uncovered: bool,
    /// Directory for the acknowledgments and the results. Keep it across restarts.
    #[arg(long, value_name = "DIR", default_value = "corelog-canary")]
    state_dir: PathBuf,
    /// Address that serves /metrics and /health/live. Port 0 selects a free port. The default is
    /// 127.0.0.1:9464, or no listener with --duration.
    #[arg(long, value_name = "IP:PORT")]
    metrics_listen: Option<SocketAddr>,
    /// Topic of this canary, which is created if it is missing.
    #[arg(short, long, default_value = DEFAULT_TOPIC)]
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
    let duration = Some(parse_duration(text)?).filter(|duration| range.contains(duration));
    duration.ok_or_else(|| "expected a duration from 1ms to 365d".to_owned())
}

pub fn run(arguments: &CanaryArguments, output: &Output) -> Result<(), Failure> {
    let summary = run_canary(arguments, output).map_err(without_verdict)?;
    let printed = output.result(&summary, format_summary);
    // A service reports through its metrics, and stopping it is not a failure.
    if arguments.duration.is_some() {
        check_verdict(&summary, arguments.allow_uncovered)?;
    }
    printed.map_err(without_verdict)
}

/// Reserves the exit code 1 for violations.
fn without_verdict(mut failure: Failure) -> Failure {
    if failure.code == CODE_FAILED {
        failure.code = CODE_INCOMPLETE;
    }
    failure
}

fn run_canary(arguments: &CanaryArguments, output: &Output) -> Result<Summary, Failure> {
    check_own_topic(&arguments.topic)?;
    let default_listen = SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_METRICS_PORT));
    let default_listen = arguments.duration.is_none().then_some(default_listen);
    let options = Options {
        bootstrap: arguments.bootstrap.addresses()?,
        client: arguments.bootstrap.client_settings()?,
        topic: arguments.topic.clone(),
        group: arguments.group.clone(),
        state_dir: arguments.state_dir.clone(),
        metrics_listen: arguments.metrics_listen.or(default_listen),
        interval: arguments.interval,
        reconcile_interval: arguments.reconcile_interval,
        window: arguments.window,
        retention: arguments.retention,
        timeout: arguments.timeout,
        duration: arguments.duration,
    };
    let stop = stop_on_signal()?;
    corelog_canary::run(&options, &stop, &|line| output.note(line)).map_err(Failure::from)
}

fn check_verdict(summary: &Summary, allow_uncovered: bool) -> Result<(), Failure> {
    let remedy = "check `corelog cluster health`, or raise --timeout";
    let message = match summary.verdict() {
        Verdict::Passed => return Ok(()),
        Verdict::Uncovered if allow_uncovered => return Ok(()),
        Verdict::Violated => {
            return Err(Failure::new(format!(
                "found {}; see the canary's alerts in docs/runbooks.md",
                counted(summary.violations, "violation")
            )));
        }
        Verdict::NothingAcknowledged => format!("no publish was acknowledged; {remedy}"),
        Verdict::TimedOut => {
            let pending = counted(summary.pending, "message");
            format!("the final reconciliation timed out with {pending} pending; {remedy}")
        }
        Verdict::Unverified(count) => {
            let unverified = counted(count, "message");
            format!("{unverified} expired or left the ledger unverified; run the canary again")
        }
        Verdict::Uncovered => format!(
            "the brokers that lead no partition of the topic were not checked: {}; use a \
             --duration above 2m, or --allow-uncovered if they are cordoned or in another pool",
            comma_separated(&summary.uncovered_brokers)
        ),
    };
    Err(Failure {
        message,
        code: CODE_INCOMPLETE,
        is_unreachable: false,
    })
}

fn format_summary(summary: &Summary) -> String {
    let total = |counts: &BTreeMap<String, u64>| counts.values().sum::<u64>();
    let kinds = |counts: &BTreeMap<String, u64>| {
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
        stages.map(|latency| {
            [
                cell(&latency.stage),
                ms(latency.p50_us),
                ms(latency.p99_us),
                ms(latency.max_us),
            ]
        }),
    );
    let mut text = format!("{counts}\n\n{latencies}");
    if !summary.uncovered_brokers.is_empty() {
        let brokers = comma_separated(&summary.uncovered_brokers);
        text += &format!("\n\nbrokers that lead no partition of the topic: {brokers}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchecked_brokers_and_messages_leave_the_verdict_open() {
        let code = |summary: &Summary, allow| {
            check_verdict(summary, allow)
                .err()
                .map(|failure| failure.code)
        };
        let mut summary = Summary {
            acknowledged: 1,
            is_complete: true,
            unverified: BTreeMap::from([("expired".into(), 0)]),
            ..Summary::default()
        };
        assert_eq!(code(&summary, false), None);
        summary.uncovered_brokers.push(2);
        assert_eq!(
            (code(&summary, false), code(&summary, true)),
            (Some(3), None)
        );
        summary.unverified.insert("expired".into(), 1);
        assert_eq!(code(&summary, true), Some(3));
        summary.violations = 1;
        assert_eq!(code(&summary, false), Some(1));
    }
}
