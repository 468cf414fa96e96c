//! The plan of a run that combines [`Features`]. They all meet on [`SOURCE_TOPIC`].

use corelog_engine::metadata::{OFFSETS_TOPIC, TopicSettings};

use super::administrator::AdministratorPlan;
use super::groups::MIGRATING_GROUP;
use super::objects::configured;
use super::plan::{Mode, Plan, topic};
use crate::features::Feature::{
    Compaction, ConsumerGroups, Deduplication, DeleteRecords, Growth, Payloads, Retention,
    ShareGroups, Tenants, Tiering, Transactions,
};
use crate::features::Features;
use crate::rng::Rng;

/// The topic that has all features of the run.
pub(super) const SOURCE_TOPIC: &str = "orders";

/// A second topic of the same tenant. Transactions span both.
const SECOND_TOPIC: &str = "events";

/// The largest clock step that the liveness phase waits out, in milliseconds.
const SMALL_CLOCK_STEP_MS: u64 = 20_000;

impl Plan {
    /// Generates a random plan with these features, and the broker faults of that cluster size.
    pub fn combined(brokers: usize, features: Features, rng: &mut Rng) -> Self {
        let base = match brokers {
            1 => Self::standalone(Some(Mode::Crash), rng),
            _ => Self::replicated(brokers, rng),
        };
        let mut plan = Self {
            features,
            offsets_topic: None,
            batches_per_publish: &[1, 1, 2],
            lost_response_one_in: rng.pick(&[0, 8, 30]),
            // The liveness phase waits for due times and grace periods that were computed before a step.
            clock_step_ms: SMALL_CLOCK_STEP_MS,
            liveness_timeout_us: 180_000_000,
            ..base.with_fewer_faults()
        };
        // The replay of an internal topic reserves a read buffer as large as the smallest budget.
        plan.core.memory_bytes = 16 << 20;
        plan.sizes.large_one_in *= 5;
        plan.choose_topics(rng);
        plan.choose_clients(rng);
        plan.administrator = AdministratorPlan::random(features, rng);
        plan.add_messages(rng);
        if features.has(ShareGroups) {
            plan.add_share_groups(rng);
        }
        if features.has(Transactions) {
            plan.add_transactions(rng);
        }
        if features.has(Compaction) {
            plan.add_compaction(rng);
        }
        if features.has_any(&[Tiering, Payloads]) {
            plan.add_object_store(rng);
        }
        if features.has(Tenants) {
            plan.add_tenant();
        }
        for index in 0..plan.topics.len() {
            let is_tiered = features.has(Tiering) && (index == 0 || rng.one_in(2));
            let is_postponed = plan.administrator.cleanup_policy_one_in > 0 && rng.one_in(2);
            let is_compacted =
                features.has(Compaction) && (index == 0 || rng.one_in(2)) && !is_postponed;
            let settings = &mut plan.topics[index].settings;
            if is_compacted {
                let policy = compacting_policy(features);
                *settings = configured(settings, &[("cleanup.policy", policy)]);
            }
            let has_retention = features.has(Retention) && (index == 0 || rng.one_in(2));
            *settings = random_storage(settings, is_tiered, has_retention, rng);
        }
        let waits_for_clocks = [ShareGroups, Compaction, Tiering, Payloads, Deduplication];
        if !features.has_any(&waits_for_clocks) && rng.one_in(2) {
            plan.clock_step_ms = 36 * 3_600_000;
        }
        plan
    }

    fn choose_topics(&mut self, rng: &mut Rng) {
        let replicas = self.topics[0].replicas;
        let timestamp_type = self.topics[0].settings.timestamp_type;
        let partitions = rng.pick(&[1, 1, 2]);
        self.topics = vec![topic(SOURCE_TOPIC, partitions, replicas)];
        if self.features.has(Transactions) || !self.features.has(ShareGroups) && rng.one_in(2) {
            self.topics.push(topic(SECOND_TOPIC, 1, replicas));
        }
        // The models of keyed messages expect the timestamps of their producers.
        if !self.has_keyed_messages() {
            self.topics[0].settings.timestamp_type = timestamp_type;
        }
        if self.features.has_any(&[ConsumerGroups, Transactions]) {
            self.offsets_topic = Some(topic(OFFSETS_TOPIC, 1, replicas));
        }
    }

