//! Administration of tenants, quotas and ACLs. A `tenant` of `None` is the principal's own.
//!
//! Each change returns after every core of this broker has applied it. A tenant's name is authorized
//! before it is looked up, so an error does not reveal whether another tenant exists.

pub mod users;

use std::sync::Arc;

use corelog_engine::ids::TenantId;
use corelog_engine::quota::TenantUsage;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::limits::{ACL_FILTERS_MAX, ACLS_PER_CHANGE_MAX};
use corelog_engine::tenant::{
    Acl, AclFilter, Action, Quota, QuotaChanges, QuotaScope, Quotas, RegistryChange, Tenant,
    TenantAccess, TenantPatch,
};

use crate::mesh::RegistryResult;
use crate::service::Service;

/// Tenants, their quotas and their ACLs.
#[derive(Clone, Copy)]
pub struct Tenants<'a> {
    service: &'a Service,
}

impl Service {
    /// Tenants, their quotas and their ACLs.
    pub fn tenants(&self) -> Tenants<'_> {
        Tenants { service: self }
    }
}

impl Tenants<'_> {
    /// Reads the tenants that the principal can see, ordered by name.
    pub fn list<T>(self, read: impl FnMut(&Tenant) -> T) -> Result<Vec<T>, DetailedRejection> {
        if !self.service.is_operator() {
            return Ok(vec![self.read(None, read)?]);
        }
        Ok(self.service.with_registry(|registry| {
            let mut tenants: Vec<&Tenant> = registry.tenants().collect();
            tenants.sort_unstable_by(|a, b| a.name.cmp(&b.name));
            tenants.into_iter().map(read).collect()
        }))
    }

    /// Reads a tenant's settings and quotas.
    pub fn read<T>(
        self,
        tenant: Option<&str>,
        read: impl FnOnce(&Tenant) -> T,
    ) -> Result<T, DetailedRejection> {
        let name = self
            .service
            .authorize_tenant(TenantAccess::Describe, tenant)?;
        self.service
            .with_registry(|registry| registry.require_tenant(&name).map(read))
    }

    /// A tenant's usage across the cluster, without the figures that are unknown. The caller authorizes the request.
    pub fn usage(self, tenant: TenantId) -> TenantUsage {
        let view = self.service.shard.quotas.view();
        let quotas = Quota::ALL
            .into_iter()
            .filter(|quota| *quota != Quota::BurstMs);
        let mut usage: TenantUsage = quotas
            .map(|quota| (quota, view.cluster.get(tenant, quota)))
            .collect();
        let health = self.service.shard.cluster_view();
        let is_standalone = self.service.is_standalone();
        self.service.shard.image(|image| {
            let owner = image.registry().tenant(tenant);
            let partitions = owner.map_or(0, |owner| image.tenant_partition_count(&owner.name));
            // The view includes only partitions that have a leader.
            let reported = std::mem::replace(
                &mut usage.entry(Quota::Partitions).or_default().used,
                partitions,
            );
            let mut brokers = image.brokers();
            if reported < partitions
                && brokers.any(|(_, broker)| broker.fenced && broker.replica_count() > 0)
            {
                usage.remove(&Quota::StoredBytes);
            }
            // Enforcement keeps the last report of a silent broker, which says nothing about the present.
            if !health.stalled.is_empty() || !(is_standalone || health.reaches_all_brokers(image)) {
                usage.retain(|quota, _| *quota == Quota::Partitions);
            }
        });
        usage
    }

    /// Creates a tenant.
    pub async fn create(self, name: &str, settings: TenantPatch) -> Result<(), DetailedRejection> {
        self.service.authorize(Action::AlterTenants)?;
        let resource = describe_patch(name, &settings);
        let change = RegistryChange::CreateTenant {
            name: name.into(),
            settings,
        };
        let committed = self
            .service
            .change_registry(false, move |_| Ok(change.clone()));
        self.service
            .audited("create_tenant", resource, committed)
            .await
            .map(drop)
    }

    /// Changes a tenant's settings or quotas.
    pub async fn alter(
        self,
        name: &str,
        patch: TenantPatch,
        validate_only: bool,
    ) -> Result<(), DetailedRejection> {
        self.service.authorize(Action::AlterTenants)?;
        let resource = describe_patch(name, &patch);
        let name = name.to_owned();
        let committed = self
            .service
            .change_registry(validate_only, move |registry| {
                let tenant = registry.require_tenant(&name)?.id;
                let patch = patch.clone();
                Ok(RegistryChange::AlterTenant { tenant, patch })
            });
        if validate_only {
            return committed.await.map(drop);
        }
        self.service
            .audited("alter_tenant", resource, committed)
            .await
            .map(drop)
    }

    /// Reads the quota rules. Only operators see those of single client ids, which may be another tenant's.
    pub fn quota_rules<T>(
        self,
        read: impl Fn(&QuotaScope, &Quotas) -> T,
    ) -> Result<Vec<T>, DetailedRejection> {
        self.service
            .authorize_tenant(TenantAccess::Describe, None)?;
        let is_operator = self.service.is_operator();
        Ok(self.service.with_registry(|registry| {
            let rules = registry.quota_rules().iter();
            rules
                .filter(|(scope, _)| is_operator || !matches!(scope, QuotaScope::Client(_)))
                .map(|(scope, quotas)| read(scope, quotas))
                .collect()
        }))
    }

    /// Changes the quota rule of a scope.
    pub async fn alter_quota_rule(
        self,
        scope: QuotaScope,
        quotas: QuotaChanges,
        validate_only: bool,
    ) -> Result<(), DetailedRejection> {
        self.service.authorize(Action::AlterTenants)?;
        let resource = format!("{scope}{}", describe_quotas(&quotas));
        let change = RegistryChange::AlterQuotaRule { scope, quotas };
        let committed = self
            .service
            .change_registry(validate_only, move |_| Ok(change.clone()));
        if validate_only {
            return committed.await.map(drop);
        }
        self.service
            .audited("alter_quota_rule", resource, committed)
            .await
            .map(drop)
    }

    /// Deletes a tenant that has no topics, with its users and ACLs.
    pub async fn delete(self, name: &str) -> Result<(), DetailedRejection> {
        self.service.authorize(Action::AlterTenants)?;
        let resource = format!("tenant {name:.128}");
        let name = name.to_owned();
        let committed = self.service.change_registry(false, move |registry| {
            let tenant = registry.require_tenant(&name)?.id;
            Ok(RegistryChange::DeleteTenant { tenant })
        });
        self.service
            .audited("delete_tenant", resource, committed)
            .await
            .map(drop)
    }

    /// The ACLs of a tenant that match `filter`.
    pub fn acls(
        self,
        tenant: Option<&str>,
        filter: &AclFilter,
    ) -> Result<Vec<Acl>, DetailedRejection> {
        let name = self
            .service
            .authorize_tenant(TenantAccess::DescribeAcls, tenant)?;
        self.service.with_registry(|registry| {
            let acls = registry.require_tenant(&name)?.acls.iter();
            Ok(acls.filter(|acl| filter.matches(acl)).cloned().collect())
        })
    }

    /// Creates all of the ACLs or none. Those that exist are ignored.
    pub async fn create_acls(
        self,
        tenant: Option<&str>,
        acls: Vec<Acl>,
    ) -> Result<(), DetailedRejection> {
        let name = self
            .service
            .authorize_tenant(TenantAccess::AlterAcls, tenant)?;
        check_count("ACLs", acls.len(), ACLS_PER_CHANGE_MAX)?;
        acls.iter().try_for_each(Acl::validate)?;
        let resources = acls
            .iter()
            .map(|acl| format!("tenant {name:.128}: {acl}"))
            .collect();
        let committed = self.service.change_registry(false, move |registry| {
            let tenant = registry.require_tenant(&name)?.id;
            let acls = acls.clone();
            Ok(RegistryChange::CreateAcls { tenant, acls })
        });
        self.audited_each("create_acl", resources, committed)
            .await
            .map(drop)
    }

    /// Deletes the ACLs that match any filter. Returns each under the first filter that it matches.
    pub async fn delete_acls(
        self,
        tenant: Option<&str>,
        filters: Vec<AclFilter>,
    ) -> Result<Vec<Vec<Acl>>, DetailedRejection> {
        let name = self
            .service
            .authorize_tenant(TenantAccess::AlterAcls, tenant)?;
        check_count("ACL filters", filters.len(), ACL_FILTERS_MAX)?;
        let resources = filters
            .iter()
            .map(|filter| format!("tenant {name:.128}: {filter}"))
            .collect();
        let filters = Arc::new(filters);
        let shared = Arc::clone(&filters);
        let committed = self.service.change_registry(false, move |registry| {
            let tenant = registry.require_tenant(&name)?;
            let is_selected = |acl: &&Acl| shared.iter().any(|filter| filter.matches(acl));
            Ok(RegistryChange::DeleteAcls {
                tenant: tenant.id,
                acls: tenant.acls.iter().filter(is_selected).cloned().collect(),
            })
        });
        let change = self
            .audited_each("delete_acls", resources, committed)
            .await?;
        let mut deleted = change.acls().to_vec();
        let take = |filter: &AclFilter| deleted.extract_if(.., |acl| filter.matches(acl)).collect();
        Ok(filters.iter().map(take).collect())
    }

    /// Writes one audit entry per resource, because a single entry would be truncated.
    async fn audited_each(
        self,
        operation: &'static str,
        resources: Vec<String>,
        change: impl Future<Output = RegistryResult>,
    ) -> RegistryResult {
        let begin = |resource| self.service.begin_audit(operation, resource);
        let entries: Vec<_> = resources.into_iter().map(begin).collect();
        let result = change.await;
        for entry in entries {
            entry.finish(result.as_ref().err().map(|error| error.rejection));
        }
        result
    }
}

fn check_count(items: &str, count: usize, max: usize) -> Result<(), DetailedRejection> {
    if count <= max {
        return Ok(());
    }
    let detail =
        format!("{count} {items} exceed the limit of {max} per request; split the request");
    Err(DetailedRejection::new(Rejection::InvalidRequest, detail))
}

/// The tenant and its changed settings, for the audit log.
fn describe_patch(name: &str, patch: &TenantPatch) -> String {
    let mut text = format!("tenant {name:.128}");
    text.extend(patch.weight.map(|weight| format!(" weight={weight}")));
    text.extend(
        patch
            .priority
            .map(|priority| format!(" priority={priority:?}").to_lowercase()),
    );
    text.extend(patch.pool.iter().map(|pool| format!(" pool={pool:.128}")));
    text + &describe_quotas(&patch.quotas)
}

fn describe_quotas(changes: &QuotaChanges) -> String {
    let described = changes.iter().map(|(quota, limit)| match limit {
        Some(limit) => format!(" {}={limit}", quota.name()),
        None => format!(" {}=none", quota.name()),
    });
    described.collect()
}
