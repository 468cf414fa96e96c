//! Simulated producers, consumers and group members. They route by metadata that may be stale.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::{BrokerId, LeaderEpoch, PartitionId};
use corelog_engine::metadata::Topic;
use corelog_engine::rejection::DetailedRejection;
use corelog_engine::request::RequestId;

use super::combined::SOURCE_TOPIC;
use super::consumers::Consumer;
use super::delivery::{Worker, is_dead_letter_topic};
use super::groups::Member;
use super::readers::Reader;
use super::requests::{Outcome, PendingRequest};
use super::tenants::NEIGHBOR_TOPIC;
use super::transactions::Instance;
use super::world::{SimEvent, World};
use crate::features::Feature;
use crate::ledger::BatchIndex;
use crate::producer_state::Producer;
use crate::violation::CheckResult;

/// Client index for scripted requests, whose outcomes are all recorded.
pub const SCENARIO_CLIENT: usize = usize::MAX;

/// Client index for the requests of cores.
pub const BROKER_CLIENT: usize = usize::MAX - 1;

/// One client.
#[derive(Debug)]
pub(super) enum Client {
    Producer(Producer),
    Consumer(Consumer),
    Reader(Reader),
    Member(Member),
    Worker(Worker),
    Operator,
    Administrator,
    Uploader,
    Instance(Box<Instance>),
    Auditor,
}

/// All clients.
#[derive(Debug, Default)]
pub(super) struct Clients {
    pub all: Vec<Client>,
    /// Request latency. Constant during one client action so that its requests stay in order.
    pub delay_us: u64,
    /// Outcomes of scripted requests.
    pub outcomes: BTreeMap<RequestId, Outcome>,
    /// Batches whose rejection guarantees that they were not stored.
    pub rejected: BTreeSet<BatchIndex>,
    /// Batches that deliberately use a fenced producer epoch.
    pub fenced: BTreeSet<BatchIndex>,
    /// The results of all InitProducerId requests.
    pub issued_producers: BTreeSet<corelog_engine::ids::Producer>,
    /// Results of admin commands, by command ID.
    pub command_results: BTreeMap<u64, Result<(), DetailedRejection>>,
}

impl Clients {
    pub(super) fn producer(&mut self, client: usize) -> Option<&mut Producer> {
        match self.all.get_mut(client) {
            Some(Client::Producer(producer)) => Some(producer),
            _ => None,
        }
    }

    pub(super) fn consumer(&mut self, client: usize) -> Option<&mut Consumer> {
        match self.all.get_mut(client) {
            Some(Client::Consumer(consumer)) => Some(consumer),
            _ => None,
        }
    }

    pub(super) fn member(&mut self, client: usize) -> Option<&mut Member> {
        match self.all.get_mut(client) {
            Some(Client::Member(member)) => Some(member),
            _ => None,
        }
    }

    pub(super) fn reader(&mut self, client: usize) -> Option<&mut Reader> {
        match self.all.get_mut(client) {
            Some(Client::Reader(reader)) => Some(reader),
            _ => None,
        }
    }
}

/// The destination of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub broker: BrokerId,
    pub core: usize,
    /// The leader epoch in the metadata.
    pub epoch: LeaderEpoch,
}

impl World {
    pub(super) fn add_clients(&mut self) {
        let (idempotent, non_idempotent, consumers, members) = self.plan.clients;
        for number in 0..idempotent + non_idempotent {
            let (mut topic, mut partition) = self.random_partition();
            if number == 0 && !self.plan.features.is_empty() {
                topic = SOURCE_TOPIC;
                partition = 0;
            }
            // A new producer may start at any sequence, including just before wraparound.
            let sequence = self.rng.pick(&[0, 0, i32::MAX - 20]);
            let mut producer = Producer::new(topic, partition, number < idempotent, sequence);
            // A single broker relies on the order of a connection, which is not simulated.
            producer.pipelines_first_batches = sequence == 0 && !self.plan.is_standalone();
            self.clients.all.push(Client::Producer(producer));
        }
        if self.plan.features.has(Feature::Tenants) {
            let producer = Producer::new(NEIGHBOR_TOPIC, 0, false, 0);
            let consumer = Consumer::new(NEIGHBOR_TOPIC, 0, self.random_isolation());
            let neighbors = [Client::Producer(producer), Client::Consumer(consumer)];
            self.clients.all.extend(neighbors);
        }
        for _ in 0..consumers {
            let (topic, partition) = self.random_partition();
            let consumer = Consumer::new(topic, partition, self.random_isolation());
            self.clients.all.push(Client::Consumer(consumer));
        }
        for number in 0..members {
            let member = Member::new(number, self.rng.pick(self.plan.groups), &mut self.rng);
            self.clients.all.push(Client::Member(member));
        }
        for _ in 0..self.plan.readers {
            self.clients.all.push(Client::Reader(Reader::default()));
        }
        for group in self.plan.delivery.groups {
            for _ in 0..self.plan.delivery.workers {
                let worker = Worker::new(group, self.rng.one_in(3));
                self.clients.all.push(Client::Worker(worker));
            }
            self.clients.all.push(Client::Operator);
        }
        if !self.plan.features.is_empty() {
            self.clients.all.push(Client::Administrator);
        }
        if self.plan.objects.payload_one_in > 0 {
            self.clients
                .all
                .extend([Client::Uploader, Client::Uploader]);
        }
        self.add_transactional_clients();
        for client in 0..self.clients.all.len() {
            self.schedule(1_000 + client as u64, SimEvent::ClientAction(client));
        }
    }

