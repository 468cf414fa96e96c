//! The Prometheus metrics, and the summary that is derived from them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corelog_client::transport::wall_ms;
use corelog_tuning::latency::Latencies;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};

use super::finding::Finding;
use super::ledger::{Outcome, Pending};
use super::{StageLatency, Summary};

const STAGES: [&str; 5] = ["publish", "deliver", "process", "commit", "end_to_end"];
const OPERATIONS: [&str; 4] = ["topic", "consume", "commit", "reconcile"];
const BUCKETS_SECONDS: [f64; 13] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// A counter of findings with one label.
struct FindingFamily {
    name: &'static str,
    help: &'static str,
    label: &'static str,
    /// Each value of the label, with the finding that it counts.
    values: &'static [(&'static str, Finding)],
}

const UNKNOWN_RESOLVED: FindingFamily = FindingFamily {
    name: "unknown_resolved",
    help: "Unknown outcomes that the log has decided",
    label: "outcome",
    values: &[
        ("stored", Finding::UnknownStored),
        ("not_stored", Finding::UnknownNotStored),
    ],
};
const UNVERIFIED: FindingFamily = FindingFamily {
    name: "unverified",
    help: "Messages dropped without a verdict",
    label: "reason",
    values: &[("expired", Finding::Expired), ("evicted", Finding::Evicted)],
};
const LOSSES: FindingFamily = FindingFamily {
    name: "losses",
    help: "Lost messages, results and commits",
    label: "kind",
    values: &[
        ("missing", Finding::Missing),
        ("corrupt", Finding::Corrupt),
        ("deleted", Finding::Deleted),
        ("skipped", Finding::Skipped),
        ("result", Finding::ResultLost),
        ("commit", Finding::CommitLost),
    ],
};
const DUPLICATES: FindingFamily = FindingFamily {
    name: "duplicates",
    help: "Duplicate records and deliveries",
    label: "kind",
    values: &[
        ("stored_twice", Finding::StoredTwice),
        ("stored_after_failure", Finding::StoredAfterFailure),
        ("redelivered", Finding::Redelivered),
    ],
};

