//! Consumer groups and their offsets. A group's coordinator is the leader of its partition of the
//! offsets topic.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::ControlFlow;

use corelog_engine::group::GroupProgress;
use corelog_engine::ids::{Offset, PartitionId, TenantId, TopicId};
use corelog_engine::metadata::{FeatureLevel, GroupType, Topic};
use corelog_engine::operation::{
    DescribeGroup, DescribeProgress, GroupOperation, JoinIncrementally, JoinOutcome,
    PartitionResults,
};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Commit, CommittedOffset, GroupAction, GroupDescription, GroupListing, GroupRequest,
    GroupResponse, GroupState, Join, Joined, OffsetFetch, Request, Response,
};
use corelog_engine::share::SubscriptionKind;
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_net::http::offsets::check_within_log;
use corelog_runtime::tenants::{consume_budget, retain_yielding};
use corelog_wire::consumer_protocol::decode_subscription;
use futures_lite::future::zip;

use super::routing::{IN_FLIGHT_REQUESTS_MAX, fan_out};
use super::{Routing, Service};
use crate::counters::{Counter, PastEndOutcome};

/// A group's committed offset per partition, or `None` for a partition without a commit or with a negative one.
pub type Positions = BTreeMap<PartitionId, Option<Offset>>;

impl Service {
    /// Checks access to a group, so that a denial takes precedence over other errors in a request.
    pub fn require_group(&self, access: GroupAccess, group: &str) -> Result<(), Rejection> {
        self.authorize(Action::Group(access, group))
    }

    /// The partition of the offsets topic that stores a group. It depends only on the name, and
    /// therefore reveals nothing.
    pub fn coordinator(&self, group: &str) -> Result<PartitionId, Rejection> {
        let coordinator = self.shard.image(|image| image.group_coordinator(group));
        coordinator.ok_or(Rejection::CoordinatorUnavailable)
    }

    /// Performs an operation on a group's coordinator.
    pub fn call_group<O: GroupOperation>(
        &self,
        group: &str,
        operation: O,
    ) -> impl Future<Output = Result<O::Response, Rejection>> + use<O> {
        let mut action = operation.into_action();
        if let GroupAction::MemberHeartbeat(heartbeat) = &mut action {
            heartbeat.principal = Some(self.principal().clone());
        }
        let audited_as = match action {
            GroupAction::Delete => Some("delete_group"),
            GroupAction::DeleteOffsets(_) | GroupAction::DeleteUnsubscribedOffsets(..) => {
                Some("delete_offsets")
            }
            _ => None,
        };
        let sent = self.send_to_group(self.principal.tenant_id, group, action, audited_as);
        async move { O::response(sent.await?).ok_or(Rejection::CoordinatorUnavailable) }
    }

    /// Describes a group. A consumer group that has expired is empty for as long as it has retry logs.
    pub async fn describe_group(&self, group: &str) -> Result<GroupDescription, Rejection> {
        let mut description = self.call_group(group, DescribeGroup).await?;
        if description.state == GroupState::Dead {
            let mut subscriptions = self.all_subscriptions(group).into_iter();
            if subscriptions.any(|(.., kind)| kind == SubscriptionKind::Consumer) {
                description.state = GroupState::Empty;
            }
        }
        Ok(description)
    }

    /// Joins a group as an HTTP member. The coordinator assigns the partitions, except during a rolling
    /// upgrade and in a classic group that cannot be converted.
    pub async fn join_incrementally(&self, group: &str, join: &Join) -> Result<Joined, Rejection> {
        self.require_group(GroupAccess::Read, group)?;
        let topics = join
            .protocols
            .first()
            .and_then(|protocol| decode_subscription(&protocol.1).ok());
        for topic in topics.ok_or(Rejection::InconsistentGroupProtocol)? {
            consume_budget().await;
            self.authorize(Action::Topic(TopicAccess::Describe, &topic))?;
        }
        match self
            .call_group(group, JoinIncrementally(join.clone()))
            .await
        {
            Err(Rejection::UnsupportedVersion) => match self.call_group(group, join.clone()).await?
            {
                JoinOutcome::Joined(joined) => Ok(joined),
                JoinOutcome::MemberIdRequired(_) => Err(Rejection::MemberIdRequired),
            },
            result => result,
        }
    }

