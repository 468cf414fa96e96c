//! Consumer group offsets: OffsetCommit, OffsetFetch, OffsetDelete.

use corelog_engine::operation::DescribeGroup;
use corelog_engine::request::OffsetFetch;
use corelog_engine::tenant::GroupAccess;
use corelog_net::kafka::group_offsets::{
    CommitPlan, OffsetFetchTopics, commit_error_response, offset_fetch_plans, offset_fetch_response,
};
use corelog_net::kafka::offset_deletion::{self, OffsetDeletePlan};
use corelog_runtime::tenants::collect_yielding;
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
    let planned = allowed.and_then(|()| {
        call.service
            .catalog(|catalog| CommitPlan::from_request(&request, call.version, catalog))
    });
    let mut plan = match planned {
        Ok(plan) => plan,
        Err(rejection) => return call.ready(&commit_error_response(&request, rejection)),
    };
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
        };
        (plan.group.as_str(), query)
    });
    let results = call.service.call_groups(queries).await;
    let groups = plans.into_iter().zip(results).map(|(plan, result)| {
        call.service
            .catalog(|catalog| plan.response(catalog, result))
    });
    offset_fetch_response(collect_yielding(groups).await, &shapes, call.version)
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
