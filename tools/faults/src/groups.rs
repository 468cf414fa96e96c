//! The share group and the fenced consumer group that every row keeps open across its fault.

use std::cell::{Cell, RefCell};

use corelog_client::api::dead_letters::{DeadLetterQuery, RedriveRequest};
use corelog_client::api::groups::{
    CommitRequest, CommitResponse, HeartbeatRequest, JoinRequest, LeaveRequest, OffsetEntry,
};
use corelog_client::api::messages::FetchRequest;
use corelog_client::api::problem::{Problem, Retry};
use corelog_client::api::publish::{PublishMessage, PublishRequest};
use corelog_client::api::share::{AckRequest, NackRequest, PausedQuery, SkipRequest};
use corelog_client::api::{Operation, operations};
use corelog_tools::Error;

use super::api::{Api, topic_request, wait_for, wait_until};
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

/// The result that a worker reports for its jobs.
#[derive(Clone, Copy, Debug)]
pub enum Settlement {
    Ack,
    Nack,
}

/// A `corelog.order=key` topic with two partitions, and the worker of its share group.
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
        let attempts = ATTEMPTS.to_string();
        let settings = [
            ("corelog.order", "key"),
            // The checks put each job in a chosen partition.
            ("corelog.partitioner", "client"),
            ("corelog.retry.max.attempts", &attempts),
            ("corelog.retry.backoff.ms", "20"),
        ];
        let request = topic_request(&topic, 2, &settings);
        api.call(&operations::create_topic(&request)).await?;
        Ok(Self {
            api,
            group: format!("{topic}-workers"),
            topic,
            ledger: RefCell::default(),
            dead_letters: Cell::new(0),
            skipped: Cell::new(0),
        })
    }

    /// Publishes `count` jobs for each of these new keys.
    pub async fn publish(&self, partition: u32, keys: &[&str], count: u64) -> Result<(), Error> {
        let mut request = PublishRequest::default();
        for &key in keys {
            self.ledger.borrow_mut().publish(key, count);
            request
                .messages
                .extend((0..count).map(|job| PublishMessage {
                    partition: Some(partition),
                    message_key: key.into(),
                    payload: job.to_string().into(),
                    ..PublishMessage::default()
                }));
        }
        let operation = operations::publish(&self.topic, &request);
        self.api
            .call_all(&operation, |response| response.failed)
            .await
            .map(drop)
    }

    /// Leases the available jobs.
    pub async fn fetch(&self, lease_ms: u64) -> Result<Vec<Job>, Error> {
        let request = FetchRequest {
            topic: Some(self.topic.clone()),
            lease_ms: Some(lease_ms),
            max_wait_ms: Some(100),
            ..FetchRequest::default()
        };
        let response = self
            .api
            .call(&operations::fetch(&self.group, &request))
            .await?;
        let mut jobs = Vec::new();
        for message in response.messages {
            let Some(delivery) = message.delivery else {
                return Err(Error::new(format!(
                    "a leased message has no receipt: {message:?}"
                )));
            };
            let number = message.payload.and_then(|payload| payload.parse().ok());
            let job = Job {
                key: message.message_key.unwrap_or_default(),
                number: number.unwrap_or(u64::from(u32::MAX)),
                attempt: delivery.attempt.into(),
                receipt: delivery.receipt,
            };
            self.ledger
                .borrow_mut()
                .deliver(&job.key, job.number, job.attempt);
            jobs.push(job);
        }
        Ok(jobs)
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
        self.settle(Settlement::Ack, jobs).await.map(drop)
    }

    /// Sends an `ack` or a `nack`. Returns `false` if the leases had ended.
    pub async fn settle(&self, settlement: Settlement, jobs: &[Job]) -> Result<bool, Error> {
        if jobs.is_empty() {
            return Ok(true);
        }
        let receipts = jobs.iter().map(|job| job.receipt.clone()).collect();
        let operation = match settlement {
            Settlement::Ack => operations::ack(&self.group, &AckRequest { receipts }),
            Settlement::Nack => {
                let request = NackRequest {
                    receipts,
                    ..NackRequest::default()
                };
                operations::nack(&self.group, &request)
            }
        };
        let reply = wait_for("a settlement", async || {
            let reply = self.api.retry(&operation).await?;
            let results = match (&reply.content, &reply.problem) {
                (Some(response), _) => response.results.clone(),
                (None, problem) => problem.iter().flat_map(Problem::settle_results).collect(),
            };
            let is_final = results
                .iter()
                .filter_map(|result| result.error.as_ref())
                .all(|error| error.retry == Retry::Never);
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
        let mut attempts = 0;
        let mut completed = 0;
        wait_until("the attempts of the poison message", async || {
            let jobs = self.fetch(LONG_MS).await?.into_iter();
            let (failed, others): (Vec<_>, Vec<_>) = jobs.partition(|job| job.key == "poison");
            self.settle(Settlement::Nack, &failed).await?;
            self.complete(&others).await?;
            attempts += failed.len() as u64;
            completed += others.len();
            Ok(attempts >= ATTEMPTS && completed >= 2)
        })
        .await?;
        // Only a job that overtakes the dead letter can be delivered now.
        self.fetch(LONG_MS).await?;
        let query = DeadLetterQuery {
            topic: self.topic.clone(),
            ..DeadLetterQuery::default()
        };
        wait_until("the dead letter", async || {
            let reply = self
                .api
                .send(&operations::list_dead_letters(&self.group, &query))
                .await;
            let listed = reply.content.map_or(0, |list| list.dead_letters.len());
            self.dead_letters.set(listed as u64);
            Ok(listed > 0)
        })
        .await?;
        wait_for("the paused key", async || {
            let list = self
                .api
                .call(&operations::list_paused_keys(
                    &self.group,
                    &PausedQuery::of(&self.topic),
                ))
                .await?;
            let mut paused = list.paused.into_iter();
            let poison =
                paused.find(|key| matches!(&key.message_key, Some(Some(key)) if key == "poison"));
            Ok(poison.map(|key| key.waiting))
        })
        .await
    }

    /// Gives up the dead-lettered poison job.
    pub async fn skip_poison(&self) -> Result<(), Error> {
        self.ledger.borrow_mut().apply("poison", 0);
        self.ledger.borrow_mut().release("poison", 0);
        self.skipped.set(1);
        let request = SkipRequest {
            topic: self.topic.clone(),
            partition: Some(0),
            message_key: "poison".into(),
            ..SkipRequest::default()
        };
        self.api
            .call(&operations::skip_key(&self.group, &request))
            .await
            .map(drop)
    }

    pub async fn redrive(&self) -> Result<(), Error> {
        let request = RedriveRequest {
            topic: self.topic.clone(),
            ..RedriveRequest::default()
        };
        let operation = operations::create_redrive(&self.group, &request);
        self.api.call(&operation).await.map(drop)
    }

    /// Completes the remaining jobs, and adds the findings of the ledger to `observations`.
    ///
    /// # Errors
    /// Fails if every job has a result, but the brokers do not confirm that they have settled them.
    pub async fn drain(
        &self,
        lease_ms: u64,
        observations: &RefCell<Observations>,
    ) -> Result<(), Error> {
        let outcome = wait_until("the brokers to settle all jobs", async || {
            loop {
                let jobs = self.fetch(lease_ms).await?;
                self.complete(&jobs).await?;
                let is_drained = self.ledger.borrow().pending() == 0;
                if is_drained || jobs.is_empty() {
                    return Ok(is_drained && self.is_settled().await?);
                }
            }
        })
        .await;
        let ledger = self.ledger.borrow();
        let mut observations = observations.borrow_mut();
        observations.skipped += ledger.unprocessed();
        observations.overtaking += ledger.overtaking;
        // Unprocessed jobs already fail the round, with a more precise message.
        if ledger.unprocessed() > 0 {
            return Ok(());
        }
        outcome
    }

    /// Whether the brokers have finished every job. One that has a result is still delivered again if
    /// its acknowledgment came too late, and the ledger must see that attempt.
    async fn is_settled(&self) -> Result<bool, Error> {
        let group = self
            .api
            .call(&operations::describe_group(&self.group))
            .await?;
        let partitions = group.partitions.iter();
        let shares = partitions.filter_map(|partition| partition.share.as_ref());
        let finished: u64 = shares.map(|share| share.acked + share.skipped).sum();
        Ok(finished >= self.ledger.borrow().published())
    }

    pub async fn delete(&self) {
        self.api.delete_group(&self.group).await;
        self.api.delete_topic(&self.topic).await;
        if self.dead_letters.get() > 0 {
            let dead_letters = format!("{}.{}.dlq", self.topic, self.group);
            self.api.delete_topic(&dead_letters).await;
        }
    }
}

/// A member of a consumer group in one generation.
#[derive(Clone, Debug)]
pub struct Member {
    pub id: String,
    pub generation: u32,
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

    /// Lets one member commit and leave, and a second one commit a later offset. Returns the second.
    pub async fn change_owner(&self) -> Result<Member, Error> {
        let former = self.join(None).await?;
        let commit = self.commit(&former, 1);
        self.api
            .call_all(&commit, |response| response.failed)
            .await?;
        self.leave(&former).await;
        let owner = self.join(None).await?;
        let commit = self.commit(&owner, OWNER_OFFSET);
        self.api
            .call_all(&commit, |response| response.failed)
            .await?;
        let outdated = Member {
            generation: former.generation,
            ..owner.clone()
        };
        self.stale.replace(vec![former, outdated]);
        Ok(owner)
    }

    /// Joins as a new member, or rejoins.
    pub async fn join(&self, member: Option<&Member>) -> Result<Member, Error> {
        let request = JoinRequest {
            topics: vec![self.topic.clone()],
            session_timeout_ms: Some(LONG_MS as u32),
            member_id: member.map(|member| member.id.clone()),
            ..JoinRequest::default()
        };
        let joined = self
            .api
            .call(&operations::join_group(&self.name, &request))
            .await?;
        Ok(Member {
            id: joined.member_id,
            generation: joined.generation,
        })
    }

    /// A failure only prevents the deletion of the group.
    pub async fn leave(&self, member: &Member) {
        let request = LeaveRequest {
            member_id: Some(member.id.clone()),
            instance_id: None,
        };
        let _ = self
            .api
            .retry(&operations::leave_group(&self.name, &request))
            .await;
    }

    /// Whether the coordinator asks this member to rejoin.
    pub async fn is_rebalancing(&self, member: &Member) -> Result<bool, Error> {
        let request = HeartbeatRequest {
            member_id: member.id.clone(),
            generation: member.generation,
            instance_id: None,
        };
        let reply = self
            .api
            .retry(&operations::heartbeat(&self.name, &request))
            .await?;
        Ok(reply.error_type() == "rebalance_in_progress")
    }

    fn commit(&self, member: &Member, offset: u64) -> Operation<CommitResponse<'static>> {
        let request = CommitRequest {
            topic: Some(self.topic.clone()),
            offsets: vec![OffsetEntry {
                partition: 0,
                offset,
                ..OffsetEntry::default()
            }],
            member_id: Some(member.id.clone()),
            generation: Some(member.generation),
            instance_id: None,
        };
        operations::commit_offsets(&self.name, &request)
    }

    /// Commits with each stale identity, and checks the committed offset.
    pub async fn probe(&self, observations: &RefCell<Observations>) -> Result<(), Error> {
        let stale = self.stale.borrow().clone();
        for member in &stale {
            let reply = self
                .api
                .retry(&self.commit(member, OWNER_OFFSET + 1))
                .await?;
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
    let group = api.call(&operations::describe_group(group)).await?;
    let mut partitions = group.partitions.iter();
    let first = partitions.find(|partition| partition.partition == 0);
    Ok(first.and_then(|partition| partition.committed_offset))
}
