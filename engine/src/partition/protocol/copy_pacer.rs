//! Paces the appends to one learner. It counts bytes rather than time, so a new rate also applies to what was already sent.

use crate::time::Monotonic;

const US_PER_S: u128 = 1_000_000;

/// A copy may be ahead by what its rate allows in this time, which exceeds the granularity of timers.
const BURST_US: u128 = 50_000;

/// A waiting copy reads its rate again after this time.
const WAIT_US_MAX: u128 = 500_000;

/// The smallest read of a slow copy, in bytes.
const READ_BYTES_MIN: u128 = 32 << 10;

/// A leaky bucket.
#[derive(Debug, Default)]
pub struct CopyPacer {
    /// In millionths of a byte, so that a low rate is not rounded to zero.
    debt: u64,
    drained_at: Monotonic,
    resume_at: Option<Monotonic>,
}

impl CopyPacer {
    /// Returns how many bytes may be read now. Otherwise the caller waits until [`Self::resume_at`].
    pub fn admit(&mut self, bytes_per_s: u64, now: Monotonic) -> Option<usize> {
        let rate = u128::from(bytes_per_s.max(1));
        let elapsed_us = now
            .0
            .saturating_sub(core::mem::replace(&mut self.drained_at, now).0);
        let debt = u128::from(self.debt).saturating_sub(rate * u128::from(elapsed_us));
        self.debt = debt as u64;
        let wait_us = (debt / rate).saturating_sub(BURST_US).min(WAIT_US_MAX);
        self.resume_at = (wait_us > 0).then(|| Monotonic(now.0 + wait_us as u64));
        (wait_us == 0).then(|| (rate * BURST_US / US_PER_S).max(READ_BYTES_MIN) as usize)
    }

    /// Accounts for an append.
    pub fn charge(&mut self, bytes: usize) {
        self.debt = self.debt.saturating_add(bytes as u64 * US_PER_S as u64);
    }

    /// The end of the current wait.
    pub fn resume_at(&self) -> Option<Monotonic> {
        self.resume_at
    }

    /// Returns `true` once, when the wait has ended.
    pub fn poll_resume(&mut self, now: Monotonic) -> bool {
        self.resume_at.take_if(|at| *at <= now).is_some()
    }
}
