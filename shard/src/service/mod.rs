//! The service layer: the operations that clients can perform, independent of their protocol.
//!
//! The Kafka and HTTP adapters decode a request, call a [`Service`] and encode the result. The
//! service authorizes the operation, admits it, routes its parts to the cores that own the data and
//! merges their responses.
//!
//! Invariants:
//! 1. Adapters reach cores, the control plane and the metadata image only through this module.
//!    `tests/architecture/src/rules.rs` enforces this.
//! 2. Every operation is authorized on the core that received it, before any part of it is sent.
//!    Holding a [`PartitionId`] grants no access. It is authorized again by a broker to which it is
//!    forwarded, before a retry, and after a wait for records or for a rebalance.
//! 3. Fan-out is bounded. A fetch sends one request per core, the batches of a produce request count
//!    against the memory budget, and other operations use [`routing::fan_out`].
//! 4. A method that returns `impl Future` enqueues its request before it returns, so a core receives
//!    such requests in the order of the calls. An `async fn` sends nothing until it is polled, and
//!    neither does a request that lists hundreds of topics, because it yields while it is authorized.

mod access;
mod routing;
mod produce;
mod fetch;
mod payloads;
mod transfers;
mod share;
mod share_fetch;
mod quotas;
mod groups;
mod transactions;
mod lag;
mod tenants;
mod subscriptions;
mod users;
mod dead_letters;
mod redrives;
mod topics;
mod cluster;
mod store;
mod mirror_fence;

use std::rc::Rc;

use corelog_engine::admission::{RequestClass, admit};
use corelog_engine::catalog::{TopicRef, resolve_partition};
use corelog_engine::fairness::Share;
use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::Topic;
use corelog_engine::operation::{DescribePartition, PartitionOperation};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{PartitionDescription, Request};
use corelog_engine::tenant::{Principal, Tenant, TopicAccess};
use corelog_net::http::payloads::Grant;
use corelog_net::peer::forward::MirrorFence;

use self::routing::fan_out;
use crate::counters::AdmissionRejection;
use crate::quotas::Meter;
use crate::shard::Shard;

pub use self::fetch::{Delivery, FetchParameters};
pub use self::groups::Positions;
pub use self::lag::{NextRecords, ReadPosition, ShareStatuses};
pub use self::produce::{PendingPublish, Produce};
pub use self::routing::{IN_FLIGHT_REQUESTS_MAX, Routing};
pub use self::share_fetch::{Leases, ShareFetchParameters};
pub use self::subscriptions::Start;
pub use self::transactions::TransactionFilter;
pub use self::transfers::{Download, Upload};

/// Performs operations on behalf of one principal. Cloning does not allocate.
#[derive(Clone)]
pub struct Service {
    shard: Rc<Shard>,
    principal: Rc<Principal>,
    meter: Rc<Meter>,
    routing: Routing,
    /// Set if a signed URL takes the place of credentials.
    grant: Option<Rc<Grant>>,
    /// Set for the writes of a mirror to a group.
    fence: Option<Rc<MirrorFence>>,
}

impl Service {
    /// The service for an authenticated client.
    pub fn new(shard: &Rc<Shard>, principal: Principal, routing: Routing) -> Self {
        Self {
            shard: Rc::clone(shard),
            meter: Rc::new(Meter::new(shard, principal.tenant_id)),
            principal: Rc::new(principal),
            routing,
            grant: None,
            fence: None,
        }
    }

    /// The service for the same principal with another routing policy.
    pub fn with_routing(&self, routing: Routing) -> Self {
        Self {
            routing,
            ..self.clone()
        }
    }

    /// Charges the running task's CPU time and reservations to the principal's tenant. Adapters call
    /// this for each request, so that a changed weight applies to open connections.
    pub fn assign_task(&self) {
        let tenant = self.principal.tenant_id;
        let share = self
            .shard
            .image(|image| image.registry().tenant(tenant).map(Tenant::share));
        let is_unauthenticated = self.principal.version.is_none()
            && self.grant.is_none()
            && self.shard.settings().requires_authentication;
        let share = share.filter(|_| !is_unauthenticated);
        corelog_runtime::tenants::assign(share.unwrap_or(Share::UNAUTHENTICATED));
    }

    /// Reads a topic's metadata. The error names the topic.
    pub fn topic<T>(
        &self,
        name: &str,
        read: impl FnOnce(&Topic) -> T,
    ) -> Result<T, DetailedRejection> {
        self.topic_for(TopicAccess::Describe, name, read)
    }

