//! The connection to a group coordinator.
//!
//! The coordinator delays a JoinGroup response until all members have joined. This can outlast the
//! caller's poll timeout, so one request may span several calls.
//!
//! Invariants:
//! 1. Calls are cancel safe. The connection stays open, and repeating a membership request resumes
//!    waiting for the pending response.
//! 2. Every membership response that is read is returned, even to the caller of a different request.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;

use corelog_wire::{
    ApiKey, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, HeartbeatRequest,
    HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, Request, SyncGroupRequest,
    SyncGroupResponse,
};

use crate::core::ResponseFrame;
use crate::transport::client::Client;
use crate::transport::connection::BrokerConnection;
use crate::transport::error::ClientError;
use crate::transport::runtime::{Connecting, Runtime, timeout_at};

/// A coordinator connection that is opened on first use.
#[derive(Debug)]
pub(super) struct CoordinatorConnection<R: Runtime> {
    address: String,
    state: ConnectionState<R>,
    /// The in-flight request, if any.
    pending: Option<PendingRequest>,
}

enum ConnectionState<R: Runtime> {
    Closed,
    Connecting(Connecting<R>),
    Open(Box<BrokerConnection<R>>),
}

impl<R: Runtime> fmt::Debug for ConnectionState<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("Closed"),
            Self::Connecting(_) => f.write_str("Connecting"),
            Self::Open(connection) => connection.fmt(f),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    api: ApiKey,
    timeout_ms: u64,
    deadline_ms: u64,
}

/// A response that changes the state of the group member.
pub(super) enum MembershipResponse {
    Join(JoinGroupResponse),
    Sync(SyncGroupResponse),
    Heartbeat(HeartbeatResponse),
    ConsumerHeartbeat(ConsumerGroupHeartbeatResponse),
}

/// The result of [`CoordinatorConnection::call`].
pub(super) enum CallResult<T> {
    /// The response to this request.
    Response(T),
    /// The response to an earlier request. Apply it, then call again to send this request.
    Earlier(MembershipResponse),
    /// No response has arrived yet.
    Pending,
}

/// Whether the API maintains group membership. A repeat of such a request is identical, so it can
/// reuse the pending response.
fn is_membership_api(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::JoinGroup | ApiKey::SyncGroup | ApiKey::Heartbeat | ApiKey::ConsumerGroupHeartbeat
    )
}

impl<R: Runtime> CoordinatorConnection<R> {
    /// Creates an unconnected instance.
    pub fn new() -> Self {
        Self {
            address: String::new(),
            state: ConnectionState::Closed,
            pending: None,
        }
    }

    /// Whether a JoinGroup request is in flight.
    pub fn is_joining(&self) -> bool {
        self.is_awaiting(ApiKey::JoinGroup)
    }

    /// Whether a request of `api` is in flight.
    pub fn is_awaiting(&self, api: ApiKey) -> bool {
        self.pending.is_some_and(|pending| pending.api == api)
    }

    /// Sends a request to the coordinator at `address`, and waits for a response until `until_ms`.
    ///
    /// # Errors
    /// A connection or protocol error. The next call reconnects.
    pub async fn call<Q: Request>(
        &mut self,
        client: &Client<R>,
        address: &str,
        request: &Q,
        (timeout_ms, until_ms): (u64, u64),
    ) -> Result<CallResult<Q::Response>, ClientError> {
        if self.address != address {
            *self = Self::new();
            address.clone_into(&mut self.address);
        }
        let until = client.clock.instant(until_ms);
        let is_blocked = self
            .pending
            .is_some_and(|pending| matches!(pending.api, ApiKey::JoinGroup | ApiKey::SyncGroup));
        if is_blocked && !is_membership_api(Q::API) {
            let secondary = async {
                let mut secondary = client.connect_address(address).await?;
                secondary.call(request, timeout_ms).await
            };
            let response = timeout_at::<R, _>(until, secondary).await.transpose()?;
            return Ok(response.map_or(CallResult::Pending, CallResult::Response));
        }
        let response = self.round_trip(client, address, request, timeout_ms);
        let Some(response) = timeout_at::<R, _>(until, response).await else {
            return Ok(CallResult::Pending);
        };
        if response.is_err() {
            *self = Self::new();
        }
        response
    }

