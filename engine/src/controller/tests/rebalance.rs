//! Rebalancing, the rates of copies, and raising a replication factor.

use alloc::string::ToString;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::scale::{cluster, create};
use super::world::World;
use crate::controller::{AdminCommand, ControllerEvent, RebalancePlan, Usage};
use crate::ids::{BrokerId, PartitionId, TopicId};
use crate::load::{BrokerLoad, ClusterSizes, DiskSpace, LogSize, LogSizes};
use crate::metadata::{Applied, ClusterConfigChange, Durability, MetadataRecord, RebalanceState};
use crate::partition::CopyThrottle;
use crate::partition::protocol::copy_pacer::CopyPacer;
use crate::time::Monotonic;

const MB: u64 = 1_000_000;
const DISK: DiskSpace = DiskSpace {
    capacity_bytes: 1 << 50,
    spare_bytes: 1 << 49,
    excess_bytes: 0,
};

/// The bytes and the load of a partition.
type Workload = fn(PartitionId) -> (u64, u64);

const UNIFORM: Workload = |_| (100 * MB, MB);

/// Sizes and loads that are independent, and differ by a factor of up to 400.
const SKEWED: Workload = |id| {
    let draw = |salt: u64| {
        let seed = (u128::from_be_bytes(id.topic.0) as u64) << 20 | u64::from(id.partition.0);
        let mixed = (seed + salt).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40) % 20 + 1
    };
    (draw(1).pow(2) * 10 * MB, draw(1 << 60).pow(2) * MB / 100)
};

fn sizes(world: &World, workload: Workload) -> ClusterSizes {
    let empty = LogSizes {
        disk: DISK,
        ..LogSizes::default()
    };
    let mut sizes = ClusterSizes::from_iter(world.running.keys().map(|id| (*id, empty.clone())));
    for (partition, state) in world.image.partitions() {
        let (bytes, load) = workload(partition);
        if let Some(report) = sizes.get_mut(&state.leader) {
            report.leaders.push(LogSize {
                partition,
                bytes,
                load,
            });
        }
    }
    sizes
}

fn run(world: &mut World, workload: Workload, seconds: u64) {
    world.tick_ms = 20;
    world.now_ms = world.now_ms.next_multiple_of(20);
    for _ in 0..seconds {
        if world.nodes[0].controller.log_sizes_interval_ms().is_some() {
            world.step(0, ControllerEvent::LogSizes(sizes(world, workload)));
        }
        world.run(1_000);
    }
}

pub(super) fn command(world: &mut World, command: AdminCommand) -> bool {
    let id = world.submit(command);
    world.run_until(5_000, |world| world.responses.contains_key(&id));
    world.responses[&id].is_ok()
}

fn finish(world: &mut World, workload: Workload) {
    let started_ms = world.now_ms;
    while world.image.rebalance() == RebalanceState::Running {
        assert!(
            world.now_ms < started_ms + 300_000,
            "the rebalance did not end"
        );
        run(world, workload, 1);
    }
}

/// A cluster whose topics were created on the first `old` brokers.
fn grown(old: u32, total: u32, topics: usize, partitions: usize) -> World {
    let mut world = cluster(old, 2);
    (0..topics).for_each(|index| create(&mut world, index, partitions));
    for id in old..total {
        world.start_in_zone(BrokerId(id + 1), ["a", "b", "c"][id as usize % 3]);
    }
    world.run(500);
    world
}

fn plan(world: &World, sizes: &ClusterSizes) -> RebalancePlan {
    plan_in_portions(world, sizes).0
}

/// Also returns the number of portions in which the model was built.
fn plan_in_portions(world: &World, sizes: &ClusterSizes) -> (RebalancePlan, usize) {
    let controller = &world.nodes[0].controller;
    let now = world.now().monotonic;
    let mut model = controller.rebalance_model(sizes, now).unwrap();
    let mut portions = 1;
    while !controller.advance_model(&mut model, now).unwrap() {
        portions += 1;
    }
    (model.into_planner().into_plan(), portions)
}

