//! Replica set changes.

use super::three_brokers;
use super::world::World;
use crate::controller::{AdminCommand, ControllerSettings, keeps_former_replica};
use crate::disk::DiskLevel;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{Config, MetadataRecord, VoterSet};
use crate::partition::protocol::ReplicaReport;

/// Whether exactly these brokers host the partition, with a leader and no pending change.
fn is_settled_on(world: &World, id: PartitionId, brokers: &[u32]) -> bool {
    let partition = world.partition(id);
    partition.replicas.len() == brokers.len()
        && world.voters(id, VoterSet::Established) == brokers
        && !partition.is_pending()
        && world.leader(id).is_some()
}

fn short_settings() -> ControllerSettings {
    ControllerSettings {
        config: Config {
            replica_replacement_delay_ms: 20_000,
            ..Config::default()
        },
        ..ControllerSettings::default()
    }
}

#[test]
fn lost_log_is_replaced_on_same_broker() {
    let (mut world, id) = three_brokers();
    for broker in [3, 1] {
        let old_log = world.log_on(id, broker);
        world.kill(broker, true);
        world.wipe(broker);
        world.start(broker);
        world.run_until(2_000, |world| {
            world.partition(id).replica_of(old_log).is_none()
                && is_settled_on(world, id, &[1, 2, 3])
        });
    }
    assert_eq!(
        world.count(|record| matches!(record, MetadataRecord::LogMarkedLost { .. })),
        2
    );
}

#[test]
fn most_partitions_keep_their_leader_while_all_replicas_of_a_broker_are_replaced() {
    let mut world = World::new(&["a", "b", "c"]);
    let ids = world.create_topic("orders", &[&[1, 2, 3][..]; 100]);
    world.run(100);
    world.kill(3, true);
    world.wipe(3);
    world.start(3);
    world.run_until(5_000, |world| {
        let leaderless = ids.iter().filter(|id| world.leader(**id).is_none()).count();
        assert!(leaderless <= 25, "{leaderless} partitions have no leader");
        world.count(|record| matches!(record, MetadataRecord::ReplicaRemoved { .. })) == ids.len()
    });
}

#[test]
fn lost_log_is_kept_until_it_is_replaced_or_its_space_is_needed() {
    let (mut world, id) = three_brokers();
    let is_kept = |world: &World| {
        [DiskLevel::Normal, DiskLevel::Low]
            .map(|disk| keeps_former_replica(&world.image, id, BrokerId(3), disk))
    };
    world.kill(3, true);
    world.append(crate::controller::mark_replicas_lost(
        &world.image,
        BrokerId(3),
    ));
    assert_eq!(is_kept(&world), [true, false]);

    world.kill(2, true);
    world.run_until(10_000, |world| is_kept(world) == [true, true]);

    world.start(2);
    world.start(3);
    world.run_until(20_000, |world| is_kept(world) == [false, false]);
    assert!(is_settled_on(&world, id, &[1, 2, 3]));
}

#[test]
fn loss_of_last_replica_is_left_to_operator() {
    let mut world = World::new(&["a", "b"]);
    let id = world.create_topic("orders", &[&[1]])[0];
    world.run(100);
    world.wipe(1);
    world.run(5_000);
    assert_eq!(world.proposals, 0);
    let status = world.nodes[0].controller.status().unwrap();
    assert_eq!(status.lost_logs, [(id, world.log_on(id, 1))]);
}

#[test]
fn replica_is_replaced_in_same_zone_after_long_outage() {
    let mut world = World::with_settings(&["a", "b", "c", "c"], short_settings());
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(100);
    world.kill(3, true);
    world.run(19_000);
    assert!(is_settled_on(&world, id, &[1, 2, 3]));
    world.run_until(4_000, |world| is_settled_on(world, id, &[1, 2, 4]));
    // The returning broker does not get its replica back.
    world.start(3);
    world.run(5_000);
    assert!(is_settled_on(&world, id, &[1, 2, 4]));
}

#[test]
fn replica_stays_on_failed_broker_without_eligible_target() {
    let mut world = World::with_settings(&["a", "b", "c"], short_settings());
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(100);
    world.kill(3, true);
    world.run(60_000);
    assert!(is_settled_on(&world, id, &[1, 2, 3]));
    assert_eq!(world.proposals, 0);
}

#[test]
fn leader_hands_over_before_its_replica_moves() {
    let mut world = World::new(&["a", "b", "c", "a"]);
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(100);
    let command = world.submit(AdminCommand::MoveReplica {
        partition: id,
        from: BrokerId(1),
        to: BrokerId(4),
    });
    world.run_until(2_000, |world| is_settled_on(world, id, &[2, 3, 4]));
    assert_eq!(world.responses[&command], Ok(()));
    assert_eq!(world.requests.len(), 1);
    assert_eq!(
        world.partition(id).leader_epoch.0,
        1,
        "one election should change both the leader and the voters"
    );
}

