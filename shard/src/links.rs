//! Replication links from one core to the cores of other brokers.
//!
//! One link carries the messages of all partitions that two cores share. It connects on the first
//! message and reconnects after a failure. Delivery is best effort: the engine retransmits when
//! necessary.
//!
//! Invariants:
//! 1. No frame is decoded before the peer has authenticated.
//! 2. Each send queue is bounded. Excess messages are dropped and counted.
//! 3. A send queue serves tenants by weight, and the messages of one tenant in order.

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
use corelog_engine::ids::BrokerId;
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
        let share = context.image(|image| image.share_of_topic(message.partition.topic));
        if !link.borrow_mut().push(share, message) {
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

/// The unsent messages of a link.
#[derive(Debug)]
struct SendQueue {
    messages: FairQueue<(Share, PeerMessage)>,
    count: SharedLimit,
    bytes: SharedLimit,
    sender: Option<Waker>,
    /// The open connection, and its counters when they were last read.
    connection: Option<(Stream, SegmentCounters)>,
}

impl SendQueue {
    fn new() -> Self {
        Self {
            messages: FairQueue::new(WRITE_COALESCE_BYTES as u64),
            count: SharedLimit::new(QUEUED_MESSAGES_MAX),
            bytes: SharedLimit::new(QUEUED_BYTES_MAX),
            sender: None,
            connection: None,
        }
    }

    /// Returns `false` if the tenant's part of the queue is full.
    fn push(&mut self, share: Share, message: PeerMessage) -> bool {
        let tenant = share.tenant;
        let bytes = estimated_size(&message);
        if !self.count.fits(tenant, 1) || !self.bytes.fits(tenant, bytes) {
            return false;
        }
        self.count.add(tenant, 1);
        self.bytes.add(tenant, bytes);
        self.messages.push_back(tenant, (share, message));
        self.check_invariants();
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
        true
    }

    fn pop(&mut self) -> Option<PeerMessage> {
        let (share, message) = self.messages.pop()?;
        let bytes = estimated_size(&message);
        self.messages.charge(share, bytes as u64);
        self.count.release(share.tenant, 1);
        self.bytes.release(share.tenant, bytes);
        self.check_invariants();
        Some(message)
    }

    /// Asserts invariant 2 in debug builds.
    fn check_invariants(&self) {
        debug_assert_eq!(
            self.messages.len(),
            self.count.capped_total(),
            "invariant 2: a message is not counted"
        );
        debug_assert!(
            self.messages.len() <= QUEUED_MESSAGES_MAX * 5 / 4
                && self.bytes.capped_total() <= QUEUED_BYTES_MAX * 5 / 4,
            "invariant 2: the send queue exceeds its shared limits"
        );
    }
}

/// Waits until the queue is not empty.
async fn wait_for_message(queue: &RefCell<SendQueue>) {
    poll_fn(|task| {
        let mut queue = queue.borrow_mut();
        if !queue.messages.is_empty() {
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
                while queue.borrow_mut().pop().is_some() {
                    context
                        .counters
                        .record_rejection(AdmissionRejection::LinkDown);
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
    let mut frames = Frames::default();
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
        while frames.bytes() < WRITE_COALESCE_BYTES
            && let Some(message) = queue.borrow_mut().pop()
        {
            if let Err(error) = frames.push(message) {
                tracing::error!(%error, "failed to encode a replication message");
            }
        }
        if let Err(error) = stream.write_all_parts(&mut frames.take()).await {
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

    use corelog_runtime::test_clock::TestClock;
    use corelog_runtime::{CoreOptions, run_core};

    use super::*;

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
