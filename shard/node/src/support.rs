//! The support thread, which handles work outside the data path. It runs the control plane on
//! tokio, delivers metadata records to the cores in order, allocates producer IDs and monitors free
//! disk space.

pub(crate) mod certificates;
mod cleanup;
mod controller;
mod distribution;
pub mod drives;
mod drive_requests;
mod health_monitor;
mod initial_operator;
mod losses;
mod metadata_events;
pub(crate) mod preflight;
mod quotas;
mod rebalance;
mod registry;
mod report_relay;
pub(crate) mod schema_relay;
mod shutdown;
mod single_flight;
pub(crate) mod space_monitor;
pub(crate) mod startup;
mod timer;
pub(crate) mod token_keys;
mod uniform_settings;
mod vitals;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use corelog_control::handshake::Secrets;
use corelog_control::{
    AppliedIndex, AppliedRecord, Control, ControlError, ControlOptions, ControlTls, FaultCounters,
    Inbound, PeerOptions, Subscription,
};
use corelog_engine::broker::{ProducerIdAllocator, TopicDeletions};
use corelog_engine::controller as decisions;
use corelog_engine::controller::{
    BrokerStart, ControllerSettings, TopicChange, TopicDefaults, TopicPlan, TopicRequest,
};
use corelog_engine::disk::{CONTROL_NAME, DiskLevel};
use corelog_engine::ids::{
    BrokerId, ClusterId, IncarnationId, LogId, PartitionId, Producer, TenantId, TopicId,
};
use corelog_engine::log::LogFloors;
use corelog_engine::metadata::identity_file::DataDirectoryIdentity;
use corelog_engine::metadata::{FeatureRange, Image, MetadataRecord};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::time::ClusterTime;
use corelog_net::peer::controller::{ControllerMessage, ControllerResponse};
use corelog_runtime::channel::Receiver;
use corelog_runtime::clock;
use corelog_shard::resolved_settings::KnownController;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinSet;

use self::cleanup::{DeleteRequest, scan_data_directory};
use self::controller::{run_controller, run_heartbeats, send_to_broker, send_to_controller};
use self::distribution::Distribution;
use self::health_monitor::HealthMonitor;
pub use self::initial_operator::{GENERATED_PASSWORD_NAME, InitialOperator, Password};
use self::losses::FloorWriter;
pub use self::metadata_events::LogFilter;
use self::quotas::QuotaDriver;
use self::report_relay::ReportRelay;
use self::single_flight::SingleFlight;
use crate::data_directory::{BrokenDrives, DeletionScan, Losses};
use crate::mesh::{CoreSenders, Proposal, ToCore, ToSupport};
use crate::randomness::random_id;
use crate::resources::Resources;
use crate::tls::peer::PeerIdentity;

/// Capacity of the queue of messages from other brokers.
const INBOUND_MAX: usize = 4_096;

/// How long a client's metadata change is retried after conflicts or while the controller is
/// unreachable.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a failed proposal is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The most logs whose initialization is proposed at once. It leaves room for other proposals in the control plane's queue.
const INITIALIZATIONS_MAX: usize = 4_096;

/// The most dead-letter topics whose creation is proposed at once.
const DEAD_LETTER_CREATIONS_MAX: usize = 16;

