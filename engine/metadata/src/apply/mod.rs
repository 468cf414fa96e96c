//! Applies metadata records to the image.

mod demotion;
mod config;
mod elections;
mod features;
mod producers;
mod redrives;
mod remote_logs;
mod replication;
mod slots;
mod subscriptions;
mod tenants;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::ids::{
    BrokerId, CoreIndex, IncarnationId, LeaderEpoch, LogId, PartitionId, PartitionIndex, Producer,
    ProducerId, TenantId, TopicId,
};
use corelog_base::limits::{SLOTS_PER_PARTITION, TOPIC_PARTITIONS_MAX};

use crate::image::{Broker, Image, Partition, Replica, Topic};
use crate::record::{
    BrokerRegistered, MetadataRecord, PartitionAssignment, ReplicaAssignment, TopicCreated,
};
use crate::votes::{Leadership, Votes};
use crate::{
    ApplyError, BROKERS_MAX, Durability, FeatureLevel, REPLICAS_MAX, TopicSettings, TopicTag,
};

/// The change that a record made to the image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The record had no effect.
    Nothing,
    /// The cluster's feature level was set.
    FeatureLevel(FeatureLevel),
    /// A broker registered, or its addresses, zone, pool, mode or fencing changed.
    Broker(BrokerId),
    /// A broker has a new incarnation, which affects all partitions that it led.
    BrokerStarted(BrokerId),
    /// A broker's replicas were redistributed over its cores.
    CoresChanged(BrokerId),
    /// A tenant was created or deleted, or its settings, quotas, users or ACLs changed.
    Tenant(TenantId),
    /// A topic was created.
    TopicCreated(TopicId),
    /// A topic was deleted. Carries its last state, so that its logs can be removed.
    TopicDeleted(Box<Topic>),
    /// A topic's settings changed.
    TopicSettings(TopicId),
    /// Partitions were added, starting with this one. The topic's settings may have changed too.
    PartitionsAdded(PartitionId),
    /// A replica's log was initialized.
    LogInitialized(PartitionId),
    /// These partitions started an election, possibly because a log was marked lost.
    Elections(Vec<PartitionId>),
    /// These partitions have a new leader.
    Leaders(Vec<PartitionId>),
    /// The current epochs and voter sets of these partitions were established.
    Established(Vec<PartitionId>),
    /// A partition's replicas were added, removed, reordered or marked lost.
    Replicas(PartitionId),
    /// A producer has a new epoch.
    ProducerEpochBumped(Producer),
    /// Producer ids were granted.
    ProducerIds {
        /// The broker that received the block.
        broker: BrokerId,
        /// The first id.
        first: ProducerId,
        /// The number of ids.
        count: u64,
    },
    /// The settings of the cluster or of a broker changed.
    ClusterConfig,
    /// A group's settings changed.
    GroupConfig,
    /// The redrives of the subscription that owns this retry topic changed.
    Redrives(TopicId),
    /// A partition's remote tier changed.
    RemoteLog(PartitionId),
    /// A topic was changed or deleted together with its retry topics. Never nested.
    Several(Vec<Applied>),
}

impl Applied {
    /// The individual changes, none of which is [`Self::Several`].
    pub fn parts(&self) -> &[Self] {
        match self {
            Self::Several(parts) => parts,
            single => core::slice::from_ref(single),
        }
    }

    pub(crate) fn from_parts(mut parts: Vec<Self>) -> Self {
        parts.retain(|part| *part != Self::Nothing);
        match parts.len() {
            0 | 1 => parts.pop().unwrap_or(Self::Nothing),
            _ => Self::Several(parts),
        }
    }
}

