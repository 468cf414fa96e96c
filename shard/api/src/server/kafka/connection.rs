//! One Kafka connection: a reader task starts requests, and a writer task sends their responses.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use corelog_net::kafka::Addressing;
use corelog_runtime::{Stream, clock, spawn_local, tenants, timeout};
use corelog_wire::frame::{HeaderError, decode_request_header, encode_unsupported_api_versions};
use corelog_wire::schema::Measurement;
use corelog_wire::{
    ApiKey, DecodeError, DecodeLimits, Message, ProduceRequest, ProduceView, WireString,
};

use super::frame_reader::FrameReader;
use super::oversized::read_without_records;
use super::response_queue::{InFlightRequest, Reply, ResponseQueue};
use super::response_writer::ResponseWriter;
use super::sasl::Exchange;
use super::{dispatch, request_limits};
use crate::authentication::Session;
use crate::connection_limit::ConnectionSlot;
use crate::counters::Counter;
use crate::fetch::kafka::sessions::FetchSessions;
use crate::kafka::call::{Call, Caller, Disconnect, Pending, ResponseAction};
use crate::kafka::client_library::ClientLibrary;
use crate::kafka::refresh::Refresh;
use crate::kafka::response_memory::ResponseMemory;
use crate::kafka::throttle;
use crate::kafka::throttle::ConnectionThrottle;
use crate::produce::kafka::{ProducerState, Publishing};
use crate::quotas::RequestKind;
use crate::reservation::{ADMIN_REQUEST_BYTES, Pool, Reservation};
use crate::service::Routing;
use crate::shard::{FetchWatcher, InFlightGuard, Shard};
use crate::share::kafka::sessions::ShareSessions;

/// How long pending responses are still sent after a half-close, an invalid request or the start of shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the responses of a producer are awaited before its connection is closed for a cutover.
const CUTOVER_DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// State shared by the handlers of one connection.
pub(super) struct Connection {
    caller: Rc<Caller>,
    /// The connection's fetch sessions. A client that reconnects must open a new session.
    pub sessions: Rc<FetchSessions>,
    /// The partitions that the connection reads, with or without a session.
    pub watcher: OnceCell<Rc<FetchWatcher>>,
    /// The connection's share sessions.
    pub share_sessions: Rc<ShareSessions>,
    /// Incremented on each fetch to rotate the partition that is read first.
    fetch_rotation: Cell<usize>,
    producer: ProducerState,
    pub library: Rc<ClientLibrary>,
    refresh: Rc<Refresh>,
    /// Delays the requests that exceed the tenant's quotas.
    pub throttle: ConnectionThrottle,

    routing: Routing,
    session: Rc<Session>,
    stream: Stream,
}

impl Connection {
    /// The rotation of the next fetch.
    pub fn next_rotation(&self) -> usize {
        let rotation = self.fetch_rotation.get();
        self.fetch_rotation.set(rotation.wrapping_add(1));
        rotation
    }
}

