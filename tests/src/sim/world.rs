//! The state and event loop of the single-broker simulator.
//!
//! All events are in one queue, ordered by time and then by insertion, which makes runs
//! deterministic.

use std::collections::BTreeMap;

use corelog_engine::core_state::CoreState;
use corelog_engine::disk::{DiskLevel, OperationId};
use corelog_engine::effect::{Effect, Effects, Event, Report};
use corelog_engine::ids::{IncarnationId, LeaderEpoch, PartitionId};
use corelog_engine::log::LogPhase;
use corelog_engine::metadata::{MetadataRecord, OFFSETS_TOPIC};
use corelog_engine::request::{Request, RequestId};
use corelog_engine::time::{Monotonic, Now, Wall};

use super::clients::Clients;
use super::control_plane::ControlPlane;
use super::disk::Disk;
use super::group_ledger::GroupLedger;
use super::ledger::Ledger;
use super::mutants::Mutant;
use super::pending::PendingRequest;
use super::plan::Plan;
use super::rng::Rng;
use super::trace::Trace;
use super::trace_format;
use super::violation::{CheckResult, ensure};

/// A scheduled event.
#[derive(Debug)]
pub(super) enum SimEvent {
    /// A disk request of the given incarnation completes.
    DiskDone(u64, OperationId),
    /// The given incarnation receives the next metadata record.
    Metadata(u64),
    /// A timer of the given incarnation fires.
    Tick(u64),
    /// A proposal reaches the control plane.
    Proposal(MetadataRecord),
    /// A client acts.
    ClientAction(usize),
    /// The process starts.
    Start,
    /// The disk is no longer full.
    DiskSpaceFreed,
}

/// The broker process, from start to exit.
#[derive(Debug)]
pub(super) struct Incarnation {
    pub core: CoreState,
    /// Number of metadata records applied.
    applied_records: usize,
    /// Core steps remaining until the process crashes or begins to shut down.
    steps_left: u64,
    stops_cleanly: bool,
    pub is_stopping: bool,
    /// Whether the core was ready when shutdown began.
    was_ready_at_stop: bool,
    /// The time by which shutdown must complete.
    stop_deadline_us: u64,
    tick_at: u64,
    /// The time at which the core first became ready.
    pub ready_at: Option<u64>,
    /// Whether the previous incarnation shut down cleanly, so that recovery must scan no data.
    after_clean_stop: bool,
}

/// A simulated single-core broker with its disk, clock, clients and checkers.
#[derive(Debug)]
pub struct World {
    pub(super) plan: Plan,
    pub(super) rng: Rng,
    /// The event trace.
    pub trace: Trace,
    pub(super) now_us: u64,
    pub(super) wall_ms: u64,
    queue: BTreeMap<(u64, u64), SimEvent>,
    next_sequence: u64,
    pub(super) incarnation: Option<Incarnation>,
    start_count: u64,
    pub(super) disk: Disk,
    pub(super) control: ControlPlane,
    pub(super) clients: Clients,
    pub(super) ledger: Ledger,
    pub(super) groups: GroupLedger,
    /// The incarnation and leader epoch of each partition's last acknowledged append.
    pub(super) epochs: BTreeMap<PartitionId, (u64, LeaderEpoch)>,
    pub(super) requests: BTreeMap<RequestId, PendingRequest>,
    last_request: u64,
    was_clean_stop: bool,
    /// Set when fault injection has stopped.
    pub(super) in_liveness_phase: bool,
    /// The next offset according to the last fetch response. Used to read an entire partition.
    pub(super) next_fetch_offset: Option<u64>,
    /// Number of successful offset fetches, including empty ones.
    pub(super) offset_fetch_successes: u64,
}

/// Timeout for a clean shutdown, in microseconds.
const STOP_TIMEOUT_US: u64 = 120_000_000;

/// Initial wall-clock time, in milliseconds since the Unix epoch.
const WALL_BASE_MS: u64 = 1_700_000_000_000;

const INVARIANT_LOG_FAILURE: &str = "a log stops only after a disk fault";

