//! The state that the tasks of one core share. It feeds events to the engine's [`CoreState`], executes its
//! effects and routes requests to other cores.
//!
//! Invariants:
//! 1. The state is borrowed for one step at a time and never across an `.await`.
//! 2. The upper bits of a request ID hold the index of the sending core, so IDs are unique on the
//!    receiving core.
//! 3. Every accepted request gets exactly one response, or its caller learns that the core has
//!    exited.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_engine::core_state::{CoreSettings, CoreState};
use corelog_engine::disk::DiskLevel;
use corelog_engine::effect::{Effect, Effects, Event};
use corelog_engine::failover::FailoverTracker;
use corelog_engine::fairness::Share;
use corelog_engine::health::{Alert, ClusterView};
use corelog_engine::ids::{BrokerId, CoreIndex, PartitionId};
use corelog_engine::intake::Intake;
use corelog_engine::lag::LagHistory;
use corelog_engine::metadata::{Config, DemotionCause, Image, MetadataRecord};
use corelog_engine::partition::Replica;
use corelog_engine::partition::mirror::MirrorFence;
use corelog_engine::partition::protocol::PeerMessage;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{Fetch, Request, RequestId, RequestResult};
use corelog_engine::share::ShareAction;
use corelog_engine::time::{Monotonic, Now};
use corelog_net::http::payloads::UrlSigner;
use corelog_net::kafka::share_pace::SavedPaces;
use corelog_net::peer::drives::DriveCommand;
use corelog_runtime::channel::{LocalReply, Reply, SendError, Sender, reply};
use corelog_runtime::{clock, sleep, spawn_local, tenants};

use crate::audit::AuditLog;
use crate::connection_limit::Protocol;
use crate::core_context::CoreContext;
use crate::counters::{AdmissionRejection, IoTotals, ShardCounters};
use crate::forwarding::Forwarder;
use crate::latency::Latencies;
use crate::links::Links;
use crate::memo::Generation;
use crate::mesh::{CoreReport, CoreSenders, Owner, ReplicaActivity, ToCore, ToSupport};
use crate::quotas::CoreQuotas;
use crate::reservation::Pools;
use crate::resolved_settings::ResolvedSettings;
use crate::semaphore::Semaphore;
use crate::stop_signal::StopWait;
use crate::tls::CoreTls;

mod ack_timer;
mod backlogs;
mod calls;
mod drives;
mod fetches;
mod intake;
mod pending;
mod proposals;
mod routing;

mod reports;
mod settlements;
mod share_watches;
mod store_requests;
mod tenant_inboxes;
mod vitals;
mod watchers;
mod worker_heartbeats;

pub use ack_timer::AckTimer;
pub use fetches::read_parked;
use intake::Recipient;
pub use pending::{PendingGroup, PendingResponse};
pub(crate) use tenant_inboxes::TenantInboxes;
pub use watchers::FetchWatcher;
pub use worker_heartbeats::WorkerHeartbeats;

/// Bit position of the sending core's index in a request ID.
const CORE_SHIFT: u32 = 48;

/// How long a stopped core waits for clients to read their final responses, in milliseconds.
const DRAIN_TIMEOUT_MS: u64 = 500;

/// Maximum large batches validated concurrently. A compressed batch may use about 100 MB outside
/// the memory budget, and more concurrency would not make one core faster.
const CONCURRENT_VALIDATIONS_MAX: usize = 4;

/// Memory budget required for each of these batches beyond the first, in bytes.
const BUDGET_PER_VALIDATION_BYTES: usize = 256 << 20;

/// The cluster view is discarded at this age, in milliseconds: the support thread has stopped refreshing it.
const CLUSTER_VIEW_MS_MAX: u64 = 10_000;

enum Responder<T> {
    Local(LocalReply<T>),
    Remote(Reply<T>),
}

