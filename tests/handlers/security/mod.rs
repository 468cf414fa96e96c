//! Tests of authentication, authorization and quotas.

mod access_matrix;
mod authentication;
mod authorization;
mod definitions;
mod kafka_conformance;
mod latency;
mod metrics;
mod native_client;
mod pipelining;
mod previews;
mod quotas;
mod schemas;
mod tls;
mod tokens;

use corelog_fixture::Cluster;

pub type Setup = corelog_steps::security::Setup<Cluster>;
pub type Secured = corelog_steps::security::Secured<Cluster>;
