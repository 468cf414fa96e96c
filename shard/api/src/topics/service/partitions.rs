//! Lookups of partitions, and operations on their leaders.

use corelog_engine::catalog::{TopicRef, resolve_partition};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::operation::{DescribePartition, PartitionOperation, ToLeader};
use corelog_engine::partition::hold::Obstacle;
use corelog_engine::partition::query::{DescribeObstacle, FindVoids};
use corelog_engine::producer::Voids;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{PartitionDescription, Request, Response};
use corelog_engine::share::ShareAction;
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_net::holds::explain_refusal;

use crate::service::Service;
use crate::service::routing::{IN_FLIGHT_REQUESTS_MAX, fan_out};

/// Maximum concurrent requests of a wait for leaders. They share the forwarding queues with publishes.
const LEADER_PROBES_MAX: usize = 128;

/// Lookups of partitions, and operations on their leaders.
#[derive(Clone, Copy)]
pub struct Partitions<'a> {
    service: &'a Service,
}

impl Service {
    /// Lookups of partitions, and operations on their leaders.
    pub fn partitions(&self) -> Partitions<'_> {
        Partitions { service: self }
    }
}

impl Partitions<'_> {
    /// Looks up a partition by topic and number.
    pub fn find<'t>(
        self,
        topic: impl Into<TopicRef<'t>>,
        index: impl TryInto<u32>,
    ) -> Result<PartitionId, Rejection> {
        self.find_for(TopicAccess::Describe, topic, index)
    }

    /// Like [`Self::find`], for an operation that needs `access`.
    pub fn find_for<'t>(
        self,
        access: TopicAccess,
        topic: impl Into<TopicRef<'t>>,
        index: impl TryInto<u32>,
    ) -> Result<PartitionId, Rejection> {
        self.service
            .catalog(|catalog| resolve_partition(catalog.topic_for(access, topic)?, index))
    }

    /// Like [`Self::find`], with an error that names the topic and the partition.
    pub fn require(self, name: &str, index: u32) -> Result<PartitionId, DetailedRejection> {
        self.service.topics().read(name, |topic| {
            resolve_partition(topic, index).map_err(|rejection| {
                let count = topic.partition_count();
                let detail = format!(
                    "topic {name} has no partition {index}; its partition count is {count}"
                );
                DetailedRejection::new(rejection, detail)
            })
        })?
    }

    /// The message for a publish that was refused with [`Rejection::RetentionHeld`]. `None` if the cause is gone, or if it
    /// names a group or a topic that the principal may not describe.
    pub async fn explain_hold<'t>(
        self,
        topic: impl Into<TopicRef<'t>>,
        index: impl TryInto<u32>,
    ) -> Option<String> {
        let partition = self.find_for(TopicAccess::Write, topic, index).ok()?;
        let obstacle = self
            .call(ToLeader(partition, DescribeObstacle))
            .await
            .ok()??;
        let service = self.service;
        let is_visible = match &obstacle {
            Obstacle::Unfinished(group) | Obstacle::SetAside(group) => {
                service.permits(Action::Group(GroupAccess::Describe, group))
            }
            Obstacle::DeadLetter { group, topic } => {
                service.permits(Action::Group(GroupAccess::Describe, group))
                    && service.permits(Action::Topic(TopicAccess::Describe, topic))
            }
            Obstacle::Unreadable => true,
        };
        let name = service
            .shard
            .image(|image| Some(image.topic(partition.topic)?.name.clone()))?;
        is_visible.then(|| explain_refusal(&obstacle, &name))
    }

    /// Performs an operation on the leader of its partition.
    pub fn call<O: PartitionOperation>(
        self,
        operation: O,
    ) -> impl Future<Output = Result<O::Response, Rejection>> + use<O> {
        let (partition, request) = operation.into_request();
        let deletion = match request {
            Request::DeleteRecords(id, before) => Some((id, before)),
            _ => None,
        };
        let sent = self.service.authorize_and_send(partition, request);
        let deletion = if sent.is_ok() { deletion } else { None };
        let deletion = deletion.map(|(id, before)| {
            let topic = self.service.audit_name(id.topic);
            let index = id.partition;
            let limit = before.map_or("the high watermark".into(), |offset| {
                format!("offset {offset}")
            });
            let entry = self.service.begin_audit(
                "delete_records",
                format_args!("partition {topic}-{index} before {limit}"),
            );
            // Boxed, because a request can hold one of these futures for each partition of a topic.
            Box::new((entry, self.service.across_cluster(), id, before))
        });
        async move {
            let mut response = sent?.await;
            if let Some(deletion) = deletion {
                let (entry, service, id, before) = *deletion;
                if let Ok(Response::RecordsDeleted(log_start)) = response {
                    // Retention may have deleted more than was asked for, and that remains a loss.
                    let end = log_start.min(before.unwrap_or(log_start));
                    response = Box::pin(purge_share_groups(&service, id, end))
                        .await
                        .and(response);
                }
                entry.finish(response.as_ref().err().copied());
            }
            O::response(response?).ok_or(Rejection::NotLeader)
        }
    }

    /// Performs operations concurrently and returns their results in order. An item that is already an
    /// error keeps its position.
    pub async fn call_each<O: PartitionOperation>(
        self,
        operations: impl IntoIterator<Item = Result<O, Rejection>>,
    ) -> Vec<Result<O::Response, Rejection>> {
        fan_out(IN_FLIGHT_REQUESTS_MAX, operations, |operation| {
            let sent = operation.map(|operation| self.call(operation));
            async move { sent?.await }
        })
        .await
    }

    /// Returns the offsets and size of each partition, in order.
    pub async fn describe(
        self,
        partitions: impl IntoIterator<Item = &PartitionId>,
    ) -> Vec<Result<PartitionDescription, Rejection>> {
        let operations = partitions.into_iter().map(|id| Ok(DescribePartition(*id)));
        self.call_each(operations).await
    }

    /// For each partition, the offsets without a message below the given one. None are known if its leader is unavailable.
    pub async fn voids(self, ends: &[(PartitionId, Offset)]) -> Vec<Option<Voids>> {
        let queries = ends
            .iter()
            .map(|&(id, end)| Ok(ToLeader(id, FindVoids(end))));
        let results = self.call_each(queries).await;
        results.into_iter().map(Result::ok).collect()
    }

    /// Waits a limited time for the partitions to have leaders. A batch cannot be retried after a
    /// leader change, because its outcome is unknown, so this precedes [`Produce::submit`].
    pub async fn wait_for_leaders(
        self,
        topic: TopicId,
        partitions: impl Iterator<Item = PartitionIndex>,
    ) {
        if self.service.retries() && self.service.permits_topic(TopicAccess::Describe, topic) {
            let describe =
                |partition| self.call(DescribePartition(PartitionId { topic, partition }));
            // A non-retriable error also comes from a leader.
            fan_out(LEADER_PROBES_MAX, partitions, describe).await;
        }
    }
}

/// Makes the share groups of `source` drop the messages below `end` that they have buffered or stored.
async fn purge_share_groups(
    service: &Service,
    source: PartitionId,
    end: Offset,
) -> Result<(), Rejection> {
    let logs = service
        .shard
        .image(|image| Vec::from_iter(image.share_logs_of(source)));
    if logs.is_empty() {
        return Ok(());
    }
    let voids = service.partitions().voids(&[(source, end)]).await.pop();
    let action = ShareAction::Purge(end, voids.flatten());
    let purge = |log| service.send_as_broker(log, Request::Share(log, action.clone()));
    for result in fan_out(IN_FLIGHT_REQUESTS_MAX, logs, purge).await {
        match result {
            // The group was deleted meanwhile.
            Ok(_) | Err(Rejection::UnknownTopicOrPartition) => {}
            Err(rejection) => return Err(rejection),
        }
    }
    Ok(())
}
