//! Runs the handshake between brokers ([`corelog_control::transport`]) on a core.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use corelog_control::handshake::{Caller, ConnectionKind};
use corelog_control::transport::{
    BINDING_LABEL, ChannelBinding, Negotiation, Outcome, Transport, report_peer_handshake,
};
use corelog_engine::ids::{BrokerId, ClusterId, IncarnationId};
use corelog_runtime::{Stream, Worker};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

use super::CoreTls;
use super::pending::HandshakeSlot;
use crate::counters::Counter;
use crate::randomness::random_id;

/// Timeout for connecting and for the handshake.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The identity that this broker presents to its peers.
#[derive(Clone, Debug)]
pub struct PeerIdentity {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The broker ID.
    pub broker: BrokerId,
    /// The ID of this broker process.
    pub incarnation: IncarnationId,
}

/// Authenticates a connection to `host`. Returns the stream to use and the broker that responded.
pub(crate) async fn connect(
    core: &CoreTls,
    identity: &PeerIdentity,
    stream: Stream,
    host: &str,
    kind: ConnectionKind,
) -> io::Result<(Stream, BrokerId)> {
    let caller = Caller {
        cluster: identity.cluster,
        broker: identity.broker,
        incarnation: identity.incarnation,
        kind,
    };
    let transport = CoreTransport {
        stream,
        slot: None,
        has_received: None,
    };
    let result = Box::pin(negotiation(core).connect(transport, host, &caller)).await;
    report(
        core,
        &host,
        result.map(|(transport, _, broker)| (transport.stream, broker)),
    )
}

/// Authenticates an incoming connection. Returns the stream to use and its purpose.
pub(crate) async fn accept(
    core: &CoreTls,
    identity: &PeerIdentity,
    stream: Stream,
) -> io::Result<(Stream, ConnectionKind)> {
    let host = stream.peer_address().ip();
    let slot = core.peers.admit(host);
    let has_received = Cell::new(false);
    let transport = CoreTransport {
        stream,
        slot: Some(&slot),
        has_received: Some(&has_received),
    };
    let handshake = negotiation(core).accept(transport, identity.cluster, identity.broker);
    let result = slot.run(CONNECT_TIMEOUT, Box::pin(handshake)).await;
    match result.map(|(transport, caller)| (transport.stream, caller.kind)) {
        // The port checks of other brokers close the connection without starting a handshake.
        Err(error) if !has_received.get() && Outcome::of_error(&error) == Outcome::Closed => {
            Err(error)
        }
        result => report(core, &host, result),
    }
}

fn negotiation(core: &CoreTls) -> Negotiation {
    let state = core.state();
    Negotiation {
        secrets: state.secrets.clone(),
        tls: state.peer.config.clone(),
        nonce: random_id(),
    }
}

/// Reports and counts the outcome of a handshake, and returns `result` unchanged.
fn report<T>(
    core: &CoreTls,
    host: &dyn std::fmt::Display,
    result: io::Result<(Stream, T)>,
) -> io::Result<(Stream, T)> {
    let outcome = report_peer_handshake(host, result.as_ref().map(|(stream, _)| stream.is_tls()));
    core.counters.increment(Counter::PeerHandshake(outcome));
    result
}

struct CoreTransport<'a> {
    stream: Stream,
    /// `None` for an outgoing connection.
    slot: Option<&'a HandshakeSlot>,
    /// Set when the first byte of an incoming connection arrives.
    has_received: Option<&'a Cell<bool>>,
}

impl CoreTransport<'_> {
    /// Runs the TLS handshake, and returns the keying material that identifies its session.
    async fn upgrade(self, connection: Connection) -> io::Result<(Self, ChannelBinding)> {
        // An incoming connection waits for a permit, which limits the worker jobs of each remote
        // address. An outgoing one needs none.
        let permit = async || Some(self.slot?.job_permit().await);
        let stream = self
            .stream
            .start_tls(connection, Worker::PeerHandshakes, permit)
            .await?;
        let binding = stream.export_keying_material(BINDING_LABEL)?;
        Ok((Self { stream, ..self }, binding))
    }
}

impl Transport for CoreTransport<'_> {
    async fn peek(&mut self) -> io::Result<Option<u8>> {
        let first = self.stream.peek().await?;
        if let Some(has_received) = self.has_received {
            has_received.set(first.is_some());
        }
        Ok(first)
    }

    async fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.stream.read_exact(buffer).await
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }

    async fn accept_tls(self, config: Arc<ServerConfig>) -> io::Result<(Self, ChannelBinding)> {
        self.upgrade(
            ServerConnection::new(config)
                .map_err(io::Error::other)?
                .into(),
        )
        .await
    }

    async fn connect_tls(
        self,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<(Self, ChannelBinding)> {
        self.upgrade(
            ClientConnection::new(config, name)
                .map_err(io::Error::other)?
                .into(),
        )
        .await
    }
}
