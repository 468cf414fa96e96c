//! Disk reads for other replicas: catch-up for lagging followers, and repair.
//!
//! Invariants:
//! 1. A core has at most [`CONCURRENT_CATCH_UP_READS_MAX`] of these reads in flight.
//! 2. Each is charged to the memory budget, even above its limit, because the budget may be held by
//!    publishes that wait for the follower. Invariant 1 bounds the excess.
//! 3. The windows of a core's followers are extended by at most [`WINDOW_EXTENSION_BYTES_MAX`] together. There are no more
//!    extensions than appends fit in that limit.

use alloc::collections::{BTreeMap, BTreeSet};

use super::PartitionEvent;
use super::protocol::ReplicationSettings;
use super::protocol::progress::FollowerProgress;
use super::store::Store;
use crate::context::{Context, Environment};
use crate::ids::{LeaderEpoch, LogId, PartitionId};
use crate::invariants::{invariant, invariant_eq};
use crate::limits::{CONCURRENT_CATCH_UP_READS_MAX, WINDOW_EXTENSION_BYTES_MAX};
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

/// The bytes that a distant follower may have in flight beyond its window.
#[derive(Clone, Copy, Debug)]
struct WindowExtension {
    bytes: usize,
    expires_at: Monotonic,
}

/// Limits the peer reads of one core.
#[derive(Debug, Default)]
pub(crate) struct PeerReadThrottle {
    in_flight: usize,
    /// Followers that are paused until a read completes.
    waiting: BTreeSet<(PartitionId, LogId)>,
    last_publish_at: Monotonic,
    extensions: BTreeMap<LogId, WindowExtension>,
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

    /// The bytes to add to the full window of a follower: those that are in transit, and therefore delay no publish.
    pub(super) fn extend_window(
        &mut self,
        follower: &FollowerProgress,
        env: &Environment,
    ) -> usize {
        let now = env.now.monotonic;
        let unit = env.settings.replication.append_bytes.max(1);
        self.extensions
            .retain(|log_id, extension| *log_id != follower.log_id && now < extension.expires_at);
        // If the link stalls, these bytes wait in its queue.
        let limit = WINDOW_EXTENSION_BYTES_MAX.min(env.settings.memory_bytes / 4);
        let spare = limit.saturating_sub(self.extended_bytes());
        let share = unit.max(limit / (self.extensions.len() + 1));
        // A path that holds less than a quarter of an append costs little of the rate.
        let wanted = follower.path().capacity_bytes(now) + unit * 3 / 4;
        let bytes = wanted.min(share).min(spare) / unit * unit;
        // Even an empty extension lowers the share of the others, which frees bytes for the next call.
        if wanted >= unit && self.extensions.len() < limit / unit {
            let expires_at = follower.path().expires_at();
            self.extensions
                .insert(follower.log_id, WindowExtension { bytes, expires_at });
            return bytes;
        }
        0
    }

    fn extended_bytes(&self) -> usize {
        self.extensions
            .values()
            .map(|extension| extension.bytes)
            .sum()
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
            3,
            self.extended_bytes() <= WINDOW_EXTENSION_BYTES_MAX,
            "the extensions are {:?}",
            self.extensions
        );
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
