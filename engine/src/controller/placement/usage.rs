//! What the brokers have measured: the size and load of their logs, and their free space.

use alloc::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::ids::{BrokerId, PartitionId};
use crate::load::{ClusterLoad, DiskSpace};

/// One part in this many of a broker's spare space remains for the growth of its logs.
const HEADROOM_DIVISOR: u64 = 5;

/// A large replica leaves one part in this many of a disk for others.
const MARGIN_DIVISOR: u64 = 20;

/// What some replicas take from their broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Usage {
    /// The number of replicas.
    #[n(0)]
    pub replicas: u64,
    /// The size of their local logs.
    #[n(1)]
    pub bytes: u64,
    /// Their write load per second.
    #[n(2)]
    pub load: u64,
}

impl Usage {
    pub(crate) const EMPTY_LOG: Self = Self {
        replicas: 1,
        bytes: 0,
        load: 0,
    };

    pub(crate) fn add(&mut self, other: Self) {
        self.replicas = self.replicas.saturating_add(other.replicas);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.load = self.load.saturating_add(other.load);
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        self.replicas = self.replicas.saturating_sub(other.replicas);
        self.bytes = self.bytes.saturating_sub(other.bytes);
        self.load = self.load.saturating_sub(other.load);
    }
}

/// The usage and the disk of a broker, once the moves in progress have finished.
#[derive(Clone, Copy, Debug)]
pub struct BrokerUsage {
    pub cores: u16,
    pub used: Usage,
    /// As reported. Its capacity is zero if the broker has just started, or has missed a poll.
    pub disk: DiskSpace,
    /// The space that new replicas may take.
    free_bytes: u64,
    /// The bytes that must still leave a full disk.
    excess_bytes: u64,
}

impl BrokerUsage {
    pub fn new(cores: u16, disk: DiskSpace) -> Self {
        Self {
            cores,
            used: Usage::default(),
            disk,
            free_bytes: disk.spare_bytes - disk.spare_bytes / HEADROOM_DIVISOR,
            excess_bytes: disk.excess_bytes,
        }
    }

    /// Sets space aside for a copy.
    pub fn expect_bytes(&mut self, bytes: u64) {
        self.free_bytes = self.free_bytes.saturating_sub(bytes);
    }

    /// Counts a replica that is leaving against the excess of a full disk. Its space is free only once it has left.
    pub fn shed_bytes(&mut self, bytes: u64) {
        self.excess_bytes = self.excess_bytes.saturating_sub(bytes);
    }

    /// Whether the disk is full, and the replicas that are leaving do not free enough.
    pub fn must_shed(&self) -> bool {
        self.excess_bytes > 0
    }

    /// The space that the broker lacks for this many bytes. They must leave as much again, up to a part of the disk, so
    /// that large logs do not take the space that the small ones need.
    pub fn missing_bytes(&self, bytes: u64) -> u64 {
        let margin_max = self.disk.capacity_bytes / MARGIN_DIVISOR;
        let needed = bytes.saturating_add(bytes.min(margin_max));
        needed.max(1).saturating_sub(self.free_bytes)
    }
}

/// The result of a poll for the sizes of all logs.
#[derive(Debug, Default)]
pub struct Sizes {
    /// The partitions that have more than an empty log. A retry log that follows its source counts toward it.
    pub partitions: BTreeMap<PartitionId, Usage>,
    /// The brokers that responded, with the replicas that were placed since. The cluster-wide internal topics do not count.
    pub brokers: BTreeMap<BrokerId, BrokerUsage>,
}

impl Sizes {
    /// The usage of one replica of a partition.
    pub fn of_partition(&self, id: PartitionId) -> Usage {
        let measured = self.partitions.get(&id);
        measured.copied().unwrap_or(Usage::EMPTY_LOG)
    }
}

/// The latest reports of the brokers.
#[derive(Debug, Default)]
pub struct Measurements {
    pub load: ClusterLoad,
    pub sizes: Sizes,
}
