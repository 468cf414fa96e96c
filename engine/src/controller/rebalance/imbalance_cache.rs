//! Remembers whether the cluster is uneven, because the model that decides it has an entry for every replica.

use alloc::collections::BTreeMap;

use super::group::SCALE_MIN;
use crate::ids::BrokerId;
use crate::load::ClusterSizes;
use crate::metadata::{Applied, Image};

/// The result is kept until one of a broker's fractions has changed by this part of itself.
const DRIFT_MAX: f64 = 0.02;

#[derive(Debug)]
struct BrokerSummary {
    /// The broker's fractions of the cluster's bytes, load and disk capacity. Even growth does not change them.
    fractions: [f64; 3],
    spare_bytes_log2: Option<u32>,
}

impl BrokerSummary {
    fn is_close_to(&self, earlier: &Self) -> bool {
        let mut pairs = self.fractions.iter().zip(earlier.fractions);
        self.spare_bytes_log2 == earlier.spare_bytes_log2
            && pairs.all(|(current, earlier)| (current - earlier).abs() <= earlier * DRIFT_MAX)
    }
}

/// Takes one pass over the logs that are not empty, and memory only for each broker.
fn summarize(sizes: &ClusterSizes, image: &Image) -> BTreeMap<BrokerId, BrokerSummary> {
    let [_, bytes_min, load_min] = SCALE_MIN;
    let mut brokers = BTreeMap::from_iter(sizes.iter().map(|(id, report)| {
        let summary = BrokerSummary {
            fractions: [
                bytes_min,
                load_min,
                report.disk.capacity_bytes.max(1) as f64,
            ],
            spare_bytes_log2: report.disk.spare_bytes.checked_ilog2(),
        };
        (*id, summary)
    }));
    for log in sizes.values().flat_map(|report| &report.leaders) {
        let Some(partition) = image.partition(log.partition) else {
            continue;
        };
        for replica in &partition.replicas {
            if let Some(broker) = brokers.get_mut(&replica.broker) {
                let [bytes, load, _] = &mut broker.fractions;
                *bytes += log.bytes as f64;
                *load += log.load as f64;
            }
        }
    }
    for axis in 0..3 {
        let total: f64 = brokers.values().map(|broker| broker.fractions[axis]).sum();
        for broker in brokers.values_mut() {
            broker.fractions[axis] /= total;
        }
    }
    brokers
}

/// The last result of the model, and the reports that it was based on.
#[derive(Debug, Default)]
pub(in crate::controller) struct ImbalanceCache {
    brokers: BTreeMap<BrokerId, BrokerSummary>,
    is_uneven: bool,
}

impl ImbalanceCache {
    /// Whether the cluster is uneven. Calls `evaluate` only if the answer may have changed.
    pub fn get_or_evaluate(
        &mut self,
        sizes: &ClusterSizes,
        image: &Image,
        evaluate: impl FnOnce() -> bool,
    ) -> bool {
        let brokers = summarize(sizes, image);
        let is_current = brokers.iter().all(|(id, broker)| {
            self.brokers
                .get(id)
                .is_some_and(|earlier| broker.is_close_to(earlier))
        });
        if !is_current {
            self.brokers = brokers;
            self.is_uneven = evaluate();
        }
        self.is_uneven
    }

    /// Records that the imbalance is not worth a rebalance.
    pub fn dismiss(&mut self) {
        self.is_uneven = false;
    }

    pub fn clear(&mut self) {
        self.brokers.clear();
    }

    pub fn on_metadata(&mut self, applied: &Applied) {
        let changes_model = |part: &Applied| {
            matches!(
                part,
                Applied::Broker(_)
                    | Applied::CoresChanged(_)
                    | Applied::ClusterConfig
                    | Applied::TopicCreated(_)
                    | Applied::TopicDeleted(_)
                    | Applied::PartitionsAdded(_)
                    | Applied::Replicas(_)
                    | Applied::Established(_)
            )
        };
        if applied.parts().iter().any(changes_model) {
            self.clear();
        }
    }
}
