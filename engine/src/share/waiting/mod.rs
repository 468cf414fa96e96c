//! Stores the messages that wait for their delivery time or for their key, and brings them back.

pub mod delays;
pub mod spill;
pub mod opening;
pub mod rewrite;
