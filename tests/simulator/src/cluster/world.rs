//! The state and event loop of the simulator.
//!
//! All events are in one queue, ordered by time and then by insertion, which makes runs
//! deterministic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog_engine::broker::DeletionStep;
use corelog_engine::disk::{DiskRequest, OperationId};
use corelog_engine::effect::{Effect, Effects, Event, Report};
use corelog_engine::ids::{BrokerId, CoreIndex, IncarnationId, PartitionId, TopicId};
use corelog_engine::log::IssuedRequest;
use corelog_engine::metadata::MetadataRecord;
use corelog_engine::partition::protocol::PeerBody;
use corelog_engine::request::{Request, RequestId};
use corelog_engine::store::{StoreId, StoreResult};

use super::broker::{Broker, Component};
use super::clients::Clients;
use super::clocks::Clocks;
use super::consensus::Consensus;
use super::delivery::ShareGroups;
use super::fault_budget::FaultBudget;
use super::faults::Recovery;
use super::invariants::InvariantChecker;
use super::network::{Envelope, Network, Payload};
use super::objects::{Objects, StoreOperation};
use super::plan::Plan;
use super::requests::PendingRequest;
use super::trace_format;
use super::transactions::Transactions;
use crate::group_ledger::GroupLedger;
use crate::ledger::Ledger;
use crate::mutants::Mutant;
use crate::rng::Rng;
use crate::trace::Trace;
use crate::violation::{CheckResult, Violation, ensure};

/// A scheduled event.
#[derive(Debug)]
pub enum SimEvent {
    /// An event for the broker incarnation with this number.
    Process(BrokerId, u64, ProcessEvent),
    /// A message arrives.
    Message(Envelope),
    /// A client's request arrives at a core.
    Request(RequestId, Request),
    /// A request times out on the client.
    ClientTimeout(RequestId),
    /// A request arrives at the object store.
    Store(StoreOperation),
    /// A client acts.
    ClientAction(usize),
    /// A broker's process starts.
    Start(BrokerId),
    /// A delayed proposal reaches the metadata log, possibly after its controller was deposed.
    LateProposal(Vec<MetadataRecord>),
    /// Checks that the controller still has a quorum.
    CheckController,
    /// Only advances the clock.
    Noop,
    /// Injects a random fault.
    Fault,
    /// Ends a fault.
    Recovery(Recovery),
}

/// An event within one broker incarnation. Dropped if that incarnation has exited.
#[derive(Debug)]
pub enum ProcessEvent {
    /// A disk request of a core completes.
    Disk(usize, OperationId),
    /// A step of a core's move between drives executes.
    Transfer(usize, corelog_engine::drive::Transfer),
    /// A core's request to the object store completes.
    Store(usize, StoreId, StoreResult),
    /// The next metadata record is delivered.
    Metadata(Component),
    /// A core handles the events that it has held.
    Release(usize),
    /// A timer fires.
    Tick(Component),
    /// The process registers with the control plane.
    Register,
    /// The process sends a session heartbeat.
    Heartbeat,
    /// The controller's proposal reaches the log.
    ControllerProposal(Vec<MetadataRecord>),
    /// A core's proposal reaches the log.
    CoreProposal(MetadataRecord),
    /// A step of a topic deletion executes.
    Deletion(TopicId, DeletionStep<()>),
    /// The controller learns that it has become active (`true`) or was deposed (`false`).
    LeadershipChange(bool),
}

/// A simulated cluster: brokers, network, metadata log, clients and checkers.
#[derive(Debug)]
pub struct World {
    pub(super) plan: Plan,
    pub(super) rng: Rng,
    /// The event trace.
    pub trace: Trace,
    /// Set by another thread to end the run before its next event.
    pub is_canceled: Arc<AtomicBool>,
    pub(super) now_us: u64,
    // Boxed so that the map moves pointers instead of large events.
    queue: BTreeMap<(u64, u64), Box<SimEvent>>,
    next_sequence: u64,
    pub(super) brokers: Vec<Broker>,
    pub(super) network: Network,
    pub(super) consensus: Consensus,
    pub(super) clients: Clients,
    pub(super) ledger: Ledger,
    pub(super) groups: GroupLedger,
    pub(super) shares: ShareGroups,
    pub(super) objects: Objects,
    pub(super) transactions: Transactions,
    pub(super) invariants: InvariantChecker,
    pub(super) fault_budget: FaultBudget,
    pub(super) requests: BTreeMap<RequestId, PendingRequest>,
    pub(super) last_request: u64,
    /// The largest amount by which a wall clock has been ahead, in milliseconds.
    pub(super) wall_lead_ms_max: u64,
    pub(super) clocks: Clocks,
    /// Set when fault injection has stopped.
    pub(super) in_liveness_phase: bool,
    /// Set while a standalone broker is ready and free of faults, so that requests need no retry.
    pub(super) must_be_available: bool,
    /// Reused across steps to avoid allocation.
    effects: Effects,
}

