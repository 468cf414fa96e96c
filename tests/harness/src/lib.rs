//! Test infrastructure: Kafka and HTTP clients, broker processes and fault injection.

pub mod access;
pub mod broker;
pub mod certificates;
pub mod clients;
pub mod container;
pub mod http;
pub mod issuer;
pub mod kafka;
pub mod loop_disk;
pub mod message_api;
pub mod network;
pub mod object_store;
pub mod package_index;
pub mod power_cut;
pub mod reference;
pub mod scratch;
pub mod threads;
pub mod wait;
pub mod zones;
