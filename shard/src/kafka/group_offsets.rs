//! Consumer group offsets: OffsetCommit, OffsetFetch, OffsetDelete.

use corelog_engine::operation::DescribeGroup;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{CommittedOffset, OffsetFetch};
use corelog_engine::tenant::GroupAccess;
use corelog_net::kafka::group_offsets::{
    CommitPlan, OffsetFetchPlan, OffsetFetchTopics, commit_error_response, offset_fetch_plans,
    offset_fetch_response,
};
use corelog_net::kafka::offset_deletion::{self, OffsetDeletePlan};
use corelog_runtime::tenants::consume_budget;
use corelog_wire::{
    OffsetCommitRequest, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest,
    OffsetFetchResponse,
};

use super::call::{Call, Pending};

/// OffsetCommit.
pub(super) fn commit(call: Call, request: OffsetCommitRequest) -> Pending {
    let allowed = call
        .service
        .require_group(GroupAccess::Read, &request.group_id);
    let planned = allowed.map(|()| {
        call.service
            .catalog(|catalog| CommitPlan::from_request(&request, call.version, catalog))
    });
    let mut plan = match planned {
        Ok(plan) => plan,
        Err(rejection) => return call.ready(&commit_error_response(&request, rejection)),
    };
    if request.topics.iter().any(|it| !it.mirror_source.is_empty()) {
        let service = call.service.clone();
        return call.deferred(async move {
            let sources = request
                .topics
                .iter()
                .map(|it| (it.name.as_str(), it.mirror_source.as_str()));
            let result = match service.fenced(sources.collect()).await {
                Ok(service) => service.commit(&request.group_id, plan.take_commit()).await,
                Err(error) => Err(error.rejection),
            };
            plan.response(&result)
        });
    }
    let pending = call.service.commit(&request.group_id, plan.take_commit());
    call.deferred(async move { plan.response(&pending.await) })
}

/// OffsetFetch for one or more groups, whose coordinators may be on different cores.
pub(super) async fn fetch(call: &Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let plans = offset_fetch_plans(&request, call.version);
    let shapes: Vec<OffsetFetchTopics> = plans.iter().map(|plan| plan.requested_topics()).collect();
    let queries = plans.iter().map(|plan| {
        let query = OffsetFetch {
            fence: plan.fence.clone(),
            partitions: call.service.catalog(|catalog| plan.partitions(catalog)),
            requires_stable: request.require_stable,
        };
        (plan.group.as_str(), query)
    });
    let results = call.service.call_groups(queries).await;
    let mut groups = Vec::with_capacity(plans.len());
    for (mut plan, mut result) in plans.into_iter().zip(results) {
        consume_budget().await;
        if matches!(result, Err(Rejection::UnstableOffsetCommit)) {
            result = fetch_each(call, &mut plan).await;
        }
        groups.push(
            call.service
                .catalog(|catalog| plan.response(catalog, result)),
        );
    }
    offset_fetch_response(groups, &shapes, call.version)
}

/// Queries each partition separately, because clients expect UNSTABLE_OFFSET_COMMIT per partition (KIP-447).
async fn fetch_each(
    call: &Call,
    plan: &mut OffsetFetchPlan,
) -> Result<Vec<CommittedOffset>, Rejection> {
    let (service, group) = (&call.service, plan.group.as_str());
    let query = |partitions, requires_stable| OffsetFetch {
        fence: plan.fence.clone(),
        partitions,
        requires_stable,
    };
    let partitions = match service.catalog(|catalog| plan.partitions(catalog)) {
        Some(requested) => requested,
        None => {
            let all = service.call_group(group, query(None, false)).await?;
            all.iter().map(|it| it.partition).collect()
        }
    };
    let queries = partitions
        .iter()
        .map(|id| (group, query(Some(vec![*id]), true)));
    let results = service.call_groups(queries).await;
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
pub(super) async fn delete(call: &Call, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let service = &call.service;
    let response = async {
        service.require_group(GroupAccess::Delete, &request.group_id)?;
        let group = service.call_group(&request.group_id, DescribeGroup).await?;
        let mut plan = service.catalog(|catalog| OffsetDeletePlan::from_request(&request, catalog));
        let deletion = service.catalog(|catalog| plan.action(&group, catalog))?;
        Ok(plan.response(service.call_group(&request.group_id, deletion).await?))
    };
    response
        .await
        .unwrap_or_else(offset_deletion::error_response)
}
