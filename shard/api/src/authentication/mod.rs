//! Client authentication. `corelog_net::auth` has the mechanisms, and `docs/security.md` the procedures.
//!
//! Each connection has a [`Session`]. The Kafka and HTTP adapters pass credentials to the core's
//! [`Verifier`], record the resulting [`Login`] in the session, and get their service from it.
//!
//! Invariants:
//! 1. If authentication is required, a connection authenticates within [`LOGIN_TIMEOUT`] and
//!    `LOGIN_BYTES_MAX` or is closed. Until then it holds only a pending connection slot and nothing
//!    from the memory pools.
//! 2. Password hashes and signatures are never computed on a core.
//! 3. A connection closes within two sweep intervals after its login expires or the core learns of a revocation.
//!    Until then, no request fails with a final error because of that, so a client with valid credentials loses nothing.

mod session;
mod verifier;

use std::time::Duration;

pub use self::session::Session;
pub(crate) use self::session::{Sessions, sweep_sessions};
pub(crate) use self::verifier::{Login, Verifier};

/// Time allowed for authentication, including the TLS handshake.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
