//! Chooses the core that serves a request, retries across leader changes and bounds fan-out.

use std::pin::Pin;
use std::time::Duration;

use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::{Image, Topic};
use corelog_engine::operation::RetrySafety;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, RequestResult};
use corelog_engine::time::Monotonic;
use corelog_runtime::sleep;
use corelog_runtime::tenants::{ENTRIES_PER_POLL, collect_yielding, consume_budget};
use futures_lite::future::or;

use super::Service;
use super::request_rules::topic_checks;
use crate::forwarding::Origin;
use crate::mesh::Owner;
use crate::shard::PendingResponse;

/// Maximum in-flight requests to cores per operation. All senders share a core's inbox, which holds
/// [`crate::mesh::INBOX_MESSAGES_MAX`] messages.
pub const IN_FLIGHT_REQUESTS_MAX: usize = 1_000;

/// How long a request is retried, in milliseconds. A failover usually takes less than a second.
pub(crate) const RETRY_TIMEOUT_MS: u64 = 5_000;

/// Delay before each retry.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(20);

/// How often a pending request checks for a leader change.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Where a service sends requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// To the replicas of this broker. Other partitions fail with `NotLeader`, and the client finds
    /// their leader itself.
    Broker,
    /// Like `Broker`, but only to the cores of this virtual node.
    VirtualNode(u16),
    /// To the leader on any broker. Idempotent requests are retried while a partition is new or fails
    /// over, so the client sees a short delay instead of an error.
    Cluster,
    /// Like `Cluster`, but fails immediately if a partition has no leader.
    ClusterWithoutRetries,
}

/// On whose behalf a request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Requester {
    /// The principal. Each retry and the receiving broker authorize the request again.
    Client,
    /// The broker, which undoes its own work for the principal.
    Broker,
}

impl Service {
    /// Whether this service's routing reaches a replica of `partition`.
    pub fn serves(&self, partition: PartitionId) -> bool {
        self.find_owner(partition).is_ok()
    }

    /// Whether the broker runs without a cluster, and therefore without a controller.
    pub fn is_standalone(&self) -> bool {
        self.shard.settings().peers.is_none()
    }

    /// The partition of the offsets topic that stores a group. It depends only on the name, and
    /// therefore reveals nothing.
    pub fn coordinator(&self, group: &str) -> Result<PartitionId, Rejection> {
        let coordinator = self.shard.image(|image| image.group_coordinator(group));
        coordinator.ok_or(Rejection::CoordinatorUnavailable)
    }

    /// The partitions of an internal topic whose leaders the routing policy reaches.
    pub(crate) fn reachable_coordinators(
        &self,
        topic: fn(&Image) -> Option<&Topic>,
    ) -> Vec<PartitionId> {
        let is_local = matches!(self.routing, Routing::Broker | Routing::VirtualNode(_));
        let broker = self.shard.settings().broker;
        self.shard.image(|image| {
            let partitions = topic(image).into_iter().flat_map(Topic::iter);
            let reachable = partitions.filter(|(id, partition)| {
                !is_local || partition.leader == broker && self.serves(*id)
            });
            reachable.map(|(id, _)| id).collect()
        })
    }

    /// The broker and core that serve a partition, according to the local metadata image.
    pub(crate) fn find_owner(&self, id: PartitionId) -> Result<Owner, Rejection> {
        let settings = self.shard.settings();
        self.shard.image(|image| {
            let partition = image
                .partition(id)
                .ok_or(Rejection::UnknownTopicOrPartition)?;
            let local = partition.replica_on(settings.broker);
            let replica = match self.routing {
                Routing::Broker => local,
                Routing::VirtualNode(node) => {
                    local.filter(|owner| owner.core.get() % settings.virtual_nodes.max(1) == node)
                }
                // Without a leader, the local replica returns the appropriate error.
                Routing::Cluster | Routing::ClusterWithoutRetries => {
                    image.active_leader(partition).or(local)
                }
            };
            let replica = replica.ok_or(Rejection::NotLeader)?;
            Ok(Owner {
                broker: replica.broker,
                core: replica.core,
            })
        })
    }

    /// Whether requests are retried. The leader never changes on a standalone broker.
    pub(crate) fn retries(&self) -> bool {
        self.routing == Routing::Cluster && !self.is_standalone()
    }

    /// The service for the same principal that reaches every broker (invariant 2).
    pub(crate) fn across_cluster(&self) -> Self {
        match self.routing {
            Routing::ClusterWithoutRetries => self.clone(),
            _ => self.with_routing(Routing::Cluster),
        }
    }

