//! A line to another broker's control plane: many questions at a time over one connection, which comes about when
//! something is asked and is made again after it broke.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use corelog_engine::identity::{BrokerId, ClusterId, ProcessId};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::discovery::AddressBook;
use crate::exchange::{Question, Reply, decode, encode, read_frame, write_frame};
use crate::hello::{self, Caller, HelloError, Lane, Secret};
use crate::sockets;

/// How long a connection may take to come about.
pub(crate) const CONNECT_PATIENCE: Duration = Duration::from_secs(2);

/// Most questions that wait to be sent on one line.
const QUESTIONS_WAITING_MAX: usize = 1_024;

/// Who this broker is to others.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) secret: Secret,
    pub(crate) cluster: ClusterId,
    pub(crate) broker: BrokerId,
    pub(crate) process: ProcessId,
    /// Makes what is used once.
    pub(crate) random_id: fn() -> [u8; 16],
    pub(crate) discovered: AddressBook,
}

/// The destination of a line.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Target {
    pub(crate) address: String,
    /// The member that must respond; `None` accepts any broker.
    pub(crate) node: Option<u64>,
}

/// An authenticated connection.
pub(crate) struct Peer {
    pub(crate) stream: TcpStream,
    pub(crate) cluster: ClusterId,
    /// `None` for a peer that speaks version 1.
    pub(crate) broker: Option<BrokerId>,
}

struct Asked {
    body: Vec<u8>,
    reply: oneshot::Sender<Vec<u8>>,
}

/// See the module. Clones share the connection.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    questions: mpsc::Sender<Asked>,
}

impl Line {
    /// A line to `target`. Nothing is connected yet.
    pub(crate) fn new(target: Target, identity: Arc<Identity>, lane: Lane) -> Self {
        let (questions, asked) = mpsc::channel(QUESTIONS_WAITING_MAX);
        tokio::spawn(keep(target, identity, lane, asked));
        Self { questions }
    }

    /// Asks, and waits for the reply.
    ///
    /// # Errors
    /// `TimedOut` after `patience`, `ConnectionAborted` if the connection broke or did not come about: whether the
    /// question was heard is not known then.
    pub(crate) async fn ask(&self, question: &Question, patience: Duration) -> io::Result<Reply> {
        let body = encode(question)?;
        let (reply, replied) = oneshot::channel();
        let asked = async {
            let gone = || io::Error::from(io::ErrorKind::ConnectionAborted);
            let asked = Asked { body, reply };
            self.questions.send(asked).await.map_err(|_| gone())?;
            decode(&replied.await.map_err(|_| gone())?)
        };
        let late = |_| io::Error::from(io::ErrorKind::TimedOut);
        timeout(patience, asked).await.map_err(late)?
    }
}

/// Until nobody can ask any more.
async fn keep(
    target: Target,
    identity: Arc<Identity>,
    lane: Lane,
    mut questions: mpsc::Receiver<Asked>,
) {
    while let Some(first) = questions.recv().await {
        let ended = match connect_to_target(&target, &identity, lane).await {
            Ok(stream) => talk(stream, first, &mut questions).await,
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            tracing::debug!(target.address, %error, "no connection to a broker's control plane");
        }
    }
}

/// Tries the recorded address, then the discovered one, and verifies the peer's broker id.
async fn connect_to_target(
    target: &Target,
    identity: &Identity,
    lane: Lane,
) -> io::Result<TcpStream> {
    let recorded = connect_to_node(&target.address, target.node, identity, lane).await;
    match target.node.and_then(|node| identity.discovered.get(node)) {
        Some(address) if recorded.is_err() && address != target.address => {
            connect_to_node(&address, target.node, identity, lane).await
        }
        _ => recorded,
    }
}

async fn connect_to_node(
    address: &str,
    node: Option<u64>,
    identity: &Identity,
    lane: Lane,
) -> io::Result<TcpStream> {
    let peer = timeout(CONNECT_PATIENCE, connect(address, identity, lane)).await??;
    match node.zip(peer.broker) {
        Some((node, id)) if node != u64::from(id.get()) => Err(io::Error::other(format!(
            "expected broker {node} at {address}, reached broker {id}"
        ))),
        _ => Ok(peer.stream),
    }
}

/// The handshake failure behind an error of [`connect`]; `None` for network and resolver errors.
pub(crate) fn handshake_error(error: &io::Error) -> Option<HelloError> {
    error.get_ref()?.downcast_ref().copied()
}

/// Connects to a broker and performs the handshake.
pub(crate) async fn connect(address: &str, identity: &Identity, lane: Lane) -> io::Result<Peer> {
    let mut stream = TcpStream::connect(address).await?;
    sockets::prepare(&stream)?;
    let mut challenge = [0; hello::CHALLENGE_BYTES];
    stream.read_exact(&mut challenge).await?;
    let caller = Caller {
        cluster: identity.cluster,
        broker: identity.broker,
        process: identity.process,
        lane,
    };
    let nonce = (identity.random_id)();
    let call = hello::call(&identity.secret, &challenge, &caller, nonce);
    let call = call.map_err(io::Error::other)?;
    stream.write_all(&call).await?;
    let mut answer = [0; hello::ANSWER_BYTES];
    stream.read_exact(&mut answer).await?;
    let cluster = hello::confirm(&identity.secret, &challenge, &call, &answer);
    let cluster = cluster.map_err(io::Error::other)?;
    let broker = match hello::has_broker_id(&challenge) {
        true => Some(BrokerId(stream.read_u32_le().await?)),
        false => None,
    };
    Ok(Peer {
        stream,
        cluster,
        broker,
    })
}

async fn talk(
    stream: TcpStream,
    first: Asked,
    questions: &mut mpsc::Receiver<Asked>,
) -> io::Result<()> {
    let (mut reader, writer) = stream.into_split();
    let mut writer = BufWriter::new(writer);
    let (heard, mut replies) = mpsc::channel(1);
    // Reading a frame must not be cut off in between, so it has a task of its own.
    let reading = tokio::spawn(async move {
        while let Ok(frame) = read_frame(&mut reader).await {
            if heard.send(frame).await.is_err() {
                return;
            }
        }
    });
    let mut waiting = HashMap::new();
    let mut number = 0;
    let mut ended = send(&mut writer, number, first, &mut waiting).await;
    while ended.is_ok() {
        tokio::select! {
            reply = replies.recv() => match reply {
                Some((number, body)) => {
                    // Whoever asked may have lost patience.
                    waiting.remove(&number).map(|asker: oneshot::Sender<_>| asker.send(body));
                }
                None => ended = Err(io::ErrorKind::ConnectionAborted.into()),
            },
            question = questions.recv() => match question {
                Some(asked) => {
                    number += 1;
                    waiting.retain(|_, asker| !asker.is_closed());
                    ended = send(&mut writer, number, asked, &mut waiting).await;
                }
                None => break,
            },
        }
    }
    reading.abort();
    ended
}

async fn send(
    writer: &mut BufWriter<OwnedWriteHalf>,
    number: u64,
    asked: Asked,
    waiting: &mut HashMap<u64, oneshot::Sender<Vec<u8>>>,
) -> io::Result<()> {
    waiting.insert(number, asked.reply);
    write_frame(writer, number, &asked.body).await
}
