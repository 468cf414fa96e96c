//! A simulated cluster for controller tests: a metadata log, brokers with simplified replicas, and
//! a network that can delay or drop messages.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::replicas::Log;
use crate::controller::brokers::start_broker_with_levels;
use crate::controller::{
    AdminCommand, BrokerStart, Controller, ControllerEffect, ControllerEvent, ControllerSettings,
    TopicDefaults, TopicRequest, create_topic,
};
use crate::ids::{BrokerId, IncarnationId, LeaderEpoch, LogId, PartitionId};
use crate::metadata::{
    Applied, Durability, FeatureRange, Image, Leadership, MetadataRecord, Partition, VoterSet,
};
use crate::partition::protocol::{ControlRequest, ReplicaReport};
use crate::rejection::DetailedRejection;
use crate::tenant::DEFAULT_TENANT;
use crate::time::{Monotonic, Now, Wall};

/// Interval between broker heartbeats.
const HEARTBEAT_MS: u64 = 500;

/// Fault injection settings. The default injects no faults.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    /// Maximum message delay.
    pub(super) delay_ms: u64,
    /// Percentage of messages that are dropped.
    pub(super) loss_percent: u64,
    /// Percentage of ticks in which a replica or controller stalls.
    pub(super) stall_percent: u64,
}

/// A message on the simulated network.
#[derive(Debug)]
pub(super) enum Message {
    Proposal(Vec<MetadataRecord>),
    Report(PartitionId, LogId, ReplicaReport),
    Request(BrokerId, PartitionId, ControlRequest),
}

/// A controller and its position in the metadata log.
#[derive(Debug)]
pub(super) struct ControllerNode {
    pub(super) controller: Controller,
    applied: usize,
    pub(super) is_active: bool,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) now_ms: u64,
    /// Simulated time per tick: 5 ms, or 20 ms in long tests.
    pub(super) tick_ms: u64,
    pub(super) image: Image,
    pub(super) records: Vec<MetadataRecord>,
    pub(super) nodes: Vec<ControllerNode>,
    /// The incarnation of each running broker.
    pub(super) running: BTreeMap<BrokerId, IncarnationId>,
    /// Brokers that can reach only the controllers.
    pub(super) isolated: BTreeSet<BrokerId>,
    /// Brokers that replicate and send heartbeats, but apply no metadata.
    pub(super) without_metadata: BTreeSet<BrokerId>,
    /// Pairs of brokers that cannot replicate to each other, with the lower id first.
    pub(super) blocked_links: BTreeSet<(BrokerId, BrokerId)>,
    /// Disables the simulated replicas, so that the test sends all reports.
    pub(super) is_scripted: bool,
    /// If set, only the replicas of these partitions run in the next tick, which suits large clusters.
    pub(super) changed: Option<BTreeSet<PartitionId>>,
    /// The core count of brokers that start.
    pub(super) cores: u16,
    pub(super) faults: Faults,
    pub(super) logs: BTreeMap<LogId, Log>,
    pub(super) committed: BTreeMap<PartitionId, Rc<Vec<u64>>>,
    epochs: BTreeMap<PartitionId, LeaderEpoch>,
    leaders: BTreeMap<(PartitionId, LeaderEpoch), LogId>,
    in_flight: BTreeMap<(u64, u64), Message>,
    pub(super) proposals: usize,
    pub(super) requests: Vec<ControlRequest>,
    pub(super) responses: BTreeMap<u64, Result<(), DetailedRejection>>,
    pub(super) counter: u64,
    /// Whether voters have shared a zone while there were fewer than three zones.
    has_had_few_zones: bool,
    seed: u64,
}

impl World {
    /// Creates one broker per entry of `zones`, numbered from 1, and an active controller.
    pub(super) fn new(zones: &[&str]) -> Self {
        Self::with_settings(zones, ControllerSettings::default())
    }

    pub(super) fn with_settings(zones: &[&str], settings: ControllerSettings) -> Self {
        let mut world = Self {
            now_ms: 1_000,
            tick_ms: 5,
            image: Image::new(),
            records: Vec::new(),
            nodes: Vec::new(),
            running: BTreeMap::new(),
            isolated: BTreeSet::new(),
            without_metadata: BTreeSet::new(),
            blocked_links: BTreeSet::new(),
            is_scripted: false,
            changed: None,
            cores: 2,
            faults: Faults::default(),
            logs: BTreeMap::new(),
            committed: BTreeMap::new(),
            epochs: BTreeMap::new(),
            leaders: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            proposals: 0,
            requests: Vec::new(),
            responses: BTreeMap::new(),
            counter: 0,
            has_had_few_zones: false,
            seed: 0x9e37_79b9,
        };
        for (broker, zone) in (1..).zip(zones) {
            world.start_in_zone(BrokerId(broker), zone);
        }
        world.add_controller(settings);
        world.set_active(0, true);
        world
    }

