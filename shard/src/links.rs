//! Replication links from one core to the cores of other brokers.
//!
//! One link carries the messages of all partitions that two cores share. It connects on the first
//! message and reconnects after a failure. Delivery is best effort: the engine retransmits when
//! necessary.
//!
//! Invariants:
//! 1. No frame is decoded before the peer has authenticated.
//! 2. Each send queue is bounded. Excess messages are dropped and counted.
//! 3. A send queue serves tenants by weight, and the messages of one tenant in order. Its unit is a *run* of one tenant's
//!    consecutive messages, so that a step with many partitions is counted and scheduled once.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use corelog_control::handshake::ConnectionKind;
use corelog_engine::fairness::{FairQueue, Share, SharedLimit};
use corelog_engine::ids::{BrokerId, TopicId};
use corelog_engine::limits::{BATCH_BYTES_MAX, SHARED_FRAME_BYTES_MAX};
use corelog_engine::partition::protocol::{PeerBody, PeerMessage};
use corelog_engine::vitals::Segments;
use corelog_net::peer::replication::{self, Frames, LENGTH_BYTES};
use corelog_runtime::dns::resolve;
use corelog_runtime::{
    Connector, SegmentCounters, SocketOptions, Stream, sleep, spawn_local, timeout,
};

use crate::core_context::CoreContext;
use crate::counters::AdmissionRejection;
use crate::mesh::{Owner, PEER_LISTENER};
use crate::reservation::{Pool, Pools, Reservation};
use crate::tls::peer::{self, CONNECT_TIMEOUT, PeerIdentity};

/// Maximum queued messages per link.
const QUEUED_MESSAGES_MAX: usize = 16_384;

/// Maximum queued bytes per link. Two batches of the maximum size still leave space for other
/// messages.
const QUEUED_BYTES_MAX: usize = 3 * BATCH_BYTES_MAX;
const _: () = assert!(
    QUEUED_BYTES_MAX > corelog_engine::producer::SNAPSHOT_BYTES_MAX + MESSAGE_OVERHEAD_BYTES
);

/// Queued messages are coalesced into one write until it reaches this size.
const WRITE_COALESCE_BYTES: usize = 1 << 20;

/// A run takes no more messages once it has this size.
const RUN_BYTES: usize = 64 << 10;

/// Approximate size of a message without its batches.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

/// Delay before reconnecting to a core.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// A connection is closed after this time without a message, because the two cores no longer share a partition.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Read size while the next frame's length is unknown. One read receives several small frames, and
/// little of a large frame needs copying.
const RECEIVE_BYTES: usize = 32 << 10;

/// All links of one core.
#[derive(Debug, Default)]
pub(crate) struct Links(RefCell<SendQueues>);

type SendQueues = BTreeMap<Owner, Rc<RefCell<SendQueue>>>;

impl Links {
    /// The segments that the open connections have sent to each broker since the previous call.
    pub fn take_segments(&self) -> BTreeMap<BrokerId, Segments> {
        let mut totals = BTreeMap::<_, Segments>::new();
        for (to, queue) in self.0.borrow().iter() {
            if let Some((stream, previous)) = &mut queue.borrow_mut().connection
                && let Ok(current) = stream.segment_counters()
            {
                let retransmitted = current.retransmitted.wrapping_sub(previous.retransmitted);
                let duplicated = current.duplicated.wrapping_sub(previous.duplicated);
                *totals.entry(to.broker).or_default() += Segments {
                    sent: current.sent.wrapping_sub(previous.sent).into(),
                    lost: retransmitted.saturating_sub(duplicated).into(),
                };
                *previous = current;
            }
        }
        totals
    }

    /// Queues a message for a core of another broker. Delivery is not guaranteed.
    pub fn send(
        &self,
        context: &Rc<CoreContext>,
        identity: &PeerIdentity,
        to: Owner,
        message: PeerMessage,
    ) {
        let mut links = self.0.borrow_mut();
        let link = links.entry(to).or_insert_with(|| {
            let queue = Rc::new(RefCell::new(SendQueue::new()));
            spawn_local(run_link(
                Rc::clone(context),
                identity.clone(),
                to,
                Rc::clone(&queue),
            ))
            .detach();
            queue
        });
        let share_of = |topic| context.image(|image| image.share_of_topic(topic));
        if !link.borrow_mut().push(message, share_of) {
            context
                .counters
                .record_rejection(AdmissionRejection::LinkFull);
        }
    }
}

