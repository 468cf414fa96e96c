//! The consumer on sockets, alone or in a group.

mod coordinator;
mod membership;

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;

use corelog_wire::{ApiKey, ErrorCode, FetchRequest, ListOffsetsRequest};

use self::membership::Membership;
use super::client::Client;
use super::error::ClientError;
use super::leaders::{Happened, Leaders};
use super::randomness::random;
use super::runtime::{Runtime, timeout_at};
use crate::core::{
    ConsumedBatch, ConsumedRecords, ConsumerCore, ConsumerSettings, FetchError, FetchId,
    GroupAction, StartAt,
};

/// Reads partitions, chosen by the caller or by a group.
///
/// It works while one of its futures is polled; dropping one loses nothing, so [`Consumer::next`] may stand in a `select!`. In a
/// group, heartbeats leave from there: call it again before the session timeout has passed. Records that were handed out before a call of `next`
/// count as processed by then; [`Consumer::commit`] stores how far that is.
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
    leaders: Leaders<R, FetchId>,
    membership: Option<Membership<R>>,
    fetch_timeout_ms: u64,
    /// Why brokers could not be asked, until they answer.
    silent: BTreeMap<i32, String>,
    /// Why nobody tells who leads, until any broker answers.
    trouble: Option<String>,
    /// That a topic was not there when it was looked for last.
    missing: Option<String>,
    /// Topics from [`Consumer::assign_topic`], and where their added partitions start.
    whole_topics: BTreeMap<String, StartAt>,
    metadata_max_age_ms: u64,
    /// When `whole_topics` are next checked for added partitions.
    refresh_at_ms: u64,
}

impl<R: Runtime> Consumer<R> {
    /// A consumer that reads nothing yet.
    pub fn new(client: Client<R>, settings: ConsumerSettings) -> Self {
        let broker_ms = u64::try_from(settings.max_wait_ms).unwrap_or(0);
        Self {
            fetch_timeout_ms: client
                .settings()
                .request_timeout_ms
                .saturating_add(broker_ms),
            client,
            core: ConsumerCore::new(settings, random()),
            leaders: Leaders::new(),
            membership: None,
            silent: BTreeMap::new(),
            trouble: None,
            missing: None,
            whole_topics: BTreeMap::new(),
            metadata_max_age_ms: settings.metadata_max_age_ms,
            refresh_at_ms: u64::MAX,
        }
    }

    /// Reads all partitions of a topic from `start` on. Partitions that are added later are found within
    /// [`ConsumerSettings::metadata_max_age_ms`] and read from their beginning, or from `start` if that is a time.
    ///
    /// # Errors
    /// [`ClientError::NoTopic`], [`ClientError::NoLeader`], or what the call met.
    pub async fn assign_topic(&mut self, topic: &str, start: StartAt) -> Result<(), ClientError> {
        let metadata = self.client.topic(topic).await?;
        let partitions: Vec<i32> = metadata.partitions.keys().copied().collect();
        for partition in partitions {
            self.core.assign(topic, partition, start);
        }
        self.whole_topics
            .insert(topic.to_owned(), start_of_added(start));
        self.schedule_refresh();
        Ok(())
    }

    /// Reads one partition from `start` on.
    ///
    /// # Errors
    /// As [`Consumer::assign_topic`], or [`ClientError::Refused`] if the topic has no such partition.
    pub async fn assign(
        &mut self,
        topic: &str,
        partition: i32,
        start: StartAt,
    ) -> Result<(), ClientError> {
        let known = self.client.topic(topic).await?;
        if !known.partitions.contains_key(&partition) {
            return Err(ClientError::Refused {
                what: format!("partition {partition} of topic {topic}"),
                code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                message: None,
            });
        }
        self.core.assign(topic, partition, start);
        Ok(())
    }