fn counts(world: &World) -> Vec<u32> {
    world
        .image
        .brokers()
        .map(|(_, broker)| broker.replica_count())
        .collect()
}

fn copies(world: &World) -> usize {
    world.count(|record| matches!(record, MetadataRecord::ReplicaAdded { .. }))
}

fn unreplicated(world: &World) -> Vec<TopicId> {
    world
        .image
        .unreplicated_topics()
        .map(|topic| topic.id)
        .collect()
}

fn reassign(world: &mut World, partition: PartitionId, brokers: [u32; 3]) {
    let replicas = brokers.map(BrokerId).into();
    assert!(command(
        world,
        AdminCommand::Reassign {
            partition,
            replicas,
            lowers_durability: false,
        }
    ));
}

fn amounts(usage: Usage) -> [u64; 3] {
    [usage.replicas, usage.bytes, usage.load]
}

/// Asserts that every broker ends within 10% of the mean, and returns what had to move for that.
fn assert_even(plan: &RebalancePlan) -> [u64; 3] {
    [0, 1, 2].map(|axis| {
        let after = Vec::from_iter(
            plan.brokers
                .values()
                .map(|broker| amounts(broker.after)[axis]),
        );
        let mean = after.iter().sum::<u64>() / after.len() as u64;
        assert!(
            after
                .iter()
                .all(|amount| amount.abs_diff(mean) <= mean / 10),
            "axis {axis}: {after:?}"
        );
        plan.brokers
            .values()
            .map(|broker| amounts(broker.before)[axis].saturating_sub(mean))
            .sum()
    })
}

pub(super) fn set_config(world: &mut World, broker: Option<u32>, key: &str, value: impl ToString) {
    let broker = broker.map(BrokerId);
    let values = vec![(key.into(), Some(value.to_string()))];
    world.append(vec![MetadataRecord::ClusterConfigChanged(
        ClusterConfigChange {
            broker,
            values,
            ..Default::default()
        },
    )]);
}

pub(super) fn set_topic_config(world: &mut World, topic: TopicId, key: &str, value: &str) {
    let current = world.image.topic(topic).unwrap();
    let (settings, _) = current
        .settings
        .with_configs(&[(key.into(), Some(value.into()))])
        .unwrap();
    world.append(vec![MetadataRecord::TopicChanged {
        topic,
        expected: current.tag(),
        settings,
        added: Vec::new(),
    }]);
}

#[test]
fn three_brokers_grow_to_six_automatically_and_shrink_again() {
    let world = &mut grown(3, 6, 3, 20);
    run(world, SKEWED, 4);
    assert_eq!(copies(world), 0);
    run(world, SKEWED, 4);
    finish(world, SKEWED);
    let moved = copies(world);
    assert!((81..=99).contains(&moved), "{moved} moves");
    let mut rest = plan(world, &sizes(world, SKEWED));
    rest.brokers
        .values_mut()
        .for_each(|broker| broker.after = broker.before);
    assert_even(&rest);
    run(world, SKEWED, 60);
    assert_eq!(copies(world), moved);
    for (id, broker) in world.image.brokers() {
        assert!((8..=12).contains(&broker.leader_count()), "{broker:?}");
        for topic in world.image.topics() {
            let hosted = topic
                .partitions
                .iter()
                .filter_map(|partition| partition.replica_on(id))
                .count();
            assert!((7..=13).contains(&hosted), "{hosted} replicas of a topic");
        }
    }

    for id in 4..=6 {
        assert!(command(world, AdminCommand::Decommission(BrokerId(id))));
    }
    run(world, SKEWED, 40);
    assert_eq!(
        (counts(world), copies(world)),
        (vec![60, 60, 60, 0, 0, 0], 2 * moved)
    );
}

