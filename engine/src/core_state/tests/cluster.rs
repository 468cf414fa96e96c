//! A test cluster of single-core brokers with in-memory disks and network. Metadata records reach
//! every running broker immediately, unless a test pauses their delivery.

mod clients;
mod description;

use std::boxed::Box;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::string::{String, ToString};
use std::vec::Vec;

use super::harness::{OFFSETS, ORDERS, partition, settings_change};
use crate::controller::{BrokerStart, initialize_log, start_broker};
use crate::core_state::{CoreSettings, CoreState};
use crate::disk::OperationId;
use crate::drive::{DriveStatus, Transfer};
use crate::effect::{CallId, Effect, Effects, Event, Report};
use crate::ids::{BrokerId, CoreIndex, IncarnationId, LeaderEpoch, LogId, PartitionId, TopicId};
use crate::metadata::{
    ElectionStarted, Image, LeaderAssigned, Leadership, MetadataRecord, OFFSETS_TOPIC,
    PartitionAssignment, Partitioner, ReplicaAssignment, TopicCreated, TopicSettings, VoterSet,
    fence_quorum,
};
use crate::partition::Replica;
use crate::partition::protocol::{PeerMessage, Promised, ReplicaReport};
use crate::request::{RequestId, RequestResult};
use crate::tenant::DEFAULT_TENANT;
use crate::tests::disk::Disk;
use crate::tests::rng::Rng;
use crate::time::{Monotonic, Now, Wall};

pub use clients::{fetch, publish, publish_as};

const CORE: CoreIndex = CoreIndex(0);

/// The partition that most tests use.
pub fn orders() -> PartitionId {
    partition(ORDERS, 0)
}

/// The initial log ID of a topic's replica on a broker.
pub fn log_of(topic: TopicId, broker: u32) -> LogId {
    let mut id = [broker as u8; 16];
    id[0] = topic.0[0];
    LogId(id)
}

struct Node {
    core: Option<Box<CoreState>>,
    disks: BTreeMap<PartitionId, Disk>,
    operations: BTreeMap<OperationId, PartitionId>,
    responses: BTreeMap<RequestId, RequestResult>,
    settings: CoreSettings,
    /// Number of metadata records applied.
    applied_records: usize,
    /// Disk requests do not complete.
    is_stalled: bool,
    /// Metadata records are not delivered.
    is_metadata_paused: bool,
}

pub struct Cluster {
    nodes: BTreeMap<u32, Node>,
    pub image: Image,
    records: Vec<MetadataRecord>,
    pub messages: VecDeque<(u32, u32, PeerMessage)>,
    /// Directed links (from, to) that drop all messages.
    blocked_links: BTreeSet<(u32, u32)>,
    pub reports: Vec<(u32, Report)>,
    /// Requests to other partitions, to which the test responds.
    pub calls: Vec<(u32, CallId)>,
    /// Steps of moves between drives, to which the test responds.
    pub transfers: Vec<(u32, Transfer)>,
    pub controller_reports: Vec<(u32, LogId, ReplicaReport)>,
    /// Whether elections complete automatically.
    pub auto_assign_leaders: bool,
    /// Settings for new topics.
    pub topic_settings: TopicSettings,
    /// Whether lost replicas are replaced automatically.
    pub auto_replace_lost: bool,
    /// Whether the proposals that mark a log as initialized are lost.
    pub drops_initializations: bool,
    requests: u64,
    now_ms: u64,
    incarnations: u16,
    logs: u8,
}

impl Cluster {
    /// Three brokers in three zones, with the single-partition topic `orders` led by broker 1.
    pub fn new() -> Self {
        Self::with(3, &[(ORDERS, "orders")], |_| {})
    }

    pub fn with(
        brokers: u32,
        topics: &[(TopicId, &str)],
        configure: impl Fn(&mut CoreSettings),
    ) -> Self {
        let mut cluster = Self::empty(brokers, configure);
        for (topic, name) in topics {
            cluster.create_topic(*topic, name, &[1, 2, 3]);
        }
        cluster.run();
        cluster
    }

