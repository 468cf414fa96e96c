//! Heartbeats and descriptions of consumer groups (KIP-848) and share groups (KIP-932).

use corelog_engine::group::{MemberHeartbeat, MemberStatus};
use corelog_engine::metadata::GroupType;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::DescribeGroup;
use corelog_engine::share::DefaultOrder;
use corelog_engine::tenant::TopicAccess;
use corelog_net::kafka::group_heartbeats::{
    consumer_heartbeat, consumer_response, described_group, described_share_group, share_heartbeat,
    share_response,
};
use corelog_net::kafka::unique_by;
use corelog_runtime::tenants::{collect_yielding, consume_budget};
use corelog_wire::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    DescribedConsumerGroup, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
    ShareGroupHeartbeatRequest, WireString,
};

use super::new_member_id;
use crate::kafka::call::{Call, Pending};
use crate::service::{Routing, Service};

fn send(
    call: &Call,
    service: &Service,
    group: &str,
    client_id: &str,
    heartbeat: Result<MemberHeartbeat, Rejection>,
) -> impl Future<Output = Result<MemberStatus, Rejection>> + use<> {
    let sent = heartbeat.map(|mut heartbeat| {
        heartbeat.client_id = client_id.to_owned();
        heartbeat.client_host = format!("/{}", call.peer.ip());
        service.groups().call(group, heartbeat)
    });
    async move { sent?.await }
}

/// ConsumerGroupHeartbeat.
pub(crate) fn consumer(
    call: Call,
    client_id: &str,
    mut request: ConsumerGroupHeartbeatRequest,
) -> Pending {
    if call.version == 0
        && request.member_id.trim().is_empty()
        && request.member_epoch == MemberHeartbeat::JOIN
    {
        request.member_id = new_member_id(client_id).into();
    }
    let sent = send(
        &call,
        &call.service,
        &request.group_id,
        client_id,
        consumer_heartbeat(&request),
    );
    call.deferred(async move {
        let result = sent
            .await
            .map_err(|error| error.for_group(&request.group_id));
        consumer_response(request.member_id, result)
    })
}

/// ShareGroupHeartbeat. The group subscribes to a topic before a member receives its partitions, so a
/// group that starts at the latest offset gets every record that is published after the assignment.
pub(crate) fn share(
    call: Call,
    client_id: &str,
    default_order: DefaultOrder,
    request: ShareGroupHeartbeatRequest,
) -> Pending {
    let group = request.group_id.clone();
    let member_id = request.member_id.clone();
    let subscribes = !request.skip_subscribe;
    // A former coordinator forwards the heartbeat. After NOT_COORDINATOR, librdkafka would refresh its metadata and discard the
    // acknowledgments of running jobs whose partitions have moved too.
    let forwarding = call.service.with_routing(Routing::Cluster);
    let heartbeat = share_heartbeat(request);
    let sent = send(&call, &forwarding, &group, client_id, heartbeat);
    let service = call.service.clone();
    let result = async move {
        let status = sent.await.map_err(|error| error.for_group(&group))?;
        if subscribes {
            for assigned in status.assignment.iter().flatten() {
                consume_budget().await;
                // ShareFetch reports a topic that the member may not read, as in Kafka, and other lasting
                // errors of one topic.
                if service.permits_topic(TopicAccess::Read, assigned.topic)
                    && let Err(error) = service
                        .subscriptions()
                        .join(&group, assigned.topic, None, default_order)
                        .await
                    && (error.rejection.is_retriable()
                        || matches!(error.rejection, Rejection::WrongGroupType(_)))
                {
                    return Err(error);
                }
            }
        }
        Ok::<_, DetailedRejection>(status)
    };
    call.deferred(async move { share_response(member_id, result.await) })
}

/// ConsumerGroupDescribe.
pub(crate) async fn describe_consumer(
    call: &Call,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let groups = describe(
        call,
        &request.group_ids,
        GroupType::Consumer,
        request.include_authorized_operations,
    )
    .await;
    ConsumerGroupDescribeResponse {
        groups,
        ..Default::default()
    }
}

/// ShareGroupDescribe.
pub(crate) async fn describe_share(
    call: &Call,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let groups = describe(
        call,
        &request.group_ids,
        GroupType::Share,
        request.include_authorized_operations,
    )
    .await;
    ShareGroupDescribeResponse {
        groups: groups.into_iter().map(described_share_group).collect(),
        ..Default::default()
    }
}

async fn describe(
    call: &Call,
    names: &[WireString],
    expected: GroupType,
    with_operations: bool,
) -> Vec<DescribedConsumerGroup> {
    let names = collect_yielding(unique_by(names, Clone::clone)).await;
    call.reserve_read().await;
    let mut groups = Vec::new();
    let mut remaining = names.as_slice();
    while !remaining.is_empty() {
        let (names, rest) = remaining.split_at(call.reserve_concurrent_reads(remaining.len()));
        remaining = rest;
        let operations = names.iter().map(|name| (name.as_str(), DescribeGroup));
        let results = call.service.groups().call_each(operations).await;
        for (&name, result) in names.iter().zip(results) {
            let operations = with_operations.then(|| call.service.group_operations(name));
            let group = described_group(name.clone(), expected, result, operations);
            groups.push(call.reserve_for(group).await);
        }
    }
    groups
}
