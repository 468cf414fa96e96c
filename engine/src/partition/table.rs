//! The replicas of one core. Opens, replaces and removes them as the metadata and their logs require.
//!
//! A log that lost a promise or acknowledged records is no longer the same replica. It is first
//! discarded durably, then reported to the controller until the metadata marks it lost. The broker
//! creates a replacement once the old directory is removed. The only replica of a partition is
//! never discarded; if its files are missing, it reports that, so that an operator can restart it empty.
//! A log that fails recovery and still has segments is reported first, and discarded
//! once it is marked lost, because the other replicas may have lost the same file. For the same reason, the files of a
//! log that is marked lost are only set aside. The broker deletes them once the replica has been replaced.
//!
//! Invariants:
//! 1. A partition has at most one replica on a core, which is either open or being removed.
//! 2. Replicas are opened only by [`Partitions::open_queued`], after all events have been
//!    delivered. An event therefore never reaches the successor of the replica that emitted it.
//! 3. Only open replicas are recovering, moving, missing or waiting, and only those that are being removed are retained.
//! 4. The core's counts of cached bytes and pending deletions are the sums over the open replicas.
//! 5. An open replica is on the drive that its location names, and that drive has not failed.

mod drive_balance;
mod drive_failure;
mod drive_move;
mod locations;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::ops::{Bound, RangeInclusive};

