//! The administrator of topics, which adds partitions, deletes records and topics, and changes settings.

use corelog_engine::controller::{TopicChange, TopicDefaults, change_topic};
use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::metadata::MetadataRecord;

use super::combined::{SOURCE_TOPIC, compacting_policy, random_storage};
use super::world::World;
use crate::features::{Feature, Features};
use crate::rng::Rng;

/// The actions of the administrator. A rate of zero disables the action.
#[derive(Clone, Debug, Default)]
pub struct AdministratorPlan {
    /// The number of times that it attempts to add partitions.
    pub growths: u64,
    /// One in N actions deletes records.
    pub delete_records_one_in: u64,
    /// One in N actions changes the settings of a topic, and as many those of a share group.
    pub reconfigure_one_in: u64,
    /// One in N actions changes the contract of the source topic.
    pub contract_one_in: u64,
    /// One in N actions enables or disables the compaction of a topic.
    pub cleanup_policy_one_in: u64,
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
            contract_one_in: pick_for(Feature::SettingChanges, &[0, 10, 30]),
            cleanup_policy_one_in: pick_for(Feature::SettingChanges, &[0, 10, 30]),
            delete_topic_one_in: 0,
        };
        if !features.has(Feature::Compaction) {
            plan.cleanup_policy_one_in = 0;
        }
        // The checks of these features follow one topic from its first record to its last.
        let lasting = [
            Feature::ShareGroups,
            Feature::Transactions,
            Feature::Compaction,
            Feature::Growth,
            Feature::Deduplication,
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
        let plan = self.plan.topics[index].clone();
        let rates = &self.plan.administrator;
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
        } else if self.rng.one_in(rates.contract_one_in) {
            self.change_contract();
        } else if self.rng.one_in(rates.cleanup_policy_one_in) {
            self.change_cleanup_policy(partition);
        } else if self.rng.one_in(rates.delete_topic_one_in) {
            self.request_deletion(partition.topic);
        }
    }

    /// Requests a change from the controller, and returns whether it took effect.
    pub(super) fn request_change(&mut self, change: &TopicChange) -> bool {
        let image = &self.consensus.image;
        // A tenant may have small segments only if they are the broker's default.
        let defaults = TopicDefaults {
            topic: image
                .topic(change.topic)
                .map(|topic| topic.settings.clone())
                .unwrap_or_default(),
            ..self.topic_defaults()
        };
        let plan = change_topic(image, change, &defaults, &mut || self.rng.id());
        self.commit_decision(plan.map(|plan| plan.records))
    }

    pub(super) fn change_setting(
        &mut self,
        partition: PartitionId,
        name: &str,
        value: String,
    ) -> bool {
        let is_changed = self.request_change(&TopicChange {
            topic: partition.topic,
            settings: vec![(name.into(), Some(value))],
            ..TopicChange::default()
        });
        if is_changed {
            self.reach_on(partition, Feature::SettingChanges);
        }
        is_changed
    }

    /// Requests another contract for the source topic.
    fn change_contract(&mut self) {
        let Some(topic) = self.topic_named(SOURCE_TOPIC) else {
            return;
        };
        // No contract covers the keys that have moved without a cutover.
        let has_unordered_growth =
            topic.slot_map.is_none() && topic.partition_count() > self.plan.topics[0].partitions;
        if has_unordered_growth || !self.plan.has_keyed_messages() {
            return;
        }
        let has_groups = self.has_subscriptions();
        let has_workers = self.plan.features.has(Feature::ShareGroups);
        if has_workers && !has_groups {
            return;
        }
        let old = self.current_contract();
        let new = self.rng.pick(&Feature::CONTRACTS);
        let partition = self.source_partitions()[0];
        if old != new && self.change_setting(partition, "corelog.order", new.order()) {
            self.trace.cover("changed contract");
            self.trace
                .cover_if(has_groups, "changed contract of a share group");
            self.record_contract_change(old, new);
        }
    }

    /// The contract that the source topic has now.
    pub(super) fn current_contract(&self) -> Feature {
        let topic = self.topic_named(SOURCE_TOPIC);
        let name = topic.map(|topic| topic.settings.contract().name());
        let mut contracts = Feature::CONTRACTS.into_iter();
        let found = contracts.find(|contract| Some(contract.order().as_str()) == name);
        found.unwrap_or(Feature::DeadLetter)
    }

    /// Whether the topic of this partition is compacted now.
    pub(super) fn is_compacting(&self, partition: PartitionId) -> bool {
        let topic = self.consensus.image.topic(partition.topic);
        topic.is_some_and(|topic| topic.settings.is_compacted())
    }

    /// Enables or disables the compaction of a partition's topic.
    fn change_cleanup_policy(&mut self, partition: PartitionId) {
        let (policy, situation) = if self.is_compacting(partition) {
            ("delete", "compaction disabled")
        } else {
            (compacting_policy(self.plan.features), "compaction enabled")
        };
        if self.change_setting(partition, "cleanup.policy", policy.into()) {
            self.trace.cover(situation);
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
