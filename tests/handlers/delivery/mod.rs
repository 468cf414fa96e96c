//! Share groups, retries and dead letters, as specified in `docs/delivery.md`.

mod attention;
mod consequences;
mod counted;
mod dead_letter_topics;
mod dead_letters;
mod deduplication;
mod descriptions;
mod disk_space;
mod forwarding;
mod growth;
mod holds;
mod http;
mod kafka;
mod kept_settings;
mod losses;
mod many_cores;
mod native_client;
mod order_changes;
mod order_defaults;
mod ordered_publishes;
mod removal;
mod resets;
mod runs;
mod subscriptions;
mod suspects;
mod tenants;
mod trace;
mod transactions;
mod workers;

use corelog_fixture::Cluster;

pub type Fixture = corelog_steps::delivery::Fixture<Cluster>;
