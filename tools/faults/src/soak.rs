//! The soak: random rows on one cluster, while a second tenant uses the other features.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use corelog_canary::Summary;
use corelog_load::processes::Processes;
use corelog_tools::{Error, StopRequest};
use corelog_tuning::workload::splitmix64;
use serde::Serialize;

use super::api::wait_until;
use super::checks::Trend;
use super::cluster::{BROKERS, Cluster};
use super::companions::{CANARY, Companions};
use super::features::{ARCHIVE, BALANCES, Features, contents};
use super::groups::committed_offset;
use super::round::{self, RoundPlan};
use super::rows::{Row, Target};
use super::{FaultOptions, RowResult};

/// The broker that is never killed, so that a leak accumulates in it.
const SURVIVOR: u32 = 3;
/// The sampled processes. Those from the survivor on run for the whole soak.
const PROCESSES: [&str; 6] = [
    "broker 1", "broker 2", "broker 3", "canary", "mirror", "target",
];
/// A shorter soak is mostly warm-up. A quarter of this exceeds the producer horizon and the canary's
/// window.
const JUDGED_MINUTES_MIN: u64 = 20;
/// Gives each quarter of the soak enough samples for a median.
const JUDGED_ROUNDS_MIN: usize = 16;
/// A soak ends after this many consecutive failed rounds.
const FAILED_ROUNDS_MAX: usize = 3;
/// The noise that is tolerated in addition to a growth of 10%.
const MEMORY_NOISE_MB: f64 = 8.0;
const DESCRIPTOR_NOISE: f64 = 8.0;
/// Counters that show that the features were used.
const FEATURE_COUNTERS: [&str; 7] = [
    "corelog_transactions_committed_total",
    "corelog_transactions_aborted_total",
    "corelog_compaction_removed_records_total",
    "corelog_remote_uploaded_segments_total",
    "corelog_remote_read_bytes_total",
    "corelog_payloads_deleted_total",
    "corelog_tenant_rejections_total",
];

/// The resource usage of one process.
#[derive(Clone, Debug, Serialize)]
pub struct ResourceUsage {
    /// A broker, the canary, the mirror or its target.
    pub process: &'static str,
    /// Whether the trends must be flat. A restart resets them, and a short soak is mostly warm-up.
    pub is_judged: bool,
    /// Resident anonymous memory, in MB (10^6 bytes).
    pub memory_mb: Trend,
    /// Open file descriptors.
    pub descriptors: Trend,
}

/// What a soak measured besides its rounds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SoakResult {
    /// The seed that selected the rows and their brokers.
    pub seed: u64,
    /// The resource usage of each process.
    pub processes: Vec<ResourceUsage>,
    /// Why the soak was too short to judge the resource usage, if it was.
    pub too_short: Option<String>,
    /// The increase of the counters that show which features were used.
    pub features: BTreeMap<&'static str, u64>,
    /// The summary of `corelog canary --json`. Absent if the soak ended early.
    pub canary: Option<Summary>,
    /// The records that were equal in the source and in the mirror at the end.
    pub mirrored_records: u64,
    /// Resources that grew, features that were not exercised, and findings of the canary and of the
    /// comparison with the mirror.
    pub violations: Vec<String>,
}

/// The usage of one process after each round.
#[derive(Clone, Default)]
struct Samples {
    memory_mb: Vec<f64>,
    descriptors: Vec<f64>,
}

/// Runs random rounds, and samples the processes between them.
pub struct Soak {
    duration: Duration,
    /// The time of the latest sample, since the start of the first round.
    elapsed: Duration,
    /// The samples of each of [`PROCESSES`].
    samples: [Samples; PROCESSES.len()],
    result: SoakResult,
}

impl Soak {
    pub fn new(duration: Duration, seed: u64) -> Self {
        Self {
            duration,
            elapsed: Duration::ZERO,
            samples: Default::default(),
            result: SoakResult {
                seed,
                ..SoakResult::default()
            },
        }
    }

    /// Runs the soak, and adds the result of each round to `results`.
    pub async fn run(
        &mut self,
        cluster: &Cluster,
        options: &FaultOptions<'_>,
        stop: &StopRequest,
        results: &mut Vec<RowResult>,
    ) -> Result<(), Error> {
        let mut companions = Companions::start(cluster, options.log_directory, stop).await?;
        let outcome = async {
            Box::pin(self.run_rounds(cluster, options, &mut companions, results)).await?;
            (options.note)("verifying the canary and the mirror");
            self.verify_companions(cluster, &mut companions).await
        };
        let outcome = outcome.await;
        outcome.and(companions.save_log(options.log_directory))
    }

