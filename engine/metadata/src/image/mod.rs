//! The metadata image and its lookups: brokers, topics and partitions.
//!
//! Invariants:
//! 1. Each topic is stored under its id, and its tenant's index has its name.
//! 2. The leader and the cores of a partition exist, and the counts of brokers and tenants equal their
//!    recomputed values.

mod core_count;
pub(crate) mod recoveries;
mod replication;
mod subscription_index;
mod voters;
pub(crate) mod zones;

pub use replication::RebalanceState;
pub(crate) use subscription_index::SubscriptionIndex;

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use corelog_base::encoding::{self, bounded, bounded_map};
use corelog_base::ids::{
    BrokerId, CoreIndex, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex,
    ProducerEpoch, ProducerId, TenantId, TopicId,
};
use corelog_base::invariants::{Checker, invariant, invariant_eq};
use minicbor::{Decode, Encode};

use self::recoveries::Recovery;
use crate::BrokerMode;
use crate::settings::{GroupConfig, Partitioner, StoredConfig, TopicSettings};
use crate::share::Subscription;
use crate::slot_map::SlotMap;
use crate::tenant::{DEFAULT_TENANT, Registry};
use crate::topic_name::normalized_name;
use crate::votes::{Leadership, Votes};
use crate::{
    BROKER_ADDRESSES_MAX, BROKERS_MAX, FeatureLevel, FeatureRange, OFFSETS_TOPIC, PARTITIONS_MAX,
    PRODUCER_EPOCHS_MAX, REPLICAS_TOTAL_MAX, RemoteLog, STRING_BYTES_MAX,
};

/// The cluster metadata after a prefix of the metadata log has been applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Image {
    /// Stored as the version of the snapshot's frame.
    #[cbor(skip)]
    pub(crate) feature_level: FeatureLevel,
    #[n(0)]
    pub(crate) next_producer_id: ProducerId,
    #[n(1)]
    pub(crate) producer_epochs: BTreeMap<TenantId, ProducerEpochs>,
    #[cbor(n(2), decode_with = "bounded_map::<BROKERS_MAX, _, _, _>")]
    pub(crate) brokers: BTreeMap<BrokerId, Broker>,
    #[cbor(n(3), decode_with = "bounded_map::<{ usize::MAX }, _, _, _>")]
    pub(crate) topics: BTreeMap<TopicId, Topic>,
    #[cbor(skip)]
    pub(crate) tenants: BTreeMap<String, TopicNames>,
    /// Bounded because each recovery consumes part of the leader epoch range.
    #[n(4)]
    pub(crate) recoveries: Vec<Recovery>,
    #[cbor(n(5), skip_if = "Registry::is_initial")]
    pub(crate) registry: Registry,
    #[cbor(n(7), skip_if = "BTreeMap::is_empty")]
    pub(crate) group_configs: BTreeMap<TenantId, BTreeMap<String, GroupConfig>>,
    #[cbor(n(8), skip_if = "BTreeSet::is_empty")]
    pub(crate) deleted_remote_topics: BTreeSet<TopicId>,
    #[cbor(n(9), skip_if = "StoredConfig::is_empty")]
    pub(crate) config: StoredConfig,
    #[cbor(n(10), skip_if = "RebalanceState::is_idle")]
    pub(crate) rebalance: RebalanceState,
    #[cbor(n(11), skip_if = "BTreeMap::is_empty")]
    pub(crate) replication_targets: BTreeMap<TopicId, u8>,
    /// The topics that had one replica when the second zone joined, or may have had.
    #[cbor(n(12), skip_if = "BTreeSet::is_empty")]
    pub(crate) early_topics: BTreeSet<TopicId>,
    /// The checksums of the names whose creation was refused, oldest first.
    #[cbor(n(13), skip_if = "BTreeMap::is_empty")]
    pub(crate) refused_topics: BTreeMap<TenantId, Vec<u32>>,
}

/// The latest epoch of each producer of one tenant whose epoch was bumped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct ProducerEpochs(
    #[cbor(n(0), decode_with = "bounded_map::<PRODUCER_EPOCHS_MAX, _, _, _>")]
    pub(crate)  BTreeMap<ProducerId, ProducerEpoch>,
);

