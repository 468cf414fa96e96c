//! The service layer: the operations that clients can perform, independent of their protocol.
//!
//! The Kafka and HTTP adapters decode a request, call a [`Service`] and encode the result. The
//! service authorizes the operation, admits it, routes its parts to the cores that own the data and
//! merges their responses.
//!
//! [`Service`] itself is the part that all operations share: the principal, authorization, the audit log,
//! admission and routing. Each subject, such as [`Topics`] or [`Groups`], is a type that borrows it, as in
//! `service.groups().describe(name)`. Subjects call the shared part and each other. No type of the Kafka or
//! HTTP protocol appears here.
//!
//! Invariants:
//! 1. Adapters reach cores, the control plane and the metadata image only through this module.
//!    `tests/architecture/src/rules.rs` enforces this.
//! 2. Every operation is authorized on the core that received it, before any part of it is sent.
//!    Holding a `PartitionId` grants no access. It is authorized again by a broker to which it is
//!    forwarded, before a retry, and after a wait for records or for a rebalance.
//! 3. Fan-out is bounded. A fetch sends one request per core, the batches of a produce request count
//!    against the memory budget, and other operations use [`routing::fan_out`].
//! 4. A method that returns `impl Future` enqueues its request before it returns, so a core receives
//!    such requests in the order of the calls. An `async fn` sends nothing until it is polled, and
//!    neither does a request that lists hundreds of topics, because it yields while it is authorized.

// The shared part.
mod access;
mod request_rules;
mod catalog;
mod audit;
mod admission;
mod routing;
mod mirror_fence;
mod metadata;

// The subjects.
mod topics;
mod schemas;
mod partitions;
mod produce;
mod fetch;
mod groups;
mod offsets;
mod offsets_topic;
mod group_settings;
mod subscriptions;
mod share;
mod share_fetch;
mod dead_letters;
mod redrives;
mod lag;
mod trace;
mod transactions;
mod payloads;
mod transfers;
mod tenants;
mod users;
mod cluster;
mod drives;
mod config;
mod performance;
pub mod store;
mod forwarded;

use std::rc::Rc;

use corelog_batch::payload::ObjectId;
use corelog_engine::objects;
use corelog_engine::partition::mirror::MirrorFence;
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::Principal;
use corelog_net::operations::payloads::Grant;
use corelog_store::Store;

use crate::quotas::Meter;
use crate::shard::Shard;

pub use self::cluster::Cluster;
pub use self::dead_letters::{DeadLetters, RedriveCounts};
pub use self::drives::Drives;
pub use self::fetch::{Consumer, Delivery, FetchParameters, Fetcher, ReadPosition};
pub use self::group_settings::GroupSettings;
pub use self::groups::Groups;
pub use self::lag::{Lag, NextRecords, ShareStatuses};
pub use self::offsets::{Offsets, Positions};
pub use self::partitions::Partitions;
pub use self::payloads::Payloads;
pub use self::performance::Performance;
pub use self::produce::{PendingPublish, Produce, ProduceTarget, Publisher, WritableTopic};
pub use self::redrives::Redrives;
pub(crate) use self::routing::is_retriable;
pub use self::routing::{IN_FLIGHT_REQUESTS_MAX, Routing};
pub use self::share::ShareGroups;
pub use self::share_fetch::{Leases, ShareFetchParameters, ShareFetcher};
pub use self::store::ObjectStore;
pub use self::subscriptions::{Start, Subscriptions};
pub use self::tenants::Tenants;
pub use self::topics::Topics;
pub use self::trace::Traces;
pub use self::transactions::{TransactionFilter, Transactions};
pub use self::transfers::{Download, Transfers, Upload};
pub use self::users::Users;

/// Performs operations on behalf of one principal, through its subjects. Cloning does not allocate.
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
            meter: Rc::new(Meter::new(&shard.quotas, principal.tenant_id)),
            principal: Rc::new(principal),
            routing,
            grant: None,
            fence: None,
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

    /// The identity of the client.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// The transfer that the request's signed URL permits.
    pub fn grant(&self) -> Option<Grant> {
        self.grant.as_deref().copied()
    }

    fn store(&self) -> Result<&Store, Rejection> {
        self.shard
            .settings()
            .store
            .as_ref()
            .ok_or(Rejection::ObjectStoreNotConfigured)
    }

    fn payload_path(&self, id: ObjectId) -> String {
        objects::payload_path(self.principal.tenant_id, id)
    }
}

/// The subjects.
impl Service {
    /// Lookups and administration of topics.
    pub fn topics(&self) -> Topics<'_> {
        Topics { service: self }
    }

    /// Lookups of partitions, and operations on their leaders.
    pub fn partitions(&self) -> Partitions<'_> {
        Partitions { service: self }
    }

    /// The latencies and the resource usage of this broker.
    pub fn performance(&self) -> Performance<'_> {
        Performance { service: self }
    }

    /// Publishing.
    pub fn publisher(&self) -> Publisher<'_> {
        Publisher { service: self }
    }

    /// Reads of records by offset.
    pub fn fetcher(&self) -> Fetcher<'_> {
        Fetcher { service: self }
    }

    /// The membership, listing and deletion of groups.
    pub fn groups(&self) -> Groups<'_> {
        Groups { service: self }
    }

    /// The committed offsets of consumer groups.
    pub fn offsets(&self) -> Offsets<'_> {
        Offsets { service: self }
    }

    /// The settings of groups.
    pub fn group_settings(&self) -> GroupSettings<'_> {
        GroupSettings { service: self }
    }

    /// The subscriptions of groups to topics, and the ids of their retry logs.
    pub fn subscriptions(&self) -> Subscriptions<'_> {
        Subscriptions { service: self }
    }

    /// Settlements and other operations on retry logs.
    pub fn share_groups(&self) -> ShareGroups<'_> {
        ShareGroups { service: self }
    }

    /// Leases of messages.
    pub fn share_fetcher(&self) -> ShareFetcher<'_> {
        ShareFetcher { service: self }
    }

    /// The dead letters of groups.
    pub fn dead_letters(&self) -> DeadLetters<'_> {
        DeadLetters { service: self }
    }

    /// Redrives of dead letters.
    pub fn redrives(&self) -> Redrives<'_> {
        Redrives { service: self }
    }

    /// The inputs of a group's lag.
    pub fn lag(&self) -> Lag<'_> {
        Lag { service: self }
    }

    /// Traces of messages.
    pub fn traces(&self) -> Traces<'_> {
        Traces { service: self }
    }

    /// Transactions and their coordinators.
    pub fn transactions(&self) -> Transactions<'_> {
        Transactions { service: self }
    }

    /// Upload sessions and URLs of large payloads.
    pub fn payloads(&self) -> Payloads<'_> {
        Payloads { service: self }
    }

    /// Transfers of large payloads through the broker.
    pub fn transfers(&self) -> Transfers<'_> {
        Transfers { service: self }
    }

    /// Tenants, their quotas and their ACLs.
    pub fn tenants(&self) -> Tenants<'_> {
        Tenants { service: self }
    }

    /// Users and their credentials.
    pub fn users(&self) -> Users<'_> {
        Users { service: self }
    }

    /// The status and the administration of the cluster.
    pub fn cluster(&self) -> Cluster<'_> {
        Cluster { service: self }
    }

    /// The drives of the brokers.
    pub fn drives(&self) -> Drives<'_> {
        Drives { service: self }
    }

    /// The operator's listings, checks and restores of the object store.
    pub fn object_store(&self) -> ObjectStore<'_> {
        ObjectStore { service: self }
    }
}
