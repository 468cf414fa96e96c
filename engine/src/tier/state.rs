//! Keeps the store's copy of a topic's metadata current, so that a restore does not depend on the last upload.
//!
//! The leader of partition 0 writes a [`TopicState`] when its epoch begins and after every change. An upload can take
//! minutes, so it writes a state that becomes due between two of its parts. With each search for orphans it reads the state
//! again, and replaces it if it is missing or corrupt.
//!
//! Invariants:
//! 1. The name of a state starts with a pair of numbers that never decreases in the metadata log, so the last name in a listing is
//!    the newest state, whichever leader wrote it and whenever the write arrived.
//! 2. A state is deleted only after a newer one has been read back, or with its topic.

use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use super::format::{Kind, ObjectName, TopicDescription};
use crate::ids::{LeaderEpoch, PartitionId, PartitionIndex};
use crate::metadata::slots::SlotMap;
use crate::metadata::{Image, RemoteLog, Topic};
use crate::time::Monotonic;

/// The minimum interval between two writes of the same revision, in milliseconds. Uploads and retention change the state of a large
/// topic all the time, and the manifests have most of those changes anyway.
const PAUSE_MS: u64 = 5_000;

/// The metadata of a topic that a restore needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TopicState {
    /// The name, the partition count and the settings.
    #[n(0)]
    pub description: TopicDescription,
    /// The remote log of each partition. Later uploads are only in the manifests.
    #[n(1)]
    pub logs: Vec<RemoteLog>,
    /// The slot table and the cutovers.
    #[n(2)]
    pub slot_map: Option<SlotMap>,
}

impl TopicState {
    pub(super) fn new(image: &Image, topic: &Topic) -> Self {
        let remote_logs = topic.partitions.iter().map(|partition| &partition.remote);
        Self {
            description: TopicDescription::new(image, topic),
            logs: remote_logs
                .map(|log| log.as_deref().copied().unwrap_or_default())
                .collect(),
            slot_map: topic.slot_map.as_deref().cloned(),
        }
    }

    /// Whether the partition had records above `stored`, the log of its newest manifest in the store.
    pub fn lacks_manifest(&self, partition: usize, stored: &RemoteLog) -> bool {
        let recorded = self.logs.get(partition);
        recorded.is_some_and(|log| log.manifest.is_some() && log.end > stored.end)
    }

    /// The log with which a partition is restored: `stored` without the deleted records. A partition without a manifest
    /// continues after its last known offset.
    pub fn restored_log(&self, partition: usize, mut stored: RemoteLog) -> RemoteLog {
        let recorded = self.logs.get(partition).copied().unwrap_or_default();
        let start = stored.manifest.map_or(recorded.end, |_| recorded.start);
        stored.advance_start(start, recorded.end_epoch);
        stored
    }
}

/// The name of the topic's current state (invariant 1). The second number grows with every log start offset and every
/// change of a manifest. The end offset would not do, because the deletion of the remote tier lowers it.
pub(super) fn state_name(topic: &Topic, epoch: LeaderEpoch, attempt: u64) -> ObjectName {
    let partitions = topic.partitions.iter();
    let logs = partitions.filter_map(|partition| partition.remote.as_deref());
    let progress = logs.map(|log| log.start.0.saturating_add(log.version));
    ObjectName {
        kind: Kind::State,
        base: topic.revision,
        end: progress.fold(0, u64::saturating_add),
        epoch,
        attempt,
    }
}

/// Decides when a leader writes the state of its topic.
#[derive(Debug, Default)]
pub(super) struct StateSchedule {
    /// The last state that was verified in this leader epoch.
    stored: Option<ObjectName>,
    is_due: bool,
    /// Whether `stored` is to be read again.
    needs_check: bool,
    /// The revision of the last attempt, and the earliest time of another attempt with that revision.
    revision: u64,
    next_attempt: Monotonic,
}

impl StateSchedule {
    /// Compares the stored state with the metadata.
    pub fn refresh(&mut self, id: PartitionId, image: &Image, now: Monotonic) {
        if id.partition != PartitionIndex::ZERO {
            return;
        }
        let Some(topic) = image.topic(id.topic) else {
            return;
        };
        let current = state_name(topic, LeaderEpoch::ZERO, 0);
        let is_current =
            |stored: ObjectName| (stored.base, stored.end) == (current.base, current.end);
        if self.stored.is_some_and(is_current) {
            self.is_due = false;
        } else if current.base != self.revision || now >= self.next_attempt {
            self.is_due = true;
            self.revision = current.base;
        }
    }

    pub fn is_due(&self) -> bool {
        self.is_due
    }

    pub fn on_started(&mut self, now: Monotonic) {
        self.is_due = false;
        self.next_attempt = now.plus_ms(PAUSE_MS);
    }

    /// Handles the end of a write, or of a check that has found the state intact.
    pub fn on_stored(&mut self, name: ObjectName, now: Monotonic) {
        let is_new = self.stored.replace(name) != Some(name);
        self.needs_check = false;
        // The pause begins again, because writes that outlast it would otherwise leave no time for uploads.
        if is_new {
            self.revision = name.base;
            self.on_started(now);
        }
    }

    pub fn on_lost(&mut self) {
        self.stored = None;
    }

    pub fn schedule_check(&mut self) {
        self.needs_check = true;
    }

    /// The state to read again, if that is due.
    pub fn take_check(&mut self) -> Option<ObjectName> {
        let stored = self.stored?;
        core::mem::take(&mut self.needs_check).then_some(stored)
    }
}
