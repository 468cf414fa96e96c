//! The decision logic of a corelog broker, as pure synchronous state machines.
//!
//! The crate is `no_std` and has no access to clocks, files, sockets, threads, randomness or a
//! runtime. Time, random ids and byte buffers are passed in as arguments, and I/O is requested
//! through [`effect::Effect`]s. The simulator drives the same structs that run in production.
//!
//! The modules are declared in layers, from the lowest to the highest. A module uses only its own
//! layer and those before it, and no two modules use each other.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub use corelog_base::{
    admission, corruption, disk, drive, encoding, fairness, ids, invariants, limits, mutations,
    partitioner, rejection, shell, time,
};
use corelog_base::{pacer, partition_map};
pub use corelog_log as log;
pub use corelog_metadata::{self as metadata, tenant};

// Types and policies that need no partition.
pub mod producer;
pub mod batch_validation;
pub mod load;
pub mod vitals;
pub mod disk_space;
pub mod cluster_clock;
pub mod health;
pub mod failover;
pub mod lag;
pub mod quota;
pub mod catalog;
pub mod store;
mod group_settings;
mod share_settings;
mod report;
mod request_table;

// Partitions.
pub mod partition;
use partition::context;
pub mod tier;

// Coordinators and delivery. Each defines its own requests, and the calls that it makes.
pub mod state_log;
pub mod group;
pub mod share;
pub mod trace;
pub mod objects;
pub mod transaction;

// The core, with the enums that list all its inputs and outputs, and the controller.
pub mod request;
pub mod operation;
pub mod effect;
pub mod intake;
pub mod fetch_interest;
pub mod core_state;
pub mod controller;
pub mod broker;

#[cfg(test)]
mod tests;
