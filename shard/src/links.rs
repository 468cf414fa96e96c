//! The links of one core to cores of other brokers: what their replicas say to each other.
//!
//! One link goes to each core that keeps replicas of partitions which this one keeps, too, and carries what all of them
//! say. It comes about when something is first said, and anew after it broke. What cannot be sent is lost, as any
//! message may be: the engine says again what matters.
//!
//! Invariants:
//! 1. Nothing is decoded of whoever has not proved that it belongs to the cluster.
//! 2. What waits for one link is bounded. What is too much is dropped, and counted.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use corelog_control::hello::{self, Caller, HelloError, Lane, Secret};
use corelog_engine::effect::Event;
use corelog_engine::identity::{BrokerId, ClusterId, CoreIndex, ProcessId};
use corelog_engine::limits::BATCH_BYTES_MAX;
use corelog_engine::replication::{PeerBody, PeerMessage};
use corelog_net::peer::frames::{self, LENGTH_BYTES};

use crate::accepting::accept;
use crate::counts::ShardRefusal;
use crate::forwarding;
use crate::randomness::random_id;
use crate::reservation::{Pool, Reservation};
use crate::shard::Shard;
use crate::uring::channel::{Receiver, Sender, bounded};
use crate::uring::names::resolve;
use crate::uring::{BoundAddress, Connector, SocketOptions, Stream, sleep, spawn_local, timeout};

/// The listener under which the address of a broker's first core is known. Each further core has the next port.
pub const LISTENER: &str = "peer";

/// Most messages that wait for one link.
const MESSAGES_WAITING_MAX: usize = 16_384;

/// Most bytes of batches that wait for one link: two of the largest batches leave space for other messages.
const BYTES_WAITING_MAX: usize = 3 * BATCH_BYTES_MAX;

/// So many bytes are gathered for one call, where messages wait.
const GATHERED_BYTES: usize = 1 << 20;

/// What a message takes beside its batches, about.
const MESSAGE_BYTES: usize = 256;

/// Connections to one core's peer port that have not said who they are. They take descriptors that logs need.
const STRANGERS_MAX: usize = 128;

/// How long a connection may take to come about, and a greeting to come.
pub const CONNECT_PATIENCE: Duration = Duration::from_secs(2);

/// A core that was not reached is tried again after this long.
const AGAIN: Duration = Duration::from_millis(50);

/// Bytes taken off a connection at a time where the next frame's length is not known yet: several small frames come with
/// one call, and little of a large one is copied.
const RECEIVE_BYTES: usize = 16 << 10;

/// Who this broker is to others.
#[derive(Clone, Debug)]
pub struct PeerIdentity {
    /// What all brokers of the cluster know.
    pub secret: Secret,
    /// The cluster.
    pub cluster: ClusterId,
    /// The broker.
    pub broker: BrokerId,
    /// This start of it.
    pub process: ProcessId,
}

/// One link that others are handed messages for.
#[derive(Clone, Debug)]
struct Link {
    messages: Sender<PeerMessage>,
    waiting_bytes: Rc<Cell<usize>>,
}

/// All links of one core.
#[derive(Debug, Default)]
pub struct Links(RefCell<HashMap<(BrokerId, CoreIndex), Link>>);

impl Links {
    /// Sends a message to a core of another broker, sooner or later or never.
    pub fn send(
        &self,
        shard: &Rc<Shard>,
        identity: &PeerIdentity,
        to: (BrokerId, CoreIndex),
        message: PeerMessage,
    ) {
        let mut links = self.0.borrow_mut();
        let link = links.entry(to).or_insert_with(|| {
            let (messages, waiting) = bounded(MESSAGES_WAITING_MAX);
            let waiting_bytes = Rc::new(Cell::new(0));
            let queue = Queue {
                waiting,
                bytes: Rc::clone(&waiting_bytes),
            };
            spawn_local(keep(Rc::clone(shard), identity.clone(), to, queue)).detach();
            Link {
                messages,
                waiting_bytes,
            }
        });
        let bytes = size_of(&message);
        let waiting = link.waiting_bytes.get() + bytes;
        if waiting > BYTES_WAITING_MAX || link.messages.try_send(message).is_err() {
            return shard.counts.refuse(ShardRefusal::LinkFull);
        }
        link.waiting_bytes.set(waiting);
    }
}

fn size_of(message: &PeerMessage) -> usize {
    let carried = match &message.body {
        PeerBody::Append(append) => append.batches.iter().map(Bytes::len).sum(),
        PeerBody::Restart(restart) => restart.producers.len(),
        PeerBody::BatchCopy { batch } => batch.len(),
        _ => 0,
    };
    MESSAGE_BYTES + carried
}

/// What waits for a link.
struct Queue {
    waiting: Receiver<PeerMessage>,
    bytes: Rc<Cell<usize>>,
}