/// A tenant's topics by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicNames {
    pub(crate) by_name: BTreeMap<String, TopicId>,
    /// Topics whose name contains `.` or `_`, keyed with `.` replaced by `_`. Topics with the same
    /// key would collide in metric names.
    by_normalized: BTreeMap<String, TopicId>,
    /// The number of partitions, excluding internal topics.
    pub(crate) partition_count: u64,
    pub(crate) subscriptions: SubscriptionIndex,
}

/// A broker.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Broker {
    /// The broker's zone.
    #[cbor(n(0), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
    pub zone: String,
    /// The advertised listener addresses.
    #[cbor(n(1), decode_with = "bounded::<BROKER_ADDRESSES_MAX, _, _>")]
    pub addresses: Vec<Address>,
    /// The feature levels that the broker's build supports.
    #[n(2)]
    pub feature_levels: FeatureRange,
    /// The latest incarnation, or `None` before the first start.
    #[n(3)]
    pub incarnation: Option<IncarnationId>,
    /// The operation that an operator has started on the broker.
    #[n(4)]
    pub mode: BrokerMode,
    /// Whether the latest incarnation's session has ended, so that the broker is considered down.
    #[n(6)]
    pub fenced: bool,
    /// The number of partitions whose current or most recent leader is this broker.
    #[cbor(skip)]
    pub(crate) leader_count: u32,
    /// Replica counts, indexed by core.
    #[cbor(n(7), with = "core_count")]
    pub(crate) replicas_per_core: Vec<u32>,
    /// The pool label, which dedicates the broker to the tenants of that pool.
    #[n(8)]
    pub pool: Option<String>,
    /// The number of the last move of a replica between the broker's cores.
    #[n(9)]
    pub last_core_move: Option<u64>,
    /// Whether the latest incarnation has begun a controlled shutdown.
    #[cbor(n(10), skip_if = "encoding::is_false")]
    pub stopping: bool,
    /// Why the controller has demoted the latest incarnation, if it has.
    #[n(12)]
    pub demotion: Option<crate::DemotionCause>,
}

/// Why a broker should lead neither partitions nor the metadata quorum. If every candidate is excluded, the lowest value leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderExclusion {
    /// An operator has drained the broker.
    Drained,
    /// The broker is much slower than the others.
    Demoted,
    /// The broker is about to exit.
    Stopping,
}

/// The advertised address of a listener.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Address {
    /// The listener: `kafka`, `http`, `peer`.
    #[cbor(n(0), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
    pub listener: String,
    /// The host name or IP address advertised to clients.
    #[cbor(n(1), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
    pub host: String,
    /// TCP port.
    #[n(2)]
    pub port: u16,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Topic {
    /// The unique id. A recreated topic gets a new one.
    #[n(0)]
    pub id: TopicId,
    /// The owning tenant.
    #[cbor(n(1), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
    pub tenant: String,
    /// The name, unique within the tenant.
    #[cbor(n(2), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
    pub name: String,
    /// The hash that maps keys to partitions.
    #[n(3)]
    pub partitioner: Partitioner,
    /// The number of key slots. With `murmur2`, slot `s` belongs to partition `s % partitions`.
    #[n(4)]
    pub slots: u32,
    /// Whether the broker manages the topic. Clients cannot write to an internal topic.
    #[n(5)]
    pub internal: bool,
    /// The topic's settings.
    #[n(6)]
    pub settings: TopicSettings,
    /// The partitions, in index order.
    #[cbor(n(7), decode_with = "bounded::<PARTITIONS_MAX, _, _>")]
    pub partitions: Vec<Partition>,
    /// For a retry topic, the subscription that owns it.
    #[n(8)]
    pub subscription: Option<Box<Subscription>>,
    /// The slot table and the cutovers, if the topic has the `routed` partitioner or has had a cutover.
    #[n(9)]
    pub slot_map: Option<Box<SlotMap>>,
    /// Increases with every change of the settings, the partition count or the slot map.
    /// It orders the topic's descriptions in the object store.
    #[n(10)]
    pub revision: u64,
    /// How the keys of all its records were placed, if that is known.
    #[n(11)]
    pub key_history: Option<crate::KeyHistory>,
}

