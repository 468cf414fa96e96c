//! Applies the quotas of the principal's tenant.

use corelog_engine::ids::TenantId;
use corelog_engine::quota::{TenantUsage, Usage};
use corelog_engine::tenant::Quota;

use super::Service;

impl Service {
    /// A tenant's usage across the cluster. The caller authorizes the request.
    pub fn tenant_usage(&self, _tenant: TenantId) -> TenantUsage {
        let quotas = Quota::ALL.into_iter().filter(|it| *it != Quota::BurstMs);
        quotas.map(|quota| (quota, Usage::default())).collect()
    }
}
