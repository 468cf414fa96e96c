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
mod connection;
mod console;
mod dispatch;
mod handlers;
mod throttle;
mod write_buffer;

pub use connection::serve;
pub use console::ConsoleFiles;
