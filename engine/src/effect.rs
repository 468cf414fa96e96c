//! The inputs (events) and outputs (effects) of a core's state machine.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::disk::{DiskLevel, DiskResult, OperationId};
use crate::group::RebalanceEvent;
use crate::ids::{BrokerId, CoreIndex, LogId, Offset, PartitionId, TenantId, TopicId};
use crate::log::{DiskQueue, IssuedRequest, OperationIds};
use crate::metadata::MetadataRecord;
use crate::partition::protocol::{ControlRequest, PeerMessage, ReplicaReport};
use crate::request::{Request, RequestId, RequestResult};
use crate::store::{StoreId, StoreRequest, StoreResult};
use crate::time::Wall;

/// Correlates an [`Effect::Call`] with its response. Unique on its core until the broker restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// An input to a core's state machine.
#[derive(Debug)]
pub enum Event {
    /// A client request, or the part of one that this core owns.
    Request {
        /// The request id, chosen by the caller.
        id: RequestId,
        /// The request.
        request: Request,
    },
    /// The caller needs a response now, or has disconnected. Completes a waiting fetch or cancels a
    /// pending group request. Ignored for other requests.
    CompleteEarly(RequestId),
    /// The response to an [`Effect::Call`]. Ignored if the call has timed out.
    Response {
        /// The id of the call.
        id: CallId,
        /// The response or error.
        result: RequestResult,
    },
    /// A disk request completed.
    Disk {
        /// The id of the disk request.
        operation: OperationId,
        /// The result.
        result: DiskResult,
    },
    /// A request to the object store completed.
    Store {
        /// The id of the request.
        id: StoreId,
        /// The result.
        result: StoreResult,
    },
    /// The next record of the metadata log. Records arrive in order and without gaps.
    Metadata(MetadataRecord),
    /// Every metadata record that was committed before this time has been delivered.
    MetadataCurrent(crate::time::Monotonic),
    /// A message from another replica.
    Peer(PeerMessage),
    /// A request from the controller to a local replica.
    Control(PartitionId, ControlRequest),
    /// The controller responded to this broker, at the given time on the controller's clock.
    ControllerResponded(Wall),
    /// The level of free disk space changed.
    DiskLevel(DiskLevel),
    /// Free disk space has changed how many bytes this core's logs may preallocate.
    PreallocationLimit(u64),
    /// How many more bytes each tenant with a quota of stored bytes may store, as of the latest usage report.
    StorageHeadroom(BTreeMap<TenantId, u64>),
    /// The number of groups that each tenant has on the other cores of the cluster.
    RemoteGroups(BTreeMap<TenantId, u64>),
    /// Time has passed; see `CoreState::next_wake`.
    Tick,
    /// Starts a graceful shutdown: the core rejects new publishes, writes checkpoints and marks its
    /// logs clean. `CoreState::is_stopped` reports completion.
    Stop,
}

impl Event {
    /// Whether the event can share a step with others: it is a publish or a message from another replica.
    pub fn is_groupable(&self) -> bool {
        matches!(
            self,
            Self::Peer(_)
                | Self::Request {
                    request: Request::Publish(_),
                    ..
                }
        )
    }

    /// Whether the publishes that arrived before this event must be handled before it.
    pub fn follows_publishes(&self) -> bool {
        match self {
            Self::Request { request, .. } => {
                !matches!(request, Request::Fetch(_) | Request::ShareFetch(_))
            }
            _ => matches!(self, Self::Metadata(_) | Self::Stop),
        }
    }
}

