//! The support thread: what is not the message path. It runs the control plane on tokio, hands its
//! records to the cores in order, grants producer ids, and watches the room on the disk.

mod controlling;
mod health_monitor;
mod metadata_events;
mod room;
pub(crate) mod startup;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::thread;
use std::time::Duration;

use corelog_control::hello::Secret;
use corelog_control::{
    AppliedIndex, AppliedRecord, Control, ControlError, ControlOptions, FaultCounters, Following,
    Inbound, PeerOptions,
};
use corelog_engine::disk::DiskLevel;
use corelog_engine::identity::{
    BrokerId, ClusterId, LogId, PartitionId, ProcessId, Producer, ProducerEpoch, ProducerId,
    TopicId,
};
use corelog_engine::limits::{PRODUCER_ID_BLOCK, PRODUCER_ID_SPREAD};
use corelog_engine::metadata::decisions::{
    self, BrokerStart, TopicChange, TopicDefaults, TopicPlan, TopicRequest,
};
use corelog_engine::metadata::{Image, MetadataRecord, Refusal, TopicTag};
use corelog_engine::rejection::Rejection;
use corelog_net::peer::letters::{Answer, Letter};
use tokio::sync::{Mutex, mpsc, watch};

use self::controlling::{keep_session, sit, tell_controller};
use self::health_monitor::HealthMonitor;
use self::room::watch_space;
use crate::data_directory::{self, Leftovers};
use crate::links::PeerIdentity;
use crate::mesh::{CoreSenders, ToCore, ToSupport};
use crate::randomness::random_id;
use crate::resources::Resources;
use crate::uring::channel::{Receiver, reply};
use crate::uring::clock;

/// Messages of other brokers that may wait.
const INBOUND_MAX: usize = 4_096;

/// Most brokers that vote on metadata.
const CONTROL_VOTERS_MAX: usize = 3;

/// A client's wish is tried for this long where others came in between.
const WISH_PATIENCE: Duration = Duration::from_secs(10);

/// A proposal turned away for overload is tried again after this long.
const RETRY: Duration = Duration::from_millis(20);

/// Whether the cores have let go of a deleted topic is asked after this long first, and at most.
const DELETION_CHECK: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

/// What the support thread is started with.
#[derive(Clone, Debug)]
pub struct SupportOptions {
    /// The data directory.
    pub data_dir: PathBuf,
    /// This start of the broker.
    pub start: BrokerStart,
    /// What topics get that do not say otherwise.
    pub defaults: TopicDefaults,
    /// Disk thresholds and the preallocation budget.
    pub resources: Resources,
    /// The number of the broker that leads the control plane, and one more; zero: nobody leads. Written by the support thread alone.
    pub control_leader: Arc<AtomicU32>,
    /// Faults that the control plane has detected.
    pub control_faults: Arc<FaultCounters>,
    /// How it belongs to a cluster of several brokers; `None`: it is alone.
    pub peers: Option<PeerSettings>,
}

/// How a broker's control plane belongs to a cluster of several.
#[derive(Clone, Debug)]
pub struct PeerSettings {
    /// Who this broker is to others.
    pub identity: PeerIdentity,
    /// Where its control plane listens.
    pub listen: SocketAddr,
    /// Where others reach it: host and port.
    pub advertised: String,
    /// Where a new broker asks to be taken in.
    pub join: Vec<String>,
}

/// The running thread.
#[derive(Debug)]
pub struct SupportThread {
    thread: thread::JoinHandle<Result<(), ControlError>>,
}

impl SupportThread {
    /// Waits for its end.
    ///
    /// # Errors
    /// If the control plane did not end in order.
    pub fn join(self) -> io::Result<()> {
        match self.thread.join() {
            Ok(ended) => ended.map_err(io::Error::other),
            Err(_) => Err(io::Error::other("the support thread panicked")),
        }
    }

    /// Whether it has ended.
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }
}

