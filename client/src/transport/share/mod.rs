//! The async share consumer.
//!
//! Invariants:
//! 1. Settlements have their own connection to each leader, so that a long poll or a throttled fetch
//!    cannot delay them.
//! 2. [`ShareConsumer::step`] is the only place that waits, and it waits for all connections and lease
//!    deadlines together.

mod handlers;
mod lookup;
mod membership;
mod pace;
mod payloads;
mod refresh;
mod worker;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Context, Poll};

use corelog_wire::{
    ErrorCode, Request, Response, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
    ShareFetchRequest, ShareFetchResponse,
};

use self::membership::Membership;
use self::payloads::PayloadQueue;
use self::refresh::{MetadataRefresh, check_topic};
pub use self::worker::{Worker, WorkerEvent};
use super::leaders::{ConnectionEvent, LeaderConnections};
use super::randomness::random;
use super::runtime::timeout_at;
use super::{Client, ClientError, Runtime};
use crate::core::share::{
    DeliveryId, Fetcher, Leases, PROBE_WAIT_MS, PendingFetch, PendingSettlements, Settlement,
};
use crate::core::{LostLease, Message, Nack, ShareCounts, ShareSettings, StartAt};

/// Pipelined requests per connection. Further work accumulates into the next request.
const REQUESTS_IN_FLIGHT_MAX: usize = 4;
/// A response that is this late triggers a metadata refresh, because the broker may be down.
const SLOW_RESPONSE_MS: u64 = 1_000;
/// The longest interval between checks of backoffs and request timeouts.
const TICK_MS_MAX: u64 = 100;
/// Timeout for leaving the group.
const LEAVE_TIMEOUT_MS: u64 = 5_000;
/// How long a broker may respond that it is not the leader before that counts as a stall.
const LEADER_CHANGE_MS: u64 = 5_000;

/// The latest error of a leader whose requests keep failing.
#[derive(Debug)]
struct BrokerError {
    reason: String,
    /// From when it counts as a stall.
    stall_at_ms: u64,
}

impl BrokerError {
    fn new(error: &ClientError, previous: Option<&Self>, now_ms: u64) -> Self {
        // This error is expected while a leader moves, or while a new retry log elects its first one.
        let stall_at_ms = if error.code() == Some(ErrorCode::NOT_LEADER_OR_FOLLOWER) {
            previous.map_or(now_ms + LEADER_CHANGE_MS, |previous| previous.stall_at_ms)
        } else {
            now_ms
        };
        Self {
            reason: error.to_string(),
            stall_at_ms,
        }
    }
}

/// Leases and settles single messages as a member of a share group. Requires corelog brokers.
///
/// The consumer makes progress only while one of its futures is polled. Settlements and extensions are
/// queued, and the next `fetch`, `flush` or `close` sends them. `fetch` and `flush` are cancel safe.
/// A [`Worker`] performs all these calls for a handler.
///
/// ```no_run
/// use corelog_client::core::{Nack, ShareSettings};
/// use corelog_client::tokio::{Client, ShareConsumer};
///
/// # async fn example(client: Client) -> Result<(), corelog_client::transport::ClientError> {
/// let mut consumer = ShareConsumer::new(client, ShareSettings::new("billing", &["orders"]));
/// for message in consumer.fetch(100, 10_000).await? {
///     match message.value {
///         Some(_) => consumer.ack(&message),
///         None => consumer.nack(&message, Nack::permanent("the order is empty")),
///     }
/// }
/// for lost in consumer.close().await? {
///     eprintln!("{lost}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct ShareConsumer<R: Runtime> {
    client: Client<R>,
    fetcher: Fetcher,
    leases: Leases,
    queue: PayloadQueue<R>,
    fetches: LeaderConnections<R, PendingFetch>,
    settlements: LeaderConnections<R, PendingSettlements>,
    refresh: MetadataRefresh<R>,
    membership: Membership<R>,
    /// The number of consecutive failed requests, which determines the backoff.
    failures: u32,
    /// The last retriable error of each leader, cleared by its next successful fetch.
    broker_errors: BTreeMap<i32, BrokerError>,
    /// The retriable error of the last metadata refresh.
    metadata_error: Option<String>,
    /// The first permanent error of the current step.
    error: Option<ClientError>,
}

