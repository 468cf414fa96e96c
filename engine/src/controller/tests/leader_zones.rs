//! The preferred leader zone of a topic.

use alloc::vec;

use super::rebalance::{command, set_config, set_topic_config};
use super::scale::cluster;
use super::world::World;
use crate::controller::{
    AdminCommand, TopicDefaults, TopicRequest, change_config, create_topic, ensure_offsets_topic,
    ensure_transactions_topic, leaders_outside_zone,
};
use crate::ids::BrokerId;
use crate::metadata::{ClusterConfigChange, MetadataRecord};
use crate::rejection::DetailedRejection;
use crate::tenant::DEFAULT_TENANT;

fn create(world: &mut World, zone: &str, replication_factor: i16) -> Result<(), DetailedRejection> {
    let request = TopicRequest {
        tenant: DEFAULT_TENANT.into(),
        name: "orders".into(),
        partitions: 12,
        replication_factor,
        configs: vec![("corelog.leader.zone".into(), Some(zone.into()))],
        ..TopicRequest::default()
    };
    let image = world.image.clone();
    let defaults = TopicDefaults::default();
    let plan = create_topic(&image, &request, &defaults, &mut || world.next_id())?;
    world.append(plan.records);
    world.run(100);
    Ok(())
}

#[test]
fn new_leaders_are_spread_over_the_brokers_of_the_zone() {
    for replication_factor in 1..=3 {
        let mut world = World::new(&["a", "b", "c", "c"]);
        create(&mut world, "c", replication_factor).unwrap();
        let leaders = |id| world.image.broker(BrokerId(id)).unwrap().leader_count();
        assert_eq!([1, 2, 3, 4].map(leaders), [0, 0, 6, 6]);
    }
}

#[test]
fn leaders_leave_a_failed_zone_return_and_stay() {
    let mut world = World::new(&["a", "b", "c"]);
    create(&mut world, "b", 3).unwrap();
    world.tick_ms = 20;
    world.kill(2, false);
    world.run(6_000);
    assert_eq!(leaders_outside_zone(&world.image), 12);
    world.start(2);
    world.run(65_000);
    assert_eq!(leaders_outside_zone(&world.image), 0);
    let proposals = world.proposals;
    world.run(70_000);
    assert_eq!(world.proposals, proposals);
}

#[test]
fn unknown_zone_is_rejected() {
    let error = create(&mut World::new(&["a", "b", "c"]), "d", 3).unwrap_err();
    assert!(alloc::format!("{error}").contains("the zones are a, b, c"));
}

#[test]
fn replica_moves_into_the_zone_unless_it_is_pinned() {
    for brokers in [&[1][..], &[1, 2], &[1, 2, 3]] {
        let world = &mut cluster(3, 2);
        world.changed = None;
        world.start_in_zone(BrokerId(4), "d");
        let ids = world.create_topic("orders", &[brokers; 3]);
        world.run(500);
        let partition = ids[0];
        let replicas = world.partition(ids[0]).target_brokers();
        assert!(command(
            world,
            AdminCommand::Reassign {
                partition,
                replicas,
                lowers_durability: false,
            }
        ));
        set_topic_config(world, partition.topic, "corelog.leader.zone", "d");
        world.run(15_000);
        assert_eq!(leaders_outside_zone(&world.image), 1);
        assert!(command(world, AdminCommand::Unpin(partition)));
        world.run(5_000);
        assert_eq!(leaders_outside_zone(&world.image), 0);
        let added = world.count(|record| matches!(record, MetadataRecord::ReplicaAdded { .. }));
        assert_eq!(
            (added, world.partition(partition).replicas.len()),
            (3, brokers.len())
        );
    }
}

#[test]
fn moves_into_the_zone_leave_the_reserve_for_dead_letters() {
    let world = &mut cluster(3, 2);
    world.changed = None;
    world.start_in_zone(BrokerId(4), "d");
    let ids = world.create_topic("orders", &[&[1, 2, 3][..]; 12]);
    set_config(world, None, "partitions_per_broker_max", 10);
    world.run(500);
    set_topic_config(world, ids[0].topic, "corelog.leader.zone", "d");
    world.run(60_000);
    assert_eq!(world.image.broker(BrokerId(4)).unwrap().replica_count(), 9);

    set_config(world, None, "partitions_per_broker_max", 20);
    world.run_until(60_000, |world| leaders_outside_zone(&world.image) == 0);
}

#[test]
fn coordinators_move_to_their_zone() {
    let world = &mut cluster(3, 2);
    world.changed = None;
    let defaults = TopicDefaults {
        coordinator_partitions: 3,
        ..TopicDefaults::default()
    };
    for ensure in [ensure_offsets_topic, ensure_transactions_topic] {
        let records = ensure(&world.image.clone(), &defaults, &mut || world.next_id());
        world.append(records.unwrap());
    }
    let change = |zone: &str| ClusterConfigChange {
        values: vec![("coordinator_zone".into(), Some(zone.into()))],
        ..ClusterConfigChange::default()
    };
    assert!(change_config(&world.image, &change("d")).is_err());
    world.append(change_config(&world.image, &change("b")).unwrap());
    assert_eq!(world.image.topics().count(), 2);
    world.run_until(30_000, |world| {
        let mut partitions = world.image.partitions();
        partitions.all(|(id, _)| world.leader(id) == Some(BrokerId(2)))
    });
}
