//! An end-to-end check of a cluster, for `corelog canary`. `docs/canary.md` describes its findings.
//!
//! The publisher, the consumer, the reconciler, the topic monitor and the metrics listener run
//! concurrently on one thread. They report to the ledger, which decides what was lost or duplicated.
// The futures of the tasks wrap the deeply nested ones of the client.
#![recursion_limit = "256"]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod consumer;
mod finding;
mod ledger;
mod message;
mod metrics;
mod publisher;
mod reconciler;
mod state;
#[cfg(test)]
mod tests;
mod topic;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use corelog_client::tokio::Client;
use corelog_client::transport::{ClientError, ClientSettings, wall_ms};
use corelog_tools::{Error, StopRequest};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use self::consumer::GroupMember;
use self::finding::{Finding, Violation};
use self::ledger::{ENTRIES_PER_PARTITION_MAX, Ledger};
use self::metrics::Metrics;
use self::state::State;
use self::topic::{TopicMonitor, View};

/// Limits how long an unresponsive broker delays the checks of the others.
const REQUEST_TIMEOUT_MS: u64 = 5_000;
/// Each operation prints at most one warning in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The settings of a canary. `corelog canary --help` describes them.
#[derive(Clone, Debug)]
pub struct Options {
    /// Comma-separated `host:port` addresses.
    pub bootstrap: String,
    /// TLS settings and credentials. The canary sets its own timeouts.
    pub client: ClientSettings,
    /// The topic, which is created if it is missing.
    pub topic: String,
    /// The consumer group, which must have no other members.
    pub group: String,
    /// The directory of the ledger and the results.
    pub state_dir: PathBuf,
    /// The address of the metrics listener, if there is one.
    pub metrics_listen: Option<SocketAddr>,
    /// The time between the messages of one partition.
    pub interval: Duration,
    /// The time between reconciliations.
    pub reconcile_interval: Duration,
    /// The minimum time for which a message is checked.
    pub window: Duration,
    /// The retention time of a new topic.
    pub retention: Duration,
    /// The time limit for a publish, and for the verification of the last messages.
    pub timeout: Duration,
    /// How long to publish. `None` runs until the stop request.
    pub duration: Option<Duration>,
}

impl Options {
    fn check(&self) -> Result<(), Error> {
        let window = self.window;
        let interval = self.interval;
        // The other half of the entries is for messages that are delayed.
        let intervals_max = ENTRIES_PER_PARTITION_MAX as u32 / 2;
        let span = window.max(self.reconcile_interval);
        if interval.is_zero() || span > interval.saturating_mul(intervals_max) {
            return Err(Error::Usage(format!(
                "--window and --reconcile-interval may be at most {intervals_max} times the \
                 interval of {interval:?}; shorten them or raise --interval"
            )));
        }
        if self.retention < window.saturating_mul(2) {
            return Err(Error::Usage(format!(
                "--retention must be at least twice the window of {window:?}"
            )));
        }
        Ok(())
    }
}

/// The counts of one process. Findings may concern messages of an earlier process. The keys of the
/// maps are the label values of the metrics with the same names.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    /// Publishes started.
    pub published: u64,
    /// Publishes acknowledged.
    pub acknowledged: u64,
    /// Publishes that were reported as not stored.
    pub failed: u64,
    /// Publishes with an unknown outcome.
    pub unknown: u64,
    /// Unknown outcomes that the log has decided.
    pub unknown_resolved: BTreeMap<String, u64>,
    /// Messages found stored, processed and committed.
    pub verified: u64,
    /// Acknowledged messages that were neither verified nor lost at the end.
    pub pending: u64,
    /// Messages dropped without a verdict.
    pub unverified: BTreeMap<String, u64>,
    /// Losses by kind.
    pub losses: BTreeMap<String, u64>,
    /// Duplicates by kind.
    pub duplicates: BTreeMap<String, u64>,
    /// Messages out of order.
    pub order_violations: u64,
    /// The sum of the losses, the order violations and the duplicates other than redeliveries.
    pub violations: u64,
    /// The live brokers that led no partition at the end.
    pub uncovered_brokers: Vec<i32>,
    /// The latencies of the stages that any message completed.
    pub latencies: Vec<StageLatency>,
    /// Whether a final reconciliation covered all partitions and left no message pending.
    pub is_complete: bool,
}

