//! `bench faults`: the fault matrix, on a local three-zone cluster with security on.
//!
//! Each row runs a scenario of the verified workload, a share worker and a fenced group (`round.rs`),
//! and injects one fault from outside the brokers. It must find evidence that the fault happened.
//! The same five assertions (`checks.rs`) then judge what the clients observed.
// The futures of a row wrap the deeply nested ones of the client.
#![recursion_limit = "256"]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod api;
mod broker_faults;
mod checks;
mod client_faults;
mod cluster;
mod companions;
mod features;
mod groups;
mod metrics;
mod proxy;
mod round;
mod rows;
mod scale_out;
mod soak;
mod volume;

use std::path::Path;
use std::time::Duration;

use corelog_analysis::scenario::ScenarioResult;
use corelog_client::transport::ClientSettings;
use corelog_tuning::calibration::Machine;
use serde::Serialize;

use self::round::RoundPlan;

pub use self::checks::{ASSERTIONS, Attribution, Rule, Trend, Verdict};
use self::cluster::Cluster;
pub use self::rows::{ROWS, Row};
use self::soak::Soak;
pub use self::soak::{ResourceUsage, SoakResult};
use corelog_client::admin::AdminSettings;
use corelog_load::machine::{current_machine, utc_now};
use corelog_tools::{Error, StopRequest, block_on};

/// The tenants of the clients. Each has an admin of the same name. Only a soak uses the second.
pub const TENANTS: [&str; 2] = ["shop", "ledger"];

/// The TLS settings and credentials of a user.
pub struct Login {
    /// For the Kafka protocol.
    pub client: ClientSettings,
    /// For the HTTP API.
    pub http: AdminSettings,
    /// For commands: the text of a profile without addresses.
    pub profile: String,
}

/// The security settings of the brokers and their clients.
pub struct Security {
    /// The `serve` arguments that require TLS and authentication.
    pub serve_arguments: Vec<String>,
    /// The access of the initial operator.
    pub operator: AdminSettings,
    /// The password that the run gives to the admins of the tenants.
    pub password: String,
    /// The logins of those admins, in the order of [`TENANTS`].
    pub users: [Login; 2],
}

/// The extent of a soak.
#[derive(Clone, Copy, Debug)]
pub struct SoakOptions {
    /// No round starts after this time.
    pub duration: Duration,
    /// Selects the rows and their brokers.
    pub seed: u64,
}

/// What to run, and where.
pub struct FaultOptions<'a> {
    /// The rows to run, or from which a soak chooses. Must not be empty.
    pub rows: Vec<&'static Row>,
    /// If `None`, each row runs once.
    pub soak: Option<SoakOptions>,
    /// The parent of the temporary data directory. Defaults to a disk-backed temporary directory.
    pub data_dir: Option<&'a Path>,
    /// An existing directory that receives the logs of a soak's canary and mirror, and after a failure
    /// those of the brokers.
    pub log_directory: &'a Path,
    /// Creates the certificates and the operator's password in the data directory.
    pub secure: &'a dyn Fn(&Path) -> Result<Security, Error>,
    /// Receives the progress, as a few lines after each row.
    pub note: &'a dyn Fn(&str),
}

/// The result of one run of a row.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RowResult {
    /// The name of the row.
    pub row: &'static str,
    /// How the fault was injected.
    pub injection: &'static str,
    /// The broker that suffered the fault, if any.
    pub broker: Option<u32>,
    /// The duration, including the setup and the recovery.
    pub seconds: f64,
    /// What shows that the fault happened.
    pub evidence: Option<String>,
    /// Why the row was not exercised to its end. It then has no evidence and no verdicts.
    pub error: Option<String>,
    /// The report of the background load, unless there is an `error`.
    pub load: Option<ScenarioResult>,
    /// One verdict for each of [`ASSERTIONS`].
    pub verdicts: Vec<Verdict>,
    /// The duplicates, rejections and drops that clients saw.
    pub attributions: Vec<Attribution>,
}

impl RowResult {
    /// Describes each way in which the row failed.
    pub fn violations(&self) -> Vec<String> {
        let errors = self.error.iter().map(|error| ("not exercised", error));
        let verdicts = self.verdicts.iter();
        let violations = verdicts.flat_map(|verdict| {
            verdict
                .violations
                .iter()
                .map(|text| (verdict.assertion, text))
        });
        let all = errors.chain(violations);
        all.map(|(kind, text)| format!("{}: {kind}: {text}", self.row))
            .collect()
    }

    fn summary(&self) -> String {
        let violations = self.violations();
        if violations.is_empty() {
            format!("{}: passed in {:.1} s", self.row, self.seconds)
        } else {
            violations.join("\n")
        }
    }
}

/// The result of `bench faults`.
#[derive(Clone, Debug, Serialize)]
pub struct FaultReport {
    /// The start of the run, in RFC 3339 format.
    pub created_at: String,
    /// The version of the brokers.
    pub corelog_version: &'static str,
    /// The machine that ran the brokers and the clients.
    pub machine: Machine,
    /// The results, in the order of execution.
    pub rows: Vec<RowResult>,
    /// Present after a soak.
    pub soak: Option<SoakResult>,
    /// Whether a signal ended the run early.
    pub is_interrupted: bool,
    /// All failures. Empty if the run passed.
    pub violations: Vec<String>,
}

/// Runs the rows until they end or `stop` is requested.
///
/// # Errors
/// Fails if the cluster cannot be set up. Failures of rows are part of the report.
pub fn run(options: &FaultOptions<'_>, stop: &StopRequest) -> Result<FaultReport, Error> {
    let created_at = utc_now();
    let cluster = Cluster::start(options, stop)?;
    let mut soak = options.soak.map(|soak| Soak::new(soak.duration, soak.seed));
    let mut rows = Vec::new();
    let (outcome, is_interrupted) = block_on(async {
        let run = async {
            cluster.create_tenants().await?;
            match &mut soak {
                Some(soak) => Box::pin(soak.run(&cluster, options, stop, &mut rows)).await,
                None => run_rows(&cluster, options, &mut rows).await,
            }
        };
        Ok(tokio::select! {
            outcome = run => (outcome, false),
            () = stop.until_requested() => {
                // A request to a suspended broker would delay the exit.
                (cluster.resume(), true)
            }
        })
    })?;
    let soak = soak.map(Soak::finish);
    let mut violations: Vec<_> = rows.iter().flat_map(RowResult::violations).collect();
    violations.extend(soak.iter().flat_map(|soak| soak.violations.clone()));
    if let Err(error) = outcome {
        violations.push(format!("the run ended early: {error}"));
    }
    if !violations.is_empty() {
        cluster.save_logs(options.log_directory)?;
    }
    Ok(FaultReport {
        created_at,
        corelog_version: env!("CARGO_PKG_VERSION"),
        machine: current_machine(),
        rows,
        soak,
        is_interrupted,
        violations,
    })
}

async fn run_rows(
    cluster: &Cluster,
    options: &FaultOptions<'_>,
    results: &mut Vec<RowResult>,
) -> Result<(), Error> {
    for (number, row) in options.rows.iter().enumerate() {
        let victim = cluster.controller().await?;
        let result = round::run(
            cluster,
            RoundPlan {
                number,
                row,
                victim,
            },
            None,
        )
        .await;
        (options.note)(&result.summary());
        results.push(result);
        // This also ends the fault of a failed row, and detects a broker that has exited.
        cluster.restore().await?;
    }
    Ok(())
}