#[test]
fn canceled_move_leaves_replicas_unchanged() {
    let mut world = World::new(&["a", "b", "c", "c"]);
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(100);
    world.is_scripted = true;
    world.submit(AdminCommand::MoveReplica {
        partition: id,
        from: BrokerId(3),
        to: BrokerId(4),
    });
    world.run(50);
    assert_eq!(world.partition(id).replicas.len(), 4);
    let command = world.submit(AdminCommand::CancelMoves { partition: id });
    world.run(50);
    assert_eq!(world.responses[&command], Ok(()));
    assert!(is_settled_on(&world, id, &[1, 2, 3]));
    world.is_scripted = false;
    world.run(5_000);
    assert!(is_settled_on(&world, id, &[1, 2, 3]));
}

/// Starts moving a partition's only replica from broker 1 to broker 2.
fn with_sole_replica_moving(zones: &[&str]) -> (World, PartitionId) {
    let mut world = World::new(zones);
    let id = world.create_topic("orders", &[&[1]])[0];
    world.run(1_000);
    world.submit(AdminCommand::MoveReplica {
        partition: id,
        from: BrokerId(1),
        to: BrokerId(2),
    });
    (world, id)
}

#[test]
fn replica_can_be_added_on_source_broker_right_after_move() {
    let (mut world, id) = with_sole_replica_moving(&["a", "b"]);
    // The replaced replica is still in the metadata.
    let has_moved = |world: &World| world.voters(id, VoterSet::Established) == [2];
    world.run_until(2_000, has_moved);
    assert_eq!(world.partition(id).replicas.len(), 2);
    let command = world.submit(AdminCommand::AddReplica {
        partition: id,
        to: BrokerId(1),
    });
    world.run_until(5_000, |world| is_settled_on(world, id, &[1, 2]));
    assert_eq!(world.responses[&command], Ok(()));
}

#[test]
fn sole_replica_moves_without_data_loss() {
    let (mut world, id) = with_sole_replica_moving(&["a", "a"]);
    world.run_until(2_000, |world| is_settled_on(world, id, &[2]));
    world.run(1_000);
    assert_eq!(world.leader(id), Some(BrokerId(2)));
}

#[test]
fn new_controller_resumes_move() {
    let mut world = World::new(&["a", "b", "c", "c"]);
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(100);
    world.is_scripted = true;
    let command = world.submit(AdminCommand::MoveReplica {
        partition: id,
        from: BrokerId(3),
        to: BrokerId(4),
    });
    world.run(50);
    assert_eq!(world.responses[&command], Ok(()));
    world.set_active(0, false);
    world.add_controller(ControllerSettings::default());
    world.set_active(1, true);
    world.is_scripted = false;
    world.run_until(2_000, |world| is_settled_on(world, id, &[1, 2, 4]));
}

#[test]
fn lost_or_failed_learner_is_replaced() {
    let mut world = World::with_settings(&["a", "b", "c", "c", "c"], short_settings());
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(100);
    world.isolated.insert(BrokerId(4));
    world.submit(AdminCommand::MoveReplica {
        partition: id,
        from: BrokerId(3),
        to: BrokerId(4),
    });
    world.run(100);
    world.wipe(4);
    world.run(2_000);
    assert!(world.partition(id).replica_on(BrokerId(4)).is_some());
    world.kill(4, true);
    world.run_until(30_000, |world| is_settled_on(world, id, &[1, 2, 5]));
}

#[test]
fn voter_change_is_withdrawn_if_new_voter_fails() {
    let mut world = World::new(&["a", "b", "c", "c"]);
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(100);
    world.submit(AdminCommand::MoveReplica {
        partition: id,
        from: BrokerId(3),
        to: BrokerId(4),
    });
    world.run_until(1_000, |world| world.partition(id).is_pending());
    world.kill(4, true);
    world.kill(1, true);
    world.start(1);
    world.run(1_000);
    let partition = world.partition(id);
    assert!(!partition.is_pending() && partition.established_epoch == partition.leader_epoch);
    assert_eq!(world.voters(id, VoterSet::Established), [1, 2, 3]);
}