use self::drive_move::DriveMoves;
use self::locations::Locations;
use super::Replica;
use super::core_move::CoreMove;
use super::election::LeadershipEpochs;
use super::idle::Activity;
use super::protocol::{ControlRequest, ReplicaReport};
use super::reopen::FailedLogs;
use crate::context::{Context, Environment, PartitionEffect, Resources};
use crate::disk::{DiskResult, OperationId};
use crate::drive::{DriveIndex, DriveSettings, DriveState};
use crate::ids::{LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex, RequestId, TopicId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::limits::{CONCURRENT_RECOVERIES_MAX, DELETIONS_WAITING_MAX};
use crate::log::{LogError, LogFloors, LogPhase, LogProgress, PreallocationBudget};
use crate::metadata::record::{CoreMoved, ReplicaAssignment};
use crate::metadata::{self, Applied};
use crate::partition_map::PartitionMap;
use crate::quota::UsageTable;
use crate::rejection::Rejection;
use crate::report::Report;

/// Maximum number of logs in one maintenance pass.
const MAINTENANCE_LOGS_MAX: usize = 256;

/// The active logs together allocate at most the size of the tail cache, divided by this, ahead of their batches.
const APPEND_BUFFERS_DIVISOR: usize = 4;

/// Maximum number of failed logs that are reopened at once, in equal shares for the drives. On a full drive, a recovery may wait
/// until space is freed, and must not keep other logs from opening.
const REOPENING_MAX: usize = CONCURRENT_RECOVERIES_MAX / 2;

/// The partition table of one core.
#[derive(Debug)]
pub(crate) struct Partitions {
    replicas: PartitionMap<Box<Replica>>,
    to_open: VecDeque<PartitionId>,
    recovering: BTreeSet<PartitionId>,
    /// Closed replicas whose directories are being removed, or moved to another drive.
    removing: BTreeMap<PartitionId, Box<Replica>>,
    /// Logs that lost durable state and are not yet marked lost in the metadata.
    lost_logs: BTreeMap<PartitionId, LogId>,
    /// The replicas in `removing` whose removal waits until the metadata marks them lost. Each has the cause of its
    /// failure, until that has been reported as a loss of data.
    retained: BTreeMap<PartitionId, Option<String>>,
    /// The open replicas that are the only voter of their partition, and have no segments left.
    missing: BTreeSet<PartitionId>,
    failed_logs: FailedLogs,
    /// Whether failed logs were due at the last attempt to reopen them.
    has_logs_to_reopen: bool,
    activity: Activity,
    moving: Option<CoreMove>,
    locations: Locations,
    /// The logs that cannot be opened until the broker restarts, because their drive has failed.
    offline: BTreeMap<PartitionId, LogId>,
    drive_moves: DriveMoves,
    /// The budget of each drive.
    preallocation: Vec<PreallocationBudget>,
    /// The start of the next maintenance pass.
    maintenance_cursor: Bound<PartitionId>,
}

impl Partitions {
    /// Queues the replicas that the metadata assigns to this core for opening.
    pub fn new(env: &Environment, drives: &DriveSettings) -> Self {
        let settings = &env.settings;
        let owned = env.image.replicas_on_core(settings.broker, settings.core);
        Self {
            replicas: PartitionMap::default(),
            to_open: owned.map(|hosted| hosted.id).collect(),
            recovering: BTreeSet::new(),
            removing: BTreeMap::new(),
            lost_logs: BTreeMap::new(),
            retained: BTreeMap::new(),
            missing: BTreeSet::new(),
            failed_logs: FailedLogs::default(),
            has_logs_to_reopen: false,
            activity: Activity::default(),
            moving: None,
            locations: Locations::new(drives, env.settings.core),
            offline: BTreeMap::new(),
            drive_moves: DriveMoves::new(drives),
            preallocation: env
                .drives
                .iter()
                .map(|_| PreallocationBudget::new(settings.preallocation))
                .collect(),
            maintenance_cursor: Bound::Unbounded,
        }
    }

    pub fn get(&self, id: PartitionId) -> Option<&Replica> {
        self.replicas.get(&id).map(Box::as_ref)
    }

    pub fn get_mut(&mut self, id: PartitionId) -> Option<&mut Replica> {
        self.replicas.get_mut(&id).map(Box::as_mut)
    }

    /// The drive of a partition's or a journal's directory.
    #[inline]
    pub fn drive_of(&self, directory: PartitionId) -> DriveIndex {
        self.locations.get(directory).unwrap_or_default()
    }

    /// The drive of each replica that has a directory, whether or not it is open.
    pub fn replica_drives(&self) -> impl Iterator<Item = (PartitionId, DriveIndex)> {
        let queued = self
            .to_open
            .iter()
            .filter(|id| self.locations.get(**id).is_some());
        let closed = queued
            .chain(self.offline.keys())
            .chain(self.retained.keys())
            .copied()
            .chain(self.drive_moves.closed());
        let all = self.iter().map(Replica::partition).chain(closed);
        all.map(|id| (id, self.drive_of(id)))
    }

    /// Learns the drive of a replica that another core has passed to this one.
    pub fn adopt_location(&mut self, moved: &CoreMoved, env: &Environment) {
        if assigned_log(moved.partition, env) == Some(moved.log_id)
            && let Some(drive) = moved.drive.filter(|drive| drive.get() < env.drives.len())
        {
            self.locations.set(moved.partition, drive);
        }
    }

    /// Returns a replica that the caller knows to be open.
    #[track_caller]
    pub fn expect_open(&mut self, id: PartitionId) -> &mut Replica {
        self.get_mut(id).expect("the replica is not open")
    }

    /// Returns the replica that a request addresses, or the error for the client.
    #[inline(always)]
    pub fn resolve(
        &mut self,
        id: PartitionId,
        env: &Environment,
    ) -> Result<&mut Replica, Rejection> {
        let missing = || match env.image.partition(id) {
            Some(partition)
                if self.offline.contains_key(&id)
                    && !partition.has_voter_besides(env.settings.broker) =>
            {
                Rejection::StorageError
            }
            // The log is not open yet, or another core owns it and the caller's metadata differs
            // from this core's.
            Some(_) => Rejection::NotLeader,
            None => Rejection::UnknownTopicOrPartition,
        };
        self.replicas
            .get_mut(&id)
            .map(Box::as_mut)
            .ok_or_else(missing)
    }

    /// Like [`Partitions::resolve`], for a read that only the leader may serve.
    pub fn readable_leader(
        &mut self,
        id: PartitionId,
        client_epoch: Option<LeaderEpoch>,
        env: &Environment,
    ) -> Result<&mut Replica, Rejection> {
        let replica = self.resolve(id, env)?;
        replica.check_leader_read(client_epoch, env)?;
        Ok(replica)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Replica> {
        self.replicas.iter().map(|(_, replica)| &**replica)
    }

    /// The replicas that may have load, or be degraded while the core has its control lease.
    pub fn active(&self) -> impl Iterator<Item = &Replica> {
        self.activity.active().map(|id| &*self.replicas[&id])
    }

    /// Adds the partitions and bytes of each tenant's leaders to `table`.
    pub fn add_amounts(&self, env: &Environment, table: &mut UsageTable) {
        self.activity.add_amounts(&self.replicas, env, table);
    }

    /// The floors that may have changed since the last call.
    pub fn take_floors(&mut self) -> LogFloors {
        self.activity.take_floors(&self.replicas).collect()
    }

    /// Starts the write of a log's appends, and collects the operations that have completed without disk I/O. Every change of a
    /// replica schedules this.
    pub fn poll(
        &mut self,
        id: PartitionId,
        progress: &mut Vec<LogProgress>,
        cx: &mut Context,
    ) -> Option<&mut Replica> {
        let replica = self.replicas.get_mut(&id)?;
        replica.store.poll(progress, cx);
        self.activity.review(replica, cx.env);
        let buffers_bytes = cx.env.settings.tail_cache_bytes / APPEND_BUFFERS_DIVISOR;
        let log_bytes = buffers_bytes / self.activity.active_count().max(1);
        replica.store.log.limit_buffer(log_bytes);
        Some(replica)
    }

    /// The open replica that follows `id`.
    pub fn after(&self, id: PartitionId) -> Option<PartitionId> {
        self.replicas
            .first_in((Bound::Excluded(id), Bound::Unbounded))
    }

    /// Starts a DeleteRecords request, unless the topic is internal or the core has too many.
    pub fn delete_records(
        &mut self,
        request: RequestId,
        id: PartitionId,
        before: Option<Offset>,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        // A coordinator manages the log start of its partition, and may be replaying from it.
        if cx
            .env
            .image
            .topic(id.topic)
            .is_some_and(|topic| topic.internal)
        {
            return Err(Rejection::InvalidTopic);
        }
        let topic = cx.env.image.topic(id.topic);
        if topic.is_some_and(|topic| !topic.settings.allows_record_deletion()) {
            return Err(Rejection::TopicCompacted);
        }
        if cx.scheduler.pending_deletions() >= DELETIONS_WAITING_MAX {
            return Err(Rejection::Overloaded);
        }
        self.resolve(id, cx.env)?
            .delete_records(request, before, cx)
    }

    /// Handles a request from the controller. One that does not apply is ignored.
    pub fn on_control(&mut self, id: PartitionId, request: ControlRequest, cx: &mut Context) {
        match (self.replicas.get_mut(&id), request) {
            (Some(replica), ControlRequest::Handover { epoch, to }) => {
                replica.start_handover(epoch, to, cx)
            }
            (Some(replica), ControlRequest::MoveToCore(to))
                if self.moving.is_none() && !self.drive_moves.concerns(id) =>
            {
                self.moving = CoreMove::start(replica, to, cx)
            }
            _ => {}
        }
    }

    fn advance_move(&mut self, cx: &mut Context) {
        if let Some(moving) = &mut self.moving {
            moving.advance(&self.replicas[&moving.partition], cx);
        }
    }

    /// Opens queued logs and starts deferred leaders, up to their limits. The offsets topic has no priority.
    #[inline]
    pub fn open_queued(&mut self, cx: &mut Context) {
        if !self.to_open.is_empty() || !cx.deferred.is_empty() {
            self.open_next(cx);
        }
    }

    fn open_next(&mut self, cx: &mut Context) {
        super::deferred::start_queued(&mut self.replicas, !self.to_open.is_empty(), cx);
        while self.recovering.len() < CONCURRENT_RECOVERIES_MAX
            && let Some(id) = self.to_open.pop_front()
        {
            let Some(assigned) = cx.env.image.replica(id, cx.env.settings.broker) else {
                self.discard_queued(id, cx);
                continue;
            };
            let drive = self
                .locations
                .assign(id, assigned.initialized, &cx.env.drives);
            if cx.env.drive(drive).state == DriveState::Failed {
                self.set_offline(id, assigned.log_id, cx);
                continue;
            }
            let epochs = self.failed_logs.leadership_epochs(id, assigned.log_id);
            let mut replica = Replica::open(id, assigned, epochs, cx);
            replica.store.drive = drive;
            assert_eq!(replica.store.log.phase(), LogPhase::Recovering);
            let is_new = self.replicas.insert(id, replica.into()).is_none();
            assert!(is_new, "partition {id} was opened twice");
            self.recovering.insert(id);
            self.activity.on_opened(id);
        }
    }

    /// Frees the directory of a replica that was removed or marked lost while it was queued for opening.
    fn discard_queued(&mut self, id: PartitionId, cx: &mut Context) {
        let has_failed = |drive| cx.env.drive(drive).state == DriveState::Failed;
        let drive = self.locations.get(id).filter(|drive| !has_failed(*drive));
        // The broker removes the directories of deleted topics.
        let Some((drive, _)) = drive.zip(cx.env.image.partition(id)) else {
            return self.locations.remove(id);
        };
        // The log is discarded before it reads its state, so its ID does not matter.
        let former = metadata::Replica::voter(&ReplicaAssignment {
            broker: cx.env.settings.broker,
            log_id: LogId::ZERO,
            core: cx.env.settings.core,
        });
        let mut replica = Replica::open(id, &former, LeadershipEpochs::default(), cx);
        replica.store.drive = drive;
        discard_log(&mut replica, cx);
        self.removing.insert(id, replica.into());
    }

    /// Handles a change of the metadata image.
    pub fn on_metadata(&mut self, applied: &Applied, cx: &mut Context) {
        match applied {
            Applied::Several(parts) => parts.iter().for_each(|part| self.on_metadata(part, cx)),
            Applied::TopicCreated(topic) => self.queue_from(*partitions_of(*topic).start(), cx.env),
            Applied::PartitionsAdded(first) => {
                self.apply_topic_settings(first.topic, cx.env);
                self.queue_from(*first, cx.env);
                if super::deferred::has_cutover(first.topic, cx.env) {
                    let sources = partitions_of(first.topic);
                    self.replicas
                        .update(sources, |_, replica| replica.start_if_deferred(cx));
                }
            }
            Applied::TopicDeleted(topic) => self.remove_topic(topic.id, cx),
            Applied::TopicSettings(topic) => self.apply_topic_settings(*topic, cx.env),
            Applied::LogInitialized(id) => match self.get_mut(*id) {
                Some(replica) if replica.has_creator_mismatch(cx.env) => self.discard_lost(*id, cx),
                Some(replica) => replica.on_log_initialized(cx),
                None => {}
            },
            Applied::Elections(changed) => changed.iter().for_each(|id| self.reconcile(*id, cx)),
            Applied::Replicas(id) => {
                self.reconcile(*id, cx);
                if let Some(replica) = self.get_mut(*id) {
                    replica.start_if_replicas_change(cx);
                }
            }
            Applied::RemoteLog(id) => {
                if let Some(replica) = self.get_mut(*id) {
                    replica.store.refresh_tiering(cx.env);
                    replica.store.on_log_start(cx);
                    if replica.check_leader().is_ok() && replica.lacks_remote_records(cx.env) {
                        replica.step_down(cx);
                        replica.invalidate_role(cx);
                    }
                    replica.follow_remote_start(cx);
                    replica.advance_deletions(cx);
                    cx.scheduler.schedule_poll(*id);
                }
            }
            Applied::Leaders(changed) => changed.iter().for_each(|id| self.on_elected(*id, cx)),
            Applied::Established(changed) => {
                for id in changed {
                    if let Some(replica) = self.get_mut(*id) {
                        replica.on_established(cx);
                    }
                }
            }
            Applied::Nothing
            | Applied::FeatureLevel(_)
            | Applied::Tenant(_)
            | Applied::ClusterConfig
            | Applied::GroupConfig
            | Applied::Redrives(_)
            | Applied::Broker(_)
            | Applied::BrokerStarted(_)
            | Applied::CoresChanged(_)
            | Applied::ProducerEpochBumped(_)
            | Applied::ProducerIds { .. } => {}
        }
    }

    /// Queues this core's replicas of `first` and of the later partitions of its topic.
    fn queue_from(&mut self, first: PartitionId, env: &Environment) {
        if env.is_stopping {
            return;
        }
        let topic = env.image.topic(first.topic).expect("unknown topic");
        let ids = topic.iter().map(|(id, _)| id);
        let local = ids.filter(|id| *id >= first && assigned_log(*id, env).is_some());
        self.to_open.extend(local);
    }

    fn apply_topic_settings(&mut self, topic: TopicId, env: &Environment) {
        let topic = env.image.topic(topic).expect("unknown topic");
        self.replicas.update(partitions_of(topic.id), |_, replica| {
            let settings = super::log_settings(&topic.settings, topic.internal, &env.settings.log);
            replica.store.log.set_settings(settings);
            replica.publishes.configure(&topic.settings);
            replica.store.configure_window(topic);
            replica.store.refresh_tiering(env);
        });
    }

    fn remove_topic(&mut self, topic: TopicId, cx: &mut Context) {
        while let Some(id) = self.replicas.first_in(partitions_of(topic)) {
            let mut replica = self.close(id, Rejection::UnknownTopicOrPartition, cx);
            replica.store.log.remove(cx.disk(id));
            self.removing.insert(id, replica);
        }
        while let Some((&id, _)) = self.retained.range(partitions_of(topic)).next() {
            self.discard_retained(id, cx);
        }
        self.to_open.retain(|id| id.topic != topic);
        self.offline.retain(|id, _| id.topic != topic);
        self.locations
            .remove_in(partitions_of(topic), |id| !self.removing.contains_key(&id));
        self.lost_logs.retain(|id, _| id.topic != topic);
        self.failed_logs.remove_topic(topic);
    }

    fn on_elected(&mut self, id: PartitionId, cx: &mut Context) {
        let epoch = cx
            .env
            .image
            .partition(id)
            .map(|partition| partition.leader_epoch);
        match self.get_mut(id) {
            Some(replica) => {
                replica.leadership_epochs.elected = epoch;
                replica.invalidate_role(cx);
            }
            None => {
                self.failed_logs.set_elected(id, epoch);
                // It may be moving to another drive.
                if let Some(closed) = self.removing.get_mut(&id) {
                    closed.leadership_epochs.elected = epoch;
                }
            }
        }
    }

    /// Applies a metadata change that may have added a replica, removed one, or marked one lost.
    fn reconcile(&mut self, id: PartitionId, cx: &mut Context) {
        if self.failed_logs.contains(id) && assigned_log(id, cx.env).is_none() {
            self.failed_logs.remove(id);
        }
        if (self.moving.as_ref())
            .is_some_and(|moving| moving.partition == id && moving.is_complete(cx))
        {
            cx.counters.core_moves += 1;
            self.locations.remove(id);
            return drop(self.close(id, Rejection::NotLeader, cx));
        }
        match self.get_mut(id) {
            Some(replica) if is_in_metadata(id, replica.store.log.log_id(), cx.env) => {
                replica.store.refresh_tiering(cx.env);
                replica.invalidate_role(cx)
            }
            Some(_) => self.discard(id, cx),
            None => {
                if let Some(log_id) = self.offline.remove(&id) {
                    return self.set_offline(id, log_id, cx);
                }
                if let Some(cause) = self.retained.get_mut(&id) {
                    if let Some(cause) = cause.take_if(|_| is_last_voter(id, cx.env)) {
                        report_data_loss(id, cause, cx);
                    }
                    cx.scheduler.mark_dirty(id);
                }
                self.queue_replacement(id, cx.env)
            }
        }
    }

    /// Queues the replica assigned to this core, unless its predecessor is still being removed.
    fn queue_replacement(&mut self, id: PartitionId, env: &Environment) {
        if let Some(log_id) = assigned_log(id, env)
            && self.lost_logs.get(&id) != Some(&log_id)
            && !self.replicas.contains_key(&id)
            && !self.removing.contains_key(&id)
            && !self.offline.contains_key(&id)
            && !self.to_open.contains(&id)
            && !env.is_stopping
        {
            self.to_open.push_back(id);
        }
    }

    /// Passes an I/O completion to its log. The caller passes each item of the result to
    /// [`Partitions::on_progress`]. Returns `None` if the log no longer exists.
    pub fn on_disk(
        &mut self,
        operation: OperationId,
        result: DiskResult,
        cx: &mut Context,
    ) -> Option<(PartitionId, Vec<LogProgress>)> {
        let Some(id) = cx.disk_without_poll().operations.finish(operation) else {
            cx.counters.stray_completions += 1;
            return None;
        };
        let Some(replica) = self.replicas.get_mut(&id) else {
            let closed = self.removing.get_mut(&id)?;
            let is_ok = result.is_ok();
            let progress = closed.store.on_disk(operation, result, cx);
            if self.drive_moves.closed() == Some(id) {
                self.on_moving_disk(operation, is_ok, cx);
                return None;
            }
            return Some((id, progress));
        };
        if let Some(moving) = self.moving.as_mut().filter(|moving| moving.partition == id) {
            moving.on_disk(operation, result.is_ok(), replica, cx);
        }
        let progress = replica.store.on_disk(operation, result, cx);
        // The rebuild of an index can shorten a segment without any progress.
        self.activity.review(replica, cx.env);
        self.preallocation[replica.store.drive.get()].update(&mut replica.store.log);
        Some((id, progress))
    }

    /// Handles a progress notification from a log.
    pub fn on_progress(&mut self, id: PartitionId, progress: LogProgress, cx: &mut Context) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return self.on_removal_progress(id, progress, cx);
        };
        // An unreplicated partition may have gained replicas while its log was opening.
        if !replica.is_unreplicated() || replica.is_role_stale {
            cx.scheduler.mark_dirty(id);
        } else if replica.idle_summary.is_some() {
            cx.scheduler.schedule_poll(id);
        }
        match progress {
            LogProgress::Recovered(recovered) => {
                cx.scheduler.schedule_poll(id);
                if let Some(cause) = replica.lost_window(&recovered, cx.env) {
                    // The log reports the error next, which then counts as a failed recovery.
                    return replica.store.log.reject_rebuild(cause);
                }
                self.failed_logs.drop_saved(id);
                self.recovering.remove(&id);
                match replica.store.finish_recovery(&recovered) {
                    Ok(()) if replica.has_creator_mismatch(cx.env) => self.discard_lost(id, cx),
                    Ok(()) => replica.start(&recovered, cx),
                    // The log has stopped and reports the error next. The replica remains so that
                    // it can reject requests and be deleted.
                    Err(_) => {}
                }
            }
            LogProgress::Failed(error) => self.on_log_failed(id, &error, cx),
            LogProgress::DurableEnd(_) => {
                self.failed_logs.remove(id);
                replica.on_progress(progress, cx);
            }
            LogProgress::Stopped => {
                replica.on_progress(progress, cx);
                self.advance_move(cx);
            }
            _ => replica.on_progress(progress, cx),
        }
        self.resume_catch_ups(cx);
    }

    fn on_removal_progress(&mut self, id: PartitionId, progress: LogProgress, cx: &mut Context) {
        match progress {
            LogProgress::Removed => {
                self.locations.remove(id);
                self.failed_logs.drop_saved(id);
                self.removing.remove(&id);
                self.report_lost_log(id, cx);
                self.queue_replacement(id, cx.env);
            }
            LogProgress::Failed(error) => {
                report_failure(id, &error, cx);
                self.failed_logs.remove(id);
            }
            LogProgress::Read(..) => cx.counters.stray_completions += 1,
            _ => {}
        }
    }

    fn on_log_failed(&mut self, id: PartitionId, error: &LogError, cx: &mut Context) {
        let was_recovering = self.recovering.remove(&id);
        self.moving.take_if(|moving| moving.partition == id);
        let replica = self.expect_open(id);
        let has_remains = was_recovering && replica.store.log.has_found_segments();
        let is_last_copy = was_recovering && replica.has_lost_last_copy(error, cx.env);
        let is_replaceable = replica.is_replaceable(error, cx.env) && !is_last_copy;
        if is_replaceable && was_recovering && !replica.store.is_initialized() {
            // The files belong to a log that was removed while the broker was down, or to an
            // interrupted initialization. The log has not promised or acknowledged anything, so it
            // is safe to recreate it with the same ID.
            return self.discard(id, cx);
        }
        report_failure(id, error, cx);
        if is_last_copy {
            report_data_loss(id, error.to_string(), cx);
        }
        if is_replaceable && has_remains {
            return self.retain_lost(id, error, cx);
        }
        if is_replaceable && !replica.store.is_marked_corrupt() {
            // Recovery does not detect corruption at a truncation point, so reopening would hit it
            // every time.
            return self.discard_lost(id, cx);
        }
        replica.on_log_failed(error, cx);
        if is_last_copy && !has_remains {
            self.missing.insert(id);
        }
        self.failed_logs
            .schedule(&self.replicas[&id], error, was_recovering, cx.now);
    }

    /// Discards a log whose contents do not match its identity in the metadata.
    fn discard_lost(&mut self, id: PartitionId, cx: &mut Context) {
        self.lost_logs.insert(id, self.replicas[&id].log().log_id());
        cx.counters.replicas_lost += 1;
        self.discard(id, cx);
    }

    /// Like [`Partitions::discard_lost`], but keeps the files for now. Every recovery of them fails.
    fn retain_lost(&mut self, id: PartitionId, error: &LogError, cx: &mut Context) {
        let replica = self.close(id, Rejection::NotLeader, cx);
        self.lost_logs.insert(id, replica.log().log_id());
        cx.counters.replicas_lost += 1;
        self.removing.insert(id, replica);
        self.retained.insert(id, Some(error.to_string()));
        cx.scheduler.mark_dirty(id);
    }

    fn discard_retained(&mut self, id: PartitionId, cx: &mut Context) {
        if self.retained.remove(&id).is_some()
            && let Some(replica) = self.removing.get_mut(&id)
        {
            discard_log(replica, cx);
        }
    }

    fn discard(&mut self, id: PartitionId, cx: &mut Context) {
        let mut replica = self.close(id, Rejection::NotLeader, cx);
        discard_log(&mut replica, cx);
        self.removing.insert(id, replica);
    }

    fn close(&mut self, id: PartitionId, rejection: Rejection, cx: &mut Context) -> Box<Replica> {
        let mut replica = self.replicas.remove(&id).expect("the replica is not open");
        self.activity.on_closed(&mut replica);
        replica.close(rejection, cx);
        self.moving.take_if(|moving| moving.partition == id);
        self.recovering.remove(&id);
        self.missing.remove(&id);
        self.preallocation[replica.store.drive.get()].remove(id);
        self.resume_catch_ups(cx);
        replica
    }

    /// Reports the partition's lost log, if any, repeatedly until the metadata marks it lost.
    pub fn report_lost_log(&mut self, id: PartitionId, cx: &mut Context) {
        let Some(&log_id) = self.lost_logs.get(&id) else {
            return;
        };
        if !is_in_metadata(id, log_id, cx.env) {
            self.lost_logs.remove(&id);
            self.discard_retained(id, cx);
        } else if !self.removing.contains_key(&id) || self.retained.contains_key(&id) {
            // The log cannot reappear: its removal is durable, or its recovery fails again.
            let report = ReplicaReport::LogLost { log_id };
            cx.emit(PartitionEffect::ReportToController(id, log_id, report));
            let retry_ms = cx.env.settings.replication.report_retry_ms;
            cx.scheduler.arm_timer(id, cx.now.plus_ms(retry_ms));
        }
    }

    /// The reports are repeated because the controller keeps them only in memory.
    fn report_missing_logs(&self, cx: &mut Context) {
        let incarnation = cx.env.settings.incarnation;
        let missing = self
            .missing
            .iter()
            .map(|id| (id, self.replicas[id].log().log_id()));
        for (id, log_id) in missing.chain(self.offline.iter().map(|(id, log_id)| (id, *log_id))) {
            let report = ReplicaReport::LogMissing { incarnation };
            cx.emit(PartitionEffect::ReportToController(*id, log_id, report));
        }
    }

    /// Asks the controller to replace the leaders that cannot ask themselves, because their logs are closed or recovering. On a
    /// full drive, that can last until space is freed.
    fn report_closed_leaders(&self, cx: &mut Context) {
        for replica in self.removing.values() {
            let id = replica.partition();
            let log_id = replica.log().log_id();
            if let Some(epoch) = led_epoch(id, log_id, cx.env)
                && replica.leadership_epochs.has_led(epoch)
            {
                let report = ReplicaReport::Resigned { epoch };
                cx.emit(PartitionEffect::ReportToController(id, log_id, report));
            }
        }
        for (id, log_id) in self.reopening() {
            let image = &cx.env.image;
            let broker = cx.env.settings.broker;
            // Unlike a resignation, this starts no election that would need the promise of this log.
            if let Some(epoch) = led_epoch(id, log_id, cx.env)
                && image
                    .partition(id)
                    .is_some_and(|partition| partition.has_voter_besides(broker))
            {
                let report = ReplicaReport::Stuck { epoch };
                cx.emit(PartitionEffect::ReportToController(id, log_id, report));
            }
        }
    }

    /// The logs that have failed, and are now queued for opening or recovering.
    fn reopening(&self) -> impl Iterator<Item = (PartitionId, LogId)> {
        let opening = self.opening();
        opening.filter_map(|id| Some((id, self.failed_logs.failed_log(id)?)))
    }

    /// Whether [`Partitions::reopen_failed_logs`] should be called again soon.
    pub fn has_logs_to_reopen(&self) -> bool {
        self.has_logs_to_reopen
    }

    /// Queues the failed logs whose backoff has elapsed for reopening, up to a limit for each drive.
    pub fn reopen_failed_logs(&mut self, cx: &mut Context) {
        self.has_logs_to_reopen = !cx.env.is_stopping && self.failed_logs.has_due(cx.now);
        if !self.has_logs_to_reopen {
            return;
        }
        let drives = cx.env.drives.len();
        let mut slots = vec![REOPENING_MAX.div_ceil(drives); drives];
        for (id, _) in self.reopening() {
            let free = &mut slots[self.drive_of(id).get()];
            *free = free.saturating_sub(1);
        }
        let take_slot = |replica: &Replica| {
            let free = &mut slots[replica.store.drive.get()];
            core::mem::replace(free, free.saturating_sub(1)) > 0
        };
        for id in self.failed_logs.take_due(&self.replicas, cx.now, take_slot) {
            self.close(id, Rejection::NotLeader, cx);
            self.to_open.push_back(id);
            cx.counters.logs_reopened += 1;
        }
    }

    /// Resumes the followers that were waiting for a free read slot.
    fn resume_catch_ups(&mut self, cx: &mut Context) {
        while let Some((id, to)) = cx.peer_reads.next_resumable(cx.env) {
            let leader = self
                .get_mut(id)
                .and_then(|replica| replica.role.leader_mut());
            if let Some(follower) = leader.and_then(|leader| leader.follower_mut(to)) {
                follower.set_paused(false);
                cx.scheduler.mark_dirty(id);
            }
        }
    }

    /// Marks the partitions with expired timers as dirty.
    pub fn fire_timers(&mut self, cx: &mut Context) {
        while let Some(id) = cx.scheduler.next_expired(cx.now) {
            if let Some(replica) = self.get_mut(id) {
                replica.wake_at = None;
            }
            cx.scheduler.mark_dirty(id);
        }
    }

    /// Marks the leaders as dirty whose agreement with a quiesced follower has ended.
    pub fn recheck_quiesced(&self, cx: &mut Context) {
        for replica in self.iter() {
            if replica.has_ended_agreement(cx) {
                cx.scheduler.mark_dirty(replica.partition());
            }
        }
    }

    /// Times out pending publishes and deletions.
    pub fn expire_requests(&mut self, cx: &mut Context) {
        for id in cx.scheduler.waiting().clone() {
            self.expect_open(id).expire_requests(cx);
        }
    }

    /// Repeats reports to the controller, retries failed removals and reclaims preallocated space.
    pub fn maintain_storage(&mut self, cx: &mut Context) {
        self.report_missing_logs(cx);
        self.report_closed_leaders(cx);
        self.advance_move(cx);
        for (id, replica) in &mut self.removing {
            replica.store.log.tick(cx.env.now, cx.disk(*id));
        }
        self.advance_drive_move(cx);
        for budget in &mut self.preallocation {
            for id in budget.start_round(cx.now) {
                if let Some(replica) = self.replicas.get_mut(&id) {
                    budget.reclaim(&mut replica.store.log, cx.disk(id));
                }
            }
        }
    }

    /// Runs [`Replica::maintain`] on a bounded number of replicas, round-robin.
    pub fn maintain_replicas(&mut self, idle_before_ms: u64, cx: &mut Context) {
        let maintain = |_, replica: &mut Box<Replica>| replica.maintain(idle_before_ms, cx);
        self.maintenance_cursor =
            self.replicas
                .update_page(self.maintenance_cursor, MAINTENANCE_LOGS_MAX, maintain);
        self.activity.maintain(&mut self.replicas, cx.env);
    }

    /// Starts a clean shutdown of all logs.
    pub fn stop(&mut self, cx: &mut Context) {
        self.to_open.clear();
        self.replicas
            .update(.., |_, replica| replica.store.stop(cx));
    }

    pub fn set_preallocation_limit(&mut self, drive: DriveIndex, bytes: u64) {
        self.preallocation[drive.get()].set_limit(bytes);
    }

    pub fn preallocated_bytes(&self) -> u64 {
        self.preallocation
            .iter()
            .map(PreallocationBudget::held_bytes)
            .sum()
    }

    /// The partitions whose logs are queued for opening or recovering.
    pub fn opening(&self) -> impl Iterator<Item = PartitionId> {
        self.to_open.iter().chain(&self.recovering).copied()
    }

    /// The number of logs that are open and have recovered.
    pub fn open_count(&self) -> usize {
        self.replicas.len() - self.recovering.len()
    }

    /// The number of logs, including those that are not open yet.
    pub fn count(&self) -> usize {
        self.replicas.len() + self.to_open.len()
    }

    /// Whether the log has failed and has not completed a durable write since.
    pub fn is_reopening(&self, id: PartitionId) -> bool {
        self.failed_logs.contains(id)
    }

    /// Whether no failed log is waiting to be reopened or recovering.
    pub fn has_reopened(&self) -> bool {
        let is_open = |replica: &Replica| replica.store.log.phase() != LogPhase::Recovering;
        self.failed_logs
            .all_reopened(|id| self.get(id).is_some_and(is_open))
    }

    /// Whether a replica of the topic is open or still being removed.
    pub fn contains_topic(&self, topic: TopicId) -> bool {
        self.replicas.first_in(partitions_of(topic)).is_some()
            || self.removing.range(partitions_of(topic)).next().is_some()
    }

    /// The bytes that the replicas have reserved for queued appends. Takes time proportional to their number.
    pub fn reserved_bytes(&self) -> usize {
        self.iter().map(|replica| replica.reserved_bytes).sum()
    }

    pub fn check_invariants(
        &self,
        env: &Environment,
        resources: &Resources,
        checker: &mut Checker,
    ) {
        let scheduler = &resources.scheduler;
        self.replicas.check_invariants();
        self.activity.check_invariants(&self.replicas, env, checker);
        for budget in &self.preallocation {
            budget.check_invariants(checker);
        }
        let mut tail_bytes = 0;
        let mut deletions = 0;
        let mut peer_reads = 0;
        for replica in checker.walk(self.iter()) {
            replica.check_invariants(env, scheduler, checker);
            let id = replica.partition();
            let drive = replica.store.drive;
            invariant_eq!(5, self.locations.get(id), Some(drive));
            invariant!(
                5,
                env.drive(drive).state != DriveState::Failed,
                "partition {id} is open on a failed drive"
            );
            tail_bytes += replica.store.tail().bytes();
            deletions += replica.deletions.len();
            peer_reads += replica.peer_reads.len();
        }
        invariant_eq!(4, resources.memory.tail_bytes(), tail_bytes);
        invariant_eq!(4, scheduler.pending_deletions(), deletions);
        resources.peer_reads.check_invariants(peer_reads);

        for id in checker.walk(self.removing.keys()) {
            invariant!(
                1,
                self.get(*id).is_none(),
                "partition {id} is open while it is being removed"
            );
        }
        let moving = self.moving.as_ref().map(|moving| &moving.partition);
        for id in self
            .recovering
            .iter()
            .chain(scheduler.waiting())
            .chain(moving)
            .chain(&self.missing)
        {
            invariant!(3, self.get(*id).is_some(), "partition {id} is not open");
        }
        for id in self.retained.keys() {
            invariant!(
                3,
                self.removing.contains_key(id),
                "partition {id} is not being removed"
            );
        }
    }
}

