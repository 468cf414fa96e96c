//! Polling for a condition, so that tests do not depend on the speed of the machine.

use std::time::{Duration, Instant};

/// The time after which a test counts as hung. It is far above what any condition needs on a slow machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Polls `condition` until it holds.
///
/// # Panics
/// After [`TIMEOUT`], with `description` in the message.
#[track_caller]
pub fn until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting for: {description}"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}
