//! Fetch: sends one request to each core that owns a requested partition and merges the responses.
//!
//! Each core waits for data independently. The first response makes the other cores complete early,
//! so the client receives data as soon as any is available.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use corelog_engine::admission::Action;
use corelog_engine::ids::{CoreIndex, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Fetch, FetchPartition, FetchedPartition, Request, RequestResult, Response, ResponseLimit,
};
use corelog_engine::time::Monotonic;
use corelog_net::kafka::fetch::{
    FetchOptions, FetchResponseBuilder, RequestedPartition, partition_data, partition_error,
    requested_partitions, session_error,
};
use corelog_net::kafka::fetch_session::SessionAction;
use corelog_net::kafka::{TopicKey, resolve_partition};
use corelog_wire::{ErrorCode, FetchPartitionData, FetchRequest};

use super::call::{Call, Pending, ResponseAction, expect_response};
use super::connection::Connection;
use super::fetch_sessions::FetchSessions;
use super::produce::current_leader;
use crate::reservation::{Pool, Reservation};
use crate::shard::PendingResponse;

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

/// A requested partition, resolved against the metadata image.
struct ResolvedPartition {
    requested: RequestedPartition,
    /// The partition id, if the partition exists and the caller may read it.
    partition: Option<PartitionId>,
    /// The error that prevents the read, if any.
    rejection: Option<Rejection>,
}

/// A fetch submitted to one core, with the indexes of its partitions in the request.
struct CoreFetch {
    pending: PendingResponse,
    indexes: Vec<usize>,
}

/// Reads from the requested partitions, waiting for data if there is none.
pub(super) async fn fetch(connection: &Connection, call: Call, request: FetchRequest) -> Pending {
    // A fetch waits for response memory before it reads, because afterwards the memory is already in use.
    drop(call.shard.reserve(Pool::Responses, 1).await);
    let mut options = FetchOptions::from_request(&request);
    // One slow consumer must not fill the response pool.
    let response_bytes_max = call.shard.settings().resources.memory_bytes / 16;
    options.bytes_max = options.bytes_max.min(response_bytes_max);
    options.bytes_min = options.bytes_min.min(response_bytes_max / 2);
    let (requested, session) = match resolve_session(&connection.sessions, &request, call.version) {
        Ok(planned) => planned,
        Err(code) => return call.ready(&session_error(code)),
    };
    let entries = resolve_partitions(&call, requested);
    let rotation = connection.fetch_rotation.get();
    connection.fetch_rotation.set(rotation.wrapping_add(1));
    let core_fetches = submit_fetches(&call, &entries, &options, rotation);
    let sessions = Rc::clone(&connection.sessions);
    Pending::deferred(build_response(
        call,
        sessions,
        session,
        options,
        entries,
        core_fetches,
    ))
}

fn resolve_session(
    sessions: &FetchSessions,
    request: &FetchRequest,
    version: i16,
) -> Result<(Vec<RequestedPartition>, SessionContext), ErrorCode> {
    match SessionAction::from_request(request) {
        SessionAction::None {
            closes: closed_session,
        } => {
            closed_session.into_iter().for_each(|id| sessions.close(id));
            Ok((
                requested_partitions(request, version),
                SessionContext {
                    id: 0,
                    is_incremental: false,
                },
            ))
        }
        SessionAction::Open {
            closes: closed_session,
        } => {
            closed_session.into_iter().for_each(|id| sessions.close(id));
            let id = sessions.open(request, version);
            Ok((
                requested_partitions(request, version),
                SessionContext {
                    id,
                    is_incremental: false,
                },
            ))
        }
        SessionAction::Continue { id, epoch } => {
            let requested = sessions.advance(id, epoch, request, version)?;
            Ok((
                requested,
                SessionContext {
                    id,
                    is_incremental: true,
                },
            ))
        }
    }
}

