//! The assertions of the fault matrix. This module performs no I/O.

use std::collections::BTreeMap;
use std::fmt;

use corelog_tuning::workload::DeliveryResult;
use serde::Serialize;

/// The names of the assertions, in the order of their verdicts.
pub const ASSERTIONS: [&str; 5] = ["durable", "complete", "ordered", "fenced", "attributed"];

/// How the count of the clients must relate to a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "rule", rename_all = "snake_case")]
pub enum Rule {
    /// The counts are equal, except for responses that did not reach these clients.
    Equal {
        /// The number of such responses that the metric may include.
        unseen_max: u64,
    },
    /// The metric counts some of the events, and possibly responses that did not reach these clients.
    AtMost {
        /// The number of such responses that the metric may include.
        unseen_max: u64,
    },
    /// The metric counts all events, and also those of other clients.
    AtLeast,
    /// The metric counts the cause of the events, so it has increased if there were any.
    Cause,
    /// The counts are not compared, because the metric is incomplete or includes other traffic. The
    /// native client counts the events itself.
    Client,
}

impl Rule {
    /// The rule for the sums of two runs, of which `later` is the second.
    #[must_use]
    pub fn combine(self, later: Self) -> Self {
        match (self, later) {
            (
                Self::Equal {
                    unseen_max: earlier,
                },
                Self::Equal { unseen_max },
            ) => Self::Equal {
                unseen_max: earlier + unseen_max,
            },
            (
                Self::AtMost {
                    unseen_max: earlier,
                },
                Self::AtMost { unseen_max },
            ) => Self::AtMost {
                unseen_max: earlier + unseen_max,
            },
            _ => later,
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Equal { unseen_max: 0 } => formatter.write_str("equal"),
            Self::Equal { unseen_max } => write!(formatter, "equal, up to {unseen_max} unseen"),
            Self::AtMost { unseen_max: 0 } => formatter.write_str("at most"),
            Self::AtMost { unseen_max } => write!(formatter, "at most, plus {unseen_max} unseen"),
            Self::AtLeast => formatter.write_str("at least"),
            Self::Cause => formatter.write_str("cause"),
            Self::Client => formatter.write_str("client counter"),
        }
    }
}

/// Something that clients saw, and the metric that accounts for it.
#[derive(Clone, Debug, Serialize)]
pub struct Attribution {
    /// What the clients saw.
    pub event: String,
    /// How often they saw it.
    pub seen: u64,
    /// The broker metric, or `None` if no metric accounts for the event.
    pub metric: Option<String>,
    /// The increase of the metric in all brokers.
    pub counted: u64,
    /// How the two counts must relate.
    #[serde(flatten)]
    pub rule: Rule,
}

impl Attribution {
    /// Whether the metric accounts for the events.
    pub fn holds(&self) -> bool {
        let Self { seen, counted, .. } = *self;
        let agrees = match self.rule {
            Rule::Equal { unseen_max } => (seen..=seen + unseen_max).contains(&counted),
            Rule::AtMost { unseen_max } => counted <= seen + unseen_max,
            Rule::AtLeast => counted >= seen,
            Rule::Cause => seen == 0 || counted > 0,
            Rule::Client => true,
        };
        agrees && self.metric.is_some()
    }
}

/// The outcome of one assertion.
#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    /// One of [`ASSERTIONS`].
    pub assertion: &'static str,
    /// Empty if the assertion holds.
    pub violations: Vec<String>,
}

/// What the clients of one row observed.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// The acknowledged records of the background load.
    pub acknowledged: u64,
    /// A read of the whole log after the cluster has recovered.
    pub log: DeliveryResult,
    /// What the consumer group read during the fault.
    pub group: DeliveryResult,
    /// Other acknowledged writes that were missing or changed.
    pub lost: u64,
    /// Acknowledged writes that were missing or changed in the mirror of a soak.
    pub unmirrored: u64,
    /// Messages that no worker or group member processed.
    pub skipped: u64,
    /// Deliveries that violated the `corelog.order=key` contract.
    pub overtaking: u64,
    /// Commits and acknowledgments with a stale generation or receipt, and publishes to a stale leader.
    pub stale_requests: u64,
    pub stale_accepted: u64,
    /// Checks at which a committed offset was not the one that the partition's owner had committed.
    pub offsets_moved: u64,
    pub attributions: Vec<Attribution>,
}