    /// Enqueues an authorized request once.
    fn send(
        &self,
        requester: Requester,
        partition: PartitionId,
        request: Request,
    ) -> PendingResponse {
        let origin = match requester {
            Requester::Client => self.request_origin(),
            Requester::Broker => Origin::Broker(self.principal.tenant_id),
        };
        match self.find_owner(partition) {
            Ok(owner) => self.shard.send_from(origin, owner, request),
            Err(rejection) => PendingResponse::rejected(rejection),
        }
    }

    /// On whose behalf this service forwards requests.
    pub(crate) fn request_origin(&self) -> Origin<'_> {
        match &self.fence {
            Some(fence) => Origin::Mirror(&self.principal, fence),
            None => Origin::Client(&self.principal),
        }
    }

    /// Authorizes a request and passes it to [`Self::send_with_retries`]. If it lists more topics than
    /// one poll may check, both happen only when the future is polled.
    pub(crate) fn authorize_and_send(
        &self,
        partition: PartitionId,
        request: Request,
    ) -> Result<impl Future<Output = RequestResult> + use<>, Rejection> {
        let lists_many_topics = topic_checks(&request).nth(ENTRIES_PER_POLL).is_some();
        let sending = if lists_many_topics {
            self.authorize_operation(&request)?;
            let service = self.clone();
            Sending::Deferred(Box::pin(async move {
                for check in topic_checks(&request) {
                    consume_budget().await;
                    service.check_topic(check)?;
                }
                // The principal may have lost its rights in the meantime.
                service.authorize_operation(&request)?;
                service.send_with_retries(partition, request).await
            }))
        } else {
            self.authorize_request(&request)?;
            self.start_sending(Requester::Client, partition, request)
        };
        Ok(sending.response())
    }

    /// Enqueues an authorized, idempotent request, and retries it if the routing policy allows.
    pub(crate) fn send_with_retries(
        &self,
        partition: PartitionId,
        request: Request,
    ) -> impl Future<Output = RequestResult> + use<> {
        self.start_sending(Requester::Client, partition, request)
            .response()
    }

    /// Like [`Self::send_with_retries`], for a request that must succeed even if the principal has lost its rights.
    /// It must not contain input from the client.
    pub(crate) fn send_as_broker(
        &self,
        partition: PartitionId,
        request: Request,
    ) -> impl Future<Output = RequestResult> + use<> {
        self.start_sending(Requester::Broker, partition, request)
            .response()
    }

    fn start_sending(
        &self,
        requester: Requester,
        partition: PartitionId,
        request: Request,
    ) -> Sending {
        // A retry log, the object catalog or a transaction coordinator must also load on a standalone broker.
        let may_be_loading = self.routing == Routing::Cluster
            && matches!(
                request,
                Request::Share(..) | Request::Object(..) | Request::Transaction(..)
            );
        if !may_be_loading && !self.retries() {
            return Sending::Once(self.send(requester, partition, request));
        }
        let retry = Box::new(Retry {
            service: self.clone(),
            requester,
            partition,
            request: request.clone(),
            deadline: self.shard.now().monotonic.plus_ms(RETRY_TIMEOUT_MS),
        });
        Sending::Retried(retry, self.send(requester, partition, request))
    }
}

/// A request on its way to a core. Its large parts are boxed, because every future that calls the
/// service contains it, and many wait in a fan-out.
enum Sending {
    Once(PendingResponse),
    Retried(Box<Retry>, PendingResponse),
    /// Not authorized or enqueued yet.
    Deferred(Pin<Box<dyn Future<Output = RequestResult>>>),
}

impl Sending {
    async fn response(self) -> RequestResult {
        match self {
            Self::Once(pending) => pending.await,
            Self::Retried(retry, pending) => retry.boxed_response(pending).await,
            Self::Deferred(response) => response.await,
        }
    }
}

/// The state needed to resend a request after a leader change.
struct Retry {
    service: Service,
    requester: Requester,
    partition: PartitionId,
    request: Request,
    /// Fixed when the request is first sent, so requests sent together also time out together.
    deadline: Monotonic,
}

impl Retry {
    /// Erases the type of [`Self::response`], so that its code is not repeated in each caller.
    fn boxed_response(
        self,
        pending: PendingResponse,
    ) -> Pin<Box<dyn Future<Output = RequestResult>>> {
        Box::pin(self.response(pending))
    }

