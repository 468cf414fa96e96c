//! A seeded random number generator.

use crate::power_cut::rng::SplitMix64;

/// The only source of randomness in a run.
#[derive(Clone, Debug)]
pub struct Rng(SplitMix64);

impl Rng {
    /// Creates a generator. Adjacent seeds produce unrelated sequences.
    pub fn new(seed: u64) -> Self {
        let mut seeder = SplitMix64::new(seed ^ 0x6a09_e667_f3bc_c908);
        Self(SplitMix64::new(seeder.next_u64()))
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..bound`, or zero if `bound` is zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.0.below(bound) }
    }

    /// Returns a number in `min..=max`.
    pub fn between(&mut self, min: u64, max: u64) -> u64 {
        min + self.below(max.saturating_sub(min) + 1)
    }

    /// Returns `true` with probability 1/`n`, or never if `n` is zero.
    pub fn one_in(&mut self, n: u64) -> bool {
        n > 0 && self.0.below(n) == 0
    }

    /// Returns a random element of a non-empty slice.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    /// Returns a duration of up to `max`, skewed toward small values.
    pub fn skewed(&mut self, max: u64) -> u64 {
        let halvings = self.below(8);
        self.below((max >> halvings).max(1) + 1)
    }

    /// Returns a random 128-bit ID.
    pub fn id(&mut self) -> [u8; 16] {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.next_u64().to_be_bytes());
        id[8..].copy_from_slice(&self.next_u64().to_be_bytes());
        id
    }
}
