//! Opening the control plane, and what others do with it.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use corelog_engine::identity::{BrokerId, ProcessId, TopicId};
use corelog_engine::metadata::{Broker, Image, MetadataRecord, Refusal};
use openraft::{BasicNode, Config, Raft, SnapshotPolicy};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::admission::{Admission, MemberState};
use crate::belonging::{self, Newcomer, PeerOptions};
use crate::callers::Callers;
use crate::counters::FaultCounters;
use crate::database::Release;
use crate::discovery;
use crate::error::ControlError;
use crate::exchange::{Question, Reply};
use crate::hello::{Caller, Lane};
use crate::line::Identity;
use crate::log_storage::LogStorage;
use crate::members::{Candidate, Members};
use crate::network::Network;
use crate::proposer::{Proposer, Wish};
use crate::quorum::{self, QuorumDescription};
use crate::server::{Inbound, Server};
use crate::state_machine::{AppliedIndex, Following, Shared};
use crate::store::Store;
use crate::types::Group;
use crate::validation::Receiver;

/// Name of the redb file within the directory.
pub const METADATA_FILE_NAME: &str = "metadata.redb";

/// Entries that the log keeps before its snapshot, for brokers that are behind: one that needs the snapshot itself
/// has to start again.
const ENTRIES_KEPT: u64 = 100_000;

/// A group of one elects itself at once; this long it may take to say that something is wrong.
const ELECTION_WAIT: Duration = Duration::from_secs(30);

/// What the control plane does for others. Behind a pointer consensus is compiled once, with this crate, and not again in each
/// that waits for it.
pub type Work<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// How the control plane runs.
#[derive(Clone, Debug)]
pub struct ControlOptions {
    /// Where the metadata is kept; made if it is not there.
    pub directory: PathBuf,
    /// This broker.
    pub broker: BrokerId,
    /// A snapshot is taken, and the log before it removed, after this many entries.
    pub snapshot_entries: u64,
    /// Entries that a member of a cluster keeps before its snapshot.
    pub entries_kept: u64,
    /// Receives the counts of faults.
    pub counters: Arc<FaultCounters>,
    /// Most proposals that may wait.
    pub proposals_waiting_max: usize,
    /// Most applied records that may wait for one follower.
    pub records_waiting_max: usize,
    /// How it reaches other brokers; `None`: it is a group of one.
    pub peers: Option<PeerOptions>,
}

impl ControlOptions {
    /// The usual ones.
    pub fn new(directory: impl Into<PathBuf>, broker: BrokerId) -> Self {
        Self {
            directory: directory.into(),
            broker,
            snapshot_entries: 5_000,
            entries_kept: ENTRIES_KEPT,
            counters: Arc::default(),
            proposals_waiting_max: 16_384,
            records_waiting_max: 16_384,
            peers: None,
        }
    }
}

/// The control plane of one broker; clones are handles to the same. Dropping all of them without
/// [`Control::shutdown`] loses nothing.
#[derive(Clone)]
pub struct Control {
    raft: Raft<Group>,
    shared: Shared,
    wishes: mpsc::Sender<Wish>,
    overloads: Arc<AtomicU64>,
    records_waiting_max: usize,
    tasks: Arc<Vec<JoinHandle<()>>>,
    release: Release,
    members: Members,
    network: Network,
    peers: Option<(Caller, mpsc::Sender<Inbound>)>,
    leader: watch::Receiver<Option<BrokerId>>,
    /// Owned by the tasks, so that a remaining handle does not keep the store open after a shutdown.
    admission: Weak<Admission>,
}

