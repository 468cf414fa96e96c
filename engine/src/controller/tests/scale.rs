//! The control plane of 30 brokers with 32 cores each. The cluster has 100,000 partitions under
//! `./test --long`, and 3,000 otherwise. Each step prints its cost, which `--nocapture` shows.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::world::World;
use crate::controller::{
    ControllerSettings, ReplicaLimits, TopicDefaults, TopicRequest, create_topic,
    replication_factor,
};
use crate::ids::BrokerId;
use crate::metadata::{Broker, Config, Image, MetadataRecord, Partition};
use crate::tenant::DEFAULT_TENANT;
use crate::tests::metadata::apply_all;

const BROKERS: u32 = 30;
const ZONES: [&str; 3] = ["a", "b", "c"];
const SMALL_TOPIC_PARTITIONS: usize = 100;
const RECORD_BYTES_MAX: usize = 1 << 20;

/// What a step added to the metadata log.
#[derive(Debug, Default)]
struct Cost {
    /// The log entries that the controller proposed.
    entries: usize,
    elections: usize,
    bytes: usize,
}

/// Performs `action`, and runs until the cluster is stable and `done` holds.
fn step(
    world: &mut World,
    name: &str,
    action: impl FnOnce(&mut World),
    done: impl Fn(&World) -> bool,
) -> Cost {
    let first = world.records.len();
    let proposals = world.proposals;
    let started_ms = world.now_ms;
    action(world);
    let is_stable = |world: &World| {
        world.image.partitions().all(|(id, partition)| {
            partition.established_epoch == partition.leader_epoch && world.leader(id).is_some()
        })
    };
    while !(done(world) && is_stable(world)) {
        assert!(world.now_ms < started_ms + 600_000, "{name} did not finish");
        world.run(500);
    }
    let mut cost = Cost {
        entries: world.proposals - proposals,
        ..Cost::default()
    };
    for record in &world.records[first..] {
        let bytes = record.encode().len();
        assert!(bytes <= RECORD_BYTES_MAX, "{name}: record of {bytes} bytes");
        cost.bytes += bytes;
        if let MetadataRecord::ElectionsStarted(elections) = record {
            cost.elections += elections.len();
        }
    }
    std::println!(
        "{name}: {cost:?} in {} simulated ms",
        world.now_ms - started_ms
    );
    cost
}

pub(super) fn cluster(brokers: u32, cores: u16) -> World {
    let settings = ControllerSettings {
        balance_after_ms: 5_000,
        config: Config {
            replica_replacement_delay_ms: 20_000,
            ..Config::default()
        },
        ..ControllerSettings::default()
    };
    let mut world = World::with_settings(&[], settings);
    world.cores = cores;
    world.changed = Some(Default::default());
    for (broker, zone) in (1..=brokers).zip(ZONES.into_iter().cycle()) {
        world.start_in_zone(BrokerId(broker), zone);
    }
    world.run(2_000);
    world
}

pub(super) fn create(world: &mut World, index: usize, partitions: usize) {
    create_with_factor(world, index, partitions, 3);
}

fn create_with_factor(world: &mut World, index: usize, partitions: usize, replication_factor: i16) {
    let request = TopicRequest {
        tenant: DEFAULT_TENANT.into(),
        name: alloc::format!("topic-{index}"),
        partitions: partitions as i32,
        replication_factor,
        ..TopicRequest::default()
    };
    let image = core::mem::take(&mut world.image);
    let defaults = TopicDefaults::default();
    let ids = &mut || world.next_id();
    let plan = create_topic(&image, &request, &defaults, ids);
    world.image = image;
    world.append(plan.unwrap().records);
    world.run(10);
}

/// Restarts a broker, and lets its replicas catch up.
fn restart(world: &mut World, broker: u32) {
    world.start(broker);
    let ids = Vec::from_iter(
        world
            .image
            .replicas_on(BrokerId(broker))
            .map(|hosted| hosted.id),
    );
    ids.into_iter().for_each(|id| world.mark_changed(id));
}