#[test]
fn thirty_brokers_become_even_with_few_moves() {
    let is_long = std::env::var("CORELOG_LONG").is_ok_and(|flag| flag == "1");
    for old in [15, 27] {
        let world = &grown(old, 30, 20, if is_long { 5_000 } else { 150 });
        for workload in [UNIFORM, SKEWED] {
            let (plan, portions) = plan_in_portions(world, &sizes(world, workload));
            let partitions = world.image.partitions().count();
            // Three stages visit every partition. The replicas of one broker are sorted together, however many they are.
            let sorted = (3 * partitions).min(old as usize * 5_000);
            let portions_min = (3 * partitions + sorted) / 5_000;
            assert!(portions >= portions_min, "{portions} portions");
            let modelled = plan.brokers.values().map(|broker| broker.before.replicas);
            assert_eq!(modelled.sum::<u64>(), 3 * partitions as u64);
            let needed = assert_even(&plan);
            let moved = amounts(plan.total);
            std::println!("{old} to 30 brokers: moved {moved:?} of {needed:?}");
            assert!((0..2).all(|axis| moved[axis] <= needed[axis] * 11 / 10));
        }
    }
}

#[test]
fn new_controller_completes_the_rebalance_of_thirty_brokers() {
    let world = &mut grown(15, 30, 2, 150);
    assert!(command(world, AdminCommand::Rebalance));
    world.step(0, ControllerEvent::LogSizes(sizes(world, UNIFORM)));
    world.run_until(5_000, |world| copies(world) > 0);
    world.set_active(0, false);
    world.set_active(0, true);
    finish(world, UNIFORM);
    assert_eq!((counts(world), copies(world)), (vec![30; 30], 450));
}

#[test]
fn lasting_imbalance_of_bytes_or_load_is_evened_out_at_equal_counts() {
    let by_bytes: Workload = |id| (u64::from(id.partition.0 % 2) * 100 * MB, 0);
    let by_load: Workload = |id| (0, u64::from(id.partition.0 % 2) * MB);
    for workload in [by_bytes, by_load] {
        let world = &mut cluster(4, 2);
        let ids = world.create_topic("orders", &[&[1, 2, 3][..], &[4, 2, 3]].repeat(20));
        for (workload, seconds) in [(UNIFORM, 2), (workload, 40), (UNIFORM, 1), (workload, 40)] {
            run(world, workload, seconds);
        }
        assert_eq!(copies(world), 0);
        run(world, workload, 20);
        let heavy = ids
            .iter()
            .skip(1)
            .step_by(2)
            .filter_map(|id| world.image.replica(*id, BrokerId(1)))
            .count();
        assert!(
            (9..=11).contains(&heavy)
                && (18..=22).contains(&counts(world)[0])
                && copies(world) <= 20,
            "{heavy} {:?}",
            counts(world)
        );
    }
}

#[test]
fn plan_respects_pools_cordons_disk_space_and_capacity() {
    let world = &mut grown(3, 6, 1, 40);
    assert!(command(
        world,
        AdminCommand::SetPool {
            broker: BrokerId(4),
            pool: Some("gold".into())
        }
    ));
    assert!(command(
        world,
        AdminCommand::Cordon {
            broker: BrokerId(5),
            cordoned: true
        }
    ));
    let mut reports = sizes(world, UNIFORM);
    reports.get_mut(&BrokerId(6)).unwrap().disk.spare_bytes = 800 * MB;
    let moves = plan(world, &reports).moves;
    assert_eq!(
        Vec::from_iter(moves.iter().map(|planned| (planned.from.0, planned.to.0))),
        [(3, 6); 5]
    );

    world.cores = 6;
    world.start_in_zone(BrokerId(7), "b");
    world.run(500);
    assert!(
        world.nodes[0]
            .controller
            .rebalance_model(&reports, world.now().monotonic)
            .is_err()
    );
    let mut reports = sizes(world, UNIFORM);
    reports.get_mut(&BrokerId(7)).unwrap().disk.capacity_bytes *= 3;
    assert_eq!(
        plan(world, &reports).brokers[&BrokerId(7)].after.replicas,
        30
    );
}

#[test]
fn plan_leaves_the_reserve_for_dead_letters() {
    let world = &mut grown(3, 6, 1, 40);
    set_config(world, None, "partitions_per_broker_max", 10);
    world.run(500);
    let plan = plan(world, &sizes(world, UNIFORM));
    assert_eq!(plan.brokers[&BrokerId(4)].after.replicas, 9);
}

