//! Follows what operators and the source change: purges, retention, growth, new settings, skips, resets and redrives.

pub mod purge;
pub mod retention;
pub mod oversized;
pub mod aborted;
pub mod draining;
pub mod revision;
pub mod admin;
pub mod discards;
