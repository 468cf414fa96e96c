//! The workload of a soak's second tenant: transactions, compaction, tiering, large payloads, quotas
//! and redrives.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corelog_tools::Error;
use serde_json::{Value, json};

use super::TENANTS;
use super::api::{Api, items, number, text, wait_until};
use super::checks::Observations;
use super::cluster::Cluster;
use super::groups::Jobs;

/// A compacted topic. Each transaction writes the same key and value to both partitions.
pub const BALANCES: &str = "balances";
const ACCOUNTS: u64 = 4;
/// A tiered topic of large payloads.
pub const ARCHIVE: &str = "archive";
const TRANSACTION: &str = "/v1/transactions/soak";
/// Short, so that a job returns soon if the response with its lease is lost.
const LEASE_MS: u64 = 5_000;
const STEPS_MIN: u64 = 5;
const STEP_INTERVAL: Duration = Duration::from_millis(100);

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
        api: &Api,
        tasks: &Jobs,
        observations: &RefCell<Observations>,
        is_recovered: &Cell<bool>,
    ) -> Result<(), Error> {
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
            let (_, _, offset) =
                tokio::try_join!(work, self.transact(api, observations, step), archive)?;
            self.archived.borrow_mut().insert(offset, step);
            tokio::time::sleep(STEP_INTERVAL).await;
        }
        tasks.drain(LEASE_MS, observations).await;
        let verify = async |api: &Api| {
            self.verify_balances(api).await + self.verify_archive(api, first_step).await
        };
        let (lost, unmirrored) = tokio::join!(verify(api), verify(&self.target));
        observations.borrow_mut().lost += lost;
        observations.borrow_mut().unmirrored += unmirrored;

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
    async fn transact(
        &self,
        api: &Api,
        observations: &RefCell<Observations>,
        step: u64,
    ) -> Result<(), Error> {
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
            let mut observations = observations.borrow_mut();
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
pub async fn contents(api: &Api, topic: &str) -> Result<BTreeMap<String, Vec<Value>>, Error> {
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
