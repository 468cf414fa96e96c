//! Maps each API key to its handler.
//!
//! Most handlers are functions from a request to its response, wrapped in [`immediate`] or
//! [`deferred`]. Handlers whose requests may be pipelined enqueue their work at once and return a
//! [`Pending`] response themselves.

use std::rc::Rc;

use bytes::Bytes;

use corelog_runtime::tenants::ENTRIES_PER_POLL;
use corelog_wire::{
    ApiKey, ApiVersionsRequest, DecodeLimits, JoinGroupRequest, Message, MetadataRequest, Reader,
    Request, WireString,
};
use futures_util::future::LocalBoxFuture;

use super::connection::Connection;
use super::sasl;
use crate::kafka::call::{Call, Disconnect, ErasedResponse, Pending, ResponseAction};
use crate::kafka::client_library::Kind;
use crate::{cluster, fetch, groups, mirror, payloads, share, tenants, topics, transactions};

/// Whether later requests of the connection wait until this one completes. Fetch responses can be
/// large, and a client that does not read them could otherwise accumulate many. The other APIs are
/// deferred, and must neither see nor delete the effects of a later request.
pub(super) const fn is_barrier(api: ApiKey, entries: usize) -> bool {
    if let ApiKey::OffsetCommit | ApiKey::ConsumerGroupHeartbeat | ApiKey::ShareGroupHeartbeat = api
    {
        // The service defers a request that lists this many topics.
        return entries > ENTRIES_PER_POLL;
    }
    matches!(
        api,
        ApiKey::Fetch
            | ApiKey::ListOffsets
            | ApiKey::AlterReplicaLogDirs
            | ApiKey::OffsetForLeaderEpoch
            | ApiKey::AddPartitionsToTxn
            | ApiKey::AddOffsetsToTxn
            | ApiKey::EndTxn
            | ApiKey::WriteTxnMarkers
            | ApiKey::TxnOffsetCommit
            | ApiKey::DescribeGroups
            | ApiKey::DeleteRecords
            | ApiKey::DeleteGroups
            | ApiKey::OffsetDelete
            | ApiKey::ConsumerGroupDescribe
            | ApiKey::ShareGroupDescribe
            | ApiKey::AlterShareGroupOffsets
            | ApiKey::DeleteShareGroupOffsets
            | ApiKey::DescribeMirror
            | ApiKey::AppendMirror
    )
}