/// The configuration of the support thread.
#[derive(Clone, Debug)]
pub struct SupportOptions {
    /// The drives.
    pub drives: drives::Drives,
    /// The directory of the first drive.
    pub data_dir: PathBuf,
    /// The contents of its identity file at startup.
    pub identity: DataDirectoryIdentity,
    /// The losses that were found in it.
    pub losses: Losses,
    /// The floors of its logs at startup.
    pub floors: LogFloors,
    /// The registration of this broker incarnation.
    pub start: BrokerStart,
    /// The feature levels that the broker announces.
    pub feature_levels: FeatureRange,
    /// The first operator, if the broker has a password for it.
    pub initial_operator: Option<InitialOperator>,
    /// Default settings for new topics.
    pub defaults: TopicDefaults,
    /// The settings of this broker's controller.
    pub controller: ControllerSettings,
    /// The filter of the broker's log.
    pub log_filter: LogFilter,
    /// Whether the broker has an object store.
    pub has_object_store: bool,
    /// Disk thresholds and the preallocation budget.
    pub resources: Resources,
    /// The last known controller. Only the support thread writes it.
    pub controller_id: Arc<KnownController>,
    /// The check of the next start.
    pub(crate) preflight: preflight::Preflight,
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
    /// The cluster secrets in use.
    pub secrets: watch::Receiver<Secrets>,
    /// `None` if TLS is off.
    pub tls: Option<ControlTls>,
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
/// metadata image and cluster time for the cores.
///
/// # Errors
/// If the metadata cannot be opened or the registration is rejected.
pub fn start(
    options: SupportOptions,
    inbox: Receiver<ToSupport>,
    cores: CoreSenders,
) -> io::Result<(SupportThread, Image, ClusterTime)> {
    let drives = options.drives.clone();
    let (image_sender, image_receiver) = std::sync::mpsc::sync_channel(1);
    let thread = thread::Builder::new().name(String::from("support")).spawn(
        corelog_runtime::test_clock::inherit(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let runtime = runtime.map_err(|error| ControlError::Storage(error.to_string()))?;
            let has_several_drives = options.drives.list().len() > 1;
            let result = runtime.block_on(async move {
                match open(&options).await {
                    Ok(Opened {
                        control,
                        subscription,
                        inbound_receiver,
                        registered,
                        scan,
                    }) => {
                        options.drives.spawn(&cores);
                        let records = Records {
                            receiver: subscription.records,
                            progress: watch::Sender::new(registered),
                        };
                        let broker = options.start.broker;
                        let uniform = uniform_settings::collect(
                            &options.preflight.running.settings,
                            options.controller.round_trip_ms,
                        );
                        let health = HealthMonitor::spawn(
                            control.clone(),
                            broker,
                            cores.clone(),
                            uniform,
                            options.drives.clone(),
                        );
                        let monitor = health.clone();
                        tokio::spawn(async move {
                            let time = monitor.cluster_time().await;
                            let _ = image_sender.send(Ok((subscription.image, time)));
                        });
                        preflight::spawn(&options, &control, &cores, &health);
                        tokio::spawn(metadata_events::log_events(
                            control.subscribe(),
                            broker,
                            options.log_filter.clone(),
                        ));
                        if options.peers.is_some() {
                            tokio::spawn(run_controller(
                                options.controller.clone(),
                                control.clone(),
                                broker,
                                records.distribution(&cores),
                                inbound_receiver,
                                health.clone(),
                            ));
                        }
                        run(control, records, options, scan, inbox, cores, health).await
                    }
                    Err(error) => {
                        let _ = image_sender.send(Err(error));
                        Ok(())
                    }
                }
            });
            if has_several_drives {
                // A copy between drives or a call on a hung one may still be running.
                runtime.shutdown_timeout(Duration::from_secs(1));
            }
            result
        }),
    )?;
    match image_receiver.recv() {
        Ok(Ok((image, time))) => Ok((SupportThread { thread }, image, time)),
        Ok(Err(error)) => {
            if BrokenDrives::are_named_by(&error) {
                // The next attempt needs the port of the control plane.
                let _ = thread.join();
            }
            Err(drives.abandon_store(error))
        }
        Err(_) => Err(io::Error::other("the support thread exited during startup")),
    }
}

/// The control plane of a registered broker.
struct Opened {
    control: Control,
    subscription: Subscription,
    inbound_receiver: mpsc::Receiver<Inbound>,
    /// The entry of the registration.
    registered: AppliedIndex,
    scan: DeletionScan,
}

async fn open(options: &SupportOptions) -> io::Result<Opened> {
    let (inbound, inbound_receiver) = mpsc::channel(INBOUND_MAX);
    let control = options
        .drives
        .open_store(open_control(options, inbound))
        .await?;
    for drive in &options.losses.faulty_drives {
        let error = io::Error::other("failed to replay the journals");
        options.drives.fail_at_start(*drive, error).await?;
    }
    register(options, control, inbound_receiver)
        .await
        .map_err(to_io_error)
}

fn to_io_error(error: ControlError) -> io::Error {
    let kind = match error {
        ControlError::DataLost(_) => io::ErrorKind::InvalidData,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error.to_string())
}

