//! The configuration of a run, derived from its seed.

use corelog_engine::controller::ControllerSettings;
use corelog_engine::core_state::CoreSettings;
use corelog_engine::group;
use corelog_engine::ids::{BrokerId, CoreIndex};
use corelog_engine::log::StepBytes;
use corelog_engine::metadata::{Config, Durability, OFFSETS_TOPIC, TimestampType, TopicSettings};

use super::administrator::AdministratorPlan;
use super::delivery::{DeliveryPlan, MessagePlan};
use super::faults::Fault;
use super::groups::{
    DYNAMIC_GROUP, INCREMENTAL_GROUP, INCREMENTAL_SESSION_MS, SIMPLE_GROUP, STATIC_GROUP,
};
use super::network::NetworkConditions;
use super::objects::ObjectPlan;
use super::transactions::TransactionPlan;
use crate::batches::BatchSizes;
use crate::features::Features;
use crate::mutants::Mutant;
use crate::rng::Rng;
use crate::volume::DiskFaults;

/// The class of faults to inject into a standalone broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// Crashes, torn and reordered writes, I/O errors and a full disk. No acknowledged data may be
    /// lost.
    Crash,
    /// Crash faults plus silent media faults: bit flips and lost or misdirected writes.
    Media,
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

/// The topology, workload and fault rates of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The zone of each broker.
    pub zones: Vec<&'static str>,
    /// Cores per broker.
    pub cores: u16,
    /// User topics.
    pub topics: Vec<TopicPlan>,
    /// The internal topic that stores consumer group state, if the run has one.
    pub offsets_topic: Option<TopicPlan>,
    /// Length of the safety phase, in core steps.
    pub steps: u64,
    /// Settings of every core.
    pub core: CoreSettings,
    /// Settings of every controller.
    pub controller: ControllerSettings,
    /// Network latency and fault rates.
    pub conditions: NetworkConditions,
    /// The mutant, which stays active in both phases.
    pub mutant: Option<Mutant>,
    /// Disk fault rates throughout the safety phase.
    pub disk_faults: DiskFaults,
    /// Faults that follow one in N events, so that their rate grows with the load.
    pub event_faults: Vec<(Fault, u64)>,
    /// The fault types to inject at random intervals.
    pub faults: Vec<Fault>,
    /// Maximum interval between faults, in microseconds.
    pub fault_interval_us: u64,
    /// Maximum duration of a fault, in microseconds.
    pub fault_duration_us: u64,
    /// Maximum delay before a process restarts, in microseconds.
    pub restart_delay_us: u64,
    /// Mean number of core steps between exits of a process. Zero disables these exits.
    pub incarnation_steps: u64,
    /// One in N of these exits is a clean shutdown instead of a crash.
    pub shutdown_one_in: u64,
    /// Maximum wall-clock error after a step, in milliseconds.
    pub clock_step_ms: u64,
    /// Timeout for each liveness check, in microseconds.
    pub liveness_timeout_us: u64,
    /// Maximum disk latency, in microseconds.
    pub disk_latency_us: u64,
    /// Maximum delivery delay of a metadata record, in microseconds.
    pub metadata_delay_us: u64,
    /// Maximum timer delay, in microseconds.
    pub tick_delay_us: u64,
    /// How long publishes and peer messages may wait for a common step, in microseconds. Zero gives each its own.
    pub hold_us: u64,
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
    /// Number of random-access readers.
    pub readers: u64,
    /// The groups that members choose from.
    pub groups: &'static [&'static str],
    /// Whether clock steps can expire groups, which removes their offsets and generations.
    pub expires_groups: bool,
    /// Batch counts of a non-idempotent publish to choose from.
    pub batches_per_publish: &'static [u64],
    /// The enabled features. Empty in a basic run and in a scenario.
    pub features: Features,
    /// The keys and contents of messages, if the run has keyed ones.
    pub messages: MessagePlan,
    /// The changes to topics.
    pub administrator: AdministratorPlan,
    /// The workload of share groups.
    pub delivery: DeliveryPlan,
    /// The workload of object storage.
    pub objects: ObjectPlan,
    /// The workload of transactions and compaction.
    pub transactions: TransactionPlan,
}

const TOPIC_NAMES: [&str; 3] = ["orders", "events", "clicks"];

