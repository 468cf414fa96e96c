//! The configuration of a run with transactions.

use corelog_engine::metadata::TRANSACTIONS_TOPIC;

use crate::cluster::faults::Fault;
use crate::cluster::groups::{DYNAMIC_GROUP, STATIC_GROUP};
use crate::cluster::plan::{Plan, TopicPlan, topic};
use crate::rng::Rng;

/// The workload of transactions. A rate of zero disables the behavior.
#[derive(Clone, Debug, Default)]
pub struct TransactionPlan {
    /// The topic of the coordinators. `None` disables the workload.
    pub coordinators: Option<TopicPlan>,
    /// The number of transactional ids.
    pub ids: usize,
    /// The transaction timeout, in milliseconds.
    pub timeout_ms: u32,
    /// One in N transactions is aborted by its producer.
    pub abort_one_in: u64,
    /// One in N actions of a producer is a crash, a stall, an early abort or the start of a successor.
    pub producer_fault_one_in: u64,
    /// One in N requests of a producer is late, and as many have a late duplicate.
    pub late_request_one_in: u64,
    /// One in N calls between cores has a late duplicate.
    pub late_call_one_in: u64,
}

impl TransactionPlan {
    /// Whether the run has this workload.
    pub fn is_enabled(&self) -> bool {
        self.coordinators.is_some()
    }
}

impl Plan {
    /// Adds transactional producers.
    pub(in crate::cluster) fn add_transactions(&mut self, rng: &mut Rng) {
        self.core.group = corelog_engine::group::Settings {
            snapshot_interval_bytes: rng.pick(&[1 << 10, 16 << 20]),
            snapshot_part_bytes: rng.pick(&[200, 4 << 10]),
            initial_rebalance_delay_ms: 0,
            ..Self::fault_free().core.group
        };
        self.expires_groups = false;
        self.groups = rng.pick(&[&[DYNAMIC_GROUP][..], &[STATIC_GROUP]]);
        self.transactions = TransactionPlan {
            coordinators: Some(topic(TRANSACTIONS_TOPIC, 1, self.topics[0].replicas)),
            ids: rng.between(1, 3) as usize,
            timeout_ms: rng.pick(&[1_000, 4_000, 15_000]),
            abort_one_in: rng.pick(&[2, 4, 10]),
            producer_fault_one_in: rng.pick(&[0, 10, 30, 100]),
            late_request_one_in: rng.pick(&[0, 8, 40]),
            late_call_one_in: rng.pick(&[0, 3, 15]),
        };
    }

    /// Adds the limits of the cleaner, and the faults that matter to it.
    pub(in crate::cluster) fn add_compaction(&mut self, rng: &mut Rng) {
        self.core.compaction_map_bytes = rng.pick(&[200, 500, 1 << 20]);
        self.core.config.compaction_bytes_per_s_per_core = rng.pick(&[0, 0, 100_000]);
        // The cleaner starts a pass once a second, so the run must span many seconds.
        self.steps += self.steps / 2;
        if !self.is_standalone() {
            // These faults make a replica copy or repair a compacted log.
            let faults = [Fault::ZoneLoss, Fault::WipedDisk, Fault::Corruption];
            self.faults.push(rng.pick(&faults));
        }
    }
}
