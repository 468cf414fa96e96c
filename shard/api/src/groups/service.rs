//! Groups. A group's coordinator is the leader of its partition of the
//! offsets topic.

pub mod lag;
pub mod offsets;
pub mod settings;
pub mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::ControlFlow;

use corelog_engine::controller;
use corelog_engine::group::GroupProgress;
use corelog_engine::ids::{PartitionId, TenantId};
use corelog_engine::metadata::{GroupType, Image};
use corelog_engine::operation::GroupOperation;
use corelog_engine::rejection::{GroupKind, Rejection};
use corelog_engine::request::{
    CommittedOffset, DeleteGroup, DescribeGroup, DescribeProgress, GroupAction, GroupDescription,
    GroupListing, GroupRequest, GroupResponse, GroupState, Join, JoinIncrementally, JoinOutcome,
    Joined, ListAfter, ListAll, Request, Response,
};
use corelog_engine::share::SubscriptionKind;
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_net::operations::groups::subscribed_topics;
use corelog_runtime::spawn_local;
use corelog_runtime::tenants::{collect_yielding, consume_budget, retain_yielding};

use crate::service::Service;
use crate::service::routing::{IN_FLIGHT_REQUESTS_MAX, fan_out};
use crate::share::service::subscriptions::Subscribed;

/// Maximum concurrent group deletions of one request.
const IN_FLIGHT_DELETIONS_MAX: usize = 64;

/// The membership, listing and deletion of groups.
#[derive(Clone, Copy)]
pub struct Groups<'a> {
    service: &'a Service,
}

impl Service {
    /// The membership, listing and deletion of groups.
    pub fn groups(&self) -> Groups<'_> {
        Groups { service: self }
    }
}