impl Incarnation {
    /// Cancels the planned crash or shutdown.
    pub(super) fn cancel_exit(&mut self) {
        self.steps_left = u64::MAX;
    }
}

impl World {
    /// Creates the topics and clients and schedules the broker's first start.
    pub fn new(plan: Plan, rng: Rng, trace: Trace) -> Self {
        let mut world = Self {
            clients: Clients::default(),
            rng,
            trace,
            now_us: 1_000_000,
            wall_ms: WALL_BASE_MS,
            queue: BTreeMap::new(),
            next_sequence: 0,
            incarnation: None,
            start_count: 0,
            disk: Disk::default(),
            control: ControlPlane::default(),
            ledger: Ledger::default(),
            groups: GroupLedger::default(),
            epochs: BTreeMap::new(),
            requests: BTreeMap::new(),
            last_request: 0,
            was_clean_stop: false,
            in_liveness_phase: false,
            next_fetch_offset: None,
            offset_fetch_successes: 0,
            plan,
        };
        world.disk.faults = world.plan.faults;
        world.disk.mutator.mutant = world.plan.mutant;
        world.schedule(0, SimEvent::Start);
        world.populate();
        world
    }

    /// The clocks.
    pub(super) fn now(&self) -> Now {
        Now {
            monotonic: Monotonic(self.now_us),
            wall: Wall(self.wall_ms + self.now_us / 1_000),
        }
    }

    /// The clocks as the core sees them.
    fn core_now(&self) -> Now {
        let now = self.now();
        let us = match self.plan.mutant {
            Some(Mutant::StepsBack) => {
                let stepped_us = self.wall_ms as i64 - WALL_BASE_MS as i64;
                self.now_us.saturating_add_signed(stepped_us * 1_000)
            }
            _ => self.now_us,
        };
        Now {
            monotonic: Monotonic(us),
            ..now
        }
    }

    /// Whether this mutant is active.
    pub(super) fn has_mutant(&self, mutant: Mutant) -> bool {
        self.plan.mutant == Some(mutant)
    }

    pub(super) fn schedule(&mut self, after_us: u64, event: SimEvent) {
        self.next_sequence += 1;
        let at = self.now_us + after_us;
        self.queue.insert((at, self.next_sequence), event);
    }

    pub(super) fn record_trace(&mut self, hash_inputs: &[u64], line: impl FnOnce() -> String) {
        let (at_us, incarnation) = (self.now_us, self.start_count);
        self.trace.record(at_us, hash_inputs, || {
            format!("{at_us:>9} us, incarnation {incarnation}: {}", line())
        });
    }

    /// Whether the partition is uncorrupted. Also propagates corruption from the disk to the
    /// ledger.
    pub(super) fn is_intact(&mut self, partition: PartitionId) -> bool {
        if self.disk.corrupted.contains(&partition) {
            self.ledger.mark_corrupted(partition);
        }
        self.ledger.is_intact(partition)
    }

    pub(super) fn start_count(&self) -> u64 {
        self.start_count
    }

    pub(super) fn has_applied_all_metadata(&mut self) -> bool {
        let incarnation = self.incarnation.as_ref();
        incarnation.is_some_and(|incarnation| incarnation.applied_records == self.control.len())
    }

