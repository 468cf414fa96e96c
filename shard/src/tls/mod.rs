//! TLS for the client listeners and between brokers. `docs/tls.md` describes its operation.
//!
//! Invariants:
//! 1. Each core has its own reference to an immutable [`TlsState`], which it replaces on a message. Sessions are not
//!    resumed, so cores share no cache or ticket key, and every new connection is verified against the current CAs.
//! 2. Pending handshakes are bounded in number, size and time, and their signatures are computed off the core.

pub mod files;
pub mod listener;
pub mod peer;
mod pending;
mod watched;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

pub use self::files::TlsState;
use self::pending::PendingHandshakes;
use crate::counters::ShardCounters;

/// Handshakes may take one in this many of a core's connection slots.
const CONNECTIONS_PER_HANDSHAKE: usize = 4;
const CLIENT_HANDSHAKES_MIN: usize = 8;
const CLIENT_HANDSHAKES_MAX: usize = 1_024;

/// Maximum unauthenticated connections to one core's peer port. They use file descriptors that logs need.
const PEER_HANDSHAKES_MAX: usize = 128;

/// The TLS configuration and the pending handshakes of one core.
pub struct CoreTls {
    state: RefCell<Arc<TlsState>>,
    clients: Rc<PendingHandshakes>,
    peers: Rc<PendingHandshakes>,
    counters: Rc<ShardCounters>,
}

impl CoreTls {
    pub(crate) fn new(
        state: Arc<TlsState>,
        connections_max: usize,
        counters: Rc<ShardCounters>,
    ) -> Self {
        let handshakes_max = connections_max / CONNECTIONS_PER_HANDSHAKE;
        Self {
            state: RefCell::new(state),
            clients: PendingHandshakes::new(
                handshakes_max.clamp(CLIENT_HANDSHAKES_MIN, CLIENT_HANDSHAKES_MAX),
            ),
            peers: PendingHandshakes::new(PEER_HANDSHAKES_MAX),
            counters,
        }
    }

    /// The configurations for new connections.
    pub fn state(&self) -> Arc<TlsState> {
        self.state.borrow().clone()
    }

    /// Applies `state` to new connections.
    pub(crate) fn update(&self, state: Arc<TlsState>) {
        self.state.replace(state);
    }
}
