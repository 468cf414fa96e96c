//! Checks the access that each request to a core declares in its row.

use corelog_engine::group::request as group;
use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::objects::{self, ObjectAction};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Commit, GroupRequest, Publish, Request};
use corelog_engine::share::{self, ShareAction};
use corelog_engine::tenant::{Action, GroupAccess, Principal, TopicAccess, TransactionAccess};
use corelog_engine::transaction::{self, Marker, Outcome, TransactionRequest};
use corelog_runtime::tenants::consume_budget;

use super::Service;

/// Denies a request that only brokers may send. They send it without a principal, so it never passes these checks.
const BROKERS_ONLY: Rejection = Rejection::ClusterAuthorizationFailed(None);

/// The permission that a request needs on one of the topics that it lists.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum TopicCheck<'a> {
    Describe(&'a str),
    /// A deleted topic passes, because the core reports it per partition and the others must still succeed.
    Read(TopicId),
    Write(TopicId),
}

type TopicChecks<'a> = Box<dyn Iterator<Item = TopicCheck<'a>> + 'a>;

/// The checks of the topics that a request lists, with one for consecutive partitions of a topic.
pub(super) fn topic_checks(request: &Request) -> impl Iterator<Item = TopicCheck<'_>> {
    let checks = match request {
        Request::Fetch(fetch) => read_checks(fetch.partitions.iter().map(|entry| entry.partition)),
        Request::Transaction(_, request) => transaction_checks(request.action.rules().access),
        Request::Group(request) => group_checks(request.action.rules().access),
        _ => Box::new(std::iter::empty()),
    };
    let mut previous = None;
    checks.filter(move |check| previous.replace(*check) != Some(*check))
}

fn read_checks<'a>(partitions: impl Iterator<Item = PartitionId> + 'a) -> TopicChecks<'a> {
    Box::new(partitions.map(|partition| TopicCheck::Read(partition.topic)))
}

fn commit_checks(commit: &Commit) -> TopicChecks<'_> {
    read_checks(commit.offsets.iter().map(|entry| entry.partition))
}

