//! Counts faults of this member and of its peers.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::transport::Outcome;

/// Faults since the process started. Written by the control plane and readable from any thread.
#[derive(Debug, Default)]
pub struct FaultCounters {
    /// Rebuilds of the metadata store because the data directory was rolled back.
    pub rollbacks: AtomicU64,
    /// Rebuilds of the metadata store because it was corrupt.
    pub corruptions: AtomicU64,
    /// Journals that were missing or damaged at startup, so that the broker's replicas were marked as lost.
    pub lost_journals: AtomicU64,
    /// Replicas that were marked as lost at startup, after a rollback or the loss of a journal.
    pub stale_replicas: AtomicU64,
    /// Reports to the controller that were dropped because their queue was full.
    pub overflowed_reports: AtomicU64,
    /// Reports to the controller that were dropped because their replicas no longer repeated them.
    pub expired_reports: AtomicU64,
    /// Requests and responses of other members that were rejected as invalid.
    pub rejected_messages: AtomicU64,
    /// Incoming and outgoing handshakes, indexed by [`Outcome`].
    pub handshakes: [AtomicU64; Outcome::LABELS.len()],
}

impl FaultCounters {
    pub(crate) fn count_handshake(&self, outcome: Outcome) {
        self.handshakes[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an invalid message. Peers retry ten times a second, so only some rejections are logged.
    pub(crate) fn reject(&self, broker: u64, reason: &str) {
        let total = self.rejected_messages.fetch_add(1, Ordering::Relaxed) + 1;
        if total.is_power_of_two() || total.is_multiple_of(256) {
            tracing::warn!(
                broker,
                reason,
                total,
                "rejected an invalid control-plane message"
            );
        }
    }
}
