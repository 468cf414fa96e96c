//! The soak: random rows on one cluster, while a second tenant uses the other features.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use super::TENANTS;
use super::api::{Api, items, number, text, wait_until};
use super::checks::{SOAK_ROUNDS_MIN, Trend};
use super::cluster::{BROKERS, Cluster};
use super::groups::Jobs;
use super::round::Round;
use super::rows::{Row, Target};
use crate::Error;
use crate::broker_process::BrokerProcesses;
use crate::scenario::record::splitmix64;

/// The broker that is never killed, so that a leak accumulates in it.
const SURVIVOR: u32 = 3;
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

/// The resource usage of one broker.
#[derive(Clone, Debug, Serialize)]
pub struct BrokerUsage {
    /// The broker id.
    pub broker: u32,
    /// Whether the trends must be flat. A restart resets them, and a short soak is mostly warm-up.
    pub is_judged: bool,
    /// Resident memory, in MB (10^6 bytes).
    pub memory_mb: Trend,
    /// Open file descriptors.
    pub descriptors: Trend,
}

/// What a soak measured besides its rounds.
#[derive(Clone, Debug, Serialize)]
pub struct SoakResult {
    /// The seed that selected the rows and their brokers.
    pub seed: u64,
    /// The resource usage of each broker.
    pub brokers: Vec<BrokerUsage>,
    /// The increase of the counters that show which features were used.
    pub features: BTreeMap<&'static str, u64>,
    /// Resources that grew, and features that were not exercised.
    pub violations: Vec<String>,
}

/// Selects the rounds of a soak, and samples the brokers between them.
pub struct Soak {
    seed: u64,
    /// Memory and descriptors after each round, by broker.
    samples: BTreeMap<u32, (Vec<f64>, Vec<f64>)>,
    counters: BTreeMap<&'static str, u64>,
}

impl Soak {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            samples: BTreeMap::new(),
            counters: BTreeMap::new(),
        }
    }

    /// The row and the victim of a round. `rows` is not empty.
    pub fn choose(&self, number: usize, rows: &[&'static Row]) -> (&'static Row, u32) {
        let random = splitmix64(splitmix64(self.seed) ^ number as u64);
        let row = rows[random as u32 as usize % rows.len()];
        let candidates = match row.target {
            Target::KilledLeader | Target::RestartedBroker => SURVIVOR - 1,
            Target::Leader | Target::Clients => SURVIVOR,
        };
        (row, (random >> 32) as u32 % candidates + 1)
    }

    /// Samples the brokers after a round, when its clients have disconnected.
    pub fn sample(&mut self, cluster: &Cluster) -> Result<(), Error> {
        for broker in BROKERS {
            let process = BrokerProcesses(vec![cluster.broker(broker).pid]);
            let (memory, descriptors) = self.samples.entry(broker).or_default();
            memory.push(process.rss_mb()?);
            descriptors.push(process.descriptors()? as f64);
        }
        for name in FEATURE_COUNTERS {
            *self.counters.entry(name).or_default() += cluster.metrics().increase(name);
        }
        Ok(())
    }

    pub fn finish(self) -> SoakResult {
        let mut result = SoakResult {
            seed: self.seed,
            brokers: Vec::new(),
            features: self.counters,
            violations: Vec::new(),
        };
        for (broker, (memory, descriptors)) in self.samples {
            let usage = BrokerUsage {
                broker,
                is_judged: broker == SURVIVOR && memory.len() >= SOAK_ROUNDS_MIN,
                memory_mb: Trend::new(memory, MEMORY_NOISE_MB),
                descriptors: Trend::new(descriptors, DESCRIPTOR_NOISE),
            };
            if usage.is_judged {
                for (unit, trend) in [
                    ("MB", &usage.memory_mb),
                    ("descriptors", &usage.descriptors),
                ] {
                    let Trend { early, late, .. } = trend;
                    let growth =
                        format!("broker {broker} grew from {early:.0} to {late:.0} {unit}");
                    result
                        .violations
                        .extend((!trend.is_flat()).then_some(growth));
                }
                let unused = result.features.iter().filter(|(_, count)| **count == 0);
                let unused = unused.map(|(name, _)| format!("not exercised: {name} stayed 0"));
                result.violations.extend(unused);
            }
            result.brokers.push(usage);
        }
        result
    }
}