/// Starts the thread, opens the metadata, makes this start of the broker known, and returns the
/// image that the cores begin with.
///
/// # Errors
/// If the metadata cannot be opened, or refuses this broker.
pub fn start(
    options: SupportOptions,
    wishes: Receiver<ToSupport>,
    cores: CoreSenders,
) -> io::Result<(SupportThread, Image)> {
    let (give, given) = std::sync::mpsc::sync_channel(1);
    let thread = thread::Builder::new()
        .name(String::from("support"))
        .spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let runtime = runtime.map_err(|error| ControlError::Storage(error.to_string()))?;
            runtime.block_on(async move {
                match open(&options).await {
                    Ok((control, following, heard)) => {
                        let leftovers =
                            leftovers(&options, &following.image, &control.take_deleted_topics());
                        let _ = give.send(Ok(following.image));
                        let records = following.records;
                        let own = options.start.broker;
                        let health = HealthMonitor::spawn(control.clone(), own, cores.clone());
                        tokio::spawn(metadata_events::log_events(control.follow()));
                        if options.peers.is_some() {
                            tokio::spawn(sit(
                                options.defaults.limits,
                                control.clone(),
                                own,
                                cores.clone(),
                                heard,
                                health.clone(),
                            ));
                            let led_by = Arc::clone(&options.control_leader);
                            tokio::spawn(keep_session(
                                control.clone(),
                                cores.clone(),
                                led_by,
                                health,
                            ));
                        }
                        run(control, records, options, leftovers, wishes, cores).await
                    }
                    Err(error) => {
                        let _ = give.send(Err(io::Error::other(error.to_string())));
                        Err(error)
                    }
                }
            })
        })?;
    let image = given
        .recv()
        .map_err(|_| io::Error::other("the support thread ended before it started"))??;
    Ok((SupportThread { thread }, image))
}

async fn open(
    options: &SupportOptions,
) -> Result<(Control, Following, mpsc::Receiver<Inbound>), ControlError> {
    let directory = options.data_dir.join("control");
    crate::data_directory::create_all(&directory)
        .map_err(|error| ControlError::Storage(error.to_string()))?;
    let (inbound, heard) = mpsc::channel(INBOUND_MAX);
    let mut control_options = ControlOptions::new(directory, options.start.broker);
    control_options.counters = Arc::clone(&options.control_faults);
    control_options.peers = options.peers.as_ref().map(|peers| PeerOptions {
        listen: peers.listen,
        advertised: peers.advertised.clone(),
        secret: peers.identity.secret.clone(),
        cluster: peers.identity.cluster,
        process: peers.identity.process,
        join: peers.join.clone(),
        voters_max: CONTROL_VOTERS_MAX,
        random_id,
        inbound,
    });
    let control = Control::open(control_options).await?;
    let progress = tokio::spawn(startup::log_registration_wait(control.clone()));
    let start = options.start.clone();
    decide(&control, None, move |image| {
        Ok((decisions::start_broker(image, &start)?, ()))
    })
    .await?;
    // The image is current after the proposal above, and no core has opened a log yet.
    if control.has_stale_replicas() {
        let broker = options.start.broker;
        let mark = move |image: &Image| {
            let records = decisions::mark_replicas_lost(image, broker);
            let count = records.len();
            Ok((records, count))
        };
        let (_, replicas) = decide(&control, None, mark).await?;
        tracing::warn!(
            replicas,
            "discarded rolled-back replicas; copying them again from their leaders"
        );
        control.clear_stale_replicas().await?;
    }
    let defaults = options.defaults.clone();
    decide(&control, None, move |image| {
        let records = decisions::ensure_offsets_topic(image, &defaults, &mut random_id)?;
        Ok((records, ()))
    })
    .await?;
    progress.abort();
    let following = control.follow();
    if let Some(recovery) = following.image.recoveries().last() {
        let request = &recovery.request;
        tracing::info!(
            time_ms = request.time.0,
            operator = request.operator,
            reason = request.reason,
            previous_cluster = %request.previous_cluster,
            "this cluster was rebuilt after losing its quorum"
        );
    }
    Ok((control, following, heard))
}

