//! The Kafka API: converts Kafka requests to engine requests, and engine results to Kafka
//! responses. `docs/kafka.md` describes the behavior that clients depend on.
//!
//! Each submodule handles one family of APIs. The shard performs all I/O and waiting.
//!
//! Invariants:
//! 1. Strings and blobs passed to the engine are copied, so engine state never keeps a request
//!    frame alive. Only record batches are slices of their frame.
//! 2. Results are returned in request order, regardless of the order in which the engine completes
//!    them.

pub mod acls;
mod addressing;
pub mod client_quotas;
pub mod cluster;
pub mod configs;
pub mod fetch;
pub mod fetch_session;
pub mod group_heartbeats;
pub mod group_offsets;
pub mod groups;
pub mod loggers;
pub mod logs;
pub mod offset_deletion;
pub mod offsets;
pub mod partitions;
pub mod produce;
pub mod replicas;
pub mod scram_credentials;
pub mod share_fetch;
pub mod share_pace;
pub mod share_session;
#[cfg(test)]
mod tests;
mod topic_key;
pub mod describe_partitions;
pub mod topics;
pub mod transactions;

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::BrokerId;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_wire::{ErrorCode, WireString};

pub use addressing::{Addressing, NODE_LISTENERS, NODE_STRIDE};
pub use topic_key::TopicKey;

/// The name of the listener advertised to Kafka clients.
pub const LISTENER: &str = "kafka";

/// The optional second Kafka listener, for clients in another network (KIP-103).
pub const EXTERNAL_LISTENER: &str = "kafka-external";

/// Returns the Kafka error code for a rejection.
pub fn error_code(rejection: Rejection) -> ErrorCode {
    ErrorCode(rejection.kafka_code())
}

/// Returns the Kafka error code and error message for a result.
pub fn error_code_and_message<T>(
    outcome: &Result<T, DetailedRejection>,
) -> (ErrorCode, Option<WireString>) {
    match outcome {
        Ok(_) => (ErrorCode::NONE, None),
        Err(rejection) => (
            error_code(rejection.rejection),
            Some(WireString::from(rejection.detail.as_str())),
        ),
    }
}

fn invalid_request(detail: impl Into<String>) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidRequest, detail)
}

/// The error for an entry that a request repeats.
pub fn duplicate_entry() -> DetailedRejection {
    invalid_request("duplicate entry in the request")
}

/// Iterates over the first item for each key, in order, so that a repeated request entry produces
/// only one response entry.
pub fn unique_by<T, K: Ord>(items: &[T], key: impl Fn(&T) -> K) -> impl Iterator<Item = &T> {
    let mut seen = BTreeSet::new();
    items.iter().filter(move |item| seen.insert(key(item)))
}

/// Returns the first item for each key, in order, paired with an error if the key is repeated and
/// therefore ambiguous.
pub fn reject_duplicates<'a, T, K: Ord>(
    items: &'a [T],
    key: impl Fn(&'a T) -> K,
) -> Vec<(&'a T, Result<(), DetailedRejection>)> {
    let mut counts: BTreeMap<K, usize> = BTreeMap::new();
    for item in items {
        *counts.entry(key(item)).or_default() += 1;
    }
    let unique = items.iter().filter_map(|item| {
        let result = match counts.remove(&key(item))? {
            1 => Ok(()),
            _ => Err(duplicate_entry()),
        };
        Some((item, result))
    });
    unique.collect()
}

/// A Kafka node advertised to clients. See [`Addressing`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node id.
    pub id: i32,
    /// Host name or address.
    pub host: WireString,
    /// Port.
    pub port: i32,
    /// The broker's zone.
    pub rack: WireString,
}

/// Converts a broker id to a Kafka node id.
pub fn node_id(broker: BrokerId) -> i32 {
    i32::try_from(broker.get()).unwrap_or(i32::MAX)
}
