//! The arguments and results of the steps of a listing, a check and a restore.

use std::collections::BTreeMap;

/// What to check.
#[derive(Debug)]
pub struct CheckOptions {
    /// Limits the check to this topic, given as `name` or `tenant/name`.
    pub topic: Option<String>,
    /// Whether to read all data and verify its checksums.
    pub is_deep: bool,
}

/// What to restore.
#[derive(Debug)]
pub struct RestoreOptions {
    /// The cluster that stored the original topic, in hexadecimal.
    pub cluster_id: String,
    /// The id of the original topic, in hexadecimal.
    pub topic_id: String,
    /// The tenant of the new topic.
    pub tenant: String,
    /// The name of the new topic.
    pub name: String,
    /// The number of replicas per partition, or `None` for the broker's default.
    pub replication_factor: Option<u8>,
    /// Settings that replace those of the original topic.
    pub settings: BTreeMap<String, String>,
    /// Whether to create the topic even if objects are missing or corrupt.
    pub accept_loss: bool,
}

/// The result of one step of a check or a restore.
#[derive(Debug, Default)]
pub struct Progress {
    /// The number of objects that this step has processed.
    pub objects: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The size of all segments in bytes. Only the first step has it.
    pub total_bytes: Option<u64>,
    /// The objects that need attention.
    pub findings: Vec<Finding>,
    /// The id of the topic that a restore creates.
    pub topic_id: Option<String>,
    /// Set by the first step of a restore, and by the one that creates the topic.
    pub restored: Option<RestoredTopic>,
    /// Identifies the next step, unless this was the last.
    pub next_token: Option<String>,
}

/// The settings of a restored topic, and their effect on its records.
#[derive(Debug)]
pub struct RestoredTopic {
    /// The retention limits, the partitioner and all explicit settings.
    pub settings: BTreeMap<String, String>,
    /// The partitions whose oldest records retention deletes at once.
    pub trimmed_partitions: Vec<u32>,
    /// When the oldest records expire, in Unix milliseconds.
    pub first_expiry_ms: Option<u64>,
}

/// An object that needs attention.
#[derive(Debug)]
pub struct Finding {
    /// What is wrong.
    pub kind: FindingKind,
    /// The path below `object_store_url`.
    pub path: String,
    /// The topic as `tenant/name`, if it is known.
    pub topic: Option<String>,
    /// An explanation.
    pub detail: String,
}

/// What is wrong with an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindingKind {
    /// It is needed, but does not exist.
    Missing,
    /// It has the wrong size or content.
    Corrupt,
    /// Nothing refers to it.
    Orphan,
}

/// One page of the topics in the store, ordered by cluster id and topic id.
#[derive(Debug, Default)]
pub struct TopicPage {
    /// May be empty even if another page follows.
    pub topics: Vec<StoredTopic>,
    /// Identifies the next page, unless this is the last.
    pub next_token: Option<String>,
}

/// A tiered topic in the store.
#[derive(Debug)]
pub struct StoredTopic {
    /// The first id of the cluster that stored the topic.
    pub cluster_id: String,
    /// Whether that is this cluster.
    pub is_own_cluster: bool,
    /// Whether the objects are the copies of a restore that has not created its topic.
    pub is_unfinished_restore: bool,
    /// The topic id.
    pub topic_id: String,
    /// What the store has of the topic, or the reason why a manifest or its state is unreadable.
    pub contents: Result<StoredContents, String>,
}

/// What the store has of a topic.
#[derive(Debug, Default)]
pub struct StoredContents {
    /// The tenant.
    pub tenant: String,
    /// The topic name.
    pub name: String,
    /// The partition count.
    pub partitions: u32,
    /// The partitions without records in the store.
    pub empty_partitions: Vec<u32>,
    /// The partitions whose newest manifest is corrupt.
    pub corrupt_partitions: Vec<u32>,
    /// The size of the segments in bytes.
    pub bytes: u64,
    /// The time of the last change that has reached the store, in Unix milliseconds.
    pub updated_at_ms: i64,
}
