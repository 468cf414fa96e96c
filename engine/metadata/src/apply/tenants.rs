//! Applies registry changes, and checks the rules that involve both tenants and topics.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use corelog_base::ids::TenantId;
use corelog_base::rejection::{DetailedRejection, Rejection};

use crate::qualified_name;
use crate::tenant::{Author, Quota, RegistryChange};
use crate::{Applied, ApplyError, Image, MetadataRecord};

/// Maximum topics named in the error for deleting a tenant that has topics.
const LISTED_TOPICS_MAX: usize = 20;

/// A change without an author, which has the rights of an operator.
impl From<RegistryChange> for MetadataRecord {
    fn from(change: RegistryChange) -> Self {
        Self::RegistryChanged {
            author: None,
            change,
        }
    }
}

impl Image {
    /// Checks every precondition of a [`MetadataRecord::RegistryChanged`].
    ///
    /// # Errors
    /// The first precondition that fails.
    pub fn check_registry_change(
        &self,
        author: Option<&Author>,
        change: &RegistryChange,
    ) -> Result<(), DetailedRejection> {
        self.registry.check(author, change)?;
        self.require_feature_level(change.min_feature_level())
            .map_err(|error| {
                DetailedRejection::new(Rejection::UnsupportedVersion, error.to_string())
            })?;
        if let Some(pool) = change.tenant_patch().and_then(|patch| patch.pool.as_ref())
            && !pool.is_empty()
            && self.brokers().all(|(_, broker)| {
                broker.is_decommissioning() || broker.pool.as_ref() != Some(pool)
            })
        {
            let detail =
                format!("pool {pool} has no brokers; add them with `corelog cluster set-pool`");
            return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
        }
        if let RegistryChange::DeleteTenant { tenant } = change
            && let Some(tenant) = self.registry.tenant(*tenant)
            && let topics = Vec::from_iter(
                self.topics_of(&tenant.name)
                    .filter(|topic| !topic.is_retry_topic()),
            )
            && let count @ 1.. = topics.len()
        {
            let names = topics
                .into_iter()
                .take(LISTED_TOPICS_MAX)
                .map(qualified_name);
            let detail = format!(
                "tenant {} has {count} topic(s); run `corelog topic delete` for each of these, and retry: {}",
                tenant.name,
                Vec::from_iter(names).join(" ")
            );
            return Err(DetailedRejection::new(Rejection::TenantNotEmpty, detail));
        }
        Ok(())
    }

    /// The number of partitions of a tenant, excluding internal topics.
    pub fn tenant_partition_count(&self, tenant: &str) -> u64 {
        self.tenants
            .get(tenant)
            .map_or(0, |tenant| tenant.partition_count)
    }

    /// Checks that `added` more partitions fit the tenant's quota.
    pub fn check_partition_quota(
        &self,
        tenant: &str,
        added: usize,
    ) -> Result<(), DetailedRejection> {
        let used = self.tenant_partition_count(tenant);
        let tenant = self.registry.tenant_named(tenant);
        match tenant.and_then(|tenant| tenant.quotas.get(&Quota::Partitions)) {
            Some(&limit) if used + added as u64 > limit => {
                let rejection = Rejection::quota_exceeded(Quota::Partitions, limit, used);
                let detail = format!("cannot add {added} partition(s): {rejection}");
                Err(DetailedRejection::new(rejection, detail))
            }
            _ => Ok(()),
        }
    }

    /// The id of the named tenant, which must be `expected` if that is set.
    pub fn resolve_tenant(
        &self,
        name: &str,
        expected: Option<TenantId>,
    ) -> Result<TenantId, DetailedRejection> {
        let id = self.registry.require_tenant(name)?.id;
        if expected.is_some_and(|expected| expected != id) {
            let detail = format!("tenant {name} was deleted");
            return Err(DetailedRejection::new(Rejection::UnknownTenant, detail));
        }
        Ok(id)
    }

    pub(super) fn change_registry(
        &mut self,
        author: Option<&Author>,
        change: &RegistryChange,
    ) -> Result<Applied, ApplyError> {
        self.check_registry_change(author, change)
            .map_err(ApplyError::Tenant)?;
        if let RegistryChange::DeleteTenant { tenant } = change {
            self.producer_epochs.remove(tenant);
            self.group_configs.remove(tenant);
            self.refused_topics.remove(tenant);
        }
        Ok(self
            .registry
            .apply(change)
            .map_or(Applied::Nothing, Applied::Tenant))
    }
}
