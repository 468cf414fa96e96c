//! Keeps the retry logs of a core within their tenants' quotas of stored bytes.
//!
//! A retry log stores messages without a publish, so no ingress quota limits how much it
//! writes between two usage reports.

use alloc::collections::BTreeMap;

use crate::ids::TenantId;
use crate::metadata::Image;

/// A report allows this fraction of the headroom, because appends are missing from up to three reports.
const HEADROOM_DIVISOR: u64 = 4;

/// The bytes that each tenant with a quota may append to retry logs until the next usage report.
#[derive(Debug, Default)]
pub(super) struct StorageAllowance(BTreeMap<TenantId, u64>);

impl StorageAllowance {
    /// Takes this core's part of each tenant's `headroom`, which all cores that may lead one of its retry logs share.
    pub fn new(mut headroom: BTreeMap<TenantId, u64>, image: &Image) -> Self {
        for (tenant, bytes) in &mut headroom {
            *bytes = bytes.div_ceil(HEADROOM_DIVISOR * writing_cores_max(*tenant, image));
        }
        Self(headroom)
    }

    pub fn spend(&mut self, tenant: TenantId, bytes: usize) {
        if let Some(remaining) = self.0.get_mut(&tenant) {
            *remaining = remaining.saturating_sub(bytes as u64);
        }
    }

    pub fn is_spent(&self, tenant: TenantId) -> bool {
        self.0.get(&tenant) == Some(&0)
    }
}

/// An upper bound of the number of cores that lead a retry log of the tenant. It is at least one.
fn writing_cores_max(tenant: TenantId, image: &Image) -> u64 {
    let tenant = image.registry().tenant(tenant);
    let topics = tenant
        .into_iter()
        .flat_map(|tenant| image.topics_of(&tenant.name));
    let logs: u64 = topics
        .filter(|topic| topic.is_retry_topic())
        .map(|topic| u64::from(topic.partition_count()))
        .sum();
    let cores: u64 = image
        .brokers()
        .map(|(_, broker)| u64::from(broker.cores()))
        .sum();
    logs.min(cores).max(1)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::controller::{SubscriptionRequest, TopicDefaults, TopicRequest, subscribe};
    use crate::share::SubscriptionKind;
    use crate::tests::metadata::tenants::{SHOP, create_tenant};
    use crate::tests::metadata::{apply_all, create, image_with_broker, request, sequential_ids};

    #[test]
    fn only_a_tenant_with_a_quota_runs_out() {
        let limited = TenantId(1);
        let unlimited = TenantId(2);
        let mut allowance = StorageAllowance::new(BTreeMap::from([(limited, 400)]), &Image::new());
        allowance.spend(unlimited, usize::MAX);
        allowance.spend(limited, 99);
        assert!(!allowance.is_spent(limited) && !allowance.is_spent(unlimited));
        allowance.spend(limited, 2);
        assert!(allowance.is_spent(limited));
    }

    #[test]
    fn cores_that_may_lead_retry_logs_share_the_headroom() {
        for (partitions, sharing_cores) in [(1, 1), (3, 3), (20, 8)] {
            let mut image = image_with_broker(8);
            let ids = &mut sequential_ids();
            apply_all(&mut image, &[create_tenant("shop").into()]);
            let topic = TopicRequest {
                tenant: "shop".into(),
                ..request("jobs", partitions)
            };
            create(&mut image, &topic, ids);
            let subscription = SubscriptionRequest {
                group: "workers".into(),
                source: image.topic_named("shop", "jobs").unwrap().id,
                kind: SubscriptionKind::Share,
                start_offsets: Default::default(),
                default_order: Default::default(),
            };
            let defaults = TopicDefaults::default();
            let records = subscribe(&image, &subscription, &defaults, ids);
            apply_all(&mut image, &records.unwrap());

            let headroom = BTreeMap::from([(SHOP, 2_400 * HEADROOM_DIVISOR)]);
            let mut allowance = StorageAllowance::new(headroom, &image);
            allowance.spend(SHOP, 2_400 / sharing_cores - 1);
            assert!(!allowance.is_spent(SHOP));
            allowance.spend(SHOP, 1);
            assert!(allowance.is_spent(SHOP));
        }
    }
}
