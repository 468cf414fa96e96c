//! The share group and the fenced consumer group that every row keeps open across its fault.

use std::cell::{Cell, RefCell};

use corelog_tools::Error;
use serde_json::{Value, json};

use super::api::{Api, items, number, text, wait_for, wait_until};
use super::checks::{JobLedger, Observations};

/// A lease or session that outlasts any row.
pub const LONG_MS: u64 = 600_000;
/// Deliveries of a job before it is dead-lettered.
pub const ATTEMPTS: u64 = 4;
/// The offset that the owner of the fenced group has committed.
const OWNER_OFFSET: u64 = 2;

/// A leased message.
#[derive(Debug)]
pub struct Job {
    pub key: String,
    /// Counts the jobs of the key from 0.
    pub number: u64,
    pub attempt: u64,
    receipt: String,
}

/// A `pause-key` topic with two partitions, and the worker of its share group.
pub struct Jobs {
    api: Api,
    pub topic: String,
    pub group: String,
    pub ledger: RefCell<JobLedger>,
    /// The dead letters that the worker has found in the listing.
    pub dead_letters: Cell<u64>,
    /// The jobs that were given up.
    pub skipped: Cell<u64>,
}

impl Jobs {
    pub async fn create(api: Api, topic: String) -> Result<Self, Error> {
        let settings = json!({
            "corelog.on_failure": "pause-key",
            // The checks put each job in a chosen partition.
            "corelog.partitioner": "client",
            "corelog.retry.max.attempts": ATTEMPTS.to_string(),
            "corelog.retry.backoff.ms": "20",
        });
        let body = json!({"name": topic, "partitions": 2, "settings": settings});
        api.post("/v1/topics", body).await?;
        Ok(Self {
            api,
            group: format!("{topic}-workers"),
            topic,
            ledger: RefCell::default(),
            dead_letters: Cell::new(0),
            skipped: Cell::new(0),
        })
    }

    fn path(&self, rest: &str) -> String {
        format!("/v1/groups/{}/{rest}", self.group)
    }

    /// Publishes `count` jobs for each of these new keys.
    pub async fn publish(&self, partition: u32, keys: &[&str], count: u64) -> Result<(), Error> {
        let mut messages = Vec::new();
        for key in keys {
            self.ledger.borrow_mut().publish(key, count);
            messages.extend((0..count).map(
                |job| json!({"partition": partition, "message_key": key, "payload": job.to_string()}),
            ));
        }
        let path = format!("/v1/topics/{}/messages:publish", self.topic);
        self.api.post(&path, json!({"messages": messages})).await?;
        Ok(())
    }

    /// Leases the available jobs.
    pub async fn fetch(&self, lease_ms: u64) -> Result<Vec<Job>, Error> {
        let body = json!({"topic": self.topic, "lease_ms": lease_ms, "max_wait_ms": 100});
        let response = self.api.post(&self.path("messages:fetch"), body).await?;
        let jobs = items(&response["messages"]).iter().map(|message| {
            let job = Job {
                key: text(&message["message_key"]).to_owned(),
                number: text(&message["payload"])
                    .parse()
                    .unwrap_or(u64::from(u32::MAX)),
                attempt: number(&message["attempt"]),
                receipt: text(&message["receipt"]).to_owned(),
            };
            let mut ledger = self.ledger.borrow_mut();
            ledger.deliver(&job.key, job.number, job.attempt);
            job
        });
        Ok(jobs.collect())
    }

    /// Leases jobs until there are at least `count`.
    pub async fn lease(&self, count: usize, lease_ms: u64) -> Result<Vec<Job>, Error> {
        let mut jobs = Vec::new();
        wait_until("jobs to be delivered", async || {
            jobs.extend(self.fetch(lease_ms).await?);
            Ok(jobs.len() >= count)
        })
        .await?;
        Ok(jobs)
    }

    /// Commits the business results of the jobs, and then acknowledges them.
    pub async fn complete(&self, jobs: &[Job]) -> Result<(), Error> {
        for job in jobs {
            let mut ledger = self.ledger.borrow_mut();
            ledger.apply(&job.key, job.number);
            ledger.release(&job.key, job.number);
        }
        self.settle("ack", jobs).await.map(drop)
    }

