//! Consumer groups and their offsets. A group's coordinator is the leader of its partition of the
//! offsets topic.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::admission::{Action, TopicAccess};
use corelog_engine::ids::{Offset, PartitionId, TopicId};
use corelog_engine::metadata::Topic;
use corelog_engine::operation::{GroupOperation, PartitionResults};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Commit, GroupAction, GroupListing, GroupRequest, GroupResponse, OffsetFetch, Request, Response,
};
use corelog_net::http::offsets::check_within_log;
use futures_lite::future::zip;

use super::routing::{IN_FLIGHT_REQUESTS_MAX, fan_out};
use super::{Routing, Service};
use crate::counters::{Counter, PastEndOutcome};

/// A group's committed offset per partition, or `None` for a partition without a commit.
pub type Positions = BTreeMap<PartitionId, Option<Offset>>;

impl Service {
    /// The partition of the offsets topic that stores a group.
    pub fn coordinator(&self, group: &str) -> Result<PartitionId, Rejection> {
        self.authorize(Action::UseGroup(group))?;
        let coordinator = self.shard.image(|image| image.group_coordinator(group));
        coordinator.ok_or(Rejection::CoordinatorUnavailable)
    }

    /// Performs an operation on a group's coordinator.
    pub fn call_group<O: GroupOperation>(
        &self,
        group: &str,
        operation: O,
    ) -> impl Future<Output = Result<O::Response, Rejection>> + use<O> {
        let action = operation.into_action();
        let sent = self.coordinator(group).and_then(|coordinator| {
            if group.is_empty() {
                return Err(Rejection::InvalidGroupId);
            }
            self.authorize_offset_changes(&action)?;
            Ok(self.send_to_coordinator(coordinator, group, action))
        });
        let service = self.clone();
        async move {
            let mut response = sent?.await?;
            if let GroupResponse::Offsets(offsets) = &mut response {
                service.catalog(|catalog| {
                    offsets.retain(|it| catalog.topic(it.partition.topic).is_ok())
                });
            }
            O::response(response).ok_or(Rejection::CoordinatorUnavailable)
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

    /// Lists the groups that the principal may use, with one result for each coordinator that the
    /// routing policy reaches.
    pub async fn list_groups(&self) -> Vec<Result<Vec<GroupListing>, Rejection>> {
        let is_local = matches!(self.routing, Routing::Broker | Routing::VirtualNode(_));
        let broker = self.shard.settings().broker;
        let coordinators: Vec<PartitionId> = self.shard.image(|image| {
            let partitions = image.offsets_topic().into_iter().flat_map(Topic::iter);
            let reachable =
                partitions.filter(|(id, it)| !is_local || it.leader == broker && self.serves(*id));
            reachable.map(|(id, _)| id).collect()
        });
        fan_out(IN_FLIGHT_REQUESTS_MAX, coordinators, |coordinator| {
            let sent = self.send_to_coordinator(coordinator, "", GroupAction::List);
            async move {
                let GroupResponse::Listed(mut groups) = sent.await? else {
                    return Err(Rejection::CoordinatorUnavailable);
                };
                groups.retain(|it| self.authorize(Action::UseGroup(&it.group)).is_ok());
                Ok(groups)
            }
        })
        .await
    }

    /// Commits offsets, including those past the log end offset, as Kafka clients expect. Such offsets
    /// are counted for the partitions that this broker leads, which helps to detect faulty consumers.
    pub fn commit(
        &self,
        group: &str,
        commit: Commit,
    ) -> impl Future<Output = Result<PartitionResults, Rejection>> + use<> {
        let offsets = offsets_by_partition(&commit);
        let sent = (!offsets.is_empty()).then(|| self.call_group(group, commit));
        let service = self.with_routing(Routing::Broker);
        async move {
            let Some(sent) = sent else {
                return Ok(Vec::new());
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
            results
        }
    }

    /// Commits the offsets that are within their logs, and rejects the others.
    pub async fn commit_within_log(
        &self,
        group: &str,
        mut commit: Commit,
    ) -> Result<PartitionResults, Rejection> {
        self.authorize(Action::UseGroup(group))?;
        let errors = self.check_log_ends(&offsets_by_partition(&commit)).await;
        commit
            .offsets
            .retain(|it| !errors.contains_key(&it.partition));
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

    /// Returns a group's position in every partition of the topics that it has committed to.
    pub async fn positions(&self, group: &str) -> Result<Positions, Rejection> {
        let all = OffsetFetch {
            fence: None,
            partitions: None,
        };
        let committed = self.call_group(group, all).await?;
        let topics: BTreeSet<TopicId> = committed.iter().map(|it| it.partition.topic).collect();
        let mut positions: Positions = self.catalog(|catalog| {
            let topics = topics.iter().filter_map(|id| catalog.topic(*id).ok());
            topics
                .flat_map(Topic::iter)
                .map(|(id, _)| (id, None))
                .collect()
        });
        positions.extend(committed.iter().map(|it| (it.partition, Some(it.offset))));
        Ok(positions)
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

    /// Changing a committed offset requires read access to its topic.
    fn authorize_offset_changes(&self, action: &GroupAction) -> Result<(), Rejection> {
        let check = |id: &PartitionId| {
            // The coordinator reports a deleted topic per partition, so the others still succeed.
            if self.shard.image(|image| image.topic(id.topic).is_none()) {
                return Ok(());
            }
            self.authorize_topic(TopicAccess::Read, id.topic)
        };
        match action {
            GroupAction::Commit(commit) => commit
                .offsets
                .iter()
                .try_for_each(|it| check(&it.partition)),
            GroupAction::DeleteOffsets(ids) | GroupAction::DeleteUnsubscribedOffsets(_, ids) => {
                ids.iter().try_for_each(check)
            }
            GroupAction::Join(_)
            | GroupAction::Sync(_)
            | GroupAction::Heartbeat(_)
            | GroupAction::Leave(_)
            | GroupAction::FetchOffsets(_)
            | GroupAction::Describe
            | GroupAction::List
            | GroupAction::Delete => Ok(()),
        }
    }

    /// Enqueues an authorized request, and reports partition errors as coordinator errors.
    fn send_to_coordinator(
        &self,
        coordinator: PartitionId,
        group: &str,
        action: GroupAction,
    ) -> impl Future<Output = Result<GroupResponse, Rejection>> + use<> {
        let is_offset_fetch = matches!(action, GroupAction::FetchOffsets(_));
        let request = GroupRequest {
            coordinator,
            group: group.to_owned(),
            action,
        };
        let sent = self.send_with_retries(coordinator, Request::Group(request));
        async move {
            match sent.await {
                Ok(Response::Group(response)) => Ok(response),
                // An unknown group has no offsets, which is not an error for a consumer.
                Err(Rejection::GroupIdNotFound) if is_offset_fetch => {
                    Ok(GroupResponse::Offsets(Vec::new()))
                }
                Ok(_) | Err(Rejection::NotLeader | Rejection::UnknownTopicOrPartition) => {
                    Err(Rejection::NotCoordinator)
                }
                Err(rejection) => Err(rejection),
            }
        }
    }
}

fn offsets_by_partition(commit: &Commit) -> BTreeMap<PartitionId, Offset> {
    let offsets = commit.offsets.iter();
    offsets.map(|it| (it.partition, it.offset)).collect()
}
