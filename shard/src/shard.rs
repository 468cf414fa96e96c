//! One core of a broker: drives the engine's [`CoreState`] with what happens, performs what it
//! decides, and asks other cores about what they own.
//!
//! Invariants:
//! 1. The state is borrowed for one step at a time and never across a wait.
//! 2. Request ids carry the asking core in their upper bits, so that they are unique on the core
//!    that is asked.
//! 3. Every request that was taken is answered once, or its asker learns that the core has ended.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corelog_control::QuorumDescription;
use corelog_engine::admission::{Load, admit};
use corelog_engine::controller::Wish;
use corelog_engine::core_state::{CoreSettings, CoreState};
use corelog_engine::disk::DiskLevel;
use corelog_engine::effect::{Effect, Effects, Event};
use corelog_engine::failover::FailoverTracker;
use corelog_engine::health::ClusterView;
use corelog_engine::identity::{BrokerId, CoreIndex, Producer, TopicId};
use corelog_engine::metadata::decisions::{TopicChange, TopicRequest};
use corelog_engine::metadata::{Image, MetadataRecord, Refusal, TopicTag};
use corelog_engine::publish::{
    Inspection, Progress, PublishRefusal, PublishRules, VerifiedBatches,
};
use corelog_engine::rejection::Rejection;
use corelog_engine::replica::Replica;
use corelog_engine::replication::PeerMessage;
use corelog_engine::request::{Answer, RequestId};
use corelog_engine::time::{Monotonic, Now};

use crate::connection_limit::ConnectionLimit;
use crate::counts::{Counts, ShardRefusal};
use crate::disk::Disk;
use crate::disk_queue::{Class, DiskQueue, DiskWork};
use crate::forwarding::Forwarding;
use crate::gate::Gate;
use crate::links::Links;
use crate::mesh::{CoreReport, CoreSenders, Face, ToCore, ToSupport, TopicAnswer};
use crate::reservation::{Pool, Pools, Reservation};
use crate::stop_signal::{StopSignal, StopWait};
use crate::uring::channel::{LocalReply, Reply, SendError, Sender, reply};
use crate::uring::{blocking, clock, next_turn, sleep, spawn_background, spawn_local};

mod asked;
mod asking;
mod face_settings;
mod reports;
pub mod retrying;

pub use asked::Asked;
pub use face_settings::FaceSettings;
use reports::tell;

/// The asking core stands above this bit of a request id.
const CORE_SHIFT: u32 = 48;

/// Compressed bodies are opened this many bytes at a time.
const INSPECTION_TURN_BYTES: usize = 256 << 10;

/// A core that has stopped lets its HTTP connections take their last answers for this long, in
/// milliseconds.
const LAST_ANSWERS_MS: u64 = 500;

/// So many large batches are checked at a time: a compressed one may take some 100 MB that no budget counts, and a core is done with
/// none sooner by having more of them in hand.
const OPENED_AT_ONCE_MAX: usize = 4;

/// Memory budget required for each of these batches beyond the first, in bytes.
const BUDGET_PER_OPENED_BYTES: usize = 256 << 20;

/// The cluster view is discarded at this age, in milliseconds: the support thread has stopped refreshing it.
const CLUSTER_VIEW_MS_MAX: u64 = 10_000;

enum Waiting {
    Local(LocalReply<Answer>),
    Remote(Reply<Answer>),
}

/// One core. Its tasks share it by reference count.
pub struct Shard {
    core: CoreIndex,
    state: RefCell<CoreState>,
    /// Keyed by numbers of the broker's own: no client can choose ones that collide.
    waiting: RefCell<HashMap<RequestId, Waiting, ahash::RandomState>>,
    next_id: Cell<u64>,
    armed: Cell<Option<Monotonic>>,
    cores: CoreSenders,
    support: Sender<ToSupport>,
    disk: Rc<Disk>,
    disk_queue: RefCell<DiskQueue>,
    spare_effects: RefCell<Vec<Effects>>,
    /// Answered once every log is open.
    barriers: RefCell<Vec<Reply<()>>>,
    level: Cell<DiskLevel>,
    /// The latest view and the time it arrived.
    cluster_view: RefCell<(Arc<ClusterView>, Monotonic)>,
    connections: [Cell<usize>; 2],
    /// Kafka clients' requests without an answer.
    answers_due: Cell<usize>,
    /// Large batches that are being checked.
    opening: Rc<Gate>,
    pub(crate) pools: Pools,
    pub(crate) connection_limit: Rc<ConnectionLimit>,
    stopping: Rc<StopSignal>,
    links: Links,
    forwarding: Forwarding,
    pub(crate) failovers: RefCell<FailoverTracker>,
    /// What the faces count.
    pub counts: Counts,
    settings: FaceSettings,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Shard({})", self.core)
    }
}

