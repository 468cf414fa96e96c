//! Tenant and quota operations.

use corelog_api::{Field, tenants as api};
use corelog_engine::quota::TenantUsage;
use corelog_engine::tenant::{Quota, Tenant, TenantPatch};
use serde::Deserialize;

use super::enums::{ToApi, ToEngine};
use super::{HttpResponse, Listed, Page, Problem};

pub use corelog_api::tenants::Tenant as TenantView;

/// An [`api::CreateTenantRequest`] that awaits validation.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub struct CreateTenantBody(api::CreateTenantRequest);

impl CreateTenantBody {
    /// The name of the new tenant.
    pub fn name(&self) -> &str {
        let Self(body) = self;
        &body.name
    }

    /// The settings of the new tenant.
    ///
    /// # Errors
    /// 400 for an unknown quota.
    pub fn settings(&self) -> Result<TenantPatch, Problem> {
        let Self(body) = self;
        Ok(TenantPatch {
            weight: body.weight,
            priority: body.priority.map(ToEngine::to_engine),
            pool: body.pool.clone(),
            ..quota_patch(&body.quotas)?
        })
    }
}

/// An [`api::ChangeTenantRequest`] that awaits validation.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub struct ChangeTenantBody<'a>(#[serde(borrow)] api::ChangeTenantRequest<'a>);

impl ChangeTenantBody<'_> {
    /// The requested changes.
    ///
    /// # Errors
    /// 400 for an unknown quota.
    pub fn patch(&self) -> Result<TenantPatch, Problem> {
        let Self(body) = self;
        Ok(TenantPatch {
            weight: body.weight,
            priority: body.priority.map(ToEngine::to_engine),
            pool: match &body.pool {
                Field::Absent => None,
                Field::Null => Some(String::new()),
                Field::Text(pool) => Some(pool.0.to_string()),
            },
            ..quota_patch(&body.quotas)?
        })
    }
}

/// An [`api::QuotaChanges`] that awaits validation.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub struct QuotasBody(api::QuotaChanges);

impl QuotasBody {
    /// The requested changes.
    ///
    /// # Errors
    /// 400 for an unknown quota.
    pub fn patch(&self) -> Result<TenantPatch, Problem> {
        let Self(body) = self;
        quota_patch(body)
    }
}

fn quota_patch(api::QuotaChanges(limits): &api::QuotaChanges) -> Result<TenantPatch, Problem> {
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
