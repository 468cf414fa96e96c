//! The per-core runtime of a broker: the reactor loop, disk I/O, connections and the channels
//! between cores. It executes the engine's effects and makes no policy decisions.
//!
//! Modules are listed in dependency order.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

pub mod randomness;
pub mod data_directory;
pub mod io_limits;
pub mod disk;
pub mod disk_queue;
pub mod resources;
pub mod counters;
pub mod audit;
pub mod log_limiter;
pub mod mesh;
pub mod support;
pub mod stop_signal;
pub mod connection_limit;
mod memory_pool;
pub mod reservation;
mod semaphore;
pub mod forwarding;
mod acceptor;
mod links;
pub mod tls;
pub mod authentication;
mod quotas;
pub mod shard;
mod service;
pub mod kafka;
pub mod http;
pub mod object_store;
pub mod broker;

pub use authentication::{AuthenticationMode, AuthenticationOptions, OauthOptions};
pub use broker::{Broker, BrokerError, BrokerOptions, ClusterOptions, VirtualNodeOptions};
pub use corelog_control::handshake::Secret;
pub use corelog_engine::controller::TopicLimits;
pub use corelog_engine::limits::{METADATA_BYTES_MAX, TOPIC_PARTITIONS_MAX};
pub use corelog_engine::partition::compaction::CompactionSettings;
pub use corelog_engine::producer::ProducerLimits;
pub use corelog_engine::store::StoreSettings;
pub use corelog_net::endpoint::{Endpoint, ListenerAddress};
pub use corelog_runtime::cost::count_into as count_costs_into;
pub use corelog_runtime::{IoBackend, MachineShare, check_io_uring};
pub use corelog_store::{StoreOptions, directory_url};
pub use io_limits::IoLimits;
pub use resources::{Capacity, ProcessLimits, ResourceOptions};
pub use tls::{ClientAuth, PeerTlsMode, TlsMode, TlsOptions};
