//! All state that one core owns, with one entry: [`CoreState::step`].
//!
//! The life of a publish: `Event::Request` → [`publishing`]: admit (disk level) → leader? epoch? →
//! producer table (new, repeat, gap, fenced) → append (offsets, epoch, staged block) → effect: one
//! durable write → the reply is parked → the write's completion arrives as `Event::Disk` → the
//! watermark moves → the reply leaves and waiting fetches wake.
//!
//! The life of a fetch: `Event::Request` → [`fetching`]: epoch and range checks, partition by
//! partition in the order asked → tail cache, or sparse index and a direct read → whole batches by
//! reference → reply. Nothing there: it is parked until a watermark moves or its wait ends.
//!
//! A group request goes to its coordinator ([`coordinating`]), whose records are appended to the
//! coordinator's own partition like any publish. Opening, settings, deletion, upkeep and the end
//! are in [`lifecycle`].
//!
//! Where a partition is kept by more than one broker, [`replicating`] sends what is appended to its followers
//! and counts what they hold; [`roles`] makes each replica what the metadata asks, and [`forgetting`] replaces
//! one whose disk has lost its memory. [`mending`] puts back what has rotted, and [`reopening`] opens logs again
//! that a fault has stopped.
//!
//! Invariants:
//! 1. Every request is answered exactly once ([`Effect::Reply`]), cancelled fetches included.
//! 2. No two steps run at once, and a step never waits.
//! 3. The tail cache and reads in work never hold more than the core's byte budget; beside it stand
//!    only a few look-ups by time, each with one batch at most.

mod coordinating;
mod counters;
mod deleting;
mod epochs;
mod fetching;
mod forgetting;
mod latency;
mod leases;
mod lifecycle;
mod lookups;
mod mending;
mod near_reading;
mod publishing;
mod reading_ahead;
mod remembering;
mod reopening;
mod replicating;
mod roles;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::admission::ByteBudget;
use crate::disk::{DiskLevel, DiskResult, OperationId};
use crate::effect::{Effect, Effects, Event};
use crate::group;
use crate::identity::{BrokerId, CoreIndex, LogId, Offset, PartitionId, ProcessId};
use crate::limits::{FETCHES_WAITING_PER_CORE_MAX, REFUSED_BATCHES_PER_CORE_MAX};
use crate::log::{LogSettings, OperationIds, PreallocationBudget, PreallocationSettings, ReadId};
use crate::metadata::Image;
use crate::producer::{ProducerBudget, ProducerLimits, RefusedBatches};
use crate::rejection::Rejection;
use crate::replica::{Replica, queue};
use crate::replication::ReplicationSettings;
use crate::request::{Answer, FindOffset, Request, RequestId};
use crate::time::{Monotonic, Now, Wall};

pub use counters::Counters;
pub use latency::{LATENCY_BOUNDS_US, Latencies};

use coordinating::CoordinatorState;
use deleting::WaitingDeletion;
use fetching::FetchInWork;
use mending::LentRead;
use reading_ahead::ReadAhead;
use remembering::Remembered;
use reopening::Reopening;
use replicating::CatchUpRead;

/// Waiting publishes are checked for their deadlines this often, in milliseconds.
const OVERDUE_CHECK_MS: u64 = 100;

/// Upkeep of idle logs (rolling, retention, checkpoints) takes a turn this often, in milliseconds.
const UPKEEP_MS: u64 = 1_000;

/// Most logs looked after in one turn of upkeep.
const UPKEEP_LOGS_MAX: usize = 256;

/// What one core is started with.
#[derive(Clone, Debug)]
pub struct CoreSettings {
    /// The broker.
    pub broker: BrokerId,
    /// Which of its cores this is.
    pub core: CoreIndex,
    /// This start of the broker.
    pub process: ProcessId,
    /// Bytes that frames being read, requests in work and the tail cache may take together.
    pub memory_bytes: usize,
    /// The tail cache's share of it, at most.
    pub tail_cache_bytes: usize,
    /// This core's share of the broker's preallocation budget.
    pub preallocation: PreallocationSettings,
    /// Maximum number of fetches waiting for data.
    pub fetches_waiting_max: usize,
    /// What logs are set to where their topic says nothing.
    pub log: LogSettings,
    /// What coordinators are set to.
    pub group: group::Settings,
    /// A producer is forgotten this long after its last publish, in milliseconds of log time.
    pub producer_expiry_ms: u64,
    /// Limits on producer state.
    pub producers: ProducerLimits,
    /// What replicas are set to.
    pub replication: ReplicationSettings,
}