#[test]
fn cancel_withdraws_the_copies_and_suspends_automatic_rebalancing() {
    let world = &mut grown(3, 6, 1, 12);
    // No learner catches up.
    world.is_scripted = true;
    assert!(command(world, AdminCommand::Rebalance));
    run(world, UNIFORM, 2);
    let progress = world.nodes[0].controller.rebalance_progress().unwrap();
    assert_eq!(
        (
            progress.total.bytes,
            progress.done.bytes,
            progress.remaining_ms
        ),
        (1_800 * MB, 0, None)
    );
    assert!(progress.copying > 0);
    world.set_active(0, false);
    world.set_active(0, true);
    assert!(command(world, AdminCommand::CancelRebalance));
    run(world, UNIFORM, 1);
    world.is_scripted = false;
    run(world, UNIFORM, 60);
    assert_eq!(counts(world), [12, 12, 12, 0, 0, 0]);
    assert!(command(world, AdminCommand::Rebalance));
    finish(world, UNIFORM);
    assert_eq!(counts(world), [6; 6]);
}

#[test]
fn rebalance_does_not_count_the_finished_moves_of_a_canceled_one() {
    let world = &mut grown(3, 4, 1, 80);
    let progress = |world: &World| world.nodes[0].controller.rebalance_progress().unwrap();
    assert!(command(world, AdminCommand::Rebalance));
    world.step(0, ControllerEvent::LogSizes(sizes(world, UNIFORM)));
    world.run_until(20_000, |world| {
        progress(world).done.replicas > 0 && progress(world).copying > 0
    });
    // The active moves outlast the cancellation.
    world.is_scripted = true;
    let running = RebalanceState::Running;
    let cancelled = RebalanceState::Cancelled;
    let change = |from, to| MetadataRecord::RebalanceChanged { from, to };
    world.append(vec![change(running, cancelled), change(cancelled, running)]);
    world.run(20);
    assert_eq!(progress(world).done.replicas, 0);
}

#[test]
fn restart_of_a_target_only_delays_the_rebalance() {
    let world = &mut grown(3, 5, 1, 40);
    world.changed = None;
    set_config(world, None, "balance_replicas", false);
    assert!(command(world, AdminCommand::Rebalance));
    world.step(0, ControllerEvent::LogSizes(sizes(world, UNIFORM)));
    world.kill(4, true);
    run(world, UNIFORM, 10);
    let progress = world.nodes[0].controller.rebalance_progress().unwrap();
    assert_eq!(progress.waits_for, Some(BrokerId(4)));
    world.start(4);
    finish(world, UNIFORM);
    assert_eq!(
        (counts(world), copies(world)),
        (vec![20, 20, 40, 20, 20], 40)
    );
}

#[test]
fn moves_to_a_dead_broker_are_withdrawn() {
    let world = &mut grown(3, 4, 1, 12);
    world.is_scripted = true;
    assert!(command(world, AdminCommand::Rebalance));
    run(world, UNIFORM, 1);
    assert_eq!(counts(world), [12, 12, 12, 6]);
    world.kill(4, true);
    finish(world, UNIFORM);
    run(world, UNIFORM, 1);
    assert_eq!(counts(world), [12, 12, 12, 0]);
}

#[test]
fn settings_disable_automatic_moves_and_change_the_replacement_delay() {
    let world = &mut grown(3, 4, 1, 6);
    world.changed = None;
    set_config(world, None, "balance_replicas", false);
    set_config(world, None, "replica_replacement_delay_ms", 3_600_000);
    run(world, UNIFORM, 10);
    world.kill(1, true);
    run(world, UNIFORM, 30);
    assert_eq!(copies(world), 0);
    set_config(world, None, "replica_replacement_delay_ms", 10_000);
    run(world, UNIFORM, 5);
    assert_eq!(counts(world), [0, 6, 6, 6]);
}

