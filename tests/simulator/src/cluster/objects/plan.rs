//! The configuration of a run with object storage.

use corelog_engine::core_state::CoreSettings;
use corelog_engine::metadata::{OBJECTS_TOPIC, TopicSettings};

use crate::cluster::faults::Fault;
use crate::cluster::plan::{Plan, TopicPlan, topic};
use crate::features::Feature;
use crate::rng::Rng;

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
}

impl Plan {
    /// Adds a store that is slow and unreliable, and the catalog if the run has large payloads.
    pub(in crate::cluster) fn add_object_store(&mut self, rng: &mut Rng) {
        let has_payloads = self.features.has(Feature::Payloads);
        self.event_faults
            .push((Fault::StoreOutage, rng.pick(&[0, 0, 1_000])));
        shrink_store(&mut self.core, rng);
        let catalog = topic(OBJECTS_TOPIC, rng.pick(&[1, 1, 2]), self.topics[0].replicas);
        self.objects = ObjectPlan {
            is_enabled: true,
            catalog: has_payloads.then_some(catalog),
            latency_us: rng.pick(&[2_000, 50_000, 50_000, 1_000_000]),
            failed_one_in: rng.pick(&[0, 5, 30]),
            damaged_write_one_in: rng.pick(&[0, 0, 30]),
            damaged_read_one_in: rng.pick(&[0, 0, 0, 30]),
            lost_proposal_one_in: rng.pick(&[0, 3, 10]),
            payload_one_in: u64::from(has_payloads) * rng.pick(&[1, 2, 5]),
            bad_upload_one_in: rng.pick(&[0, 6, 30]),
        };
    }
}

/// Returns the settings with these values.
pub(in crate::cluster) fn configured(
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

/// Sets limits and intervals that a run of a few seconds reaches.
fn shrink_store(core: &mut CoreSettings, rng: &mut Rng) {
    let CoreSettings { config, store, .. } = core;
    config.object_url_ttl_ms = rng.pick(&[1_500, 5_000]);
    config.object_grace_ms = config.object_url_ttl_ms + 1_000;
    config.object_sweep_interval_ms = rng.pick(&[1_000, 8_000]);
    store.cache_bytes = rng.pick(&[4 << 10, 256 << 10, 4 << 20]);
    config.remote_upload_bytes_per_s_per_core = rng.pick(&[0, 0, 50_000]);
    config.scrub_bytes_per_s_per_core = rng.pick(&[0, 0, 100_000]);
    config.scrub_interval_ms = 5_000;
    store.part_bytes = rng.pick(&[1 << 10, 4 << 10, 1 << 20]);
    store.block_bytes = rng.pick(&[512, 2 << 10, 1 << 20]);
    store.page_segments = rng.pick(&[2, 4, 256]);
    store.snapshot_bytes = rng.pick(&[600, 8 << 10]);
}
