//! Connections to partition leaders, established concurrently.
//!
//! Invariants:
//! 1. A connection attempt blocks no other work. An unreachable broker delays only its own
//!    partitions, and only until their leadership moves.
//! 2. Every request completes exactly once, with a response or in
//!    [`ConnectionEvent::Disconnected`].

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use corelog_wire::Request;

use super::client::Client;
use super::connection::BrokerConnection;
use super::error::ClientError;
use super::runtime::{Connecting, Runtime};
use crate::core::ResponseFrame;

/// A connection attempt that takes this long triggers a metadata refresh, because the broker may be
/// down.
const SLOW_CONNECT_MS: u64 = 250;

/// Connections by broker id. `Id` identifies a request.
#[derive(Debug)]
pub(super) struct LeaderConnections<R: Runtime, Id> {
    leaders: BTreeMap<i32, LeaderConnection<R, Id>>,
    /// The broker to poll first. It rotates so that a busy broker cannot starve the others.
    next_broker: i32,
}

#[derive(Debug)]
struct LeaderConnection<R: Runtime, Id> {
    state: ConnectionState<R>,
    /// In-flight requests and their deadlines, oldest first.
    requests: VecDeque<(Id, u64)>,
    /// The number of consecutive connection failures.
    attempts: u32,
}

enum ConnectionState<R: Runtime> {
    Connecting {
        future: Connecting<R>,
        since_ms: u64,
    },
    Open(Box<BrokerConnection<R>>),
    Closed {
        retry_at_ms: u64,
    },
}

impl<R: Runtime> fmt::Debug for ConnectionState<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connecting { since_ms, .. } => write!(f, "Connecting since {since_ms} ms"),
            Self::Open(connection) => connection.fmt(f),
            Self::Closed { retry_at_ms } => write!(f, "Closed until {retry_at_ms} ms"),
        }
    }
}

/// An event on a leader connection.
#[derive(Debug)]
pub(super) enum ConnectionEvent<Id> {
    /// A connection was established.
    Connected,
    /// A connection attempt failed. It is retried on demand after a backoff.
    Unreachable {
        /// The broker.
        broker: i32,
        /// The underlying error.
        error: ClientError,
    },
    /// The response to the broker's oldest request arrived.
    Response {
        broker: i32,
        id: Id,
        response: ResponseFrame,
    },
    /// A connection closed with these requests in flight.
    Disconnected(Vec<Id>),
}

impl<R: Runtime, Id> LeaderConnections<R, Id> {
    /// Creates an empty set of connections.
    pub fn new() -> Self {
        Self {
            leaders: BTreeMap::new(),
            next_broker: 0,
        }
    }

    /// Returns whether the broker can accept a request now. Starts connecting if necessary.
    pub fn is_ready(&mut self, client: &Client<R>, broker: i32) -> bool {
        self.is_ready_at(client, broker, || {
            Some(client.metadata().broker(broker)?.host_port())
        })
    }

    /// Like [`Self::is_ready`], but connects to `address` instead of the address in the metadata.
    pub fn is_ready_at(
        &mut self,
        client: &Client<R>,
        broker: i32,
        address: impl FnOnce() -> Option<String>,
    ) -> bool {
        let now_ms = client.clock.now_ms();
        let leader = self
            .leaders
            .entry(broker)
            .or_insert_with(|| LeaderConnection {
                state: ConnectionState::Closed { retry_at_ms: 0 },
                requests: VecDeque::new(),
                attempts: 0,
            });
        match &leader.state {
            ConnectionState::Open(connection) => connection.can_send(),
            ConnectionState::Closed { retry_at_ms } if *retry_at_ms <= now_ms => {
                if let Some(address) = address() {
                    leader.state = ConnectionState::Connecting {
                        future: R::open(address, client.settings().clone()),
                        since_ms: now_ms,
                    };
                }
                false
            }
            ConnectionState::Connecting { .. } | ConnectionState::Closed { .. } => false,
        }
    }

    /// Queues a request for a ready broker. The next poll writes it. Any throttle time extends the
    /// deadline.
    ///
    /// # Errors
    /// [`ClientError::Protocol`], or [`ClientError::Disconnected`] if the broker is not connected.
    /// The request is not queued.
    pub fn send<Q: Request>(
        &mut self,
        broker: i32,
        id: Id,
        request: &Q,
        deadline_ms: u64,
    ) -> Result<(), ClientError> {
        self.try_send(broker, id, request, deadline_ms)
            .map_err(|(_, error)| error)
    }

    /// Like [`Self::send`], but returns the id with the error.
    pub fn try_send<Q: Request>(
        &mut self,
        broker: i32,
        id: Id,
        request: &Q,
        deadline_ms: u64,
    ) -> Result<(), (Id, ClientError)> {
        let leader = self.leaders.get_mut(&broker);
        let Some(LeaderConnection {
            state: ConnectionState::Open(connection),
            requests,
            ..
        }) = leader
        else {
            return Err((
                id,
                ClientError::Disconnected {
                    address: format!("broker {broker}"),
                    error: io::ErrorKind::NotConnected.into(),
                },
            ));
        };
        if let Err(error) = connection.send(request) {
            return Err((id, error));
        }
        requests.push_back((id, deadline_ms.saturating_add(connection.throttle_ms())));
        Ok(())
    }

