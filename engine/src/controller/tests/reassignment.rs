//! Reassignments that add, move, remove and reorder replicas.

use alloc::vec::Vec;

use super::three_brokers;
use super::world::World;
use crate::controller::AdminCommand;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{Durability, MetadataRecord, Votes};
use crate::partition::protocol::ControlRequest;
use crate::rejection::Rejection;

fn reassign(world: &mut World, partition: PartitionId, target: &[u32]) -> Result<(), Rejection> {
    let replicas = target.iter().copied().map(BrokerId).collect();
    let id = world.submit(AdminCommand::Reassign {
        partition,
        replicas,
        lowers_durability: false,
    });
    world.run_until(60_000, |world| world.responses.contains_key(&id));
    world.responses[&id]
        .clone()
        .map_err(|error| error.rejection)
}

#[track_caller]
fn assert_settles_on(world: &mut World, id: PartitionId, expected: &[u32]) {
    world.run(3_000);
    let replicas = &world.partition(id).replicas;
    let brokers: Vec<u32> = replicas.iter().map(|replica| replica.broker.0).collect();
    assert_eq!(brokers, expected);
    assert!(replicas.iter().all(|replica| replica.votes == Votes::ALL));
    assert!(world.leader(id).is_some());
}

#[test]
fn every_assignment_is_reachable_from_every_other_even_while_in_progress() {
    let targets: [&[u32]; 7] = [
        &[3, 2, 1],
        &[2, 3],
        &[4, 5],
        &[5, 1],
        &[5, 4, 2, 1],
        &[6, 4],
        &[6, 5, 3],
    ];
    for first in targets {
        for second in targets {
            for delay_ms in [0, 20, 3_000] {
                let mut world = World::new(&["a", "b", "c", "c", "d", "a"]);
                let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
                world.run(200);
                reassign(&mut world, id, first).unwrap();
                world.run(delay_ms);
                reassign(&mut world, id, second).unwrap();
                assert_settles_on(&mut world, id, second);
            }
        }
    }
}

#[test]
fn leader_that_stays_pauses_before_the_voters_change() {
    let (mut world, id) = three_brokers();
    let pause = ControlRequest::Handover {
        epoch: world.partition(id).leader_epoch,
        to: world.log_on(id, 1),
    };
    reassign(&mut world, id, &[1, 2]).unwrap();
    assert_settles_on(&mut world, id, &[1, 2]);
    assert_eq!(world.requests, [pause]);
    assert_eq!(world.leader(id), Some(BrokerId(1)));
}

#[test]
fn reassignment_does_not_lower_durability() {
    let (mut world, id) = three_brokers();
    assert_eq!(
        reassign(&mut world, id, &[1]),
        Err(Rejection::InvalidReplicationFactor)
    );
    // A record planned before the durability was raised is rejected when it is applied.
    let stale = MetadataRecord::ReplicasReassigned {
        partition: id,
        order: Vec::new(),
        retiring: [2, 3].map(|broker| world.log_on(id, broker)).to_vec(),
        lowers_durability: false,
    };
    assert!(world.image.clone().apply(&stale).is_err());
}

#[test]
fn durability_is_lowered_only_together_with_a_reassignment() {
    let mut world = World::new(&["a", "b", "c", "a"]);
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(1_000);
    world.kill(4, true);
    world.run(30_000);
    for (broker, expected) in [(4, Durability::TwoZones), (2, Durability::OneDisk)] {
        // A record whose reassignment is rejected when it is applied changes nothing.
        let stale = MetadataRecord::ReplicasReassigned {
            partition: id,
            order: Vec::new(),
            retiring: [1, 2, 3].map(|broker| world.log_on(id, broker)).to_vec(),
            lowers_durability: true,
        };
        let mut image = world.image.clone();
        assert!(image.apply(&stale).is_err());
        assert_eq!(image, world.image);

        let command = world.submit(AdminCommand::Reassign {
            partition: id,
            replicas: [BrokerId(broker)].into(),
            lowers_durability: true,
        });
        world.run_until(60_000, |world| world.responses.contains_key(&command));
        assert_eq!(world.responses[&command].is_ok(), broker == 2);
        let topic = world.image.topic(id.topic).unwrap();
        assert_eq!(topic.settings.durability, expected);
    }
    assert_settles_on(&mut world, id, &[2]);
}

#[test]
fn replica_on_a_dead_broker_is_removed() {
    let (mut world, id) = three_brokers();
    world.kill(1, true);
    reassign(&mut world, id, &[3, 2]).unwrap();
    assert_settles_on(&mut world, id, &[3, 2]);
}

#[test]
fn removal_waits_for_remaining_replicas_and_can_be_canceled() {
    for (cancels, expected) in [(false, &[1, 2][..]), (true, &[1, 2, 3])] {
        let (mut world, id) = three_brokers();
        world.kill(2, true);
        reassign(&mut world, id, &[1, 2]).unwrap();
        assert_settles_on(&mut world, id, &[1, 2, 3]);
        if cancels {
            world.submit(AdminCommand::CancelMoves { partition: id });
            world.run(100);
        }
        world.start(2);
        assert_settles_on(&mut world, id, expected);
    }
}

#[test]
fn removal_waits_until_the_remaining_replicas_are_in_sync() {
    let (mut world, id) = three_brokers();
    world.isolated.insert(BrokerId(2));
    reassign(&mut world, id, &[1, 2]).unwrap();
    assert_settles_on(&mut world, id, &[1, 2, 3]);
    world.isolated.clear();
    assert_settles_on(&mut world, id, &[1, 2]);
}