fn estimated_size(message: &PeerMessage) -> usize {
    let payload_bytes = match &message.body {
        PeerBody::Append(append) => append.batches.iter().map(Bytes::len).sum(),
        PeerBody::Reset(restart) => restart.producers.len(),
        PeerBody::RepairResponse { batch } => batch.len(),
        PeerBody::CopyResponse { batches, .. } => batches.len(),
        _ => 0,
    };
    MESSAGE_OVERHEAD_BYTES + payload_bytes
}

/// A number of messages, and their estimated size.
#[derive(Clone, Copy, Debug, Default)]
struct Amount {
    messages: usize,
    bytes: usize,
}

/// The encoded messages of a complete run.
#[derive(Debug)]
struct Run {
    share: Share,
    amount: Amount,
    parts: Vec<Bytes>,
}

/// The run that further messages may join.
#[derive(Debug)]
struct OpenRun {
    share: Share,
    /// The topic of the last message.
    topic: TopicId,
    amount: Amount,
    /// What the limits leave for the run. They do not change while it is open.
    room: Amount,
}

/// The unsent messages of a link.
#[derive(Debug)]
struct SendQueue {
    runs: FairQueue<Run>,
    open: Option<OpenRun>,
    /// The messages of the open run.
    frames: Frames,
    count: SharedLimit,
    bytes: SharedLimit,
    sender: Option<Waker>,
    /// The open connection, and its counters when they were last read.
    connection: Option<(Stream, SegmentCounters)>,
}

impl SendQueue {
    fn new() -> Self {
        Self {
            runs: FairQueue::new(WRITE_COALESCE_BYTES as u64),
            open: None,
            frames: Frames::default(),
            count: SharedLimit::new(QUEUED_MESSAGES_MAX),
            bytes: SharedLimit::new(QUEUED_BYTES_MAX),
            sender: None,
            connection: None,
        }
    }

    fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.frames.bytes() == 0
    }

    /// Returns `false` if the tenant's part of the queue is full.
    fn push(&mut self, message: PeerMessage, share_of: impl FnOnce(TopicId) -> Share) -> bool {
        let topic = message.partition.topic;
        let share = match &self.open {
            Some(run) if run.topic == topic => run.share,
            _ => share_of(topic),
        };
        if self
            .open
            .as_ref()
            .is_some_and(|run| run.share != share || run.amount.bytes >= RUN_BYTES)
        {
            self.close_run();
        }
        let run = self.open.get_or_insert_with(|| OpenRun {
            share,
            topic,
            amount: Amount::default(),
            room: Amount {
                messages: self.count.available(share.tenant),
                bytes: self.bytes.available(share.tenant),
            },
        });
        run.topic = topic;
        let grown = Amount {
            messages: run.amount.messages + 1,
            bytes: run.amount.bytes + estimated_size(&message),
        };
        if grown.messages > run.room.messages || grown.bytes > run.room.bytes {
            return false;
        }
        match self.frames.push(message) {
            Ok(()) => run.amount = grown,
            Err(error) => tracing::error!(%error, "failed to encode a replication message"),
        }
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
        true
    }

    fn close_run(&mut self) {
        let Some(OpenRun { share, amount, .. }) =
            self.open.take().filter(|run| run.amount.messages > 0)
        else {
            return;
        };
        self.count.add(share.tenant, amount.messages);
        self.bytes.add(share.tenant, amount.bytes);
        let parts = self.frames.take();
        self.runs.push_back(
            share.tenant,
            Run {
                share,
                amount,
                parts,
            },
        );
        debug_assert!(
            self.count.capped_total() <= QUEUED_MESSAGES_MAX * 5 / 4
                && self.bytes.capped_total() <= QUEUED_BYTES_MAX * 5 / 4,
            "invariant 2: the send queue exceeds its shared limits"
        );
    }

    fn pop(&mut self) -> Option<Run> {
        self.close_run();
        let run = self.runs.pop()?;
        self.runs.charge(run.share, run.amount.bytes as u64);
        self.count.release(run.share.tenant, run.amount.messages);
        self.bytes.release(run.share.tenant, run.amount.bytes);
        Some(run)
    }

    /// Removes the messages for one write.
    fn take_write(&mut self) -> Vec<Bytes> {
        let (mut parts, mut bytes) = (Vec::new(), 0);
        while bytes < WRITE_COALESCE_BYTES
            && let Some(mut run) = self.pop()
        {
            bytes += run.amount.bytes;
            if parts.is_empty() {
                parts = run.parts;
            } else {
                parts.append(&mut run.parts);
            }
        }
        parts
    }
}