/// Serves a connection and returns the reason it closed.
pub(super) async fn serve(
    shard: &Rc<Shard>,
    stream: Stream,
    node: Option<u16>,
    slot: &ConnectionSlot,
    session: &Rc<Session>,
) -> Disconnect {
    let is_local_port = |port| {
        stream
            .local_address()
            .is_ok_and(|address| address.port() == port)
    };
    let is_external = shard.settings().external_port.is_some_and(is_local_port);
    let (routing, addressing) = match node {
        Some(node) => (Routing::VirtualNode(node), Addressing::Cores),
        None if is_external => (Routing::Broker, Addressing::External),
        None => (Routing::Broker, Addressing::Brokers),
    };
    let mut reader = FrameReader::new(stream.clone());
    let throttle = ConnectionThrottle::default();
    let exchange = Exchange::new(shard, session, &throttle, &stream, &mut reader, routing);
    let library = Rc::new(ClientLibrary::default());
    let service = match exchange.identify(&library).await {
        Ok(service) => service,
        Err(reason) => return reason,
    };
    if let Err(reason) = throttle.count(&service, RequestKind::Other).await {
        return reason;
    }
    let is_only_node = service.is_standalone() && node.is_none();
    let connection = Connection {
        caller: Rc::new(Caller {
            shard: Rc::clone(shard),
            service,
            peer: stream.peer_address(),
            is_tls: stream.is_tls(),
            addressing,
            response_memory: ResponseMemory::default(),
        }),
        sessions: Rc::new(FetchSessions::new(Rc::clone(shard))),
        watcher: OnceCell::new(),
        share_sessions: Rc::new(ShareSessions::new(Rc::clone(&library))),
        fetch_rotation: Cell::new(0),
        producer: ProducerState::default(),
        refresh: Rc::new(Refresh::new(Rc::clone(&library), is_only_node)),
        library,
        throttle,
        routing,
        session: Rc::clone(session),
        stream: stream.clone(),
    };
    let queue = ResponseQueue::new(shard.settings().startup.request_bytes_per_connection);
    let writer_close_reason: Rc<Cell<Option<Disconnect>>> = Rc::default();
    let writer = spawn_local(write_loop(
        ResponseWriter::new(stream),
        queue.clone(),
        Rc::clone(&writer_close_reason),
    ));
    let reader_close_reason = read_loop(&connection, &queue, reader, slot).await;
    connection.share_sessions.is_disconnected.set(true);
    if matches!(
        reader_close_reason,
        Disconnect::ClientClosed | Disconnect::Stopping
    ) || reader_close_reason.is_invalid_request()
    {
        // The client may still be waiting for the responses to its earlier requests.
        timeout(DRAIN_TIMEOUT, queue.drained()).await;
    }
    if matches!(
        reader_close_reason,
        Disconnect::Cutover | Disconnect::Revoked
    ) {
        close_without_loss(&connection.stream, &queue).await;
    }
    // The remaining responses cannot be delivered. Dropping them cancels waiting fetches and joins.
    writer.cancel().await;
    let reason = writer_close_reason.take().unwrap_or(reader_close_reason);
    if matches!(reason, Disconnect::Revoked) {
        shard.counters.increment(Counter::SessionClosed("revoked"));
    }
    reason
}

/// Answers the requests that were started, and discards the later ones. A producer then sends exactly those again, so even
/// one without idempotence neither repeats nor reorders a record.
async fn close_without_loss(stream: &Stream, queue: &ResponseQueue) {
    timeout(CUTOVER_DRAIN_TIMEOUT, queue.drained()).await;
    // Closing a socket that has unread data resets the connection, which can discard the last responses.
    let discard = async {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(1..) = stream.read(&mut buffer).await {
            tenants::yield_if_due().await;
        }
    };
    if stream.shutdown_write().is_ok() {
        timeout(DRAIN_TIMEOUT, discard).await;
    }
}

async fn read_loop(
    connection: &Connection,
    queue: &ResponseQueue,
    mut reader: FrameReader,
    slot: &ConnectionSlot,
) -> Disconnect {
    loop {
        if let Err(reason) = read_request(connection, queue, &mut reader, slot).await {
            return reason;
        }
    }
}

