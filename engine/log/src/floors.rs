//! Offsets that the logs of a broker have reached, which it stores outside their directories.
//!
//! An older copy of a partition directory is consistent in itself, and an older copy of an active segment looks like a
//! torn write. Only a record elsewhere reveals either.
//!
//! Invariants:
//! 1. A floor covers only records that were durable and committed when it was taken. No crash can therefore leave a log
//!    below its floor, however late the floor is stored.
//! 2. Only an accepted loss removes committed records from the end of a log. It voids the floors of earlier epochs.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Buf, BufMut};
use corelog_base::ids::{LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex, TopicId};

use super::frame::{self, Format, FrameError};

/// The name of the file in [`corelog_base::disk::CONTROL_NAME`].
pub const FLOORS_NAME: &str = "log-floors";

const FORMAT: Format = Format {
    magic: *b"corelogF",
    version: 1,
    name: "log floors",
};

/// Topic (16), partition (4), log id (16), epoch (4), offset (8).
const ENTRY_BYTES: usize = 48;

/// An offset below which one log had every record durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogFloor {
    /// The log.
    pub log_id: LogId,
    /// An epoch in which the records were committed.
    pub epoch: LeaderEpoch,
    /// One past the last of these records.
    pub end: Offset,
}

/// The floors of several logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogFloors(BTreeMap<PartitionId, LogFloor>);

impl FromIterator<(PartitionId, LogFloor)> for LogFloors {
    fn from_iter<I: IntoIterator<Item = (PartitionId, LogFloor)>>(floors: I) -> Self {
        Self(BTreeMap::from_iter(floors))
    }
}

impl LogFloors {
    /// The offset that the recovery of a log must reach. It is zero if no floor applies.
    ///
    /// `initialized` is the log's id if the metadata records its creation, and `loss_epoch` the epoch of the partition's
    /// latest accepted loss.
    pub fn required_end(
        &self,
        id: PartitionId,
        initialized: Option<LogId>,
        loss_epoch: Option<LeaderEpoch>,
    ) -> Offset {
        let applies = |floor: &&LogFloor| {
            // A loss that was accepted later may have removed the records that the floor covers.
            let is_void = loss_epoch.is_some_and(|lost_in| lost_in > floor.epoch);
            Some(floor.log_id) == initialized && !is_void
        };
        let floor = self.0.get(&id).filter(applies);
        floor.map_or(Offset::ZERO, |floor| floor.end)
    }

    /// The floors of the given partitions.
    pub fn subset(&self, partitions: impl Iterator<Item = PartitionId>) -> Self {
        partitions
            .filter_map(|id| Some((id, *self.0.get(&id)?)))
            .collect()
    }

    /// Adopts the `newer` floors, and returns whether any differs. A log that has none among them keeps its floor, because
    /// it may have failed to recover.
    pub fn update(&mut self, newer: Self) -> bool {
        let mut has_changed = false;
        for (id, floor) in newer.0 {
            has_changed |= self.0.insert(id, floor) != Some(floor);
        }
        has_changed
    }

    /// Keeps only the floors of the logs that `assigned_log` returns for their partitions.
    pub fn retain_assigned(&mut self, assigned_log: impl Fn(PartitionId) -> Option<LogId>) {
        self.0
            .retain(|id, floor| assigned_log(*id) == Some(floor.log_id));
    }

    /// Encodes the contents of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(self.0.len() * ENTRY_BYTES);
        for (id, floor) in &self.0 {
            body.put_slice(id.topic.bytes());
            body.put_u32(id.partition.0);
            body.put_slice(&floor.log_id.0);
            body.put_u32(floor.epoch.0);
            body.put_u64(floor.end.get());
        }
        frame::encode(&FORMAT, &body)
    }

    /// Decodes the contents of the file.
    ///
    /// # Errors
    /// The reason, if the file is corrupt or a newer build wrote it.
    pub fn decode(file: &[u8]) -> Result<Self, String> {
        let body = frame::decode(&FORMAT, file).map_err(FrameError::into_reason)?;
        let floors: Option<Self> = body.chunks(ENTRY_BYTES).map(decode_entry).collect();
        floors.ok_or_else(|| String::from("log floors: invalid entry"))
    }
}

fn decode_entry(entry: &[u8]) -> Option<(PartitionId, LogFloor)> {
    let (topic, mut rest) = entry.split_first_chunk()?;
    let id = PartitionId {
        topic: TopicId(*topic),
        partition: PartitionIndex(rest.try_get_u32().ok()?),
    };
    let (log_id, mut rest) = rest.split_first_chunk()?;
    let floor = LogFloor {
        log_id: LogId(*log_id),
        epoch: LeaderEpoch(rest.try_get_u32().ok()?),
        end: Offset::from_wire(rest.try_get_i64().ok()?)?,
    };
    Some((id, floor))
}
