//! Admin commands and their responses.

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use super::three_brokers;
use super::world::{Faults, World};
use crate::controller::{AdminCommand, TopicChange, TopicDefaults, change_topic};
use crate::ids::{BrokerId, Offset, PartitionId, PartitionIndex, TopicId};
use crate::metadata::{BrokerMode, VoterSet};
use crate::rejection::Rejection;

/// Submits a command, asserts that it fails without changing the metadata, and returns the
/// rejection.
fn expect_rejection(world: &mut World, command: AdminCommand) -> Rejection {
    let records = world.records.len();
    let id = world.submit(command);
    let error = world.responses.remove(&id).unwrap().unwrap_err();
    assert!(!error.detail.is_empty());
    world.run(50);
    assert_eq!(world.records.len(), records);
    error.rejection
}

fn unknown_partition() -> PartitionId {
    PartitionId {
        topic: TopicId([9; 16]),
        partition: PartitionIndex(0),
    }
}

#[test]
fn move_leader_transfers_leadership() {
    let (mut world, partition) = three_brokers();
    let to = BrokerId(3);
    let command = world.submit(AdminCommand::MoveLeader { partition, to });
    world.run(200);
    assert_eq!(world.responses[&command], Ok(()));
    assert_eq!(world.leader(partition), Some(to));
    assert_eq!(world.partition(partition).leader_epoch.0, 1);
}

#[test]
fn move_leader_times_out_and_keeps_leader() {
    let (mut world, partition) = three_brokers();
    world.isolated.insert(BrokerId(3));
    let command = world.submit(AdminCommand::MoveLeader {
        partition,
        to: BrokerId(3),
    });
    world.run(31_000);
    let error = world.responses[&command].clone().unwrap_err();
    assert_eq!(error.rejection, Rejection::RequestTimedOut);
    assert_eq!(world.leader(partition), Some(BrokerId(1)));
    assert_eq!(world.partition(partition).leader_epoch.0, 0);
}

#[test]
fn invalid_moves_are_rejected_without_changes() {
    let mut world = World::new(&["a", "b", "c", "c"]);
    let partition = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(100);
    let leader = |partition, to| AdminCommand::MoveLeader {
        partition,
        to: BrokerId(to),
    };
    let replica = |from, to| AdminCommand::MoveReplica {
        partition,
        from: BrokerId(from),
        to: BrokerId(to),
    };
    let rejection = expect_rejection(&mut world, leader(unknown_partition(), 2));
    assert_eq!(rejection, Rejection::UnknownTopicOrPartition);
    // In order: no replica on the target, no replica on the source, a zone conflict and an unknown
    // broker.
    for command in [
        leader(partition, 4),
        replica(4, 3),
        replica(1, 4),
        replica(3, 9),
    ] {
        assert_eq!(
            expect_rejection(&mut world, command),
            Rejection::InvalidRequest
        );
    }
    world.kill(4, true);
    let dead = expect_rejection(&mut world, replica(3, 4));
    assert_eq!(dead, Rejection::InvalidRequest);
}

#[test]
fn cordoned_broker_gets_no_replicas_or_leaders() {
    let mut world = World::new(&["a", "b", "c", "c"]);
    let partition = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(100);
    for broker in [2, 4] {
        let command = world.submit(AdminCommand::Cordon {
            broker: BrokerId(broker),
            cordoned: true,
        });
        world.run(20);
        assert_eq!(world.responses[&command], Ok(()));
    }
    let to_cordoned = [
        AdminCommand::MoveReplica {
            partition,
            from: BrokerId(3),
            to: BrokerId(4),
        },
        AdminCommand::MoveLeader {
            partition,
            to: BrokerId(2),
        },
    ];
    for command in to_cordoned {
        assert_eq!(
            expect_rejection(&mut world, command),
            Rejection::InvalidRequest
        );
    }
    world.kill(1, true);
    world.run(200);
    assert_eq!(world.leader(partition), Some(BrokerId(3)));
    let command = world.submit(AdminCommand::Cordon {
        broker: BrokerId(2),
        cordoned: false,
    });
    world.run(20);
    assert_eq!(world.responses[&command], Ok(()));
    assert!(!world.image.broker(BrokerId(2)).unwrap().is_cordoned());
}

/// Starts to move a replica from broker 3 to broker 4. In a scripted world, the learner never catches up.
fn moving_replica(is_scripted: bool) -> (World, PartitionId, [BrokerId; 2]) {
    let mut world = World::new(&["a", "b", "c", "c"]);
    let partition = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(500);
    world.is_scripted = is_scripted;
    let from = BrokerId(3);
    let to = BrokerId(4);
    let moved = world.submit(AdminCommand::MoveReplica {
        partition,
        from,
        to,
    });
    world.run_until(1_000, |world| world.responses.contains_key(&moved));
    assert_eq!(world.partition(partition).replicas.len(), 4);
    (world, partition, [from, to])
}

