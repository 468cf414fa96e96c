//! Translates the calls of the subsystems into a [`Request`], and the [`Response`] back into their own types.

use crate::group::{ProbeRequest, ProbeResponse};
use crate::ids::PartitionId;
use crate::objects::{self, CatalogCall};
use crate::partition::query::{Query, QueryResponse};
use crate::rejection::Rejection;
use crate::request::{GroupAction, GroupRequest, Request, RequestResult, Response};
use crate::share::{self, ShareCall};
use crate::transaction::MarkerCall;

/// The requests that one subsystem sends to partition leaders.
pub(super) trait Call {
    /// The responses that it can receive.
    type Response;

    fn into_request(self, target: PartitionId) -> Request;

    /// Returns `None` if the response belongs to none of these requests.
    fn response(response: Response) -> Option<Self::Response>;

    /// A peer may send any response. A foreign one leaves the outcome unknown, like a timeout.
    fn result(result: RequestResult) -> Result<Self::Response, Rejection> {
        Self::response(result?).ok_or(Rejection::RequestTimedOut)
    }
}

impl Call for ProbeRequest {
    type Response = ProbeResponse;

    fn into_request(self, target: PartitionId) -> Request {
        match self {
            Self::FindOffset(find) => Request::FindOffset(find),
            Self::DescribeReaders => Request::Query(target, Query::DescribeReaders),
            Self::FindRecords(fetch) => Request::FindRecords(fetch),
        }
    }

    fn response(response: Response) -> Option<ProbeResponse> {
        Some(match response {
            Response::OffsetFound(found) => ProbeResponse::OffsetFound(found),
            Response::Query(QueryResponse::DescribeReaders(recent)) => {
                ProbeResponse::Readers(recent)
            }
            Response::RecordsFound(found) => ProbeResponse::RecordsFound(found),
            _ => return None,
        })
    }
}

impl Call for ShareCall {
    type Response = share::CallResponse;

    fn into_request(self, target: PartitionId) -> Request {
        match self {
            Self::Fetch(fetch) => Request::Fetch(fetch),
            Self::Publish(publish) => Request::Publish(publish),
            Self::DescribePartition => Request::DescribePartition(target),
            Self::FindVoids(end) => Request::Query(target, Query::FindVoids(end)),
            Self::RefusePublishes(holder) => Request::Query(target, Query::RefusePublishes(holder)),
            Self::Share(action) => Request::Share(target, action),
        }
    }

    fn response(response: Response) -> Option<share::CallResponse> {
        Some(match response {
            Response::Fetched(partitions) => share::CallResponse::Fetched(partitions),
            Response::Published(_) => share::CallResponse::Published,
            Response::Partition(description) => share::CallResponse::Partition(description),
            Response::Query(QueryResponse::FindVoids(voids)) => share::CallResponse::Voids(voids),
            Response::Query(QueryResponse::RefusePublishes(())) => share::CallResponse::Refusing,
            Response::Share(response) => share::CallResponse::Share(response),
            _ => return None,
        })
    }
}

impl Call for CatalogCall {
    type Response = objects::CallResponse;

    fn into_request(self, target: PartitionId) -> Request {
        match self {
            Self::Fetch(fetch) => Request::Fetch(fetch),
            Self::ReferenceBounds => Request::ReferenceBounds(target),
            Self::Share(action) => Request::Share(target, action),
        }
    }

    fn response(response: Response) -> Option<objects::CallResponse> {
        Some(match response {
            Response::Fetched(partitions) => objects::CallResponse::Fetched(partitions),
            Response::ReferenceBounds(bounds) => objects::CallResponse::ReferenceBounds(bounds),
            Response::Share(response) => objects::CallResponse::Share(response),
            _ => return None,
        })
    }
}

impl Call for MarkerCall {
    type Response = ();

    fn into_request(self, target: PartitionId) -> Request {
        match self.group {
            None => Request::Marker(target, self.marker),
            Some(group) => Request::Group(GroupRequest {
                coordinator: target,
                group,
                action: GroupAction::EndTransaction(self.marker),
                tenant: Some(self.tenant),
            }),
        }
    }

    fn response(response: Response) -> Option<()> {
        matches!(response, Response::Published(_) | Response::Group(_)).then_some(())
    }
}