    fn random_partition(&mut self) -> (&'static str, u32) {
        let mut topics = Vec::from_iter(&self.plan.topics);
        topics.retain(|topic| topic.name != NEIGHBOR_TOPIC);
        let topic = self.rng.pick(&topics);
        let partition = self.rng.below(u64::from(topic.partitions)) as u32;
        (topic.name, partition)
    }

    /// Returns the partitions of all topics to which clients publish.
    pub(super) fn user_partitions(&self) -> Vec<PartitionId> {
        let topics = self
            .consensus
            .image
            .topics()
            .filter(|topic| !topic.internal);
        let topics = topics.filter(|topic| !is_dead_letter_topic(&topic.name));
        topics
            .flat_map(|topic| topic.iter().map(|(id, _)| id))
            .collect()
    }

    /// Like [`World::user_partitions`], for the tenant that runs the workloads.
    pub(super) fn tenant_partitions(&self) -> Vec<PartitionId> {
        let neighbor = self.partition_named(NEIGHBOR_TOPIC, 0);
        let mut partitions = self.user_partitions();
        partitions.retain(|id| Some(*id) != neighbor);
        partitions
    }

    /// Returns the partitions of the topic on which all features meet.
    pub(super) fn source_partitions(&self) -> Vec<PartitionId> {
        let topic = self.topic_named(SOURCE_TOPIC).into_iter();
        topic.flat_map(Topic::iter).map(|(id, _)| id).collect()
    }

    /// Resolves a topic name in the current metadata.
    pub(super) fn topic_named(&self, name: &str) -> Option<&Topic> {
        let tenant = self.plan.tenant_of(name);
        self.consensus.image.topic_named(tenant, name)
    }

    /// Resolves a topic name and partition index in the current metadata.
    pub(super) fn partition_named(&self, topic: &str, number: u32) -> Option<PartitionId> {
        let topic = self.topic_named(topic)?;
        let mut partitions = topic.iter().map(|(id, _)| id);
        partitions.find(|id| id.partition.0 == number)
    }

    /// Routes to the partition's leader, or occasionally to a random replica.
    pub(super) fn route(&mut self, partition: PartitionId) -> Option<Route> {
        let metadata = self.consensus.image.partition(partition)?;
        let is_misrouted = !self.in_liveness_phase && self.rng.one_in(self.plan.wrong_route_one_in);
        let replica = if is_misrouted {
            let index = self.rng.below(metadata.replicas.len() as u64) as usize;
            metadata.replicas.get(index)?
        } else {
            metadata.replica_on(metadata.leader)?
        };
        Some(Route {
            broker: replica.broker,
            core: replica.core.0.into(),
            epoch: metadata.leader_epoch,
        })
    }

    /// Runs one client action and schedules the next.
    pub(super) fn run_client(&mut self, client: usize) -> CheckResult {
        let pause = 1 + self.rng.skewed(self.plan.client_pause_us);
        self.schedule(pause, SimEvent::ClientAction(client));
        if self
            .brokers
            .iter()
            .all(|broker| broker.running_cores().is_empty())
        {
            return Ok(());
        }
        self.clients.delay_us = self.rng.skewed(self.plan.conditions.latency_us);
        match self.clients.all.get(client) {
            Some(Client::Producer(_)) => {
                if self.renew_producer(client)? {
                    self.produce(client)
                } else {
                    return Ok(());
                }
            }
            Some(Client::Consumer(_)) => self.run_consumer(client),
            Some(Client::Reader(_)) => self.run_reader(client)?,
            Some(Client::Member(_)) => self.run_member(client)?,
            Some(Client::Worker(_)) => self.run_worker(client)?,
            Some(Client::Operator) => self.run_operator(client)?,
            Some(Client::Administrator) => self.run_administrator(client),
            Some(Client::Uploader) => _ = self.run_uploader(client),
            Some(Client::Instance(_)) => self.run_instance(client)?,
            Some(Client::Auditor) => self.run_auditor(client)?,
            None => {}
        }
        Ok(())
    }

    /// Delivers the outcome of a request to its client.
    pub(super) fn complete_request(&mut self, id: RequestId, outcome: Outcome) -> CheckResult {
        let Some(pending) = self.requests.get(&id).cloned() else {
            return Ok(());
        };
        self.deliver_outcome(id, &pending, outcome)
    }

    fn deliver_outcome(
        &mut self,
        id: RequestId,
        pending: &PendingRequest,
        outcome: Outcome,
    ) -> CheckResult {
        if pending.client == SCENARIO_CLIENT {
            let has_response = !matches!(outcome, Outcome::Unknown);
            if has_response || !self.clients.outcomes.contains_key(&id) {
                self.clients.outcomes.insert(id, outcome);
            }
            return Ok(());
        }
        match self.clients.all.get_mut(pending.client) {
            Some(Client::Producer(_)) => self.on_produced(id, pending, outcome),
            Some(Client::Consumer(_)) => self.on_read(id, pending, outcome),
            Some(Client::Reader(_)) => {
                self.on_reader_outcome(id, pending, outcome);
                Ok(())
            }
            Some(Client::Member(_)) => {
                self.on_group_response(id, pending, outcome);
                Ok(())
            }
            Some(Client::Worker(worker)) => {
                worker.on_outcome(id, &outcome);
                Ok(())
            }
            Some(Client::Instance(_)) => self.on_instance_outcome(id, pending, outcome),
            Some(Client::Operator | Client::Administrator | Client::Uploader | Client::Auditor)
            | None => Ok(()),
        }
    }
}