#[test]
fn topics_follow_the_third_zone_unless_they_ask_for_one_disk() {
    let world = &mut World::new(&["a"]);
    let [early, scratch] =
        ["early", "scratch"].map(|name| world.create_topic(name, &[&[1], &[1]])[0].topic);
    set_topic_config(world, scratch, "corelog.durability", "one-disk");
    world.start_in_zone(BrokerId(2), "b");
    let single = world.create_topic("single", &[&[1]])[0].topic;
    let double = world.create_topic("double", &[&[1, 2]])[0].topic;
    world.run(5_000);
    assert_eq!((copies(world), unreplicated(world)), (0, vec![early]));
    world.start_in_zone(BrokerId(3), "c");
    assert_eq!(world.image.replication_target(double), Some(3));
    let settle = |world: &mut World| {
        world.run_until(30_000, |world| {
            world.image.replication_targets().next().is_none()
        });
        let topics = [early, scratch, single].map(|id| world.image.topic(id).unwrap());
        topics.map(|topic| {
            (
                topic.min_replication_factor(),
                topic.settings.durability == Durability::TwoZones,
            )
        })
    };
    assert_eq!(settle(world), [(3, true), (1, false), (1, false)]);
    assert_eq!(unreplicated(world), []);
    for (topic, factor, is_valid) in [
        (early, 2, false),
        (single, 4, false),
        (single, 3, true),
        (scratch, 2, true),
    ] {
        assert_eq!(
            command(world, AdminCommand::RaiseReplication { topic, factor }),
            is_valid
        );
    }
    assert_eq!(settle(world), [(3, true), (2, false), (3, true)]);
}

#[test]
fn copies_share_the_limits_of_their_brokers_and_yield_to_publishes() {
    let world = &mut World::new(&["a", "b", "c", "c"]);
    let ids = world.create_topic("orders", &[&[1, 2, 3], &[2, 1, 3]]);
    world.run(200);
    world.is_scripted = true;
    let mut throttle = CopyThrottle::new(&world.image);
    let now = Monotonic(1_000_000);
    let publish = |throttle: &mut CopyThrottle, latency_us: u64| {
        (0..300).for_each(|_| throttle.on_committed(Monotonic(now.0 - latency_us), now));
    };
    publish(&mut throttle, 2_000);
    for &partition in &ids {
        assert!(command(
            world,
            AdminCommand::MoveReplica {
                partition,
                from: BrokerId(3),
                to: BrokerId(4)
            }
        ));
        throttle.on_metadata(&Applied::Replicas(partition), &world.image);
    }
    let rates = |throttle: &CopyThrottle, world: &World| {
        [ids[0], ids[1]].map(|id| throttle.rate(id, world.log_on(id, 4), &world.image, now))
    };
    set_config(world, None, "replica_copy_bytes_per_s", 1_600);
    assert_eq!(rates(&throttle, world), [Some(800); 2]);
    publish(&mut throttle, 50_000);
    assert_eq!(rates(&throttle, world), [Some(100); 2]);
    publish(&mut throttle, 3_000);

    // Broker 1 sends one copy, broker 4 receives both, and broker 3 takes no part.
    for (broker, percent, expected) in [(1, 50, [400, 800]), (4, 255, [100; 2]), (3, 50, [800; 2])]
    {
        throttle.set_yields(&[(BrokerId(broker), percent)].into());
        assert_eq!(rates(&throttle, world), expected.map(Some));
    }

    for (role, broker, rate) in [("leader", 1, 50), ("follower", 4, 3_000)] {
        set_config(
            world,
            Some(broker),
            &format!("{role}.replication.throttled.rate"),
            rate,
        );
    }
    assert_eq!(rates(&throttle, world), [Some(800); 2]);
    set_topic_config(
        world,
        ids[0].topic,
        "leader.replication.throttled.replicas",
        "0:1,0:2,0:3",
    );
    set_topic_config(
        world,
        ids[0].topic,
        "follower.replication.throttled.replicas",
        "*",
    );
    assert_eq!(rates(&throttle, world), [Some(50), Some(1_500)]);

    world.kill(3, true);
    world.run(2_000);
    assert_eq!(rates(&throttle, world), [None; 2]);
}