/// A core is considered to be spinning after this many consecutive ticks without effects.
const IDLE_TICKS_MAX: u32 = 2_000;

impl World {
    /// Creates a stopped cluster. Start it with [`World::boot`].
    pub fn new(plan: Plan, rng: Rng, trace: Trace) -> Self {
        let brokers = (1..).zip(&plan.zones);
        let brokers = brokers.map(|(id, zone)| Broker::new(BrokerId(id), zone, plan.cores));
        let mut brokers: Vec<Broker> = brokers.collect();
        for broker in &mut brokers {
            broker.drives.clone_from(&plan.core.drives.statuses);
        }
        for disk in brokers.iter_mut().flat_map(|broker| &mut broker.disks) {
            disk.faults = plan.disk_faults;
            disk.mutator.mutant = plan.mutant;
        }
        Self {
            brokers,
            rng,
            trace,
            is_canceled: Arc::default(),
            now_us: 1_000_000,
            queue: BTreeMap::new(),
            next_sequence: 0,
            network: Network::new(plan.conditions),
            consensus: Consensus::default(),
            clients: Clients::default(),
            ledger: Ledger::default(),
            groups: GroupLedger::default(),
            shares: ShareGroups::default(),
            objects: Objects::default(),
            transactions: Transactions::default(),
            invariants: InvariantChecker::default(),
            fault_budget: FaultBudget::default(),
            requests: BTreeMap::new(),
            last_request: 0,
            wall_lead_ms_max: 0,
            clocks: Clocks::default(),
            in_liveness_phase: false,
            must_be_available: false,
            effects: Effects::new(),
            plan,
        }
    }

    pub(super) fn schedule(&mut self, after_us: u64, event: SimEvent) {
        self.next_sequence += 1;
        let at = self.now_us.saturating_add(after_us);
        self.queue.insert((at, self.next_sequence), Box::new(event));
    }

    pub(super) fn schedule_in_process(
        &mut self,
        id: BrokerId,
        after_us: u64,
        process_event: ProcessEvent,
    ) {
        let incarnation = self.broker(id).start_count;
        self.schedule(after_us, SimEvent::Process(id, incarnation, process_event));
    }

    pub(super) fn record_trace(&mut self, hash_inputs: &[u64], line: impl FnOnce() -> String) {
        let at_us = self.now_us;
        self.trace
            .record(at_us, hash_inputs, || format!("{at_us:>9} us: {}", line()));
    }

    pub(super) fn has_mutant(&self, mutant: Mutant) -> bool {
        self.plan.mutant == Some(mutant)
    }

    /// Returns the broker with this ID.
    pub fn broker(&self, id: BrokerId) -> &Broker {
        &self.brokers[id.0 as usize - 1]
    }

    /// Returns the broker with this ID mutably.
    pub fn broker_mut(&mut self, id: BrokerId) -> &mut Broker {
        &mut self.brokers[id.0 as usize - 1]
    }

    /// Returns all broker IDs.
    pub fn broker_ids(&self) -> Vec<BrokerId> {
        self.brokers.iter().map(|broker| broker.id).collect()
    }