    async fn round_trip<Q: Request>(
        &mut self,
        client: &Client<R>,
        address: &str,
        request: &Q,
        timeout_ms: u64,
    ) -> Result<CallResult<Q::Response>, ClientError> {
        self.ensure_connected(client, address).await?;
        while let Some(pending) = self.pending
            && !(pending.api == Q::API && is_membership_api(Q::API))
        {
            let frame = self.receive(client, address).await?;
            let connection = self.connection(address)?;
            return Ok(CallResult::Earlier(match pending.api {
                ApiKey::JoinGroup => {
                    MembershipResponse::Join(connection.decode::<JoinGroupRequest>(frame)?)
                }
                ApiKey::SyncGroup => {
                    MembershipResponse::Sync(connection.decode::<SyncGroupRequest>(frame)?)
                }
                ApiKey::Heartbeat => {
                    MembershipResponse::Heartbeat(connection.decode::<HeartbeatRequest>(frame)?)
                }
                ApiKey::ConsumerGroupHeartbeat => MembershipResponse::ConsumerHeartbeat(
                    connection.decode::<ConsumerGroupHeartbeatRequest>(frame)?,
                ),
                // Any other request was canceled or will be repeated.
                _ => continue,
            }));
        }
        if self.pending.is_none() {
            let connection = self.connection(address)?;
            connection.send(request)?;
            let timeout_ms = timeout_ms.saturating_add(connection.throttle_ms());
            self.pending = Some(PendingRequest {
                api: Q::API,
                timeout_ms,
                deadline_ms: client.clock.now_ms().saturating_add(timeout_ms),
            });
        }
        debug_assert!(
            self.pending.is_some_and(|pending| pending.api == Q::API),
            "invariant 2: the response to {:?} would be read as one to {:?}",
            self.pending,
            Q::API
        );
        let response = self.receive(client, address).await?;
        let response = self.connection(address)?.decode::<Q>(response)?;
        Ok(CallResult::Response(response))
    }

    async fn ensure_connected(
        &mut self,
        client: &Client<R>,
        address: &str,
    ) -> Result<(), ClientError> {
        if matches!(self.state, ConnectionState::Closed) {
            self.state =
                ConnectionState::Connecting(R::open(address.to_owned(), client.settings().clone()));
        }
        if let ConnectionState::Connecting(connecting) = &mut self.state {
            let connection = poll_fn(|context| Pin::new(&mut *connecting).poll(context)).await?;
            self.state = ConnectionState::Open(Box::new(connection));
        }
        Ok(())
    }

    async fn receive(
        &mut self,
        client: &Client<R>,
        address: &str,
    ) -> Result<ResponseFrame, ClientError> {
        let pending = self.pending.ok_or_else(|| not_connected(address))?;
        let deadline = client.clock.instant(pending.deadline_ms);
        let response = timeout_at::<R, _>(deadline, self.connection(address)?.receive()).await;
        self.pending = None;
        response.unwrap_or_else(|| {
            Err(ClientError::Timeout {
                address: address.to_owned(),
                operation: pending.api.name(),
                timeout_ms: pending.timeout_ms,
            })
        })
    }

    fn connection(&mut self, address: &str) -> Result<&mut BrokerConnection<R>, ClientError> {
        match &mut self.state {
            ConnectionState::Open(connection) => Ok(connection),
            ConnectionState::Closed | ConnectionState::Connecting(_) => Err(not_connected(address)),
        }
    }
}

fn not_connected(address: &str) -> ClientError {
    ClientError::Disconnected {
        address: address.to_owned(),
        error: io::ErrorKind::NotConnected.into(),
    }
}
