//! The parts of a broker that no record passes through: startup and shutdown, the data directories and their
//! drives, and the support thread. [`Broker`] starts the cores of `corelog-shard`.
//!
//! An `async fn` or a generic function is compiled into the crate that uses it. This crate therefore reaches the
//! cores and Raft only through plain functions and boxed futures. Modules are listed in dependency order.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

use corelog_shard::{
    audit, connection_limit, data_loss, disk, event_loop, handlers, mesh, password_hashing,
    randomness, resources, settings, support_handles, tls,
};

mod io_limits;
pub mod data_directory;
pub mod object_store;
mod cpus;
mod socket_buffers;
mod support;
mod authentication;
mod broker;

pub use authentication::{AuthenticationMode, AuthenticationOptions};
pub use broker::{Broker, BrokerError, BrokerOptions, ClusterOptions, VirtualNodeOptions};
pub use corelog_control::handshake::Secret;
pub use corelog_engine::controller::TopicLimits;
pub use corelog_engine::limits::{
    METADATA_BYTES_MAX, PEER_ROUND_TRIP_MS_MAX, TOPIC_PARTITIONS_MAX,
};
pub use corelog_engine::metadata::{ClusterSetting, FeatureRange};
pub use corelog_engine::partition::compaction::CompactionSettings;
pub use corelog_engine::producer::ProducerLimits;
pub use corelog_engine::store::StoreSettings;
pub use corelog_net::endpoint::{Endpoint, ListenerAddress};
pub use corelog_net::kafka::loggers::LIBRARY_DIRECTIVES;
pub use corelog_runtime::cost::count_into as count_costs_into;
pub use corelog_runtime::{IoBackend, check_io_uring};
pub use corelog_shard::resources::{Capacity, ProcessLimits, ResourceOptions};
pub use corelog_shard::tls::{ClientAuth, PeerTlsMode, TlsMode, TlsOptions};
pub use corelog_store::{StoreOptions, directory_url, redact_urls};
pub use corelog_tuning::probe::MachineShare;
pub use io_limits::IoLimits;
pub use support::LogFilter;
pub use support::preflight::{SettingsLoader, StartSettings, is_read_once};
pub use support::schema_relay::SchemaRegistryOptions;
pub use support::token_keys::OauthOptions;