#[test]
fn decommission_is_accepted_while_a_replica_moves_to_the_only_destination() {
    let (mut world, _, [from, _]) = moving_replica(false);
    let command = world.submit(AdminCommand::Decommission(from));
    world.run_until(30_000, |world| world.image.replicas_on(from).count() == 0);
    assert_eq!(world.responses[&command], Ok(()));
}

#[test]
fn decommission_withdraws_a_move_to_the_broker() {
    let (mut world, partition, [_, to]) = moving_replica(true);
    let command = world.submit(AdminCommand::Decommission(to));
    world.run_until(30_000, |world| world.image.replicas_on(to).count() == 0);
    assert_eq!(world.responses[&command], Ok(()));
    assert_eq!(world.partition(partition).replicas.len(), 3);
}

#[test]
fn decommission_moves_all_replicas() {
    let mut world = World::new(&["a", "b", "c", "c"]);
    let orders: Vec<&[i32]> = vec![&[1, 2, 3], &[3, 1, 2], &[3], &[2, 4, 1], &[2, 3]];
    let ids = world.create_topics("orders", &orders);
    world.run(100);
    let rejection = expect_rejection(&mut world, AdminCommand::Decommission(BrokerId(1)));
    assert_eq!(
        rejection,
        Rejection::InvalidRequest,
        "broker 1 is the only broker in its zone"
    );
    let command = world.submit(AdminCommand::Decommission(BrokerId(3)));
    world.run(50);
    assert_eq!(world.responses[&command], Ok(()));
    world.run_until(30_000, |world| {
        world.image.replicas_on(BrokerId(3)).count() == 0
    });
    world.run(1_000);
    assert_eq!(world.voters(ids[0], VoterSet::Established), [1, 2, 4]);
    assert!(ids.iter().all(|id| world.leader(*id).is_some()));
    assert_eq!(world.image.broker(BrokerId(3)).unwrap().leader_count(), 0);
}

#[test]
fn unsafe_recovery_requires_other_voters_to_be_down() {
    let (mut world, partition) = three_brokers();
    let recover = |survivors: &[u32]| AdminCommand::UnsafeRecover {
        partition,
        survivors: survivors.iter().copied().map(BrokerId).collect(),
        accept_loss_from: Offset(3),
    };
    let healthy = expect_rejection(&mut world, recover(&[3]));
    assert_eq!(healthy, Rejection::InvalidRequest);
    world.kill(1, true);
    world.kill(2, true);
    for survivors in [&[][..], &[1], &[3, 3]] {
        let error = expect_rejection(&mut world, recover(survivors));
        assert_eq!(error, Rejection::InvalidRequest, "{survivors:?}");
    }
    let command = world.submit(recover(&[3]));
    world.run(200);
    assert_eq!(world.responses[&command], Ok(()));
    assert_eq!(world.leader(partition), Some(BrokerId(3)));
    assert!(world.partition(partition).loss_epoch.is_some());
    // The other replicas rejoin as learners and are promoted.
    world.start(1);
    world.start(2);
    world.run(5_000);
    assert_eq!(world.voters(partition, VoterSet::Established), [1, 2, 3]);
}

#[test]
fn unsafe_recovery_resets_partition_without_intact_replica() {
    let mut world = World::new(&["a"]);
    let partition = world.create_topic("orders", &[&[1]])[0];
    world.run(100);
    world.wipe(1);
    world.run(100);
    let recover = |accept_loss_from| AdminCommand::UnsafeRecover {
        partition,
        survivors: vec![BrokerId(1)],
        accept_loss_from: Offset(accept_loss_from),
    };
    assert_eq!(
        expect_rejection(&mut world, recover(5)),
        Rejection::InvalidRequest
    );
    let command = world.submit(recover(0));
    world.run(200);
    assert_eq!(world.responses[&command], Ok(()));
    assert_eq!(world.leader(partition), Some(BrokerId(1)));
}

#[test]
fn report_of_a_missing_log_ends_when_its_broker_restarts() {
    let mut world = World::new(&["a"]);
    let partition = world.create_topic("orders", &[&[1]])[0];
    world.run(100);
    let report_missing = |world: &mut World, incarnation| {
        let report = crate::partition::protocol::ReplicaReport::LogMissing { incarnation };
        world.report(partition, world.log_on(partition, 1), report);
        world.run(100);
    };
    let recover = || AdminCommand::UnsafeRecover {
        partition,
        survivors: vec![BrokerId(1)],
        accept_loss_from: Offset::ZERO,
    };
    let without_disk = world.running[&BrokerId(1)];
    report_missing(&mut world, without_disk);
    world.kill(1, true);
    world.start(1);
    world.run(100);
    // A delayed copy of the report.
    report_missing(&mut world, without_disk);
    assert_eq!(
        expect_rejection(&mut world, recover()),
        Rejection::InvalidRequest
    );

    let current = world.running[&BrokerId(1)];
    report_missing(&mut world, current);
    assert_eq!(world.partition(partition).loss_epoch, None);
    let command = world.submit(recover());
    world.run(200);
    assert_eq!(world.responses[&command], Ok(()));
}