/// Waits until the queue is not empty.
async fn wait_for_message(queue: &RefCell<SendQueue>) {
    poll_fn(|task| {
        let mut queue = queue.borrow_mut();
        if !queue.is_empty() {
            return Poll::Ready(());
        }
        queue.sender = Some(task.waker().clone());
        Poll::Pending
    })
    .await;
}

/// Drives a link until the core exits, connecting whenever a message is queued.
async fn run_link(
    context: Rc<CoreContext>,
    identity: PeerIdentity,
    to: Owner,
    queue: Rc<RefCell<SendQueue>>,
) {
    loop {
        wait_for_message(&queue).await;
        let lane = ConnectionKind::Replicas { core: to.core };
        let connected = timeout(
            CONNECT_TIMEOUT,
            connect(&context, &identity, to.broker, lane),
        )
        .await;
        let connected = connected.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        let error = match connected {
            Ok(stream) => send_messages(&stream, &queue).await,
            Err(error) => {
                // Discard the queued messages, which would be stale by the time the peer is
                // reachable.
                while let Some(run) = queue.borrow_mut().pop() {
                    for _ in 0..run.amount.messages {
                        context
                            .counters
                            .record_rejection(AdmissionRejection::LinkDown);
                    }
                }
                error
            }
        };
        tracing::debug!(broker = %to.broker, core = %to.core, %error, "outgoing peer link failed");
        sleep(RECONNECT_DELAY).await;
    }
}

/// Sends messages until the connection fails.
async fn send_messages(stream: &Stream, queue: &RefCell<SendQueue>) -> io::Error {
    queue.borrow_mut().connection = Some((stream.clone(), SegmentCounters::default()));
    let is_closed = Rc::new(Cell::new(false));
    let reader = stream.clone();
    let closed_flag = Rc::clone(&is_closed);
    let close_watcher = spawn_local(async move {
        // The peer sends nothing on this connection, so the read completes only when it closes.
        let _ = reader.read(&mut [0; 1]).await;
        closed_flag.set(true);
    });
    let error = loop {
        if timeout(IDLE_TIMEOUT, wait_for_message(queue))
            .await
            .is_none()
        {
            break io::ErrorKind::TimedOut.into();
        }
        if is_closed.get() {
            break io::ErrorKind::ConnectionAborted.into();
        }
        let mut parts = queue.borrow_mut().take_write();
        if let Err(error) = stream.write_all_parts(&mut parts).await {
            break error;
        }
    };
    queue.borrow_mut().connection = None;
    close_watcher.cancel().await;
    error
}

/// Connects to a core of another broker and performs the handshake.
///
/// # Errors
/// If the broker is unknown or unreachable, or the handshake fails.
pub(crate) async fn connect(
    context: &CoreContext,
    identity: &PeerIdentity,
    broker: BrokerId,
    kind: ConnectionKind,
) -> io::Result<Stream> {
    let (ConnectionKind::Replicas { core } | ConnectionKind::Requests { core }) = kind else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let address = context.image(|image| image.broker(broker)?.address(PEER_LISTENER).cloned());
    let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let port = address.port.checked_add(core.get());
    let port = port.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let stream = connect_to_host(&address.host, port).await?;
    let (stream, id) = peer::connect(&context.tls, identity, stream, &address.host, kind).await?;
    // The metadata is briefly stale after brokers swap addresses.
    if id != broker {
        return Err(io::Error::other(format!(
            "expected broker {broker}, reached broker {id}"
        )));
    }
    Ok(stream)
}