impl Control {
    /// Opens the metadata of a broker. One that is new makes a group of one, or joins the group that its options
    /// name.
    ///
    /// Alone, it comes back when everything that was ever answered is in the image. One of several comes back when
    /// somebody leads the group, and what was answered may still be on its way: it is in the image once something that
    /// this broker proposes is. A member whose store is corrupt or rolled back is rebuilt from the others first.
    ///
    /// # Errors
    /// [`ControlError::InUse`], [`ControlError::OtherBroker`], [`ControlError::Decode`] (also for what
    /// a newer build has written), [`ControlError::Storage`], [`ControlError::Unreachable`],
    /// [`ControlError::Corrupt`], [`ControlError::Doubled`].
    pub fn open(options: ControlOptions) -> Work<'static, Result<Self, ControlError>> {
        Box::pin(Self::open_group(options))
    }

    async fn open_group(mut options: ControlOptions) -> Result<Self, ControlError> {
        let Store {
            database,
            state_machine,
            member,
        } = Store::open(&options).await?;
        if let Some(peers) = &mut options.peers {
            peers.join.extend(member.seeds.iter().cloned());
        }
        let has_seeds = options.peers.as_ref().is_some_and(|it| !it.join.is_empty());
        if !has_seeds
            && (!member.seeds.is_empty() || database.must_join().map_err(ControlError::Storage)?)
        {
            let remedy = "this broker must rejoin its cluster: set `join`";
            return Err(ControlError::Unreachable(remedy.into()));
        }
        let log = LogStorage(database.clone());
        let release = log.0.release();
        let shared = state_machine.shared();
        let node = u64::from(options.broker.0);
        let config = Arc::new(config(&options)?);
        let identity = options.peers.as_ref();
        let identity = identity.map(|peers| Arc::new(peers.identity(options.broker)));
        let network = Network::new(identity.clone(), Arc::clone(&options.counters));
        let raft = Raft::new(node, config, network.clone(), log, state_machine)
            .await
            .map_err(stopped)?;
        let voters_max = options.peers.as_ref().map_or(1, |peers| peers.voters_max);
        let members = Members::new(raft.clone(), voters_max, network.acknowledged.clone());
        let mut tasks = Vec::new();
        let (peers, admission) = match (&options.peers, identity) {
            (Some(peers), Some(identity)) => {
                let is_new = !raft.is_initialized().await.map_err(stopped)?;
                let takes_part = Arc::new(AtomicBool::new(false));
                let admission = Arc::new(Admission::new(
                    node,
                    peers,
                    raft.clone(),
                    database.clone(),
                    &network,
                    member,
                ));
                let server = Server {
                    raft: raft.clone(),
                    members: members.clone(),
                    identity: Arc::clone(&identity),
                    inbound: peers.inbound.clone(),
                    takes_part: Arc::clone(&takes_part),
                    callers: Callers::default(),
                    admission: Arc::clone(&admission),
                    receiver: Arc::new(Mutex::new(Receiver::new(raft.clone(), database))),
                    counters: Arc::clone(&options.counters),
                };
                let listener = belonging::listen(peers.listen).await?;
                tasks.push(tokio::spawn(server.run(listener)));
                let newcomer = Newcomer {
                    raft: &raft,
                    members: &members,
                    network: &network,
                    node,
                    peers,
                    admission: &admission,
                };
                let recorded = members.nodes().into_values().map(|node| node.addr);
                let candidates = recorded.chain(peers.join.iter().cloned()).collect();
                if !is_new {
                    let search = discovery::run(
                        raft.clone(),
                        Arc::clone(&identity),
                        peers.advertised.clone(),
                        candidates,
                    );
                    tasks.push(tokio::spawn(search));
                }
                let mut joined = newcomer.prepare(is_new).await;
                if joined.is_ok() {
                    takes_part.store(true, Ordering::Release);
                    tasks.push(tokio::spawn(Arc::clone(&admission).run()));
                    joined = newcomer.belong().await;
                }
                if let Err(error) = joined {
                    tasks.iter().for_each(JoinHandle::abort);
                    raft.shutdown().await.map_err(stopped)?;
                    let seeds = admission.addresses().into_iter().collect();
                    drop(admission);
                    release.wait().await?;
                    return match error {
                        ControlError::RolledBack(_) => Self::rebuild(options, seeds).await,
                        error => Err(error),
                    };
                }
                admission.on_joined();
                (
                    Some((own_caller(&identity), peers.inbound.clone())),
                    Some(admission),
                )
            }
            _ => {
                lead(&raft, node).await?;
                (None, None)
            }
        };
        let (wishes, waiting) = mpsc::channel(options.proposals_waiting_max);
        let proposer = Proposer::new(raft.clone(), network.clone(), shared.clone(), waiting);
        tasks.push(tokio::spawn(proposer.run()));
        let (led_by, leader) = watch::channel(None);
        tasks.push(tokio::spawn(belonging::watch_leader(raft.clone(), led_by)));
        Ok(Self {
            raft,
            shared,
            wishes,
            overloads: Arc::default(),
            records_waiting_max: options.records_waiting_max,
            tasks: Arc::new(tasks),
            release,
            members,
            network,
            peers,
            leader,
            admission: admission.as_ref().map(Arc::downgrade).unwrap_or_default(),
        })
    }

    /// Replaces the store of a rolled-back member that the group has removed, and joins again.
    async fn rebuild(options: ControlOptions, seeds: Vec<String>) -> Result<Self, ControlError> {
        let member = MemberState {
            seeds,
            has_stale_replicas: true,
            ..MemberState::default()
        };
        Store::replace(&options, member).await?;
        options.counters.rollbacks.fetch_add(1, Ordering::Relaxed);
        Self::open(options).await
    }

    /// Whether the data directory was rolled back, so that its partition replicas may lack acknowledged records. Stays
    /// true, across restarts, until [`Control::clear_stale_replicas`].
    pub fn has_stale_replicas(&self) -> bool {
        self.admission
            .upgrade()
            .is_some_and(|admission| admission.stored().has_stale_replicas)
    }

    /// Records durably that the stale replicas are marked as lost in the metadata.
    ///
    /// # Errors
    /// [`ControlError::Storage`].
    pub async fn clear_stale_replicas(&self) -> Result<(), ControlError> {
        match self.admission.upgrade() {
            Some(admission) => {
                admission
                    .update(|stored| stored.has_stale_replicas = false)
                    .await
            }
            None => Ok(()),
        }
    }

    /// Who leads the group, as far as this broker has heard; it also says when that changes.
    pub fn leader(&self) -> watch::Receiver<Option<BrokerId>> {
        self.leader.clone()
    }

    /// Comes back if the group ends here by itself, which it does after a failure only.
    pub fn failed(&self) -> impl Future<Output = ControlError> + use<> {
        let mut leader = self.leader();
        let admission = self.admission.clone();
        async move {
            while leader.changed().await.is_ok() {}
            let failure = admission
                .upgrade()
                .and_then(|admission| admission.take_failure());
            failure.unwrap_or_else(|| {
                stopped("it has failed; look for errors of the disk that holds the metadata")
            })
        }
    }

    /// Lets those brokers vote that stand in different zones and live, if this one leads the group. Of those that are
    /// `gone`, their processes have ended: whoever was decommissioned belongs to the group no more.
    pub fn spread_voters<'a>(&'a self, gone: &'a HashMap<BrokerId, ProcessId>) -> Work<'a, ()> {
        Box::pin(self.choose_voters(gone))
    }

    async fn choose_voters(&self, gone: &HashMap<BrokerId, ProcessId>) {
        let leader = *self.leader.borrow();
        let is_leader = self.peers.as_ref().map(|(own, _)| own.broker) == leader;
        if is_leader && leader.is_some() {
            let candidates: Vec<Candidate> = self.read(|image| {
                let candidate = |(id, broker): (BrokerId, &Broker)| Candidate {
                    broker: u64::from(id.get()),
                    zone: broker.zone.clone(),
                    is_live: !broker.fenced,
                    has_left: broker.has_left() && broker.process == gone.get(&id).copied(),
                };
                image.brokers().map(candidate).collect()
            });
            self.members.spread_voters(&candidates).await;
        }
    }

    /// The brokers of the group with where they are reached, and whether they vote.
    pub fn members(&self) -> Vec<(BrokerId, String, bool)> {
        let voters = self.members.voters();
        let nodes = self.members.nodes().into_iter();
        let member = |(id, node): (u64, openraft::BasicNode)| {
            let broker = BrokerId(u32::try_from(id).unwrap_or(u32::MAX));
            (broker, node.addr, voters.contains(&id))
        };
        nodes.map(member).collect()
    }

    /// Says something to a broker of the group, this one included, and waits for its answer. The group only carries
    /// it.
    ///
    /// # Errors
    /// [`ControlError::Unreachable`]: it may have been heard all the same.
    pub async fn ask(
        &self,
        broker: BrokerId,
        content: Vec<u8>,
        patience: Duration,
    ) -> Result<Vec<u8>, ControlError> {
        let unreachable =
            |why: String| ControlError::Unreachable(format!("broker {broker}: {why}"));
        let Some((own, inbound)) = &self.peers else {
            return Err(unreachable("the group has one member".into()));
        };
        if own.broker == broker {
            let (answer, answered) = oneshot::channel();
            let letter = Inbound::Letter {
                from: *own,
                content,
                answer,
            };
            let heard = async {
                inbound.send(letter).await.map_err(stopped)?;
                answered.await.map_err(stopped)
            };
            let late = |_| unreachable("it did not answer in time".into());
            return tokio::time::timeout(patience, heard).await.map_err(late)?;
        }
        let nodes = self.members.nodes();
        let id = u64::from(broker.get());
        let line = nodes
            .get(&id)
            .and_then(|node| self.network.member_line(id, node, Lane::Messages));
        let line = line.ok_or_else(|| unreachable("it does not belong to the group".into()))?;
        match line.ask(&Question::Letter(content), patience).await {
            Ok(Reply::Letter(answer)) => Ok(answer),
            Ok(_) => Err(unreachable("it answered something else".into())),
            Err(error) => Err(unreachable(error.to_string())),
        }
    }

    /// Topics that were deleted while this broker was down, or just before: something of them may be left here. They are
    /// told once.
    pub fn take_deleted_topics(&self) -> Vec<TopicId> {
        self.shared.take_gone()
    }

    /// The replication progress of the metadata log, from the leader.
    ///
    /// # Errors
    /// [`ControlError::Unreachable`] if no leader has a quorum.
    pub fn describe_quorum(&self) -> Work<'_, Result<QuorumDescription, ControlError>> {
        Box::pin(quorum::describe(&self.raft, &self.network))
    }

    /// Reads the image as it is applied now.
    pub fn read<T>(&self, read: impl FnOnce(&Image) -> T) -> T {
        self.shared.read(read)
    }

    /// Says how far the log is applied, and when it goes on.
    pub fn applied(&self) -> watch::Receiver<AppliedIndex> {
        self.shared.applied()
    }

    /// A copy of the image, and every record after it.
    pub fn follow(&self) -> Following {
        self.shared.follow(self.records_waiting_max)
    }

    /// How many entries the log keeps; a snapshot removes those before it.
    pub fn log_entries_kept(&self) -> u64 {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let end = metrics.last_log_index.map_or(0, |index| index + 1);
        let start = metrics.purged.map_or(0, |log_id| log_id.index + 1);
        end.saturating_sub(start)
    }

    /// How many proposals have been turned away with [`ControlError::Overloaded`].
    pub fn overloads(&self) -> u64 {
        self.overloads.load(Ordering::Relaxed)
    }

    /// Stores records; comes back when they are durable and applied. They stand in one entry, in
    /// order; the first that does not fit the image ends them, those before it stand.
    ///
    /// # Errors
    /// See [`ControlError`].
    pub async fn propose(
        &self,
        records: Vec<MetadataRecord>,
    ) -> Result<AppliedIndex, ControlError> {
        let decided = self.decide(move |_| Ok((records, ()))).await;
        decided.map(|(index, ())| index)
    }

    /// Runs a decision on the image that has every record proposed before, stores its records, and
    /// comes back with what else it gave when they are durable and applied. Decisions run one after
    /// another and must not block.
    ///
    /// # Errors
    /// [`ControlError::Refused`] with the decision's refusal; else see [`ControlError`].
    pub async fn decide<T, F>(&self, decision: F) -> Result<(AppliedIndex, T), ControlError>
    where
        T: Send + 'static,
        F: FnOnce(&Image) -> Result<(Vec<MetadataRecord>, T), Refusal> + Send + 'static,
    {
        let (give, given) = oneshot::channel();
        let (answer, answered) = oneshot::channel();
        let wish = Wish {
            decision: Box::new(move |image| {
                let (records, value) = decision(image)?;
                // Whoever asked may have gone; the decision stands all the same.
                let _ = give.send(value);
                Ok(records)
            }),
            answer,
        };
        self.wishes.try_send(wish).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                self.overloads.fetch_add(1, Ordering::Relaxed);
                ControlError::Overloaded
            }
            mpsc::error::TrySendError::Closed(_) => stopped("it was shut down"),
        })?;
        let index = answered.await.map_err(stopped)??;
        Ok((index, given.await.map_err(stopped)?))
    }

    /// Ends it in order; afterwards the metadata may be opened again. Proposals that wait get
    /// [`ControlError::Stopped`].
    ///
    /// # Errors
    /// [`ControlError::Stopped`] if it had ended by a failure.
    pub fn shutdown(self) -> Work<'static, Result<(), ControlError>> {
        Box::pin(self.end())
    }

    async fn end(self) -> Result<(), ControlError> {
        self.tasks.iter().for_each(JoinHandle::abort);
        self.release.hurry();
        self.shared.dismiss_followers();
        self.raft.shutdown().await.map_err(stopped)?;
        let release = self.release.clone();
        drop(self);
        release.wait().await
    }
}

