//! The interface through which a core passes requests to the service layer, which `corelog-service` implements.
//!
//! A core calls it once for each connection or message in its inbox, and never for a request or a record.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use corelog_net::auth::token::TokenValidator;
use corelog_runtime::{Accepted, Stream};
use futures_lite::future::BoxedLocal;

use crate::connection_limit::Protocol;
use crate::shard::Shard;

/// Creates the handlers of a core. It is called once on each core, before that core listens.
pub type StartHandlers = Arc<dyn Fn(&Rc<Shard>) -> Rc<dyn Handlers> + Send + Sync>;

/// Serves the connections of one core that carry requests.
pub trait Handlers {
    /// Serves a client connection in a task. `node` is the virtual node that it was made to.
    fn serve_client(self: Rc<Self>, accepted: Accepted, protocol: Protocol, node: Option<u16>);

    /// Serves the requests that an authenticated broker forwards. Returns the error that closed the connection.
    fn serve_forwarded(self: Rc<Self>, stream: Stream) -> BoxedLocal<io::Result<()>>;

    /// Receives the reloaded keys that sign tokens, or `None` if loading failed.
    fn on_token_keys(&self, keys: Option<Arc<TokenValidator>>);

    /// Called before the core applies metadata records, which may revoke logins.
    fn on_metadata(&self);
}