/// Tries each address of `host`: a name may have IPv4 and IPv6 addresses while the broker listens on only one.
async fn connect_to_host(host: &str, port: u16) -> io::Result<Stream> {
    let connector = Connector {
        options: SocketOptions::inter_broker(),
    };
    let addresses = resolve(host, port).await?;
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let mut last_error = io::ErrorKind::AddrNotAvailable.into();
    for address in addresses {
        match connector.connect(address, CONNECT_TIMEOUT / count).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Removes the next frame from `received` and strips its length prefix, if the frame is complete. It shares the buffer.
pub(crate) fn take_frame(received: &mut BytesMut) -> io::Result<Option<Bytes>> {
    let length = replication::frame_length(received).map_err(io::Error::other)?;
    let length = length.filter(|length| LENGTH_BYTES + length <= received.len());
    Ok(length.map(|length| {
        received.advance(LENGTH_BYTES);
        received.split_to(length).freeze()
    }))
}

/// Reads the next frame and strips its length prefix. Any following bytes remain in `received`.
///
/// A frame of less than [`SHARED_FRAME_BYTES_MAX`] shares that buffer, so the caller must copy what it keeps.
pub async fn read_frame(
    pools: &Rc<Pools>,
    stream: &Stream,
    received: &mut BytesMut,
) -> io::Result<Bytes> {
    let length = loop {
        if let Some(frame) = take_frame(received)? {
            return Ok(frame);
        }
        if let Some(length) = replication::frame_length(received).map_err(io::Error::other)? {
            break length;
        }
        // This reuses the allocation once the earlier frames are dropped. A small frame that starts in this read also fits.
        received.reserve(RECEIVE_BYTES + SHARED_FRAME_BYTES_MAX);
        if stream.read_up_to(received, RECEIVE_BYTES).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    };
    received.advance(LENGTH_BYTES);
    let missing = length - received.len();
    if length < SHARED_FRAME_BYTES_MAX {
        stream.read_exact_into(received, missing).await?;
        return Ok(received.split().freeze());
    }
    // Waiting could deadlock: the requests that hold the memory may need a later frame of this link.
    // Forwarded requests are bounded by the budget of the broker that received them.
    let reservation = Reservation::charged(pools, Pool::Unqueued, missing);
    let mut frame = BytesMut::with_capacity(length);
    frame.extend_from_slice(received);
    received.clear();
    stream.read_exact_into(&mut frame, missing).await?;
    drop(reservation);
    Ok(frame.freeze())
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use corelog_engine::ids::{LogId, Offset, PartitionId, PartitionIndex, TenantId};
    use corelog_runtime::test_clock::TestClock;
    use corelog_runtime::{CoreOptions, run_core};

    use super::*;

    fn message(tenant: u8, offset: u64) -> PeerMessage {
        PeerMessage {
            partition: PartitionId {
                topic: TopicId([tenant; 16]),
                partition: PartitionIndex(0),
            },
            from: LogId([1; 16]),
            to: LogId([2; 16]),
            body: PeerBody::RepairRequest {
                offset: Offset(offset),
            },
        }
    }

    #[test]
    fn full_queue_leaves_room_and_an_early_turn_for_another_tenant() -> io::Result<()> {
        let share_of = |topic: TopicId| Share {
            tenant: TenantId(topic.0[0].into()),
            weight: 1,
        };
        let mut queue = SendQueue::new();
        let accepted = (0..)
            .take_while(|offset| queue.push(message(1, *offset), share_of))
            .count();
        assert_eq!(accepted, QUEUED_MESSAGES_MAX);
        assert!(queue.push(message(2, 0), share_of));

        let mut received = BytesMut::new();
        while !queue.is_empty() {
            received.extend(queue.take_write());
        }
        let mut sent = Vec::new();
        while let Some(frame) = take_frame(&mut received)? {
            sent.push(replication::decode(frame).map_err(io::Error::other)?);
        }
        let turn = sent.iter().position(|sent| *sent == message(2, 0)).unwrap();
        assert!(turn <= RUN_BYTES / MESSAGE_OVERHEAD_BYTES, "{turn}");
        sent.remove(turn);
        assert!(
            sent.into_iter()
                .eq((0..accepted as u64).map(|offset| message(1, offset)))
        );
        assert!(queue.push(message(1, 0), share_of));
        Ok(())
    }

    #[test]
    fn idle_link_closes_its_connection() -> io::Result<()> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let clock = TestClock::start();
        let (started, has_started) = std::sync::mpsc::channel();
        let (finish, finished) = corelog_runtime::channel::reply::<()>();
        let link = move || async move {
            let queue = RefCell::new(SendQueue::new());
            let stream = Connector::default().connect(address, IDLE_TIMEOUT).await?;
            // This task runs once the link waits for a message.
            spawn_local(async move { started.send(()) }).detach();
            let error = send_messages(&stream, &queue).await;
            drop(stream);
            // The exit of the core would close the connection in any case.
            let _ = finished.await;
            io::Result::Ok(error.kind())
        };
        let core = clock.enter(|| run_core(CoreOptions::default(), link))?;
        has_started.recv().map_err(io::Error::other)?;
        let (mut peer, _) = listener.accept()?;
        clock.jump(IDLE_TIMEOUT);
        peer.set_read_timeout(Some(IDLE_TIMEOUT))?;
        assert_eq!(peer.read(&mut [0])?, 0);
        drop(finish);
        assert_eq!(core.join()??, io::ErrorKind::TimedOut);
        Ok(())
    }
}
