//! Tenant and quota operations.

use std::collections::BTreeMap;

use corelog_api::{Field, tenants as api};
use corelog_engine::quota::TenantUsage;
use corelog_engine::tenant::{Quota, QuotaChanges, QuotaScope, Quotas, Tenant, TenantPatch};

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

/// The rule to change, and its changes.
///
/// # Errors
/// 400 for an unknown quota, or a client id with the scope `tenants`.
pub fn validate_quota_rule(
    body: api::ChangeQuotaRuleRequest,
) -> Result<(QuotaScope, QuotaChanges), Problem> {
    let scope = match (body.scope, body.client_id) {
        (api::QuotaScope::Clients, None) => QuotaScope::Clients,
        (api::QuotaScope::Clients, Some(id)) => QuotaScope::Client(id),
        (api::QuotaScope::Tenants, None) => QuotaScope::Tenants,
        (api::QuotaScope::Tenants, Some(_)) => {
            return Err(Problem::invalid("client_id needs the scope clients"));
        }
    };
    Ok((scope, validate_quotas(&body.quotas)?.quotas))
}

/// Describes a quota rule.
pub fn quota_rule_view(scope: &QuotaScope, quotas: &Quotas) -> api::QuotaRule {
    let (scope, client_id) = match scope {
        QuotaScope::Tenants => (api::QuotaScope::Tenants, None),
        QuotaScope::Clients => (api::QuotaScope::Clients, None),
        QuotaScope::Client(id) => (api::QuotaScope::Clients, Some(id.clone())),
    };
    api::QuotaRule {
        scope: scope.into(),
        client_id,
        quotas: by_name(quotas),
    }
}

fn by_name(quotas: &Quotas) -> BTreeMap<String, u64> {
    let quotas = quotas.iter();
    quotas
        .map(|(quota, limit)| (quota.name().to_owned(), *limit))
        .collect()
}

/// Describes `tenant`.
pub fn tenant_view(tenant: &Tenant) -> TenantView {
    TenantView {
        name: tenant.name.clone(),
        weight: tenant.weight,
        priority: tenant.priority.to_api(),
        pool: tenant.pool.clone(),
        quotas: by_name(&tenant.quotas),
        own_quotas: by_name(&tenant.own_quotas),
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
