//! Joins the Raft group at startup.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corelog_base::ids::{BrokerId, ClusterId, IncarnationId};
use corelog_metadata::{ApplyError, FeatureLevel, FeatureRange};
use openraft::BasicNode;
use openraft::async_runtime::WatchReceiver;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::address_book::AddressBook;
use crate::admission::{Admission, DUPLICATE_TIMEOUT};
use crate::error::ControlError;
use crate::handshake::{ConnectionKind, Secrets};
use crate::members::Members;
use crate::network::Network;
use crate::options::PeerOptions;
use crate::proposer::LEADER_TIMEOUT;
use crate::rpc::{Request, Response};
use crate::rpc_client::{Identity, connect};
use crate::state_machine::Raft;
use crate::stream::ControlTls;
use crate::transport::Outcome;
use crate::types::BoxFuture;

/// Timeout of a join request, which includes the time for the leader to send its log.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Delay before retrying a peer that is unreachable or is not the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Interval between log messages while startup waits for other brokers.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// How long to retry binding an address that is in use, since the previous process may still be
/// exiting.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn listen(address: SocketAddr) -> Result<TcpListener, ControlError> {
    let deadline = Instant::now() + BIND_TIMEOUT;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return Ok(listener),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                sleep(RETRY_INTERVAL).await;
            }
            Err(error) => {
                let message = format!("failed to listen for brokers on {address}: {error}");
                return Err(ControlError::Unreachable(message));
            }
        }
    }
}

/// Returns the cluster id of the brokers at `addresses`. Waits until that cluster has a quorum,
/// because a cluster without one may be recovered under a new id.
///
/// # Errors
/// [`ControlError::Unreachable`] if a handshake is rejected, which is not retriable.
pub fn discover_cluster_id(
    addresses: &[String],
    broker: BrokerId,
    secrets: watch::Receiver<Secrets>,
    tls: Option<ControlTls>,
    random_id: fn() -> [u8; 16],
) -> BoxFuture<'_, Result<ClusterId, ControlError>> {
    Box::pin(discover(addresses, broker, secrets, tls, random_id))
}

