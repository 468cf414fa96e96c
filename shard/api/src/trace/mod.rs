//! Traces of messages.

pub mod service;
pub mod http;
