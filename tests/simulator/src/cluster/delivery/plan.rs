//! The configuration of a run with share groups.

use corelog_batch::KeyHash;
use corelog_delivery_checker::{Order, Policy};
use corelog_engine::share::ShareSettings;

use crate::cluster::faults::Fault;
use crate::cluster::objects::configured;
use crate::cluster::plan::Plan;
use crate::features::{Feature, Features};
use crate::rng::Rng;

/// The messages of keyed producers. A rate of zero disables the behavior.
#[derive(Clone, Debug, Default)]
pub struct MessagePlan {
    /// Whether the source topic has the `routed` partitioner.
    pub is_routed: bool,
    /// The default partitioner of the producers' client library.
    pub hash: KeyHash,
    /// One in N batches comes from a client with a random default. The others then follow the topic's partitioner.
    pub other_hash_one_in: u64,
    /// The number of keys in use at a time.
    pub keys: u64,
    /// After this many batches, the oldest key is never written again.
    pub batches_per_key: u64,
    /// The percentage of messages that have the oldest key.
    pub hot_key_percent: u64,
    /// One in N messages has no key.
    pub keyless_one_in: u64,
    /// One in N messages with a key is a tombstone.
    pub tombstone_one_in: u64,
    /// One in N messages has a delivery time.
    pub delayed_one_in: u64,
    /// One in N messages fails until it is redriven.
    pub poison_one_in: u64,
    /// One in N messages has one of a few ids of its key, which other messages have too.
    pub repeated_one_in: u64,
}

/// The workload of share groups. A rate of zero disables the behavior.
#[derive(Clone, Debug, Default)]
pub struct DeliveryPlan {
    /// The policy of all groups.
    pub policy: Policy,
    /// The groups that subscribe to the source topic.
    pub groups: &'static [&'static str],
    /// Whether all groups configure the same dead-letter topic.
    pub shares_dead_letter_topic: bool,
    /// The groups whose isolation level is `read_committed`. The shadow group does not read the source.
    pub committed_readers: &'static [&'static str],
    /// Workers per group.
    pub workers: u64,
    /// The number of batches that producers publish to the source topic during the safety phase.
    pub batches: u64,
    /// One in N actions of a worker is a crash, a stall or an invalid settlement.
    pub worker_fault_one_in: u64,
    /// One in N actions of the operator is a skip, and as many are redrives.
    pub repair_one_in: u64,
    /// One in N actions of the operator redrives a dead letter with a corrected value.
    pub correction_one_in: u64,
    /// Unless this is zero, the cluster starts at the first feature level, and one in N actions of the operator raises it.
    pub upgrade_one_in: u64,
    /// One in N actions of the operator pauses a group.
    pub pause_one_in: u64,
    /// One in N actions of the operator cancels a delayed message.
    pub cancel_one_in: u64,
    /// One in N actions of the operator is an offset reset.
    pub reset_one_in: u64,
    /// One in N actions of the operator deletes a dead-letter topic.
    pub deletion_one_in: u64,
}

/// The contract of the source topic.
fn contract(features: Features) -> Feature {
    let mut contracts = Feature::CONTRACTS.into_iter();
    let contract = contracts.find(|contract| features.has(*contract));
    contract.unwrap_or(Feature::DeadLetter)
}

/// The order that a contract promises.
pub(super) fn order_of(contract: Feature) -> Order {
    match contract {
        Feature::PauseKey => Order::Key,
        Feature::PausePartition => Order::Partition,
        _ => Order::Unordered,
    }
}

impl Plan {
    /// Chooses the contract and the partitioner of the source topic, and the messages of keyed producers.
    pub(in crate::cluster) fn add_messages(&mut self, rng: &mut Rng) {
        if !self.has_keyed_messages() {
            return;
        }
        let features = self.features;
        let name = contract(features).order();
        let settings = &mut self.topics[0].settings;
        *settings = configured(settings, &[("corelog.order", &name)]);
        let messages = &mut self.messages;
        messages.keys = rng.pick(&[2, 6, 40]);
        messages.hot_key_percent = rng.pick(&[0, 30, 80]);
        if features.has(Feature::Compaction) {
            messages.keys = rng.pick(&[2, 6]);
            messages.hot_key_percent = rng.pick(&[0, 0, 30]);
            messages.batches_per_key = rng.pick(&[2, 5, 20]);
            messages.tombstone_one_in = rng.pick(&[2, 4, 10]);
        } else {
            messages.is_routed = features.has(Feature::Growth) && rng.one_in(2);
            messages.keyless_one_in = rng.pick(&[0, 3, 10]);
        }
        if !features.has(Feature::DeadLetter) && !messages.is_routed {
            *settings = configured(settings, &[("corelog.partitioner", "auto")]);
            messages.hash = rng.pick(&KeyHash::ALL);
            // Without a contract, the broker accepts the keys of any partitioner.
            if self.administrator.contract_one_in == 0 {
                messages.other_hash_one_in = rng.pick(&[0, 0, 3]);
            }
        }
        if features.has(Feature::Deduplication) {
            // The window outlasts the run.
            let window = ("corelog.deduplication.window.ms", "604800000");
            *settings = configured(settings, &[window]);
            messages.repeated_one_in = rng.pick(&[2, 4]);
            messages.keyless_one_in = 0;
            self.batches_per_publish = &[1];
        }
        if features.has(Feature::Delays) {
            messages.delayed_one_in = rng.pick(&[3, 10]);
        }
        if features.has(Feature::ShareGroups) {
            messages.poison_one_in = rng.pick(&[4, 8, 20]);
        }
    }

