//! The Kafka face: what Kafka's messages ask the engine, and how the engine's answers read as
//! Kafka's messages. `docs/KAFKA.md` says what clients need of them.
//!
//! Nothing here waits, sends or stores; the shard does. One module for each family of calls.
//!
//! Invariants:
//! 1. Text and blobs that leave here for the engine are copies: no engine state keeps a frame alive.
//!    Record batches alone are slices of their frame.
//! 2. Answers come in the order of what was asked, whatever order the engine answered in.

pub mod access;
mod addressing;
pub mod cluster;
pub mod configs;
pub mod fetch;
pub mod fetch_session;
pub mod group_offsets;
pub mod groups;
pub mod logs;
pub mod offset_deletion;
pub mod offsets;
pub mod partitions;
pub mod produce;
pub mod replicas;
#[cfg(test)]
mod tests;
mod topic_key;
pub mod topic_parts;
pub mod topics;

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::identity::BrokerId;
use corelog_engine::metadata::Refusal;
use corelog_engine::rejection::Rejection;
use corelog_wire::{ErrorCode, WireString};

pub use addressing::{Addressing, NODE_LISTENERS, NODE_STRIDE};
pub use topic_key::{TopicKey, partition_of};

/// The listener that Kafka clients are told of.
pub const LISTENER: &str = "kafka";

/// The optional second Kafka listener, for clients in another network (KIP-103).
pub const EXTERNAL_LISTENER: &str = "kafka-external";

/// The code of a refusal.
pub fn error_code(rejection: Rejection) -> ErrorCode {
    ErrorCode(rejection.kafka_code())
}

/// The code of an outcome.
pub fn outcome_code<T>(outcome: &Result<T, Rejection>) -> ErrorCode {
    match outcome {
        Ok(_) => ErrorCode::NONE,
        Err(rejection) => error_code(*rejection),
    }
}

/// The code of an outcome, and what is to be said beside it.
pub fn outcome_text<T>(outcome: &Result<T, Refusal>) -> (ErrorCode, Option<WireString>) {
    match outcome {
        Ok(_) => (ErrorCode::NONE, None),
        Err(refusal) => (
            error_code(refusal.rejection),
            Some(WireString::from(refusal.detail.as_str())),
        ),
    }
}

/// Everything that a request names, each thing once and in its order: one answer tells all there is to tell of it, however
/// often it is named.
pub fn each_once<T, K: Ord>(named: &[T], key: impl Fn(&T) -> K) -> impl Iterator<Item = &T> {
    let mut seen = BTreeSet::new();
    named.iter().filter(move |one| seen.insert(key(one)))
}

/// Everything that a request names, each thing once and in its order, with a refusal for what it names more often: there is
/// no telling which of them is meant.
pub fn distinct<'a, T, K: Ord>(
    named: &'a [T],
    key: impl Fn(&'a T) -> K,
) -> Vec<(&'a T, Result<(), Refusal>)> {
    let mut counts: BTreeMap<K, usize> = BTreeMap::new();
    for one in named {
        *counts.entry(key(one)).or_default() += 1;
    }
    let first = named.iter().filter_map(|one| {
        let once = match counts.remove(&key(one))? {
            1 => Ok(()),
            _ => Err(Refusal::new(
                Rejection::InvalidRequest,
                "the request names it more than once",
            )),
        };
        Some((one, once))
    });
    first.collect()
}

/// Whom clients connect to: see [`Addressing`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its id.
    pub id: i32,
    /// Host name or address.
    pub host: WireString,
    /// Port.
    pub port: i32,
    /// Its zone.
    pub rack: WireString,
}

/// A broker's id on the wire.
pub fn node_id(broker: BrokerId) -> i32 {
    i32::try_from(broker.get()).unwrap_or(i32::MAX)
}
