//! Steps that the handler tests and the system tests share.
//!
//! A step is a request that must succeed, or a wait for a state. Unlike the clients of `corelog-harness`, it panics
//! on failure. Steps work with any [`deployment::Deployment`]. Each module serves the test modules of the same name,
//! and a step that only one of the two test suites uses stays in that suite.
#![allow(missing_docs, clippy::unwrap_used, clippy::panic)]

pub mod delivery;
pub mod deployment;
pub mod faults;
pub mod group_growth;
pub mod http;
pub mod kafka;
mod message;
pub mod native_client;
pub mod partitions;
pub mod payloads;
pub mod placement;
mod process;
pub mod resource_limits;
pub mod restore;
pub mod schemas;
pub mod security;
pub mod tiering;
