//! Metadata records.
//!
//! The version in a record's frame is its [minimum feature level](MetadataRecord::min_feature_level).
//! One election record covers many partitions, so that a broker failure does not add thousands of
//! entries to the metadata log.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::encoding::bounded;
use corelog_base::ids::{
    BrokerId, CoreIndex, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId, Producer,
    ProducerId, TenantId, TopicId,
};
use corelog_batch::SlotTable;
use minicbor::{Decode, Encode};

use super::frame::{DecodeError, Format};
use super::settings::{ClusterConfigChange, GroupSetting, Partitioner, TopicSettings};
use super::{
    BROKER_ADDRESSES_MAX, CORES_MAX, FeatureLevel, FeatureRange, PARTITIONS_MAX, REPLICAS_MAX,
    STRING_BYTES_MAX, TEST_LEVEL_TOPIC, TopicTag,
};
use crate::image::RebalanceState;
use crate::share::{
    DefaultOrder, Redrive, RedriveId, RedriveState, Subscription, TOPIC_SUBSCRIPTIONS_MAX,
};
use crate::slot_map::SlotMap;
use crate::tenant::{Author, RegistryChange};

pub use crate::image::Address;

/// Largest encoded record without its frame, in bytes. It is large enough for a `CoresChanged` record that lists every
/// replica of a broker, and for the largest `TopicRestored` record.
pub const RECORD_BYTES_MAX: usize = 8 << 20;

const FORMAT: Format = Format {
    name: "a metadata record",
    magic: b"",
    versions: 1..=u32::MAX,
    body_bytes_max: RECORD_BYTES_MAX,
};

