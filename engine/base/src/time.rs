//! Time types. The engine never reads a clock; its caller passes the time in.

use minicbor::{Decode, Encode};

/// An instant on the monotonic clock, in microseconds since an arbitrary per-process origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Monotonic(pub u64);

/// Wall clock time, in milliseconds since the Unix epoch. It can step in either direction, so no
/// timer or rule of replication depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Wall(pub u64);

/// Clocks that differ by at most this many milliseconds agree.
pub const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The current time on both clocks, read together by the engine's caller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// For timers, sessions, leases and waits.
    pub monotonic: Monotonic,
    /// For timestamps, delays and deadlines. A core gets the cluster time, not that of its system clock.
    pub wall: Wall,
    /// The recent forward steps of `wall`, in milliseconds. They do not count toward the age of data.
    pub expiry_lag_ms: u64,
}

impl Now {
    /// A time that no step precedes.
    pub const fn new(monotonic: Monotonic, wall: Wall) -> Self {
        Self {
            monotonic,
            wall,
            expiry_lag_ms: 0,
        }
    }

    /// The time for decisions that delete data because of its age.
    #[must_use]
    pub fn for_expiry(self) -> Self {
        let wall = Wall(self.wall.0.saturating_sub(self.expiry_lag_ms));
        Self::new(self.monotonic, wall)
    }
}

/// The time on which a majority of the brokers agrees, relative to the monotonic clock of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTime {
    /// See [`Wall::offset_from`].
    pub offset_ms: i64,
    /// See [`Now::expiry_lag_ms`].
    pub expiry_lag_ms: u64,
    /// The total time for which the machine had slept when a majority last confirmed the offset, in milliseconds.
    pub slept_ms: u64,
}

impl ClusterTime {
    /// Converts a reading of the system's clocks. The system clock is more precise, so it is used while it agrees.
    #[inline]
    pub fn correct(self, system: Now) -> Now {
        let agreed = Wall::at_offset(system.monotonic, self.offset_ms);
        let is_right = system.wall.0.abs_diff(agreed.0) <= CLOCK_TOLERANCE_MS;
        Now {
            monotonic: system.monotonic,
            wall: if is_right { system.wall } else { agreed },
            expiry_lag_ms: self.expiry_lag_ms,
        }
    }
}

impl Wall {
    /// The milliseconds from a monotonic clock to this one, given simultaneous readings. Only a step changes it quickly.
    pub fn offset_from(self, monotonic: Monotonic) -> i64 {
        let wall_ms = i64::try_from(self.0).unwrap_or(i64::MAX);
        wall_ms.saturating_sub_unsigned(monotonic.0 / 1_000)
    }

    /// The inverse of [`Self::offset_from`].
    #[inline]
    pub fn at_offset(monotonic: Monotonic, offset_ms: i64) -> Self {
        Self((monotonic.0 / 1_000).saturating_add_signed(offset_ms))
    }
}

impl Monotonic {
    /// Adds `ms` milliseconds, saturating on overflow.
    #[must_use]
    #[inline]
    pub fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms.saturating_mul(1_000)))
    }

    /// Rounds up to a multiple of `ms` milliseconds.
    #[must_use]
    #[inline]
    pub fn next_multiple_of_ms(self, ms: u64) -> Self {
        let step_us = ms.saturating_mul(1_000).max(1);
        Self(self.0.div_ceil(step_us).saturating_mul(step_us))
    }

    /// The milliseconds elapsed since `earlier`, or zero if `earlier` is in the future.
    #[inline]
    pub fn ms_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0) / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_multiple_rounds_up_and_keeps_exact_multiples() {
        let next = |us| Monotonic(us).next_multiple_of_ms(10).0;
        assert_eq!(
            [next(0), next(1), next(10_000), next(10_001)],
            [0, 10_000, 10_000, 20_000]
        );
        assert!(next(u64::MAX) >= u64::MAX - 10_000);
    }
}