/// An action that the runtime must perform for a core.
#[derive(Debug)]
pub enum Effect {
    /// Perform a disk request and report [`Event::Disk`].
    Disk(IssuedRequest),
    /// Perform a request to the object store and report [`Event::Store`], exactly once and within a bounded time.
    Store {
        /// The id to return with the result.
        id: StoreId,
        /// The operation.
        request: StoreRequest,
    },
    /// Respond to a request. Emitted exactly once per request.
    Reply {
        /// The request id.
        id: RequestId,
        /// The response or error.
        response: RequestResult,
    },
    /// Send a request to the leader of a partition, on any core or broker, and report [`Event::Response`].
    Call {
        /// The id to return with the response.
        id: CallId,
        /// The target partition.
        partition: PartitionId,
        /// The request.
        request: alloc::boxed::Box<Request>,
    },
    /// Create the default dead-letter topic for this retry topic. Repeated until the topic exists.
    CreateDeadLetterTopic(TopicId),
    /// Propose a metadata record to the control plane. Once committed, it arrives as
    /// [`Event::Metadata`].
    Propose(MetadataRecord),
    /// Send a message to a replica on another broker.
    Send {
        /// The destination broker.
        broker: BrokerId,
        /// The core that owns the replica on that broker.
        core: CoreIndex,
        /// The message.
        message: PeerMessage,
    },
    /// Report the state of a local replica to the controller.
    ReportToController(PartitionId, LogId, ReplicaReport),
    /// Log an event for the operator.
    Report(Report),
}

/// An event of interest to operators.
#[derive(Clone, Debug)]
pub enum Report {
    /// A partition's log has stopped, for the given reason.
    LogStopped(PartitionId, alloc::string::String),
    /// Follows [`Report::LogStopped`] if recovery has found a loss that no other replica can repair.
    DataLost(PartitionId, alloc::string::String),
    /// The corrupt batch at this offset was repaired from another replica.
    BatchRepaired(PartitionId, Offset),
    /// A partition's producer snapshot was unusable for the given reason, and the producer table
    /// was rebuilt from the log.
    ProducersRebuilt(PartitionId, alloc::string::String),
    /// A follower rejected a message from the log with this ID, for the given reason. Consecutive
    /// rejections for the same reason are reported once.
    PeerMessageRejected(PartitionId, LogId, &'static str),
    /// The object at this path, which the partition's manifest refers to, is missing or corrupt.
    ObjectLost(PartitionId, alloc::string::String),
    /// The scrubber found corrupt or unreadable data, for the given reason.
    ScrubFailed(PartitionId, alloc::string::String),
    /// A compaction pass failed or skipped a batch, for the given reason.
    CompactionFailed(PartitionId, alloc::string::String),
    /// A partition of the topic with this name rejected a producer's partitioner. A core reports a topic at most once a minute.
    PartitionerConflict(
        PartitionId,
        alloc::string::String,
        crate::partitioner::PartitionerConflict,
    ),
    /// A consumer group started or completed a rebalance.
    Rebalance(RebalanceEvent),
    /// Recovery of a partition completed.
    Recovered {
        /// The partition.
        partition: PartitionId,
        /// Bytes read above the checkpoint.
        scanned_bytes: u64,
        /// Bytes truncated from the end of the log.
        truncated_bytes: u64,
    },
}

/// The effects of one step, in the order in which they were emitted.
pub type Effects = Vec<Effect>;

/// Adds the disk requests of logs to the effects of a step.
#[derive(Debug)]
pub(crate) struct EffectQueue<'a> {
    pub operations: &'a mut OperationIds,
    pub effects: &'a mut Effects,
}

impl DiskQueue for EffectQueue<'_> {
    fn operations(&mut self) -> &mut OperationIds {
        self.operations
    }

    fn emit(&mut self, issued: IssuedRequest) {
        self.effects.push(Effect::Disk(issued));
    }

    fn take_from(
        &mut self,
        first: usize,
        is_taken: &mut dyn FnMut(&OperationIds, &mut IssuedRequest) -> bool,
    ) {
        let taken = self.effects.extract_if(first.., |effect| match effect {
            Effect::Disk(issued) => is_taken(self.operations, issued),
            _ => false,
        });
        taken.for_each(drop);
    }
}
