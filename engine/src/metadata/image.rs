//! What is known: brokers, topics, partitions, and how to look them up.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use super::codec::Writer;
use super::record::Address;
use super::recovery::Recovery;
use super::settings::{Partitioner, TopicSettings};
use super::topic_name::folded;
use super::votes::{Office, Votes};
use super::{DEFAULT_TENANT, OFFSETS_TOPIC};
use crate::identity::{
    BrokerId, CoreIndex, LeaderEpoch, LogId, PartitionId, PartitionIndex, ProcessId, Producer,
    ProducerEpoch, ProducerId, TopicId,
};
use crate::limits::OFFSETS_TOPIC_PARTITIONS;

/// Everything the cluster knows, after some record of its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    pub(super) feature_level: u16,
    pub(super) next_producer_id: ProducerId,
    /// The newest epoch of each producer that has had another than its first.
    pub(super) raised_producers: BTreeMap<ProducerId, ProducerEpoch>,
    pub(super) brokers: BTreeMap<BrokerId, Broker>,
    pub(super) topics: BTreeMap<TopicId, Topic>,
    pub(super) tenants: BTreeMap<String, Names>,
    /// Bounded because each recovery consumes part of the leader epoch range.
    pub(super) recoveries: Vec<Recovery>,
}

/// A tenant's topics by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Names {
    pub(super) by_name: BTreeMap<String, TopicId>,
    /// By name with `.` as `_`, of those names that have either: metrics would mix up two topics
    /// that share one.
    by_folded: BTreeMap<String, TopicId>,
}

/// A broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// Where it stands.
    pub zone: String,
    /// Where it is reached.
    pub addresses: Vec<Address>,
    /// Its newest start; `None` before the first.
    pub process: Option<ProcessId>,
    /// Whether it is to get no new replicas and no leaders.
    pub cordoned: bool,
    /// Whether what it keeps is on its way to others. Only of a cordoned one.
    pub draining: bool,
    /// Whether the control plane has not heard of its newest process for so long that it counts as dead.
    pub fenced: bool,
    /// How many partitions it leads, or led last.
    pub(super) leads: u32,
    /// How many replicas each of its cores owns.
    pub(super) replicas_per_core: Vec<u32>,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Its incarnation.
    pub id: TopicId,
    /// Whose it is.
    pub tenant: String,
    /// Its name within the tenant.
    pub name: String,
    /// How keys find partitions.
    pub partitioner: Partitioner,
    /// How many slots keys map to; slot s lies in partition s mod partitions.
    pub slots: u32,
    /// Kept by the broker itself; clients do not write to it.
    pub internal: bool,
    /// Its settings.
    pub settings: TopicSettings,
    /// Its partitions, from zero.
    pub partitions: Vec<Partition>,
}

/// Stands for what a topic is: another incarnation, other settings or more partitions give another one. By it an
/// administrator says what a change was meant for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicTag(pub u32);

impl TopicTag {
    /// That of a topic with so many partitions and these settings.
    pub(super) fn of(topic: TopicId, partitions: u32, settings: &TopicSettings) -> Self {
        let mut written = Writer::default();
        written.bytes(&topic.0);
        written.u32(partitions);
        settings.encode(&mut written);
        Self(crc32c::crc32c(&written.0))
    }
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Who leads or, during an election, led last. [`Image::leader_in_office`] tells whether it does.
    pub leader: BrokerId,
    /// The newest epoch, whether it has a leader yet or not.
    pub leader_epoch: LeaderEpoch,
    /// Who was appointed in that epoch.
    pub office: Office,
    /// The newest epoch whose entry is known to be committed: once it is the newest one, its leader has been
    /// heard. Epoch zero counts as such, since nothing came before it.
    pub established_epoch: LeaderEpoch,
    /// The newest epoch that an operator began at the risk of losing records.
    pub loss_epoch: Option<LeaderEpoch>,
    /// Who keeps it: voters, learners, and logs that are struck and not removed yet.
    pub replicas: Box<[Replica]>,
    /// Which cores may still be removing the logs of former replicas: one for each broker that has had one since
    /// its process started.
    pub(super) former_cores: Box<[(BrokerId, CoreIndex)]>,
}

/// A replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// On which broker.
    pub broker: BrokerId,
    /// The id its log was made with.
    pub log_id: LogId,
    /// Which core of the broker owns it.
    pub core: CoreIndex,
    /// Whether it has had a first append; if so, a missing log is a loss, never new.
    pub begun: bool,
    /// The process that made the log, once it has begun; zero where an older build recorded it.
    pub maker: ProcessId,
    /// In which sets it votes.
    pub votes: Votes,
    /// Whether it has forgotten what it had promised: such a log counts nowhere, and its broker is to get
    /// another.
    pub struck: bool,
    /// Whether a reassignment removes this replica without a replacement.
    pub retiring: bool,
    /// The log whose place it takes, as long as that is on record; a learner without one becomes one voter more.
    pub replaces: Option<LogId>,
}

impl Broker {
    /// How many cores it has.
    pub fn cores(&self) -> u16 {
        self.replicas_per_core.len() as u16
    }

