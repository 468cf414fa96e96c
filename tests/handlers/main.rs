//! Tests of the Kafka and HTTP handlers, against brokers that run inside this process.
//!
//! They need neither the `corelog` binary nor any third-party software. A test that kills, signals or inspects a
//! process, or runs the command line, belongs in `tests/system/`.
#![allow(clippy::unwrap_used, clippy::panic)]

#[path = "../../client/tests/runtimes/mod.rs"]
mod runtimes;

mod alerts;
mod clock;
mod cutover_producers;
mod cluster_config;
mod delivery;
mod error_values;
mod faults;
mod group_growth;
mod http;
mod kafka;
mod metrics;
mod migration;
mod monitoring;
mod native_client;
mod partitions;
mod payloads;
mod placement;
mod repeated_batches;
mod resource_limits;
mod restore;
mod search;
mod security;
mod service;
mod tiering;
mod zones;
