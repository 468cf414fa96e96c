//! The local replica of a partition: its log, producer table, role, pending requests and tail
//! cache.
//!
//! [`leader`] and [`follower`] apply the decisions of [`crate::partition::protocol`] to the log.
//! [`election`] handles promises and leadership changes, and [`produce`] handles publishes.
//!
//! Invariants:
//! 1. The high watermark never decreases. On a follower it is at most the durable end offset. It
//!    stays at the log start offset until the metadata marks the log as initialized.
//! 2. The tail cache is a contiguous suffix of the log.
//! 3. A replica only sends messages in its newest promised epoch.

mod election;
mod follower;
mod leader;
mod produce;
pub mod protocol;
mod reports;
mod tail_cache;

pub use election::LeadershipEpochs;
pub use follower::{FollowerOutcome, MetadataEpochs};
pub use leader::Outgoing;
pub use produce::{AppendOutcome, PendingPublish, Waiter};

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;

use crate::effect::Effects;
use crate::ids::{IncarnationId, LeaderEpoch, Offset, PartitionId};
use crate::log::{
    BatchChunks, DiskQueue, Log, LogError, LogPhase, LogSettings, OperationIds, Recovered,
};
use crate::metadata::{Setting, TimestampType, TopicSettings};
use crate::partition::protocol::follower::FollowerState;
use crate::partition::protocol::leader::LeaderState;
use crate::partition::protocol::mutations::{Rule, holds};
use crate::partition::protocol::{Preceding, ReplicaReport};
use crate::producer::{ProducerTable, SnapshotError, SnapshotFormat};
use crate::rejection::Rejection;
use crate::request::{ActiveProducer, Durability, PartitionDescription, RequestId};
use crate::time::Monotonic;

use follower::TruncationFloor;
use tail_cache::TailCache;

/// The role of a replica in its partition.
#[derive(Debug)]
pub enum Role {
    /// The leader and only replica. Records are committed once they are durable locally.
    Unreplicated,
    /// The leader of an epoch.
    Leader(Box<LeaderState>),
    /// A follower, possibly waiting for a leader to be elected.
    Follower(Box<FollowerState>),
}

/// The replica of one partition on this core.
#[derive(Debug)]
pub struct Replica {
    partition: PartitionId,
    /// The log.
    pub log: Log,
    producers: ProducerTable,
    scanned_producers: ProducerTable,
    /// The producer table to install when the pending log reset completes.
    reset_producers: Option<ProducerTable>,
    role: Role,
    /// The epoch that the replica leads, or the newest one that it has seen.
    epoch: LeaderEpoch,
    /// The epoch of the ongoing election, which the replica has promised or is about to promise.
    election_epoch: Option<LeaderEpoch>,
    /// The newest epoch that this broker incarnation has led.
    last_led_epoch: Option<LeaderEpoch>,
    is_initialized: bool,
    /// All records below this offset are known to be committed. Unused when unreplicated.
    committed: Offset,
    /// The log start offset requested by the leader or by DeleteRecords, which may not be durable
    /// yet.
    requested_start: Offset,
    /// The replica stopped permanently because a leader required truncation of committed records.
    pub is_marked_corrupt: bool,
    /// Records below this point must never be truncated.
    truncation_floor: TruncationFloor,
    timestamp_type: TimestampType,
    durability: Durability,
    min_insync: usize,
    tail: TailCache,
    publishes: VecDeque<PendingPublish>,
    /// The time of the last fetch.
    pub last_read_at: Option<Monotonic>,
    /// Fetches parked until the high watermark advances.
    pub fetches: BTreeSet<RequestId>,
    /// Publishes from unknown producers that are not yet added to the core's counters.
    pub unknown_producers: u64,
    /// The newest epoch assigned by an election.
    pub elected_epoch: Option<LeaderEpoch>,
    /// Whether the current role may differ from the one in the metadata.
    pub is_role_stale: bool,
    /// Reports sent to the controller, each with its last send time.
    pub sent_reports: Vec<(ReplicaReport, Monotonic)>,
    /// When the replica last proposed marking its log as initialized.
    pub init_proposed_at: Option<Monotonic>,
    /// The offset, send time and retry count of the last repair request.
    repair_request: Option<(Offset, Monotonic, u32)>,
    /// The deadline of the replica's timer, if armed.
    pub wake_at: Option<Monotonic>,
    /// Bytes of the core's memory budget reserved for queued appends.
    pub reserved_bytes: usize,
}

/// Derives log settings from a topic's settings and the defaults in `base`.
pub fn log_settings(settings: &TopicSettings, internal: bool, base: &LogSettings) -> LogSettings {
    let expires = !internal && settings.applies_retention();
    LogSettings {
        segment_bytes_max: settings.segment_bytes,
        segment_ms: settings.segment_ms,
        segment_jitter_ms: settings.integer(Setting::SegmentJitterMs) as u64,
        retention_ms: settings.retention_ms.filter(|_| expires),
        retention_bytes: settings.retention_bytes.filter(|_| expires),
        ..*base
    }
}