    pub(super) fn set_seed(&mut self, seed: u64) {
        self.seed = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    }

    pub(super) fn random(&mut self, bound: u64) -> u64 {
        self.seed ^= self.seed << 13;
        self.seed ^= self.seed >> 7;
        self.seed ^= self.seed << 17;
        (self.seed >> 11) % bound.max(1)
    }

    /// Adds a standby controller.
    pub(super) fn add_controller(&mut self, settings: ControllerSettings) {
        self.nodes.push(ControllerNode {
            controller: Controller::new(settings, self.image.clone(), self.now()),
            applied: self.records.len(),
            is_active: false,
        });
    }

    pub(super) fn set_active(&mut self, index: usize, is_active: bool) {
        self.nodes[index].is_active = is_active;
        self.step(index, ControllerEvent::LeadershipChanged(is_active));
    }

    pub(super) fn now(&self) -> Now {
        Now::new(Monotonic(self.now_ms * 1_000), Wall(self.now_ms))
    }

    pub(super) fn next_id(&mut self) -> [u8; 16] {
        self.counter += 1;
        u128::from(self.counter).to_be_bytes()
    }

    pub(super) fn start_in_zone(&mut self, broker: BrokerId, zone: &str) {
        self.start_build(broker, zone, FeatureRange::SUPPORTED)
            .unwrap();
    }

    /// Starts a broker whose build supports the given feature levels.
    pub(super) fn start_build(
        &mut self,
        broker: BrokerId,
        zone: &str,
        levels: FeatureRange,
    ) -> Result<(), DetailedRejection> {
        let incarnation = IncarnationId(self.next_id());
        let start = BrokerStart {
            broker,
            incarnation,
            zone: zone.to_string(),
            cores: self.cores,
            addresses: Vec::new(),
        };
        let records = start_broker_with_levels(&self.image, &start, levels)?;
        self.append(records);
        self.running.insert(broker, incarnation);
        Ok(())
    }

    /// Restarts a broker.
    pub(super) fn start(&mut self, broker: u32) {
        let broker = BrokerId(broker);
        let zone = self.image.broker(broker).unwrap().zone.clone();
        self.start_in_zone(broker, &zone);
    }

    /// Kills a broker. With `reports_exit`, the controllers are notified immediately.
    pub(super) fn kill(&mut self, broker: u32, reports_exit: bool) {
        let broker = BrokerId(broker);
        let Some(incarnation) = self.running.remove(&broker) else {
            return;
        };
        for log in self.logs.values_mut().filter(|log| log.broker == broker) {
            log.leadership = None;
        }
        for index in 0..self.nodes.len() {
            if reports_exit {
                self.step(
                    index,
                    ControllerEvent::ProcessExited {
                        broker,
                        incarnation,
                    },
                );
            }
        }
    }

    /// Erases a broker's disk.
    pub(super) fn wipe(&mut self, broker: u32) {
        for log in self.logs.values_mut() {
            if log.broker == BrokerId(broker) {
                log.is_wiped = true;
                log.leadership = None;
            }
        }
    }

    /// Creates a topic from a list of brokers per partition, leader first.
    pub(super) fn create_topic(&mut self, name: &str, partitions: &[&[i32]]) -> Vec<PartitionId> {
        let request = TopicRequest {
            tenant: DEFAULT_TENANT.to_string(),
            name: name.to_string(),
            partitions: -1,
            replication_factor: -1,
            assignments: (0..)
                .zip(partitions)
                .map(|(partition, brokers)| (partition, brokers.to_vec()))
                .collect(),
            ..TopicRequest::default()
        };
        let image = self.image.clone();
        let defaults = TopicDefaults::default();
        let mut id = || self.next_id();
        let plan = create_topic(&image, &request, &defaults, &mut id);
        let plan = plan.unwrap();
        self.append(plan.records);
        let topic = self.image.topic(plan.topic).unwrap();
        topic.iter().map(|(id, _)| id).collect()
    }

    /// Creates a topic whose replicas the controller chooses.
    pub(super) fn try_create(
        &mut self,
        request: TopicRequest,
        defaults: &TopicDefaults,
    ) -> Result<Vec<PartitionId>, DetailedRejection> {
        let image = self.image.clone();
        let plan = create_topic(&image, &request, defaults, &mut || self.next_id())?;
        self.append(plan.records);
        let topic = self.image.topic(plan.topic).unwrap();
        Ok(topic.iter().map(|(id, _)| id).collect())
    }

    /// Submits a command and waits for its result.
    pub(super) fn command(&mut self, command: AdminCommand) -> Result<(), DetailedRejection> {
        let id = self.submit(command);
        self.run_until(5_000, |world| world.responses.contains_key(&id));
        self.responses[&id].clone()
    }