async fn open_control(
    options: &SupportOptions,
    inbound: mpsc::Sender<Inbound>,
) -> io::Result<Control> {
    let directory = options.data_dir.join(CONTROL_NAME);
    // The directory exists already if there are several drives.
    if options.drives.list().len() == 1 {
        crate::data_directory::create_all(&directory)?;
    }
    let mut control_options = ControlOptions::new(directory, options.start.broker);
    control_options.feature_levels = options.feature_levels;
    control_options.mirrors = options.drives.mirrors();
    control_options.metadata_bytes_max = options.defaults.config.metadata_bytes_max;
    control_options.round_trip_ms = options.controller.round_trip_ms;
    control_options.counters = Arc::clone(&options.control_faults);
    control_options.peers = options.peers.as_ref().map(|peers| PeerOptions {
        listen: peers.listen,
        advertised: peers.advertised.clone(),
        secrets: peers.secrets.clone(),
        tls: peers.tls.clone(),
        cluster: peers.identity.cluster,
        incarnation: peers.identity.incarnation,
        seeds: peers.seed_brokers.clone(),
        random_id,
        inbound,
    });
    Control::open(control_options).await.map_err(to_io_error)
}

/// Registers the broker, and prepares its drives for the cores.
async fn register(
    options: &SupportOptions,
    control: Control,
    inbound_receiver: mpsc::Receiver<Inbound>,
) -> Result<Opened, ControlError> {
    let progress = tokio::spawn(startup::log_registration_wait(control.clone()));
    let start = options.start.clone();
    let accepted = options.losses.accepted.clone();
    let levels = options.feature_levels;
    let (registered, ()) = decide_with_retry(&control, None, move |image| {
        let loss = accepted.accepted_loss(image);
        let mut records = decisions::accept_loss(image, start.broker, &loss);
        records.extend(decisions::start_broker_with_levels(image, &start, levels)?);
        Ok((records, ()))
    })
    .await?;
    // The image is current after the proposal above, and no core has opened a log yet.
    losses::discard_stale_replicas(&control, options).await?;
    let defaults = options.defaults.clone();
    decide_with_retry(&control, None, move |image| {
        let mut records = decisions::ensure_offsets_topic(image, &defaults, &mut random_id)?;
        records.extend(registry::with_decoy_key(image, Vec::new()));
        Ok((records, ()))
    })
    .await?;
    if let Some(operator) = options.initial_operator.clone() {
        operator.install(control.clone()).await;
    }
    progress.abort();
    let subscription = control.subscribe();
    // A drive can fail during the scan, and must then have no logs among those that are located.
    let deleted = control.take_deleted_topics();
    let scan = scan_data_directory(options, &subscription.image, &deleted).await;
    let scan = scan.map_err(|error| ControlError::Storage(error.to_string()))?;
    let located = options
        .drives
        .locate_logs(&subscription.image, options.start.broker)
        .await;
    located.map_err(|error| ControlError::DataLost(error.to_string()))?;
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
    Ok(Opened {
        control,
        subscription,
        inbound_receiver,
        registered,
        scan,
    })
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
    secrets: watch::Receiver<Secrets>,
    tls: Option<ControlTls>,
) -> io::Result<ClusterId> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let cluster_id = runtime.block_on(corelog_control::discover_cluster_id(
        seed_brokers,
        broker,
        secrets,
        tls,
        random_id,
    ));
    cluster_id.map_err(|error| io::Error::other(error.to_string()))
}

/// State shared by the tasks of the support thread.
struct Support {
    control: Control,
    options: SupportOptions,
    cores: CoreSenders,
    registry_queues: registry::ChangeQueues,
    paced_queues: registry::ChangeQueues,
    distribution: Distribution,
    /// Each sender is notified once the records that were applied before it have been sent to the cores.
    flushes: mpsc::Sender<oneshot::Sender<()>>,
    quotas: QuotaDriver,
    health: HealthMonitor,
    /// Held while a block is reserved, so that concurrent requests share the block.
    producer_ids: Mutex<ProducerIdAllocator>,
    deletions: Mutex<TopicDeletions<DeleteRequest>>,
    /// The logs whose initialization is being proposed, with their creators.
    initializations: SingleFlight<(LogId, IncarnationId)>,
    /// The retry topics whose dead-letter topics are being created.
    dead_letter_creations: SingleFlight<TopicId>,
}

/// The metadata records that the cores have yet to receive.
struct Records {
    receiver: mpsc::Receiver<AppliedRecord>,
    /// Publishes an entry that precedes them.
    progress: watch::Sender<AppliedIndex>,
}

