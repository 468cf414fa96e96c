//! The administrator of topics, which adds partitions, deletes records and topics, and changes settings.

use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::metadata::MetadataRecord;

use super::combined::{SOURCE_TOPIC, random_storage};
use super::world::World;
use crate::sim::features::{Feature, Features};
use crate::sim::rng::Rng;

/// The actions of the administrator. A rate of zero disables the action.
#[derive(Clone, Debug, Default)]
pub struct AdministratorPlan {
    /// The number of times that it attempts to add partitions.
    pub growths: u64,
    /// One in N actions deletes records.
    pub delete_records_one_in: u64,
    /// One in N actions changes the settings of a topic, and as many those of a share group.
    pub reconfigure_one_in: u64,
    /// One in N actions deletes a topic.
    pub delete_topic_one_in: u64,
}

impl AdministratorPlan {
    pub(super) fn random(features: Features, rng: &mut Rng) -> Self {
        let mut pick_for = |feature, choices: &[u64]| {
            if features.has(feature) {
                rng.pick(choices)
            } else {
                0
            }
        };
        let mut plan = Self {
            growths: pick_for(Feature::Growth, &[1, 2, 3]),
            delete_records_one_in: pick_for(Feature::DeleteRecords, &[10, 40]),
            reconfigure_one_in: pick_for(Feature::SettingChanges, &[20, 60]),
            delete_topic_one_in: 0,
        };
        // The checks of these features follow one topic from its first record to its last.
        let lasting = [
            Feature::ShareGroups,
            Feature::Transactions,
            Feature::Compaction,
            Feature::Growth,
        ];
        if !features.has_any(&lasting) {
            plan.delete_topic_one_in = rng.pick(&[0, 100]);
        }
        plan
    }
}

impl World {
    pub(super) fn run_administrator(&mut self, client: usize) {
        if self.in_liveness_phase {
            return;
        }
        self.grow_if_due();
        let index = self.rng.below(self.plan.topics.len() as u64) as usize;
        let index = self.rng.pick(&[0, index]);
        let (plan, rates) = (self.plan.topics[index].clone(), &self.plan.administrator);
        let Some(topic) = self.topic_named(plan.name) else {
            self.trace.cover("recreated topic");
            return self.create_topic(&plan);
        };
        let partitions: Vec<PartitionId> = topic.iter().map(|(id, _)| id).collect();
        let partition = self.rng.pick(&partitions);
        if self.rng.one_in(rates.delete_records_one_in) {
            let history = self.ledger.history(partition);
            let start = history.map_or(0, |history| history.log_start_offset);
            let end = self.invariants.committed_end(partition);
            let offset = self.rng.between(start, end);
            self.delete_records(client, partition, offset);
        } else if self.rng.one_in(rates.reconfigure_one_in) {
            let is_tiered = self.plan.features.has(Feature::Tiering) && self.rng.one_in(2);
            self.reconfigure(partition.topic, is_tiered);
            self.reach_on(partition, Feature::SettingChanges);
        } else if self.rng.one_in(rates.reconfigure_one_in) {
            self.reconfigure_share_group();
        } else if self.rng.one_in(rates.delete_topic_one_in) {
            self.request_deletion(partition.topic);
        }
    }

    /// Enables or disables the tiering of a topic, and gives it random segments and retention.
    pub(super) fn reconfigure(&mut self, id: TopicId, is_tiered: bool) {
        let Some(topic) = self.consensus.image.topic(id) else {
            return;
        };
        let was_tiered = topic.settings.is_tiered();
        self.trace
            .cover_if(is_tiered && !was_tiered, "tiering enabled");
        for (id, partition) in topic.iter() {
            let remote = partition.remote.as_ref();
            let has_records = remote.is_some_and(|log| log.has_records());
            self.trace
                .cover_if(has_records && !is_tiered, "tiering disabled");
            if was_tiered {
                self.ledger.permit_deletion(id);
            }
        }
        let has_retention = self.plan.features.has(Feature::Retention) && !self.rng.one_in(3);
        let record = MetadataRecord::TopicChanged {
            topic: id,
            expected: topic.tag(),
            settings: random_storage(&topic.settings, is_tiered, has_retention, &mut self.rng),
            added: Vec::new(),
        };
        self.commit(record);
    }

    /// Records that the run has reached a feature, if this is a partition of the topic on which all features meet.
    pub(super) fn reach_on(&mut self, partition: PartitionId, feature: Feature) {
        let topic = self.consensus.image.topic(partition.topic);
        if topic.is_some_and(|topic| topic.name == SOURCE_TOPIC) {
            self.trace.reach(feature);
        }
    }

    /// Records whether retention has deleted records of the source topic.
    pub(super) fn record_retention(&mut self) {
        for id in self.source_partitions() {
            let history = self.ledger.history(id);
            let start = history.map_or(0, |history| history.log_start_offset);
            // Disabling tiering also moves the log start offset.
            if start > self.requested_log_start(id) && !self.has_left_remote_tier(id.topic) {
                self.trace.reach(Feature::Retention);
            }
        }
    }
}
