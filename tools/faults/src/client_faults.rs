//! The faults of the load, the consumers and the object store. Each returns the evidence that it
//! happened.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use corelog_client::api::operations;
use corelog_client::api::payloads::UploadRequest;
use corelog_client::api::publish::{PublishMessage, PublishRequest};
use corelog_client::core::{ConsumerSettings, FetchError, GroupSettings, StartAt};
use corelog_client::tokio::Consumer;
use corelog_client::transport::{ClientError, wall_ms};
use corelog_tools::Error;

use super::api::{topic_request, wait_for, wait_until};
use super::checks::Rule;
use super::groups::{ATTEMPTS, LONG_MS, Settlement, committed_offset};
use super::round::{RECORDS_PER_S, Round};

const PEAK_DURATION: Duration = Duration::from_secs(2);
const SESSION_MS: i32 = 45_000;
/// The session of a member that is going to crash, for which its successor must wait.
const CRASH_SESSION_MS: i32 = 3_000;
/// The payload of an upload.
const UPLOAD: &str = "test";
const UPLOAD_SHA256: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";

/// The partitions and offsets of records.
type Positions = BTreeSet<(i32, i64)>;

/// Consumes to the end of the topic, and adds the records to `positions`.
async fn consume(consumer: &mut Consumer, positions: &mut Positions) -> Result<(), ClientError> {
    while let Some(batch) = consumer.next(100).await? {
        let offsets = batch
            .records
            .iter()
            .map(|record| record.offset(&batch.header));
        positions.extend(offsets.map(|offset| (batch.partition, offset)));
    }
    Ok(())
}

/// The name of an object's file, from its upload id or its `corelog.object` header.
fn object_name(id: &str) -> &str {
    id.split('.').next().unwrap_or_default()
}

