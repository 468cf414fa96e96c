//! Bootstrap, metadata discovery and single requests to brokers.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use corelog_wire::{ApiKey, ErrorCode, Request};

use super::clock::Clock;
use super::connection::BrokerConnection;
use super::error::ClientError;
use super::randomness::random;
use super::runtime::{Connecting, Exclusive, Runtime, timeout_at};
#[cfg(feature = "tls")]
use super::tls::Tls;
#[cfg(feature = "credentials")]
use crate::core::Credentials;
use crate::core::{ConnectionError, ConnectionSettings, Metadata, Rng, TopicMetadata, backoff_ms};

/// Timeout for lookups that any live broker can serve immediately.
pub(super) const LOOKUP_TIMEOUT_MS: u64 = 1_000;
/// Delay before a parallel connection attempt to the next broker starts.
const CONNECT_STAGGER_MS: u64 = 250;

/// Stale metadata reports within this interval count as consecutive.
const STALE_METADATA_WINDOW_MS: u64 = 2_000;
/// The client switches brokers after this many consecutive stale metadata reports.
pub(super) const STALE_METADATA_REPORTS_MAX: u32 = 5;
/// Broker discovery restarts if it has not been polled for this long.
const DISCOVERY_IDLE_MS_MAX: u64 = 10_000;

/// Client settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSettings {
    /// Settings for each broker connection.
    pub connection: ConnectionSettings,
    /// Timeout for establishing a connection, in milliseconds.
    pub connect_timeout_ms: u64,
    /// Timeout for a response, in milliseconds, in addition to any broker-side wait that the
    /// request allows.
    pub request_timeout_ms: u64,
    /// Maximum time to wait for a topic's partitions to have leaders, in milliseconds.
    pub leader_timeout_ms: u64,
    /// Initial retry backoff, in milliseconds. It doubles with each failure, and jitter reduces it
    /// by up to half so that clients do not retry in lockstep.
    pub retry_backoff_ms: u64,
    /// Maximum backoff, in milliseconds.
    pub retry_backoff_ms_max: u64,
    /// Whether a Metadata request may create a missing topic, if the broker allows it.
    pub allow_auto_topic_creation: bool,
    /// The zone of this client (Kafka's `client.rack`). Its consumers read from a replica in that zone, if there
    /// is one (KIP-392). Share consumers always read from the leader.
    pub rack: Option<String>,
    /// The TLS configuration for all connections; `None` for plaintext.
    #[cfg(feature = "tls")]
    pub tls: Option<Tls>,
    /// SASL credentials, for brokers that require authentication.
    #[cfg(feature = "credentials")]
    pub credentials: Option<Credentials>,
    /// Whether credentials may be sent without TLS to a bootstrap or advertised address other than
    /// loopback. The default is true.
    #[cfg(feature = "credentials")]
    pub allow_plaintext_credentials: bool,
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self {
            connection: ConnectionSettings::default(),
            connect_timeout_ms: 5_000,
            request_timeout_ms: 30_000,
            leader_timeout_ms: 15_000,
            retry_backoff_ms: 100,
            retry_backoff_ms_max: 1_000,
            allow_auto_topic_creation: false,
            rack: None,
            #[cfg(feature = "tls")]
            tls: None,
            #[cfg(feature = "credentials")]
            credentials: None,
            #[cfg(feature = "credentials")]
            allow_plaintext_credentials: true,
        }
    }
}

/// The attempt count and deadline of a retried operation.
#[derive(Debug)]
pub(super) struct RetryState {
    attempts: u32,
    deadline_ms: u64,
}

