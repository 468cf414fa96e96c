//! Serves each connection of a core with the adapter of its protocol.

mod write_pace;
mod http;
mod kafka;

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use corelog_engine::fairness::Share;
use corelog_net::auth::token::TokenValidator;
use corelog_runtime::{Accepted, Stream, spawn_local, tenants};
use corelog_shard::handlers::{Handlers, StartHandlers};
use futures_lite::future::{BoxedLocal, or};

pub use self::http::ConsoleFiles;
use crate::authentication::{Session, Sessions, sweep_sessions};
use crate::connection_limit::{ConnectionLimit, Protocol};
use crate::counters::Counter;
use crate::metrics::service::watch_alerts;
use crate::shard::Shard;
use crate::{forwarded, tls};

/// The handlers of a broker whose HTTP listener also serves `console`.
pub fn handlers(console: ConsoleFiles) -> StartHandlers {
    Arc::new(move |shard| Connections::start(shard, console.clone()))
}

/// The state that the connections of one core share.
struct Connections {
    shard: Rc<Shard>,
    connection_limit: Rc<ConnectionLimit>,
    sessions: Rc<Sessions>,
    console: ConsoleFiles,
}

impl Connections {
    fn start(shard: &Rc<Shard>, console: ConsoleFiles) -> Rc<Self> {
        let resources = shard.settings().resources;
        let sessions = Rc::new(Sessions::new());
        spawn_local(sweep_sessions(Rc::clone(shard), Rc::clone(&sessions))).detach();
        if shard.core().get() == 0 {
            spawn_local(watch_alerts(Rc::clone(shard))).detach();
        }
        Rc::new(Self {
            shard: Rc::clone(shard),
            connection_limit: ConnectionLimit::new(
                resources.connections,
                resources.admin_connections,
            ),
            sessions,
            console,
        })
    }
}

impl Handlers for Connections {
    fn serve_client(self: Rc<Self>, accepted: Accepted, protocol: Protocol, node: Option<u16>) {
        let shard = &self.shard;
        let guard = shard.track_connection(protocol);
        let stream = match accepted.into_stream() {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(%error, "connection closed before it was served"),
        };
        let limit = &self.connection_limit;
        let slot = Rc::new(if shard.settings().startup.requires_authentication() {
            limit.accept_pending(protocol, stream.peer_address().ip())
        } else {
            limit.accept(protocol)
        });
        let session = Session::new(shard, &self.sessions, stream.peer_address().ip(), &slot);
        spawn_local(async move {
            let shard = &self.shard;
            tenants::assign(Share::UNAUTHENTICATED);
            let evicted = async {
                slot.evicted().await;
                if slot.is_pending() {
                    shard.counters.increment(Counter::SessionClosed("evicted"))
                } else {
                    shard.reject_connection()
                }
            };
            let served = async {
                let stopping = async {
                    shard.until_stopping().await;
                    None
                };
                let negotiated = tls::listener::accept(shard.tls(), stream, protocol);
                let Some(stream) = or(negotiated, stopping).await else {
                    return;
                };
                session.set_transport(&stream);
                match protocol {
                    Protocol::Kafka => kafka::serve(shard, stream, node, &slot, &session).await,
                    Protocol::Http => {
                        http::serve(shard, &self.console, stream, &slot, &session).await
                    }
                }
            };
            or(or(evicted, session.ended()), served).await;
            drop(guard);
        })
        .detach();
    }

    fn serve_forwarded(self: Rc<Self>, stream: Stream) -> BoxedLocal<io::Result<()>> {
        Box::pin(async move { forwarded::serve(&self.shard, &stream).await })
    }

    fn on_token_keys(&self, keys: Option<Arc<TokenValidator>>) {
        self.sessions.on_keys(&self.shard, keys);
    }

    fn on_metadata(&self) {
        self.sessions.request_sweep();
    }
}