/// The lowest and the highest count.
fn range(counts: impl Iterator<Item = u32>) -> (u32, u32) {
    counts.fold((u32::MAX, 0), |(min, max), count| {
        (min.min(count), max.max(count))
    })
}

fn range_by_broker(world: &World, count: fn(&Broker) -> u32) -> (u32, u32) {
    range(
        world
            .running
            .keys()
            .map(|id| count(world.image.broker(*id).unwrap())),
    )
}

/// The range of the leader counts of all cores of the cluster.
fn leaders_per_core(world: &World) -> (u32, u32) {
    let mut counts = BTreeMap::new();
    for broker in world.running.keys() {
        counts.extend((0..world.cores).map(|core| ((*broker, core), 0)));
    }
    for (_, partition) in world.image.partitions() {
        let leader = partition.replica_on(partition.leader).unwrap();
        *counts.get_mut(&(leader.broker, leader.core.0)).unwrap() += 1;
    }
    range(counts.into_values())
}

fn are_leaders_balanced(world: &World) -> bool {
    let (min, max) = range_by_broker(world, Broker::leader_count);
    max - min <= 4 + max / 10
}

fn partition_count() -> usize {
    let is_long = std::env::var("CORELOG_LONG").is_ok_and(|flag| flag == "1");
    if is_long { 100_000 } else { 3_000 }
}

#[test]
fn all_topics_can_be_raised_at_once_if_their_replicas_fit_exactly() {
    let partitions = partition_count();
    let world = &mut cluster(BROKERS, 32);
    for index in 0..partitions / SMALL_TOPIC_PARTITIONS {
        create_with_factor(world, index, SMALL_TOPIC_PARTITIONS, 1);
    }
    // Each broker will hold a tenth of the partitions, and a tenth of its limit is reserved.
    let limits = |lacking: u32| ReplicaLimits {
        partitions_per_broker_max: partitions as u32 / 9 - lacking,
        ..ReplicaLimits::default()
    };
    let topics = Vec::from_iter(world.image.topics().map(|topic| topic.id));
    for topic in &topics {
        let records = replication_factor::request(&world.image, *topic, 3, limits(0));
        apply_all(&mut world.image, &records.unwrap());
    }
    let error = replication_factor::request(&world.image, topics[0], 3, limits(1)).unwrap_err();
    assert!(error.to_string().contains(" 30 replicas"), "{error}");
}