impl Observations {
    /// Returns a verdict for each of [`ASSERTIONS`].
    pub fn judge(&self) -> Vec<Verdict> {
        let log = &self.log;
        let group = &self.group;
        let describe = |counts: &[(u64, &str)]| -> Vec<String> {
            let counts = counts.iter().filter(|(count, _)| *count > 0);
            counts
                .map(|(count, description)| format!("{description}: {count}"))
                .collect()
        };
        let mut durable = describe(&[
            (log.unread + self.lost, "acknowledged records lost"),
            (log.corrupt + group.corrupt, "corrupt records"),
            (
                log.misplaced + group.misplaced,
                "records at the wrong offset",
            ),
            (self.unmirrored, "records missing or changed in the mirror"),
        ]);
        if self.acknowledged == 0 {
            durable.push("no record was acknowledged".to_owned());
        }
        let complete = describe(&[
            (group.unread, "records that the consumer group skipped"),
            (self.skipped, "messages that were never processed"),
        ]);
        let ordered = describe(&[
            (log.out_of_order, "records stored out of order"),
            (log.duplicates.max(group.duplicates), "records stored twice"),
            (group.out_of_order, "records consumed out of order"),
            (self.overtaking, "deliveries against the order of their key"),
        ]);
        let mut fenced = describe(&[
            (self.stale_accepted, "stale requests accepted"),
            (self.offsets_moved, "committed offsets that moved"),
        ]);
        if self.stale_requests == 0 {
            fenced.push("no stale commit was attempted".to_owned());
        }
        let unattributed = self
            .attributions
            .iter()
            .filter(|attribution| !attribution.holds());
        let unattributed = unattributed.map(|attribution| {
            let Attribution { event, seen, .. } = attribution;
            match &attribution.metric {
                Some(metric) => format!(
                    "{event}: {seen} seen, but {metric} has {}",
                    attribution.counted
                ),
                None => format!("{event}: {seen} seen, and no metric accounts for it"),
            }
        });
        let violations = [durable, complete, ordered, fenced, unattributed.collect()];
        let verdicts = ASSERTIONS.into_iter().zip(violations);
        let verdicts = verdicts.map(|(assertion, violations)| Verdict {
            assertion,
            violations,
        });
        verdicts.collect()
    }
}

/// One delivery of a job. Deliveries are ordered by job and then by attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Delivery {
    job: u64,
    attempt: u64,
}

/// The progress of one key. Its jobs are numbered from 0.
#[derive(Debug, Default)]
struct KeyProgress {
    published: u64,
    /// The job after the last one that has a business result or was given up.
    applied: u64,
    /// The job after the last one that a worker has tried to acknowledge or skip.
    released: u64,
    /// The latest job that was delivered, and its highest attempt.
    delivered: Delivery,
}

/// The idempotent business state of a `corelog.order=key` share group, and a check of its deliveries.
#[derive(Debug, Default)]
pub struct JobLedger {
    keys: BTreeMap<String, KeyProgress>,
    /// Jobs that a later job of their key passed before they had a result.
    passed: u64,
    /// Jobs delivered before their predecessor was released, or after their successor.
    pub overtaking: u64,
    /// Deliveries after the first, according to the attempt numbers.
    pub redeliveries: u64,
    /// Results that were discarded because their job already had one.
    pub repeated_results: u64,
}

impl JobLedger {
    fn key(&mut self, key: &str) -> &mut KeyProgress {
        self.keys.entry(key.to_owned()).or_default()
    }

    pub fn publish(&mut self, key: &str, jobs: u64) {
        self.key(key).published += jobs;
    }

    pub fn deliver(&mut self, key: &str, job: u64, attempt: u64) {
        let progress = self.key(key);
        let latest = progress.delivered;
        let is_overtaking = job > progress.released || job < latest.job;
        let known_attempts = if job == latest.job {
            latest.attempt.max(1)
        } else {
            1
        };
        progress.delivered = latest.max(Delivery { job, attempt });
        self.overtaking += u64::from(is_overtaking);
        self.redeliveries += attempt.saturating_sub(known_attempts);
    }