    /// Sends an `ack` or a `nack`. Returns `false` if the leases had ended.
    pub async fn settle(&self, action: &str, jobs: &[Job]) -> Result<bool, Error> {
        if jobs.is_empty() {
            return Ok(true);
        }
        let receipts: Vec<_> = jobs.iter().map(|job| &job.receipt).collect();
        let (path, body) = (
            self.path(&format!("messages:{action}")),
            json!({"receipts": receipts}),
        );
        let reply = wait_for("a settlement", async || {
            let reply = self.api.retry("POST", &path, &body).await?;
            let mut retries = items(&reply.json["results"])
                .iter()
                .map(|result| &result["error"]["retry"]);
            let is_final = retries.all(|retry| retry.is_null() || retry == "never");
            Ok(is_final.then_some(reply))
        });
        let reply = reply.await?;
        if !reply.is_success() {
            reply.require_error("stale_receipt")?;
        }
        Ok(reply.is_success())
    }

    /// Publishes two jobs with the key `poison` and two with another key. The worker completes the
    /// latter, and fails the first poison job until it is dead-lettered. Returns the number of jobs
    /// that wait behind it.
    pub async fn poison(&self) -> Result<u64, Error> {
        self.publish(0, &["poison", "healthy"], 2).await?;
        let (mut attempts, mut completed) = (0, 0);
        wait_until("the attempts of the poison message", async || {
            let jobs = self.fetch(LONG_MS).await?.into_iter();
            let (failed, others): (Vec<_>, Vec<_>) = jobs.partition(|job| job.key == "poison");
            self.settle("nack", &failed).await?;
            self.complete(&others).await?;
            attempts += failed.len() as u64;
            completed += others.len();
            Ok(attempts >= ATTEMPTS && completed >= 2)
        })
        .await?;
        // Only a job that overtakes the dead letter can be delivered now.
        self.fetch(LONG_MS).await?;
        let path = self.path(&format!("dead-letters?topic={}", self.topic));
        wait_until("the dead letter", async || {
            let reply = self.api.send("GET", &path, &Value::Null).await;
            let listed = items(&reply.json["dead_letters"]).len();
            self.dead_letters.set(listed as u64);
            Ok(listed > 0)
        })
        .await?;
        let path = self.path(&format!("paused-keys?topic={}", self.topic));
        wait_for("the paused key", async || {
            let paused = self.api.get(&path).await?;
            let mut paused = items(&paused["paused"]).iter();
            let poison = paused.find(|key| key["message_key"] == "poison");
            Ok(poison.map(|key| number(&key["waiting"])))
        })
        .await
    }

    /// Gives up the dead-lettered poison job.
    pub async fn skip_poison(&self) -> Result<(), Error> {
        self.ledger.borrow_mut().apply("poison", 0);
        self.ledger.borrow_mut().release("poison", 0);
        self.skipped.set(1);
        let body = json!({"topic": self.topic, "partition": 0, "message_key": "poison"});
        self.api.post(&self.path("keys:skip"), body).await.map(drop)
    }

    pub async fn redrive(&self) -> Result<(), Error> {
        let body = json!({"topic": self.topic});
        self.api.post(&self.path("redrives"), body).await.map(drop)
    }

    /// Completes the remaining jobs, and adds the findings of the ledger to `observations`.
    pub async fn drain(&self, lease_ms: u64, observations: &RefCell<Observations>) {
        // After an error or a timeout, the ledger reports the remaining jobs.
        let _ = wait_until("the remaining jobs", async || {
            loop {
                let jobs = self.fetch(lease_ms).await?;
                self.complete(&jobs).await?;
                let is_drained = self.ledger.borrow().pending() == 0;
                if is_drained || jobs.is_empty() {
                    return Ok(is_drained);
                }
            }
        })
        .await;
        let (ledger, mut observations) = (self.ledger.borrow(), observations.borrow_mut());
        observations.skipped += ledger.unprocessed();
        observations.overtaking += ledger.overtaking;
    }

    pub async fn delete(&self) {
        self.api.delete("groups", &[&self.group]).await;
        self.api.delete("topics", &[&self.topic]).await;
        if self.dead_letters.get() > 0 {
            let dead_letters = format!("{}.{}.dlq", self.topic, self.group);
            self.api.delete("topics", &[&dead_letters]).await;
        }
    }
}