async fn read_request(
    connection: &Connection,
    queue: &ResponseQueue,
    reader: &mut FrameReader,
    slot: &ConnectionSlot,
) -> Result<(), Disconnect> {
    let refresh = &connection.refresh;
    let Caller { shard, service, .. } = &*connection.caller;
    let bytes = if refresh.is_watching() {
        let cutover = async {
            (refresh.until_close(shard, queue.drained())).await;
            if !refresh.is_half_closed() {
                return Err(Disconnect::Cutover);
            }
            connection.stream.shutdown_write().map_err(Disconnect::Io)?;
            std::future::pending().await
        };
        futures_lite::future::or(cutover, reader.next_length(|| queue.is_idle())).await?
    } else {
        reader.next_length(|| queue.is_idle()).await?
    };
    let mut arrived_at = clock::resumed_at();
    service.assign_task();
    tenants::yield_if_due().await;
    if shard.is_stopping() {
        return Err(Disconnect::Stopping);
    }
    // Responses would name former leaders. Clients ask another broker after a disconnect.
    if shard.has_hung_disk() {
        return Err(Disconnect::Io(std::io::Error::other(
            "the broker's disk is hung",
        )));
    }
    // The producer's next connection would overtake a backlog.
    if refresh.is_half_closed()
        && futures_lite::future::poll_once(queue.wait_for_capacity(bytes))
            .await
            .is_none()
    {
        return Err(Disconnect::Cutover);
    }
    if !queue.wait_for_capacity(bytes).await {
        return Err(Disconnect::ClientClosed);
    }

    let api = reader.peek_api(bytes).await?;
    if api == Some(ApiKey::Produce) && refresh.has_refused() {
        return Err(Disconnect::Cutover);
    }
    let session = &connection.session;
    if api == Some(ApiKey::SaslHandshake) {
        connection
            .throttle
            .admit(service, api, bytes, clock::monotonic())
            .await?;
        queue.drained().await;
        let exchange = Exchange::new(
            shard,
            session,
            &connection.throttle,
            &connection.stream,
            reader,
            connection.routing,
        );
        // Boxing keeps the state of this rare case out of every request's future.
        Box::pin(exchange.authenticate(bytes)).await?;
        shard.counters.increment(Counter::Reauthentication);
        return Ok(());
    }
    if !session.has_user() {
        shard.counters.increment(Counter::AnonymousRequest);
    }
    let is_admin = !matches!(
        api,
        Some(
            ApiKey::Produce
                | ApiKey::AppendMirror
                | ApiKey::Fetch
                | ApiKey::ShareFetch
                | ApiKey::JoinGroup
                | ApiKey::SyncGroup
        )
    );
    if !slot.admit(is_admin) {
        shard.reject_connection();
        return Err(Disconnect::ConnectionLimit);
    }
    let meter = service.meter();
    if meter.needs_client_id() {
        meter.set_client_id(reader.peek_client_id(bytes).await?);
    }
    let throttled_from = clock::resumed_at();
    let (throttle, admitted) = connection
        .throttle
        .admit(service, api, bytes, throttled_from)
        .await?;
    // A tenant above its quota must not raise the broker's latency.
    arrived_at.0 += clock::resumed_at().0.saturating_sub(throttled_from.0);
    let mut reservation = if is_admin && bytes <= ADMIN_REQUEST_BYTES {
        let unqueued = async {
            queue.drained().await;
            Reservation::new(&shard.pools, Pool::Unqueued)
        };
        futures_lite::future::or(unqueued, shard.pools.reserve(Pool::Requests, bytes)).await
    } else {
        Reservation::new(&shard.pools, Pool::for_request(bytes))
    };
    let is_oversized = shard.exceeds_budget(bytes);
    let frame = if !is_oversized {
        reader.read_frame(bytes, &mut reservation).await?
    } else if api == Some(ApiKey::Produce) {
        read_without_records(reader, bytes).await?
    } else {
        return Err(Disconnect::TooLarge(bytes));
    };
    refresh.on_request(!queue.is_idle());
    let started = match decode_request_header(frame, DecodeLimits::REQUEST) {
        Ok((header, body)) => {
            let mut call = Call {
                caller: Rc::clone(&connection.caller),
                arrived_at,
                version: header.version,
                correlation_id: header.correlation_id,
                is_oversized,
                throttle,
                // A response repeats the names of its request, and is encoded into a buffer of its own.
                covered_bytes: 2 * body.len(),
            };
            let api = header.api;
            shard.counters.count_kafka_request(api.code(), api.name());
            if api == ApiKey::Produce {
                connection.library.observe_client_id(header.client_id);

                match ProduceView::new(body, call.version, request_limits::entries_max(&call)) {
                    Ok(request) => {
                        let size = Measurement {
                            entries: request.topics + request.partitions,
                            ..Measurement::default()
                        };
                        let entry_reservation = match request_limits::entry_bytes(api, &size) {
                            Some(bytes) => Some(
                                Box::pin(request_limits::reserve_entries(
                                    &mut call, api, bytes, queue,
                                ))
                                .await,
                            ),
                            None => None,
                        };
                        call.check_session(api)?;
                        let mut publishing = Publishing::new(call, refresh, request);
                        publishing.submit(&connection.producer).await;
                        Started {
                            reply: Reply::Produce(publishing),
                            entry_reservation,
                            is_barrier: false,
                        }
                    }
                    Err(body) => Box::pin(refuse_produce(queue, call, body)).await?,
                }
            } else {
                // Boxing keeps the state of all other handlers out of a publish's future.
                Box::pin(start_request(
                    connection,
                    queue,
                    call,
                    api,
                    header.client_id,
                    body,
                ))
                .await?
            }
        }
        Err(HeaderError::UnsupportedVersion {
            api: ApiKey::ApiVersions,
            correlation_id,
            ..
        }) => {
            let response = encode_unsupported_api_versions(correlation_id)?;
            Started::ready(ResponseAction::Send(response, None))
        }
        Err(error) => return Err(error.into()),
    };
    queue.push(InFlightRequest {
        share: tenants::current(),
        reply: started.reply,
        reservation,
        entry_reservation: started.entry_reservation,
        bytes,
        is_barrier: started.is_barrier,
        in_flight_guard: InFlightGuard::new(shard),
        quota_permit: admitted.map(|(permit, _)| permit),
    });
    Ok(())
}

