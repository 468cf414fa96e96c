//! Tenants and their quotas.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::field::{Field, settings};
use crate::listing::listing;
use crate::open::Open;
use crate::operation::{Operation, tenant_path};
#[cfg(feature = "openapi")]
use crate::schema;
use crate::verbatim::Verbatim;

/// Lists the tenants.
pub fn list() -> Operation<TenantList> {
    Operation::get("/v1/tenants")
}

/// Creates a tenant.
pub fn create(request: &CreateTenantRequest) -> Operation<Tenant> {
    Operation::post("/v1/tenants", request)
}

/// Describes a tenant, its quotas and its usage.
pub fn describe(tenant: &str) -> Operation<TenantDescription> {
    Operation::get(tenant_path(tenant, ""))
}

/// Changes the settings of a tenant.
pub fn change(tenant: &str, request: &ChangeTenantRequest<'_>) -> Operation<Tenant> {
    Operation::patch(tenant_path(tenant, ""), request)
}

/// Deletes a tenant that has no topics, with its users and ACLs.
pub fn delete(tenant: &str) -> Operation<()> {
    Operation::delete(tenant_path(tenant, ""))
}

/// Returns the limits of a tenant by quota name.
pub fn describe_quotas(tenant: &str) -> Operation<BTreeMap<String, u64>> {
    Operation::get(tenant_path(tenant, "/quotas"))
}

/// Sets or removes quotas, and returns all limits.
pub fn change_quotas(tenant: &str, changes: &QuotaChanges) -> Operation<BTreeMap<String, u64>> {
    Operation::patch(tenant_path(tenant, "/quotas"), changes)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Priority {
    Low,
    Normal,
}

/// The body of `POST /v1/tenants`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateTenantRequest {
    /// The tenant name.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TenantName))]
    pub name: String,
    /// The share of a saturated core relative to other tenants. The default is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Weight>))]
    pub weight: Option<u32>,
    /// The priority under disk pressure. The default is normal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<Priority>,
    /// The pool of brokers that hosts the tenant's replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::QuotaChanges))]
    pub quotas: QuotaChanges,
}

/// The body of `PATCH /v1/tenants/{tenant}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeTenantRequest<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Weight>))]
    pub weight: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<Priority>,
    /// Null selects the brokers without a pool.
    #[serde(default, borrow, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub pool: Field<'a>,
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::QuotaChanges))]
    pub quotas: QuotaChanges,
}

/// The body of `PATCH /v1/tenants/{tenant}/quotas`: limits by name. Null removes a limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct QuotaChanges(#[serde(deserialize_with = "settings")] pub BTreeMap<String, Option<u64>>);

/// A tenant's settings and quotas.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Tenant {
    pub name: String,
    pub weight: u32,
    #[cfg_attr(feature = "openapi", schema(value_type = Priority))]
    pub priority: Open<Priority>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub pool: Option<String>,
    /// The limits that are set.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Quotas))]
    pub quotas: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TenantDescription {
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(inline))]
    pub tenant: Tenant,
    /// The usage across the cluster, by quota name. A quota is absent while its usage is unknown.
    pub usage: BTreeMap<String, QuotaUsage>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QuotaUsage {
    /// The current rate or amount, in the unit of the quota.
    pub used: u64,
    pub throttled_ms: u64,
    pub rejections: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TenantList {
    pub tenants: Vec<Tenant>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
}

listing!(TenantList, tenants: Tenant, next_page_token);

impl Verbatim<TenantDescription> {
    /// The usage, with its JSON.
    pub fn verbatim_usage(&self) -> Verbatim<BTreeMap<String, QuotaUsage>> {
        self.member("usage", &self.usage)
    }
}
