//! Test infrastructure: process harnesses, a simulator, fault injection, a fuzzer and a model
//! checker.

pub mod access;
pub mod broker;
pub mod certificates;
pub mod clients;
pub mod container;
pub mod crash;
pub mod delivery;
pub mod fuzz;
pub mod architecture;
pub mod http;
pub mod issuer;
pub mod kafka;
pub mod message_api;
pub mod object_store;
pub mod package_index;
pub mod power_cut;
pub mod scratch;
pub mod sim;
pub mod wait;
pub mod zones;
pub mod model;