impl Shard {
    /// A core with what the image says it owns; opening begins at once.
    pub fn new(
        core: CoreSettings,
        image: Image,
        disk: Disk,
        cores: CoreSenders,
        support: Sender<ToSupport>,
        settings: FaceSettings,
    ) -> Rc<Self> {
        let index = core.core;
        let resources = settings.resources;
        let opened_max = resources.memory_bytes.div_ceil(BUDGET_PER_OPENED_BYTES);
        let mut effects = Effects::new();
        let state = CoreState::new(core, image, clock::now(), &mut effects);
        let shard = Rc::new(Self {
            core: index,
            state: RefCell::new(state),
            waiting: RefCell::new(HashMap::with_hasher(ahash::RandomState::with_seeds(
                1, 2, 3, 4,
            ))),
            next_id: Cell::new(0),
            armed: Cell::new(None),
            cores,
            support,
            disk: Rc::new(disk),
            disk_queue: RefCell::default(),
            spare_effects: RefCell::default(),
            barriers: RefCell::default(),
            level: Cell::new(DiskLevel::Normal),
            cluster_view: RefCell::default(),
            connections: [Cell::new(0), Cell::new(0)],
            answers_due: Cell::new(0),
            opening: Gate::new(opened_max.min(OPENED_AT_ONCE_MAX)),
            pools: Pools::new(resources.memory_bytes),
            connection_limit: ConnectionLimit::new(
                resources.connections,
                resources.admin_connections,
            ),
            stopping: Rc::default(),
            links: Links::default(),
            forwarding: Forwarding::default(),
            failovers: RefCell::default(),
            counts: Counts::default(),
            settings,
        });
        shard.perform(&mut effects);
        shard.arm();
        shard
    }

    /// Which core this is.
    pub fn core(&self) -> CoreIndex {
        self.core
    }

    /// What connections need to know.
    pub fn settings(&self) -> &FaceSettings {
        &self.settings
    }

    /// Both clocks.
    pub fn now(&self) -> Now {
        clock::now()
    }

    /// Reads what the cluster knows, as this core has heard it.
    pub fn image<T>(&self, read: impl FnOnce(&Image) -> T) -> T {
        read(self.state.borrow().image())
    }

    /// The observed state of the cluster, for health reporting.
    pub fn cluster_view(&self) -> Arc<ClusterView> {
        let (view, received) = &*self.cluster_view.borrow();
        match clock::monotonic().ms_since(*received) < CLUSTER_VIEW_MS_MAX {
            true => Arc::clone(view),
            false => Arc::default(),
        }
    }

    /// Whether there is room for this now. What is refused is counted.
    ///
    /// # Errors
    /// The refusal.
    pub fn admit(&self, load: Load) -> Result<(), Rejection> {
        let admitted = admit(self.level.get(), load);
        admitted.inspect_err(|_| self.counts.refuse(ShardRefusal::DiskLevel))
    }

    /// Whether the core takes no more work.
    pub fn is_stopping(&self) -> bool {
        self.stopping.is_given()
    }

    /// Ready once the core takes no more work.
    pub fn until_stopping(&self) -> StopWait {
        self.stopping.wait()
    }

    /// Takes an event to its effects and performs them.
    pub fn step(self: &Rc<Self>, event: Event) {
        let mut effects = self.spare_effects.borrow_mut().pop().unwrap_or_default();
        self.state
            .borrow_mut()
            .step(event, clock::now(), &mut effects);
        self.perform(&mut effects);
        self.spare_effects.borrow_mut().push(effects);
        self.answer_barriers();
        self.arm();
    }

