//! Changes of the rate limits in the cluster settings.
//!
//! The lowest rate stops background work for hours. The liveness phase removes the limits, and then requires compaction and
//! uploads to finish, so it fails if a core misses a change or keeps waiting for an earlier rate.

use corelog_engine::controller::change_config;
use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::{ClusterConfigChange, ClusterSetting};

use super::world::World;

const RATES: [ClusterSetting; 3] = [
    ClusterSetting::CompactionRate,
    ClusterSetting::RemoteUploadRate,
    ClusterSetting::ScrubRate,
];

impl World {
    /// Sets or resets a random limit, for `broker` or for the cluster.
    pub(super) fn change_rate_limit(&mut self, broker: BrokerId) {
        let broker = self.rng.one_in(2).then_some(broker);
        let setting = self.rng.pick(&RATES);
        let rate = self.rng.pick(&[None, Some(1), Some(64 << 10)]);
        self.store_rate(broker, setting, rate);
    }

    pub(super) fn clear_rate_limits(&mut self) {
        for broker in self.broker_ids().into_iter().map(Some).chain([None]) {
            for setting in RATES {
                self.store_rate(broker, setting, None);
            }
        }
    }

    fn store_rate(&mut self, broker: Option<BrokerId>, setting: ClusterSetting, rate: Option<u64>) {
        let values = vec![(setting.name().into(), rate.map(|rate| rate.to_string()))];
        let change = ClusterConfigChange {
            broker,
            replaces: false,
            values,
        };
        // A broker that has not registered yet has no settings.
        for record in change_config(&self.consensus.image, &change).unwrap_or_default() {
            self.commit(record);
        }
    }
}
