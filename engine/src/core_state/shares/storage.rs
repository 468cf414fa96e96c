//! Keeps the retry logs of a core within their tenants' quotas of stored bytes.
//!
//! A retry log stores messages uncompressed and without a publish, so no ingress quota limits how much it
//! writes between two usage reports.

use alloc::collections::BTreeMap;

use crate::ids::TenantId;

/// A report allows this fraction of the headroom, because appends are missing from up to three reports.
const HEADROOM_DIVISOR: u64 = 4;

/// The bytes that each tenant with a quota may append to retry logs until the next usage report.
#[derive(Debug, Default)]
pub(super) struct StorageAllowance(BTreeMap<TenantId, u64>);

impl StorageAllowance {
    pub fn new(mut headroom: BTreeMap<TenantId, u64>) -> Self {
        for bytes in headroom.values_mut() {
            *bytes = bytes.div_ceil(HEADROOM_DIVISOR);
        }
        Self(headroom)
    }

    pub fn spend(&mut self, tenant: TenantId, bytes: usize) {
        if let Some(remaining) = self.0.get_mut(&tenant) {
            *remaining = remaining.saturating_sub(bytes as u64);
        }
    }

    pub fn is_spent(&self, tenant: TenantId) -> bool {
        self.0.get(&tenant) == Some(&0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tenant_with_a_quota_runs_out() {
        let (limited, unlimited) = (TenantId(1), TenantId(2));
        let mut allowance = StorageAllowance::new(BTreeMap::from([(limited, 400)]));
        allowance.spend(unlimited, usize::MAX);
        allowance.spend(limited, 99);
        assert!(!allowance.is_spent(limited) && !allowance.is_spent(unlimited));
        allowance.spend(limited, 2);
        assert!(allowance.is_spent(limited));
    }
}
