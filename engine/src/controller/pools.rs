//! Broker pools, which dedicate brokers to tenants.
//!
//! A tenant's replicas belong on the brokers that carry its pool label. Tenants without a pool share
//! the brokers without a label. The controller moves misplaced replicas like any other replica
//! (`replica_sets`).
//!
//! Invariants:
//! 1. A pool never reduces the number of replicas or zones. If it cannot host a replica, another
//!    broker does.
//! 2. A replica moves only to a broker with a strictly better [`PoolFit`], so the moves terminate.

use crate::ids::{BrokerId, PartitionId};
use crate::metadata::Image;
use crate::tenant::DEFAULT_TENANT;

/// How well a broker suits a tenant, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PoolFit {
    /// The broker and the tenant have the same pool, or both have none.
    Own,
    /// Only the tenant has a pool.
    Shared,
    /// The broker is dedicated to other tenants.
    Foreign,
}

/// The pool of one tenant.
#[derive(Clone, Copy)]
pub(super) struct Pool<'a> {
    image: &'a Image,
    name: Option<&'a str>,
}

impl<'a> Pool<'a> {
    pub(super) fn of_tenant(image: &'a Image, tenant: &str) -> Self {
        let tenant = image.registry().tenant_named(tenant);
        let name = tenant.and_then(|tenant| tenant.pool.as_deref());
        Self { image, name }
    }

    pub(super) fn of_partition(image: &'a Image, id: PartitionId) -> Self {
        Self::of_tenant(image, tenant_of(image, id))
    }

    pub(super) fn fit(self, broker: BrokerId) -> PoolFit {
        match self
            .image
            .broker(broker)
            .and_then(|broker| broker.pool.as_deref())
        {
            pool if pool == self.name => PoolFit::Own,
            None => PoolFit::Shared,
            Some(_) => PoolFit::Foreign,
        }
    }
}

pub(super) fn tenant_of(image: &Image, id: PartitionId) -> &str {
    image
        .topic(id.topic)
        .map_or(DEFAULT_TENANT, |topic| &topic.tenant)
}

/// The number of replicas outside their tenant's pool. It reaches zero once all moves have finished,
/// unless a pool lacks a zone or capacity.
pub fn misplaced_replicas(image: &Image) -> usize {
    let counts = image.topics().map(|topic| {
        let pool = Pool::of_tenant(image, &topic.tenant);
        let replicas = topic
            .partitions
            .iter()
            .flat_map(|partition| &partition.replicas);
        replicas
            .filter(|replica| pool.fit(replica.broker) != PoolFit::Own)
            .count()
    });
    counts.sum()
}
