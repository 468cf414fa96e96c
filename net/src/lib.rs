//! Protocol handling for the Kafka API, the HTTP API and inter-broker messages, and socket
//! configuration.
//!
//! This crate only converts between bytes, requests and responses. It uses no tasks, clocks or
//! randomness: the shard performs the I/O, and the engine makes the decisions.

pub mod auth;
pub mod endpoint;
pub mod holds;
pub mod http;
pub mod kafka;
pub mod operations;
pub mod peer;
pub mod socket;
pub mod text;