impl Replica {
    /// Opens a replica and starts recovering or creating its log. `is_unreplicated` means that it
    /// is the only replica in the metadata and leads `epoch`.
    pub fn open(
        partition: PartitionId,
        replica: &crate::metadata::Replica,
        incarnation: IncarnationId,
        (epoch, is_unreplicated): (LeaderEpoch, bool),
        topic: &crate::metadata::Topic,
        base: &LogSettings,
        queue: &mut DiskQueue<'_>,
    ) -> Self {
        let settings = log_settings(&topic.settings, topic.internal, base);
        let role = match is_unreplicated {
            true => Role::Unreplicated,
            false => Role::Follower(Box::new(FollowerState::new(LeaderEpoch::ZERO))),
        };
        // The creator check does not apply to the only replica.
        let creator = Some(replica.creator)
            .filter(|creator| *creator != IncarnationId::ZERO && !is_unreplicated);
        let log = Log::open(
            partition,
            replica.log_id,
            replica.initialized,
            settings,
            queue,
        );
        Self {
            partition,
            log: log.with_creators(incarnation, creator),
            producers: ProducerTable::default(),
            scanned_producers: ProducerTable::default(),
            reset_producers: None,
            role,
            epoch,
            election_epoch: None,
            last_led_epoch: None,
            is_initialized: replica.initialized,
            committed: Offset::ZERO,
            requested_start: Offset::ZERO,
            is_marked_corrupt: false,
            truncation_floor: TruncationFloor::default(),
            timestamp_type: topic.settings.timestamp_type,
            durability: topic.settings.durability,
            min_insync: topic.settings.integer(Setting::MinInsyncReplicas) as usize,
            tail: TailCache::default(),
            publishes: VecDeque::new(),
            last_read_at: None,
            fetches: BTreeSet::new(),
            unknown_producers: 0,
            elected_epoch: None,
            is_role_stale: !is_unreplicated,
            sent_reports: Vec::new(),
            init_proposed_at: None,
            repair_request: None,
            wake_at: None,
            reserved_bytes: 0,
        }
    }

    /// The partition ID.
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// The epoch that the replica leads, or the newest one that it has seen.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The current role.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// Whether this is the leader and only replica, which needs no replication messages.
    pub fn is_unreplicated(&self) -> bool {
        matches!(self.role, Role::Unreplicated)
    }

    /// Whether the metadata marks the log as initialized.
    pub fn is_initialized(&self) -> bool {
        self.is_initialized
    }

    /// Records that the metadata now marks the log as initialized.
    pub fn mark_initialized(&mut self) {
        self.is_initialized = true;
    }

    /// Applies changed topic settings.
    pub fn set_topic(&mut self, topic: &crate::metadata::Topic, base: &LogSettings) {
        self.log
            .set_settings(log_settings(&topic.settings, topic.internal, base));
        self.timestamp_type = topic.settings.timestamp_type;
        self.durability = topic.settings.durability;
        self.min_insync = topic.settings.integer(Setting::MinInsyncReplicas) as usize;
    }

    /// The offset below which every record is committed, as far as this replica knows.
    pub fn high_watermark(&self) -> Offset {
        match self.role {
            Role::Unreplicated if self.is_initialized => self.log.durable_end(),
            Role::Unreplicated => self.log.start(),
            _ => self.committed.max(self.log.start()),
        }
    }

    /// Returns the log and the table for batches that recovery scans above the producer snapshot.
    ///
    /// The scan runs before the snapshot is available, so its results need a separate table.
    pub fn log_and_scanned_producers(&mut self) -> (&mut Log, &mut ProducerTable) {
        (&mut self.log, &mut self.scanned_producers)
    }

    /// Builds the producer table from the recovered snapshot and the batches scanned above it.
    ///
    /// Returns whether the log still has to be marked as initialized in the metadata.
    ///
    /// # Errors
    /// If the snapshot has a valid checksum but this build cannot decode it. The log then stops,
    /// reports the cause and rejects requests.
    pub fn finish_recovery(&mut self, recovered: &Recovered) -> Result<bool, SnapshotError> {
        let snapshot = recovered.producers_snapshot.clone().unwrap_or_default();
        let restored = if snapshot.is_empty() {
            Ok(ProducerTable::default())
        } else {
            ProducerTable::restore(&snapshot)
        };
        let mut table = match restored {
            Ok(table) => table,
            Err(error) => {
                self.log.reject_snapshot(recovered.snapshot_offset, &error);
                return Err(error);
            }
        };
        table.merge(core::mem::take(&mut self.scanned_producers));
        table.truncate(recovered.end);
        self.producers = table;
        if let Role::Follower(follower) = &mut self.role {
            follower.epoch = recovered.promised;
        }
        let needs_proposal = !self.is_initialized && self.log.is_initialized();
        Ok(needs_proposal)
    }