impl Plan {
    /// The base plan for scenarios: three brokers in three zones, one partition and no random
    /// faults.
    pub fn fault_free() -> Self {
        Self {
            zones: vec!["a", "b", "c"],
            cores: 1,
            topics: vec![topic(TOPIC_NAMES[0], 1, 3)],
            offsets_topic: None,
            steps: 0,
            core: core_settings(),
            controller: controller_settings(),
            conditions: NetworkConditions {
                latency_us: 500,
                ..NetworkConditions::default()
            },
            mutant: None,
            disk_faults: DiskFaults::default(),
            event_faults: Vec::new(),
            faults: Vec::new(),
            fault_interval_us: 0,
            fault_duration_us: 0,
            restart_delay_us: 500_000,
            incarnation_steps: 0,
            shutdown_one_in: 0,
            clock_step_ms: 400 * 24 * 3_600_000,
            liveness_timeout_us: 60_000_000,
            disk_latency_us: 500,
            metadata_delay_us: 2_000,
            tick_delay_us: 500,
            hold_us: 0,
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
            readers: 0,
            groups: &[DYNAMIC_GROUP],
            expires_groups: false,
            batches_per_publish: &[1, 1, 2],
            features: Features::default(),
            messages: MessagePlan::default(),
            administrator: AdministratorPlan::default(),
            delivery: DeliveryPlan::default(),
            objects: ObjectPlan::default(),
            transactions: TransactionPlan::default(),
        }
    }

    /// Lengthens the run and spaces out its faults, for work that takes many more steps than a publish.
    pub(super) fn with_fewer_faults(mut self) -> Self {
        self.event_faults
            .retain(|(fault, one_in)| *fault != Fault::AlterTopic && *one_in > 0);
        self.event_faults
            .iter_mut()
            .for_each(|(_, one_in)| *one_in *= 5);
        self.disk_faults.failed_one_in *= 3;
        self.incarnation_steps *= 3;
        self.steps *= 4;
        self
    }

    /// Makes replicated topics create their logs as those with thousands of partitions do.
    pub fn defer_logs(&mut self, rng: &mut Rng) {
        if !self.is_standalone() {
            self.core.replication.eager_partitions_max = 0;
            self.core.replication.background_starts_max = rng.pick(&[0, 0, 1]);
        }
    }

    /// Whether the cluster is a single broker, which has no active controller and no replication.
    pub fn is_standalone(&self) -> bool {
        self.zones.len() == 1
    }