/// A checksum of a topic's id, partition count and settings. Like an HTTP ETag, it makes a change
/// conditional on the state that the caller read. Records contain tags, so every build must compute
/// the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct TopicTag(pub u32);

impl TopicTag {
    /// The tag of a topic with this id, partition count and settings.
    pub fn compute(topic: TopicId, partitions: u32, settings: &TopicSettings) -> Self {
        let bytes = encoding::encode(&(topic, partitions, settings), 0);
        Self(crc32c::crc32c(&bytes))
    }
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Partition {
    /// The current leader or, during an election, the previous one. [`Image::active_leader`] checks
    /// whether it still leads.
    #[n(0)]
    pub leader: BrokerId,
    /// The newest epoch, whether it has a leader yet or not.
    #[n(1)]
    pub leader_epoch: LeaderEpoch,
    /// The leader assignment of `leader_epoch`.
    #[n(2)]
    pub leadership: Leadership,
    /// The newest epoch whose epoch entry is known to be committed. It reaches `leader_epoch` once
    /// the leader has reported the commit. The first epoch has no predecessor and is established from
    /// the start.
    #[n(3)]
    pub established_epoch: LeaderEpoch,
    /// The newest epoch started by an unsafe recovery, which may have lost records.
    #[n(4)]
    pub loss_epoch: Option<LeaderEpoch>,
    /// The voters, the learners, and lost replicas that have not been removed yet.
    #[cbor(n(5), decode_with = "bounded::<REPLICAS_TOTAL_MAX, _, _>")]
    pub replicas: Box<[Replica]>,
    /// Cores that may still be deleting the log of a former replica. There is one entry per broker
    /// that had a replica removed or marked lost in its current incarnation.
    #[cbor(n(6), decode_with = "bounded::<BROKERS_MAX, _, _>")]
    pub(crate) former_cores: Box<[FormerCore]>,
    /// The remote tier, once the partition has been tiered.
    #[n(7)]
    pub remote: Option<Box<RemoteLog>>,
    /// Whether an operator has placed the replicas, so that automatic rebalancing leaves them.
    #[cbor(n(8), skip_if = "encoding::is_false")]
    pub pinned: bool,
    /// The log start offset that the assigned leader must adopt, until its epoch is established.
    #[n(9)]
    pub elected_log_start: Option<Offset>,
}

/// The core on which a broker had a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct FormerCore {
    #[n(0)]
    broker: BrokerId,
    #[n(1)]
    core: CoreIndex,
}

/// A replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Replica {
    /// The hosting broker.
    #[n(0)]
    pub broker: BrokerId,
    /// The unique id of the replica's log.
    #[n(1)]
    pub log_id: LogId,
    /// The core that owns the replica.
    #[n(2)]
    pub core: CoreIndex,
    /// Whether the log was initialized for its first append. If so, a missing log means data loss
    /// and must not be recreated as empty.
    #[n(3)]
    pub initialized: bool,
    /// The incarnation that created the log. Zero before initialization.
    #[n(4)]
    pub creator: IncarnationId,
    /// The voter sets that include the replica.
    #[n(5)]
    pub votes: Votes,
    /// Whether the log lost durable state. Such a log counts toward no quorum and must be replaced.
    #[n(6)]
    pub marked_lost: bool,
    /// Whether a reassignment removes this replica without a replacement.
    #[n(7)]
    pub retiring: bool,
    /// The log that this replica replaces, until that log is removed. A learner without one becomes
    /// an additional voter.
    #[n(8)]
    pub replaces: Option<LogId>,
}

impl Broker {
    /// Why the broker should not lead, if there is a reason.
    pub fn leader_exclusion(&self) -> Option<LeaderExclusion> {
        if self.stopping {
            return Some(LeaderExclusion::Stopping);
        }
        if self.demotion.is_some() {
            return Some(LeaderExclusion::Demoted);
        }
        (self.mode == BrokerMode::Drained).then_some(LeaderExclusion::Drained)
    }

