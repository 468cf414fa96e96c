//! Sends many independent requests at a time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::{panic, thread};

use crate::failure::Failure;

/// Hides the round trips, and leaves most of a `connections` quota to the tenant's applications.
const THREADS_MAX: usize = 8;

/// Returns the result of `work` for each item, in order. No item is started after a failure.
pub fn try_map<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R, Failure> + Sync,
) -> Result<Vec<R>, Failure> {
    let next = AtomicUsize::new(0);
    let run = || {
        let mut results = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else {
                return results;
            };
            let result = work(item);
            if result.is_err() {
                next.store(items.len(), Ordering::Relaxed);
            }
            results.push((index, result));
        }
    };
    let mut results = thread::scope(|scope| {
        let threads = Vec::from_iter((0..items.len().min(THREADS_MAX)).map(|_| scope.spawn(run)));
        let joined = threads.into_iter().map(thread::ScopedJoinHandle::join);
        Vec::from_iter(
            joined.flat_map(|run| run.unwrap_or_else(|cause| panic::resume_unwind(cause))),
        )
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