/// Decides something, and again where others came in between or nobody leads the control plane, for so long at most.
/// What may have been done without an answer is done again, too, if there is no such limit.
async fn decide<T: Send + 'static>(
    control: &Control,
    patience: Option<Duration>,
    decision: impl FnOnce(&Image) -> Result<(Vec<MetadataRecord>, T), Refusal> + Clone + Send + 'static,
) -> Result<(AppliedIndex, T), ControlError> {
    let until = patience.map(|patience| clock::monotonic().plus_ms(patience.as_millis() as u64));
    loop {
        let error = match control.decide(decision.clone()).await {
            Ok(decided) => return Ok(decided),
            Err(error) => error,
        };
        let may_repeat = match error {
            ControlError::Overtaken(_) | ControlError::Unreachable(_) => true,
            ControlError::Unanswered(_) => patience.is_none(),
            _ => false,
        };
        if !may_repeat || until.is_some_and(|until| clock::monotonic() >= until) {
            return Err(error);
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// The cluster that a new broker asks to take it in. Waits until one of its brokers answers.
///
/// # Errors
/// If it refuses this broker.
pub fn find_cluster(join: &[String], broker: BrokerId, secret: &Secret) -> io::Result<ClusterId> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let found = runtime.block_on(corelog_control::cluster_of(join, broker, secret, random_id));
    found.map_err(|error| io::Error::other(error.to_string()))
}

/// What the process before this one left behind. The image has everything that was decided before.
fn leftovers(options: &SupportOptions, image: &Image, deleted: &[TopicId]) -> Leftovers {
    let broker = options.start.broker;
    let is_kept = |partition| {
        // If a recovery declared every replica lost, a local log may be the last copy and is left alone.
        image
            .partition(partition)?
            .replicas
            .iter()
            .find(|it| !it.struck)?;
        Some(image.replica(partition, broker).is_some())
    };
    match data_directory::put_aside(&options.data_dir, is_kept) {
        Ok(0) => {}
        Ok(count) => tracing::info!(
            count,
            "partitions that other brokers keep now are removed here"
        ),
        Err(error) => {
            tracing::warn!(%error, "partitions that other brokers keep now could not all be put aside");
        }
    }
    let is_known = |topic| image.topic(topic).is_some();
    for topic in deleted.iter().copied() {
        let marked = data_directory::mark_if_there(&options.data_dir, topic);
        if let Err(error) = marked {
            tracing::warn!(%topic, %error, "a topic that was deleted meanwhile may leave its folder");
        }
    }
    let found = match data_directory::leftovers(&options.data_dir, is_known) {
        Ok(found) => found,
        Err(error) => {
            tracing::warn!(%error, "deletions that a crash cut off are left to a later start");
            return Leftovers::default();
        }
    };
    if let Some(first) = found.unexplained.first() {
        tracing::warn!(
            folders = found.unexplained.len(),
            first,
            "there are folders in topics/ that the metadata does not know; they are left alone"
        );
    }
    found
}

/// What the thread's tasks share.
struct Support {
    control: Control,
    options: SupportOptions,
    cores: CoreSenders,
    distributed: watch::Receiver<AppliedIndex>,
    level: watch::Receiver<DiskLevel>,
    /// Producer ids that the metadata has granted and nobody was given yet.
    producer_ids: Mutex<VecDeque<(u64, u64)>>,
    /// One at a time from its mark to its record, so that no other one takes the mark away.
    deleting: Mutex<()>,
}

async fn run(
    control: Control,
    records: mpsc::Receiver<AppliedRecord>,
    options: SupportOptions,
    leftovers: Leftovers,
    wishes: Receiver<ToSupport>,
    cores: CoreSenders,
) -> Result<(), ControlError> {
    let (progress, distributed) = watch::channel(AppliedIndex(0));
    let (watched, level) = watch::channel(DiskLevel::Normal);
    tokio::spawn(distribute(records, cores.clone(), progress));
    tokio::spawn(watch_space(options.clone(), cores.clone(), watched));
    let support = Support {
        control: control.clone(),
        options,
        cores,
        distributed,
        level,
        producer_ids: Mutex::default(),
        deleting: Mutex::default(),
    };
    let support = Arc::new(support);
    tokio::spawn(Arc::clone(&support).delete_former_replicas());
    if support.options.peers.is_some() {
        tokio::spawn(Arc::clone(&support).finish_deletions_of_others());
    }
    // No core has anything of these open.
    for topic in leftovers.deleted {
        tokio::spawn(Arc::clone(&support).finish_deletion(topic));
    }
    let data_dir = support.options.data_dir.clone();
    let mut failed = pin!(futures_lite::future::or(
        control.failed(),
        room::folder_gone(&data_dir)
    ));
    loop {
        let wish = tokio::select! {
            wish = wishes.recv() => wish,
            // It would go on with what it knows, and never hear of another leader, or write what nobody finds.
            error = &mut failed => {
                tracing::error!(%error, "this broker cannot go on");
                return control.shutdown().await.and(Err(error));
            }
        };
        match wish {
            Ok(ToSupport::Stop) | Err(_) => break,
            Ok(wish) => drop(tokio::spawn(Arc::clone(&support).serve(wish))),
        }
    }
    control.shutdown().await
}

/// Hands every record to every core, in order. A slow core holds the others back, and with them
/// the control plane: nobody misses a record.
async fn distribute(
    mut records: mpsc::Receiver<AppliedRecord>,
    cores: CoreSenders,
    progress: watch::Sender<AppliedIndex>,
) {
    while let Some(AppliedRecord { index, record }) = records.recv().await {
        for core in &cores {
            if core.send(ToCore::Metadata(record.clone())).await.is_err() {
                return;
            }
        }
        progress.send_replace(index);
    }
}

impl Support {
    async fn serve(self: Arc<Self>, wish: ToSupport) {
        match wish {
            ToSupport::Report(partition, log_id, report) => {
                let letter = Letter::Report(partition, log_id, report);
                tell_controller(self.control.clone(), letter).await;
            }
            ToSupport::Wish(wish, reply) => {
                let answered = tell_controller(self.control.clone(), Letter::Wish(wish)).await;
                let _ = reply.send(match answered {
                    Some(Answer::Wished(result)) => {
                        result.map_err(|why| Refusal::new(Rejection::InvalidRequest, why))
                    }
                    _ => Err(Refusal::new(
                        Rejection::NotController,
                        "nobody who leads the control plane answered; it may be done or not",
                    )),
                });
            }
            ToSupport::LogBegins {
                partition,
                log_id,
                maker,
            } => self.begin_log(partition, log_id, maker).await,
            ToSupport::DescribeQuorum(reply) => {
                let _ = reply.send(self.control.describe_quorum().await.map_err(refusal));
            }
            ToSupport::CreateTopic(request, reply) => {
                let _ = reply.send(self.create_topic(request).await);
            }
            ToSupport::ChangeTopic(change, reply) => {
                let _ = reply.send(self.change_topic(change).await);
            }
            ToSupport::DeleteTopic(topic, expected, reply) => {
                let _ = reply.send(self.delete_topic(topic, expected).await);
            }
            ToSupport::GrantProducer(previous, reply) => {
                let _ = reply.send(self.grant_producer(previous).await);
            }
            ToSupport::Stop => {}
        }
    }

    async fn begin_log(&self, partition: PartitionId, log_id: LogId, maker: ProcessId) {
        loop {
            let decided = decide(&self.control, None, move |image| {
                Ok((decisions::begin_log(image, partition, log_id, maker)?, ()))
            });
            match decided.await {
                Err(ControlError::Overloaded) => tokio::time::sleep(RETRY).await,
                // It was deleted meanwhile.
                Err(ControlError::Refused(refusal))
                    if refusal.rejection == Rejection::UnknownTopicOrPartition =>
                {
                    return;
                }
                Err(error) => {
                    return tracing::error!(%partition, %error, "the first append of a log was not recorded");
                }
                Ok(_) => return,
            }
        }
    }

    async fn create_topic(&self, request: TopicRequest) -> Result<TopicPlan, Refusal> {
        self.carry_out(move |image, defaults, level| {
            decisions::create_topic(image, &request, defaults, level, &mut random_id)
        })
        .await
    }

    async fn change_topic(&self, change: TopicChange) -> Result<TopicPlan, Refusal> {
        self.carry_out(move |image, defaults, level| {
            decisions::change_topic(image, &change, defaults, level, &mut random_id)
        })
        .await
    }

    /// Records what a topic is to be, and waits until every core knows it.
    async fn carry_out(
        &self,
        plan: impl FnOnce(&Image, &TopicDefaults, DiskLevel) -> Result<TopicPlan, Refusal>
        + Clone
        + Send
        + 'static,
    ) -> Result<TopicPlan, Refusal> {
        let defaults = self.options.defaults.clone();
        let level = *self.level.borrow();
        let decided = decide(&self.control, Some(WISH_PATIENCE), move |image| {
            let mut plan = plan(image, &defaults, level)?;
            let records = std::mem::take(&mut plan.records);
            let changes = !records.is_empty();
            Ok((records, (plan, changes)))
        });
        let (index, (plan, changes)) = decided.await.map_err(refusal)?;
        if changes {
            self.everyone_knows(index).await;
        }
        Ok(plan)
    }

    /// See `data_directory` for what stands on the disk meanwhile.
    async fn delete_topic(
        self: &Arc<Self>,
        topic: TopicId,
        expected: Option<TopicTag>,
    ) -> Result<(), Refusal> {
        let one = self.deleting.lock().await;
        let is_there = |image: &Image| image.topic(topic).is_some();
        if self.control.read(is_there)
            && let Err(error) = self.on_disk(topic, data_directory::mark_deletion).await
        {
            // A disk that takes nothing more must still be able to delete. Only should a crash come
            // before the folders are gone do they stay.
            tracing::warn!(%topic, %error, "a deletion could not be marked");
        }
        let decided = decide(&self.control, Some(WISH_PATIENCE), move |image| {
            Ok((decisions::delete_topic(image, topic, expected)?, ()))
        })
        .await;
        if let Err(ControlError::Refused(_) | ControlError::Overloaded) = &decided
            && self.control.read(is_there)
            && let Err(error) = self.on_disk(topic, data_directory::unmark_deletion).await
        {
            tracing::warn!(%topic, %error, "the mark of a refused deletion stays until the next start");
        }
        drop(one);
        let (index, ()) = decided.map_err(refusal)?;
        self.everyone_knows(index).await;
        tokio::spawn(Arc::clone(self).finish_deletion(topic));
        Ok(())
    }

    /// Deletes the logs of former replicas, each once it can no longer be the last copy of its partition.
    async fn delete_former_replicas(self: Arc<Self>) {
        loop {
            let support = Arc::clone(&self);
            let deleted = tokio::task::spawn_blocking(move || {
                let broker = support.options.start.broker;
                data_directory::remove_put_aside(&support.options.data_dir, |id| {
                    support
                        .control
                        .read(|image| decisions::may_be_last_copy(image, id, broker))
                })
            });
            match deleted.await.map_err(io::Error::other).flatten().as_deref() {
                Ok([]) => return,
                Ok(kept @ [first, ..]) => {
                    tracing::warn!(logs = kept.len(), first = %first.display(), "keeping outdated logs until their partitions have been replicated again")
                }
                Err(error) => {
                    return tracing::warn!(%error, "failed to delete former replicas; retrying at the next start");
                }
            }
            tokio::time::sleep(DELETION_CHECK.1).await;
        }
    }

    /// What another broker's clients delete goes here, too.
    async fn finish_deletions_of_others(self: Arc<Self>) {
        let mut following = self.control.follow();
        while let Some(applied) = following.records.recv().await {
            if let MetadataRecord::TopicDeleted { topic, .. } = applied.record {
                if let Err(error) = self.on_disk(topic, data_directory::mark_deletion).await {
                    tracing::warn!(%topic, %error, "a deletion could not be marked");
                }
                tokio::spawn(Arc::clone(&self).finish_deletion(topic));
            }
        }
    }

    /// Waits until no core has anything of a deleted topic, then removes what is left of it.
    async fn finish_deletion(self: Arc<Self>, topic: TopicId) {
        let (mut pause, pause_max) = DELETION_CHECK;
        while !self.has_let_go(topic).await {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(pause_max);
        }
        if let Err(error) = self.on_disk(topic, data_directory::finish_deletion).await {
            tracing::warn!(%topic, %error, "what is left of a deleted topic is left to the next start");
        }
    }

    async fn has_let_go(&self, topic: TopicId) -> bool {
        for core in &self.cores {
            let (answer, wait) = reply();
            let asked = core.send(ToCore::HasLetGo(topic, answer)).await;
            if asked.is_err() || !wait.await.unwrap_or(false) {
                return false;
            }
        }
        true
    }

    async fn on_disk(
        &self,
        topic: TopicId,
        act: fn(&Path, TopicId) -> io::Result<()>,
    ) -> io::Result<()> {
        let root = self.options.data_dir.clone();
        let done = tokio::task::spawn_blocking(move || act(&root, topic)).await;
        done.map_err(io::Error::other)?
    }

    /// Waits until every core has taken the entry in: what is answered after it is seen everywhere.
    async fn everyone_knows(&self, index: AppliedIndex) {
        let mut distributed = self.distributed.clone();
        if distributed
            .wait_for(|reached| *reached >= index)
            .await
            .is_err()
        {
            return;
        }
        for core in &self.cores {
            let (done, wait) = reply();
            if core.send(ToCore::Barrier(done)).await.is_ok() {
                let _ = wait.await;
            }
        }
    }

    /// A new id, or the next epoch of one; an id whose epochs are used up gives way to a new one.
    async fn grant_producer(&self, previous: Option<Producer>) -> Result<Producer, Refusal> {
        if let Some(known) = previous {
            match self.raise_producer(known).await {
                Ok(Some(raised)) => return Ok(raised),
                Ok(None) => {}
                // It was given out by a cluster that is no more, under this address: the client goes on with a new one.
                Err(refusal) if refusal.rejection == Rejection::UnknownProducer => {}
                Err(refusal) => return Err(refusal),
            }
        }
        let mut blocks = self.producer_ids.lock().await;
        if blocks.is_empty() {
            blocks.push_back(self.grant_block().await?);
        }
        let Some(block) = blocks.front_mut() else {
            return Err(no_producer_ids());
        };
        let id = ProducerId(block.0 + any_below(PRODUCER_ID_SPREAD));
        block.0 += PRODUCER_ID_SPREAD;
        if block.0 == block.1 {
            blocks.pop_front();
        }
        Ok(Producer {
            id,
            epoch: ProducerEpoch::ZERO,
        })
    }

    async fn raise_producer(&self, known: Producer) -> Result<Option<Producer>, Refusal> {
        let decided = decide(&self.control, Some(WISH_PATIENCE), move |image| {
            let raised = decisions::raise_producer(image, known)?;
            let records = raised.map(MetadataRecord::ProducerRaised);
            Ok((records.into_iter().collect(), raised))
        });
        let (_, raised) = decided.await.map_err(refusal)?;
        Ok(raised)
    }

    async fn grant_block(&self) -> Result<(u64, u64), Refusal> {
        let broker = self.options.start.broker;
        let numbers = PRODUCER_ID_BLOCK * PRODUCER_ID_SPREAD;
        let decided = decide(&self.control, Some(WISH_PATIENCE), move |image| {
            let first = image.next_producer_id().get();
            Ok((
                decisions::grant_producer_ids(image, broker, numbers)?,
                first,
            ))
        });
        let (_, first) = decided.await.map_err(refusal)?;
        Ok((first, first + numbers))
    }
}

/// A number that nobody can guess, from 0 up to `end`.
fn any_below(end: u64) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = random_id();
    u64::from_le_bytes([a, b, c, d, e, f, g, h]) % end
}

fn no_producer_ids() -> Refusal {
    Refusal::new(
        Rejection::CoordinatorUnavailable,
        "no producer ids are left",
    )
}

fn refusal(error: ControlError) -> Refusal {
    match error {
        ControlError::Refused(refusal) => refusal,
        ControlError::Overloaded => Refusal::new(Rejection::Overloaded, error.to_string()),
        other => Refusal::new(Rejection::RequestTimedOut, other.to_string()),
    }
}