impl<R: Runtime> ShareConsumer<R> {
    /// Creates a consumer. Its first fetch subscribes the group to the topics.
    pub fn new(client: Client<R>, settings: ShareSettings) -> Self {
        Self {
            queue: PayloadQueue::new(client.payloads()),
            client,
            leases: Leases::new(random(), settings.run_length_max),
            fetcher: Fetcher::new(settings),
            fetches: LeaderConnections::new(),
            settlements: LeaderConnections::new(),
            refresh: MetadataRefresh::new(),
            membership: Membership::new(),
            failures: 0,
            broker_errors: BTreeMap::new(),
            metadata_error: None,
            error: None,
        }
    }

    /// Leases up to `messages_max` messages. The result is empty if none arrives within `wait_ms`.
    /// Of an ordered key, it has at most one message, and none until the previous one is acknowledged. The next call returns
    /// the successor without a round trip if both were [leased together](ShareSettings::run_length_max).
    /// A message whose payload is in the object store is returned once that payload is loaded, which may
    /// take several calls (see [`ShareSettings::load_payloads`]).
    ///
    /// # Errors
    /// An error that a retry cannot resolve, such as denied access or a group of another type. See
    /// [`ShareConsumer::stall_reason`] for other errors.
    pub async fn fetch(
        &mut self,
        messages_max: usize,
        wait_ms: u64,
    ) -> Result<Vec<Message>, ClientError> {
        let deadline_ms = self.after_ms(wait_ms);
        // The first step does not wait, because a message may be buffered.
        let mut may_wait = false;
        loop {
            let until_ms = if may_wait { deadline_ms } else { 0 };
            self.step(messages_max, until_ms, |_| !may_wait).await?;
            let buffered = std::iter::from_fn(|| self.next_message());
            let messages: Vec<Message> = buffered.take(messages_max).collect();
            if !messages.is_empty() || (may_wait && self.now_ms() >= deadline_ms) {
                return Ok(messages);
            }
            may_wait = true;
        }
    }

    /// Queues an acknowledgment. It has no effect if the message is already settled or its lease is lost.
    pub fn ack(&mut self, message: &Message) {
        self.settle(message.delivery, Ok(()));
    }

    /// Like [`ShareConsumer::ack`], but reports that the message was not processed successfully.
    pub fn nack(&mut self, message: &Message, nack: Nack) {
        self.settle(message.delivery, Err(nack));
    }

    /// Queues an extension, which restarts the lease with its original duration.
    pub fn extend(&mut self, message: &Message) {
        self.leases.extend(message.delivery);
    }

    /// Waits until the queued settlements and extensions are durable or have failed, and returns the
    /// leases that were lost since the last call. A settlement is retried until both its lease and the
    /// request timeout have elapsed.
    ///
    /// # Errors
    /// See [`ShareConsumer::fetch`].
    pub async fn flush(&mut self) -> Result<Vec<LostLease>, ClientError> {
        while self.leases.has_requests() {
            self.step(0, u64::MAX, |_| false).await?;
        }
        Ok(self.leases.take_lost())
    }

    /// Returns unsettled messages without counting the attempt, flushes for at most the request
    /// timeout, and leaves the group. The leases of a dropped consumer expire instead.
    ///
    /// # Errors
    /// See [`ShareConsumer::fetch`].
    pub async fn close(mut self) -> Result<Vec<LostLease>, ClientError> {
        self.shut_down().await?;
        Ok(self.leases.take_lost())
    }

    /// The outcomes of all deliveries so far.
    pub fn counts(&self) -> ShareCounts {
        self.leases.counts
    }