fn resolve_partitions(call: &Call, requested: Vec<RequestedPartition>) -> Vec<ResolvedPartition> {
    call.shard.image(|image| {
        let find = |requested: &RequestedPartition| {
            let topic = requested.topic.find(image, call.tenant())?;
            call.authorize(Action::ReadTopic(&topic.name))?;
            resolve_partition(topic, requested.index)
        };
        let check = |requested: &RequestedPartition, partition: PartitionId| {
            let replica = image.replica(partition, call.shard.settings().broker);
            if replica.is_some_and(|replica| !call.serves(replica.core)) {
                return Err(Rejection::NotLeader);
            }
            requested
                .offset
                .ok_or(Rejection::OffsetOutOfRange(None))
                .map(drop)
        };
        let entry = |requested: RequestedPartition| {
            let found = find(&requested);
            let checked = found.and_then(|partition| check(&requested, partition));
            ResolvedPartition {
                requested,
                partition: found.ok(),
                rejection: checked.err(),
            }
        };
        requested.into_iter().map(entry).collect()
    })
}

/// Submits a fetch to each owning core. The first partition rotates between requests, so that a
/// large partition cannot starve the others.
fn submit_fetches(
    call: &Call,
    entries: &[ResolvedPartition],
    options: &FetchOptions,
    rotation: usize,
) -> Vec<CoreFetch> {
    let mut by_core: BTreeMap<CoreIndex, (Vec<FetchPartition>, Vec<usize>)> = BTreeMap::new();
    let mut has_error = false;
    let first = rotation % entries.len().max(1);
    for index in (first..entries.len()).chain(0..first) {
        let entry = &entries[index];
        let (Some(partition), Some(offset), None) =
            (entry.partition, entry.requested.offset, entry.rejection)
        else {
            has_error = true;
            continue;
        };
        // A known partition without a local owner goes to this core, whose response gives the
        // specific error.
        let core = call.shard.owner_of(partition).unwrap_or(call.shard.core());
        let (partitions, indexes) = by_core.entry(core).or_default();
        indexes.push(index);
        partitions.push(FetchPartition {
            partition,
            offset,
            bytes_max: entry.requested.bytes_max,
            leader_epoch: entry.requested.leader_epoch,
            last_fetched_epoch: entry.requested.last_fetched_epoch,
        });
    }
    let cores = by_core.len().max(1);
    let now = call.shard.now().monotonic;
    let wait_until = if has_error {
        now
    } else {
        now.plus_ms(options.wait_ms)
    };
    let core_fetch = |(core, (partitions, indexes))| CoreFetch {
        pending: call.shard.send_to_core(
            core,
            Request::Fetch(core_request(partitions, options, cores, wait_until)),
        ),
        indexes,
    };
    let mut core_fetches: Vec<CoreFetch> = by_core.into_iter().map(core_fetch).collect();
    // Only the first partition may exceed the response limit, so the order of the cores rotates too.
    core_fetches.sort_by_key(|core_fetch| {
        core_fetch
            .indexes
            .first()
            .map(|index| index.wrapping_sub(first))
    });
    core_fetches
}

/// Builds one core's request. Cores apply byte limits independently, so each gets an equal share.
fn core_request(
    partitions: Vec<FetchPartition>,
    options: &FetchOptions,
    cores: usize,
    wait_until: Monotonic,
) -> Fetch {
    Fetch {
        partitions,
        bytes_min: options.bytes_min.div_ceil(cores),
        bytes_max: options.bytes_max.div_ceil(cores),
        wait_until,
        client_zone: options.reader_zone.clone(),
    }
}

