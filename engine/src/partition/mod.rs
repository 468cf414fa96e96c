//! The partitions of one core, and their replication (`docs/replication.md`).
//!
//! A [`Replica`] is the local copy of one partition: its log, producer table, role, pending writes
//! and tail cache. It applies the decisions of [`protocol`] to its log. It cannot access other
//! replicas or subsystems, and announces the changes that concern them as a `PartitionEvent`.
//! `Partitions` owns the replicas, and opens, replaces and removes them.
//!
//! Invariants:
//! 1. The high watermark decreases only after `unsafe-recover`. On a follower it is at most the
//!    durable end offset. It stays at the log start offset until the metadata marks the log as
//!    initialized.
//! 2. The tail cache is a contiguous suffix of the log.
//! 3. A replica only sends messages in its newest promised epoch.
//! 4. The partition of an open replica is in the metadata image.

mod delete_records;
mod election;
mod epochs;
mod follower;
mod leader;
mod lifecycle;
mod peer_reads;
mod produce;
pub mod protocol;
pub mod query;
mod reads;
mod reopen;
mod repair;
mod replication;
mod reports;
mod scheduler;
mod table;
mod tail_cache;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;

use crate::context::{Context, Environment, Memory};
use crate::ids::{BrokerId, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId};
use crate::log::{BatchChunks, Log, LogError, LogPhase, LogSettings, ReadId};
use crate::metadata::{Partition, Setting, TimestampType, Topic, TopicSettings};
use crate::producer::{ProducerTable, SnapshotFormat};
use crate::rejection::Rejection;
use crate::request::{Durability, PartitionDescription};
use crate::time::Monotonic;
use delete_records::PendingDeletion;
use election::{LeadershipEpochs, TargetRole};
use follower::TruncationFloor;
use peer_reads::PeerRead;
use produce::PendingPublish;
use protocol::follower::FollowerState;
use protocol::leader::LeaderState;
use protocol::mutations::{Rule, holds};
use protocol::{Preceding, ReplicaReport};
use tail_cache::TailCache;

pub(crate) use peer_reads::PeerReadThrottle;
pub(crate) use produce::Waiter;
pub(crate) use scheduler::{PartitionEvent, Scheduler};
pub(crate) use table::Partitions;

/// The panic message for a violation of invariant 4.
const NOT_IN_METADATA: &str = "the partition of an open replica is not in the metadata";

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
    /// Batches that recovery scans above the producer snapshot, before that snapshot is available.
    scanned_producers: ProducerTable,
    /// The producer table to install when the pending log reset completes.
    reset_producers: Option<ProducerTable>,
    role: Role,
    /// The epoch that the replica leads, or the newest one that it has seen.
    epoch: LeaderEpoch,
    /// The epoch of the ongoing election, which the replica has promised or is about to promise.
    election_epoch: Option<LeaderEpoch>,
    leadership_epochs: LeadershipEpochs,
    is_initialized: bool,
    /// All records below this offset are known to be committed. Unused when unreplicated.
    committed: Offset,
    /// The log start offset requested by the leader or by DeleteRecords, which may not be durable
    /// yet.
    requested_start: Offset,
    /// The replica stopped permanently because a leader required truncation of committed records.
    is_marked_corrupt: bool,
    /// Records below this point must never be truncated.
    truncation_floor: TruncationFloor,
    timestamp_type: TimestampType,
    durability: Durability,
    min_insync: usize,
    tail: TailCache,
    publishes: VecDeque<PendingPublish>,
    /// The time of the last fetch.
    last_read_at: Option<Monotonic>,
    deletions: Vec<PendingDeletion>,
    /// In-flight disk reads for other replicas.
    peer_reads: BTreeMap<ReadId, PeerRead>,
    /// The reason for the last rejection of a leader's message.
    last_rejection: Option<&'static str>,
    /// Whether the current role may differ from the one in the metadata.
    is_role_stale: bool,
    /// Reports sent to the controller, each with its last send time.
    sent_reports: Vec<(ReplicaReport, Monotonic)>,
    /// When the replica last proposed marking its log as initialized.
    init_proposed_at: Option<Monotonic>,
    /// The offset, send time and retry count of the last repair request.
    repair_request: Option<(Offset, Monotonic, u32)>,
    /// The deadline of the replica's timer, if armed.
    wake_at: Option<Monotonic>,
    /// Bytes of the core's memory budget reserved for queued appends.
    reserved_bytes: usize,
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
    /// Opens a replica and starts recovering or creating its log.
    fn open(
        partition: PartitionId,
        replica: &crate::metadata::Replica,
        leadership_epochs: LeadershipEpochs,
        cx: &mut Context,
    ) -> Self {
        let (env, base) = (cx.env, &cx.env.settings.log);
        let topic = env.image.topic(partition.topic).expect(NOT_IN_METADATA);
        let metadata = topic.partition(partition.partition).expect(NOT_IN_METADATA);
        let target = TargetRole::new(metadata, replica.log_id, leadership_epochs, env);
        let is_unreplicated = matches!(target, Some(TargetRole::LeadUnreplicated));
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
            cx.disk(partition),
        );
        Self {
            partition,
            log: log.with_creators(env.settings.incarnation, creator),
            producers: ProducerTable::default(),
            scanned_producers: ProducerTable::default(),
            reset_producers: None,
            role,
            epoch: metadata.leader_epoch,
            election_epoch: None,
            leadership_epochs,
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
            deletions: Vec::new(),
            peer_reads: BTreeMap::new(),
            last_rejection: None,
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

    fn metadata<'a>(&self, env: &'a Environment) -> &'a Partition {
        env.image.partition(self.partition).expect(NOT_IN_METADATA)
    }

    /// The broker of another replica of the partition, unless that broker is fenced.
    fn live_broker_of(&self, log_id: LogId, env: &Environment) -> Option<BrokerId> {
        let broker = self.metadata(env).replica_of(log_id)?.broker;
        (!env.image.broker(broker)?.fenced).then_some(broker)
    }

    fn notify(&self, event: PartitionEvent, cx: &mut Context) {
        cx.scheduler.notify(self.partition, event);
    }

    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.log.phase(), LogPhase::Failed | LogPhase::Corrupt)
    }

    /// Applies changed topic settings.
    fn set_topic(&mut self, topic: &Topic, base: &LogSettings) {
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
            // A reset empties the log before it completes and updates `committed`.
            _ => self.committed.min(self.log.end()).max(self.log.start()),
        }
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

    /// Whether the replica is the leader and its high watermark is current.
    pub(crate) fn is_ready_leader(&self) -> bool {
        self.check_leader().is_ok() && self.check_high_watermark().is_ok()
    }

    /// Evicts cached batches that end at or before `end`.
    pub(crate) fn evict_tail(&mut self, end: Offset, memory: &mut Memory) {
        self.tail.evict(end, memory);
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
    fn producers_snapshot(&mut self) -> Bytes {
        self.producers.mark_checkpointed();
        let form = match self.is_unreplicated() {
            true => SnapshotFormat::Unreplicated,
            false => SnapshotFormat::Replicated,
        };
        encode_producers(&self.producers, form)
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

/// Maps a log error to the error returned to clients.
pub fn rejection_of(error: &LogError) -> Rejection {
    match error {
        _ if error.is_disk_full() => Rejection::StorageFull,
        // Only followers truncate their logs.
        LogError::Truncated { .. } => Rejection::NotLeader,
        _ => Rejection::StorageError,
    }
}