    /// Commits offsets as an administrative action.
    pub async fn reset_offsets(
        &self,
        group: &str,
        commit: Commit,
    ) -> Result<PartitionResults, Rejection> {
        let sent = self.send_to_group(
            self.principal.tenant_id,
            group,
            commit.into_action(),
            Some("reset_offsets"),
        );
        Commit::response(sent.await?).ok_or(Rejection::CoordinatorUnavailable)
    }

    fn send_to_group(
        &self,
        tenant: TenantId,
        group: &str,
        action: GroupAction,
        audited_as: Option<&'static str>,
    ) -> impl Future<Output = Result<GroupResponse, Rejection>> + use<> {
        let rebalancing = matches!(
            action,
            GroupAction::Join(_) | GroupAction::JoinIncrementally(_) | GroupAction::Sync(_)
        )
        .then(|| group.to_owned());
        let sent = self.coordinator(group).and_then(|coordinator| match group {
            "" => Err(Rejection::InvalidGroupId),
            _ => self.send_to_coordinator(coordinator, tenant, group, action),
        });
        let entry = audited_as.filter(|_| sent.is_ok()).map(|operation| {
            self.begin_audit(
                operation,
                format_args!("group {}/{group}", self.principal.tenant),
            )
        });
        let service = self.clone();
        async move {
            let mut response = sent?.await;
            if let Some(entry) = entry {
                entry.finish(first_error(&response));
            }
            if let Some(group) = rebalancing {
                service.require_group(GroupAccess::Read, &group)?;
            }
            match &mut response {
                Ok(GroupResponse::Offsets(offsets)) => service.filter_offsets(offsets).await?,
                Ok(GroupResponse::Described(group)) => service.filter_members(group).await,
                _ => {}
            }
            response
        }
    }

    /// Removes the offsets of topics that the principal may not describe.
    async fn filter_offsets(&self, offsets: &mut Vec<CommittedOffset>) -> Result<(), Rejection> {
        // Omitting offsets because the session has ended would make the consumer reset them.
        let require_session = || {
            self.authorize(Action::DescribeBrokers)
                .map_err(|_| Rejection::CoordinatorUnavailable)
        };
        require_session()?;
        for offset in std::mem::take(offsets) {
            consume_budget().await;
            if self.permits_topic(TopicAccess::Describe, offset.partition.topic) {
                offsets.push(offset);
            } else {
                require_session()?;
            }
        }
        Ok(())
    }

    /// Removes the topics that the principal may not describe from subscriptions and assignments.
    async fn filter_members(&self, group: &mut GroupDescription) {
        for details in group
            .members
            .iter_mut()
            .filter_map(|member| member.details.as_mut())
        {
            for topics in [&mut details.assignment, &mut details.target] {
                retain_yielding(topics, |assigned| {
                    self.permits_topic(TopicAccess::Describe, assigned.topic)
                })
                .await;
            }
            retain_yielding(&mut details.topics, |name| {
                self.permits(Action::Topic(TopicAccess::Describe, name))
            })
            .await;
        }
    }

    /// Performs operations on groups concurrently and returns their results in order.
    pub async fn call_groups<O: GroupOperation>(
        &self,
        operations: impl Iterator<Item = (&str, O)>,
    ) -> Vec<Result<O::Response, Rejection>> {
        let send = |(group, operation)| self.call_group(group, operation);
        fan_out(IN_FLIGHT_REQUESTS_MAX, operations, send).await
    }