    /// The number of requests that await a broker's response.
    pub fn requests_in_flight(&self, broker: i32) -> usize {
        self.leaders
            .get(&broker)
            .map_or(0, |leader| leader.requests.len())
    }

    /// Whether a broker's last throttle time is still running.
    pub fn is_throttled(&self, broker: i32) -> bool {
        let state = self.leaders.get(&broker).map(|leader| &leader.state);
        matches!(state, Some(ConnectionState::Open(connection)) if connection.throttle_ms() > 0)
    }

    /// Records the throttle time of a broker's response.
    pub fn on_throttle(&mut self, broker: i32, throttle_time_ms: i32) {
        if let Some(leader) = self.leaders.get_mut(&broker)
            && let ConnectionState::Open(connection) = &mut leader.state
        {
            connection.on_throttle(throttle_time_ms);
        }
    }

    /// Polls the connections and returns the first event.
    pub fn poll(
        &mut self,
        client: &mut Client<R>,
        context: &mut Context<'_>,
    ) -> Poll<ConnectionEvent<Id>> {
        let next_broker = self.next_broker;
        for brokers in [next_broker..=i32::MAX, i32::MIN..=next_broker] {
            for (broker, leader) in self.leaders.range_mut(brokers) {
                if let Poll::Ready(event) = leader.poll(*broker, client, context) {
                    self.next_broker = broker.wrapping_add(1);
                    return Poll::Ready(event);
                }
            }
        }
        Poll::Pending
    }

    /// Closes a connection after a malformed response or a timeout.
    pub fn close(&mut self, broker: i32) -> Option<ConnectionEvent<Id>> {
        let mut leader = self.leaders.remove(&broker)?;
        Some(leader.fail_requests())
    }

    /// Closes one connection whose oldest request has timed out, if any.
    pub fn close_timed_out(&mut self, now_ms: u64) -> Option<ConnectionEvent<Id>> {
        let broker = self.overdue_at(now_ms).next()?;
        self.close(broker)
    }

    /// The brokers whose oldest request times out by `at_ms`.
    pub fn overdue_at(&self, at_ms: u64) -> impl Iterator<Item = i32> {
        self.leaders.iter().filter_map(move |(broker, leader)| {
            let (_, deadline_ms) = leader.requests.front()?;
            (*deadline_ms <= at_ms).then_some(*broker)
        })
    }

    /// The earliest request deadline.
    pub fn deadline_ms(&self) -> Option<u64> {
        let oldest =
            |leader: &LeaderConnection<R, Id>| leader.requests.front().map(|request| request.1);
        self.leaders.values().filter_map(oldest).min()
    }

    /// Whether a connection attempt has been pending for `SLOW_CONNECT_MS` or longer.
    pub fn has_slow_connect(&self, now_ms: u64) -> bool {
        self.leaders.values().any(|leader| match leader.state {
            ConnectionState::Connecting { since_ms, .. } => now_ms >= since_ms + SLOW_CONNECT_MS,
            ConnectionState::Open(_) | ConnectionState::Closed { .. } => false,
        })
    }
}

impl<R: Runtime, Id> LeaderConnection<R, Id> {
    fn poll(
        &mut self,
        broker: i32,
        client: &mut Client<R>,
        context: &mut Context<'_>,
    ) -> Poll<ConnectionEvent<Id>> {
        let event = match &mut self.state {
            ConnectionState::Closed { .. } => return Poll::Pending,
            ConnectionState::Connecting { future, .. } => {
                match ready!(Pin::new(future).poll(context)) {
                    Ok(connection) => {
                        self.state = ConnectionState::Open(Box::new(connection));
                        self.attempts = 0;
                        return Poll::Ready(ConnectionEvent::Connected);
                    }
                    Err(error) => ConnectionEvent::Unreachable { broker, error },
                }
            }
            ConnectionState::Open(connection) => {
                let response = ready!(connection.poll_response(context)).ok();
                match response.and_then(|response| Some((response, self.requests.pop_front()?.0))) {
                    Some((response, id)) => {
                        return Poll::Ready(ConnectionEvent::Response {
                            broker,
                            id,
                            response,
                        });
                    }
                    None => self.fail_requests(),
                }
            }
        };
        debug_assert!(
            self.requests.is_empty(),
            "invariant 2: a closed connection keeps {} requests",
            self.requests.len()
        );
        self.attempts = self.attempts.saturating_add(1);
        let retry_at_ms = client
            .clock
            .now_ms()
            .saturating_add(client.backoff_ms(self.attempts));
        self.state = ConnectionState::Closed { retry_at_ms };
        Poll::Ready(event)
    }

    fn fail_requests(&mut self) -> ConnectionEvent<Id> {
        ConnectionEvent::Disconnected(self.requests.drain(..).map(|(id, _)| id).collect())
    }
}