    async fn run_rounds(
        &mut self,
        cluster: &Cluster,
        options: &FaultOptions<'_>,
        companions: &mut Companions,
        results: &mut Vec<RowResult>,
    ) -> Result<(), Error> {
        let features = Features::create(cluster, companions.target_api.clone()).await?;
        let started_at = Instant::now();
        let mut failures = 0;
        while results.is_empty() || self.elapsed < self.duration {
            let number = results.len();
            let plan = self.choose(number, &options.rows);
            Companions::spread_canary(cluster).await;
            let result = round::run(cluster, plan, Some(&features)).await;
            let seconds = started_at.elapsed().as_secs();
            (options.note)(&format!(
                "{}:{:02} round {}: {}",
                seconds / 60,
                seconds % 60,
                number + 1,
                result.summary()
            ));
            failures = if result.violations().is_empty() {
                0
            } else {
                failures + 1
            };
            results.push(result);
            cluster.restore().await?;
            if failures == FAILED_ROUNDS_MAX {
                return Err(Error::new(format!("{failures} consecutive rounds failed")));
            } else if failures > 0 {
                round::delete_topics(cluster, number).await;
            }
            companions.check()?;
            (options.note)(&self.sample(cluster, companions)?);
            self.elapsed = started_at.elapsed();
        }
        Ok(())
    }

    /// Stops the canary, and compares the source with its mirror.
    async fn verify_companions(
        &mut self,
        cluster: &Cluster,
        companions: &mut Companions,
    ) -> Result<(), Error> {
        let result = &mut self.result;
        let summary = companions.stop_canary().await?;
        result.violations.extend(judge_canary(&summary));
        result.canary = Some(summary);

        let source = cluster.user(1, SURVIVOR);
        let target = &companions.target_api;
        for topic in [BALANCES, ARCHIVE, CANARY] {
            let expected = contents(&source, topic).await?;
            let subject = format!("the mirror of {topic} to equal its source");
            let is_equal = async || {
                Ok(contents(target, topic)
                    .await
                    .is_ok_and(|copy| copy == expected))
            };
            match wait_until(&subject, is_equal).await {
                Ok(()) => result.mirrored_records += expected.len() as u64,
                Err(error) => result.violations.push(error.to_string()),
            }
        }
        let expected = committed_offset(&source, CANARY).await?;
        wait_until("the mirror of the canary's committed offset", async || {
            Ok(committed_offset(target, CANARY)
                .await
                .is_ok_and(|offset| offset == expected))
        })
        .await
    }

