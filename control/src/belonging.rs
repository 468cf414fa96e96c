//! How a broker comes to belong to its group, and how it follows who leads it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corelog_engine::identity::{BrokerId, ClusterId, ProcessId};
use openraft::{BasicNode, Raft, RaftMetrics};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::admission::Admission;
use crate::discovery::AddressBook;
use crate::error::ControlError;
use crate::exchange::{Question, Reply};
use crate::hello::{Lane, Secret};
use crate::line::{Identity, connect, handshake_error};
use crate::members::Members;
use crate::network::Network;
use crate::proposer::LEADER_PATIENCE;
use crate::server::Inbound;
use crate::types::Group;

/// Whoever is to take this broker in has to have its whole log sent by then.
const JOIN_PATIENCE: Duration = Duration::from_secs(60);

/// Somebody who could not be reached, or does not lead, is asked again after this long.
const AGAIN: Duration = Duration::from_millis(100);

/// Another process under this broker's number may be ending; after this long it is not.
pub(crate) const DOUBLED_PATIENCE: Duration = Duration::from_secs(10);

/// How often a start that waits for others says so.
const TOLD_EVERY: Duration = Duration::from_secs(5);

/// Whoever leads and has not heard a majority for this long does not count as leader any more, in milliseconds. Others have
/// elected another one by then, if they can.
const MAJORITY_SILENCE_MS: u64 = 2_000;

/// An address that is in use is tried again for this long: the process before this one may still be ending.
const ADDRESS_PATIENCE: Duration = Duration::from_secs(5);

/// How a broker's control plane reaches others, and they it.
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// Where it listens.
    pub listen: SocketAddr,
    /// Where others reach it: host and port.
    pub advertised: String,
    /// What all brokers of the cluster know.
    pub secret: Secret,
    /// The cluster.
    pub cluster: ClusterId,
    /// This start of the broker.
    pub process: ProcessId,
    /// Where to ask to be taken in; empty for the first broker of a cluster. Also used to find members whose addresses changed.
    pub join: Vec<String>,
    /// Most brokers that vote on metadata: one, three or five.
    pub voters_max: usize,
    /// Makes what is used once.
    pub random_id: fn() -> [u8; 16],
    /// Takes what other brokers say.
    pub inbound: mpsc::Sender<Inbound>,
}

impl PeerOptions {
    pub(crate) fn identity(&self, broker: BrokerId) -> Identity {
        Identity {
            secret: self.secret.clone(),
            cluster: self.cluster,
            broker,
            process: self.process,
            random_id: self.random_id,
            discovered: AddressBook::default(),
        }
    }
}

pub(crate) async fn listen(address: SocketAddr) -> Result<TcpListener, ControlError> {
    let until = Instant::now() + ADDRESS_PATIENCE;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return Ok(listener),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < until => {
                sleep(AGAIN).await;
            }
            Err(error) => {
                let what = format!("listening for other brokers at {address}: {error}");
                return Err(ControlError::Unreachable(what));
            }
        }
    }
}

/// The cluster that the brokers at these addresses belong to. Waits until that cluster has a quorum, because a cluster
/// without one may be recovered under a new id.
///
/// # Errors
/// [`ControlError::Unreachable`] if one refuses this broker: that does not pass.
pub async fn cluster_of(
    addresses: &[String],
    broker: BrokerId,
    secret: &Secret,
    random_id: fn() -> [u8; 16],
) -> Result<ClusterId, ControlError> {
    let identity = Identity {
        secret: secret.clone(),
        cluster: ClusterId::ZERO,
        broker,
        process: ProcessId::ZERO,
        random_id,
        discovered: AddressBook::default(),
    };
    let mut told = Instant::now();
    loop {
        for address in addresses {
            let connected = connect(address, &identity, Lane::Consensus);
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
                Ok(Err(error)) if handshake_error(&error).is_some() => {
                    return Err(ControlError::Unreachable(format!("{address}: {error}")));
                }
                Ok(Err(_)) | Err(_) => {}
            }
        }
        if told.elapsed() >= TOLD_EVERY {
            told = Instant::now();
            tracing::info!(
                ?addresses,
                "waiting for a broker of the cluster that has a quorum"
            );
        }
        sleep(AGAIN).await;
    }
}