/// The conclusion of a run with a duration. Only the first that applies is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A message was lost, stored twice or stored out of order.
    Violated,
    /// No publish was acknowledged.
    NothingAcknowledged,
    /// The final reconciliation timed out.
    TimedOut,
    /// This many messages were dropped without a check.
    Unverified(u64),
    /// All messages were verified, but a live broker led no partition.
    Uncovered,
    /// All messages were verified, through every broker.
    Passed,
}

impl Summary {
    /// Judges the run.
    pub fn verdict(&self) -> Verdict {
        let unverified: u64 = self.unverified.values().sum();
        if self.violations > 0 {
            Verdict::Violated
        } else if self.acknowledged == 0 {
            Verdict::NothingAcknowledged
        } else if !self.is_complete {
            Verdict::TimedOut
        } else if unverified > 0 {
            Verdict::Unverified(unverified)
        } else if !self.uncovered_brokers.is_empty() {
            Verdict::Uncovered
        } else {
            Verdict::Passed
        }
    }
}

/// The latency of one stage over all brokers, in microseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StageLatency {
    /// `publish`, `deliver`, `process`, `commit` or `end_to_end`.
    pub stage: String,
    /// The number of messages.
    pub count: u64,
    /// The median.
    pub p50_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    /// The maximum.
    pub max_us: u64,
}

/// Runs a canary on the current thread until its duration ends or `stop` is requested. `note`
/// receives one line for each violation, warning and change to the topic.
///
/// # Errors
/// Fails if the options are invalid, the listener or the state directory fails, or access is denied at
/// startup. With a duration, it also fails if the cluster is unavailable for the timeout at startup.
pub fn run(options: &Options, stop: &StopRequest, note: &dyn Fn(&str)) -> Result<Summary, Error> {
    options.check()?;
    let (state, ledger) = State::open(&options.state_dir, &options.topic)?;
    let metrics = Metrics::new();
    for (kind, time_ms) in &ledger.header().last_violation_ms {
        metrics.set_last_violation(kind, *time_ms);
    }
    metrics.set_pending(ledger.pending());
    let canary = Canary {
        options,
        note,
        id: ledger.header().canary_id,
        started_us: wall_us(),
        state,
        metrics,
        ledger: RefCell::new(ledger),
        view: RefCell::default(),
        has_committed: Cell::new(false),
        needs_rewind: Cell::new(false),
        warned_at: RefCell::default(),
    };
    corelog_tools::block_on(async {
        if let Some(address) = options.metrics_listen {
            note(&corelog_tools::exporter::start(address, canary.metrics.registry()).await?);
        }
        let is_complete = canary.run(stop).await?;
        Ok(canary.metrics.summary(is_complete))
    })
}

struct Clients {
    producer: Client,
    consumer: Client,
}

/// The state that the tasks share. No borrow is held across an await.
struct Canary<'a> {
    options: &'a Options,
    note: &'a dyn Fn(&str),
    id: u64,
    /// The Unix time at which this process started.
    started_us: i64,
    state: State,
    metrics: Metrics,
    ledger: RefCell<Ledger>,
    view: RefCell<View>,
    /// Whether the member has committed, and has therefore checked the offsets at which it resumed.
    has_committed: Cell<bool>,
    /// Set by the reconciler to make the member check the committed offsets.
    needs_rewind: Cell<bool>,
    warned_at: RefCell<BTreeMap<&'static str, Instant>>,
}

