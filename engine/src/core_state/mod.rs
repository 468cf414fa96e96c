//! The state owned by one core. [`CoreState::step`] is its entry point.
//!
//! A publish ([`produce`]) passes admission (disk level), the leader and epoch checks, and the
//! producer table (new, duplicate, out of order or fenced). The append assigns offsets and the
//! epoch, stages the batch and issues one durable write. The response is parked. The write
//! completes as `Event::Disk`, the high watermark advances, the response is sent, and parked
//! fetches wake.
//!
//! A fetch ([`fetch`]) checks the epoch and offset range of each partition in request order. It
//! returns whole batches by reference, from the tail cache or through the sparse index and a direct
//! read. A fetch without data is parked until a high watermark advances or its wait expires.
//!
//! A group request goes to its coordinator ([`groups`]), which appends records to its own partition
//! like any producer. [`lifecycle`] covers opening, settings, deletion, maintenance and shutdown.
//!
//! For replicated partitions, [`replication`] sends appends to the followers and processes their
//! acknowledgments, [`roles`] applies the role that the metadata assigns, and [`lost_replica`]
//! replaces a replica that lost durable state. [`repair`] restores corrupt batches, and [`reopen`]
//! reopens failed logs.
//!
//! Invariants:
//! 1. Every request gets exactly one response ([`Effect::Reply`]), including canceled fetches.
//! 2. Steps never run concurrently and never block.
//! 3. The tail cache and in-flight reads stay within the core's memory budget. Only a few timestamp
//!    lookups, of at most one batch each, are outside the budget.

mod groups;
mod counters;
mod delete_records;
mod epochs;
mod fetch;
mod lost_replica;
mod latency;
mod leases;
mod lifecycle;
mod lookups;
mod repair;
mod follower_fetch;
mod produce;
mod readahead;
mod cache_eviction;
mod reopen;
mod replication;
mod roles;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::admission::ByteBudget;
use crate::disk::{DiskLevel, DiskResult, OperationId};
use crate::effect::{Effect, Effects, Event};
use crate::group;
use crate::ids::{BrokerId, CoreIndex, IncarnationId, LogId, Offset, PartitionId};
use crate::limits::{FETCHES_WAITING_PER_CORE_MAX, REJECTED_BATCHES_PER_CORE_MAX};
use crate::log::{LogSettings, OperationIds, PreallocationBudget, PreallocationSettings, ReadId};
use crate::metadata::Image;
use crate::partition::protocol::ReplicationSettings;
use crate::partition::{Replica, queue};
use crate::producer::{ProducerBudget, ProducerLimits, RejectedBatches};
use crate::rejection::Rejection;
use crate::request::{FindOffset, Request, RequestId, RequestResult};
use crate::time::{Monotonic, Now, Wall};

pub use counters::Counters;
pub use latency::{LATENCY_BOUNDS_US, LatencyHistogram};

use cache_eviction::EvictionQueues;
use delete_records::PendingDeletion;
use fetch::PendingFetch;
use groups::CoordinatorState;
use readahead::ReadaheadCache;
use reopen::ReopenState;
use repair::RepairRead;
use replication::CatchUpRead;

/// Interval between deadline checks of pending publishes, in milliseconds.
const TIMEOUT_CHECK_INTERVAL_MS: u64 = 100;

/// Interval between maintenance passes (segment rolling, retention, checkpoints), in milliseconds.
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;

/// Maximum number of logs in one maintenance pass.
const MAINTENANCE_LOGS_MAX: usize = 256;

/// The configuration of one core.
#[derive(Clone, Debug)]
pub struct CoreSettings {
    /// The ID of this broker.
    pub broker: BrokerId,
    /// The index of this core within the broker.
    pub core: CoreIndex,
    /// The current incarnation of the broker.
    pub incarnation: IncarnationId,
    /// Memory budget for incoming frames, in-flight requests and the tail cache, in bytes.
    pub memory_bytes: usize,
    /// The tail cache's maximum share of `memory_bytes`.
    pub tail_cache_bytes: usize,
    /// This core's share of the broker's preallocation budget.
    pub preallocation: PreallocationSettings,
    /// Maximum number of fetches waiting for data.
    pub fetches_waiting_max: usize,
    /// Log settings that apply unless the topic overrides them.
    pub log: LogSettings,
    /// Group coordinator settings.
    pub group: group::Settings,
    /// Producer state expires this long after the last publish, in milliseconds of log time.
    pub producer_expiry_ms: u64,
    /// Limits on producer state.
    pub producers: ProducerLimits,
    /// Replication settings.
    pub replication: ReplicationSettings,
}

