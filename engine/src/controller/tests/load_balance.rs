//! Leader balancing, replica balancing and core placement by measured load.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::world::World;
use crate::controller::{ControllerEvent, TopicDefaults, TopicRequest, create_topic};
use crate::ids::{BrokerId, PartitionId};
use crate::load::{BrokerLoad, ClusterLoad, FollowerLoad, ReplicaLoad, ReportedRole};
use crate::partition::protocol::ControlRequest;
use crate::tenant::DEFAULT_TENANT;

const MB: u64 = 1_000_000;

/// Three brokers. Broker `1 + i % 3` leads partition `i`.
fn cluster(partitions: usize) -> (World, Vec<PartitionId>) {
    let mut world = World::new(&["a", "b", "c"]);
    let orders = [&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2]];
    let assignments = Vec::from_iter(orders.into_iter().cycle().take(partitions));
    let ids = world.create_topic("orders", &assignments);
    let mut cluster = (world, ids);
    // Brokers accept leaders after a minute.
    run(&mut cluster, 61, |_| 0);
    cluster
}

/// Runs with the given load for each partition index, reported with up to 5% of noise. Returns the
/// number of leader changes and each broker's load at the end.
fn run(
    (world, ids): &mut (World, Vec<PartitionId>),
    seconds: u64,
    load: impl Fn(usize) -> u64,
) -> (u32, [u64; 3]) {
    let epochs = |world: &World| {
        ids.iter()
            .map(|id| world.partition(*id).leader_epoch.0)
            .sum()
    };
    let before: u32 = epochs(world);
    let mut led = [0; 3];
    let mut requests = world.requests.len();
    let mut active_until = 3;
    for second in 0..seconds {
        if core::mem::replace(&mut requests, world.requests.len()) != requests {
            active_until = second + 3;
        }
        // Simulating the replicas is slow, and necessary only during a leader change.
        world.is_scripted = second >= active_until;
        world.tick_ms = if world.is_scripted { 500 } else { 100 };
        let noise = Vec::from_iter(ids.iter().map(|_| 95 + world.random(11)));
        let reports = world.running.keys().map(|&broker| {
            let replicas = ids.iter().enumerate().map(|(index, &id)| {
                let is_led = world.leader(id) == Some(broker);
                ReplicaLoad {
                    partition: id,
                    load: load(index) * noise[index] / 100,
                    role: if is_led {
                        ReportedRole::Leader
                    } else {
                        ReportedRole::Other
                    },
                }
            });
            (broker, BrokerLoad::of_core(replicas))
        });
        let reports = ClusterLoad::from_iter(reports);
        led = [1, 2, 3].map(|id| reports.get(&BrokerId(id)).map_or(0, |report| report.led));
        world.step(0, ControllerEvent::Load(reports));
        world.run(1_000);
    }
    (epochs(world) - before, led)
}

/// Broker 1 initially leads all busy partitions.
fn skewed(load: u64) -> impl Fn(usize) -> u64 {
    move |index| load * u64::from(index.is_multiple_of(3))
}

#[test]
fn sustained_load_is_spread_and_idle_partitions_restore_the_counts() {
    let mut cluster = cluster(18);
    assert_eq!(run(&mut cluster, 55, skewed(10 * MB)).0, 0);
    let (_, led) = run(&mut cluster, 60, skewed(10 * MB));
    assert!(
        led.iter().all(|load| load.abs_diff(20 * MB) < 2 * MB),
        "{led:?}"
    );
    for (_, broker) in cluster.0.image.brokers() {
        assert!((5..=7).contains(&broker.leader_count()));
    }
    assert_eq!(run(&mut cluster, 700, skewed(10 * MB)).0, 0);
}

#[test]
fn light_brief_and_indivisible_loads_move_nothing() {
    let mut cluster = cluster(9);
    assert_eq!(run(&mut cluster, 100, skewed(MB / 4)).0, 0);
    for _ in 0..3 {
        assert_eq!(run(&mut cluster, 45, skewed(50 * MB)).0, 0);
        assert_eq!(run(&mut cluster, 15, skewed(0)).0, 0);
    }
    let one_hot_partition = |index| 50 * MB * u64::from(index == 0);
    assert_eq!(run(&mut cluster, 100, one_hot_partition).0, 0);
}

#[test]
fn leader_counts_do_not_undo_a_move_for_load() {
    let mut cluster = cluster(9);
    let load = |index| if index == 0 { 50 * MB } else { 2 * MB };
    assert_eq!(run(&mut cluster, 100, load).0, 2);
    assert_eq!(
        cluster.0.image.broker(BrokerId(1)).unwrap().leader_count(),
        1
    );
    assert_eq!(run(&mut cluster, 700, load).0, 0);
}

#[test]
fn busy_leaders_return_to_a_restarted_broker() {
    let mut cluster = cluster(12);
    cluster.0.kill(1, true);
    run(&mut cluster, 10, |_| 5 * MB);
    cluster.0.start(1);
    assert_eq!(run(&mut cluster, 55, |_| 5 * MB).1[0], 0);
    let (moves, led) = run(&mut cluster, 100, |_| 5 * MB);
    assert!(moves == 4 && led[0] > 18 * MB, "{moves} {led:?}");
}

