//! Requests to a core, and their responses. A request covers only state that one core owns: the
//! service layer splits a client request by owner and merges the responses.
//!
//! Each subsystem defines its own requests, and the enums here list them all. Brokers also forward
//! them to peers that may run the previous version, so changes must follow the rules of [`crate::encoding`].

use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::ids::{CoreIndex, LogId, Offset, PartitionId};
use crate::objects::{ObjectAction, ObjectResponse, ReferenceBounds};
use crate::partition::gaps::NextRecord;
use crate::partition::query::{Query, QueryResponse};
use crate::rejection::Rejection;
use crate::request_table::RetrySafety;
use crate::share::{ShareAction, ShareFetch, ShareFetched, ShareResponse};
use crate::time::Monotonic;
use crate::transaction::{Marker, TransactionRequest, TransactionResponse};

pub use crate::group::request::*;
pub use crate::ids::RequestId;
pub use crate::log::EpochEnd;
pub use crate::partition::hold::HeldData;
pub use crate::partition::operation::{
    Change, Fetch, FetchPartition, FetchRejection, Fetched, FetchedPartition, FindEpochEnd,
    FindOffset, FoundOffset, PartitionDescription, Publish, Published, RemoteDescription,
    ResponseLimit, StageTimes, Watcher, WatcherId,
};