impl CoreSettings {
    /// Returns the default settings for the given broker and core.
    pub fn new(broker: BrokerId, core: CoreIndex) -> Self {
        Self {
            broker,
            core,
            incarnation: IncarnationId::ZERO,
            memory_bytes: 1 << 30,
            tail_cache_bytes: 256 << 20,
            preallocation: PreallocationSettings::default(),
            fetches_waiting_max: FETCHES_WAITING_PER_CORE_MAX,
            log: LogSettings::default(),
            group: group::Settings::default(),
            producer_expiry_ms: 7 * 24 * 3_600_000,
            producers: ProducerLimits::default(),
            replication: ReplicationSettings::default(),
        }
    }
}

/// The state machine of one core: its replicas, group coordinators and pending requests.
#[derive(Debug)]
pub struct CoreState {
    settings: CoreSettings,
    image: Image,
    replicas: BTreeMap<PartitionId, Replica>,
    removing: BTreeMap<PartitionId, Replica>,
    /// Logs that lost durable state and are not yet marked lost in the metadata.
    lost_logs: BTreeMap<PartitionId, LogId>,
    /// Failed logs. An entry remains until the reopened log completes a durable write.
    reopens: BTreeMap<PartitionId, ReopenState>,
    coordinators: BTreeMap<PartitionId, CoordinatorState>,
    operations: OperationIds,
    to_open: VecDeque<PartitionId>,
    recovering: BTreeSet<PartitionId>,
    disk_level: DiskLevel,
    budget: ByteBudget,
    preallocation: PreallocationBudget,
    /// Pending DeleteRecords requests.
    deletions: BTreeMap<PartitionId, Vec<PendingDeletion>>,
    /// Rejected batches that later batches of the same producer must not overtake.
    rejected_batches: RejectedBatches<PartitionId>,
    producer_budget: ProducerBudget,
    last_publish_at: Monotonic,
    cache: EvictionQueues,
    fetches: BTreeMap<RequestId, PendingFetch>,
    fetch_deadlines: BTreeSet<(Monotonic, RequestId)>,
    reads: BTreeMap<(PartitionId, ReadId), ReadPurpose>,
    readahead: ReadaheadCache,
    /// Number of timestamp lookups in flight. Lookups above the limit are queued.
    lookups_in_flight: usize,
    lookups_waiting: VecDeque<(RequestId, FindOffset)>,
    awaiting_commit: BTreeSet<PartitionId>,
    /// Logs used in this step, which may have completed an operation without disk I/O.
    logs_to_poll: BTreeSet<PartitionId>,
    /// Replicas that may be able to make progress in this step.
    dirty: BTreeSet<PartitionId>,
    /// The next timer deadline of each replica.
    replica_timers: BTreeSet<(Monotonic, PartitionId)>,
    /// Number of catch-up and repair reads in flight. Followers above the limit are queued.
    catch_up_reads: usize,
    catch_ups_waiting: BTreeSet<(PartitionId, LogId)>,
    /// The time of the controller's last response, and the controller's wall clock in it.
    last_controller_response: (Monotonic, Option<Wall>),
    step_started_at: Monotonic,
    next_timeout_check: Monotonic,
    next_maintenance: Monotonic,
    maintenance_cursor: Option<PartitionId>,
    stopping: bool,
    counters: Counters,
}

/// The purpose of an in-flight disk read.
#[derive(Clone, Copy, Debug)]
enum ReadPurpose {
    /// A fetch: its request ID, slot index and reserved bytes.
    Fetch(RequestId, usize, usize),
    /// Readahead starting at this offset.
    Readahead(Offset),
    /// A timestamp lookup. `is_partial` means that it skips committed records that are not yet
    /// durable locally.
    Lookup { id: RequestId, is_partial: bool },
    /// Loading the partition's group coordinator.
    CoordinatorLoad,
    /// Catch-up for a lagging follower.
    CatchUp(CatchUpRead),
    /// A repair request from another replica.
    Repair(RepairRead),
}