    /// Runs the safety phase for the planned number of core steps.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run(&mut self) -> CheckResult {
        while self.trace.events() < self.plan.steps {
            if !self.run_next_event()? {
                break;
            }
            self.inject_faults()?;
        }
        Ok(())
    }

    /// Processes the next event. Returns `false` if the queue is empty.
    ///
    /// # Errors
    /// If an invariant is violated.
    pub(super) fn run_next_event(&mut self) -> Result<bool, super::violation::Violation> {
        let Some(((at, _), event)) = self.queue.pop_first() else {
            return Ok(false);
        };
        self.now_us = self.now_us.max(at);
        match event {
            SimEvent::DiskDone(incarnation, operation) if incarnation == self.start_count => {
                let result = self.disk.complete(operation, &mut self.rng);
                if let (Some(result), Some(_)) = (result, &self.incarnation) {
                    self.record_trace(&[1, operation.0], || {
                        trace_format::result(operation, &result)
                    });
                    self.step(Event::Disk { operation, result })?;
                }
            }
            SimEvent::Metadata(incarnation) if incarnation == self.start_count => {
                self.deliver_metadata()?
            }
            SimEvent::Tick(incarnation)
                if incarnation == self.start_count && self.incarnation.is_some() =>
            {
                self.record_trace(&[2], || "tick".to_string());
                if !self.has_mutant(Mutant::LosesTicks) {
                    if let Some(incarnation) = &mut self.incarnation {
                        incarnation.tick_at = u64::MAX;
                    }
                    self.step(Event::Tick)?;
                }
            }
            SimEvent::Proposal(record) => self.commit_proposal(record),
            SimEvent::ClientAction(client) => self.run_client(client)?,
            SimEvent::Start if self.incarnation.is_none() => self.start()?,
            SimEvent::DiskSpaceFreed => self.free_disk_space()?,
            SimEvent::DiskDone(..)
            | SimEvent::Metadata(_)
            | SimEvent::Tick(_)
            | SimEvent::Start => {}
        }
        Ok(true)
    }

    fn commit_proposal(&mut self, proposal: MetadataRecord) {
        for record in self.control.resolve_proposal(proposal) {
            self.commit(record);
        }
    }

    /// Commits a metadata record and schedules its delivery to the core.
    pub(super) fn commit(&mut self, record: MetadataRecord) {
        self.record_trace(&[3], || {
            format!("metadata {}", trace_format::record(&record))
        });
        if self.control.commit(record) && self.incarnation.is_some() {
            let delay_us = self.rng.skewed(self.plan.metadata_delay_us);
            self.schedule(delay_us, SimEvent::Metadata(self.start_count));
        }
        self.track_new_partitions();
    }

    fn track_new_partitions(&mut self) {
        for topic in self.control.image.topics() {
            for (id, _) in topic.iter() {
                let settings = &topic.settings;
                let has_retention =
                    settings.retention_ms.is_some() || settings.retention_bytes.is_some();
                let is_internal = topic.name == OFFSETS_TOPIC;
                self.ledger.track_partition(
                    id,
                    is_internal,
                    has_retention,
                    settings.timestamp_type,
                );
            }
        }
    }

    /// Delivers the next metadata record to the core.
    fn deliver_metadata(&mut self) -> CheckResult {
        let Some(incarnation) = &mut self.incarnation else {
            return Ok(());
        };
        let Some(record) = self.control.record(incarnation.applied_records).cloned() else {
            return Ok(());
        };
        incarnation.applied_records += 1;
        let deleted = match &record {
            MetadataRecord::TopicDeleted { topic, .. } => Some(*topic),
            _ => None,
        };
        self.record_trace(&[4], || {
            format!("applies {}", trace_format::record(&record))
        });
        self.step(Event::Metadata(record))?;
        let deleted_partitions: Vec<PartitionId> = self
            .ledger
            .partitions()
            .map(|(id, _)| id)
            .filter(|id| Some(id.topic) == deleted)
            .collect();
        deleted_partitions
            .into_iter()
            .for_each(|id| self.ledger.mark_deleted(id));
        Ok(())
    }

    /// Starts a new incarnation on the existing disk.
    fn start(&mut self) -> CheckResult {
        self.start_count += 1;
        self.groups.restart();
        if !self.has_mutant(Mutant::KeepsEpochs) {
            self.control.start_broker(&mut self.rng);
        }
        self.track_new_partitions();
        let deleted_partitions: Vec<PartitionId> = self
            .ledger
            .partitions()
            .map(|(id, _)| id)
            .filter(|id| self.control.image.partition(*id).is_none())
            .collect();
        deleted_partitions
            .into_iter()
            .for_each(|id| self.ledger.mark_deleted(id));
        let mut effects = Effects::new();
        let (mut settings, image) = (self.plan.core.clone(), self.control.image.clone());
        let registered = image.broker(settings.broker);
        settings.incarnation = registered
            .and_then(|broker| broker.incarnation)
            .unwrap_or(IncarnationId::ZERO);
        self.record_trace(&[5], || "starts".to_string());
        let core = CoreState::new(settings, image, self.core_now(), &mut effects);
        let steps_left = match self.in_liveness_phase {
            true => u64::MAX,
            false => self.rng.between(1, 2 * self.plan.incarnation_steps),
        };
        self.incarnation = Some(Incarnation {
            core,
            applied_records: self.control.len(),
            steps_left,
            stops_cleanly: self.rng.one_in(self.plan.clean_stop_one_in),
            is_stopping: false,
            was_ready_at_stop: false,
            stop_deadline_us: u64::MAX,
            tick_at: u64::MAX,
            ready_at: None,
            after_clean_stop: std::mem::take(&mut self.was_clean_stop),
        });
        if self.disk.is_full && self.rng.one_in(2) {
            self.apply_effects(effects)?;
            return self.step(Event::DiskLevel(DiskLevel::Full));
        }
        self.apply_effects(effects)
    }

    fn apply_effects(&mut self, effects: Effects) -> CheckResult {
        for effect in effects {
            self.apply_effect(effect)?;
        }
        self.arm_tick();
        Ok(())
    }

    /// Steps the core and applies its effects. If the process crashes in this step, only a random
    /// prefix is applied.
    pub(super) fn step(&mut self, event: Event) -> CheckResult {
        let now = self.core_now();
        let Some(incarnation) = &mut self.incarnation else {
            return Ok(());
        };
        let mut effects = Effects::new();
        incarnation.core.step(event, now, &mut effects);
        self.trace.count_step();
        incarnation.steps_left = incarnation.steps_left.saturating_sub(1);
        let budget = *incarnation.core.budget();
        ensure(
            budget.used_bytes() <= budget.limit_bytes()
                && incarnation.core.tail_cache_bytes() <= self.plan.core.tail_cache_bytes,
            "a core stays within its memory budget",
            || format!("{budget:?}"),
        )?;
        if incarnation.ready_at.is_none() && incarnation.core.is_ready() {
            incarnation.ready_at = Some(self.now_us);
        }
        let should_exit = incarnation.steps_left == 0;
        if should_exit && incarnation.stops_cleanly && !incarnation.is_stopping {
            // Sometimes crash during the shutdown.
            let steps = match self.rng.one_in(3) {
                true => self.rng.between(1, 30),
                false => u64::MAX,
            };
            self.apply_effects(effects)?;
            return self.stop(steps);
        }
        if should_exit {
            let applied = self.rng.below(effects.len() as u64 + 1) as usize;
            effects.truncate(applied);
            for effect in effects {
                self.apply_effect(effect)?;
            }
            self.crash();
            return Ok(());
        }
        self.apply_effects(effects)?;
        self.finish_stop()
    }

    /// Begins a clean shutdown. The process crashes if it is still running after `steps` steps.
    pub(super) fn stop(&mut self, steps: u64) -> CheckResult {
        let now_us = self.now_us;
        if let Some(incarnation) = &mut self.incarnation {
            incarnation.is_stopping = true;
            incarnation.was_ready_at_stop = incarnation.core.is_ready();
            incarnation.stop_deadline_us = now_us + STOP_TIMEOUT_US;
            incarnation.steps_left = steps;
        }
        self.record_trace(&[6], || "stop".to_string());
        self.step(Event::Stop)
    }

    fn arm_tick(&mut self) {
        let core_now_us = self.core_now().monotonic.0;
        let Some(incarnation) = &mut self.incarnation else {
            return;
        };
        let wakes_in = incarnation.core.next_wake().0.saturating_sub(core_now_us);
        let wake = self.now_us.saturating_add(wakes_in);
        if wake < incarnation.tick_at {
            incarnation.tick_at = wake;
            let late = self.rng.skewed(20_000);
            let delay_us = wake - self.now_us + late;
            self.schedule(delay_us, SimEvent::Tick(self.start_count));
        }
    }

    fn apply_effect(&mut self, effect: Effect) -> CheckResult {
        match effect {
            Effect::Disk {
                operation,
                request,
                background,
            } => {
                self.record_trace(&[7, operation.0, u64::from(background)], || {
                    trace_format::request(operation, &request)
                });
                let partition = request.partition();
                ensure(
                    self.ledger.history(partition).is_some(),
                    "a core accesses only its own partitions",
                    || trace_format::request(operation, &request),
                )?;
                self.disk.submit(operation, request, &mut self.rng);
                let max_latency_us = self.plan.disk_latency_us * if background { 4 } else { 1 };
                let delay_us = self.rng.skewed(max_latency_us);
                self.schedule(delay_us, SimEvent::DiskDone(self.start_count, operation));
                Ok(())
            }
            Effect::Reply { id, response } => {
                self.record_trace(&[8, id.0], || {
                    format!("response {} {}", id.0, trace_format::response(&response))
                });
                let pending = self.requests.remove(&id);
                ensure(
                    pending.is_some(),
                    "a request gets at most one response",
                    || format!("request {}", id.0),
                )?;
                match pending {
                    Some(pending) => self.on_response(id, pending, response),
                    None => Ok(()),
                }
            }
            Effect::Propose(record) => {
                self.record_trace(&[9], || {
                    format!("proposes {}", trace_format::record(&record))
                });
                let delay_us = self.rng.skewed(self.plan.metadata_delay_us);
                self.schedule(delay_us, SimEvent::Proposal(record));
                Ok(())
            }
            Effect::Send { .. } | Effect::ReportToController(..) => ensure(
                false,
                "a standalone broker sends no replication messages",
                String::new,
            ),
            Effect::Report(report) => self.on_report(&report),
        }
    }

    fn on_report(&mut self, report: &Report) -> CheckResult {
        self.record_trace(&[10], || format!("reports {report:?}"));
        match report {
            Report::LogStopped(partition, description) => {
                let had_disk_fault =
                    self.disk.failed_partitions.contains(partition) || !self.is_intact(*partition);
                ensure(had_disk_fault, INVARIANT_LOG_FAILURE, || {
                    format!("{partition}: {description}")
                })
            }
            Report::BatchRepaired(..) | Report::PeerMessageRejected(..) => ensure(
                false,
                "a standalone broker repairs no batches from peers",
                String::new,
            ),
            Report::ProducersRebuilt(partition, description) => {
                // A failed snapshot read also counts as a disk fault.
                let had_disk_fault =
                    self.disk.failed_partitions.contains(partition) || !self.is_intact(*partition);
                ensure(
                    had_disk_fault,
                    "producer state is rebuilt only after a disk fault",
                    || format!("{partition}: {description}"),
                )
            }
            Report::Rebalance(_) => Ok(()),
            Report::Recovered {
                partition,
                scanned_bytes,
                ..
            } => {
                let after_clean = self
                    .incarnation
                    .as_ref()
                    .is_some_and(|incarnation| incarnation.after_clean_stop);
                // A log that failed after startup is scanned when it reopens.
                let had_disk_fault =
                    self.disk.failed_partitions.contains(partition) || !self.is_intact(*partition);
                ensure(
                    *scanned_bytes == 0 || !after_clean || had_disk_fault,
                    "recovery scans no data after a clean shutdown",
                    || format!("{partition}: {scanned_bytes} bytes"),
                )
            }
        }
    }

    /// Simulates a power loss or process kill.
    pub(super) fn crash(&mut self) {
        self.record_trace(&[11], || "crashes".to_string());
        self.disk.crash(&mut self.rng);
        self.end_incarnation();
    }

    /// Drops the incarnation and schedules a restart. Its in-flight proposals may still commit.
    fn end_incarnation(&mut self) {
        self.incarnation = None;
        let rng = &mut self.rng;
        self.queue.retain(|_, event| match event {
            SimEvent::Proposal(..) => rng.one_in(2),
            SimEvent::DiskDone(..) | SimEvent::Metadata(_) | SimEvent::Tick(_) => false,
            _ => true,
        });
        for (id, pending) in std::mem::take(&mut self.requests) {
            self.on_request_lost(id, pending);
        }
        let delay_us = self.rng.skewed(2_000_000);
        self.schedule(delay_us, SimEvent::Start);
    }

    /// Exits the process if a clean shutdown has completed.
    fn finish_stop(&mut self) -> CheckResult {
        let Some(incarnation) = &self.incarnation else {
            return Ok(());
        };
        if !incarnation.is_stopping {
            return Ok(());
        }
        if !incarnation.core.is_stopped() {
            let phases = || {
                let replicas = incarnation.core.replicas();
                let phases =
                    replicas.map(|replica| (replica.partition().to_string(), replica.log.phase()));
                format!("{:?}", phases.collect::<Vec<_>>())
            };
            return ensure(
                self.now_us < incarnation.stop_deadline_us,
                "a clean shutdown completes in bounded time",
                phases,
            );
        }
        let waiting = self.requests.iter().find(|(_, pending)| pending.is_fetch());
        ensure(
            waiting.is_none(),
            "no fetch is pending after shutdown",
            || format!("{waiting:?}"),
        )?;
        let all_clean = incarnation
            .core
            .replicas()
            .all(|replica| replica.log.phase() == LogPhase::Stopped);
        self.was_clean_stop =
            incarnation.was_ready_at_stop && all_clean && self.disk.failed_partitions.is_empty();
        self.record_trace(&[12], || "shutdown complete".to_string());
        // File removals for deleted topics may still be in flight.
        self.disk.crash(&mut self.rng);
        self.end_incarnation();
        Ok(())
    }

    fn free_disk_space(&mut self) -> CheckResult {
        self.disk.is_full = false;
        self.record_trace(&[13], || "disk space freed".to_string());
        self.step(Event::PreallocationLimit(
            self.plan.core.preallocation.limit_bytes,
        ))?;
        self.step(Event::DiskLevel(DiskLevel::Normal))
    }

    /// Randomly injects disk faults, clock steps and topic changes.
    fn inject_faults(&mut self) -> CheckResult {
        if self.rng.one_in(self.plan.corruption_one_in) && self.disk.corrupt(&mut self.rng) {
            self.record_trace(&[14], || "stored data corrupted".to_string());
        }
        if self.rng.one_in(self.plan.full_one_in) && !self.disk.is_full {
            self.disk.is_full = true;
            self.record_trace(&[15], || "the disk is full".to_string());
            let delay_us = self.rng.skewed(3_000_000);
            self.schedule(delay_us, SimEvent::DiskSpaceFreed);
            if self.rng.one_in(2) {
                self.step(Event::PreallocationLimit(0))?;
                self.step(Event::DiskLevel(DiskLevel::Full))?;
            }
        }
        if self.rng.one_in(self.plan.wall_step_one_in) {
            let step = self.rng.skewed(36 * 3_600_000);
            self.wall_ms = match self.rng.one_in(2) {
                true => WALL_BASE_MS + step,
                false => WALL_BASE_MS - step,
            };
            self.record_trace(&[16], || "wall clock steps".to_string());
        }
        if self.rng.one_in(self.plan.admin_one_in) {
            self.alter_random_topic();
        }
        Ok(())
    }

    /// Delivers a request to the core if the process is running.
    pub(super) fn send_request(
        &mut self,
        request: Request,
        pending: PendingRequest,
    ) -> CheckResult {
        if self.incarnation.is_none() {
            return Ok(());
        }
        self.last_request += 1;
        let id = RequestId(self.last_request);
        self.record_trace(&[17, id.0], || {
            format!(
                "request {} {}",
                id.0,
                trace_format::client_request(&request)
            )
        });
        self.on_request_sent(id, &pending);
        self.requests.insert(id, pending);
        self.step(Event::Request { id, request })
    }
}
