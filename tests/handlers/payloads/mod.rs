//! Large payloads, as specified in `docs/large-payloads.md`.

mod client;
mod http;
mod kafka;
mod lifecycle;
mod tenants;

type Fixture = corelog_steps::payloads::Fixture<corelog_fixture::Cluster>;
