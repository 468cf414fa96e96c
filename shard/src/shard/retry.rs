//! Retries requests across leader changes.
//!
//! A partition may be new, have just lost its leader, or have a leader that has not yet learned of
//! its election. With retries, clients that cannot find leaders themselves see a short delay
//! instead of an error.

use std::rc::Rc;
use std::time::Duration;

use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{GroupAction, Request, RequestResult};
use corelog_engine::time::Monotonic;
use corelog_runtime::sleep;

use super::{PendingResponse, Shard};

/// How long a request is retried, in milliseconds. A failover usually takes less than a second.
pub const RETRY_TIMEOUT_MS: u64 = 5_000;

/// Delay before each retry.
pub const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Timeout for the best-effort wait in [`wait_for_leaders`].
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a pending request checks for a leader change.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An in-flight request that is retried after leader changes. It must be idempotent.
#[derive(Debug)]
pub struct RetriedRequest {
    partition: PartitionId,
    /// `None` on a standalone broker, where the leader cannot change.
    request: Option<Request>,
    pending: PendingResponse,
    /// The retry deadline. It is fixed when the request is sent, so requests sent together also
    /// time out together.
    deadline: Monotonic,
}

/// Whether the error resolves once the partition has a leader. A publish may have been stored
/// despite the error.
pub fn is_retriable(rejection: Rejection) -> bool {
    matches!(
        rejection,
        Rejection::NotLeader
            | Rejection::UnknownTopicOrPartition
            | Rejection::OffsetNotAvailable
            | Rejection::NotCoordinator
            | Rejection::CoordinatorLoading
            | Rejection::CoordinatorUnavailable
    )
}

/// Whether a request has no side effects. Retried fetches never wait for records.
fn is_read_only(request: &Request) -> bool {
    match request {
        Request::Fetch(_)
        | Request::FindOffset(_)
        | Request::FindEpochEnd(_)
        | Request::DescribePartition(_)
        | Request::DescribeReplicas(_)
        | Request::DescribeProducers(_) => true,
        Request::Group(group) => matches!(
            group.action,
            GroupAction::Describe | GroupAction::List | GroupAction::FetchOffsets(_)
        ),
        Request::Publish(_) | Request::DeleteRecords(..) => false,
    }
}

impl RetriedRequest {
    /// Sends a request to the leader of `partition`. If there is a leader, the request is enqueued
    /// before this returns, which preserves the order of calls.
    pub fn send(shard: &Rc<Shard>, partition: PartitionId, request: Request) -> Self {
        Self {
            partition,
            request: shard.settings().peers.is_some().then(|| request.clone()),
            pending: shard.send_to_leader(partition, request),
            deadline: shard.now().monotonic.plus_ms(RETRY_TIMEOUT_MS),
        }
    }

    /// Waits for the final response. A read-only request times out even if the leader does not
    /// respond. Other requests keep waiting, because the caller needs their outcome.
    pub async fn response(self, shard: &Rc<Shard>) -> RequestResult {
        let is_read_only = self.request.as_ref().is_some_and(is_read_only);
        // Expire slightly after the last retry, whose error is more informative than a timeout.
        let deadline = self.deadline.plus_ms(2 * RETRY_DELAY.as_millis() as u64);
        let remaining_ms = deadline.ms_since(shard.now().monotonic);
        let response = self.response_with_retries(shard);
        if !is_read_only {
            return response.await;
        }
        let timed_out = async {
            sleep(Duration::from_millis(remaining_ms)).await;
            Err(Rejection::NotLeader)
        };
        futures_lite::future::or(response, timed_out).await
    }

    async fn response_with_retries(self, shard: &Rc<Shard>) -> RequestResult {
        let Some(request) = self.request else {
            return self.pending.await;
        };
        let mut response = response_while_leader(shard, self.partition, self.pending).await;
        let is_known = || shard.image(|image| image.partition(self.partition).is_some());
        while response
            .as_ref()
            .is_err_and(|rejection| is_retriable(*rejection))
            && shard.now().monotonic < self.deadline
            && is_known()
        {
            sleep(RETRY_DELAY).await;
            let pending = shard.send_to_leader(self.partition, request.clone());
            response = response_while_leader(shard, self.partition, pending).await;
        }
        response
    }
}

/// Waits until every partition of a new topic has a leader, so that a publish right after creation
/// succeeds. The wait is bounded, because there may be thousands of partitions and one may depend
/// on an unavailable zone.
pub async fn wait_for_leaders(shard: &Rc<Shard>, topic: TopicId, partition_count: u32) {
    if shard.settings().peers.is_none() {
        return;
    }
    let all_have_leaders = async {
        for partition in (0..partition_count).map(PartitionIndex) {
            let partition = PartitionId { topic, partition };
            let request = Request::DescribePartition(partition);
            // A non-retriable error also comes from a leader.
            let _ = RetriedRequest::send(shard, partition, request)
                .response(shard)
                .await;
        }
    };
    futures_lite::future::or(all_have_leaders, sleep(LEADER_WAIT_TIMEOUT)).await;
}

/// Waits for a response, but fails if another leader is elected: a stalled broker never reports
/// that it lost leadership.
async fn response_while_leader(
    shard: &Rc<Shard>,
    partition: PartitionId,
    pending: PendingResponse,
) -> RequestResult {
    let owner = pending.owner();
    if owner.0 == shard.settings().broker {
        return pending.await;
    }
    let leader_changed = async {
        while shard
            .leader_of(partition)
            .is_none_or(|leader| leader == owner)
        {
            sleep(LEADER_POLL_INTERVAL).await;
        }
        Err(Rejection::NotLeader)
    };
    futures_lite::future::or(pending, leader_changed).await
}
