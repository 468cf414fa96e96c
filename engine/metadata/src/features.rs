//! The cluster feature level, which keeps new metadata out of the log until every broker can apply
//! it. It corresponds to Kafka's `metadata.version` (KIP-584, KIP-778).
//!
//! Invariants:
//! 1. The level never decreases.
//! 2. A broker registers or starts only if it supports the level, and the level rises only if all
//!    registered brokers support the new one. Decommissioned brokers do not count.
//!    A new cluster starts at the highest level of its first broker. After that, only an operator raises it.
//! 3. A record above the level is rejected by every build, whether or not it can decode the record.

use core::fmt;

use minicbor::{Decode, Encode};

/// A version of the set of metadata records and their fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// Brokers, topics, elections and producer ids. The level of an empty image.
    pub const INITIAL: Self = Self(1);

    /// Tenants, users, ACLs, quotas and broker pools.
    pub const TENANTS: Self = Self(2);

    /// Share groups, the consumer group protocol of KIP-848, and group settings.
    pub const DELIVERY: Self = Self(3);
    /// Tiered storage and large payloads.
    pub const OBJECTS: Self = Self(4);

    /// Transactions and compaction.
    pub const TRANSACTIONS: Self = Self(5);

    /// The journal for small writes, cutovers of key slots, and the query for hot keys.
    pub const SCALE: Self = Self(6);

    /// Moves of replicas between the cores of a running broker.
    pub const CORE_MOVES: Self = Self(7);

    /// Read-only topics that mirror a topic of another cluster.
    pub const MIRRORS: Self = Self(8);

    /// The `monitor` role.
    pub const HARDENING: Self = Self(9);

    /// Partitioner checks, and share groups that follow a cutover key by key.
    pub const KEY_ORDER: Self = Self(10);

    /// Heartbeats per link, requests that are forwarded through any core, and any number of transaction coordinators.
    pub const MANY_CORES: Self = Self(11);

    /// Forwarded publishes that share a request, and fetches that skip deleted records.
    pub const GROUPED_FORWARDING: Self = Self(12);

    /// Cluster settings, drained and demoted brokers, rebalancing, and preferred leader zones.
    pub const OPERATIONS: Self = Self(13);

    /// The zone of the coordinators, and the removal of single pins.
    pub const DRIVES: Self = Self(14);

    /// The level of version 0.1.0.
    pub const RELEASE_0_1: Self = Self(15);
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::INITIAL
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The feature levels that a build supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FeatureRange {
    /// The lowest level.
    #[n(0)]
    pub min: FeatureLevel,
    /// The highest level, inclusive.
    #[n(1)]
    pub max: FeatureLevel,
}

impl FeatureRange {
    /// The range of this build.
    pub const SUPPORTED: Self = Self {
        min: FeatureLevel::INITIAL,
        max: FeatureLevel::RELEASE_0_1,
    };
}
