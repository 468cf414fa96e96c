//! Topics with default settings over weeks, on small drives. Groups of every kind come and go, while settings change, the topic
//! grows and brokers crash.
//!
//! A run is a sequence of *rounds*. In each, the clients act for a few seconds, and all clocks then jump ahead by hours.

mod consumers;
mod drives;
mod workers;

use std::collections::BTreeMap;

use corelog_engine::controller::TopicChange;
use corelog_engine::disk::DiskLevel;
use corelog_engine::group;
use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::{OFFSETS_TOPIC, TopicSettings};
use corelog_engine::request::{Request, Response};

use self::consumers::{Consumer, Protocol};
use self::drives::SmallDrives;
use self::workers::{Behavior, Workers};
use super::Scenario;
use crate::cluster::clients::SCENARIO_CLIENT;
use crate::cluster::combined::SOURCE_TOPIC;
use crate::cluster::plan::{Plan, topic};
use crate::cluster::world::World;
use crate::violation::{CheckResult, Violation, ensure};

/// The promise of `docs/retention.md`.
pub const NOTHING_LOST: &str =
    "a group has processed each message, can still get it, or was abandoned and gave way";

/// The promise to the other topics of a drive.
pub const DRIVE_SPARED: &str = "the messages of a failing group do not fill a drive";

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "weeks-on-one-broker",
        description: "groups stop, fail and return for a month, on a small drive",
        variants: 1,
        plan: || plan(&["a"]),
        run: run_for_weeks,
    },
    Scenario {
        name: "weeks-in-three-zones",
        description: "the same with replicas, of which some have small drives",
        variants: 1,
        plan: || plan(&["a", "b", "c"]),
        run: run_for_weeks,
    },
    Scenario {
        name: "failing-group-on-small-drive",
        description: "a group rejects, fails or defers every message until publishes stop, and is then repaired",
        variants: 3,
        plan: || plan(&["a", "b", "c"]),
        run: fail_everything,
    },
];

const HOUR_US: u64 = 3_600_000_000;
const DAY_US: u64 = 24 * HOUR_US;

const RUN_DAYS: u64 = 30;
const PARTITIONS_MAX: u32 = 3;
const VALUE_BYTES: usize = 600;

/// The interval at which the drives are measured and [`NOTHING_LOST`] is checked, in milliseconds.
const CHECK_MS: u64 = 500;

fn plan(zones: &[&'static str]) -> Plan {
    let mut source = topic(SOURCE_TOPIC, 1, zones.len());
    source.settings.retention_ms = TopicSettings::default().retention_ms;
    let mut plan = Plan {
        zones: zones.to_vec(),
        topics: vec![source],
        offsets_topic: Some(topic(OFFSETS_TOPIC, 1, zones.len())),
        ..Plan::fault_free()
    };
    plan.core.group = group::Settings {
        // A jump can restart the coordinators, which would then never expire anything.
        expiry_grace_ms: 1_000,
        snapshot_interval_bytes: 4 << 10,
        ..group::Settings::default()
    };
    // These sizes have about the same ratio to the drives as the defaults have to a gigabyte.
    let share = &mut plan.core.share;
    share.set_aside_bytes_min = 4 << 10;
    share.snapshot_bytes = 4 << 10;
    share.ready_messages = 4;
    share.scan_records = 4;
    share.redriven_ready_max = 4;
    plan
}

/// The topic and the drives, as the groups of a run see them.
#[derive(Debug)]
struct Site<'a> {
    world: &'a mut World,
    drives: SmallDrives,
    /// For each partition, the time at which it had these end offsets before a publish.
    published_us: BTreeMap<PartitionId, BTreeMap<u64, u64>>,
    /// The total length of the jumps.
    jumped_us: u64,
    /// When a drive was last nearly low, without the jumps.
    short_at_us: Option<u64>,
}

impl<'a> Site<'a> {
    fn new(world: &'a mut World) -> Result<Self, Violation> {
        let mut site = Self {
            drives: SmallDrives::new(world),
            world,
            published_us: BTreeMap::new(),
            jumped_us: 0,
            short_at_us: None,
        };
        site.run_for_ms(2_000)?;
        Ok(site)
    }

    fn run_for_ms(&mut self, ms: u64) -> CheckResult {
        for _ in 0..ms.div_ceil(CHECK_MS) {
            self.measure()?;
            self.world.run_for_ms(CHECK_MS)?;
        }
        self.measure()
    }

    fn measure(&mut self) -> CheckResult {
        let was_short = self.drives.is_short();
        self.drives.measure(self.world)?;
        if was_short || self.drives.is_short() {
            self.short_at_us = Some(self.world.now_us - self.jumped_us);
        }
        Ok(())
    }

    /// Whether a shortage of space can have caused what has happened in the current round.
    fn was_short_of_space(&self) -> bool {
        const ROUND_US_MAX: u64 = 15_000_000;
        let now_us = self.world.now_us - self.jumped_us;
        (self.short_at_us).is_some_and(|at_us| now_us - at_us <= ROUND_US_MAX)
    }

    /// Moves all clocks ahead, and lets the brokers renew their sessions and apply retention.
    fn jump(&mut self, us: u64) -> CheckResult {
        self.world.now_us += us;
        self.jumped_us += us;
        self.run_for_ms(4_000)
    }

