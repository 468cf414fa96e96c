//! DescribeQuorum (KIP-595): the control plane, presented as Kafka's metadata partition.

use corelog_control::{QuorumDescription, QuorumMember};
use corelog_engine::catalog::Placement;
use corelog_engine::ids::BrokerId;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_net::kafka::error_code;
use corelog_wire::{
    DescribeQuorumRequest, DescribeQuorumResponse, QuorumListener, QuorumNode, QuorumPartition,
    QuorumReplica, QuorumTopic,
};

use crate::kafka::call::Call;

const METADATA_TOPIC: &str = "__cluster_metadata";

/// Describes the quorum. As in Kafka, any request for something other than the one metadata partition fails.
pub(crate) async fn describe(
    call: &Call,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let response = respond(call, request).await;
    response.unwrap_or_else(|error| DescribeQuorumResponse {
        error_code: error_code(error.rejection),
        error_message: Some(error.detail.as_str().into()),
        ..DescribeQuorumResponse::default()
    })
}

async fn respond(
    call: &Call,
    request: DescribeQuorumRequest,
) -> Result<DescribeQuorumResponse, DetailedRejection> {
    call.service.cluster().describe(|_| ())?;
    let mut response = DescribeQuorumResponse::default();
    for topic in request.topics {
        let partitions = topic.partitions.iter().map(|entry| QuorumPartition {
            partition_index: entry.partition_index,
            error_code: error_code(Rejection::UnknownTopicOrPartition),
            ..QuorumPartition::default()
        });
        response.topics.push(QuorumTopic {
            topic_name: topic.topic_name,
            partitions: partitions.collect(),
        });
    }
    if let [topic] = response.topics.as_mut_slice()
        && topic.topic_name == METADATA_TOPIC
        && let [partition] = topic.partitions.as_mut_slice()
        && partition.partition_index == 0
    {
        let quorum = call.service.cluster().describe_quorum().await?;
        *partition = metadata_partition(&quorum);
        let voters = partition.current_voters.iter();
        response.nodes = call.service.catalog(|catalog| {
            voters
                .map(|voter| node(catalog.placement(), voter.replica_id))
                .collect()
        });
    }
    Ok(response)
}

fn metadata_partition(quorum: &QuorumDescription) -> QuorumPartition {
    let to_i32 = |value: u64| i32::try_from(value).unwrap_or(i32::MAX);
    let replica = |member: &QuorumMember| QuorumReplica {
        replica_id: to_i32(member.broker),
        log_end_offset: member.log_end_offset.map_or(-1, u64::cast_signed),
        ..QuorumReplica::default()
    };
    let replicas = |is_voter| {
        quorum
            .members
            .iter()
            .filter(|member| member.is_voter == is_voter)
            .map(replica)
            .collect()
    };
    QuorumPartition {
        leader_id: to_i32(quorum.leader),
        leader_epoch: to_i32(quorum.term),
        high_watermark: quorum.high_watermark.cast_signed(),
        current_voters: replicas(true),
        observers: replicas(false),
        ..QuorumPartition::default()
    }
}

fn node(placement: Placement<'_>, node_id: i32) -> QuorumNode {
    let broker = placement.broker(BrokerId(node_id.cast_unsigned()));
    let listener = broker
        .and_then(|broker| broker.address(crate::mesh::PEER_LISTENER))
        .map(|address| QuorumListener {
            name: "PEER".into(),
            host: address.host.as_str().into(),
            port: address.port.cast_signed(),
        });
    QuorumNode {
        node_id,
        listeners: listener.into_iter().collect(),
    }
}
