//! The partitions of one core, and their replication (`docs/replication.md`).
//!
//! A [`Replica`] is the local copy of one partition. It changes roles, admits requests and dispatches
//! events to its parts, which take the `Store` and the context as arguments:
//!
//! - `Store`: the log, producer table, tail cache and high watermark.
//! - `LeaderState` and `FollowerState`: replication in one epoch, as decided by [`protocol`].
//! - `Publishes`, `FinalRejections` and `Deletions`: requests that wait for other replicas.
//! - `Reporter`, `Repair` and `PeerReads`: outstanding reports, repair requests and disk reads.
//! - `Compaction` and `SegmentRepair`: the progress of all replicas' compaction, and the repair of a compacted log.
//!
//! Only this module can borrow the log mutably. A replica cannot access other
//! replicas or subsystems, and announces the changes that concern them as a `PartitionEvent`.
//! `Partitions` owns the replicas, and opens, replaces and removes them. [`operation`] has the requests
//! that they serve, and `context` the resources that they share with the layers above.
//!
//! Invariants:
//! 1. The high watermark decreases only after `unsafe-recover`. On a follower it is at most the
//!    durable end offset. It stays at the log start offset until the metadata marks the log as
//!    initialized.
//! 2. The tail cache is a contiguous suffix of the log.
//! 3. A replica only sends messages in its newest promised epoch.
//! 4. The partition of an open replica is in the metadata image.
//! 5. The core's scheduler has the timer of each replica.

pub mod compaction;
pub(crate) mod context;
mod copy_throttle;
mod core_move;
mod deferred;
mod delete_records;
mod election;
mod epochs;
mod follower;
pub mod gaps;
mod grace;
pub mod hold;
mod idle;
mod leader;
mod lifecycle;
pub mod mirror;
pub mod operation;
mod peer_reads;
mod produce;
pub mod protocol;
pub mod query;
mod quiescence;
pub mod readers;
mod reads;
mod reopen;
mod repair;
mod replication;
mod reports;
mod requests;
mod scheduler;
mod sender;
mod final_rejections;
mod store;
mod table;
mod tail_cache;
mod tiering;
mod transactions;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;

use bytes::Bytes;
use compaction::{Compaction, SegmentRepair};
use delete_records::Deletions;
use election::{LeadershipEpochs, TargetRole};
use final_rejections::FinalRejections;
use follower::FollowerState;
use leader::LeaderState;
use peer_reads::PeerReads;
use produce::Publishes;
use repair::Repair;
use reports::Reporter;
use store::Store;

use crate::context::{Context, Environment};
use crate::ids::{IncarnationId, LeaderEpoch, Offset, PartitionId};
use crate::invariants::{Checker, invariant};
use crate::log::{BatchChunks, Log, LogError, LogSettings};
use crate::metadata::TopicSettings;
use crate::mutations::{Rule, holds};
use crate::partition::operation::PartitionDescription;
use crate::producer::ProducerTable;
use crate::rejection::Rejection;
use crate::time::Monotonic;

pub(crate) use copy_throttle::CopyThrottle;
pub(crate) use deferred::DeferredLeaders;
pub(crate) use peer_reads::PeerReadThrottle;
pub(crate) use produce::Waiter;
pub(crate) use quiescence::{on_link_message, send_link_heartbeats};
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
    pub(crate) store: Store,
    pub(crate) readers: readers::Readers,
    pub(crate) gaps: gaps::Gaps,
    pub(crate) grace: grace::Grace,
    role: Role,
    publishes: Publishes,
    final_rejections: FinalRejections,
    deletions: Deletions,
    peer_reads: PeerReads,
    reporter: Reporter,
    repair: Repair,
    segment_repair: Option<Box<SegmentRepair>>,
    compaction: Compaction,
    /// The epoch of the ongoing election, which the replica has promised or is about to promise.
    election_epoch: Option<LeaderEpoch>,
    leadership_epochs: LeadershipEpochs,
    agreement: Option<quiescence::Agreement>,
    /// The time of the last fetch.
    last_read_at: Option<Monotonic>,
    /// The files of which a failed read was reported, and the earliest time of the next report.
    next_read_reports: BTreeMap<String, Monotonic>,
    /// The latest publish that the replica rejected for its partitioner.
    pub(crate) recent_conflict: Option<crate::metadata::placement::RecentConflict>,
    /// Whether the current role may differ from the one in the metadata.
    is_role_stale: bool,
    /// The deadline of the replica's timer, if armed.
    wake_at: Option<Monotonic>,
    /// Bytes of the core's memory budget reserved for queued appends.
    reserved_bytes: usize,
    /// The size of the producer table when the core last accounted for it. `None` after maintenance, which can age the table.
    tracked_producers: Option<usize>,
    /// Set while the core's reports skip the replica.
    idle_summary: Option<Box<idle::Summary>>,
}