impl CoreState {
    /// Creates the state and starts opening the replicas that `image` assigns to this core.
    ///
    /// # Panics
    /// If `image` does not contain the registration of this broker incarnation. The registration
    /// guarantees that the leader epochs are current, so a replica that silently lost a promise
    /// promises the epoch in the metadata again before it accepts any leader's messages
    /// (`docs/replication.md`).
    pub fn new(settings: CoreSettings, image: Image, now: Now, effects: &mut Effects) -> Self {
        let registration = image.broker(settings.broker);
        assert!(
            registration.is_some_and(|broker| broker.incarnation == Some(settings.incarnation)),
            "the metadata image does not contain this broker incarnation"
        );
        let owned = image.replicas_on_core(settings.broker, settings.core);
        let to_open = owned.map(|(id, ..)| id).collect();
        let mut state = Self {
            budget: ByteBudget::new(settings.memory_bytes),
            producer_budget: ProducerBudget::new(settings.producers),
            preallocation: PreallocationBudget::new(settings.preallocation),
            settings,
            image,
            replicas: BTreeMap::new(),
            removing: BTreeMap::new(),
            lost_logs: BTreeMap::new(),
            reopens: BTreeMap::new(),
            coordinators: BTreeMap::new(),
            operations: OperationIds::new(),
            to_open,
            recovering: BTreeSet::new(),
            disk_level: DiskLevel::Normal,
            deletions: BTreeMap::new(),
            rejected_batches: RejectedBatches::new(REJECTED_BATCHES_PER_CORE_MAX),
            last_publish_at: Monotonic::default(),
            cache: EvictionQueues::default(),
            fetches: BTreeMap::new(),
            fetch_deadlines: BTreeSet::new(),
            reads: BTreeMap::new(),
            readahead: ReadaheadCache::default(),
            lookups_in_flight: 0,
            lookups_waiting: VecDeque::new(),
            awaiting_commit: BTreeSet::new(),
            logs_to_poll: BTreeSet::new(),
            dirty: BTreeSet::new(),
            replica_timers: BTreeSet::new(),
            catch_up_reads: 0,
            catch_ups_waiting: BTreeSet::new(),
            last_controller_response: (now.monotonic, None),
            step_started_at: now.monotonic,
            next_timeout_check: now.monotonic.plus_ms(TIMEOUT_CHECK_INTERVAL_MS),
            next_maintenance: now.monotonic.plus_ms(MAINTENANCE_INTERVAL_MS),
            maintenance_cursor: None,
            stopping: false,
            counters: Counters::default(),
        };
        state.open_next(now, effects);
        state
    }

    /// Processes one event and appends its effects. `now.monotonic` must never decrease.
    pub fn step(&mut self, event: Event, now: Now, effects: &mut Effects) {
        self.step_started_at = now.monotonic;
        match event {
            Event::Request { id, request } => self.on_request(id, request, now, effects),
            Event::CompleteEarly(id) => self.on_complete_early(id, now, effects),
            Event::Disk { operation, result } => self.on_disk(operation, result, now, effects),
            Event::Metadata(record) => self.on_metadata(&record, now, effects),
            Event::Peer(message) => self.on_peer(message, now, effects),
            Event::Control(partition, request) => self.on_control(partition, request, now),
            Event::ControllerResponded(wall) => {
                self.last_controller_response = (now.monotonic, Some(wall))
            }
            Event::DiskLevel(level) => {
                self.disk_level = level;
                // Leaders must report a full disk to the controller.
                self.dirty.extend(self.replicas.keys().copied());
            }
            Event::PreallocationLimit(bytes) => self.preallocation.set_limit(bytes),
            Event::Tick => self.on_tick(now, effects),
            Event::Stop => self.on_stop(now, effects),
        }
        self.poll_logs(now, effects);
        while let Some(partition) = self.dirty.pop_first() {
            self.advance_replica(partition, now, effects);
            self.poll_logs(now, effects);
        }
        self.evict_idle_producers(now);
    }

    /// Collects log progress that needed no disk I/O, such as a lookup served from the index or a
    /// stop with nothing to write. No I/O completion would report it later.
    fn poll_logs(&mut self, now: Now, effects: &mut Effects) {
        while let Some(partition) = self.logs_to_poll.pop_first() {
            let Some(replica) = self.replicas.get_mut(&partition) else {
                continue;
            };
            self.producer_budget.track(partition, replica.producers());
            let mut progress = Vec::new();
            replica.log.drain_progress(&mut progress);
            for step in progress {
                self.on_progress(partition, step, now, effects);
            }
        }
    }

    fn on_request(&mut self, id: RequestId, request: Request, now: Now, effects: &mut Effects) {
        match request {
            Request::Publish(publish) => self.on_publish(id, publish, now, effects),
            Request::Fetch(fetch) => self.on_fetch(id, fetch, now, effects),
            Request::FindOffset(find) => self.on_find_offset(id, find, effects),
            Request::FindEpochEnd(find) => self.on_find_epoch_end(id, find, effects),
            Request::DescribePartition(partition) => self.on_describe(id, partition, effects),
            Request::Group(request) => self.on_group(id, request, now, effects),
            Request::DescribeReplicas(partition) => {
                self.on_describe_replicas(id, partition, effects);
            }
            Request::DeleteRecords(partition, before) => {
                self.on_delete_records(id, partition, before, now, effects);
            }
            Request::DescribeProducers(partition) => {
                self.on_describe_producers(id, partition, effects);
            }
        }
    }

