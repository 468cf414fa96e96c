//! Predicts which partitions are about to get a new leader, so that leader lookups can wait for the result.
//!
//! A Kafka client requests metadata as soon as its connection to a leader breaks. If the response names the dead leader or no
//! leader, the client backs off for much longer than the election takes. The same holds for a rejected publish or fetch, unless
//! the response names a leader of a newer epoch (KIP-951).
//!
//! Invariants:
//! 1. A prediction only delays responses. It never changes their content or an election.
//! 2. A disconnect or the start of an election affects predictions for at most [`WINDOW_MS`].

use alloc::collections::BTreeMap;

use crate::ids::{BrokerId, IncarnationId, PartitionId};
use crate::metadata::{Image, Replica};
use crate::time::Monotonic;

/// How long after a broker disconnects its partitions are expected to fail over, in milliseconds. Covers a controller
/// election by timeout followed by the partition elections.
pub const WINDOW_MS: u64 = 1_500;

/// The most recent disconnect of each broker, and the most recent election.
#[derive(Debug, Default)]
pub struct FailoverTracker {
    /// The incarnation that disconnected, and the end of its window.
    disconnects: BTreeMap<BrokerId, (IncarnationId, Monotonic)>,
    /// The end of the window of the last election.
    elections_until: Monotonic,
}

impl FailoverTracker {
    /// Records that a broker process closed its last connection to this broker, which usually means that it exited.
    pub fn record_disconnect(
        &mut self,
        broker: BrokerId,
        incarnation: IncarnationId,
        now: Monotonic,
    ) {
        self.disconnects.retain(|_, (_, until)| now < *until);
        self.disconnects
            .insert(broker, (incarnation, now.plus_ms(WINDOW_MS)));
    }

    /// Records that the controller has started elections.
    pub fn record_elections(&mut self, now: Monotonic) {
        self.elections_until = now.plus_ms(WINDOW_MS);
    }

    /// The time after which no failover is pending; `None` if it has passed.
    pub fn deadline(&self, now: Monotonic) -> Option<Monotonic> {
        let ends = self.disconnects.values().map(|(_, until)| *until);
        Some(ends.fold(self.elections_until, Monotonic::max)).filter(|until| now < *until)
    }

    /// Whether a partition has no working leader after a recent disconnect or election, and enough live replicas to elect one.
    pub fn is_pending(&self, image: &Image, id: PartitionId, now: Monotonic) -> bool {
        let Some(partition) = image.partition(id) else {
            return false;
        };
        let is_disconnected = |replica: &Replica| {
            let recorded = self
                .disconnects
                .get(&replica.broker)
                .zip(image.broker(replica.broker));
            recorded.is_some_and(|((incarnation, until), broker)| {
                now < *until && broker.incarnation == Some(*incarnation)
            })
        };
        let is_live = |replica: &Replica| {
            !is_disconnected(replica)
                && image
                    .broker(replica.broker)
                    .is_some_and(|broker| !broker.fenced)
        };
        // Until its epoch is established, a new leader may not know of its assignment and would reject requests.
        let has_leader = image.active_leader(partition).is_some_and(is_live)
            && partition.established_epoch == partition.leader_epoch;
        !has_leader
            && (now < self.elections_until || partition.replicas.iter().any(is_disconnected))
            && partition.has_fence_quorum(is_live)
    }
}
