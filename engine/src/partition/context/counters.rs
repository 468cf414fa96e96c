//! Per-core counters. They are plain integers because only the owning core writes them.

use alloc::vec::Vec;

use crate::partitioner::PartitionerConflict;
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// The most start times of fetches that wait to be taken. Further ones are not measured.
const FETCH_STARTS_MAX: usize = 16_384;

/// The counters of one core since it started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counters {
    /// Publishes accepted, including duplicates.
    pub publishes: u64,
    /// Records appended.
    pub records_in: u64,
    /// Bytes of batches appended.
    pub bytes_in: u64,
    /// Fetches completed.
    pub fetches: u64,
    /// Batch bytes returned to consumers.
    pub bytes_out: u64,
    /// Partition reads served from the tail cache.
    pub cache_hits: u64,
    /// Partition reads served from disk.
    pub disk_reads: u64,
    /// Publishes detected as duplicates.
    pub duplicate_publishes: u64,
    /// Messages that a deduplication window has left out.
    pub duplicate_messages: u64,
    /// Settlements that repeated an earlier one.
    pub duplicate_settlements: u64,
    /// Nacks that were answered before their messages were copied into the retry log.
    pub pending_nacks: u64,
    /// Publishes from producers that were not in the producer table.
    pub unknown_producers: u64,
    /// Idle producers evicted or expired from producer tables.
    pub producers_evicted: u64,
    /// Publishes that timed out with an unknown outcome.
    pub publish_timeouts: u64,
    /// Group rebalances started.
    pub rebalances_started: u64,
    /// Group rebalances completed.
    pub rebalances_completed: u64,
    /// Group members removed after a session timeout or rebalance timeout.
    pub members_evicted: u64,
    /// Times that an abandoned group has lost offsets to make room.
    pub offset_evictions: u64,
    /// Cutover offsets that leaders have proposed.
    pub cutover_proposals: u64,
    /// Publishes rejected for their partitioner, indexed like [`PartitionerConflict::SUSPECTS`].
    pub partitioner_conflicts: [u64; PartitionerConflict::SUSPECTS.len()],
    /// Replicas that have moved from this core to another.
    pub core_moves: u64,
    /// Replicas that have moved to another drive.
    pub drive_moves: u64,
    /// Logs stopped by an error.
    pub log_failures: u64,
    /// Failed logs that were reopened.
    pub logs_reopened: u64,
    /// Corrupt batches repaired from another replica.
    pub batches_repaired: u64,
    /// Producer tables rebuilt from the log because their snapshot was lost.
    pub producer_tables_rebuilt: u64,
    /// Times that a replica became the leader of a replicated partition.
    pub leaderships_acquired: u64,
    /// Times that a replica lost leadership.
    pub leaderships_lost: u64,
    /// Logs discarded because they lost a promise or acknowledged records.
    pub replicas_lost: u64,
    /// Logs that stay stopped because they lost acknowledged data that no other replica has.
    pub last_replicas_damaged: u64,
    /// Disk reads for lagging followers.
    pub catch_up_reads: u64,
    /// Bytes sent to replicas that are not voters yet.
    pub replica_copy_bytes: u64,
    /// Appends that a follower dropped for lack of buffer space.
    pub appends_dropped: u64,
    /// Malformed or contradictory messages from other replicas.
    pub peer_messages_rejected: u64,
    /// I/O completions without a matching operation.
    pub stray_completions: u64,
    /// The counters of the journal.
    pub journal: crate::log::JournalCounters,
    /// The counters of compaction.
    pub compaction: crate::partition::compaction::CompactionCounters,
    /// The counters of tiered storage, large payloads and the scrubber.
    pub store: crate::store::StoreCounters,
    /// The counters of transactions.
    pub transactions: TransactionCounters,
    /// See [`CoreState::take_fetch_starts`](crate::core_state::CoreState::take_fetch_starts).
    pub(crate) fetch_starts: Vec<Monotonic>,
    /// Rejected requests, indexed by [`Rejection::index`].
    pub rejections: [u64; Rejection::ALL.len()],
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            publishes: 0,
            records_in: 0,
            bytes_in: 0,
            fetches: 0,
            bytes_out: 0,
            cache_hits: 0,
            disk_reads: 0,
            duplicate_publishes: 0,
            duplicate_messages: 0,
            duplicate_settlements: 0,
            pending_nacks: 0,
            unknown_producers: 0,
            producers_evicted: 0,
            publish_timeouts: 0,
            rebalances_started: 0,
            rebalances_completed: 0,
            members_evicted: 0,
            offset_evictions: 0,
            log_failures: 0,
            logs_reopened: 0,
            batches_repaired: 0,
            producer_tables_rebuilt: 0,
            leaderships_acquired: 0,
            leaderships_lost: 0,
            replicas_lost: 0,
            last_replicas_damaged: 0,
            catch_up_reads: 0,
            replica_copy_bytes: 0,
            appends_dropped: 0,
            peer_messages_rejected: 0,
            stray_completions: 0,
            cutover_proposals: 0,
            partitioner_conflicts: [0; PartitionerConflict::SUSPECTS.len()],
            core_moves: 0,
            drive_moves: 0,
            journal: Default::default(),
            compaction: Default::default(),
            store: Default::default(),
            transactions: Default::default(),
            fetch_starts: Vec::new(),
            rejections: [0; Rejection::ALL.len()],
        }
    }
}

impl Counters {
    pub(crate) fn record_fetch(&mut self, started_at: Monotonic) {
        self.fetches += 1;
        if self.fetch_starts.len() < FETCH_STARTS_MAX {
            self.fetch_starts.push(started_at);
        }
    }

    /// Counts a rejected request.
    pub fn record_rejection(&mut self, rejection: Rejection) {
        self.rejections[rejection.index()] += 1;
    }
}

/// The transaction counters of one core.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionCounters {
    /// Transactions that this core's coordinators have decided to commit.
    pub committed: u64,
    /// Transactions that they have decided to abort, for any reason.
    pub aborted: u64,
    /// Transactions aborted by their timeout.
    pub timed_out: u64,
    /// Transactions aborted because a new producer took over their id.
    pub fenced: u64,
    /// Transactional ids removed after seven idle days.
    pub ids_expired: u64,
    /// Markers that a participant did not acknowledge, and that are sent again.
    pub marker_retries: u64,
    /// Markers appended to the partitions that this core leads.
    pub markers: u64,
    /// Markers that those partitions already had.
    pub duplicate_markers: u64,
}
