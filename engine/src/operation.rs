//! Typed operations: each request type is paired with its own response type.
//!
//! [`Request`] and [`Response`] are the envelopes that travel between cores and brokers. Callers use
//! the traits here instead of matching on them. Unwrapping is fallible because the response may come
//! from another broker.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::ids::{LogId, Offset, PartitionId};
use crate::objects::{ObjectAction, ObjectResponse};
use crate::partition::query::{Query, QueryResponse};
use crate::request::{
    EpochEnd, FindEpochEnd, FindOffset, FoundOffset, GroupAction, PartitionDescription, Request,
    Response,
};
use crate::transaction::{ToCoordinator, TransactionAction, TransactionRequest, WriteMarker};

pub use crate::request_table::{LogRules, Operation, RetrySafety, Rules, Table};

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
pub trait GroupOperation: Operation<Action = GroupAction> {}

impl<T: Operation<Action = GroupAction>> GroupOperation for T {}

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

/// An operation of a [`LeaderAction`], for the leader of this partition.
#[derive(Debug)]
pub struct ToLeader<T>(pub PartitionId, pub T);

/// A table of requests whose only address is a partition.
pub trait LeaderAction: Table {
    /// The request envelope.
    fn into_request(self, partition: PartitionId) -> Request;

    /// Unwraps the response, or returns `None` if it belongs to another table.
    fn responses(response: Response) -> Option<Self::Responses>;
}

impl LeaderAction for Query {
    fn into_request(self, partition: PartitionId) -> Request {
        Request::Query(partition, self)
    }

    fn responses(response: Response) -> Option<QueryResponse> {
        match response {
            Response::Query(response) => Some(response),
            _ => None,
        }
    }
}

impl LeaderAction for ObjectAction {
    fn into_request(self, catalog: PartitionId) -> Request {
        Request::Object(catalog, Box::new(self))
    }

    fn responses(response: Response) -> Option<ObjectResponse> {
        match response {
            Response::Object(response) => Some(response),
            _ => None,
        }
    }
}

impl<T: Operation<Action: LeaderAction>> PartitionOperation for ToLeader<T> {
    type Response = T::Response;

    fn into_request(self) -> (PartitionId, Request) {
        let Self(partition, operation) = self;
        (partition, operation.into_action().into_request(partition))
    }

    fn response(response: Response) -> Option<T::Response> {
        T::response(<T::Action as LeaderAction>::responses(response)?)
    }
}

impl<T: Operation<Action = TransactionAction>> PartitionOperation for ToCoordinator<T> {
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
