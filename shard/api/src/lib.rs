//! The operations that clients can perform on a broker, and their Kafka and HTTP adapters. All of it runs on the cores.
//!
//! [`handlers`] is the entry point, which a broker passes to each core. Modules are listed in dependency order.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

use corelog_shard::{
    connection_limit, counters, forwarding, latency, links, log_limiter, mesh, password_hashing,
    quotas, randomness, reservation, semaphore, shard, stop_signal, tls,
};

mod write_pace;
mod service;
mod authentication;
mod kafka;
mod http;
mod peer_requests;
mod connections;

pub use connections::handlers;
pub use http::ConsoleFiles;
