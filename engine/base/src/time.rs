//! Time types. The engine never reads a clock; its caller passes the time in.

use minicbor::{Decode, Encode};

/// An instant on the monotonic clock, in microseconds since an arbitrary per-process origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Monotonic(pub u64);

/// Wall clock time, in milliseconds since the Unix epoch. It can step in either direction, so no
/// timer or safety rule depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Wall(pub u64);

/// The current time on both clocks, read together by the engine's caller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// For timers, sessions, leases and waits.
    pub monotonic: Monotonic,
    /// For timestamps and retention.
    pub wall: Wall,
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