/// A cluster client, which holds cached metadata and a connection for metadata and admin requests.
///
/// ```no_run
/// use corelog_client::tokio::Client;
/// use corelog_client::transport::{ClientSettings, NewTopic};
///
/// # async fn example() -> Result<(), corelog_client::transport::ClientError> {
/// let mut client = Client::connect("127.0.0.1:9092", ClientSettings::default()).await?;
/// client.create_topic(&NewTopic::new("orders", 4)).await?;
/// let topic = client.topic("orders").await?;
/// println!("{} partitions", topic.partitions.len());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Client<R: Runtime> {
    pub(super) settings: ClientSettings,
    pub(super) clock: Clock,
    bootstrap: Vec<String>,
    pub(super) metadata: Metadata,
    connection: Option<BrokerConnection<R>>,
    discovery: BrokerDiscovery<R>,
    /// The index of the address that discovery tries first.
    first_address: usize,
    /// When `report_stale_metadata` was last called.
    last_stale_report_ms: u64,
    stale_reports: u32,
    /// Whether a request was resent after a disconnect. The first attempt may have been applied.
    pub(super) was_resent: bool,
    rng: Rng,
}

impl<R: Runtime> Client<R> {
    /// Connects to the first responsive broker in `bootstrap`, a comma-separated list of
    /// `host:port` addresses.
    ///
    /// # Errors
    /// The first connection error, if no broker is reachable, or a TLS or authentication error.
    pub async fn connect(bootstrap: &str, settings: ClientSettings) -> Result<Self, ClientError> {
        let bootstrap = bootstrap.split(',').map(str::trim).map(str::to_owned);
        let mut client = Self::unconnected(bootstrap.collect(), settings);
        let response = client.call(&Metadata::request(Some(&[]), false)).await;
        client
            .metadata
            .apply(&response.map_err(explain_early_disconnect)?);
        Ok(client)
    }

    /// Creates a client for the same brokers, which connects on first use.
    pub(super) fn duplicate(&self) -> Self {
        Self::unconnected(self.addresses().into(), self.settings.clone())
    }

    fn unconnected(bootstrap: Vec<String>, settings: ClientSettings) -> Self {
        Self {
            settings,
            clock: Clock::default(),
            bootstrap,
            metadata: Metadata::default(),
            connection: None,
            discovery: BrokerDiscovery::default(),
            first_address: 0,
            last_stale_report_ms: 0,
            stale_reports: 0,
            was_resent: false,
            rng: Rng::new(random()),
        }
    }

    /// The backoff after `attempts` failures, in milliseconds.
    pub(super) fn backoff_ms(&mut self, attempts: u32) -> u64 {
        let settings = &self.settings;
        let initial_ms = settings.retry_backoff_ms;
        let max_ms = settings.retry_backoff_ms_max;
        backoff_ms(initial_ms, max_ms, attempts, &mut self.rng)
    }

    /// Reports stale metadata and sleeps for the backoff after `attempts` failures.
    pub(super) async fn back_off(&mut self, attempts: u32) {
        self.report_stale_metadata();
        let until_ms = self
            .clock
            .now_ms()
            .saturating_add(self.backoff_ms(attempts));
        R::sleep_until(self.clock.instant(until_ms)).await;
    }

    /// Creates retry state with a deadline that allows for a leader failover.
    pub(super) fn new_retry_state(&self) -> RetryState {
        self.retry_state_for(self.settings.leader_timeout_ms)
    }

    pub(super) fn retry_state_for(&self, timeout_ms: u64) -> RetryState {
        RetryState {
            attempts: 1,
            deadline_ms: self.clock.now_ms().saturating_add(timeout_ms),
        }
    }

    /// Backs off and returns `true` if the error is retriable and the deadline has not passed.
    pub(super) async fn back_off_if_retriable(
        &mut self,
        retry: &mut RetryState,
        error: &ClientError,
    ) -> bool {
        let should_retry = error.is_retriable() && self.clock.now_ms() < retry.deadline_ms;
        if should_retry {
            self.back_off(retry.attempts).await;
            retry.attempts = retry.attempts.saturating_add(1);
        }
        should_retry
    }

    /// The cached cluster metadata.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// The settings.
    pub fn settings(&self) -> &ClientSettings {
        &self.settings
    }

