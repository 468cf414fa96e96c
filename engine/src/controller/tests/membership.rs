//! Brokers that join or exit.

use super::three_brokers;
use super::world::World;
use crate::controller::{ControllerEvent, TopicDefaults, ensure_offsets_topic};
use crate::ids::BrokerId;
use crate::load::{DiskSpace, LogSizes};
use crate::metadata::VoterSet;

#[test]
fn internal_topics_grow_to_three_zones() {
    let mut world = World::new(&["a"]);
    let orders = world.create_topic("orders", &[&[1]])[0];
    let image = world.image.clone();
    let defaults = TopicDefaults::default();
    let records = ensure_offsets_topic(&image, &defaults, &mut || world.next_id());
    world.append(records.unwrap());
    for (broker, zone, replicas) in [(2, "b", 2), (3, "a", 2), (4, "c", 3), (5, "d", 3)] {
        world.start_in_zone(BrokerId(broker), zone);
        world.run(3_000);
        for (id, _) in world.image.offsets_topic().unwrap().iter() {
            assert_eq!(world.voters(id, VoterSet::Established).len(), replicas);
        }
    }
    assert_eq!(world.partition(orders).replicas.len(), 3);
}

#[test]
fn coordinators_spread_over_all_brokers() {
    let mut world = World::new(&["a"]);
    let defaults = TopicDefaults {
        coordinator_partitions: 18,
        ..TopicDefaults::default()
    };
    let image = world.image.clone();
    let records = ensure_offsets_topic(&image, &defaults, &mut || world.next_id());
    world.append(records.unwrap());
    for (broker, zone) in (2..=9).zip(["b", "c", "a"].into_iter().cycle()) {
        world.start_in_zone(BrokerId(broker), zone);
        world.run(1_000);
    }
    let run = |world: &mut World, full: u32, seconds: u64| {
        let report = |id| LogSizes {
            disk: DiskSpace {
                capacity_bytes: 1 << 40,
                spare_bytes: u64::from(id != full) << 30,
                excess_bytes: 0,
            },
            ..LogSizes::default()
        };
        for _ in 0..seconds / 10 {
            world.step(
                0,
                ControllerEvent::LogSizes((1..=9).map(|id| (BrokerId(id), report(id))).collect()),
            );
            world.run(10_000);
        }
    };
    world.tick_ms = 20;
    run(&mut world, 7, 200);
    assert_eq!(world.image.broker(BrokerId(7)).unwrap().replica_count(), 0);
    run(&mut world, 0, 800);
    for (id, broker) in world.image.brokers() {
        assert_eq!(broker.replica_count(), 6, "broker {id}");
        assert!(
            (1..=3).contains(&broker.leader_count()),
            "broker {id} has {} leaders",
            broker.leader_count()
        );
    }
}

#[test]
fn exit_seen_on_standby_starts_an_election_without_a_session_timeout() {
    let (mut world, partition) = three_brokers();
    world.set_active(0, false);
    world.kill(1, true);
    world.set_active(0, true);
    world.run(500);
    assert!(world.leader(partition).is_some());
}

#[test]
fn replicas_of_a_failed_drive_are_rebuilt_on_other_brokers_too() {
    let mut world = World::new(&["a", "b", "c", "c"]);
    let replicas: &[i32] = &[1, 2, 3];
    let partitions = world.create_topic("orders", &[replicas; 4]);
    world.run(1_000);
    let id = partitions[0];
    let incarnation = world.running[&BrokerId(3)];
    let report = crate::partition::protocol::ReplicaReport::LogMissing { incarnation };
    world.report(id, world.log_on(id, 3), report);
    world.run(3_000);
    assert!(world.image.replica(id, BrokerId(3)).is_none());
    assert!(world.image.replica(id, BrokerId(4)).is_some());
}
