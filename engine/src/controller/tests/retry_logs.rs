//! The placement of retry logs.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::rebalance::set_config;
use super::world::World;
use crate::controller::{
    AdminCommand, ControllerSettings, SubscriptionRequest, TopicDefaults, subscribe,
};
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{Config, VoterSet};
use crate::share::SubscriptionKind;

/// Four brokers, and a source on brokers 1 and 3 with four retry logs.
fn subscribed(colocate_retry_logs: bool) -> (World, PartitionId, [PartitionId; 4]) {
    let config = Config {
        colocate_retry_logs,
        ..Config::default()
    };
    let settings = ControllerSettings {
        config,
        balance_after_ms: 1_000,
        ..Default::default()
    };
    let defaults = TopicDefaults {
        config,
        ..Default::default()
    };
    let mut world = World::with_settings(&["a", "b", "c", "c"], settings);
    world.tick_ms = 20;
    let source = world.create_topic("orders", &[&[1, 3]])[0];
    world.run(2_000);
    let logs = ["a", "b", "c", "d"].map(|group| {
        let request = SubscriptionRequest {
            group: group.into(),
            source: source.topic,
            kind: SubscriptionKind::Share,
            start_offsets: Vec::new(),
            default_order: Default::default(),
        };
        let image = world.image.clone();
        let records = subscribe(&image, &request, &defaults, &mut || world.next_id());
        world.append(records.unwrap());
        PartitionId {
            topic: world.image.retry_topic(group, source.topic).unwrap().id,
            ..source
        }
    });
    (world, source, logs)
}

fn reassign(partition: PartitionId, brokers: &[u32]) -> AdminCommand {
    AdminCommand::Reassign {
        partition,
        replicas: brokers.iter().copied().map(BrokerId).collect(),
        lowers_durability: false,
    }
}

#[test]
fn retry_logs_follow_replicas_cores_and_leader_and_then_stay() {
    let (mut world, partition, logs) = subscribed(true);
    for (command, voters) in [
        (
            AdminCommand::MoveLeader {
                partition,
                to: BrokerId(3),
            },
            &[1, 3][..],
        ),
        (reassign(partition, &[1, 2, 4]), &[1, 2, 4]),
        (AdminCommand::Decommission(BrokerId(4)), &[1, 2, 3]),
        (reassign(partition, &[2, 3]), &[2, 3]),
    ] {
        world.submit(command);
        world.run(15_000);
        let cores = |id| {
            BTreeSet::from_iter(
                world
                    .partition(id)
                    .replicas
                    .iter()
                    .map(|replica| (replica.broker, replica.core)),
            )
        };
        for log in logs {
            assert_eq!(world.voters(log, VoterSet::Established), voters);
            assert_eq!(
                (world.leader(log), cores(log)),
                (world.leader(partition), cores(partition)),
                "{voters:?}"
            );
        }
        let proposals = world.proposals;
        world.run(5_000);
        assert_eq!(world.proposals, proposals);
    }
}

#[test]
fn without_colocation_only_the_replication_factor_follows() {
    let (mut world, source, [log, ..]) = subscribed(false);
    world.submit(reassign(source, &[1, 2, 3]));
    world.run(15_000);
    assert_eq!(world.voters(log, VoterSet::Established), [1, 2, 3]);
    assert_eq!([source, log].map(|id| world.leader(id).unwrap().0), [1, 3]);
}

#[test]
fn colocation_leaves_the_reserve_for_dead_letters() {
    let (mut world, partition, _) = subscribed(true);
    world.create_topic("ballast", &[&[4][..]; 6]);
    set_config(&mut world, None, "partitions_per_broker_max", 10);
    world.run(2_000);
    world.submit(reassign(partition, &[1, 4]));
    world.run(60_000);
    let replicas = |world: &World| world.image.broker(BrokerId(4)).unwrap().replica_count();
    assert_eq!(replicas(&world), 9);

    set_config(&mut world, None, "partitions_per_broker_max", 20);
    world.run_until(60_000, |world| replicas(world) == 11);
}