    /// A new topic is only there once its logs are open: a publish that met one still opening
    /// would be refused while later ones in flight are taken.
    fn answer_barriers(&self) {
        if self.barriers.borrow().is_empty() || !self.state.borrow().is_ready() {
            return;
        }
        for done in self.barriers.borrow_mut().drain(..) {
            let _ = done.send(());
        }
    }

    fn perform(self: &Rc<Self>, effects: &mut Effects) {
        for effect in effects.drain(..) {
            match effect {
                Effect::Disk {
                    operation,
                    request,
                    background,
                } => self.disk_queue.borrow_mut().offer(DiskWork {
                    operation,
                    request,
                    background,
                }),
                Effect::Reply { id, answer } => self.answer(id, answer),
                Effect::Propose(record) => self.propose(record),
                Effect::Send {
                    broker,
                    core,
                    message,
                } => self.send(broker, core, message),
                Effect::TellControl(partition, log_id, report) => {
                    // It is said again as long as it matters.
                    let _ = self
                        .support
                        .try_send(ToSupport::Report(partition, log_id, report));
                }
                Effect::Report(report) => tell(&report),
            }
        }
        self.perform_disk();
    }

    /// Carries what one replica says to another. A broker alone has nobody to say it to.
    fn send(self: &Rc<Self>, broker: BrokerId, core: CoreIndex, message: PeerMessage) {
        if broker == self.settings.broker {
            if let Some(inbox) = self.cores.get(usize::from(core.get())) {
                let _ = inbox.try_send(ToCore::Peer(message));
            }
        } else if let Some(peers) = &self.settings.peers {
            self.links.send(self, peers, (broker, core), message);
        }
    }

    /// Begins what there is room for on the disk. Each that ends lets the next begin.
    fn perform_disk(self: &Rc<Self>) {
        loop {
            // Not in the head of a loop: there the borrow would last through its body.
            let Some(work) = self.disk_queue.borrow_mut().start() else {
                return;
            };
            let shard = Rc::clone(self);
            let class = work.class();
            let performed = async move {
                let result = shard.disk.perform(work.request).await;
                shard.disk_queue.borrow_mut().finish(class);
                let operation = work.operation;
                shard.step(Event::Disk { operation, result });
            };
            match class {
                Class::Removal | Class::Background => spawn_background(performed).detach(),
                Class::Foreground | Class::LargeRead => spawn_local(performed).detach(),
            }
        }
    }

    fn answer(&self, id: RequestId, answer: Answer) {
        match self.waiting.borrow_mut().remove(&id) {
            // An asker that is gone is no error: its connection ended.
            Some(Waiting::Local(reply)) => drop(reply.send(answer)),
            Some(Waiting::Remote(reply)) => drop(reply.send(answer)),
            None => {}
        }
    }

    fn propose(self: &Rc<Self>, record: MetadataRecord) {
        let MetadataRecord::LogBegun {
            partition,
            log_id,
            maker,
        } = record
        else {
            return;
        };
        let support = self.support.clone();
        let wish = ToSupport::LogBegins {
            partition,
            log_id,
            maker,
        };
        if let Err(SendError::Full(wish)) = support.try_send(wish) {
            // As many wait here as this core has partitions, at most.
            spawn_local(async move { drop(support.send(wish).await) }).detach();
        }
    }

    /// Sees to it that the state's next tick comes in time.
    fn arm(self: &Rc<Self>) {
        let next = self.state.borrow().next_wake();
        if self.armed.get().is_some_and(|armed| armed <= next) {
            return;
        }
        self.armed.set(Some(next));
        let shard = Rc::clone(self);
        spawn_local(async move {
            let wait_us = next.0.saturating_sub(clock::monotonic().0);
            sleep(Duration::from_micros(wait_us.max(100))).await;
            if shard.armed.get() == Some(next) {
                shard.armed.set(None);
                shard.step(Event::Tick);
            }
        })
        .detach();
    }

