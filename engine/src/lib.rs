//! The decision logic of a corelog broker, as pure synchronous state machines.
//!
//! The crate is `no_std` and has no access to clocks, files, sockets, threads, randomness or a
//! runtime. Time, random ids and byte buffers are passed in as arguments, and I/O is requested
//! through [`effect::Effect`]s. The simulator drives the same structs that run in production.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub use corelog_base::{
    admission, corruption, disk, encoding, fairness, ids, invariants, limits, mutations,
    partitioner, rejection, time,
};
use corelog_base::{pacer, partition_map};
pub use corelog_log as log;
pub use corelog_metadata::{self as metadata, tenant};

pub mod lag;
pub mod batch_validation;
pub mod catalog;
pub mod producer;
pub mod controller;
pub mod broker;
pub mod failover;
pub mod health;
pub mod load;
pub mod quota;
pub mod request;
pub mod operation;
pub mod group;
pub mod share;
pub mod store;
pub mod tier;
pub mod objects;
mod state_log;
pub mod transaction;
pub mod effect;
pub mod commit_window;
mod context;
pub mod partition;
pub mod core_state;
#[cfg(test)]
mod tests;