impl Canary<'_> {
    /// Returns whether the final reconciliation succeeded.
    async fn run(&self, stop: &StopRequest) -> Result<bool, Error> {
        let mut monitor = TopicMonitor::default();
        let Clients { producer, consumer } = tokio::select! {
            clients = self.start(&mut monitor) => clients?,
            () = stop.until_requested() => return Ok(false),
        };
        let mut member = GroupMember::new(self, consumer);
        let end = async {
            match self.options.duration {
                Some(duration) => {
                    drop(tokio::time::timeout(duration, stop.until_requested()).await)
                }
                None => stop.until_requested().await,
            }
        };
        let publishing_ended = StopRequest::default();
        let publishing = async {
            publisher::run(self, producer, end).await?;
            publishing_ended.request();
            sleep(self.options.timeout).await;
            Ok::<(), Error>(())
        };
        let is_complete = tokio::select! {
            timed_out = publishing => timed_out.map(|()| false)?,
            verified = reconciler::run(self, &publishing_ended) => verified.map(|()| true)?,
            Err(error) = member.run() => return Err(error),
            never = monitor.run(self) => match never {},
        };
        self.save().await?;
        member.leave().await;
        Ok(is_complete)
    }

    /// Waits for the cluster and the topic.
    async fn start(&self, monitor: &mut TopicMonitor) -> Result<Clients, Error> {
        let started = Instant::now();
        loop {
            let attempt = async {
                let mut client = self.connect().await?;
                monitor.refresh(self, &mut client).await?;
                Ok::<_, ClientError>(Clients {
                    producer: client,
                    consumer: self.connect().await?,
                })
            };
            let result = attempt.await;
            let is_late =
                self.options.duration.is_some() && started.elapsed() > self.options.timeout;
            match result {
                Ok(clients) => return Ok(clients),
                Err(error) if is_late || topic::is_fatal(&error) => return Err(error.into()),
                // A run with a duration returns the error if it persists.
                Err(_) if self.options.duration.is_some() => self.metrics.count_error("topic"),
                Err(error) => self.on_error("topic", &error),
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Connects to an arbitrary broker, so that an isolated one does not serve all metadata.
    async fn connect(&self) -> Result<Client, ClientError> {
        let mut addresses = self.view.borrow().addresses.clone();
        let first = getrandom::u32().unwrap_or(0) as usize % addresses.len().max(1);
        addresses.rotate_left(first);
        addresses.push(self.options.bootstrap.clone());
        let settings = ClientSettings {
            request_timeout_ms: REQUEST_TIMEOUT_MS,
            leader_timeout_ms: REQUEST_TIMEOUT_MS,
            allow_auto_topic_creation: false,
            ..self.options.client.clone()
        };
        Client::connect(&addresses.join(","), settings).await
    }

    fn leader(&self, partition: i32) -> Option<i32> {
        *self.view.borrow().leaders.get(&partition)?
    }

    /// Calls must not overlap, or older changes could overwrite newer ones.
    async fn save(&self) -> Result<(), Error> {
        let changes = self.ledger.borrow_mut().take_changes();
        self.metrics.set_pending(self.ledger.borrow().pending());
        self.state.save(changes).await
    }

    fn report(&self, finding: Finding, count: u64, detail: &str) {
        self.metrics.count_finding(finding, count);
        if let Some(Violation { kind, description }) = finding.violation() {
            (self.note)(&format!("{kind} violation: {description}: {detail}"));
            let now_ms = wall_ms();
            self.ledger.borrow_mut().on_violation(kind, now_ms);
            self.metrics.set_last_violation(kind, now_ms);
        }
    }

    fn on_error(&self, operation: &'static str, error: &ClientError) {
        self.metrics.count_error(operation);
        self.warn(operation, error);
    }

    fn warn(&self, operation: &'static str, cause: &dyn Display) {
        let mut warned_at = self.warned_at.borrow_mut();
        let last = warned_at.get(operation);
        if last.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            warned_at.insert(operation, Instant::now());
            (self.note)(&format!("warning: {operation}: {cause}"));
        }
    }
}

/// The Unix time in microseconds.
fn wall_us() -> i64 {
    jiff::Timestamp::now().as_microsecond()
}