    /// Sends a request to any broker. If the cached connection is broken, reconnects and resends
    /// once.
    ///
    /// # Errors
    /// A connection or protocol error. The caller must check the error codes in the response.
    pub async fn call<Q: Request>(&mut self, request: &Q) -> Result<Q::Response, ClientError> {
        let timeout_ms = self.settings.request_timeout_ms;
        self.call_with_timeout(request, timeout_ms).await
    }

    /// Like [`Client::call`], but reconnects after a short timeout. Used for lookups that any live
    /// broker can serve immediately.
    pub(super) async fn call_with_failover<Q: Request>(
        &mut self,
        request: &Q,
    ) -> Result<Q::Response, ClientError> {
        self.call_with_timeout(request, LOOKUP_TIMEOUT_MS).await
    }

    pub(super) async fn call_with_timeout<Q: Request>(
        &mut self,
        request: &Q,
        failover_ms: u64,
    ) -> Result<Q::Response, ClientError> {
        if let Some(mut connection) = self.connection.take() {
            let timeout_ms = self.settings.request_timeout_ms;
            match connection.call(request, timeout_ms.min(failover_ms)).await {
                Ok(response) => {
                    self.connection = Some(connection);
                    return Ok(response);
                }
                Err(ClientError::Disconnected { .. }) => self.was_resent = true,
                // The cached connection received an unsolicited response.
                Err(ClientError::Protocol {
                    error: ConnectionError::OutOfOrder { .. },
                    ..
                }) => {}
                Err(ClientError::Timeout { .. }) if failover_ms < timeout_ms => {}
                Err(error) => return Err(error),
            }
        }
        let mut connection = R::connect_any(self).await?;
        let response = connection
            .call(request, self.settings.request_timeout_ms)
            .await?;
        self.connection = Some(connection);
        Ok(response)
    }

    /// Whether the client and any one broker have `version_min` or a later version of `api` in common.
    ///
    /// # Errors
    /// If no broker accepts a connection.
    pub async fn supports(&mut self, api: ApiKey, version_min: i16) -> Result<bool, ClientError> {
        if self.connection.is_none() {
            self.connection = Some(R::connect_any(self).await?);
        }
        let versions = self
            .connection
            .as_ref()
            .and_then(|connection| connection.versions());
        let version = versions.and_then(|versions| versions.choose(api).ok());
        Ok(version.is_some_and(|version| version >= version_min))
    }

    /// Sends a request to a specific broker on a new connection.
    ///
    /// # Errors
    /// A connection or protocol error.
    pub async fn call_broker<Q: Request>(
        &mut self,
        broker: i32,
        request: &Q,
    ) -> Result<Q::Response, ClientError> {
        let mut connection = self.connect_to(broker).await?;
        connection
            .call(request, self.settings.request_timeout_ms)
            .await
    }

    /// Opens a new connection to a broker by id.
    ///
    /// # Errors
    /// A connection error, or [`ClientError::Rejected`] if the broker is not in the metadata.
    pub async fn connect_to(&self, broker: i32) -> Result<BrokerConnection<R>, ClientError> {
        let address = self.metadata.broker(broker);
        let address = address.ok_or_else(|| ClientError::Rejected {
            operation: format!("broker {broker}"),
            code: ErrorCode::BROKER_NOT_AVAILABLE,
            message: None,
        })?;
        self.connect_address(&address.host_port()).await
    }

    /// Opens a new connection to `host:port`.
    ///
    /// # Errors
    /// A connection, TLS, protocol or authentication error.
    pub async fn connect_address(&self, address: &str) -> Result<BrokerConnection<R>, ClientError> {
        R::open(address.to_owned(), self.settings.clone()).await
    }