impl Image {
    /// Applies the next record of the metadata log.
    ///
    /// # Errors
    /// [`ApplyError`] if the record conflicts with the image, which is then unchanged.
    pub fn apply(&mut self, record: &MetadataRecord) -> Result<Applied, ApplyError> {
        self.require_feature_level(record.min_feature_level())?;
        match record {
            MetadataRecord::Unsupported { level } => {
                Err(ApplyError::UnsupportedFeatureLevel(*level))
            }
            MetadataRecord::FeatureLevel { level } => self.raise_feature_level(*level),
            MetadataRecord::BrokerRegistered(registered) => self.register_broker(registered),
            MetadataRecord::BrokerStarted {
                broker,
                incarnation,
            } => self.start_broker(*broker, *incarnation),
            MetadataRecord::CoresChanged {
                broker,
                cores,
                placements,
            } => self.change_cores(*broker, *cores, placements),
            MetadataRecord::RegistryChanged { author, change } => {
                self.change_registry(author.as_ref(), change)
            }
            MetadataRecord::TopicCreated(created) => self.create_topic(created),
            MetadataRecord::TopicRefused { tenant, name } => {
                self.add_refused_topic(*tenant, name);
                Ok(Applied::Nothing)
            }
            MetadataRecord::TopicRestored(restored) => self.restore_topic(restored),
            MetadataRecord::RestoreAborted(topic) => self.abort_restore(*topic),
            MetadataRecord::TopicDeleted {
                topic,
                expected,
                retry_topics,
            } => self.delete_with_retry_topics(*topic, *expected, retry_topics),
            MetadataRecord::SubscriptionCreated(created) => self.create_subscription(created),
            MetadataRecord::ClusterConfigChanged(change) => self.change_config(change),
            MetadataRecord::GroupConfigChanged(change) => self.change_group_config(change),
            MetadataRecord::DefaultOrderDecided(retry_topic, order) => {
                Ok(self.decide_default_order(*retry_topic, *order))
            }
            MetadataRecord::RedriveChanged(retry_topic, change) => {
                self.change_redrive(*retry_topic, change)
            }
            MetadataRecord::RemoteLogChanged {
                partition,
                epoch,
                change,
            } => self.change_remote_log(*partition, *epoch, *change),
            MetadataRecord::RemoteTopicPurged(topic) => {
                self.deleted_remote_topics.remove(topic);
                Ok(Applied::Nothing)
            }
            MetadataRecord::TopicChanged {
                topic,
                expected,
                settings,
                added,
            } => match self.topic_with_tag(*topic, Some(*expected))?.slot_map {
                Some(_) if !added.is_empty() => {
                    Err(ApplyError::InvalidPartitionCount(*topic, added.len()))
                }
                _ => self.change_topic(*topic, *expected, settings, added),
            },
            MetadataRecord::RebalanceChanged { from, to } => Ok(self.change_rebalance(*from, *to)),
            MetadataRecord::PartitionPinned(id) => Ok(self.set_pinned(*id, true)),
            MetadataRecord::PartitionUnpinned(id) => Ok(self.set_pinned(*id, false)),
            MetadataRecord::PartitionsUnpinned => Ok(self.unpin_partitions()),
            MetadataRecord::ReplicationRequested { topic, factor } => {
                Ok(self.request_replication(*topic, *factor))
            }
            MetadataRecord::ReplicationReached { topic, factor } => {
                Ok(self.complete_replication(*topic, *factor))
            }
            MetadataRecord::CoreMoved(moved) => self.move_to_core(moved),
            MetadataRecord::SlotsMoved(moved) => self.move_slots(moved),
            MetadataRecord::SlotsMirrored(mirrored) => self.mirror_slots(mirrored),
            MetadataRecord::CutoverRecorded {
                source,
                slot_epoch,
                offset,
            } => {
                self.record_cutover(*source, *slot_epoch, *offset);
                Ok(Applied::Nothing)
            }
            MetadataRecord::LogInitialized {
                partition,
                log_id,
                creator,
                proposer,
            } => self.initialize_log(*partition, *log_id, *creator, *proposer),
            MetadataRecord::ProducerIdBlockGranted {
                broker,
                first,
                count,
            } => self.grant_producer_ids(*broker, *first, *count),
            MetadataRecord::ProducerEpochBumped(tenant, bumped) => {
                self.bump_producer_epoch(*tenant, *bumped)
            }
            MetadataRecord::ElectionsStarted(elections) => Ok(self.start_elections(elections)),
            MetadataRecord::LeadersAssigned(leaders) => Ok(self.assign_leaders(leaders)),
            MetadataRecord::EpochsEstablished(epochs) => Ok(self.establish_epochs(epochs)),
            MetadataRecord::ReplicaAdded {
                partition,
                replica,
                replaces,
            } => self.add_replica(*partition, replica, *replaces),
            MetadataRecord::ReplicaRemoved { partition, log_id } => {
                self.remove_replica(*partition, *log_id)
            }
            MetadataRecord::ReplicasReassigned {
                partition,
                order,
                retiring,
                lowers_durability,
            } => self.reassign(*partition, order, retiring, *lowers_durability),
            MetadataRecord::LogMarkedLost {
                partition,
                log_id,
                keeps_last_voter,
            } => self.mark_log_lost(*partition, *log_id, *keeps_last_voter),
            MetadataRecord::LossAccepted(loss) => self.accept_loss(loss),
            MetadataRecord::BrokerModeChanged { broker, from, to } => {
                let entry = self.brokers.get_mut(broker);
                let entry = entry.ok_or(ApplyError::UnknownBroker(*broker))?;
                // Another command was applied first. A cordon, for example, must not end a concurrent decommission.
                if entry.mode != *from {
                    return Ok(Applied::Nothing);
                }
                entry.mode = *to;
                Ok(Applied::Broker(*broker))
            }
            MetadataRecord::BrokerStopping {
                broker,
                incarnation,
            } => {
                let entry = self.brokers.get_mut(broker);
                let entry = entry.ok_or(ApplyError::UnknownBroker(*broker))?;
                if entry.incarnation != Some(*incarnation) || entry.stopping {
                    return Ok(Applied::Nothing);
                }
                entry.stopping = true;
                Ok(Applied::Broker(*broker))
            }
            MetadataRecord::BrokerDemoted {
                broker,
                incarnation,
                cause,
            } => self.set_demotion(*broker, *incarnation, *cause),
            MetadataRecord::BrokerPoolChanged { broker, pool } => {
                let entry = self.brokers.get_mut(broker);
                let entry = entry.ok_or(ApplyError::UnknownBroker(*broker))?;
                entry.pool.clone_from(pool);
                Ok(Applied::Broker(*broker))
            }
            MetadataRecord::BrokerFenced {
                broker,
                incarnation,
                fenced,
            } => {
                let entry = self.brokers.get_mut(broker);
                let entry = entry.ok_or(ApplyError::UnknownBroker(*broker))?;
                // The record does not apply to a later incarnation.
                if entry.incarnation != Some(*incarnation) || entry.fenced == *fenced {
                    return Ok(Applied::Nothing);
                }
                entry.fenced = *fenced;
                Ok(Applied::Broker(*broker))
            }
        }
    }

