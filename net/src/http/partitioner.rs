//! The partitioner in the description of a topic.

use corelog_api::topics as api;
use corelog_batch::KeyHash;
use corelog_engine::metadata::placement::RecentConflict;
use corelog_engine::partitioner::{KeyHashes, PartitionerConflict};

pub use corelog_api::topics::KeyPlacement as PlacementView;

/// Describes a topic with these candidates.
pub fn placement_view(candidates: KeyHashes) -> PlacementView {
    let names = candidates.iter().map(KeyHash::name);
    PlacementView {
        partitioners: names.map(String::from).collect(),
        conflict: None,
    }
}

/// Adds the latest of the conflicts that the leaders have reported.
pub fn add_latest_conflict(
    placement: &mut PlacementView,
    conflicts: impl Iterator<Item = RecentConflict>,
) {
    let latest = conflicts.max_by_key(|recent| recent.time_ms);
    placement.conflict = latest.map(|recent| api::PartitionerConflict {
        partitioner: PartitionerConflict::SUSPECTS[recent.conflict.suspect()].into(),
        rejected_at_ms: recent.time_ms,
        detail: recent.conflict.to_string(),
    });
}