impl Records {
    fn distribution(&self, cores: &CoreSenders) -> Distribution {
        Distribution {
            sent: self.progress.subscribe(),
            cores: cores.clone(),
        }
    }
}

async fn run(
    control: Control,
    records: Records,
    mut options: SupportOptions,
    scan: DeletionScan,
    inbox: Receiver<ToSupport>,
    cores: CoreSenders,
    health: HealthMonitor,
) -> Result<(), ControlError> {
    let (acknowledgments, acknowledged_by) = watch::channel(None);
    if options.peers.is_some() {
        tokio::spawn(run_heartbeats(
            control.clone(),
            cores.clone(),
            Arc::clone(&options.controller_id),
            health.clone(),
            acknowledgments,
        ));
    }
    let mut reports = ReportRelay::new(
        |broker, message| send_to_broker(control.clone(), broker, message),
        control.leader(),
        acknowledged_by,
        options.controller.round_trip_ms,
        Arc::clone(&options.control_faults),
    );
    let quotas = health.quotas.clone();
    let floors = std::mem::take(&mut options.floors);
    let floors = FloorWriter::spawn(floors, control.clone(), &options);
    let distribution = records.distribution(&cores);
    let (stop_tracking, stopped) = oneshot::channel();
    let tracking = losses::track_store(
        control.clone(),
        options.clone(),
        distribution.sent.clone(),
        stopped,
    );
    let tracking = tokio::spawn(tracking);
    let (flushes, flush_requests) = mpsc::channel(1);
    let (level_sender, level) = watch::channel(DiskLevel::Normal);
    tokio::spawn(health.vitals.clone().run(options.clone(), level));
    tokio::spawn(health.space.clone().run(
        options.resources,
        cores.len(),
        quotas.clone(),
        level_sender,
    ));
    let support = Support {
        control: control.clone(),
        options,
        cores,
        registry_queues: registry::ChangeQueues::default(),
        paced_queues: registry::ChangeQueues::default(),
        distribution,
        flushes,
        quotas,
        health,
        producer_ids: Mutex::default(),
        deletions: Mutex::default(),
        initializations: SingleFlight::new(INITIALIZATIONS_MAX),
        dead_letter_creations: SingleFlight::new(DEAD_LETTER_CREATIONS_MAX),
    };
    let support = Arc::new(support);
    for (drive, _) in support.options.drives.working() {
        tokio::spawn(Arc::clone(&support).delete_former_replicas(drive));
    }
    tokio::spawn(distribute(
        records.receiver,
        Arc::clone(&support),
        records.progress,
        flush_requests,
    ));
    for topic in scan.deleted {
        tokio::spawn(Arc::clone(&support).clean_up_topic(topic));
    }
    let drives = support.options.drives.clone();
    let mut failed = pin!(futures_lite::future::or(
        control.failed(),
        drives.wait_for_removal()
    ));
    loop {
        let message = tokio::select! {
            message = inbox.recv() => message,
            () = reports.advance() => continue,
            // Continuing would serve stale metadata and miss leader changes, or write to unlinked
            // files.
            error = &mut failed => {
                tracing::error!(%error, "stopping the broker after a fatal error");
                return control.shutdown().await.and(Err(error));
            }
        };
        match message {
            Ok(ToSupport::Stop) | Err(_) => break,
            Ok(ToSupport::DataLost(message)) => {
                return control
                    .shutdown()
                    .await
                    .and(Err(ControlError::DataLost(message)));
            }
            Ok(ToSupport::Floors(newer)) => floors.update(newer),
            Ok(ToSupport::Report(partition, log_id, report)) => {
                reports.submit(partition, log_id, report);
            }
            Ok(message) => drop(tokio::spawn(Arc::clone(&support).serve(message))),
        }
        // Many cores can keep the inbox from ever becoming empty.
        tokio::task::coop::consume_budget().await;
    }
    floors.finish().await;
    drop(stop_tracking);
    let _ = tracking.await;
    drives.release_draining().await;
    control.shutdown().await
}

/// The most metadata records in one message to a core, which applies them without serving clients in between.
const RECORDS_PER_MESSAGE_MAX: usize = 32;

