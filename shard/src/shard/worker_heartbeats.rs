//! Spaces the heartbeats that a core sends on behalf of HTTP workers.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::hash::{BuildHasher, Hash};

use corelog_engine::time::Monotonic;

/// Further workers get no heartbeat from this core in the same round.
const WORKERS_MAX: usize = 4_096;

/// The workers that have had their heartbeat in the current round.
#[derive(Debug, Default)]
pub struct WorkerHeartbeats {
    round_end: Cell<Monotonic>,
    sent: RefCell<HashSet<u64>>,
}

impl WorkerHeartbeats {
    /// The duration of a round, in milliseconds.
    pub const INTERVAL_MS: u64 = 3_000;

    /// Whether the caller should send a heartbeat for `worker`. This is true once in each round.
    pub fn take(&self, worker: impl Hash, now: Monotonic) -> bool {
        let mut sent = self.sent.borrow_mut();
        if now >= self.round_end.get() {
            self.round_end.set(now.plus_ms(Self::INTERVAL_MS));
            sent.clear();
        }
        let hash = sent.hasher().hash_one(worker);
        sent.len() < WORKERS_MAX && sent.insert(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_has_one_heartbeat_in_each_round() {
        let heartbeats = WorkerHeartbeats::default();
        let start = Monotonic::default();
        let taken = (0..2 * WORKERS_MAX).filter(|index| heartbeats.take(index / 2, start));
        assert_eq!(taken.count(), WORKERS_MAX);
        assert!(!heartbeats.take(WORKERS_MAX, start));
        assert!(heartbeats.take(0_usize, start.plus_ms(WorkerHeartbeats::INTERVAL_MS)));
    }
}
