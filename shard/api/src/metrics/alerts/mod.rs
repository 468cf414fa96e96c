//! Evaluates the alerts of `docs/monitoring/alerts.yaml` on the broker's own metrics, so that `/v1/attention` reports them
//! without Prometheus. The health poll carries the result to the other brokers.
//!
//! Time is counted in samples, so a machine that has slept does not fire the alerts that were pending.
//!
//! Invariant: each alert on a broker's metrics has a row in [`RULES`], unless another finding states it in more detail. A test
//! lists those.

mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use corelog_engine::health::{ALERTS_MAX, Alert, ClusterView};
use corelog_net::http::attention::Findings;
use corelog_runtime::{blocking, sleep};

use self::rules::{Condition, RULES, Rule, Scrape};
use super::exposition::{Exposition, Samples};
use super::{Snapshot, parts};
use crate::service::Service;
use crate::shard::Shard;

/// The time between two samples, in seconds. A sample visits every partition, as a scrape does.
const INTERVAL_S: u32 = 30;

/// The most subjects for which one rule is reported.
const SUBJECTS_MAX: usize = 5;

/// Keeps [`Shard::alerts`] up to date with the metrics that `service` can read.
pub(super) async fn evaluate_forever(shard: &Shard, service: impl Fn() -> Service) {
    let mut evaluator = Evaluator::default();
    loop {
        sleep(Duration::from_secs(INTERVAL_S.into())).await;
        // Without metadata there are no metrics, and the health of the cluster says why.
        let Ok(snapshot) = Snapshot::collect(&service()).await else {
            continue;
        };
        let evaluate = move || {
            let alerts = evaluator.advance(&scrape(&snapshot));
            (evaluator, alerts)
        };
        let alerts;
        (evaluator, alerts) = blocking(evaluate).await;
        shard.alerts.replace(alerts);
    }
}

/// Adds the alerts of all brokers.
pub(super) fn add_findings(view: &ClusterView, findings: &mut Findings) {
    for (broker, Alert { name, subject }) in &view.alerts {
        // The broker may run a later version.
        let rule = RULES.iter().find(|rule| rule.alert == name);
        let problem = rule.map_or("an alert fires", |rule| rule.problem);
        let separator = if subject.is_empty() { "" } else { ": " };
        findings.add_alert(
            rule.is_some_and(|rule| rule.is_page),
            format!("on broker {broker}, {problem}{separator}{subject} ({name})"),
            rule.map_or("see its runbook", |rule| rule.remedy),
        );
    }
}

fn scrape(snapshot: &Snapshot) -> Scrape {
    let mut samples = Samples::new();
    let written =
        parts().try_for_each(|part| part.encode(snapshot, &mut Exposition::Samples(&mut samples)));
    assert!(
        written.is_ok(),
        "samples are not formatted, and cannot fail"
    );
    Scrape {
        samples,
        has_all_cores: snapshot.has_all_cores(),
        now_s: snapshot.now_ms as f64 / 1e3,
    }
}

/// What the samples so far have shown, by the name of the alert and the subject.
#[derive(Default)]
struct Evaluator(BTreeMap<&'static str, BTreeMap<String, Watch>>);

struct Watch {
    /// The values within the window of the condition, and the one before it. A counter starts at zero.
    values: VecDeque<f64>,
    /// The number of consecutive samples that have met the condition.
    met: u32,
}

impl Evaluator {
    /// Takes the next sample, and returns the alerts that fire.
    fn advance(&mut self, scrape: &Scrape) -> Vec<Alert> {
        let mut alerts = Vec::new();
        for rule in RULES {
            let watches = self.0.entry(rule.alert).or_default();
            // A sum over fewer cores would be followed by a false increase.
            if scrape.has_all_cores || matches!(rule.condition, Condition::Above(_)) {
                *watches = observe(rule, scrape, std::mem::take(watches));
            }
            let firing = watches
                .iter()
                .filter(|(_, watch)| watch.met > rule.for_s / INTERVAL_S);
            alerts.extend(
                firing
                    .take(SUBJECTS_MAX)
                    .map(|(subject, _)| Alert::new(rule.alert, subject)),
            );
        }
        // The pages come first.
        alerts.truncate(ALERTS_MAX);
        alerts
    }
}

fn observe(
    rule: &Rule,
    scrape: &Scrape,
    mut earlier: BTreeMap<String, Watch>,
) -> BTreeMap<String, Watch> {
    let mut watches = BTreeMap::new();
    // Most series of tenants and topics are zero, which meets no condition.
    for (subject, value) in (rule.read)(scrape)
        .into_iter()
        .filter(|(_, value)| *value != 0.0)
    {
        let mut watch = earlier.remove(&subject).unwrap_or_else(|| Watch {
            values: [0.0].into(),
            met: 0,
        });
        let is_met = match rule.condition {
            Condition::Above(limit) => value > limit,
            Condition::Grows { by, window_s } => {
                watch.values.push_back(value);
                if watch.values.len() > (window_s / INTERVAL_S) as usize + 1 {
                    watch.values.pop_front();
                }
                value - watch.values[0] > by
            }
        };
        watch.met = if is_met {
            watch.met.saturating_add(1)
        } else {
            0
        };
        watches.insert(subject, watch);
    }
    watches
}
