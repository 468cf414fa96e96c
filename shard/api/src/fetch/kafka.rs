//! Fetch: applies the fetch session (KIP-227) and converts the partitions and their results.

pub mod sessions;

use std::cell::OnceCell;
use std::rc::Rc;

use corelog_engine::partition::readers::ReaderId;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{FetchPartition, Fetched};
use corelog_engine::tenant::TopicAccess;
use corelog_net::kafka::TopicKey;
use corelog_net::kafka::fetch::{
    FetchOptions, FetchResponseBuilder, RequestedPartition, partition_data, partition_error,
    requested_partitions, session_error,
};
use corelog_net::kafka::fetch_session::SessionAction;
use corelog_runtime::tenants::{collect_yielding, consume_budget};
use corelog_wire::{ErrorCode, FetchPartitionData, FetchRequest};

use self::sessions::FetchSessions;
use super::service::{Consumer, Delivery, FetchParameters};
use crate::cluster::kafka::failover::{current_leader, wait_for_leader};
use crate::kafka::call::{Call, Pending, ResponseAction};
use crate::shard::FetchWatcher;

/// First version whose error responses include the current leader's endpoint (KIP-951).
const LEADER_TAGS_FROM: i16 = 16;

/// The fetch session of a request (KIP-227).
#[derive(Clone, Copy)]
struct SessionContext {
    /// The session id, or 0 for none.
    id: i32,
    /// Whether unchanged partitions are omitted from the response.
    is_incremental: bool,
}

/// Reads from the requested partitions, waiting for data if there is none.
pub(crate) fn fetch(
    sessions: &Rc<FetchSessions>,
    watcher: &OnceCell<Rc<FetchWatcher>>,
    rotation: usize,
    call: Call,
    reader: ReaderId,
    request: FetchRequest,
) -> Pending {
    let options = FetchOptions::from_request(&request);
    let wait_until = call.shard.now().monotonic.plus_ms(options.wait_ms);
    let (requested, session) = match resolve_session(sessions, &request, call.version) {
        Ok(planned) => planned,
        Err(code) => return call.ready(&session_error(code)),
    };
    let sessions = Rc::clone(sessions);
    let watcher = Rc::clone(watcher.get_or_init(|| Rc::new(FetchWatcher::new(&call.shard))));
    Pending::deferred(async move {
        if call.throttle.rejection.is_some() {
            return throttled(&call, &sessions, session);
        }
        let parameters = FetchParameters {
            bytes_min: options.bytes_min,
            bytes_max: options.bytes_max,
            records_max: None,
            wait_until,
            client_zone: options.reader_zone.as_deref(),
            rotation,
            isolation: options.isolation,
            delivery: Delivery::ZeroCopy,
            reader: Some(reader),
            consumer: Consumer::Connection(&watcher),
        };
        let mut resolved =
            collect_yielding(requested.iter().map(|partition| resolve(&call, partition))).await;
        let fetcher = call.service.fetcher();
        let offsets_topic = fetcher.offsets_topic();
        let mut reads_offsets_topic = false;
        for entry in resolved.iter_mut().flatten() {
            if Some(entry.partition.topic) == offsets_topic {
                // A snapshot replaces the records before it. In Kafka compaction does, so readers expect no error.
                entry.skips_deleted = true;
                reads_offsets_topic = true;
            }
        }
        let mut fetched = fetcher.fetch(&resolved, &parameters).await;
        if reads_offsets_topic {
            Box::pin(fetcher.convert_offsets_topic(&resolved, &parameters, &mut fetched)).await;
        }
        if let Some(Err(error)) = fetched.partitions.first()
            && matches!(error.rejection, Rejection::Throttled(_))
        {
            return throttled(&call, &sessions, session);
        }
        let mut response = FetchResponseBuilder::new(session.id);
        let fetched_at = call.shard.now().monotonic;
        for (entry, result) in requested.iter().zip(fetched.partitions) {
            consume_budget().await;
            let data = match result {
                Ok(fetched) => {
                    let preferred = preferred_read_replica(&call, entry, &fetched);
                    let mut data = partition_data(entry.index, fetched, &options, call.version);
                    data.preferred_read_replica = preferred.unwrap_or(data.preferred_read_replica);
                    data
                }
                Err(error) => partition_error(entry.index, error.rejection),
            };
            if data.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                wait_for_leader(&call, &entry.topic, entry.index, fetched_at).await;
            }
            if should_include(&sessions, session, &entry.topic, &data) {
                let leader = leader_hint(&call, entry, data.error_code);
                response.add(&entry.topic, data, leader);
            }
        }
        call.respond_with_reservation(&response.finish(), Some(fetched.reservation))
    })
}

