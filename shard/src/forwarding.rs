//! Forwards requests to partition leaders on other brokers. HTTP clients may send any request to
//! any broker, whereas Kafka clients find the leader themselves.
//!
//! A core has one connection to each other broker. It leads to the core with the same index, which relays each request to the core of
//! its partition.
//!
//! Invariants:
//! 1. Every accepted request gets exactly one response: the leader's, or a local error when the
//!    connection closes. A publish that was sent without a response is reported as having an
//!    unknown outcome.
//! 2. The send queue and the number of pending requests are bounded, and one tenant cannot
//!    exhaust either for the others. Each remote core has its own limit of pending requests, so a stalled one
//!    delays only the requests that it serves or relays.
//! 3. A client's request carries its principal, and the receiver's service layer authorizes it again.
//! 4. A request or a response that cannot be decoded fails alone. Only a frame without an id closes the connection.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use corelog_control::handshake::ConnectionKind;
use corelog_engine::fairness::SharedLimit;
use corelog_engine::ids::{CoreIndex, TenantId};
use corelog_engine::partition::mirror::MirrorFence;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, RequestId, RequestResult};
use corelog_engine::tenant::Principal;
use corelog_net::peer::forward::{self, ForwardedRequest, ForwardedResponse};
use corelog_runtime::channel::{
    LocalReply, LocalReplyReceiver, Receiver, Sender, bounded, local_reply,
};
use corelog_runtime::{Stream, clock, spawn_local, timeout};

use crate::core_context::CoreContext;
use crate::counters::{AdmissionRejection, Counter};
use crate::links::{connect, read_frame};
use crate::mesh::Owner;
use crate::reservation::Pools;
use crate::tls::peer::{CONNECT_TIMEOUT, PeerIdentity};

/// Maximum pending requests per remote core.
const REQUESTS_MAX: usize = 4_096;

/// The same for all tenants together.
pub(crate) const PENDING_PER_CORE_MAX: usize = REQUESTS_MAX * 5 / 4;

/// Maximum frames that share a write.
const WRITE_FRAMES_MAX: usize = 64;

/// Maximum queued frames per remote core.
pub const QUEUED_FRAMES_MAX: usize = 1_024;

/// The send queue of a connection grows with the remote cores that it serves, up to this many.
const LIMIT_FACTOR_MAX: usize = 128;

/// The party on whose behalf a request is sent.
#[derive(Clone, Copy, Debug)]
pub enum Origin<'a> {
    /// A client.
    Client(&'a Principal),
    /// A client that writes on behalf of a mirror.
    Mirror(&'a Principal, &'a MirrorFence),
    /// The broker itself, which works for this tenant. The receiver does not authorize the request.
    Broker(TenantId),
}

/// A request that awaits its response.
#[derive(Debug)]
struct PendingRequest {
    tenant: TenantId,
    core: CoreIndex,
    reply: LocalReply<RequestResult>,
}

/// The send queue and pending requests of one connection.
#[derive(Debug)]
struct LeaderConnection {
    frames: Sender<(TenantId, Bytes)>,
    frame_limit: RefCell<SharedLimit>,
    pending: RefCell<HashMap<RequestId, PendingRequest>>,
    pending_limits: RefCell<BTreeMap<CoreIndex, SharedLimit>>,
}

impl LeaderConnection {
    /// Creates a connection that carries the requests for this many remote cores.
    fn new(cores: usize) -> (Rc<Self>, Receiver<(TenantId, Bytes)>) {
        let cores = cores.min(LIMIT_FACTOR_MAX);
        // The total of a shared limit stays below five fourths.
        let (frames, queue) = bounded(cores * QUEUED_FRAMES_MAX * 5 / 4);
        let connection = Self {
            frames,
            frame_limit: RefCell::new(SharedLimit::new(cores * QUEUED_FRAMES_MAX)),
            pending: RefCell::default(),
            pending_limits: RefCell::default(),
        };
        (Rc::new(connection), queue)
    }

