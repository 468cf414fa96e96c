//! The soak: random rows on one cluster, while a second tenant uses the other features.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use corelog_bench::processes::Processes;
use corelog_bench::scenario::splitmix64;
use corelog_tools::{Error, StopRequest};
use serde::Serialize;
use serde_json::{Value, json};

use super::api::{Api, items, number, text, wait_until};
use super::checks::Trend;
use super::cluster::{BROKERS, Cluster};
use super::companions::{CANARY, Companions};
use super::groups::{Jobs, committed_offset};
use super::round::{self, Round, RoundPlan};
use super::rows::{Row, Target};
use super::{FaultOptions, RowResult, TENANTS};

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
/// A compacted topic. Each transaction writes the same key and value to both partitions.
const BALANCES: &str = "balances";
const ACCOUNTS: u64 = 4;
/// A tiered topic of large payloads.
const ARCHIVE: &str = "archive";
const TRANSACTION: &str = "/v1/transactions/soak";
/// Short, so that a job returns soon if the response with its lease is lost.
const LEASE_MS: u64 = 5_000;
const STEPS_MIN: u64 = 5;
const STEP_INTERVAL: Duration = Duration::from_millis(100);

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
    pub canary: Option<Value>,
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
        let (started_at, mut failures) = (Instant::now(), 0);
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
        let (result, summary) = (&mut self.result, companions.stop_canary().await?);
        result.violations.extend(judge_canary(&summary));
        result.canary = Some(summary);

        let (source, target) = (cluster.user(1, SURVIVOR), &companions.target_api);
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
            Target::Leader | Target::Clients => SURVIVOR,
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
            let (memory, descriptors) = (process.anonymous_mb()?, process.descriptors()?);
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
        let (minutes, rounds) = (self.elapsed.as_secs() / 60, self.samples[0].memory_mb.len());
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
fn judge_canary(summary: &Value) -> Option<String> {
    let mut unverified = summary["unverified"].as_object().into_iter().flatten();
    let is_passed = summary["violations"] == 0
        && summary["is_complete"] == true
        && number(&summary["verified"]) > 0
        && unverified.all(|(_, count)| count == 0);
    (!is_passed).then(|| format!("the canary failed: {summary}"))
}

/// The state of the second tenant's workload, which lasts for the whole soak.
pub struct Features {
    /// The API of the mirror's target.
    target: Api,
    steps: Cell<u64>,
    /// The values that each account may have: the last committed one, and later ones whose outcome
    /// is unknown. 0 stands for no value.
    balances: RefCell<BTreeMap<u64, BTreeSet<u64>>>,
    /// The step of each acknowledged message of the archive that has not been deleted, by offset.
    archived: RefCell<BTreeMap<u64, u64>>,
}

/// The payload of a step. Its size makes segments roll and the tenant reach its quota.
fn payload(step: u64) -> String {
    format!("{step:<16000}")
}

impl Features {
    /// Sets the tenant's quotas and creates its topics.
    pub async fn create(cluster: &Cluster, target: Api) -> Result<Self, Error> {
        let path = format!("/v1/tenants/{}/quotas", TENANTS[1]);
        let quotas = json!({"ingress_bytes_per_s": 100_000, "partitions": 100});
        cluster.operator(1).call("PATCH", &path, &quotas).await?;
        let compacted = json!({"name": BALANCES, "partitions": 2, "settings": {
            "cleanup.policy": "compact", "segment.bytes": "1048576",
            "min.cleanable.dirty.ratio": "0.1", "delete.retention.ms": "10000",
        }});
        let tiered = json!({"name": ARCHIVE, "settings": {
            "remote.storage.enable": "true", "local.retention.ms": "1000",
            "corelog.inline.max.bytes": "1024",
        }});
        for topic in [compacted, tiered] {
            cluster.user(1, 1).post("/v1/topics", topic).await?;
        }
        Ok(Self {
            target,
            steps: Cell::new(0),
            balances: RefCell::default(),
            archived: RefCell::default(),
        })
    }

    /// Creates the jobs of a round. One of them is a dead letter.
    pub async fn prepare(api: Api, number: usize) -> Result<Jobs, Error> {
        let excess = json!({"name": "excess", "partitions": 101});
        let reply = api.retry("POST", "/v1/topics", &excess).await?;
        reply.require_error("quota_exceeded")?;
        let tasks = Jobs::create(api, format!("tasks-{number}")).await?;
        tasks.poison().await?;
        tasks.publish(1, &["a", "b"], 8).await?;
        Ok(tasks)
    }

