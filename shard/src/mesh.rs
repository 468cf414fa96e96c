//! Messages between the cores of a broker, and between the cores and the support thread. All
//! channels are bounded.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use corelog_control::QuorumDescription;
use corelog_engine::controller::{
    AdminCommand, RebalancePlan, RebalanceProgress, TopicChange, TopicDefaults, TopicPlan,
    TopicRequest,
};
use corelog_engine::core_state::{Counters, FilePage};
use corelog_engine::disk::{DiskLevel, FileId};
use corelog_engine::drive::{DriveIndex, DriveStatus, Transfer, TransferOutcome};
use corelog_engine::fairness::{QueueUsage, Share};
use corelog_engine::health::{BrokerHealth, ClusterView, DriveHealth};
use corelog_engine::ids::{
    BrokerId, CoreIndex, IncarnationId, LeaderEpoch, LogId, PartitionId, Producer, TenantId,
    TopicId,
};
use corelog_engine::intake::{LARGE_PUBLISH_BYTES, WindowId};
use corelog_engine::lag::LagSeries;
use corelog_engine::load::{BrokerLoad, LogSizes, Traffic};
use corelog_engine::log::LogFloors;
use corelog_engine::metadata::{Image, MetadataRecord, TopicTag};
use corelog_engine::partition::mirror::MirrorFence;
use corelog_engine::partition::protocol::{ControlRequest, PeerMessage, ReplicaReport};
use corelog_engine::quota::{ClientKey, QuotaView, Rate, TokenGrant, TokenRequest, UsageTable};
use corelog_engine::rejection::DetailedRejection;
use corelog_engine::request::{
    Change, GroupResult, PartitionDescription, Publish, Request, RequestId, RequestResult,
    WatcherId,
};
use corelog_engine::share::Stall;
use corelog_engine::tenant::{Author, Registry, RegistryChange, Role};
use corelog_engine::time::{ClusterTime, Monotonic};
use corelog_net::auth::token::TokenValidator;
use corelog_net::peer::drives::{DriveCommand, DriveRequest, DriveResult};
use corelog_runtime::Accepted;
use corelog_runtime::channel::{Receiver, Reply, Sender};

use crate::connection_limit::Protocol;
use crate::counters::{CounterValues, IoTotals};
use crate::disk_queue::QueueDepths;
use crate::latency::{LatencyReport, Sample, Selection};
use crate::tls::TlsState;

/// The listener name under which a broker registers the address of its first core. The other cores
/// use the following ports.
pub const PEER_LISTENER: &str = "peer";

/// Capacity of a core's inbox. When it is full, requests are rejected with `Overloaded`.
pub const INBOX_MESSAGES_MAX: usize = 16_384;

/// From this length of an inbox, publishes wait and changes of watched partitions are dropped. The rest is for other messages.
pub const INBOX_BULK_MESSAGES_MAX: usize = INBOX_MESSAGES_MAX / 4 * 3;

/// Capacity of the support thread's inbox.
pub const SUPPORT_MESSAGES_MAX: usize = 65_536;

/// The core that owns a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner {
    /// The broker.
    pub broker: BrokerId,
    /// The core of that broker.
    pub core: CoreIndex,
}