/// The state of the second tenant's workload, which lasts for the whole soak.
#[derive(Default)]
pub struct Features {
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
    pub async fn create(cluster: &Cluster) -> Result<Self, Error> {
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
        Ok(Self::default())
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
        let lost = self.verify_balances(&api).await + self.verify_archive(&api, first_step).await?;
        round.observations.borrow_mut().lost += lost;
        Ok(())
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
        let reply = api.send("POST", TRANSACTION, &body).await;
        let is_unknown = reply.status == 0 || reply.json["outcome"] == "unknown";
        {
            let mut balances = self.balances.borrow_mut();
            let values = balances.entry(account).or_insert_with(|| [0].into());
            if reply.is_success() {
                *values = [step].into();
            } else if is_unknown && !is_stale {
                values.insert(step);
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
            for message in read_committed(api, BALANCES).await? {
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

    /// Returns the number of archived messages that are missing or changed. Deletes those from before
    /// `first_step`, which by now are in the remote tier.
    async fn verify_archive(&self, api: &Api, first_step: u64) -> Result<u64, Error> {
        let archived = self.archived.take();
        let Some((oldest, step)) = archived.first_key_value() else {
            return Ok(0);
        };
        let mut missing = archived.len() as u64;
        let _ = wait_until("the archived messages", async || {
            let mut expected = archived.clone();
            for message in read_committed(api, ARCHIVE).await? {
                let offset = number(&message["offset"]);
                if expected.get(&offset).copied() == text(&message["message_id"]).parse().ok() {
                    expected.remove(&offset);
                }
            }
            let path = format!("/v1/topics/{ARCHIVE}/partitions/0/messages/{oldest}");
            let message = api.get(&path).await?;
            let download = api
                .transfer(text(&message["payload_ref"]["url"]), None)
                .await;
            missing = expected.len() as u64 + u64::from(download.body != payload(*step));
            Ok(missing == 0)
        })
        .await;
        let mut kept = archived;
        kept.retain(|_, step| *step >= first_step);
        if let Some(offset) = kept.keys().next() {
            let body = json!({"offsets": [{"partition": 0, "offset": offset}]});
            api.post(&format!("/v1/topics/{ARCHIVE}/messages:delete"), body)
                .await?;
        }
        self.archived.replace(kept);
        Ok(missing)
    }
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
        offsets.extend(next.map(|it| (number(&it["partition"]), number(&it["offset"]))));
        if offsets == before {
            return Ok(messages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ROWS;
    use super::*;

    #[test]
    fn every_row_is_chosen_and_the_survivor_is_never_killed() {
        let (soak, rows) = (Soak::new(7), ROWS.each_ref());
        let mut chosen = BTreeSet::new();
        for (row, victim) in (0..500).map(|number| soak.choose(number, &rows)) {
            chosen.insert(row.name);
            let is_killed = matches!(row.target, Target::KilledLeader | Target::RestartedBroker);
            assert!(BROKERS.contains(&victim) && !(is_killed && victim == SURVIVOR));
        }
        assert_eq!(chosen.len(), ROWS.len());
    }

    #[test]
    fn growth_of_the_survivor_and_unused_features_are_violations() {
        let violations = |broker, rounds: usize, transactions| {
            let mut soak = Soak::new(0);
            let growing = (0..rounds)
                .map(|round| 100.0 + 5.0 * round as f64)
                .collect();
            soak.samples.insert(broker, (vec![100.0; rounds], growing));
            soak.counters.insert(FEATURE_COUNTERS[0], transactions);
            soak.finish().violations.len()
        };
        assert_eq!(violations(SURVIVOR, SOAK_ROUNDS_MIN, 1), 1);
        assert_eq!(violations(SURVIVOR, SOAK_ROUNDS_MIN, 0), 2);
        assert_eq!(violations(SURVIVOR, SOAK_ROUNDS_MIN - 1, 1), 0);
        assert_eq!(violations(1, SOAK_ROUNDS_MIN, 1), 0);
    }
}