/// Delivers every metadata record to every core, in order. Records are never dropped, so a slow
/// core delays the other cores and the control plane.
async fn distribute(
    mut records: mpsc::Receiver<AppliedRecord>,
    support: Arc<Support>,
    progress: watch::Sender<AppliedIndex>,
    mut flushes: mpsc::Receiver<oneshot::Sender<()>>,
) {
    let (confirm, mut confirmations) = mpsc::channel(1);
    if support.options.peers.is_some() {
        tokio::spawn(registry::confirm_periodically(
            support.control.clone(),
            confirm,
        ));
    }
    loop {
        let next = tokio::select! {
            // A confirmation must not overtake the records that it covers.
            biased;
            next = records.recv() => next,
            Some(done) = flushes.recv() => {
                let _ = done.send(());
                continue;
            }
            Some(time) = confirmations.recv() => {
                for core in &support.cores {
                    let _ = core.try_send(ToCore::MetadataCurrent(time));
                }
                continue;
            }
        };
        let Some(AppliedRecord { mut index, record }) = next else {
            return;
        };
        let mut batch = vec![record];
        while batch.len() < RECORDS_PER_MESSAGE_MAX
            && let Ok(applied) = records.try_recv()
        {
            index = applied.index;
            batch.push(applied.record);
        }
        let batch = Arc::<[_]>::from(batch);
        for core in &support.cores {
            if core
                .send(ToCore::Metadata(Arc::clone(&batch)))
                .await
                .is_err()
            {
                return;
            }
        }
        // The cleanup's queries must follow the record in each core's inbox.
        for topic in batch.iter().flat_map(|record| record.deleted_topics()) {
            tokio::spawn(Arc::clone(&support).clean_up_topic(topic));
        }
        progress.send_replace(index);
    }
}