/// A message to a core.
#[derive(Debug)]
pub enum ToCore {
    /// A request for a partition or group that this core owns.
    Request {
        /// Assigned by the sending core, whose index is in the upper bits.
        id: RequestId,
        /// The request.
        request: Request,
        /// The channel for the response.
        reply: Reply<RequestResult>,
        /// The tenant whose share of the core the request uses.
        share: Share,
        /// The condition of a mirror's write.
        fence: Option<Box<MirrorFence>>,
    },
    /// The publishes of one request for the partitions that this core owns.
    Publishes {
        /// The publishes, in the order of the request.
        publishes: Vec<Publish>,
        /// The channel for their results.
        reply: Reply<GroupResult>,
        /// The tenant whose share of the core they use.
        share: Share,
        /// When they were sent.
        sent_at: Monotonic,
    },
    /// From the core itself: a commit window has ended.
    CloseWindow(WindowId, Share),
    /// Partitions that a connection of this core reads have changed.
    Changes(WatcherId, Vec<Change>),
    /// Completes a waiting fetch now, because its caller needs the response or was canceled.
    CompleteEarly(RequestId, Share),
    /// A core is using the disk for this tenant.
    DiskActivity(DriveIndex, Share),
    /// A connection to serve.
    Accepted(Accepted, Protocol),
    /// The TLS files changed.
    Tls(Arc<TlsState>),
    /// Committed metadata records, in order. All cores share them, so the sender copies nothing.
    Metadata(Arc<[MetadataRecord]>),
    /// Replied to once the core has handled all earlier messages and every log is open.
    Barrier(Reply<()>),
    /// The status of a drive changed.
    Drive(DriveIndex, DriveStatus),
    /// Queues the move of one of the core's replicas to a drive.
    MoveReplica(
        PartitionId,
        DriveIndex,
        Reply<Result<(), DetailedRejection>>,
    ),
    /// Replied to once the core has handled all earlier messages.
    Ping(Reply<()>),
    /// A message from a replica on another core of this broker.
    Peer(PeerMessage),
    /// A controller request for a replica.
    Control(PartitionId, ControlRequest),
    /// The controller acknowledged this broker's heartbeat at the given time on the controller's
    /// clock.
    HeartbeatAcked,
    /// The current estimate of the cluster time.
    ClusterTime(ClusterTime),
    /// The core has received every metadata record that was committed before this time.
    MetadataCurrent(Monotonic),
    /// The reloaded keys that sign tokens, or `None` if loading failed.
    TokenKeys(Option<Arc<TokenValidator>>),
    /// A broker process closed its last connection to this broker.
    PeerDisconnected(BrokerId, IncarnationId),
    /// Queries whether a partition's leader is handing over this epoch.
    IsHandingOver(PartitionId, LeaderEpoch, Reply<bool>),
    /// Queries when the core last redirected a Kafka client or received an HTTP publish.
    LastNeeded(Reply<Monotonic>),
    /// Queries the number of share sessions that are processing records of a partition whose leader has moved or is about to.
    BusyShareSessions(Reply<usize>),
    /// Queries whether the core has no files or in-flight operations left for a deleted topic.
    IsTopicReleased(TopicId, Reply<bool>),
    /// A request for the core's status.
    Report(Reply<CoreReport>),
    /// A request for the core's latency histograms.
    Latency(Selection, Reply<LatencyReport>),
    /// The latency of a publish, from a core that has no histograms for its tenant.
    TenantLatency(TenantId, Sample),
    /// Observed lags in records, and a request for their net rates.
    ObserveLags(Vec<(LagSeries, u64)>, Reply<Vec<Option<f64>>>),
    /// A request for the health of the core and of the partitions it leads, and for its quota usage, its load
    /// and its use of the drives.
    Health(Reply<(BrokerHealth, UsageTable, BrokerLoad, DriveUse)>),
    /// An operator's change to a drive.
    DriveCommand(
        DriveIndex,
        DriveCommand,
        Reply<Result<(), DetailedRejection>>,
    ),
    /// Tokens or usage for the quotas.
    Quota(QuotaUpdate),
    /// The latest observed state of the cluster.
    ClusterView(Arc<ClusterView>),
    /// Stops accepting work. Replied to once the core's tasks can observe the stop signal.
    Stop(Reply<()>),
    /// Closes the logs and exits.
    Finish,
    /// Requests up to this many of the files that the core's logs need, starting at the given one.
    RequiredFiles(Option<FileId>, usize, Reply<FilePage>),
    /// Requests the sizes of the core's logs.
    LogSizes(Reply<LogSizes>),
}

impl ToCore {
    /// The key with which a core that is collecting publishes may leave the message in its inbox.
    pub(crate) fn deferral_key(&self) -> Option<u32> {
        let Self::Publishes {
            publishes, share, ..
        } = self
        else {
            return None;
        };
        let is_small = |publish: &Publish| publish.batches.bytes().len() < LARGE_PUBLISH_BYTES;
        publishes.iter().all(is_small).then_some(share.tenant.get())
    }
}

