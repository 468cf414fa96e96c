//! What travels between the cores of a broker, and between cores and the support thread. All of it
//! over bounded channels.

use std::collections::HashMap;
use std::sync::Arc;

use corelog_control::QuorumDescription;
use corelog_engine::controller::Wish;
use corelog_engine::core_state::Counters;
use corelog_engine::disk::DiskLevel;
use corelog_engine::health::{BrokerHealth, ClusterView};
use corelog_engine::identity::{BrokerId, LogId, PartitionId, ProcessId, Producer, TopicId};
use corelog_engine::metadata::decisions::{TopicChange, TopicPlan, TopicRequest};
use corelog_engine::metadata::{MetadataRecord, Refusal, TopicTag};
use corelog_engine::replication::{ControlRequest, PeerMessage, ReplicaReport};
use corelog_engine::request::{Answer, PartitionDescription, Request, RequestId};
use corelog_engine::time::Wall;

use crate::counts::Counted;
use crate::uring::Accepted;
use crate::uring::channel::{Receiver, Reply, Sender};

/// Messages that one core may have waiting. A full inbox refuses requests with `Overloaded`.
pub const INBOX_MESSAGES_MAX: usize = 16_384;

/// Wishes that may wait for the support thread.
pub const SUPPORT_MESSAGES_MAX: usize = 65_536;

/// Which protocol a connection speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Face {
    /// Kafka's.
    Kafka,
    /// HTTP/1.1.
    Http,
}

/// To one core.
#[derive(Debug)]
pub enum ToCore {
    /// A request about what this core owns.
    Request {
        /// Chosen by the asking core; its index stands in the upper bits.
        id: RequestId,
        /// What is asked.
        request: Request,
        /// Where the answer goes.
        reply: Reply<Answer>,
    },
    /// The asker of a waiting fetch needs its answer now, or is gone.
    Hurry(RequestId),
    /// A connection to serve.
    Accepted(Accepted, Face),
    /// The next record of the metadata log.
    Metadata(MetadataRecord),
    /// Answered once everything before it in the inbox is done and every log is open.
    Barrier(Reply<()>),
    /// There is more or less room on the disk.
    DiskLevel(DiskLevel),
    /// Bytes that the core's logs may preallocate from now on.
    PreallocationLimit(u64),
    /// Replied to once the core has handled all earlier messages.
    Ping(Reply<()>),
    /// A replica on another core of this broker says something.
    Peer(PeerMessage),
    /// The control plane asks something of a replica.
    Control(PartitionId, ControlRequest),
    /// Whoever leads the control plane has heard this broker, at this time by its own clock.
    ControlAnswered(Wall),
    /// A broker process closed its last connection to this broker.
    PeerDisconnected(BrokerId, ProcessId),
    /// Whether the core has nothing more of a deleted topic, on disk or in work.
    HasLetGo(TopicId, Reply<bool>),
    /// How the core stands.
    Report(Reply<CoreReport>),
    /// A request for the health of the core and of the partitions it leads.
    Health(Reply<BrokerHealth>),
    /// The latest observed state of the cluster.
    ClusterView(Arc<ClusterView>),
    /// Take no more work; answered once the core's tasks can see it.
    Stop(Reply<()>),
    /// Finish and end.
    Finish,
}

/// How one core stands, for metrics, health and descriptions.
#[derive(Clone, Debug)]
pub struct CoreReport {
    /// Whether every log is open and every coordinator has loaded.
    pub is_ready: bool,
    /// The I/O backend in use.
    pub io_backend: crate::uring::IoBackend,
    /// Logs open, and logs in all.
    pub opened: (usize, usize),
    /// What was counted.
    pub counters: Counters,
    /// What its faces counted.
    pub counted: Counted,
    /// Bytes taken of the core's budget, and the budget.
    pub budget_bytes: (usize, usize),
    /// Bytes of the tail cache.
    pub tail_cache_bytes: usize,
    /// Memory that producer state uses, and its limit.
    pub producer_state_bytes: (usize, usize),
    /// Disk space that counts against the preallocation budget, in bytes.
    pub preallocated_bytes: u64,
    /// The connection limit, excluding the admin reserve.
    pub connections_max: usize,
    /// Connections open on each face: Kafka, HTTP.
    pub connections: (usize, usize),
    /// What each partition holds.
    pub partitions: HashMap<PartitionId, PartitionDescription>,
    /// Committed records that the furthest follower of a partition led here lacks.
    pub follower_lag: u64,
    /// Disk operations under way, and those that wait for one to end.
    pub disk_operations: (usize, usize),
    /// Room on the disk.
    pub disk_level: DiskLevel,
}

/// A topic as it is from now on, or why not.
pub type TopicAnswer = Result<TopicPlan, Refusal>;

/// To the support thread.
#[derive(Debug)]
pub enum ToSupport {
    /// A log has its first append; no answer but the record itself, in its turn.
    LogBegins {
        /// The partition.
        partition: PartitionId,
        /// The log.
        log_id: LogId,
        /// The process that made it.
        maker: ProcessId,
    },
    /// A replica tells whoever leads the control plane something.
    Report(PartitionId, LogId, ReplicaReport),
    /// An operator wishes something of whoever leads the control plane.
    Wish(Wish, Reply<Result<(), Refusal>>),
    /// Describe the metadata quorum.
    DescribeQuorum(Reply<Result<QuorumDescription, Refusal>>),
    /// Make a topic. Answered once every core knows it.
    CreateTopic(TopicRequest, Reply<TopicAnswer>),
    /// Change a topic. Answered once every core knows it.
    ChangeTopic(TopicChange, Reply<TopicAnswer>),
    /// Delete a topic, if it still is what somebody has read. Answered once every core knows it.
    DeleteTopic(TopicId, Option<TopicTag>, Reply<Result<(), Refusal>>),
    /// A producer identity: a new one, or the next epoch of this one.
    GrantProducer(Option<Producer>, Reply<Result<Producer, Refusal>>),
    /// Finish and end.
    Stop,
}

/// The sending ends to every core of the broker, by core index.
pub type CoreSenders = Vec<Sender<ToCore>>;

/// One core's inbox.
pub type Inbox = Receiver<ToCore>;
