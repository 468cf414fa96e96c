//! The HTTP adapter of a core. `corelog_net::http` defines the requests and responses. See
//! `docs/http.md` for the API and `docs/metrics.md` for `/metrics`.
//!
//! Request flow:
//! 1. hyper reads the request head, under a timeout set in `connection`.
//! 2. `authentication` identifies the client. `dispatch` selects the route and validates the headers.
//! 3. The handler reads the body, calls [`crate::service`] and builds the response.
//!
//! Invariants:
//! 1. Body bytes are buffered only after memory for them is reserved in the core's budget. A
//!    reservation is released when its request completes or its response is sent.
//! 2. A client that sends a request or reads a response too slowly is disconnected within a time
//!    limit that it cannot extend.
//! 3. No client input can cause a panic.
//! 4. Memory for the entries of a body, and for the stored state that a request expands into, is
//!    reserved before they are processed. A handler yields between entries, or runs on the blocking pool.

mod authentication;
mod body;
mod cluster;
mod config;
mod store;
mod connection;
mod console;
mod context;
mod dead_letters;
mod decoder;
mod dispatch;
mod drives;
mod fetch;
mod group_fetch;
mod groups;
mod handlers;
mod health;
mod lag;
mod messages;
mod metrics;
mod offsets;
mod payloads;
mod performance;
mod producers;
mod publish;
mod schemas;
mod search;
mod trace;
mod share;
mod tenants;
mod throttle;
mod topics;
mod transactions;
mod users;
mod write_buffer;

pub use connection::serve;
pub use console::ConsoleFiles;