/// These cover 1 GiB of a retry log, and take at most 4 MiB.
const INTERNAL_CACHED_INDEXES_MAX: u16 = 128;

/// Derives log settings from a topic's settings and the defaults in `base`.
pub fn log_settings(settings: &TopicSettings, internal: bool, base: &LogSettings) -> LogSettings {
    let retention = if internal {
        Default::default()
    } else {
        settings.local_retention()
    };
    let (segment_ms, segment_jitter_ms) = if internal {
        (settings.roll_ms(), settings.segment_jitter_ms())
    } else {
        settings.roll_and_jitter_ms()
    };
    let mut base = *base;
    if internal {
        // Share groups read single messages and small chunks at random from the small segments of their retry logs.
        base.index_interval_bytes = crate::limits::BLOCK_BYTES as u32;
        base.cached_indexes_max = INTERNAL_CACHED_INDEXES_MAX;
    }
    LogSettings {
        compacts: settings.is_compacted() && !internal,
        segment_bytes_max: settings.segment_bytes,
        segment_ms,
        segment_jitter_ms,
        retention_ms: retention.ms,
        retention_bytes: retention.bytes,
        ..base
    }
}

impl Role {
    fn follower(&self) -> Option<&FollowerState> {
        match self {
            Role::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    fn follower_mut(&mut self) -> Option<&mut FollowerState> {
        match self {
            Role::Follower(follower) => Some(follower),
            _ => None,
        }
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
        let env = cx.env;
        let base = &cx.env.settings.log;
        let topic = env.image.topic(partition.topic).expect(NOT_IN_METADATA);
        let metadata = topic.partition(partition.partition).expect(NOT_IN_METADATA);
        let target = TargetRole::new(metadata, replica.log_id, leadership_epochs, env);
        // Such a log may have to skip to the end of the remote log before it leads.
        let may_be_behind =
            metadata.remote.is_some() && (metadata.loss_epoch.is_some() || !replica.initialized);
        let is_unreplicated =
            matches!(target, Some(TargetRole::LeadUnreplicated)) && !may_be_behind;
        let settings = log_settings(&topic.settings, topic.internal, base);
        let role = if is_unreplicated {
            Role::Unreplicated
        } else {
            Role::Follower(Box::default())
        };
        // The creator check does not apply to the only replica.
        let creator = Some(replica.creator)
            .filter(|creator| *creator != IncarnationId::ZERO && !is_unreplicated);
        let log_id = replica.log_id;
        let disk = cx.disk(partition);
        let log = Log::open(partition, log_id, replica.initialized, settings, disk);
        let floor = env.settings.floors.required_end(
            partition,
            replica.initialized.then_some(log_id),
            metadata.loss_epoch,
        );
        let log = log
            .with_creators(env.settings.incarnation, creator)
            .with_floor(floor);
        let mut store = Store::new(partition, log, metadata.leader_epoch, replica.initialized);
        store.set_unreplicated(is_unreplicated);
        store.configure_window(topic);
        store.refresh_tiering(env);
        Self {
            store,
            role,
            election_epoch: None,
            leadership_epochs,
            publishes: Publishes::new(&topic.settings),
            final_rejections: FinalRejections::default(),
            deletions: Deletions::default(),
            peer_reads: PeerReads::default(),
            reporter: Reporter::default(),
            repair: Repair::default(),
            segment_repair: None,
            next_read_reports: BTreeMap::new(),
            compaction: Compaction::default(),
            readers: readers::Readers::default(),
            gaps: gaps::Gaps::default(),
            grace: grace::Grace::default(),
            agreement: None,
            last_read_at: None,
            recent_conflict: None,
            is_role_stale: !is_unreplicated,
            wake_at: None,
            reserved_bytes: 0,
            tracked_producers: None,
            idle_summary: None,
        }
    }

    /// The partition ID.
    pub fn partition(&self) -> PartitionId {
        self.store.partition
    }

    /// The epoch that the replica leads, or the newest one that it has seen.
    pub fn epoch(&self) -> LeaderEpoch {
        self.store.epoch
    }

    /// The current role.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// Whether this is the leader and only replica, which needs no replication messages.
    pub fn is_unreplicated(&self) -> bool {
        matches!(self.role, Role::Unreplicated)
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
    /// as a follower until its epoch entry is committed, unless it is provisional.
    ///
    /// # Errors
    /// [`Rejection::OffsetNotAvailable`] until then.
    pub fn check_high_watermark(&self) -> Result<(), Rejection> {
        match self.role.leader() {
            Some(leader) if !leader.is_entry_committed() && !leader.is_provisional() => {
                Err(Rejection::OffsetNotAvailable)
            }
            _ => Ok(()),
        }
    }

    /// Whether the replica is the leader and its epoch entry, if it needs one, is committed.
    pub(crate) fn is_ready_leader(&self) -> bool {
        self.check_leader().is_ok()
            && self
                .role
                .leader()
                .is_none_or(LeaderState::is_entry_committed)
    }

    /// Reads whole cached batches below `up_to`, starting with the one that contains `offset`. The
    /// first batch may exceed `bytes_max`. Returns `None` on a cache miss.
    pub fn read_tail(
        &self,
        offset: Offset,
        bytes_max: usize,
        up_to: Offset,
    ) -> Option<BatchChunks> {
        self.store.tail().read(offset, bytes_max, up_to)
    }

    /// The size of the cached batches in `range`, counted until it reaches `bytes_enough`. Returns `None` on a cache miss.
    pub(crate) fn tail_bytes(
        &self,
        range: core::ops::Range<Offset>,
        bytes_enough: usize,
    ) -> Option<usize> {
        self.store.tail().bytes_in(range, bytes_enough)
    }

    /// Returns the replica's epoch, offsets and size.
    pub fn describe(&self) -> PartitionDescription {
        let voids = self.producers().transactions().voids();
        PartitionDescription {
            leader_epoch: self.store.epoch,
            log_start_offset: self.store.log_start(),
            high_watermark: self.store.high_watermark(),
            log_end_offset: self.store.log.end(),
            log_bytes: self.store.log.bytes(),
            remote: self.store.describe_remote(),
            compaction: self.describe_compaction(),
            last_stable_offset: self.store.unstable_from(),
            deleted_voids: voids.run_before(self.store.log_start()),
            held: self.store.describe_held(),
        }
    }

    /// The offset below which every record is committed, as far as this replica knows.
    pub fn high_watermark(&self) -> Offset {
        self.store.high_watermark()
    }

    /// The producer table.
    pub fn producers(&self) -> &ProducerTable {
        self.store.producers()
    }

    /// Whether the core must account for the producer table again. Appends by known producers do not require that.
    pub(crate) fn take_producer_change(&mut self) -> bool {
        let entries = self.producers().entries();
        self.tracked_producers.replace(entries) != Some(entries)
    }

    /// Checks that the log is readable.
    pub fn check_readable(&self) -> Result<(), Rejection> {
        self.store.check_readable()
    }

    /// The log.
    pub fn log(&self) -> &Log {
        &self.store.log
    }

    fn check_invariants(&self, env: &Environment, scheduler: &Scheduler, checker: &mut Checker) {
        let id = self.partition();
        invariant!(
            4,
            env.image.partition(id).is_some(),
            "partition {id} is open"
        );
        if let Some(due) = self.wake_at {
            invariant!(
                5,
                scheduler.has_timer(id, due),
                "partition {id} has no timer at {due:?}"
            );
        }
        self.check_agreement();
        self.store.check_invariants(checker);
        self.publishes.check_invariants(&self.role, checker);
        self.final_rejections.check_invariants(&self.role, checker);
        match &self.role {
            Role::Unreplicated => {}
            Role::Leader(leader) => leader.check_invariants(&self.store, checker),
            Role::Follower(follower) => follower.check_invariants(),
        }
    }
}

/// Encodes a producer table. An empty table yields no bytes.
fn encode_producers(producers: &ProducerTable) -> Bytes {
    if producers.is_empty() && !producers.recent().has_inherited() {
        Bytes::new()
    } else {
        producers.snapshot()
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
