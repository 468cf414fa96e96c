//! Which handler serves which call.

use bytes::Bytes;
use corelog_net::kafka::access;
use corelog_wire::{
    ApiKey, DecodeLimits, DescribeAclsRequest, DescribeClientQuotasRequest, FindCoordinatorRequest,
    Message, MetadataRequest, Reader, WireString,
};

use super::call::{Call, End, Pending};
use super::connection::Connection;
use super::failover::after_failover;
use super::{
    api_versions, cluster, configs, fetch, group_offsets, groups, logs, offsets, partitions,
    produce, quorum, replicas, topics,
};

/// What is served, and so advertised.
pub(super) const fn is_served(api: ApiKey) -> bool {
    !matches!(api, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
}

/// Begins a request.
///
/// # Errors
/// Why the connection ends: a malformed body, or a call that is not served.
pub(super) async fn begin(
    connection: &Connection,
    call: Call,
    api: ApiKey,
    client_id: Option<WireString>,
    body: Bytes,
) -> Result<Pending, End> {
    let version = call.version;
    Ok(match api {
        ApiKey::Produce => {
            // Nothing but the records may hold on to the frame.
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
        ApiKey::OffsetForLeaderEpoch => offsets::epoch_ends(call, decode(body, version)?),
        ApiKey::DescribeConfigs => configs::describe(call, decode(body, version)?),
        ApiKey::AlterConfigs => configs::replace(call, decode(body, version)?),
        ApiKey::IncrementalAlterConfigs => configs::change(call, decode(body, version)?),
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
        ApiKey::DescribeProducers => logs::producers(call, decode(body, version)?),
        ApiKey::OffsetDelete => group_offsets::delete(call, decode(body, version)?),
        ApiKey::DescribeAcls => {
            let _: DescribeAclsRequest = decode(body, version)?;
            call.ready(&access::acls())
        }
        ApiKey::CreateAcls => call.ready(&access::acls_created(&decode(body, version)?)),
        ApiKey::DeleteAcls => call.ready(&access::acls_deleted(&decode(body, version)?)),
        ApiKey::DescribeClientQuotas => {
            let _: DescribeClientQuotasRequest = decode(body, version)?;
            call.ready(&access::quotas())
        }
        ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => {
            return Err(End::NotServed(api));
        }
    })
}

/// Bytes behind the last field are passed over, as Kafka does: librdkafka's question for all topics
/// leaves three.
fn decode<M: Message>(body: Bytes, version: i16) -> Result<M, End> {
    let mut reader = Reader::new(body, DecodeLimits::REQUEST);
    M::read_body(&mut reader, version).map_err(End::Body)
}
