//! Monotonic and wall-clock time.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A monotonic clock that counts milliseconds from its creation.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
}

impl Default for Clock {
    fn default() -> Self {
        Self {
            origin: Instant::now(),
        }
    }
}

impl Clock {
    /// The milliseconds elapsed since the clock was created.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Converts a [`Clock::now_ms`] value to an `Instant`, capped at 100 years.
    pub fn instant(&self, at_ms: u64) -> Instant {
        const HORIZON_MS: u64 = 100 * 365 * 24 * 60 * 60 * 1_000;
        self.origin + Duration::from_millis(at_ms.min(HORIZON_MS))
    }
}

/// The system time in milliseconds since the Unix epoch, for record timestamps.
pub fn wall_ms() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.map_or(0, |since_epoch| {
        i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
    })
}
