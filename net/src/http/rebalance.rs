//! `/v1/cluster/rebalance`: the plan and the progress of replica balancing.

use corelog_api::rebalance as api;
use corelog_engine::controller::{RebalancePlan, RebalanceProgress, Usage};
use corelog_engine::metadata::{Image, RebalanceState, qualified_name};

use super::HttpResponse;

fn usage(usage: Usage) -> api::ReplicaUsage {
    api::ReplicaUsage {
        replicas: usage.replicas,
        bytes: usage.bytes,
        load_bytes_per_s: usage.load,
    }
}

/// Builds the response to `GET /v1/cluster/rebalance`.
pub fn progress_response(progress: &RebalanceProgress) -> HttpResponse {
    let state = match progress.state {
        RebalanceState::Idle => api::RebalanceState::Idle,
        RebalanceState::Running => api::RebalanceState::Running,
        RebalanceState::Cancelled => api::RebalanceState::Cancelled,
    };
    let body = api::Rebalance {
        state: state.into(),
        total: usage(progress.total),
        done: usage(progress.done),
        waits_for_broker: progress.waits_for.map(|id| id.get()),
        copying: progress.copying,
        remaining_ms: progress.remaining_ms,
    };
    HttpResponse::json(200, &body)
}

/// Builds the response to `GET /v1/cluster/rebalance/plan`. It omits the brokers and topics that `image` does not have.
pub fn plan_response(plan: &RebalancePlan, image: &Image) -> HttpResponse {
    let brokers = plan.brokers.iter().filter_map(|(id, change)| {
        Some(api::PlannedBroker {
            id: id.get(),
            zone: image.broker(*id)?.zone.clone(),
            before: usage(change.before),
            after: usage(change.after),
        })
    });
    let moves = plan.moves.iter().filter_map(|planned| {
        Some(api::PlannedMove {
            topic: qualified_name(image.topic(planned.partition.topic)?).into_owned(),
            partition: planned.partition.partition.0,
            from: planned.from.get(),
            to: planned.to.get(),
            bytes: planned.usage.bytes,
        })
    });
    let body = api::RebalancePlan {
        brokers: brokers.collect(),
        moves: moves.collect(),
        total: usage(plan.total),
        copy_ms: plan.copy_ms,
    };
    HttpResponse::json(200, &body)
}