    /// Three brokers without topics, each with two drives.
    pub fn with_two_drives() -> Self {
        let status = DriveStatus {
            spare_bytes: 1 << 40,
            ..DriveStatus::default()
        };
        Self::empty(3, |settings| {
            settings.drives.statuses = std::vec![status; 2]
        })
    }

    /// Brokers without topics.
    pub fn empty(brokers: u32, configure: impl Fn(&mut CoreSettings)) -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            image: Image::new(),
            records: Vec::new(),
            messages: VecDeque::new(),
            blocked_links: BTreeSet::new(),
            reports: Vec::new(),
            calls: Vec::new(),
            transfers: Vec::new(),
            controller_reports: Vec::new(),
            auto_assign_leaders: true,
            topic_settings: TopicSettings::default(),
            auto_replace_lost: false,
            drops_initializations: false,
            requests: 0,
            now_ms: 1_000_000,
            incarnations: 0,
            logs: 100,
        };
        for broker in 1..=brokers {
            let mut settings = CoreSettings::new(BrokerId(broker), CORE);
            configure(&mut settings);
            let node = Node {
                core: None,
                disks: BTreeMap::new(),
                operations: BTreeMap::new(),
                responses: BTreeMap::new(),
                settings,
                applied_records: 0,
                is_stalled: false,
                is_metadata_paused: false,
            };
            cluster.nodes.insert(broker, node);
            cluster.start(broker);
        }
        cluster
    }

    /// Creates a single-partition topic led by the first of `brokers`.
    pub fn create_topic(&mut self, topic: TopicId, name: &str, brokers: &[u32]) {
        let replica = |broker: &u32| ReplicaAssignment {
            broker: BrokerId(*broker),
            log_id: log_of(topic, *broker),
            core: CORE,
        };
        self.commit(MetadataRecord::TopicCreated(TopicCreated {
            topic,
            tenant: String::from(DEFAULT_TENANT),
            tenant_id: None,
            name: name.to_string(),
            partitioner: Partitioner::Murmur2,
            slots: 64,
            internal: name == OFFSETS_TOPIC,
            settings: self.topic_settings.clone(),
            partitions: std::vec![PartitionAssignment {
                leader: BrokerId(brokers[0]),
                replicas: brokers.iter().map(replica).collect(),
            }],
        }));
    }

    /// Adds a learner to a partition.
    pub fn add_replica(&mut self, partition: PartitionId, broker: u32, log_id: LogId) {
        self.commit(MetadataRecord::ReplicaAdded {
            replaces: None,
            partition,
            replica: ReplicaAssignment {
                broker: BrokerId(broker),
                log_id,
                core: CORE,
            },
        });
    }

    pub fn now(&self) -> Now {
        Now::new(Monotonic(self.now_ms * 1_000), Wall(self.now_ms))
    }

    /// Starts a new incarnation of the broker.
    pub fn start(&mut self, broker: u32) {
        self.incarnations += 1;
        let mut incarnation = [1; 16];
        incarnation[..2].copy_from_slice(&self.incarnations.to_be_bytes());
        let incarnation = IncarnationId(incarnation);
        let start = BrokerStart {
            broker: BrokerId(broker),
            incarnation,
            zone: broker.to_string(),
            cores: 1,
            addresses: Vec::new(),
        };
        for record in start_broker(&self.image, &start).unwrap() {
            self.commit(record);
        }
        let now = self.now();
        let image = self.image.clone();
        let applied_records = self.records.len();
        let node = self.nodes.get_mut(&broker).unwrap();
        node.settings.incarnation = incarnation;
        node.applied_records = applied_records;
        let mut effects = Effects::new();
        let core = CoreState::new(node.settings.clone(), image, now, &mut effects);
        node.core = Some(Box::new(core));
        self.apply_effects(broker, effects);
    }

    /// Kills the broker, dropping its pending disk requests and inbound messages.
    pub fn kill(&mut self, broker: u32) {
        let node = self.nodes.get_mut(&broker).unwrap();
        node.core = None;
        node.operations.clear();
        node.disks
            .values_mut()
            .for_each(|disk| disk.pending.clear());
        self.messages.retain(|(_, to, _)| *to != broker);
    }

    pub fn restart(&mut self, broker: u32) {
        self.kill(broker);
        self.start(broker);
    }

    /// Stalls or resumes the broker's disks.
    pub fn stall(&mut self, broker: u32, is_stalled: bool) {
        self.nodes.get_mut(&broker).unwrap().is_stalled = is_stalled;
    }

    /// Pauses or resumes metadata delivery to the broker.
    pub fn pause_metadata(&mut self, broker: u32, is_metadata_paused: bool) {
        self.nodes.get_mut(&broker).unwrap().is_metadata_paused = is_metadata_paused;
        self.deliver_records();
    }

    /// Disconnects the broker from its peers, or reconnects it.
    pub fn isolate(&mut self, broker: u32, is_isolated: bool) {
        let others: Vec<u32> = self.nodes.keys().copied().collect();
        for other in others {
            for link in [(broker, other), (other, broker)] {
                if is_isolated {
                    self.blocked_links.insert(link)
                } else {
                    self.blocked_links.remove(&link)
                };
            }
        }
    }

    pub fn disk(&mut self, broker: u32, partition_id: PartitionId) -> &mut Disk {
        self.nodes
            .get_mut(&broker)
            .unwrap()
            .disks
            .entry(partition_id)
            .or_default()
    }

    pub fn core_mut(&mut self, broker: u32) -> &mut CoreState {
        self.nodes.get_mut(&broker).unwrap().core.as_mut().unwrap()
    }

    pub fn core(&self, broker: u32) -> &CoreState {
        self.nodes[&broker].core.as_ref().unwrap()
    }

    pub fn replica(&self, broker: u32, partition_id: PartitionId) -> &Replica {
        let mut replicas = self.core(broker).replicas();
        replicas
            .find(|replica| replica.partition() == partition_id)
            .unwrap()
    }

    pub fn step(&mut self, broker: u32, event: Event) {
        let now = self.now();
        let node = self.nodes.get_mut(&broker).unwrap();
        let Some(core) = &mut node.core else {
            return;
        };
        let mut effects = Effects::new();
        core.step(event, now, &mut effects);
        self.apply_effects(broker, effects);
    }

    fn apply_effects(&mut self, broker: u32, mut effects: Effects) {
        for effect in effects.drain() {
            let node = self.nodes.get_mut(&broker).unwrap();
            match effect {
                Effect::Disk(issued) => {
                    let owner = issued.request.partition();
                    node.operations.insert(issued.operation, owner);
                    node.disks.entry(owner).or_default().submit(issued);
                }
                Effect::Reply { id, response } => {
                    assert!(node.responses.insert(id, response).is_none());
                }
                Effect::Propose(MetadataRecord::LogInitialized { .. })
                    if self.drops_initializations => {}
                Effect::Propose(MetadataRecord::LogInitialized {
                    partition,
                    log_id,
                    creator,
                    proposer,
                }) => {
                    let records = initialize_log(&self.image, partition, log_id, creator, proposer);
                    let records = records.unwrap_or_default();
                    records.into_iter().for_each(|record| self.commit(record));
                }
                Effect::Propose(record) => self.commit(record),
                Effect::Send {
                    broker: to,
                    message,
                    ..
                } => {
                    if !self.blocked_links.contains(&(broker, to.0)) {
                        self.messages.push_back((broker, to.0, message));
                    }
                }
                Effect::Call { id, .. } => self.calls.push((broker, id)),
                // The store of a tiered topic never responds.
                Effect::Store { .. } if self.topic_settings.is_tiered() => {}
                Effect::Transfer(transfer) => self.transfers.push((broker, transfer)),
                Effect::CreateDeadLetterTopic(_) | Effect::Store { .. } | Effect::Notify(..) => {
                    unreachable!("the test has no share groups, no store and no watchers")
                }
                Effect::ReportToController(partition, log_id, report) => {
                    self.controller_reports
                        .push((broker, log_id, report.clone()));
                    self.on_replica_report(broker, partition, log_id, &report);
                }
                Effect::Report(report) => self.reports.push((broker, report)),
            }
        }
    }

    /// Changes settings of the topic `orders`, and lets the brokers apply them.
    pub fn configure(&mut self, values: &[(&str, &str)]) {
        self.commit(settings_change(&self.image, ORDERS, values));
        self.run();
    }

    /// Commits a metadata record and delivers it to the brokers.
    pub fn commit(&mut self, record: MetadataRecord) {
        if self.image.apply(&record).is_ok() {
            self.records.push(record);
            self.deliver_records();
        }
    }

    fn deliver_records(&mut self) {
        let brokers: Vec<u32> = self.nodes.keys().copied().collect();
        for broker in brokers {
            loop {
                let node = self.nodes.get_mut(&broker).unwrap();
                let next = self.records.get(node.applied_records).cloned();
                if node.core.is_none() || node.is_metadata_paused {
                    break;
                }
                let Some(record) = next else {
                    break;
                };
                node.applied_records += 1;
                self.step(broker, Event::Metadata(record));
            }
        }
    }

    /// A minimal controller. It elects the most up-to-date log once a fence quorum has promised.
    fn on_replica_report(
        &mut self,
        _from: u32,
        id: PartitionId,
        log_id: LogId,
        report: &ReplicaReport,
    ) {
        match report {
            ReplicaReport::Promised(_) if self.auto_assign_leaders => self.try_assign_leader(id),
            ReplicaReport::Established { epoch } => {
                let epochs = std::vec![(id, *epoch)];
                self.commit(MetadataRecord::EpochsEstablished(epochs));
                self.remove_lost_replicas(id);
            }
            ReplicaReport::CaughtUp { learner, .. } if self.auto_replace_lost => {
                self.replace_lost_voter(id, *learner);
            }
            ReplicaReport::LogLost { log_id: lost } => {
                let _ = log_id;
                self.commit(MetadataRecord::LogMarkedLost {
                    partition: id,
                    log_id: *lost,
                    keeps_last_voter: false,
                });
                if self.auto_replace_lost {
                    self.add_replacement(id, *lost);
                }
            }
            _ => {}
        }
    }

    fn add_replacement(&mut self, id: PartitionId, lost: LogId) {
        let partition = self.image.partition(id).unwrap();
        let Some(broker) = partition.replica_of(lost).map(|replica| replica.broker) else {
            return;
        };
        if partition.replica_on(broker).is_none() {
            self.logs += 1;
            self.commit(MetadataRecord::ReplicaAdded {
                replaces: None,
                partition: id,
                replica: ReplicaAssignment {
                    broker,
                    log_id: LogId([self.logs; 16]),
                    core: CORE,
                },
            });
        }
    }

    /// Promotes the learner in place of the lost voter on the same broker.
    fn replace_lost_voter(&mut self, id: PartitionId, learner: LogId) {
        let partition = self.image.partition(id).unwrap();
        let broker = partition.replica_of(learner).unwrap().broker;
        let voters = partition.voters(VoterSet::Elected);
        let is_replaced = |log: LogId| partition.replica_of(log).unwrap().broker == broker;
        let voters: Vec<LogId> = voters
            .map(|voter| voter.log_id)
            .map(|log| if is_replaced(log) { learner } else { log })
            .collect();
        if !partition.is_pending() && partition.leadership != Leadership::Vacant {
            self.elect_with(id, voters);
        }
    }

    fn remove_lost_replicas(&mut self, id: PartitionId) {
        let partition = self.image.partition(id).unwrap();
        let removable = partition.replicas.iter();
        let removable = removable.filter(|replica| replica.marked_lost && !replica.votes.any());
        let removable: Vec<LogId> = removable.map(|replica| replica.log_id).collect();
        for log_id in removable {
            self.commit(MetadataRecord::ReplicaRemoved {
                partition: id,
                log_id,
            });
        }
    }

    /// The latest promise of each log in the current election.
    pub fn promises(&self, id: PartitionId) -> BTreeMap<LogId, Promised> {
        let partition = self.image.partition(id).unwrap();
        let epoch = partition.leader_epoch;
        let is_eligible = |log| {
            let metadata = partition.replica_of(log);
            metadata.is_some_and(|replica| !replica.marked_lost)
        };
        let responses =
            self.controller_reports
                .iter()
                .filter_map(|(_, log_id, report)| match report {
                    ReplicaReport::Promised(promised)
                        if promised.epoch == epoch && is_eligible(*log_id) =>
                    {
                        Some((*log_id, *promised))
                    }
                    _ => None,
                });
        responses.collect()
    }

    fn try_assign_leader(&mut self, id: PartitionId) {
        let partition = self.image.partition(id).unwrap().clone();
        let promises = self.promises(id);
        let is_fenced = [VoterSet::Established, VoterSet::Assigned]
            .into_iter()
            .all(|set| {
                let voters: Vec<LogId> = partition.voters(set).map(|voter| voter.log_id).collect();
                let responded = voters.iter().filter(|log| promises.contains_key(log));
                responded.count() >= fence_quorum(voters.len())
            });
        let best = promises
            .iter()
            .max_by_key(|(_, promise)| (promise.history_epoch, promise.durable_end));
        let (Some((log_id, _)), true, Leadership::Vacant) = (best, is_fenced, partition.leadership)
        else {
            return;
        };
        let log_id = *log_id;
        self.assign_leader(id, log_id);
    }

    /// Assigns leadership to a log that has promised.
    pub fn assign_leader(&mut self, id: PartitionId, log_id: LogId) {
        let promise = self.promises(id)[&log_id];
        let partition = self.image.partition(id).unwrap();
        let broker = partition.replica_of(log_id).unwrap().broker;
        self.commit(MetadataRecord::LeadersAssigned(std::vec![LeaderAssigned {
            partition: id,
            epoch: promise.epoch,
            broker,
            log_id,
            incarnation: promise.incarnation,
            without_promises: false,
            log_start: None,
        }]));
    }

    /// Starts an election with the current voters.
    pub fn elect(&mut self, id: PartitionId) {
        let partition = self.image.partition(id).unwrap();
        let voters = partition.voters(VoterSet::Elected);
        let voters = voters.map(|voter| voter.log_id).collect();
        self.elect_with(id, voters);
    }

    pub fn elect_with(&mut self, id: PartitionId, voters: Vec<LogId>) {
        let epoch = self.image.partition(id).unwrap().leader_epoch;
        self.commit(MetadataRecord::ElectionsStarted(std::vec![
            ElectionStarted {
                partition: id,
                epoch: LeaderEpoch(epoch.0 + 1),
                voters,
            }
        ]));
    }

    /// Completes one pending disk request. Returns `false` if there is none.
    pub fn complete_one(&mut self) -> bool {
        let busy = self.nodes.iter_mut().find_map(|(broker, node)| {
            if node.is_stalled || node.core.is_none() {
                return None;
            }
            let mut disks = node.disks.iter_mut();
            let (owner, disk) = disks.find(|(_, disk)| !disk.pending.is_empty())?;
            let (operation, result) = disk.complete(0);
            assert_eq!(node.operations.remove(&operation), Some(*owner));
            Some((*broker, operation, result))
        });
        let Some((broker, operation, result)) = busy else {
            return false;
        };
        self.step(broker, Event::Disk { operation, result });
        true
    }

    /// Completes a random pending disk request.
    pub fn complete_any(&mut self, random: &mut Rng) {
        let mut waiting = Vec::new();
        for (broker, node) in self.nodes.iter().filter(|(_, node)| node.core.is_some()) {
            for (owner, disk) in &node.disks {
                waiting.extend((0..disk.pending.len()).map(|index| (*broker, *owner, index)));
            }
        }
        if waiting.is_empty() {
            return;
        }
        let (broker, owner, index) = waiting[random.below(waiting.len() as u64) as usize];
        let node = self.nodes.get_mut(&broker).unwrap();
        let (operation, result) = node.disks.get_mut(&owner).unwrap().complete(index);
        node.operations.remove(&operation);
        self.step(broker, Event::Disk { operation, result });
    }

    /// Delivers a message, with random reordering, duplication and loss.
    pub fn deliver_any(&mut self, random: &mut Rng) {
        if self.messages.is_empty() {
            return;
        }
        let index = match random.below(4) {
            0 => random.below(self.messages.len() as u64) as usize,
            _ => 0,
        };
        let roll = random.below(40);
        let (_, to, message) = match roll {
            0 => self.messages[index].clone(),
            _ => self.messages.remove(index).unwrap(),
        };
        if roll != 1 {
            self.step(to, Event::Peer(message));
        }
    }

    /// Simulates a power loss on the broker.
    pub fn crash(&mut self, broker: u32, random: &mut Rng) {
        let node = self.nodes.get_mut(&broker).unwrap();
        node.core = None;
        node.operations.clear();
        node.disks.values_mut().for_each(|disk| disk.crash(random));
    }

    pub fn is_up(&self, broker: u32) -> bool {
        self.nodes[&broker].core.is_some()
    }

    /// Advances the clock and ticks every broker, without completing I/O.
    pub fn tick(&mut self, ms: u64) {
        self.now_ms += ms;
        let brokers: Vec<u32> = self.nodes.keys().copied().collect();
        for broker in brokers {
            self.step(broker, Event::Tick);
        }
    }

    /// The number of logs that stopped because a leader required truncation of committed records.
    pub fn committed_truncation_attempts(&self) -> usize {
        let is_match = |report: &Report| matches!(report, Report::LogStopped(_, reason) if reason.contains("requires truncation"));
        let reports = self.reports.iter();
        reports.filter(|(_, report)| is_match(report)).count()
    }

    pub fn log_failure_reports(&self) -> Vec<&(u32, Report)> {
        let is_match = |report: &Report| matches!(report, Report::LogStopped(..));
        let reports = self.reports.iter();
        reports.filter(|(_, report)| is_match(report)).collect()
    }

    /// Delivers the oldest message.
    pub fn deliver_one(&mut self) -> bool {
        let Some((_, to, message)) = self.messages.pop_front() else {
            return false;
        };
        self.step(to, Event::Peer(message));
        true
    }

    /// Completes disk requests and delivers messages until idle, without advancing the clock.
    pub fn run(&mut self) {
        for _ in 0..200_000 {
            if !self.complete_one() && !self.deliver_one() {
                return;
            }
        }
        panic!("the cluster did not become idle");
    }

    /// Runs the cluster for `ms` milliseconds, ticking each broker when its timer is due.
    pub fn advance_ms(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while self.now_ms < until {
            self.now_ms += 5;
            let now = self.now().monotonic;
            let due = self.nodes.iter().filter(|(_, node)| {
                let core = node.core.as_ref();
                core.is_some_and(|core| core.next_wake() <= now)
            });
            let due: Vec<u32> = due.map(|(broker, _)| *broker).collect();
            for broker in due {
                self.step(broker, Event::Tick);
            }
            self.run();
        }
    }

    /// The end offset and epoch history of a broker's log.
    pub fn log(&self, broker: u32) -> (u64, Vec<(u32, u64)>) {
        let log = self.replica(broker, orders()).log();
        let history = log.history();
        let history = history.map(|entry| (entry.epoch.0, entry.first_offset.0));
        (log.end().0, history.collect())
    }

    /// Asserts that all logs are fully durable and have the same end offset and epoch history.
    pub fn assert_logs_match(&self) {
        let brokers: Vec<u32> = self.nodes.keys().copied().collect();
        let first = self.log(brokers[0]);
        for broker in brokers {
            assert_eq!(self.log(broker), first, "broker {broker}");
            let log = self.replica(broker, orders()).log();
            assert_eq!(log.durable_end(), log.end(), "broker {broker}");
        }
    }
}

/// The consumer offsets topic.
pub const GROUPS: (TopicId, &str) = (OFFSETS, OFFSETS_TOPIC);
