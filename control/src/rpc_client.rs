//! An RPC client for another broker's control plane. It multiplexes requests over one connection,
//! which it opens on demand and reopens after a failure.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use corelog_base::ids::{BrokerId, ClusterId, IncarnationId};
use tokio::io::{AsyncWrite, BufWriter};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::address_book::AddressBook;
use crate::counters::FaultCounters;
use crate::handshake::{Caller, ConnectionKind, Secrets};
use crate::rpc::{Request, Response, decode, encode, read_frame, write_frame};
use crate::stream::{ControlTls, Stream};
use crate::transport::{Negotiation, report_peer_handshake};

/// Timeout for connecting, including the handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of unsent requests per client.
const QUEUED_REQUESTS_MAX: usize = 1_024;

/// The identity and credentials that this broker presents to peers.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) secrets: watch::Receiver<Secrets>,
    pub(crate) tls: Option<ControlTls>,
    pub(crate) counters: Arc<FaultCounters>,
    pub(crate) cluster: ClusterId,
    pub(crate) broker: BrokerId,
    pub(crate) incarnation: IncarnationId,
    /// Generates handshake nonces.
    pub(crate) random_id: fn() -> [u8; 16],
    pub(crate) discovered: AddressBook,
}

impl Identity {
    pub(crate) fn negotiation(&self) -> Negotiation {
        Negotiation {
            secrets: self.secrets.borrow().clone(),
            tls: self
                .tls
                .as_ref()
                .and_then(|tls| tls.config.borrow().clone()),
            nonce: (self.random_id)(),
        }
    }
}

/// The destination of an [`RpcClient`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Target {
    pub(crate) address: String,
    /// The member that must respond; `None` accepts any broker.
    pub(crate) node: Option<u64>,
}

/// An authenticated connection.
pub(crate) struct Peer {
    pub(crate) stream: Stream,
    pub(crate) cluster: ClusterId,
    pub(crate) broker: BrokerId,
}

struct PendingRequest {
    body: Vec<u8>,
    response_tx: oneshot::Sender<Vec<u8>>,
}

/// A client for one peer. Clones share the connection.
#[derive(Clone, Debug)]
pub(crate) struct RpcClient {
    requests: mpsc::Sender<PendingRequest>,
}

impl RpcClient {
    /// Creates a client that connects to `target` on its first request.
    pub(crate) fn new(target: Target, identity: Arc<Identity>, kind: ConnectionKind) -> Self {
        let (requests, request_rx) = mpsc::channel(QUEUED_REQUESTS_MAX);
        tokio::spawn(run_client(target, identity, kind, request_rx));
        Self { requests }
    }

    /// Sends a request and waits for the response.
    ///
    /// # Errors
    /// `TimedOut` after `request_timeout`, or `ConnectionAborted` if the connection failed or could
    /// not be established. In both cases the peer may have received the request.
    pub(crate) async fn call(
        &self,
        request: &Request,
        request_timeout: Duration,
    ) -> io::Result<Response> {
        let body = encode(request)?;
        let (response_tx, response_rx) = oneshot::channel();
        let pending = async {
            let aborted = || io::Error::from(io::ErrorKind::ConnectionAborted);
            let pending = PendingRequest { body, response_tx };
            self.requests.send(pending).await.map_err(|_| aborted())?;
            decode(&response_rx.await.map_err(|_| aborted())?)
        };
        let timed_out = |_| io::Error::from(io::ErrorKind::TimedOut);
        timeout(request_timeout, pending).await.map_err(timed_out)?
    }
}

/// Runs until all clones of the client are dropped.
async fn run_client(
    target: Target,
    identity: Arc<Identity>,
    kind: ConnectionKind,
    mut requests: mpsc::Receiver<PendingRequest>,
) {
    while let Some(first) = requests.recv().await {
        let result = match connect_to_target(&target, &identity, kind).await {
            Ok(stream) => run_connection(stream, first, &mut requests).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::debug!(target.address, %error, "control-plane connection failed");
        }
    }
}

