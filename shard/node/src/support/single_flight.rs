//! Runs operations that their callers repeat until they have an effect.
//!
//! Invariants:
//! 1. At most one operation with each key is running or waiting, so repetitions do not add to a backlog.
//! 2. At most `running_max` operations are running. The others start in the order of their arrival.

use std::collections::HashSet;
use std::hash::Hash;

use tokio::sync::{Mutex, Semaphore};

/// The unfinished operations of one thread, by key.
pub(super) struct SingleFlight<K> {
    keys: Mutex<HashSet<K>>,
    permits: Semaphore,
}

impl<K: Copy + Eq + Hash> SingleFlight<K> {
    pub fn new(running_max: usize) -> Self {
        Self {
            keys: Mutex::default(),
            permits: Semaphore::new(running_max),
        }
    }

    /// Runs `operation`, or returns `None` at once if another one with `key` is unfinished.
    ///
    /// Not cancellation safe: the key would remain in use.
    pub async fn run<T>(&self, key: K, operation: impl Future<Output = T>) -> Option<T> {
        if !self.keys.lock().await.insert(key) {
            return None;
        }
        let _permit = self.permits.acquire().await;
        let output = operation.await;
        let was_in_use = self.keys.lock().await.remove(&key);
        debug_assert!(was_in_use, "two operations had the same key");
        Some(output)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;

    use futures_lite::future::{poll_once, yield_now};

    use super::*;

    #[tokio::test]
    async fn repetition_is_skipped_until_the_operation_ends() {
        let operations = SingleFlight::new(2);
        let mut first = pin!(operations.run('a', yield_now()));
        assert_eq!(poll_once(&mut first).await, None);
        assert_eq!(operations.run('a', ready(1)).await, None);
        assert_eq!(operations.run('b', ready(2)).await, Some(2));
        first.await;
        assert_eq!(operations.run('a', ready(3)).await, Some(3));
    }

    #[tokio::test]
    async fn operation_beyond_the_limit_waits_without_its_repetitions() {
        let operations = SingleFlight::new(1);
        let mut first = pin!(operations.run('a', yield_now()));
        let mut second = pin!(operations.run('b', ready(1)));
        assert_eq!(poll_once(&mut first).await, None);
        assert_eq!(poll_once(&mut second).await, None);
        assert_eq!(poll_once(operations.run('b', ready(2))).await, Some(None));
        first.await;
        assert_eq!(second.await, Some(1));
    }
}
