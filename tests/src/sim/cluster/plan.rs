//! The configuration of a run, derived from its seed.

use corelog_engine::controller::ControllerSettings;
use corelog_engine::core_state::CoreSettings;
use corelog_engine::ids::{BrokerId, CoreIndex};
use corelog_engine::metadata::{OFFSETS_TOPIC, TopicSettings};
use corelog_engine::request::Durability;

use super::faults::Fault;
use super::network::NetworkConditions;
use crate::sim::batches::BatchSizes;
use crate::sim::rng::Rng;

/// Run options that are independent of the seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Keep the lines of the trace.
    pub keep_trace: bool,
    /// Run ten times as many events.
    pub is_long: bool,
}

/// A topic to create.
#[derive(Clone, Debug)]
pub struct TopicPlan {
    /// Topic name.
    pub name: &'static str,
    /// Partition count.
    pub partitions: u32,
    /// Replication factor.
    pub replicas: usize,
    /// Topic settings.
    pub settings: TopicSettings,
}

impl TopicPlan {
    /// The internal topic that stores consumer group state.
    pub fn offsets() -> Self {
        topic(OFFSETS_TOPIC, 1, 3)
    }
}

/// The topology, workload and fault rates of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The zone of each broker.
    pub zones: Vec<&'static str>,
    /// Cores per broker.
    pub cores: u16,
    /// User topics.
    pub topics: Vec<TopicPlan>,
    /// Length of the safety phase, in core steps.
    pub steps: u64,
    /// Settings of every core.
    pub core: CoreSettings,
    /// Settings of every controller.
    pub controller: ControllerSettings,
    /// Network latency and fault rates.
    pub conditions: NetworkConditions,
    /// The fault types to inject.
    pub faults: Vec<Fault>,
    /// Maximum interval between faults, in microseconds.
    pub fault_interval_us: u64,
    /// Maximum duration of a fault, in microseconds.
    pub fault_duration_us: u64,
    /// Maximum delay before a process restarts, in microseconds.
    pub restart_delay_us: u64,
    /// Mean number of core steps between crashes of a process. Zero disables these crashes.
    pub incarnation_steps: u64,
    /// Maximum disk latency, in microseconds.
    pub disk_latency_us: u64,
    /// Maximum delivery delay of a metadata record, in microseconds.
    pub metadata_delay_us: u64,
    /// Maximum timer delay, in microseconds.
    pub tick_delay_us: u64,
    /// Broker heartbeat interval, in microseconds.
    pub heartbeat_interval_us: u64,
    /// Clock rates to choose from, in microseconds per second of simulation time.
    pub clock_rates_ppm: Vec<u64>,
    /// One in N proposals of the active controller is lost or delayed.
    pub lost_proposal_one_in: u64,
    /// Maximum delay of a late proposal, in microseconds.
    pub late_proposal_us: u64,
    /// Maximum delay before a controller learns that it was deposed, in microseconds.
    pub stale_controller_us: u64,
    /// Maximum pause between client actions, in microseconds.
    pub client_pause_us: u64,
    /// Publish timeouts to choose from, in milliseconds.
    pub publish_timeouts_ms: Vec<u64>,
    /// One in N responses to clients is lost.
    pub lost_response_one_in: u64,
    /// One in N requests goes to a random replica instead of the leader.
    pub wrong_route_one_in: u64,
    /// Batch size distribution.
    pub sizes: BatchSizes,
    /// Numbers of idempotent producers, non-idempotent producers, consumers and group members.
    pub clients: (u64, u64, u64, u64),
}

const TOPIC_NAMES: [&str; 2] = ["orders", "events"];

impl Plan {
    /// The base plan for scenarios: three brokers in three zones, one partition and no random
    /// faults.
    pub fn fault_free() -> Self {
        Self {
            zones: vec!["a", "b", "c"],
            cores: 1,
            topics: vec![topic(TOPIC_NAMES[0], 1, 3)],
            steps: 0,
            core: core_settings(),
            controller: controller_settings(),
            conditions: NetworkConditions {
                latency_us: 500,
                ..NetworkConditions::default()
            },
            faults: Vec::new(),
            fault_interval_us: 0,
            fault_duration_us: 0,
            restart_delay_us: 500_000,
            incarnation_steps: 0,
            disk_latency_us: 500,
            metadata_delay_us: 2_000,
            tick_delay_us: 500,
            heartbeat_interval_us: 400_000,
            clock_rates_ppm: vec![1_000_000],
            lost_proposal_one_in: 0,
            late_proposal_us: 0,
            stale_controller_us: 100_000,
            client_pause_us: 20_000,
            publish_timeouts_ms: vec![3_000],
            lost_response_one_in: 0,
            wrong_route_one_in: 0,
            sizes: BatchSizes {
                large_one_in: 0,
                block_one_in: 0,
                is_compressed: false,
            },
            clients: (0, 0, 0, 0),
        }
    }

