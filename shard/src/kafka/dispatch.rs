//! Maps each API key to its handler.

use bytes::Bytes;
use corelog_net::kafka::access;
use corelog_wire::{
    ApiKey, DecodeLimits, DescribeAclsRequest, DescribeClientQuotasRequest, FindCoordinatorRequest,
    Message, MetadataRequest, Reader, WireString,
};

use super::call::{Call, Disconnect, Pending};
use super::connection::Connection;
use super::failover::after_failover;
use super::{
    api_versions, cluster, configs, fetch, group_offsets, groups, logs, offsets, partitions,
    produce, quorum, replicas, topics,
};

/// Whether the API is supported and therefore advertised in ApiVersions.
pub(super) const fn is_supported(api: ApiKey) -> bool {
    !matches!(api, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
}

/// Decodes the request body and calls the API's handler.
///
/// # Errors
/// The reason to close the connection if the body is malformed or the API is unsupported.
pub(super) async fn handle_request(
    connection: &Connection,
    call: Call,
    api: ApiKey,
    client_id: Option<WireString>,
    body: Bytes,
) -> Result<Pending, Disconnect> {
    let version = call.version;
    Ok(match api {
        ApiKey::Produce => {
            // Only the records may keep a reference to the frame's buffer.
            drop(client_id);
            return produce::produce(connection, call, body).await;
        }
        ApiKey::Fetch => fetch::fetch(connection, call, decode(body, version)?).await,
        ApiKey::ListOffsets => offsets::list_offsets(call, decode(body, version)?),
        ApiKey::Metadata => after_failover(call, decode::<MetadataRequest>(body, version)?),
        ApiKey::OffsetCommit => group_offsets::commit(call, decode(body, version)?),
        ApiKey::OffsetFetch => group_offsets::fetch(call, decode(body, version)?),
        ApiKey::FindCoordinator => {
            after_failover(call, decode::<FindCoordinatorRequest>(body, version)?)
        }
        ApiKey::JoinGroup => groups::join(call, client_id, decode(body, version)?),
        ApiKey::Heartbeat => groups::heartbeat(call, decode(body, version)?),
        ApiKey::LeaveGroup => groups::leave(call, decode(body, version)?),
        ApiKey::SyncGroup => groups::sync(call, decode(body, version)?),
        ApiKey::DescribeGroups => groups::describe(call, decode(body, version)?),
        ApiKey::ListGroups => groups::list(call, decode(body, version)?),
        ApiKey::DeleteGroups => groups::delete(call, decode(body, version)?),
        ApiKey::ApiVersions => api_versions::api_versions(call, decode(body, version)?),
        ApiKey::CreateTopics => topics::create(call, decode(body, version)?),
        ApiKey::DeleteTopics => topics::delete(call, decode(body, version)?),
        ApiKey::InitProducerId => offsets::init_producer_id(call, decode(body, version)?),
        ApiKey::OffsetForLeaderEpoch => {
            offsets::offset_for_leader_epoch(call, decode(body, version)?)
        }
        ApiKey::DescribeConfigs => configs::describe(call, decode(body, version)?),
        ApiKey::AlterConfigs => configs::alter_configs(call, decode(body, version)?),
        ApiKey::IncrementalAlterConfigs => {
            configs::incremental_alter_configs(call, decode(body, version)?)
        }
        ApiKey::CreatePartitions => partitions::create(call, decode(body, version)?),
        ApiKey::DeleteRecords => partitions::delete_records(call, decode(body, version)?),
        ApiKey::ElectLeaders => replicas::elect_leaders(call, decode(body, version)?),
        ApiKey::AlterPartitionReassignments => replicas::reassign(call, decode(body, version)?),
        ApiKey::ListPartitionReassignments => replicas::list(call, decode(body, version)?),
        ApiKey::DescribeCluster => cluster::describe_cluster(call, decode(body, version)?),
        ApiKey::DescribeTopicPartitions => {
            cluster::describe_topic_partitions(call, decode(body, version)?)
        }
        ApiKey::DescribeQuorum => quorum::describe(call, decode(body, version)?),
        ApiKey::ListConfigResources => configs::list_resources(call, decode(body, version)?),
        ApiKey::AlterReplicaLogDirs => logs::alter_directories(call, decode(body, version)?),
        ApiKey::DescribeLogDirs => logs::describe(call, decode(body, version)?),
        ApiKey::DescribeProducers => logs::describe_producers(call, decode(body, version)?),
        ApiKey::OffsetDelete => group_offsets::delete(call, decode(body, version)?),
        ApiKey::DescribeAcls => {
            let _: DescribeAclsRequest = decode(body, version)?;
            call.ready(&access::describe_acls_response())
        }
        ApiKey::CreateAcls => call.ready(&access::create_acls_response(&decode(body, version)?)),
        ApiKey::DeleteAcls => call.ready(&access::delete_acls_response(&decode(body, version)?)),
        ApiKey::DescribeClientQuotas => {
            let _: DescribeClientQuotasRequest = decode(body, version)?;
            call.ready(&access::describe_quotas_response())
        }
        ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => {
            return Err(Disconnect::UnsupportedApi(api));
        }
    })
}

/// Decodes a request body. Trailing bytes are ignored, as in Kafka: librdkafka's Metadata request
/// for all topics has three.
fn decode<M: Message>(body: Bytes, version: i16) -> Result<M, Disconnect> {
    let mut reader = Reader::new(body, DecodeLimits::REQUEST);
    M::read_body(&mut reader, version).map_err(Disconnect::Body)
}