    /// A message from another core or the support thread. A connection is given back: it is served by whoever runs the core.
    pub fn on_message(self: &Rc<Self>, message: ToCore) -> Option<(crate::uring::Accepted, Face)> {
        match message {
            ToCore::Request { id, request, reply } => {
                self.waiting.borrow_mut().insert(id, Waiting::Remote(reply));
                self.step(Event::Request { id, request });
            }
            ToCore::Hurry(id) => self.step(Event::Hurry(id)),
            ToCore::Accepted(accepted, face) => return Some((accepted, face)),
            ToCore::Metadata(record) => self.step(Event::Metadata(record)),
            ToCore::Peer(message) => self.step(Event::Peer(message)),
            ToCore::Control(partition, request) => self.step(Event::Control(partition, request)),
            ToCore::ControlAnswered(wall) => self.step(Event::ControlAnswered(wall)),
            ToCore::PeerDisconnected(broker, process) => {
                let mut failovers = self.failovers.borrow_mut();
                failovers.record_disconnect(broker, process, clock::monotonic());
            }
            ToCore::Barrier(done) => {
                self.barriers.borrow_mut().push(done);
                self.answer_barriers();
            }
            ToCore::DiskLevel(level) => {
                self.level.set(level);
                self.step(Event::DiskLevel(level));
            }
            ToCore::PreallocationLimit(bytes) => self.step(Event::PreallocationLimit(bytes)),
            ToCore::Ping(reply) => drop(reply.send(())),
            ToCore::HasLetGo(topic, reply) => {
                let has = self.state.borrow().has_let_go(topic);
                let _ = reply.send(has);
            }
            ToCore::Report(reply) => drop(reply.send(self.report())),
            ToCore::Health(reply) => drop(reply.send(self.state.borrow().health())),
            ToCore::ClusterView(view) => {
                *self.cluster_view.borrow_mut() = (view, clock::monotonic())
            }
            ToCore::Stop(heard) => {
                self.stopping.give();
                let _ = heard.send(());
            }
            // Whoever runs the core does.
            ToCore::Finish => {}
        }
        None
    }

    /// How this core stands.
    pub fn report(&self) -> CoreReport {
        let mut state = self.state.borrow_mut();
        let budget = (state.budget().used_bytes(), state.budget().limit_bytes());
        CoreReport {
            is_ready: state.is_ready() && !self.is_stopping(),
            io_backend: crate::uring::active_backend(),
            opened: state.opened(),
            counters: state.counters().clone(),
            counted: self.counts.counted(),
            budget_bytes: budget,
            tail_cache_bytes: state.tail_cache_bytes(),
            producer_state_bytes: state.producer_state_bytes(),
            preallocated_bytes: state.preallocated_bytes(),
            connections_max: self.settings.resources.connections,
            connections: (self.connections[0].get(), self.connections[1].get()),
            partitions: state
                .replicas()
                .map(|replica| (replica.partition(), replica.describe()))
                .collect(),
            follower_lag: state
                .replicas()
                .map(Replica::follower_lag)
                .max()
                .unwrap_or(0),
            disk_operations: self.disk_queue.borrow().depths(),
            disk_level: self.level.get(),
        }
    }

    /// How every core stands, by index; one that has ended is left out.
    pub async fn report_all(&self) -> Vec<CoreReport> {
        let mut reports = Vec::with_capacity(self.cores.len());
        for (index, inbox) in self.cores.iter().enumerate() {
            if index == usize::from(self.core.get()) {
                reports.push(self.report());
                continue;
            }
            let (answer, wait) = reply();
            if inbox.send(ToCore::Report(answer)).await.is_ok()
                && let Ok(report) = wait.await
            {
                reports.push(report);
            }
        }
        reports
    }

    /// Makes a topic; answered once every core knows it and, if that does not take long, its partitions have leaders.
    ///
    /// # Errors
    /// The refusal.
    pub async fn create_topic(self: &Rc<Self>, request: TopicRequest) -> TopicAnswer {
        let is_trial = request.validate_only;
        let plan = self.wish(|answer| ToSupport::CreateTopic(request, answer));
        let plan = plan.await??;
        if !is_trial {
            retrying::wait_for_leaders(self, plan.topic, plan.partitions).await;
        }
        Ok(plan)
    }

