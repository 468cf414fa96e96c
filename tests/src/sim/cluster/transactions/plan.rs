//! The configuration of a run with transactions.

use corelog_batch::{BatchBuilder, BatchOptions, Codec, HeaderRef};
use corelog_engine::metadata::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC, TopicSettings};
use corelog_engine::partition::compaction::CompactionSettings;

use crate::sim::batches::{self, GeneratedBatch, ProducerSequence};
use crate::sim::cluster::faults::Fault;
use crate::sim::cluster::groups::{DYNAMIC_GROUP, STATIC_GROUP};
use crate::sim::cluster::objects::configured;
use crate::sim::cluster::plan::{Mode, Plan, TopicPlan, topic};
use crate::sim::cluster::world::World;
use crate::sim::rng::Rng;

/// The largest clock step that the liveness phase waits out, in milliseconds.
pub(super) const SMALL_CLOCK_STEP_MS: u64 = 20_000;

/// The workload of transactions and compaction. A rate of zero disables the behavior.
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
    /// The number of keys in use at a time.
    pub keys: u64,
    /// After this many batches, the oldest key is never written again.
    pub batches_per_key: u64,
    /// One in N records is a tombstone.
    pub tombstone_one_in: u64,
}

impl TransactionPlan {
    /// Whether the run has this workload.
    pub fn is_enabled(&self) -> bool {
        self.coordinators.is_some()
    }
}

impl Plan {
    /// Generates a random plan with transactions, and the broker faults of that cluster size. Most
    /// plans have compacted topics, and some have tiered ones.
    pub fn transactions(brokers: usize, rng: &mut Rng) -> Self {
        let mut plan = match brokers {
            1 => Self::standalone(Some(Mode::Crash), rng),
            _ => Self::replicated(brokers, rng),
        }
        .with_fewer_faults();
        let replicas = plan.topics[0].replicas;
        plan.topics = vec![topic("orders", 2, replicas), topic("events", 1, replicas)];
        plan.clock_step_ms = SMALL_CLOCK_STEP_MS;
        match rng.below(8) {
            0 => plan.clock_step_ms = 36 * 3_600_000,
            1 => plan.topics[1].settings = with_retention(&plan.topics[1].settings, rng),
            2 => plan.add_remote_tier(rng),
            _ => plan.add_compaction(rng),
        }
        plan.core.memory_bytes = 16 << 20;
        plan.core.group = corelog_engine::group::Settings {
            snapshot_interval_bytes: rng.pick(&[1 << 10, 16 << 20]),
            snapshot_part_bytes: rng.pick(&[200, 4 << 10]),
            initial_rebalance_delay_ms: 0,
            ..Self::fault_free().core.group
        };
        let transactions = TransactionPlan {
            coordinators: Some(topic(TRANSACTIONS_TOPIC, 1, replicas)),
            ids: rng.between(1, 3) as usize,
            timeout_ms: rng.pick(&[1_000, 4_000, 15_000]),
            abort_one_in: rng.pick(&[2, 4, 10]),
            producer_fault_one_in: rng.pick(&[0, 10, 30, 100]),
            late_request_one_in: rng.pick(&[0, 8, 40]),
            late_call_one_in: rng.pick(&[0, 3, 15]),
            keys: rng.pick(&[2, 6]),
            batches_per_key: rng.pick(&[2, 5, 20]),
            tombstone_one_in: rng.pick(&[2, 4, 10]),
        };
        Self {
            offsets_topic: Some(topic(OFFSETS_TOPIC, 1, replicas)),
            clients: (rng.below(2), rng.below(2), 2, rng.pick(&[0, 0, 2])),
            readers: rng.below(2),
            groups: rng.pick(&[&[DYNAMIC_GROUP][..], &[STATIC_GROUP]]),
            expires_groups: false,
            batches_per_publish: &[1, 1, 2],
            client_pause_us: rng.pick(&[200_000, 600_000]),
            lost_response_one_in: rng.pick(&[0, 8, 30]),
            liveness_timeout_us: 180_000_000,
            transactions,
            ..plan
        }
    }

    fn add_compaction(&mut self, rng: &mut Rng) {
        let count = rng.between(1, 2) as usize;
        for topic in &mut self.topics[..count] {
            let policy = rng.pick(&["compact", "compact", "compact", "compact,delete"]);
            let configs = [
                ("cleanup.policy", policy),
                ("delete.retention.ms", rng.pick(&["0", "200", "2000"])),
                ("min.cleanable.dirty.ratio", rng.pick(&["0.01", "0.5"])),
                ("min.compaction.lag.ms", rng.pick(&["0", "0", "500"])),
            ];
            topic.settings = TopicSettings {
                segment_bytes: rng.pick(&[1 << 10, 2 << 10, 8 << 10]),
                segment_ms: rng.pick(&[1_000, 3_600_000]),
                ..configured(&topic.settings, &configs)
            };
            if policy != "compact" {
                topic.settings = with_retention(&topic.settings, rng);
            }
        }
        self.core.compaction = CompactionSettings {
            map_bytes: rng.pick(&[200, 500, 1 << 20]),
            bytes_per_s: rng.pick(&[0, 0, 100_000]),
        };
        // The cleaner starts a pass once a second, so the run must span many seconds.
        self.steps += self.steps / 2;
        if !self.is_standalone() {
            // These faults make a replica copy or repair a compacted log.
            let faults = [Fault::ZoneLoss, Fault::WipedDisk, Fault::Corruption];
            self.faults.push(rng.pick(&faults));
        }
    }
}

fn with_retention(settings: &TopicSettings, rng: &mut Rng) -> TopicSettings {
    TopicSettings {
        segment_bytes: 2 << 10,
        retention_bytes: rng.pick(&[None, Some(4 << 10)]),
        retention_ms: Some(rng.pick(&[3_000, 20_000])),
        ..settings.clone()
    }
}

impl World {
    /// Builds a batch with a few keys. A header makes it unique even if it has only tombstones.
    pub(in crate::sim::cluster) fn build_keyed_batch(
        &mut self,
        producer_sequence: Option<ProducerSequence>,
        transactional: bool,
    ) -> GeneratedBatch {
        let (plan, rng) = (&self.plan.transactions, &mut self.rng);
        let tag = self.ledger.next_tag();
        let wall_ms = self.brokers[0].now(self.now_us).wall.0;
        let codec = rng.pick(&[Codec::None, Codec::None, Codec::None, Codec::Lz4]);
        let mut builder = BatchBuilder::new(BatchOptions {
            transactional,
            ..batches::options(codec, producer_sequence)
        });
        let mut timestamps = Vec::new();
        for _ in 0..rng.pick(&[1, 1, 2, 5]) {
            // Records of the liveness phase must not supersede a value that a replica wrongly has.
            let key = match self.in_liveness_phase {
                true => String::from("probe"),
                false => format!("key-{}", tag / plan.batches_per_key + rng.below(plan.keys)),
            };
            let value = vec![b'v'; rng.skewed(1_000) as usize];
            let value = (!rng.one_in(plan.tombstone_one_in)).then_some(&value[..]);
            let header = HeaderRef {
                key: b"tag",
                value: Some(&tag.to_be_bytes()),
            };
            let timestamp = (wall_ms - rng.below(100)) as i64;
            let added = builder.append(timestamp, Some(key.as_bytes()), value, &[header]);
            assert!(added.is_ok(), "{added:?}");
            timestamps.push(timestamp);
        }
        let bytes = builder.build();
        GeneratedBatch {
            bytes: bytes.unwrap_or_else(|it| unreachable!("{it}")).freeze(),
            timestamps,
            producer_sequence,
        }
    }
}
