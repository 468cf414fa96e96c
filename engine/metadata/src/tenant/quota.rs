//! The limits that an operator can set on tenants and clients.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::fmt;

use corelog_base::encoding::bounded;
use corelog_base::tenant::Quota;
use minicbor::{Decode, Encode};

use super::limits::CLIENT_ID_BYTES_MAX;
use super::validation::check_range;

/// Limits by quota. A missing rate or amount is unlimited.
pub type Quotas = BTreeMap<Quota, u64>;

/// The quotas to change. `None` removes a limit.
pub type QuotaChanges = BTreeMap<Quota, Option<u64>>;

/// Those to whom the quotas of a rule apply. Each tenant, and each client id within a tenant, is measured separately.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum QuotaScope {
    /// Every tenant that has no limit of its own for the quota.
    #[n(0)]
    Tenants,
    /// Every Kafka client id that has no limit of its own for the quota.
    #[n(1)]
    Clients,
    /// One Kafka client id.
    #[n(2)]
    Client(#[cbor(n(0), decode_with = "bounded::<CLIENT_ID_BYTES_MAX, _, _>")] String),
}

impl QuotaScope {
    /// Validates the scope and the quotas of a rule.
    pub(super) fn validate(&self, quotas: &Quotas) -> Result<(), String> {
        if let Self::Client(id) = self
            && !(1..=CLIENT_ID_BYTES_MAX).contains(&id.len())
        {
            return Err(format!(
                "a client id with quotas has at least 1 and at most {CLIENT_ID_BYTES_MAX} bytes, but this one has {}",
                id.len()
            ));
        }
        let is_byte_rate =
            |quota: &Quota| matches!(quota, Quota::IngressBytesPerS | Quota::EgressBytesPerS);
        if *self != Self::Tenants
            && let Some(quota) = quotas.keys().find(|quota| !is_byte_rate(quota))
        {
            return Err(format!(
                "a client id can be limited only in the bytes per second that it publishes and fetches; \
                 set {} for its tenant",
                quota.name()
            ));
        }
        validate_quotas(quotas)
    }
}

impl fmt::Display for QuotaScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tenants => f.write_str("all tenants"),
            Self::Clients => f.write_str("all client ids"),
            Self::Client(id) => write!(f, "client id {id:.CLIENT_ID_BYTES_MAX$}"),
        }
    }
}

pub(super) fn validate_quotas(quotas: &Quotas) -> Result<(), String> {
    let mut quotas = quotas.iter();
    quotas.try_for_each(|(quota, limit)| check_range(quota.name(), *limit, quota.range()))
}

pub(super) fn change_quotas(quotas: &mut Quotas, changes: &QuotaChanges) {
    for (quota, limit) in changes {
        match limit {
            Some(limit) => quotas.insert(*quota, *limit),
            None => quotas.remove(quota),
        };
    }
}
