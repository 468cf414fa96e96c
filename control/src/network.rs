//! The way of consensus to other members.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::error::{
    InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, RaftNetworkFactory};

use crate::exchange::{Question, Reply};
use crate::hello::Lane;
use crate::line::{Identity, Line, Target};
use crate::types::Group;

/// A member that was not reached is tried again after this long.
const AGAIN: Duration = Duration::from_millis(100);

/// Lines to other members, by address and purpose. A group of one has no identity, and reaches nobody.
#[derive(Clone)]
pub(crate) struct Network {
    identity: Option<Arc<Identity>>,
    lines: Arc<Mutex<HashMap<(Target, bool), Line>>>,
}

impl Network {
    pub(crate) fn new(identity: Option<Arc<Identity>>) -> Self {
        Self {
            identity,
            lines: Arc::default(),
        }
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
            line: self.member_line(target, node, Lane::Consensus),
        }
    }
}

/// One other member.
pub(crate) struct Member {
    target: u64,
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

    #[allow(clippy::result_large_err, reason = "consensus wants it so")]
    fn read<T, E: std::error::Error>(
        &self,
        replied: io::Result<Reply>,
        read: impl FnOnce(Reply) -> Option<Result<T, RaftError<u64, E>>>,
    ) -> Result<T, Failed<E>> {
        match replied.map(read) {
            Ok(Some(Ok(response))) => Ok(response),
            Ok(Some(Err(error))) => {
                Err(RPCError::RemoteError(RemoteError::new(self.target, error)))
            }
            Ok(None) => Err(RPCError::Network(NetworkError::new(&io::Error::other(
                "a reply to something else",
            )))),
            Err(error) => Err(RPCError::Unreachable(Unreachable::new(&error))),
        }
    }
}

impl RaftNetwork<Group> for Member {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Group>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failed> {
        let replied = self.ask(Question::Append(request), &option).await;
        self.read(replied, |reply| match reply {
            Reply::Append(result) => Some(result),
            _ => None,
        })
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Group>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Failed<InstallSnapshotError>> {
        let replied = self.ask(Question::Snapshot(request), &option).await;
        self.read(replied, |reply| match reply {
            Reply::Snapshot(result) => Some(result),
            _ => None,
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, Failed> {
        let replied = self.ask(Question::Vote(request), &option).await;
        self.read(replied, |reply| match reply {
            Reply::Vote(result) => Some(result),
            _ => None,
        })
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(AGAIN))
    }
}