    /// Passes the groups that follow `after` and that the principal may see to `visit`, from the coordinators
    /// that the routing policy reaches. Each coordinator's groups arrive in order, and `Break` skips its others.
    /// Expired groups are included as in [`Self::describe_group`].
    ///
    /// # Errors
    /// If a coordinator is unavailable. The groups of the other coordinators are still visited.
    pub async fn list_groups(
        &self,
        after: &str,
        mut visit: impl AsyncFnMut(GroupListing) -> ControlFlow<()>,
    ) -> Result<(), Rejection> {
        // The groups of all coordinators can exceed the memory of one core, so they are read in parts.
        let has_parts = self
            .shard
            .image(|image| image.feature_level() >= FeatureLevel::HARDENING);
        let first = if has_parts {
            GroupAction::ListAfter(after.to_owned())
        } else {
            GroupAction::List
        };
        let mut requests = self.for_each_coordinator(&first);
        let sees_all = self.permits(Action::ListGroups);
        let mut subscribed = self.subscribed_consumer_groups();
        let mut result = Ok(());
        while !requests.is_empty() {
            let responses = self.call_coordinators(&requests).await;
            'parts: for ((coordinator, _), response) in
                take(&mut requests).into_iter().zip(responses)
            {
                let Ok(GroupResponse::Listed(mut groups)) = response else {
                    result = response.and(Err(Rejection::CoordinatorUnavailable));
                    continue;
                };
                let last = groups.last().filter(|_| has_parts);
                let last = last.map(|listing| listing.group.clone());
                if let Some(subscribed) = subscribed.get_mut(&coordinator) {
                    add_expired(&mut groups, subscribed, last.as_deref());
                }
                for listing in groups {
                    consume_budget().await;
                    let describe = Action::Group(GroupAccess::Describe, &listing.group);
                    let is_listed = *listing.group > *after && (sees_all || self.permits(describe));
                    if is_listed && visit(listing).await.is_break() {
                        continue 'parts;
                    }
                }
                requests.extend(last.map(|name| (coordinator, GroupAction::ListAfter(name))));
            }
        }
        result
    }

    /// The tenant's consumer groups that have retry logs, by coordinator.
    fn subscribed_consumer_groups(&self) -> BTreeMap<PartitionId, BTreeSet<String>> {
        let mut groups: BTreeMap<PartitionId, BTreeSet<String>> = BTreeMap::new();
        self.shard.image(|image| {
            for topic in image.retry_topics_in(&self.principal.tenant) {
                if let Some(subscription) = &topic.subscription
                    && subscription.kind == SubscriptionKind::Consumer
                    && let Some(coordinator) = image.group_coordinator(&subscription.group)
                {
                    groups
                        .entry(coordinator)
                        .or_default()
                        .insert(subscription.group.clone());
                }
            }
        });
        groups
    }

    /// The groups of all tenants that this broker coordinates. Empty unless the principal is an operator.
    pub async fn coordinated_groups(&self) -> Vec<(TenantId, String)> {
        let local = self.with_routing(Routing::Broker);
        let mut groups = Vec::new();
        let requests = local.for_each_coordinator(&GroupAction::ListAll);
        for response in local.call_coordinators(&requests).await {
            if let Ok(GroupResponse::ListedAll(listed)) = response {
                groups.extend(listed);
            }
        }
        groups
    }

    /// Addresses `action` to each coordinator that the routing policy reaches.
    fn for_each_coordinator(&self, action: &GroupAction) -> Vec<(PartitionId, GroupAction)> {
        let is_local = matches!(self.routing, Routing::Broker | Routing::VirtualNode(_));
        let broker = self.shard.settings().broker;
        self.shard.image(|image| {
            let partitions = image.offsets_topic().into_iter().flat_map(Topic::iter);
            let reachable = partitions.filter(|(id, partition)| {
                !is_local || partition.leader == broker && self.serves(*id)
            });
            reachable.map(|(id, _)| (id, action.clone())).collect()
        })
    }

    async fn call_coordinators(
        &self,
        requests: &[(PartitionId, GroupAction)],
    ) -> Vec<Result<GroupResponse, Rejection>> {
        fan_out(IN_FLIGHT_REQUESTS_MAX, requests, |(coordinator, action)| {
            let sent = self.send_to_coordinator(
                *coordinator,
                self.principal.tenant_id,
                "",
                action.clone(),
            );
            async move { sent?.await }
        })
        .await
    }

