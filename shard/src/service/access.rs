//! Applies the engine's authorizer to a service's principal, and writes the audit log.

use std::fmt::Display;

use corelog_engine::catalog::Catalog;
use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::metadata::{DetailedRejection, Image};
use corelog_engine::objects::ObjectAction;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{GroupAction, GroupRequest, Request};
use corelog_engine::tenant::{
    AccessPolicy, Action, Authorizer, GroupAccess, Principal, TopicAccess, TransactionAccess,
};

use super::Service;
use crate::counters::AdmissionRejection;

/// The work units that one authorization counts as. With many ACLs, it takes several searches.
const CHECK_WORK: usize = 16;

fn check(authorizer: Authorizer<'_>, action: Action<'_>) -> Result<(), Rejection> {
    corelog_runtime::cost::count_work(CHECK_WORK);
    authorizer.check(action)
}

impl Service {
    /// The identity of the client.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Whether the principal administers the cluster.
    pub fn is_operator(&self) -> bool {
        self.with_authorizer(|authorizer, _| authorizer.is_operator())
    }

    /// Whether the principal is an operator or a monitor.
    pub fn sees_all_tenants(&self) -> bool {
        self.with_authorizer(|authorizer, _| authorizer.sees_all_tenants())
    }

    /// Whether the principal may perform `action`. For filtering, so a denial is not recorded.
    pub fn permits(&self, action: Action<'_>) -> bool {
        self.with_authorizer(|authorizer, _| check(authorizer, action).is_ok())
    }

    /// Like [`Self::permits`], for a topic id.
    pub fn permits_topic(&self, access: TopicAccess, topic: TopicId) -> bool {
        self.catalog(|catalog| catalog.unaudited().topic_for(access, topic).is_ok())
    }

    /// Whether the principal may see the topic's keys, and every broker can decode the query for them.
    pub fn permits_hot_keys(&self, topic: TopicId) -> bool {
        let level = self.shard.image(|image| image.feature_level());
        level >= corelog_engine::metadata::FeatureLevel::SCALE
            && self.permits_topic(TopicAccess::Read, topic)
    }

    /// Checks that the principal may perform `action`. A denial is counted and audited.
    pub fn authorize(&self, action: Action<'_>) -> Result<(), Rejection> {
        self.with_authorizer(|authorizer, _| check(authorizer, action))
            .inspect_err(|rejection| self.record_denial(action, *rejection))
    }

    /// Checks the right to change the cluster, so that a denial takes precedence over other errors.
    pub fn require_operator(&self) -> Result<(), Rejection> {
        self.authorize(Action::AlterCluster)
    }

    /// Fails once the control lease has ended, except for an operator's diagnostic requests. Adapters
    /// check this for each request, because a filtered list would otherwise be empty without an error.
    pub fn check_control_lease(&self, is_diagnostic: bool) -> Result<(), Rejection> {
        match self.is_revocable() && self.shard.has_stale_credentials() {
            true if is_diagnostic => self.authorize(Action::DescribeCluster),
            true => self.authorize(Action::AlterCluster),
            false => Ok(()),
        }
    }

