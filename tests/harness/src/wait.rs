//! Polling for a condition, so that tests do not depend on the speed of the machine.

use std::fmt::Debug;
use std::panic::resume_unwind;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The time after which a test counts as hung. It is far above what any condition needs on a slow machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Polls `condition` until it holds.
///
/// # Panics
/// After [`TIMEOUT`], with `description` in the message.
#[track_caller]
pub fn until(description: &str, mut condition: impl FnMut() -> bool) {
    for_value(description, || condition().then_some(()));
}

/// Polls `attempt` until it returns a value.
///
/// # Panics
/// After [`TIMEOUT`], with `description` in the message.
#[track_caller]
pub fn for_value<T>(description: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    poll(|| attempt().ok_or(description))
}

/// Polls `observe` until its result satisfies `condition`.
///
/// # Panics
/// After [`TIMEOUT`], with the last observation in the message.
#[track_caller]
pub fn for_state<T: Debug>(observe: impl Fn() -> T, condition: impl Fn(&T) -> bool) {
    poll(|| {
        let state = observe();
        condition(&state).then_some(()).ok_or(state)
    });
}

/// Joins `threads`, however long they take, as long as one of them ends or `progress` reaches a new maximum every [`TIMEOUT`].
///
/// # Panics
/// If a thread panics, or with `description` in the message if there is no progress.
#[track_caller]
pub fn for_threads(
    description: &str,
    mut threads: Vec<JoinHandle<()>>,
    mut progress: impl FnMut() -> usize,
) {
    let mut reached = 0;
    while !threads.is_empty() {
        until(description, || {
            let before = reached;
            reached = progress().max(before);
            reached > before || threads.iter().any(JoinHandle::is_finished)
        });
        for thread in threads.extract_if(.., |thread| thread.is_finished()) {
            thread.join().unwrap_or_else(|panic| resume_unwind(panic));
        }
    }
}

#[track_caller]
fn poll<T, E: Debug>(mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(last) => assert!(Instant::now() < deadline, "timed out: {last:?}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}