/// Responds without partitions, as Kafka does. Clients accept this only with a throttle time, and do not
/// open a session from it.
fn throttled(call: &Call, sessions: &FetchSessions, mut session: SessionContext) -> ResponseAction {
    if !session.is_incremental {
        sessions.close(std::mem::take(&mut session.id));
    }
    let mut response = FetchResponseBuilder::new(session.id).finish();
    response.throttle_time_ms = 1;
    call.respond(&response)
}

fn resolve(call: &Call, entry: &RequestedPartition) -> Result<FetchPartition, Rejection> {
    Ok(FetchPartition {
        partition: call.service.partitions().find_for(
            TopicAccess::Read,
            &entry.topic,
            entry.index,
        )?,
        offset: entry.offset.ok_or(Rejection::OffsetOutOfRange(None))?,
        bytes_max: entry.bytes_max,
        leader_epoch: entry.leader_epoch,
        last_fetched_epoch: entry.last_fetched_epoch,
        skips_deleted: false,
    })
}

fn resolve_session(
    sessions: &FetchSessions,
    request: &FetchRequest,
    version: i16,
) -> Result<(Vec<RequestedPartition>, SessionContext), ErrorCode> {
    let session = |id, is_incremental| SessionContext { id, is_incremental };
    let id = match SessionAction::from_request(request) {
        SessionAction::None { closes } => {
            closes.into_iter().for_each(|id| sessions.close(id));
            0
        }
        SessionAction::Open { closes } => {
            closes.into_iter().for_each(|id| sessions.close(id));
            sessions.open(request, version)
        }
        SessionAction::Continue { id, epoch } => {
            let requested = sessions.advance(id, epoch, request, version)?;
            return Ok((requested, session(id, true)));
        }
    };
    Ok((requested_partitions(request, version), session(id, false)))
}

/// The node id of the replica in the consumer's zone, if the consumer is redirected to it
/// (KIP-392).
fn preferred_read_replica(
    call: &Call,
    entry: &RequestedPartition,
    fetched: &Fetched,
) -> Option<i32> {
    let broker = fetched.preferred_replica?;
    let partition = call
        .service
        .partitions()
        .find(&entry.topic, entry.index)
        .ok()?;
    call.service.catalog(|catalog| {
        let placement = catalog.placement();
        let replica = placement.replica(partition, broker)?;
        Some(call.addressing.replica_node_id(placement, replica))
    })
}

fn should_include(
    sessions: &FetchSessions,
    session: SessionContext,
    topic: &TopicKey,
    data: &FetchPartitionData,
) -> bool {
    let has_changed = sessions
        .with_session(session.id, |state| {
            state.update_and_should_send(topic, data)
        })
        .unwrap_or(true);
    has_changed || !session.is_incremental
}

fn leader_hint(
    call: &Call,
    entry: &RequestedPartition,
    code: ErrorCode,
) -> Option<(corelog_net::kafka::Node, i32)> {
    let needs_leader_hint = matches!(
        code,
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH
    );
    if !needs_leader_hint || call.version < LEADER_TAGS_FROM {
        return None;
    }
    current_leader(call, &entry.topic, entry.index)
}