    /// Runs the safety phase for the planned number of core steps.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run(&mut self) -> CheckResult {
        while self.trace.events() < self.plan.steps && self.run_next_event()? {
            for index in 0..self.plan.event_faults.len() {
                let (fault, one_in) = self.plan.event_faults[index];
                if self.rng.one_in(one_in) {
                    self.inject(fault)?;
                }
            }
        }
        Ok(())
    }

    /// Intercepts the next proposal of a core that is on its way to the metadata log.
    pub(super) fn take_core_proposal(&mut self) -> Option<MetadataRecord> {
        let (key, record) = self.queue.iter().find_map(|(key, event)| match &**event {
            SimEvent::Process(_, _, ProcessEvent::CoreProposal(record)) => {
                Some((*key, record.clone()))
            }
            _ => None,
        })?;
        self.queue.remove(&key);
        Some(record)
    }

    /// Processes the next event. Returns `false` if the queue is empty.
    ///
    /// # Errors
    /// If an invariant is violated.
    pub fn run_next_event(&mut self) -> Result<bool, Violation> {
        if self.is_canceled.load(Ordering::Relaxed) {
            return Err(Violation::new("the run is not canceled", ""));
        }
        self.check_remote_logs()?;
        let Some(((at, _), event)) = self.queue.pop_first() else {
            return Ok(false);
        };
        self.now_us = self.now_us.max(at);
        match *event {
            SimEvent::Process(id, incarnation, process_event) => {
                let broker = self.broker_mut(id);
                if broker.start_count != incarnation || broker.incarnation.is_none() {
                    // A proposal may commit after its process has exited.
                    if let ProcessEvent::CoreProposal(record) = process_event
                        && self.can_reach_metadata_log(id)
                        && self.rng.one_in(2)
                    {
                        self.on_core_proposal(id, record);
                    }
                    return Ok(true);
                }
                let is_stalled = matches!(process_event, ProcessEvent::Disk(core, operation) if broker.is_operation_stalled(core, operation));
                if broker.is_paused || is_stalled {
                    broker
                        .deferred
                        .push(SimEvent::Process(id, incarnation, process_event));
                    return Ok(true);
                }
                self.run_process_event(id, process_event)?;
            }
            SimEvent::Message(envelope) => self.deliver_message(envelope)?,
            SimEvent::Request(id, request) => self.on_request(id, request)?,
            SimEvent::ClientTimeout(id) => self.on_client_timeout(id)?,
            SimEvent::Store(operation) => self.on_store_request(operation)?,
            SimEvent::ClientAction(client) => self.run_client(client)?,
            SimEvent::Start(id) => self.start(id),
            SimEvent::LateProposal(records) => self.commit_late(records),
            SimEvent::CheckController => self.check_controller(),
            SimEvent::Noop => {}
            SimEvent::Fault => self.inject_fault()?,
            SimEvent::Recovery(recovery) => self.recover(recovery)?,
        }
        Ok(true)
    }

    fn run_process_event(&mut self, id: BrokerId, process_event: ProcessEvent) -> CheckResult {
        match process_event {
            ProcessEvent::Disk(core, operation) => {
                let rng = &mut self.rng;
                let disk = &mut self.brokers[id.0 as usize - 1].disks[core];
                let Some(result) = disk.complete(operation, rng) else {
                    return Ok(());
                };
                self.record_trace(&[1, operation.0, id.0.into()], || {
                    let description = trace_format::result(operation, &result);
                    format!("broker {id}.{core}: {description}")
                });
                self.track_unrecoverable_corruption();
                self.step(id, core, Event::Disk { operation, result })
            }
            ProcessEvent::Store(core, request, result) => {
                self.record_trace(&[62, request.0, id.0.into()], || {
                    format!(
                        "broker {id}.{core}: store {} done, ok: {}",
                        request.0,
                        result.is_ok()
                    )
                });
                self.step(
                    id,
                    core,
                    Event::Store {
                        id: request,
                        result,
                    },
                )
            }
            ProcessEvent::Transfer(core, transfer) => self.perform_transfer(id, core, transfer),
            ProcessEvent::Release(core) => self.run_step(id, core, None),
            ProcessEvent::Metadata(component) => self.deliver_metadata(id, component),
            ProcessEvent::Tick(_) if self.has_mutant(Mutant::LostTick) => Ok(()),
            ProcessEvent::Tick(component) => self.tick(id, component),
            ProcessEvent::Deletion(topic, step) => self.perform_deletion(id, topic, step),
            ProcessEvent::Register => self.register(id),
            ProcessEvent::Heartbeat => {
                self.send_heartbeat(id);
                self.poll_vitals(id)
            }
            ProcessEvent::ControllerProposal(records) => {
                self.on_proposal(id, records);
                Ok(())
            }
            ProcessEvent::CoreProposal(record) => {
                self.on_core_proposal(id, record);
                Ok(())
            }
            ProcessEvent::LeadershipChange(is_active) => self.on_leadership_change(id, is_active),
        }
    }

    fn tick(&mut self, id: BrokerId, component: Component) -> CheckResult {
        let now_us = self.now_us;
        let incarnation = self.broker_mut(id).incarnation.as_mut();
        let Some(listener) = incarnation.and_then(|incarnation| incarnation.listener(component))
        else {
            return Ok(());
        };
        // Ignore a tick that was superseded by an earlier one.
        if listener.tick_at_us.is_none_or(|at| at > now_us) {
            return Ok(());
        }
        listener.tick_at_us = None;
        match component {
            Component::Core(core) => {
                self.record_trace(&[2, id.0.into()], || format!("broker {id}.{core}: tick"));
                self.step(id, core, Event::Tick)
            }
            Component::Controller => self.tick_controller(id),
        }
    }

    /// Schedules the component's next tick, unless an earlier one is already scheduled.
    pub(super) fn arm_timer(&mut self, id: BrokerId, component: Component) {
        let now_us = self.now_us;
        let Some(incarnation) = &mut self.brokers[id.0 as usize - 1].incarnation else {
            return;
        };
        let Some(wakes_in) = incarnation.next_wake_in(component, now_us) else {
            return;
        };
        let at_us = now_us.saturating_add(wakes_in);
        let Some(listener) = incarnation.listener(component) else {
            return;
        };
        if listener
            .tick_at_us
            .is_none_or(|scheduled| at_us < scheduled)
        {
            let late_us = self.rng.skewed(self.plan.tick_delay_us);
            listener.tick_at_us = Some(at_us.saturating_add(late_us));
            self.schedule_in_process(
                id,
                wakes_in.saturating_add(late_us),
                ProcessEvent::Tick(component),
            );
        }
    }

    /// Passes an event to a core. Like a broker, it may hold publishes and peer messages for a common step.
    pub(super) fn step(&mut self, id: BrokerId, core: usize, event: Event) -> CheckResult {
        let is_held = self.plan.hold_us > 0 && event.is_groupable();
        let incarnation = self.broker_mut(id).incarnation.as_mut();
        let Some(current) = incarnation.and_then(|incarnation| incarnation.cores.get_mut(core))
        else {
            return Ok(());
        };
        if is_held {
            current.held.push(event);
            if current.held.len() == 1 {
                let delay_us = self.rng.skewed(self.plan.hold_us);
                self.schedule_in_process(id, delay_us, ProcessEvent::Release(core));
            }
            return Ok(());
        }
        if event.follows_publishes() {
            self.run_step(id, core, None)?;
        }
        self.run_step(id, core, Some(event))
    }

    /// Steps a core with an event, or else with the held ones, and applies its effects. If the process crashes in this step, only
    /// a random prefix is applied.
    pub(super) fn run_step(
        &mut self,
        id: BrokerId,
        core: usize,
        event: Option<Event>,
    ) -> CheckResult {
        let broker = &mut self.brokers[id.0 as usize - 1];
        let now = broker.now(self.now_us);
        let Some(incarnation) = &mut broker.incarnation else {
            return Ok(());
        };
        let Some(current) = incarnation.cores.get_mut(core) else {
            return Ok(());
        };
        if event.is_none() && current.held.is_empty() {
            return Ok(());
        }
        let is_tick = matches!(event, Some(Event::Tick));
        let mut effects = std::mem::take(&mut self.effects);
        self.trace.cover_if(
            event.is_none() && current.held.len() > 1,
            "step with several events",
        );
        match event {
            Some(event) => current.state.step(event, now, &mut effects),
            None => current
                .state
                .step_all(current.held.drain(..), now, &mut effects),
        }
        current.idle_ticks = if is_tick && effects.is_empty() {
            current.idle_ticks + 1
        } else {
            0
        };
        ensure(
            current.idle_ticks < IDLE_TICKS_MAX,
            "an idle core does not spin",
            || format!("broker {id}.{core}"),
        )?;
        let budget = *current.state.budget();
        let cached = current.state.tail_cache_bytes();
        ensure(
            budget.used_bytes() <= budget.limit_bytes()
                && cached <= self.plan.core.tail_cache_bytes,
            "a core stays within its memory budget",
            || format!("broker {id}.{core}: {budget:?}, {cached} bytes in the tail cache"),
        )?;
        if !current.state.has_reopened() {
            current.ready_at_us = None;
        } else if current.ready_at_us.is_none() && current.state.is_ready() {
            current.ready_at_us = Some(self.now_us);
        }
        self.trace.count_step();
        incarnation.steps_left = incarnation.steps_left.saturating_sub(1);
        let should_exit = incarnation.steps_left == 0;
        let can_shut_down =
            incarnation.shutdown.is_none() && incarnation.cores.len() == broker.disks.len();
        self.check_core(id, core)?;
        self.check_objects(id, core)?;
        self.check_logs(id, core)?;
        if !should_exit {
            self.apply_effects(id, core, effects)?;
            self.poll_shutdown(id)
        } else if can_shut_down && self.rng.one_in(self.plan.shutdown_one_in) {
            self.apply_effects(id, core, effects)?;
            let crash_after = self.rng.between(1, 30);
            let steps = self.rng.pick(&[crash_after, u64::MAX, u64::MAX]);
            self.shut_down(id, steps)
        } else {
            effects.truncate(self.rng.below(effects.len() as u64 + 1) as usize);
            self.apply_effects(id, core, effects)?;
            self.kill(id);
            Ok(())
        }
    }

    /// Delivers an event to every core of a broker.
    pub(super) fn step_cores(&mut self, id: BrokerId, event: impl Fn() -> Event) -> CheckResult {
        let cores = self.broker(id).running_cores().len();
        (0..cores).try_for_each(|core| self.step(id, core, event()))
    }

    /// Applies a core's effects and arms its timer.
    pub(super) fn apply_effects(
        &mut self,
        id: BrokerId,
        core: usize,
        mut effects: Effects,
    ) -> CheckResult {
        for effect in effects.drain() {
            self.apply_effect(id, core, effect)?;
        }
        self.effects = effects;
        self.arm_timer(id, Component::Core(core));
        Ok(())
    }

    fn apply_effect(&mut self, id: BrokerId, core: usize, effect: Effect) -> CheckResult {
        match effect {
            Effect::Disk(IssuedRequest {
                operation,
                request,
                background,
            }) => {
                self.record_trace(&[3, operation.0, id.0.into()], || {
                    let description = trace_format::request(operation, &request);
                    format!("broker {id}.{core}: {description}")
                });
                let drive = self.route_to_drive(id, core, request.partition())?;
                let broker = &mut self.brokers[id.0 as usize - 1];
                let partition = request.partition();
                ensure(
                    !broker.shares_directory(core, partition),
                    "cores of a broker never share a partition directory",
                    || format!("{partition} on broker {id}, core {core}"),
                )?;
                ensure(
                    self.ledger.history(partition).is_some()
                        || partition
                            == corelog_engine::disk::journal_directory_on(
                                CoreIndex(core as u16),
                                drive,
                            ),
                    "a core accesses only its own partitions",
                    || trace_format::request(operation, &request),
                )?;
                if self.plan.is_standalone() && matches!(request, DiskRequest::List { .. }) {
                    let image = &self.consensus.image;
                    self.groups
                        .reload(|group| image.group_coordinator(group) == Some(partition));
                }
                let sickness_us = broker
                    .sickness
                    .map_or(0, |sickness| sickness.delay_us(&request));
                broker.disks[core].submit(operation, request, &mut self.rng);
                let slowdown = broker.disk_slowdown * if background { 4 } else { 1 };
                let delay_us = self.rng.skewed(self.plan.disk_latency_us * slowdown) + sickness_us;
                self.schedule_in_process(id, delay_us, ProcessEvent::Disk(core, operation));
                Ok(())
            }
            Effect::Store {
                id: operation,
                request,
            } => self.submit_to_store((id, core), operation, request),
            Effect::Reply {
                id: request,
                response,
            } => self.on_response(id, core, request, response),
            Effect::Transfer(transfer) => {
                let delay_us = self.rng.skewed(20 * self.plan.disk_latency_us);
                self.schedule_in_process(id, delay_us, ProcessEvent::Transfer(core, transfer));
                Ok(())
            }
            // No controller receives the report.
            Effect::ReportToController(
                ..,
                corelog_engine::partition::protocol::ReplicaReport::LogMissing { .. },
            ) if self.plan.is_standalone() && self.has_failed_drive(id) => Ok(()),
            Effect::Propose(record) => {
                self.forward_proposal(id, record);
                Ok(())
            }
            Effect::Send { .. }
            | Effect::ReportToController(..)
            | Effect::Report(Report::BatchRepaired(..) | Report::PeerMessageRejected(..))
                if self.plan.is_standalone() =>
            {
                let invariant = "a standalone broker neither replicates nor repairs from peers";
                Err(Violation::new(invariant, format!("{effect:?}")))
            }
            Effect::Send {
                broker,
                core: to,
                message,
            } => {
                self.check_message(id, &message)?;
                if let PeerBody::Link(link) = &message.body {
                    self.check_link_message(link, broker, to)?;
                }
                self.send(id, broker, Payload::Peer(to, message));
                Ok(())
            }
            Effect::Call {
                id: call,
                partition,
                request,
            } => {
                self.send_call((id, core), call, partition, *request);
                Ok(())
            }
            // The core checks that its watches miss no record.
            Effect::Notify(..) => {
                self.trace.cover_if(true, "change of a watched partition");
                Ok(())
            }
            Effect::CreateDeadLetterTopic(retry) => {
                self.on_missing_dead_letter_topic(id, retry);
                Ok(())
            }
            Effect::ReportToController(partition, log_id, report) => {
                self.check_report(id, partition, log_id, &report)?;
                if let Some(to) = self.presumed_controller() {
                    self.send(id, to, Payload::Report(partition, log_id, report));
                }
                Ok(())
            }
            Effect::Report(report) => self.on_report(id, core, &report),
        }
    }

    fn on_report(&mut self, id: BrokerId, core: usize, report: &Report) -> CheckResult {
        self.record_trace(&[4, id.0.into()], || {
            format!("broker {id}.{core} reports {report:?}")
        });
        // A follower also rebuilds producer state and scans its log after a truncation or reset.
        let is_standalone = self.plan.is_standalone();
        let (partition, invariant) = match *report {
            // A discarded log is reported missing at every start until the metadata marks it lost.
            Report::LogStopped(partition, _)
                if is_standalone || !self.is_corrupted(id, partition) =>
            {
                (partition, "a log stops only after a disk fault")
            }
            Report::ProducersRebuilt(partition, _) if is_standalone => (
                partition,
                "producer state is rebuilt only after a disk fault",
            ),
            Report::Recovered {
                partition,
                scanned_bytes: 1..,
                ..
            } if is_standalone && self.broker(id).stopped_cleanly => {
                (partition, "recovery scans no data after a clean shutdown")
            }
            Report::CompactionFailed(partition, _) if !self.is_corrupted(id, partition) => {
                (partition, "compaction fails only after a disk fault")
            }
            Report::BatchRepaired(partition, _) => {
                let is_compacted = self.ledger.is_compacted(partition);
                self.trace
                    .cover_if(is_compacted, "repair of a compacted log");
                return Ok(());
            }
            Report::ObjectLost(partition, _) => {
                let invariant = "an intact object is not reported as lost";
                let details = || format!("broker {id}: {report:?}");
                return ensure(
                    self.may_miss_objects(id, core, partition),
                    invariant,
                    details,
                );
            }
            _ => return Ok(()),
        };
        ensure(self.had_disk_fault(id, core, partition), invariant, || {
            format!("broker {id}: {report:?}")
        })
    }

    /// Whether a replica's files are corrupted, or one of its requests failed in this incarnation.
    pub(super) fn had_disk_fault(&self, id: BrokerId, core: usize, partition: PartitionId) -> bool {
        let disk = &self.broker(id).disks[core];
        disk.failed_partitions.contains(&partition)
            || self.is_on_failed_drive(id, core, partition)
            || disk.corrupted.contains(&partition)
            || !self.ledger.is_intact(partition)
    }

    /// Sends a message, unless the network holds it.
    pub(super) fn send(&mut self, from: BrokerId, to: BrokerId, payload: Payload) {
        let envelope = Envelope { from, to, payload };
        self.record_trace(&[5, from.0.into(), to.0.into()], || {
            format!(
                "{from} to {to}: {}",
                trace_format::payload(&envelope.payload)
            )
        });
        if let Some(envelope) = self.network.accept(envelope) {
            self.transmit(envelope);
        }
    }

    /// Schedules zero, one or two deliveries of a message.
    pub(super) fn transmit(&mut self, envelope: Envelope) {
        let is_loopback = envelope.from == envelope.to;
        let [first, second] = self.network.delays(is_loopback, &mut self.rng);
        if let Some(delay_us) = second {
            self.schedule(delay_us, SimEvent::Message(envelope.clone()));
        }
        if let Some(delay_us) = first {
            self.schedule(delay_us, SimEvent::Message(envelope));
        }
    }

    fn deliver_message(&mut self, envelope: Envelope) -> CheckResult {
        let from = envelope.from;
        let to = envelope.to;
        if !self.network.is_connected(from, to) {
            // A message on a failed link is either lost or retransmitted later.
            if self.rng.one_in(3) {
                let delay_us = self.rng.skewed(5_000_000);
                self.schedule(delay_us, SimEvent::Message(envelope));
            }
            return Ok(());
        }
        let broker = self.broker_mut(to);
        if broker.is_paused {
            broker.deferred.push(SimEvent::Message(envelope));
            return Ok(());
        }
        if broker.incarnation.is_none() {
            return Ok(());
        }
        self.record_trace(&[6, from.0.into(), to.0.into()], || {
            format!(
                "{to} receives from {from}: {}",
                trace_format::payload(&envelope.payload)
            )
        });
        match envelope.payload {
            Payload::Peer(core, message) => self.step(to, core.0.into(), Event::Peer(message)),
            Payload::Control(core, partition, request) => {
                self.step(to, core.0.into(), Event::Control(partition, request))
            }
            Payload::HeartbeatResponse(incarnation_id) => {
                self.on_heartbeat_response(to, incarnation_id)
            }
            Payload::Report(partition, log_id, report) => {
                self.on_replica_report(to, partition, log_id, report)
            }
            Payload::Call(call) => self.on_call(call),
            Payload::CallResponse(caller, result) => self.on_call_response(caller, *result),
            Payload::Heartbeat(incarnation_id) => self.on_heartbeat(to, from, incarnation_id),
            Payload::ProcessExited(incarnation_id) => {
                self.on_process_exit(to, from, incarnation_id)
            }
        }
    }

    fn on_heartbeat_response(
        &mut self,
        id: BrokerId,
        incarnation_id: IncarnationId,
    ) -> CheckResult {
        let incarnation = self.broker(id).incarnation.as_ref();
        let cores = incarnation.filter(|incarnation| incarnation.id == incarnation_id);
        for core in 0..cores.map_or(0, |incarnation| incarnation.cores.len()) {
            self.step(id, core, Event::ControllerResponded)?;
            let broker = self.broker(id);
            let applied = broker
                .running_cores()
                .get(core)
                .map(|core| core.listener.applied_records);
            // Only deferred leaders depend on this event.
            if self.plan.core.replication.eager_partitions_max == 0
                && applied == Some(self.consensus.len())
            {
                let now = broker.now(self.now_us).monotonic;
                self.step(id, core, Event::MetadataCurrent(now))?;
            }
        }
        Ok(())
    }

    /// Processes events until `is_done` returns `true`.
    ///
    /// # Errors
    /// If an invariant is violated or `timeout_us` elapses.
    pub fn wait(
        &mut self,
        description: &'static str,
        timeout_us: u64,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> CheckResult {
        let deadline = self.now_us + timeout_us;
        while !is_done(self) {
            let progressed = self.now_us < deadline && self.run_next_event()?;
            ensure(progressed, INVARIANT_LIVENESS, || {
                let seconds = timeout_us / 1_000_000;
                format!(
                    "timed out after {seconds} s waiting until {description}; {}",
                    self.describe_state()
                )
            })?;
        }
        Ok(())
    }
}

/// The invariant of the liveness phase.
pub const INVARIANT_LIVENESS: &str = "a healthy majority recovers in bounded time";
