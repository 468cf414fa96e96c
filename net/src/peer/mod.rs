//! Encoding of inter-broker messages: [`replication`] between replicas, [`forward`] for requests
//! forwarded to a partition leader, and [`controller`] between brokers and the controller.
//!
//! Replication and controller messages are rkyv archives. They are accepted only from authenticated
//! peers and decoded with full validation. Their contents remain untrusted: the engine validates
//! batches, epochs and offsets when it uses them.

pub mod replication;
pub mod controller;
pub mod forward;
#[cfg(test)]
mod tests;

use std::fmt;

use corelog_engine::ids::{LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex, TopicId};

/// A message is malformed, too large, or from an incompatible version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodecError(String);

impl fmt::Display for CodecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "malformed peer message: {}", self.0)
    }
}

impl std::error::Error for CodecError {}

impl CodecError {
    fn new(detail: impl fmt::Display) -> Self {
        Self(detail.to_string())
    }
}

/// A topic id and a partition number.
type WirePartitionId = ([u8; 16], u32);

fn partition_to_wire(partition: PartitionId) -> WirePartitionId {
    (partition.topic.0, partition.partition.0)
}

fn partition_from_wire((topic, index): WirePartitionId) -> PartitionId {
    PartitionId {
        topic: TopicId(topic),
        partition: PartitionIndex(index),
    }
}

fn epoch(value: u32) -> LeaderEpoch {
    LeaderEpoch(value)
}

fn log_id_from_wire(id: [u8; 16]) -> LogId {
    LogId(id)
}

fn offset(value: u64) -> Offset {
    Offset(value)
}