    /// Changes settings or the partition count of a topic; answered as [`Shard::create_topic`] is.
    ///
    /// # Errors
    /// The refusal.
    pub async fn change_topic(self: &Rc<Self>, change: TopicChange) -> TopicAnswer {
        let grows = change.partitions.is_some() && !change.validate_only;
        let plan = self.wish(|answer| ToSupport::ChangeTopic(change, answer));
        let plan = plan.await??;
        if grows {
            retrying::wait_for_leaders(self, plan.topic, plan.partitions).await;
        }
        Ok(plan)
    }

    /// Deletes a topic, if it still is what was `expected`; answered once every core knows it.
    ///
    /// # Errors
    /// The refusal.
    pub async fn delete_topic(
        &self,
        topic: TopicId,
        expected: Option<TopicTag>,
    ) -> Result<(), Refusal> {
        self.wish(|answer| ToSupport::DeleteTopic(topic, expected, answer))
            .await?
    }

    /// Asks whoever leads the control plane to change who keeps or leads what; answered once that is recorded.
    ///
    /// # Errors
    /// The refusal.
    pub async fn change_cluster(&self, wish: Wish) -> Result<(), Refusal> {
        self.wish(|answer| ToSupport::Wish(wish, answer)).await?
    }

    /// The replication progress of the metadata log.
    ///
    /// # Errors
    /// [`Rejection::RequestTimedOut`] if no controller has a quorum.
    pub async fn describe_quorum(&self) -> Result<QuorumDescription, Refusal> {
        self.wish(ToSupport::DescribeQuorum).await?
    }

    /// A producer identity: a new one, or the next epoch of `previous`.
    ///
    /// # Errors
    /// The refusal.
    pub async fn grant_producer(&self, previous: Option<Producer>) -> Result<Producer, Refusal> {
        self.wish(|answer| ToSupport::GrantProducer(previous, answer))
            .await?
    }

    async fn wish<T>(&self, make: impl FnOnce(Reply<T>) -> ToSupport) -> Result<T, Refusal> {
        let (answer, wait) = reply();
        match self.support.try_send(make(answer)) {
            Ok(()) => wait
                .await
                .map_err(|_| Refusal::new(Rejection::RequestTimedOut, "the broker is stopping")),
            Err(SendError::Full(_)) => {
                let what = "too many metadata changes are waiting; try again";
                self.counts.refuse(ShardRefusal::MetadataQueueFull);
                Err(Refusal::new(Rejection::Overloaded, what))
            }
            Err(SendError::Closed(_)) => Err(Refusal::new(
                Rejection::CoordinatorUnavailable,
                "the broker is stopping",
            )),
        }
    }

    /// Validates a publish and applies the topic's compression. If that enlarges the batches, the additional memory is
    /// added to `reservations`, which the caller holds until the publish completes.
    ///
    /// # Errors
    /// The first rule that the publish violates, or [`Rejection::Overloaded`] if the memory is not available.
    pub async fn inspect(
        self: &Rc<Self>,
        bytes: Bytes,
        mut rules: PublishRules,
        reservations: &mut Vec<Reservation>,
    ) -> Result<VerifiedBatches, PublishRefusal> {
        // Recompression holds the decompressed batch and its output at the same time.
        rules.decompressed_bytes_max = rules
            .decompressed_bytes_max
            .min(self.settings.resources.memory_bytes / 2);
        let count = |_: &PublishRefusal| self.counts.refuse(ShardRefusal::BatchValidation);
        let received_bytes = bytes.len();
        let batches = self.validate(bytes, rules).await.inspect_err(count)?;
        let Some(compression) = rules.compression.filter(|it| !batches.uses_codec(it.codec)) else {
            return Ok(batches);
        };
        let _permit = self.opening.enter().await;
        let batches = blocking(move || batches.recompress(compression, rules.batch_bytes_max));
        let batches = batches.await.inspect_err(count)?;
        if batches.bytes().len() > received_bytes {
            let mut reservation = Reservation::new(self, Pool::Unqueued);
            if !reservation.try_grow(batches.bytes().len() - received_bytes) {
                return Err(Rejection::Overloaded.into());
            }
            reservations.push(reservation);
        }
        Ok(batches)
    }

