//! The per-request context. Gives a handler access to the principal, the body, topic lookup and
//! other cores.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_engine::admission::{Action, Principal, RequestClass, authorize};
use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{Image, Topic};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    GroupAction, GroupRequest, GroupResponse, PartitionDescription, Request, RequestResult,
    Response,
};
use corelog_net::http::Problem;
use corelog_runtime::core::blocking;
use corelog_runtime::timeout;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};

use super::body::{BodyLimits, read_body};
use crate::reservation::Reservation;
use crate::shard::Shard;
use crate::shard::retry::RetriedRequest;

/// Maximum in-flight cross-core requests per HTTP request. All senders share a core's inbox, which
/// holds [`crate::mesh::INBOX_MESSAGES_MAX`] messages.
const IN_FLIGHT_REQUESTS_MAX: usize = 1_000;

/// Maximum bytes processed without yielding. More would delay the core's other connections.
pub(super) const INLINE_WORK_BYTES_MAX: usize = 512 << 10;

/// The body of a rejected request is drained up to this size. A larger body closes the connection.
const DRAIN_BYTES_MAX: u64 = 256 << 10;

/// Timeout for draining the body of a rejected request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    static REQUEST_COUNTER: Cell<u32> = const { Cell::new(0) };
}

/// Increments and returns a wrapping per-core counter, used for round-robin choices.
pub(super) fn next_request_number() -> u32 {
    REQUEST_COUNTER.with(|counter| {
        counter.set(counter.get().wrapping_add(1));
        counter.get()
    })
}

/// The state of one in-flight request.
pub(super) struct RequestContext {
    /// The core that serves the connection.
    pub(super) shard: Rc<Shard>,
    /// The identity of the caller.
    pub(super) principal: Principal,
    /// The client's IP address.
    pub(super) client: IpAddr,
    /// The request headers.
    pub(super) headers: HeaderMap,
    /// The body, until it is read.
    pub(super) body: Option<(Incoming, BodyLimits)>,
    /// Whether part of the body may be unread. If so, the response carries `Connection: close`.
    pub(super) has_unread_body: bool,
    /// Memory reserved for the request body.
    pub(super) body_reservation: Option<Reservation>,
    /// Memory reserved for the response until it is sent.
    pub(super) response_reservation: Option<Reservation>,
}

/// The topic metadata that handlers need.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopicInfo {
    /// The topic id, which changes when a topic is recreated.
    pub(super) id: TopicId,
    /// The partition count.
    pub(super) partitions: u32,
}

impl RequestContext {
    /// Returns the value of a request header.
    pub(super) fn header(&self, name: HeaderName) -> Option<&[u8]> {
        self.headers.get(name).map(HeaderValue::as_bytes)
    }

    /// Checks that the principal may perform `action`.
    pub(super) fn authorize(&self, action: Action<'_>) -> Result<(), Problem> {
        Ok(authorize(&self.principal, action)?)
    }

    /// Applies admission control to `load`.
    pub(super) fn admit(&self, load: RequestClass) -> Result<(), Problem> {
        Ok(self.shard.admit(load)?)
    }

    /// Reads the body, reserving `memory_factor` times its size for processing.
    pub(super) async fn read_body(&mut self, memory_factor: usize) -> Result<Bytes, Problem> {
        let Some((body, mut limits)) = self.body.take() else {
            return Ok(Bytes::new());
        };
        limits.memory_factor = memory_factor;
        let read = read_body(&self.shard, body, &limits).await?;
        self.body_reservation = Some(read.reservation);
        self.has_unread_body = false;
        Ok(read.bytes)
    }

    /// Discards a small unread body, so that the connection can be reused after an error response.
    pub(super) async fn drain_body(&mut self) {
        let Some((mut body, limits)) = self.body.take() else {
            return;
        };
        if limits
            .content_length
            .is_none_or(|bytes| bytes > DRAIN_BYTES_MAX)
        {
            return;
        }
        let drain = async {
            while let Some(Ok(_)) = body.frame().await {}
            body.is_end_stream()
        };
        self.has_unread_body = !timeout(DRAIN_TIMEOUT, drain).await.unwrap_or(false);
    }

    /// Calls `read` with the metadata image and the caller's tenant.
    pub(super) fn image<T>(&self, read: impl FnOnce(&Image, &str) -> T) -> T {
        self.shard
            .image(|image| read(image, &self.principal.tenant))
    }

    /// Looks up a topic by name in the caller's tenant.
    pub(super) fn topic(&self, name: &str) -> Result<TopicInfo, Rejection> {
        self.image(|image, tenant| image.topic_named(tenant, name).map(topic_info))
            .ok_or(Rejection::UnknownTopicOrPartition)
    }

    /// Looks up a partition by topic name and index.
    pub(super) fn partition(
        &self,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<PartitionId, Rejection> {
        let topic = self.topic(topic)?;
        if partition.get() >= topic.partitions {
            return Err(Rejection::UnknownTopicOrPartition);
        }
        Ok(PartitionId {
            topic: topic.id,
            partition,
        })
    }

    /// Sends a request to each partition's leader. Returns the responses in the order of
    /// `partitions`.
    pub(super) async fn request_each(
        &self,
        partitions: &[PartitionId],
        request: impl Fn(PartitionId) -> Request,
    ) -> Vec<RequestResult> {
        let mut responses = Vec::with_capacity(partitions.len());
        for chunk in partitions.chunks(IN_FLIGHT_REQUESTS_MAX) {
            let send =
                |&partition| RetriedRequest::send(&self.shard, partition, request(partition));
            let pending: Vec<RetriedRequest> = chunk.iter().map(send).collect();
            for pending in pending {
                responses.push(pending.response(&self.shard).await);
            }
        }
        responses
    }

    /// Returns the offsets and size of each partition, in the order of `partitions`.
    pub(super) async fn describe_partitions(
        &self,
        partitions: &[PartitionId],
    ) -> Vec<Result<PartitionDescription, Rejection>> {
        let responses = self
            .request_each(partitions, Request::DescribePartition)
            .await;
        let descriptions = responses.into_iter().map(|response| match response? {
            Response::Partition(description) => Ok(description),
            _ => Err(Rejection::UnknownTopicOrPartition),
        });
        descriptions.collect()
    }

    /// Sends a request to the group's coordinator.
    pub(super) async fn request_group(
        &self,
        group: &str,
        action: GroupAction,
    ) -> Result<GroupResponse, Rejection> {
        let coordinator = self
            .shard
            .image(|image| image.group_coordinator(group))
            .ok_or(Rejection::CoordinatorUnavailable)?;
        let request = GroupRequest {
            coordinator,
            group: group.to_owned(),
            action,
        };
        let pending = RetriedRequest::send(&self.shard, coordinator, Request::Group(request));
        match pending.response(&self.shard).await? {
            Response::Group(response) => Ok(response),
            _ => Err(Rejection::CoordinatorUnavailable),
        }
    }
}

fn topic_info(topic: &Topic) -> TopicInfo {
    TopicInfo {
        id: topic.id,
        partitions: topic.partition_count(),
    }
}

/// Runs `work` inline, or on the blocking pool if it processes enough bytes to stall the reactor.
pub(super) async fn offload_if_large<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if bytes > INLINE_WORK_BYTES_MAX {
        blocking(work).await
    } else {
        work()
    }
}