pub(crate) fn stopped(error: impl std::fmt::Display) -> ControlError {
    ControlError::Stopped(error.to_string())
}

/// How this broker says things to itself.
fn own_caller(identity: &Identity) -> Caller {
    Caller {
        cluster: identity.cluster,
        broker: identity.broker,
        process: identity.process,
        lane: Lane::Messages,
    }
}

/// Heartbeats go to nobody in a group of one; a slow tick keeps an idle broker idle.
fn config(options: &ControlOptions) -> Result<Config, ControlError> {
    let is_alone = options.peers.is_none();
    let (heartbeat, election, entries_kept) = match is_alone {
        true => (1_000, (3_000, 6_000), 0),
        // Another one leads after the longest of these times and one between the two: 0.75 to 1 s.
        false => (100, (250, 500), options.entries_kept),
    };
    let config = Config {
        cluster_name: "corelog".to_string(),
        heartbeat_interval: heartbeat,
        election_timeout_min: election.0,
        election_timeout_max: election.1,
        // Includes a sync on the receiver, for which the default of 200 ms is too short.
        install_snapshot_timeout: 10_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_entries),
        max_in_snapshot_log_to_keep: entries_kept,
        // A member of a cluster campaigns only after `Admission` has checked it.
        enable_elect: is_alone,
        ..Config::default()
    };
    config.validate().map_err(stopped)
}