/// Tries the recorded address, then the discovered one, and verifies the peer's broker id.
pub(crate) async fn connect_to_target(
    target: &Target,
    identity: &Identity,
    kind: ConnectionKind,
) -> io::Result<Stream> {
    let recorded = connect_to_node(&target.address, target.node, identity, kind).await;
    match target.node.and_then(|node| identity.discovered.get(node)) {
        Some(address) if recorded.is_err() && address != target.address => {
            connect_to_node(&address, target.node, identity, kind).await
        }
        _ => recorded,
    }
}

async fn connect_to_node(
    address: &str,
    node: Option<u64>,
    identity: &Identity,
    kind: ConnectionKind,
) -> io::Result<Stream> {
    let peer = timeout(CONNECT_TIMEOUT, connect(address, identity, kind)).await??;
    let id = peer.broker;
    match node {
        Some(node) if node != u64::from(id.get()) => Err(io::Error::other(format!(
            "expected broker {node} at {address}, reached broker {id}"
        ))),
        _ => Ok(peer.stream),
    }
}

/// Connects to a broker and performs the handshake.
pub(crate) async fn connect(
    address: &str,
    identity: &Identity,
    kind: ConnectionKind,
) -> io::Result<Peer> {
    let name = identity.discovered.resolved_from(address);
    connect_by_name(address, name.as_deref().unwrap_or(address), identity, kind).await
}

/// Like [`connect`], for an address that the `host:port` in `name` resolved to. The certificate must be valid for that host.
pub(crate) async fn connect_by_name(
    address: &str,
    name: &str,
    identity: &Identity,
    kind: ConnectionKind,
) -> io::Result<Peer> {
    let host = name
        .rsplit_once(':')
        .map_or(name, |(host, _)| host)
        .trim_matches(['[', ']']);
    let stream = Stream::new(TcpStream::connect(address).await?, identity.tls.as_ref())?;
    let caller = Caller {
        cluster: identity.cluster,
        broker: identity.broker,
        incarnation: identity.incarnation,
        kind,
    };
    let result = identity.negotiation().connect(stream, host, &caller).await;
    let is_tls = result.as_ref().map(|(stream, ..)| stream.is_tls);
    identity
        .counters
        .count_handshake(report_peer_handshake(&name, is_tls));
    let (stream, cluster, broker) = result?;
    Ok(Peer {
        stream,
        cluster,
        broker,
    })
}

async fn run_connection(
    stream: Stream,
    first: PendingRequest,
    requests: &mut mpsc::Receiver<PendingRequest>,
) -> io::Result<()> {
    let (mut reader, writer) = tokio::io::split(stream.io);
    let mut writer = BufWriter::new(writer);
    let (frame_tx, mut frame_rx) = mpsc::channel(1);
    // `read_frame` is not cancellation safe, so it runs in its own task.
    let read_task = tokio::spawn(async move {
        while let Ok(frame) = read_frame(&mut reader).await {
            if frame_tx.send(frame).await.is_err() {
                return;
            }
        }
    });
    let mut in_flight = HashMap::new();
    let mut correlation_id = 0;
    let mut result = send(&mut writer, correlation_id, first, &mut in_flight).await;
    while result.is_ok() {
        tokio::select! {
            response = frame_rx.recv() => match response {
                Some((correlation_id, body)) => {
                    // The caller may have timed out.
                    in_flight.remove(&correlation_id).map(|caller: oneshot::Sender<_>| caller.send(body));
                }
                None => result = Err(io::ErrorKind::ConnectionAborted.into()),
            },
            request = requests.recv() => match request {
                Some(pending) => {
                    correlation_id += 1;
                    in_flight.retain(|_, caller| !caller.is_closed());
                    result = send(&mut writer, correlation_id, pending, &mut in_flight).await;
                }
                None => break,
            },
        }
    }
    read_task.abort();
    result
}

async fn send(
    writer: &mut (impl AsyncWrite + Unpin),
    correlation_id: u64,
    pending: PendingRequest,
    in_flight: &mut HashMap<u64, oneshot::Sender<Vec<u8>>>,
) -> io::Result<()> {
    in_flight.insert(correlation_id, pending.response_tx);
    write_frame(writer, correlation_id, &pending.body).await
}
