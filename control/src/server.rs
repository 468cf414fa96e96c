//! What other brokers ask of this one's control plane.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corelog_engine::identity::ProcessId;
use corelog_engine::metadata::STRING_BYTES_MAX;
use openraft::error::{ClientWriteError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{Raft, ServerState};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::admission::Admission;
use crate::callers::Callers;
use crate::counters::FaultCounters;
use crate::early_election::replace_exited_leader;
use crate::exchange::{Question, Reply, decode, encode, read_frame, write_frame};
use crate::hello::{self, Caller, Lane};
use crate::line::Identity;
use crate::members::Members;
use crate::proposer::{LEADER_PATIENCE, NO_MAJORITY};
use crate::sockets;
use crate::types::{Group, Proposal};
use crate::validation::{Invalid, Receiver, check_proposal, check_vote_request};

/// A caller has this long to say who it is.
const HELLO_PATIENCE: Duration = Duration::from_secs(5);

/// Most questions of one connection that are answered at a time. Further ones wait where they are.
const QUESTIONS_AT_ONCE_MAX: usize = 64;

/// Most connections at a time.
const CONNECTIONS_MAX: usize = 4_096;

/// Most connections that have not completed the handshake. Beyond that the oldest is closed, so that idle connections
/// can neither exhaust the file descriptors nor lock out other brokers.
const HANDSHAKES_MAX: usize = 64;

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
    pub(crate) admission: Arc<Admission>,
    pub(crate) receiver: Arc<Mutex<Receiver>>,
    pub(crate) counters: Arc<FaultCounters>,
}

impl Server {
    /// Until it is aborted, and every connection with it.
    pub(crate) async fn run(self, listener: TcpListener) {
        let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let mut connections = JoinSet::new();
        let mut handshakes: VecDeque<oneshot::Sender<()>> = VecDeque::new();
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
                    handshakes.retain(|pending| !pending.is_closed());
                    if handshakes.len() >= HANDSHAKES_MAX {
                        handshakes.pop_front();
                        // Lets the evicted connection close before the next one is accepted.
                        tokio::task::yield_now().await;
                    }
                    let (pending, evicted) = oneshot::channel();
                    handshakes.push_back(pending);
                    let server = self.clone();
                    connections.spawn(async move {
                        if let Err(error) = server.serve(stream, evicted).await {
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

    async fn serve(self, mut stream: TcpStream, evicted: oneshot::Receiver<()>) -> io::Result<()> {
        sockets::prepare(&stream)?;
        let late = |_| io::Error::from(io::ErrorKind::TimedOut);
        let greeted = tokio::select! {
            greeted = timeout(HELLO_PATIENCE, self.greet(&mut stream)) => greeted,
            _ = evicted => return Err(io::Error::other("too many pending handshakes")),
        };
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
        // Requests keep the store open, so a shutdown has to cancel them together with this task.
        let mut requests = JoinSet::new();
        let ended = loop {
            let (number, body) = match read_frame(&mut reader).await {
                Ok(frame) => frame,
                Err(error) => break error,
            };
            let question = match decode(&body) {
                Ok(question) => question,
                Err(error) => {
                    self.counters
                        .reject(u64::from(caller.broker.get()), &error.to_string());
                    break error;
                }
            };
            let Ok(place) = Arc::clone(&room).acquire_owned().await else {
                break io::ErrorKind::BrokenPipe.into();
            };
            let (server, give) = (self.clone(), give.clone());
            while requests.try_join_next().is_some() {}
            requests.spawn(async move {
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
            if self.takes_part.load(Ordering::Acquire) && self.admission.may_campaign() {
                replace_exited_leader(&self.raft, &self.identity, caller.broker).await;
            }
        }
        while requests.join_next().await.is_some() {}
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
        let is_duplicate = match is_own {
            true => from.process != self.identity.process,
            false => self
                .callers
                .is_doubled(from.broker, from.process, Instant::now()),
        };
        if is_consensus && (is_own || is_duplicate) {
            return None;
        }
        if is_consensus && !self.takes_part.load(Ordering::Acquire) {
            self.admission.on_early_request();
            return None;
        }
        if matches!(question, Question::Join { .. } | Question::Forget { .. })
            && (is_own || is_duplicate)
        {
            return Some(Reply::Doubled);
        }
        let sender = u64::from(from.broker.get());
        let handled = match question {
            Question::Append(request) => self.append(sender, request).await,
            Question::Vote(request) => match check_vote_request(sender, &request) {
                Ok(())
                    if self.is_followed() || !self.admission.may_support(request.last_log_id) =>
                {
                    return None;
                }
                Ok(()) => Ok(Reply::Vote(self.raft.vote(request).await)),
                Err(reason) => Err(reason),
            },
            Question::Snapshot(request) => {
                self.receiver.lock().await.snapshot(sender, request).await
            }
            Question::Announce(address) => {
                if !is_duplicate {
                    self.identity.discovered.insert(from.broker, address);
                }
                Ok(Reply::Announced)
            }
            Question::Status(status) => self.admission.respond(sender, &status, is_duplicate),
            // Every member would stop at a committed entry that it cannot decode.
            Question::Propose(records) => match check_proposal(Proposal { records }) {
                Ok(proposal) => Ok(self.propose(proposal.records).await),
                Err(reason) => Err(reason),
            },
            Question::Forget { broker } | Question::Join { broker, .. }
                if broker != from.broker.get() =>
            {
                Err(format!("a membership request on behalf of broker {broker}"))
            }
            Question::Join { address, .. } if address.len() > STRING_BYTES_MAX => {
                Err(format!("an address of {} bytes", address.len()))
            }
            Question::Forget { .. } => Ok(self.members.forget(sender).await),
            Question::Join { address, .. } => Ok(self.members.join(sender, address).await),
            Question::DescribeQuorum => Ok(Reply::Quorum(
                crate::quorum::describe_as_leader(&self.raft).await,
            )),
            Question::Letter(content) => {
                self.callers.hear(from.broker, from.process, Instant::now());
                let (answer, answered) = oneshot::channel();
                let letter = Inbound::Letter {
                    from,
                    content,
                    answer,
                };
                self.inbound.send(letter).await.ok()?;
                Ok(Reply::Letter(answered.await.ok()?))
            }
        };
        Some(handled.unwrap_or_else(|reason| {
            self.counters.reject(sender, &reason);
            Reply::Failed(reason)
        }))
    }

    async fn append(
        &self,
        sender: u64,
        request: AppendEntriesRequest<Group>,
    ) -> Result<Reply, Invalid> {
        let last = request.entries.last().map(|entry| entry.log_id);
        let reaches_commit = last.or(request.prev_log_id) >= request.leader_commit;
        let reply = self.receiver.lock().await.append(sender, request).await?;
        if reaches_commit
            && matches!(reply, Reply::Append(Ok(AppendEntriesResponse::Success)))
            && let Err(error) = self.admission.on_caught_up().await
        {
            return Ok(Reply::Failed(error.to_string()));
        }
        Ok(reply)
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