    fn register_broker(&mut self, registered: &BrokerRegistered) -> Result<Applied, ApplyError> {
        let id = registered.broker;
        registered.feature_levels.check(id, self.feature_level)?;
        let full = self.brokers.len() >= BROKERS_MAX;
        let domains = self.failure_domain_count();
        if let Some(partition) = self.find_zone_conflict(&registered.zone, id) {
            return Err(ApplyError::ZoneConflict(id, partition));
        }
        match self.brokers.get_mut(&id) {
            Some(broker) if broker.cores() != registered.cores => {
                return Err(ApplyError::CoreCountMismatch {
                    broker: id,
                    registered: broker.cores(),
                    requested: registered.cores,
                });
            }
            Some(broker) => {
                broker.zone.clone_from(&registered.zone);
                broker.addresses.clone_from(&registered.addresses);
                broker.feature_levels = registered.feature_levels;
            }
            None if full => return Err(ApplyError::TooManyBrokers(id)),
            None => {
                let broker = Broker {
                    zone: registered.zone.clone(),
                    addresses: registered.addresses.clone(),
                    feature_levels: registered.feature_levels,
                    incarnation: None,
                    mode: crate::BrokerMode::Active,
                    fenced: false,
                    pool: None,
                    last_core_move: None,
                    stopping: false,
                    demotion: None,
                    leader_count: 0,
                    replicas_per_core: alloc::vec![0; usize::from(registered.cores)],
                };
                self.brokers.insert(id, broker);
            }
        }
        self.follow_new_failure_domain(domains);
        Ok(Applied::Broker(id))
    }

