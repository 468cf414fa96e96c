//! The quotas of the principal's tenant.

use corelog_engine::ids::TenantId;
use corelog_engine::quota::TenantUsage;
use corelog_engine::rejection::DetailedRejection;
use corelog_engine::tenant::{Action, Quota, Role};

use super::Service;
use crate::counters::AdmissionRejection;
use crate::mesh::ToSupport;
use crate::quotas::{Meter, RequestKind};

impl Service {
    /// The meter with which an adapter admits a request before reading it.
    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    /// Exempts the administrative requests of operators, who must be able to undo any quota.
    pub fn quota_kind(&self, kind: RequestKind) -> RequestKind {
        match kind {
            RequestKind::Other if self.is_operator() => RequestKind::Exempt,
            // A user who may write to no topic must not reserve ingress by announcing a large request.
            RequestKind::Publish if !self.permits(Action::InitProducer) => RequestKind::Other,
            kind => kind,
        }
    }

    /// Limits the rate at which a tenant appends to the metadata log, which all tenants share.
    pub(super) async fn pace_metadata_change(&self) -> Result<(), DetailedRejection> {
        let role = self.role()?;
        if role == Role::Operator {
            return Ok(());
        }
        let message = |reply| ToSupport::PaceChange((self.principal.tenant_id, role), reply);
        self.shard.call_support(message).await.inspect_err(|_| {
            self.shard
                .counters
                .record_rejection(AdmissionRejection::MetadataQueueFull);
        })
    }

    /// A tenant's usage across the cluster. The caller authorizes the request.
    pub fn tenant_usage(&self, tenant: TenantId) -> TenantUsage {
        let view = self.shard.quotas.view();
        let quotas = Quota::ALL
            .into_iter()
            .filter(|quota| *quota != Quota::BurstMs);
        let mut usage: TenantUsage = quotas
            .map(|quota| (quota, view.cluster.get(tenant, quota)))
            .collect();
        // The view includes only partitions that have a leader.
        usage.entry(Quota::Partitions).or_default().used = self.shard.image(|image| {
            let tenant = image.registry().tenant(tenant);
            tenant.map_or(0, |tenant| image.tenant_partition_count(&tenant.name))
        });
        usage
    }
}