async fn discover(
    addresses: &[String],
    broker: BrokerId,
    secrets: watch::Receiver<Secrets>,
    tls: Option<ControlTls>,
    random_id: fn() -> [u8; 16],
) -> Result<ClusterId, ControlError> {
    let identity = Identity {
        secrets,
        tls,
        counters: Arc::default(),
        cluster: ClusterId::ZERO,
        broker,
        incarnation: IncarnationId::ZERO,
        random_id,
        discovered: AddressBook::default(),
    };
    let mut logged_at = Instant::now();
    loop {
        for address in addresses {
            let connected = connect(address, &identity, ConnectionKind::Consensus);
            match timeout(Duration::from_secs(2), connected).await {
                Ok(Ok(peer)) => {
                    let identity = Identity {
                        cluster: peer.cluster,
                        ..identity.clone()
                    };
                    if has_quorum(address, identity).await {
                        return Ok(peer.cluster);
                    }
                }
                Ok(Err(error)) if Outcome::of_error(&error).is_rejection() => {
                    return Err(ControlError::Unreachable(format!("{address}: {error}")));
                }
                Ok(Err(_)) | Err(_) => {}
            }
        }
        if logged_at.elapsed() >= LOG_INTERVAL {
            logged_at = Instant::now();
            tracing::info!(
                ?addresses,
                "waiting for a broker of the cluster that has a quorum"
            );
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Whether the broker at `address`, or its leader, can commit an empty entry.
async fn has_quorum(address: &str, identity: Identity) -> bool {
    let network = Network::new(Some(Arc::new(identity)), Arc::default());
    let propose = |address: &str| {
        let client = network.client(address, ConnectionKind::Consensus);
        async {
            client?
                .call(&Request::Propose(Vec::new()), LEADER_TIMEOUT)
                .await
                .ok()
        }
    };
    let response = match propose(address).await {
        Some(Response::NotLeader(Some(leader))) => propose(&leader).await,
        response => response,
    };
    matches!(response, Some(Response::Proposed { .. }))
}

/// The state that a starting broker needs to join the Raft group.
pub(crate) struct JoiningMember<'a> {
    pub(crate) raft: &'a Raft,
    pub(crate) members: &'a Members,
    pub(crate) network: &'a Network,
    pub(crate) node: u64,
    pub(crate) peers: &'a PeerOptions,
    pub(crate) admission: &'a Admission,
}

impl JoiningMember<'_> {
    /// Waits until this broker may take part in Raft. A broker with an empty store must wait until
    /// no member has its id.
    ///
    /// # Errors
    /// [`ControlError::RolledBack`] after the group has removed this member, whose store must then
    /// be replaced; [`ControlError::DuplicateBrokerId`], [`ControlError::Stopped`].
    pub(crate) async fn prepare(&self, is_new: bool) -> Result<(), ControlError> {
        if !is_new {
            let checked = self.admission.check().await;
            if let Err(ControlError::RolledBack(proof)) = &checked {
                tracing::error!(
                    proof,
                    "the data directory was rolled back; rebuilding it once the other voters have a majority"
                );
                self.leave().await?;
            }
            return checked;
        }
        if self.peers.seeds.is_empty() {
            let own = BasicNode::new(&self.peers.advertised);
            let first = BTreeMap::from([(self.node, own)]);
            let initialized = self.raft.initialize(first).await;
            initialized.map_err(|error| ControlError::Stopped(error.to_string()))?;
        } else {
            self.leave().await?;
        }
        self.admission.admit_new().await
    }

    async fn leave(&self) -> Result<(), ControlError> {
        let broker = u32::try_from(self.node).unwrap_or(u32::MAX);
        self.call_leader(&Request::Leave { broker }, |response| {
            matches!(response, Response::Removed)
        })
        .await
        .map(drop)
    }

    /// Returns when the group has a leader that knows the address of this broker.
    ///
    /// # Errors
    /// [`ControlError::DuplicateBrokerId`], or [`ControlError::NotApplied`] if the cluster's
    /// feature level is above `supported`.
    pub(crate) async fn join(&self, supported: FeatureRange) -> Result<(), ControlError> {
        let broker = u32::try_from(self.node).unwrap_or(u32::MAX);
        let join = Request::Join {
            broker,
            address: self.peers.advertised.clone(),
            feature_level_max: supported.max.0,
        };
        // This broker learns the membership only when its own log has reached that entry.
        let is_done = |response: &Response| match response {
            Response::Joined => self.members.nodes().contains_key(&self.node),
            other => matches!(other, Response::FeatureLevelRequired(_)),
        };
        match self.call_leader(&join, is_done).await? {
            Response::FeatureLevelRequired(level) => {
                Err(ControlError::NotApplied(ApplyError::IncompatibleBroker {
                    broker: BrokerId(broker),
                    supported,
                    level: FeatureLevel(level),
                }))
            }
            _ => Ok(()),
        }
    }

    /// Sends `request` to the leader, retrying until `is_done` accepts the response.
    async fn call_leader(
        &self,
        request: &Request,
        is_done: impl Fn(&Response) -> bool,
    ) -> Result<Response, ControlError> {
        let mut logged_at = Instant::now();
        let mut duplicate_since = None;
        let mut attempt = 0_usize;
        let mut redirect = None;
        loop {
            // Following a redirect must not skip an address of the rotation.
            let step = usize::from(redirect.is_none());
            let response = self.call_once(request, attempt, redirect.take()).await;
            if is_done(&response) {
                return Ok(response);
            }
            attempt += step;
            let is_duplicate = matches!(response, Response::DuplicateBrokerId);
            let reason = match response {
                Response::Joined => String::from("catching up with the metadata log"),
                Response::NotLeader(leader) => {
                    // The others may still name this broker's previous process as their leader.
                    redirect = leader.filter(|address| *address != self.peers.advertised);
                    String::from("no controller elected yet")
                }
                Response::Failed(reason) => reason,
                Response::DuplicateBrokerId => {
                    String::from("another process is using this broker id")
                }
                _ => String::from("unexpected response type"),
            };
            let since = *duplicate_since.get_or_insert_with(Instant::now);
            if !is_duplicate {
                duplicate_since = None;
            } else if since.elapsed() >= DUPLICATE_TIMEOUT {
                return Err(ControlError::DuplicateBrokerId(self.node));
            }
            if logged_at.elapsed() >= LOG_INTERVAL {
                logged_at = Instant::now();
                let nodes = self.members.nodes().into_iter();
                let members: Vec<String> = nodes
                    .map(|(id, node)| format!("{id}@{}", node.addr))
                    .collect();
                tracing::info!(
                    reason,
                    ?members,
                    "waiting for the control plane: a majority of the voters must be running"
                );
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Rotates through the peers that may know the leader. The leader contacts only members, so a
    /// removed broker has to search for it.
    fn next_peer_address(&self, attempt: usize) -> Option<String> {
        let others = self.admission.addresses();
        others
            .iter()
            .nth(attempt / 2 % others.len().max(1))
            .cloned()
    }

    async fn call_once(
        &self,
        request: &Request,
        attempt: usize,
        redirect: Option<String>,
    ) -> Response {
        let leader = self.raft.metrics().borrow_watched().current_leader;
        if leader == Some(self.node) {
            let address = self.peers.advertised.clone();
            return self.members.join(self.node, address).await;
        }
        let nodes = self.members.nodes();
        let known = leader.and_then(|leader| nodes.get_key_value(&leader));
        // The stored vote of a member that receives no appends may name a leader that is long gone.
        let tries_known = attempt.is_multiple_of(2);
        let client = match (redirect, known) {
            (None, Some((id, node))) if tries_known => {
                self.network
                    .member_client(*id, node, ConnectionKind::Consensus)
            }
            (redirect, _) => redirect
                .or_else(|| self.next_peer_address(attempt))
                .and_then(|address| self.network.client(&address, ConnectionKind::Consensus)),
        };
        match client {
            Some(client) => match client.call(request, JOIN_TIMEOUT).await {
                Ok(response) => response,
                Err(error) => Response::Failed(error.to_string()),
            },
            None => Response::NotLeader(None),
        }
    }
}
