//! Leaders leave a stopping or drained broker, and return afterward.

use alloc::vec;
use alloc::vec::Vec;

use super::three_brokers;
use super::world::World;
use crate::controller::{AdminCommand, ControllerSettings};
use crate::ids::BrokerId;
use crate::metadata::{BrokerMode, MetadataRecord};

/// Three brokers that lead `each` partitions.
fn cluster(each: usize) -> World {
    let mut world = World::new(&["a", "b", "c"]);
    world.create_topic(
        "orders",
        &[&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2]].repeat(each),
    );
    world.run(1_500);
    world
}

fn leaders(world: &World) -> Vec<Option<BrokerId>> {
    let partitions = world.image.partitions();
    partitions.map(|(id, _)| world.leader(id)).collect()
}

fn counts(world: &World) -> [u32; 3] {
    [1, 2, 3].map(|broker| world.image.broker(BrokerId(broker)).unwrap().leader_count())
}

fn stopping(world: &World, broker: u32) -> Vec<MetadataRecord> {
    let broker = BrokerId(broker);
    let incarnation = world.running[&broker];
    vec![MetadataRecord::BrokerStopping {
        broker,
        incarnation,
    }]
}

fn drain(world: &mut World, broker: u32, drained: bool) {
    let broker = BrokerId(broker);
    let command = world.submit(AdminCommand::Drain { broker, drained });
    world.run_until(1_000, |world| world.responses.contains_key(&command));
    assert_eq!(world.responses[&command], Ok(()));
}

#[test]
fn stopping_broker_is_evacuated_evenly_in_few_records() {
    let mut world = cluster(100);
    let before = world.proposals;
    world.append(stopping(&world, 1));
    world.run_until(500, |world| counts(world) == [0, 150, 150]);
    assert!(
        world.proposals - before <= 6,
        "{}",
        world.proposals - before
    );
}

#[test]
fn rolling_restart_restores_every_leader_although_the_controller_changes() {
    let mut world = cluster(4);
    world.add_controller(ControllerSettings::default());
    let original = leaders(&world);
    for (index, broker) in (1..=3).enumerate() {
        world.append(stopping(&world, broker));
        world.run_until(1_000, |world| counts(world)[index] == 0);
        world.set_active(index % 2, false);
        world.set_active(1 - index % 2, true);
        world.kill(broker, true);
        world.run(1_500);
        // The next broker stops before the leaders have returned.
        world.start(broker);
        world.run(500);
    }
    world.run_until(4_000, |world| leaders(world) == original);
}

/// Replaces the active controller with one that has just started.
fn restart_controller(world: &mut World) {
    let active = world.nodes.len() - 1;
    world.add_controller(ControllerSettings::default());
    world.set_active(active, false);
    world.set_active(active + 1, true);
}

#[test]
fn restarted_broker_gets_leaders_from_a_controller_that_missed_its_evacuation() {
    let mut world = cluster(4);
    world.append(stopping(&world, 2));
    world.run_until(1_000, |world| counts(world) == [6, 0, 6]);
    world.kill(2, true);
    world.start(2);
    world.add_controller(ControllerSettings::default());
    // The controller's broker stops before the leaders have returned, and hands over to the restarted one.
    world.append(stopping(&world, 3));
    world.run_until(1_000, |world| counts(world)[2] == 0);
    world.set_active(0, false);
    world.set_active(1, true);
    world.kill(3, true);
    world.start(3);
    world.run(5_000);
    assert_eq!(counts(&world), [4, 4, 4]);
}

#[test]
fn restarted_controller_does_not_return_leaders_to_the_broker_that_only_held_them() {
    let mut world = cluster(8);
    world.append(stopping(&world, 1));
    world.run_until(1_000, |world| counts(world) == [0, 12, 12]);
    world.kill(1, true);
    world.start(1);
    // This controller sees broker 2 stop with four partitions of broker 1.
    world.add_controller(ControllerSettings::default());
    for broker in [2, 3] {
        world.append(stopping(&world, broker));
        world.run_until(3_000, |world| counts(world)[broker as usize - 1] == 0);
        world.kill(broker, true);
        world.start(broker);
        world.run(if broker == 2 { 4_000 } else { 0 });
    }
    world.set_active(0, false);
    world.set_active(1, true);
    world.run(5_000);
    // The partitions come from both of the others, so those can end one off.
    let [first, second, third] = counts(&world);
    assert_eq!(first, 8);
    assert!(second.abs_diff(third) <= 2, "{second} and {third}");
}

#[test]
fn drained_broker_gets_leaders_of_each_topic_from_a_restarted_controller() {
    let mut world = cluster(2);
    let placements = [&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2]].repeat(2);
    let events = world.create_topic("events", &placements);
    world.run(1_500);
    drain(&mut world, 1, true);
    world.run_until(1_000, |world| counts(world)[0] == 0);
    restart_controller(&mut world);
    world.run(3_000);
    assert_eq!(counts(&world)[0], 0);
    let broker = BrokerId(1);
    world.append(vec![MetadataRecord::BrokerModeChanged {
        broker,
        from: BrokerMode::Drained,
        to: BrokerMode::Active,
    }]);
    world.run(3_000);
    assert_eq!(counts(&world), [4, 4, 4]);
    let returned = events
        .iter()
        .filter(|id| world.leader(**id) == Some(broker));
    assert_eq!(returned.count(), 2);
}