    /// How the brokers' count must relate to `redeliveries`. They also count the jobs of a lease that
    /// they returned unsent, although those keep their attempt numbers. A lease has at most one job per key.
    pub fn redelivery_rule(&self, returned_leases: u64) -> Rule {
        Rule::Equal {
            unseen_max: returned_leases * self.keys.len() as u64,
        }
    }

    /// Commits the business result of a job, unless it has one.
    pub fn apply(&mut self, key: &str, job: u64) {
        let progress = self.key(key);
        let applied = progress.applied;
        progress.applied = applied.max(job + 1);
        self.repeated_results += u64::from(job < applied);
        self.passed += job.saturating_sub(applied);
    }

    /// Permits the delivery of the job's successor.
    pub fn release(&mut self, key: &str, job: u64) {
        let progress = self.key(key);
        progress.released = progress.released.max(job + 1);
    }

    pub fn published(&self) -> u64 {
        self.keys.values().map(|key| key.published).sum()
    }

    /// The jobs that the group may still deliver for the first time or without a result.
    pub fn pending(&self) -> u64 {
        let keys = self.keys.values();
        keys.map(|key| key.published.saturating_sub(key.applied))
            .sum()
    }

    /// The jobs without a result.
    pub fn unprocessed(&self) -> u64 {
        self.pending() + self.passed
    }
}

/// The trend of one resource of one process during a soak.
#[derive(Clone, Debug, Serialize)]
pub struct Trend {
    /// The median of the second quarter of the rounds. The first quarter is a warm-up.
    pub early: f64,
    /// The median of the last quarter.
    pub late: f64,
    /// The highest `late` value that counts as flat.
    pub limit: f64,
    /// The value after each round.
    pub samples: Vec<f64>,
}

impl Trend {
    /// Allows a growth of 10% plus `noise`.
    pub(super) fn new(samples: Vec<f64>, noise: f64) -> Self {
        let median = |quarter: usize| {
            let count = samples.len();
            let mut part =
                samples[count * quarter / 4..(count * (quarter + 1)).div_ceil(4)].to_vec();
            part.sort_by(f64::total_cmp);
            part.get(part.len() / 2).copied().unwrap_or(0.0)
        };
        let early = median(1);
        let late = median(3);
        Self {
            early,
            late,
            limit: early * 1.1 + noise,
            samples,
        }
    }

    /// Whether the resource has stayed within its limit.
    pub fn is_flat(&self) -> bool {
        self.late <= self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attribution(seen: u64, counted: u64, rule: Rule) -> Attribution {
        Attribution {
            event: "event".to_owned(),
            seen,
            metric: Some("metric".to_owned()),
            counted,
            rule,
        }
    }

    fn failed(change: fn(&mut Observations)) -> Vec<&'static str> {
        let mut observations = Observations {
            acknowledged: 10,
            stale_requests: 2,
            attributions: vec![attribution(3, 3, Rule::Equal { unseen_max: 0 })],
            ..Observations::default()
        };
        change(&mut observations);
        let verdicts = observations.judge().into_iter();
        let failed = verdicts.filter(|verdict| !verdict.violations.is_empty());
        failed.map(|verdict| verdict.assertion).collect()
    }