#[test]
fn pacer_sustains_its_rate_with_coarse_timers() {
    for rate in [100_000, 10 * MB, 1_000 * MB] {
        let mut pacer = CopyPacer::default();
        let mut now = Monotonic(0);
        let mut sent = 0;
        while now.0 < 10_000_000 {
            while let Some(bytes) = pacer.admit(rate, now) {
                pacer.charge(bytes.min(1 << 20));
                sent += bytes.min(1 << 20) as u64;
            }
            now = pacer.resume_at().unwrap().next_multiple_of_ms(10);
        }
        assert!(
            sent.abs_diff(10 * rate) < rate / 2,
            "{sent} bytes at {rate}"
        );
    }
}

#[test]
fn reassigned_partitions_stay_until_an_operator_starts_a_rebalance() {
    let world = &mut cluster(4, 2);
    world.changed = None;
    // Half of the partitions are already where the operator wants them.
    let ids = world.create_topic("orders", &[&[1, 2, 3][..], &[4, 2, 3]].repeat(3));
    world.run(500);
    for id in ids {
        reassign(world, id, [4, 2, 3]);
    }
    world.set_active(0, false);
    world.set_active(0, true);
    run(world, UNIFORM, 70);
    assert_eq!((counts(world), copies(world)), (vec![0, 6, 6, 6], 3));

    assert_eq!(plan(world, &sizes(world, UNIFORM)).moves.len(), 3);
    assert!(command(world, AdminCommand::Rebalance));
    finish(world, UNIFORM);
    assert_eq!(counts(world), [3, 6, 6, 3]);
}

#[test]
fn cancel_on_a_new_controller_keeps_the_moves_of_an_operator() {
    let world = &mut cluster(4, 2);
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(500);
    world.is_scripted = true;
    assert!(command(world, AdminCommand::Rebalance));
    reassign(world, id, [4, 2, 3]);
    world.set_active(0, false);
    world.set_active(0, true);
    assert!(command(world, AdminCommand::CancelRebalance));
    run(world, UNIFORM, 3);
    assert_eq!(counts(world), [1; 4]);
}

#[test]
fn broker_reports_a_core_whose_publishes_stay_slow_during_a_copy() {
    let world = &mut World::new(&["a", "b", "c", "c"]);
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(200);
    world.is_scripted = true;
    reassign(world, id, [1, 2, 4]);
    let mut throttle = CopyThrottle::new(&world.image);
    let mut now = Monotonic(1_000_000);
    let mut publish = |count, latency_us: u64| {
        for _ in 0..count {
            now = now.plus_ms(1);
            throttle.on_committed(Monotonic(now.0 - latency_us), now);
        }
        throttle.yield_percent(now)
    };
    assert_eq!(publish(1_000, 2_000), None);
    assert_eq!(publish(20, 20_000), None);
    let mut broker = BrokerLoad::default();
    for copy_yield_percent in [Some(10), publish(1_000, 20_000), None] {
        broker.append(BrokerLoad {
            copy_yield_percent,
            ..BrokerLoad::default()
        });
    }
    assert_eq!(broker.copy_yield_percent, Some(87));
    assert_eq!(throttle.yield_percent(now.plus_ms(2_000)), None);
}

#[test]
fn controller_builds_a_large_model_in_several_steps() {
    let world = &mut grown(3, 4, 2, 700);
    assert!(command(world, AdminCommand::Rebalance));
    world.step(0, ControllerEvent::LogSizes(sizes(world, UNIFORM)));
    let planned = |world: &World| {
        let progress = world.nodes[0].controller.rebalance_progress();
        progress.unwrap().total.replicas
    };
    assert_eq!(planned(world), 0);
    world.run_until(1_000, |world| planned(world) > 0);
}

/// Broker 3 has 20 replicas, which can move to the empty brokers 4 and 5.
fn two_targets() -> (World, Vec<PartitionId>) {
    let mut world = World::new(&["a", "b", "c", "c", "c"]);
    let ids = world.create_topic("orders", &[&[1, 2, 3][..]].repeat(20));
    set_config(&mut world, None, "balance_replicas", false);
    set_config(&mut world, None, "replica_replacement_delay_ms", 10_000);
    (world, ids)
}