#[test]
fn control_plane_cost_is_proportional_to_the_affected_partitions() {
    let partitions = partition_count();
    let world = &mut cluster(BROKERS, 32);

    // One topic has a tenth of the partitions.
    let create_all = |world: &mut World| {
        create(world, 0, partitions / 10);
        for index in 1..=partitions * 9 / 10 / SMALL_TOPIC_PARTITIONS {
            create(world, index, SMALL_TOPIC_PARTITIONS);
        }
    };
    let cost = step(world, "creation", create_all, |_| true);
    assert_eq!((cost.entries, cost.elections), (0, 0));
    assert!(cost.bytes <= 350 * partitions);
    let (min, max) = range_by_broker(world, Broker::replica_count);
    assert!(max - min <= 1, "{min} to {max} replicas per broker");
    let (min, max) = range_by_broker(world, Broker::leader_count);
    assert!(max - min <= 2, "{min} to {max} leaders per broker");
    let cores = world
        .image
        .brokers()
        .flat_map(|broker| broker.1.replicas_per_core());
    let (min, max) = range(cores.copied());
    assert!(max - min <= 1, "{min} to {max} replicas per core");
    let (min, max) = leaders_per_core(world);
    std::println!("{min} to {max} leaders per core");
    assert!(max - min <= 4 + max / 4);

    let snapshot = world.image.encode_snapshot();
    std::println!("snapshot: {} bytes", snapshot.len());
    assert!(snapshot.len() <= 200 * partitions);
    assert!(Image::decode_snapshot(&snapshot).unwrap() == world.image);

    let fail_over = |world: &mut World| {
        world.set_active(0, false);
        world.set_active(0, true);
        world.run(12_000);
    };
    assert_eq!(step(world, "new controller", fail_over, |_| true).bytes, 0);

    let zone = Vec::from_iter((1..=BROKERS).step_by(ZONES.len()));
    for (name, brokers) in [("broker", &[2][..]), ("zone", &zone)] {
        let leaders = |id: &u32| world.image.broker(BrokerId(*id)).unwrap().leader_count();
        let led = brokers.iter().map(leaders).sum::<u32>() as usize;
        let kill = |world: &mut World| brokers.iter().for_each(|broker| world.kill(*broker, false));
        let cost = step(world, &alloc::format!("{name} failure"), kill, |_| true);
        assert_eq!(cost.elections, led);
        assert!(cost.entries <= 6 + led / 500 && cost.bytes <= 200 * led);
        // The other two replicas share the leaders equally.
        let (_, max) = range_by_broker(world, Broker::leader_count);
        assert!(max as usize <= partitions / BROKERS as usize * 8 / 5);

        let start = |world: &mut World| brokers.iter().for_each(|broker| restart(world, *broker));
        let cost = step(
            world,
            &alloc::format!("{name} return"),
            start,
            are_leaders_balanced,
        );
        assert!(cost.elections <= led * 11 / 10);
        // The last moves finish before the next failure.
        world.run(30_000);
    }

    let broker = |world: &World| world.image.broker(BrokerId(3)).unwrap().clone();
    let replicas = broker(world).replica_count();
    let led = broker(world).leader_count();
    let is_replaced = |world: &World| broker(world).replica_count() == 0;
    let cost = step(
        world,
        "replacement",
        |world| world.kill(3, true),
        is_replaced,
    );
    assert!(cost.elections <= (replicas + 3 * led) as usize);
    assert!(cost.entries <= 4 * replicas as usize);
    let (_, max) = range_by_broker(world, Broker::replica_count);
    assert!(max <= replicas * 10 / 9 + 3, "{max} replicas on one broker");
}

#[test]
fn leaders_use_all_cores_if_the_replication_factor_divides_their_number() {
    for cores in [3, 6, 12] {
        let world = &mut cluster(3, cores);
        create(world, 0, 30 * usize::from(cores));
        let (min, max) = leaders_per_core(world);
        assert!(
            max - min <= 4,
            "{min} to {max} leaders on each of {cores} cores"
        );
    }
}

/// The share of the partitions whose replicas have different core indexes, in percent.
fn unaligned_percent(world: &World) -> usize {
    let is_unaligned = |partition: &Partition| {
        let replicas = &partition.replicas;
        replicas
            .iter()
            .any(|replica| replica.core != replicas[0].core)
    };
    let partitions = || world.image.partitions().map(|(_, partition)| partition);
    100 * partitions()
        .filter(|partition| is_unaligned(partition))
        .count()
        / partitions().count()
}

#[test]
fn replicas_keep_their_core_index_so_that_links_do_not_multiply() {
    let world = &mut cluster(3, 8);
    // A topic with one replica makes the counts of the brokers differ.
    world.create_topic("single", &[&[1], &[1], &[1], &[2]]);
    create(world, 0, 400);
    assert!(
        unaligned_percent(world) <= 10,
        "{}% after the creation",
        unaligned_percent(world)
    );

    world.start_in_zone(BrokerId(4), "c");
    let is_replaced = |world: &World| world.image.broker(BrokerId(3)).unwrap().replica_count() == 0;
    step(
        world,
        "replacement",
        |world| world.kill(3, true),
        is_replaced,
    );
    assert!(
        unaligned_percent(world) <= 10,
        "{}% after a replacement",
        unaligned_percent(world)
    );

    world.cores = 12;
    for broker in [1, 2, 4] {
        world.kill(broker, true);
        step(
            world,
            "more cores",
            |world| restart(world, broker),
            |_| true,
        );
        let cores = world
            .image
            .broker(BrokerId(broker))
            .unwrap()
            .replicas_per_core();
        let (min, max) = range(cores.iter().copied());
        assert!(max <= min * 3 / 2, "{min} to {max} replicas per core");
    }
    assert!(
        unaligned_percent(world) <= 10,
        "{}% with more cores",
        unaligned_percent(world)
    );
}
