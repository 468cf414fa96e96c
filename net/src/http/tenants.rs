//! Tenant and quota operations.

use std::collections::BTreeMap;

use corelog_engine::quota::TenantUsage;
use corelog_engine::tenant::{Priority, Quota, Tenant, TenantPatch};
use serde::{Deserialize, Serialize};

use super::body::{Field, json_enum};
#[cfg(test)]
use super::openapi::schema;
use super::{HttpResponse, Page, Problem};

json_enum!(PriorityName: Priority { Low, Normal });

/// The body of `POST /v1/tenants`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = CreateTenantRequest))]
#[serde(deny_unknown_fields)]
pub struct CreateTenantBody {
    /// The tenant name.
    #[cfg_attr(test, schema(value_type = schema::TenantName))]
    pub name: String,
    /// The share of a saturated core relative to other tenants. The default is 1.
    #[cfg_attr(test, schema(value_type = Option<schema::Weight>))]
    weight: Option<u32>,
    /// The priority under disk pressure. The default is normal.
    priority: Option<PriorityName>,
    /// The pool of brokers that hosts the tenant's replicas.
    pool: Option<String>,
    #[serde(default)]
    #[cfg_attr(test, schema(value_type = schema::QuotaChanges))]
    quotas: QuotasBody,
}

impl CreateTenantBody {
    /// The settings of the new tenant.
    ///
    /// # Errors
    /// 400 for an unknown quota.
    pub fn settings(&self) -> Result<TenantPatch, Problem> {
        Ok(TenantPatch {
            weight: self.weight,
            priority: self.priority.map(Priority::from),
            pool: self.pool.clone(),
            ..self.quotas.patch()?
        })
    }
}

/// The body of `PATCH /v1/tenants/{tenant}`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = ChangeTenantRequest))]
#[serde(deny_unknown_fields)]
pub struct ChangeTenantBody<'a> {
    #[cfg_attr(test, schema(value_type = Option<schema::Weight>))]
    weight: Option<u32>,
    priority: Option<PriorityName>,
    /// Null selects the brokers without a pool.
    #[serde(default, borrow)]
    #[cfg_attr(test, schema(value_type = Option<String>))]
    pool: Field<'a>,
    #[serde(default)]
    #[cfg_attr(test, schema(value_type = schema::QuotaChanges))]
    quotas: QuotasBody,
}

impl ChangeTenantBody<'_> {
    /// The requested changes.
    ///
    /// # Errors
    /// 400 for an unknown quota.
    pub fn patch(&self) -> Result<TenantPatch, Problem> {
        Ok(TenantPatch {
            weight: self.weight,
            priority: self.priority.map(Priority::from),
            pool: match &self.pool {
                Field::Absent => None,
                Field::Null => Some(String::new()),
                Field::Text(pool) => Some(pool.0.to_string()),
            },
            ..self.quotas.patch()?
        })
    }
}

/// The body of `PATCH /v1/tenants/{tenant}/quotas`: limits by name. Null removes a limit.
#[derive(Debug, Default, Deserialize)]
pub struct QuotasBody(
    #[serde(deserialize_with = "super::topics::settings")] BTreeMap<String, Option<u64>>,
);

impl QuotasBody {
    /// The requested changes.
    ///
    /// # Errors
    /// 400 for an unknown quota.
    pub fn patch(&self) -> Result<TenantPatch, Problem> {
        let mut patch = TenantPatch::default();
        for (name, limit) in &self.0 {
            let quota = Quota::named(name).ok_or_else(|| {
                let known = Quota::ALL.map(Quota::name).join(", ");
                Problem::invalid(format!("unknown quota {name:.128}; use one of {known}"))
            })?;
            patch.quotas.insert(quota, *limit);
        }
        Ok(patch)
    }
}

/// A tenant's settings and quotas.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Tenant))]
pub struct TenantView {
    name: String,
    weight: u32,
    priority: PriorityName,
    #[cfg_attr(test, schema(required))]
    pool: Option<String>,
    /// The limits that are set.
    #[cfg_attr(test, schema(value_type = schema::Quotas))]
    pub quotas: BTreeMap<&'static str, u64>,
}

impl TenantView {
    /// Describes `tenant`.
    pub fn new(tenant: &Tenant) -> Self {
        let quotas = tenant.quotas.iter();
        Self {
            name: tenant.name.clone(),
            weight: tenant.weight,
            priority: tenant.priority.into(),
            pool: tenant.pool.clone(),
            quotas: quotas
                .map(|(quota, limit)| (quota.name(), *limit))
                .collect(),
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct TenantDescription {
    #[serde(flatten)]
    #[cfg_attr(test, schema(inline))]
    tenant: TenantView,
    /// The usage across the cluster, by quota name.
    usage: BTreeMap<String, QuotaUsage>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct QuotaUsage {
    /// The current rate or amount, in the unit of the quota.
    used: u64,
    throttled_ms: u64,
    rejections: u64,
}

/// Returns 200 with a tenant's settings, quotas and usage.
pub fn describe_tenant_response(tenant: TenantView, usage: &TenantUsage) -> HttpResponse {
    let usage = usage.iter().map(|(quota, usage)| {
        let view = QuotaUsage {
            used: usage.used,
            throttled_ms: usage.throttled_ms,
            rejections: usage.rejections,
        };
        (quota.name().into(), view)
    });
    let usage = usage.collect();
    HttpResponse::json(200, &TenantDescription { tenant, usage })
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct TenantList {
    tenants: Vec<TenantView>,
    #[cfg_attr(test, schema(required))]
    next_page_token: Option<String>,
}

/// Returns 200 with one page of `tenants`, which are ordered by name.
pub fn list_tenants_response(mut tenants: Vec<TenantView>, page: &Page) -> HttpResponse {
    let next_page_token = page.select(&mut tenants, |tenant| &tenant.name);
    HttpResponse::json(
        200,
        &TenantList {
            tenants,
            next_page_token,
        },
    )
}