/// Whether the broker at `address`, or its leader, can commit an empty entry.
async fn has_quorum(address: &str, identity: Identity) -> bool {
    let network = Network::new(Some(Arc::new(identity)), Arc::default());
    let propose = |address: &str| {
        let line = network.line(address, Lane::Consensus);
        async {
            line?
                .ask(&Question::Propose(Vec::new()), LEADER_PATIENCE)
                .await
                .ok()
        }
    };
    let reply = match propose(address).await {
        Some(Reply::ElsewhereLed(Some(leader))) => propose(&leader).await,
        reply => reply,
    };
    matches!(reply, Some(Reply::Proposed { .. }))
}

/// A broker that starts.
pub(crate) struct Newcomer<'a> {
    pub(crate) raft: &'a Raft<Group>,
    pub(crate) members: &'a Members,
    pub(crate) network: &'a Network,
    pub(crate) node: u64,
    pub(crate) peers: &'a PeerOptions,
    pub(crate) admission: &'a Admission,
}

impl Newcomer<'_> {
    /// Returns when this broker may take part in Raft. One with an empty store may once no member has its id.
    ///
    /// # Errors
    /// [`ControlError::RolledBack`] after the group has removed this member, whose store must then be replaced;
    /// [`ControlError::Doubled`], [`ControlError::Stopped`].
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
        if self.peers.join.is_empty() {
            let own = BasicNode::new(&self.peers.advertised);
            let first = BTreeMap::from([(self.node, own)]);
            let begun = self.raft.initialize(first).await;
            begun.map_err(|error| ControlError::Stopped(error.to_string()))?;
        } else {
            self.leave().await?;
        }
        self.admission.admit_new().await
    }

    async fn leave(&self) -> Result<(), ControlError> {
        let broker = u32::try_from(self.node).unwrap_or(u32::MAX);
        self.ask_leader(&Question::Forget { broker }, |reply| {
            matches!(reply, Reply::Forgotten)
        })
        .await
    }

    /// Returns when the group has a leader that knows the address of this broker.
    ///
    /// # Errors
    /// [`ControlError::Doubled`].
    pub(crate) async fn belong(&self) -> Result<(), ControlError> {
        let broker = u32::try_from(self.node).unwrap_or(u32::MAX);
        let join = Question::Join {
            broker,
            address: self.peers.advertised.clone(),
        };
        // Until the log has come so far, this broker does not know the others.
        let is_known = |reply: &Reply| {
            matches!(reply, Reply::Joined) && self.members.nodes().contains_key(&self.node)
        };
        self.ask_leader(&join, is_known).await
    }

    /// Asks whoever leads the group, until the answer is the one that is awaited.
    async fn ask_leader(
        &self,
        question: &Question,
        is_done: impl Fn(&Reply) -> bool,
    ) -> Result<(), ControlError> {
        let mut told = Instant::now();
        let mut doubled = None;
        let mut asked = 0_usize;
        let mut elsewhere = None;
        loop {
            // Following a redirect must not skip an address of the rotation.
            let step = usize::from(elsewhere.is_none());
            let reply = self.ask_once(question, asked, elsewhere.take()).await;
            if is_done(&reply) {
                return Ok(());
            }
            asked += step;
            let is_doubled = matches!(reply, Reply::Doubled);
            let why = match reply {
                Reply::Joined => String::from("the log is on its way"),
                Reply::ElsewhereLed(leader) => {
                    // The others may still name this broker's previous process as their leader.
                    elsewhere = leader.filter(|address| *address != self.peers.advertised);
                    String::from("nobody leads the control plane yet")
                }
                Reply::Failed(why) => why,
                Reply::Doubled => String::from("another process runs under this broker's number"),
                _ => String::from("another answer"),
            };
            let since = *doubled.get_or_insert_with(Instant::now);
            if !is_doubled {
                doubled = None;
            } else if since.elapsed() >= DOUBLED_PATIENCE {
                return Err(ControlError::Doubled(self.node));
            }
            if told.elapsed() >= TOLD_EVERY {
                told = Instant::now();
                let nodes = self.members.nodes().into_iter();
                let members: Vec<String> = nodes
                    .map(|(id, node)| format!("{id}@{}", node.addr))
                    .collect();
                tracing::info!(
                    why,
                    ?members,
                    "waiting for the control plane: a majority of the voters must be running"
                );
            }
            sleep(AGAIN).await;
        }
    }

    /// One that may know who leads: somebody tells a member, but nobody tells one that has left the group.
    fn other_address(&self, asked: usize) -> Option<String> {
        let others = self.admission.addresses();
        others.iter().nth(asked / 2 % others.len().max(1)).cloned()
    }

    async fn ask_once(
        &self,
        question: &Question,
        asked: usize,
        elsewhere: Option<String>,
    ) -> Reply {
        let leader = self.raft.metrics().borrow().current_leader;
        if leader == Some(self.node) {
            let address = self.peers.advertised.clone();
            return self.members.join(self.node, address).await;
        }
        let nodes = self.members.nodes();
        let known = leader.and_then(|leader| nodes.get_key_value(&leader));
        // The stored vote of a member that receives no appends may name a leader that is long gone.
        let known = known.filter(|_| asked.is_multiple_of(2));
        let line = match (elsewhere, known) {
            (None, Some((id, node))) => self.network.member_line(*id, node, Lane::Consensus),
            (elsewhere, _) => elsewhere
                .or_else(|| self.other_address(asked))
                .and_then(|address| self.network.line(&address, Lane::Consensus)),
        };
        match line {
            Some(line) => match line.ask(question, JOIN_PATIENCE).await {
                Ok(reply) => reply,
                Err(error) => Reply::Failed(error.to_string()),
            },
            None => Reply::ElsewhereLed(None),
        }
    }
}

