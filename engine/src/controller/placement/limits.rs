//! The limits on the number of replicas of a broker (`docs/limits.md`).

use core::fmt;

use crate::limits::{BROKER_RESERVE_DIVISOR, CORE_REPLICAS_MAX, CORE_REPLICAS_RESERVE};
use crate::metadata::Config;

/// The limits on the replicas of one broker, including those of internal topics. Lowering one does not affect existing topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaLimits {
    /// See [`Config::partitions_per_broker_max`].
    pub partitions_per_broker_max: u32,
    /// See [`CORE_REPLICAS_MAX`].
    pub replicas_per_core_max: u32,
    /// Whether the new partitions may use the reserves for dead letters. See [`CORE_REPLICAS_RESERVE`] and [`BROKER_RESERVE_DIVISOR`].
    pub uses_reserve: bool,
}

impl Default for ReplicaLimits {
    fn default() -> Self {
        Self::new(&Config::default())
    }
}

/// A limit on the replicas of one broker. It is displayed as that number and its origin.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplicaLimit {
    /// The limit that follows from the number of cores.
    Cores { replicas: u32, per_core: u32 },
    /// `partitions_per_broker_max`, less the `reserve`.
    Setting { replicas: u32, reserve: u32 },
}

impl ReplicaLimit {
    pub(crate) fn replicas(self) -> u32 {
        match self {
            Self::Cores { replicas, .. } | Self::Setting { replicas, .. } => replicas,
        }
    }

    /// How an operator raises the limit.
    pub(crate) fn remedy(self) -> &'static str {
        match self {
            Self::Cores { .. } => "add cores or brokers",
            Self::Setting { .. } => "raise partitions_per_broker_max",
        }
    }
}

impl fmt::Display for ReplicaLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.replicas())?;
        match self {
            Self::Cores { per_core, .. } => write!(f, " ({per_core} per core)"),
            Self::Setting { reserve: 0, .. } => Ok(()),
            Self::Setting { reserve, .. } => {
                write!(f, " (it keeps {reserve} more for dead letters)")
            }
        }
    }
}

impl ReplicaLimits {
    /// The limits for partitions that may not use the reserves.
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            partitions_per_broker_max: config.partitions_per_broker_max,
            replicas_per_core_max: CORE_REPLICAS_MAX,
            uses_reserve: false,
        }
    }

    /// The replicas up to which a broker gets new partitions.
    pub(crate) fn per_broker(&self) -> u32 {
        let max = self.partitions_per_broker_max;
        if self.uses_reserve {
            max
        } else {
            max - max / BROKER_RESERVE_DIVISOR
        }
    }

    /// The average of replicas per core up to which a broker gets new replicated partitions.
    fn per_core(&self) -> u32 {
        let max = self.replicas_per_core_max;
        if self.uses_reserve {
            max.saturating_add(CORE_REPLICAS_RESERVE)
        } else {
            max
        }
    }

    /// The limit that a broker's `cores` put on its replicas. It applies only to replicated partitions.
    pub fn of_cores(&self, cores: u16) -> u32 {
        self.per_core().saturating_mul(cores.into())
    }

    /// The lowest limit that applies to a new partition on a broker with these `cores`.
    pub(crate) fn lowest(&self, cores: u16, is_replicated: bool) -> ReplicaLimit {
        if is_replicated && self.of_cores(cores) < self.per_broker() {
            ReplicaLimit::Cores {
                replicas: self.of_cores(cores),
                per_core: self.per_core(),
            }
        } else {
            ReplicaLimit::Setting {
                replicas: self.per_broker(),
                reserve: self.partitions_per_broker_max - self.per_broker(),
            }
        }
    }
}
