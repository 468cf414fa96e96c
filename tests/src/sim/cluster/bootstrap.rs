//! Cluster bootstrap and topic administration.

use corelog_engine::ids::{BrokerId, CoreIndex, LogId, TopicId};
use corelog_engine::metadata::{
    MetadataRecord, OBJECTS_TOPIC, OFFSETS_TOPIC, PartitionAssignment, Partitioner,
    ReplicaAssignment, TRANSACTIONS_TOPIC, TopicCreated,
};
use corelog_engine::tenant::DEFAULT_TENANT;

use super::plan::TopicPlan;
use super::world::{SimEvent, World};
use crate::sim::violation::CheckResult;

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
        for topic in self.plan.topics.clone() {
            self.create_topic(&topic);
        }
        if let Some(topic) = self.plan.offsets_topic.clone() {
            self.create_topic(&topic);
        }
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
        let internal = [OFFSETS_TOPIC, OBJECTS_TOPIC, TRANSACTIONS_TOPIC].contains(&topic.name);
        let record = MetadataRecord::TopicCreated(TopicCreated {
            topic: TopicId(self.rng.id()),
            tenant: String::from(DEFAULT_TENANT),
            tenant_id: None,
            name: String::from(topic.name),
            partitioner: match self.plan.delivery.is_routed && !internal {
                true => Partitioner::Routed,
                false => Partitioner::Murmur2,
            },
            slots: 64,
            internal,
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
        let (topic, expected) = (existing.id, existing.tag());
        let (mut settings, mut added) = (existing.settings.clone(), Vec::new());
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