    fn start_broker(
        &mut self,
        id: BrokerId,
        incarnation: IncarnationId,
    ) -> Result<Applied, ApplyError> {
        let broker = self.brokers.get_mut(&id);
        let broker = broker.ok_or(ApplyError::UnknownBroker(id))?;
        broker.feature_levels.check(id, self.feature_level)?;
        if broker.incarnation == Some(incarnation) {
            return Ok(Applied::Nothing);
        }
        let exhausted = self
            .topics
            .values()
            .flat_map(Topic::iter)
            .find(|(_, partition)| {
                partition.has_sole_voter_on(id) && partition.leader_epoch.0 >= i32::MAX as u32
            });
        if let Some((partition, _)) = exhausted {
            return Err(ApplyError::EpochsExhausted(partition));
        }
        broker.incarnation = Some(incarnation);
        broker.fenced = false;
        broker.demotion = None;
        broker.stopping = false;
        // A sole voter leads a new epoch immediately. Other partitions that the previous
        // incarnation led need an election.
        let mut previous_leaders = Vec::new();
        for partition in self.topics.values_mut().flat_map(|t| &mut t.partitions) {
            partition.clear_former_core(id);
            let Some(log_id) = partition.sole_voter_on(id).map(|voter| voter.log_id) else {
                continue;
            };
            partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
            partition.established_epoch = partition.leader_epoch;
            partition.elected_log_start = None;
            partition.leadership = Leadership::Held {
                log_id,
                incarnation,
            };
            if partition.leader != id {
                let previous = core::mem::replace(&mut partition.leader, id);
                previous_leaders.push(previous);
            }
        }
        for previous in previous_leaders {
            self.transfer_leader_count(previous, id);
        }
        Ok(Applied::BrokerStarted(id))
    }

    fn change_cores(
        &mut self,
        id: BrokerId,
        cores: u16,
        placements: &[(PartitionId, CoreIndex)],
    ) -> Result<Applied, ApplyError> {
        if !self.brokers.contains_key(&id) {
            return Err(ApplyError::UnknownBroker(id));
        }
        let moved: BTreeMap<PartitionId, CoreIndex> = placements.iter().copied().collect();
        let mut replicas_per_core = alloc::vec![0_u32; usize::from(cores)];
        let mut found = 0;
        for hosted in self.replicas_on(id) {
            let partition = hosted.id;
            let replica = hosted.replica;
            let core = match moved.get(&partition) {
                Some(&core) => {
                    found += 1;
                    core
                }
                None => replica.core,
            };
            match replicas_per_core.get_mut(usize::from(core.0)) {
                Some(count) => *count += 1,
                None => return Err(ApplyError::CoreMissing(partition, id, core)),
            }
        }
        if found != placements.len()
            && let Some(first) = placements.first()
        {
            let unknown = placements
                .iter()
                .find(|(partition, _)| self.replica(*partition, id).is_none());
            let (partition, _) = unknown.unwrap_or(first);
            return Err(ApplyError::UnknownPartition(*partition));
        }
        for (partition, core) in moved {
            let is_local = |replica: &Replica| replica.broker == id && !replica.marked_lost;
            if let Some(replica) = self.replica_mut(partition, is_local) {
                replica.core = core;
            }
        }
        if let Some(broker) = self.brokers.get_mut(&id) {
            broker.replicas_per_core = replicas_per_core;
        }
        Ok(Applied::CoresChanged(id))
    }

    fn move_to_core(&mut self, moved: &crate::record::CoreMoved) -> Result<Applied, ApplyError> {
        let id = moved.partition;
        let unknown = ApplyError::UnknownLog(moved.partition, moved.log_id);
        let topic = self.topics.get_mut(&id.topic);
        let partition = topic.and_then(|topic| topic.partitions.get_mut(id.partition.0 as usize));
        let partition = partition.ok_or(ApplyError::UnknownPartition(id))?;
        let mut replicas = partition.replicas.iter_mut();
        let replica = replicas
            .find(|replica| replica.log_id == moved.log_id && !replica.marked_lost)
            .ok_or(unknown)?;
        let broker_id = replica.broker;
        let from = replica.core;
        let broker = self.brokers.get_mut(&broker_id).filter(|broker| {
            (broker.incarnation, broker.last_core_move) == (Some(moved.incarnation), moved.sequence)
                && moved.to.0 < broker.cores()
        });
        let broker = broker.ok_or(ApplyError::InvalidReplica(id, broker_id, moved.to))?;
        broker.last_core_move = Some(
            moved
                .sequence
                .map_or(0, |sequence| sequence.wrapping_add(1)),
        );
        broker.replicas_per_core[usize::from(from.0)] -= 1;
        broker.replicas_per_core[usize::from(moved.to.0)] += 1;
        replica.core = moved.to;
        // The previous core had deleted any earlier log before it opened this one.
        partition.clear_former_core(broker_id);
        Ok(Applied::Replicas(id))
    }

