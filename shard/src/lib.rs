//! The per-core runtime of a broker: the event loop, disk I/O, the links to other brokers and the channels
//! between cores. It executes the engine's effects and makes no policy decisions.
//!
//! Modules are listed in dependency order. `core_context` has what the subsystems of a core share, and
//! [`shard`] composes them. `corelog-node` starts an [`event_loop`] for each core, and `corelog-service`
//! provides the [`handlers`] of its connections.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

pub mod randomness;
pub mod disk_queue;
pub mod disk;
pub mod data_loss;
pub mod cpus;
pub mod resources;
pub mod settings;
pub mod counters;
pub mod latency;
pub mod audit;
pub mod log_limiter;
pub mod recent_log;
pub mod stop_signal;
pub mod semaphore;
pub mod memo;
mod memory_pool;
pub mod password_hashing;
pub mod connection_limit;
pub mod tls;
pub mod mesh;
pub mod support_handles;
pub mod resolved_settings;
mod core_context;
pub mod reservation;
pub mod quotas;
pub mod links;
pub mod forwarding;
pub mod shard;
pub mod handlers;
mod acceptor;
mod peer_server;
pub mod event_loop;