    /// Like [`Self::topic`], for an operation that needs `access`.
    pub fn topic_for<T>(
        &self,
        access: TopicAccess,
        name: &str,
        read: impl FnOnce(&Topic) -> T,
    ) -> Result<T, DetailedRejection> {
        let found = self.catalog(|catalog| catalog.topic_for(access, name).map(read));
        found.map_err(|rejection| topic_error(name, rejection))
    }

    /// Like [`Self::topic`], but an operator also finds retry topics.
    pub fn administered_topic<T>(
        &self,
        name: &str,
        read: impl FnOnce(&Topic) -> T,
    ) -> Result<T, DetailedRejection> {
        let found = self.catalog(|catalog| catalog.administered_topic(name).map(read));
        found.map_err(|rejection| topic_error(name, rejection))
    }

    /// Looks up a partition by topic and number.
    pub fn partition<'t>(
        &self,
        topic: impl Into<TopicRef<'t>>,
        index: impl TryInto<u32>,
    ) -> Result<PartitionId, Rejection> {
        self.partition_for(TopicAccess::Describe, topic, index)
    }

    /// Like [`Self::partition`], for an operation that needs `access`.
    pub fn partition_for<'t>(
        &self,
        access: TopicAccess,
        topic: impl Into<TopicRef<'t>>,
        index: impl TryInto<u32>,
    ) -> Result<PartitionId, Rejection> {
        self.catalog(|catalog| resolve_partition(catalog.topic_for(access, topic)?, index))
    }

    /// Like [`Self::partition`], with an error that names the topic and the partition.
    pub fn require_partition(
        &self,
        name: &str,
        index: u32,
    ) -> Result<PartitionId, DetailedRejection> {
        self.topic(name, |topic| {
            resolve_partition(topic, index).map_err(|rejection| {
                let count = topic.partition_count();
                let detail = format!(
                    "topic {name} has no partition {index}; its partition count is {count}"
                );
                DetailedRejection::new(rejection, detail)
            })
        })?
    }

    /// Performs an operation on the leader of its partition.
    pub fn call<O: PartitionOperation>(
        &self,
        operation: O,
    ) -> impl Future<Output = Result<O::Response, Rejection>> + use<O> {
        let (partition, request) = operation.into_request();
        let deletion = match request {
            Request::DeleteRecords(id, before) => Some((id, before)),
            _ => None,
        };
        let sent = self.authorize_and_send(partition, request);
        let entry = deletion.filter(|_| sent.is_ok()).map(|(id, before)| {
            let (topic, index) = (self.audit_name(id.topic), id.partition);
            let before = before.map_or("the high watermark".into(), |offset| {
                format!("offset {offset}")
            });
            self.begin_audit(
                "delete_records",
                format_args!("partition {topic}-{index} before {before}"),
            )
        });
        async move {
            let response = sent?.await;
            if let Some(entry) = entry {
                entry.finish(response.as_ref().err().copied());
            }
            O::response(response?).ok_or(Rejection::NotLeader)
        }
    }

    /// Performs operations concurrently and returns their results in order. An item that is already an
    /// error keeps its position.
    pub async fn call_each<O: PartitionOperation>(
        &self,
        operations: impl IntoIterator<Item = Result<O, Rejection>>,
    ) -> Vec<Result<O::Response, Rejection>> {
        fan_out(IN_FLIGHT_REQUESTS_MAX, operations, |operation| {
            let sent = operation.map(|operation| self.call(operation));
            async move { sent?.await }
        })
        .await
    }

    /// Returns the offsets and size of each partition, in order.
    pub async fn describe_partitions(
        &self,
        partitions: impl IntoIterator<Item = &PartitionId>,
    ) -> Vec<Result<PartitionDescription, Rejection>> {
        let operations = partitions.into_iter().map(|id| Ok(DescribePartition(*id)));
        self.call_each(operations).await
    }

    fn admit(&self, class: RequestClass) -> Result<(), Rejection> {
        let counters = &self.shard.counters;
        admit(self.shard.disk_level(), class)
            .inspect_err(|_| counters.record_rejection(AdmissionRejection::DiskLevel))
    }
}

/// Adds the topic's name to the error of a lookup.
fn topic_error(name: &str, rejection: Rejection) -> DetailedRejection {
    // The precision bounds an invalid name, which could exceed the length limit of a Kafka string.
    let detail = match rejection {
        Rejection::UnknownTopicOrPartition => format!("topic {name:.249} does not exist"),
        _ => format!("topic {name:.249}: {rejection}"),
    };
    DetailedRejection::new(rejection, detail)
}