impl<T> Responder<T> {
    /// The caller is gone if its connection has closed, which is not an error.
    fn send(self, response: T) {
        match self {
            Self::Local(reply) => drop(reply.send(response)),
            Self::Remote(reply) => drop(reply.send(response)),
        }
    }
}

/// The runtime state of one core, shared by its tasks through an `Rc`.
pub struct Shard {
    context: Rc<CoreContext>,
    /// The broker generates the keys, so clients cannot cause hash collisions.
    responders: RefCell<HashMap<RequestId, Responder<RequestResult>, ahash::RandomState>>,
    next_id: Cell<u64>,
    intake: RefCell<Intake<Recipient>>,
    /// The settlements that wait for a fetch.
    settlements: RefCell<Vec<Event>>,
    watchers: watchers::Watchers,
    sessions: fetches::Sessions,
    /// The watches on which the share fetches of this core wait.
    pub share_watches: Rc<share_watches::ShareWatches>,
    timer_deadline: Cell<Option<Monotonic>>,
    cores: CoreSenders,
    backlogs: backlogs::Backlogs,
    proposals: proposals::ProposalQueue,
    drives: Vec<drives::CoreDrive>,
    io_totals: RefCell<IoTotals>,
    latencies: RefCell<Latencies>,
    spare_effects: RefCell<Vec<Effects>>,
    /// Completed once every log is open.
    barriers: RefCell<Vec<Reply<()>>>,
    /// The latest view and the time it arrived.
    cluster_view: RefCell<(Arc<ClusterView>, Monotonic)>,
    connections: [Cell<usize>; 2],
    /// Kafka requests whose response has not been sent.
    kafka_requests_in_flight: Cell<usize>,
    /// Limits concurrent validation and recompression of large batches.
    pub validation_permits: Rc<Semaphore>,
    /// The pools of the core's memory budget.
    pub pools: Rc<Pools>,
    /// The accounts of the tenants.
    pub quotas: Rc<CoreQuotas>,
    links: Links,
    forwarder: Rc<Forwarder>,
    lag_history: RefCell<LagHistory>,
    /// The alerts that fire on this broker. Only the first core evaluates them.
    pub alerts: RefCell<Vec<Alert>>,
    /// The broker's audit log.
    pub audit: AuditLog,
    /// The failovers that are in progress.
    pub failovers: RefCell<FailoverTracker>,
    /// See [`ToCore::LastNeeded`].
    pub last_needed_at: Cell<Monotonic>,
    /// The speed of the share consumers that are between two sessions.
    pub share_paces: SavedPaces,
    /// The HTTP workers that the coordinators have recently heard of.
    pub worker_heartbeats: WorkerHeartbeats,
    /// For each open share session, the source partitions of its unacknowledged records and the end of their leases.
    pub share_holds: RefCell<HashMap<u64, Vec<(PartitionId, Monotonic)>>>,
    /// The counters of the Kafka and HTTP APIs.
    pub counters: Rc<ShardCounters>,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Shard({})", self.context.core)
    }
}