/// One change to the cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MetadataRecord {
    /// Stands for a record of a feature level that this build does not support. It is never applied.
    #[n(0)]
    Unsupported {
        /// The record's minimum level.
        #[n(0)]
        level: FeatureLevel,
    },
    /// Raises the cluster feature level, which determines the records that may follow.
    #[n(1)]
    FeatureLevel {
        /// The level.
        #[n(0)]
        level: FeatureLevel,
    },
    /// Registers a broker, or updates its addresses, zone or feature levels.
    #[n(2)]
    BrokerRegistered(#[n(0)] BrokerRegistered),
    /// A broker started. Every partition that it led needs a new leader epoch.
    #[n(3)]
    BrokerStarted {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// The new incarnation.
        #[n(1)]
        incarnation: IncarnationId,
    },
    /// Changes a broker's core count and redistributes its replicas.
    #[n(4)]
    CoresChanged {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// The new core count.
        #[cbor(n(1), decode_with = "bounded::<{ CORES_MAX as usize }, _, _>")]
        cores: u16,
        /// The core of each replica that moves.
        #[n(2)]
        placements: Vec<(PartitionId, CoreIndex)>,
    },
    /// Creates a topic.
    #[n(5)]
    TopicCreated(#[n(0)] TopicCreated),
    /// Keeps a topic whose creation was refused from being created automatically.
    #[n(140)]
    TopicRefused {
        /// The tenant.
        #[n(0)]
        tenant: TenantId,
        /// The name of the topic.
        #[cbor(n(1), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
        name: String,
    },
    /// Deletes a topic with its partitions and their logs.
    #[n(6)]
    TopicDeleted {
        /// The topic.
        #[n(0)]
        topic: TopicId,
        /// If set, the record applies only while the topic has this tag.
        #[n(1)]
        expected: Option<TopicTag>,
        /// All of its retry topics, ordered by group.
        #[cbor(n(2), decode_with = "bounded::<TOPIC_SUBSCRIPTIONS_MAX, _, _>")]
        retry_topics: Vec<TopicId>,
    },
    /// Replaces a topic's settings and adds partitions atomically, unless another change was committed first.
    #[n(7)]
    TopicChanged {
        /// The topic.
        #[n(0)]
        topic: TopicId,
        /// The tag of the state from which the change was computed.
        #[n(1)]
        expected: TopicTag,
        /// The complete new settings.
        #[n(2)]
        settings: TopicSettings,
        /// The new partitions, if any.
        #[cbor(n(3), decode_with = "bounded::<PARTITIONS_MAX, _, _>")]
        added: Vec<PartitionAssignment>,
    },
    /// A replica's log is ready for its first append. After this record, a missing log means data
    /// loss and must not be recreated as empty.
    #[n(8)]
    LogInitialized {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The replica's log.
        #[n(1)]
        log_id: LogId,
        /// The incarnation that created the log, which the log also stores. It distinguishes the
        /// log from one with the same id on a previously removed disk.
        #[n(2)]
        creator: IncarnationId,
        /// The incarnation that has the log open. The record has no effect once the broker has started again,
        /// because it may then create the log on another drive.
        #[n(3)]
        proposer: IncarnationId,
    },
    /// Grants a block of producer ids to a broker.
    #[n(9)]
    ProducerIdBlockGranted {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// The first id.
        #[n(1)]
        first: ProducerId,
        /// The number of ids.
        #[n(2)]
        count: u64,
    },
    /// Bumps a producer's epoch, which fences its older epochs.
    #[n(10)]
    ProducerEpochBumped(#[n(0)] TenantId, #[n(1)] Producer),
    /// Starts leader elections in new epochs.
    #[n(11)]
    ElectionsStarted(#[n(0)] Vec<ElectionStarted>),
    /// Completes elections by assigning their leaders.
    #[n(12)]
    LeadersAssigned(#[n(0)] Vec<LeaderAssigned>),
    /// The epoch entries of these epochs are committed, so their voters become the established
    /// sets.
    #[n(13)]
    EpochsEstablished(#[n(0)] Vec<(PartitionId, LeaderEpoch)>),
    /// Adds a learner to a partition.
    #[n(14)]
    ReplicaAdded {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The new replica. Its log id must be unused.
        #[n(1)]
        replica: ReplicaAssignment,
        /// The log that the learner replaces once it has caught up, or `None` for an additional
        /// voter.
        #[n(2)]
        replaces: Option<LogId>,
    },
    /// Removes a non-voting replica and its log.
    #[n(15)]
    ReplicaRemoved {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The replica's log.
        #[n(1)]
        log_id: LogId,
    },
    /// A reassignment has reordered the replicas and chosen the voters to remove.
    #[n(16)]
    ReplicasReassigned {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The replicas on these brokers come first, in this order.
        #[cbor(n(1), decode_with = "bounded::<REPLICAS_MAX, _, _>")]
        order: Vec<BrokerId>,
        /// The voters to remove without a replacement. The removal of any other voter is canceled.
        #[cbor(n(2), decode_with = "bounded::<REPLICAS_MAX, _, _>")]
        retiring: Vec<LogId>,
        /// Whether the topic's default durability becomes `one-disk` in the same change.
        #[cbor(n(3), skip_if = "corelog_base::encoding::is_false")]
        lowers_durability: bool,
    },
    /// Excludes a log that lost durable state from all quorums.
    #[n(17)]
    LogMarkedLost {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The log.
        #[n(1)]
        log_id: LogId,
        /// If set, the record does not apply to the last voter. Brokers mark their logs concurrently, so each of them may
        /// have seen another voter.
        #[n(2)]
        keeps_last_voter: bool,
    },
    /// Forces a partition to continue without a quorum.
    #[n(18)]
    LossAccepted(#[n(0)] LossAccepted),
    /// Sets or removes a broker's pool label.
    #[n(60)]
    BrokerPoolChanged {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// The new label.
        #[n(1)]
        pool: Option<String>,
    },
    /// Starts or cancels a cordon, a drain or a decommission.
    #[n(19)]
    BrokerModeChanged {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// The mode for which the change was planned. The record has no effect on a broker in another one.
        #[n(1)]
        from: crate::BrokerMode,
        /// The new mode.
        #[n(2)]
        to: crate::BrokerMode,
    },
    /// Fences a broker whose session ended, or unfences one whose heartbeats resumed.
    #[n(20)]
    BrokerFenced {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// The incarnation. The record has no effect if the broker has restarted since.
        #[n(1)]
        incarnation: IncarnationId,
        /// Whether the broker is considered down.
        #[n(2)]
        fenced: bool,
    },
    /// Changes a tenant, its users or its ACLs.
    #[n(40)]
    RegistryChanged {
        /// The requesting user, or `None` for the broker itself and for an anonymous operator.
        #[n(0)]
        author: Option<Author>,
        /// The change.
        #[n(1)]
        change: RegistryChange,
    },
    /// Subscribes a group to a topic. [`Self::TopicDeleted`] for the retry topic removes the subscription.
    #[n(70)]
    SubscriptionCreated(#[n(0)] Box<SubscriptionCreated>),
    /// Changes a group's settings.
    #[n(72)]
    GroupConfigChanged(#[n(0)] GroupConfigChange),
    /// Adds or changes a redrive of the subscription that owns this retry topic.
    #[n(73)]
    RedriveChanged(#[n(0)] TopicId, #[n(1)] RedriveChange),
    /// Decides the default order of the subscription that owns this retry topic, if that is undecided.
    #[n(74)]
    DefaultOrderDecided(#[n(0)] TopicId, #[n(1)] DefaultOrder),
    /// Changes the remote tier of a partition.
    #[n(80)]
    RemoteLogChanged {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The epoch of the proposing leader. The record has no effect once that epoch has ended.
        #[n(1)]
        epoch: LeaderEpoch,
        /// The change.
        #[n(2)]
        change: super::RemoteChange,
    },
    /// The remote tier no longer has objects of this deleted topic.
    #[n(81)]
    RemoteTopicPurged(#[n(0)] TopicId),
    /// Creates a topic whose records are already in the remote tier.
    #[n(82)]
    TopicRestored(#[n(0)] Box<TopicRestored>),
    /// Gives up the restore that would create this topic. Its copies are deleted like the objects of a deleted topic.
    #[n(135)]
    RestoreAborted(#[n(0)] TopicId),
    /// Starts a cutover.
    #[n(90)]
    SlotsMoved(#[n(0)] Box<SlotsMoved>),
    /// Records the offset below which a partition has all its messages of the slots that a cutover moved.
    #[n(91)]
    CutoverRecorded {
        /// The partition that lost the slots.
        #[n(0)]
        source: PartitionId,
        /// The slot epoch that the cutover started.
        #[n(1)]
        slot_epoch: u32,
        /// The offset. Only zero replaces a recorded offset, and means that those messages are deleted.
        #[n(2)]
        offset: Offset,
    },
    /// Assigns a replica to another core of its broker. The previous core has stopped the log.
    #[n(92)]
    CoreMoved(#[n(0)] CoreMoved),
    /// Gives a mirror the slot map of its source.
    #[n(93)]
    SlotsMirrored(#[n(0)] Box<SlotsMirrored>),
    /// Changes the settings of the cluster or of one broker.
    #[n(120)]
    ClusterConfigChanged(#[n(0)] ClusterConfigChange),
    /// A broker has begun a controlled shutdown. Its next start ends that state.
    #[n(100)]
    BrokerStopping {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// The incarnation. The record has no effect if the broker has restarted since.
        #[n(1)]
        incarnation: IncarnationId,
    },
    /// Demotes a sick broker, or ends its demotion, as its next start also does. A demotion has no effect while a broker
    /// of another zone is demoted.
    #[n(105)]
    BrokerDemoted {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// The incarnation. The record has no effect if the broker has restarted since.
        #[n(1)]
        incarnation: IncarnationId,
        /// The cause, or `None` if the broker has recovered.
        #[n(2)]
        cause: Option<crate::DemotionCause>,
    },
    /// Starts, ends or cancels a rebalance.
    #[n(115)]
    RebalanceChanged {
        /// The record has no effect in any other state.
        #[n(0)]
        from: RebalanceState,
        /// The new state.
        #[n(1)]
        to: RebalanceState,
    },
    /// Exempts a partition from rebalancing.
    #[n(118)]
    PartitionPinned(#[n(0)] PartitionId),
    /// Ends that exemption for all partitions.
    #[n(119)]
    PartitionsUnpinned,
    /// Ends that exemption for one partition.
    #[n(125)]
    PartitionUnpinned(#[n(0)] PartitionId),
    /// Asks the controller to raise the replication factor of a topic.
    #[n(116)]
    ReplicationRequested {
        /// The topic.
        #[n(0)]
        topic: TopicId,
        /// The target.
        #[n(1)]
        factor: u8,
    },
    /// Ends the increase of a replication factor.
    #[n(117)]
    ReplicationReached {
        /// The topic.
        #[n(0)]
        topic: TopicId,
        /// The record has no effect if the topic has another target.
        #[n(1)]
        factor: u8,
    },
}

/// Adds partitions to a topic and moves slots to them. Otherwise like [`MetadataRecord::TopicChanged`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SlotsMoved {
    /// The topic.
    #[n(0)]
    pub topic: TopicId,
    /// The tag of the state from which the change was computed.
    #[n(1)]
    pub expected: TopicTag,
    /// The complete new settings.
    #[n(2)]
    pub settings: TopicSettings,
    /// The new partitions.
    #[cbor(n(3), decode_with = "bounded::<PARTITIONS_MAX, _, _>")]
    pub added: Vec<PartitionAssignment>,
    /// The complete new table.
    #[cbor(n(4), with = "crate::slot_map::table")]
    pub table: Arc<SlotTable>,
}

/// Replaces the slot map of a mirror with that of its source, and adds the partitions that the mirror lacks.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SlotsMirrored {
    /// The topic.
    #[n(0)]
    pub topic: TopicId,
    /// The tag of the state from which the change was computed.
    #[n(1)]
    pub expected: TopicTag,
    /// The new partitions.
    #[cbor(n(2), decode_with = "bounded::<PARTITIONS_MAX, _, _>")]
    pub added: Vec<PartitionAssignment>,
    /// The complete new map.
    #[n(3)]
    pub map: SlotMap,
}

/// A move of a replica between two cores. `incarnation` and `sequence` keep a delayed proposal from moving a running log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CoreMoved {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The replica's log.
    #[n(1)]
    pub log_id: LogId,
    /// The new core.
    #[n(2)]
    pub to: CoreIndex,
    /// The broker incarnation that stopped the log.
    #[n(3)]
    pub incarnation: IncarnationId,
    /// The broker's [`super::Broker::last_core_move`] before this one.
    #[n(4)]
    pub sequence: Option<u64>,
    /// The drive of the log, if the broker has several. Only the new core reads it.
    #[n(5)]
    pub drive: Option<corelog_base::drive::DriveIndex>,
}

/// A topic that is restored from the object store.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TopicRestored {
    /// The topic.
    #[n(0)]
    pub topic: TopicCreated,
    /// The first leader epoch of all partitions. It exceeds every epoch of the restored objects.
    #[n(1)]
    pub epoch: LeaderEpoch,
    /// The remote log of each partition.
    #[cbor(n(2), decode_with = "bounded::<PARTITIONS_MAX, _, _>")]
    pub logs: Vec<super::RemoteLog>,
    /// The slot map of the original topic.
    #[n(3)]
    pub slot_map: Option<SlotMap>,
}

/// A new subscription. The name and settings of its retry topic are derived from the source.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SubscriptionCreated {
    /// The unique id of the retry topic.
    #[n(0)]
    pub retry_topic: TopicId,
    /// The tag that the source must still have.
    #[n(1)]
    pub source_tag: TopicTag,
    /// The subscription.
    #[n(2)]
    pub subscription: Subscription,
    /// One retry log for each partition of the source.
    #[cbor(n(3), decode_with = "bounded::<PARTITIONS_MAX, _, _>")]
    pub partitions: Vec<PartitionAssignment>,
}

/// A change to a group's settings.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GroupConfigChange {
    /// The group's tenant.
    #[n(0)]
    pub tenant: TenantId,
    /// The group, which need not exist.
    #[cbor(n(1), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
    pub group: String,
    /// Whether all unlisted settings are reset.
    #[n(2)]
    pub replaces: bool,
    /// New values by name. `None` resets a setting.
    #[cbor(n(3), decode_with = "bounded::<{ GroupSetting::ALL.len() }, _, _>")]
    pub values: Vec<(String, Option<String>)>,
}

/// A change to the redrives of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RedriveChange {
    /// Adds a redrive, unless its id exists.
    #[n(0)]
    Add(#[n(0)] Box<Redrive>),
    /// Sets the state of a redrive.
    #[n(1)]
    SetState(#[n(0)] RedriveId, #[n(1)] RedriveState),
}

/// A broker's registration.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BrokerRegistered {
    /// The broker.
    #[n(0)]
    pub broker: BrokerId,
    /// The broker's zone. The replicas of a partition are spread over the zones.
    #[cbor(n(1), decode_with = "bounded::<STRING_BYTES_MAX, _, _>")]
    pub zone: String,
    /// The number of cores.
    #[cbor(n(2), decode_with = "bounded::<{ CORES_MAX as usize }, _, _>")]
    pub cores: u16,
    /// The advertised address of each listener.
    #[cbor(n(3), decode_with = "bounded::<BROKER_ADDRESSES_MAX, _, _>")]
    pub addresses: Vec<Address>,
    /// The feature levels that the broker's build supports.
    #[n(4)]
    pub feature_levels: FeatureRange,
}

/// The complete definition of a new topic.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TopicCreated {
    /// The unique id. A recreated topic gets a new one.
    #[n(0)]
    pub topic: TopicId,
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
    pub partitions: Vec<PartitionAssignment>,
    /// The id that `tenant` must still have. `None` for the tenant `default`, which is never deleted.
    #[n(8)]
    pub tenant_id: Option<TenantId>,
}

/// The replicas of a new partition.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PartitionAssignment {
    /// The initial leader.
    #[n(0)]
    pub leader: BrokerId,
    /// The replicas, including the leader's.
    #[cbor(n(1), decode_with = "bounded::<REPLICAS_MAX, _, _>")]
    pub replicas: Vec<ReplicaAssignment>,
}

/// A new replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaAssignment {
    /// The hosting broker.
    #[n(0)]
    pub broker: BrokerId,
    /// The unique id of the replica's log.
    #[n(1)]
    pub log_id: LogId,
    /// The core that owns the replica.
    #[n(2)]
    pub core: CoreIndex,
}

/// A partition enters a new epoch, which has no leader yet.
///
/// Every voter of the established, assigned and elected sets that is not marked lost promises the
/// epoch. It repeats the promise to the controller until the partition has a leader or a newer
/// epoch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ElectionStarted {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The new epoch.
    #[n(1)]
    pub epoch: LeaderEpoch,
    /// The voters of the new epoch.
    #[cbor(n(2), decode_with = "bounded::<REPLICAS_MAX, _, _>")]
    pub voters: Vec<LogId>,
}

/// Completes an election by assigning the epoch's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LeaderAssigned {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The epoch. The record has no effect unless this epoch's election is still in progress.
    #[n(1)]
    pub epoch: LeaderEpoch,
    /// The leader's broker.
    #[n(2)]
    pub broker: BrokerId,
    /// The leader's log.
    #[n(3)]
    pub log_id: LogId,
    /// The incarnation that promised the epoch. A later incarnation must not lead it.
    #[n(4)]
    pub incarnation: IncarnationId,
    /// Whether promises were skipped because no log was initialized. The record then has no effect
    /// if a log is initialized before it is applied. Logs initialized later are still bound by it:
    /// once its initialization is recorded, a log durably promises the epoch in the metadata before
    /// it sends any promise or acknowledgment.
    #[n(5)]
    pub without_promises: bool,
    /// The log start offset that the leader must adopt, if another voter has deleted more records.
    #[n(6)]
    pub log_start: Option<Offset>,
}

/// An operator forces a partition to continue without a quorum, possibly losing records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LossAccepted {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The new epoch, which is permanently marked as possibly missing records.
    #[n(1)]
    pub epoch: LeaderEpoch,
    /// The new voter set.
    #[cbor(n(2), decode_with = "bounded::<REPLICAS_MAX, _, _>")]
    pub voters: Vec<LogId>,
    /// The first offset that may be lost: the largest high watermark among these voters.
    #[n(3)]
    pub accept_loss_from: Offset,
}

impl MetadataRecord {
    /// The topics that the record deletes if it applies.
    pub fn deleted_topics(&self) -> Vec<TopicId> {
        match self {
            Self::TopicDeleted {
                topic,
                retry_topics,
                ..
            } => retry_topics.iter().chain([topic]).copied().collect(),
            _ => Vec::new(),
        }
    }

    /// Encodes the record in its frame. Limits on strings and lists are checked only by decoding.
    pub fn encode(&self) -> Vec<u8> {
        FORMAT.encode(self.min_feature_level().0, self)
    }

    /// Decodes exactly one record.
    ///
    /// # Errors
    /// [`DecodeError`] if the input is malformed or has trailing bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (record, rest) = Self::decode_first(bytes)?;
        FORMAT.check_end(rest).map(|()| record)
    }

    /// Decodes the first of several concatenated records and returns it with the remaining bytes.
    ///
    /// # Errors
    /// [`DecodeError`] if the record is malformed.
    pub fn decode_first(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let frame = FORMAT.split(bytes)?;
        let level = FeatureLevel(frame.version);
        // Decoding the body would drop the unknown fields that change its meaning.
        if level > FeatureRange::WITH_TEST_LEVEL.max {
            return Ok((Self::Unsupported { level }, frame.rest));
        }
        let record: Self = FORMAT.decode_body(frame.body)?;
        if record.min_feature_level() != level || matches!(record, Self::Unsupported { .. }) {
            return Err(FORMAT.invalid(format_args!("its body is not of feature level {level}")));
        }
        Ok((record, frame.rest))
    }

    /// The lowest feature level at which this record may be applied. It depends on the values: a
    /// record that uses a field or setting of a later level requires that level.
    pub fn min_feature_level(&self) -> FeatureLevel {
        match self {
            Self::Unsupported { level } => *level,
            Self::TopicCreated(created) if created.name == TEST_LEVEL_TOPIC => FeatureLevel::TEST,
            Self::TopicCreated(created) => created.settings.min_feature_level(),
            Self::TopicRestored(restored) => restored.topic.settings.min_feature_level(),
            Self::TopicChanged { settings, .. } => settings.min_feature_level(),
            Self::SlotsMoved(moved) => moved.settings.min_feature_level(),
            Self::RegistryChanged { change, .. } => change.min_feature_level(),
            Self::GroupConfigChanged(change) => (change.values.iter())
                .filter_map(|(name, _)| crate::GroupSetting::named(name))
                .map(crate::GroupSetting::min_feature_level)
                .fold(FeatureLevel::INITIAL, FeatureLevel::max),
            Self::SubscriptionCreated(created)
                if !created.subscription.default_order.is_unordered() =>
            {
                FeatureLevel::V0_3
            }
            Self::DefaultOrderDecided(..) => FeatureLevel::V0_3,
            _ => FeatureLevel::INITIAL,
        }
    }
}