    /// Waits for the final response. A read-only request times out even if the leader does not
    /// respond. Other requests keep waiting, because the caller needs their outcome.
    async fn response(self, mut pending: PendingResponse) -> RequestResult {
        let shard = &self.service.shard;
        let response = async {
            loop {
                match self.response_while_leader(pending).await {
                    Err(rejection) if self.should_retry(rejection) => sleep(RETRY_DELAY).await,
                    response => return response,
                }
                if self.requester == Requester::Client {
                    self.service.authorize_request(&self.request)?;
                }
                pending = self
                    .service
                    .send(self.requester, self.partition, self.request.clone());
            }
        };
        if self.request.retry_safety() != RetrySafety::ReadOnly {
            return response.await;
        }
        let timed_out = async {
            // Expire slightly after the last retry, whose error is more informative than a timeout.
            let deadline = self.deadline.plus_ms(2 * RETRY_DELAY.as_millis() as u64);
            let remaining_ms = deadline.ms_since(shard.now().monotonic);
            sleep(Duration::from_millis(remaining_ms)).await;
            Err(Rejection::NotLeader)
        };
        or(response, timed_out).await
    }

    fn should_retry(&self, rejection: Rejection) -> bool {
        let shard = &self.service.shard;
        let is_safe = match (&self.request, rejection) {
            // The retry log has not applied the action.
            (Request::Share(..), Rejection::CoordinatorLoading | Rejection::Overloaded) => true,
            // After a timeout or a leader change, the request may have been applied despite the error.
            _ if self.request.retry_safety() == RetrySafety::Never => false,
            (Request::Share(..), Rejection::RequestTimedOut) => true,
            (Request::Object(..), Rejection::RequestTimedOut | Rejection::CatalogUnavailable) => {
                true
            }
            (Request::Transaction(..), _) => rejection.is_retriable(),
            _ => is_retriable(rejection),
        };
        // A leader whose metadata is behind soon learns of a new partition, but a deleted one never comes back.
        is_safe
            && shard.now().monotonic < self.deadline
            && shard.image(|image| image.partition(self.partition).is_some())
    }

    /// Waits for a response, but fails if another leader is elected: a stalled broker never reports
    /// that it lost leadership.
    async fn response_while_leader(&self, pending: PendingResponse) -> RequestResult {
        let owner = pending.owner();
        // A replica on this broker applies the same metadata, and reports a leader change itself.
        if owner.broker == self.service.shard.settings().broker {
            return pending.await;
        }
        let leader_changed = async {
            while self.service.find_owner(self.partition).unwrap_or(owner) == owner {
                sleep(LEADER_POLL_INTERVAL).await;
            }
            Err(Rejection::NotLeader)
        };
        or(pending, leader_changed).await
    }
}

/// Whether the error resolves once the partition has a leader with current metadata. A publish may
/// have been stored despite the error.
pub fn is_retriable(rejection: Rejection) -> bool {
    matches!(
        rejection,
        Rejection::NotLeader
            | Rejection::UnknownTopicOrPartition
            | Rejection::CredentialsStale
            | Rejection::OffsetNotAvailable
            | Rejection::NotCoordinator
            | Rejection::CoordinatorLoading
            | Rejection::CoordinatorUnavailable
    )
}

/// Calls `send` for each item, with at most `limit` responses outstanding, and returns the responses
/// in order. `send` must enqueue its request before it returns, or the requests run sequentially.
pub(crate) async fn fan_out<T, F: Future>(
    limit: usize,
    items: impl IntoIterator<Item = T>,
    send: impl FnMut(T) -> F,
) -> Vec<F::Output> {
    let mut requests = items.into_iter().map(send);
    let mut responses = Vec::new();
    loop {
        let in_flight: Vec<F> = collect_yielding(requests.by_ref().take(limit)).await;
        if in_flight.is_empty() {
            return responses;
        }
        for pending in in_flight {
            responses.push(pending.await);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    #[test]
    fn fan_out_bounds_requests_in_flight_and_keeps_order() {
        let in_flight = &Cell::new(0);
        let peak = Cell::new(0);
        let responses = futures_lite::future::block_on(super::fan_out(4, 0..10, |item| {
            in_flight.set(in_flight.get() + 1);
            peak.set(peak.get().max(in_flight.get()));
            async move {
                in_flight.set(in_flight.get() - 1);
                item
            }
        }));
        assert_eq!((responses, peak.get()), (Vec::from_iter(0..10), 4));
    }

    #[test]
    fn fan_out_yields_although_every_response_is_ready() {
        use futures_lite::future::{block_on, poll_once};
        let all = super::fan_out(4, 0..10_000, std::future::ready);
        assert_eq!(block_on(poll_once(all)), None);
    }
}
