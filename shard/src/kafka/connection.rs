//! One connection: a task that reads and begins requests, and one that sends their answers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_engine::admission::Principal;
use corelog_engine::limits::REFUSED_BATCHES_PER_CONNECTION_MAX;
use corelog_engine::producer::RefusedBatches;
use corelog_net::kafka::TopicKey;
use corelog_wire::frame::{HeaderError, decode_request_header, encode_unsupported_api_versions};
use corelog_wire::{ApiKey, DecodeLimits};

use super::answer_queue::{AnswerQueue, Unanswered};
use super::call::{Answered, Call, End, Pending};
use super::dispatch;
use super::fetch_sessions::FetchSessions;
use super::frame_reader::FrameReader;
use super::oversized::read_without_records;
use crate::connection_limit::ConnectionSlot;
use crate::counts::Count;
use crate::reservation::{ADMIN_REQUEST_BYTES, Pool, Reservation};
use crate::shard::{AnswerDue, Shard};
use crate::uring::{Stream, spawn_local, timeout};

/// How long a client that has closed its side may still get answers.
const LAST_ANSWERS_PATIENCE: Duration = Duration::from_secs(1);

/// What the handlers of one connection share.
pub(super) struct Connection {
    /// The core that reads it.
    pub shard: Rc<Shard>,
    /// On whose behalf it asks.
    pub principal: Rc<Principal>,
    /// Its fetch sessions: a client keeps to one connection for a session's life, or starts over.
    pub sessions: Rc<FetchSessions>,
    /// Turns with each fetch, so that another partition comes first.
    pub fetch_turn: Cell<usize>,
    /// Batches that were refused before the core that owns their partition heard of them.
    pub refused: RefCell<RefusedBatches<(TopicKey, i32)>>,
    /// See [`Call::node`].
    node: Option<u16>,
    is_external: bool,
    stream: Stream,
}

/// Serves a connection and says why it ended.
pub(super) async fn serve(
    shard: &Rc<Shard>,
    stream: Stream,
    node: Option<u16>,
    slot: &ConnectionSlot,
) -> End {
    let connection = Connection {
        shard: Rc::clone(shard),
        principal: Rc::new(Principal::anonymous()),
        sessions: Rc::new(FetchSessions::new(Rc::clone(shard))),
        fetch_turn: Cell::new(0),
        refused: RefCell::new(RefusedBatches::new(REFUSED_BATCHES_PER_CONNECTION_MAX)),
        node,
        is_external: shard
            .settings()
            .external_port
            .is_some_and(|port| stream.local_address().is_ok_and(|it| it.port() == port)),
        stream: stream.clone(),
    };
    let queue = AnswerQueue::new(shard.settings().request_bytes_per_connection);
    let written: Rc<Cell<Option<End>>> = Rc::default();
    let writer = spawn_local(write(stream, queue.clone(), Rc::clone(&written)));
    let read = read(&connection, &queue, slot).await;
    if matches!(read, End::Closed | End::Stopping) {
        // The client may only have said that it asks no more, or the broker that it takes no more.
        timeout(LAST_ANSWERS_PATIENCE, queue.drained()).await;
    }
    // Nobody is left to hear the answers; waiting fetches and joins end with them.
    writer.cancel().await;
    written.take().unwrap_or(read)
}

async fn read(connection: &Connection, queue: &AnswerQueue, slot: &ConnectionSlot) -> End {
    let mut reader = FrameReader::new(connection.stream.clone());
    loop {
        if let Err(end) = read_one(connection, queue, &mut reader, slot).await {
            return end;
        }
    }
}

async fn read_one(
    connection: &Connection,
    queue: &AnswerQueue,
    reader: &mut FrameReader,
    slot: &ConnectionSlot,
) -> Result<(), End> {
    let bytes = reader.next_length(queue).await?;
    if connection.shard.is_stopping() {
        return Err(End::Stopping);
    }
    if !queue.room(bytes).await {
        return Err(End::Closed);
    }
    let shard = &connection.shard;
    let api = reader.peek_api(bytes).await?;
    let is_admin = !matches!(
        api,
        Some(ApiKey::Produce | ApiKey::Fetch | ApiKey::JoinGroup | ApiKey::SyncGroup)
    );
    if !slot.admit(is_admin) {
        shard.reject_connection();
        return Err(End::ConnectionLimit);
    }
    let mut reserved = if is_admin && bytes <= ADMIN_REQUEST_BYTES {
        let unqueued = async {
            queue.drained().await;
            Reservation::new(shard, Pool::Unqueued)
        };
        futures_lite::future::or(unqueued, shard.reserve(Pool::Requests, bytes)).await
    } else {
        Reservation::new(shard, Pool::for_request(bytes))
    };
    let is_oversized = shard.exceeds_budget(bytes);
    let frame = match (is_oversized, api) {
        (false, _) => reader.frame(bytes, &mut reserved).await?,
        (true, Some(ApiKey::Produce)) => read_without_records(reader, bytes).await?,
        (true, _) => return Err(End::TooLarge(bytes)),
    };
    let (pending, is_fetch) = begin(connection, frame, is_oversized).await?;
    queue.push(Unanswered {
        pending,
        reserved,
        bytes,
        is_fetch,
        due: AnswerDue::count(shard),
    });
    Ok(())
}

/// Decodes a request and begins it: when this returns, its parts have their places in the order of
/// the cores that own them. Tells whether it is a fetch.
async fn begin(
    connection: &Connection,
    frame: Bytes,
    is_oversized: bool,
) -> Result<(Pending, bool), End> {
    let (header, body) = match decode_request_header(frame, DecodeLimits::REQUEST) {
        Ok(decoded) => decoded,
        Err(HeaderError::UnsupportedVersion {
            api: ApiKey::ApiVersions,
            correlation_id,
            ..
        }) => {
            let answer =
                encode_unsupported_api_versions(correlation_id).map_err(End::Unwritable)?;
            return Ok((Pending::Ready(Answered::Frame(answer, None)), false));
        }
        Err(error) => return Err(End::Header(error)),
    };
    let call = Call {
        shard: Rc::clone(&connection.shard),
        principal: Rc::clone(&connection.principal),
        peer: connection.stream.peer_address(),
        node: connection.node,
        is_external: connection.is_external,
        version: header.version,
        correlation_id: header.correlation_id,
        is_oversized,
    };
    let is_fetch = header.api == ApiKey::Fetch;
    let name = header.api.name();
    connection.shard.counts.count(Count::KafkaRequest(name));
    let begun = dispatch::begin(connection, call, header.api, header.client_id, body);
    Ok((begun.await?, is_fetch))
}

/// Sends the answers in order. However it ends, the reading task learns it from the stream.
async fn write(stream: Stream, queue: AnswerQueue, ended: Rc<Cell<Option<End>>>) {
    loop {
        let Unanswered {
            pending,
            reserved,
            bytes,
            due,
            ..
        } = queue.next().await;
        let answered = match pending {
            Pending::Ready(answered) => answered,
            Pending::Later(answer) => answer.await,
        };
        let sent = match answered {
            Answered::Frame(encoded, held) => {
                let sent = stream.write_all_parts(&mut encoded.into_chunks()).await;
                drop(held);
                sent.map_err(End::from)
            }
            Answered::Nothing => Ok(()),
            Answered::End(end) => Err(end),
        };
        drop((reserved, due));
        queue.answered(bytes);
        if let Err(end) = sent {
            ended.set(Some(end));
            queue.close();
            return stream.abort();
        }
    }
}
