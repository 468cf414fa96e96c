//! The remote tier of a partition, as recorded in the metadata. The manifest in the object store lists its segments.
//!
//! Invariants:
//! 1. Only the leader of the current epoch changes a remote log.
//! 2. `start` never decreases and is at most `end`. A manifest exists exactly if they differ.
//! 3. `version` increases whenever the manifest changes, so of two changes planned on one version at most one applies.

use corelog_base::ids::{LeaderEpoch, Offset};
use minicbor::{Decode, Encode};

/// The offsets of a partition that are in object storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RemoteLog {
    /// The log start offset of both tiers.
    #[n(0)]
    pub start: Offset,
    /// The offset up to which the copy is verified. Replicas may delete the local records below it.
    #[n(1)]
    pub end: Offset,
    /// The leader epoch of the record before `end`.
    #[n(2)]
    pub end_epoch: Option<LeaderEpoch>,
    /// The version of the manifest.
    #[n(3)]
    pub version: u64,
    /// The current manifest.
    #[n(4)]
    pub manifest: Option<ManifestSummary>,
    /// Whether `cluster recover` may have lost later changes. The leader then adopts the newest manifest in the store.
    #[n(5)]
    pub is_stale: bool,
}

/// The name of a manifest, and the values with which retention is decided without reading it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ManifestSummary {
    /// The leader epoch in which the manifest was written.
    #[n(0)]
    pub epoch: LeaderEpoch,
    /// The random id of the attempt that wrote it.
    #[n(1)]
    pub attempt: u64,
    /// The log start offset at that time.
    #[n(2)]
    pub start: Offset,
    /// The size of all segments, in bytes.
    #[n(3)]
    pub bytes: u64,
    /// The size of the oldest segment, in bytes.
    #[n(4)]
    pub first_bytes: u64,
    /// The time of the last append to the oldest segment, in milliseconds.
    #[n(5)]
    pub first_append_ms: u64,
    /// An upper bound of the record timestamps, in milliseconds.
    #[n(6)]
    pub max_timestamp_ms: i64,
}

/// A change to a [`RemoteLog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RemoteChange {
    /// Deletes the records below this offset, and creates the remote log if necessary. The epoch is that of the
    /// preceding record, and is needed only if no remote record remains.
    #[n(0)]
    Start(#[n(0)] Offset, #[n(1)] Option<LeaderEpoch>),
    /// Replaces the remote log if it has this version. A later log start offset is kept.
    #[n(1)]
    Replace(#[n(0)] u64, #[n(1)] RemoteLog),
}

impl RemoteLog {
    /// The size of the remote segments, in bytes.
    pub fn bytes(&self) -> u64 {
        self.manifest.map_or(0, |manifest| manifest.bytes)
    }

    /// Whether the store has, or may have, records of the partition.
    pub fn has_records(&self) -> bool {
        self.manifest.is_some() || self.is_stale
    }

    /// Raises the log start offset. `epoch` is that of the record before it. The manifest is dropped if no record remains.
    pub fn advance_start(&mut self, start: Offset, epoch: Option<LeaderEpoch>) {
        self.start = self.start.max(start);
        if self.start > self.end {
            self.end = self.start;
            self.end_epoch = epoch;
        } else if self.start < self.end || self.manifest.is_none() {
            return;
        }
        self.manifest = None;
        self.version = self.version.saturating_add(1);
    }

    pub(crate) fn changed(mut self, change: RemoteChange) -> Option<Self> {
        match change {
            RemoteChange::Start(..) if self.is_stale => return None,
            RemoteChange::Start(start, epoch) => self.advance_start(start, epoch),
            RemoteChange::Replace(version, mut next) => {
                let is_valid = version == self.version
                    && (next.version > version || (self.is_stale && next.version == version))
                    && next.start <= next.end
                    && next.manifest.is_some() == (next.start < next.end);
                if !is_valid {
                    return None;
                }
                next.advance_start(self.start, self.end_epoch);
                self = next;
            }
        }
        Some(self)
    }
}
