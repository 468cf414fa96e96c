//! A Rust client for corelog and other brokers that implement the Kafka protocol.
//!
//! - [`core`] contains the sans-I/O state machines for connections, producers, consumers and
//!   groups. They take the time as an argument and work with any transport.
//! - `transport` runs them on sockets. Its client, producer and consumer are generic over the
//!   runtime.
//! - `tokio` and `monoio`, enabled by the features of the same names, provide type aliases for each
//!   runtime. Their APIs are identical.
//!
//! | Feature | Description |
//! | --- | --- |
//! | `tokio`, `monoio` | Runtime support; enable one or both |
//! | `compression` (default) | gzip, Snappy, LZ4 and Zstandard |
//! | `tls` | TLS on both runtimes, with system or custom CAs and client certificates |
//! | `credentials` | SASL authentication: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER |
//! | `admin` | A blocking client for the HTTP API; implies `tokio`, `tls` and `credentials` |
//!
//! Every record has an explicit outcome: [`Stored`](core::Outcome::Stored),
//! [`Failed`](core::Outcome::Failed) or [`Unknown`](core::Outcome::Unknown). Memory use is bounded:
//! a producer with a full buffer rejects the record or makes the caller wait.

#[cfg(feature = "admin")]
pub mod admin;
pub mod core;
#[cfg(feature = "monoio")]
pub mod monoio;
#[cfg(feature = "tokio")]
pub mod tokio;
#[cfg(any(feature = "monoio", feature = "tokio"))]
pub mod transport;

/// The operations and types of the HTTP API.
#[cfg(feature = "admin")]
pub use corelog_api as api;
/// Record batch encoding and decoding.
pub use corelog_batch as batch;
/// Kafka protocol messages, for requests that have no dedicated client method.
pub use corelog_wire as wire;
