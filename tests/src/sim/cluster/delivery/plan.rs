//! The configuration of a run with share groups.

use corelog_engine::share::ShareSettings;

use super::SOURCE_TOPIC;
use crate::delivery::{Order, Policy};
use crate::sim::cluster::faults::Fault;
use crate::sim::cluster::plan::{Mode, Plan, topic};
use crate::sim::rng::Rng;

/// The workload of share groups. A rate of zero disables the behavior.
#[derive(Clone, Debug, Default)]
pub struct DeliveryPlan {
    /// The value of `corelog.on_failure`.
    pub contract: &'static str,
    /// The policy of all groups.
    pub policy: Policy,
    /// The groups that subscribe to the source topic.
    pub groups: &'static [&'static str],
    /// Whether all groups configure the same dead-letter topic.
    pub shares_dead_letter_topic: bool,
    /// Workers per group.
    pub workers: u64,
    /// The number of batches that producers publish during the safety phase.
    pub batches: u64,
    /// The number of distinct keys.
    pub keys: u64,
    /// The percentage of messages that have the first key.
    pub hot_key_percent: u64,
    /// One in N messages has no key.
    pub keyless_one_in: u64,
    /// One in N messages has a delivery time.
    pub delayed_one_in: u64,
    /// One in N messages fails until it is redriven.
    pub poison_one_in: u64,
    /// One in N actions of a worker is a crash, a stall or an invalid settlement.
    pub worker_fault_one_in: u64,
    /// One in N actions of the operator is a skip, and as many are redrives.
    pub repair_one_in: u64,
    /// One in N actions of the operator is an offset reset.
    pub reset_one_in: u64,
    /// One in N actions of the operator deletes a dead-letter topic.
    pub deletion_one_in: u64,
    /// The number of cutovers that the operator attempts.
    pub cutovers: u64,
    /// Whether the source topic has the `routed` partitioner.
    pub is_routed: bool,
}

impl Plan {
    /// Generates a random plan with share groups, and the broker faults of that cluster size.
    pub fn delivery(brokers: usize, rng: &mut Rng) -> Self {
        let mut plan = match brokers {
            1 => Self::standalone(Some(Mode::Crash), rng),
            _ => Self::replicated(brokers, rng),
        }
        .with_fewer_faults();
        if rng.one_in(2) {
            plan.event_faults
                .retain(|(fault, _)| *fault != Fault::ClockStep);
        }
        plan.event_faults
            .push((Fault::DiskPressure, rng.pick(&[0, 0, 1_500])));
        plan.controller.colocate_retry_logs = rng.one_in(2);
        plan.core.memory_bytes = 16 << 20;
        plan.core.share = share_settings(rng);
        let delivery = DeliveryPlan::random(&plan, rng);

        let mut source = topic(
            SOURCE_TOPIC,
            rng.pick(&[1, 1, 1, 2]),
            plan.topics[0].replicas,
        );
        let policy = &delivery.policy;
        let deadline_ms = if policy.has_deadline { 500 } else { -1 };
        let rate_max = if rng.one_in(20) { 4 } else { -1 };
        let configs = [
            ("corelog.on_failure", delivery.contract.to_string()),
            (
                "corelog.retry.max.attempts",
                policy.attempts_max.to_string(),
            ),
            ("corelog.retry.backoff.ms", policy.backoff_ms.to_string()),
            ("corelog.retry.deadline.ms", deadline_ms.to_string()),
            (
                "corelog.lease.max.ms",
                policy.lease_total_ms_max.to_string(),
            ),
            ("corelog.dead_letter.max.per.minute", rate_max.to_string()),
        ];
        let configs = configs.map(|(name, value)| (name.to_string(), Some(value)));
        let settings = source.settings.with_configs(&configs);
        (source.settings, _) = settings.unwrap_or_else(|error| unreachable!("{error:?}"));
        if rng.one_in(4) {
            source.settings.segment_bytes = 2 << 10;
            source.settings.retention_bytes = Some(4 << 10);
        }
        Self {
            topics: vec![source],
            offsets_topic: None,
            clients: (1, rng.below(2), 0, 0),
            readers: 0,
            batches_per_publish: &[1, 1, 2],
            client_pause_us: rng.pick(&[100_000, 400_000]),
            lost_response_one_in: rng.pick(&[0, 8, 30]),
            // The liveness phase waits for due times that were computed before a step.
            clock_step_ms: 20_000,
            liveness_timeout_us: 180_000_000,
            delivery,
            ..plan
        }
    }
}