impl CoreSettings {
    /// Defaults for a core of a broker.
    pub fn new(broker: BrokerId, core: CoreIndex) -> Self {
        Self {
            broker,
            core,
            process: ProcessId::ZERO,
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

/// See the module.
#[derive(Debug)]
pub struct CoreState {
    settings: CoreSettings,
    image: Image,
    replicas: BTreeMap<PartitionId, Replica>,
    removing: BTreeMap<PartitionId, Replica>,
    /// Logs of this core that have forgotten, until the metadata has struck them.
    forgotten: BTreeMap<PartitionId, LogId>,
    /// Logs that a fault has stopped, until they have proved to work again.
    reopenings: BTreeMap<PartitionId, Reopening>,
    coordinators: BTreeMap<PartitionId, CoordinatorState>,
    operations: OperationIds,
    to_open: VecDeque<PartitionId>,
    recovering: BTreeSet<PartitionId>,
    level: DiskLevel,
    budget: ByteBudget,
    preallocation: PreallocationBudget,
    /// Who waits for records to be deleted.
    deletions: BTreeMap<PartitionId, Vec<WaitingDeletion>>,
    /// Batches that later ones of the same producer must not overtake.
    refused: RefusedBatches<PartitionId>,
    producer_budget: ProducerBudget,
    /// When something was published last.
    published_at: Monotonic,
    remembered: Remembered,
    fetches: BTreeMap<RequestId, FetchInWork>,
    fetch_ends: BTreeSet<(Monotonic, RequestId)>,
    reads: BTreeMap<(PartitionId, ReadId), ReadPurpose>,
    ahead: ReadAhead,
    /// Look-ups by time in work, and those that wait for them.
    look_ups: usize,
    look_ups_waiting: VecDeque<(RequestId, FindOffset)>,
    busy: BTreeSet<PartitionId>,
    /// Logs that were asked something in this step, and may have settled it without the disk.
    touched: BTreeSet<PartitionId>,
    /// Replicas that may have got further in this step.
    stirred: BTreeSet<PartitionId>,
    /// When replicas are to be looked after by themselves.
    wakes: BTreeSet<(Monotonic, PartitionId)>,
    /// Reads for followers that are behind, and followers that wait for one of them to end.
    catch_up_reads: usize,
    catch_ups_waiting: BTreeSet<(PartitionId, LogId)>,
    /// When the control plane answered last, and its clock then.
    control_answered: (Monotonic, Option<Wall>),
    /// When the present step began.
    step_began: Monotonic,
    next_overdue_check: Monotonic,
    next_upkeep: Monotonic,
    upkeep_cursor: Option<PartitionId>,
    stopping: bool,
    counters: Counters,
}

/// What a pending read is for.
#[derive(Clone, Copy, Debug)]
enum ReadPurpose {
    /// This slot of a fetch; with the bytes reserved for it.
    Fetch(RequestId, usize, usize),
    /// Whoever will ask for what begins at this offset.
    Ahead(Offset),
    /// A look-up by time. `is_short`: what is committed and not yet durable here was left out.
    Lookup { id: RequestId, is_short: bool },
    /// The coordinator of the partition is loading.
    Load,
    /// A follower that is behind.
    CatchUp(CatchUpRead),
    /// A replica in which a batch has rotted.
    Lend(LentRead),
}

impl CoreState {
    /// A core that owns what `image` says it does; the effects begin to open it.
    ///
    /// # Panics
    /// Unless `image` holds this start of the broker. Only then are its leader epochs new ones, and a replica that
    /// has lost a promise without a trace promises again what is on record, before it hears any leader
    /// (`docs/REPLICATION.md`, "A disk that lost its memory").
    pub fn new(settings: CoreSettings, image: Image, now: Now, effects: &mut Effects) -> Self {
        let on_record = image.broker(settings.broker);
        assert!(
            on_record.is_some_and(|broker| broker.process == Some(settings.process)),
            "a core begins on metadata that does not know of its broker's start"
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
            forgotten: BTreeMap::new(),
            reopenings: BTreeMap::new(),
            coordinators: BTreeMap::new(),
            operations: OperationIds::new(),
            to_open,
            recovering: BTreeSet::new(),
            level: DiskLevel::Normal,
            deletions: BTreeMap::new(),
            refused: RefusedBatches::new(REFUSED_BATCHES_PER_CORE_MAX),
            published_at: Monotonic::default(),
            remembered: Remembered::default(),
            fetches: BTreeMap::new(),
            fetch_ends: BTreeSet::new(),
            reads: BTreeMap::new(),
            ahead: ReadAhead::default(),
            look_ups: 0,
            look_ups_waiting: VecDeque::new(),
            busy: BTreeSet::new(),
            touched: BTreeSet::new(),
            stirred: BTreeSet::new(),
            wakes: BTreeSet::new(),
            catch_up_reads: 0,
            catch_ups_waiting: BTreeSet::new(),
            control_answered: (now.monotonic, None),
            step_began: now.monotonic,
            next_overdue_check: now.monotonic.plus_ms(OVERDUE_CHECK_MS),
            next_upkeep: now.monotonic.plus_ms(UPKEEP_MS),
            upkeep_cursor: None,
            stopping: false,
            counters: Counters::default(),
        };
        state.open_next(now, effects);
        state
    }

    /// Takes one event to its effects. `now` never goes back on its monotonic clock.
    pub fn step(&mut self, event: Event, now: Now, effects: &mut Effects) {
        self.step_began = now.monotonic;
        match event {
            Event::Request { id, request } => self.on_request(id, request, now, effects),
            Event::Hurry(id) => self.on_hurry(id, now, effects),
            Event::Disk { operation, result } => self.on_disk(operation, result, now, effects),
            Event::Metadata(record) => self.on_metadata(&record, now, effects),
            Event::Peer(message) => self.on_peer(message, now, effects),
            Event::Control(partition, request) => self.on_control(partition, request, now),
            Event::ControlAnswered(wall) => self.control_answered = (now.monotonic, Some(wall)),
            Event::DiskLevel(level) => {
                self.level = level;
                // Leaders have something to say of a full disk.
                self.stirred.extend(self.replicas.keys().copied());
            }
            Event::PreallocationLimit(bytes) => self.preallocation.set_limit(bytes),
            Event::Tick => self.on_tick(now, effects),
            Event::Stop => self.on_stop(now, effects),
        }
        self.settle_touched(now, effects);
        while let Some(partition) = self.stirred.pop_first() {
            self.advance_replica(partition, now, effects);
            self.settle_touched(now, effects);
        }
        self.evict_idle_producers(now);
    }

    /// Hears what logs have brought about without the disk: a look-up that the index alone answers,
    /// a stop with nothing to write. No completion would tell of it later.
    fn settle_touched(&mut self, now: Now, effects: &mut Effects) {
        while let Some(partition) = self.touched.pop_first() {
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
        let place = if is_open {
            &mut self.replicas
        } else {
            &mut self.removing
        };
        let Some(replica) = place.get_mut(&partition) else {
            return;
        };
        let epoch = replica.epoch();
        let (log, scanned) = replica.scanned_table();
        // When a scanned batch was appended nobody knows any more: later than true, so that its
        // producer is not forgotten too early.
        let last_append_ms = log.last_append_ms().max(now.wall.0);
        let mut on_scanned = |header: &corelog_batch::BatchHeader| {
            if let Some(first) = crate::identity::Offset::from_wire(header.base_offset) {
                let batch_epoch =
                    crate::identity::LeaderEpoch::from_wire(header.leader_epoch).unwrap_or(epoch);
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
        self.end_fetch_waits(now, effects);
        self.tick_coordinators(now, effects);
        if now.monotonic >= self.next_overdue_check {
            self.next_overdue_check = now.monotonic.plus_ms(OVERDUE_CHECK_MS);
            self.refuse_overdue(now, effects);
            self.settle_all_deletions(now, effects);
            self.forget_old_ahead(now);
        }
        if now.monotonic >= self.next_upkeep {
            self.next_upkeep = now.monotonic.plus_ms(UPKEEP_MS);
            self.look_after_logs(now, effects);
        }
    }

    /// When [`Event::Tick`] is due next.
    pub fn next_wake(&self) -> Monotonic {
        let fetch = self.fetch_ends.first().map(|(end, _)| *end);
        let overdue = if self.busy.is_empty() && self.deletions.is_empty() {
            None
        } else {
            Some(self.next_overdue_check)
        };
        let replica = self.wakes.first().map(|(due, _)| *due);
        let wakes = [fetch, overdue, replica, self.next_coordinator_wake()];
        wakes
            .into_iter()
            .flatten()
            .fold(self.next_upkeep, Monotonic::min)
    }

    /// What the cluster knows, as this core has heard it.
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Whether every log is open (or known to be broken) and every coordinator has loaded. Those that are opened
    /// again after a fault hold nobody up.
    pub fn is_ready(&self) -> bool {
        let is_again = |id: &PartitionId| self.reopenings.contains_key(id);
        let mut coordinators = self.coordinators.iter();
        self.to_open.iter().all(is_again)
            && self.recovering.iter().all(is_again)
            && coordinators.all(|(id, state)| state.is_loaded() || is_again(id))
    }

    /// How far opening has come: logs open, logs in all.
    pub fn opened(&self) -> (usize, usize) {
        let all = self.replicas.len() + self.to_open.len();
        (self.replicas.len() - self.recovering.len(), all)
    }

    /// The core's budget of bytes; the frames that the shard reads are reserved in it too.
    pub fn budget(&mut self) -> &mut ByteBudget {
        &mut self.budget
    }

    /// Takes `bytes` of the budget, at the expense of the tail cache and of what was read ahead where need be.
    ///
    /// # Errors
    /// [`Rejection::Overloaded`] if they do not fit now.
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
            if !self.forget_oldest_tail() && !self.forget_oldest_ahead() {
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

    /// What was counted so far.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The replicas of this core, in order, for metrics and descriptions.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values()
    }

    fn reply(&mut self, id: RequestId, answer: Answer, effects: &mut Effects) {
        if let Err(rejection) = &answer {
            self.counters.reject(*rejection);
        }
        effects.push(Effect::Reply { id, answer });
    }
}