    /// Queues a frame, or returns false if the tenant has used its share of the queue.
    fn enqueue(&self, tenant: TenantId, frame: Bytes) -> bool {
        let mut limit = self.frame_limit.borrow_mut();
        let is_queued = limit.fits(tenant, 1) && self.frames.try_send((tenant, frame)).is_ok();
        if is_queued {
            limit.add(tenant, 1);
        }
        is_queued
    }

    /// Queues a request for a remote core, or returns `None` if the tenant has reached a limit.
    fn submit(
        &self,
        tenant: TenantId,
        core: CoreIndex,
        id: RequestId,
        frame: Bytes,
    ) -> Option<LocalReplyReceiver<RequestResult>> {
        if !self.pending_limit(core).fits(tenant, 1) || !self.enqueue(tenant, frame) {
            return None;
        }
        self.pending_limit(core).add(tenant, 1);
        let (reply, receiver) = local_reply();
        self.pending.borrow_mut().insert(
            id,
            PendingRequest {
                tenant,
                core,
                reply,
            },
        );
        self.check_invariants();
        Some(receiver)
    }

    fn pending_limit(&self, core: CoreIndex) -> RefMut<'_, SharedLimit> {
        RefMut::map(self.pending_limits.borrow_mut(), |limits| {
            limits
                .entry(core)
                .or_insert_with(|| SharedLimit::new(REQUESTS_MAX))
        })
    }

    fn complete(&self, id: RequestId, result: RequestResult) {
        let pending = self.pending.borrow_mut().remove(&id);
        if let Some(PendingRequest {
            tenant,
            core,
            reply,
        }) = pending
        {
            self.pending_limit(core).release(tenant, 1);
            self.check_invariants();
            // The caller may have been canceled.
            drop(reply.send(result));
        }
    }

    /// Completes the request to which `frame` responds.
    ///
    /// # Errors
    /// If the frame does not name a request.
    fn on_response(&self, frame: &[u8]) -> io::Result<()> {
        match forward::decode_response(frame) {
            Ok(ForwardedResponse { id, result }) => self.complete(id, result),
            // The other broker has handled the request, so its outcome is unknown (invariant 4).
            Err(error) => {
                let Some(id) = forward::response_id(frame) else {
                    return Err(io::Error::other(error));
                };
                tracing::warn!(%error, "failed to decode the response to a forwarded request");
                self.complete(id, Err(Rejection::RequestTimedOut));
            }
        }
        Ok(())
    }

    fn fail_pending(&self, rejection: Rejection) {
        for (_, PendingRequest { reply, .. }) in self.pending.borrow_mut().drain() {
            drop(reply.send(Err(rejection)));
        }
    }

    /// Asserts invariant 2 in debug builds.
    fn check_invariants(&self) {
        debug_assert!(
            self.pending.borrow().len()
                <= self
                    .pending_limits
                    .borrow()
                    .values()
                    .map(SharedLimit::capped_total)
                    .sum(),
            "invariant 2: a pending request is not counted"
        );
        debug_assert!(
            self.frames.len() <= self.frame_limit.borrow().capped_total(),
            "invariant 2: a queued frame is not counted"
        );
    }
}

/// Identifies a connection by its remote core and its use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Route {
    /// For all partitions of the broker.
    Relay(Owner),
    /// For a mirror's writes to that core, which must check their fence itself.
    Fenced(Owner),
}

/// One core's forwarding connections to other brokers.
#[derive(Debug)]
pub(crate) struct Forwarder {
    context: Rc<CoreContext>,
    pools: Rc<Pools>,
    connections: RefCell<HashMap<Route, Rc<LeaderConnection>>>,
}

impl Forwarder {
    pub(crate) fn new(context: &Rc<CoreContext>, pools: &Rc<Pools>) -> Rc<Self> {
        Rc::new(Self {
            context: Rc::clone(context),
            pools: Rc::clone(pools),
            connections: RefCell::default(),
        })
    }

