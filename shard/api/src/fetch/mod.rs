//! Reads and searches of records by offset.

pub mod service;
pub mod http;
pub mod kafka;
