//! DescribeClientQuotas and AlterClientQuotas (KIP-546).
//!
//! Quotas belong to tenants, but Kafka's tools know only users, client ids and addresses. The entity
//! type `user` therefore names a tenant. The default user and client ids are the scopes of quota rules.

use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::QUOTA_MAX;
use corelog_engine::tenant::{Quota, QuotaChanges, QuotaScope, Quotas, Tenant};
use corelog_wire::{
    DescribeClientQuotasRequest, QuotaAlteration, QuotaEntity, QuotaEntry, QuotaOperation,
    QuotaValue, WireString,
};

use super::invalid_request;

/// Explains the mapping in error messages.
pub const ENTITY_HINT: &str =
    "quotas belong to tenants; use --entity-type users --entity-name TENANT";

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";
const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

/// Kafka's key for a quota, or corelog's name if Kafka has no equivalent.
const fn key(quota: Quota) -> &'static str {
    match quota {
        Quota::IngressBytesPerS => "producer_byte_rate",
        Quota::EgressBytesPerS => "consumer_byte_rate",
        Quota::RequestCpuPercent => "request_percentage",
        other => other.name(),
    }
}

/// Validates the filter of a DescribeClientQuotas request.
///
/// # Errors
/// `InvalidRequest`, or as in Kafka `UnsupportedVersion` for an unknown entity type.
pub fn check_filter(request: &DescribeClientQuotasRequest) -> Result<(), DetailedRejection> {
    let mut types = Vec::new();
    for component in &request.components {
        let entity_type = component.entity_type.as_str();
        if entity_type.is_empty() || types.contains(&entity_type) {
            return Err(invalid_request("an entity type is empty or repeated"));
        }
        if ![USER, CLIENT_ID, IP].contains(&entity_type) {
            let detail = format!("unknown entity type `{entity_type:.64}`: {ENTITY_HINT}");
            return Err(DetailedRejection::new(
                Rejection::UnsupportedVersion,
                detail,
            ));
        }
        match (component.match_type, &component.match_name) {
            (MATCH_EXACT, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None) => types.push(entity_type),
            _ => {
                return Err(invalid_request(
                    "the match type must be 0 with a name, or 1 or 2 without a name",
                ));
            }
        }
    }
    if types.contains(&IP) && types.len() > 1 {
        return Err(invalid_request(
            "entity type ip cannot be combined with another",
        ));
    }
    Ok(())
}

/// The entry of a tenant, if it has quotas of its own and matches the filter.
pub fn tenant_entry(request: &DescribeClientQuotasRequest, tenant: &Tenant) -> Option<QuotaEntry> {
    entry(request, USER, Some(&tenant.name), &tenant.own_quotas)
}

/// The entry of a quota rule, if it matches the filter.
pub fn rule_entry(
    request: &DescribeClientQuotasRequest,
    scope: &QuotaScope,
    quotas: &Quotas,
) -> Option<QuotaEntry> {
    match scope {
        QuotaScope::Tenants => entry(request, USER, None, quotas),
        QuotaScope::Clients => entry(request, CLIENT_ID, None, quotas),
        QuotaScope::Client(id) => entry(request, CLIENT_ID, Some(id), quotas),
    }
}

/// A `name` of `None` is the default entity.
fn entry(
    request: &DescribeClientQuotasRequest,
    entity_type: &'static str,
    name: Option<&str>,
    quotas: &Quotas,
) -> Option<QuotaEntry> {
    let matches = match request.components.as_slice() {
        [] => !request.strict,
        [only] if only.entity_type == entity_type => {
            only.match_type == MATCH_ANY || only.match_name.as_deref() == name
        }
        _ => false,
    };
    let value = |(quota, limit): (&Quota, &u64)| QuotaValue {
        key: WireString::from_static(key(*quota)),
        value_bits: (*limit as f64).to_bits().cast_signed(),
    };
    (matches && !quotas.is_empty()).then(|| QuotaEntry {
        entity: vec![QuotaEntity {
            entity_type: WireString::from_static(entity_type),
            entity_name: name.map(WireString::from),
        }],
        values: quotas.iter().map(value).collect(),
    })
}

/// What an entry of AlterClientQuotas changes.
#[derive(Debug)]
pub enum Target<'a> {
    /// The tenant with this name.
    Tenant(&'a str),
    /// The quota rule of this scope.
    Rule(QuotaScope),
}

/// Converts an entry of AlterClientQuotas.
///
/// # Errors
/// `InvalidRequest` for another kind of entity, an unknown or repeated key, or an invalid value.
pub fn alteration(
    entry: &QuotaAlteration,
) -> Result<(Target<'_>, QuotaChanges), DetailedRejection> {
    let target = match entry.entity.as_slice() {
        [only] if only.entity_type == USER => match only.entity_name.as_deref() {
            Some(tenant) => Target::Tenant(tenant),
            None => Target::Rule(QuotaScope::Tenants),
        },
        [only] if only.entity_type == CLIENT_ID => match only.entity_name.as_deref() {
            Some(id) => Target::Rule(QuotaScope::Client(id.into())),
            None => Target::Rule(QuotaScope::Clients),
        },
        _ => {
            return Err(invalid_request(
                "a quota needs exactly one entity, of the type user or client-id",
            ));
        }
    };
    let mut changes = QuotaChanges::new();
    for operation in &entry.ops {
        let name = operation.key.as_str();
        let quota = Quota::ALL.into_iter().find(|quota| key(*quota) == name);
        let quota = quota.ok_or_else(|| {
            let keys = Quota::ALL.map(key).join(", ");
            invalid_request(format!("unknown quota `{name:.64}`; the keys are {keys}"))
        })?;
        if changes.insert(quota, limit(operation)?).is_some() {
            return Err(invalid_request(format!("quota {name} is repeated")));
        }
    }
    Ok((target, changes))
}

fn limit(operation: &QuotaOperation) -> Result<Option<u64>, DetailedRejection> {
    if operation.remove {
        return Ok(None);
    }
    let value = f64::from_bits(operation.value_bits.cast_unsigned());
    if !(0.0..=QUOTA_MAX as f64).contains(&value) || value.fract() != 0.0 {
        let key = &operation.key;
        return Err(invalid_request(format!(
            "{key} must be a whole number from 0 to {QUOTA_MAX}, got {value:?}"
        )));
    }
    Ok(Some(value as u64))
}