impl Support {
    async fn serve(self: Arc<Self>, message: ToSupport) {
        match message {
            ToSupport::AdminCommand(message, reply) => {
                let response = send_to_controller(
                    self.control.clone(),
                    ControllerMessage::AdminCommand(message),
                )
                .await;
                let _ = reply.send(match response {
                    Some(ControllerResponse::CommandResult(result)) => result,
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
                proposer,
            } => {
                // A replica repeats its request until the record is applied.
                let proposal = self.initialize_log(partition, log_id, creator, proposer);
                self.initializations.run((log_id, creator), proposal).await;
            }
            ToSupport::CreateDeadLetterTopic(retry_topic) => {
                let creation = self.create_dead_letter_topic(retry_topic);
                self.dead_letter_creations.run(retry_topic, creation).await;
            }
            ToSupport::ProposeEach(records, reply) => {
                // The control plane stores concurrent proposals in one entry.
                let propose = |record| {
                    let control = self.control.clone();
                    // The core reevaluates the metadata and proposes again.
                    async move { drop(control.append(record).await) }
                };
                let proposals: JoinSet<()> = records.into_iter().map(propose).collect();
                proposals.join_all().await;
                let _ = reply.send(());
            }
            ToSupport::Transfer(core, transfer, interest, reply) => {
                let control = self.control.clone();
                let broker = self.options.start.broker;
                let limit = move |image: &Image| {
                    image
                        .config_of(broker)
                        .get(corelog_engine::metadata::ClusterSetting::LogDirThrottledRate)
                };
                let bytes_per_s = move || match interest.upgrade() {
                    Some(_) => Ok(control.read(limit).unwrap_or(u64::MAX)),
                    None => Err(std::io::Error::other("the move was cancelled")),
                };
                let _ = reply.send(
                    self.options
                        .drives
                        .transfer(core, transfer, bytes_per_s)
                        .await,
                );
            }
            ToSupport::DrainDrive(drive, is_draining, reply) => {
                let _ = reply.send(self.options.drives.set_draining(drive, is_draining).await);
            }
            ToSupport::HandOver(limit, reply) => {
                self.hand_over(limit).await;
                let _ = reply.send(());
            }
            ToSupport::DescribeRebalance(reply) => {
                let _ = reply.send(rebalance::fetch_progress(self.control.clone()).await);
            }
            ToSupport::PlanRebalance(reply) => {
                let _ = reply.send(rebalance::fetch_plan(self.control.clone()).await);
            }
            ToSupport::LocalDrives(reply) => drop(reply.send(Ok(self.health.space.describe()))),
            ToSupport::Drives(broker, request, reply) => {
                let result = if broker == self.options.start.broker {
                    drive_requests::serve(self.health.space.describe(), self.cores.clone(), request)
                        .await
                } else {
                    drive_requests::forward(self.control.clone(), broker, request).await
                };
                let _ = reply.send(result);
            }
            ToSupport::DescribeQuorum(reply) => {
                let _ = reply.send(self.control.describe_quorum().await.map_err(to_rejection));
            }
            ToSupport::ChangeRegistry(request, reply) => self.change_registry(request, reply).await,
            ToSupport::PaceChange(queue, reply) => self.pace_change(queue, reply).await,
            ToSupport::Propose(proposal, reply) => {
                let _ = reply.send(self.propose(proposal).await);
            }
            ToSupport::Validate(proposal, reply) => {
                let _ = reply.send(self.validate(proposal).await);
            }
            ToSupport::CreateTopic(request, reply) => {
                let _ = reply.send(self.create_topic(request).await);
            }
            ToSupport::AlterTopic(change, reply) => {
                let _ = reply.send(self.alter_topic(change).await);
            }
            ToSupport::DeleteTopic(topic, expected, reply) => {
                self.delete_topic(topic, (expected, reply)).await;
            }
            ToSupport::InitProducer(tenant, previous, reply) => {
                let _ = reply.send(
                    self.init_producer(tenant, previous)
                        .await
                        .map_err(to_rejection),
                );
            }
            ToSupport::Vitals(core, sample) => self.health.vitals.record_core(core, sample),
            ToSupport::Quota(core, request) => self.quotas.serve(core, request, &self.cores).await,
            ToSupport::Stop
            | ToSupport::DataLost(_)
            | ToSupport::Floors(_)
            | ToSupport::Report(..) => {}
        }
    }

    async fn initialize_log(
        &self,
        partition: PartitionId,
        log_id: LogId,
        creator: IncarnationId,
        proposer: IncarnationId,
    ) {
        // There is no record if the log is initialized, or was removed concurrently.
        let plan =
            |image: &Image| decisions::initialize_log(image, partition, log_id, creator, proposer);
        while let Some(record) = self.control.read(plan).unwrap_or_default().pop() {
            match self.control.append(record).await {
                Ok(_) => break,
                Err(
                    ControlError::Overloaded { .. }
                    | ControlError::Conflict(_)
                    | ControlError::NotApplied(_)
                    | ControlError::Unreachable(_)
                    | ControlError::OutcomeUnknown(_),
                ) => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => {
                    tracing::error!(%partition, %error, "failed to record log initialization in the metadata");
                    break;
                }
            }
        }
    }

    async fn create_topic(&self, request: TopicRequest) -> Result<TopicPlan, DetailedRejection> {
        let committed = self.commit_topic_plan(move |image, defaults| {
            decisions::create_topic(image, &request, defaults, &mut random_id)
        });
        Ok(committed.await?.0)
    }

    async fn create_dead_letter_topic(&self, retry_topic: TopicId) {
        let proposal = Proposal(Arc::new(move |image, defaults| {
            decisions::create_dead_letter_topic(image, retry_topic, defaults, &mut random_id)
        }));
        if let Err(error) = self.propose(proposal).await
            && let Some(policy) = self.control.read(|image| image.retry_policy(retry_topic))
        {
            let topic = policy.dead_letter_topic;
            tracing::warn!(%error, topic, "failed to create a dead-letter topic");
        }
    }

    async fn alter_topic(&self, change: TopicChange) -> Result<TopicPlan, DetailedRejection> {
        let committed = self.commit_topic_plan(move |image, defaults| {
            decisions::change_topic(image, &change, defaults, &mut random_id)
        });
        let (plan, entry) = committed.await?;
        if let Some(index) = entry {
            self.wait_for_peers(index).await;
        }
        Ok(plan)
    }

    /// The defaults for new partitions, with the current reports of the brokers.
    fn topic_defaults(&self) -> TopicDefaults {
        TopicDefaults {
            load: self.health.cluster_load(),
            disks: self.health.cluster_disks(),
            ..self.options.defaults.clone()
        }
    }

    async fn validate(&self, Proposal(plan): Proposal) -> Result<(), DetailedRejection> {
        let defaults = self.topic_defaults();
        let records = self
            .control
            .read(|image| plan(image, &defaults.with_config(image)))?;
        self.control.check_size(records).await.map_err(to_rejection)
    }

    async fn propose(&self, Proposal(plan): Proposal) -> Result<(), DetailedRejection> {
        self.catch_up().await?;
        let defaults = self.topic_defaults();
        let decision = move |image: &Image| {
            let records = plan(image, &defaults.with_config(image))?;
            let has_changes = !records.is_empty();
            Ok((records, has_changes))
        };
        let result = decide_with_retry(&self.control, Some(PROPOSAL_TIMEOUT), decision);
        let (index, has_changes) = result.await.map_err(to_rejection)?;
        if has_changes {
            self.wait_for_peers(index).await;
        }
        // An empty plan has no entry to wait for, but may depend on records that are still queued.
        let (done, flushed) = oneshot::channel();
        if self.flushes.send(done).await.is_ok() && flushed.await.is_ok() {
            self.distribution.wait_for_cores().await;
        }
        Ok(())
    }

    /// Commits a topic creation or change and waits until every core has applied it. Also returns its entry, if it has one.
    async fn commit_topic_plan(
        &self,
        plan: impl FnOnce(&Image, &TopicDefaults) -> Result<TopicPlan, DetailedRejection>
        + Clone
        + Send
        + 'static,
    ) -> Result<(TopicPlan, Option<AppliedIndex>), DetailedRejection> {
        let defaults = self.topic_defaults();
        let has_store = self.options.has_object_store;
        let result = decide_with_retry(&self.control, Some(PROPOSAL_TIMEOUT), move |image| {
            let mut plan = plan(image, &defaults.with_config(image))?;
            if !has_store {
                reject_tiering(image, &plan)?;
            }
            let records = std::mem::take(&mut plan.records);
            let has_changes = !records.is_empty();
            Ok((records, (plan, has_changes)))
        });
        let (index, (plan, has_changes)) = result.await.map_err(to_rejection)?;
        if has_changes {
            self.distribution.wait_until_applied(index).await;
        } else {
            self.control
                .check_size(plan.withheld.clone())
                .await
                .map_err(to_rejection)?;
        }
        Ok((plan, has_changes.then_some(index)))
    }

    /// Allocates a producer ID, or bumps the epoch of `previous`. A producer that has exhausted its
    /// epochs gets a new ID.
    async fn init_producer(
        &self,
        tenant: TenantId,
        previous: Option<Producer>,
    ) -> Result<Producer, ControlError> {
        let broker = self.options.start.broker;
        let timeout = Some(PROPOSAL_TIMEOUT);
        if let Some(previous) = previous {
            let plan = move |image: &Image| {
                Ok(ProducerIdAllocator::plan_epoch_bump(
                    image, tenant, previous,
                ))
            };
            if let (_, Some(bumped)) = decide_with_retry(&self.control, timeout, plan).await? {
                return Ok(bumped);
            }
        }
        let mut allocator = self.producer_ids.lock().await;
        loop {
            if let Some(producer) = allocator.allocate(&mut random_id) {
                let id = self
                    .control
                    .read(|image| image.tag_producer_id(producer.id, tenant));
                return Ok(Producer { id, ..producer });
            }
            let plan = move |image: &Image| ProducerIdAllocator::plan_block(image, broker);
            let (_, block) = decide_with_retry(&self.control, timeout, plan).await?;
            allocator.refill(block);
        }
    }
}

/// Rejects a plan that enables tiered storage.
fn reject_tiering(image: &Image, plan: &TopicPlan) -> Result<(), DetailedRejection> {
    let previous = image.topic(plan.topic).map(|topic| &topic.settings);
    if plan.settings.is_tiered() && !previous.is_some_and(|settings| settings.is_tiered()) {
        let detail = "remote.storage.enable=true needs an object store; set object_store_url on every broker";
        return Err(DetailedRejection::new(Rejection::InvalidConfig, detail));
    }
    Ok(())
}

fn to_rejection(error: ControlError) -> DetailedRejection {
    match error {
        ControlError::Rejected(rejection) => rejection,
        ControlError::Overloaded { .. } => {
            DetailedRejection::new(Rejection::Overloaded, error.to_string())
        }
        other => DetailedRejection::new(Rejection::RequestTimedOut, other.to_string()),
    }
}