impl Shard {
    /// Creates a core and starts opening the logs that `image` assigns to it.
    pub(crate) fn new(
        core: CoreSettings,
        image: Image,
        audit: AuditLog,
        cores: CoreSenders,
        support: Sender<ToSupport>,
        settings: ResolvedSettings,
    ) -> Rc<Self> {
        let index = core.core;
        let resources = settings.resources;
        let validations_max = resources.memory_bytes.div_ceil(BUDGET_PER_VALIDATION_BYTES);
        let mut effects = Effects::new();
        let state = CoreState::new(core, image, clock::now(), &mut effects);
        let context = CoreContext::new(index, state, support, settings);
        let settings = &context.settings;
        let pools = Pools::new(&context);
        let shard = Rc::new(Self {
            responders: RefCell::new(HashMap::with_hasher(ahash::RandomState::with_seeds(
                1, 2, 3, 4,
            ))),
            next_id: Cell::new(0),
            intake: RefCell::new(Intake::new(settings.startup.commit_window_us)),
            settlements: RefCell::default(),
            watchers: Default::default(),
            sessions: Default::default(),
            share_watches: Rc::default(),
            timer_deadline: Cell::new(None),
            cores,
            backlogs: Default::default(),
            proposals: Default::default(),
            drives: drives::CoreDrive::open_all(index, settings),
            io_totals: RefCell::default(),
            latencies: RefCell::default(),
            spare_effects: RefCell::default(),
            barriers: RefCell::default(),
            alerts: RefCell::default(),
            lag_history: RefCell::default(),
            cluster_view: RefCell::default(),
            connections: [Cell::new(0), Cell::new(0)],
            kafka_requests_in_flight: Cell::new(0),
            validation_permits: Semaphore::new(validations_max.min(CONCURRENT_VALIDATIONS_MAX)),
            quotas: CoreQuotas::new(&context),
            links: Links::default(),
            forwarder: Forwarder::new(&context, &pools),
            pools,
            audit,
            failovers: RefCell::default(),
            last_needed_at: Cell::default(),
            share_holds: RefCell::default(),
            share_paces: SavedPaces::default(),
            worker_heartbeats: WorkerHeartbeats::default(),
            counters: Rc::clone(&context.counters),
            context,
        });
        shard.perform(&mut effects);
        shard.arm_timer();
        shard
    }

    /// The index of this core.
    #[inline]
    pub fn core(&self) -> CoreIndex {
        self.context.core
    }

    /// The settings for client connections.
    #[inline]
    pub fn settings(&self) -> &ResolvedSettings {
        &self.context.settings
    }

    /// The core's TLS configuration.
    pub fn tls(&self) -> &CoreTls {
        &self.context.tls
    }

    /// The current monotonic time and cluster time.
    #[inline]
    pub fn now(&self) -> Now {
        clock::now()
    }

    /// Reads this core's copy of the metadata image.
    pub fn image<T>(&self, read: impl FnOnce(&Image) -> T) -> T {
        self.context.image(read)
    }

    /// The generation for which a [`Memo`](crate::memo::Memo) must be computed.
    #[inline]
    pub fn generation(&self) -> Generation {
        self.context.generation()
    }

    /// The generation in which the metadata, or whether it is stale, last changed. Reports of usage leave it alone.
    #[inline]
    pub fn metadata_generation(&self) -> Generation {
        self.context.metadata_generation()
    }

    /// The effective cluster settings.
    pub fn config(&self) -> Config {
        self.context.config()
    }

    /// Whether authentication is required although the first operator does not exist yet.
    pub fn lacks_operator(&self) -> bool {
        self.context.settings.startup.requires_authentication()
            && !self.image(|image| image.registry().has_operator())
    }

    /// Signs the URLs of large payloads. Every broker of a cluster serves the URLs of the others.
    pub fn url_signer(&self) -> UrlSigner {
        let purpose = format!("payload URLs of {}", self.settings().cluster);
        let secrets = &self.tls().state().secrets;
        let signer = UrlSigner::new(&secrets.current.derive(purpose.as_bytes()));
        match &secrets.other {
            Some(other) => signer.accepting(&other.derive(purpose.as_bytes())),
            None => signer,
        }
    }

    /// Whether the image may be missing revocations, because the control lease has ended.
    #[inline]
    pub fn has_stale_credentials(&self) -> bool {
        self.context.settings.peers.is_some()
            && self.context.state.borrow().has_stale_metadata()
            && self.image(|image| image.registry().has_users())
    }

    /// The observed state of the cluster, for health reporting.
    pub fn cluster_view(&self) -> Arc<ClusterView> {
        let (view, received) = &*self.cluster_view.borrow();
        if clock::monotonic().ms_since(*received) < CLUSTER_VIEW_MS_MAX {
            Arc::clone(view)
        } else {
            Arc::default()
        }
    }

    /// Whether the controller has found this broker's disk hung. The image then stays at an earlier state.
    #[inline]
    pub fn has_hung_disk(&self) -> bool {
        let (view, _) = &*self.cluster_view.borrow();
        view.demoted.get(&self.settings().broker) == Some(&DemotionCause::HungDisk)
    }

