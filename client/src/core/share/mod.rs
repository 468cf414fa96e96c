//! The state of a share consumer (KIP-932): fetch scheduling, leases and settlements.
//!
//! The requests use corelog's receipts instead of share sessions, so that a lease can be settled
//! after a reconnect or a failover.

mod fetcher;
mod leases;
mod message;
#[cfg(test)]
mod tests;

use corelog_wire::{ShareRequestPartition, ShareRequestTopic, Uuid, WireString};

pub(crate) use self::fetcher::{Fetcher, PROBE_WAIT_MS, PendingFetch};
pub(crate) use self::leases::{DeliveryId, Leases, PendingSettlements};
pub use self::message::{LossReason, LostLease, Message, MessageVersion, Nack, ShareCounts};
use super::StartAt;

/// An acknowledgment or a negative acknowledgment.
pub(crate) type Settlement = Result<(), Nack>;

/// Settings of a share consumer. Retry limits and ordering are settings of the topic and the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareSettings {
    /// The group id.
    pub group: WireString,
    /// The topics to consume.
    pub topics: Vec<WireString>,
    /// Where the group starts in a topic that it has not read. `None` uses the group's
    /// `share.auto.offset.reset`, which is the earliest message by default. [`StartAt::Offset`] is not supported.
    pub start: Option<StartAt>,
    /// The duration of a lease and of each extension, from 100 to 3,600,000 milliseconds. `None` uses
    /// the group's `share.record.lock.duration.ms`.
    pub lease_ms: Option<u32>,
    /// The most consecutive messages of one ordered key that are leased together; 4,096 by default. They are
    /// still delivered one at a time, and slow handlers get shorter runs. With 1, nothing is leased in advance.
    pub run_length_max: u16,
    /// Maximum bytes per fetch response. The first message is returned even if it is larger.
    pub fetch_bytes_max: i32,
    /// Maximum decompressed size of a batch, in bytes.
    pub decompressed_bytes_max: usize,
    /// How often the consumer checks for added partitions, in milliseconds.
    pub metadata_max_age_ms: u64,
    /// Whether a payload in the object store is loaded into the message's value before delivery. With
    /// `false`, such a message has no value, and the application streams [`Message::stored_payload`].
    pub load_payloads: bool,
}

impl ShareSettings {
    /// Creates the default settings for a group and its topics.
    pub fn new(group: &str, topics: &[&str]) -> Self {
        Self {
            group: group.into(),
            topics: topics.iter().map(|&topic| topic.into()).collect(),
            start: None,
            lease_ms: None,
            run_length_max: 4_096,
            fetch_bytes_max: 16 << 20,
            decompressed_bytes_max: corelog_batch::BATCH_DECOMPRESSED_BYTES_MAX,
            metadata_max_age_ms: 30_000,
            load_payloads: true,
        }
    }
}

/// Appends a partition to a request. The partitions of a topic must be appended consecutively.
fn push_partition(
    topics: &mut Vec<ShareRequestTopic>,
    topic_id: Uuid,
    partition: ShareRequestPartition,
) {
    match topics.last_mut() {
        Some(last) if last.topic_id == topic_id => last.partitions.push(partition),
        _ => topics.push(ShareRequestTopic {
            topic_id,
            partitions: vec![partition],
        }),
    }
}