#[test]
fn random_loads_converge() {
    for seed in 0..6 {
        let mut cluster = cluster(12);
        cluster.0.set_seed(seed);
        let loads = Vec::from_iter((0..12).map(|_| cluster.0.random(4).pow(3) * MB));
        let (moves, _) = run(&mut cluster, 800, |index| loads[index]);
        let (later, led) = run(&mut cluster, 700, |index| loads[index]);
        assert!(
            moves <= 12 && later == 0,
            "seed {seed}: {moves} {later} {led:?}"
        );
    }
}

#[test]
fn new_partitions_prefer_idle_cores_within_a_bound() {
    let mut world = World::new(&["a", "b", "c"]);
    // Returns how many of the new partitions are on each core.
    let mut create = |partitions, cores: [u64; 2]| {
        let load = BrokerLoad {
            cores: cores.into(),
            ..BrokerLoad::default()
        };
        let defaults = TopicDefaults {
            load: ClusterLoad::from([1, 2, 3].map(|id| (BrokerId(id), load.clone()))),
            ..TopicDefaults::default()
        };
        let request = TopicRequest {
            tenant: DEFAULT_TENANT.to_string(),
            name: world.counter.to_string(),
            partitions,
            replication_factor: -1,
            ..TopicRequest::default()
        };
        let image = world.image.clone();
        let mut id = || world.next_id();
        let plan = create_topic(&image, &request, &defaults, &mut id).unwrap();
        world.append(plan.records);
        let mut counts = [0; 2];
        for partition in &world.image.topic(plan.topic).unwrap().partitions {
            let core = partition.replicas[0].core;
            assert!(
                partition
                    .replicas
                    .iter()
                    .all(|replica| replica.core == core)
            );
            counts[usize::from(core.0)] += 1;
        }
        counts
    };
    assert_eq!(create(4, [20 * MB, 18 * MB]), [2, 2]);
    assert_eq!(create(1, [20 * MB, 0]), [0, 1]);
    assert_eq!(create(10, [20 * MB, 0]), [5, 5]);
    let on_busy_core: u32 = (0..40).map(|_| create(1, [20 * MB, 0])[0]).sum();
    assert!((10..20).contains(&on_busy_core), "{on_busy_core}");
}

#[test]
fn saturated_broker_gets_no_further_leaders() {
    let (mut world, ids) = cluster(36);
    world.is_scripted = false;
    world.tick_ms = 100;
    for _ in 0..40 {
        let reports = [1, 2, 3].map(BrokerId).map(|broker| {
            let is_led = |id: &&PartitionId| world.leader(**id) == Some(broker);
            let led = ids.iter().filter(is_led);
            let load = if broker.0 == 3 {
                40 * MB / led.clone().count() as u64
            } else {
                10 * MB
            };
            let leaders = led.map(|&partition| ReplicaLoad {
                partition,
                load,
                role: ReportedRole::Leader,
            });
            (broker, BrokerLoad::of_core(leaders))
        });
        world.step(0, ControllerEvent::Load(reports.into()));
        world.run(5_000);
    }
    let leaders = world.image.broker(BrokerId(3)).unwrap().leader_count();
    assert!((13..=16).contains(&leaders), "{leaders}");
}

/// Reports `load` for each replica of `ids`, on the core that the image assigns, for `seconds`.
fn report_replicas(world: &mut World, ids: &[PartitionId], seconds: u64) {
    for _ in 0..seconds / 5 {
        let reports = world.running.keys().map(|&broker| {
            let mut report = BrokerLoad {
                cores: [0; 2].into(),
                ..BrokerLoad::default()
            };
            for &partition in ids {
                let Some(replica) = world.image.replica(partition, broker) else {
                    continue;
                };
                report.cores[usize::from(replica.core.0)] += 10 * MB;
                let follower = FollowerLoad {
                    partition,
                    load: 10 * MB,
                };
                report
                    .followers
                    .extend((world.leader(partition) != Some(broker)).then_some(follower));
            }
            (broker, report)
        });
        let reports = reports.collect();
        world.step(0, ControllerEvent::Load(reports));
        world.run(5_000);
    }
}

#[test]
fn follower_moves_off_a_busy_core_while_all_replicas_are_up() {
    let (mut world, ids) = cluster(6);
    let moves = |world: &World| {
        let requests = world.requests.iter();
        requests
            .filter(|request| matches!(request, ControlRequest::MoveToCore(_)))
            .count()
    };
    let busy = [ids[0], ids[2]];
    assert_eq!(
        busy.map(|id| world.partition(id).replicas[0].core.0),
        [0, 0]
    );
    report_replicas(&mut world, &ids[..2], 90);
    report_replicas(&mut world, &busy[..1], 90);
    report_replicas(&mut world, &busy, 50);
    assert_eq!(moves(&world), 0);
    // Three brokers could move one, but a partition has one move at a time.
    report_replicas(&mut world, &busy, 25);
    assert_eq!(moves(&world), 2);
    world.kill(2, true);
    report_replicas(&mut world, &busy, 150);
    assert_eq!(moves(&world), 2);
}
