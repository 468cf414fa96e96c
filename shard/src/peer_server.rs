//! Serves the connections that other brokers open to a core: replication links and forwarded requests.
//!
//! Invariant: no frame is decoded before the peer has authenticated.

use std::io;
use std::rc::Rc;

use bytes::BytesMut;
use corelog_control::handshake::{ConnectionKind, HandshakeError};
use corelog_engine::effect::Event;
use corelog_net::peer::replication;
use corelog_runtime::{BoundAddress, Stream, spawn_local};

use crate::acceptor::accept;
use crate::handlers::Handlers;
use crate::links::{read_frame, take_frame};
use crate::shard::Shard;
use crate::tls::peer::{self, PeerIdentity};

/// Accepts links from other brokers on this core's peer port.
///
/// # Errors
/// See [`accept`].
pub fn listen(
    shard: &Rc<Shard>,
    handlers: &Rc<dyn Handlers>,
    identity: &PeerIdentity,
    bound: BoundAddress,
) -> io::Result<()> {
    let identity = identity.clone();
    let handlers = Rc::clone(handlers);
    accept(shard, bound, move |shard, accepted| {
        let core = shard.core();
        let shard = Rc::clone(shard);
        let identity = identity.clone();
        let handlers = Rc::clone(&handlers);
        spawn_local(async move {
            let served = match accepted.into_stream() {
                Ok(stream) => serve(&shard, handlers, &identity, stream).await,
                Err(error) => Err(error),
            };
            if let Err(error) = served {
                tracing::debug!(%error, "incoming peer link closed");
            }
        })
        .detach();
        core
    })
}

/// Serves an incoming link.
async fn serve(
    shard: &Rc<Shard>,
    handlers: Rc<dyn Handlers>,
    identity: &PeerIdentity,
    stream: Stream,
) -> io::Result<()> {
    let (stream, kind) = peer::accept(shard.tls(), identity, stream).await?;
    match kind {
        ConnectionKind::Replicas { core } if core == shard.core() => {
            serve_replicas(shard, &stream).await
        }
        ConnectionKind::Requests { core } if core == shard.core() => {
            handlers.serve_forwarded(stream).await
        }
        _ => Err(io::Error::other(HandshakeError::NotABroker)),
    }
}

/// Passes replication messages to the engine until the connection closes.
async fn serve_replicas(shard: &Rc<Shard>, stream: &Stream) -> io::Result<()> {
    let mut received = BytesMut::new();
    let mut events = Vec::new();
    loop {
        let mut next = Some(read_frame(&shard.pools, stream, &mut received).await?);
        while let Some(frame) = next {
            let message = replication::decode(frame).map_err(io::Error::other)?;
            match Event::Peer(message) {
                event if event.is_groupable() => events.push(event),
                event => shard.step(event),
            }
            next = take_frame(&mut received)?;
        }
        if !events.is_empty() {
            shard.step_all(events.drain(..));
        }
    }
}