    /// Whether the broker is avoided for new replicas and leaders, as it also is during a decommission.
    pub fn is_cordoned(&self) -> bool {
        matches!(
            self.mode,
            BrokerMode::Cordoned | BrokerMode::Decommissioning
        )
    }

    /// Whether the broker's replicas are being moved to other brokers, or have been.
    pub fn is_decommissioning(&self) -> bool {
        self.mode == BrokerMode::Decommissioning
    }

    /// The number of cores.
    pub fn cores(&self) -> u16 {
        self.replicas_per_core.len() as u16
    }

    /// The number of replicas on the broker.
    pub fn replica_count(&self) -> u32 {
        self.replicas_per_core.iter().sum()
    }

    /// Whether the broker has given up all its replicas and is shut down.
    pub fn is_decommissioned(&self) -> bool {
        self.is_decommissioning() && self.fenced && self.replica_count() == 0
    }

    /// The number of partitions whose current or most recent leader is this broker.
    pub fn leader_count(&self) -> u32 {
        self.leader_count
    }

    /// Replica counts, indexed by core.
    pub fn replicas_per_core(&self) -> &[u32] {
        &self.replicas_per_core
    }

    /// The advertised address of `listener`.
    pub fn address(&self, listener: &str) -> Option<&Address> {
        self.addresses
            .iter()
            .find(|address| address.listener == listener)
    }
}

impl Topic {
    /// Whether the partitions are the retry logs of a subscription, which clients cannot see.
    pub fn is_retry_topic(&self) -> bool {
        self.subscription.is_some()
    }

    /// Whether clients cannot see the topic: a retry topic or the catalog of large payloads.
    pub fn is_hidden(&self) -> bool {
        self.internal && self.name != OFFSETS_TOPIC
    }

    /// Whether the topic stores the data of all tenants, so that none is charged for it.
    pub fn is_cluster_wide(&self) -> bool {
        self.internal && !self.is_retry_topic()
    }

    /// The partition with the given index.
    #[inline]
    pub fn partition(&self, index: PartitionIndex) -> Option<&Partition> {
        self.partitions.get(index.0 as usize)
    }

    /// The number of partitions.
    pub fn partition_count(&self) -> u32 {
        self.partitions.len() as u32
    }

    /// Advances the revision.
    pub(crate) fn revise(&mut self, steps: u64) {
        self.revision = self.revision.saturating_add(steps);
    }

    /// The tag of the topic's current state.
    pub fn tag(&self) -> TopicTag {
        TopicTag::compute(self.id, self.partition_count(), &self.settings)
    }

    /// Iterates over the partitions and their ids.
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
    /// The replica on `broker`, ignoring replicas that are marked lost.
    pub fn replica_on(&self, broker: BrokerId) -> Option<&Replica> {
        let mut replicas = self.replicas.iter();
        replicas.find(|replica| replica.broker == broker && !replica.marked_lost)
    }

    /// The core that a new replica on `broker` must use, if constrained: the core that owns a
    /// replica of this partition or may still be deleting one. This prevents two cores from using
    /// the same directory.
    pub fn core_on(&self, broker: BrokerId) -> Option<CoreIndex> {
        let current = self.replica_on(broker).map(|replica| replica.core);
        let mut former = self.former_cores.iter();
        current.or_else(|| {
            former
                .find(|former| former.broker == broker)
                .map(|former| former.core)
        })
    }

    /// Records that the replica's core has to delete its log.
    pub(crate) fn add_former_core(&mut self, replica: &Replica) {
        let is_known = |former: &FormerCore| former.broker == replica.broker;
        if !self.former_cores.iter().any(is_known) {
            let mut cores = core::mem::take(&mut self.former_cores).into_vec();
            cores.push(FormerCore {
                broker: replica.broker,
                core: replica.core,
            });
            self.former_cores = cores.into_boxed_slice();
        }
    }

    /// Drops the entry of a restarted broker, whose previous process can no longer be deleting
    /// files.
    pub(crate) fn clear_former_core(&mut self, broker: BrokerId) {
        if !self.former_cores.is_empty() {
            let mut cores = core::mem::take(&mut self.former_cores).into_vec();
            cores.retain(|former| former.broker != broker);
            self.former_cores = cores.into_boxed_slice();
        }
    }

