//! The operations that clients can perform on a broker, and their Kafka and HTTP adapters. All of it runs on the cores.
//!
//! [`handlers`] is the entry point, which a broker passes to each core. Modules are listed in dependency order.
//!
//! A subject has up to three modules. `service` authorizes and performs its operations. `http` and `kafka` are adapters,
//! which decode a request, call the service and encode the result.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

use corelog_shard::{
    connection_limit, counters, forwarding, latency, links, log_limiter, memo, mesh,
    password_hashing, quotas, randomness, reservation, semaphore, shard, stop_signal, tls,
};

// What all subjects use.
mod service;
mod authentication;
mod http;
mod kafka;

// The subjects.
mod cluster;
mod topics;
mod tenants;
mod definitions;
mod payloads;
mod produce;
mod transactions;
mod fetch;
mod share;
mod groups;
mod dead_letters;
mod trace;
mod store;
mod mirror;
mod metrics;
mod changes;

// Connections, and the dispatch of their requests.
mod forwarded;
mod server;

pub use server::{ConsoleFiles, handlers};
