//! The way of consensus to other members.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, RaftNetworkFactory};

use crate::counters::FaultCounters;
use crate::exchange::{Question, Reply};
use crate::hello::Lane;
use crate::line::{Identity, Line, Target};
use crate::types::Group;
use crate::validation::{Acknowledged, Invalid, Position, check_append_response, response_vote};

/// A member that was not reached is tried again after this long.
const AGAIN: Duration = Duration::from_millis(100);

/// Lines to other members, by address and purpose. A group of one has no identity, and reaches nobody.
#[derive(Clone)]
pub(crate) struct Network {
    identity: Option<Arc<Identity>>,
    lines: Arc<Mutex<HashMap<(Target, bool), Line>>>,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) counters: Arc<FaultCounters>,
}

impl Network {
    pub(crate) fn new(identity: Option<Arc<Identity>>, counters: Arc<FaultCounters>) -> Self {
        Self {
            identity,
            lines: Arc::default(),
            acknowledged: Acknowledged::default(),
            counters,
        }
    }

    /// A handle that shares everything with this one except its connections.
    pub(crate) fn with_separate_connections(&self) -> Self {
        Self {
            lines: Arc::default(),
            ..self.clone()
        }
    }

    /// The addresses that members have announced.
    pub(crate) fn discovered(&self) -> Vec<String> {
        self.identity
            .iter()
            .flat_map(|identity| identity.discovered.addresses())
            .collect()
    }

    /// The line to an address, if there may be any.
    pub(crate) fn line(&self, address: &str, lane: Lane) -> Option<Line> {
        self.line_to(address, None, lane)
    }

    /// The line to one specific member, which may have moved from its recorded address.
    pub(crate) fn member_line(&self, id: u64, node: &BasicNode, lane: Lane) -> Option<Line> {
        self.line_to(&node.addr, Some(id), lane)
    }

    fn line_to(&self, address: &str, node: Option<u64>, lane: Lane) -> Option<Line> {
        let identity = self.identity.as_ref()?;
        let target = Target {
            address: address.to_owned(),
            node,
        };
        let key = (target.clone(), lane == Lane::Consensus);
        // A panic while the lock was held ends the process.
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Line::new(target, Arc::clone(identity), lane);
        Some(lines.entry(key).or_insert_with(new).clone())
    }
}

impl RaftNetworkFactory<Group> for Network {
    type Network = Member;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Member {
        Member {
            target,
            network: self.clone(),
            line: self.member_line(target, node, Lane::Consensus),
        }
    }
}

/// One other member.
pub(crate) struct Member {
    target: u64,
    network: Network,
    line: Option<Line>,
}

type Failed<E = openraft::error::Infallible> = RPCError<u64, BasicNode, RaftError<u64, E>>;

impl Member {
    async fn ask(&self, question: Question, option: &RPCOption) -> io::Result<Reply> {
        match &self.line {
            Some(line) => line.ask(&question, option.hard_ttl()).await,
            None => Err(io::Error::other("the group has one member")),
        }
    }

    /// Extracts the response and checks it. Raft treats a member that sends invalid responses as unreachable.
    #[allow(clippy::result_large_err, reason = "consensus wants it so")]
    fn read<T, E: std::error::Error>(
        &self,
        replied: io::Result<Reply>,
        read: impl FnOnce(Reply) -> Option<Result<T, RaftError<u64, E>>>,
        check: impl FnOnce(&mut T) -> Result<(), Invalid>,
    ) -> Result<T, Failed<E>> {
        let error = match replied.map(read) {
            Ok(Some(Ok(mut response))) => match check(&mut response) {
                Ok(()) => return Ok(response),
                Err(reason) => {
                    self.network.counters.reject(self.target, &reason);
                    io::Error::other(reason)
                }
            },
            Ok(Some(Err(error @ RaftError::APIError(_)))) => {
                return Err(RPCError::RemoteError(RemoteError::new(self.target, error)));
            }
            // Raft retries without a pause after every other kind of error.
            Ok(_) => io::Error::other("the member has failed, or rejected the request"),
            Err(error) => error,
        };
        Err(RPCError::Unreachable(Unreachable::new(&error)))
    }
}

impl RaftNetwork<Group> for Member {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Group>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failed> {
        let sent = request.vote;
        let previous = Position {
            vote: sent.leader_id,
            log: request.prev_log_id,
        };
        let log = request
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(previous.log);
        let acknowledged = self.network.acknowledged.get(self.target);
        let check = |response: &mut AppendEntriesResponse<u64>| {
            check_append_response(response, previous, acknowledged)?;
            if let AppendEntriesResponse::HigherVote(vote) = response {
                *vote = response_vote(*vote, sent, self.target)?;
            } else if response.is_success() {
                self.network
                    .acknowledged
                    .record(self.target, Position { log, ..previous });
            }
            Ok(())
        };
        let replied = self.ask(Question::Append(request), &option).await;
        let read = |reply| match reply {
            Reply::Append(result) => Some(result),
            _ => None,
        };
        self.read(replied, read, check)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Group>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Failed<InstallSnapshotError>> {
        let (sent, is_last) = (request.vote, request.done);
        let installed = Position {
            vote: sent.leader_id,
            log: request.meta.last_log_id,
        };
        let check = |response: &mut InstallSnapshotResponse<u64>| {
            response.vote = response_vote(response.vote, sent, self.target)?;
            if is_last && response.vote <= sent {
                self.network.acknowledged.record(self.target, installed);
            }
            Ok(())
        };
        let replied = self.ask(Question::Snapshot(request), &option).await;
        let read = |reply| match reply {
            Reply::Snapshot(result) => Some(result),
            _ => None,
        };
        self.read(replied, read, check)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, Failed> {
        let sent = request.vote;
        let check = |response: &mut VoteResponse<u64>| {
            response.vote = response_vote(response.vote, sent, self.target)?;
            Ok(())
        };
        let replied = self.ask(Question::Vote(request), &option).await;
        let read = |reply| match reply {
            Reply::Vote(result) => Some(result),
            _ => None,
        };
        self.read(replied, read, check)
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(AGAIN))
    }
}
