//! Tests that run the `corelog` binary.
//!
//! A test is `#[ignore]`d only if it needs root or third-party software. `./test` reads the
//! requirements from the `#[ignore]` reason and runs the test if the machine meets them.
#![allow(clippy::unwrap_used, clippy::panic)]

#[path = "../../client/tests/runtimes/mod.rs"]
mod runtimes;

mod acceptance;
mod bench_program;
mod broker_harness;
mod calibration;
mod canary;
mod cli;
mod compaction;
mod console;
mod container;
mod cpus;
mod crashes;
mod delivery;
mod deployment;
mod directories;
mod drives;
mod end_to_end;
mod error_values;
mod fault_matrix;
mod faults;
mod first_cluster;
mod previous_release;
mod group_growth;
mod health;
mod http;
mod kafka;
mod kafka_tools;
mod languages;
mod load;
mod logging;
mod mirror;
mod native_client;
mod numbered;
mod openapi;
mod packaging;
mod partitions;
mod payloads;
mod placement;
mod planning;
mod power_cut;
mod readme;
mod real_clients;
mod request_costs;
mod restore;
mod scenarios;
mod schemas;
mod security;
mod size_limits;
mod tiering;
mod user_input;
mod zone_faults;
mod zones;

/// Whether the long variants of the tests are selected, as `./test --long` does with `CORELOG_LONG=1`.
fn is_long() -> bool {
    std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1")
}

/// The address of a partition's leader. Even without an injected fault it can briefly have none, as during a transfer.
fn wait_for_leader(addresses: &[String], topic: &str, partition: i32) -> String {
    corelog_harness::wait::for_value("the partition has a leader", || {
        corelog_harness::zones::leader(addresses, topic, partition)
    })
}