    pub(crate) fn create_topic(&mut self, created: &TopicCreated) -> Result<Applied, ApplyError> {
        let id = created.topic;
        if self.topics.contains_key(&id) {
            return Err(ApplyError::TopicIdTaken(id));
        }
        if self.topic_named(&created.tenant, &created.name).is_some()
            || self
                .colliding_topic(&created.tenant, &created.name)
                .is_some()
        {
            return Err(ApplyError::TopicNameTaken(created.name.clone()));
        }
        if created.slots == 0 {
            return Err(ApplyError::NoSlots(id));
        }
        self.check_assignments(id, &created.settings, &created.partitions, 0)?;
        if created.tenant_id.is_some() {
            self.resolve_tenant(&created.tenant, created.tenant_id)
                .map_err(ApplyError::Tenant)?;
        }
        if !created.internal {
            self.check_partition_quota(&created.tenant, created.partitions.len())
                .map_err(ApplyError::Tenant)?;
        }
        self.remove_refused_topic(created.tenant_id.unwrap_or(TenantId::ZERO), &created.name);
        let topic = Topic {
            id,
            tenant: created.tenant.clone(),
            name: created.name.clone(),
            partitioner: created.partitioner,
            slots: created.slots,
            internal: created.internal,
            settings: created.settings.clone(),
            partitions: self.new_partitions(&created.partitions),
            subscription: None,
            slot_map: crate::slot_map::SlotMap::initial(created),
            revision: 0,
            key_history: if created.internal {
                None
            } else {
                crate::KeyHistory::new(&created.settings, created.partitions.len() as u32)
            },
        };
        Ok(self.insert_topic(topic, &created.partitions))
    }

    pub(crate) fn insert_topic(
        &mut self,
        topic: Topic,
        assignments: &[PartitionAssignment],
    ) -> Applied {
        let id = topic.id;
        self.add_to_broker_counts(assignments);
        let names = self.tenants.entry(topic.tenant.clone()).or_default();
        names.insert(&topic);
        self.topics.insert(id, topic);
        Applied::TopicCreated(id)
    }

    /// The topic, provided that it has the `expected` tag.
    pub(crate) fn topic_with_tag(
        &self,
        id: TopicId,
        expected: Option<TopicTag>,
    ) -> Result<&Topic, ApplyError> {
        let topic = self.topics.get(&id).ok_or(ApplyError::UnknownTopic(id))?;
        if let Some(expected) = expected.filter(|tag| *tag != topic.tag()) {
            return Err(ApplyError::TopicChanged {
                topic: id,
                expected,
                actual: topic.tag(),
            });
        }
        Ok(topic)
    }

    pub(crate) fn change_topic(
        &mut self,
        id: TopicId,
        expected: TopicTag,
        settings: &TopicSettings,
        added: &[PartitionAssignment],
    ) -> Result<Applied, ApplyError> {
        let topic = self.topic_with_tag(id, Some(expected))?;
        if topic.is_retry_topic() {
            return Err(ApplyError::UnknownTopic(id));
        }
        self.check_assignments(id, settings, added, topic.partition_count())?;
        if settings.durability == Durability::TwoZones
            && topic.settings.durability != settings.durability
        {
            // A replica may have been added since the change was planned.
            let topics = [topic].into_iter().chain(self.retry_topics_on(id));
            let mut partitions = topics.flat_map(Topic::iter);
            if let Some((id, shared)) =
                partitions.find(|(_, partition)| !self.spans_zones(partition))
            {
                return Err(ApplyError::InvalidAssignment(id, shared.target_brokers()));
            }
        }
        if !topic.internal && !added.is_empty() {
            self.check_partition_quota(&topic.tenant, added.len())
                .map_err(ApplyError::Tenant)?;
        }
        self.check_source_change(topic, settings, added.len())
            .map_err(ApplyError::Delivery)?;
        if topic.settings.is_tiered() && !settings.is_tiered() {
            self.cancel_first_uploads(id);
        }
        let mut parts = alloc::vec![self.update_topic(id, settings, added)];
        parts.extend(self.change_retry_topics(id, settings, added));
        Ok(Applied::from_parts(parts))
    }