fn has_others(metrics: &RaftMetrics<u64, BasicNode>) -> bool {
    metrics.membership_config.voter_ids().nth(1).is_some()
}

/// Who leads the group, as far as this member knows. One that leads and has not heard a majority of late does not know:
/// others may have elected another one, and nothing that it decides comes to be.
pub(crate) fn leader(metrics: &RaftMetrics<u64, BasicNode>) -> Option<BrokerId> {
    let is_own = metrics.current_leader == Some(metrics.id);
    let silence_ms = metrics.millis_since_quorum_ack.unwrap_or(0);
    if is_own && has_others(metrics) && silence_ms > MAJORITY_SILENCE_MS {
        return None;
    }
    let leader = metrics.current_leader?;
    u32::try_from(leader).ok().map(BrokerId)
}

/// Tells who leads the group whenever that changes.
pub(crate) async fn watch_leader(raft: Raft<Group>, led_by: watch::Sender<Option<BrokerId>>) {
    let mut metrics = raft.metrics();
    let silence = Duration::from_millis(MAJORITY_SILENCE_MS);
    loop {
        let leader = leader(&metrics.borrow_and_update());
        led_by.send_if_modified(|known| {
            let is_news = *known != leader;
            *known = leader;
            is_news
        });
        // Whoever leads says something all the time. If not, it stands still, perhaps because its disk is full.
        match timeout(silence, metrics.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => {
                let is_own = {
                    let metrics = metrics.borrow();
                    metrics.current_leader == Some(metrics.id) && has_others(&metrics)
                };
                if is_own {
                    led_by.send_if_modified(|known| known.take().is_some());
                }
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        }
    }
}