impl Groups<'_> {
    /// Performs an operation on a group's coordinator.
    pub fn call<O: GroupOperation>(
        self,
        group: &str,
        operation: O,
    ) -> impl Future<Output = Result<O::Response, Rejection>> + use<O> {
        let mut action = operation.into_action();
        if let GroupAction::MemberHeartbeat(heartbeat) = &mut action {
            heartbeat.principal = Some(self.service.principal().clone());
        }
        let audited_as = match action {
            GroupAction::DeleteGroup => Some("delete_group"),
            GroupAction::DeleteOffsets(..) => Some("delete_offsets"),
            _ => None,
        };
        let sent = self.send_action(self.service.viewed_tenant_id(), group, action, audited_as);
        async move { O::response(sent.await?).ok_or(Rejection::CoordinatorUnavailable) }
    }

    /// Performs operations on groups concurrently and returns their results in order.
    pub async fn call_each<O: GroupOperation>(
        self,
        operations: impl Iterator<Item = (&str, O)>,
    ) -> Vec<Result<O::Response, Rejection>> {
        let send = |(group, operation)| self.call(group, operation);
        fan_out(IN_FLIGHT_REQUESTS_MAX, operations, send).await
    }

    /// Describes a group. A consumer group that has expired is empty for as long as it has retry logs.
    pub async fn describe(self, group: &str) -> Result<GroupDescription, Rejection> {
        let description = self.call(group, DescribeGroup).await?;
        Ok(self.include_expired(group, description))
    }

    /// Whether a consumer group is known to have this id.
    pub async fn is_consumer_group(self, group: &str) -> bool {
        self.reject_consumer_group(group).await
            == Err(Rejection::WrongGroupType(Some(GroupKind::Consumer)))
    }

    /// Fails with `WrongGroupType` if a consumer group is known to have this id, and with a retriable error if the
    /// coordinator is unavailable.
    pub(crate) async fn reject_consumer_group(self, group: &str) -> Result<(), Rejection> {
        match self.call(group, DescribeGroup).await {
            Ok(found)
                if found.state != GroupState::Dead && found.group_type != GroupType::Share =>
            {
                Err(Rejection::WrongGroupType(Some(GroupKind::Consumer)))
            }
            Err(rejection) if rejection.is_retriable() => Err(rejection),
            // The principal may be allowed to read the group, but not to describe it.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Like [`Self::describe`], for several groups concurrently. The results are in order.
    pub async fn describe_each(
        self,
        groups: impl Iterator<Item = &str> + Clone,
    ) -> Vec<Result<GroupDescription, Rejection>> {
        let operations = groups.clone().map(|group| (group, DescribeGroup));
        let results = groups.zip(self.call_each(operations).await);
        results
            .map(|(group, result)| Ok(self.include_expired(group, result?)))
            .collect()
    }

    fn include_expired(self, group: &str, mut description: GroupDescription) -> GroupDescription {
        if description.state == GroupState::Dead {
            let mut subscriptions = self.service.subscriptions().of_group(group).into_iter();
            if subscriptions.any(|subscribed| subscribed.kind == SubscriptionKind::Consumer) {
                description.state = GroupState::Empty;
            }
        }
        description
    }

    /// Joins a group as an HTTP member. The coordinator assigns the partitions, except in a
    /// classic group that cannot be converted.
    pub async fn join_incrementally(self, group: &str, join: &Join) -> Result<Joined, Rejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        for topic in subscribed_topics(join)? {
            consume_budget().await;
            self.service
                .authorize(Action::Topic(TopicAccess::Describe, &topic))?;
        }
        match self.call(group, JoinIncrementally(join.clone())).await? {
            JoinOutcome::Joined(joined) => Ok(joined),
            // An HTTP member never asks for this round trip, so only a faulty peer responds with it.
            JoinOutcome::MemberIdRequired(_) => Err(Rejection::CoordinatorUnavailable),
        }
    }

    pub(crate) fn send_action(
        self,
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
        let sent = self
            .service
            .coordinator(group)
            .and_then(|coordinator| match group {
                "" => Err(Rejection::InvalidGroupId),
                _ => self.send_to_coordinator(coordinator, tenant, group, action),
            });
        let entry = match audited_as {
            Some(operation) if sent.is_ok() => Some(self.service.begin_audit(
                operation,
                format_args!("group {}/{group}", self.service.viewed_tenant()),
            )),
            _ => None,
        };
        let service = self.service.clone();
        async move {
            let mut response = sent?.await;
            if let Some(entry) = entry {
                entry.finish(first_error(&response));
            }
            if let Some(group) = rebalancing {
                service.require_group(GroupAccess::Read, &group)?;
            }
            match &mut response {
                Ok(GroupResponse::FetchOffsets(offsets)) => {
                    service.groups().filter_offsets(offsets).await?
                }
                Ok(GroupResponse::DescribeGroup(group)) => {
                    service.groups().filter_members(group).await
                }
                _ => {}
            }
            response
        }
    }

    /// Removes the offsets of topics that the principal may not describe.
    async fn filter_offsets(self, offsets: &mut Vec<CommittedOffset>) -> Result<(), Rejection> {
        // Omitting offsets because the session has ended would make the consumer reset them.
        let require_session = || {
            self.service
                .require_session()
                .map_err(|_| Rejection::CoordinatorUnavailable)
        };
        require_session()?;
        for offset in std::mem::take(offsets) {
            consume_budget().await;
            if self
                .service
                .permits_topic(TopicAccess::Describe, offset.partition.topic)
            {
                offsets.push(offset);
            } else {
                require_session()?;
            }
        }
        Ok(())
    }

    /// Removes the topics that the principal may not describe from subscriptions and assignments.
    async fn filter_members(self, group: &mut GroupDescription) {
        for details in group
            .members
            .iter_mut()
            .filter_map(|member| member.details.as_mut())
        {
            for topics in [&mut details.assignment, &mut details.target] {
                retain_yielding(topics, |assigned| {
                    self.service
                        .permits_topic(TopicAccess::Describe, assigned.topic)
                })
                .await;
            }
            retain_yielding(&mut details.topics, |name| {
                self.service
                    .permits(Action::Topic(TopicAccess::Describe, name))
            })
            .await;
        }
    }

    /// Passes the groups that follow `after` and that the principal may see to `visit`, from the coordinators
    /// that the routing policy reaches. Each coordinator's groups arrive in order, and `Break` skips its others.
    /// Expired groups are included as in [`Self::describe`].
    ///
    /// # Errors
    /// If a coordinator is unavailable. The groups of the other coordinators are still visited.
    pub async fn list(
        self,
        after: &str,
        mut visit: impl AsyncFnMut(GroupListing) -> ControlFlow<()>,
    ) -> Result<(), Rejection> {
        // The groups of all coordinators can exceed the memory of one core, so they are read in parts.
        let mut requests = self.for_each_coordinator(&ListAfter(after.to_owned()));
        let sees_all = self.service.permits(Action::ListGroups);
        let mut subscribed = self.subscribed_consumer_groups();
        let mut result = Ok(());
        while !requests.is_empty() {
            let responses = self.call_coordinators(&requests).await;
            'parts: for ((coordinator, _), response) in
                take(&mut requests).into_iter().zip(responses)
            {
                let Ok(mut groups) = response else {
                    result = response.map(drop);
                    continue;
                };
                let last = groups.last().map(|listing| listing.group.clone());
                if let Some(subscribed) = subscribed.get_mut(&coordinator) {
                    add_expired(&mut groups, subscribed, last.as_deref());
                }
                for listing in groups {
                    consume_budget().await;
                    let describe = Action::Group(GroupAccess::Describe, &listing.group);
                    let is_listed =
                        *listing.group > *after && (sees_all || self.service.permits(describe));
                    if is_listed && visit(listing).await.is_break() {
                        continue 'parts;
                    }
                }
                requests.extend(last.map(|name| (coordinator, ListAfter(name))));
            }
        }
        result
    }

    /// The sorted names of the topics for which a listed group has offsets or retry logs, and that the principal may describe.
    /// Returns `None` if there are too many, or if the principal may list the group but not describe it.
    pub fn listed_topics(self, listing: &GroupListing) -> Option<Vec<String>> {
        let service = self.service;
        if !service.permits(Action::Group(GroupAccess::Describe, &listing.group)) {
            return None;
        }
        let mut topics = BTreeSet::from_iter(listing.topics.as_ref()?.iter().copied());
        service.shard.image(|image| {
            let retry_topics = image.retry_topics_of(service.viewed_tenant(), &listing.group);
            let sources =
                retry_topics.filter_map(|topic| Some(topic.subscription.as_ref()?.source));
            topics.extend(sources.take(GroupListing::TOPICS_MAX + 1));
        });
        if topics.len() > GroupListing::TOPICS_MAX {
            return None;
        }
        let name =
            |id| service.catalog(|catalog| Some(catalog.unaudited().topic(id).ok()?.name.clone()));
        let mut names = Vec::from_iter(topics.into_iter().filter_map(name));
        names.sort_unstable();
        Some(names)
    }

    /// The tenant's consumer groups that have retry logs, by coordinator.
    fn subscribed_consumer_groups(self) -> BTreeMap<PartitionId, BTreeSet<String>> {
        let mut groups: BTreeMap<PartitionId, BTreeSet<String>> = BTreeMap::new();
        self.service.shard.image(|image| {
            for topic in image.retry_topics_in(self.service.viewed_tenant()) {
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

    /// The groups of each coordinator that the routing policy reaches. Only operators and monitors get them.
    pub async fn of_all_tenants(self) -> Vec<Result<Vec<(TenantId, String)>, Rejection>> {
        let requests = self.for_each_coordinator(&ListAll);
        self.call_coordinators(&requests).await
    }

    /// Addresses `operation` to each coordinator that the routing policy reaches.
    fn for_each_coordinator<O: Clone>(self, operation: &O) -> Vec<(PartitionId, O)> {
        let coordinators = self
            .service
            .reachable_coordinators(Image::offsets_topic)
            .into_iter();
        coordinators.map(|id| (id, operation.clone())).collect()
    }

    async fn call_coordinators<O: GroupOperation + Clone>(
        self,
        requests: &[(PartitionId, O)],
    ) -> Vec<Result<O::Response, Rejection>> {
        fan_out(
            IN_FLIGHT_REQUESTS_MAX,
            requests,
            |(coordinator, operation)| {
                let tenant = self.service.viewed_tenant_id();
                let action = operation.clone().into_action();
                let sent = self.send_to_coordinator(*coordinator, tenant, "", action);
                async move { O::response(sent?.await?).ok_or(Rejection::CoordinatorUnavailable) }
            },
        )
        .await
    }

    /// Describes the added partitions that are withheld from a group.
    pub async fn progress(self, group: &str) -> Result<GroupProgress, Rejection> {
        self.call(group, DescribeProgress).await
    }

    /// Deletes a group without members or workers, with its offsets, subscriptions and settings.
    pub async fn delete(self, group: &str) -> Result<(), Rejection> {
        self.service.require_group(GroupAccess::Delete, group)?;
        let tenant = self.service.viewed_tenant_id();
        let has_metadata = self
            .service
            .shard
            .image(|image| !controller::remove_group(image, tenant, group).is_empty());
        let description = self.call(group, DescribeGroup).await?;
        let is_share_group = description.group_type == GroupType::Share;
        if !has_metadata && !is_share_group {
            // This must work without a metadata quorum.
            return self.call(group, DeleteGroup).await;
        }
        // A listed HTTP worker may only pause between its fetches. It would subscribe again, and repeat all retained messages.
        if !description.members.is_empty() {
            return Err(Rejection::NonEmptyGroup);
        }
        for Subscribed { retry_topic, .. } in self.service.subscriptions().of_group(group) {
            self.service
                .subscriptions()
                .require_no_workers(retry_topic)
                .await?;
        }
        let remove = || {
            let group = group.to_owned();
            self.service
                .propose(move |image, _| Ok(controller::remove_group(image, tenant, &group)))
        };
        let resource = format!("group {}/{group}", self.service.viewed_tenant());
        self.service
            .audited("delete_group_metadata", resource, remove())
            .await
            .map_err(|error| error.rejection)?;
        match self.call(group, DeleteGroup).await {
            // A member joined after the state was removed, and has started a new group.
            Err(Rejection::NonEmptyGroup) if is_share_group => Ok(()),
            Err(Rejection::GroupIdNotFound) => Ok(()),
            // A worker may have subscribed between the two steps.
            Ok(()) => remove().await.map_err(|error| error.rejection),
            Err(rejection) => Err(rejection),
        }
    }

    /// Deletes groups concurrently and returns the results in order.
    pub async fn delete_each(
        self,
        groups: impl Iterator<Item = &str>,
    ) -> Vec<Result<(), Rejection>> {
        // A task takes kilobytes, so each deletes several groups.
        let mut groups = collect_yielding(groups.map(str::to_owned))
            .await
            .into_iter();
        let groups_per_task = groups.len().div_ceil(IN_FLIGHT_DELETIONS_MAX);
        let mut tasks = Vec::new();
        while groups.len() > 0 {
            let part = Vec::from_iter(groups.by_ref().take(groups_per_task));
            let service = self.service.clone();
            tasks.push(spawn_local(async move {
                let mut results = Vec::with_capacity(part.len());
                for group in part {
                    consume_budget().await;
                    results.push(service.groups().delete(&group).await);
                }
                results
            }));
        }
        let mut results = Vec::new();
        for task in tasks {
            results.extend(task.await);
        }
        results
    }

    /// Authorizes and enqueues a request, and reports partition errors as coordinator errors.
    fn send_to_coordinator(
        self,
        coordinator: PartitionId,
        tenant: TenantId,
        group: &str,
        action: GroupAction,
    ) -> Result<impl Future<Output = Result<GroupResponse, Rejection>> + use<>, Rejection> {
        let is_offset_fetch = matches!(action, GroupAction::FetchOffsets(_));
        let request = Request::Group(GroupRequest {
            coordinator,
            group: group.to_owned(),
            action,
            tenant: (tenant != TenantId::ZERO).then_some(tenant),
        });
        let sent = self.service.authorize_and_send(coordinator, request)?;
        let meter = self.service.meter.clone();
        Ok(async move {
            match sent.await {
                Ok(Response::Group(response)) => Ok(response),
                // An unknown group has no offsets, which is not an error for a consumer.
                Err(Rejection::GroupIdNotFound) if is_offset_fetch => {
                    Ok(GroupResponse::FetchOffsets(Vec::new()))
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
        topics: Some(Vec::new()),
    }));
    part.sort_by(|left, right| left.group.cmp(&right.group));
}

fn first_error(response: &Result<GroupResponse, Rejection>) -> Option<Rejection> {
    match response {
        Ok(GroupResponse::Commit(results) | GroupResponse::DeleteOffsets(results)) => {
            results.iter().find_map(|(_, result)| result.err())
        }
        other => other.as_ref().err().copied(),
    }
}
