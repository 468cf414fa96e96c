//! Disk reads for other replicas: catch-up for lagging followers, and repair.
//!
//! Invariants:
//! 1. A core has at most [`CONCURRENT_CATCH_UP_READS_MAX`] of these reads in flight.
//! 2. Each is charged to the memory budget, even above its limit, because the budget may be held by
//!    publishes that wait for the follower. Invariant 1 bounds the excess.

use alloc::collections::{BTreeMap, BTreeSet};

use super::PartitionEvent;
use super::protocol::ReplicationSettings;
use super::store::Store;
use crate::context::{Context, Environment};
use crate::ids::{LeaderEpoch, LogId, PartitionId};
use crate::invariants::{invariant, invariant_eq};
use crate::limits::CONCURRENT_CATCH_UP_READS_MAX;
use crate::log::ReadId;
use crate::time::Monotonic;

/// Catch-up is throttled for this long after a publish on the core, in milliseconds.
const PUBLISH_ACTIVITY_WINDOW_MS: u64 = 1_000;

/// The purpose of an in-flight read for the replica `to`.
#[derive(Clone, Copy, Debug)]
pub(super) enum PeerRead {
    CatchUp { to: LogId, epoch: LeaderEpoch },
    Repair { to: LogId },
    Copy { to: LogId },
}

/// Limits the peer reads of one core.
#[derive(Debug, Default)]
pub(crate) struct PeerReadThrottle {
    in_flight: usize,
    /// Followers that are paused until a read completes.
    waiting: BTreeSet<(PartitionId, LogId)>,
    last_publish_at: Monotonic,
}

impl PeerReadThrottle {
    pub(super) fn on_publish(&mut self, now: Monotonic) {
        self.last_publish_at = now;
    }

    /// The window for batches read from disk. While producers are active it allows one append at a
    /// time, so that catch-up does not delay them.
    pub(super) fn catch_up_window_bytes(
        &self,
        now: Monotonic,
        settings: &ReplicationSettings,
    ) -> usize {
        if now.ms_since(self.last_publish_at) < PUBLISH_ACTIVITY_WINDOW_MS {
            settings.catch_up_window_bytes.min(settings.append_bytes)
        } else {
            settings.catch_up_window_bytes
        }
    }

    pub(super) fn admits(&self, env: &Environment) -> bool {
        !env.is_stopping && self.in_flight < CONCURRENT_CATCH_UP_READS_MAX
    }

    pub(super) fn enqueue(&mut self, partition: PartitionId, follower: LogId) {
        self.waiting.insert((partition, follower));
    }

    /// Removes a paused follower from the queue, if a read can start.
    pub(super) fn next_resumable(&mut self, env: &Environment) -> Option<(PartitionId, LogId)> {
        self.admits(env).then(|| self.waiting.pop_first())?
    }

    /// The bytes that the reads in flight are charged to the memory budget.
    pub fn charged_bytes(&self, settings: &ReplicationSettings) -> usize {
        self.in_flight * settings.append_bytes
    }

    /// `reads` is the number of reads that the replicas have in flight.
    pub(super) fn check_invariants(&self, reads: usize) {
        invariant_eq!(1, self.in_flight, reads);
        invariant!(
            1,
            reads <= CONCURRENT_CATCH_UP_READS_MAX,
            "{reads} reads are in flight"
        );
    }
}

/// The in-flight peer reads of one replica.
#[derive(Debug, Default)]
pub(super) struct PeerReads {
    in_flight: BTreeMap<ReadId, PeerRead>,
}

impl PeerReads {
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub fn track(&mut self, store: &Store, read: ReadId, purpose: PeerRead, cx: &mut Context) {
        assert!(cx.peer_reads.admits(cx.env), "too many peer reads");
        self.in_flight.insert(read, purpose);
        cx.peer_reads.in_flight += 1;
        let bytes = cx.env.settings.replication.append_bytes;
        cx.memory.budget.charge(bytes);
        store.notify(PartitionEvent::MemoryNeeded(0), cx);
    }

    /// Returns the purpose of a completed read, or `None` if it is not a peer read.
    pub(super) fn finish(&mut self, read: ReadId, cx: &mut Context) -> Option<PeerRead> {
        let purpose = self.in_flight.remove(&read);
        purpose.inspect(|_| release_reads(1, cx))
    }

    pub(super) fn abort(&mut self, cx: &mut Context) {
        release_reads(core::mem::take(&mut self.in_flight).len(), cx);
    }

    pub(super) fn len(&self) -> usize {
        self.in_flight.len()
    }
}

fn release_reads(count: usize, cx: &mut Context) {
    let bytes = count * cx.env.settings.replication.append_bytes;
    cx.memory.budget.release(bytes);
    cx.peer_reads.in_flight -= count;
}
