//! Cluster bootstrap and topic administration.

use corelog_engine::ids::{BrokerId, CoreIndex, LogId, TopicId};
use corelog_engine::metadata::{
    MetadataRecord, PartitionAssignment, Partitioner, ReplicaAssignment, TopicCreated,
};
use corelog_engine::tenant::DEFAULT_TENANT;

use super::combined::SOURCE_TOPIC;
use super::plan::TopicPlan;
use super::tenants::is_system_topic;
use super::world::{SimEvent, World};
use crate::features::Feature;
use crate::violation::CheckResult;

impl World {
    /// Starts the brokers, creates the topics and clients, and schedules the first fault.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn boot(&mut self) -> CheckResult {
        let brokers = self.broker_ids();
        brokers.iter().for_each(|id| self.spawn_process(*id));
        self.set_controller(BrokerId(1));
        brokers.iter().try_for_each(|id| self.register(*id))?;
        if self.plan.features.has(Feature::Tenants) {
            self.create_tenant();
        }
        let mut topics = self.plan.topics.clone();
        if let Some(offsets) = self.plan.offsets_topic.clone() {
            // The tenant of a producer id depends on the offsets topic, so a core must know that first.
            let has_tenants = self.plan.features.has(Feature::Tenants);
            topics.insert(if has_tenants { 0 } else { topics.len() }, offsets);
        }
        topics.iter().for_each(|topic| self.create_topic(topic));
        if let Some(topic) = self.plan.objects.catalog.clone() {
            self.create_topic(&topic);
        }
        if let Some(topic) = self.plan.transactions.coordinators.clone() {
            self.create_topic(&topic);
            self.ledger.permit_markers();
        }
        self.add_clients();
        self.schedule(100_000, SimEvent::CheckController);
        let delay_us = self.rng.skewed(400_000);
        self.schedule(delay_us, SimEvent::Fault);
        Ok(())
    }

    /// Creates a topic, placing the replicas of each partition in distinct zones.
    pub(super) fn create_topic(&mut self, topic: &TopicPlan) {
        let partitions = (0..topic.partitions).map(|_| self.assign_replicas(topic.replicas));
        let partitions = partitions.collect();
        let tenant = self.plan.tenant_of(topic.name);
        let is_routed = self.plan.messages.is_routed && topic.name == SOURCE_TOPIC;
        let record = MetadataRecord::TopicCreated(TopicCreated {
            topic: TopicId(self.rng.id()),
            tenant: String::from(tenant),
            tenant_id: (tenant != DEFAULT_TENANT).then(|| self.plan.tenant_id()),
            name: String::from(topic.name),
            partitioner: if is_routed {
                Partitioner::Routed
            } else {
                Partitioner::Murmur2
            },
            slots: 64,
            internal: is_system_topic(topic.name),
            settings: topic.settings.clone(),
            partitions,
        });
        self.commit(record);
    }

    /// Deletes, recreates, expands or reconfigures a random topic.
    pub(super) fn alter_random_topic(&mut self) {
        let index = self.rng.below(self.plan.topics.len() as u64) as usize;
        let plan = self.plan.topics[index].clone();
        let Some(existing) = self.consensus.image.topic_named(DEFAULT_TENANT, plan.name) else {
            return self.create_topic(&plan);
        };
        let topic = existing.id;
        let expected = existing.tag();
        let mut settings = existing.settings.clone();
        let mut added = Vec::new();
        if self.rng.one_in(2) {
            settings.retention_bytes = self.rng.pick(&[None, Some(16 << 10)]);
            settings.segment_bytes = self.rng.pick(&[8 << 10, 128 << 10]);
        } else if existing.partition_count() < 4 && self.rng.one_in(3) {
            added.push(self.assign_replicas(plan.replicas));
        } else {
            return self.request_deletion(topic);
        }
        self.commit(MetadataRecord::TopicChanged {
            topic,
            expected,
            settings,
            added,
        });
    }

    fn assign_replicas(&mut self, replicas: usize) -> PartitionAssignment {
        let mut candidates: Vec<(BrokerId, &'static str)> = self
            .brokers
            .iter()
            .map(|broker| (broker.id, broker.zone))
            .collect();
        let mut placed = Vec::new();
        while placed.len() < replicas && !candidates.is_empty() {
            let (broker, zone) = self.rng.pick(&candidates);
            candidates.retain(|(_, other)| *other != zone);
            placed.push(ReplicaAssignment {
                broker,
                log_id: LogId(self.rng.id()),
                core: CoreIndex(self.rng.below(self.plan.cores.into()) as u16),
            });
        }
        PartitionAssignment {
            leader: placed[0].broker,
            replicas: placed,
        }
    }
}