#[test]
fn crashed_broker_gets_no_leaders_early_from_a_restarted_controller() {
    let mut world = cluster(2);
    world.kill(1, true);
    world.run_until(1_000, |world| counts(world)[0] == 0);
    world.start(1);
    restart_controller(&mut world);
    world.run(5_000);
    assert_eq!(counts(&world)[0], 0);
}

#[test]
fn crashed_broker_gets_no_leaders_early_while_another_is_drained() {
    let mut world = cluster(2);
    drain(&mut world, 3, true);
    world.run_until(1_000, |world| counts(world)[2] == 0);
    world.kill(2, true);
    world.run_until(1_000, |world| counts(world)[1] == 0);
    world.start(2);
    world.run(15_000);
    assert_eq!(counts(&world), [6, 0, 0]);
}

#[test]
fn drain_outlasts_a_restart_and_balancing() {
    let mut world = cluster(2);
    world.tick_ms = 20;
    let original = leaders(&world);
    drain(&mut world, 1, true);
    world.run_until(1_000, |world| counts(world)[0] == 0);
    world.kill(1, true);
    world.start(1);
    let partition = world.image.partitions().next().unwrap().0;
    let to = BrokerId(1);
    let command = world.submit(AdminCommand::MoveLeader { partition, to });
    let before = world.requests.len();
    world.run(70_000);
    assert!(world.responses[&command].is_err());
    assert_eq!(world.requests.len(), before);
    drain(&mut world, 1, false);
    world.run_until(1_000, |world| leaders(world) == original);
}

#[test]
fn leaders_return_only_once_the_broker_is_in_sync() {
    let mut world = cluster(1);
    drain(&mut world, 1, true);
    world.run(500);
    world.isolated.insert(BrokerId(1));
    drain(&mut world, 1, false);
    let before = world.proposals;
    world.run(12_000);
    assert_eq!(world.proposals, before);
    world.isolated.clear();
    world.run_until(7_000, |world| counts(world) == [1, 1, 1]);
}

#[test]
fn evacuation_does_not_wait_for_a_return_to_a_lagging_broker() {
    let mut world = cluster(2);
    drain(&mut world, 1, true);
    world.run(1_000);
    let partitions = world.image.partitions();
    let mut moved = partitions.filter(|(_, led)| led.leader_epoch.0 > 0 && led.leader.0 == 2);
    let (id, _) = moved.next().unwrap();
    drop(moved);
    world.isolated.insert(BrokerId(1));
    drain(&mut world, 1, false);
    world.run(100);
    world.append(stopping(&world, 2));
    world.run_until(2_500, |world| world.leader(id) == Some(BrokerId(3)));
}

#[test]
fn evacuation_tries_another_target() {
    let mut world = cluster(2);
    world.blocked_links.insert((BrokerId(1), BrokerId(2)));
    world.append(stopping(&world, 1));
    world.run_until(7_000, |world| counts(world) == [0, 2, 4]);
}

#[test]
fn nothing_moves_if_the_partitions_lose_their_quorum_anyway() {
    let mut world = cluster(2);
    world.append([1, 2].map(|broker| stopping(&world, broker)).concat());
    world.run(500);
    // Only the first record can have started transfers.
    assert!(counts(&world)[1] >= 2);
    let before = world.requests.len();
    world.append(stopping(&world, 3));
    world.run(3_000);
    assert_eq!(world.requests.len(), before);
}

#[test]
fn drained_brokers_lead_if_no_other_can() {
    let mut world = cluster(2);
    for broker in [1, 2] {
        drain(&mut world, broker, true);
    }
    world.run_until(3_000, |world| counts(world) == [0, 0, 6]);
    world.append(stopping(&world, 3));
    world.run_until(3_000, |world| counts(world)[2] == 0);
}

#[test]
fn late_announcement_does_not_affect_the_next_incarnation() {
    let mut world = cluster(1);
    let late = stopping(&world, 1);
    world.start(1);
    world.append(late);
    assert!(!world.image.broker(BrokerId(1)).unwrap().stopping);
}

#[test]
fn lost_handover_request_is_repeated() {
    let (mut world, partition) = three_brokers();
    let to = BrokerId(2);
    world.submit(AdminCommand::MoveLeader { partition, to });
    world.run_until(100, |world| !world.requests.is_empty());
    world.drop_messages();
    world.run_until(500, |world| world.leader(partition) == Some(to));
}

#[test]
fn failed_returns_back_off() {
    let mut world = cluster(1);
    world.tick_ms = 20;
    drain(&mut world, 1, true);
    world.run(1_000);
    world.isolated.insert(BrokerId(1));
    drain(&mut world, 1, false);
    let [early, late] = [(); 2].map(|()| {
        let before = world.requests.len();
        world.run(25_000);
        world.requests.len() - before
    });
    assert!(late > 0 && 2 * late <= early, "{early}, then {late}");
    world.isolated.clear();
    world.run_until(22_000, |world| counts(world) == [1, 1, 1]);
}