    /// The best level of free space among the broker's drives.
    #[inline]
    pub fn disk_level(&self) -> DiskLevel {
        self.context.state.borrow().disk_level()
    }

    /// Whether the core has stopped accepting work.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.context.is_stopping()
    }

    /// Completes when the core stops accepting work.
    pub fn until_stopping(&self) -> StopWait {
        self.context.stopping.wait()
    }

    /// Passes an event to the engine and executes the resulting effects.
    pub(crate) fn step(self: &Rc<Self>, event: Event) {
        if self.joins_settlements(&event) {
            return self.step_all(self.settlements.take().into_iter().chain([event]));
        }
        self.release_settlements();
        if event.follows_publishes() {
            self.flush_intake();
        }
        self.run_step(|state, effects| state.step(event, clock::now(), effects));
    }

    /// Like [`Shard::step`], for events that [can share a step](Event::is_groupable).
    pub(crate) fn step_all(self: &Rc<Self>, events: impl Iterator<Item = Event>) {
        self.run_step(|state, effects| state.step_all(events, clock::now(), effects));
    }

    fn run_step(self: &Rc<Self>, step: impl FnOnce(&mut CoreState, &mut Effects)) {
        let mut effects = self.spare_effects.borrow_mut().pop().unwrap_or_default();
        self.context.step(|state| step(state, &mut effects));
        self.perform(&mut effects);
        for started_at in self.context.state.borrow_mut().take_fetch_starts() {
            let duration_us = clock::monotonic().0.saturating_sub(started_at.0);
            self.latencies.borrow_mut().record_fetch(duration_us);
        }
        self.spare_effects.borrow_mut().push(effects);
        self.complete_barriers();
        self.arm_timer();
    }

    /// Barriers wait for the logs of a new topic to open. Otherwise a publish could be rejected by
    /// an opening log while later pipelined publishes succeed.
    fn complete_barriers(&self) {
        if self.barriers.borrow().is_empty() || !self.context.state.borrow().is_ready() {
            return;
        }
        for done in self.barriers.borrow_mut().drain(..) {
            let _ = done.send(());
        }
    }

    fn perform(self: &Rc<Self>, effects: &mut Effects) {
        self.acknowledge_publishes(effects);
        for effect in effects.drain() {
            match effect {
                Effect::Disk(issued) => self.queue_disk_operation(issued),
                Effect::Transfer(transfer) => self.start_transfer(transfer),
                Effect::Reply { id, response } => self.respond(id, response),
                Effect::Call {
                    id,
                    partition,
                    request,
                } => calls::spawn(self, id, partition, request),
                Effect::Notify(watcher, changes) => self.notify(watcher, changes),
                Effect::CreateDeadLetterTopic(retry) => {
                    // The partition repeats its request until the topic exists.
                    let message = ToSupport::CreateDeadLetterTopic(retry);
                    let _ = self.context.support.try_send(message);
                }
                Effect::Store { id, request } => store_requests::spawn(self, id, request),
                Effect::Propose(record) => self.propose(record),
                Effect::Send {
                    broker,
                    core,
                    message,
                } => self.send_to_peer(broker, core, message),
                Effect::ReportToController(partition, log_id, report) => {
                    // The replica resends the report for as long as it is relevant.
                    let _ = self
                        .context
                        .support
                        .try_send(ToSupport::Report(partition, log_id, report));
                }
                Effect::Report(report) => self.on_report(&report),
            }
        }
        self.start_disk_operations();
    }

    /// Sends a message to another replica. A standalone broker has no remote peers.
    fn send_to_peer(self: &Rc<Self>, broker: BrokerId, core: CoreIndex, message: PeerMessage) {
        self.io_totals.borrow_mut().peer_messages += 1;
        if broker == self.context.settings.broker {
            if let Some(inbox) = self.cores.get(usize::from(core.get())) {
                let _ = inbox.try_send(ToCore::Peer(message));
            }
        } else if let Some(peers) = &self.context.settings.peers {
            self.links
                .send(&self.context, peers, Owner { broker, core }, message);
        }
    }

    /// Passes a request of the tenant `share` to the engine. A publish may wait for others.
    fn submit(
        self: &Rc<Self>,
        id: RequestId,
        request: Request,
        responder: Responder<RequestResult>,
        share: Share,
        fence: Option<&MirrorFence>,
    ) {
        if let Some(fence) = fence
            && let Err(rejection) = self.image(|image| fence.check(image))
        {
            return responder.send(Err(rejection));
        }
        match request {
            Request::Publish(publish) => self.collect(
                vec![publish],
                Recipient::Single(responder),
                share,
                clock::monotonic(),
            ),
            Request::Fetch(
                fetch @ Fetch {
                    session: Some(session),
                    ..
                },
            ) => self.start_session_fetch(id, session, fetch, responder),
            request @ Request::Share(_, ShareAction::Settle(_)) => {
                self.responders.borrow_mut().insert(id, responder);
                self.hold_settlement(Event::Request { id, request }, share);
            }
            request => {
                self.responders.borrow_mut().insert(id, responder);
                self.step(Event::Request { id, request });
            }
        }
    }

    fn respond(&self, id: RequestId, response: RequestResult) {
        if Intake::<Recipient>::owns(id) {
            self.respond_to_publish(id, response);
        } else if let Some(responder) = self.responders.borrow_mut().remove(&id) {
            responder.send(response);
        }
    }

    /// Schedules the engine's next tick, unless an earlier one is already scheduled.
    fn arm_timer(self: &Rc<Self>) {
        let next = self.context.state.borrow().next_wake();
        if self
            .timer_deadline
            .get()
            .is_some_and(|timer_deadline| timer_deadline <= next)
        {
            return;
        }
        self.timer_deadline.set(Some(next));
        let shard = Rc::clone(self);
        spawn_local(async move {
            let wait_us = next.0.saturating_sub(clock::monotonic().0);
            sleep(Duration::from_micros(wait_us.max(100))).await;
            if shard.timer_deadline.get() == Some(next) {
                shard.timer_deadline.set(None);
                shard.step(Event::Tick);
            }
        })
        .detach();
    }

    /// Handles a message from another core or the support thread.
    pub(crate) fn on_message(self: &Rc<Self>, message: ToCore) {
        match message {
            ToCore::Request {
                id,
                request,
                reply,
                share,
                fence,
            } => self.submit(
                id,
                request,
                Responder::Remote(reply),
                share,
                fence.as_deref(),
            ),
            ToCore::Publishes {
                publishes,
                reply,
                share,
                sent_at,
            } => self.collect(
                publishes,
                Recipient::Group(Responder::Remote(reply)),
                share,
                sent_at,
            ),
            ToCore::CloseWindow(window, _) => self.close_window(window),
            ToCore::Changes(watcher, changes) => self.notify(watcher, changes),
            ToCore::DiskActivity(drive, share) => self.on_disk_activity(drive, share),
            ToCore::CompleteEarly(id, _) => self.complete_early(self.core(), id),
            ToCore::Metadata(records) => {
                for record in records.iter() {
                    if matches!(record, MetadataRecord::ElectionsStarted(_)) {
                        let mut failovers = self.failovers.borrow_mut();
                        failovers.record_elections(clock::monotonic());
                    }
                    self.step(Event::Metadata(record.clone()));
                }
            }
            ToCore::Peer(message) => self.step(Event::Peer(message)),
            ToCore::Control(partition, request) => self.step(Event::Control(partition, request)),
            ToCore::HeartbeatAcked => self.step(Event::ControllerResponded),
            ToCore::ClusterTime(time) => clock::set_cluster_time(time),
            ToCore::MetadataCurrent(time) => self.step(Event::MetadataCurrent(time)),
            ToCore::PeerDisconnected(broker, incarnation) => {
                let mut failovers = self.failovers.borrow_mut();
                failovers.record_disconnect(broker, incarnation, clock::monotonic());
            }
            ToCore::Barrier(done) => {
                self.barriers.borrow_mut().push(done);
                self.complete_barriers();
            }
            ToCore::Drive(drive, status) => self.on_drive_status(drive, status),
            ToCore::MoveReplica(id, to, reply) => drop(reply.send(self.queue_move(id, to))),
            ToCore::Ping(reply) => drop(reply.send(())),
            ToCore::IsHandingOver(partition, epoch, reply) => {
                let state = self.context.state.borrow();
                let now = clock::monotonic();
                let replica = state.replica(partition);
                let _ = reply.send(replica.is_some_and(|led| led.is_leaving_epoch(epoch, now)));
            }
            ToCore::LastNeeded(reply) => drop(reply.send(self.last_needed_at.get())),
            ToCore::BusyShareSessions(reply) => drop(reply.send(self.busy_share_sessions())),
            ToCore::IsTopicReleased(topic, reply) => {
                let is_released = self.context.state.borrow().is_topic_removed(topic);
                let _ = reply.send(is_released);
            }
            ToCore::Report(reply) => drop(reply.send(self.report())),
            ToCore::Latency(selection, reply) => {
                let _ = reply.send(self.latencies.borrow().report(&selection));
            }
            ToCore::TenantLatency(tenant, sample) => self.record_tenant_latency(tenant, sample),
            ToCore::ObserveLags(lags, reply) => {
                let mut history = self.lag_history.borrow_mut();
                let now = clock::monotonic();
                let rates = lags
                    .into_iter()
                    .map(|(series, records)| history.observe(series, records, now));
                drop(reply.send(rates.collect()));
            }
            ToCore::Health(reply) => {
                let mut usage = self.context.state.borrow().tenant_amounts();
                self.quotas.collect(&mut usage);
                let state = self.context.state.borrow();
                let mut health = state.health();
                health.alerts.clone_from(&self.alerts.borrow());
                let _ = reply.send((health, usage, state.load(), self.drive_use(&state)));
            }
            ToCore::DriveCommand(drive, command, reply) => {
                let shard = Rc::clone(self);
                let task = async move {
                    let result = match command {
                        DriveCommand::Drain => shard.drain_drive(drive, true).await,
                        DriveCommand::CancelDrain => shard.drain_drive(drive, false).await,
                        DriveCommand::Receive(id) => shard.move_replica(id, drive).await,
                    };
                    let _ = reply.send(result);
                };
                spawn_local(task).detach();
            }
            ToCore::LogSizes(reply) => drop(reply.send(self.context.state.borrow().log_sizes())),
            ToCore::RequiredFiles(from, limit, reply) => {
                let _ = reply.send(self.context.state.borrow().required_files(from, limit));
            }
            ToCore::Quota(update) => self.quotas.update(update, |event| self.step(event)),
            ToCore::Tls(state) => self.context.tls.update(state),
            ToCore::ClusterView(view) => {
                self.context.state.borrow_mut().follow_cluster_view(&view);
                *self.cluster_view.borrow_mut() = (view, clock::monotonic())
            }
            ToCore::Stop(ack) => {
                self.context.stopping.trigger();
                let _ = ack.send(());
            }
            // Handled by the event loop.
            ToCore::Accepted(..) | ToCore::TokenKeys(_) | ToCore::Finish => {}
        }
    }

    /// Returns the status of this core.
    pub fn report(&self) -> CoreReport {
        let mut state = self.context.state.borrow_mut();
        let producer_memory = state.producer_memory();
        let transaction_ages_ms = state.open_transactions().map(|(_, age_ms)| age_ms);
        let (open_transactions, oldest_transaction_ms) = transaction_ages_ms
            .fold((0, 0), |(count, oldest_ms), age_ms| {
                (count + 1, age_ms.max(oldest_ms))
            });
        let load = state.load();
        let is_exiting =
            self.context.settings.peers.is_none() && state.counters().last_replicas_damaged > 0;
        CoreReport {
            is_ready: state.is_ready() && !self.is_stopping() && !is_exiting,
            io_backend: corelog_runtime::active_backend(),
            open_logs: state.open_log_count(),
            logs: state.log_count(),
            counters: state.counters().clone(),
            shard_counters: self.counters.snapshot(),
            budget_used_bytes: state.budget().used_bytes() + self.pools.uncharged_bytes(),
            budget_bytes: state.budget().limit_bytes(),
            tail_cache_bytes: state.tail_cache_bytes(),
            producer_state_bytes: producer_memory.used_bytes,
            producer_state_bytes_max: producer_memory.limit_bytes,
            preallocated_bytes: state.preallocated_bytes(),
            connections_max: self.context.settings.resources.connections,
            kafka_connections: self.connections(Protocol::Kafka),
            http_connections: self.connections(Protocol::Http),
            partitions: state
                .replicas()
                .map(|replica| (replica.partition(), replica.describe()))
                .collect(),
            activity: state
                .replicas()
                .map(|replica| (replica.partition(), activity(replica)))
                .filter(|(_, activity)| *activity != ReplicaActivity::default())
                .collect(),
            hot_keys: state.hot_key_rates().collect(),
            load: load.cores.iter().sum(),
            leader_load: load.led,
            share_stalls: state
                .share_statuses()
                .filter_map(|(_, status)| status.stall)
                .collect(),
            share_memory_bytes: state.share_memory_bytes(),
            open_transactions,
            oldest_transaction_ms,
            io_totals: *self.io_totals.borrow(),
            busy_us: clock::thread_cpu_ns() / 1_000,
            tenant_cpu: tenants::usage(),
            tenant_disk: self.tenant_disk_usage(),
            disk_operations: self.disk_queue_depths(),
            disk_level: state.disk_level(),
            drives: self.drive_reports(&state),
        }
    }

    /// Sends a request to the support thread. The request is enqueued before this returns.
    pub fn call_support<T>(
        &self,
        build_message: impl FnOnce(Reply<Result<T, DetailedRejection>>) -> ToSupport,
    ) -> impl Future<Output = Result<T, DetailedRejection>> {
        let stopping = |rejection| DetailedRejection::new(rejection, "the broker is stopping");
        let (reply_to, receiver) = reply();
        let sent = match self.context.support.try_send(build_message(reply_to)) {
            Ok(()) => Ok(receiver),
            Err(SendError::Full(_)) => {
                let message = "too many pending metadata changes; try again";
                self.counters
                    .record_rejection(AdmissionRejection::MetadataQueueFull);
                Err(DetailedRejection::new(Rejection::Overloaded, message))
            }
            Err(SendError::Closed(_)) => Err(stopping(Rejection::CoordinatorUnavailable)),
        };
        async move {
            sent?
                .await
                .map_err(|_| stopping(Rejection::RequestTimedOut))?
        }
    }

    /// Passes the floors of this core's logs to the support thread, which stores them.
    pub(crate) async fn report_floors(&self) {
        let floors = self.context.state.borrow_mut().take_floors();
        let _ = self.context.support.send(ToSupport::Floors(floors)).await;
    }

    /// Whether a request that needs `bytes` is larger than the whole budget. If so, it is counted and logged.
    #[inline]
    pub fn exceeds_budget(&self, bytes: usize) -> bool {
        let limit = self.context.settings.resources.memory_bytes;
        if bytes > limit {
            std::hint::cold_path();
            self.counters
                .record_rejection(AdmissionRejection::ExceedsBudget);
            tracing::warn!(
                bytes,
                limit,
                "rejected a request that exceeds memory_bytes_per_core"
            );
        }
        bytes > limit
    }

    /// Counts and logs a connection that is closed because of the connection limit.
    pub fn reject_connection(&self) {
        self.counters
            .record_rejection(AdmissionRejection::Connection);
        let limit = self.context.settings.resources.connections;
        tracing::warn!(
            limit,
            "closed a connection: connections_per_core_max reached"
        );
    }

    /// The inboxes of all cores, by index.
    pub fn core_senders(&self) -> &CoreSenders {
        &self.cores
    }

    /// Counts an open connection until the guard is dropped.
    pub fn track_connection(self: &Rc<Self>, protocol: Protocol) -> ConnectionGuard {
        let cell = &self.connections[protocol as usize];
        cell.set(cell.get() + 1);
        ConnectionGuard {
            shard: Rc::clone(self),
            protocol,
        }
    }

    /// The number of open connections that use `protocol`.
    pub fn connections(&self, protocol: Protocol) -> usize {
        self.connections[protocol as usize].get()
    }

    /// Closes every log: rejects new publishes, then writes checkpoints and clean-shutdown markers.
    /// Returns once the final responses are also sent, or after `timeout`.
    pub(crate) async fn finish(self: &Rc<Self>, timeout: Duration) {
        self.context.stopping.trigger();
        self.step(Event::Stop);
        let deadline = self.now().monotonic.plus_ms(timeout.as_millis() as u64);
        while !self.context.state.borrow().is_stopped() && self.now().monotonic < deadline {
            sleep(Duration::from_millis(1)).await;
        }
        // If the support thread has no room for them, the previous floors remain valid.
        corelog_runtime::timeout(
            Duration::from_millis(DRAIN_TIMEOUT_MS),
            self.report_floors(),
        )
        .await;
        // Connections close on their own. The wait is bounded in case a client does not read its
        // response.
        let deadline = deadline.min(self.now().monotonic.plus_ms(DRAIN_TIMEOUT_MS));
        let is_draining =
            || self.connections(Protocol::Http) + self.kafka_requests_in_flight.get() > 0;
        while is_draining() && self.now().monotonic < deadline {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Whether the broker is stopping, or is handing over its leaders before it stops.
    pub fn is_leaving(&self) -> bool {
        let id = self.settings().broker;
        self.is_stopping() || self.image(|image| image.broker(id).is_some_and(|own| own.stopping))
    }

    /// See [`ToCore::BusyShareSessions`].
    fn busy_share_sessions(&self) -> usize {
        let now = self.now().monotonic;
        let broker = self.settings().broker;
        let is_leaving = self.is_leaving();
        let has_moved = |id| {
            self.image(|image| {
                image
                    .partition(id)
                    .is_some_and(|partition| partition.leader != broker)
            })
        };
        let holds = self.share_holds.borrow();
        let busy = holds.values().filter(|held| {
            held.iter()
                .any(|&(id, until)| until > now && (is_leaving || has_moved(id)))
        });
        busy.count()
    }
}

/// Counts a Kafka request as in flight until the guard is dropped.
pub struct InFlightGuard(Rc<Shard>);

impl InFlightGuard {
    /// Increments the count.
    #[inline]
    pub fn new(shard: &Rc<Shard>) -> Self {
        shard
            .kafka_requests_in_flight
            .set(shard.kafka_requests_in_flight.get() + 1);
        Self(Rc::clone(shard))
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let in_flight = self.0.kafka_requests_in_flight.get();
        self.0
            .kafka_requests_in_flight
            .set(in_flight.saturating_sub(1));
    }
}

/// Counts a connection as open until the guard is dropped.
#[derive(Debug)]
pub struct ConnectionGuard {
    shard: Rc<Shard>,
    protocol: Protocol,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let cell = &self.shard.connections[self.protocol as usize];
        cell.set(cell.get().saturating_sub(1));
    }
}

fn activity(replica: &Replica) -> ReplicaActivity {
    ReplicaActivity {
        ingress: replica.ingress(),
        load: replica.write_load(),
        follower_lag: replica.follower_lag(),
    }
}