    /// Sends a request to a core of another broker.
    ///
    /// # Errors
    /// [`Rejection::NotLeader`] for an unknown broker, [`Rejection::Overloaded`] if too many requests are pending, or
    /// [`Rejection::MessageTooLarge`] if the request cannot be encoded.
    pub fn send_request(
        self: &Rc<Self>,
        identity: &PeerIdentity,
        owner: Owner,
        id: RequestId,
        request: Request,
        origin: Origin<'_>,
    ) -> Result<LocalReplyReceiver<RequestResult>, Rejection> {
        let mut connections = self.connections.borrow_mut();
        let (route, cores) = match (origin, self.relay_for(owner)) {
            (Origin::Mirror(..), _) => (Route::Fenced(owner), 1),
            (_, Some((relay, cores))) => (Route::Relay(relay), cores),
            // The owner came from another core or broker, whose metadata is ahead.
            (_, None) => return Err(Rejection::NotLeader),
        };
        let connection = connections.entry(route).or_insert_with(|| {
            let counters = &self.context.counters;
            counters.increment(Counter::ForwardingConnection);
            let (connection, queue) = LeaderConnection::new(cores);
            spawn_local(run_connection(
                Rc::clone(self),
                identity.clone(),
                route,
                Rc::clone(&connection),
                queue,
            ))
            .detach();
            connection
        });
        let now = clock::monotonic();
        let request = Box::new(request);
        let (tenant, message) = match origin {
            Origin::Broker(tenant) => (tenant, ForwardedRequest::Internal(id, request)),
            Origin::Mirror(principal, fence) => (
                principal.tenant_id,
                ForwardedRequest::Fenced(id, request, principal.clone(), fence.clone()),
            ),
            Origin::Client(principal) if principal.version.is_none() => {
                (principal.tenant_id, ForwardedRequest::Request(id, request))
            }
            Origin::Client(principal) => (
                principal.tenant_id,
                ForwardedRequest::Authenticated(id, request, principal.clone()),
            ),
        };
        let frame = forward::encode_request(message, now);
        let frame = frame.map_err(|_| Rejection::MessageTooLarge)?;
        connection
            .submit(tenant, owner.core, id, frame)
            .ok_or_else(|| {
                self.context
                    .counters
                    .record_rejection(AdmissionRejection::LinkFull);
                Rejection::Overloaded
            })
    }

    /// The core of the owner's broker that relays the requests of this core, and that broker's number of cores.
    fn relay_for(&self, owner: Owner) -> Option<(Owner, usize)> {
        self.context.image(|image| {
            let cores = image.broker(owner.broker)?.cores();
            let core = CoreIndex(self.context.core.get().checked_rem(cores)?);
            Some((Owner { core, ..owner }, cores.into()))
        })
    }

    /// Requests an immediate response to a waiting fetch.
    pub fn complete_early(&self, owner: Owner, id: RequestId) {
        let connections = self.connections.borrow();
        let relay = self.relay_for(owner).map(|(relay, _)| Route::Relay(relay));
        let connection = [Route::Fenced(owner)]
            .into_iter()
            .chain(relay)
            .find_map(|route| {
                let connection = connections.get(&route)?;
                Some((connection, connection.pending.borrow().get(&id)?.tenant))
            });
        let frame =
            forward::encode_request(ForwardedRequest::CompleteEarly(id), clock::monotonic());
        if let (Some((connection, tenant)), Ok(frame)) = (connection, frame) {
            // If the queue is full, the fetch completes at its own deadline.
            connection.enqueue(tenant, frame);
        }
    }

    /// Removes a closed connection, so that the next request reconnects.
    fn remove_connection(&self, route: Route, connection: &Rc<LeaderConnection>) {
        let mut connections = self.connections.borrow_mut();
        if connections
            .get(&route)
            .is_some_and(|current| Rc::ptr_eq(current, connection))
        {
            connections.remove(&route);
        }
    }
}