    /// Like [`Self::create_topic`], but with one topic per partition, so that replication factors
    /// can differ.
    pub(super) fn create_topics(&mut self, name: &str, partitions: &[&[i32]]) -> Vec<PartitionId> {
        let numbered = (0..).zip(partitions);
        numbered
            .flat_map(|(number, brokers)| {
                self.create_topic(&alloc::format!("{name}-{number}"), &[brokers])
            })
            .collect()
    }

    pub(super) fn partition(&self, id: PartitionId) -> &Partition {
        self.image.partition(id).unwrap()
    }

    /// The leader according to the metadata, if its broker is running.
    pub(super) fn leader(&self, id: PartitionId) -> Option<BrokerId> {
        let leader = self.image.active_leader(self.partition(id))?;
        self.running
            .contains_key(&leader.broker)
            .then_some(leader.broker)
    }

    /// The sorted broker ids of a voter set.
    pub(super) fn voters(&self, id: PartitionId, set: VoterSet) -> Vec<u32> {
        let voters = self.partition(id).voters(set);
        let mut voters: Vec<u32> = voters.map(|voter| voter.broker.0).collect();
        voters.sort_unstable();
        voters
    }

    pub(super) fn log_on(&self, id: PartitionId, broker: u32) -> LogId {
        self.image.replica(id, BrokerId(broker)).unwrap().log_id
    }

    /// Counts the metadata records that match `predicate`.
    pub(super) fn count(&self, predicate: impl Fn(&MetadataRecord) -> bool) -> usize {
        self.records
            .iter()
            .filter(|record| predicate(record))
            .count()
    }

    pub(super) fn submit(&mut self, command: AdminCommand) -> u64 {
        self.counter += 1;
        let id = self.counter;
        self.step(0, ControllerEvent::Command { id, command });
        id
    }

    /// Commits the records and checks the invariants after each one.
    pub(super) fn append(&mut self, records: Vec<MetadataRecord>) {
        for record in records {
            let applied = self.image.apply(&record);
            self.records.push(record);
            match applied {
                Ok(Applied::Elections(ids) | Applied::Leaders(ids) | Applied::Established(ids)) => {
                    ids.into_iter().for_each(|id| self.check_invariants(id));
                }
                Ok(Applied::Replicas(id)) => self.check_invariants(id),
                Ok(Applied::TopicCreated(topic)) => {
                    if let Some(changed) = &mut self.changed {
                        changed.extend(
                            self.image
                                .topic(topic)
                                .unwrap()
                                .iter()
                                .map(|partition| partition.0),
                        );
                    }
                }
                Ok(_) => {}
                Err(_) => break,
            }
        }
    }

    pub(super) fn mark_changed(&mut self, id: PartitionId) {
        if let Some(changed) = &mut self.changed {
            changed.insert(id);
        }
    }

    fn check_invariants(&mut self, id: PartitionId) {
        self.mark_changed(id);
        if !self.has_had_few_zones
            && self
                .image
                .partition(id)
                .is_some_and(|partition| !self.image.spans_zones(partition))
        {
            self.has_had_few_zones = self.image.zone_count() < 3;
        }
        let Some(partition) = self.image.partition(id) else {
            return;
        };
        let previous = self.epochs.insert(id, partition.leader_epoch);
        assert!(
            previous <= Some(partition.leader_epoch),
            "leader epoch decreased"
        );
        if let Leadership::Held { log_id, .. } = partition.leadership {
            let leader = self.leaders.entry((id, partition.leader_epoch));
            assert_eq!(
                *leader.or_insert(log_id),
                log_id,
                "an epoch has two leaders"
            );
        }
        let set = |partition: &Partition, set| -> BTreeSet<LogId> {
            partition.voters(set).map(|voter| voter.log_id).collect()
        };
        let [established, assigned, elected] =
            [VoterSet::Established, VoterSet::Assigned, VoterSet::Elected]
                .map(|kind| set(partition, kind));
        for voters in [&established, &assigned, &elected] {
            let zones: BTreeSet<_> = voters
                .iter()
                .map(|log| {
                    let broker = partition.replica_of(*log).unwrap().broker;
                    &self.image.broker(broker).unwrap().zone
                })
                .collect();
            let durability = self.image.topic(id.topic).unwrap().settings.durability;
            let may_share = self.has_had_few_zones && durability != Durability::TwoZones;
            assert!(
                zones.len() == voters.len() || may_share,
                "two voters in a zone"
            );
        }
        assert!(elected.difference(&established).count() <= 1);
        assert!(established.difference(&elected).count() <= 1);
        let is_known = elected == established || elected == assigned;
        assert!(
            is_known || established == assigned,
            "a third voter set was elected while a change is pending"
        );
    }

