//! The decision logic of a corelog broker, as pure synchronous state machines.
//!
//! The crate is `no_std` and has no access to clocks, files, sockets, threads, randomness or a
//! runtime. Time, random ids and byte buffers are passed in as arguments, and I/O is requested
//! through [`effect::Effect`]s. The simulator drives the same structs that run in production.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;
// The virtual disk is also compiled into `corelog-tests`, and refers to this crate by name.
#[cfg(test)]
extern crate self as corelog_engine;

pub mod lag;
pub mod limits;
pub mod encoding;
pub mod ids;
pub mod time;
pub mod disk;
pub mod corruption;
pub mod rejection;
pub mod tenant;
pub mod admission;
pub mod batch_validation;
pub mod metadata;
pub mod catalog;
pub mod producer;
pub mod log;
pub mod controller;
pub mod broker;
pub mod failover;
pub mod fairness;
pub mod health;
pub mod load;
pub mod quota;
pub mod request;
pub mod operation;
pub mod group;
pub mod share;
pub mod store;
mod pacer;
mod partition_map;
pub mod tier;
pub mod objects;
mod state_log;
pub mod transaction;
pub mod effect;
pub mod commit_window;
mod context;
pub mod partition;
pub mod core_state;