    /// The row and the victim of a round. `rows` is not empty.
    fn choose(&self, number: usize, rows: &[&'static Row]) -> RoundPlan {
        let random = splitmix64(splitmix64(self.result.seed) ^ number as u64);
        let row = rows[random as u32 as usize % rows.len()];
        let candidates = match row.target {
            Target::KilledLeader | Target::RestartedBroker => SURVIVOR - 1,
            Target::Leader | Target::Membership | Target::Clients => SURVIVOR,
        };
        RoundPlan {
            number,
            row,
            victim: (random >> 32) as u32 % candidates + 1,
        }
    }

    /// Samples the processes after a round, when its clients have disconnected. Returns a line of
    /// progress.
    fn sample(&mut self, cluster: &Cluster, companions: &Companions) -> Result<String, Error> {
        let pids = BROKERS
            .map(|id| cluster.broker(id).pid)
            .into_iter()
            .chain(companions.pids());
        let mut line = "  MB/descriptors:".to_owned();
        for ((name, pid), samples) in PROCESSES.iter().zip(pids).zip(&mut self.samples) {
            let process = Processes::new(vec![pid]);
            let memory = process.anonymous_mb()?;
            let descriptors = process.descriptors()?;
            samples.memory_mb.push(memory);
            samples.descriptors.push(descriptors as f64);
            line += &format!(" {name} {memory:.0}/{descriptors},");
        }
        for name in FEATURE_COUNTERS {
            *self.result.features.entry(name).or_default() += cluster.metrics().increase(name);
        }
        Ok(format!("{line} disk {} MB", cluster.disk_mb()))
    }

    pub fn finish(self) -> SoakResult {
        let mut result = self.result;
        let minutes = self.elapsed.as_secs() / 60;
        let rounds = self.samples[0].memory_mb.len();
        let is_long_enough = minutes >= JUDGED_MINUTES_MIN && rounds >= JUDGED_ROUNDS_MIN;
        if is_long_enough {
            let unused = result.features.iter().filter(|(_, count)| **count == 0);
            let unused = unused.map(|(name, _)| format!("not exercised: {name} stayed 0"));
            result.violations.extend(unused);
        } else {
            result.too_short = Some(format!(
                "memory and file descriptors were not judged: that needs {JUDGED_MINUTES_MIN} minutes \
                 and {JUDGED_ROUNDS_MIN} rounds, but the soak reached {minutes} and {rounds}"
            ));
        }
        for (position, (process, samples)) in (1..).zip(PROCESSES.into_iter().zip(self.samples)) {
            let usage = ResourceUsage {
                process,
                is_judged: is_long_enough && position >= SURVIVOR,
                memory_mb: Trend::new(samples.memory_mb, MEMORY_NOISE_MB),
                descriptors: Trend::new(samples.descriptors, DESCRIPTOR_NOISE),
            };
            for (unit, trend) in [
                ("MB", &usage.memory_mb),
                ("descriptors", &usage.descriptors),
            ] {
                if usage.is_judged && !trend.is_flat() {
                    let Trend { early, late, .. } = trend;
                    let growth = format!("{process} grew from {early:.0} to {late:.0} {unit}");
                    result.violations.push(growth);
                }
            }
            result.processes.push(usage);
        }
        result
    }
}

/// Returns a violation unless the canary has verified every acknowledged message.
fn judge_canary(summary: &Summary) -> Option<String> {
    let is_passed = summary.violations == 0
        && summary.is_complete
        && summary.verified > 0
        && summary.unverified.values().all(|count| *count == 0);
    (!is_passed).then(|| format!("the canary failed: {summary:?}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::ROWS;

    #[test]
    fn every_row_is_chosen_and_the_survivor_is_never_killed() {
        let soak = Soak::new(Duration::ZERO, 7);
        let rows = ROWS.each_ref();
        let mut chosen = BTreeSet::new();
        for RoundPlan { row, victim, .. } in (0..500).map(|number| soak.choose(number, &rows)) {
            chosen.insert(row.name);
            let is_killed = matches!(row.target, Target::KilledLeader | Target::RestartedBroker);
            assert!(BROKERS.contains(&victim) && !(is_killed && victim == SURVIVOR));
        }
        assert_eq!(chosen.len(), ROWS.len());
    }

    #[test]
    fn growth_and_unused_features_are_violations_of_a_long_soak() {
        let judge = |process: usize, (minutes, rounds): (u64, usize), transactions| {
            let mut soak = Soak::new(Duration::ZERO, 0);
            soak.elapsed = Duration::from_secs(60 * minutes);
            soak.samples.fill(Samples {
                memory_mb: vec![100.0; rounds],
                descriptors: vec![100.0; rounds],
            });
            soak.samples[process].descriptors = (0..rounds)
                .map(|round| 100.0 + 5.0 * round as f64)
                .collect();
            soak.result
                .features
                .insert(FEATURE_COUNTERS[0], transactions);
            let result = soak.finish();
            (result.violations.len(), result.too_short.is_some())
        };
        let minutes = JUDGED_MINUTES_MIN;
        let rounds = JUDGED_ROUNDS_MIN;
        for (process, violations) in [0, 0, 1, 1, 1, 1].into_iter().enumerate() {
            assert_eq!(judge(process, (minutes, rounds), 1), (violations, false));
        }
        assert_eq!(judge(0, (minutes, rounds), 0), (1, false));
        assert_eq!(judge(2, (minutes - 1, rounds), 0), (0, true));
        assert_eq!(judge(2, (minutes, rounds - 1), 0), (0, true));
    }

    #[test]
    fn canary_must_verify_every_message() {
        let passed = Summary {
            is_complete: true,
            verified: 9,
            unverified: [("expired".into(), 0)].into(),
            ..Summary::default()
        };
        assert_eq!(judge_canary(&passed), None);
        let changes: [fn(&mut Summary); 4] = [
            |summary| summary.violations = 1,
            |summary| summary.is_complete = false,
            |summary| summary.verified = 0,
            |summary| summary.unverified = [("expired".into(), 1)].into(),
        ];
        for change in changes {
            let mut summary = passed.clone();
            change(&mut summary);
            assert!(judge_canary(&summary).is_some(), "{summary:?}");
        }
    }
}