    /// Generates a random plan.
    pub fn new(options: &Options, rng: &mut Rng) -> Self {
        let defaults = Self::fault_free();
        let names = &TOPIC_NAMES[..rng.between(1, 2) as usize];
        let topics: Vec<TopicPlan> = names.iter().map(|name| random_topic(name, rng)).collect();
        let kinds = rng.between(1, 5);
        let pick_or_zero = |rng: &mut Rng, choices: &[u64]| match rng.one_in(2) {
            true => rng.pick(choices),
            false => 0,
        };
        let faults: Vec<Fault> = (0..kinds).map(|_| rng.pick(&Fault::ALL)).collect();
        let core = random_core_settings(rng);
        Self {
            zones: rng
                .pick(&[
                    &["a", "b", "c"][..],
                    &["a", "b", "c"],
                    &["a", "b", "c", "c"],
                    &["a", "b", "c", "a"],
                ])
                .to_vec(),
            cores: rng.pick(&[1, 1, 1, 2]),
            topics,
            steps: rng.between(300, 1_500) * if options.is_long { 10 } else { 1 },
            core,
            conditions: NetworkConditions {
                latency_us: rng.pick(&[300, 3_000, 50_000]),
                lost_one_in: pick_or_zero(rng, &[10, 50]),
                duplicated_one_in: pick_or_zero(rng, &[5, 30]),
                late_one_in: pick_or_zero(rng, &[20, 100]),
                late_us: rng.pick(&[300_000, 3_000_000]),
            },
            faults,
            fault_interval_us: rng.pick(&[500_000, 2_000_000, 8_000_000]),
            fault_duration_us: rng.pick(&[500_000, 4_000_000, 15_000_000]),
            restart_delay_us: rng.pick(&[50_000, 1_000_000, 6_000_000]),
            incarnation_steps: pick_or_zero(rng, &[100, 300, 1_000]),
            disk_latency_us: rng.pick(&[200, 3_000, 30_000]),
            metadata_delay_us: rng.pick(&[1_000, 30_000, 300_000]),
            tick_delay_us: rng.pick(&[500, 20_000]),
            clock_rates_ppm: rng
                .pick(&[
                    &[1_000_000][..],
                    &[999_800, 1_000_300],
                    &[800_000, 1_000_000, 1_300_000],
                ])
                .to_vec(),
            lost_proposal_one_in: pick_or_zero(rng, &[3, 20]),
            late_proposal_us: rng.pick(&[100_000, 3_000_000]),
            stale_controller_us: rng.pick(&[100_000, 5_000_000]),
            client_pause_us: rng.pick(&[20_000, 100_000, 500_000]),
            publish_timeouts_ms: rng.pick(&[&[3_000][..], &[100, 1_000, 20_000]]).to_vec(),
            lost_response_one_in: pick_or_zero(rng, &[5, 30]),
            wrong_route_one_in: pick_or_zero(rng, &[5, 30]),
            sizes: BatchSizes {
                large_one_in: 0,
                block_one_in: pick_or_zero(rng, &[10, 50]),
                is_compressed: false,
            },
            clients: (
                rng.between(1, 3),
                rng.between(0, 2),
                rng.between(1, 2),
                rng.pick(&[0, 0, 2, 3]),
            ),
            ..defaults
        }
    }
}

fn topic(name: &'static str, partitions: u32, replicas: usize) -> TopicPlan {
    TopicPlan {
        name,
        partitions,
        replicas,
        settings: TopicSettings {
            retention_ms: None,
            segment_bytes: 64 << 10,
            durability: Durability::TwoZones,
            ..TopicSettings::default()
        },
    }
}

fn random_topic(name: &'static str, rng: &mut Rng) -> TopicPlan {
    let replicas = rng.pick(&[3, 3, 3, 3, 3, 2]);
    let mut topic = topic(name, rng.pick(&[1, 1, 2]), replicas);
    topic.settings.segment_bytes = rng.pick(&[8 << 10, 64 << 10]);
    if rng.one_in(5) {
        topic.settings.retention_bytes = Some(rng.pick(&[8 << 10, 32 << 10]));
    }
    if rng.one_in(5) {
        topic.settings.retention_ms = Some(rng.pick(&[300, 3_000, 20_000]));
    }
    topic
}

fn controller_settings() -> ControllerSettings {
    ControllerSettings {
        session_ms: 1_500,
        ..ControllerSettings::default()
    }
}

fn core_settings() -> CoreSettings {
    let mut core = CoreSettings::new(BrokerId(0), CoreIndex(0));
    core.memory_bytes = 16 << 20;
    core.tail_cache_bytes = 1 << 20;
    // Producer state must not expire after a clock step or during minutes of retries.
    core.producer_expiry_ms = u64::MAX;
    core.log.extend_bytes = (4 << 10, 16 << 10);
    core.log.reserve_bytes = core.log.extend_bytes;
    core
}

fn random_core_settings(rng: &mut Rng) -> CoreSettings {
    let mut core = core_settings();
    core.tail_cache_bytes = rng.pick(&[0, 2 << 10, 1 << 20, 1 << 20]);
    core.log.checkpoint_bytes = rng.pick(&[4 << 10, 32 << 10, 256 << 10]);
    core.log.writes_in_flight_max = rng.pick(&[1, 2, 4]);
    core.log.write_bytes_max = rng.pick(&[4 << 10, 16 << 10, 8 << 20]);
    core.log.parallel_bytes_min = rng.pick(&[1, 4 << 10, 64 << 10]);
    core.log.extend_below_bytes = rng.pick(&[0, 512 << 10]);
    core
}
