//! The sizes of all logs, which the controller collects to balance replicas.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::disk::DiskLevel;
use crate::encoding::bounded;
use crate::ids::{BrokerId, PartitionId};

/// Far more logs than a broker can hold.
const LOGS_MAX: usize = 1 << 20;

/// The size and the load of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LogSize {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The size of the local log, in bytes.
    #[n(1)]
    pub bytes: u64,
    /// The write load per second.
    #[n(2)]
    pub load: u64,
}

/// The file system of a data directory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct DiskSpace {
    /// The total size.
    #[n(0)]
    pub capacity_bytes: u64,
    /// The space that is free above the low threshold.
    #[n(1)]
    pub spare_bytes: u64,
    /// The space that a full disk must free to reach the low threshold. Zero unless it is full.
    #[n(2)]
    pub excess_bytes: u64,
}

impl DiskSpace {
    /// The level of the free space.
    pub fn level(self) -> DiskLevel {
        if self.excess_bytes > 0 {
            DiskLevel::Full
        } else if self.spare_bytes == 0 {
            DiskLevel::Low
        } else {
            DiskLevel::Normal
        }
    }
}

/// The disks of the brokers that have reported recently.
pub type ClusterDisks = BTreeMap<BrokerId, DiskSpace>;

/// The report of a broker, or of one of its cores. Empty logs are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LogSizes {
    /// The broker's disk.
    #[n(0)]
    pub disk: DiskSpace,
    /// The leaders, which stand for all replicas of their partitions.
    #[cbor(n(1), decode_with = "bounded::<LOGS_MAX, _, _>")]
    pub leaders: Vec<LogSize>,
    /// The replicas that are being copied.
    #[cbor(n(2), decode_with = "bounded::<LOGS_MAX, _, _>")]
    pub learners: Vec<LogSize>,
}

impl LogSizes {
    /// Adds the logs of a core.
    pub fn append(&mut self, core: Self) {
        self.leaders.extend(core.leaders);
        self.learners.extend(core.learners);
    }
}

/// The reports of the brokers that responded.
pub type ClusterSizes = BTreeMap<BrokerId, LogSizes>;