    /// Generates a random plan for one broker. It stresses storage, with frequent crashes, large
    /// batches and many partitions. `mode` overrides the random mode.
    pub fn standalone(mode: Option<Mode>, rng: &mut Rng) -> Self {
        let random_mode = rng.pick(&[Mode::Crash, Mode::Crash, Mode::Media]);
        let is_media = mode.unwrap_or(random_mode) == Mode::Media;
        let pick_if = |rng: &mut Rng, enabled: bool, choices: &[u64]| {
            if enabled { rng.pick(choices) } else { 0 }
        };
        let has_failures = rng.one_in(3);
        let disk_faults = DiskFaults {
            failed_one_in: pick_if(rng, has_failures, &[30, 100, 300]),
            failed_read_one_in: pick_if(rng, is_media, &[0, 50, 200]),
            lost_one_in: pick_if(rng, is_media, &[0, 20, 100]),
            misdirected_one_in: pick_if(rng, is_media, &[0, 20, 100]),
        };
        let has_full = rng.one_in(4);
        let has_admin = rng.one_in(3);
        let topics = TOPIC_NAMES[..rng.between(1, 3) as usize].iter();
        let mut offsets_topic = topic(OFFSETS_TOPIC, rng.pick(&[1, 2]), 1);
        offsets_topic.settings.segment_bytes = rng.pick(&[16 << 10, 64 << 10]);
        Self {
            zones: vec!["a"],
            cores: rng.pick(&[1, 1, 1, 2]),
            topics: topics.map(|name| standalone_topic(name, rng)).collect(),
            offsets_topic: Some(offsets_topic),
            steps: rng.between(150, 700),
            core: standalone_core_settings(rng),
            conditions: NetworkConditions::default(),
            disk_faults,
            event_faults: vec![
                (
                    Fault::UnrecoverableCorruption,
                    pick_if(rng, is_media, &[0, 60, 200]),
                ),
                (Fault::FullDisk, pick_if(rng, has_full, &[60, 200])),
                (Fault::ClockStep, rng.pick(&[0, 50, 200])),
                (Fault::AlterTopic, pick_if(rng, has_admin, &[30, 100])),
            ],
            fault_duration_us: 3_000_000,
            restart_delay_us: 2_000_000,
            // Shorter than the expiry times of producers and committed offsets.
            clock_step_ms: 36 * 3_600_000,
            liveness_timeout_us: 120_000_000,
            tick_delay_us: 20_000,
            hold_us: rng.pick(&[0, 4_000]),
            publish_timeouts_ms: vec![60, 500, 30_000],
            client_pause_us: rng.pick(&[4_000, 20_000, 100_000, 400_000]),
            disk_latency_us: rng.pick(&[500, 5_000, 30_000, 100_000]),
            metadata_delay_us: rng.pick(&[1_000, 30_000, 500_000]),
            incarnation_steps: rng.pick(&[25, 60, 150, 400]),
            shutdown_one_in: rng.pick(&[2, 4, 0]),
            sizes: BatchSizes {
                large_one_in: rng.pick(&[0, 6, 30]),
                block_one_in: 4,
                is_compressed: true,
            },
            clients: (
                rng.between(1, 4),
                rng.between(0, 2),
                rng.pick(&[0, 0, 1]),
                rng.pick(&[0, 2, 4]),
            ),
            readers: rng.between(1, 3),
            groups: &[DYNAMIC_GROUP, INCREMENTAL_GROUP, STATIC_GROUP, SIMPLE_GROUP],
            batches_per_publish: &[1, 1, 2, 3, 8],
            ..Self::fault_free()
        }
    }

    /// Whether the run can have this fault.
    pub fn has_fault(&self, fault: Fault) -> bool {
        self.faults.contains(&fault) || self.event_faults.iter().any(|(kind, _)| *kind == fault)
    }

    /// Enables a mutant, and the faults and settings without which it would rarely have an effect.
    #[must_use]
    pub fn with_mutant(mut self, mutant: Option<Mutant>) -> Self {
        if mutant == Some(Mutant::NonMonotonicClock) {
            self.event_faults.push((Fault::ClockStep, 20));
            // A restart resets the monotonic clock.
            self.incarnation_steps = 10_000;
        }
        self.mutant = mutant;
        self
    }

    /// Generates a random plan for three or four brokers in three zones. It stresses replication.
    pub fn replicated(brokers: usize, rng: &mut Rng) -> Self {
        let defaults = Self::fault_free();
        let names = &TOPIC_NAMES[..rng.between(1, 2) as usize];
        let topics: Vec<TopicPlan> = names.iter().map(|name| random_topic(name, rng)).collect();
        let kinds = rng.between(1, 5);
        let pick_or_zero =
            |rng: &mut Rng, choices: &[u64]| if rng.one_in(2) { rng.pick(choices) } else { 0 };
        let faults: Vec<Fault> = (0..kinds).map(|_| rng.pick(&Fault::REPLICATED)).collect();
        let mut core = random_core_settings(rng);
        let expires_groups = faults.contains(&Fault::ClockStep) && rng.one_in(2);
        if expires_groups {
            core.group = group::Settings::default();
        }
        let members = rng.pick(&[0, 0, 2, 3]);
        Self {
            zones: ["a", "b", "c", rng.pick(&["a", "c"])][..brokers].to_vec(),
            cores: rng.pick(&[1, 1, 1, 2]),
            topics,
            offsets_topic: (members > 0).then(|| topic(OFFSETS_TOPIC, 1, rng.pick(&[2, 3, 3]))),
            steps: rng.between(300, 1_500),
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
            shutdown_one_in: pick_or_zero(rng, &[4]),
            disk_latency_us: rng.pick(&[200, 3_000, 30_000]),
            metadata_delay_us: rng.pick(&[1_000, 30_000, 300_000]),
            tick_delay_us: rng.pick(&[500, 20_000]),
            hold_us: rng.pick(&[0, 0, 200, 4_000]),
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
                members,
            ),
            readers: rng.pick(&[0, 0, 0, 1]),
            groups: rng.pick(&[
                &[DYNAMIC_GROUP][..],
                &[DYNAMIC_GROUP, SIMPLE_GROUP],
                &[STATIC_GROUP],
                &[INCREMENTAL_GROUP],
            ]),
            expires_groups,
            ..defaults
        }
    }
}

