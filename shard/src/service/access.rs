//! Applies the engine's authorizer to a service's principal, and writes the audit log.

use std::collections::BTreeMap;
use std::fmt::Display;

use corelog_engine::catalog::{Catalog, TopicRef};
use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::metadata::Image;
use corelog_engine::objects::ObjectAction;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{GroupAction, GroupRequest, Request};
use corelog_engine::tenant::{
    AccessPolicy, Action, Authorizer, GroupAccess, Principal, TopicAccess, TransactionAccess,
};
use corelog_engine::transaction::TransactionAction;
use corelog_runtime::tenants::{ENTRIES_PER_POLL, consume_budget};

use super::Service;
use crate::counters::AdmissionRejection;

/// The work units that one authorization counts as. With many ACLs, it takes several searches.
const CHECK_WORK: usize = 16;

fn check(authorizer: Authorizer<'_>, action: Action<'_>) -> Result<(), Rejection> {
    corelog_runtime::cost::count_work(CHECK_WORK);
    authorizer.check(action)
}

/// A catalog whose decisions on a long list of topics were made in advance ([`Service::catalog_of`]).
pub struct CheckedCatalog<'a> {
    service: &'a Service,
    access: TopicAccess,
    decisions: BTreeMap<String, Result<(), Rejection>>,
}

impl CheckedCatalog<'_> {
    /// Like [`Service::catalog`]. Consuming the decisions keeps them from outliving a revocation.
    pub fn read<T>(self, read: impl FnOnce(Catalog<'_>) -> T) -> T {
        let decided = |access: TopicAccess, name: &str| {
            self.decisions
                .get(name)
                .copied()
                .filter(|_| access == self.access)
        };
        self.service.catalog_with(&decided, read)
    }
}

/// The permission that a request needs on one of the topics that it lists.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum TopicCheck<'a> {
    Describe(&'a str),
    /// A deleted topic passes, because the core reports it per partition and the others must still succeed.
    Read(TopicId),
    Write(TopicId),
}

/// The checks of the topics that a request lists, with one for consecutive partitions of a topic.
pub(super) fn topic_checks(request: &Request) -> impl Iterator<Item = TopicCheck<'_>> {
    let read = |partition: PartitionId| TopicCheck::Read(partition.topic);
    let checks: Box<dyn Iterator<Item = TopicCheck<'_>>> = match request {
        Request::Fetch(fetch) => Box::new(
            fetch
                .partitions
                .iter()
                .map(move |entry| read(entry.partition)),
        ),
        Request::Transaction(_, request) => match &request.action {
            TransactionAction::Add(add) => {
                let partitions = add
                    .participants
                    .iter()
                    .filter(|participant| participant.group.is_none());
                Box::new(
                    partitions.map(|participant| TopicCheck::Write(participant.partition.topic)),
                )
            }
            _ => Box::new(std::iter::empty()),
        },
        Request::Group(request) => match &request.action {
            GroupAction::MemberHeartbeat(heartbeat) => Box::new(
                heartbeat
                    .topics
                    .iter()
                    .flatten()
                    .map(|name| TopicCheck::Describe(name)),
            ),
            GroupAction::Commit(commit) => Box::new(
                commit
                    .offsets
                    .iter()
                    .map(move |entry| read(entry.partition)),
            ),
            GroupAction::CommitInTransaction(request) => Box::new(
                request
                    .commit
                    .offsets
                    .iter()
                    .map(move |entry| read(entry.partition)),
            ),
            GroupAction::DeleteOffsets(ids) | GroupAction::DeleteUnsubscribedOffsets(_, ids) => {
                Box::new(ids.iter().copied().map(read))
            }
            _ => Box::new(std::iter::empty()),
        },
        _ => Box::new(std::iter::empty()),
    };
    let mut previous = None;
    checks.filter(move |check| previous.replace(*check) != Some(*check))
}

/// Checks read access to a list of partitions, with one decision for consecutive partitions of a topic.
/// It yields only before a decision, and its user must not wait between calls, so none is outdated.
#[derive(Default)]
pub(super) struct ReadChecker(Option<(TopicId, Result<(), Rejection>)>);