    /// Checks the client's leader epoch against the replica's (KIP-320).
    ///
    /// # Errors
    /// [`Rejection::FencedLeaderEpoch`] if it is older, and [`Rejection::UnknownLeaderEpoch`] if it
    /// is newer.
    pub fn check_epoch(&self, client_epoch: Option<LeaderEpoch>) -> Result<(), Rejection> {
        match client_epoch {
            Some(epoch) if epoch < self.epoch => Err(Rejection::FencedLeaderEpoch),
            Some(epoch) if epoch > self.epoch => Err(Rejection::UnknownLeaderEpoch),
            _ => Ok(()),
        }
    }

    /// Checks that the log is readable.
    ///
    /// # Errors
    /// If the log is recovering, stopped, corrupt or removed.
    pub fn check_readable(&self) -> Result<(), Rejection> {
        match self.log.phase() {
            LogPhase::Ready | LogPhase::Truncating | LogPhase::Stopping | LogPhase::Failed => {
                Ok(())
            }
            LogPhase::Recovering | LogPhase::Stopped => Err(Rejection::NotLeader),
            LogPhase::Corrupt => Err(Rejection::StorageError),
            LogPhase::Removed => Err(Rejection::UnknownTopicOrPartition),
        }
    }

    /// Checks that the replica is the active leader.
    ///
    /// # Errors
    /// [`Rejection::NotLeader`] if it is a follower or an election has fenced it.
    pub fn check_leader(&self) -> Result<(), Rejection> {
        let is_fenced = self.election_epoch.is_some() && holds(Rule::FencedLeader);
        match self.role {
            Role::Unreplicated => Ok(()),
            Role::Leader(_) if !is_fenced => Ok(()),
            _ => Err(Rejection::NotLeader),
        }
    }

    /// Checks that the high watermark is current. A new leader has only the value that it learned
    /// as a follower until its epoch entry is committed.
    ///
    /// # Errors
    /// [`Rejection::OffsetNotAvailable`] until then.
    pub fn check_high_watermark(&self) -> Result<(), Rejection> {
        match &self.role {
            Role::Leader(leader) if !leader.is_entry_committed => {
                Err(Rejection::OffsetNotAvailable)
            }
            _ => Ok(()),
        }
    }

    /// Evicts cached batches that end at or before `end`. Returns the bytes freed.
    pub fn evict_tail(&mut self, end: Offset) -> usize {
        self.tail.evict(end)
    }

    /// Reads whole cached batches below `up_to`, starting with the one that contains `offset`. The
    /// first batch may exceed `bytes_max`. Returns `None` on a cache miss.
    pub fn read_tail(
        &self,
        offset: Offset,
        bytes_max: usize,
        up_to: Offset,
    ) -> Option<BatchChunks> {
        self.tail.read(offset, bytes_max, up_to)
    }

    /// The producer table.
    pub fn producers(&self) -> &ProducerTable {
        &self.producers
    }

    /// The producer table, for eviction.
    pub(crate) fn producers_mut(&mut self) -> &mut ProducerTable {
        &mut self.producers
    }

    /// Encodes the producer table for a checkpoint at the log end. An empty table yields no bytes.
    pub fn producers_snapshot(&mut self) -> Bytes {
        self.producers.mark_checkpointed();
        let form = match self.is_unreplicated() {
            true => SnapshotFormat::Unreplicated,
            false => SnapshotFormat::Replicated,
        };
        encode_producers(&self.producers, form)
    }

    /// The active producers, ordered by ID.
    pub fn active_producers(&self) -> Vec<ActiveProducer> {
        self.producers.active().collect()
    }

    /// Returns the replica's epoch, offsets and size.
    pub fn describe(&self) -> PartitionDescription {
        PartitionDescription {
            leader_epoch: self.epoch,
            log_start_offset: self.log.start(),
            high_watermark: self.high_watermark(),
            log_end_offset: self.log.end(),
            log_bytes: self.log.bytes(),
        }
    }

    /// Pairs `offset` with the epoch of the record before it.
    fn preceding(&self, offset: Offset) -> Preceding {
        let last = offset.get().checked_sub(1).map(Offset);
        Preceding {
            offset,
            epoch: last.and_then(|last| self.log.epoch_of(last)),
        }
    }
}

/// Encodes a producer table. An empty table yields no bytes.
fn encode_producers(producers: &ProducerTable, form: SnapshotFormat) -> Bytes {
    match producers.is_empty() {
        true => Bytes::new(),
        false => producers.snapshot(form),
    }
}

/// Pairs the core's operation ids with the effects of one step.
pub fn queue<'a>(operations: &'a mut OperationIds, effects: &'a mut Effects) -> DiskQueue<'a> {
    DiskQueue {
        operations,
        effects,
    }
}

/// Maps a log error to the error returned to clients.
pub fn rejection_of(error: &LogError) -> Rejection {
    match error {
        LogError::Disk(crate::disk::DiskError::Full) => Rejection::StorageFull,
        // Only followers truncate their logs.
        LogError::Truncated => Rejection::NotLeader,
        _ => Rejection::StorageError,
    }
}
