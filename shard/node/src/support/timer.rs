//! Timers on the broker's clock, for periodic work and the deadlines of the controller.
//!
//! Unlike tokio's own timers, they fire when a test moves that clock forward. Timeouts of I/O use tokio's, because a
//! test cannot make I/O faster.

use std::time::Duration;

use corelog_engine::time::Monotonic;
use corelog_runtime::clock;
use corelog_runtime::test_clock::Follower;

/// Waits until `duration` has elapsed.
pub(super) async fn sleep(duration: Duration) {
    sleep_until(after(duration)).await;
}

/// The time at which `duration` will have elapsed.
pub(super) fn after(duration: Duration) -> Monotonic {
    let duration_us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    Monotonic(clock::monotonic().0.saturating_add(duration_us))
}

/// Waits until `deadline`.
pub(super) async fn sleep_until(deadline: Monotonic) {
    let remaining = || Duration::from_micros(deadline.0.saturating_sub(clock::monotonic().0));
    let Some(mut follower) = Follower::of_this_thread() else {
        return tokio::time::sleep(remaining()).await;
    };
    while !remaining().is_zero() {
        tokio::select! {
            () = tokio::time::sleep(remaining()) => {}
            () = follower.next_jump() => {}
        }
    }
}