impl ReadChecker {
    pub async fn check(
        &mut self,
        service: &Service,
        partition: PartitionId,
    ) -> Result<(), Rejection> {
        if let Some((topic, result)) = self.0
            && topic == partition.topic
        {
            return result;
        }
        consume_budget().await;
        let result = service.authorize_topic(TopicAccess::Read, partition.topic);
        self.0 = Some((partition.topic, result));
        result
    }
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
        if !self.is_revocable() || !self.shard.has_stale_credentials() {
            Ok(())
        } else if is_diagnostic {
            self.authorize(Action::DescribeCluster)
        } else {
            self.authorize(Action::AlterCluster)
        }
    }

    /// Reads the metadata that the principal can see. `read` must not send requests, because the
    /// core's state is borrowed while it runs.
    pub fn catalog<T>(&self, read: impl FnOnce(Catalog<'_>) -> T) -> T {
        self.catalog_with(&|_, _| None, read)
    }

    /// Decides `access` to each of `topics` while yielding, for a caller that then looks them all up.
    pub async fn catalog_of<'t>(
        &self,
        access: TopicAccess,
        topics: impl IntoIterator<Item = impl Into<TopicRef<'t>>>,
    ) -> CheckedCatalog<'_> {
        let mut decisions = BTreeMap::new();
        for (index, topic) in topics.into_iter().enumerate() {
            consume_budget().await;
            // The first ones are decided by their lookups, so that a short list is checked only once.
            if index < ENTRIES_PER_POLL {
                continue;
            }
            self.with_authorizer(|authorizer, image| {
                let name = match topic.into() {
                    TopicRef::Name(name) => Some(name),
                    TopicRef::Id(id) => image.topic(id).map(|topic| topic.name.as_str()),
                };
                if let Some(name) = name.filter(|name| !decisions.contains_key(*name)) {
                    decisions.insert(
                        name.to_owned(),
                        check(authorizer, Action::Topic(access, name)),
                    );
                }
            });
        }
        CheckedCatalog {
            service: self,
            access,
            decisions,
        }
    }

    /// The ids of the tenant's topics in name order, for a listing that looks them up while yielding.
    /// An id grants no access.
    pub fn topic_ids(&self) -> Vec<TopicId> {
        self.shard.image(|image| {
            image
                .topics_of(&self.principal.tenant)
                .map(|topic| topic.id)
                .collect()
        })
    }

    fn catalog_with<T>(
        &self,
        decided: &impl Fn(TopicAccess, &str) -> Option<Result<(), Rejection>>,
        read: impl FnOnce(Catalog<'_>) -> T,
    ) -> T {
        self.with_authorizer(|authorizer, image| {
            let check = |access, name: &str| {
                decided(access, name)
                    .unwrap_or_else(|| check(authorizer, Action::Topic(access, name)))
            };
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
        self.authorize_operation(request)?;
        topic_checks(request).try_for_each(|check| self.check_topic(check))
    }

    pub(super) fn check_topic(&self, check: TopicCheck<'_>) -> Result<(), Rejection> {
        match check {
            TopicCheck::Describe(name) => {
                self.authorize(Action::Topic(TopicAccess::Describe, name))
            }
            TopicCheck::Read(topic) if self.shard.image(|image| image.topic(topic).is_none()) => {
                Ok(())
            }
            TopicCheck::Read(topic) => self.authorize_topic(TopicAccess::Read, topic),
            TopicCheck::Write(topic) => self.authorize_topic(TopicAccess::Write, topic),
        }
    }

    /// The part of [`Self::authorize_request`] that precedes the [`topic_checks`].
    pub(super) fn authorize_operation(&self, request: &Request) -> Result<(), Rejection> {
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
            Request::Fetch(_) => return Ok(()),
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
            // Brokers send these requests without a principal.
            Request::ReferenceBounds(_) | Request::FindRecords(_) => {
                return Err(Rejection::ClusterAuthorizationFailed(None));
            }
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
            GroupAction::List | GroupAction::ListAfter(_) => {
                self.authorize(Action::DescribeBrokers)
            }
            GroupAction::Describe
            | GroupAction::DescribeProgress
            | GroupAction::FetchOffsets(_) => group(GroupAccess::Describe),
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
                Ok(())
            }
            GroupAction::Commit(_) => group(GroupAccess::Read),
            GroupAction::CommitInTransaction(request) => {
                self.require_transaction(TransactionAccess::Write, &request.transaction.id)?;
                group(GroupAccess::Read)
            }
            // Brokers send this without a principal.
            GroupAction::EndTransaction(_) => Err(Rejection::ClusterAuthorizationFailed(None)),
            GroupAction::Delete
            | GroupAction::DeleteOffsets(_)
            | GroupAction::DeleteUnsubscribedOffsets(..) => group(GroupAccess::Delete),
        }
    }

    /// Checks [`TopicCheck::Read`] for the topics of `partitions`.
    pub(super) fn authorize_reads(
        &self,
        mut partitions: impl Iterator<Item = PartitionId>,
    ) -> Result<(), Rejection> {
        partitions.try_for_each(once_per_topic(|topic| {
            self.check_topic(TopicCheck::Read(topic))
        }))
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
