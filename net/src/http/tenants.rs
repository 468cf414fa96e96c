//! Tenant and quota operations.

use corelog_api::{Field, tenants as api};
use corelog_engine::quota::TenantUsage;
use corelog_engine::tenant::{Quota, Tenant, TenantPatch};

use super::enums::{ToApi, ToEngine};
use super::{HttpResponse, Listed, Page, Problem};

pub use corelog_api::tenants::Tenant as TenantView;

/// The settings of the new tenant.
///
/// # Errors
/// 400 for an unknown quota.
pub fn validate_new_tenant(body: &api::CreateTenantRequest) -> Result<TenantPatch, Problem> {
    Ok(TenantPatch {
        weight: body.weight,
        priority: body.priority.map(ToEngine::to_engine),
        pool: body.pool.clone(),
        ..validate_quotas(&body.quotas)?
    })
}

/// The requested changes.
///
/// # Errors
/// 400 for an unknown quota.
pub fn validate_tenant_change(body: &api::ChangeTenantRequest<'_>) -> Result<TenantPatch, Problem> {
    Ok(TenantPatch {
        weight: body.weight,
        priority: body.priority.map(ToEngine::to_engine),
        pool: match &body.pool {
            Field::Absent => None,
            Field::Null => Some(String::new()),
            Field::Text(pool) => Some(pool.0.to_string()),
        },
        ..validate_quotas(&body.quotas)?
    })
}

/// The requested changes.
///
/// # Errors
/// 400 for an unknown quota.
pub fn validate_quotas(
    api::QuotaChanges(limits): &api::QuotaChanges,
) -> Result<TenantPatch, Problem> {
    let mut patch = TenantPatch::default();
    for (name, limit) in limits {
        let quota = Quota::named(name).ok_or_else(|| {
            let known = Quota::ALL.map(Quota::name).join(", ");
            Problem::invalid(format!("unknown quota {name:.128}; use one of {known}"))
        })?;
        patch.quotas.insert(quota, *limit);
    }
    Ok(patch)
}

/// Describes `tenant`.
pub fn tenant_view(tenant: &Tenant) -> TenantView {
    let quotas = tenant.quotas.iter();
    TenantView {
        name: tenant.name.clone(),
        weight: tenant.weight,
        priority: tenant.priority.to_api(),
        pool: tenant.pool.clone(),
        quotas: quotas
            .map(|(quota, limit)| (quota.name().to_owned(), *limit))
            .collect(),
    }
}

/// Returns 200 with a tenant's settings, quotas and usage.
pub fn describe_tenant_response(tenant: TenantView, usage: &TenantUsage) -> HttpResponse {
    let usage = usage.iter().map(|(quota, usage)| {
        let view = api::QuotaUsage {
            used: usage.used,
            throttled_ms: usage.throttled_ms,
            rejections: usage.rejections,
        };
        (quota.name().into(), view)
    });
    let usage = usage.collect();
    HttpResponse::json(200, &api::TenantDescription { tenant, usage })
}

/// Returns 200 with one page of `tenants`, which are ordered by name.
pub fn list_tenants_response(tenants: Vec<TenantView>, page: &Page) -> HttpResponse {
    let listed = Listed::select(tenants, page, |tenant| &tenant.name);
    let list = api::TenantList {
        next_page_token: listed.next_token(|tenant| &tenant.name),
        tenants: listed.entries,
    };
    HttpResponse::json(200, &list)
}