    /// Uses all features until the cluster has recovered, and then verifies their results.
    pub async fn run(
        &self,
        round: &Round<'_>,
        tasks: &Jobs,
        is_recovered: &Cell<bool>,
    ) -> Result<(), Error> {
        let api = round.cluster.user(1, round.observer);
        let first_step = self.steps.get() + 1;
        tasks.redrive().await?;
        while !is_recovered.get() || self.steps.get() < first_step + STEPS_MIN {
            let step = self.steps.get() + 1;
            self.steps.set(step);
            let work = async {
                let jobs = tasks.fetch(LEASE_MS).await?.into_iter();
                let (failed, others): (Vec<_>, Vec<_>) =
                    jobs.partition(|job| job.attempt == 1 && job.number % 4 == 2);
                tasks.settle("nack", &failed).await?;
                tasks.complete(&others).await
            };
            let (query, value) = (format!("partition=0&message_id={step}"), payload(step));
            let archive = api.publish_raw(ARCHIVE, &query, &value);
            let (_, _, offset) = tokio::try_join!(work, self.transact(&api, round, step), archive)?;
            self.archived.borrow_mut().insert(offset, step);
            tokio::time::sleep(STEP_INTERVAL).await;
        }
        tasks.drain(LEASE_MS, &round.observations).await;
        let verify = async |api: &Api| {
            self.verify_balances(api).await + self.verify_archive(api, first_step).await
        };
        let (lost, unmirrored) = tokio::join!(verify(&api), verify(&self.target));
        round.observations.borrow_mut().lost += lost;
        round.observations.borrow_mut().unmirrored += unmirrored;

        self.archived
            .borrow_mut()
            .retain(|_, step| *step >= first_step);
        let offset = self.archived.borrow().keys().next().copied();
        let body = json!({"offsets": [{"partition": 0, "offset": offset}]});
        let path = format!("/v1/topics/{ARCHIVE}/messages:delete");
        api.post(&path, body).await.map(drop)
    }

    /// Writes to both partitions in a transaction. Every fifth one must abort, because it also
    /// commits an offset for a member that does not exist.
    async fn transact(&self, api: &Api, round: &Round<'_>, step: u64) -> Result<(), Error> {
        let (account, is_stale) = (step % ACCOUNTS, step.is_multiple_of(5));
        let messages = [0, 1].map(|partition| {
            json!({
                "topic": BALANCES, "partition": partition,
                "message_key": account.to_string(), "payload": payload(step),
            })
        });
        let mut body = json!({"messages": messages});
        if is_stale {
            body["group"] = "departed".into();
            body["member_id"] = "departed".into();
            body["generation"] = 1.into();
            body["offsets"] = json!([{"topic": BALANCES, "partition": 0, "offset": 0}]);
        }
        if !is_stale {
            // The outcome stays unknown if the round fails during the request.
            let mut balances = self.balances.borrow_mut();
            balances
                .entry(account)
                .or_insert_with(|| [0].into())
                .insert(step);
        }
        let reply = api.send("POST", TRANSACTION, &body).await;
        let is_unknown = reply.status == 0 || reply.json["outcome"] == "unknown";
        {
            let mut balances = self.balances.borrow_mut();
            let values = balances.entry(account).or_insert_with(|| [0].into());
            if reply.is_success() {
                *values = [step].into();
            } else if !is_unknown {
                values.remove(&step);
            }
            let mut observations = round.observations.borrow_mut();
            observations.stale_requests += u64::from(is_stale);
            observations.stale_accepted += u64::from(is_stale && reply.is_success());
        }
        if !reply.is_success() && reply.error_type() != "throttled" {
            // An empty transaction ends the earlier one.
            api.post(TRANSACTION, json!({})).await?;
        }
        Ok(())
    }

    /// Returns the number of accounts whose latest values differ between the partitions, or are not
    /// those of the last commit.
    async fn verify_balances(&self, api: &Api) -> u64 {
        let mut wrong = ACCOUNTS;
        // A commit becomes visible shortly after its response. `wrong` reports a timeout.
        let _ = wait_until("the committed balances", async || {
            let mut latest = BTreeMap::new();
            for message in read_committed(api, BALANCES).await.unwrap_or_default() {
                let parse = |field: &str| text(&message[field]).trim().parse::<u64>().ok();
                let key = (parse("message_key"), number(&message["partition"]));
                latest.insert(key, parse("payload").unwrap_or(u64::MAX));
            }
            let balances = self.balances.borrow();
            let mismatches = balances.iter().filter(|(account, allowed)| {
                let value = |partition| latest.get(&(Some(**account), partition)).copied();
                value(0) != value(1) || !allowed.contains(&value(0).unwrap_or(0))
            });
            wrong = mismatches.count() as u64;
            Ok(wrong == 0)
        })
        .await;
        wrong
    }

