//! openraft's network interface, implemented on [`RpcClient`].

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
use openraft::{BasicNode, LogId, RaftNetworkFactory};
use tokio::task::JoinHandle;

use crate::counters::FaultCounters;
use crate::handshake::ConnectionKind;
use crate::rpc::{Request, Response};
use crate::rpc_client::{Identity, RpcClient, Target, connect_to_target};
use crate::types::{Position, TypeConfig};
use crate::validation::{Acknowledged, Invalid, check_append_response, response_vote};

/// Delay before retrying an unreachable member.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A request with entries is sent again after this many heartbeat intervals without a response.
const APPEND_TIMEOUT_HEARTBEATS: u32 = 20;

/// RPC clients by target and connection kind. A standalone broker has no identity and creates no
/// clients.
#[derive(Clone)]
pub(crate) struct Network {
    identity: Option<Arc<Identity>>,
    clients: Arc<Mutex<HashMap<(Target, bool), RpcClient>>>,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) counters: Arc<FaultCounters>,
}

impl Network {
    pub(crate) fn new(identity: Option<Arc<Identity>>, counters: Arc<FaultCounters>) -> Self {
        Self {
            identity,
            clients: Arc::default(),
            acknowledged: Acknowledged::default(),
            counters,
        }
    }

    /// A handle that shares everything with this one except its connections.
    pub(crate) fn with_separate_connections(&self) -> Self {
        Self {
            clients: Arc::default(),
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

    /// The client for `address`, or `None` on a standalone broker.
    pub(crate) fn client(&self, address: &str, kind: ConnectionKind) -> Option<RpcClient> {
        self.get_or_create_client(address, None, kind)
    }

    /// The client for one specific member, which may have moved from its recorded address.
    pub(crate) fn member_client(
        &self,
        id: u64,
        node: &BasicNode,
        kind: ConnectionKind,
    ) -> Option<RpcClient> {
        self.get_or_create_client(&node.addr, Some(id), kind)
    }

    /// Connects to a member as a client would after losing its connection.
    pub(crate) async fn check_connection(&self, id: u64, node: BasicNode) -> std::io::Result<()> {
        let Some(identity) = &self.identity else {
            return Ok(());
        };
        let target = Target {
            address: node.addr,
            node: Some(id),
        };
        connect_to_target(&target, identity, ConnectionKind::Consensus)
            .await
            .map(drop)
    }

    fn get_or_create_client(
        &self,
        address: &str,
        node: Option<u64>,
        kind: ConnectionKind,
    ) -> Option<RpcClient> {
        let identity = self.identity.as_ref()?;
        let target = Target {
            address: address.to_owned(),
            node,
        };
        let key = (target.clone(), kind == ConnectionKind::Consensus);
        // Poisoning can be ignored because a panic terminates the process.
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || RpcClient::new(target, Arc::clone(identity), kind);
        Some(clients.entry(key).or_insert_with(new).clone())
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> RaftClient {
        RaftClient {
            target,
            network: self.clone(),
            pending: None,
            client: self.member_client(target, node, ConnectionKind::Consensus),
        }
    }
}

/// Sends Raft requests to one member.
pub(crate) struct RaftClient {
    target: u64,
    network: Network,
    client: Option<RpcClient>,
    pending: Option<PendingAppend>,
}

/// A request with entries that has no response yet.
///
/// openraft cancels a request after one heartbeat interval and repeats it. Entries whose transfer and sync take longer would
/// never be acknowledged, so the repetition waits for the original response instead.
struct PendingAppend {
    extent: AppendExtent,
    response: JoinHandle<io::Result<Response>>,
}

/// What the response to an append refers to.
#[derive(Clone, Copy)]
struct AppendExtent {
    previous: Position,
    last: Option<LogId<u64>>,
    /// What the member had acknowledged before the request was sent.
    acknowledged: Position,
}

impl AppendExtent {
    fn is_prefix_of(&self, other: &Self) -> bool {
        (self.previous.vote, self.previous.log) == (other.previous.vote, other.previous.log)
            && self.last <= other.last
    }
}

type RpcError<E = openraft::error::Infallible> = RPCError<u64, BasicNode, RaftError<u64, E>>;

impl RaftClient {
    async fn call(&self, request: Request, option: &RPCOption) -> io::Result<Response> {
        match &self.client {
            Some(client) => client.call(&request, option.hard_ttl()).await,
            None => Err(io::Error::other("this broker is standalone")),
        }
    }

    /// Returns the response to `request`, or to a canceled request with its first entries. Cancellation safe.
    async fn append(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        extent: AppendExtent,
        option: &RPCOption,
    ) -> (AppendExtent, io::Result<Response>) {
        // A heartbeat confirms the leadership, so it needs a response of its own.
        let client = match &self.client {
            Some(client) if !request.entries.is_empty() => client.clone(),
            _ => return (extent, self.call(Request::Append(request), option).await),
        };
        self.pending
            .take_if(|pending| !pending.extent.is_prefix_of(&extent));
        let timeout = option.hard_ttl() * APPEND_TIMEOUT_HEARTBEATS;
        let pending = self.pending.get_or_insert_with(|| PendingAppend {
            extent,
            response: tokio::spawn(
                async move { client.call(&Request::Append(request), timeout).await },
            ),
        });
        let response = (&mut pending.response).await;
        let answered = pending.extent;
        self.pending = None;
        (answered, response.unwrap_or_else(|error| Err(error.into())))
    }

    /// Extracts the response and checks it. Raft treats a member that sends invalid responses as unreachable.
    #[allow(clippy::result_large_err, reason = "openraft defines the error type")]
    fn extract_response<T, E: std::error::Error>(
        &self,
        reply_result: io::Result<Response>,
        extract: impl FnOnce(Response) -> Option<Result<T, RaftError<u64, E>>>,
        check: impl FnOnce(&mut T) -> Result<(), Invalid>,
    ) -> Result<T, RpcError<E>> {
        let error = match reply_result.map(extract) {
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

impl RaftNetwork<TypeConfig> for RaftClient {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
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
        let extent = AppendExtent {
            previous,
            last: log,
            acknowledged: self.network.acknowledged.get(self.target),
        };
        let (answered, reply_result) = self.append(request, extent, &option).await;
        let check = |response: &mut AppendEntriesResponse<u64>| {
            check_append_response(response, previous, answered.acknowledged)?;
            if let AppendEntriesResponse::HigherVote(vote) = response {
                *vote = response_vote(*vote, sent, self.target)?;
            } else if response.is_success() {
                self.network.acknowledged.record(
                    self.target,
                    Position {
                        log: answered.last,
                        ..previous
                    },
                );
                if answered.last < log {
                    *response = AppendEntriesResponse::PartialSuccess(answered.last);
                }
            }
            Ok(())
        };
        let extract = |reply| match reply {
            Response::Append(result) => Some(result),
            _ => None,
        };
        self.extract_response(reply_result, extract, check)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcError<InstallSnapshotError>> {
        self.pending = None;
        let sent = request.vote;
        let is_last = request.done;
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
        let reply_result = self.call(Request::Snapshot(request), &option).await;
        let extract = |reply| match reply {
            Response::Snapshot(result) => Some(result),
            _ => None,
        };
        self.extract_response(reply_result, extract, check)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError> {
        let sent = request.vote;
        let check = |response: &mut VoteResponse<u64>| {
            response.vote = response_vote(response.vote, sent, self.target)?;
            Ok(())
        };
        let reply_result = self.call(Request::Vote(request), &option).await;
        let extract = |reply| match reply {
            Response::Vote(result) => Some(result),
            _ => None,
        };
        self.extract_response(reply_result, extract, check)
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY_INTERVAL))
    }
}