#[test]
fn successors_even_out_bytes_and_load() {
    // By count alone, the targets would take turns, and one would get all heavy partitions.
    let by_bytes: Workload = |id| (u64::from(id.partition.0 % 2) * 100 * MB, 0);
    let by_load: Workload = |id| (0, u64::from(id.partition.0 % 2) * 10 * MB);
    for (workload, is_dead) in [(by_bytes, false), (by_load, false), (by_bytes, true)] {
        let (world, ids) = &mut two_targets();
        if is_dead {
            world.kill(3, true);
        } else {
            run(world, workload, 1);
            assert!(command(world, AdminCommand::Decommission(BrokerId(3))));
        }
        run(world, workload, 20);
        let heavy = ids.iter().skip(1).step_by(2);
        let heavy = heavy.filter_map(|id| world.image.replica(*id, BrokerId(4)));
        let counts = counts(world);
        assert_eq!((heavy.count(), counts[2]), (5, 0));
        assert!((9..=11).contains(&counts[3]), "{counts:?}");
    }
}

#[test]
fn successors_avoid_a_broker_without_space() {
    let (world, _) = &mut two_targets();
    let mut reports = sizes(world, UNIFORM);
    reports.get_mut(&BrokerId(4)).unwrap().disk.spare_bytes = 550 * MB;
    world.step(0, ControllerEvent::LogSizes(reports));
    assert!(command(world, AdminCommand::Decommission(BrokerId(3))));
    world.run_until(30_000, |world| counts(world) == [20, 20, 0, 3, 17]);
}

#[test]
fn successors_avoid_a_drained_broker() {
    let (world, _) = &mut two_targets();
    let drain = AdminCommand::Drain {
        broker: BrokerId(4),
        drained: true,
    };
    assert!(command(world, drain));
    assert!(command(world, AdminCommand::Decommission(BrokerId(3))));
    world.run_until(30_000, |world| counts(world) == [20, 20, 0, 0, 20]);
}

#[test]
fn only_the_unpinned_partition_moves() {
    let world = &mut cluster(4, 2);
    world.changed = None;
    let ids = world.create_topic("orders", &[&[1, 2, 3][..]].repeat(4));
    world.run(500);
    ids.iter().for_each(|id| reassign(world, *id, [1, 2, 3]));
    assert!(command(world, AdminCommand::Unpin(ids[2])));
    run(world, UNIFORM, 15);
    assert_eq!(counts(world), [3, 4, 4, 1]);
    assert!(world.image.replica(ids[2], BrokerId(4)).is_some());
}

#[test]
fn stalled_copy_takes_no_share_and_a_failed_voter_lifts_the_limit() {
    let world = &mut World::new(&["a", "b", "c", "c", "c"]);
    let ids = world.create_topic("orders", &[&[1, 2, 3], &[1, 2, 3]]);
    world.run(200);
    world.is_scripted = true;
    set_config(world, None, "replica_copy_bytes_per_s", 1_600);
    reassign(world, ids[0], [1, 2, 4]);
    reassign(world, ids[1], [1, 2, 5]);
    let mut image = world.image.clone();
    let mut applied = world.records.len();
    let mut throttle = CopyThrottle::new(&image);
    let mut rate = |world: &mut World| {
        world.run(2_000);
        for record in &world.records[applied..] {
            throttle.on_metadata(&image.apply(record).unwrap(), &image);
        }
        applied = world.records.len();
        throttle.rate(ids[0], world.log_on(ids[0], 4), &image, Monotonic(0))
    };
    assert_eq!(rate(world), Some(800));
    world.kill(5, true);
    assert_eq!(rate(world), Some(1_600));
    world.start(5);
    assert_eq!(rate(world), Some(800));

    world.kill(2, true);
    assert_eq!(rate(world), None);
    world.start(2);
    let broker = BrokerId(2);
    let incarnation = world.running[&BrokerId(2)];
    world.append(vec![MetadataRecord::BrokerStopping {
        broker,
        incarnation,
    }]);
    world.kill(2, true);
    assert_eq!(rate(world), Some(800));
}