impl DeliveryPlan {
    fn random(plan: &Plan, rng: &mut Rng) -> Self {
        let (contract, order) = rng.pick(&[
            ("dead-letter", Order::Unordered),
            ("converge-by-version", Order::Unordered),
            ("pause-key", Order::Key),
            ("pause-key", Order::Key),
            ("pause-key", Order::Key),
            ("pause-partition", Order::Partition),
        ]);
        let drifts = plan.clock_rates_ppm.iter().map(|it| it.abs_diff(1_000_000));
        let mut faults = plan
            .event_faults
            .iter()
            .map(|(fault, _)| fault)
            .chain(&plan.faults);
        let groups = ["billing", "audit", super::SHADOW_GROUP].as_slice();
        Self {
            contract,
            policy: Policy {
                order,
                has_versions: contract == "converge-by-version",
                is_shadow: false,
                attempts_max: rng.pick(&[1, 2, 3, 3]),
                backoff_ms: rng.pick(&[10, 100, 400]),
                has_deadline: rng.one_in(8),
                lease_total_ms_max: rng.pick(&[1_000, 60_000]),
                clock_drift_percent: drifts.max().unwrap_or(0).div_ceil(10_000),
                has_clock_steps: faults.any(|it| *it == Fault::ClockStep),
            },
            groups: rng.pick(&[&groups[..1], &groups[..1], &groups[..2], &groups[1..]]),
            shares_dead_letter_topic: rng.one_in(3),
            workers: rng.between(2, 3),
            batches: rng.pick(&[8, 16, 32]),
            keys: rng.pick(&[2, 6, 40]),
            hot_key_percent: rng.pick(&[0, 30, 80]),
            keyless_one_in: rng.pick(&[0, 3, 10]),
            delayed_one_in: rng.pick(&[0, 3, 10]),
            poison_one_in: rng.pick(&[4, 8, 20]),
            worker_fault_one_in: rng.pick(&[5, 20]),
            repair_one_in: rng.pick(&[0, 4, 15]),
            reset_one_in: rng.pick(&[0, 0, 0, 30]),
            deletion_one_in: rng.pick(&[0, 0, 0, 20]),
            ..Self::default()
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
        key_queue_max: rng.pick(&[1, 4, 32]),
        ready_messages: rng.pick(&[1, 256]),
        parked_max: rng.pick(&[3, 8, 1_000, 1_000]),
        dead_letters_pending_max: rng.pick(&[2, 1_000]),
        redriven_ready_max: rng.pick(&[1, 1_000]),
        recent_settlements_max: rng.pick(&[2, 16]),
        buffer_bytes: rng.pick(&[512, 1 << 20]),
        read_bytes: rng.pick(&[300, 4 << 10, 4 << 10]),
        copy_reads_max: rng.pick(&[1, 4]),
        append_bytes: rng.pick(&[100, 16 << 10, 16 << 10]),
        snapshot_bytes: rng.pick(&[500, 4 << 10]),
        work_bytes: rng.pick(&[600, 1 << 20]),
        scan_records: rng.pick(&[2, 256]),
        handover_keys_max: rng.pick(&[1, 3, 1_024]),
        idle_ms: 1_500,
        ..ShareSettings::default()
    }
}
