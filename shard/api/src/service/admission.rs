//! Admits requests by the quotas of the principal's tenant and by the free disk space.

use corelog_engine::admission::{RequestClass, admit};
use corelog_engine::fairness::Share;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, Role, Tenant};

use super::Service;
use crate::counters::AdmissionRejection;
use crate::mesh::ToSupport;
use crate::quotas::{Meter, RequestKind};

impl Service {
    /// The meter with which an adapter admits a request before reading it.
    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    /// Charges the running task's CPU time and reservations to the principal's tenant. Adapters call
    /// this for each request, so that a changed weight applies to open connections.
    pub fn assign_task(&self) {
        let share = self
            .memos
            .share
            .get(self.shard.generation(), || self.share());
        corelog_runtime::tenants::assign(share);
    }

    fn share(&self) -> Share {
        let tenant = self.principal.tenant_id;
        let share = self
            .shard
            .image(|image| image.registry().tenant(tenant).map(Tenant::share));
        let is_unauthenticated = self.principal.version.is_none()
            && self.grant.is_none()
            && self.shard.settings().startup.requires_authentication();
        let share = if !is_unauthenticated { share } else { None };
        share.unwrap_or(Share::UNAUTHENTICATED)
    }

    /// Exempts the administrative requests of operators, who must be able to undo any quota.
    pub fn quota_kind(&self, kind: RequestKind) -> RequestKind {
        let may_publish = || self.permits(Action::InitProducer);
        match kind {
            RequestKind::Other if self.is_operator() => RequestKind::Exempt,
            // A user who may write to no topic must not reserve ingress by announcing a large request.
            RequestKind::Publish
                if !self
                    .memos
                    .may_publish
                    .get(self.shard.generation(), may_publish) =>
            {
                RequestKind::Other
            }
            kind => kind,
        }
    }

    pub(crate) fn admit_class(&self, class: RequestClass) -> Result<(), Rejection> {
        let counters = &self.shard.counters;
        admit(self.shard.disk_level(), class)
            .inspect_err(|_| counters.record_rejection(AdmissionRejection::DiskLevel))
    }

    /// Counts a request for new partitions that was rejected for lack of disk space or at `topics_max`.
    pub(crate) fn count_placement_rejection(&self, rejection: Rejection) {
        if rejection == Rejection::PolicyViolation {
            let counters = &self.shard.counters;
            counters.record_rejection(AdmissionRejection::DiskLevel);
        }
    }

    /// Limits the rate at which a tenant appends to the metadata log, which all tenants share.
    pub(crate) async fn pace_metadata_change(&self) -> Result<(), DetailedRejection> {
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
}
