//! Tracks the active incarnation of each broker, to detect two processes with the same broker id.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use corelog_base::ids::{BrokerId, IncarnationId};
use tokio::time::Instant;

/// Brokers send two heartbeats a second. An incarnation that is inactive for this long has exited
/// or stalled.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Default)]
pub(crate) struct Incarnations {
    last_seen: Arc<Mutex<HashMap<BrokerId, (IncarnationId, Instant)>>>,
    /// The number of open connections of each incarnation.
    connections: Arc<Mutex<HashMap<IncarnationId, usize>>>,
}

impl Incarnations {
    fn lock(&self) -> MutexGuard<'_, HashMap<BrokerId, (IncarnationId, Instant)>> {
        self.last_seen
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a new connection.
    pub(crate) fn connected(&self, incarnation: IncarnationId) {
        let connections = self.connections.lock();
        let mut connections = connections.unwrap_or_else(PoisonError::into_inner);
        *connections.entry(incarnation).or_default() += 1;
    }

    /// Records a closed connection and returns whether it was the incarnation's last. After a
    /// network partition heals, an old connection may close long after its replacement was opened.
    pub(crate) fn disconnected(&self, incarnation: IncarnationId) -> bool {
        let connections = self.connections.lock();
        let mut connections = connections.unwrap_or_else(PoisonError::into_inner);
        let remaining = connections.get(&incarnation).map_or(0, |count| count - 1);
        match remaining {
            0 => drop(connections.remove(&incarnation)),
            remaining => drop(connections.insert(incarnation, remaining)),
        }
        remaining == 0
    }

    /// Records a message from an incarnation. The first incarnation seen keeps the broker id while
    /// it is live.
    pub(crate) fn record_activity(
        &self,
        broker: BrokerId,
        incarnation: IncarnationId,
        now: Instant,
    ) {
        if !self.is_duplicate(broker, incarnation, now) {
            self.lock().insert(broker, (incarnation, now));
        }
    }

    /// Releases the broker id of an incarnation that has exited.
    pub(crate) fn remove(&self, broker: BrokerId, incarnation: IncarnationId) {
        let mut last_seen = self.lock();
        if last_seen
            .get(&broker)
            .is_some_and(|(known, _)| *known == incarnation)
        {
            last_seen.remove(&broker);
        }
    }

    /// Whether a different live incarnation has this broker id.
    pub(crate) fn is_duplicate(
        &self,
        broker: BrokerId,
        incarnation: IncarnationId,
        now: Instant,
    ) -> bool {
        let known = self.lock().get(&broker).copied();
        known.is_some_and(|(known, at)| {
            known != incarnation && now.duration_since(at) < LIVENESS_TIMEOUT
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_disconnects_only_with_its_last_connection() {
        let incarnations = Incarnations::default();
        let [first, second] = [IncarnationId([1; 16]), IncarnationId([2; 16])];
        incarnations.connected(first);
        incarnations.connected(second);
        incarnations.connected(first);
        assert!(!incarnations.disconnected(first));
        assert!(incarnations.disconnected(second));
        assert!(incarnations.disconnected(first));
    }

    #[test]
    fn first_incarnation_keeps_broker_id_until_timeout_or_removal() {
        let incarnations = Incarnations::default();
        let broker = BrokerId(3);
        let started_at = Instant::now();
        let [first, second] = [IncarnationId([1; 16]), IncarnationId([2; 16])];
        incarnations.record_activity(broker, first, started_at);
        incarnations.record_activity(broker, second, started_at);
        assert!(incarnations.is_duplicate(broker, second, started_at));
        assert!(!incarnations.is_duplicate(broker, first, started_at));
        assert!(!incarnations.is_duplicate(broker, second, started_at + LIVENESS_TIMEOUT));
        incarnations.remove(broker, second);
        assert!(incarnations.is_duplicate(broker, second, started_at));
        incarnations.remove(broker, first);
        assert!(!incarnations.is_duplicate(broker, second, started_at));
    }
}