    /// Reads the metadata that the principal can see. `read` must not send requests, because the
    /// core's state is borrowed while it runs.
    pub fn catalog<T>(&self, read: impl FnOnce(Catalog<'_>) -> T) -> T {
        self.with_authorizer(|authorizer, image| {
            let check = |access, name: &str| check(authorizer, Action::Topic(access, name));
            let record = |action: Action<'_>, rejection| self.record_denial(action, rejection);
            let catalog = Catalog::new(image, &self.principal.tenant, &check);
            read(
                catalog
                    .on_denial(&record)
                    .with_other_tenants(authorizer.sees_all_tenants()),
            )
        })
    }

    /// Like [`Self::catalog`], for a response that also requires `action`.
    pub fn catalog_for<T>(
        &self,
        action: Action<'_>,
        read: impl FnOnce(Catalog<'_>) -> T,
    ) -> Result<T, Rejection> {
        self.authorize(action)?;
        Ok(self.catalog(read))
    }

    /// See [`Authorizer::group_operations`].
    pub fn group_operations(&self, group: &str) -> i32 {
        self.with_authorizer(|authorizer, _| authorizer.group_operations(group))
    }

    /// See [`Authorizer::cluster_operations`].
    pub fn cluster_operations(&self) -> i32 {
        self.with_authorizer(|authorizer, _| authorizer.cluster_operations())
    }

    /// Authorizes a request to a core. The broker that forwards a request and the broker that
    /// receives it both apply these rules.
    pub(super) fn authorize_request(&self, request: &Request) -> Result<(), Rejection> {
        let (access, partition) = match request {
            Request::Publish(publish) => {
                if let Some(transaction) = &publish.transaction {
                    self.require_transaction(TransactionAccess::Write, &transaction.id)?;
                }
                (TopicAccess::Write, publish.partition)
            }
            Request::Transaction(_, request) => return self.authorize_transaction_request(request),
            Request::Marker(id, marker) => return self.authorize_marker(*id, marker),
            Request::FindOffset(find) => (TopicAccess::Describe, find.partition),
            Request::FindEpochEnd(find) => (TopicAccess::Describe, find.partition),
            Request::DescribePartition(id) | Request::DescribeReplicas(id) => {
                if self
                    .shard
                    .image(|image| image.subscription(id.topic).is_some())
                {
                    return self.authorize(Action::DescribeCluster);
                }
                (TopicAccess::Describe, *id)
            }
            Request::DeleteRecords(id, _) => (TopicAccess::Delete, *id),
            Request::Query(id, query) => (query.access(), *id),
            Request::Fetch(fetch) => {
                return self.authorize_reads(fetch.partitions.iter().map(|it| it.partition));
            }
            Request::ShareFetch(fetch) => {
                return fetch
                    .logs
                    .iter()
                    .copied()
                    .try_for_each(self.lease_checker());
            }
            Request::Share(log, action) => return self.authorize_share_action(log.topic, action),
            Request::Group(request) => return self.authorize_group_request(request),
            Request::Object(_, action) => return self.authorize_object_action(action),
            // Brokers send this request without a principal.
            Request::ReferenceBounds(_) => return Err(Rejection::ClusterAuthorizationFailed(None)),
        };
        self.authorize_topic(access, partition.topic)
    }

    fn authorize_object_action(&self, action: &ObjectAction) -> Result<(), Rejection> {
        match action {
            ObjectAction::Open(open) => self.authorize_topic(TopicAccess::Write, open.topic),
            ObjectAction::Finish(finish) => self.authorize_topic(TopicAccess::Write, finish.topic),
            ObjectAction::Find(find) => self.authorize_topic(TopicAccess::Read, find.topic),
            ObjectAction::List(_) => self.authorize(Action::DescribeCluster),
            ObjectAction::Adopt(_) => self.authorize(Action::AlterCluster),
            // Brokers send these without a principal.
            ObjectAction::Pin(_) | ObjectAction::Settle(_) => {
                Err(Rejection::ClusterAuthorizationFailed(None))
            }
        }
    }

    fn authorize_group_request(&self, request: &GroupRequest) -> Result<(), Rejection> {
        let is_own = request.tenant() == self.principal.tenant_id;
        let group = |access| self.authorize(Action::Group(access, &request.group));
        match &request.action {
            // Operators read the offsets of all tenants for the lag metrics.
            GroupAction::ListAll => self.authorize(Action::DescribeCluster),
            GroupAction::FetchOffsets(_) if !is_own => self.authorize(Action::DescribeCluster),
            _ if !is_own => Err(Rejection::GroupAuthorizationFailed),
            // The response is filtered instead.
            GroupAction::List => self.authorize(Action::DescribeBrokers),
            GroupAction::Describe | GroupAction::FetchOffsets(_) => group(GroupAccess::Describe),
            GroupAction::Join(_)
            | GroupAction::Sync(_)
            | GroupAction::Heartbeat(_)
            | GroupAction::JoinIncrementally(_)
            | GroupAction::ClaimShareGroup
            | GroupAction::Leave(_) => group(GroupAccess::Read),
            GroupAction::MemberHeartbeat(heartbeat) => {
                group(GroupAccess::Read)?;
                if heartbeat.principal.as_ref() != Some(self.principal()) {
                    return Err(Rejection::GroupAuthorizationFailed);
                }
                let mut topics = heartbeat.topics.iter().flatten();
                topics
                    .try_for_each(|name| self.authorize(Action::Topic(TopicAccess::Describe, name)))
            }
            GroupAction::Commit(commit) => {
                group(GroupAccess::Read)?;
                self.authorize_reads(commit.offsets.iter().map(|it| it.partition))
            }
            GroupAction::CommitInTransaction(it) => {
                self.require_transaction(TransactionAccess::Write, &it.transaction.id)?;
                group(GroupAccess::Read)?;
                self.authorize_reads(it.commit.offsets.iter().map(|it| it.partition))
            }
            // Brokers send this without a principal.
            GroupAction::EndTransaction(_) => Err(Rejection::ClusterAuthorizationFailed(None)),
            GroupAction::Delete => group(GroupAccess::Delete),
            GroupAction::DeleteOffsets(ids) | GroupAction::DeleteUnsubscribedOffsets(_, ids) => {
                group(GroupAccess::Delete)?;
                self.authorize_reads(ids.iter().copied())
            }
        }
    }

    /// Checks read access to the topics of `partitions`. Deleted topics are skipped, because the
    /// core reports them per partition and the others must still succeed.
    pub(super) fn authorize_reads(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
    ) -> Result<(), Rejection> {
        let exists = |id: &PartitionId| self.shard.image(|image| image.topic(id.topic).is_some());
        partitions.filter(exists).try_for_each(self.read_checker())
    }

    /// Returns a check of read access that decides once for consecutive partitions of a topic. It
    /// must not be used across an `.await`, during which the ACLs may change.
    pub(super) fn read_checker(&self) -> impl FnMut(PartitionId) -> Result<(), Rejection> {
        once_per_topic(|topic| self.authorize_topic(TopicAccess::Read, topic))
    }

    pub(super) fn authorize_topic(
        &self,
        access: TopicAccess,
        topic: TopicId,
    ) -> Result<(), Rejection> {
        match self.catalog(|catalog| catalog.topic_for(access, topic).map(drop)) {
            // The topic was deleted after the lookup, and the client may not support topic ids.
            Err(Rejection::UnknownTopicId) => Err(Rejection::UnknownTopicOrPartition),
            result => result,
        }
    }

    /// Whether the principal's rights can change while a request waits.
    pub(super) fn is_revocable(&self) -> bool {
        self.principal.version.is_some()
    }

    fn with_authorizer<T>(&self, read: impl FnOnce(Authorizer<'_>, &Image) -> T) -> T {
        let policy = AccessPolicy {
            trusts_anonymous: !self.shard.settings().requires_authentication
                && self.grant.is_none(),
            is_stale: self.shard.has_stale_credentials(),
        };
        self.shard.image(|image| {
            read(
                Authorizer::new(image.registry(), &self.principal, policy),
                image,
            )
        })
    }

    fn record_denial(&self, action: Action<'_>, rejection: Rejection) {
        let counters = &self.shard.counters;
        if rejection == Rejection::CredentialsStale {
            return counters.record_rejection(AdmissionRejection::StaleCredentials);
        }
        counters.record_rejection(AdmissionRejection::Unauthorized);
        self.shard.audit.denial(&self.principal, action);
    }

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

    pub(super) fn begin_audit(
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
    pub(super) fn audit_name(&self, id: TopicId) -> String {
        self.shard.image(|image| match image.topic(id) {
            Some(topic) => format!("{}/{}", topic.tenant, topic.name),
            None => id.to_string(),
        })
    }
}

/// Reuses the result of `check` for consecutive partitions of a topic.
pub(super) fn once_per_topic(
    check: impl Fn(TopicId) -> Result<(), Rejection>,
) -> impl FnMut(PartitionId) -> Result<(), Rejection> {
    let mut last = None;
    move |id| match last {
        Some((topic, result)) if topic == id.topic => result,
        _ => last.insert((id.topic, check(id.topic))).1,
    }
}

/// A change in progress. It is recorded when dropped, so a client cannot avoid the audit log by
/// disconnecting before the response.
pub(super) struct AuditEntry {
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
