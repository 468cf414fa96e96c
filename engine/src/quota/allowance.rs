//! Bounds the requests that a connection is served while its tenant has no CPU quota left.

use crate::time::Monotonic;

/// A connection earns one request in this many milliseconds.
const INTERVAL_MS: u64 = 500;

/// The requests that a connection can save. A Java consumer pipelines up to 100 ahead of a heartbeat.
const SAVED_MAX: u64 = 100;

/// A request counts once more for each multiple of this size, in bytes.
const REQUEST_BYTES: u64 = 64 << 10;

/// A token bucket of requests. It starts empty, so a client gains nothing by reconnecting.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    empty_at: Monotonic,
}

impl Allowance {
    /// The allowance of a connection that was opened at `now`.
    pub const fn new(now: Monotonic) -> Self {
        Self { empty_at: now }
    }

    /// Deducts a request of `bytes`, and returns the time from which it is covered.
    pub fn take(&mut self, bytes: u64, now: Monotonic) -> Monotonic {
        let oldest = Monotonic(now.0.saturating_sub(SAVED_MAX * INTERVAL_MS * 1_000));
        let requests = (1 + bytes / REQUEST_BYTES).min(SAVED_MAX);
        self.empty_at = self.empty_at.max(oldest).plus_ms(requests * INTERVAL_MS);
        self.empty_at
    }
}