    #[test]
    fn each_assertion_can_fail() {
        assert!(failed(|_| {}).is_empty());
        assert_eq!(
            failed(|observations| observations.acknowledged = 0),
            ["durable"]
        );
        assert_eq!(
            failed(|observations| observations.log.unread = 1),
            ["durable"]
        );
        assert_eq!(
            failed(|observations| observations.log.corrupt = 1),
            ["durable"]
        );
        assert_eq!(
            failed(|observations| observations.log.misplaced = 1),
            ["durable"]
        );
        assert_eq!(failed(|observations| observations.lost = 1), ["durable"]);
        assert_eq!(
            failed(|observations| observations.unmirrored = 1),
            ["durable"]
        );
        assert_eq!(
            failed(|observations| observations.group.unread = 1),
            ["complete"]
        );
        assert_eq!(
            failed(|observations| observations.skipped = 1),
            ["complete"]
        );
        assert_eq!(
            failed(|observations| observations.log.out_of_order = 1),
            ["ordered"]
        );
        assert_eq!(
            failed(|observations| observations.log.duplicates = 1),
            ["ordered"]
        );
        assert_eq!(
            failed(|observations| observations.group.out_of_order = 1),
            ["ordered"]
        );
        assert_eq!(
            failed(|observations| observations.overtaking = 1),
            ["ordered"]
        );
        assert_eq!(
            failed(|observations| observations.stale_requests = 0),
            ["fenced"]
        );
        assert_eq!(
            failed(|observations| observations.stale_accepted = 1),
            ["fenced"]
        );
        assert_eq!(
            failed(|observations| observations.offsets_moved = 1),
            ["fenced"]
        );
        assert_eq!(
            failed(|observations| observations.attributions[0].counted = 2),
            ["attributed"]
        );
        assert_eq!(
            failed(|observations| observations.attributions[0].counted = 4),
            ["attributed"]
        );
        assert_eq!(
            failed(|observations| observations.attributions[0].metric = None),
            ["attributed"]
        );
    }

    #[test]
    fn rules_bound_the_metric() {
        let holds = |seen, counted, rule| attribution(seen, counted, rule).holds();
        let lossy = Rule::Equal { unseen_max: 2 };
        assert!(holds(3, 5, lossy) && !holds(3, 6, lossy) && !holds(3, 2, lossy));
        let partial = Rule::AtMost { unseen_max: 2 };
        assert!(holds(3, 0, partial) && holds(3, 5, partial) && !holds(3, 6, partial));
        assert!(holds(3, 9, Rule::AtLeast) && !holds(3, 2, Rule::AtLeast));
        assert!(holds(9, 1, Rule::Cause) && !holds(9, 0, Rule::Cause));
    }

    #[test]
    fn ledger_accepts_retries_in_order() {
        let mut ledger = JobLedger::default();
        ledger.publish("a", 2);
        // The response to the second attempt was lost.
        for (job, attempt) in [(0, 1), (0, 3), (1, 1)] {
            ledger.deliver("a", job, attempt);
            ledger.apply("a", job);
            ledger.release("a", job);
        }
        assert_eq!((ledger.overtaking, ledger.unprocessed()), (0, 0));
        assert_eq!((ledger.redeliveries, ledger.repeated_results), (2, 1));
    }

    #[test]
    fn only_returned_leases_explain_unseen_redeliveries() {
        let mut ledger = JobLedger::default();
        ledger.publish("a", 8);
        ledger.publish("b", 8);
        let holds = |counted, returned_leases| {
            attribution(8, counted, ledger.redelivery_rule(returned_leases)).holds()
        };
        assert!(holds(8, 0) && !holds(9, 0));
        assert!(holds(8, 1) && holds(10, 1));
        assert!(!holds(7, 1) && !holds(11, 1));
    }

    #[test]
    fn ledger_detects_overtaking_and_skipped_jobs() {
        let mut ledger = JobLedger::default();
        ledger.publish("a", 3);
        ledger.deliver("a", 0, 1);
        ledger.deliver("a", 1, 1);
        ledger.apply("a", 1);
        assert_eq!((ledger.overtaking, ledger.unprocessed()), (1, 2));
        ledger.deliver("a", 0, 2);
        assert_eq!(ledger.overtaking, 2);
    }

    #[test]
    fn trend_ignores_warm_up_and_spikes_but_not_growth() {
        let trend =
            |sample: fn(u32) -> u32| Trend::new((0..40).map(sample).map(f64::from).collect(), 8.0);
        assert!(trend(|round| 100 + 10 * round.min(9)).is_flat());
        assert!(trend(|round| if round == 38 { 900 } else { 100 }).is_flat());
        assert!(!trend(|round| 100 + 2 * round).is_flat());
        assert!(Trend::new(Vec::new(), 0.0).is_flat());
    }
}
