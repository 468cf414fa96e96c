//! Subcommand implementations, one module per command group.

pub mod acl;
pub mod attention;
pub mod broker;
pub mod canary;
pub mod cluster;
pub mod confirmation;
pub mod consume;
mod creation;
pub mod debug;
pub mod declarations;
pub mod dlq;
pub mod group;
pub mod log;
pub mod migrate;
pub mod mirror;
pub mod profile;
pub mod publish;
pub mod quota;
mod record_format;
pub mod search;
pub mod shell;
mod spool;
pub mod store;
pub mod tenant;
pub mod topic;
pub mod trace;
pub mod transaction;
pub mod tune;
pub mod user;
pub mod zones;

use std::fmt::Display;

use corelog_cli::connection::Bootstrap;
use corelog_cli::{dev_security, http_client};
use corelog_client::core::TopicMetadata;

use crate::failure::Failure;
use crate::units::counted;

/// Rejects `TENANT/TOPIC`. An operator receives the metadata of such a topic but cannot access its
/// records, and the broker's denial does not give the remedy.
fn check_own_topic(topic: &str) -> Result<(), Failure> {
    if !topic.contains('/') {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "invalid topic name {topic}; to access the records of a tenant, log in as one of its users and omit the tenant"
    )))
}

/// Returns a usage error if the topic does not have this partition.
fn check_partition(topic: &str, metadata: &TopicMetadata, partition: i32) -> Result<(), Failure> {
    if metadata.partitions.contains_key(&partition) {
        return Ok(());
    }
    Err(no_such_partition(
        topic,
        partition,
        metadata.partitions.len(),
    ))
}

fn no_such_partition(topic: &str, partition: impl Display, count: usize) -> Failure {
    Failure::usage(format!(
        "topic {topic} has no partition {partition}; it has {}, numbered from 0",
        counted(count, "partition")
    ))
}