    fn on_disk(
        &mut self,
        operation: OperationId,
        result: DiskResult,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(partition) = self.operations.finish(operation) else {
            self.counters.stray_completions += 1;
            return;
        };
        let mut progress = Vec::new();
        let is_open = self.replicas.contains_key(&partition);
        let replicas = if is_open {
            &mut self.replicas
        } else {
            &mut self.removing
        };
        let Some(replica) = replicas.get_mut(&partition) else {
            return;
        };
        let epoch = replica.epoch();
        let (log, scanned) = replica.log_and_scanned_producers();
        // The append time of a scanned batch is unknown. Overestimate it so that the producer does
        // not expire early.
        let last_append_ms = log.last_append_ms().max(now.wall.0);
        let mut on_scanned = |header: &corelog_batch::BatchHeader| {
            if let Some(first) = crate::ids::Offset::from_wire(header.base_offset) {
                let batch_epoch =
                    crate::ids::LeaderEpoch::from_wire(header.leader_epoch).unwrap_or(epoch);
                scanned.replay(header, first, batch_epoch, last_append_ms);
            }
        };
        let mut queue = queue(&mut self.operations, effects);
        log.on_disk(
            operation,
            result,
            now,
            &mut on_scanned,
            &mut queue,
            &mut progress,
        );
        if is_open {
            self.preallocation.update(log);
        }
        for step in progress {
            self.on_progress(partition, step, now, effects);
        }
    }

    fn on_tick(&mut self, now: Now, effects: &mut Effects) {
        self.wake_replicas(now);
        self.expire_fetches(now, effects);
        self.tick_coordinators(now, effects);
        if now.monotonic >= self.next_timeout_check {
            self.next_timeout_check = now.monotonic.plus_ms(TIMEOUT_CHECK_INTERVAL_MS);
            self.expire_publishes(now, effects);
            self.advance_all_deletions(now, effects);
            self.expire_readahead(now);
        }
        if now.monotonic >= self.next_maintenance {
            self.next_maintenance = now.monotonic.plus_ms(MAINTENANCE_INTERVAL_MS);
            self.maintain_logs(now, effects);
        }
    }

    /// Returns the time at which the next [`Event::Tick`] is due.
    pub fn next_wake(&self) -> Monotonic {
        let fetch = self.fetch_deadlines.first().map(|(end, _)| *end);
        let timeout_check = if self.awaiting_commit.is_empty() && self.deletions.is_empty() {
            None
        } else {
            Some(self.next_timeout_check)
        };
        let replica = self.replica_timers.first().map(|(due, _)| *due);
        let wakes = [fetch, timeout_check, replica, self.next_coordinator_wake()];
        wakes
            .into_iter()
            .flatten()
            .fold(self.next_maintenance, Monotonic::min)
    }

    /// This core's copy of the cluster metadata.
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Whether every log has opened or failed and every coordinator has loaded. Logs that are being
    /// reopened after a failure do not affect readiness.
    pub fn is_ready(&self) -> bool {
        let is_reopening = |id: &PartitionId| self.reopens.contains_key(id);
        let mut coordinators = self.coordinators.iter();
        self.to_open.iter().all(is_reopening)
            && self.recovering.iter().all(is_reopening)
            && coordinators.all(|(id, state)| state.is_loaded() || is_reopening(id))
    }

    /// Returns the number of open logs and the total number of logs.
    pub fn open_progress(&self) -> (usize, usize) {
        let total = self.replicas.len() + self.to_open.len();
        (self.replicas.len() - self.recovering.len(), total)
    }

    /// The core's memory budget. The shard also reserves incoming frames from it.
    pub fn budget(&mut self) -> &mut ByteBudget {
        &mut self.budget
    }

    /// Reserves `bytes` of the budget, evicting tail cache and readahead entries if necessary.
    ///
    /// # Errors
    /// [`Rejection::Overloaded`] if the bytes still do not fit.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), Rejection> {
        self.evict_for(bytes);
        self.budget.reserve(bytes)
    }

    /// Like [`CoreState::reserve`], but may exceed the limit. The caller bounds what it charges.
    pub fn charge(&mut self, bytes: usize) {
        self.evict_for(bytes);
        self.budget.charge(bytes);
    }

    fn evict_for(&mut self, bytes: usize) {
        while self.budget.used_bytes().saturating_add(bytes) > self.budget.limit_bytes() {
            if !self.evict_oldest_cached() && !self.evict_oldest_readahead() {
                break;
            }
        }
    }

    /// Disk space allocated ahead of the logs' data that counts against the preallocation budget, in bytes.
    pub fn preallocated_bytes(&self) -> u64 {
        self.preallocation.held_bytes()
    }

    /// Memory that producer state uses, and its limit, in bytes.
    pub fn producer_state_bytes(&self) -> (usize, usize) {
        self.producer_budget.bytes()
    }

    /// The core's counters.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The replicas on this core in partition order, for metrics and describe requests.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values()
    }

    fn reply(&mut self, id: RequestId, response: RequestResult, effects: &mut Effects) {
        if let Err(rejection) = &response {
            self.counters.record_rejection(*rejection);
        }
        effects.push(Effect::Reply { id, response });
    }
}
