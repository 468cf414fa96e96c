//! The support thread, which handles work outside the data path. It runs the control plane on
//! tokio, delivers metadata records to the cores in order, allocates producer IDs and monitors free
//! disk space.

mod controller;
mod health_monitor;
mod metadata_events;
mod disk_monitor;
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

use corelog_control::handshake::Secret;
use corelog_control::{
    AppliedIndex, AppliedRecord, Control, ControlError, ControlOptions, FaultCounters, Inbound,
    PeerOptions, Subscription,
};
use corelog_engine::controller::{
    self as decisions, BrokerStart, TopicChange, TopicDefaults, TopicPlan, TopicRequest,
};
use corelog_engine::disk::DiskLevel;
use corelog_engine::ids::{
    BrokerId, ClusterId, IncarnationId, LogId, PartitionId, Producer, ProducerEpoch, ProducerId,
    TopicId,
};
use corelog_engine::limits::{PRODUCER_ID_BLOCK, PRODUCER_ID_SPREAD};
use corelog_engine::metadata::{DetailedRejection, Image, MetadataRecord, TopicTag};
use corelog_engine::rejection::Rejection;
use corelog_net::peer::controller::{ControllerMessage, ControllerResponse};
use corelog_runtime::channel::{Receiver, reply};
use corelog_runtime::clock;
use tokio::sync::{Mutex, mpsc, watch};

use self::controller::{run_controller, run_heartbeats, send_to_controller};
use self::disk_monitor::watch_space;
use self::health_monitor::HealthMonitor;
use crate::data_directory::{self, DeletionScan};
use crate::links::PeerIdentity;
use crate::mesh::{CoreSenders, ToCore, ToSupport};
use crate::randomness::random_id;
use crate::resources::Resources;

/// Capacity of the queue of messages from other brokers.
const INBOUND_MAX: usize = 4_096;

/// Maximum voters in the metadata quorum.
const CONTROL_VOTERS_MAX: usize = 3;

/// How long a client's metadata change is retried after conflicts or while the controller is
/// unreachable.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a failed proposal is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Initial and maximum delay between checks of whether the cores have released a deleted topic.
const DELETION_BACKOFF: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_secs(10));

/// The configuration of the support thread.
#[derive(Clone, Debug)]
pub struct SupportOptions {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The registration of this broker incarnation.
    pub start: BrokerStart,
    /// Default settings for new topics.
    pub defaults: TopicDefaults,
    /// Disk thresholds and the preallocation budget.
    pub resources: Resources,
    /// The controller's broker ID plus one, or zero if there is no controller. Only the support
    /// thread writes it.
    pub controller_id: Arc<AtomicU32>,
    /// Faults that the control plane has detected.
    pub control_faults: Arc<FaultCounters>,
    /// Cluster membership settings, or `None` for a standalone broker.
    pub peers: Option<PeerSettings>,
}

/// Control plane settings of a broker in a multi-broker cluster.
#[derive(Clone, Debug)]
pub struct PeerSettings {
    /// The identity that this broker presents to its peers.
    pub identity: PeerIdentity,
    /// The control plane's listen address.
    pub listen: SocketAddr,
    /// The `host:port` advertised to other brokers.
    pub advertised: String,
    /// The addresses that a new broker contacts to join the cluster.
    pub seed_brokers: Vec<String>,
}

/// A handle to the support thread.
#[derive(Debug)]
pub struct SupportThread {
    thread: thread::JoinHandle<Result<(), ControlError>>,
}

impl SupportThread {
    /// Waits for the thread to exit.
    ///
    /// # Errors
    /// If the control plane failed or the thread panicked.
    pub fn join(self) -> io::Result<()> {
        match self.thread.join() {
            Ok(result) => result.map_err(io::Error::other),
            Err(_) => Err(io::Error::other("the support thread panicked")),
        }
    }

    /// Whether the thread has exited.
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }
}

