//! The async consumer, with manual or group assignment.

mod coordinator;
mod membership;
mod payloads;

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::Poll;

use corelog_wire::{ApiKey, ErrorCode, FetchRequest, ListOffsetsRequest};

pub use self::membership::GroupOffsets;
pub(crate) use self::membership::GroupTask;
use self::membership::Membership;
use self::payloads::PayloadLoader;
use super::client::Client;
use super::error::ClientError;
use super::leaders::{ConnectionEvent, LeaderConnections};
use super::randomness::random;
use super::runtime::{Runtime, timeout_at};
use crate::core::{
    ConsumedBatch, ConsumedRecords, ConsumerCore, ConsumerSettings, FetchError, FetchId,
    GroupAction, StartAt,
};

/// Consumes partitions that are assigned manually or by a consumer group.
///
/// The consumer makes progress only while one of its futures is polled. The futures are cancel
/// safe, so [`Consumer::next`] can be used in `select!`. In a group, `next` also sends heartbeats
/// and must be called again within the session timeout. Calling `next` marks the previously
/// returned records as processed; [`Consumer::commit`] commits the current positions.
///
/// ```no_run
/// use corelog_client::core::{ConsumerSettings, GroupSettings, StartAt};
/// use corelog_client::tokio::{Client, Consumer};
/// use corelog_client::transport::ClientSettings;
///
/// # async fn example() -> Result<(), corelog_client::transport::ClientError> {
/// let client = Client::connect("127.0.0.1:9092", ClientSettings::default()).await?;
/// let mut consumer = Consumer::new(client, ConsumerSettings::default());
/// consumer.join(GroupSettings::new("billing", &["orders"]), StartAt::Earliest);
/// while let Some(batch) = consumer.next(10_000).await? {
///     for record in &batch.records {
///         println!("{:?}", record.value);
///     }
///     consumer.commit().await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Consumer<R: Runtime> {
    client: Client<R>,
    core: ConsumerCore,
    leaders: LeaderConnections<R, FetchId>,
    membership: Option<Membership<R>>,
    loader: PayloadLoader<R>,
    fetch_timeout_ms: u64,
    /// The last error of each broker, cleared by its next response.
    broker_errors: BTreeMap<i32, String>,
    /// The last metadata refresh error, cleared by a response from any broker.
    stall_reason: Option<String>,
    /// Set if a topic was missing in the last metadata refresh.
    missing_topic_error: Option<String>,
    /// Topics from [`Consumer::assign_topic`], and where their added partitions start.
    whole_topics: BTreeMap<String, StartAt>,
    metadata_max_age_ms: u64,
    /// When `whole_topics` are next checked for added partitions. `None` without such topics.
    refresh_at_ms: Option<u64>,
}

impl<R: Runtime> Consumer<R> {
    /// Creates a consumer with no assigned partitions.
    pub fn new(client: Client<R>, settings: ConsumerSettings) -> Self {
        let max_wait_ms = u64::try_from(settings.max_wait_ms).unwrap_or(0);
        let mut core = ConsumerCore::new(settings, random());
        core.set_rack(client.settings().rack.as_deref());
        Self {
            fetch_timeout_ms: client
                .settings()
                .request_timeout_ms
                .saturating_add(max_wait_ms),
            loader: PayloadLoader::new(client.payloads(), settings.load_payloads),
            client,
            core,
            leaders: LeaderConnections::new(),
            membership: None,
            broker_errors: BTreeMap::new(),
            stall_reason: None,
            missing_topic_error: None,
            whole_topics: BTreeMap::new(),
            metadata_max_age_ms: settings.metadata_max_age_ms,
            refresh_at_ms: None,
        }
    }

    /// Assigns all partitions of a topic at `start`. Partitions added later are discovered within
    /// [`ConsumerSettings::metadata_max_age_ms`] and consumed from the earliest offset, or from
    /// `start` if it is a timestamp.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`], [`ClientError::NoLeader`], or a connection error.
    pub async fn assign_topic(&mut self, topic: &str, start: StartAt) -> Result<(), ClientError> {
        let metadata = self.client.topic(topic).await?;
        let partitions: Vec<i32> = metadata.partitions.keys().copied().collect();
        for partition in partitions {
            self.core.assign(topic, partition, start);
        }
        self.whole_topics
            .insert(topic.to_owned(), added_partition_start(start));
        self.schedule_refresh();
        Ok(())
    }