    fn choose_clients(&mut self, rng: &mut Rng) {
        let features = self.features;
        let members = if features.has(ConsumerGroups) { 2 } else { 0 };
        if members > 0 && rng.one_in(3) {
            self.groups = &[MIGRATING_GROUP];
        }
        // Workers leave few steps for other readers.
        let readers_min = u64::from(!features.has(ShareGroups));
        let readers_max = readers_min + u64::from(features.has_any(&[Transactions, Tiering]));
        let consumers = rng.between(readers_min, readers_max);
        self.clients = (1, rng.below(2), consumers, members);
        self.readers = rng.between(readers_min, readers_max);
        let pauses_us: &[u64] = if features.has(ShareGroups) {
            &[100_000, 400_000, 600_000]
        } else {
            &[200_000, 600_000, 1_000_000]
        };
        self.client_pause_us = rng.pick(pauses_us);
    }

    /// Whether producers choose from few keys, and send each to its partition.
    pub(super) fn has_keyed_messages(&self) -> bool {
        let features = self.features;
        features.has_any(&[ShareGroups, Growth, Deduplication]) || self.has_log_models()
    }

    /// Whether [`super::transactions`] keeps a model of each user partition.
    pub(super) fn has_log_models(&self) -> bool {
        self.transactions.is_enabled() || self.features.has_any(&[Transactions, Compaction])
    }
}

/// The `cleanup.policy` of a compacted topic.
pub(super) fn compacting_policy(features: Features) -> &'static str {
    // A run with payloads ends with the deletion of all records.
    if features.has_any(&[Retention, DeleteRecords, Payloads]) {
        "compact,delete"
    } else {
        "compact"
    }
}

/// Chooses small segments, the retention of both tiers and, for a compacted topic, the pace of compaction.
pub(super) fn random_storage(
    base: &TopicSettings,
    is_tiered: bool,
    has_retention: bool,
    rng: &mut Rng,
) -> TopicSettings {
    let copies = !rng.one_in(12);
    let mut local = |choices: &[&'static str]| if copies { rng.pick(choices) } else { "-2" };
    let local_bytes = local(&["1", "1", "4000", "-2"]);
    let local_ms = local(&["500", "-2"]);
    let limits = [
        ["4000", "-1"],
        ["4000", "-1"],
        ["30000", "10000"],
        ["-1", "2000"],
        ["-1", "10000"],
    ];
    let [bytes, ms] = if has_retention {
        rng.pick(&limits)
    } else {
        ["-1", "-1"]
    };
    let flag = |is_set| if is_set { "true" } else { "false" };
    let mut configs = vec![
        ("remote.storage.enable", flag(is_tiered)),
        ("remote.log.copy.disable", flag(!copies)),
        ("remote.log.delete.on.disable", "true"),
        ("local.retention.bytes", local_bytes),
        ("local.retention.ms", local_ms),
        ("retention.bytes", bytes),
        ("retention.ms", ms),
        ("delete.retention.ms", rng.pick(&["0", "200", "2000"])),
        ("min.cleanable.dirty.ratio", rng.pick(&["0.01", "0.5"])),
        ("min.compaction.lag.ms", rng.pick(&["0", "0", "500"])),
    ];
    // The first feature level does not have this setting.
    if has_retention {
        configs.push(("corelog.retention.wait", flag(ms == "10000")));
    }
    TopicSettings {
        segment_bytes: rng.pick(&[1 << 10, 2 << 10, 2 << 10, 8 << 10]),
        segment_ms: rng.pick(&[1_000, 3_600_000]),
        ..configured(base, &configs)
    }
}
