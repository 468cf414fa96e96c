//! `bench faults`: the fault matrix, on a local three-zone cluster with security on.
//!
//! Each row runs a scenario's producers and consumer, a share worker and a fenced group (`round.rs`),
//! and injects one fault from outside the brokers. It must find evidence that the fault happened.
//! The same five assertions (`checks.rs`) then judge what the clients observed.

mod api;
mod broker_faults;
mod checks;
mod client_faults;
mod cluster;
mod groups;
mod metrics;
mod proxy;
mod round;
mod rows;
mod soak;

use std::path::Path;
use std::time::{Duration, Instant};

use corelog_client::transport::ClientSettings;
use corelog_tuning::calibration::Machine;
use serde::Serialize;

pub use self::checks::{ASSERTIONS, Attribution, Rule, SOAK_ROUNDS_MIN, Trend, Verdict};
use self::cluster::Cluster;
pub use self::rows::{ROWS, Row};
pub use self::soak::{BrokerUsage, SoakResult};
use self::soak::{Features, Soak};
use crate::http::HttpAccess;
use crate::machine::{current_machine, utc_now};
use crate::{Error, StopRequest, block_on};

/// The tenants of the clients. Each has an admin of the same name. Only a soak uses the second.
pub const TENANTS: [&str; 2] = ["shop", "ledger"];

/// The TLS settings and credentials of a user.
pub struct Login {
    /// For the Kafka protocol.
    pub client: ClientSettings,
    /// For the HTTP API.
    pub http: HttpAccess,
}

/// The security settings of the brokers and their clients.
pub struct Security {
    /// The `serve` arguments that require TLS and authentication.
    pub serve_arguments: Vec<String>,
    /// The access of the initial operator.
    pub operator: HttpAccess,
    /// The password that the run gives to the admins of the tenants.
    pub password: String,
    /// The logins of those admins, in the order of [`TENANTS`].
    pub users: [Login; 2],
}

/// What to run, and where.
pub struct FaultOptions<'a> {
    /// The rows to run, or from which a soak chooses. Must not be empty.
    pub rows: Vec<&'static Row>,
    /// The duration and the seed of a soak. If `None`, each row runs once.
    pub soak: Option<(Duration, u64)>,
    /// The parent of the temporary data directory. Defaults to a disk-backed temporary directory.
    pub data_dir: Option<&'a Path>,
    /// An existing directory that receives the brokers' logs after a failure.
    pub log_directory: &'a Path,
    /// Creates the certificates and the operator's password in the data directory.
    pub secure: &'a dyn Fn(&Path) -> Result<Security, Error>,
    /// Called after each row.
    pub on_result: &'a dyn Fn(&RowResult),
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
    /// The acknowledged records of the background load.
    pub acknowledged: u64,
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
        let violations =
            verdicts.flat_map(|it| it.violations.iter().map(|text| (it.assertion, text)));
        let all = errors.chain(violations);
        all.map(|(kind, text)| format!("{}: {kind}: {text}", self.row))
            .collect()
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

/// Runs the rows until they end or `stop` is requested. A soak ends at its first failure.
///
/// # Errors
/// Fails if the cluster cannot be set up. Failures of rows are part of the report.
pub fn run(options: &FaultOptions<'_>, stop: &StopRequest) -> Result<FaultReport, Error> {
    let created_at = utc_now();
    let cluster = Cluster::start(options, stop)?;
    let mut soak = options.soak.map(|(_, seed)| Soak::new(seed));
    let mut rows = Vec::new();
    let (outcome, is_interrupted) = block_on(async {
        Ok(tokio::select! {
            outcome = run_rows(&cluster, options, soak.as_mut(), &mut rows) => (outcome, false),
            () = stop.until_requested() => {
                // A request to a suspended broker would delay the exit.
                (cluster.resume(), true)
            }
        })
    })?;
    let soak = soak.map(Soak::finish);
    let mut violations: Vec<_> = rows.iter().flat_map(RowResult::violations).collect();
    violations.extend(soak.iter().flat_map(|it| it.violations.clone()));
    if let Err(Error::Failed(message) | Error::Usage(message)) = outcome {
        violations.push(format!("the run ended early: {message}"));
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
    mut soak: Option<&mut Soak>,
    results: &mut Vec<RowResult>,
) -> Result<(), Error> {
    cluster.create_tenants().await?;
    let features = match soak {
        Some(_) => Some(Features::create(cluster).await?),
        None => None,
    };
    let started_at = Instant::now();
    let is_due = || {
        options
            .soak
            .is_some_and(|(duration, _)| started_at.elapsed() < duration)
    };
    loop {
        let number = results.len();
        let (row, victim) = match (&soak, options.rows.get(number)) {
            (Some(soak), _) if number == 0 || is_due() => soak.choose(number, &options.rows),
            (None, Some(row)) => (*row, cluster.controller().await?),
            _ => return Ok(()),
        };
        let result = round::run(cluster, row, (number, victim), features.as_ref()).await;
        (options.on_result)(&result);
        let has_failed = !result.violations().is_empty();
        results.push(result);
        match &mut soak {
            Some(_) if has_failed => return Ok(()),
            Some(soak) => soak.sample(cluster)?,
            None => {}
        }
        // This also ends the fault of a failed row, and detects a broker that has exited.
        cluster.restore().await?;
    }
}
