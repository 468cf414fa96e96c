//! Stores the messages that wait for their delivery time or for their key, and brings them back.

pub mod delays;
mod scout;
pub mod spill;
pub mod opening;
pub mod rewrite;
