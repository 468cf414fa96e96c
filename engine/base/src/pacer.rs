//! A rate limit for background reads, without bursts.

use crate::time::Monotonic;

/// The time that a reader may make up for after a delay, in microseconds.
const SLACK_US: u64 = 50_000;

/// The time at which a paced reader may continue.
#[derive(Debug, Default)]
pub struct Pacer {
    ready_at: Monotonic,
}

impl Pacer {
    /// The earliest time for the next read.
    #[inline]
    pub fn ready_at(&self) -> Monotonic {
        self.ready_at
    }

    /// Whether a read may start at `now`.
    #[inline]
    pub fn is_ready(&self, now: Monotonic) -> bool {
        self.ready_at <= now
    }

    /// Ends the current wait, which may stem from a much lower rate.
    pub fn resume(&mut self, now: Monotonic) {
        self.ready_at = self.ready_at.min(now);
    }

    /// Accounts for a read. A rate of zero is unlimited.
    #[inline]
    pub fn charge(&mut self, bytes: usize, bytes_per_s: u64, now: Monotonic) {
        let duration_us = (bytes as u64 * 1_000_000).checked_div(bytes_per_s);
        let from = self.ready_at.0.max(now.0.saturating_sub(SLACK_US));
        self.ready_at = Monotonic(from + duration_us.unwrap_or(0));
    }
}
