//! Several cores, each of its own broker, on disks and a network in memory, and a control plane that is
//! prompt: what it records every running broker hears at once, unless a test keeps it from it.

mod clients;
mod description;

use std::boxed::Box;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::string::{String, ToString};
use std::vec::Vec;

use super::harness::{OFFSETS, ORDERS, partition};
use crate::core_state::{CoreSettings, CoreState};
use crate::disk::OperationId;
use crate::effect::{Effect, Effects, Event, Report};
use crate::identity::{BrokerId, CoreIndex, LeaderEpoch, LogId, PartitionId, ProcessId, TopicId};
use crate::log::tests::disk::Disk;
use crate::log::tests::random::Random;
use crate::metadata::decisions::{BrokerStart, begin_log, start_broker};
use crate::metadata::{
    DEFAULT_TENANT, ElectionBegun, Image, LeaderAppointed, MetadataRecord, OFFSETS_TOPIC, Office,
    PartitionAssignment, Partitioner, ReplicaAssignment, TopicCreated, TopicSettings, VoterSet,
    fence_quorum,
};
use crate::replica::Replica;
use crate::replication::{PeerMessage, Promised, ReplicaReport};
use crate::request::{Answer, RequestId};
use crate::time::{Monotonic, Now, Wall};

pub use clients::{publish, publish_as};

const CORE: CoreIndex = CoreIndex(0);

/// The partition that most tests are about.
pub fn orders() -> PartitionId {
    partition(ORDERS, 0)
}

/// The first log of a partition on a broker.
pub fn log_of(topic: TopicId, broker: u32) -> LogId {
    let mut id = [broker as u8; 16];
    id[0] = topic.0[0];
    LogId(id)
}

struct Node {
    core: Option<Box<CoreState>>,
    disks: BTreeMap<PartitionId, Disk>,
    operations: BTreeMap<OperationId, PartitionId>,
    answers: BTreeMap<RequestId, Answer>,
    settings: CoreSettings,
    /// How many records it has heard.
    heard: usize,
    /// Its disks complete nothing.
    is_stalled: bool,
    /// It hears no records.
    is_deaf: bool,
}

pub struct Cluster {
    nodes: BTreeMap<u32, Node>,
    pub image: Image,
    records: Vec<MetadataRecord>,
    pub messages: VecDeque<(u32, u32, PeerMessage)>,
    /// Links, from and to, that lose what they are given.
    cut: BTreeSet<(u32, u32)>,
    pub reports: Vec<(u32, Report)>,
    pub told: Vec<(u32, LogId, ReplicaReport)>,
    /// Whether elections end by themselves.
    pub appoints: bool,
    /// What new topics are set to.
    pub topic: TopicSettings,
    /// Whether a log that has forgotten gets a successor.
    pub replaces: bool,
    requests: u64,
    now_ms: u64,
    processes: u16,
    logs: u8,
}

impl Cluster {
    /// Three brokers in three zones, which keep `orders` of one partition, led by the first.
    pub fn new() -> Self {
        Self::with(3, &[(ORDERS, "orders")], |_| {})
    }

    pub fn with(
        brokers: u32,
        topics: &[(TopicId, &str)],
        change: impl Fn(&mut CoreSettings),
    ) -> Self {
        let mut cluster = Self::empty(brokers, change);
        for (topic, name) in topics {
            cluster.create(*topic, name, &[1, 2, 3]);
        }
        cluster.run();
        cluster
    }