    /// Describes an error that the consumer is retrying, such as an unreachable broker or object store.
    /// A change of a leader counts only if it takes several seconds.
    pub fn stall_reason(&self) -> Option<&str> {
        let mut errors = self.broker_errors.values();
        let lasting = errors.find(|error| error.stall_at_ms <= self.now_ms());
        self.metadata_error
            .as_ref()
            .or(lasting.map(|error| &error.reason))
            .or(self.queue.stall_reason())
            .map(String::as_str)
            .or(self.fetcher.stall_reason(&self.leases))
    }

    fn now_ms(&self) -> u64 {
        self.client.clock.now_ms()
    }

    fn after_ms(&self, delay_ms: u64) -> u64 {
        self.now_ms().saturating_add(delay_ms)
    }

    fn settle(&mut self, id: DeliveryId, settlement: Settlement) {
        let timeout_ms = self.client.settings.request_timeout_ms;
        self.leases
            .finish(id, settlement, self.now_ms(), timeout_ms);
    }

    async fn shut_down(&mut self) -> Result<(), ClientError> {
        let mut result = Ok(());
        let deadline_ms = self.after_ms(self.client.settings.request_timeout_ms);
        while (self.leases.count() > 0 || self.fetcher.is_fetching()) && self.now_ms() < deadline_ms
        {
            self.leases.release_all();
            result = result.and(self.step(0, deadline_ms, |_| false).await);
        }
        self.leases.review(u64::MAX);
        self.membership.leave();
        let deadline_ms = self.after_ms(LEAVE_TIMEOUT_MS);
        while !self.membership.has_left() && self.now_ms() < deadline_ms {
            result = result.and(self.step(0, deadline_ms, |_| false).await);
        }
        result
    }

