//! Requests to whoever leads a partition on another broker: clients over HTTP may ask any broker for anything. Kafka's
//! find the leader themselves.
//!
//! One connection goes to each core that is asked, for all requests at a time.
//!
//! Invariants:
//! 1. Every request that was taken is answered once: by whoever leads, or here when the connection ends. A publish
//!    that was sent and not answered is unknown, and said to be.
//! 2. What waits to be sent, and for an answer, is bounded.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use corelog_control::hello::Lane;
use corelog_engine::identity::{BrokerId, CoreIndex};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Answer, Request, RequestId};
use corelog_net::peer::requests::{self, FromLeader, ToLeader};

use crate::counts::ShardRefusal;
use crate::links::{CONNECT_PATIENCE, PeerIdentity, connect, read_frame};
use crate::shard::Shard;
use crate::uring::channel::{
    LocalReply, LocalReplyReceiver, Receiver, Sender, bounded, local_reply,
};
use crate::uring::{Stream, spawn_local, timeout};

/// Most requests that wait for one core's answers.
const REQUESTS_MAX: usize = 4_096;

/// Most frames that wait to be sent on one connection.
const FRAMES_WAITING_MAX: usize = 1_024;

/// The core of a broker that owns a replica.
pub type Owner = (BrokerId, CoreIndex);

/// One connection's requests.
#[derive(Debug)]
struct Lead {
    frames: Sender<Bytes>,
    waiting: RefCell<HashMap<RequestId, LocalReply<Answer>>>,
}

impl Lead {
    /// Nobody answers any more.
    fn end(&self, rejection: Rejection) {
        for (_, waiting) in self.waiting.borrow_mut().drain() {
            drop(waiting.send(Err(rejection)));
        }
    }
}

/// What one core asks of others.
#[derive(Debug, Default)]
pub struct Forwarding(RefCell<HashMap<Owner, Rc<Lead>>>);

impl Forwarding {
    /// Asks a core of another broker.
    ///
    /// # Errors
    /// [`Rejection::Overloaded`] if too much waits for it.
    pub fn ask(
        &self,
        shard: &Rc<Shard>,
        identity: &PeerIdentity,
        to: Owner,
        (id, request): (RequestId, Request),
    ) -> Result<LocalReplyReceiver<Answer>, Rejection> {
        let mut leads = self.0.borrow_mut();
        let lead = leads.entry(to).or_insert_with(|| {
            let (frames, waiting) = bounded(FRAMES_WAITING_MAX);
            let lead = Rc::new(Lead {
                frames,
                waiting: RefCell::default(),
            });
            let (shard, identity) = (Rc::clone(shard), identity.clone());
            spawn_local(keep(shard, identity, to, Rc::clone(&lead), waiting)).detach();
            lead
        });
        let now = shard.now().monotonic;
        let frame = requests::encode_request(ToLeader::Request(id, Box::new(request)), now);
        let frame = frame.map_err(|_| Rejection::MessageTooLarge)?;
        let is_full = lead.waiting.borrow().len() >= REQUESTS_MAX;
        if is_full || lead.frames.try_send(frame).is_err() {
            shard.counts.refuse(ShardRefusal::LinkFull);
            return Err(Rejection::Overloaded);
        }
        let (answer, wait) = local_reply();
        lead.waiting.borrow_mut().insert(id, answer);
        Ok(wait)
    }

    /// The answer to a waiting fetch is wanted now.
    pub fn hurry(&self, shard: &Shard, to: Owner, id: RequestId) {
        let leads = self.0.borrow();
        let lead = leads
            .get(&to)
            .filter(|lead| lead.waiting.borrow().contains_key(&id));
        let frame = requests::encode_request(ToLeader::Hurry(id), shard.now().monotonic);
        if let (Some(lead), Ok(frame)) = (lead, frame) {
            // If there is no room for it the wait ends by itself, at its own time.
            let _ = lead.frames.try_send(frame);
        }
    }