    /// The intended number of replicas. A lost or moving replica and its successor count as one.
    pub fn replication_factor(&self) -> usize {
        let exists = |log: LogId| self.replicas.iter().any(|other| other.log_id == log);
        let is_counted =
            |replica: &&Replica| !replica.retiring && !replica.replaces.is_some_and(exists);
        self.replicas.iter().filter(is_counted).count()
    }

    /// Whether a reassignment is removing a replica.
    pub fn is_shrinking(&self) -> bool {
        self.replicas.iter().any(|replica| replica.retiring)
    }

    /// Whether `replica` is a voter that remains while a reassignment removes another.
    pub fn stays_after_shrinking(&self, replica: &Replica) -> bool {
        self.is_shrinking() && replica.votes == Votes::ALL && !replica.retiring
    }

    /// Whether `replica` is being removed or replaced.
    pub fn is_leaving(&self, replica: &Replica) -> bool {
        let mut others = self.replicas.iter();
        replica.retiring
            || others.any(|other| other.replaces == Some(replica.log_id) && !other.marked_lost)
    }

    /// The brokers that host the partition once all replica changes have finished, the preferred leader first.
    pub fn target_brokers(&self) -> Vec<BrokerId> {
        let stays = |replica: &&Replica| {
            !self.is_leaving(replica) && (replica.votes.any() || !replica.marked_lost)
        };
        self.replicas
            .iter()
            .filter(stays)
            .map(|replica| replica.broker)
            .collect()
    }
}

/// A broker's replica of a partition.
#[derive(Clone, Copy, Debug)]
pub struct HostedReplica<'a> {
    /// The id of the partition.
    pub id: PartitionId,
    /// The partition, with all its replicas.
    pub partition: &'a Partition,
    /// The replica on the broker.
    pub replica: &'a Replica,
}

impl Image {
    /// The tenants with their users, ACLs and quotas.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Creates an empty image.
    pub fn new() -> Self {
        Self::default()
    }

    /// The first producer id not granted yet.
    pub fn next_producer_id(&self) -> ProducerId {
        self.next_producer_id
    }

    /// All brokers, ordered by id.
    pub fn brokers(&self) -> impl Iterator<Item = (BrokerId, &Broker)> {
        self.brokers.iter().map(|(&id, broker)| (id, broker))
    }

    /// Looks up a broker.
    pub fn broker(&self, id: BrokerId) -> Option<&Broker> {
        self.brokers.get(&id)
    }

    /// The number of topics, excluding internal topics.
    pub fn user_topic_count(&self) -> usize {
        self.topics.len()
            - usize::from(self.offsets_topic().is_some())
            - usize::from(self.objects_topic().is_some())
            - usize::from(self.transactions_topic().is_some())
            - self.retry_topics().count()
    }

