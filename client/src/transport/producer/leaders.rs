//! The producer's connections to partition leaders, and their pending requests.
//!
//! A slow leader delays only its own partitions. If a leader is unresponsive and leadership has
//! moved, its batches are resent to the new leader, which deduplicates them.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use corelog_wire::ProduceRequest;

use super::state::{Shared, State};
use crate::core::{BrokerAddress, OutgoingProduce, PublishFailure, SendId};
use crate::transport::connection::BrokerConnection;
use crate::transport::error::ClientError;
use crate::transport::runtime::Runtime;

/// Time without a response after which the producer checks for a leader change.
const LEADER_CHECK_DELAY_MS: u64 = 1_000;
/// Interval between subsequent checks.
const LEADER_CHECK_INTERVAL_MS: u64 = 100;
/// After an authentication failure, requests for the broker fail without a new attempt for this long.
const AUTHENTICATION_BACKOFF_MS: u64 = 500;

/// Connections by broker id. `open` connects to an address.
pub(super) struct LeaderConnections<R: Runtime, O, F> {
    open: O,
    response_timeout_ms: u64,
    by_broker: BTreeMap<i32, LeaderConnection<R, F>>,
    /// The last authentication failure of each broker, and the end of its backoff.
    denied: BTreeMap<i32, (PublishFailure, u64)>,
}

struct LeaderConnection<R: Runtime, F> {
    connecting: Option<Pin<Box<F>>>,
    connection: Option<BrokerConnection<R>>,
    /// Requests queued until the connection is established.
    unsent: VecDeque<ProduceRequest>,
    /// Requests awaiting a response, oldest first, including unsent ones.
    pending: VecDeque<PendingRequest>,
}

struct PendingRequest {
    id: SendId,
    check_at_ms: u64,
    deadline_ms: u64,
    timeout_ms: u64,
}

impl PendingRequest {
    /// `start_ms` is the earliest time at which the broker reads the request.
    fn new(id: SendId, start_ms: u64, timeout_ms: u64) -> Self {
        Self {
            id,
            check_at_ms: start_ms.saturating_add(LEADER_CHECK_DELAY_MS),
            deadline_ms: start_ms.saturating_add(timeout_ms),
            timeout_ms,
        }
    }
}

impl<R, O, F> LeaderConnections<R, O, F>
where
    R: Runtime,
    O: Fn(String) -> F,
    F: Future<Output = Result<BrokerConnection<R>, ClientError>>,
{
    /// `response_timeout_ms` is added to each request's broker-side timeout.
    pub fn new(open: O, response_timeout_ms: u64) -> Self {
        Self {
            open,
            response_timeout_ms,
            by_broker: BTreeMap::new(),
            denied: BTreeMap::new(),
        }
    }

    /// Queues a request. The next poll sends it.
    pub fn queue(&mut self, send: OutgoingProduce, shared: &Shared<R>, wakers: &mut Vec<Waker>) {
        let now_ms = shared.clock.now_ms();
        if let Some((failure, until_ms)) = self.denied.get(&send.broker)
            && now_ms < *until_ms
        {
            return shared
                .with_and_notify(wakers, |state| state.core.fail_request(send.id, failure));
        }
        let address = || {
            let host_port = |state: &mut State| {
                let broker = state.metadata.broker(send.broker);
                broker.map(BrokerAddress::host_port)
            };
            shared.with(host_port).unwrap_or_default()
        };
        let leader = self
            .by_broker
            .entry(send.broker)
            .or_insert_with(|| LeaderConnection {
                connecting: Some(Box::pin((self.open)(address()))),
                connection: None,
                unsent: VecDeque::new(),
                pending: VecDeque::new(),
            });
        let broker_timeout_ms = u64::try_from(send.request.timeout_ms).unwrap_or(0);
        let timeout_ms = self.response_timeout_ms.saturating_add(broker_timeout_ms);
        match &mut leader.connection {
            Some(connection) => {
                // An encoding failure leaves the connection usable. The batches are retried until
                // their deadline.
                if connection.send(&send.request).is_err() {
                    shared.with_and_notify(wakers, |state| {
                        state.core.on_send_failed(send.id, false, now_ms);
                    });
                    return;
                }
            }
            None => leader.unsent.push_back(send.request),
        }
        let connection = leader.connection.as_ref();
        let start_ms = now_ms + connection.map_or(0, BrokerConnection::throttle_ms);
        leader
            .pending
            .push_back(PendingRequest::new(send.id, start_ms, timeout_ms));
    }

    /// Drives I/O on all connections. Returns whether any request completed or failed.
    pub fn poll(
        &mut self,
        context: &mut Context<'_>,
        shared: &Shared<R>,
        wakers: &mut Vec<Waker>,
    ) -> bool {
        let now_ms = shared.clock.now_ms();
        let mut made_progress = false;
        self.by_broker.retain(|broker, leader| {
            let is_closed = match leader.poll(context, shared, wakers) {
                Poll::Ready(Ok(())) => {
                    made_progress = true;
                    false
                }
                // A connection authenticates only while none of its pending requests has been written.
                Poll::Ready(Err(error)) if error.is_access_denied() => {
                    let failure = PublishFailure::Authentication(error.to_string().into());
                    shared.with_and_notify(wakers, |state| {
                        for pending in leader.pending.drain(..) {
                            state.core.fail_request(pending.id, &failure);
                        }
                    });
                    self.denied
                        .insert(*broker, (failure, now_ms + AUTHENTICATION_BACKOFF_MS));
                    made_progress = true;
                    true
                }
                Poll::Ready(Err(_)) => true,
                Poll::Pending => leader.should_close(now_ms, shared),
            };
            if is_closed {
                made_progress |= !leader.pending.is_empty();
                leader.fail_requests(now_ms, shared, wakers);
            }
            !is_closed
        });
        made_progress
    }

    /// The time of the next leader check or request timeout.
    pub fn wake_ms(&self) -> u64 {
        let oldest = self.by_broker.values();
        let oldest = oldest.filter_map(|leader| leader.pending.front());
        let deadlines = oldest.map(|oldest| oldest.check_at_ms.min(oldest.deadline_ms));
        deadlines.min().unwrap_or(u64::MAX)
    }
}