    /// Commits offsets, including those past the log end offset, as Kafka clients expect. Such offsets
    /// are counted for the partitions that this broker leads, which helps to detect faulty consumers.
    pub fn commit(
        &self,
        group: &str,
        mut commit: Commit,
    ) -> impl Future<Output = Result<PartitionResults, Rejection>> + use<> {
        // During an upgrade, a negative offset fails only its own partition.
        let mut rejected: PartitionResults = Vec::new();
        if self
            .shard
            .image(|image| image.feature_level() < FeatureLevel::HARDENING)
        {
            let negative = commit
                .offsets
                .extract_if(.., |entry| entry.offset.position().is_none());
            rejected.extend(
                negative.map(|entry| (entry.partition, Err(Rejection::OffsetOutOfRange(None)))),
            );
        }
        let offsets = offsets_by_partition(&commit);
        let sent = (!commit.offsets.is_empty()).then(|| self.call_group(group, commit));
        let service = self.with_routing(Routing::Broker);
        async move {
            let Some(sent) = sent else {
                return Ok(rejected);
            };
            // The check runs concurrently with the commit, so that the metric adds no latency.
            let (results, errors) = zip(sent, service.check_log_ends(&offsets)).await;
            for (partition, result) in results.iter().flatten() {
                if result.is_ok()
                    && matches!(errors.get(partition), Some(Rejection::CommitPastEnd(_)))
                {
                    service.count_past_end(PastEndOutcome::Stored);
                }
            }
            let mut results = results?;
            results.append(&mut rejected);
            Ok(results)
        }
    }

    /// Commits the offsets that are within their logs, and rejects the others.
    pub async fn commit_within_log(
        &self,
        group: &str,
        mut commit: Commit,
    ) -> Result<PartitionResults, Rejection> {
        self.require_group(GroupAccess::Read, group)?;
        let errors = self.check_log_ends(&offsets_by_partition(&commit)).await;
        commit
            .offsets
            .retain(|offset| !errors.contains_key(&offset.partition));
        let mut results = Vec::new();
        for (partition, rejection) in errors {
            if matches!(rejection, Rejection::CommitPastEnd(_)) {
                self.count_past_end(PastEndOutcome::Rejected);
            }
            results.push((partition, Err(rejection)));
        }
        if !commit.offsets.is_empty() {
            results.extend(self.call_group(group, commit).await?);
        }
        Ok(results)
    }

    /// Fails if an offset is past the end of its log, or cannot be checked.
    pub async fn require_within_log(&self, commit: &Commit) -> Result<(), Rejection> {
        let errors = self.check_log_ends(&offsets_by_partition(commit)).await;
        let Some(rejection) = errors.into_values().next() else {
            return Ok(());
        };
        if matches!(rejection, Rejection::CommitPastEnd(_)) {
            self.count_past_end(PastEndOutcome::Rejected);
        }
        Err(rejection)
    }

    /// Returns a group's position in every partition of the topics that it has committed to.
    pub async fn positions(&self, group: &str) -> Result<Positions, Rejection> {
        self.positions_in(self.principal.tenant_id, group).await
    }

    /// Like [`Self::positions`]. Only an operator may name another tenant.
    pub async fn positions_in(
        &self,
        tenant: TenantId,
        group: &str,
    ) -> Result<Positions, Rejection> {
        let all = OffsetFetch {
            fence: None,
            partitions: None,
            requires_stable: false,
        };
        let response = self
            .send_to_group(tenant, group, all.into_action(), None)
            .await?;
        let committed = OffsetFetch::response(response).ok_or(Rejection::CoordinatorUnavailable)?;
        let topics: BTreeSet<TopicId> = committed
            .iter()
            .map(|offset| offset.partition.topic)
            .collect();
        let mut positions: Positions = self.catalog(|catalog| {
            let topics = topics.iter().filter_map(|id| catalog.topic(*id).ok());
            topics
                .flat_map(Topic::iter)
                .map(|(id, _)| (id, None))
                .collect()
        });
        for stored in committed {
            positions.insert(stored.partition, stored.offset.position());
        }
        Ok(positions)
    }

    /// Describes the added partitions that are withheld from a group. During an upgrade, none are listed.
    pub async fn group_progress(&self, group: &str) -> Result<GroupProgress, Rejection> {
        match self.call_group(group, DescribeProgress).await {
            Err(Rejection::UnsupportedVersion) => Ok(GroupProgress::default()),
            result => result,
        }
    }

