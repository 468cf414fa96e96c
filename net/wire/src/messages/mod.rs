//! Message schemas, in the syntax of the `definition` module. Field names, order and version ranges
//! follow the public Apache Kafka protocol specification.

mod access;
mod cluster;
mod configs;
mod fetch;
mod group;
mod group_administration;
mod group_heartbeat;
mod group_offsets;
mod logs;
mod mirror;
mod nullable;
mod objects;
mod offsets;
mod produce;
mod quorum;
mod replicas;
mod sasl;
mod share_fetch;
mod share_offsets;
mod topics;
mod transactions;

pub use access::*;
pub use cluster::*;
pub use configs::*;
pub use fetch::*;
pub use group::*;
pub use group_administration::*;
pub use group_heartbeat::*;
pub use group_offsets::*;
pub use logs::*;
pub use mirror::*;
pub use objects::*;
pub use offsets::*;
pub use produce::*;
pub use quorum::*;
pub use replicas::*;
pub use sasl::*;
pub use share_fetch::*;
pub use share_offsets::*;
pub use topics::*;
pub use transactions::*;
