//! Share groups, retries and dead letters, as specified in `docs/delivery.md`.

mod application;
mod cli;
mod forwarder;
mod native_client;
mod kafka;
mod http;
mod http_worker;
mod growth;
mod questions;
mod removal;
mod dead_letters;
mod subscriptions;
mod sqlite_examples;
mod tools;
mod trace;
mod zone_failures;

use corelog_harness::zones::TestCluster;

pub type Fixture = corelog_steps::delivery::Fixture<TestCluster>;
