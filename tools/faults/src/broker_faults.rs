//! The faults of brokers, links and disks. Each returns the evidence that it happened.

use std::time::{Duration, Instant};

use corelog_client::api::cluster::{Broker, BrokerState};
use corelog_client::api::publish::{PublishMessage, PublishRequest};
use corelog_client::api::topics::ReplicaRole;
use corelog_client::api::{self, operations};
use corelog_client::batch::{BatchBuilder, BatchOptions};
use corelog_client::transport::wall_ms;
use corelog_client::wire::{
    ErrorCode, PartitionProduceData, ProduceRequest, Records, TopicProduceData,
};
use corelog_cluster::ClusterDirectory;
use corelog_tools::Error;
use rustix::process::Signal;

use super::api::{wait_for, wait_until};
use super::checks::Rule;
use super::cluster::BROKERS;
use super::proxy::Hold;
use super::round::{DUPLICATES, PARTITIONS, Round};
use super::volume::Volume;

/// How long a stale leader may try to commit a publish.
const STALE_PUBLISH_TIMEOUT_MS: i32 = 1_000;
const RESPONSE_TIMEOUT_MS: u64 = 60_000;

/// A publish to partition 0. The readers of the background load report its record as corrupt.
fn foreign_publish(topic: &str) -> Result<ProduceRequest, Error> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let appended = builder.append(wall_ms(), None, Some(b"stale"), &[]);
    let batch = appended.and_then(|_| builder.build());
    let batch = batch.map_err(|error| Error::new(format!("failed to build a batch: {error}")))?;
    Ok(ProduceRequest {
        acks: -1,
        timeout_ms: STALE_PUBLISH_TIMEOUT_MS,
        topic_data: vec![TopicProduceData {
            name: topic.into(),
            partition_data: vec![PartitionProduceData {
                index: 0,
                records: Records::Chunk(batch.freeze()),
            }],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    })
}

/// The state of the background load's partitions. The numbers are sums over the partitions.
#[derive(Debug, Default)]
pub struct Partitions {
    pub leaders: Vec<u32>,
    epochs: u64,
    high_watermarks: u64,
    end_offsets: u64,
    log_bytes: u64,
}

impl Round<'_> {
    /// Describes the partitions as `broker` sees them. Returns `None` if one is unavailable.
    pub async fn partitions(&self, broker: u32) -> Option<Partitions> {
        self.describe(&self.topic, broker).await
    }

    /// Like [`Round::partitions`], for any topic with as many partitions.
    pub async fn describe(&self, topic: &str, broker: u32) -> Option<Partitions> {
        let api = self.cluster.user(0, broker);
        let description = api.send(&operations::describe_topic(topic)).await.content?;
        let mut sums = Partitions::default();
        for partition in description.partition_states {
            let mut replicas = partition.replicas.iter();
            let leader = replicas.find(|replica| replica.role == ReplicaRole::Leader)?;
            let log = partition.log?;
            sums.leaders.push(leader.broker);
            sums.epochs += u64::from(log.leader_epoch);
            sums.high_watermarks += log.high_watermark;
            sums.end_offsets += log.log_end_offset;
            sums.log_bytes += log.log_bytes;
        }
        (sums.leaders.len() == PARTITIONS as usize).then_some(sums)
    }

    async fn wait_for_partitions(
        &self,
        subject: &str,
        broker: u32,
        condition: impl Fn(&Partitions) -> bool,
    ) -> Result<Partitions, Error> {
        let probe = async || Ok(self.partitions(broker).await.filter(&condition));
        wait_for(subject, probe).await
    }

    /// Waits until other brokers lead the partitions and acknowledge publishes.
    async fn wait_for_failover(&self) -> Result<String, Error> {
        let has_moved = |partitions: &Partitions| !partitions.leaders.contains(&self.victim);
        let partitions = self.wait_for_partitions("new leaders", self.observer, has_moved);
        let leaders = partitions.await?.leaders;
        let before = self.acknowledged().await?;
        self.wait_for_progress().await?;
        Ok(format!(
            "the new leaders {leaders:?} acknowledged {} records",
            self.acknowledged().await? - before
        ))
    }

    /// Starts to hold traffic at a moment when no publish is in flight. Returns the state at that moment.
    async fn hold_when_idle(&self, hold: Hold) -> Result<Partitions, Error> {
        if !Box::pin(self.load.lock().await.pause()).await? {
            return Err(Error::new("timed out waiting for the producers to be idle"));
        }
        // On a slow machine, an election may have replaced the leader since the setup.
        Box::pin(self.wait_until_victim_leads()).await?;
        self.cluster.scrape(&BROKERS).await?;
        let is_committed = |partitions: &Partitions| {
            let is_leader = partitions
                .leaders
                .iter()
                .all(|leader| *leader == self.victim);
            is_leader && partitions.high_watermarks == partitions.end_offsets
        };
        let before = self.wait_for_partitions("an idle leader", self.victim, is_committed);
        let before = before.await?;
        self.cluster.hold(hold);
        self.begin_phase("fault", 1.0).await?;
        Ok(before)
    }

    /// Waits until the leader has appended records that it cannot commit. Returns their number.
    async fn wait_for_uncommitted(&self) -> Result<u64, Error> {
        let is_ahead =
            |partitions: &Partitions| partitions.end_offsets > partitions.high_watermarks;
        let state = self.wait_for_partitions("an uncommitted append", self.victim, is_ahead);
        state
            .await
            .map(|partitions| partitions.end_offsets - partitions.high_watermarks)
    }

    async fn crash(&self) -> Result<String, Error> {
        self.cluster.kill(self.victim)?;
        self.cluster.release();
        self.wait_for_failover().await
    }

    /// Crashes the leader, and waits until its successors have discarded a retry as a duplicate.
    async fn crash_with_duplicates(&self) -> Result<String, Error> {
        let survivors: Vec<_> = BROKERS
            .into_iter()
            .filter(|id| *id != self.victim)
            .collect();
        let before = self.cluster.metrics().increase(DUPLICATES);
        let failover = self.crash().await?;
        let duplicates = wait_for("a retry to be detected as a duplicate", async || {
            self.cluster.scrape(&survivors).await?;
            let after = self.cluster.metrics().increase(DUPLICATES);
            Ok((after > before).then(|| after - before))
        });
        let duplicates = duplicates.await?;
        Ok(format!(
            "{failover} and discarded {duplicates} retried batches"
        ))
    }

    /// The size of the background load's logs on the observer, which is a follower.
    async fn follower_bytes(&self) -> Result<u64, Error> {
        self.cluster.scrape(&[self.observer]).await?;
        let selector = format!("corelog_topic_log_bytes{{topic=\"{}\"}}", self.topic);
        let pid = self.cluster.broker(self.observer).pid;
        Ok(self.cluster.metrics().value(pid, &selector))
    }

    pub async fn crash_before_replication(&self) -> Result<String, Error> {
        let hold = Hold::ReplicationFrom(self.victim);
        let before = self.hold_when_idle(hold).await?;
        let records = self.wait_for_uncommitted().await?;
        if self.follower_bytes().await? > before.log_bytes {
            return Err(Error::new(
                "a follower received an append despite the proxy",
            ));
        }
        let failover = self.crash().await?;
        Ok(format!(
            "only the leader had {records} records when it died; {failover}"
        ))
    }

    pub async fn crash_after_commit(&self) -> Result<String, Error> {
        let before = self
            .hold_when_idle(Hold::ReplicationTo(self.victim))
            .await?;
        // This comes first, because a leader that gets no acknowledgments is soon replaced.
        let records = self.wait_for_uncommitted().await?;
        let is_replicated = async || Ok(self.follower_bytes().await? > before.log_bytes);
        wait_until("a follower to store a batch", is_replicated).await?;
        let failover = self.crash_with_duplicates().await?;
        Ok(format!(
            "the leader died with {records} unacknowledged records, which had begun to reach a follower; {failover}"
        ))
    }

    pub async fn crash_before_response(&self) -> Result<String, Error> {
        let before = self
            .hold_when_idle(Hold::ResponsesFrom(self.victim))
            .await?;
        let has_advanced =
            |partitions: &Partitions| partitions.high_watermarks > before.high_watermarks;
        let state = self.wait_for_partitions("a commit", self.victim, has_advanced);
        let records = state.await?.high_watermarks - before.high_watermarks;
        let failover = self.crash_with_duplicates().await?;
        Ok(format!(
            "the leader died with {records} committed, unacknowledged records; {failover}"
        ))
    }

    pub async fn lose_zone(&self) -> Result<String, Error> {
        self.cluster.scrape(&[self.victim]).await?;
        self.cluster.hold(Hold::All(self.victim));
        self.cluster.kill(self.victim)?;
        let failover = self.wait_for_failover().await?;
        let zone = self.cluster.broker(self.victim).zone;
        Ok(format!("without zone {zone}, {failover}"))
    }

    pub async fn partition_network(&self) -> Result<String, Error> {
        self.cluster.hold(Hold::Peers(self.victim));
        let failover = self.wait_for_failover().await?;
        self.cluster
            .operator(self.victim)
            .call(&operations::live())
            .await?;
        Ok(format!("while the old leader ran in isolation, {failover}"))
    }

    pub async fn suspend_leader(&self) -> Result<String, Error> {
        let client = self.cluster.connect().await?;
        let address = self.cluster.broker(self.victim).kafka;
        let mut connection = client.connect_address(&address).await?;
        self.cluster.signal(self.victim, Signal::STOP)?;
        let failover = self.wait_for_failover().await?;
        // Without the hold, the broker could learn of the election before it reads the old requests.
        self.cluster.hold(Hold::Peers(self.victim));
        let request = foreign_publish(&self.topic)?;
        let (response, resumed) =
            tokio::join!(connection.call(&request, RESPONSE_TIMEOUT_MS), async {
                self.cluster.signal(self.victim, Signal::CONT)
            });
        resumed?;
        let topics = response?.responses;
        let outcome = topics
            .iter()
            .flat_map(|topic| &topic.partition_responses)
            .next();
        let outcome = outcome.ok_or_else(|| Error::new("the Produce response has no partition"))?;
        let code = outcome.error_code;
        self.observations.borrow_mut().stale_requests += 1;
        if code == ErrorCode::NONE {
            self.observations.borrow_mut().stale_accepted += 1;
        } else {
            self.produce_errors.borrow_mut().push(code.name());
        }
        self.wait_for_progress().await?;
        Ok(format!(
            "{failover} before the old leader resumed and answered a publish with {}",
            code.name()
        ))
    }

    pub async fn stall_leader(&self) -> Result<String, Error> {
        let operator = self.cluster.operator(self.observer);
        // The repeated demotions of a soak would otherwise last for minutes.
        let recovery = api::config::ChangeConfigRequest {
            settings: [("demotion_recovery_ms".into(), Some("1000".into()))].into(),
            ..Default::default()
        };
        operator.call(&operations::change_config(&recovery)).await?;
        let prefix = format!("broker {} is demoted", self.victim);
        // `None` while the health is unknown.
        let demotions = async || {
            let mut health = operator.send(&operations::cluster_health()).await.content?;
            health
                .problems
                .retain(|problem| problem.starts_with(&prefix));
            Some(health.problems)
        };
        let started_at = Instant::now();
        let takeover = async {
            let named = async || Ok(demotions().await.unwrap_or_default().pop());
            let problem = wait_for("the health to name the sick broker", named).await?;
            let failover = self.wait_for_failover().await?;
            let has_moved = async || {
                let status = operator.call(&operations::describe_cluster()).await?;
                Ok(status.controller_id.is_some_and(|id| id != self.victim))
            };
            wait_until("another controller", has_moved).await?;
            let seconds = started_at.elapsed().as_secs_f64();
            Ok(format!("{problem}; within {seconds:.1} s, {failover}"))
        };
        let evidence = tokio::select! {
            evidence = takeover => evidence,
            Err(error) = self.stall_repeatedly() => Err(error),
        }?;
        self.cluster.resume()?;
        let has_ended = async || {
            Ok(demotions()
                .await
                .is_some_and(|problems| problems.is_empty()))
        };
        wait_until("the end of the demotion", has_ended).await?;
        Ok(evidence)
    }

    /// Returns only after an error.
    async fn stall_repeatedly(&self) -> Result<(), Error> {
        loop {
            for (signal, duration_ms) in [(Signal::STOP, 300), (Signal::CONT, 100)] {
                self.cluster.signal(self.victim, signal)?;
                tokio::time::sleep(Duration::from_millis(duration_ms)).await;
            }
        }
    }

    pub async fn restart_in_turn(&self) -> Result<String, Error> {
        // In a soak, one broker must keep running, and the observer serves the other features.
        let others = BROKERS
            .into_iter()
            .filter(|id| *id != self.victim && self.features.is_none());
        let brokers = Vec::from_iter([self.victim].into_iter().chain(others));
        // A new phase measures the latency from here on.
        self.begin_phase("fault", 1.0).await?;
        for &broker in &brokers {
            self.cluster.stop(broker).await?;
            self.wait_for_progress().await?;
            self.cluster.restart(broker, &[])?;
            self.cluster.wait_until_healthy().await?;
            let is_back = |partitions: &Partitions| partitions.leaders.contains(&self.victim);
            self.wait_for_partitions("the leaders to return", broker, is_back)
                .await?;
            self.wait_for_progress().await?;
        }
        let latency = self.load.lock().await.ack_latency();
        Ok(format!(
            "the brokers {brokers:?} led nothing when they exited, and the leaders returned; ack p99 {} ms, maximum {} ms",
            latency.p99_us / 1_000,
            latency.max_us / 1_000
        ))
    }

    pub async fn fill_disk(&self) -> Result<String, Error> {
        let at_threshold = Box::pin(self.cross_full_threshold()).await?;
        let files = ClusterDirectory::empty(&self.cluster.directory, BROKERS.len() as u16);
        let volume = match Volume::mount(files.data_directory(self.victim as usize - 1)).await {
            Ok(volume) => volume,
            Err(error) => {
                return Ok(format!(
                    "{at_threshold}; no volume could be mounted to fill ({error})"
                ));
            }
        };
        self.cluster.scrape(&[self.victim]).await?;
        self.cluster.kill(self.victim)?;
        volume.move_in().await?;
        let exhausted = Box::pin(self.exhaust(&volume)).await;
        self.cluster.kill(self.victim)?;
        volume.move_out().await?;
        self.cluster.restart(self.victim, &[])?;
        self.cluster.wait_until_healthy().await?;
        Ok(format!("{at_threshold}; {}", exhausted?))
    }

    /// Fills the volume of a leader that keeps no reserve.
    async fn exhaust(&self, volume: &Volume) -> Result<String, Error> {
        let cluster = self.cluster;
        let victim = self.victim;
        // A low disk has no preallocated space, so without a journal every append allocates.
        let settings = [
            "--disk-full-free-bytes=0",
            "--disk-low-free-bytes=1000TiB",
            "--journal-bytes-per-core=0",
        ];
        cluster.restart(victim, &settings)?;
        cluster.wait_until_healthy().await?;
        self.move_leaders(victim).await?;
        let leads = |partitions: &Partitions| partitions.leaders.contains(&victim);
        self.wait_for_partitions("the broker on the volume to lead", self.observer, leads)
            .await?;
        let pid = cluster.broker(victim).pid;
        let errors = wait_for("a write to fail", async || {
            volume.fill().await?;
            cluster.scrape(&[victim]).await?;
            let errors = cluster.metrics().value(pid, "corelog_drive_errors_total");
            Ok((errors > 0).then_some(errors))
        })
        .await?;
        let failover = self.wait_for_failover().await?;
        volume.release().await?;
        cluster.wait_until_healthy().await?;
        cluster.scrape(&[victim]).await?;
        Ok(format!(
            "on a full volume, {errors} writes failed with ENOSPC, {failover}, and the broker caught up once it had space"
        ))
    }

    async fn cross_full_threshold(&self) -> Result<String, Error> {
        let cluster = self.cluster;
        let victim = self.victim;
        self.move_leaders(self.observer).await?;
        self.wait_for_progress().await?;
        cluster.scrape(&[victim]).await?;
        cluster.kill(victim)?;
        cluster.restart(victim, &["--disk-full-free-bytes=1000TiB"])?;
        let pid = cluster.broker(victim).pid;
        wait_until("the disk level to be full", async || {
            cluster.scrape(&[victim]).await?;
            Ok(cluster
                .metrics()
                .value(pid, "corelog_disk_level{level=\"full\"}")
                == 1)
        })
        .await?;

        wait_until("the full broker to be up and out of sync", async || {
            let operator = cluster.operator(victim);
            let reply = operator.send(&operations::describe_cluster()).await;
            Ok(reply.content.is_some_and(|status| {
                let is_up = |broker: &Broker| broker.state != BrokerState::Down;
                status.brokers.iter().all(is_up)
                    && status.partitions.leaderless == 0
                    && status.partitions.under_replicated > 0
            }))
        })
        .await?;

        let api = cluster.user(0, victim);
        let topic = &self.jobs.topic;
        let request = PublishRequest {
            messages: vec![PublishMessage {
                payload: "rejected".into(),
                ..PublishMessage::default()
            }],
            ..PublishRequest::default()
        };
        let reply = api.send(&operations::publish(topic, &request)).await;
        reply.require_error("storage_full")?;
        api.call(&operations::read_message(topic, 0, 0)).await?;
        let metric = "corelog_admission_rejections_total{reason=\"disk_level\"}";
        self.record_event("publish to a full disk", 1, metric, Rule::Cause);

        let failover = self.wait_for_failover().await?;
        cluster.scrape(&[victim]).await?;
        cluster.kill(victim)?;
        cluster.restart(victim, &[])?;
        cluster.wait_until_healthy().await?;
        Ok(format!(
            "the broker rejected a publish, served a read and fell out of sync; {failover}"
        ))
    }
}