    /// Refreshes the metadata of `topics`, or of all topics if `None`.
    ///
    /// # Errors
    /// A connection or protocol error.
    pub async fn refresh_metadata(&mut self, topics: Option<&[&str]>) -> Result<(), ClientError> {
        let create = self.settings.allow_auto_topic_creation;
        let request = Metadata::request(topics, create && topics.is_some());
        let response = self.call_with_failover(&request).await?;
        self.metadata.apply(&response);
        Ok(())
    }

    /// Returns a topic's metadata, waiting until all its partitions have leaders.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`], [`ClientError::NoLeader`], or a connection error.
    pub async fn topic(&mut self, name: &str) -> Result<&TopicMetadata, ClientError> {
        self.wait_for_topic(name, self.settings.allow_auto_topic_creation)
            .await
    }

    /// Like [`Client::topic`]. With `wait_if_missing`, also waits for the topic to appear.
    pub(super) async fn wait_for_topic(
        &mut self,
        name: &str,
        wait_if_missing: bool,
    ) -> Result<&TopicMetadata, ClientError> {
        let deadline_ms = self
            .clock
            .now_ms()
            .saturating_add(self.settings.leader_timeout_ms);
        let mut attempts = 0;
        loop {
            attempts += 1;
            self.refresh_metadata(Some(&[name])).await?;
            let has_leaders = |topic: &TopicMetadata| {
                let mut partitions = topic.partitions.keys();
                !topic.partitions.is_empty()
                    && partitions.all(|partition| self.metadata.leader(name, *partition).is_some())
            };
            let found = self.metadata.topic(name);
            let error = match found {
                None if !wait_if_missing => {
                    return Err(ClientError::UnknownTopic { topic: name.into() });
                }
                None => ClientError::UnknownTopic { topic: name.into() },
                Some(topic) if has_leaders(topic) => break,
                Some(topic) if !topic.error.is_none() && !topic.error.is_retriable() => {
                    return Err(ClientError::Rejected {
                        operation: format!("topic {name}"),
                        code: topic.error,
                        message: None,
                    });
                }
                Some(_) => ClientError::NoLeader { topic: name.into() },
            };
            if self.clock.now_ms() >= deadline_ms {
                return Err(error);
            }
            self.back_off(attempts).await;
        }
        let topic = self.metadata.topic(name);
        topic.ok_or_else(|| ClientError::UnknownTopic { topic: name.into() })
    }

    /// Connects to the first responsive broker, trying bootstrap addresses before discovered ones.
    /// Attempts are staggered and run in parallel, so an unreachable broker adds little delay.
    pub(crate) async fn connect_any(&mut self) -> Result<BrokerConnection<R>, ClientError> {
        loop {
            let now_ms = self.clock.now_ms();
            // The connections of a long-idle discovery may be dead.
            let is_stale = |at_ms: u64| now_ms > at_ms.saturating_add(DISCOVERY_IDLE_MS_MAX);
            if self.discovery.next_at_ms.is_none_or(is_stale) {
                self.discovery = BrokerDiscovery {
                    remaining: self.addresses(),
                    ..BrokerDiscovery::default()
                };
            }
            let discovery = &mut self.discovery;
            let is_idle = discovery
                .connecting
                .with(|connecting| connecting.is_empty());
            let next_at_ms = match discovery.next_at_ms {
                Some(at_ms) if !is_idle && at_ms > now_ms => at_ms,
                _ => {
                    match discovery.remaining.pop_front() {
                        Some(address) => {
                            let connecting = R::open(address, self.settings.clone());
                            discovery
                                .connecting
                                .with(|pending| pending.push(connecting));
                        }
                        None if is_idle => break,
                        None => {}
                    }
                    now_ms + CONNECT_STAGGER_MS
                }
            };
            discovery.next_at_ms = Some(next_at_ms);
            let next = self.clock.instant(next_at_ms);
            let attempts = &discovery.connecting;
            let opened = poll_fn(|context| attempts.with(|pending| poll_any(pending, context)));
            match timeout_at::<R, _>(next, opened).await {
                Some(Ok(connection)) => {
                    self.discovery = BrokerDiscovery::default();
                    return Ok(connection);
                }
                // The other brokers would reject the same credentials.
                #[cfg(feature = "credentials")]
                Some(Err(error @ ClientError::Authentication { .. }))
                    if error.is_access_denied() =>
                {
                    self.discovery = BrokerDiscovery::default();
                    return Err(error);
                }
                Some(Err(error)) => {
                    discovery.first_error.get_or_insert(error);
                    discovery.next_at_ms = Some(now_ms);
                }
                None => {}
            }
        }
        let discovery = std::mem::take(&mut self.discovery);
        Err(discovery
            .first_error
            .unwrap_or_else(|| ClientError::Connect {
                address: String::new(),
                error: std::io::Error::other("no bootstrap address specified"),
            }))
    }