    /// Publishes single messages until one is refused, and returns whether all were stored.
    fn publish(&mut self, count: u64) -> Result<bool, Violation> {
        for _ in 0..count {
            let world = &mut *self.world;
            let partitions = world.source_partitions();
            let partition = world.rng.pick(&partitions);
            let end = world.invariants.committed_end(partition);
            let times = self.published_us.entry(partition).or_default();
            times.insert(end, world.now_us);

            let key = format!("{}-{}", partition.partition, world.rng.below(40));
            let batch = super::delivery::record(world, &key, Some(&".".repeat(VALUE_BYTES)), None);
            let sent = world.ledger.register_batch(partition, batch);
            let Some(route) = world.route(partition) else {
                return Ok(false);
            };
            let id = world.publish(SCENARIO_CLIENT, partition, route, &[sent]);
            if world.await_response(id)?.is_none() {
                return Ok(false);
            }
        }
        self.measure().map(|()| true)
    }

    /// The time since the publish of a message.
    fn age_us(&self, partition: PartitionId, offset: u64) -> u64 {
        let times = self.published_us.get(&partition);
        let publish = times.and_then(|times| times.range(..=offset).next_back());
        publish.map_or(0, |(_, at_us)| self.world.now_us - at_us)
    }

    fn log_start(&self, partition: PartitionId) -> u64 {
        let replicas = self.world.brokers.iter();
        let replicas = replicas.filter_map(|broker| broker.replica(partition));
        let starts = replicas.map(|(_, replica, _)| replica.log().start().get());
        starts.max().unwrap_or(0)
    }

    /// Repeats a request until it succeeds, because its partition may be electing a leader or replaying its log.
    fn ask(&mut self, partition: PartitionId, request: &Request) -> Result<Response, Violation> {
        const ATTEMPTS_MAX: u32 = 60;
        for _ in 0..ATTEMPTS_MAX {
            match self.world.ask(partition, request.clone())? {
                Some(response) => return Ok(response),
                None => self.run_for_ms(CHECK_MS)?,
            }
        }
        let details = format!("{request:?} keeps failing; {}", self.world.describe_state());
        Err(Violation::new("every scenario step completes", details))
    }

    /// Sometimes keeps or lengthens the retention, adds a partition, or crashes a broker.
    fn disturb(&mut self) -> CheckResult {
        let world = &mut *self.world;
        let partitions = world.source_partitions();
        let count = partitions.len() as u32;
        match world.rng.below(12) {
            0 | 1 => {
                let topic = world.topic_named(SOURCE_TOPIC);
                let current_ms = topic.and_then(|topic| topic.settings.retention_ms);
                let added_ms = world.rng.pick(&[0, 0, DAY_US / 2_000]);
                let retention_ms = (current_ms.unwrap_or(0) + added_ms).to_string();
                let is_changed = world.change_setting(partitions[0], "retention.ms", retention_ms);
                world.expect(is_changed, "the retention changes")?;
            }
            2 if count < PARTITIONS_MAX => {
                let is_grown = world.request_change(&TopicChange {
                    topic: partitions[0].topic,
                    partitions: Some(count + 1),
                    ..TopicChange::default()
                });
                world.trace.cover_if(is_grown, "growth over weeks");
            }
            3 | 4 => {
                let brokers = world.broker_ids();
                let id = world.rng.pick(&brokers);
                world.kill(id);
            }
            _ => return Ok(()),
        }
        self.run_for_ms(3_000)
    }
}

fn run_for_weeks(world: &mut World, _: u64) -> CheckResult {
    let site = &mut Site::new(world)?;
    let mut consumers = [
        Consumer::new("billing", Protocol::Classic, site),
        Consumer::new("search", Protocol::Incremental, site),
        Consumer::new("export", Protocol::Assigned, site),
    ];
    let mut share_groups = vec![Workers::subscribe("ledger", site)?];
    while site.jumped_us < RUN_DAYS * DAY_US {
        if share_groups.len() == 1 && site.world.rng.one_in(10) {
            share_groups.push(Workers::subscribe("audit", site)?);
        }
        for consumer in &mut consumers {
            consumer.act(site)?;
        }
        for consumer in &mut consumers {
            consumer.check(site)?;
        }
        let count = site.world.rng.between(0, 24);
        let is_stored = site.publish(count)?;
        let is_refused = !is_stored && site.drives.is_short();
        site.world
            .trace
            .cover_if(is_refused, "publish refused for held data");
        for group in &mut share_groups {
            group.act(site)?;
        }
        site.disturb()?;
        for consumer in &mut consumers {
            consumer.check(site)?;
        }
        let hours = site.world.rng.between(4, 40);
        site.jump(hours * HOUR_US)?;
        for consumer in &mut consumers {
            consumer.check(site)?;
        }
    }
    for consumer in &mut consumers {
        consumer.catch_up(site)?;
    }
    for group in &mut share_groups {
        group.finish(site)?;
    }
    site.drives.enlarge();
    site.run_for_ms(5_000)
}

fn fail_everything(world: &mut World, variant: u64) -> CheckResult {
    let behavior = [Behavior::Rejects, Behavior::Fails, Behavior::Defers][variant as usize];
    let site = &mut Site::new(world)?;
    let mut group = Workers::subscribe("ledger", site)?;
    // Nothing else takes space, because the source deletes what the group has copied.
    for (name, value) in [("corelog.retention.wait", "true"), ("retention.ms", "1000")] {
        let source = site.world.source_partitions()[0];
        site.world.change_setting(source, name, value.into());
    }
    while site.publish(4)? {
        group.work(behavior, site)?;
        site.run_for_ms(CHECK_MS)?;
        let level = site.drives.worst_level();
        ensure(level == DiskLevel::Normal, DRIVE_SPARED, || {
            format!("a drive is {level:?}, and the topic still accepts publishes")
        })?;
    }
    let is_short = site.drives.is_short();
    site.world
        .expect(is_short, "publishes continue while there is space")?;
    group.finish(site)?;
    site.run_for_ms(6_000)?;
    let is_stored = site.publish(1)?;
    site.world.expect(is_stored, "publishes resume")?;
    site.drives.enlarge();
    site.run_for_ms(5_000)
}