/// The status of one core, for metrics, health checks and describe requests.
#[derive(Clone, Debug)]
pub struct CoreReport {
    /// Whether every log is open and every coordinator has loaded.
    pub is_ready: bool,
    /// The I/O backend in use.
    pub io_backend: corelog_runtime::IoBackend,
    /// The number of open logs.
    pub open_logs: usize,
    /// The number of logs, including those that are not open yet.
    pub logs: usize,
    /// The engine's counters.
    pub counters: Counters,
    /// The counters of the Kafka and HTTP APIs.
    pub shard_counters: CounterValues,
    /// The used part of the core's memory budget, in bytes.
    pub budget_used_bytes: usize,
    /// The size of that budget, in bytes.
    pub budget_bytes: usize,
    /// Size of the tail cache, in bytes.
    pub tail_cache_bytes: usize,
    /// Memory that producer state uses, in bytes.
    pub producer_state_bytes: usize,
    /// The limit of that memory, in bytes.
    pub producer_state_bytes_max: usize,
    /// Disk space that counts against the preallocation budget, in bytes.
    pub preallocated_bytes: u64,
    /// The connection limit, excluding the admin reserve.
    pub connections_max: usize,
    /// Open Kafka connections.
    pub kafka_connections: usize,
    /// Open HTTP connections.
    pub http_connections: usize,
    /// The state of each local replica.
    pub partitions: HashMap<PartitionId, PartitionDescription>,
    /// The activity of each local replica that has any.
    pub activity: HashMap<PartitionId, ReplicaActivity>,
    /// The topic and the traffic per second of each hot key in the partitions that this core leads.
    pub hot_keys: Vec<(TopicId, Traffic)>,
    /// The write load per second of the core's replicas.
    pub load: u64,
    /// The part of that load in the partitions that the core leads.
    pub leader_load: u64,
    /// The reason for each stalled retry log that this core leads.
    pub share_stalls: Vec<Stall>,
    /// Memory that share groups use, in bytes.
    pub share_memory_bytes: usize,
    /// The number of incomplete transactions that this core coordinates.
    pub open_transactions: u64,
    /// The age of the oldest of them, in milliseconds.
    pub oldest_transaction_ms: u64,
    /// The disk writes and peer messages since the core started.
    pub io_totals: IoTotals,
    /// The CPU time of the core's thread, in microseconds.
    pub busy_us: u64,
    /// Each tenant with its CPU time in nanoseconds and its number of waiting tasks.
    pub tenant_cpu: Vec<QueueUsage>,
    /// Each tenant with its disk traffic in bytes and its number of waiting operations.
    pub tenant_disk: Vec<QueueUsage>,
    /// The numbers of in-flight and queued disk operations.
    pub disk_operations: QueueDepths,
    /// The core's use of each drive.
    pub drives: Vec<DriveReport>,
    /// The free space level of the disk.
    pub disk_level: DiskLevel,
}

/// The writes and the replication progress of a replica, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaActivity {
    /// What the replica has appended as the leader since it was opened.
    pub ingress: Traffic,
    /// The write load per second.
    pub load: u64,
    /// The committed records that the slowest follower lacks; 0 unless the replica is the leader.
    pub follower_lag: u64,
}

/// A quota message from a core to the support thread.
#[derive(Debug)]
pub enum QuotaRequest {
    /// Requests or returns the tokens of a tenant or one of its client ids. The response is a [`QuotaUpdate::Grant`].
    Tokens(TenantId, Option<ClientKey>, Rate, TokenRequest),
    /// Reports a tenant's connections on the core. The response is their number in the cluster.
    Connections(TenantId, u64, Option<Reply<u64>>),
}

/// A quota message from the support thread to a core.
#[derive(Debug)]
pub enum QuotaUpdate {
    /// The response to [`QuotaRequest::Tokens`].
    Grant(TenantId, Option<ClientKey>, Rate, TokenGrant),
    /// The latest usage, and the amounts in it that the receiving core reported.
    View(Arc<QuotaView>, UsageTable),
}

/// The result of creating or altering a topic.
pub type TopicResult = Result<TopicPlan, DetailedRejection>;

/// A change to the registry, or the reason that it was rejected.
pub type RegistryResult = Result<RegistryChange, DetailedRejection>;

/// An authorized request to change a tenant, a user or ACLs.
pub struct RegistryRequest {
    /// The requesting user, or `None` for an anonymous operator.
    pub author: Option<Author>,
    /// The queue in which the request waits, or `None` for an operator.
    pub queue: Option<(TenantId, Role)>,
    /// Resolves names and filters on the latest registry. It runs again after a conflict.
    pub resolve: Arc<dyn Fn(&Registry) -> RegistryResult + Send + Sync>,
    /// Validates the change without applying it.
    pub validate_only: bool,
}

impl fmt::Debug for RegistryRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RegistryRequest({:?})", self.author)
    }
}

/// The records of a metadata change, or the reason that it was rejected.
pub type PlanResult = Result<Vec<MetadataRecord>, DetailedRejection>;

type Planner = dyn Fn(&Image, &TopicDefaults) -> PlanResult + Send + Sync;

/// Plans an authorized metadata change on the latest image. It runs again after a conflict.
pub struct Proposal(pub Arc<Planner>);

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Proposal")
    }
}