    pub(super) fn step(&mut self, index: usize, event: ControllerEvent) {
        let mut effects = Vec::new();
        let now = self.now();
        let mut counter = self.counter;
        let mut random_id = || {
            counter += 1;
            u128::from(counter).to_be_bytes()
        };
        let controller = &mut self.nodes[index].controller;
        controller.step(event, now, &mut random_id, &mut effects);
        self.counter = counter;
        for effect in effects {
            match effect {
                ControllerEffect::Propose(records) => {
                    // Broker fencing is excluded from the proposal count.
                    let is_fence = |record: &MetadataRecord| {
                        matches!(record, MetadataRecord::BrokerFenced { .. })
                    };
                    self.proposals += usize::from(!records.iter().all(is_fence));
                    self.send(Message::Proposal(records));
                }
                ControllerEffect::SendRequest {
                    broker,
                    partition,
                    request,
                    ..
                } => {
                    self.requests.push(request);
                    self.send(Message::Request(broker, partition, request));
                }
                ControllerEffect::Respond { id, result } => {
                    assert!(
                        self.responses.insert(id, result).is_none(),
                        "duplicate response"
                    );
                }
            }
        }
    }

    pub(super) fn send(&mut self, message: Message) {
        let delay_ms = self.faults.delay_ms;
        if self.random(100) < self.faults.loss_percent {
            return;
        }
        let delay_ms = self.random(delay_ms + 1);
        self.counter += 1;
        self.in_flight
            .insert((self.now_ms + delay_ms, self.counter), message);
    }

    /// Delivers a report to every active controller.
    pub(super) fn report(&mut self, partition: PartitionId, log_id: LogId, report: ReplicaReport) {
        for index in 0..self.nodes.len() {
            if self.nodes[index].is_active {
                let report = report.clone();
                self.step(
                    index,
                    ControllerEvent::Replica {
                        partition,
                        log_id,
                        report,
                    },
                );
            }
        }
    }

    /// Formats a controller's volatile state.
    pub(super) fn describe(&self, index: usize) -> String {
        alloc::format!("{:#?}", self.nodes[index].controller.term)
    }

    pub(super) fn run(&mut self, ms: u64) {
        let end = self.now_ms + ms;
        while self.now_ms < end {
            self.tick();
        }
    }

    /// Runs until `done` returns true, and returns the elapsed milliseconds.
    pub(super) fn run_until(&mut self, timeout_ms: u64, done: impl Fn(&Self) -> bool) -> u64 {
        let started_at = self.now_ms;
        while !done(self) {
            assert!(
                self.now_ms < started_at + timeout_ms,
                "condition not met within {timeout_ms} ms"
            );
            self.tick();
        }
        self.now_ms - started_at
    }

    /// Drops all messages in flight.
    pub(super) fn drop_messages(&mut self) {
        self.in_flight.clear();
    }

    fn tick(&mut self) {
        self.now_ms += self.tick_ms;
        while let Some(entry) = self.in_flight.first_entry()
            && entry.key().0 <= self.now_ms
        {
            match entry.remove() {
                Message::Proposal(records) => self.append(records),
                Message::Report(partition, log_id, report) => {
                    self.report(partition, log_id, report)
                }
                Message::Request(broker, partition, request) => {
                    self.hand_over(broker, partition, request)
                }
            }
        }
        for index in 0..self.nodes.len() {
            let is_behind = self.random(100) < self.faults.stall_percent;
            while !is_behind && self.nodes[index].applied < self.records.len() {
                let record = self.records[self.nodes[index].applied].clone();
                self.nodes[index].applied += 1;
                self.step(index, ControllerEvent::Metadata(record));
            }
            if self.now_ms.is_multiple_of(HEARTBEAT_MS) {
                for (broker, incarnation) in self.running.clone() {
                    self.step(
                        index,
                        ControllerEvent::Heartbeat {
                            broker,
                            incarnation,
                        },
                    );
                }
            }
            let wake = self.nodes[index].controller.next_wake();
            if wake.is_some_and(|wake| wake <= self.now().monotonic) {
                self.step(index, ControllerEvent::Tick);
            }
        }
        if !self.is_scripted {
            let ids: Vec<PartitionId> = match &mut self.changed {
                Some(changed) => core::mem::take(changed).into_iter().collect(),
                None => self
                    .image
                    .partitions()
                    .map(|partition| partition.0)
                    .collect(),
            };
            self.open_logs(&ids);
            let replicas = ids.iter().flat_map(|id| &self.partition(*id).replicas);
            let logs: Vec<LogId> = match self.changed {
                Some(_) => replicas.map(|replica| replica.log_id).collect(),
                None => self.logs.keys().copied().collect(),
            };
            for log in logs {
                if self.random(100) >= self.faults.stall_percent {
                    self.follow_metadata(log);
                }
                self.run_leader(log);
            }
        }
    }
}