    async fn validate(
        &self,
        bytes: Bytes,
        rules: PublishRules,
    ) -> Result<VerifiedBatches, PublishRefusal> {
        let mut inspection = Inspection::new(bytes, rules);
        let mut place = None;
        loop {
            match inspection.turn(INSPECTION_TURN_BYTES)? {
                Progress::Done(batches) => return Ok(batches),
                Progress::More => next_turn().await,
            }
            // Small batches are done by now.
            if place.is_none() {
                place = Some(self.opening.enter().await);
            }
        }
    }

    /// Reserves `bytes` in `pool`, waiting behind earlier reservations of that pool.
    pub async fn reserve(self: &Rc<Self>, pool: Pool, bytes: usize) -> Reservation {
        let mut reservation = Reservation::new(self, pool);
        reservation.grow_to(bytes).await;
        reservation.finish();
        reservation
    }

    /// Whether a request that needs `bytes` is larger than the whole budget. If so, it is counted and logged.
    pub fn exceeds_budget(&self, bytes: usize) -> bool {
        let limit = self.settings.resources.memory_bytes;
        if bytes > limit {
            self.counts.refuse(ShardRefusal::AboveBudget);
            tracing::warn!(
                bytes,
                limit,
                "rejected a request that exceeds memory_bytes_per_core"
            );
        }
        bytes > limit
    }

    pub(crate) fn charge_budget(&self, bytes: usize) {
        self.state.borrow_mut().charge(bytes);
    }

    pub(crate) fn take_budget(&self, bytes: usize) -> bool {
        self.state.borrow_mut().reserve(bytes).is_ok()
    }

    pub(crate) fn release_budget(&self, bytes: usize) {
        self.state.borrow_mut().budget().release(bytes);
    }

    /// Counts and logs a connection that is closed because of the connection limit.
    pub(crate) fn reject_connection(&self) {
        self.counts.refuse(ShardRefusal::Connection);
        let limit = self.settings.resources.connections;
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
    pub fn count_connection(self: &Rc<Self>, face: Face) -> ConnectionCount {
        let cell = &self.connections[face as usize];
        cell.set(cell.get() + 1);
        ConnectionCount {
            shard: Rc::clone(self),
            face,
        }
    }

    /// Connections open on a face.
    pub fn connections(&self, face: Face) -> usize {
        self.connections[face as usize].get()
    }

    /// Finishes every log: refuses new publishes, writes checkpoints and clean marks. Comes back
    /// when that is done and the last HTTP answers are taken, or after `patience`.
    pub async fn finish(self: &Rc<Self>, patience: Duration) {
        self.stopping.give();
        self.step(Event::Stop);
        let end = self.now().monotonic.plus_ms(patience.as_millis() as u64);
        while !self.state.borrow().is_stopped() && self.now().monotonic < end {
            sleep(Duration::from_millis(1)).await;
        }
        // Their connections end by themselves; a client that does not take its answer is not waited for.
        let end = end.min(self.now().monotonic.plus_ms(LAST_ANSWERS_MS));
        let is_awaited = || self.connections(Face::Http) + self.answers_due.get() > 0;
        while is_awaited() && self.now().monotonic < end {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

/// An answer that a Kafka client waits for, counted until it is sent.
pub struct AnswerDue(Rc<Shard>);

impl AnswerDue {
    /// One more.
    pub fn count(shard: &Rc<Shard>) -> Self {
        shard.answers_due.set(shard.answers_due.get() + 1);
        Self(Rc::clone(shard))
    }
}

impl Drop for AnswerDue {
    fn drop(&mut self) {
        let due = self.0.answers_due.get();
        self.0.answers_due.set(due.saturating_sub(1));
    }
}

/// An open connection, counted.
#[derive(Debug)]
pub struct ConnectionCount {
    shard: Rc<Shard>,
    face: Face,
}

impl Drop for ConnectionCount {
    fn drop(&mut self) {
        let cell = &self.shard.connections[self.face as usize];
        cell.set(cell.get().saturating_sub(1));
    }
}
