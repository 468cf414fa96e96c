//! Tenants and their quotas.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::field::{Field, settings};
use crate::listing::listing;
use crate::open::Open;
use crate::parameter::Query;
#[cfg(feature = "openapi")]
use crate::schema;
use crate::verbatim::Verbatim;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Priority {
    Low,
    Normal,
}

/// Selects the tenant of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct TenantQuery {
    /// By default the caller's tenant. Only operators and monitors may name another one.
    pub tenant: Option<String>,
}

impl Query for TenantQuery {}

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
    pub quotas: QuotaChanges,
}

/// The limits of a tenant by quota name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Quotas(pub BTreeMap<String, u64>);

/// The body of `PATCH /v1/tenants/{tenant}/quotas`: limits by name. Null removes a limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct QuotaChanges(#[serde(deserialize_with = "settings")] pub BTreeMap<String, Option<u64>>);

#[cfg(feature = "openapi")]
schema::placeholder_schema!(Quotas);
#[cfg(feature = "openapi")]
schema::placeholder_schema!(QuotaChanges);

/// Those to whom a quota rule applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum QuotaScope {
    Clients,
    Tenants,
}

/// The body of `PATCH /v1/quota-rules`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeQuotaRuleRequest {
    pub scope: QuotaScope,
    /// Restricts the scope `clients` to one Kafka client id.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(min_length = 1, max_length = 255))]
    pub client_id: Option<String>,
    pub quotas: QuotaChanges,
}

/// Limits for each tenant or Kafka client id that has none of its own, or for one client id.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QuotaRule {
    #[cfg_attr(feature = "openapi", schema(value_type = QuotaScope))]
    pub scope: Open<QuotaScope>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub client_id: Option<String>,
    #[cfg_attr(feature = "openapi", schema(value_type = Quotas))]
    pub quotas: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QuotaRules {
    pub rules: Vec<QuotaRule>,
}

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
    /// The limits that apply, including those of the rule for all tenants.
    #[cfg_attr(feature = "openapi", schema(value_type = Quotas))]
    pub quotas: BTreeMap<String, u64>,
    /// The limits that were set for this tenant.
    #[cfg_attr(feature = "openapi", schema(value_type = Quotas))]
    pub own_quotas: BTreeMap<String, u64>,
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