/// Decodes the request body and calls the API's handler.
///
/// # Errors
/// The reason to close the connection if the body is malformed or the request is out of sequence.
pub(super) async fn handle_request(
    connection: &Connection,
    call: Call,
    api: ApiKey,
    client_id: Option<WireString>,
    body: Bytes,
) -> Result<Pending, Disconnect> {
    call.check_session(api)?;
    let version = call.version;
    Ok(match api {
        ApiKey::Fetch => {
            let reader = call.reader(client_id);
            let request = decode(body, version)?;
            let rotation = connection.next_rotation();
            fetch::kafka::fetch(
                &connection.sessions,
                &connection.watcher,
                rotation,
                call,
                reader,
                request,
            )
        }
        ApiKey::ListOffsets => {
            let reader = call.reader(client_id);
            deferred(call, body, async move |call: &Call, request| {
                topics::kafka::offsets::list_offsets(call, reader, request).await
            })?
        }
        ApiKey::Metadata => {
            let request: MetadataRequest = decode(body, version)?;
            let is_listing = request.requests_all_topics(version);
            let hides_paused = connection.library.waits_for_leaders();
            defer(
                call,
                request,
                is_listing,
                async move |call: &Call, request| {
                    cluster::kafka::metadata(call, request, hides_paused).await
                },
            )
        }
        ApiKey::OffsetCommit => groups::kafka::offsets::commit(call, decode(body, version)?).await,
        ApiKey::OffsetFetch => deferred(call, body, groups::kafka::offsets::fetch)?,
        ApiKey::FindCoordinator => deferred(call, body, cluster::kafka::find_coordinator)?,
        ApiKey::JoinGroup => {
            let request: JoinGroupRequest = decode(body, version)?;
            connection.throttle.on_join(request.session_timeout_ms);
            groups::kafka::join(call, client_id, request)
        }
        ApiKey::Heartbeat => groups::kafka::heartbeat(call, decode(body, version)?),
        ApiKey::LeaveGroup => groups::kafka::leave(call, decode(body, version)?),
        ApiKey::SyncGroup => groups::kafka::sync(call, decode(body, version)?),
        ApiKey::DescribeGroups => deferred(call, body, groups::kafka::describe)?,
        ApiKey::ListGroups => deferred(call, body, groups::kafka::list)?,
        ApiKey::DeleteGroups => deferred(call, body, groups::kafka::delete)?,
        ApiKey::ApiVersions => {
            let request: ApiVersionsRequest = decode(body, version)?;
            (connection.library).identify(&request.client_software_name, version);
            call.ready(&cluster::kafka::api_versions(&request))
        }
        ApiKey::CreateTopics => deferred(call, body, topics::kafka::create)?,
        ApiKey::DeleteTopics => deferred(call, body, topics::kafka::delete)?,
        ApiKey::InitProducerId => deferred(call, body, topics::kafka::offsets::init_producer_id)?,
        ApiKey::AddPartitionsToTxn => deferred(call, body, transactions::kafka::add_partitions)?,
        ApiKey::AddOffsetsToTxn => deferred(call, body, transactions::kafka::add_offsets)?,
        ApiKey::EndTxn => deferred(call, body, transactions::kafka::end)?,
        ApiKey::WriteTxnMarkers => deferred(call, body, transactions::kafka::write_markers)?,
        ApiKey::TxnOffsetCommit => deferred(call, body, transactions::kafka::commit_offsets)?,
        ApiKey::DescribeTransactions => deferred(call, body, transactions::kafka::describe)?,
        ApiKey::ListTransactions => deferred(call, body, transactions::kafka::list)?,
        ApiKey::OffsetForLeaderEpoch => {
            deferred(call, body, topics::kafka::offsets::offset_for_leader_epoch)?
        }
        ApiKey::DescribeConfigs => deferred(call, body, cluster::kafka::configs::describe)?,
        ApiKey::AlterConfigs => deferred(call, body, cluster::kafka::configs::alter_configs)?,
        ApiKey::IncrementalAlterConfigs => deferred(
            call,
            body,
            cluster::kafka::configs::incremental_alter_configs,
        )?,
        ApiKey::CreatePartitions => deferred(call, body, topics::kafka::partitions::create)?,
        ApiKey::DeleteRecords => deferred(call, body, topics::kafka::partitions::delete_records)?,
        ApiKey::ElectLeaders => deferred(call, body, cluster::kafka::replicas::elect_leaders)?,
        ApiKey::AlterPartitionReassignments => {
            deferred(call, body, cluster::kafka::replicas::reassign)?
        }
        ApiKey::ListPartitionReassignments => deferred(call, body, cluster::kafka::replicas::list)?,
        ApiKey::DescribeCluster => immediate(call, body, cluster::kafka::describe_cluster)?,
        ApiKey::DescribeTopicPartitions => {
            deferred(call, body, cluster::kafka::describe_topic_partitions)?
        }
        ApiKey::DescribeQuorum => deferred(call, body, cluster::kafka::quorum::describe)?,
        ApiKey::ListConfigResources => {
            deferred(call, body, cluster::kafka::configs::list_resources)?
        }
        ApiKey::AlterReplicaLogDirs => {
            deferred(call, body, topics::kafka::logs::alter_directories)?
        }
        ApiKey::DescribeLogDirs => deferred(call, body, topics::kafka::logs::describe)?,
        ApiKey::DescribeProducers => deferred(call, body, topics::kafka::logs::describe_producers)?,
        ApiKey::OffsetDelete => deferred(call, body, groups::kafka::offsets::delete)?,
        ApiKey::DescribeAcls => deferred(call, body, tenants::kafka::describe_acls)?,
        ApiKey::CreateAcls => deferred(call, body, tenants::kafka::create_acls)?,
        ApiKey::DeleteAcls => deferred(call, body, tenants::kafka::delete_acls)?,
        ApiKey::DescribeClientQuotas => deferred(call, body, tenants::kafka::describe_quotas)?,
        ApiKey::AlterClientQuotas => deferred(call, body, tenants::kafka::alter_quotas)?,
        ApiKey::DescribeUserScramCredentials => {
            deferred(call, body, tenants::kafka::describe_credentials)?
        }
        ApiKey::AlterUserScramCredentials => {
            deferred(call, body, tenants::kafka::alter_credentials)?
        }
        ApiKey::ConsumerGroupHeartbeat => groups::kafka::heartbeats::consumer(
            call,
            &client_id.unwrap_or_default(),
            decode(body, version)?,
        ),
        ApiKey::ConsumerGroupDescribe => {
            deferred(call, body, groups::kafka::heartbeats::describe_consumer)?
        }
        ApiKey::ShareGroupHeartbeat => groups::kafka::heartbeats::share(
            call,
            &client_id.unwrap_or_default(),
            share::kafka::default_order(connection.library.kind() == Kind::Native),
            decode(body, version)?,
        ),
        ApiKey::ShareGroupDescribe => {
            deferred(call, body, groups::kafka::heartbeats::describe_share)?
        }
        ApiKey::ShareFetch => {
            let sessions = Rc::clone(&connection.share_sessions);
            let request = decode(body, version)?;
            share::kafka::fetch(sessions, connection.next_rotation(), call, request)
        }
        ApiKey::ShareAcknowledge => {
            let sessions = Rc::clone(&connection.share_sessions);
            share::kafka::acknowledge::acknowledge(sessions, call, decode(body, version)?)
        }
        ApiKey::DescribeShareGroupOffsets => deferred(call, body, share::kafka::offsets::describe)?,
        ApiKey::AlterShareGroupOffsets => deferred(call, body, share::kafka::offsets::alter)?,
        ApiKey::DeleteShareGroupOffsets => deferred(call, body, share::kafka::offsets::delete)?,
        ApiKey::OpenUpload => deferred(call, body, payloads::kafka::open_upload)?,
        ApiKey::LocateObject => deferred(call, body, payloads::kafka::locate_object)?,
        ApiKey::DescribeMirror => deferred(call, body, mirror::describe)?,
        ApiKey::GrowMirror => deferred(call, body, mirror::grow)?,
        ApiKey::AppendMirror => deferred(call, body, mirror::append)?,
        ApiKey::SaslAuthenticate => immediate(call, body, sasl::out_of_sequence)?,
        ApiKey::Produce | ApiKey::SaslHandshake => {
            // The connection starts these itself.
            return Err(Disconnect::UnexpectedApi(api));
        }
    })
}

