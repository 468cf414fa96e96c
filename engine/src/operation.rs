//! Typed operations: each request type is paired with its own response type.
//!
//! [`Request`] and [`Response`] are the envelopes that travel between cores and brokers. Callers use
//! the traits here instead of matching on them. Unwrapping is fallible because the response may come
//! from another broker.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::group::{GroupProgress, MemberHeartbeat, MemberStatus};
use crate::ids::{Generation, LogId, Offset, PartitionId};
use crate::objects::{
    AdoptObject, FindObject, FinishUpload, ListObjects, ObjectAction, ObjectInfo, ObjectResponse,
    OpenUpload, Session,
};
use crate::partition::query::QueryOperation;
use crate::rejection::Rejection;
use crate::request::{
    Commit, CommittedOffset, EpochEnd, FindEpochEnd, FindOffset, FoundOffset, GroupAction,
    GroupDescription, GroupResponse, Join, Joined, LeavingMember, MemberFence, OffsetFetch,
    PartitionDescription, Request, Response, Sync,
};
use crate::transaction::{
    ToCoordinator, TransactionOperation, TransactionRequest, TransactionalCommit, WriteMarker,
};

/// An idempotent request to the leader of one partition.
pub trait PartitionOperation {
    /// The result of a successful request.
    type Response;

    /// The target partition and the request envelope.
    fn into_request(self) -> (PartitionId, Request);

    /// Unwraps the response, or returns `None` if it belongs to another kind of request.
    fn response(response: Response) -> Option<Self::Response>;
}

/// A request to a group coordinator.
pub trait GroupOperation {
    /// The result of a successful request.
    type Response;

    /// The request envelope.
    fn into_action(self) -> GroupAction;

    /// Unwraps the response, or returns `None` if it belongs to another kind of request.
    fn response(response: GroupResponse) -> Option<Self::Response>;
}

/// Returns the offsets and size of a partition.
#[derive(Debug)]
pub struct DescribePartition(pub PartitionId);

/// Returns the match offset of each replica. See [`Response::Replicas`].
#[derive(Debug)]
pub struct DescribeReplicas(pub PartitionId);

/// Deletes the records before an offset (`None`: the high watermark). Returns the log start offset.
#[derive(Debug)]
pub struct DeleteRecords(pub PartitionId, pub Option<Offset>);

macro_rules! partition_operations {
    ($($name:ty => $variant:ident($response:ty), |$operation:pat_param| $request:expr;)*) => {$(
        impl PartitionOperation for $name {
            type Response = $response;

            fn into_request(self) -> (PartitionId, Request) {
                let $operation = self;
                $request
            }

            fn response(response: Response) -> Option<$response> {
                match response {
                    Response::$variant(response) => Some(response),
                    _ => None,
                }
            }
        }
    )*};
}

partition_operations! {
    FindOffset => OffsetFound(FoundOffset),
        |find| (find.partition, Request::FindOffset(find));
    FindEpochEnd => EpochEnd(Option<EpochEnd>),
        |find| (find.partition, Request::FindEpochEnd(find));
    DescribePartition => Partition(PartitionDescription),
        |Self(partition)| (partition, Request::DescribePartition(partition));
    DescribeReplicas => Replicas(Vec<(LogId, Option<Offset>)>),
        |Self(partition)| (partition, Request::DescribeReplicas(partition));
    DeleteRecords => RecordsDeleted(Offset),
        |Self(partition, before)| (partition, Request::DeleteRecords(partition, before));
}

impl<T: QueryOperation> PartitionOperation for T {
    type Response = T::Response;

    fn into_request(self) -> (PartitionId, Request) {
        let partition = self.partition();
        (partition, Request::Query(partition, T::QUERY))
    }

    fn response(response: Response) -> Option<T::Response> {
        match response {
            Response::Query(response) => T::from_response(response),
            _ => None,
        }
    }
}

impl<T: TransactionOperation> PartitionOperation for ToCoordinator<T> {
    type Response = T::Response;

    fn into_request(self) -> (PartitionId, Request) {
        let request = Box::new(TransactionRequest {
            tenant: self.tenant,
            id: self.id,
            action: self.operation.into_action(),
        });
        (
            self.coordinator,
            Request::Transaction(self.coordinator, request),
        )
    }

    fn response(response: Response) -> Option<T::Response> {
        match response {
            Response::Transaction(response) => T::response(response),
            _ => None,
        }
    }
}

impl PartitionOperation for WriteMarker {
    type Response = ();

    fn into_request(self) -> (PartitionId, Request) {
        let Self(partition, marker) = self;
        (partition, Request::Marker(partition, marker))
    }

    fn response(response: Response) -> Option<()> {
        matches!(response, Response::Published(_)).then_some(())
    }
}

macro_rules! object_operations {
    ($($name:ty, $action:ident => $response:ty, $arm:pat => $value:expr;)*) => {$(
        impl PartitionOperation for $name {
            type Response = $response;

            fn into_request(self) -> (PartitionId, Request) {
                let catalog = self.catalog;
                (catalog, Request::Object(catalog, Box::new(ObjectAction::$action(self))))
            }

            fn response(response: Response) -> Option<$response> {
                match response {
                    Response::Object($arm) => Some($value),
                    _ => None,
                }
            }
        }
    )*};
}