    /// Returns the number of archived messages that are missing or changed. Also downloads the
    /// payloads from before `first_step`, whose records by now are in the remote tier.
    async fn verify_archive(&self, api: &Api, first_step: u64) -> u64 {
        let mut missing = self.archived.borrow().clone();
        // `missing` reports a timeout.
        let _ = wait_until("the archived messages", async || {
            // The read fails if the mirror advances the log start in the meantime.
            for message in read_committed(api, ARCHIVE).await.unwrap_or_default() {
                let offset = number(&message["offset"]);
                let Some(&step) = missing.get(&offset) else {
                    continue;
                };
                if text(&message["message_id"]) == step.to_string()
                    && (step >= first_step || download(api, offset).await? == payload(step))
                {
                    missing.remove(&offset);
                }
            }
            Ok(missing.is_empty())
        })
        .await;
        missing.len() as u64
    }
}

/// The payload of an archived message, or the error of its download.
async fn download(api: &Api, offset: u64) -> Result<String, Error> {
    let path = format!("/v1/topics/{ARCHIVE}/partitions/0/messages/{offset}");
    let message = api.get(&path).await?;
    Ok(api
        .transfer(text(&message["payload_ref"]["url"]), None)
        .await
        .body)
}

/// The records of a topic that its mirror must have too. Compaction may differ between the clusters,
/// so only the last record of each key of [`BALANCES`] counts.
async fn contents(api: &Api, topic: &str) -> Result<BTreeMap<String, Vec<Value>>, Error> {
    let fields = [
        "offset",
        "timestamp_ms",
        "message_key",
        "payload",
        "payload_base64",
    ];
    let identity = if topic == BALANCES {
        "message_key"
    } else {
        "offset"
    };
    let messages = read_committed(api, topic).await?.into_iter();
    let records = messages.map(|message| {
        let key = format!("{} {}", message["partition"], message[identity]);
        (key, fields.map(|field| message[field].clone()).into())
    });
    let mut contents = BTreeMap::new();
    contents.extend(records);
    Ok(contents)
}

/// Reads the committed messages of a topic until a fetch makes no progress.
async fn read_committed(api: &Api, topic: &str) -> Result<Vec<Value>, Error> {
    let (mut messages, mut offsets) = (Vec::new(), BTreeMap::<u64, u64>::new());
    loop {
        let positions = offsets.iter();
        let positions: Vec<_> = positions
            .map(|(partition, offset)| json!({"partition": partition, "offset": offset}))
            .collect();
        let body = json!({"topic": topic, "isolation": "read_committed", "positions": positions});
        let response = api.post("/v1/groups/audit/messages:fetch", body).await?;
        messages.extend_from_slice(items(&response["messages"]));
        let before = offsets.clone();
        let next = items(&response["next_offsets"]).iter();
        offsets.extend(
            next.map(|position| (number(&position["partition"]), number(&position["offset"]))),
        );
        if offsets == before {
            return Ok(messages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ROWS;

    #[test]
    fn every_row_is_chosen_and_the_survivor_is_never_killed() {
        let (soak, rows) = (Soak::new(Duration::ZERO, 7), ROWS.each_ref());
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
        let (minutes, rounds) = (JUDGED_MINUTES_MIN, JUDGED_ROUNDS_MIN);
        for (process, violations) in [0, 0, 1, 1, 1, 1].into_iter().enumerate() {
            assert_eq!(judge(process, (minutes, rounds), 1), (violations, false));
        }
        assert_eq!(judge(0, (minutes, rounds), 0), (1, false));
        assert_eq!(judge(2, (minutes - 1, rounds), 0), (0, true));
        assert_eq!(judge(2, (minutes, rounds - 1), 0), (0, true));
    }

    #[test]
    fn canary_must_verify_every_message() {
        let passed = json!({
            "violations": 0, "is_complete": true, "verified": 9, "unverified": {"expired": 0},
        });
        assert_eq!(judge_canary(&passed), None);
        for (field, value) in [
            ("violations", json!(1)),
            ("is_complete", json!(false)),
            ("verified", json!(0)),
            ("unverified", json!({"expired": 1})),
        ] {
            let mut summary = passed.clone();
            summary[field] = value;
            assert!(judge_canary(&summary).is_some(), "{summary}");
        }
    }
}
