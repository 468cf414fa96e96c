//! The drives of a broker. Each is one data directory.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::disk::DiskLevel;
pub use crate::disk::{DRIVES_MAX, DriveIndex};
use crate::ids::PartitionId;

/// Whether a drive performs I/O. A broker's last working drive is always online, because its faults are those of the broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum DriveState {
    /// The drive works.
    #[default]
    #[n(0)]
    Online,
    /// The drive does not respond, but may recover. Its leaders move, and its replicas accept no records.
    #[n(1)]
    Stalled,
    /// The drive is not used until the broker restarts, and its replicas are rebuilt elsewhere.
    #[n(2)]
    Failed,
}

/// What a broker knows about one of its drives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DriveStatus {
    /// Whether it performs I/O.
    pub state: DriveState,
    /// Whether its replicas must move to other drives.
    pub is_draining: bool,
    /// Whether it is much slower than another drive of the broker. Its leaders then move.
    pub is_slow: bool,
    /// The level of its free space.
    pub level: DiskLevel,
    /// The free bytes above the threshold of [`DiskLevel::Low`].
    pub spare_bytes: u64,
    /// The free bytes while it is [`DiskLevel::Full`], and otherwise 0.
    pub reserve_bytes: u64,
    /// The size of its file system, or 0 before the first measurement.
    pub capacity_bytes: u64,
    /// The part of that size that is in use.
    pub used_percent: u64,
    /// The bytes per second that all cores write to it.
    pub write_bytes_per_s: u64,
    /// The bytes that the logs of each core may preallocate on it, once that is known.
    pub preallocation_bytes: Option<u64>,
}

impl DriveStatus {
    /// Whether it is full, and has only the space that the broker needs to start, to settle messages and to delete data. That is
    /// at most half of the default reserve.
    pub fn is_exhausted(&self) -> bool {
        let essential_bytes = (self.capacity_bytes / 40).min(256 << 20);
        self.level == DiskLevel::Full && self.reserve_bytes <= essential_bytes
    }

    /// Whether replicas may move to the drive.
    pub fn accepts_replicas(&self) -> bool {
        self.state == DriveState::Online && !self.is_draining && self.level == DiskLevel::Normal
    }
}

/// What a core knows about the drives when it starts.
#[derive(Clone, Debug)]
pub struct DriveSettings {
    /// The status of each drive. There is at least one.
    pub statuses: Vec<DriveStatus>,
    /// The drives on the core's NUMA node.
    pub near: Vec<DriveIndex>,
    /// The drive of each existing partition directory that the core may open. Unused with one drive.
    pub locations: BTreeMap<PartitionId, DriveIndex>,
    /// The largest active segment that a move copies while its replica is closed.
    pub tail_bytes_max: u64,
    /// The smallest log that moves to even out the drives.
    pub balance_bytes_min: u64,
}

impl Default for DriveSettings {
    fn default() -> Self {
        Self {
            statuses: alloc::vec![DriveStatus::default()],
            near: Vec::new(),
            locations: BTreeMap::new(),
            tail_bytes_max: 4 << 20,
            balance_bytes_min: 32 << 20,
        }
    }
}

/// One step in the move of a partition directory to another drive. A core has at most one in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The partition. Its directory need not exist.
    pub partition: PartitionId,
    /// The drive that has the log.
    pub from: DriveIndex,
    /// The drive that receives it.
    pub to: DriveIndex,
    /// What to do.
    pub step: TransferStep,
}

/// The steps of a move. One that fails leaves no copy behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferStep {
    /// Copies the closed segments while the log is in use. If repeated, it adds those that have changed.
    Copy,
    /// Completes the copy of the stopped log, and durably replaces the original with it.
    Commit,
    /// Removes the copy.
    Abort,
}

/// The result of a [`Transfer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferOutcome {
    /// The step has succeeded.
    Done,
    /// The step has failed, and the log is still on its drive.
    Failed,
    /// A commit has failed halfway. The next start of the broker finds the log on one of the drives.
    Unknown,
}