    /// The addresses to try, in order.
    pub(super) fn addresses(&self) -> VecDeque<String> {
        let discovered = self.metadata.brokers().values();
        let discovered = discovered.map(|address| address.host_port());
        let discovered = discovered.filter(|address| !self.bootstrap.contains(address));
        let mut addresses: VecDeque<String> =
            self.bootstrap.iter().cloned().chain(discovered).collect();
        let first = self.first_address % addresses.len().max(1);
        addresses.rotate_left(first);
        addresses
    }

    /// Records that leader or coordinator metadata may be stale. A broker in a network partition
    /// keeps reporting itself as the leader, so the client switches brokers after several
    /// consecutive reports.
    pub(super) fn report_stale_metadata(&mut self) {
        let now_ms = self.clock.now_ms();
        self.stale_reports = if now_ms
            < self
                .last_stale_report_ms
                .saturating_add(STALE_METADATA_WINDOW_MS)
        {
            self.stale_reports + 1
        } else {
            1
        };
        self.last_stale_report_ms = now_ms;
        let has_others = self.bootstrap.len().max(self.metadata.brokers().len()) > 1;
        if self.stale_reports >= STALE_METADATA_REPORTS_MAX && has_others {
            self.stale_reports = 0;
            self.connection = None;
            self.first_address = self.first_address.wrapping_add(1);
        }
    }
}

/// Connection attempts in progress. They survive cancellation of the calling future, and the next
/// call resumes them.
struct BrokerDiscovery<R: Runtime> {
    connecting: R::Exclusive<Vec<Connecting<R>>>,
    /// Addresses that were not tried yet.
    remaining: VecDeque<String>,
    /// When to try the next address, or `None` if discovery has not started.
    next_at_ms: Option<u64>,
    first_error: Option<ClientError>,
}

impl<R: Runtime> Default for BrokerDiscovery<R> {
    fn default() -> Self {
        Self {
            connecting: R::Exclusive::new(Vec::new()),
            remaining: VecDeque::new(),
            next_at_ms: None,
            first_error: None,
        }
    }
}

impl<R: Runtime> fmt::Debug for BrokerDiscovery<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.connecting.with(|connecting| connecting.len());
        write!(f, "{count} connecting, {} remaining", self.remaining.len())
    }
}

/// A broker that requires TLS or authentication closes other connections without an error response.
fn explain_early_disconnect(mut failure: ClientError) -> ClientError {
    if let ClientError::Disconnected { error, .. } = &mut failure {
        let hint = "closed by the broker, which may require TLS or credentials";
        *error = std::io::Error::new(error.kind(), hint);
    }
    failure
}

/// Removes the first completed future and returns its output.
fn poll_any<F: Future + Unpin>(futures: &mut Vec<F>, context: &mut Context<'_>) -> Poll<F::Output> {
    for index in 0..futures.len() {
        let future = futures
            .get_mut(index)
            .map(|future| Pin::new(future).poll(context));
        if let Some(Poll::Ready(output)) = future {
            futures.swap_remove(index);
            return Poll::Ready(output);
        }
    }
    Poll::Pending
}
