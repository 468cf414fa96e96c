//! The service layer: the operations that clients can perform, independent of their protocol.
//!
//! The Kafka and HTTP adapters decode a request, call a [`Service`] and encode the result. The
//! service authorizes the operation, admits it, routes its parts to the cores that own the data and
//! merges their responses.
//!
//! [`Service`] itself is the part that all operations share: the principal, authorization, the audit log,
//! admission and routing. The `service` module of each subject adds types that borrow it, as in
//! `service.groups().describe(name)`. They call the shared part and each other. No type of the Kafka or
//! HTTP protocol appears in this layer.
//!
//! Invariants:
//! 1. Adapters reach cores, the control plane and the metadata image only through the `pub` functions of this layer.
//!    A `pub(crate)` function may skip authorization, and is only for the layer itself. `tests/architecture/` enforces both.
//! 2. Every operation is authorized on the core that received it, before any part of it is sent.
//!    Holding a `PartitionId` grants no access. It is authorized again by a broker to which it is
//!    forwarded, before a retry, and after a wait for records or for a rebalance.
//! 3. Fan-out is bounded. A fetch sends one request per core, the batches of a produce request count
//!    against the memory budget, and other operations use [`routing::fan_out`].
//! 4. A method that returns `impl Future` enqueues its request before it returns, so a core receives
//!    such requests in the order of the calls. An `async fn` sends nothing until it is polled, and
//!    neither does a request that lists hundreds of topics, because it yields while it is authorized.

mod access;
pub mod request_rules;
pub mod catalog;
pub mod audit;
mod admission;
pub(crate) mod reads;
pub mod routing;
mod mirror_fence;
mod metadata;

use std::rc::Rc;

use corelog_batch::payload::ObjectId;
use corelog_engine::fairness::Share;
use corelog_engine::ids::TenantId;
use corelog_engine::objects;
use corelog_engine::partition::mirror::MirrorFence;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, Principal};
use corelog_net::operations::payloads::Grant;
use corelog_store::Store;

use crate::memo::Memo;
use crate::quotas::Meter;
use crate::shard::Shard;

pub use self::routing::{IN_FLIGHT_REQUESTS_MAX, Routing, is_retriable};

/// Performs operations on behalf of one principal, through its subjects. Cloning does not allocate.
#[derive(Clone)]
pub struct Service {
    pub(crate) shard: Rc<Shard>,
    principal: Rc<Principal>,
    pub(crate) meter: Rc<Meter>,
    pub(crate) routing: Routing,
    /// Set if a signed URL takes the place of credentials.
    grant: Option<Rc<Grant>>,
    /// Set for the writes of a mirror to a group.
    pub(crate) fence: Option<Rc<MirrorFence>>,
    /// The id and the name of another tenant whose topics and groups are administered.
    viewed: Option<Rc<(TenantId, String)>>,
    /// Whether the broker itself is the client.
    is_broker: bool,
    memos: Rc<Memos>,
}

/// What every request of a connection asks about its principal.
#[derive(Default)]
struct Memos {
    share: Memo<Share>,
    may_publish: Memo<bool>,
    is_revoked: Memo<bool>,
}

impl Service {
    /// The service for an authenticated client.
    pub fn new(shard: &Rc<Shard>, principal: Principal, routing: Routing) -> Self {
        Self {
            shard: Rc::clone(shard),
            meter: Rc::new(Meter::new(&shard.quotas, principal.tenant_id)),
            principal: Rc::new(principal),
            routing,
            grant: None,
            fence: None,
            viewed: None,
            is_broker: false,
            memos: Rc::default(),
        }
    }

    /// The service with which the broker reads its own state. It has an operator's rights, so no request may be served with it.
    pub(crate) fn for_broker(shard: &Rc<Shard>) -> Self {
        Self {
            is_broker: true,
            ..Self::new(shard, Principal::anonymous(), Routing::Broker)
        }
    }

    /// The service for a request with a verified signed URL. It has no rights beyond the grant.
    /// `None` if the tenant was deleted.
    pub fn for_grant(shard: &Rc<Shard>, grant: Grant) -> Option<Self> {
        let tenant =
            shard.image(|image| Some(image.registry().tenant(grant.tenant)?.name.clone()))?;
        let principal = Principal {
            tenant,
            tenant_id: grant.tenant,
            ..Principal::anonymous()
        };
        Some(Self {
            grant: Some(Rc::new(grant)),
            ..Self::new(shard, principal, Routing::Cluster)
        })
    }

    /// The service for the same principal with another routing policy.
    pub fn with_routing(&self, routing: Routing) -> Self {
        Self {
            routing,
            ..self.clone()
        }
    }

    /// The service for the same principal that administers the topics and groups of `tenant`, by default its own.
    /// Only operators and monitors may name another one. This grants no access, because requests still carry the principal.
    pub fn viewing(&self, tenant: Option<&str>) -> Result<Self, DetailedRejection> {
        let Some(name) = tenant.filter(|name| *name != self.principal.tenant) else {
            return Ok(self.clone());
        };
        self.authorize(Action::DescribeCluster)?;
        let id =
            self.with_registry(|registry| registry.require_tenant(name).map(|found| found.id))?;
        Ok(Self {
            viewed: Some(Rc::new((id, name.to_owned()))),
            ..self.clone()
        })
    }

    /// The id of the tenant that [`Self::viewing`] has selected.
    pub fn viewed_tenant_id(&self) -> TenantId {
        self.viewed
            .as_deref()
            .map_or(self.principal.tenant_id, |(id, _)| *id)
    }

    /// Its name.
    pub fn viewed_tenant(&self) -> &str {
        match self.viewed.as_deref() {
            Some((_, name)) => name,
            None => &self.principal.tenant,
        }
    }

    /// The name by which the principal refers to a topic of that tenant.
    pub fn viewed_topic(&self, topic: String) -> String {
        match self.viewed.as_deref() {
            Some((_, tenant)) => format!("{tenant}/{topic}"),
            None => topic,
        }
    }

    /// The identity of the client.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// The transfer that the request's signed URL permits.
    pub fn grant(&self) -> Option<Grant> {
        self.grant.as_deref().copied()
    }

    pub(crate) fn configured_store(&self) -> Result<&Store, Rejection> {
        self.shard
            .settings()
            .store
            .as_ref()
            .ok_or(Rejection::ObjectStoreNotConfigured)
    }

    pub(crate) fn payload_path(&self, id: ObjectId) -> String {
        objects::payload_path(self.principal.tenant_id, id)
    }
}