fn transaction_checks(access: transaction::Access<'_>) -> TopicChecks<'_> {
    use transaction::Access;
    match access {
        Access::Participants(participants) => Box::new(
            participants
                .iter()
                .filter(|participant| participant.group.is_none())
                .map(|participant| TopicCheck::Write(participant.partition.topic)),
        ),
        Access::Id(_) | Access::Listing | Access::Brokers => Box::new(std::iter::empty()),
    }
}

fn group_checks(access: group::Access<'_>) -> TopicChecks<'_> {
    use group::Access;
    match access {
        Access::Member(heartbeat) => {
            let names = heartbeat.topics.iter().flatten();
            Box::new(names.map(|name| TopicCheck::Describe(name)))
        }
        Access::Commit(commit) => commit_checks(commit),
        Access::TransactionalCommit(request) => commit_checks(&request.commit),
        Access::DeleteOffsets(partitions) => read_checks(partitions.iter().copied()),
        Access::Group(_)
        | Access::Offsets
        | Access::Listing
        | Access::DescribeCluster
        | Access::Brokers => Box::new(std::iter::empty()),
    }
}

/// Checks read access to a list of partitions, with one decision for consecutive partitions of a topic.
/// It yields only before a decision, and its user must not wait between calls, so none is outdated.
#[derive(Default)]
pub(crate) struct ReadChecker(Option<(TopicId, Result<(), Rejection>)>);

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
    /// Authorizes a request to a core. The broker that forwards a request and the broker that
    /// receives it both apply these rules.
    pub(crate) fn authorize_request(&self, request: &Request) -> Result<(), Rejection> {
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
            Request::Publish(_) | Request::Publishes(..) => {
                return self.authorize_publishes(request.publishes());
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
            Request::Query(id, query) => (query.rules().access, *id),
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
            Request::ReferenceBounds(_) | Request::FindRecords(_) => return Err(BROKERS_ONLY),
        };
        self.authorize_topic(access, partition.topic)
    }

    /// Makes one decision for consecutive publishes with the same topic and transaction.
    fn authorize_publishes(&self, publishes: &[Publish]) -> Result<(), Rejection> {
        let mut previous = None;
        for publish in publishes {
            let topic = publish.partition.topic;
            let transaction = publish
                .transaction
                .as_ref()
                .map(|transaction| &transaction.id);
            if previous.replace((topic, transaction)) == Some((topic, transaction)) {
                continue;
            }
            if let Some(id) = transaction {
                self.require_transaction(TransactionAccess::Write, id)?;
            }
            self.authorize_topic(TopicAccess::Write, topic)?;
        }
        Ok(())
    }

    fn authorize_object_action(&self, action: &ObjectAction) -> Result<(), Rejection> {
        use objects::Access;
        match action.rules().access {
            Access::Topic(access, topic) => self.authorize_topic(access, topic),
            Access::DescribeCluster => self.authorize(Action::DescribeCluster),
            Access::AlterCluster => self.authorize(Action::AlterCluster),
            Access::Brokers => Err(BROKERS_ONLY),
        }
    }

    fn authorize_group_request(&self, request: &GroupRequest) -> Result<(), Rejection> {
        use group::Access;
        let is_own = request.tenant() == self.principal.tenant_id;
        let require = |access| self.authorize(Action::Group(access, &request.group));
        match request.action.rules().access {
            Access::DescribeCluster => self.authorize(Action::DescribeCluster),
            Access::Offsets if !is_own => self.authorize(Action::DescribeCluster),
            Access::Group(GroupAccess::Describe) | Access::Listing if !is_own => {
                self.check_control_lease(false)?;
                self.authorize(Action::DescribeCluster)
            }
            Access::Group(GroupAccess::Delete) if !is_own => self.authorize(Action::AlterTenants),
            _ if !is_own => Err(Rejection::GroupAuthorizationFailed),
            Access::Group(access) => require(access),
            Access::Offsets => require(GroupAccess::Describe),
            Access::Member(heartbeat) => {
                require(GroupAccess::Read)?;
                // An anonymous principal is forwarded without its address.
                let is_sender = |named: &Principal| match named.version {
                    Some(_) => named == self.principal(),
                    None => self.principal().version.is_none(),
                };
                if !heartbeat.principal.as_ref().is_some_and(is_sender) {
                    return Err(Rejection::GroupAuthorizationFailed);
                }
                Ok(())
            }
            Access::Commit(_) => require(GroupAccess::Read),
            Access::TransactionalCommit(commit) => {
                self.require_transaction(TransactionAccess::Write, &commit.transaction.id)?;
                require(GroupAccess::Read)
            }
            Access::DeleteOffsets(_) => require(GroupAccess::Delete),
            Access::Listing => self.authorize(Action::DescribeBrokers),
            Access::Brokers => Err(BROKERS_ONLY),
        }
    }

    pub(crate) fn authorize_share_action(
        &self,
        retry_topic: TopicId,
        action: &ShareAction,
    ) -> Result<(), Rejection> {
        use share::Access;
        let (group, topic) = match action.rules().access {
            Access::Describe => (GroupAccess::Describe, TopicAccess::Describe),
            Access::Inspect => (GroupAccess::Describe, TopicAccess::Read),
            Access::Consume => (GroupAccess::Read, TopicAccess::Read),
            Access::Brokers => return Err(BROKERS_ONLY),
        };
        self.authorize_subscription(retry_topic, group, topic)
    }

    /// Returns a check of the right to lease that decides once for consecutive logs of a topic. It must
    /// not be used across an `.await`.
    pub(crate) fn lease_checker(&self) -> impl FnMut(PartitionId) -> Result<(), Rejection> {
        once_per_topic(|topic| {
            self.authorize_subscription(topic, GroupAccess::Read, TopicAccess::Read)
        })
    }

    fn authorize_subscription(
        &self,
        retry_topic: TopicId,
        group: GroupAccess,
        topic: TopicAccess,
    ) -> Result<(), Rejection> {
        self.shard.image(|image| {
            let found = image
                .subscription(retry_topic)
                .zip(image.topic(retry_topic));
            let (subscription, owner) = found.ok_or(Rejection::UnknownTopicOrPartition)?;
            self.authorize(if owner.tenant == self.principal.tenant {
                Action::Group(group, &subscription.group)
            } else {
                // For the metrics. The next check denies an operator all but `Describe`.
                Action::DescribeCluster
            })?;
            self.authorize_topic(topic, subscription.source)
        })
    }

    fn authorize_transaction_request(&self, request: &TransactionRequest) -> Result<(), Rejection> {
        use transaction::Access;
        let require = |access| self.require_transaction(access, &request.id);
        match request.action.rules().access {
            _ if request.tenant != self.principal.tenant_id => {
                Err(Rejection::TransactionalIdAuthorizationFailed)
            }
            Access::Brokers => Err(BROKERS_ONLY),
            Access::Listing => self.authorize(Action::DescribeBrokers),
            Access::Id(access) => require(access),
            Access::Participants(participants) => {
                require(TransactionAccess::Write)?;
                participants
                    .iter()
                    .try_for_each(|participant| match &participant.group {
                        // A partition is one of the request's `topic_checks`.
                        None => Ok(()),
                        Some(group) => {
                            self.require_group(GroupAccess::Read, group)?;
                            if self.coordinator(group)? == participant.partition {
                                Ok(())
                            } else {
                                Err(Rejection::InvalidRequest)
                            }
                        }
                    })
            }
        }
    }

    /// Permits only an administrator's abort. Coordinators send their markers without a principal.
    pub(crate) fn authorize_marker(
        &self,
        partition: PartitionId,
        marker: &Marker,
    ) -> Result<(), Rejection> {
        self.require_abort_permission()?;
        if marker.serial.is_some() || marker.outcome != Outcome::Abort {
            return Err(Rejection::ClusterAuthorizationFailed(None));
        }
        self.authorize_topic(TopicAccess::Describe, partition.topic)?;
        if self.shard.image(|image| {
            image
                .topic(partition.topic)
                .is_some_and(|topic| topic.internal)
        }) {
            Err(Rejection::InvalidTopic)
        } else {
            Ok(())
        }
    }

    /// Checks [`TopicCheck::Read`] for the topics of `partitions`.
    pub(crate) fn authorize_reads(
        &self,
        mut partitions: impl Iterator<Item = PartitionId>,
    ) -> Result<(), Rejection> {
        partitions.try_for_each(once_per_topic(|topic| {
            self.check_topic(TopicCheck::Read(topic))
        }))
    }
}

/// Reuses the result of `check` for consecutive partitions of a topic.
pub(super) fn once_per_topic(
    check: impl Fn(TopicId) -> Result<(), Rejection>,
) -> impl FnMut(PartitionId) -> Result<(), Rejection> {
    let mut last = None;
    move |id| match last {
        Some((topic, result)) if topic == id.topic => result,
        _ => {
            let result = check(id.topic);
            last = Some((id.topic, result));
            result
        }
    }
}