    /// Sends the due requests, leasing at most `capacity` messages. Then waits for a connection event,
    /// a timer, `until_ms` or `is_interrupted`, and expires leases.
    async fn step(
        &mut self,
        capacity: usize,
        until_ms: u64,
        mut is_interrupted: impl FnMut(&mut Context<'_>) -> bool,
    ) -> Result<(), ClientError> {
        self.keep_loading_leases();
        if let Err(error) = self.send_due(capacity.saturating_sub(self.queue.count())) {
            self.error.get_or_insert(error);
        }
        let tick_ms = self.after_ms(self.client.settings.retry_backoff_ms.clamp(1, TICK_MS_MAX));
        let wake_ms = until_ms
            .min(tick_ms)
            .min(self.leases.wake_at_ms(self.now_ms()));
        let wake = self.client.clock.instant(wake_ms);
        let progress = poll_fn(|context| {
            if self.poll_connections(context) | is_interrupted(context) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        timeout_at::<R, _>(wake, progress).await;
        self.close_unresponsive();
        self.leases.review(self.now_ms());
        self.error.take().map_or(Ok(()), Err)
    }

    fn send_due(&mut self, capacity: usize) -> Result<(), ClientError> {
        if let Some(StartAt::Offset(offset)) = self.fetcher.settings().start {
            return Err(ClientError::Rejected {
                operation: format!("starting a share group at offset {offset}"),
                code: ErrorCode::INVALID_REQUEST,
                message: Some(
                    "use earliest, latest or a time, or reset the group's offsets".into(),
                ),
            });
        }
        let now_ms = self.now_ms();
        let deadline_ms = self.after_ms(self.client.settings.request_timeout_ms);
        while let Some((pending, request)) = self.leases.next_request(
            &self.fetcher.settings().group,
            self.client.metadata(),
            now_ms,
            |broker| can_send(&mut self.settlements, &self.client, broker),
        ) {
            if let Err((pending, error)) =
                self.settlements
                    .try_send(pending.broker, pending, &request, deadline_ms)
            {
                self.on_settled(pending, None);
                return Err(error);
            }
        }
        // Leases are timed from the request, so a fetch must not wait in a throttled connection.
        while let Some((pending, mut request)) =
            self.fetcher
                .next_request(&self.leases, capacity, now_ms, |broker| {
                    // The settlement connection advances only while the consumer is polled, so it is opened first.
                    self.settlements.is_ready(&self.client, broker)
                        & can_send(&mut self.fetches, &self.client, broker)
                        && !self.fetches.is_throttled(broker)
                })
        {
            // The brokers then deliver a suspected poison message only while this consumer holds no other.
            request.member_id = self.membership.member_id().clone();
            let deadline_ms = deadline_ms.saturating_add(PROBE_WAIT_MS);
            if let Err((pending, error)) =
                self.fetches
                    .try_send(pending.broker, pending, &request, deadline_ms)
            {
                self.on_fetched(pending, None);
                return Err(error);
            }
        }
        self.membership
            .send_due(&self.client, self.fetcher.settings());
        self.refresh.send_due(&self.client, self.fetcher.settings())
    }

    /// Handles the ready events, and returns whether there were any.
    fn poll_connections(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_progress = self.poll_payloads(context);
        while let Poll::Ready(event) = self.settlements.poll(&mut self.client, context) {
            self.on_settlement_event(event);
            has_progress = true;
        }
        while let Poll::Ready(event) = self.fetches.poll(&mut self.client, context) {
            self.on_fetch_event(event);
            has_progress = true;
        }
        if let Poll::Ready(result) =
            self.refresh
                .poll(&mut self.client, self.fetcher.settings(), context)
        {
            let result = result.and_then(|is_refreshed| {
                if is_refreshed {
                    self.on_metadata()
                } else {
                    Ok(())
                }
            });
            if let Err(error) = result {
                self.on_error(None, error);
            }
            has_progress = true;
        }
        self.membership.poll(&mut self.client, context).is_ready() || has_progress
    }

    /// Closes connections whose requests have timed out, or are slow and address a former leader.
    fn close_unresponsive(&mut self) {
        let now_ms = self.now_ms();
        let slow_ms = self.after_ms(
            self.client
                .settings
                .request_timeout_ms
                .saturating_sub(SLOW_RESPONSE_MS),
        );
        let slow = self
            .fetches
            .overdue_at(slow_ms)
            .chain(self.settlements.overdue_at(slow_ms));
        let slow: Vec<i32> = slow.collect();
        if !slow.is_empty()
            || self.fetches.has_slow_connect(now_ms)
            || self.settlements.has_slow_connect(now_ms)
        {
            self.refresh.request();
        }
        let former = slow
            .into_iter()
            .find(|broker| !self.fetcher.is_leader(*broker));
        while let Some(event) = self
            .fetches
            .close_timed_out(now_ms)
            .or_else(|| self.fetches.close(former?))
        {
            self.on_fetch_event(event);
        }
        while let Some(event) = self
            .settlements
            .close_timed_out(now_ms)
            .or_else(|| self.settlements.close(former?))
        {
            self.on_settlement_event(event);
        }
    }

    fn on_metadata(&mut self) -> Result<(), ClientError> {
        let metadata = self.client.metadata();
        self.fetcher.on_metadata(metadata);
        self.metadata_error = None;
        self.broker_errors
            .retain(|broker, _| self.fetcher.is_leader(*broker));
        self.fetcher
            .settings()
            .topics
            .iter()
            .try_for_each(|topic| check_topic(metadata, topic.as_str()))
    }

    fn on_fetch_event(&mut self, event: ConnectionEvent<PendingFetch>) {
        if let ConnectionEvent::Unreachable { broker, error } = event {
            return self.on_error(Some(broker), error);
        }
        for (pending, response) in completed::<R, ShareFetchRequest, _>(&mut self.fetches, event) {
            self.on_fetched(pending, response);
        }
    }

    fn on_settlement_event(&mut self, event: ConnectionEvent<PendingSettlements>) {
        if let ConnectionEvent::Unreachable { broker, error } = event {
            return self.on_error(Some(broker), error);
        }
        for (pending, response) in
            completed::<R, ShareAcknowledgeRequest, _>(&mut self.settlements, event)
        {
            self.on_settled(pending, response);
        }
    }

    fn on_fetched(&mut self, pending: PendingFetch, response: Option<ShareFetchResponse>) {
        let broker = pending.broker;
        let now_ms = self.now_ms();
        let retry_at_ms = self.retry_at_ms();
        let Some(failure) =
            self.fetcher
                .on_response(pending, response, &mut self.leases, now_ms, retry_at_ms)
        else {
            self.failures = 0;
            self.broker_errors.remove(&broker);
            // An earlier heartbeat would create the group even if the subscription fails.
            return self.membership.join();
        };
        let (code, message) = match failure.code {
            ErrorCode::SHARE_SESSION_NOT_FOUND => (
                ErrorCode::UNSUPPORTED_VERSION,
                Some("this share consumer requires a corelog broker".into()),
            ),
            code => (code, failure.message.map(|message| message.to_string())),
        };
        self.on_error(
            Some(broker),
            ClientError::Rejected {
                operation: failure.operation,
                code,
                message,
            },
        );
    }

    fn on_settled(
        &mut self,
        pending: PendingSettlements,
        response: Option<ShareAcknowledgeResponse>,
    ) {
        let retry_at_ms = self.retry_at_ms();
        if self
            .leases
            .on_response(pending, response.as_ref(), retry_at_ms)
        {
            self.failures = self.failures.saturating_add(1);
            self.refresh.request();
        } else {
            self.failures = 0;
        }
    }

    fn retry_at_ms(&mut self) -> u64 {
        let backoff_ms = self.client.backoff_ms(self.failures.saturating_add(1));
        self.after_ms(backoff_ms)
    }

    /// Records an error of a leader, or of a metadata refresh if `broker` is `None`.
    fn on_error(&mut self, broker: Option<i32>, error: ClientError) {
        self.failures = self.failures.saturating_add(1);
        self.refresh.request();
        let is_rejected = matches!(error, ClientError::Rejected { .. }) && !error.is_retriable();
        if is_rejected || error.is_access_denied() {
            self.error.get_or_insert(error);
        } else if let Some(broker) = broker {
            let error = BrokerError::new(&error, self.broker_errors.get(&broker), self.now_ms());
            self.broker_errors.insert(broker, error);
        } else {
            self.metadata_error = Some(error.to_string());
        }
    }
}

fn can_send<R: Runtime, Id>(
    connections: &mut LeaderConnections<R, Id>,
    client: &Client<R>,
    broker: i32,
) -> bool {
    connections.is_ready(client, broker)
        && connections.requests_in_flight(broker) < REQUESTS_IN_FLIGHT_MAX
}

/// The requests that an event completes, with their responses. A malformed response closes the connection.
fn completed<R: Runtime, Q: Request, Id>(
    connections: &mut LeaderConnections<R, Id>,
    event: ConnectionEvent<Id>,
) -> Vec<(Id, Option<Q::Response>)> {
    match event {
        ConnectionEvent::Connected | ConnectionEvent::Unreachable { .. } => Vec::new(),
        ConnectionEvent::Disconnected(ids) => ids.into_iter().map(|id| (id, None)).collect(),
        ConnectionEvent::Response {
            broker,
            id,
            response,
        } => {
            if let Ok(response) = response.decode::<Q>() {
                connections.on_throttle(broker, response.throttle_time_ms());
                return vec![(id, Some(response))];
            }
            let mut failed = vec![(id, None)];
            if let Some(event) = connections.close(broker) {
                failed.extend(completed::<R, Q, Id>(connections, event));
            }
            failed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_change_is_a_stall_only_if_it_lasts() {
        let rejected = |code| ClientError::Rejected {
            operation: "fetching".into(),
            code,
            message: None,
        };
        let not_leader = rejected(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let first = BrokerError::new(&not_leader, None, 0);
        let repeated = BrokerError::new(&not_leader, Some(&first), 100);
        assert_eq!(repeated.stall_at_ms, LEADER_CHANGE_MS);
        let other = BrokerError::new(&rejected(ErrorCode::REQUEST_TIMED_OUT), Some(&first), 100);
        assert_eq!(other.stall_at_ms, 100);
    }
}