/// Runs a handler that never waits, and whose response is small.
fn immediate<R: Request>(
    call: Call,
    body: Bytes,
    handler: fn(&Call, R) -> R::Response,
) -> Result<Pending, Disconnect> {
    Ok(call.ready(&handler(&call, decode(body, call.version)?)))
}

/// Runs a handler after all earlier requests of the connection have completed. The handler sees their
/// effects, and a connection has only one fan-out in progress.
fn deferred<R: Request + 'static>(
    call: Call,
    body: Bytes,
    handler: impl AsyncFnOnce(&Call, R) -> R::Response + 'static,
) -> Result<Pending, Disconnect> {
    let request = decode(body, call.version)?;
    let is_listing = matches!(
        R::API,
        ApiKey::DescribeTopicPartitions
            | ApiKey::ListConfigResources
            | ApiKey::ListGroups
            | ApiKey::ListTransactions
    );
    Ok(defer(call, request, is_listing, handler))
}

/// See [`deferred`]. A listing omits what the principal may not describe, which is everything once its session has ended.
fn defer<R: Request + 'static>(
    call: Call,
    request: R,
    is_listing: bool,
    handler: impl AsyncFnOnce(&Call, R) -> R::Response + 'static,
) -> Pending {
    let handler: ErasedHandler = Box::new(move |call| {
        Box::pin(async move { Box::new(handler(call, request).await) as Box<dyn ErasedResponse> })
    });
    defer_erased(call, R::API, is_listing, handler)
}

/// A handler together with its request.
type ErasedHandler = Box<dyn FnOnce(&Call) -> LocalBoxFuture<'_, Box<dyn ErasedResponse>>>;

/// The part of [`defer`] that is compiled once for all APIs.
fn defer_erased(call: Call, api: ApiKey, is_listing: bool, handler: ErasedHandler) -> Pending {
    Pending::deferred(async move {
        // The session may have ended while the earlier requests were running.
        if let Err(reason) = call.check_session(api) {
            return ResponseAction::Close(reason);
        }
        let response = handler(&call).await;
        if is_listing && call.service.require_session().is_err() {
            let reason = call.check_session(api).err();
            return ResponseAction::Close(reason.unwrap_or(Disconnect::StaleCredentials));
        }
        call.reserve_and_respond(&*response).await
    })
}

/// Decodes a request body. Trailing bytes are ignored, as in Kafka: librdkafka's Metadata request
/// for all topics has three.
pub(super) fn decode<M: Message>(body: Bytes, version: i16) -> Result<M, Disconnect> {
    let mut reader = Reader::new(body, DecodeLimits::REQUEST);
    M::read_body(&mut reader, version).map_err(Disconnect::from)
}
