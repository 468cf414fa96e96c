//! What other brokers ask of this one's control plane.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corelog_engine::identity::ProcessId;
use openraft::error::{ClientWriteError, RaftError};
use openraft::{Raft, ServerState};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::callers::Callers;
use crate::early_election::replace_exited_leader;
use crate::exchange::{Question, Reply, decode, encode, read_frame, write_frame};
use crate::hello::{self, Caller, Lane};
use crate::line::Identity;
use crate::members::Members;
use crate::proposer::{LEADER_PATIENCE, NO_MAJORITY};
use crate::sockets;
use crate::types::{Group, Proposal};

/// A caller has this long to say who it is.
const HELLO_PATIENCE: Duration = Duration::from_secs(5);

/// Most questions of one connection that are answered at a time. Further ones wait where they are.
const QUESTIONS_AT_ONCE_MAX: usize = 64;

/// Most connections at a time.
const CONNECTIONS_MAX: usize = 4_096;

/// A leader that a majority has answered within this time is one, in milliseconds. Followers wait as long before they look
/// for another.
const FOLLOWED_WITHIN_MS: u64 = 500;

/// How often the log hears of connections that are refused.
const TOLD_EVERY: Duration = Duration::from_secs(5);

/// A listener that cannot accept rests this long.
const ACCEPT_REST: Duration = Duration::from_millis(50);

/// What reached this broker by its control plane's address.
#[derive(Debug)]
pub enum Inbound {
    /// Another broker's process says something, and waits for an answer.
    Letter {
        /// Who.
        from: Caller,
        /// What; the group only carries it.
        content: Vec<u8>,
        /// Where the answer goes. Dropping it lets the asker wait in vain.
        answer: oneshot::Sender<Vec<u8>>,
    },
    /// The connection on which a process said things has ended, and with it most probably the process.
    Gone(Caller),
}

/// Answers other brokers.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) raft: Raft<Group>,
    pub(crate) members: Members,
    pub(crate) identity: Arc<Identity>,
    pub(crate) inbound: mpsc::Sender<Inbound>,
    /// Whether this broker takes part in consensus. One without any memory does not before the group has let go of what
    /// it was.
    pub(crate) takes_part: Arc<AtomicBool>,
    pub(crate) callers: Callers,
}