/// Starts the thread, opens the metadata and registers this broker incarnation. Returns the initial
/// metadata image for the cores.
///
/// # Errors
/// If the metadata cannot be opened or the registration is rejected.
pub fn start(
    options: SupportOptions,
    inbox: Receiver<ToSupport>,
    cores: CoreSenders,
) -> io::Result<(SupportThread, Image)> {
    let (image_sender, image_receiver) = std::sync::mpsc::sync_channel(1);
    let thread = thread::Builder::new()
        .name(String::from("support"))
        .spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let runtime = runtime.map_err(|error| ControlError::Storage(error.to_string()))?;
            runtime.block_on(async move {
                match open(&options).await {
                    Ok((control, subscription, inbound_receiver)) => {
                        let scan = scan_data_directory(
                            &options,
                            &subscription.image,
                            &control.take_deleted_topics(),
                        );
                        let _ = image_sender.send(Ok(subscription.image));
                        let records = subscription.records;
                        let broker = options.start.broker;
                        let health = HealthMonitor::spawn(control.clone(), broker, cores.clone());
                        tokio::spawn(metadata_events::log_events(control.subscribe()));
                        if options.peers.is_some() {
                            tokio::spawn(run_controller(
                                options.defaults.limits,
                                control.clone(),
                                broker,
                                cores.clone(),
                                inbound_receiver,
                                health.clone(),
                            ));
                            let controller_id = Arc::clone(&options.controller_id);
                            tokio::spawn(run_heartbeats(
                                control.clone(),
                                cores.clone(),
                                controller_id,
                                health,
                            ));
                        }
                        run(control, records, options, scan, inbox, cores).await
                    }
                    Err(error) => {
                        let _ = image_sender.send(Err(io::Error::other(error.to_string())));
                        Err(error)
                    }
                }
            })
        })?;
    let image = image_receiver
        .recv()
        .map_err(|_| io::Error::other("the support thread exited during startup"))??;
    Ok((SupportThread { thread }, image))
}

