//! The cluster feature level, which keeps new metadata out of the log until every broker can apply
//! it. It corresponds to Kafka's `metadata.version` (KIP-584, KIP-778).
//!
//! Invariants:
//! 1. The level never decreases.
//! 2. A broker registers or starts only if it supports the level, and the level rises only if all
//!    registered brokers support the new one. Decommissioned brokers do not count.
//!    A new cluster starts at the highest level of its first broker. After that, only an operator raises it.
//! 3. A record above the level is rejected by every build, whether or not it can decode the record.
//! 4. The levels of releases are odd. A build accepts the level after its own for tests, so a later release must not use it.

use core::fmt;

use minicbor::{Decode, Encode};

/// The name of a topic that can be created only at [`FeatureLevel::TEST`].
pub const TEST_LEVEL_TOPIC: &str = "corelog.test-feature-level";

/// A version of the set of metadata records and their fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of version 0.1.0, and of an empty image.
    pub const INITIAL: Self = Self(1);

    /// The first level of version 0.2.0. It adds `corelog.retention.wait`, the former dead-letter topics of a subscription, and
    /// `read_committed` as the default of share groups.
    pub const V0_2: Self = Self(3);

    /// The level of version 0.2.0. It adds old passwords, and user names such as URIs and distinguished names.
    pub const V0_2_USERS: Self = Self(5);

    /// The level of version 0.3.0. `docs/formats.md` lists what it adds.
    pub const V0_3: Self = Self(7);

    /// Stands for the level of a later version in tests of upgrades. It adds only the topic [`TEST_LEVEL_TOPIC`].
    pub const TEST: Self = Self(FeatureRange::SUPPORTED.max.0 + 1);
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
        max: FeatureLevel::V0_3,
    };

    /// The levels that this build can decode. A broker announces them only if a test lets it act as a later version.
    pub const WITH_TEST_LEVEL: Self = Self {
        max: FeatureLevel::TEST,
        ..Self::SUPPORTED
    };
}

const _: () = assert!(FeatureRange::SUPPORTED.max.0 % 2 == 1, "invariant 4");