    /// Raises the offsets that the coordinator has supplied for added partitions to their log start. A consumer would
    /// otherwise find them out of range, and might skip to the end.
    pub async fn raise_initial_offsets(&self, offsets: &mut [CommittedOffset]) {
        let initial = offsets.iter_mut().filter(|entry| entry.commit_time_ms == 0);
        let initial = Vec::from_iter(initial);
        if initial.is_empty() {
            return;
        }
        let partitions = Vec::from_iter(initial.iter().map(|entry| entry.partition));
        let cluster = self.with_routing(Routing::ClusterWithoutRetries);
        let logs = cluster.describe_partitions(partitions.iter()).await;
        for (entry, log) in initial.into_iter().zip(logs) {
            if let (Some(offset), Ok(log)) = (entry.offset.position(), log) {
                entry.offset = offset.max(log.log_start_offset).into();
            }
        }
    }

    /// Returns the error for each offset that is past the end of its log or cannot be checked.
    async fn check_log_ends(
        &self,
        offsets: &BTreeMap<PartitionId, Offset>,
    ) -> BTreeMap<PartitionId, Rejection> {
        let logs = self.describe_partitions(offsets.keys()).await;
        let errors = offsets.iter().zip(logs).filter_map(|((id, offset), log)| {
            let checked = log.and_then(|log| check_within_log(*offset, log.log_end_offset));
            Some((*id, checked.err()?))
        });
        errors.collect()
    }

    fn count_past_end(&self, outcome: PastEndOutcome) {
        self.shard
            .counters
            .increment(Counter::CommitPastEnd(outcome));
    }

    /// Authorizes and enqueues a request, and reports partition errors as coordinator errors.
    fn send_to_coordinator(
        &self,
        coordinator: PartitionId,
        tenant: TenantId,
        group: &str,
        action: GroupAction,
    ) -> Result<impl Future<Output = Result<GroupResponse, Rejection>> + use<>, Rejection> {
        let is_offset_fetch = matches!(action, GroupAction::FetchOffsets(_));
        let is_unsupported = action
            .min_feature_level()
            .is_some_and(|level| self.shard.image(|image| image.feature_level() < level));
        let request = Request::Group(GroupRequest {
            coordinator,
            group: group.to_owned(),
            action,
            tenant: (tenant != TenantId::ZERO).then_some(tenant),
        });
        if is_unsupported {
            self.authorize_operation(&request)?;
            return Err(Rejection::UnsupportedVersion);
        }
        let sent = self.authorize_and_send(coordinator, request)?;
        let meter = self.meter.clone();
        Ok(async move {
            match sent.await {
                Ok(Response::Group(response)) => Ok(response),
                // An unknown group has no offsets, which is not an error for a consumer.
                Err(Rejection::GroupIdNotFound) if is_offset_fetch => {
                    Ok(GroupResponse::Offsets(Vec::new()))
                }
                Ok(_) | Err(Rejection::NotLeader | Rejection::UnknownTopicOrPartition) => {
                    Err(Rejection::NotCoordinator)
                }
                Err(rejection) => Err(meter.count(rejection)),
            }
        })
    }
}

/// Adds the `subscribed` groups that are missing from one part of a coordinator's list, and removes all that the part
/// covers from that set. The part ends with the group `last`, or with the whole list if that is `None`.
fn add_expired(
    part: &mut Vec<GroupListing>,
    subscribed: &mut BTreeSet<String>,
    last: Option<&str>,
) {
    for listing in part.iter() {
        subscribed.remove(&listing.group);
    }
    let expired = subscribed.extract_if(.., |group| last.is_none_or(|last| group.as_str() < last));
    part.extend(expired.map(|group| GroupListing {
        group,
        protocol_type: String::new(),
        state: GroupState::Empty,
        group_type: GroupType::Classic,
    }));
    part.sort_by(|left, right| left.group.cmp(&right.group));
}

fn first_error(response: &Result<GroupResponse, Rejection>) -> Option<Rejection> {
    match response {
        Ok(GroupResponse::Committed(results) | GroupResponse::OffsetsDeleted(results)) => {
            results.iter().find_map(|(_, result)| result.err())
        }
        other => other.as_ref().err().copied(),
    }
}

fn offsets_by_partition(commit: &Commit) -> BTreeMap<PartitionId, Offset> {
    let offsets = commit.offsets.iter();
    offsets
        .filter_map(|entry| Some((entry.partition, entry.offset.position()?)))
        .collect()
}