impl Queue {
    /// The next message, once there is one; `None` when nobody will send any.
    async fn next(&self) -> Option<PeerMessage> {
        let message = self.waiting.recv().await.ok()?;
        self.release(&message);
        Some(message)
    }

    /// The next message, if one is there.
    fn take(&self) -> Option<PeerMessage> {
        let message = self.waiting.try_recv().ok().flatten()?;
        self.release(&message);
        Some(message)
    }

    fn release(&self, message: &PeerMessage) {
        let left = self.bytes.get().saturating_sub(size_of(message));
        self.bytes.set(left);
    }
}

/// Keeps a link up as long as there is something to say.
async fn keep(shard: Rc<Shard>, identity: PeerIdentity, to: (BrokerId, CoreIndex), queue: Queue) {
    let mut first = None;
    loop {
        if first.is_none() {
            first = queue.next().await;
        }
        if first.is_none() {
            return;
        }
        let lane = Lane::Replicas { core: to.1 };
        let connected = timeout(CONNECT_PATIENCE, connect(&shard, &identity, to.0, lane)).await;
        let connected = connected.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        let error = match connected {
            Ok(stream) => talk(&stream, &mut first, &queue).await,
            Err(error) => {
                // What waited is old by the time that somebody is there.
                first = None;
                while queue.take().is_some() {}
                Err(error)
            }
        };
        let Err(error) = error else { return };
        tracing::debug!(broker = %to.0, core = %to.1, %error, "no link to a core");
        sleep(AGAIN).await;
    }
}

/// Sends what there is until the link breaks, or nobody sends any more. `next` is what is to be sent first, now and the
/// next time.
async fn talk(stream: &Stream, next: &mut Option<PeerMessage>, queue: &Queue) -> io::Result<()> {
    let is_closed = Rc::new(Cell::new(false));
    let (reader, told) = (stream.clone(), Rc::clone(&is_closed));
    let watching = spawn_local(async move {
        // The other side says nothing here: only the end comes.
        let _ = reader.read(&mut [0; 1]).await;
        told.set(true);
    });
    let ended = loop {
        if next.is_none() {
            *next = queue.next().await;
        }
        if is_closed.get() {
            break Err(io::ErrorKind::ConnectionAborted.into());
        }
        let Some(mut message) = next.take() else {
            break Ok(());
        };
        let mut parts = Vec::new();
        let mut bytes = 0;
        loop {
            match frames::encode(message) {
                Ok(frame) => {
                    bytes += frame.iter().map(Bytes::len).sum::<usize>();
                    parts.extend(frame);
                }
                Err(error) => tracing::error!(%error, "a message of a replica was not sent"),
            }
            // What is taken is sent: whoever takes a message too many has lost it.
            if bytes >= GATHERED_BYTES {
                break;
            }
            match queue.take() {
                Some(more) => message = more,
                None => break,
            }
        }
        if let Err(error) = stream.write_all_parts(&mut parts).await {
            break Err(error);
        }
    };
    watching.cancel().await;
    ended
}

/// Connects to a core of another broker, and greets it.
///
/// # Errors
/// If it is not there, or does not take this broker for one of its cluster.
pub async fn connect(
    shard: &Rc<Shard>,
    identity: &PeerIdentity,
    broker: BrokerId,
    lane: Lane,
) -> io::Result<Stream> {
    let (Lane::Replicas { core } | Lane::Requests { core }) = lane else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let address = shard.image(|image| image.broker(broker)?.address(LISTENER).cloned());
    let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let port = address.port.checked_add(core.get());
    let port = port.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let stream = connect_to_host(&address.host, port).await?;
    let mut challenge = [0; hello::CHALLENGE_BYTES];
    stream.read_exact(&mut challenge).await?;
    let caller = Caller {
        cluster: identity.cluster,
        broker: identity.broker,
        process: identity.process,
        lane,
    };
    let call = hello::call(&identity.secret, &challenge, &caller, random_id());
    let call = call.map_err(io::Error::other)?;
    stream.write_all(&call).await?;
    let mut answer = [0; hello::ANSWER_BYTES];
    stream.read_exact(&mut answer).await?;
    let confirmed = hello::confirm(&identity.secret, &challenge, &call, &answer);
    confirmed.map_err(io::Error::other)?;
    if hello::has_broker_id(&challenge) {
        let mut id = [0; 4];
        stream.read_exact(&mut id).await?;
        let id = BrokerId(u32::from_le_bytes(id));
        // The metadata is briefly stale after brokers swap addresses.
        if id != broker {
            return Err(io::Error::other(format!(
                "expected broker {broker}, reached broker {id}"
            )));
        }
    }
    Ok(stream)
}