impl<R, F> LeaderConnection<R, F>
where
    R: Runtime,
    F: Future<Output = Result<BrokerConnection<R>, ClientError>>,
{
    /// Handles all available responses. Returns `Ready` if there was at least one, or if the
    /// connection failed.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        shared: &Shared<R>,
        wakers: &mut Vec<Waker>,
    ) -> Poll<Result<(), ClientError>> {
        if let Some(connecting) = &mut self.connecting {
            let opened = std::task::ready!(connecting.as_mut().poll(context));
            self.connecting = None;
            let connection = self.connection.insert(opened?);
            for request in self.unsent.drain(..) {
                connection.send(&request)?;
            }
        }
        let Some(connection) = &mut self.connection else {
            return Poll::Pending;
        };
        let mut has_response = false;
        while let Poll::Ready(frame) = connection.poll_response(context) {
            let response = connection.decode::<ProduceRequest>(frame?)?;
            has_response = true;
            if response.throttle_time_ms > 0 {
                let start_ms = shared.clock.now_ms() + connection.throttle_ms();
                for request in &mut self.pending {
                    *request = PendingRequest::new(request.id, start_ms, request.timeout_ms);
                }
            }
            if let Some(request) = self.pending.pop_front() {
                let now_ms = shared.clock.now_ms();
                shared.with_and_notify(wakers, |state| {
                    state.core.on_response(request.id, &response, now_ms);
                });
            }
        }
        if has_response {
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }

    /// Whether the oldest request has timed out, or is delayed and its leader has changed.
    fn should_close(&mut self, now_ms: u64, shared: &Shared<R>) -> bool {
        let Some(oldest) = self.pending.front_mut() else {
            return false;
        };
        if oldest.deadline_ms <= now_ms {
            return true;
        }
        if oldest.check_at_ms > now_ms {
            return false;
        }
        oldest.check_at_ms = now_ms.saturating_add(LEADER_CHECK_INTERVAL_MS);
        shared.with(|state| {
            state.core.request_metadata_refresh();
            state.core.has_leader_changed(oldest.id, &state.metadata)
        })
    }

    /// Fails all pending requests. They may have been stored if any bytes were written.
    fn fail_requests(&self, now_ms: u64, shared: &Shared<R>, wakers: &mut Vec<Waker>) {
        let connection = self.connection.as_ref();
        let has_written = connection.is_some_and(BrokerConnection::has_written);
        for pending in &self.pending {
            shared.with_and_notify(wakers, |state| {
                state.core.on_send_failed(pending.id, has_written, now_ms);
            });
        }
    }
}