/// Opens one connection and drives it until it closes.
async fn run_connection(
    forwarder: Rc<Forwarder>,
    identity: PeerIdentity,
    route: Route,
    connection: Rc<LeaderConnection>,
    frames: Receiver<(TenantId, Bytes)>,
) {
    let (Route::Relay(owner) | Route::Fenced(owner)) = route;
    let lane = ConnectionKind::Requests { core: owner.core };
    let connected = timeout(
        CONNECT_TIMEOUT,
        connect(&forwarder.context, &identity, owner.broker, lane),
    )
    .await;
    let (rejection, error) = match connected {
        Some(Ok(stream)) => {
            let error = exchange_frames(&forwarder.pools, &stream, &connection, &frames).await;
            (Rejection::RequestTimedOut, error)
        }
        Some(Err(error)) => (Rejection::NotLeader, error),
        None => (Rejection::NotLeader, io::ErrorKind::TimedOut.into()),
    };
    tracing::debug!(broker = %owner.broker, core = %owner.core, %error, "forwarding connection closed");
    forwarder.remove_connection(route, &connection);
    connection.fail_pending(rejection);
}

/// Sends requests and receives responses. Returns the error that closed the connection.
async fn exchange_frames(
    pools: &Rc<Pools>,
    stream: &Stream,
    connection: &Rc<LeaderConnection>,
    frames: &Receiver<(TenantId, Bytes)>,
) -> io::Error {
    let sending = async {
        while let Ok(first) = frames.recv().await {
            let mut parts = Vec::new();
            for (tenant, frame) in with_queued(first, frames) {
                connection.frame_limit.borrow_mut().release(tenant, 1);
                parts.push(frame);
            }
            if let Err(error) = stream.write_all_parts(&mut parts).await {
                return error;
            }
        }
        io::ErrorKind::BrokenPipe.into()
    };
    let receiving = async {
        let mut received = BytesMut::new();
        loop {
            let frame = read_frame(pools, stream, &mut received).await;
            if let Err(error) = frame.and_then(|frame| connection.on_response(&frame)) {
                return error;
            }
        }
    };
    futures_lite::future::or(sending, receiving).await
}

/// The frames for one write: `first`, and those that are already queued behind it.
pub fn with_queued<T>(first: T, queue: &Receiver<T>) -> Vec<T> {
    let queued = std::iter::from_fn(|| queue.try_recv().ok().flatten());
    std::iter::once(first)
        .chain(queued)
        .take(WRITE_FRAMES_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tenant_exhausts_neither_the_queue_nor_the_pending_requests() {
        for (is_sending, limit) in [(false, QUEUED_FRAMES_MAX), (true, REQUESTS_MAX)] {
            let (connection, queue) = LeaderConnection::new(1);
            let submit = |tenant, id| {
                if is_sending && !queue.is_empty() {
                    let (sender, _) = futures_lite::future::block_on(queue.recv()).unwrap();
                    connection.frame_limit.borrow_mut().release(sender, 1);
                }
                connection
                    .submit(TenantId(tenant), CoreIndex(0), RequestId(id), Bytes::new())
                    .is_some()
            };
            assert_eq!((0..9_000).filter(|id| submit(1, *id)).count(), limit);
            connection.complete(RequestId(0), Err(Rejection::NotLeader));
            assert_eq!(submit(1, 0), is_sending);
            assert!(submit(2, 9_000));
        }
    }

    #[test]
    fn malformed_response_fails_only_its_request() {
        let (connection, _queue) = LeaderConnection::new(1);
        let [failed, _other] = [1, 2].map(|id| {
            let pending = connection.submit(TenantId(1), CoreIndex(0), RequestId(id), Bytes::new());
            pending.unwrap()
        });
        let frame = corelog_engine::encoding::encode(&(RequestId(1), "no result"), 0);
        connection.on_response(&frame).unwrap();
        let result = futures_lite::future::block_on(failed).unwrap();
        assert_eq!(result.unwrap_err(), Rejection::RequestTimedOut);
        assert!(connection.pending.borrow().contains_key(&RequestId(2)));
        assert!(connection.on_response(b"text").is_err());
    }

    #[test]
    fn stalled_core_leaves_room_for_the_others() {
        let (connection, _queue) = LeaderConnection::new(8);
        let submit = |core, id| {
            let pending =
                connection.submit(TenantId(1), CoreIndex(core), RequestId(id), Bytes::new());
            pending.is_some()
        };
        assert_eq!((0..9_000).filter(|id| submit(0, *id)).count(), REQUESTS_MAX);
        assert!(submit(1, 9_000));
    }
}
