//! Clusters with fewer zones than replicas.

use alloc::vec::Vec;

use super::world::World;
use crate::controller::{AdminCommand, TopicDefaults, TopicRequest, ensure_offsets_topic};
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{Durability, VoterSet};
use crate::rejection::{DetailedRejection, Rejection};
use crate::tests::metadata::request;

fn create(
    world: &mut World,
    name: &str,
    replication_factor: i16,
    durability: Option<&str>,
) -> Result<Vec<PartitionId>, DetailedRejection> {
    let configs = durability.map(|level| ("corelog.durability".into(), Some(level.into())));
    let request = TopicRequest {
        replication_factor,
        configs: Vec::from_iter(configs),
        ..request(name, 6)
    };
    world.try_create(request, &TopicDefaults::default())
}

fn durability(world: &World, id: PartitionId) -> Durability {
    world.image.topic(id.topic).unwrap().settings.durability
}

/// Asserts that every partition has three voters, of which this many share a zone with another.
#[track_caller]
fn assert_shared(world: &World, shared: usize) {
    for (id, partition) in world.image.partitions() {
        let voters = partition.voting_brokers(VoterSet::Established);
        assert_eq!(
            (partition.replicas.len(), voters.clone().count()),
            (3, 3),
            "{id}"
        );
        assert_eq!(world.image.shared_zones(voters), shared, "{id}");
    }
}

#[test]
fn brokers_of_one_zone_replicate_and_spread_out_when_zones_join() {
    let mut world = World::new(&["a"]);
    let early = create(&mut world, "early", -1, None).unwrap()[0];
    let image = world.image.clone();
    let records = ensure_offsets_topic(&image, &TopicDefaults::default(), &mut || world.next_id());
    world.append(records.unwrap());
    for broker in [2, 3] {
        world.start_in_zone(BrokerId(broker), "a");
    }
    let late = create(&mut world, "late", -1, None).unwrap()[0];
    let fixed = create(&mut world, "fixed", 3, Some("two-brokers")).unwrap()[0];
    let stages = [
        (None, 2, Durability::TwoBrokers),
        (Some((4, "b")), 1, Durability::TwoBrokers),
        (Some((5, "c")), 0, Durability::TwoZones),
    ];
    for (joining, shared, expected) in stages {
        if let Some((broker, zone)) = joining {
            world.start_in_zone(BrokerId(broker), zone);
        }
        world.run(15_000);
        assert_shared(&world, shared);
        assert_eq!(
            [early, late].map(|id| durability(&world, id)),
            [expected; 2]
        );
        assert_eq!(durability(&world, fixed), Durability::TwoBrokers);
    }
}

#[test]
fn brokers_can_be_given_zones_one_at_a_time() {
    let mut world = World::new(&["a", "a", "a"]);
    let orders = create(&mut world, "orders", -1, None).unwrap()[0];
    for (broker, zone) in [(2, "b"), (3, "c")] {
        world.kill(broker, true);
        world.start_in_zone(BrokerId(broker), zone);
        world.run(5_000);
    }
    assert_shared(&world, 0);
    assert_eq!(durability(&world, orders), Durability::TwoZones);
}

#[test]
fn two_zone_durability_never_has_two_voters_in_a_zone() {
    let mut world = World::new(&["a", "a", "b", "b"]);
    let error = create(&mut world, "strict", 3, Some("two-zones")).unwrap_err();
    assert_eq!(error.rejection, Rejection::InvalidConfig);
    let three = create(&mut world, "three", 3, None).unwrap()[0];
    assert_shared(&world, 1);
    assert_eq!(durability(&world, three), Durability::TwoBrokers);

    let partition = create(&mut world, "default", -1, None).unwrap()[0];
    assert_eq!(durability(&world, partition), Durability::TwoZones);
    world.run(500);
    let unused = (1..=4)
        .map(BrokerId)
        .find(|id| world.image.replica(partition, *id).is_none());
    let commands = [
        AdminCommand::AddReplica {
            partition,
            to: unused.unwrap(),
        },
        AdminCommand::Reassign {
            partition,
            replicas: [1, 2].map(BrokerId).into(),
            lowers_durability: false,
        },
        AdminCommand::RaiseReplication {
            topic: partition.topic,
            factor: 3,
        },
    ];
    for command in commands {
        let error = world.command(command).unwrap_err();
        assert!(error.detail.contains("zone"), "{error}");
    }
}

#[test]
fn broker_of_a_single_zone_is_decommissioned() {
    let mut world = World::new(&["a"; 4]);
    create(&mut world, "orders", -1, None).unwrap();
    world.run(500);
    world
        .command(AdminCommand::Decommission(BrokerId(1)))
        .unwrap();
    world.run(10_000);
    assert_eq!(world.image.broker(BrokerId(1)).unwrap().replica_count(), 0);
    assert_shared(&world, 2);
    assert!(
        world
            .command(AdminCommand::Decommission(BrokerId(2)))
            .is_err()
    );
}