    /// All topics, ordered by id.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values()
    }

    /// Looks up a topic by id.
    #[inline]
    pub fn topic(&self, id: TopicId) -> Option<&Topic> {
        self.topics.get(&id)
    }

    /// Looks up a topic by tenant and name.
    pub fn topic_named(&self, tenant: &str, name: &str) -> Option<&Topic> {
        let id = self.tenants.get(tenant)?.by_name.get(name)?;
        self.topics.get(id)
    }

    /// A tenant's topics, including its retry topics, ordered by name.
    pub fn topics_of(&self, tenant: &str) -> impl Iterator<Item = &Topic> {
        let names = self.tenants.get(tenant);
        names
            .into_iter()
            .flat_map(|names| names.by_name.values())
            .filter_map(|id| self.topics.get(id))
    }

    /// The first topic of a tenant whose name follows `name`.
    pub fn topic_after(&self, tenant: &str, name: &str) -> Option<&Topic> {
        use core::ops::Bound::{Excluded, Unbounded};
        let names = &self.tenants.get(tenant)?.by_name;
        let (_, id) = names.range::<str, _>((Excluded(name), Unbounded)).next()?;
        self.topics.get(id)
    }

    /// The topic whose name equals `name` when `.` and `_` are treated as equal, as in metric
    /// names. `None` if `name` contains neither.
    pub fn colliding_topic(&self, tenant: &str, name: &str) -> Option<&Topic> {
        let names = self.tenants.get(tenant)?;
        let id = names.by_normalized.get(normalized_name(name)?.as_str())?;
        self.topics.get(id)
    }

    /// Looks up a partition.
    #[inline]
    pub fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.topics.get(&id.topic)?.partition(id.partition)
    }

    /// The partition's replica on `broker`, ignoring replicas that are marked lost.
    pub fn replica(&self, id: PartitionId, broker: BrokerId) -> Option<&Replica> {
        self.partition(id)?.replica_on(broker)
    }

    /// All partitions, ordered by topic id and index.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        self.topics.values().flat_map(Topic::iter)
    }

    /// The partitions that follow `after`, or all if it is `None`, ordered by topic id and index.
    pub fn partitions_after(
        &self,
        after: Option<PartitionId>,
    ) -> impl Iterator<Item = (PartitionId, &Partition)> {
        let current_topic = after.and_then(|after| self.topics.get(&after.topic));
        let skipped = after.map_or(0, |after| after.partition.0 as usize + 1);
        let from = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.topic));
        let later_topics = self.topics.range((from, Bound::Unbounded));
        let current_topic = current_topic
            .into_iter()
            .flat_map(Topic::iter)
            .skip(skipped);
        current_topic.chain(later_topics.flat_map(|(_, topic)| topic.iter()))
    }

    /// The replicas on a broker, ordered by topic id and partition index.
    pub fn replicas_on(&self, broker: BrokerId) -> impl Iterator<Item = HostedReplica<'_>> {
        self.partitions().filter_map(move |(id, partition)| {
            let replica = partition.replica_on(broker)?;
            Some(HostedReplica {
                id,
                partition,
                replica,
            })
        })
    }

    /// The replicas on one core of a broker, ordered by topic id and partition index.
    pub fn replicas_on_core(
        &self,
        broker: BrokerId,
        core: CoreIndex,
    ) -> impl Iterator<Item = HostedReplica<'_>> {
        self.replicas_on(broker)
            .filter(move |hosted| hosted.replica.core == core)
    }

    /// The internal offsets topic, if it has been created.
    pub fn offsets_topic(&self) -> Option<&Topic> {
        self.topic_named(DEFAULT_TENANT, OFFSETS_TOPIC)
    }

    /// The catalog of large payloads, if it has been created.
    pub fn objects_topic(&self) -> Option<&Topic> {
        self.topic_named(DEFAULT_TENANT, crate::OBJECTS_TOPIC)
            .filter(|topic| topic.internal)
    }

    /// The topic of the transaction coordinators, if it has been created.
    pub fn transactions_topic(&self) -> Option<&Topic> {
        self.topic_named(DEFAULT_TENANT, crate::TRANSACTIONS_TOPIC)
            .filter(|topic| topic.internal)
    }

    /// The partition of the offsets topic that stores `group`, or `None` before that topic is
    /// created.
    pub fn group_coordinator(&self, group: &str) -> Option<PartitionId> {
        let topic = self.offsets_topic()?;
        Some(PartitionId {
            topic: topic.id,
            partition: group_partition(group, topic.partition_count()),
        })
    }

    /// Panics if an invariant of the indexes or the counts is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        let mut partitions = 0;
        let mut user_partitions = 0;
        let mut replicas = 0;
        for (id, topic) in checker.walk(&self.topics) {
            let named = self.topic_named(&topic.tenant, &topic.name);
            invariant_eq!(1, named.map(|named| named.id), Some(*id));
            partitions += u64::from(topic.partition_count());
            if !topic.internal {
                user_partitions += u64::from(topic.partition_count());
            }
            for partition in checker.walk(&topic.partitions) {
                let leader = partition.leader;
                invariant!(
                    2,
                    self.brokers.contains_key(&leader),
                    "topic {id} has the unknown leader {leader}"
                );
                for replica in partition
                    .replicas
                    .iter()
                    .filter(|replica| !replica.marked_lost)
                {
                    let cores = self.broker(replica.broker).map_or(0, Broker::cores);
                    invariant!(
                        2,
                        replica.core.0 < cores,
                        "{replica:?} of topic {id} is on a broker with {cores} cores"
                    );
                    replicas += 1;
                }
            }
        }

        let mut names = 0;
        let mut counted_partitions = 0;
        for tenant in checker.walk(self.tenants.values()) {
            names += tenant.by_name.len();
            counted_partitions += tenant.partition_count;
        }
        invariant_eq!(1, names, self.topics.len());
        invariant_eq!(2, counted_partitions, user_partitions);

        let mut counted_leaders = 0;
        let mut counted_replicas = 0;
        for broker in checker.walk(self.brokers.values()) {
            counted_leaders += u64::from(broker.leader_count);
            counted_replicas += u64::from(broker.replica_count());
        }
        invariant_eq!(2, counted_leaders, partitions);
        invariant_eq!(2, counted_replicas, replicas);
    }

    /// The cluster's feature level.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// The deleted topics that may still have objects in the remote tier.
    pub fn deleted_remote_topics(&self) -> impl Iterator<Item = TopicId> {
        self.deleted_remote_topics.iter().copied()
    }

    /// Whether `id` is one of the [`Self::deleted_remote_topics`].
    pub fn is_deleted_remote_topic(&self, id: TopicId) -> bool {
        self.deleted_remote_topics.contains(&id)
    }

    /// The remote tier of a partition, if it has ever had one.
    pub fn remote_log(&self, id: PartitionId) -> Option<RemoteLog> {
        self.partition(id)?.remote.as_deref().copied()
    }
}