impl Server {
    /// Until it is aborted, and every connection with it.
    pub(crate) async fn run(self, listener: TcpListener) {
        let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let mut connections = JoinSet::new();
        let mut told: Option<Instant> = None;
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let Ok(place) = Arc::clone(&room).try_acquire_owned() else {
                        if told.is_none_or(|told| told.elapsed() >= TOLD_EVERY) {
                            told = Some(Instant::now());
                            tracing::warn!(%peer, "too many brokers are connected");
                        }
                        continue;
                    };
                    while connections.try_join_next().is_some() {}
                    let server = self.clone();
                    connections.spawn(async move {
                        if let Err(error) = server.serve(stream).await {
                            tracing::debug!(%peer, %error, "a broker's connection ended");
                        }
                        drop(place);
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "a broker's connection was not accepted");
                    tokio::time::sleep(ACCEPT_REST).await;
                }
            }
        }
    }

    async fn greet(&self, stream: &mut TcpStream) -> io::Result<Caller> {
        let nonce = (self.identity.random_id)();
        stream.write_all(&hello::challenge(nonce)).await?;
        let mut call = [0; hello::CALL_BYTES];
        stream.read_exact(&mut call).await?;
        let identity = &self.identity;
        let (mut answer, caller) = hello::accept(&identity.secret, nonce, &call, identity.cluster);
        if caller.is_ok() && hello::has_broker_id(&call) {
            answer.extend(identity.broker.get().to_le_bytes());
        }
        stream.write_all(&answer).await?;
        caller.map_err(io::Error::other)
    }

    async fn serve(self, mut stream: TcpStream) -> io::Result<()> {
        sockets::prepare(&stream)?;
        let late = |_| io::Error::from(io::ErrorKind::TimedOut);
        let greeted = timeout(HELLO_PATIENCE, self.greet(&mut stream)).await;
        let caller = greeted.map_err(late)??;
        // A caller that expected another broker disconnects without a request. That must not end its session.
        if stream.peek(&mut [0]).await? == 0 {
            return Ok(());
        }
        let says_things = caller.lane == Lane::Messages && caller.process != ProcessId::ZERO;
        if says_things {
            self.callers.connected(caller.process);
        }
        let (mut reader, writer) = stream.into_split();
        let (give, mut given) = mpsc::channel::<(u64, Vec<u8>)>(QUESTIONS_AT_ONCE_MAX);
        let writing = tokio::spawn(async move {
            let mut writer = BufWriter::new(writer);
            while let Some((number, body)) = given.recv().await {
                if write_frame(&mut writer, number, &body).await.is_err() {
                    return;
                }
            }
        });
        let room = Arc::new(Semaphore::new(QUESTIONS_AT_ONCE_MAX));
        let ended = loop {
            let (number, body) = match read_frame(&mut reader).await {
                Ok(frame) => frame,
                Err(error) => break error,
            };
            let question = match decode(&body) {
                Ok(question) => question,
                Err(error) => break error,
            };
            let Ok(place) = Arc::clone(&room).acquire_owned().await else {
                break io::ErrorKind::BrokenPipe.into();
            };
            let (server, give) = (self.clone(), give.clone());
            tokio::spawn(async move {
                let reply = server.answer(caller, question).await;
                if let Some(body) = reply.and_then(|reply| encode(&reply).ok()) {
                    let _ = give.send((number, body)).await;
                }
                drop(place);
            });
        };
        drop(give);
        let _ = writing.await;
        // A link that is cut says nothing about the process: its session ends by itself, and may go on.
        if says_things && self.callers.disconnected(caller.process) && !sockets::is_cut(&ended) {
            self.callers.forget(caller.broker, caller.process);
            let _ = self.inbound.send(Inbound::Gone(caller)).await;
            if self.takes_part.load(Ordering::Acquire) {
                replace_exited_leader(&self.raft, &self.identity, caller.broker).await;
            }
        }
        Err(ended)
    }

    /// `None`: whoever asked waits in vain.
    async fn answer(&self, from: Caller, question: Question) -> Option<Reply> {
        let is_consensus = matches!(
            question,
            Question::Append(_) | Question::Vote(_) | Question::Snapshot(_)
        );
        // Addresses may have been exchanged since they were recorded: whoever reaches himself has reached nobody.
        let is_own = from.broker == self.identity.broker;
        if is_consensus && (is_own || !self.takes_part.load(Ordering::Acquire)) {
            return None;
        }
        if matches!(question, Question::Vote(_)) && self.is_followed() {
            return None;
        }
        if matches!(question, Question::Join { .. } | Question::Forget { .. })
            && (is_own
                || self
                    .callers
                    .is_doubled(from.broker, from.process, Instant::now()))
        {
            return Some(Reply::Doubled);
        }
        Some(match question {
            Question::Append(request) => Reply::Append(self.raft.append_entries(request).await),
            Question::Vote(request) => Reply::Vote(self.raft.vote(request).await),
            Question::Snapshot(request) => {
                Reply::Snapshot(self.raft.install_snapshot(request).await)
            }
            Question::Announce(address) => {
                self.identity.discovered.insert(from.broker, address);
                Reply::Announced
            }
            Question::Propose(records) => self.propose(records).await,
            Question::Forget { broker } => self.members.forget(u64::from(broker)).await,
            Question::Join { broker, address } => {
                self.members.join(u64::from(broker), address).await
            }
            Question::DescribeQuorum => {
                Reply::Quorum(crate::quorum::describe_as_leader(&self.raft).await)
            }
            Question::Letter(content) => {
                self.callers.hear(from.broker, from.process, Instant::now());
                let (answer, answered) = oneshot::channel();
                let letter = Inbound::Letter {
                    from,
                    content,
                    answer,
                };
                self.inbound.send(letter).await.ok()?;
                Reply::Letter(answered.await.ok()?)
            }
        })
    }

    /// Whether this member leads and a majority has answered it just now.
    ///
    /// Such a one does not hear of votes: a member whose links carry only what it says hears no leader, and would unseat
    /// this one again and again. Followers refuse such votes by themselves; the library's leader would give way. To Raft it
    /// is a message that was lost (Ongaro's thesis, 2014, 4.2.3: "Disruptive servers").
    fn is_followed(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let silence_ms = metrics.millis_since_quorum_ack;
        metrics.state == ServerState::Leader
            && silence_ms.is_some_and(|silence_ms| silence_ms < FOLLOWED_WITHIN_MS)
    }

    async fn propose(&self, records: Vec<u8>) -> Reply {
        let written = timeout(
            LEADER_PATIENCE,
            self.raft.client_write(Proposal { records }),
        )
        .await;
        let Ok(written) = written else {
            return Reply::Failed(NO_MAJORITY.into());
        };
        match written {
            Ok(written) => Reply::Proposed {
                index: written.log_id.index,
                refused: written.data.refused,
            },
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Reply::ElsewhereLed(to.leader_node.map(|node| node.addr))
            }
            Err(error) => Reply::Failed(error.to_string()),
        }
    }
}
