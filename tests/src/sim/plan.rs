//! The configuration of a run, derived from its seed.

use corelog_engine::core_state::CoreSettings;
use corelog_engine::group;
use corelog_engine::metadata::{TimestampType, TopicSettings};

use super::batches::BatchSizes;
use super::control_plane::{BROKER, CORE};
use super::faults::DiskFaults;
use super::mutants::Mutant;
use super::rng::Rng;

/// The class of faults to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Crashes, torn and reordered writes, I/O errors and a full disk. No acknowledged data may be
    /// lost.
    Crash,
    /// Crash faults plus silent media faults: bit flips and lost or misdirected writes.
    Media,
}

/// Run options that are independent of the seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Keep the lines of the trace.
    pub keep_trace: bool,
    /// Run ten times as many events.
    pub is_long: bool,
    /// Overrides the mode derived from the seed.
    pub mode: Option<Mode>,
    /// The mutant to enable.
    pub mutant: Option<Mutant>,
}

/// A topic to create.
#[derive(Clone, Debug)]
pub struct TopicPlan {
    /// Topic name, reused when the topic is recreated.
    pub name: &'static str,
    /// Partition count.
    pub partitions: u32,
    /// Topic settings.
    pub settings: TopicSettings,
}

/// The settings, workload and fault rates of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The class of faults to inject.
    pub mode: Mode,
    /// Length of the safety phase, in core steps.
    pub steps: u64,
    /// User topics.
    pub topics: Vec<TopicPlan>,
    /// Settings of the offsets topic.
    pub offsets_topic: TopicSettings,
    /// Partition count of the offsets topic.
    pub offsets_partitions: u32,
    /// Core settings.
    pub core: CoreSettings,
    /// The mutant, which stays active in both phases.
    pub mutant: Option<Mutant>,
    /// Disk fault rates during the safety phase.
    pub faults: DiskFaults,
    /// Maximum pause between client actions, in microseconds.
    pub client_pause_us: u64,
    /// Maximum disk latency, in microseconds.
    pub disk_latency_us: u64,
    /// Maximum delivery delay of a metadata record, in microseconds.
    pub metadata_delay_us: u64,
    /// Mean number of core steps between process exits.
    pub incarnation_steps: u64,
    /// One in N process exits is a clean shutdown.
    pub clean_stop_one_in: u64,
    /// Stored data is corrupted after one in N events.
    pub corruption_one_in: u64,
    /// The disk fills up temporarily after one in N events.
    pub full_one_in: u64,
    /// The wall clock steps after one in N events.
    pub wall_step_one_in: u64,
    /// A topic is deleted, recreated or altered after one in N events.
    pub admin_one_in: u64,
    /// Batch size distribution.
    pub sizes: BatchSizes,
    /// Numbers of idempotent producers, non-idempotent producers, consumers and group members.
    pub clients: (u64, u64, u64, u64),
}

const TOPIC_NAMES: [&str; 3] = ["orders", "events", "clicks"];

impl Plan {
    /// Generates a random plan.
    pub fn new(options: &Options, rng: &mut Rng) -> Self {
        let random_mode = if rng.one_in(3) {
            Mode::Media
        } else {
            Mode::Crash
        };
        let mode = options.mode.unwrap_or(random_mode);
        let is_media = mode == Mode::Media;
        let pick_if = |rng: &mut Rng, enabled: bool, choices: &[u64]| {
            if enabled { rng.pick(choices) } else { 0 }
        };
        let has_failures = rng.one_in(3);
        let faults = DiskFaults {
            failed_one_in: pick_if(rng, has_failures, &[30, 100, 300]),
            failed_read_one_in: pick_if(rng, is_media, &[0, 50, 200]),
            lost_one_in: pick_if(rng, is_media, &[0, 20, 100]),
            misdirected_one_in: pick_if(rng, is_media, &[0, 20, 100]),
        };
        let has_full = rng.one_in(4);
        let has_admin = rng.one_in(3);
        let topics = TOPIC_NAMES[..rng.between(1, 3) as usize].iter();
        let steps = rng.between(150, 700) * if options.is_long { 10 } else { 1 };
        Self {
            mode,
            steps,
            topics: topics.map(|name| topic(name, rng)).collect(),
            offsets_topic: TopicSettings {
                retention_ms: None,
                segment_bytes: rng.pick(&[16 << 10, 64 << 10]),
                ..TopicSettings::default()
            },
            offsets_partitions: rng.between(1, 2) as u32,
            core: core_settings(rng),
            mutant: options.mutant,
            faults,
            client_pause_us: rng.pick(&[4_000, 20_000, 100_000, 400_000]),
            disk_latency_us: rng.pick(&[500, 5_000, 30_000, 100_000]),
            metadata_delay_us: rng.pick(&[1_000, 30_000, 500_000]),
            incarnation_steps: rng.pick(&[25, 60, 150, 400]),
            clean_stop_one_in: rng.pick(&[2, 4, 0]),
            corruption_one_in: pick_if(rng, is_media, &[0, 60, 200]),
            full_one_in: pick_if(rng, has_full, &[60, 200]),
            wall_step_one_in: rng.pick(&[0, 50, 200]),
            admin_one_in: pick_if(rng, has_admin, &[30, 100]),
            sizes: BatchSizes {
                large_one_in: rng.pick(&[0, 6, 30]),
                block_one_in: 4,
                is_compressed: true,
            },
            clients: (
                rng.between(1, 4),
                rng.between(0, 2),
                rng.between(1, 3),
                rng.pick(&[0, 2, 4]),
            ),
        }
    }
}

fn topic(name: &'static str, rng: &mut Rng) -> TopicPlan {
    let uses_append_time = rng.one_in(6);
    TopicPlan {
        name,
        partitions: rng.between(1, 3) as u32,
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

fn core_settings(rng: &mut Rng) -> CoreSettings {
    let mut core = CoreSettings::new(BROKER, CORE);
    core.memory_bytes = rng.pick(&[1 << 20, 16 << 20]);
    core.tail_cache_bytes = rng.pick(&[0, 8 << 10, 256 << 10]);
    core.log.checkpoint_bytes = rng.pick(&[4 << 10, 32 << 10, 256 << 10]);
    core.log.writes_in_flight_max = rng.pick(&[1, 2, 4]);
    core.log.write_bytes_max = rng.pick(&[4 << 10, 16 << 10, 8 << 20]);
    core.log.parallel_bytes_min = rng.pick(&[1, 4 << 10, 64 << 10]);
    core.log.extend_below_bytes = rng.pick(&[0, 16 << 10, 512 << 10]);
    core.log.extend_bytes = rng.pick(&[(4 << 10, 16 << 10), (64 << 10, 1 << 20)]);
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