object_operations! {
    OpenUpload, Open => Session, ObjectResponse::Opened(session) => session;
    FinishUpload, Finish => (), ObjectResponse::Done => ();
    FindObject, Find => (), ObjectResponse::Done => ();
    AdoptObject, Adopt => (), ObjectResponse::Done => ();
    ListObjects, List => Vec<ObjectInfo>, ObjectResponse::Listed(objects) => objects;
}

/// See [`GroupAction::JoinIncrementally`].
#[derive(Debug)]
pub struct JoinIncrementally(pub Join);

/// Renews a member's session.
#[derive(Debug)]
pub struct Heartbeat(pub MemberFence);

/// Removes members from a group. Returns one result per member.
#[derive(Debug)]
pub struct Leave(pub Vec<LeavingMember>);

/// Returns a group's state and members. An unknown group is `Dead`.
#[derive(Clone, Debug)]
pub struct DescribeGroup;

/// Durably creates a share group, unless it exists. Fails with [`Rejection::WrongGroupType`] if a
/// group of another type has the id.
#[derive(Clone, Debug)]
pub struct ClaimShareGroup;

/// Removes an empty group and its offsets.
#[derive(Clone, Debug)]
pub struct DeleteGroup;

/// Deletes committed offsets.
#[derive(Debug)]
pub struct DeleteOffsets {
    /// The generation in which no member subscribes to these topics, or `None` for an empty group.
    pub generation: Option<Generation>,
    /// The partitions whose offsets are deleted.
    pub partitions: Vec<PartitionId>,
}

/// Describes the added partitions that are withheld from a group.
#[derive(Debug)]
pub struct DescribeProgress;

/// The response to [`Join`].
#[derive(Debug)]
pub enum JoinOutcome {
    /// The member has joined.
    Joined(Joined),
    /// The client must join again with this member id (KIP-394).
    MemberIdRequired(String),
}

/// The response to [`Sync`].
#[derive(Debug)]
pub struct Synced {
    /// The member's assignment.
    pub assignment: Bytes,
    /// The group's protocol type.
    pub protocol_type: String,
    /// The chosen protocol.
    pub protocol: String,
}

/// The result for each partition of a commit or an offset deletion.
pub type PartitionResults = Vec<(PartitionId, Result<(), Rejection>)>;

macro_rules! group_operations {
    ($($name:ty => $response:ty, |$operation:pat_param| $action:expr, $($arm:pat => $value:expr),+;)*) => {$(
        impl GroupOperation for $name {
            type Response = $response;

            fn into_action(self) -> GroupAction {
                let $operation = self;
                $action
            }

            fn response(response: GroupResponse) -> Option<$response> {
                match response {
                    $($arm => Some($value),)+
                    _ => None,
                }
            }
        }
    )*};
}

group_operations! {
    Join => JoinOutcome, |join| GroupAction::Join(join),
        GroupResponse::Joined(joined) => JoinOutcome::Joined(joined),
        GroupResponse::MemberIdRequired(id) => JoinOutcome::MemberIdRequired(id);
    JoinIncrementally => Joined, |Self(join)| GroupAction::JoinIncrementally(join),
        GroupResponse::Joined(joined) => joined;
    Sync => Synced, |sync| GroupAction::Sync(sync),
        GroupResponse::Synced { assignment, protocol_type, protocol } =>
            Synced { assignment, protocol_type, protocol };
    Heartbeat => (), |Self(fence)| GroupAction::Heartbeat(fence),
        GroupResponse::Heartbeat => ();
    MemberHeartbeat => MemberStatus, |heartbeat| GroupAction::MemberHeartbeat(heartbeat.into()),
        GroupResponse::MemberStatus(status) => status;
    ClaimShareGroup => (), |_| GroupAction::ClaimShareGroup,
        GroupResponse::Claimed => ();
    Leave => Vec<Result<(), Rejection>>, |Self(members)| GroupAction::Leave(members),
        GroupResponse::Left(results) => results;
    Commit => PartitionResults, |commit| GroupAction::Commit(commit),
        GroupResponse::Committed(results) => results;
    TransactionalCommit => PartitionResults, |commit| GroupAction::CommitInTransaction(commit.into()),
        GroupResponse::Committed(results) => results;
    OffsetFetch => Vec<CommittedOffset>, |fetch| GroupAction::FetchOffsets(fetch),
        GroupResponse::Offsets(offsets) => offsets;
    DescribeGroup => GroupDescription, |_| GroupAction::Describe,
        GroupResponse::Described(description) => description;
    DescribeProgress => GroupProgress, |_| GroupAction::DescribeProgress,
        GroupResponse::Progress(progress) => progress;
    DeleteGroup => (), |_| GroupAction::Delete,
        GroupResponse::Deleted => ();
    DeleteOffsets => PartitionResults, |delete| match delete.generation {
            None => GroupAction::DeleteOffsets(delete.partitions),
            Some(generation) => GroupAction::DeleteUnsubscribedOffsets(generation, delete.partitions),
        },
        GroupResponse::OffsetsDeleted(results) => results;
}