/// A member of a consumer group in one generation.
#[derive(Clone, Debug)]
pub struct Member {
    pub id: String,
    pub generation: u64,
}

/// A consumer group whose partition has changed its owner.
pub struct FencedGroup {
    api: Api,
    topic: String,
    pub name: String,
    /// The identities that must not be able to commit.
    pub stale: RefCell<Vec<Member>>,
}

impl FencedGroup {
    pub fn new(api: Api, topic: &str) -> Self {
        Self {
            api,
            topic: topic.to_owned(),
            name: format!("{topic}-fenced"),
            stale: RefCell::default(),
        }
    }

    fn path(&self, rest: &str) -> String {
        format!("/v1/groups/{}{rest}", self.name)
    }

    /// Lets one member commit and leave, and a second one commit a later offset. Returns the second.
    pub async fn change_owner(&self) -> Result<Member, Error> {
        let path = self.path("/offsets:commit");
        let former = self.join(None).await?;
        self.api.post(&path, self.commit(&former, 1)).await?;
        self.leave(&former).await;
        let owner = self.join(None).await?;
        let commit = self.commit(&owner, OWNER_OFFSET);
        self.api.post(&path, commit).await?;
        let outdated = Member {
            generation: former.generation,
            ..owner.clone()
        };
        self.stale.replace(vec![former, outdated]);
        Ok(owner)
    }

    /// Joins as a new member, or rejoins.
    pub async fn join(&self, member: Option<&Member>) -> Result<Member, Error> {
        let mut body = json!({"topics": [self.topic], "session_timeout_ms": LONG_MS});
        if let Some(member) = member {
            body["member_id"] = member.id.as_str().into();
        }
        let joined = self.api.post(&self.path("/members:join"), body).await?;
        Ok(Member {
            id: text(&joined["member_id"]).to_owned(),
            generation: number(&joined["generation"]),
        })
    }

    /// A failure only prevents the deletion of the group.
    pub async fn leave(&self, member: &Member) {
        let (path, body) = (self.path("/members:leave"), json!({"member_id": member.id}));
        let _ = self.api.retry("POST", &path, &body).await;
    }

    /// Whether the coordinator asks this member to rejoin.
    pub async fn is_rebalancing(&self, member: &Member) -> Result<bool, Error> {
        let body = json!({"member_id": member.id, "generation": member.generation});
        let path = self.path("/members:heartbeat");
        let reply = self.api.retry("POST", &path, &body).await?;
        Ok(reply.error_type() == "rebalance_in_progress")
    }

    fn commit(&self, member: &Member, offset: u64) -> Value {
        json!({
            "member_id": member.id, "generation": member.generation,
            "topic": self.topic, "offsets": [{"partition": 0, "offset": offset}],
        })
    }

    /// Commits with each stale identity, and checks the committed offset.
    pub async fn probe(&self, observations: &RefCell<Observations>) -> Result<(), Error> {
        let (path, stale) = (self.path("/offsets:commit"), self.stale.borrow().clone());
        for member in &stale {
            let commit = self.commit(member, OWNER_OFFSET + 1);
            let reply = self.api.retry("POST", &path, &commit).await?;
            if !reply.is_success() && reply.error_type() != "unknown_member_id" {
                reply.require_error("illegal_generation")?;
            }
            let mut observations = observations.borrow_mut();
            observations.stale_requests += 1;
            observations.stale_accepted += u64::from(reply.is_success());
        }
        let offset = committed_offset(&self.api, &self.name).await?;
        observations.borrow_mut().offsets_moved += u64::from(offset != Some(OWNER_OFFSET));
        Ok(())
    }
}

/// The offset that a group with one topic has committed for partition 0.
pub async fn committed_offset(api: &Api, group: &str) -> Result<Option<u64>, Error> {
    let group = api.get(&format!("/v1/groups/{group}")).await?;
    let mut partitions = items(&group["partitions"]).iter();
    let first = partitions.find(|partition| partition["partition"] == 0);
    Ok(first.and_then(|partition| partition["committed_offset"].as_u64()))
}
