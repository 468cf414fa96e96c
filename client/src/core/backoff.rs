//! Exponential backoff with jitter.
//!
//! The delay doubles with each attempt up to a limit. Jitter shortens it by up to half, so that
//! clients that lose a broker at the same time do not retry at the same time.

/// A non-cryptographic pseudorandom number generator (SplitMix64).
#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next pseudorandom number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

/// Returns the delay after `attempts` failures, in milliseconds. It starts at `initial_ms`, doubles
/// per failure up to `max_ms`, and is then reduced by up to half.
pub(crate) fn backoff_ms(initial_ms: u64, max_ms: u64, attempts: u32, rng: &mut Rng) -> u64 {
    let doublings = attempts.saturating_sub(1).min(u64::BITS - 1);
    let capped_ms = initial_ms
        .saturating_mul(1 << doublings)
        .min(max_ms.max(initial_ms));
    capped_ms - rng.next_u64() % (capped_ms / 2).max(1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Rng, *};

    proptest! {
        #[test]
        fn backoff_is_capped_and_jittered_by_up_to_half(
            initial_ms in 1..10_000_u64,
            max_ms in 1..100_000_u64,
            attempts in 1..200_u32,
            seed in any::<u64>(),
        ) {
            let backoff_ms = backoff_ms(initial_ms, max_ms, attempts, &mut Rng::new(seed));
            let doubled_ms = initial_ms.saturating_mul(2_u64.saturating_pow(attempts - 1));
            let capped_ms = doubled_ms.min(max_ms.max(initial_ms));
            prop_assert!(backoff_ms <= capped_ms && backoff_ms >= capped_ms / 2, "{backoff_ms} of {capped_ms}");
        }
    }

    /// Simulates 1,000 clients that lose their broker simultaneously.
    #[test]
    fn jitter_spreads_retries_across_clients() {
        let mut per_ms = [0; 101];
        for seed in 0..1_000 {
            let backoff_ms = backoff_ms(100, 1_000, 1, &mut Rng::new(seed));
            per_ms[backoff_ms as usize] += 1;
        }
        let busiest = per_ms.iter().max();
        assert!(busiest.is_some_and(|busiest| *busiest < 50), "{per_ms:?}");
    }
}
