//! Records a principal's changes in the audit log.

use std::fmt::Display;

use corelog_engine::ids::TopicId;
use corelog_engine::rejection::{DetailedRejection, Rejection};

use super::Service;

impl Service {
    /// Waits for an authorized change and audits it. `resource` must not contain secrets.
    pub async fn audited<T>(
        &self,
        operation: &'static str,
        resource: impl Display,
        change: impl Future<Output = Result<T, DetailedRejection>>,
    ) -> Result<T, DetailedRejection> {
        let entry = self.begin_audit(operation, resource);
        let result = change.await;
        entry.finish(result.as_ref().err().map(|error| error.rejection));
        result
    }

    pub(crate) fn begin_audit(
        &self,
        operation: &'static str,
        resource: impl Display,
    ) -> AuditEntry {
        AuditEntry {
            service: self.clone(),
            is_operator: self.is_operator(),
            operation,
            resource: resource.to_string(),
            outcome: "unknown",
        }
    }

    /// The topic as `tenant/name`, for the audit log.
    pub(crate) fn audit_name(&self, id: TopicId) -> String {
        self.shard.image(|image| match image.topic(id) {
            Some(topic) => format!("{}/{}", topic.tenant, topic.name),
            None => id.to_string(),
        })
    }
}

/// A change in progress. It is recorded when dropped, so a client cannot avoid the audit log by
/// disconnecting before the response.
pub(crate) struct AuditEntry {
    service: Service,
    is_operator: bool,
    operation: &'static str,
    pub resource: String,
    outcome: &'static str,
}

impl AuditEntry {
    pub fn finish(mut self, error: Option<Rejection>) {
        self.outcome = error.map_or("success", Rejection::label);
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        let Service {
            shard, principal, ..
        } = &self.service;
        shard.audit.action(
            principal,
            self.is_operator,
            self.operation,
            &self.resource,
            self.outcome,
        );
    }
}