type Labels = Vec<(&'static str, String)>;

fn label(name: &'static str, value: &str) -> Labels {
    vec![(name, value.to_owned())]
}

fn with_broker(mut labels: Labels, broker: Option<i32>) -> Labels {
    let id = broker.map_or("none".to_owned(), |id| id.to_string());
    labels.push(("broker", id));
    labels
}

fn register<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

#[derive(Debug)]
pub struct Metrics {
    registry: Arc<Registry>,
    published: Family<Labels, Counter>,
    acknowledged: Family<Labels, Counter>,
    failed: Family<Labels, Counter>,
    findings: BTreeMap<Finding, Counter>,
    errors: Family<Labels, Counter>,
    latency: Family<Labels, Histogram>,
    pending: Gauge,
    oldest_pending: Gauge,
    last_success: Family<Labels, Gauge>,
    last_reconciliation: Gauge,
    last_violation: Family<Labels, Gauge>,
    covered: Family<Labels, Gauge>,
    /// The parts of the summary that the families do not provide.
    totals: RefCell<Summary>,
    stages: RefCell<BTreeMap<&'static str, Latencies>>,
}

impl Metrics {
    /// Creates the series with fixed labels at 0, so that `increase` sees their first change.
    pub fn new() -> Self {
        let mut registry = Registry::with_prefix("corelog_canary");
        let r = &mut registry;
        let mut findings: BTreeMap<Finding, Counter> = BTreeMap::new();
        let verified = register(r, "verified", "Messages stored, processed and committed");
        let reordered = register(r, "order_violations", "Messages out of order");
        findings.insert(Finding::Verified, verified);
        findings.insert(Finding::Reordered, reordered);
        for spec in [UNKNOWN_RESOLVED, UNVERIFIED, LOSSES, DUPLICATES] {
            let family: Family<Labels, Counter> = register(r, spec.name, spec.help);
            for (value, finding) in spec.values {
                findings.insert(
                    *finding,
                    family.get_or_create_owned(&label(spec.label, value)),
                );
            }
        }
        let latency: Family<Labels, Histogram> =
            Family::new_with_constructor(|| Histogram::new(BUCKETS_SECONDS));
        r.register("latency_seconds", "Latency by stage", latency.clone());
        let metrics = Self {
            published: register(r, "published", "Publishes started"),
            acknowledged: register(r, "acknowledged", "Publishes acknowledged"),
            failed: register(r, "failed", "Publishes that were not acknowledged"),
            findings,
            errors: register(r, "errors", "Failed operations"),
            latency,
            pending: register(r, "pending_messages", "Unverified acknowledged messages"),
            oldest_pending: register(r, "oldest_pending_seconds", "Age of the oldest of them"),
            last_success: register(r, "last_success_timestamp_seconds", "Last success by stage"),
            last_reconciliation: register(
                r,
                "last_reconciliation_timestamp_seconds",
                "Last reconciliation of all partitions",
            ),
            last_violation: register(r, "last_violation_timestamp_seconds", "Last violation"),
            covered: register(r, "broker_covered", "Whether the broker leads a partition"),
            totals: RefCell::default(),
            stages: RefCell::default(),
            registry: Arc::new(registry),
        };
        for operation in OPERATIONS {
            let labels = label("operation", operation);
            metrics.errors.get_or_create(&labels).inc_by(0);
        }
        for stage in STAGES {
            let labels = label("stage", stage);
            metrics.last_success.get_or_create(&labels).set(0);
        }
        for kind in Finding::VIOLATIONS {
            metrics.set_last_violation(kind, 0);
        }
        metrics
    }

    fn failures(&self, outcome: &str, broker: Option<i32>) -> Counter {
        let labels = with_broker(label("outcome", outcome), broker);
        self.failed.get_or_create_owned(&labels)
    }

    /// Counts the start or the end of a publish.
    pub fn count_publish(&self, outcome: Outcome, broker: Option<i32>) {
        let labels = with_broker(Vec::new(), broker);
        // All series of a broker appear with its first publish.
        let published = self.published.get_or_create_owned(&labels);
        let acknowledged = self.acknowledged.get_or_create_owned(&labels);
        let [failed, unknown] =
            ["not_stored", "unknown"].map(|outcome| self.failures(outcome, broker));
        let totals = &mut *self.totals.borrow_mut();
        let (counter, total) = match outcome {
            Outcome::InFlight => (published, &mut totals.published),
            Outcome::Acknowledged => (acknowledged, &mut totals.acknowledged),
            Outcome::Failed => (failed, &mut totals.failed),
            Outcome::Unknown => (unknown, &mut totals.unknown),
        };
        counter.inc();
        *total += 1;
    }

    pub fn count_finding(&self, finding: Finding, count: u64) {
        self.findings[&finding].inc_by(count);
    }

    pub fn count_error(&self, operation: &str) {
        let labels = label("operation", operation);
        self.errors.get_or_create(&labels).inc();
    }

    /// Records that a message has completed a stage.
    pub fn observe(&self, stage: &'static str, broker: Option<i32>, latency: Duration) {
        let labels = label("stage", stage);
        (self.last_success.get_or_create(&labels)).set(wall_ms() / 1000);
        let labels = with_broker(labels, broker);
        (self.latency.get_or_create(&labels)).observe(latency.as_secs_f64());
        let latency_us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let mut stages = self.stages.borrow_mut();
        stages.entry(stage).or_default().record(latency_us);
    }

    pub fn set_pending(&self, Pending { count, oldest_ms }: Pending) {
        self.pending.set(count.cast_signed());
        let age_ms = oldest_ms.map_or(0, |created_ms| wall_ms().saturating_sub(created_ms));
        self.oldest_pending.set(age_ms.max(0) / 1000);
    }

    pub fn set_reconciled(&self) {
        self.last_reconciliation.set(wall_ms() / 1000);
    }

    pub fn set_last_violation(&self, kind: &str, time_ms: i64) {
        let labels = label("kind", kind);
        (self.last_violation.get_or_create(&labels)).set(time_ms / 1000);
    }

    /// Replaces the live brokers, each with whether it leads a partition.
    pub fn set_coverage(&self, brokers: &BTreeMap<i32, bool>) {
        self.covered.clear();
        for (broker, is_covered) in brokers {
            let labels = with_broker(Vec::new(), Some(*broker));
            (self.covered.get_or_create(&labels)).set(i64::from(*is_covered));
        }
        let uncovered = brokers.iter().filter(|(_, is_covered)| !**is_covered);
        self.totals.borrow_mut().uncovered_brokers = uncovered.map(|(id, _)| *id).collect();
    }

    pub fn summary(&self, is_complete: bool) -> Summary {
        let count = |finding: Finding| self.findings[&finding].get();
        let counts = |family: FindingFamily| -> BTreeMap<String, u64> {
            let values = family.values.iter();
            values
                .map(|(name, finding)| ((*name).to_owned(), count(*finding)))
                .collect()
        };
        let stages = self.stages.borrow();
        let latencies = STAGES.into_iter().filter_map(|stage| {
            let latencies = stages.get(stage)?;
            Some(StageLatency {
                stage: stage.to_owned(),
                count: latencies.count(),
                p50_us: latencies.at_quantile(0.5),
                p99_us: latencies.at_quantile(0.99),
                max_us: latencies.max_us(),
            })
        });
        let violations = self
            .findings
            .keys()
            .filter(|finding| finding.violation().is_some());
        Summary {
            verified: count(Finding::Verified),
            pending: self.pending.get().cast_unsigned(),
            unknown_resolved: counts(UNKNOWN_RESOLVED),
            unverified: counts(UNVERIFIED),
            losses: counts(LOSSES),
            duplicates: counts(DUPLICATES),
            order_violations: count(Finding::Reordered),
            violations: violations.map(|finding| count(*finding)).sum(),
            latencies: latencies.collect(),
            is_complete,
            ..self.totals.borrow().clone()
        }
    }

    pub fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.registry)
    }

    #[cfg(test)]
    pub fn text(&self) -> String {
        corelog_tools::exporter::respond(&self.registry, "/metrics").into_body()
    }
}
