//! The per-core runtime of a broker: the reactor loop, disk I/O, connections and the channels
//! between cores. It executes the engine's effects and makes no policy decisions.
//!
//! Modules are listed in dependency order. `core_context` has what the subsystems of a core share, and
//! [`shard`] composes them. The service layer and the adapters use the shard, and `event_loop` starts them.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

pub mod randomness;
pub mod io_limits;
pub mod disk_queue;
pub mod disk;
pub mod data_directory;
pub mod object_store;
pub mod cpus;
pub mod resources;
pub mod counters;
pub mod latency;
pub mod audit;
pub mod log_limiter;
pub mod stop_signal;
mod write_pace;
mod semaphore;
mod memory_pool;
mod password_hashing;
pub mod connection_limit;
pub mod tls;
pub mod mesh;
pub mod support;
pub mod settings;
mod core_context;
pub mod reservation;
mod quotas;
mod links;
pub mod forwarding;
pub mod shard;
mod socket_buffers;
mod acceptor;
mod service;
pub mod authentication;
pub mod kafka;
pub mod http;
mod peer_server;
mod event_loop;
pub mod broker;

pub use broker::{Broker, BrokerError, BrokerOptions, ClusterOptions, VirtualNodeOptions};
pub use corelog_control::handshake::Secret;
pub use corelog_engine::controller::TopicLimits;
pub use corelog_engine::limits::{
    METADATA_BYTES_MAX, PEER_ROUND_TRIP_MS_MAX, TOPIC_PARTITIONS_MAX,
};
pub use corelog_engine::metadata::ClusterSetting;
pub use corelog_engine::partition::compaction::CompactionSettings;
pub use corelog_engine::producer::ProducerLimits;
pub use corelog_engine::store::StoreSettings;
pub use corelog_net::endpoint::{Endpoint, ListenerAddress};
pub use corelog_net::kafka::loggers::LIBRARY_DIRECTIVES;
pub use corelog_runtime::cost::count_into as count_costs_into;
pub use corelog_runtime::{IoBackend, check_io_uring};
pub use corelog_store::{StoreOptions, directory_url};
pub use corelog_tuning::probe::MachineShare;
pub use io_limits::IoLimits;
pub use resources::{Capacity, ProcessLimits, ResourceOptions};
pub use settings::{AuthenticationMode, AuthenticationOptions};
pub use support::LogFilter;
pub use support::preflight::{SettingsLoader, StartSettings, is_read_once};
pub use support::schema_relay::SchemaRegistryOptions;
pub use support::token_keys::OauthOptions;
pub use tls::{ClientAuth, PeerTlsMode, TlsMode, TlsOptions};
