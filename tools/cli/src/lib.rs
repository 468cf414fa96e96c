//! The parts of the command line that `corelog` and `corelog-bench` share: output, errors, units, signals and the
//! connection flags.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

pub mod addresses;
pub mod connection;
pub mod definition;
pub mod dev_security;
pub mod escape;
pub mod failure;
pub mod forwarded;
pub mod http_client;
pub mod invocation;
pub mod named_profiles;
pub mod output;
pub mod profile;
pub mod secret;
pub mod signals;
pub mod stderr;
mod suggestions;
pub mod table;
pub mod units;

pub use corelog_base::shell;