async fn open(
    options: &SupportOptions,
) -> Result<(Control, Subscription, mpsc::Receiver<Inbound>), ControlError> {
    let directory = options.data_dir.join("control");
    crate::data_directory::create_all(&directory)
        .map_err(|error| ControlError::Storage(error.to_string()))?;
    let (inbound, inbound_receiver) = mpsc::channel(INBOUND_MAX);
    let mut control_options = ControlOptions::new(directory, options.start.broker);
    control_options.counters = Arc::clone(&options.control_faults);
    control_options.peers = options.peers.as_ref().map(|peers| PeerOptions {
        listen: peers.listen,
        advertised: peers.advertised.clone(),
        secret: peers.identity.secret.clone(),
        cluster: peers.identity.cluster,
        incarnation: peers.identity.incarnation,
        seeds: peers.seed_brokers.clone(),
        voters_max: CONTROL_VOTERS_MAX,
        random_id,
        inbound,
    });
    let control = Control::open(control_options).await?;
    let progress = tokio::spawn(startup::log_registration_wait(control.clone()));
    let start = options.start.clone();
    decide_with_retry(&control, None, move |image| {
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
        let (_, replicas) = decide_with_retry(&control, None, mark).await?;
        tracing::warn!(
            replicas,
            "discarded rolled-back replicas; copying them again from their leaders"
        );
        control.clear_stale_replicas().await?;
    }
    let defaults = options.defaults.clone();
    decide_with_retry(&control, None, move |image| {
        let records = decisions::ensure_offsets_topic(image, &defaults, &mut random_id)?;
        Ok((records, ()))
    })
    .await?;
    progress.abort();
    let subscription = control.subscribe();
    if let Some(recovery) = subscription.image.recoveries().last() {
        let request = &recovery.request;
        tracing::info!(
            time_ms = request.time.0,
            operator = request.operator,
            reason = request.reason,
            previous_cluster = %request.previous_cluster,
            "this cluster was rebuilt after losing its quorum"
        );
    }
    Ok((control, subscription, inbound_receiver))
}

/// Commits the records that `decision` returns. Retries until `timeout` after a conflicting change
/// or while the controller is unreachable. Without a timeout, it also retries proposals whose
/// outcome is unknown.
async fn decide_with_retry<T: Send + 'static>(
    control: &Control,
    timeout: Option<Duration>,
    decision: impl FnOnce(&Image) -> Result<(Vec<MetadataRecord>, T), DetailedRejection>
    + Clone
    + Send
    + 'static,
) -> Result<(AppliedIndex, T), ControlError> {
    let deadline = timeout.map(|timeout| clock::monotonic().plus_ms(timeout.as_millis() as u64));
    loop {
        let error = match control.decide(decision.clone()).await {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        let is_retriable = match error {
            ControlError::Conflict(_) | ControlError::Unreachable(_) => true,
            ControlError::OutcomeUnknown(_) => timeout.is_none(),
            _ => false,
        };
        if !is_retriable || deadline.is_some_and(|deadline| clock::monotonic() >= deadline) {
            return Err(error);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Fetches the cluster ID for a new broker. Blocks until a seed broker responds.
///
/// # Errors
/// If the cluster rejects this broker.
pub fn find_cluster(
    seed_brokers: &[String],
    broker: BrokerId,
    secret: &Secret,
) -> io::Result<ClusterId> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let cluster_id = runtime.block_on(corelog_control::discover_cluster_id(
        seed_brokers,
        broker,
        secret,
        random_id,
    ));
    cluster_id.map_err(|error| io::Error::other(error.to_string()))
}

/// Moves unassigned logs away and finds the deletions that the previous process did not finish.
/// `image` must include all changes committed before this start.
fn scan_data_directory(
    options: &SupportOptions,
    image: &Image,
    deleted: &[TopicId],
) -> DeletionScan {
    let broker = options.start.broker;
    let is_assigned = |partition| {
        // If a recovery declared every replica lost, a local log may be the last copy and is left alone.
        image
            .partition(partition)?
            .replicas
            .iter()
            .find(|it| !it.marked_lost)?;
        Some(image.replica(partition, broker).is_some())
    };
    match data_directory::move_unassigned_logs(&options.data_dir, is_assigned) {
        Ok(0) => {}
        Ok(count) => tracing::info!(
            count,
            "removing partitions that were reassigned to other brokers"
        ),
        Err(error) => {
            tracing::warn!(%error, "failed to move the logs of reassigned partitions");
        }
    }
    let is_known = |topic| image.topic(topic).is_some();
    for topic in deleted.iter().copied() {
        let marked = data_directory::mark_deletion_if_exists(&options.data_dir, topic);
        if let Err(error) = marked {
            tracing::warn!(%topic, %error, "failed to write the marker for a deleted topic; its directory may remain");
        }
    }
    let scan = match data_directory::scan_deletions(&options.data_dir, is_known) {
        Ok(scan) => scan,
        Err(error) => {
            tracing::warn!(%error, "failed to scan for interrupted topic deletions; retrying at the next start");
            return DeletionScan::default();
        }
    };
    if let Some(first) = scan.unknown.first() {
        tracing::warn!(
            directories = scan.unknown.len(),
            first,
            "ignoring directories in topics/ that are not in the metadata"
        );
    }
    scan
}

/// State shared by the tasks of the support thread.
struct Support {
    control: Control,
    options: SupportOptions,
    cores: CoreSenders,
    distributed: watch::Receiver<AppliedIndex>,
    level: watch::Receiver<DiskLevel>,
    /// Ranges of producer IDs that are allocated to this broker and still unused.
    producer_ids: Mutex<VecDeque<(u64, u64)>>,
    /// Held from writing a deletion marker until the record commits, so that a concurrent deletion
    /// cannot remove the marker.
    deletion_lock: Mutex<()>,
}

async fn run(
    control: Control,
    records: mpsc::Receiver<AppliedRecord>,
    options: SupportOptions,
    scan: DeletionScan,
    inbox: Receiver<ToSupport>,
    cores: CoreSenders,
) -> Result<(), ControlError> {
    let (progress, distributed) = watch::channel(AppliedIndex(0));
    let (level_sender, level) = watch::channel(DiskLevel::Normal);
    tokio::spawn(distribute(records, cores.clone(), progress));
    tokio::spawn(watch_space(options.clone(), cores.clone(), level_sender));
    let support = Support {
        control: control.clone(),
        options,
        cores,
        distributed,
        level,
        producer_ids: Mutex::default(),
        deletion_lock: Mutex::default(),
    };
    let support = Arc::new(support);
    tokio::spawn(Arc::clone(&support).delete_former_replicas());
    if support.options.peers.is_some() {
        tokio::spawn(Arc::clone(&support).watch_topic_deletions());
    }
    // No core has these topics open.
    for topic in scan.deleted {
        tokio::spawn(Arc::clone(&support).finish_deletion(topic));
    }
    let data_dir = support.options.data_dir.clone();
    let mut failed = pin!(futures_lite::future::or(
        control.failed(),
        disk_monitor::wait_for_directory_removal(&data_dir)
    ));
    loop {
        let message = tokio::select! {
            message = inbox.recv() => message,
            // Continuing would serve stale metadata and miss leader changes, or write to unlinked
            // files.
            error = &mut failed => {
                tracing::error!(%error, "stopping the broker after a fatal error");
                return control.shutdown().await.and(Err(error));
            }
        };
        match message {
            Ok(ToSupport::Stop) | Err(_) => break,
            Ok(message) => drop(tokio::spawn(Arc::clone(&support).serve(message))),
        }
    }
    control.shutdown().await
}

/// Delivers every metadata record to every core, in order. Records are never dropped, so a slow
/// core delays the other cores and the control plane.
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
    async fn serve(self: Arc<Self>, message: ToSupport) {
        match message {
            ToSupport::Report(partition, log_id, report) => {
                let report_message = ControllerMessage::Report(partition, log_id, report);
                send_to_controller(self.control.clone(), report_message).await;
            }
            ToSupport::AdminCommand(message, reply) => {
                let response = send_to_controller(
                    self.control.clone(),
                    ControllerMessage::AdminCommand(message),
                )
                .await;
                let _ = reply.send(match response {
                    Some(ControllerResponse::CommandResult(result)) => {
                        result.map_err(|reason| DetailedRejection::new(Rejection::InvalidRequest, reason))
                    }
                    _ => Err(DetailedRejection::new(
                        Rejection::NotController,
                        "no response from the controller; the command may or may not have been applied",
                    )),
                });
            }
            ToSupport::InitializeLog {
                partition,
                log_id,
                creator,
            } => self.initialize_log(partition, log_id, creator).await,
            ToSupport::DescribeQuorum(reply) => {
                let _ = reply.send(self.control.describe_quorum().await.map_err(to_rejection));
            }
            ToSupport::CreateTopic(request, reply) => {
                let _ = reply.send(self.create_topic(request).await);
            }
            ToSupport::AlterTopic(change, reply) => {
                let _ = reply.send(self.alter_topic(change).await);
            }
            ToSupport::DeleteTopic(topic, expected, reply) => {
                let _ = reply.send(self.delete_topic(topic, expected).await);
            }
            ToSupport::InitProducer(previous, reply) => {
                let _ = reply.send(self.init_producer(previous).await);
            }
            ToSupport::Stop => {}
        }
    }

    async fn initialize_log(&self, partition: PartitionId, log_id: LogId, creator: IncarnationId) {
        loop {
            let result = decide_with_retry(&self.control, None, move |image| {
                Ok((
                    decisions::initialize_log(image, partition, log_id, creator)?,
                    (),
                ))
            });
            match result.await {
                Err(ControlError::Overloaded) => tokio::time::sleep(RETRY_DELAY).await,
                // The topic was deleted concurrently.
                Err(ControlError::Rejected(error))
                    if error.rejection == Rejection::UnknownTopicOrPartition =>
                {
                    return;
                }
                Err(error) => {
                    return tracing::error!(%partition, %error, "failed to record log initialization in the metadata");
                }
                Ok(_) => return,
            }
        }
    }

    async fn create_topic(&self, request: TopicRequest) -> Result<TopicPlan, DetailedRejection> {
        self.commit_topic_plan(move |image, defaults, level| {
            decisions::create_topic(image, &request, defaults, level, &mut random_id)
        })
        .await
    }

    async fn alter_topic(&self, change: TopicChange) -> Result<TopicPlan, DetailedRejection> {
        self.commit_topic_plan(move |image, defaults, level| {
            decisions::change_topic(image, &change, defaults, level, &mut random_id)
        })
        .await
    }

    /// Commits a topic creation or change and waits until every core has applied it.
    async fn commit_topic_plan(
        &self,
        plan: impl FnOnce(&Image, &TopicDefaults, DiskLevel) -> Result<TopicPlan, DetailedRejection>
        + Clone
        + Send
        + 'static,
    ) -> Result<TopicPlan, DetailedRejection> {
        let defaults = self.options.defaults.clone();
        let level = *self.level.borrow();
        let result = decide_with_retry(&self.control, Some(PROPOSAL_TIMEOUT), move |image| {
            let mut plan = plan(image, &defaults, level)?;
            let records = std::mem::take(&mut plan.records);
            let has_changes = !records.is_empty();
            Ok((records, (plan, has_changes)))
        });
        let (index, (plan, has_changes)) = result.await.map_err(to_rejection)?;
        if has_changes {
            self.wait_until_applied(index).await;
        }
        Ok(plan)
    }

    /// See `data_directory` for the on-disk deletion protocol.
    async fn delete_topic(
        self: &Arc<Self>,
        topic: TopicId,
        expected: Option<TopicTag>,
    ) -> Result<(), DetailedRejection> {
        let guard = self.deletion_lock.lock().await;
        let exists = |image: &Image| image.topic(topic).is_some();
        if self.control.read(exists)
            && let Err(error) = self
                .run_blocking(topic, data_directory::mark_deletion)
                .await
        {
            // Deletion must work on a full disk. Without the marker, the directories leak only if
            // the broker crashes before it removes them.
            tracing::warn!(%topic, %error, "failed to write the topic deletion marker");
        }
        let result = decide_with_retry(&self.control, Some(PROPOSAL_TIMEOUT), move |image| {
            Ok((decisions::delete_topic(image, topic, expected)?, ()))
        })
        .await;
        if let Err(ControlError::Rejected(_) | ControlError::Overloaded) = &result
            && self.control.read(exists)
            && let Err(error) = self
                .run_blocking(topic, data_directory::unmark_deletion)
                .await
        {
            tracing::warn!(%topic, %error, "failed to remove the marker of a rejected deletion; retrying at the next start");
        }
        drop(guard);
        let (index, ()) = result.map_err(to_rejection)?;
        self.wait_until_applied(index).await;
        tokio::spawn(Arc::clone(self).finish_deletion(topic));
        Ok(())
    }

    /// Deletes the logs of former replicas, each once it can no longer be the last copy of its partition.
    async fn delete_former_replicas(self: Arc<Self>) {
        loop {
            let support = Arc::clone(&self);
            let deleted = tokio::task::spawn_blocking(move || {
                let broker = support.options.start.broker;
                data_directory::delete_unassigned_logs(&support.options.data_dir, |id| {
                    support
                        .control
                        .read(|image| decisions::may_be_last_replica(image, id, broker))
                })
            });
            match deleted.await.map_err(io::Error::other).flatten().as_deref() {
                Ok([]) => return,
                Ok(retained @ [first, ..]) => {
                    tracing::warn!(logs = retained.len(), first = %first.display(), "keeping outdated logs until their partitions have been replicated again")
                }
                Err(error) => {
                    return tracing::warn!(%error, "failed to delete former replicas; retrying at the next start");
                }
            }
            tokio::time::sleep(DELETION_BACKOFF.1).await;
        }
    }

    /// Cleans up topics that were deleted through other brokers.
    async fn watch_topic_deletions(self: Arc<Self>) {
        let mut subscription = self.control.subscribe();
        while let Some(applied) = subscription.records.recv().await {
            if let MetadataRecord::TopicDeleted { topic, .. } = applied.record {
                if let Err(error) = self
                    .run_blocking(topic, data_directory::mark_deletion)
                    .await
                {
                    tracing::warn!(%topic, %error, "failed to write the topic deletion marker");
                }
                tokio::spawn(Arc::clone(&self).finish_deletion(topic));
            }
        }
    }

    /// Waits until every core has released a deleted topic, then removes its directory.
    async fn finish_deletion(self: Arc<Self>, topic: TopicId) {
        let (mut delay, delay_max) = DELETION_BACKOFF;
        while !self.is_topic_released(topic).await {
            tokio::time::sleep(delay).await;
            delay = (delay * 2).min(delay_max);
        }
        if let Err(error) = self
            .run_blocking(topic, data_directory::finish_deletion)
            .await
        {
            tracing::warn!(%topic, %error, "failed to clean up a deleted topic; retrying at the next start");
        }
    }

    async fn is_topic_released(&self, topic: TopicId) -> bool {
        for core in &self.cores {
            let (reply_to, receiver) = reply();
            let sent = core.send(ToCore::IsTopicReleased(topic, reply_to)).await;
            if sent.is_err() || !receiver.await.unwrap_or(false) {
                return false;
            }
        }
        true
    }

    async fn run_blocking(
        &self,
        topic: TopicId,
        operation: fn(&Path, TopicId) -> io::Result<()>,
    ) -> io::Result<()> {
        let root = self.options.data_dir.clone();
        let result = tokio::task::spawn_blocking(move || operation(&root, topic)).await;
        result.map_err(io::Error::other)?
    }

    /// Waits until every core has applied the entry, so that a client sees its change on any core
    /// after the response.
    async fn wait_until_applied(&self, index: AppliedIndex) {
        let mut distributed = self.distributed.clone();
        if distributed
            .wait_for(|reached| *reached >= index)
            .await
            .is_err()
        {
            return;
        }
        for core in &self.cores {
            let (done, receiver) = reply();
            if core.send(ToCore::Barrier(done)).await.is_ok() {
                let _ = receiver.await;
            }
        }
    }

    /// Allocates a producer ID, or bumps the epoch of `previous`. A producer that has exhausted its
    /// epochs gets a new ID.
    async fn init_producer(
        &self,
        previous: Option<Producer>,
    ) -> Result<Producer, DetailedRejection> {
        if let Some(producer) = previous {
            match self.bump_producer_epoch(producer).await {
                Ok(Some(bumped)) => return Ok(bumped),
                Ok(None) => {}
                // An earlier cluster at the same address issued this ID. The client continues with
                // a new one.
                Err(error) if error.rejection == Rejection::UnknownProducer => {}
                Err(error) => return Err(error),
            }
        }
        let mut blocks = self.producer_ids.lock().await;
        if blocks.is_empty() {
            blocks.push_back(self.allocate_id_block().await?);
        }
        let Some(block) = blocks.front_mut() else {
            return Err(no_producer_ids());
        };
        let id = ProducerId(block.0 + random_below(PRODUCER_ID_SPREAD));
        block.0 += PRODUCER_ID_SPREAD;
        if block.0 == block.1 {
            blocks.pop_front();
        }
        Ok(Producer {
            id,
            epoch: ProducerEpoch::ZERO,
        })
    }

    async fn bump_producer_epoch(
        &self,
        producer: Producer,
    ) -> Result<Option<Producer>, DetailedRejection> {
        let result = decide_with_retry(&self.control, Some(PROPOSAL_TIMEOUT), move |image| {
            let bumped = decisions::bump_producer_epoch(image, producer)?;
            let records = bumped.map(MetadataRecord::ProducerEpochBumped);
            Ok((records.into_iter().collect(), bumped))
        });
        let (_, bumped) = result.await.map_err(to_rejection)?;
        Ok(bumped)
    }

    async fn allocate_id_block(&self) -> Result<(u64, u64), DetailedRejection> {
        let broker = self.options.start.broker;
        let block_size = PRODUCER_ID_BLOCK * PRODUCER_ID_SPREAD;
        let result = decide_with_retry(&self.control, Some(PROPOSAL_TIMEOUT), move |image| {
            let first = image.next_producer_id().get();
            Ok((
                decisions::grant_producer_ids(image, broker, block_size)?,
                first,
            ))
        });
        let (_, first) = result.await.map_err(to_rejection)?;
        Ok((first, first + block_size))
    }
}

/// Returns an unpredictable number in `0..end`.
fn random_below(end: u64) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = random_id();
    u64::from_le_bytes([a, b, c, d, e, f, g, h]) % end
}

fn no_producer_ids() -> DetailedRejection {
    DetailedRejection::new(
        Rejection::CoordinatorUnavailable,
        "producer IDs are exhausted",
    )
}

fn to_rejection(error: ControlError) -> DetailedRejection {
    match error {
        ControlError::Rejected(rejection) => rejection,
        ControlError::Overloaded => {
            DetailedRejection::new(Rejection::Overloaded, error.to_string())
        }
        other => DetailedRejection::new(Rejection::RequestTimedOut, other.to_string()),
    }
}