    /// Assigns one partition at `start`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the partition does not exist, or any error from
    /// [`Consumer::assign_topic`].
    pub async fn assign(
        &mut self,
        topic: &str,
        partition: i32,
        start: StartAt,
    ) -> Result<(), ClientError> {
        let metadata = self.client.topic(topic).await?;
        if !metadata.partitions.contains_key(&partition) {
            return Err(ClientError::Rejected {
                operation: format!("partition {partition} of topic {topic}"),
                code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                message: None,
            });
        }
        self.core.assign(topic, partition, start);
        Ok(())
    }

    /// Moves an assigned partition to an offset, a timestamp, or either end of the log. Buffered
    /// records are discarded. A paused partition stays paused.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn seek(&mut self, topic: &str, partition: i32, start: StartAt) -> Result<(), FetchError> {
        self.core.seek(topic, partition, start)
    }

    /// Suspends delivery from a partition until [`Consumer::resume`]. The partition stays assigned,
    /// and other partitions are unaffected. The paused state ends when the partition is revoked, which the
    /// classic protocol does in every rebalance.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn pause(&mut self, topic: &str, partition: i32) -> Result<(), FetchError> {
        self.core.pause(topic, partition)
    }

    /// Resumes a paused partition at its current position.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn resume(&mut self, topic: &str, partition: i32) -> Result<(), FetchError> {
        self.core.resume(topic, partition)
    }

    /// The partitions that are paused.
    pub fn paused(&self) -> impl Iterator<Item = (&str, i32)> {
        self.core.paused()
    }

    /// Returns the records of the next batch, or `None` if no records arrive within `wait_ms`.
    ///
    /// `None` does not imply the end of the log (see [`Consumer::is_at_end`]): a rebalance waits
    /// until every member rejoins or its session expires. If no broker is reachable, the call can
    /// exceed `wait_ms` by the client's timeouts.
    ///
    /// A record whose payload is in the object store is returned alone, once that payload is loaded
    /// and verified (see [`ConsumerSettings::load_payloads`]). The download continues across calls.
    ///
    /// # Errors
    /// A partition, group or client error. After a partition error, the next call continues with
    /// the other partitions.
    pub async fn next(&mut self, wait_ms: u64) -> Result<Option<ConsumedRecords>, ClientError> {
        let take = |consumer: &mut Self| consumer.loader.next_records(&mut consumer.core);
        self.poll_until(wait_ms, take).await
    }

    /// Like [`Consumer::next`], but returns the raw batch without verifying or decompressing it.
    /// It contains references in place of stored payloads.
    ///
    /// # Errors
    /// See [`Consumer::next`].
    pub async fn next_batch(&mut self, wait_ms: u64) -> Result<Option<ConsumedBatch>, ClientError> {
        self.poll_until(wait_ms, |consumer| consumer.core.next_batch())
            .await
    }

    /// Drives the consumer until `take` returns an item or the wait expires. There is no await
    /// after a successful `take`, which makes this cancel safe.
    async fn poll_until<T>(
        &mut self,
        wait_ms: u64,
        take: fn(&mut Self) -> Result<Option<T>, FetchError>,
    ) -> Result<Option<T>, ClientError> {
        let deadline_ms = self.client.clock.now_ms().saturating_add(wait_ms);
        let mut is_expired = false;
        loop {
            if self.membership.is_some() {
                R::run_group_task(self, GroupTask::Drive { deadline_ms }).await?;
            }
            // A download must advance even if other partitions always have records.
            let _ = poll_fn(|context| Poll::Ready(self.loader.poll(context))).await;
            if self.can_deliver()
                && let Some(item) = take(self)?
            {
                self.membership.iter_mut().for_each(Membership::on_delivery);
                return Ok(Some(item));
            }
            if is_expired {
                return Ok(None);
            }
            is_expired = !self.drive_io(deadline_ms).await?;
        }
    }

    /// Whether every partition has been consumed up to its last reported high watermark, or its last
    /// stable offset for [`Isolation::ReadCommitted`](crate::core::Isolation).
    pub fn is_at_end(&self) -> bool {
        self.core.is_at_end() && (self.membership.as_ref()).is_none_or(Membership::is_consuming)
    }

    /// Describes why the consumer is stalled, if it is: an unreachable broker, a missing topic, an
    /// unavailable object store, a rebalance or a stopped partition. [`Consumer::next`] retries all but
    /// the last silently, so callers may want to log this.
    pub fn stall_reason(&self) -> Option<&str> {
        let is_joining = self.membership.as_ref().is_some_and(Membership::is_joining);
        let rebalancing = is_joining.then_some(
            "the group is rebalancing because its members or partitions changed; it waits for each \
             member for up to its session timeout (45 s by default)",
        );
        let metadata = self.client.metadata();
        let is_leader = |broker: i32| {
            let mut partitions = self.core.assignment();
            partitions.any(|(topic, partition)| metadata.leader(topic, partition) == Some(broker))
        };
        let broker_error = self
            .broker_errors
            .iter()
            .find(|(broker, _)| is_leader(**broker));
        let error =
            (self.stall_reason.as_deref()).or(broker_error.map(|(_, reason)| reason.as_str()));
        let stopped = self
            .core
            .has_stopped_partition()
            .then_some("a partition is stopped after an error; seek or reassign it to resume");
        let unreadable = self.core.has_unreadable_partition().then_some(
            "a broker cannot read a partition from its disk or the object store; see the broker's log, \
             and run `corelog store check`",
        );
        error
            .or(self.missing_topic_error.as_deref())
            .or(unreadable)
            .or(self.loader.stall_reason())
            .or(rebalancing)
            .or(self.membership.as_ref().and_then(Membership::stall_reason))
            .or(stopped)
    }

    /// The topic, partition and next offset to deliver, for each partition whose start offset is
    /// resolved.
    pub fn positions(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        self.core.positions()
    }

    /// See [`ConsumerCore::lags`].
    pub fn lags(&self) -> impl Iterator<Item = (&str, i32, u64)> {
        self.core.lags()
    }

    /// Buffered records are withheld during a rebalance, because their partitions may be revoked.
    fn can_deliver(&self) -> bool {
        let membership = self.membership.as_ref();
        membership.is_none_or(|membership| !membership.member.is_rebalancing())
    }

    /// Sends due requests, then waits for a connection event, the next group action or
    /// `deadline_ms`. Returns `false` if the deadline had already passed; a ready event is still
    /// processed.
    async fn drive_io(&mut self, deadline_ms: u64) -> Result<bool, ClientError> {
        self.send_due().await?;
        let now_ms = self.client.clock.now_ms();
        let is_expired = now_ms >= deadline_ms;
        let group_action_ms = match &mut self.membership {
            Some(membership) => match membership.member.next_action(now_ms)? {
                GroupAction::WaitUntil(at_ms) => at_ms,
                // Fetches must advance without waiting. With infrequent polls, a heartbeat is always in flight.
                _ => now_ms,
            },
            None => u64::MAX,
        };
        let due_ms = match self.core.wake_at_ms() {
            Some(at_ms) if at_ms > now_ms => at_ms,
            // A request that is due but unsent is waiting for a leader.
            Some(_) => now_ms.saturating_add(self.client.settings.retry_backoff_ms),
            None => u64::MAX,
        };
        let request_deadline_ms = self.leaders.deadline_ms().unwrap_or(u64::MAX);
        let wake_ms = deadline_ms
            .min(group_action_ms)
            .min(due_ms)
            .min(request_deadline_ms);
        let wake_ms = wake_ms.min(now_ms.saturating_add(self.fetch_timeout_ms));
        let wake = self.client.clock.instant(wake_ms);
        let polled = poll_fn(|context| match self.loader.poll(context) {
            Poll::Ready(()) => Poll::Ready(None),
            Poll::Pending => self.leaders.poll(&mut self.client, context).map(Some),
        });
        if let Some(Some(event)) = timeout_at::<R, _>(wake, polled).await {
            self.on_event(event)?;
        }
        while let Some(overdue) = self.leaders.close_timed_out(self.client.clock.now_ms()) {
            self.on_event(overdue)?;
        }
        Ok(!is_expired)
    }

    /// Refreshes the metadata if needed and queues all due requests.
    async fn send_due(&mut self) -> Result<(), ClientError> {
        let now_ms = self.client.clock.now_ms();
        let is_refresh_due = self.refresh_at_ms.is_some_and(|at_ms| now_ms >= at_ms);
        if self.leaders.has_slow_connect(now_ms) || is_refresh_due {
            self.core.request_metadata_refresh();
        }
        let mut needs_refresh = self.core.take_metadata_refresh(now_ms);
        loop {
            if needs_refresh {
                self.refresh_leaders().await?;
            }
            self.send_requests()?;
            needs_refresh = self.core.take_metadata_refresh(self.client.clock.now_ms());
            if !needs_refresh {
                return Ok(());
            }
        }
    }

    /// Queues due requests using the cached metadata.
    fn send_requests(&mut self) -> Result<(), ClientError> {
        let now_ms = self.client.clock.now_ms();
        let deadline_ms = now_ms.saturating_add(self.fetch_timeout_ms);
        let Self {
            client,
            core,
            leaders,
            ..
        } = self;
        loop {
            let mut is_ready = |broker| leaders.is_ready(client, broker);
            let query = core.next_offset_query(client.metadata(), now_ms, &mut is_ready);
            let (id, sent) = if let Some(query) = query {
                let sent = leaders.send(query.broker, query.id, &query.request, deadline_ms);
                (query.id, sent)
            } else if let Some(fetch) = core.next_fetch(client.metadata(), now_ms, is_ready) {
                let sent = leaders.send(fetch.broker, fetch.id, &fetch.request, deadline_ms);
                (fetch.id, sent)
            } else {
                return Ok(());
            };
            if let Err(error) = sent {
                core.on_failed(id, now_ms);
                return Err(error);
            }
        }
    }

    fn on_event(&mut self, event: ConnectionEvent<FetchId>) -> Result<(), ClientError> {
        let now_ms = self.client.clock.now_ms();
        match event {
            ConnectionEvent::Connected => {}
            ConnectionEvent::Unreachable { broker, error } if error.is_connection_error() => {
                self.broker_errors.insert(broker, error.to_string());
                self.core.on_unreachable(broker, now_ms);
            }
            ConnectionEvent::Unreachable { error, .. } => return Err(error),
            ConnectionEvent::Disconnected(requests) => {
                for id in requests {
                    self.core.on_failed(id, now_ms);
                }
            }
            ConnectionEvent::Response {
                broker,
                id,
                response,
            } => {
                let decoded = if response.api == ApiKey::Fetch {
                    let response = response.decode::<FetchRequest>();
                    response.map(|response| {
                        self.leaders.on_throttle(broker, response.throttle_time_ms);
                        self.core.on_fetch(id, response, now_ms);
                    })
                } else {
                    let response = response.decode::<ListOffsetsRequest>();
                    response.map(|response| {
                        self.leaders.on_throttle(broker, response.throttle_time_ms);
                        self.core.on_offsets(id, &response, now_ms);
                    })
                };
                if let Err(error) = decoded {
                    self.broker_errors.insert(broker, error.to_string());
                    self.core.on_failed(id, now_ms);
                    if let Some(lost) = self.leaders.close(broker) {
                        self.on_event(lost)?;
                    }
                } else {
                    self.broker_errors.remove(&broker);
                    self.stall_reason = None;
                }
            }
        }
        Ok(())
    }

    async fn refresh_leaders(&mut self) -> Result<(), ClientError> {
        self.client.report_stale_metadata();
        let topics: Vec<String> = self.core.topics();
        let names: Vec<&str> = topics.iter().map(String::as_str).collect();
        let refreshed = self.refresh_topics(&names).await;
        self.assign_added_partitions();
        self.schedule_refresh();
        refreshed
    }

    fn assign_added_partitions(&mut self) {
        for (topic, start) in &self.whole_topics {
            let assigned = self.core.assignment().filter(|(name, _)| name == topic);
            let assigned: BTreeSet<i32> = assigned.map(|(_, partition)| partition).collect();
            let metadata = self.client.metadata().topic(topic);
            for partition in metadata
                .iter()
                .flat_map(|metadata| metadata.partitions.keys())
            {
                if !assigned.contains(partition) {
                    self.core.assign(topic, *partition, *start);
                }
            }
        }
    }

    fn schedule_refresh(&mut self) {
        let now_ms = self.client.clock.now_ms();
        self.refresh_at_ms = if self.whole_topics.is_empty() {
            None
        } else {
            Some(now_ms.saturating_add(self.metadata_max_age_ms))
        };
    }

    /// Refreshes the metadata of these topics. Fails only if access is denied. Any other failure is
    /// recorded as a stall reason and retried later.
    async fn refresh_topics(&mut self, names: &[&str]) -> Result<(), ClientError> {
        if let Err(error) = self.client.refresh_metadata(Some(names)).await {
            self.stall_reason = Some(error.to_string());
            return if error.is_access_denied() {
                Err(error)
            } else {
                Ok(())
            };
        }
        self.stall_reason = None;
        let metadata = self.client.metadata();
        let missing = names.iter().find(|name| metadata.topic(name).is_none());
        self.missing_topic_error = missing.map(|name| format!("topic {name} does not exist"));
        names
            .iter()
            .try_for_each(|name| match metadata.topic(name) {
                Some(topic) if topic.error == ErrorCode::TOPIC_AUTHORIZATION_FAILED => {
                    ClientError::check(|| format!("topic {name}"), topic.error)
                }
                _ => Ok(()),
            })
    }
}

/// The start position of a partition that was added after consumption started at `start`. All its
/// records are new to the consumer.
fn added_partition_start(start: StartAt) -> StartAt {
    match start {
        StartAt::Time(_) => start,
        StartAt::Earliest | StartAt::Latest | StartAt::Offset(_) => StartAt::Earliest,
    }
}
