//! Disk reads for other replicas: catch-up for lagging followers, and repair.
//!
//! Invariants:
//! 1. A core has at most [`CONCURRENT_CATCH_UP_READS_MAX`] of these reads in flight.
//! 2. Each is charged to the memory budget, even above its limit, because the budget may be held by
//!    publishes that wait for the follower. Invariant 1 bounds the excess.

use alloc::collections::BTreeSet;

use super::protocol::ReplicationSettings;
use super::{PartitionEvent, Replica};
use crate::context::{Context, Environment};
use crate::ids::{LeaderEpoch, LogId, Offset, PartitionId};
use crate::limits::CONCURRENT_CATCH_UP_READS_MAX;
use crate::log::{BatchChunks, LogError, ReadId, ReadStatus};
use crate::time::Monotonic;

/// Catch-up is throttled for this long after a publish on the core, in milliseconds.
const PUBLISH_ACTIVITY_WINDOW_MS: u64 = 1_000;

/// The purpose of an in-flight read for the replica `to`.
#[derive(Clone, Copy, Debug)]
pub(super) enum PeerRead {
    CatchUp { to: LogId, epoch: LeaderEpoch },
    Repair { to: LogId },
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
        match now.ms_since(self.last_publish_at) < PUBLISH_ACTIVITY_WINDOW_MS {
            true => settings.catch_up_window_bytes.min(settings.append_bytes),
            false => settings.catch_up_window_bytes,
        }
    }

    pub(super) fn admits(&self, env: &Environment) -> bool {
        !env.is_stopping && self.in_flight < CONCURRENT_CATCH_UP_READS_MAX
    }

    /// Removes a paused follower from the queue, if a read can start.
    pub(super) fn next_resumable(&mut self, env: &Environment) -> Option<(PartitionId, LogId)> {
        self.admits(env).then(|| self.waiting.pop_first())?
    }
}

impl Replica {
    /// Reads uncached batches for a follower. Returns whether there may be more to send immediately.
    pub(super) fn read_for_follower(&mut self, to: LogId, from: Offset, cx: &mut Context) -> bool {
        if !cx.peer_reads.admits(cx.env) {
            cx.peer_reads.waiting.insert((self.partition, to));
            self.expect_progress(to).set_paused(true);
            // A heartbeat may still be due.
            return true;
        }
        let bytes = cx.env.settings.replication.append_bytes;
        let (end, epoch) = (self.log.end(), self.epoch);
        match self.log.read(from, bytes, end, cx.disk(self.partition)) {
            ReadStatus::Ready(chunks) => self.send_batches(to, chunks, cx),
            ReadStatus::Pending(read) => {
                self.expect_progress(to).is_reading = true;
                cx.counters.catch_up_reads += 1;
                self.track_peer_read(read, PeerRead::CatchUp { to, epoch }, cx);
                false
            }
        }
    }

    pub(super) fn track_peer_read(&mut self, read: ReadId, purpose: PeerRead, cx: &mut Context) {
        assert!(cx.peer_reads.admits(cx.env), "too many peer reads");
        self.peer_reads.insert(read, purpose);
        cx.peer_reads.in_flight += 1;
        cx.memory
            .budget
            .charge(cx.env.settings.replication.append_bytes);
        self.notify(PartitionEvent::MemoryNeeded(0), cx);
    }

    /// Handles a completed read, or forwards it if another subsystem started it.
    pub(super) fn on_read(
        &mut self,
        read: ReadId,
        result: Result<BatchChunks, LogError>,
        cx: &mut Context,
    ) {
        let Some(purpose) = self.peer_reads.remove(&read) else {
            return self.notify(PartitionEvent::Read(read, result), cx);
        };
        release_reads(1, cx);
        match purpose {
            PeerRead::CatchUp { to, epoch } => {
                // The leadership or the replica set may have changed during the read.
                if let Some(follower) = self.leader_of(epoch).and_then(|it| it.follower_mut(to)) {
                    follower.is_reading = false;
                    match result {
                        Ok(chunks) => _ = self.send_batches(to, chunks, cx),
                        // The read is retried after the next heartbeat.
                        Err(_) => follower.set_paused(true),
                    }
                }
            }
            // On failure nothing is sent, and the requester tries another peer.
            PeerRead::Repair { to } => self.send_repair_batch(to, &result.unwrap_or_default(), cx),
        }
    }

    pub(super) fn abort_peer_reads(&mut self, cx: &mut Context) {
        release_reads(core::mem::take(&mut self.peer_reads).len(), cx);
    }
}

fn release_reads(count: usize, cx: &mut Context) {
    let bytes = count * cx.env.settings.replication.append_bytes;
    cx.memory.budget.release(bytes);
    cx.peer_reads.in_flight -= count;
}