/// The current leader epoch, if the metadata names this log as its leader.
fn led_epoch(id: PartitionId, log: LogId, env: &Environment) -> Option<LeaderEpoch> {
    let partition = env.image.partition(id)?;
    partition.is_led_by(log).then_some(partition.leader_epoch)
}

/// The log that the metadata assigns to this core for the partition.
fn assigned_log(id: PartitionId, env: &Environment) -> Option<LogId> {
    let assigned = env.image.replica(id, env.settings.broker)?;
    (assigned.core == env.settings.core).then_some(assigned.log_id)
}

fn is_in_metadata(id: PartitionId, log_id: LogId, env: &Environment) -> bool {
    let replica = env
        .image
        .partition(id)
        .and_then(|partition| partition.replica_of(log_id));
    replica.is_some_and(|replica| !replica.marked_lost)
}

fn is_last_voter(id: PartitionId, env: &Environment) -> bool {
    let partition = env.image.partition(id);
    partition.is_some_and(|partition| !partition.has_voter_besides(env.settings.broker))
}

/// Frees the directory of a closed replica. After a restart, a successor can find the files of the lost log there.
fn discard_log(replica: &mut Replica, cx: &mut Context) {
    let id = replica.partition();
    let broker = cx.env.settings.broker;
    let partition = cx.env.image.partition(id);
    if partition.is_some_and(|partition| partition.has_lost_replica_on(broker)) {
        replica.store.log.set_aside(cx.disk(id));
    } else {
        replica.store.log.discard(cx.disk(id));
    }
}

fn report_data_loss(id: PartitionId, cause: String, cx: &mut Context) {
    cx.counters.last_replicas_damaged += 1;
    cx.report(Report::DataLost(id, cause));
}

fn report_failure(id: PartitionId, error: &LogError, cx: &mut Context) {
    cx.counters.log_failures += 1;
    cx.report(Report::LogStopped(id, error.to_string()));
}

fn partitions_of(topic: TopicId) -> RangeInclusive<PartitionId> {
    let partition_id = |partition| PartitionId {
        topic,
        partition: PartitionIndex(partition),
    };
    partition_id(0)..=partition_id(u32::MAX)
}