    /// Brokers without topics.
    pub fn empty(brokers: u32, change: impl Fn(&mut CoreSettings)) -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            image: Image::new(),
            records: Vec::new(),
            messages: VecDeque::new(),
            cut: BTreeSet::new(),
            reports: Vec::new(),
            told: Vec::new(),
            appoints: true,
            topic: TopicSettings::default(),
            replaces: false,
            requests: 0,
            now_ms: 1_000_000,
            processes: 0,
            logs: 100,
        };
        for broker in 1..=brokers {
            let mut settings = CoreSettings::new(BrokerId(broker), CORE);
            change(&mut settings);
            let node = Node {
                core: None,
                disks: BTreeMap::new(),
                operations: BTreeMap::new(),
                answers: BTreeMap::new(),
                settings,
                heard: 0,
                is_stalled: false,
                is_deaf: false,
            };
            cluster.nodes.insert(broker, node);
            cluster.start(broker);
        }
        cluster
    }

    /// A topic of one partition, led by the first of these brokers.
    pub fn create(&mut self, topic: TopicId, name: &str, brokers: &[u32]) {
        let replica = |broker: &u32| ReplicaAssignment {
            broker: BrokerId(*broker),
            log_id: log_of(topic, *broker),
            core: CORE,
        };
        self.commit(MetadataRecord::TopicCreated(TopicCreated {
            topic,
            tenant: String::from(DEFAULT_TENANT),
            name: name.to_string(),
            partitioner: Partitioner::Murmur2,
            slots: 64,
            internal: name == OFFSETS_TOPIC,
            settings: self.topic.clone(),
            partitions: std::vec![PartitionAssignment {
                leader: BrokerId(brokers[0]),
                replicas: brokers.iter().map(replica).collect(),
            }],
        }));
    }

    pub fn now(&self) -> Now {
        Now {
            monotonic: Monotonic(self.now_ms * 1_000),
            wall: Wall(self.now_ms),
        }
    }

    /// The broker's process starts.
    pub fn start(&mut self, broker: u32) {
        self.processes += 1;
        let mut process = [1; 16];
        process[..2].copy_from_slice(&self.processes.to_be_bytes());
        let process = ProcessId(process);
        let start = BrokerStart {
            broker: BrokerId(broker),
            process,
            zone: broker.to_string(),
            cores: 1,
            addresses: Vec::new(),
        };
        for record in start_broker(&self.image, &start).unwrap() {
            self.commit(record);
        }
        let (now, image, heard) = (self.now(), self.image.clone(), self.records.len());
        let node = self.nodes.get_mut(&broker).unwrap();
        node.settings.process = process;
        node.heard = heard;
        let mut effects = Effects::new();
        let core = CoreState::new(node.settings.clone(), image, now, &mut effects);
        node.core = Some(Box::new(core));
        self.perform(broker, effects);
    }

    /// The process ends. What it had asked of its disks is not done, and what was on its way to it is lost.
    pub fn kill(&mut self, broker: u32) {
        let node = self.nodes.get_mut(&broker).unwrap();
        node.core = None;
        node.operations.clear();
        node.disks
            .values_mut()
            .for_each(|disk| disk.waiting.clear());
        self.messages.retain(|(_, to, _)| *to != broker);
    }

    pub fn restart(&mut self, broker: u32) {
        self.kill(broker);
        self.start(broker);
    }

    /// Whether the broker's disks complete what they are asked.
    pub fn stall(&mut self, broker: u32, is_stalled: bool) {
        self.nodes.get_mut(&broker).unwrap().is_stalled = is_stalled;
    }

    /// Whether the broker hears no records.
    pub fn deafen(&mut self, broker: u32, is_deaf: bool) {
        self.nodes.get_mut(&broker).unwrap().is_deaf = is_deaf;
        self.deliver_records();
    }

    /// Cuts a broker off from the others, or joins it to them.
    pub fn isolate(&mut self, broker: u32, is_isolated: bool) {
        let others: Vec<u32> = self.nodes.keys().copied().collect();
        for other in others {
            for link in [(broker, other), (other, broker)] {
                match is_isolated {
                    true => self.cut.insert(link),
                    false => self.cut.remove(&link),
                };
            }
        }
    }

    pub fn disk(&mut self, broker: u32, of: PartitionId) -> &mut Disk {
        self.nodes
            .get_mut(&broker)
            .unwrap()
            .disks
            .entry(of)
            .or_default()
    }

    pub fn core_mut(&mut self, broker: u32) -> &mut CoreState {
        self.nodes.get_mut(&broker).unwrap().core.as_mut().unwrap()
    }

    pub fn core(&self, broker: u32) -> &CoreState {
        self.nodes[&broker].core.as_ref().unwrap()
    }

    pub fn replica(&self, broker: u32, of: PartitionId) -> &Replica {
        let mut replicas = self.core(broker).replicas();
        replicas.find(|replica| replica.partition() == of).unwrap()
    }

    pub fn step(&mut self, broker: u32, event: Event) {
        let now = self.now();
        let node = self.nodes.get_mut(&broker).unwrap();
        let Some(core) = &mut node.core else {
            return;
        };
        let mut effects = Effects::new();
        core.step(event, now, &mut effects);
        self.perform(broker, effects);
    }

    fn perform(&mut self, broker: u32, effects: Effects) {
        for effect in effects {
            let node = self.nodes.get_mut(&broker).unwrap();
            match effect {
                Effect::Disk {
                    operation,
                    ref request,
                    ..
                } => {
                    let owner = request.partition();
                    node.operations.insert(operation, owner);
                    let mut one = std::vec![effect];
                    node.disks.entry(owner).or_default().take(&mut one);
                }
                Effect::Reply { id, answer } => {
                    assert!(node.answers.insert(id, answer).is_none());
                }
                Effect::Propose(MetadataRecord::LogBegun {
                    partition,
                    log_id,
                    maker,
                }) => {
                    let begun = begin_log(&self.image, partition, log_id, maker);
                    let begun = begun.unwrap_or_default();
                    begun.into_iter().for_each(|record| self.commit(record));
                }
                Effect::Propose(record) => self.commit(record),
                Effect::Send {
                    broker: to,
                    message,
                    ..
                } => {
                    if !self.cut.contains(&(broker, to.0)) {
                        self.messages.push_back((broker, to.0, message));
                    }
                }
                Effect::TellControl(partition, log_id, report) => {
                    self.told.push((broker, log_id, report.clone()));
                    self.control(broker, partition, log_id, &report);
                }
                Effect::Report(report) => self.reports.push((broker, report)),
            }
        }
    }

    /// Records what somebody says, and lets everyone hear it.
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
                let next = self.records.get(node.heard).cloned();
                let Some(record) = next.filter(|_| node.core.is_some() && !node.is_deaf) else {
                    break;
                };
                node.heard += 1;
                self.step(broker, Event::Metadata(record));
            }
        }
    }

    /// The smallest control plane that there can be: it appoints the largest of a fence quorum's answers.
    fn control(&mut self, _from: u32, id: PartitionId, log_id: LogId, report: &ReplicaReport) {
        match report {
            ReplicaReport::Promised(_) if self.appoints => self.appoint(id),
            ReplicaReport::Established { epoch } => {
                let epochs = std::vec![(id, *epoch)];
                self.commit(MetadataRecord::EpochsEstablished(epochs));
                self.remove_struck(id);
            }
            ReplicaReport::CaughtUp { learner, .. } if self.replaces => {
                self.replace_struck(id, *learner);
            }
            ReplicaReport::Forgot { log_id: forgotten } => {
                let _ = log_id;
                self.commit(MetadataRecord::LogStruck {
                    partition: id,
                    log_id: *forgotten,
                });
                if self.replaces {
                    self.add_successor(id, *forgotten);
                }
            }
            _ => {}
        }
    }

    fn add_successor(&mut self, id: PartitionId, forgotten: LogId) {
        let partition = self.image.partition(id).unwrap();
        let Some(broker) = partition.replica_of(forgotten).map(|it| it.broker) else {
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

    /// The learner gets the vote of the log that its broker had before.
    fn replace_struck(&mut self, id: PartitionId, learner: LogId) {
        let partition = self.image.partition(id).unwrap();
        let broker = partition.replica_of(learner).unwrap().broker;
        let voters = partition.voters(VoterSet::Elected);
        let is_former = |log: LogId| partition.replica_of(log).unwrap().broker == broker;
        let voters: Vec<LogId> = voters
            .map(|voter| voter.log_id)
            .map(|log| if is_former(log) { learner } else { log })
            .collect();
        if !partition.is_pending() && partition.office != Office::Vacant {
            self.elect_with(id, voters);
        }
    }

    fn remove_struck(&mut self, id: PartitionId) {
        let partition = self.image.partition(id).unwrap();
        let gone = partition.replicas.iter();
        let gone = gone.filter(|replica| replica.struck && !replica.votes.any());
        let gone: Vec<LogId> = gone.map(|replica| replica.log_id).collect();
        for log_id in gone {
            self.commit(MetadataRecord::ReplicaRemoved {
                partition: id,
                log_id,
            });
        }
    }

    /// The newest answers to the election that is under way.
    pub fn promises(&self, id: PartitionId) -> BTreeMap<LogId, Promised> {
        let partition = self.image.partition(id).unwrap();
        let epoch = partition.leader_epoch;
        let counts = |log| {
            let known = partition.replica_of(log);
            known.is_some_and(|replica| !replica.struck)
        };
        let answers = self
            .told
            .iter()
            .filter_map(|(_, log_id, report)| match report {
                ReplicaReport::Promised(promised) if promised.epoch == epoch && counts(*log_id) => {
                    Some((*log_id, *promised))
                }
                _ => None,
            });
        answers.collect()
    }

    fn appoint(&mut self, id: PartitionId) {
        let partition = self.image.partition(id).unwrap().clone();
        let promises = self.promises(id);
        let is_fenced = [VoterSet::Established, VoterSet::Appointed]
            .into_iter()
            .all(|set| {
                let voters: Vec<LogId> = partition.voters(set).map(|voter| voter.log_id).collect();
                let answered = voters.iter().filter(|log| promises.contains_key(log));
                answered.count() >= fence_quorum(voters.len())
            });
        let best = promises
            .iter()
            .max_by_key(|(_, promise)| (promise.history_epoch, promise.durable_end));
        let (Some((log_id, _)), true, Office::Vacant) = (best, is_fenced, partition.office) else {
            return;
        };
        let log_id = *log_id;
        self.appoint_log(id, log_id);
    }

    /// Gives the election to a log that has promised.
    pub fn appoint_log(&mut self, id: PartitionId, log_id: LogId) {
        let promise = self.promises(id)[&log_id];
        let partition = self.image.partition(id).unwrap();
        let broker = partition.replica_of(log_id).unwrap().broker;
        self.commit(MetadataRecord::LeadersAppointed(std::vec![
            LeaderAppointed {
                partition: id,
                epoch: promise.epoch,
                broker,
                log_id,
                process: promise.process,
                without_promises: false,
            }
        ]));
    }

    /// Begins an election with the present voters.
    pub fn elect(&mut self, id: PartitionId) {
        let partition = self.image.partition(id).unwrap();
        let voters = partition.voters(VoterSet::Elected);
        let voters = voters.map(|voter| voter.log_id).collect();
        self.elect_with(id, voters);
    }

    pub fn elect_with(&mut self, id: PartitionId, voters: Vec<LogId>) {
        let epoch = self.image.partition(id).unwrap().leader_epoch;
        self.commit(MetadataRecord::ElectionsBegun(std::vec![ElectionBegun {
            partition: id,
            epoch: LeaderEpoch(epoch.0 + 1),
            voters,
        }]));
    }

    /// Completes one disk request, if one waits.
    pub fn complete_one(&mut self) -> bool {
        let busy = self.nodes.iter_mut().find_map(|(broker, node)| {
            let is_on = !node.is_stalled && node.core.is_some();
            let mut disks = node.disks.iter_mut().filter(|_| is_on);
            let (owner, disk) = disks.find(|(_, disk)| !disk.waiting.is_empty())?;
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

    /// Completes any disk request that waits.
    pub fn complete_any(&mut self, random: &mut Random) {
        let mut waiting = Vec::new();
        for (broker, node) in self.nodes.iter().filter(|(_, node)| node.core.is_some()) {
            for (owner, disk) in &node.disks {
                waiting.extend((0..disk.waiting.len()).map(|at| (*broker, *owner, at)));
            }
        }
        if waiting.is_empty() {
            return;
        }
        let (broker, owner, at) = waiting[random.below(waiting.len() as u64) as usize];
        let node = self.nodes.get_mut(&broker).unwrap();
        let (operation, result) = node.disks.get_mut(&owner).unwrap().complete(at);
        node.operations.remove(&operation);
        self.step(broker, Event::Disk { operation, result });
    }

    /// Delivers any message: late, again, or never.
    pub fn deliver_any(&mut self, random: &mut Random) {
        if self.messages.is_empty() {
            return;
        }
        let at = match random.below(4) {
            0 => random.below(self.messages.len() as u64) as usize,
            _ => 0,
        };
        let fate = random.below(40);
        let (_, to, message) = match fate {
            0 => self.messages[at].clone(),
            _ => self.messages.remove(at).unwrap(),
        };
        if fate != 1 {
            self.step(to, Event::Peer(message));
        }
    }

    /// Power fails on a broker.
    pub fn crash(&mut self, broker: u32, random: &mut Random) {
        let node = self.nodes.get_mut(&broker).unwrap();
        node.core = None;
        node.operations.clear();
        node.disks.values_mut().for_each(|disk| disk.crash(random));
    }

    pub fn is_up(&self, broker: u32) -> bool {
        self.nodes[&broker].core.is_some()
    }

    /// Time passes, and nothing else.
    pub fn tick(&mut self, ms: u64) {
        self.now_ms += ms;
        let brokers: Vec<u32> = self.nodes.keys().copied().collect();
        for broker in brokers {
            self.step(broker, Event::Tick);
        }
    }

    /// How many logs stopped because somebody asked them to take back what was committed.
    pub fn condemned(&self) -> usize {
        let is_it = |report: &Report| matches!(report, Report::LogStopped(_, what) if what.contains("asks for a cut"));
        let reports = self.reports.iter();
        reports.filter(|(_, report)| is_it(report)).count()
    }

    pub fn reports_of_stopped(&self) -> Vec<&(u32, Report)> {
        let is_it = |report: &Report| matches!(report, Report::LogStopped(..));
        let reports = self.reports.iter();
        reports.filter(|(_, report)| is_it(report)).collect()
    }

    /// Delivers the oldest message.
    pub fn deliver_one(&mut self) -> bool {
        let Some((_, to, message)) = self.messages.pop_front() else {
            return false;
        };
        self.step(to, Event::Peer(message));
        true
    }

    /// Lets everything happen that happens without time.
    pub fn run(&mut self) {
        for _ in 0..200_000 {
            if !self.complete_one() && !self.deliver_one() {
                return;
            }
        }
        panic!("a cluster that never rests");
    }

    /// So much time passes, and every broker ticks when it wants to.
    pub fn pass_ms(&mut self, ms: u64) {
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

    /// End and history of a broker's log.
    pub fn log(&self, broker: u32) -> (u64, Vec<(u32, u64)>) {
        let log = &self.replica(broker, orders()).log;
        let history = log.history();
        let history = history.map(|entry| (entry.epoch.0, entry.first_offset.0));
        (log.end().0, history.collect())
    }

    /// Asserts that all brokers have the same log, durably.
    pub fn assert_alike(&self) {
        let brokers: Vec<u32> = self.nodes.keys().copied().collect();
        let first = self.log(brokers[0]);
        for broker in brokers {
            assert_eq!(self.log(broker), first, "broker {broker}");
            let log = &self.replica(broker, orders()).log;
            assert_eq!(log.durable_end(), log.end(), "broker {broker}");
        }
    }
}

/// The topic that keeps groups.
pub const GROUPS: (TopicId, &str) = (OFFSETS, OFFSETS_TOPIC);
