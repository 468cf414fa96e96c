//! The parts of a broker that no record passes through: its startup and shutdown, the data directories and their
//! drives, and the support thread. [`Broker`] starts the cores of `corelog-shard`.
//!
//! An `async fn` or a generic function is compiled into the crate that uses it. This crate therefore reaches the
//! cores and Raft only through plain functions and boxed futures. Modules are listed in dependency order.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

use corelog_shard::{
    audit, connection_limit, data_loss, disk, event_loop, handlers, mesh, password_hashing,
    randomness, resources, settings, support_handles, tls,
};

pub mod data_directory;
pub mod object_store;
mod cpus;
mod socket_buffers;
mod support;
mod broker;

pub use broker::{Broker, BrokerError, BrokerOptions};
pub use corelog_control::handshake::Secret;
pub use corelog_engine::metadata::{ClusterSetting, FeatureRange};
pub use corelog_net::endpoint::Endpoint;
pub use corelog_net::kafka::loggers::LIBRARY_DIRECTIVES;
pub use corelog_runtime::cost::count_into as count_costs_into;
pub use corelog_runtime::{IoBackend, check_io_uring};
pub use corelog_shard::settings::{
    AuthenticationMode, AutoOr, ClientAuth, ClusterOptions, List, PeerTlsMode, Setting, Settings,
    SettingsError, TlsMode, VirtualNodeOptions,
};
pub use corelog_store::{directory_url, redact_urls};
pub use corelog_tuning::probe::MachineShare;
pub use support::LogFilter;
pub use support::preflight::{SettingsLoader, StartSettings, is_read_once};