/// A topic with small segments and no retention limit.
pub(super) fn topic(name: &'static str, partitions: u32, replicas: usize) -> TopicPlan {
    TopicPlan {
        name,
        partitions,
        replicas,
        settings: TopicSettings {
            retention_ms: None,
            segment_bytes: 64 << 10,
            durability: match replicas {
                1 => TopicSettings::default().durability,
                _ => Durability::TwoZones,
            },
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

fn standalone_topic(name: &'static str, rng: &mut Rng) -> TopicPlan {
    let uses_append_time = rng.one_in(6);
    TopicPlan {
        name,
        partitions: rng.between(1, 3) as u32,
        replicas: 1,
        settings: TopicSettings {
            retention_ms: rng.pick(&[None, None, Some(2_000), Some(3_600_000)]),
            retention_bytes: rng.pick(&[None, None, Some(32 << 10), Some(256 << 10)]),
            segment_bytes: rng.pick(&[8 << 10, 64 << 10, 256 << 10]),
            segment_ms: rng.pick(&[1_000, 3_600_000, 7 * 24 * 3_600_000]),
            timestamp_type: if uses_append_time {
                TimestampType::LogAppendTime
            } else {
                TimestampType::CreateTime
            },
            ..TopicSettings::default()
        },
    }
}

fn controller_settings() -> ControllerSettings {
    ControllerSettings {
        session_ms: 1_500,
        config: Config {
            demotion_recovery_ms: 1_000,
            ..Config::default()
        },
        ..ControllerSettings::default()
    }
}

fn core_settings() -> CoreSettings {
    let mut core = CoreSettings::new(BrokerId(0), CoreIndex(0));
    core.memory_bytes = 16 << 20;
    core.tail_cache_bytes = 1 << 20;
    // Producer state and offsets must not expire after a clock step or during minutes of retries.
    core.group.offsets_retention_ms = 100 * 365 * 24 * 3_600_000;
    core.group.empty_group_retention_ms = core.group.offsets_retention_ms;
    core.config.group_session_timeout_ms = INCREMENTAL_SESSION_MS;
    core.producer_expiry_ms = u64::MAX;
    core.log.extend_bytes = StepBytes {
        min: 4 << 10,
        max: 16 << 10,
    };
    core.log.reserve_bytes = core.log.extend_bytes;
    // The virtual disk has no sparse files.
    core.journal.bytes = 1 << 20;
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
    core.journal.bytes = rng.pick(&[16 << 10, 64 << 10, 256 << 10]);
    core.journal.partitions_min = rng.pick(&[1, 1, 2, usize::MAX]);
    core
}

fn standalone_core_settings(rng: &mut Rng) -> CoreSettings {
    let mut core = random_core_settings(rng);
    core.producer_expiry_ms = 7 * 24 * 3_600_000;
    core.memory_bytes = rng.pick(&[1 << 20, 16 << 20]);
    core.tail_cache_bytes = rng.pick(&[0, 8 << 10, 256 << 10]);
    core.log.extend_below_bytes = rng.pick(&[0, 16 << 10, 512 << 10]);
    core.log.extend_bytes = rng.pick(&[
        StepBytes {
            min: 4 << 10,
            max: 16 << 10,
        },
        StepBytes {
            min: 64 << 10,
            max: 1 << 20,
        },
    ]);
    core.log.reserve_bytes = core.log.extend_bytes;
    core.preallocation.limit_bytes = rng.pick(&[0, 256 << 10, 1 << 30]);
    core.preallocation.window_ms = rng.pick(&[1, 2_000]);
    core.group = group::Settings {
        snapshot_interval_bytes: rng.pick(&[1 << 10, 8 << 10, 16 << 20]),
        snapshot_part_bytes: rng.pick(&[200, 4 << 10]),
        initial_rebalance_delay_ms: rng.pick(&[0, 100]),
        ..group::Settings::default()
    };
    core
}
