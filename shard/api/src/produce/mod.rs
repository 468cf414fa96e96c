//! Publishing, and the ids of producers.

pub mod service;
pub mod http;
pub mod kafka;