    /// The next request gets a connection of its own.
    fn forget(&self, to: Owner, lead: &Rc<Lead>) {
        let mut leads = self.0.borrow_mut();
        if leads.get(&to).is_some_and(|known| Rc::ptr_eq(known, lead)) {
            leads.remove(&to);
        }
    }
}

/// Serves one connection until it ends.
async fn keep(
    shard: Rc<Shard>,
    identity: PeerIdentity,
    to: Owner,
    lead: Rc<Lead>,
    frames: Receiver<Bytes>,
) {
    let lane = Lane::Requests { core: to.1 };
    let connected = timeout(CONNECT_PATIENCE, connect(&shard, &identity, to.0, lane)).await;
    let (rejection, error) = match connected {
        Some(Ok(stream)) => {
            let error = talk(&shard, &stream, &lead, &frames).await;
            (Rejection::RequestTimedOut, error)
        }
        Some(Err(error)) => (Rejection::NotLeader, error),
        None => (Rejection::NotLeader, io::ErrorKind::TimedOut.into()),
    };
    tracing::debug!(broker = %to.0, core = %to.1, %error, "requests are passed on no more");
    shard.forwarding().forget(to, &lead);
    lead.end(rejection);
}

/// Sends requests and takes answers; comes back with the reason why it ends.
async fn talk(
    shard: &Rc<Shard>,
    stream: &Stream,
    lead: &Rc<Lead>,
    frames: &Receiver<Bytes>,
) -> io::Error {
    let sending = async {
        while let Ok(frame) = frames.recv().await {
            if let Err(error) = stream.write_all_parts(&mut [frame]).await {
                return error;
            }
        }
        io::ErrorKind::BrokenPipe.into()
    };
    let taking = async {
        let mut received = BytesMut::new();
        loop {
            let answered = match read_frame(shard, stream, &mut received).await {
                Ok(frame) => requests::decode_answer(&frame).map_err(io::Error::other),
                Err(error) => Err(error),
            };
            match answered {
                Ok(FromLeader { id, answer }) => {
                    let waiting = lead.waiting.borrow_mut().remove(&id);
                    if let Some(waiting) = waiting {
                        // Whoever asked may have gone.
                        drop(waiting.send(answer));
                    }
                }
                Err(error) => return error,
            }
        }
    };
    futures_lite::future::or(sending, taking).await
}

/// Answers what another broker's core passes on, until its connection ends.
///
/// # Errors
/// The reason why it ends.
pub async fn serve(shard: &Rc<Shard>, stream: &Stream) -> io::Result<()> {
    let (answers, answered) = bounded::<Bytes>(FRAMES_WAITING_MAX);
    let writer = stream.clone();
    let writing = spawn_local(async move {
        while let Ok(frame) = answered.recv().await {
            if writer.write_all_parts(&mut [frame]).await.is_err() {
                return;
            }
        }
    });
    // The asker's numbers, and ours.
    let asked: Rc<RefCell<HashMap<RequestId, RequestId>>> = Rc::default();
    let mut received = BytesMut::new();
    let ended = loop {
        let frame = match read_frame(shard, stream, &mut received).await {
            Ok(frame) => frame,
            Err(error) => break error,
        };
        match requests::decode_request(&frame, shard.now().monotonic) {
            Ok(ToLeader::Hurry(id)) => {
                let own = asked.borrow().get(&id).copied();
                own.into_iter()
                    .for_each(|own| shard.hurry(shard.core(), own));
            }
            Ok(ToLeader::Request(id, request)) => {
                let waiting = shard.ask_core(shard.core(), *request);
                asked.borrow_mut().insert(id, waiting.id());
                let (answers, asked) = (answers.clone(), Rc::clone(&asked));
                spawn_local(async move {
                    let answer = waiting.await;
                    asked.borrow_mut().remove(&id);
                    let frame = requests::encode_answer(&FromLeader { id, answer });
                    match frame {
                        Ok(frame) => drop(answers.send(frame).await),
                        Err(error) => tracing::error!(%error, "an answer was not passed back"),
                    }
                })
                .detach();
            }
            Err(error) => break io::Error::other(error),
        }
    };
    writing.cancel().await;
    Err(ended)
}
