//! The configuration of a run with object storage.

use corelog_engine::metadata::{OBJECTS_TOPIC, TopicSettings};
use corelog_engine::store::StoreSettings;

use crate::sim::cluster::faults::Fault;
use crate::sim::cluster::plan::{Mode, Plan, TopicPlan, topic};
use crate::sim::rng::Rng;

/// The workload of object storage and the faults of the store. A rate of zero disables the behavior.
#[derive(Clone, Debug, Default)]
pub struct ObjectPlan {
    /// Whether the cluster has a store.
    pub is_enabled: bool,
    /// The catalog, if the run has one. Sessions use only the partitions that it has.
    pub catalog: Option<TopicPlan>,
    /// Maximum latency of a request, in microseconds.
    pub latency_us: u64,
    /// One in N requests fails. It may take effect nevertheless, also later.
    pub failed_one_in: u64,
    /// One in N writes succeeds although the object is missing, truncated or corrupt.
    pub damaged_write_one_in: u64,
    /// One in N reads returns corrupt data.
    pub damaged_read_one_in: u64,
    /// One in N proposals of a partition's leader is lost or delayed.
    pub lost_proposal_one_in: u64,
    /// One in N records has a large payload.
    pub payload_one_in: u64,
    /// One in N uploads is late or never happens, and as many publishes name an earlier upload.
    pub bad_upload_one_in: u64,
    /// One in N actions of the administrator deletes records.
    pub delete_records_one_in: u64,
    /// One in N actions of the administrator changes the tiering and the retention of a topic.
    pub reconfigure_one_in: u64,
    /// One in N actions of the administrator deletes a topic.
    pub delete_topic_one_in: u64,
}

impl Plan {
    /// Generates a random plan with tiered topics, large payloads or both, and the broker faults of
    /// that cluster size. One in three has share groups.
    pub fn objects(brokers: usize, rng: &mut Rng) -> Self {
        let has_groups = rng.one_in(3);
        let mut plan = match brokers {
            _ if has_groups => Self::delivery(brokers, rng),
            1 => Self::standalone(Some(Mode::Crash), rng).with_fewer_faults(),
            _ => Self::replicated(brokers, rng).with_fewer_faults(),
        };
        let has_payloads = has_groups || rng.one_in(2);
        if !has_groups {
            plan.topics.truncate(2);
            plan.offsets_topic = None;
            plan.clients.2 = rng.between(1, 2);
            plan.clients.3 = 0;
            plan.readers = rng.between(1, 3);
            plan.batches_per_publish = &[1, 1, 2];
            plan.sizes.large_one_in *= 5;
            plan.client_pause_us = rng.pick(&[300_000, 1_000_000]);
            // Sessions and grace periods follow the wall clock, so the liveness phase waits out a step.
            plan.clock_step_ms = 20_000;
            plan.liveness_timeout_us = 180_000_000;
        }
        for topic in &mut plan.topics {
            let is_tiered = !has_payloads || rng.one_in(2);
            topic.settings = random_settings(&topic.settings, is_tiered, rng);
        }
        plan.event_faults
            .push((Fault::StoreOutage, rng.pick(&[0, 0, 1_000])));
        // The replay of a catalog reserves a read buffer as large as the smallest budget.
        plan.core.memory_bytes = 16 << 20;
        plan.core.store = store_settings(rng);
        let replicas = plan.topics[0].replicas;
        plan.objects = ObjectPlan {
            is_enabled: true,
            catalog: Some(topic(OBJECTS_TOPIC, rng.pick(&[1, 1, 2]), replicas)),
            latency_us: rng.pick(&[2_000, 50_000, 50_000, 1_000_000]),
            failed_one_in: rng.pick(&[0, 5, 30]),
            damaged_write_one_in: rng.pick(&[0, 0, 30]),
            damaged_read_one_in: rng.pick(&[0, 0, 0, 30]),
            lost_proposal_one_in: rng.pick(&[0, 3, 10]),
            payload_one_in: u64::from(has_payloads) * rng.pick(&[1, 2, 5]),
            bad_upload_one_in: rng.pick(&[0, 6, 30]),
            delete_records_one_in: rng.pick(&[0, 10, 40]),
            reconfigure_one_in: rng.pick(&[0, 0, 20, 100]),
            delete_topic_one_in: u64::from(!has_groups) * rng.pick(&[0, 0, 100]),
        };
        plan
    }

    /// Makes the first topic tiered, on a store that is slow and fails at times.
    pub(in crate::sim::cluster) fn add_remote_tier(&mut self, rng: &mut Rng) {
        self.topics[0].settings = random_settings(&self.topics[0].settings, true, rng);
        self.core.store = store_settings(rng);
        self.objects = ObjectPlan {
            is_enabled: true,
            latency_us: rng.pick(&[2_000, 50_000]),
            failed_one_in: rng.pick(&[0, 30]),
            ..ObjectPlan::default()
        };
    }
}

/// Returns the settings with these values.
pub(in crate::sim::cluster) fn configured(
    settings: &TopicSettings,
    configs: &[(&str, &str)],
) -> TopicSettings {
    let configs = configs.iter();
    let configs: Vec<_> = configs
        .map(|(name, value)| (name.to_string(), Some(value.to_string())))
        .collect();
    match settings.with_configs(&configs) {
        Ok((settings, _)) => settings,
        Err(error) => unreachable!("{error:?}"),
    }
}

/// Chooses small segments and the retention of both tiers.
pub(super) fn random_settings(
    base: &TopicSettings,
    is_tiered: bool,
    rng: &mut Rng,
) -> TopicSettings {
    let copies = !rng.one_in(12);
    let mut local = |choices: &[&'static str]| if copies { rng.pick(choices) } else { "-2" };
    let (local_bytes, local_ms) = (local(&["1", "1", "4000", "-2"]), local(&["500", "-2"]));
    let configs = [
        (
            "remote.storage.enable",
            if is_tiered { "true" } else { "false" },
        ),
        (
            "remote.log.copy.disable",
            if copies { "false" } else { "true" },
        ),
        ("remote.log.delete.on.disable", "true"),
        ("local.retention.bytes", local_bytes),
        ("local.retention.ms", local_ms),
        (
            "retention.bytes",
            rng.pick(&["-1", "-1", "-1", "4000", "30000"]),
        ),
        (
            "retention.ms",
            rng.pick(&["-1", "-1", "-1", "2000", "10000"]),
        ),
    ];
    TopicSettings {
        segment_bytes: rng.pick(&[2 << 10, 8 << 10]),
        segment_ms: rng.pick(&[1_000, 3_600_000]),
        ..configured(base, &configs)
    }
}

/// Limits and intervals that a run of a few seconds reaches.
fn store_settings(rng: &mut Rng) -> StoreSettings {
    let url_ttl_ms = rng.pick(&[1_500, 5_000]);
    StoreSettings {
        url_ttl_ms,
        grace_ms: url_ttl_ms + 1_000,
        sweep_interval_ms: rng.pick(&[1_000, 8_000]),
        cache_bytes: rng.pick(&[4 << 10, 256 << 10, 4 << 20]),
        upload_bytes_per_s: rng.pick(&[0, 0, 50_000]),
        scrub_bytes_per_s: rng.pick(&[0, 0, 100_000]),
        scrub_interval_ms: 5_000,
        part_bytes: rng.pick(&[1 << 10, 4 << 10, 1 << 20]),
        block_bytes: rng.pick(&[512, 2 << 10, 1 << 20]),
        page_segments: rng.pick(&[2, 4, 256]),
        compaction_entries: rng.pick(&[4, 50]),
        ..StoreSettings::default()
    }
}
