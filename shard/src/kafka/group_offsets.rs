//! Consumer group offsets: OffsetCommit, OffsetFetch, OffsetDelete.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::admission::Action;
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{GroupAction, GroupResponse, OffsetFetch, Request, Response};
use corelog_net::kafka::group_offsets::{
    CommitPlan, OffsetFetchTopics, commit_error_response, offset_fetch_plans, offset_fetch_response,
};
use corelog_net::kafka::offset_deletion::{self, OffsetDeletePlan};
use corelog_wire::{OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest};
use futures_lite::future::zip;

use super::call::{Call, Pending};
use super::groups::{group_response, submit_to_group};
use crate::counters::{Counter, PastEndOutcome};
use crate::shard::PendingResponse;

/// Maximum in-flight cross-core requests per commit.
const IN_FLIGHT_REQUESTS_MAX: usize = 1_000;

/// OffsetCommit.
pub(super) fn commit(call: Call, request: OffsetCommitRequest) -> Pending {
    let planned = call.shard.image(|image| {
        let readable = |name: &str| call.authorize(Action::ReadTopic(name));
        CommitPlan::from_request(&request, call.version, image, call.tenant(), readable)
    });
    let mut plan = match planned {
        Ok(plan) => plan,
        Err(rejection) => return call.ready(&commit_error_response(&request, rejection)),
    };
    let commit = plan.take_commit();
    if commit.offsets.is_empty() {
        return call.ready(&plan.response(&Ok(GroupResponse::Committed(Vec::new()))));
    }
    let offsets = commit.offsets.iter();
    let offsets: BTreeMap<PartitionId, Offset> = offsets
        .map(|entry| (entry.partition, entry.offset))
        .collect();
    let pending = submit_to_group(&call, &request.group_id, GroupAction::Commit(commit));
    Pending::deferred(async move {
        // Query the log end offsets concurrently with the commit, so that the metric adds no
        // latency.
        let (result, past_end) = zip(
            group_response(pending),
            partitions_past_end(&call, &offsets),
        )
        .await;
        if let Ok(GroupResponse::Committed(stored)) = &result {
            for (partition, outcome) in stored {
                if outcome.is_ok() && past_end.contains(partition) {
                    let stored = Counter::CommitPastEnd(PastEndOutcome::Stored);
                    call.shard.counters.increment(stored);
                }
            }
        }
        call.respond(&plan.response(&result))
    })
}

/// Returns the partitions whose committed offset is beyond the log end. Kafka clients expect such a
/// commit to succeed, so it is only counted, which helps to detect faulty consumers.
async fn partitions_past_end(
    call: &Call,
    offsets: &BTreeMap<PartitionId, Offset>,
) -> BTreeSet<PartitionId> {
    let mut partitions = BTreeSet::new();
    let mut remaining = offsets.iter().peekable();
    while remaining.peek().is_some() {
        let chunk = remaining.by_ref().take(IN_FLIGHT_REQUESTS_MAX);
        let pending: Vec<(PartitionId, Offset, PendingResponse)> = chunk
            .map(|(id, offset)| {
                let end = call
                    .shard
                    .send_request(*id, Request::DescribePartition(*id));
                (*id, *offset, end)
            })
            .collect();
        for (id, offset, pending) in pending {
            if let Ok(Response::Partition(description)) = pending.await
                && offset > description.log_end_offset
            {
                partitions.insert(id);
            }
        }
    }
    partitions
}

/// OffsetFetch for one or more groups, whose coordinators may be on different cores.
pub(super) fn fetch(call: Call, request: OffsetFetchRequest) -> Pending {
    let plans = offset_fetch_plans(&request, call.version);
    let shapes: Vec<OffsetFetchTopics> = plans.iter().map(|plan| plan.requested_topics()).collect();
    // Runs after all earlier requests complete, so that an OffsetFetch pipelined behind a commit
    // sees that commit.
    Pending::deferred(async move {
        let mut pending = Vec::with_capacity(plans.len());
        for plan in plans {
            let partitions = call
                .shard
                .image(|image| plan.partitions(image, call.tenant()));
            let query = OffsetFetch {
                fence: None,
                partitions,
            };
            let pending_offsets =
                submit_to_group(&call, &plan.group, GroupAction::FetchOffsets(query));
            pending.push((plan, pending_offsets));
        }
        let mut groups = Vec::with_capacity(pending.len());
        for (plan, pending_offsets) in pending {
            let result = match group_response(pending_offsets).await {
                // An unknown group has no offsets, which is not an error for a consumer.
                Err(Rejection::GroupIdNotFound) => Ok(GroupResponse::Offsets(Vec::new())),
                other => other,
            };
            groups.push(
                call.shard
                    .image(|image| plan.response(image, call.tenant(), result)),
            );
        }
        call.respond(&offset_fetch_response(groups, &shapes, call.version))
    })
}

/// OffsetDelete (KIP-496). Describes the group first, because offsets of subscribed topics must not
/// be deleted.
pub(super) fn delete(call: Call, request: OffsetDeleteRequest) -> Pending {
    let described = submit_to_group(&call, &request.group_id, GroupAction::Describe);
    Pending::deferred(async move {
        let action = match group_response(described).await {
            Ok(GroupResponse::Described(group)) => call.shard.image(|image| {
                let readable = |name: &str| call.authorize(Action::ReadTopic(name));
                let mut plan =
                    OffsetDeletePlan::from_request(&request, image, call.tenant(), readable);
                let action = plan.action(&group, image, call.tenant())?;
                Ok((plan, action))
            }),
            Ok(_) => Err(Rejection::CoordinatorUnavailable),
            Err(rejection) => Err(rejection),
        };
        let response = match action {
            Ok((plan, action)) => {
                let deleted =
                    group_response(submit_to_group(&call, &request.group_id, action)).await;
                plan.response(&deleted)
            }
            Err(rejection) => offset_deletion::error_response(rejection),
        };
        call.respond(&response)
    })
}
