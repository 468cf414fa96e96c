//! One partition's replica on this core: its log, its producers, its role, what waits for its watermark, and
//! the newest batches in memory.
//!
//! [`leading`] and [`following`] do with the log what [`crate::replication`] asks; [`electing`] promises
//! epochs and takes office; [`publishing`] is a publish's way.
//!
//! Invariants:
//! 1. The watermark never falls. A follower's is at most its own durable end; nobody's passes log start
//!    before the metadata says that the log has begun.
//! 2. The tail holds the newest batches without a gap, up to the log's end.
//! 3. Nothing leaves a replica in an epoch that is not its newest promise.

mod electing;
mod following;
mod leading;
mod publishing;
mod reporting;
mod tail_cache;

pub use electing::Offices;
pub use following::{Followed, Record};
pub use leading::Outgoing;
pub use publishing::{Placed, Waiter, WaitingPublish};

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;

use crate::effect::Effects;
use crate::identity::{LeaderEpoch, Offset, PartitionId, ProcessId};
use crate::log::{
    DiskQueue, Log, LogFault, LogPhase, LogSettings, OperationIds, Pieces, Recovered,
};
use crate::metadata::{Setting, TimestampType, TopicSettings};
use crate::producer::{ProducerTable, SnapshotError, SnapshotForm};
use crate::rejection::Rejection;
use crate::replication::following::Following;
use crate::replication::leading::Leading;
use crate::replication::rules::{Rule, holds};
use crate::replication::{Preceding, ReplicaReport};
use crate::request::{ActiveProducer, Durability, PartitionDescription, RequestId};
use crate::time::Monotonic;

use following::Agreed;
use tail_cache::TailCache;

/// What a replica does for its partition.
#[derive(Debug)]
pub enum Role {
    /// It leads, and there is no other: what its own disk holds is committed.
    Alone,
    /// It leads an epoch.
    Leading(Box<Leading>),
    /// It follows whoever leads, or waits for a leader.
    Following(Box<Following>),
}

/// See the module.
#[derive(Debug)]
pub struct Replica {
    partition: PartitionId,
    /// The log.
    pub log: Log,
    producers: ProducerTable,
    scanned: ProducerTable,
    /// The table of a log that is about to begin anew.
    restarting: Option<ProducerTable>,
    role: Role,
    /// The epoch that it leads, or last heard of.
    epoch: LeaderEpoch,
    /// An election's epoch, which it has promised or is about to.
    promising: Option<LeaderEpoch>,
    /// The newest epoch that this process has led.
    led: Option<LeaderEpoch>,
    begun: bool,
    /// Below it every record is committed, as far as it has learned. Unused where it is alone.
    committed: Offset,
    /// Where its log begins once that is durable, as far as its leader or somebody who deletes asks for it.
    asked_start: Offset,
    /// It was asked to take back what it knows to be committed, and has stopped for good.
    pub is_condemned: bool,
    /// What it must never cut off.
    agreed: Agreed,
    timestamp_type: TimestampType,
    durability: Durability,
    min_insync: usize,
    tail: TailCache,
    publishes: VecDeque<WaitingPublish>,
    /// When somebody read of it last.
    pub read_at: Option<Monotonic>,
    /// Fetches that wait for the watermark to move.
    pub fetches: BTreeSet<RequestId>,
    /// Publishes by producers without state here, until the core counts them.
    pub unknown_producers: u64,
    /// The newest epoch that an election gave it.
    pub appointed: Option<LeaderEpoch>,
    /// What the metadata asks of it may be another role than it has.
    pub is_role_open: bool,
    /// What the control plane was told, and when last.
    pub said: Vec<(ReplicaReport, Monotonic)>,
    /// When the metadata was last asked to note that the log has begun.
    pub begun_said_at: Option<Monotonic>,
    /// The batch that it last asked others for, when, and how often.
    asked_batch: Option<(Offset, Monotonic, u32)>,
    /// When the core looks after it by itself.
    pub wake_at: Option<Monotonic>,
    /// What appends that wait take of the core's budget.
    pub reserved_bytes: usize,
}