#[test]
fn command_does_not_succeed_before_it_is_recorded() {
    let (mut world, _) = three_brokers();
    world.faults = Faults {
        loss_percent: 100,
        ..Faults::default()
    };
    let cordon = AdminCommand::Cordon {
        broker: BrokerId(2),
        cordoned: true,
    };
    let lost = world.submit(cordon.clone());
    world.run(3_000);
    assert!(!world.responses.contains_key(&lost));
    world.set_active(0, false);
    let error = world.responses[&lost].clone().unwrap_err();
    assert_eq!(error.rejection, Rejection::NotController);
    let late = world.submit(cordon);
    let error = world.responses[&late].clone().unwrap_err();
    assert_eq!(error.rejection, Rejection::NotController);
}

#[test]
fn concurrent_cordon_does_not_cancel_a_decommission() {
    let mut world = World::new(&["a", "b"]);
    let broker = BrokerId(2);
    world.submit(AdminCommand::Decommission(broker));
    let cordoned = true;
    world.submit(AdminCommand::Cordon { broker, cordoned });
    world.run(50);
    assert!(world.image.broker(broker).unwrap().is_decommissioning());
}

#[test]
fn each_operation_on_a_broker_ends_only_with_its_own_cancellation() {
    let broker = BrokerId(2);
    let cordon = |cordoned| AdminCommand::Cordon { broker, cordoned };
    let drain = |drained| AdminCommand::Drain { broker, drained };
    let operations = [
        (BrokerMode::Cordoned, cordon(true), cordon(false)),
        (BrokerMode::Drained, drain(true), drain(false)),
        (
            BrokerMode::Decommissioning,
            AdminCommand::Decommission(broker),
            AdminCommand::CancelDecommission(broker),
        ),
    ];
    let run = |world: &mut World, command: &AdminCommand| {
        let id = world.submit(command.clone());
        world.run(50);
        let mode = world.image.broker(broker).unwrap().mode;
        world.responses[&id].clone().map(|()| mode)
    };
    for (mode, start, cancel) in &operations {
        let mut world = World::new(&["a", "b"]);
        assert_eq!(run(&mut world, start), Ok(*mode));
        let remedy = format!("`corelog cluster {} 2 --cancel`", mode.command().unwrap());
        for (other, other_start, other_cancel) in &operations {
            if other == mode {
                continue;
            }
            let detail = run(&mut world, other_cancel).unwrap_err().detail;
            assert!(detail.starts_with(&format!("broker 2 is {mode};")));
            assert!(detail.ends_with(&remedy), "{detail}");
            if *other != BrokerMode::Decommissioning {
                assert_eq!(run(&mut world, other_start).unwrap_err().detail, detail);
            }
        }
        for _ in 0..2 {
            assert_eq!(run(&mut world, cancel), Ok(BrokerMode::Active));
        }
        assert_eq!(run(&mut world, start), Ok(*mode));
        assert_eq!(
            run(&mut world, &AdminCommand::Decommission(broker)),
            Ok(BrokerMode::Decommissioning)
        );
    }
}

#[test]
fn unknown_target_broker_is_reported_as_unknown() {
    let (mut world, partition) = three_brokers();
    let from = BrokerId(1);
    let to = BrokerId(9);
    for command in [
        AdminCommand::AddReplica { partition, to },
        AdminCommand::MoveReplica {
            partition,
            from,
            to,
        },
    ] {
        let id = world.submit(command);
        let error = world.responses.remove(&id).unwrap().unwrap_err();
        assert_eq!(error.detail, "broker 9 is unknown");
    }
}

#[test]
fn new_partitions_need_the_replication_factor_of_their_topic() {
    let (world, partition) = three_brokers();
    let grow = |brokers: &[i32]| {
        let change = TopicChange {
            topic: partition.topic,
            partitions: Some(2),
            assignments: vec![brokers.into()],
            ..TopicChange::default()
        };
        let defaults = TopicDefaults::default();
        let plan = change_topic(&world.image, &change, &defaults, &mut || [0; 16]);
        plan.err().map(|error| error.rejection)
    };
    assert_eq!(grow(&[2]), Some(Rejection::InvalidReplicaAssignment));
    assert_eq!(grow(&[2, 3, 1]), None);
}