    pub(crate) fn delete_topic(&mut self, id: TopicId) -> Result<Applied, ApplyError> {
        let topic = self.topics.remove(&id);
        let topic = topic.ok_or(ApplyError::UnknownTopic(id))?;
        self.replication_targets.remove(&id);
        self.early_topics.remove(&id);
        if topic
            .partitions
            .iter()
            .any(|partition| partition.remote.is_some())
        {
            self.deleted_remote_topics.insert(id);
        }
        let replicas = topic.partitions.iter().flat_map(|p| &p.replicas);
        for replica in replicas.filter(|replica| !replica.marked_lost) {
            if let Some(count) = self.core_count_mut(replica.broker, replica.core) {
                *count -= 1;
            }
        }
        for partition in &topic.partitions {
            if let Some(leader_count) = self.leader_count_mut(partition.leader) {
                *leader_count -= 1;
            }
        }
        if let Some(names) = self.tenants.get_mut(&topic.tenant) {
            names.remove(&topic);
            if names.by_name.is_empty() {
                self.tenants.remove(&topic.tenant);
            }
        }
        Ok(Applied::TopicDeleted(Box::new(topic)))
    }

    /// Replaces a topic's settings and adds validated partitions.
    pub(crate) fn update_topic(
        &mut self,
        id: TopicId,
        settings: &TopicSettings,
        added: &[PartitionAssignment],
    ) -> Applied {
        let new = self.new_partitions(added);
        let topic = self.topics.get_mut(&id);
        let Some(topic) = topic.filter(|topic| topic.settings != *settings || !added.is_empty())
        else {
            return Applied::Nothing;
        };
        topic.settings.clone_from(settings);
        if let Some(history) = topic.key_history.take() {
            let count = topic.partition_count() + added.len() as u32;
            topic.key_history = history.after_change(settings, count, topic.slot_map.is_some());
        }
        topic.revise(1);
        if added.is_empty() {
            return Applied::TopicSettings(id);
        }
        let partition = PartitionIndex(topic.partition_count());
        topic.partitions.extend(new);
        if topic.partitioner == crate::Partitioner::Murmur2 {
            topic.slots = topic.partition_count() * SLOTS_PER_PARTITION;
        }
        if !topic.internal
            && let Some(names) = self.tenants.get_mut(&topic.tenant)
        {
            names.partition_count += added.len() as u64;
        }
        self.add_to_broker_counts(added);
        Applied::PartitionsAdded(PartitionId {
            topic: id,
            partition,
        })
    }

    fn initialize_log(
        &mut self,
        id: PartitionId,
        log_id: LogId,
        creator: IncarnationId,
        proposer: IncarnationId,
    ) -> Result<Applied, ApplyError> {
        let partition = self.partition(id).ok_or(ApplyError::UnknownPartition(id))?;
        let incarnation = partition
            .replica_of(log_id)
            .and_then(|replica| self.broker(replica.broker)?.incarnation);
        let is_late = incarnation != Some(proposer);
        match self.replica_mut(id, |replica| replica.log_id == log_id) {
            None => Err(ApplyError::UnknownLog(id, log_id)),
            Some(replica) if replica.initialized || is_late => Ok(Applied::Nothing),
            Some(replica) => {
                replica.initialized = true;
                replica.creator = creator;
                Ok(Applied::LogInitialized(id))
            }
        }
    }

    fn grant_producer_ids(
        &mut self,
        broker: BrokerId,
        first: ProducerId,
        count: u64,
    ) -> Result<Applied, ApplyError> {
        if !self.brokers.contains_key(&broker) {
            return Err(ApplyError::UnknownBroker(broker));
        }
        let next = self.next_producer_id;
        let end = first.0.checked_add(count);
        match end {
            Some(end) if first == next && count > 0 && end <= i64::MAX as u64 => {
                self.next_producer_id = ProducerId(end);
                Ok(Applied::ProducerIds {
                    broker,
                    first,
                    count,
                })
            }
            _ => Err(ApplyError::ProducerIdConflict { first, count, next }),
        }
    }