    /// Goes on elsewhere in a partition that is assigned: at an offset, at a time, at the beginning or at the end. What
    /// was fetched of it is dropped; one that is paused stays so.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn seek(&mut self, topic: &str, partition: i32, to: StartAt) -> Result<(), FetchError> {
        self.core.seek(topic, partition, to)
    }

    /// Hands out nothing more of a partition until [`Consumer::resume`], while the others go on and the group keeps
    /// it: for work that has to wait. A group that forms anew forgets which partitions were paused.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn pause(&mut self, topic: &str, partition: i32) -> Result<(), FetchError> {
        self.core.pause(topic, partition)
    }

    /// Reads a paused partition again, from where it stood.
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

    /// The records of the next batch; `None` when `wait_ms` have passed without any. In a group that need not be the end of
    /// them ([`Consumer::is_at_end`]): a group that forms anew waits for its members, and for one that has died until its
    /// session is over. Where no broker answers at all, looking for one may take longer than `wait_ms`, by the client's timeouts.
    ///
    /// # Errors
    /// What stops a partition, the group or the client. Other partitions go on in the next call.
    pub async fn next(&mut self, wait_ms: u64) -> Result<Option<ConsumedRecords>, ClientError> {
        self.until_taken(wait_ms, ConsumerCore::next_records).await
    }

    /// As [`Consumer::next`], with the batch as it came, neither verified nor opened.
    ///
    /// # Errors
    /// As [`Consumer::next`].
    pub async fn next_batch(&mut self, wait_ms: u64) -> Result<Option<ConsumedBatch>, ClientError> {
        self.until_taken(wait_ms, ConsumerCore::next_batch).await
    }

    /// Works until there is something to take or the time is over. Nothing is waited for once it was taken, so that whoever drops
    /// this loses nothing.
    async fn until_taken<T>(
        &mut self,
        wait_ms: u64,
        take: fn(&mut ConsumerCore) -> Result<Option<T>, FetchError>,
    ) -> Result<Option<T>, ClientError> {
        let give_up_ms = self.client.clock.now_ms().saturating_add(wait_ms);
        let mut is_over = false;
        loop {
            self.take_part(give_up_ms).await?;
            if self.may_hand_out()
                && let Some(taken) = take(&mut self.core)?
            {
                return Ok(Some(taken));
            }
            if is_over {
                return Ok(None);
            }
            is_over = !self.work(give_up_ms).await?;
        }
    }

    /// Whether every partition has been read up to the end that its broker last told.
    pub fn is_at_end(&self) -> bool {
        self.core.is_at_end() && (self.membership.as_ref()).is_none_or(Membership::is_reading)
    }

    /// Why no records can come at present, until a leader answers again, a topic is there or the group has formed:
    /// [`Consumer::next`] goes on trying, and whoever waits may want to know.
    pub fn trouble(&self) -> Option<&str> {
        let forms = self.membership.as_ref().is_some_and(Membership::is_joining);
        let forming = forms.then_some(
            "the group forms anew and waits for its other members, for one that has died until its session is over (45 s by default)",
        );
        let metadata = self.client.metadata();
        let leads = |broker: i32| {
            let mut partitions = self.core.all();
            partitions.any(|(topic, partition)| metadata.leader(topic, partition) == Some(broker))
        };
        let silent = self.silent.iter().find(|(broker, _)| leads(**broker));
        let trouble = (self.trouble.as_deref()).or(silent.map(|(_, why)| why.as_str()));
        let stopped = self.core.has_stopped().then_some(
            "an error has stopped a partition: it is read again once it is sought in or assigned anew",
        );
        trouble.or(self.missing.as_deref()).or(forming).or(stopped)
    }

    /// Where each partition stands: topic, partition and the next offset to hand out.
    pub fn positions(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        self.core.positions()
    }

    /// What was read before the group forms anew may be somebody else's soon.
    fn may_hand_out(&self) -> bool {
        let membership = self.membership.as_ref();
        membership.is_none_or(|membership| !membership.member.is_forming())
    }

    /// Sends what is due and waits for one thing to happen, the group's next act or `give_up_ms`; `false`: the last. What has
    /// happened already is taken in any case.
    async fn work(&mut self, give_up_ms: u64) -> Result<bool, ClientError> {
        self.send_due().await?;
        let now_ms = self.client.clock.now_ms();
        let is_over = now_ms >= give_up_ms;
        let act_ms = match &mut self.membership {
            Some(membership) => match membership.member.next_action(now_ms)? {
                GroupAction::WaitUntil(at_ms) => at_ms,
                _ => return Ok(!is_over),
            },
            None => u64::MAX,
        };
        let due_ms = match self.core.wake_at_ms() {
            Some(at_ms) if at_ms > now_ms => at_ms,
            // Due already and not sent: it waits for a leader.
            Some(_) => now_ms.saturating_add(self.client.settings.retry_backoff_ms),
            None => u64::MAX,
        };
        let deadline_ms = self.leaders.deadline_ms().unwrap_or(u64::MAX);
        let wake_ms = give_up_ms.min(act_ms).min(due_ms).min(deadline_ms);
        let wake_ms = wake_ms.min(now_ms.saturating_add(self.fetch_timeout_ms));
        let wake = self.client.clock.instant(wake_ms);
        let polled = poll_fn(|context| self.leaders.poll(&mut self.client, context));
        if let Some(happened) = timeout_at::<R, _>(wake, polled).await {
            self.take(happened)?;
        }
        while let Some(overdue) = self.leaders.close_overdue(self.client.clock.now_ms()) {
            self.take(overdue)?;
        }
        Ok(!is_over)
    }

    /// Queues every request that is due.
    async fn send_due(&mut self) -> Result<(), ClientError> {
        let now_ms = self.client.clock.now_ms();
        if self.leaders.is_slow(now_ms) || now_ms >= self.refresh_at_ms {
            self.core.want_metadata();
        }
        let mut is_wanted = self.core.take_metadata_wanted(now_ms);
        loop {
            if is_wanted {
                self.learn_leaders().await;
            }
            self.send_known()?;
            is_wanted = self.core.take_metadata_wanted(self.client.clock.now_ms());
            if !is_wanted {
                return Ok(());
            }
        }
    }

    /// Queues what is due by the leaders that are known.
    fn send_known(&mut self) -> Result<(), ClientError> {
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

    fn take(&mut self, happened: Happened<FetchId>) -> Result<(), ClientError> {
        let now_ms = self.client.clock.now_ms();
        match happened {
            Happened::Opened => {}
            Happened::Unreachable { broker, error } if error.is_of_connection() => {
                self.silent.insert(broker, error.to_string());
                self.core.want_metadata();
            }
            Happened::Unreachable { error, .. } => return Err(error),
            Happened::Lost(requests) => {
                for id in requests {
                    self.core.on_failed(id, now_ms);
                }
            }
            Happened::Answered { broker, id, answer } => {
                let readable = if answer.api == ApiKey::Fetch {
                    let response = answer.decode::<FetchRequest>();
                    response.map(|response| self.core.on_fetch(id, response, now_ms))
                } else {
                    let response = answer.decode::<ListOffsetsRequest>();
                    response.map(|response| self.core.on_offsets(id, &response, now_ms))
                };
                if let Err(error) = readable {
                    self.silent.insert(broker, error.to_string());
                    self.core.on_failed(id, now_ms);
                    if let Some(lost) = self.leaders.close(broker) {
                        self.take(lost)?;
                    }
                } else {
                    self.silent.remove(&broker);
                    self.trouble = None;
                }
            }
        }
        Ok(())
    }

    async fn learn_leaders(&mut self) {
        self.client.doubt();
        let topics: Vec<String> = self.core.topics();
        let names: Vec<&str> = topics.iter().map(String::as_str).collect();
        self.look_for(&names).await;
        self.assign_added_partitions();
        self.schedule_refresh();
    }

    fn assign_added_partitions(&mut self) {
        for (topic, start) in &self.whole_topics {
            let assigned = self.core.all().filter(|(name, _)| name == topic);
            let assigned: BTreeSet<i32> = assigned.map(|(_, partition)| partition).collect();
            let known = self.client.metadata().topic(topic);
            for partition in known.iter().flat_map(|known| known.partitions.keys()) {
                if !assigned.contains(partition) {
                    self.core.assign(topic, *partition, *start);
                }
            }
        }
    }

    fn schedule_refresh(&mut self) {
        let now_ms = self.client.clock.now_ms();
        self.refresh_at_ms = match self.whole_topics.is_empty() {
            true => u64::MAX,
            false => now_ms.saturating_add(self.metadata_max_age_ms),
        };
    }

    /// Asks for these topics and their leaders. A failure is not the end: the partitions wait for the broker.
    async fn look_for(&mut self, names: &[&str]) {
        if let Err(error) = self.client.refresh(Some(names)).await {
            self.trouble = Some(error.to_string());
            return;
        }
        self.trouble = None;
        let metadata = self.client.metadata();
        let missing = names.iter().find(|name| metadata.topic(name).is_none());
        self.missing = missing.map(|name| format!("there is no topic {name}"));
    }
}

/// The start for a partition that was added after reading began at `start`. All its records are new to the consumer.
fn start_of_added(start: StartAt) -> StartAt {
    match start {
        StartAt::Time(_) => start,
        StartAt::Earliest | StartAt::Latest | StartAt::Offset(_) => StartAt::Earliest,
    }
}

/// Does not build if tokio could not move a consumer's work between threads.
#[cfg(all(test, feature = "tokio"))]
#[allow(dead_code)]
fn a_task_can_have_a_consumer(mut consumer: crate::tokio::Consumer) -> impl Future + Send {
    async move {
        let records = consumer.next(0).await;
        (records, consumer.commit().await, consumer.leave().await)
    }
}
