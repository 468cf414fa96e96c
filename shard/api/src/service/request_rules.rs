//! The permissions that each request to a core needs.

use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::objects::ObjectAction;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{GroupAction, GroupRequest, Publish, Request};
use corelog_engine::share::ShareAction;
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess, TransactionAccess};
use corelog_engine::transaction::{Marker, Outcome, TransactionAction, TransactionRequest};
use corelog_runtime::tenants::consume_budget;

use super::Service;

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
        match action {
            ObjectAction::Open(open) => self.authorize_topic(TopicAccess::Write, open.topic),
            ObjectAction::Finish(finish) => self.authorize_topic(TopicAccess::Write, finish.topic),
            ObjectAction::Find(find) => self.authorize_topic(TopicAccess::Read, find.topic),
            ObjectAction::List(_) => self.authorize(Action::DescribeCluster),
            ObjectAction::Adopt(_) => self.authorize(Action::AlterCluster),
            // Brokers send these without a principal.
            ObjectAction::Pin(_) | ObjectAction::Settle(_) | ObjectAction::NeedsDeletion(_) => {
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
            GroupAction::ListAfter(_) => self.authorize(Action::DescribeBrokers),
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

    pub(crate) fn authorize_share_action(
        &self,
        retry_topic: TopicId,
        action: &ShareAction,
    ) -> Result<(), Rejection> {
        let (group, topic) = match action {
            ShareAction::Describe
            | ShareAction::FindRedriven(_)
            | ShareAction::FindRedrivable(_) => (GroupAccess::Describe, TopicAccess::Describe),
            // The response contains message keys or error texts.
            ShareAction::ListPaused(..) | ShareAction::Inspect(_) | ShareAction::FindCopies(_) => {
                (GroupAccess::Describe, TopicAccess::Read)
            }
            ShareAction::Settle(_)
            | ShareAction::EndSession(..)
            | ShareAction::Skip(_)
            | ShareAction::SkipAt(..)
            | ShareAction::Reset(_)
            | ShareAction::RecheckSources
            | ShareAction::DeadLetter(_) => (GroupAccess::Read, TopicAccess::Read),
            // Brokers send these actions without a principal.
            ShareAction::FindHeld(_)
            | ShareAction::Reserve(..)
            | ShareAction::IsDrained(_)
            | ShareAction::FindUnfinished(_) => {
                return Err(Rejection::ClusterAuthorizationFailed(None));
            }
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
        let require = |access| self.require_transaction(access, &request.id);
        match &request.action {
            _ if request.tenant != self.principal.tenant_id => {
                Err(Rejection::TransactionalIdAuthorizationFailed)
            }
            // Brokers send this without a principal.
            TransactionAction::Verify(..) => Err(Rejection::ClusterAuthorizationFailed(None)),
            // The response is filtered instead.
            TransactionAction::List(_) => self.authorize(Action::DescribeBrokers),
            TransactionAction::Describe => require(TransactionAccess::Describe),
            TransactionAction::Init(_) | TransactionAction::End(_) => {
                require(TransactionAccess::Write)
            }
            TransactionAction::Add(add) => {
                require(TransactionAccess::Write)?;
                add.participants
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
