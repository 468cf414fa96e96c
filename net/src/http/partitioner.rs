//! The partitioner in the description of a topic.

use corelog_batch::KeyHash;
use corelog_engine::metadata::placement::RecentConflict;
use corelog_engine::partitioner::{KeyHashes, PartitionerConflict};
use serde::Serialize;

/// Present if the topic checks keys with the hashes of Kafka clients.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct PlacementView {
    /// The partitioners that agree with every stored key. The broker places keys with the first.
    partitioners: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(inline, nullable = false))]
    conflict: Option<ConflictView>,
}

/// The latest publish with another partitioner that a current leader has rejected.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ConflictView {
    /// The partitioner that the producer seems to use: murmur2, crc32, fnv1a or custom.
    partitioner: String,
    rejected_at_ms: u64,
    /// The error that the producer received, with the remedy.
    detail: String,
}

impl PlacementView {
    /// Describes a topic with these candidates.
    pub fn new(candidates: KeyHashes) -> Self {
        let names = candidates.iter().map(KeyHash::name);
        Self {
            partitioners: names.map(String::from).collect(),
            conflict: None,
        }
    }

    /// Adds the latest of the conflicts that the leaders have reported.
    pub fn add_latest(&mut self, conflicts: impl Iterator<Item = RecentConflict>) {
        let latest = conflicts.max_by_key(|recent| recent.time_ms);
        self.conflict = latest.map(|recent| ConflictView {
            partitioner: PartitionerConflict::SUSPECTS[recent.conflict.suspect()].into(),
            rejected_at_ms: recent.time_ms,
            detail: recent.conflict.to_string(),
        });
    }
}
