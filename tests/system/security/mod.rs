//! Tests of TLS, authentication, authorization and tenants.

pub mod authorization;
mod authentication;
mod declarations;
mod procedures;
mod tokens;
mod fairness;
mod hot_keys;
mod kafka_conformance;
mod listeners;
mod peer_tls;
mod cluster_secret;
mod third_party_clients;
mod tls;
mod tenants;
pub mod cli;

use corelog_harness::zones::TestCluster;

pub type Setup = corelog_steps::security::Setup<TestCluster>;
pub type Secured = corelog_steps::security::Secured<TestCluster>;