/// A message to the support thread.
#[derive(Debug)]
pub enum ToSupport {
    /// Starts a controlled shutdown. Replied to once the broker may exit, at the latest after this time.
    HandOver(std::time::Duration, Reply<()>),
    /// The latest measurements of a core.
    Vitals(CoreIndex, corelog_engine::vitals::Sample),
    /// Stops a standalone broker that has lost acknowledged data, with this message.
    DataLost(String),
    /// The current floors of one core's logs.
    Floors(LogFloors),
    /// Performs a step of a core's move between drives. A copy ends early when the core drops the referenced value.
    Transfer(
        CoreIndex,
        Transfer,
        std::sync::Weak<()>,
        Reply<TransferOutcome>,
    ),
    /// Starts or ends the draining of a drive.
    DrainDrive(DriveIndex, bool, Reply<Result<(), DetailedRejection>>),
    /// Records the first append to a log. There is no reply: the core receives the metadata record.
    InitializeLog {
        /// The partition.
        partition: PartitionId,
        /// The log ID.
        log_id: LogId,
        /// The broker incarnation that created the log.
        creator: IncarnationId,
        /// This incarnation.
        proposer: IncarnationId,
    },
    /// Creates the default dead-letter topic for this retry topic, on the broker's own authority. There is no reply.
    CreateDeadLetterTopic(TopicId),
    /// Proposes each record once, independently of the others. The reply follows the last outcome.
    ProposeEach(Vec<MetadataRecord>, Reply<()>),
    /// A replica's report to the controller.
    Report(PartitionId, LogId, ReplicaReport),
    /// An admin command for the controller.
    AdminCommand(AdminCommand, Reply<Result<(), DetailedRejection>>),
    /// Requests the state of this broker's drives.
    LocalDrives(Reply<Result<Vec<DriveHealth>, DetailedRejection>>),
    /// An operator's request for the drives of any broker.
    Drives(BrokerId, DriveRequest, Reply<DriveResult>),
    /// Describes the metadata quorum.
    DescribeQuorum(Reply<Result<QuorumDescription, DetailedRejection>>),
    /// Changes the registry. Replied to once every core has applied the change.
    ChangeRegistry(RegistryRequest, Reply<RegistryResult>),
    /// Replied to when a user with this tenant and role may change a topic or bump a producer epoch.
    PaceChange((TenantId, Role), Reply<Result<(), DetailedRejection>>),
    /// Commits a change, which may be empty. Replied to once every core has applied it and all earlier ones.
    Propose(Proposal, Reply<Result<(), DetailedRejection>>),
    /// Plans a change on this broker's image and checks it against `metadata_bytes_max`, but commits nothing.
    Validate(Proposal, Reply<Result<(), DetailedRejection>>),
    /// Creates a topic. Replied to once every core has applied the change.
    CreateTopic(TopicRequest, Reply<TopicResult>),
    /// Alters a topic. Replied to once every core has applied the change.
    AlterTopic(TopicChange, Reply<TopicResult>),
    /// Deletes a topic if it matches the optional tag. Replied to once every core has applied the
    /// change.
    DeleteTopic(
        TopicId,
        Option<TopicTag>,
        Reply<Result<(), DetailedRejection>>,
    ),
    /// Allocates a producer ID, or bumps the epoch of the given producer.
    InitProducer(
        TenantId,
        Option<Producer>,
        Reply<Result<Producer, DetailedRejection>>,
    ),
    /// A quota request from a core.
    Quota(CoreIndex, QuotaRequest),
    /// Shuts down the thread.
    Stop,
    /// Asks the controller for the progress of the rebalance.
    DescribeRebalance(Reply<Result<RebalanceProgress, DetailedRejection>>),
    /// Asks the controller for a dry run of a rebalance.
    PlanRebalance(Reply<Result<RebalancePlan, DetailedRejection>>),
}

/// Senders for the inboxes of all cores, by core index.
pub type CoreSenders = Vec<Sender<ToCore>>;

/// One core's inbox.
pub type Inbox = Receiver<ToCore>;

/// How one core uses the drives.
#[derive(Debug)]
pub struct DriveUse {
    /// The bytes that it has written to each drive since the start.
    pub written_bytes: Vec<u64>,
    /// The tenants of its leaders on each drive that is low on space.
    pub tenants: BTreeSet<(DriveIndex, TenantId)>,
}

/// One core's use of one drive.
#[derive(Clone, Debug, Default)]
pub struct DriveReport {
    /// The numbers of in-flight and queued operations.
    pub operations: QueueDepths,
    /// The bytes of all writes so far.
    pub written_bytes: u64,
    /// The operations that have failed, other than for a missing file.
    pub errors: u64,
    /// The replicas on the drive, including those that are offline.
    pub replicas: Vec<PartitionId>,
    /// The replicas that are moving to it.
    pub incoming: Vec<PartitionId>,
}
