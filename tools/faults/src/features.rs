//! The workload of a soak's second tenant: transactions, compaction, tiering, large payloads, quotas
//! and redrives.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corelog_client::api::groups::OffsetEntry;
use corelog_client::api::messages::{FetchRequest, Isolation, Message, Position};
use corelog_client::api::problem::Problem;
use corelog_client::api::publish::PublishMessage;
use corelog_client::api::tenants::QuotaChanges;
use corelog_client::api::topics::{DeleteBefore, DeleteMessagesRequest};
use corelog_client::api::transactions::TransactionRequest;
use corelog_client::api::{Text, operations};
use corelog_tools::Error;

use super::TENANTS;
use super::api::{Api, topic_request, wait_until};
use super::checks::Observations;
use super::cluster::Cluster;
use super::groups::{Jobs, Settlement};

/// A compacted topic. Each transaction writes the same key and value to both partitions.
pub const BALANCES: &str = "balances";
const ACCOUNTS: u64 = 4;
/// A tiered topic of large payloads.
pub const ARCHIVE: &str = "archive";
const TRANSACTIONAL_ID: &str = "soak";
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
        let quotas = QuotaChanges(BTreeMap::from([
            ("ingress_bytes_per_s".to_owned(), Some(100_000)),
            ("partitions".to_owned(), Some(100)),
        ]));
        let change = operations::change_quotas(TENANTS[1], &quotas);
        cluster.operator(1).call(&change).await?;
        let compaction = [
            ("cleanup.policy", "compact"),
            ("segment.bytes", "1048576"),
            ("min.cleanable.dirty.ratio", "0.1"),
            ("delete.retention.ms", "10000"),
        ];
        let tiering = [
            ("remote.storage.enable", "true"),
            ("local.retention.ms", "1000"),
            ("corelog.inline.max.bytes", "1024"),
        ];
        for topic in [
            topic_request(BALANCES, 2, &compaction),
            topic_request(ARCHIVE, 1, &tiering),
        ] {
            cluster
                .user(1, 1)
                .call(&operations::create_topic(&topic))
                .await?;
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
        let excess = topic_request("excess", 101, &[]);
        let reply = api.retry(&operations::create_topic(&excess)).await?;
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
                tasks.settle(Settlement::Nack, &failed).await?;
                tasks.complete(&others).await
            };
            let value = payload(step);
            let archive = api.publish_payload(ARCHIVE, Some(step), &value);
            let (_, _, offset) =
                tokio::try_join!(work, self.transact(api, observations, step), archive)?;
            self.archived.borrow_mut().insert(offset, step);
            tokio::time::sleep(STEP_INTERVAL).await;
        }
        tasks.drain(LEASE_MS, observations).await?;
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
        let request = DeleteMessagesRequest {
            offsets: Vec::from_iter(offset.map(|offset| DeleteBefore {
                partition: 0,
                offset,
            })),
        };
        let deletion = operations::delete_messages(ARCHIVE, &request);
        api.call_all(&deletion, |response| response.failed)
            .await
            .map(drop)
    }

    /// Writes to both partitions in a transaction. Every fifth one must abort, because it also
    /// commits an offset for a member that does not exist.
    async fn transact(
        &self,
        api: &Api,
        observations: &RefCell<Observations>,
        step: u64,
    ) -> Result<(), Error> {
        let account = step % ACCOUNTS;
        let is_stale = step.is_multiple_of(5);
        let messages = [0, 1].map(|partition| PublishMessage {
            topic: Some(Text(BALANCES.into())),
            partition: Some(partition),
            message_key: account.to_string().into(),
            payload: payload(step).into(),
            ..PublishMessage::default()
        });
        let mut request = TransactionRequest {
            messages: messages.into(),
            ..TransactionRequest::default()
        };
        if is_stale {
            request.group = Some("departed".to_owned());
            request.member_id = Some("departed".to_owned());
            request.generation = Some(1);
            request.offsets = vec![OffsetEntry {
                topic: Some(BALANCES.to_owned()),
                ..OffsetEntry::default()
            }];
        } else {
            // The outcome stays unknown if the round fails during the request.
            let mut balances = self.balances.borrow_mut();
            balances
                .entry(account)
                .or_insert_with(|| [0].into())
                .insert(step);
        }
        let reply = api
            .send(&operations::run_transaction(TRANSACTIONAL_ID, &request))
            .await;
        let is_unknown = reply.status == 0
            || reply
                .problem
                .as_ref()
                .is_some_and(Problem::is_outcome_unknown);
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
            let empty = TransactionRequest::default();
            api.call(&operations::run_transaction(TRANSACTIONAL_ID, &empty))
                .await?;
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
                let parse = |text: Option<String>| text?.trim().parse::<u64>().ok();
                let key = (parse(message.message_key), message.partition);
                latest.insert(key, parse(message.payload).unwrap_or(u64::MAX));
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
                let offset = message.offset;
                let Some(&step) = missing.get(&offset) else {
                    continue;
                };
                if message.message_id == Some(step.to_string())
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
    let message = api
        .call(&operations::read_message(ARCHIVE, 0, offset))
        .await?;
    let link = message.payload_ref.ok_or_else(|| {
        Error::new(format!(
            "offset {offset} of {ARCHIVE} has no payload in the object store"
        ))
    })?;
    Ok(api.download(&link.url).await.body)
}

/// The fields of a record that a mirror preserves.
#[derive(Debug, PartialEq, Eq)]
pub struct Mirrored {
    offset: u64,
    timestamp_ms: Option<u64>,
    key: Option<String>,
    payload: Option<String>,
    payload_base64: Option<String>,
}

/// The records of a topic that its mirror must have too. Compaction may differ between the clusters,
/// so only the last record of each key of [`BALANCES`] counts.
pub async fn contents(api: &Api, topic: &str) -> Result<BTreeMap<String, Mirrored>, Error> {
    let mut contents = BTreeMap::new();
    for message in read_committed(api, topic).await? {
        let identity = if topic == BALANCES {
            format!("{} {:?}", message.partition, message.message_key)
        } else {
            format!("{} {}", message.partition, message.offset)
        };
        let record = Mirrored {
            offset: message.offset,
            timestamp_ms: message.timestamp_ms,
            key: message.message_key,
            payload: message.payload,
            payload_base64: message.payload_base64,
        };
        contents.insert(identity, record);
    }
    Ok(contents)
}

/// Reads the committed messages of a topic until a fetch makes no progress.
async fn read_committed(api: &Api, topic: &str) -> Result<Vec<Message>, Error> {
    let mut found = Vec::new();
    let mut offsets = BTreeMap::<u32, u64>::new();
    loop {
        let positions = offsets.iter().map(|(&partition, &offset)| Position {
            partition,
            offset,
            ..Position::default()
        });
        let request = FetchRequest {
            topic: Some(topic.to_owned()),
            isolation: Some(Isolation::ReadCommitted),
            positions: positions.collect(),
            ..FetchRequest::default()
        };
        let response = api.call(&operations::fetch("audit", &request)).await?;
        found.extend(response.messages);
        let before = offsets.clone();
        let next = response.next_offsets.iter();
        offsets.extend(next.map(|position| (position.partition, position.offset)));
        if offsets == before {
            return Ok(found);
        }
    }
}
