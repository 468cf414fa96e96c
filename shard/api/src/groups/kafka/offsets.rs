//! Consumer group offsets: OffsetCommit, OffsetFetch, OffsetDelete.

use corelog_engine::catalog::TopicRef;
use corelog_engine::ids::PartitionId;
use corelog_engine::limits::OFFSET_METADATA_BYTES_MAX;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{CommittedOffset, DescribeGroup, OffsetFetch};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_net::kafka::group_offsets::{
    CommitPlan, OffsetFetchPlan, OffsetFetchTopics, commit_error_response, committed_topics,
    offset_fetch_plans, offset_fetch_response,
};
use corelog_net::kafka::offset_deletion::{self, OffsetDeletePlan};

use corelog_wire::{
    OffsetCommitRequest, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest,
    OffsetFetchResponse, OffsetFetchResponseGroup,
};

use crate::kafka::call::{Call, Pending};

/// OffsetCommit.
pub(crate) async fn commit(call: Call, request: OffsetCommitRequest) -> Pending {
    let service = &call.service;
    if let Err(rejection) = service.require_group(GroupAccess::Read, &request.group_id) {
        return call.ready(&commit_error_response(&request, rejection));
    }
    let topics = committed_topics(&request, call.version);
    let checked = service.catalog_of(TopicAccess::Read, topics).await;
    let mut plan =
        checked.read(|catalog| CommitPlan::from_request(&request, call.version, catalog));
    if request
        .topics
        .iter()
        .any(|topic| !topic.mirror_source.is_empty())
    {
        let service = call.service.clone();
        return call.deferred(async move {
            let sources = request
                .topics
                .iter()
                .map(|topic| (topic.name.as_str(), topic.mirror_source.as_str()));
            let result = match service.fenced(sources.collect()).await {
                Ok(service) => {
                    let mut commit = plan.take_commit();
                    commit.is_reset = true;
                    service.offsets().commit(&request.group_id, commit).await
                }
                Err(error) => Err(error.rejection),
            };
            plan.response(&result)
        });
    }
    let pending = call
        .service
        .offsets()
        .commit(&request.group_id, plan.take_commit());
    call.deferred(async move { plan.response(&pending.await) })
}

/// OffsetFetch for one or more groups. Queries them sequentially, so that each has its memory before the
/// next is read.
pub(crate) async fn fetch(call: &Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let plans = offset_fetch_plans(&request, call.version);
    let shapes: Vec<OffsetFetchTopics> = plans.iter().map(|plan| plan.requested_topics()).collect();
    let mut groups = Vec::with_capacity(plans.len());
    for plan in plans {
        let group = fetch_group(call, plan, request.require_stable).await;
        groups.push(call.reserve_for(group).await);
    }
    offset_fetch_response(groups, &shapes, call.version)
}

async fn fetch_group(
    call: &Call,
    mut plan: OffsetFetchPlan,
    requires_stable: bool,
) -> OffsetFetchResponseGroup {
    let service = &call.service;
    // Without the permission, the query fails and records the denial.
    let mut partitions = Some(Vec::new());
    if service.permits(Action::Group(GroupAccess::Describe, &plan.group)) {
        let checked = service
            .catalog_of(TopicAccess::Describe, plan.topic_keys())
            .await;
        partitions = checked.read(|catalog| plan.partitions(catalog));
    }
    let count = partitions.as_ref().map_or(usize::MAX, Vec::len);
    let bytes_max = count.saturating_mul(OFFSET_METADATA_BYTES_MAX);
    call.reserve_read_of(bytes_max).await;
    let is_listing = partitions.is_none();
    let query = OffsetFetch {
        fence: plan.fence.clone(),
        partitions: partitions.clone(),
        requires_stable,
    };
    let mut result = service.groups().call(&plan.group, query).await;
    if matches!(result, Err(Rejection::UnstableOffsetCommit)) {
        result = fetch_each(call, &mut plan, partitions).await;
    }
    if let Ok(offsets) = &mut result {
        let unavailable = service.offsets().raise_initial(offsets).await;
        // A consumer names its partitions and must ask again. Only a client that requires stable offsets expects
        // an error for single partitions.
        if !is_listing && !unavailable.is_empty() {
            if requires_stable {
                plan.unstable.extend(unavailable);
            } else {
                result = Err(Rejection::CoordinatorLoading);
            }
        }
    }
    let stored = result.iter().flatten().map(|offset| &offset.partition);
    let stored = stored
        .chain(&plan.unstable)
        .map(|id| TopicRef::Id(id.topic));
    let requested = result
        .is_ok()
        .then(|| plan.topic_keys())
        .into_iter()
        .flatten();
    let topics = requested.map(TopicRef::from).chain(stored);
    let checked = service.catalog_of(TopicAccess::Describe, topics).await;
    checked.read(|catalog| plan.response(catalog, result))
}

/// Queries each partition separately, because clients expect UNSTABLE_OFFSET_COMMIT per partition (KIP-447).
async fn fetch_each(
    call: &Call,
    plan: &mut OffsetFetchPlan,
    requested: Option<Vec<PartitionId>>,
) -> Result<Vec<CommittedOffset>, Rejection> {
    let service = &call.service;
    let group = plan.group.as_str();
    let query = |partitions, requires_stable| OffsetFetch {
        fence: plan.fence.clone(),
        partitions,
        requires_stable,
    };
    let partitions = match requested {
        Some(requested) => requested,
        None => {
            let all = service.groups().call(group, query(None, false)).await?;
            all.iter().map(|committed| committed.partition).collect()
        }
    };
    let queries = partitions
        .iter()
        .map(|id| (group, query(Some(vec![*id]), true)));
    let results = service.groups().call_each(queries).await;
    let mut stable = Vec::new();
    for (id, result) in partitions.into_iter().zip(results) {
        match result {
            Err(Rejection::UnstableOffsetCommit) => plan.unstable.push(id),
            result => stable.extend(result?),
        }
    }
    Ok(stable)
}

/// OffsetDelete (KIP-496). Describes the group first, because offsets of subscribed topics must not
/// be deleted.
pub(crate) async fn delete(call: &Call, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let service = &call.service;
    let response = async {
        service.require_group(GroupAccess::Delete, &request.group_id)?;
        let names = request.topics.iter().map(|topic| &topic.name);
        let checked = service.catalog_of(TopicAccess::Read, names).await;
        let mut plan = checked.read(|catalog| OffsetDeletePlan::from_request(&request, catalog));
        call.reserve_read().await;
        let group = service
            .groups()
            .call(&request.group_id, DescribeGroup)
            .await?;
        let deletion = plan.action(&group)?;
        Ok(plan.response(service.groups().call(&request.group_id, deletion).await?))
    };
    response
        .await
        .unwrap_or_else(offset_deletion::error_response)
}