/// A request to the core that owns the partition or coordinates the group.
#[derive(Clone, Debug, Encode, Decode)]
pub enum Request {
    /// Append to a partition. Completes when the topic's durability requirement is met.
    #[n(0)]
    Publish(#[n(0)] Publish),
    /// Read from partitions of this core, optionally waiting for data.
    #[n(1)]
    Fetch(#[n(0)] Fetch),
    /// Look up an offset by timestamp, or the earliest or latest offset.
    #[n(2)]
    FindOffset(#[n(0)] FindOffset),
    /// Look up the end offset of a leader epoch.
    #[n(3)]
    FindEpochEnd(#[n(0)] FindEpochEnd),
    /// Return the offsets and size of a partition.
    #[n(4)]
    DescribePartition(#[n(0)] PartitionId),
    /// A request to a group coordinator on this core.
    #[n(5)]
    Group(#[n(0)] GroupRequest),
    /// Return the replication progress of a partition's replicas, as seen by its leader.
    #[n(6)]
    DescribeReplicas(#[n(0)] PartitionId),
    /// Delete the records before this offset, or all committed records if it is `None`.
    #[n(7)]
    DeleteRecords(#[n(0)] PartitionId, #[n(1)] Option<Offset>),
    /// Read state from the memory of a partition's leader.
    #[n(8)]
    Query(#[n(0)] PartitionId, #[n(1)] Query),
    /// Lease messages from retry logs of this core.
    #[n(9)]
    ShareFetch(#[n(0)] ShareFetch),
    /// An operation on a retry log.
    #[n(10)]
    Share(#[n(0)] PartitionId, #[n(1)] ShareAction),
    /// An operation on a partition of the object catalog.
    #[n(11)]
    Object(#[n(0)] PartitionId, #[n(1)] alloc::boxed::Box<ObjectAction>),
    /// Return the bounds of the payload references in a partition. Only for brokers.
    #[n(12)]
    ReferenceBounds(#[n(0)] PartitionId),
    /// A request to the transaction coordinator that leads this partition.
    #[n(13)]
    Transaction(
        #[n(0)] PartitionId,
        #[n(1)] alloc::boxed::Box<TransactionRequest>,
    ),
    /// End a transaction in a partition. The response is that of a publish.
    #[n(14)]
    Marker(#[n(0)] PartitionId, #[n(1)] Marker),
    /// Find the first record that this fetch would deliver from each partition, without waiting for one. Only for brokers.
    #[n(15)]
    FindRecords(#[n(0)] Fetch),
    /// The publishes of one client request to partitions of this core. The shard passes them to its
    /// [`Intake`](crate::intake::Intake). The sender chooses the core, so that the move of one partition does not misdirect the
    /// others.
    #[n(16)]
    Publishes(#[n(0)] CoreIndex, #[n(1)] Vec<Publish>),
}

impl Request {
    /// The partition whose core serves the request, or the first if there are several.
    pub fn partition(&self) -> Option<PartitionId> {
        Some(match self {
            Self::Publish(publish) => publish.partition,
            Self::Publishes(_, publishes) => publishes.first()?.partition,
            Self::Fetch(fetch) | Self::FindRecords(fetch) => fetch.partitions.first()?.partition,
            Self::FindOffset(find) => find.partition,
            Self::FindEpochEnd(find) => find.partition,
            Self::Group(request) => request.coordinator,
            Self::ShareFetch(fetch) => *fetch.logs.first()?,
            Self::DescribePartition(partition)
            | Self::DescribeReplicas(partition)
            | Self::DeleteRecords(partition, _)
            | Self::Query(partition, _)
            | Self::Share(partition, _)
            | Self::Object(partition, _)
            | Self::ReferenceBounds(partition)
            | Self::Transaction(partition, _)
            | Self::Marker(partition, _) => *partition,
        })
    }

    /// Whether the request may be sent again when its outcome is unknown.
    pub fn retry_safety(&self) -> RetrySafety {
        match self {
            Self::Query(_, query) => query.rules().retry,
            Self::Group(request) => request.action.rules().retry,
            Self::Share(_, action) => action.rules().retry,
            Self::Object(_, action) => action.rules().retry,
            Self::Transaction(_, request) => request.action.rules().retry,
            Self::Fetch(_)
            | Self::FindOffset(_)
            | Self::FindEpochEnd(_)
            | Self::FindRecords(_)
            | Self::DescribePartition(_)
            | Self::DescribeReplicas(_)
            | Self::ReferenceBounds(_) => RetrySafety::ReadOnly,
            Self::ShareFetch(fetch) if fetch.lease.is_none() => RetrySafety::ReadOnly,
            Self::DeleteRecords(..) | Self::Marker(..) => RetrySafety::Idempotent,
            Self::Publish(_) | Self::Publishes(..) | Self::ShareFetch(_) => RetrySafety::Never,
        }
    }

    /// The publishes that the request carries.
    pub fn publishes(&self) -> &[Publish] {
        match self {
            Self::Publish(publish) => core::slice::from_ref(publish),
            Self::Publishes(_, publishes) => publishes,
            _ => &[],
        }
    }

    /// When a broker that sends this request at `now` considers it lost: ten seconds after its own timeout.
    pub fn response_deadline(&self, now: Monotonic) -> Monotonic {
        let timeout = match self {
            Self::Publish(publish) => publish.deadline,
            Self::Fetch(fetch) => fetch.wait_until,
            _ => now,
        };
        timeout.max(now).plus_ms(10_000)
    }
}

/// The results of several publishes, in their order.
pub type PublishResults = Vec<Result<Published, Rejection>>;

/// The results of a group of publishes, or an error that applies to all of them.
pub type GroupResult = Result<PublishResults, Rejection>;

/// A response, or an error that applies to the entire request.
pub type RequestResult = Result<Response, Rejection>;

/// The response to a [`Request`].
#[derive(Clone, Debug, Encode, Decode)]
pub enum Response {
    /// Response to [`Request::Publish`].
    #[n(0)]
    Published(#[n(0)] Published),
    /// Response to [`Request::Fetch`].
    #[n(1)]
    Fetched(#[n(0)] Vec<FetchedPartition>),
    /// Response to [`Request::FindOffset`].
    #[n(2)]
    OffsetFound(#[n(0)] FoundOffset),
    /// Response to [`Request::FindEpochEnd`]. `None` if the epoch history does not cover the epoch.
    #[n(3)]
    EpochEnd(#[n(0)] Option<EpochEnd>),
    /// Response to [`Request::DescribePartition`].
    #[n(4)]
    Partition(#[n(0)] PartitionDescription),
    /// Response to [`Request::Group`].
    #[n(5)]
    Group(#[n(0)] GroupResponse),
    /// Response to [`Request::DescribeReplicas`]: for the leader and each follower, the offset up
    /// to which it durably matches the leader's log, or `None` if it has not reported one.
    #[n(6)]
    Replicas(#[n(0)] Vec<(LogId, Option<Offset>)>),
    /// Response to [`Request::DeleteRecords`]: the new log start offset.
    #[n(7)]
    RecordsDeleted(#[n(0)] Offset),
    /// Response to [`Request::Query`].
    #[n(8)]
    Query(#[n(0)] QueryResponse),
    /// Response to [`Request::ShareFetch`].
    #[n(9)]
    ShareFetched(#[n(0)] Vec<ShareFetched>),
    /// Response to [`Request::Share`].
    #[n(10)]
    Share(#[n(0)] alloc::boxed::Box<ShareResponse>),
    /// Response to [`Request::Object`].
    #[n(11)]
    Object(#[n(0)] ObjectResponse),
    /// Response to [`Request::ReferenceBounds`].
    #[n(12)]
    ReferenceBounds(#[n(0)] ReferenceBounds),
    /// Response to [`Request::Transaction`].
    #[n(13)]
    Transaction(#[n(0)] TransactionResponse),
    /// Response to [`Request::FindRecords`]. Partitions that cannot be read are omitted.
    #[n(14)]
    RecordsFound(#[n(0)] Vec<NextRecord>),
    /// Response to [`Request::Publishes`].
    #[n(15)]
    PublishResults(#[n(0)] PublishResults),
}