impl Round<'_> {
    pub async fn find_hot_key(&self) -> Result<String, Error> {
        wait_for("the brokers to report the hot key", async || {
            let topic = self
                .api
                .call(&operations::describe_topic(&self.topic))
                .await?;
            let partitions = topic.partition_states.iter();
            let mut keys = partitions.flat_map(|partition| partition.hot_keys.iter().flatten());
            let hot = keys.find(|key| key.percent > 50);
            Ok(hot.map(|key| {
                let percent = key.percent;
                format!("the leader reported a key with {percent}% of its partition's load")
            }))
        })
        .await
    }

    pub async fn triple_rate(&self) -> Result<String, Error> {
        let started_at = Instant::now();
        let before = self.acknowledged().await?;
        self.begin_phase("peak", 3.0).await?;
        let rate = wait_for("the brokers to keep up with the peak", async || {
            let elapsed = started_at.elapsed();
            let rate = (self.acknowledged().await? - before) as f64 / elapsed.as_secs_f64();
            Ok((elapsed >= PEAK_DURATION && rate >= 2.7 * RECORDS_PER_S).then_some(rate))
        });
        let rate = rate.await?;
        self.begin_phase("after", 1.0).await?;
        Ok(format!(
            "the brokers acknowledged {rate:.0} instead of {RECORDS_PER_S} records per second"
        ))
    }

    /// Creates a member of a consumer group.
    async fn member(&self, group: &str, topic: &str, session_ms: i32) -> Result<Consumer, Error> {
        let mut consumer =
            Consumer::new(self.cluster.connect().await?, ConsumerSettings::default());
        let settings = GroupSettings {
            session_timeout_ms: session_ms,
            heartbeat_interval_ms: 300,
            ..GroupSettings::new(group, &[topic])
        };
        consumer.join(settings, StartAt::Earliest);
        Ok(consumer)
    }

    /// Lets a new member consume a topic from the group's committed offsets, and deletes the group.
    async fn resume(&self, group: &str, topic: &str) -> Result<Positions, Error> {
        let mut member = self.member(group, topic, SESSION_MS).await?;
        let mut positions = Positions::new();
        wait_until("the next member to reach the end", async || {
            consume(&mut member, &mut positions).await?;
            Ok(member.is_at_end() && member.positions().count() > 0)
        })
        .await?;
        member.leave().await?;
        self.api.delete_group(group).await;
        Ok(positions)
    }

    pub async fn crash_consumers(&self, has_committed: bool) -> Result<String, Error> {
        let jobs = &self.jobs;
        jobs.publish(0, &["crash"], 2).await?;
        let abandoned = jobs.lease(1, 500).await?;
        if has_committed {
            jobs.ledger.borrow_mut().apply("crash", 0);
        }
        let group = format!("{}-crash", jobs.topic);
        let mut member = self.member(&group, &jobs.topic, CRASH_SESSION_MS).await?;
        let mut received = Positions::new();
        wait_until("a group member to receive records", async || {
            consume(&mut member, &mut received).await?;
            Ok(!received.is_empty())
        })
        .await?;
        // This closes its connections without a commit and without leaving the group.
        drop(member);

        let retried = jobs.lease(1, LONG_MS).await?;
        let is_accepted = jobs.settle(Settlement::Ack, &abandoned).await?;
        jobs.complete(&retried).await?;
        jobs.complete(&jobs.lease(1, LONG_MS).await?).await?;
        let repeated = jobs.ledger.borrow().repeated_results;
        if repeated != u64::from(has_committed) {
            return Err(Error::new(format!(
                "the business state discarded {repeated} repeated results"
            )));
        }
        let resumed = self.resume(&group, &jobs.topic).await?;
        let again = received.intersection(&resumed).count() as u64;
        let metric = "corelog_group_members_evicted_total";
        self.record_event("record consumed again", again, metric, Rule::Cause);
        let mut observations = self.observations.borrow_mut();
        observations.skipped += received.difference(&resumed).count() as u64;
        observations.stale_requests += 1;
        observations.stale_accepted += u64::from(is_accepted);
        Ok(format!(
            "the next worker got the job again and discarded {repeated} repeated results; the next member got {again} records again"
        ))
    }

    pub async fn commit_during_rebalance(&self) -> Result<String, Error> {
        let group = &self.fenced;
        let owner = &self.owner;
        // The join waits until the owner has rejoined, which releases a partition.
        let (joined, rejoined) = tokio::try_join!(group.join(None), async {
            wait_until("a rebalance", async || group.is_rebalancing(owner).await).await?;
            group.probe(&self.observations).await?;
            if !group.is_rebalancing(owner).await? {
                return Err(Error::new("the rebalance ended before the stale commits"));
            }
            group.join(Some(owner)).await
        })?;
        group.stale.borrow_mut().push(owner.clone());
        group.probe(&self.observations).await?;
        group.leave(&joined).await;
        Ok(format!(
            "{} stale commits arrived during and after the rebalance from generation {} to {}",
            self.observations.borrow().stale_requests,
            owner.generation,
            rejoined.generation
        ))
    }

    pub async fn skip_poison_message(&self) -> Result<String, Error> {
        let waiting = self.jobs.poison().await?;
        self.jobs.skip_poison().await?;
        self.jobs
            .complete(&self.jobs.lease(1, LONG_MS).await?)
            .await?;
        Ok(format!(
            "the message was dead-lettered after {ATTEMPTS} attempts; {waiting} of its key waited while another key proceeded"
        ))
    }

    pub async fn redrive_dead_letter(&self) -> Result<String, Error> {
        let jobs = &self.jobs;
        jobs.poison().await?;
        jobs.redrive().await?;
        let redriven = jobs.lease(1, LONG_MS).await?;
        jobs.complete(&redriven).await?;
        // The ledger detects it if this delivers the dead letter after its successor.
        jobs.redrive().await?;
        jobs.complete(&jobs.lease(1, LONG_MS).await?).await?;
        match redriven.as_slice() {
            [job] if job.attempt > ATTEMPTS => Ok(format!(
                "the dead letter returned as attempt {} before its successor",
                job.attempt
            )),
            others => Err(Error::new(format!(
                "expected the dead letter, but got {others:?}"
            ))),
        }
    }

    async fn create_payload_topic(&self) -> Result<String, Error> {
        let name = format!("{}-payloads", self.topic);
        let request = topic_request(&name, 1, &[("corelog.inline.max.bytes", "1024")]);
        self.api.call(&operations::create_topic(&request)).await?;
        Ok(name)
    }

    pub async fn fail_publish_of_upload(&self) -> Result<String, Error> {
        let name = self.create_payload_topic().await?;
        let api = &self.api;
        let request = UploadRequest {
            size: UPLOAD.len() as u64,
            sha256: UPLOAD_SHA256.to_owned(),
        };
        let session = api
            .call(&operations::create_upload(&name, &request))
            .await?;
        let reply = api.upload(&session.url, UPLOAD).await;
        let file = self.cluster.find_object(object_name(&session.upload_id));
        let file = file.ok_or_else(|| Error::new(format!("the upload failed: {reply:?}")))?;
        let publish_upload = |created_at_ms| {
            let request = PublishRequest {
                messages: vec![PublishMessage {
                    upload_id: session.upload_id.as_str().into(),
                    created_at_ms,
                    ..PublishMessage::default()
                }],
                ..PublishRequest::default()
            };
            operations::publish(&name, &request)
        };
        let tomorrow_ms = wall_ms().cast_unsigned() + 86_400_000;
        let reply = api.retry(&publish_upload(Some(tomorrow_ms))).await?;
        reply.require_error("invalid_timestamp")?;

        wait_until("the object to be deleted", async || Ok(!file.exists())).await?;
        let reply = api.retry(&publish_upload(None)).await?;
        reply.require_error("upload_expired")?;
        // A reference to the deleted object would be unreadable.
        let partitions = api
            .call(&operations::describe_topic(&name))
            .await?
            .partition_states;
        let logs = partitions.into_iter().filter_map(|partition| partition.log);
        let stored: u64 = logs.map(|log| log.log_end_offset).sum();
        self.observations.borrow_mut().lost += stored;
        // The other uploads of a soak can expire too.
        let exact = Rule::Equal { unseen_max: 0 };
        let rule = self.features.map_or(exact, |_| Rule::Cause);
        self.record_event(
            "upload dropped",
            1,
            "corelog_upload_sessions_expired_total",
            rule,
        );
        api.delete_topic(&name).await;
        Ok("the unreferenced object was deleted, and a late publish of it was rejected".to_owned())
    }

    pub async fn hide_object(&self) -> Result<String, Error> {
        let topic = self.create_payload_topic().await?;
        let api = &self.api;
        let group = format!("{topic}-readers");
        api.publish_payload(&topic, None, "first").await?;
        let offset = api
            .publish_payload(&topic, None, &"x".repeat(4_096))
            .await?;
        let last = api.publish_payload(&topic, None, "last").await?;
        let message = api
            .call(&operations::read_message(&topic, 0, offset))
            .await?;
        let mut headers = message.headers.iter();
        let header = headers.find(|header| header.name.as_deref() == Some("corelog.object"));
        let id = header.and_then(|header| header.value.as_deref());
        let file = id.and_then(|id| self.cluster.find_object(object_name(id)));
        let file =
            file.ok_or_else(|| Error::new(format!("no object was stored for {message:?}")))?;
        let hidden = self.cluster.directory.join("hidden-object");
        let io_error = |error: std::io::Error| Error::io("failed to move an object", &error);
        fs::rename(&file, &hidden).map_err(io_error)?;

        let mut member = self.member(&group, &topic, SESSION_MS).await?;
        let mut received = Positions::new();
        wait_until("the read of the payload to fail", async || {
            match consume(&mut member, &mut received).await {
                Err(ClientError::Fetch(FetchError::Payload { .. })) => Ok(true),
                result => result.map(|()| false).map_err(Error::from),
            }
        })
        .await?;
        // The native client received this error over HTTP.
        let lost = "object_lost".to_owned();
        *api.errors.borrow_mut().by_type.entry(lost).or_default() += 1;
        consume(&mut member, &mut received).await?;
        member.commit().await?;
        member.leave().await?;
        let committed = committed_offset(api, &group).await?.unwrap_or(0);

        fs::rename(&hidden, &file).map_err(io_error)?;
        received.extend(self.resume(&group, &topic).await?);
        self.observations.borrow_mut().skipped += (last + 1).saturating_sub(received.len() as u64);
        api.delete_topic(&topic).await;
        Ok(format!(
            "the read of offset {offset} failed, and the group committed offset {committed} until the object was back"
        ))
    }
}