/// Tries each address of `host`: a name may have IPv4 and IPv6 addresses while the broker listens on only one.
async fn connect_to_host(host: &str, port: u16) -> io::Result<Stream> {
    let connector = Connector {
        options: SocketOptions::between_brokers(),
    };
    let addresses = resolve(host, port).await?;
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let mut last_error = io::ErrorKind::AddrNotAvailable.into();
    for address in addresses {
        match connector.connect(address, CONNECT_PATIENCE / count).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Takes links from cores of other brokers at an address of this core's own.
///
/// # Errors
/// As [`accept`].
pub fn listen(shard: &Rc<Shard>, identity: &PeerIdentity, bound: BoundAddress) -> io::Result<()> {
    let identity = identity.clone();
    let places = Rc::new(());
    accept(shard, bound, move |shard, accepted| {
        let (shard, identity) = (Rc::clone(shard), identity.clone());
        let place = Rc::clone(&places);
        if Rc::strong_count(&place) > STRANGERS_MAX {
            return tracing::debug!(
                "too many connections to the peer port have not said who they are"
            );
        }
        spawn_local(async move {
            let served = match accepted.into_stream() {
                Ok(stream) => serve(&shard, &identity, stream, place).await,
                Err(error) => Err(error),
            };
            if let Err(error) = served {
                tracing::debug!(%error, "a link from another broker's core ended");
            }
        })
        .detach();
    })
}

async fn greet(identity: &PeerIdentity, stream: &Stream) -> io::Result<Lane> {
    let nonce = random_id();
    stream.write_all(&hello::challenge(nonce)).await?;
    let mut call = [0; hello::CALL_BYTES];
    stream.read_exact(&mut call).await?;
    let (mut answer, caller) = hello::accept(&identity.secret, nonce, &call, identity.cluster);
    if caller.is_ok() && hello::has_broker_id(&call) {
        answer.extend(identity.broker.get().to_le_bytes());
    }
    stream.write_all(&answer).await?;
    Ok(caller.map_err(io::Error::other)?.lane)
}

/// `place`: one of [`STRANGERS_MAX`], until it is known who is there.
async fn serve(
    shard: &Rc<Shard>,
    identity: &PeerIdentity,
    stream: Stream,
    place: Rc<()>,
) -> io::Result<()> {
    let greeted = timeout(CONNECT_PATIENCE, greet(identity, &stream)).await;
    drop(place);
    match greeted.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))? {
        Lane::Replicas { core } if core == shard.core() => {}
        Lane::Requests { core } if core == shard.core() => {
            return forwarding::serve(shard, &stream).await;
        }
        _ => return Err(io::Error::other(HelloError::NotABroker)),
    }
    let mut received = BytesMut::new();
    loop {
        let frame = read_frame(shard, &stream, &mut received).await?;
        let message = frames::decode(frame).map_err(io::Error::other)?;
        shard.step(Event::Peer(message));
    }
}

/// The next frame without its length, alone in its memory: batches are kept for readers long after it, and a small one
/// must not keep what it came with. `received` holds what came behind it.
pub async fn read_frame(
    shard: &Rc<Shard>,
    stream: &Stream,
    received: &mut BytesMut,
) -> io::Result<Bytes> {
    let length = loop {
        if let Some(length) = frames::frame_length(received).map_err(io::Error::other)? {
            break length;
        }
        // Nobody else holds any of it, so that this takes memory once.
        received.reserve(RECEIVE_BYTES);
        if stream.read_up_to(received, RECEIVE_BYTES).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    };
    received.advance(LENGTH_BYTES);
    let missing = length.saturating_sub(received.len());
    if missing == 0 {
        return Ok(take_whole(received, length));
    }
    // Waiting could deadlock: the requests that hold the memory may need a later frame of this link.
    // Forwarded requests are bounded by the budget of the broker that received them.
    let room = Reservation::charged(shard, Pool::Unqueued, missing);
    let mut frame = BytesMut::with_capacity(length);
    frame.extend_from_slice(received);
    received.clear();
    stream.read_exact_into(&mut frame, missing).await?;
    drop(room);
    Ok(frame.freeze())
}

/// The first `length` bytes, copied: what is behind them may then be let go, or filled anew.
fn take_whole(received: &mut BytesMut, length: usize) -> Bytes {
    let frame = Bytes::copy_from_slice(&received[..length]);
    received.advance(length);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_frame_that_is_kept_keeps_no_more_memory_than_its_own() {
        let mut received = BytesMut::with_capacity(RECEIVE_BYTES);
        received.extend_from_slice(b"first, second");
        let frame = take_whole(&mut received, 5);
        assert_eq!(frame, "first");
        assert_eq!(received, ", second");
        assert_eq!(frame.try_into_mut().unwrap().capacity(), 5);
    }
}
