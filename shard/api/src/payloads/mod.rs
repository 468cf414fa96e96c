//! Large payloads, which are kept in the object store.

pub mod service;
pub mod http;
pub mod kafka;
