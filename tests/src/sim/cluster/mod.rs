//! The simulated cluster: brokers, network, control plane, clients and fault injection.

pub mod requests;
pub mod broker;
pub mod calls;
pub mod delivery;
mod clients;
pub mod consensus;
mod control_plane;
pub mod fault_budget;
mod trace_format;
mod liveness;
mod groups;
mod readers;
mod shutdown;
mod support;
pub mod faults;
pub mod network;
pub mod objects;
pub mod plan;
mod process;
mod producers;
mod consumers;
pub mod scenarios;
pub mod transactions;
pub mod log_inspection;
mod bootstrap;
pub mod invariants;
pub mod world;