    /// Checks that `added` can be added to a topic with `existing` partitions. The total must be
    /// within the limit. Each partition needs distinct registered brokers, existing cores and a leader among its
    /// replicas. The durability `two-zones` also requires distinct zones.
    pub(crate) fn check_assignments(
        &self,
        topic: TopicId,
        settings: &TopicSettings,
        added: &[PartitionAssignment],
        existing: u32,
    ) -> Result<(), ApplyError> {
        let count = existing as usize + added.len();
        if !(1..=TOPIC_PARTITIONS_MAX as usize).contains(&count) {
            return Err(ApplyError::InvalidPartitionCount(topic, count));
        }
        let is_valid = |partition: &PartitionAssignment| {
            let replicas = &partition.replicas;
            let distinct = |index: usize, replica: &ReplicaAssignment| {
                let mut before = replicas.iter().take(index);
                before.all(|other| {
                    other.log_id != replica.log_id
                        && other.broker != replica.broker
                        && (settings.durability != Durability::TwoZones
                            || self.zone_of(other.broker) != self.zone_of(replica.broker))
                })
            };
            (1..=REPLICAS_MAX).contains(&replicas.len())
                && replicas.iter().any(|r| r.broker == partition.leader)
                && replicas.iter().enumerate().all(|(index, replica)| {
                    let broker = self.brokers.get(&replica.broker);
                    broker.is_some_and(|broker| replica.core.0 < broker.cores())
                        && distinct(index, replica)
                })
        };
        let mut indexed = added.iter().zip((existing..).map(PartitionIndex));
        let Some((invalid, partition)) = indexed.find(|(added, _)| !is_valid(added)) else {
            return Ok(());
        };
        let brokers = invalid
            .replicas
            .iter()
            .map(|replica| replica.broker)
            .collect();
        Err(ApplyError::InvalidAssignment(
            PartitionId { topic, partition },
            brokers,
        ))
    }

    fn add_to_broker_counts(&mut self, added: &[PartitionAssignment]) {
        for replica in added.iter().flat_map(|partition| &partition.replicas) {
            if let Some(count) = self.core_count_mut(replica.broker, replica.core) {
                *count += 1;
            }
        }
        for partition in added {
            if let Some(leader_count) = self.leader_count_mut(partition.leader) {
                *leader_count += 1;
            }
        }
    }

    pub(crate) fn leader_count_mut(&mut self, broker: BrokerId) -> Option<&mut u32> {
        self.brokers
            .get_mut(&broker)
            .map(|broker| &mut broker.leader_count)
    }

    pub(crate) fn core_count_mut(&mut self, broker: BrokerId, core: CoreIndex) -> Option<&mut u32> {
        let broker = self.brokers.get_mut(&broker)?;
        broker.replicas_per_core.get_mut(usize::from(core.0))
    }

    fn replica_mut(
        &mut self,
        id: PartitionId,
        predicate: impl Fn(&Replica) -> bool,
    ) -> Option<&mut Replica> {
        let topic = self.topics.get_mut(&id.topic)?;
        let partition = topic.partitions.get_mut(id.partition.0 as usize)?;
        partition
            .replicas
            .iter_mut()
            .find(|replica| predicate(replica))
    }

    /// New partitions need no election: their logs are empty, and the record serves as their
    /// promise of the first epoch.
    pub(crate) fn new_partitions(&self, added: &[PartitionAssignment]) -> Vec<Partition> {
        let new = |assignment: &PartitionAssignment| {
            let broker = self.brokers.get(&assignment.leader);
            let mut replicas = assignment.replicas.iter();
            let leader = replicas.find(|replica| replica.broker == assignment.leader);
            let leadership = match (leader, broker.and_then(|broker| broker.incarnation)) {
                (Some(leader), Some(incarnation)) => Leadership::Held {
                    log_id: leader.log_id,
                    incarnation,
                },
                _ => Leadership::Vacant,
            };
            Partition {
                leader: assignment.leader,
                leader_epoch: LeaderEpoch::ZERO,
                leadership,
                established_epoch: LeaderEpoch::ZERO,
                loss_epoch: None,
                elected_log_start: None,
                replicas: assignment.replicas.iter().map(Replica::voter).collect(),
                former_cores: Box::default(),
                pinned: false,
                remote: None,
            }
        };
        added.iter().map(new).collect()
    }
}

impl Replica {
    /// Creates a replica that is a member of all voter sets.
    pub fn voter(assigned: &ReplicaAssignment) -> Self {
        Self {
            broker: assigned.broker,
            log_id: assigned.log_id,
            core: assigned.core,
            initialized: false,
            creator: IncarnationId::ZERO,
            votes: Votes::ALL,
            marked_lost: false,
            retiring: false,
            replaces: None,
        }
    }
}
