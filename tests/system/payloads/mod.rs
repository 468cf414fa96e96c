//! Large payloads, as specified in `docs/large-payloads.md`.

mod addresses;
mod cli;
mod client;
mod http;
mod zones;

pub type Fixture = corelog_steps::payloads::Fixture<corelog_harness::zones::TestCluster>;