/// The log settings that a topic's settings ask for.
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
    /// A replica whose log begins to recover, or to be, in this process. `is_alone`: it is the only one on record, and
    /// leads `epoch`.
    pub fn open(
        partition: PartitionId,
        replica: &crate::metadata::Replica,
        process: ProcessId,
        (epoch, is_alone): (LeaderEpoch, bool),
        topic: &crate::metadata::Topic,
        base: &LogSettings,
        queue: &mut DiskQueue<'_>,
    ) -> Self {
        let settings = log_settings(&topic.settings, topic.internal, base);
        let role = match is_alone {
            true => Role::Alone,
            false => Role::Following(Box::new(Following::new(LeaderEpoch::ZERO))),
        };
        // The only copy is never taken for another one's.
        let maker = Some(replica.maker).filter(|maker| *maker != ProcessId::ZERO && !is_alone);
        let log = Log::open(partition, replica.log_id, replica.begun, settings, queue);
        Self {
            partition,
            log: log.with_makers(process, maker),
            producers: ProducerTable::default(),
            scanned: ProducerTable::default(),
            restarting: None,
            role,
            epoch,
            promising: None,
            led: None,
            begun: replica.begun,
            committed: Offset::ZERO,
            asked_start: Offset::ZERO,
            is_condemned: false,
            agreed: Agreed::default(),
            timestamp_type: topic.settings.timestamp_type,
            durability: topic.settings.durability,
            min_insync: topic.settings.integer(Setting::MinInsyncReplicas) as usize,
            tail: TailCache::default(),
            publishes: VecDeque::new(),
            read_at: None,
            fetches: BTreeSet::new(),
            unknown_producers: 0,
            appointed: None,
            is_role_open: !is_alone,
            said: Vec::new(),
            begun_said_at: None,
            asked_batch: None,
            wake_at: None,
            reserved_bytes: 0,
        }
    }

    /// Which partition.
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// The epoch in which it leads, or the newest that it has heard of.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// What it does.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// Whether it leads and there is no other replica: then nobody has to be asked or told anything.
    pub fn is_alone(&self) -> bool {
        matches!(self.role, Role::Alone)
    }

    /// Whether its metadata knows that the log has begun.
    pub fn begun(&self) -> bool {
        self.begun
    }

    /// The metadata knows now that the log has begun.
    pub fn set_begun(&mut self) {
        self.begun = true;
    }

    /// Takes a topic's changed settings.
    pub fn set_topic(&mut self, topic: &crate::metadata::Topic, base: &LogSettings) {
        self.log
            .set_settings(log_settings(&topic.settings, topic.internal, base));
        self.timestamp_type = topic.settings.timestamp_type;
        self.durability = topic.settings.durability;
        self.min_insync = topic.settings.integer(Setting::MinInsyncReplicas) as usize;
    }

    /// The offset below which every record is committed, as far as this replica knows.
    pub fn watermark(&self) -> Offset {
        match self.role {
            Role::Alone if self.begun => self.log.durable_end(),
            Role::Alone => self.log.start(),
            _ => self.committed.max(self.log.start()),
        }
    }

    /// Takes note of a batch that recovery found above the producer snapshot.
    ///
    /// Scanned batches come before the snapshot is known, so they gather in a table of their own.
    pub fn scanned_table(&mut self) -> (&mut Log, &mut ProducerTable) {
        (&mut self.log, &mut self.scanned)
    }

    /// The log is recovered: the producer table is its snapshot and what was scanned above it.
    ///
    /// Returns whether the metadata must still hear that the log has begun.
    ///
    /// # Errors
    /// If the snapshot, whose checksum holds, is none that this build reads. The log is stopped then:
    /// it says why, and refuses whoever asks.
    pub fn recovered(&mut self, recovered: &Recovered) -> Result<bool, SnapshotError> {
        let snapshot = recovered.producers_snapshot.clone().unwrap_or_default();
        let restored = if snapshot.is_empty() {
            Ok(ProducerTable::default())
        } else {
            ProducerTable::restore(&snapshot)
        };
        let mut table = match restored {
            Ok(table) => table,
            Err(error) => {
                self.log.condemn_snapshot(recovered.snapshot_offset, &error);
                return Err(error);
            }
        };
        table.absorb(core::mem::take(&mut self.scanned));
        table.cut(recovered.end);
        self.producers = table;
        if let Role::Following(following) = &mut self.role {
            following.epoch = recovered.promised;
        }
        let begins = !self.begun && self.log.has_begun();
        Ok(begins)
    }

    /// Whether the replica takes requests in the epoch the client believes in.
    ///
    /// # Errors
    /// The refusal.
    pub fn check_epoch(&self, believed: Option<LeaderEpoch>) -> Result<(), Rejection> {
        match believed {
            Some(epoch) if epoch < self.epoch => Err(Rejection::FencedLeaderEpoch),
            Some(epoch) if epoch > self.epoch => Err(Rejection::UnknownLeaderEpoch),
            _ => Ok(()),
        }
    }

    /// Whether the log can be read.
    ///
    /// # Errors
    /// The refusal.
    pub fn check_readable(&self) -> Result<(), Rejection> {
        match self.log.phase() {
            LogPhase::Ready | LogPhase::Cutting | LogPhase::Stopping | LogPhase::Failed => Ok(()),
            LogPhase::Recovering | LogPhase::Stopped => Err(Rejection::NotLeader),
            LogPhase::Corrupt => Err(Rejection::StorageError),
            LogPhase::Removed => Err(Rejection::UnknownTopicOrPartition),
        }
    }

    /// Whether it leads the partition now, and answers for it.
    ///
    /// # Errors
    /// [`Rejection::NotLeader`].
    pub fn check_leads(&self) -> Result<(), Rejection> {
        let is_fenced = self.promising.is_some() && holds(Rule::BoundLeader);
        match self.role {
            Role::Alone => Ok(()),
            Role::Leading(_) if !is_fenced => Ok(()),
            _ => Err(Rejection::NotLeader),
        }
    }

    /// Whether its watermark is the true one: a new leader only knows what it had learned as a follower until
    /// its epoch's entry is committed.
    ///
    /// # Errors
    /// [`Rejection::OffsetNotAvailable`] until then.
    pub fn check_watermark(&self) -> Result<(), Rejection> {
        match &self.role {
            Role::Leading(leading) if !leading.is_entry_committed => {
                Err(Rejection::OffsetNotAvailable)
            }
            _ => Ok(()),
        }
    }

    /// Forgets the batches in memory that end at `end` or before it, and says how large they were.
    pub fn forget_tail(&mut self, end: Offset) -> usize {
        self.tail.forget(end)
    }

    /// Whole batches from memory, from the one that contains `offset`, below `up_to`; the first
    /// even if it is larger than `bytes_max`. `None`: memory does not reach back so far.
    pub fn read_tail(&self, offset: Offset, bytes_max: usize, up_to: Offset) -> Option<Pieces> {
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

    /// The producer table for a checkpoint at the log's end; empty bytes for an empty table.
    pub fn producers_snapshot(&mut self) -> Bytes {
        self.producers.mark_checkpointed();
        let form = match self.is_alone() {
            true => SnapshotForm::Alone,
            false => SnapshotForm::Replicated,
        };
        snapshot_of(&self.producers, form)
    }

    /// Who publishes to it, by id.
    pub fn active_producers(&self) -> Vec<ActiveProducer> {
        self.producers.active().collect()
    }

    /// What it holds.
    pub fn describe(&self) -> PartitionDescription {
        PartitionDescription {
            leader_epoch: self.epoch,
            log_start: self.log.start(),
            watermark: self.watermark(),
            log_end: self.log.end(),
            log_bytes: self.log.bytes(),
        }
    }

    /// What precedes `offset` in the log.
    fn preceding(&self, offset: Offset) -> Preceding {
        let last = offset.get().checked_sub(1).map(Offset);
        Preceding {
            offset,
            epoch: last.and_then(|last| self.log.epoch_of(last)),
        }
    }
}

/// A producer table's bytes; none for an empty one.
fn snapshot_of(producers: &ProducerTable, form: SnapshotForm) -> Bytes {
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

/// The refusal that a reader or writer gets for a fault of the log.
pub fn rejection_of(fault: &LogFault) -> Rejection {
    match fault {
        LogFault::Disk(crate::disk::DiskError::Full) => Rejection::StorageFull,
        // Only the log of a replica that does not lead is cut.
        LogFault::CutOff => Rejection::NotLeader,
        _ => Rejection::StorageError,
    }
}