/// Becomes the leader and waits until everything committed before is applied.
async fn lead(raft: &Raft<Group>, node: u64) -> Result<(), ControlError> {
    if raft.is_initialized().await.map_err(stopped)? {
        let voters = raft.with_raft_state(|state| {
            let membership = state.membership_state.effective();
            membership.voter_ids().collect::<Vec<u64>>()
        });
        let members = voters.await.map_err(stopped)?;
        if members.len() > 1 {
            return Err(ControlError::Unreachable(format!(
                "brokers {members:?} lead this cluster together: set peer_listen and cluster_secret_file"
            )));
        }
        if !members.contains(&node) {
            return Err(ControlError::OtherBroker {
                broker: node,
                members,
            });
        }
        raft.trigger().elect().await.map_err(stopped)?;
    } else {
        let members = BTreeMap::from([(node, BasicNode::default())]);
        raft.initialize(members).await.map_err(stopped)?;
    }
    let wait = raft.wait(Some(ELECTION_WAIT));
    wait.current_leader(node, "a group of one leads itself")
        .await
        .map_err(stopped)?;
    raft.ensure_linearizable().await.map_err(stopped)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, EntryPayload};

    use super::*;
    use crate::database::Database;
    use crate::entry_bytes;
    use crate::types::{Entry, LogId, Proposal};

    /// Consensus reads everything that it has to apply at once.
    #[tokio::test]
    async fn a_start_applies_a_log_of_many_thousand_entries() {
        let name = format!("corelog-control-many-{}", std::process::id());
        let directory = std::env::temp_dir().join(name);
        let _ = std::fs::remove_dir_all(&directory);
        let options = ControlOptions::new(&directory, BrokerId(1));
        let control = Control::open(options.clone()).await.unwrap();
        let first = control.applied().borrow().0 + 1;
        control.shutdown().await.unwrap();
        let database = Database::open(&directory.join(METADATA_FILE_NAME)).unwrap();
        let leader = database.vote().unwrap().unwrap().leader_id;
        let encode = |index| {
            let entry = Entry {
                log_id: LogId::new(CommittedLeaderId::new(leader.term, leader.node_id), index),
                payload: EntryPayload::Normal(Proposal::default()),
            };
            (index, entry_bytes::encode(&entry).unwrap())
        };
        let entries: Vec<_> = (first..first + 20_000).map(encode).collect();
        database.append(&entries).unwrap();
        let release = database.release();
        drop(database);
        release.wait().await.unwrap();
        let control = Control::open(options).await.unwrap();
        assert!(control.applied().borrow().0 >= first + 20_000 - 1);
        let _ = std::fs::remove_dir_all(&directory);
    }
}