/// Returns the responses of all cores in order. The first response makes the remaining fetches
/// complete early.
async fn collect_responses(pending: &mut [PendingResponse]) -> Vec<RequestResult> {
    let mut responses: Vec<Option<RequestResult>> = pending.iter().map(|_| None).collect();
    let mut waits_canceled = false;
    poll_fn(move |context| {
        let mut is_complete = true;
        let mut has_new_response = false;
        for (pending, response) in pending.iter_mut().zip(&mut responses) {
            if response.is_some() {
                continue;
            }
            match Pin::new(pending).poll(context) {
                Poll::Ready(result) => (*response, has_new_response) = (Some(result), true),
                Poll::Pending => is_complete = false,
            }
        }
        if is_complete {
            return Poll::Ready(responses.iter_mut().filter_map(Option::take).collect());
        }
        if has_new_response && !waits_canceled {
            waits_canceled = true;
            let waiting = pending
                .iter()
                .zip(&responses)
                .filter(|(_, response)| response.is_none());
            waiting.for_each(|(pending, _)| pending.complete_early());
            // Early completion may already have produced a response, so poll again.
            context.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await
}

async fn build_response(
    call: Call,
    sessions: Rc<FetchSessions>,
    session: SessionContext,
    options: FetchOptions,
    entries: Vec<ResolvedPartition>,
    core_fetches: Vec<CoreFetch>,
) -> ResponseAction {
    let (mut pending, indexes): (Vec<PendingResponse>, Vec<Vec<usize>>) = core_fetches
        .into_iter()
        .map(|part| (part.pending, part.indexes))
        .unzip();
    let responses = if pending.is_empty() {
        Vec::new()
    } else {
        collect_responses(&mut pending).await
    };
    let mut results: Vec<Option<FetchPartitionData>> = entries.iter().map(|_| None).collect();
    let mut record_bytes = 0;
    let mut limit = ResponseLimit::new(options.bytes_max);
    for (response, indexes) in responses.into_iter().zip(indexes) {
        let fetched = expect_response(response, |response| match response {
            Response::Fetched(fetched) if fetched.len() == indexes.len() => Some(fetched),
            _ => None,
        });
        match fetched {
            Ok(fetched) => {
                for (mut part, index) in fetched.into_iter().zip(indexes) {
                    if let Ok(fetched) = &mut part.result {
                        limit.apply(fetched);
                    }
                    let preferred = preferred_read_replica(&call, &part);
                    let mut data = to_partition_data(
                        part,
                        entries[index].requested.index,
                        &options,
                        call.version,
                    );
                    data.preferred_read_replica = preferred.unwrap_or(data.preferred_read_replica);
                    record_bytes += data.records.bytes_len();
                    results[index] = Some(data);
                }
            }
            Err(rejection) => {
                for index in indexes {
                    results[index] =
                        Some(partition_error(entries[index].requested.index, rejection));
                }
            }
        }
    }
    // The batches stay in memory until they are sent, however slowly the client reads.
    let reservation = Reservation::charged(&call.shard, Pool::Responses, record_bytes);
    let mut response = FetchResponseBuilder::new(session.id);
    for (entry, data) in entries.into_iter().zip(results) {
        let rejection = entry.rejection.unwrap_or(Rejection::NotLeader);
        let data = data.unwrap_or_else(|| partition_error(entry.requested.index, rejection));
        if should_include(&sessions, session, &entry.requested.topic, &data) {
            let leader = leader_hint(&call, &entry, data.error_code);
            response.add(&entry.requested.topic, data, leader);
        }
    }
    call.respond_with_reservation(&response.finish(), Some(reservation))
}

/// The node id of the replica in the consumer's zone, if the consumer is redirected to it
/// (KIP-392).
fn preferred_read_replica(call: &Call, part: &FetchedPartition) -> Option<i32> {
    let broker = part.result.as_ref().ok()?.preferred_replica?;
    call.shard.image(|image| {
        let replica = image.replica(part.partition, broker)?;
        Some(call.addressing().replica_node_id(image, replica))
    })
}

fn to_partition_data(
    part: FetchedPartition,
    index: i32,
    options: &FetchOptions,
    version: i16,
) -> FetchPartitionData {
    match part.result {
        Ok(fetched) => partition_data(index, fetched, options, version),
        Err(rejection) => partition_error(index, rejection.rejection),
    }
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
    entry: &ResolvedPartition,
    code: ErrorCode,
) -> Option<(corelog_net::kafka::Node, i32)> {
    let needs_leader_hint = matches!(
        code,
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH
    );
    let partition = entry
        .partition
        .filter(|_| needs_leader_hint && call.version >= LEADER_TAGS_FROM)?;
    current_leader(call, partition)
}