impl TopicNames {
    pub(crate) fn insert(&mut self, topic: &Topic) {
        let name = topic.name.as_str();
        let id = topic.id;
        if !topic.internal {
            self.partition_count += u64::from(topic.partition_count());
        }
        self.by_name.insert(name.into(), id);
        if let Some(subscription) = &topic.subscription {
            self.subscriptions.insert(subscription, id);
        } else if let Some(normalized) = normalized_name(name) {
            self.by_normalized.insert(normalized, id);
        }
    }

    pub(crate) fn remove(&mut self, topic: &Topic) {
        let name = topic.name.as_str();
        if !topic.internal {
            self.partition_count -= u64::from(topic.partition_count());
        }
        self.by_name.remove(name);
        if let Some(subscription) = &topic.subscription {
            self.subscriptions.remove(subscription);
        } else if let Some(normalized) = normalized_name(name) {
            self.by_normalized.remove(&normalized);
        }
    }
}

/// The partition that stores `group` in an offsets topic with this many partitions. As in Kafka, it is Java's
/// `String.hashCode` with the sign bit cleared, modulo the count, so that external tools compute the same partition.
pub fn group_partition(group: &str, partitions: u32) -> PartitionIndex {
    let hash = group.encode_utf16().fold(0_u32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(u32::from(unit))
    });
    PartitionIndex((hash & 0x7fff_ffff) % partitions.max(1))
}

/// The name by which operators refer to a topic: `tenant/topic`, except in the tenant `default`.
pub fn qualified_name(topic: &Topic) -> Cow<'_, str> {
    match topic.tenant.as_str() {
        DEFAULT_TENANT => topic.name.as_str().into(),
        tenant => format!("{tenant}/{}", topic.name).into(),
    }
}

/// The private fields of an [`Image`], with which tests build states that no record produces.
#[doc(hidden)]
#[derive(Debug)]
pub struct ImageFields<'a> {
    pub topics: &'a mut BTreeMap<TopicId, Topic>,
    pub registry: &'a mut Registry,
    pub next_producer_id: &'a mut ProducerId,
    pub producer_epochs: &'a mut BTreeMap<TenantId, ProducerEpochs>,
}

impl Image {
    /// Bypasses all invariants. An architecture rule restricts it to tests.
    #[doc(hidden)]
    pub fn fields_for_tests(&mut self) -> ImageFields<'_> {
        ImageFields {
            topics: &mut self.topics,
            registry: &mut self.registry,
            next_producer_id: &mut self.next_producer_id,
            producer_epochs: &mut self.producer_epochs,
        }
    }
}