/// A request that its handler has started, or that was rejected.
struct Started {
    reply: Reply,
    entry_reservation: Option<Box<Reservation>>,
    is_barrier: bool,
}

impl Started {
    fn ready(action: ResponseAction) -> Self {
        Self {
            reply: Reply::Other(Pending::ready(action)),
            entry_reservation: None,
            is_barrier: false,
        }
    }
}

/// Names the limit that a Produce request exceeds. If there is none, the request is malformed.
async fn refuse_produce(
    queue: &ResponseQueue,
    mut call: Call,
    body: Bytes,
) -> Result<Started, Disconnect> {
    let api = ApiKey::Produce;
    let (size, entry_reservation) = measure_and_reserve(queue, &mut call, api, &body).await?;
    let Some(limit) = size.exceeded else {
        let decoded = ProduceRequest::decode(body, call.version, DecodeLimits::REQUEST);
        return Err(decoded
            .err()
            .map_or(Disconnect::UnexpectedApi(api), Disconnect::from));
    };
    let action = request_limits::respond(&call, api, body, limit);
    Ok(Started {
        entry_reservation,
        ..Started::ready(action)
    })
}

/// Starts any other request.
async fn start_request(
    connection: &Connection,
    queue: &ResponseQueue,
    mut call: Call,
    api: ApiKey,
    client_id: Option<WireString>,
    body: Bytes,
) -> Result<Started, Disconnect> {
    let (size, entry_reservation) = measure_and_reserve(queue, &mut call, api, &body).await?;
    let pending = match size.exceeded {
        Some(limit) => Pending::ready(request_limits::respond(&call, api, body, limit)),
        None => dispatch::handle_request(connection, call, api, client_id, body).await?,
    };
    Ok(Started {
        reply: Reply::Other(pending),
        entry_reservation,
        is_barrier: dispatch::is_barrier(api, size.entries)
            || throttle::is_charged_late(&connection.caller.service, api),
    })
}

/// Measures a request, and waits for the memory of its entries.
async fn measure_and_reserve(
    queue: &ResponseQueue,
    call: &mut Call,
    api: ApiKey,
    body: &Bytes,
) -> Result<(Measurement, Option<Box<Reservation>>), DecodeError> {
    let size = request_limits::check(call, api, body)?;
    let reservation = match request_limits::entry_bytes(api, &size) {
        Some(bytes) => Some(request_limits::reserve_entries(call, api, bytes, queue).await),
        None => None,
    };
    Ok((size, reservation))
}

/// Sends the responses in request order. On failure, aborts the stream, which also stops the reader
/// task.
async fn write_loop(
    mut writer: ResponseWriter,
    queue: ResponseQueue,
    close_reason: Rc<Cell<Option<Disconnect>>>,
) {
    loop {
        let InFlightRequest {
            share,
            reply,
            reservation,
            mut entry_reservation,
            bytes,
            in_flight_guard,
            quota_permit,
            ..
        } = queue.next().await;
        tenants::assign(share);
        tenants::yield_if_due().await;
        let action = match reply {
            Reply::Produce(publishing) => publishing.respond().await,
            Reply::Other(Pending::Ready(action)) => *action,
            Reply::Other(Pending::Deferred(response)) => response.await,
        };
        let sent = match action {
            ResponseAction::Send(encoded, response_reservation) => {
                // Only their results remain of the entries, however slowly the client reads.
                if let Some(entries) = &mut entry_reservation {
                    entries.resize(entries.bytes().min(encoded.bytes_len()));
                }
                let sent = writer.send(encoded).await;
                drop(response_reservation);
                sent
            }
            ResponseAction::NoResponse => Ok(()),
            ResponseAction::Close(reason) => Err(reason),
        };
        drop((
            reservation,
            entry_reservation,
            in_flight_guard,
            quota_permit,
        ));
        queue.complete(bytes);
        if let Err(reason) = sent {
            close_reason.set(Some(reason));
            queue.close();
            return writer.abort();
        }
        if queue.is_idle() {
            writer.reset_delay();
        }
    }
}