    /// Adds share groups, with their workers and their operator.
    pub(in crate::cluster) fn add_share_groups(&mut self, rng: &mut Rng) {
        if rng.one_in(2) {
            self.event_faults
                .retain(|(fault, _)| *fault != Fault::ClockStep);
        }
        self.event_faults
            .push((Fault::DiskPressure, rng.pick(&[0, 0, 1_500])));
        self.controller.config.colocate_retry_logs = rng.one_in(2);
        self.core.share = share_settings(rng);
        self.delivery = DeliveryPlan::random(self, rng);
        let policy = &self.delivery.policy;
        let attempts_max = policy.attempts_max.to_string();
        let backoff_ms = policy.backoff_ms.to_string();
        let lease_ms_max = policy.lease_total_ms_max.to_string();
        let deadline_ms = if policy.has_deadline { "500" } else { "-1" };
        let rate_max = if rng.one_in(20) { "4" } else { "-1" };
        let after_last_attempt = if policy.continues {
            "continue"
        } else {
            "pause"
        };
        let configs = [
            ("corelog.after_last_attempt", after_last_attempt),
            ("corelog.retry.max.attempts", attempts_max.as_str()),
            ("corelog.retry.backoff.ms", backoff_ms.as_str()),
            ("corelog.retry.deadline.ms", deadline_ms),
            (
                "corelog.outage.max.ms",
                if policy.has_probes { "3000" } else { "0" },
            ),
            ("corelog.on_gap", rng.pick(&["wait", "continue"])),
            ("corelog.lease.max.ms", lease_ms_max.as_str()),
            ("corelog.dead_letter.max.per.minute", rate_max),
        ];
        self.topics[0].settings = configured(&self.topics[0].settings, &configs);
    }
}

impl DeliveryPlan {
    fn random(plan: &Plan, rng: &mut Rng) -> Self {
        let features = plan.features;
        let order = order_of(contract(features));
        let changes_contract = order == Order::Unordered && plan.administrator.contract_one_in > 0;
        let drifts = plan
            .clock_rates_ppm
            .iter()
            .map(|rate_ppm| rate_ppm.abs_diff(1_000_000));
        let groups = ["ledger", "audit", super::SHADOW_GROUP].as_slice();
        Self {
            policy: Policy {
                order,
                order_changes: None,
                continues: order != Order::Unordered && rng.one_in(3),
                has_versions: features.has(Feature::ConvergeByVersion) || changes_contract,
                may_omit_versions: changes_contract,
                is_shadow: false,
                attempts_max: rng.pick(&[1, 2, 3, 3]),
                attempts_added: features.has(Feature::SettingChanges).into(),
                backoff_ms: rng.pick(&[10, 100, 400]),
                has_probes: rng.one_in(3),
                has_deadline: rng.one_in(8),
                lease_total_ms_max: rng.pick(&[1_000, 60_000]),
                clock_drift_percent: drifts.max().unwrap_or(0).div_ceil(10_000),
                has_clock_steps: plan.has_fault(Fault::ClockStep),
            },
            groups: rng.pick(&[&groups[..1], &groups[..1], &groups[..2], &groups[1..]]),
            shares_dead_letter_topic: rng.one_in(3),
            committed_readers: rng.pick(&[&groups[..2], &groups[..2], &groups[1..2], &groups[..1]]),
            workers: rng.between(2, 3),
            batches: rng.pick(&[8, 16, 32]) * (1 + u64::from(features.has(Feature::Compaction))),
            worker_fault_one_in: rng.pick(&[5, 20]),
            repair_one_in: rng.pick(&[0, 4, 15]),
            correction_one_in: u64::from(features.has(Feature::Corrections)) * rng.pick(&[2, 6]),
            pause_one_in: rng.pick(&[0, 0, 30]),
            cancel_one_in: u64::from(features.has(Feature::Delays)) * rng.pick(&[0, 5]),
            reset_one_in: u64::from(features.has(Feature::Resets)) * rng.pick(&[10, 30]),
            deletion_one_in: rng.pick(&[0, 0, 0, 20]),
            // The first level has other defaults for transactions and retention.
            upgrade_one_in: u64::from(
                !features.has_any(&[Feature::Transactions, Feature::Retention]),
            ) * rng.pick(&[0, 100, 400]),
        }
    }
}

/// Limits that a run with a hundred messages reaches.
fn share_settings(rng: &mut Rng) -> ShareSettings {
    if rng.one_in(8) {
        return ShareSettings::default();
    }
    ShareSettings {
        memory_bytes: rng.pick(&[32 << 10, 16 << 20]),
        window_messages_max: rng.pick(&[2, 6, 64]),
        chunk_bytes: rng.pick(&[300, 2 << 10, 64 << 10]),
        outage_failures: rng.pick(&[2, 4]),
        outage_messages_max: rng.pick(&[2, 1_000]),
        ready_messages: rng.pick(&[1, 256]),
        parked_max: rng.pick(&[3, 8, 1_000, 1_000]),
        dead_letters_pending_max: rng.pick(&[2, 1_000]),
        redriven_ready_max: rng.pick(&[1, 1_000]),
        recent_settlements_max: rng.pick(&[2, 16]),
        buffer_bytes: rng.pick(&[512, 1 << 20]),
        read_bytes: rng.pick(&[300, 4 << 10, 4 << 10]),
        copy_reads_max: rng.pick(&[1, 4]),
        append_bytes: rng.pick(&[100, 4 << 10, 4 << 10]),
        snapshot_bytes: rng.pick(&[500, 4 << 10]),
        work_bytes: rng.pick(&[600, 1 << 20]),
        scan_records: rng.pick(&[2, 256]),
        handover_keys_max: rng.pick(&[1, 3, 1_024]),
        idle_ms: 1_500,
        ..ShareSettings::default()
    }
}