    /// How many replicas it keeps.
    pub fn replica_count(&self) -> u32 {
        self.replicas_per_core.iter().sum()
    }

    /// Whether it was emptied for good, and is switched off.
    pub fn has_left(&self) -> bool {
        self.draining && self.fenced && self.replica_count() == 0
    }

    /// How many partitions it leads, or led last.
    pub fn lead_count(&self) -> u32 {
        self.leads
    }

    /// How many replicas each of its cores owns.
    pub fn replicas_per_core(&self) -> &[u32] {
        &self.replicas_per_core
    }

    /// Where this listener is reached.
    pub fn address(&self, listener: &str) -> Option<&Address> {
        self.addresses
            .iter()
            .find(|address| address.listener == listener)
    }
}

impl Topic {
    /// The partition of that number.
    pub fn partition(&self, index: PartitionIndex) -> Option<&Partition> {
        self.partitions.get(index.0 as usize)
    }

    /// How many partitions it has.
    pub fn partition_count(&self) -> u32 {
        self.partitions.len() as u32
    }

    /// Stands for what it is now.
    pub fn tag(&self) -> TopicTag {
        TopicTag::of(self.id, self.partition_count(), &self.settings)
    }

    /// Its partitions with their ids.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        self.partitions.iter().zip(0..).map(|(partition, index)| {
            let id = PartitionId {
                topic: self.id,
                partition: PartitionIndex(index),
            };
            (id, partition)
        })
    }
}

impl Partition {
    /// The replica on that broker; a log that is struck is none.
    pub fn replica_on(&self, broker: BrokerId) -> Option<&Replica> {
        let mut replicas = self.replicas.iter();
        replicas.find(|replica| replica.broker == broker && !replica.struck)
    }

    /// The core that a new replica on that broker has to have, if it is not free to choose: the one that has, or may
    /// still be removing, a former one. So no two cores work in one folder.
    pub fn core_on(&self, broker: BrokerId) -> Option<CoreIndex> {
        let present = self.replica_on(broker).map(|replica| replica.core);
        let mut former = self.former_cores.iter();
        present.or_else(|| former.find(|(of, _)| *of == broker).map(|(_, core)| *core))
    }

    /// Notes that a replica is gone, and its core has its log to remove.
    pub(super) fn note_former(&mut self, replica: &Replica) {
        let is_known = |(of, _): &(BrokerId, CoreIndex)| *of == replica.broker;
        if !self.former_cores.iter().any(is_known) {
            let mut cores = core::mem::take(&mut self.former_cores).into_vec();
            cores.push((replica.broker, replica.core));
            self.former_cores = cores.into_boxed_slice();
        }
    }

    /// A process that has ended removes nothing any more.
    pub(super) fn forget_former(&mut self, broker: BrokerId) {
        if !self.former_cores.is_empty() {
            let mut cores = core::mem::take(&mut self.former_cores).into_vec();
            cores.retain(|(of, _)| *of != broker);
            self.former_cores = cores.into_boxed_slice();
        }
    }

    /// How many replicas it is to have: one that is lost or on its way elsewhere keeps its place until its successor
    /// has taken it.
    pub fn places(&self) -> usize {
        let is_on_record = |log: LogId| self.replicas.iter().any(|other| other.log_id == log);
        let has_own =
            |replica: &&Replica| !replica.retiring && !replica.replaces.is_some_and(is_on_record);
        self.replicas.iter().filter(has_own).count()
    }

    /// Whether a reassignment is removing a replica.
    pub fn is_shrinking(&self) -> bool {
        self.replicas.iter().any(|replica| replica.retiring)
    }

    /// Whether `replica` is being removed or replaced.
    pub fn is_leaving(&self, replica: &Replica) -> bool {
        let mut others = self.replicas.iter();
        replica.retiring
            || others.any(|other| other.replaces == Some(replica.log_id) && !other.struck)
    }

    /// The brokers that host the partition once all replica changes have finished, the preferred leader first.
    pub fn target_brokers(&self) -> Vec<BrokerId> {
        let stays = |one: &&Replica| !self.is_leaving(one) && (one.votes.any() || !one.struck);
        self.replicas
            .iter()
            .filter(stays)
            .map(|one| one.broker)
            .collect()
    }
}

impl Image {
    /// An image of nothing, before the first record.
    pub fn new() -> Self {
        Self::default()
    }

    /// The cluster's feature level; zero before the first.
    pub fn feature_level(&self) -> u16 {
        self.feature_level
    }

    /// The first producer id not granted yet.
    pub fn next_producer_id(&self) -> ProducerId {
        self.next_producer_id
    }

    /// The newest epoch that was given out of a producer.
    pub fn newest_producer(&self, id: ProducerId) -> Option<Producer> {
        let epoch = self.raised_producers.get(&id).copied().unwrap_or_default();
        (id < self.next_producer_id).then_some(Producer { id, epoch })
    }