#[test]
fn concurrent_learners_are_limited() {
    let settings = ControllerSettings {
        learners_max: 5,
        ..short_settings()
    };
    let mut world = World::with_settings(&["a", "b", "c", "c"], settings);
    world.create_topic("orders", &[&[1, 2, 3][..]; 20]);
    world.run(100);
    world.kill(3, true);
    let learners = |world: &World| {
        let partitions = world.image.partitions();
        let replicas = partitions.flat_map(|(_, partition)| partition.replicas.iter());
        replicas
            .filter(|replica| !replica.votes.any() && replica.broker == BrokerId(4))
            .count()
    };
    world.run(20_000);
    for _ in 0..2_000 {
        world.run(5);
        assert!(learners(&world) <= 5);
    }
    assert_eq!(world.image.replicas_on(BrokerId(4)).count(), 20);
    assert_eq!(world.image.replicas_on(BrokerId(3)).count(), 0);
}

#[test]
fn broker_downtime_survives_controller_failover() {
    let mut world = World::with_settings(&["a", "b", "c", "c"], short_settings());
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.add_controller(short_settings());
    world.run(100);
    world.kill(3, true);
    world.run(15_000);
    assert!(world.image.broker(BrokerId(3)).unwrap().fenced);
    world.set_active(0, false);
    world.set_active(1, true);
    // The 20 seconds count from the broker failure, not from the controller failover.
    world.run_until(9_000, |world| is_settled_on(world, id, &[1, 2, 4]));
    world.start(3);
    world.run(2_000);
    assert!(!world.image.broker(BrokerId(3)).unwrap().fenced);
}

/// Adds a second replica to a partition and runs until the election that promotes it has started.
fn with_second_voter_joining() -> (World, PartitionId) {
    let mut world = World::new(&["a", "b"]);
    let id = world.create_topic("orders", &[&[1]])[0];
    world.run(1_000);
    world.submit(AdminCommand::AddReplica {
        partition: id,
        to: BrokerId(2),
    });
    world.run_until(2_000, |world| world.voters(id, VoterSet::Elected) == [1, 2]);
    (world, id)
}

#[test]
fn first_voter_keeps_leading_if_joining_voter_fails() {
    let (mut world, id) = with_second_voter_joining();
    world.kill(2, true);
    world.run_until(30_000, |world| {
        let partition = world.partition(id);
        !partition.is_pending()
            && partition.established_epoch == partition.leader_epoch
            && world.leader(id) == Some(BrokerId(1))
    });
    assert_eq!(world.voters(id, VoterSet::Established), [1]);
    world.start(2);
    world.run_until(10_000, |world| is_settled_on(world, id, &[1, 2]));
}

#[test]
fn voter_with_slow_promise_joins() {
    let (mut world, id) = with_second_voter_joining();
    world.drop_messages();
    world.is_scripted = true;
    world.run(3_000);
    world.is_scripted = false;
    world.run(500);
    assert!(is_settled_on(&world, id, &[1, 2]));
    assert_eq!(
        world.partition(id).leader_epoch.0,
        1,
        "the first election should succeed"
    );
}

#[test]
fn two_replica_partition_survives_loss_of_leader() {
    let mut world = World::with_settings(&["a", "b", "c"], short_settings());
    let id = world.create_topic("orders", &[&[1, 2]])[0];
    world.run(100);
    world.kill(1, true);
    world.run_until(60_000, |world| is_settled_on(world, id, &[2, 3]));
}

#[test]
fn moves_end_one_by_one_only_if_they_share_a_broker() {
    let duration_ms = |groups: i32| {
        let mut world = World::new(&["a", "b", "c", "c", "a", "b", "c", "c"]);
        let mut moves = alloc::vec::Vec::new();
        for (name, base) in [("first", 0), ("second", 4 * (groups - 1))] {
            let brokers = [1, 2, 3].map(|broker| base + broker);
            let ids = world.create_topic(name, &[&brokers[..]; 8]);
            moves.extend(ids.into_iter().map(|id| (id, base as u32)));
        }
        world.run(100);
        for &(partition, base) in &moves {
            let from = BrokerId(base + 3);
            let to = BrokerId(base + 4);
            world.submit(AdminCommand::MoveReplica {
                partition,
                from,
                to,
            });
        }
        let ms = world.run_until(5_000, |world| {
            moves
                .iter()
                .all(|(id, base)| is_settled_on(world, *id, &[base + 1, base + 2, base + 4]))
        });
        ms * u64::from(world.cores)
    };
    let shared = duration_ms(1);
    let separate = duration_ms(2);
    assert!(shared >= separate + 7 * 60, "{shared}, {separate}");
}

#[test]
fn leader_that_asks_for_it_hands_over_once() {
    let (mut world, id) = three_brokers();
    let log = world.log_on(id, 1);
    let epoch = world.partition(id).leader_epoch;
    for _ in 0..2 {
        world.report(id, log, ReplicaReport::HandoverWanted { epoch });
        world.run(500);
        assert!(world.leader(id) > Some(BrokerId(1)));
        assert_eq!(world.requests.len(), 1);
    }
}
