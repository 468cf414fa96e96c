//! Tests of TLS, authentication, authorization, tenants and quotas.

mod access_matrix;
pub mod authorization;
mod authentication;
mod procedures;
mod tokens;
mod fairness;
mod hot_keys;
mod kafka_conformance;
mod listeners;
mod peer_tls;
mod quotas;
mod third_party_clients;
mod tls;
mod tenants;
pub mod cli;

use corelog_harness::zones::TestCluster;

pub type Setup = corelog_steps::security::Setup<TestCluster>;
pub type Secured = corelog_steps::security::Secured<TestCluster>;