    /// Whether the newest epoch of a producer may have been evicted from the bounded table of epochs.
    pub fn is_producer_epoch_evicted(&self, id: ProducerId) -> bool {
        let oldest = self.raised_producers.keys().next();
        self.raised_producers.len() >= super::PRODUCERS_RAISED_MAX && Some(&id) < oldest
    }

    /// All brokers, by id.
    pub fn brokers(&self) -> impl Iterator<Item = (BrokerId, &Broker)> {
        self.brokers.iter().map(|(&id, broker)| (id, broker))
    }

    /// One broker.
    pub fn broker(&self, id: BrokerId) -> Option<&Broker> {
        self.brokers.get(&id)
    }

    /// The number of topics, excluding the internal offsets topic.
    pub fn user_topic_count(&self) -> usize {
        self.topics.len() - usize::from(self.offsets_topic().is_some())
    }

    /// All topics, by id.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values()
    }

    /// One topic.
    pub fn topic(&self, id: TopicId) -> Option<&Topic> {
        self.topics.get(&id)
    }

    /// The topic of that name.
    pub fn topic_named(&self, tenant: &str, name: &str) -> Option<&Topic> {
        let id = self.tenants.get(tenant)?.by_name.get(name)?;
        self.topics.get(id)
    }

    /// A tenant's topics, by name.
    pub fn topics_of(&self, tenant: &str) -> impl Iterator<Item = &Topic> {
        let names = self.tenants.get(tenant);
        names
            .into_iter()
            .flat_map(|names| names.by_name.values())
            .filter_map(|id| self.topics.get(id))
    }

    /// The topic whose name metrics could not tell from this one, or that has it: names that differ
    /// in `.` and `_` alone.
    pub fn topic_colliding(&self, tenant: &str, name: &str) -> Option<&Topic> {
        let names = self.tenants.get(tenant)?;
        let id = names.by_folded.get(folded(name)?.as_str())?;
        self.topics.get(id)
    }

    /// One partition.
    pub fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.topics.get(&id.topic)?.partition(id.partition)
    }

    /// The replica of a partition on a broker: log id, owning core, whether it has begun.
    pub fn replica(&self, id: PartitionId, broker: BrokerId) -> Option<&Replica> {
        self.partition(id)?.replica_on(broker)
    }

    /// All partitions, by topic id and number.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        self.topics.values().flat_map(Topic::iter)
    }

    /// All partitions behind `after`, or all there are, by topic id and number.
    pub fn partitions_after(
        &self,
        after: Option<PartitionId>,
    ) -> impl Iterator<Item = (PartitionId, &Partition)> {
        let begun = after.and_then(|after| self.topics.get(&after.topic));
        let skipped = after.map_or(0, |after| after.partition.0 as usize + 1);
        let from = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.topic));
        let behind = self.topics.range((from, Bound::Unbounded));
        let begun = begun.into_iter().flat_map(Topic::iter).skip(skipped);
        begun.chain(behind.flat_map(|(_, topic)| topic.iter()))
    }

    /// What a broker keeps, by topic id and number.
    pub fn replicas_on(
        &self,
        broker: BrokerId,
    ) -> impl Iterator<Item = (PartitionId, &Partition, &Replica)> {
        self.partitions().filter_map(move |(id, partition)| {
            let replica = partition.replica_on(broker)?;
            Some((id, partition, replica))
        })
    }

    /// What one core of a broker owns, by topic id and number.
    pub fn replicas_on_core(
        &self,
        broker: BrokerId,
        core: CoreIndex,
    ) -> impl Iterator<Item = (PartitionId, &Partition, &Replica)> {
        self.replicas_on(broker)
            .filter(move |(_, _, replica)| replica.core == core)
    }

    /// The internal topic of groups and offsets, once it is made.
    pub fn offsets_topic(&self) -> Option<&Topic> {
        self.topic_named(DEFAULT_TENANT, OFFSETS_TOPIC)
    }

    /// The partition of the offsets topic that keeps a group; `None` before that topic is made.
    pub fn group_coordinator(&self, group: &str) -> Option<PartitionId> {
        let topic = self.offsets_topic()?;
        Some(PartitionId {
            topic: topic.id,
            partition: group_partition_of(group, topic.partition_count()),
        })
    }
}

impl Names {
    pub(super) fn insert(&mut self, name: &str, id: TopicId) {
        self.by_name.insert(name.into(), id);
        if let Some(folded) = folded(name) {
            self.by_folded.insert(folded, id);
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.by_name.remove(name);
        if let Some(folded) = folded(name) {
            self.by_folded.remove(&folded);
        }
    }
}

/// The partition of the offsets topic that keeps a group, by the hash that Kafka's brokers use, so
/// that tools which compute it themselves agree.
pub fn group_partition(group: &str) -> PartitionIndex {
    group_partition_of(group, OFFSETS_TOPIC_PARTITIONS)
}

/// Java's `String.hashCode` without its sign, modulo the partitions.
fn group_partition_of(group: &str, partitions: u32) -> PartitionIndex {
    let hash = group.encode_utf16().fold(0_u32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(u32::from(unit))
    });
    PartitionIndex((hash & 0x7fff_ffff) % partitions.max(1))
}
