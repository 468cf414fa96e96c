//! Groups: membership, committed offsets, settings and lag.

pub mod service;
pub mod http;
pub mod kafka;
